"""`larder import` of files written by a real redis-server, and DUMP payloads in both directions.

The decoders are tested in `crates/rdb/tests`.
"""

import functools
import pathlib
import shutil

import pytest

from tests.harness import Connection, RedisServer, Refused, Server, StartServer, wait_until
from tests.harness.dataset import NOT_FOR_7_0, SOON_MS, assert_same_keys, fill, read_all, read_key, run_commands
from tests.harness.importing import run_import, serve_copy

# Lengths at which a listpack's back length needs a byte more than its bits would.
EDGES = (127, 128, 16_378, 16_379, 2_097_146, 2_097_147)


def run_rewritten_commands(client: Connection):
    """Runs commands that Redis rewrites before it logs them in the append-only file."""
    run_commands(
        client,
        "MULTI", "SET tx:a 1", "INCRBY tx:a 41", "LPUSH tx:list x y z", "EXEC",
        "SPOP set:large 20", "LMOVE list:large list:moved RIGHT LEFT", "INCRBYFLOAT float 0.5", "HINCRBYFLOAT hash:small f 2.5",
        f"SET soon v PX {SOON_MS}", "EXPIRE text 1000000", "GETEX int8 PERSIST", "RENAME int16 renamed", "COPY text text:copy",
        "EVAL 'redis.call(\"SET\", KEYS[1], ARGV[1]) redis.call(\"RPUSH\", KEYS[2], 1, 2)' 2 {s}a {s}b from-a-script",
        "XREADGROUP GROUP readers bob COUNT 5 STREAMS stream:one >", "XACK stream:one readers 5-1", "XADD stream:one * k v",
        "XAUTOCLAIM stream:large g d 0 0 COUNT 3", "ZADD zset:small GT CH 9 mid", "ZPOPMIN zset:large 3", "SORT set:ints STORE sorted",
        "GEOSEARCHSTORE near geo FROMMEMBER Palermo BYRADIUS 1 km", "BITFIELD bits SET u8 0 200", "PFMERGE hll2 hll", "SELECT 3",
        "SET third 3", "MOVE third 4", "SELECT 0", "SWAPDB 9 10", "BLPOP tx:list 1", "DEL int32",
    )  # fmt: skip


def exchange_payloads(ours: Connection, theirs: Connection):
    """Restores every DUMP payload of each server in the other one."""
    theirs.call("SELECT", 0)
    ours.call("SELECT", 0)
    wrong = []
    for key in theirs.call("KEYS", "*"):
        for source, target in ((theirs, ours), (ours, theirs)):
            payload, want = source.call("DUMP", key), read_key(source, key)
            reply = target.call("RESTORE", b"exchanged", 0, payload, "REPLACE")
            got = (want[0], want[1], read_key(target, b"exchanged")[2]) if reply == b"OK" else reply
            if got != want:
                wrong.append(f"{key!r} from {'redis' if source is theirs else 'larder'}: {str(got)[:200]}")
            target.call("DEL", b"exchanged")
    assert not wrong, "\n  ".join(wrong[:5])


@pytest.fixture
def start_redis(start_server: StartServer) -> StartServer:
    if shutil.which("redis-server") is None:
        pytest.skip("redis-server is not installed")
    return functools.partial(start_server, "--enable-debug-command yes --appendonly no", kind=RedisServer)


