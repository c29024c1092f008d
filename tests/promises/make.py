#!/usr/bin/env python3
"""Writes `clean.tar.xz`, `killed.tar.xz` and `expected.json` with the Larder that LARDER_BIN names.

Run it once per release whose directories are to stay readable, never to make a failing check pass.

Content is fixed: all texts, numbers, ids and ends of life come from this file. Not fixed are the node's number, salts
and the moments at which groups were read, which is why the directories are kept and not made anew for each test.
`work` has a command for each effect there is in the journal, and for each type a value of each of its forms.

Not in it: members of sets that end by themselves, since hustdb gives them 30 days at most; hustcache, which is in
memory only; gaps, which only `larder repair --salvage` writes.
"""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import sys
import tarfile
import tempfile
import time

import check

YEAR_2100_MS = 4_102_444_800_000
SEGMENT = ("--segment-bytes", "1mb")
# A checkpoint of all that `large` writes takes more.
DRAFT_BYTES = (1, 400_000)
SPILLED_MIN = 25
BINARY = bytes(range(256))
WORDS = ["salt", "pepper", "thyme", "basil", "sage", "dill", "mint", "chives", "cumin", "clove"]
LIBRARY = """#!lua name=mottos
local function motto(keys, args) return 'Motto: ' .. redis.call('GET', keys[1]) end
redis.register_function{function_name='motto', callback=motto, flags={'no-writes'}}
"""
COUNTING = """#!lua name=counting
redis.register_function('count_up', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)
"""


def line(number: int, words: int) -> str:
    """A line of text that says its number and compresses well."""
    return f"{number:05} " + " ".join(WORDS[(number + place) % len(WORDS)] for place in range(words))


def in_parts(client, *command, each, size=100):
    """Sends a long command in several."""
    each = list(each)
    for start in range(0, len(each), size):
        client.call(*command, *(word for words in each[start : start + size] for word in words))


def strings(client):
    """Strings in all their forms, and how they change in place."""
    do = client.call
    do("SET", "motto", "Grüße aus Köln")
    do("SET", "", "the key without a name")
    do("SET", "no value", "")
    do("SET", b"\xff\x00 name", BINARY)
    do("SET", "a line\r\nand another", '<b>&amp; "quotes"</b> \x1b[31m =cmd()')
    for number, value in enumerate((0, -1, 2**63 - 1, -(2**63), "007", "+5", "1e3", " 7")):
        do("SET", f"number:{number}", value)
    do("INCRBY", "counter", 41), do("INCR", "counter")
    do("INCRBYFLOAT", "price", "12.34"), do("INCRBYFLOAT", "price", "-0.04")
    do("SET", "page", "\n".join(line(number, 9) for number in range(400)))
    do("APPEND", "page", "\nthe end"), do("SETRANGE", "page", 6, "SALT")
    do("SETBIT", "bits", 20_011, 1), do("SETBIT", "bits", 7, 1)
    do("BITFIELD", "bits", "SET", "u16", 100, 40_000)
    (
        do("SET", "ends", "in 2100", "PXAT", YEAR_2100_MS),
        do("SET", "ends no more", "x", "EX", 1000),
        do("PERSIST", "ends no more"),
    )
    do("SET", "ends later", "x", "EX", 1000), do("PEXPIREAT", "ends later", YEAR_2100_MS + 123)
    do("SET", "gone", "x"), do("DEL", "gone"), do("SET", "over", "x", "PX", 1)
    do("MSET", "m:1", 1, "m:2", "two"), do("SET", "m:1", "one", "XX", "KEEPTTL")
    do("RESTORE", "restored", YEAR_2100_MS, do("DUMP", "motto"), "ABSTTL")
    do("SET", "old name", "renamed"), do("RENAME", "old name", "new name"), do("COPY", "new name", "copied")
    do("PFADD", "visitors", *range(50)), do("PFADD", "many visitors", *range(3000))
    do("SET", "style.css", "h1 { color: teal }", "MEDIATYPE", "text/css")
    do("SET", "page.html", "<h1>Larder</h1>", "MEDIATYPE", "text/html; charset=utf-8", "PXAT", YEAR_2100_MS)
    (
        do("COPY", "style.css", "copy.css"),
        do("SET", "moved.svg", "<svg/>", "MEDIATYPE", "image/svg+xml"),
        do("RENAME", "moved.svg", "logo.svg"),
    )
    do("SET", "typed no more", "x", "MEDIATYPE", "text/plain"), do("SET", "typed no more", "y")


