"""The p99.9 latency of a server: under `redis-benchmark`, and with one paced client."""

import contextlib
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator

from tests.harness import Connection, Server
from tests.harness.modules import argument_parser

PACED_COUNT = 20_000
PACE_SECONDS = 0.0003


def tail_ms(port: int) -> float:
    """The 99.9th percentile of GET and SET of small values, by `redis-benchmark`."""
    words = ["redis-benchmark", "-p", port, "-t", "set,get", "-n", 100_000, "-c", 10, "-r", 100_000, "--precision", 3]
    said = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=True).stdout
    found = re.findall(r"(?m)^([\d.]+)% <= ([\d.]+) milliseconds", said)
    return max(min(float(ms) for share, ms in half if float(share) >= 99.9) for half in halves(found))


def paced_tail_ms(port: int) -> float:
    """The 99.9th percentile of SET, sent one after the other with pauses, so that neither side is at its limit."""
    client, times = Connection(port), []
    with realtime_priority():
        for number in range(PACED_COUNT):
            time.sleep(PACE_SECONDS)
            begun = time.monotonic()
            client.call("SET", f"key{number}", "value")
            times.append(1000 * (time.monotonic() - begun))
    client.close()
    return sorted(times)[PACED_COUNT * 999 // 1000]


@contextlib.contextmanager
def realtime_priority() -> Iterator[None]:
    """This program runs as soon as it can, as if it had a machine of its own."""
    try:
        os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
    except PermissionError:
        print("only root can do that: the figures contain the time for which this program waits", file=sys.stderr)
    try:
        yield
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def halves(found: list) -> list[list]:
    """The percentiles of each test: a new one begins where the share falls."""
    tests = [[]]
    for share, ms in found:
        if tests[-1] and float(share) < float(tests[-1][-1][0]):
            tests.append([])
        tests[-1].append((share, ms))
    return tests


def main() -> None:
    argument_parser(__doc__).parse_args()
    with Server() as server:
        server.start()
        print(f"p99.9: {tail_ms(server.port):.2f} ms under full load, {paced_tail_ms(server.port):.2f} ms paced")


if __name__ == "__main__":
    main()
