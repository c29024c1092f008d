"""Clients of every protocol for `fault_table`. Each writes small and large values at one node, and records the outcomes."""

import contextlib
import itertools
import random
import struct
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.harness import amqp, gearman
from tests.harness.cluster import Node
from tests.harness.http import Http
from tests.harness.resp import Connection

SPREAD_DB, BUCKET = 1, "faults"
LARGE_BYTES = 300_000
TIMEOUT_S, PAUSE_S = 5, 0.5
CONFIRM, CONFIRM_OK, ACK = (85, 10), (85, 11), (60, 80)


@dataclass(frozen=True)
class Attempt:
    """One write. `error` is empty if it was acknowledged."""

    number: int
    begun: float
    ended: float
    error: str


class Client(ABC):
    """Keeps one connection, and opens another after each failure."""

    large_every = 5

    def __init__(self, node: Node) -> None:
        self.node, self.name = node, f"{type(self).__name__.lower()}-{node.number}"
        self.attempts: list[Attempt] = []

    def key(self, number: int) -> str:
        """Returns the name under which a write is stored."""
        return f"{self.name}-{number}"

    def value(self, number: int) -> bytes:
        """Returns the value of a write. No other write has the same."""
        size = LARGE_BYTES if number % self.large_every == 0 else 40
        return random.Random(self.key(number)).randbytes(size // 2).hex().encode()

    @abstractmethod
    def connect(self) -> Any:
        """Opens a connection."""

    @abstractmethod
    def write(self, connection: Any, number: int) -> None:
        """Returns if the write was acknowledged."""

    @abstractmethod
    def missing(self, numbers: list[int]) -> list[int]:
        """Returns those of the writes that the server does not have."""

    def run(self, is_over: threading.Event) -> None:
        """Writes until `is_over` is set."""
        numbers = itertools.count()
        while not is_over.wait(PAUSE_S):
            number, begun = next(numbers), time.monotonic()
            try:
                with contextlib.closing(self.connect()) as connection:
                    while True:
                        self.write(connection, number)
                        self.attempts.append(Attempt(number, begun, time.monotonic(), ""))
                        if is_over.wait(PAUSE_S):
                            return
                        number, begun = next(numbers), time.monotonic()
            except Exception as error:
                self.attempts.append(Attempt(number, begun, time.monotonic(), repr(error)[:240]))

    def failures(self) -> list[Attempt]:
        """Returns the writes that were not acknowledged."""
        return [attempt for attempt in self.attempts if attempt.error]

    def succeeds(self, since: float) -> bool:
        """Returns whether the last writes, small and large, began after `since` and were acknowledged."""
        last = self.attempts[-Client.large_every :]
        return len(last) == Client.large_every and all(since < one.begun and not one.error for one in last)

    def lost(self) -> list[int]:
        """Returns the acknowledged writes that the server does not have."""
        return self.missing([attempt.number for attempt in self.attempts if not attempt.error])


class Resp(Client):
    """Writes to all shards of the spread database."""

    large_every = 2

    def connect(self) -> Connection:
        connection = Connection(self.node.port, self.node.host, TIMEOUT_S)
        assert (reply := connection.call("SELECT", SPREAD_DB)) == b"OK", reply
        return connection

    def write(self, connection: Connection, number: int) -> None:
        assert (reply := connection.call("SET", self.key(number), self.value(number))) == b"OK", reply

    def missing(self, numbers: list[int]) -> list[int]:
        with self.connect() as connection:
            return [number for number in numbers if connection.call("GET", self.key(number)) != self.value(number)]


class Rest(Client):
    """Writes keys of database 0 over HTTP."""

    port, prefix = "http", "/v1/kv/"

    def connect(self) -> Http:
        return Http(self.node.ports[self.port], host=self.node.host, timeout=TIMEOUT_S)

    def write(self, connection: Http, number: int) -> None:
        reply = connection.request("PUT", self.prefix + self.key(number), self.value(number))
        assert reply.status < 300, reply

    def missing(self, numbers: list[int]) -> list[int]:
        with contextlib.closing(self.connect()) as connection:
            read = {number: connection.request("GET", self.prefix + self.key(number)).body for number in numbers}
        return [number for number in numbers if read[number] != self.value(number)]


class S3(Rest):
    """Uploads objects without a signature. The large ones become blob files."""

    port, prefix = "s3", f"/{BUCKET}/"


class Producer(Client):
    """Adds jobs to its own queue."""

    def missing(self, numbers: list[int]) -> list[int]:
        bodies: set[bytes] = set()
        while jobs := self.node.call("GETJOB", "NOHANG", "COUNT", 50, "FROM", self.name):
            bodies.update(job[2] for job in jobs)
        return [number for number in numbers if self.value(number) not in bodies]


class Gearman(Producer):
    """Submits background jobs."""

    def connect(self) -> gearman.Gearman:
        return gearman.Gearman(self.node.gearman_port, self.node.host, TIMEOUT_S)

    def write(self, connection: gearman.Gearman, number: int) -> None:
        reply = connection.request(gearman.SUBMIT_JOB_BG, self.name, "", self.value(number))
        assert reply[0] == gearman.JOB_CREATED, reply


class Amqp(Producer):
    """Publishes with confirms."""

    def connect(self) -> amqp.Wire:
        wire = amqp.Wire(self.node.amqp_port, TIMEOUT_S, host=self.node.host)
        wire.declare(self.name)
        wire.call(CONFIRM, bytes(1), CONFIRM_OK)
        return wire

    def write(self, connection: amqp.Wire, number: int) -> None:
        connection.socket.sendall(amqp.message(self.name, self.value(number)))
        assert (frame := connection.frame())[2].startswith(struct.pack(">HH", *ACK)), frame


CLIENTS: list[Callable[[Node], Client]] = [Resp, Rest, S3, Gearman, Amqp]
