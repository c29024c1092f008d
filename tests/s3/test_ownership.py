"""Owning a bucket, or a public ACL, never replaces the permission to run a command."""

import pytest

from tests.harness.s3_requests import contents, error_of, send, send_form
from tests.harness.s3_server import S3Server


@pytest.fixture
def server(start_server):
    return start_server(kind=S3Server, password="password")


def set_rules(server, rules):
    assert server.call("ACL", "SETUSER", "ann", "resetkeys", "-@all", "on", *rules.split()) == b"OK"


def client_with(server, rules):
    set_rules(server, rules)
    return server.client(*(part.decode() for part in server.call("ACCESSKEY", "ADD", "ann")))


def operations(s3, upload):
    """Calls that read and calls that write, each with its arguments other than the bucket."""
    key, tags = {"Key": "a"}, {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}
    upload = {**key, "UploadId": upload}
    cors = {"CORSRules": [{"AllowedOrigins": ["*"], "AllowedMethods": ["GET"]}]}
    reads = [
        (s3.get_object, key),
        (s3.get_object_acl, key),
        (s3.get_object_tagging, key),
        (s3.get_bucket_acl, {}),
        (s3.list_objects_v2, {}),
        (s3.list_multipart_uploads, {}),
        (s3.list_parts, upload),
    ]
    writes = [
        (s3.put_object, key),
        (s3.copy_object, {"Key": "b", "CopySource": "box/a"}),
        (s3.delete_object, key),
        (s3.delete_object, {"Key": "absent", "IfMatchSize": 1}),
        (s3.put_object_acl, {**key, "ACL": "public-read"}),
        (s3.put_object_tagging, key | tags),
        (s3.delete_object_tagging, key),
        (s3.create_multipart_upload, key),
        (s3.upload_part, {**upload, "PartNumber": 1}),
        (s3.upload_part_copy, {**upload, "PartNumber": 1, "CopySource": "box/a"}),
        (s3.complete_multipart_upload, {**upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": "00"}]}}),
        (s3.abort_multipart_upload, upload),
        (s3.put_bucket_acl, {"ACL": "public-read"}),
        (s3.put_bucket_cors, {"CORSConfiguration": cors}),
        (s3.put_bucket_tagging, tags),
        (s3.delete_bucket_cors, {}),
        (s3.delete_bucket, {}),
    ]
    return reads, writes


def test_creating_a_bucket_needs_the_command_and_a_matching_pattern(server):
    for rules in ("+@read", "+@read ~*", "+@all -blob|create", "+@all ~other/*", "+@all %R~*"):
        assert error_of(client_with(server, rules).create_bucket, Bucket="box") == "AccessDenied", rules
    assert error_of(client_with(server, "+@write ~box/*").create_bucket, Bucket="box") is None


@pytest.mark.parametrize(
    ("rules", "acl", "read_error"),
    [
        ("+@blob -@write", "private", None),
        ("+@blob -@write", "public-read-write", None),
        ("+@read ~box/*", "private", None),
        ("+@read ~other/*", "private", None),
        ("+blob|buckets", "private", "AccessDenied"),
        ("+ping", "authenticated-read", "AccessDenied"),
    ],
)
def test_an_owner_is_bound_by_its_rules(server, rules, acl, read_error):
    s3 = client_with(server, "+@blob")
    s3.create_bucket(Bucket="box", ACL=acl)
    s3.put_object(Bucket="box", Key="a", Body=b"kept", ACL=acl)
    reads, writes = operations(s3, s3.create_multipart_upload(Bucket="box", Key="a")["UploadId"])
    set_rules(server, rules)
    for calls, expected in ((reads, read_error), (writes, "AccessDenied")):
        for call, arguments in calls:
            assert error_of(call, Bucket="box", **arguments) == expected, call.__name__
    assert s3.delete_objects(Bucket="box", Delete={"Objects": [{"Key": "a"}]})["Errors"][0]["Code"] == "AccessDenied"
    assert contents(server.client(), "box") == {"a": b"kept"}


def test_an_owner_needs_no_key_pattern(server):
    s3 = client_with(server, "+@blob")
    s3.create_bucket(Bucket="box")
    server.client().create_bucket(Bucket="foreign")
    set_rules(server, "~cache:* +@read +@write")
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="a", Body=b"x")
    assert contents(s3, "box") == {"a": b"x"}
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["box"]
    for bucket in ("new", "foreign"):
        assert error_of(s3.create_bucket, Bucket=bucket) == "AccessDenied"
    assert error_of(s3.put_object, Bucket="foreign", Key="a") == "AccessDenied"


def test_a_new_user_does_not_inherit_the_buckets_of_a_deleted_one(server):
    client_with(server, "+@blob").create_bucket(Bucket="old")
    assert server.call("ACL", "DELUSER", "ann") == 1
    server.restart()
    s3 = client_with(server, "+@blob")
    s3.create_bucket(Bucket="new")
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["new"]
    assert error_of(s3.put_object, Bucket="old", Key="a") == "AccessDenied"
    assert error_of(s3.create_bucket, Bucket="old") == "BucketAlreadyExists"
    assert server.call("BLOB", "SET", "old", "owner", "ann") == b"OK"
    assert error_of(s3.put_object, Bucket="old", Key="a") is None


@pytest.mark.parametrize("ownership", ["BucketOwnerPreferred", "ObjectWriter"])
def test_object_ownership_that_keeps_acls(server, ownership):
    server.client().create_bucket(Bucket="box", ObjectOwnership=ownership)
    server.client().put_object(Bucket="box", Key="a", ACL="public-read")
    assert send(server, "GET", "/box/a").status == 200


def test_bucket_owner_enforced_disables_acls(server):
    s3, enforced, public = server.client(), {"ObjectOwnership": "BucketOwnerEnforced"}, {"ACL": "public-read"}
    assert error_of(s3.create_bucket, Bucket="box", **enforced, **public) == "InvalidBucketAclWithObjectOwnership"
    s3.create_bucket(Bucket="box", **enforced)
    s3.put_object(Bucket="box", Key="a", ACL="bucket-owner-full-control")
    everybody = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}
    for call, arguments in [
        (s3.put_object, {"Key": "b", **public}),
        (s3.copy_object, {"Key": "b", "CopySource": "box/a", **public}),
        (s3.create_multipart_upload, {"Key": "b", **public}),
        (s3.put_object_acl, {"Key": "a", **public}),
        (s3.put_bucket_acl, {"AccessControlPolicy": {"Grants": [{"Grantee": everybody, "Permission": "READ"}]}}),
    ]:
        assert error_of(call, Bucket="box", **arguments) == "AccessControlListNotSupported", call.__name__
    form = s3.generate_presigned_post("box", "b", {"acl": "public-read"}, [{"acl": "public-read"}])
    assert b"AccessControlListNotSupported" in send_form(server, form["url"], form["fields"]).body
    assert server.call("BLOB", "SET", "box", "acl", "public-read") == b"OK"
    server.call("BLOB", "FIELD", "box", "a", ":acl", "public-read")
    assert [send(server, "GET", path).status for path in ("/box", "/box/a")] == [403, 403]
    assert server.call("BLOB", "SET", "box", "ownership", "") == b"OK"
    assert [send(server, "GET", path).status for path in ("/box", "/box/a")] == [200, 200]


def test_a_write_only_user_can_upload_in_parts(server):
    server.client().create_bucket(Bucket="box")
    s3, where = client_with(server, "+@write %W~box/*"), {"Bucket": "box", "Key": "a"}
    where["UploadId"] = s3.create_multipart_upload(**where)["UploadId"]
    etag = s3.upload_part(**where, PartNumber=1, Body=b"x")["ETag"]
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})
    assert contents(server.client(), "box") == {"a": b"x"}


def test_an_unsigned_request_is_not_authenticated(start_server):
    server = start_server(kind=S3Server)
    server.client().create_bucket(Bucket="box")
    for acl in ("public-read", "authenticated-read"):
        server.client().put_object(Bucket="box", Key=acl, ACL=acl)
    assert server.call("ACL", "SETUSER", "default", "resetkeys", "-@all") == b"OK"
    assert [send(server, "GET", f"/box/{acl}").status for acl in ("public-read", "authenticated-read")] == [200, 403]
