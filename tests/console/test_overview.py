"""The overview's figures, and where the console says that data is."""

import re

from playwright.sync_api import expect

from tests.harness import wait_until
from tests.harness.console import Console


def test_spilled_values_are_shown_as_on_disk(console: Console) -> None:
    server = console.server
    server.call("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read", "+info")
    console.redis.mset({f"k{number}": "v" * 40_960 for number in range(90)} | {"counter": 7})
    with console.page() as page:
        on_disk = page.get_by_role("region", name="Memory and disk").locator("dl > div", has_text="Only on disk")
        expect(on_disk.locator("strong")).to_have_text("0 bytes")
        server.call("CONFIG", "SET", "maxmemory", "1")
        wait_until(lambda: console.redis.memory_usage("k7") < 1000, "the value has spilled")
        console.show(page, "keys")
        expect(page.get_by_role("row", name="k7 string")).to_contain_text("40 KB on disk")
        expect(page.get_by_role("row", name="counter")).to_contain_text("string")
        expect(page.get_by_role("row", name="counter")).not_to_contain_text("on disk")
        console.show(page, "")
        expect(on_disk.locator("strong")).to_have_text(re.compile(r"3\.\d+ MB"))
    with console.page_as("reader", "pw", "keys") as page:
        expect(page.get_by_role("row", name="k7 string")).to_contain_text("string")
        expect(page.locator(".keys-found")).not_to_contain_text("on disk")
    assert "debug" not in str(server.call("ACL", "LOG"))
