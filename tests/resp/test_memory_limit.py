"""The limits that follow from the memory of the process, and what happens at them."""

import os
import socket
import struct

import pytest

from tests.harness import wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.health import findings
from tests.harness.server import Server

GROUP_BYTES = 64 << 20
TOO_LARGE = "DUMP large, SORT large ALPHA, ZUNION 1 large, ZPOPMIN large 6000, HRANDFIELD hash 6000"
# Replies with 6,000 elements.
STREAMED = "ZRANGE large 0 -1, LRANGE list 0 -1, XRANGE stream - +, HVALS hash"


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_the_limit_is_derived_from_the_control_group(start_server):
    server = start_server("--partitions 4", kind=Confined, group_bytes=GROUP_BYTES, http=True)
    limit = int(server.info("memory")["larder_maxmemory"])
    assert GROUP_BYTES // 4 < limit < GROUP_BYTES // 2
    assert f"limit_mib={limit >> 20}" in server.log()
    assert server.call("CONFIG", "GET", "maxmemory")[1] == b"0" == server.info("memory")["maxmemory"].encode()

    with server.connect() as client:
        for number in range(64):
            assert client.call("SET", number, b"v" * (1 << 20)) == b"OK"
        wait_until(lambda: int(server.info("memory")["used_memory"]) <= limit, "values have spilled")

        names = (f"{number:0{1 << 19}}" for number in range(200))
        refused = next(reply for name in names if (reply := client.call("SET", name, 1)) != b"OK")
        assert str(refused).startswith("OOM command not allowed: the keys"), refused
        assert "memory-full" in findings(server)
        assert client.call("GET", 7) == b"v" * (1 << 20)
        assert client.call("FLUSHALL") == b"OK"
        wait_until(lambda: client.call("SET", "key", 1) == b"OK", "writes resume")

    assert server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru") == b"OK"
    assert server.info("memory")["larder_maxmemory"] == "0", "no key is evicted without a configured limit"


def received_segments(client):
    """Returns `tcpi_data_segs_in` of Linux's `tcp_info`."""
    return struct.unpack_from("I", client.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 160), 152)[0]


def test_writes_do_not_wait_while_nothing_can_be_freed(start_server):
    """A write that waits first sends the replies before it, so a pipeline is then answered in as many parts."""
    server = start_server("--partitions 4 --maxmemory 1mb")
    with server.connect() as client:
        # So few keys stay in memory, however long their names are.
        assert client.call("MSET", *(word for number in range(400) for word in (f"{number:011000}", 1))) == b"OK"

        def is_answered_at_once(command):
            before = received_segments(client)
            client.pipeline([command] * 200)
            return received_segments(client) - before < 50

        for policy in ("spill", "volatile-lru"):
            assert client.call("CONFIG", "SET", "maxmemory-policy", policy) == b"OK"
            for command in (("SET", "key", "v" * 20), ("DEL", "key")):
                wait_until(lambda command=command: is_answered_at_once(command), f"{policy}: {command}", timeout=15)
            assert 4 << 20 < int(server.info("memory")["used_memory"])
            assert server.info("memory")["larder_cold_keys"] == "0"


class Mapped(Server):
    def command(self):
        return ["prlimit", f"--data={512 << 20}", *super().command()]


@pytest.mark.long
@pytest.mark.parametrize("sizes", [(1000, 400_000), (400_000, 30_000, 1800)])
def test_values_spill_within_ulimit(start_server, sizes):
    server = start_server("--partitions 4", kind=Mapped)
    with server.connect() as client:
        for size in sizes:
            value, count = b"v" * size, (1 << 20) // size
            for batch in range(260):
                words = (word for key in range(count) for word in (f"{size}:{batch}:{key}", value))
                assert client.call("MSET", *words) == b"OK"
        assert [client.call("GET", f"{size}:0:0") for size in sizes] == [b"v" * size for size in sizes]


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
@pytest.mark.serial
def test_a_script_without_memory_for_a_reply_does_not_leak_it(start_server):
    server = start_server("--partitions 4 --io-threads 1", kind=Confined, group_bytes=GROUP_BYTES)
    fill = "local kept = {} for i = 1, 100 do kept[i] = %s('SUBSTR', KEYS[1], i, -1) end return type(kept[100])"
    with server.connect() as client:
        assert client.call("SET", "large", os.urandom(3 << 20)) == b"OK"
        for _ in range(30):
            assert "not enough memory" in str(client.call("EVAL", fill % "redis.call", 1, "large"))
        client.call("EVAL", fill % "redis.pcall", 1, "large")
        wait_until(lambda: server.rss_bytes("RssAnon") < GROUP_BYTES, "the replies are freed", timeout=15)
        assert client.call("EVAL", "return #redis.call('GET', KEYS[1])", 1, "large") == 3 << 20


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_only_a_result_that_would_exhaust_memory_is_refused(start_server):
    server = start_server("--partitions 4 --maxmemory 1mb", kind=Confined, group_bytes=GROUP_BYTES)
    with server.connect() as client:
        for add in ("ZADD large {}", "RPUSH list", "XADD stream 1-{} field", "HSET hash {}"):
            client.pipeline([(*add.format(number).split(), f"{number:02000}") for number in range(6000)])
        client.call("ZADD", "small", 1, f"{7:02000}")
        wait_until(lambda: int(server.info("memory")["used_memory"]) < 2 << 20, "the collections are paged")
        for command in TOO_LARGE.split(", "):
            assert str(client.call(*command.split())).startswith("OOM the result of the command"), command
        for command in STREAMED.split(", "):
            assert len(client.call(*command.split())) == 6000, command
        assert [client.call("RENAME", *keys) for keys in [("large", "b"), ("b", "large")]] == [b"OK"] * 2
        assert len(client.call("XRANGE", "stream", "1-5900", "+")) == len(client.call("LRANGE", "list", 0, 99)) == 100
        assert len(client.call("HSCAN", "hash", 0, "COUNT", 10**6)[1]) < 6000
        script = "for i = 0, 5999 do redis.call('HGET', KEYS[1], i) end return redis.call('MEMORY', 'USAGE', KEYS[1])"
        assert client.call("EVAL", script, 1, "hash") < 11 << 20
        assert client.call("ZINTERCARD", 2, "large", "small") == 1
        assert client.call("ZREMRANGEBYRANK", "large", 0, 9) == 10
        assert client.call("RENAME", "small", "large") == b"OK"
