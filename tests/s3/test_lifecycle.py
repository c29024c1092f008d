"""Lifecycle rules: what expires and when, the steps of a pass, and what is refused."""

import datetime
import email.utils
import itertools
import json
import re

import pytest

from tests.harness import Refused, wait_until
from tests.harness.buckets import EXPIRE_ALL, configure, notification, policy, statement, summary, take_events
from tests.harness.s3_requests import error_of, send_signed
from tests.harness.s3_server import S3Server

DAY = datetime.timedelta(days=1)
numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    """A server whose days last one second."""
    with S3Server("--blob-lifecycle-day 1") as server:
        server.start()
        yield server


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture
def box(s3):
    name = f"box{next(numbers)}"
    s3.create_bucket(Bucket=name)
    return name


def set_rules(s3, bucket, *rules):
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def after(days, **conditions):
    return {"Status": "Enabled", "Filter": conditions, "Expiration": {"Days": days}}


def names(server, bucket):
    return [blob[0].decode() for blob in server.call("BLOB", "LIST", bucket, "")[0]]


def run_pass(server, bucket):
    """Applies the rules now. Returns the numbers examined and removed in each step."""
    steps, cursor = [], b""
    while cursor is not None:
        examined, removed, cursor = server.call("BLOB", "EXPIRE", bucket, cursor)
        steps.append((examined, removed))
    return steps


def fill(server, bucket, keys, body="x"):
    with server.connect() as connection:
        assert "Refused" not in repr(connection.pipeline([("BLOB", "PUT", bucket, key, body) for key in keys]))


