"""DELEX, DIGEST, the conditions of SET, XDELEX, XACKDEL, DELREF and ACKED, XREADGROUP CLAIM, and ASKING.

Tests that use the fixture `either` also run against Redis 8, which shows that their expectations are Redis's.
"""

import random
import shlex

import pytest

from tests.harness import Connection, RedisServer, Refused, Server, encode, wait_until
from tests.harness.redis8 import redis8

HELLO = "9555e8555c62dcfd"
BAD_DIGEST = Refused("ERR must be exactly 16 hexadecimal characters")
SYNTAX = Refused("ERR syntax error")
WRONGTYPE = Refused("WRONGTYPE Operation against a key holding the wrong kind of value")


@pytest.fixture(params=["larder", pytest.param("redis8", marks=pytest.mark.long)])
def either(request, start_server) -> Server:
    return start_server() if request.param == "larder" else start_server(kind=RedisServer, program=redis8())


def check(server: Server, *steps: tuple[str, object]) -> None:
    with server.connect() as connection:
        for line, expected in steps:
            assert connection.call(*shlex.split(line)) == expected, line


def fill_stream(server: Server) -> None:
    """Entries 1 to 5. Group `a` has 1 to 4 pending. Group `b` has read 1 to 3, and has 2 pending."""
    for number in range(1, 6):
        server.call("XADD", "s", number, "f", "v")
    for group, count in [("a", 4), ("b", 3)]:
        server.call("XGROUP", "CREATE", "s", group, 0)
        server.call("XREADGROUP", "GROUP", group, "c", "COUNT", count, "STREAMS", "s", ">")
    assert server.call("XACK", "s", "b", 1, 3) == 2


def stream_state(server: Server) -> tuple[list[int], ...]:
    """The entries, and those pending in `a` and in `b`."""
    lists = [server.call("XRANGE", "s", "-", "+"), *(server.call("XPENDING", "s", g, "-", "+", 99) for g in "ab")]
    return tuple([int(row[0].split(b"-")[0]) for row in rows] for rows in lists)


@pytest.mark.long
def test_conditions_on_strings(either):
    check(
        either,
        ("SET k hello IFDEQ 0000000000000000", None),
        ("SET k hello IFNE hello", b"OK"),
        ("DIGEST k", HELLO.encode()),
        ("DIGEST missing", None),
        ("SET k x IFNE hello GET", b"hello"),
        (f"SET k x IFDNE {HELLO}", None),
        ("SET k x IFDNE 12", BAD_DIGEST),
        (f"SET k 123 IFDEQ {HELLO.upper()} EX 1000", b"OK"),
        ("DIGEST k", b"404a763b3f4c8c9a"),
        ("SET k x IFEQ 123 IFNE 1", SYNTAX),
        ("SET k x IFNE", SYNTAX),
        ("DELEX k IFNE 123", 0),
        (f"DELEX k IFDEQ {HELLO}", 0),
        ("DELEX k IFDEQ 12", BAD_DIGEST),
        ("DELEX k IFEQ", Refused("ERR wrong number of arguments for 'delex' command")),
        ("DELEX k IF 1", Refused("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")),
        ("DELEX k IFEQ 123", 1),
        ("DELEX k IFNE 123", 0),
        ("RPUSH list a", 1),
        ("DIGEST list", WRONGTYPE),
        ("SET list x IFNE a", WRONGTYPE),
        ("DELEX list IFNE a", Refused("ERR Key should be of string type if conditions are specified")),
        ("DELEX list", 1),
        ("ASKING", Refused("ERR This instance has cluster support disabled")),
    )


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "reply", "state"),
    [
        ("XDELEX s IDS 3 2 2 9", [1, -1, -1], ([1, 3, 4, 5], [1, 2, 3, 4], [2])),
        ("XDELEX s DELREF IDS 1 2", [1], ([1, 3, 4, 5], [1, 3, 4], [])),
        ("XDELEX s ACKED IDS 3 1 5 9", [2, 2, 2], ([1, 2, 3, 4, 5], [1, 2, 3, 4], [2])),
        ("XACKDEL s a IDS 3 2 2 5", [1, -1, -1], ([1, 3, 4, 5], [1, 3, 4], [2])),
        ("XACKDEL s a IDS 1 2 DELREF", [1], ([1, 3, 4, 5], [1, 3, 4], [])),
        ("XACKDEL s a ACKED IDS 3 1 2 4", [1, 2, 2], ([2, 3, 4, 5], [3], [2])),
        ("XTRIM s MAXLEN 3 KEEPREF", 2, ([3, 4, 5], [1, 2, 3, 4], [2])),
        ("XTRIM s DELREF MINID 3", 2, ([3, 4, 5], [3, 4], [])),
        ("XADD s ACKED MAXLEN 0 6 f v", b"6-0", ([1, 2, 3, 4, 5, 6], [1, 2, 3, 4], [2])),
    ],
)
def test_references_of_groups(either, line, reply, state):
    fill_stream(either)
    check(either, (line, reply))
    assert stream_state(either) == state


