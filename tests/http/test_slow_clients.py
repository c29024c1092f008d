"""Slow and idle HTTP clients (slowloris).

Hundreds of connections send a header or body byte by byte, or do not read their responses. The server must close them
after the timeouts in `docs/http.md`, and keep serving other clients.
"""

import resource
import selectors
import socket
import threading
import time

import pytest

from tests.harness import Background, Connection, Http, Server, StartServer

pytestmark = [pytest.mark.long, pytest.mark.serial, pytest.mark.patient]

# The server's timeouts.
HEAD_SECONDS_MAX = 10
GRACE_SECONDS = 30
# How late a timeout may fire on a busy machine.
LATE_SECONDS = 15
# The bytes sent before an upload stalls.
ARRIVED_BYTES = 300_000
SLOW_HEADS, SLOW_BODIES, SLOW_READERS = 200, 200, 20
# More than the socket buffers hold.
UNREAD_BYTES = 12 << 20
OTHERS = 4
IDLE_CONNECTIONS = 10_000
IDLE_RSS_BYTES_MAX = 200 << 20
# Open files other than the connections.
OTHER_FILES = 500


class Slow:
    """A connection that sends a byte now and then, and how it ended."""

    def __init__(self, port: int, sent: bytes, kind: str, reads: bool):
        self.kind, self.reads, self.response, self.ended = kind, reads, b"", None
        self.begun = time.monotonic()
        self.socket = socket.socket()
        if not reads:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.socket.connect(("127.0.0.1", port))
        self.socket.sendall(sent)
        self.socket.setblocking(False)

    def drip(self):
        """Sends one byte more."""
        try:
            self.socket.send(b"x")
        except BlockingIOError:
            pass
        except (BrokenPipeError, ConnectionResetError):
            self.end()

    def take(self):
        """Reads available bytes, and detects the end of the connection."""
        try:
            received = self.socket.recv(1 << 16)
        except BlockingIOError:
            return
        except ConnectionResetError:
            received = b""
        self.response += received
        if not received:
            self.end()

    def end(self):
        """Notes that it is over."""
        if self.ended is None:
            self.ended = time.monotonic() - self.begun
            self.socket.close()


def write_and_read(number: int, port: int, stop: threading.Event) -> int:
    """Writes and reads one key over HTTP until `stop` is set. Returns the number of responses."""
    http, responses = Http(port), 0
    while not stop.is_set():
        path, value = f"/v1/kv/other:{number}", f"{number}:{responses}".encode() * 10
        for method, body, wanted in (("PUT", value, (204, b"")), ("GET", None, (200, value))):
            reply = http.request(method, path, body)
            assert (reply.status, reply.body) == wanted
            responses += 1
    return responses


def slow_clients(port: int) -> list:
    """Opens all slow connections."""
    head = b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\nX-Slow: "
    body = b"PUT /v1/kv/slow HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n"
    chunks = b"PUT /v1/kv/slow HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nfffff\r\n"
    reader = b"GET /v1/kv/unread HTTP/1.1\r\nHost: x\r\n\r\n"
    slow = [Slow(port, head, "head", True) for _ in range(SLOW_HEADS)]
    slow += [Slow(port, chunks if number % 2 else body, "body", True) for number in range(SLOW_BODIES)]
    return slow + [Slow(port, reader, "reader", False) for _ in range(SLOW_READERS)]


def stall_an_upload(port: int) -> tuple[str, socket.socket]:
    """Sends only the beginning of a blob. The server must keep those bytes."""
    http = Http(port)
    assert http.request("PUT", "/v1/blobs/box").status == 204
    path = f"/v1/blobs/box/film?upload={http.request('POST', '/v1/blobs/box/film').json()['upload']}"
    client = socket.create_connection(("127.0.0.1", port), timeout=60)
    head = f"PUT {path} HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n"
    client.sendall(head.encode() + b"x" * ARRIVED_BYTES)
    return path, client


