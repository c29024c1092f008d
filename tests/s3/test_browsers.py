"""Stored content is sandboxed, and foreign pages do not get the permissions of a default user without a password."""

import pytest

from tests.harness.s3_requests import contents, presign, send, send_form, send_signed, url_of
from tests.harness.s3_server import S3Server

PAGE = {"Origin": "https://page.example"}
POLICIES = {
    "text/html": "sandbox",
    "image/svg+xml": "sandbox",
    "image/png;,text/html": "sandbox",
    "application/pdf;,text/html": "sandbox",
    "video/mp4": "sandbox allow-same-origin",
    "application/pdf": None,
}


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server)
    server.client().create_bucket(Bucket="box")
    server.client().put_object(Bucket="box", Key="a", Body=b"private", ContentType="application/pdf")
    return server


def test_stored_and_overridden_types_are_sandboxed(server):
    s3 = server.client()
    for media_type, policy in POLICIES.items():
        s3.put_object(Bucket="box", Key="b", Body=b"xy", ContentType=media_type)
        overridden = s3.generate_presigned_url(
            "get_object", {"Bucket": "box", "Key": "a", "ResponseContentType": media_type}
        )
        for url, headers in (("/box/b", {}), ("/box/b", {"Range": "bytes=0-0"}), (overridden, {})):
            found = send(server, "GET", url, headers=headers).headers
            assert (found["content-type"], found["content-security-policy"]) == (media_type, policy)
            assert found["x-content-type-options"] == "nosniff"


def test_a_foreign_host_is_refused_without_a_password(server):
    for method, path in (("GET", "/"), ("GET", "/box"), ("GET", "/box/a"), ("DELETE", "/box/a")):
        reply = send(server, method, url_of(server, path, "page.example"))
        assert (reply.status, b"s3-domain" in reply.body) == (403, True)
    url = url_of(server, "/box/a", "page.example")
    assert send_signed(server, "GET", url).body == b"private"
    assert send(server, "GET", url_of(server, "/a", "box.localhost")).body == b"private"
    assert server.call("CONFIG", "SET", "s3-domain", "page.example") == b"OK"
    assert send(server, "GET", url).body == b"private"


def test_a_foreign_page_is_refused_without_a_password(server):
    delete = b"<Delete><Object><Key>a</Key></Object></Delete>"
    for page in (PAGE, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}):
        assert send_form(server, "/box", {"key": "a"}, page).status == 403
        assert send(server, "POST", "/box?delete", delete, page).status == 403
        assert send(server, "GET", "/box/a", headers=page).status == 403
    assert contents(server.client(), "box") == {"a": b"private"}
    assert send_form(server, "/box", {"key": "a"}).status == 204


def test_a_foreign_page_can_use_what_is_public_or_signed(server):
    s3 = server.client()
    s3.put_object(Bucket="box", Key="b", Body=b"public", ACL="public-read")
    assert send(server, "GET", url_of(server, "/box/b", "page.example"), headers=PAGE).body == b"public"
    assert send(server, "GET", presign(server, "GET", "/box/a"), headers=PAGE).body == b"private"
    assert send_form(server, "/box", s3.generate_presigned_post("box", "c")["fields"], PAGE).status == 204


def test_a_page_can_be_allowed(server):
    rule = {"AllowedOrigins": [PAGE["Origin"]], "AllowedMethods": ["POST", "PUT"]}
    server.client().put_bucket_cors(Bucket="box", CORSConfiguration={"CORSRules": [rule]})
    assert send_form(server, "/box", {"key": "b"}, PAGE).status == 204
    assert send(server, "PUT", "/box/b", headers=PAGE | {"x-amz-copy-source": "box/a"}).status == 403
    assert send(server, "GET", "/box/a", headers=PAGE).status == 403
    assert server.call("CONFIG", "SET", "http-cors-origins", PAGE["Origin"]) == b"OK"
    assert send(server, "GET", "/box/a", headers=PAGE).status == 200


def test_with_a_password_only_acls_decide(server):
    server.client().put_bucket_acl(Bucket="box", ACL="public-read-write")
    assert server.call("CONFIG", "SET", "requirepass", "password") == b"OK"
    assert send_form(server, url_of(server, "/box", "files.example"), {"key": "b"}, PAGE).status == 204
