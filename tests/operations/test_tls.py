"""TLS on the RESP, HTTP and admin ports: client certificates, certificate reloading and invalid files."""

import contextlib
import http.client
import pathlib
import re
import shlex
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness import LARDER, ROOT, Authority, Http, Server, StartServer, free_port, wait_until
from tests.harness.certificates import EXPIRED, replace
from tests.harness.waiting import WAIT_SECONDS

# The server aborts a handshake after 10 seconds, and logs at most one failure a second.
HANDSHAKE_SECONDS = 10
LOG_EVERY_SECONDS = 1.1
BIG = 3_000_000


class TlsSetup:
    """Certificates, and a server whose TLS ports require client certificates."""

    def __init__(self, home: pathlib.Path, start_server: StartServer):
        ours, others = Authority(home / "ours", "ours"), Authority(home / "others", "others")
        self.authority = ours.certificate
        self.first, self.second = ours.sign("first"), ours.sign("second")
        self.good, self.expired, self.foreign = ours.sign("good"), ours.sign("late", EXPIRED), others.sign("foreign")
        # The files that the server reads.
        self.served = home / "served.crt", home / "served.key"
        self.put(self.first)
        self.server = start_server(self.flags(), ports=["tls", "http-tls"])
        self.port, self.https_port = self.server.ports["tls"], self.server.ports["http-tls"]
        self.log_offset = 0

    def put(self, pair):
        """Replaces the server's certificate and key files."""
        for source, target in zip(pair, self.served):
            replace(source, target)

    def flags(self, **changed):
        """Returns the flags that name the files. Keywords override single files."""
        files = {"cert_file": self.served[0], "key_file": self.served[1], "ca_cert_file": self.authority} | changed
        return " ".join(f"--tls-{name.replace('_', '-')} {path}" for name, path in files.items())

    def client(self, pair=None, **options):
        """redis-py over TLS, with this certificate."""
        certificate, key = pair or (None, None)
        options = {"port": self.port, "ssl": True, "ssl_ca_certs": str(self.authority)} | options
        named = {"ssl_certfile": certificate and str(certificate), "ssl_keyfile": key and str(key)}
        return redis.Redis(
            host="127.0.0.1",
            decode_responses=True,
            retry=Retry(NoBackoff(), 0),
            socket_timeout=WAIT_SECONDS,
            **named,
            **options,
        )

    def plain(self):
        """redis-py without TLS."""
        return redis.Redis(port=self.server.port, decode_responses=True, socket_timeout=WAIT_SECONDS)

    def connect(self, pair=None, port=None, trusting=None, version=None):
        """A socket after its handshake."""
        context = ssl.create_default_context(cafile=str(trusting or self.authority))
        if pair:
            context.load_cert_chain(*map(str, pair))
        if version:
            context.minimum_version = context.maximum_version = version
        raw = socket.create_connection(("127.0.0.1", port or self.port), timeout=20)
        return context.wrap_socket(raw, server_hostname="127.0.0.1", suppress_ragged_eofs=False)

    def https(self, pair=None, port=None):
        """A client of HTTP over TLS, with this certificate."""
        context = ssl.create_default_context(cafile=str(self.authority))
        if pair:
            context.load_cert_chain(*map(str, pair))
        return Http(port or self.https_port, context, timeout=20)

    def served_certificate(self, port=None):
        """Returns the certificate that the server presents now."""
        with self.connect(self.good, port=port) as stream:
            return ssl.DER_cert_to_PEM_cert(stream.getpeercert(binary_form=True)).split()

    def logged(self, text: str):
        """Waits until the log contains this text. The next call searches only later lines."""
        wait_until(lambda: text in self.server.log()[self.log_offset :], f"the log contains {text!r}")
        self.log_offset = len(self.server.log())


@pytest.fixture
def tls(tmp_path: pathlib.Path, start_server: StartServer) -> TlsSetup:
    return TlsSetup(tmp_path, start_server)


def pem(path: pathlib.Path):
    """Returns a certificate in the form of `TlsSetup.served_certificate`."""
    return path.read_text().split()


def assert_refused(tls: TlsSetup, pair, text: str):
    """Asserts that the server refuses this client certificate and logs `text`."""
    time.sleep(LOG_EVERY_SECONDS)
    with pytest.raises(redis.ConnectionError):
        tls.client(pair).ping()
    tls.logged(text)


