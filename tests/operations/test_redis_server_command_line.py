"""The command line of redis-server, and the Unix socket."""

import os
import shlex
import signal
import socket
import stat
import subprocess
import tomllib
from pathlib import Path

import pytest
import redis

from tests.harness import LARDER, Connection, RedisServer, Server, ServerDied, free_port, run_larder, wait_until
from tests.harness.containers import Container, Engine, Image, can_switch_user
from tests.harness.programs import run_program
from tests.harness.waiting import WAIT_SECONDS

# As in the container image.
IMAGE_VARIABLES = {"LARDER_BIND": "*", "LARDER_DEFAULT_PROTECTED_MODE": "no"}
REDIS_CONF = "bind 0.0.0.0\nprotected-mode no\nsave 900 1\ntcp-backlog 511\ntimeout 300\nappendonly yes\n"

# Forms of `command:` in public Compose files, and settings that must result.
STARTING = {
    "redis-server --appendonly yes": {},
    'redis-server --save "" --appendonly no': {},
    "redis-server --requirepass pw": {"requirepass": "pw"},
    "redis-server --requirepass pw --appendonly yes": {"requirepass": "pw"},
    "redis-server --save 60 1 --loglevel warning": {"loglevel": "warning"},
    "--save 60 1 --loglevel warning": {"loglevel": "warning"},
    "redis-server --appendonly yes --maxmemory 256mb --maxmemory-policy allkeys-lru": {
        "maxmemory": "268435456",
        "maxmemory-policy": "allkeys-lru",
    },
    "redis-server --bind localhost --bind 0.0.0.0 --save 20 1 --loglevel warning --requirepass pw": {"bind": "0.0.0.0"},
    "redis-server --appendonly yes --appendfsync everysec --requirepass pw": {"appendfsync": "everysec"},
    "redis-server --appendonly yes --bind 0.0.0.0": {"bind": "0.0.0.0"},
    "redis-server --port {port} --appendonly yes": {},
    "redis-server --port {port} --bind 127.0.0.1": {"bind": "127.0.0.1"},
    "redis-server {home}/redis.conf": {"timeout": "300"},
    "redis-server --unixsocket {home}/data/redis.sock --unixsocketperm 777": {"unixsocketperm": "777"},
    "redis-server --databases 16 --save 60 1 --loglevel warning": {"databases": "16"},
    "redis-server --databases 4 --maxmemory 512mb --maxmemory-policy allkeys-lru": {"maxmemory": "536870912"},
    "redis-server --databases 1 --bind 0.0.0.0 --port {port}": {},
    "valkey-server --save 60 1 --loglevel warning --maxmemory-policy noeviction": {"maxmemory-policy": "noeviction"},
    "valkey-server --bind 127.0.0.1": {"bind": "127.0.0.1"},
    "valkey-server --maxmemory 256mb --maxmemory-policy allkeys-lru": {"maxmemory": "268435456"},
}
REFUSED = {
    "redis-server --port 7001 --cluster-enabled yes --cluster-config-file nodes.conf --cluster-node-timeout 5000": (
        "Redis Cluster nodes are not supported"
    ),
    "redis-server --loadmodule /usr/lib/redis/modules/rejson.so --appendonly yes": "modules are not supported",
    "redis-server --databases 32": "more than 16 databases",
    "redis-server --sentinel": "Sentinel mode is not supported",
    "redis-server --min-replicas-to-write 1": "Redis replicas of Larder are not supported",
    "redis-server --requirpass hunter2": "did you mean --requirepass?",
    "redis-server --tls-auth-client no": "unknown option --tls-auth-client",
    "redis-server --requirepass": "--requirepass needs a value",
    "redis-server --requirepass --appendonly yes": "takes one value; is a variable empty?",
    "redis-server --requirepass hunter2 more": "takes one value",
    "redis-server --protected-mode maybe": "'yes' or 'no'",
    "redis-server --unixsocketperm 999": "octal",
    "redis-server missing.conf": "cannot read missing.conf",
}


class StandIn(Server):
    """A server whose command line is only `flags`. Variables supply its ports and its directory."""

    def command(self) -> list[str]:
        ports = {"LARDER_PORT": str(self.port), "LARDER_HTTP_PORT": "0", "LARDER_ADMIN_PORT": "0"}
        self.env = {"LARDER_DATA_DIR": str(self.dir)} | ports | self.env
        return [str(self.program), *(flag.format(home=self.home, port=self.port) for flag in self.flags)]


