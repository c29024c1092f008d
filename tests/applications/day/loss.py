"""Plays short days that end with the loss of the site, and checks what its standby has.

    python -m tests.applications.day.loss --rounds 30

Each day has the applications of the ordinary day, and orders that commit a row, a job and a file. The operator spreads the
database, restarts the nodes and takes backups. At a random moment, all nodes are suspended at once, and the standby is promoted.
The nodes continue afterwards without the fence, only so that the applications can end.
"""

import contextlib
import os
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests.applications.day.applications import KINDS, Applications
from tests.applications.day.operator import Operator
from tests.applications.day.site import AMQP_DB, Site
from tests.harness import Background, Cluster, Server
from tests.harness.modules import argument_parser
from tests.harness.shards import detach, spread
from tests.operations.sites import OFTEN, Orders, catch_up, new_standby, promote

PACE_SECONDS = 0.1


@contextlib.contextmanager
def suspended(cluster: Cluster) -> Iterator[None]:
    """Suspends the nodes that run. The operator may start one meanwhile, which has no majority."""
    processes = [process for node in cluster.nodes if (process := node.process)]

    def send(number: int) -> None:
        for process in processes:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process.pid, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


def forget_fence(cluster: Cluster) -> None:
    """A node that has started during the takeover has seen the fence, and would refuse the applications for ever."""
    for node in cluster.nodes:
        if (mark := node.dir / "TAKEN-OVER").exists():
            node.kill()
            mark.unlink()
            node.start()


def take_over(standby: Server, orders: Orders, lost_ms: float) -> str:
    time_ms = promote(standby)
    count = orders.check(standby, time_ms)
    with standby.connect() as client:
        reply = orders.commit(client, count + 1)
    assert isinstance(reply, list) and reply[-1] == count + 1, reply
    shard_count = 1 + len(list(standby.dir.glob("shards/*")))
    return (
        f"{count} of {len(orders.times_ms)} orders in {shard_count} shards; {(lost_ms - time_ms) / 1000:.1f} s are lost"
    )


def play(seed: int, seconds: float) -> str:
    chance = random.Random(seed)
    with contextlib.ExitStack() as stack:
        archive = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="larder-archive-")))
        site = stack.enter_context(Site(is_spread=False, is_busy=False, flags=[OFTEN, "--archive", archive]))
        cluster = site.cluster
        standby = stack.enter_context(new_standby(archive, of_cluster=True, password=cluster.nodes[0].password))
        standby.start()
        orders = stack.enter_context(Orders(lambda: random.choice(cluster.nodes)))
        applications = stack.enter_context(Applications(site, KINDS, seed, PACE_SECONDS))
        orders.await_progress()
        catch_up(standby, cluster.nodes[0])
        operator, is_lost = Operator(site, applications, chance), False

        def work() -> None:
            tasks = [
                lambda: detach(cluster, AMQP_DB),
                lambda: spread(cluster, 0, 4),
                operator.restart_nodes,
                operator.back_up,
            ]
            chance.shuffle(tasks)
            for task in tasks:
                if not is_lost:
                    task()

        pause = chance.uniform(0, seconds)
        working = Background(work)
        time.sleep(pause)
        # This raises what has failed before the loss.
        working.done()
        assert orders.error is None, orders.error
        assert not [(one.name, one.errors) for one in applications.all if one.errors]
        is_lost = True
        with suspended(cluster):
            result = take_over(standby, orders, time.time() * 1000)
            shutil.rmtree(archive / "log/fences")
        # The interrupted task may fail.
        working.future.exception()
        forget_fence(cluster)
        return f"lost after {pause:.1f} s: {result}"


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=60, help="the longest day")
    parser.add_argument("--seed", type=int, default=1, help="that of the first round")
    options = parser.parse_args()
    for seed in range(options.seed, options.seed + options.rounds):
        print(f"seed {seed}, {play(seed, options.seconds)}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
