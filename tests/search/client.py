"""Sends the FT.* commands and reads their RESP2 replies. `client` is a connection or a server."""

import shlex
import struct
from typing import Any

from tests.harness import Connection, Refused, Server, wait_until

Client = Connection | Server


def run(client: Client, line: str, *more: object) -> Any:
    """Runs a command that is written as for a shell, followed by `more`. It must succeed."""
    reply = client.call(*shlex.split(line), *more)
    assert not isinstance(reply, Refused), f"{line}: {reply}"
    return reply


def error(client: Client, line: str, *more: object) -> str:
    """Like `run`, but the command must fail. Returns the error."""
    reply = client.call(*shlex.split(line), *more)
    assert isinstance(reply, Refused), f"{line}: {reply}"
    return str(reply)


def pairs(reply: Any) -> dict[str, Any]:
    """Turns names and values into a dictionary."""
    assert isinstance(reply, list), reply
    return {name.decode(): value for name, value in zip(reply[::2], reply[1::2], strict=True)}


def search(client: Client, query: str, options: str = "", *more: object, index: str = "idx") -> list[Any]:
    """Returns the reply of FT.SEARCH, which must succeed."""
    return list(run(client, f"FT.SEARCH {index} {shlex.quote(query)} {options}", *more))


def keys(client: Client, query: str = "*", options: str = "", *more: object, index: str = "idx") -> list[str]:
    """Returns the keys of all results, in their order."""
    total, *found = search(client, query, f"NOCONTENT LIMIT 0 10000 {options}", *more, index=index)
    assert total == len(found)
    return [key.decode() for key in found]


def count(client: Client, query: str = "*", index: str = "idx") -> int:
    """Returns the number of results."""
    [total] = search(client, query, "LIMIT 0 0", index=index)
    return int(total)


def aggregate(client: Client, query: str, steps: str, *more: object) -> list[dict[str, Any]]:
    """Returns the rows of FT.AGGREGATE."""
    return [pairs(row) for row in run(client, f"FT.AGGREGATE idx {shlex.quote(query)} {steps}", *more)[1:]]


def names(client: Client) -> list[str]:
    """Returns the names of the indexes."""
    return sorted(name.decode() for name in run(client, "FT._LIST"))


def vector(*numbers: float, code: str = "f") -> bytes:
    """Encodes a vector. `code` is the type of its elements, as in the module `struct`."""
    return struct.pack(f"<{len(numbers)}{code}", *numbers)


def fill(client: Client, document_count: int, arguments: str, prefix: str = "doc:") -> None:
    """Writes hashes whose keys end with `n`, which counts from 1. `arguments` are their fields and values in Lua."""
    script = f"for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do redis.call('HSET', '{prefix}' .. n, {arguments}) end"
    for first in range(1, document_count + 1, 1000):
        assert client.call("EVAL", script, 0, first, min(first + 999, document_count)) is None


def wait_for_expiry(client: Client, ttl_ms: int) -> None:
    """Waits until a time to live that was just set has passed. It reads no key, because a read can delete one."""

    def now_ms() -> int:
        seconds, microseconds = map(int, client.call("TIME"))
        return seconds * 1000 + microseconds // 1000

    deadline_ms = now_ms() + ttl_ms + 1
    wait_until(lambda: deadline_ms < now_ms(), "the time to live has passed")
