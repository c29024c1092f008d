"""The resources of the native HTTP API: strings, hashes, sets, sorted sets, lists and key listings."""

import base64
import functools
import itertools
import shutil
import socket
import subprocess
import time

import pytest

from tests.harness import Background, StartServer, run_threads, wait_until
from tests.harness.native_api import Api, assert_problem

PASSWORD = "open sesame"
JSON = "application/json"


def test_binary_keys_and_values_round_trip(api):
    value = bytes(range(256))
    for key, path in (("plain", "plain"), ("a/b c%\x00", "a%2Fb%20c%25%00"), ("ü", "%C3%BC")):
        put = api.request("PUT", f"/v1/kv/{path}", value)
        assert (put.status, put.headers["larder-durability"] in ("os", "disk")) == (204, True)
        got = api.request("GET", f"/v1/kv/{path}")
        assert (got.status, got.body, got.headers["content-type"]) == (200, value, "application/octet-stream")
        assert got.headers["etag"] == put.headers["etag"]
        assert api.resp("GET", key) == value
    head = api.request("HEAD", "/v1/kv/plain")
    assert (head.status, head.body, head.headers["content-length"]) == (200, b"", "256")
    assert api.request("DELETE", "/v1/kv/plain").status == 204
    assert_problem(api.request("DELETE", "/v1/kv/plain"), 404)
    assert_problem(api.request("GET", "/v1/kv/plain"), 404, "no such key")
    assert_problem(api.request("GET", "/v1/kv/a%2"), 400, "hexadecimal")


def test_content_type_is_stored(api):
    stored = {"png": "image/png", "text": "Text/Plain; charset=utf-8", "page": "text/html", "drawing": "image/svg+xml"}
    for key, content_type in stored.items():
        assert api.request("PUT", f"/v1/kv/{key}", b"<b>", content_type=content_type).status == 204
    for key, content_type in stored.items():
        for method, headers, status in (("GET", {}, 200), ("HEAD", {}, 200), ("GET", {"range": "bytes=0-1"}, 206)):
            got = api.request(method, f"/v1/kv/{key}", **headers)
            assert (got.status, got.headers["content-type"]) == (status, content_type)
            assert got.headers["x-content-type-options"] == "nosniff"
            assert got.headers["content-security-policy"] == "sandbox"
    # The default type and curl's default type are not stored.
    for content_type in ("application/octet-stream", "application/x-www-form-urlencoded", ""):
        assert api.request("PUT", "/v1/kv/page", b"x", content_type=content_type).status == 204
        got = api.request("GET", "/v1/kv/page")
        assert got.headers["content-type"] == "application/octet-stream"
        assert (got.headers["x-content-type-options"], api.resp("GETVER", "page", "MEDIATYPE")[2]) == ("nosniff", None)
    for wrong in ("text", "text/", "text/html, text/plain", "a/b; c", "x" * 300 + "/y", "multipart/x-mixed-replace"):
        assert_problem(
            api.request("PUT", "/v1/kv/png", b"x", content_type=wrong),
            400,
            "x-mixed" if "x-m" in wrong else "media type",
        )
    assert api.request("GET", "/v1/kv/png").body == b"<b>"


def test_content_type_follows_the_value(api):
    typed = lambda key: api.request("GET", f"/v1/kv/{key}").headers["content-type"]
    api.request("PUT", "/v1/kv/k?ttl=60s", b"{}", content_type="text/css", larder_sync="disk")
    api.resp("RENAME", "k", "m")
    api.resp("COPY", "m", "n")
    api.resp("APPEND", "n", "x")
    assert (typed("m"), typed("n")) == ("text/css", "text/css")
    api.resp("SET", "m", "x")
    api.resp("DEL", "n")
    api.resp("SET", "n", "x")
    assert (typed("m"), typed("n")) == ("application/octet-stream",) * 2
    api.request("PUT", "/v1/kv/short?ttl=50ms", b"x", content_type="text/css")
    wait_until(lambda: api.resp("PTTL", "short") == -2, "the key expires")
    api.resp("SET", "short", "x")
    assert typed("short") == "application/octet-stream"


def test_json_value_is_not_wrapped_in_a_string(api):
    api.request("PUT", "/v1/kv/json", b'{"a": 1}', content_type=JSON)
    api.request("PUT", "/v1/kv/text", b'{"a": 1}', content_type="text/plain")
    assert api.request("GET", "/v1/kv/json", accept=JSON).json() == {"a": 1}
    assert api.request("GET", "/v1/kv/text", accept=JSON).json() == '{"a": 1}'


