"""A raw AMQP 0-9-1 client.

Tests use it for what client libraries never do: sending without reading, or stopping in the middle of a message.
"""

import socket
import struct

HEADER = b"AMQP\0\0\x09\x01"
HEAD, END = struct.Struct(">BHI"), b"\xce"
METHOD, MESSAGE, BODY, HEARTBEAT = 1, 2, 3, 8
# Body bytes in a frame.
PART_BYTES = (128 << 10) - 8

# Classes and methods.
START, START_OK, TUNE, TUNE_OK, OPEN, OPEN_OK = ((10, number) for number in (10, 11, 30, 31, 40, 41))
CLOSE, CLOSE_OK = (10, 50), (10, 51)
CHANNEL_OPEN, CHANNEL_OPEN_OK, CHANNEL_CLOSE, CHANNEL_CLOSE_OK = ((20, number) for number in (10, 11, 40, 41))
DECLARE, DECLARE_OK = (50, 10), (50, 11)
DURABLE, EXCLUSIVE, AUTO_DELETE = 2, 4, 8
QOS, QOS_OK, CONSUME, CONSUME_OK, PUBLISH, DELIVER, ACK = ((60, number) for number in (10, 11, 20, 21, 40, 60, 80))


def short(text: str) -> bytes:
    """A text of at most 255 bytes."""
    return bytes([len(text)]) + text.encode()


def long(text: bytes) -> bytes:
    """A longer text, or a table."""
    return struct.pack(">I", len(text)) + text


def frame(kind: int, channel: int, payload: bytes) -> bytes:
    """Any frame."""
    return HEAD.pack(kind, channel, len(payload)) + payload + END


def method(channel: int, name: tuple[int, int], arguments: bytes = b"") -> bytes:
    """A method."""
    return frame(METHOD, channel, struct.pack(">HH", *name) + arguments)


def message(key: str, body: bytes, exchange: str = "") -> bytes:
    """A persistent message on channel 1."""
    out = method(1, PUBLISH, bytes(2) + short(exchange) + short(key) + bytes(1))
    out += frame(MESSAGE, 1, struct.pack(">HHQHB", 60, 0, len(body), 0x1000, 2))
    return out + b"".join(frame(BODY, 1, body[at : at + PART_BYTES]) for at in range(0, len(body), PART_BYTES))


def credentials(login: str) -> bytes:
    """The arguments of connection.start-ok that follow the client properties. `login` is "user:password"."""
    user, password = login.split(":")
    return short("PLAIN") + long(f"\0{user}\0{password}".encode()) + short("en_US")


LOGIN = long(b"") + credentials("guest:guest")


class Wire:
    """A connection with an open channel, number 1."""

    def __init__(
        self,
        port: int,
        timeout_s: float = 60,
        properties: bytes = b"",
        host: str = "127.0.0.1",
        heartbeat_s: int = 0,
        *,
        login: str = "guest:guest",
        vhost: str = "/",
    ) -> None:
        """Logs in. `properties` are the encoded entries of the client properties."""
        self.socket = socket.create_connection((host, port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = bytearray()
        self.socket.sendall(HEADER)
        self.wait(START)
        self.socket.sendall(method(0, START_OK, long(properties) + credentials(login)))
        tune = self.wait(TUNE)
        # What the server proposes, by default without heartbeats.
        tuned = tune[:6] + struct.pack(">H", heartbeat_s)
        self.socket.sendall(method(0, TUNE_OK, tuned) + method(0, OPEN, short(vhost) + bytes(2)))
        self.wait(OPEN_OK)
        self.call(CHANNEL_OPEN, short(""), CHANNEL_OPEN_OK)

    def frame(self) -> tuple[int, int, bytes]:
        """The next frame: kind, channel, payload."""
        while True:
            if HEAD.size <= len(self.input):
                kind, channel, size = HEAD.unpack_from(self.input)
                end = HEAD.size + size
                if end < len(self.input):
                    payload = bytes(self.input[HEAD.size : end])
                    del self.input[: end + 1]
                    return kind, channel, payload
            more = self.socket.recv(1 << 16)
            if not more:
                raise ConnectionError("the server has closed the connection")
            self.input += more

    def wait(self, name: tuple[int, int]) -> bytes:
        """Skips everything up to this method; its arguments. An unexpected connection.close raises `ConnectionError`."""
        while True:
            kind, _, payload = self.frame()
            received = struct.unpack_from(">HH", payload) if kind == METHOD else None
            if received == name:
                return payload[4:]
            if received == CLOSE:
                reason = payload[7 : 7 + payload[6]].decode(errors="replace")
                raise ConnectionError(f"the server has closed the connection: {reason}")

    def call(self, name: tuple[int, int], arguments: bytes, answer: tuple[int, int]) -> bytes:
        """Sends a method on channel 1 and waits for its answer."""
        self.socket.sendall(method(1, name, arguments))
        return self.wait(answer)

    def declare(self, queue: str, flags: int = DURABLE) -> None:
        """A queue without arguments."""
        self.call(DECLARE, bytes(2) + short(queue) + bytes([flags]) + long(b""), DECLARE_OK)

    def consume(self, queue: str, prefetch: int = 0) -> None:
        """A consumer that acknowledges."""
        self.call(QOS, bytes(4) + struct.pack(">HB", prefetch, 0), QOS_OK)
        self.call(CONSUME, bytes(2) + short(queue) + short("") + b"\0" + long(b""), CONSUME_OK)

    def close(self) -> None:
        """Closes the socket without the closing handshake."""
        self.socket.close()
