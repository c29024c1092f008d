"""What a sharded cluster still does while nodes or disks fail."""

import contextlib
import functools

import pytest

from tests.harness.cluster import Cluster
from tests.harness.http import Http
from tests.harness.shards import detach, groups, key_in, node_of, shards_of, spread, wait_until_settled
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long


def replies(node, *commands):
    with node.connect() as client:
        return client.pipeline(commands)


def status_of(port, path):
    with contextlib.closing(Http(port)) as client:
        return client.request("GET", path).status


def members_of(shard):
    return frozenset(replica["member"] for replica in shard["replicas"])


@pytest.mark.elections
def test_waits_count_the_copies_wherever_the_leaders_are(start_cluster):
    cluster = start_cluster("--partitions 4")
    spread(cluster, 1, 2)
    detach(cluster, 2)
    for node in cluster.nodes:
        for db in (0, 1, 2):
            commands = [("SELECT", db), ("WAIT", 2, 0), ("MSET", "a", 1, "b", 2), ("WAIT", 2, 0), ("WAITAOF", 1, 2, 0)]
            expected = [b"OK", 2, b"OK", 2, [1, 2], 2]
            ask = functools.partial(replies, node, *commands, ("WAIT", 3, 10))
            wait_until(lambda ask=ask, expected=expected: ask() == expected, "the copies are counted", timeout=20)

    main = cluster.leader()
    with main.connect() as client:
        number = client.pipeline([("SELECT", 1), ("CLIENT", "ID")])[1]
        client.send(b"WAIT 3 0\r\n")
        wait_until(lambda: main.call("CLIENT", "UNBLOCK", number) == 1, "the client is unblocked")
        assert client.read() == 2

    # A write at level ONE may be lost with its leader, so no other leader confirms it.
    db, shard = next(
        (db, shard) for db in (1, 2) for shard in shards_of(main, db) if node_of(cluster, shard["leader"]) is not main
    )
    with main.connect() as unsafe, main.connect() as safe, main.connect() as confirmed:
        for client, level in ((unsafe, "ONE"), (safe, "QUORUM"), (confirmed, "ONE")):
            assert set(client.pipeline([("SELECT", db), ("LEVEL", level), ("SET", key_in(shard), 1)])) == {b"OK"}
        assert confirmed.call("WAIT", 2, 0) == 2
        node_of(cluster, shard["leader"]).kill()
        assert safe.call("WAIT", 1, 0) == confirmed.call("WAIT", 1, 0) == 1
        with pytest.raises(ConnectionError):
            unsafe.call("WAIT", 1, 0)


@pytest.mark.elections
def test_six_nodes_form_two_cells_that_fail_separately(start_cluster):
    cluster = start_cluster("--partitions 4", s3=True)
    spread(cluster, 1, 4)
    for _ in range(3):
        cluster.add()
    wait_until(lambda: any(6 in members_of(one) for one in shards_of(cluster.leader(), 1)), "node 6 has a replica")
    shards = wait_until_settled(cluster)["shards"]
    assert sorted(sorted(members_of(shard)) for shard in shards) == [[1, 2, 3]] * 3 + [[4, 5, 6]] * 2
    node = cluster.nodes[-1]
    for command in ("status", "shards"):
        assert "every shard tolerates now: 1. Distinct replica sets: 2." in node.cli(command).stdout

    near, far = (next(key_in(shard) for shard in shards[1:] if member in members_of(shard)) for member in (6, 1))
    cluster.nodes[3].kill()
    commands = [("SELECT", 1), ("SET", far, 1), ("WAIT", 2, 0), ("SET", near, 1), ("SELECT", 0), ("WAIT", 2, 100)]
    wait_until(lambda: replies(node, *commands)[2::3] == [2, 1], "WAIT covers exactly the shards with writes")
    # The write in database 0 forwards the connection to the leader of shard 0.
    commands = [("SELECT", 1), ("SET", near, 1), ("SELECT", 0), ("SET", "key", 1), ("WAIT", 2, 100)]
    for one in cluster.nodes[:3]:
        wait_until(lambda one=one: replies(one, *commands) == [b"OK"] * 4 + [1], "WAIT covers the earlier write")

    for lost in cluster.nodes[:2]:
        lost.kill()
    wait_until(lambda: status_of(node.s3_port, "/minio/health/cluster") == 503, "blobs are unavailable")
    wait_until(lambda: groups(node)["tolerated-failures"] == 0, "no further failure is tolerated")
    wait_until(lambda: replies(node, ("SELECT", 1), ("SET", near, 2), ("WAIT", 1, 0))[2] == 1, "the other cell serves")
    assert [status_of(one.admin_port, "/health/ready") for one in cluster.running()] == [200] * 3
    cluster.nodes[4].kill()
    wait_until(lambda: status_of(node.admin_port, "/health/ready") == 503, "no shard serves")


@pytest.mark.netns
@pytest.mark.slow
def test_a_node_with_a_full_disk_gets_no_leadership():
    with Cluster("--partitions 4 --segment-bytes 1mb", disk_bytes=1 << 30, elections=True) as cluster:
        spread(cluster, 1, 4)
        node, full = cluster.leader(), cluster.follower()
        if full.disk is None:
            pytest.skip("this needs loop devices")
        number = cluster.member_id(full)

        def led():
            return [shard for shard in shards_of(node, 1) if shard["leader"] == number]

        def has_given_up():
            replies(node, ("SELECT", 1), *(("SET", key_in(shard), bytes(20_000)) for shard in led()))
            return not led()

        assert led()
        offset = len(node.log())
        full.disk.fill()
        wait_until(has_given_up, "the node leads no shard")
        wait_until_settled(cluster, timeout=20)
        assert not led()
        assert f"transferring leadership to node {number}" not in node.log()[offset:]
        cluster.heal()
        wait_until(led, "it leads again")
