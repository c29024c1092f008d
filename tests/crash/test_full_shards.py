"""A transaction across shards is decided only if its record fits the disks. So reads never wait for that record."""

import os

import pytest

from tests.crash.test_disk_faults import DISK_BYTES, FLAGS, RESUME_SECONDS, fill_followers, leave_free, needs_disk
from tests.harness import wait_until
from tests.harness.files import undisturbed
from tests.harness.resp import encode
from tests.harness.shards import key_in, node_of, shards_of, spread, stabilize
from tests.shards.test_abandoned import is_dropped, replies_of, send_and_close

pytestmark = [pytest.mark.long, needs_disk, pytest.mark.netns]

# It has no keys, so it runs in the step that decides, after the other shard has prepared.
DELAY = "redis.log(redis.LOG_WARNING, 'deciding') local begun = os.clock() while os.clock() < begun + 2 do end"


class Shards:
    """Two shards. The first decides each transaction, and the second, which `leader` leads, prepares it."""

    def __init__(self, start_cluster, size, disk_bytes=DISK_BYTES):
        self.cluster = start_cluster(FLAGS, disk_bytes=disk_bytes, size=size)
        spread(self.cluster, 0, 2)
        first, self.second = sorted(shards_of(stabilize(self.cluster).leader(), 0), key=lambda shard: shard["shard"])
        self.first, self.leader = first, node_of(self.cluster, self.second["leader"])
        self.followers = set(self.cluster.nodes) - {self.leader}
        self.other = key_in(self.second, "other")
        assert self.leader.call("SET", self.other, "old") == b"OK"

    def has_spare_segment(self, node):
        (journal,) = node.dir.glob(f"shards/*{self.second['shard']}/journal")
        return undisturbed(lambda: max(journal.glob("*.seg")).read_bytes())[64:] == bytes((1 << 20) - 64)

    def keys(self, prefix="key"):
        return key_in(self.first, prefix), key_in(self.second, prefix)

    def prepare(self, client, *commands):
        """Begins a transaction, and returns shortly before its decision."""
        client.pipeline([("MULTI",), *commands, ("EVAL", DELAY, 0)])
        client.send(encode("EXEC"))
        wait_until(lambda: any("deciding" in node.log() for node in self.cluster.nodes), "the transaction is prepared")

    def assert_reads_and_deletes_work(self):
        assert {node.call("GET", self.other) for node in self.cluster.nodes} == {b"old"}
        assert self.leader.call("DEL", self.other) == 1


@pytest.mark.serial
@pytest.mark.parametrize("size", [1, 3])
def test_a_transaction_aborts_if_only_its_intent_fits(start_cluster, size):
    """An attempt that outlasts its lease of two seconds is repeated, and the disks have no room for a second intent."""
    shards, value = Shards(start_cluster, size), os.urandom(12 << 20)
    (small, large), leader = shards.keys(), shards.leader
    for node in shards.followers or {leader}:
        leave_free(node, 18 << 20)
    assert "no space left" in str(leader.call("MSET", small, 1, large, value))
    assert leader.call("EXISTS", small, large) == 0
    shards.assert_reads_and_deletes_work()
    for node in shards.cluster.nodes:
        node.disk.repair()
    wait_until(lambda: leader.call("MSET", small, 1, large, value) == b"OK", "writes resume", timeout=RESUME_SECONDS)


def test_one_follower_with_space_is_enough(start_cluster):
    shards, value = Shards(start_cluster, 3), os.urandom(12 << 20)
    small, large = shards.keys()
    leave_free(shards.followers.pop(), 18 << 20)
    assert shards.leader.call("MSET", small, 1, large, value) == b"OK"
    assert shards.leader.call("GET", large) == value


@pytest.mark.serial
def test_other_writes_leave_the_room_of_a_prepared_transaction(start_cluster):
    shards = Shards(start_cluster, 3)
    (marker, prepared), leader, later = shards.keys(), shards.leader, key_in(shards.second, "later")
    for key in (prepared, later):
        assert leader.call("ZADD", key, *(word for rank in range(601) for word in (rank, os.urandom(1000)))) == 601
    wait_until(lambda: all(map(shards.has_spare_segment, shards.cluster.nodes)), "each replica has room for 1 MiB")
    fill_followers(shards.cluster, leader, key_in(shards.second, "probe"))
    with leader.connect() as client, leader.connect() as other:
        # The intent is small, but the record has the removed members.
        shards.prepare(client, ("DEL", marker), ("ZREMRANGEBYRANK", prepared, 1, -1))
        assert "no space left" in str(other.pipeline([("MULTI",), ("ZREMRANGEBYRANK", later, 1, -1), ("EXEC",)]))
        assert client.read() == [0, 600, None]
    shards.assert_reads_and_deletes_work()


@pytest.mark.serial
@pytest.mark.elections
def test_a_decided_transaction_waits_alone_if_the_disks_fill_up(start_cluster):
    # With this much free space, nothing is allocated ahead. The value exceeds what a checkpoint can free.
    shards, value = Shards(start_cluster, 3, disk_bytes=5 << 30), os.urandom(16 << 20)
    (small, source), leader = shards.keys(), shards.leader
    copy = "{" + source + "}copy"
    assert leader.call("SET", source, value) == b"OK"
    with leader.connect() as client:
        shards.prepare(client, ("SET", small, 1), ("BITOP", "OR", copy, source))
        for node in shards.followers:
            node.disk.fill()
        wait_until(lambda: "waits for disk space" in leader.log(), "the leader says why the key is locked")
        (reply,) = replies_of(send_and_close(leader, ("DEL", source)))
        assert is_dropped(reply)
    shards.cluster.allow_elections()
    leader.kill()
    wait_until(lambda: any("waits for disk space" in node.log() for node in shards.followers), "the next leader waits")
    survivor = next(iter(shards.followers))
    assert (survivor.call("GET", shards.other), survivor.call("DEL", shards.other)) == (b"old", 1)
    for node in shards.cluster.nodes:
        node.disk.repair()
    wait_until(lambda: survivor.call("MGET", small, source, copy) == [b"1", value, value], timeout=RESUME_SECONDS)
