"""The Blobs page. The result of each button is checked over S3 or RESP."""

import contextlib
import re
import urllib.error
import urllib.request
from collections.abc import Iterator
from urllib.parse import quote

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.harness.console import Console, answer, press
from tests.harness.console_actions import expect_notice, show_all
from tests.harness.s3_server import KEY, S3Server

pytestmark = pytest.mark.long

ODD = "a %2F?#&+<img src=x onerror=hacked=1> ü.txt"


@pytest.fixture(scope="module")
def served(browser) -> Iterator[Console]:
    with S3Server() as server:
        server.start()
        with contextlib.closing(Console(server, browser)) as console:
            yield console


@pytest.fixture(scope="module")
def s3(served):
    return served.server.client()


@pytest.fixture
def console(served) -> Iterator[Console]:
    """The shared console, with the empty bucket `files` and no other."""
    served.server.call("BLOB", "CREATE", "files")
    yield served
    served.check()
    with contextlib.closing(served.server.connect()) as resp:
        for bucket in resp.call("BLOB", "BUCKETS"):
            while blobs := resp.call("BLOB", "VERSIONS", bucket, "")[0]:
                resp.pipeline([("BLOB", "DELVERSION", bucket, blob[0], blob[4]) for blob in blobs])
            resp.call("BLOB", "DROP", bucket)


def store(console, names) -> None:
    with contextlib.closing(console.server.connect()) as resp:
        resp.pipeline([("BLOB", "PUT", "files", name, name) for name in names])


def contents(s3) -> dict[str, bytes]:
    keys = [one["Key"] for one in s3.list_objects_v2(Bucket="files").get("Contents", [])]
    return {key: s3.get_object(Bucket="files", Key=key)["Body"].read() for key in keys}


def choose(page, files: dict[str, bytes]) -> None:
    with page.expect_file_chooser() as chooser:
        press(page, "Upload files")
    chooser.value.set_files([{"name": name, "mimeType": "text/plain", "buffer": body} for name, body in files.items()])


def names(page):
    return page.locator(".list tbody a")


def test_buckets_are_listed_created_and_deleted(console, s3):
    for number in range(104):
        console.server.call("BLOB", "CREATE", f"bucket-{number}")
    with console.page("blobs") as page:
        show_all(page, page.locator("tbody tr"), 105)
        press(page, "New bucket")
        answer(page, "Create", {"Name": "No Bucket"})
        expect(page.get_by_role("alert")).not_to_be_empty()
        answer(page, "Create", {"Name": "photos"})
        expect(page.get_by_text("This bucket is empty.")).to_be_visible()
        s3.head_bucket(Bucket="photos")
        press(page, "Delete bucket")
        answer(page, "Delete")
        expect(page.get_by_role("button", name="New bucket")).to_be_visible()
    with pytest.raises(ClientError, match="404"):
        s3.head_bucket(Bucket="photos")


def test_upload_asks_before_it_replaces_a_file(console, s3):
    store(console, ["dir/old"])
    with console.page("blobs/files/dir%2F") as page:
        choose(page, {"old": b"1"})
        expect(page.get_by_role("dialog")).to_contain_text("Replace old?")
        answer(page, "Cancel")
        choose(page, {"old": b"2", ODD: b"2"})
        answer(page, "Upload")
        expect_notice(page, f"Uploaded {ODD}.")
        assert contents(s3) == {"dir/old": b"dir/old", f"dir/{ODD}": b"2"}
        assert s3.head_object(Bucket="files", Key=f"dir/{ODD}")["ContentType"] == "text/plain"
        choose(page, {"old": b"3", "new": b"3"})
        page.get_by_role("dialog").get_by_label("Existing files").select_option(label="Replace them")
        answer(page, "Upload")
        expect_notice(page, "Uploaded 2 files.")
        page.get_by_role("link", name="old").click()
        expect(page.locator(".detail pre")).to_have_text("3")
        choose(page, {"old": b"4"})
        answer(page, "Replace")
        expect(page.locator(".detail pre")).to_have_text("4")
        assert contents(s3) == {"dir/old": b"4", "dir/new": b"3", f"dir/{ODD}": b"2"}


