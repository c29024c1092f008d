"""The Keys page: searching, creating, renaming, deleting and downloading keys, and editing collections."""

import json
import re

import pytest
from playwright.sync_api import Page, expect

from tests.harness import Server, run_larder, wait_until
from tests.harness.console import Console, answer, press

pytestmark = pytest.mark.long


def search(page: Page, text: str, label: str = "Find keys") -> None:
    page.get_by_role("searchbox", name=label).fill(text)
    page.keyboard.press("Enter")


def expect_listed(page: Page, *names: str) -> None:
    links = page.locator(".keys-found tbody a")
    wait_until(lambda: sorted(links.all_text_contents()) == sorted(names), f"the list shows {names}")


def keys(server: Server) -> list[bytes]:
    return sorted(server.call("KEYS", "*"))


def download(page: Page) -> bytes:
    with page.expect_download() as saved:
        press(page, "Download")
    return saved.value.path().read_bytes()


def test_a_pattern_matches_the_whole_name_and_text_any_part(shared: Console) -> None:
    for name in ("user:77x1", "olduser:77x", "user:77x*", "a\\b", "*star:1", "*star:2", b"raw\xff:1"):
        shared.server.call("SET", name, "v")
    found = {
        "user:77x*": ["user:77x1", "user:77x*"],
        "*:77x": ["olduser:77x"],
        "user:77x?": ["user:77x1", "user:77x*"],
        "r:77x": ["user:77x1", "olduser:77x", "user:77x*"],
        "[o]ld*": ["olduser:77x"],
        "\\b": ["a\\b"],
        '"w\\xff"': ["raw\\xff:1"],
    }
    with shared.page("keys") as page:
        for text, names in found.items():
            search(page, text)
            expect_listed(page, *names)
            expect(page.get_by_label("Find keys")).to_have_value(text)
        for prefix, names in (("*star%3A", ["*star:1", "*star:2"]), ("raw%ff%3A", ["raw\\xff:1"])):
            shared.show(page, f"keys/{prefix}")
            expect_listed(page, *names)


def test_a_name_that_looks_like_a_pattern_is_found(shared: Console) -> None:
    names = ["a:[1]", "a:1", "/page?id=1", 'cache["x",{"y":[2]}]']
    shared.redis.mset(dict.fromkeys(names, "v"))
    with shared.page("keys") as page:
        for name in names:
            search(page, name)
            expect(page.locator(".detail h2")).to_have_text(name)


def test_an_empty_database_can_be_chosen_and_shows_nothing_of_the_previous_one(shared: Console) -> None:
    shared.redis.mset({"old:1": "v", "other": "v"})
    with shared.page("keys/=old", locale="en") as page:
        expect_listed(page, "old:1")
        page.get_by_label("Database").select_option("9")
        expect(page.get_by_text("There are no keys in this database.")).to_be_visible()
        expect(page.get_by_label("Find keys")).to_have_value("")
        press(page, "New key")
        answer(page, "Create", {"Name": "new", "Value": "v"})
        expect(page.locator(".detail h2")).to_have_text("new")
        page.get_by_role("link", name="All keys").click()
        press(page, "Find the largest keys")
        expect(page.locator(".detail tbody a")).to_have_text(["new"])
        page.get_by_label("Database").select_option("0")
        expect_listed(page, "old:1", "other")
        expect(page.locator(".detail tbody a")).to_have_count(0)
    page.context.close()
    assert shared.redis.info("keyspace")["db9"]["keys"] == 1


def test_keys_are_sorted_by_name_or_by_memory(shared: Console) -> None:
    sizes = {"k10": 3000, "Zebra": 2000, "k9": 1, "apple": 1000, "b:1": 900, "b:2": 900, "a:1": 1, "a:2": 1}
    shared.redis.mset({name: "v" * size for name, size in sizes.items()})
    with shared.page("keys") as page:
        links = page.locator(".keys-found tbody a")
        expect(links).to_have_text(["a:…", "b:…", "apple", "k9", "k10", "Zebra"])
        press(page, "Memory")
        expect(links).to_have_text(["b:…", "a:…", "k10", "Zebra", "apple", "k9"])
        expect(page.locator("th[aria-sort=descending]")).to_have_text("Memory")


