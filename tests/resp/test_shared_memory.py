"""Memory that several commands use together: that of concurrent commands, of removed values, of scripts, and of the leases of jobs."""

import contextlib
import functools
import os
import pathlib
import subprocess

import pytest

from tests.harness import Refused, wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, Mapped, enforced
from tests.harness.threads import run_threads

pytestmark = [pytest.mark.long, pytest.mark.serial]


def is_out_of_memory(reply):
    return isinstance(reply, Refused) and "OOM" in str(reply)


@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_large_commands_at_once_do_not_take_the_same_memory(start_server):
    server = start_server("--compression none --maxmemory 24mb", kind=Confined, group_bytes=256 << 20, sync="os")
    # The reply for one of these paged strings fits, but not that for two. They are in different partitions.
    keys, piece, count = ["a", "b", "c"], os.urandom(100_000), 1300

    def take(key):
        reply = server.call("GETEX", key, "PERSIST")
        assert is_out_of_memory(reply) or len(reply) == count * len(piece)
        return not isinstance(reply, Refused)

    with enforced(server, server.group_bytes), server.connect() as client:
        for key in keys:
            assert [client.call("APPEND", key, piece) for _ in range(count)][-1] == count * len(piece)
        rounds = [run_threads(*(functools.partial(take, key) for key in keys)) for _ in range(5)]
    assert any(rounds[0]), "the commands do not all refuse each other"


def test_removed_values_that_wait_to_be_freed_have_a_limit(start_server):
    # Values may take 32 MiB, so the limit is at its minimum of 4 MiB. Each set takes more than 200 KB.
    server, count = start_server(kind=Mapped, sync="os"), 100
    with server.connect() as client:
        for key in range(count):
            assert client.call("SADD", key, *(f"member:{number:012}" for number in range(5000))) == 5000
        replies = client.pipeline([*(("UNLINK", key) for key in range(count)), ("INFO", "memory")])
    fields = dict(line.split(":", 1) for line in replies.pop().decode().splitlines() if ":" in line)
    assert replies == [1] * count
    assert int(fields["lazyfree_pending_objects"]) <= (4 << 20) // 200_000 + 1


def test_the_memory_of_a_huge_value_is_returned_however_long_its_removal_takes(server):
    empty_bytes = server.rss_bytes("RssAnon")
    with server.connect() as client:
        for first in range(0, 1_500_000, 5000):
            assert client.call("SADD", "k", *(f"member:{n:024}" for n in range(first, first + 5000))) == 5000
        assert client.call("SAVE") == b"OK"
    set_bytes = server.rss_bytes("RssAnon") - empty_bytes
    # The removal gives way to others on its core.
    core = {min(os.sched_getaffinity(0))}
    for thread in pathlib.Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(int(thread.name), core)
    with contextlib.ExitStack() as others:
        for _ in range(6):
            other = others.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
            others.callback(other.kill)
            os.sched_setaffinity(other.pid, core)
        assert server.call("UNLINK", "k") == 1
        wait_until(lambda: server.info("memory")["lazyfree_pending_objects"] == "0", "the set is freed", timeout=300)
    wait_until(lambda: server.rss_bytes("RssAnon") < empty_bytes + set_bytes // 3, "the memory is returned")


def test_a_script_keeps_no_memory_for_a_large_reply_that_it_has_read(server):
    length = 64 << 20
    assert server.call("SET", "k", os.urandom(length)) == b"OK"
    # The journal then has no copy of it.
    assert server.call("SAVE") == b"OK"
    before_bytes = server.rss_bytes("RssAnon")
    assert server.call("EVAL", "return #redis.call('GET', KEYS[1])", 1, "k") == length
    assert server.rss_bytes("RssAnon") < before_bytes + length // 2


@pytest.mark.parametrize(
    "take",
    [
        ("GETJOB", "NOHANG", "COUNT", 1000, "WORKER", "w" * 100, "FROM", "k"),
        ("AMQP", "TAKE", "w" * 100, 0, 1 << 20, "k", 1000),
    ],
    ids=lambda take: take[0],
)
def test_leases_are_refused_before_they_exhaust_the_process(start_server, take):
    server, count = start_server(kind=Mapped, sync="os"), 1_200_000
    add = "for i = 1, 5000 do redis.call('ADDJOB', KEYS[1], 'body', 0, 'RETRY', 3600) end"
    with server.connect() as client:
        assert {client.call("EVAL", add, 1, "k") for _ in range(count // 5000)} == {None}
        assert not isinstance(client.call("ADDJOB", "other", "body", 0), Refused)
        while isinstance(reply := client.call(*take), list):
            pass
        assert is_out_of_memory(reply)
        waiting_count = client.call("QLEN", "k")
        assert 0 < waiting_count < count - 100_000
        assert len(client.call("GETJOB", "FROM", "other")) == 1, "a queue without leases can be drained"
        assert len(client.call("GETJOB", "NOACK", "COUNT", 10, "FROM", "k")) == 10
        assert client.call("QLEN", "k") == waiting_count - 10


@pytest.mark.parametrize("limit", [(), (0,)], ids=["all", "over a delivery limit"])
def test_leases_that_fill_the_process_can_be_requeued(start_server, limit):
    server, count = start_server(kind=Mapped, sync="os"), 1_600_000
    add = "for i = 1, 5000 do redis.call('ADDJOB', KEYS[1], 'body', 0) end"
    with server.connect() as client:
        assert {client.call("EVAL", add, 1, "k") for _ in range(count // 5000)} == {None}
        while isinstance(reply := client.call("AMQP", "TAKE", "w", 0, 1 << 20, "k", 1000), list):
            pass
        assert is_out_of_memory(reply)
        leased_count = count - client.call("QLEN", "k")
        if limit:
            assert is_out_of_memory(client.call("AMQP", "RECOVER", "k", *limit))
        assert client.call("AMQP", "RECOVER", "k") == leased_count
        assert client.call("QLEN", "k") == count


def test_a_checkpoint_has_memory_for_the_largest_field_that_was_accepted(start_server):
    server = start_server("--compression none --maxmemory 500mb", kind=Mapped, limit_bytes=512 << 20, sync="os")
    assert server.call("HSET", "k", "field", b"x" * 90_000_000) == 1
    assert server.call("SAVE") == b"OK"
    server.restart(kill=True)
    assert server.call("HSTRLEN", "k", "field") == 90_000_000
