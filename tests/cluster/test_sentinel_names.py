"""The master names that Sentinel clients find."""

from redis.sentinel import Sentinel

from tests.harness import wait_until
from tests.harness.waiting import WAIT_SECONDS


def test_sentinel_lists_the_configured_master_names(start_cluster):
    node = start_cluster(size=1).leader()
    sentinel = Sentinel([(node.host, node.port)], socket_timeout=WAIT_SECONDS)

    def names():
        return [master[1] for master in node.call("SENTINEL", "MASTERS")]

    assert wait_until(names) == [b"larder", b"mymaster"]
    assert sentinel.master_for("mymaster").set("key", "x") is True
    assert node.call("CONFIG", "SET", "sentinel-master-names", "orders cache") == b"OK"
    assert "one or more names" in str(node.call("CONFIG", "SET", "sentinel-master-names", ""))
    assert names() == [b"orders", b"cache"]
    assert sentinel.discover_master("cache") == (node.host, node.port)
