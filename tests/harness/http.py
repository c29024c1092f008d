"""A small HTTP client that keeps one connection and never retries or follows redirects."""

import http.client
import json
import ssl
from collections.abc import Mapping
from typing import Any


class Reply:
    """A complete HTTP response: `status`, `headers` and `body`."""

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self.status, self.headers, self.body = response.status, response.headers, response.read()

    def json(self) -> Any:
        """Parses the body as JSON."""
        return json.loads(self.body)

    def __repr__(self) -> str:
        return f"<Reply {self.status} {self.body[:200]!r}>"


class Http:
    """One keep-alive connection, opened by the first request. It uses TLS if `tls` is given."""

    def __init__(
        self, port: int, tls: ssl.SSLContext | None = None, timeout: float = 60, host: str = "127.0.0.1"
    ) -> None:
        self.connection = (
            http.client.HTTPSConnection(host, port, timeout=timeout, context=tls)
            if tls
            else http.client.HTTPConnection(host, port, timeout=timeout)
        )
        self.headers: dict[str, str] = {}  # Sent with every request.

    def request(
        self, method: str, path: str, body: Any = None, headers: Mapping[str, str] | None = None, **named: str
    ) -> Reply:
        """Sends one request. A dict or list is sent as JSON. The keyword `if_match` sets the header If-Match."""
        if isinstance(body, (dict, list)):
            body = json.dumps(body)
        given = {**(headers or {}), **{name.replace("_", "-"): value for name, value in named.items()}}
        overridden = {name.lower() for name in given}
        defaults = {name: value for name, value in self.headers.items() if name.lower() not in overridden}
        self.connection.request(method, path, body, defaults | given)
        return Reply(self.connection.getresponse())

    def close(self) -> None:
        """Closes the connection. The next request opens a new one."""
        self.connection.close()
