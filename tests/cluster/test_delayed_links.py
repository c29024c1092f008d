"""Subscribers stay connected through a planned change of leader, also if the links between the nodes have a delay."""

import contextlib
import threading
import time

import pytest

from tests.harness import Background, Closed, wait_until
from tests.harness.delay import DelayedCluster

pytestmark = pytest.mark.long

DELAY_SECONDS = 0.03


@pytest.mark.parametrize("change", ["failover", "stop"])
def test_a_node_that_was_slow_once_keeps_its_subscribers_under_steady_publishing(change):
    with DelayedCluster() as cluster:
        leader, slow = cluster.leader(), cluster.follower()
        subscriber, acknowledged, is_over = slow.connect(), [], threading.Event()
        assert subscriber.call("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
        cluster.delay_s = DELAY_SECONDS

        def publish():
            with leader.connect() as publisher, contextlib.suppress(Closed):
                while not is_over.is_set() and isinstance(publisher.call("PUBLISH", "news", len(acknowledged)), int):
                    acknowledged.append(b"%d" % len(acknowledged))
                    time.sleep(DELAY_SECONDS / 10)

        slow.pause()
        publishing = Background(publish)
        wait_until(lambda: acknowledged, "the publisher no longer waits for the node")
        slow.resume()
        received = [subscriber.read()[2] for _ in range(len(acknowledged) + 20)]
        if change == "failover":
            assert leader.call("CLUSTER", "FAILOVER") == b"OK"
        else:
            assert leader.stop() == 0
        is_over.set()
        publishing.result()
        assert cluster.leader() is not leader
        assert cluster.leader().call("PUBLISH", "news", "last") == 1
        received += iter(lambda: subscriber.read()[2], b"last")
        # The message of a publisher that was disconnected may have arrived, too.
        assert received in (acknowledged, [*acknowledged, b"%d" % len(acknowledged)])
