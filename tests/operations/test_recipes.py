"""The recipes in docs/recipes, run from the text of their pages. Only ports, host names and paths are replaced.

`test_install.py` runs the examples for pytest and Node.js, because they need the packages.
`tests/applications/day` runs the files of the TCP balancer, and `tests/differential/test_rabbitmq_migration.py` the shovels.
"""

import contextlib
import http.server
import json
import os
import re
import runpy
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import threading
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import boto3
import httpx
import pika
import pytest
import redis
import yaml
from botocore.exceptions import ClientError

from tests.harness import LARDER, ROOT, Refused, Server, StartServer, free_port, run_threads, wait_until
from tests.harness.catalog import accepts
from tests.harness.certificates import openssl
from tests.harness.containers import Image
from tests.harness.examples import code_blocks, repeat_prompt, repeat_shell, write_files
from tests.harness.programs import run_program
from tests.harness.s3_server import s3_client
from tests.harness.venvs import python_with
from tests.harness.waiting import WAIT_SECONDS

USUAL_PORTS = {"http": 8080, "amqp": 5672, "amqp-http": 15672, "s3": 9000}
# What Debian's nginx.conf has around the files of conf.d, with paths that any user can write.
NGINX_CONF = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include larder.conf;
}
"""
EMBEDDING_PACKAGES = (
    "onnxruntime==1.32.0",
    "numpy==2.4.6",
    "tokenizers==1.0.1",
    "huggingface_hub==1.32.0",
    "redis==8.2.1",
)
PROXY_NAMES = ("larder.example.com", "s3.example.com", "*.s3.example.com")


class Recipe:
    """A directory with the files of a page, and an environment whose `larder` and `python` are those under test."""

    def __init__(self, name: str, home: Path) -> None:
        self.page, self.home, self.programs = f"docs/recipes/{name}.md", home, home / "bin"
        write_files(self.page, home)
        self.programs.mkdir()
        (self.programs / "larder").symlink_to(LARDER.resolve())
        path = f"{self.programs}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        self.env = {"PATH": path, "HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}

    def blocks(self, language: str) -> list[str]:
        return code_blocks(self.page, language)

    def use(self, server: Server) -> None:
        self.env |= {"REDIS_URL": f"redis://127.0.0.1:{server.port}", "LARDER_PORT": str(server.port)}

    def shell(self, script: str, status: int = 0) -> str:
        return run_program("sh", "-ec", script, status=status, cwd=self.home, env=self.env).stdout

    @contextlib.contextmanager
    def running(self, *command: object) -> Iterator[None]:
        with subprocess.Popen(list(map(str, command)), cwd=self.home, env=self.env) as process:
            try:
                yield
            finally:
                process.kill()

    def load(self, file: str, monkeypatch: pytest.MonkeyPatch) -> dict:
        """Imports a Python file, and returns its globals."""
        monkeypatch.setenv("REDIS_URL", self.env["REDIS_URL"])
        return runpy.run_path(str(self.home / file))


class DocumentedServer(Server):
    """Moves only the ports that are open by default. The page must open the others."""

    def command(self) -> list[str]:
        ports = [f"--{name}-port={self.ports.get(name, 0)}" for name in ("http", "admin")]
        return [str(self.program), f"--data-dir={self.dir}", f"--port={self.port}", *ports, *self.flags]


def with_ports_of(server: Server, text: str) -> str:
    """Replaces the usual port numbers with those of the server."""
    ports = {str(USUAL_PORTS[name]): port for name, port in server.ports.items() if name in USUAL_PORTS}
    ports["6379"] = server.port
    return re.sub(rf"\b({'|'.join(ports)})\b", lambda usual: str(ports[usual[0]]), text)


def start_as_documented(server: Server, recipe: Recipe) -> None:
    """Starts the server with the page's command line, and with the server's own ports."""
    (line,) = recipe.blocks("sh")
    server.password, flags = re.fullmatch(r"LARDER_REQUIREPASS=(\S+) larder (.*)\n", line).groups()
    server.env["LARDER_REQUIREPASS"] = server.password
    server.flags = shlex.split(with_ports_of(server, flags).replace("larder.toml", str(recipe.home / "larder.toml")))
    server.start()


def job_counts(server: Server, name: str) -> dict[str, int]:
    """Returns how many jobs of a queue are in each state that has any."""
    fields = server.call("QSTAT", name) or []
    pairs = zip(map(bytes.decode, fields[::2]), fields[1::2], strict=True)
    return {state: count for state, count in pairs if state in ("len", "leased", "delayed", "dead") and count}


@contextlib.contextmanager
def webhook(*statuses: int) -> Iterator[tuple[str, list]]:
    """Yields a URL that responds with these statuses in turn, and the list of the events that it has received."""
    events, remaining = [], iter(statuses)

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            events.append((self.headers["Idempotency-Key"], json.loads(body)))
            self.send_response(next(remaining))
            self.end_headers()

    with http.server.ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as receiver:
        threading.Thread(target=receiver.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{receiver.server_port}/", events
        finally:
            receiver.shutdown()


def test_the_outbox_has_one_event_for_each_order(server: Server, tmp_path, monkeypatch):
    recipe = Recipe("outbox", tmp_path)
    recipe.use(server)
    place_order = recipe.load("shop.py", monkeypatch)["place_order"]
    assert sorted(run_threads(*[lambda: place_order(7, 42)] * 3)) == [False, False, True]
    assert server.call("QSET", "outbox", "MAXLEN", 1) == b"OK"
    with pytest.raises(redis.exceptions.ExecAbortError, match="MAXLEN"):
        place_order(8, 17)
    server.restart(kill=True)
    assert server.call("MGET", "order:7", "order:8") == [b"42", None]
    assert job_counts(server, "outbox") == {"len": 1}


@pytest.mark.long
def test_the_relay_repeats_an_event_until_it_is_accepted(server: Server, tmp_path, monkeypatch):
    recipe = Recipe("outbox", tmp_path)
    recipe.use(server)
    place_order = recipe.load("shop.py", monkeypatch)["place_order"]
    (revive,) = recipe.blocks("sh")
    event = ("order-placed-7", {"id": "order-placed-7", "order": 7, "total": 42})
    with webhook(503, 503, 204) as (recipe.env["WEBHOOK_URL"], events), recipe.running("python", "relay.py"):
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1", "the relay has configured the queue")
        assert server.call("QSET", "outbox", "ATTEMPTS", 2) == b"OK"
        assert place_order(7, 42)
        wait_until(lambda: job_counts(server, "outbox") == {"dead": 1}, "the event is dead")
        assert events == [event] * 2

        server.restart(kill=True)
        assert recipe.shell(revive) == "1\n"
        wait_until(lambda: not job_counts(server, "outbox"), "the event is acknowledged")
        assert events == [event] * 3


def test_the_worker_credits_a_repeated_payment_once(server: Server, tmp_path):
    recipe = Recipe("exactly-once-job", tmp_path)
    recipe.use(server)
    (add_twice,), (session,) = recipe.blocks("sh"), recipe.blocks("console")
    with recipe.running("python", "worker.py"):
        assert len(set(recipe.shell(add_twice).split())) == 2
        wait_until(lambda: not job_counts(server, "payments"), "both jobs are done")
        repeat_shell(session, {"larder cli": f"larder cli --no-raw -p {server.port}"}, recipe.env["PATH"])

        # A payment that fails leaves no marker, so a later attempt credits it.
        assert server.call("SET", "balance:bob", "not a number") == b"OK"
        job = server.call("ADDJOB", "payments", json.dumps({"id": 82, "account": "bob", "amount": 5}), 0)
        wait_until(lambda: "not an integer" in str(server.call("SHOW", job)), "the job has failed")
        assert server.call("EXISTS", "credited:82") == 0
        assert server.call("SET", "balance:bob", 1) == b"OK"
        server.call("ENQUEUE", job)
        wait_until(lambda: not job_counts(server, "payments"), "the job is done")
    assert server.call("GET", "balance:bob") == b"6"


def test_workers_that_hold_the_same_job_credit_it_once(server: Server, tmp_path, monkeypatch):
    recipe = Recipe("exactly-once-job", tmp_path)
    recipe.use(server)
    credit = recipe.load("worker.py", monkeypatch)["credit"]
    payment = {"id": 81, "account": "ada", "amount": 25}
    job = server.call("ADDJOB", "payments", json.dumps(payment), 0)
    assert server.call("GETJOB", "FROM", "payments")[0][1] == job
    run_threads(*[lambda: credit(job, payment)] * 4)
    server.restart(kill=True)
    credit(job, payment)
    assert (server.call("GET", "balance:ada"), job_counts(server, "payments")) == (b"25", {})


def assert_the_tenant_is_confined(server: Server) -> None:
    assert server.call("SET", "private", 1) == server.call("BLOB", "CREATE", "other") == b"OK"
    with server.connect("acme", "acme-password") as tenant:
        assert str(tenant.call("GET", "private")).startswith("NOPERM")
        assert tenant.call("SELECT", 3) == b"OK"
        for command in (
            "MOVE greeting 0",
            "FLUSHALL",
            "QUOTA DEL database-bytes 3",
            "BLOB PUT other name x",
            "BLOB CREATE another",
            "HUSTDB GET private",
            "PUBLISH news x",
            "PUBSUB CHANNELS",
            "CLIENT TRACKING ON BCAST",
            "FUNCTION FLUSH",
            "SCRIPT FLUSH",
        ):
            assert str(tenant.call(*command.split())).startswith("NOPERM"), command
        assert isinstance(tenant.call("EVAL", "return redis.call('SELECT', 0)", 0), Refused)
        script = tenant.call("SCRIPT", "LOAD", "return redis.call('PUBLISH', 'acme:news', 'x')")
        assert tenant.call("EVALSHA", script, 0) == 0
    with pytest.raises(ClientError, match="AccessDenied"):
        s3_client(server.s3_port, "acme-app", "acme-s3-secret").list_objects_v2(Bucket="other")


@pytest.mark.long
def test_a_tenant_is_created_confined_and_removed(start_server: StartServer, tmp_path):
    recipe = Recipe("tenant", tmp_path)
    server = start_server(kind=DocumentedServer, amqp=True, s3=True, start=False)
    create, refusals, remove = recipe.blocks("text")
    connect, delete_queue = (with_ports_of(server, program) for program in recipe.blocks("python"))
    start_as_documented(server, recipe)
    repeat_prompt(create, server.port)
    server.restart(kill=True)
    run_program(sys.executable, "-c", connect, env=recipe.env)
    repeat_prompt(refusals, server.port)
    assert_the_tenant_is_confined(server)

    repeat_prompt(remove, server.port)
    with server.connect() as administrator:
        assert administrator.call("SELECT", 3) == b"OK"
        assert administrator.call("QLEN", "mail") == 1
        run_program(sys.executable, "-c", delete_queue, env=recipe.env)
        assert administrator.call("QLEN", "mail") == administrator.call("DBSIZE") == 0
        assert administrator.call("QUOTA", "LIST") == administrator.call("ACCESSKEY", "LIST") == []


@pytest.mark.long
def test_passwords_are_rotated_without_a_gap(start_server: StartServer, tmp_path):
    server = start_server(password="old-admin-password", amqp=True, s3=True)
    _, create, add, remove, add_admin, remove_admin = Recipe("password-rotation", tmp_path).blocks("text")

    def as_administrator(block: str, password: str = "old-admin-password") -> None:
        repeat_prompt(f"127.0.0.1:6379> AUTH {password}\nOK\n{block}", server.port)

    def connect_amqp(password: str) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(f"amqp://shop:{password}@127.0.0.1:{server.amqp_port}"))

    def protocols_accepting(age: str, key: str) -> set[str]:
        protocols = {"resp"} if accepts(server, "shop", f"{age}-password") else set()
        with contextlib.suppress(pika.exceptions.ProbableAuthenticationError), connect_amqp(f"{age}-password"):
            protocols.add("amqp")
        with contextlib.suppress(ClientError):
            s3_client(server.s3_port, key, f"{age}-secret-key").list_buckets()
            protocols.add("s3")
        return protocols

    everywhere = {"resp", "amqp", "s3"}
    as_administrator(create + add)
    assert protocols_accepting("old", "shop-1") == protocols_accepting("new", "shop-2") == everywhere
    with server.connect("shop", "old-password") as missed, connect_amqp("old-password") as missed_amqp:
        as_administrator(remove)
        assert missed.call("SET", "key", 1) == b"OK"
        missed_amqp.channel().queue_declare("mail", durable=True)
        assert server.call("CLIENT", "KILL", "USER", "shop") >= 2
        with pytest.raises(ConnectionError):
            missed.call("PING")
        with pytest.raises(pika.exceptions.AMQPConnectionError):
            missed_amqp.channel()

    as_administrator(add_admin)
    assert accepts(server, "default", "old-admin-password")
    as_administrator(remove_admin, "new-admin-password")
    # The first restart still has the old configuration.
    for server.password in ("old-admin-password", "new-admin-password"):
        server.restart()
        assert (protocols_accepting("old", "shop-1"), protocols_accepting("new", "shop-2")) == (set(), everywhere)
        assert [accepts(server, "default", f"{age}-admin-password") for age in ("old", "new")] == [False, True]


@pytest.mark.long
def test_a_test_command_runs_under_larder_dev(tmp_path):
    recipe = Recipe("application-tests", tmp_path)
    _, command = recipe.blocks("sh")
    recipe.shell(command)
    (tmp_path / "shop.py").write_text("def place_order(number, total): pass")
    recipe.shell(command, status=1)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_semantic_search_finds_articles_by_their_meaning(server: Server, tmp_path):
    """It downloads the model, so it keeps this process's cache, proxies and certificates."""
    python = Path(python_with(*EMBEDDING_PACKAGES))
    recipe = Recipe("semantic-search", tmp_path)
    recipe.env = os.environ | {"PATH": f"{python.parent}:{os.environ['PATH']}"}
    recipe.use(server)
    _, *steps = re.split(r"(?m)^\$ ", "".join(recipe.blocks("console")))
    assert len(steps) == 4
    for command, _, printed in (step.partition("\n") for step in steps):
        assert (command, recipe.shell(command)) == (command, printed)


