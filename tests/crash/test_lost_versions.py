"""After a power failure, a single node uses no version and no job ID of the lost writes again."""

import contextlib
import os
import shutil
import signal

import pytest

from tests.harness import LARDER, Refused, Server, run_larder, wait_until
from tests.harness.disk import Disk
from tests.harness.releases import RELEASE_360AD26, needs_360ad26
from tests.operations.backups import restore, take_backup
from tests.operations.recovery import restored, wait_for_base, wait_until_archived

FLAGS = "--segment-bytes 1mb --partitions 4"
DISK_BYTES = 48 << 20
needs_disk = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")

Write = tuple[int, bytes]


def write(server: Server, value: str = "value") -> Write:
    """Returns the version of a new value, and the ID of a new job."""
    wait_until(lambda: server.call("SET", "key", value) == b"OK", "the server takes writes")
    return server.call("OBJECT", "VERSION", "key"), server.call("ADDJOB", "queue", value, 0)


def lose_a_write(server: Server) -> Write:
    """Kills the server after a write, and takes that write out of its files, as a power failure would."""
    # The process is stopped, so that no checkpoint changes the files during the copy.
    os.kill(server.pid, signal.SIGSTOP)
    os.waitpid(server.pid, os.WUNTRACED)
    before = shutil.copytree(server.dir, server.home / "before")
    os.kill(server.pid, signal.SIGCONT)
    lost = write(server, "lost")
    server.kill()
    shutil.rmtree(server.dir)
    before.rename(server.dir)
    return lost


def assert_not_reused(server: Server, lost: list[Write]) -> None:
    """Writes again, as the lost writes did. Their versions and job IDs must match nothing."""
    version, job = write(server, "new")
    for old_version, old_job in lost:
        assert server.call("ACKJOB", old_job) == 0
        assert server.call("SET", "key", "stale", "IFVER", old_version) is None
        assert (old_version < version, old_job < job) == (True, True)
    assert server.call("ACKJOB", job) == 1


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("was_stopped", [False, True])
def test_failures_in_a_row(start_server, partitions, was_stopped):
    server = start_server(f"--partitions {partitions}")
    saved, lost = write(server), []
    if was_stopped:
        server.restart()
    for _ in range(3):
        lost.append(lose_a_write(server))
        server.start()
        assert server.call("GETVER", "key") == [b"value", saved[0]]
    assert len(set(lost)) == len(lost)
    assert int(server.info()["rdb_changes_since_last_save"]) < 100
    assert_not_reused(server, lost)
    assert server.call("ACKJOB", saved[1]) == 1
    server.kill()
    assert run_larder("check", "--data-dir", server.dir).returncode == 0


def test_a_new_node_that_loses_all_its_writes(start_server):
    server = start_server(FLAGS)
    lost = lose_a_write(server)
    server.start()
    assert_not_reused(server, [lost])


def test_failures_soon_after_a_restore(start_server, tmp_path):
    original, server = start_server(FLAGS), start_server(FLAGS, start=False)
    write(original)
    backup = take_backup(original, tmp_path)
    assert restore(backup, server.dir).returncode == 0
    lost = []
    for _ in range(3):
        server.start()
        assert_not_reused(server, lost)
        lost.append(lose_a_write(server))
    with restored(backup) as second:
        assert_not_reused(second, lost)


def test_a_clean_stop_skips_no_version(start_server):
    server = start_server("--partitions 1")
    assert write(server)[0] < 100
    server.restart()
    assert write(server)[0] < 100


@pytest.mark.long
def test_a_node_that_forms_a_cluster_after_the_failure(start_server):
    server, member = start_server(FLAGS), start_server(FLAGS, ports=["cluster"], start=False)
    saved, lost = write(server), lose_a_write(server)
    server.dir.replace(member.dir)
    member.start()
    wait_until(lambda: member.call("OBJECT", "VERSION", "key") == saved[0], "the member serves")
    assert_not_reused(member, [lost])


@pytest.mark.long
def test_an_archive_continues_across_a_raise(start_server, tmp_path):
    server = start_server(FLAGS, "--archive-interval 1 --archive", tmp_path)
    wait_for_base(server)
    write(server)
    server.restart(kill=True)
    version, job = write(server, "later")
    wait_until_archived(server)
    with restored(tmp_path, "--until", "latest") as copy:
        assert copy.call("GETVER", "key") == [b"later", version]
        assert copy.call("ACKJOB", job) == 1


@pytest.mark.long
@needs_disk
@pytest.mark.netns
@pytest.mark.parametrize("is_full", [False, True])
def test_a_real_power_failure(start_server, is_full):
    # No timer syncs the last write.
    server = start_server(FLAGS, sync="os", start=False)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", DISK_BYTES)) as disk:
        server.start()
        assert server.call("SET", "other", "value") == b"OK"
        saved = write(server)
        with contextlib.closing(server.connect()) as client:
            client.call("SET", "synced", "value")
            assert client.call("WAITAOF", 1, 0, 0)[0] == 1
        lost = write(server, "lost")
        disk.cut_power()
        server.kill()
        disk.restore_power()
        if is_full:
            # The start would free this prepared segment.
            (server.dir / "journal/00000002.seg").unlink(missing_ok=True)
            disk.fill()
        server.start()
        assert server.call("GETVER", "key") == [b"value", saved[0]]
        assert server.call("DEL", "other") == 1
        if is_full:
            wait_until(lambda: isinstance(server.call("SET", "more", "value"), Refused), "writes are refused")
            assert server.call("DEL", "synced") == 1
            disk.repair()
        assert_not_reused(server, [lost])
        server.kill()


@pytest.mark.long
@needs_360ad26
def test_the_previous_release_takes_raised_versions_for_a_newer_format_and_not_for_damage(start_server):
    server = start_server(FLAGS, program=RELEASE_360AD26)
    write(server)
    server.program = LARDER
    server.restart(kill=True)
    server.kill()
    server.program = RELEASE_360AD26
    server.spawn()
    assert server.wait() == 9