def test_redis_restores_payloads_of_larder(server: Server, start_redis: StartServer):
    with server.connect() as ours, start_redis().connect() as theirs:
        fill(ours)
        for edge in EDGES:
            ours.call("XADD", "stream:edges", "*", "value", b"x" * edge, "next", edge)
            ours.call("RPUSH", "list:edges", b"x" * edge, edge)
        refused, wrong = [], []
        for key in ours.call("KEYS", "*"):
            reply = theirs.call("RESTORE", key, 0, ours.call("DUMP", key), "REPLACE")
            if isinstance(reply, Refused):
                refused.append(key)
            elif read_key(theirs, key)[2] != read_key(ours, key)[2]:
                wrong.append(key)
        assert refused == NOT_FOR_7_0, str(refused)
        assert not wrong, str(wrong)
        theirs.call("CONFIG", "SET", "list-max-listpack-size", 100_000)
        theirs.call("RPUSH", "packed", *[half for edge in EDGES[:4] for half in (b"x" * edge, edge)])
        ours.call("RESTORE", "packed", 0, theirs.call("DUMP", "packed"))
        assert read_key(ours, b"packed") == read_key(theirs, b"packed")


@pytest.mark.long
def test_rdb_file(start_redis: StartServer, tmp_path: pathlib.Path):
    """A first import, `--merge`, `--replace`, and a damaged file."""
    redis = start_redis()
    client = redis.connect()
    fill(client)
    run_commands(client, "SAVE")
    source, data_dir = redis.dir / "dump.rdb", tmp_path / "data"
    done = run_import(source, data_dir)
    assert done.returncode == 0
    assert "skipped because they had expired: keys 1" in done.stdout
    theirs = read_all(client)
    with serve_copy(data_dir) as ours:
        assert_same_keys(read_all(ours), theirs)
        assert ours.call("OBJECT", "IDLETIME", "text") < 60
        exchange_payloads(ours, client)

    done = run_import(source, data_dir)
    assert done.returncode == 2 and "--merge" in done.stderr, "a directory with keys is refused"
    run_commands(client, "FLUSHALL", "SET new 1", "SET text changed", "SAVE")
    assert run_import(source, data_dir, "--merge").returncode == 0
    with serve_copy(data_dir) as ours:
        assert_same_keys(read_all(ours), theirs | read_all(client))
    assert run_import(source, data_dir, "--replace").returncode == 0
    with serve_copy(data_dir) as ours:
        assert_same_keys(read_all(ours), read_all(client))

    damaged = bytearray(source.read_bytes())
    damaged[len(damaged) // 2] ^= 4
    (tmp_path / "flipped.rdb").write_bytes(damaged)
    done = run_import(tmp_path / "flipped.rdb", data_dir, "--replace")
    assert done.returncode == 1 and "damaged" in done.stderr
    with serve_copy(data_dir) as ours:
        assert_same_keys(read_all(ours), read_all(client))


@pytest.mark.parametrize("preamble", ["yes", "no"])
def test_append_only_files(start_redis: StartServer, tmp_path: pathlib.Path, preamble: str):
    """The directory of Redis 7, and the single file of earlier versions with its last command truncated."""
    redis = start_redis(f"--appendonly yes --appendfsync no --aof-use-rdb-preamble {preamble}")
    client = redis.connect()
    fill(client)
    run_commands(client, "BGREWRITEAOF")
    wait_until(lambda: redis.info("persistence")["aof_rewrite_in_progress"] == "0", "the rewrite is complete")
    run_rewritten_commands(client)
    redis.kill()
    source, from_directory, from_file = redis.dir / "appendonlydir", tmp_path / "directory", tmp_path / "file"
    assert run_import(source, from_directory).returncode == 0
    base, last = min(source.glob("*.base.*")), max(source.glob("*.incr.*"))
    single = tmp_path / "single.aof"
    single.write_bytes(
        base.read_bytes() + last.read_bytes() + b"*1\r\n$5\r\nMULTI\r\n*3\r\n$3\r\nSET\r\n$4\r\ntorn\r\n$5\r\nval"
    )
    assert "transaction at the end: bytes 45" in run_import(single, from_file).stdout
    assert run_import(source, from_file, "--merge").returncode == 2, "commands cannot be merged"
    redis.start()
    theirs = read_all(redis.connect())
    for data_dir in (from_directory, from_file):
        with serve_copy(data_dir) as ours:
            assert_same_keys(read_all(ours), theirs)
