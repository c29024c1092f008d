"""Members that change their addresses, and clones of a data directory."""

import functools
import subprocess

import pytest

from tests.harness import Cluster, run_larder, wait_until
from tests.harness.faults import copy_directory, move, restore_directory

eventually = functools.partial(wait_until, ignore=(OSError, EOFError, AssertionError))


def check_unchanged(cluster: Cluster) -> None:
    cluster.wait_until_whole()
    assert sorted(cluster.nodes[0].members()) == [1, 2, 3]
    eventually(lambda: cluster.nodes[0].call("LEVEL", "ALL", "SET", "key", "value") == b"OK", "all members replicate")


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_member_is_found_at_its_new_address(cluster, role):
    node = getattr(cluster, role)()
    node.kill()
    move(cluster, node, "127.0.0.7")
    node.spawn()
    check_unchanged(cluster)


def test_two_members_swap_their_addresses(cluster):
    one, other = cluster.nodes[1:]
    one.kill()
    other.kill()
    one.dir, other.dir = other.dir, one.dir
    cluster.heal()
    check_unchanged(cluster)


@pytest.mark.parametrize("peers", [True, False])
def test_all_addresses_change(start_cluster, peers):
    """`cluster-peers`, or `join` on all nodes but one, leads the members to each other."""
    cluster = start_cluster(peers=peers)
    for node in cluster.nodes:
        node.kill()
        move(cluster, node, f"127.0.0.{10 + node.number}")
    first = cluster.nodes[0]
    for node in [] if peers else cluster.nodes[1:]:
        node.flags[node.flags.index("--join") + 1] = f"{first.host}:{first.cluster_port}"
    cluster.heal()
    check_unchanged(cluster)


@pytest.mark.netns
def test_a_node_that_listens_on_all_addresses_learns_its_new_ip_address():
    with Cluster("--bind 0.0.0.0") as cluster:
        node = cluster.nodes[2]
        node.kill()
        old, node.host = node.host, node.host.rpartition(".")[0] + ".77"
        script = f"device=$(ip -o address show to {old} | cut -d' ' -f2); ip address flush dev $device; "
        script += f"ip address add {node.host}/24 dev $device"
        subprocess.run([*cluster.network.prefix(node.number), "sh", "-ec", script], check=True)
        node.spawn()
        check_unchanged(cluster)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_clone_is_refused_for_good_and_keeps_no_member_alive(start_cluster, role, tmp_path):
    cluster = start_cluster(peers=True)
    original = getattr(cluster, role)()
    number = cluster.member_id(original)
    clone = cluster.create_node(*original.flags)
    clone.env = original.env
    restore_directory(clone, copy_directory(original, tmp_path / "copy"))
    clone.spawn()
    assert clone.wait() == 2
    assert f"is a clone of member {number}, which runs at 127.0.0.1:{original.cluster_port}" in clone.log()
    check_unchanged(cluster)
    original.kill()
    again = run_larder(*clone.command()[1:])
    assert again.returncode == 2 and "is a clone" in again.stderr, again
    eventually(lambda: cluster.leader().members()[number][b"state"] != b"ALIVE", "the member is silent")


@pytest.mark.netns
def test_a_member_that_does_not_hear_the_leader_is_not_alive():
    """It still sends requests for votes, over connections that it has opened."""
    with Cluster() as cluster:
        node = cluster.follower()
        number = cluster.member_id(node)
        node.kill()
        node.flags += ["--cluster-host", node.host, "--bind", "127.0.0.1"]
        node.spawn()
        eventually(lambda: cluster.leader().members()[number][b"state"] == b"DEAD", "it counts as dead")
