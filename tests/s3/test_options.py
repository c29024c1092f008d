"""An option is refused only if ignoring it would break a promise to the caller."""

import base64
import hashlib
import zlib

import pytest

from tests.harness.s3_requests import contents, error_of, send, send_form, send_signed
from tests.harness.s3_server import S3Server

A = {"Bucket": "box", "Key": "a"}
UNCHANGED = {"a": b"kept"}
COPY = {"x-amz-copy-source": "box/a"}
DELETE = b"<Delete><Object><Key>a</Key></Object></Delete>"
TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
UNSUPPORTED = [
    ("PUT", "/box/a", {"x-amz-write-offset-bytes": "4"}),
    ("PUT", "/box/a?renameObject", {"x-amz-rename-source": "box/b"}),
    ("PUT", "/box/a?encryption", {}),
    ("PUT", "/box/a?future", {}),
    ("PUT", "/box/a?partNumber=1", {}),
    ("PUT", "/box/a?uploadId=1", {}),
    ("PUT", "/box/a?append=true&position=4", {}),
    ("POST", "/box/a?uploads", {"If-None-Match": "*"}),
    ("POST", "/box/a?uploads", {"x-amz-meta-snowball-auto-extract": "true"}),
    ("PUT", "/box/a", {"x-amz-checksum-sha512": "AAAA"}),
    ("PUT", "/box/a", {"x-amz-checksum-md5": "AAAA"}),
    ("PUT", "/box/a", {"x-amz-sdk-checksum-algorithm": "XXHASH3"}),
    ("PUT", "/box/a", {"x-amz-grant-read": "id=ann"}),
    ("PUT", "/box/a", {"x-amz-server-side-encryption-aws-kms-key-id": "1"}),
    ("PUT", "/box/a", {"x-amz-object-lock-future": "ON"}),
    ("PUT", "/box/a", {"Content-Range": "bytes 4-5/6"}),
    ("PUT", "/box/a", {"If-Unmodified-Since": "Thu, 01 Jan 2015 00:00:00 GMT"}),
    ("PUT", "/box/b", COPY | {"x-amz-metadata-directive": "replace"}),
    ("PUT", "/box/b", COPY | {"x-amz-copy-source-range": "bytes=0-1"}),
    ("PUT", "/box/a?acl", {"x-amz-acl": "private", "x-amz-grant-write-acp": "id=ann"}),
    ("PUT", "/box?abac", {}),
    ("PUT", "/new", {"x-amz-object-ownership": "Nobody"}),
    ("PUT", "/new", {"x-amz-grant-write": "id=ann"}),
    ("POST", "/box/a?uploads", {"x-amz-checksum-algorithm": "SHA512"}),
    ("DELETE", "/box/a", {"If-None-Match": "*"}),
    ("DELETE", "/box/a?annotation", {}),
    ("DELETE", "/box/a?uploadId=1", {"x-amz-if-match-initiated-time": "Thu, 01 Jan 2015 00:00:00 GMT"}),
    ("DELETE", "/box?metadataConfiguration", {}),
    ("GET", "/box?metadataConfiguration", {}),
    ("GET", "/box/a?lambdaArn=a", {}),
    ("GET", "/box/a", {"x-amz-server-side-encryption-customer-algorithm": "AES256"}),
]
IGNORED = [
    ("PUT", "/box/b", {"x-amz-future": "1"}),
    ("PUT", "/box/b?v=1&v=2", {}),
    ("PUT", "/box/b", {"x-amz-metadata-directive": "REPLACE", "x-amz-tagging-directive": "COPY"}),
    ("PUT", "/box/b", {"x-amz-object-lock-legal-hold": "OFF", "x-amz-checksum-mode": "ENABLED"}),
    ("PUT", "/box/b", {"x-amz-acl": "aws-exec-read", "x-amz-server-side-encryption-bucket-key-enabled": "true"}),
    ("PUT", "/box/b", COPY | {"x-amz-checksum-type": "FULL_OBJECT"}),
    ("POST", "/box/b?uploads", COPY | {"x-amz-metadata-directive": "REPLACE"}),
    (
        "GET",
        "/box/a?future&session=1&location=a",
        {"x-amz-checksum-mode": "enabled", "x-amz-acl": "any", "x-amz-meta-a": "b"},
    ),
    ("HEAD", "/box/a", {"x-amz-checksum-mode": "enabled", "x-amz-tagging-directive": "COPY"}),
    ("GET", "/box?allow-unordered=true&bucket=box&key=a", {"x-amz-storage-class": "STANDARD"}),
    ("GET", "/?delimiter=-&format=xml", {}),
    ("PUT", "/box?acl", {"x-amz-acl": "log-delivery-write"}),
    ("DELETE", "/box/b?versionId=", {"x-amz-acl": "private", "x-amz-checksum-algorithm": "CRC32"}),
]


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server)
    server.client().create_bucket(Bucket="box")
    server.client().put_object(**A, Body=b"kept")
    return server


