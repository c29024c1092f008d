"""Versioned buckets."""

from collections.abc import Iterator
from typing import Any

from tests.harness.s3_server import SECRET, S3Server
from tests.harness.server import Server

ENABLED = {"Status": "Enabled"}


def each_version(server: Server, bucket: str, prefix: str = "", *options: object) -> Iterator[Any]:
    """Yields the entries of all pages of BLOB VERSIONS. Those of a page come before its common prefixes."""
    cursor: list[object] = []
    with server.connect() as connection:
        while True:
            versions, prefixes, name, version = connection.call("BLOB", "VERSIONS", bucket, prefix, *options, *cursor)
            yield from versions + prefixes
            if name is None:
                return
            cursor = ["AFTER", name, *(("VERSION", version) if version else ())]


def history(server: Server, bucket: str, name: str = "a") -> list[str]:
    """Returns the IDs of a name's versions, newest first."""
    return [entry[4].decode() for entry in each_version(server, bucket, name) if entry[0] == name.encode()]


def run_lifecycle(server: Server, bucket: str) -> list[int]:
    """Applies the lifecycle rules now. Returns the number that each step has removed."""
    counts, cursor = [], b""
    while cursor is not None:
        _, removed, cursor = server.call("BLOB", "EXPIRE", bucket, cursor)
        counts.append(removed)
    return counts


def add_user(server: S3Server, name: str, rules: str) -> Any:
    """Creates a user with the password `pw`, and returns its boto3 client."""
    assert server.call("ACL", "SETUSER", name, "reset", "on", ">pw", *rules.split()) == b"OK"
    server.call("ACCESSKEY", "ADD", name, f"KEY-{name}", SECRET)
    return server.client(f"KEY-{name}")
