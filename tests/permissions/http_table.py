"""The base class of the tables of HTTP APIs."""

import base64
import http.client
import re
from collections.abc import Iterator, Mapping

from tests.permissions.driver import ANONYMOUS, PASSWORD, Access, Outcome, Protocol, Row, World, split_rows

# A list of commands is answered with 200, even if a command is refused.
COMMAND_DENIED = re.compile(rb'"error":\s*"NOPERM')


def parse(table: Mapping[Access, str]) -> Iterator[Row]:
    """Parses rows of the form `[!][operation = ]METHOD target [body]`.

    The operation is by default the method and the path. In the path, `{key:str}` sends `str` for the parameter `{key}`.
    `!` means that the request may fail for a permitted user.
    """
    for access, texts in table.items():
        for text in split_rows(texts):
            operation, _, request = text.removeprefix("!").rpartition(" = ")
            method, target, *body = request.split(" ", 2)
            operation = operation or f"{method} " + re.sub(r"\{(\w+):[^}]*\}", r"{\1}", target.partition("?")[0])
            target = re.sub(r"\{\w+:([^}]*)\}", r"\1", target)
            yield Row(operation, access, (method, target, "".join(body)), fails=text.startswith("!"))


class HttpProtocol(Protocol):
    """An API on the first of `ports`, with Basic authentication. A request is a method, a target and a body."""

    prefix = ""  # It is put before each target.
    denied_statuses: tuple[int, ...] = (401, 403)

    def port(self, world: World) -> int:
        return world.server.ports[self.ports[0]]

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        return self.receive(self.send(world, user, *row.request))

    def send(self, world: World, user: str, method: str, target: str, body: str = "") -> http.client.HTTPConnection:
        """Sends a request on a new connection, and does not wait for the response."""
        headers = {"Accept": "text/html"} if target == "/" else {}
        if user != ANONYMOUS:
            headers["Authorization"] = "Basic " + base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        connection = http.client.HTTPConnection("127.0.0.1", self.port(world), timeout=60)
        connection.request(method, self.prefix + world.fill(target), world.fill(body).encode() or None, headers)
        return connection

    def receive(self, connection: http.client.HTTPConnection) -> tuple[Outcome, bytes]:
        """Reads the response and closes the connection. Of an event stream, it reads only the headers."""
        with connection.getresponse() as response:
            body = b"" if response.headers["content-type"] == "text/event-stream" else response.read()
        connection.close()
        received = b"%d %b\n%b" % (response.status, body, bytes(response.headers))
        if response.status in self.denied_statuses or COMMAND_DENIED.search(body):
            return Outcome.DENIED, received
        return Outcome.OK if response.status < 400 else Outcome.FAILED, received
