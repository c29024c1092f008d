"""Clients of a cluster, over RESP and HTTP, and what they know afterwards.

Each client keeps to one node until its connection fails, and then takes another. It works on keys that all clients share:

- registers: read, written and compared-and-set (`SET … IFEQ`, `If-Match`);
- pairs: two keys that transactions write and read together;
- a list of its own, to which it appends numbers in order.

What this deliberately is not: a client that tries again. A request without an answer is unknown, and stays so.
"""

import contextlib
import http.client
import json
import random
import time

from tests.crash.linearizability import READ, SWAP, WRITE, Operation
from tests.harness import Connection, Http, Refused

TIMEOUT_S = 2.5
PAUSE_S_MAX = 0.02
# A full disk, and a shard other than 0 without a leader.
REFUSALS = ("MISCONF", "CLUSTERDOWN shard", "CLUSTERDOWN the keys are locked")
REPLY_LOST = "UNCERTAIN the transaction is committed"


class Unknown(Exception):
    """Nobody knows whether the request took effect."""


class Unexpected(Exception):
    """A reply that no client should get."""


def text(value: bytes | None) -> str | None:
    """A value as clients compare it."""
    return None if value is None else value.decode()


class OverResp:
    """The operations over RESP."""

    name = "RESP"

    def __init__(self, node):
        self.connection = Connection(node.port, node.host, TIMEOUT_S)

    def _call(self, *words):
        reply = self.connection.call(*words)
        if isinstance(reply, Refused):
            if str(reply).startswith(REFUSALS):
                raise Unknown(str(reply))
            raise Unexpected(f"{' '.join(map(str, words))}: {reply}")
        return reply

    def look(self, key: str) -> tuple[str | None, tuple]:
        """The value, and the condition that it is still the same."""
        value = text(self._call("GET", key))
        return value, ("NX",) if value is None else ("IFEQ", value)

    def write(self, key: str, value: str, condition: tuple = ()) -> bool:
        """Sets it, on a condition if there is one. Returns whether it did."""
        return self._call("SET", key, value, *condition) is not None

    def together(self, commands: list) -> list:
        """Runs commands in one transaction."""
        replies = self.connection.pipeline([("MULTI",), *commands, ("EXEC",)])
        if any(str(one).startswith(REFUSALS) for one in replies) or REPLY_LOST in str(replies):
            raise Unknown(str(replies))
        if not isinstance(replies[-1], list):
            raise Unexpected(f"MULTI {commands}: {replies}")
        return [text(one) if isinstance(one, bytes) else one for one in replies[-1]]

    def append(self, key: str, value: int):
        """Appends to a list."""
        self._call("RPUSH", key, value)

    def close(self):
        """Ends the connection."""
        self.connection.close()


class OverHttp:
    """The operations over HTTP."""

    name = "HTTP"

    def __init__(self, node):
        self.http = Http(node.http_port, timeout=TIMEOUT_S, host=node.host)

    def _request(self, method: str, path: str, *rest, good: tuple, **named):
        reply = self.http.request(method, path, *rest, **named)
        if reply.status in (503, 507):
            raise Unknown(reply.body.decode())
        if reply.status not in good:
            raise Unexpected(f"{method} {path}: {reply.status} {reply.body.decode()}")
        return reply

    def look(self, key: str) -> tuple[str | None, dict]:
        """The value, and the condition that it is still the same."""
        reply = self._request("GET", f"/v1/kv/{key}", good=(200, 404))
        if reply.status == 404:
            return None, {"if_none_match": "*"}
        return reply.body.decode(), {"if_match": reply.headers["ETag"]}

    def write(self, key: str, value: str, condition: dict | None = None) -> bool:
        """Sets it, on a condition if there is one. Returns whether it did."""
        return self._request("PUT", f"/v1/kv/{key}", value, good=(200, 201, 204, 412), **condition or {}).status != 412

    def together(self, commands: list) -> list:
        """Runs commands in one transaction."""
        reply = self._request("POST", "/v1/multi-exec", json.dumps(commands), good=(200,))
        if REPLY_LOST in reply.body.decode():
            raise Unknown(REPLY_LOST)
        return [one["result"] for one in reply.json()]

    def append(self, key: str, value: int):
        """Appends to a list."""
        self._request("POST", "/v1/command", json.dumps(["RPUSH", key, value]), good=(200,))

    def close(self):
        """Ends the connection."""
        self.http.close()


