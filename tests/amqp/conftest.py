"""Fixtures for AMQP tests. A test file may define a `broker` of its own."""

import contextlib

import pytest

from tests.harness import Http
from tests.harness.broker import Broker


@pytest.fixture
def broker(start_server):
    return start_server(kind=Broker, ports=["amqp-http"])


@pytest.fixture
def channel(broker):
    """A channel with publisher confirms."""
    with broker.channel() as channel:
        channel.confirm_delivery()
        yield channel


@pytest.fixture
def api(broker):
    """A client of the management API."""
    with contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        yield http
