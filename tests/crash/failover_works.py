"""The works of `failover_rounds` that use no client library, and so never repeat a request.

Each step checks its replies and messages. A lost message blocks the step, and a repeated one fails the next step.
"""

import contextlib
from collections.abc import Callable
from unittest.mock import ANY

from tests.crash.failover_client import Client, expect
from tests.harness import Http, Refused, Reply, encode
from tests.harness.s3_requests import presign, url_of

SCRIPT = "return redis.call('INCR', KEYS[1])"
BUCKET = "failover"
AMQP_DB = 2
# Only sets have keyspace events, so that the other works also test records without events.
EVENT_CLASSES = "Ks"


def increment(client: Client) -> None:
    connection = client.connect()
    for count in client.steps():
        expect(connection.call("INCR", client.key), count + 1)


def increment_in_amqp_database(client: Client) -> None:
    connection = client.connect()
    expect(connection.call("SELECT", AMQP_DB), b"OK")
    for count in client.steps():
        expect(connection.call("INCR", client.key), count + 1)


def every_shard(client: Client) -> None:
    """Pauses while a shard has no leader. Database 1 is always in shard 0."""
    connection = client.connect()
    in_shard_0 = client.connect()
    expect(in_shard_0.call("SELECT", 1), b"OK")
    for count in client.steps():
        expect(connection.call("INCR", client.key), count + 1)
        expect(connection.call("INCR", client.other_key), count + 1)
        expect(in_shard_0.call("INCR", client.key), count + 1)


def pipeline(client: Client) -> None:
    connection = client.connect()
    key = client.key
    commands = [
        ("STRLEN", key),
        ("APPEND", key, "x"),
        ("INCR", client.other_key),
        ("APPEND", key, "y"),
        ("STRLEN", key),
    ]
    for count in client.steps():
        expect(connection.pipeline(commands), [2 * count, 2 * count + 1, count + 1, 2 * count + 2, 2 * count + 2])


def script(client: Client) -> None:
    connection = client.connect()
    for count in client.steps():
        expect(connection.call("EVAL", SCRIPT, 1, client.key), count + 1)


def loaded_script(client: Client) -> None:
    connection = client.connect()
    # With the comment, no node knows the script from another client.
    digest = connection.call("SCRIPT", "LOAD", f"{SCRIPT} -- {client.key}")
    expect(digest, ANY)
    for count in client.steps():
        expect(connection.call("EVALSHA", digest, 1, client.key), count + 1)


def transaction(client: Client) -> None:
    connection = client.connect()
    commands = [("MULTI",), ("INCR", client.key), ("EXISTS", client.key), ("EXEC",)]
    for count in client.steps():
        expect(connection.pipeline(commands), _committed(count + 1, 1))


def pipelined_transactions(client: Client) -> None:
    connection = client.connect()
    write = ("INCR", client.key)
    commands = [("MULTI",), write, ("EXEC",), write, ("PING",), ("MULTI",), write, write, ("EXEC",)]
    for count in client.steps():
        last = 4 * count
        expect(
            connection.pipeline(commands), [*_committed(last + 1), last + 2, b"PONG", *_committed(last + 3, last + 4)]
        )


def across_shards(client: Client) -> None:
    connection = client.connect()
    commands = [("MULTI",), ("INCR", client.key), ("INCR", client.other_key), ("EXEC",)]
    for count in client.steps():
        expect(connection.pipeline(commands), _committed(count + 1, count + 1))


def _committed(*replies: object) -> list[object]:
    """Returns all replies from MULTI to EXEC."""
    return [b"OK", *[b"QUEUED"] * len(replies), list(replies)]


def blocked_pop(client: Client) -> None:
    reader = client.connect()
    writer = client.connect(client.other_node)
    reader.send(encode("BLPOP", client.key, 0))
    for count in client.steps():
        expect(writer.call("RPUSH", client.key, count), 1)
        expect(reader.read(), [client.key.encode(), b"%d" % count])
        reader.send(encode("BLPOP", client.key, 0))


