"""A restore is complete, or it fails, names the damaged file and leaves nothing behind. `larder check` agrees with it."""

import shutil

import pytest

from tests.harness import ServerDied, run_larder, wait_until
from tests.operations.backups import (
    DAMAGES,
    DATA_CORRUPT,
    INCOMPLETE,
    LABEL,
    LIST,
    SMALL,
    files_in,
    flip_bit,
    remove_list,
    restore,
    restored_keys,
    take_backup,
    truncate,
    unpack_earlier_release,
    wait_for_archive,
    write_keys,
)

BLOB = bytes(range(256)) * 1000
SEAL_BYTES = 48


def put_blob(server):
    http = server.http()
    assert http.request("PUT", "/v1/blobs/box").status == 204
    assert http.request("PUT", "/v1/blobs/box/a", BLOB).status == 204


def data_of(directory):
    """Returns the files of a restored directory, except its random identity and the raise of its versions."""
    files = {name: data for name, data in files_in(directory).items() if name not in ("MANIFEST", "MEMBERS", "VOTE")}
    # The raise seals the last segment, and begins another. Both depend on the time.
    *_, sealed, raised = sorted(name for name in files if name.endswith(".seg"))
    assert len(files.pop(raised).rstrip(b"\0")) < 512
    return files | {sealed: files[sealed][:-SEAL_BYTES]}


def damage_each_file(source, directory, damage, data_dir, *flags):
    """Damages each file of `directory` in turn and restores `source`. Returns the files for which that failed."""
    assert restore(source, data_dir, *flags).returncode == 0
    complete, failed = data_of(data_dir), set()
    for path in sorted(path for path in directory.rglob("*") if path.is_file()):
        original = path.read_bytes()
        damage(path)
        restored, checked = restore(source, data_dir, *flags), run_larder("check", "--data-dir", source)
        assert checked.returncode == restored.returncode, (path, restored, checked)
        if restored.returncode == 0:
            assert data_of(data_dir) == complete, path
        else:
            assert restored.returncode == DATA_CORRUPT, (path, restored)
            assert str(path) in restored.stderr
            assert str(path) in checked.stdout
            failed.add(str(path.relative_to(directory)))
        path.write_bytes(original)
    return failed


@pytest.mark.long
@pytest.mark.parametrize("damage", DAMAGES)
def test_each_file_of_a_backup(start_server, tmp_path, damage):
    server = start_server(SMALL, http=True)
    put_blob(server)
    write_keys(server, "before", 120)
    assert server.call("SAVE") == b"OK"
    write_keys(server, "after", 20)
    backup = take_backup(server, tmp_path / "backups")
    failed = damage_each_file(backup, backup, damage, tmp_path / "restored")
    assert failed == set(files_in(backup)) - {LABEL}
    assert {name.split("/")[0] for name in failed} == {LIST, "MANIFEST", "blobs", "checkpoints", "journal"}
    assert restored_keys(backup) == 140


@pytest.mark.parametrize("damage", DAMAGES)
def test_each_file_of_an_archive(start_server, tmp_path, damage):
    target = tmp_path / "backups"
    server = start_server(SMALL, "--archive", target)
    archive = wait_for_archive(target)
    write_keys(server, "key", 250)
    assert server.stop() == 0
    failed = damage_each_file(target, archive, damage, tmp_path / "restored", "--until", "latest")
    assert failed == set(files_in(archive)) - {LABEL, "UNTIL"}
    assert "journal/00000003.seg" in failed
    assert restored_keys(target, "--until", "latest") == 250


@pytest.mark.long
def test_each_file_of_a_followers_backup(start_cluster, tmp_path):
    cluster = start_cluster(SMALL, size=2)
    write_keys(cluster.leader(), "key", 20)
    backup = take_backup(cluster.follower(), tmp_path / "backups")
    for damage in DAMAGES:
        failed = damage_each_file(backup, backup, damage, tmp_path / "restored")
        assert {"MEMBERS", "VOTE"} < failed == set(files_in(backup)) - {LABEL, "BACKUP_KEEP"}


@pytest.fixture
def backup(start_server, tmp_path):
    """A backup with 50 keys in one segment."""
    server = start_server(SMALL)
    write_keys(server, "key", 50)
    return take_backup(server, tmp_path / "backups")


