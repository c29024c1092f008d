"""Measures scripts and job libraries in a spread database: three nodes, and four shards.

Each figure is the CPU time of all nodes. It prints the median and the range of the rounds.
"""

import functools
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Callable

import redis
import rq

from tests.harness import Cluster
from tests.harness.modules import argument_parser
from tests.harness.nodejs import node_program
from tests.harness.shards import key_in, shards_of, spread

SPREAD_DB, WHOLE_DB = 0, 1
SCRIPT = "redis.call('INCR', KEYS[2]) return redis.call('ZADD', KEYS[1], ARGV[1], ARGV[1])"
SCRIPT_COUNT = 200


def cpu_ms(cluster: Cluster, count: int, work: Callable[[], object]) -> float:
    """Returns the CPU time for each of the `count` operations of `work`."""
    before = sum(node.cpu_seconds() for node in cluster.nodes)
    work()
    return 1000 * (sum(node.cpu_seconds() for node in cluster.nodes) - before) / count


def script_ms(cluster: Cluster, member_count: int, has_tag: bool) -> float:
    """A script increments one key, and adds a member to a sorted set."""
    large, other = (key_in(shard) for shard in shards_of(cluster.nodes[0], SPREAD_DB)[:2])
    other = f"{{{large}}}other" if has_tag else other
    with cluster.nodes[0].connect() as client:
        client.call("DEL", large)
        for start in range(0, member_count, 100):
            client.call("ZADD", large, *(word for at in range(start, start + 100) for word in (at, f"member:{at}")))
        commands = [("EVAL", SCRIPT, 2, large, other, number) for number in range(SCRIPT_COUNT)]
        client.call(*commands[0])
        return cpu_ms(cluster, SCRIPT_COUNT, lambda: [client.call(*command) for command in commands])


def bullmq_ms(cluster: Cluster, count: int, db: int, prefix: str) -> float:
    """BullMQ adds jobs, and then completes them."""
    command = [*node_program("backlog.js"), *map(str, (cluster.nodes[0].port, db, prefix, count))]
    return cpu_ms(cluster, count, lambda: subprocess.run(command, check=True))


def rq_ms(cluster: Cluster, count: int, db: int, name: str) -> float:
    """The same for RQ, whose only hash tag can be in the name of a queue."""
    with redis.Redis(cluster.nodes[0].host, cluster.nodes[0].port, db) as connection:
        queue = rq.Queue(name, connection=connection)

        def work() -> None:
            for _ in range(count):
                queue.enqueue("operator.mul", 6, 7)
            rq.SimpleWorker([queue], connection=connection).work(burst=True, logging_level="ERROR")
            assert queue.finished_job_registry.count == count

        return cpu_ms(cluster, count, work)


def main() -> None:
    """Prints a table."""
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=500)
    options, figures = parser.parse_args(), defaultdict(list)
    with Cluster("--segment-bytes 64mb", elections=True) as cluster:
        spread(cluster, SPREAD_DB, 4)
        script = functools.partial(script_ms, cluster)
        bullmq, rq_job = (functools.partial(measure, cluster, options.jobs) for measure in (bullmq_ms, rq_ms))
        measures: dict[str, Callable[[], float]] = {
            "script, 100 members": lambda: script(100, False),
            "script, 10,000 members": lambda: script(10_000, False),
            "script, 100,000 members": lambda: script(100_000, False),
            "script, 100,000 members, with a hash tag": lambda: script(100_000, True),
            "BullMQ": lambda: bullmq(SPREAD_DB, "bull"),
            "BullMQ, with a hash tag": lambda: bullmq(SPREAD_DB, "{bull}"),
            "BullMQ, whole database": lambda: bullmq(WHOLE_DB, "bull"),
            "RQ": lambda: rq_job(SPREAD_DB, "work"),
            "RQ, with a hash tag": lambda: rq_job(SPREAD_DB, "{work}"),
            "RQ, whole database": lambda: rq_job(WHOLE_DB, "work"),
        }
        for _ in range(options.rounds):
            for name, measure in measures.items():
                assert cluster.nodes[0].call("FLUSHALL") == b"OK"
                figures[name].append(measure())
    for name, found in figures.items():
        print(f"| {name} | {statistics.median(found):.2f} ({min(found):.2f}..{max(found):.2f}) |")


if __name__ == "__main__":
    main()
