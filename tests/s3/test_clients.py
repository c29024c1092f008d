"""The S3 API through boto3, rclone and restic, including a server that is killed during uploads."""

import base64
import contextlib
import datetime
import filecmp
import hashlib
import http.client
import os
import pathlib
import random
import subprocess
import time
import unittest.mock
import urllib.error
import urllib.request

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.harness import Authority, Background, Http, StartServer, run_larder, wait_until
from tests.harness.s3_server import KEY, SECRET, S3Server

PART_BYTES = 5 << 20
INLINE_BYTES_MAX = 48 << 10  # Smaller objects have no file.

ROUNDS = 3
ACKNOWLEDGED_MIN = 2  # For each writer in each round.


@pytest.fixture
def server(start_server: StartServer) -> S3Server:
    return start_server(kind=S3Server)


def assert_refused(code: str, call, **arguments):
    """Asserts that the call fails with this S3 error code."""
    with pytest.raises(ClientError) as error:
        call(**arguments)
    assert error.value.response["Error"]["Code"] == code


@pytest.mark.long
def test_object_operations(server: S3Server):
    """Headers, metadata, tags, ranges, conditions, copying and pagination."""
    s3 = server.client()
    s3.create_bucket(Bucket="box")
    s3.create_bucket(Bucket="box")
    assert_refused("BucketAlreadyOwnedByYou", s3.create_bucket, Bucket="box", ACL="public-read")
    for size in (0, 10, 200_000):
        body, key = random.Random(size).randbytes(size), f"dir/a b+ü{size}"
        put = s3.put_object(
            Bucket="box", Key=key, Body=body, ContentType="text/x-a", CacheControl="no-store",
            Metadata={"owner": "ann"}, Tagging="a=1&b=2", ChecksumAlgorithm="SHA256", IfNoneMatch="*",
        )  # fmt: skip
        assert put["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
        assert_refused("PreconditionFailed", s3.put_object, Bucket="box", Key=key, Body=b"x", IfNoneMatch="*")
        got = s3.get_object(Bucket="box", Key=key, ChecksumMode="ENABLED")
        assert got["Body"].read() == body
        assert (got["ContentType"], got["CacheControl"], got["Metadata"]) == ("text/x-a", "no-store", {"owner": "ann"})
        assert got["ChecksumSHA256"] == base64.b64encode(hashlib.sha256(body).digest()).decode()
        assert len(s3.get_object_tagging(Bucket="box", Key=key)["TagSet"]) == 2
        if size:
            got = s3.get_object(Bucket="box", Key=key, Range="bytes=2-5")
            assert (got["Body"].read(), got["ContentRange"]) == (body[2:6], f"bytes 2-5/{size}")
            assert s3.get_object(Bucket="box", Key=key, Range="bytes=-3")["Body"].read() == body[-3:]
            assert_refused("InvalidRange", s3.get_object, Bucket="box", Key=key, Range=f"bytes={size}-")
        assert_refused("304", s3.get_object, Bucket="box", Key=key, IfNoneMatch=put["ETag"])
        source = {"Bucket": "box", "Key": key}
        s3.copy_object(Bucket="box", Key="copy", CopySource=source)
        head = s3.head_object(Bucket="box", Key="copy")
        assert (head["ETag"], head["Metadata"], head["ContentLength"]) == (put["ETag"], {"owner": "ann"}, size)
    page = s3.list_objects_v2(Bucket="box", Delimiter="/")
    assert [key["Key"] for key in page["Contents"]] == ["copy"]
    assert page["CommonPrefixes"] == [{"Prefix": "dir/"}]
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket="box", PaginationConfig={"PageSize": 1})
    assert len([key for page in pages for key in page["Contents"]]) == 4
    # restic sends an empty delimiter, which means no delimiter.
    assert len(s3.list_objects(Bucket="box", Delimiter="", Prefix="dir/")["Contents"]) == 3
    # An object is removed only if it matches the condition.
    assert_refused("PreconditionFailed", s3.delete_object, Bucket="box", Key="copy", IfMatchSize=1)
    wrong = {"Key": "copy", "ETag": put["ETag"], "Size": 1}
    assert s3.delete_objects(Bucket="box", Delete={"Objects": [wrong]})["Errors"][0]["Code"] == "PreconditionFailed"
    s3.delete_object(Bucket="box", Key="absent", IfMatchSize=1)
    s3.put_object(Bucket="box", Key="short", Body=b"x")
    s3.delete_object(Bucket="box", Key="short", IfMatchSize=1)
    assert_refused("404", s3.head_object, Bucket="box", Key="short")
    versions = s3.list_object_versions(Bucket="box")["Versions"]
    assert {version["VersionId"] for version in versions} == {"null"}
    # The same object over the other API.
    assert server.http().request("HEAD", "/v1/blobs/box/copy").headers["larder-meta-owner"] == "ann"
    assert_refused("BucketNotEmpty", s3.delete_bucket, Bucket="box")
    objects = [{"Key": version["Key"], "VersionId": "null"} for version in versions]
    assert len(s3.delete_objects(Bucket="box", Delete={"Objects": objects})["Deleted"]) == 4
    s3.delete_bucket(Bucket="box")
    assert_refused("NoSuchBucket", s3.list_objects_v2, Bucket="box")
    wait_until(lambda: not server.blob_files(), "files of removed objects are deleted")


