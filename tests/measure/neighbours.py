"""Measures what the loads of a greedy user cost another one, and how much memory the server takes meanwhile.

Each load runs twice: beside a client that times a SET or a GET every millisecond, and beside requests of every protocol,
which must all succeed. It prints a table in Markdown.
"""

import contextlib
import itertools
import multiprocessing
import resource
import time
from collections.abc import Callable
from multiprocessing.connection import Connection as Pipe

from tests.harness import Background, tenants
from tests.harness.confined import memory_parts
from tests.harness.modules import argument_parser
from tests.harness.tenants import LOADS, Shared, modest_requests, shared_server

Load = Callable[[Shared, int, contextlib.ExitStack], None]


def time_requests(server: Shared, pipe: Pipe) -> None:
    """Whenever it is asked, it sends the sorted latencies since the last time, in milliseconds."""
    times: list[float] = []
    with server.connect("modest") as client:
        for number in itertools.count():
            begun, key = time.perf_counter(), f"timed:{number // 2 % 1000}"
            assert client.call(*(("GET", key) if number % 2 else ("SET", key, "OK"))) == b"OK"
            times.append(1000 * (time.perf_counter() - begun))
            if pipe.poll(0.001) and pipe.recv():
                pipe.send(sorted(times))
                times = []


def latencies(load: Load, scale: int, is_apart: bool = False) -> str:
    """Returns the p99 without and with the load, their ratio, and the longest request."""
    is_follower = load is tenants.unread_through_follower
    with shared_server(is_follower=is_follower, forwards=True) as servers, contextlib.ExitStack() as held:
        loaded = held.enter_context(shared_server(is_follower=is_follower, forwards=True)) if is_apart else servers
        ours, theirs = multiprocessing.Pipe()
        timer = multiprocessing.get_context("fork").Process(target=time_requests, args=(servers[-1], theirs))
        timer.start()
        theirs.close()
        held.callback(timer.kill)
        time.sleep(2)
        ours.send(True)
        quiet = ours.recv()
        load(loaded[-1], scale, held)
        time.sleep(1)
        ours.send(True)
        busy = ours.recv()
    before, during = (times[len(times) * 99 // 100] for times in (quiet, busy))
    return f"{before:.2f} | {during:.2f} | {during / before:.1f} | {busy[-1]:.0f}"


def memory(load: Load, scale: int) -> str:
    """Returns the peak of the process, and which share of its memory the named parts explain in the end."""
    with (
        shared_server(is_follower=load is tenants.unread_through_follower, forwards=True) as servers,
        contextlib.ExitStack() as held,
    ):
        request, greedy = modest_requests(servers[-1]), Background(load, servers[-1], scale, held)
        while not greedy.done():
            request()
            time.sleep(0.1)
        request()
        time.sleep(3)
        parts = {name: part["used"] for name, part in memory_parts(servers[-1]).items()}
        other, peak = parts.pop("other"), max(server.peak_bytes() for server in servers)
        return f"{peak >> 20} | {sum(parts.values()) / servers[-1].rss_bytes('RssAnon'):.2f} | {other / 2**20:.1f}"


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("loads", nargs="*", help="names of loads; by default, all")
    parser.add_argument("--scale", type=int, default=10)
    parser.add_argument("--apart", action="store_true", help="time another server, which shares only the machine")
    options = parser.parse_args()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print(
        "| load | quiet p99, ms | p99, ms | ratio | longest, ms | peak, MiB | explained | other, MiB |\n|---|"
        + "---:|" * 7
    )
    for load in (one for one in LOADS if not options.loads or one.__name__ in options.loads):
        cells = [
            load.__name__.replace("_", " "),
            latencies(load, options.scale, options.apart),
            memory(load, options.scale),
        ]
        print(f"| {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
