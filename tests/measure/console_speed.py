"""Measures how soon each page of the console shows its data, with many keys and queues.

python -m tests.measure.console_speed --keys 10000000 --queues 1000
"""

import argparse
import contextlib
import statistics
import threading
import time
from collections.abc import Iterator

from tests.harness import Background, Connection, Server
from tests.harness.console import Console, chromium

ROUNDS = 7
LOAD_PER_SECOND, LOAD_AT_ONCE = 200, 10
KEYS_AT_ONCE = 1000
# Of ten keys in a row.
PREFIXES = [b"session:"] * 5 + [b"customer:"] * 3 + [b"order:2026:", b"page:/shop/"]
VALUE = b"v" * 64
# Paths of the console, and a text that appears with the data.
PLACES = {
    "": "uptime",
    "keys": "session:",
    "keys/order%3A": "order:2026:",
    "keys//customer%3A00000005": "Delete",
    "keys/=customer%3A0*": "customer:0",
    "queues": "jobs:",
    "queues/jobs%3A7": "Dead: ",
    "queues//exchanges": "There are no exchanges.",
    "queues//consumers": "There are no AMQP consumers.",
    "queues//cron": "There are no cron jobs.",
    "blobs//keys": "There are no access keys.",
    "blobs": "There are no buckets.",
    "pubsub": "Subscriptions to patterns",
    "commands": "",
    "activity": "connection",
    "users": "+@all",
    "nodes": "This server is not in a cluster.",
}
# Opens a place. Returns the milliseconds until the page is there with this text.
OPEN = """([path, text]) => new Promise((shown) => {
    const begun = performance.now();
    main.ariaBusy = 'true';
    const observer = new MutationObserver(() => {
        if (main.ariaBusy !== 'false' || !main.textContent.includes(text)) return;
        observer.disconnect();
        shown(performance.now() - begun);
    });
    observer.observe(main, { subtree: true, childList: true, characterData: true, attributes: true });
    location.hash = path;
})"""


def fill(port: int, keys: int, queues: int) -> None:
    """Writes so many keys, and queues with a job each."""
    connection = Connection(port)
    for first in range(0, keys, KEYS_AT_ONCE):
        args = [b"MSET"]
        for number in range(first, min(keys, first + KEYS_AT_ONCE)):
            args += (b"%b%08d" % (PREFIXES[number % len(PREFIXES)], number), VALUE)
        assert connection.call(*args) == b"OK"
    connection.pipeline([("ADDJOB", f"jobs:{number}", "welcome", 0) for number in range(queues)])
    # Otherwise the server would write a checkpoint while its work for the pages is measured.
    assert connection.call("SAVE") == b"OK"
    connection.close()


@contextlib.contextmanager
def load(port: int, keys: int) -> Iterator[None]:
    """Reads and writes some keys all the time."""
    is_over = threading.Event()

    def work() -> None:
        connection, number = Connection(port), 0
        while not is_over.wait(LOAD_AT_ONCE / LOAD_PER_SECOND):
            number = (number + 7919) % keys
            names = [b"%b%08d" % (PREFIXES[(number + more) % len(PREFIXES)], number + more) for more in range(5)]
            connection.pipeline([args for name in names for args in (("GET", name), ("SET", name, VALUE))])
        connection.close()

    thread = Background(work)
    try:
        yield
    finally:
        is_over.set()
        thread.result()


def cores(server: Server, seconds: float) -> float:
    """The share of a core that the server takes in the next seconds."""
    begun, used = time.monotonic(), server.cpu_seconds()
    time.sleep(seconds)
    return (server.cpu_seconds() - used) / (time.monotonic() - begun)


def measure_pages(console: Console, keys: int, queues: int, seconds: float) -> list[str]:
    """Returns a line for each page: how soon it shows its data, and the CPU time that it costs the server."""
    server = console.server
    fill(server.port, keys, queues)
    lines = [f"{keys:,} keys, {queues:,} queues, {LOAD_PER_SECOND} commands a second"]
    with load(server.port, keys), console.page("commands") as page:
        page.get_by_role("combobox").wait_for()
        took: dict[str, list[float]] = {path: [] for path in PLACES}
        for _ in range(ROUNDS):
            for path, text in PLACES.items():
                took[path].append(page.evaluate(OPEN, [f"#/{path}", text]))
        # This page sends no requests.
        console.show(page, "commands")
        without = cores(server, 2 * seconds)
        for path, text in PLACES.items():
            page.evaluate(OPEN, [f"#/{path}", text])
            share = cores(server, seconds) - without
            times = f"{statistics.median(took[path]):6.0f} ms, at most {max(took[path]):4.0f}"
            lines.append(f"{path or 'overview':<28}{times}{100 * share:7.2f} % of a core")
        begun = time.monotonic()
        console.show(page, "keys")
        page.get_by_role("button", name="Find the largest keys").click()
        page.get_by_text("Scan complete.").wait_for(timeout=600_000)
        lines.append(f"{'the largest keys':<28}{1000 * (time.monotonic() - begun):6.0f} ms")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--keys", type=int, required=True)
    parser.add_argument("--queues", type=int, default=1000)
    options = parser.parse_args()
    with Server(http=True) as server, chromium() as browser:
        server.start()
        print(*measure_pages(Console(server, browser), options.keys, options.queues, 20), sep="\n")


if __name__ == "__main__":
    main()
