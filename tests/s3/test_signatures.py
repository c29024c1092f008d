"""A signature covers every x-amz-* option, and every signed option takes effect."""

import base64
import hashlib
import hmac
import random
import subprocess
import zlib
from datetime import datetime, timedelta, timezone
from email.utils import format_datetime
from urllib.parse import quote, urlencode

import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.harness.s3_requests import contents, error_of, presign, send, send_form, send_signed, url_of
from tests.harness.s3_server import KEY, SECRET, S3Server

ADDED = [{"x-amz-copy-source": "box/secret"}, {"x-amz-acl": "public-read"}, {"X-Amz-Meta-A": "b"}]
UNCHANGED = {"secret": b"private"}
DAY_SECONDS = 24 * 3600


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server, password="password")
    server.client().create_bucket(Bucket="box")
    server.client().put_object(Bucket="box", Key="secret", Body=b"private")
    return server


def url_for(server, version, operation="put_object", seconds=60, **parameters):
    client = server.client(config={"signature_version": version})
    return client.generate_presigned_url(operation, {"Bucket": "box", "Key": "new", **parameters}, ExpiresIn=seconds)


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_options_cannot_be_added_to_a_presigned_url(server, version):
    url = url_for(server, version)
    for added in ADDED:
        assert send(server, "PUT", url, headers=added).status == 403
        [(name, value)] = added.items()
        assert send(server, "PUT", f"{url}&{name}={quote(value, safe='')}").status == 403
    assert contents(server.client(), "box") == UNCHANGED
    assert send(server, "PUT", url, b"x").status == 200


def test_headers_cannot_be_added_to_a_signed_request(server):
    for added in ADDED:
        reply = send_signed(server, "PUT", "/box/new", unsigned=added)
        assert (reply.status, b"not signed" in reply.body) == (403, True)
    assert contents(server.client(), "box") == UNCHANGED


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_options_cannot_be_added_to_a_form(server, version):
    form = server.client(config={"signature_version": version}).generate_presigned_post("box", "new")
    for added in ADDED:
        assert send_form(server, form["url"], form["fields"], added).status == 403
        assert send_form(server, form["url"], form["fields"] | added).status == 403
    assert send_form(server, form["url"] + "?x-amz-acl=public-read", form["fields"]).status == 403
    assert contents(server.client(), "box") == UNCHANGED
    assert send_form(server, form["url"], form["fields"]).status == 204


def test_a_version_2_url_cannot_become_another_operation(server):
    url = url_for(server, "s3", "get_object", Key="secret")
    assert send(server, "GET", f"{url}&acl&acl").status == 400
    url = url_for(server, "s3", Key="secret")
    for changed in (url, url.replace("Signature=", "Sign%61ture=")):
        assert send(server, "PUT", f"{changed}&renameObject").status == 501
    assert contents(server.client(), "box") == UNCHANGED


def test_a_version_2_url_cannot_get_a_subresource_that_it_does_not_sign(server):
    listing = server.client(config={"signature_version": "s3"}).generate_presigned_url(
        "list_objects", {"Bucket": "box"}
    )
    download = url_for(server, "s3", "get_object", Key="secret")
    assert send(server, "GET", f"{listing}&policyStatus").status == 403
    assert send(server, "GET", f"{download}&attributes").status == 403
    assert send(server, "GET", f"{download}&attributes&x-amz-object-attributes=ETag").status == 403
    attributes = url_for(server, "s3", "get_object_attributes", Key="secret", ObjectAttributes=["ObjectSize"])
    assert b"<ObjectSize>7<" in send(server, "GET", attributes).body
    assert send(server, "GET", f"{download}&events=1").body == b"private"


def test_signed_query_parameters_take_effect(server):
    query = "x-amz-meta-owner=ann%20b&x-amz-tagging=a%3Db&x-amz-acl=public-read&x-amz-storage-class=GLACIER"
    url = presign(server, "PUT", f"/box/new?{query}&x-id=PutObject")
    assert send(server, "PUT", url, b"x").status == 200
    reply = send(server, "GET", "/box/new")
    assert (reply.body, reply.headers["x-amz-meta-owner"]) == (b"x", "ann b")
    assert reply.headers["x-amz-storage-class"] == "GLACIER"
    assert server.client().get_object_tagging(Bucket="box", Key="new")["TagSet"] == [{"Key": "a", "Value": "b"}]
    assert send(server, "PUT", presign(server, "PUT", "/box/new?x-amz-copy-source=box%2Fsecret")).status == 200
    assert contents(server.client(), "box")["new"] == b"private"
    assert send(server, "PUT", presign(server, "PUT", "/box/new?x-amz-server-side-encryption=AES256")).status == 501


