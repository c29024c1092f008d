"""The S3 API as its users meet it: boto3, rclone and restic, and a server that is killed in the middle of uploads.

Then each acknowledged object is there, whole; an upload in parts goes on where it was; and no file is left over.

What this deliberately is not: ceph/s3-tests, which ask about every header (docs/compatibility.md has their result).

Exit status 1 if a check fails.
"""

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
import sys
import tempfile
import threading
import time
import unittest.mock
import urllib.error
import urllib.request

import boto3
import botocore.auth
import botocore.awsrequest
import botocore.credentials
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from resp import Connection
from support import LARDER, Http, Server, attempt, demand, expect, free_port, parser, verdict
from tls_files import Authority

KEY, SECRET = "LARDERTESTKEY123", "a-secret-that-only-this-test-has"
PART_BYTES = 5 << 20
INLINE_BYTES_MAX = 48 << 10  # Smaller objects have no file.
WAIT_SECONDS = 30

# Clients of S3 that find no key would look for one elsewhere. All that are started here have one.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
ROUNDS = 3


class S3Server(Server):
    """A server with a port for S3, and an access key for the user `default`."""

    def __init__(self, template: str, flags: str = ""):
        self.s3_port = free_port()
        super().__init__(template, flags=f"--s3-port {self.s3_port} {flags}", http=True)
        self.start()
        expect(len(Connection(self.port).call("ACCESSKEY", "ADD", "default", KEY, SECRET)), 2)

    def client(self, **options):
        """boto3's client, which does not try again by itself."""
        options.setdefault("endpoint_url", f"http://127.0.0.1:{self.s3_port}")
        retries = {"total_max_attempts": 1}
        config = Config(retries=retries, s3={"addressing_style": "path"}, **options.pop("config", {}))
        return boto3.client(
            "s3",
            aws_access_key_id=options.pop("key", KEY),
            aws_secret_access_key=options.pop("secret", SECRET),
            region_name="us-east-1",
            config=config,
            **options,
        )

    def files(self) -> list[pathlib.Path]:
        """The files of all blobs."""
        return [path for path in (self.dir / "blobs").rglob("*") if path.is_file()]


def wait_until(holds, what: str):
    """Waits for a state."""
    ends_at = time.monotonic() + WAIT_SECONDS
    while not holds():
        demand(time.monotonic() < ends_at, what)
        time.sleep(0.01)


def refused(code: str, call, **arguments):
    """Expects an error of S3."""
    try:
        call(**arguments)
    except ClientError as error:
        expect(error.response["Error"]["Code"], code)
        return
    demand(False, f"{code} was expected")


