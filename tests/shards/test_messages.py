"""Pub/Sub, keyspace events and invalidations in a cluster with several shards."""

import contextlib

import pytest
from redis.cluster import RedisCluster

from tests.harness import Cluster, wait_until
from tests.harness.features import start_forwarding_cluster
from tests.harness.nodejs import node_with_kills
from tests.harness.shards import (
    detach,
    key_in,
    node_of,
    shards_of,
    spread,
    wait_until_settled,
)
from tests.harness.waiting import WAIT_SECONDS

SPREAD, WHOLE, DETACHED = 0, 1, 3
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call(unpack(ARGV))"


@pytest.fixture(scope="module")
def shared():
    with Cluster("--cluster-enabled=yes --partitions 4 --notify-keyspace-events Ex") as cluster:
        spread(cluster, SPREAD, 4)
        detach(cluster, DETACHED)
        yield cluster


def connect(node, db=SPREAD):
    """Connects a plain client."""
    client = node.connect()
    client.socket.settimeout(20)
    assert client.call("SELECT", db) == b"OK"
    return client


def names_in(cluster, db, prefix):
    """Returns one name for each shard of a database."""
    return [key_in(shard, prefix).encode() for shard in shards_of(cluster.nodes[0], db)]


def test_the_first_write_after_broadcast_tracking_is_reported(sharded):
    keys = {db: names_in(sharded, db, "cached") for db in (SPREAD, DETACHED)}
    with connect(sharded.leader()) as writer, connect(sharded.follower(), WHOLE) as reader:
        reader.call("HELLO", 3)
        assert reader.call("CLIENT", "TRACKING", "ON", "BCAST") == b"OK"
        for db, names in keys.items():
            writer.pipeline([("SELECT", db), *(("SET", name, 1) for name in names)])
            assert sorted(reader.read() for _ in names) == [[b"invalidate", [name]] for name in sorted(names)]


@pytest.mark.parametrize("db", [SPREAD, DETACHED, WHOLE])
@pytest.mark.parametrize(
    ("subscribe", "unsubscribe", "publish"),
    [
        ("SUBSCRIBE", "UNSUBSCRIBE", "PUBLISH"),
        ("PSUBSCRIBE", "PUNSUBSCRIBE", "PUBLISH"),
        ("SSUBSCRIBE", "SUNSUBSCRIBE", "SPUBLISH"),
    ],
)
def test_transactions_and_scripts_count_their_subscribers(sharded, db, subscribe, unsubscribe, publish):
    with connect(sharded.follower()) as subscriber, connect(sharded.follower(), db) as client:
        for key in names_in(sharded, db, "counted"):
            transaction = [("MULTI",), ("INCR", key), (publish, key, "queued"), ("EXEC",)]
            subscriber.call(subscribe, key)
            assert client.pipeline(transaction)[-1][1] == 1
            assert client.call("EVAL", SCRIPT, 1, key, publish, key, "scripted") == 1
            assert [subscriber.read()[-1] for _ in range(2)] == [b"queued", b"scripted"]
            assert subscriber.call(unsubscribe, key)[-1] == 0
            assert client.pipeline(transaction)[-1][1] == 0


def test_scripts_of_any_shard_see_the_subscriptions_until_the_connection_ends(sharded):
    def ask(*words):
        return [client.call("EVAL", SCRIPT, 1, key, "PUBSUB", *words) for key in keys]

    keys = names_in(sharded, SPREAD, "seen")
    with connect(sharded.follower()) as client:
        with connect(sharded.follower()) as subscriber:
            subscriber.pipeline([("SUBSCRIBE", "seen"), ("PSUBSCRIBE", "s*")])
            assert ask("NUMSUB", "seen") == [[b"seen", 1]] * 4
            assert ask("CHANNELS", "see?") == [[b"seen"]] * 4
            assert ask("NUMPAT") == [1] * 4
        wait_until(lambda: ask("NUMPAT") == [0] * 4, "the subscriber is forgotten")


@pytest.mark.long
def test_no_later_message_overtakes_that_of_a_transaction_or_script(sharded):
    with connect(sharded.leader()) as subscriber, connect(sharded.leader()) as client:
        subscriber.call("SUBSCRIBE", "ordered")
        first, second, third, fourth = (("PUBLISH", "ordered", number) for number in range(4))
        for key in names_in(sharded, SPREAD, "ordered") * 15:
            client.pipeline(
                [("MULTI",), ("INCR", key), first, ("EXEC",), second, ("EVAL", SCRIPT, 1, key, *third), fourth]
            )
            assert [int(subscriber.read()[-1]) for _ in range(4)] == [0, 1, 2, 3]


@pytest.mark.long
def test_cluster_clients_get_events_from_the_master_and_plain_clients_from_all(sharded):
    channel = "__keyevent@0__:expired"
    shards = shards_of(sharded.nodes[0], SPREAD)
    masters = {key_in(shard, "expiring").encode(): node_of(sharded, shard["leader"]) for shard in shards}
    with contextlib.ExitStack() as stack, connect(sharded.leader()) as writer:
        plain = [stack.enter_context(connect(node)) for node in sharded.nodes]
        by_node = {node: stack.enter_context(node.connect()) for node in sharded.nodes}
        for subscriber in [*plain, *by_node.values()]:
            subscriber.call("SUBSCRIBE", channel)
        writer.pipeline([("SET", key, 1, "PX", 1) for key in masters])
        for subscriber in plain:
            assert {subscriber.read()[-1] for _ in masters} == set(masters)
        writer.call("PUBLISH", channel, "end")
        for node, subscriber in by_node.items():
            received = [message[-1] for message in iter(subscriber.read, [b"message", channel.encode(), b"end"])]
            assert sorted(received) == sorted(key for key, master in masters.items() if master is node)


