"""An undo log takes memory for the changes only. If even that is too much, the transaction aborts, and the process lives."""

import pytest

from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.health import wait_for_finding
from tests.harness.server import Server

pytestmark = [pytest.mark.long, pytest.mark.serial]

GROUP_BYTES = 192 << 20
CACHE = "--partitions 4 --io-threads 2 --maxmemory 8mb --maxmemory-policy allkeys-lru"
# The data does not grow. The first command fills the log with bytes, and the second one with small allocations.
WRITES = {"hash": "'HSET', KEYS[1], 'field', text .. i", "queue": "'QSET', KEYS[1], 'DEADTO', text .. i"}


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
