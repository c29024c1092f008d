"""A queue is deleted together with its messages."""

import os
import threading

import pika
import pytest

from tests.amqp.support import consume, count, drain, publish, receive_until
from tests.harness import Background, Cluster, Refused, wait_until
from tests.harness.broker import Broker, open_channel

ROUND_COUNT = 100


def tear_last_record(broker, text):
    """Kills the server, and restarts it without the last record of the segment that has `text`."""
    broker.kill()
    segment = max(path for path in broker.dir.glob("journal/*.seg") if text in path.read_bytes())
    with segment.open("r+b") as file:
        file.seek(len(file.read().rstrip(b"\0")) - 1)
        file.write(b"\0")
    broker.start()


def test_a_torn_deletion_leaves_no_messages_without_their_queue(broker):
    with broker.channel() as channel:
        channel.queue_declare("q", durable=True)
        publish(channel, "q", 2)
        assert channel.queue_delete("q").method.message_count == 2
    tear_last_record(broker, b"queue:q")
    is_declared = b"queue:q" in broker.call("AMQP", "TOPOLOGY", "amqp:topology")
    assert (is_declared, broker.call("QLEN", "q")) in [(True, 2), (False, 0)]


@pytest.mark.parametrize("target", ["queue", "delayed exchange"])
def test_a_crash_after_a_commit_leaves_no_message_for_a_deleted_queue(broker, target):
    with broker.channel() as channel, broker.channel() as publisher:
        channel.queue_declare("q", durable=True)
        channel.queue_declare("other", durable=True)
        channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "direct"})
        publisher.tx_select()
        properties = pika.BasicProperties(headers={"x-delay": 600_000})
        publisher.basic_publish("" if target == "queue" else "later", "q", b"orphan", properties)
        publisher.basic_publish("", "other", b"committed")
        assert count(publisher, "other") == 0
        channel.queue_delete("q")
        channel.exchange_delete("later")
        publisher.tx_commit()
        assert count(channel, "other") == 1
    tear_last_record(broker, b"committed")
    assert broker.call("EXISTS", "q", "amqp:delayed:later") == 0
    with broker.channel() as channel:
        assert channel.queue_declare("q", durable=True).method.message_count == 0


@pytest.mark.long
@pytest.mark.parametrize("source", ["publish", "dead letter", "delay"])
def test_a_message_that_waits_to_be_stored_does_not_recreate_a_deleted_queue(start_server, source):
    """Only an orphaned key could be deleted a second time. A crash before that would leave it."""
    broker = start_server("--io-threads 4 --notify-keyspace-events Eg", kind=Broker)
    is_over = threading.Event()
    exchange, key = {"publish": ("amq.fanout", ""), "dead letter": ("", "dying"), "delay": ("later", "")}[source]

    def flood():
        with broker.channel() as channel:
            while not is_over.is_set():
                for _ in range(50):
                    channel.basic_publish(exchange, key, b"old", pika.BasicProperties(headers={"x-delay": 1}))
                count(channel, "dying")

    with broker.channel() as channel, broker.connect() as events:
        channel.queue_declare("dying", arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
        channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.exchange_bind("amq.fanout", "later")
        assert events.call("SUBSCRIBE", "__keyevent@0__:del", "end")[0] == events.read()[0] == b"subscribe"
        floods = [Background(flood) for _ in range(2)]
        try:
            for number in range(ROUND_COUNT):
                channel.queue_declare(f"q{number}")
                channel.queue_bind(f"q{number}", "amq.fanout")
                wait_until(lambda number=number: count(channel, f"q{number}"), "messages arrive")
                channel.queue_delete(f"q{number}")
                assert channel.queue_declare(f"q{number}").method.message_count == 0
        finally:
            is_over.set()
            for one in floods:
                one.result()
        assert [count(channel, f"q{number}") for number in range(ROUND_COUNT)] == [0] * ROUND_COUNT
        assert broker.call("PUBLISH", "end", "end") == 1
        deleted = [key for key in iter(lambda: events.read()[2], b"end") if key.startswith(b"q")]
        assert deleted == [b"q%d" % number for number in range(ROUND_COUNT)]


def test_a_commit_does_not_reach_a_later_queue_of_the_same_name(broker):
    with broker.channel() as channel, broker.channel() as publisher:
        channel.queue_declare("q")
        publisher.tx_select()
        publisher.basic_publish("", "q", b"old")
        assert count(publisher, "q") == 0
        channel.queue_delete("q")
        channel.queue_declare("q")
        publisher.basic_publish("", "q", b"new")
        publisher.tx_commit()
        assert drain(channel, "q") == [b"new"]


def test_a_declaration_keeps_the_jobs_that_were_added_after_a_deletion(broker):
    with broker.channel() as channel:
        channel.queue_declare("q")
        channel.queue_delete("q")
        assert broker.call("ADDJOB", "q", "job", 0).startswith(b"D-")
        assert channel.queue_declare("q").method.message_count == 1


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