@pytest.mark.long
def test_redis_py_with_resp2_and_resp3(tls: TlsSetup):
    for protocol in 2, 3:
        client = tls.client(tls.good, protocol=protocol)
        client.flushall()
        assert client.set("key", "v" * BIG) is True
        assert client.get("key") == "v" * BIG
        pipeline = client.pipeline(transaction=False)
        for number in range(5000):
            pipeline.rpush("list", number)
        assert pipeline.execute() == list(range(1, 5001))
        assert client.lrange("list", 0, -1) == [str(number) for number in range(5000)]
        with client.pubsub() as subscriber:
            subscriber.subscribe("news")
            assert subscriber.get_message(timeout=20)["type"] == "subscribe"
            assert tls.plain().publish("news", "hello") == 1
            assert subscriber.get_message(timeout=20)["data"] == "hello"


def test_blocked_client_is_served(tls: TlsSetup):
    waiting = tls.connect(tls.good)
    waiting.sendall(b"BLPOP queue 0\r\n")
    wait_until(lambda: any("b" in client["flags"] for client in tls.plain().client_list()))
    tls.plain().rpush("queue", "job")
    assert waiting.recv(100) == b"*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n"


def test_slow_reader_gets_all_of_a_large_reply(tls: TlsSetup):
    tls.plain().set("large", "x" * BIG)
    with tls.connect(tls.good) as stream:
        stream.sendall(b"GET large\r\n" * 8 + b"PING\r\n")
        time.sleep(0.5)
        left = 8 * len(f"${BIG}\r\n{'x' * BIG}\r\n")
        while left:
            left -= len(stream.recv(min(left, 1 << 20)))
        assert stream.recv(7) == b"+PONG\r\n"


def test_a_long_pipeline_can_be_sent_before_its_replies_are_read(tls: TlsSetup):
    bulk = f"${BIG}\r\n{'x' * BIG}\r\n".encode()
    with tls.connect(tls.good) as stream:
        stream.sendall((b"*2\r\n$4\r\nECHO\r\n" + bulk) * 16)
        assert stream.makefile("rb").read(16 * len(bulk)) == 16 * bulk


def test_quit_sends_close_notify(tls: TlsSetup):
    with tls.connect(tls.good) as stream:
        stream.sendall(b"QUIT\r\n")
        assert stream.recv(5) == b"+OK\r\n"
        # Without close_notify, this raises an exception.
        assert stream.recv(1) == b""


def test_redis_cli(tls: TlsSetup):
    command = ["redis-cli", "--tls", "-p", str(tls.port), "--cacert", tls.authority]
    command += ["--cert", tls.good[0], "--key", tls.good[1], "SET", "cli", "yes"]
    assert subprocess.run(command, capture_output=True, text=True, check=False).stdout == "OK\n"
    assert tls.plain().get("cli") == "yes"


@pytest.mark.long
def test_bad_client_certificates_are_refused_and_logged(tls: TlsSetup):
    assert_refused(tls, None, "the client sent no certificate, but tls-auth-clients requires one")
    assert_refused(tls, tls.expired, "the client's certificate is refused: certificate expired")
    assert_refused(tls, tls.foreign, "the client's certificate is refused: ")
    assert tls.client(tls.good).ping() is True


@pytest.mark.long
def test_ca_bundle_without_line_breaks_between_certificates(tls: TlsSetup):
    home, settings = tls.authority.parent.parent, tls.plain()
    texts = [path.read_text().strip() for path in (home / "others" / "others.crt", tls.authority)]
    joined = home / "joined.crt"
    for separator, encoding in ("", "utf-8"), ("", "utf-16"), ("\ufeff", "utf-8-sig"), ("\r", "utf-8"):
        joined.write_bytes(separator.join(texts).encode(encoding))
        settings.config_set("tls-ca-cert-file", str(joined))
        assert [tls.client(pair).ping() for pair in (tls.good, tls.foreign)] == [True, True]
    settings.config_set("tls-ca-cert-file", str(tls.authority))
    assert_refused(tls, tls.foreign, "the client's certificate is refused: ")


