"""A shard with a damaged or missing replica keeps its promises."""

import functools

import pytest

from tests.harness import wait_until
from tests.harness.damage import FINDABLE
from tests.harness.faults import flip_bit
from tests.harness.files import contents
from tests.harness.replicated_values import check, leader_of, stall
from tests.harness.shards import TRANSIENT, detach, node_of, shards_of, spread, stabilize, wait_until_settled

# `damage_values` finds the values by their bytes.
SPILLING = "--maxmemory 3mb --segment-bytes 1mb --compression none"
VALUES = {f"key:{number}": f"value {number:04} ".encode() * 10_000 for number in range(40)}
eventually = functools.partial(wait_until, ignore=TRANSIENT)


def call_in(node, db, *commands):
    with node.connect() as client:
        return client.pipeline([("SELECT", db), *commands])[1:]


def write(node, db, values):
    commands = [("LEVEL", "ALL")] + [("SET", *pair) for pair in values.items()]
    eventually(lambda: set(call_in(node, db, *commands)) == {b"OK"}, "the values are written")


def damage_values(node, db, directory):
    """Damages the values in a journal, and has the node read them."""
    for segment, content in contents(directory, "journal/*.seg").items():
        for value in VALUES.values():
            if (offset := content.find(value)) >= 0:
                flip_bit(segment, offset)

    def has_noticed():
        call_in(node, db, ("READONLY",), *(("GET", key) for key in VALUES))
        return "is damaged at" in node.log() and "cannot repair" in node.log()

    eventually(has_noticed, "the node finds the damage")


def test_a_damaged_value_fails_a_transaction_over_several_shards(start_cluster):
    cluster = start_cluster(SPILLING, "--partitions 2", size=1)
    (node,) = cluster.nodes
    spread(cluster, 1, 2)
    write(node, 1, VALUES)
    damage_values(node, 1, max(node.dir.glob("shards/*")))
    assert "could not be read" in str(call_in(node, 1, ("MGET", *VALUES)))[:200]
    appends = [("APPEND", key, "x") for key in VALUES]
    assert str(call_in(node, 1, ("MULTI",), *appends, ("EXEC",))[-1]).startswith("EXECABORT")


@pytest.mark.long
def test_a_sole_replica_keeps_serving_its_intact_keys(start_cluster):
    cluster = start_cluster(SPILLING, size=1)
    (node,) = cluster.nodes
    detach(cluster, 1)
    write(node, 1, VALUES)
    (directory,) = node.dir.glob("shards/*")
    damage_values(node, 1, directory)
    assert call_in(node, 1, ("SET", "later", 1), ("DBSIZE",)) == [b"OK", len(VALUES) + 1]
    assert not (directory / "RETIRED").exists()


@pytest.mark.long
def test_two_replicas_without_a_good_copy_are_replaced_one_after_the_other(start_cluster):
    cluster = start_cluster(FINDABLE, peers=True)
    detach(cluster, 1)
    leader = leader_of(stabilize(cluster), 1)
    followers = [node for node in cluster.nodes if node is not leader]
    item, voter_counts = stall(leader, followers, 1), set()

    def are_replaced():
        voter_counts.add(sum(row["role"] != b"learner" for row in shards_of(leader, 1)[0]["replicas"]))
        return all("deleted a replica" in node.log() for node in followers)

    wait_until(are_replaced, "both replicas have left their shard", timeout=120)
    assert min(voter_counts) >= 2
    wait_until_settled(cluster)
    for node in cluster.nodes:
        check(node, [item])


@pytest.mark.long
@pytest.mark.elections
def test_a_write_is_not_reported_as_copied_to_a_node_that_is_down(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    write(cluster.nodes[0], 1, {"key": 0})
    leaders = {node_of(cluster, shards_of(cluster.nodes[0], db)[0]["leader"]) for db in (0, 1)}
    next(node for node in cluster.nodes if node not in leaders).kill()
    node = cluster.running()[0]
    commands = [("LEVEL", "ONE"), ("SET", "key", 1), ("WAIT", 2, 100)]
    assert call_in(node, 1, *commands)[2] < 2
    reply = call_in(node, 1, ("LEVEL", "ALL", "SET", "key", 2))
    assert "NOREPLICAS" in str(reply)


@pytest.mark.long
@pytest.mark.elections
def test_a_leader_outlives_a_pipeline_that_misses_the_level_all(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    stabilize(cluster)
    leader = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    next(node for node in cluster.nodes if node not in (leader, cluster.leader())).kill()
    with leader.connect() as client:
        assert client.pipeline([("SELECT", 1), ("SET", "key", "v" * 200), ("LEVEL", "ALL")]) == [b"OK"] * 3
        # The error takes the place of a longer reply.
        replies = client.pipeline([("GETSET", "key", "x"), ("INCR", "count")])
        assert [str(reply).split()[0] for reply in replies] == ["NOREPLICAS"] * 2
        assert "WRONGTYPE" in str(client.call("LPUSH", "key", "x"))
