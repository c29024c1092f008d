"""Scripts in a spread database use keys that they have not declared."""

import hashlib

import pytest
import redis
import rq

from tests.crash.transaction_clients import atomically
from tests.harness import Cluster, run_threads
from tests.harness.catalog import change
from tests.harness.features import start_forwarding_cluster, upgrade, wait_until_upgraded
from tests.harness.shards import spread
from tests.harness.waiting import WAIT_SECONDS
from tests.shards.test_routing import is_error
from tests.shards.test_transactions import fresh_keys

# Increments its declared key, and then the one in its argument.
BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"


@pytest.fixture(scope="module")
def shared():
    with Cluster("--partitions 4") as cluster:
        spread(cluster, 0, 4)
        yield cluster


def test_a_script_writes_once_in_any_shards_and_counts_as_no_error(sharded):
    a, b, c, d = fresh_keys(sharded, "once")
    with sharded.nodes[1].connect() as client, sharded.nodes[0].connect() as listener:
        listener.call("SUBSCRIBE", "news")
        assert [client.call("EVAL", BOTH, 1, declared, other) for declared, other in ((a, d), (d, a))] == [1, 2]
        assert client.call("EVAL", f"redis.call('PUBLISH', 'news', 'first') {BOTH}", 2, b, c, a) == 3
        assert client.call("EVAL", "return redis.call('MGET', unpack(ARGV))", 0, a, b, c, d) == [b"3", b"1", None, b"2"]
        client.call("PUBLISH", "news", "second")
        assert [listener.read()[2] for _ in range(2)] == [b"first", b"second"]
    assert not any(node.info("errorstats") for node in sharded.nodes)


def test_no_script_can_catch_the_end_of_its_first_run(sharded):
    a, b, *_ = fresh_keys(sharded, "catch")
    with sharded.nodes[2].connect() as client:
        client.call("SET", b, "found")
        for name in ("EVAL", "EVAL_RO"):
            for call in ("redis.pcall('GET', ARGV[1])", "select(2, pcall(redis.call, 'GET', ARGV[1]))"):
                assert client.call(name, f"return {call}", 1, a, b) == b"found", (name, call)
                assert atomically(client, (name, f"return {call}", 1, a, b)) == [b"found"], (name, call)


def test_a_transaction_runs_again_as_a_whole_and_keeps_its_watched_keys(sharded):
    a, b, c, _ = fresh_keys(sharded, "multi")
    keyless = ("EVAL", "return redis.call('INCR', ARGV[1])", 0, c)
    with sharded.nodes[0].connect() as client:
        assert client.call("WATCH", a) == b"OK"
        assert atomically(client, ("INCR", a), ("EVAL", BOTH, 1, a, b), ("GET", a)) == [1, 1, b"2"]
        assert atomically(client, ("INCR", a), keyless, ("INCR", b)) == [3, 1, 2]
        assert atomically(client, ("GET", a), ("EVAL_RO", "return redis.call('GET', ARGV[1])", 0, c), ("GET", b)) == [
            b"3",
            b"1",
            b"2",
        ]
        assert client.call("WATCH", a) == b"OK"
        sharded.nodes[1].call("INCR", a)
        assert atomically(client, ("EVAL", BOTH, 1, a, b)) is None
        assert client.call("MGET", a, b, c) == [b"4", b"2", b"1"]


def test_later_commands_of_a_pipeline_see_the_undeclared_writes(sharded):
    keys = fresh_keys(sharded, "pipeline")
    with sharded.nodes[1].connect() as client:
        for count, script in enumerate((("EVAL", BOTH), ("EVALSHA", hashlib.sha1(BOTH.encode()).hexdigest()))):
            commands = [command for key in keys[1:] for command in ((*script, 1, keys[0], key), ("INCR", key))]
            assert client.pipeline(commands) == [2 * count + 1, 2 * count + 2] * 3


