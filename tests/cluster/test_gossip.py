"""The states of members come from gossip: every node knows them, also without a leader.

The time limits are tested in virtual time, in crates/gossip and crates/sim/tests/cluster.
"""

import re

import pytest

from tests.harness.cluster import Cluster, Node
from tests.harness.http import Http
from tests.harness.placement import check_readable, holders, report, upload, wait_for_copies
from tests.harness.waiting import wait_until

pytestmark = pytest.mark.long

IGNORED = (OSError, EOFError, AssertionError)
REMOTE_METRICS = "--admin-bind 0.0.0.0"
DEAD_IN_LOG = "a member is not responding: it is DEAD"


def counts(node: Node) -> dict[str, int]:
    """Returns how many members the node itself has in each state. Unlike commands, metrics are never forwarded."""
    client = Http(node.admin_port, host=node.host)
    try:
        text = client.request("GET", "/metrics").body.decode()
    finally:
        client.close()
    found = re.findall(r'larder_cluster_members\{state="(\w+)"\} (\d+)', text)
    return {state: int(count) for state, count in found if count != "0"}


def wait_for_counts(nodes: list[Node], **wanted: int) -> None:
    wait_until(lambda: all(counts(node) == wanted for node in nodes), f"all nodes count {wanted}", ignore=IGNORED)


@pytest.mark.elections
def test_all_nodes_see_stopped_members_die_and_return_without_a_leader(start_cluster):
    cluster = start_cluster(size=4)
    wait_for_counts(cluster.nodes, ALIVE=4)
    paused = cluster.leader()
    voters = [node for node in cluster.wait_for_voters(3) if node is not paused]
    killed = voters[0]
    numbers = [cluster.member_id(node) for node in (paused, killed)]
    others = [node for node in cluster.nodes if node not in (paused, killed)]
    paused.pause()
    killed.kill()
    wait_for_counts(others, ALIVE=2, DEAD=2)
    for node in others:
        wait_until(lambda node=node: node.log().count(DEAD_IN_LOG) >= 2, "the log names both")

    def shows_both() -> bool:
        rows = voters[1].members()
        return [rows[number][b"state"] for number in numbers] == [b"DEAD", b"DEAD"]

    wait_until(shows_both, "CLUSTER MEMBERS shows them", ignore=IGNORED)
    paused.resume()
    wait_for_counts([paused, *others], ALIVE=3, DEAD=1)
    killed.start()
    wait_for_counts(cluster.nodes, ALIVE=4)
    cluster.remove(cluster.follower())
    wait_for_counts(cluster.nodes, ALIVE=3)


@pytest.mark.netns
def test_a_cut_between_two_nodes_moves_nothing():
    names = [f"blob-{number}" for number in range(12)]
    with Cluster(
        REMOTE_METRICS, "--cluster-repair-delay 0 --blob-free-min 0", size=4, disk_bytes=1 << 30, elections=True
    ) as cluster:
        upload(cluster.leader(), names)
        before = wait_for_copies(cluster, len(names))
        # On a busy machine, a member can be DEAD while it joins.
        deaths = [node.log().count(DEAD_IN_LOG) for node in cluster.nodes]
        leader, target = cluster.leader(), cluster.follower()
        cluster.block(leader, target)
        cluster.block(target, leader)
        wait_until(lambda: all("using a relay" in node.log() for node in (leader, target)), "both use a relay")
        wait_until(lambda: {row["state"] for row in report(leader)["members"]} == {"up"}, "all are up", ignore=IGNORED)
        wait_for_counts(cluster.nodes, ALIVE=4)
        assert [node.log().count(DEAD_IN_LOG) for node in cluster.nodes] == deaths
        assert holders(cluster.nodes) == before
        check_readable(leader, names)


@pytest.mark.netns
def test_a_member_that_the_leader_does_not_hear_is_alive_but_does_not_count_for_a_removal():
    with Cluster(REMOTE_METRICS, size=4, elections=True) as cluster:
        voters = cluster.wait_for_voters(3)
        (storage,) = set(cluster.nodes) - voters

        def is_refused() -> bool:
            cluster.heal()
            cluster.term()
            leader = cluster.leader()
            target, neighbor = voters - {leader}
            unreachable, other = cluster.member_id(target), cluster.member_id(neighbor)
            # The nodes form a chain, so no single relay connects its ends.
            for one, another in ((leader, target), (leader, storage), (neighbor, target)):
                cluster.block(one, another)
                cluster.block(another, one)
            # Without gossip, the member would be DEAD after 10 seconds.
            wait_until(lambda: cluster.leader() is not leader or silent_ms(leader, unreachable) > 13_000, "silence")
            if cluster.leader() is not leader:
                return False
            wait_for_counts([leader], ALIVE=4)
            assert {row["member"]: row["state"] for row in report(leader)["members"]}[unreachable] == "away"
            assert (
                f"ip={target.host},port={target.port},state=online" not in leader.call("INFO", "replication").decode()
            )
            return "no majority" in str(leader.call("CLUSTER", "FORGET", other))

        def silent_ms(leader: Node, number: int) -> int:
            return leader.members()[number][b"silent-ms"] or 0

        wait_until(is_refused, "the removal is refused", ignore=OSError)


@pytest.mark.netns
def test_a_member_with_a_frozen_disk_is_dead():
    with Cluster(REMOTE_METRICS, elections=True) as cluster:
        frozen = cluster.follower()
        if frozen.disk is None:
            pytest.skip("this needs loop devices")
        frozen.disk.freeze()
        others = [node for node in cluster.nodes if node is not frozen]
        # The member must store the new term before it does anything else.
        leader, successor = sorted(others, key=Node.last_term_led, reverse=True)
        leader.try_call("CLUSTER", "FAILOVER", "TO", cluster.member_id(successor))
        wait_for_counts(others, ALIVE=2, DEAD=1)
        cluster.heal()
        wait_for_counts(cluster.nodes, ALIVE=3)
