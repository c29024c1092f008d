"""Fixtures for all tests."""

import os
from collections.abc import Iterator
from typing import Any

import pytest

pytest.register_assert_rewrite("tests.harness")

from tests.harness import Server, StartServer

# An AWS client without credentials must fail instead of asking the instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


@pytest.fixture
def start_server() -> Iterator[StartServer]:
    """A function that takes the arguments of `Server` and returns a running server.

    With `start=False` the server is only created. `kind` selects a subclass, such as `RedisServer`. All servers are
    removed after the test. If the test fails, its report shows the end of their logs.
    """
    servers: list[Server] = []

    def start_one(*flags: object, start: bool = True, kind: type[Server] = Server, **options: Any) -> Server:
        server = kind(*flags, **options)
        servers.append(server)
        if start:
            server.start()
        return server

    yield start_one
    for server in servers:
        # pytest shows this output only for a failed test.
        if server.log_path.exists():
            print(f"log of the server on port {server.port}:\n{server.log_tail()}")
        server.close()


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """A running server with default settings and an HTTP port."""
    return start_server(http=True)
