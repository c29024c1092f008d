"""A restart or another release changes no size. `crates/node/tests/node/sizes.rs` has all types and encodings."""

import pytest

from tests.harness import LARDER, wait_until
from tests.harness.releases import RELEASE_360AD26, needs_360ad26

KEY_COUNT = 8000


def integer(number):
    return ("SET", f"key:{number:08}", 10**18 + number)


def small_hash(number):
    return ("HSET", f"key:{number:08}", "field", number)


def fill(server, command):
    with server.connect() as client:
        for start in range(0, KEY_COUNT, 1000):
            assert set(client.pipeline([command(number) for number in range(start, start + 1000)])) <= {b"OK", 1}


def size(server):
    """A change of the limit's settings measures the data."""
    for count in (6, 5):
        assert server.call("CONFIG", "SET", "maxmemory-samples", count) == b"OK"
    return int(server.info("memory")["larder_used_memory_with_spilled"])


def cold_count(server):
    return int(server.info("memory")["larder_cold_keys"])


def load_cold_keys(server):
    wait_until(lambda: KEY_COUNT / 2 < cold_count(server), "most keys are cold")
    assert server.call("CONFIG", "SET", "maxmemory", 0) == b"OK"
    wait_until(lambda: cold_count(server) == 0, "the keys are loaded")


@pytest.mark.long
@pytest.mark.parametrize("command", [integer, small_hash])
@pytest.mark.parametrize(
    "program", [pytest.param(LARDER, id="same"), pytest.param(RELEASE_360AD26, id="360ad26", marks=needs_360ad26)]
)
def test_cold_keys_count_as_they_do_in_memory(start_server, program, command):
    server = start_server("--partitions 1", program=program)
    fill(server, command)
    server.program = LARDER
    server.flags += ["--maxmemory", "200kb"]
    server.restart()
    cold = size(server)
    load_cold_keys(server)
    assert size(server) == cold
    assert int(server.info("memory")["used_memory"]) == pytest.approx(cold, rel=0.03)


@needs_360ad26
@pytest.mark.long
def test_the_previous_release_ignores_the_sizes_in_checkpoints(start_cluster):
    """A member can return to that release until its cluster is upgraded."""
    [server] = start_cluster("--partitions 1", size=1, program=RELEASE_360AD26).nodes
    server.program = LARDER
    server.restart()
    fill(server, small_hash)
    server.flags += ["--maxmemory", "200kb"]
    server.restart()
    written = size(server)
    for server.program in (RELEASE_360AD26, LARDER):
        server.restart()
        assert server.call("OBJECT", "IDLETIME", "key:00000007") < 3600
        load_cold_keys(server)
        assert server.call("HSET", "key:00000008", "field", 9) == 0
        assert (server.call("DBSIZE"), server.call("HGET", "key:00000007", "field")) == (KEY_COUNT, b"7")
    assert size(server) == pytest.approx(written, abs=8)


@needs_360ad26
@pytest.mark.long
@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_cold_keys_that_the_previous_release_counted_as_smaller_still_fit(start_server, policy):
    server = start_server("--partitions 1 --maxmemory 200kb", program=RELEASE_360AD26)
    fill(server, small_hash)
    server.restart()
    limit = size(server) + 10_000
    server.program = LARDER
    server.flags[-1:] = [str(limit), "--maxmemory-policy", policy]
    for _ in range(2):
        server.restart()
        assert limit < size(server)
        assert (server.call("SET", "probe", 1), server.call("DBSIZE")) == (b"OK", KEY_COUNT + 1)


@pytest.mark.parametrize("body_bytes", [100, 500, 4200, 40_000, 300_000])
def test_a_job_counts_the_same_after_its_body_has_spilled(start_server, body_bytes):
    server = start_server("--partitions 1")
    with server.connect() as client:
        client.pipeline([("ADDJOB", "orders", b"b" * body_bytes, 0)] * min(6000, 3_000_000 // body_bytes))
    written = size(server)
    assert server.call("CONFIG", "SET", "maxmemory", "100kb") == b"OK"
    wait_until(lambda: int(server.info("memory")["used_memory"]) < written / 4, "the bodies have spilled")
    assert size(server) == pytest.approx(written, rel=0.01)
    server.restart()
    assert size(server) == pytest.approx(written, rel=0.01)


@pytest.mark.parametrize(
    "command", ["APPEND @ $", "HSET @ # $", "RPUSH @ $", "SADD @ #", "ZADD @ # $", "XADD @ * f $", "ADDJOB @ $ 0"]
)
def test_the_replay_of_writes_does_not_make_their_keys_larger(start_server, command):
    def write(key, number):
        return [{"@": key, "#": number, "$": f"{number:0100}"}.get(word, word) for word in command.split()]

    server = start_server("--partitions 1")
    with server.connect() as client:
        client.pipeline([write(key, number) for key in range(10, 90) for number in range(key)])
        assert client.call("SAVE") == b"OK"
        client.pipeline([write(key, 1000) for key in range(10, 90)])
    written = size(server)
    server.restart(kill=True)
    assert size(server) <= 1.02 * written


def test_a_full_database_accepts_a_write_of_the_same_size_after_a_restart(start_server):
    server = start_server("--partitions 1")
    # The second write gives the key a field for its revision.
    assert [server.call("HSET", "hash", "field", "a" * 30_001) for _ in range(2)] == [1, 0]
    assert server.call("QUOTA", "SET", "database-bytes", 0, 1000) == b"OK"
    server.restart()
    assert str(server.call("HSET", "hash", "other", 1)).startswith("QUOTA")
    assert server.call("HSET", "hash", "field", "b" * 30_001) == 0
