"""Kills members while blobs are uploaded, deleted and moved. No acknowledged blob may be lost, and no file may leak.

python -m tests.crash.placement_rounds --rounds 20
"""

import argparse
import concurrent.futures
import itertools
import random
import threading
from collections.abc import Callable

from tests.harness import LARDER
from tests.harness.catalog import change
from tests.harness.cluster import Cluster
from tests.harness.features import upgrade
from tests.harness.placement import body_of, check_readable, holders, request, upload, wait_for_copies
from tests.harness.waiting import wait_until

# Five of the nodes vote, so that any two can be killed.
SIZE = 6
WRITER_COUNT = 2
# Acknowledged requests between two faults.
PROGRESS = 15


class Writer:
    """Uploads blobs and deletes some of them. A blob is `uncertain` after a request without a reply."""

    def __init__(self, cluster: Cluster, number: int, seed: int) -> None:
        self.cluster, self.number, self.random = cluster, number, random.Random(seed + number)
        self.stored: list[str] = []
        self.uncertain: list[str] = []
        self.acknowledged = 0

    def run(self, stop: threading.Event) -> None:
        """Sends requests to random nodes until `stop` is set."""
        for count in itertools.count():
            if stop.wait(0.01):
                return
            node = self.random.choice(self.cluster.nodes)
            if self.stored and self.random.random() < 0.35:
                name = self.stored.pop(self.random.randrange(len(self.stored)))
                status, body = request(node, "DELETE", f"/{name}")
            else:
                name = f"{self.number}-{count}"
                status, body = request(node, "PUT", f"/{name}", body_of(name))
                self.stored += [name] * (status == 204)
            assert status in (204, 503), (name, status, body)
            self.uncertain += [name] * (status == 503)
            self.acknowledged += status == 204


def kill_members(cluster: Cluster, await_progress: Callable[[], None], rounds: int, dice: random.Random) -> None:
    """Kills one or two members in each round, while files move."""
    for number in range(rounds):
        # Another weight moves many files.
        dice.choice(cluster.nodes).try_call("CONFIG", "SET", "cluster-weight", dice.randint(2, 6))
        await_progress()
        victims = {cluster.leader() if number % 2 else dice.choice(cluster.nodes), dice.choice(cluster.nodes)}
        for node in victims:
            node.kill()
        await_progress()
        cluster.heal()


def upgrade_members(cluster: Cluster, await_progress: Callable[[], None], old: str) -> None:
    """Upgrades node by node, back, and again. Then enables the features, places the files and adds a storage member."""
    for program in (LARDER, old, LARDER):
        for node in cluster.nodes:
            node.stop()
            node.program = program
            node.start()
            await_progress()
    upgrade(cluster.follower())
    change(cluster.follower(), "CLUSTER", "BLOBCOPIES", 3)
    cluster.add(program=LARDER)
    await_progress()
    for voter_count in (3, 5):
        change(cluster.leader(), "CONFIG", "SET", "shard-copies", voter_count)
        cluster.wait_for_voters(voter_count)
        await_progress()


def run(rounds: int, seed: int, old: str | None) -> str:
    """Returns a summary."""
    dice, stop = random.Random(seed), threading.Event()
    cluster = (
        Cluster(size=SIZE - 1, program=old, elections=True)
        if old
        else Cluster("--shard-copies 5", size=SIZE, elections=True)
    )
    with cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        upload(cluster.leader(), [])
        writers = [Writer(cluster, number, seed) for number in range(WRITER_COUNT)]
        tasks = [pool.submit(writer.run, stop) for writer in writers]

        def await_progress() -> None:
            wanted = sum(writer.acknowledged for writer in writers) + PROGRESS

            def has_advanced() -> bool:
                for task in tasks:
                    assert not task.done(), task.result()
                return wanted <= sum(writer.acknowledged for writer in writers)

            wait_until(has_advanced, "requests are acknowledged")

        try:
            if old:
                upgrade_members(cluster, await_progress, old)
            kill_members(cluster, await_progress, rounds, dice)
        finally:
            stop.set()
        for task in tasks:
            task.result()
        names = [name for writer in writers for name in writer.stored]
        for name in (name for writer in writers for name in writer.uncertain):
            status, body = request(cluster.leader(), "GET", f"/{name}")
            assert status == 404 or body == body_of(name), (name, status)
            names += [name] * (status == 200)
        wait_for_copies(cluster, len(names))
        for node in dice.sample(cluster.nodes, 2):
            node.kill()
        assert len(holders(cluster.running())) == len(names)
        check_readable(cluster.leader(), names)
    return f"{rounds} rounds, {sum(writer.acknowledged for writer in writers)} requests, {len(names)} blobs: none lost"


def main() -> None:
    """Runs the rounds from the command line."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    parser.add_argument(
        "--old", help="a build of an earlier release, from which the cluster is first upgraded under load"
    )
    arguments = parser.parse_args()
    print(f"seed {arguments.seed}", flush=True)
    print(run(arguments.rounds, arguments.seed, arguments.old))


if __name__ == "__main__":
    main()
