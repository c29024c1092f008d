"""The tree view of JSON documents, and of strings that hold JSON."""

import json

from playwright.sync_api import expect

from tests.harness.console import Console, press


def test_a_document_is_a_tree_whose_nodes_open_in_pages(shared: Console) -> None:
    document = {"id": 9007199254740993, "user": {"name": "<b>Ada</b>", "tags": ["a", {}]}, "list": list(range(150))}
    shared.server.call("JSON.SET", "k", "$", json.dumps(document))
    shared.server.call("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
    with shared.page_as("reader", "pw", "keys//k") as page:
        tree = page.get_by_role("group", name="JSON tree")
        leaves = tree.locator(".leaf:visible")
        expect(tree.locator("summary")).to_have_text(
            ["{3 members}", "user: {2 members}", "tags: [2 elements]", "list: [150 elements]"]
        )
        expect(leaves).to_have_text(["id: 9007199254740993", 'name: "<b>Ada</b>"'])
        tree.get_by_text("tags").click()
        expect(leaves).to_have_text(["id: 9007199254740993", 'name: "<b>Ada</b>"', '0: "a"', "1: {}"])
        tree.get_by_text("user").click()
        tree.get_by_text("list").click()
        expect(leaves).to_have_count(101)
        press(tree, "Show more (50 left)")
        expect(leaves.last).to_have_text("149: 149")
        press(page, "Text")
        assert json.loads(page.get_by_label("Value", exact=True).text_content()) == document
        expect(page.get_by_role("button", name="Edit")).to_have_count(0)


def test_the_tree_of_a_string_shows_its_tokens_as_stored(shared: Console) -> None:
    shared.server.call("SET", "k", r'{"2":10.0, "1":1e400, "a":"{,:\"]", "a":null, "":[ [1,2] ]}')
    with shared.page("keys//k") as page:
        press(page, "Tree")
        tree = page.get_by_role("group", name="JSON tree")
        expect(tree.locator(".leaf")).to_have_text(["2: 10.0", "1: 1e400", r'a: "{,:\"]"', "a: null"])
        expect(tree.locator("summary")).to_have_text(["{5 members}", '"": [1 element]', "0: [2 elements]"])
