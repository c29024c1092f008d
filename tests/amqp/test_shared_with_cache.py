"""A cache and a broker in one database: commands that are meant for the cache leave declared queues alone."""

import contextlib
import json

import pika
import pytest

from tests.amqp.support import drain
from tests.harness import LARDER, Refused, free_port, run_larder, wait_until
from tests.harness.broker import Broker
from tests.harness.features import clear_features, upgrade
from tests.harness.gearman import GET_STATUS, STATUS_RES, SUBMIT_JOB, WORK_FAIL, Gearman
from tests.harness.releases import RELEASE_2F690EA, RELEASE_360AD26, needs_2f690ea, needs_360ad26
from tests.operations.recovery import metric

# Large bodies are stored apart from their queue.
BODIES = [b"small", bytes(20_000), b"last"]
# The hash tags put these keys into the partitions of the queue and of the topology.
CACHE = [f"{prefix}{number}" for prefix in ("key", "{orders}", "{amqp:topology}") for number in range(30)]
OVERWRITES = """
    SET orders x; SET orders x NX; SET orders x PXAT 1; SETNX orders x; SETEX orders 9 x; GETSET orders x
    MSET other x orders x; MSETNX other x orders x; MSETEX 2 other x orders x; INCR orders; APPEND orders x
    LPUSH orders x; HSET orders f x; SADD orders x; ZADD orders 1 x; XADD orders * f x; PFADD orders x
    RENAME text orders; RENAMENX text orders; RENAME orders other; COPY text orders REPLACE; MOVE orders 1
    SUNIONSTORE orders set; SINTERSTORE orders none; ZUNIONSTORE orders 1 zset; ZRANGESTORE orders none 0 -1
    SORT list STORE orders; BITOP NOT orders text; SMOVE set orders 1; LMOVE list orders LEFT LEFT
    GEOSEARCHSTORE orders zset FROMLONLAT 0 0 BYRADIUS 1 m; GEORADIUS zset 0 0 1 m STORE orders
    EXPIRE orders 0; PEXPIRE orders 100000; HUSTMQ PUB orders -1 9000 x
"""


@contextlib.contextmanager
def open_channel(server, port=None):
    with pika.BlockingConnection(pika.ConnectionParameters(server.host, port or server.amqp_port)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def declare(server, bodies=BODIES, port=None):
    with open_channel(server, port) as channel:
        channel.exchange_declare("shop", "topic", durable=True)
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "shop", "order.*")
        for body in bodies:
            channel.basic_publish("shop", "order.new", body, mandatory=True)


def assert_intact(server, bodies=BODIES, port=None):
    """Checks the messages, the binding and the protection, without declaring anything."""
    with open_channel(server, port) as channel:
        channel.basic_publish("shop", "order.new", b"new", mandatory=True)
        assert drain(channel, "orders") == [*bodies, b"new"]
    assert is_protected(server)


def is_protected(server):
    return "AMQP has declared" in str(server.call("PERSIST", "orders"))


def fill_cache(server):
    assert server.call("MSET", *(word for key in CACHE for word in (key, "x"))) == b"OK"
    for queue in ("native", "{orders}native", "{amqp:topology}native"):
        assert isinstance(server.call("ADDJOB", queue, bytes(20_000), 0), bytes)


def crowd(server, count=1000):
    """Adds so many keys to the partition of the queue that a flush copies the queue instead of deleting them."""
    for first in range(0, count, 1000):
        assert (
            server.call("MSET", *(word for n in range(first, first + 1000) for word in (f"{{orders}}:{n}", "x")))
            == b"OK"
        )


def overfill(server):
    assert server.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", 1) == b"OK"
    wait_until(lambda: server.call("EXISTS", *CACHE) == 0, "the cache is evicted")
    assert server.call("CONFIG", "SET", "maxmemory", 0) == b"OK"


@pytest.mark.parametrize("restart", [None, "stop", "kill"])
def test_flushdb_keeps_declared_queues(broker, restart):
    declare(broker)
    fill_cache(broker)
    assert broker.call("FLUSHDB") == b"OK"
    if restart:
        broker.restart(kill=restart == "kill")
    assert broker.call("KEYS", "*") == [b"orders"]
    assert_intact(broker)


@pytest.mark.parametrize("restart", [None, "stop", "kill"])
def test_flushall_removes_messages_and_keeps_declarations(broker, restart):
    declare(broker)
    fill_cache(broker)
    assert broker.call("FLUSHALL") == b"OK"
    if restart:
        broker.restart(kill=restart == "kill")
    assert broker.call("DBSIZE") == 0
    assert_intact(broker, [])


