"""Injects faults during splits and moves, while clients store a row, a job and a file in each commit.

After each round, every order must be whole or absent, and no lock and no file without a blob may be left. The archive is then restored
to a moment in the middle of the round. The result must have whole orders: all that were acknowledged before, and none that began later.
"""

import datetime
import random
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass

from tests.crash import cluster_rounds
from tests.crash.order_clients import Orders, audit_orders, is_clean
from tests.crash.shard_rounds import CHANGE_S, CUTS, FAULTS, ShardedCluster, during_change
from tests.harness import Background, ServerDied, wait_until
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace
from tests.harness.shards import TRANSIENT, wait_for_shards
from tests.operations.recovery import restored, wait_for_base, wait_until_archived

ROUNDS_PER_CLUSTER = 5
FLAGS = "--partitions 8 --archive-interval 1 --archive"


@dataclass
class Moment:
    """A time to restore, with the orders that were acknowledged before it, and the first number that was used after it."""

    time: str
    stored: set[int]
    next_number: int


def note_moment(orders: Orders, delay_s: float) -> Moment:
    """Returns the moment after a delay."""
    time.sleep(delay_s)
    stored = set(orders.stored)
    time.sleep(0.002)
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds")
    time.sleep(0.002)
    return Moment(now, stored, next(orders.numbers))


def check_restore(archive: str, moment: Moment) -> None:
    """Restores a moment, and checks its orders, locks and files."""
    with restored(archive, "--until", moment.time) as server:
        numbers = set(audit_orders(server))
        assert moment.stored <= numbers, f"the restore lacks the orders {sorted(moment.stored - numbers)}"
        assert max(numbers) < moment.next_number, "the restore has a later order"
        wait_until(lambda: is_clean(server, numbers), "the restore has no lock or stray file")


def run_round(cluster: ShardedCluster, orders: Orders, fault: Callable[..., None], rng: random.Random) -> Moment:
    """Runs the clients through one fault, and returns a moment in the middle."""
    with orders.running():
        orders.wait_for(5)
        moment = Background(note_moment, orders, rng.random() * 2 * CHANGE_S)
        fault(cluster, rng)
        time.sleep(rng.uniform(*rng.choice(cluster_rounds.FAULT_S)))
        cluster.heal()
        cluster.wait_until_serving()
        orders.wait_for(5)
        return moment.result()


def run_cluster(indexes: range, seed: int, archive: str) -> bool:
    """Runs some rounds on a new cluster. Returns whether they found no problem."""
    with ShardedCluster(FLAGS, archive, elections=True) as cluster:
        names, shard_count = f"{FAULTS} {CUTS if cluster.nodes[0].network else ''}".split(), 0
        orders = Orders(cluster.nodes)
        wait_for_base(cluster.leader())
        for turn, index in enumerate(indexes):
            rng, moves, begun = random.Random(f"{seed}-{index}"), turn == 3, time.monotonic()
            name = rng.choice(names)
            shard_count += not moves
            fault = during_change(getattr(cluster_rounds, name), shard_count, moves=moves)
            try:
                moment = run_round(cluster, orders, fault, rng)
                wait_for_shards(cluster, 0, shard_count)
                orders.check()
                wait_until(lambda: wait_until_archived(cluster.leader()) or True, "it is archived", ignore=TRANSIENT)
                check_restore(archive, moment)
            except (AssertionError, OSError, ServerDied) as error:
                print(f"round {index:3} {name}\n  PROBLEM {error}", archive, [node.home for node in cluster.nodes])
                cluster.close(keep=True)
                return False
            what = "moves" if moves else f"split into {shard_count}"
            print(f"round {index:3} {what:14} {name:20} {time.monotonic() - begun:4.1f} s", flush=True)
    return True


def main() -> int:
    """Returns the exit status."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--seed", type=int, default=random.getrandbits(32))
    options = parser.parse_args()
    enter_namespace()
    print(f"seed {options.seed}", flush=True)
    for first in range(0, options.rounds, ROUNDS_PER_CLUSTER):
        archive = tempfile.mkdtemp(prefix="larder-archive-")
        if not run_cluster(range(first, min(first + ROUNDS_PER_CLUSTER, options.rounds)), options.seed, archive):
            return 1
        shutil.rmtree(archive)
    print(f"{options.rounds} rounds without a problem")
    return 0


if __name__ == "__main__":
    sys.exit(main())
