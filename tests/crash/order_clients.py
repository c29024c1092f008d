"""Clients that store a row, a job and a file in one commit, and the check that all three or none exist."""

import contextlib
import itertools
import random
import threading
from collections.abc import Iterator, Sequence

from tests.crash.transaction_clients import TIMEOUT_S, TRANSIENT, atomically, is_whole, run_until_answered
from tests.harness import Background, Connection, Refused, Server, wait_until

BUCKET, QUEUE, INDEX = "invoices", "mail", "orders"
CLIENT_COUNT = 3
# Larger bodies have files.
INLINE_BYTES_MAX = 48 << 10


def has_file(number: int) -> bool:
    return number % 3 == 0


def invoice_of(number: int) -> bytes:
    """Returns the body of an order's blob."""
    return random.Random(number).randbytes(INLINE_BYTES_MAX + 1 if has_file(number) else 100)


def commit_of(number: int) -> list[Sequence[object]]:
    """Returns the commands that store an order."""
    return [
        ("ATOMIC",),
        ("HSET", f"order:{number}", "total", 42),
        ("BLOB", "PUT", BUCKET, number, invoice_of(number)),
        ("ADDJOB", QUEUE, number, 0),
        ("RPUSH", INDEX, number),
    ]


def audit_orders(server: Server) -> list[int]:
    """Checks that each order of database 0 is whole, and stored once. Returns their numbers."""
    everything = 1_000_000
    index, rows, jobs = run_until_answered(
        server, ("LRANGE", INDEX, 0, -1), ("KEYS", "order:*"), ("QPEEK", QUEUE, everything), ("BLOB", "BUCKETS")
    )[:3]
    numbers = sorted(map(int, index))
    assert sorted(int(row.removeprefix(b"order:")) for row in rows) == numbers
    assert sorted(int(body) for _, _, body in jobs) == numbers
    with contextlib.closing(server.http()) as api:
        for number in numbers:
            assert api.request("GET", f"/v1/blobs/{BUCKET}/{number}").body == invoice_of(number), number
    blobs, _, cursor = server.call("BLOB", "LIST", BUCKET, "", "COUNT", 1000)
    assert len(blobs) == len(numbers) or cursor, "a blob has no order"
    return numbers


def is_clean(server: Server, numbers: set[int]) -> bool:
    """Whether a node has no lock, and exactly the files of these orders. Those that wait for an archive do not count."""
    info = server.info("clients")
    files = [path for path in server.blob_files() if path.name != "RETAIN" and "retained" not in path.parts]
    is_unlocked = info["locking_transactions"] == info["partial_transactions"] == "0"
    return is_unlocked and len(files) == sum(map(has_file, numbers))


class Orders:
    """The clients of one cluster."""

    def __init__(self, nodes: Sequence[Server]) -> None:
        self.nodes, self.numbers = nodes, itertools.count()
        self.stored: set[int] = set()
        self.refused: set[int] = set()
        assert nodes[0].call("BLOB", "CREATE", BUCKET) == b"OK"

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Runs the clients."""
        over = threading.Event()
        threads = [Background(self._run, random.Random(index), over) for index in range(CLIENT_COUNT)]
        try:
            yield
        finally:
            over.set()
            for thread in threads:
                thread.result()

    def _run(self, rng: random.Random, over: threading.Event) -> None:
        while not over.wait(0.02):
            node = rng.choice(self.nodes)
            with contextlib.suppress(*TRANSIENT), Connection(node.port, node.host, TIMEOUT_S) as connection:
                for number in itertools.islice(self.numbers, 5):
                    reply = atomically(connection, *commit_of(number))
                    assert (
                        is_whole(reply)
                        or "CLUSTERDOWN" in str(reply)
                        or "TRYAGAIN" in str(reply)
                        or "UNCERTAIN" in str(reply)
                    ), reply
                    (self.refused if isinstance(reply, Refused) else self.stored).add(number)

    def wait_for(self, count: int) -> None:
        """Waits until so many further orders are stored."""
        wanted = len(self.stored) + count
        wait_until(lambda: wanted <= len(self.stored), "the clients store orders")

    def check(self) -> None:
        """Checks the orders against the replies, and waits until no lock and no file without a blob is left."""
        numbers = set(audit_orders(self.nodes[0]))
        assert self.stored <= numbers and not self.refused & numbers
        wait_until(
            lambda: all(is_clean(node, numbers) for node in self.nodes),
            "no lock or stray file is left",
            timeout=120,
            ignore=TRANSIENT,
        )