@pytest.mark.long
def test_redis_py_subscribes_at_the_master_of_each_channel(sharded):
    channels = names_in(sharded, SPREAD, "python")
    with (
        RedisCluster("127.0.0.1", sharded.nodes[0].port, socket_timeout=WAIT_SECONDS) as client,
        client.pubsub() as subscriber,
    ):
        for channel in channels:
            subscriber.ssubscribe(channel)
            assert wait_until(subscriber.get_sharded_message)["type"] == "ssubscribe"
            assert client.spublish(channel, "text") == 1
            assert wait_until(subscriber.get_sharded_message)["channel"] == channel
            assert sum(node.call("PUBSUB", "SHARDNUMSUB", channel)[1] for node in sharded.nodes) == 1
        with connect(sharded.follower()) as plain:
            assert sorted(plain.call("PUBSUB", "SHARDCHANNELS", "python*")) == sorted(channels)


def test_a_connection_keeps_its_shard_channels_when_it_is_forwarded(sharded):
    follower = sharded.follower()
    with connect(follower) as subscriber, connect(follower) as client:
        assert subscriber.call("SSUBSCRIBE", "kept") == [b"ssubscribe", b"kept", 1]
        assert subscriber.call("PING") == [b"pong", b""]
        assert b"ssub=1" in follower.call("CLIENT", "LIST")
        assert subscriber.call("SUBSCRIBE", "added") == [b"subscribe", b"added", 1]
        assert client.call("SPUBLISH", "kept", 1) and client.call("PUBLISH", "added", 2)
        assert [subscriber.read(), subscriber.read()] == [[b"smessage", b"kept", b"1"], [b"message", b"added", b"2"]]
        assert subscriber.call("SUNSUBSCRIBE") == [b"sunsubscribe", b"kept", 0]


def test_a_subscriber_on_a_follower_is_closed_when_it_loses_its_channel(sharded):
    follower = sharded.follower()
    assert follower.call("ACL", "SETUSER", "reader", "on", ">secret", "+@all", "&allowed") == b"OK"
    with follower.connect("reader", "secret") as subscriber:
        assert "NOPERM" in str(subscriber.call("SSUBSCRIBE", "denied"))
        assert subscriber.call("SSUBSCRIBE", "allowed")[-1] == 1
        assert sharded.leader().call("ACL", "SETUSER", "reader", "resetchannels") == b"OK"
        with pytest.raises(ConnectionError):
            subscriber.read()


def test_cluster_slots_lists_masters_as_replicas_without_hiding_them_from_redis_py(sharded):
    ports = sorted(node.port for node in sharded.nodes)
    rows = sharded.nodes[0].call("CLUSTER", "SLOTS")
    assert [sorted(node[1] for node in nodes) for first, last, *nodes in rows if first < last] == [ports] * 4
    with RedisCluster("127.0.0.1", ports[0], socket_timeout=WAIT_SECONDS) as client:
        assert {node.port for node in client.get_primaries()} == {row[2][1] for row in rows}


def test_shard_channels_work_while_the_leader_of_shard_0_hangs(sharded):
    leader = sharded.leader()
    shard = next(shard for shard in shards_of(leader, SPREAD) if node_of(sharded, shard["leader"]) is not leader)
    channel, (one, other) = key_in(shard, "alone").encode(), set(sharded.nodes) - {leader}
    with connect(one) as early, connect(other) as late, connect(other) as client:
        early.call("SSUBSCRIBE", channel)
        leader.pause()
        try:
            late.call("SSUBSCRIBE", channel)
            assert client.call("SPUBLISH", channel, "text") == 2
            assert early.read() == late.read() == [b"smessage", channel, b"text"]
        finally:
            leader.resume()


@pytest.mark.long
def test_a_new_leader_does_not_count_the_subscribers_of_its_frozen_predecessor(start_cluster):
    """Without the feature `failover`, they cannot get the message any more."""
    cluster = start_forwarding_cluster(start_cluster, "--partitions 4")
    detach(cluster, DETACHED)
    leader = cluster.leader()
    with leader.connect() as subscriber:
        subscriber.pipeline([("SUBSCRIBE", "news"), ("PSUBSCRIBE", "n*")])
        assert leader.call("PUBLISH", "news", "first") == 2
        cluster.allow_elections()
        leader.pause()
        with cluster.leader().connect() as client:
            commands = [("PUBSUB", "CHANNELS"), ("PUBSUB", "NUMPAT"), ("PUBLISH", "news", "second")]
            assert client.pipeline(commands) == [[], 0, 0]


@pytest.mark.long
def test_ioredis_gets_each_sharded_message_once_after_the_masters_have_changed(sharded):
    def masters():
        return {node_of(sharded, shard["leader"]) for shard in shards_of(leader, SPREAD) if shard["leader"]}

    def stop_or_start():
        if victim in sharded.running():
            victim.stop()
            wait_until(lambda: victim not in masters(), "the other nodes lead")
        else:
            victim.start()
            wait_until(lambda: victim in masters(), "the node leads again", timeout=120)
            wait_until_settled(sharded)
        with connect(leader) as client:
            assert client.call("RPUSH", "changed", 1) == 1

    sharded.allow_elections()
    leader = sharded.leader()
    victim = (masters() - {leader}).pop()
    assert node_with_kills("shard_channels.js", leader.port, stop_or_start) == 2
