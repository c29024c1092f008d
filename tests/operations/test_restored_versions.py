"""A version or a job ID of the lost history never names anything after a restore."""

import contextlib
import os
import shutil

import pytest

from tests.harness import Server, ServerDied, run_larder, wait_until
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.operations.backups import SMALL, backups_in, restore, take_backup
from tests.operations.recovery import mark, restored, wait_for_base, wait_until_archived

# Takes a version through Lua's numbers, strings and JSON.
THROUGH_LUA = """
local version = cjson.decode(cjson.encode({redis.call('OBJECT', 'VERSION', KEYS[1])}))[1]
return redis.call('SET', KEYS[1], 'by script', 'IFVER', tostring(version))
"""


def write(server: Server) -> tuple[int, bytes]:
    """Returns the version of a new value, and the ID of a new job."""
    wait_until(lambda: server.call("SET", "key", "value") == b"OK", "the server takes writes")
    return server.call("OBJECT", "VERSION", "key"), server.call("ADDJOB", "queue", "job", 0)


def continue_history(server: Server, saved: tuple[int, bytes], lost: list[tuple[int, bytes]]) -> None:
    """Checks a server that has the write `saved`, but not those in `lost`. Adds its own writes to `lost`."""
    wait_until(lambda: isinstance(server.call("DBSIZE"), int), "the server serves")
    assert server.call("OBJECT", "VERSION", "key") == saved[0]
    assert server.call("ACKJOB", saved[1]) == 1
    version, job = write(server)
    for old_version, old_job in lost:
        assert (old_version < version, old_job < job) == (True, True)
        assert server.call("SET", "key", "stale", "IFVER", old_version) is None
        assert server.call("ACKJOB", old_job) == 0
        with contextlib.closing(server.http()) as http:
            assert http.request("PUT", "/v1/kv/key", b"stale", {"If-Match": f'"{old_version}"'}).status == 412
    assert server.call("EVAL", THROUGH_LUA, 1, "key") == b"OK"
    # The first start may end before any checkpoint.
    server.restart(kill=True)
    lost += [(version, job), write(server)]
    assert version < lost[-1][0]
    assert server.call("ACKJOB", job) == 1


@pytest.mark.long
@pytest.mark.parametrize("partitions", [1, 4])
def test_two_restores_of_a_backup_and_a_server_on_it(start_server, tmp_path, partitions):
    server = start_server(f"--partitions {partitions}")
    saved = write(server)
    backup = take_backup(server, tmp_path)
    lost = [write(server)]
    for _ in range(2):
        with restored(backup) as copy:
            continue_history(copy, saved, lost)
    continue_history(start_server("--data-dir", backup, http=True), saved, lost)


@pytest.mark.long
@pytest.mark.parametrize("was_restored", [False, True])
def test_a_later_restore_starts_above_that_of_another_backup(start_server, tmp_path, was_restored):
    server = start_server(SMALL)
    if was_restored:
        first = take_backup(server, tmp_path / "first")
        server = start_server(SMALL, start=False)
        assert restore(first, server.dir).returncode == 0
        server.start()
    write(server)
    older, second = take_backup(server, tmp_path / "older"), int(server.call("TIME")[0])
    # The backups are further apart than the restores.
    wait_until(lambda: second + 3 <= int(server.call("TIME")[0]), "two seconds have passed")
    write(server)
    backups = [older, take_backup(server, tmp_path / "newer"), older]
    copies = [start_server(SMALL, start=False) for _ in backups]
    for backup, copy in zip(backups, copies, strict=True):
        assert restore(backup, copy.dir).returncode == 0
    for copy in copies:
        copy.start()
    jobs = [write(copy)[1] for copy in copies]
    assert jobs[0] < jobs[1] < jobs[2]


def test_a_server_on_a_backup_repeats_a_raise_that_has_failed(start_server, tmp_path):
    server = start_server(SMALL)
    saved = write(server)
    backup = take_backup(server, tmp_path)
    lost = [write(server) for _ in range(5)]
    # The raise cannot write its first file.
    (backup / "SALVAGED.tmp").mkdir()
    copy = start_server(SMALL, "--data-dir", backup, http=True, start=False)
    with pytest.raises(ServerDied, match="SALVAGED"):
        copy.start()
    (backup / "SALVAGED.tmp").rmdir()
    copy.start()
    continue_history(copy, saved, lost)
    assert list(backup.glob("BACKUP_*")) == []


def test_the_directory_of_a_killed_server(start_server):
    server = start_server(SMALL)
    saved = write(server)
    assert server.call("SAVE") == b"OK"
    server.kill()
    with restored(server.dir) as copy:
        server.start()
        continue_history(copy, saved, [write(server) for _ in range(3)])


def test_a_backup_of_a_restored_server(start_server, tmp_path):
    server = start_server(SMALL)
    write(server)
    with restored(take_backup(server, tmp_path / "first")) as server:
        saved = write(server)
        backup = take_backup(server, tmp_path / "second")
        lost = [write(server) for _ in range(3)]
    with restored(backup) as copy:
        continue_history(copy, saved, lost)


@pytest.mark.parametrize("kind", ["directory", "bucket", "cluster"])
def test_point_in_time_recovery(start_server, start_cluster, tmp_path, monkeypatch, kind):
    for name in [name for name in os.environ if name.startswith(("AWS_", "LARDER_BACKUP_"))]:
        monkeypatch.delenv(name)
    target, env = tmp_path, dict(os.environ)
    if kind == "bucket":
        vault, target = start_server(kind=S3Server), "s3://vault"
        vault.client().create_bucket(Bucket="vault")
        endpoint = f"http://127.0.0.1:{vault.s3_port}"
        env |= {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    flags = (SMALL, "--archive-interval 1 --archive", target)
    server = start_cluster(*flags, size=1).leader() if kind == "cluster" else start_server(*flags, env=env)
    wait_for_base(server)
    saved, until = write(server), mark(server)
    lost = [write(server)]
    # In a cluster, this is an election, as the start of the restored node is.
    server.restart()
    lost.append(write(server))
    wait_until_archived(server)
    with restored(target, "--until", until, env=env) as copy:
        continue_history(copy, saved, lost)


@pytest.mark.long
@pytest.mark.elections
def test_a_rescued_backup_of_a_member(start_cluster, tmp_path):
    cluster = start_cluster(SMALL, size=2)
    leader = cluster.leader()
    saved = write(leader)
    take_backup(leader, tmp_path)
    for node in (cluster.follower(), leader):
        cluster.make_leader(node)
    lost = [write(leader) for _ in range(3)]
    for node in cluster.nodes:
        node.kill()
    shutil.rmtree(leader.dir)
    backups_in(tmp_path)[0].rename(leader.dir)
    result = run_larder("cluster", "rescue", "--data-dir", leader.dir)
    assert result.returncode == 0, result
    leader.start()
    continue_history(leader, saved, lost)


def test_a_repair_that_discards_the_end_of_the_journal(start_server):
    server = start_server(SMALL, http=True, sync="always")
    saved = write(server)
    assert server.call("SET", "other", "a damaged value") == b"OK"
    lost = [write(server) for _ in range(3)]
    server.kill()
    segment = server.dir / "journal/00000001.seg"
    segment.write_bytes(segment.read_bytes().replace(b"a damaged value", b"A DAMAGED VALUE"))
    result = run_larder("repair", "--data-dir", server.dir, "--salvage", "tail")
    assert result.returncode == 0, result
    server.start()
    continue_history(server, saved, lost)
