"""Members that change their addresses, and clones of a data directory."""

import contextlib
import functools
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness import Cluster, run_larder, wait_until
from tests.harness.faults import copy_directory, move, restore_directory
from tests.harness.network import in_namespace

pytestmark = [pytest.mark.long, pytest.mark.elections]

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
    with Cluster("--bind 0.0.0.0", elections=True) as cluster:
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
    with Cluster(elections=True) as cluster:
        node = cluster.follower()
        number = cluster.member_id(node)
        node.kill()
        node.flags += ["--cluster-host", node.host, "--bind", "127.0.0.1"]
        node.spawn()
        eventually(lambda: cluster.leader().members()[number][b"state"] == b"DEAD", "it counts as dead")


@contextlib.contextmanager
def private_hosts_file(path: Path) -> Iterator[None]:
    """Makes `path` the /etc/hosts of this test's mount namespace."""
    assert in_namespace()
    path.touch()
    subprocess.run(["mount", "--bind", path, "/etc/hosts"], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", "/etc/hosts"], check=True)


@pytest.mark.netns
def test_members_keep_their_names_while_dns_lags(tmp_path):
    """Two members swap their IP addresses, so that each one's name reaches the other."""
    with private_hosts_file(tmp_path / "hosts"), Cluster(size=0, elections=True) as cluster:
        first, one, other = cluster.create_peers(3)
        (tmp_path / "hosts").write_text("".join(f"{node.host} db{node.number}\n" for node in cluster.nodes))
        for node in cluster.nodes:
            node.ports["cluster"], node.env["LARDER_CLUSTER_PEERS"] = 7379, "db1,db2,db3"
            node.spawn()
        eventually(lambda: first.call("LEVEL", "ALL", "SET", "key", "value") == b"OK", "all members replicate")
        one.kill()
        other.kill()
        one.dir, other.dir = other.dir, one.dir
        cluster.heal()
        # The client ports have moved, too, so the members report their addresses.
        eventually(
            lambda: [first.members()[n][b"port"] for n in (2, 3)] == [other.port, one.port], "they have reported"
        )
        assert [row[b"host"] for row in first.members().values()] == [b"db1", b"db2", b"db3"]


@pytest.mark.netns
def test_one_name_for_all_nodes_is_refused(tmp_path):
    with private_hosts_file(tmp_path / "hosts"), Cluster(size=0) as cluster:
        nodes = cluster.create_peers(2)
        (tmp_path / "hosts").write_text("".join(f"{node.host} larder\n" for node in nodes))
        nodes[0].ports["cluster"], nodes[0].env["LARDER_CLUSTER_PEERS"] = 7379, "larder"
        nodes[0].env["RESOLV_MULTI"] = "on"
        nodes[0].spawn()
        assert nodes[0].wait() == 2 and "must list each node" in nodes[0].log()
