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


def test_a_flush_of_cold_keys_beside_deep_queues(start_server):
    server = start_server("--partitions 16 --io-threads 2", kind=Confined, group_bytes=GROUP_BYTES, amqp=True)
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
        assert "no memory left for the undo log" in str(client.pipeline([("MULTI",), ("FLUSHDB",), ("EXEC",)])[-1])
        assert client.call("DBSIZE") == KEY_COUNT + len(QUEUES)
    assert server.call("FLUSHDB") == b"OK"
    assert server.peak_bytes() < GROUP_BYTES - (32 << 20)
    server.restart(kill=True)
    assert_only_the_queues_are_left(server)
    wait_until(lambda: server.call("SAVE") == b"OK")
    server.restart(kill=True)
    assert_only_the_queues_are_left(server)
