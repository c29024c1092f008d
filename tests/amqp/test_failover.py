"""An AMQP connection stays open while its node runs and reaches a majority. No client here reconnects."""

import concurrent.futures
import contextlib
import select
import socket
import struct
import threading
import uuid

import pika
import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, ConnectionClosedByBroker

from tests.amqp.support import DLK, DLX, consume, count, drain, get, manage, publish, receive_until
from tests.amqp.test_applications import Celery
from tests.harness import Cluster, amqp, wait_until
from tests.harness.broker import open_channel
from tests.harness.catalog import accepts, change
from tests.harness.features import start_pending_cluster
from tests.harness.shards import detach, node_of, shards_of, wait_until_settled
from tests.harness.threads import Background

pytestmark = pytest.mark.elections

REPLY_TO = "amq.rabbitmq.reply-to"
SINGLE_ACTIVE = {"x-single-active-consumer": True}
CONFIRM_SELECT, CONFIRM_SELECT_OK, ACK, NACK = (85, 10), (85, 11), (60, 80), (60, 120)
TX_SELECT, TX_SELECT_OK, TX_COMMIT, TX_COMMIT_OK = (90, 10), (90, 11), (90, 20), (90, 21)
PURGE, PURGE_OK, DELETE, DELETE_OK = (50, 30), (50, 31), (50, 40), (50, 41)
BIND, BIND_OK, UNBIND, UNBIND_OK = (50, 20), (50, 21), (50, 50), (50, 51)
EXCHANGE_DECLARE, EXCHANGE_DECLARE_OK, EXCHANGE_DELETE, EXCHANGE_DELETE_OK = (40, 10), (40, 11), (40, 20), (40, 21)
CANCEL, CANCEL_OK = (60, 30), (60, 31)


@pytest.fixture(scope="module")
def shared():
    with Cluster("--partitions 4", amqp=True, ports=["amqp-http"], elections=True) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    shared.heal()
    shared.term()
    return shared


def others(cluster, node):
    return [other for other in cluster.nodes if other is not node]


def transfer(cluster):
    cluster.make_leader(cluster.follower())


def declare(channel, **options):
    """Declares a queue with a new name, and returns that."""
    return channel.queue_declare(uuid.uuid4().hex, **options).method.queue


def bodies(deliveries):
    return [delivery.body for delivery in deliveries]


def response(wire):
    """Returns the next method and its arguments."""
    payload = wire.frame()[2]
    return struct.unpack_from(">HH", payload), payload[4:]


class Traffic:
    """A client that sends numbers to itself. Each must arrive once, in order, and not as a redelivery."""

    MODES = ("confirm", "transaction", "auto_ack", "get")

    def __init__(self, node, vhost, mode):
        self.mode = mode
        self.sent = self.received = 0
        self.stopping = threading.Event()
        self.thread = Background(self.run, pika.ConnectionParameters(node.host, node.amqp_port, vhost))

    def on_message(self, channel, method, _properties, body):
        assert (int(body), method.redelivered, method.delivery_tag) == (self.received, False, self.received + 1)
        self.received += 1
        if self.mode != "auto_ack":
            channel.basic_ack(method.delivery_tag)

    def run(self, parameters):
        with pika.BlockingConnection(parameters) as connection:
            channel = connection.channel()
            queue = declare(channel, exclusive=True)
            if self.mode == "confirm":
                channel.confirm_delivery()
                channel.basic_qos(prefetch_count=2)
            elif self.mode == "transaction":
                channel.tx_select()
            if self.mode != "get":
                channel.basic_consume(queue, self.on_message, auto_ack=self.mode == "auto_ack")
            while not self.stopping.is_set():
                self.send_and_receive(channel, queue)
            if self.mode == "transaction":
                channel.tx_commit()
            # This requeues a message whose acknowledgement was lost.
            channel.close()
            assert count(connection.channel(), queue) == 0

    def send_and_receive(self, channel, queue):
        for _ in range(5):
            channel.basic_publish("", queue, b"%d" % self.sent)
            self.sent += 1
        if self.mode == "transaction":
            channel.tx_commit()
        while self.received < self.sent:
            if self.mode == "get":
                self.on_message(channel, *channel.basic_get(queue))
            else:
                channel.connection.process_data_events(1)


