"""Applies faults to a sharded cluster or a single node, under clients of every protocol. Needs root.

Each row starts its own servers, and checks:

1. No acknowledged write is lost.
2. While a minority is affected, the clients of the other nodes succeed again within 15 seconds.
3. If a client fails for 15 seconds, `larder doctor` at its node fails, and names the cause first. For a node that
   accepts no connection, another node must name it.
4. Within 30 seconds after the faults end, all clients succeed and no warning remains.
"""

import argparse
import contextlib
import json
import random
import resource
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.crash.fault_clients import BUCKET, CLIENTS, SPREAD_DB, TIMEOUT_S, Client
from tests.harness.cluster import Cluster, Node
from tests.harness.disk import Disk
from tests.harness.health import QUIET_DISK, doctor
from tests.harness.network import SUBNET, enter_namespace
from tests.harness.s3_proxy import S3Proxy
from tests.harness.s3_server import KEY, SECRET, RootKeyServer
from tests.harness.shards import spread
from tests.harness.waiting import wait_until

OUTAGE_S_MAX, RECOVERY_S_MAX = 15, 30
# A fault lasts this long after the first failure, so that a write which begins too late can time out.
HOLD_S = OUTAGE_S_MAX + TIMEOUT_S + 2
NO_REPORT, SYNC_FAILED, READ_FAILED = 1, 3, 8
ROLES = ("leader", "follower", "other")


class Scene:
    """The servers of one row, by their roles in shard 0."""

    def __init__(self, stack: contextlib.ExitStack, row: str) -> None:
        self.row, is_single = row, "@single" in row
        flags = f"--segment-bytes 1mb --blob-free-min 16mb --health-queue-wait 0 {QUIET_DISK}"
        if "silent-bucket" in row:
            bucket = stack.enter_context(RootKeyServer("--s3-buckets backups"))
            bucket.start()
            self.proxy = stack.enter_context(S3Proxy(bucket.s3_port, host=""))
            flags += f" --archive s3://backups/a --archive-interval 2 --backup-s3-access-key {KEY}"
            flags += f" --backup-s3-secret-key {SECRET} --backup-s3-endpoint http://{SUBNET}.254:{self.proxy.port}"
        size, ports = 0 if is_single else 3, ["s3", "amqp", "gearman"]
        self.cluster = stack.enter_context(
            Cluster(flags, size=size, disk_bytes=512 << 20, sync="always", ports=ports, elections=True)
        )
        if is_single:
            first = self.cluster.create_node("--cluster-port 0")
            first.start()
            self.nodes = {"single": first}
        else:
            spread(self.cluster, SPREAD_DB, 3)
            first = self.cluster.leader()
            self.nodes = dict(zip(ROLES, sorted(self.cluster.nodes, key=lambda node: node is not first), strict=True))
        wait_until(lambda: first.http().request("PUT", f"/v1/blobs/{BUCKET}").status < 300, "a bucket", ignore=OSError)

    def peer(self, node: Node) -> Node:
        """Returns the other end of a node's broken link."""
        nodes = list(self.nodes.values())
        return nodes[(nodes.index(node) + 1) % len(nodes)]


def disk_of(node: Node) -> Disk:
    """Returns the node's own file system."""
    assert node.disk, "disk faults need root"
    return node.disk


# A fault begins before its `yield`, and ends after it.
Apply = Callable[[Scene, Node], Iterator[None]]


def on_disk(begin: Callable[[Disk], None]) -> Apply:
    """Returns a fault that `Disk.repair` ends."""

    def apply(_: Scene, node: Node) -> Iterator[None]:
        begin(disk_of(node))
        yield
        disk_of(node).repair()

    return apply


def no_descriptors(_: Scene, node: Node) -> Iterator[None]:
    """The process keeps its descriptors, but gets no other."""
    limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    yield
    if node.process:
        resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)


def io_errors(_: Scene, node: Node) -> Iterator[None]:
    """Every read, write and sync fails. The first one decides the status with which the process stops."""
    disk_of(node).cut_power()
    yield
    assert (status := node.wait()) in (SYNC_FAILED, READ_FAILED), f"exit status {status}"
    disk_of(node).restore_power()