@pytest.fixture
def s3(server):
    return server.client()


def encoded(digest):
    return base64.b64encode(digest).decode()


def crc32(body):
    return encoded(zlib.crc32(body).to_bytes(4))


def test_unsupported_options_are_refused_and_change_nothing(server, s3):
    answers = [(*request, send_signed(server, *request[:2], headers=request[2]).status) for request in UNSUPPORTED]
    assert [answer for answer in answers if answer[-1] != 501] == []
    assert send_form(server, "/box", {"key": "a", "x-amz-write-offset-bytes": "4"}).status == 501
    assert error_of(s3.put_object, **A, ACL="publik") == "InvalidArgument"
    assert contents(s3, "box") == UNCHANGED
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["box"]


def test_other_options_are_ignored(server, s3):
    answers = [(*request, send_signed(server, *request[:2], headers=request[2]).status) for request in IGNORED]
    assert [answer for answer in answers if answer[-1] not in (200, 204)] == []
    assert contents(s3, "box") == UNCHANGED
    upload = s3.create_multipart_upload(**A)["UploadId"]
    repeated = {"x-amz-acl": "private", "x-amz-meta-a": "b", "x-amz-storage-class": "STANDARD"}
    assert send_signed(server, "PUT", f"/box/a?partNumber=1&uploadId={upload}", b"x", repeated).status == 200
    assert send_form(server, "/box", {"key": "b", "x-amz-future": "1"}).status == 204


def test_what_clients_add_by_themselves_is_accepted(server):
    headers = {"x-amz-user-agent": "a", "x-amz-te": "append-md5", "x-amz-api-version": "2006-03-01"}
    assert send_signed(server, "GET", "/box/a?x-id=GetObject", headers=headers).body == b"kept"
    assert send(server, "GET", "/box/a?v=2&1700000000").body == b"kept"
    assert send(server, "GET", "/box/a?encryption").status == 501


