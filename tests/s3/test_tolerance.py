"""Requests that are unusual but that MinIO or S3 accepts, as real clients send them."""

import base64
import hashlib
import http.client
import io
import itertools
import socket
import zlib
from urllib.parse import quote

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.harness.s3_requests import contents, error_of, presign, send, send_chunked, send_form, send_signed, url_of
from tests.harness.s3_server import KEY, SECRET, S3Server

DISPOSITION = 'attachment; filename="Résumé.pdf"'
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def server():
    with S3Server(password="password", sync="always", admin=True) as server:
        server.start()
        yield server


@pytest.fixture
def box(server):
    """A new bucket with the object `a`."""
    name = f"box-{next(NUMBERS)}"
    server.client().create_bucket(Bucket=name)
    server.client().put_object(Bucket=name, Key="a", Body=b"hello")
    return name


def as_sent(header):
    """Python reads a header as Latin-1."""
    return header.encode("latin-1").decode()


def crc32(data):
    return base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()


@pytest.mark.parametrize("region", ["US", "Region_One"])
def test_every_region_name_is_accepted(server, box, region):
    def sign(method, path, body=b"", secret=SECRET):
        request = AWSRequest(method, url_of(server, path), {"Cache-Control": "b,   c"}, data=body)
        S3SigV4Auth(Credentials(KEY, secret), "s3", region).add_auth(request)
        return dict(request.headers)

    path = f"/{box}/a%20b%2Bc"
    assert send(server, "PUT", path, b"x", sign("PUT", path, b"x")).status == 200
    listing = f"/{box}?list-type=2&prefix=a%20"
    assert b"<KeyCount>1<" in send(server, "GET", listing, headers=sign("GET", listing)).body
    assert send(server, "PUT", path, b"y", sign("PUT", path, b"x")).status == 400
    assert send(server, "PUT", path, b"y", sign("PUT", path, b"y", "wrong-secret")).status == 403
    assert send(server, "PUT", f"/{box}/a", b"y", sign("PUT", path, b"y")).status == 403
    assert send(server, "PUT", path, b"y", sign("PUT", path, b"y") | {"Cache-Control": "d"}).status == 403
    assert contents(server.client(), box) == {"a": b"hello", "a b+c": b"x"}


def test_a_presigned_url_can_have_any_region(server, box):
    s3 = server.client(region_name="US", config={"signature_version": "s3v4"})
    url = s3.generate_presigned_url("get_object", {"Bucket": box, "Key": "a", "ResponseContentType": "a/b; c=d"})
    assert (send(server, "GET", url).body, send(server, "GET", url.replace("%3Dd", "%3De")).status) == (b"hello", 403)
    expired = s3.generate_presigned_url("get_object", {"Bucket": box, "Key": "a"}, ExpiresIn=-1)
    assert send(server, "GET", expired).status == 403


def test_signed_chunks_with_an_unusual_region_are_told_the_usual_one(server, box):
    reply = send_chunked(server, f"/{box}/b", b"x", region="US")
    assert reply.status == 400
    assert b"<Code>AuthorizationHeaderMalformed</Code>" in reply.body and b"<Region>us-east-1</Region>" in reply.body


def test_headers_that_are_not_ascii_or_not_dates_are_stored(server, box):
    s3, headers = server.client(), {"Content-Disposition": DISPOSITION, "Expires": "0"}
    encoded = {name: value.encode() for name, value in headers.items()}
    s3.put_object(Bucket=box, Key="boto3", Body=b"x", ContentDisposition=DISPOSITION)
    upload = s3.create_multipart_upload(Bucket=box, Key="parts", ContentDisposition=DISPOSITION)["UploadId"]
    part = s3.upload_part(Bucket=box, Key="parts", UploadId=upload, PartNumber=1, Body=b"x")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    s3.complete_multipart_upload(Bucket=box, Key="parts", UploadId=upload, MultipartUpload=parts)
    s3.copy_object(
        Bucket=box,
        Key="replaced",
        CopySource=f"{box}/boto3",
        MetadataDirective="REPLACE",
        ContentDisposition=DISPOSITION,
    )
    assert send_chunked(server, f"/{box}/chunks", b"x", headers).status == 200
    assert send(server, "PUT", presign(server, "PUT", f"/{box}/url"), b"x", encoded).status == 200
    # A browser sends Latin-1.
    assert send(server, "PUT", presign(server, "PUT", f"/{box}/latin"), b"x", headers).status == 200
    moved = f"/{box}/moved?Content-Disposition={quote(DISPOSITION, safe='')}&Expires=0"
    assert send(server, "PUT", presign(server, "PUT", moved), b"x").status == 200
    s3.copy_object(Bucket=box, Key="copy", CopySource=f"{box}/url")
    expires = dict.fromkeys(("boto3", "parts", "replaced")) | dict.fromkeys(
        ("chunks", "url", "latin", "moved", "copy"), "0"
    )
    for key, method in itertools.product(expires, ("GET", "HEAD")):
        reply = send_signed(server, method, f"/{box}/{key}")
        assert (as_sent(reply.headers["content-disposition"]), reply.headers["expires"]) == (DISPOSITION, expires[key])
        assert reply.body == (b"x" if method == "GET" else b"")
    for expires in ("-1", "Wed, 01 Jan 2031 00:00:00 GMT"):
        url = presign(server, "GET", f"/{box}/url?response-expires={quote(expires)}")
        assert send(server, "GET", url).headers.get_all("expires") == [expires]


