"""The HTTP endpoints that run any command: /v1/command, pipelines, transactions, and commands in the path."""

import base64
import json

from tests.harness import Http
from tests.harness.native_api import assert_problem


def test_command_endpoint(api):
    for path in ("/v1/command", "/v1"):
        assert api.request("POST", path, ["SET", "k", "v", "EX", 10]).json() == {"result": "OK"}
    assert api.command("HSET", "h", "a", "1") == 1
    assert api.command("HGETALL", "h") == ["a", "1"]
    assert api.command("GET", "none") is None
    wrong = api.request("POST", "/v1/command", ["GET", "h"])
    assert (wrong.status, wrong.json()["error"].split()[0]) == (409, "WRONGTYPE")
    encoded = api.request("POST", "/v1/command", ["HGETALL", "h"], upstash_encoding="base64").json()["result"]
    assert [base64.b64decode(text) for text in encoded] == [b"a", b"1"]
    assert api.request("POST", "/v1/command", ["SET", "k", "v"], upstash_encoding="base64").json() == {"result": "OK"}
    for body in ("", "{}", "[]", '["GET"', '["GET", null]', '"GET"'):
        refused = api.request("POST", "/v1/command", body)
        assert (refused.status, "error" in refused.json()) == (400, True)
    for args in (
        ["SUBSCRIBE", "c"],
        ["MULTI"],
        ["SELECT", 1],
        ["AUTH", "x"],
        ["CLIENT", "REPLY", "OFF"],
        ["QUIT"],
        ["SCRIPT", "DEBUG", "YES"],
    ):
        refused = api.request("POST", "/v1/command", args)
        assert (refused.status, "acts on a connection" in refused.json()["error"]) == (400, True)


def test_base64_encodes_every_status_except_ok(api):
    encoded = {"upstash_encoding": "base64"}
    api.command("HSET", "h", "a", "1")
    assert [api.command(*args, **encoded) for args in (["TYPE", "h"], ["PING"], ["SET", "k", "OK"])] == [
        "aGFzaA==",
        "UE9ORw==",
        "OK",
    ]
    assert api.command("GET", "k", **encoded) == "T0s="
    results = api.request("POST", "/v1/multi-exec", [["TYPE", "h"], ["SET", "k", "v"]], **encoded).json()
    assert results == [{"result": "aGFzaA=="}, {"result": "OK"}]


def test_every_error_response_has_an_error_field(api):
    for method, path, headers, status in (
        ("POST", "/v1/command", {"authorization": "Digest nonsense"}, 401),
        ("POST", "/v1/command", {"origin": "https://a.example"}, 403),
        ("POST", "/v1/nothing", {}, 404),
        ("DELETE", "/v1/command", {}, 405),
        ("PUT", "/v1/kv/k", {"if_match": '"0"'}, 412),
        ("POST", "/v1/command", {"content_encoding": "gzip"}, 415),
        ("GET", "/v1/hashes/k", {}, 409),
        ("POST", "/v1/pipeline", {}, 400),
        ("GET", "/v1/get/k/more", {}, 400),
    ):
        api.command("SET", "k", "v")
        refused = api.request(method, path, b"{", **headers)
        assert (path, refused.status, refused.json()["error"].split()[0].isupper()) == (path, status, True)
    response = api.raw(b"nonsense\r\n\r\n")
    assert (response[9:12], b'"error":"ERR ' in response) == (b"400", True)


def test_command_in_the_path(api):
    result = lambda method, path, body=None, **headers: api.request(method, f"/v1/{path}", body, **headers).json()[
        "result"
    ]
    assert [result("GET", path) for path in ("set/foo/bar", "GET/foo", "set/foo/b%20a%2Fr+/EX/100", "get/foo")] == [
        "OK",
        "bar",
        "OK",
        "b a/r+",
    ]
    assert 90 < result("GET", "ttl/foo") <= 100
    for method in ("POST", "PUT"):
        value = json.dumps({"a": method}).encode() + b"\n/%41"
        assert (result(method, "set/foo?EX=100", value), api.resp("GET", "foo")) == ("OK", value)
        assert 90 < api.resp("TTL", "foo") <= 100
    assert (result("POST", "publish/chat/hello"), result("POST", "dbsize")) == (0, 1)
    assert (result("GET", "set/foo/x?NX&GET"), result("GET", "get/foo", upstash_encoding="base64")[:4]) == (
        value.decode(),
        "eyJh",
    )
    assert [result("GET", path) for path in ("set/empty/?db=3", "get/empty?db=3", "get/empty")] == ["OK", "", None]
    assert (api.request("HEAD", "/v1/incr/n").status, result("GET", "get/n")) == (200, "1")
    wrong = api.request("GET", "/v1/incr/foo")
    assert (wrong.status, wrong.json()["error"].startswith("ERR value is not an integer")) == (400, True)
    for path, status in (
        ("lpush/l/a?_token=secret", 400),
        ("get/%2", 400),
        ("get/a?%2", 400),
        ("subscribe2/a", 404),
        ("multi", 400),
    ):
        assert (path, api.request("GET", f"/v1/{path}").status) == (path, status)
    assert api.resp("EXISTS", "l") == 0
    assert sorted(api.request("DELETE", "/v1/get/foo").headers["allow"].split(", ")) == ["GET", "HEAD", "POST", "PUT"]
    assert api.request("GET", "/v1/incr/n", larder_sync="disk").headers["larder-durability"] == "disk"
    assert_problem(api.request("GET", "/v1/incr/n", larder_sync="moon"), 400, "Larder-Sync")


