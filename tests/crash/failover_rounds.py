"""Fails a leader in each round, and checks that the clients of the nodes that keep a majority do not notice.

    python -m tests.crash.failover_rounds --rounds 200 --layout whole

Each client has its own keys, and knows every reply in advance. So a closed connection, an error, a lost write and a
repeated one all fail the round. The clients go on until the node has returned. The program prints their pauses.

    kill, stop     The leader gets SIGKILL or SIGTERM.
    freeze         The leader is suspended until all clients have continued.
    partition      The leader reaches no other node. This needs network namespaces.
    rolling        Each node in turn is stopped and started. This takes three rounds.
    transfer       The leader of shard 0 runs CLUSTER FAILOVER. It has clients, too.
    short-freeze   The leader is suspended until it has a successor. It has clients, too.

A spread database refuses AMQP. So those clients have a database of their own, which the layout `spread` detaches.

A client may fail if no leader is elected within 10 seconds, or if a pause reaches a timeout of its library. The
program counts these exceptions separately, and still checks the other clients of the round.
"""

import argparse
import itertools
import random
import shutil
import statistics
import sys
import tempfile
import time
import traceback
from collections import defaultdict
from collections.abc import Callable, Collection

from tests.crash import failover_works as works
from tests.crash.failover_client import Client, Pace, Work, WrongReply, detect_reconnects
from tests.crash.failover_libraries import CeleryWorkers, NodeLibraries, pika_queue, redis_py
from tests.harness import Cluster, Node, wait_until
from tests.harness.modules import argument_parser
from tests.harness.network import enter_namespace, in_namespace
from tests.harness.nodejs import node_program
from tests.harness.s3_requests import send_signed
from tests.harness.s3_server import KEY, SECRET
from tests.harness.seed import SEED
from tests.harness.shards import detach, key_in, node_of, request, spread, wait_for_shards, wait_until_settled
from tests.harness.waiting import WAIT_SECONDS

FAULTS = ("kill", "freeze", "stop", "transfer", "short-freeze", "partition", "rolling")
NODE_COUNT = 3
NODE_LIBRARIES = NodeLibraries()
CELERY = CeleryWorkers()
# Whichever leader fails, one of these waits for its successor.
PLAIN_WORKS = (works.increment, works.increment_in_amqp_database)
GROUPS: dict[str, tuple[Work, ...]] = {
    "incr": (*PLAIN_WORKS, works.every_shard),
    "plain": (works.pipeline, works.transaction, works.pipelined_transactions, works.across_shards),
    "scripts": (works.script, works.loaded_script),
    "blocking": (works.blocked_pop, works.blocked_read),
    "pubsub": (works.publish, works.publish_in_pipeline, works.publish_in_transaction, works.keyspace_events),
    "tracking": (works.tracking,),
    "http": (works.http_counter,),
    "s3": (works.s3_put,),
    "redis-py": (redis_py,),
    "ioredis": (NODE_LIBRARIES.ioredis,),
    "bullmq": (NODE_LIBRARIES.bullmq,),
    "pika": (pika_queue,),
    "celery": (CELERY.celery_on_amqp, CELERY.celery_on_redis),
}
AMQP_WORKS = (pika_queue, CELERY.celery_on_amqp)
# Each limit is a little lower than its timeout, which may have begun before the step.
# A node waits 10 seconds for a leader.
LEADER_WAIT_S = 9
# redis-py resends after 5 seconds of silence. BullMQ reconnects if a pop that blocks for 5 seconds does not return.
LIBRARY_WAIT_S = 4.5
# A leader keeps the AMQP sessions of a silent node for 7 seconds.
AMQP_GRACE_S = 6
# A subscription is confirmed after a second, even if a slow node does not know it yet.
SUBSCRIBE_WAIT_S = 0.9
# PUBLISH counts the subscribers of a silent node for 5 seconds.
SUBSCRIBERS_KEPT_S = 3.5
SUBSCRIBERS_CLOSED = "closing the connections of all subscribers"
# While a node starts, the clients leave it the CPU.
SLOW_PACE_S = 0.1
# A follower with less than 5 GiB of free space forwards S3 connections, which then end with the leader.
DISK_BYTES = 8 << 30


