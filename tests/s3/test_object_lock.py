"""Object lock: no request of any protocol destroys a locked version, and only those with a permission change a lock."""

import datetime
import io
import itertools
import json
import tarfile

import pytest

from tests.harness import Refused, wait_until
from tests.harness.buckets import EXPIRE_ALL, configure, policy, statement
from tests.harness.s3_requests import error_of, send, send_form
from tests.harness.s3_server import RootKeyServer
from tests.harness.versions import ENABLED, add_user, history, run_lifecycle

BODY = bytes(range(256)) * 240
FAR = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
FAR_MS = int(FAR.timestamp()) * 1000
DAY = datetime.timedelta(days=1)
LOCKS = {
    "compliance": ("RETAIN", "COMPLIANCE", FAR_MS),
    "governance": ("RETAIN", "GOVERNANCE", FAR_MS),
    "hold": ("HOLD", "ON"),
}
numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with RootKeyServer("--blob-lifecycle-day 1") as server:
        server.start()
        yield server


@pytest.fixture(scope="module")
def root(server):
    return server.client()


@pytest.fixture(scope="module")
def owner(server):
    return add_user(server, "owner", "+@blob")


@pytest.fixture
def box(owner):
    name = f"box{next(numbers)}"
    owner.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    return name


def retention(mode, until=FAR):
    return {"Retention": {"Mode": mode, "RetainUntilDate": until}}


def archive():
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("a"))
    return data.getvalue()


