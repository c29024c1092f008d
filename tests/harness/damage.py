"""Damages the journal of a running server, and has the server look for damage or free space."""

import functools
import random
from collections.abc import Iterable
from pathlib import Path

from tests.harness.faults import flip_bit
from tests.harness.server import Server
from tests.harness.waiting import wait_until

# With these flags, values can be found in the journal by their bytes.
FINDABLE = "--segment-bytes 1mb --partitions 4 --compression none"
RECORD_HEAD_BYTES, SEGMENT_HEADER_BYTES = 48, 32
# The empty partitions and a few hundred keys.
COLD_BYTES_MAX = 200_000
CONNECTION_ERRORS = (OSError, EOFError)


def marker(name: str) -> bytes:
    """Returns the unique beginning of `content(name)`."""
    return f"<{name}>".encode()


def content(name: str, size: int) -> bytes:
    """Returns a value that does not compress."""
    return marker(name) + random.Random(name).randbytes(size - len(marker(name)))


def record_start(segment: bytes, offset: int) -> int:
    """Returns the offset of the record around `offset`. The heads before it must be intact."""
    start = SEGMENT_HEADER_BYTES
    while (
        end := start + RECORD_HEAD_BYTES + -(-int.from_bytes(segment[start + 8 : start + 12], "little") // 8) * 8
    ) <= offset:
        start = end
    return start


def damage(directory: Path, names: Iterable[str], *, heads: bool = False) -> int:
    """Flips a bit in every record with one of these contents, or in its head. Returns the number of records."""
    needles, count = [marker(name) for name in names], 0
    for path in directory.glob("journal/*.seg"):
        try:
            segment, offsets = path.read_bytes(), set()
            for needle in needles:
                offset = -1
                while (offset := segment.find(needle, offset + 1)) >= 0:
                    offsets.add(record_start(segment, offset) if heads else offset)
            for offset in offsets:
                flip_bit(path, offset)
            count += len(offsets)
        except FileNotFoundError:
            continue  # Compaction has removed it.
    return count


def spill(*servers: Server) -> None:
    """Moves all values and pages into the files. They stay there until they are read."""

    def is_cold(server: Server) -> bool:
        return int(server.info("memory")["used_memory"]) < COLD_BYTES_MAX

    for server in servers:
        assert server.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
        wait_until(functools.partial(is_cold, server), "the values leave memory")
        assert server.call("CONFIG", "SET", "maxmemory", "64mb") == b"OK"
        # The last pages may still be in the journal's buffer.
        assert server.call("SAVE") == b"OK"


def persistence(server: Server, field: str) -> int:
    """Returns a number of INFO persistence."""
    return int(server.info("persistence")[field])


def _run(servers: Iterable[Server], command: str, field: str) -> None:
    servers = list(servers)
    for server in servers:
        assert server.call(command) == b"OK"
    wait_until(lambda: all(server.info("persistence")[field] == "no" for server in servers), f"{command} ends")


def scrub(*servers: Server) -> None:
    """Runs SCRUB on all servers at once, and waits for its end."""
    _run(servers, "SCRUB", "is_scrubbing")


def compact(*servers: Server) -> None:
    """Runs COMPACT on all servers at once, and waits for its end."""
    _run(servers, "COMPACT", "is_compacting")


def wait_until_repaired(*servers: Server) -> None:
    """Waits until the servers know of no damaged segment, and checks that a scrub then finds nothing."""
    scrub(*servers)
    wait_until(lambda: not any(persistence(one, "damaged_segments") for one in servers), "the damage is gone")
    found = [persistence(server, "damage_found") for server in servers]
    scrub(*servers)
    assert [persistence(server, "damage_found") for server in servers] == found
