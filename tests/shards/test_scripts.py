"""A script that a client has sent stays usable on whichever shard has its keys."""

import hashlib

import pytest

from tests.harness import Cluster
from tests.harness.catalog import change
from tests.harness.shards import key_in, shards_of, spread

SPREAD = 1


@pytest.fixture(scope="module")
def node():
    with Cluster(size=1) as cluster:
        cluster.nodes[0].call("SCRIPT", "LOAD", "return 'early'")
        spread(cluster, SPREAD, 2)
        yield cluster.nodes[0]


@pytest.fixture
def keys(node):
    return [key_in(shard) for shard in shards_of(node, SPREAD)]


def connect(node, *login):
    client = node.connect(*login)
    assert client.call("SELECT", SPREAD) == b"OK"
    return client


def name_of(script):
    return hashlib.sha1(script.encode()).hexdigest()


def test_a_script_that_was_loaded_before_the_split_runs_on_every_shard(node, keys):
    name = name_of("return 'early'")
    with connect(node) as client:
        assert client.call("EVALSHA", name, 1, keys[0]) == b"early"
        assert client.call("EVALSHA_RO", name.upper(), 1, keys[1]) == b"early"


def test_a_script_of_eval_runs_in_a_watched_transaction_on_another_shard(node, keys):
    script = "return redis.call('INCR', KEYS[1])"
    with connect(node) as client:
        client.call("DEL", *keys)
        assert client.call("EVAL", script, 1, keys[0]) == 1
        commands = [("WATCH", keys[1]), ("MULTI",), ("INCR", keys[1]), ("EVALSHA", name_of(script), 1, keys[1])]
        assert client.pipeline([*commands, ("EXEC",)])[-1] == [1, 2]


def test_a_pipeline_runs_once_and_in_order_around_missing_scripts(node, keys):
    script, key = "return redis.call('INCRBY', KEYS[1], 10)", keys[1]
    with connect(node) as client:
        client.call("DEL", *keys)
        commands = [("EVAL", script, 1, keys[0]), ("INCR", key), ("EVALSHA", name_of(script), 1, key), ("INCR", key)]
        *replies, unknown, malformed = client.pipeline([*commands, ("EVALSHA", "0" * 40, 1, key), ("EVALSHA", "x", 0)])
        assert replies == [10, 1, 11, 12]
        assert "NOSCRIPT" in str(unknown) and "NOSCRIPT" in str(malformed)


def test_a_refused_script_is_not_sent(node, keys):
    change(node, "ACL", "SETUSER", "runner", "on", ">secret", "~*", "+select", "+evalsha")
    script = "return 'refused'"
    with connect(node, "runner", "secret") as client:
        assert "NOPERM" in str(client.call("EVAL", script, 1, keys[0]))
        assert "NOSCRIPT" in str(client.call("EVALSHA", name_of(script), 1, keys[0]))


def test_a_flushed_script_is_not_sent(node, keys):
    with connect(node) as client:
        name = client.call("SCRIPT", "LOAD", "return 'flushed'")
        assert client.call("SCRIPT", "FLUSH") == b"OK"
        node.call("SCRIPT", "LOAD", "return 'early'")
        assert "NOSCRIPT" in str(client.call("EVALSHA", name, 1, keys[0]))
