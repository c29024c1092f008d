"""Backups, point-in-time recovery, export, check and rescue with several shards."""

import contextlib
import itertools
import json
import os
import re
import shutil
import subprocess
import threading
from pathlib import Path

import pytest

from tests.harness import Cluster, Server, ServerDied, run_larder, wait_until
from tests.harness.files import copy_tree
from tests.harness.placement import check_readable, upload
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.harness.shards import (
    TRANSIENT,
    detach,
    groups,
    key_in,
    node_of,
    request,
    shards_of,
    spread,
    stabilize,
    wait_until_settled,
)
from tests.operations.recovery import mark, restored, wait_for_base, wait_until_archived

MAIN, DETACHED, SPREAD = 0, 1, 2
USAGE, DATA_CORRUPT, INCOMPLETE = 2, 6, 10
FEW_FILES = "--partitions 4"


@pytest.fixture(scope="module")
def archive(tmp_path_factory):
    return tmp_path_factory.mktemp("archive")


@pytest.fixture(scope="module")
def sharded(archive):
    with Cluster(FEW_FILES, "--archive-interval 1 --archive", archive) as cluster:
        detach(cluster, DETACHED)
        spread(cluster, SPREAD, 2)
        write(cluster.nodes[0], places(cluster, "fixed"), "kept")
        yield cluster


@pytest.fixture(scope="module")
def backup(sharded, tmp_path_factory):
    return back_up(sharded.follower(), tmp_path_factory.mktemp("backups"))


def places(cluster, prefix):
    """Returns a database and a key for each shard."""
    return [(db, key_in(shard, prefix)) for db in (MAIN, DETACHED, SPREAD) for shard in shards_of(cluster.leader(), db)]


def call(node, db, *words):
    with contextlib.closing(node.connect()) as client:
        client.call("SELECT", db)
        reply = client.call(*words)
    assert isinstance(reply, bytes | int | None), reply
    return reply


def write(node, keys, value):
    for db, key in keys:
        call(node, db, "SET", key, value)


def read(node, keys):
    return [call(node, db, "GET", key) for db, key in keys]


def back_up(node, target):
    def attempt():
        result = run_larder("backup", target, "--port", node.port)
        return "another backup is being written" not in result.stderr and result

    result = wait_until(attempt, "the archive's own base backup has ended")
    assert result.returncode == 0, result
    return Path(result.stdout.split(": ")[0])


def exported(*source, status=0):
    result = run_larder("export", "-", "--format", "json", *source)
    assert result.returncode == status, result
    return {(line["db"], line["key"]) for line in map(json.loads, result.stdout.splitlines())}, result.stderr


@pytest.mark.long
def test_every_backup_has_a_prefix_of_the_writes_to_alternating_shards(sharded, tmp_path):
    keys, stop, acknowledged = places(sharded, "count"), threading.Event(), [0]

    def count():
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(1)):
            write(sharded.nodes[0], [keys[number % len(keys)]], number)
            acknowledged[0] = number

    writer, backups = threading.Thread(target=count), []
    writer.start()
    try:
        wait_until(lambda: len(keys) < acknowledged[0], "every shard has a write")
        for node in sharded.nodes:
            backups.append((acknowledged[0], back_up(node, tmp_path / str(node.number))))
    finally:
        stop.set()
        writer.join()
    for earlier, backup in backups:
        with restored(backup) as server:
            numbers = sorted(map(int, read(server, keys)))
        assert numbers == list(range(numbers[0], numbers[0] + len(keys)))
        assert earlier <= numbers[-1]


@pytest.mark.long
def test_no_shard_repeats_a_version_after_a_restore(sharded, tmp_path):
    node, keys = sharded.leader(), places(sharded, "versioned")

    def versions(node):
        return [call(node, db, "OBJECT", "VERSION", key) for db, key in keys]

    write(node, keys, "saved")
    saved, source = versions(node), back_up(node, tmp_path)
    write(node, keys, "lost")
    lost = versions(node)
    with restored(source) as copy:
        assert versions(copy) == saved
        write(copy, keys, "new")
        # The election alone raises them by 2^24, and the lost history may have had many.
        assert all(old + (1 << 32) < new for old, new in zip(lost, versions(copy), strict=True))


@pytest.mark.long
def test_a_restored_node_has_every_shard_and_other_nodes_join_it(sharded, backup):
    keys = places(sharded, "fixed")
    with Cluster(size=0) as cluster:
        first = cluster.create_node()
        assert "It has all 4 shards" in run_larder("restore", backup, "--data-dir", first.dir, check=True).stdout
        first.start()
        assert len(groups(first)["shards"]) == 4, "its first reply lists them"
        cluster.wait_until_serving()
        assert read(first, keys) == [b"kept"] * 4
        second = cluster.add()
        wait_until(lambda: len(list(second.dir.glob("shards/*/VOTE"))) == 3, "the new node has replicas")
        write(second, keys, "new")
        assert read(first, keys) == [b"new"] * 4


