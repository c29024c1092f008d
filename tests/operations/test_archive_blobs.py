"""Point-in-time recovery of a single node with blobs."""

import shutil

import pytest

from tests.harness import run_larder, wait_until
from tests.operations.backups import (
    DAMAGES,
    DATA_CORRUPT,
    INCOMPLETE,
    SMALL,
    backups_in,
    remove_list,
    restore,
    take_backup,
    wait_for_archive,
    write_keys,
)
from tests.operations.recovery import (
    Target,
    assert_blobs,
    delete,
    mark,
    metric,
    put,
    restored,
    retained_files,
    wait_for_base,
    wait_until_archived,
)

LATEST = ("--until", "latest")


@pytest.fixture
def target(tmp_path):
    return Target(tmp_path)


@pytest.fixture
def server(start_server, target):
    """A server that archives again only when a segment is complete, and when it stops."""
    server = start_server(SMALL, "--archive", target.link, "--archive-interval 3600", http=True, admin=True)
    wait_for_base(server)
    return server


@pytest.mark.long
def test_every_version_of_a_blob_can_be_recovered(server, target, tmp_path):
    put(server, "a", "first")
    first = mark(server)
    put(server, "a", "second")
    put(server, "b")
    second = mark(server)
    delete(server, "a")
    # The deleted files survive a crash before they are archived.
    server.restart(kill=True)
    assert server.stop() == 0
    for until, blobs in [(first, {"a": "first"}), (second, {"a": "second", "b": "b"}), ("latest", {"b": "b"})]:
        with restored(target.dir, "--until", until) as copy:
            assert_blobs(copy, blobs)
            assert copy.stop() == 0
            assert run_larder("check", "--data-dir", copy.dir).returncode == 0
    assert run_larder("check", "--data-dir", target.dir).returncode == 0
    assert "--until latest" in restore(target.dir, tmp_path / "restored").stderr
    assert [path for path in target.dir.rglob("*") if path.stat().st_mode & 0o077] == []


@pytest.mark.long
def test_a_failing_archive_is_visible_and_loses_nothing(server, target):
    target.fail()
    assert server.call("CONFIG", "SET", "archive-interval", 1) == b"OK"
    wait_until(lambda: server.info("persistence")["archive_status"] == "err", "INFO shows the failure")
    assert str(target.link) in server.info("persistence")["archive_last_error"]
    assert metric(server, "archive_failing") == 1 <= metric(server, "archive_failures_total")
    wait_until(lambda: "the journal cannot be archived" in server.log(), "the log shows the failure")
    put(server, "a")
    write_keys(server, "key", 250)
    time = mark(server)
    delete(server, "a")
    assert server.call("FLUSHALL") == server.call("SAVE") == b"OK"
    assert server.stop() == 0
    target.repair()
    server.start()
    assert server.call("CONFIG", "SET", "archive-interval", 1) == b"OK"
    wait_until_archived(server)
    assert (server.info("persistence")["archive_status"], metric(server, "archive_failing")) == ("ok", 0)
    with restored(target.dir, "--until", time) as copy:
        assert_blobs(copy, {"a": "a"})
        assert copy.call("DBSIZE") == 250
    wait_until(lambda: not retained_files(server), "the deleted file is removed")


@pytest.mark.long
def test_deleted_files_are_not_kept_without_an_archive(server):
    put(server, "a")
    delete(server, "a")
    wait_until(lambda: retained_files(server), "the file is retained")
    server.kill()
    server.flags = SMALL.split()
    server.start()
    assert server.blob_files() == []


@pytest.mark.long
def test_a_damaged_file_in_the_archive_fails_only_restores_that_need_it(server, target, tmp_path):
    before = mark(server)
    put(server, "a")
    assert server.stop() == 0
    (file,) = target.dir.glob("archive/*/blobs/*/*")
    content = file.read_bytes()
    for damage in DAMAGES:
        damage(file)
        result = restore(target.dir, tmp_path / "restored", *LATEST)
        assert (result.returncode, str(file) in result.stderr) == (DATA_CORRUPT, True)
        assert run_larder("check", "--data-dir", target.dir).returncode == DATA_CORRUPT
        assert restore(target.dir, tmp_path / "restored", "--until", before).returncode == 0
        file.write_bytes(content)


def test_a_file_that_was_lost_before_archiving_costs_only_its_blob(server, target, tmp_path):
    put(server, "lost")
    server.kill()
    (file,) = (path for path in server.blob_files() if path.name != "RETAIN")
    file.unlink()
    server.start()
    assert server.stop() == 0
    assert "point-in-time recovery lacks its blob" in server.log()
    result = restore(target.dir, tmp_path / "restored", *LATEST)
    assert (result.returncode, "/lost" in result.stdout) == (INCOMPLETE, True)


@pytest.mark.long
def test_blob_files_leave_the_archive_with_their_backup(server, target):
    put(server, "old")
    delete(server, "old")
    write_keys(server, "key", 150)
    wait_until(lambda: list(target.dir.glob("archive/*/blobs/*/*")), "the file is archived")
    take_backup(server, target.dir)
    assert server.stop() == 0
    shutil.rmtree(backups_in(target.dir)[0])
    server.start()
    put(server, "new")
    assert server.stop() == 0
    assert len(list(target.dir.glob("archive/*/blobs/*/*"))) == 1
    with restored(target.dir, *LATEST) as copy:
        assert_blobs(copy, {"new": "new"})


def test_an_archive_without_blob_files_is_refused_until_the_server_has_written_a_backup(server, target, tmp_path):
    put(server, "a")
    assert server.stop() == 0
    # As earlier releases have left it.
    archive = wait_for_archive(target.dir)
    remove_list(archive)
    shutil.rmtree(archive / "blobs")
    result = restore(target.dir, tmp_path / "restored", *LATEST)
    assert (result.returncode, "blob files were not archived" in result.stderr) == (2, True)
    server.start()
    put(server, "b")
    assert server.stop() == 0
    with restored(target.dir, *LATEST) as copy:
        assert_blobs(copy, {"a": "a", "b": "b"})
