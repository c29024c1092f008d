"""MIGRATE, `redis-cli --rdb`, and the import of a JSON export."""

import json
import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Self

import pytest

from tests.harness import Background, RedisServer, Refused, Server, encode, free_port, run_larder, wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, memory_parts
from tests.harness.programs import run_program
from tests.harness.redis8 import redis8

FAR = 9_000_000_000_000
READS = [
    ("GET", b"string\xff"),
    ("LRANGE", "list", 0, -1),
    ("SORT", "set", "ALPHA"),
    ("HMGET", "hash", "a", "b"),
    ("ZRANK", "zset", "c"),
    ("ZCOUNT", "zset", "0.30000000000000004", "0.30000000000000004"),
    ("XRANGE", "stream", "-", "+"),
    ("XPENDING", "stream", "g"),
]
KEYS = [b"string\xff", "list", "set", "hash", "zset", "stream"]


def fill(server: Server) -> None:
    commands = [
        ("SET", b"string\xff", b"\x00\xfe", "PXAT", FAR),
        ("RPUSH", "list", "a", "1", "é\n"),
        ("SADD", "set", "a", "b"),
        ("HSET", "hash", "a", "1", "b", b"\xff"),
        ("ZADD", "zset", "-inf", "a", "0.30000000000000004", "b", "1e300", "c"),
        *(("XADD", "stream", number, "f", "v") for number in (1, 2, 3)),
        ("XGROUP", "CREATE", "stream", "g", 0),
        ("XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "stream", ">"),
        ("XGROUP", "CREATECONSUMER", "stream", "g", "idle"),
        ("XDEL", "stream", 3),
    ]
    with server.connect() as connection:
        assert not any(isinstance(reply, Refused) for reply in connection.pipeline(commands))


def content(server: Server) -> list[object]:
    with server.connect() as connection:
        return [*connection.pipeline(READS), connection.call("PTTL", KEYS[0]) > 0]


def migrate(source: Server, target: Server, *args: object, db: int = 0) -> object:
    return source.call("MIGRATE", target.host, target.port, "", db, 60_000, *args)


def start_target(start_server, kind: str, **options: object) -> Server:
    if kind == "larder":
        return start_server(**options)
    program = redis8() if kind == "redis8" else "redis-server"
    return start_server("--appendonly no", kind=RedisServer, program=program, **options)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["larder", "redis", "redis8"])
def test_migrate_moves_every_type(server, start_server, kind):
    target = start_target(start_server, kind, password="hunter2")
    fill(server)
    before = content(server)
    server.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    assert "NOAUTH" in str(migrate(server, target, "KEYS", *KEYS))
    assert "WRONGPASS" in str(migrate(server, target, "AUTH", "wrong", "KEYS", *KEYS))
    assert "out of range" in str(migrate(server, target, "AUTH", "hunter2", "KEYS", *KEYS, db=99))
    assert target.call("DBSIZE") == 0
    assert migrate(server, target, "COPY", "AUTH", "hunter2", "KEYS", "list") == b"OK"
    assert content(server) == before
    login = ("AUTH2", "default", "hunter2")
    assert "BUSYKEY" in str(migrate(server, target, *login, "KEYS", *KEYS, "missing"))
    assert server.call("KEYS", "*") == [b"list"]
    assert migrate(server, target, "REPLACE", *login, "KEYS", *KEYS) == b"OK"
    assert migrate(server, target, *login, "KEYS", *KEYS) == b"NOKEY"
    assert content(target) == before and server.call("DBSIZE") == 0
    assert "hunter2" not in str(server.call("SLOWLOG", "GET", 100))


@pytest.mark.long
def test_migrate_keeps_the_expiry_of_hash_fields(server, start_server):
    server.call("HSETEX", "hash", "PXAT", FAR, "FIELDS", 1, "f", "v")
    target = start_target(start_server, "redis8")
    assert migrate(server, target, "KEYS", "hash") == b"OK"
    assert target.call("HPEXPIRETIME", "hash", "FIELDS", 1, "f") == [FAR]


