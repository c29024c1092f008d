"""Two users of one small server: `greedy` runs one of `LOADS`, while `modest` makes ordinary requests.

A load ignores refusals. It leaves its connections open in `held`, and `scale` multiplies its size.
"""

import contextlib
import itertools
import socket
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from typing import Any

from pika.exceptions import AMQPError

from tests.harness.broker import basic, open_channel
from tests.harness.confined import Confined
from tests.harness.features import clear_failover
from tests.harness.http import Http
from tests.harness.resp import Closed, Connection, encode
from tests.harness.s3_server import s3_client
from tests.harness.waiting import wait_until

MAXMEMORY_BYTES = 64 << 20
CAP_BYTES = 2 * MAXMEMORY_BYTES + (128 << 20)
SECRET = "a-secret-of-sufficient-length"
VALUE = b"v" * 100_000


class Shared(Confined):
    """A server with every protocol under `CAP_BYTES`."""

    def __init__(self, *flags: object, ports: Iterable[str] = ()) -> None:
        options: dict[str, Any] = {"http": True, "s3": True, "amqp": True, "admin": True, "password": SECRET}
        super().__init__(
            f"--maxmemory {MAXMEMORY_BYTES}", *flags, group_bytes=CAP_BYTES, ports=["amqp-http", *ports], **options
        )

    def add_tenants(self) -> None:
        """Creates the users, each with an access key and a bucket of its name."""
        for user in ("greedy", "modest"):
            assert self.call("ACL", "SETUSER", user, "on", f">{SECRET}", "~*", "&*", "+@all", "-@admin") == b"OK"
            assert isinstance(self.call("ACCESSKEY", "ADD", user, user, SECRET), list)
            assert self.call("BLOB", "CREATE", user) == b"OK"
        assert self.call("ACL", "SETUSER", "powerless", "on", f">{SECRET}") == b"OK"

    def http_as(self, user: str, port: str = "http") -> Http:
        """Returns an HTTP client of this user."""
        client = Http(self.ports[port])
        client.headers["Authorization"] = basic(f"{user}:{SECRET}")
        return client


@contextlib.contextmanager
def shared_server(*, is_follower: bool = False, forwards: bool = False) -> Iterator[list[Shared]]:
    """Yields the running servers. Clients use the last one. With `forwards`, a cluster lacks the feature `failover`."""
    with ExitStack() as stack:
        cluster = f"--cluster-secret {SECRET}"
        first = stack.enter_context(Shared(cluster, ports=["cluster"]) if is_follower else Shared())
        first.start()
        if is_follower and forwards:
            first.stop()
            clear_failover(first)
            first.start()
        first.add_tenants()
        servers = [first]
        if is_follower:
            second = stack.enter_context(
                Shared(f"--join 127.0.0.1:{first.ports['cluster']}", cluster, ports=["cluster"])
            )
            second.start()
            wait_until(lambda: b"powerless" in second.call("ACL", "USERS"), "the follower knows the users")
            servers.append(second)
        yield servers


def form(fields: dict[str, str], content: bytes) -> bytes:
    """Returns the body of an S3 form with the boundary `x`."""
    parts = [*((name, value.encode()) for name, value in fields.items()), ("file", content)]
    part = b'--x\r\nContent-Disposition: form-data; name="%s"\r\n\r\n%s\r\n'
    return b"".join(part % (name.encode(), value) for name, value in parts) + b"--x--\r\n"


def modest_requests(server: Shared) -> Callable[[], None]:
    """Returns a function that logs in anew, and makes a request that needs each shared resource. All must succeed."""
    large, numbers = VALUE * 15, itertools.count()
    fields = s3_client(server.s3_port, "modest", SECRET).generate_presigned_post("modest", "form")["fields"]

    def run() -> None:
        number = next(numbers)
        with server.connect("modest") as client:
            assert client.pipeline([("SET", "large", large), ("GET", "large")]) == [b"OK", large]
            assert client.call("EVALSHA", client.call("SCRIPT", "LOAD", f"return {number}"), 0) == number
        with contextlib.closing(server.http_as("modest")) as http:
            reply = http.request("PUT", "/v1/blobs/modest/file", large)
            assert reply.status in (201, 204), reply
        with contextlib.closing(Http(server.s3_port)) as http:
            reply = http.request("POST", "/modest", form(fields, large), content_type="multipart/form-data; boundary=x")
            assert reply.status == 204, reply
        with open_channel(server, login=f"modest:{SECRET}") as channel:
            queue = channel.queue_declare("", exclusive=True).method.queue
            channel.queue_bind(queue, "amq.direct", queue)
            channel.basic_publish("amq.direct", queue, VALUE)
            assert channel.basic_get(queue, auto_ack=True)[2] == VALUE

    return run


def _greedy(server: Shared, held: ExitStack) -> Connection:
    return held.enter_context(server.connect("greedy"))


def _channel(server: Shared, held: ExitStack) -> Any:
    return held.enter_context(open_channel(server, login=f"greedy:{SECRET}"))


def _begin(held: ExitStack, port: int, start: bytes) -> None:
    """Sends what the server accepts at once."""
    connection = held.enter_context(socket.create_connection(("127.0.0.1", port)))
    connection.setblocking(False)
    with contextlib.suppress(OSError):
        connection.sendall(start)


