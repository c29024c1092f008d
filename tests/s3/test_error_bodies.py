"""The elements of error responses, from which clients take more than the code."""

import base64
import hashlib
from datetime import UTC, datetime
from xml.etree import ElementTree

import pytest
from botocore.exceptions import ClientError

from tests.harness.s3_requests import presign, send, send_signed
from tests.harness.s3_server import KEY, S3Server

OBJECT = "/box/ten"
LONG_AGO = "Mon, 01 Jan 2001 00:00:00 GMT"


@pytest.fixture(scope="module")
def node():
    with S3Server(password="secret") as node:
        node.start()
        client = node.client()
        client.create_bucket(Bucket="box")
        client.put_object(Bucket="box", Key="ten", Body=b"0123456789")
        client.put_object(Bucket="box", Key="empty", Body=b"")
        yield node


def elements_of(reply):
    """Returns the elements of an error, after checking those that every error has."""
    assert reply.headers["content-type"] == "application/xml"
    root = ElementTree.fromstring(reply.body)
    elements = {element.tag: element.text for element in root}
    assert (root.tag, len(root)) == ("Error", len(elements))
    assert elements.pop("RequestId") == reply.headers["x-amz-request-id"]
    assert elements.pop("Message") and elements["Resource"].startswith("/")
    return elements


def assert_error(reply, code, **expected):
    elements = elements_of(reply)
    assert {name: elements.get(name) for name in ("Code", *expected)} == {"Code": code, **expected}


@pytest.mark.parametrize(
    ("key", "wanted", "size"),
    [("ten", "bytes=10-", 10), ("ten", "bytes=11-20", 10), ("ten", "bytes=-0", 10), ("empty", "bytes=-1", 0)],
)
def test_an_invalid_range_tells_the_size_of_the_object(node, key, wanted, size):
    with pytest.raises(ClientError) as raised:
        node.client().get_object(Bucket="box", Key=key, Range=wanted)
    error = raised.value.response["Error"]
    assert (error["Code"], error["ActualObjectSize"], error["RangeRequested"]) == ("InvalidRange", str(size), wanted)
    for method in ("GET", "HEAD"):
        reply = send_signed(node, method, f"/box/{key}", headers={"Range": wanted})
        assert (reply.status, reply.headers["content-range"]) == (416, f"bytes */{size}")


def test_the_size_is_not_revealed_without_the_permission_to_read(node):
    reply = send(node, "GET", OBJECT, headers={"Range": "bytes=10-"})
    assert elements_of(reply) == {"Code": "AccessDenied", "BucketName": "box", "Key": "ten", "Resource": OBJECT}
    assert "content-range" not in reply.headers


