"""Deleting keys frees disk space: by itself on a quiet node, and with COMPACT."""

import pytest

from tests.harness import wait_until
from tests.harness.damage import compact, content, persistence
from tests.harness.files import sizes
from tests.harness.replicated_values import call_in, directory_of, write_to_all
from tests.harness.shards import detach, stabilize

FLAGS = "--maxmemory 4mb --segment-bytes 1mb --partitions 4"
SEGMENT_BYTES, VALUE_BYTES, COUNT = 1 << 20, 8000, 1500


def disk_bytes(directory):
    """Returns the size of the journal, with its preallocated space, and of the checkpoints."""
    return sum(sum(sizes(directory, pattern).values()) for pattern in ("journal/*.seg", "checkpoints/*"))


def sets():
    return [("SET", number, content(str(number), VALUE_BYTES)) for number in range(COUNT)]


def is_kept(number):
    """Every segment stays a third live, which no merge under load would take."""
    return number % 3 == 0


def delete_two_thirds():
    return ("DEL", *(number for number in range(COUNT) if not is_kept(number)))


def wait_until_small(directory):
    bytes_max = 1.5 * VALUE_BYTES * COUNT / 3 + 2 * SEGMENT_BYTES
    wait_until(lambda: disk_bytes(directory) <= bytes_max, "the space is freed")


def check_values(node, db):
    expected = [content(str(number), VALUE_BYTES) if is_kept(number) else None for number in range(COUNT)]
    assert call_in(node, db, [("LEVEL", "ONE", "GET", number) for number in range(COUNT)]) == expected


@pytest.mark.long
def test_a_node_with_few_writes_frees_the_space_of_deleted_keys(start_server):
    server = start_server(FLAGS)
    call_in(server, 0, [*sets(), delete_two_thirds()])
    bytes_max = 1.5 * VALUE_BYTES * COUNT / 3 + 2 * SEGMENT_BYTES
    wait_until(
        lambda: server.call("SET", "heartbeat", 1) == b"OK" and disk_bytes(server.dir) <= bytes_max,
        "the space is freed",
    )
    assert persistence(server, "journal_merged_bytes") <= 1.1 * VALUE_BYTES * COUNT / 3
    server.restart(kill=True)
    check_values(server, 0)


@pytest.mark.long
def test_every_replica_of_every_shard_frees_the_space(start_cluster):
    cluster = start_cluster(FLAGS, peers=True)
    detach(cluster, 1)
    stabilize(cluster)
    for db in (0, 1):
        write_to_all(cluster.nodes[0], db, [*sets(), delete_two_thirds()])
    for node in cluster.nodes:
        for db in (0, 1):
            wait_until_small(directory_of(node, db))
            check_values(node, db)


@pytest.mark.long
def test_a_checkpoint_shrinks_with_its_keys(start_server):
    server = start_server()
    # The values of a large MSET are in the checkpoint.
    server.call("MSET", *(word for number in range(8000) for word in (number, content(str(number), 1000))))
    compact(server)
    assert sum(sizes(server.dir, "checkpoints/*").values()) > 8_000_000
    server.call("FLUSHALL")
    wait_until(lambda: sum(sizes(server.dir, "checkpoints/*").values()) < 100_000, "the checkpoint is written again")


@pytest.mark.long
def test_compact_frees_what_a_quiet_node_tolerates_also_on_a_follower(start_cluster):
    cluster = start_cluster(FLAGS, peers=True)
    leader, follower = cluster.leader(), cluster.follower()
    write_to_all(leader, 0, [*sets()[:500], ("DEL", *range(0, 500, 5))])
    wait_until(lambda: follower.call("LEVEL", "ONE", "DBSIZE") == 401, "the follower has applied the writes")
    compact(follower)
    assert persistence(follower, "aof_current_size") < 1.1 * 400 * VALUE_BYTES
    assert persistence(leader, "aof_current_size") > 500 * VALUE_BYTES
    assert (persistence(follower, "compaction_segments_done"), persistence(follower, "compaction_segments_total")) == (
        0,
        0,
    )


def test_compact_is_an_administrative_command_that_a_transaction_can_start(server):
    assert call_in(server, 0, [("MULTI",), ("COMPACT",), ("EXEC",)])[-1] == [b"OK"]
    assert "not allowed from script" in str(server.call("EVAL", "return redis.call('COMPACT')", 0))
    server.call("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", "-@admin")
    with server.connect("app", "pw") as client:
        assert [str(client.call(command))[:6] for command in ("COMPACT", "SCRUB")] == ["NOPERM"] * 2
