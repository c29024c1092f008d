"""A cluster of an earlier release, with more keys than fit in memory, is upgraded node by node."""

import pytest

from tests.crash import key_rounds
from tests.harness import LARDER, wait_until
from tests.harness.features import upgrade, wait_until_upgraded
from tests.harness.releases import OLD, RELEASE_360AD26, needs_360ad26, needs_old_release
from tests.harness.replicated_values import check_none_replaced

pytestmark = pytest.mark.long

# The keys alone would take twice the limit.
COUNT = 45_000
FLAGS = "--maxmemory 1mb --partitions 4"


def wait_until_cold(node):
    wait_until(lambda: int(node.info("memory")["larder_cold_keys"]) > COUNT * 0.7, f"node {node.number} has cold keys")


def check_as_leader(cluster, node):
    """Only the leader reads its own key files for a client."""
    cluster.make_leader(node)
    cluster.term()
    key_rounds.check(node, COUNT)
    wait_until_cold(node)


@pytest.mark.parametrize(
    "old",
    [
        pytest.param(OLD, id="5a57bc0", marks=needs_old_release),
        pytest.param(RELEASE_360AD26, id="360ad26", marks=needs_360ad26),
    ],
)
def test_cold_keys_are_read_and_changed_at_each_step(start_cluster, old):
    cluster = start_cluster(FLAGS, program=old)
    first, second, last = cluster.nodes
    key_rounds.write(first, range(COUNT), is_changed=False)
    key_rounds.write(first, range(0, COUNT, 10), is_changed=True)
    for node in cluster.nodes:
        wait_until_cold(node)

    for step, node in enumerate([second, last, first]):
        # The node misses changes of keys that are in its key files, and another leader reverts them.
        changed = range(10 * step, COUNT, 30)
        (node.kill if node is last else node.stop)()
        key_rounds.write(cluster.leader(), changed, is_changed=False)
        node.program = LARDER
        node.start()
        cluster.make_leader(node)
        assert node.call("GET", f"key:{changed[-1]:012}") == key_rounds.value(changed[-1], is_changed=False)
        key_rounds.write(node, changed, is_changed=True)
        check_as_leader(cluster, node)
        if node is not first:
            check_as_leader(cluster, first)

    upgrade(first)
    wait_until_upgraded(*cluster.nodes)
    for node in cluster.nodes:
        node.restart()
        check_as_leader(cluster, node)
    assert (verified := first.cli("verify")).returncode == 0, verified
    check_none_replaced(cluster)