@pytest.mark.parametrize("method", ["GET", "HEAD"])
def test_every_stored_header_and_override_can_be_utf_8(server, box, method):
    names = ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"]
    stored = dict.fromkeys([*names, "x-amz-website-redirect-location"], "é") | {"acl": "public-read"}
    fields = server.client().generate_presigned_post(box, "b", stored, [{name: stored[name]} for name in stored])
    assert send_form(server, f"/{box}", fields["fields"]).status == 204
    del stored["acl"]
    for wanted in (None, "ü", "u"):
        overrides = dict.fromkeys(names, wanted) if wanted else {}
        query = "&".join(f"response-{name}={quote(value)}" for name, value in overrides.items())
        headers = send(server, method, presign(server, method, f"/{box}/b?{query}")).headers
        found = {name: [as_sent(value) for value in headers.get_all(name, [])] for name in stored}
        assert found == {name: [value] for name, value in (stored | overrides).items()}
    assert send(server, method, f"/{box}/b?response-content-disposition=%C3%BC").status == 400, "it is not signed"
    url = presign(server, "GET", f"/{box}/b?response-content-disposition=%C3%BC%0A")
    assert send(server, "GET", url).status == 400


def test_expires_is_returned_as_a_valid_header(server, box):
    date = "Wed, 01 Jan 2031 00:00:00 GMT"
    assert send_signed(server, "PUT", f"/{box}/date", headers={"Expires": date.replace("Wed", "Mon")}).status == 200
    server.call("BLOB", "PUT", box, "lines", "x", "META", ":expires", "a\nb")
    for (key, expected), method in itertools.product((("date", [date]), ("lines", None)), ("GET", "HEAD")):
        reply = send_signed(server, method, f"/{box}/{key}")
        assert (reply.status, reply.headers.get_all("expires")) == (200, expected)


def test_a_large_upload_can_have_such_headers(server, box):
    body, odd = bytes(3 << 20), {"Expires": "0"}
    assert send_signed(server, "PUT", f"/{box}/b", body, odd).status == 200
    assert send_chunked(server, f"/{box}/c", body, odd).status == 200
    assert contents(server.client(), box) == {"a": b"hello", "b": body, "c": body}


def test_such_headers_bypass_no_check(server, box):
    odd = {"Expires": "0"}
    assert send(server, "PUT", f"/{box}/a", b"x", odd).status == 403
    assert send(server, "GET", f"/{box}/a", headers={"Range": "bytes=0-0,2-3"}).status == 403
    assert send(server, "PUT", presign(server, "PUT", f"/{box}/a", odd), b"x", {"Expires": "1"}).status == 403
    assert send_signed(server, "PUT", f"/{box}/a", b"x", odd | {"x-amz-server-side-encryption": "AES256"}).status == 501
    assert send_signed(server, "PUT", f"/{box}/a", b"x", odd | {"x-amz-checksum-crc32": crc32(b"y")}).status == 400
    assert send_signed(server, "PUT", f"/{box}/a", b"x", {"If-Unmodified-Since": "0"}).status == 501
    assert send_chunked(server, f"/{box}/a", b"x", odd, sent=b"y").status == 403
    assert server.call("ACL", "SETUSER", "reader", "on", "+@blob", "%R~*") == b"OK"
    reader = server.client(*map(bytes.decode, server.call("ACCESSKEY", "ADD", "reader")))
    assert error_of(reader.put_object, Bucket=box, Key="a", ContentDisposition=DISPOSITION) == "AccessDenied"
    assert contents(server.client(), box) == {"a": b"hello"}


