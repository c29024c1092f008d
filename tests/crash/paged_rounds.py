"""Takes one collection of each type, several times as large as `maxmemory`, through a crash, a new member and a restore.

    load | change at random | kill -9, restart | a new member takes over | back up, restore | export, import

After each step, every element must be as written, and the anonymous memory of each process must have stayed below 1.25 times
the limit plus 64 MiB.
"""

import contextlib
import itertools
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from typing import Any

from tests.harness import Cluster, Connection, Server, ServerDied
from tests.harness.modules import argument_parser
from tests.harness.paths import LARDER
from tests.operations.backups import backups_in

ELEMENT_BYTES, BATCH_COUNT = 1000, 1000
NOISE = random.Random(0).randbytes(1 << 20)
TYPES = ("hash", "set", "zset", "list", "stream")

Command = tuple[object, ...]


def text(number: int, version: int = 0) -> bytes:
    """Returns a unique element that does not compress."""
    start = (number * 104_729 + version * 7_919) % (len(NOISE) - ELEMENT_BYTES)
    return b"%011d:%d" % (number, version) + NOISE[start : start + ELEMENT_BYTES - 13]


class Collection:
    """The expected elements of the key `kind`. They are numbered, and a change replaces or removes one."""

    def __init__(self, kind: str, count: int) -> None:
        self.kind, self.count = kind, count
        self.changed: set[int] = set()

    def add(self, number: int) -> Command:
        """Returns the command that adds an element."""
        return {
            "hash": ("HSET", "hash", number, text(number)),
            "set": ("SADD", "set", text(number)),
            "zset": ("ZADD", "zset", number, text(number)),
            "list": ("RPUSH", "list", text(number)),
            "stream": ("XADD", "stream", f"1-{number}", "field", text(number)),
        }[self.kind]

    def change(self, number: int) -> Command:
        """Returns the command that changes an element."""
        self.changed.add(number)
        return {
            "hash": ("HSET", "hash", number, text(number, 1)),
            "set": ("SREM", "set", text(number)),
            "zset": ("ZADD", "zset", number + 0.5, text(number)),
            "list": ("LSET", "list", number, text(number, 1)),
            "stream": ("XDEL", "stream", f"1-{number}"),
        }[self.kind]

    def elements(self, client: Connection) -> Iterator[tuple[int, Any]]:
        """Reads all elements in steps. Yields the number of each, and what it has."""
        if self.kind in ("hash", "set"):
            cursor = None
            while cursor != b"0":
                cursor, found = client.call(f"{self.kind[0]}SCAN", self.kind, cursor or 0, "COUNT", BATCH_COUNT)
                yield from ((int(one[:11]), one) for one in (found[1::2] if self.kind == "hash" else found))
            return
        for first in range(0, self.count, BATCH_COUNT):
            last = first + BATCH_COUNT - 1
            if self.kind == "list":
                yield from enumerate(client.call("LRANGE", "list", first, last), first)
            elif self.kind == "zset":
                found = client.call("ZRANGE", "zset", first, last, "WITHSCORES")
                yield from enumerate(zip(found[::2], map(float, found[1::2]), strict=True), first)
            else:
                entries = client.call("XRANGE", "stream", f"1-{first}", f"1-{last}")
                yield from ((int(name[2:]), fields[1]) for name, fields in entries)

    def expected(self, number: int) -> Any:
        """Returns what an element has, or None if it was removed."""
        is_changed = number in self.changed
        if self.kind == "zset":
            return text(number), number + is_changed / 2
        return None if is_changed and self.kind in ("set", "stream") else text(number, int(is_changed))

    def check(self, server: Server) -> None:
        """Compares every element."""
        seen = set()
        with server.connect() as client:
            for number, found in self.elements(client):
                assert found == self.expected(number), f"{self.kind}: element {number} differs"
                seen.add(number)
        removed = self.changed if self.kind in ("set", "stream") else set()
        assert seen == set(range(self.count)) - removed, f"{self.kind}: elements are missing"