@pytest.mark.long
@pytest.mark.parametrize("path", ["shards/*/journal/*.seg", "shards/*/checkpoints/*.ckpt", "shards/POSITIONS"])
def test_a_damaged_shard_fails_the_check_and_the_restore(backup, tmp_path, path):
    copy = shutil.copytree(backup, tmp_path / backup.name)
    assert run_larder("check", "--data-dir", copy).returncode == 0
    file = max(copy.glob(path))
    file.write_bytes(bytes(file.stat().st_size))
    result = run_larder("check", "--data-dir", copy)
    assert (result.returncode, str(file) in result.stdout) == (DATA_CORRUPT, True), result
    assert run_larder("restore", copy, "--data-dir", tmp_path / "new").returncode == DATA_CORRUPT
    assert not (tmp_path / "new").exists()


@pytest.mark.long
def test_tools_name_a_shard_that_a_directory_lacks_or_has_damaged(sharded, backup, tmp_path):
    keys, data = places(sharded, "fixed"), tmp_path / "data"
    run_larder("restore", backup, "--data-dir", data, check=True)
    replica = data / f"shards/{shards_of(sharded.leader(), SPREAD)[1]['shard']:04}"
    with Server("--data-dir", replica) as server, pytest.raises(ServerDied, match="the replica of one shard"):
        server.start()
    max(replica.glob("checkpoints/*.ckpt")).write_bytes(b"damaged")
    result = run_larder("check", "--data-dir", data)
    assert (result.returncode, f"PROBLEM {replica}: checkpoints/" in result.stdout) == (DATA_CORRUPT, True), result
    assert "checkpoints/" in run_larder("repair", "--data-dir", data, "--report").stdout
    shutil.rmtree(replica)
    lacked = f"slots 8192 to 16383 of database {SPREAD}"
    assert lacked in run_larder("check", "--data-dir", data).stdout
    result = run_larder("restore", data, "--data-dir", tmp_path / "new")
    assert (result.returncode, lacked in result.stderr, (tmp_path / "new").exists()) == (USAGE, True, False), result
    found, summary = exported("--data-dir", data, status=INCOMPLETE)
    assert found >= set(keys[:2]) and re.search(f"NOT WRITTEN.*database {SPREAD}", summary), summary


@pytest.mark.long
def test_exports_have_the_keys_of_every_shard(sharded, backup, tmp_path):
    keys, port = places(sharded, "fixed"), sharded.follower().port
    assert exported("--port", port)[0] >= set(keys)
    assert exported("--data-dir", backup)[0] >= set(keys)
    subprocess.run(["redis-cli", "-p", str(port), "--rdb", tmp_path / "dump.rdb"], check=True, capture_output=True)
    with Server() as server:
        run_larder("import", tmp_path / "dump.rdb", "--data-dir", server.dir, check=True)
        server.start()
        assert read(server, keys) == [b"kept"] * 4
        call(server, DETACHED, "FLUSHDB")
        result = run_larder("verify", f"redis://127.0.0.1:{server.port}", "--port", port)
        assert result.returncode != 0 and keys[1][1] in result.stdout, result


@pytest.mark.long
def test_the_comparison_of_replicas_covers_every_shard(sharded):
    def compared_count():
        result = sharded.leader().cli("verify")
        assert result.returncode == 0, result
        return int(re.search(r"Keys compared: (\d+)", result.stdout)[1])

    before = wait_until(compared_count, "a comparison", ignore=TRANSIENT)
    write(sharded.nodes[0], places(sharded, "compared"), "x")
    assert wait_until(compared_count, "a comparison", ignore=TRANSIENT) == before + 4


@pytest.mark.long
def test_every_shard_is_recovered_to_a_time_across_a_failover(sharded, archive):
    keys, node = places(sharded, "time"), sharded.leader()
    wait_until_archived(node)
    wait_for_base(node)
    write(node, keys, "first")
    first = mark(node)
    leader = node_of(sharded, shards_of(node, DETACHED)[0]["leader"])
    sharded.allow_elections()
    leader.restart(kill=True)
    write(node, keys, "second")
    second = mark(node)
    write(node, keys, "third")
    stabilize(sharded)
    wait_until_archived(sharded.leader())
    for until, value in [(first, b"first"), (second, b"second"), ("latest", b"third")]:
        with restored(archive, "--until", until) as server:
            assert read(server, keys) == [value] * 4
    assert len(list(archive.glob("log/shards/*/*Z/TIP"))) == 3, "no shard has begun a second chain"