def test_extra_slash_after_v1_is_ignored(api):
    for path in ("/v1", "/v1/", "/v1//command"):
        assert api.request("POST", path, ["SET", "k", "v"]).json() == {"result": "OK"}
    assert api.request("POST", "/v1//pipeline", [["GET", "k"]]).json() == [{"result": "v"}]
    assert (api.request("GET", "/v1//kv/k").body, api.request("GET", "/v1//get/k").json()) == (b"v", {"result": "v"})


def test_subscription_by_post_uses_comma_separated_events(api):
    for path, confirmation, pushed in (
        ("subscribe/chat", "subscribe,chat,1", "message,chat,"),
        ("psubscribe/c%2A", "psubscribe,c*,1", "pmessage,c*,chat,"),
    ):
        connection = Http(api.server.http_port, timeout=20).connection
        connection.request("POST", f"/v1/{path}", "[]", {"accept": "text/event-stream", "upstash-encoding": "base64"})
        stream = connection.getresponse()
        assert (stream.status, stream.headers["content-type"]) == (200, "text/event-stream")
        for message in (None, b'{"a":[1,2]}', "grüße\r\ndata: message,chat,forged".encode()):
            if message is not None:
                assert api.resp("PUBLISH", "chat", message) == 1
            lines = [line.decode().rstrip("\n") for line in iter(stream.readline, b"\n")]
            first, *others = (confirmation if message is None else pushed + message.decode()).split("\r\n")
            assert lines == [f"data: {first}", *(f"data:{other}" for other in others)]
        stream.close()
        connection.close()


def test_pipelines_continue_after_errors_and_transactions_are_atomic(api):
    results = api.request("POST", "/v1/pipeline", [["SET", "k", "1"], ["LPUSH", "k", "x"], ["INCR", "k"]]).json()
    assert [next(iter(result)) for result in results] == ["result", "error", "result"]
    assert results[2] == {"result": 2}
    assert api.request("POST", "/v1/pipeline", []).json() == []
    both = api.request("POST", "/v1/multi-exec", [["INCR", "k"], ["GET", "k"]])
    assert (both.status, both.json()) == (200, [{"result": 3}, {"result": "3"}])
    refused = api.request("POST", "/v1/multi-exec", [["INCR", "k"], ["NOSUCH"]])
    assert (refused.status, "unknown command" in refused.json()["error"]) == (400, True)
    assert api.command("GET", "k") == "3"
    batch = {"atomic": True, "commands": [["HSET", "h", "a", "1"], ["HGETALL", "h"], ["LPUSH", "h", "x"]]}
    results = api.request("POST", "/v1/batch", batch).json()["results"]
    assert results[:2] == [{"result": 1}, {"result": {"a": "1"}}]
    assert results[2]["error"].split()[0] == "WRONGTYPE"
    assert_problem(api.request("POST", "/v1/batch", {**batch, "commands": [["INCR", "k"], ["GET"]]}), 400, "arguments")
    assert_problem(api.request("POST", "/v1/batch", {"comands": []}), 400, "comands")
    assert api.command("GET", "k") == "3"


def test_a_body_may_begin_with_a_byte_order_mark(api):
    body = '{"commands": [["SET", "k", "\ufeffv"], ["GET", "k"]]}'.encode("utf-8-sig")
    assert api.request("POST", "/v1/batch", body).json() == {"results": [{"result": "OK"}, {"result": "\ufeffv"}]}


def test_any_error_undoes_a_batch_with_rollback(api):
    def batch(commands, **fields):
        return api.request("POST", "/v1/batch", {"commands": commands, **fields})

    good, failing = [["HSET", "h", "a", "1"], ["HGETALL", "h"]], [["INCR", "n"], ["LPUSH", "h", "x"]]
    assert batch(good, rollback=True).json() == {"results": [{"result": 1}, {"result": {"a": "1"}}]}
    assert batch([], rollback=True).json() == {"results": []}
    for fields in ({"rollback": True}, {"rollback": True, "atomic": True}):
        assert_problem(batch(failing, **fields), 409, "(in 'lpush' on 'h')")
    assert_problem(batch(failing, rollback=True, atomic=False), 400, "`atomic` is false")
    for value in ("true", 1, None):
        assert_problem(batch(failing, rollback=value), 400, "`rollback` is true or false")
    assert api.command("GET", "n") is None

    for count, fields in enumerate([{"atomic": True}, {"atomic": True, "rollback": False}, {"rollback": False}], 1):
        first, second = batch(failing, **fields).json()["results"]
        assert (first, second["error"].split()[0]) == ({"result": count}, "WRONGTYPE")