def test_body_with_wrong_checksum_is_refused(start_server: StartServer, tmp_path: pathlib.Path):
    """Every checksum is verified, including a trailing one, and a refused body is not stored."""
    ca = Authority(tmp_path / "ca", "ca")
    certificate, key = ca.sign("server")
    flags = f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
    server = start_server(flags, kind=S3Server, ports=["s3-tls"])
    tls_url = f"https://localhost:{server.ports['s3-tls']}"
    s3, http = server.client(), server.http()
    s3.create_bucket(Bucket="box")
    for size in (10, 200_000):
        body = b"x" * size
        for wrong in ({"ContentMD5": base64.b64encode(bytes(16)).decode()}, {"ChecksumCRC32": "AAAAAA=="}):
            assert_refused("BadDigest", s3.put_object, Bucket="box", Key="a", Body=body, **wrong)
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        assert http.request("PUT", "/v1/blobs/box/b", body, content_md5=md5).status == 204
        assert http.request("PUT", "/v1/blobs/box/a", body + b"y", content_md5=md5).status == 400
        # Over TLS, boto3 sends chunks and the checksum in a trailer.
        tls = server.client(endpoint_url=tls_url, verify=str(ca.certificate))
        tls.put_object(Bucket="box", Key="c", Body=body, ChecksumAlgorithm="SHA1")
        got = s3.get_object(Bucket="box", Key="c")
        assert (got["Body"].read() == body, got.get("ContentEncoding")) == (True, None)
        # A chunked body is refused unless the signature announces it.
        assert put_with_trailer(server, "a", body, bytes(20), is_announced=False) == 400
        for sum_of_body, status in ((hashlib.sha1(body).digest(), 200), (bytes(20), 400)):
            assert put_with_trailer(server, "d" if status == 200 else "a", body, sum_of_body) == status
    assert_refused("NoSuchKey", s3.get_object, Bucket="box", Key="a")
    wait_until(lambda: len(server.blob_files()) == 3, "refused bodies leave no file")


