"""A large body that is routed to many queues is stored once, and is freed with its last message."""

import random

import pika
import pytest

from tests.amqp.support import DLK, DLX, drain, get
from tests.harness import Refused, run_larder, wait_until
from tests.harness.broker import Broker
from tests.harness.features import clear_features, upgrade, wait_until_upgraded
from tests.harness.files import contents

MIB = 1 << 20
BODY = random.Random(1).randbytes(2 * MIB)
QUEUES = [f"q{number}" for number in range(8)]


def declare(channel, queues=QUEUES, **arguments):
    for queue in queues:
        channel.queue_declare(queue, durable=True, **arguments)
        channel.queue_bind(queue, "amq.fanout")


def publish(channel, body=BODY, **properties):
    channel.basic_publish("amq.fanout", "", body, pika.BasicProperties(**properties))


def publish_native(server, queues=QUEUES, body=BODY):
    """Adds the message to queues that AMQP has not declared, so that all key commands apply to them."""
    targets = [word for queue in queues for word in (queue, "ADD", "0")]
    assert server.call("AMQP", "PUBLISH", "", body, *targets) == len(queues)


def peek(server, queue):
    return [job[2] for job in server.call("QPEEK", queue, 100)]


def wait_for_copies(server, count):
    """Waits until memory has room for exactly so many copies of BODY."""

    def copies():
        return int(server.info("memory")["used_memory_dataset"]) // len(BODY)

    wait_until(lambda: copies() == count, f"memory has {count} copies of the body")


def journal_bytes(server):
    """Segments are preallocated with zeros."""
    return sum(len(segment.rstrip(b"\0")) for segment in contents(server.dir, "journal/*.seg").values())


@pytest.mark.long
def test_four_mib_for_300_queues_are_stored_once(start_server):
    broker, queues = start_server(kind=Broker), [f"q{number}" for number in range(300)]
    with broker.channel() as channel:
        declare(channel, queues)
        channel.confirm_delivery()
        publish(channel, BODY * 2)
        wait_for_copies(broker, 2)
        # A checkpoint would add a second copy.
        assert 4 * MIB < journal_bytes(broker) < 9 * MIB
        assert [broker.length(queue) for queue in queues] == [1] * 300
        assert [drain(channel, queue) for queue in queues[::60]] == [[BODY * 2]] * 5


def take(server, queue):
    [(_, job, body)] = server.call("GETJOB", "FROM", queue)
    assert body == BODY
    return job


def acknowledge(_server, channel, queue):
    method, _, body = get(channel, queue)
    assert body == BODY
    channel.basic_ack(method.delivery_tag)


def in_multi(server, *command):
    with server.connect() as resp:
        assert not isinstance(resp.pipeline([["MULTI"], command, ["EXEC"]])[-1][0], Refused)


REMOVALS = {
    "basic.ack": acknowledge,
    "basic.get": lambda _, channel, queue: get(channel, queue, auto_ack=True),
    "basic.reject": lambda _, channel, queue: channel.basic_reject(get(channel, queue)[0].delivery_tag, requeue=False),
    "queue.purge": lambda _, channel, queue: channel.queue_purge(queue),
    "queue.delete": lambda _, channel, queue: channel.queue_delete(queue),
    "x-max-length": lambda _, channel, queue: channel.basic_publish("", queue, b"newer"),
    "ACKJOB": lambda server, _, queue: server.call("ACKJOB", take(server, queue)),
    "DELJOB": lambda server, _, queue: server.call("DELJOB", take(server, queue)),
    "MULTI": lambda server, _, queue: in_multi(server, "GETJOB", "NOACK", "FROM", queue),
    "EVAL": lambda server, _, queue: server.call("EVAL", "return redis.call('QPURGE', KEYS[1])", 1, queue),
}


@pytest.mark.parametrize("remove", REMOVALS.values(), ids=REMOVALS)
def test_the_last_removal_frees_the_body(broker, channel, remove):
    declare(channel, arguments={"x-max-length": 1})
    publish(channel)
    for queue in QUEUES[1:]:
        remove(broker, channel, queue)
    wait_for_copies(broker, 1)
    assert peek(broker, QUEUES[0]) == [BODY]
    remove(broker, channel, QUEUES[0])
    wait_for_copies(broker, 0)


