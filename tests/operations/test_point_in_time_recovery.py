"""`--archive` and `larder restore --until`."""

import re
import shutil
from datetime import UTC, datetime, timedelta, timezone

import pytest

from tests.harness import ServerDied, run_larder, wait_until
from tests.operations.backups import (
    DATA_CORRUPT,
    INCOMPLETE,
    LIST,
    SMALL,
    backups_in,
    flip_bit,
    remove_list,
    restore,
    restored_keys,
    take_backup,
    wait_for_archive,
    write_keys,
)

LATEST = ("--until", "latest")


@pytest.fixture
def target(tmp_path):
    return tmp_path / "backups"


@pytest.fixture
def server(start_server, target):
    """A server whose archive has begun."""
    server = start_server(SMALL, "--archive", target, http=True)
    wait_for_archive(target)
    return server


def time_between_writes(server, target):
    """Returns a time after all earlier writes and the second of the newest backup, and before all later writes."""

    def now():
        seconds, microseconds = map(int, server.call("TIME"))
        return datetime.fromtimestamp(seconds, UTC) + timedelta(milliseconds=microseconds // 1000)

    taken = datetime.strptime(backups_in(target)[-1].name, "%Y-%m-%dT%H-%M-%S%z")
    time = max(now(), taken + timedelta(seconds=1))
    wait_until(lambda: time < now(), "the server's clock advances")
    return time


@pytest.mark.parametrize("shutdown", ["SIGTERM", "SHUTDOWN NOSAVE"])
def test_a_clean_shutdown_finishes_the_archive(server, target, shutdown):
    write_keys(server, "key", 10)
    if shutdown == "SIGTERM":
        assert server.stop() == 0
    else:
        with server.connect() as client:
            client.send(b"SHUTDOWN NOSAVE\r\n")
            assert server.wait() == 0
    assert restored_keys(target, *LATEST) == 10


def test_a_plain_restore_says_that_the_archive_has_newer_writes(server, target, tmp_path):
    write_keys(server, "key", 10)
    assert server.stop() == 0
    for source in (target, backups_in(target)[0]):
        result = restore(source, tmp_path / "restored")
        assert result.returncode == 0
        assert "the archive has newer writes" in result.stderr
        assert f"larder restore {target} --until latest" in result.stderr
    assert restored_keys(target) == 0


def test_a_plain_restore_has_no_notice_without_newer_writes(server, target, tmp_path):
    write_keys(server, "key", 10)
    take_backup(server, target)
    server.restart()
    assert server.stop() == 0
    result = restore(target, tmp_path / "restored")
    assert (result.returncode, result.stderr) == (0, "")


def test_until_takes_offsets_and_fractions(server, target, tmp_path):
    write_keys(server, "before", 3)
    time = time_between_writes(server, target)
    write_keys(server, "after", 4)
    assert server.stop() == 0
    for zone in (UTC, timezone(timedelta(hours=5, minutes=30)), timezone(timedelta(hours=-8))):
        assert restored_keys(target, "--until", time.astimezone(zone).isoformat(timespec="microseconds")) == 3
    assert restored_keys(target, "--until", time.strftime("%Y-%m-%dt%H:%M:%S.%fz")) == 3
    for text in ("2100-01-01T00:00:00+01:00", "2001-01-01T00:00:00.5Z"):
        result = restore(target, tmp_path / "restored", "--until", text)
        assert result.returncode == 2
        assert "these can be restored" in result.stderr
    assert "RFC 3339" in restore(target, tmp_path / "restored", "--until", "2026-12-23").stderr


def test_damage_matters_only_before_the_target(server, target, tmp_path):
    write_keys(server, "before", 150)
    until = ("--until", time_between_writes(server, target).isoformat(timespec="milliseconds"))
    write_keys(server, "after", 150)
    assert server.stop() == 0
    journal = wait_for_archive(target) / "journal"
    flip_bit(journal / "00000003.seg")
    assert restored_keys(target, *until) == 150
    (journal / "00000002.seg").unlink()
    result = restore(target, tmp_path / "restored", *until)
    assert result.returncode == DATA_CORRUPT
    assert str(journal / "00000002.seg") in result.stderr


def test_an_archive_is_valid_while_it_is_written_and_after_a_kill(server, target):
    archive = wait_for_archive(target)
    write_keys(server, "key", 250)
    wait_until(lambda: "00000003.seg" in (archive / LIST).read_text(), "two complete segments are archived")
    assert 200 <= restored_keys(target, *LATEST) <= 250
    server.kill()
    # A kill in the middle of a round leaves bytes and files that the list does not have yet.
    with open(archive / "journal" / "00000003.seg", "ab") as segment:
        segment.write(b"half a record")
    (archive / "journal" / "00000004.seg").write_bytes(b"half a segment")
    assert run_larder("check", "--data-dir", target).returncode == 0
    assert 200 <= restored_keys(target, *LATEST) <= 250
    server.start()
    write_keys(server, "more", 100)
    assert server.stop() == 0
    assert restored_keys(target, *LATEST) == 350
    assert len(backups_in(target)) == 1


def test_an_archive_without_a_list_is_continued(server, target):
    write_keys(server, "key", 150)
    assert server.stop() == 0
    for directory in (wait_for_archive(target), *backups_in(target)):
        remove_list(directory)
    server.start()
    write_keys(server, "more", 100)
    assert server.stop() == 0
    assert (wait_for_archive(target) / LIST).exists()
    assert len(backups_in(target)) == 1
    assert restored_keys(target, *LATEST) == 250


@pytest.mark.parametrize(
    "lost", ["archive/*/journal/00000001.seg", f"archive/*/{LIST}", "archive", "2*Z/journal/*", "2*Z"]
)
def test_a_server_warns_of_lost_files_and_makes_recovery_possible_again(server, target, lost):
    write_keys(server, "key", 10)
    (path,) = target.glob(lost)
    if path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
    assert server.stop() == 0
    assert any("WARN" in line and "point-in-time recovery" in line for line in server.log().splitlines())
    assert restored_keys(target, *LATEST) == 10


def test_another_history_does_not_overwrite_the_archive(server, target, tmp_path):
    write_keys(server, "common", 1)
    assert server.stop() == 0
    shutil.copytree(server.dir, tmp_path / "snapshot")
    server.start()
    write_keys(server, "abandoned", 5)
    time = time_between_writes(server, target)
    assert server.stop() == 0
    # As with a volume snapshot, the directory itself stays. A new one would count as a copy.
    for path in server.dir.iterdir():
        (shutil.rmtree if path.is_dir() else type(path).unlink)(path)
    shutil.copytree(tmp_path / "snapshot", server.dir, dirs_exist_ok=True)
    server.start()
    write_keys(server, "new", 20)
    assert server.stop() == 0
    assert "the archive cannot be continued" in server.log()
    assert restored_keys(target, *LATEST) == 21
    assert restored_keys(target, "--until", time.isoformat(timespec="milliseconds")) == 6
    # The closed archive is removed after its last backup.
    shutil.rmtree(backups_in(target)[0])
    server.start()
    assert server.stop() == 0
    assert len(list(target.glob("archive/*"))) == 1


def test_a_server_warns_if_it_cannot_write_the_archive(start_server, target):
    target.write_text("a file")
    server = start_server("--archive", target)
    wait_until(lambda: "the journal cannot be archived" in server.log(), "the server warns")
    assert server.stop() == 0
    assert "the archive was not finished" in server.log()


def test_an_archive_is_not_a_data_directory(server, start_server, target, tmp_path):
    assert server.stop() == 0
    archive = wait_for_archive(target)
    assert restore(archive, tmp_path / "restored").returncode == 2
    with pytest.raises(ServerDied, match="it is an archive"):
        start_server("--data-dir", archive)
    assert run_larder("check", "--data-dir", archive).returncode == 0


@pytest.mark.parametrize("has_list", [True, False])
def test_a_server_does_not_start_on_a_backup_that_an_archive_needs(server, start_server, target, tmp_path, has_list):
    write_keys(server, "key", 10)
    assert server.stop() == 0
    (backup,) = backups_in(target)
    if not has_list:
        remove_list(backup)
    with pytest.raises(ServerDied, match="needs this backup unchanged"):
        start_server(SMALL, "--data-dir", backup)
    assert start_server(SMALL, "--data-dir", shutil.copytree(backup, tmp_path / "copy")).call("DBSIZE") == 0
    assert restored_keys(target, *LATEST) == 10


def test_a_backup_that_an_earlier_release_has_served_still_starts(server, start_server, target):
    (backup,) = backups_in(target)
    write_keys(server, "key", 10)
    assert server.stop() == 0
    remove_list(backup)
    (target / "archive").rename(target / "hidden")
    served = start_server(SMALL, "--data-dir", backup)
    write_keys(served, "other", 1)
    assert served.stop() == 0
    (target / "hidden").rename(target / "archive")
    served.start()
    assert served.call("DBSIZE") == 1


def test_latest_without_an_archive_is_incomplete(server, target, tmp_path):
    write_keys(server, "key", 10)
    assert server.stop() == 0
    shutil.rmtree(target / "archive")
    result = restore(target, tmp_path / "restored", *LATEST)
    assert result.returncode == INCOMPLETE
    assert "no archive continues" in result.stdout


def run_another_server(start_server, target, has_backup=False):
    """Runs an empty server with the same archive directory, and writes one key. With `has_backup`, a backup has that key."""
    newest = backups_in(target)[-1].name
    wait_until(lambda: newest < datetime.now(UTC).strftime("%Y-%m-%dT%H-%M-%SZ"), "the next second")
    other = start_server(SMALL, "--archive", target)
    write_keys(other, "other", 1)
    if has_backup:
        wait_until(lambda: backups_in(target)[-1].name != newest, "the first backup is complete")
        take_backup(other, target)
    assert other.stop() == 0
    assert "has the history of another server" in other.log()


@pytest.mark.long
def test_latest_is_refused_if_another_servers_archive_reaches_further(server, start_server, target, tmp_path):
    run_another_server(start_server, target)
    second = server.call("TIME")[0]
    wait_until(lambda: server.call("TIME")[0] != second, "the next second")
    write_keys(server, "key", 10)
    assert server.stop() == 0
    result = restore(target, tmp_path / "restored", *LATEST)
    assert result.returncode == 2
    times = re.findall(r"`--until (\S+)`", result.stderr)
    assert [restored_keys(target, "--until", time) for time in times] == [10, 1]
    assert run_larder("check", "--data-dir", target).returncode == 0
    shutil.rmtree(backups_in(target)[0])
    restored, checked = restore(target, tmp_path / "restored", *LATEST), run_larder("check", "--data-dir", target)
    assert (restored.returncode, checked.returncode) == (2, DATA_CORRUPT)
    assert "has no base backup" in restored.stderr
    assert "has no base backup" in checked.stdout


def test_the_histories_of_several_servers_are_always_listed(server, start_server, target, tmp_path):
    write_keys(server, "key", 10)
    assert server.stop() == 0
    assert "another server" not in server.log()
    archive = wait_for_archive(target)
    until = (archive / "UNTIL").read_text()
    wait_until(lambda: until < datetime.now(UTC).strftime("%Y-%m-%dT%H-%M-%SZ"), "the next second")
    run_another_server(start_server, target, has_backup=True)
    for flags in ((), LATEST, ("--until", until)):
        result = restore(target, tmp_path / "restored", *flags)
        assert result.returncode == 0
        assert "the histories of several servers" in result.stderr
        (line,) = (line for line in result.stderr.splitlines() if f"server {archive.name}" in line)
        assert line.endswith(until)
        assert ("(restored)" in line) == (until in flags)
    assert restored_keys(target, "--until", until) == 10
    assert "the histories of several servers" in run_larder("check", "--data-dir", target).stdout
