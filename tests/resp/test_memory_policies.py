"""Under every policy, values and jobs spill before the process runs out of memory, and `maxmemory` keeps its meaning."""

import pytest

from tests.harness import wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, confined_program, peak_bytes
from tests.harness.shards import spread

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")]

GROUP_BYTES, BATCH_COUNT = 96 << 20, 110
VALUE, BODY = b"v" * 50_000, b"b" * 2000
OOM = "OOM command not allowed when used memory > 'maxmemory'."


def strings(batch):
    """Returns commands that add a megabyte."""
    return [("SET", f"{batch}:{number}", VALUE) for number in range(21)]


def elements(batch):
    return [("RPUSH", f"list:{batch // 10}", *[BODY] * 500)]


def jobs(_batch):
    return [("MULTI",), *[("ADDJOB", "orders", BODY, 0)] * 500, ("EXEC",)]


def add(server, batches, count=BATCH_COUNT):
    """Returns how many batches were added before `maxmemory` refused one."""
    with server.connect() as client:
        for batch in range(count):
            replies = client.pipeline(batches(batch))
            if OOM in map(str, replies):
                return batch
            assert not any(isinstance(reply, Exception) for reply in replies), replies
    return count


def assert_complete(server, batches):
    if batches is strings:
        assert (server.call("DBSIZE"), server.call("GET", "0:0")) == (21 * BATCH_COUNT, VALUE)
    elif batches is elements:
        assert (server.call("LLEN", "list:0"), server.call("LINDEX", "list:0", 4000)) == (5000, BODY)
    else:
        assert server.call("QLEN", "orders") == 500 * BATCH_COUNT
        assert {job[2] for job in server.call("QPEEK", "orders", 2000)} == {BODY}


@pytest.mark.parametrize(
    ("flags", "batches"),
    [
        ("--maxmemory-policy noeviction", strings),
        ("--maxmemory-policy noeviction", elements),
        ("--maxmemory 1gb", strings),
        ("--maxmemory 1gb --maxmemory-policy allkeys-lfu", strings),
        ("--maxmemory 24mb --maxmemory-policy allkeys-lru", jobs),
    ],
)
@pytest.mark.serial
def test_the_process_keeps_within_its_memory(start_server, flags, batches):
    server = start_server("--partitions 4", flags, kind=Confined, group_bytes=GROUP_BYTES)
    assert add(server, batches) == BATCH_COUNT
    assert peak_bytes(server) < GROUP_BYTES
    server.restart(kill=True)
    assert_complete(server, batches)
    assert peak_bytes(server) < GROUP_BYTES


@pytest.mark.serial
def test_jobs_spill_among_many_keys(start_server):
    server = start_server("--partitions 1 --maxmemory-policy noeviction", kind=Confined, group_bytes=GROUP_BYTES)
    assert server.call("MSET", *(word for number in range(100_000) for word in (number, 1))) == b"OK"
    assert add(server, jobs) == BATCH_COUNT
    assert peak_bytes(server) < GROUP_BYTES
    # Data may take a third of the group. The writer must also be throttled while the keys are written to a key file.
    assert int(server.info("memory")["used_memory_peak"]) < GROUP_BYTES / 2


def test_a_backlog_of_jobs_with_ttls_stays_within_the_limit_and_expires(start_server):
    server = start_server("--maxmemory 8mb")
    with server.connect() as client:
        for batch in range(150):
            # The jobs of every tenth batch expire.
            ttl = 1 if batch % 10 == 0 else 3600 + batch % 7
            replies = client.pipeline([("ADDJOB", "orders", b"b" * 100, 0, "TTL", ttl)] * 1000)
            assert not any(isinstance(reply, Exception) for reply in replies), replies
    for _ in range(2):
        wait_until(lambda: server.call("QLEN", "orders") == 135_000, "the jobs with a short TTL expire")
        wait_until(lambda: int(server.info("memory")["used_memory"]) <= 8 << 20, "the backlog fits")
        server.restart(kill=True)


