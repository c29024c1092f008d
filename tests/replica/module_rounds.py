"""Follows a Redis or Valkey server that has the modules for JSON and Bloom filters, under random writes of all types.

    python -m tests.replica.module_rounds redis-server --module rejson.so --module redisbloom.so

The writes begin before the full sync. At the end, `larder verify` must find no difference. With `--record`, the program instead
writes the file that `test_recorded_modules.py` reads.
"""

import base64
import contextlib
import gzip
import json
import random
import re
import socket
import sys
from pathlib import Path
from typing import Any

from tests.harness import Connection, Refused, Server, run_larder
from tests.harness.cluster import Cluster
from tests.harness.module_writes import ModuleWrites
from tests.harness.modules import argument_parser
from tests.harness.primary import Primary, catch_up, wait_for_state
from tests.harness.random_writes import RandomWrites
from tests.harness.shards import spread
from tests.replica import test_shards

CASES_PER_ROUND = 25
FIRST_CASE = 100
# These differ from Larder's defaults.
BLOOM_SETTINGS = ("bf-error-rate", 0.002, "bf-initial-size", 5, "bf-expansion-factor", 4)


def may_crash(command: list[str], document: bytes) -> bool:
    """RedisJSON 8.8.0 can crash if an array loses its last number and gets another value.

    valkey-json 1.0.2 can if nested arrays grow.
    """
    if command[0] in ("JSON.ARRAPPEND", "JSON.ARRINSERT"):
        return b"[]" in document or ".." in command[2]
    replaces = command[0] in ("JSON.SET", "JSON.MSET", "JSON.MERGE") and command[2] not in ("$", ".")
    return replaces and bool(re.search(rb"\[[-+.\deE]+\]", document))


def write(connection: Connection, command: list[str]) -> bool:
    """Returns whether the server has accepted the command."""
    read = ("JSON.GET", command[1])
    [before] = connection.pipeline([read])
    if isinstance(before, bytes) and may_crash(command, before):
        return False
    reply, after = connection.pipeline([command, read])
    if isinstance(reply, Refused) and isinstance(after, bytes) and after != before:
        # RedisJSON keeps the changes of a command that fails midway, and tells no replica.
        connection.call("DEL", command[1])
    return not isinstance(reply, Refused)


def write_cases(connection: Connection, writes: ModuleWrites, numbers: range) -> int:
    """Returns how many commands the server has accepted."""
    return sum(write(connection, command) for number in numbers for command in [*writes.case(number), writes.mixed()])


def read_all(primary: Server) -> list[list[Any]]:
    """Returns the database, name, payload and expiry time of each key, and its text if it is a document."""
    found = []
    with primary.connect() as connection:
        for db in range(3):
            for key in sorted(connection.pipeline([("SELECT", db), ("KEYS", "*")])[1]):
                payload, expires, text = connection.pipeline(
                    [(name, key) for name in ("DUMP", "PEXPIRETIME", "JSON.GET")]
                )
                document = None if isinstance(text, Refused) else text.decode()
                found.append([db, key.decode(), base64.b64encode(payload).decode(), expires, document])
    return found


def record(primary: Server, writes: ModuleWrites, path: Path) -> None:
    """Stores a snapshot, the commands after it, and the keys at the end."""
    with primary.connect() as connection, socket.create_connection((primary.host, primary.port)) as link:
        write_cases(connection, writes, range(FIRST_CASE, FIRST_CASE + 150))
        link.sendall(b"PSYNC ? -1\r\n")
        received = link.makefile("rb")
        lines = (line for line in received if line.strip())
        start = int(next(lines).split()[2])
        snapshot = received.read(int(next(lines)[1:]))
        write_cases(connection, writes, range(FIRST_CASE + 100, FIRST_CASE + 900))
        stream = received.read(int(primary.info("replication")["master_repl_offset"]) - start)
    recorded = {"snapshot": base64.b64encode(snapshot).decode(), "stream": stream.decode(), "keys": read_all(primary)}
    path.write_bytes(gzip.compress(json.dumps(recorded).encode(), mtime=0))


def run(primary: Server, replica: Server, cluster: Cluster | None, seed: int, write_count: int) -> int:
    """Returns the exit status of `larder verify`."""
    writes, number, accepted = ModuleWrites(random.Random(seed)), FIRST_CASE, 0
    with RandomWrites(primary, seed) as others, primary.connect() as connection:
        while accepted < write_count:
            before = accepted
            accepted += write_cases(connection, writes, range(number, number + CASES_PER_ROUND))
            number += CASES_PER_ROUND
            if before < write_count // 10 <= accepted:
                assert replica.call("REPLICAOF", primary.host, primary.port) == b"OK"
            if before < write_count // 2 <= accepted and not cluster:
                wait_for_state(replica, "connected")
                replica.restart(kill=True)
    if cluster:
        replica = test_shards.catch_up(cluster, primary)
    else:
        catch_up(replica, primary)
    verified = run_larder("verify", f"redis://{primary.host}:{primary.port}", "--port", replica.port, timeout=600)
    info = replica.info("replication")
    print(f"{accepted} accepted writes to documents and filters, and {others.round_count} rounds of other types")
    print(
        f"full syncs: {primary.sync_counts()[0]}; keys fetched since the last start: {info['replicaof_fetched_keys']}"
    )
    print(verified.stdout + verified.stderr)
    return verified.returncode


def main() -> int:
    """Returns the exit status."""
    parser = argument_parser(__doc__)
    parser.add_argument("program", help="redis-server or valkey-server")
    parser.add_argument("--module", action="append", default=[], help="a module to load")
    parser.add_argument("--writes", type=int, default=100_000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--spread", action="store_true", help="follow with three nodes and a spread database")
    parser.add_argument("--record", type=Path)
    options = parser.parse_args()
    flags = [word for module in options.module for word in ("--loadmodule", module)]
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(Primary(*flags, "--repl-diskless-sync", "no", program=options.program))
        primary.start()
        primary.call("CONFIG", "SET", *BLOOM_SETTINGS)
        if options.record:
            record(primary, ModuleWrites(random.Random(options.seed)), options.record)
            return 0
        cluster = stack.enter_context(Cluster("--partitions 8")) if options.spread else None
        replica = cluster.nodes[0] if cluster else stack.enter_context(Server())
        if cluster:
            spread(cluster, 0, 2)
        else:
            replica.start()
        return run(primary, replica, cluster, options.seed, options.writes)


if __name__ == "__main__":
    sys.exit(main())