@contextlib.contextmanager
def traffic(nodes, vhost="/"):
    """Runs each kind of client on these nodes. Yields a function that waits until all have made progress."""
    clients = [Traffic(node, vhost, mode) for node in nodes for mode in Traffic.MODES]

    def wait_for_progress():
        goals = {client: client.received + 15 for client in clients}
        wait_until(lambda: all(not one.thread.done() and goals[one] <= one.received for one in clients), "progress")

    try:
        wait_for_progress()
        yield wait_for_progress
        wait_for_progress()
    finally:
        for client in clients:
            client.stopping.set()
    for client in clients:
        client.thread.result(60)


@pytest.mark.long
def test_traffic_on_every_node_survives_transfers_in_a_row(cluster):
    with traffic(cluster.nodes) as wait_for_progress:
        for _ in range(3):
            transfer(cluster)
            transfer(cluster)
            wait_for_progress()


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "stop"])
def test_traffic_survives_the_end_of_the_leader(cluster, fault):
    leader = cluster.leader()
    with traffic(others(cluster, leader)):
        getattr(leader, fault)()


@pytest.mark.long
def test_traffic_on_every_node_survives_a_frozen_leader(cluster):
    with traffic(cluster.nodes):
        leader = cluster.leader()
        leader.pause()
        cluster.leader()
        leader.resume()


