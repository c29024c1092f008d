"""Versioned buckets: what each protocol stores and reads, listings, lifecycle rules, events, quotas and permissions."""

import email.utils
import itertools
import json
import re

import pytest
from botocore.exceptions import ClientError

from tests.harness import Refused, wait_until
from tests.harness.buckets import EXPIRE_ALL, configure, notification, policy, statement, take_events
from tests.harness.features import start_forwarding_cluster, upgrade
from tests.harness.s3_requests import error_of, send, send_form, send_signed
from tests.harness.s3_server import S3Server
from tests.harness.versions import ENABLED, add_user, each_version, history, run_lifecycle

LARGE = bytes(60_000)
numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with S3Server("--requirepass secret", password="secret") as server:
        server.start()
        yield server


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture
def box(s3):
    name = f"box{next(numbers)}"
    s3.create_bucket(Bucket=name)
    s3.put_bucket_versioning(Bucket=name, VersioningConfiguration=ENABLED)
    return name


def put(s3, bucket, body, key="a", **options):
    return s3.put_object(Bucket=bucket, Key=key, Body=body, **options).get("VersionId")


def read(s3, bucket, version=None, key="a"):
    return s3.get_object(Bucket=bucket, Key=key, **({"VersionId": version} if version else {}))["Body"].read()


def test_every_way_to_write_makes_a_version_and_an_aborted_transaction_none(server, s3, box):
    server.call("BLOB", "SET", box, "acl", "public-read-write")
    ids = [put(s3, box, LARGE), server.call("BLOB", "PUT", box, "a", "resp", "WITHVERSION")[1].decode()]
    assert server.http().request("PUT", f"/v1/blobs/{box}/a", b"http").status == 204
    ids.append(server.http().request("HEAD", f"/v1/blobs/{box}/a").headers["larder-version-id"])
    ids.append(send_form(server, f"/{box}", {"key": "a"}).headers["x-amz-version-id"])
    upload = {"Bucket": box, "Key": "a", "UploadId": s3.create_multipart_upload(Bucket=box, Key="a")["UploadId"]}
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"parts")["ETag"]}]}
    ids.append(s3.complete_multipart_upload(**upload, MultipartUpload=parts)["VersionId"])
    assert s3.complete_multipart_upload(**upload, MultipartUpload=parts)["VersionId"] == ids[-1]
    with server.connect() as connection:
        aborted = connection.pipeline(
            [("MULTI",), ("ATOMIC",), ("BLOB", "PUT", box, "a", "x"), ("BLOB", "GET", box, "b"), ("EXEC",)]
        )
    assert isinstance(aborted[-1], Refused)
    assert history(server, box) == ids[::-1]
    assert [read(s3, box, one) for one in ids] == [LARGE, b"resp", b"http", b"form", b"parts"]


def test_the_id_of_a_version_finds_nothing_in_another_installation(start_server):
    original, copy = (start_server(kind=S3Server).client() for _ in range(2))
    ids = []
    for s3, body in ((original, "old"), (copy, "new")):
        s3.create_bucket(Bucket="data")
        s3.put_bucket_versioning(Bucket="data", VersioningConfiguration=ENABLED)
        ids.append(put(s3, "data", body))
    assert read(original, "data", ids[0]) == b"old"
    with pytest.raises(ClientError, match="NoSuchVersion"):
        read(copy, "data", ids[0])


def test_a_delete_marker_hides_an_object_until_it_is_destroyed(server, s3, box):
    first = put(s3, box, "one")
    marker = s3.delete_object(Bucket=box, Key="a")["VersionId"]
    for query, status in (("", 404), (f"?versionId={marker}", 405)):
        reply = send_signed(server, "GET", f"/{box}/a{query}")
        assert (reply.status, reply.headers["x-amz-delete-marker"], reply.headers["x-amz-version-id"]) == (
            status,
            "true",
            marker,
        )
    assert (s3.list_objects_v2(Bucket=box)["KeyCount"], error_of(s3.delete_bucket, Bucket=box)) == (0, "BucketNotEmpty")
    assert (server.call("BLOB", "DEL", box, "a"), history(server, box)) == (0, [marker, first])
    assert s3.delete_object(Bucket=box, Key="a", VersionId=marker)["DeleteMarker"]
    assert read(s3, box) == b"one"
    assert error_of(s3.get_object, Bucket=box, Key="a", VersionId=marker) == "NoSuchVersion"
    assert [server.http().request("DELETE", f"/v1/blobs/{box}/a?version-id={first}").status for _ in range(2)] == [
        204,
        404,
    ]
    assert error_of(s3.delete_bucket, Bucket=box) is None


