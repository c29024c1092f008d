"""A data set with every type and encoding, and its comparison between two servers."""

import random
import shlex
import time
from typing import Any

from tests.harness.resp import Connection, Refused

Keys = dict[tuple[int, bytes], tuple[Any, ...]]

FAR_FUTURE_MS = 4_000_000_000_000


SOON_MS = 1


# Enough elements to exceed the limits of all compact encodings.
MANY = 700


# One of its consumers was created and never active, which only Redis 7.2 and later can hold.
NOT_FOR_7_0 = [b"stream:one"]


LONG = b"long " * 40


def run_commands(client: Connection, *lines: str) -> None:
    """Runs commands written as lines, and fails if one is refused."""
    for line, reply in zip(lines, client.pipeline([shlex.split(line) for line in lines]), strict=True):
        assert not isinstance(reply, Refused), f"{line}: {reply}"


def fill(client: Connection) -> None:
    """Writes every type in every encoding that Redis 7.0 produces."""
    run_commands(
        client,
        "CONFIG SET maxmemory-policy allkeys-lru",
        "DEBUG SET-ACTIVE-EXPIRE 0",
        "SET int8 -7", "SET int16 1000", "SET int32 -70000", "SET int64 9999999999", "SET text hello", "SET empty ''",
        "SET float 3.25", "SETBIT bits 1000 1", "PFADD hll a b c d e", "GEOADD geo 13.361389 38.115556 Palermo",
        "SET {tag}a 1", f"SET ends v PXAT {FAR_FUTURE_MS}", f"SET ended v PX {SOON_MS}",
        "RPUSH list:small a 1 -5000 '' 123456789012", "SADD set:ints -40000 3 7", "SADD set:words apple 12 pear",
        "HSET hash:small name larder count 42 empty ''", "ZADD zset:small -inf low 0 zero 1.5 mid inf high",
        f"PEXPIREAT hash:small {FAR_FUTURE_MS + 1}",
        "XADD stream:one 5-1 a 1 b 2", "XADD stream:one 6-0 a 3 b 4", "XADD stream:one 7-0 other x", "XDEL stream:one 6-0",
        "XGROUP CREATE stream:one readers 0", "XREADGROUP GROUP readers ada COUNT 1 STREAMS stream:one >",
        "XGROUP CREATECONSUMER stream:one readers bob", "XGROUP CREATE stream:one late $ ENTRIESREAD 3",
        "XADD stream:gone 1-1 f v", "XTRIM stream:gone MAXLEN 0",
        "SELECT 9", "SET elsewhere 1", "HSET h f v", "SELECT 0",
        "FUNCTION LOAD '#!lua name=shelf\nredis.register_function(\"one\", function() return 1 end)'",
    )  # fmt: skip
    rng = random.Random(7)
    members = [b"%d" % rng.randrange(-(1 << 62), 1 << 62) if at % 3 else b"member:%d" % at for at in range(MANY)]
    pairs = [half for member in members for half in (member, LONG[: rng.randrange(len(LONG))])]
    client.pipeline(
        [
            (b"SET", b"string:compressible", b"abcabcabc" * 5000),
            (b"SET", b"string:random", rng.randbytes(100_000)),
            (b"SET", rng.randbytes(300), b"a binary key"),
            (b"RPUSH", b"list:large", *members, b"x" * 9000, *members),
            (b"SADD", b"set:large-ints", *[b"%d" % at for at in range(MANY)]),
            (b"SADD", b"set:large", *members),
            (b"HSET", b"hash:large", *pairs),
            (b"HSET", b"hash:long", b"field", LONG),
            (
                b"ZADD",
                b"zset:large",
                *[half for member in members for half in (b"%r" % rng.uniform(-1e9, 1e9), member)],
            ),
            (b"ZADD", b"zset:long", b"1", LONG),
            *[
                (b"XADD", b"stream:large", b"%d-%d" % (at // 3 + 1, at), b"n", b"%d" % at, b"t", LONG)
                for at in range(MANY)
            ],
        ]
    )
    run_commands(client, "XGROUP CREATE stream:large g 0", "XREADGROUP GROUP g c COUNT 50 STREAMS stream:large >")
    time.sleep(0.01)


def read_key(client: Connection, key: bytes) -> tuple[Any, ...]:
    """Returns a key's type, expiry time and content."""
    kind = client.call("TYPE", key)
    expiry = client.call("PEXPIRETIME", key)
    match kind:
        case b"string":
            return kind, expiry, client.call("GET", key)
        case b"list":
            return kind, expiry, client.call("LRANGE", key, 0, -1)
        case b"set":
            return kind, expiry, sorted(client.call("SMEMBERS", key))
        case b"zset":
            flat = client.call("ZRANGE", key, 0, -1, "WITHSCORES")
            # Redis 7.0 spells numbers in 17 digits, later versions use fewer.
            return kind, expiry, [(member, float(score)) for member, score in zip(flat[::2], flat[1::2], strict=True)]
        case b"hash":
            flat = client.call("HGETALL", key)
            return kind, expiry, sorted(zip(flat[::2], flat[1::2], strict=True))
        case b"stream":
            return kind, expiry, read_stream(client, key)
    raise AssertionError(f"{key!r} has the type {kind!r}")


def read_stream(client: Connection, key: bytes) -> tuple[Any, ...]:
    """Returns a stream's counters, entries, groups and pending entries."""
    info = client.call("XINFO", "STREAM", key)
    info = dict(zip(info[::2], info[1::2], strict=True))
    counters = [info[name] for name in (b"length", b"last-generated-id", b"max-deleted-entry-id", b"entries-added")]
    groups = []
    for flat in client.call("XINFO", "GROUPS", key):
        group = dict(zip(flat[::2], flat[1::2], strict=True))
        pending = client.call("XPENDING", key, group[b"name"], "-", "+", 10_000)
        names = sorted(consumer[1] for consumer in client.call("XINFO", "CONSUMERS", key, group[b"name"]))
        groups.append((group, names, [(one[0], one[1], one[3]) for one in pending]))
    return counters, client.call("XRANGE", key, "-", "+"), groups


def read_all(client: Connection) -> Keys:
    """Returns all keys of all databases."""
    found = {}
    for db in range(16):
        client.call("SELECT", db)
        for key in client.call("KEYS", "*"):
            found[db, key] = read_key(client, key)
    client.call("SELECT", 0)
    return found


def differences(ours: Keys, theirs: Keys) -> list[str]:
    """Keys that differ, with both contents shortened."""
    return [
        f"{key}: larder {str(ours.get(key))[:300]}, redis {str(theirs.get(key))[:300]}"
        for key in sorted(ours.keys() | theirs.keys())
        if ours.get(key) != theirs.get(key)
    ]


def assert_same_keys(ours: Keys, theirs: Keys) -> None:
    """Asserts that two results of `read_all` are equal and not empty."""
    assert theirs
    assert differences(ours, theirs)[:5] == []
