"""Compares the throughput of Larder and Valkey for several values of `io-threads`. It is meant for a machine with many cores.

The servers get the first half of the cores, and `valkey-benchmark` 9 the other half. They take turns, with the settings and the
workloads of `tests.measure.commands`, and 50 connections for each thread of the benchmark.
"""

import contextlib
import os
import statistics
import time
from collections.abc import Iterator
from dataclasses import replace

from tests.harness.modules import argument_parser
from tests.harness.server import Server
from tests.measure.commands import WORKLOADS, Workload, fill, new_valkey, send

LOADS = {"SET": WORKLOADS["SET"], "GET": WORKLOADS["GET"], "GET of one key": replace(WORKLOADS["GET"], key_count=1)}
CORES = sorted(os.sched_getaffinity(0))
SERVER_CORES, LOAD_CORES = CORES[: len(CORES) // 2], CORES[len(CORES) // 2 :]


def thousand_per_second(server: Server, workload: Workload, request_count: int) -> float:
    # Without `--threads`, the benchmark ends at once. With it, it ends up to 250 ms late.
    threads = f"--threads {len(LOAD_CORES)} -c {50 * len(LOAD_CORES)}" if len(LOAD_CORES) > 1 else ""
    begun = time.perf_counter()
    send(server, workload, workload.commands, f"{threads} -P {workload.pipeline} -n {request_count}")
    return request_count / (time.perf_counter() - begun) / 1000


def rows(thread_count: int, request_count: int, round_count: int) -> Iterator[str]:
    flags = f"--io-threads {thread_count}"
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(server) for server in (Server(flags), new_valkey(flags))]
        for server in servers:
            os.sched_setaffinity(0, SERVER_CORES)
            server.start()
            os.sched_setaffinity(0, LOAD_CORES)
            fill(server, LOADS["SET"])
        for name, workload in LOADS.items():
            rounds = [
                [thousand_per_second(one, workload, request_count) for one in servers] for _ in range(round_count)
            ]
            larder, valkey = map(statistics.median, zip(*rounds, strict=True))
            ratios = sorted(ours / theirs for ours, theirs in rounds)
            ratio = f"{statistics.median(ratios):.2f} ({ratios[0]:.2f}..{ratios[-1]:.2f})"
            yield f"| {thread_count} | {name} | {larder:,.0f} | {valkey:,.0f} | {ratio} |"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument(
        "threads", nargs="*", type=int, help="by default, the powers of two that fit the servers' cores"
    )
    parser.add_argument("--requests", type=int, default=2_000_000, help="in each round, for each thread of a server")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    if not SERVER_CORES:
        parser.error("this needs at least two cores")
    if min(options.requests, options.rounds, *options.threads) < 1:
        parser.error("the numbers of threads, requests and rounds must be at least 1")
    print("| threads | requests | Larder, thousand/s | Valkey, thousand/s | ratio |\n|---:|---|---:|---:|---:|")
    for count in options.threads or [1 << bits for bits in range(len(SERVER_CORES).bit_length())]:
        for row in rows(count, options.requests * count, options.rounds):
            print(row, flush=True)


if __name__ == "__main__":
    main()
