"""Plain clients at any node, with a database in shard 0, a detached one and a spread one."""

import time

import pytest

from tests.harness import Cluster, Refused, encode, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.shards import detach, key_in, shards_of, spread

MAIN, DETACHED, SPREAD = 0, 3, 4
KINDS = pytest.mark.parametrize("db", [DETACHED, SPREAD], ids=["detached", "spread"])


@pytest.fixture(scope="module")
def shared():
    with Cluster("--notify-keyspace-events K$", size=4) as cluster:
        detach(cluster, DETACHED)
        spread(cluster, SPREAD, 4)
        yield cluster


def connect(node, db, *login):
    client = node.connect(*login)
    assert client.call("SELECT", db) == b"OK"
    return client


def key_in_each_shard(cluster, prefix):
    return [key_in(shard, prefix) for shard in shards_of(cluster.nodes[0], SPREAD)]


def is_error(reply, *parts):
    return isinstance(reply, Refused) and str(reply).startswith(parts[0]) and all(part in str(reply) for part in parts)


def scan(client, *options):
    found, cursor = [], 0
    while True:
        cursor, keys = client.call("SCAN", cursor, *options)
        found += keys
        if cursor == b"0":
            return found


@KINDS
def test_every_node_serves_every_key(sharded, db):
    names = [b"key-%d" % number for number in range(200)]
    with connect(sharded.nodes[0], db) as client:
        assert client.call("FLUSHDB") == b"OK"
        assert client.call("RANDOMKEY") is None
        assert client.call("MSET", *(part for name in names for part in (name, name))) == b"OK"
    for node in sharded.nodes:
        with connect(node, db) as client:
            assert client.pipeline([("GET", name) for name in names]) == names
            assert client.call("MGET", "missing", *names) == [None, *names]
            assert client.call("EXISTS", "missing", *names, names[0]) == len(names) + 1
            assert client.call("DBSIZE") == len(names)
            assert sorted(client.call("KEYS", "*")) == sorted(scan(client, "COUNT", 7)) == sorted(names)
            assert client.call("RANDOMKEY") in names
    with connect(sharded.nodes[-1], db) as client:
        assert client.call("DEL", *names[1:]) == len(names) - 1
        assert client.call("KEYS", "*") == names[:1]


