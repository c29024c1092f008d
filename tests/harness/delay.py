"""A cluster whose nodes reach each other over links with a delay. Clients connect directly."""

import contextlib
import queue
import socket
import threading
import time
from typing import Any

from tests.harness.cluster import Cluster, Node

# A node listens on 127.0.0.1, but tells the other nodes this address.
LINK_HOST = "127.0.0.2"
CHUNK_BYTES = 64 << 10


class DelayedCluster(Cluster):
    """Each byte between two nodes takes `delay_s` seconds. That is 0 at first, and a test can change it at any time."""

    def __init__(self, *flags: object, **options: Any) -> None:
        self.delay_s = 0.0
        self._listeners: list[socket.socket] = []
        super().__init__(*flags, "--cluster-host", LINK_HOST, **options)

    def create_node(self, *flags: object) -> Node:
        node = super().create_node(*flags)
        self._listeners.append(socket.create_server((LINK_HOST, node.cluster_port)))
        threading.Thread(target=self._accept, args=(self._listeners[-1], node), daemon=True).start()
        return node

    def _accept(self, listener: socket.socket, node: Node) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(listener.accept()[0], node), daemon=True).start()

    def _serve(self, caller: socket.socket, node: Node) -> None:
        with contextlib.suppress(OSError), caller, socket.create_connection((node.host, node.cluster_port)) as callee:
            answers = threading.Thread(target=self._copy, args=(callee, caller), daemon=True)
            answers.start()
            self._copy(caller, callee)
            answers.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        chunks: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()

        def receive() -> None:
            with contextlib.suppress(OSError):
                while chunk := source.recv(CHUNK_BYTES):
                    chunks.put((time.monotonic() + self.delay_s, chunk))
            chunks.put((0, b""))

        threading.Thread(target=receive, daemon=True).start()
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, chunk in iter(chunks.get, (0, b"")):
                time.sleep(max(0, due - time.monotonic()))
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def close(self, *, keep: bool = False) -> None:
        super().close(keep=keep)
        while self._listeners:
            with self._listeners.pop() as listener:
                listener.shutdown(socket.SHUT_RDWR)
