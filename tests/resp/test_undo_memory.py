"""An undo log takes memory for the changes only. If even that is too much, the transaction aborts, and the process lives."""

import random

import pytest

from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.health import wait_for_finding
from tests.harness.server import Server

pytestmark = [pytest.mark.long, pytest.mark.serial]

GROUP_BYTES = 192 << 20
CACHE = "--partitions 4 --io-threads 2 --maxmemory 8mb --maxmemory-policy allkeys-lru"
# The data does not grow. The first command fills the log with bytes, and the second one with small allocations.
WRITES = {"hash": "'HSET', KEYS[1], 'field', text .. i", "queue": "'QSET', KEYS[1], 'DEADTO', text .. i"}

# How an element is added, how nearly all are removed, and how they are counted.
ELEMENT_COUNT = 55_000
REMOVALS = {
    "hash": (lambda number, text: ("HSET", "key", number, text), ("HDEL", "key", *range(1, ELEMENT_COUNT)), "HLEN"),
    "list": (lambda _, text: ("RPUSH", "key", text), ("LREM", "key", ELEMENT_COUNT - 1), "LLEN"),
    "queue": (lambda _, text: ("ADDJOB", "key", text, 0), ("QPURGE", "key"), "QLEN"),
    "stream": (
        lambda number, text: ("XADD", "key", number + 1, "field", text),
        ("XDEL", "key", *range(1, ELEMENT_COUNT)),
        "XLEN",
    ),
}


class Mapped(Server):
    def command(self):
        return ["prlimit", f"--data={384 << 20}", *super().command()]


def state_of(client):
    return client.call("HGET", "hash", "field"), client.call("QSTAT", "queue", "OPTIONS")[-1], client.call("DBSIZE")


def test_a_transaction_deletes_many_entries_of_a_stream(start_server):
    server = start_server("--partitions 4 --io-threads 2 --stream-node-max-bytes 16384", kind=Mapped)
    batches = [range(start, start + 1000) for start in range(1, 100_000, 1000)]
    with server.connect() as client:
        for batch in batches:
            client.pipeline([("XADD", "stream", number, "field", "v" * 100) for number in batch])
        client.call("MULTI")
        for batch in batches:
            client.pipeline([("XDEL", "stream", number) for number in batch])
        assert client.call("EXEC") == [1] * 100_000
        assert client.call("XLEN", "stream") == 0


@pytest.mark.parametrize("key", WRITES)
@pytest.mark.parametrize(
    "kind", [Mapped, pytest.param(Confined, marks=pytest.mark.skipif(not HAS_NAMESPACES, reason="needs namespaces"))]
)
def test_a_script_aborts_before_its_undo_log_exhausts_the_memory(start_server, kind, key):
    options = {"group_bytes": GROUP_BYTES} if kind is Confined else {}
    server = start_server(CACHE, kind=kind, http=True, **options)
    script = f"local text = ('v'):rep(2000) for i = 1, ARGV[1] do redis.pcall({WRITES[key]}) end return 1"
    with server.connect() as client:
        client.pipeline([("HSET", "hash", number, "v" * 100) for number in range(1000)])
        client.pipeline([("SET", number, "v" * 1000) for number in range(1000)])
        client.call("ADDJOB", "queue", "body", 0)
        before = state_of(client)

        assert "OOM the process has no memory left for the undo log" in str(
            client.call("EVAL", script, 1, key, 200_000)
        )
        assert state_of(client) == before
        if kind is Confined:
            assert server.peak_bytes() < GROUP_BYTES

        # This log is twice as large as `maxmemory`.
        assert client.call("EVAL", script, 1, key, 8000) == 1
        assert state_of(client) != before
    assert server.info("stats")["evicted_keys"] == "0"
    wait_for_finding(server, "memory-refused")


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs namespaces")
@pytest.mark.parametrize("kind", REMOVALS)
def test_one_removal_aborts_before_its_undo_log_exhausts_the_memory(start_server, kind):
    add, remove, length = REMOVALS[kind]
    server = start_server("--partitions 4 --io-threads 2", kind=Confined, group_bytes=256 << 20)
    text = random.Random(1).randbytes(2000)
    remove += (text,) * (kind == "list")
    with server.connect() as client:
        for start in range(0, ELEMENT_COUNT, 500):
            client.pipeline([add(number, text) for number in range(start, start + 500)])
        reply = client.pipeline([("MULTI",), ("SET", "other", 1), remove, ("EXEC",)])[-1]
        assert "OOM the process has no memory left for the undo log" in str(reply)
        assert server.peak_bytes() < 192 << 20
    server.restart(kill=True)
    assert (server.call(length, "key"), server.call("EXISTS", "other")) == (ELEMENT_COUNT, 0)
    assert ELEMENT_COUNT - 1 <= server.call(*remove)
