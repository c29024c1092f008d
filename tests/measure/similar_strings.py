"""The CPU time of a script that reads a list of JSON jobs of 1 KB with LRANGE, in Larder and in `redis-server`.

The jobs differ only in their ID. Each round runs the script for a second or more, and the median of the rounds counts.
"""

import json
import statistics
import time

from tests.harness import RedisServer, Server
from tests.harness.modules import argument_parser

JOB_BYTES = 1024
# The kernel counts CPU time in steps of 10 ms.
ROUND_SECONDS_MIN = 1
SCRIPT = "return #redis.call('LRANGE', KEYS[1], 0, -1)"


def job(number: int) -> str:
    """Returns a job whose ID lies between the bytes that an unchanged Lua 5.1 hashes."""
    fields = {"id": f"{number:08}", "class": "SendEmail", "args": ""}
    return json.dumps(fields | {"args": "x" * (JOB_BYTES - len(json.dumps(fields)))})


def cpu_ms(server: Server, job_count: int, round_count: int) -> float:
    """Returns the CPU time of one run. Each run follows a SCRIPT FLUSH, and so finds none of the strings in Lua."""
    server.start()
    rounds = []
    with server.connect() as client:
        for start in range(0, job_count, 1000):
            end = min(start + 1000, job_count)
            assert client.call("RPUSH", "jobs", *map(job, range(start, end))) == end
        for _ in range(round_count):
            cpu_before, deadline, run_count = server.cpu_seconds(), time.monotonic() + ROUND_SECONDS_MIN, 0
            while time.monotonic() < deadline:
                assert client.call("SCRIPT", "FLUSH", "SYNC") == b"OK"
                assert client.call("EVAL", SCRIPT, 1, "jobs") == job_count
                run_count += 1
            rounds.append((server.cpu_seconds() - cpu_before) * 1000 / run_count)
    return statistics.median(rounds)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--jobs", type=int, nargs="+", default=[2_000, 20_000])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    print("| jobs | Larder | Redis | Larder ÷ Redis |\n|---:|---:|---:|---:|")
    for job_count in options.jobs:
        with Server() as larder, RedisServer() as redis:
            ours, theirs = (cpu_ms(server, job_count, options.rounds) for server in (larder, redis))
        print(f"| {job_count:,} | {ours:,.1f} ms | {theirs:,.1f} ms | {ours / theirs:.2f} |", flush=True)


if __name__ == "__main__":
    main()