def test_a_signed_query_parameter_vouches_only_for_its_own_header(server):
    path = "/box/new?X-Amz-Meta-Owner=ann"
    for headers in ({}, {"Expires": "0"}):
        url = presign(server, "PUT", path)
        for added in [*ADDED, {"x-amz-meta-owner": "bob"}]:
            assert send(server, "PUT", url, b"x", headers | added).status == 403
            assert send_signed(server, "PUT", path, b"x", headers, added).status == 403
        assert send(server, "PUT", url, b"x", headers).status == 200
        assert send_signed(server, "PUT", path, b"x", headers).status == 200
        assert server.client().head_object(Bucket="box", Key="new")["Metadata"] == {"owner": "ann"}


def test_cloudfront_can_add_its_header(server):
    added = {"x-amz-cf-id": "1"}
    assert send(server, "GET", presign(server, "GET", "/box/secret"), headers=added).body == b"private"
    assert send_signed(server, "GET", "/box/secret", unsigned=added).body == b"private"


def test_x_id_does_not_choose_the_operation(server):
    url = url_for(server, "s3", "get_object", Key="secret")
    for added in ("x-id=GetObjectAcl", "x-id=GetObjectTagging", "x-id=Unknown", "x-id=a&x-id=b"):
        assert send(server, "GET", f"{url}&{added}").body == b"private"


def test_a_header_cannot_contradict_a_query_parameter(server):
    headers = {"x-amz-acl": "public-read"}
    assert (
        send(server, "PUT", presign(server, "PUT", "/box/new?x-amz-acl=private", headers), b"", headers).status == 400
    )


def test_version_2_query_parameters_take_effect(server):
    url = url_for(server, "s3", ACL="public-read", Metadata={"owner": "ann"}, ContentType="text/csv")
    assert send(server, "PUT", url.replace("owner=ann", "owner=bob"), b"x").status == 403
    assert send(server, "PUT", url, b"x").status == 200
    headers = send(server, "GET", "/box/new").headers
    assert (headers["x-amz-meta-owner"], headers["content-type"]) == ("ann", "text/csv")


@pytest.mark.parametrize("spell", [str, str.lower])
@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_standard_headers_in_a_url_take_effect(server, version, spell):
    md5 = base64.b64encode(hashlib.md5(b"x").digest()).decode()
    headers = {
        "Cache-Control": "no-cache",
        "Content-Disposition": "inline",
        "Content-Encoding": "identity",
        "Content-Language": "de",
        "Content-Type": "image/png",
    }
    if version == "s3v4":
        headers["Expires"] = "Wed, 01 Jan 2031 00:00:00 GMT"
    query = urlencode({spell(name): value for name, value in (headers | {"Content-MD5": md5}).items()}, quote_via=quote)
    if version == "s3v4":
        url = presign(server, "PUT", f"/box/new?{query}")
    else:
        signed = url_for(server, version, ContentType="image/png", ContentMD5=md5).split("&")
        url = "&".join([*(pair for pair in signed if not pair.startswith("content-")), query])
    assert send(server, "PUT", url.replace("png", "gif"), b"x").status == 403
    assert send(server, "PUT", url, b"other").status == 400
    assert send(server, "PUT", url, b"x").status == 200
    # The holder of the URL cannot choose another type.
    assert send(server, "PUT", url, b"x", {"Content-Type": "text/html"}).status == (200 if version == "s3v4" else 403)
    stored = send_signed(server, "GET", "/box/new").headers
    assert {name: stored[name.lower()] for name in headers} == headers


