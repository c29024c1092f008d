"""A large write beside a steady load of small ones ends, and costs the disk little more than its size."""

import contextlib
import os
import threading

import pytest

from tests.harness import wait_until
from tests.harness.disk import Disk
from tests.harness.threads import Background

pytestmark = pytest.mark.long

SMALL_RECORD_BYTES = 100


@contextlib.contextmanager
def small_writers(server):
    """Yields a list that grows by one for each small write."""
    is_done, replies = threading.Event(), []

    def write(name):
        with server.connect() as client:
            while not is_done.is_set():
                replies.append(client.call("SET", name, 0))

    writers = [Background(write, name) for name in ("first", "second")]
    try:
        wait_until(lambda: server.call("EXISTS", "first", "second") == 2, "both writers run")
        yield replies
    finally:
        is_done.set()
    for writer in writers:
        writer.result()
    assert [reply for reply in replies if reply != b"OK"] == []


def last_segment(server):
    return max(int(path.stem) for path in server.dir.glob("journal/*.seg"))


@pytest.mark.parametrize("value_mib", [30, 100])
def test_a_large_set_takes_at_most_two_new_segments(server, value_mib):
    value = os.urandom(value_mib << 20)
    with small_writers(server) as replies:
        assert [server.call("SET", number, value) for number in range(3)] == [b"OK"] * 3
    # The first segment, the prepared one, and those that the small records have filled. A segment has at least 1 MiB.
    other_count = 2 + len(replies) * SMALL_RECORD_BYTES // (1 << 20)
    assert last_segment(server) - other_count <= 3 * 2
    server.restart(kill=True)
    assert server.call("GET", 2) == value


@pytest.mark.netns
@pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")
def test_large_and_small_sets_succeed_on_a_small_volume(start_server):
    server, value = start_server(start=False), os.urandom(30 << 20)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", 400 << 20)):
        server.start()
        with small_writers(server):
            assert [server.call("SET", number, value) for number in range(5)] == [b"OK"] * 5
        server.restart(kill=True)
        assert server.call("GET", 4) == value