@pytest.mark.long
def test_tls_auth_clients_setting(tls: TlsSetup):
    settings = tls.plain()
    settings.config_set("tls-auth-clients", "optional")
    assert tls.client().ping() is True
    assert_refused(tls, tls.expired, "the client's certificate is refused: certificate expired")
    settings.config_set("tls-auth-clients", "no")
    assert tls.client(tls.expired).ping() is True
    settings.config_set("tls-auth-clients", "yes")
    assert_refused(tls, None, "the client sent no certificate")


def test_cluster_wait_tries_again_if_its_connection_closes_in_the_handshake(tls: TlsSetup):
    """A balancer does that while no node is ready."""
    with socket.create_server(("127.0.0.1", 0)) as balancer:
        balancer.settimeout(20)
        address = ["--host", "127.0.0.1", "--port", str(balancer.getsockname()[1]), "--cacert", str(tls.authority)]
        with subprocess.Popen([LARDER, "cluster", "wait", *address], stderr=subprocess.PIPE, text=True) as tool:
            try:
                # One attempt makes two connections.
                for _ in range(5):
                    balancer.accept()[0].close()
            finally:
                tool.kill()
            assert "waiting: " in tool.stderr.read()


@pytest.mark.long
def test_failed_handshakes_are_logged(tls: TlsSetup):
    time.sleep(LOG_EVERY_SECONDS)
    with pytest.raises(ssl.SSLError):
        tls.connect(tls.good, trusting=tls.foreign[0].with_name("others.crt"))
    tls.logged("the client refused this server: UnknownCA")
    time.sleep(LOG_EVERY_SECONDS)
    with socket.create_connection(("127.0.0.1", tls.port), timeout=20) as plain:
        plain.sendall(b"PING\r\n")
        with contextlib.suppress(ConnectionResetError):
            assert plain.recv(100) == b""
    tls.logged("the client does not speak TLS")


@pytest.mark.long
def test_certificate_reload_keeps_connections(tls: TlsSetup):
    old = tls.client(tls.good, single_connection_client=True)
    old.ping()
    number = old.client_id()
    assert tls.served_certificate() == pem(tls.first[0])
    tls.put(tls.second)
    tls.logged("new connections get the new certificate")
    assert tls.served_certificate() == pem(tls.second[0])
    tls.put(tls.first)
    tls.plain().config_set("tls-cert-file", str(tls.served[0]))
    assert tls.served_certificate() == pem(tls.first[0])
    assert old.client_id() == number


@pytest.mark.long
def test_invalid_files_leave_the_configuration_unchanged(tls: TlsSetup):
    settings = tls.plain()
    for name, path in [("tls-cert-file", tls.second[0]), ("tls-key-file", "/nowhere"), ("tls-ca-cert-file", "")]:
        before = settings.config_get("tls-*")
        with pytest.raises(redis.ResponseError, match=r"Unable to update TLS configuration\. Check server logs\.$"):
            settings.config_set(name, str(path))
        assert settings.config_get("tls-*") == before
    tls.logged("is not the key of the certificate in")
    settings.config_set("tls-cert-file", str(tls.second[0]), "tls-key-file", str(tls.second[1]))
    assert tls.served_certificate() == pem(tls.second[0])
    settings.config_set("tls-cert-file", str(tls.served[0]), "tls-key-file", str(tls.served[1]))
    tls.served[1].write_text("nonsense")
    tls.logged(f"keeping the previous ones: `tls-key-file`: {tls.served[1]} contains no private key")
    assert tls.served_certificate() == pem(tls.first[0])
    tls.put(tls.second)
    tls.logged("new connections get the new certificate")
    assert tls.served_certificate() == pem(tls.second[0])
    tls.put(tls.first)
    tls.logged("new connections get the new certificate")


def test_tls_protocols_setting(tls: TlsSetup):
    tls.plain().config_set("tls-protocols", "TLSv1.3")
    with pytest.raises(ssl.SSLError):
        tls.connect(tls.good, version=ssl.TLSVersion.TLSv1_2)
    assert tls.connect(tls.good, version=ssl.TLSVersion.TLSv1_3).version() == "TLSv1.3"
    tls.plain().config_set("tls-protocols", "")
    assert tls.connect(tls.good, version=ssl.TLSVersion.TLSv1_2).version() == "TLSv1.2"