def test_long_lists_continue_and_the_largest_keys_are_found(shared: Console) -> None:
    shared.redis.mset({f"k{number}": "v" for number in range(3500)} | {"k7": "v" * 9000, "other": "v" * 90_000})
    with shared.page("keys") as page:
        press(page, "Show 100 more")
        expect(page.locator(".keys-found tbody tr")).to_have_count(200)
        press(page, "Scan more")
        expect(page.locator(".list .foot")).not_to_contain_text("Scanned")
        press(page, "Memory")
        expect(page.locator(".keys-found tbody a").nth(1)).to_have_text("k7")
        search(page, "k*")
        expect(page.locator(".trail")).to_contain_text("k*")
        press(page, "Find the largest keys")
        largest = shared.server.call("MEMORY", "LARGEST", 0, "COUNT", 9999, "MATCH", "k*")[1][0][0]
        expect(page.locator(".detail tbody a").first).to_have_text(largest.decode())


def test_one_large_key_does_not_multiply_the_estimates(shared: Console) -> None:
    shared.redis.mset({f"small:{number}": "v" * 20 for number in range(30_000)})
    # The first key of a scan is in every sample.
    large = shared.redis.scan(0, count=1)[1][0]
    shared.redis.set(large, "v" * 4_000_000)
    exact = shared.server.call("MEMORY", "PREFIXES")[0][2]
    assert shared.server.call("MEMORY", "PREFIXES", "SAMPLES", 2000)[0][2] == pytest.approx(exact, rel=0.1)
    for path, selector in (("", ".jar"), ("keys", "tr.group"), ("activity", "tr:has-text('small:…')")):
        with shared.page(path) as page:
            cell = page.locator(selector).first
            expect(cell).to_contain_text("MB")
            megabytes = float(re.search(r"([\d.]+) MB", cell.inner_text())[1])
            assert megabytes * 2**20 == pytest.approx(exact, rel=0.1), path


def test_keys_of_every_type_are_created_and_never_overwritten(shared: Console) -> None:
    cases = {
        "string": ({"Value": "text"}, ["GET"], b"text"),
        "hash": ({"Field": "f", "Value": "v"}, ["HGETALL"], [b"f", b"v"]),
        "list": ({"Element": "e"}, ["LRANGE", 0, -1], [b"e"]),
        "set": ({"Member": "m"}, ["SMEMBERS"], [b"m"]),
        "zset": ({"Member": "m", "Score": "0.1"}, ["ZSCORE", "m"], b"0.1"),
        "stream": ({"Field": "f", "Value": "v"}, ["XLEN"], 1),
        "queue": ({"First job": "j"}, ["QLEN"], 1),
    }
    with shared.page("keys") as page:
        for kind, (fields, (read, *args), stored) in cases.items():
            press(page, "New key")
            page.get_by_role("dialog").get_by_label("Type").select_option(kind)
            if kind in ("hash", "list"):
                expect(answer(page, "Create", fields | {"Name": "string"})).to_contain_text("already exists")
            expiry = {} if kind == "queue" else {"Expires in (seconds)": "900"}
            answer(page, "Create", fields | expiry | {"Name": kind})
            expect(page.locator(".detail .tag")).to_have_text(kind)
            assert shared.server.call(read, kind, *args) == stored
            assert (shared.redis.ttl(kind) > 0) == bool(expiry)
        expect_listed(page, *cases)
        press(page, "New key")
        expect(answer(page, "Create", {"Name": "hash"})).to_contain_text("already exists")
        answer(page, "Cancel")
    assert [shared.redis.type(kind) for kind in cases] == list(cases)


def test_renaming_asks_before_it_replaces_a_key(shared: Console) -> None:
    shared.server.call("SET", b'a\xff"', "mine", "EX", 900)
    shared.server.call("SET", "taken", "theirs")
    with shared.page("keys//a%ff%22") as page:
        press(page, "Rename")
        expect(page.get_by_label("New name")).to_have_value('"a\\xff\\""')
        answer(page, "Rename", {"New name": '"b\\xfe"'})
        expect(page.locator(".detail h2")).to_have_text("b\\xfe")
        assert keys(shared.server) == [b"b\xfe", b"taken"]
        press(page, "Rename")
        answer(page, "Rename", {"New name": "taken"})
        press(page.get_by_role("dialog", name="Replace taken?"), "Cancel")
        assert shared.redis.get("taken") == "theirs"
        answer(page, "Rename")
        answer(page, "Replace")
        expect_listed(page, "taken")
    assert (shared.redis.get("taken"), shared.redis.ttl("taken") > 0) == ("mine", True)