def test_upload_does_not_replace_a_file_that_appears_meanwhile(console, s3):
    store(console, ["old"])
    with console.page("blobs/files") as page:
        choose(page, {"old": b"mine", "raced": b"mine"})
        expect(page.get_by_role("dialog")).to_be_visible()
        s3.put_object(Bucket="files", Key="raced", Body=b"theirs")
        answer(page, "Upload")
        expect(page.get_by_role("dialog")).to_contain_text("Replace raced?")
        assert contents(s3)["raced"] == b"theirs"
        answer(page, "Replace")
        expect_notice(page, "Uploaded raced.")
    assert contents(s3) == {"old": b"old", "raced": b"mine"}


def test_upload_shows_progress_survives_navigation_and_can_be_cancelled(console, s3):
    body = bytes(range(256)) * 8192
    with console.page("blobs/files", locale="en") as page:
        network = page.context.new_cdp_session(page)
        network.send("Network.enable")

        def limit(bytes_per_second: int) -> None:
            rates = {"uploadThroughput": bytes_per_second, "downloadThroughput": -1}
            network.send("Network.emulateNetworkConditions", {"offline": False, "latency": 0, **rates})

        limit(50_000)
        choose(page, {"cancelled": body, "kept": body})
        page.locator(".uploads progress:not([value='0'])").wait_for()
        assert 0 < page.locator("progress").first.evaluate("bar => bar.position") < 1
        console.show(page, "blobs")
        console.show(page, "blobs/files")
        press(page.locator(".uploads p", has_text="cancelled"), "Cancel upload")
        limit(-1)
        expect(names(page)).to_have_text(["kept"])
        expect(page.locator("progress")).to_have_count(0)
    assert contents(s3) == {"kept": body}


def test_dropped_file_is_uploaded(console, s3):
    with console.page("blobs/files") as page:
        files = "() => { const all = new DataTransfer(); all.items.add(new File(['text'], 'dropped')); return all }"
        page.locator(".page.blobs").dispatch_event("drop", {"dataTransfer": page.evaluate_handle(files)})
        expect(names(page)).to_have_text(["dropped"])
    assert contents(s3) == {"dropped": b"text"}


def test_files_are_paged_in_order_and_searched(console):
    files = [f"n{number:03}" + ("/inner" if number % 7 == 0 else "") for number in range(230)]
    store(console, [*files, *(f"z/{number:04}" for number in range(2100)), "z/deep/Needle.txt"])
    with console.page("blobs/files") as page:
        show_all(page, names(page), 231)
        assert names(page).all_text_contents() == [name.removesuffix("inner") for name in files] + ["z/"]
        page.get_by_label("Find files").fill("neeDLE")
        expect(names(page)).to_have_text(["z/deep/Needle.txt"])
        names(page).click()
        expect(page.locator(".detail pre")).to_have_text("z/deep/Needle.txt")
        page.get_by_label("Find files").fill("z/00")
        expect(names(page)).to_have_count(100)
        page.get_by_label("Find files").fill("absent")
        expect(page.get_by_text("No matching files.")).to_be_visible()


def test_selected_files_are_saved_and_deleted(console, s3):
    store(console, ["a", "b", "c", "dir2", *(f"dir/{number}" for number in range(1100))])
    with console.page("blobs/files") as page:
        page.get_by_label("Select all shown").check()
        expect(page.get_by_text("5 selected")).to_be_visible()
        press(page, "Clear selection")
        expect(page.locator("input:checked")).to_have_count(0)
        for name in "ab":
            page.get_by_label(f"Select {name}", exact=True).check()
        saved = []
        page.on("download", lambda download: saved.append(download))
        with page.expect_download(lambda download: download.suggested_filename == "b"):
            press(page, "Save selected")
        assert [(one.suggested_filename, one.path().read_bytes()) for one in saved] == [("a", b"a"), ("b", b"b")]

        page.get_by_label("Select dir/").check()
        press(page, "Delete selected")
        expect(page.get_by_role("dialog")).to_contain_text("Delete 2 files and 1 folder?")
        answer(page, "Delete")
        expect_notice(page, "Deleted 1,102 files.")
        expect(names(page)).to_have_text(["c", "dir2"])
    assert contents(s3) == {"c": b"c", "dir2": b"dir2"}