def test_each_representation_has_its_own_etag(api):
    api.request("PUT", "/v1/kv/k", b"value")
    raw, text = api.request("GET", "/v1/kv/k"), api.request("GET", "/v1/kv/k", accept=JSON)
    assert (raw.body, text.body) == (b"value", b'"value"')
    tags = raw.headers["etag"], text.headers["etag"]
    assert (tags[0] != tags[1], any(tag.startswith("W/") for tag in tags)) == (True, False)
    for accept, own, other in (("*/*", *tags), (JSON, *reversed(tags))):
        for method in ("GET", "HEAD"):
            same = api.request(method, "/v1/kv/k", accept=accept, if_none_match=own)
            assert (same.status, same.headers["etag"], same.headers["vary"]) == (304, own, "accept")
            changed = api.request(method, "/v1/kv/k", accept=accept, if_none_match=other)
            assert (changed.status, changed.headers["etag"], changed.headers["vary"]) == (200, own, "accept")
    # A write accepts the ETag of either representation.
    changed = api.request("PUT", "/v1/kv/k", b"other", if_match=tags[1])
    assert (changed.status, api.request("DELETE", "/v1/kv/k", if_match=tags[0]).status) == (204, 412)
    api.command("HSET", "h", "f", "v")
    api.command("RPUSH", "l", "v")
    for path in ("/v1/hashes/h/f", "/v1/lists/l/0"):
        assert [api.request("GET", path, accept=accept).headers["vary"] for accept in ("*/*", JSON)] == ["accept"] * 2


def test_conditional_reads(api):
    tag = api.request("PUT", "/v1/kv/k", b"0123").headers["etag"]
    page = api.request("HEAD", "/v1/docs").headers["etag"]
    for path, own in (("/v1/kv/k", tag), ("/v1/docs", page)):
        for method in ("GET", "HEAD"):
            for matching in (own, "*", f'"other", {own}'):
                assert api.request(method, path, if_match=matching).status == 200
            for other in ('"1-other"', f"W/{own}", '"a,b"'):
                assert api.request(method, path, if_match=other).status == 412
            assert api.request(method, path, if_match=own.strip('"')).status == 400
            assert api.request(method, path, if_match=own, if_none_match=own).status == 304
            assert api.request(method, path, if_match='"other"', if_none_match=own).status == 412
    assert_problem(api.request("GET", "/v1/kv/k", if_match='"other"', range="bytes=1-2"), 412)
    assert api.request("GET", "/v1/kv/k", if_match=tag, range="bytes=1-2").body == b"12"
    assert_problem(api.request("GET", "/v1/kv/none", if_match="*"), 404)


def test_partial_and_compressed_bodies_are_refused(api):
    api.request("PUT", "/v1/kv/k", b"whole value")
    api.command("HSET", "h", "f", "whole value")
    api.command("RPUSH", "l", "whole value")
    for path in ("/v1/kv/k", "/v1/hashes/h/f", "/v1/lists/l/0", "/v1/set/k"):
        assert_problem(api.request("PUT", path, b"value", content_range="bytes 6-10/11"), 400, "Content-Range")
        for encoding in ("gzip", "br", "gzip, identity"):
            refused = api.request("PUT", path, b"\x1f\x8b", content_encoding=encoding)
            assert_problem(refused, 415, f"Content-Encoding: {encoding}")
            assert refused.headers["accept-encoding"] == "identity"
    assert (api.resp("GET", "k"), api.resp("HGET", "h", "f"), api.resp("LINDEX", "l", 0)) == (b"whole value",) * 3
    assert_problem(api.request("POST", "/v1/command", b"\x1f\x8b", content_encoding="gzip"), 415)
    assert api.request("PUT", "/v1/kv/k", b"x", content_encoding="identity").status == 204


NUMBERS = (
    "20240229123456789012", "-9223372036854775809", "9007199254740993", "0.1234567890123456789", "1.10", "-0", "1E400",
    "179769313486231580793728971405301e-3", "5e-324", "0.30000000000000004",
)  # fmt: skip