@pytest.mark.long
@pytest.mark.parametrize(("flush", "bodies"), [("FLUSHDB", BODIES), ("FLUSHALL", [])])
def test_a_flush_and_its_replay_load_no_cold_key(start_server, flush, bodies):
    broker = start_server("--maxmemory 1mb --partitions 2", kind=Broker, admin=True)
    declare(broker)
    crowd(broker, 60_000)
    wait_until(lambda: int(broker.info("memory")["larder_cold_keys"]) > 30_000, "the keys leave memory")
    wait_until(lambda: broker.call("SAVE") == b"OK")
    assert broker.call(flush) == b"OK"
    assert metric(broker, "cold_key_loads_total") == 0
    broker.restart(kill=True)
    assert metric(broker, "cold_key_loads_total") == 0
    assert broker.call("KEYS", "*") == ([b"orders"] if bodies else [])
    assert_intact(broker, bodies)


def test_an_aborted_flush_that_is_the_first_write_keeps_all_bodies(broker):
    declare(broker)
    crowd(broker)
    assert isinstance(broker.call("ADDJOB", "{orders}native", BODIES[1], 0), bytes)
    assert "on purpose" in str(broker.call("EVAL", "#!lua flags=atomic\nredis.call('FLUSHDB') error('on purpose')", 0))
    assert broker.call("SET", "{orders}next", "x") == b"OK"
    broker.restart(kill=True)
    assert broker.call("QPEEK", "{orders}native", 1)[0][2] == BODIES[1]
    assert_intact(broker, BODIES)


def test_a_script_can_abort_or_repeat_a_flush_that_copies_a_queue(broker):
    declare(broker)
    crowd(broker)
    assert isinstance(broker.call("ADDJOB", "{orders}native", BODIES[1], 0), bytes)
    script = """#!lua flags=atomic,allow-cross-slot-keys
        for round = 1, 2 do
            redis.call('ADDJOB', 'orders', 'job', 0)
            for n = 1, 500 do redis.call('SET', '{orders}new' .. n, 'x') end
            redis.call('FLUSHDB')
        end
        return ARGV[1] and error(ARGV[1]) or redis.call('DBSIZE')"""
    assert "on purpose" in str(broker.call("EVAL", script, 0, "on purpose"))
    assert (broker.call("DBSIZE"), broker.call("QPEEK", "{orders}native", 1)[0][2]) == (1002, BODIES[1])
    assert broker.call("EVAL", script, 0) == 1
    broker.restart(kill=True)
    assert_intact(broker, [*BODIES, b"job", b"job"])


@pytest.mark.long
@needs_360ad26
def test_a_follower_of_the_previous_release_replays_a_flush_that_copies_a_queue(start_cluster):
    cluster = start_cluster(program=RELEASE_360AD26)
    follower, leader = cluster.leader(), cluster.follower()
    leader.program = LARDER
    leader.restart()
    cluster.make_leader(leader)
    declare(leader, port=open_amqp_port(leader))
    crowd(leader)
    wait_until(lambda: follower.call("LEVEL", "ONE", "DBSIZE") == 1001, "the follower has the keys")
    assert leader.call("FLUSHDB") == b"OK"
    wait_until(lambda: follower.call("LEVEL", "ONE", "DBSIZE") == 1, "the follower has applied the flush")
    assert [job[2] for job in follower.call("LEVEL", "ONE", "QPEEK", "orders", 9)] == BODIES


@pytest.mark.parametrize("key_count", [0, 1000], ids=["deleting", "copying"])
def test_a_consumer_keeps_its_message_during_flushdb(broker, channel, key_count):
    declare(broker)
    crowd(broker, key_count)
    tag = channel.basic_get("orders")[0].delivery_tag
    assert broker.call("FLUSHDB") == b"OK"
    channel.basic_nack(tag)
    wait_until(lambda: broker.length("orders") == len(BODIES))
    assert broker.call("GETJOB", "NOACK", "FROM", "orders")[0][2] == BODIES[0]
    assert_intact(broker, BODIES[1:])


def test_deleting_every_key_skips_declared_queues(broker):
    declare(broker)
    fill_cache(broker)
    keys = broker.call("KEYS", "*")
    assert broker.call("DEL", *keys) == len(keys) - 1
    assert broker.call("UNLINK", "orders", "amqp:topology") == 0
    assert_intact(broker)


