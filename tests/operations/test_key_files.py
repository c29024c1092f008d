"""Checkpoints write only what has changed, and everything that copies them takes their key files along."""

import os
import resource

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.damage import persistence, scrub
from tests.harness.features import start_pending_cluster, upgrade, wait_until_upgraded
from tests.harness.files import sizes
from tests.harness.replicated_values import call_in
from tests.harness.shards import spread
from tests.operations.backups import DATA_CORRUPT, flip_bit, take_backup
from tests.operations.recovery import restored
from tests.operations.test_export_directories import export

FLAGS = "--partitions 4"
COUNT = 8000


def key_files(directory):
    return {path.name: size for path, size in sizes(directory, "checkpoints/*.keys").items()}


def save(server):
    wait_until(lambda: server.call("SAVE") == b"OK", "a checkpoint is written")


def fill(server, db=0, count=COUNT):
    for first in range(0, count, 1000):
        pairs = (word for number in range(first, first + 1000) for word in (f"key:{number}", f"old {number}"))
        assert call_in(server, db, [("MSET", *pairs)]) == [b"OK"]


def change(server, db=0):
    """Leaves entries and deletion markers for a second generation of files."""
    commands = [("DEL", f"key:{number}") for number in range(20)]
    commands += [("SET", f"key:{number}", "new") for number in range(20, 40)]
    assert call_in(server, db, commands) == [1] * 20 + [b"OK"] * 20


def assert_changed(server, db=0):
    expected = [None] * 20 + [b"new"] * 20 + [f"old {number}".encode() for number in range(40, COUNT)]
    reads = [("MGET", *(f"key:{number}" for number in range(COUNT))), ("DBSIZE",)]
    wait_until(lambda: call_in(server, db, reads) == [expected, COUNT - 20], "all keys are right")


def with_two_generations(server, db=0):
    fill(server, db)
    save(server)
    change(server, db)
    save(server)
    assert len(key_files(server.dir)) >= 8
    return server


@pytest.mark.long
def test_a_checkpoint_after_one_delete_writes_less_than_a_mebibyte(start_server):
    server = start_server()
    fill(server, count=100_000)
    save(server)
    for number in range(2):
        before = key_files(server.dir)
        assert sum(before.values()) > 1 << 20
        assert server.call("DEL", f"key:{number}") == 1
        save(server)
        new = [size for name, size in key_files(server.dir).items() if name not in before]
        roots = list(sizes(server.dir, "checkpoints/*.ckpt").values())
        assert (len(new), sum(new + roots) < 1 << 20) == (1, True)
        server.restart(kill=True)
        assert server.call("DBSIZE") == 99_999 - number


def test_backups_share_their_key_files(start_server, tmp_path):
    server = start_server(FLAGS)
    fill(server)
    save(server)
    first = take_backup(server, tmp_path / "backups")
    change(server)
    save(server)
    second = take_backup(server, tmp_path / "backups")
    assert key_files(first)
    for name in key_files(first):
        assert (first / "checkpoints" / name).samefile(second / "checkpoints" / name)
    assert server.call("FLUSHALL") == b"OK"
    save(server)
    with restored(second) as copy:
        assert_changed(copy)


@pytest.mark.long
def test_a_directory_and_its_backup_are_exported(start_server, tmp_path):
    server = with_two_generations(start_server(FLAGS))
    backup = take_backup(server, tmp_path / "backups")
    assert server.stop() == 0
    for directory in (server.dir, backup):
        assert len(export(directory, tmp_path / f"from {directory.name}")) == COUNT - 20


def test_a_backup_needs_no_descriptor_for_each_key_file(start_server, tmp_path):
    server = start_server()
    fill(server, count=30_000)
    for round_ in range(3):
        assert call_in(server, 0, [("SET", f"key:{number}", round_) for number in range(1000)]) == [b"OK"] * 1000
        save(server)
    limit = len(os.listdir(f"/proc/{server.pid}/fd")) + 64 + 50
    assert len(key_files(server.dir)) > 128
    resource.prlimit(server.pid, resource.RLIMIT_NOFILE, (limit, limit))
    assert key_files(take_backup(server, tmp_path / "backups")) == key_files(server.dir)


@pytest.mark.parametrize("is_running", [True, False])
def test_a_damaged_key_file_is_rewritten_by_the_scrub_or_else_refused(start_server, is_running):
    server = with_two_generations(start_server(FLAGS))
    files = key_files(server.dir)
    name = min(files, key=files.get)
    flip_bit(server.dir / "checkpoints" / name)
    if is_running:
        scrub(server)
        assert persistence(server, "damage_found") == 1
        wait_until(lambda: not (server.dir / "checkpoints" / name).exists(), "the file is replaced")
    server.kill()
    result = run_larder("check", "--data-dir", server.dir)
    assert (result.returncode, name in result.stdout) == ((0, False) if is_running else (DATA_CORRUPT, True)), result
    if not is_running:
        # The journal still reaches back to the beginning.
        assert run_larder("repair", "--data-dir", server.dir, "--salvage", "records").returncode == 0
    server.start()
    assert_changed(server)


@pytest.mark.long
@pytest.mark.elections
def test_a_new_member_and_the_shards_of_a_split_get_the_key_files(start_cluster, tmp_path):
    cluster = start_cluster(FLAGS, size=1)
    first = with_two_generations(cluster.leader(), db=1)
    joined = cluster.add()
    assert key_files(first.dir).keys() & key_files(joined.dir).keys()
    cluster.make_leader(joined)
    assert_changed(joined, db=1)
    spread(cluster, 1, 2)
    assert_changed(joined, db=1)
    for node in cluster.nodes:
        wait_until(lambda node=node: node.call("SAVE") and not key_files(node.dir), "shard 0 gives up its files")
    backup = take_backup(joined, tmp_path / "backups")
    assert list(backup.glob("shards/*/checkpoints/*.keys"))
    for node in cluster.nodes:
        node.kill()
    cluster.heal()
    assert_changed(cluster.leader(), db=1)
    with restored(backup) as copy:
        assert_changed(copy, db=1)


@pytest.mark.long
@pytest.mark.elections
def test_a_cluster_writes_key_files_only_after_its_upgrade(start_cluster):
    node = start_pending_cluster(start_cluster, 1).leader()
    fill(node, count=64_000)
    save(node)
    assert not key_files(node.dir)
    upgrade(node)
    wait_until_upgraded(node)
    save(node)
    assert key_files(node.dir)
    node.restart(kill=True)
    wait_until(lambda: node.call("DBSIZE") == 64_000, "the node has all keys")
