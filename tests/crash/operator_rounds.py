"""Does to a cluster what operators, containers and disks do, while clients write to it.

Three nodes run with `--cluster-peers`. In each round, one node is wiped, restored from an old copy (a follower, under
a live leader), moved to another address, cloned, damaged by a flipped bit, or has its clock jump by a day. After each
round:

- the cluster must have returned to three voters without a command;
- every node must have every acknowledged append, once and in order, and a key with a one-hour TTL;
- every acknowledged blob must be readable, and have a file on every node.

`--plant` is the negative control: it deletes an acknowledged element, and fails unless that is reported.
"""

import argparse
import collections
import http.client
import itertools
import random
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from tests.harness import Background, Cluster, Node, Refused, wait_until
from tests.harness.clock import DAY, Clock
from tests.harness.faults import copy_directory, flip_random_bit, move, restore_directory, wipe
from tests.harness.modules import argument_parser

WRITER_COUNT = 3
# Acknowledged appends before each fault, and again after it.
WRITES_MIN = 50
BLOB_BYTES = 100_000
CONNECTION_ERRORS = (OSError, EOFError, http.client.HTTPException)


def blob_content(name: str) -> bytes:
    return random.Random(name).randbytes(BLOB_BYTES)


class Clients:
    """Threads that append to lists and upload blobs at random nodes, and remember what was acknowledged."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.appended: list[list[int]] = [[] for _ in range(WRITER_COUNT)]
        self.uploaded: list[str] = []
        self._is_over = threading.Event()
        self._threads = [Background(self._append, writer) for writer in range(WRITER_COUNT)]
        self._threads.append(Background(self._upload))

    def _append(self, writer: int) -> None:
        numbers = itertools.count()
        while not self._is_over.wait(0.02):
            try:
                with random.choice(self.nodes).connect() as connection:
                    for number in itertools.islice(numbers, 10):
                        reply = connection.call("RPUSH", f"list:{writer}", number)
                        if isinstance(reply, Refused):
                            assert str(reply).startswith("CLUSTERDOWN"), reply
                            break
                        self.appended[writer].append(number)
            except CONNECTION_ERRORS:
                pass

    def _upload(self) -> None:
        for name in map(str, itertools.count()):
            if self._is_over.wait(0.5):
                return
            client = random.choice(self.nodes).http()
            try:
                if client.request("PUT", f"/v1/blobs/files/{name}", blob_content(name)).status == 204:
                    self.uploaded.append(name)
            except CONNECTION_ERRORS:
                pass
            finally:
                client.close()

    def count(self) -> int:
        """Returns the number of acknowledged appends. Raises the exception of a thread that has failed."""
        for thread in self._threads:
            thread.done()
        return sum(map(len, self.appended))

    def wait_for_writes(self) -> None:
        wanted = self.count() + WRITES_MIN
        wait_until(lambda: self.count() >= wanted, f"{WRITES_MIN} writes are acknowledged")

    def stop(self) -> None:
        self._is_over.set()


class Operator:
    """The faults. Each returns when the cluster has begun to recover from it."""

    def __init__(self, cluster: Cluster, clients: Clients, dice: random.Random, clocks: dict[Node, Clock]) -> None:
        self.cluster, self.clients, self.dice, self.clocks = cluster, clients, dice, clocks
        self.faults: dict[str, Callable[[Node], str | None]] = {
            "wipe": self.wipe,
            "restore": self.restore,
            "move": self.move,
            "clone": self.clone,
            "flip": self.flip,
            "clock": self.jump_clock,
        }

    def wipe(self, node: Node) -> None:
        node.kill()
        wipe(node)
        node.spawn()

    def _copy(self, node: Node, name: str) -> Path:
        return copy_directory(node, node.home / name)

    def restore(self, node: Node) -> str:
        """Uses a copy from this round, or the first one that was made of this node."""
        node = self.cluster.follower() if node is self.cluster.leader() else node
        name = self.dice.choice(["recent", "oldest"])
        copy = node.home / name
        if name == "recent" or not copy.exists():
            self._copy(node, name)
        self.clients.wait_for_writes()
        node.kill()
        restore_directory(node, copy)
        node.spawn()
        return f"{name} copy of node {node.number}"

    def move(self, node: Node) -> None:
        node.kill()
        move(self.cluster, node, f"127.0.0.{self.dice.randrange(2, 250)}")
        node.spawn()

    def clone(self, node: Node) -> None:
        clone = self.cluster.create_node(*node.flags)
        clone.env = {"LARDER_CLUSTER_PEERS": node.env["LARDER_CLUSTER_PEERS"]}
        restore_directory(clone, self._copy(node, "recent"))
        clone.spawn()
        assert clone.wait() == 2, f"the clone was not refused:\n{clone.log_tail()}"
        self.cluster.discard(clone)

    def flip(self, node: Node) -> str:
        node.kill()
        path = flip_random_bit(node, self.dice)
        node.spawn()
        return path.name

    def jump_clock(self, node: Node) -> str:
        days = self.dice.choice([1, -1])
        self.clocks[node].shift(days * DAY)
        key = f"lock:{self.dice.random()}"
        wait_until(lambda: node.call("SET", key, "x", "PX", 500) == b"OK", "a lock is set", ignore=CONNECTION_ERRORS)
        time.sleep(self.dice.uniform(0, 3))
        self.clocks[node].shift(0)
        wait_until(lambda: node.call("EXISTS", key) == 0, "the lock expires", ignore=CONNECTION_ERRORS)
        return f"{days:+} day"


def check(cluster: Cluster, clients: Clients, first_blob: int) -> None:
    """Checks every node's own copy of the data, and the blobs from `first_blob` on."""
    appended, uploaded = [list(numbers) for numbers in clients.appended], list(clients.uploaded)
    marker = str(time.monotonic()).encode()
    wait_until(lambda: cluster.nodes[0].call("SET", "marker", marker) == b"OK", "a write", ignore=CONNECTION_ERRORS)

    def read_all(node: Node) -> list[object] | None:
        reads = [["GET", "marker"], ["EXISTS", "one hour"]]
        reads += [["LRANGE", f"list:{writer}", 0, -1] for writer in range(WRITER_COUNT)]
        with node.connect() as connection:
            replies = connection.pipeline([["LEVEL", "ONE", *read] for read in reads])
        return replies[1:] if replies[0] == marker and not any(isinstance(one, Refused) for one in replies) else None

    for node in cluster.nodes:
        has_key, *lists = wait_until(lambda node=node: read_all(node), "it is up to date", ignore=CONNECTION_ERRORS)
        assert has_key, f"node {node.number}: a key with a one-hour TTL has expired"
        for acknowledged, elements in zip(appended, lists, strict=True):
            stored, wanted = [int(element) for element in elements], set(acknowledged)
            assert len(set(stored)) == len(stored), f"node {node.number} has an element twice"
            lost = sorted(wanted.difference(stored))
            assert not lost, f"node {node.number} has lost {len(lost)} acknowledged writes, such as {lost[0]}"
            assert [number for number in stored if number in wanted] == acknowledged, "the order has changed"
        starts = {blob_content(name)[:16] for name in uploaded}
        wait_until(lambda node=node, starts=starts: starts <= file_starts(node), "it has all blobs", ignore=OSError)
    for name in uploaded[first_blob:]:
        wait_until(
            lambda name=name: (
                cluster.nodes[0].http().request("GET", f"/v1/blobs/files/{name}").body == blob_content(name)
            ),
            f"blob {name} is readable",
            ignore=CONNECTION_ERRORS,
        )


