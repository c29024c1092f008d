"""AMQP clients are served alike by every node of a cluster, and lose what they hold when their node fails."""

import contextlib

import pytest
from pika.exceptions import AMQPConnectionError, ConnectionClosedByBroker

from tests.amqp.support import consume, count, drain, get, publish, receive_until
from tests.harness import Cluster, amqp, wait_until
from tests.harness.broker import open_channel
from tests.harness.shards import TRANSIENT, detach, node_of, shards_of, wait_until_settled

pytestmark = pytest.mark.long

DETACHED = 3


@pytest.fixture(scope="module")
def cluster():
    with Cluster("--partitions 4", amqp=True) as cluster:
        yield cluster


@contextlib.contextmanager
def configured(node, name, value):
    before = node.call("CONFIG", "GET", name)[1]
    with contextlib.closing(node.connect()) as client:
        assert client.call("CONFIG", "SET", name, value) == b"OK"
        try:
            yield
        finally:
            assert client.call("CONFIG", "SET", name, before) == b"OK"


def test_the_leader_shows_the_address_and_the_traffic_of_a_consumer(cluster):
    leader = cluster.leader()
    for node in (leader, cluster.follower()):
        queue = f"shown-{node.port}"
        job = leader.call("ADDJOB", queue, bytes(100_000), 0)
        with contextlib.closing(amqp.Wire(node.amqp_port)) as wire:
            wire.declare(queue)
            wire.consume(queue)
            wire.wait(amqp.DELIVER)
            address = "{}:{}".format(*wire.socket.getsockname())
            shown = leader.call("SHOW", job)
            assert shown[shown.index(b"worker") + 1].decode() == address
            wire.declare(queue)
            [line] = [
                line for line in leader.call("CLIENT", "LIST").decode().splitlines() if f" addr={address} " in line
            ]
            assert 100_000 < int(dict(field.split("=") for field in line.split())["tot-net-out"]) < 110_000


def test_a_message_needs_as_much_memory_on_the_leader_as_on_a_single_node(cluster):
    """That is four times its size."""
    body = bytes(3600 << 10)
    with configured(cluster.leader(), "maxmemory-clients", "16mb"), open_channel(cluster.leader()) as channel:
        channel.queue_declare("large")
        channel.basic_publish("", "large", body)
        assert drain(channel, "large") == [body]


def test_a_follower_counts_what_it_remembers_of_unacknowledged_messages(cluster):
    node, message_count = cluster.follower(), 2000

    def used_bytes():
        return int(node.info("memory")["mem_clients_normal"])

    with open_channel(node) as channel:
        channel.queue_declare("held")
        publish(channel, "held", message_count)
        before = used_bytes()
        deliveries = consume(channel, "held")
        receive_until(channel, lambda: len(deliveries) == message_count)
        wait_until(lambda: before + 80 * message_count < used_bytes(), "the deliveries are counted")
        channel.basic_ack(0, multiple=True)
        wait_until(lambda: used_bytes() < before + 40 * message_count, "they are released")


@pytest.mark.elections
def test_a_follower_without_memory_for_a_message_passes_it_on(cluster):
    leader, node = cluster.leader(), cluster.follower()
    with configured(node, "maxmemory-clients", "2mb"), open_channel(node) as channel:
        channel.queue_declare("passed")
        channel.basic_publish("", "passed", bytes(4 << 20))
        cluster.make_leader(next(other for other in cluster.nodes if other not in (leader, node)))
        transaction = channel.connection.channel()
        transaction.tx_select()
        transaction.basic_publish("", "passed", bytes(4 << 20))
        assert count(channel, "passed") == 1
        cluster.make_leader(leader)
        with pytest.raises(ConnectionClosedByBroker, match="had no memory for a message"):
            transaction.tx_commit()


def test_a_full_leader_refuses_the_client_of_a_follower(cluster):
    node = cluster.follower()
    refused = pytest.raises(AMQPConnectionError, match="max number of clients")
    with configured(cluster.leader(), "maxclients", 1), refused, open_channel(node):
        pass