def test_a_version_is_restored_by_a_copy_onto_its_name(server, s3, box):
    first, second = put(s3, box, LARGE, Tagging="a=1"), put(s3, box, "two")
    copied = s3.copy_object(Bucket=box, Key="a", CopySource={"Bucket": box, "Key": "a", "VersionId": first})
    s3.delete_object(Bucket=box, Key="a", VersionId=first)
    assert (copied["CopySourceVersionId"], read(s3, box)) == (first, LARGE)
    assert (
        server.http().request("PUT", f"/v1/blobs/{box}/a?version-id={second}", larder_copy_from=f"{box}/a").status
        == 204
    )
    assert (
        read(s3, box),
        server.http().request("GET", f"/v1/blobs/{box}/a?version-id={copied['VersionId']}").body,
    ) == (b"two", LARGE)
    s3.delete_object_tagging(Bucket=box, Key="a", VersionId=second)
    assert s3.get_object_tagging(Bucket=box, Key="a", VersionId=copied["VersionId"])["TagSet"] == [
        {"Key": "a", "Value": "1"}
    ]


def test_versions_and_markers_are_listed_in_one_order(server, s3, box):
    for key in ("b", "a", "b"):
        put(s3, box, "x", key)
        s3.delete_object(Bucket=box, Key=key)
    # An invalid header takes the request through the parser twice.
    for headers in ({}, {"If-Modified-Since": "never"}):
        xml = send_signed(server, "GET", f"/{box}?versions", headers=headers).body.decode()
        listed = re.findall(r"<(Version|DeleteMarker)>.*?<Key>(.)<", xml)
        assert listed == [(kind, key) for key in "abb" for kind in ("DeleteMarker", "Version")]


def test_a_listing_continues_after_versions_that_were_destroyed(s3, box):
    for status in ("Enabled", "Suspended", "Enabled"):
        s3.put_bucket_versioning(Bucket=box, VersioningConfiguration={"Status": status})
        for key in "ab":
            put(s3, box, "x", key)
    count = 0
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=box, MaxKeys=1):
        [version] = page["Versions"]
        s3.delete_object(Bucket=box, Key=version["Key"], VersionId=version["VersionId"])
        count += 1
    assert (count, error_of(s3.delete_bucket, Bucket=box)) == (6, None)


def test_rules_keep_the_newest_versions_also_across_steps(server, box):
    with server.connect() as connection:
        connection.pipeline([("BLOB", "PUT", box, key, "x") for key in ("a", "a\0", "kept") for _ in range(400)])
    before = {key: history(server, box, key) for key in ("a", "a\0", "kept")}
    rule = {
        "Status": "Enabled",
        "Filter": {"Prefix": "a"},
        "NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 150},
    }
    configure(server, box, "LIFECYCLE", {"Rules": [rule]})
    assert max(run_lifecycle(server, box)) <= 100
    assert {key: history(server, box, key) for key in before} == {
        "a": before["a"][:151],
        "a\0": before["a\0"][:151],
        "kept": before["kept"],
    }


@pytest.mark.long
def test_rules_add_a_marker_and_later_remove_the_versions_and_the_marker(start_server):
    server = start_server("--blob-lifecycle-day 1", kind=S3Server)
    server.call("BLOB", "CREATE", "box")
    server.call("BLOB", "PUT", "box", "a", LARGE)
    configure(server, "box", "VERSIONING", ENABLED)
    configure(server, "box", "NOTIFICATION", {"QueueConfigurations": [notification("events")]})
    markers = {"Status": "Enabled", "Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": True}}
    configure(server, "box", "LIFECYCLE", {"Rules": [EXPIRE_ALL, markers]})
    run_lifecycle(server, "box")
    marker, _ = history(server, "box")
    old = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    configure(server, "box", "LIFECYCLE", {"Rules": [old, markers]})
    wait_until(lambda: not history(server, "box") and not server.blob_files(), "everything has expired")
    events = [
        (one["eventName"].split(":")[1], one["s3"]["object"].get("versionId")) for one in take_events(server, "events")
    ]
    assert events == [("DeleteMarkerCreated", marker), ("Delete", None), ("Delete", marker)]


