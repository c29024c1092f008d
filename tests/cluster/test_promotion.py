"""CLUSTER FAILOVER makes the follower that receives it the leader."""

import pytest

from tests.harness.features import start_pending_cluster

pytestmark = pytest.mark.long


def test_failover_promotes_the_follower_that_was_asked(cluster):
    """Each connection is used twice, so it must still belong to its node after the first time."""
    connections = {node: node.connect() for node in cluster.nodes}
    first, second, third = cluster.nodes
    for node, *options in ([second], [third, "FORCE"], [first, "TAKEOVER"], [third], [second], [first]):
        cluster.term()
        if cluster.leader() is not node:
            assert connections[node].call("CLUSTER", "FAILOVER", *options) == b"OK"
            assert node.call("ROLE")[0] == b"master"


@pytest.mark.elections
def test_failover_works_with_a_password_and_a_renamed_command(start_cluster):
    cluster = start_cluster(size=2, password="secret")
    for node in cluster.nodes:
        node.flags += ["--rename-command", "cluster members-7f3a"]
        node.restart()
    cluster.wait_until_serving()
    follower = cluster.follower()
    assert follower.call("members-7f3a", "FAILOVER") == b"OK"
    assert follower.call("ROLE")[0] == b"master"


def test_failover_needs_the_permission_on_the_leader(start_cluster):
    cluster = start_pending_cluster(start_cluster, 2)
    leader, follower = cluster.leader(), cluster.follower()
    assert follower.call("ACL", "SETUSER", "operator", "on", ">secret", "+@all") == b"OK"
    assert leader.call("ACL", "SETUSER", "operator", "on", ">secret", "+@all", "-cluster") == b"OK"
    assert str(follower.connect("operator", "secret").call("CLUSTER", "FAILOVER")).startswith("NOPERM")
    assert cluster.leader() is leader
