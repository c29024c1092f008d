"""How long the conversion of a collection into pages delays another key, and how the cost of a command grows with its size.

    load without a limit ─► set maxmemory to a tenth, and time GET in the same partition ─► random reads and writes

Each type is measured at two sizes. The limit grows with the size, so that the same share of the pages is in memory. The page
cache is not limited.
"""

import random
import time
from concurrent.futures import ThreadPoolExecutor

from tests.crash.paged_rounds import ELEMENT_BYTES, TYPES, Collection, Command, send, text
from tests.harness import Server
from tests.harness.modules import argument_parser
from tests.measure.tail_latency import realtime_priority

COMMANDS_MAX = 50_000
OVERHEAD_BYTES = 2 << 20  # Memory that no limit frees.
PROBE_PAUSE_SECONDS, CONVERSION_SECONDS_MAX = 0.001, 600


def reads(kind: str, number: int) -> list[Command]:
    """Returns the commands that read an element."""
    commands: dict[str, list[Command]] = {
        "hash": [("HGET", kind, number)],
        "set": [("SISMEMBER", kind, text(number))],
        "zset": [("ZSCORE", kind, text(number)), ("ZRANK", kind, text(number))],
        "list": [("LINDEX", kind, number)],
        "stream": [("XRANGE", kind, f"1-{number}", "+", "COUNT", 1)],
    }
    return commands[kind]


def convert(server: Server, limit_bytes: int) -> None:
    """Sets the limit, and waits until the server has reached it."""
    deadline = time.monotonic() + CONVERSION_SECONDS_MAX
    assert server.call("CONFIG", "SET", "maxmemory", limit_bytes) == b"OK"
    while int(server.info("memory")["used_memory"]) > 1.1 * limit_bytes + OVERHEAD_BYTES:
        assert time.monotonic() < deadline, "the conversion does not end"
        time.sleep(0.1)


def delays_ms(server: Server, kind: str, limit_bytes: int) -> list[float]:
    """Returns the sorted latencies of a key in the collection's partition during the conversion."""
    probe = f"{{{kind}}}probe"
    delays: list[float] = []
    with server.connect() as client, realtime_priority():
        client.call("SET", probe, "value")
        pool = ThreadPoolExecutor()
        conversion = pool.submit(convert, server, limit_bytes)
        pool.shutdown(wait=False)  # An interrupt must not wait for the conversion.
        while not delays or not conversion.done():
            begun = time.perf_counter()
            assert client.call("GET", probe) == b"value"
            delays.append(1000 * (time.perf_counter() - begun))
            time.sleep(PROBE_PAUSE_SECONDS)
        conversion.result()
    return sorted(delays)


def costs_us(server: Server, collection: Collection) -> dict[str, float]:
    """Returns the server's CPU time for each command."""
    # The warm-up replaces the pages in memory. Otherwise writes would evict clean pages, which costs less.
    warm_count, count = collection.count // 20, min(COMMANDS_MAX, collection.count // 4)
    numbers = random.Random(1).sample(range(collection.count), warm_count + count)
    loads = [
        *zip(*(reads(collection.kind, number) for number in numbers), strict=True),
        tuple(map(collection.change, numbers)),
        tuple(collection.add(collection.count + number) for number in range(len(numbers))),
    ]
    costs = {}
    for commands in loads:
        send(server, commands[:warm_count])
        before = server.cpu_seconds()
        send(server, commands[warm_count:])
        name = f"{commands[0][0]}{' of new elements' if commands is loads[-1] else ''}"
        costs[name] = (server.cpu_seconds() - before) * 1e6 / count
    return costs


def measure(kind: str, size_bytes: int) -> tuple[list[float], dict[str, float]]:
    """Returns the delays and the costs for one collection on a new server."""
    collection = Collection(kind, size_bytes // ELEMENT_BYTES)
    with Server() as server:
        server.start()
        send(server, map(collection.add, range(collection.count)))
        assert int(server.info("memory")["used_memory"]) > 0.9 * size_bytes, "the collection must fit in memory"
        return delays_ms(server, kind, size_bytes // 10), costs_us(server, collection)


def main() -> None:
    """Measures the types on the command line."""
    parser = argument_parser(__doc__)
    parser.add_argument("types", nargs="*", default=TYPES, help="all by default")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the larger collection")
    args = parser.parse_args()
    for kind in args.types:
        _, small = measure(kind, (args.mib << 20) // 10)
        delays, large = measure(kind, args.mib << 20)
        latency = f"p99 {delays[len(delays) * 99 // 100]:.2f}, longest {delays[-1]:.2f}"
        print(f"{kind}: {len(delays)} GETs while {args.mib} MiB are converted, in ms: {latency}", flush=True)
        for name, cost in small.items():
            ratio = large[name] / cost if cost else float("nan")
            costs = f"{cost:.1f} µs, and {large[name]:.1f} µs at ten times the size"
            print(f"{kind}: {name} takes {costs}; ratio {ratio:.2f}", flush=True)


if __name__ == "__main__":
    main()
