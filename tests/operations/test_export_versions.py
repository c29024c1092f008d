"""`larder export` and DUMP for each RDB version: a value loses only the attribute that the target cannot hold.

Larder's importer and `redis-server` load the files. LARDER_TEST_PEERS may name further Redis or Valkey programs,
separated by colons. Each loads the versions that it knows.
"""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness import RedisServer, Refused, Server, StartServer, run_larder, wait_until
from tests.harness.redis8 import PEERS, PROGRAMS

LATER = 4_000_000_000_000
LIBRARY = "#!lua name={0}\n{1}.register_function('{0}', function() return 1 end)"
READ = {
    b"string": ["GET"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"hash": ["HGETALL"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    b"stream": ["XINFO", "FULL", "COUNT", 0],
}
# These fields of XINFO STREAM FULL exist in every server, and do not depend on its data structures.
STREAM_FIELDS = (b"length", b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"entries")
GROUP_FIELDS = (b"name", b"last-delivered-id", b"entries-read", b"pending")


def fill(server: Server) -> None:
    """Stores every type, in its small and large encoding, with every attribute."""
    many = [f"element {number}" for number in range(600)]
    commands = [
        ["SET", "string", b"\xff\0\r\n", "PXAT", LATER],
        ["SET", "integer", -(2**63)],
        ["SET", "page", "<p>", "MEDIATYPE", "text/html"],
        ["RPUSH", "list", 1, "x" * 10_000, *many],
        ["SADD", "integers", 3, 1, 2**40],
        ["SADD", "set", *many],
        ["ZADD", "scores", "-inf", "a", "1e300", "b", "0.1", "c", "5e-324", "d"],
        ["ZADD", "large scores", *(word for member in many for word in (1.5, member))],
        ["HSET", "hash", *many],
        ["HSET", "session", "token", "t", "name", "Ada", "nonce", "n"],
        ["HPEXPIREAT", "session", LATER, "FIELDS", 1, "token"],
        ["HPEXPIREAT", "session", LATER + 5, "FIELDS", 1, "nonce"],
        ["PEXPIREAT", "session", LATER + 9],
        *(["XADD", "events", f"{number}-1", "n", number] for number in range(1, 251)),
        ["XDEL", "events", "7-1"],
        ["XGROUP", "CREATE", "events", "workers", 0],
        ["XREADGROUP", "GROUP", "workers", "busy", "STREAMS", "events", ">"],
        ["XDEL", "events", "9-1"],
        ["XREADGROUP", "GROUP", "workers", "idle", "STREAMS", "events", ">"],
        ["XGROUP", "CREATE", "empty stream", "workers", "$", "MKSTREAM"],
        ["FUNCTION", "LOAD", LIBRARY.format("portable", "redis")],
    ]
    with server.connect() as connection:
        assert not [reply for reply in connection.pipeline(commands) if isinstance(reply, Refused)]


def fields(flat: list) -> dict:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def value(server: Server, key: bytes) -> object:
    kind = server.call("TYPE", key)
    command, *rest = READ[kind]
    reply = server.call(command, *(["STREAM"] if kind == b"stream" else []), key, *rest)
    if kind == b"stream":
        stream, groups = fields(reply), []
        for group in map(fields, stream[b"groups"]):
            consumers = [(one[b"name"], one[b"seen-time"], one[b"pending"]) for one in map(fields, group[b"consumers"])]
            groups.append(([group[name] for name in GROUP_FIELDS], consumers))
        return [stream[name] for name in STREAM_FIELDS], groups
    if kind == b"zset":
        return [(member, float(score)) for member, score in fields(reply).items()]
    return {b"set": set, b"hash": fields}.get(kind, lambda same: same)(reply)


def contents(server: Server) -> dict:
    """Returns what every RDB version can hold."""
    return {key: (value(server, key), server.call("PEXPIRETIME", key)) for key in server.call("KEYS", "*")}


def field_expiries(server: Server) -> list[int]:
    return server.call("HPEXPIRETIME", "session", "FIELDS", 3, "token", "name", "nonce")


def active_times(server: Server) -> list[int]:
    [group] = fields(server.call("XINFO", "STREAM", "events", "FULL"))[b"groups"]
    return [fields(consumer)[b"active-time"] for consumer in fields(group)[b"consumers"]]


def versions_read_by(program: str) -> list[int]:
    banner = subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout
    release = tuple(map(int, re.search(r"v=(\d+)\.(\d+)", banner).groups()))
    newest = {80: (9, 0)} if banner.startswith("Valkey") else {12: (7, 4)}
    return [version for version, since in ({10: (7, 0), 11: (7, 2)} | newest).items() if since <= release]


def load(start_server: StartServer, file: Path, program: str | None) -> Server:
    """Returns a server with the data of the file: that program, or Larder."""
    if program is None:
        target = start_server(start=False)
        assert run_larder("import", file, "--data-dir", target.dir).returncode == 0
    else:
        target = start_server("--appendonly no", kind=RedisServer, program=program, start=False)
        shutil.copy(file, target.dir / "dump.rdb")
    target.start()
    return target


@pytest.mark.long
@pytest.mark.parametrize("version", [10, 11, 12, 80])
def test_only_what_the_version_cannot_hold_is_left_out(server, start_server, tmp_path, version) -> None:
    fill(server)
    file = tmp_path / "dump.rdb"
    done = run_larder("export", file, "--port", server.port, "--rdb-version", version)
    assert done.returncode == (10 if version < 12 else 0), done.stdout + done.stderr
    assert "NOT WRITTEN" not in done.stdout
    assert bool(re.search(r"expiry times of fields.*: session", done.stdout)) == (version < 12)
    assert bool(re.search(r"active time.*: events", done.stdout)) == (version < 11)
    assert "media type): page\n" in done.stdout
    for program in [None, *(peer for peer in ["redis-server", *PEERS] if version in versions_read_by(peer))]:
        target = load(start_server, file, program)
        assert contents(target) == contents(server), program
        assert target.call("FCALL", "portable", 0) == 1
        if version >= 11:
            assert active_times(target) == active_times(server)
        if version >= 12:
            assert field_expiries(target) == [LATER, -1, LATER + 5]


def test_an_empty_poll_does_not_exclude_redis_7_0_by_default(server, start_server, tmp_path) -> None:
    fill(server)
    server.call("DEL", "session")
    assert run_larder("export", tmp_path / "dump.rdb", "--port", server.port).returncode == 0
    assert (tmp_path / "dump.rdb").read_bytes().startswith(b"REDIS0010")
    assert contents(load(start_server, tmp_path / "dump.rdb", "redis-server")) == contents(server)


def test_expiry_times_of_fields_are_kept_by_default(server, start_server, tmp_path) -> None:
    fill(server)
    assert run_larder("export", tmp_path / "dump.rdb", "--port", server.port).returncode == 0
    assert field_expiries(load(start_server, tmp_path / "dump.rdb", None)) == [LATER, -1, LATER + 5]


def test_an_expired_field_does_not_return_without_its_expiry_time(start_server, tmp_path) -> None:
    server = start_server("--import-mode=yes")
    server.call("HSET", "session", "token", "t", "name", "Ada")
    assert server.call("HPEXPIRE", "session", 1, "FIELDS", 1, "token") == [1]
    seconds = server.call("TIME")[0]
    wait_until(lambda: server.call("TIME")[0] != seconds and int(server.call("TIME")[1]) > 2000, "the field expires")
    server.stop()
    run_larder("export", tmp_path / "dump.rdb", "--data-dir", server.dir, "--rdb-version", 10)
    assert load(start_server, tmp_path / "dump.rdb", "redis-server").call("HGETALL", "session") == [b"name", b"Ada"]


def test_a_library_for_valkey_does_not_make_redis_refuse_the_file(server, start_server, tmp_path) -> None:
    fill(server)
    assert server.call("FUNCTION", "LOAD", LIBRARY.format("modern", "server")) == b"modern"
    done = run_larder("export", tmp_path / "dump.rdb", "--port", server.port, "--rdb-version", 10)
    assert re.search(r"NOT WRITTEN: 1 .*: modern", done.stdout)
    assert load(start_server, tmp_path / "dump.rdb", "redis-server").call("FCALL", "portable", 0) == 1


@pytest.mark.long
@pytest.mark.parametrize("program", PROGRAMS)
def test_dump_loses_nothing_and_uses_the_oldest_version_that_can(server, start_server, program) -> None:
    fill(server)
    peer = start_server(kind=RedisServer, program=program)
    for key in server.call("KEYS", "*"):
        payload = server.call("DUMP", key)
        version = int.from_bytes(payload[-10:-8], "little")
        assert version == {b"events": 11, b"session": 80}.get(key, 10)
        if version in versions_read_by(program):
            assert peer.call("RESTORE", key, 0, payload) == b"OK"
            assert value(peer, key) == value(server, key)


@pytest.mark.parametrize(
    "command", ["XSETID stream 10-0 ENTRIESADDED 2", "XGROUP SETID stream group 10-0 ENTRIESREAD 50"]
)
def test_a_group_has_not_read_more_entries_than_were_added(server, start_server, tmp_path, command) -> None:
    for number in range(1, 11):
        server.call("XADD", "stream", f"{number}-0", "n", number)
    server.call("XGROUP", "CREATE", "stream", "group", 0)
    server.call("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "stream", ">")
    server.call("XTRIM", "stream", "MAXLEN", 2)
    assert server.call(*command.split()) == b"OK"
    assert run_larder("export", tmp_path / "dump.rdb", "--port", server.port).returncode == 0
    # Redis 7.0 shows the count as it is in the file.
    for target in (server, load(start_server, tmp_path / "dump.rdb", "redis-server")):
        stream = fields(target.call("XINFO", "STREAM", "stream", "FULL"))
        for group in map(fields, stream[b"groups"] + target.call("XINFO", "GROUPS", "stream")):
            assert (group[b"entries-read"], group[b"lag"]) == (stream[b"entries-added"], 0)
