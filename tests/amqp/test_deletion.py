"""A queue is deleted together with its messages."""

import os

import pytest

from tests.amqp.support import consume, publish, receive_until
from tests.harness import Cluster, Refused, wait_until
from tests.harness.broker import open_channel


def test_a_torn_deletion_leaves_no_messages_without_their_queue(broker):
    with broker.channel() as channel:
        channel.queue_declare("q", durable=True)
        publish(channel, "q", 2)
        assert channel.queue_delete("q").method.message_count == 2
    broker.kill()
    segment = max(path for path in broker.dir.glob("journal/*.seg") if b"queue:q" in path.read_bytes())
    with segment.open("r+b") as file:
        file.seek(len(file.read().rstrip(b"\0")) - 1)
        file.write(b"\0")
    broker.start()
    is_declared = b"queue:q" in broker.call("AMQP", "TOPOLOGY", "amqp:topology")
    assert (is_declared, broker.call("QLEN", "q")) in [(True, 2), (False, 0)]


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("maxmemory", [0, 1])
def test_a_queue_can_be_deleted_on_a_full_disk_and_at_the_memory_limit(maxmemory):
    with Cluster(size=1, amqp=True, elections=True) as cluster, open_channel(cluster.leader()) as channel:
        (node,) = cluster.nodes
        if node.disk is None:
            pytest.skip("loop devices are not available")
        channel.confirm_delivery()
        channel.queue_declare("q")
        publish(channel, "q", 20)
        assert node.call("SET", "lasting", 1) == b"OK"
        node.disk.fill()
        with node.connect() as connection:
            for size in 1 << 19, 1 << 14, 1 << 8, 1:
                while not isinstance(connection.call("SET", "ballast", os.urandom(size)), Refused):
                    pass
            # Transactions may use up half of the journal's reserve.
            spend = [("MULTI",), ("EXPIRE", "lasting", 1_000_000), ("EXEC",)]
            assert any(isinstance(connection.pipeline(spend * 200)[-1], Refused) for _ in range(5000))
        assert node.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", maxmemory) == b"OK"
        assert channel.queue_delete("q").method.message_count == 20
        assert node.call("EXISTS", "q") == 0


@pytest.mark.long
@pytest.mark.netns
def test_the_last_write_that_fits_deletes_the_messages_too():
    """The journal has room for a command with the name of the queue twice, but not for another one with it once."""
    queue, keys = "q" * 250, [f"{number:050}" for number in range(5000)]
    with Cluster("--segment-bytes 1mb", size=1, amqp=True) as cluster, open_channel(cluster.leader()) as channel:
        (node,) = cluster.nodes
        if node.disk is None:
            pytest.skip("loop devices are not available")
        channel.confirm_delivery()
        channel.queue_declare(queue)
        publish(channel, queue, 20)
        with node.connect() as connection:
            assert set(connection.pipeline([("SET", key, 1) for key in keys])) == {b"OK"}
            node.disk.fill()
            for size in 1 << 19, 1 << 14, 1 << 8, 1:
                while not isinstance(connection.call("SET", "ballast", os.urandom(size)), Refused):
                    pass
            while not isinstance(connection.call("DEL", "x" * 700), Refused):
                assert connection.call("DEL", keys.pop()) == 1
        assert channel.queue_delete(queue).method.message_count == 20
        assert isinstance(node.call("DEL", queue), Refused)
        node.disk.repair()
        wait_until(lambda: node.call("SET", "room", 1) == b"OK", "the node takes writes again")
        assert channel.queue_declare(queue).method.message_count == 0


@pytest.mark.long
@pytest.mark.netns
def test_a_consumer_outlasts_a_failover_although_its_queue_could_not_be_marked_as_used():
    with Cluster(amqp=True, elections=True) as cluster, open_channel(cluster.follower()) as channel:
        if cluster.leader().disk is None:
            pytest.skip("loop devices are not available")
        channel.queue_declare("brief", auto_delete=True)
        for node in cluster.nodes:
            node.disk.fill()
        with cluster.follower().connect() as connection:
            for size in 1 << 19, 1 << 14, 1 << 8, 1:
                while not isinstance(connection.call("SET", "ballast", os.urandom(size)), Refused):
                    pass
        received = consume(channel, "brief")
        for node in cluster.nodes:
            node.disk.repair()
        cluster.make_leader(cluster.follower())
        wait_until(lambda: cluster.leader().call("SET", "room", 1) == b"OK", "the leader has found the free space")
        publish(channel, "brief", 1)
        receive_until(channel, lambda: received)
