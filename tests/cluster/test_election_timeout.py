"""`cluster-election-timeout` applies to all members and shards. Leases are tested in crates/replication/tests."""

import time

import pytest

from tests.harness import encode
from tests.harness.health import wait_for_finding
from tests.harness.shards import detach, node_of, shards_of
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long

SETTING = "cluster-election-timeout"


@pytest.mark.elections
def test_a_change_reaches_every_shard_and_survives_a_restart(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    assert "between 300 and 10000" in str(cluster.leader().call("CONFIG", "SET", SETTING, 0))
    assert cluster.follower().call("CONFIG", "SET", SETTING, 3500) == b"OK"
    leader = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    cluster.make_leader(leader)
    others = [node for node in cluster.nodes if node is not leader]
    others[0].restart()
    cluster.term()
    assert [node.call("CONFIG", "GET", SETTING)[1] for node in cluster.nodes] == [b"3500"] * 3

    def election_count():
        return sum(node.log().count("this node is now the leader") for node in others)

    before, begun = election_count(), time.monotonic()
    leader.kill()
    wait_until(lambda: election_count() > before, "a shard has a new leader")
    assert time.monotonic() - begun > 2.5
    wait_until(lambda: election_count() >= before + 2, "both shards have one")


@pytest.mark.elections
def test_a_request_that_waits_for_a_long_election_is_reported(start_cluster):
    cluster = start_cluster()
    survivor = cluster.follower()
    assert survivor.call("CONFIG", "SET", SETTING, 10000) == b"OK"
    for node in cluster.nodes:
        if node is not survivor:
            node.kill()
    with survivor.connect() as client:
        client.send(encode("SET", "key", "value"))
        wait_for_finding(survivor, "requests-hanging")