def put_with_trailer(server: S3Server, key: str, body: bytes, checksum: bytes, *, is_announced: bool = True) -> int:
    """Sends a body as one chunk with its SHA-1 in a trailer. Returns the status."""
    trailer = f"x-amz-checksum-sha1:{base64.b64encode(checksum).decode()}\r\n\r\n".encode()
    sent = b"%x\r\n%s\r\n0\r\n%s" % (len(body), body, trailer)
    headers = {
        "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "X-Amz-Decoded-Content-Length": str(len(body)),
        "X-Amz-Trailer": "x-amz-checksum-sha1",
        "Content-Encoding": "aws-chunked",
    }
    url = f"http://127.0.0.1:{server.s3_port}/box/{key}"
    request = botocore.awsrequest.AWSRequest("PUT", url, headers, data=sent)
    if is_announced:
        request.context["checksum"] = {"request_algorithm": {"in": "trailer"}}
    credentials = botocore.credentials.Credentials(KEY, SECRET)
    botocore.auth.S3SigV4Auth(credentials, "s3", "us-east-1").add_auth(request)
    connection = http.client.HTTPConnection("127.0.0.1", server.s3_port)
    connection.request("PUT", f"/box/{key}", sent, dict(request.headers.items()))
    return connection.getresponse().status


def fetch(url: str) -> tuple[int, bytes]:
    """Status and body of a GET without any header."""
    try:
        with urllib.request.urlopen(url) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, b""


def test_permissions_presigned_urls_and_cors(server: S3Server):
    admin = server.connect()
    assert admin.call("CONFIG", "SET", "requirepass", "x") == b"OK"
    for user, rules in (("ann", ["+@blob"]), ("bob", ["+@blob"]), ("eve", ["+@blob", "%R~box/*"])):
        admin.call("ACL", "SETUSER", user, "on", *rules)
    keys = {user: [part.decode() for part in admin.call("ACCESSKEY", "ADD", user)] for user in ("ann", "bob", "eve")}
    ann, bob, eve = (server.client(key=keys[user][0], secret=keys[user][1]) for user in keys)
    ann.create_bucket(Bucket="box")
    ann.put_object(Bucket="box", Key="a", Body=b"private")
    ann.put_object(Bucket="box", Key="b", Body=b"public", ACL="public-read")
    assert [bucket["Name"] for bucket in ann.list_buckets()["Buckets"]] == ["box"]
    assert bob.list_buckets()["Buckets"] == []
    assert_refused("BucketAlreadyExists", bob.create_bucket, Bucket="box")
    for client in (bob, eve):
        assert_refused("AccessDenied", client.put_object, Bucket="box", Key="a", Body=b"x")
    assert_refused("AccessDenied", bob.get_object, Bucket="box", Key="a")
    assert_refused("AccessDenied", bob.list_objects_v2, Bucket="box")
    assert eve.get_object(Bucket="box", Key="a")["Body"].read() == b"private"
    url = f"http://127.0.0.1:{server.s3_port}/box"
    assert [fetch(f"{url}/{key}") for key in "ab"] == [(403, b""), (200, b"public")]
    # Both versions of the signature work for presigned URLs; version 4 for at most a week.
    for version in ("s3", "s3v4"):
        client = server.client(key=keys["ann"][0], secret=keys["ann"][1], config={"signature_version": version})
        link = lambda seconds, client=client, verb="get_object": client.generate_presigned_url(
            verb, {"Bucket": "box", "Key": "a"}, ExpiresIn=seconds
        )
        assert fetch(link(60)) == (200, b"private")
        assert fetch(link(60).replace("/a?", "/b%20?"))[0] == 403
        path = link(60, verb="put_object").partition(str(server.s3_port))[2]
        assert Http(server.s3_port).request("PUT", path.replace("/a?", "/b?"), b"new").status == 403
        assert Http(server.s3_port).request("PUT", path, b"new").status == 200
        assert fetch(link(60)) == (200, b"new")
        ann.put_object(Bucket="box", Key="a", Body=b"private")
    assert fetch(link(604_801))[0] == 403
    # The host name is not mistaken for a bucket name.
    localhost = server.client(
        key=keys["ann"][0], secret=keys["ann"][1], endpoint_url=f"http://localhost:{server.s3_port}"
    )
    assert localhost.get_object(Bucket="box", Key="b")["Body"].read() == b"public"
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://*.example"], "ExposeHeaders": ["ETag"]}
    ann.put_bucket_cors(Bucket="box", CORSConfiguration={"CORSRules": [rule]})
    assert ann.get_bucket_cors(Bucket="box")["CORSRules"] == [rule]
    client = Http(server.s3_port)
    preflight = client.request("OPTIONS", "/box/b", origin="https://a.example", access_control_request_method="GET")
    assert (preflight.status, preflight.headers["access-control-allow-origin"]) == (200, "https://a.example")
    assert (
        client.request("OPTIONS", "/box/b", origin="https://b.test", access_control_request_method="GET").status == 403
    )