@pytest.mark.serial
def test_followers_keep_within_their_memory(start_cluster, tmp_path):
    cluster = start_cluster(
        "--partitions 4 --maxmemory-policy noeviction", program=confined_program(tmp_path, 128 << 20)
    )
    leader, late = cluster.leader(), cluster.follower()
    late.kill()
    assert add(leader, lambda batch: strings(batch) + jobs(batch), 70) == 70
    late.start()
    for node in cluster.nodes:
        wait_until(lambda node=node: f"keys={21 * 70 + 1}," in node.info("keyspace").get("db0", ""), "it has caught up")
        assert peak_bytes(node) < 128 << 20


@pytest.mark.parametrize("batches", [strings, elements])
def test_spilled_data_counts_when_writes_are_refused(start_server, batches):
    flags = "--partitions 4 --maxmemory 80mb --maxmemory-policy noeviction"
    server = start_server(flags, kind=Confined, group_bytes=GROUP_BYTES)
    assert 60 < add(server, batches) < 90
    wait_until(lambda: int(server.info("memory")["used_memory"]) < 40 << 20, "values have spilled", timeout=15)
    assert 75 << 20 < int(server.info("memory")["larder_used_memory_with_spilled"])
    server.restart()
    assert add(server, lambda batch: batches(batch + 1000)) < 10
    assert server.call("FLUSHALL") == server.call("SET", "key", 1) == b"OK"


@pytest.mark.parametrize("batches", [strings, elements])
@pytest.mark.serial
def test_spilled_data_counts_when_keys_are_evicted(start_server, batches):
    flags = "--partitions 64 --maxmemory 80mb --maxmemory-policy allkeys-lru"
    server = start_server(flags, kind=Confined, group_bytes=GROUP_BYTES)
    assert add(server, batches) == BATCH_COUNT
    assert peak_bytes(server) < GROUP_BYTES
    wait_until(lambda: int(server.info("memory")["larder_used_memory_with_spilled"]) <= 80 << 20, "keys are evicted")
    assert 0 < int(server.info("stats")["evicted_keys"])
    assert 60 << 20 < int(server.info("memory")["larder_used_memory_with_spilled"]), "no more than the excess"


@pytest.mark.serial
def test_the_shards_of_a_node_share_its_memory(start_cluster, tmp_path):
    flags = "--partitions 4 --maxmemory 150mb --maxmemory-policy noeviction"
    cluster = start_cluster(flags, size=1, program=confined_program(tmp_path, 128 << 20))
    spread(cluster, 0, 2)
    (node,) = cluster.nodes
    assert 120 < add(node, strings, 400) < 250
    assert peak_bytes(node) < 128 << 20


def test_a_collection_that_would_fit_into_memory_can_be_read_at_once(start_server):
    server = start_server("--maxmemory-policy noeviction", kind=Confined, group_bytes=GROUP_BYTES)
    with server.connect() as client:
        for start in range(0, 19_000, 500):
            assert client.call("SADD", "set", *[b"%d" % number + BODY for number in range(start, start + 500)]) == 500
        wait_until(lambda: int(server.info("memory")["used_memory"]) < 35 << 20, "the set is paged")
        assert client.call("SINTERCARD", 2, "set", "set") == 19_000


@pytest.mark.parametrize("policy", ["spill", "noeviction"])
def test_a_transaction_deletes_no_collection_that_it_could_not_read(start_server, policy):
    server = start_server("--maxmemory-policy", policy, kind=Confined, group_bytes=GROUP_BYTES)
    assert add(server, lambda _: elements(0), 60) == 60
    with server.connect() as client:
        reply = client.pipeline([("MULTI",), ("LRANGE", "list:0", 0, -1), ("DEL", "list:0"), ("EXEC",)])[-1]
        assert str(reply).startswith("EXECABORT Transaction discarded because of: OOM")
        assert client.call("LLEN", "list:0") == 30_000
