"""An unsupported option of an HTTP request is refused only if ignoring it would break a promise."""

import base64
import hashlib

import pytest

from tests.harness import Http, Server

PAST = "Sun, 06 Nov 1994 08:49:37 GMT"
BLOB = "/v1/blobs/files/f"
LARGE = bytes(range(256)) * 5000


def md5(body):
    return base64.b64encode(hashlib.md5(body).digest()).decode()


def digest(body, algorithm="sha-256"):
    return f"{algorithm}=:{base64.b64encode(hashlib.new(algorithm.replace('-', ''), body).digest()).decode()}:"


@pytest.fixture(scope="module")
def shared_server():
    with Server(http=True, ports=["json", "kalavara-volume", "minikeyvalue"]) as server:
        server.start()
        yield server


@pytest.fixture
def server(shared_server):
    """A server with a string, a hash, a set, a list and a blob."""
    for command in ["FLUSHALL", "SET k old", "HSET h f old", "SADD s a b", "RPUSH l a b", "BLOB CREATE files"]:
        shared_server.call(*command.split())
    assert shared_server.http().request("PUT", BLOB, b"old").status == 204
    return shared_server


def contents(server):
    blob = server.http().request("GET", BLOB)
    return {key: str(server.call("DUMP", key)) for key in server.call("KEYS", "*")}, blob.body, blob.headers["etag"]


REFUSED = [
    ("PUT /v1/hashes/h/f", b"new", {"If-Match": '"999"'}),
    ("PUT /v1/hashes/h/f", b"new", {"If-None-Match": "*"}),
    ("DELETE /v1/sets/s/a", None, {"If-Match": '"999"'}),
    ("GET /v1/hashes/h/f", None, {"If-Match": '"999"'}),
    ("GET /v1/set/k/new", None, {"If-None-Match": "*"}),
    ("POST /v1/command", ["DEL", "k"], {"If-Match": '"999"'}),
    ("DELETE /v1/kv/k", None, {"If-None-Match": "*"}),
    ("PUT /v1/kv/k", b"new", {"If-Unmodified-Since": PAST}),
    (f"PUT {BLOB}", b"new", {"If-Unmodified-Since": PAST}),
    (f"DELETE {BLOB}", None, {"If-Unmodified-Since": PAST}),
    (f"PUT {BLOB}", b"new", {"If-None-Match": '"a", "b"'}),
    (f"POST {BLOB}", None, {"If-None-Match": "*"}),
    ("PUT /v1/kv/k", b"new", {"Range": "bytes=0-0"}),
    (f"DELETE {BLOB}", None, {"Range": "bytes=0-0"}),
    ("DELETE /v1/kv/k", None, {"Content-Range": "bytes 0-0/3"}),
    ("PUT /v1/kv/k", b"new", {"Content-MD5": md5(b"other")}),
    ("POST /v1/lists/l", ["c"], {"Content-MD5": "nonsense"}),
    ("PUT /v1/kv/k", b"new", {"Content-Digest": "sha-256=:AAAA:"}),
    (f"PUT {BLOB}", b"new", {"Repr-Digest": "sha-256=:AAAA:"}),
    (f"PUT {BLOB}", b"new", {"Digest": "sha-256=AAAA"}),
    ("PUT /v1/kv/k", None, {"Larder-Copy-From": "files/f"}),
    (f"PUT {BLOB}", b"new", {"Larder-Copy-From": "files/f"}),
    ("PUT /v1/kv/k", b"new", {"Content-Digest": digest(b"other")}),
    ("PUT /v1/kv/k", b"new", {"Content-Digest": f"{digest(b'new')}, {digest(b'other', 'sha-512')}"}),
    ("PUT /v1/kv/k", b"new", {"Content-Digest": "unknown=:AAAA:"}),
    (f"PUT {BLOB}", b"new", {"Repr-Digest": digest(b"other")}),
    (f"PUT {BLOB}", LARGE, {"Content-Digest": digest(b"other")}),
    (f"PUT {BLOB}", LARGE, {"Content-MD5": md5(b"other"), "Content-Digest": digest(LARGE)}),
    (f"PUT {BLOB}", None, {"Larder-Copy-From": "files/f", "Repr-Digest": digest(b"old")}),
    ("PUT /v1/kv/k?ttl=100&ttl=1", b"new", {}),
    ("DELETE /v1/kv/k?db=0&db=1", None, {}),
    (f"PUT {BLOB}?offset=3", b"new", {}),
    (f"DELETE {BLOB}?upload=%zz", None, {}),
    ("POST /v1/lists/l/pop", {"side": "right"}, {}),
    ("PUT /v1/blobs/lost", b"bytes", {}),
]


