"""FLUSHDB keeps the declared queues without having them in memory twice."""

import random

import pytest

from tests.harness import wait_until
from tests.harness.broker import open_channel
from tests.harness.confined import HAS_NAMESPACES, Confined

pytestmark = [pytest.mark.long, pytest.mark.serial, pytest.mark.skipif(not HAS_NAMESPACES, reason="needs namespaces")]

GROUP_BYTES = 160 << 20
QUEUES = [f"queue{number}" for number in range(100)]
JOB_COUNT = 450
KEY_COUNT = 600_000


def bodies_of(queue):
    return [f"{queue} {number} ".encode().ljust(1000) for number in range(JOB_COUNT)]


def assert_only_the_queues_are_left(server):
    assert server.peak_bytes() < GROUP_BYTES - (32 << 20)
    assert server.call("DBSIZE") == len(QUEUES)
    for queue in QUEUES:
        assert [job[2] for job in server.call("QPEEK", queue, JOB_COUNT)] == bodies_of(queue)


def start_with_keys_and_queues(start_server, partition_count):
    server = start_server(
        f"--partitions {partition_count} --io-threads 2", kind=Confined, group_bytes=GROUP_BYTES, amqp=True
    )
    dice = random.Random(1)
    with server.connect() as client:
        for start in range(0, KEY_COUNT, 1000):
            client.call("MSET", *(word for key in range(start, start + 1000) for word in (key, dice.randbytes(60))))
    server.restart()
    wait_until(lambda: KEY_COUNT / 2 < int(server.info("memory")["larder_cold_keys"]), "the keys are cold")
    with open_channel(server) as channel, server.connect() as client:
        for queue in QUEUES:
            channel.queue_declare(queue, durable=True)
            client.pipeline([("ADDJOB", queue, body, 0) for body in bodies_of(queue)])
    return server


def test_a_flush_that_does_not_fit_is_refused_until_the_queues_are_drained(start_server):
    server = start_with_keys_and_queues(start_server, 1)
    assert "no memory left to keep the declared queues" in str(server.call("FLUSHDB"))
    assert server.call("DBSIZE") == KEY_COUNT + len(QUEUES)
    with open_channel(server) as channel:
        for queue in QUEUES[10:]:
            channel.queue_purge(queue)
    assert server.call("FLUSHDB") == b"OK"
    assert (server.call("DBSIZE"), server.call("QLEN", QUEUES[0])) == (10, JOB_COUNT)
    assert server.peak_bytes() < GROUP_BYTES


def test_a_flush_of_cold_keys_beside_deep_queues(start_server):
    server = start_with_keys_and_queues(start_server, 16)
    with server.connect() as client:
        assert "no memory left for the undo log" in str(client.pipeline([("MULTI",), ("FLUSHDB",), ("EXEC",)])[-1])
        assert client.call("DBSIZE") == KEY_COUNT + len(QUEUES)
    assert server.call("FLUSHDB") == b"OK"
    assert server.peak_bytes() < GROUP_BYTES - (32 << 20)
    server.restart(kill=True)
    assert_only_the_queues_are_left(server)
    wait_until(lambda: server.call("SAVE") == b"OK")
    server.restart(kill=True)
    assert_only_the_queues_are_left(server)
