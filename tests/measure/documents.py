"""Compares JSON documents in Larder and Kvrocks: the server's CPU time for each command, and Larder's memory and journal.

Both servers write their logs without syncing each write. The changed number is in the middle of the document.
"""

import json
import random
import time
from pathlib import Path

from tests.harness import Refused, Server
from tests.harness.modules import argument_parser

KEY_COUNT, PIPELINE = 256, 16
MEMORY_TEXT_BYTES = 100 << 20


class Kvrocks(Server):
    def command(self) -> list[str]:
        return [str(self.program), "--dir", str(self.dir), "--bind", self.host, "--port", str(self.port)]


def document(size: int, seed: int) -> str:
    """Returns an order of exactly `size` bytes, with an item for every 100."""
    rng = random.Random(seed)
    items = [
        {
            "sku": rng.randbytes(8).hex(),
            "count": rng.randrange(99),
            "price": rng.randrange(9999) / 100,
            "tags": ["new", "on sale"],
            "in_stock": True,
        }
        for _ in range(size // 100)
    ]
    return json.dumps({"items": items, "note": ""}, separators=(",", ":"))[:-2].ljust(size - 2, "x") + '"}'


def cpu_us(server: Server, commands: list[tuple[object, ...]], seconds: float) -> float:
    count, before, end = 0, server.cpu_seconds(), time.monotonic() + seconds
    with server.connect() as client:
        while count < len(commands) or time.monotonic() < end:
            replies = client.pipeline(commands[count % len(commands) :][:PIPELINE])
            assert all(reply and not isinstance(reply, Refused) for reply in replies), replies
            count += PIPELINE
    return (server.cpu_seconds() - before) / count * 1e6


def compare(size: int, program: Path, seconds: float) -> None:
    path, keys = f"$.items[{size // 200}].count", range(KEY_COUNT)
    workloads: dict[str, list[tuple[object, ...]]] = {
        "whole write": [("JSON.SET", key, "$", document(size, key)) for key in keys],
        "whole read": [("JSON.GET", key) for key in keys],
        "path write": [("JSON.SET", key, path, number) for number in (7, 700) for key in keys],
        "path read": [("JSON.GET", key, path) for key in keys],
    }
    times = []
    for server in (Server(), Kvrocks(program=program)):
        with server:
            server.start()
            times.append([cpu_us(server, commands, seconds) for commands in workloads.values()])
    for name, ours, theirs in zip(workloads, *times, strict=True):
        print(f"{size} bytes, {name}: Larder {ours:.1f} µs, Kvrocks {theirs:.1f} µs, ratio {ours / theirs:.2f}")


def measure_space(size: int) -> None:
    with Server() as server:
        server.start()
        client, text, count = server.connect(), document(size, 0), MEMORY_TEXT_BYTES // size
        client.call("JSON.SET", "first", "$", text)
        before = int(server.info()["journal_tail_bytes"])
        client.call("JSON.NUMINCRBY", "first", "$.items[1].count", 1000)
        journaled = int(server.info()["journal_tail_bytes"]) - before
        resident = []
        # The first round also fills the server's buffers.
        for prefix in "ab":
            for start in range(0, count, PIPELINE):
                client.pipeline([("JSON.SET", f"{prefix}:{start + at}", "$", text) for at in range(PIPELINE)])
            resident.append(server.rss_bytes("RssAnon"))
        ratio = (resident[1] - resident[0]) / (count * size)
        print(f"{size} bytes: resident memory {ratio:.2f} times the text; a changed number journals {journaled} bytes")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--kvrocks", type=Path, default="kvrocks", help="the program")
    parser.add_argument("--seconds", type=float, default=5, help="for each workload and server")
    parser.add_argument("--sizes", type=int, nargs="+", default=[1 << 10, 100 << 10], help="of documents, in bytes")
    options = parser.parse_args()
    for size in options.sizes:
        compare(size, options.kvrocks, options.seconds)
        measure_space(size)


if __name__ == "__main__":
    main()
