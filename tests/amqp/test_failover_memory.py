"""A new leader finds more unacknowledged messages than one command lists, or than it has memory to copy."""

import contextlib
import resource
import shlex

import pytest

from tests.amqp.support import count
from tests.harness import Refused, amqp, wait_until
from tests.harness.broker import open_channel
from tests.harness.paths import LARDER

# Every ID repeats the name, so a copy of a lease is much larger than the lease.
QUEUE = "q" * 250
# The worker of a connection that could return.
ABSENT = f"w\0amqp#{1 << 63}"
LIMIT_BYTES = 256 << 20


def fill(node, total):
    with open_channel(node) as channel:
        channel.queue_declare(QUEUE, durable=True)
    add = "for i = 1, 2500 do redis.call('ADDJOB', KEYS[1], 'body', 0) end"
    with node.connect() as client:
        assert {client.call("EVAL", add, 1, QUEUE) for _ in range(total // 2500)} == {None}


def receive(wire, total):
    wire.consume(QUEUE)
    for _ in range(total):
        wire.wait(amqp.DELIVER)


def lease_all(node, worker):
    """Lifts `ulimit -d` meanwhile. It also counts the allocator's free pages, so the node could otherwise refuse the last leases."""
    limits = resource.prlimit(node.process.pid, resource.RLIMIT_DATA, (resource.RLIM_INFINITY,) * 2)
    with node.connect() as client:
        while client.call("QLEN", QUEUE):
            assert isinstance(client.call("AMQP", "TAKE", worker, 0, 1 << 20, QUEUE, 1000), list)
    resource.prlimit(node.process.pid, resource.RLIMIT_DATA, limits)


@pytest.fixture
def small_cluster(start_cluster, tmp_path):
    """Each node runs under a soft `ulimit -d`."""
    program = tmp_path / "small-larder"
    program.write_text(f'#!/bin/sh\nexec prlimit --data={LIMIT_BYTES}: {shlex.quote(str(LARDER.resolve()))} "$@"\n')
    program.chmod(0o755)
    return start_cluster("--partitions 4", amqp=True, program=program)


def test_leases_are_listed_in_pages(broker):
    fill(broker, 2500)
    broker.call("AMQP", "TAKE", "w", 0, 1 << 20, QUEUE, 3)
    leases = broker.call("AMQP", "LEASES", QUEUE)
    assert leases[2::3] == [b"w"] * 3
    assert broker.call("AMQP", "LEASES", QUEUE, 2) == leases[:6]
    assert broker.call("FASTACK", leases[3]) == 1
    assert broker.call("AMQP", "LEASES", QUEUE, 2, leases[3]) == leases[6:]
    for wrong in ([-1], [1, "no id"], [1, leases[0], leases[0]]):
        assert isinstance(broker.call("AMQP", "LEASES", QUEUE, *wrong), Refused)


def test_a_connection_keeps_several_pages_of_leases(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    node = cluster.leader()
    fill(node, 2500)
    with contextlib.closing(amqp.Wire(node.amqp_port)) as wire:
        receive(wire, 2500)
        cluster.make_leader(cluster.follower())
        wire.socket.sendall(amqp.method(1, amqp.ACK, (2500).to_bytes(8) + b"\1"))
        wait_until(lambda: node.call("AMQP", "LEASES", QUEUE, 1) == [], "all are acknowledged")
        assert node.call("QLEN", QUEUE) == 0


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.parametrize("worker", ["w", ABSENT], ids=["no connection", "absent connection"])
def test_a_new_leader_requeues_more_leases_than_it_can_copy(small_cluster, worker):
    leader, successor, total = small_cluster.leader(), small_cluster.follower(), 250_000
    fill(leader, total)
    lease_all(leader, worker)
    small_cluster.make_leader(successor)
    wait_until(lambda: successor.call("QLEN", QUEUE) == total, "all are requeued", timeout=120)


@pytest.mark.long
@pytest.mark.serial
def test_a_connection_is_closed_if_its_deliveries_do_not_fit(small_cluster):
    leader, successor, total = small_cluster.leader(), small_cluster.follower(), 10_000
    fill(leader, total)
    with contextlib.closing(amqp.Wire(leader.amqp_port)) as wire:
        receive(wire, total)
        # More leases of the same connection, for which the old leader needs little memory.
        worker = leader.call("AMQP", "LEASES", QUEUE, 1)[2]
        wire.call((20, 20), b"\0", (20, 21))  # channel.flow stops the deliveries.
        fill(leader, 200_000)
        lease_all(leader, worker)
        small_cluster.make_leader(successor)
        assert b"no memory for its unacknowledged messages" in wire.wait(amqp.CLOSE)
    with open_channel(successor) as channel:
        wait_until(lambda: count(channel, QUEUE) == total + 200_000, "all are requeued", timeout=120)
