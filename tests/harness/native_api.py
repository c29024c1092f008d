"""A client for the native HTTP API under /v1."""

import contextlib
import socket
from typing import Any

from tests.harness.http import Http, Reply
from tests.harness.server import Server
from tests.harness.waiting import WAIT_SECONDS


class Api(Http):
    """An HTTP connection to a server. It sends no credentials by itself."""

    def __init__(self, server: Server) -> None:
        super().__init__(server.http_port, host=server.host)
        self.server = server

    def command(self, *args: object, **headers: Any) -> Any:
        """Runs a command through /v1/command and returns its result."""
        return self.request("POST", "/v1/command", list(args), **headers).json()["result"]

    def resp(self, *args: object) -> Any:
        """Runs a command over RESP."""
        return self.server.call(*args)

    def raw(self, sent: bytes, end: bool = True) -> bytes:
        """Sends bytes on a new connection and reads until the server closes it. `end` half-closes the connection."""
        with socket.create_connection((self.server.host, self.server.http_port), timeout=WAIT_SECONDS) as peer:
            peer.sendall(sent)
            if end:
                peer.shutdown(socket.SHUT_WR)
            response = b""
            with contextlib.suppress(ConnectionResetError):
                while received := peer.recv(1 << 16):
                    response += received
            return response


def assert_problem(reply: Reply, status: int, *phrases: str) -> None:
    """Asserts that the reply is a problem document with this status, and that its detail contains the phrases."""
    assert (reply.status, reply.headers["content-type"]) == (status, "application/problem+json")
    problem = reply.json()
    assert problem["status"] == status
    for phrase in phrases:
        assert phrase in problem["detail"]