@pytest.fixture
def proxy(start_server: StartServer, tmp_path, monkeypatch) -> Iterator[Recipe]:
    """Larder behind nginx. For the recipe's curl and for this process, the recipe's host names lead to nginx."""
    recipe = Recipe("reverse-proxy", tmp_path)
    server = start_server(kind=DocumentedServer, http=True, s3=True, start=False)
    port, certificate = free_port(), tmp_path / "example.com.crt"
    openssl(
        *("req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=example.com"),
        *("-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in PROXY_NAMES)),
        *("-keyout", tmp_path / "example.com.key", "-out", certificate),
    )
    site = with_ports_of(server, (tmp_path / "larder.conf").read_text())
    site = site.replace("listen 443", f"listen 127.0.0.1:{port}").replace("/etc/ssl/", "")
    (tmp_path / "larder.conf").write_text(site)
    (tmp_path / "larder.toml").write_text(with_ports_of(server, (tmp_path / "larder.toml").read_text()))
    (tmp_path / "nginx.conf").write_text(NGINX_CONF)
    recipe.env["CURL"] = f"curl --connect-to ::127.0.0.1:{port} --cacert {certificate}"

    resolve = socket.getaddrinfo

    def resolve_to_nginx(host, service, *args, **options):
        return resolve("127.0.0.1", port if host.endswith(".example.com") else service, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve_to_nginx)
    monkeypatch.setenv("no_proxy", "*")
    start_as_documented(server, recipe)
    nginx = shutil.which("nginx") or "/usr/sbin/nginx"
    with recipe.running(nginx, "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"):
        wait_until(lambda: socket.create_connection(("127.0.0.1", port)), "nginx listens", ignore=OSError).close()
        (session,) = recipe.blocks("console")
        repeat_shell(session, {"curl": recipe.env["CURL"]}, recipe.env["PATH"])
        yield recipe


@pytest.mark.long
def test_the_proxy_serves_the_http_api(proxy: Recipe):
    trust = ssl.create_default_context(cafile=proxy.home / "example.com.crt")
    site, login = "https://larder.example.com", ("default", "secret")
    with httpx.Client(base_url=site, verify=trust, timeout=WAIT_SECONDS, trust_env=False) as client:
        assert "<html" in client.get("/", headers={"Accept": "text/html"}, follow_redirects=True).text
        assert client.get("/v1/kv/greeting").status_code == 401
        assert client.put("/v1/kv/greeting", content="hello", auth=login, headers={"Origin": site}).is_success
        shared = client.post("/v1/share/photos/cat.txt?endpoint=https://s3.example.com", auth=login).json()
        assert client.get(shared["url"]).text == "meow"
        with client.stream("GET", "/v1/subscribe/news", auth=login) as events:
            wait_until(lambda: client.post("/v1/publish/news/hello", auth=login).json() == {"result": 1})
            assert any('"message":"hello"' in line for line in events.iter_lines())


@pytest.mark.long
def test_the_proxy_serves_s3(proxy: Recipe):
    certificate = str(proxy.home / "example.com.crt")
    keys = {"aws_access_key_id": "app", "aws_secret_access_key": "app-secret", "region_name": "us-east-1"}
    s3 = boto3.client("s3", endpoint_url="https://s3.example.com", verify=certificate, **keys)
    name, body = "a//b/../c d+é", os.urandom(2 << 20)
    s3.put_object(Bucket="photos", Key=name, Body=body, Metadata={"taken_by": "ada"})
    stored = s3.get_object(Bucket="photos", Key=name)
    assert (stored["Body"].read(), stored["Metadata"]) == (body, {"taken_by": "ada"})
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="photos")["Contents"]] == [name, "cat.txt"]
    with pytest.raises(ClientError, match=r"\(400\)"):
        s3.get_object(Bucket="photos", Key="../../a")

    url = s3.generate_presigned_url("get_object", {"Bucket": "photos", "Key": "cat.txt"})
    assert proxy.shell(f"$CURL {shlex.quote(url)}") == "meow"
    assert "AccessDenied" in proxy.shell("$CURL https://s3.example.com/photos/cat.txt")


