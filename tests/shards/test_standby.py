"""A standby of a cluster, through failovers and splits."""

import contextlib
import itertools
import random
import shlex
import shutil
import time

import pytest
import redis

from tests.harness import Background, Cluster, Refused, wait_until
from tests.harness.features import start_forwarding_cluster
from tests.harness.health import doctor, findings, readiness, wait_for_finding
from tests.harness.shards import detach, spread, wait_until_settled
from tests.harness.waiting import WAIT_SECONDS
from tests.operations.backups import take_backup
from tests.operations.recovery import wait_for_base
from tests.operations.sites import (
    COUNTERS,
    OFTEN,
    Orders,
    archiving,
    catch_up,
    is_read_only,
    new_standby,
    promote,
    site_tool,
)
from tests.permissions.driver import PASSWORD, World
from tests.permissions.table_resp import Resp

pytestmark = pytest.mark.long


@pytest.fixture
def cluster(start_cluster, tmp_path):
    cluster = start_cluster(OFTEN, "--partitions 4 --archive", tmp_path)
    wait_for_base(cluster.leader())
    return cluster


@pytest.fixture
def standby(cluster, tmp_path):
    with new_standby(tmp_path, of_cluster=True) as server:
        server.start()
        yield server


def test_a_standby_repeats_splits_while_it_is_killed(cluster, standby):
    node = cluster.follower()
    assert node.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all") == b"OK"
    assert node.call("EVAL", "redis.call('SELECT', 1); return redis.call('SET', 'key', 'detached')", 0) == b"OK"
    with Orders(node) as orders:
        orders.await_progress()
        splits = Background(lambda: (detach(cluster, 1), spread(cluster, 0, 4)))
        while not splits.done():
            time.sleep(random.uniform(0, 3))
            standby.restart(kill=True)
        orders.await_progress()
    catch_up(standby, node)
    assert orders.check(standby) == len(orders.times_ms)
    assert standby.log().count("loading a") == 1 and len(list(standby.dir.glob("shards/*"))) == 5
    with standby.connect("app", "secret") as client:
        assert client.pipeline([("SELECT", 1), ("GET", "key"), ("DBSIZE",)]) == [b"OK", b"detached", 1]

    promote(standby)
    with standby.connect() as client:
        assert orders.commit(client, len(orders.times_ms) + 1)[-1] == len(orders.times_ms) + 1
    for member in cluster.nodes:
        wait_until(lambda member=member: member.info("replication")["site_role"] == "fenced", "the member is fenced")
        assert is_read_only(member.call("MSET", *(word for key in COUNTERS for word in (key, 0))))


@pytest.mark.elections
def test_a_standby_follows_a_failover_and_takes_over_with_whole_commits(cluster, standby):
    spread(cluster, 0, 2)
    leader = cluster.leader()
    with Orders(cluster.follower()) as orders:
        orders.await_progress()
        leader.kill()
        orders.await_progress(20)
        catch_up(standby, cluster.leader())
        time.sleep(random.uniform(0, 1))
        for node in cluster.running():
            node.kill()
    time_ms = promote(standby)
    assert 20 < orders.check(standby, time_ms)
    leader.start()
    assert leader.info("replication")["site_role"] == "fenced"


def test_a_planned_switch_loses_nothing_and_the_waiting_peers_join(cluster, tmp_path):
    spread(cluster, 0, 2)
    with Cluster(OFTEN, "--standby-of", tmp_path, size=0, elections=True) as second:
        for node in second.create_peers(3):
            node.spawn()
        standby = min(second.nodes, key=lambda node: node.cluster_port)
        with Orders(cluster.leader()) as orders:
            wait_until(standby.is_serving, "the first peer is the standby")
            orders.await_progress()
            assert [node for node in second.nodes if node.is_ready()] == [standby]
            assert "no-fault-tolerance" not in doctor(standby).stdout
            assert all("waiting for the cluster" in readiness(node) for node in second.nodes if node is not standby)
            demoted = site_tool(cluster.follower(), "demote")
            assert demoted.returncode == 0, demoted
            for node in cluster.nodes:
                node.kill()
        promote(standby)
        second.wait_until_whole()
        wait_until_settled(second)
        assert {orders.check(node) for node in second.nodes} == {len(orders.times_ms)}
        for node in second.nodes:
            node.restart()
            assert node.call("INCR", "restarts") == node.number


def test_no_command_changes_a_standby_with_a_spread_database(cluster, standby):
    assert cluster.leader().call("ACL", "SETUSER", "admin", "on", f">{PASSWORD}", "~*", "&*", "+@all") == b"OK"
    world = World(cluster.leader())
    Resp().reset(world)
    world.values["sha"] = world.call("SCRIPT", "LOAD", "return 1").decode()
    world.call("DEL", "queue")
    spread(cluster, 0, 2)
    catch_up(standby, world.server)
    for row in Resp.rows:
        name, *arguments = shlex.split(world.fill(row.request))
        if name not in ("PROMOTE", "SHUTDOWN", "SYNC"):
            for commands in ([], [("MULTI",), ("MGET", *COUNTERS)]):
                with standby.connect() as client, contextlib.suppress(EOFError, OSError):
                    client.pipeline([*commands, [*name.split("|"), *arguments], *([("EXEC",)] if commands else [])])
    with standby.connect() as client:
        assert client.pipeline([("WATCH", *COUNTERS), ("MULTI",), ("MGET", *COUNTERS), ("EXEC",)])[-1] == [
            [None] * len(COUNTERS)
        ]
    # A write of its own would have taken a version, and the standby would then stop.
    world.call("MSET", *(word for number in range(100) for word in (number, number)))
    world.call("ACL", "SETUSER", "later")
    catch_up(standby, world.server)
    assert standby.call("DBSIZE") == world.call("DBSIZE") and "standby-stopped" not in findings(standby)