def hashes(client):
    """Hashes, small and large, and fields that end by themselves."""
    do = client.call
    (
        do("HSET", "user:1", "name", "Zoë Groß", "city", "Köln", "", "no name", b"\xfe", BINARY[:40]),
        do("HDEL", "user:1", "city"),
    )
    do("HSET", "session", "user", "ann", "token", "t0k3n", "cart", "3 things"), do("HINCRBY", "session", "visits", 7)
    (
        do("HPEXPIREAT", "session", YEAR_2100_MS, "FIELDS", 2, "token", "cart"),
        do("HPERSIST", "session", "FIELDS", 1, "cart"),
    )
    do("HSET", "all end", "a", 1, "b", 2), do("HPEXPIREAT", "all end", YEAR_2100_MS + 5, "FIELDS", 2, "a", "b")
    in_parts(client, "HSET", "stock", each=((f"item {number}", line(number, 3)) for number in range(700)))
    do("PEXPIREAT", "stock", YEAR_2100_MS)


def lists_and_sets(client):
    """Lists, sets and sorted sets in their forms, and each way of changing them."""
    do = client.call
    (
        do("RPUSH", "jobs", "a", "b", "c", "", b"\xff", "c", "d"),
        do("LPUSH", "jobs", "first", "zeroth"),
        do("LSET", "jobs", 2, "A"),
    )
    (
        do("LINSERT", "jobs", "BEFORE", "b", "before b"),
        do("LREM", "jobs", 0, "c"),
        do("LTRIM", "jobs", 1, -2),
        do("RPUSH", "one", "x"),
    )
    do("LMOVE", "jobs", "one", "LEFT", "RIGHT"), do("RPUSH", "done", "x"), do("LPOP", "done")
    do("SADD", "integers", *range(-5, 30), 2**40), do("SREM", "integers", 7), do("SADD", "small integers", 1, 2, 3)
    do("SADD", "tags", "red", "green", "", b"\x80", "blue"), do("SMOVE", "tags", "other tags", "blue")
    in_parts(client, "SADD", "words", each=((line(number, 2),) for number in range(1200)))
    do("SINTERSTORE", "both", "integers", "small integers")
    do(
        "ZADD",
        "scores",
        "12.5",
        "ada",
        95,
        "bob",
        "-inf",
        "low",
        "+inf",
        "high",
        "0.1",
        "tenth",
        95,
        "bea",
        "5e-324",
        "tiny",
        0,
        "",
    )
    do("ZINCRBY", "scores", "0.25", "ada"), do("ZREM", "scores", "bob")
    in_parts(client, "ZADD", "laps", each=((number * 7919 % 1000 / 8, line(number, 1)) for number in range(1000)))
    do("GEOADD", "cities", "6.9603", "50.9375", "Köln", "13.4050", "52.5200", "Berlin")


def streams(client):
    """Streams with groups, consumers, what is pending and what is gone."""
    do = client.call
    for number in range(1, 251):
        do("XADD", "events", f"{1_700_000_000_000 + number}-{number % 3}", "kind", WORDS[number % 10], "number", number)
    do("XADD", "events", "1700000009999-7", "other", "fields", "", b"\xff")
    do("XTRIM", "events", "MAXLEN", 240), do("XDEL", "events", "1700000000100-1", "1700000000200-2")
    (
        do("XGROUP", "CREATE", "events", "readers", 0),
        do("XGROUP", "CREATE", "events", "late", "$"),
        do("XGROUP", "CREATE", "events", "x", 0),
    )
    do("XGROUP", "DESTROY", "events", "x"), do("XGROUP", "CREATECONSUMER", "events", "readers", "idle")
    (
        do("XGROUP", "CREATECONSUMER", "events", "readers", "left"),
        do("XGROUP", "DELCONSUMER", "events", "readers", "left"),
    )
    do("XREADGROUP", "GROUP", "readers", "ann", "COUNT", 20, "STREAMS", "events", ">")
    do("XREADGROUP", "GROUP", "readers", b"b\xff", "COUNT", 3, "STREAMS", "events", ">")
    do("XACK", "events", "readers", "1700000000013-1", "1700000000014-2")
    do("XCLAIM", "events", "readers", "idle", 0, "1700000000015-0", "TIME", 1_700_000_100_000, "RETRYCOUNT", 9)
    do("XGROUP", "SETID", "events", "late", "1700000000150-0", "ENTRIESREAD", 150)
    do("XADD", "emptied", "5-1", "a", "b"), do("XDEL", "emptied", "5-1"), do("XGROUP", "CREATE", "emptied", "g", "$")
    do("XADD", "moved on", "1-1", "a", "b"), do("XSETID", "moved on", "9-9", "ENTRIESADDED", 12, "MAXDELETEDID", "8-8")


