"""Fixtures for tests of the HTTP API."""

import pytest

from tests.harness import Server
from tests.harness.native_api import Api


@pytest.fixture
def api(server: Server) -> Api:
    """An HTTP connection to the server of the `server` fixture."""
    return Api(server)
