"""The replicas of a node share threads, connections and a log."""

import os
import subprocess

import pytest

from tests.harness import LARDER, encode
from tests.harness.faults import flip_bit
from tests.harness.files import find, open_files, statuses
from tests.harness.shards import detach, key_in, shards_of, spread, wait_until_settled
from tests.shards.test_faults import call_in, eventually, write

pytestmark = pytest.mark.long

VALUES = {f"key:{number}": b"%d" % number for number in range(200)}


def wait_until_shared(node, count):
    eventually(lambda: len(find(node.dir, "shards/*/journal/SHARED")) == count, "the replicas use the shared log")


def wait_for_values(node, values):
    eventually(lambda: call_in(node, 1, ("MGET", *values)) == [list(values.values())], "all values are there")


def run_offline(node, *args):
    return subprocess.run([LARDER, *args, "--data-dir", node.dir], capture_output=True, text=True, check=False)


def socket_count(node):
    return sum(target.startswith("socket:") for target in open_files(node.process.pid).values())


@pytest.mark.elections
def test_more_shards_take_no_more_threads_or_connections_and_little_space(start_cluster):
    cluster = start_cluster("--partitions 16 --segment-bytes 64mb", size=2)
    node = cluster.nodes[0]
    spread(cluster, 1, 16)
    write(node, 1, VALUES)
    wait_until_shared(node, 16)
    eventually(lambda: len(os.listdir(f"/proc/{node.process.pid}/task")) <= 36 + os.cpu_count(), "few threads are left")
    eventually(lambda: socket_count(node) < 48, "few connections are left")
    files = {status.st_ino: status.st_size for status in statuses(node.dir, "shards/*/journal/*").values()}
    assert sum(files.values()) < 64 << 20
    node.stop()
    assert not list(node.dir.glob("shards/*/journal/SHARED*"))


def lose_a_write(node, value):
    """Leaves the files as a power loss may: the last write is only in the shared log."""
    while True:
        wait_until_shared(node, 2)
        write(node, 1, {"last": value})
        node.kill()
        # A periodic sync can overtake the log.
        if value in next(node.dir.glob("shards/*/journal/SHARED-LOG")).read_bytes():
            break
        node.start()
    (segment,) = (path for path in node.dir.glob("shards/*/journal/*.seg") if value in path.read_bytes())
    flip_bit(segment, segment.read_bytes().rfind(value))


def test_the_server_and_the_offline_tools_replay_the_shared_log(start_cluster, tmp_path):
    cluster = start_cluster(size=1)
    (node,) = cluster.nodes
    spread(cluster, 1, 2)
    for number, tool in enumerate([(), ("check",), ("export", tmp_path / "keys.jsonl")]):
        value = b"the value of round %d" % number
        lose_a_write(node, value)
        if tool:
            done = run_offline(node, *tool)
            assert done.returncode == 0, done.stdout + done.stderr
        if tool == ("check",):
            assert not list(node.dir.glob("shards/*/journal/SHARED*"))
        node.start()
        wait_for_values(node, {"last": value})
        wait_until_settled(cluster)
    assert value in (tmp_path / "keys.jsonl").read_bytes()


def test_a_shared_log_that_is_deleted_is_created_again(start_cluster):
    cluster = start_cluster(size=1)
    (node,) = cluster.nodes
    detach(cluster, 1)
    wait_until_shared(node, 1)
    (log,) = node.dir.glob("shards/*/journal/SHARED-LOG")
    log.unlink()
    write(node, 1, VALUES)
    eventually(log.exists, "the replica has a new log")
    node.restart(kill=True)
    wait_for_values(node, VALUES)


@pytest.mark.elections
def test_a_replica_without_its_shared_log_is_replaced(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    node = cluster.follower()
    wait_until_shared(node, 1)
    write(node, 1, VALUES)
    node.kill()
    (log,) = node.dir.glob("shards/*/journal/SHARED-LOG")
    log.unlink()
    assert "shared log is missing or damaged" in run_offline(node, "check").stdout
    node.start()
    eventually(lambda: "deleted a replica" in node.log(), "the replica has left its shard")
    wait_until_settled(cluster)
    wait_for_values(node, VALUES)


def test_an_endless_script_in_one_shard_delays_no_write_or_expiry_in_another(start_cluster):
    cluster = start_cluster(size=1)
    (node,) = cluster.nodes
    spread(cluster, 0, 2)
    blocked, other = map(key_in, shards_of(node, 0))
    assert node.call("CONFIG", "SET", "busy-reply-threshold", 300) == b"OK"
    with node.connect() as slow:
        slow.send(
            encode("SET", blocked, 1) + encode("EVAL", "while true do redis.call('GET', KEYS[1]) end", 1, blocked)
        )
        eventually(lambda: "BUSY" in str(node.call("GET", blocked)), "the script runs")
        assert node.call("SET", other, 1, "PX", 50) == b"OK"
        eventually(lambda: node.info("stats")["expired_keys"] == "1", "the key is removed")
        assert node.call("SCRIPT", "KILL") == b"OK"