def test_concurrent_scripts_that_derive_keys_from_a_counter_neither_deadlock_nor_starve(sharded):
    counters = fresh_keys(sharded, "counter")
    script = """
        local number = redis.call('INCR', KEYS[1])
        redis.call('INCR', ARGV[1])
        return redis.call('SETNX', KEYS[1] .. ':' .. number, 1)"""

    def work(index):
        with sharded.nodes[index % 3].connect() as client:
            return [client.call("EVAL", script, 1, counters[index % 4], counters[-1 - index % 4]) for _ in range(15)]

    assert run_threads(*(lambda index=index: work(index) for index in range(8))) == [[1] * 15] * 8
    assert sharded.nodes[0].call("MGET", *counters) == [b"60"] * 4


def test_a_restricted_user_reaches_no_further_keys(sharded):
    a, b, *_ = fresh_keys(sharded, "ann")
    change(sharded.leader(), "ACL", "SETUSER", "ann", "on", ">pw", "~ann*", "+@all")
    script = "redis.call('INCR', ARGV[1]) return redis.call('GET', ARGV[2])"
    with sharded.nodes[1].connect("ann", "pw") as client:
        assert client.call("EVAL", script, 1, a, b, b) == b"1"
        assert is_error(client.call("EVAL", script, 1, a, b, "secret"), "ERR ACL failure")


def test_a_script_with_a_job_queue_is_refused_and_changes_nothing(sharded):
    a, b, *_ = fresh_keys(sharded, "queue")
    script = "redis.call('ADDJOB', KEYS[1], 'job', 0) return redis.call('SET', ARGV[1], 1)"
    assert is_error(sharded.nodes[0].call("EVAL", script, 1, a, b), "CROSSSLOT", "addjob")
    assert sharded.nodes[0].call("EXISTS", a, b) == 0


def test_a_client_that_tracks_keys_caches_no_reply_that_depends_on_an_undeclared_key(sharded):
    a, b, *_ = fresh_keys(sharded, "track")
    with sharded.nodes[1].connect() as client:
        client.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON")])
        first = client.call("EVAL_RO", "return redis.call('EXISTS', ARGV[1])", 1, a, b)
        assert [b"invalidate", None] in (first, client.read())


def test_rq_empties_and_deletes_a_queue(sharded):
    node = sharded.nodes[2]
    with redis.Redis(node.host, node.port, socket_timeout=WAIT_SECONDS) as connection:
        queue = rq.Queue("emptied", connection=connection)
        jobs = queue.enqueue_many([rq.Queue.prepare_data("operator.mul", (6, 7)) for _ in range(300)])
        assert queue.empty() == 300
        jobs.append(queue.enqueue("operator.mul", 6, 7))
        queue.delete()
        assert connection.exists(queue.key, *(job.key for job in jobs)) == 0


def test_a_cluster_client_is_still_refused(start_cluster):
    cluster = start_cluster("--partitions 2 --cluster-enabled", size=1)
    spread(cluster, 0, 2)
    with cluster.nodes[0].connect() as client:
        assert is_error(client.call("EVAL", BOTH, 1, "a", "b"), "CROSSSLOT", "'b'")
        assert client.pipeline([("SELECT", 0), ("EVAL", BOTH, 1, "a", "b")]) == [b"OK", 1]


def test_undeclared_keys_and_blobs_wait_for_the_upgrade(start_cluster):
    cluster = start_forwarding_cluster(start_cluster, "--partitions 2", size=1)
    (node,) = cluster.nodes
    spread(cluster, 0, 2)
    commit = [("SET", "a", 1), ("BLOB", "PUT", "box", "name", "body")]
    with node.connect() as client:
        assert client.pipeline([("BLOB", "CREATE", "box"), ("MSET", "a", 0, "b", 0)]) == [b"OK", b"OK"]
        assert is_error(client.call("EVAL", BOTH, 1, "a", "b"), "CROSSSLOT")
        assert is_error(atomically(client, *commit), "CROSSSHARD", "larder cluster upgrade")
        upgrade(node)
        wait_until_upgraded(node)
        assert client.call("EVAL", BOTH, 1, "a", "b") == 1
        assert atomically(client, *commit)[0] == b"OK"