def test_keys_add_prints_the_s3_endpoint(server: S3Server, start_server: StartServer):
    """Without an endpoint, clients would send the new key to Amazon."""
    added = run_larder("keys", "add", "default", "--port", server.port, check=True)
    assert f"export AWS_ENDPOINT_URL=http://127.0.0.1:{server.s3_port}\n" in added.stdout
    without_s3 = run_larder("keys", "add", "default", "--port", start_server().port, check=True)
    assert "AWS_ENDPOINT_URL is not set" in without_s3.stderr


@pytest.mark.long
@pytest.mark.crash
def test_multipart_upload_survives_a_kill(server: S3Server):
    """Acknowledged parts exist after a restart, in both APIs, and the completed object is intact."""
    s3, rng = server.client(), random.Random(1)
    s3.create_bucket(Bucket="box")
    parts = [rng.randbytes(PART_BYTES), rng.randbytes(PART_BYTES), rng.randbytes(70_000)]
    upload = s3.create_multipart_upload(Bucket="box", Key="film", ContentType="video/mp4")["UploadId"]
    same = {"Bucket": "box", "Key": "film", "UploadId": upload}
    sent = {2: s3.upload_part(**same, PartNumber=2, Body=parts[1])["ETag"]}
    s3.upload_part(**same, PartNumber=1, Body=b"replaced" * 1000)
    sent[1] = s3.upload_part(**same, PartNumber=1, Body=parts[0])["ETag"]
    native = server.http().request("POST", "/v1/blobs/box/native").json()["upload"]
    path = f"/v1/blobs/box/native?upload={native}"
    assert server.http().request("PUT", path, parts[2]).status == 204
    server.restart(kill=True)
    assert [part["PartNumber"] for part in s3.list_parts(**same)["Parts"]] == [1, 2]
    sent[3] = s3.upload_part(**same, PartNumber=3, Body=parts[2])["ETag"]
    named = [{"PartNumber": number, "ETag": sent[number]} for number in sorted(sent)]
    assert_refused("InvalidPartOrder", s3.complete_multipart_upload, **same, MultipartUpload={"Parts": named[::-1]})
    done = s3.complete_multipart_upload(**same, MultipartUpload={"Parts": named})
    sums = b"".join(hashlib.md5(part).digest() for part in parts)
    assert done["ETag"] == f'"{hashlib.md5(sums).hexdigest()}-3"'
    got = s3.get_object(Bucket="box", Key="film")
    assert (got["Body"].read() == b"".join(parts), got["ContentType"]) == (True, "video/mp4")
    assert s3.get_object(Bucket="box", Key="film", PartNumber=3)["Body"].read() == parts[2]
    client = server.http()
    assert client.request("HEAD", path).headers["upload-offset"] == str(len(parts[2]))
    assert client.request("PUT", f"{path}&offset={len(parts[2])}", b"end").status == 204
    assert client.request("POST", path).status == 204
    assert s3.get_object(Bucket="box", Key="native")["Body"].read() == parts[2] + b"end"
    s3.abort_multipart_upload(
        Bucket="box", Key="x", UploadId=s3.create_multipart_upload(Bucket="box", Key="x")["UploadId"]
    )
    assert s3.list_multipart_uploads(Bucket="box").get("Uploads") is None
    wait_until(lambda: len(server.blob_files()) == 5, "replaced parts are deleted")