def test_a_checksum_in_a_url_is_verified_unless_the_sdk_had_no_body(server):
    def url(body):
        checksum = quote(base64.b64encode(zlib.crc32(body).to_bytes(4)), safe="")
        return presign(server, "PUT", f"/box/new?x-amz-checksum-crc32={checksum}&x-amz-sdk-checksum-algorithm=CRC32")

    assert [send(server, "PUT", url(signed), b"x").status for signed in (b"other", b"x", b"")] == [400, 200, 200]


@pytest.mark.parametrize(("version", "long_status"), [("s3", 200), ("s3v4", 403)])
def test_only_a_url_of_version_4_is_limited_to_a_week(server, version, long_status):
    urls = [url_for(server, version, "get_object", days * DAY_SECONDS, Key="secret") for days in (-1, 7, 30, 3650)]
    assert [send(server, "GET", url).status for url in urls] == [403, 200, long_status, long_status]


def test_a_form_cannot_sign_another_operation(server):
    form = server.client(config={"signature_version": "s3v4"}).generate_presigned_post("box", "new")
    kind = {"Content-Type": 'multipart/form-data; boundary=x; a="ü"'.encode().decode("latin-1")}
    assert send_form(server, "/box/other?uploads", form["fields"], kind).status == 400
    assert "Uploads" not in server.client().list_multipart_uploads(Bucket="box")


