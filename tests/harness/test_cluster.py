"""The cluster harness and the option --deny-writes do what other tests rely on."""

import pytest

from tests.harness import Cluster, Connection
from tests.harness.server import DENY_WRITES


def test_deny_writes_applies_to_servers_and_clusters(monkeypatch, start_server, start_cluster):
    monkeypatch.setenv(DENY_WRITES, "1")
    for server in (start_server(), start_server(password="secret"), *start_cluster().nodes):
        assert str(server.call("SET", "key", "value")).startswith("NOPERM")
        assert server.call("GET", "key") is None


def test_a_cluster_with_a_password_replaces_its_leader(start_cluster):
    cluster = start_cluster(password="secret")
    lost = cluster.leader()
    assert lost.cli("status").returncode == 0
    lost.kill()
    cluster.term()
    cluster.add()
    cluster.remove(lost)
    assert len(cluster.leader().members()) == 3


@pytest.mark.netns
def test_unplug_disconnects_a_node_until_heal():
    with Cluster(size=1) as cluster:
        (node,) = cluster.nodes
        cluster.unplug(node)
        with pytest.raises(OSError):
            Connection(node.port, node.host, timeout=1)
        cluster.heal()
        cluster.wait_until_serving()
