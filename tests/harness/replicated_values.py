"""Values of every form in a cluster, most of them on disk, and how to read each from one member's own copy."""

import dataclasses
import functools
import uuid
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from tests.harness.cluster import Cluster, Node
from tests.harness.damage import CONNECTION_ERRORS, content, damage
from tests.harness.resp import Refused
from tests.harness.shards import node_of, shards_of
from tests.harness.waiting import wait_until

PAGED = ("hash", "set", "zset", "list", "stream", "bitmap")
STRING_BYTES, ELEMENT_BYTES = 8000, 1000
# Each element begins in a block of its own, so that its marker is not split.
BITMAP_STRIDE = 1024
Command = tuple[object, ...]


@dataclasses.dataclass
class Item:
    """A string, the field of a small hash, or an element of a large collection."""

    db: int
    kind: str
    number: int
    version: int = 0

    @property
    def key(self) -> str:
        return self.kind if self.kind in PAGED else f"{self.kind}:{self.number}"

    @property
    def name(self) -> str:
        return f"{self.db}:{self.kind}:{self.number}"

    @property
    def value(self) -> bytes:
        return content(self.name, ELEMENT_BYTES if self.kind in PAGED else STRING_BYTES)

    def add(self) -> Command:
        """Returns the command that writes it."""
        commands: dict[str, Command] = {
            "string": ("SET", self.key, self.value, "EX", 100_000),
            "small": ("HSET", self.key, self.number, self.value),
            "hash": ("HSET", self.key, self.number, self.value),
            "set": ("SADD", self.key, self.value),
            "zset": ("ZADD", self.key, self.number, self.value),
            "list": ("RPUSH", self.key, self.value),
            "stream": ("XADD", self.key, f"1-{self.number}", "field", self.value),
            "bitmap": ("SETRANGE", self.key, self.number * BITMAP_STRIDE, self.value),
        }
        return commands[self.kind]

    def change(self) -> Command:
        """Returns a command that changes a string, a hash or a list in place. It may be repeated."""
        self.version += 1
        commands: dict[str, Command] = {
            "string": ("SETRANGE", self.key, STRING_BYTES, self._suffix()),
            "list": ("LSET", self.key, self.number, self.value + self._suffix()),
            "bitmap": ("SETRANGE", self.key, self.number * BITMAP_STRIDE + ELEMENT_BYTES, self._suffix()),
        }
        return commands.get(self.kind, ("HSET", self.key, self.number, self.value + self._suffix()))

    def _suffix(self) -> bytes:
        return b"%04d" % self.version if self.version else b""

    def reads(self) -> list[tuple[Command, Any]]:
        """Returns commands that need each of its records, with their replies."""
        value, stream_id = self.value + self._suffix(), b"1-%d" % self.number
        offset = self.number * BITMAP_STRIDE
        reads: dict[str, list[tuple[Command, Any]]] = {
            "string": [(("GET", self.key), value)],
            "set": [(("SISMEMBER", self.key, value), 1)],
            "zset": [
                (("ZSCORE", self.key, value), b"%d" % self.number),
                (("ZRANGE", self.key, self.number, self.number, "BYSCORE"), [value]),
            ],
            "list": [(("LINDEX", self.key, self.number), value)],
            "stream": [(("XRANGE", self.key, stream_id, stream_id), [[stream_id, [b"field", value]]])],
            "bitmap": [(("GETRANGE", self.key, offset, offset + len(value) - 1), value)],
        }
        return reads.get(self.kind, [(("HGET", self.key, self.number), value)])


def call_in(node: Node, db: int, commands: Iterable[Command]) -> list[Any]:
    """Runs commands in a database, and returns their replies."""
    with node.connect() as client:
        return client.pipeline([("SELECT", db), *commands])[1:]