def objects_are_what_boto3_expects(template: str) -> None:
    """Headers, metadata, tags, ranges, conditions, copies and pages."""
    with S3Server(template) as server:
        s3 = server.client()
        s3.create_bucket(Bucket="box")
        s3.create_bucket(Bucket="box")
        refused("BucketAlreadyExists", s3.create_bucket, Bucket="box", ACL="public-read")
        for size in (0, 10, 200_000):
            body, key = random.Random(size).randbytes(size), f"dir/a b+ü{size}"
            put = s3.put_object(
                Bucket="box", Key=key, Body=body, ContentType="text/x-a", CacheControl="no-store",
                Metadata={"owner": "ann"}, Tagging="a=1&b=2", ChecksumAlgorithm="SHA256", IfNoneMatch="*",
            )  # fmt: skip
            expect(put["ETag"], f'"{hashlib.md5(body).hexdigest()}"')
            refused("PreconditionFailed", s3.put_object, Bucket="box", Key=key, Body=b"x", IfNoneMatch="*")
            got = s3.get_object(Bucket="box", Key=key, ChecksumMode="ENABLED")
            expect(got["Body"].read() == body, True)
            expect(
                (got["ContentType"], got["CacheControl"], got["Metadata"]), ("text/x-a", "no-store", {"owner": "ann"})
            )
            expect(got["ChecksumSHA256"], base64.b64encode(hashlib.sha256(body).digest()).decode())
            expect(len(s3.get_object_tagging(Bucket="box", Key=key)["TagSet"]), 2)
            if size:
                got = s3.get_object(Bucket="box", Key=key, Range="bytes=2-5")
                expect((got["Body"].read(), got["ContentRange"]), (body[2:6], f"bytes 2-5/{size}"))
                expect(s3.get_object(Bucket="box", Key=key, Range="bytes=-3")["Body"].read(), body[-3:])
                refused("InvalidRange", s3.get_object, Bucket="box", Key=key, Range=f"bytes={size}-")
            refused("304", s3.get_object, Bucket="box", Key=key, IfNoneMatch=put["ETag"])
            source = {"Bucket": "box", "Key": key}
            s3.copy_object(Bucket="box", Key="copy", CopySource=source)
            head = s3.head_object(Bucket="box", Key="copy")
            expect((head["ETag"], head["Metadata"], head["ContentLength"]), (put["ETag"], {"owner": "ann"}, size))
        page = s3.list_objects_v2(Bucket="box", Delimiter="/")
        expect([key["Key"] for key in page["Contents"]], ["copy"])
        expect(page["CommonPrefixes"], [{"Prefix": "dir/"}])
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket="box", PaginationConfig={"PageSize": 1})
        expect(len([key for page in pages for key in page["Contents"]]), 4)
        # restic sends an empty delimiter, which is none.
        expect(len(s3.list_objects(Bucket="box", Delimiter="", Prefix="dir/")["Contents"]), 3)
        # An object is removed only if it is the one that the client knows.
        refused("PreconditionFailed", s3.delete_object, Bucket="box", Key="copy", IfMatchSize=1)
        wrong = {"Key": "copy", "ETag": put["ETag"], "Size": 1}
        expect(s3.delete_objects(Bucket="box", Delete={"Objects": [wrong]})["Errors"][0]["Code"], "PreconditionFailed")
        s3.delete_object(Bucket="box", Key="absent", IfMatchSize=1)
        s3.put_object(Bucket="box", Key="short", Body=b"x")
        s3.delete_object(Bucket="box", Key="short", IfMatchSize=1)
        refused("404", s3.head_object, Bucket="box", Key="short")
        versions = s3.list_object_versions(Bucket="box")["Versions"]
        expect({version["VersionId"] for version in versions}, {"null"})
        # The same object over the other API.
        expect(Http(server.http_port).ask("HEAD", "/v1/blobs/box/copy").headers["larder-meta-owner"], "ann")
        refused("BucketNotEmpty", s3.delete_bucket, Bucket="box")
        objects = [{"Key": version["Key"], "VersionId": "null"} for version in versions]
        expect(len(s3.delete_objects(Bucket="box", Delete={"Objects": objects})["Deleted"]), 4)
        s3.delete_bucket(Bucket="box")
        refused("NoSuchBucket", s3.list_objects_v2, Bucket="box")
        wait_until(lambda: not server.files(), "files of removed objects go")


def damaged_bodies_are_refused(template: str) -> None:
    """Every checksum is verified, also one that follows the body over TLS, and nothing is stored."""
    with tempfile.TemporaryDirectory() as home:
        authority, port = Authority(pathlib.Path(home) / "authority", "authority"), free_port()
        certificate, key = authority.sign("server")
        flags = f"--s3-tls-port {port} --tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
        with S3Server(template, flags) as server:
            refuse_damaged_bodies(server, f"https://localhost:{port}", str(authority.certificate))


