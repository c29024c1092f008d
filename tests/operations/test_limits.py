"""Each limit on a request has a row: just below it the request works, and above it the refusal is clear.

The server has little memory. The limits of 512 MiB and more, and the quotas, have tests of their own.
"""

import contextlib
import re

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from pika.exceptions import AMQPError

from tests.harness import Closed, Http, Refused, encode, wait_until
from tests.harness.broker import open_channel
from tests.harness.confined import HAS_NAMESPACES, memory_parts
from tests.harness.s3_server import s3_client
from tests.harness.tenants import CAP_BYTES, SECRET, VALUE, shared_server

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")]

MB, MIB = 10**6, 1 << 20
CLIENTS, NO_MEMORY, CLOSED = ("maxmemory-clients", 12 * MB), "'maxmemory-clients' has left", "closed"
SPARE_BYTES = 128 * MIB
CPU_SECONDS_MAX = 10


# Each of these returns a function that sends a request of some size. That returns the refusal, or None.


def resp(*commands):
    """Each command is a function of the size, which returns its arguments or a list of commands."""

    def send(server, size):
        batches = [command(size) for command in commands]
        with server.connect("greedy") as client:
            try:
                replies = client.pipeline(
                    [one for batch in batches for one in (batch if isinstance(batch, list) else [batch])]
                )
            except Closed:
                return CLOSED
        nested = replies[-1] if isinstance(replies[-1], list) else []
        return next((str(reply) for reply in replies + nested if isinstance(reply, Refused)), None)

    return send


def http(method, path, body=lambda _: None, headers=lambda _: {}):
    def send(server, size):
        reply = server.http_as("greedy").request(method, path, body(size), headers(size))
        return None if reply.status < 300 else f"{reply.status} {reply.body.decode()}"

    return send


def amqp(act):
    def send(server, size):
        try:
            with open_channel(server, login=f"greedy:{SECRET}") as channel:
                act(channel, size)
        except AMQPError as error:
            return repr(error)
        return None

    return send


def put_xml(server, size):
    request = AWSRequest(
        "PUT", f"http://127.0.0.1:{server.s3_port}/greedy?tagging", data=b"<Tagging><TagSet/></Tagging>".ljust(size)
    )
    S3SigV4Auth(Credentials("greedy", SECRET), "s3", "us-east-1").add_auth(request)
    client = Http(server.s3_port)
    with contextlib.suppress(ConnectionError):
        client.connection.request("PUT", "/greedy?tagging", request.data, dict(request.headers))
    return client.connection.getresponse().read().decode() or None


def unread_messages(server, count):
    with server.connect("greedy") as subscriber, server.connect("modest") as publisher:
        subscriber.call("SUBSCRIBE", count)
        publisher.pipeline([("PUBLISH", count, VALUE)] * count)
        try:
            subscriber.send(encode("PING"))
            assert [subscriber.read() for _ in range(count + 1)].count([b"message", b"%d" % count, VALUE]) == count
        except Closed:
            return CLOSED
    return None


