"""Clients that wait for keys or messages, while their own node or a leader fails."""

import contextlib
import time

import pytest

from tests.harness import Closed, Refused, encode, wait_until
from tests.harness.amqp import Wire
from tests.harness.broker import open_channel
from tests.harness.shards import detach, key_in, node_of, shards_of, spread, stabilize, wait_until_settled

pytestmark = [pytest.mark.long, pytest.mark.elections]

CUT_OFF_SECONDS_MAX = 15


def is_blocked(node):
    return node.info("clients")["blocked_clients"] != "0"


def test_a_node_that_is_cut_off_ends_its_subscriptions_and_blocked_commands(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    node = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    with node.connect() as subscriber, node.connect() as reader:
        assert subscriber.pipeline([("SELECT", 1), ("SSUBSCRIBE", "news")])[1][0] == b"ssubscribe"
        assert reader.call("SELECT", 1) == b"OK"
        reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", "events", "$"))
        wait_until(lambda: is_blocked(node), "the reader blocks")
        for other in set(cluster.nodes) - {node}:
            other.pause()
        with pytest.raises(ConnectionError):
            subscriber.read()
        reply = reader.read()
        assert isinstance(reply, Refused) and str(reply).startswith("CLUSTERDOWN")


@pytest.mark.serial
@pytest.mark.patient
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("layout", ["whole", "spread"])
def test_no_client_waits_long_on_a_node_that_is_cut_off(start_cluster, layout, role):
    cluster = start_cluster()
    # Database 1 is whole in either layout.
    places = [(1, "key")]
    if layout == "spread":
        spread(cluster, 0, 3)
        places += [(0, key_in(shard)) for shard in shards_of(cluster.leader(), 0)]
    stabilize(cluster)
    node = cluster.leader() if role == "leader" else cluster.follower()
    clients = {}
    for db, key in places:
        blocking = [f"BLPOP {key} 0", f"XREAD BLOCK 0 STREAMS {key} $"]
        for text in (f"SUBSCRIBE {key}", f"SSUBSCRIBE {key}", f"CLIENT TRACKING ON BCAST PREFIX {key}", *blocking):
            client = clients[db, text] = node.connect()
            assert client.call("SELECT", db) == b"OK"
            client.send(encode(*text.split()))
            assert text in blocking or not isinstance(client.read(), Refused)
    wait_until(lambda: node.info("clients")["blocked_clients"] == str(2 * len(places)), "the clients block")
    cluster.allow_elections()
    for other in set(cluster.nodes) - {node}:
        other.pause()
    deadline = time.monotonic() + CUT_OFF_SECONDS_MAX
    for name, client in clients.items():
        with client, contextlib.suppress(Closed):
            assert str(client.read()).startswith("CLUSTERDOWN"), name
        assert time.monotonic() < deadline, name


def test_a_blocked_pop_keeps_its_deadline_when_its_leader_stops(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    leader = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    node = next(node for node in cluster.nodes if node is not leader)
    with node.connect() as client, node.connect() as control:
        assert client.call("SELECT", 1) == control.call("SELECT", 1) == b"OK"
        client.send(encode("BLPOP", "list", 8))
        wait_until(lambda: is_blocked(node), "the client blocks")
        assert control.call("BLPOP", "other", 4) is None
        leader.stop()
        # This ends after the first deadline, but before a timeout that began again.
        assert control.call("BLPOP", "other", 6) is None
        assert control.call("RPUSH", "list", "late") == 1
        assert client.read() is None


def test_a_blocked_pop_outlasts_checkpoints_and_the_crash_of_its_leader(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    leader = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    node = next(node for node in cluster.nodes if node is not leader)
    with node.connect() as client, node.connect() as control:
        assert client.call("SELECT", 1) == control.call("SELECT", 1) == b"OK"
        client.send(encode("BLPOP", "list", 0))
        wait_until(lambda: is_blocked(node), "the client blocks")
        for count in range(1, 20):
            assert control.call("LEVEL", "ALL", "INCR", "count") == count
        assert [one.call("SAVE") for one in cluster.nodes] == [b"OK"] * 3
        leader.kill()
        wait_until(lambda: control.call("RPUSH", "list", "x") == 1, "the element is pushed")
        assert client.read() == [b"list", b"x"]


@pytest.mark.parametrize("is_detached", [False, True])
def test_a_message_that_a_frozen_node_holds_is_requeued(start_cluster, is_detached):
    cluster = start_cluster(amqp=True)
    if is_detached:
        detach(cluster, 0)
    cluster.prevent_elections()
    leader = cluster.leader()
    if is_detached:
        wait_until_settled(cluster)
        leader = node_of(cluster, shards_of(leader, 0)[0]["leader"])
    frozen = next(node for node in cluster.nodes if node not in (leader, cluster.leader()))
    with open_channel(leader) as channel:
        channel.queue_declare("orders", durable=True)
        consumer = Wire(frozen.amqp_port)
        consumer.consume("orders")
        channel.basic_publish("", "orders", b"order")
        while consumer.frame()[2] != b"order":
            pass
        frozen.pause()
        assert wait_until(lambda: channel.basic_get("orders")[2], "the message is requeued", timeout=40) == b"order"
    consumer.close()
