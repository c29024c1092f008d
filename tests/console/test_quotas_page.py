"""Quotas in the console."""

import contextlib
import re

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

from tests.harness import Cluster, wait_until
from tests.harness.console import Console, answer, press
from tests.harness.shards import detach, node_of, shards_of, stabilize

pytestmark = pytest.mark.long


def quota_row(page: Page, name: str) -> Locator:
    return page.get_by_role("table", name="Quotas").get_by_role("row", name=name)


def test_the_overview_marks_full_quotas(console: Console) -> None:
    server = console.server
    for bucket, used in {"roomy": 250, "tight": 850, "refusing": 950, "exact": 1000}.items():
        server.call("BLOB", "CREATE", bucket)
        server.call("BLOB", "PUT", bucket, "a", "x" * used)
        server.call("QUOTA", "SET", "bucket-bytes", bucket, 1000)
    assert "quota" in str(server.call("BLOB", "PUT", "refusing", "b", "x" * 100))
    wait_until(lambda: all(quota[7] for quota in server.call("QUOTA", "LIST")), "the buckets are measured")
    with console.page() as page:
        for bucket, state in {"roomy": "OK", "tight": "Nearly full", "refusing": "Full", "exact": "Full"}.items():
            expect(quota_row(page, bucket).locator(".state")).to_have_text(state)
        expect(quota_row(page, "roomy")).to_contain_text(re.compile("bucket-bytes.*25 %.*250 bytes"))


def test_quotas_are_created_changed_and_deleted(console: Console) -> None:
    def stored() -> list[tuple[bytes, bytes, int, bool]]:
        return [(quota[1], quota[3], quota[5], b"evict" in quota) for quota in console.server.call("QUOTA", "LIST")]

    with console.page("quotas") as page:
        expect(page.get_by_text("There are no quotas.")).to_be_visible()
        press(page, "New quota")
        dialog = answer(page, "Save", {"Name": "3", "Limit": "plenty"})
        expect(dialog.get_by_role("alert")).to_contain_text("the limit must be")
        page.get_by_role("checkbox").check()
        answer(page, "Save", {"Limit": "1536"})
        press(page.get_by_role("dialog", name="Delete keys of database 3 above 1536 bytes?"), "Cancel")
        assert stored() == []
        answer(page, "Save", {"Limit": "1536kb"})
        answer(page, "Set the limit")
        row = quota_row(page, "database-bytes 3")
        expect(row).to_contain_text("Evicts when full")
        assert stored() == [(b"database-bytes", b"3", 1536 << 10, True)]

        press(page, "New quota")
        dialog = answer(page, "Save", {"Name": "3", "Limit": "1"})
        expect(dialog.get_by_role("alert")).to_contain_text("This quota exists.")
        dialog.get_by_label("Kind").select_option("vhost-queues")
        answer(page, "Save", {"Name": "/", "Limit": "0"})
        expect(quota_row(page, "vhost-queues /").locator(".state")).to_have_text("Full")
        press(page, "New quota")
        page.get_by_label("Kind").select_option("vhost-queues")
        expect(answer(page, "Save", {"Name": "/0", "Limit": "5"}).get_by_role("alert")).to_contain_text(
            "This quota exists."
        )
        answer(page, "Cancel")

        with console.server.connect() as resp:
            assert "quota" in str(resp.pipeline([("SELECT", 3), ("SETRANGE", "large", 4 << 20, "x")]))
        press(row, "Edit")
        expect(page.get_by_label("Limit", exact=True)).to_have_value("1536kb")
        answer(page, "Save", {"Limit": "2gb"})
        answer(page, "Set the limit")
        expect(row).to_contain_text("2 GB")
        expect(row.locator(".state")).to_have_text("Refusing")
        press(quota_row(page, "vhost-queues /"), "Delete")
        answer(page, "Delete")
        expect(quota_row(page, "vhost-queues /")).to_have_count(0)
        assert stored() == [(b"database-bytes", b"3", 2 << 30, True)]

    console.server.call("ACL", "SETUSER", "viewer", "on", ">pw", "+quota|list")
    with console.page_as("viewer", "pw", "quotas") as page:
        expect(quota_row(page, "database-bytes 3")).to_be_visible()
        expect(page.locator("main").get_by_role("button")).to_have_count(0)
        console.server.call("ACL", "SETUSER", "viewer", "-quota|list")
        page.reload()
        expect(page.get_by_text("You have no permission to see the quotas.")).to_be_visible()


def test_a_follower_edits_quotas_and_marks_those_that_refuse_on_other_nodes(cluster: Cluster, browser: Browser) -> None:
    detach(cluster, 3)
    leader = stabilize(cluster).leader()
    shard_leader = node_of(cluster, shards_of(leader, 3)[0]["leader"])
    follower = next(node for node in cluster.nodes if node not in (leader, shard_leader))
    for bucket, used in {"tight": 950, "roomy": 250}.items():
        leader.call("BLOB", "CREATE", bucket)
        leader.call("BLOB", "PUT", bucket, "a", "x" * used)
    with contextlib.closing(Console(follower, browser)) as console, console.page("quotas") as page:
        quotas = [
            ("bucket-bytes", "tight"),
            ("bucket-bytes", "roomy"),
            ("database-bytes", "3"),
            ("database-bytes", "4"),
        ]
        for kind, name in quotas:
            press(page, "New quota")
            page.get_by_label("Kind").select_option(kind)
            answer(page, "Save", {"Name": name, "Limit": "1000"})
            expect(quota_row(page, f"{kind} {name}")).to_be_visible()
        states = page.get_by_role("table", name="Quotas").locator(".state")
        expect(states).to_have_text(["Nearly full", "OK", "OK", "OK"])

        assert "quota" in str(follower.call("BLOB", "PUT", "tight", "b", "x" * 100))
        expect(states).to_have_text(["Full", "OK", "OK", "OK"])
        with follower.connect() as resp:
            assert "quota" in str(resp.pipeline([("SELECT", 3), ("SETRANGE", "large", 4 << 20, "x")]))
        expect(states).to_have_text(["Full", "OK", "Refusing", "OK"])
        assert [quota[9] for quota in follower.call("QUOTA", "LIST")] == [0] * 4, "other nodes have refused"

        press(quota_row(page, "database-bytes 3"), "Delete")
        answer(page, "Delete")
        wait_until(lambda: len(leader.call("QUOTA", "LIST")) == 3, "the leader has deleted the quota")