def test_xml_bodies_are_verified(server, s3):
    for wrong in ({"Content-MD5": encoded(bytes(16))}, {"x-amz-checksum-crc32": crc32(b"other")}):
        for method, path, body in (("POST", "/box?delete", DELETE), ("PUT", "/box/a?tagging", TAGS)):
            assert b"BadDigest" in send_signed(server, method, path, body, wrong).body
    unknown = DELETE.replace(b"</Object>", b"</Object><Future>1</Future>")
    assert send_signed(server, "POST", "/box?delete", unknown).status == 501
    tagged = {"Tags": [{"Key": "a", "Value": "b"}]}
    assert error_of(s3.create_bucket, Bucket="box", CreateBucketConfiguration=tagged) == "BucketAlreadyOwnedByYou"
    s3.create_bucket(Bucket="new", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"} | tagged)
    assert s3.get_bucket_tagging(Bucket="new")["TagSet"] == tagged["Tags"]
    assert send_signed(server, "POST", "/box?delete", DELETE.replace(b">a<", b">a<![CDATA[b]]><")).status == 501
    assert contents(s3, "box") == UNCHANGED


def test_no_checksum_goes_unverified(server, s3):
    two = {"x-amz-checksum-crc32": crc32(b"x"), "x-amz-checksum-sha1": encoded(bytes(20))}
    assert send_signed(server, "PUT", "/box/a", b"x", two).status == 400
    assert send_form(server, "/box", two | {"key": "a", "x-amz-checksum-crc32": crc32(b"form")}).status == 400
    assert send_signed(server, "PUT", "/box/a", b"x", {"x-amz-trailer": "x-amz-checksum-crc32"}).status == 400
    chunked = {"x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER", "x-amz-decoded-content-length": "1"}
    assert send(server, "PUT", "/box/a", b"1\r\nx\r\n0\r\n\r\n", chunked).status == 400
    assert contents(s3, "box") == UNCHANGED


@pytest.mark.parametrize("size", [3, 200_000])
def test_a_copy_obeys_its_options(s3, size):
    body = b"x" * size
    s3.put_object(Bucket="box", Key="source", Body=body, Metadata={"a": "b"})
    copy = {**A, "CopySource": "box/source"}
    assert error_of(s3.copy_object, **copy, IfNoneMatch="*") == "PreconditionFailed"
    assert error_of(s3.copy_object, **copy, IfMatch='"00"') == "PreconditionFailed"
    assert error_of(s3.copy_object, **copy | {"Key": "absent"}, IfMatch='"00"') == "NoSuchKey"
    assert error_of(s3.copy_object, **copy, ExpectedSourceBucketOwner="ann") == "AccessDenied"
    assert contents(s3, "box")["a"] == b"kept"
    s3.copy_object(**copy, IfMatch=s3.head_object(**A)["ETag"], ChecksumAlgorithm="SHA256", StorageClass="GLACIER")
    found = s3.head_object(**A, ChecksumMode="ENABLED")
    assert found["ChecksumSHA256"] == encoded(hashlib.sha256(body).digest())
    assert (found["StorageClass"], found["Metadata"]) == ("GLACIER", {"a": "b"})


def test_completing_an_upload_verifies_what_the_client_states(s3):
    upload = {**A, "UploadId": s3.create_multipart_upload(**A)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"new", ChecksumAlgorithm="CRC32")["ETag"]
    part = {"PartNumber": 1, "ETag": etag}
    done = {**upload, "MultipartUpload": {"Parts": [part]}}
    for stated, error in [
        ({"MpuObjectSize": 4}, "InvalidRequest"),
        ({"ChecksumCRC32": crc32(b"other")}, "BadDigest"),
        ({"ChecksumSHA1": encoded(bytes(20))}, "InvalidRequest"),
        ({"MultipartUpload": {"Parts": [part | {"ChecksumSHA512": "AAAA"}]}}, "MalformedXML"),
    ]:
        assert error_of(s3.complete_multipart_upload, **done | stated) == error, stated
    assert contents(s3, "box") == UNCHANGED
    s3.complete_multipart_upload(**done, MpuObjectSize=3, ChecksumCRC32=crc32(b"new"))
    assert contents(s3, "box") == {"a": b"new"}


def test_all_parts_get_the_checksum_of_their_upload(s3):
    upload = {**A, "UploadId": s3.create_multipart_upload(**A, ChecksumAlgorithm="SHA256")["UploadId"]}
    assert error_of(s3.upload_part, **upload, PartNumber=1, ChecksumAlgorithm="SHA1") == "InvalidRequest"
    copied = s3.upload_part_copy(**upload, PartNumber=1, CopySource="box/a")["CopyPartResult"]
    assert copied["ChecksumSHA256"] == encoded(hashlib.sha256(b"kept").digest())
    done = {**upload, "MultipartUpload": {"Parts": [{"PartNumber": 1, "ETag": copied["ETag"]}]}}
    assert error_of(s3.complete_multipart_upload, **done, ChecksumType="FULL_OBJECT") == "InvalidRequest"
    assert s3.complete_multipart_upload(**done)["ChecksumSHA256"].endswith("-1")


def test_no_operation_ignores_a_version(s3):
    for call, arguments in [
        (s3.get_object_acl, {}),
        (s3.put_object_acl, {"ACL": "public-read"}),
        (s3.get_object_tagging, {}),
        (s3.put_object_tagging, {"Tagging": {"TagSet": []}}),
        (s3.delete_object_tagging, {}),
    ]:
        assert error_of(call, **A, **arguments, VersionId="old") == "NoSuchVersion"
        assert error_of(call, **A, **arguments, VersionId="null") is None


def test_an_acl_is_taken_whole_or_not_at_all(s3):
    policy = {"Owner": {"ID": "default"}, "Grants": []}
    assert error_of(s3.put_object_acl, **A, ACL="public-read", AccessControlPolicy=policy) == "UnexpectedContent"
    assert error_of(s3.put_object_acl, **A, AccessControlPolicy=policy | {"Owner": {"ID": "ann"}}) == "AccessDenied"
    current = s3.get_object_acl(**A)
    s3.put_object_acl(**A, AccessControlPolicy={name: current[name] for name in policy})


def test_reads_obey_their_options(server, s3):
    found = s3.head_object(**A, ResponseContentType="text/csv")
    assert found["ContentType"] == "text/csv"
    for known, expected in ((found["ETag"], b"ke"), ('"00"', b"kept")):
        assert send(server, "GET", "/box/a", headers={"Range": "bytes=0-1", "If-Range": known}).body == expected
    assert error_of(s3.get_object, **A, PartNumber=1, Range="bytes=0-1") == "InvalidRequest"
    assert [len(s3.list_buckets(BucketRegion=region)["Buckets"]) for region in ("us-east-1", "eu-west-1")] == [1, 0]