@pytest.mark.parametrize("bodies", [[], BODIES], ids=["empty", "with messages"])
def test_writes_of_other_types_are_refused(broker, bodies):
    declare(broker, bodies)
    with broker.connect() as resp:
        for command in ("SET text x", "SADD set 1", "ZADD zset 1 x", "RPUSH list 1"):
            resp.call(*command.split())
        commands = [command.split() for line in OVERWRITES.strip().splitlines() for command in line.split(";")]
        commands.append(["RESTORE", "orders", 0, resp.call("DUMP", "text"), "REPLACE"])
        commands.append(["EVAL", "return redis.call('set', 'orders', 'x')", 0])
        for command in commands:
            assert "WRONGTYPE" in str(resp.call(*command)), command
        assert resp.call("EXISTS", "other") == 0
        resp.call("MULTI"), resp.call("SET", "orders", "x")
        assert isinstance(resp.call("EXEC")[0], Refused)
        assert "AMQP" in str(resp.call("SWAPDB", 1, 0))
        assert [resp.call("SELECT", 1), resp.call("SET", "orders", "x"), resp.call("SWAPDB", 2, 3)] == [b"OK"] * 3
        assert "WRONGTYPE" in str(resp.call("COPY", "orders", "orders", "DB", 0, "REPLACE"))
        assert resp.call("MOVE", "orders", 0) != 1
    assert_intact(broker, bodies)


def test_a_deleted_queue_frees_its_name_and_native_queues_are_ordinary_keys(broker):
    declare(broker)
    with broker.channel() as channel:
        channel.queue_delete("orders")
    broker.call("ADDJOB", "native", "x", 0)
    assert broker.call("MSET", "orders", "x", "native", "x") == b"OK"
    broker.restart(kill=True)
    assert broker.call("DEL", "orders", "native") == 2


def test_a_bucket_and_a_hustdb_item_can_have_the_name_of_a_queue(broker):
    declare(broker, [])
    for command in ("BLOB CREATE orders", "BLOB PUT orders name x", "HUSTDB PUT orders x 0 0"):
        assert not isinstance(broker.call(*command.split()), Refused), command
    assert broker.call("FLUSHDB") == b"OK"
    assert broker.call("BLOB", "GET", "orders", "name") == b"x"
    assert_intact(broker, [])


def test_a_declaration_removes_the_expiry_of_a_native_queue(broker):
    broker.call("ADDJOB", "orders", "job", 0)
    assert broker.call("EXPIRE", "orders", 1000) == 1
    declare(broker)
    assert broker.call("TTL", "orders") == -1


def test_delayed_messages_survive_flushdb(broker, channel):
    channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    channel.basic_publish("later", "", b"x", pika.BasicProperties(headers={"x-delay": 3_600_000}))
    assert broker.call("FLUSHDB") == b"OK"
    assert broker.call("DEL", "amqp:delayed:later") == 0
    assert broker.call("KEYS", "*") == [b"amqp:delayed:later"]


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
def test_a_gearman_client_learns_that_its_job_was_flushed(start_server, flush):
    """The first function is in the partition of the declared queue."""
    broker = start_server(kind=Broker, ports=["gearman"])
    declare(broker)
    for function in ("{orders}resize", "resize"):
        with contextlib.closing(Gearman(broker.gearman_port)) as client:
            handle = client.submit(SUBMIT_JOB, function, "", "x")
            assert broker.call(flush) == b"OK"
            assert client.read() == (WORK_FAIL, handle)
            assert client.request(GET_STATUS, handle)[:3] == (STATUS_RES, handle, b"0")


@pytest.mark.parametrize(("key_count", "key_bytes"), [(100, 20_000), (20_000, 100)], ids=["deleting", "copying"])
def test_flushdb_frees_the_bodies_of_native_queues_and_can_exceed_a_segment(start_server, key_count, key_bytes):
    broker = start_server("--segment-bytes", "1mb", kind=Broker)
    declare(broker)
    before = int(broker.info("memory")["used_memory_dataset"])
    broker.call("ADDJOB", "{orders}native", bytes(4 << 20), 0)
    broker.call("MSET", *(word for number in range(key_count) for word in (f"{{orders}}{number:0{key_bytes}}", "x")))
    assert broker.call("FLUSHDB") == b"OK"
    wait_until(lambda: int(broker.info("memory")["used_memory_dataset"]) < before + (3 << 20), "the body is freed")
    broker.restart(kill=True)
    assert broker.call("KEYS", "*") == [b"orders"]
    assert_intact(broker)


def test_eviction_keeps_the_topology(broker):
    declare(broker)
    fill_cache(broker)
    overfill(broker)
    broker.restart(kill=True)
    assert_intact(broker)


def test_a_spilled_topology_can_be_changed(broker):
    declare(broker)
    with open_channel(broker) as channel:
        assert broker.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
        for number in range(20):
            channel.queue_declare(f"queue-{number}", durable=True)
            assert broker.call("FLUSHDB") == b"OK"
            channel.queue_delete(f"queue-{number}")
    broker.restart(kill=True)
    assert_intact(broker)