def test_port_switches_between_plain_and_tls(tls: TlsSetup):
    moved, settings = free_port(), tls.client(tls.good)
    settings.config_set("tls-port", moved)
    assert tls.client(tls.good, port=moved).ping() is True
    tls.plain().config_set("tls-port", 0)
    tls.plain().config_set("port", moved)
    there = redis.Redis(port=moved, socket_timeout=WAIT_SECONDS)
    assert there.ping() is True
    there.config_set("port", tls.server.port, "tls-port", tls.port)
    assert [tls.client(tls.good).ping(), tls.plain().ping()] == [True, True]


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.patient
def test_handshake_can_be_killed_and_times_out(tls: TlsSetup):
    with (
        socket.create_connection(("127.0.0.1", tls.port)) as killed,
        socket.create_connection(("127.0.0.1", tls.port)) as slow,
    ):
        begun = time.monotonic()
        address = "{}:{}".format(*killed.getsockname())
        wait_until(lambda: any(client["addr"] == address for client in tls.plain().client_list()))
        assert tls.plain().client_kill(address) is True
        killed.settimeout(HANDSHAKE_SECONDS / 2)
        assert killed.recv(1) == b""
        slow.settimeout(2 * HANDSHAKE_SECONDS)
        assert slow.recv(1) == b""
        assert HANDSHAKE_SECONDS - 1 < time.monotonic() - begun, "too early"
        tls.logged("TLS handshake failed: timed out")


def test_admin_port(tls: TlsSetup, start_server: StartServer):
    flags = f"{tls.flags()} --tls-auth-clients no --admin-tls=yes"
    server = start_server(flags, admin=True)
    context = ssl.create_default_context(cafile=str(tls.authority))
    with urllib.request.urlopen(f"https://127.0.0.1:{server.admin_port}/health/ready", context=context) as page:
        assert page.read() == b"ready\n"
    with pytest.raises((OSError, http.client.HTTPException)):
        urllib.request.urlopen(f"http://127.0.0.1:{server.admin_port}/health/ready")


def test_server_with_only_a_tls_port(tls: TlsSetup, start_server: StartServer):
    server = start_server(tls.flags(), "--port 0", ports=["tls"], start=False)
    server.spawn()
    wait_until(lambda: "listening for RESP over TLS" in server.log(), "the server listens")
    client = tls.client(tls.good, port=server.ports["tls"])
    assert client.info("server")["tcp_port"] == server.ports["tls"]


def test_documented_commands_create_working_certificates(tls: TlsSetup):
    """Runs the commands in `docs/security.md` as written."""
    section = (ROOT / "docs/security.md").read_text().partition("\n## TLS\n")[2].partition("\n## ")[0]
    script, usage = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    with tempfile.TemporaryDirectory() as home:
        made = subprocess.run(["bash", "-ec", script], cwd=home, capture_output=True, text=True, check=False)
        assert made.returncode == 0, made.stderr
        server_command, client_command = usage.strip().splitlines()
        port, flags = free_port(), server_command.removeprefix("larder ")
        for name in ("server.crt", "server.key", "ca.crt"):
            flags = flags.replace(f" {name}", f" {home}/{name}")
        with Server(flags.replace("6380", str(port))) as server:
            server.start()
            command = shlex.split(client_command.replace("6380", str(port)))
            done = subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)
            assert (done.stdout, done.stderr) == ("PONG\n", "")
            context = ssl.create_default_context(cafile=f"{home}/ca.crt")
            context.verify_flags |= ssl.VERIFY_X509_STRICT  # The default since Python 3.13.
            context.load_cert_chain(f"{home}/client.crt", f"{home}/client.key")
            with context.wrap_socket(
                socket.create_connection(("127.0.0.1", port)), server_hostname="localhost"
            ) as strict:
                strict.sendall(b"PING\r\n")
                assert strict.recv(16) == b"+PONG\r\n"


def test_invalid_configuration_stops_startup(tls: TlsSetup):
    port = free_port()
    cases = [
        (f"{tls.flags(cert_file='/nowhere')} --tls-port {port}", "`tls-cert-file`: cannot read /nowhere: No such file"),
        (
            f"{tls.flags(key_file=tls.second[1])} --tls-port {port}",
            f"{tls.second[1]} is not the key of the certificate in",
        ),
        (f"--tls-port {port}", "`tls-cert-file` is not set"),
        (f"--http-tls-port {port}", "`tls-cert-file` is not set"),
        (f"{tls.flags()} --tls-port {port}", "refusing to serve 0.0.0.0 without a password"),
    ]
    for flags, text in cases:
        with Server(flags, "--bind '*' --port 0" if "0.0.0.0" in text else "") as server:
            server.spawn()
            assert server.wait() == 2
            assert text in server.log()


