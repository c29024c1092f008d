"""Functions shared by the tests in which Redis or Valkey follows Larder."""

import contextlib
import itertools
import re
from collections.abc import Iterator
from typing import Any

from tests.harness import Server, run_larder, wait_until
from tests.harness.primary import Primary, contents

MARKERS = itertools.count()


def rdb_version_of(replica: Server) -> int:
    info = replica.info("server")
    if "valkey_version" in info:
        return 80
    release = tuple(map(int, info["redis_version"].split(".")[:2]))
    return next(
        version for since, version in [((8, 8), 14), ((7, 4), 12), ((7, 2), 11), ((7, 0), 10)] if since <= release
    )


@contextlib.contextmanager
def replica_of(primary: Server, program: str = "redis-server") -> Iterator[Server]:
    """Starts a replica. The primary gets its `dump-rdb-version`, unless it announces that."""
    with Primary(program=program) as replica:
        replica.start()
        if (version := rdb_version_of(replica)) != 80:
            assert primary.call("CONFIG", "SET", "dump-rdb-version", version) == b"OK"
        assert replica.call("REPLICAOF", primary.host, primary.port) == b"OK"
        yield replica


def await_replica(replica: Server, primary: Server) -> None:
    """Waits until the replica has all writes so far."""
    marker = b"%d" % next(MARKERS)
    assert primary.call("SET", "marker", marker) == b"OK"
    wait_until(lambda: replica.call("GET", "marker") == marker, "the replica catches up")


def with_consumer_xnack(value: Any) -> Any:
    """A released entry has no consumer. In a replica that cannot release entries, it has the consumer `xnack`."""
    if value[0] == b"stream":
        for _, pending in value[1][2].values():
            pending[:] = [[entry, consumer or b"xnack"] for entry, consumer in pending]
    return value


def assert_equal(replica: Server, primary: Server) -> None:
    await_replica(replica, primary)
    # A replica ignores the errors of its primary's commands.
    assert replica.info("stats")["unexpected_error_replies"] == "0", replica.log_path.read_text()[-2000:]
    has_field_ttl = 12 <= rdb_version_of(replica)
    theirs, ours = (contents(server, has_field_ttl=has_field_ttl) for server in (replica, primary))
    if rdb_version_of(replica) != 14:
        ours = {key: with_consumer_xnack(value) for key, value in ours.items()}
    differences = {key: (theirs.get(key), ours.get(key)) for key in theirs | ours if theirs.get(key) != ours.get(key)}
    assert not differences, "\n".join(f"{key}:\n{one}\n{other}" for key, (one, other) in differences.items())


def verify(replica: Server, primary: Server) -> None:
    result = run_larder(
        "verify", f"redis://{replica.host}:{replica.port}", "--host", primary.host, "--port", primary.port
    )
    assert result.returncode == 0, result


def full_sync_count(primary: Server) -> int:
    return primary.log_path.read_text().count("needs a full sync")


def replica_lines(primary: Server) -> list[dict[str, str]]:
    lines = [line for name, line in primary.info("replication").items() if re.fullmatch(r"redis_replica\d+", name)]
    return [dict(field.split("=") for field in line.split(",")) for line in lines]