def hustdb(client):
    """Pairs and elements with versions of hustdb's own."""
    do = client.call
    for value in ("one", "two", "three"):
        do("HUSTDB", "PUT", "table:pair", value, 0, 0)
    for element, value, version in (("ann", "1", 0), ("ann", "2", 0), ("bob", "3", 0), ("cy", "4", 0)):
        do("HUSTDB", "HSET", "table:hash", element, value, 0, version)
    do("HUSTDB", "HSET", "table:hash", "dup", "x", 0, 77, "DUP"), do("HUSTDB", "HDEL", "table:hash", "cy", 0)
    do("HUSTDB", "HINCRBY", "table:hash", "hits", 5, 0, 0), do("HUSTDB", "HINCRBY", "table:hash", "hits", 6, 0, 0)
    do("HPEXPIREAT", "table:hash", YEAR_2100_MS, "FIELDS", 1, "bob")
    (
        do("HUSTDB", "SADD", "table:set", "x", 0, 0),
        do("HUSTDB", "SADD", "table:set", "x", 0, 0),
        do("HUSTDB", "SADD", "table:set", "y", 0, 9, "DUP"),
    )
    do("HUSTDB", "ZADD", "table:scores", 5, "x", 0, 0, 0), do("HUSTDB", "ZADD", "table:scores", 6, "x", 1, 0, 0)
    do("HUSTDB", "ZADD", "table:scores", 1, "y", 0, 0, 0)


def databases(client):
    """Other databases, swapped, flushed and reached by one transaction; functions and a script."""
    do = client.call
    for number in (1, 2, 5, 9, 15):
        do("SELECT", number), do("SET", "database", f"written in {number}"), do("HSET", "h", "in", number)
    do("SWAPDB", 5, 9), do("SELECT", 2), do("FLUSHDB"), do("SELECT", 0)
    do("SET", "to move", "moved here"), do("MOVE", "to move", 1)
    (
        do("MULTI"),
        do("SET", "tx:1", 1),
        do("SELECT", 15),
        do("RPUSH", "tx:2", "a", "b"),
        do("SELECT", 0),
        do("ZADD", "tx:3", 1, "m"),
        do("SADD", "tx:4", "s", 1),
        do("EXEC"),
    )
    (
        do("XADD", "log", "1-1", "a", "b"),
        do("XGROUP", "CREATE", "log", "g", 0),
        do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "log", ">"),
    )
    do(
        "EVAL",
        "for i, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1] .. i) end",
        3,
        "script:1",
        "script:2",
        "script:3",
        "by a script ",
    )
    do("FUNCTION", "LOAD", LIBRARY), do("FUNCTION", "LOAD", COUNTING), do("FUNCTION", "LOAD", "REPLACE", COUNTING)
    (
        do("FUNCTION", "LOAD", "#!lua name=gone\nredis.register_function('gone', function() end)"),
        do("FUNCTION", "DELETE", "gone"),
    )
    do("FCALL", "count_up", 1, "counted", 3)


