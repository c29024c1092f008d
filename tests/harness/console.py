"""The web console in a browser, driven by Playwright."""

import contextlib
import shutil
from collections.abc import Iterator
from typing import Any

import redis
from playwright.sync_api import Browser, BrowserContext, ConsoleMessage, Error, Locator, Page, expect, sync_playwright

from tests.harness.server import Server
from tests.harness.waiting import WAIT_SECONDS


class Console:
    """The console of a server in a browser."""

    def __init__(self, server: Server, browser: Browser) -> None:
        self.server, self.browser = server, browser
        self.redis = redis.Redis(
            port=server.port, password=server.password, decode_responses=True, socket_timeout=WAIT_SECONDS
        )
        # On a busy machine commands are slow, and the overview would warn about that.
        self.redis.config_set("slowlog-log-slower-than", "10000000")
        self.url = f"http://localhost:{server.http_port}"
        self.kept: Page | None = None
        self.visits = 0
        self.errors: list[str] = []
        self.contexts: list[BrowserContext] = []

    @contextlib.contextmanager
    def page(self, path: str = "", **context: Any) -> Iterator[Page]:
        """Loads a page, and calls `check` at the end. With arguments for the browser context, it is a new tab."""
        page = self.kept if self.kept and not context else self._new_page(context)
        self.kept = page if not context else self.kept
        self.visits += 1
        page.goto(f"{self.url}/?{self.visits}#/{path}")
        yield page
        self.check()

    def _new_page(self, options: dict[str, Any]) -> Page:
        context = self.browser.new_context(**options)
        self.contexts.append(context)
        context.set_default_timeout(30_000)
        # This event covers both uncaught exceptions and unhandled promise rejections.
        context.on("weberror", lambda event: self.errors.append(event.error.stack or event.error.message))
        context.on("dialog", lambda dialog: self.errors.append(f"native dialog: {dialog.message}"))
        context.on("console", self._note_violation)
        return context.new_page()

    def _note_violation(self, line: ConsoleMessage) -> None:
        if "Content Security Policy" in line.text:
            self.errors.append(line.text)

    def check(self) -> None:
        """Fails if a page had an uncaught error, an unhandled rejection, a policy violation or a native dialog."""
        for context in self.contexts:
            for page in context.pages:
                # The browser reports a rejection in a later task. A page that is navigating cannot answer.
                with contextlib.suppress(Error):
                    page.evaluate("new Promise((resolve) => setTimeout(resolve))")
        errors, self.errors = self.errors, []
        assert not errors, "\n".join(errors)

    @contextlib.contextmanager
    def page_as(self, user: str, password: str, path: str) -> Iterator[Page]:
        """Loads a page in a new tab that is logged in, even if the server requires no password."""
        with self.page("commands", locale="en") as page:
            page.evaluate("login => import('/console/server.js').then((api) => api.logIn(...login))", [user, password])
            page.goto(f"{self.url}/#/{path}")
            yield page
        page.context.close()

    def show(self, page: Page, path: str) -> None:
        """Navigates to a path and waits until its page has loaded."""
        page.evaluate("path => { main.ariaBusy = 'true'; location.hash = path }", f"#/{path}")
        page.wait_for_selector("#main[aria-busy=false]")

    def close(self) -> None:
        """Calls `check`, and closes the pages."""
        try:
            self.check()
        finally:
            for context in self.contexts:
                context.close()


def press(scope: Page | Locator, name: str) -> None:
    """Clicks the button with exactly this name."""
    scope.get_by_role("button", name=name, exact=True).click()


def answer(page: Page, action: str, fields: dict[str, str] | None = None) -> Locator:
    """Fills in the topmost dialog by the labels of its inputs, and presses one of its buttons. Returns the dialog."""
    dialog = page.get_by_role("dialog").filter(has=page.get_by_role("button", name=action, exact=True)).last
    for label, text in (fields or {}).items():
        dialog.get_by_label(label, exact=True).fill(text)
    press(dialog, action)
    return dialog


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Starts the system's Chromium."""
    program = shutil.which("chromium")
    assert program, "chromium is not installed"
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program)
