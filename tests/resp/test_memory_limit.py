"""The memory limit that applies without `maxmemory`."""

import pytest

from tests.harness import wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.health import findings

GROUP_BYTES = 64 << 20
TOO_LARGE = (
    "RENAME large b, DUMP large, SORT large, ZUNION 1 large, ZREMRANGEBYRANK large 1 -1, ZRANGE large 0 -1, "
    "ZPOPMIN large 6000, LRANGE list 0 -1, LPOP list 6000, XRANGE stream - +, XREAD STREAMS stream 0, "
    "XINFO STREAM stream FULL COUNT 0, GEOSEARCH large FROMLONLAT -180 -85 BYRADIUS 999 km, "
    "XREADGROUP GROUP g c STREAMS stream >, HRANDFIELD hash 6000, EVAL return(redis.call('HGETALL',KEYS[1])) 1 hash"
)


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


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_a_command_that_would_exhaust_memory_is_refused(start_server):
    server = start_server("--partitions 4 --maxmemory 1mb", kind=Confined, group_bytes=GROUP_BYTES)
    with server.connect() as client:
        for add in ("ZADD large {}", "RPUSH list", "XADD stream 1-{} field", "HSET hash {}"):
            client.pipeline([(*add.format(number).split(), f"{number:02000}") for number in range(6000)])
        client.call("ZADD", "small", 1, f"{7:02000}")
        client.call("XGROUP", "CREATE", "stream", "g", 0)
        wait_until(lambda: int(server.info("memory")["used_memory"]) < 2 << 20, "the collections are paged")
        for command in TOO_LARGE.split(", "):
            assert str(client.call(*command.split())).startswith("OOM the command would read"), command
        assert len(client.call("XRANGE", "stream", "1-5900", "+")) == len(client.call("LRANGE", "list", 0, 99)) == 100
        assert len(client.call("HSCAN", "hash", 0, "COUNT", 10**6)[1]) < 6000
        script = "for i = 0, 5999 do redis.call('HGET', KEYS[1], i) end return redis.call('MEMORY', 'USAGE', KEYS[1])"
        assert client.call("EVAL", script, 1, "hash") < 11 << 20
        assert client.call("ZINTERCARD", 2, "large", "small") == 1
        assert client.call("ZREMRANGEBYRANK", "large", 0, 9) == 10
        assert client.call("RENAME", "small", "large") == b"OK"
