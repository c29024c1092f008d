"""Injects faults while shards are split and moved, and checks what the clients saw.

The clients, the faults and the checks are those of `cluster_rounds.py`. Each round first splits database 0 once more, or changes the
weights of the nodes so that replicas move. Two further clients check that a pipeline runs in order, and that SCAN misses no key. Those
of `transaction_clients.py` run transactions over random slots.

With `--old`, each cluster is created by an earlier release, and upgraded node by node in its first round.

With `--resize`, a cluster with eight shards instead grows from three nodes to six and back, by one node in each round, and a node is
killed while the replicas move.
"""

import contextlib
import itertools
import random
import re
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable

from tests.crash import cluster_rounds
from tests.crash.cluster_client import TIMEOUT_S
from tests.crash.transaction_clients import Transactions, open_bank
from tests.harness import LARDER, Background, Cluster, Connection, Node, Refused, ServerDied, encode, wait_until
from tests.harness.catalog import change
from tests.harness.features import upgrade
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace
from tests.harness.shards import TRANSIENT, node_of, request, shards_of, spread, wait_for_shards

ROUNDS_PER_CLUSTER = 10
FIXED_KEYS = {b"fixed-%d" % number for number in range(300)}
LIST_COUNT, PIPELINE_DEPTH = 4, 20
RESIZED_SHARD_COUNT = 8
# About as long as a split or a move takes.
CHANGE_S = 1.0
FAULTS = "kill_leader pause_leader kill_one restart_leader kill_all kill_two kill_again"
CUTS = "cut_leader unplug_leader mute_leader cut_pair deafen_leader"
DISK_FAULTS = "cut_power_leader cut_power_all cut_power_two freeze_leader"
EVENTS = {"splits": "split off a new shard", "canceled": "a split was canceled", "moves": "removing the replica"}


class ShardedCluster(Cluster):
    """For the faults, "the leader" is `target`."""

    target: Node | None = None

    def last_leader(self, other_than: Node | None = None) -> Node:
        return self.target or super().last_leader(other_than)


class Observer:
    """Appends to lists in pipelines, and scans the database, through one node after the other."""

    def __init__(self, nodes: list[Node], name: str, rng: random.Random) -> None:
        self.nodes, self.rng, self.numbers = nodes, rng, itertools.count()
        self.acknowledged: dict[str, list[int]] = {f"{name}-pipelined-{index}": [] for index in range(LIST_COUNT)}
        self.cursor, self.seen, self.scan_count = b"0", set[bytes](), 0

    def run(self, over: threading.Event) -> None:
        """Works until `over` is set."""
        while not over.wait(0.05):
            node = self.rng.choice(self.nodes)
            with contextlib.suppress(OSError), Connection(node.port, node.host, TIMEOUT_S) as connection:
                self._append(connection)
                self._scan(connection)

    def _append(self, connection: Connection) -> None:
        sent = [(self.rng.choice(list(self.acknowledged)), next(self.numbers)) for _ in range(PIPELINE_DEPTH)]
        connection.send(b"".join(encode("RPUSH", *pair) for pair in sent))
        for key, number in sent:
            if isinstance(connection.read(), int):
                self.acknowledged[key].append(number)

    def _scan(self, connection: Connection) -> None:
        if isinstance(reply := connection.call("SCAN", self.cursor, "MATCH", "fixed-*", "COUNT", 60), Refused):
            return
        self.cursor = reply[0]
        self.seen.update(reply[1])
        if self.cursor == b"0":
            assert self.seen == FIXED_KEYS, f"SCAN missed {sorted(FIXED_KEYS - self.seen)[:5]}"
            self.seen, self.scan_count = set(), self.scan_count + 1

    def problems(self, held: dict) -> list[str]:
        """Returns what is wrong with the lists."""
        found = []
        for key, acknowledged in self.acknowledged.items():
            stored = [int(number) for number in re.findall(r"\d+", held.get(key.encode(), ""))]
            known = set(acknowledged)
            if [number for number in stored if number in known] != acknowledged or len(set(stored)) != len(stored):
                found.append(f"{key}: not each once and in order")
        return found


def upgrade_members(cluster: Cluster, _rng: random.Random) -> None:
    """Restarts each node with this release, and enables the features."""
    for node in cluster.nodes:
        node.stop()
        node.program = LARDER
        node.start()
        cluster.wait_until_serving()
    upgrade(cluster.nodes[0])


def during_change(fault: Callable[..., None], shard_count: int, *, moves: bool) -> Callable[..., None]:
    """Returns a fault that begins a split or moves, and then hits the leader of a shard that takes part, or of shard 0."""

    def run(cluster: ShardedCluster, rng: random.Random) -> None:
        def leaders() -> list[int]:
            shards = shards_of(cluster.leader(), 0)
            widest = max(shards, key=lambda shard: shard["last-slot"] - shard["first-slot"])
            found = [(rng.choice(shards) if moves else widest)["leader"]] * 2 + [cluster.member_id(cluster.leader())]
            return found if all(found) else []

        cluster.target = node_of(cluster, rng.choice(wait_until(leaders, "the shards have leaders", ignore=TRANSIENT)))
        if moves:
            light = rng.choice(cluster.nodes)
            for node in cluster.nodes:
                node.try_call("CONFIG", "SET", "cluster-weight", 1 if node is light else 8)
        else:
            request(cluster, *(("DETACH", 0) if shard_count == 1 else ("SPREAD", 0, "SHARDS", shard_count)), "FORCE")
        time.sleep(rng.random() * CHANGE_S)
        fault(cluster, rng)

    return run