def file_starts(node: Node) -> set[bytes]:
    starts = set()
    for path in node.blob_files():
        with path.open("rb") as file:
            starts.add(file.read(16))
    return starts


def run(options: argparse.Namespace) -> None:
    dice, counts = random.Random(options.seed), collections.Counter[str]()
    with Cluster("--segment-bytes 1mb", size=0, elections=True) as cluster:
        clocks = {node: Clock(node) for node in cluster.create_peers(3)}
        for node in cluster.nodes:
            node.spawn()
        cluster.wait_until_whole()

        def call(*command: object) -> None:
            def is_done() -> bool:
                reply = cluster.nodes[0].call(*command)
                assert not str(reply).startswith("NOPERM"), reply
                return not str(reply).startswith("CLUSTERDOWN")

            wait_until(is_done, f"{command[0]} runs", ignore=CONNECTION_ERRORS)

        call("BLOB", "CREATE", "files")
        clients = Clients(list(cluster.nodes))
        operator = Operator(cluster, clients, dice, clocks)
        names = options.only.split(",") if options.only else list(operator.faults)
        try:
            for number, name in zip(range(options.rounds), itertools.cycle(names)):
                call("SET", "one hour", "x", "EX", 3600)
                clients.wait_for_writes()
                node, first_blob, begun = dice.choice(cluster.nodes), len(clients.uploaded), time.monotonic()
                role = "leader" if node is cluster.leader() else "follower"
                print(f"round {number}: {name}, node {node.number}, the {role}", end="", flush=True)
                detail = operator.faults[name](node)
                cluster.wait_until_whole()
                seconds = time.monotonic() - begun
                clients.wait_for_writes()
                if options.plant:
                    call("LREM", "list:0", 0, wait_until(lambda: clients.appended[0][1:], "two appends")[0])
                check(cluster, clients, first_blob)
                cluster.wait_until_whole()
                counts[name] += 1
                print(f"{f' ({detail})' if detail else ''}: three voters after {seconds:.1f} s")
            check(cluster, clients, 0)
        finally:
            clients.stop()
        kinds = ", ".join(f"{count} {name}" for name, count in counts.items())
        print(
            f"{options.rounds} rounds ({kinds}): {clients.count()} writes and {len(clients.uploaded)} blobs, none lost"
        )


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--only", default="", help="only these faults, separated by commas")
    parser.add_argument("--plant", action="store_true", help="see whether a planted loss is noticed")
    options = parser.parse_args()
    print(f"seed {options.seed}")
    random.seed(options.seed)
    try:
        run(options)
    except AssertionError as error:
        if not (options.plant and "has lost 1 acknowledged writes" in str(error)):
            raise
        print(f"\nreported: {error}")
        return 0
    return int(options.plant)


if __name__ == "__main__":
    sys.exit(main())