def test_the_compose_file_serves_its_application(start_server: StartServer, tmp_path):
    recipe = Recipe("compose", tmp_path)
    server = start_server(kind=DocumentedServer, ports=[*USUAL_PORTS, "admin"], start=False)
    create_passwords, set_quota = recipe.blocks("sh")
    recipe.shell(create_passwords)
    passwords = dict(line.split("=") for line in (tmp_path / ".env").read_text().splitlines())
    text = with_ports_of(server, (tmp_path / "compose.yaml").read_text())
    compose = yaml.safe_load(re.sub(r"\$\{(\w+)(:\?)?\}", lambda variable: passwords[variable[1]], text))
    service, app = compose["services"]["larder"], compose["services"]["app"]["environment"]
    ((volume, target),) = (mount.split(":") for mount in service["volumes"])
    assert volume in compose["volumes"] and target == Image().env["LARDER_DATA_DIR"]
    assert service["ports"] == [f"127.0.0.1:{server.http_port}:{server.http_port}"]

    server.flags, server.env = shlex.split(service["command"]), service["environment"]
    server.start()
    assert not set(re.findall(r"variable (\w+) does not match any setting", server.log())) & set(server.env)
    # The programs and the variables that the image has.
    (recipe.programs / "mc").symlink_to(ROOT / "packaging/mc-ready")
    (recipe.programs / "rabbitmq-diagnostics").symlink_to(ROOT / "packaging/rabbitmq-diagnostics")
    recipe.env |= service["environment"] | {"MC_HOST_local": f"http://127.0.0.1:{server.s3_port}"}
    recipe.env |= {"LARDER_ADMIN_PORT": str(server.admin_port), "LARDER_AMQP_PORT": str(server.amqp_port)}
    recipe.use(server)
    wait_until(lambda: recipe.shell(service["healthcheck"]["test"]) is not None, "healthy", ignore=AssertionError)
    assert recipe.shell(set_quota.removeprefix("docker compose exec larder ")) == "OK\n"

    def local(variable: str) -> str:
        host = urllib.parse.urlsplit(app[variable]).hostname
        assert host in service["networks"]["default"]["aliases"]
        return re.sub(rf"(?<=[@/]){host}:", "127.0.0.1:", app[variable])

    broker = pika.URLParameters(local("AMQP_URL"))
    s3_port = urllib.parse.urlsplit(local("AWS_ENDPOINT_URL_S3")).port
    s3 = s3_client(s3_port, app["AWS_ACCESS_KEY_ID"], app["AWS_SECRET_ACCESS_KEY"])
    with (
        pika.BlockingConnection(broker) as connection,
        redis.Redis.from_url(local("REDIS_URL"), socket_timeout=WAIT_SECONDS) as cache,
    ):
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("mail", durable=True)
        channel.basic_publish("", "mail", b"message", pika.BasicProperties(delivery_mode=2))
        cache.set("mail", "value")
    s3.put_object(Bucket="uploads", Key="mail", Body=b"file")
    s3.close()

    server.restart(kill=True)
    with (
        pika.BlockingConnection(broker) as connection,
        redis.Redis.from_url(local("REDIS_URL"), socket_timeout=WAIT_SECONDS) as cache,
    ):
        assert (connection.channel().basic_get("mail")[2], cache.get("mail")) == (b"message", b"value")
    assert s3.get_object(Bucket="uploads", Key="mail")["Body"].read() == b"file"
    assert str(server.call("GET", "mail")).startswith("NOAUTH")
    with pytest.raises(pika.exceptions.ProbableAuthenticationError):
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.amqp_port))
