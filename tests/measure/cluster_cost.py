"""Compares the CPU time that a cluster needs for SET and GET with that of an earlier build.

Both clusters run at once, and `redis-benchmark` loads them in turns, with 100,000 keys and values of 64 bytes. The figures are the
medians of the rounds, in CPU microseconds for one command.
"""

import contextlib
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from tests.harness import Cluster, shards
from tests.harness.cluster import Node
from tests.harness.modules import argument_parser
from tests.harness.paths import LARDER


@dataclass(frozen=True)
class Workload:
    targets: Callable[[Cluster], list[Node]]  # The nodes that share the connections.
    command: str = "SET"
    pipeline: int = 1
    connection_count: int = 50
    combine: Callable[[list[float]], float] = sum  # The CPU time of all nodes, or that of the busiest.
    node_count: int = 3
    is_spread: bool = False


FOLLOWER = Workload(lambda cluster: [cluster.follower()])
WHOLE = Workload(Cluster.running, pipeline=16, connection_count=1800, combine=max)
SPREAD = replace(WHOLE, is_spread=True)
WORKLOADS = {
    "SET of one client, at the leader": Workload(lambda cluster: [cluster.leader()], connection_count=1),
    "SET through a follower": FOLLOWER,
    "pipelined SET through a follower": replace(FOLLOWER, pipeline=16),
    "GET through a follower": replace(FOLLOWER, command="GET"),
    "pipelined GET through a follower": replace(FOLLOWER, command="GET", pipeline=16),
    "SET, busiest of 3 whole": replace(WHOLE, pipeline=1),
    "pipelined SET, busiest of 3 whole": WHOLE,
    "SET, busiest of 3 spread": replace(SPREAD, pipeline=1),
    "pipelined SET, busiest of 3 spread": SPREAD,
    "SET, busiest of 9 spread": replace(SPREAD, pipeline=1, node_count=9),
    "pipelined SET, busiest of 9 spread": replace(SPREAD, node_count=9),
}


@contextlib.contextmanager
def started(program: Path, workload: Workload) -> Iterator[Cluster]:
    with Cluster("--segment-bytes 64mb", size=workload.node_count, program=program, elections=True) as cluster:
        if workload.is_spread:
            shards.request(cluster, "SPREAD", 0)
            cluster.leader().cli("wait").check_returncode()
            shards.wait_until_settled(cluster)
        cluster.prevent_elections()
        yield cluster


def cpu_us(cluster: Cluster, workload: Workload, count: int) -> float:
    """Sends about `count` commands, and returns the CPU time for one."""
    targets = workload.targets(cluster)
    sizes = f"-c {workload.connection_count // len(targets)} -n {count // len(targets)} -P {workload.pipeline}"
    line = f"redis-benchmark -q -t {workload.command} -r 100000 -d 64 {sizes}"
    before = [node.cpu_seconds() for node in cluster.nodes]
    loads = [subprocess.Popen([*line.split(), "-p", str(node.port)], stdout=subprocess.DEVNULL) for node in targets]
    assert not any([load.wait() for load in loads])  # noqa: C419
    seconds = [node.cpu_seconds() - begun for node, begun in zip(cluster.nodes, before, strict=True)]
    return workload.combine(seconds) / count * 1e6


def row(workload: Workload, baseline: Path, round_count: int, round_seconds: float) -> str:
    with started(baseline, workload) as old, started(LARDER, workload) as new:
        for cluster in (old, new):
            cpu_us(cluster, replace(FOLLOWER, pipeline=100), 500_000)
        count, begun = max(5_000, 40 * workload.connection_count * workload.pipeline), time.monotonic()
        cpu_us(old, workload, count)
        count = int(count * round_seconds / (time.monotonic() - begun))
        rounds = [[cpu_us(cluster, workload, count) for cluster in (old, new)] for _ in range(round_count)]
    old_us, new_us = map(statistics.median, zip(*rounds, strict=True))
    ratios = sorted(ours / theirs for theirs, ours in rounds)
    return f"{old_us:.2f} | {new_us:.2f} | {statistics.median(ratios):.2f} ({ratios[0]:.2f}..{ratios[-1]:.2f})"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("baseline", type=Path, help="the earlier build of larder")
    parser.add_argument("part", nargs="?", default="", help="run only the workloads whose names contain this text")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=6, help="about the length of a round")
    options = parser.parse_args()
    if not (names := [name for name in WORKLOADS if options.part in name]):
        parser.error(f"no workload has {options.part!r} in its name")
    print("| workload | baseline, CPU µs | this build, CPU µs | ratio |\n|---|---:|---:|---:|")
    for name in names:
        print(f"| {name} | {row(WORKLOADS[name], options.baseline, options.rounds, options.seconds)} |", flush=True)


if __name__ == "__main__":
    main()