def test_json_numbers_are_stored_verbatim(api):
    stored = [number.encode() for number in NUMBERS]
    listed = "[" + ", ".join(NUMBERS) + "]"
    named = "{" + ",".join(f'"{index}": {number}' for index, number in enumerate(NUMBERS)) + "}"
    sets = "[" + ",".join(f'["SET","{{}}:{index}",{number}]' for index, number in enumerate(NUMBERS)) + "]"
    for path, form in (("/v1/pipeline", "{}"), ("/v1/multi-exec", "{}"), ("/v1/batch", '{{"commands":{}}}')):
        assert api.request("POST", path, form.format(sets.replace("{}", path))).status == 200
        assert [api.resp("GET", f"{path}:{index}") for index in range(len(NUMBERS))] == stored
    for path in ("/v1", "/v1/command"):
        for number in NUMBERS:
            assert api.request("POST", path, f'["SET", "k", {number}]').json() == {"result": "OK"}
            assert api.resp("GET", "k") == number.encode()
    assert api.request("POST", "/v1/hashes/h", named).json() == len(NUMBERS)
    assert [api.resp("HGET", "h", index) for index in range(len(NUMBERS))] == stored
    assert api.request("POST", "/v1/sets/s", listed).json() == len(NUMBERS)
    assert sorted(api.resp("SMEMBERS", "s")) == sorted(stored)
    assert api.request("POST", "/v1/lists/l", listed).json() == len(NUMBERS)
    assert api.resp("LRANGE", "l", 0, -1) == stored
    scores = {"a": "0.30000000000000004", "b": "9007199254740991", "c": "5e-324"}
    api.request("POST", "/v1/zsets/z", "{" + ",".join(f'"{name}":{score}' for name, score in scores.items()) + "}")
    assert [float(api.resp("ZSCORE", "z", name)) for name in scores] == [float(score) for score in scores.values()]


def test_empty_value(api):
    assert api.request("PUT", "/v1/kv/e", b"").status == 204
    assert (api.request("GET", "/v1/kv/e").status, api.resp("EXISTS", "e")) == (200, 1)


def test_conditional_writes(api):
    first = api.request("PUT", "/v1/kv/k", b"1", if_none_match="*").headers["etag"]
    assert_problem(api.request("PUT", "/v1/kv/k", b"2", if_none_match="*"), 412)
    second = api.request("PUT", "/v1/kv/k", b"2", if_match=first)
    assert second.status == 204
    for stale in (first, '"0"', '"nonsense"'):
        assert_problem(api.request("PUT", "/v1/kv/k", b"3", if_match=stale), 412)
    assert_problem(api.request("DELETE", "/v1/kv/k", if_match=first), 412)
    for method, malformed in itertools.product(
        ("PUT", "DELETE"), (second.headers["etag"].strip('"'), "nonsense", '"', "")
    ):
        assert_problem(api.request(method, "/v1/kv/k", b"3", if_match=malformed), 400)
    assert api.request("GET", "/v1/kv/k", if_none_match=second.headers["etag"]).status == 304
    assert api.request("GET", "/v1/kv/k", if_none_match=first).body == b"2"
    assert api.request("PUT", "/v1/kv/k", b"4", if_match="*").status == 204
    assert_problem(api.request("PUT", "/v1/kv/other", b"4", if_match="*"), 412)
    last = api.request("HEAD", "/v1/kv/k").headers["etag"]
    assert api.request("DELETE", "/v1/kv/k", if_match=last).status == 204
    assert_problem(api.request("PUT", "/v1/kv/k", b"5", if_match=last), 412)
    assert_problem(api.request("PUT", "/v1/kv/k", b"5", if_match="*", if_none_match="*"), 412)


def test_one_concurrent_conditional_write_wins(api):
    tag = api.request("PUT", "/v1/kv/k", b"0").headers["etag"]

    def put(number):
        return Api(api.server).request("PUT", "/v1/kv/k", str(number).encode(), if_match=tag).status

    statuses = run_threads(*(functools.partial(put, number) for number in range(8)))
    assert sorted(statuses) == [204] + [412] * 7


def test_ttl_parameter(api):
    api.request("PUT", "/v1/kv/k?ttl=100", b"x")
    assert 90 < api.resp("TTL", "k") <= 100
    api.request("PUT", "/v1/kv/k?ttl=5m", b"x")
    assert 290 < api.resp("TTL", "k") <= 300
    api.request("PUT", "/v1/kv/k", b"x")
    assert api.resp("TTL", "k") == -1
    for wrong in ("0", "-1", "1w", ""):
        assert_problem(api.request("PUT", f"/v1/kv/k?ttl={wrong}", b"x"), 400, "ttl")


