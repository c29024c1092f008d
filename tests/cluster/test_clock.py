"""The server time when a system clock is wrong: on a single node, and in a cluster.

Some tests need a build of release 2f690ea in LARDER_2F690EA.
"""

import re
import time

import pytest

from tests.harness import LARDER, Cluster, Node, Server, wait_until
from tests.harness.clock import DAY, Clock
from tests.harness.http import Http
from tests.harness.releases import RELEASE_2F690EA, needs_2f690ea

HOUR = 3600
IGNORED = "the system clock differs from the server time"
TRANSFERRED = "system clock is skewed; transferring leadership"


def skew_days(server: Server) -> int | None:
    metrics = Http(server.admin_port).request("GET", "/metrics").body.decode()
    found = re.search(r"^larder_clock_skew_seconds (\S+)$", metrics, re.MULTILINE)
    return found and round(float(found[1]) / DAY)


def days_ahead(server: Server) -> int:
    return round((int(server.call("TIME")[0]) - time.time()) / DAY)


def assert_time_runs(server: Server) -> None:
    """A short lock expires."""
    assert server.call("SET", "lock", "x", "PX", 100) == b"OK"
    wait_until(lambda: server.call("EXISTS", "lock") == 0, "the lock expires", timeout=30)


def write_hour(server: Server) -> None:
    assert server.call("SET", "hour", "x", "EX", HOUR) == b"OK"


def assert_hour_is_intact(server: Server) -> None:
    assert HOUR - 300 < server.call("TTL", "hour") <= HOUR


def lead_until_transfer(cluster: Cluster, node: Node) -> None:
    """Makes `node` the leader until it transfers leadership because of its clock."""

    def has_transferred() -> bool:
        if TRANSFERRED in node.log():
            return True
        node.try_call("CLUSTER", "FAILOVER", "TO", node.number)
        return False

    wait_until(has_transferred, "the node transfers leadership")
    wait_until(lambda: cluster.leader() is not node, "another node leads")


def add_clocks(cluster: Cluster) -> dict[Node, Clock]:
    clocks = {node: Clock(node) for node in cluster.nodes}
    for node in cluster.nodes:
        node.restart()
        cluster.wait_until_serving()
    wait_until(lambda: all(skew_days(node) == 0 for node in cluster.nodes), "the nodes have compared clocks")
    return clocks


@pytest.fixture
def single(start_server) -> tuple[Server, Clock]:
    server = start_server(admin=True, http=True, start=False)
    clock = Clock(server)
    server.start()
    return server, clock


@pytest.mark.parametrize("days", [1, -1])
def test_a_single_node_ignores_a_brief_jump(single, days):
    server, clock = single
    write_hour(server)
    http = server.http()
    assert http.request("GET", f"/hustcache/put?key=k&val=v&ttl={HOUR}").status == 200
    clock.shift(days * DAY)
    wait_until(lambda: IGNORED in server.log(), "the jump is logged")
    assert (skew_days(server), days_ahead(server)) == (days, 0)
    assert_time_runs(server)
    assert_hour_is_intact(server)
    assert http.request("GET", "/hustcache/get?key=k").body == b"v"
    assert abs(int(server.call("XADD", "stream", "*", "a", "b").split(b"-")[0]) / 1000 - time.time()) < HOUR
    assert server.call("SET", "absolute", "x", "EXAT", int(time.time()) + HOUR) == b"OK"
    assert 0 < server.call("TTL", "absolute") <= HOUR
    assert server.call("ADDJOB", "jobs", "delayed", 0, "DELAY", 1).startswith(b"D-")
    assert server.call("GETJOB", "TIMEOUT", 30_000, "FROM", "jobs")[0][2] == b"delayed"

    clock.shift(0)
    wait_until(lambda: "agrees with the server time again" in server.log(), "the return is logged")
    server.restart(kill=True)
    assert (skew_days(server), days_ahead(server)) == (0, 0)
    assert_time_runs(server)
    assert_hour_is_intact(server)


def test_a_jump_neither_ends_nor_prolongs_a_client_pause(single):
    server, clock = single
    assert server.call("CLIENT", "PAUSE", HOUR * 1000, "WRITE") == b"OK"
    for days in (1, -1):
        clock.shift(days * DAY)
        assert 0 < int(server.info("clients")["paused_timeout_milliseconds"]) <= HOUR * 1000


def test_time_in_suspend_counts_at_once(single):
    server, clock = single
    write_hour(server)
    clock.suspend(DAY)
    # The server reads the system's clocks only at short intervals. A step would be adopted after a minute.
    wait_until(lambda: (server.call("GET", "hour"), days_ahead(server)) == (None, 1), "a day has passed", timeout=10)


def test_a_single_node_adopts_a_step_after_a_minute(single):
    server, clock = single
    write_hour(server)
    clock.shift(DAY)
    wait_until(lambda: IGNORED in server.log(), "the step is noticed")
    clock.suspend(60)
    wait_until(lambda: "adopted a clock step that has lasted" in server.log(), "the step is adopted", timeout=30)
    assert (server.call("GET", "hour"), days_ahead(server), skew_days(server)) == (None, 1, 0)