def send(server: Server, commands: Iterable[Command]) -> None:
    """Runs commands in pipelines."""
    commands = iter(commands)
    with server.connect() as client:
        while batch := list(itertools.islice(commands, BATCH_COUNT // 10)):
            errors = [reply for reply in client.pipeline(batch) if isinstance(reply, Exception)]
            assert not errors, errors[0]


@contextlib.contextmanager
def step(name: str, servers: list[Any], limit_bytes: int) -> Iterator[None]:
    """Samples the memory of the servers during a step, and prints its peak."""
    is_over, samples, begun = threading.Event(), [0], time.monotonic()

    def sample() -> None:
        while not is_over.wait(0.02):
            for server in list(servers):
                with contextlib.suppress(ServerDied, OSError, AssertionError):
                    samples.append(server.rss_bytes("RssAnon"))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
    print(f"{name}: {time.monotonic() - begun:.0f} s, at most {max(samples) >> 20} MiB", flush=True)
    assert max(samples) < limit_bytes * 1.25 + (64 << 20), f"{name} needs too much memory"


def run_tool(tool: Server, *args: object) -> None:
    """Runs `larder` as the process of `tool`, so that `step` samples its memory."""
    with subprocess.Popen([str(LARDER), *map(str, args)], stdout=subprocess.PIPE) as process:
        tool.process = process
        summary, _ = process.communicate()
    tool.process = None
    assert process.returncode == 0, summary


def run(collections: list[Collection], limit_bytes: int, dice: random.Random, *, exports: bool) -> None:
    """Takes the collections through all steps, in one database."""
    flags, names = f"--maxmemory {limit_bytes} --partitions 8", ", ".join(one.kind for one in collections)

    def check(server: Server) -> None:
        for one in collections:
            one.check(server)

    with (
        Cluster(flags, size=1, elections=True) as cluster,
        Server(flags, ports=["cluster"]) as restored,
        Server(flags) as imported,
    ):
        first = cluster.nodes[0]
        with step(f"{names}: load and change", cluster.nodes, limit_bytes):
            for one in collections:
                send(first, map(one.add, range(one.count)))
                send(first, map(one.change, dice.sample(range(one.count), one.count // 50)))
        with step(f"{names}: restart", cluster.nodes, limit_bytes):
            first.restart(kill=True)
            cluster.wait_until_serving()
            check(first)
        with step(f"{names}: new member", cluster.nodes, limit_bytes):
            second = cluster.add()
            cluster.make_leader(second)
            check(second)
        cluster.remove(first)
        with step(f"{names}: backup and restore", [second, restored], limit_bytes):
            run_tool(restored, "backup", second.home / "backups", "--port", second.port)
            run_tool(restored, "restore", *backups_in(second.home / "backups"), "--data-dir", restored.dir)
            restored.start()
            check(restored)
        if not exports:
            return
        with step(f"{names}: export and import", [restored, imported], limit_bytes):
            run_tool(imported, "export", imported.home / "dump.rdb", "--port", restored.port)
            run_tool(imported, "import", imported.home / "dump.rdb", "--data-dir", imported.dir, *flags.split())
            imported.start()
            check(imported)


def main() -> int:
    """Runs the types on the command line."""
    parser = argument_parser(__doc__)
    parser.add_argument("types", nargs="*", default=TYPES, help="all by default")
    parser.add_argument("--maxmemory-mib", type=int, default=256)
    parser.add_argument("--factor", type=int, default=10, help="the size of each collection ÷ maxmemory")
    parser.add_argument("--together", action="store_true", help="keep all types in one database")
    parser.add_argument("--no-export", action="store_true", help="end after the restore")
    args = parser.parse_args()
    limit_bytes = args.maxmemory_mib << 20
    collections = [Collection(kind, limit_bytes * args.factor // ELEMENT_BYTES) for kind in args.types]
    for group in [collections] if args.together else [[one] for one in collections]:
        run(group, limit_bytes, random.Random(1), exports=not args.no_export)
    print(f"{len(collections)} collections are equal")
    return 0


if __name__ == "__main__":
    sys.exit(main())
