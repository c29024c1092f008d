"""Clients that close their connection while a command waits for the keys of a long script."""

import contextlib
import socket
import time

import pytest

from tests.harness import Closed, Refused, encode, wait_until
from tests.harness.shards import key_in, node_of, shards_of, spread, stabilize

pytestmark = pytest.mark.long

FLAGS = "--busy-reply-threshold 0"
# Above the second after which a node drops a command.
SCRIPT_SECONDS = 4
SLEEP = """
redis.log(redis.LOG_WARNING, 'the script has begun')
local stop = redis.call('TIME')[1] + ARGV[1]
while tonumber(redis.call('TIME')[1]) <= stop do end
return redis.call('GET', KEYS[1])
"""
SLEEP_UNTIL = """
redis.log(redis.LOG_WARNING, 'the script has begun')
repeat local now = redis.call('TIME') until now[1] + now[2] / 1e6 > tonumber(ARGV[1])
"""


def check_only_patient_clients_write(node, leader, key):
    requests = [
        [("INCR", key), ("INCR", key)],
        [("GET", key), ("INCR", key)],
        [("MULTI",), ("INCR", key), ("EXEC",)],
        [("EVAL", "return redis.call('INCR', KEYS[1])", 1, key)],
    ]
    with contextlib.ExitStack() as stack:
        script = stack.enter_context(leader.connect())
        patient, *impatient = [stack.enter_context(node.connect()) for _ in range(1 + len(requests))]
        assert {client.call("GET", key) for client in [patient, *impatient]} == {None}
        script.send(encode("EVAL", SLEEP, 1, key, SCRIPT_SECONDS))
        wait_until(lambda: "the script has begun" in leader.log())
        patient.send(encode("INCRBY", key, 100))
        for client, commands in zip(impatient, requests, strict=True):
            client.send(b"".join(encode(*command) for command in commands))
            client.socket.shutdown(socket.SHUT_WR)
        assert script.read() is None
        for client, commands in zip(impatient, requests, strict=True):
            with contextlib.suppress(Closed):
                replies = [client.read() for _ in commands]
                assert isinstance(replies[-1], Refused), (commands, replies)
        assert patient.read() == 100
    assert node.call("GET", key) == b"100"


def test_on_a_single_node(start_server):
    server = start_server(FLAGS)
    check_only_patient_clients_write(server, server, "key")


@pytest.mark.serial
@pytest.mark.parametrize("shape", ["one command", "pipeline"])
def test_short_waits_for_several_scripts_add_up(start_server, shape):
    server = start_server(FLAGS)
    sha = server.call("SCRIPT", "LOAD", SLEEP_UNTIL)  # A known script locks only its keys.
    keys, begun = ["b", "c", "d", "a"], time.time() + 2  # The keys are in the order of their slots.
    commands = [("SET", key, "late") for key in keys]
    if shape == "one command":
        commands = [("MSET", *(arg for command in commands for arg in command[1:]))]
    with contextlib.ExitStack() as stack:
        client, *scripts = [stack.enter_context(server.connect()) for _ in range(1 + len(keys))]
        for number, (script, key) in enumerate(zip(scripts, keys, strict=True), 1):
            script.send(encode("EVALSHA", sha, 1, key, begun + 0.7 * number))
        wait_until(lambda: server.log().count("the script has begun") == len(keys))
        time.sleep(max(0, begun - time.time()))
        client.send(b"".join(encode(*command) for command in commands))
        client.socket.shutdown(socket.SHUT_WR)
        replies = [client.read() for _ in commands]
        assert str(replies[-1]).startswith("TRYAGAIN"), replies
        assert [script.read() for script in scripts] == [None] * len(keys)
    assert server.call("GET", keys[-1]) is None


def test_an_expiry_time_counts_from_the_end_of_the_wait(start_server):
    server = start_server(FLAGS)
    end = time.time() + 2
    with server.connect() as script, server.connect() as client:
        script.send(encode("EVAL", SLEEP_UNTIL, 1, "lock", end))
        wait_until(lambda: "the script has begun" in server.log())
        assert client.pipeline([("SET", key, "x", "EX", 100) for key in ("lock", "next")]) == [b"OK"] * 2
    assert all(end + 99.9 < server.call("PEXPIRETIME", key) / 1000 for key in ("lock", "next"))


def test_through_a_follower(start_cluster):
    cluster = start_cluster(FLAGS)
    check_only_patient_clients_write(cluster.follower(), cluster.leader(), "key")


@pytest.mark.parametrize("is_local", [False, True], ids=["on another node", "on the leader"])
def test_in_a_spread_database(start_cluster, is_local):
    cluster = start_cluster(FLAGS)
    spread(cluster, 0, 2)
    stabilize(cluster)
    shard = shards_of(cluster.leader(), 0)[-1]
    leader = node_of(cluster, shard["leader"])
    node = next(node for node in cluster.nodes if (node is leader) == is_local)
    check_only_patient_clients_write(node, leader, key_in(shard))
