"""The holder of a presigned URL gets the operation that was signed, and changes no lock, ACL or tag beyond it."""

import io
import tarfile
import time
from urllib.parse import parse_qsl, quote, urlencode, urlsplit

import botocore.session
import pytest
from botocore.auth import HmacV1QueryAuth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.harness.s3_requests import contents, error_of, send, send_form, send_signed, url_of
from tests.harness.s3_server import KEY, SECRET, RootKeyServer

MODEL = botocore.session.get_session().get_service_model("s3")
SIGNERS = {
    "s3": HmacV1QueryAuth(Credentials(KEY, SECRET)),
    "s3v4": S3SigV4QueryAuth(Credentials(KEY, SECRET), "s3", "us-east-1"),
}
# Version 2 does not sign the parameter that selects these, so their signature is that of another operation.
NEWER_THAN_VERSION_2 = {
    "GetBucketEncryption",
    "GetBucketPolicyStatus",
    "GetObjectLegalHold",
    "GetObjectRetention",
    "PutObjectLegalHold",
    "PutObjectRetention",
}
# Both kinds of listing need the same permission. GetObjectAttributes also needs a header, which is signed.
HARMLESS_IN_VERSION_2 = {"+list-type", "-list-type", "+attributes"}
VALUES = {"x-amz-copy-source": "box/a", "x-amz-object-attributes": "ETag"}
OBJECT = {"Bucket": "box", "Key": "a"}

both_versions = pytest.mark.parametrize("version", SIGNERS)


@pytest.fixture
def server(start_server):
    server = start_server(kind=RootKeyServer)
    server.client().create_bucket(Bucket="box", ObjectLockEnabledForBucket=True)
    server.client().put_object(**OBJECT, Body=b"first", Tagging="secret=yes")
    return server


def presign(server, version, method, path, query=None, headers=None):
    pairs = [f"{name}={quote(value, safe='')}" if value else name for name, value in (query or {}).items()]
    target = f"{path}?{'&'.join(pairs)}" if pairs else path
    request = AWSRequest(method, url_of(server, target), headers)
    SIGNERS[version].add_auth(request)
    return request.url


def without(url, name):
    start, query = url.split("?")
    return f"{start}?{'&'.join(pair for pair in query.split('&') if pair.split('=')[0] != name)}"


def request_of(name):
    """Returns the method and the path of an operation, with the parameters and the headers that it needs."""
    operation = MODEL.operation_model(name)
    target = urlsplit(operation.http.get("authPath", "").split("?")[0] or operation.http["requestUri"])
    # Each operation has a bucket of its own, so their order does not matter.
    path = target.path.format_map({"Bucket": name.lower(), "Key+": "a"}).lower()
    needed = {"querystring": dict(parse_qsl(urlsplit(operation.http["requestUri"]).query, True)), "header": {}}
    for member in operation.input_shape.required_members:
        place = operation.input_shape.members[member].serialization
        if place.get("location") in needed:
            needed[place["location"]][place["name"].lower() if place["location"] == "header" else place["name"]] = (
                VALUES.get(place["name"], "1")
            )
    return operation.http["method"], path, needed["querystring"], needed["header"]


def is_refused(reply):
    """The key has all permissions, so only the signature can be the reason for 403."""
    return reply.status in (403, 501)


@both_versions
def test_nothing_unsigned_selects_an_operation(server, version):
    """Each parameter and header that an operation needs is added to a URL that lacks it, and removed from one that has it."""
    accepted, denied, count = set(), set(), 0
    for name in MODEL.operation_names:
        method, path, query, headers = request_of(name)
        whole = presign(server, version, method, path, query, headers)
        status = send(server, method, whole, headers=headers).status
        if status == 403:
            denied.add(name)
        forged = {}
        for parameter, value in query.items():
            rest = {other: query[other] for other in query if other != parameter}
            url = presign(server, version, method, path, rest, headers)
            forged[f"+{parameter}"] = (f"{url}&{parameter}={value}", headers)
            if status not in (403, 501):
                forged[f"-{parameter}"] = (without(whole, parameter), headers)
        for header, value in headers.items():
            rest = {other: headers[other] for other in headers if other != header}
            url = presign(server, version, method, path, query, rest)
            forged[f"{header}:"] = (url, headers)
            forged[f"+{header}"] = (f"{url}&{header}={quote(value, safe='')}", rest)
        count += len(forged)
        for change, (url, sent) in forged.items():
            if not is_refused(send(server, method, url, headers=sent)):
                accepted.add(change)
    assert len(MODEL.operation_names) >= 99 and count >= 130
    assert (accepted, denied) == ((HARMLESS_IN_VERSION_2, NEWER_THAN_VERSION_2) if version == "s3" else (set(), set()))