def test_a_trim_skips_unacknowledged_entries_and_survives_a_crash(server):
    fill_stream(server)
    check(server, ("XACK s a 1 2 3 4", 4), ("XTRIM s MAXLEN 0 ACKED", 2), ("XACKDEL s b DELREF IDS 1 2", [1]))
    before = server.call("XINFO", "STREAM", "s", "FULL")
    server.restart(kill=True)
    assert stream_state(server) == ([4, 5], [], [])
    assert server.call("XINFO", "STREAM", "s", "FULL") == before


@pytest.mark.long
def test_errors_of_stream_commands(either):
    fill_stream(either)
    check(
        either,
        ("XDELEX s IDS 0 1", Refused("ERR Number of IDs must be a positive integer")),
        ("XDELEX s IDS 2 1", Refused("ERR The `numids` parameter must match the number of arguments")),
        ("XDELEX s IDS 1 1 2", SYNTAX),
        ("XDELEX s ACKED DELREF IDS 1 1", SYNTAX),
        ("XDELEX s IDS 2 1 x", Refused("ERR Invalid stream ID specified as stream command argument")),
        ("XDELEX missing IDS 2 1 2", [-1, -1]),
        ("XACKDEL s missing IDS 1 1", [-1]),
        ("XTRIM s MAXLEN 0 ACKED DELREF", SYNTAX),
        ("XREADGROUP GROUP a c CLAIM -1 STREAMS s >", Refused("ERR min-idle-time must be a positive integer")),
        ("XREADGROUP GROUP a c CLAIM x STREAMS s >", Refused("ERR min-idle-time is not an integer or out of range")),
        (
            "XREAD CLAIM 1 STREAMS s 0",
            Refused("ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead."),
        ),
    )
    assert stream_state(either) == ([1, 2, 3, 4, 5], [1, 2, 3, 4], [2])


