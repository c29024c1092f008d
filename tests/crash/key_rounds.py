"""Takes many more small keys than fit in `maxmemory` through a crash, a new member and a restore.

    load | overwrite a tenth | kill -9, restart | a new member takes over | back up, restore | export, import

After each step, every key must be as written, and the anonymous memory of each process must have stayed below 1.25 times the
limit plus 64 MiB. A key has 16 bytes, and its value 100 that do not compress. Every third key has a TTL.
"""

import random
import socket
import sys
import time
from collections.abc import Iterable

from tests.crash.paged_rounds import run_tool, step
from tests.harness import Cluster, Server
from tests.harness.files import sizes
from tests.harness.modules import argument_parser
from tests.operations.backups import backups_in

NOISE = random.Random(0).randbytes(1 << 20)
BATCH_COUNT = 500
# The TTL is in the year 2096.
DEADLINE = 4_000_000_000
SET = b"*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$100\r\n%b\r\n"
SET_WITH_TTL = b"*5" + SET[2:] + b"$4\r\nEXAT\r\n$10\r\n%d\r\n" % DEADLINE


def value(number: int, *, is_changed: bool) -> bytes:
    """Returns the first value of a key, or its second one."""
    start = (number * 104_729 + is_changed * 7_919) % (len(NOISE) - 100)
    return NOISE[start : start + 100]


def exchange(server: Server, batches: Iterable[tuple[bytes, bytes]]) -> None:
    """Sends each batch of requests, and compares the bytes of its replies. The server works while the next batch is built."""
    with socket.create_connection((server.host, server.port)) as peer, peer.makefile("rb") as replies:
        pending = b""
        for requests, expected in batches:
            peer.sendall(requests)
            is_equal = (found := replies.read(len(pending))) == pending
            assert is_equal, f"unexpected replies: {found[:200]!r}"
            pending = expected
        assert replies.read(len(pending)) == pending


def batches_of(numbers: range) -> Iterable[range]:
    """Splits a range."""
    return (numbers[start : start + BATCH_COUNT] for start in range(0, len(numbers), BATCH_COUNT))


def write(server: Server, numbers: range, *, is_changed: bool) -> None:
    """Gives these keys their first or second value."""

    def requests(batch: range) -> bytes:
        return b"".join([(SET if n % 3 else SET_WITH_TTL) % (n, value(n, is_changed=is_changed)) for n in batch])

    exchange(server, ((requests(batch), b"+OK\r\n" * len(batch)) for batch in batches_of(numbers)))


def check(server: Server, count: int) -> None:
    """Compares every value, the numbers of keys and of TTLs, and the first TTL of each batch."""

    def pair(batch: range) -> tuple[bytes, bytes]:
        names = b"".join([b"$16\r\nkey:%012d\r\n" % number for number in batch])
        values = b"".join([b"$100\r\n%b\r\n" % value(number, is_changed=number % 10 == 0) for number in batch])
        requests = b"*%d\r\n$4\r\nMGET\r\n%bEXPIRETIME key:%012d\r\n" % (len(batch) + 1, names, batch[0])
        return requests, b"*%d\r\n%b:%d\r\n" % (len(batch), values, -1 if batch[0] % 3 else DEADLINE)

    exchange(server, map(pair, batches_of(range(count))))
    assert server.info("keyspace")["db0"].startswith(f"keys={count},expires={(count + 2) // 3},")


def load_and_restart(server: Server, count: int, limit_bytes: int) -> None:
    """Takes the keys through the steps that need one node."""
    with step("load", [server], limit_bytes):
        write(server, range(count), is_changed=False)
    with step("overwrite", [server], limit_bytes):
        write(server, range(0, count, 10), is_changed=True)
    with step("restart", [server], limit_bytes):
        server.kill()
        begun = time.monotonic()
        server.start()
        assert server.call("GET", "key:000000000001") == value(1, is_changed=False)
        print(f"first reply after {time.monotonic() - begun:.2f} s")
        check(server, count)
    filter_bytes = int(server.info("memory")["larder_key_filter_memory"])
    disk_bytes = sum(sizes(server.dir, "**/*").values())
    print(f"{filter_bytes / count:.2f} bytes of filters and {disk_bytes / count:.0f} bytes of disk for each key")


def run(count: int, limit_bytes: int, flags: str = "", *, exports: bool) -> None:
    """Takes the keys through all steps."""
    flags = f"--maxmemory {limit_bytes} {flags}"
    with (
        Cluster(flags, size=1, elections=True) as cluster,
        Server(flags, ports=["cluster"]) as restored,
        Server(flags) as imported,
    ):
        first = cluster.nodes[0]
        load_and_restart(first, count, limit_bytes)
        with step("new member", cluster.nodes, limit_bytes):
            second = cluster.add()
            cluster.make_leader(second)
            check(second, count)
        cluster.remove(first)
        with step("backup and restore", [second, restored], limit_bytes):
            run_tool(restored, "backup", second.home / "backups", "--port", second.port)
            run_tool(restored, "restore", *backups_in(second.home / "backups"), "--data-dir", restored.dir)
            restored.start()
            check(restored, count)
        if not exports:
            return
        with step("export and import", [restored, imported], limit_bytes):
            run_tool(imported, "export", imported.home / "dump.rdb", "--port", restored.port)
            run_tool(imported, "import", imported.home / "dump.rdb", "--data-dir", imported.dir, *flags.split())
            imported.start()
            check(imported, count)


def main() -> int:
    """Runs the steps on the command line."""
    parser = argument_parser(__doc__)
    parser.add_argument("--keys", type=int, default=10_000_000)
    parser.add_argument("--maxmemory-mib", type=int, default=256)
    parser.add_argument("--single", action="store_true", help="use a single node, and end after the restart")
    parser.add_argument("--no-export", action="store_true", help="end after the restore")
    args = parser.parse_args()
    limit_bytes = args.maxmemory_mib << 20
    if args.single:
        with Server(f"--maxmemory {limit_bytes}") as server:
            server.start()
            load_and_restart(server, args.keys, limit_bytes)
    else:
        run(args.keys, limit_bytes, exports=not args.no_export)
    print(f"{args.keys} keys are equal")
    return 0


if __name__ == "__main__":
    sys.exit(main())