@pytest.mark.parametrize("command", ["DEL {}", "UNLINK {}", "SET {} x", "PEXPIRE {} 1", "RENAME text {}"])
def test_key_commands_release_the_body(server, command):
    publish_native(server)
    for queue in QUEUES:
        assert peek(server, queue) == [BODY]
        wait_for_copies(server, 1)
        server.call("SET", "text", "x")
        server.call(*command.format(queue).split())
    wait_for_copies(server, 0)


def test_expired_messages_release_the_body(broker, channel):
    declare(channel, QUEUES[1:], arguments={"x-message-ttl": 100})
    declare(channel, QUEUES[:1])
    publish(channel)
    wait_until(lambda: broker.call("EXISTS", *QUEUES) == 1, "the messages expire")
    wait_for_copies(broker, 1)
    assert drain(channel, QUEUES[0]) == [BODY]
    wait_for_copies(broker, 0)


def test_dead_letters_keep_sharing_the_body(broker, channel):
    channel.queue_declare("dead")
    declare(channel, arguments={DLX: "", DLK: "dead"})
    publish(channel, expiration="1")
    wait_until(lambda: broker.length("dead") == len(QUEUES), "the messages are dead-lettered")
    wait_for_copies(broker, 1)
    assert drain(channel, "dead") == [BODY] * len(QUEUES)
    wait_for_copies(broker, 0)


def test_native_dead_letter_queues_keep_sharing_the_body(server):
    publish_native(server)
    for queue in QUEUES:
        assert server.call("QSET", queue, "ATTEMPTS", 1, "DEADTO", "dead") == b"OK"
        server.call("NACK", take(server, queue))
    wait_until(lambda: peek(server, "dead") == [BODY] * len(QUEUES), "the jobs have moved")
    wait_for_copies(server, 1)
    server.call("DEL", "dead")
    wait_for_copies(server, 0)


def test_a_replaced_message_gets_its_own_body(server):
    publish_native(server)
    assert server.call("AMQP", "PUBLISH", "", "other", "new", "ADD", "0", "q0", "DROP", take(server, "q0")) == 1
    assert [peek(server, queue) for queue in ("new", "q0", "q1")] == [[b"other"], [], [BODY]]


@pytest.mark.parametrize("restart", [None, "stop", "kill"])
@pytest.mark.parametrize("key_count", [1, 1000], ids=["deleting", "copying"])
def test_flushdb_releases_only_the_bodies_of_native_queues(broker, restart, key_count):
    assert broker.call("MSET", *(word for number in range(key_count) for word in (f"{{q0}}{number}", "x"))) == b"OK"
    with broker.channel() as channel:
        declare(channel, QUEUES[:2])
    # One native queue is in the partition of a declared one.
    publish_native(broker, [*QUEUES, "{q0}native"])
    publish_native(broker, QUEUES[2:], BODY[::-1])
    assert broker.call("FLUSHDB") == b"OK"
    if restart:
        broker.restart(kill=restart == "kill")
    assert [peek(broker, queue) for queue in QUEUES[:3]] == [[BODY], [BODY], []]
    wait_for_copies(broker, 1)
    assert broker.call("FLUSHALL") == b"OK"
    wait_for_copies(broker, 0)


def test_a_body_follows_swapdb_and_is_freed_within_its_transaction(start_server):
    server = start_server("--partitions 1")
    publish_native(server)
    with server.connect() as resp:
        assert resp.pipeline([["SWAPDB", 0, 5], ["FLUSHDB"], ["SELECT", 5]]) == [b"OK"] * 3
        assert resp.call("QPEEK", "q3", 1)[0][2] == BODY
        command = ["AMQP", "PUBLISH", "", BODY, "a", "ADD", "0", "b", "ADD", "0"]
        assert resp.pipeline([["MULTI"], command, ["FLUSHDB"], ["EXEC"]])[-1] == [2, b"OK"]
    wait_for_copies(server, 0)