def test_metadata_is_shown_and_edited(console, s3):
    etag = s3.put_object(
        Bucket="files", Key=ODD, Body=b"text", Metadata={"owner": "ada"}, CacheControl="no-store", Tagging="state=a%20b"
    )["ETag"]

    def stored():
        return s3.head_object(Bucket="files", Key=ODD)["Metadata"]

    with console.page("blobs/files") as page:
        names(page).click()
        section = page.get_by_role("region", name="Metadata")
        for text in (etag.strip('"'), "ownerada", "cache-controlno-store", "tag statea b"):
            expect(section).to_contain_text(text)
        press(page, "Add field")
        for name, problem in {"Owner": "exists", ":acl": "letters", "a b": "letters"}.items():
            answer(page, "Add", {"Name": name, "Value": "7"})
            expect(page.get_by_role("alert")).to_contain_text(problem)
        answer(page, "Add", {"Name": "base64"})
        press(section.get_by_role("row", name="base64 7"), "Edit")
        assert stored() == {"owner": "ada", "base64": "7"}
        answer(page, "Save", {"Value": "8"})
        expect(section).to_contain_text("base648")
        press(section.get_by_role("row", name="owner"), "Remove")
        answer(page, "Remove")
        expect(section).not_to_contain_text("owner")
        assert stored() == {"base64": "8"}

        with page.expect_download() as download:
            press(page, "Save")
        assert download.value.path().read_bytes() == b"text"
        press(page.locator(".detail"), "Delete")
        answer(page, "Delete")
        expect(page.get_by_text("This bucket is empty.")).to_be_visible()
        assert (contents(s3), page.evaluate("typeof hacked")) == ({}, "undefined")


def test_names_that_are_not_text_or_not_paths_are_browsed(console):
    store(console, [b"\xff/\xfe", "ü/".encode() + b"\xfd", ".."])
    with console.page("blobs/files") as page:
        page.get_by_role("link", name="..").click()
        expect(page.get_by_text("A browser cannot request")).to_be_visible()
        page.get_by_role("link", name="\\xff/").click()
        page.get_by_role("link", name="\\xfe").click()
        expect(page.locator(".detail pre")).to_be_visible()
        choose(page, {"new": b"x"})
        expect(names(page)).to_have_text(["new", "\\xfe"])
        assert console.server.call("BLOB", "GET", "files", b"\xff/new") == b"x"
        console.show(page, f"blobs/files/{quote('ü/', safe='')}")
        expect(names(page)).to_have_text(["\\xfd"])


def test_share_link_downloads_over_s3(console):
    store(console, [ODD])
    with console.page("blobs/files", permissions=["clipboard-read", "clipboard-write"]) as page:
        names(page).click()
        press(page, "Share")
        page.get_by_role("dialog").get_by_label("Valid for").select_option(label="1 day")
        answer(page, "Create link")
        press(page, "Copy: Share link")
        expect_notice(page, "Copied.")
        link = page.evaluate("navigator.clipboard.readText()")
        assert "X-Amz-Expires=86400&" in link
        assert urllib.request.urlopen(link).read() == ODD.encode()
        expect(page.locator(".link")).to_contain_text(KEY)

        other = f"http://127.0.0.1:{console.server.s3_port}"
        press(page, "Share")
        answer(page, "Create link", {"S3 address": other})
        expect(page.get_by_role("textbox", name="Share link")).to_have_value(re.compile(f"^{other}/"))
        press(page, "Share")
        expect(page.get_by_label("S3 address")).to_have_value(other)
        answer(page, "Cancel")


def test_access_keys_are_listed_created_and_deleted(console):
    server = console.server
    server.call("ACL", "SETUSER", "app", "on", "~files/*", "+@blob")
    for _ in range(102):
        server.call("ACCESSKEY", "ADD", "app")
    with console.page("blobs", permissions=["clipboard-read", "clipboard-write"]) as page:
        page.get_by_role("link", name="Access keys").click()
        show_all(page, page.get_by_role("table", name="Access keys").locator("tbody tr"), 103)
        press(page, "New access key")
        page.get_by_role("dialog").get_by_label("User").select_option(label="app")
        answer(page, "Create")
        copied = []
        for label in ("Access key ID", "Secret access key"):
            press(page, f"Copy: {label}")
            expect_notice(page, "Copied.")
            copied.append(page.evaluate("navigator.clipboard.readText()"))
        client = server.client(*copied)
        client.put_object(Bucket="files", Key="a", Body=b"a")
        assert server.call("ACCESSKEY", "GET", copied[0])[0] == b"app"
        row = page.get_by_role("row", name=copied[0])
        press(row, "Delete")
        answer(page, "Delete")
        expect(row).to_have_count(0)
        expect(page.get_by_role("region", name="New access key")).to_have_count(0)
    with pytest.raises(ClientError, match="InvalidAccessKeyId"):
        client.get_object(Bucket="files", Key="a")
    server.call("ACL", "DELUSER", "app")