def refuse_damaged_bodies(server: S3Server, tls_url: str, authority: str) -> None:
    """See above."""
    s3, http = server.client(), Http(server.http_port)
    s3.create_bucket(Bucket="box")
    for size in (10, 200_000):
        body = b"x" * size
        for wrong in ({"ContentMD5": base64.b64encode(bytes(16)).decode()}, {"ChecksumCRC32": "AAAAAA=="}):
            refused("BadDigest", s3.put_object, Bucket="box", Key="a", Body=body, **wrong)
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        expect(http.ask("PUT", "/v1/blobs/box/b", body, content_md5=md5).status, 204)
        expect(http.ask("PUT", "/v1/blobs/box/a", body + b"y", content_md5=md5).status, 400)
        # Over TLS, boto3 sends chunks and the checksum behind them.
        tls = server.client(endpoint_url=tls_url, verify=authority)
        tls.put_object(Bucket="box", Key="c", Body=body, ChecksumAlgorithm="SHA1")
        got = s3.get_object(Bucket="box", Key="c")
        expect((got["Body"].read() == body, got.get("ContentEncoding")), (True, None))
        # Chunks that the signature does not announce are no data.
        expect(put_with_trailer(server, "a", body, bytes(20), is_announced=False), 400)
        for sum_of_body, status in ((hashlib.sha1(body).digest(), 200), (bytes(20), 400)):
            expect(put_with_trailer(server, "d" if status == 200 else "a", body, sum_of_body), status)
    refused("NoSuchKey", s3.get_object, Bucket="box", Key="a")
    wait_until(lambda: len(server.files()) == 3, "refused bodies leave no file")


def put_with_trailer(server: S3Server, key: str, body: bytes, checksum: bytes, *, is_announced: bool = True) -> int:
    """Sends a body in a chunk, and its SHA-1 behind it."""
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


def fetched(url: str) -> tuple[int, bytes]:
    """Status and body of a GET without any header."""
    try:
        with urllib.request.urlopen(url) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, b""


def rights_are_those_of_the_user(template: str) -> None:
    """Links, public objects, buckets of one's own, and what guards refuse."""
    with S3Server(template) as server:
        admin = Connection(server.port)
        expect(admin.call("CONFIG", "SET", "requirepass", "x"), b"OK")
        for user, rules in (("ann", ["+@blob"]), ("bob", ["+@blob"]), ("eve", ["+@blob", "%R~box/*"])):
            admin.call("ACL", "SETUSER", user, "on", *rules)
        keys = {
            user: [part.decode() for part in admin.call("ACCESSKEY", "ADD", user)] for user in ("ann", "bob", "eve")
        }
        ann, bob, eve = (server.client(key=keys[user][0], secret=keys[user][1]) for user in keys)
        ann.create_bucket(Bucket="box")
        ann.put_object(Bucket="box", Key="a", Body=b"private")
        ann.put_object(Bucket="box", Key="b", Body=b"public", ACL="public-read")
        expect([bucket["Name"] for bucket in ann.list_buckets()["Buckets"]], ["box"])
        expect(bob.list_buckets()["Buckets"], [])
        refused("BucketAlreadyExists", bob.create_bucket, Bucket="box")
        for client in (bob, eve):
            refused("AccessDenied", client.put_object, Bucket="box", Key="a", Body=b"x")
        refused("AccessDenied", bob.get_object, Bucket="box", Key="a")
        refused("AccessDenied", bob.list_objects_v2, Bucket="box")
        expect(eve.get_object(Bucket="box", Key="a")["Body"].read(), b"private")
        url = f"http://127.0.0.1:{server.s3_port}/box"
        expect([fetched(f"{url}/{key}") for key in "ab"], [(403, b""), (200, b"public")])
        # Both versions of the signature sign links; more than a week is refused.
        for version in ("s3", "s3v4"):
            client = server.client(key=keys["ann"][0], secret=keys["ann"][1], config={"signature_version": version})
            link = lambda seconds, client=client, verb="get_object": client.generate_presigned_url(
                verb, {"Bucket": "box", "Key": "a"}, ExpiresIn=seconds
            )
            expect(fetched(link(60)), (200, b"private"))
            expect(fetched(link(60).replace("/a?", "/b%20?"))[0], 403)
            path = link(60, verb="put_object").partition(str(server.s3_port))[2]
            expect(Http(server.s3_port).ask("PUT", path.replace("/a?", "/b?"), b"new").status, 403)
            expect(Http(server.s3_port).ask("PUT", path, b"new").status, 200)
            expect(fetched(link(60)), (200, b"new"))
            ann.put_object(Bucket="box", Key="a", Body=b"private")
        expect(fetched(link(604_801))[0], 403)
        # A host that is no address is not a bucket.
        localhost = server.client(
            key=keys["ann"][0], secret=keys["ann"][1], endpoint_url=f"http://localhost:{server.s3_port}"
        )
        expect(localhost.get_object(Bucket="box", Key="b")["Body"].read(), b"public")
        rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://*.example"], "ExposeHeaders": ["ETag"]}
        ann.put_bucket_cors(Bucket="box", CORSConfiguration={"CORSRules": [rule]})
        expect(ann.get_bucket_cors(Bucket="box")["CORSRules"], [rule])
        door = Http(server.s3_port)
        asked = door.ask("OPTIONS", "/box/b", origin="https://a.example", access_control_request_method="GET")
        expect((asked.status, asked.headers["access-control-allow-origin"]), (200, "https://a.example"))
        expect(door.ask("OPTIONS", "/box/b", origin="https://b.test", access_control_request_method="GET").status, 403)