@pytest.mark.long
def test_a_backup_follows_a_split_and_replaces_the_start_of_the_new_archive(sharded, archive, tmp_path):
    node, db = sharded.leader(), 5
    wait_until_archived(node)
    wait_for_base(node)
    earlier = set(archive.glob("2*Z"))
    call(node, db, "SET", "moved", "before")
    detach(sharded, db)
    call(node, db, "SET", "moved", "after")
    wait_until(lambda: set(archive.glob("2*Z")) - earlier, "a backup follows")
    wait_for_base(sharded.leader())
    wait_until_archived(sharded.leader())
    copy = copy_tree(archive, tmp_path / "log", ignore=unfinished)
    # An earlier release writes no such notes.
    for note in copy.glob("log/shards/*/*/*.origin"):
        note.unlink()
    assert run_larder("check", "--data-dir", copy).returncode == 0
    with restored(copy, "--until", "latest") as server:
        assert call(server, db, "GET", "moved") == b"after"
    for later in {backup.name for backup in copy.glob("2*Z")} - {backup.name for backup in earlier}:
        shutil.rmtree(copy / later)
    result = run_larder("restore", copy, "--until", "latest", "--data-dir", tmp_path / "new")
    assert (result.returncode, (tmp_path / "new").exists()) == (USAGE, False), result
    with restored(copy, "--until", re.search("Use `--until (.*?)`", result.stderr)[1]) as server:
        assert call(server, db, "GET", "moved") == b"before"


def unfinished(_directory, names):
    """Returns the names that a copy of a running archive leaves out."""
    return [name for name in names if name.endswith((".tmp", ".part"))]


