"""Compares the CPU time that three nodes need for SET and GET through a follower, with that of an earlier build.

`redis-benchmark` loads both clusters in turns, over 50 connections, with 100,000 keys and values of 64 bytes.
"""

import statistics
import subprocess
import sys
from pathlib import Path

from tests.harness import Cluster
from tests.harness.modules import argument_parser

# The requests of one round, by the length of the pipeline.
REQUEST_COUNTS = {1: 100_000, 16: 600_000}


def cpu_us(cluster: Cluster, command: str, pipeline: int) -> float:
    """Runs one round, and returns the CPU time for one command."""
    count, port = REQUEST_COUNTS[pipeline], cluster.follower().port
    before = sum(node.cpu_seconds() for node in cluster.nodes)
    line = f"redis-benchmark -q -p {port} -t {command} -r 100000 -d 64 -n {count} -P {pipeline}"
    subprocess.run(line.split(), check=True, capture_output=True)
    return (sum(node.cpu_seconds() for node in cluster.nodes) - before) / count * 1e6


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("baseline", type=Path, help="the earlier build of larder")
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    flags = "--segment-bytes 64mb"
    print("| command | pipeline | baseline, CPU µs | this build, CPU µs | ratio |\n|---|---:|---:|---:|---:|")
    with Cluster(flags, program=options.baseline, elections=True) as old, Cluster(flags, elections=True) as new:
        for command in ("SET", "GET"):
            for pipeline in REQUEST_COUNTS:
                rounds = [[cpu_us(cluster, command, pipeline) for cluster in (old, new)] for _ in range(options.rounds)]
                old_us, new_us = map(statistics.median, zip(*rounds, strict=True))
                ratios = sorted(ours / theirs for theirs, ours in rounds)
                ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f}..{ratios[-1]:.2f})"
                print(f"| {command} | {pipeline} | {old_us:.2f} | {new_us:.2f} | {ratio} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