def frozen(_: Scene, node: Node) -> Iterator[None]:
    """The process does not run, but its connections stay open."""
    node.pause()
    yield
    node.resume()


def link_one_way(scene: Scene, node: Node) -> Iterator[None]:
    """The packets to one other node are lost."""
    assert scene.cluster.network
    scene.cluster.block(node, scene.peer(node))
    yield
    scene.cluster.network.heal()


def link_both_ways(scene: Scene, node: Node) -> Iterator[None]:
    """The packets to and from one other node are lost."""
    scene.cluster.block(scene.peer(node), node)
    yield from link_one_way(scene, node)


def silent_bucket(scene: Scene, node: Node) -> Iterator[None]:
    """The bucket of the archive accepts this node's requests, and never answers them."""
    scene.proxy.fault = lambda request: "silence" if request.client == node.host else None
    yield
    if "+" not in scene.row:
        wait_until(lambda: "archive-failing" in diagnose(node)[1], "the bucket is reported", timeout=OUTAGE_S_MAX)
    scene.proxy.fault = lambda _: None


@dataclass(frozen=True)
class Fault:
    """`causes` are the findings that name it. `scope` is what it breaks."""

    apply: Apply
    scope: str
    causes: tuple[str, ...]


# Two faults of one node begin in this order, and end in the opposite order.
FAULTS = {
    "full-disk": Fault(on_disk(Disk.fill), "disk", ("disk-full",)),
    "no-inodes": Fault(on_disk(Disk.use_all_inodes), "disk", ("disk-full",)),
    "no-descriptors": Fault(no_descriptors, "disk", ("descriptors-exhausted",)),
    "read-only": Fault(on_disk(Disk.lock_directories), "disk", ("disk-unwritable",)),
    "slow-disk": Fault(on_disk(Disk.slow_down), "disk", ("disk-slow",)),
    "io-errors": Fault(io_errors, "disk", ("member-down",)),
    "frozen": Fault(frozen, "process", ("member-down",)),
    "link-one-way": Fault(link_one_way, "link", ("link-broken",)),
    "link-both-ways": Fault(link_both_ways, "link", ("link-broken",)),
    "silent-bucket": Fault(silent_bucket, "bucket", ("archive-failing",)),
}
# A row is `FAULT@ROLE`, or two of these with a plus sign between them.
TABLE = [f"{name}@{role}" for name in FAULTS for role in ROLES[:2]]
TABLE += [f"{name}@single" for name, fault in FAULTS.items() if fault.scope == "disk"]


def random_pairs(count: int, seed: int) -> list[str]:
    """Returns rows with two different faults."""
    dice, names = random.Random(seed), list(FAULTS)
    pairs = (sorted(dice.sample(names, 2), key=names.index) for _ in range(count))
    return ["+".join(f"{name}@{dice.choice(ROLES)}" for name in pair) for pair in pairs]


def diagnose(node: Node) -> tuple[int, list[str]]:
    """Returns the exit status of `larder doctor`, and the codes of its findings."""
    ran = doctor(node, "--json")
    findings = [] if ran.returncode == NO_REPORT else json.loads(ran.stdout)["findings"]
    return ran.returncode, [finding["code"] for finding in findings]


def check_outage(scene: Scene, clients: list[Client], faults: list[tuple[str, Node]], begun: float) -> Iterator[str]:
    """Lets the faults last, and yields the violations of rules 2 and 3."""

    def first_failure() -> float:
        return min((one.begun for client in clients for one in client.failures() if begun < one.ended), default=begun)

    wait_until(lambda: first_failure() + HOLD_S < time.monotonic(), "the faults have lasted")
    # One broken link leaves a route between all nodes. Together with another fault, it may cut one off.
    harmless = ("bucket", "link") if sum(FAULTS[name].scope != "bucket" for name, _ in faults) == 1 else ("bucket",)
    affected = {node for name, node in faults if FAULTS[name].scope not in harmless}
    late = {
        client: one for client in clients for one in client.failures() if first_failure() + OUTAGE_S_MAX < one.begun
    }
    for client, one in late.items():
        if len(affected) <= 1 and client.node not in affected:
            yield f"{client.name} still fails after {one.begun - first_failure():.0f} s: {one.error}"
    mute = {node for name, node in faults if name in ("no-descriptors", "io-errors", "frozen")}
    causes = {cause for name, _ in faults for cause in FAULTS[name].causes}
    if len(affected) > 1:
        # A node that is cut off cannot tell a broken link from a dead member.
        causes.add("member-down")
    failing = {client.node for client in late if client.failures()[0].begun + OUTAGE_S_MAX < late[client].ended}
    for node in sorted(failing, key=lambda node: node in mute):
        status, codes = diagnose(node)
        if status == NO_REPORT and node in mute:
            if not (others := [other for other in scene.nodes.values() if other not in mute]):
                continue
            status, codes = diagnose(others[0])
        if status in (0, NO_REPORT) or codes[0] not in causes:
            yield f"clients of node {node.number} fail, and doctor exits with {status}: {codes}"


