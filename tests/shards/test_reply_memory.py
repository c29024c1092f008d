"""A node that has less memory than the leader of a shard survives the replies to the writes that it sends there."""

import functools
import os

import pytest

from tests.harness import Closed, Refused, wait_until
from tests.harness.cluster import Cluster
from tests.harness.confined import HAS_NAMESPACES, confined_program, enforced
from tests.harness.shards import key_in, shards_of, spread, stabilize
from tests.harness.threads import Background, run_threads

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


@pytest.mark.parametrize("read_count", [250, 300, 350, 400])
def test_a_transaction_does_not_wait_for_the_memory_of_what_it_has_read(clients, keys, read_count):
    (near, far), (read, popped, _) = clients, keys
    fill(near, read, read_count)
    fill(near, popped, 500)
    replies = far.pipeline([("MULTI",), ("LRANGE", read, 0, -1), ("LPOP", popped, 500), ("EXEC",)])[-1]
    assert is_out_of_memory(replies) or replies == [[ELEMENT] * read_count, [ELEMENT] * 500]
    assert near.call("LLEN", popped) == (500 if is_out_of_memory(replies) else 0)


def test_large_replies_of_interleaved_shards_come_in_order(clients, keys):
    (near, far), values = clients, {key: key.encode() + ELEMENT * 60 for key in keys}
    for key, value in values.items():
        assert near.call("SET", key, value) == b"OK"
    order = keys * 3 + keys[::-1] * 3
    commands = [command for key in order for command in (("STRLEN", key), ("GET", key), ("ECHO", key))]
    wanted = [reply for key in order for reply in (len(values[key]), values[key], key.encode())]
    assert far.pipeline(commands) == wanted
    assert far.pipeline([("GET", key) for key in order]) == [values[key] for key in order]


def test_commands_get_oom_while_a_paused_transaction_has_their_memory(nodes, clients, keys):
    (near, far), (read, written, other) = clients, keys
    # The second list fits beside the first one, but not beside the memory that is promised for its copy.
    fill(near, read, 500)
    fill(near, other, 400)
    small = f"{{{read}}}small"
    fill(near, small, 60)

    def transact(client, key):
        return client.pipeline([("MULTI",), ("LRANGE", key, 0, -1), ("INCR", f"{{{written}}}{key}"), ("EXEC",)])[-1]

    def resident_mib():
        return nodes[1].rss_bytes("RssAnon") >> 20

    wait_until(lambda: resident_mib() < 24, "the node has returned its free memory")
    assert near.call("CLIENT", "PAUSE", 90_000, "WRITE") == b"OK"
    try:
        first = Background(transact, far, read)
        wait_until(lambda: 48 < resident_mib(), "the transaction has got its list")
        with nodes[1].connect() as client:
            assert client.call("SELECT", DB) == b"OK"
            refusal = client.call("LRANGE", other, 0, -1)
            assert is_out_of_memory(refusal), str(refusal)[:200]
            second = Background(lambda: at_once(nodes[1], lambda client, _: transact(client, small), count=1))
            # By now, the node has returned what it has freed, so the leader expects this reply to fit.
            refusal = client.call("LRANGE", other, 0, -1)
            assert is_out_of_memory(refusal), str(refusal)[:200]
    finally:
        assert near.call("CLIENT", "UNPAUSE") == b"OK"
    assert first.result() == [[ELEMENT] * 500, 1]
    assert second.result() == [[[ELEMENT] * 60, 1]], "it has waited for its turn"


def at_once(node, use, count=6):
    """Returns the results of `use` for several connections, which also gets the number of each."""

    def run(number):
        with node.connect() as client:
            assert client.call("SELECT", DB) == b"OK"
            return use(client, number)

    return run_threads(*(functools.partial(run, number) for number in range(count)))


def test_no_reply_is_dropped_when_several_arrive_at_once(nodes, clients, keys):
    (near, far), lists = clients, [f"{{{keys[0]}}}{number}" for number in range(6)]
    for key in lists:
        fill(near, key, 500)
    replies = at_once(nodes[1], lambda client, number: client.call("LPOP", lists[number], 500))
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


