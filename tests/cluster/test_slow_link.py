"""A follower behind a slow link receives each entry about once."""

import os

import pytest

from tests.harness import wait_until
from tests.harness.throttle import Throttle

pytestmark = pytest.mark.long

BYTES_PER_SECOND = 4 << 20
WRITTEN_BYTES = 6 << 20
OVERHEAD_MAX = 1.3
# The follower listens on 127.0.0.1, but tells the other nodes this address.
LINK_HOST = "127.0.0.2"


@pytest.fixture
def cluster(start_cluster):
    return start_cluster(size=2)


@pytest.fixture
def slow(cluster):
    """A third member, and the link through which the others reach it."""
    first = cluster.nodes[0]
    secret = (first.dir / "CLUSTER-SECRET").read_text().strip()
    node = cluster.create_node(
        f"--join {first.host}:{first.cluster_port} --cluster-secret {secret} --cluster-host {LINK_HOST}"
    )
    with Throttle((LINK_HOST, node.cluster_port), (node.host, node.cluster_port), BYTES_PER_SECOND) as link:
        node.start()
        cluster.wait_until_joined(node)
        cluster.prevent_elections()
        yield node, link


@pytest.mark.parametrize(("value_count", "is_paused"), [(1, False), (24, False), (2, True)])
@pytest.mark.elections
def test_a_follower_receives_little_more_than_was_written(cluster, slow, value_count, is_paused):
    node, link = slow
    if cluster.leader() is node:
        node.call("CLUSTER", "FAILOVER")
    leader, member = cluster.leader(), cluster.member_id(node)
    connection = leader.connect()
    assert connection.call("SET", "before", "x") == b"OK"
    assert connection.call("WAIT", 2, 0) == 2
    bytes_before, connections_before = link.forwarded_bytes, link.connection_count
    try:
        if is_paused:
            node.pause()
        for number in range(value_count):
            assert connection.call("SET", f"large:{number}", os.urandom(WRITTEN_BYTES // value_count)) == b"OK"
        if is_paused:
            wait_until(lambda: leader.members()[member][b"state"] != b"ALIVE", "the leader misses the follower")
            wait_until(lambda: link.connection_count > connections_before, "the leader reconnects")
    finally:
        node.resume()
    assert connection.call("WAIT", 2, 0) == 2
    # This entry follows any repeated ones on the link.
    assert connection.call("SET", "after", "x") == b"OK"
    assert connection.call("WAIT", 2, 0) == 2
    assert 1 <= (link.forwarded_bytes - bytes_before) / WRITTEN_BYTES <= OVERHEAD_MAX
