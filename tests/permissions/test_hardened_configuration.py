"""A server is never more open than its configuration says."""

import socket
import tomllib

import pytest

from tests.harness import Authority, Server, free_port, run_larder


def effective(tmp_path, text, *flags):
    (tmp_path / "redis.conf").write_text(text)
    return run_larder("--config", tmp_path / "redis.conf", *flags, "config")


@pytest.mark.parametrize(
    ("text", "open_ports"),
    [
        ("port 0\ntls-port 6380\ntls-auth-clients yes", {"tls-port"}),
        ("port 0\nhttp-tls-port 8443", {"http-tls-port"}),
        ("port 0\ns3-tls-port 9443", {"s3-tls-port"}),
        ("port 0\namqp-tls-port 5671", {"amqp-tls-port"}),
        ("port 0\ntls-port 6380\nhttp-port 8080", {"tls-port", "http-port"}),
        ("tls-port 6380", {"port", "tls-port", "http-port"}),
        ("port 0", {"http-port"}),
    ],
)
def test_tls_only_configuration_has_only_the_data_ports_it_names(tmp_path, text, open_ports):
    settings = tomllib.loads(effective(tmp_path, text).stdout)
    ports = {name for name, value in settings.items() if name.split("-")[-1] in ("port", "ports") and value}
    assert ports == open_ports | {"admin-port"}


class DefaultHttpServer(Server):
    """A server whose command line does not name the HTTP port."""

    def command(self):
        words = super().command()
        at = words.index("--http-port")
        return words[:at] + words[at + 2 :]


def test_default_http_port_closes_when_the_server_becomes_tls_only(start_server, tmp_path):
    authority = Authority(tmp_path / "ca", "ca")
    certificate, key = authority.sign("server")
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate]
    # The default port cannot be chosen freely, so this server has a loopback address of its own.
    port = free_port()
    server = start_server(*files, "--tls-port", port, kind=DefaultHttpServer, start=False)
    server.host = f"127.77.{port // 256}.{port % 256}"
    server.start()
    socket.create_connection((server.host, 8080)).close()
    assert server.call("CONFIG", "SET", "port", 0) == b"OK"
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((server.host, 8080))


@pytest.mark.parametrize(
    "text",
    [
        "tls-ciphers ECDHE-RSA-AES256-GCM-SHA384:!aNULL\ntls-port 6380",
        "tls-ciphers HIGH:!AES128\ncluster-tls yes",
        "tls-ciphersuites TLS_AES_256_GCM_SHA384\ns3-tls-port 9443",
        "tls-auth-clients-user CN\ntls-port 6380",
        "requirpass secret",
    ],
)
def test_restriction_that_cannot_be_applied_is_an_error(tmp_path, text):
    done = effective(tmp_path, text)
    assert done.returncode != 0
    assert text.split()[0] in done.stderr
    assert "redis.conf:1" in done.stderr


@pytest.mark.parametrize(
    "text",
    [
        "tls-ciphersuites TLS_AES_256_GCM_SHA384",
        "tls-auth-clients-user CN",
        "tls-ciphers DEFAULT:!MEDIUM\ntls-port 6380",
        "tls-ciphersuites TLS_AES_256_GCM_SHA384:TLS_AES_128_GCM_SHA256\ntls-port 6380",
        "tls-session-caching no\ntls-port 6380",
        "bind-source-addr 127.0.0.1",
        "socket-mark-id 7",
    ],
)
def test_restriction_that_is_harmless_to_ignore_is_a_warning(tmp_path, text):
    done = effective(tmp_path, text)
    assert done.returncode == 0
    assert f"not applied: {text.split()[0]}" in done.stderr


@pytest.mark.parametrize("directive", ["tls-cluster", "tls-replication"])
def test_cluster_without_tls_is_an_error_if_the_file_asks_for_tls(tmp_path, directive):
    text = f"{directive} yes"
    assert "cluster-tls" in effective(tmp_path, text, "--cluster-port", 7379).stderr
    assert effective(tmp_path, text, "--cluster-port", 7379).returncode != 0
    assert effective(tmp_path, f"{text}\ncluster-tls yes", "--cluster-port", 7379).returncode == 0
    assert effective(tmp_path, text).returncode == 0


def test_directives_that_restrict_nothing_are_accepted(tmp_path):
    text = 'tls-session-caching yes\nbind-source-addr ""\nsocket-mark-id 0\nunixsocket /run/redis.sock'
    assert effective(tmp_path, text).returncode == 0


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("hide-user-data-from-log yes", True),
        ('tls-protocols "TLSv1.1 TLSv1.2"', "TLSv1.2"),
        ("maxmemory-policy allkeys-lrm", "allkeys-lru"),
    ],
)
def test_directive_is_applied_at_least_as_strictly(tmp_path, line, value):
    assert tomllib.loads(effective(tmp_path, line).stdout)[line.split()[0]] in (value, [value])
