"""`/health/ready` tells whether a member can serve commands, which needs a quorum."""

from tests.harness import Http, wait_until


def health(node, path):
    return Http(node.admin_port, host=node.host).request("GET", f"/health/{path}")


def wait_for_status(nodes, status):
    wait_until(lambda: all(health(node, "ready").status == status for node in nodes), f"status {status}", timeout=20)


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
