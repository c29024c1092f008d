"""A large write beside a steady load of small ones ends, and costs the disk little more than its size."""

import contextlib
import os
import threading

import pytest

from tests.harness import wait_until
from tests.harness.disk import Disk
from tests.harness.threads import Background

pytestmark = pytest.mark.long


@contextlib.contextmanager
def small_writers(server):
    is_done = threading.Event()

    def write(name):
        replies = set()
        with server.connect() as client:
            while not is_done.is_set():
                replies.add(str(client.call("SET", name, 0)))
        return replies

    writers = [Background(write, name) for name in ("first", "second")]
    try:
        wait_until(lambda: server.call("EXISTS", "first", "second") == 2, "both writers run")
        yield
    finally:
        is_done.set()
    assert [writer.result() for writer in writers] == [{"b'OK'"}] * 2


def last_segment(server):
    return max(int(path.stem) for path in server.dir.glob("journal/*.seg"))


@pytest.mark.parametrize("value_mib", [30, 100])
def test_a_large_set_takes_at_most_two_new_segments(server, value_mib):
    value = os.urandom(value_mib << 20)
    with small_writers(server):
        for number in range(3):
            before = last_segment(server)
            assert server.call("SET", number, value) == b"OK"
            assert last_segment(server) - before <= 2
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
