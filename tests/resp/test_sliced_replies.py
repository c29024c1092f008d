"""The server writes replies for large collections in slices. Clients, statistics and logs must not see a difference.

`crates/commands/tests/commands/slices.rs` tests each way in which a key can change between two slices.
"""

import contextlib
import random
import select
import threading
import time

import pytest

from tests.harness import (
    Background,
    Closed,
    Connection,
    Http,
    Refused,
    Server,
    StartServer,
    encode,
    run_threads,
    wait_until,
)

COUNT = 30_000
PAIRS = 64
READS_PER_KIND = 8
READERS = 2
# Longer than a reply takes to be written, now and then shorter.
WRITER_PAUSES = (0.0, 0.3)


def name(number: int) -> str:
    return f"member:{number:024}"


def fill(connection, count=COUNT):
    """Makes one collection of each type, with the same elements."""
    for start in range(0, count, 1_000):
        names = [name(number) for number in range(start, start + 1_000)]
        connection.pipeline(
            [
                ("SADD", "set", *names),
                ("HSET", "hash", *(arg for one in names for arg in (one, "v"))),
                ("RPUSH", "list", *names),
                ("ZADD", "zset", *(arg for one in names for arg in (0, one))),
            ]
        )


def in_pairs(number: int) -> list[list[tuple[str, ...]]]:
    """The commands that put a pair into each collection, and those that take it out again."""
    left, right = f"pair:{number}:left", f"pair:{number}:right"
    return [
        [("SADD", "set", left), ("SADD", "set", right)],
        [("SREM", "set", left), ("SREM", "set", right)],
        [("HSET", "hash", left, "v"), ("HSET", "hash", right, "v")],
        [("HDEL", "hash", left), ("HDEL", "hash", right)],
        [("LPUSH", "list", left), ("RPUSH", "list", right)],
        [("LREM", "list", 1, left), ("LREM", "list", -1, right)],
        [("ZADD", "zset", -1, left), ("ZADD", "zset", 1, right)],
        [("ZREM", "zset", left), ("ZREM", "zset", right)],
    ]


def write_pairs(port: int, stopped: threading.Event, seed: int):
    """Puts pairs in and takes them out until told to stop."""
    rng, connection, number = random.Random(seed), Connection(port), seed
    while not stopped.is_set():
        number += 2
        for put, take in zip(*[iter(in_pairs(number % PAIRS))] * 2):
            for commands in (put, take):
                replies = connection.pipeline([("MULTI",), *commands, ("EXEC",)])
                assert all(isinstance(reply, int) for reply in replies[-1])
                time.sleep(rng.uniform(*WRITER_PAUSES) * rng.random())


def assert_consistent(what, elements: list[bytes]):
    """Fails unless there is each element once, and of each pair both or none."""
    pairs = [element for element in elements if element.startswith(b"pair:")]
    assert (what, len(elements) - len(pairs), len(set(elements)) - len(elements)) == (what, COUNT, 0)
    lefts = {pair.removesuffix(b":left") for pair in pairs if pair.endswith(b":left")}
    rights = {pair.removesuffix(b":right") for pair in pairs if pair.endswith(b":right")}
    assert (what, lefts ^ rights) == (what, set())


READS = [
    (("SMEMBERS", "set"), 1),
    (("HGETALL", "hash"), 2),
    (("HKEYS", "hash"), 1),
    (("LRANGE", "list", 0, -1), 1),
    (("ZRANGE", "zset", 0, -1), 1),
    (("ZREVRANGE", "zset", 0, -1, "WITHSCORES"), 2),
]


def read_over_http(port: int, path: str) -> list[bytes]:
    """The elements of a collection as the native API shows it."""
    return [element.encode() for element in Http(port).request("GET", path).json()]