def test_migrate_refusals_keep_the_key(server):
    server.call("SET", "k", "v")
    server.call("ADDJOB", "queue", "job", 0)
    server.call("ACL", "SETUSER", "app", "on", ">pw", "~mine", "+@all")
    assert "IOERR" in str(server.call("MIGRATE", "127.0.0.1", free_port(), "k", 0, 1000))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert "IOERR" in str(server.call("MIGRATE", *silent.getsockname(), "k", 0, 50))
    assert "database that the keys are in" in str(migrate(server, server, "REPLACE", "KEYS", "k"))
    assert "queue cannot" in str(migrate(server, server, "KEYS", "k", "queue", db=1))
    with server.connect("app", "pw") as app:
        assert "NOPERM" in str(app.call("MIGRATE", server.host, server.port, "", 1, 1000, "KEYS", "mine", "k"))
    with server.connect() as connection:
        replies = connection.pipeline([("MULTI",), ("MIGRATE", server.host, server.port, "k", 1, 1000), ("EXEC",)])
        assert "EXECABORT" in str(replies[2])
    assert server.call("GET", "k") == b"v"


@pytest.mark.parametrize(("write", "moved"), [(("APPEND", "k", "2"), b"12"), (("DEL", "k"), None)])
def test_a_write_during_migrate_reaches_the_target(server, start_server, write, moved):
    target = start_server()
    server.call("SET", "k", "1")
    target.call("CLIENT", "PAUSE", 600_000, "WRITE")
    with server.connect() as connection:
        connection.send(encode("MIGRATE", target.host, target.port, "k", 0, 60_000))
        wait_until(lambda: b"flags=b" in target.call("CLIENT", "LIST"), "RESTORE waits")
        assert server.call(*write) > 0
        target.call("CLIENT", "UNPAUSE")
        assert connection.read() == b"OK"
    assert (server.call("GET", "k"), target.call("GET", "k")) == (None, moved)


class Writer:
    """Repeats commands on a connection of its own until the block ends."""

    def __init__(self, server: Server, commands: Callable[[int], list[tuple[object, ...]]]) -> None:
        self.server, self.commands, self.rounds, self.stop = server, commands, 0, threading.Event()

    def _run(self) -> None:
        with self.server.connect() as connection:
            while not self.stop.is_set():
                assert not any(isinstance(reply, Refused) for reply in connection.pipeline(self.commands(self.rounds)))
                self.rounds += 1

    def __enter__(self) -> Self:
        self.thread = Background(self._run)
        wait_until(lambda: self.rounds > 3, "the writer runs")
        return self

    def __exit__(self, *_: object) -> None:
        self.stop.set()
        self.thread.result()


def test_migrate_loses_no_write_to_a_busy_key(server, start_server):
    target = start_server()
    with Writer(server, lambda _: [("INCR", "n")] * 20) as writer:
        assert migrate(server, target, "KEYS", "n") == b"OK"
    assert int(server.call("GET", "n") or 0) + int(target.call("GET", "n")) == writer.rounds * 20


def download(server: Server, file: Path, *options: str) -> None:
    run_program("redis-cli", "-h", server.host, "-p", server.port, *options, "--rdb", file, timeout=120)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["redis", "redis8"])
def test_redis_loads_a_consistent_snapshot(start_server, kind):
    server, target = start_server("--maxmemory-policy allkeys-lru"), start_target(start_server, kind, start=False)
    fill(server)
    server.call("ADDJOB", "queue", "job", 0)
    if kind == "redis8":
        server.call("HPEXPIREAT", "hash", FAR, "FIELDS", 1, "a")
    names = [f"k{number}" for number in range(300)]
    with Writer(server, lambda n: [("MSET", *(word for name in names for word in (name, n)))]):
        download(server, target.dir / "dump.rdb")
    target.start()
    assert content(target) == content(server)
    (value,) = set(target.call("MGET", *names))
    assert int(value) >= 3
    if kind == "redis8":
        assert target.call("HPEXPIRETIME", "hash", "FIELDS", 1, "a") == [FAR]
    assert "incomplete: NOT WRITTEN: 1 (a queue" in server.log()
    wait_until(lambda: not (server.dir / "snapshot.tmp").exists(), "the temporary files are removed")


