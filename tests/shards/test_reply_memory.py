"""A node that has less memory than the leader of a shard survives the replies to the writes that it sends there."""

import functools
import os

import pytest

from tests.harness import Refused
from tests.harness.cluster import Cluster
from tests.harness.confined import HAS_NAMESPACES, confined_program, enforced
from tests.harness.shards import key_in, shards_of, spread, stabilize
from tests.harness.threads import run_threads

pytestmark = [
    pytest.mark.long,
    pytest.mark.serial,
    pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace"),
]

LIMIT_BYTES = 192 << 20
ELEMENT = os.urandom(100_000)
# This many elements fit into the small node once, but not twice.
COUNT = 1100
DB = 1


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """A node that leads all shards, and a small one that has no replica."""
    with Cluster("--shard-copies 1 --cluster-balance no --compression none", size=1) as cluster:
        spread(cluster, DB, 3)
        small = cluster.add(confined_program(tmp_path_factory.mktemp("program"), LIMIT_BYTES))
        yield stabilize(cluster).nodes[0], small


@pytest.fixture
def clients(nodes):
    """A connection to each of them, with an empty spread database. The small node is killed at its limit."""
    large, small = nodes
    with enforced(small, LIMIT_BYTES), large.connect() as near, small.connect() as far:
        assert [near.call("SELECT", DB), far.call("SELECT", DB), near.call("FLUSHDB")] == [b"OK"] * 3
        yield near, far


@pytest.fixture
def keys(nodes):
    """A key in each shard."""
    return [key_in(shard) for shard in shards_of(nodes[0], DB)]


def fill(client, key, count):
    for _ in range(count // 10):
        assert not isinstance(client.call("RPUSH", key, *[ELEMENT] * 10), Refused)


def is_out_of_memory(reply):
    return isinstance(reply, Refused) and "OOM" in str(reply)


def test_a_pop_whose_reply_does_not_fit_the_clients_node_changes_nothing(clients, keys):
    (near, far), key = clients, keys[0]
    fill(near, key, COUNT)
    assert is_out_of_memory(far.call("LPOP", key, COUNT))
    assert is_out_of_memory(far.pipeline([("MULTI",), ("LPOP", key, COUNT), ("EXEC",)])[-1])
    assert is_out_of_memory(far.call("EVAL", "return redis.call('LPOP', KEYS[1], ARGV[1])", 1, key, COUNT))
    assert near.call("LLEN", key) == COUNT
    assert far.call("LPOP", key, 400) == [ELEMENT] * 400, "what fits is accepted"


def test_getjob_returns_the_jobs_that_fit_the_clients_node(clients, keys):
    (near, far), key = clients, keys[0]
    added = [near.call("ADDJOB", key, ELEMENT, 0) for _ in range(COUNT)]
    taken = []
    while jobs := far.call("GETJOB", "NOHANG", "COUNT", COUNT, "FROM", key):
        taken += [job[1] for job in jobs]
    assert taken == added


@pytest.mark.parametrize("counts", [(0, COUNT, 0), (0, 550, 550), (550, 550, 0)])
def test_a_transaction_across_shards_aborts_if_its_replies_do_not_fit_together(clients, keys, counts):
    near, far = clients
    for key, count in zip(keys, counts, strict=True):
        fill(near, key, count)
    assert is_out_of_memory(far.pipeline([("MULTI",), *(("LPOP", key, COUNT) for key in keys), ("EXEC",)])[-1])
    assert tuple(near.call("LLEN", key) for key in keys) == counts
    popped = far.pipeline([("MULTI",), *(("LPOP", key, 150) for key in keys), ("EXEC",)])[-1]
    assert popped == [[ELEMENT] * 150 if count else None for count in counts]


def test_no_reply_is_dropped_when_several_arrive_at_once(nodes, clients, keys):
    (near, far), lists = clients, [f"{{{keys[0]}}}{number}" for number in range(6)]
    for key in lists:
        fill(near, key, 500)

    def pop(key):
        with nodes[1].connect() as client:
            assert client.call("SELECT", DB) == b"OK"
            return client.call("LPOP", key, 500)

    replies = run_threads(*(functools.partial(pop, key) for key in lists))
    assert not all(map(is_out_of_memory, replies))
    for key, reply in zip(lists, replies, strict=True):
        assert is_out_of_memory(reply) or reply == [ELEMENT] * 500
        assert near.call("LLEN", key) == (500 if is_out_of_memory(reply) else 0)
    assert far.call("PING") == b"PONG"


def test_a_pipeline_gets_the_replies_of_several_shards_that_do_not_fit_together(clients, keys):
    near, far = clients
    for key in keys:
        fill(near, key, 450)
    commands = [command for key in keys for command in (("INCR", f"{{{key}}}count"), ("LPOP", key, 450), ("LLEN", key))]
    assert far.pipeline(commands) == [1, [ELEMENT] * 450, 0] * len(keys)
