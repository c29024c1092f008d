"""Point-in-time recovery of a cluster."""

import contextlib
import itertools
import json
import random
import shutil
import struct
import threading
from datetime import UTC, datetime

import pytest

from tests.harness import Background, ServerDied, run_larder, wait_until
from tests.harness.placement import BUCKET, body_of, request
from tests.harness.seed import SEED
from tests.operations.backups import (
    DAMAGES,
    DATA_CORRUPT,
    INCOMPLETE,
    SMALL,
    backups_in,
    restore,
    take_backup,
    write_keys,
)
from tests.operations.recovery import (
    BLOB_BYTES,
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

pytestmark = [pytest.mark.long, pytest.mark.elections]

FLAGS = f"{SMALL} --archive-interval 1"
LATEST = ("--until", "latest")
# Stores row, job and blob, and removes those of an earlier order. If the upload is gone, it changes nothing.
ORDER = """
redis.call('BLOB', 'COMMIT', ARGV[1], ARGV[2], ARGV[3])
redis.call('HSET', 'orders', ARGV[2], redis.call('ADDJOB', 'shipping', ARGV[2], 0))
redis.call('RPUSH', 'history', ARGV[2])
if 20 < redis.call('HLEN', 'orders') then
    local old = redis.call('LINDEX', 'history', -21)
    redis.call('DELJOB', redis.call('HGET', 'orders', old))
    redis.call('HDEL', 'orders', old)
    redis.call('BLOB', 'DEL', ARGV[1], old)
end
return redis.call('TIME')
"""


@pytest.fixture
def target(tmp_path):
    return Target(tmp_path)


def chunk_ranges(target):
    """Returns the start and the end of each chunk of the only archive, in order."""
    (chain,) = target.glob("log/*Z")
    return [struct.unpack_from("<QQ", path.read_bytes(), 32) for path in sorted(chain.glob("*.log"))]


class Orders:
    """Commits orders through any node, one after the other, and records the server's second of each that is acknowledged."""

    def __init__(self, cluster):
        self.cluster, self.acknowledged, self.stop = cluster, {}, threading.Event()

    def run(self):
        for name in map(str, itertools.count()):
            if self.stop.wait(0.02):
                return
            with contextlib.suppress(OSError, EOFError):
                if isinstance(reply := self.commit(random.choice(self.cluster.nodes), name), list):
                    self.acknowledged[name] = int(reply[0])

    def commit(self, node, name):
        status, reply = request(node, "POST", f"/{name}")
        if status not in (200, 201):
            return None
        upload = json.loads(reply)["upload"]
        if request(node, "PUT", f"/{name}?upload={upload}", body_of(name, BLOB_BYTES))[0] not in (200, 204):
            return None
        return node.call("EVAL", ORDER, 2, "orders", "history", BUCKET.rsplit("/")[-1], name, upload)

    def wait_for_more(self, count):
        wanted = len(self.acknowledged) + count
        wait_until(lambda: wanted <= len(self.acknowledged), "more orders are committed")

    def check(self, copy, second):
        """Checks the state that was restored to the end of `second`."""
        history = [name.decode() for name in copy.call("LRANGE", "history", 0, -1)]
        assert len(history) == len(set(history))
        # Only the last order of this second may have been acknowledged after it.
        ran = [name for name, at in self.acknowledged.items() if at <= second]
        later = [name for name, at in self.acknowledged.items() if second < at]
        assert set(ran[:-1]) <= set(history)
        assert set(later[1:]).isdisjoint(history)
        expected = set(history[-20:])
        jobs = copy.call("GETJOB", "NOHANG", "COUNT", 100, "FROM", "shipping") or []
        assert {name.decode() for name in copy.call("HKEYS", "orders")} == expected
        assert sorted(job[2].decode() for job in jobs) == sorted(expected)
        assert_blobs(copy, {name: name for name in expected})


@pytest.mark.parametrize(
    ("size", "kills", "restores", "flags"),
    [
        pytest.param(3, 2, 3, "", id="short"),
        pytest.param(
            4,
            12,
            20,
            "--backup-schedule '*/15 * * * * *' --backup-keep 0",
            id="long",
            marks=[pytest.mark.slow, pytest.mark.timeout(900)],
        ),
    ],
)
def test_row_job_and_blob_are_recovered_together_across_failovers(start_cluster, target, size, kills, restores, flags):
    cluster = start_cluster(FLAGS, flags, "--archive", target.dir, size=size)
    assert request(cluster.leader(), "PUT", "", b"")[0] in (204, 409)
    wait_for_base(cluster.leader())
    orders, first = Orders(cluster), int(cluster.leader().call("TIME")[0])
    writer = Background(orders.run)
    try:
        for _ in range(kills):
            orders.wait_for_more(15)
            leader = cluster.leader()
            leader.kill()
            orders.wait_for_more(5)
            leader.start()
    finally:
        orders.stop.set()
    writer.result()
    seconds = range(first, max(orders.acknowledged.values()) + 1)
    wait_until_archived(cluster.leader())
    cluster.close()
    ranges = chunk_ranges(target.dir)
    assert [end for _, end in ranges[:-1]] == [start for start, _ in ranges[1:]]
    assert run_larder("check", "--data-dir", target.dir).returncode == 0
    for second in random.Random(SEED).sample(seconds, min(restores, len(seconds))):
        print("restoring", second, "of", seconds, "with", len(orders.acknowledged), "orders")
        with restored(target.dir, "--until", datetime.fromtimestamp(second, UTC).isoformat()) as copy:
            orders.check(copy, second)


def test_a_failing_archive_loses_nothing_across_restarts_and_a_lost_leader(start_cluster, target):
    cluster = start_cluster(FLAGS, "--archive", target.link)
    # Each file is on only two of the members.
    wait_until(lambda: cluster.leader().call("CLUSTER", "BLOBCOPIES", 2) == b"OK", "the number of copies is set")
    wait_for_base(cluster.leader())
    target.fail()
    leader = cluster.leader()
    wait_until(lambda: metric(leader, "archive_failing") == 1, "the metric shows the failure")
    assert leader.info("persistence")["archive_status"] == "err"
    blobs = {f"blob-{number}": f"blob-{number}" for number in range(8)}
    for name in blobs:
        put(leader, name)
    cluster.write("key")
    until = mark(cluster.leader())
    for name in blobs:
        delete(leader, name)
    wait_until(
        lambda: len({path.name for node in cluster.nodes for path in retained_files(node)}) >= 8, "all are retained"
    )
    # A clean stop writes a checkpoint, after which a member's log starts anew.
    for node in cluster.nodes:
        if node is not leader:
            node.restart()
            cluster.wait_until_serving()
    leader.kill()
    target.repair()
    wait_until_archived(cluster.leader())
    with restored(target.dir, "--until", until) as copy:
        assert_blobs(copy, blobs)
        assert copy.call("GET", "key") == b"x"
    assert len(backups_in(target.dir)) == 1
    wait_until(lambda: not any(map(retained_files, cluster.running())), "the deleted files are removed")


def test_a_write_that_was_never_committed_is_not_archived(start_cluster, target):
    cluster = start_cluster(FLAGS, "--archive", target.dir)
    # A backup then reads from the journal which files it needs.
    wait_until(lambda: cluster.leader().call("CLUSTER", "BLOBCOPIES", 2) == b"OK", "the number of copies is set")
    wait_until(lambda: all((node.dir / "blobs/PLACED").exists() for node in cluster.nodes), "the files are placed")
    put(cluster.leader(), "kept")
    wait_for_base(cluster.leader())
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    with leader.connect() as client:
        for node in followers:
            node.kill()
        client.send(f"BLOB DEL {BUCKET.rsplit('/')[-1]} kept\r\n".encode())
        wait_until(lambda: leader.call("ROLE")[0] != b"master", "the leader resigns", ignore=OSError)
    leader.kill()
    for node in followers:
        node.start()
    cluster.write("later")
    leader.start()
    cluster.make_leader(leader)
    # This backup has the discarded deletion in its journal.
    cluster.wait_until_whole()
    take_backup(leader, target.dir)
    wait_for_base(leader)
    cluster.write("last")
    until = mark(leader)
    wait_until_archived(cluster.leader())
    for remove_newest in (False, True):
        if remove_newest:
            shutil.rmtree(backups_in(target.dir)[-1])
        with restored(target.dir, "--until", until) as copy:
            assert_blobs(copy, {"kept": "kept"})
            assert copy.call("EXISTS", "later", "last") == 2


def test_a_follower_archives_if_the_leader_does_not(start_cluster, target):
    cluster = start_cluster(FLAGS, "--archive", target.dir, size=1)
    (follower,) = cluster.nodes
    wait_for_base(follower)
    leader = cluster.add()
    leader.flags.remove("--archive")
    leader.flags.remove(str(target.dir))
    leader.restart()
    cluster.make_leader(leader)
    put(leader, "a")
    wait_until(lambda: list(target.dir.glob("log/*/blobs/*/*")), "the follower archives")
    assert follower.stop() == 0
    with restored(target.dir, *LATEST) as copy:
        assert_blobs(copy, {"a": "a"})


def test_damage_is_reported_and_the_result_can_grow_into_a_cluster(start_cluster, start_server, target, tmp_path):
    cluster = start_cluster(FLAGS, "--archive", target.dir, size=1)
    (node,) = cluster.nodes
    wait_for_base(node)
    write_keys(node, "key", 1)
    wait_until_archived(node)
    put(node, "a")
    time = mark(node)
    wait_until_archived(node)
    write_keys(node, "key", 250)
    assert node.stop() == 0
    (blob,) = target.dir.glob("log/*/blobs/*/*")
    (chunk,) = target.dir.glob(f"log/*/{blob.parent.name}.log")
    for file, damage in itertools.product((blob, chunk), DAMAGES):
        content = file.read_bytes()
        damage(file)
        assert restore(target.dir, tmp_path / "restored", *LATEST).returncode == DATA_CORRUPT
        assert run_larder("check", "--data-dir", target.dir).returncode == DATA_CORRUPT
        file.write_bytes(content)
    first = min(target.dir.glob("log/*/*.log"))
    first.rename(tmp_path / "hidden")
    for until in ("latest", time):
        result = restore(target.dir, tmp_path / "restored", "--until", until)
        assert (result.returncode, str(first) in result.stderr) == (DATA_CORRUPT, True)
    (tmp_path / "hidden").rename(first)
    result = restore(target.dir, tmp_path / "restored", "--until", "2100-01-01T00:00:00Z")
    assert (result.returncode, "these can be restored" in result.stderr) == (2, True)
    assert "--until latest" in restore(target.dir, tmp_path / "restored").stderr
    with pytest.raises(ServerDied, match="needs this backup unchanged"):
        start_server(SMALL, "--data-dir", backups_in(target.dir)[0])
    assert restore(target.dir, node.dir, *LATEST).returncode == 0
    node.flags = FLAGS.split()
    node.start()
    cluster.wait_until_serving()
    second = cluster.add()
    cluster.make_leader(second)
    assert second.call("DBSIZE") == 250
    assert_blobs(second, {"a": "a"})


def test_an_archive_that_the_members_do_not_share_is_reported(start_cluster, tmp_path):
    cluster = start_cluster(FLAGS, "--archive", tmp_path / "shared", size=1)
    (leader,) = cluster.nodes
    follower = cluster.add()
    wait_for_base(leader)

    def archive_in(name, status):
        follower.flags[follower.flags.index("--archive") + 1] = str(tmp_path / name)
        follower.restart()
        cluster.wait_until_serving()
        cluster.make_leader(leader)
        for node in cluster.nodes:
            wait_until(lambda node=node: node.info("persistence")["archive_status"] == status, f"it shows {status}")
        return restore(tmp_path / "shared", tmp_path / "restored", *LATEST)

    result = archive_in("own", "err")
    assert (result.returncode, "not shared with member 2" in result.stdout) == (INCOMPLETE, True), result
    assert "archive-failing" in str(leader.call("HEALTH"))
    assert archive_in("shared", "ok").returncode == 0