@pytest.mark.parametrize("way", ["pipeline", "scripts", "transaction"])
@pytest.mark.parametrize("counts", [(300, 120, 120), (150, 150, 150)])
def test_clients_do_not_wait_for_each_other_with_a_part_of_their_replies(nodes, clients, keys, counts, way):
    near, far = clients
    lists = [[f"{{{key}}}{number}" for key in keys] for number in range(6)]
    for own in lists:
        for key, count in zip(own, counts, strict=True):
            fill(near, key, count)

    def pop(client, number):
        is_transaction, script = way == "transaction", "return redis.call('LPOP', KEYS[1], 400)"
        commands = [("EVAL", script, 1, key) if way == "scripts" else ("LPOP", key, 400) for key in lists[number]]
        replies = (
            client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1] if is_transaction else client.pipeline(commands)
        )
        return [replies] * len(keys) if is_out_of_memory(replies) else replies

    results = at_once(nodes[1], pop)
    assert not all(is_out_of_memory(reply) for replies in results for reply in replies)
    for own, replies in zip(lists, results, strict=True):
        for key, count, reply in zip(own, counts, replies, strict=True):
            assert is_out_of_memory(reply) or reply == [ELEMENT] * count
            assert near.call("LLEN", key) == (count if is_out_of_memory(reply) else 0)
    assert far.call("PING") == b"PONG"


@pytest.mark.parametrize("count", [50, 100])
@pytest.mark.parametrize("verb", ["MGET", "SUNION", "MULTI", "KEYS"])
def test_the_merged_replies_of_several_clients_stay_within_the_limit(nodes, clients, keys, verb, count):
    (near, far), values = clients, [b"%d" % number + ELEMENT * count for number in range(len(keys))]
    for key, value in zip(keys, values, strict=True):
        write = {"SUNION": ("SADD", key, value), "KEYS": ("SET", b"{%s}%s" % (key.encode(), value), 1)}
        assert not isinstance(near.call(*write.get(verb, ("SET", key, value))), Refused)
    reads = {"MULTI": [("MULTI",), *(("GET", key) for key in keys), ("EXEC",)], "KEYS": [("KEYS", "*")]}
    commands = reads.get(verb, [(verb, *keys)])
    wanted = sorted(near.pipeline(commands)[-1])
    assert len(wanted) == len(keys)

    def read(client, _):
        try:
            reply = client.pipeline(commands)[-1]
        except Closed:
            return "closed"
        assert is_out_of_memory(reply) or sorted(reply) == wanted
        return "answered"

    def evicted_count():
        return int(far.call("INFO", "stats").partition(b"evicted_clients:")[2].split()[0])

    before = evicted_count()
    outcomes = [outcome for _ in range(3) for outcome in at_once(nodes[1], read, count=10)]
    assert outcomes.count("closed") <= evicted_count() - before, "only `maxmemory-clients` closes a connection"
    assert sorted(far.pipeline(commands)[-1]) == wanted, "one client gets its reply"


@pytest.mark.parametrize("counts", [(80, 80), (200, 80), (80, 200)])
def test_many_transactions_with_moderate_replies_do_not_wait_for_each_other(tmp_path, counts):
    """On this node, 8 MB are a small part of the memory. The replies of all clients together exceed it."""
    limit_bytes, client_count = 2 * LIMIT_BYTES, 3200 // max(counts)
    with Cluster("--shard-copies 1 --cluster-balance no --compression none", size=1) as cluster:
        spread(cluster, DB, 2)
        small = cluster.add(confined_program(tmp_path, limit_bytes))
        large = stabilize(cluster).nodes[0]
        tags = [key_in(shard) for shard in shards_of(large, DB)]
        lists = [[f"{{{tag}}}{number}" for tag in tags] for number in range(client_count)]
        with enforced(small, limit_bytes), large.connect() as near:
            assert near.call("SELECT", DB) == b"OK"
            for own in lists:
                for key, count in zip(own, counts, strict=True):
                    fill(near, key, count)

            def pop(client, number):
                reply = client.pipeline([("MULTI",), *(("LPOP", key, 400) for key in lists[number]), ("EXEC",)])[-1]
                assert is_out_of_memory(reply) or reply == [[ELEMENT] * count for count in counts], str(reply)[:200]
                return not is_out_of_memory(reply)

            # During the pause, each transaction finds all memory free.
            assert near.call("CLIENT", "PAUSE", 1000, "WRITE") == b"OK"
            have_popped = at_once(small, pop, client_count)
            assert any(have_popped)
            for own, has_popped in zip(lists, have_popped, strict=True):
                assert tuple(near.call("LLEN", key) for key in own) == ((0, 0) if has_popped else counts)
