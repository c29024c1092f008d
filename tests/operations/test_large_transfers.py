"""Imports, exports, the full sync and `larder verify` handle a large collection in parts."""

import json
import shutil
import threading

import pytest

from tests.harness import rdb_writer, run_larder
from tests.harness.importing import run_import
from tests.harness.primary import Primary, contents, follow
from tests.harness.threads import Background

COUNT, LATER = 3000, 9_000_000_000_000
KEYS = ("hash", "set", "zset", "list", "stream")
FEW = "--partitions 2"
PAGED = f"{FEW} --maxmemory 1mb"


def text(number):
    return f'{number}"],[\\'.ljust(250, "x")


def fill(server):
    """Writes one collection of each type, each of three or four parts."""
    texts = [text(number) for number in range(COUNT)]
    pairs = [word for pair in enumerate(texts) for word in pair]
    commands = [("HSET", "hash", *pairs), ("SADD", "set", *texts), ("ZADD", "zset", *pairs), ("RPUSH", "list", *texts)]
    commands += [("XADD", "stream", f"1-{number}", "f", one) for number, one in enumerate(texts)]
    rest = f"""XGROUP CREATE stream group 0; XREADGROUP GROUP group ada COUNT 600 STREAMS stream >; XDEL stream 1-7
        ; XGROUP CREATECONSUMER stream group idle; XSETID stream 9-9; PEXPIREAT list {LATER}; SET small 1"""
    with server.connect() as client:
        replies = client.pipeline(commands + [line.split() for line in rest.split(";")])
    assert not [reply for reply in replies if isinstance(reply, Exception)]
    return server


def export(server, path, *flags):
    done = run_larder("export", path, "--port", server.port, *flags)
    assert done.returncode == 0, done.stdout + done.stderr
    return path


def was_stored_in_parts(server):
    return all(1 < server.call("OBJECT", "REVISION", key) for key in KEYS)


def was_read_in_parts(server):
    return "cmdstat_dump" not in server.info("commandstats")


@pytest.mark.long
@pytest.mark.parametrize(
    ("memory", "form"), [(FEW, "--rdb-version 80"), (PAGED, "--rdb-version 12"), (PAGED, "--format json")]
)
def test_an_export_and_its_import_keep_everything(start_server, tmp_path, memory, form):
    source, target = fill(start_server(memory)), start_server(PAGED, start=False)
    source.call("HPEXPIREAT", "hash", LATER, "FIELDS", 1, 5)
    source.call("HPEXPIREAT", "hash", LATER + 1, "FIELDS", 1, 6)
    done = run_import(export(source, tmp_path / "file", *form.split()), target.dir, *PAGED.split())
    assert done.returncode == 0 and "keys 6, commands 0" in done.stdout, done
    target.start()
    assert was_read_in_parts(source) and was_stored_in_parts(target)
    assert contents(target, has_field_ttl=True) == contents(source, has_field_ttl=True)
    assert target.call("DUMP", "stream") == source.call("DUMP", "stream")


@pytest.mark.long
def test_from_redis_and_back(start_server, tmp_path):
    primary, replica = fill(start_server(kind=Primary)), start_server(PAGED)
    follow(replica, primary)
    assert was_stored_in_parts(replica)
    back = start_server(kind=Primary, start=False)
    shutil.copy(export(replica, tmp_path / "dump.rdb"), back.dir)
    back.start()
    assert contents(back) == contents(primary)

    verify = ("verify", f"redis://127.0.0.1:{back.port}", "--port", replica.port)
    assert run_larder(*verify).returncode == 0
    with back.connect() as client:
        client.pipeline([("HSET", "hash", 1, text(2)), ("SPOP", "set"), ("ZINCRBY", "zset", 0.5, text(9))])
        client.pipeline([("RPOPLPUSH", "list", "list"), ("XACK", "stream", "group", "1-1")])
    assert run_larder(*verify).stdout.count("the values differ") == len(KEYS)
    assert was_read_in_parts(replica)


