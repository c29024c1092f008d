"""The commands of docs/from-minio.md, and those of `mc` in setup files.

A second Larder stands in for MinIO. The tests of `mc` are skipped unless it is installed, so one test replays its requests.
"""

import base64
import gzip
import json
import os
import random
import re
import shutil

import pytest

from tests.harness import ROOT
from tests.harness.programs import has_mc, run_program
from tests.harness.s3_requests import contents, send, send_chunked, send_signed, url_of
from tests.harness.s3_server import KEY, SECRET, RootKeyServer

pytestmark = pytest.mark.long

PAGE = (ROOT / "docs/from-minio.md").read_text()
HEADERS = {
    "CacheControl": "no-store",
    "ContentDisposition": 'attachment; filename="a.txt"',
    "ContentEncoding": "gzip",
    "ContentLanguage": "de",
    "ContentType": "text/x-a",
}
TAGS = [{"Key": "a", "Value": "1"}, {"Key": "b", "Value": "x y"}]
# The second is above the size from which both tools use a multipart upload here.
BODIES = {"small": gzip.compress(b"x"), "dir/large": gzip.compress(random.Random(1).randbytes(17 << 20), 0)}


needs_mc = pytest.mark.skipif(not has_mc(), reason="MinIO's client mc is not installed")


@pytest.fixture
def server(start_server):
    return start_server(kind=RootKeyServer)


@pytest.fixture
def source(start_server):
    source = start_server("--s3-buckets box:download", kind=RootKeyServer)
    for key, body in BODIES.items():
        source.client().put_object(
            Bucket="box", Key=key, Body=body, Metadata={"owner": "ann"}, Tagging="a=1&b=x%20y", **HEADERS
        )
    return source


def shell(server, script, status=0):
    """Runs commands with a configuration of their own, and returns their output."""
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": str(server.home),
        "AWS_EC2_METADATA_DISABLED": "true",
        "MC_UPDATE": "off",
        "MINIO_ROOT_USER": KEY,
        "MINIO_ROOT_PASSWORD": SECRET,
        "RCLONE_S3_UPLOAD_CUTOFF": "5M",
    }
    return run_program("sh", "-ec", script, status=status, env=variables, cwd=server.home).stdout


def documented(start, source, target):
    """Returns the block of the manual that begins with these words, with the addresses of these servers."""
    [block] = [block for block in re.findall(r"```sh\n\s*(.*?)```", PAGE, re.DOTALL) if block.startswith(start)]
    urls = {"9000": url_of(source, ""), "9100": url_of(target, "")}
    return re.sub(r"http://localhost:(\d+)", lambda found: urls[found[1]], block)


def assert_copied(server, tags):
    s3 = server.client()
    assert contents(s3, "box") == BODIES
    for key in BODIES:
        head = s3.head_object(Bucket="box", Key=key)
        assert ({name: head.get(name) for name in HEADERS}, head["Metadata"].get("owner")) == (HEADERS, "ann")
        assert s3.get_object_tagging(Bucket="box", Key=key)["TagSet"] == tags


@pytest.mark.skipif(not shutil.which("rclone"), reason="rclone is not installed")
def test_the_migration_with_rclone_keeps_headers_and_metadata(source, server):
    shell(server, documented("rclone config", source, server))
    assert_copied(server, tags=[])


@needs_mc
def test_the_migration_with_mc_also_keeps_tags_and_policies(source, server):
    source.client().put_object(Bucket="box", Key="deleted later", Body=b"x")
    shell(server, documented("mc alias", source, server))
    source.client().delete_object(Bucket="box", Key="deleted later")
    shell(server, documented("mc mirror", source, server))
    assert_copied(server, TAGS)
    assert send(server, "GET", "/box/small").body == BODIES["small"]


@needs_mc
def test_the_commands_of_a_setup_file(server):
    (server.home / "tree").mkdir()
    (server.home / "tree/a").write_bytes(b"a")
    (server.home / "tree/empty").touch()
    script = f"""
        mc alias set store {url_of(server, "")} "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
        mc ready store
        mc mb store/box
        mc anonymous set download store/box/public
        mc mb --ignore-existing store/box
        mc cp tree/a store/box/private
        mc mirror tree store/box/public
        printf piped | mc pipe store/box/piped
        mc anonymous get store/box/public
    """
    assert "is `download`" in shell(server, script)
    assert contents(server.client(), "box") == {
        "piped": b"piped",
        "private": b"a",
        "public/a": b"a",
        "public/empty": b"",
    }
    assert [send(server, "GET", f"/box/{key}").status for key in ("public/a", "private")] == [200, 403]
    shell(server, "mc anonymous set none store/box/public")
    assert send(server, "GET", "/box/public/a").status == 403
    shell(server, f"mc alias set wrong {url_of(server, '')} {KEY} wrong-secret", status=1)


@needs_mc
def test_mc_recognizes_the_access_of_startup_buckets(start_server):
    kinds = ("download", "upload", "public", "private")
    server = start_server("--s3-buckets", ",".join(f"{kind}:{kind}" for kind in kinds), kind=RootKeyServer)
    shell(server, f"mc alias set store {url_of(server, '')} {KEY} {SECRET}")
    for kind in kinds:
        assert f"is `{kind}`" in shell(server, f"mc anonymous get store/{kind}")


