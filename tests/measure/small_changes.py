"""The bytes that small changes write to data that exceeds memory, compared with Kvrocks.

    load ─► settle ─► the changes ─► settle

To settle, a server runs COMPACT, and is left alone until it writes no more. Bytes are those that the kernel counts for the process.
All data is random, so that it does not compress.
"""

import itertools
import random
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from tests.harness import Refused, Server
from tests.harness.files import allocated_bytes
from tests.harness.modules import argument_parser

KIB, MIB = 1 << 10, 1 << 20
CHANGE_COUNT = 40_000
QUIET_SECONDS = 3
KVROCKS_FLAGS = (
    "--rocksdb.block_cache_size 8 --rocksdb.write_buffer_size 8 --rocksdb.max_write_buffer_number 2 "
    "--rocksdb.compression lz4 --rocksdb.wal_ttl_seconds 0 --rocksdb.wal_size_limit_mb 0"
)

Command = tuple[object, ...]
Commands = Callable[[random.Random], Iterable[Command]]


class Load(NamedTuple):
    """Data, and the commands that are measured on it."""

    fill: Commands
    change: Commands
    # The pipeline's length.
    batch: int = 50


LOADS = {
    "RPUSH": Load(
        lambda dice: (("RPUSH", key, *(dice.randbytes(100) for _ in range(400))) for key in range(2_000)),
        lambda dice: (("RPUSH", dice.randrange(2_000), dice.randbytes(100)) for _ in range(CHANGE_COUNT)),
    ),
    "SETBIT": Load(
        lambda dice: (
            ("SETBIT", key, (block + 1) * 8 * KIB - 1 - dice.randrange(8 * KIB), 1)
            for key in range(100)
            for block in reversed(range(KIB))
        ),
        lambda dice: (("SETBIT", dice.randrange(100), dice.randrange(8 * MIB), 1) for _ in range(CHANGE_COUNT)),
    ),
    "SETBIT-after-SET": Load(
        lambda dice: (("SET", key, dice.randbytes(MIB)) for key in range(100)),
        lambda dice: (("SETBIT", dice.randrange(100), dice.randrange(8 * MIB), 1) for _ in range(CHANGE_COUNT)),
    ),
    "ZADD": Load(
        lambda _: (),
        lambda dice: (
            ("ZADD", "k", *(part for _ in range(100) for part in (dice.random(), dice.randbytes(100))))
            for _ in range(6_000)
        ),
        batch=5,
    ),
}


class Kvrocks(Server):
    """A Kvrocks server with 8 MiB for its cache, and 16 MiB for its write buffers."""

    def command(self) -> list[str]:
        where = ["--dir", str(self.dir), "--bind", self.host, "--port", str(self.port)]
        return [str(self.program), *where, *KVROCKS_FLAGS.split()]


def written_bytes(server: Server) -> int:
    """Returns the bytes that the process has sent to the disk, or left in the page cache for it."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{server.pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def send(server: Server, commands: Iterable[Command], batch: int) -> None:
    """Sends the commands in pipelines."""
    remaining: Iterator[Command] = iter(commands)
    with server.connect() as client:
        while pipeline := list(itertools.islice(remaining, batch)):
            refused = [reply for reply in client.pipeline(pipeline) if isinstance(reply, Refused)]
            assert not refused, refused[0]


def await_idle(server: Server) -> int:
    """Returns the bytes written once the server is idle."""
    before = -MIB
    while before + 64 * KIB < (before := written_bytes(server)):
        time.sleep(QUIET_SECONDS)
    return before


def settle(server: Server) -> int:
    """Compacts, and returns the bytes written once the server is idle."""
    server.call("COMPACT")
    return await_idle(server)


def measure(server: Server, load: Load) -> tuple[int, int]:
    """Returns the bytes that the changes write, and the disk space after them."""
    with server:
        server.start()
        send(server, load.fill(random.Random(1)), load.batch)
        before = settle(server)
        send(server, load.change(random.Random(2)), load.batch)
        return settle(server) - before, allocated_bytes(server.dir)


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--kvrocks", help="the program; without it, only Larder runs")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=list(LOADS))
    options = parser.parse_args()
    for name in options.loads:
        servers = {"larder": Server("--maxmemory 16mb", sync="os")}
        # Kvrocks has no bit commands for a string.
        if options.kvrocks and name != "SETBIT-after-SET":
            servers["kvrocks"] = Kvrocks(program=options.kvrocks)
        figures = {product: measure(server, LOADS[name]) for product, server in servers.items()}
        for product, (written, space) in figures.items():
            each = "" if name == "ZADD" else f", {written / CHANGE_COUNT / KIB:.2f} KiB each"
            print(f"{name}, {product}: {written // MIB} MiB written{each}; {space // MIB} MiB on disk", flush=True)


if __name__ == "__main__":
    main()
