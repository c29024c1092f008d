"""Fails one node of a spread database in each round, and checks that the clients of the other nodes do not notice.

    python -m tests.crash.receipt_rounds --rounds 200

Each client has one connection and its own keys, and knows every reply in advance. So a closed connection, an error, a lost write and
a repeated one all fail the round. The program prints how long the clients have paused.
"""

import itertools
import statistics
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Callable

from tests.harness import Cluster, Connection, Node, wait_until
from tests.harness.modules import argument_parser
from tests.harness.shards import key_in, node_of, shards_of, spread, wait_until_settled
from tests.harness.threads import Background

FAULTS = ("kill", "freeze", "stop")
SCRIPT = "return redis.call('INCR', KEYS[1])"
# A node waits 10 seconds for a leader. After a pause of nearly that length, a client may fail.
PAUSE_MAX_S = 9

# Takes a connection, a key in each of two shards, and how often it was called before.
Work = Callable[[Connection, str, str, int], None]


def increment(client: Connection, key: str, _other: str, count: int) -> None:
    assert client.call("INCR", key) == count + 1


def pipeline(client: Connection, key: str, other: str, count: int) -> None:
    commands = [("STRLEN", key), ("APPEND", key, "x"), ("INCR", other), ("APPEND", key, "y"), ("STRLEN", key)]
    assert client.pipeline(commands) == [2 * count, 2 * count + 1, count + 1, 2 * count + 2, 2 * count + 2]


def script(client: Connection, key: str, _other: str, count: int) -> None:
    assert client.call("EVAL", SCRIPT, 1, key) == count + 1


def transaction(client: Connection, key: str, _other: str, count: int) -> None:
    assert client.pipeline([("MULTI",), ("INCR", key), ("EXISTS", key), ("EXEC",)])[-1] == [count + 1, 1]


def across_shards(client: Connection, key: str, other: str, count: int) -> None:
    assert client.pipeline([("MULTI",), ("INCR", key), ("INCR", other), ("EXEC",)])[-1] == [count + 1, count + 1]


def push(client: Connection, key: str, _other: str, count: int) -> None:
    assert isinstance(client.call("RPUSH", key, count), int)


def pop(client: Connection, key: str, _other: str, count: int) -> None:
    assert client.call("BLPOP", key, 0) == [key.encode(), b"%d" % count]


WORKS: tuple[Work, ...] = (increment, pipeline, script, transaction, across_shards, push, pop)


class Client:
    """Repeats one kind of work on one connection."""

    def __init__(self, node: Node, work: Work, keys: list[str]) -> None:
        self.work, self.count, self.pause_s, self.is_over = work, 0, 0.0, threading.Event()
        self.thread = Background(self._run, node, keys)

    def _run(self, node: Node, keys: list[str]) -> None:
        with node.connect() as connection:
            while not self.is_over.is_set():
                begun = time.monotonic()
                try:
                    self.work(connection, keys[0], keys[1], self.count)
                except (AssertionError, OSError) as error:
                    if time.monotonic() - begun < PAUSE_MAX_S:
                        raise AssertionError(f"{self.work.__name__} {self.count} on {keys}: {error!r}") from error
                    return
                finally:
                    self.pause_s = max(self.pause_s, time.monotonic() - begun)
                self.count += 1


def await_progress(clients: list[Client]) -> bool:
    """Waits until each client has done more work. Returns False if one has ended, because no leader was elected in time."""
    goals = [client.count + 5 for client in clients]

    def has_reached_goals() -> bool:
        ended = [client for client in clients if client.thread.done()]
        return bool(ended) or all(goal <= client.count for goal, client in zip(goals, clients, strict=True))

    wait_until(has_reached_goals, "the clients make progress")
    return not any(client.thread.done() for client in clients)


def play(cluster: Cluster, number: int, fault: str) -> float | None:
    """Plays one round. Returns the longest pause, or None if no leader was elected in time."""
    shards = shards_of(cluster.leader(), 0)
    shards = shards[number % 2 :] + shards[: number % 2]
    victim = node_of(cluster, shards[0]["leader"])
    clients = []
    for node, work in itertools.product([node for node in cluster.nodes if node is not victim], WORKS):
        name = f"{number}-{node.number}-{'list' if work in (push, pop) else work.__name__}"
        clients.append(Client(node, work, [key_in(shard, name) for shard in shards]))
    is_whole = await_progress(clients)
    {"kill": victim.kill, "freeze": victim.pause, "stop": victim.stop}[fault]()
    is_whole = is_whole and await_progress(clients)
    # The pops end first, while elements still arrive.
    for ending in ([client for client in clients if client.work is pop], clients):
        for client in ending:
            client.is_over.set()
        for client in ending if is_whole else []:
            client.thread.result(60)
    cluster.heal()
    wait_until_settled(cluster)
    return max(client.pause_s for client in clients) if is_whole else None


def main() -> int:
    """Runs the rounds that the command line asks for."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--only", choices=FAULTS, help="the fault of every round")
    options = parser.parse_args()
    pauses, late_count = defaultdict(list), 0
    with Cluster("--partitions 4", elections=True) as cluster:
        spread(cluster, 0, 2)
        for number in range(options.rounds):
            fault = options.only or FAULTS[number % len(FAULTS)]
            if (pause_s := play(cluster, number, fault)) is None:
                late_count += 1
            else:
                pauses[fault].append(pause_s)
    assert 2 * late_count < options.rounds, "most elections took too long"
    for fault, times in pauses.items():
        print(f"{fault}: pauses of {statistics.median(times):.2f} s in the median, and {max(times):.2f} s at most")
    print(f"{options.rounds} rounds, {late_count} of them without a leader in time")
    return 0


if __name__ == "__main__":
    sys.exit(main())
