"""The bytes that light and bursty loads write to disk with default settings, compared with Valkey and its append-only file.

Both servers have a backlog of 30 MB in a list, which the loads do not touch. A step of a load passes an element through another list, and
adds to a stream and a sorted set of bounded size. All data is random, so that it does not compress.
"""

import contextlib
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from tests.harness.modules import argument_parser
from tests.harness.paths import LARDER
from tests.harness.resp import encode
from tests.harness.server import RedisServer, Server
from tests.measure.small_changes import Command, await_idle, send

ELEMENT_BYTES, BACKLOG_COUNT, KEPT_COUNT = 500, 60_000, 10_000
PIPELINE = 100


class Load(NamedTuple):
    """Bursts of steps, each followed by a pause."""

    burst_count: int
    step_count: int
    pause_seconds: float


LOADS = {"light": Load(1_200, 10, 0.05), "bursty": Load(50, 3_000, 1.5)}


def steps(dice: random.Random, count: int) -> Iterator[Command]:
    for _ in range(count):
        yield "LPUSH", "queue", dice.randbytes(ELEMENT_BYTES)
        yield "RPOP", "queue"
        yield "XADD", "events", "MAXLEN", "~", KEPT_COUNT, "*", "data", dice.randbytes(ELEMENT_BYTES)
        yield "ZADD", "scores", dice.randrange(1_000_000), dice.randrange(KEPT_COUNT)


def measure(servers: list[Server], load: Load) -> list[float]:
    """Returns the bytes that each server writes for a byte from its client."""
    dice, sent_bytes = random.Random(1), 0
    backlog: list[Command] = [("RPUSH", "backlog", dice.randbytes(ELEMENT_BYTES)) for _ in range(BACKLOG_COUNT)]
    for server in servers:
        server.start()
        send(server, backlog, PIPELINE)
        server.call("BGREWRITEAOF")
    before = [await_idle(server) for server in servers]
    for _ in range(load.burst_count):
        burst = list(steps(dice, load.step_count))
        sent_bytes += sum(len(encode(*command)) for command in burst)
        for server in servers:
            send(server, burst, PIPELINE)
        time.sleep(load.pause_seconds)
    return [(await_idle(server) - start) / sent_bytes for server, start in zip(servers, before, strict=True)]


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--baseline", type=Path, action="append", default=[], help="another build of Larder")
    options = parser.parse_args()
    names = ["Valkey", "Larder", *map(str, options.baseline)]
    print(f"| bytes written for a byte from the client | {' | '.join(names)} |\n|---|{'---:|' * len(names)}")
    for name, load in LOADS.items():
        builds = [Server(program=path) for path in (LARDER, *options.baseline)]
        with contextlib.ExitStack() as stack:
            servers = [stack.enter_context(server) for server in (RedisServer(program="valkey-server"), *builds)]
            print(f"| {name} | {' | '.join(f'{ratio:.2f}' for ratio in measure(servers, load))} |", flush=True)


if __name__ == "__main__":
    main()