def test_a_trailing_checksum_is_verified_with_such_headers(server, box):
    headers = {"Expires": "0", "x-amz-trailer": "x-amz-checksum-crc32", "x-amz-decoded-content-length": "1"}
    for summed, status in ((b"y", 400), (b"x", 200)):
        request = AWSRequest("PUT", url_of(server, f"/{box}/b"), headers)
        request.context["checksum"] = {"request_algorithm": {"in": "trailer"}}
        S3SigV4Auth(Credentials(KEY, SECRET), "s3", "us-east-1").add_auth(request)
        body = f"1\r\nx\r\n0\r\nx-amz-checksum-crc32:{crc32(summed)}\r\n\r\n".encode()
        assert send(server, "PUT", f"/{box}/b", body, dict(request.headers)).status == status


def test_invalid_dates_and_several_ranges_are_ignored(server, box):
    for name, value in (("If-Modified-Since", "0"), ("If-Unmodified-Since", "0"), ("Range", "bytes=0-0,2-3")):
        signed = send_signed(server, "GET", f"/{box}/a", headers={name: value})
        url = presign(server, "GET", f"/{box}/a?response-content-type=a%2Fb")
        for reply in (signed, send(server, "GET", url, headers={name: value})):
            assert (reply.status, reply.body) == (200, b"hello")
    reply = send_signed(server, "GET", f"/{box}/a", headers={"If-Modified-Since": "0", "Range": "bytes=1-2"})
    assert (reply.status, reply.body) == (206, b"el")
    other_format = {"If-Unmodified-Since": "Sunday, 06-Nov-94 08:49:37 GMT"}
    assert send_signed(server, "GET", f"/{box}/a", headers=other_format).status == 400


@pytest.mark.parametrize("name", ["x-amz-copy-source-if-modified-since", "x-amz-copy-source-if-unmodified-since"])
def test_a_copy_ignores_a_date_without_a_time(server, box, name):
    def copy(date, **others):
        return send_signed(server, "PUT", f"/{box}/b", headers={"x-amz-copy-source": f"/{box}/a", name: date, **others})

    assert copy("Sunday, 06-Nov-94 08:49:37 GMT").status == 400
    assert copy("Invalid Date", **{"x-amz-copy-source-if-match": '"other"'}).status == 412
    assert contents(server.client(), box) == {"a": b"hello"}
    assert copy("Invalid Date").status == 200
    assert contents(server.client(), box) == {"a": b"hello", "b": b"hello"}


def test_the_default_presigned_put_of_boto3_has_a_content_type(server, box):
    s3, media_type = server.client(), "text/plain; charset=utf-8"
    url = s3.generate_presigned_url("put_object", {"Bucket": box, "Key": "b", "ContentType": media_type})
    assert send(server, "PUT", url, b"x", {"Content-Type": media_type}).status == 200
    assert s3.head_object(Bucket=box, Key="b")["ContentType"] == media_type


@pytest.mark.parametrize("created", [{}, {"ChecksumAlgorithm": "CRC32"}])
def test_a_composite_checksum_needs_no_part_count(server, box, created):
    s3 = server.client()
    upload = {"Bucket": box, "Key": "b"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **created)["UploadId"]
    part = s3.upload_part(**upload, PartNumber=1, Body=b"x", ChecksumAlgorithm="CRC32")
    upload["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": crc32(b"x")}]}
    composite = crc32(base64.b64decode(crc32(b"x")))
    for wrong in (crc32(b"y"), f"{composite}-2"):
        assert error_of(s3.complete_multipart_upload, **upload, ChecksumCRC32=wrong) == "BadDigest"
    done = s3.complete_multipart_upload(**upload, ChecksumCRC32=composite)
    assert (done["ChecksumCRC32"], done["ChecksumType"]) == (f"{composite}-1", "COMPOSITE")


def test_the_attributes_have_an_etag_without_quotes(server, box):
    reply = send_signed(server, "GET", f"/{box}/a?attributes", headers={"x-amz-object-attributes": "ETag"})
    assert f"<ETag>{hashlib.md5(b'hello').hexdigest()}</ETag>".encode() in reply.body