def test_events_name_their_version(server, s3, box):
    configure(server, box, "NOTIFICATION", {"QueueConfigurations": [notification(box)]})
    first, marker = put(s3, box, "x"), s3.delete_object(Bucket=box, Key="a")["VersionId"]
    s3.delete_object(Bucket=box, Key="a", VersionId=first)
    events = [(one["eventName"], one["s3"]["object"]["versionId"]) for one in take_events(server, box)]
    assert events == [
        ("ObjectCreated:Put", first),
        ("ObjectRemoved:DeleteMarkerCreated", marker),
        ("ObjectRemoved:Delete", first),
    ]


def test_all_versions_count_toward_a_quota_and_a_full_bucket_accepts_deletions(server, s3, box):
    assert server.call("QUOTA", "SET", "bucket-bytes", box, 10) == b"OK"
    first = put(s3, box, "x" * 6)
    s3.delete_object(Bucket=box, Key="a")
    assert error_of(s3.put_object, Bucket=box, Key="a", Body="x" * 6) == "XMinioAdminBucketQuotaExceeded"
    s3.delete_object(Bucket=box, Key="a", VersionId=first)
    s3.put_bucket_versioning(Bucket=box, VersioningConfiguration={"Status": "Suspended"})
    assert [put(s3, box, "x" * 10) for _ in range(2)] == [None, None]


def test_public_access_reaches_no_earlier_version(server, s3, box):
    first = put(s3, box, "one", ACL="public-read")
    put(s3, box, "two", ACL="public-read")
    s3.put_bucket_acl(Bucket=box, ACL="public-read-write")

    def statuses():
        return [send(server, method, f"/{box}/a?versionId={first}").status for method in ("GET", "DELETE")]

    assert (send(server, "GET", f"/{box}/a").status, statuses()) == (200, [403, 403])
    configure(server, box, "POLICY", policy(statement("Allow", "*", "GetObject DeleteObject", f"{box}/*")))
    assert statuses() == [403, 403]
    allowed = statement("Allow", "*", "GetObjectVersion DeleteObjectVersion", f"{box}/*")
    configure(server, box, "POLICY", policy(allowed, statement("Deny", "*", "GetObject DeleteObject", f"{box}/*")))
    assert statuses() == [403, 403]
    assert "NOPERM" in str(server.call("BLOB", "GET", box, "a", "VERSION", first))
    configure(server, box, "POLICY", policy(allowed))
    assert statuses() == [200, 204]


def test_a_user_without_delversion_cannot_destroy_history(server, s3, box):
    ann, first = add_user(server, f"ann-{box}", f"~{box}/* +@blob -blob|delversion"), put(s3, box, "x")
    old = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    assert error_of(ann.delete_object, Bucket=box, Key="a") is None
    assert error_of(ann.delete_object, Bucket=box, Key="a", VersionId=first) == "AccessDenied"
    assert (
        error_of(ann.put_bucket_lifecycle_configuration, Bucket=box, LifecycleConfiguration={"Rules": [old]})
        == "AccessDenied"
    )
    everything = policy(statement("Allow", "*", "*", f"{box}/*"))
    assert error_of(ann.put_bucket_policy, Bucket=box, Policy=everything) == "AccessDenied"


def test_without_versioning_a_null_version_needs_only_the_earlier_permissions(server, s3):
    s3.create_bucket(Bucket="plain")
    put(s3, "plain", "x")
    bob = add_user(server, "bob", "~plain/* +blob|list +blob|open +blob|del")
    [version] = bob.list_object_versions(Bucket="plain")["Versions"]
    assert "VersionId" not in bob.get_object(Bucket="plain", Key="a", VersionId=version["VersionId"])
    bob.delete_object(Bucket="plain", Key="a", VersionId="null")
    assert server.call("BLOB", "DROP", "plain") == 1


def test_without_versioning_no_command_about_versions_evades_a_rule(server):
    for command in (("CREATE", "old"), ("PUT", "old", "a", "x")):
        server.call("BLOB", *command)
    versions = statement("Allow", "*", "GetObjectVersion DeleteObjectVersion", "old/*")
    configure(server, "old", "POLICY", policy(versions))
    for rules, commands in (
        (
            "~old/* +@all -blob|del -blob|list",
            ["DELVERSION old a null", "BYPASS old a DELVERSION null", "VERSIONS old a"],
        ),
        ("+@blob", ["DELVERSION old a null", "GET old a VERSION null"]),
    ):
        add_user(server, "eve", rules)
        with server.connect("eve", "pw") as eve:
            assert [command for command in commands if "NOPERM" not in str(eve.call("BLOB", *command.split()))] == []


