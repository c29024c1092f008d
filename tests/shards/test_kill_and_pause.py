"""After the reply to CLIENT KILL or CLIENT PAUSE, no write runs that was on its way to another node."""

import contextlib
import select
import time
from types import SimpleNamespace

import pytest

from tests.harness import Background, Closed, encode, wait_until
from tests.harness.delay import DelayedCluster
from tests.harness.shards import key_in, node_of, shards_of, spread, stabilize

pytestmark = pytest.mark.long

DELAY_SECONDS = 0.05
SPREAD, WHOLE = 0, 1
PAUSE = ("CLIENT", "PAUSE", 600_000, "WRITE")
BOTH = "for _, key in ipairs(KEYS) do redis.call('RPOP', key) end"
# Each takes one element from the list `a`, and perhaps one from `b`, which is in another shard.
WRITES = {
    "command": lambda a, b: [("RPOP", a)],
    "pipeline": lambda a, b: [("RPOP", a), ("RPOP", b)],
    "blocking": lambda a, b: [("BRPOP", a, 0)],
    "transaction": lambda a, b: [("MULTI",), ("RPOP", a), ("EXEC",)],
    "transaction across shards": lambda a, b: [("MULTI",), ("RPOP", a), ("RPOP", b), ("EXEC",)],
    "script across shards": lambda a, b: [("EVAL", BOTH, 2, a, b)],
}


@pytest.fixture(scope="module")
def shared():
    with DelayedCluster("--io-threads 4 --partitions 4") as cluster:
        spread(cluster, SPREAD, 2)
        yield cluster


@pytest.fixture
def layout(sharded):
    """Two keys of different shards, the leaders of those, and a node that leads neither."""
    shards = sorted(shards_of(sharded.leader(), SPREAD), key=lambda shard: shard["shard"])
    leaders = [node_of(sharded, shard["leader"]) for shard in shards]
    own = next(node for node in sharded.nodes if node not in leaders)
    assert own.call("FLUSHALL") == b"OK"
    yield SimpleNamespace(cluster=sharded, keys=[key_in(shard) for shard in shards], leaders=leaders, own=own)
    sharded.delay_s = 0
    for node in sharded.nodes:
        assert node.call("CLIENT", "UNPAUSE") == b"OK"
        assert "may still run" not in node.log()


def fill(layout):
    for key in layout.keys:
        assert layout.own.call("RPUSH", key, *range(100)) == 100
    layout.cluster.delay_s = DELAY_SECONDS


def lengths(layout):
    """Reads each list on its leader, so that the read overtakes what is on a link."""
    return [leader.call("LLEN", key) for leader, key in zip(layout.leaders, layout.keys, strict=True)]


def assert_stays(layout, first):
    for key in 2 * layout.keys:
        # This follows the write on its link.
        assert layout.own.call("EXISTS", key) == 1
        assert lengths(layout) == first


def begin(client, commands, hop_count):
    """Sends commands, and returns while their message with this number is between two nodes."""
    client.send(b"".join(encode(*command) for command in commands))
    time.sleep((hop_count + 0.4) * DELAY_SECONDS)


def hop_counts(kind):
    return range(0, 16, 2) if "across" in kind else [0, 0]


@pytest.mark.parametrize("kind", WRITES)
def test_no_write_of_a_paused_node_follows_the_reply_and_each_runs_once(layout, kind):
    fill(layout)
    commands = WRITES[kind](*layout.keys)
    with layout.own.connect() as client, layout.own.connect() as admin:
        client.pipeline(commands)
        taken = [100 - length for length in lengths(layout)]
        assert taken[0] == 1
        for done, hop_count in enumerate(hop_counts(kind), 2):
            begin(client, commands, hop_count)
            assert admin.call(*PAUSE) == b"OK"
            assert_stays(layout, lengths(layout))
            assert admin.call("CLIENT", "UNPAUSE") == b"OK"
            replies = [client.read() for _ in commands]
            assert lengths(layout) == [100 - done * count for count in taken], replies


@pytest.mark.parametrize("kind", WRITES)
def test_no_write_of_a_killed_client_follows_the_reply(layout, kind):
    fill(layout)
    commands = WRITES[kind](*layout.keys)
    for hop_count in hop_counts(kind):
        with layout.own.connect() as client, layout.own.connect() as admin:
            client_id, *_ = client.pipeline([("CLIENT", "ID"), *commands])
            begin(client, commands, hop_count)
            assert admin.call("CLIENT", "KILL", "ID", client_id) == 1
            assert_stays(layout, lengths(layout))