def test_range_requests(api):
    tag = api.request("PUT", "/v1/kv/k", b"0123456789").headers["etag"]
    for wanted, content_range, part in (
        ("bytes=2-4", "bytes 2-4/10", b"234"),
        ("bytes=7-", "bytes 7-9/10", b"789"),
        ("bytes=-2", "bytes 8-9/10", b"89"),
        ("bytes=5-99", "bytes 5-9/10", b"56789"),
    ):
        got = api.request("GET", "/v1/kv/k", range=wanted)
        assert (got.status, got.headers["content-range"], got.body) == (206, content_range, part)
    refused = api.request("GET", "/v1/kv/k", range="bytes=10-")
    assert_problem(refused, 416)
    assert refused.headers["content-range"] == "bytes */10"
    assert api.request("GET", "/v1/kv/k", range="bytes=0-1", if_range=tag).body == b"01"
    assert api.request("GET", "/v1/kv/k", range="bytes=0-1", if_range='"1"').status in (200, 206)
    assert api.request("GET", "/v1/kv/k", range="bytes=0-1,3-4").status == 200


def test_db_parameter(api):
    api.request("PUT", "/v1/kv/k?db=3", b"three")
    assert api.request("GET", "/v1/kv/k").status == 404
    assert api.request("GET", "/v1/kv/k?db=3").body == b"three"
    for wrong in ("16", "-1", "x", "", "%2"):
        assert_problem(api.request("GET", f"/v1/kv/k?db={wrong}"), 400, "database")


def test_larder_sync_header(api):
    assert api.request("PUT", "/v1/kv/k", b"x", larder_sync="disk").headers["larder-durability"] == "disk"
    assert api.request("PUT", "/v1/kv/k", b"x", larder_sync="os").status == 204
    assert_problem(api.request("PUT", "/v1/kv/k", b"x", larder_sync="moon"), 400, "Larder-Sync")
    batch = api.request("POST", "/v1/batch", {"commands": [["INCR", "n"]]}, larder_sync="disk")
    assert batch.headers["larder-durability"] == "disk"
    assert api.request("GET", "/v1/kv/k").headers["larder-durability"] is None


def test_binary_data_is_base64_in_json(api):
    api.request("PUT", "/v1/kv/text", "grüße".encode())
    api.request("PUT", "/v1/kv/bytes", b"\xff\x00")
    assert api.request("GET", "/v1/kv/text", accept=JSON).json() == "grüße"
    assert api.request("GET", "/v1/kv/bytes", accept=JSON).json() == {"base64": "/wA="}
    assert api.command("SET", {"base64": "/w=="}, {"base64": "AP8="}) == "OK"
    assert api.request("GET", "/v1/kv/%FF").body == b"\x00\xff"


def test_hashes(api):
    assert api.request("POST", "/v1/hashes/h", {"a": 1, "b": "two"}).json() == 2
    assert api.request("PUT", "/v1/hashes/h/c%2F", b"\xff").status == 204
    assert api.request("GET", "/v1/hashes/h/b").body == b"two"
    assert api.request("GET", "/v1/hashes/h/b", accept=JSON).json() == "two"
    assert api.request("GET", "/v1/hashes/h").json() == {"a": "1", "b": "two", "c/": {"base64": "/w=="}}
    assert api.request("DELETE", "/v1/hashes/h/a").status == 204
    assert_problem(api.request("DELETE", "/v1/hashes/h/a"), 404)
    assert_problem(api.request("GET", "/v1/hashes/h/a"), 404)
    assert api.request("GET", "/v1/hashes/none").json() == {}
    for wrong in ([], {}, "", "{", {"a": None}, {"a": [1]}):
        assert_problem(api.request("POST", "/v1/hashes/h", wrong), 400)


def test_sets(api):
    assert api.request("POST", "/v1/sets/s", ["a", 1, "a"]).json() == 2
    assert api.request("PUT", "/v1/sets/s/%20").status == 204
    assert sorted(api.request("GET", "/v1/sets/s").json()) == [" ", "1", "a"]
    assert api.request("GET", "/v1/sets/s/a").status == 204
    assert api.request("DELETE", "/v1/sets/s/a").status == 204
    assert_problem(api.request("GET", "/v1/sets/s/a"), 404)


