"""The editors for a bucket's policy and lifecycle rules. The result of each button is checked over RESP."""

import contextlib
import json
from typing import Any

import pytest
from playwright.sync_api import Browser, expect

from tests.harness import Cluster
from tests.harness.console import Console, answer, press
from tests.harness.shards import spread

pytestmark = pytest.mark.long

TAGGED = {
    "ID": "tagged",
    "Status": "Enabled",
    "Filter": {"And": {"Prefix": "logs/", "Tags": [{"Key": "keep", "Value": "no"}], "ObjectSizeGreaterThan": 2048}},
    "Expiration": {"Days": 30},
}


def stored(console: Console, bucket: str, kind: str) -> Any:
    return json.loads(console.server.call("BLOB", "GETCONFIG", bucket, kind) or "null")


def store(console: Console, bucket: str, kind: str, document: object) -> None:
    assert console.server.call("BLOB", "SETCONFIG", bucket, kind, json.dumps(document)) == b"OK"


def test_a_policy_is_created_from_an_example_edited_and_deleted(shared: Console) -> None:
    shared.server.call("BLOB", "CREATE", "site")
    with shared.page("blobs/site") as page:
        page.get_by_role("link", name="Policy and lifecycle").click()
        press(page, "Add policy")
        page.get_by_label("Start from").select_option("Anyone can read the folder public/")
        answer(page, "Save")
        cells = page.get_by_role("table", name="Statements").locator("tbody :is(th, td)")
        expect(cells).to_have_text(["Allow", "* (anyone)", "s3:GetObject", "site/public/*"])
        policy = stored(shared, "site", "POLICY")
        assert policy["Statement"][0]["Resource"] == "arn:aws:s3:::site/public/*"

        press(page, "Edit policy")
        text = page.get_by_label("JSON").input_value()
        dialog = answer(page, "Save", {"JSON": text.replace('"Effect"', '"Efect"')})
        expect(dialog.get_by_role("alert")).to_contain_text("Efect")
        assert stored(shared, "site", "POLICY") == policy
        answer(page, "Save", {"JSON": text.replace("Allow", "Deny").replace('"Resource"', '"NotResource"')})
        expect(cells).to_have_text(["Deny", "* (anyone)", "s3:GetObject", "all except site/public/*"])

        press(page, "Delete policy")
        answer(page, "Delete")
        expect(page.get_by_text("This bucket has no policy.")).to_be_visible()
        assert stored(shared, "site", "POLICY") is None


def test_lifecycle_rules_are_edited_without_changing_the_others(shared: Console) -> None:
    shared.server.call("BLOB", "CREATE", "logs")
    store(shared, "logs", "LIFECYCLE", {"Rules": [TAGGED]})
    with shared.page("blobs//settings/logs") as page:
        tagged, added = (page.get_by_role("row", name=name) for name in ("tagged", "temporary"))
        expect(tagged).to_contain_text("prefix logs/, tag keep=no, larger than 2 KB")
        press(page, "Add rule")
        answer(page, "Save", {"Name": "temporary", "Delete files after (days)": "7"})
        expect(page.get_by_role("dialog", name="Delete every file")).to_be_visible()
        answer(page, "Cancel")
        answer(page, "Save", {"Prefix": "tmp/"})
        press(added, "Edit")
        answer(page, "Save", {"Abort incomplete uploads after (days)": "1"})
        expect(added).to_contain_text("Delete after 7 days. Abort uploads after 1 day.")
        rule = {"ID": "temporary", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 7}}
        rule["AbortIncompleteMultipartUpload"] = {"DaysAfterInitiation": 1}
        assert stored(shared, "logs", "LIFECYCLE") == {"Rules": [TAGGED, rule]}

        # The form has no input for tags, so this rule is edited as JSON.
        press(tagged, "Edit")
        store(shared, "logs", "LIFECYCLE", {"Rules": [rule]})
        dialog = answer(page, "Save", {"JSON": json.dumps({"Rules": [TAGGED]})})
        expect(dialog.get_by_role("alert")).to_contain_text("Nothing was changed")
        answer(page, "Cancel")
        expect(tagged).to_have_count(0)
        assert stored(shared, "logs", "LIFECYCLE") == {"Rules": [rule]}

        press(added, "Delete")
        answer(page, "Delete")
        expect(page.get_by_text("This bucket has no lifecycle rules")).to_be_visible()
        assert stored(shared, "logs", "LIFECYCLE") is None