def check_recovery(scene: Scene, clients: list[Client]) -> Iterator[str]:
    """Starts the nodes that have stopped, as a supervisor would. Yields the violations of rule 4."""
    ended = time.monotonic()
    scene.cluster.heal()
    while True:
        is_late = ended + RECOVERY_S_MAX < time.monotonic()
        left = [f"{client.name}: {client.failures()[-1:]}" for client in clients if not client.succeeds(ended)]
        if is_late or not left:
            left += [f"node {node.number}: {found}" for node in scene.nodes.values() if (found := diagnose(node))[0]]
        if is_late or not left:
            yield from (f"no recovery: {one}" for one in left)
            return
        time.sleep(0.5)


@contextlib.contextmanager
def writing(clients: list[Client]) -> Iterator[None]:
    """Runs the clients. Waits until all of them succeed."""
    is_over = threading.Event()
    threads = [threading.Thread(target=client.run, args=(is_over,)) for client in clients]
    for thread in threads:
        thread.start()

    def all_succeed() -> bool:
        for client in clients:
            assert client.succeeds(0), (client.name, client.failures()[-1:])
        return True

    try:
        wait_until(all_succeed, "all clients succeed", ignore=AssertionError)
        yield
    finally:
        is_over.set()
        for thread in threads:
            thread.join()


def run_row(row: str) -> str:
    """Runs one row, and returns its figures. Raises `AssertionError` with the violations."""
    with contextlib.ExitStack() as stack:
        scene = Scene(stack, row)
        faults = [(name, scene.nodes[role]) for name, role in (part.split("@") for part in row.split("+"))]
        clients = [kind(node) for node in scene.nodes.values() for kind in CLIENTS]
        with writing(clients):
            with contextlib.ExitStack() as active:
                for name, node in faults:
                    active.enter_context(contextlib.contextmanager(FAULTS[name].apply)(scene, node))
                problems = list(check_outage(scene, clients, faults, time.monotonic()))
            ended = time.monotonic()
            problems += check_recovery(scene, clients)
            recovery_s = time.monotonic() - ended
        where = ", ".join(f"{name} on node {node.number}" for name, node in faults)
        try:
            problems += [f"{client.name} has lost the writes {lost}" for client in clients if (lost := client.lost())]
        finally:
            for node in scene.nodes.values():
                node.keep = bool(problems)
            assert not problems, "\n  ".join([where, *problems])
    failed_count = sum(len(client.failures()) for client in clients)
    count = sum(len(client.attempts) for client in clients)
    return f"{count} writes, {failed_count} failed, recovered in {recovery_s:.0f} s"


def main() -> int:
    """Runs the rows on the command line, or else the whole table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("rows", nargs="*", help=f"such as {TABLE[0]}, or {random_pairs(1, 1)[0]}")
    parser.add_argument("--pairs", type=int, default=0, help="run this many random pairs of faults")
    parser.add_argument("--seed", type=int, default=1)
    args = parser.parse_args()
    enter_namespace()
    status = 0
    for row in [*args.rows, *random_pairs(args.pairs, args.seed)] or TABLE:
        try:
            print(f"ok {row}: {run_row(row)}", flush=True)
        except Exception as error:
            print(f"FAILED {row}: {type(error).__name__}: {error}", flush=True)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