def segment_of(backup):
    return max((backup / "journal").iterdir())


def test_a_backup_without_list_and_segment_is_not_taken_for_an_old_one(backup, tmp_path):
    (backup / LIST).unlink()
    segment_of(backup).unlink()
    result = restore(backup.parent, tmp_path / "restored")
    assert result.returncode == DATA_CORRUPT
    assert LIST in result.stderr


def test_a_failed_restore_removes_only_what_it_created(backup, tmp_path):
    flip_bit(segment_of(backup))
    assert restore(backup, tmp_path / "new" / "deep" / "data").returncode == DATA_CORRUPT
    assert not (tmp_path / "new").exists()
    mount = tmp_path / "mount"
    mount.mkdir()
    (mount / "notes").write_text("mine")
    assert run_larder("restore", backup, "--data-dir", mount).returncode == DATA_CORRUPT
    assert [path.name for path in mount.iterdir()] == ["notes"]


def test_a_server_started_on_a_backup_makes_it_a_data_directory(backup, start_server):
    server = start_server(SMALL, "--data-dir", backup)
    assert "no longer a backup" in server.log()
    write_keys(server, "more", 1)
    server.restart()
    assert server.call("DBSIZE") == 51
    assert server.stop() == 0
    assert run_larder("check", "--data-dir", backup).returncode == 0


def test_a_damaged_backup_is_not_served_or_exported_until_it_is_salvaged(backup, start_server):
    segment = segment_of(backup)
    truncate(segment)
    before = files_in(backup)
    server = start_server(SMALL, "--data-dir", backup, start=False)
    with pytest.raises(ServerDied, match=f"exit status {DATA_CORRUPT}"):
        server.start()
    assert str(segment) in server.log()
    exported = run_larder("export", "-", "--format", "json", "--data-dir", backup)
    assert (exported.returncode, exported.stdout) == (1, "")
    assert str(segment) in exported.stderr
    assert str(segment) in run_larder("repair", "--data-dir", backup).stdout
    assert files_in(backup) == before
    assert run_larder("repair", "--salvage", "tail", "--data-dir", backup).returncode == 0
    server.start()
    assert 0 < server.call("DBSIZE") < 50


def test_check_export_and_restore_leave_a_backup_unchanged(backup):
    before = files_in(backup)
    assert run_larder("check", "--data-dir", backup).returncode == 0
    assert len(run_larder("export", "-", "--format", "json", "--data-dir", backup).stdout.splitlines()) == 50
    assert restored_keys(backup) == 50
    assert files_in(backup) == before
    assert LIST in before


def test_a_new_backup_does_not_inherit_damage(start_server, tmp_path):
    server = start_server(SMALL, http=True)
    put_blob(server)
    write_keys(server, "key", 250)
    first = take_backup(server, tmp_path / "backups")
    flip_bit(first / "journal" / "00000001.seg")
    (blob_file,) = (path for path in (first / "blobs").rglob("*") if path.is_file())
    flip_bit(blob_file)
    second = take_backup(server, tmp_path / "backups")
    assert (second / "journal" / "00000002.seg").samefile(first / "journal" / "00000002.seg")
    assert run_larder("check", "--data-dir", first).returncode == DATA_CORRUPT
    assert run_larder("check", "--data-dir", second).returncode == 0
    assert restored_keys(second) == 250


def test_a_blob_that_was_damaged_before_the_backup_makes_the_restore_incomplete(start_server, tmp_path):
    server = start_server(SMALL, http=True)
    put_blob(server)
    server.restart()
    flip_bit(wait_until(server.blob_files)[0])
    result = restore(take_backup(server, tmp_path / "backups"), tmp_path / "restored")
    assert result.returncode == INCOMPLETE
    assert "PROBLEM the blob box/a" in result.stdout