def effective(*args: object, **variables: str) -> dict[str, object]:
    done = run_larder("config", *args, env=os.environ | variables)
    assert done.returncode == 0, done.stderr
    return tomllib.loads(done.stdout)


def link(directory: Path) -> Path:
    (directory / "redis-server").symlink_to(LARDER.resolve())
    return directory / "redis-server"


@pytest.mark.parametrize("line", STARTING)
def test_command_line_starts(start_server, line):
    server = start_server(line, kind=StandIn, env=IMAGE_VARIABLES, start=False)
    server.password = "pw" if "--requirepass" in line else None
    (server.home / "redis.conf").write_text(REDIS_CONF)
    server.start()
    assert server.call("SET", "k", "v") == b"OK"
    for name, value in STARTING[line].items():
        assert server.call("CONFIG", "GET", name) == [name.encode(), value.encode()]


@pytest.mark.parametrize("line", REFUSED)
def test_command_line_is_refused_with_the_reason(start_server, line):
    with pytest.raises(ServerDied, match="exit status 2") as died:
        start_server(line, kind=StandIn)
    assert REFUSED[line] in str(died.value) and "hunter2" not in str(died.value)


def test_every_directive_of_redis_is_a_flag():
    with RedisServer("--appendonly no") as source:
        source.start()
        directives = redis.Redis(port=source.port, protocol=2, socket_timeout=WAIT_SECONDS).config_get()
    assert len(directives) > 150
    skipped = {"replicaof", "slaveof", "bind"}
    assert effective(*(word for name in directives.keys() - skipped for word in (f"--{name}", directives[name])))


def test_precedence_is_flags_then_variables_then_the_file(tmp_path):
    file = tmp_path / "redis.conf"
    file.write_text("timeout 1\nmaxclients 1\ntcp-keepalive 1\ndir /elsewhere\nbind 127.0.0.1\n")
    variables = {"LARDER_TIMEOUT": "2", "LARDER_MAXCLIENTS": "2", **IMAGE_VARIABLES}
    settings = effective(file, "--timeout", 9, "--timeout 3", "--sync=always", **variables)
    assert [settings[name] for name in ("timeout", "maxclients", "tcp-keepalive", "sync")] == [3, 2, 1, "always"]
    assert settings["bind"] == "127.0.0.1" and "elsewhere" not in settings["data-dir"]
    assert effective(file, "--dir", tmp_path / "data")["data-dir"] == str(tmp_path / "data")
    assert effective("--include", file)["timeout"] == 1


def test_who_is_served_without_a_password():
    def exposure(line: str, **variables: str) -> tuple[object, ...]:
        settings = effective("--save", "", *shlex.split(line), **variables)
        return settings["bind"], settings["allow-unprotected"], settings["http-port"]

    assert exposure("") == ("127.0.0.1", False, 8080)
    assert exposure("--bind 0.0.0.0") == ("127.0.0.1 -::1", False, 8080)
    assert exposure("--protected-mode no") == ("*", True, 0)
    assert exposure("--requirepass pw") == ("*", False, 8080)
    assert exposure("--requirepass pw", LARDER_BIND="127.0.0.1") == ("127.0.0.1", False, 8080)
    assert exposure("", **IMAGE_VARIABLES) == ("*", True, 0)
    assert exposure("--http-port 81", **IMAGE_VARIABLES) == ("*", True, 81)
    assert exposure("--protected-mode YES", **IMAGE_VARIABLES) == ("127.0.0.1 -::1", False, 8080)
    assert exposure("--port 8080")[2] == 0
    assert exposure("--port 0 --unixsocket /run/redis.sock")[2] == 0
    own_style = run_larder("config", "--maxmemory", "1gb", env=os.environ | IMAGE_VARIABLES)
    assert own_style.returncode == 2 and "without a password" in own_style.stderr


def test_restrictions_apply_and_tuning_warns(start_server):
    flags = "--rename-command FLUSHALL '' --user app on >pw ~app:* +@all --hz 50 --appendonly no"
    server = start_server(flags, kind=StandIn)
    assert "unknown command" in str(server.call("FLUSHALL"))
    with server.connect("app", "pw") as app:
        assert "NOPERM" in str(app.call("GET", "other"))
    assert "not applied: hz" in server.log() and "not applied: appendonly" in server.log()


