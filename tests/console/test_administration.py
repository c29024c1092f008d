"""The pages Users, Pub/Sub, Activity, Command line and Nodes."""

import contextlib
import re

import pytest
from playwright.sync_api import expect

from tests.harness import Closed, Refused, Server, wait_until
from tests.harness.console import Console, answer, press

pytestmark = pytest.mark.long


def rules(server: Server, user: str) -> str | None:
    """Returns the line of ACL LIST for a user."""
    return next(
        (line.decode("latin-1") for line in server.call("ACL", "LIST") if line.split()[1] == user.encode()), None
    )


def test_a_user_is_created_tested_and_deleted(shared: Console) -> None:
    server = shared.server
    valid = {"Name": "ann", "Password": "two words", "Commands": "+get +select", "Keys": "a:*", "Databases": "0, 3"}
    errors = [
        ("Password", "", "Enter a password"),
        ("Name", "default", "already exists"),
        ("Name", "a:b", "cannot contain"),
        ("Commands", "nopass", "must begin with +"),
        ("Commands", "+nothing", "'+nothing': Unknown command"),
        ("Databases", "first", "numbers such as"),
    ]
    before = server.call("ACL", "LIST")
    with shared.page("users") as page:
        expect(page.locator(".stale")).to_contain_text("needs no password")
        press(page, "New user")
        for label, text, error in errors:
            expect(answer(page, "Create", valid | {label: text}).get_by_role("alert")).to_contain_text(error)
        assert server.call("ACL", "LIST") == before
        answer(page, "Create", valid)
        row = page.get_by_role("row", name="ann 1 password")
        expect(row).to_contain_text("~a:*")
        with server.connect("ann", "two words") as ann:
            replies = ann.pipeline([line.split() for line in ("GET a:1", "SELECT 3", "GET b", "DEL a:1", "SELECT 1")])
            assert [isinstance(reply, Refused) for reply in replies] == [False, False, True, True, True]
        press(row, "Test")
        expect(answer(page, "Test", {"Command": "GET a:1"})).to_contain_text("Allowed.")
        expect(answer(page, "Test", {"Command": "GET b"})).to_contain_text(
            server.call("ACL", "DRYRUN", "ann", "GET", "b").decode()
        )
        answer(page, "Cancel")
        press(row, "Delete")
        answer(page, "Delete")
        expect(row).to_have_count(0)
    assert server.call("ACL", "LIST") == before


def test_an_edit_changes_only_the_edited_rules(shared: Console) -> None:
    server = shared.server
    server.call("ACL", "SETUSER", "bob", "on", ">one", ">two", b"~\xff*", "&a", "db=1", "+get", "(~j* &c db=2 +set)")
    before = rules(server, "bob")
    with shared.page("users") as page:
        row = page.get_by_role("row", name="bob")
        press(row, "Edit")
        server.call("ACL", "SETUSER", "bob", "&b")
        expect(page.get_by_label("Keys")).to_be_disabled()
        selectors = page.get_by_label("Selectors").input_value()
        answer(page, "Save", {"Commands": "+del", "Selectors": f"{selectors}\n~k +ttl"})
        expect(row).to_contain_text("+del")
        added = " (~k resetchannels -@all +ttl)"
        assert rules(server, "bob") == before.replace("&a", "&a &b").replace("+get", "+del") + added
        press(row, "Edit")
        page.get_by_label("Enabled").uncheck()
        page.get_by_label("Needs no password").check()
        answer(page, "Save")
        expect(row).to_contain_text("disabled")
        assert rules(server, "bob").startswith("user bob off nopass")


def test_users_keep_their_login_when_they_change_their_own_password(console: Console) -> None:
    server = console.server
    with console.page("users") as page:
        press(page, "Edit")
        page.get_by_label("Needs no password").uncheck()
        answer(page, "Save", {"Password": "sesame"})
        expect(page.get_by_role("button", name="Log out")).to_be_visible()
        assert "NOAUTH" in str(server.call("PING"))
        server.password = "sesame"
        press(page, "Edit")
        server.call("ACL", "SETUSER", "root", "on", ">pw", "+@all")
        answer(page, "Save", {"Commands": "+@all -acl"})
        answer(page, "Change")
        expect(page.get_by_text("You have no permission to see the users.")).to_be_visible()
        assert "NOPERM" in str(server.call("ACL", "USERS"))
    with console.page_as("root", "pw", "users") as page:
        press(page, "Delete")
        answer(page, "Delete")
        expect(page.get_by_role("heading", name="Log in")).to_be_visible()
    assert "WRONGPASS" in str(server.call("AUTH", "root", "pw"))