@both_versions
def test_an_upload_url_changes_no_lock_acl_or_tag(server, version):
    s3 = server.client(config={"signature_version": version})
    s3.put_object_legal_hold(**OBJECT, LegalHold={"Status": "ON"})
    url = s3.generate_presigned_url("put_object", OBJECT)
    bodies = {
        "legal-hold": "<LegalHold><Status>OFF</Status></LegalHold>",
        "legal-%68old=": "<LegalHold><Status>OFF</Status></LegalHold>",
        "retention": "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>2999-01-01T00:00:00Z</RetainUntilDate></Retention>",
        "tagging": "<Tagging><TagSet></TagSet></Tagging>",
    }
    for parameter, body in bodies.items():
        assert send(server, "PUT", f"{url}&{parameter}", body.encode()).status == 403, parameter
    options = {
        "x-amz-acl": "public-read",
        "x-amz-tagging": "a=b",
        "x-amz-object-lock-legal-hold": "ON",
        "x-amz-object-lock-mode": "COMPLIANCE",
        "x-amz-bypass-governance-retention": "true",
    }
    form = s3.generate_presigned_post("box", "a")
    for name, value in options.items():
        assert send(server, "PUT", url, headers={name: value}).status == 403, name
        assert send(server, "PUT", f"{url}&{urlencode({name.title(): value})}").status == 403, name
    for name, value in (options | {"acl": "public-read", "tagging": bodies["tagging"]}).items():
        assert send_form(server, form["url"], form["fields"] | {name: value}).status == 403, name
    assert s3.get_object_legal_hold(**OBJECT)["LegalHold"] == {"Status": "ON"}
    found = s3.get_object(**OBJECT)
    assert (found["Body"].read(), found["TagCount"], found.get("ObjectLockMode")) == (b"first", 1, None)


def test_a_version_2_url_takes_unsigned_options_that_need_no_permission(server):
    upload = presign(server, "s3", "PUT", "/box/b")
    added = {"Content-Disposition": "inline", "If-None-Match": "*"}
    assert send(server, "PUT", f"{upload}&Cache-Control=no-cache&x-id=PutObject&page=7", b"second", added).status == 200
    download = presign(server, "s3", "GET", "/box/b", {"response-content-disposition": 'inline; filename="R&D"'})
    reply = send(server, "GET", f"{download}&v=2&metadata=true", headers={"Range": "bytes=0-2"})
    assert (reply.body, reply.headers["cache-control"]) == (b"sec", "no-cache")
    listing = presign(server, "s3", "GET", "/box")
    assert b"<KeyCount>1<" in send(server, "GET", f"{listing}&list-type=2&prefix=b&delimiter=/&max-keys=5").body


@pytest.mark.parametrize("operation", ["object_retention", "object_legal_hold"])
@pytest.mark.parametrize("method", ["get", "put"])
def test_version_2_signs_a_lock_as_it_signs_the_object(server, monkeypatch, method, operation):
    """This is a limit of the protocol: a server that refused the shortened URL would refuse the ordinary one."""
    now = time.time()
    monkeypatch.setattr(time, "time", lambda: now)
    parameter = operation.removeprefix("object_").replace("_", "-")
    for version in SIGNERS:
        s3 = server.client(config={"signature_version": version})
        for_lock, ordinary = (s3.generate_presigned_url(f"{method}_{name}", OBJECT) for name in (operation, "object"))
        shortened = without(for_lock, parameter)
        assert shortened != for_lock
        assert (shortened == ordinary) == (version == "s3")
        assert send(server, method.upper(), shortened).status == (200 if version == "s3" else 403)