def test_a_location_is_an_encoded_url(server, box):
    s3, key = server.client(), "dir/a b+ü?#&"
    location = url_of(server, f"/{box}/dir/a%20b%2B%C3%BC%3F%23%26")
    upload = {"Bucket": box, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
    upload["MultipartUpload"] = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1)["ETag"]}]}
    # The second call repeats a request whose response was lost.
    assert [s3.complete_multipart_upload(**upload)["Location"] for _ in range(2)] == [location] * 2
    assert send(server, "GET", location).status == 200
    status = {"success_action_status": "201"}
    fields = s3.generate_presigned_post(box, key, status, [status])["fields"]
    assert f"<Location>{location}</Location>".encode() in send_form(server, f"/{box}", fields).body
    proxied = send_form(server, url_of(server, "/", f"{box}.localhost"), fields, {"X-Forwarded-Proto": "https"})
    assert f"<Location>https://{box}.localhost:{server.s3_port}/dir/a%20b".encode() in proxied.body


def test_names_with_control_characters_can_be_listed_uploaded_and_deleted(server, box):
    s3, keys = (
        server.client(),
        sorted(["a", "%%41", "%41", "b\x01", "b\x01c", "c\r", "c\rd", "d ", "d e", "e\uffff", "f"]),
    )
    for key in keys:
        s3.put_object(Bucket=box, Key=key)
    for operation in ("list_objects_v2", "list_objects"):
        pages = s3.get_paginator(operation).paginate(Bucket=box, PaginationConfig={"PageSize": 1})
        assert [entry["Key"] for page in pages for entry in page["Contents"]] == keys
        assert len(getattr(s3, operation)(Bucket=box, Prefix="b\x01")["Contents"]) == 2
    assert s3.list_objects_v2(Bucket=box, ContinuationToken="d e")["KeyCount"] == 2, "a token of an earlier release"
    upload = {"Bucket": box, "Key": "g\x01"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=b"x")
    parts = [{"PartNumber": 1, "ETag": part["ETag"]} for part in s3.list_parts(**upload)["Parts"]]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    assert contents(s3, box)["g\x01"] == b"x"
    assert len(s3.delete_objects(Bucket=box, Delete={"Objects": [{"Key": "g\x01"}]})["Deleted"]) == 1
    assert "g\x01" not in contents(s3, box)


@pytest.mark.parametrize("headers", [{}, {"Expires": "0"}])
def test_control_characters_do_not_prevent_a_response(server, box, headers):
    def body(method, path, sent=b"", status=200):
        reply = send_signed(server, method, f"/{box}{path}", sent, headers)
        assert (reply.status, reply.headers["content-type"]) == (status, "application/xml"), path
        return reply.body

    s3, key = server.client(), "b\x01"
    s3.put_object(Bucket=box, Key=key, Tagging="c=%01")
    s3.create_multipart_upload(Bucket=box, Key=key)
    for listing in ("", "list-type=2&", "versions&", "uploads&"):
        assert b"<Key>b\x01</Key>" in body("GET", f"?{listing}prefix=b%01")
    assert b"<Value>\x01</Value>" in body("GET", "/b%01?tagging")
    s3.put_bucket_tagging(Bucket=box, Tagging={"TagSet": [{"Key": "c", "Value": "\x01"}]})
    assert b"<Value>\x01</Value>" in body("GET", "?tagging")
    delete = b"<Delete><Object><Key>a</Key><VersionId>\x01</VersionId></Object></Delete>"
    assert b"<VersionId>\x01</VersionId>" in body("POST", "?delete", delete)
    assert b"<Code>InvalidArgument</Code>" in body("GET", "?max-keys=%01", status=400)


def test_a_form_can_have_a_key_with_a_control_character(server, box):
    for status in ({"success_action_status": "201"}, {"success_action_status": "204"}):
        fields = server.client().generate_presigned_post(box, "b\x01", status, [status])["fields"]
        reply = send_form(server, f"/{box}", fields)
        assert (str(reply.status), reply.headers["etag"]) == (*status.values(), f'"{hashlib.md5(b"form").hexdigest()}"')
        assert reply.status == 204 or b"/b%01</Location>" in reply.body


