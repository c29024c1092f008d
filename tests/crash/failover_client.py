"""A client of `failover_rounds`: a thread that repeats one kind of work, measures its pauses, and keeps its failure.

Libraries reconnect silently. So a client also fails if its thread opens a connection after its first step.
"""

import contextlib
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from tests.harness import Connection, Node, Refused


class WrongReply(Exception):
    """A reply shows that a write or a message was lost, repeated or reordered."""


def expect(reply: object, expected: object) -> None:
    """Raises the first error in `reply`, or `WrongReply` if it differs from `expected`."""
    _raise_errors(reply)
    if reply != expected:
        raise WrongReply(f"{reply!r} instead of {expected!r}")


def _raise_errors(reply: object) -> None:
    if isinstance(reply, Refused):
        raise reply
    if isinstance(reply, list):
        for part in reply:
            _raise_errors(part)


@dataclass
class Pace:
    """How long the clients sleep between two steps, and whether they must end."""

    sleep_s: float
    is_over: bool = False


class Client(threading.Thread):
    """Runs `work` against `node`. Work that needs a second node uses `other_node`.

    No other client uses `key` or `other_key`. In a spread database, they are in different shards. If the node that
    fails leads one of these, it is that of `key`.
    """

    def __init__(self, work: "Work", node: Node, other_node: Node, keys: list[str], pace: Pace) -> None:
        super().__init__(name=f"{work.__name__} on node {node.number}", daemon=True)
        self.work = work
        self.node = node
        self.other_node = other_node
        self.key, self.other_key = keys
        self.pace = pace
        self.resources = contextlib.ExitStack()
        self.step_times_s: list[float] = []
        self.error: Exception | None = None
        self.has_reconnected = False
        self._step_begun = time.monotonic()
        self._log_lengths = {one: one.log_path.stat().st_size for one in (node, other_node)}

    @property
    def count(self) -> int:
        """The number of steps that have ended."""
        return len(self.step_times_s)

    def pause_s(self, since: int = 0) -> float:
        """Returns the time of the longest step, from step `since` on."""
        return max(self.step_times_s[since:], default=0)

    def logs(self) -> list[str]:
        """Returns what both nodes have logged since the client was created."""
        return [
            node.log_path.read_bytes()[start:].decode(errors="replace") for node, start in self._log_lengths.items()
        ]

    def connect(self, node: Node | None = None) -> Connection:
        """Opens a RESP connection that lasts until the work ends."""
        return self.resources.enter_context((node or self.node).connect())

    def steps(self) -> Iterator[int]:
        """Counts from 0 until the round is over. The first step includes the time to connect."""
        while not self.pace.is_over:
            yield self.count
            if self.has_reconnected:
                raise ConnectionError("the library has reconnected")
            self._end_step()
            time.sleep(self.pace.sleep_s)
            self._step_begun = time.monotonic()

    def _end_step(self) -> None:
        self.step_times_s.append(time.monotonic() - self._step_begun)

    def run(self) -> None:
        try:
            with self.resources:
                self.work(self)
        except Exception as error:
            self._end_step()
            self.error = error


Work = Callable[[Client], None]


def detect_reconnects() -> None:
    """From now on, notes the connections that clients open after their first step."""

    def note(event: str, _args: object) -> None:
        if event == "socket.connect" and isinstance(client := threading.current_thread(), Client) and client.count:
            client.has_reconnected = True

    sys.addaudithook(note)