def test_parts_keep_their_checksums(server: S3Server):
    """They remain after the upload is completed, and when the client repeats the completion."""
    s3 = server.client()
    s3.create_bucket(Bucket="box")
    same = {"Bucket": "box", "Key": "film"}
    upload = {**same, "UploadId": s3.create_multipart_upload(**same, ChecksumAlgorithm="SHA256")["UploadId"]}
    bodies, named = (b"a" * PART_BYTES, b"old", b"new"), []
    for number, body in zip((1, 2, 2), bodies, strict=True):
        sent = s3.upload_part(**upload, PartNumber=number, Body=body, ChecksumAlgorithm="SHA256")
        named.append({"PartNumber": number, "ETag": sent["ETag"], "ChecksumSHA256": sent["ChecksumSHA256"]})
    # Part 2 was sent twice. The later one counts.
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": named})
    for parts in (named, named[::2]):
        again = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        for name in ("ETag", "ChecksumSHA256", "ChecksumType"):
            assert again[name] == done[name]
    sums = [base64.b64encode(hashlib.sha256(bodies[at]).digest()).decode() for at in (0, 2)]
    for number, expected in enumerate(sums, 1):
        got = s3.get_object(**same, PartNumber=number, ChecksumMode="ENABLED")
        assert (got["ChecksumSHA256"], got["ChecksumType"]) == (expected, "COMPOSITE")
    wanted = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
    found = s3.get_object_attributes(**same, ObjectAttributes=wanted)
    assert (found["ETag"], found["ObjectSize"]) == (done["ETag"].strip('"'), PART_BYTES + 3)
    assert [part["ChecksumSHA256"] for part in found["ObjectParts"]["Parts"]] == sums


def send_form(server: S3Server, form: dict, fields: dict, file: str = "cat.jpg"):
    """Sends a form as a browser does. `form` is that of `generate_presigned_post`."""
    texts = [
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()
    ]
    head = f'--x\r\nContent-Disposition: form-data; name="file"; filename="{file}"\r\nContent-Type: image/jpeg\r\n\r\n'
    path = form["url"].partition(str(server.s3_port))[2]
    body = "".join([*texts, head, "miaow", "\r\n--x--\r\n"]).encode()
    return Http(server.s3_port).request("POST", path, body, content_type="multipart/form-data; boundary=x")


def test_browser_post_upload(server: S3Server):
    """The policy covers the key, including the file name, and the ACL."""
    assert server.call("CONFIG", "SET", "requirepass", "x") == b"OK"
    s3, url = server.client(), f"http://127.0.0.1:{server.s3_port}/box"
    s3.create_bucket(Bucket="box")
    next_page = {"success_action_redirect": f"{url}/next?a=1"}
    conditions = [
        ["starts-with", "$key", "in/c"],
        {"acl": "public-read"},
        next_page,
        ["starts-with", "$tagging", ""],
    ]
    form = s3.generate_presigned_post("box", "in/${filename}", Conditions=conditions)
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    fields = {**form["fields"], "key": "in/${filename}", "acl": "public-read", "tagging": tags, **next_page}
    stored = send_form(server, form, fields, "C:\\photos\\cat.jpg")
    etag = hashlib.md5(b"miaow").hexdigest()
    assert stored.status == 303
    assert stored.headers["location"] == f"{url}/next?a=1&bucket=box&key=in%2Fcat.jpg&etag=%22{etag}%22"
    assert fetch(f"{url}/in/cat.jpg") == (200, b"miaow")
    assert s3.get_object_tagging(Bucket="box", Key="in/cat.jpg")["TagSet"] == [{"Key": "a", "Value": "b"}]
    for wrong in ({"key": "in/dog.jpg"}, {"acl": "private"}, {"acl": ""}, {"x-amz-meta-a": "b"}):
        assert send_form(server, form, fields | wrong).status == 403
    assert send_form(server, form, fields | {"x-ignore-a": "b" * 100_000}).status == 400
    # A form may be signed long before it is sent: only its policy expires.
    signer = server.client(config={"signature_version": "s3v4"})
    early = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)
    with unittest.mock.patch("botocore.auth.get_current_datetime", lambda: early):
        form = signer.generate_presigned_post("box", "early")
        ended = signer.generate_presigned_post("box", "early", ExpiresIn=-1)
    assert send_form(server, form, form["fields"]).status == 204
    assert send_form(server, ended, ended["fields"]).status == 403