def grow(cluster: ShardedCluster, rng: random.Random) -> None:
    """Adds a node, and kills any node while replicas move to it."""
    cluster.add()
    time.sleep(rng.random() * CHANGE_S)
    cluster_rounds.kill_one(cluster, rng)


def shrink(cluster: ShardedCluster, rng: random.Random) -> None:
    """Removes a node, and kills another one while the replicas move away."""
    leaving, killed = rng.sample(cluster.nodes, 2)
    removal = Background(cluster.remove, leaving)
    time.sleep((0.2 + rng.random()) * CHANGE_S)
    killed.kill()
    killed.start()
    removal.result()


def run_round(cluster: ShardedCluster, name: str, faults: tuple, shard_count: int, counts: Counter) -> list[str]:
    """Returns the problems."""
    rng, over = random.Random(name), threading.Event()
    observer = Observer(cluster.nodes, name, random.Random(rng.random()))
    thread, transactions = Background(observer.run, over), Transactions(cluster.nodes, name)
    try:
        with transactions.running(pause_s=0.01):
            clients = cluster_rounds.play(cluster, name, faults, rng)
            wait_for_shards(cluster, 0, shard_count)
    finally:
        over.set()
        thread.result()
    transactions.check()
    held = cluster_rounds.settled(cluster)
    operations = [one for client in clients for some in client.history.values() for one in some]
    counts.update(answers=sum(one.answered != float("inf") for one in operations), scans=observer.scan_count)
    counts.update(appends=sum(map(len, observer.acknowledged.values())), transactions=transactions.answer_count)
    return cluster_rounds.check_round(clients, held) + observer.problems(held)


def run_cluster(indexes: range, seed: int, old: str | None, counts: Counter) -> bool:
    """Runs some rounds on a new cluster. Returns whether they found no problem."""
    with ShardedCluster(cluster_rounds.FLAGS, size=4, program=old or LARDER, elections=True) as cluster:
        first, shard_count = cluster.nodes[0], 0
        names = f"{FAULTS} {CUTS if first.network else ''} {DISK_FAULTS if first.disk else ''}".split()
        cluster.write("first")
        change(first, "MSET", *(part for key in FIXED_KEYS for part in (key, 1)))
        open_bank(cluster.nodes[0])
        for turn, index in enumerate(indexes):
            name, moves, begun = random.Random(f"{seed}-{index}").choice(names), turn % 3 == 2, time.monotonic()
            shard_count += not moves
            faults = (during_change(getattr(cluster_rounds, name), shard_count, moves=moves),)
            try:
                upgrades = (upgrade_members,) * bool(old and turn == 0)
                problems = run_round(cluster, f"s{seed}r{index}", upgrades + faults, shard_count, counts)
            except (AssertionError, OSError, ServerDied) as error:
                problems = [str(error)]
            what = "moves" if moves else f"split into {shard_count}"
            print(f"round {index:3} {what:14} {name:20} {time.monotonic() - begun:4.1f} s", flush=True)
            if problems:
                print("\n".join(f"  PROBLEM {one}" for one in problems[:10]), [node.home for node in cluster.nodes])
                cluster.close(keep=True)
                return False
        counts.update({name: sum(node.log().count(text) for node in cluster.nodes) for name, text in EVENTS.items()})
    return True


def run_resized_cluster(indexes: range, seed: int, counts: Counter) -> bool:
    """As `run_cluster`, for `--resize`."""
    with ShardedCluster(cluster_rounds.FLAGS, elections=True) as cluster:
        change(cluster.nodes[0], "MSET", *(part for key in FIXED_KEYS for part in (key, 1)))
        open_bank(cluster.nodes[0])
        spread(cluster, 0, RESIZED_SHARD_COUNT)
        for index, fault in zip(indexes, itertools.cycle([grow] * 3 + [shrink] * 3)):
            problems = run_round(cluster, f"s{seed}r{index}", (fault,), RESIZED_SHARD_COUNT, counts)
            print(f"round {index:3} {fault.__name__:6} to {len(cluster.nodes)} nodes", flush=True)
            if problems:
                print("\n".join(f"  PROBLEM {one}" for one in problems[:10]), [node.home for node in cluster.nodes])
                cluster.close(keep=True)
                return False
    return True


def main() -> int:
    """Returns the exit status."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    variants = parser.add_mutually_exclusive_group()
    variants.add_argument("--old", help="a build of an earlier release")
    variants.add_argument("--resize", action="store_true", help="grow and shrink the cluster")
    options, counts = parser.parse_args(), Counter[str]()
    enter_namespace()
    print(f"seed {options.seed}", flush=True)
    for first in range(0, options.rounds, ROUNDS_PER_CLUSTER):
        indexes = range(first, min(first + ROUNDS_PER_CLUSTER, options.rounds))
        if not (
            run_resized_cluster(indexes, options.seed, counts)
            if options.resize
            else run_cluster(indexes, options.seed, options.old, counts)
        ):
            return 1
    print(f"{options.rounds} rounds without a problem: {dict(counts)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