def await_progress(clients: list[Client]) -> None:
    """Waits until each client has begun and ended another step, or has failed."""
    for client, goal in [(client, client.count + 2) for client in clients]:
        wait_until(
            lambda client=client, goal=goal: client.error or goal <= client.count,
            f"{client.name} makes progress",
            timeout=2 * WAIT_SECONDS,
        )


def inject(cluster: Cluster, fault: str, victim: Node, clients: list[Client]) -> None:
    """Lets `victim` suffer a fault."""
    match fault:
        case "kill":
            victim.kill()
        case "stop" | "rolling":
            victim.stop()
        case "freeze":
            victim.pause()
        case "short-freeze":
            victim.pause()
            await_progress([one for one in clients if one.work in PLAIN_WORKS and one.node is not victim])
            victim.resume()
        case "partition":
            for node in set(cluster.nodes) - {victim}:
                cluster.block(victim, node)
                cluster.block(node, victim)
        case "transfer":
            term = cluster.term()

            def is_transferred() -> bool:
                cluster.leader().try_call("CLUSTER", "FAILOVER")
                return term < cluster.term()

            wait_until(is_transferred, "another node leads")


def has_stalled(client: Client, pause_s: float) -> bool:
    """Returns whether a node that answered late explains the failure of a subscriber or a tracking client."""
    # A Celery worker subscribes to its commands, and to the events of the others.
    if client.work not in (*GROUPS["pubsub"], *GROUPS["tracking"], CELERY.celery_on_redis):
        return False
    is_logged = any(SUBSCRIBERS_CLOSED in log for log in client.logs())
    has_subscribed_late = client.count == 1 and SUBSCRIBE_WAIT_S <= client.pause_s()
    return has_subscribed_late or is_logged or SUBSCRIBERS_KEPT_S <= pause_s