def test_blobs_need_database_0_whichever_database_is_selected(console, s3):
    console.server.call("ACL", "SETUSER", "third", "on", ">pw", "~*", "+@all", "resetdbs", "db=3")
    with console.page_as("third", "pw", "keys") as page:
        page.get_by_label("Database").select_option("3")
        expect(page.get_by_text("There are no keys in this database.")).to_be_visible()
        console.show(page, "blobs/files")
        expect(page.locator("main .wrong").last).to_contain_text("permission")
    console.server.call("ACL", "SETUSER", "third", "resetdbs", "db=0,3")
    with console.page_as("third", "pw", "keys") as page:
        page.get_by_label("Database").select_option("3")
        expect(page.get_by_text("There are no keys in this database.")).to_be_visible()
        console.show(page, "blobs/files")
        choose(page, {"note": b"text"})
        names(page).click()
        expect(page.get_by_label("Beginning of the file")).to_have_text("text")
    assert contents(s3) == {"note": b"text"}
    console.server.call("ACL", "DELUSER", "third")


def test_restricted_user_reads_and_shares_only_its_folder(console, s3):
    server = console.server
    store(console, ["ann/note", "secret"])
    server.call("ACL", "SETUSER", "ann", "on", ">pw", "%R~files/ann/*", "~files/ann/inbox/*", "+@blob")
    with console.page_as("ann", "pw", "blobs") as page:
        expect(page.get_by_role("heading", name="Blobs")).to_be_visible()
        expect(page.get_by_role("link", name="Access keys")).to_have_count(0)
        for path in ("blobs//keys", "blobs/files//secret"):
            console.show(page, path)
            expect(page.locator("main .wrong").last).to_contain_text("permission")
        console.show(page, "blobs/files/ann%2F/ann%2Fnote")
        page.get_by_label("Select all shown").check()
        expect(page.get_by_role("button", name=re.compile("Upload|Delete|Add|Edit"))).to_have_count(0)
        with page.expect_download() as download:
            press(page, "Save")
        assert download.value.path().read_bytes() == b"ann/note"
        press(page, "Share")
        answer(page, "Create link")
        expect(page.get_by_role("alert")).to_contain_text("need an access key")
        server.call("ACCESSKEY", "ADD", "ann")
        answer(page, "Create link")
        link = page.get_by_role("textbox", name="Share link").input_value()
        assert urllib.request.urlopen(link).read() == b"ann/note"

        console.show(page, "blobs/files/ann%2Finbox%2F")
        choose(page, {"new": b"x"})
        expect_notice(page, "Uploaded new.")
    assert contents(s3)["ann/inbox/new"] == b"x"
    server.call("ACL", "DELUSER", "ann")
    with pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(link)


def test_a_deleted_file_is_found_and_a_version_restored(console, s3):
    s3.put_bucket_versioning(Bucket="files", VersioningConfiguration={"Status": "Enabled"})
    first = s3.put_object(Bucket="files", Key=ODD, Body=b"first")["VersionId"]
    s3.put_object(Bucket="files", Key=ODD, Body=b"second")
    s3.put_object(Bucket="files", Key=ODD + "2", Body=b"other")
    s3.delete_object(Bucket="files", Key=ODD)
    with console.page("blobs/files") as page:
        expect(names(page)).to_have_text([ODD + "2"])
        page.get_by_label("Show deleted files").check()
        expect(names(page)).to_have_text([ODD, ODD + "2"])
        names(page).first.click()
        versions = page.get_by_role("region", name="History").locator("tbody tr")
        expect(versions).to_have_count(3)
        press(versions.filter(has_text=first), "Restore")
        expect(versions).to_have_count(4)
    assert contents(s3)[ODD] == b"first"