@pytest.mark.long
@pytest.mark.parametrize("kill", [False, True])
@pytest.mark.parametrize("writer", [LARDER, pytest.param(RELEASE_2F690EA, marks=needs_2f690ea)], ids=["new", "old"])
def test_time_runs_on_from_a_journal_that_is_ahead(start_server, writer, kill):
    server = start_server(admin=True, program=writer)
    clock = Clock(server)
    assert server.call("SET", "expired", "x", "EX", HOUR) == b"OK"
    server.stop()
    clock.shift(DAY)
    server.start()
    write_hour(server)
    server.kill() if kill else server.stop()
    clock.shift(0)
    server.program = LARDER
    server.start()
    # The time also outlasts checkpoints that no write follows.
    server.restart()
    server.restart()
    assert (server.call("GET", "expired"), skew_days(server)) == (None, -1)
    wait_until(lambda: "the system clock is behind the journal" in server.log(), "the difference is logged")
    assert_time_runs(server)
    assert_hour_is_intact(server)


@pytest.mark.long
@pytest.mark.parametrize("days", [1, -1])
@pytest.mark.elections
def test_a_leader_whose_clock_jumps_transfers_leadership(cluster, days):
    clocks = add_clocks(cluster)
    jumped = cluster.leader()
    write_hour(jumped)
    clocks[jumped].shift(days * DAY)
    assert_time_runs(jumped)
    lead_until_transfer(cluster, jumped)
    # A member does not adopt a step by waiting.
    for clock in clocks.values():
        clock.suspend(60)
    assert_time_runs(jumped)
    assert [skew_days(node) for node in cluster.nodes] == [days * (node is jumped) for node in cluster.nodes]
    clocks[jumped].shift(0)
    cluster.make_leader(jumped)
    assert_time_runs(jumped)
    assert_hour_is_intact(jumped)


@pytest.mark.long
@pytest.mark.elections
def test_a_step_of_the_majority_is_adopted_and_time_runs_on_after_it_is_undone(cluster):
    clocks = add_clocks(cluster)
    *majority, other = cluster.nodes
    assert other.call("SET", "expired", "x", "EX", HOUR) == b"OK"
    for node in majority:
        clocks[node].shift(DAY)
    wait_until(lambda: [skew_days(node) for node in cluster.nodes] == [0, 0, -1], "all nodes adopt the step")
    wait_until(lambda: any("majority of the members shares" in node.log() for node in cluster.nodes), "it is logged")
    assert other.call("GET", "expired") is None
    write_hour(other)
    for node in majority:
        clocks[node].shift(0)
    cluster.leader().kill()
    survivor = cluster.running()[0]
    assert_time_runs(survivor)
    assert_hour_is_intact(survivor)
    assert (survivor.call("GET", "expired"), days_ahead(survivor)) == (None, 1)


@pytest.mark.long
@pytest.mark.elections
def test_a_member_that_starts_with_a_wrong_clock_can_be_elected_and_keeps_the_right_time(cluster):
    clocks = add_clocks(cluster)
    wrong, right, dead = cluster.nodes
    write_hour(wrong)
    # Only `wrong` has the last write, so only it can win the election.
    right.kill()
    assert wrong.call("SET", "last", "x") == b"OK"
    dead.kill()
    wrong.kill()
    clocks[wrong].shift(DAY)
    wrong.start()
    assert skew_days(wrong) is None
    wrong.restart()
    right.start()
    assert right.call("GET", "last") == b"x"
    assert_time_runs(right)
    assert_hour_is_intact(right)
    assert (skew_days(wrong), skew_days(right)) == (1, 0)
    lead_until_transfer(cluster, wrong)

    # The wrong time is not in its journal either.
    clocks[wrong].shift(0)
    wrong.restart()
    wait_until(lambda: skew_days(wrong) == 0, "the node has the right time")


@pytest.mark.long
@needs_2f690ea
@pytest.mark.elections
def test_a_leader_ignores_a_jump_before_the_upgrade(start_cluster):
    cluster = start_cluster(program=RELEASE_2F690EA)
    jumped = cluster.nodes[0]
    clock = Clock(jumped)
    jumped.program = LARDER
    jumped.restart()
    cluster.make_leader(jumped)
    write_hour(jumped)
    clock.shift(DAY)
    # Before the upgrade, the transfer closes connections.
    wait_until(lambda: assert_time_runs(jumped) is None, "a lock expires", ignore=OSError)
    lead_until_transfer(cluster, jumped)
    cluster.wait_until_serving()
    assert_time_runs(jumped)
    assert_hour_is_intact(jumped)
    assert not any("refused a connection" in node.log() for node in cluster.nodes)


@pytest.mark.long
def test_a_first_member_with_a_wrong_clock_does_not_set_the_time(start_cluster):
    cluster = start_cluster(size=0)
    wrong, *right = cluster.create_peers(3)
    clock = Clock(wrong)
    clock.shift(DAY)
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_whole()
    wait_until(lambda: [skew_days(node) for node in cluster.nodes] == [1, 0, 0], "only one node reports skew")
    clock.shift(0)
    write_hour(right[0])
    cluster.make_leader(wrong)
    assert_hour_is_intact(wrong)
    assert days_ahead(wrong) == 0


@pytest.mark.long
@pytest.mark.elections
def test_a_key_that_expired_during_an_outage_is_gone_before_there_is_a_quorum(cluster):
    node = cluster.nodes[0]
    write_hour(node)
    for key in ("kept", "commits the others"):
        wait_until(lambda key=key: node.call("LEVEL", "ALL", "SET", key, "x") == b"OK", "all members have it")
    for member in cluster.nodes:
        member.kill()
    Clock(node).shift(2 * HOUR)
    node.start()
    wait_until(lambda: node.call("LEVEL", "ONE", "GET", "kept") == b"x", "it has loaded its data")
    assert node.call("LEVEL", "ONE", "GET", "hour") is None
