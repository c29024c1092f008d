"""Common mistakes on the command line. Each gets a helpful message and the right exit status, and leaves no files."""

import contextlib
import gzip
import os
import pathlib
import shlex
import socket
import subprocess

import pytest

from tests.harness import LARDER, Connection, Server, free_port

SECONDS_MAX = 60
# Reserved for documentation (RFC 5737), so no machine has it.
FOREIGN_ADDRESS = "192.0.2.1"
USAGE, LOCKED, CORRUPT, ADDRESS, UNUSABLE = 2, 5, 6, 7, 8


def assert_output(done: subprocess.CompletedProcess, status: int, *parts: str, never: tuple = ()):
    """Asserts the exit status, and that the output contains all of `parts` and none of `never`."""
    output = done.stdout + done.stderr
    assert done.returncode == status, output
    for part in parts:
        assert part in output
    for part in never:
        assert part not in output


class Larder:
    """The program, run in a directory of its own."""

    def __init__(self, home: pathlib.Path):
        self.home = home

    def run(self, *args, env: dict | None = None) -> subprocess.CompletedProcess:
        """Runs the program until it exits."""
        command = [LARDER, *map(str, args)]
        environment = dict(os.environb) | {os.fsencode(name): os.fsencode(text) for name, text in (env or {}).items()}
        return subprocess.run(
            command, cwd=self.home, env=environment, capture_output=True, text=True, timeout=SECONDS_MAX, check=False
        )

    def serve(self, data_dir, *args) -> subprocess.CompletedProcess:
        """Runs a server that must refuse to start. Only the ports in `args` are enabled."""
        return self.run("serve", "--data-dir", data_dir, *other_ports_off(args), *args)

    @contextlib.contextmanager
    def served(self, data_dir, *args):
        """Runs a server, and kills it afterwards. Yields its RESP port and a function that returns its log."""
        with Server("--data-dir", data_dir, *args) as server:
            with contextlib.chdir(self.home):
                server.start()
            yield server.port, server.log


@pytest.fixture
def larder(tmp_path: pathlib.Path) -> Larder:
    """The program, in a directory that contains a text file and an empty directory."""
    (tmp_path / "note.txt").write_text("a note\n")
    (tmp_path / "empty").mkdir()
    return Larder(tmp_path.resolve())


def other_ports_off(args) -> list:
    return [arg for name in ("--port", "--http-port", "--admin-port") if name not in args for arg in (name, 0)]


def test_invalid_data_directory(larder: Larder):
    for command in (larder.serve, lambda path: larder.run("check", "--data-dir", path)):
        assert_output(command("note.txt"), UNUSABLE, "note.txt: it is a file; --data-dir must name")
        assert_output(command("note.txt/data"), UNUSABLE, "/note.txt is a file; --data-dir must name")
    empty = larder.home / "empty"
    for command in ("check", "repair"):
        done = larder.run(command, "--data-dir", "empty")
        assert_output(done, UNUSABLE, f"{empty} holds no data of Larder; specify the data directory with --data-dir")
        assert not list(empty.iterdir())
        done = larder.run(command, "--data-dir", "nowhere")
        assert_output(done, UNUSABLE, "--data-dir names the data directory")


def test_unusable_addresses_and_ports(larder: Larder):
    new = larder.home / "new"
    question = "is another server running?"
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        for name in ("--port", "--http-port", "--admin-port"):
            assert_output(larder.serve(new, name, port), ADDRESS, f"127.0.0.1:{port}", question, f"{name} sets")
        with socket.socket() as other:
            other.bind(("127.0.0.1", 0))
            other.listen()
            both = (port, other.getsockname()[1])
            done = larder.serve(new, "--port", both[0], "--http-port", both[1])
            assert_output(done, ADDRESS, *(f"127.0.0.1:{one}" for one in both), "--http-port sets")
    args = ("--bind", FOREIGN_ADDRESS, "--allow-unprotected", "--port", free_port())
    assert_output(
        larder.serve(new, *args),
        ADDRESS,
        f"this machine does not have the address {FOREIGN_ADDRESS}; --bind",
        never=(question,),
    )
    port = free_port()
    done = larder.serve(new, "--port", port, "--http-port", port)
    assert_output(done, USAGE, "`port` (flag) and `http-port` (flag) are both", never=(question,))
    assert not new.exists()

    http, admin = free_port(), free_port()
    with larder.served(larder.home / "data", "--http-port", http, "--admin-port", admin) as (port, log):
        Connection(port).call("SET", "k", "v")
        named = [f"127.0.0.1:{one}" in log() for one in (port, http, admin)]
        assert all(named), log()
        done = larder.serve(larder.home / "data", "--port", port)
        assert_output(done, LOCKED, "is in use by another process, pid")