def test_a_key_that_keeps_changing_is_exported_as_it_was_at_one_moment(start_server, tmp_path):
    server, texts, is_over = start_server(FEW), [text(number) for number in range(COUNT)], threading.Event()
    server.call("RPUSH", "list", *texts)
    cursor, _ = server.call("DUMPPART", "list", 0)
    server.call("RPOPLPUSH", "list", "list")
    assert "CHANGED" in str(server.call("DUMPPART", "list", cursor))

    def rotate():
        with server.connect() as client:
            while not is_over.is_set():
                client.pipeline([("RPOPLPUSH", "list", "list")] * 20)

    writer = Background(rotate)
    try:
        found = json.loads(export(server, tmp_path / "file", "--format", "json").read_text())["value"]
    finally:
        is_over.set()
        writer.result()
    first = texts.index(found[0])
    assert found == texts[first:] + texts[:first]


def test_a_member_in_two_parts_costs_only_its_key(tmp_path):
    members = rdb_writer.counted(rdb_writer.string(text(number % 1500).encode()) for number in range(2 * COUNT))
    keys = [rdb_writer.key("set", 2, members), rdb_writer.key("next", 0, rdb_writer.string(b"v"))]
    (tmp_path / "dump.rdb").write_bytes(rdb_writer.file(10, keys))
    done = run_import(tmp_path / "dump.rdb", tmp_path / "data", *FEW.split())
    assert "not imported (1)" in done.stdout and "appears twice or" in done.stdout, done
    assert "keys 1 (strings 1)" in done.stdout


@pytest.mark.parametrize("memory", [FEW, pytest.param(PAGED, marks=pytest.mark.long)])
def test_a_merge_keeps_the_former_value_if_the_new_one_is_invalid(start_server, tmp_path, memory):
    def members(numbers):
        return rdb_writer.counted(rdb_writer.string(text(number).encode()) for number in numbers)

    server = start_server(memory)
    assert server.call("MSET", "first part", "old", "last part", "old", "valid", "old", "small", "old") == b"OK"
    assert server.call("PEXPIREAT", "last part", LATER) == 1
    server.stop()
    keys = [
        rdb_writer.key("new", 2, members([*range(COUNT), 0])),
        rdb_writer.key("first part", 2, members([0, *range(COUNT)])),
        rdb_writer.key("valid", 2, members(range(COUNT))),
        rdb_writer.key("last part", 2, members([*range(COUNT), 0])),
        rdb_writer.key("small", 2, members([0, 0])),
        rdb_writer.key("next", 0, rdb_writer.string(b"v")),
    ]
    (tmp_path / "dump.rdb").write_bytes(rdb_writer.file(10, keys))
    done = run_import(tmp_path / "dump.rdb", server.dir, "--merge", *memory.split())
    assert done.returncode == 10 and "not imported (4)" in done.stdout, done
    assert "key last part: an element appears twice" in done.stdout.replace('"', ""), done
    server.start()
    assert server.call("MGET", "first part", "last part", "small") == [b"old"] * 3
    assert server.call("PEXPIRETIME", "last part") == LATER
    assert server.call("SCARD", "valid") == COUNT
    assert sorted(server.call("KEYS", "*")) == [b"first part", b"last part", b"next", b"small", b"valid"]


@pytest.mark.long
def test_a_long_line_of_json_may_be_edited(start_server, tmp_path):
    entries = [[f"1-{number}", [["f", text(number)]]] for number in range(COUNT)]
    line = json.dumps({"value": {"groups": [], "entries": entries}, "type": "stream", "key": "stream", "db": 0})
    path, server = tmp_path / "file", start_server(FEW, start=False)
    for damaged in (line[:-100], line.replace('"1-2000"', '"1-5"'), line.replace('"1-2000",', '"1-2000"')):
        path.write_text(f"{line}\n\n{damaged}\n")
        assert "in line 3" in run_import(path, server.dir).stderr
    path.write_text(json.dumps({"db": 0, "key": "set", "type": "set", "value": [*map(text, range(COUNT)), text(0)]}))
    assert "a duplicate element in line 1" in run_import(path, server.dir).stderr
    path.write_text(f"{line}\n{line}")
    assert run_import(path, server.dir, *FEW.split()).returncode == 0
    server.start()
    info = server.call("XINFO", "STREAM", "stream")
    assert [info[info.index(name) + 1] for name in (b"length", b"entries-added")] == [COUNT, COUNT]
    assert 2 < server.call("OBJECT", "REVISION", "stream")
