"""The console shows stored data exactly, and an edit changes only what the user changed."""

import re

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.harness import Server
from tests.harness.console import Console

pytestmark = pytest.mark.long

LATER = 4_000_000_000_000
JSON = '{"z":123456789012.123456789,"2":10.0,"1":1e400,"a":"\\u00e4\\/","a":9007199254740993, "e":[ ],"s":"{,:\\""}'
TEXTS = {"json": JSON, "crlf": "one\r\ntwo\r\n", "mixed": "\none\r\ntwo\rthree\n", "marks": "\ufeffa\0b\u2028 "}


def edit(page: Page, row: str | None = None) -> Locator:
    """Opens the editor of a string, or of a row. Returns its input."""
    detail = page.locator(".detail")
    (detail.get_by_role("row", name=row) if row else detail).get_by_role("button", name="Edit").click()
    return page.locator(".detail textarea, dialog textarea, dialog input")


def save(page: Page, editor: Locator) -> None:
    page.get_by_role("button", name="Save").click()
    expect(editor).to_have_count(0)


def append(page: Page, editor: Locator, text: str) -> None:
    editor.press("Control+End")
    page.keyboard.type(text)


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_a_string_keeps_its_bytes_expiry_time_and_media_type(server: Server, console: Console, text: str) -> None:
    server.call("SET", "k", text, "PXAT", LATER, "MEDIATYPE", "text/x-test")
    before = server.call("GETVER", "k", "MEDIATYPE")
    with console.page("keys//k") as page:
        save(page, edit(page))
        assert server.call("GETVER", "k", "MEDIATYPE") == before
        editor = edit(page)
        append(page, editor, "!")
        save(page, editor)
    assert server.call("GETVER", "k", "MEDIATYPE")[::2] == [f"{text}!".encode(), b"text/x-test"]
    assert server.call("PEXPIRETIME", "k") == LATER


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
def test_fields_and_elements_keep_their_bytes_and_expiry_times(server: Server, console: Console, text: str) -> None:
    field = b"field\xff"
    server.call("HSETEX", "hash", "PXAT", LATER, "FIELDS", 1, field, text)
    server.call("RPUSH", "list", text)
    for key, row, read in (("hash", "field", ["HGET", "hash", field]), ("list", "Edit", ["LINDEX", "list", 0])):
        server.call("PEXPIREAT", key, LATER + 1)
        with console.page(f"keys//{key}") as page:
            save(page, edit(page, row))
            editor = edit(page, row)
            append(page, editor, "!")
            save(page, editor)
            expect(page.locator(".detail tbody")).to_contain_text("!")
        assert server.call(*read) == f"{text}!".encode()
        assert server.call("PEXPIRETIME", key) == LATER + 1
    assert server.call("HPEXPIRETIME", "hash", "FIELDS", 1, field) == [LATER]


def test_each_line_keeps_its_ending(server: Server, console: Console) -> None:
    cases = [
        ("a\r\nb\r\n", "a\nnew\nb\nlast\n", "a\r\nnew\r\nb\r\nlast\r\n"),
        ("a\r\nb\nc\rd\r\ne", "A\nb\nc\nd\nE", "A\r\nb\nc\rd\r\nE"),
        ("a\nb\r\nc\rd\ne\n", "b\nc\nd\nE\nf\n", "b\r\nc\rd\nE\nf\n"),
        ("a\r\nb", "", ""),
    ]
    for stored, typed, saved in cases:
        server.call("SET", "k", stored)
        with console.page("keys//k") as page:
            editor = edit(page)
            editor.fill(typed)
            save(page, editor)
        assert server.call("GET", "k") == saved.encode()


def test_bytes_that_are_not_text_have_no_editor(server: Server, console: Console) -> None:
    server.call("SET", "string", b"a\xff")
    server.call("HSET", "hash", "field", b"a\xff")
    for key, shown in (("string", "61 ff"), ("hash", "a\\xff")):
        with console.page(f"keys//{key}") as page:
            expect(page.locator(".detail .content")).to_contain_text(shown)
            expect(page.get_by_role("button", name="Edit")).to_have_count(0)


def test_json_is_indented_and_otherwise_shown_as_stored(server: Server, console: Console) -> None:
    server.call("SET", "string", JSON.replace("9007199254740993", "7"))
    server.call("HSET", "hash", "field", JSON.replace("9007199254740993", "7"))
    lines = ['"z": 123456789012.123456789', '"2": 10.0', '"1": 1e400', '"a": "\\u00e4\\/"', '"a": 7', '"e": [ ]']
    indented = "{\n  " + ",\n  ".join([*lines, '"s": "{,:\\""']) + "\n}"
    for key, selector in (("string", ".detail pre"), ("hash", ".detail td.word")):
        with console.page(f"keys//{key}") as page:
            assert page.locator(selector).text_content() == indented


