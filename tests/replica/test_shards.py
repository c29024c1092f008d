"""A cluster with spread and detached databases follows a primary."""

import random
import time

import pytest

from tests.harness import Refused, wait_until
from tests.harness.primary import Primary, contents
from tests.harness.redis8 import PROGRAMS
from tests.harness.shards import detach, node_of, shards_of, spread, wait_until_settled
from tests.operations.recovery import mark, restored, wait_for_base, wait_until_archived
from tests.replica.test_random_writes import promote_and_compare, start_writes

pytestmark = pytest.mark.long

LIBRARY = "#!lua name={0}\nredis.register_function{{function_name='{0}', flags={{'no-writes'}}, callback=function() return 7 end}}"


@pytest.fixture
def primary(start_server):
    return start_server(kind=Primary)


def link_of(cluster):
    """Returns the node that has the link, and its INFO REPLICATION."""

    def find():
        found = [(node, node.info("replication")) for node in cluster.running()]
        return next((one for one in found if "replicaof_error" in one[1]), None)

    return wait_until(find, "a node has the link")


def catch_up(cluster, primary):
    """Returns the node that has the link."""
    offset = int(primary.info("replication")["master_repl_offset"])

    def has_caught_up():
        node, info = link_of(cluster)
        assert info["replicaof_state"] != "failed", info["replicaof_error"]
        return info["replicaof_state"] == "connected" and offset <= int(info["replicaof_offset"]) and node

    return wait_until(has_caught_up, "the link catches up", timeout=120)


def follow(cluster, primary, *options):
    assert cluster.nodes[-1].call("REPLICAOF", primary.host, primary.port, *options) == b"OK"
    return catch_up(cluster, primary)


@pytest.mark.elections
@pytest.mark.parametrize("program", PROGRAMS)
def test_every_write_is_applied_once_through_failovers_and_splits(start_server, start_cluster, program):
    primary, cluster = start_server(kind=Primary, program=program), start_cluster("--partitions 8")
    spread(cluster, 0, 2)
    with start_writes(primary) as writes:
        writes.wait_for_rounds(20)
        follow(cluster, primary)
        for words in (("DETACH", 5), ("SPREAD", 0, "SHARDS", 3)):
            assert cluster.nodes[0].call("CLUSTER", *words, "FORCE") == b"OK"
        wait_until(lambda: len(shards_of(cluster.nodes[0], 0)) == 3 and shards_of(cluster.nodes[0], 5)[0]["shard"])
        for node in cluster.nodes:
            writes.wait_for_rounds(5)
            node.kill()
            writes.wait_for_rounds(5)
            node.start()
            wait_until_settled(cluster)
    node = catch_up(cluster, primary)
    assert primary.sync_counts()[0] == 1
    promote_and_compare(node, primary, writes.round_count)


def test_every_node_has_the_role_when_replicaof_replies(start_cluster, primary):
    cluster = start_cluster("--partitions 8 --shard-copies 1", size=4)
    spread(cluster, 0, 4)
    leaders = {node_of(cluster, shard["leader"]) for shard in shards_of(cluster.leader(), 0)}
    assert not all(node.has_keys() for node in leaders), "a member without shard 0 leads a shard"
    node, keys = cluster.nodes[0], [f"key-{number}" for number in range(20)]
    assert node.call("SET", "own", 1) == b"OK"
    assert "REPLACE" in str(node.call("REPLICAOF", primary.host, primary.port))
    assert node.call("GET", "own") == b"1"
    follow(cluster, primary, "REPLACE")
    assert node.call("DBSIZE") == 0
    assert all(str(node.call("SET", key, 1)).startswith("READONLY") for key in keys)
    assert str(node.call("DEL", *keys)).startswith("READONLY")
    assert node.call("REPLICAOF", "NO", "ONE") == b"OK"
    assert [node.call("SET", key, 1) for key in keys] == [b"OK"] * len(keys)


def test_only_the_primary_removes_expired_keys(start_cluster, primary):
    cluster = start_cluster("--partitions 4", size=1)
    spread(cluster, 0, 2)
    node = follow(cluster, primary)
    assert node.call("CLUSTER", "DETACH", 1, "FORCE") == b"OK"
    wait_until(lambda: shards_of(node, 1)[0]["shard"], "database 1 has a shard")
    with primary.connect() as client:
        client.pipeline([("SET", key, 1, "PX", 3000) for key in "abcd"])
        catch_up(cluster, primary)
        node.pause()
        commands = [("INCR", "a"), ("RENAME", "b", "e"), ("MOVE", "c", 1), *(("PERSIST", key) for key in "ade")]
        assert client.pipeline([*commands, ("SELECT", 1), ("PERSIST", "c")]) == [2, b"OK", 1, 1, 1, 1, b"OK", 1]
        time.sleep(3)
        node.resume()
    catch_up(cluster, primary)
    assert contents(node) == contents(primary)