@pytest.mark.long
def test_claim_delivers_the_longest_idle_first_then_new_entries(either):
    fill_stream(either)
    for entry, idle in [(1, 7_000_000), (2, 9_000_000), (3, 8_000_000)]:
        either.call("XCLAIM", "s", "a", "c", 0, entry, "IDLE", idle, "JUSTID")
    either.call("XDEL", "s", 3)
    [[_, entries]] = either.call("XREADGROUP", "GROUP", "a", "d", "CLAIM", 5_000_000, "STREAMS", "s", ">")
    assert [(id_, idle // 1_000_000, count) for id_, _, idle, count in entries] == [
        (b"2-0", 9, 1),
        (b"1-0", 7, 1),
        (b"5-0", 0, 0),
    ]
    pending = either.call("XPENDING", "s", "a", "-", "+", 9, "d")
    assert [(row[0], row[3]) for row in pending] == [(b"1-0", 2), (b"2-0", 2), (b"5-0", 1)]


@pytest.mark.long
def test_a_blocked_claim_wakes_when_an_entry_becomes_idle(either):
    either.call("XGROUP", "CREATE", "s", "g", 0, "MKSTREAM")
    with either.connect() as first, either.connect() as second:
        for count, (connection, options) in enumerate([(first, "one"), (second, "two CLAIM 50")], 1):
            connection.send(encode(*f"XREADGROUP GROUP g {options} BLOCK 0 STREAMS s >".split()))
            wait_until(lambda count=count: either.info()["blocked_clients"] == str(count), "the consumer blocks")
        either.call("XADD", "s", 1, "f", "v")
        assert first.read() == [[b"s", [[b"1-0", [b"f", b"v"]]]]]
        [[_, [[id_, _, idle, count]]]] = second.read()
        assert (id_, count) == (b"1-0", 1) and idle >= 50


def test_conditions_read_spilled_values(start_server):
    server = start_server("--maxmemory 8mb")
    with server.connect() as connection:
        values = [random.Random(number).randbytes(1 << 20) for number in range(24)]
        digests = [connection.pipeline([("SET", n, value), ("DIGEST", n)])[1] for n, value in enumerate(values)]
        assert [connection.call("DELEX", n, "IFDEQ", digest) for n, digest in enumerate(digests)] == [1] * 24


@pytest.mark.long
def test_asking_in_a_cluster(cluster):
    with cluster.follower().connect() as connection:
        assert connection.pipeline([("ASKING",), ("SET", "k", "v", "IFNE", "v")]) == [b"OK", b"OK"]


@pytest.mark.long
def test_command_info_is_that_of_redis(server, start_server):
    def described(source: Server, name: str) -> list[object]:
        [[*head, categories, _, specs, _]] = source.call("COMMAND", "INFO", name)
        uses = [({*spec[1]} - {b"variable_flags"}, spec[2:]) for spec in specs]
        return [head, sorted(categories), uses]

    redis = start_server(kind=RedisServer, program=redis8())
    for name in ["delex", "digest", "xdelex", "xackdel", "asking"]:
        assert described(server, name) == described(redis, name)


def random_command(dice: random.Random, step: int) -> str:
    def ids() -> str:
        chosen = [str(max(1, step - dice.randrange(40))) for _ in range(dice.randint(1, 6))]
        return f"IDS {len(chosen)} {' '.join(chosen)}"

    pick = dice.choice
    references, group = pick(["", "KEEPREF", "DELREF", "ACKED", "ACKED"]), pick("ab")
    trim = pick([f"MAXLEN {dice.randrange(15)}", f"MINID {max(0, step - dice.randrange(40))}"])
    condition = pick([f"{pick(['IFEQ', 'IFNE'])} {pick(['hello', '1'])}", f"{pick(['IFDEQ', 'IFDNE'])} {HELLO}"])
    return pick(
        [
            *[f"XADD s {step} f v"] * 5,
            f"XADD s {references} {trim} {step} f v",
            f"XTRIM s {trim} {references}",
            f"XDELEX s {references} {ids()}",
            *[f"XACKDEL s {group} {references} {ids()}"] * 2,
            f"XACK s {group} {ids().split(' ', 2)[2]}",
            *[f"XREADGROUP GROUP {group} {pick('cd')} COUNT 3 {pick(['', '', 'NOACK'])} STREAMS s >"] * 2,
            f"XREADGROUP GROUP {group} {pick('cde')} CLAIM 0 {pick(['', 'NOACK'])} STREAMS s >",
            f"SET k {pick(['hello', '1'])} {condition} {pick(['', 'GET'])}",
            f"DELEX k {pick(['', condition, condition])}",
            "DIGEST k",
        ]
    )


def observe(connection: Connection, events: Connection, line: str) -> list[object]:
    """The reply to a command, the state after it and its events, without what depends on the clock."""
    reply = connection.call(*line.split())
    if "CLAIM" in line and reply:
        reply = sorted((id_, fields, count) for id_, fields, _, count in reply[0][1])
    pending = [[(*row[:2], row[3]) for row in connection.call("XPENDING", "s", g, "-", "+", 999)] for g in "ab"]
    info = connection.call("XINFO", "STREAM", "s")
    counters = [info[info.index(name) + 1] for name in (b"length", b"max-deleted-entry-id", b"entries-added")]
    connection.call("PUBLISH", "__keyspace@0__:end", "end")
    published = list(iter(lambda: events.read()[3], b"end"))
    return [reply, connection.call("XRANGE", "s", "-", "+"), pending, counters, published]


@pytest.mark.long
def test_random_commands_match_redis(start_server):
    flags = "--notify-keyspace-events KA --stream-node-max-entries 0 --stream-node-max-bytes 0"
    servers = [start_server(flags), start_server(flags, kind=RedisServer, program=redis8())]
    dice = random.Random(1)
    for _ in range(6):
        for server in servers:
            server.call("FLUSHALL")
            for group in "ab":
                server.call("XGROUP", "CREATE", "s", group, 0, "MKSTREAM")
        pairs = [(server.connect(), server.connect()) for server in servers]
        for _, events in pairs:
            events.call("PSUBSCRIBE", "__keyspace@0__:*")
        for step in range(1, 300):
            line = random_command(dice, step)
            assert observe(*pairs[0], line) == observe(*pairs[1], line), line
        for pair in pairs:
            for connection in pair:
                connection.close()