class Client:
    """One client with a history. `run` is for a thread of its own."""

    def __init__(self, name: str, nodes: list, round_name: str, rng: random.Random):
        """A client that begins with any node."""
        self.name, self.nodes, self.rng, self.round = name, nodes, rng, round_name
        self.history: dict[str, list[Operation]] = {}
        self.appended, self.acknowledged, self.count = 0, [], 0
        self.unexpected, self.api = [], None
        self.write_count = 0  # Acknowledged writes of all kinds.
        self.kind, self.place = rng.choice((OverResp, OverResp, OverHttp)), ""

    @property
    def list_key(self) -> str:
        """The list that only this client appends to."""
        return f"{self.round}-list-{self.name}"

    def run(self, keys: list[str], is_over):
        """Asks for one thing after the other until `is_over()`."""
        while not is_over():
            try:
                if self.api is None:
                    node = self.rng.choice(self.nodes)
                    self.place = f"{self.name} {self.kind.name} node {node.number}"
                    self.api = self.kind(node)
                self.step(keys)
            except (OSError, Unknown, http.client.HTTPException):
                self.leave()
                time.sleep(self.rng.random() * 0.1)
            except Unexpected as error:
                self.unexpected.append(f"{self.place}: {error}")
                self.leave()
            time.sleep(self.rng.random() * PAUSE_S_MAX)
        self.leave()

    def leave(self):
        """Ends the connection; the next operation opens another."""
        if self.api:
            with contextlib.suppress(OSError):
                self.api.close()
        self.api = None

    def step(self, keys: list[str]):
        """One operation on any key."""
        choice = self.rng.random()
        if choice < 0.15:
            self.appended += 1
            self.api.append(self.list_key, self.appended)
            self.acknowledged.append(self.appended)
            self.write_count += 1
            return
        key = self.rng.choice(keys)
        if choice < 0.5:
            self.read(key)
        elif choice < 0.8 or is_pair(key):
            self.write(key)
        else:
            self.swap(key)

    def _begin(self, kind: str, key: str, **known) -> Operation:
        operation = Operation(kind, time.monotonic(), client=self.place, **known)
        self.history.setdefault(key, []).append(operation)
        return operation

    def _new_value(self) -> str:
        self.count += 1
        return f"{self.name}-{self.count}"

    def read(self, key: str) -> object:
        """Reads a register or a pair. Returns the condition that a register is still the same."""
        operation, condition = self._begin(READ, key), None
        if is_pair(key):
            one, other = self.api.together([("GET", name) for name in halves(key)])
            operation.value = one if one == other else f"{one} and {other} in one transaction"
        else:
            operation.value, condition = self.api.look(key)
        operation.answered = time.monotonic()
        return condition

    def write(self, key: str):
        """Writes a register or a pair."""
        value = self._new_value()
        operation = self._begin(WRITE, key, value=value)
        if is_pair(key):
            self.api.together([("SET", name, value) for name in halves(key)])
        else:
            self.api.write(key, value)
        operation.answered = time.monotonic()
        self.write_count += 1

    def swap(self, key: str):
        """Reads a register, and sets it if nobody has meanwhile."""
        condition = self.read(key)
        wanted = self.history[key][-1].value
        operation = self._begin(SWAP, key, value=self._new_value(), wanted=wanted)
        operation.done = self.api.write(key, operation.value, condition)
        operation.answered = time.monotonic()


def is_pair(key: str) -> bool:
    """Whether the name stands for two keys."""
    return "pair" in key


def halves(key: str) -> tuple[str, str]:
    """The two keys of a pair."""
    return f"{key}-a", f"{key}-b"
