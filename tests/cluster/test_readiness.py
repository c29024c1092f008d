"""`/health/ready` tells whether a member can serve commands, which needs a quorum."""

import pytest

from tests.harness import Http, wait_until
from tests.harness.catalog import change
from tests.harness.faults import flip_bit

pytestmark = pytest.mark.long


def health(node, path):
    return Http(node.admin_port, host=node.host).request("GET", f"/health/{path}")


def wait_for_status(nodes, status):
    wait_until(lambda: all(health(node, "ready").status == status for node in nodes), f"status {status}", timeout=20)


@pytest.mark.elections
def test_a_member_is_ready_only_with_a_quorum(start_cluster):
    cluster = start_cluster(size=2)
    for find_victim in (cluster.follower, cluster.leader):
        wait_for_status(cluster.nodes, 200)
        victim = find_victim()
        victim.kill()
        (survivor,) = cluster.running()
        wait_for_status([survivor], 503)
        assert b"no quorum" in health(survivor, "ready").body
        assert health(survivor, "ready?local").status == 200
        assert health(survivor, "live").status == 200
        victim.start()
    wait_for_status(cluster.nodes, 200)


@pytest.mark.elections
def test_a_new_member_is_ready_only_when_it_votes(start_cluster):
    """It stays a learner while it lacks a blob file, which only a stopped member has."""
    cluster = start_cluster(peers=True)
    change(cluster.leader(), "CONFIG", "SET", "shard-copies", 4)
    change(cluster.leader(), "CLUSTER", "BLOBCOPIES", "ALL")
    holder = cluster.follower()
    wait_until(lambda: holder.call("BLOB", "CREATE", "files") == b"OK", "the bucket exists")
    wait_until(lambda: holder.http().request("PUT", "/v1/blobs/files/one", b"x" * 200_000).status == 204, "a blob")
    wait_until(lambda: all(any(node.dir.glob("blobs/??/*")) for node in cluster.nodes), "all have the file")
    holder.kill()
    for node in cluster.running():
        flip_bit(next(node.dir.glob("blobs/??/*")), 100)
    new = cluster.create_node(*holder.flags, "--cluster-host 127.0.0.1")
    new.env = holder.env
    new.start()
    wait_until(lambda: b"joining" in health(new, "ready").body, "it has a leader, but does not vote")
    assert (health(new, "ready").status, health(new, "ready?local").status) == (503, 200)
    holder.start()
    wait_for_status([new], 200)