def blocked_read(client: Client) -> None:
    reader = client.connect()
    writer = client.connect(client.other_node)
    reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", client.key, 0))
    for count in client.steps():
        entry = b"1-%d" % count
        expect(writer.call("XADD", client.key, "MAXLEN", 10, "1-*", "count", count), entry)
        expect(reader.read(), [[client.key.encode(), [[entry, [b"count", b"%d" % count]]]]])
        reader.send(encode("XREAD", "BLOCK", 0, "STREAMS", client.key, entry))


def _subscribe(client: Client, command: str, name: str) -> Callable[[str, object], None]:
    """Subscribes on both nodes. Returns a function that checks the channel and the text of their next message."""
    subscribers = [client.connect(), client.connect(client.other_node)]
    for subscriber in subscribers:
        expect(subscriber.call(command, name), [command.lower().encode(), name.encode(), 1])

    def receive(channel: str, text: object) -> None:
        for subscriber in subscribers:
            expect(subscriber.read()[-2:], [channel.encode(), str(text).encode()])

    return receive


def publish(client: Client) -> None:
    receive = _subscribe(client, "SUBSCRIBE", client.key)
    connection = client.connect()
    for count in client.steps():
        expect(connection.call("PUBLISH", client.key, count), 2)
        receive(client.key, count)


def publish_in_pipeline(client: Client) -> None:
    receive = _subscribe(client, "SUBSCRIBE", client.key)
    connection = client.connect()
    write = ("INCR", client.key)
    for count in client.steps():
        first, second = 2 * count + 1, 2 * count + 2
        commands = [("PUBLISH", client.key, first), write, ("PUBLISH", client.key, second), write]
        expect(connection.pipeline(commands), [2, first, 2, second])
        receive(client.key, first)
        receive(client.key, second)


def publish_in_transaction(client: Client) -> None:
    receive = _subscribe(client, "SUBSCRIBE", client.key)
    connection = client.connect()
    for count in client.steps():
        commands = [("MULTI",), ("INCR", client.key), ("PUBLISH", client.key, count), ("EXEC",)]
        expect(connection.pipeline(commands), _committed(count + 1, 2))
        receive(client.key, count)


def keyspace_events(client: Client) -> None:
    receive = _subscribe(client, "PSUBSCRIBE", f"__keyspace@0__:{{{client.key}}}*")
    connection = client.connect()
    for count in client.steps():
        key = f"{{{client.key}}}{count}"
        expect(connection.pipeline([("SADD", key, "x"), ("SREM", key, "x")]), [1, 1])
        receive(f"__keyspace@0__:{key}", "sadd")
        receive(f"__keyspace@0__:{key}", "srem")


def tracking(client: Client) -> None:
    """An invalidation must follow each value that has changed. Further invalidations are harmless."""
    reader = client.connect()
    writer = client.connect(client.other_node)
    invalidations = ([b"invalidate", [client.key.encode()]], [b"invalidate", None])
    expect(reader.call("HELLO", 3), ANY)
    expect(reader.call("CLIENT", "TRACKING", "ON"), b"OK")
    for count in client.steps():
        reply = reader.call("GET", client.key)
        while reply in invalidations:
            reply = reader.read()
        expect(reply, b"%d" % count if count else None)
        expect(writer.call("INCR", client.key), count + 1)
        if (message := reader.read()) not in invalidations:
            expect(message, invalidations[0])


def http_counter(client: Client) -> None:
    with contextlib.closing(client.node.http()) as http:
        for count in client.steps():
            expect(_succeeded(http.request("POST", "/v1", ["INCR", client.key])).json(), {"result": count + 1})


def s3_put(client: Client) -> None:
    """Each PUT is conditional, so it fails if it runs twice, or if the previous one is lost."""
    path = presign(client.node, "PUT", f"/{BUCKET}/{client.key}").removeprefix(url_of(client.node, ""))
    condition = {"If-None-Match": "*"}
    with contextlib.closing(Http(client.node.s3_port, host=client.node.host)) as http:
        for count in client.steps():
            reply = _succeeded(http.request("PUT", path, b"%d" % count, condition))
            condition = {"If-Match": reply.headers["ETag"]}


def _succeeded(reply: Reply) -> Reply:
    if reply.status >= 500:
        raise Refused(repr(reply))
    expect((reply.status, reply.body), (200, ANY))
    return reply
