"""Measures what a search index costs: the CPU time of a write, and the memory and rebuilding of an index of LangGraph's checkpoints."""

import itertools
import json
import random
import statistics
import uuid
from collections.abc import Iterable, Iterator

from tests.harness import Refused, Server, wait_until
from tests.harness.modules import argument_parser

Command = tuple[object, ...]

PIPELINE = 64
CHECKPOINTS_IN_THREAD = 20
CHECKPOINT_SCHEMA = {
    "thread_id": "TAG",
    "run_id": "TAG",
    "checkpoint_ns": "TAG",
    "checkpoint_id": "TAG",
    "parent_checkpoint_id": "TAG",
    "checkpoint_ts": "NUMERIC",
    "source": "TAG",
    "step": "NUMERIC",
    "has_writes": "TAG",
}


def send(server: Server, commands: Iterable[Command]) -> float:
    """Returns the server's CPU time in seconds."""
    before, remaining = server.cpu_seconds(), iter(commands)
    with server.connect() as client:
        while batch := list(itertools.islice(remaining, PIPELINE)):
            errors = [reply for reply in client.pipeline(batch) if isinstance(reply, Refused)]
            assert not errors, errors[0]
    return server.cpu_seconds() - before


def index_info(server: Server, name: str) -> dict[bytes, bytes | int]:
    reply = server.call("FT.INFO", name)
    return dict(zip(reply[::2], reply[1::2], strict=True))


def hash_writes(count: int, seed: int) -> Iterator[Command]:
    """Each write changes a random key among half as many. Its tags have 10, 1,000 and 100,000 values."""
    draw = random.Random(seed).randrange
    for _ in range(count):
        tags = ("a", f"kind{draw(10)}", "b", f"city{draw(1000)}", "c", f"user{draw(100_000)}")
        yield ("HSET", f"doc:{draw(count // 2)}", *tags, "n", draw(10**6))


def compare_writes(count: int, round_count: int) -> None:
    with Server() as plain, Server() as indexed:
        plain.start()
        indexed.start()
        schema = ("a", "TAG", "b", "TAG", "c", "TAG", "n", "NUMERIC")
        send(indexed, [("FT.CREATE", "idx", "PREFIX", 1, "doc:", "SCHEMA", *schema)])
        rounds = [
            [send(server, hash_writes(count, seed)) for server in (plain, indexed)] for seed in range(round_count)
        ]
    plain_us, indexed_us = (statistics.mean(times) / count * 1e6 for times in zip(*rounds, strict=True))
    print(f"HSET: {plain_us:.2f} µs without an index, {indexed_us:.2f} µs with it, ratio {indexed_us / plain_us:.2f}")


def checkpoints(count: int) -> Iterator[Command]:
    rng = random.Random(1)
    thread = parent = ""
    for number in range(count):
        own, step = str(uuid.UUID(int=rng.getrandbits(128))), number % CHECKPOINTS_IN_THREAD
        if step == 0:
            thread, parent = str(uuid.UUID(int=rng.getrandbits(128))), str(uuid.UUID(int=0))
        values = (thread, "__empty__", "__empty__", own, parent, 1.8e12 + number, "loop", step, False)
        document = dict(zip(CHECKPOINT_SCHEMA, values, strict=True))
        document["checkpoint"] = {"v": 4, "id": own, "channel_values": {"messages": [rng.randbytes(100).hex()]}}
        yield ("JSON.SET", f"checkpoint:{thread}:__empty__:{own}", "$", json.dumps(document))
        parent = own


def measure_checkpoints(count: int) -> None:
    with Server() as server:
        server.start()
        send(server, (("SET", f"key:{number}", "x" * 64) for number in range(count)))
        server.restart()
        strings_seconds = server.cpu_seconds()
    with Server() as server:
        server.start()
        schema = [word for name, kind in CHECKPOINT_SCHEMA.items() for word in (f"$.{name}", "AS", name, kind)]
        send(server, [("FT.CREATE", "idx", "ON", "JSON", "PREFIX", 1, "checkpoint:", "SCHEMA", *schema)])
        send(server, checkpoints(count))
        server.restart()
        open_seconds = server.cpu_seconds()
        wait_until(lambda: index_info(server, "idx")[b"indexing"] == 0, "the index is built", timeout=600)
        build_seconds, info = server.cpu_seconds() - open_seconds, index_info(server, "idx")
    assert info[b"num_docs"] == count, info
    print(f"checkpoints: {float(info[b'total_index_memory_sz_mb']) * 2**20 / count:.0f} bytes of index each")
    print(f"CPU time: {open_seconds:.2f} s for the restart, then {build_seconds:.2f} s for the index")
    print(f"a restart with strings takes {strings_seconds:.2f} s, ratio {build_seconds / strings_seconds:.1f}")


def main() -> None:
    parser = argument_parser(__doc__)
    parser.add_argument("--writes", type=int, default=200_000, help="in each round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--checkpoints", type=int, default=1_000_000)
    options = parser.parse_args()
    compare_writes(options.writes, options.rounds)
    measure_checkpoints(options.checkpoints)


if __name__ == "__main__":
    main()
