"""Clients for the HTTP APIs of hustdb, hustmq, kalavara, minikeyvalue and the JSON store."""

import contextlib
import json
import urllib.parse
from collections.abc import Mapping
from http.client import HTTPMessage
from typing import Any

from tests.harness.http import Http
from tests.harness.threads import Background

REDIRECTS_MAX = 5


def request(
    port: int, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
) -> tuple[int, HTTPMessage, bytes]:
    """Sends one request on a new connection. Returns the status, the headers and the body."""
    with contextlib.closing(Http(port)) as client:
        reply = client.request(method, path, body, headers)
    return reply.status, reply.headers, reply.body


def follow_redirects(
    port: int, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, bytes, HTTPMessage]:
    """Sends a request and repeats it at each redirect, as `curl -L` does. Returns the status, body and headers."""
    for _ in range(REDIRECTS_MAX):
        with contextlib.closing(Http(port)) as client:
            reply = client.request(method, path, body, None, **headers)
        if reply.status not in (302, 307):
            return reply.status, reply.body, reply.headers
        target = urllib.parse.urlsplit(reply.headers["location"])
        assert target.port, target
        port, path = target.port, target.path + (f"?{target.query}" if target.query else "")
    raise AssertionError("too many redirects")


class Api:
    """A port and the prefix of all paths of one API."""

    def __init__(self, port: int, base: str) -> None:
        self.port, self.base = port, base

    def check(
        self,
        path: str,
        status: int,
        body: bytes | None = None,
        method: str = "GET",
        data: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        **expected_headers: str | None,
    ) -> bytes:
        """Sends `data` and `headers`, and asserts the status, the body if given, and the named response headers.

        In a header name, `_` stands for `-`. The value None means that the header is absent. Returns the body.
        """
        found_status, all_headers, found_body = request(self.port, method, self.base + path, data, headers)
        found_headers = {name: all_headers.get(name.replace("_", "-")) for name in expected_headers}
        expected = (status, found_body if body is None else body, expected_headers)
        assert (found_status, found_body, found_headers) == expected, f"{method} {self.base}{path}"
        assert all_headers.get("Content-Length") == str(len(found_body)), f"{method} {self.base}{path}"
        return found_body

    def items(self, path: str, count: int, total: int = 0) -> Any:
        """Requests a listing, asserts its counts, and returns its items."""
        return json.loads(self.check(path, 200, None, "GET", None, None, Keys=str(count), TotalCount=str(total)))

    def send(
        self, path: str, method: str = "GET", data: bytes | None = None
    ) -> Background[tuple[int, HTTPMessage, bytes]]:
        """Sends a request that the server answers later. The result is that of `request`."""
        return Background(request, self.port, method, self.base + path, data)