def test_bulk_deletion_deletes_only_the_previewed_keys(shared: Console) -> None:
    shared.redis.mset({f"tmp:{number}": "v" for number in range(2500)} | {"oldtmp:1": "v", b"tmp:\xff": "v"})
    shared.redis.sadd("tmp:set", "m")
    with shared.page("keys/tmp%3A") as page:
        page.get_by_label("Type").select_option("string")
        press(page, "Delete keys…")
        expect(page.get_by_label("Pattern")).to_have_value("tmp:*")
        expect(answer(page, "Preview", {"Pattern": "none*"})).to_contain_text("No keys match.")
        answer(page, "Preview", {"Pattern": "old*"})
        expect(page.get_by_role("list", name="Matching keys")).to_have_text("oldtmp:1")
        # Another pattern needs another preview.
        page.get_by_label("Pattern").fill("tmp:*")
        answer(page, "Preview")
        expect(page.get_by_role("list", name="Matching keys")).to_contain_text("and 2,401 more")
        # The second click of a double click does nothing.
        page.get_by_role("button", name="Delete 2,501 keys").evaluate(
            "button => button.dispatchEvent(new MouseEvent('click', {detail: 2, cancelable: true}))"
        )
        shared.redis.set("tmp:late", "v")
        assert shared.redis.dbsize() == 2504
        answer(page, "Delete 2,501 keys")
        expect(page.get_by_text("Deleted 2,501 keys.")).to_be_visible()
        expect_listed(page, "tmp:late")
    assert keys(shared.server) == [b"oldtmp:1", b"tmp:late", b"tmp:set"]


@pytest.mark.parametrize("kind", ["hash", "list", "set", "zset", "stream"])
def test_elements_are_found_removed_and_added(shared: Console, kind: str) -> None:
    add, size, label, fields = {
        "hash": (lambda name: ("HSET", "k", name, "v"), "HLEN", "Add field", {"Field": "new", "Value": "v"}),
        "list": (lambda name: ("RPUSH", "k", name), "LLEN", "Add element", {"Element": "new"}),
        "set": (lambda name: ("SADD", "k", name), "SCARD", "Add member", {"Member": "new"}),
        "zset": (lambda name: ("ZADD", "k", 1, name), "ZCARD", "Add member", {"Member": "new", "Score": "2"}),
        "stream": (lambda name: ("XADD", "k", "*", "f", name), "XLEN", "Add entry", {"Field": "f", "Value": "new"}),
    }[kind]
    with shared.server.connect() as client:
        client.pipeline([add(name) for name in (*range(1200), "old needle", b"needle\xff", *range(1200, 2400))])
    with shared.page("keys//k") as page:
        rows = page.locator(".detail tbody tr")
        for text, count in (("eedl", 2), ("needle*", 1)):
            search(page, text, "Search")
            expect(page.locator(".detail .foot")).to_have_text(re.compile(f"^{count} match"))
        expect(rows).to_contain_text(["needle\\xff"])
        press(rows, "Remove")
        answer(page, "Cancel")
        assert shared.server.call(size, "k") == 2402
        press(rows, "Remove")
        answer(page, "Remove")
        expect(page.locator(".detail .foot")).to_have_text("0 matches")
        assert shared.server.call(size, "k") == 2401
        search(page, "new", "Search")
        press(page, label)
        answer(page, "Add", fields)
        expect(rows).to_contain_text(["new"])
        assert shared.server.call(size, "k") == 2402


