"""Reads everything a server holds, key by key with the commands of its type, for `compare_redis.py`.

A type that comes later joins here: one line in READERS. Its commands are drawn from the server's COMMAND table.
"""

import contextlib
from collections.abc import Iterator

from tests.harness import Connection, Refused

DATABASES = (0, 1, 2)
OWN_DATABASE = 9  # Where commands run that only Larder has.


def read_hash(client: Connection, key: bytes) -> dict:
    flat = client.call("HGETALL", key)
    return dict(zip(flat[::2], flat[1::2], strict=True))


def read_sorted_set(client: Connection, key: bytes) -> list:
    flat = client.call("ZRANGE", key, 0, -1, "WITHSCORES")
    return [(member, float(score)) for member, score in zip(flat[::2], flat[1::2], strict=True)]


def read_stream(client: Connection, key: bytes) -> dict:
    """Entries, groups, consumers and pending entries; not times, nor entries read, which later releases count otherwise."""
    full = named(client.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    counters = (
        b"length",
        b"last-generated-id",
        b"max-deleted-entry-id",
        b"entries-added",
        b"recorded-first-entry-id",
        b"entries",
    )
    found = {name: full[name] for name in counters}
    for group in map(named, full[b"groups"]):
        found[group[b"name"]] = [group[name] for name in (b"last-delivered-id", b"pel-count")] + [
            [[entry, consumer, count] for entry, consumer, _time, count in group[b"pending"]],
            sorted([one[b"name"], one[b"pel-count"]] for one in map(named, group[b"consumers"])),
        ]
    return found


def read_queue(client: Connection, key: bytes) -> list:
    """Jobs that stay until they are done; not their states, which change with time."""
    jobs, cursor = [], b"0"
    while True:
        cursor, page = client.call("JSCAN", cursor, "QUEUE", key, "REPLY", "all")
        jobs += map(named, page)
        if int(cursor) == 0:
            break
    kept = (b"id", b"body", b"priority", b"ctime", b"retry", b"nacks")
    return sorted([job[name] for name in kept] for job in jobs if job[b"ttl"] == -1)


def named(flat: list) -> dict:
    return dict(zip(flat[::2], flat[1::2], strict=True))


READERS = {
    b"ReJSON-RL": lambda client, key: client.call("JSON.GET", key),
    b"MBbloom--": lambda client, key: client.call("DUMP", key),
    b"string": lambda client, key: client.call("GET", key),
    b"hash": read_hash,
    b"list": lambda client, key: client.call("LRANGE", key, 0, -1),
    b"set": lambda client, key: sorted(client.call("SMEMBERS", key)),
    b"zset": read_sorted_set,
    b"stream": read_stream,
    b"queue": read_queue,
}


def read_more(client: Connection, key: bytes, kind: bytes) -> list:
    """What only Larder knows of a key and a restart must keep."""
    found = [client.call("OBJECT", "VERSION", key), client.call("OBJECT", "REVISION", key)]
    if kind == b"hash":
        names = sorted(client.call("HKEYS", key))
        found += [names, client.call("HPEXPIRETIME", key, "FIELDS", len(names), *names)]
    if kind == b"string":
        found.append(client.call("GETVER", key, "MEDIATYPE"))
    if kind == b"stream":
        info = named(client.call("XINFO", "STREAM", key, "FULL", "COUNT", 0))
        if b"32" in named(client.call("CONFIG", "GET", "collection-page-bytes")).values():
            # These count blocks or pages, and a restart may change the form.
            del info[b"radix-tree-keys"], info[b"radix-tree-nodes"]
        found.append(info)
    return found


def read_all(client: Connection, *, own: bool) -> dict:
    """Each key of each database: its type, when it expires, and its value; with what is Larder's `own` if asked."""
    found = {}
    for database in (*DATABASES, OWN_DATABASE) if own else DATABASES:
        client.call("SELECT", database)
        for key in client.call("KEYS", "*"):
            kind = client.call("TYPE", key)
            if kind == b"none":
                continue
            value = [kind, client.call("PEXPIRETIME", key), READERS[kind](client, key)]
            if kind == b"hash" and not value[-1]:
                continue  # All its fields have expired, and it is removed soon.
            found[database, key] = value + read_more(client, key, kind) if own else value
    with contextlib.suppress(Refused):
        libraries = map(named, client.call("FUNCTION", "LIST", "WITHCODE"))
        found["functions"] = sorted((one[b"library_name"], one[b"library_code"]) for one in libraries)
    return found


def differences(one: dict, other: dict, tolerance_ms: int) -> Iterator[str]:
    """Keys that differ between two servers, or between before and after, each with both its values."""
    for where in sorted({*one, *other}, key=repr):
        left, right = one.get(where), other.get(where)
        if left is not None and right is not None and isinstance(where, tuple):
            near = abs(left[1] - right[1]) <= tolerance_ms and (left[1] < 0) == (right[1] < 0)
            if near and [left[0], *left[2:]] == [right[0], *right[2:]]:
                continue
        if left != right:
            yield f"{where}: {left!r:.600}\n{' ' * 8}against {right!r:.600}"
