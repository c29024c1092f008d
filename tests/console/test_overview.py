"""The overview's figures, and where the console says that data is."""

import contextlib
import re
import time

import pytest
from playwright.sync_api import Browser, Route, expect

from tests.harness import Cluster, wait_until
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


def test_a_follower_shows_the_cluster_and_the_commands_that_pass_through_it(cluster: Cluster, browser: Browser) -> None:
    follower, leader = cluster.follower(), cluster.leader()
    other = next(node for node in cluster.nodes if node not in (follower, leader))
    with contextlib.closing(Console(follower, browser)) as console, console.page() as page:
        section = page.get_by_role("region", name="The whole cluster")
        rows = {node: section.get_by_role("row", name=f"Node {cluster.member_id(node)} ") for node in cluster.nodes}
        expect(rows[leader]).to_contain_text("leader")
        figures = [
            page.get_by_role("region", name="Commands per second").locator(".figure strong"),
            rows[follower].get_by_role("cell").nth(1),
            rows[leader].get_by_role("cell").first,
            section.get_by_role("row", name="Total").get_by_role("cell").first,
        ]

        def shows_the_load() -> bool:
            with follower.connect() as client:
                client.pipeline([["INCR", "counter"]] * 100)
            # The console's own commands are fewer than 10 a second.
            return all(re.match(r"[\d,]{2}", figure.text_content() or "") for figure in figures)

        wait_until(shows_the_load, "the chart, the follower, the leader and the total show the commands")
        assert rows[leader].get_by_role("cell").nth(1).text_content() == "0.0"
        number = cluster.member_id(other)
        other.kill()
        expect(section).to_contain_text(f"Node {number} has sent no figures", timeout=30_000)


def test_a_standby_shows_its_role_and_lag(console: Console) -> None:
    fields = {"site_role": "primary"}

    def add_fields(route: Route) -> None:
        body = route.fetch().json()
        for reply in body["results"]:
            if isinstance(reply.get("result"), str) and "# Replication" in reply["result"]:
                reply["result"] += "".join(f"{name}:{value}\r\n" for name, value in fields.items())
        route.fulfill(json=body)

    with console.page("commands", timezone_id="UTC") as page:
        page.route("**/v1/batch*", add_fields)
        console.show(page, "")
        site = page.get_by_role("group", name="Role of the site")
        expect(page.get_by_text("The server has 0 keys.")).to_be_visible()
        expect(site).to_be_hidden()
        expect(page.get_by_role("region", name="The whole cluster")).to_be_hidden()
        fields.update(site_role="standby", standby_time_ms="1700000000000", standby_lag_ms="1500", standby_error="")
        expect(site).to_contain_text("1.5 seconds behind its primary. It has all writes up to 14 Nov 2023, 22:13.")
        expect(site.locator(".wrong")).to_be_hidden()
        fields.update(standby_error="chunk 7: it is damaged")
        expect(site.locator(".wrong")).to_have_text("The standby cannot follow its primary: chunk 7: it is damaged")
        fields.update(site_role="fenced", standby_error="")
        expect(site).to_contain_text("This site is fenced")
        page.unroute_all(behavior="ignoreErrors")


def test_a_phone_shows_all_pages_of_the_menu(console: Console) -> None:
    with console.page(viewport={"width": 320, "height": 640}) as page:
        links = page.get_by_role("navigation", name="Pages").get_by_role("link")
        expect(links).to_have_count(11)
        for link in links.all():
            expect(link).to_be_in_viewport(ratio=1)


def test_types_of_modules_have_plain_names(console: Console) -> None:
    console.server.call("BF.ADD", "seen", "a")
    console.server.call("JSON.SET", "document", "$", "{}")
    with console.page("keys//seen") as page:
        expect(page.get_by_role("row", name="seen Bloom filter")).to_be_visible()
        expect(page.get_by_role("row", name="document JSON")).to_be_visible()
        expect(page.locator(".detail .tag")).to_have_text("Bloom filter")