def bind(channel, size):
    for number in range(size // len(VALUE)):
        channel.exchange_bind("amq.fanout", "amq.headers", str(number), arguments={"v": VALUE})


def nested(depth):
    return "[" * depth + "]" * depth


def mget(count):
    return ("MGET", *["value"] * count)


def names(command):
    return lambda count: [(command, b"%d%s" % (number, VALUE)) for number in range(count)]


def transaction(*command):
    return resp(lambda count: [("MULTI",), *[command] * count, ("EXEC",)])


def upload_part(server, number):
    upload = server.call("BLOB", "BEGIN", "greedy", "file").decode()
    client = s3_client(server.s3_port, "greedy", SECRET)
    try:
        client.upload_part(Bucket="greedy", Key="file", UploadId=upload, PartNumber=number, Body=b"x")
    except client.exceptions.ClientError as error:
        return str(error)
    return None


def json_path(path):
    return resp(lambda _: ("JSON.SET", "j", "$", "[1]"), lambda size: ("JSON.GET", "j", path(size)))


LUA_TABLE = "local t, s = {}, ARGV[2] for i = 1, ARGV[1] do t[i] = s .. i end"
LUA_MGET = "return #redis.call(unpack(ARGV))"
SCRIPTS_BYTES, TOPOLOGY_BYTES = SPARE_BYTES // 6 * 3 // 4, SPARE_BYTES // 3 // 2

# name: (settings, request, a size that works, a size that is refused, the refusal)
ROWS = {
    "argument": (
        ("proto-max-bulk-len", MIB),
        resp(lambda n: ("SET", "k", bytes(n))),
        MIB,
        MIB + 1,
        f"bulk length|{CLOSED}",
    ),
    "query buffer": (("client-query-buffer-limit", 2 * MB), transaction("EXISTS", VALUE), 19, 22, CLOSED),
    "output buffer": (("client-output-buffer-limit", "normal 16mb 0 0"), resp(mget), 167, 168, CLOSED),
    "output buffer, by far": (("client-output-buffer-limit", "normal 16mb 0 0"), resp(mget), 1, 9000, CLOSED),
    "request": (CLIENTS, resp(lambda n: ("SET", "k", bytes(n))), 11_900_000, 12 * MB, NO_MEMORY),
    "request, by default": ((), resp(lambda n: ("EXISTS", bytes(n))), 100 * MB, 160 * MB, NO_MEMORY),
    "copies of arguments": (CLIENTS, resp(lambda n: ("HSET", "h", "f", bytes(n))), 3_900_000, 4 * MB, NO_MEMORY),
    "number of arguments": (CLIENTS, resp(lambda n: ("EXISTS", *[""] * n)), 500_000, 900_000, NO_MEMORY),
    "queued commands": (CLIENTS, transaction("SET", "k", VALUE), 38, 43, f"^EXECABORT.*{NO_MEMORY}"),
    "watched keys": (CLIENTS, resp(names("WATCH")), 57, 63, CLOSED),
    "subscriptions": (CLIENTS, resp(lambda n: ("SUBSCRIBE", *range(n))), 24_000, 30_000, CLOSED),
    "unread messages": (CLIENTS, unread_messages, 115, 300, CLOSED),
    "unread pipeline": (CLIENTS, resp(lambda n: [("ECHO", VALUE)] * n), 110, 800, CLOSED),
    "reply": (CLIENTS, resp(mget), 119, 120, NO_MEMORY),
    "reply in slices": (
        CLIENTS,
        resp(lambda n: [("RPUSH", n, VALUE)] * n, lambda n: ("LRANGE", n, 0, -1)),
        110,
        121,
        NO_MEMORY,
    ),
    "reply of a transaction": (CLIENTS, transaction("GET", "value"), 118, 120, NO_MEMORY),
    "reply to a script": (CLIENTS, resp(lambda n: ("EVAL", LUA_MGET, 0, *mget(n))), 119, 120, NO_MEMORY),
    "repeated members": (
        CLIENTS,
        resp(lambda _: ("SADD", "s", VALUE), lambda n: ("SRANDMEMBER", "s", -n)),
        115,
        120,
        NO_MEMORY,
    ),
    "table of LCS": (
        CLIENTS,
        resp(lambda n: ("SET", "k", "a" * n), lambda _: ("LCS", "k", "k")),
        1700,
        1740,
        NO_MEMORY,
    ),
    "sparse filter": (
        CLIENTS,
        resp(lambda n: ("BF.INSERT", n, "CAPACITY", 10**8, "ITEMS", *range(n))),
        1400,
        1800,
        NO_MEMORY,
    ),
    "gap in a string": (CLIENTS, resp(lambda n: ("SETBIT", n, 8 * n, 1)), 11_900_000, 12_100_000, NO_MEMORY),
    "script cache": (
        (),
        resp(lambda n: ("SCRIPT", "LOAD", b" " * n)),
        SCRIPTS_BYTES - 1000,
        2000,
        "script cache has no room",
    ),
    "Lua state": ((), resp(lambda n: ("EVAL", LUA_TABLE, 0, n, VALUE)), 1000, 1600, "not enough memory"),
    "JSON depth": ((), resp(lambda n: ("JSON.SET", "j", "$", nested(n))), 128, 129, "recursion|level|deep"),
    "JSON path": ((), json_path(lambda n: "$." + "a" * (n - 2)), 65_536, 65_537, "path"),
    "JSON filter": ((), json_path(lambda n: f"$[?{'(' * n}@>0{')' * n}]"), 30, 33, "level|deep"),
    "string": ((), resp(lambda n: ("GETBIT", "k", 8 * n - 1)), 512 * MIB, 512 * MIB + 1, "out of range"),
    "jobs of a transaction": ((), transaction("ADDJOB", "q", "x", 0), 65_536, 65_537, "at most"),
    "databases": ((), resp(lambda n: ("SELECT", n)), 15, 16, "out of range"),
    "bucket name": ((), resp(lambda n: ("BLOB", "CREATE", "b" * n)), 63, 64, "3 to 63"),
    "blob name": ((), resp(lambda n: ("BLOB", "BEGIN", "greedy", "n" * n)), 1024, 1025, "1024|1,024"),
    "blob metadata": (
        (),
        resp(lambda n: ("BLOB", "BEGIN", "greedy", "n", "META", "m", "v" * n)),
        2000,
        2049,
        "at most",
    ),
    "parts of an upload": ((), upload_part, 10_000, 10_001, "10,?000"),
    "bucket settings": ((), resp(lambda n: ("BLOB", "SET", "greedy", n, "v" * n)), 65_000, 1000, "at most"),
    "HTTP head": ((), http("GET", "/v1/kv/value", headers=lambda n: {"x": "v" * n}), 32_000, 33_000, "^431"),
    "HTTP headers": (
        (),
        http("GET", "/v1/kv/value", headers=lambda n: {f"x{i}": "v" for i in range(n)}),
        60,
        65,
        "^431",
    ),
    "HTTP body": (CLIENTS, http("PUT", "/v1/kv/k", bytes), 11_900_000, 12_100_000, f"^507.*{NO_MEMORY}"),
    "HTTP chunks": (CLIENTS, http("PUT", "/v1/kv/k", lambda n: iter([VALUE] * n)), 118, 125, f"^507.*{NO_MEMORY}"),
    "HTTP arguments": (
        CLIENTS,
        http("POST", "/v1/command", lambda n: ["EXISTS", *[0] * n]),
        210_000,
        230_000,
        NO_MEMORY,
    ),
    "HTTP reply": (CLIENTS, http("POST", "/v1/command", lambda n: [*mget(n)]), 39, 40, f"^507.*{NO_MEMORY}"),
    "HTTP commands": ((), http("POST", "/v1/pipeline", lambda n: [["PING"]] * n), 100_000, 100_001, "^400.*at most"),
    "S3 XML": (CLIENTS, put_xml, 3_900_000, 4_100_000, "SlowDown.*maxmemory-clients"),
    "AMQP message": (
        CLIENTS,
        amqp(lambda channel, n: channel.basic_publish("", "q", bytes(n))),
        5_900_000,
        6_500_000,
        "506",
    ),
    "AMQP topology": ((), amqp(bind), TOPOLOGY_BYTES - MB // 2, TOPOLOGY_BYTES + MB // 2, "AMQP topology is full"),
}


@pytest.mark.parametrize("name", ROWS)
@pytest.mark.serial
def test_limit(name):
    settings, request, size, excessive_size, refusal = ROWS[name]
    with shared_server() as [server]:
        assert server.call("SET", "value", VALUE) == server.call("CONFIG", "SET", "timeout", 0, *settings) == b"OK"
        assert request(server, size) is None

        cpu_seconds = server.cpu_seconds()
        assert re.search(refusal, request(server, excessive_size) or "accepted")
        assert server.cpu_seconds() - cpu_seconds < CPU_SECONDS_MAX
        assert server.peak_bytes() < CAP_BYTES
        wait_until(lambda: memory_parts(server)["clients"]["used"] < MB, "the memory of the requests is released")