def test_objects_expire_by_age_prefix_tag_and_size(server, s3, box):
    files = set(server.blob_files())
    tags = [{"Key": "state", "Value": "old & used"}, {"Key": "kind", "Value": ""}]
    kept = {
        "disabled/a": "",
        "later/a": "",
        "size/small": "",
        "tag/one": "kind=",
        "tag/other": "kind=&state=new",
        "z": "",
    }
    for key, tagging in (kept | {"tag/both": "kind=&state=old+%26+used&more=1", "tmp/a": ""}).items():
        s3.put_object(Bucket=box, Key=key, Body=b"x", Tagging=tagging)
    s3.put_object(Bucket=box, Key="size/large", Body=bytes(100_000))
    set_rules(
        s3,
        box,
        after(1, Prefix="tmp/"),
        after(9999, Prefix="later/"),
        after(1, Prefix="disabled/") | {"Status": "Disabled"},
        after(1, And={"Prefix": "tag/", "Tags": tags}),
        after(1, And={"Prefix": "size/", "ObjectSizeGreaterThan": 1}),
        {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
    )
    wait_until(lambda: set(names(server, box)) <= set(kept), "the objects expire")
    run_pass(server, box)
    assert names(server, box) == sorted(kept)
    assert server.call("BLOB", "STAT", box)[:4] == [b"blobs", len(kept), b"bytes", len(kept)]
    wait_until(lambda: set(server.blob_files()) <= files, "the file is deleted")


def test_an_expiry_has_an_event_no_earlier_than_its_time_and_ignores_the_policy(server, s3, box):
    configure(server, box, "NOTIFICATION", {"QueueConfigurations": [notification(box)]})
    configure(server, box, "POLICY", policy(statement("Deny", "*", "DeleteObject", f"{box}/*")))
    set_rules(s3, box, after(2))
    s3.put_object(Bucket=box, Key="a")
    wait_until(lambda: not names(server, box), "the object expires")
    events = take_events(server, box)
    assert summary(events) == [("ObjectCreated:Put", "a"), ("LifecycleExpiration:Delete", "a")]
    created, expired = (datetime.datetime.fromisoformat(event["eventTime"]) for event in events)
    assert (expired - created).total_seconds() >= 2


def test_an_expiry_waits_for_room_in_the_queue(server, s3, box):
    fill(server, box, "abcde")
    server.call("QSET", box, "MAXLEN", 2)
    configure(server, box, "NOTIFICATION", {"QueueConfigurations": [notification(box)]})
    set_rules(s3, box, EXPIRE_ALL)
    wait_until(lambda: len(names(server, box)) == 3, "as many objects expire as the queue takes")
    assert str(server.call("BLOB", "EXPIRE", box, "o")).startswith("MAXLEN")
    events = []
    wait_until(lambda: events.extend(take_events(server, box)) or len(events) == 5, "the others follow")
    assert [key for _, key in summary(events)] == list("abcde") and not names(server, box)


def test_incomplete_uploads_are_aborted(server, s3, box):
    files = set(server.blob_files())
    s3.put_object(Bucket=box, Key="tmp/object")
    s3.create_multipart_upload(Bucket=box, Key="kept")
    upload = s3.create_multipart_upload(Bucket=box, Key="tmp/a")["UploadId"]
    s3.upload_part(Bucket=box, Key="tmp/a", UploadId=upload, PartNumber=1, Body=b"x")
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    set_rules(s3, box, {"Status": "Enabled", "Filter": {"Prefix": "tmp/"}, **abort})
    wait_until(lambda: [one["Key"] for one in s3.list_multipart_uploads(Bucket=box)["Uploads"]] == ["kept"])
    wait_until(lambda: set(server.blob_files()) <= files, "the part is deleted")
    assert names(server, box) == ["tmp/object"]


def test_a_pass_has_bounded_steps_and_skips_other_prefixes(server, box):
    fill(server, box, (f"{prefix}/{number}" for prefix in "abc" for number in range(1200)))
    configure(server, box, "LIFECYCLE", {"Rules": [after(9999, Prefix="b/")]})
    examined = [count for count, _ in run_pass(server, box)]
    assert max(examined) == 1000 and sum(examined) == 1202
    # The rule and the step are one transaction, so no background pass comes between them.
    rules = json.dumps({"Rules": [EXPIRE_ALL]})
    commands = [["MULTI"], ["BLOB", "SETCONFIG", box, "LIFECYCLE", rules], ["BLOB", "EXPIRE", box, "o"], ["EXEC"]]
    with server.connect() as connection:
        assert connection.pipeline(commands)[-1][1][:2] == [100, 100]
    wait_until(lambda: not names(server, box), "the background pass removes the rest")


def test_rules_read_back(server, s3, box):
    assert error_of(s3.get_bucket_lifecycle_configuration, Bucket=box) == "NoSuchLifecycleConfiguration"
    date = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
    rules = [
        {"ID": "a", "Status": "Disabled", "Prefix": "a/", "Expiration": {"Date": date}},
        {"ID": "b", **after(3, Tag={"Key": "a", "Value": "b"})},
        {"ID": "c", **after(3, And={"Prefix": "c", "Tags": [{"Key": "a", "Value": "b"}], "ObjectSizeLessThan": 9})},
        {"ID": "d", **after(3), "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 2}},
    ]
    set_rules(s3, box, *rules)
    assert s3.get_bucket_lifecycle_configuration(Bucket=box)["Rules"] == rules
    configure(server, box, "LIFECYCLE", {"Rules": [rules[0] | {"Expiration": {"Date": "2100-01-01"}}]})
    assert s3.get_bucket_lifecycle_configuration(Bucket=box)["Rules"] == rules[:1]
    s3.delete_bucket_lifecycle(Bucket=box)
    assert server.call("BLOB", "GETCONFIG", box, "LIFECYCLE") is None


def test_invalid_and_unsupported_rules_are_refused(server, s3, box):
    abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
    for rules, code in [
        ([after(0)], "InvalidArgument"),
        ([after(1) | {"Status": "on"}], "MalformedXML"),
        ([after(1) | {"ID": "same"}] * 2, "InvalidArgument"),
        ([{"Status": "Enabled", "Filter": {}}], "InvalidArgument"),
        ([after(1) | {"Expiration": {"Date": "2030-01-01T12:00:00Z"}}], "InvalidArgument"),
        ([after(1) | {"Expiration": {"Days": 1, "Date": "2030-01-01T00:00:00Z"}}], "InvalidArgument"),
        ([after(1, Prefix="a") | {"Prefix": "b"}], "InvalidArgument"),
        ([after(1, And={"ObjectSizeGreaterThan": 5, "ObjectSizeLessThan": 5})], "InvalidArgument"),
        ([after(1, Tag={"Key": "a", "Value": "b"}) | abort], "InvalidArgument"),
        ([after(9) | {"Transitions": [{"Days": 1, "StorageClass": "GLACIER"}]}], "NotImplemented"),
    ]:
        assert error_of(lambda rules=rules: set_rules(s3, box, *rules)) == code, rules
        assert "invalid lifecycle" in str(
            server.call("BLOB", "SETCONFIG", box, "LIFECYCLE", json.dumps({"Rules": rules}))
        )
    assert server.call("BLOB", "EXPIRE", box, "x") == Refused("ERR invalid cursor")
    assert server.call("BLOB", "GETCONFIG", box, "LIFECYCLE") is None


def test_the_author_must_be_allowed_to_delete_what_expires(server, box):
    text = json.dumps({"Rules": [EXPIRE_ALL]})
    for rules, is_allowed in [(f"~{box}/a*", False), (f"~{box}/* -blob|del", False), (f"~{box}/*", True)]:
        assert server.call("ACL", "SETUSER", "ann", "reset", "on", ">secret", "+@blob", *rules.split()) == b"OK"
        with server.connect("ann", "secret") as connection:
            assert (connection.call("BLOB", "SETCONFIG", box, "LIFECYCLE", text) == b"OK") == is_allowed, rules


def test_responses_name_the_midnight_of_the_expiry(start_server):
    s3 = start_server(kind=S3Server).client()
    s3.create_bucket(Bucket="box")
    set_rules(s3, "box", after(9, Prefix="a") | {"ID": "late"}, after(3, Prefix="a") | {"ID": "soon"})
    stored, found = s3.put_object(Bucket="box", Key="a"), s3.head_object(Bucket="box", Key="a")
    assert stored["Expiration"] == found["Expiration"] == s3.get_object(Bucket="box", Key="a")["Expiration"]
    date = email.utils.parsedate_to_datetime(re.fullmatch('expiry-date="(.*)", rule-id="soon"', found["Expiration"])[1])
    assert date.time() == datetime.time() and 3 * DAY <= date - found["LastModified"] <= 4 * DAY
    assert "Expiration" not in s3.put_object(Bucket="box", Key="b")


@pytest.mark.long
def test_a_pass_with_events_finishes_when_the_names_do_not_fit_in_memory(start_server):
    server = start_server("--blob-lifecycle-day 1 --maxmemory 2mb")
    count = 6000
    server.call("BLOB", "CREATE", "box")
    fill(server, "box", (f"{number:0500}" for number in range(count)))
    configure(server, "box", "NOTIFICATION", {"QueueConfigurations": [notification("events")]})
    configure(server, "box", "LIFECYCLE", {"Rules": [EXPIRE_ALL]})
    wait_until(lambda: server.call("BLOB", "STAT", "box")[1] == 0, "all objects expire")
    assert server.call("QLEN", "events") == count


def test_terraform_finds_the_minimum_size_that_it_has_set(s3):
    s3.create_bucket(Bucket="terraform")
    name, default, varying = "TransitionDefaultMinimumObjectSize", "all_storage_classes_128K", "varies_by_storage_class"
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9999}}]}
    for size in ({name: default}, {name: varying}, {}):
        stored = s3.put_bucket_lifecycle_configuration(Bucket="terraform", LifecycleConfiguration=rules, **size)
        read = s3.get_bucket_lifecycle_configuration(Bucket="terraform")
        assert stored[name] == read[name] == size.get(name, default)


@pytest.mark.parametrize(
    ("action", "name"),
    [
        ("<DelMarkerExpiration><Days>1</Days></DelMarkerExpiration>", "DelMarkerExpiration"),
        (
            "<Expiration><Days>1</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>",
            "AllVersions",
        ),
    ],
)
def test_the_refusal_of_a_rule_of_minio_names_its_element(server, s3, action, name):
    s3.create_bucket(Bucket="minio-rules")
    xml = f"<LifecycleConfiguration><Rule><Status>Enabled</Status>{action}</Rule></LifecycleConfiguration>"
    reply = send_signed(server, "PUT", "/minio-rules?lifecycle=", xml.encode())
    assert (reply.status, name.encode() in reply.body) == (400, True), reply.body
