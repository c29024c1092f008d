"""A node that is stopped with SIGTERM sends the replies to all pops that took effect."""

import contextlib
import itertools
import subprocess

import pytest

from tests.harness import Background, Closed, encode, wait_until

ELEMENT_COUNT = 50_000
CONSUMERS_PER_NODE = 8
POPS_MIN = 200


def consume(connection, command, received, may_close):
    """Pops until the connection ends or the element `end` arrives."""
    with contextlib.suppress(Closed) if may_close else contextlib.nullcontext(), connection:
        while True:
            reply = connection.call(*command)
            element = reply[1] if isinstance(reply, list) else reply
            if element in (None, b"end"):
                return
            received.append(int(element))


def start_consumers(cluster, stopping, received, *command):
    connections = [(node, node.connect()) for node in cluster.nodes for _ in range(CONSUMERS_PER_NODE)]
    return [Background(consume, connection, command, received, node is stopping) for node, connection in connections]


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.elections
def test_no_popped_element_is_lost(cluster, role):
    cluster.term()
    assert cluster.leader().call("RPUSH", "list", *range(ELEMENT_COUNT)) == ELEMENT_COUNT
    received = []
    stopping = getattr(cluster, role)()
    consumers = start_consumers(cluster, stopping, received, "LPOP", "list")
    wait_until(lambda: len(received) >= POPS_MIN, "the consumers run")
    assert stopping.stop() == 0
    cluster.wait_until_serving()
    left, _ = cluster.leader().connect().pipeline([["MULTI"], ["LLEN", "list"], ["DEL", "list"], ["EXEC"]])[-1]
    for consumer in consumers:
        consumer.result()
    assert sorted(received) == list(range(ELEMENT_COUNT - left))


@pytest.mark.long
@pytest.mark.elections
def test_no_element_for_a_blocked_client_is_lost(cluster):
    cluster.term()
    leader, received, pushed = cluster.leader(), [], []
    consumers = start_consumers(cluster, leader, received, "BLPOP", "list", 0)

    def produce(connection):
        with contextlib.suppress(Closed):
            for start in itertools.count(step=len(consumers)):
                elements = range(start, start + len(consumers))
                assert isinstance(connection.call("RPUSH", "list", *elements), int)
                pushed.extend(elements)

    producer = Background(produce, leader.connect())
    wait_until(lambda: len(received) >= POPS_MIN, "the consumers run")
    assert leader.stop() == 0
    producer.result()
    cluster.wait_until_serving()
    cluster.leader().call("RPUSH", "list", *["end"] * len(consumers))
    for consumer in consumers:
        consumer.result()
    left = [int(element) for element in cluster.leader().call("LRANGE", "list", 0, -1) if element != b"end"]
    assert set(pushed) - set(received) - set(left) == set()


def test_a_single_node_finishes_a_reply_that_it_has_begun(start_server):
    """The reply is larger than the socket buffers, and the client reads it only after the signal."""
    server, element = start_server(), b"x" * (16 << 20)
    connection, idle = server.connect(), server.connect()
    assert connection.call("RPUSH", "list", element) == 1
    connection.send(encode("LPOP", "list"))
    wait_until(lambda: idle.call("LLEN", "list") == 0, "the element is popped")
    server.process.terminate()
    with pytest.raises(Closed):
        idle.read()
    assert len(connection.read()) == len(element)
    assert server.wait() == 0


@pytest.mark.long
def test_the_last_voter_does_not_wait_for_a_successor_that_has_just_stopped(start_cluster):
    cluster = start_cluster(size=2)
    leader = cluster.leader()
    cluster.follower().kill()
    assert leader.stop() == 0
    log = leader.log().partition("stopping on SIGTERM")[2]
    # On a busy machine, the follower may have been silent for so long that no transfer begins.
    assert ("transferring leadership" in log) == ("no other voter is left" in log), log


@pytest.mark.long
def test_a_follower_writes_its_final_checkpoint_while_the_others_write(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    load = ["redis-benchmark", "-h", leader.host, "-p", str(leader.port), "-l", "-r", "1000", "-t", "set"]
    with subprocess.Popen(load, stdout=subprocess.DEVNULL) as writers:
        try:
            wait_until(lambda: leader.call("DBSIZE"), "the clients write")
            for _ in range(8):
                assert follower.stop() == 0
                assert "cannot write the final checkpoint" not in follower.log()
                follower.start()
                wait_until(lambda: follower.try_call("WAIT", 2, 100) == 2, "the follower has caught up")
        finally:
            writers.kill()