class Rounds:
    """Plays rounds, and collects their pauses and exceptions."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.random = random.Random(SEED)
        self.faults = [fault for fault in options.only for _ in range(NODE_COUNT if fault == "rolling" else 1)]
        # By fault: the pause of a plain INCR, and the pause and the work of the slowest client.
        self.pauses: dict[str, list[tuple[float, float, str]]] = defaultdict(list)
        # The numbers of the rounds, by reason.
        self.exceptions: dict[str, set[int]] = defaultdict(set)

    def play_cluster(self, numbers: range) -> None:
        """Plays these rounds on a new cluster."""
        flags = f"--partitions 4 --notify-keyspace-events {works.EVENT_CLASSES}"
        env = {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET}
        with Cluster(
            flags, size=NODE_COUNT, s3=True, amqp=True, env=env, disk_bytes=DISK_BYTES, elections=True
        ) as cluster:
            cluster.write("first")
            assert send_signed(cluster.leader(), "PUT", f"/{works.BUCKET}").status == 200
            if self.options.layout == "spread":
                spread(cluster, 0, 2)
                detach(cluster, works.AMQP_DB)
            try:
                for number in numbers:
                    fault = self.faults[number % len(self.faults)]
                    victim = cluster.nodes[number % NODE_COUNT] if fault == "rolling" else None
                    splits = number + 1 - numbers.start == self.options.split_every
                    self._play(cluster, number, fault, victim, splits=splits)
            finally:
                CELERY.keep_only([])

    def _play(self, cluster: Cluster, number: int, fault: str, victim: Node | None, *, splits: bool) -> None:
        used = [shard for shard in wait_until_settled(cluster)["shards"] if {0, works.AMQP_DB} & {*shard["databases"]}]
        random.Random(number).shuffle(used)
        victim = victim or (cluster.leader() if fault == "transfer" else node_of(cluster, used[0]["leader"]))
        shards = [shard for shard in used if 0 in shard["databases"]]
        shards.sort(key=lambda shard: node_of(cluster, shard["leader"]) is not victim)
        nodes = [node for node in cluster.nodes if node is not victim or fault in ("transfer", "short-freeze")]
        CELERY.keep_only(nodes)
        pace = Pace(self.options.pace_ms / 1000)
        clients = []
        for group, (index, node) in itertools.product(sorted({"incr", *self.options.clients}), enumerate(nodes)):
            for work in GROUPS[group]:
                name = f"{number}-{victim.number}-{node.number}-{work.__name__}"
                keys = [key_in(shards[0], name), key_in(shards[-1], f"{name}-other")]
                clients.append(Client(work, node, nodes[index - 1], keys, pace))
        print(f"round {number}: {fault} of node {victim.number}{' during a split' if splits else ''}", flush=True)
        try:
            self._disturb(cluster, clients, fault, victim, splits=splits)
        finally:
            pace.is_over = True
        wait_until(lambda: not any(map(Client.is_alive, clients)), "the clients end", timeout=2 * WAIT_SECONDS)
        self._judge(number, clients, victim)

    def _disturb(self, cluster: Cluster, clients: list[Client], fault: str, victim: Node, *, splits: bool) -> None:
        """Starts the clients, and takes them through the fault and the return of the node."""
        pace = clients[0].pace
        pace.sleep_s = SLOW_PACE_S
        for client in clients:
            client.start()
        await_progress(clients)
        pace.sleep_s = self.options.pace_ms / 1000
        await_progress(clients)
        counts = {client: client.count for client in clients}
        shard_count = 2 if self.options.layout == "whole" else 4
        if splits:
            request(cluster, "SPREAD", 0, "SHARDS", shard_count, "FORCE")
            # The fault hits a different step of each split.
            time.sleep(self.random.uniform(0, 0.5))
        inject(cluster, fault, victim, clients)
        await_progress(clients)
        self._note_pauses(f"{fault} during a split" if splits else fault, counts)
        counts = {client: client.count for client in clients}
        pace.sleep_s = SLOW_PACE_S
        cluster.heal()
        if splits:
            wait_for_shards(cluster, 0, shard_count)
        cluster.term()
        cluster.wait_until_serving()
        wait_until_settled(cluster)
        await_progress(clients)
        self._note_pauses("after the fault", counts)

    def _note_pauses(self, name: str, counts: dict[Client, int]) -> None:
        pauses = {client: client.pause_s(since=count) for client, count in counts.items()}
        plain_s = max(pause_s for client, pause_s in pauses.items() if client.work in PLAIN_WORKS)
        slowest = max(pauses, key=pauses.__getitem__)
        self.pauses[name].append((plain_s, pauses[slowest], slowest.work.__name__))

    def _judge(self, number: int, clients: list[Client], victim: Node) -> None:
        failures = []
        for client in filter(lambda client: client.error, clients):
            text = f"{client.name}, step {client.count - 1}, {client.step_times_s[-1]:.2f} s: {client.error!r}"
            if reason := self._exception_for(client, clients, victim):
                print(f"  {reason}: {text}")
                self.exceptions[reason].add(number)
                CELERY.keep_only([])
            else:
                traceback.print_exception(client.error, limit=3, chain=False)
                failures.append(text)
        assert not failures, "\n".join([f"in round {number}, these clients have failed:", *failures])

    def _exception_for(self, client: Client, clients: list[Client], victim: Node) -> str | None:
        """Returns why this client was allowed to fail, if it was."""
        if client.work in (redis_py, NODE_LIBRARIES.bullmq) and LIBRARY_WAIT_S <= client.pause_s() < WAIT_SECONDS:
            return "a timeout of a library"
        # A lost message also causes a long pause, so the client's own pause does not show that a leader was missing.
        pause_s = max(one.pause_s() for one in clients if one.work in GROUPS["incr"])
        if self.options.busy:
            # One step can span several elections. A step that has never ended does not count.
            pause_s = max(pause_s, client.step_times_s[-1]) if client.pause_s() < WAIT_SECONDS else pause_s
            if has_stalled(client, pause_s):
                return "a stalled node"
        if isinstance(client.error, WrongReply):
            return None
        if client.work in AMQP_WORKS and AMQP_GRACE_S <= pause_s and (self.options.busy or client.node is victim):
            return "a stalled node"
        return "no leader in time" if LEADER_WAIT_S <= pause_s else None

    def report(self) -> None:
        """Prints the pauses and the exceptions. Fails if most rounds have one."""
        print(f"{'pauses in seconds':28} count  INCR: median  longest  slowest client: median  longest")
        for name, rows in sorted(self.pauses.items()):
            plain, slowest, names = zip(*rows, strict=True)
            print(
                f"{name:28} {len(rows):5} {statistics.median(plain):13.2f} {max(plain):8.2f}"
                f" {statistics.median(slowest):23.2f} {max(slowest):8.2f}  {names[slowest.index(max(slowest))]}"
            )
        for reason, numbers in self.exceptions.items():
            print(f"rounds with {reason}: {len(numbers)}")
        count = len(set().union(*self.exceptions.values()))
        assert self.options.busy or 2 * count < self.options.rounds, "most rounds have an exception"
        print(f"{self.options.rounds} rounds, {count} of them with an exception")


def list_of(choices: Collection[str]) -> Callable[[str], list[str]]:
    """Returns a parser for some of `choices`, with commas between them."""

    def parse(text: str) -> list[str]:
        if not set(names := text.split(",")) <= set(choices):
            raise argparse.ArgumentTypeError(f"choose from {', '.join(choices)}")
        return names

    return parse


def main() -> int:
    """Runs the rounds that the command line asks for."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=200)
    parser.add_argument("--only", type=list_of(FAULTS), default=FAULTS, help="the faults, with commas between them")
    parser.add_argument("--layout", choices=("whole", "spread"), default="spread")
    parser.add_argument(
        "--clients", type=list_of(GROUPS), default=list(GROUPS), help=f"some of {', '.join(GROUPS)}; incr always runs"
    )
    parser.add_argument(
        "--split-every",
        type=int,
        metavar="N",
        help="split the database during every Nth round; a new cluster follows, because shards never merge",
    )
    parser.add_argument("--pace-ms", type=float, default=10, help="how long a client sleeps between two steps")
    parser.add_argument(
        "--busy",
        action="store_true",
        help="for an overloaded machine: any node may stall, and any number of rounds may have an exception",
    )
    options = parser.parse_args()
    if {"ioredis", "bullmq"} & set(options.clients):
        # This installs the libraries, which is impossible in the private network.
        node_program("failover.js")
    if "partition" in options.only:
        enter_namespace()
    options.only = [fault for fault in options.only if fault != "partition" or in_namespace()]
    if not options.only:
        parser.error("no fault is left")
    if "s3" in options.clients and shutil.disk_usage(tempfile.gettempdir()).free < DISK_BYTES:
        print(f"less than {DISK_BYTES >> 30} GiB of free space: no S3 clients", flush=True)
        options.clients.remove("s3")
    detect_reconnects()
    rounds = Rounds(options)
    with NODE_LIBRARIES:
        if {"ioredis", "bullmq"} & set(options.clients):
            NODE_LIBRARIES.start()
        length = options.split_every or options.rounds
        for first in range(0, options.rounds, length):
            rounds.play_cluster(range(first, min(first + length, options.rounds)))
    rounds.report()
    return 0


if __name__ == "__main__":
    sys.exit(main())
