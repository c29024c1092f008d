"""Virtual-hosted and path-style addressing."""

import pytest

from tests.harness import Refused
from tests.harness.s3_requests import contents, send, send_form, send_signed, url_of
from tests.harness.s3_server import S3Server


@pytest.fixture
def server(start_server):
    server = start_server("--s3-domain 'Store.Example s3.store.example'", kind=S3Server, password="password")
    for bucket in ("one", "two", "my.box"):
        server.client().create_bucket(Bucket=bucket)
    server.client().put_object(Bucket="two", Key="f", Body=b"kept")
    return server


@pytest.mark.parametrize(
    ("host", "bucket"),
    [
        ("one.localhost", "one"),
        ("ONE.store.example.", "one"),
        ("one.s3.store.example", "one"),
        ("my.box.localhost", "my.box"),
    ],
)
def test_the_host_names_the_bucket(server, host, bucket):
    s3, url = server.client(), url_of(server, "/two/f", host.lower())
    assert (
        send_signed(server, "PUT", url, b"new", {"Host": host, "x-amz-expected-bucket-owner": "default"}).status == 200
    )
    assert contents(s3, bucket) == {"two/f": b"new"}
    assert b"<Key>two/f</Key>" in send_signed(server, "GET", url_of(server, "/?list-type=2", host.lower())).body
    assert send_signed(server, "DELETE", url).status == 204
    assert (contents(s3, bucket), contents(s3, "two")) == ({}, {"f": b"kept"})


def test_a_missing_bucket_is_not_looked_for_in_the_path(server):
    reply = send_signed(server, "DELETE", url_of(server, "/two/f", "new.localhost"))
    assert (reply.status, b"s3-domain" in reply.body) == (404, True)
    assert contents(server.client(), "two") == {"f": b"kept"}
    assert send_signed(server, "PUT", url_of(server, "/", "new.localhost")).status == 200
    assert contents(server.client(), "new") == {}


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_urls_forms_and_cors_use_the_host(server, version):
    s3, root = server.client(config={"signature_version": version}), url_of(server, "/", "one.localhost")
    form = s3.generate_presigned_post("one", "a")
    assert send_form(server, root, form["fields"]).status == 204
    assert send_form(server, url_of(server, "/", "two.localhost"), form["fields"]).status == 403
    rule = {"AllowedOrigins": ["https://app.example"], "AllowedMethods": ["PUT"]}
    server.client().put_bucket_cors(Bucket="one", CORSConfiguration={"CORSRules": [rule]})
    preflight = {"Origin": "https://app.example", "Access-Control-Request-Method": "PUT"}
    assert send(server, "OPTIONS", f"{root}two/f", headers=preflight).status == 200
    if version == "s3":
        # This signature is the same in both styles.
        query = s3.generate_presigned_url("get_object", {"Bucket": "one", "Key": "a"}).partition("?")[2]
        assert send(server, "GET", f"{root}a?{query}").body == b"form"


def test_path_style_works_under_any_other_host(server):
    server.client().create_bucket(Bucket="store")
    server.client().create_bucket(Bucket="127")
    hosts = ["one", "localhost", "127.0.0.1", "[::1]", "store.example", "s3.localhost", "files.other.example"]
    for host in hosts:
        assert send_signed(server, "GET", url_of(server, "/two/f", host)).body == b"kept", host


def test_path_style_under_localhost_needs_the_setting(server):
    # A virtual-hosted request for the key two/f in a missing bucket `storage` has the same bytes.
    url = url_of(server, "/two/f", "storage.localhost")
    assert send_signed(server, "GET", url).status == 404
    assert server.call("CONFIG", "SET", "s3-domain", "storage.localhost") == b"OK"
    assert send_signed(server, "GET", url).body == b"kept"


def test_a_bucket_under_an_unknown_domain_is_refused(server):
    for host in ("one.other.example", "my.box.other.example", "one.larder"):
        reply = send_signed(server, "DELETE", url_of(server, "/two/f", host))
        assert (reply.status, b"s3-domain" in reply.body) == (400, True), host
    assert contents(server.client(), "two") == {"f": b"kept"}
    assert server.call("CONFIG", "SET", "s3-domain", "one.other.example") == b"OK"
    assert send_signed(server, "GET", url_of(server, "/two/f", "one.other.example")).body == b"kept"


def test_a_bucket_that_is_created_through_a_host_of_its_name_disturbs_no_other(server):
    for bucket, host in (("files", "files.example.test"), ("minio", "minio.localhost")):
        assert send_signed(server, "PUT", url_of(server, f"/{bucket}", host)).status == 200
        assert send_signed(server, "GET", url_of(server, "/two/f", host)).body == b"kept"
        assert send_signed(server, "DELETE", url_of(server, "/two/f", f"{bucket}.other.example")).status == 400
        assert send_signed(server, "DELETE", url_of(server, f"/{bucket}", host)).status == 204


def test_minio_localhost_is_the_server_unless_it_is_a_bucket(server):
    def status(method, path):
        return send_signed(server, method, url_of(server, path, "minio.localhost")).status

    assert [status("GET", "/"), status("GET", "/two/f"), status("HEAD", "/"), status("PUT", "/")] == [
        200,
        200,
        404,
        200,
    ]
    assert [status("DELETE", "/two/f"), status("PUT", "/a")] == [204, 200]
    assert (contents(server.client(), "two"), contents(server.client(), "minio")) == ({"f": b"kept"}, {"a": b""})


def test_a_leading_slash_is_part_of_the_key_unless_the_setting_strips_it(server):
    s3 = server.client()
    assert send_signed(server, "GET", "/two//f").status == 404
    assert server.call("CONFIG", "SET", "s3-strip-leading-slash", "yes") == b"OK"
    s3.copy_object(Bucket="two", Key="//dir/g", CopySource={"Bucket": "two", "Key": "/f"})
    assert send_form(server, "/two", s3.generate_presigned_post("two", "/dir/h")["fields"]).status == 204
    assert [one["Key"] for one in s3.list_objects_v2(Bucket="two", Prefix="/dir/")["Contents"]] == ["dir/g", "dir/h"]
    s3.delete_objects(Bucket="two", Delete={"Objects": [{"Key": "/f"}, {"Key": "/dir/h"}]})
    assert (contents(s3, "two"), s3.get_object(Bucket="two", Key="/dir/g")["Body"].read()) == (
        {"dir/g": b"kept"},
        b"kept",
    )


def test_the_setting_takes_only_host_names(server):
    for value in ("https://a.example", "a.example:9000", "*.example", "a..example", "127.0.0.1"):
        assert isinstance(server.call("CONFIG", "SET", "s3-domain", value), Refused), value
