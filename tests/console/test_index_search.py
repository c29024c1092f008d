"""The Keys page: searching an index."""

import pytest
from playwright.sync_api import expect

from tests.console.test_keys import expect_listed, search
from tests.harness.console import Console, press

pytestmark = pytest.mark.long


def test_a_query_lists_the_matching_keys(shared: Console) -> None:
    call = shared.server.call
    call("HSET", "jar:1", "name", "plum jam", "price", 3)
    call("HSET", "jar:2", "name", "honey", "price", 9)
    call("SET", "jam", "a key with the name of the query")
    with shared.page("keys") as page:
        expect_listed(page, "jar:…", "jam")
        expect(page.get_by_label("Search in")).to_be_hidden()
    call("FT.CREATE", "jars=a/b", "SCHEMA", "name", "TEXT", "price", "NUMERIC")
    with shared.page("keys") as page:
        page.get_by_label("Search in").select_option(label="Index jars=a/b")
        expect_listed(page, "jar:1", "jar:2")
        search(page, "jam", "Query")
        expect_listed(page, "jar:1")
        expect(page.get_by_role("button", name="Delete keys…")).to_be_hidden()
        page.get_by_role("link", name="jar:1").click()
        expect(page.locator(".detail")).to_contain_text("plum jam")
        page.reload()
        expect(page.get_by_label("Query")).to_have_value("jam")
        expect_listed(page, "jar:1")
        search(page, "@price:[5", "Query")
        expect(page.locator(".list .wrong")).to_contain_text("offset")
        expect_listed(page)
        search(page, "mustard", "Query")
        expect(page.get_by_text("No matching keys.")).to_be_visible()
        page.get_by_label("Search in").select_option(label="Key names")
        expect_listed(page, "jar:…", "jam")
        expect(page.get_by_label("Find keys")).to_have_value("")


def test_further_matches_are_loaded_on_request(shared: Console) -> None:
    with shared.server.connect() as client:
        client.pipeline([("HSET", f"jar:{number}", "name", "jam") for number in range(1050)])
        client.call("FT.CREATE", "jars", "SCHEMA", "name", "TEXT")
    with shared.page("keys/@jars=jam") as page:
        expect(page.get_by_text("Loaded the best")).to_be_visible()
        press(page, "Load more")
        expect(page.get_by_text("Loaded the best")).to_be_hidden()
