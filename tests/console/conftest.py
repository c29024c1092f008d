"""Fixtures for tests of the console."""

import contextlib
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


@pytest.fixture(scope="module")
def module_console(browser: Browser) -> Iterator[Console]:
    with Server(http=True) as server:
        server.start()
        with contextlib.closing(Console(server, browser)) as console:
            yield console


@pytest.fixture
def shared(module_console: Console) -> Iterator[Console]:
    """A console whose server and tab all tests of a file share. Each test begins without keys and further users."""
    client = module_console.redis
    client.flushall()
    for user in set(client.acl_users()) - {"default"}:
        client.acl_deluser(user)
    yield module_console
    module_console.check()