def test_a_pause_in_a_transaction_waits_for_writes_too(layout):
    fill(layout)
    layout.cluster.make_leader(layout.own)
    with layout.own.connect() as client, layout.own.connect() as admin:
        assert client.call("RPOP", layout.keys[0]) == b"99"
        assert admin.pipeline([("SELECT", WHOLE), ("MULTI",), PAUSE])[-1] == b"QUEUED"
        begin(client, [("RPOP", layout.keys[0])], 0)
        assert admin.call("EXEC") == [b"OK"]
        assert_stays(layout, lengths(layout))


@pytest.mark.parametrize("kind", WRITES)
def test_a_pause_does_not_wait_for_a_write_that_another_pause_holds_back(layout, kind):
    fill(layout)
    commands = WRITES[kind](*layout.keys)
    with layout.own.connect() as client:
        assert [leader.call(*PAUSE) for leader in layout.leaders] == [b"OK"] * 2
        begin(client, commands, 6)
        assert layout.own.call(*PAUSE) == b"OK"
        assert [leader.call("CLIENT", "UNPAUSE") for leader in layout.leaders] == [b"OK"] * 2
        assert_stays(layout, [100, 100])
        assert layout.own.call("CLIENT", "UNPAUSE") == b"OK"
        replies = [client.read() for _ in commands]
        assert lengths(layout)[0] == 99, replies


def test_a_blocked_client_takes_nothing_during_the_pause_of_its_node(layout):
    key, leader = layout.keys[0], layout.leaders[0]
    with layout.own.connect() as client:
        client.send(encode("BLPOP", key, 0))
        wait_until(lambda: layout.own.info("clients")["blocked_clients"] == "1", "the client blocks")
        assert layout.own.call(*PAUSE) == b"OK"
        assert leader.call("RPUSH", key, "job") == 1
        assert [layout.own.call("LLEN", key) for _ in range(3)] == [1] * 3
        assert layout.own.call("CLIENT", "UNPAUSE") == b"OK"
        assert client.read() == [key.encode(), b"job"]


@pytest.mark.parametrize("index", [0, 1])
def test_a_paused_node_stores_no_changes_of_a_script_that_runs_elsewhere(layout, index):
    fill(layout)
    with layout.own.connect() as client:
        assert layout.leaders[index].call(*PAUSE) == b"OK"
        client.send(encode("EVAL", BOTH, 2, *layout.keys))
        assert not select.select([client.socket], [], [], 40 * DELAY_SECONDS)[0]
        assert lengths(layout) == [100, 100]
        assert layout.leaders[index].call("CLIENT", "UNPAUSE") == b"OK"
        assert client.read() is None
        assert lengths(layout) == [99, 99]


@pytest.mark.parametrize("killer", ["own node", "leader"])
def test_a_killed_client_of_a_follower_writes_no_more_to_a_whole_database(layout, killer):
    cluster = stabilize(layout.cluster)
    leader, follower = cluster.leader(), cluster.follower()
    cluster.delay_s = DELAY_SECONDS if killer == "own node" else 0
    slow = ("EVAL", "for _ = 1, 200000 do end return redis.call('INCR', KEYS[1])", 1, "n")
    with leader.connect() as reader, (follower if killer == "own node" else leader).connect() as admin:
        assert reader.call("SELECT", WHOLE) == b"OK"
        for _ in range(10):
            with follower.connect() as client:
                _, client_id, count = client.pipeline([("SELECT", WHOLE), ("CLIENT", "ID"), ("INCR", "n")])
                begin(client, [slow] * 100, 0)
                assert admin.call("CLIENT", "KILL", "ID", client_id) == 1
                first = reader.call("GET", "n")
                with contextlib.suppress(Closed):
                    while True:
                        client.read()
            assert follower.call("DBSIZE") == 0
            assert count <= int(first) == int(reader.call("GET", "n"))


def test_a_node_that_stops_during_its_pause_refuses_the_canceled_write(layout):
    fill(layout)
    with layout.own.connect() as client:
        assert layout.leaders[0].call(*PAUSE) == b"OK"
        begin(client, [("RPOP", layout.keys[0])], 6)
        assert layout.own.call(*PAUSE) == layout.leaders[0].call("CLIENT", "UNPAUSE") == b"OK"
        stopped = Background(layout.own.stop)
        # Nothing of its pipeline has run, so its library may send it to another node.
        with pytest.raises(Closed):
            client.read()
    assert stopped.result() == 0
    layout.own.start()
    assert lengths(layout) == [100, 100]
