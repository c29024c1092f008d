"""The cluster harness and the option --deny-writes do what other tests rely on."""

import select

import pytest

from tests.harness import Cluster, Connection, encode
from tests.harness.server import DENY_WRITES


@pytest.mark.long
def test_deny_writes_applies_to_servers_and_clusters(monkeypatch, start_server, start_cluster):
    monkeypatch.setenv(DENY_WRITES, "1")
    for server in (start_server(), start_server(password="secret"), *start_cluster().nodes):
        assert str(server.call("SET", "key", "value")).startswith("NOPERM")
        assert server.call("GET", "key") is None


@pytest.mark.long
@pytest.mark.elections
def test_a_cluster_with_a_password_replaces_its_leader(start_cluster):
    cluster = start_cluster(password="secret")
    lost = cluster.leader()
    assert lost.cli("status").returncode == 0
    lost.kill()
    cluster.term()
    cluster.add()
    cluster.remove(lost)
    assert len(cluster.leader().members()) == 3


@pytest.mark.long
def test_a_stable_leader_outlasts_a_pause(cluster):
    term, leader = cluster.term(), cluster.leader()
    follower = cluster.follower()
    leader.pause()
    # With the default timeout, an election begins within two seconds.
    with follower.connect() as client:
        client.send(encode("SET", "key", "x"))
        assert select.select([client.socket], [], [], 3)[0] == []
        leader.resume()
        assert client.read() == b"OK"
    assert cluster.term() == term
    cluster.allow_elections()
    assert {node.call("CONFIG", "GET", "cluster-election-timeout")[1] for node in cluster.nodes} == {b"1000"}


@pytest.mark.long
@pytest.mark.elections
def test_the_marker_elections_restores_the_default_timeout(cluster):
    assert {node.call("CONFIG", "GET", "cluster-election-timeout")[1] for node in cluster.nodes} == {b"1000"}


@pytest.mark.long
def test_a_restarted_follower_knows_its_leader(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    for kill in (False, True, True):
        follower.restart(kill=kill)
        assert follower.call("ROLE")[2] == leader.port


@pytest.mark.long
@pytest.mark.netns
def test_unplug_disconnects_a_node_until_heal():
    with Cluster(size=1, elections=True) as cluster:
        (node,) = cluster.nodes
        cluster.unplug(node)
        with pytest.raises(OSError):
            Connection(node.port, node.host, timeout=1)
        cluster.heal()
        cluster.wait_until_serving()