def test_boto3_works_with_version_2(server):
    s3 = server.client(config={"signature_version": "s3"})
    s3.create_bucket(Bucket="old")
    s3.put_object(Bucket="old", Key="a b+ü", Body=b"x", Metadata={"a": "b"}, ContentType="text/csv")
    s3.copy_object(Bucket="old", Key="copy", CopySource="old/a b+ü")
    upload = {"Bucket": "old", "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"y")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.put_bucket_acl(Bucket="old", ACL="private")
    s3.delete_objects(Bucket="old", Delete={"Objects": [{"Key": "copy"}]})
    assert [entry["Key"] for entry in s3.list_objects(Bucket="old")["Contents"]] == ["a b+ü", "parts"]
    assert contents(server.client(), "old") == {"a b+ü": b"x", "parts": b"y"}
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["box", "old"]
    for method, operation, key in (("GET", "list_objects", {}), ("POST", "create_multipart_upload", {"Key": "a"})):
        assert send(server, method, s3.generate_presigned_url(operation, {"Bucket": "old", **key})).status == 200
    wrong = server.client(secret="wrong", config={"signature_version": "s3"})
    assert error_of(wrong.list_objects, Bucket="old") == "SignatureDoesNotMatch"
    assert error_of(wrong.get_object, Bucket="old", Key="parts") == "SignatureDoesNotMatch"


def test_a_version_2_header_covers_the_time_and_the_options(server):
    def put(minutes=0, name="Date", added=None):
        time = format_datetime(datetime.now(timezone(timedelta(hours=2))) + timedelta(minutes=minutes))
        text = f"PUT\n\n\n{time}\n/box/new" if name == "Date" else f"PUT\n\n\n\n{name}:{time}\n/box/new"
        signature = base64.b64encode(hmac.digest(SECRET.encode(), text.encode(), "sha1")).decode()
        headers = {name: time, "Authorization": f"AWS {KEY}:{signature}", **(added or {})}
        return send(server, "PUT", "/box/new", b"x", headers).status

    now = format_datetime(datetime.now(timezone(timedelta(0))))
    assert [put(minutes, name) for minutes in (-20, 20) for name in ("Date", "x-amz-date")] == [403] * 4
    assert put(-20, "x-amz-date", {"Date": now}) == put(-20, "Date", {"x-amz-date": now}) == 403
    assert [put(added=added) for added in ADDED] == [403] * len(ADDED)
    assert put(added={"Content-Type": "text/html; \xff"}) == 400
    assert contents(server.client(), "box") == UNCHANGED
    assert put() == put(name="x-amz-date") == 200


def signature_v2(text, secret=SECRET):
    return base64.b64encode(hmac.digest(secret.encode(), text.encode(), "sha1")).decode()


@pytest.mark.parametrize("name", ["Date", "x-amz-date"])
@pytest.mark.parametrize("layout", ["%a, %d %b %Y %H:%M:%S GMT", "%a, %d %b %Y %H:%M:%S +0000", "%Y%m%dT%H%M%SZ"])
def test_a_version_2_header_can_have_any_time_format(server, name, layout):
    time = datetime.now(timezone(timedelta(0))).strftime(layout)
    start = f"GET\n\n\n{time}\n" if name == "Date" else f"GET\n\n\n\n{name}:{time}\n"
    virtual = url_of(server, "/secret", "box.localhost")
    for url, signed in (("/box/secret", "/box/secret"), (virtual, "/box/secret"), ("/box?acl", "/box/?acl")):
        for secret, status in ((SECRET, 200), ("wrong", 403)):
            headers = {name: time, "Authorization": f"AWS {KEY}:{signature_v2(start + signed, secret)}"}
            assert send(server, "GET", url, headers=headers).status == status


def test_a_version_2_url_can_be_escaped_twice_or_last_until_9999(server):
    def status(expires, escapes, secret=SECRET):
        signature = signature_v2(f"GET\n\n\n{expires}\n/box/secret", secret)
        for _ in range(escapes):
            signature = quote(signature, safe="")
        return send(server, "GET", f"/box/secret?AWSAccessKeyId={KEY}&Expires={expires}&Signature={signature}").status

    for expires, escapes in ((2**32, 2), (253402300799, 1), (253402300799, 2)):
        assert (status(expires, escapes), status(expires, escapes, "wrong")) == (200, 403)
    assert status(1, 2) == 403


@pytest.mark.parametrize("agent", ["other", "curl/8.0.0"])
def test_signed_headers_can_be_listed_in_any_order(server, agent):
    request = AWSRequest("GET", url_of(server, "/box/secret"), {"x-amz-content-sha256": "UNSIGNED-PAYLOAD"})
    SigV4Auth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(request)
    names = ["host", "x-amz-content-sha256", "x-amz-date"]
    unsorted = request.headers["Authorization"].replace(";".join(names), ";".join(reversed(names)))
    assert unsorted != request.headers["Authorization"]
    headers = dict(request.headers) | {"Authorization": unsorted, "User-Agent": agent}
    assert send(server, "GET", "/box/secret", headers=headers).body == b"private"


def test_curl_signs_requests(server, tmp_path):
    def curl(path, *options, secret=SECRET):
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{KEY}:{secret}"]
        command = ["curl", "-q", "-sS", "--noproxy", "*", "-w", "%{http_code}", *signing, *options]
        output = subprocess.run([*command, url_of(server, path)], capture_output=True, check=True).stdout
        return int(output[-3:]), output[:-3]

    body, file = random.Random(1).randbytes(2 << 20), tmp_path / "file"
    file.write_bytes(body)
    uploads = {
        "file": ["-T", file],
        "data": ["-X", "PUT", "--data-binary", f"@{file}"],
        "unsigned": ["-T", file, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"],
    }
    assert curl("/new", "-X", "PUT")[0] == 200
    for key, options in uploads.items():
        assert curl(f"/new/{key}", *options, secret="wrong")[0] == 403
        assert curl(f"/new/{key}", *options) == (200, b"")
        assert curl(f"/new/{key}") == (200, body)
    for options in ([], uploads["unsigned"][2:]):
        assert b"<KeyCount>1<" in curl("/new?prefix=f&list-type=2&delimiter=/", *options)[1]
    assert curl("/new?delete", "-d", "<Delete><Object><Key>data</Key></Object></Delete>")[0] == 200
    assert curl("/new/file", "-X", "DELETE")[0] == 204
    assert list(contents(server.client(), "new")) == ["unsigned"]


def test_a_signature_without_the_header_for_the_hash_still_covers_the_body(server):
    def headers(method, path, body):
        request = AWSRequest(method, url_of(server, path), data=body)
        SigV4Auth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(request)
        return dict(request.headers)

    delete = b"<Delete><Object><Key>secret</Key></Object></Delete>"
    assert send(server, "PUT", "/box/new", b"y", headers("PUT", "/box/new", b"x")).status == 403
    assert send(server, "POST", "/box?delete", delete, headers("POST", "/box?delete", b"")).status == 403
    assert contents(server.client(), "box") == UNCHANGED
    assert send(server, "PUT", "/box/new", b"x", headers("PUT", "/box/new", b"x")).status == 200
