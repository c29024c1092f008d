"""The cluster secret changes node by node."""

import pytest

from tests.harness import run_larder, wait_until
from tests.harness.cluster import PEERS_SECRET
from tests.harness.health import doctor

pytestmark = pytest.mark.long


@pytest.mark.elections
def test_two_rolling_restarts_replace_the_secret(start_cluster, start_server):
    cluster = start_cluster(size=2, peers=True)
    for previous in (PEERS_SECRET, ""):
        for node in cluster.nodes:
            node.flags = ["--cluster-secret", "the-new-secret"]
            node.env["LARDER_CLUSTER_PREVIOUS_SECRET"] = previous
            node.restart()
            # Two voters commit only if each can connect to the other.
            wait_until(lambda node=node: node.call("SET", "key", "x") == b"OK", "a write is committed")
    first = cluster.nodes[0]
    assert "--cluster-secret the-new-secret" in first.cli("add").stdout
    join = f"--join {first.host}:{first.cluster_port} --cluster-secret {PEERS_SECRET}"
    refused = run_larder(*start_server(join, ports=["cluster"], start=False).command()[1:])
    assert refused.returncode != 0 and "different cluster secret" in refused.stderr, refused

    first.flags = ["--cluster-secret", "a-mistyped-secret"]
    assert first.stop() == 0
    first.start()
    for node in cluster.nodes:
        wait_until(lambda node=node: "has a different cluster secret" in doctor(node).stdout, "the cause is named")
        assert "rescue" not in doctor(node).stdout