def attack_over_s3(s3, box, bypasses):
    version, flag = {"Bucket": box, "Key": "a", "VersionId": "null"}, {"BypassGovernanceRetention": bypasses}
    assert error_of(s3.delete_object, **version, **flag) == "AccessDenied"
    [error] = s3.delete_objects(Bucket=box, Delete={"Objects": [{"Key": "a", "VersionId": "null"}]}, **flag)["Errors"]
    assert error["Code"] == "AccessDenied"
    assert (
        error_of(s3.put_bucket_versioning, Bucket=box, VersioningConfiguration={"Status": "Suspended"})
        == "InvalidBucketState"
    )
    s3.put_object(Bucket=box, Key="a", Body=b"other")
    s3.copy_object(Bucket=box, Key="a", CopySource=f"{box}/a", MetadataDirective="REPLACE")
    s3.put_object(Bucket=box, Key="tar", Body=archive(), Metadata={"snowball-auto-extract": "true"})
    upload = {"Bucket": box, "Key": "a", "UploadId": s3.create_multipart_upload(Bucket=box, Key="a")["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.delete_object(Bucket=box, Key="a")
    assert error_of(s3.delete_bucket, Bucket=box) == "BucketNotEmpty"


@pytest.mark.parametrize("lock", LOCKS)
def test_nothing_destroys_a_locked_version(server, root, owner, lock):
    """The version is `null`, because a write in a suspended bucket would replace that one."""
    box = f"locked-{lock}"
    owner.create_bucket(Bucket=box, ACL="public-read-write")
    owner.put_object(Bucket=box, Key="a", Body=BODY, Metadata={"kept": "yes"})
    owner.put_bucket_versioning(Bucket=box, VersioningConfiguration=ENABLED)
    owner.put_object_lock_configuration(Bucket=box, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
    assert server.call("BLOB", LOCKS[lock][0], box, "a", *LOCKS[lock][1:]) == b"OK"
    assert "LOCKED" in str(server.call("BLOB", "FIELD", box, "a", "kept", "no"))
    attack_over_s3(owner, box, bypasses=True)
    attack_over_s3(root, box, bypasses=lock != "governance")
    assert [
        send_form(server, f"/{box}", {"key": "a"}).status,
        send(server, "DELETE", f"/{box}/a?versionId=null").status,
    ] == [204, 403]
    assert server.http().request("DELETE", f"/v1/blobs/{box}/a?version-id=null").status == 403
    refused = [
        ("BLOB", "DELVERSION", box, "a", "null"),
        ("EVAL", "return redis.call('BLOB', 'DELVERSION', KEYS[1], 'a', 'null')", 1, box),
        ("BLOB", "SETCONFIG", box, "VERSIONING", '{"Status":"Suspended"}'),
        *(("BLOB", "DELCONFIG", box, kind) for kind in ("VERSIONING", "OBJECTLOCK")),
        ("BLOB", "FIELD", box, "a", "kept", "no", "VERSION", "null"),
        ("BLOB", "DROP", box),
        *([] if lock == "governance" else [("BLOB", "BYPASS", box, "a", "DELVERSION", "null")]),
    ]
    assert [command for command in refused if not isinstance(server.call(*command), Refused)] == []
    for command in (
        ("BLOB", "SET", box, "Versioning", "", "ObjectLock", ""),
        ("BLOB", "PUT", box, "a", "x"),
        ("FLUSHALL",),
    ):
        assert not isinstance(server.call(*command), Refused)
    rule = EXPIRE_ALL | {"NoncurrentVersionExpiration": {"NoncurrentDays": 1}}
    configure(server, box, "LIFECYCLE", {"Rules": [rule]})
    wait_until(
        lambda: run_lifecycle(server, box) and len(history(server, box)) == 2,
        "only a marker and the locked version remain",
    )
    found = owner.get_object(Bucket=box, Key="a", VersionId="null")
    assert (found["Body"].read(), found["Metadata"]) == (BODY, {"kept": "yes"})


def test_a_retention_is_only_extended_unless_governance_is_bypassed(root, owner, box):
    version = {"Bucket": box, "Key": "a", "VersionId": owner.put_object(Bucket=box, Key="a")["VersionId"]}
    bypass = version | {"BypassGovernanceRetention": True}
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        for until in (FAR - DAY, FAR):
            owner.put_object_retention(**version, **retention(mode, until))
        other = {"GOVERNANCE": "COMPLIANCE", "COMPLIANCE": "GOVERNANCE"}[mode]
        for change in (retention(mode, FAR - DAY), retention(other), {"Retention": {}}):
            assert error_of(owner.put_object_retention, **bypass, **change) == "AccessDenied"
            assert error_of(root.put_object_retention, **version, **change) == "AccessDenied"
        assert error_of(root.put_object_retention, **bypass, Retention={}) == (
            None if mode == "GOVERNANCE" else "AccessDenied"
        )
    assert owner.get_object_retention(**version)["Retention"] == retention("COMPLIANCE")["Retention"]


def test_a_bypass_also_needs_the_permission_of_its_command(server, owner, box):
    last_day = datetime.datetime(9999, 12, 31, tzinfo=datetime.UTC)
    stored = owner.put_object(Bucket=box, Key="a", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=last_day)
    request = {"Bucket": box, "Key": "a", "VersionId": stored["VersionId"], "BypassGovernanceRetention": True}
    eve = add_user(server, "eve", "~* +@all -blob|delversion -blob|retain")
    assert [error_of(eve.delete_object, **request), error_of(eve.put_object_retention, **request, Retention={})] == [
        "AccessDenied"
    ] * 2
    with server.connect("eve", "pw") as connection:
        assert "NOPERM" in str(connection.call("BLOB", "BYPASS", box, "a", "RETAIN", "NONE"))
    assert error_of(add_user(server, "eve", "~* +@all").delete_object, **request) is None


def test_a_version_can_be_destroyed_when_its_lock_has_ended(server, owner, box):
    until = int(server.call("TIME")[0]) * 1000 + 2000
    _, version = server.call("BLOB", "PUT", box, "a", "x", "RETAIN", "COMPLIANCE", until, "HOLD", "ON", "WITHVERSION")
    owner.put_object_legal_hold(Bucket=box, Key="a", LegalHold={"Status": "OFF"})
    wait_until(lambda: server.call("BLOB", "DELVERSION", box, "a", version) == b"blob", "the retention ends")
    assert until <= int(server.call("TIME")[0]) * 1000


def test_every_protocol_gets_the_default_retention_and_a_copy_no_other_lock(server, owner, box):
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": FAR, "ObjectLockLegalHoldStatus": "ON"}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}}
    owner.put_object_lock_configuration(Bucket=box, ObjectLockConfiguration=configuration)
    assert json.loads(server.call("BLOB", "GETCONFIG", box, "OBJECTLOCK")) == configuration
    upload = {
        "Bucket": box,
        "Key": "own",
        "UploadId": owner.create_multipart_upload(Bucket=box, Key="own", **lock)["UploadId"],
    }
    part = {"PartNumber": 1, "ETag": owner.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    owner.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    assert lock.items() <= owner.head_object(Bucket=box, Key="own").items()
    owner.copy_object(Bucket=box, Key="copy", CopySource=f"{box}/own")
    server.call("BLOB", "PUT", box, "resp", "x")
    server.http().request("PUT", f"/v1/blobs/{box}/http", BODY)
    for key in ("copy", "resp", "http"):
        head = owner.head_object(Bucket=box, Key=key)
        assert (head["ObjectLockMode"], (head["ObjectLockRetainUntilDate"] - head["LastModified"]).days) == (
            "GOVERNANCE",
            2,
        )
        assert "ObjectLockLegalHoldStatus" not in head


def test_locking_with_an_upload_needs_the_permission_to_lock(server, owner, box):
    ann = add_user(server, "ann", f"~{box}/* +@blob -blob|retain")
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": FAR}
    for call in (ann.put_object, ann.create_multipart_upload):
        assert error_of(call, Bucket=box, Key="a", **lock) == "AccessDenied"
    with server.connect("ann", "pw") as connection:
        assert "NOPERM" in str(connection.call("BLOB", "PUT", box, "a", "x", *LOCKS["compliance"]))
        assert isinstance(connection.call("BLOB", "PUT", box, "a", "x", *LOCKS["hold"]), bytes)

    def anonymous_status():
        return send(server, "PUT", f"/{box}/b", b"x", {"x-amz-object-lock-legal-hold": "ON"}).status

    owner.put_bucket_acl(Bucket=box, ACL="public-read-write")
    assert anonymous_status() == 403
    for actions, status in (("*", 403), ("PutObject*", 403), ("PutObject PutObjectLegalHold", 200)):
        configure(server, box, "POLICY", policy(statement("Allow", "*", actions, f"{box}/*")))
        assert anonymous_status() == status, actions


def test_a_lock_needs_a_bucket_with_object_lock_and_a_future_date(owner, box):
    owner.create_bucket(Bucket="plain")
    assert error_of(owner.put_object, Bucket="plain", Key="a", ObjectLockLegalHoldStatus="ON") == "InvalidRequest"
    assert error_of(owner.create_bucket, Bucket="plain", ObjectLockEnabledForBucket=True) == "BucketAlreadyOwnedByYou"
    for lock in ({}, {"ObjectLockRetainUntilDate": FAR.replace(year=2001)}):
        assert error_of(owner.put_object, Bucket=box, Key="a", ObjectLockMode="GOVERNANCE", **lock) == "InvalidArgument"
    assert owner.list_object_versions(Bucket="plain").get("Versions", []) == []
