"""Values spill to make room for a request before it is refused."""

import os

import pytest

from tests.harness import Closed, Refused, encode, wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, memory_parts

pytestmark = pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")

MB, GROUP_BYTES = 10**6, 256 << 20
NO_MEMORY = "OOM the request or its reply needs more memory than 'maxmemory-clients' has left"
VALUE = os.urandom(4096)
EVENTS = [b"%01000d" % number for number in range(20_000)]


@pytest.fixture
def server(start_server):
    return start_server(kind=Confined, group_bytes=GROUP_BYTES)


def add_values(server, value_bytes):
    """Adds 130 MB, which fill the memory of the data."""
    value, count = os.urandom(value_bytes), MB // value_bytes
    with server.connect() as client:
        for batch in range(130):
            assert (
                client.call("MSET", *(word for key in range(count) for word in (f"old:{batch}:{key}", value))) == b"OK"
            )
    return value


def fill(server, value_bytes=100_000):
    """As `add_values`, and waits until the limit of the clients has followed."""
    value = add_values(server, value_bytes)
    wait_until(lambda: memory_parts(server)["clients"]["limit"] < 56 * MB, "the clients have little memory")
    return value


def transaction(count):
    return [("MULTI",), *(("SET", f"new:{number}", VALUE) for number in range(count)), ("EXEC",)]


@pytest.mark.long
@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.serial
def test_a_transaction_takes_a_cold_list(server, is_full):
    with server.connect() as client:
        for start in range(0, len(EVENTS), 1000):
            client.call("RPUSH", "events", *EVENTS[start : start + 1000])
        assert client.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
        wait_until(lambda: int(server.info("memory")["used_memory"]) < 2 * MB, "the list is cold")
        assert client.call("CONFIG", "SET", "maxmemory", 0) == b"OK"
        if is_full:
            fill(server)
        assert client.pipeline([("MULTI",), ("LRANGE", "events", 0, -1), ("DEL", "events"), ("EXEC",)])[-1] == [
            EVENTS,
            1,
        ]
    assert memory_parts(server)["pages"]["used"] == 0
    assert server.peak_bytes() < GROUP_BYTES


# The allocator returns the memory of large values at once, but keeps much of that of small ones. With about 5000 commands, the queue
# fits after little has spilled, but its writes do not.
@pytest.mark.long
@pytest.mark.parametrize(("value_bytes", "count"), [(100_000, 5000), *((4096, n) for n in range(4800, 5600, 100))])
@pytest.mark.serial
def test_a_large_transaction_commits_beside_data(server, value_bytes, count):
    value = fill(server, value_bytes)
    with server.connect() as client:
        assert client.pipeline(transaction(count))[-1] == [b"OK"] * count
        assert client.call("MGET", "old:0:0", "old:129:0", f"new:{count - 1}") == [value, value, VALUE]
    assert server.peak_bytes() < GROUP_BYTES


@pytest.mark.long
@pytest.mark.serial
def test_values_spill_for_a_reply_under_the_locks_of_its_command(server):
    fill(server)
    with server.connect() as client:
        assert client.call("SET", "value", VALUE) == b"OK"
        assert client.pipeline([("MULTI",), ("INCR", "n"), ("MGET", *["value"] * 16_000), ("EXEC",)])[-1] == [
            1,
            [VALUE] * 16_000,
        ]
    assert server.peak_bytes() < GROUP_BYTES


@pytest.mark.long
@pytest.mark.serial
def test_values_spill_for_a_script(server):
    fill(server)
    name = server.call(
        "SCRIPT", "LOAD", "local rows = {} for i = 1, 300000 do rows[i] = {i, i, i, i, i, i, i, i} end return #rows"
    )
    assert server.call("EVALSHA", name, 1, "key") == 300_000
    assert server.peak_bytes() < GROUP_BYTES


@pytest.mark.long
@pytest.mark.serial
def test_values_spill_for_a_script_that_locks_all_partitions(server):
    fill(server)
    script = """
        redis.call('INCR', 'runs')
        local rows = {}
        for i = 1, 300000 do rows[i] = {i, i, i, i, i, i, i, i} end
        return #rows"""
    assert server.call("EVAL", script, 0) == 300_000
    assert server.call("GET", "runs") == b"1"
    assert server.peak_bytes() < GROUP_BYTES


@pytest.mark.long
@pytest.mark.serial
def test_new_data_does_not_take_the_memory_of_a_request(server):
    request = encode("EXISTS", bytes(90 * MB))
    with server.connect() as client, server.connect() as writer:
        client.send(request[:-10])
        wait_until(lambda: memory_parts(server)["clients"]["used"] > 90 * MB, "it has arrived")
        for key in range(1300):
            assert writer.call("SET", key, bytes(100_000)) == b"OK"
        wait_until(
            lambda: int(server.info("memory")["used_memory"]) < 90 * MB, "the new values have spilled", timeout=20
        )
        client.send(request[-10:])
        assert client.read() == 0
    assert server.peak_bytes() < GROUP_BYTES


def test_a_connection_outlasts_a_transaction_that_exceeds_a_configured_limit(start_server):
    server = start_server("--maxmemory-clients 2mb")
    with server.connect() as client:
        *queued, executed = client.pipeline(transaction(500))
        assert queued == [b"OK", *[b"QUEUED"] * 500]
        assert executed == Refused(f"EXECABORT Transaction discarded because of: {NO_MEMORY}")
        assert client.call("DBSIZE") == 0
        assert client.pipeline(transaction(100))[-1] == [b"OK"] * 100
    wait_until(lambda: "transaction discarded: no memory" in server.log(), "the log has the cause")


def test_the_log_says_why_a_connection_is_closed(start_server):
    server = start_server("--maxmemory-clients 5mb")
    with server.connect() as client:
        assert client.call("ECHO", bytes(6 * MB)) == Refused(NO_MEMORY)
    wait_until(
        lambda: "connection closed: its request needs more memory" in server.log(), "the refusal is logged", timeout=20
    )
    with server.connect() as client:
        assert client.call("CLIENT", "SETNAME", "n" * MB) == b"OK"
        assert server.call("CONFIG", "SET", "maxmemory-clients", "200kb") == b"OK"
        with pytest.raises(Closed):
            client.call("PING")
    wait_until(
        lambda: "connection closed: maxmemory-clients is reached" in server.log(), "the eviction is logged", timeout=20
    )
