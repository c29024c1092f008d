"""The overview's figures, and where the console says that data is."""

import re
import time

import pytest
from playwright.sync_api import expect

from tests.harness import wait_until
from tests.harness.console import Console

pytestmark = pytest.mark.long

# Records the text that the charts draw, because a canvas has no elements.
RECORD_LABELS = """() => {
    const { fillText } = CanvasRenderingContext2D.prototype;
    globalThis.labels = [];
    CanvasRenderingContext2D.prototype.fillText = function (text, ...rest) {
        labels.push(text);
        fillText.call(this, text, ...rest);
    };
}"""


def test_charts_have_axes_and_show_the_sample_under_the_pointer(console: Console) -> None:
    with console.page("commands", timezone_id="UTC") as page:
        page.evaluate(RECORD_LABELS)
        # Earlier samples, a minute apart from the server's own. The one in the middle of the chart differs from the rest.
        middle = page.evaluate("""async () => {
            const { samples } = await import('/console/figures.js');
            const now = Date.now();
            for (let age = 480; age >= 60; age -= 10) {
                samples.push({ time: now - age * 1000, clients: age >= 120 && age <= 360 ? 77 : 3 });
            }
            return now - 240_000;
        }""")
        console.show(page, "")
        chart = page.get_by_role("region", name="Connections")
        chart.locator(".u-over").hover()
        expect(chart.locator(".tooltip strong")).to_have_text("77")
        times = [time.strftime("%H:%M", time.gmtime(middle // 1000 + offset)) for offset in range(-120, 121, 10)]
        # A time of the previous day has a date, and no seconds.
        assert re.search(r"\d\d:\d\d", chart.locator(".tooltip time").text_content())[0] in times
        expect(chart.locator(".figure strong")).not_to_have_text("77")
        labels = page.evaluate("labels")
        assert {"0", "50", "100"} <= set(labels)
        assert len({label for label in labels if re.fullmatch(r"\d\d:\d\d", label)}) >= 2
        page.get_by_role("heading", level=1).hover()
        expect(chart.locator(".tooltip")).to_be_hidden()

        page.set_viewport_size({"width": 375, "height": 700})
        wait_until(lambda: chart.locator("canvas").bounding_box()["width"] < 375, "the chart fits a phone")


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
        # Each value counts with the block of 48 KiB that it took in memory.
        expect(on_disk.locator("strong")).to_have_text(re.compile(r"4\.2\d* MB"))
    with console.page_as("reader", "pw", "keys") as page:
        expect(page.get_by_role("row", name="k7 string")).to_contain_text("string")
        expect(page.locator(".keys-found")).not_to_contain_text("on disk")
    assert "debug" not in str(server.call("ACL", "LOG"))


def test_keys_that_have_left_memory_are_counted(console: Console) -> None:
    server = console.server
    for start in range(0, 50_000, 1000):
        console.redis.mset({f"key:{number}": number for number in range(start, start + 1000)})
    with console.page() as page:
        storage = page.get_by_role("region", name="Memory and disk")
        expect(storage).to_contain_text("All keys")
        server.call("CONFIG", "SET", "maxmemory", "1mb")
        server.call("SAVE")
        wait_until(lambda: int(server.info("memory")["larder_cold_keys"]), "keys have left memory")
        expect(storage.locator("dl > div", has_text="Only on disk")).to_contain_text(re.compile(r"[\d,]+ idle keys"))
        expect(storage).not_to_contain_text("All keys")