def test_sorted_sets(api):
    assert api.request("POST", "/v1/zsets/z", {"a": 1, "b": 2.5}).json() == 2
    assert api.request("PUT", "/v1/zsets/z/c", b"0.5").status == 204
    assert api.request("GET", "/v1/zsets/z").json() == [["c", 0.5], ["a", 1], ["b", 2.5]]
    assert api.request("GET", "/v1/zsets/z?start=1&stop=1").json() == [["a", 1]]
    assert api.request("GET", "/v1/zsets/z/b").json() == 2.5
    assert api.request("DELETE", "/v1/zsets/z/b").status == 204
    assert_problem(api.request("GET", "/v1/zsets/z/b"), 404)
    assert_problem(api.request("PUT", "/v1/zsets/z/c", b"x"), 400, "float")
    assert_problem(api.request("GET", "/v1/zsets/z?start=x"), 400, "integer")


def blocked_client(api) -> dict:
    """Waits until a client is blocked in BLPOP, and returns its fields from CLIENT LIST."""

    def find():
        lines = api.resp("CLIENT", "LIST").decode().splitlines()
        return next((line for line in lines if "cmd=blpop" in line and "flags=b" in line), None)

    return dict(part.split("=", 1) for part in wait_until(find, "a client is blocked").split())


def test_lists_and_blocking_pop(api):
    assert api.request("POST", "/v1/lists/l", ["b", "c"]).json() == 2
    assert api.request("POST", "/v1/lists/l?side=left", ["a"]).json() == 3
    assert api.request("GET", "/v1/lists/l?start=1").json() == ["b", "c"]
    assert api.request("GET", "/v1/lists/l/-1").body == b"c"
    assert api.request("PUT", "/v1/lists/l/0", b"A").status == 204
    assert_problem(api.request("PUT", "/v1/lists/l/9", b"x"), 404, "range")
    assert api.request("POST", "/v1/lists/l/pop").body == b"A"
    assert api.request("POST", "/v1/lists/l/pop?side=right&wait=1s").body == b"c"
    assert api.request("POST", "/v1/lists/l/pop", accept=JSON).json() == "b"
    assert_problem(api.request("POST", "/v1/lists/l/pop"), 404)
    begun = time.monotonic()
    assert_problem(api.request("POST", "/v1/lists/l/pop?wait=300ms"), 404, "in time")
    assert 0.25 < time.monotonic() - begun
    popped = Background(api.request, "POST", "/v1/lists/l/pop?wait=60s")
    blocked_client(api)
    api.resp("RPUSH", "l", "late")
    assert popped.result().body == b"late"
    assert_problem(api.request("POST", "/v1/lists/l/pop?side=up"), 400, "side")


def test_blocked_request_can_be_unblocked_and_killed(api):
    answer = Background(Api(api.server).request, "POST", "/v1/lists/l/pop?wait=60s")
    client = blocked_client(api)
    assert (client["lib-name"], client["flags"]) == ("http", "b")
    assert api.resp("CLIENT", "UNBLOCK", client["id"], "ERROR") == 1
    assert_problem(answer.result(), 503, "UNBLOCK")

    with socket.create_connection(("127.0.0.1", api.server.http_port), timeout=10) as peer:
        peer.sendall(b"POST /v1/lists/l/pop?wait=20s HTTP/1.1\r\nHost: x\r\n\r\n")
        assert api.resp("CLIENT", "KILL", "ID", blocked_client(api)["id"]) == 1
        assert peer.recv(100) == b""


def test_key_listing_by_prefix(api):
    api.command("MSET", *(arg for number in range(300) for arg in (f"user:{number}", "x")))
    api.command("MSET", "user*", "x", "use", "x", "other", "x")
    found, cursor, rounds = set(), "0", 0
    while rounds == 0 or cursor != "0":
        page = api.request("GET", f"/v1/keys?prefix=user%3A&cursor={cursor}&count=50").json()
        found |= set(page["keys"])
        cursor, rounds = page["cursor"], rounds + 1
    assert (len(found), rounds > 2) == (300, True)
    assert set(api.request("GET", "/v1/keys?prefix=user*&count=1000").json()["keys"]) == {"user*"}
    assert_problem(api.request("GET", "/v1/keys?cursor=x"), 400, "cursor")