def test_lists_are_searched_as_the_server_matches(shared: Console) -> None:
    names = ["", "a", "b", "ab", "aab", "a*", "a\\", "]", "-", "ä", "a" * 60]
    patterns = ["?", "??", "a*b", "*a", "[ab]", "[^a]", "[b-a]*", "a\\*", "a\\", "[\\]]", "[a", "*a" * 20 + "b"]
    shared.redis.sadd("k", *names)
    script = """([names, patterns]) => import('/console/names.js').then(({ matcher }) =>
        patterns.map((pattern) => names.filter(matcher(pattern))))"""
    with shared.page("commands") as page:
        for pattern, matched in zip(patterns, page.evaluate(script, [names, patterns]), strict=True):
            assert set(matched) == set(shared.redis.sscan_iter("k", pattern)), pattern


def test_adding_an_existing_field_asks_first(shared: Console) -> None:
    shared.redis.hset("k", "f", "old")
    with shared.page("keys//k") as page:
        for action, stored in (("Cancel", "old"), ("Replace", "new")):
            press(page, "Add field")
            answer(page, "Add", {"Field": "f", "Value": "new"})
            press(page.get_by_role("dialog", name="Replace the value"), action)
            expect(page.locator(".detail tbody")).to_contain_text(stored)
            assert shared.redis.hget("k", "f") == stored


def test_the_expiry_is_set_and_removed_and_an_edit_canceled(shared: Console) -> None:
    shared.redis.set("k", "old")
    with shared.page("keys//k") as page:
        press(page, "Edit")
        page.get_by_label("New value").fill("new")
        press(page, "Cancel")
        expect(page.locator(".detail pre")).to_have_text("old")
        for seconds, shown in (("900", "expires in 15 min"), ("", "never expires")):
            press(page, "Set expiry")
            page.get_by_label("Seconds from now").fill(seconds)
            answer(page, "Set")
            expect(page.locator(".facts")).to_contain_text(shown)
            assert (shared.redis.get("k"), shared.redis.ttl("k") > 0) == ("old", bool(seconds))


def test_json_is_formatted_up_to_five_megabytes(shared: Console) -> None:
    document = [{"id": number, "text": "ä" * 100} for number in range(23_000)]
    stored = json.dumps(document, ensure_ascii=False).encode()
    assert 5_000_000 < len(stored) <= 5 << 20
    shared.redis.set("large", stored)
    shared.redis.set("larger", stored + b" " * (1 << 20))
    shared.redis.hset("hash", "field", json.dumps(document[:100]))
    with shared.page("keys//large") as page:
        shown = page.locator(".detail pre")
        assert shown.text_content() == json.dumps(document, ensure_ascii=False, indent=2)
        shared.show(page, "keys//larger")
        press(page, "Show the next part")
        expect(page.locator(".detail .foot")).to_contain_text("128 KB of")
        assert shown.text_content() == stored[: 128 << 10].decode(errors="replace")
        press(page, "Bytes")
        assert shown.text_content().startswith(f"000000  {stored[:16].hex(' ')}")
        shared.show(page, "keys//hash")
        press(page, "Show all")
        assert page.locator(".detail td.word").text_content() == json.dumps(document[:100], indent=2)


def test_downloads_have_the_exact_value_and_can_be_imported(shared: Console, start_server, tmp_path) -> None:
    server, raw = shared.server, bytes(range(256)) * 17_000
    server.call("SET", "string", raw)
    server.call("HSET", "hash", "base64", b"\xff", b"\xfe", "v")
    server.call("HPEXPIREAT", "hash", 4_000_000_000_000, "FIELDS", 1, "base64")
    server.call("RPUSH", "list", b"\xff", *range(5000))
    server.call("PEXPIREAT", "list", 4_000_000_000_000)
    server.call("SADD", "set", b"\xff", *range(6000))
    server.call("ZADD", "zset", "-inf", b"\xff", "0.1", "a", "1e300", "b")
    with server.connect() as client:
        client.pipeline([("XADD", "stream", number + 1, "f", b"\xff", "f", number) for number in range(5001)])
    server.call("XGROUP", "CREATE", "stream", "workers", "7-0")
    with shared.page("keys//string") as page:
        assert download(page) == raw
        with (tmp_path / "keys.json").open("wb") as file:
            for key in ("hash", "list", "set", "zset", "stream"):
                shared.show(page, f"keys//{key}")
                file.write(download(page))
    copy = start_server(start=False)
    imported = run_larder("import", tmp_path / "keys.json", "--data-dir", copy.dir)
    assert imported.returncode == 0, imported.stderr
    copy.start()
    reads = """HMGET hash base64; HLEN hash; HPEXPIRETIME hash FIELDS 1 base64; LRANGE list 0 -1; PEXPIRETIME list;
        SORT set ALPHA; ZRANGE zset 0 -1 WITHSCORES; XRANGE stream - +; XREADGROUP GROUP workers c COUNT 1 STREAMS stream >"""
    for read in reads.split(";"):
        assert copy.call(*read.split()) == server.call(*read.split()), read


