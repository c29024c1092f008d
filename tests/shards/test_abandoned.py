"""Clients that close their connection while a command waits. Most close only the sending side, so that the reply can be read."""

import contextlib
import select
import socket
import threading
import time

import pytest

from tests.harness import Closed, Refused, encode, wait_until
from tests.harness.shards import key_in, node_of, shards_of, spread, stabilize
from tests.harness.threads import Background

pytestmark = pytest.mark.long

DROPPED = "TRYAGAIN the client has closed its connection"
# Above the second after which a node drops a command, and below the ten that it waits for a leader.
OUTAGE_SECONDS = 4


def send_and_close(node, *commands):
    client = node.connect()
    client.send(b"".join(encode(*command) for command in commands))
    client.socket.shutdown(socket.SHUT_WR)
    return client


def replies_of(client):
    replies = []
    with client, contextlib.suppress(Closed):
        while True:
            replies.append(client.read())
    return replies


def is_dropped(reply):
    return isinstance(reply, Refused) and DROPPED in str(reply)


def await_replies(sockets):
    """Returns when each socket has a reply, or the outage is over."""
    end = time.monotonic() + OUTAGE_SECONDS
    for one in sockets:
        select.select([one], [], [], max(0, end - time.monotonic()))


@pytest.mark.elections
def test_no_write_waits_for_a_leader_after_its_client_has_gone(start_cluster):
    cluster = start_cluster()
    spread(cluster, 0, 2)
    stabilize(cluster)
    shards = shards_of(cluster.leader(), 0)
    leaders = [node_of(cluster, shard["leader"]) for shard in shards]
    # A leader would begin a write at once.
    node = next(node for node in cluster.nodes if node not in (cluster.leader(), leaders[0]))
    key, jobs, other = key_in(shards[0]), key_in(shards[0], "jobs"), key_in(shards[1])
    assert node.call("MSET", key, "paid", other, "paid") == b"OK"
    assert node.call("RPUSH", jobs, "a", "b") == 2
    cluster.allow_elections()
    killed = [one for one in cluster.nodes if one is not node]
    for one in killed:
        one.kill()

    whole = send_and_close(node, ("SELECT", 1), ("SET", key, "pending"))
    requests = [
        [("SET", key, "pending")],
        [("LPOP", jobs), ("LPOP", jobs)],
        [("MSET", key, "pending", other, "pending"), ("PING",), ("DEL", other)],
        [("EVAL", "return redis.call('SET', KEYS[1], 'pending')", 1, key)],
        [("LEVEL", "ONE", "SET", key, "pending")],
    ]
    clients = [send_and_close(node, *commands) for commands in requests]
    transaction = send_and_close(node, ("MULTI",), ("SET", key, "pending"), ("EXEC",))
    with socket.create_connection((node.host, node.http_port)) as http:
        http.sendall(f"PUT /v1/kv/{key} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 7\r\n\r\npending".encode())
        http.shutdown(socket.SHUT_WR)
        await_replies([http, *(client.socket for client in clients)])
        for one in killed:
            one.start()
        response = http.makefile("rb").read()

    replies = [replies_of(client) for client in clients]
    executed, selected = replies_of(transaction), replies_of(whole)
    wait_until(lambda: node.call("SET", "served", 1) == b"OK", "the database has its leaders")
    assert wait_until(lambda: node.call("MGET", key, other) == [b"paid"] * 2, "the keys are unchanged", timeout=15)
    assert node.call("LRANGE", jobs, 0, -1) == [b"a", b"b"]
    assert [[is_dropped(reply) for reply in one] for one in replies] == [[True] * len(one) for one in requests], replies
    assert executed[:2] == [b"OK", b"QUEUED"] and is_dropped(executed[2]), executed
    assert not response.startswith(b"HTTP/1.1 2"), response
    assert b"OK" not in selected[1:], selected
    cluster.wait_until_serving()
    with node.connect() as client:
        assert client.pipeline([("SELECT", 1), ("GET", key)]) == [b"OK", None]


