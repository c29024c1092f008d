"""`POST /v1/share` returns presigned S3 URLs."""

import contextlib
import time
from collections.abc import Iterator
from urllib.parse import quote, urlsplit

import pytest

from tests.harness import Http, Reply, Server, wait_until
from tests.harness.s3_server import KEY, SECRET, S3Server
from tests.harness.shards import detach


@pytest.fixture(scope="module")
def shared() -> Iterator[S3Server]:
    # With a password, only the signature can give access.
    with S3Server(password="secret") as server:
        server.start()
        server.call("BLOB", "CREATE", "files")
        server.call("BLOB", "PUT", "files", "a", "text")
        yield server


def share(server: Server, target: str, **headers: str) -> Reply:
    with contextlib.closing(server.http()) as http:
        return http.request("POST", f"/v1/share/files/{target}", **headers)


def download(url: str, method: str = "GET", port: int = 0) -> Reply:
    parts = urlsplit(url)
    with contextlib.closing(Http(port or parts.port or 0)) as http:
        return http.request(method, f"{parts.path}?{parts.query}", host=parts.netloc)


@pytest.mark.parametrize("name", ["dir/a b+c", "/a//b/", "ü?#&=%2F*~'", "a/../b", "./a", ".."])
def test_link_downloads_a_blob_with_any_name(shared, name):
    shared.call("BLOB", "PUT", "files", name, name)
    url = share(shared, quote(name, safe="")).json()["url"]
    assert not {".", ".."} & set(urlsplit(url).path.split("/")), "a browser would change the path"
    assert download(url).body == name.encode()


def test_link_allows_nothing_else_and_expires(shared):
    reply = share(shared, "a?expires=7d")
    link = reply.json()
    assert (link["key"], SECRET.encode() in reply.body) == (KEY, False)
    assert link["expires"] / 1000 - time.time() == pytest.approx(7 * 86400, abs=60)
    assert download(link["url"]).body == b"text"
    assert download(link["url"], "DELETE").status == 403
    assert download(link["url"].replace("/files/a?", "/files/b?")).status == 403
    brief = share(shared, "a?expires=1s").json()["url"]
    wait_until(lambda: download(brief).status == 403, "the link expires")


def test_link_is_signed_for_the_endpoint_of_a_proxy(shared):
    url = share(shared, "a?endpoint=HTTPS://S3.Larder.test:443/").json()["url"]
    assert url.startswith("https://s3.larder.test/files/a?")
    assert download(url, port=shared.s3_port).body == b"text"


def test_invalid_requests_are_refused(shared):
    options = ["expires=0", "expires=8d", "expires=x", "endpoint=larder", "endpoint=ftp://a", "endpoint=http://a/b"]
    for target in ("%ff", "%f", *(f"a?{option}" for option in options)):
        assert (target, share(shared, target).status) == (target, 400)
    assert share(shared, "absent").status == 404


def test_link_has_the_permissions_and_the_key_of_its_user(shared):
    shared.call("BLOB", "PUT", "files", "other", "text")
    shared.call("ACL", "SETUSER", "ann", "on", ">pw", "+@blob", "%R~files/a")
    ann = {"authorization": "Bearer ann:pw"}
    assert share(shared, "a", **ann).status == 409
    key, _ = shared.call("ACCESSKEY", "ADD", "ann")
    assert [share(shared, name, **ann).status for name in ("other", "absent")] == [403, 403]
    link = share(shared, "a", **ann).json()
    assert (link["key"], download(link["url"]).status) == (key.decode(), 200)
    shared.call("ACL", "SETUSER", "ann", "resetkeys")
    assert download(link["url"]).status == 403
    shared.call("ACL", "SETUSER", "ann", "%R~files/a")
    shared.call("ACCESSKEY", "DEL", key)
    assert download(link["url"]).status == 403


def test_server_without_s3_says_what_is_missing(server):
    server.call("BLOB", "CREATE", "files")
    server.call("BLOB", "PUT", "files", "a", "text")
    reply = share(server, "a")
    assert (reply.status, "s3-port" in reply.json()["detail"]) == (409, True)


@pytest.mark.long
def test_every_member_shares_while_database_0_is_detached(start_cluster):
    cluster = start_cluster(s3=True)
    detach(cluster, 0)
    for command in (
        ("BLOB", "CREATE", "files"),
        ("BLOB", "PUT", "files", "a", "text"),
        ("ACCESSKEY", "ADD", "default"),
    ):
        cluster.leader().call(*command)
    for node in cluster.nodes:
        assert download(share(node, "a").json()["url"]).body == b"text"


def test_metadata_name_that_is_no_header_name_is_left_out(shared):
    shared.call("BLOB", "PUT", "files", "odd", "text", "META", "a: 1\r\nplanted", "1", "META", "owner", "ada")
    shared.call("BLOB", "FIELD", "files", "odd", "a b", "1")
    reply = shared.http().request("GET", "/v1/blobs/files/odd")
    assert [name for name in reply.headers if "meta" in name or "planted" in name] == ["larder-meta-owner"]
    assert (reply.body, "sandbox" in reply.headers["content-security-policy"]) == (b"text", True)
    assert shared.client().get_object(Bucket="files", Key="odd")["Metadata"] == {"owner": "ada"}
