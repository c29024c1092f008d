"""A full file system on which allocated space is not reserved: deletes go on where that can be turned off, and reads everywhere."""

import contextlib
import os
import pathlib
import resource

import pytest

from tests.harness import Closed, Refused, wait_until
from tests.harness.disk import BTRFS, Disk, run

KEYS = [f"key:{number}" for number in range(1000)]
DELETED, KEPT = KEYS[:200], KEYS[200:]
VALUE = b"v" * 100


def has_btrfs():
    loaded = pathlib.Path("/proc/filesystems").read_text()
    return "btrfs" in loaded or any(pathlib.Path("/lib/modules", os.uname().release).glob("kernel/fs/btrfs"))


needs_btrfs = [
    pytest.mark.long,
    pytest.mark.netns,
    pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root"),
    pytest.mark.skipif(not has_btrfs(), reason="the kernel lacks btrfs"),
]


def on_btrfs(test):
    for mark in needs_btrfs:
        test = mark(test)
    return test


@contextlib.contextmanager
def loaded_on_btrfs(start_server, sync):
    server = start_server(sync=sync, start=False)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", 400 << 20, BTRFS)) as server.disk:
        server.start()
        load(server)
        yield server


def load(server):
    with server.connect() as client:
        assert set(client.pipeline([("SET", key, VALUE) for key in KEYS])) == {b"OK"}


def fill(disk):
    """btrfs finds more space after each commit."""
    for _ in range(3):
        run("sync", "--file-system", disk.mount_point)
        disk.fill()


def outcome(server, *command):
    """Returns the reply, the first word of a refusal, or `unknown`."""
    try:
        reply = server.call(*command)
    except Closed:
        return "unknown"
    if isinstance(reply, Refused):
        return "unknown" if "unknown" in str(reply) else str(reply).split()[0]
    return reply


def check_resumed(server, outcomes):
    wait_until(lambda: outcome(server, "SET", "new", "v") == b"OK", "writes resume")
    server.restart(kill=True)
    assert server.call("EXISTS", "new", *KEPT) == 1 + len(KEPT)
    for key, result in zip(DELETED, outcomes, strict=True):
        assert result == "unknown" or server.call("EXISTS", key) == (result == "MISCONF")


@on_btrfs
def test_deletes_and_reads_go_on_when_another_program_fills_btrfs(start_server):
    with loaded_on_btrfs(start_server, "everysec") as server:
        fill(server.disk)
        outcomes = [outcome(server, "DEL", key) for key in DELETED]
        assert set(outcomes) == {1}
        assert {outcome(server, "GET", key) for key in KEPT} == {VALUE}
        server.disk.repair()
        check_resumed(server, outcomes)


@on_btrfs
def test_reads_go_on_when_a_snapshot_shares_the_allocated_space(start_server):
    # After a sync, the first write to fail could be that of a mark.
    with loaded_on_btrfs(start_server, "os") as server:
        run("btrfs", "subvolume", "snapshot", server.dir, server.dir / ".snapshot")
        fill(server.disk)
        outcomes = [outcome(server, "DEL", key) for key in DELETED]
        assert outcomes[0] == "unknown", "the snapshot has made the journal's space unwritable"
        assert set(outcomes[1:]) == {"MISCONF"}
        wait_until(lambda: outcome(server, "EXISTS", *KEYS) == len(KEYS) - 1, "every partition can be read")
        assert outcome(server, "DEL", KEPT[0]) == "MISCONF", "the next record would stall again"
        assert {outcome(server, "GET", key) for key in KEPT} == {VALUE}
        server.disk.repair()
        check_resumed(server, outcomes)


def test_no_delete_is_applied_after_a_refused_write(server):
    load(server)
    limits = resource.prlimit(server.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (100, limits[1]))
    outcomes = [outcome(server, "DEL", key) for key in DELETED]
    assert set(outcomes[1:]) == {"MISCONF"}
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, limits)
    check_resumed(server, outcomes)