def test_request_validation(server: S3Server):
    """Bucket names, the Date header, an empty checksum and a wrong secret."""
    s3 = server.client()
    for name in ("a.-b", "a-.b"):
        assert_refused("InvalidBucketName", s3.create_bucket, Bucket=name)
    # An existing bucket with such a name can be used.
    assert server.call("BLOB", "CREATE", "a.-b", "owner", "default") == b"OK"
    s3.create_bucket(Bucket="a.-b")
    s3.put_object(Bucket="a.-b", Key="a", Body=b"x")
    change = lambda **headers: lambda params, **_: params["headers"].update(headers)
    # boto3 then sends the header Date alone.
    s3.meta.events.register("before-call.s3.PutObject", change(Date="now"), "change")
    s3.put_object(Bucket="a.-b", Key="a", Body=b"x")
    s3.meta.events.unregister("before-call.s3.PutObject", unique_id="change")
    s3.meta.events.register("before-call.s3.PutObject", change(**{"Content-MD5": ""}))
    assert_refused("InvalidDigest", s3.put_object, Bucket="a.-b", Key="a", Body=b"x")
    with pytest.raises(ClientError) as error:
        server.client(secret="x" * 40).list_buckets()
    assert "secret" in error.value.response["Error"]["Message"]


@pytest.mark.long
@pytest.mark.crash
def test_copy_of_a_blob_with_many_parts(server: S3Server):
    """The list of its files does not fit in its record."""
    s3, client = server.client(), server.http()
    s3.create_bucket(Bucket="box")
    upload = client.request("POST", "/v1/blobs/box/many").json()["upload"]
    path, body = f"/v1/blobs/box/many?upload={upload}", b"".join(b"%03d" % number for number in range(105))
    for offset in range(0, len(body), 3):
        assert client.request("PUT", f"{path}&offset={offset}", body[offset : offset + 3]).status == 204
    assert client.request("POST", path).status == 204
    s3.copy_object(Bucket="box", Key="copy", CopySource={"Bucket": "box", "Key": "many"})
    assert client.request("PUT", "/v1/blobs/box/native", larder_copy_from="box/many").status == 204
    server.restart(kill=True)
    for key in ("many", "copy", "native"):
        assert s3.get_object(Bucket="box", Key=key)["Body"].read() == body
        s3.delete_object(Bucket="box", Key=key)
    wait_until(lambda: not server.blob_files(), "all files of removed objects are deleted")


def put_until_killed(s3, name: str, known: dict, acknowledged: list, seed: float):
    """Replaces an object repeatedly. `known` holds the last acknowledged body and the body being sent."""
    rng = random.Random(seed)
    # Only a broken connection ends the loop. An error response fails the test.
    with contextlib.suppress(BotoCoreError, OSError):
        while True:
            known[name][1] = rng.randbytes(rng.choice([100, INLINE_BYTES_MAX + 1, 2_000_000]))
            s3.put_object(Bucket="box", Key=name, Body=known[name][1])
            known[name][0] = known[name][1]
            acknowledged.append(name)


def kill_during_uploads(server: S3Server, known: dict, rng: random.Random):
    """Kills the server once every writer has had at least `ACKNOWLEDGED_MIN` uploads acknowledged."""
    acknowledged = []
    writers = [Background(put_until_killed, server.client(), name, known, acknowledged, rng.random()) for name in known]

    def has_enough() -> bool:
        assert not any(writer.done() for writer in writers), "a writer lost its connection before the kill"
        return all(acknowledged.count(name) >= ACKNOWLEDGED_MIN for name in known)

    wait_until(has_enough, "uploads are acknowledged")
    time.sleep(rng.uniform(0, 0.3))  # Varies the point of the kill.
    server.kill()
    for writer in writers:
        writer.result()


