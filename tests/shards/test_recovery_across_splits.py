"""Point-in-time recovery from a backup that was written before the splits."""

import itertools
import random
import re
import shutil
import threading
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.harness import Background, Cluster, Server, run_larder, wait_until
from tests.harness.shards import detach, groups, spread
from tests.operations.recovery import mark, restored, wait_for_base, wait_until_archived
from tests.shards.test_backup import unfinished

pytestmark = pytest.mark.long

WHOLE, DETACHED, SPREAD = 0, 1, 2
COUNTERS = [f"counter-{number}" for number in range(16)]
BODY = random.Random(72).randbytes(100_000)
LIBRARY = "#!lua name=kept\nredis.register_function('count', function(keys) return redis.call('INCR', keys[1]) end)"


@dataclass
class History:
    """An archive that has only its first backup."""

    archive: Path
    # Times, each with the number of steps that were complete then.
    marks: list[tuple[str, int]]
    step_count: int
    from_times: list[str]


def step(client, number):
    """Counts in every database. In the spread one, a transaction changes all counters."""
    commands = [("SELECT", WHOLE), ("INCR", "steps"), ("SELECT", DETACHED), ("RPUSH", "steps", number)]
    commands += [("SELECT", SPREAD), ("MULTI",), *(("INCR", key) for key in COUNTERS), ("EXEC",)]
    for command in commands:
        reply = client.call(*command)
    assert reply == [number] * len(COUNTERS)


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    archive, marks, stop = tmp_path_factory.mktemp("archive"), [], threading.Event()
    with Cluster("--partitions 4 --archive-interval 1 --backup-keep 100 --archive", archive) as cluster:
        node = cluster.leader()
        assert node.http().request("PUT", "/v1/blobs/box").status < 300
        assert node.call("FUNCTION", "LOAD", LIBRARY) == b"kept"
        wait_for_base(node)
        (first,) = archive.glob("2*Z")
        from_times = [node.info("persistence")["archive_from_time"]]
        assert node.http().request("PUT", "/v1/blobs/box/file", BODY).status == 204
        assert node.call("ACL", "SETUSER", "app", "on", ">secret", "+@all", "~*") == b"OK"

        def write():
            with node.connect() as client:
                for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(1)):
                    step(client, number)
                    marks.append((mark(node), number))

        writer = Background(write)
        detach(cluster, DETACHED)
        spread(cluster, SPREAD, 4)
        stop.set()
        writer.result()
        wait_until_archived(cluster.leader())
        wait_until(lambda: 1 < len(list(archive.glob("2*Z"))), "a backup follows the splits")
        wait_for_base(cluster.leader())
        wait_until_archived(cluster.leader())
        from_times.append(cluster.leader().info("persistence")["archive_from_time"])
    copy = shutil.copytree(archive, tmp_path_factory.mktemp("copy") / "archive", ignore=unfinished)
    for backup in copy.glob("2*Z"):
        if backup.name != first.name:
            shutil.rmtree(backup)
    return History(copy, marks, len(marks), from_times)


def check(server, count):
    with server.connect() as client:
        assert client.pipeline([("GET", "steps"), ("DBSIZE",)]) == [b"%d" % count, 1]
        replies = client.pipeline([("SELECT", DETACHED), ("LRANGE", "steps", 0, -1), ("DBSIZE",)])
        assert replies[1:] == [[b"%d" % number for number in range(1, count + 1)], 1]
        replies = client.pipeline([("SELECT", SPREAD), ("MGET", *COUNTERS), ("DBSIZE",)])
        assert replies[1:] == [[b"%d" % count] * len(COUNTERS), len(COUNTERS)]
        assert client.call("AUTH", "app", "secret") == b"OK"
        step(client, count + 1)
        assert [client.call("FCALL", "count", 1, f"{{{key}}}new{count}") for key in COUNTERS] == [1] * len(COUNTERS)
        assert client.call("DEL", *(f"{{{key}}}new{count}" for key in COUNTERS)) == len(COUNTERS)
    assert server.http().request("GET", "/v1/blobs/box/file").body == BODY


def test_the_first_recoverable_time_stays(history):
    assert history.from_times[0] == history.from_times[1] != "0"
    assert run_larder("check", "--data-dir", history.archive).returncode == 0


@pytest.mark.parametrize("tenths", range(10))
def test_every_time_is_recovered(history, tenths):
    time, count = history.marks[len(history.marks) * tenths // 10]
    with restored(history.archive, "--until", time) as server:
        check(server, count)


@pytest.mark.parametrize("shard", range(1, 6))
def test_a_split_is_completed_if_the_recovery_ends_with_its_decision(history, tmp_path, shard):
    copy = shutil.copytree(history.archive, tmp_path / "archive")
    shutil.rmtree(copy / f"log/shards/{shard:04}")
    refusal = run_larder("restore", copy, "--until", "latest", "--data-dir", tmp_path / "refused").stderr
    with restored(history.archive, "--until", re.search("split at (.*?), ", refusal)[1]) as server:
        with server.connect() as client:
            _, counters, _, length = client.pipeline(
                [("SELECT", SPREAD), ("MGET", *COUNTERS), ("SELECT", DETACHED), ("LLEN", "steps")]
            )
            assert len(set(counters)) == 1 and length - int(counters[0]) in (0, 1)
        wait_until(lambda: shard in [one["shard"] for one in groups(server)["shards"]], "the shard serves")


def test_a_recovery_ends_before_a_split_that_the_catalog_lacks(history, tmp_path):
    copy = shutil.copytree(history.archive, tmp_path / "archive")
    (chain,) = copy.glob("log/*Z")
    chunks = sorted(chain.glob("*.log"))
    first_lost = next(index for index, chunk in enumerate(chunks) if b"shard/5" in chunk.read_bytes())
    for lost in [chain / "TIP", *chunks[first_lost:]]:
        lost.unlink()
    with Server(ports=["cluster"]) as server:
        result = run_larder("restore", copy, "--until", "latest", "--data-dir", server.dir)
        assert result.returncode == 10 and "only a part of a split" in result.stdout + result.stderr, result
        server.start()
        with server.connect() as client:
            client.call("SELECT", SPREAD)
            assert len(set(client.call("MGET", *COUNTERS))) == 1


def test_the_recovered_shards_are_intact_and_can_be_backed_up(history, tmp_path):
    result = run_larder("restore", history.archive, "--until", "latest", "--data-dir", tmp_path / "unstarted")
    assert result.returncode == 0, result
    assert (result := run_larder("check", "--data-dir", tmp_path / "unstarted")).returncode == 0, result
    with restored(history.archive, "--until", "latest") as server:
        check(server, history.step_count)
        assert len(groups(server)["shards"]) == 6
        server.restart(kill=True)
        wait_until(lambda: server.call("DBSIZE") == 1, "it serves again", ignore=OSError)
        check(server, history.step_count + 1)
        assert (result := run_larder("backup", tmp_path / "backups", "--port", server.port)).returncode == 0, result
    with restored(*(tmp_path / "backups").glob("2*Z")) as server:
        check(server, history.step_count + 2)