def test_a_snapshot_may_exceed_the_memory(start_cluster, primary):
    cluster = start_cluster("--partitions 4 --maxmemory 16mb", size=1)
    spread(cluster, 0, 2)
    with primary.connect() as client:
        for start in range(0, 30_000, 1000):
            values = [random.randbytes(400) for _ in range(1000)]
            pairs = [word for number, value in enumerate(values, start) for word in (number, value)]
            commands = [
                ("MSET", *pairs),
                ("HSET", "hash", *pairs),
                ("ZADD", "zset", *pairs),
                ("RPUSH", "list", *values),
            ]
            client.pipeline(
                [*commands, ("SADD", "set", *values), *(("XADD", "stream", "*", "f", one) for one in values)]
            )
        client.pipeline([("XGROUP", "CREATE", "stream", "g", 0), ("EXPIRE", "hash", 9000), ("EXPIRE", "stream", 9000)])
        client.call("XREADGROUP", "GROUP", "g", "c", "COUNT", 600, "STREAMS", "stream", ">")
    node = follow(cluster, primary)
    assert node.call("CONFIG", "SET", "cross-slot-copy-bytes", "1mb") == b"OK"
    assert not isinstance(primary.call("RPOPLPUSH", "list", "other"), Refused)
    assert primary.call("SMOVE", "set", "small", values[0]) == 1
    catch_up(cluster, primary)
    assert contents(node) == contents(primary)


def test_functions_and_flushes_reach_every_shard(start_cluster, primary):
    cluster = start_cluster("--partitions 4", size=1)
    spread(cluster, 0, 2)
    primary.call("FUNCTION", "LOAD", LIBRARY.format("early"))
    primary.call("FUNCTION", "LOAD", LIBRARY.format("deleted"))
    primary.call("MSET", "a", 1, "b", 2)
    node = follow(cluster, primary)
    later = [("FUNCTION", "LOAD", LIBRARY.format("late")), ("FUNCTION", "DELETE", "deleted"), ("FLUSHALL",)]
    with primary.connect() as client:
        client.pipeline([("MULTI",), ("SET", "c", 3), *later, ("SET", "d", 4), ("EXEC",)])
    catch_up(cluster, primary)
    assert node.call("KEYS", "*") == [b"d"]
    for key in "ab":
        early, late, deleted = (node.call("FCALL_RO", name, 1, key) for name in ("early", "late", "deleted"))
        assert (early, late) == (7, 7) and "not found" in str(deleted)


def test_the_link_stops_before_a_command_that_no_shard_can_run(start_cluster, primary):
    cluster = start_cluster("--partitions 4", size=1)
    detach(cluster, 0)
    node = follow(cluster, primary)
    with primary.connect() as client:
        client.pipeline([("SET", "before", 1), ("SWAPDB", 0, 1), ("SET", "after", 1)])
    wait_until(lambda: link_of(cluster)[1]["replicaof_state"] == "failed", "the link fails")
    assert "SWAPDB" in link_of(cluster)[1]["replicaof_error"]
    assert node.call("KEYS", "*") == [b"before"]
    follow(cluster, primary, "REPLACE")
    assert contents(node) == contents(primary)


def test_the_setting_applies_to_an_empty_spread_database(start_cluster, primary):
    primary.call("MSET", "a", 1, "b", 2)
    cluster = start_cluster("--partitions 4", size=1)
    [node] = cluster.nodes
    spread(cluster, 0, 2)
    node.stop()
    node.flags.extend(["--replicaof", f"{primary.host}:{primary.port}"])
    node.start()
    catch_up(cluster, primary)
    assert contents(node) == contents(primary)


@pytest.mark.elections
def test_a_node_stops_cleanly_while_its_link_waits_for_a_shard(start_cluster, primary):
    cluster = start_cluster("--partitions 4 --shard-copies 1", size=3)
    spread(cluster, 0, 3)
    leaders = {node_of(cluster, shard["leader"]) for shard in shards_of(cluster.leader(), 0)}
    node = follow(cluster, primary)
    absent = next(other for other in leaders if other is not node)
    absent.kill()
    primary.call("MSET", *range(200))
    time.sleep(0.5)
    assert node.stop() == 0
    node.start()
    absent.start()
    assert contents(catch_up(cluster, primary)) == contents(primary)


@pytest.mark.parametrize("is_recovery", [False, True])
def test_the_role_survives_a_restore_unless_that_goes_back_in_time(start_cluster, primary, tmp_path, is_recovery):
    cluster = start_cluster("--partitions 4 --archive-interval 1 --archive", tmp_path, size=1)
    spread(cluster, 0, 2)
    primary.call("MSET", *range(20))
    node = follow(cluster, primary)
    wait_for_base(node)
    primary.call("MSET", *range(20, 40))
    catch_up(cluster, primary)
    until = mark(node) if is_recovery else "latest"
    primary.call("SET", 0, "later")
    catch_up(cluster, primary)
    wait_until_archived(node)
    with restored(tmp_path, "--until", until) as server:
        wait_until(lambda: server.call("DBSIZE") == 20, "it has all keys")
        if is_recovery:
            wait_until(lambda: server.call("MSET", *range(2, 20)) == b"OK", "it is promoted")
            assert server.call("GET", 0) == b"1"
        else:
            assert str(server.call("SET", "a", 1)).startswith("READONLY")
