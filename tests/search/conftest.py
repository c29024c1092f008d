"""Fixtures for the tests of search."""

from collections.abc import Iterator

import pytest

from tests.harness import Connection, Server


@pytest.fixture(scope="module")
def shared() -> Iterator[Server]:
    """A server for the tests of one file."""
    with Server("--partitions 4") as server:
        server.start()
        yield server


@pytest.fixture
def client(shared: Server) -> Iterator[Connection]:
    """A connection to the shared server, which has no keys and no indexes. The test must not change its settings."""
    if shared.process is None or shared.process.poll() is not None:
        pytest.fail(f"the server has exited\n{shared.log_tail()}")
    with shared.connect() as connection:
        assert connection.call("FLUSHALL") == b"OK"
        yield connection
