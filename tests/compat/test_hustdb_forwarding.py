"""A write that one hustdb master forwards to the other, and that waits there until its sender gives up.

```text
 first master (a mock)  ── put x ──►  second master (under test)
                        ◄── what do you have of x? ──      not answered until the sender has given up
```
The write must not run. The sender applies it elsewhere, so it would overwrite later writes.
"""

import json
import socket
import struct
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.harness import Http, Server, free_port, wait_until
from tests.harness.waiting import WAIT_SECONDS

# Longer than a forwarded request may wait.
TOO_LONG_S = 1.5


class MockMaster(ThreadingHTTPServer):
    """The master that forwards writes. It has never led, and it delays its reply about an item."""

    daemon_threads = True

    def __init__(self):
        """Listens."""
        super().__init__(("127.0.0.1", 0), Handler)
        # Set when it was asked for an item, and when it may answer.
        self.asked, self.answers = threading.Event(), threading.Event()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_):
        """Connections end by a reset, which is no error here."""


class Handler(BaseHTTPRequestHandler):
    """The replies of the mock."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        """`hello` returns its state, and `pull?one` no record of the item. Other requests are refused."""
        self.rfile.read(int(self.headers["Content-Length"]))
        status, body = 409, b""
        if "/hello?" in self.path:
            status, body = 200, b"0:0000:played:"
        elif "/pull?one" in self.path:
            self.server.asked.set()
            self.server.answers.wait()
            status = 200
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Logs nothing."""


@pytest.fixture
def masters() -> Iterator[tuple[MockMaster, int]]:
    """The mock, and the port of the master under test, which leads."""
    with MockMaster() as mock, Server() as server:
        port = free_port()
        hosts = [f"127.0.0.1:{port}", f"127.0.0.1:{mock.server_port}"]
        table = server.home / "table.json"
        table.write_text(json.dumps({"table": [{"item": {"key": [0, 1024], "val": hosts}}]}))
        server.flags += ["--hustdb-port", str(port), "--hustdb-ha-table", str(table), "--hustdb-ha-address", hosts[0]]
        server.start()
        # 421: it does not lead yet.
        wait_until(lambda: Http(port).request("GET", "/hustdb/ha/pass/2/get?key=x").status == 404, "it leads")
        try:
            yield mock, port
        finally:
            mock.answers.set()
            mock.shutdown()


def forward(port: int, value: str) -> socket.socket:
    """Forwards a write of `x`, as the other master does."""
    connection = socket.create_connection(("127.0.0.1", port))
    connection.sendall(
        f"GET /hustdb/ha/pass/2/put?key=x&val={value} HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n".encode()
    )
    return connection


def test_a_write_whose_sender_disconnected_does_not_run(masters):
    """The next write of the item gets version 1."""
    mock, port = masters
    connection = forward(port, "late")
    assert mock.asked.wait(WAIT_SECONDS)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()
    mock.answers.set()
    reply = Http(port).request("GET", "/hustdb/ha/pass/2/put?key=x&val=new")
    assert (reply.status, reply.headers["Version"]) == (200, "1")


def test_a_write_that_waited_too_long_is_refused(masters):
    """During a partition, the master does not learn that the connection was closed."""
    mock, port = masters
    connection = forward(port, "late")
    assert mock.asked.wait(WAIT_SECONDS)
    time.sleep(TOO_LONG_S)
    mock.answers.set()
    assert connection.recv(1 << 16).split()[1] == b"421"
    connection.close()
    assert Http(port).request("GET", "/hustdb/get?key=x").status == 404