@pytest.mark.elections
def test_transient_queues_and_exchanges_end_only_with_a_restart_of_all_nodes(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    detach(cluster, DETACHED)
    wait_until_settled(cluster)
    for db in (0, DETACHED):
        with open_channel(cluster.leader(), str(db)) as channel:
            channel.queue_declare("durable", durable=True)
            channel.queue_declare("transient")
            channel.exchange_declare("transient")

    def declared(db):
        with open_channel(cluster.leader(), str(db)), contextlib.closing(cluster.leader().connect()) as client:
            client.call("SELECT", db)
            return sorted(client.call("AMQP", "TOPOLOGY", "amqp:topology")[::2])

    def all_declared():
        return wait_until(
            lambda: [declared(0), declared(DETACHED)], "the hosts open", ignore=(*TRANSIENT, AMQPConnectionError)
        )

    for node in cluster.nodes:
        node.restart(kill=True)
        wait_until_settled(cluster)
    # Only a follower stays.
    survivor = cluster.follower()
    for node in cluster.nodes:
        if node is not survivor:
            node.kill()
    cluster.heal()
    assert all_declared() == 2 * [[b"exchange:transient", b"queue:durable", b"queue:transient"]]
    for node in cluster.nodes:
        node.kill()
    cluster.heal()
    assert all_declared() == 2 * [[b"queue:durable"]]


@pytest.mark.elections
def test_a_durable_auto_delete_queue_ends_with_its_consumer_when_all_nodes_are_killed(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    with open_channel(cluster.follower()) as channel:
        for queue in ("consumed", "unused"):
            channel.queue_declare(queue, durable=True, auto_delete=True)
            publish(channel, queue, 2)
        received = consume(channel, "consumed")
        receive_until(channel, lambda: received)
        # No node may notice the end of another one.
        for node in cluster.nodes:
            node.pause()
        for node in cluster.nodes:
            node.kill()
    cluster.heal()
    cluster.wait_until_serving()
    with open_channel(cluster.leader()) as channel:
        assert count(channel, "unused") == 2
        assert cluster.leader().call("AMQP", "TOPOLOGY", "amqp:topology")[::2] == [b"queue:unused"]
        assert cluster.leader().call("EXISTS", "consumed") == 0


@pytest.mark.elections
def test_transient_queues_stay_while_the_only_node_that_has_not_restarted_hangs(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    *restarted, hanging = cluster.nodes
    with open_channel(hanging) as channel:
        channel.queue_declare("transient")
    hanging.pause()
    for node in restarted:
        node.kill()
    for node in restarted:
        node.start()
    with open_channel(cluster.leader()) as channel:
        assert count(channel, "transient") == 0


@pytest.mark.elections
@pytest.mark.serial
@pytest.mark.parametrize("db", [0, DETACHED])
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("fault", ["kill", "pause", pytest.param("unplug", marks=pytest.mark.netns)])
def test_the_messages_of_a_vanished_node_are_requeued_in_time(fault, role, db):
    """A killed node gets no grace period, which would last 7 seconds."""
    with Cluster("--partitions 4", amqp=True, elections=True) as cluster:
        leader = cluster.leader()
        if db:
            detach(cluster, db)
            wait_until_settled(cluster)
            leader = node_of(cluster, shards_of(cluster.leader(), db)[0]["leader"])
        follower, survivor = (node for node in cluster.nodes if node is not leader)
        victim = leader if role == "leader" else follower
        with open_channel(survivor, str(db)) as channel, open_channel(victim, str(db)) as doomed:
            channel.queue_declare("work", arguments={"x-single-active-consumer": True})
            doomed.queue_declare("own", exclusive=True)
            sent = publish(channel, "work", 3)
            get(doomed, "work")
            doomed.basic_qos(prefetch_count=1)
            held = consume(doomed, "work")
            receive_until(doomed, lambda: held)
            inherited = consume(channel, "work")
            {"kill": victim.kill, "pause": victim.pause, "unplug": lambda: cluster.unplug(victim)}[fault]()
            try:
                wait_until(
                    lambda: channel.connection.process_data_events(0) or len(inherited) == len(sent),
                    "the messages are requeued",
                    timeout={"leader": 7, "follower": 5}[role] if fault == "kill" else 15,
                )
                assert [delivery.body for delivery in inherited] == sent
                channel.queue_declare("own", exclusive=True)
            finally:
                cluster.heal()
