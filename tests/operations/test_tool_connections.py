"""The tools that talk to a server, against one that has no default user and accepts only TLS with client certificates."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness import Authority, Server, StartServer, run_larder

USERS = [
    "default off",
    "operator on >secret ~* &* +@all",
    "reader on >secret ~public:* +@read +@connection +info",
]


class Hardened(Server):
    """`port` is the TLS port. The server is the only member of a cluster."""

    def __init__(self) -> None:
        super().__init__(ports=["cluster", "s3-tls"])
        self.ca = Authority(self.home / "ca", "ca")
        certificate, key = self.ca.sign("server")
        self.client_certificate, self.client_key = self.ca.sign("client")
        self.config = self.home / "larder.toml"
        self.config.write_text(
            f'port = 0\ntls-port = {self.port}\ntls-auth-clients = "yes"\nusers = {USERS}\n'
            f'tls-cert-file = "{certificate}"\ntls-key-file = "{key}"\ntls-ca-cert-file = "{self.ca.certificate}"\n'
        )
        self.flags = ["--config", str(self.config), "--port", "0"]

    def options(self, **changed: object) -> list[str]:
        """Returns options that work for Larder's tools. A value of None leaves one out."""
        options = {"port": self.port, "user": "operator", "pass": "secret", "cacert": self.ca.certificate}
        options |= {"cert": self.client_certificate, "key": self.client_key} | changed
        return [word for name, value in options.items() if value is not None for word in (f"--{name}", str(value))]

    def redis_cli(self, *args: str) -> str:
        command = ["redis-cli", "--tls", "-p", str(self.port), *self.options(port=None), *args]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def _is_ready(self) -> bool:
        assert self._running().poll() is None, self.log_tail()
        return self.redis_cli("DBSIZE") == "0"


@pytest.fixture(scope="module")
def hardened() -> Iterator[Hardened]:
    with Hardened() as server:
        server.start()
        assert server.redis_cli("MSET", "public:a", "1", "private:b", "2") == "OK"
        yield server


def succeed(*args: object, **variables: str) -> str:
    done = run_larder(*args, env=os.environ | variables)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_every_tool_connects(hardened: Hardened, tmp_path: Path) -> None:
    options = ["--tls", *hardened.options()]
    assert "copied" in succeed("backup", tmp_path / "backups", *options)
    assert "2 keys" in succeed("export", tmp_path / "dump.rdb", *options)
    assert "leader" in succeed("cluster", "status", *options)
    assert "--cluster-secret" in succeed("cluster", "add", *options)
    variables = dict(line.split()[1].split("=") for line in succeed("keys", "add", "reader", *options).splitlines())
    assert variables["AWS_ENDPOINT_URL"] == f"https://127.0.0.1:{hardened.ports['s3-tls']}"
    assert variables["AWS_ACCESS_KEY_ID"] in succeed("keys", "list", *options)
    succeed("keys", "remove", variables["AWS_ACCESS_KEY_ID"], *options)
    assert succeed("keys", "list", *options) == ""
    for task in ("remove", "transfer"):
        assert "no member" in run_larder("cluster", task, 7, *options).stderr


@pytest.mark.parametrize("variable", ["LARDER_REQUIREPASS", "REDISCLI_AUTH"])
def test_the_password_can_come_from_the_environment(hardened: Hardened, variable: str) -> None:
    succeed("keys", "list", *hardened.options(**{"pass": None}), **{variable: "secret"})
    succeed("keys", "list", *hardened.options(), **{variable: "the flag takes precedence"})


def test_the_servers_configuration_file_provides_port_and_certificates(hardened: Hardened) -> None:
    for port in ([], ["--port", hardened.port]):
        succeed("keys", "list", "--config", hardened.config, "--user", "operator", "-a", "secret", *port)


def test_the_systems_cas_are_trusted_by_default(hardened: Hardened) -> None:
    succeed("keys", "list", *hardened.options(cacert=None, sni="localhost"), SSL_CERT_FILE=str(hardened.ca.certificate))


@pytest.mark.parametrize(
    ("changed", "advice"),
    [
        ({"cacert": None}, "--cacert"),
        ({"cert": None, "key": None}, "--cert"),
        ({"cacert": None, "cert": None, "key": None}, "--tls"),
        ({"sni": "other.example"}, "--sni"),
        ({"pass": "wrong"}, "refused the password"),
        ({"user": None, "pass": None}, "--user"),
        ({"key": "/no/such.key"}, "/no/such.key"),
    ],
)
def test_a_failure_names_the_option(hardened: Hardened, tmp_path: Path, changed: dict, advice: str) -> None:
    for tool in (["backup", tmp_path / "backups"], ["export", tmp_path / "dump.rdb"], ["cluster", "status"]):
        done = run_larder(*tool, *hardened.options(**changed))
        assert (done.returncode, advice in done.stderr) == (1, True), done.stderr
    assert list(tmp_path.iterdir()) == []


def test_a_restricted_user_learns_what_the_export_lacks(hardened: Hardened) -> None:
    done = run_larder("export", "-", "--format", "json", *hardened.options(user="reader"))
    assert done.returncode == 10, done.stderr
    assert "public:a" in done.stdout
    assert "private:b" not in done.stdout
    assert "NOT WRITTEN: 1 (NOPERM" in done.stderr


def test_a_key_whose_expiry_time_cannot_be_read_is_reported(server: Server, tmp_path: Path) -> None:
    server.call("SET", "kept", 1)
    server.call("ACL", "SETUSER", "default", "-pexpiretime")
    done = run_larder("export", tmp_path / "dump.rdb", "--port", server.port)
    assert (done.returncode, "kept" in done.stdout) == (10, True), done.stdout


def test_redis_clis_password_is_used_only_if_the_server_requires_one(start_server: StartServer) -> None:
    for password in (None, "secret"):
        server = start_server(password=password)
        succeed("keys", "list", "-p", server.port, REDISCLI_AUTH="secret")


def test_options_that_cannot_apply_are_refused(tmp_path: Path) -> None:
    for options in (["--data-dir", tmp_path, "--tls"], ["--data-dir", tmp_path, "--user", "a"], ["--cert", "a.crt"]):
        assert run_larder("export", tmp_path / "dump.rdb", *options).returncode == 2