def status_and_body(client: Http, *request: object, **options: object) -> tuple:
    """Sends a request and keeps the connection open."""
    reply = client.request(*request, **options)
    return reply.status, reply.body


def test_https(tls: TlsSetup):
    client, big = tls.https(tls.good), b"b" * BIG
    assert status_and_body(client, "PUT", "/v1/kv/https", big, {"content-type": "text/plain"}) == (204, b"")
    assert status_and_body(client, "GET", "/v1/kv/https") == (200, big)
    assert tls.plain().get("https") == "b" * BIG
    assert status_and_body(client, "GET", "/hustdb/exist?key=https")[0] == 200
    assert (
        f"https://127.0.0.1:{tls.https_port}/v1/kv/greeting".encode() in status_and_body(client, "GET", "/v1/docs")[1]
    )
    name = f"127.0.0.1:{tls.https_port}"
    own = {"origin": f"https://{name}", "host": name, "sec-fetch-site": "same-origin"}
    assert status_and_body(client, "DELETE", "/v1/kv/https", headers=own) == (204, b"")


def test_https_event_stream_is_flushed(tls: TlsSetup):
    client = tls.https(tls.good)
    client.connection.request("GET", "/v1/subscribe/over-tls")
    events = client.connection.getresponse()
    assert events.status == 200
    wait_until(lambda: tls.plain().publish("over-tls", "hello") == 1)
    assert [events.readline(), events.readline()] == [b"id: 1\n", b'data: {"channel":"over-tls","message":"hello"}\n']


def test_https_sends_close_notify(tls: TlsSetup):
    with tls.connect(tls.good, port=tls.https_port) as stream:
        stream.sendall(b"GET /v1/kv/none HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        response = b""
        # Without close_notify, this raises an exception.
        while received := stream.recv(1 << 16):
            response += received
    assert response[:13] == b"HTTP/1.1 404 "


@pytest.mark.long
def test_https_requires_client_certificates(tls: TlsSetup):
    for pair, text in (None, "the client sent no certificate"), (tls.expired, "certificate expired"):
        time.sleep(LOG_EVERY_SECONDS)
        with pytest.raises((ssl.SSLError, ConnectionResetError, http.client.RemoteDisconnected)):
            status_and_body(tls.https(pair), "GET", "/v1/kv/k")
        tls.logged(text)
    time.sleep(LOG_EVERY_SECONDS)
    with pytest.raises((ConnectionResetError, http.client.RemoteDisconnected)):
        status_and_body(Http(tls.https_port, timeout=20), "GET", "/v1/kv/k")
    tls.logged("the client does not speak TLS")


@pytest.mark.long
def test_https_certificate_reload(tls: TlsSetup):
    old = tls.https(tls.good)
    assert status_and_body(old, "GET", "/v1/kv/none")[0] == 404
    socket_before = old.connection.sock
    tls.put(tls.second)
    tls.logged("new connections get the new certificate")
    assert tls.served_certificate(tls.https_port) == pem(tls.second[0])
    tls.put(tls.first)
    tls.logged("new connections get the new certificate")
    assert tls.served_certificate(tls.https_port) == pem(tls.first[0])
    assert (status_and_body(old, "GET", "/v1/kv/none")[0], old.connection.sock is socket_before) == (404, True)


def test_https_port_can_be_moved_and_closed(tls: TlsSetup):
    moved, settings = free_port(), tls.plain()
    settings.config_set("http-tls-port", moved)
    assert status_and_body(tls.https(tls.good, moved), "GET", "/v1/kv/none")[0] == 404
    settings.config_set("http-tls-port", 0)
    with pytest.raises(ConnectionRefusedError):
        status_and_body(tls.https(tls.good, moved), "GET", "/v1/kv/none")
    settings.config_set("http-tls-port", tls.https_port)
    assert status_and_body(tls.https(tls.good), "GET", "/v1/kv/none")[0] == 404
