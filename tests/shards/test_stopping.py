"""A node that is asked to stop leaves no shard without a leader."""

import signal

import pytest

from tests.harness import wait_until
from tests.harness.resp import encode
from tests.harness.shards import key_in, shards_of, spread, stabilize

pytestmark = pytest.mark.long


@pytest.mark.elections
def test_a_stopping_node_is_given_no_leadership(start_cluster):
    cluster = start_cluster("--segment-bytes 1mb")
    spread(cluster, 0, 8)
    stabilize(cluster)
    stopping, survivor = cluster.follower(), cluster.leader()
    member = cluster.member_id(stopping)
    assert survivor.call("SET", "large", "x" * (1 << 20)) == b"OK"
    with stopping.connect() as slow:
        # A client that reads no replies delays the exit, which gives the controller time to balance the leaders.
        slow.send(encode("GET", "large") * 50)
        slow.socket.recv(1)
        stopping.process.send_signal(signal.SIGTERM)
        assert stopping.wait() == 0
    assert "this node is now the leader" not in stopping.log().split("stopping on SIGTERM")[1]

    def is_led_by_others():
        return all(shard["leader"] not in (member, None) for shard in shards_of(survivor, 0))

    wait_until(is_led_by_others, "the other nodes lead all shards")
    with survivor.connect() as client:
        assert client.pipeline([("INCR", key_in(shard)) for shard in shards_of(survivor, 0)]) == [1] * 8
