"""What operators and disks do to the data directory and the address of a stopped node."""

import random
import shutil
from pathlib import Path

from tests.harness.cluster import Cluster, Node
from tests.harness.files import contents, copy_tree
from tests.harness.ports import free_port

SEGMENT_HEADER_BYTES = 64


def wipe(node: Node) -> None:
    """Empties the data directory."""
    shutil.rmtree(node.dir)
    node.dir.mkdir()


def copy_directory(node: Node, target: Path) -> Path:
    """Copies the data directory as a snapshot of the volume would. A running node is suspended meanwhile."""
    node.pause()
    try:
        # The process may finish one more system call after SIGSTOP was sent.
        return copy_tree(node.dir, target)
    finally:
        node.resume()


def restore_directory(node: Node, copy: Path) -> None:
    """Replaces the data directory with a copy."""
    shutil.rmtree(node.dir)
    shutil.copytree(copy, node.dir)


def flip_bit(path: Path, offset: int) -> None:
    """Flips one bit in place, so that a running server reads the damage."""
    with path.open("r+b") as file:
        file.seek(offset)
        byte = file.read(1)[0]
        file.seek(offset)
        file.write(bytes([byte ^ 0x10]))


def flip_bit_in(node: Node, needle: bytes) -> None:
    """Damages the last record of the journal that contains `needle`."""
    for segment, content in reversed(contents(node.dir, "journal/*.seg").items()):
        if (offset := content.rfind(needle)) >= 0:
            return flip_bit(segment, offset)
    raise AssertionError(f"the journal does not contain {needle!r}")


def flip_random_bit(node: Node, dice: random.Random) -> Path:
    """Damages one of the files that every start reads. Returns it."""
    small = [node.dir / name for name in ("MANIFEST", "MEMBERS", "VOTE", "FEATURES")]
    segment = max(
        path for path in (node.dir / "journal").glob("*.seg") if path.read_bytes()[SEGMENT_HEADER_BYTES:].strip(b"\0")
    )
    path = dice.choice(dice.choice([small, sorted((node.dir / "checkpoints").glob("*.ckpt")), [segment]]))
    flip_bit(path, dice.randrange(len(path.read_bytes().rstrip(b"\0"))))
    return path


def move(cluster: Cluster, node: Node, host: str) -> None:
    """Gives a node another host and cluster port, and updates `cluster-peers` where it is used."""
    node.host, node.ports["cluster"] = host, free_port()
    if "LARDER_CLUSTER_PEERS" in node.env:
        cluster.list_peers()
