"""The time and the journal segments that a large SET takes, alone and beside two small writers, with default settings.

Each round starts a new server for each case. The small writers are two connections of redis-benchmark.
"""

import contextlib
import os
import statistics
import subprocess
import time
from collections.abc import Iterator

from tests.harness import Server, wait_until
from tests.harness.modules import argument_parser


@contextlib.contextmanager
def small_writers(server: Server) -> Iterator[None]:
    command = ["redis-benchmark", "-p", str(server.port), "-c", "2", "-l", "-q", "SET", "small", "value"]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:
        try:
            wait_until(lambda: server.call("EXISTS", "small") == 1, "the small writers run")
            yield
        finally:
            load.kill()


def last_segment(server: Server) -> int:
    return max(int(path.stem) for path in server.dir.glob("journal/*.seg"))


def measure(value: bytes, is_alone: bool) -> tuple[float, int]:
    """Returns the seconds of one SET, and the number of segments that were created meanwhile."""
    with Server() as server:
        server.start()
        with contextlib.nullcontext() if is_alone else small_writers(server):
            before, begun = last_segment(server), time.monotonic()
            assert server.call("SET", "large", value) == b"OK"
            return time.monotonic() - begun, last_segment(server) - before


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    rounds = parser.parse_args().rounds
    for megabytes in (30, 100):
        value = os.urandom(megabytes * 10**6)
        pairs = [(measure(value, is_alone=True), measure(value, is_alone=False)) for _ in range(rounds)]
        alone, beside = (statistics.median(pair[side][0] for pair in pairs) for side in (0, 1))
        print(
            f"{megabytes} MB: {alone * 1000:.0f} ms alone, {beside * 1000:.0f} ms beside small writers, "
            f"ratio {beside / alone:.2f}; at most {max(pair[1][1] for pair in pairs)} new segments"
        )


if __name__ == "__main__":
    main()