def test_errors_name_the_wrong_path_or_parameter(api):
    assert_problem(api.request("GET", "/nowhere"), 404, "/v1/")
    front = api.request("GET", "/")
    assert (front.status, front.headers["location"]) == (307, "/v1/docs")
    assert_problem(api.request("GET", "/v1/nothing"), 404, "/v1/nothing")
    assert_problem(api.request("GET", "/v1/kv/a/b"), 404, "%2F")
    assert_problem(api.request("PUT", "/v1/kv/a?tll=60", b"x"), 400, "tll", "ttl")
    refused = api.request("POST", "/v1/kv/a", b"x")
    assert_problem(refused, 405, "POST")
    assert sorted(refused.headers["allow"].split(", ")) == ["DELETE", "GET", "HEAD", "PUT"]
    for path, name in (
        ("/v1/keys?count=x", "count"),
        ("/v1/keys?count=0", "count"),
        ("/v1/keys?cursor=x", "cursor"),
        ("/v1/zsets/z?start=x", "start"),
        ("/v1/lists/l?stop=1.5", "stop"),
    ):
        assert_problem(api.request("GET", path), 400, name)
    api.command("LPUSH", "l", "x")
    assert_problem(api.request("GET", "/v1/kv/l"), 409, "wrong kind")
    assert api.request("GET", "/v1/kv/l").json()["code"] == "WRONGTYPE"


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_curl(api):
    url = f"http://127.0.0.1:{api.server.http_port}/v1/kv/curl"
    run = lambda *args: subprocess.run(["curl", "-sS", *args], capture_output=True, check=True, timeout=30).stdout
    run("-X", "PUT", "--data-binary", "hello", url)
    assert run(url) == b"hello"
    assert run("-r", "1-2", url) == b"el"


def test_authentication_and_permissions(api):
    assert api.resp("CONFIG", "SET", "requirepass", PASSWORD) == b"OK"

    def status(authorization):
        headers = {} if authorization is None else {"authorization": authorization}
        return api.request("GET", "/v1/kv/k", **headers).status

    basic = lambda user, password: "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
    refused = api.request("GET", "/v1/kv/k")
    assert_problem(refused, 401)
    assert refused.headers["www-authenticate"].startswith("Basic realm=")
    for right in (basic("default", PASSWORD), basic("", PASSWORD), f"Bearer {PASSWORD}", f"bearer default:{PASSWORD}"):
        assert status(right) == 404
        assert status(right) == 404
    for wrong in (basic("default", "x"), "Bearer x", "Basic !", "Digest x", "", None):
        assert status(wrong) == 401
    admin = {"authorization": f"Bearer {PASSWORD}"}
    rules = ["ACL", "SETUSER", "reader", "on", ">pw", "~r:*", "+getver", "+get", "+ping"]
    assert api.command(*rules, **admin) == "OK"
    reader = {"authorization": basic("reader", "pw")}
    assert api.request("GET", "/v1/kv/r%3A1", **reader).status == 404
    assert_problem(api.request("GET", "/v1/kv/k", **reader), 403, "key")
    assert_problem(api.request("PUT", "/v1/kv/r%3A1", b"x", **reader), 403, "set")
    assert api.request("PUT", "/v1/kv/k", b"x", **admin).status == 204
    assert status(None) == 401
    # A user who may run MULTI but not EXEC leaves no open transaction.
    assert api.command("ACL", "SETUSER", "opener", "on", ">pw", "~*", "+multi", "+getver", **admin) == "OK"
    opener = {"authorization": basic("opener", "pw")}
    assert api.request("POST", "/v1/multi-exec", [["GET", "k"]], **opener).status == 403
    assert api.request("GET", "/v1/kv/k", **opener).body == b"x"
    # The server does not request the body of an unauthorized request.
    response = api.raw(b"PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\nExpect: 100-continue\r\n\r\n")
    assert (response[:13], b"100 Continue" in response) == (b"HTTP/1.1 401 ", False)


@pytest.mark.crash
def test_content_type_survives_restarts(start_server: StartServer):
    """A kill replays the journal. A clean shutdown leaves a checkpoint."""
    server = start_server(http=True, start=False)
    for round, stop in enumerate((server.kill, server.stop, server.kill, server.kill)):
        server.start()
        api = Api(server)
        for number in range(round):
            got = api.request("GET", f"/v1/kv/{number}")
            assert (got.headers["content-type"], got.body) == (f"text/of-{number}", b"value")
        put = api.request("PUT", f"/v1/kv/{round}", b"value", content_type=f"text/of-{round}")
        assert put.status == 204
        api.close()
        stop()