def test_a_transaction_shares_each_body(broker):
    bodies = [BODY, b"small", BODY[::-1]]
    with broker.channel() as channel:
        declare(channel)
        channel.tx_select()
        for body in bodies:
            publish(channel, body)
        channel.tx_commit()
        wait_for_copies(broker, 2)
        assert all(drain(channel, queue) == bodies for queue in QUEUES)
    wait_for_copies(broker, 0)


def test_byte_limits_count_the_whole_body(broker, channel):
    declare(channel, arguments={"x-max-length-bytes": 5 * MIB})
    bodies = [bytes([number]) + BODY for number in range(3)]
    for body in bodies:
        publish(channel, body)
    wait_for_copies(broker, 2)
    assert all(drain(channel, queue) == bodies[1:] for queue in QUEUES)


@pytest.mark.crash
@pytest.mark.parametrize("checkpoint", [False, True])
def test_a_crash_neither_loses_nor_leaks_a_body(broker, checkpoint):
    publish_native(broker)
    broker.call("DEL", *QUEUES[:3])
    if checkpoint:
        assert broker.call("SAVE") == b"OK"
    broker.call("DEL", *QUEUES[3:-1])
    broker.restart(kill=True)
    job = take(broker, QUEUES[-1])
    wait_for_copies(broker, 1)
    assert broker.call("ACKJOB", job) == 1
    wait_for_copies(broker, 0)
    broker.restart(kill=True)
    wait_for_copies(broker, 0)


def test_shared_and_own_bodies_spill_and_are_never_evicted(broker, channel):
    declare(channel, QUEUES[:2])
    # The shared body is amid small ones, which are spilled in blocks.
    bodies = [b"%1000d" % number for number in range(60)]
    bodies[30] = BODY
    for body in bodies:
        publish(channel, body)
    assert broker.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
    wait_for_copies(broker, 0)
    assert drain(channel, "q0") == bodies
    broker.call("SET", "cached", "x")
    assert broker.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru") == b"OK"
    wait_until(lambda: broker.call("EXISTS", "cached") == 0, "the cache is evicted")
    assert peek(broker, "q1") == bodies


def test_a_backup_has_the_body(server, start_server, tmp_path):
    publish_native(server)
    assert run_larder("backup", tmp_path / "backups", "--port", server.port).returncode == 0
    restored = start_server(start=False)
    assert run_larder("restore", tmp_path / "backups", "--data-dir", restored.dir).returncode == 0
    restored.start()
    assert all(peek(restored, queue) == [BODY] for queue in QUEUES)
    wait_for_copies(restored, 1)


@pytest.mark.parametrize("command", ["MOVE q0 1", "COPY q0 q0 DB 1"])
@pytest.mark.parametrize("queues", [QUEUES, QUEUES[:1]], ids=["shared", "own"])
def test_a_queue_takes_its_bodies_to_another_database(server, queues, command):
    publish_native(server, queues)
    assert isinstance(server.call("DUMP", "q0"), Refused)
    assert server.call(*command.split()) == 1
    assert server.call("FLUSHDB") == b"OK"
    server.restart()
    with server.connect() as resp:
        assert resp.pipeline([["SELECT", 1], ["QPEEK", "q0", 1]])[-1][0][2] == BODY


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_followers_store_the_body_once_and_free_it_after_a_failover(cluster):
    cluster.write("key")
    targets = [word for queue in QUEUES for word in (queue, "ADD", "0 - 1")]
    cluster.follower().call("AMQP", "PUBLISH", "", BODY, *targets)
    for node in cluster.nodes:
        wait_for_copies(node, 1)
    cluster.leader().kill()
    survivor = cluster.running()[0]
    for queue in QUEUES:
        assert (peek(survivor, queue), survivor.call("DEL", queue)) == ([BODY], 1)
    for node in cluster.running():
        wait_for_copies(node, 0)


@pytest.mark.long
def test_bodies_are_shared_only_after_the_upgrade(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: node.call("SET", "key", "x") == b"OK", "the node leads")
    publish_native(node, QUEUES[:3])
    wait_for_copies(node, 3)
    upgrade(node)
    wait_until_upgraded(node)
    publish_native(node, QUEUES[:3])
    wait_for_copies(node, 4)
    assert peek(node, "q0") == [BODY, BODY]