@pytest.mark.long
def test_every_reply_is_a_consistent_snapshot(server: Server):
    """Writers add and remove pairs of elements in transactions. A reply has both elements of a pair or neither."""
    fill(server.connect())
    stopped = threading.Event()

    def read():
        connection = server.connect()
        for _ in range(READS_PER_KIND):
            for args, step in READS:
                assert_consistent(args, connection.call(*args)[::step])
            assert_consistent("HTTP", read_over_http(server.http_port, "/v1/sets/set"))
            assert_consistent("HTTP", read_over_http(server.http_port, "/v1/hashes/hash"))

    writers = [Background(write_pairs, server.port, stopped, seed) for seed in range(2)]
    try:
        run_threads(*[read] * READERS)
    finally:
        stopped.set()
    for writer in writers:
        writer.result()


def info(connection, section: str) -> dict[str, str]:
    lines = connection.call("INFO", section).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def test_command_appears_once_in_monitor_slowlog_and_statistics(server: Server):
    connection, watcher = server.connect(), server.connect()
    fill(connection)
    for args in (("CONFIG", "RESETSTAT"), ("CONFIG", "SET", "slowlog-log-slower-than", 0), ("SLOWLOG", "RESET")):
        connection.call(*args)
    assert watcher.call("MONITOR") == b"OK"
    begun = time.monotonic()
    assert len(connection.call("SMEMBERS", "set")) == COUNT
    micros = (time.monotonic() - begun) * 1e6
    connection.call("ECHO", "end")
    shown = []
    while not shown or b'"ECHO"' not in shown[-1]:
        shown.append(watcher.read())
    assert [b'"SMEMBERS"' in line for line in shown].count(True) == 1
    entries = [entry for entry in connection.call("SLOWLOG", "GET", 10) if entry[3][0] == b"SMEMBERS"]
    assert len(entries) == 1
    # All its slices, but not what ran between them: reading a thousand members takes ten microseconds at the least.
    assert COUNT / 1_000 * 10 <= entries[0][2] <= micros, f"{entries[0][2]} of {micros} microseconds"
    stats = info(connection, "commandstats")["cmdstat_smembers"]
    assert stats.startswith("calls=1,") and stats.endswith("rejected_calls=0,failed_calls=0"), stats
    assert info(connection, "stats")["keyspace_hits"] == "1"


@pytest.mark.long
def test_replies_stay_in_order(server: Server):
    connection = server.connect()
    fill(connection)
    replies = connection.pipeline(
        [("PING",), ("SMEMBERS", "set"), ("ECHO", "a"), ("HGETALL", "hash"), ("LLEN", "list")]
    )
    assert [reply if isinstance(reply, (bytes, int)) else len(reply) for reply in replies] == [
        b"PONG",
        COUNT,
        b"a",
        2 * COUNT,
        COUNT,
    ]
    connection.pipeline([("MULTI",), ("SMEMBERS", "set"), ("SREM", "set", name(1)), ("SMEMBERS", "set")])
    assert [one if isinstance(one, int) else len(one) for one in connection.call("EXEC")] == [COUNT, 1, COUNT - 1]
    assert len(connection.call("EVAL", "return redis.call('SMEMBERS', KEYS[1])", 1, "set")) == COUNT - 1
    # CLIENT REPLY suppresses the whole reply.
    for args in (("CLIENT", "REPLY", "OFF"), ("SMEMBERS", "set"), ("CLIENT", "REPLY", "ON")):
        connection.send(encode(*args))
    assert connection.read() == b"OK"
    connection.send(encode("CLIENT", "REPLY", "SKIP") + encode("HGETALL", "hash") + encode("ECHO", "b"))
    assert connection.read() == b"b"


def test_resp3_header_has_the_type_and_length(server: Server):
    fill(server.connect())
    for args, header in (
        (("SMEMBERS", "set"), b"~%d" % COUNT),
        (("HGETALL", "hash"), b"%%%d" % COUNT),
        (("HVALS", "hash"), b"*%d" % COUNT),
        (("ZRANGE", "zset", 0, -1, "WITHSCORES"), b"*%d" % COUNT),
    ):
        connection = server.connect()
        connection.send(encode("HELLO", 3) + encode("ECHO", "begin") + encode(*args) + encode("ECHO", "end"))
        while not connection.pending.endswith(b"$3\r\nend\r\n"):
            connection._fill()
        whole = bytes(connection.pending)
        assert whole[whole.index(b"$5\r\nbegin\r\n") + 11 :].split(b"\r\n", 1)[0] == header