@pytest.mark.long
def test_a_split_causes_a_scheduled_backup_in_a_bucket(start_server, start_cluster, monkeypatch):
    # The test must reach only its own S3 service.
    for name in [name for name in os.environ if name.startswith(("AWS_", "LARDER_BACKUP_"))]:
        monkeypatch.delenv(name)
    vault = start_server(kind=S3Server)
    vault.client().create_bucket(Bucket="vault")
    endpoint = f"http://127.0.0.1:{vault.s3_port}"
    env = os.environ | {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
    cluster = start_cluster(FEW_FILES, "--backup-dir s3://vault/a --backup-schedule '0 0 29 2 *'", size=1, env=env)

    def has_backup(of_shards):
        keys = {found["Key"] for found in vault.client().list_objects_v2(Bucket="vault").get("Contents", [])}
        complete = [key.removesuffix("BACKUP_CHECKSUMS") for key in keys if key.endswith("BACKUP_CHECKSUMS")]
        return any((f"{name}shards/POSITIONS" in keys) == of_shards for name in complete)

    wait_until(lambda: has_backup(of_shards=False), "the first backup")
    call(cluster.leader(), DETACHED, "SET", "key", "moved")
    detach(cluster, DETACHED)
    wait_until(lambda: has_backup(of_shards=True), "a backup after the split")
    with restored("s3://vault/a", env=env) as server:
        assert call(server, DETACHED, "GET", "key") == b"moved"


@pytest.mark.long
def test_a_storage_member_backs_up_every_shard_and_the_blobs(start_cluster, tmp_path):
    archive, names = tmp_path / "archive", [f"blob-{number}" for number in range(8)]
    cluster = start_cluster(FEW_FILES, "--archive-interval 1 --archive", archive, size=4)
    spread(cluster, SPREAD, 2)
    (spare,) = set(cluster.nodes) - cluster.wait_for_voters()
    keys = places(cluster, "key")
    write(spare, keys, "kept")
    upload(cluster.leader(), names)
    wait_for_base(cluster.leader())
    backup = back_up(spare, archive)
    assert not spare.has_keys() and run_larder("check", "--data-dir", backup).returncode == 0
    write(spare, keys, "later")
    wait_until_archived(cluster.leader())
    with restored(backup) as server:
        assert read(server, keys) == [b"kept"] * len(keys)
        check_readable(server, names)
    # It is also a base for point-in-time recovery.
    copy = copy_tree(archive, tmp_path / "copy", ignore=unfinished)
    for other in copy.glob("2*Z"):
        if other.name != backup.name:
            shutil.rmtree(other)
    with restored(copy, "--until", "latest") as server:
        assert read(server, keys) == [b"later"] * len(keys)


@pytest.mark.long
@pytest.mark.elections
def test_survivors_rescue_different_shards_and_keep_the_superseded_replicas(start_cluster):
    cluster = start_cluster(FEW_FILES)
    spread(cluster, SPREAD, 2)
    keys, (first, second, lost) = places(cluster, "key"), cluster.nodes
    low, high = (shard["shard"] for shard in shards_of(first, SPREAD))
    write(first, keys, "kept")
    wait_until(lambda: first.cli("verify").returncode == 0, "every replica has the writes")
    for node in cluster.nodes:
        node.kill()
    cluster.discard(lost)

    def rescue(node, *flags):
        return run_larder("cluster", "rescue", "--data-dir", node.dir, *flags)

    advice = rescue(first).stdout
    assert f"shard {high}: its log ends with" in advice, advice
    assert "has no replica of shard 99" in rescue(first, "--shard", 99).stderr
    assert rescue(first, "--shard", low).returncode == 0
    first.flags = []
    first.start()
    assert read(first, keys[:-1]) == [b"kept"] * 3
    assert rescue(first, "--shard", high).returncode != 0, "the directory is in use"
    cluster_id = re.search("--keep-blobs ([0-9a-f]+)", advice)[1]
    second.flags = [f"--join={first.host}:{first.cluster_port}", f"--keep-blobs={cluster_id}"]
    second.start()
    cluster.wait_until_joined(second)
    wait_until((second.dir / f"set-aside/shard-{low}").exists, "the superseded replica is set aside")
    second.stop()
    assert rescue(second, "--shard", high).returncode == 0
    second.start()
    assert read(first, keys) == [b"kept"] * 4
    wait_until((first.dir / f"set-aside/shard-{high}").exists, "the superseded replica is set aside")
    write(second, keys, "new")
    assert read(first, keys) == [b"new"] * 4


@pytest.mark.slow
@pytest.mark.elections
def test_a_shard_without_a_majority_fails_the_tools_until_it_is_rescued(start_cluster, tmp_path):
    cluster = start_cluster(FEW_FILES)
    detach(cluster, DETACHED)
    keys, survivor = places(cluster, "key")[:2], cluster.nodes[0]
    write(survivor, keys, "kept")
    wait_until(lambda: survivor.cli("verify").returncode == 0, "every replica has the writes")
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes[1:]:
        shutil.rmtree(node.dir / "shards")
    cluster.heal()
    cluster.wait_until_serving()
    for command in [("backup", tmp_path), ("export", tmp_path / "dump.rdb"), ("cluster", "verify")]:
        result = run_larder(*command, "--port", survivor.port)
        assert result.returncode == 1 and "shard 1" in result.stdout + result.stderr, result
    assert not list(tmp_path.glob("2*")) and not (tmp_path / "dump.rdb").exists()
    survivor.stop()
    run_larder("cluster", "rescue", "--data-dir", survivor.dir, "--shard", 1, check=True)
    survivor.start()
    assert read(cluster.nodes[1], keys) == [b"kept"] * 2
    wait_until(lambda: len(wait_until_settled(cluster)["shards"][1]["replicas"]) == 3, "the shard has three replicas")
    with restored(back_up(survivor, tmp_path)) as server:
        assert read(server, keys) == [b"kept"] * 2


@pytest.mark.slow
def test_backups_during_splits_have_every_key(start_cluster, tmp_path):
    cluster = start_cluster()
    node, keys = cluster.follower(), [(SPREAD, f"key-{number}") for number in range(50)]
    write(node, keys, "kept")
    request(cluster, "SPREAD", SPREAD, "SHARDS", 4, "FORCE")
    backups = []
    while not backups or len(list(backups[-1].glob("shards/0*"))) < 4:
        backups.append(back_up(node, tmp_path))
        # A backup pauses the splits.
        count = len(shards_of(node, SPREAD))
        wait_until(lambda count=count: count == 4 or count < len(shards_of(node, SPREAD)), "the next split")
    for backup in backups:
        with restored(backup) as server:
            assert read(server, keys) == [b"kept"] * len(keys)


def test_a_transaction_in_another_shard_sees_the_state_of_the_process(start_cluster, tmp_path):
    options = f"--backup-dir {tmp_path} --backup-schedule '0 0 29 2 *' --archive {tmp_path}"
    cluster = start_cluster(FEW_FILES, options, size=1)
    detach(cluster, DETACHED)
    names = ["backup_schedule_status", "archive_status", "run_id", "master_replid", "role"]
    wait_until(lambda: [cluster.leader().info()[name] for name in names[:2]] == ["ok", "ok"], "backups and the archive")
    with cluster.leader().connect() as client:
        replies = client.pipeline([("SELECT", DETACHED), ("MULTI",), ("SET", "key", 1), ("INFO",), ("EXEC",)])
    inside = dict(line.split(":", 1) for line in replies[-1][1].decode().splitlines() if ":" in line)
    outside = cluster.leader().info()
    assert [inside[name] for name in names] == [outside[name] for name in names]