def spilled(client):
    """All that can leaves memory: the limit is set below what is held, and lifted again."""
    client.call("CONFIG", "SET", "maxmemory", "1kb")
    given_up = time.monotonic() + 60
    while info(client, "spilled_values") < SPILLED_MIN:
        if time.monotonic() > given_up:
            raise SystemExit("nothing spills")
        time.sleep(0.05)
    print(f"{info(client, 'spilled_values')} values spilled")
    client.call("CONFIG", "SET", "maxmemory", 0)


def info(client, name: str) -> int:
    """A number of INFO."""
    return int(
        next(one for one in client.call("INFO").decode().splitlines() if one.startswith(name + ":")).partition(":")[2]
    )


def large(client):
    """Collections that checkpoints write in pieces (256 KiB and more), one of them with a field that ends.

    Their names put them into the first of two partitions, whose checkpoint is written first.
    """
    in_parts(client, "RPUSH", "diary", each=((line(number, 40),) for number in range(1100)))
    in_parts(client, "HSET", "ledger", each=((f"page {number}", line(number, 40)) for number in range(1000)))
    client.call("HPEXPIREAT", "ledger", YEAR_2100_MS, "FIELDS", 1, "page 7")
    # Does not fit into the first segment, which is sealed and cut short.
    client.call("SET", "atlas", line(1, 70_000)), client.call("SET", "atlas", "thin")


def work(client):
    """Everything; what comes after `spilled` stays in memory."""
    for part in (strings, hashes, lists_and_sets, streams, spilled, hustdb, databases, large):
        part(client)


def stop_cleanly(data_dir: pathlib.Path):
    """One partition, stopped by SIGTERM."""
    with check.served(data_dir, *SEGMENT, "--partitions", 1) as client:
        work(client)


def size(file: pathlib.Path) -> int:
    """Bytes of a file that may not be there."""
    with contextlib.suppress(FileNotFoundError):
        return file.stat().st_size
    return 0


def kill_in_checkpoint(data_dir: pathlib.Path):
    """Two partitions, so that transactions span both, killed while the first checkpoint of all is half written."""
    whole, half = data_dir / "checkpoints" / "0000.ckpt", 0
    draft = whole.with_name("0000.ckpt.tmp")
    while not DRAFT_BYTES[0] < half < DRAFT_BYTES[1]:
        shutil.rmtree(data_dir, ignore_errors=True)
        with contextlib.suppress(ConnectionError), check.served(data_dir, *SEGMENT, "--partitions", 2) as client:
            pid = info(client, "process_id")
            work(client)
            client.call("BGSAVE")
            while size(draft) < DRAFT_BYTES[0] and not whole.exists():
                pass
            os.kill(pid, signal.SIGKILL)
        half = size(draft)
        print("the kill left a draft of", half, "bytes")


def pack(data_dir: pathlib.Path):
    """The directory as an archive that says nothing of who made it."""

    def plain(member: tarfile.TarInfo) -> tarfile.TarInfo:
        member.uid = member.gid = member.mtime = 0
        member.uname = member.gname = ""
        return member

    taken = sum(file.stat().st_blocks * 512 for file in data_dir.rglob("*") if file.is_file())
    with tarfile.open(check.HERE / f"{data_dir.name}.tar.xz", "w:xz", preset=9) as archive:
        archive.add(data_dir, data_dir.name, filter=plain)
    print(
        f"{data_dir.name}: {taken} bytes on disk:",
        sorted(str(file.relative_to(data_dir)) for file in data_dir.rglob("*") if file.is_file()),
    )


def main():
    """Both directories, and what the same program reads in copies of them."""
    expected = {}
    with tempfile.TemporaryDirectory(prefix="larder-make-") as folder:
        for name, write in zip(check.NAMES, (stop_cleanly, kill_in_checkpoint)):
            write(pathlib.Path(folder, name))
            pack(pathlib.Path(folder, name))
            with (
                tempfile.TemporaryDirectory(prefix="larder-make-") as copy,
                check.served(check.unpack(name, pathlib.Path(copy))) as client,
            ):
                expected[name] = check.read_everything(client)
    with open(check.HERE / "expected.json", "w", encoding="utf-8") as file:
        json.dump(expected, file, ensure_ascii=False, indent=0, sort_keys=True)
        file.write("\n")


if __name__ == "__main__":
    sys.exit(main())