def routing_keys(server: Shared, scale: int, held: ExitStack) -> None:
    channel = _channel(server, held)
    for number in range(500):
        channel.queue_declare(f"q{number}", arguments={"x-max-length": 0, "x-overflow": "reject-publish"})
        channel.queue_bind(f"q{number}", "amq.topic", "order.#")
    unconfirmed = channel.connection.channel()
    for number in range(9000 * scale):
        unconfirmed.basic_publish("amq.topic", f"order.{number}", b"")
    unconfirmed.queue_declare("q0", passive=True)


def large_replies(server: Shared, scale: int, held: ExitStack) -> None:
    client, keys = _greedy(server, held), range(3000 * scale)
    for key in keys:
        assert client.call("SET", key, VALUE) == b"OK"
    for _ in range(10):
        assert "maxmemory-clients" in str(client.call("MGET", *keys))
    lengths = client.pipeline([("MULTI",), *(("STRLEN", key) for key in keys[:3000]), ("EXEC",)])[-1]
    assert lengths == [len(VALUE)] * 3000


def http_pipelines(server: Shared, scale: int, held: ExitStack) -> None:
    for mib in (21, 72, 21 * scale):
        body = b"[" + b'["PING"],' * ((mib << 20) // 9) + b'["PING"]]'
        assert server.http_as("powerless").request("POST", "/v1/pipeline", body).status in (400, 507)


def large_bindings(server: Shared, scale: int, held: ExitStack) -> None:
    channel = _channel(server, held)
    channel.queue_declare("q")
    for number in range(2000 * scale):
        try:
            channel.queue_bind("q", "amq.headers", str(number), arguments={"value": VALUE})
        except AMQPError:
            channel = channel.connection.channel()


def large_scripts(server: Shared, scale: int, held: ExitStack) -> None:
    client = _greedy(server, held)
    for number in range(300 * scale):
        client.call("SCRIPT", "LOAD", b"return '%d%s'" % (number, VALUE * 10))
    for number in range(30 * scale):
        client.call("EVAL", b"return #'%d%s'" % (number, VALUE * 10), 0)


def unread_pipelines(server: Shared, scale: int, held: ExitStack) -> None:
    requests = encode("ECHO", VALUE[:1000]) * 1000
    for _ in range(scale):
        client = _greedy(server, held)
        with contextlib.suppress(Closed):
            for _ in range(255):
                client.send(requests)


def unread_through_follower(server: Shared, scale: int, held: ExitStack) -> None:
    assert server.call("SET", "key", VALUE) == b"OK"
    for _ in range(50 * scale):
        _greedy(server, held).send(encode("GET", "key") * 200)
    wait_until(lambda: server.info("stats")["evicted_clients"] != "0", "a client is evicted")


def costly_patterns(server: Shared, scale: int, held: ExitStack) -> None:
    channel, http = _channel(server, held), server.http_as("greedy", "amqp-http")
    for number in range(10):
        channel.queue_declare("a" * 40 + str(number))
    for _ in range(scale):
        http.request("GET", "/api/queues?page=1&use_regex=true&name=%5E(a%7Ca%3F)%2B(%3F%3Db)")
    for number in range(100 * scale):
        channel.queue_bind("a" * 40 + "0", "amq.topic", "#." * 100 + str(number))
    for number in range(100 * scale):
        channel.basic_publish("amq.topic", "a." * 100 + str(number), b"")


def unfinished_forms(server: Shared, scale: int, held: ExitStack) -> None:
    head = b"POST /greedy HTTP/1.1\r\nHost: localhost\r\nContent-Type: multipart/form-data; boundary=x\r\n"
    for number in range(8 * scale):
        start = form({"key": "k"}, VALUE * 20)[: 10 if number % 4 == 0 else -20]
        _begin(held, server.s3_port, head + b"Content-Length: 9999999\r\n\r\n" + start)


def slow_uploads(server: Shared, scale: int, held: ExitStack) -> None:
    headers = f"Host: localhost\r\nAuthorization: {basic(f'greedy:{SECRET}')}\r\nContent-Length: 9999999"
    for number in range(175 * scale):
        _begin(
            held, server.http_port, f"PUT /v1/blobs/greedy/{number} HTTP/1.1\r\n{headers}\r\n\r\n".encode() + VALUE * 3
        )


def silent_connections(server: Shared, scale: int, held: ExitStack) -> None:
    assert server.call("CONFIG", "SET", "maxclients", 100) == b"OK"
    ports = itertools.cycle([server.port, server.http_port, server.amqp_port, server.s3_port])
    for _ in range(100 * scale):
        _begin(held, next(ports), b"")


def incomplete_uploads(server: Shared, scale: int, held: ExitStack) -> None:
    client = _greedy(server, held)
    for batch in range(scale * MAXMEMORY_BYTES // (16 * 2000)):
        begun = client.pipeline([("BLOB", "BEGIN", "greedy", f"{batch:08}", "META", "m", VALUE[:2000])] * 16)
        assert isinstance(begun[-1], bytes), begun
    assert client.call("BLOB", "DROP", "greedy") == 1


def bucket_settings(server: Shared, scale: int, held: ExitStack) -> None:
    client = _greedy(server, held)
    replies = [client.call("BLOB", "SET", "greedy", f"name{number}", VALUE[:60_000]) for number in range(60 * scale)]
    assert replies.count(b"OK") == 1


LOADS: list[Callable[[Shared, int, ExitStack], None]] = [
    routing_keys,
    large_replies,
    http_pipelines,
    large_bindings,
    large_scripts,
    unread_pipelines,
    unread_through_follower,
    costly_patterns,
    unfinished_forms,
    slow_uploads,
    silent_connections,
    incomplete_uploads,
    bucket_settings,
]