@pytest.mark.long
def test_traffic_on_every_node_survives_when_its_database_is_detached(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    for db in range(1, 5):
        with traffic(cluster.nodes, str(db)):
            detach(cluster, db)


@pytest.mark.long
def test_traffic_survives_in_a_detached_database(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    detach(cluster, 3)
    wait_until_settled(cluster)
    leader = node_of(cluster, shards_of(cluster.leader(), 3)[0]["leader"])
    with traffic(others(cluster, leader), "3"):
        leader.kill()


@pytest.mark.long
@pytest.mark.netns
def test_traffic_survives_a_partition_and_a_broken_link():
    with Cluster("--partitions 4", amqp=True, elections=True) as cluster, traffic(cluster.nodes) as wait_for_progress:
        leader = cluster.leader()
        for other in others(cluster, leader):
            cluster.block(other, leader)
            cluster.block(leader, other)
        wait_until(lambda: cluster.last_leader() is not leader, "another node leads")
        cluster.heal()
        wait_for_progress()
        cluster.term()
        cluster.block(cluster.leader(), cluster.follower())


@pytest.mark.long
@pytest.mark.netns
def test_a_connection_continues_if_only_its_link_loses_all_packets():
    with Cluster("--partitions 4", amqp=True) as cluster:
        leader, node = cluster.leader(), cluster.follower()
        with open_channel(node) as other:
            queue = declare(other)
            before = cluster.network.link_ports(node.number, leader.number)
            with open_channel(node) as channel:
                for port in cluster.network.link_ports(node.number, leader.number) - before:
                    cluster.network.block_port(leader.number, port)
                Background(channel.basic_publish, "", queue, b"once").result(timeout=60)
                assert drain(channel, queue) == [b"once"]


@pytest.mark.long
def test_a_message_that_is_committed_without_a_confirm_is_stored_once(cluster):
    """The leader steps down with the message in its log, and in the socket buffers of its followers."""
    leader = cluster.leader()
    with open_channel(leader) as channel, contextlib.closing(amqp.Wire(leader.amqp_port)) as wire:
        queue = declare(channel)
        full = declare(channel, arguments={"x-max-length": 0, "x-overflow": "reject-publish-dlx", DLX: "", DLK: queue})
        for bound in (queue, declare(channel, arguments={"x-max-length": 0, "x-overflow": "reject-publish"})):
            channel.queue_bind(bound, "amq.direct", queue)
        wire.call(CONFIRM_SELECT, b"\0", CONFIRM_SELECT_OK)
        large = amqp.message(queue, bytes(1 << 20))
        wire.socket.sendall(large[:-100])
        transfer(cluster)
        cluster.make_leader(leader)
        wire.socket.sendall(large[-100:])
        assert wire.wait(ACK) == struct.pack(">QB", 1, 0)
        for other in others(cluster, leader):
            other.pause()
        wire.socket.sendall(
            amqp.message(queue, b"once") + amqp.message(full, b"dead") + amqp.message(queue, b"copy", "amq.direct")
        )
        wait_until(lambda: leader.call("ROLE")[0] != b"master", "the leader steps down", ignore=OSError)
        cluster.heal()
        assert wire.wait(ACK) == struct.pack(">QB", 2, 0)
        assert [wire.wait(NACK) for _ in range(2)] == [struct.pack(">QB", tag, 0) for tag in (3, 4)]
        assert drain(channel, queue) == [bytes(1 << 20), b"once", b"dead", b"copy"]


@pytest.mark.long
def test_channels_keep_their_state_and_a_dead_node_loses_its_own(cluster):
    leader = cluster.leader()
    first, second = others(cluster, leader)
    with open_channel(first) as channel, open_channel(second) as other, open_channel(leader) as doomed:
        work = declare(channel, arguments=SINGLE_ACTIVE)
        own = declare(channel, exclusive=True)
        unused = declare(channel, auto_delete=True)
        used = declare(channel, auto_delete=True)
        channel.exchange_declare("transient", "fanout")
        channel.queue_bind(own, "transient")
        sent = publish(channel, work, 4)
        channel.basic_qos(prefetch_count=2)
        held = consume(channel, work)
        standby = consume(other, work)
        consume(channel, used)
        receive_until(channel, lambda: len(held) == 2)
        transaction = channel.connection.channel()
        transaction.tx_select()
        publish(channel, unused, 1)
        transaction.basic_ack(get(transaction, unused)[0].delivery_tag)
        transaction.basic_publish("transient", "", b"uncommitted")
        assert count(transaction, own) == 0

        orphaned = declare(doomed, arguments=SINGLE_ACTIVE)
        gone = [declare(doomed, exclusive=True), declare(doomed, auto_delete=True)]
        consume(doomed, gone[1])
        publish(doomed, orphaned, 1)
        lost = consume(doomed, orphaned)
        receive_until(doomed, lambda: lost)
        inherited = consume(other, orphaned)
        stranger = pika.BlockingConnection(pika.ConnectionParameters(second.host, second.amqp_port))
        leader.kill()

        for queue, refusal in [*((queue, "NOT_FOUND") for queue in gone), (own, "RESOURCE_LOCKED")]:
            with pytest.raises(ChannelClosedByBroker, match=refusal):
                count(stranger.channel(), queue)
        stranger.close()
        receive_until(other, lambda: inherited)
        assert [count(channel, queue) for queue in (work, own, used, unused)] == [2, 0, 0, 0]
        channel.basic_ack(2, multiple=True)
        receive_until(channel, lambda: len(held) == 4)
        assert ([one.tag for one in held], bodies(held), standby) == ([1, 2, 3, 4], sent, [])
        transaction.tx_commit()
        transaction.close()
        assert (drain(channel, own), drain(channel, unused)) == ([b"uncommitted"], [])
        channel.close()
        receive_until(other, lambda: bodies(standby) == sent[2:])


@pytest.mark.long
def test_an_open_transaction_keeps_its_routes(cluster):
    with open_channel(cluster.follower()) as channel:
        old, new, deleted = declare(channel), declare(channel), declare(channel)
        channel.exchange_declare("brief", "fanout")
        channel.queue_bind(old, "brief")
        transaction = channel.connection.channel()
        transaction.tx_select()
        for _ in range(5):
            transaction.basic_publish("", new, b"rolled back")
        transaction.tx_rollback()
        transaction.basic_publish("", deleted, b"dropped")
        transaction.basic_publish("amq.direct", new, b"unroutable")
        transaction.basic_publish("brief", "", b"first")
        channel.queue_delete(deleted)
        channel.queue_bind(new, "amq.direct")
        channel.exchange_delete("brief")
        for _ in range(2):
            transfer(cluster)
            transaction.basic_publish("", old, b"later")
            assert count(channel, old) == 0
        transaction.tx_commit()
        assert (drain(channel, old), drain(channel, new)) == ([b"first", b"later", b"later"], [])
        assert cluster.leader().call("EXISTS", deleted) == 0


@pytest.mark.long
@pytest.mark.netns
def test_requests_whose_responses_are_lost_have_their_first_outcome():
    """The leader receives the requests, but its packets no longer reach the clients' node."""
    with Cluster("--partitions 4", amqp=True, elections=True) as cluster, contextlib.ExitStack() as stack:
        leader = cluster.leader()
        node, third = others(cluster, leader)
        channel = stack.enter_context(open_channel(third))
        wires = [stack.enter_context(contextlib.closing(amqp.Wire(node.amqp_port, host=node.host))) for _ in range(5)]
        committer, publisher, deleter, declarer, replier = wires
        committed, after, deleted, requests = (declare(channel) for _ in range(4))
        full = declare(channel, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.exchange_declare("brief", "fanout")
        channel.queue_bind(committed, "brief")
        publish(channel, deleted, 3)
        committer.call(TX_SELECT, b"", TX_SELECT_OK)
        publisher.call(CONFIRM_SELECT, b"\0", CONFIRM_SELECT_OK)
        publish(channel, full, 1)
        replies = consume(channel, REPLY_TO, auto_ack=True)
        channel.basic_publish("", requests, b"", pika.BasicProperties(reply_to=REPLY_TO))
        address = get(channel, requests)[1].reply_to

        def queues(prefix):
            fields = third.call("AMQP", "TOPOLOGY", "amqp:topology")[::2]
            return [field[6:].decode() for field in fields if field.startswith(f"queue:{prefix}".encode())]

        cluster.block(leader, node)
        committer.socket.sendall(amqp.message("", b"committed", "brief") + amqp.method(1, TX_COMMIT))
        publisher.socket.sendall(amqp.message(full, b"refused") + amqp.message(after, b"stored"))
        deleter.socket.sendall(amqp.method(1, DELETE, bytes(2) + amqp.short(deleted) + b"\0"))
        declarer.socket.sendall(amqp.method(1, amqp.DECLARE, bytes(4) + amqp.long(b"")))
        replier.socket.sendall(amqp.message(address, b"first"))
        receive_until(channel, lambda: replies and count(channel, committed) and count(channel, after))
        wait_until(lambda: queues("amq.gen-") and not queues(deleted), "the topology has changed")
        channel.exchange_delete("brief")
        channel.queue_purge(full)
        channel.queue_declare(deleted)
        leader.kill()

        responses = [response(wire) for wire in (committer, publisher, deleter)]
        assert responses == [(TX_COMMIT_OK, b""), (NACK, struct.pack(">QB", 1, 0)), (DELETE_OK, struct.pack(">I", 3))]
        assert [declarer.wait(amqp.DECLARE_OK)[1:-8].decode()] == queues("amq.gen-")
        assert [drain(channel, queue) for queue in (committed, after, full, deleted)] == [
            [b"committed"],
            [b"stored"],
            [],
            [],
        ]
        replier.socket.sendall(amqp.message(address, b"second"))
        receive_until(channel, lambda: b"second" in bodies(replies))
        assert bodies(replies) == [b"first", b"second"]


@pytest.mark.long
@pytest.mark.netns
def test_a_request_whose_response_is_lost_undoes_no_later_change():
    """Another client reverts each request before the failover. The requests' node hears nothing from the leader."""

    def names(*texts):
        return bytes(2) + b"".join(map(amqp.short, texts))

    table = amqp.long(b"")
    requests = {
        "queue.delete": (DELETE, names("deleted") + b"\0", (DELETE_OK, struct.pack(">I", 2))),
        "queue.purge": (PURGE, names("purged") + b"\0", (PURGE_OK, struct.pack(">I", 2))),
        "queue.declare": (amqp.DECLARE, names("new") + b"\0" + table, (amqp.DECLARE_OK, amqp.short("new") + bytes(8))),
        "queue.bind": (BIND, names("target", "amq.direct", "bound") + b"\0" + table, (BIND_OK, b"")),
        "queue.unbind": (UNBIND, names("target", "amq.direct", "unbound") + table, (UNBIND_OK, b"")),
        "exchange.declare": (EXCHANGE_DECLARE, names("new", "fanout") + b"\0" + table, (EXCHANGE_DECLARE_OK, b"")),
        "exchange.delete": (EXCHANGE_DELETE, names("deleted") + b"\0", (EXCHANGE_DELETE_OK, b"")),
        "basic.cancel": (CANCEL, amqp.short("tag") + b"\0", (CANCEL_OK, amqp.short("tag"))),
    }
    with Cluster("--partitions 4", amqp=True, elections=True) as cluster, contextlib.ExitStack() as stack:
        leader = cluster.leader()
        node, third = others(cluster, leader)
        channel = stack.enter_context(open_channel(third))
        wires = {
            name: stack.enter_context(contextlib.closing(amqp.Wire(node.amqp_port, host=node.host)))
            for name in requests
        }
        for queue in ("deleted", "purged"):
            channel.queue_declare(queue)
            publish(channel, queue, 2)
        channel.queue_declare("target")
        channel.queue_bind("target", "amq.direct", "unbound")
        channel.exchange_declare("deleted", "fanout")
        channel.queue_declare("brief", auto_delete=True)
        wires["basic.cancel"].call(amqp.CONSUME, names("brief", "tag") + b"\x02" + table, amqp.CONSUME_OK)

        def rows():
            return set(third.call("AMQP", "TOPOLOGY", "amqp:topology")[::2])

        before = rows()
        cluster.block(leader, node)
        for name, (method, arguments, _) in requests.items():
            wires[name].socket.sendall(amqp.method(1, method, arguments))
        wait_until(lambda: len(rows() ^ before) == 7 and not count(channel, "purged"), "all requests have run")
        assert isinstance(third.call("ADDJOB", "deleted", "job", 0), bytes)
        channel.queue_delete("purged")
        channel.queue_delete("new")
        channel.queue_unbind("target", "amq.direct", "bound")
        channel.queue_bind("target", "amq.direct", "unbound")
        channel.exchange_delete("new")
        channel.exchange_declare("deleted", "fanout")
        channel.queue_declare("brief", auto_delete=True)
        publish(channel, "brief", 1)
        assert count(channel, "brief") == 1
        reverted = rows()
        leader.kill()

        responses = {name: response(wire) for name, wire in wires.items()}
        outcome = {**responses, "rows": rows(), "jobs": third.call("QLEN", "deleted"), "brief": drain(channel, "brief")}
        expected = {name: reply for name, (_, _, reply) in requests.items()}
        assert outcome == {**expected, "rows": reverted, "jobs": 1, "brief": [b"0"]}


@pytest.mark.long
@pytest.mark.netns
def test_an_exclusive_queue_exists_when_its_declaration_is_answered_after_the_grace_period():
    with Cluster("--partitions 4", amqp=True, elections=True) as cluster:
        leader = cluster.leader()
        node, third = others(cluster, leader)

        def is_declared():
            return b"queue:own" in third.call("AMQP", "TOPOLOGY", "amqp:topology")

        with contextlib.closing(amqp.Wire(node.amqp_port, host=node.host)) as wire:
            cluster.block(leader, node)
            wire.socket.sendall(amqp.method(1, amqp.DECLARE, bytes(2) + amqp.short("own") + b"\x04" + amqp.long(b"")))
            wait_until(is_declared, "the queue is declared")
            node.pause()
            cluster.make_leader(third)
            wait_until(lambda: not is_declared(), "the grace period ends")
            node.resume()
            method, arguments = response(wire)
            # On a slow machine, the node gives up first.
            assert is_declared() if method == amqp.DECLARE_OK else b"has no leader" in arguments


@pytest.mark.long
def test_a_queue_is_in_use_while_its_consumer_may_return(cluster):
    node, successor = others(cluster, cluster.leader())
    with open_channel(node) as channel, contextlib.closing(amqp.Wire(successor.amqp_port)) as deleter:
        queue = declare(channel)
        received = consume(channel, queue)
        node.pause()
        cluster.make_leader(successor)
        deleter.declare("resumed")
        deleter.socket.sendall(amqp.method(1, DELETE, bytes(2) + amqp.short(queue) + b"\x01"))
        # The request must arrive before the consumer.
        select.select([deleter.socket], [], [], 0.3)
        node.resume()
        assert b"in use" in deleter.frame()[2]
        publish(channel, queue, 1)
        receive_until(channel, lambda: received)


@pytest.mark.long
def test_the_management_api_waits_for_a_consumer_that_may_return(cluster):
    node, successor = others(cluster, cluster.leader())
    with open_channel(node) as channel:
        queue = declare(channel)
        received = consume(channel, queue)
        node.pause()
        cluster.make_leader(successor)
        deletion = Background(manage, successor, "DELETE", f"queues/%2F/{queue}?if-unused=true")
        # The request must arrive before the consumer.
        concurrent.futures.wait([deletion.future], 0.5)
        node.resume()
        assert deletion.result().status == 400
        publish(channel, queue, 1)
        receive_until(channel, lambda: received)


@pytest.mark.long
def test_standby_consumers_keep_their_order(cluster):
    with open_channel(cluster.follower()) as channel:
        queue = declare(channel, arguments=SINGLE_ACTIVE)
        channels = [channel.connection.channel() for _ in range(4)][::-1]
        received = [consume(one, queue) for one in channels]
        transfer(cluster)
        publish(channel, queue, 1)
        for turn, one in enumerate(channels, 1):
            receive_until(channel, lambda turn=turn: sum(map(len, received)) == turn)
            assert all(received[:turn])
            one.close()


@pytest.mark.long
def test_an_exclusive_consumer_keeps_its_queue(cluster):
    node, successor = others(cluster, cluster.leader())
    with open_channel(node) as channel, contextlib.closing(amqp.Wire(successor.amqp_port)) as rival:
        queue = declare(channel)
        received = consume(channel, queue, exclusive=True)
        node.pause()
        cluster.make_leader(successor)
        rival.declare("resumed")
        rival.socket.sendall(amqp.method(1, amqp.CONSUME, bytes(2) + amqp.short(queue) + b"\0\x04" + amqp.long(b"")))
        node.resume()
        assert b"in exclusive use" in rival.frame()[2]
        publish(channel, queue, 1)
        receive_until(channel, lambda: received)


@pytest.mark.long
def test_a_client_that_has_left_during_the_pause_purges_nothing(cluster):
    leader = cluster.leader()
    with open_channel(leader) as channel:
        queue = declare(channel)
        with contextlib.closing(amqp.Wire(leader.amqp_port)) as wire:
            address = "{}:{} ".format(*wire.socket.getsockname()).encode()
            for other in others(cluster, leader):
                other.pause()
            wait_until(lambda: leader.call("ROLE")[0] != b"master", "the leader steps down", ignore=OSError)
            purge = amqp.method(1, PURGE, bytes(2) + amqp.short(queue) + b"\0")
            wire.socket.sendall(amqp.method(1, amqp.QOS, bytes(7)) + amqp.message(queue, b"kept") + purge)
        cluster.heal()
        wait_until(lambda: address not in leader.call("CLIENT", "LIST"), "the connection has ended")
        assert drain(channel, queue) == [b"kept"]


@pytest.mark.long
def test_a_connection_keeps_its_user_and_can_be_listed_and_closed(cluster):
    node = cluster.follower()
    change(node, "ACL", "SETUSER", "ann", "on", ">secret", "~ann*", "+@all", "-@admin")
    wait_until(lambda: all(accepts(one, "ann", "secret") for one in cluster.nodes), "all nodes have the user")
    with open_channel(node, login="ann:secret") as channel:
        change(node, "ACL", "SETUSER", "ann", "resetpass", ">another")
        transfer(cluster)
        channel.queue_declare("ann-1", exclusive=True)
        with pytest.raises(ChannelClosedByBroker, match="ACCESS_REFUSED"):
            channel.queue_declare("bob-1")

        def close():
            names = [one["name"] for one in manage(node, "GET", "connections").json() if one["user"] == "ann"]
            for name in names:
                manage(node, "DELETE", f"connections/{name}")
            channel.connection.process_data_events(0.05)

        with pytest.raises(AMQPConnectionError):
            wait_until(close, "the connection is closed", ignore=(OSError, TypeError, ChannelClosedByBroker))


@pytest.mark.long
def test_only_a_connection_that_waits_for_a_direct_reply_is_closed(cluster):
    node = cluster.follower()
    with open_channel(node) as channel:
        queue = declare(channel)
        consume(channel, REPLY_TO, auto_ack=True)
        transfer(cluster)
        assert count(channel, queue) == 0

        def request_and_fail_over():
            channel.basic_publish("", queue, b"request", pika.BasicProperties(reply_to=REPLY_TO))
            transfer(cluster)
            count(channel, queue)

        with pytest.raises(ConnectionClosedByBroker, match="a direct reply may have been lost"):
            request_and_fail_over()


@pytest.mark.long
def test_a_node_that_is_cut_off_sends_heartbeats_and_then_closes_its_connections(cluster):
    node = cluster.leader()
    with contextlib.closing(amqp.Wire(node.amqp_port, heartbeat_s=4)) as wire:
        for other in others(cluster, node):
            other.pause()
        heartbeats = 0
        while (frame := wire.frame())[0] == amqp.HEARTBEAT:
            wire.socket.sendall(amqp.frame(amqp.HEARTBEAT, 0, b""))
            heartbeats += 1
            assert heartbeats < 12
        assert heartbeats >= 2
        assert b"has no leader" in frame[2]


@pytest.mark.long
def test_a_client_that_has_stopped_sending_gets_its_replies(cluster):
    for node in cluster.nodes:
        with contextlib.closing(amqp.Wire(node.amqp_port)) as wire:
            declaration = amqp.method(1, amqp.DECLARE, bytes(2) + amqp.short("half") + b"\x02" + amqp.long(b""))
            wire.socket.sendall(declaration * 2 + amqp.method(0, amqp.CLOSE, bytes(7)))
            wire.socket.shutdown(socket.SHUT_WR)
            replies = [struct.unpack_from(">HH", wire.frame()[2]) for _ in range(3)]
            assert replies == [amqp.DECLARE_OK, amqp.DECLARE_OK, amqp.CLOSE_OK]


@pytest.mark.long
def test_celery_runs_each_task_once_and_never_reconnects(cluster, tmp_path):
    leader = cluster.leader()
    with Celery([others(cluster, leader)[0].amqp_port], tmp_path, "once") as celery:
        results = "[one.get(timeout=100) for one in [note.delay(number) for number in range(60)]]"
        producer = celery.run("-c", f"from tasks import *\nassert {results} == list(range(0, 120, 2))")
        wait_until(lambda: len(celery.done()) > 5, "some tasks have run")
        leader.kill()
        assert producer.wait(120) == 0
        assert sorted(map(int, celery.notes.read_text().split())) == list(range(60))
        assert "Connection to broker lost" not in celery.log.read_text()


@pytest.mark.long
def test_before_the_upgrade_a_new_leader_closes_connections_and_requeues(start_cluster):
    cluster = start_pending_cluster(start_cluster, 2, amqp=True).prevent_elections()
    with open_channel(cluster.follower()) as channel:
        queue = declare(channel, durable=True)
        publish(channel, queue, 1)
        get(channel, queue)
        transfer(cluster)
        with pytest.raises(AMQPConnectionError):
            receive_until(channel, lambda: False)
    with open_channel(cluster.leader()) as channel:
        assert count(channel, queue) == 1


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_connection_that_an_operator_closes_gets_code_320(cluster, role):
    node = getattr(cluster, role)()
    wire = amqp.Wire(node.amqp_port, host=node.host)
    name = "{}:{}".format(*wire.socket.getsockname())
    wait_until(lambda: manage(node, "DELETE", f"connections/{name}").status == 204, "the connection is listed")
    assert struct.unpack_from(">H", wire.wait(amqp.CLOSE)) == (320,)