def test_scores_are_shown_and_edited_as_the_server_writes_them(server: Server, console: Console) -> None:
    scores = {"huge": "1e300", "endless": "-inf", "tiny": "5e-324", "long": "0.30000000000000004", "big": "1e20"}
    server.call("ZADD", "k", *(word for member, score in scores.items() for word in (score, member)))
    server.call("ZADD", "k", *(word for number in range(100) for word in (0, f"other {number}")))
    with console.page("keys//k") as page:
        page.get_by_role("button", name="Show more").click()
        for member in scores:
            editor = edit(page, member)
            expect(editor).to_have_value(server.call("ZSCORE", "k", member).decode())
            save(page, editor)
        editor = edit(page, "huge")
        editor.fill("123.5")
        save(page, editor)
        expect(page.get_by_role("row", name="huge")).to_contain_text("123.5")
    for member, score in (scores | {"huge": "123.5"}).items():
        assert float(server.call("ZSCORE", "k", member)) == float(score)


def test_an_unedited_expiry_time_stays(server: Server, console: Console) -> None:
    server.call("SET", "k", "v", "PXAT", LATER)
    with console.page("keys//k") as page:
        page.get_by_role("button", name="Set expiry").click()
        page.get_by_role("dialog").get_by_role("button", name="Set").click()
        # A later request has been answered, so the dialog has sent whatever it sends.
        console.show(page, "keys")
    assert server.call("PEXPIRETIME", "k") == LATER


def test_the_command_line_prints_replies_exactly(server: Server, console: Console) -> None:
    server.call("HSET", "failed", "error", "disk full")
    server.call("HSET", "encoded", "base64", "aGk=")
    server.call("HSET", "numbered", "2", "b", "1", "a")
    server.call("SET", "bytes", b'\xff"1')
    replies = {
        "INCRBY up 9007199254740993": "(integer) 9007199254740993",
        "DECRBY down 9223372036854775807": "(integer) -9223372036854775807",
        "HGETALL failed": '1) "error"\n2) "disk full"',
        "HGETALL encoded": '1) "base64"\n2) "aGk="',
        "HGETALL numbered": '1) "2"\n2) "b"\n3) "1"\n4) "a"',
        "ZINCRBY scores 1.5 a": '"1.5"',
        "ZINCRBY scores 0.1 b": '"0.1"',
        "ZSCORE scores b": '"0.1"',
        "ZMSCORE scores a b": '1) "1.5"\n2) "0.1"',
        "INCRBYFLOAT float 0.1": '"0.1"',
        "MGET bytes missing up": '1) "\\xff\\"1"\n2) (nil)\n3) "9007199254740993"',
        "ECHO 'say \"12\"'": '"say \\"12\\""',
        "EVAL \"return {0, {}, redis.error_reply('ERR no')}\" 0": "1) (integer) 0\n2) (empty)\n3) (error) ERR no",
    }
    with console.page("commands") as page:
        for line, printed in replies.items():
            page.get_by_role("combobox", name="Command").fill(line)
            page.keyboard.press("Enter")
            expect(page.locator(".output pre").last).to_have_text(re.compile(f"^{re.escape(printed)}$"))


def test_a_backup_is_confirmed_with_its_folder(server: Server, console: Console) -> None:
    with console.page("activity") as page:
        page.get_by_role("button", name="Back up").click()
        page.get_by_label("Directory").fill(str(server.home / "backups"))
        page.get_by_role("dialog").get_by_role("button", name="Back up").click()
        expect(page.get_by_text(f"The backup is complete: {server.home}/backups/")).to_be_visible()


def test_a_document_keeps_its_numbers_and_an_invalid_edit_is_explained(server: Server, console: Console) -> None:
    assert server.call("JSON.SET", "k", "$", '{"id":9007199254740993,"name":"Ada"}') == b"OK"
    server.call("BF.MADD", "seen", "a", "b")
    with console.page("keys//k") as page:
        editor = edit(page)
        text = editor.input_value()
        editor.fill(text + "}")
        page.get_by_role("button", name="Save").click()
        expect(page.get_by_text("line 4 column 2")).to_be_visible()
        editor.fill(text.replace("Ada", "Grace"))
        save(page, editor)
        assert server.call("JSON.GET", "k") == b'{"id":9007199254740993,"name":"Grace"}'
        console.show(page, "keys//seen")
        expect(page.locator(".detail")).to_contain_text("2 of 100 items")