def test_a_url_for_a_listing_reveals_no_tags(server):
    query = {"list-type": "2", "metadata": "true"}
    assert b"secret=yes" in send(server, "GET", presign(server, "s3v4", "GET", "/box", query)).body
    assert send(server, "GET", f"{presign(server, 's3', 'GET', '/box')}&{urlencode(query)}").status == 403


def test_a_signed_parameter_cannot_be_hidden_in_another(server):
    first = server.client().head_object(**OBJECT)["VersionId"]
    server.client().put_object(**OBJECT, Body=b"second")
    url = presign(server, "s3", "GET", "/box/a", {"response-content-type": "image", "versionId": first})
    assert send(server, "GET", url).body == b"first"
    assert send(server, "GET", url.replace("&versionId=", "%26versionId%3D")).status == 403


@both_versions
def test_a_url_for_an_object_does_not_reach_the_admin_api(server, version):
    path, agent = "/minio/admin/v3/list-canned-policies", {"User-Agent": "madmin-go/3"}
    url = presign(server, version, "GET", path)
    assert send(server, "GET", url).status == (403 if version == "s3" else 200)
    server.client().create_bucket(Bucket="minio")
    server.client().put_object(Bucket="minio", Key=path.removeprefix("/minio/"), Body=b"object")
    assert send(server, "GET", url, headers=agent).body == b"object"
    assert b"readwrite" in send_signed(server, "GET", path, headers=agent).body


@both_versions
def test_the_body_of_a_presigned_archive_sets_no_acl_and_no_tags(server, version):
    def upload(records):
        entry, output = tarfile.TarInfo("entry"), io.BytesIO()
        entry.pax_headers = {f"minio.metadata.{name}": value for name, value in records.items()}
        with tarfile.open(fileobj=output, mode="w") as tar:
            tar.addfile(entry)
        headers = {"x-amz-meta-snowball-auto-extract": "true"}
        return send(
            server, "PUT", presign(server, version, "PUT", "/box/tar", None, headers), output.getvalue(), headers
        )

    assert [upload(records).status for records in ({"x-amz-acl": "public-read"}, {"X-Amz-Tagging": "a=b"})] == [
        403,
        403,
    ]
    assert error_of(server.client().head_object, Bucket="box", Key="entry") == "404"
    assert upload({"Cache-Control": "no-cache"}).status == 200
    assert contents(server.client(), "box") == {"a": b"first", "entry": b""}


@both_versions
def test_the_signature_of_a_url_is_not_valid_in_a_header(server, version):
    """There it would count as the request of someone who knows the secret, and would outlast the URL."""
    url = presign(server, version, "GET", "/box/a")
    query = dict(parse_qsl(urlsplit(url).query))
    assert send(server, "GET", url).status == 200
    if version == "s3":
        url = url.split("?")[0]
        headers = {"Authorization": f"AWS {KEY}:{query['Signature']}", "Date": query["Expires"]}
    else:
        url = without(url, "X-Amz-Signature")
        fields = ", ".join(f"{name}={query[f'X-Amz-{name}']}" for name in ("Credential", "SignedHeaders", "Signature"))
        headers = {
            "Authorization": f"AWS4-HMAC-SHA256 {fields}",
            "x-amz-date": query["X-Amz-Date"],
            "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        }
    assert send(server, "GET", url, headers=headers).status == 403


def test_the_server_itself_compares_version_2_signatures(server):
    """`s3s` would compare them in variable time. Its refusal does not have this message."""
    wrong = server.client(secret="wrong", config={"signature_version": "s3"})
    form = wrong.generate_presigned_post("box", "a")
    replies = [
        send(server, "GET", wrong.generate_presigned_url("get_object", OBJECT)),
        send(server, "GET", wrong.generate_presigned_url("list_objects", {"Bucket": "box"})),
        send_form(server, form["url"], form["fields"]),
    ]
    assert [(reply.status, b"version 2 signature" in reply.body) for reply in replies] == [(403, True)] * 3
    with pytest.raises(wrong.exceptions.ClientError, match="version 2 signature"):
        wrong.get_object(**OBJECT)


def test_version_2_signs_the_bucket_in_a_host_name(server):
    query = urlsplit(presign(server, "s3", "GET", "/box/a")).query
    replies = [send(server, "GET", url_of(server, f"/a?{query}", f"{name}.localhost")) for name in ("box", "other")]
    assert [reply.status for reply in replies] == [200, 403]