@pytest.mark.parametrize(("target", "body", "headers"), REFUSED, ids=[f"{row[0]} {list(row[2])}" for row in REFUSED])
def test_unsupported_option_is_refused_and_changes_nothing(server, target, body, headers):
    before = contents(server)
    assert server.http().request(*target.split(), body, headers).status == 400
    assert contents(server) == before


ACCEPTED = [
    ("PUT /v1/kv/k", b"new", {"Content-Digest": digest(b"new")}),
    ("PUT /v1/kv/k", b"new", {"Content-Digest": f"unknown=:AAAA:, {digest(b'new', 'sha-512')}"}),
    ("PUT /v1/kv/k", b"new", {"Digest": digest(b"new").replace(":", "").replace("sha", "SHA", 1)}),
    (f"PUT {BLOB}", b"new", {"Repr-Digest": digest(b"new")}),
    (f"PUT {BLOB}", LARGE, {"Content-MD5": md5(LARGE), "Content-Digest": digest(LARGE)}),
    ("PUT /v1/blobs/files/copy", None, {"Larder-Copy-From": "files/f", "Content-MD5": md5(b"")}),
    (f"PUT {BLOB}?offset=0", b"new", {}),
    ("PUT /v1/sets/s/m", b"true", {}),
    ("DELETE /v1/kv/k", {"reason": "old"}, {}),
    ("POST /v1/lists/l/pop?side=right", {"side": "right"}, {}),
    ("PUT /v1/kv/k?db=0&db=%30", b"new", {}),
    ("POST /v1/queues/q/jobs?for=1h", b"job", {}),
    ("PUT /v1/kv/k", b"new", {"Larder-Trace": "1", "Larder-Meta-Owner": "ann"}),
    ("POST /v1/command", ["DEL", "k"], {"Upstash-Response-Format": "resp2", "Range": "bytes=0-"}),
]


@pytest.mark.parametrize(("target", "body", "headers"), ACCEPTED, ids=[f"{row[0]} {list(row[2])}" for row in ACCEPTED])
def test_write_with_a_correct_checksum_or_a_harmless_option_succeeds(server, target, body, headers):
    before = contents(server)
    assert server.http().request(*target.split(), body, headers).status in (200, 201, 204)
    assert contents(server) != before or server.call("BLOB", "GET", "files", "copy") == b"old"


def test_reads_ignore_what_cannot_apply(server):
    client = server.http()
    assert client.request("GET", "/v1/kv/k", if_unmodified_since=PAST, content_range="bytes 0-0/3").body == b"old"
    assert client.request("GET", "/v1/hashes/h/f", if_match="*").body == b"old"
    assert client.request("GET", "/v1/lists/l?start=1&start=0").json() == ["b"]


def test_supported_options_are_accepted(server):
    client = server.http()
    assert client.request("PUT", "/v1/kv/k", b"new", content_md5=md5(b"new")).status == 204
    etag = client.request("GET", BLOB).headers["etag"]
    resumed = client.request("GET", BLOB, range="bytes=1-", if_match=etag, if_unmodified_since=PAST)
    assert (resumed.status, resumed.body) == (206, b"ld")
    assert client.request("GET", "/v1/hashes/h/f", if_none_match='"1"').body == b"old"
    assert client.request("POST", "/v1/lists/l/pop", {}).body == b"a"
    assert client.request("DELETE", BLOB, if_none_match="*").status == 412


@pytest.mark.parametrize("header", ['If-Match: "9"', f"If-Unmodified-Since: {PAST}", "Content-Range: bytes 0-2/9"])
@pytest.mark.parametrize(
    ("port", "write", "read"),
    [
        ("http", "POST /hustdb/put?key=new", "/hustdb/get?key=new"),
        ("http", "GET /hustdb/put?key=new&val=v", "/hustdb/get?key=new"),
        ("json", "POST /new", "/new"),
        ("kalavara-volume", "PUT /store/new", "/store/new"),
        ("minikeyvalue", "PUT /new", "/new"),
    ],
)
def test_compatibility_apis_refuse_conditional_and_partial_writes(server, port, write, read, header):
    name, value = header.split(": ")
    assert Http(server.ports[port]).request(*write.split(), {"value": "v"}, {name: value}).status == 400
    assert Http(server.ports[port]).request("GET", read).status == 404
