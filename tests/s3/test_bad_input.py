"""No value in a request stops the server."""

import base64
import json
import random
from urllib.parse import quote

import pytest

from tests.harness.s3_requests import send, send_form
from tests.harness.s3_server import KEY, S3Server

NUMBERS = [str(sign * 2**bits + step) for sign in (1, -1) for bits in (0, 31, 32, 63, 64) for step in (-1, 0)]
TIMES = [
    "Fri, 31 Dec 9999 23:59:59 GMT",
    "Mon, 01 Jan -9999 00:00:00 GMT",
    "9999-12-31T23:59:60-23:59",
    "99991231T235959Z",
]
RANGES = [f"bytes={first}-{last}" for first in ("", 0, 2**63 - 1) for last in ("", 0, 2**63 - 1, 2**64 - 1)]
TEXTS = ["", "=?=", "=?= =?=", "=?a?Q?=?=", '"', 'W/"', "*", "%", "ü", "/", "box/", "box/a", "box/a?", "a" * 3000]
SIGNATURES = ["AWS ", "AWS :", f"AWS {KEY}:", f"AWS4-HMAC-SHA256 Credential={KEY}/1/Ü/s3/, SignedHeaders=, Signature="]
VALUES = NUMBERS + TIMES + RANGES + TEXTS + SIGNATURES
HEADERS = """authorization content-md5 content-type date expires if-match if-modified-since if-none-match if-range
    if-unmodified-since origin range x-amz-checksum-crc32 x-amz-content-sha256 x-amz-copy-source x-amz-copy-source-range
    x-amz-copy-source-if-modified-since x-amz-date x-amz-decoded-content-length x-amz-if-match-last-modified-time
    x-amz-if-match-size x-amz-max-parts x-amz-meta-a x-amz-mp-object-size x-amz-part-number-marker x-amz-tagging"""
PARAMETERS = """Expires Signature X-Amz-Expires continuation-token delimiter key-marker marker max-buckets max-keys
    max-parts max-uploads part-number-marker partNumber prefix response-content-type response-expires upload-id-marker"""


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server)
    server.client().create_bucket(Bucket="box")
    return server


@pytest.mark.parametrize("value", ["=?=", "=?UTF-8?Q?a?= =?="])
def test_a_malformed_encoded_word_is_refused(server, value):
    assert send(server, "PUT", "/box/a", headers={"x-amz-meta-a": value}).status == 400
    assert send(server, "PUT", f"/box/a?x-amz-meta-a={quote(value)}").status == 400


def test_an_unsorted_list_of_signed_headers_can_have_any_text(server):
    text = f"AWS4-HMAC-SHA256 Credential={KEY}/1/Ü/s3/, SignedHeaders=ü;host, Signature="
    assert send(server, "GET", "/box/a", headers={"Authorization": text.encode().decode("latin-1")}).status == 400


def test_an_upload_with_a_forged_time_is_listed(server):
    server.call("BLOB", "BEGIN", "box", "a", "META", "::begun", 2**63 - 1)
    [upload] = server.client().list_multipart_uploads(Bucket="box")["Uploads"]
    assert upload["Initiated"].year < 9999


def test_deep_documents_are_refused(server):
    depth = 100_000
    for root, method, path in (("Delete", "POST", "/box?delete"), ("LifecycleConfiguration", "PUT", "/box?lifecycle")):
        body = f"<{root}>{'<And>' * depth}{'</And>' * depth}</{root}>".encode()
        assert send(server, method, path, body).status in (400, 501)
    assert send(server, "PUT", "/box?policy", b"[" * 10_000 + b"]" * 10_000).status == 400
    for conditions in (
        "[" * 5000 + "]" * 5000,
        "[[]]",
        '[["eq"]]',
        '[["eq", "", ""]]',
        '[["content-length-range", 1]]',
    ):
        text = f'{{"expiration": {json.dumps(TIMES[2])}, "conditions": {conditions}}}'
        fields = {"key": "a", "policy": base64.b64encode(text.encode()).decode(), "signature": ""}
        assert send_form(server, "/box", fields | {"AWSAccessKeyId": KEY}).status in (400, 403)
    assert send(server, "GET", "/box?" + "&".join(f"x-amz-{number:x}" for number in range(5000))).status == 400


@pytest.mark.long
def test_extreme_values_get_an_answer(server):
    s3, rng = server.client(), random.Random(1)
    upload = f"uploadId={s3.create_multipart_upload(Bucket='box', Key='a')['UploadId']}"
    s3.put_object(Bucket="box", Key="a", Body=b"abc")
    copy, attributes = {"x-amz-copy-source": "box/a"}, {"x-amz-object-attributes": "ObjectParts"}
    requests = [
        *(("GET", f"/{path}", {}) for path in ("?", "box?", "box?list-type=2", "box?uploads", "box?versions")),
        *((method, "/box/a?", {}) for method in ("GET", "HEAD", "PUT", "OPTIONS")),
        *((method, f"/box/a?{upload}", {}) for method in ("GET", "POST")),
        *(("PUT", path, copy) for path in ("/box/b?", f"/box/a?{upload}&partNumber=1")),
        ("GET", "/box/a?attributes", attributes),
        ("DELETE", "/box/b?", {}),
    ]
    for _ in range(1000):
        method, path, headers = rng.choice(requests)
        values = [rng.choice(VALUES) for _ in range(2)]
        headers = headers | {rng.choice(HEADERS.split()): values[0].encode().decode("latin-1")}
        path += f"&{rng.choice(PARAMETERS.split())}={quote(values[1], safe='')}"
        assert send(server, method, path, b"", headers).status != 500, (method, path, headers)