def test_messages_are_received_and_published(shared: Console) -> None:
    server = shared.server
    with server.connect() as subscriber, shared.page("pubsub") as page:
        messages = page.get_by_role("table", name="Messages").locator("tbody tr")
        page.get_by_label("Channel or pattern").fill("news.*")
        press(page, "Subscribe")
        expect(page.get_by_text("Subscribed to the pattern news.*")).to_be_visible()
        subscriber.pipeline([("PUBLISH", "news.a", number) for number in range(300)])
        server.call("PUBLISH", "other", "no")
        server.call("PUBLISH", b"news.\xff", b"<b>\xfe")
        expect(messages.first).to_contain_text("news.\\xff<b>\\xfe")
        expect(page.get_by_text("301 messages; showing the last 200")).to_be_visible()
        press(page, "Clear")
        expect(messages).to_have_count(0)
        press(page, "Unsubscribe")
        wait_until(lambda: server.call("PUBSUB", "NUMPAT") == 0, "the subscription ends")

        subscriber.call("SUBSCRIBE", "a+b c")
        press(page.get_by_role("row", name="a+b c"), "Listen")
        expect(page.get_by_text("Subscribed to the channel a+b c")).to_be_visible()
        page.get_by_label("Channel", exact=True).fill("a+b c")
        page.get_by_label("Message", exact=True).fill("hello")
        press(page, "Publish")
        assert subscriber.read() == [b"message", b"a+b c", b"hello"]
        expect(page.get_by_text("Sent to 2 subscribers.")).to_be_visible()
        expect(messages).to_contain_text(["hello"])
        server.call("CLIENT", "KILL", "TYPE", "PUBSUB")
        expect(page.get_by_text("The connection was closed.")).to_be_visible()
        press(page, "Subscribe")
        wait_until(lambda: server.call("PUBSUB", "CHANNELS"), "the page subscribes")
        shared.show(page, "commands")
        wait_until(lambda: not server.call("PUBSUB", "CHANNELS"), "leaving the page ends the subscription")


def test_channel_permissions_are_explained(shared: Console) -> None:
    shared.server.call("ACL", "SETUSER", "ann", "on", ">pw", "&news", "+@pubsub", "-pubsub")
    with shared.page_as("ann", "pw", "pubsub") as page:
        expect(page.get_by_text("You have no permission to list channels.")).to_be_visible()
        press(page, "Subscribe")
        page.get_by_label("Channel", exact=True).fill("other")
        press(page, "Publish")
        expect(page.locator("main .wrong")).to_have_text([re.compile("permission")] * 2)


def test_clients_are_disconnected_and_checkpoints_and_backups_written(shared: Console) -> None:
    server = shared.server
    shared.redis.set("k", "v")
    with server.connect() as client, shared.page("activity") as page:
        client.call("CLIENT", "SETNAME", "shop")
        press(page.get_by_role("row", name="shop"), "Disconnect")
        assert client.call("PING") == b"PONG", "it asks first"
        answer(page, "Disconnect")
        with pytest.raises(Closed):
            client.read()
        saves = server.info()["rdb_saves"]
        press(page, "Write a checkpoint")
        wait_until(lambda: server.info()["rdb_saves"] != saves, "the checkpoint is written")
        for directory, result in ((server.log_path, "failed"), (server.home / "backups", "is complete")):
            press(page, "Back up")
            answer(page, "Back up", {"Directory": str(directory)})
            expect(page.locator("main")).to_contain_text(f"The backup {result}: ")
        [folder] = (server.home / "backups").glob("20*")
        expect(page.locator("main")).to_contain_text(str(folder))


def test_a_destructive_command_asks_first_however_it_is_typed(shared: Console) -> None:
    shared.redis.set("k", "v")
    with shared.page("commands") as page:
        page.get_by_role("combobox", name="Command").fill('"flushdb"')
        press(page, "Run")
        expect(page.get_by_role("dialog")).to_be_visible()
        assert shared.redis.dbsize() == 1
        answer(page, "Run")
        expect(page.get_by_role("log")).to_contain_text("OK")
    assert shared.redis.dbsize() == 0


def test_a_node_is_invited_and_removed(start_cluster, browser) -> None:
    cluster = start_cluster("--partitions 4")
    cluster.wait_for_voters()
    gone = cluster.follower()
    node = next(node for node in cluster.nodes if node is not gone)
    member = cluster.member_id(gone)
    with contextlib.closing(Console(node, browser)) as console, console.page("nodes") as page:
        press(page, "Add a node")
        secret = (node.dir / "CLUSTER-SECRET").read_text().strip()
        expect(page.get_by_role("dialog").get_by_label("Command")).to_have_value(
            re.compile(f"--join .*{re.escape(secret)}")
        )
        answer(page, "Done")
        row = page.get_by_role("row", name=f"{gone.host}:{gone.port}")
        press(row, "Remove")
        answer(page, "Remove")
        expect(row).to_have_count(0)
        wait_until(lambda: member not in node.members(), "the member is removed")
        gone.wait()