@pytest.mark.elections
def test_no_write_to_a_whole_database_outlasts_a_frozen_leader(start_cluster):
    cluster = start_cluster().prevent_elections()
    leader, node = cluster.leader(), cluster.follower()
    assert leader.call("RPUSH", "jobs", "job") == 1
    cluster.allow_elections(OUTAGE_SECONDS * 1000)
    leader.pause()
    requests = [
        [("GET", "a"), ("INCR", "a"), ("MULTI",), ("INCR", "a"), ("EXEC",)],
        [("MULTI",), ("CLIENT", "SETNAME", "mixed"), ("INCR", "b"), ("EXEC",)],
        [("MULTI",), ("SUBSCRIBE", "early"), ("INCR", "c"), ("EXEC",)],
        [("HELLO", 3), ("SUBSCRIBE", "news"), ("BLPOP", "jobs", 0)],
        [("CLIENT", "TRACKING", "ON"), ("INCR", "d")],
        [("CLIENT", "REPLY", "OFF"), ("INCR", "e")],
        [("WATCH", "f"), ("MULTI",), ("INCR", "f"), ("EXEC",)],
        [("FLUSHALL",)],
    ]
    replies = [replies_of(client) for client in [send_and_close(node, *commands) for commands in requests]]
    assert cluster.leader().call("KEYS", "*") == [b"jobs"], replies


def test_a_write_that_waits_on_another_node_is_canceled(start_cluster):
    cluster = start_cluster()
    spread(cluster, 0, 2)
    shard = shards_of(cluster.leader(), 0)[0]
    leader, key = node_of(cluster, shard["leader"]), key_in(shard)
    cluster.make_leader(leader)
    stabilize(cluster)
    assert node_of(cluster, shards_of(leader, 0)[0]["leader"]) is leader
    assert leader.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
    client = send_and_close(cluster.follower(), ("SET", key, "pending"), ("SET", key, "again"))
    await_replies([client.socket])
    assert leader.call("CLIENT", "UNPAUSE") == b"OK"
    assert [is_dropped(reply) for reply in replies_of(client)] == [True, True]
    assert leader.call("GET", key) is None


def test_the_rest_of_a_pipeline_is_dropped_after_a_long_wait_for_the_majority(cluster):
    leader, count = cluster.leader(), 2500
    followers = [node for node in cluster.nodes if node is not leader]
    for node in followers:
        node.pause()
    try:
        # Several reads are needed for this.
        client = send_and_close(leader, *[("INCR", "count")] * count)
        time.sleep(OUTAGE_SECONDS)
    finally:
        for node in followers:
            node.resume()
    replies = replies_of(client)
    run_count = int(leader.call("GET", "count"))
    assert run_count < count == len(replies)
    assert replies[:run_count] == list(range(1, run_count + 1))
    assert all(is_dropped(reply) for reply in replies[run_count:])


def test_a_write_that_waits_for_a_locked_key_is_canceled(start_cluster):
    cluster = start_cluster()
    spread(cluster, 0, 2)
    stabilize(cluster)
    # A transaction locks the shards in this order.
    shards = sorted(shards_of(cluster.leader(), 0), key=lambda shard: shard["shard"])
    leader, paused = (node_of(cluster, shard["leader"]) for shard in shards)
    (follower,) = (node for node in cluster.nodes if node not in (leader, paused))
    key, other = (key_in(shard) for shard in shards)
    cluster.make_leader(paused)
    assert leader.call("MSET", key, "paid", other, "paid") == b"OK"
    assert paused.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
    with contextlib.ExitStack() as stack:
        # Each in turn locks `key` for a lease of two seconds, while it waits for the paused node.
        holders = [stack.enter_context(leader.connect()) for _ in range(20)]
        held = [f"{{{name}}}held" for name in (key, other)]
        for holder in holders:
            assert holder.pipeline([("MULTI",), ("EXISTS", key), ("MSET", held[0], 1, held[1], 1)])[-1] == b"QUEUED"
            holder.send(encode("EXEC"))
        wait_until(lambda: leader.info()["locking_transactions"] == "1", "the key is locked")
        assert follower.call("SET", key_in(shards[0], "free"), 1) == b"OK"
        patient = stack.enter_context(follower.connect())
        patient.send(encode("SET", held[0], 2))
        writes = [("SET", key, "pending"), ("MSET", key, "pending", other, "pending")]
        clients = [send_and_close(node, write, ("DEL", key)) for node in (leader, follower) for write in writes]
        await_replies([client.socket for client in clients])
        assert paused.call("CLIENT", "UNPAUSE") == b"OK"
        replies = [replies_of(client) for client in clients]
        assert [holder.read() for holder in holders] == [[1, b"OK"]] * len(holders) and patient.read() == b"OK"
    assert leader.call("MGET", key, other) == [b"paid"] * 2
    assert [[is_dropped(reply) for reply in one] for one in replies] == [[True, True]] * len(clients), replies