def a_new_key_leads_to_the_server_that_gave_it(template: str) -> None:
    """`larder keys add` names the port of S3 also if it was not told, because programs would send the key to Amazon."""

    def add(server: Server) -> subprocess.CompletedProcess:
        words = [LARDER, "keys", "add", "default", "--port", str(server.port)]
        return subprocess.run(words, capture_output=True, text=True, check=True)

    with S3Server(template) as server:
        said = add(server).stdout
        demand(f"export AWS_ENDPOINT_URL=http://127.0.0.1:{server.s3_port}\n" in said, said)
    with Server(template) as server:
        server.start()
        warned = add(server).stderr
        demand("AWS_ENDPOINT_URL is not set" in warned, warned)


def uploads_in_parts_survive_a_kill(template: str) -> None:
    """Their parts are there after a restart, over both APIs, and the object is whole."""
    with S3Server(template) as server:
        s3, dice = server.client(), random.Random(1)
        s3.create_bucket(Bucket="box")
        parts = [dice.randbytes(PART_BYTES), dice.randbytes(PART_BYTES), dice.randbytes(70_000)]
        upload = s3.create_multipart_upload(Bucket="box", Key="film", ContentType="video/mp4")["UploadId"]
        same = {"Bucket": "box", "Key": "film", "UploadId": upload}
        sent = {2: s3.upload_part(**same, PartNumber=2, Body=parts[1])["ETag"]}
        s3.upload_part(**same, PartNumber=1, Body=b"replaced" * 1000)
        sent[1] = s3.upload_part(**same, PartNumber=1, Body=parts[0])["ETag"]
        native = Http(server.http_port).ask("POST", "/v1/blobs/box/native").json()["upload"]
        path = f"/v1/blobs/box/native?upload={native}"
        expect(Http(server.http_port).ask("PUT", path, parts[2]).status, 204)
        server.kill9()
        server.start()
        expect([part["PartNumber"] for part in s3.list_parts(**same)["Parts"]], [1, 2])
        sent[3] = s3.upload_part(**same, PartNumber=3, Body=parts[2])["ETag"]
        named = [{"PartNumber": number, "ETag": sent[number]} for number in sorted(sent)]
        refused("InvalidPartOrder", s3.complete_multipart_upload, **same, MultipartUpload={"Parts": named[::-1]})
        done = s3.complete_multipart_upload(**same, MultipartUpload={"Parts": named})
        sums = b"".join(hashlib.md5(part).digest() for part in parts)
        expect(done["ETag"], f'"{hashlib.md5(sums).hexdigest()}-3"')
        got = s3.get_object(Bucket="box", Key="film")
        expect((got["Body"].read() == b"".join(parts), got["ContentType"]), (True, "video/mp4"))
        expect(s3.get_object(Bucket="box", Key="film", PartNumber=3)["Body"].read() == parts[2], True)
        door = Http(server.http_port)
        expect(door.ask("HEAD", path).headers["upload-offset"], str(len(parts[2])))
        expect(door.ask("PUT", f"{path}&offset={len(parts[2])}", b"end").status, 204)
        expect(door.ask("POST", path).status, 204)
        expect(s3.get_object(Bucket="box", Key="native")["Body"].read() == parts[2] + b"end", True)
        s3.abort_multipart_upload(
            Bucket="box", Key="x", UploadId=s3.create_multipart_upload(Bucket="box", Key="x")["UploadId"]
        )
        expect(s3.list_multipart_uploads(Bucket="box").get("Uploads"), None)
        wait_until(lambda: len(server.files()) == 5, "replaced parts go")