@pytest.mark.crash
def test_torn_and_damaged_journal(larder: Larder):
    data = larder.home / "my data"
    with larder.served(data, "--sync", "always") as (port, _):
        client = Connection(port)
        for number in range(100):
            assert client.call("SET", f"key:{number}", "x" * 100) == b"OK"
    segment = min((data / "journal").iterdir())
    whole = segment.read_bytes()
    # Records begin at multiples of 8; what follows the last was allocated, and is zero.
    end = (len(whole.rstrip(b"\0")) + 7) // 8 * 8

    segment.write_bytes(whole[:end] + b"\xff" * 48 + whole[end + 48 :])
    with larder.served(data) as (_, log):
        line = next((line for line in log().splitlines() if "torn write" in line), "")
        assert "48 bytes from byte" in line and "Torn" not in line, log()

    damaged = bytearray(segment.read_bytes())
    damaged[end // 2] ^= 1
    segment.write_bytes(damaged)
    quoted = shlex.quote(str(data))
    commands = (f"`larder check --data-dir {quoted}`", f"`larder repair --data-dir {quoted}`")
    assert_output(larder.serve(data), CORRUPT, f"journal/{segment.name} is damaged", *commands)
    done = larder.run("check", "--data-dir", data)
    assert_output(done, CORRUPT, f"1 problem; `larder repair --data-dir {quoted} --report`")


def test_invalid_import_sources(larder: Larder):
    expected = ("is neither an RDB file", "nor an append-only file")
    (larder.home / "dump.rdb.gz").write_bytes(gzip.compress(b"REDIS0011"))
    target = ("--data-dir", "imported")
    assert_output(larder.run("import", "note.txt", *target), 1, *expected, 'it begins with "a note')
    assert_output(larder.run("import", "dump.rdb.gz", *target), 1, *expected, "compressed by gzip")
    (larder.home / "nothing.rdb").touch()
    for flags in ((), ("--replace",), ("--merge",)):
        done = larder.run("import", "nothing.rdb", *target, *flags)
        assert_output(done, 1, "nothing.rdb is empty")
    assert_output(larder.run("import", "empty", *target), 1, "contains nothing to import", "appendonlydir", "dump.rdb")
    redis = larder.home / "redis"
    (redis / "appendonlydir").mkdir(parents=True)
    (redis / "dump.rdb").touch()
    done = larder.run("import", "redis", *target)
    assert_output(done, 1, "specify redis/appendonlydir or redis/dump.rdb")
    with larder.served(larder.home / "data") as (port, _):
        Connection(port).call("SET", "k", "v")
    assert_output(larder.run("import", "data", *target), 1, "is a data directory of Larder; serve it")
    assert not (larder.home / "imported").exists()


REDIS_CONF = """\
# As Redis has it.
bind 127.0.0.1 -::1
maxmemory 64mb
maxmemory-policy allkeys-lru
requirepass "käse €"
save 900 1
daemonize yes
dir ./redis
include more.conf
"""


def test_redis_directory_and_configuration_file(larder: Larder):
    redis = larder.home / "redis"
    (redis / "appendonlydir").mkdir(parents=True)
    (redis / "dump.rdb").write_bytes(b"REDIS0011")
    before = sorted(redis.rglob("*"))
    done = larder.serve("redis")
    command = f"`larder import {redis / 'dump.rdb'} --data-dir larder-data`"
    assert_output(done, USAGE, "is a data directory of Redis or Valkey", command)
    assert sorted(redis.rglob("*")) == before

    (larder.home / "more.conf").write_text("slowlog-max-len 7\r\n", encoding="utf-8-sig")
    (larder.home / "redis" / "more.conf").write_text("slowlog-max-len 7\r\n", encoding="utf-8-sig")
    for encoding, line_end in (("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-16-le", "\n")):
        (larder.home / "redis.conf").write_bytes(REDIS_CONF.replace("\n", line_end).encode(encoding))
        with larder.served(larder.home / "moved", "--config", "redis.conf") as (port, log):
            client = Connection(port)
            is_logged_in = client.call("AUTH", "käse €") == b"OK"
            names = ("maxmemory", "maxmemory-policy", "slowlog-max-len")
            found = [client.call("CONFIG", "GET", name)[1] for name in names] if is_logged_in else []
            assert found == [b"67108864", b"allkeys-lru", b"7"], f"{found}\n{log()}"
            counts = [
                log().count(part)
                for part in (
                    "not applied: save: ",
                    "not applied: daemonize: ",
                    f"`larder import {redis / 'dump.rdb'} --data-dir",
                )
            ]
            assert counts == [1, 1, 1], log()

    latin1 = {b"LARDER_REQUIREPASS": "käse".encode("latin-1")}
    done = larder.run("config", env=latin1)
    assert_output(done, USAGE, "the variable LARDER_REQUIREPASS is not UTF-8")


def test_config_hides_the_password(larder: Larder):
    done = larder.run("config", env={"LARDER_REQUIREPASS": "hush"})
    lines = [line.split() for line in done.stdout.splitlines() if "requirepass" in line]
    shown = ["requirepass", "=", '"(set,', "not", 'shown)"', "#", "environment", "LARDER_REQUIREPASS"]
    assert lines == [shown] and "hush" not in done.stdout, done.stdout
    (larder.home / "copied.toml").write_text(done.stdout)
    done = larder.run("config", "--config", "copied.toml")
    assert_output(done, USAGE, "`requirepass` (copied.toml:", "is the placeholder that `larder config` prints")