@pytest.mark.parametrize(("name", "flags"), [("backup", ()), ("archive", ("--until", "latest"))])
def test_backups_of_an_earlier_release_restore_with_a_notice(tmp_path, name, flags):
    source = unpack_earlier_release(name, tmp_path)
    restored, checked = restore(source, tmp_path / "restored", *flags), run_larder("check", "--data-dir", source)
    assert (restored.returncode, checked.returncode) == (0, 0), (restored, checked)
    assert "has no file list" in restored.stderr
    assert "has no file list" in checked.stdout


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_backup_without_a_list_is_still_read_back(backup, tmp_path, damage):
    remove_list(backup)
    segment = segment_of(backup)
    damage(segment)
    restored, checked = restore(backup, tmp_path / "restored"), run_larder("check", "--data-dir", backup)
    assert (restored.returncode, checked.returncode) == (DATA_CORRUPT, DATA_CORRUPT)
    assert segment.name in restored.stderr
    assert segment.name in checked.stdout


@pytest.mark.parametrize("damage", DAMAGES)
@pytest.mark.parametrize("name", ["journal/00000002.seg", "journal/00000004.seg", "MANIFEST"])
def test_an_archive_of_an_earlier_release_is_still_read_back(tmp_path, damage, name):
    source = unpack_earlier_release("archive", tmp_path)
    (archive,) = source.glob("archive/*")
    damage(archive / name)
    restored = restore(source, tmp_path / "restored", "--until", "latest")
    checked = run_larder("check", "--data-dir", source)
    assert (restored.returncode, checked.returncode) == (DATA_CORRUPT, DATA_CORRUPT), (restored, checked)
    assert name in restored.stderr
    assert name in checked.stdout


def test_a_list_that_an_earlier_release_restored_with_the_data_is_ignored(backup, start_server):
    server = start_server(SMALL, start=False)
    assert restore(backup, server.dir).returncode == 0
    for name in (LIST, LABEL):
        shutil.copy(backup / name, server.dir)
    server.start()
    assert server.call("DBSIZE") == 50
    assert not (server.dir / LIST).exists()


def export(directory):
    return run_larder("export", "-", "--format", "json", "--data-dir", directory)


@pytest.mark.parametrize("damage", DAMAGES)
def test_export_verifies_a_backup_without_a_list(backup, damage):
    remove_list(backup)
    exported = export(backup)
    assert (exported.returncode, len(exported.stdout.splitlines())) == (0, 50)
    assert "has no file list" in exported.stderr
    segment = segment_of(backup)
    damage(segment)
    exported = export(backup)
    assert (exported.returncode, exported.stdout) == (1, "")
    assert segment.name in exported.stderr


def test_a_renamed_backup_without_a_list_is_not_restored_silently_in_part(backup, tmp_path):
    remove_list(backup)
    copy = backup.rename(tmp_path / "copy")
    assert restored_keys(copy) == 50
    segment = segment_of(copy)
    truncate(segment)
    restored = restore(copy, tmp_path / "restored")
    assert restored.returncode == INCOMPLETE
    assert f"{segment.name}: truncated" in restored.stdout
    assert f"{segment.name}: truncated" in export(copy).stderr
    segment.unlink()
    results = [restore(copy, tmp_path / "restored"), run_larder("check", "--data-dir", copy), export(copy)]
    assert [result.returncode for result in results] == [DATA_CORRUPT, DATA_CORRUPT, 1]
    assert all("all segments are missing" in result.stdout + result.stderr for result in results)


def test_no_database_is_created_among_backups(backup, start_server, tmp_path):
    target, dump = backup.parent, tmp_path / "dump.rdb"
    assert run_larder("export", dump, "--data-dir", backup).returncode == 0
    before = files_in(target)
    with pytest.raises(ServerDied, match="contains backups"):
        start_server("--data-dir", target)
    for command in (("import", dump), ("restore", backup)):
        result = run_larder(*command, "--data-dir", target)
        assert result.returncode != 0
        assert "contains backups" in result.stderr
    assert files_in(target) == before


def test_a_database_among_backups_does_not_hide_them(backup, start_server):
    empty = start_server(SMALL)
    assert empty.stop() == 0
    target = shutil.copytree(empty.dir, backup.parent, dirs_exist_ok=True)
    assert restored_keys(target) == restored_keys(target, "--until", backup.name) == 50
    assert "also contains a database" in run_larder("check", "--data-dir", target).stdout
    assert start_server(SMALL, "--data-dir", target).call("DBSIZE") == 0