def test_a_rule_says_what_it_does_to_versions(shared: Console) -> None:
    actions = {
        "Destroy earlier versions after 30 days.": {"NoncurrentVersionExpiration": {"NoncurrentDays": 30}},
        "Destroy earlier versions, except the newest 3.": {
            "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 3}
        },
        "Destroy earlier versions after 1 day, except the newest 2. Remove delete markers that hide no version.": {
            "NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2},
            "Expiration": {"ExpiredObjectDeleteMarker": True},
        },
        "No effect.": {"Expiration": {"ExpiredObjectDeleteMarker": False}},
    }
    shared.server.call("BLOB", "CREATE", "kept")
    store(
        shared, "kept", "LIFECYCLE", {"Rules": [{"Status": "Enabled", "Filter": {}} | one for one in actions.values()]}
    )
    with shared.page("blobs//settings/kept") as page:
        expect(page.get_by_role("table", name="Rules").locator("td:nth-child(3)")).to_have_text(list(actions))
        # The form would drop these actions.
        press(page.get_by_role("row", name="Rule 1"), "Edit")
        expect(page.get_by_label("JSON")).to_be_visible()
        answer(page, "Cancel")
        press(page, "Add rule")
        answer(page, "Save", {"Delete files after (days)": "7"})
        expect(page.get_by_role("dialog", name="Delete every file")).to_contain_text("Without versioning")


def test_a_follower_of_a_sharded_cluster_edits_both_documents(cluster: Cluster, browser: Browser) -> None:
    spread(cluster, 0, 2)
    leader = cluster.leader()
    leader.call("BLOB", "CREATE", "site")
    with (
        contextlib.closing(Console(cluster.follower(), browser)) as console,
        console.page("blobs//settings/site") as page,
    ):
        press(page, "Add policy")
        page.get_by_label("Start from").select_option("Anyone can read the folder public/")
        answer(page, "Save")
        expect(page.get_by_role("table", name="Statements")).to_contain_text("site/public/*")
        assert b"site/public/*" in leader.call("BLOB", "GETCONFIG", "site", "POLICY")

        press(page, "Add rule")
        leader.call("BLOB", "SETCONFIG", "site", "LIFECYCLE", json.dumps({"Rules": [TAGGED]}))
        rule = {"Prefix": "tmp/", "Delete files after (days)": "7"}
        expect(answer(page, "Save", rule).get_by_role("alert")).to_contain_text("Nothing was changed")
        answer(page, "Cancel")
        press(page, "Add rule")
        answer(page, "Save", rule)
        expect(page.get_by_role("row", name="prefix tmp/")).to_contain_text("Delete after 7 days.")
        assert len(json.loads(leader.call("BLOB", "GETCONFIG", "site", "LIFECYCLE"))["Rules"]) == 2


def test_a_restricted_user_changes_only_what_it_may(shared: Console) -> None:
    for bucket in ("own", "read", "other"):
        shared.server.call("BLOB", "CREATE", bucket)
        store(shared, bucket, "LIFECYCLE", {"Rules": [TAGGED]})
    shared.server.call("ACL", "SETUSER", "ann", "on", ">pw", "~own/*", "%R~read/*", "+@blob", "-blob|del")
    with shared.page_as("ann", "pw", "blobs//settings/read") as page:
        rules = page.get_by_role("region", name="Lifecycle rules")
        expect(rules).to_contain_text("tagged")
        expect(page.locator("main").get_by_role("button")).to_have_count(0)
        shared.show(page, "blobs//settings/other")
        expect(rules).to_contain_text("NOPERM")
        shared.show(page, "blobs//settings/own")
        press(page, "Add rule")
        dialog = answer(page, "Save", {"Prefix": "tmp/", "Delete files after (days)": "1"})
        expect(dialog.get_by_role("alert")).to_contain_text("NOPERM")
        assert stored(shared, "own", "LIFECYCLE") == {"Rules": [TAGGED]}