@pytest.mark.parametrize(
    ("method", "path", "headers", "code", "expected"),
    [
        ("GET", "/box/a/b%20c", {}, "NoSuchKey", {"BucketName": "box", "Key": "a/b c", "Resource": "/box/a/b c"}),
        ("GET", "/box/%3C%26%0D%01", {}, "NoSuchKey", {"Key": "<&\r\ufffd"}),
        ("GET", "/absent", {}, "NoSuchBucket", {"BucketName": "absent", "Key": None, "Resource": "/absent"}),
        ("DELETE", "/box", {}, "BucketNotEmpty", {"BucketName": "box"}),
        ("PUT", "/B_", {}, "InvalidBucketName", {"BucketName": "B_"}),
        ("GET", "/B_?events=s3%3AObjectCreated%3A%2A", {}, "InvalidBucketName", {"BucketName": "B_"}),
        ("PUT", "/box/" + "k" * 1025, {}, "KeyTooLongError", {"Size": "1025", "MaxSizeAllowed": "1024"}),
        ("GET", "/box?policy", {}, "NoSuchBucketPolicy", {"BucketName": "box"}),
        ("GET", "/box?max-keys=x", {}, "InvalidArgument", {}),
        ("PUT", "/box?tagging", {}, "MalformedXML", {}),
        ("PATCH", "/", {}, "NotImplemented", {"BucketName": None, "Resource": "/"}),
        ("GET", f"{OBJECT}?versionId=v1", {}, "NoSuchVersion", {"VersionId": "v1"}),
        ("GET", f"{OBJECT}?uploadId=u1", {}, "NoSuchUpload", {"UploadId": "u1"}),
        ("GET", OBJECT, {"If-Match": '"a"'}, "PreconditionFailed", {"Condition": "If-Match"}),
        ("GET", OBJECT, {"If-Unmodified-Since": LONG_AGO}, "PreconditionFailed", {"Condition": "If-Unmodified-Since"}),
        # `s3s` gets a request with this date twice.
        ("GET", OBJECT, {"Range": "bytes=10-", "If-Modified-Since": "x"}, "InvalidRange", {"ActualObjectSize": "10"}),
        ("PUT", OBJECT, {"If-None-Match": "*"}, "PreconditionFailed", {"Condition": "If-None-Match"}),
        ("PUT", OBJECT, {"Content-MD5": "x"}, "InvalidDigest", {"Content-MD5": "x"}),
        ("PUT", OBJECT, {"x-amz-copy-source": "/box/no"}, "NoSuchKey", {"Key": "no", "Resource": OBJECT}),
        ("PUT", OBJECT, {"x-amz-copy-source": "/absent/no"}, "NoSuchBucket", {"BucketName": "absent"}),
        (
            "PUT",
            "/box/copy",
            {"x-amz-copy-source": OBJECT, "x-amz-copy-source-if-match": '"a"'},
            "PreconditionFailed",
            {"Condition": "x-amz-copy-source-If-Match"},
        ),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_an_error_names_its_subject(node, method, path, headers, code, expected):
    body = b"<a" if code == "MalformedXML" else b""
    assert_error(send_signed(node, method, path, body, headers), code, **expected)


def test_a_bucket_in_the_host_name_is_part_of_the_resource(node):
    reply = send_signed(node, "GET", f"http://box.localhost:{node.s3_port}/a%20b")
    assert_error(reply, "NoSuchKey", BucketName="box", Key="a b", Resource="/box/a b")


def test_an_upload_that_is_too_large_is_told_the_limit(node):
    size = str((5 << 30) + 1)
    reply = send(node, "PUT", presign(node, "PUT", "/box/new"), headers={"Content-Length": size})
    assert_error(reply, "EntityTooLarge", ProposedSize=size, MaxSizeAllowed=str(5 << 30))


def test_a_message_gives_a_hint(node):
    url = presign(node, "GET", OBJECT)
    assert b"is the secret that of the access key?" in send(node, "GET", url[:-8] + "0" * 8).body
    assert b"3 to 63 lowercase letters" in send_signed(node, "PUT", "/B_").body
    assert b"not well-formed, or does not match" in send_signed(node, "PUT", "/box?tagging", b"<a").body


def test_a_bad_digest_has_both_digests(node):
    stated, actual = (base64.b64encode(hashlib.md5(body).digest()).decode() for body in (b"a", b"b"))
    reply = send_signed(node, "PUT", "/box/new", b"b", {"Content-MD5": stated})
    assert_error(reply, "BadDigest", ExpectedDigest=stated, CalculatedDigest=actual)


def test_errors_of_an_upload_name_the_part(node):
    client, target = node.client(), {"Bucket": "box", "Key": "parts"}
    upload = client.create_multipart_upload(**target)["UploadId"]
    etags = [client.upload_part(**target, UploadId=upload, PartNumber=n, Body=b"abc")["ETag"] for n in (1, 2)]
    path, etag = f"/box/parts?uploadId={upload}", etags[0].strip('"')

    def complete(*numbers):
        parts = "".join(f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>" for number in numbers)
        return send_signed(node, "POST", path, f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode())

    assert_error(
        complete(1, 2), "EntityTooSmall", PartNumber="1", ETag=etag, ProposedSize="3", MinSizeAllowed="5242880"
    )
    assert_error(complete(3), "InvalidPart", PartNumber="3", ETag=etag, UploadId=upload)
    assert_error(complete(2, 1), "InvalidPartOrder", UploadId=upload)
    source = {"x-amz-copy-source": OBJECT, "x-amz-copy-source-range": "bytes=5-20"}
    reply = send_signed(node, "PUT", f"{path}&partNumber=3", headers=source)
    assert_error(reply, "InvalidRange", ActualObjectSize="10", RangeRequested="bytes=5-20")


def test_errors_of_a_signature_are_complete(node):
    url = presign(node, "GET", OBJECT)
    assert_error(send(node, "GET", url[:-8] + "0" * 8), "SignatureDoesNotMatch", Key="ten")
    assert_error(send(node, "GET", url.replace(KEY, "UNKNOWN")), "InvalidAccessKeyId", Key="ten")
    reply = send(node, "GET", OBJECT, headers={"Authorization": f"AWS {KEY}:c2lnbmF0dXJl", "Date": LONG_AGO})
    assert_error(reply, "RequestTimeTooSkewed", MaxAllowedSkewMilliseconds="900000")
    server_time = datetime.strptime(elements_of(reply)["ServerTime"], "%Y-%m-%dT%H:%M:%S%z")
    assert abs(datetime.now(UTC) - server_time).total_seconds() < 300
