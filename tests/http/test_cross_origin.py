"""CORS, and protection against cross-site requests and DNS rebinding."""

import pytest

from tests.harness.native_api import assert_problem


def test_cors_allows_configured_origins(api):
    preflight = {"origin": "https://a.example", "access_control_request_method": "PUT"}
    refused = api.request("OPTIONS", "/v1/kv/k", **preflight)
    assert (refused.status, refused.headers["access-control-allow-origin"]) == (403, None)
    api.command("CONFIG", "SET", "http-cors-origins", "https://a.example")
    allowed = api.request("OPTIONS", "/v1/kv/k", **preflight)
    assert allowed.headers["access-control-allow-origin"] == "https://a.example"
    assert "PUT" in allowed.headers["access-control-allow-methods"]
    got = api.request("GET", "/v1/kv/k", origin="https://a.example")
    assert (got.status, got.headers["access-control-allow-origin"]) == (404, "https://a.example")
    assert_problem(api.request("GET", "/v1/kv/k", origin="https://b.example"), 403, "https://b.example")
    api.command("CONFIG", "SET", "http-cors-origins", "")


def test_foreign_pages_cannot_read_or_write(api):
    api.command("SET", "k", "v")
    # Requests from a foreign page: with an origin, without one, and through DNS rebinding.
    simple = {"origin": "https://a.example", "content_type": "text/plain"}
    assert_problem(api.request("POST", "/v1/command", b'["DEL", "k"]', **simple), 403, "https://a.example")
    assert_problem(api.request("GET", "/hustdb/del?key=k", sec_fetch_site="cross-site"), 403, "http-cors-origins")
    assert_problem(api.request("GET", "/hustdb/del?key=k", user_agent="Mozilla/5.0"), 403, "http-cors-origins")
    assert_problem(api.request("GET", "/v1/kv/k", host="a.example:8080"), 403, "a.example:8080")
    assert api.request("GET", "/v1/docs", sec_fetch_site="cross-site").status == 200
    # The server caches repeated headers. The result must not depend on earlier requests of the connection.
    for headers in ({}, {}, {"user_agent": "Mozilla/5.0"}, {}):
        for _ in range(2):
            assert api.request("GET", "/v1/kv/k", **headers).body == b"v"
        for _ in range(2):
            assert_problem(api.request("GET", "/v1/kv/k", host="a.example:8080", **headers), 403, "a.example:8080")
        for _ in range(2):
            assert api.request("GET", "/hustdb/exist?key=k", **headers).status == (403 if headers else 200)
    # Same-origin requests, and requests that come from no browser.
    own = {
        "origin": f"http://localhost:{api.server.http_port}",
        "host": f"localhost:{api.server.http_port}",
        "sec_fetch_site": "same-origin",
    }
    assert api.request("GET", "/v1/kv/k", **own).body == b"v"
    assert api.request("GET", "/v1/kv/k", host="larder:8080").body == b"v"
    api.command("CONFIG", "SET", "http-cors-origins", "http://a.example:8080")
    assert api.request("GET", "/v1/kv/k", host="a.example:8080").body == b"v"
    api.command("CONFIG", "SET", "http-cors-origins", "")


# The headers of a cross-site image request, with and without Fetch Metadata.
IMAGES = (
    {"sec_fetch_site": "cross-site", "sec_fetch_dest": "image"},
    {"user_agent": "Mozilla/5.0", "accept": "image/*"},
)


def command_names(api) -> list:
    """Returns the name of every command and subcommand, split at "|"."""
    rows = [row for command in api.resp("COMMAND") for row in (command, *command[9])]
    assert sum(b"write" in row[2] for row in rows) > 100
    return [row[0].decode().split("|") for row in rows]


def calls(api) -> dict:
    """Returns the number of calls of each command."""
    lines = api.resp("INFO", "commandstats").decode().splitlines()
    return {
        line.split(":")[0]: line.split("calls=")[1].split(",")[0]
        for line in lines
        if "calls=" in line and "info" not in line
    }


@pytest.mark.long
def test_cross_site_image_runs_no_command(api):
    api.command("SET", "k", "v")
    names, before = command_names(api), calls(api)
    for image in IMAGES:
        for args in names:
            path = "/".join([*args, "k", "1"])
            for spelled in (f"/v1/{path}", f"/v1/{args[0].upper()}", f"/v1//{path}"):
                # Native routes of the same name only read.
                if spelled.lower() in ("/v1/keys", "/v1/command"):
                    continue
                assert (spelled, api.request("GET", spelled, **image).status) == (spelled, 403)
            assert (args, api.request("HEAD", f"/v1/{path}", **image).status) == (args, 403)
        for template in HUSTDB_WRITES:
            path = template.format(own=f"{api.server.host}:{api.server.http_port}")
            assert (path, api.request("GET", f"/{path}", **image).status) == (path, 403)
    assert (calls(api), api.resp("GET", "k"), api.resp("DBSIZE")) == (before, b"v", 1)
    # The same paths work for a program and in a browser's address bar.
    for headers in ({}, {"user_agent": "Mozilla/5.0", "sec_fetch_site": "none"}):
        assert api.request("GET", "/v1/append/k/w", **headers).status == 200
    assert (api.resp("GET", "k"), api.request("GET", "/v1/flushall").json(), api.resp("DBSIZE")) == (
        b"vww",
        {"result": "OK"},
        0,
    )


HUSTDB_WRITES = (
    "hustdb/put?key=k&val=v", "hustdb/del?key=k", "hustdb/hset?tb=t&key=f&val=v", "hustdb/hdel?tb=t&key=f",
    "hustdb/hincrby?tb=t&key=f&val=1", "hustdb/sadd?tb=s&key=f", "hustdb/srem?tb=s&key=f", "hustdb/zadd?tb=z&key=f&score=1",
    "hustdb/zrem?tb=z&key=f", "hustdb/binlog?host={own}&method=1&key=k", "hustcache/put?key=k&val=v", "hustcache/del?key=k",
    "hustcache/append?key=k&val=v", "hustcache/expire?key=k&ttl=1", "hustcache/hset?tb=t&key=f&val=v",
)  # fmt: skip