def test_consumer_groups_are_created_inspected_and_changed(shared: Console) -> None:
    client = shared.redis
    for number in range(1, 121):
        client.xadd("orders", {"n": number}, id=f"{number}-0")
    with shared.page("keys//orders") as page:
        press(page, "Consumer groups")
        press(page, "New group")
        expect(answer(page, "Create", {"Name": "mail", "Last delivered ID": "x"})).to_contain_text("Invalid stream ID")
        answer(page, "Create", {"Last delivered ID": "0"})
        group = page.get_by_role("region", name="mail")
        expect(group).to_contain_text("lag 120")
        client.xreadgroup("mail", "ann", {"orders": ">"}, count=110)
        press(page, "Consumer groups")
        press(group, "Show consumers")
        pending = group.get_by_role("table", name="Pending entries").locator("tbody tr")
        press(group, "Show more")
        expect(pending).to_have_count(110)
        press(pending.first, "Acknowledge")
        answer(page, "Acknowledge")
        expect(group).to_contain_text("109 pending entries")
        assert client.xpending("orders", "mail")["min"] == "2-0"
        press(pending.first, "Claim")
        answer(page, "Claim", {"Consumer": "bob"})
        expect(pending.first).to_contain_text("bob")
        press(group.get_by_role("table", name="Consumers").get_by_role("row", name="ann"), "Remove")
        answer(page, "Remove")
        expect(pending).to_have_count(1)
        assert client.xpending("orders", "mail")["consumers"] == [{"name": "bob", "pending": 1}]
        press(group, "Hide consumers")
        expect(pending).to_have_count(0)
        press(group, "Set position")
        answer(page, "Set", {"Last delivered ID": "5-0"})
        expect(group).to_contain_text("last delivered 5-0")
        assert client.xinfo_groups("orders")[0]["last-delivered-id"] == "5-0"
        press(group, "Delete group")
        answer(page, "Delete")
        expect(page.get_by_text("This stream has no consumer groups.")).to_be_visible()
        assert client.xinfo_groups("orders") == []
        press(page, "Entries")
        expect(page.locator(".detail")).to_contain_text("120 entries")


def test_a_user_with_key_patterns_changes_only_those_keys(shared: Console) -> None:
    shared.redis.mset({"app:1": "v", "app:2": "v", "secret": "v"})
    shared.server.call("ACL", "SETUSER", "app", "on", ">pw", "~app:*", "+@all", "-expire")
    with shared.page_as("app", "pw", "keys") as page:
        expect(page.get_by_role("row", name="secret")).to_contain_text("no access")
        search(page, "secret")
        page.get_by_role("link", name="secret").click()
        expect(page.locator(".detail")).to_contain_text("NOPERM")
        shared.show(page, "keys")
        press(page, "New key")
        expect(answer(page, "Create", {"Name": "other"})).to_contain_text("NOPERM")
        page.get_by_role("dialog").get_by_label("Type").select_option("set")
        dialog = answer(page, "Create", {"Name": "app:3", "Expires in (seconds)": "9"})
        expect(dialog).to_contain_text("no permission to run EXPIRE")
        answer(page, "Cancel")
        press(page, "Delete keys…")
        answer(page, "Preview")
        answer(page, "Delete 3 keys")
        expect(page.get_by_text("Deleted 2 keys. The server refused to delete 1 key")).to_be_visible()
    assert keys(shared.server) == [b"secret"]


def test_a_phone_shows_the_entries_of_a_stream(shared: Console) -> None:
    shared.redis.xadd("orders", {"item": "honey"})
    with shared.page("keys//orders", viewport={"width": 390, "height": 800}) as page:
        expect(page.get_by_text("item: honey")).to_be_visible()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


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