@pytest.mark.long
def test_client_tracking_sends_invalidations(server: Server):
    connection, subscriber, writer = (server.connect() for _ in range(3))
    fill(writer)
    subscriber_id = subscriber.call("CLIENT", "ID")
    subscriber.call("SUBSCRIBE", "__redis__:invalidate")
    assert connection.call("CLIENT", "TRACKING", "ON", "REDIRECT", subscriber_id) == b"OK"
    for number in range(5):
        assert len(connection.call("SMEMBERS", "set")) == COUNT + number
        writer.call("SADD", "set", f"more:{number}")
        assert subscriber.read() == [b"message", b"__redis__:invalidate", [b"set"]]


def test_output_buffer_limit_closes_the_client(server: Server):
    connection, other = server.connect(), server.connect()
    fill(other)
    other.call("CONFIG", "SET", "client-output-buffer-limit", "normal 500000 0 0")
    connection.send(encode("SMEMBERS", "set"))
    with pytest.raises(Closed):
        connection.read()
    assert info(other, "stats")["client_output_buffer_limit_disconnections"] == "1"


@pytest.mark.long
def test_disconnect_during_a_reply_releases_the_key(server: Server):
    other = server.connect()
    fill(other)
    for number in range(60):
        connection = server.connect()
        client_id = connection.call("CLIENT", "ID")
        connection.send(encode("SMEMBERS", "set") + encode("HGETALL", "hash"))
        time.sleep(number % 10 / 1_000)
        if number % 2 == 0:
            connection.close()
        else:
            other.call("CLIENT", "KILL", "ID", client_id)
            with contextlib.suppress(Closed):
                while True:
                    connection._fill()
    wait_until(lambda: info(other, "clients")["connected_clients"] == "1", "all other clients are gone")
    assert (len(other.call("SMEMBERS", "set")), other.call("SADD", "set", "x")) == (COUNT, 1)


@pytest.mark.long
@pytest.mark.serial
def test_other_clients_are_served_between_slices(start_server: StartServer):
    """With one worker thread, another client can be served only between two slices."""
    server = start_server(env={"TOKIO_WORKER_THREADS": "1"})
    connection, other = server.connect(), server.connect()
    fill(other, 4 * COUNT)
    for _ in range(50):
        connection.send(encode("SMEMBERS", "set"))
        time.sleep(0.003)
        other.send(encode("PING"))
        readable, _, _ = select.select([connection.socket, other.socket], [], [])
        assert (len(connection.read()), other.read()) == (4 * COUNT, b"PONG")
        if readable == [other.socket]:
            return
    raise AssertionError("no other client was served between two slices")


@pytest.mark.long
def test_collection_larger_than_maxmemory_is_readable(server: Server):
    connection, other = server.connect(), server.connect()
    fill(connection, 4 * COUNT)
    assert other.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
    for args, step in READS:
        assert (args, len(connection.call(*args)) // step) == (args, 4 * COUNT)


@pytest.mark.long
@pytest.mark.serial
def test_slow_script_causes_busy(server: Server):
    connection, slow, other = (server.connect() for _ in range(3))
    fill(connection)
    connection.call("CONFIG", "SET", "busy-reply-threshold", 20)
    slow.send(encode("EVAL", "while true do redis.call('SCARD', KEYS[1]) end", 1, "set"))
    answers = []
    for _ in range(40):
        reply = connection.call("SMEMBERS", "set")
        answers.append("BUSY" if isinstance(reply, Refused) and reply.args[0].startswith("BUSY") else len(reply))
        if answers[-1] == "BUSY":
            break
    assert answers[-1] == "BUSY"
    assert set(answers[:-1]) - {COUNT} == set()
    assert other.call("SCRIPT", "KILL") == b"OK"
    assert (type(slow.read()), len(connection.call("SMEMBERS", "set"))) == (Refused, COUNT)
