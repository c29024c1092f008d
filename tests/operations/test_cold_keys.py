"""More keys than fit in memory: copies, splits, damage and a full disk. The tests of `node` cover a single replica."""

import contextlib
import os

import pytest

from tests.crash import key_rounds
from tests.crash.paged_rounds import step
from tests.crash.test_disk_faults import needs_disk
from tests.harness import RedisServer, Refused, wait_until
from tests.harness.damage import compact
from tests.harness.disk import Disk
from tests.harness.files import contents
from tests.harness.health import QUIET_DISK, findings
from tests.harness.primary import follow
from tests.harness.replicated_values import call_in
from tests.harness.shards import key_in, shards_of, spread
from tests.operations.backups import flip_bit
from tests.operations.test_key_files import key_files, save

pytestmark = pytest.mark.long

LIMIT_BYTES = 2 << 20
FLAGS = f"--maxmemory {LIMIT_BYTES} --partitions 4"
# The keys alone would take twice the limit.
COUNT = 90_000


def cold_count(server):
    return int(server.info("memory")["larder_cold_keys"])


def fill(server, count=COUNT):
    key_rounds.write(server, range(count), is_changed=False)
    key_rounds.write(server, range(0, count, 10), is_changed=True)


def assert_complete(server, count=COUNT):
    key_rounds.check(server, count)
    wait_until(lambda: int(server.info("memory")["used_memory"]) < LIMIT_BYTES * 1.5, "the keys leave memory")
    assert cold_count(server) > count * 0.8


def largest_key_file(directory):
    return max(directory.glob("**/checkpoints/*.keys"), key=lambda path: path.stat().st_size)


@pytest.mark.serial
def test_the_keys_survive_a_crash_a_new_member_a_restore_and_an_import():
    key_rounds.run(COUNT, LIMIT_BYTES, "--partitions 4", exports=True)


@pytest.mark.serial
def test_a_transaction_and_its_replay_change_more_cold_keys_than_fit(start_server):
    server, count, text = start_server(FLAGS), 40_000, os.urandom(3900)
    with server.connect() as client:
        for first in range(0, count, 100):
            assert client.call("MSET", *(word for n in range(first, first + 100) for word in (n, text))) == b"OK"

    def state():
        return server.call("MGET", 0, count - 1), server.call("EXPIRETIME", count - 1), server.call("DBSIZE")

    for command, result in [("'EXPIRE', n, 9000", 1), ("'APPEND', n, 'x'", len(text) + 1), ("'DEL', n", 1)]:
        # After a replay, a third of the keys can stay in memory without their values.
        server.restart()
        assert cold_count(server) > count * 0.8
        script = f"local sum = 0 for n = 0, ARGV[1] - 1 do sum = sum + redis.call({command}) end return sum"
        # The keys themselves and the undo log stay in memory. The values would take 150 MiB.
        with step(command, [server], 24 << 20):
            assert server.call("EVAL", script, 0, count) == count * result
            live = state()
            server.restart(kill=True)
            assert state() == live
    assert state() == ([None, None], -2, 0)


def test_a_replica_copies_a_primary_with_more_keys_than_it_can_hold(start_server):
    primary, replica = start_server(kind=RedisServer), start_server(FLAGS)
    fill(primary)
    follow(replica, primary)
    assert_complete(replica)


def test_a_split_keeps_cold_keys_cold_and_a_damaged_one_fails_a_transaction_across_shards(start_cluster):
    cluster = start_cluster(FLAGS, size=1)
    node = cluster.leader()
    fill(node)
    assert node.call("SWAPDB", 0, 1) == b"OK"
    spread(cluster, 1, 2)
    names = [f"key:{number:012}" for number in range(COUNT)]
    values = [key_rounds.value(number, is_changed=number % 10 == 0) for number in range(COUNT)]
    reads = [("MGET", *names[first : first + 1000]) for first in range(0, COUNT, 1000)]
    assert [value for reply in call_in(node, 1, reads) for value in reply] == values
    assert call_in(node, 1, [("DBSIZE",)]) == [COUNT]
    wait_until(lambda: cold_count(node) > COUNT * 0.7, "the keys leave memory")

    save(node)
    node.stop()
    flip_bit(largest_key_file(node.dir / "shards"))
    node.start()
    cluster.wait_until_serving()
    replies = call_in(node, 1, reads)
    first = next(index for index, reply in enumerate(replies) if isinstance(reply, Refused)) * 1000
    replies = call_in(node, 1, [("GET", name) for name in names[first : first + 1000]])
    damaged = names[first + next(index for index, reply in enumerate(replies) if isinstance(reply, Refused))]
    script = "redis.call('SET', KEYS[2], tostring(redis.call('EXISTS', KEYS[1])))"
    for target in (key_in(shard, "target") for shard in shards_of(node, 1)):
        reply, stored = call_in(node, 1, [("EVAL", script, 2, damaged, target), ("GET", target)])
        assert isinstance(reply, Refused)
        assert stored is None
    assert b"damage" in call_in(node, 1, [("MULTI",), ("INFO",), ("EXEC",)])[-1][0]


