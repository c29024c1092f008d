"""How long the steps of a lifecycle pass over a large bucket take, and how long a client of that bucket waits meanwhile.

    store the objects ─► a pass that examines all and removes 1% ─► a pass that removes the rest

The server logs the longest step of each pass. That time includes reading names from disk, but not the wait for the commit.

Exit status 1 if a pass removes too much or too little.
"""

import re
import time

from tests.harness import Connection, Refused, Server
from tests.harness.buckets import EXPIRE_ALL, Json, configure, notification
from tests.harness.modules import argument_parser

BUCKET, BATCH = "photos", 1000
PROBE_PAUSE_SECONDS = 0.001
PASS_SECONDS_MAX = 3600


def store(client: Connection, count: int) -> None:
    """Stores small objects. Every hundredth has a tag."""
    for start in range(0, count, BATCH):
        commands = [
            ("BLOB", "PUT", BUCKET, f"2026/{number:012}.jpg", "x" * 64, "META", ":tags", f"old={number % 100 == 0}")
            for number in range(start, min(start + BATCH, count))
        ]
        for reply in client.pipeline(commands):
            assert not isinstance(reply, Refused), reply


def logged_passes(server: Server) -> list[dict[str, int]]:
    """Returns the figures of each pass that has removed something."""
    lines = [line for line in server.log().splitlines() if "applied the lifecycle rules" in line]
    return [{name: int(value) for name, value in re.findall(r'(\w+)"?[=:](\d+)', line)} for line in lines]


def measure(server: Server, client: Connection, rule: Json, removed: int, left: int) -> None:
    """Sets a rule, and reads from the bucket until the pass has ended."""
    earlier, waits, deadline = len(logged_passes(server)), [], time.monotonic() + PASS_SECONDS_MAX
    configure(server, BUCKET, "LIFECYCLE", {"Rules": [rule]})
    while len(passes := logged_passes(server)) == earlier:
        assert time.monotonic() < deadline, "the pass does not end"
        for _ in range(100):
            begun = time.perf_counter()
            client.call("BLOB", "STAT", BUCKET)
            waits.append(time.perf_counter() - begun)
            time.sleep(PROBE_PAUSE_SECONDS)
    found = passes[earlier]
    assert (found["removed"], client.call("BLOB", "STAT", BUCKET)[1]) == (removed, left), found
    waits.sort()
    print(
        f"examined {found['examined']:,}, removed {removed:,} in {found['steps']:,} steps and "
        f"{found['duration_ms'] / 1000:.1f} s; longest step {found['longest_step_us'] / 1000:.2f} ms; "
        f"BLOB STAT meanwhile: p99 {waits[len(waits) * 99 // 100] * 1000:.2f} ms, longest {waits[-1] * 1000:.2f} ms"
    )


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--objects", type=int, default=1_000_000)
    parser.add_argument("--maxmemory", default="0", help="with a limit, the pass reads names from disk")
    parser.add_argument("--events", action="store_true", help="add an event for each removed object")
    options = parser.parse_args()
    with Server("--blob-lifecycle-day 10 --maxmemory", options.maxmemory) as server:
        server.start()
        with server.connect() as client:
            assert client.call("BLOB", "CREATE", BUCKET) == b"OK"
            store(client, options.objects)
            if options.events:
                configure(server, BUCKET, "NOTIFICATION", {"QueueConfigurations": [notification("events")]})
            tagged = len(range(0, options.objects, 100))
            rest = options.objects - tagged
            measure(server, client, EXPIRE_ALL | {"Filter": {"Tag": {"Key": "old", "Value": "True"}}}, tagged, rest)
            measure(server, client, EXPIRE_ALL, rest, 0)
            assert client.call("QLEN", "events") == (options.objects if options.events else 0)


if __name__ == "__main__":
    main()