def test_the_requests_that_mc_sends(server):
    def error(reply):
        return re.findall(rb"<Code>(\w+)<", reply.body)

    # alias set, ready, mb
    assert error(send_signed(server, "GET", "/probe-bsign-0123456789/?location=")) == [b"NoSuchBucket"]
    assert send(server, "GET", "/minio/health/cluster").status == 200
    assert send_signed(server, "PUT", "/box/").status == 200
    # anonymous set download store/box/public
    assert error(send_signed(server, "GET", "/box/?policy=")) == [b"NoSuchBucketPolicy"]
    allow = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Resource": ["arn:aws:s3:::box"], "Sid": ""}
    statements = [
        allow | {"Action": ["s3:GetBucketLocation"]},
        allow | {"Action": ["s3:ListBucket"], "Condition": {"StringEquals": {"s3:prefix": ["public"]}}},
        allow | {"Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::box/public*"]},
    ]
    policy = json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()
    assert send_signed(server, "PUT", "/box/?policy=", policy).status == 204
    # cp and mirror --preserve
    listing = "/box/?delimiter=&encoding-type=url&fetch-owner=true&list-type=2&metadata=true&prefix="
    assert send_signed(server, "GET", listing).status == 200
    headers = {re.sub("(?<=.)([A-Z])", r"-\1", name): value for name, value in HEADERS.items()}
    for key, body in BODIES.items():
        properties = headers | {"X-Amz-Meta-Owner": "ann", "X-Amz-Tagging": "a=1&b=x+y"}
        assert send_chunked(server, f"/box/{key}", body, properties).status == 200
    assert_copied(server, TAGS)
    # pipe. The second checksum is the CRC32C of the first.
    part_sum, object_sum = (base64.b64encode(bytes.fromhex(digits)).decode() for digits in ("e3069283", "a73245a0"))
    created = send_signed(server, "POST", "/box/public/piped?uploads=", headers={"X-Amz-Checksum-Algorithm": "CRC32C"})
    upload = "uploadId=" + re.findall(r"<UploadId>(\w+)<", created.body.decode())[0]
    part = send_chunked(
        server, f"/box/public/piped?partNumber=1&{upload}", b"123456789", {"X-Amz-Checksum-Crc32c": part_sum}
    )
    listed = f"<PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag><ChecksumCRC32C>{part_sum}</ChecksumCRC32C>"
    body = f"<CompleteMultipartUpload><Part>{listed}</Part></CompleteMultipartUpload>".encode()
    assert (
        send_signed(server, "POST", f"/box/public/piped?{upload}", body, {"X-Amz-Checksum-Crc32c": object_sum}).status
        == 200
    )
    assert (send(server, "GET", "/box/public/piped").body, send(server, "GET", "/box/small").status) == (
        b"123456789",
        403,
    )


def test_a_read_returns_tags_only_to_a_client_that_asks_and_may(source):
    """`mc --preserve` sends this header."""
    asks = {"x-amz-tagging-directive": "ACCESS"}
    for method in ("GET", "HEAD"):
        assert send_signed(source, method, "/box/small", headers=asks).headers["x-amz-tagging"] == "a=1&b=x%20y"
        plain = send(source, method, "/box/small")
        assert (plain.status, plain.headers["x-amz-tagging"]) == (200, None)
        assert send(source, method, "/box/small", headers=asks).status == 403
    only_tags = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObjectTagging", "Resource": "arn:aws:s3:::box/*"}
    source.client().put_bucket_policy(Bucket="box", Policy=json.dumps({"Statement": [only_tags]}))
    assert send(source, "GET", "/box/small", headers=asks).status == 403


@needs_mc
def test_mc_and_rclone_use_versions_and_locks(server):
    address = f"http://127.0.0.1:{server.s3_port}"
    manual = "".join(re.findall(r"```sh\n(.*?)```", (ROOT / "docs/versioning.md").read_text(), re.DOTALL))
    setup = f"mc alias set larder {address} {KEY} {SECRET}; mc mb larder/photos; echo one > cat.jpg\n"
    shell(server, setup + manual.replace("mc legalhold set", "mc cp cat.jpg larder/backups/2026.tar; mc legalhold set"))
    assert contents(server.client(), "photos") == {"cat.jpg": b"one\n"}
    shell(server, "mc rm --force --versions --bypass larder/backups/2026.tar", status=1)
    assert "COMPLIANCE" in shell(server, "mc retention info larder/backups/2026.tar")
    shell(server, "echo two > cat.jpg; mc cp cat.jpg larder/photos/; mc cp cat.jpg larder/photos/dog.jpg")
    shell(server, "mc rm --force --recursive larder/photos; mc undo --force --recursive larder/photos")
    assert contents(server.client(), "photos") == {"cat.jpg": b"two\n", "dog.jpg": b"two\n"}
    shell(
        server,
        f"rclone config create larder s3 provider=Minio endpoint={address} access_key_id={KEY} secret_access_key={SECRET}",
    )
    assert sorted(shell(server, "rclone --s3-versions cat larder:photos --include 'cat*'").split()) == ["one", "two"]
    shell(server, "mc rb --force larder/photos")
