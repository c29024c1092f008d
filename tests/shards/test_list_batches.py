"""LMOVEM and BLMOVEM between the slots of a spread database."""

import pytest

from tests.harness import wait_until
from tests.harness.primary import ScriptedPrimary
from tests.harness.shards import spread
from tests.replica.test_scripted_primary import SNAPSHOT, stream
from tests.resp.test_list_batches import MOVES, check_blocking, check_moves, fill, letters
from tests.shards.test_transactions import atomically, fresh_keys, shared  # noqa: F401

pytestmark = pytest.mark.long


def test_elements_move_between_shards(sharded):
    source, target, *_ = fresh_keys(sharded, "batch")
    check_moves(sharded.nodes[0].call, source, target)


def test_blmovem_waits_for_enough_elements(sharded):
    source, target, *_ = fresh_keys(sharded, "blocked")
    check_blocking(sharded.nodes[0], source, target)


def test_a_transaction_moves_elements_of_a_list_that_is_not_copied(sharded):
    source, target, *_ = fresh_keys(sharded, "large")
    elements = [b"%0100d" % number for number in range(1000)]
    with sharded.nodes[0].connect() as client:
        client.call("RPUSH", source, *elements)
        move = ("BLMOVEM", source, target, "LEFT", "LEFT", 0, "EXACTLY")
        assert atomically(client, (*move, 3, "OBO"), (*move, 998, "OBO")) == [elements[2::-1], None]
        assert [client.call("LLEN", source), client.call("LRANGE", target, 0, -1)] == [997, elements[2::-1]]


def test_a_batch_that_is_too_large_stays_in_its_source(sharded):
    source, target, *_ = fresh_keys(sharded, "huge")
    with sharded.nodes[0].connect() as client:
        for _ in range(9):
            client.call("RPUSH", source, *[b"x" * (1 << 20)] * 8)
        assert str(client.call("LMOVEM", source, target, "LEFT", "LEFT", "COUNT", 72, "BULK")).startswith("CROSSSLOT")
        assert client.pipeline([("LLEN", source), ("LLEN", target), ("DEL", source)]) == [72, 0, 1]


def test_a_replica_repeats_moves_between_slots(start_cluster):
    cluster = start_cluster("--partitions 4")
    spread(cluster, 0, 2)
    commands, expected, node = [], {}, cluster.nodes[0]
    for number, (words, _, left, arrived, _) in enumerate(MOVES):
        source, target = f"source{number}", f"target{number}"
        commands += [*map(" ".join, fill(source, target)), f"LMOVEM {source} {target} {words}"]
        expected |= {source: letters(left), target: letters(arrived)}
    with ScriptedPrimary() as primary:
        assert node.call("REPLICAOF", "127.0.0.1", primary.port) == b"OK"
        primary.full_sync(SNAPSHOT).sendall(stream("; ".join([*commands, "SET done 1"])))
        wait_until(lambda: node.call("GET", "done") == b"1", "the stream is applied")
        assert {key: node.call("LRANGE", key, 0, -1) for key in expected} == expected
