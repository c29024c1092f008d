"""The web console in a browser, driven by Playwright."""

import contextlib
import shutil
from collections.abc import Iterator
from typing import Any

import redis
from playwright.sync_api import Browser, Page, expect, sync_playwright

from tests.harness.server import Server


class Console:
    """The console of a server in a browser."""

    def __init__(self, server: Server, browser: Browser) -> None:
        self.server, self.browser = server, browser
        self.redis = redis.Redis(port=server.port, decode_responses=True)
        # On a busy machine commands are slow, and the overview would warn about that.
        self.redis.config_set("slowlog-log-slower-than", "10000000")
        self.url = f"http://localhost:{server.http_port}"
        self.kept: Page | None = None
        self.visits = 0

    @contextlib.contextmanager
    def page(self, path: str = "", **context: Any) -> Iterator[Page]:
        """Loads a page. Fails on a script error, a Content Security Policy violation or a native dialog."""
        page = self.kept if self.kept and not context else self.browser.new_context(**context).new_page()
        page.set_default_timeout(30_000)
        self.kept = page if not context else self.kept
        errors: list[str] = []
        self.visits += 1
        listeners: dict[Any, Any] = {
            "pageerror": lambda error: errors.append(str(error)),
            "console": lambda line: errors.append(line.text) if "Content Security Policy" in line.text else None,
            "dialog": lambda dialog: errors.append(dialog.message),
        }
        for event, listener in listeners.items():
            page.on(event, listener)
        page.goto(f"{self.url}/?{self.visits}#/{path}")
        yield page
        assert not errors, errors
        for event, listener in listeners.items():
            page.remove_listener(event, listener)

    def show(self, page: Page, path: str) -> None:
        """Navigates to a path and waits until its page has loaded."""
        page.evaluate("path => { main.ariaBusy = 'true'; location.hash = path }", f"#/{path}")
        page.wait_for_selector("#main[aria-busy=false]")

    def close(self) -> None:
        """Closes all pages of the browser."""
        for context in self.browser.contexts:
            context.close()


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Starts the system's Chromium."""
    program = shutil.which("chromium")
    assert program, "chromium is not installed"
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program)