def family_bytes(pid: int) -> int:
    """Returns the anonymous memory of a process and its descendants, which share a control group."""
    try:
        fields = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
        children = [word for file in Path(f"/proc/{pid}/task").glob("*/children") for word in file.read_text().split()]
    except OSError:  # It has ended.
        return 0
    # Until a new process has started its program, it shows the memory of its parent.
    started = [int(child) for child in children if command_line(int(child)) != command_line(pid)]
    return (int(fields.get("RssAnon", "0").split()[0]) << 10) + sum(map(family_bytes, started))


def command_line(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


def fill_memory(server: Server, count: int) -> None:
    with server.connect() as client:
        for number in range(count):
            assert client.call("SET", number, os.urandom(1 << 16)) == b"OK"


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_values_spill_for_the_processes_of_a_snapshot(start_server, tmp_path):
    group_bytes = 160 << 20
    server = start_server("--partitions 4 --maxmemory 1gb", kind=Confined, group_bytes=group_bytes)
    fill_memory(server, 3000)
    peak, has_ended = 0, threading.Event()

    def watch():
        nonlocal peak
        while not has_ended.wait(0.01):
            peak = max(peak, family_bytes(server.process.pid))

    watcher = Background(watch)
    try:
        download(server, tmp_path / "dump.rdb")
    finally:
        has_ended.set()
        watcher.result()
    assert "3000 keys read" in run_program("redis-check-rdb", tmp_path / "dump.rdb").stdout
    # The kernel's own memory counts toward the limit, too.
    assert 0 < peak < group_bytes - (8 << 20)
    assert memory_parts(server)["pages"]["used"] == 0


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_a_snapshot_is_refused_only_if_its_processes_do_not_fit(start_server, tmp_path):
    server = start_server("--partitions 4", kind=Confined, group_bytes=64 << 20)
    fill(server)
    download(server, tmp_path / "dump.rdb")
    fill_memory(server, 500)
    with server.connect() as client:
        assert "MiB of memory that the export needs" in str(client.call("SYNC"))
        assert client.call("DBSIZE") == len(KEYS) + 500
    assert memory_parts(server)["pages"]["used"] == 0


def test_a_snapshot_needs_permission_to_read_everything(server, tmp_path):
    fill(server)
    users = {"some": "~app:* +@all", "writer": "%W~* +@all", "reader": "~* +@read", "db": "~* db=0 +@all"}
    for name, rules in (users | {"backup": "%R~* +sync +replconf"}).items():
        assert server.call("ACL", "SETUSER", name, "on", ">pw", *rules.split()) == b"OK"
    with server.connect() as replica:
        assert "not supported" in str(replica.pipeline([("REPLCONF", "listening-port", 1), ("SYNC",)])[1])
    server.call("ACL", "SETUSER", "default", "off", "-@all")
    for name in users:
        with server.connect(name, "pw") as connection:
            assert "NOPERM" in str(connection.call("SYNC")), name
    download(server, tmp_path / "dump.rdb", "--user", "backup", "--pass", "pw")
    assert "6 keys read" in run_program("redis-check-rdb", tmp_path / "dump.rdb").stdout


@pytest.mark.long
def test_the_way_out_through_a_follower(cluster, start_server):
    follower, target = cluster.follower(), start_target(start_server, "redis", start=False)
    fill(follower)
    before = content(follower)
    download(follower, target.dir / "dump.rdb")
    target.start()
    assert content(target) == before
    assert "database that the keys are in" in str(migrate(cluster.leader(), follower, "REPLACE", "KEYS", "list"))
    target.call("FLUSHALL")
    assert migrate(follower, target, "KEYS", *KEYS) == b"OK"
    assert content(target) == before and follower.call("DBSIZE") == 0


def test_import_reads_the_json_of_export(server, start_server, tmp_path):
    fill(server)
    server.call("HPEXPIREAT", "hash", FAR, "FIELDS", 1, "a")
    server.call("COPY", "list", "list", "DB", 3)
    file, target = tmp_path / "keys.json", start_server(start=False)
    assert run_larder("export", file, "--format", "json", "--port", server.port).returncode == 0
    done = run_larder("import", file, "--data-dir", target.dir)
    assert done.returncode == 0 and "7 keys in JSON Lines" in done.stdout, done.stderr
    target.start()
    assert content(target) == content(server)
    for key in [KEYS[0], "zset", "stream"]:
        assert target.call("DUMP", key) == server.call("DUMP", key)
    assert (target.call("PEXPIRETIME", KEYS[0]), target.call("HPEXPIRETIME", "hash", "FIELDS", 1, "a")) == (FAR, [FAR])
    assert target.info("keyspace")["db3"].startswith("keys=1,")


def line(kind: str, value: object, **more: object) -> str:
    return json.dumps({"db": 0, "key": "k", "type": kind, "value": value} | more)


def test_a_stream_of_an_earlier_export_continues_after_its_groups(start_server, tmp_path):
    file, target = tmp_path / "keys.json", start_server(start=False)
    file.write_text(line("stream", {"entries": [["1-0", [["f", "v"]]]], "groups": [["g", "5-0"]]}))
    assert run_larder("import", file, "--data-dir", target.dir).returncode == 0
    target.start()
    assert target.call("XADD", "k", "5-*", "f", "v") == b"5-1"


@pytest.mark.parametrize(
    "bad",
    [
        line("string", "v")[:-3],
        line("string", 1),
        line("string", "v", expires=1),
        line("string", {"base64": "!"}),
        line("queue", []),
        line("list", []),
        line("zset", [["a", 1], ["a", 2]]),
        line("zset", [["a", "nan"]]),
        line("stream", {"entries": [["2-0", [["f", "v"]]], ["1-0", [["f", "v"]]]], "groups": []}),
    ],
)
def test_a_bad_line_stops_the_import_before_it_changes_anything(tmp_path, bad):
    (tmp_path / "keys.json").write_text(f"{line('string', 'v')}\n{bad}\n")
    done = run_larder("import", tmp_path / "keys.json", "--data-dir", tmp_path / "data")
    assert done.returncode == 1 and "in line 2" in done.stderr
    assert not (tmp_path / "data").exists()


def test_a_line_that_begins_with_its_key_is_not_taken_for_an_export_of_hustdb(start_server, tmp_path):
    file, target = tmp_path / "keys.json", start_server(start=False)
    file.write_text('{"key":"user","db":0,"type":"string","value":"v"}\n')
    assert run_larder("import", file, "--data-dir", target.dir).returncode == 0
    target.start()
    assert target.call("GET", "user") == b"v"


@pytest.mark.parametrize(
    ("member", "bad"),
    [
        ("db", {"key": "k", "type": "string", "value": "v"}),
        ("key", {"db": 0, "key": 1, "type": "string", "value": "v"}),
        ("value", {"db": 0, "key": "k", "type": "list", "value": [1]}),
        ("expires_ms", {"db": 0, "key": "k", "type": "string", "value": "v", "expires_ms": "soon"}),
        ("groups", {"db": 0, "key": "k", "type": "stream", "value": {"entries": []}}),
        ("priority", {"db": 0, "key": "q", "type": "job", "value": {"body": "b", "priority": "high"}}),
    ],
)
def test_the_error_for_a_bad_line_names_the_member(tmp_path, member, bad):
    (tmp_path / "keys.json").write_text(json.dumps(bad) + "\n")
    done = run_larder("import", tmp_path / "keys.json", "--data-dir", tmp_path / "data")
    assert f"in line 1, in `{member}`;" in done.stderr