def write_to_all(node: Node, db: int, commands: Iterable[Command] = ()) -> None:
    """Runs commands that may be repeated, and waits until every member has stored them."""
    commands = [*commands, ("LEVEL", "ALL", "SET", "written", 1)]

    def is_written() -> bool:
        replies = call_in(node, db, commands)
        errors = [str(reply) for reply in replies if isinstance(reply, Refused)]
        assert all(error.startswith("NOREPLICAS") for error in errors), errors
        return bool(replies[-1] == b"OK")

    wait_until(is_written, "all members have the writes", ignore=CONNECTION_ERRORS)


def write_and_apply(cluster: Cluster, leader: Node, db: int, commands: Iterable[Command]) -> None:
    """As `write_to_all`, and waits until every member has applied the commands."""
    token = uuid.uuid4().hex.encode()
    write_to_all(leader, db, [*commands, ("SET", "applied", token)])

    def has_applied(node: Node) -> bool:
        return call_in(node, db, [("LEVEL", "ONE", "GET", "applied")]) == [token]

    for node in cluster.nodes:
        wait_until(functools.partial(has_applied, node), "the writes are applied", ignore=CONNECTION_ERRORS)


def load(cluster: Cluster, db: int, count: int = 200) -> list[Item]:
    """Writes `count` items of each kind. The cluster must hold no elections meanwhile."""
    items = [Item(db, kind, number) for kind in (*PAGED, "small", "string") for number in range(count)]
    for first in range(0, len(items), 100):
        replies = call_in(cluster.nodes[0], db, (item.add() for item in items[first : first + 100]))
        assert not any(isinstance(reply, Refused) for reply in replies), replies
    write_and_apply(cluster, cluster.nodes[0], db, [])
    return items


def check(node: Node, items: Iterable[Item]) -> None:
    """Reads the items from the node's own copy. Waits for a node that is behind, but no read may fail."""
    items = list(items)

    def is_equal(db: int) -> bool:
        reads = [read for item in items if item.db == db for read in item.reads()]
        replies = call_in(node, db, (("LEVEL", "ONE", *command) for command, _ in reads))
        assert not any(isinstance(reply, Refused) for reply in replies), replies
        return replies == [expected for _, expected in reads]

    for db in {item.db for item in items}:
        wait_until(functools.partial(is_equal, db), f"node {node.number} has the values", ignore=CONNECTION_ERRORS)


def stall(leader: Node, followers: list[Node], db: int = 0) -> Item:
    """Has followers apply a change to a damaged value whose old version no other member has. Returns the value."""
    item = Item(db, "small", 0)

    def is_spilled(node: Node) -> bool:
        return bool(call_in(node, db, [("LEVEL", "ONE", "MEMORY", "USAGE", item.key)])[0] < STRING_BYTES)

    assert call_in(leader, db, [item.add()]) == [1]
    for node in followers:
        check(node, [item])
        # Only these checkpoints have the value, so no load can do without its record.
        assert node.call("SAVE") == b"OK"
        assert node.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
        wait_until(functools.partial(is_spilled, node), "the value leaves memory")
        assert damage(directory_of(node, db), [item.name])
    assert call_in(leader, db, [item.change()]) == [0]
    return item


def directory_of(node: Node, db: int) -> Path:
    """Returns the directory of the node's replica of database 0, or of the only detached database."""
    (directory,) = node.dir.glob("shards/*") if db else [node.dir]
    return directory


def leader_of(cluster: Cluster, db: int) -> Node:
    """Returns the leader of database 0, or of a detached database."""
    if not db:
        return cluster.leader()
    return node_of(cluster, wait_until(lambda: shards_of(cluster.nodes[0], db)[0]["leader"], "the shard has a leader"))


def check_none_replaced(cluster: Cluster) -> None:
    """Checks that the first members are still the members of every shard."""
    for node in cluster.nodes:
        assert sorted(node.members()) == list(range(1, len(cluster.nodes) + 1))
        assert "be replaced" not in node.log() and "rejoins" not in node.log(), f"node {node.number} was replaced"
