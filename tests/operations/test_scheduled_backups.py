"""`--backup-schedule` and the retention of backups."""

import shutil
from pathlib import Path

import pytest

from tests.harness import ServerDied, run_larder, wait_until
from tests.harness.catalog import change
from tests.harness.files import find
from tests.operations.backups import SMALL, backups_in, flip_bit, restore, take_backup, write_keys
from tests.operations.recovery import (
    EVERY_SECOND,
    Target,
    assert_blobs,
    delete,
    mark,
    metric,
    only_blob_file,
    put,
    restored,
    wait_for_base,
    wait_for_full_retention,
)


@pytest.fixture
def target(tmp_path):
    return Target(tmp_path)


def wait_until_replaced(target):
    """Waits until retention has removed all backups that exist or are being written now."""
    present = {path.name.removesuffix(".part") for path in wait_until(lambda: list(target.glob("2*")), "a backup")}
    wait_until(lambda: max(present) < backups_in(target)[0].name, "the backups are removed", ignore=IndexError)


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_retention_keeps_what_the_remaining_backups_need(start_server, start_cluster, target, is_cluster):
    flags = (SMALL, *EVERY_SECOND, "--backup-keep 2 --archive-interval 1 --archive", target.dir)
    server = start_cluster(*flags, size=1).leader() if is_cluster else start_server(*flags, http=True)
    put(server, "old")
    file = only_blob_file(server)
    put(server, "kept")
    delete(server, "old")
    write_keys(server, "key", 150)

    def is_removed():
        # An archive keeps its last chunk.
        assert server.call("INCR", "counter")
        return not find(target.dir, f"**/{file}") and not find(target.dir, "archive/*/journal/00000001.seg")

    wait_until_replaced(target.dir)
    wait_until(is_removed, "the deleted blob has left the backups and the archive")
    put(server, "new")
    assert server.stop() == 0
    backups = backups_in(target.dir)
    # The server may have stopped between a backup and its retention.
    assert len(backups) in (2, 3)
    assert run_larder("check", "--data-dir", target.dir).returncode == 0
    for backup in backups[1:]:
        backup.rename(backup.with_suffix(".hidden"))
    with restored(target.dir, "--until", "latest") as copy:
        assert_blobs(copy, {"kept": "kept", "new": "new"})
        assert copy.call("DBSIZE") == 151


@pytest.mark.long
@pytest.mark.parametrize("is_cluster", [False, True])
def test_a_kept_backup_outlasts_retention_and_does_not_hold_the_archive(
    start_server, start_cluster, target, tmp_path, is_cluster
):
    flags = (SMALL, "--backup-keep 1 --archive-interval 1 --archive", target.dir)
    server = start_cluster(*flags, size=1).leader() if is_cluster else start_server(*flags)
    wait_for_base(server)
    write_keys(server, "key", 1)
    assert run_larder("backup", target.dir, "--keep", "--port", server.port).returncode == 0
    assert str(server.call("BACKUP", target.dir, "FOREVER")) == "ERR syntax error"
    take_backup(server, target.dir)
    first, kept, manual = backups_in(target.dir)
    (first / "BACKUP_KEEP").touch()
    # A cluster keeps what it has written before the place had a schedule.
    assert (manual / "BACKUP_KEEP").exists() == is_cluster
    (manual / "BACKUP_KEEP").unlink(missing_ok=True)
    wait_for_base(server)
    write_keys(server, "more", 150)
    between = mark(server)
    wait_for_base(server)
    early = {*find(target.dir, "archive/*/journal/00000001.seg"), *find(target.dir, "log/*/*.log")[:1]}
    assert early
    server.flags += ["--backup-schedule", "* * * * * *"]
    server.restart()

    def is_trimmed():
        # An archive keeps its last chunk.
        server.call("INCR", "counter")
        return not manual.exists() and not any(path.exists() for path in early)

    wait_until(is_trimmed, "the backup that is not kept and the archive's start are removed")
    assert server.stop() == 0
    assert backups_in(target.dir)[:2] == [first, kept]
    assert run_larder("check", "--data-dir", target.dir).returncode == 0
    for source, flags, count in [(kept, (), 1), (target.dir, ("--until", "latest"), 152)]:
        with restored(source, *flags) as copy:
            assert (copy.call("DBSIZE"), list(copy.dir.glob("BACKUP_*"))) == (count, [])
    assert restore(target.dir, tmp_path / "restored", "--until", between).returncode == 2
    (kept / "BACKUP_KEEP").unlink()
    server.start()
    wait_until(lambda: not kept.exists(), "the released backup expires")
    assert first.exists()