def test_enabling_versioning_needs_the_permissions_of_the_stored_rules(server, s3):
    old = {"Status": "Enabled", "Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    documents = {"LIFECYCLE": json.dumps({"Rules": [old]}), "POLICY": policy(statement("Allow", "*", "*", "later/*"))}
    s3.create_bucket(Bucket="later")
    add_user(server, "dan", "~later/* +@blob -blob|delversion")
    with server.connect("dan", "pw") as dan:
        for kind, document in documents.items():
            assert dan.call("BLOB", "SETCONFIG", "later", kind, document) == b"OK"
            assert "NOPERM" in str(dan.call("BLOB", "SETCONFIG", "later", "VERSIONING", json.dumps(ENABLED)))
            dan.call("BLOB", "DELCONFIG", "later", kind)
        assert dan.call("BLOB", "SETCONFIG", "later", "VERSIONING", json.dumps(ENABLED)) == b"OK"


def test_settings_that_no_bucket_can_have_are_reported_as_off(s3, box):
    for name in ("bucket_encryption", "bucket_replication", "bucket_website", "object_lock_configuration"):
        with pytest.raises(ClientError) as raised:
            getattr(s3, f"get_{name}")(Bucket=box)
        assert raised.value.response["ResponseMetadata"]["HTTPStatusCode"] == 404
    assert "Status" not in s3.get_bucket_accelerate_configuration(Bucket=box)
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=box)
    assert s3.get_bucket_request_payment(Bucket=box)["Payer"] == "BucketOwner"
    assert error_of(s3.get_bucket_encryption, Bucket="missing") == "NoSuchBucket"


@pytest.mark.long
def test_versioning_waits_for_the_upgrade_of_a_cluster(start_cluster):
    [node] = start_forwarding_cluster(start_cluster, size=1).nodes
    node.call("BLOB", "CREATE", "box")
    commands = [
        ("BLOB", "SETCONFIG", "box", "VERSIONING", json.dumps(ENABLED)),
        ("BLOB", "CREATE", "vault", "OBJECTLOCK"),
    ]
    commands.append(
        ("BLOB", "SETCONFIG", "box", "POLICY", policy(statement("Allow", "*", "GetObjectRetention", "box/*")))
    )
    assert all("larder cluster upgrade" in str(node.call(*command)) for command in commands)
    upgrade(node)
    assert [node.call(*command) for command in commands] == [b"OK"] * 3


def test_only_one_deletion_with_if_match_claims_an_object(server, s3, box):
    s3.create_bucket(Bucket=f"{box}-plain")
    for bucket, refusal in ((box, "PreconditionFailed"), (f"{box}-plain", "NoSuchKey")):
        s3.put_object(Bucket=bucket, Key="a")
        assert [error_of(s3.delete_object, Bucket=bucket, Key="a", IfMatch="*") for _ in range(2)] == [None, refusal]
        [error] = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a", "ETag": "*"}]})["Errors"]
        assert error["Code"] == refusal
    assert len(history(server, box)) == 2


def test_the_refusal_to_read_a_delete_marker_has_its_time(server, s3, box):
    put(s3, box, "one")
    marker = s3.delete_object(Bucket=box, Key="a")["VersionId"]
    with server.connect() as client:
        client.pipeline([("BLOB", "PUT", box, "a", "newer")] * 1001)
    [created] = [entry[3] for entry in each_version(server, box) if entry[4] == marker.encode()]
    reply = send_signed(server, "GET", f"/{box}/a?versionId={marker}")
    assert (reply.status, reply.headers["last-modified"]) == (405, email.utils.formatdate(created // 1000, usegmt=True))


def test_a_condition_on_the_etag_of_a_source_replaces_the_one_on_its_time(s3, box):
    etag = s3.put_object(Bucket=box, Key="a")["ETag"]
    copy = {"Bucket": box, "Key": "copy", "CopySource": f"{box}/a"}
    for by_time, by_etag in (
        ({"CopySourceIfUnmodifiedSince": "2000-01-01"}, {"CopySourceIfMatch": etag}),
        ({"CopySourceIfModifiedSince": "2100-01-01"}, {"CopySourceIfNoneMatch": '"other"'}),
    ):
        assert error_of(s3.copy_object, **copy, **by_time) == "PreconditionFailed"
        assert error_of(s3.copy_object, **copy, **by_time, **by_etag) is None
