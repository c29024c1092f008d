"""A slow link: a TCP proxy that limits and counts the bytes that its clients send."""

import contextlib
import socket
import threading
import time
from typing import Self

CHUNK_BYTES = 16 << 10
# Small socket buffers pass back pressure on to the sender, as a real link does.
BUFFER_BYTES = 64 << 10

Address = tuple[str, int]


class Throttle:
    """Forwards connections from `address` to `target`. All of them share `bytes_per_second` in that direction.

    A test may change that rate at any time.
    """

    def __init__(self, address: Address, target: Address, bytes_per_second: int) -> None:
        self.forwarded_bytes = self.connection_count = 0
        self._target, self.bytes_per_second = target, bytes_per_second
        self._link, self._free_at = threading.Lock(), 0.0
        self._listener = socket.create_server(address)
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                self.connection_count += 1
                threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(self._target) as server:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BUFFER_BYTES)
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            replies = threading.Thread(target=self._copy, args=(server, client, False), daemon=True)
            replies.start()
            self._copy(client, server, True)
            replies.join()

    def _copy(self, source: socket.socket, target: socket.socket, is_limited: bool) -> None:
        with contextlib.suppress(OSError):
            while chunk := source.recv(CHUNK_BYTES):
                if is_limited:
                    self._pass(len(chunk))
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _pass(self, count: int) -> None:
        with self._link:
            now = time.monotonic()
            self.forwarded_bytes += count
            self._free_at = max(self._free_at, now) + count / self.bytes_per_second
            delay = self._free_at - now
        time.sleep(delay)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        """Stops accepting. Open connections end with their peers."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