def test_a_shard_without_its_archive_stops_the_standby_until_the_next_backup(cluster, standby, tmp_path):
    with Orders(cluster.leader()) as orders:
        spread(cluster, 0, 2)
        catch_up(standby, cluster.leader())
        shutil.rmtree(tmp_path / "log/shards/0002")
        take_backup(cluster.leader(), tmp_path)
        orders.await_progress()
    catch_up(standby, cluster.leader())
    assert orders.check(standby) == len(orders.times_ms) and "loading a newer backup" in standby.log()


def test_a_primary_that_is_not_upgraded_needs_force(start_cluster, tmp_path):
    cluster = start_forwarding_cluster(start_cluster, size=1)
    (node,) = cluster.nodes
    node.flags += [*OFTEN.split(), "--archive", str(tmp_path)]
    node.restart()
    assert node.call("SET", "key", "value") == b"OK" and "upgrade" in site_tool(node, "demote").stderr
    with new_standby(tmp_path, of_cluster=True) as standby:
        standby.start()
        catch_up(standby, node)
        assert "ignores the fence" in site_tool(standby, "promote").stderr
        promote(standby, "--force")
        assert standby.call("GET", "key") == b"value"
    wait_for_finding(node, "fenced")


def test_a_demoted_cluster_refuses_every_kind_of_write_across_shards(cluster):
    spread(cluster, 0, 2)
    node, pairs = cluster.follower(), [word for key in COUNTERS for word in (key, "old")]
    assert node.call("MSET", *pairs) == b"OK" and site_tool(node, "demote").returncode == 0
    script = "for _, key in ipairs(KEYS) do redis.call('SET', key, 'new') end"
    writes = [
        ("MSET", *(word for key in COUNTERS for word in (key, "new"))),
        ("DEL", *COUNTERS),
        ("ACL", "SETUSER", "app"),
    ]
    writes += [("EVAL", script, len(COUNTERS), *COUNTERS), *(("RENAME", COUNTERS[0], key) for key in COUNTERS[1:])]
    for write in writes:
        assert "READONLY" in str(node.call(*write)), write
    assert node.call("MGET", *COUNTERS) == [b"old"] * len(COUNTERS)


def test_a_sentinel_client_that_lists_both_sites_finds_the_primary(cluster, standby):
    sites = [[(node.host, node.port) for node in nodes] for nodes in ([standby], cluster.nodes)]
    standby_first, standby_last = (
        redis.Sentinel(first + second, socket_timeout=WAIT_SECONDS) for first, second in (sites, sites[::-1])
    )
    catch_up(standby, cluster.leader())
    assert standby_first.master_for("larder").incr("count") == 1
    catch_up(standby, cluster.leader())
    promote(standby)
    for node in cluster.nodes:
        wait_until(lambda: node.info("replication")["site_role"] == "fenced")  # noqa: B023
    assert standby_last.master_for("larder").incr("count") == 2


@pytest.mark.parametrize("stores_users", [False, True])
def test_a_cluster_takes_over_from_a_single_node(start_server, tmp_path, stores_users):
    primary = start_server(*archiving(tmp_path))
    assert primary.call("SET", "key", "value") == b"OK"
    with Cluster(OFTEN, "--standby-of", tmp_path, size=0, elections=True) as second:
        for node in second.create_peers(3):
            node.spawn()
        standby = min(second.nodes, key=lambda node: node.cluster_port)
        wait_until(standby.is_serving, "the first peer is the standby")
        if stores_users:
            assert primary.call("ACCESSKEY", "ADD", "default", "app-key", PASSWORD * 2)
        catch_up(standby, primary)
        promote(standby)
        second.wait_until_whole()
        for node in second.nodes:
            assert node.call("GET", "key") == b"value"
            assert node.call("ACCESSKEY", "LIST") == primary.call("ACCESSKEY", "LIST")


def test_a_promotion_completes_the_transactions_that_are_decided(cluster, standby, tmp_path, tmp_path_factory):
    """The shards are promoted one after the other. One that asks a later one about a transaction must not conclude an abort."""
    spread(cluster, 0, 4)
    for db in range(1, 6):
        detach(cluster, db)
    leader, keys_of = cluster.leader(), {writer: [f"{writer}:{index}" for index in range(6)] for writer in range(24)}
    assert not isinstance(leader.call("BLOB", "CREATE", "counts"), Refused)

    def write(writer):
        with contextlib.suppress(OSError, EOFError), leader.connect() as client:
            for count in itertools.count(1):
                changes = [("BLOB", "PUT", "counts", writer, count), *(("SET", key, count) for key in keys_of[writer])]
                client.pipeline([("MULTI",), *changes, ("EXEC",)])

    writers = [Background(write, writer) for writer in keys_of]
    wait_until(lambda: all(leader.call("GET", keys[0]) for keys in keys_of.values()), "all have written")
    catch_up(standby, leader)
    for node in cluster.nodes:
        node.kill()
    for writer in writers:
        writer.result()
    assert standby.stop() == 0
    kept = shutil.copytree(standby.dir, tmp_path_factory.mktemp("kept") / "data")
    # Each promotion has another place between two rounds of the recovery.
    for _ in range(20):
        standby.start()
        time.sleep(random.uniform(0, 0.25))
        promote(standby)
        for writer, keys in keys_of.items():
            assert set(standby.call("MGET", *keys)) == {standby.call("BLOB", "GET", "counts", writer)}
        standby.kill()
        for directory in (standby.dir, tmp_path / "log/fences"):
            shutil.rmtree(directory)
        shutil.copytree(kept, standby.dir)