@pytest.mark.long
@pytest.mark.crash
def test_acknowledged_objects_survive_a_kill(server: S3Server):
    """An unacknowledged object is complete or absent, and no file is left over."""
    rng, known = random.Random(2), {f"object-{number}": [None, None] for number in range(3)}
    server.client().create_bucket(Bucket="box")
    for _ in range(ROUNDS):
        kill_during_uploads(server, known, rng)
        server.start()
        s3, file_count = server.client(), 0
        for name, (acknowledged, sent) in known.items():
            found = None
            with contextlib.suppress(s3.exceptions.NoSuchKey):
                found = s3.get_object(Bucket="box", Key=name)["Body"].read()
            assert found in (acknowledged, sent), f"{name} is neither the acknowledged body nor the one being sent"
            file_count += found is not None and len(found) > INLINE_BYTES_MAX
            known[name] = [found, found]
        assert len(server.blob_files()) == file_count


def make_tree(home: pathlib.Path) -> pathlib.Path:
    """A tree of files, some of them large and some empty."""
    rng, root = random.Random(3), home / "tree"
    for number, size in enumerate([0, 1, 5000, 60_000, 3_000_000, 12_000_000]):
        path = root / f"folder {number % 3}" / f"file-{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rng.randbytes(size))
    return root


def is_same(one: pathlib.Path, other: pathlib.Path) -> bool:
    """Whether two trees have the same files with the same bytes."""
    names = [sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()) for root in (one, other)]
    return names[0] == names[1] and not any(filecmp.cmpfiles(one, other, names[0], shallow=False)[1:])


def run_through_a_kill(server: S3Server, command: list[str], environment: dict) -> None:
    """Kills the server while a program uploads, and runs the program again."""
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as program:
        try:
            wait_until(lambda: server.blob_files() or program.poll() is not None, "an upload has begun")
            assert server.blob_files(), "the program exited without storing anything"
            server.kill()
        finally:
            program.kill()
    server.start()
    done = subprocess.run(command, check=False, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.crash
def test_rclone_and_restic_recover_from_a_kill(server: S3Server):
    """The server is killed during an upload. Restored files are compared byte by byte."""
    url = f"http://127.0.0.1:{server.s3_port}"
    tree, environment = make_tree(server.home), {
        "PATH": os.environ["PATH"],
        "AWS_EC2_METADATA_DISABLED": "true",
        "HOME": str(server.home),
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "RESTIC_PASSWORD": "x",
        "RESTIC_REPOSITORY": f"s3:{url}/backup",
        "RCLONE_CONFIG_L_TYPE": "s3",
        "RCLONE_CONFIG_L_PROVIDER": "Other",
        "RCLONE_CONFIG_L_ENV_AUTH": "true",
        "RCLONE_CONFIG_L_ENDPOINT": url,
        "RCLONE_S3_UPLOAD_CUTOFF": "5M",
    }  # fmt: skip
    run = lambda *args: subprocess.run(args, check=False, env=environment, capture_output=True, text=True)
    run_through_a_kill(server, ["rclone", "sync", "--bwlimit", "20M", str(tree), "L:box/tree"], environment)
    for args in (["check", str(tree), "L:box/tree"], ["sync", "L:box/tree", str(server.home / "back")]):
        done = run("rclone", *args)
        assert done.returncode == 0, done.stderr
    assert is_same(tree, server.home / "back"), "rclone restores the same files"
    done = run("restic", "init")
    assert done.returncode == 0, done.stderr
    run("rclone", "purge", "L:box")
    wait_until(lambda: not server.blob_files(), "the bucket of rclone is empty")
    run_through_a_kill(server, ["restic", "backup", "--limit-upload", "20000", str(tree)], environment)
    for args in (
        ["unlock"],
        ["check", "--read-data"],
        ["restore", "latest", "--target", str(server.home / "restored")],
    ):
        done = run("restic", *args)
        assert done.returncode == 0, done.stderr
    assert is_same(tree, server.home / "restored" / str(tree).lstrip("/")), "restic restores the same files"
