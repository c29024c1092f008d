"""Which keys are evicted and which values spill, and what a search without victims costs."""

from pathlib import Path

import pytest

from tests.harness import Refused, wait_until
from tests.harness.confined import Confined
from tests.harness.health import findings, wait_for_finding

VALUE = b"v" * 1000
BUSY = [f"busy:{number}" for number in range(200)]


def send(server, commands):
    with server.connect() as client:
        replies = client.pipeline(list(commands))
    assert not [reply for reply in replies if isinstance(reply, Refused)]
    return replies


def restore(server, names, *options, value=VALUE, ttl_ms=0):
    _, payload, _ = send(server, [("SET", "model", value), ("DUMP", "model"), ("DEL", "model")])
    send(server, (("RESTORE", name, ttl_ms, payload, *options) for name in names))


def add_small_keys(server, prefix, count):
    batches = (range(start, start + 500) for start in range(0, count, 500))
    send(server, (("MSET", *(word for number in batch for word in (f"{prefix}{number}", 1))) for batch in batches))


def figure(server, name):
    return int(server.info()[name])


def shrink(server, by_bytes, name="larder_used_memory_with_spilled"):
    """Sets `maxmemory` below the present size, and waits until the data fits."""
    # This measures the memory.
    assert server.call("CONFIG", "SET", "maxmemory", "1gb") == b"OK"
    limit = figure(server, name) - by_bytes
    assert server.call("CONFIG", "SET", "maxmemory", limit) == b"OK"
    wait_until(lambda: figure(server, name) <= limit, "the data fits")


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "volatile-lru", "volatile-lfu"])
@pytest.mark.parametrize("limit", ["maxmemory", "quota"])
def test_idle_keys_with_one_hash_tag_are_evicted_before_busy_ones(start_server, policy, limit):
    server = start_server("--maxmemory-policy", policy)
    option, idle, busy = ("FREQ", 1, 100) if policy.endswith("lfu") else ("IDLETIME", 1000, 0)
    restore(server, BUSY, option, busy, ttl_ms=10**7)
    restore(server, [f"{{tag}}{number}" for number in range(2700)], option, idle, ttl_ms=10**7)
    if limit == "maxmemory":
        shrink(server, 1 << 20)
    else:
        assert server.call("QUOTA", "SET", "database-bytes", 0, "2mb", "EVICT") == b"OK"
        wait_until(lambda: send(server, [("SET", "key", 1), ("DBSIZE",)])[1] < 2200, "the quota evicts")
    assert 1700 < server.call("DBSIZE") < 2200
    assert server.call("EXISTS", *BUSY) == len(BUSY)


@pytest.mark.parametrize("spilled_kib", [1024, 2300], ids=["a third", "three quarters"])
def test_idle_values_with_one_hash_tag_spill_before_busy_ones(server, spilled_kib):
    restore(server, BUSY)
    restore(server, [f"{{tag}}{number}" for number in range(2700)], "IDLETIME", 1000)
    shrink(server, spilled_kib << 10, "used_memory")
    # The first victim has a sample of only 20 keys.
    assert sum(size < len(VALUE) for size in send(server, (("MEMORY", "USAGE", name) for name in BUSY))) < 5


@pytest.mark.long
def test_many_keys_with_one_hash_tag_leave_the_other_partitions_in_memory(start_server):
    server = start_server("--partitions 4")
    names = [f"{{a}}{number}" for number in range(1000)]
    add_small_keys(server, "{a}", len(names))
    add_small_keys(server, "{b}", 50_000)
    assert server.call("CONFIG", "SET", "maxmemory", "1mb") == b"OK"
    wait_until(lambda: figure(server, "used_memory") <= 1 << 20, "keys leave memory")
    cold_count = figure(server, "larder_cold_keys")
    # This leaves room for the keys that are read, but too little to load all.
    assert server.call("CONFIG", "SET", "maxmemory", "1300kb") == b"OK"
    assert server.call("MGET", *names) == [b"1"] * len(names)
    assert server.call("CONFIG", "SET", "maxmemory", "1301kb") == b"OK"
    assert 20_000 < cold_count <= figure(server, "larder_cold_keys") + len(names) / 2


def test_volatile_ttl_finds_the_earliest_among_few_keys_with_a_ttl(start_server):
    server = start_server("--partitions 4 --maxmemory-policy volatile-ttl")
    add_small_keys(server, "kept:", 20_000)
    send(server, (("SET", number, VALUE, "EX", 10_000 + 100 * number) for number in range(400)))
    shrink(server, 120 * len(VALUE))
    assert server.call("EXISTS", *range(200)) < 120
    assert server.call("EXISTS", *range(200, 400)) > 190


@pytest.mark.long
def test_cold_keys_are_searched_only_if_some_can_be_evicted(start_server):
    server = start_server("--partitions 1 --maxmemory 1mb", kind=Confined, group_bytes=8 << 20)
    send(server, (("SET", number, 1, "EX", 10_000) for number in range(300)))
    add_small_keys(server, "kept:" * 8, 40_000)
    wait_until(lambda: figure(server, "larder_cold_keys") > 20_000, "keys leave memory")
    assert server.call("CONFIG", "SET", "maxmemory-policy", "volatile-lru") == b"OK"
    wait_until(lambda: server.call("DBSIZE") < 40_100, "cold keys with a TTL are evicted")
    send(server, [("DEL", *range(300))])

    def read_bytes():
        return int(Path(f"/proc/{server.pid}/io").read_text().split()[1])

    def is_quiet():
        before = read_bytes()
        assert server.call("BLPOP", "missing", 0.5) is None
        return read_bytes() - before < 100_000

    wait_until(is_quiet, "the server reads no key files", timeout=20)
    assert figure(server, "larder_cold_keys") > 0


def test_a_policy_without_victims_raises_a_finding_and_accepts_writes(start_server):
    server = start_server("--partitions 4 --maxmemory 1mb --maxmemory-policy volatile-lru", http=True)
    send(server, (("SET", number, VALUE) for number in range(1500)))
    assert wait_for_finding(server, "nothing-to-evict")["severity"] == "notice"
    assert "memory-limit" in findings(server)
    assert server.call("SET", "more", VALUE) == b"OK"
    send(server, (("EXPIRE", number, 10_000) for number in range(1500)))
    wait_until(lambda: "nothing-to-evict" not in findings(server), "keys are evicted again")
    wait_until(lambda: 500 < server.call("DBSIZE") < 1100, "the data fits")


def test_a_quota_finds_the_one_key_among_queues_and_then_raises_a_finding(start_server):
    server = start_server("--partitions 1", http=True)
    queues = range(2000)
    send(server, [*(("ADDJOB", queue, "job", 0) for queue in queues), ("SET", "key", 1)])
    assert server.call("QUOTA", "SET", "database-bytes", 0, "10kb", "EVICT") == b"OK"
    wait_until(lambda: str(server.call("ADDJOB", 0, VALUE, 0)).startswith("QUOTA"), "the database is full")
    assert server.call("EXISTS", "key") == 0
    assert "Database 0" in wait_for_finding(server, "nothing-to-evict")["summary"]
    send(server, [("DEL", *queues), ("SET", "key", 1)])
    wait_until(lambda: "nothing-to-evict" not in findings(server), "the finding clears")
