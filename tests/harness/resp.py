"""A raw RESP client without pooling or retries, so a test knows which replies arrived before a connection broke.

It speaks RESP2 until the test sends HELLO 3. RESP3 types are read as `Map`, `Set`, `float`, `bool` and `None`.
"""

import socket
from collections.abc import Sequence
from typing import Any, Self

READ_BYTES = 1 << 16
# An empty line precedes these for each second that the snapshot takes.
PSYNC_REPLIES = (b"+FULLRESYNC ", b"-NOMASTERLINK ")


class Refused(Exception):
    """An error reply, without its leading `-`. It is returned, not raised."""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Refused) and self.args == other.args

    __hash__ = Exception.__hash__


class Closed(ConnectionError):
    """The peer closed the connection, or broke it."""


class Map(list[Any]):
    """A map of RESP3: names and values in turn, in the order in which they came."""


class Set(list[Any]):
    """A set of RESP3, in the order in which its members came."""


def encode(*args: object) -> bytes:
    """One command as a multibulk of bulk strings; `str` and `int` args are written as UTF-8."""
    out = [b"*%d\r\n" % len(args)]
    for arg in args:
        body = arg if isinstance(arg, bytes) else str(arg).encode()
        out.append(b"$%d\r\n%b\r\n" % (len(body), body))
    return b"".join(out)


class Connection:
    """One socket and the bytes received on it that no reply has used yet."""

    def __init__(self, port: int, host: str = "127.0.0.1", timeout: float | None = None) -> None:
        self.socket = socket.create_connection((host, port), timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.pending = bytearray()

    def send(self, data: bytes) -> None:
        """Sends all of `data`; `Closed` when the peer is gone."""
        try:
            self.socket.sendall(data)
        except OSError as error:
            raise Closed(str(error)) from error

    def read(self) -> Any:
        """The next reply: `bytes` (simple or bulk), `int`, `None`, `list`, `Refused`, or one of RESP3's types."""
        line = self._line()
        if line.lstrip(b"\n").startswith(PSYNC_REPLIES):
            line = line.lstrip(b"\n")
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return rest
        if kind == b"-":
            return Refused(rest.decode(errors="replace"))
        if kind == b":":
            return int(rest)
        if kind == b"$":
            return None if rest == b"-1" else self._bulk(int(rest))
        if kind == b"*":
            return None if rest == b"-1" else [self.read() for _ in range(int(rest))]
        return self._read_resp3(kind, rest)

    def _read_resp3(self, kind: bytes, rest: bytes) -> object:
        if kind == b"_":
            return None
        if kind == b"#":
            return rest == b"t"
        if kind == b",":
            return float(rest)
        if kind == b"(":
            return int(rest)
        if kind == b"=":
            return self._bulk(int(rest))[4:]
        if kind == b"%":
            return Map(self.read() for _ in range(2 * int(rest)))
        if kind == b"~":
            return Set(self.read() for _ in range(int(rest)))
        if kind == b">":
            return [self.read() for _ in range(int(rest))]
        raise ValueError(f"not RESP: {kind + rest!r}")

    def call(self, *args: object) -> Any:
        """Sends one command and returns its reply."""
        self.send(encode(*args))
        return self.read()

    def pipeline(self, commands: Sequence[Sequence[object]]) -> list[Any]:
        """Sends all commands in one write and returns their replies in order."""
        self.send(b"".join(encode(*args) for args in commands))
        return [self.read() for _ in commands]

    def close(self) -> None:
        """Closes the socket."""
        self.socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _line(self) -> bytes:
        while (end := self.pending.find(b"\r\n")) < 0:
            self._fill()
        line = bytes(self.pending[:end])
        del self.pending[: end + 2]
        return line

    def _bulk(self, body_bytes: int) -> bytes:
        while len(self.pending) < body_bytes + 2:
            self._fill()
        body = bytes(self.pending[:body_bytes])
        del self.pending[: body_bytes + 2]
        return body

    def _fill(self) -> None:
        try:
            received = self.socket.recv(READ_BYTES)
        except OSError as error:
            raise Closed(str(error)) from error
        if not received:
            raise Closed("end of stream")
        self.pending += received
