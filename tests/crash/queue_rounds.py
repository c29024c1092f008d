"""Kills the server, or the leader of a cluster, again and again while producers add jobs and workers take them.

    producers   MULTI, SET order:N, ADDJOB mail N, EXEC          N is recorded once EXEC has replied
    workers     GETJOB, then ACKJOB unless they abandon the job  N is recorded once ACKJOB has replied

After the last round the queue is drained. No acknowledged job may be lost, no job may be delivered after its ACKJOB
was acknowledged, and each order must exist together with its job. Delivery is at least once, so a job may reach
several workers before that. Each round must acknowledge a minimum number of jobs.
"""

import random
import threading
import time
from collections.abc import Callable

from tests.harness import Background, Cluster, Connection, Refused, Server, wait_until
from tests.harness.modules import argument_parser

PRODUCERS, WORKERS = 3, 3
LEASE_SECONDS = 1
# The share of jobs that a worker abandons. With half of them, it also disconnects.
ABANDON_SHARE = 0.1
# A worker polls often, so that nearly every job is requested again after its acknowledgement.
POLL_MS = 50
ROUND_SECONDS = (0.35, 2)
RECONNECT_SECONDS = 0.05
# Jobs that are added, and jobs that are completed, in each round.
JOBS_MIN = 10


class Ledger:
    """What producers and workers know."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.last_number = 0
        self.added: set[int] = set()
        self.ack_sent: set[int] = set()  # These jobs may be gone, even if no reply arrived.
        self.completed_at: dict[int, float] = {}  # When ACKJOB replied.
        self.repeated: list[int] = []


def produce(ledger: Ledger, connection: Connection, _rng: random.Random) -> None:
    """Adds one order and its job in a transaction."""
    with ledger.lock:
        ledger.last_number = number = ledger.last_number + 1
    replies = connection.pipeline(
        [("MULTI",), ("SET", f"order:{number}", number), ("ADDJOB", "mail", number, 0), ("EXEC",)]
    )
    for reply in replies:
        if isinstance(reply, Refused):
            raise reply
    assert not any(isinstance(result, Refused) for result in replies[-1]), replies
    with ledger.lock:
        ledger.added.add(number)


def work(ledger: Ledger, connection: Connection, rng: random.Random) -> None:
    """Takes one job, and usually acknowledges it."""
    requested_at = time.monotonic()
    jobs = connection.call("GETJOB", "TIMEOUT", POLL_MS, "LEASE", LEASE_SECONDS, "FROM", "mail")
    if isinstance(jobs, Refused):
        raise jobs
    if jobs is None:
        return
    [[_, job, body]] = jobs
    number = int(body)
    with ledger.lock:
        if ledger.completed_at.get(number, requested_at) < requested_at:
            ledger.repeated.append(number)
    if rng.random() < ABANDON_SHARE:
        if rng.random() < 0.5:
            raise Disconnect
        return
    with ledger.lock:
        ledger.ack_sent.add(number)
    reply = connection.call("ACKJOB", job)
    if isinstance(reply, Refused):
        raise reply
    if reply == 1:
        with ledger.lock:
            ledger.completed_at.setdefault(number, time.monotonic())


class Disconnect(Exception):
    """A worker drops its connection on purpose."""


class Client:
    """Repeats one step in a thread, and connects to a random server whenever its connection fails."""

    def __init__(self, servers: list[Server], step: Callable[..., None], ledger: Ledger, rng: random.Random) -> None:
        self.servers, self.step, self.ledger, self.rng, self.is_over = servers, step, ledger, rng, False
        self.thread = Background(self._run)

    def _run(self) -> None:
        while not self.is_over:
            try:
                with self.rng.choice(self.servers).connect() as connection:
                    while not self.is_over:
                        self.step(self.ledger, connection, self.rng)
            except Disconnect:
                continue
            except Refused as error:
                # A cluster refuses commands while it has no leader, and they may have run. A single server never does.
                if len(self.servers) == 1 or str(error).startswith("NOPERM"):
                    raise
            except OSError:
                pass
            time.sleep(RECONNECT_SECONDS)

    def stop(self) -> None:
        """Waits for the last reply."""
        self.is_over = True
        self.thread.result()


def run_rounds(servers: list[Server], crash: Callable[[], None], rounds: int, seed: int) -> None:
    """Calls `crash` once in each round, and checks the result."""
    ledger, rng = Ledger(), random.Random(seed)
    producers = [Client(servers, produce, ledger, random.Random(rng.random())) for _ in range(PRODUCERS)]
    workers = [Client(servers, work, ledger, random.Random(rng.random())) for _ in range(WORKERS)]

    def wait_for(condition: Callable[[], bool], what: str) -> None:
        # `done` raises the exception of a client that has failed.
        wait_until(lambda: not any(one.thread.done() for one in producers + workers) and condition(), what, timeout=120)

    def wait_for_jobs(added: int, completed: int) -> None:
        wait_for(lambda: len(ledger.added) >= added and len(ledger.completed_at) >= completed, "jobs are processed")

    for _ in range(rounds):
        targets = len(ledger.added) + JOBS_MIN, len(ledger.completed_at) + JOBS_MIN
        time.sleep(rng.uniform(*ROUND_SECONDS))
        wait_for_jobs(*targets)
        crash()
    while producers:
        producers.pop().stop()
    wait_for(lambda: servers[0].call("EXISTS", "mail") == 0, "all jobs are done")
    for worker in workers:
        worker.stop()

    orders = {int(key.removeprefix(b"order:")) for key in servers[0].call("KEYS", "order:*")}
    assert not ledger.repeated, f"delivered after their acknowledgement: {ledger.repeated[:5]}"
    assert not (lost := ledger.added - ledger.ack_sent), f"acknowledged and lost: {sorted(lost)[:5]}"
    assert not (lost := orders - ledger.ack_sent), f"orders without a job: {sorted(lost)[:5]}"
    assert not (lost := ledger.completed_at.keys() - orders), f"jobs without an order: {sorted(lost)[:5]}"
    print(f"{rounds} rounds, seed {seed}: {len(ledger.added)} acknowledged jobs, none lost")


def kill_leader(cluster: Cluster) -> None:
    """Kills the leader, and restarts it when another node leads."""
    leader = cluster.last_leader()
    leader.kill()
    wait_until(lambda: cluster.last_leader() is not leader, "another node leads")
    cluster.heal()
    cluster.wait_until_serving()


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cluster", action="store_true", help="kill the leader of three nodes")
    options = parser.parse_args()
    if options.cluster:
        with Cluster(elections=True) as cluster:
            run_rounds([*cluster.nodes], lambda: kill_leader(cluster), options.rounds, options.seed)
    else:
        with Server(sync="os") as server:
            server.start()
            run_rounds([server], lambda: server.restart(kill=True), options.rounds, options.seed)


if __name__ == "__main__":
    main()
