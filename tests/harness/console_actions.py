"""Checks of the console's notifications and long lists."""

from playwright.sync_api import Locator, Page, expect


def expect_notice(page: Page, text: str) -> None:
    """Waits for a notification, and removes it, so that the next call cannot find the same one."""
    found = page.locator(".notice", has_text=text)
    expect(found).to_be_visible()
    found.evaluate_all("notices => notices.forEach((notice) => notice.remove())")


def show_all(within: Page | Locator, rows: Locator, total: int) -> None:
    """Presses "Show more" until the list is complete. It must have been incomplete."""
    more = within.get_by_role("button", name="Show more")
    expect(more).to_be_visible()
    while (shown := rows.count()) < total:
        more.click()
        expect(rows).not_to_have_count(shown)
    expect(rows).to_have_count(total)
    expect(more).to_have_count(0)