def parts_keep_their_checksums(template: str) -> None:
    """After an upload was completed, and if a client asks for the completion again."""
    with S3Server(template) as server:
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
                expect(again[name], done[name])
        sums = [base64.b64encode(hashlib.sha256(bodies[at]).digest()).decode() for at in (0, 2)]
        for number, expected in enumerate(sums, 1):
            got = s3.get_object(**same, PartNumber=number, ChecksumMode="ENABLED")
            expect((got["ChecksumSHA256"], got["ChecksumType"]), (expected, "COMPOSITE"))
        wanted = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
        found = s3.get_object_attributes(**same, ObjectAttributes=wanted)
        expect((found["ETag"], found["ObjectSize"]), (done["ETag"].strip('"'), PART_BYTES + 3))
        expect([part["ChecksumSHA256"] for part in found["ObjectParts"]["Parts"]], sums)


def send_form(server: S3Server, form: dict, fields: dict, file: str = "cat.jpg"):
    """Sends a form as a browser does. `form` is that of `generate_presigned_post`."""
    texts = [
        f'--x\r\nContent-Disposition: form-data; name="{name}"\r\n\r\n{value}\r\n' for name, value in fields.items()
    ]
    head = f'--x\r\nContent-Disposition: form-data; name="file"; filename="{file}"\r\nContent-Type: image/jpeg\r\n\r\n'
    path = form["url"].partition(str(server.s3_port))[2]
    body = "".join([*texts, head, "miaow", "\r\n--x--\r\n"]).encode()
    return Http(server.s3_port).ask("POST", path, body, content_type="multipart/form-data; boundary=x")


def web_forms_store_objects(template: str) -> None:
    """Their policy covers the key with the name of the file in it, and the access rules."""
    with S3Server(template) as server:
        expect(Connection(server.port).call("CONFIG", "SET", "requirepass", "x"), b"OK")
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
        expect(stored.status, 303)
        expect(stored.headers["location"], f"{url}/next?a=1&bucket=box&key=in%2Fcat.jpg&etag=%22{etag}%22")
        expect(fetched(f"{url}/in/cat.jpg"), (200, b"miaow"))
        expect(s3.get_object_tagging(Bucket="box", Key="in/cat.jpg")["TagSet"], [{"Key": "a", "Value": "b"}])
        for wrong in ({"key": "in/dog.jpg"}, {"acl": "private"}, {"acl": ""}, {"x-amz-meta-a": "b"}):
            expect(send_form(server, form, fields | wrong).status, 403)
        expect(send_form(server, form, fields | {"x-ignore-a": "b" * 100_000}).status, 400)
        # A form may be signed long before it is sent: its policy has an end.
        signer = server.client(config={"signature_version": "s3v4"})
        early = datetime.datetime.now(datetime.UTC) - datetime.timedelta(hours=1)
        with unittest.mock.patch("botocore.auth.get_current_datetime", lambda: early):
            form = signer.generate_presigned_post("box", "early")
            ended = signer.generate_presigned_post("box", "early", ExpiresIn=-1)
        expect(send_form(server, form, form["fields"]).status, 204)
        expect(send_form(server, ended, ended["fields"]).status, 403)


