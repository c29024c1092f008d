"""Negotiated features: a cluster that is not upgraded yet, and its upgrade."""

import struct
from collections.abc import Callable

from tests.harness.cluster import Cluster, Node, StartCluster
from tests.harness.server import Server
from tests.harness.waiting import wait_until

# Bits in the low byte of a feature word. With FURTHER, the high byte is the count of the features after number 16.
SHARDS, FURTHER, BLOB_PLACEMENT, CATALOG, RESERVED = 8, 16, 32, 64, 128
FURTHER_BEFORE_FAILOVER = 8
NAMES = [
    b"shards",
    b"blob-placement",
    b"catalog",
    b"peer-identity",
    b"clock-exchange",
    b"framed-forwarding",
    b"replica-digests",
    b"amqp-extensions",
    b"amqp-storage",
    b"amqp-vhosts",
    b"shared-bodies",
    b"pages",
    b"batching",
    b"messages",
    b"transactions",
    b"json-bloom",
    b"large-values",
    b"key-files",
    b"receipts",
    b"failover",
    b"wide-transactions",
    b"redis-8",
    b"amqp-permissions",
    b"blob-versions",
    b"user-policies",
    b"service-accounts",
    b"fences",
    b"search",
]


def with_checksum(data: bytes) -> bytes:
    """Appends the CRC-32C."""
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return data + struct.pack("<I", crc ^ 0xFFFFFFFF)


def has_accepted(server: Server) -> bool:
    return bool((server.dir / "MANIFEST").read_bytes()[14] & CATALOG)


def clear_features(server: Server) -> None:
    """Turns a directory that has never seen an upgrade command into one of release 2f690ea."""
    manifest = bytearray((server.dir / "MANIFEST").read_bytes()[:-4])
    manifest[14] &= ~(SHARDS | FURTHER | BLOB_PLACEMENT | CATALOG)
    manifest[15] = 0
    (server.dir / "MANIFEST").write_bytes(with_checksum(bytes(manifest)))
    (server.dir / "FEATURES").unlink(missing_ok=True)
    (server.dir / "CATALOG").unlink(missing_ok=True)


def clear_failover(server: Server) -> None:
    """Leaves a member's directory that has never seen an upgrade command with the features before `failover`."""
    for name, offset in (("MANIFEST", 15), ("FEATURES", 17)):
        content = bytearray((server.dir / name).read_bytes()[:-4])
        content[offset] = FURTHER_BEFORE_FAILOVER
        (server.dir / name).write_bytes(with_checksum(bytes(content)))


def start_forwarding_cluster(start_cluster: StartCluster, *flags: object, size: int = 3, **options: object) -> Cluster:
    """Starts a cluster whose followers forward connections, because it lacks the features from `failover` on."""
    cluster = _start_cleared(clear_failover, start_cluster(*flags, size=1, **options), size)
    cluster.term()
    return cluster


def start_pending_cluster(start_cluster: StartCluster, size: int, **options: object) -> Cluster:
    """Starts a cluster that is not upgraded yet."""
    return _start_cleared(clear_features, start_cluster(size=1, **options), size)


def _start_cleared(clear: Callable[[Server], None], cluster: Cluster, size: int) -> Cluster:
    first = cluster.nodes[0]
    first.stop()
    clear(first)
    first.start()
    cluster.wait_until_serving()
    for _ in range(size - 1):
        cluster.add()
    return cluster


def features(server: Server) -> dict[bytes, list[bytes]]:
    reply = server.call("CLUSTER", "FEATURES")
    return dict(zip(reply[::2], reply[1::2], strict=True))


def is_upgraded(server: Server) -> bool:
    return features(server) == {b"enabled": NAMES, b"pending": [], b"blockers": []} and has_accepted(server)


def wait_until_upgraded(*nodes: Node) -> None:
    wait_until(lambda: all(map(is_upgraded, nodes)), "the nodes have enabled the features", ignore=(OSError, TypeError))


def upgrade(node: Node) -> None:
    """Retries, because a busy machine can cause an election."""
    wait_until(lambda: node.cli("upgrade").returncode == 0, "the upgrade succeeds")