@pytest.mark.long
def test_retention_spares_other_servers_and_the_recovery_window(start_server, target):
    foreign = take_backup(start_server(SMALL), target.dir)
    server = start_server(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-keep-days 1 --backup-dir", target.dir)
    wait_until(lambda: len(backups_in(target.dir)) >= 4, "three scheduled backups")
    own = backups_in(target.dir)[1:]
    assert server.call("CONFIG", "SET", "backup-keep-days", 0) == b"OK"
    wait_until(lambda: not any(backup.exists() for backup in own), "the backups are removed")
    assert foreign.exists()


@pytest.mark.long
def test_a_failing_backup_is_visible_and_removes_nothing(start_server, target):
    server = start_server(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target.link, admin=True)
    wait_until(lambda: metric(server, "backup_timestamp_seconds") > 0, "the first backup")
    target.fail()
    wait_until(lambda: server.info("persistence")["backup_schedule_status"] == "err", "INFO shows the failure")
    assert metric(server, "backup_failing") == 1 <= metric(server, "backup_failures_total")
    wait_until(lambda: "the scheduled backup has failed" in server.log(), "the log shows the failure")
    assert backups_in(target.dir)
    target.repair()
    wait_until(lambda: server.info("persistence")["backup_schedule_status"] == "ok", "backups work again")


@pytest.mark.long
def test_a_lost_blob_file_is_taken_from_the_previous_backup(start_server, target):
    server = start_server(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target.dir, http=True)
    put(server, "lost")
    server.restart()
    wait_until_replaced(target.dir)
    for path in find(server.dir, f"**/{only_blob_file(server)}"):
        path.unlink()
    wait_until_replaced(target.dir)
    assert server.stop() == 0
    with restored(target.dir) as copy:
        assert_blobs(copy, {"lost": "lost"})


@pytest.mark.long
@pytest.mark.parametrize("damage", [Path.unlink, flip_bit])
def test_incomplete_backups_do_not_replace_complete_ones(start_server, target, damage):
    server = start_server(SMALL, http=True)
    complete = take_backup(server, target.dir)
    put(server, "lost")
    server.restart()
    damage(find(server.dir, f"**/{only_blob_file(server)}")[0])
    assert run_larder("backup", target.dir, "--port", server.port).returncode == (0 if damage is flip_bit else 10)
    server.flags += ["--backup-schedule", "* * * * * *", "--backup-keep", "2", "--backup-dir", str(target.dir)]
    server.restart()
    wait_until(lambda: len(backups_in(target.dir)) >= 4, "two scheduled backups")
    assert (server.info("persistence")["backup_schedule_status"], complete.exists()) == ("err", True)
    assert server.call("CONFIG", "SET", "backup-keep", 0) == b"OK"
    delete(server, "lost")
    wait_until(lambda: server.info("persistence")["backup_schedule_status"] == "ok", "a complete backup")
    assert server.call("CONFIG", "SET", "backup-keep", 2) == b"OK"
    wait_until_replaced(target.dir)


@pytest.mark.long
def test_retention_settings_apply_to_the_whole_cluster(start_cluster):
    cluster = start_cluster(size=2)
    change(cluster.leader(), "CONFIG", "SET", "backup-keep", 30, "backup-keep-days", 9)
    expected = [b"backup-keep", b"30", b"backup-keep-days", b"9"]
    wait_until(lambda: cluster.follower().call("CONFIG", "GET", "backup-keep*") == expected, "the follower has them")


def replace_with_copy(node):
    """Gives a stopped node a copy of its directory, and returns where the original is."""
    original = node.dir.rename(node.home / "original")
    shutil.copytree(original, node.dir)
    return original


@pytest.mark.long
def test_a_cluster_does_not_take_the_backups_of_its_copy_for_its_own(start_cluster, target):
    node = start_cluster(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target.dir, size=1).leader()
    assert node.stop() == 0
    original, earlier = replace_with_copy(node), set(backups_in(target.dir))
    node.start()
    wait_until(lambda: set(backups_in(target.dir)) - earlier, "the copy writes a backup")
    assert node.stop() == 0
    of_copy = set(backups_in(target.dir)) - earlier
    shutil.rmtree(node.dir)
    original.rename(node.dir)
    node.start()
    own = wait_until(lambda: set(backups_in(target.dir)) - earlier - of_copy, "the original writes a backup")
    wait_until(lambda: own.isdisjoint(backups_in(target.dir)), "that backup expires")
    wait_for_full_retention(target.dir)
    assert of_copy <= set(backups_in(target.dir))
    with restored(max(of_copy)) as copy:
        assert not (copy.dir / "BACKUP_COPY").exists()


@pytest.mark.long
@pytest.mark.elections
def test_members_that_were_moved_share_the_retention(start_cluster, target):
    cluster = start_cluster(SMALL, *EVERY_SECOND, "--backup-keep 1 --backup-dir", target.dir, size=2)
    wait_until(lambda: backups_in(target.dir), "the first backup")
    for node in cluster.nodes:
        assert node.stop() == 0
        replace_with_copy(node)
    earlier = set(backups_in(target.dir))
    for node in cluster.nodes:
        node.start()
    cluster.wait_until_serving()
    wait_until(lambda: set(backups_in(target.dir)) - earlier, "the leader writes a backup")
    cluster.make_leader(cluster.follower())
    newest = backups_in(target.dir)[-1]
    wait_until(lambda: newest < min(set(backups_in(target.dir)) - earlier), "the former leader's backups expire")
    assert earlier <= set(backups_in(target.dir))


@pytest.mark.long
def test_a_new_leader_does_not_repeat_the_backup(start_cluster, target):
    cluster = start_cluster(SMALL, "--backup-schedule '0 0 29 2 *' --backup-dir", target.dir, size=2)
    (backup,) = wait_until(lambda: backups_in(target.dir), "the first backup")
    follower = cluster.follower()
    cluster.make_leader(follower)
    wait_until(lambda: cluster.leader().info("persistence")["backup_last_time"] != "0", "the leader has looked")
    assert backups_in(target.dir) == [backup]


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--backup-schedule daily --backup-dir {target}", "must be a cron expression"),
        ("--backup-schedule '0 0 31 2 *' --backup-dir {target}", "must be a cron expression"),
        ("--backup-schedule '0 2 * * *'", "needs `backup-dir` or `archive`"),
        ("--backup-dir {target}", "needs `backup-schedule`"),
    ],
)
def test_invalid_settings_are_refused(start_server, target, flags, message):
    with pytest.raises(ServerDied, match=message):
        start_server(flags.format(target=target.dir))