@pytest.mark.elections
def test_a_member_with_a_damaged_key_file_is_replaced(start_cluster):
    cluster = start_cluster(FLAGS)
    fill(cluster.leader(), COUNT // 2)
    member = cluster.follower()
    wait_until(lambda: cold_count(member) > COUNT // 4, "the member has evicted its keys")
    save(member)
    member.stop()
    flip_bit(damaged := largest_key_file(member.dir))
    number = int(member.log().count("rejoins its cluster"))
    member.start()
    cluster.wait_until_serving()
    # The member may restart before INFO shows the end of the scrub.
    assert member.call("SCRUB") == b"OK"
    wait_until(lambda: member.log().count("rejoins its cluster") > number, "the member retires", timeout=60)
    wait_until(lambda: not damaged.exists(), "its files are replaced", timeout=60)
    cluster.wait_for_voters()
    cluster.make_leader(member)
    key_rounds.check(member, COUNT // 2)


def key_file_bytes(server):
    return wait_until(lambda: sum(key_files(server.dir).values()))


def set_all(server, names, value):
    with server.connect() as client:
        for first in range(0, len(names), 100):
            assert (
                client.call("MSET", *(word for name in names[first : first + 100] for word in (name, value()))) == b"OK"
            )


def with_large_values(start_server, large_count):
    """Starts a server with many tiny keys and a few large ones. Also returns their names, and the size of the files without them."""
    server, names = start_server(FLAGS), [f"large:{number}" for number in range(large_count)]
    set_all(server, range(COUNT), lambda: "x")
    wait_until(lambda: cold_count(server) > COUNT / 2, "the keys leave memory")
    compact(server)
    tiny_bytes = key_file_bytes(server)
    set_all(server, names, lambda: os.urandom(3500))
    compact(server)
    assert key_file_bytes(server) > tiny_bytes + large_count * 2500
    return server, names, tiny_bytes


@pytest.mark.parametrize("case", ["deleted", "overwritten", "restarted with room"])
def test_a_few_large_values_free_their_space_among_many_tiny_keys(start_server, case):
    server, names, tiny_bytes = with_large_values(start_server, 5000)
    if case == "overwritten":
        set_all(server, names, lambda: "x")
    else:
        assert server.call("DEL", *names) == len(names)
    if case == "restarted with room":
        server.flags[server.flags.index("--maxmemory") + 1] = "0"
        server.restart()
    # A quiet node tolerates 4 MiB.
    wait_until(lambda: key_file_bytes(server) < tiny_bytes * 1.5 + (4 << 20), "the key files shrink")
    server.restart(kill=True)
    assert server.call("MGET", 0, names[0]) == [b"x", b"x" if case == "overwritten" else None]
    assert server.call("DBSIZE") == COUNT + len(names) * (case == "overwritten")


def test_compact_frees_the_dead_bytes_that_key_files_may_have(start_server):
    server, names, _ = with_large_values(start_server, 2000)
    values = server.call("MGET", *names[::10])

    def stored_count():
        """Compression leaves random bytes as they are."""
        stored = wait_until(lambda: b"".join(contents(server.dir, "checkpoints/*.keys").values()))
        return sum(value[100:132] in stored for value in values)

    assert stored_count() > 100
    assert server.call("DEL", *names[::10]) == 200
    compact(server)
    assert stored_count() == 0
    server.restart(kill=True)
    assert server.call("DBSIZE") == COUNT + 1800


@needs_disk
@pytest.mark.timeout(300)
def test_deletes_free_a_disk_that_cold_keys_have_filled(start_server):
    server = start_server(FLAGS, QUIET_DISK, "--segment-bytes 1mb", http=True, start=False)
    with (
        contextlib.closing(Disk(server.dir, server.home / "disk.img", 48 << 20)) as disk,
        contextlib.ExitStack() as stack,
    ):
        server.start()
        stack.callback(server.kill)
        client, count, refused_count = stack.enter_context(server.connect()), 0, 0

        def write():
            nonlocal count
            reply = client.call("MSET", *(word for n in range(count, count + 100) for word in (n, os.urandom(200))))
            count += 100 * (reply == b"OK")
            return reply

        # A refusal can end by itself, when a checkpoint frees the journal.
        while refused_count < 3:
            reply = write()
            refused_count = 0 if reply == b"OK" else refused_count + 1
            if reply != b"OK":
                assert "no space left" in str(reply)
                save(server)
        assert count > 60_000
        deleted_count = count // 2
        for first in range(0, deleted_count, 100):
            names = range(first, min(first + 100, deleted_count))
            wait_until(lambda names=names: client.call("DEL", *names) == len(names), "a delete is accepted")
        end = count + deleted_count // 2
        while count < end:
            wait_until(lambda: write() == b"OK", "the deleted keys have made room", timeout=60)
        server.restart(kill=True)
        assert server.call("DBSIZE") == count - deleted_count
        save(server)
        disk.fill()
        wait_until(lambda: "disk-full" in findings(server), "the server notices the other program's file")
        assert server.call("FLUSHALL") == b"OK"
        wait_until(lambda: not key_files(server.dir), "the key files are removed")
