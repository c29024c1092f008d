"""Fixtures for tests of the console."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.harness import Server
from tests.harness.console import Console, chromium


# Playwright runs an event loop in the main thread. It must end before other tests call `asyncio.run`.
@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def console(server: Server, browser: Browser) -> Iterator[Console]:
    """The console of the server of the `server` fixture."""
    console = Console(server, browser)
    yield console
    console.close()