@pytest.mark.long
def test_one_pipeline_alternates_between_shards(sharded):
    dbs = (MAIN, DETACHED, SPREAD)
    reset = [command for db in dbs for command in (("SELECT", db), ("SET", "counter", db * 10_000))]
    commands = [command for turn in range(1000) for command in (("SELECT", dbs[turn % 3]), ("INCR", "counter"))]
    with sharded.follower().connect() as client:
        client.pipeline(reset)
        assert client.pipeline(commands)[1::2] == [dbs[turn % 3] * 10_000 + turn // 3 + 1 for turn in range(1000)]


@pytest.mark.long
def test_large_pipelines_and_values_keep_their_order(sharded):
    keys = key_in_each_shard(sharded, "large")
    values = [bytes([65 + number]) * size for number, size in enumerate((3 << 20, 1, 300_000, 70_000))]
    with connect(sharded.nodes[1], SPREAD) as client:
        assert client.pipeline([("SET", *pair) for pair in zip(keys, values, strict=True)]) == [b"OK"] * 4
        commands = [("GET", key) for key in keys] + [("ECHO", "between")]
        assert client.pipeline(commands * 5) == [*values, b"between"] * 5
        client.call("DEL", *keys)
        assert client.pipeline([("RPUSH", keys[number % 4], number) for number in range(20_000)])[-1] == 5000
        assert client.call("LRANGE", keys[1], 0, -1) == [b"%d" % number for number in range(1, 20_000, 4)]
        client.call("DEL", *keys)


def test_errors_name_the_keys_or_databases_and_the_remedy(sharded):
    with connect(sharded.nodes[2], SPREAD) as client:
        client.call("SET", "a", 1)
        assert is_error(client.call("QSET", "a", "DEADTO", "b"), "CROSSSLOT", "'a'", "'b'", "hash tag")
        assert client.pipeline([("RENAME", "a", "{a}b"), ("GET", "{a}b")]) == [b"OK", b"1"]
        assert is_error(client.call("MOVE", "{a}b", DETACHED), "CROSSSHARD", "3", "4")
        assert is_error(client.call("SWAPDB", MAIN, DETACHED), "CROSSSHARD", "0", "3")
        assert is_error(client.call("EVAL", "return redis.call('DBSIZE')", 1, "a"), "CROSSSLOT", "any of its keys")
        replies = client.pipeline([("MULTI",), ("MSET", "a", 2, "b", 2), ("SCAN", 0), ("EXEC",), ("MGET", "a", "b")])
        assert "CROSSSLOT" in str(replies[:4])
        assert replies[4] == [None, None]
    with connect(sharded.nodes[2], MAIN) as client:
        commands = [("MULTI",), ("SET", "one", 1), ("SELECT", DETACHED), ("SET", "one", 1), ("EXEC",)]
        assert "CROSSSHARD" in str(client.pipeline(commands))
        assert client.call("EXISTS", "one") == 0
        assert is_error(client.call("EVAL", "redis.call('SELECT', 3) return redis.call('GET', 'one')", 0), "CROSSSHARD")


@KINDS
def test_a_transaction_fails_if_a_watched_key_changes_through_another_node(sharded, db):
    transaction = [("MULTI",), ("INCR", "{w}a"), ("GET", "{w}b"), ("EXEC",)]
    for node in sharded.nodes:
        with connect(node, db) as client, connect(sharded.nodes[0], db) as other:
            client.call("MSET", "{w}a", 0, "{w}b", "b")
            assert client.call("WATCH", "{w}a") == client.call("WATCH", "{w}b") == b"OK"
            assert client.pipeline(transaction)[-1] == [1, b"b"]
            client.call("WATCH", "{w}b")
            other.call("SET", "{w}b", "c")
            assert client.pipeline(transaction)[-1] is None
            assert client.pipeline(transaction)[-1] == [2, b"c"]


@KINDS
def test_a_blocked_client_is_served_and_one_that_left_takes_nothing(sharded, db):
    def blocked_count():
        return sum(int(node.info("clients")["blocked_clients"]) for node in sharded.nodes)

    with connect(sharded.nodes[0], db) as producer:
        producer.call("DEL", "work")
        for node in sharded.nodes:
            with connect(node, db) as client:
                client.send(encode("BLPOP", "work", 0))
                wait_until(blocked_count, "the client is blocked")
                producer.call("RPUSH", "work", "first")
                assert client.read() == [b"work", b"first"]
                assert client.call("BLPOP", "work", 0.01) is None
                client.send(encode("BLPOP", "work", 0))
                wait_until(blocked_count, "the client is blocked again")
            wait_until(lambda: blocked_count() == 0, "the wait has ended")
            assert producer.pipeline([("RPUSH", "work", "second"), ("LPOP", "work")]) == [1, b"second"]


def test_scripts_and_functions_are_known_to_all_shards(sharded):
    library = "#!lua name=everywhere\nredis.register_function('echo_key', function(keys) return keys[1] end)"
    keys = key_in_each_shard(sharded, "script")
    with sharded.nodes[1].connect() as client:
        sha = client.call("SCRIPT", "LOAD", "return KEYS[1]")
        assert client.call("FUNCTION", "LOAD", "REPLACE", library) == b"everywhere"
    for db in (MAIN, DETACHED, SPREAD):
        with connect(sharded.nodes[2], db) as client:
            assert client.pipeline([("EVALSHA", sha, 1, key) for key in keys]) == [key.encode() for key in keys]
            assert client.pipeline([("FCALL", "echo_key", 1, key) for key in keys]) == [key.encode() for key in keys]


@KINDS
def test_subscribers_get_messages_and_events_of_all_shards(sharded, db):
    keys = key_in_each_shard(sharded, "event")
    with connect(sharded.nodes[1], db) as subscriber, connect(sharded.nodes[3], db) as client:
        subscriber.call("PSUBSCRIBE", f"__keyspace@{db}__:event*")
        subscriber.call("SUBSCRIBE", "news")
        assert client.call("PUBLISH", "news", "direct") == 1
        assert subscriber.read() == [b"message", b"news", b"direct"]
        for key in keys:
            client.call("EVAL", "redis.call('SET', KEYS[1], 1) redis.call('PUBLISH', 'news', KEYS[1])", 1, key)
            assert subscriber.read()[2:] == [f"__keyspace@{db}__:{key}".encode(), b"set"]
            assert subscriber.read() == [b"message", b"news", key.encode()]


@KINDS
def test_a_tracking_client_is_told_of_changes(sharded, db):
    with connect(sharded.nodes[2], db) as reader, connect(sharded.nodes[0], db) as writer:
        reader.call("HELLO", 3)
        assert reader.call("CLIENT", "TRACKING", "ON") == b"OK"
        for key in key_in_each_shard(sharded, "tracked"):
            reader.call("GET", key)
            writer.call("SET", key, time.monotonic())
            assert reader.read() == [b"invalidate", [key.encode()]]


@KINDS
def test_a_restricted_user_has_the_same_rights_in_every_shard(sharded, db):
    change(sharded.leader(), "ACL", "SETUSER", "limited", "reset", "on", ">secret", "~own*", "+@all", "-flushdb")
    own, foreign = key_in_each_shard(sharded, "own"), key_in_each_shard(sharded, "foreign")
    wait_until(lambda: all(accepts(node, "limited", "secret") for node in sharded.nodes), "all nodes know the user")
    with connect(sharded.nodes[1], db, "limited", "secret") as client:
        client.call("DEL", *own)
        assert is_error(client.call("MSET", *(part for key in own + foreign for part in (key, 1))), "NOPERM")
        assert client.call("EXISTS", *own) == 0
        assert is_error(client.call("FLUSHDB"), "NOPERM")
        assert "FLUSHDB" not in str(client.call("EVAL", "return redis.call('FLUSHDB')", 0))
        for key, other in zip(own, foreign, strict=True):
            assert client.call("SET", key, 1) == b"OK"
            assert is_error(client.call("GET", other), "NOPERM")
            assert "NOPERM" in str(client.pipeline([("MULTI",), ("GET", other), ("EXEC",)]))
            assert "ACL failure" in str(client.call("EVAL", "return redis.call('GET', 'x{' .. KEYS[1] .. '}')", 1, key))


def test_flushall_empties_every_shard(sharded):
    clients = [connect(sharded.nodes[3], db) for db in (MAIN, DETACHED, SPREAD)]
    for client in clients:
        client.pipeline([("SET", key, 1) for key in key_in_each_shard(sharded, "flushed")])
    assert "CROSSSHARD" in str(clients[0].pipeline([("MULTI",), ("FLUSHALL",), ("EXEC",)]))
    assert all(client.call("DBSIZE") for client in clients)
    assert clients[1].call("FLUSHALL") == b"OK"
    assert [client.call("DBSIZE") for client in clients] == [0, 0, 0]


def test_flushall_reaches_no_shard_while_clients_are_paused(sharded):
    leader, keys = sharded.leader(), key_in_each_shard(sharded, "paused")
    with connect(leader, SPREAD) as reader, leader.connect() as flusher:
        assert reader.call("MSET", *(part for key in keys for part in (key, 1))) == b"OK"
        assert leader.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
        try:
            flusher.send(encode("FLUSHALL"))
            wait_until(
                lambda: leader.info("clients")["blocked_clients"] != "0" or reader.call("EXISTS", *keys) < len(keys),
                "FLUSHALL waits or runs",
            )
            # Each of these takes a round trip to every shard.
            assert [reader.call("EXISTS", *keys) for _ in range(20)] == [len(keys)] * 20
        finally:
            leader.call("CLIENT", "UNPAUSE")
        assert flusher.read() == b"OK"
        assert reader.call("EXISTS", *keys) == 0


def test_the_user_with_the_empty_name_is_restricted_in_scripts(sharded):
    change(sharded.leader(), "ACL", "SETUSER", "", "reset", "on", ">secret", "~own*", "+@all")
    wait_until(lambda: all(accepts(node, "", "secret") for node in sharded.nodes), "all nodes know the user")
    with connect(sharded.nodes[1], DETACHED) as client:
        assert client.pipeline([("AUTH", "", "secret"), ("SET", "own", 1)]) == [b"OK", b"OK"]
        assert "ACL failure" in str(client.call("EVAL", "return redis.call('SET', 'foreign', 1)", 0))


def test_reset_forgets_watched_keys_on_a_forwarded_connection(sharded):
    with sharded.follower().connect() as client:
        client.call("GET", "forwards the connection")
        assert client.pipeline([("SELECT", DETACHED), ("WATCH", "reset"), ("RESET",)]) == [b"OK", b"OK", b"RESET"]
        assert client.pipeline([("MULTI",), ("SET", "reset", 1), ("EXEC",)])[-1] == [b"OK"]


def test_jobs_of_several_shards_are_acknowledged_with_a_result(sharded):
    with connect(sharded.nodes[0], SPREAD) as client:
        jobs = [client.call("ADDJOB", queue, "body", 0, "RESULT", 60) for queue in key_in_each_shard(sharded, "jobs")]
        assert isinstance(client.call("ACKJOB", *jobs, "RESULT"), Refused)
        assert client.call("ACKJOB", *jobs, "RESULT", "finished") == len(jobs)
        assert all("finished" in str(client.call("AWAITJOB", job, "TIMEOUT", 1)) for job in jobs)