def requests_are_read_as_s3_reads_them(template: str) -> None:
    """Names of buckets, the time of a request, and checksums that are none."""
    with S3Server(template) as server:
        s3 = server.client()
        for name in ("a.-b", "a-.b"):
            refused("InvalidBucketName", s3.create_bucket, Bucket=name)
        # One that is there can be used.
        expect(Connection(server.port).call("BLOB", "CREATE", "a.-b", "owner", "default"), b"OK")
        s3.create_bucket(Bucket="a.-b")
        s3.put_object(Bucket="a.-b", Key="a", Body=b"x")
        change = lambda **headers: lambda params, **_: params["headers"].update(headers)
        # boto3 then sends the header Date alone.
        s3.meta.events.register("before-call.s3.PutObject", change(Date="now"), "change")
        s3.put_object(Bucket="a.-b", Key="a", Body=b"x")
        s3.meta.events.unregister("before-call.s3.PutObject", unique_id="change")
        s3.meta.events.register("before-call.s3.PutObject", change(**{"Content-MD5": ""}))
        refused("InvalidDigest", s3.put_object, Bucket="a.-b", Key="a", Body=b"x")
        try:
            server.client(secret="x" * 40).list_buckets()
        except ClientError as error:
            demand("secret" in error.response["Error"]["Message"], error.response)
        else:
            demand(False, "a wrong secret was accepted")


def a_blob_of_many_parts_is_copied(template: str) -> None:
    """The list of its files is too long for its record."""
    with S3Server(template) as server:
        s3, door = server.client(), Http(server.http_port)
        s3.create_bucket(Bucket="box")
        upload = door.ask("POST", "/v1/blobs/box/many").json()["upload"]
        path, body = f"/v1/blobs/box/many?upload={upload}", b"".join(b"%03d" % number for number in range(105))
        for offset in range(0, len(body), 3):
            expect(door.ask("PUT", f"{path}&offset={offset}", body[offset : offset + 3]).status, 204)
        expect(door.ask("POST", path).status, 204)
        s3.copy_object(Bucket="box", Key="copy", CopySource={"Bucket": "box", "Key": "many"})
        expect(door.ask("PUT", "/v1/blobs/box/native", larder_copy_from="box/many").status, 204)
        server.kill9()
        server.start()
        for key in ("many", "copy", "native"):
            expect(s3.get_object(Bucket="box", Key=key)["Body"].read(), body)
            s3.delete_object(Bucket="box", Key=key)
        wait_until(lambda: not server.files(), "all files of removed objects go")


def put_until_killed(server: S3Server, name: str, known: dict, seed: float):
    """Replaces an object again and again. `known` has what was answered last, and what was being sent."""
    dice, s3 = random.Random(seed), server.client()
    with contextlib.suppress(BotoCoreError, ClientError, OSError):
        while True:
            known[name][1] = dice.randbytes(dice.choice([100, INLINE_BYTES_MAX + 1, 2_000_000]))
            s3.put_object(Bucket="box", Key=name, Body=known[name][1])
            known[name][0] = known[name][1]


