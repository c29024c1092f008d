"""After its start, a member is not ready until it has the log that was committed meanwhile."""

import contextlib
import os
import threading

import pytest

from tests.harness import LARDER, Http, wait_until
from tests.harness.releases import OLD, needs_old_release
from tests.harness.shards import detach, shards_of, spread, stabilize
from tests.harness.threads import Background
from tests.harness.throttle import Throttle

pytestmark = pytest.mark.long

# The follower listens on 127.0.0.1, but tells the other nodes this address.
LINK_HOST = "127.0.0.2"
FAST, SLOW = 1 << 30, 128 << 10
# The slow link takes over two minutes for these.
VALUE_COUNT, VALUE_BYTES = 200, 100_000


def probe(node, query=""):
    with contextlib.closing(Http(node.admin_port, host=node.host)) as client:
        return client.request("GET", f"/health/ready{query}")


@contextlib.contextmanager
def third_member(cluster):
    """Yields a new member of this release, and the link through which the others reach it."""
    first = cluster.nodes[0]
    secret = (first.dir / "CLUSTER-SECRET").read_text().strip()
    node = cluster.create_node(
        f"--join {first.host}:{first.cluster_port} --cluster-secret {secret} --cluster-host {LINK_HOST}"
    )
    node.program = LARDER
    with Throttle((LINK_HOST, node.cluster_port), (node.host, node.cluster_port), FAST) as link:
        node.start()
        cluster.wait_until_joined(node)
        yield node, link


def write_values(node, db=0):
    with node.connect() as client:
        assert client.call("SELECT", db) == b"OK"
        for number in range(VALUE_COUNT):
            assert client.call("SET", number, os.urandom(VALUE_BYTES)) == b"OK"


@contextlib.contextmanager
def load(node, db):
    done = threading.Event()

    def write():
        with node.connect() as client:
            assert client.call("SELECT", db) == b"OK"
            while not done.wait(0.01):
                assert isinstance(client.call("INCR", "counter"), int)

    writer = Background(write)
    try:
        yield
    finally:
        done.set()
    writer.result()


def start_behind(cluster, node, link, db):
    """Restarts `node` with a slow link and a gap in its log. Returns when it has a leader."""
    assert node.stop() == 0
    write_values(cluster.leader(), db)
    link.bytes_per_second = SLOW
    node.start()
    wait_until(lambda: node.info("replication")["master_link_status"] == "up", "it has a leader")


def assert_catching_up(node):
    reply = probe(node)
    assert (reply.status, reply.body.split(b":")[0]) == (503, b"catching up")
    assert probe(node, "?local").status == 200


@pytest.mark.parametrize("db", [0, 1], ids=["shard 0", "another shard"])
def test_the_probe_and_the_tool_wait_for_a_restarted_voter(start_cluster, db):
    cluster = start_cluster("--partitions 2", size=2)
    with third_member(cluster) as (node, link):
        if db:
            detach(cluster, db)
            stabilize(cluster)
        member = cluster.member_id(node)
        start_behind(cluster, node, link, db)
        leader = cluster.leader()
        with load(leader, db):
            early = leader.cli("wait", "--timeout", 5)
            assert (early.returncode, probe(node).status) == (1, 503), early
            assert_catching_up(node)
            wanted = f"member {member} is catching up"
            wait_until(lambda: wanted in leader.cli("moves").stdout, "the tool names the member")
            assert all(other.is_ready() for other in cluster.nodes if other is not node)
            link.bytes_per_second = FAST
            assert (done := leader.cli("wait", "--timeout", 60)).returncode == 0, done
            assert node.is_ready()
        journal = node.dir / ("shards/0001/journal" if db else "journal")
        stored = sum(len(path.read_bytes().rstrip(b"\0")) for path in journal.glob("*.seg"))
        assert VALUE_COUNT * VALUE_BYTES < stored


def test_no_shard_is_handed_to_a_voter_that_is_catching_up(start_cluster):
    """Writes would wait until each attempt has timed out."""
    cluster = start_cluster("--partitions 4", size=2)
    with third_member(cluster) as (node, link):
        spread(cluster, 1, 4)
        others = [other for other in stabilize(cluster).nodes if other is not node]
        member = cluster.member_id(node)

        def transfer_count():
            return sum(other.log().count("transferring leadership; waiting") for other in others)

        assert node.stop() == 0
        write_values(cluster.leader(), 1)
        link.bytes_per_second, before = SLOW, transfer_count()
        node.start()
        leader = cluster.leader()
        wait_until(lambda: any(shard["activity"] for shard in shards_of(leader, 1)), "the leaders are to be balanced")
        assert leader.cli("wait", "--timeout", 3).returncode == 1
        assert transfer_count() == before
        link.bytes_per_second = FAST
        wait_until(lambda: member in [shard["leader"] for shard in shards_of(leader, 1)], "it leads a shard")


def test_a_voter_that_falls_behind_later_stays_ready(start_cluster):
    cluster = start_cluster(size=2)
    with third_member(cluster) as (node, link):
        node.restart()
        link.bytes_per_second = SLOW
        leader = cluster.leader()
        write_values(leader)
        assert leader.members()[cluster.member_id(node)][b"entries-behind"] > 0
        assert node.is_ready()


@needs_old_release
def test_a_voter_catches_up_with_a_leader_of_the_previous_release(start_cluster):
    cluster = start_cluster(size=2, program=OLD)
    with third_member(cluster) as (node, link):
        # An idle leader sends only heartbeats.
        node.restart()
        start_behind(cluster, node, link, 0)
        leader, member = cluster.leader(), cluster.member_id(node)
        behind = leader.members()[member][b"entries-behind"]
        assert_catching_up(node)
        wait_until(lambda: leader.members()[member][b"entries-behind"] < behind - 2, "some entries arrive")
        assert_catching_up(node)
        link.bytes_per_second = FAST
        wait_until(node.is_ready, "it has caught up")


@pytest.mark.netns
@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")
def test_a_voter_with_a_full_disk_is_ready_without_the_log(start_cluster):
    cluster = start_cluster("--segment-bytes 1mb --partitions 2 --admin-bind 0.0.0.0", disk_bytes=96 << 20)
    leader, node = cluster.leader(), cluster.follower()
    member = cluster.member_id(node)
    assert node.stop() == 0
    write_values(leader)
    node.disk.fill()
    node.start()
    wait_until(node.is_ready, "it is ready")
    assert leader.members()[member][b"entries-behind"] > 0


def test_a_replica_that_cannot_be_opened_does_not_keep_its_node_unready(cluster):
    detach(cluster, 1)
    node = stabilize(cluster).follower()
    assert node.stop() == 0
    (lock,) = node.dir.glob("shards/*/LOCK")
    lock.unlink()
    lock.mkdir()
    node.start()
    wait_until(lambda: "cannot open or delete a replica" in node.log(), "the node fails to open it")
    wait_until(lambda: probe(node).status == 200, "the node is ready", timeout=20)
