"""MinIO's header `x-minio-force-delete`."""

import datetime

import pytest

from tests.harness.buckets import policy, statement
from tests.harness.s3_requests import error_of, send, send_signed
from tests.harness.s3_server import RootKeyServer
from tests.harness.versions import ENABLED, add_user, each_version, history

FORCE = {"x-minio-force-delete": "true"}
PURGED = ["dir", "dir/", "dir/a", "dir/b/c"]
KEPT = ["di", "dir.txt", "dir2/a", "other"]


@pytest.fixture
def server(start_server):
    return start_server(kind=RootKeyServer)


def fill(server, *, is_versioned, **options):
    s3 = server.client()
    s3.create_bucket(Bucket="box", **options)
    if is_versioned:
        s3.put_bucket_versioning(Bucket="box", VersioningConfiguration=ENABLED)
    with server.connect() as client:
        client.pipeline([("BLOB", "PUT", "box", name, "x") for name in (PURGED + KEPT) * 2])
    return s3


def names(server):
    return sorted({entry[0].decode() for entry in each_version(server, "box")})


def forcing(s3):
    s3.meta.events.register(
        "before-sign.s3", lambda request, **_: request.headers.add_header(*next(iter(FORCE.items())))
    )
    return s3


@pytest.mark.parametrize("is_versioned", [False, True])
def test_a_name_is_destroyed_with_its_folder_and_a_bucket_with_everything(server, is_versioned):
    s3 = fill(server, is_versioned=is_versioned)
    s3.delete_object(Bucket="box", Key="dir/a")
    with server.connect() as client:
        client.pipeline(
            [("BLOB", "PUT", "box", name, "x") for number in range(1100) for name in ("dir", f"dir/{number}")]
        )
        client.call("BLOB", "PUT", "box", b"dir/\xff", "x")
    assert send(server, "DELETE", "/box/dir", headers=FORCE).status == 403
    assert send_signed(server, "DELETE", "/box/dir", headers={"x-minio-force-delete": "perhaps"}).status == 400
    assert send_signed(server, "DELETE", "/box/dir", headers=FORCE).status == 204
    assert names(server) == KEPT
    assert send_signed(server, "DELETE", "/box", headers={"x-minio-force-delete": "false"}).status == 409
    assert send_signed(server, "DELETE", "/box", headers=FORCE).status == 204
    assert server.call("BLOB", "BUCKETS") == []


def test_permissions_and_locks_apply_to_each_version(server):
    s3 = fill(server, is_versioned=True, ObjectLockEnabledForBucket=True)
    marker = forcing(add_user(server, "marker", "+@blob -blob|delversion ~*"))
    assert error_of(marker.delete_object, Bucket="box", Key="dir") == "AccessDenied"
    assert error_of(marker.delete_bucket, Bucket="box") == "AccessDenied"
    assert names(server) == sorted(PURGED + KEPT)
    blind = forcing(add_user(server, "blind", "+@blob -blob|list -blob|versions ~*"))
    assert error_of(blind.delete_object, Bucket="box", Key="dir") == "AccessDenied"
    protection = policy(statement("Deny", "*", "ForceDeleteBucket", "box"))
    assert server.call("USERPOLICY", "SET", "careful", protection) == b"OK"
    careful = forcing(add_user(server, "careful", "s3-user s3-policy=readwrite s3-policy=careful"))
    assert error_of(careful.delete_bucket, Bucket="box") == "AccessDenied"
    assert names(server) == sorted(PURGED + KEPT)
    assert error_of(blind.delete_object, Bucket="box", Key="other") is None

    until = datetime.datetime(2100, 1, 1, tzinfo=datetime.UTC)
    s3.put_object_retention(Bucket="box", Key="dir/a", Retention={"Mode": "GOVERNANCE", "RetainUntilDate": until})
    s3.put_object(Bucket="box", Key="dir/a", Body=b"latest")
    assert [send_signed(server, "DELETE", path, headers=FORCE).status for path in ("/box/dir", "/box")] == [403, 403]
    assert s3.get_object(Bucket="box", Key="dir/a")["Body"].read() == b"latest"
    assert len(history(server, "box", "dir/a")) >= 2


def test_a_version_id_limits_the_request_to_that_version(server):
    s3 = fill(server, is_versioned=True)
    version = s3.head_object(Bucket="box", Key="dir")["VersionId"]
    assert send_signed(server, "DELETE", f"/box/dir?versionId={version}", headers=FORCE).status == 204
    assert names(server) == sorted(PURGED + KEPT)
    assert s3.head_object(Bucket="box", Key="dir")["VersionId"] != version