def answered_objects_survive_a_kill(template: str) -> str:
    """What was acknowledged is whole, what was not is there whole or not at all, and no file is left over."""
    dice, known = random.Random(2), {f"object-{number}": [None, None] for number in range(3)}
    with S3Server(template) as server:
        server.client().create_bucket(Bucket="box")
        for _ in range(ROUNDS):
            writers = [
                threading.Thread(target=put_until_killed, args=(server, name, known, dice.random())) for name in known
            ]
            for writer in writers:
                writer.start()
            time.sleep(dice.uniform(0.2, 1))
            server.kill9()
            for writer in writers:
                writer.join()
            server.start()
            s3, file_count = server.client(), 0
            for name, (answered, sent) in known.items():
                found = None
                with contextlib.suppress(s3.exceptions.NoSuchKey):
                    found = s3.get_object(Bucket="box", Key=name)["Body"].read()
                demand(found in (answered, sent), f"{name} is neither what was answered nor what was being sent")
                file_count += found is not None and len(found) > INLINE_BYTES_MAX
                known[name] = [found, found]
            expect(len(server.files()), file_count)
        return f"{ROUNDS} kills"


def folder(home: pathlib.Path) -> pathlib.Path:
    """A tree of files, some of them large and some empty."""
    dice, root = random.Random(3), home / "tree"
    for number, size in enumerate([0, 1, 5000, 60_000, 3_000_000, 12_000_000]):
        path = root / f"folder {number % 3}" / f"file-{number}.bin"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(dice.randbytes(size))
    return root


def is_same(one: pathlib.Path, other: pathlib.Path) -> bool:
    """Whether two trees have the same files with the same bytes."""
    names = [sorted(str(path.relative_to(root)) for path in root.rglob("*") if path.is_file()) for root in (one, other)]
    return names[0] == names[1] and not any(filecmp.cmpfiles(one, other, names[0], shallow=False)[1:])


def run_through_a_kill(server: S3Server, command: list[str], environment: dict) -> None:
    """Kills the server while a program uploads, and runs the program again."""
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as program:
        wait_until(lambda: server.files() or program.poll() is not None, "an upload has begun")
        server.kill9()
        program.kill()
    server.start()
    done = subprocess.run(command, check=False, env=environment, capture_output=True, text=True)
    demand(done.returncode == 0, done.stderr)


def rclone_and_restic_keep_a_folder(template: str) -> None:
    """Through a kill in the middle of an upload; what comes back is compared byte by byte."""
    with S3Server(template) as server:
        url = f"http://127.0.0.1:{server.s3_port}"
        tree, environment = folder(server.home), {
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
        run = lambda *words: subprocess.run(words, check=False, env=environment, capture_output=True, text=True)
        run_through_a_kill(server, ["rclone", "sync", "--bwlimit", "20M", str(tree), "L:box/tree"], environment)
        for words in (["check", str(tree), "L:box/tree"], ["sync", "L:box/tree", str(server.home / "back")]):
            done = run("rclone", *words)
            demand(done.returncode == 0, done.stderr)
        demand(is_same(tree, server.home / "back"), "rclone brings back what it took")
        done = run("restic", "init")
        demand(done.returncode == 0, done.stderr)
        run("rclone", "purge", "L:box")
        wait_until(lambda: not server.files(), "the bucket of rclone is empty")
        run_through_a_kill(server, ["restic", "backup", "--limit-upload", "20000", str(tree)], environment)
        for words in (
            ["unlock"],
            ["check", "--read-data"],
            ["restore", "latest", "--target", str(server.home / "restored")],
        ):
            done = run("restic", *words)
            demand(done.returncode == 0, done.stderr)
        demand(is_same(tree, server.home / "restored" / str(tree).lstrip("/")), "restic brings back what it took")


def main():
    options = parser(__doc__, only=True).parse_args()
    checks = [
        objects_are_what_boto3_expects,
        damaged_bodies_are_refused,
        rights_are_those_of_the_user,
        a_new_key_leads_to_the_server_that_gave_it,
        uploads_in_parts_survive_a_kill,
        parts_keep_their_checksums,
        web_forms_store_objects,
        requests_are_read_as_s3_reads_them,
        a_blob_of_many_parts_is_copied,
        answered_objects_survive_a_kill,
        rclone_and_restic_keep_a_folder,
    ]
    passed = [attempt(check, options.server_command) for check in checks if options.only in check.__name__]
    sys.exit(verdict(passed))


if __name__ == "__main__":
    main()
