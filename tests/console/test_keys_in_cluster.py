"""Keys, Pub/Sub and users in the console of a follower, with a spread database."""

import contextlib

import pytest
from playwright.sync_api import Browser, expect

from tests.harness import Cluster, wait_until
from tests.harness.console import Console, answer, press
from tests.harness.shards import spread

pytestmark = pytest.mark.long


def test_a_follower_changes_a_spread_database(cluster: Cluster, browser: Browser) -> None:
    spread(cluster, 0, 4)
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    assert leader.call("MSET", *(word for number in range(200) for word in (f"tmp:{number}", "v"))) == b"OK"
    with contextlib.closing(Console(follower, browser)) as console, console.page("keys") as page:
        expect(page.get_by_role("row", name="tmp:")).to_be_visible()
        press(page, "New key")
        page.get_by_role("dialog").get_by_label("Type").select_option("stream")
        answer(page, "Create", {"Name": "{a}old", "Field": "f", "Value": "v"})
        press(page, "Rename")
        answer(page, "Rename", {"New name": "{b}new"})
        expect(page.locator(".detail h2")).to_have_text("{b}new")
        press(page, "Consumer groups")
        press(page, "New group")
        answer(page, "Create", {"Name": "mail"})
        expect(page.get_by_role("region", name="mail")).to_be_visible()
        assert len(leader.call("XINFO", "GROUPS", "{b}new")) == 1

        press(page, "Delete keys…")
        answer(page, "Preview", {"Pattern": "tmp:*"})
        answer(page, "Delete 200 keys")
        expect(page.get_by_text("Deleted 200 keys.")).to_be_visible()
        assert leader.call("KEYS", "*") == [b"{b}new"]

        console.show(page, "pubsub")
        press(page, "Subscribe")
        expect(page.get_by_text("Subscribed to")).to_be_visible()
        assert leader.call("PUBLISH", "news", "hello") == 1
        expect(page.get_by_role("table", name="Messages")).to_contain_text("hello")

        console.show(page, "users")
        press(page, "New user")
        answer(page, "Create", {"Name": "ann", "Password": "pw"})
        expect(page.get_by_role("row", name="ann 1 password")).to_be_visible()
        wait_until(lambda: leader.call("AUTH", "ann", "pw") == b"OK", "the other node knows the user")