def drip_until_ended(slow: list, resp: Connection):
    """Continues until the server has closed every connection. CLIENT LIST shows that for those that do not read."""
    poll, ends = selectors.DefaultSelector(), time.monotonic() + GRACE_SECONDS + 3 * LATE_SECONDS
    for one in slow:
        if one.reads:
            poll.register(one.socket, selectors.EVENT_READ, one)
    drips = time.monotonic()
    while any(one.ended is None for one in slow) and time.monotonic() < ends:
        for key, _ in poll.select(0.2):
            key.data.take()
            if key.data.ended is not None:
                poll.unregister(key.fileobj)
        if drips < time.monotonic():
            drips += 1
            for one in slow:
                if one.reads and one.ended is None:
                    one.drip()
                    if one.ended is not None:
                        poll.unregister(one.socket)
            listed = resp.call("CLIENT", "LIST").decode()
            for one in slow:
                if (
                    not one.reads
                    and one.ended is None
                    and f"addr=127.0.0.1:{one.socket.getsockname()[1]} " not in listed
                ):
                    one.end()


def test_slow_clients_time_out_while_others_are_served(server: Server):
    port, resp = server.http_port, server.connect()
    resp.call("SET", "unread", "u" * UNREAD_BYTES)
    stop = threading.Event()
    others = [Background(write_and_read, number, port, stop) for number in range(OTHERS)]
    try:
        slow = slow_clients(port)
        upload, stalled = stall_an_upload(port)
        drip_until_ended(slow, resp)
        assert stalled.recv(13) == b"HTTP/1.1 408 "
        assert Http(port).request("HEAD", upload).headers["upload-offset"] == str(ARRIVED_BYTES)
    finally:
        stop.set()
    assert all(other.result() > 2 for other in others)
    for kind, seconds, status in (
        ("head", HEAD_SECONDS_MAX, 408),
        ("body", GRACE_SECONDS, 408),
        ("reader", GRACE_SECONDS, None),
    ):
        ended = [one for one in slow if one.kind == kind]
        early = [one.ended for one in ended if one.ended is not None and one.ended < seconds - 1]
        late = [one.ended for one in ended if one.ended is None or seconds + LATE_SECONDS < one.ended]
        assert (kind, early, late) == (kind, [], [])
        if status is not None:
            notified = [one for one in ended if one.response.startswith(f"HTTP/1.1 {status} ".encode())]
            # A byte sent after the response can reset the connection before the response is read.
            other_responses = {one.response for one in ended} - {one.response for one in notified}
            assert other_responses <= {b""} and 0.9 * len(ended) <= len(notified), (
                f"{kind}: {len(notified)} of {len(ended)}, {other_responses}"
            )
    assert resp.call("EXISTS", "slow") == 0


def test_idle_connections_take_little_memory(start_server: StartServer):
    wanted, (soft, hard) = IDLE_CONNECTIONS + OTHER_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < wanted and hard < wanted:
        pytest.skip(f"needs a limit of {wanted} open files, not {hard}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    server = start_server("--maxclients", IDLE_CONNECTIONS + 100, http=True)
    port = server.http_port
    request = b"GET /v1/kv/idle HTTP/1.1\r\nHost: x\r\n\r\n"
    server.call("SET", "idle", "value")
    idle = []
    try:
        for _ in range(IDLE_CONNECTIONS):
            one = socket.create_connection(("127.0.0.1", port), timeout=60)
            one.sendall(request)
            assert one.recv(4096).endswith(b"\r\n\r\nvalue")
            idle.append(one)
        rss = server.rss_bytes()
        assert rss < IDLE_RSS_BYTES_MAX, f"{rss >> 20} MiB for {len(idle)} connections"
        # Every connection is still open.
        for one in idle:
            one.sendall(request)
        for one in idle:
            assert one.recv(4096).endswith(b"\r\n\r\nvalue")
    finally:
        for one in idle:
            one.close()