def test_the_tags_of_an_object_name_its_version(server, box):
    s3 = server.client()
    s3.put_bucket_versioning(Bucket=box, VersioningConfiguration={"Status": "Enabled"})
    version = s3.put_object(Bucket=box, Key="b")["VersionId"]
    assert s3.get_object_tagging(Bucket=box, Key="b")["VersionId"] == version


def test_creating_an_own_bucket_again(server, box):
    s3 = server.client()
    s3.put_bucket_acl(Bucket=box, ACL="public-read")
    assert error_of(s3.create_bucket, Bucket=box) == "BucketAlreadyOwnedByYou"
    assert send(server, "GET", f"/{box}").status == 200, "the ACL is unchanged"
    assert server.call("BLOB", "CREATE", "without-owner") == b"OK"
    assert error_of(s3.create_bucket, Bucket="without-owner") is None
    assert server.call("ACL", "SETUSER", "other", "on", "+@blob") == b"OK"
    other = server.client(*map(bytes.decode, server.call("ACCESSKEY", "ADD", "other")))
    assert [error_of(other.create_bucket, Bucket=name) for name in (box, "without-owner")] == [
        "BucketAlreadyExists"
    ] * 2


def test_an_empty_body_gets_100_continue(server, box):
    large = bytes(4 << 20)
    server.client().put_object(Bucket=box, Key="large", Body=large)

    def head(method, key, *lines):
        target = presign(server, method, f"/{box}/{key}").removeprefix(url_of(server, ""))
        return "\r\n".join([f"{method} {target} HTTP/1.1", f"Host: {server.host}:{server.s3_port}", *lines, "", ""])

    empty = head("PUT", "empty", "Content-Length: 0", "Expect: 100-continue")
    with socket.create_connection((server.host, server.s3_port), timeout=60) as connection:
        # The interim response must not interrupt the response before it.
        connection.sendall((empty + head("GET", "large") + empty + head("GET", "a", "Connection: close")).encode())
        with connection.makefile("rb") as stream:
            received = io.BytesIO(stream.read())
    found = []
    while line := received.readline():
        length = int(http.client.parse_headers(received).get("content-length", 0))
        found.append((int(line.split()[1]), received.read(length)))
    assert found == [(100, b""), (200, b""), (200, large), (100, b""), (200, b""), (200, b"hello")]


@pytest.mark.parametrize("has_empty_part", [False, True])
def test_an_empty_multipart_upload(server, box, has_empty_part):
    """Docker's registry stores an empty blob in these two ways, and then moves it."""
    s3, upload = server.client(), {"Bucket": box, "Key": "upload"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ContentType="a/b")["UploadId"]
    assert error_of(s3.complete_multipart_upload, **upload) == "MalformedXML"
    parts = []
    if has_empty_part:
        parts = [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1)["ETag"]}]
        assert error_of(s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": []}) == "MalformedXML"
    etag = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"]
    assert has_empty_part or etag == f'"{hashlib.md5().hexdigest()}"'
    s3.copy_object(Bucket=box, Key="blob", CopySource=f"{box}/upload")
    s3.delete_object(Bucket=box, Key="upload")
    assert contents(s3, box) == {"a": b"hello", "blob": b""}
    assert s3.head_object(Bucket=box, Key="blob")["ContentType"] == "a/b"
    assert server.http().request("GET", f"/v1/blobs/{box}/blob").body == b""


def test_delete_objects_waits_for_one_commit(server, box):
    def syncs():
        with socket.create_connection((server.host, server.admin_port), timeout=60) as connection:
            connection.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
            lines = connection.makefile().read().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("larder_journal_sync_seconds_count"))

    keys = [f"key-{number}" for number in range(999)]
    with server.connect() as connection:
        script = "for _, key in ipairs(ARGV) do redis.call('BLOB', 'PUT', KEYS[1], key, 'x') end return 1"
        assert connection.call("EVAL", script, 1, box, *keys) == 1
    objects, before = [{"Key": "a", "ETag": "other"}, *({"Key": key} for key in keys)], syncs()
    reply = server.client().delete_objects(Bucket=box, Delete={"Objects": objects})
    assert 1 <= syncs() - before < len(keys) // 10
    assert (len(reply["Deleted"]), [error["Code"] for error in reply["Errors"]]) == (999, ["PreconditionFailed"])
    server.restart(kill=True)
    assert contents(server.client(), box) == {"a": b"hello"}
