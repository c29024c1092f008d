"""A large value is in memory only once.

The tests read the peak resident memory (`VmHWM`) and reset it before each step. They restart the server where the
allocator could have kept memory from the previous step.
"""

import contextlib
import http.client
import pathlib
import socket

import pytest

from tests.harness import Http, Server, StartServer, encode, wait_until

MIB = 1 << 20
VALUE_MIB = 128
# Limits for the growth of the peak, as multiples of the size of the value.
GROWTH_MAX = 1.5
# For a value that is already in memory.
SMALL = 0.25


def value_of(mib: int, seed: int) -> bytes:
    """Bytes that differ from one mebibyte to the next."""
    block = bytes((at * 31 + seed) % 251 for at in range(MIB))
    return b"".join(number.to_bytes(4, "little") + block[4:] for number in range(mib))


def same(found: object, expected: bytes) -> bool:
    """Compares outside an `assert`, so that pytest does not compute the difference of two huge values."""
    return found == expected


@pytest.fixture(params=["everysec", "always"])
def server(start_server: StartServer, request: pytest.FixtureRequest) -> Server:
    return start_server(http=True, sync=request.param)


class Memory:
    """The peak of one process."""

    def __init__(self, pid: int):
        self.process = pathlib.Path(f"/proc/{pid}")
        (self.process / "clear_refs").write_text("5")  # Resets the peak.
        self.base = self._bytes("VmRSS:")

    def _bytes(self, name: str) -> int:
        for line in (self.process / "status").read_text().splitlines():
            if line.startswith(name):
                return int(line.split()[1]) * 1024
        raise AssertionError(f"no {name}")

    def growth(self) -> int:
        """Returns how far the peak is above the initial resident memory."""
        return self._bytes("VmHWM:") - self.base

    def released(self) -> int:
        """Returns how far resident memory has fallen."""
        return self.base - self._bytes("VmRSS:")


def put(port: int, key: str, value: bytes):
    """PUT, with a length that is known."""
    with contextlib.closing(Http(port, timeout=120)) as http:
        assert http.request("PUT", f"/v1/kv/{key}", value).status == 204


def get(port: int, key: str, value: bytes, part: slice = slice(None)):
    """GET, of all of it or of a part."""
    headers = {} if part == slice(None) else {"Range": f"bytes={part.start}-{part.stop - 1}"}
    with contextlib.closing(Http(port, timeout=120)) as http:
        reply = http.request("GET", f"/v1/kv/{key}", headers=headers)
    assert reply.status == (206 if headers else 200)
    assert same(reply.body, value[part])


@pytest.mark.long
def test_reply_in_progress_is_unaffected_by_later_writes(server: Server):
    writer, value = server.connect(), value_of(16, 3)
    writer.call("SET", "slow", value)
    for change in (
        ("APPEND", "slow", "more"),
        ("SETRANGE", "slow", 5, "other"),
        ("SET", "slow", value[::-1]),
        ("DEL", "slow"),
    ):
        expected = writer.call("GET", "slow")
        reader = server.connect()
        reader.send(encode("GET", "slow"))
        over_http = http.client.HTTPConnection(server.host, server.http_port, timeout=60)
        over_http.request("GET", "/v1/kv/slow")
        # Both replies have begun, and are too large for the socket buffers.
        reader.socket.recv(1, socket.MSG_PEEK)
        response = over_http.getresponse()
        writer.call(*change)
        assert same(reader.read(), expected), change
        assert same(response.read(), expected), change
        over_http.close()
    assert writer.call("GET", "slow") is None


def test_large_and_small_replies_keep_their_order(server: Server):
    """CLIENT REPLY also suppresses large replies."""
    small, large, other = b"s" * 1000, b"l" * (MIB // 4 + 5), b"o" * (3 * MIB)
    client = server.connect()
    client.send(
        encode("SET", "small", small)
        + encode("SET", "large", large)
        + encode("PING")
        + encode("SET", "other", other)
        + encode("GET", "large")
        + encode("MGET", "other", "small", "none", "large")
        + encode("CLIENT", "REPLY", "SKIP")
        + encode("GET", "other")
        + encode("GETSET", "large", small)
        + encode("GET", "large")
        + encode("ECHO", other)
    )
    expected = [b"OK", b"OK", b"PONG", b"OK", large, [other, small, None, large], large, small, other]
    assert [client.read() for _ in expected] == expected


@contextlib.contextmanager
def peak_grows_less_than(values: float, server: Server):
    """Asserts that the peak grows by less than this many values."""
    memory = Memory(server.pid)
    yield
    assert memory.growth() / (VALUE_MIB * MIB) < values


def warm_up(server: Server):
    put(server.http_port, "warm", b"x" * MIB)
    get(server.http_port, "warm", b"x" * MIB)


def restart_with_values_on_disk(server: Server):
    """After a checkpoint and a kill, large values are only in the journal."""
    assert server.call("SAVE") == b"OK"
    server.restart(kill=True)
    warm_up(server)


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.serial
def test_peak_memory_over_http(server: Server):
    port, value = server.http_port, value_of(VALUE_MIB, 1)
    warm_up(server)
    with peak_grows_less_than(GROWTH_MAX, server):
        put(port, "key", value)
        get(port, "key", value)
    with peak_grows_less_than(SMALL, server):
        get(port, "key", value)
    with peak_grows_less_than(SMALL, server):
        get(port, "key", value, slice(MIB - 3, len(value) - 5))
    restart_with_values_on_disk(server)
    with peak_grows_less_than(GROWTH_MAX, server):
        get(port, "key", value)


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.serial
def test_peak_memory_over_resp_and_release_after_del(server: Server):
    value, other = value_of(VALUE_MIB, 2), value_of(VALUE_MIB, 1)
    warm_up(server)
    client = server.connect()
    with peak_grows_less_than(GROWTH_MAX, server):
        assert client.call("SET", "key", value) == b"OK"
        assert same(client.call("GET", "key"), value)
    with peak_grows_less_than(SMALL, server):
        assert same(client.call("GET", "key"), value)
    restart_with_values_on_disk(server)
    client = server.connect()
    with peak_grows_less_than(GROWTH_MAX, server):
        assert same(client.call("GET", "key"), value)

    # This value is replayed from the journal.
    assert client.call("SET", "other", other) == b"OK"
    server.restart(kill=True)
    warm_up(server)
    client = server.connect()
    assert same(client.call("GET", "other"), other)
    get(server.http_port, "key", value)

    memory = Memory(server.pid)
    assert client.call("DEL", "key", "other") == 2
    wait_until(lambda: memory.released() >= len(other) + len(value) // 2, "an idle server releases the memory")
