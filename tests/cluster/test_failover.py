"""Clients lose nothing during a rolling restart, or when the leader is killed, is disconnected or has a full disk.

`tests/crash/cluster_rounds.py` checks each single reply under such faults. These tests use real client libraries.
"""

import contextlib
import time

import pytest
import redis
from redis.cluster import ClusterNode, RedisCluster
from redis.exceptions import NoPermissionError, RedisClusterException
from redis.sentinel import Sentinel

from tests.harness import Background, Cluster, Connection, wait_until
from tests.harness.features import start_forwarding_cluster
from tests.harness.nodejs import node_with_kills

FLAGS = "--segment-bytes 1048576"
# An election and a reconnection, on a busy machine.
FAILOVER_SECONDS_MAX = 15
# Acknowledged writes before and after each fault.
WRITES_MIN = 50
KILLS = 3


class Application:
    """Appends numbers to a list through a redis-py client, from `with` until `finish`."""

    def __init__(self, client, name):
        self.client, self.key = client, f"application-{name}"
        self.acknowledged, self.refused, self.is_over = [], [], False

    def __enter__(self):
        self.writer = Background(self._write)
        return self

    def __exit__(self, *_):
        self.is_over = True

    def _write(self):
        number = 0
        while not self.is_over:
            number += 1
            try:
                self.client.rpush(self.key, number)
                self.acknowledged.append(number)
            except NoPermissionError:
                raise
            except (redis.RedisError, RedisClusterException) as error:
                self.refused.append(f"{self.key} {number}: {type(error).__name__}: {error}")
            time.sleep(0.002)

    def wait_for_writes(self):
        """Waits until WRITES_MIN more writes are acknowledged."""
        target = len(self.acknowledged) + WRITES_MIN
        wait_until(lambda: self.writer.done() or len(self.acknowledged) >= target, "the application continues")

    def finish(self):
        """Stops writing and asserts that no acknowledged write is lost. A client that retries may write twice."""
        self.is_over = True
        self.writer.result()
        assert len(self.acknowledged) >= WRITES_MIN
        found = set(map(int, self.client.lrange(self.key, 0, -1)))
        self.client.close()
        assert not set(self.acknowledged) - found, f"{self.key}: acknowledged and lost"


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.elections
def test_a_rolling_restart_refuses_and_loses_nothing(start_cluster):
    """redis-py's default retries, which last a limited time, must be enough."""
    cluster = start_cluster(FLAGS)
    with contextlib.ExitStack() as stack:
        applications = [
            stack.enter_context(Application(redis.Redis(node.host, node.port), node.number)) for node in cluster.nodes
        ]
        for node in cluster.nodes:
            for application in applications:
                application.wait_for_writes()
            assert node.stop() == 0
            node.start()
            cluster.wait_until_serving()
        for application in applications:
            application.wait_for_writes()
            application.finish()
            assert application.refused == []


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.serial
@pytest.mark.patient
def test_a_forwarded_client_is_disconnected_when_the_leader_vanishes():
    """The client has no timeout, so it would otherwise wait forever for its reply."""
    with start_forwarding_cluster(Cluster, FLAGS, elections=True) as cluster:
        leader = None
        while leader is not cluster.leader():  # An election may happen in between.
            leader, follower = cluster.leader(), cluster.follower()
            connection = Connection(follower.port, follower.host)
            assert connection.call("SET", "waits", 1) == b"OK"

        def increment_until_disconnected():
            with contextlib.suppress(OSError):
                while True:
                    connection.call("INCR", "waits")

        client = Background(increment_until_disconnected)
        cluster.unplug(leader)
        wait_until(client.done, "the connection is closed", timeout=FAILOVER_SECONDS_MAX)


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.serial
@pytest.mark.patient
def test_a_link_is_used_soon_after_a_long_partition():
    """TCP's exponential backoff alone would wait about as long as the partition lasted."""
    with Cluster(FLAGS, elections=True) as cluster:
        follower = cluster.follower()
        cluster.unplug(follower)
        time.sleep(30)
        cluster.heal()
        assert cluster.last_leader().call("SET", "mark", "new") == b"OK"

        def has_mark():
            with follower.connect() as reader:
                reader.call("READONLY")
                return reader.call("GET", "mark") == b"new"

        wait_until(has_mark, "the follower catches up", timeout=6)


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.serial
def test_a_leader_with_a_full_disk_steps_down_before_it_refuses_a_write():
    """The client writes more than the leader has preallocated, at a moderate rate."""
    with Cluster(FLAGS, elections=True) as cluster:
        leader = cluster.leader()
        if leader.disk is None:
            pytest.skip("loop devices are not available")
        leader.disk.fill()
        client = redis.Redis(leader.host, leader.port)
        for index in range(400):
            assert client.set(f"ballast-{index}", "x" * 10_000)
            time.sleep(0.005)
        wait_until(lambda: cluster.last_leader() is not leader, "another node leads")


def kill_leader(cluster):
    """Kills the leader, and restarts it when another node leads."""
    leader = cluster.leader()
    leader.kill()
    wait_until(lambda: cluster.last_leader(other_than=leader).is_serving(), "another node leads")
    leader.start()


def addresses(cluster):
    return [(node.host, node.port) for node in cluster.nodes]


def check_survives_kills(cluster, client):
    """Requests may fail while there is no leader, but the client continues and loses nothing."""
    with Application(client, "kills") as application:
        application.wait_for_writes()
        for _ in range(KILLS):
            kill_leader(cluster)
            application.wait_for_writes()
        application.finish()


@pytest.mark.crash
@pytest.mark.elections
def test_redis_py_loses_nothing_when_the_leader_is_killed(start_cluster):
    """The client knows only one node, which may be the one that is killed."""
    cluster = start_cluster(FLAGS)
    check_survives_kills(cluster, redis.Redis(*addresses(cluster)[0]))


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_redis_py_sentinel_loses_nothing_when_the_leader_is_killed(start_cluster):
    cluster = start_cluster(FLAGS)
    # Unlike a plain client, this one does not retry by default.
    retry = redis.Redis(*addresses(cluster)[0]).get_retry()
    check_survives_kills(cluster, Sentinel(addresses(cluster)).master_for("larder", retry=retry))


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_redis_py_cluster_loses_nothing_when_the_leader_is_killed(start_cluster):
    cluster = start_cluster(FLAGS, "--cluster-enabled=yes")
    check_survives_kills(cluster, RedisCluster(startup_nodes=[ClusterNode(*one) for one in addresses(cluster)]))


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.parametrize(
    ("program", "flags", "known_nodes"),
    [
        pytest.param("writes.js", "", 1, id="ioredis"),
        pytest.param("writes.js", "--cluster-enabled=yes", 3, id="ioredis-cluster"),
        pytest.param("jobs.js", "", 3, id="bullmq-sentinel"),
    ],
)
@pytest.mark.elections
def test_node_clients_lose_nothing_when_the_leader_is_killed(start_cluster, program, flags, known_nodes):
    """Each program requests a kill only after a fixed number of acknowledged writes, and checks them at the end."""
    cluster = start_cluster(FLAGS, flags)
    known = ",".join(f"{host}:{port}" for host, port in addresses(cluster)[:known_nodes])
    assert node_with_kills(program, known, lambda: kill_leader(cluster)) == KILLS
