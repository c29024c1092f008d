"""JSON documents at /v1/json."""

from tests.harness.native_api import Api, assert_problem

URL = "/v1/json/doc"


def test_a_document_is_read_and_changed_by_path(api: Api) -> None:
    assert api.request("PUT", URL, '{"a": {"b": 1.0}, "c": [1]}').status == 204
    assert api.request("PUT", f"{URL}?path=$.a.new", "true").status == 204
    assert api.request("PATCH", URL, {"a": {"d": 2}, "c": None}).status == 204
    assert_problem(api.request("PUT", URL, "[1,]"), 400, "line 1 column 4")
    assert_problem(api.request("PATCH", URL, [], content_type="application/json-patch+json"), 415)
    whole = api.request("GET", URL)
    assert (whole.body, whole.headers["content-type"]) == (b'{"a":{"b":1.0,"new":true,"d":2}}', "application/json")
    assert [api.request("GET", f"{URL}?path={path}").json() for path in ("$.a.d", "$..d", "$..x")] == [2, [2], []]
    assert_problem(api.request("GET", f"{URL}?path=$.x"), 404)
    assert_problem(api.request("GET", f"{URL}?path=$."), 400, "position 3")
    assert_problem(api.request("PUT", f"{URL}?path=$.x.y", "1"), 404)
    assert_problem(api.request("PATCH", "/v1/json/absent", {}), 404)
    api.resp("SET", "doc", "text")
    assert_problem(api.request("GET", URL), 409)


def test_etags_guard_reads_and_writes(api: Api) -> None:
    assert_problem(api.request("PUT", URL, {}, if_match="*"), 412)
    first = api.request("PUT", URL, {}, if_none_match="*").headers["etag"]
    assert_problem(api.request("PUT", URL, {}, if_none_match="*"), 412)
    assert api.request("GET", URL, if_none_match=first).status == 304
    second = api.request("PATCH", URL, {"a": 1}, if_match=first).headers["etag"]
    for method, stale in [("PUT", first), ("PATCH", first), ("PUT", '"x"')]:
        assert_problem(api.request(method, URL, {"a": 2}, if_match=stale), 412)
    current = api.request("GET", URL, if_none_match=first)
    assert (current.json(), current.headers["etag"]) == ({"a": 1}, second)
    assert api.request("DELETE", "/v1/kv/doc", if_match=second).status == 204