def test_daemonize_with_a_log_file_and_a_pid_file(tmp_path):
    program, port, pid_file = link(tmp_path), free_port(), tmp_path / "redis.pid"
    assert " v=7." in run_program(program, "--version").stdout
    flags = f"--port {port} --http-port 0 --admin-port 0 --daemonize yes --pidfile redis.pid --logfile log"
    run_program(program, *flags.split(), "--dir", tmp_path, timeout=60)
    wait_until(lambda: pid_file.read_text().endswith("\n"), "the PID file is written", ignore=OSError)
    try:
        wait_until(
            lambda: redis.Redis(port=port, socket_timeout=WAIT_SECONDS).ping(),
            "the server answers",
            ignore=redis.ConnectionError,
        )
    finally:
        os.kill(int(pid_file.read_text()), signal.SIGTERM)
    wait_until(lambda: not pid_file.exists(), "the PID file is removed")
    assert "listening for" in (tmp_path / "log").read_text()


@pytest.mark.long
@pytest.mark.netns
def test_taken_default_ports_are_warnings(tmp_path):
    class OnDefaultPorts(Server):
        def command(self) -> list[str]:
            return [str(self.program), "--port", str(self.port), "--dir", str(self.dir), *self.flags]

    program = link(tmp_path)
    with OnDefaultPorts(program=program) as first, OnDefaultPorts(program=program) as second:
        first.start()
        second.start()
        assert [server.call("CONFIG", "GET", "http-port")[1] for server in (first, second)] == [b"8080", b"0"]
        assert second.log().count("continuing without this port") == 2
        with OnDefaultPorts("--http-port 8080", program=program) as third, pytest.raises(ServerDied, match="in use"):
            third.start()


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("command", ["redis-server --appendonly yes", "sh -c 'exec larder --save 60 1'"])
def test_the_image_takes_the_command_of_a_compose_file(tmp_path, command):
    if not can_switch_user():
        pytest.skip("only root can run a process as the image's user")
    os.umask(0o022)
    image, volume, engine = Image(), tmp_path / "volume", Engine(tmp_path)
    volume.mkdir()
    os.chown(volume, image.uid, image.gid)
    node = Container("redis", image, {}, {"/data": volume}, "/data", shlex.split(command))

    def accepts_writes() -> bool:
        with Connection(6379, node.address, timeout=10) as connection:
            return connection.call("SET", "k", "v") == b"OK"

    try:
        engine.start(node)
        wait_until(accepts_writes, "another container can write", ignore=OSError)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((node.address, 8080))
        assert engine.stop(node) == 0
    finally:
        engine.close()


@pytest.mark.long
def test_unix_socket(start_server):
    server = start_server("--unixsocketperm 660", password="pw", start=False)
    path = server.home / "redis.sock"
    server.flags += ["--unixsocket", str(path)]
    server.start()
    assert stat.S_IMODE(path.stat().st_mode) == 0o660
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(unix_socket_path=str(path), protocol=2, socket_timeout=WAIT_SECONDS).get("k")
    with pytest.raises(ServerDied, match="it is in use"):
        start_server("--unixsocket", path)
    server.restart(kill=True)
    info = redis.Redis(unix_socket_path=str(path), password="pw", socket_timeout=WAIT_SECONDS).client_info()
    assert (info["addr"], info["flags"]) == (f"{path}:0", "U")
    assert server.stop() == 0 and not path.exists()
    path.write_text("precious")
    with pytest.raises(ServerDied, match="not a socket"):
        server.start()
    assert path.read_text() == "precious"


def test_unusable_socket_in_a_config_file_is_a_warning(start_server, tmp_path):
    (tmp_path / "redis.conf").write_text(f"unixsocket {tmp_path}/missing/redis.sock\n")
    assert "continuing without it" in start_server("--config", tmp_path / "redis.conf").log()


@pytest.mark.long
@pytest.mark.elections
def test_unix_socket_of_a_follower(cluster):
    node = cluster.follower()
    path = node.home / "redis.sock"
    node.flags += ["--unixsocket", str(path)]
    node.restart()
    cluster.wait_until_serving()
    done = subprocess.run(["redis-cli", "-s", path, "INCR", "n"], capture_output=True, text=True, check=True)
    assert done.stdout == "1\n" and cluster.leader().call("GET", "n") == b"1"