def test_a_backup_has_the_topology_and_an_export_does_not(broker, start_server, tmp_path):
    declare(broker, [])
    broker.call("SET", "key", "x")
    exported = run_larder("export", "-", "--format", "json", "--port", broker.port)
    assert (exported.returncode, [json.loads(line)["key"] for line in exported.stdout.splitlines()]) == (0, ["key"])
    declare(broker)
    assert run_larder("backup", tmp_path / "backups", "--port", broker.port).returncode == 0
    restored = start_server(kind=Broker)
    restored.stop()
    restored.dir.rename(tmp_path / "unused")
    assert run_larder("restore", tmp_path / "backups", "--data-dir", restored.dir).returncode == 0
    restored.start()
    assert_intact(restored)


def open_amqp_port(node):
    port = free_port()
    assert node.call("CONFIG", "SET", "amqp-port", port) == b"OK"
    return port


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_a_flush_through_a_follower_and_a_failover_keep_the_queue(cluster):
    cluster.write("cached")
    ports = {node: open_amqp_port(node) for node in cluster.nodes}
    follower = cluster.follower()
    declare(follower, port=ports[follower])
    assert [follower.call("SET", "{orders}key", "x"), follower.call("FLUSHDB")] == [b"OK", b"OK"]
    length = follower.call("QLEN", "orders")
    assert length > 0
    cluster.leader().kill()
    node = cluster.running()[0]
    assert [node.call("KEYS", "*"), node.call("QLEN", "orders")] == [[b"orders"], length]
    assert is_protected(node)
    with open_channel(node, ports[node]) as channel:
        channel.basic_publish("shop", "order.new", b"new", mandatory=True)


@pytest.mark.long
def test_the_old_format_is_kept_safe_until_the_upgrade_and_then_migrated(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: node.call("SET", "key", "x") == b"OK", "the node leads")
    port = open_amqp_port(node)
    declare(node, port=port)
    fill_cache(node)
    overfill(node)
    assert node.call("DEL", "amqp:topology") == 0
    assert isinstance(node.call("SET", "amqp:topology", "x"), Refused)
    assert node.call("FLUSHALL") == b"OK"
    assert node.call("KEYS", "*") == [b"amqp:topology"]
    declare(node, port=port)
    assert node.call("FLUSHDB") == b"OK"
    assert sorted(node.call("KEYS", "*")) == [b"amqp:topology", b"orders"]
    crowd(node)
    assert node.call("MSET", *(word for n in range(1000) for word in (f"{{amqp:topology}}{n}", "x"))) == b"OK"
    assert node.call("FLUSHDB") == b"OK"
    assert sorted(node.call("KEYS", "*")) == [b"amqp:topology", b"orders"]
    assert not is_protected(node)
    upgrade(node)
    wait_until(lambda: is_protected(node), "the topology is migrated")
    assert node.call("KEYS", "*") == [b"orders"]
    node.restart(kill=True)
    wait_until(lambda: is_protected(node), "the node leads")
    assert_intact(node, port=open_amqp_port(node))


@pytest.mark.long
@needs_2f690ea
def test_the_directory_of_an_earlier_release_is_migrated(start_server):
    broker = start_server(kind=Broker, program=RELEASE_2F690EA)
    declare(broker)
    broker.stop()
    broker.program = LARDER
    broker.start()
    wait_until(lambda: is_protected(broker), "the topology is migrated")
    assert broker.call("KEYS", "*") == [b"orders"]
    assert_intact(broker)


def test_a_clients_hash_named_like_the_topology_is_an_ordinary_key(start_server):
    broker = start_server(kind=Broker)
    for value in "12":
        assert broker.call("HSET", "amqp:topology", "queue:mine", value) in (0, 1)
        broker.restart()
    declare(broker)
    broker.restart()
    assert broker.call("HGETALL", "amqp:topology") == [b"queue:mine", b"2"]
    assert broker.call("DEL", "amqp:topology") == 1
    assert_intact(broker)


def test_the_upgrade_leaves_a_clients_fields_in_the_hash(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: node.call("HSET", "amqp:topology", "owner", "ann") == 1, "the node leads")
    port = open_amqp_port(node)
    declare(node, port=port)
    upgrade(node)
    wait_until(lambda: is_protected(node), "the topology is migrated")
    assert node.call("HGETALL", "amqp:topology") == [b"owner", b"ann"]
    assert_intact(node, port=port)


def test_a_clients_fields_that_were_hidden_come_back(start_server):
    broker = start_server(kind=Broker)
    declare(broker)
    assert broker.call("AMQP", "DECLARE", "amqp:topology", "amqp:topology", "owner", "ann") == b"OK"
    broker.restart()
    wait_until(lambda: broker.call("HGETALL", "amqp:topology") == [b"owner", b"ann"])
    assert_intact(broker)
