"""The pytest fixtures `larder` and `larder_session`. With pytest-xdist, each worker has its own server."""

import sys
from collections.abc import Iterator

import pytest

from larder_server import Server, start


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("larder_flags", "further flags of `larder dev`", type="args")


@pytest.fixture(scope="session")
def larder_session(pytestconfig: pytest.Config) -> Iterator[Server]:
    """A Larder that runs until the end of the session. This fixture does not reset it."""
    with start(*pytestconfig.getini("larder_flags")) as server:
        yield server


@pytest.fixture
def larder(larder_session: Server, monkeypatch: pytest.MonkeyPatch) -> Server:
    """An empty Larder. During the test, REDIS_URL, AMQP_URL and the AWS variables point to it."""
    larder_session.reset()
    for name, value in larder_session.env.items():
        monkeypatch.setenv(name, value)
    for name in larder_session.unset_env:
        monkeypatch.delenv(name, raising=False)
    # boto3 keeps the key and the profile that its first client has found.
    if "boto3" in sys.modules and larder_session.s3_port:
        monkeypatch.setattr(sys.modules["boto3"], "DEFAULT_SESSION", None, raising=False)
    return larder_session
