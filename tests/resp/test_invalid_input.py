"""Sends the tables of malformed input and invalid commands, and compares every reply byte for byte."""

import socket

import pytest

from tests.harness import Server, encode
from tests.resp.invalid_commands import SCRIPTS
from tests.resp.malformed_input import BYTES, Closed, Ended, Endless

SENTINEL_REQUEST = encode("ECHO", "the connection goes on")
SENTINEL_REPLY = b"$22\r\nthe connection goes on\r\n"


def reply_to(port: int, sent: bytes) -> bytes:
    """Returns the server's output for `sent`, as `Closed` if it does not answer a sentinel command that follows."""
    with socket.create_connection(("127.0.0.1", port)) as peer:
        try:
            peer.sendall(sent if isinstance(sent, (Ended, Endless)) else sent + SENTINEL_REQUEST)
            if not isinstance(sent, Endless):
                peer.shutdown(socket.SHUT_WR)
        except OSError:
            pass  # The server may close the connection early. Its reply can still be read.
        output = b""
        try:
            while received := peer.recv(1 << 16):
                output += received
        except ConnectionResetError:
            pass
    return output.removesuffix(SENTINEL_REPLY) if output.endswith(SENTINEL_REPLY) else Closed(output)


def same(got: bytes, want: bytes) -> bool:
    """Returns whether two replies have the same bytes and leave the connection in the same state."""
    return bytes(got) == bytes(want) and isinstance(got, Closed) == isinstance(want, Closed)


@pytest.fixture(scope="module")
def shared_server():
    """One server for all rows, because there are many."""
    with Server() as server:
        server.start()
        yield server


@pytest.fixture
def port(shared_server: Server):
    assert shared_server.call("FLUSHALL") == b"OK"
    yield shared_server.port
    assert shared_server.process.poll() is None, shared_server.log_tail()


@pytest.mark.parametrize("row", BYTES, ids=lambda row: row.name)
def test_malformed_input(port: int, row):
    got = reply_to(port, row.sent)
    correct = [row.larder] if row.larder is not None else [one for one in (row.redis, row.valkey) if one is not None]
    assert any(same(got, want) for want in correct), f"expected {show(correct)}, got {show([got])}"


@pytest.mark.parametrize("row", SCRIPTS, ids=lambda row: row.name)
def test_invalid_commands(port: int, row):
    whole = reply_to(port, b"".join(command for command, _ in row.steps))
    rest = bytes(whole)
    for command, correct in row.steps:
        found = next((want for want in correct if rest.startswith(want)), None)
        assert found is not None, f"{command[:100]!r}: expected {show(correct)}, got {rest[:300]!r}"
        rest = rest[len(found) :]
    assert not rest and not isinstance(whole, Closed), f"after the last command: {show([whole])[-300:]}"


def show(replies) -> str:
    """Formats replies for an error message."""
    return " or ".join(
        f"{'Closed ' if isinstance(one, Closed) else ''}{bytes(one)[:300]!r}" for one in dict.fromkeys(replies)
    )