@pytest.mark.parametrize("layout", ["whole", "spread"])
def test_no_write_follows_a_long_wait_at_the_level_all(start_cluster, layout):
    cluster = start_cluster()
    tag = "order"
    if layout == "spread":
        spread(cluster, 0, 2)
        stabilize(cluster)
        shard = shards_of(cluster.leader(), 0)[0]
        tag = key_in(shard)
        cluster.make_leader(node_of(cluster, shard["leader"]))
    cluster.wait_for_voters()
    leader = cluster.leader()
    follower, stopped = (node for node in cluster.nodes if node is not leader)
    stopped.kill()
    keys, clients = [], []
    for node in (leader, follower):
        # The level is that of one command, or of the connection.
        one, every = f"{{{tag}}}one-{node.port}", f"{{{tag}}}every-{node.port}"
        keys += [one, every]
        clients.append(send_and_close(node, ("PING",), ("LEVEL", "ALL", "SET", one, "new"), ("SET", one, "pending")))
        clients.append(send_and_close(node, ("LEVEL", "ALL"), ("SET", every, "new"), ("SET", every, "pending")))
    # The first write has run, so it waits for the third voter until its timeout.
    replies = [replies_of(client) for client in clients]
    assert leader.call("MGET", *keys) == [b"new"] * len(keys), replies
    assert all(str(first).startswith("NOREPLICAS") and is_dropped(second) for _, first, second in replies), replies


@pytest.mark.serial
def test_a_healthy_cluster_serves_clients_that_have_closed_their_sending_side(start_cluster):
    cluster = start_cluster()
    spread(cluster, 0, 2)
    stabilize(cluster)
    first, second = (key_in(shard) for shard in shards_of(cluster.leader(), 0))
    transaction = [("MULTI",), ("INCR", first), ("INCR", second), ("EXEC",)]
    stopped = threading.Event()

    def contend(node):
        count = 0
        with node.connect() as client:
            while not stopped.is_set():
                assert isinstance(client.pipeline(transaction)[-1], list)
                count += 1
        return count

    rivals = [Background(contend, node) for node in cluster.nodes]
    try:
        # Together, the commands of a client take longer than a second.
        commands = [*transaction, ("INCR", first), ("INCR", second)] * 150
        replies = [replies_of(client) for client in [send_and_close(node, *commands) for node in cluster.nodes]]
    finally:
        stopped.set()
    rival_count = sum(rival.result() for rival in rivals)
    assert [len(one) for one in replies] == [len(commands)] * 3
    assert [reply for one in replies for reply in one if isinstance(reply, Refused)] == []
    assert rival_count > 0
    assert cluster.leader().call("MGET", first, second) == [str(rival_count + 3 * 2 * 150).encode()] * 2
    for node in cluster.nodes:
        assert node.call("RPUSH", "jobs", "job") == 1
        assert replies_of(send_and_close(node, ("BLPOP", "jobs", 0))) == [[b"jobs", b"job"]]
