"""Every AMQP method, and every route of RabbitMQ's management API."""

import contextlib
import dataclasses
import itertools
import json
import re
import socket
from collections.abc import Iterable, Iterator
from typing import Any

from pika import frame, spec
from pika.spec import Basic, BasicProperties, Channel, Confirm, Connection, Exchange, Queue, Tx

from tests.harness.amqp import HEADER
from tests.permissions.driver import (
    ADMIN,
    ADMIN_ONLY,
    CANARY,
    KEYLESS,
    LISTING,
    LOGIN,
    PASSWORD,
    READ,
    WRITE,
    Outcome,
    Protocol,
    Row,
    World,
    find_in_source,
)
from tests.permissions.http_table import HttpProtocol, parse

REPLY_TO = "amq.rabbitmq.reply-to"
GET = Basic.Get(queue="queue")
PUBLISH = Basic.Publish(exchange="exchange", routing_key="key")

# Each request is a list of methods. The last one names the operation.
METHODS = {
    LOGIN: [
        [Connection.UpdateSecret(PASSWORD, "")],
        [Channel.Flow(active=False)],
        [Channel.FlowOk(active=False)],
        [Channel.Close(200, "", 0, 0)],
        [Channel.CloseOk()],
        [Basic.Qos(prefetch_count=1)],
        [Basic.Consume(queue=REPLY_TO, no_ack=True)],
        [Basic.Cancel("none")],
        [Basic.CancelOk("none")],
        [Confirm.Select()],
        [Tx.Select()],
        [Tx.Select(), Tx.Rollback()],
    ],
    KEYLESS: [[Basic.Publish(routing_key=f"{REPLY_TO}.1.1.1")]],
    READ: [
        [Exchange.Declare(exchange="exchange", passive=True)],
        [Exchange.Declare(exchange="exchange", durable=True)],
        [Queue.Declare(queue="queue", passive=True)],
        [Queue.Declare(queue="queue", durable=True)],
    ],
    WRITE: [
        [Exchange.Declare(exchange="new")],
        [Exchange.Declare(exchange="other-new", arguments={"alternate-exchange": "exchange"})],
        [Exchange.Delete(exchange="exchange")],
        [Exchange.Bind(destination="other-exchange", source="exchange", routing_key="new")],
        [Exchange.Bind(destination="exchange", source="other-exchange", routing_key="new")],
        [Exchange.Unbind(destination="other-exchange", source="exchange", routing_key="key")],
        [Queue.Declare(queue="new")],
        [Queue.Declare(queue="")],
        [Queue.Declare(queue="other-new", arguments={"x-dead-letter-exchange": "exchange"})],
        [Queue.Bind(queue="other-queue", exchange="exchange", routing_key="new")],
        [Queue.Bind(queue="queue", exchange="other-exchange", routing_key="new")],
        [Queue.Unbind(queue="queue", exchange="exchange", routing_key="key")],
        [Queue.Purge(queue="queue")],
        [Queue.Delete(queue="queue")],
        [PUBLISH],
        [Basic.Publish(routing_key="queue")],
        [Tx.Select(), PUBLISH, Tx.Commit()],
        [GET],
        [GET, Basic.Ack(1)],
        [GET, Basic.Nack(1)],
        [GET, Basic.Reject(1, requeue=False)],
        [GET, Basic.Recover(requeue=True)],
        [GET, Basic.RecoverAsync(requeue=True)],
    ],
    ADMIN_ONLY: [[Basic.Consume(queue="queue")]],
}
# Every request begins and ends with these.
HANDSHAKE = [Connection.StartOk, Connection.TuneOk, Connection.Open, Channel.Open, Connection.Close]
# A client must not send these on an open connection, so they end it.
UNEXPECTED = [
    Connection.Start(server_properties={}),
    Connection.Secure(""),
    Connection.SecureOk(""),
    Connection.Tune(),
    Connection.OpenOk(),
    Connection.CloseOk(),
    Connection.Blocked(),
    Connection.Unblocked(),
    Connection.UpdateSecretOk(),
    Channel.OpenOk(),
    Exchange.DeclareOk(),
    Exchange.DeleteOk(),
    Exchange.BindOk(),
    Exchange.UnbindOk(),
    Queue.DeclareOk("queue", 0, 0),
    Queue.BindOk(),
    Queue.PurgeOk(0),
    Queue.DeleteOk(0),
    Queue.UnbindOk(),
    Basic.QosOk(),
    Basic.ConsumeOk(""),
    Basic.Return(312, "", "", "queue"),
    Basic.Deliver("", 1, False, "", "queue"),
    Basic.GetOk(1, False, "", "queue", 0),
    Basic.GetEmpty(),
    Basic.RecoverOk(),
    Confirm.SelectOk(),
    Tx.SelectOk(),
    Tx.CommitOk(),
    Tx.RollbackOk(),
]

ROUTES = {
    LOGIN: """
        GET overview; GET whoami; GET nodes; GET cluster-name; GET vhosts; GET feature-flags; GET health/checks/{check:alarms}
        GET vhosts/{vhost:%2F}; GET nodes/{name:rabbit@larder}; GET channels
        GET healthchecks/node; GET healthchecks/node/{name:rabbit@larder}
        GET vhosts/{vhost:%2F}/connections; GET vhosts/{vhost:%2F}/channels
        GET topic-permissions; GET topic-permissions/{vhost:%2F}
        GET aliveness-test/{vhost:%2F}; GET connections; GET queues/{vhost:%2F}/{name:other-queue}/bindings
        GET bindings/{vhost:%2F}/e/{source:exchange}/{kind:q}/{name:queue}
        GET exchanges/{vhost:%2F}/{name:other-exchange}/bindings/source
        GET exchanges/{vhost:%2F}/{name:other-exchange}/bindings/destination
    """,
    LISTING: """
        GET queues; GET queues/{vhost:%2F}; GET exchanges; GET exchanges/{vhost:%2F}; GET bindings
        GET bindings/{vhost:%2F}; GET policies; GET policies/{vhost:%2F}; GET consumers; GET consumers/{vhost:%2F}
    """,
    READ: """
        GET queues/{vhost:%2F}/{name:queue}; GET exchanges/{vhost:%2F}/{name:exchange}
        GET policies/{vhost:%2F}/{name:policy}; PUT queues/{vhost:%2F}/{name:queue} {}
    """,
    WRITE: """
        PUT queues/{vhost:%2F}/{name:new} {}; DELETE queues/{vhost:%2F}/{name:queue}
        DELETE queues/{vhost:%2F}/{name:queue}/contents
        PUT exchanges/{vhost:%2F}/{name:new} {}; DELETE exchanges/{vhost:%2F}/{name:exchange}
        PUT exchanges/{vhost:%2F}/{name:other-new} {"arguments":{"alternate-exchange":"exchange"}}
        POST bindings/{vhost:%2F}/e/{source:exchange}/{kind:q}/{name:other-queue} {}
        POST bindings/{vhost:%2F}/e/{source:other-exchange}/{kind:e}/{name:exchange} {}
        DELETE bindings/{vhost:%2F}/e/{source:exchange}/{kind:e}/{name:other-exchange}/{key:key}
        POST exchanges/{vhost:%2F}/{name:exchange}/publish {"routing_key":"key","payload":"","payload_encoding":"string"}
        POST queues/{vhost:%2F}/{name:queue}/get {"count":1,"ackmode":"ack_requeue_false","encoding":"auto"}
        PUT policies/{vhost:%2F}/{name:new} {"pattern":"^other","definition":{"max-length":9}}
        DELETE policies/{vhost:%2F}/{name:policy}
    """,
    ADMIN_ONLY: """
        DELETE connections/{name:$connection}; PUT vhosts/{vhost:new} {}; DELETE vhosts/{vhost:old}
        GET definitions; GET definitions/{vhost:%2F}; POST definitions {"vhosts":[{"name":"new"}]}
        POST definitions/{vhost:%2F} {"queues":[{"name":"new"}]}
        GET connections/{name:$connection}; GET connections/{name:$connection}/channels
        GET channels/{name:$connection%20(1)}
        GET users; GET users/without-permissions; GET users/{name:rabbit}; GET users/{name:rabbit}/permissions
        GET users/{name:rabbit}/topic-permissions; GET permissions; GET permissions/{vhost:%2F}/{name:rabbit}
        GET vhosts/{vhost:%2F}/permissions; PUT users/{name:rabbit} {"password":"new","tags":""}
        DELETE users/{name:rabbit}; POST users/bulk-delete {"users":["rabbit"]}
        PUT permissions/{vhost:%2F}/{name:rabbit} {"configure":".*","write":".*","read":".*"}
        DELETE permissions/{vhost:%2F}/{name:rabbit}
        GET topic-permissions/{vhost:%2F}/{name:rabbit}; GET vhosts/{vhost:%2F}/topic-permissions
        PUT topic-permissions/{vhost:%2F}/{name:rabbit} {"exchange":"new","write":"","read":""}
        DELETE topic-permissions/{vhost:%2F}/{name:rabbit}
        DELETE topic-permissions/{vhost:%2F}/{name:rabbit}/{key:exchange}
    """,
}

EXCHANGES = ("exchange", "other-exchange", f"{CANARY}:exchange")
QUEUES = ("queue", "other-queue", f"{CANARY}:empty")
TOPOLOGY = [
    *(Exchange.Declare(exchange=name, durable=True) for name in EXCHANGES),
    *(Queue.Declare(queue=name, durable=True) for name in QUEUES),
    Queue.Bind(queue="queue", exchange="exchange", routing_key="key"),
    Queue.Bind(queue="other-queue", exchange=f"{CANARY}:exchange", routing_key="key"),
    Exchange.Bind(destination="other-exchange", source="exchange", routing_key="key"),
]


def encode(methods: Iterable[Any]) -> bytes:
    """Encodes methods for channel 1. Basic.Publish gets an empty message."""
    frames: list[Any] = []
    for method in methods:
        frames.append(frame.Method(0 if method.NAME.startswith("Connection.") else 1, method))
        if isinstance(method, Basic.Publish):
            frames.append(frame.Header(1, 0, BasicProperties()))
    return b"".join(one.marshal() for one in frames)


def connect(world: World, user: str) -> socket.socket:
    """Asks for a login and a channel, without reading. The anonymous user has no account."""
    peer = socket.create_connection(("127.0.0.1", world.server.ports["amqp"]), 60)
    login = Connection.StartOk({"connection_name": CANARY}, "PLAIN", f"\0{user}\0{PASSWORD}")
    peer.sendall(HEADER + encode([login, Connection.TuneOk(), Connection.Open(), Channel.Open()]))
    return peer


def read_until(peer: socket.socket, *last: type) -> tuple[list[Any], bytes]:
    """Returns the methods and the bytes up to a method of a class in `last`, or up to the end of the connection."""
    methods: list[Any] = []
    received, offset = b"", 0
    while not (methods and isinstance(methods[-1], last)):
        size, one = frame.decode_frame(received[offset:])
        offset += size
        if isinstance(one, frame.Method):
            methods.append(one.method)
        elif one is None:
            if not (more := peer.recv(1 << 16)):
                break
            received += more
    return methods, received


def converse(world: World, user: str, methods: Iterable[Any]) -> tuple[Outcome, bytes]:
    """Sends methods on a new connection, and waits until the server has closed it."""
    with connect(world, user) as peer:
        answers, received = read_until(peer, Channel.OpenOk, Connection.Close)
        if isinstance(answers[-1], Channel.OpenOk):
            peer.sendall(encode([*methods, Connection.Close(200, "", 0, 0)]))
            answers, received = read_until(peer, Connection.CloseOk)
    codes = [one.reply_code for one in answers if isinstance(one, Channel.Close | Connection.Close)]
    if not codes:
        return Outcome.OK, received
    return Outcome.DENIED if codes[0] == spec.ACCESS_REFUSED else Outcome.FAILED, received


class Management(HttpProtocol):
    name, ports, prefix = "rabbitmq", ("amqp-http", "amqp"), "/api/"
    # An object that the user may not see is not found.
    denied_statuses = (401, 403, 404)
    rows = tuple(dataclasses.replace(row, operation=re.sub(r"\{\w+\}", "*", row.operation)) for row in parse(ROUTES))

    def operations(self, world: World) -> set[str]:
        def paths(arm: str) -> set[str]:
            """A pattern that ends with `..`, or that begins with a variable, only passes a request on."""
            found = set()
            for pattern in re.findall(r'\[(".*?)\]', arm):
                parts = [re.findall(r'"(.*?)"', part) if part[0] == '"' else ["*"] for part in pattern.split(", ")]
                found |= set() if pattern.endswith("..") else set(map("/".join, itertools.product(*parts)))
            return found

        def reads(file_name: str) -> set[str]:
            return {path for arm in find_in_source(file_name, r'\n +(\[".*?\]) =>') for path in paths(arm)}

        checks = reads("rabbitmq/health.rs")
        found = {f"GET {path}" for path in reads("rabbitmq/*.rs") - checks} | {"GET health/checks/*"}
        for methods, arm in find_in_source("rabbitmq/*.rs", r"\((Method::[\w:| ]+), (\[.*?\])\)"):
            names = set(re.findall(r"::(\w+)", methods)) - {"Head"}
            found |= {f"{name.upper()} {path}" for name in names for path in paths(arm)}
        return found

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        with self.consumer(world):
            return super().run(world, user, row)

    @contextlib.contextmanager
    def consumer(self, world: World) -> Iterator[None]:
        """Keeps a connection with a consumer open, for the listings of both."""
        with connect(world, ADMIN) as peer:
            peer.sendall(encode([Basic.Consume(queue=f"{CANARY}:empty")]))
            read_until(peer, Basic.ConsumeOk)
            world.values["connection"] = "{}:{}".format(*peer.getsockname())
            yield

    def reset(self, world: World) -> None:
        """The topology is in memory too, so FLUSHALL is not enough."""

        def manage(method: str, target: str, body: str = "") -> Any:
            with contextlib.closing(self.send(world, ADMIN, method, target, body)) as connection:
                response = connection.getresponse()
                assert response.status < 300, (method, target)
                return json.loads(response.read() or "null")

        for kind in ("policies", "queues", "exchanges"):
            for name in (one["name"] for one in manage("GET", kind)):
                if kind != "exchanges" or (name and not name.startswith("amq.")):
                    manage("DELETE", f"{kind}/%2F/{name}")
        if any(one["name"] == "new" for one in manage("GET", "vhosts")):
            manage("DELETE", "vhosts/new")
        manage("PUT", "vhosts/old")
        manage("PUT", "users/rabbit", json.dumps({"password": PASSWORD, "tags": ""}))
        manage("PUT", "permissions/%2F/rabbit", json.dumps({"configure": "", "write": "", "read": ".*"}))
        manage("PUT", "topic-permissions/%2F/rabbit", json.dumps({"exchange": "exchange", "write": CANARY, "read": ""}))
        world.reset()
        assert converse(world, ADMIN, TOPOLOGY)[0] is Outcome.OK
        for name, pattern in (("policy", "^queue"), (CANARY, f"^{CANARY}")):
            manage("PUT", f"policies/%2F/{name}", json.dumps({"pattern": pattern, "definition": {"max-length": 99}}))


class Amqp(Protocol):
    name, ports = "amqp", Management.ports
    rows = (
        *(Row(request[-1].NAME, access, request) for access, requests in METHODS.items() for request in requests),
        *(Row(method.NAME, LOGIN, []) for method in HANDSHAKE),
        *(Row(method.NAME, LOGIN, [method], fails=True) for method in UNEXPECTED),
    )

    def operations(self, world: World) -> set[str]:
        numbers = find_in_source("amqp/method.rs", r"\n +(\d+) (\d+) \w+ \{")
        return {spec.methods[int(one[0]) << 16 | int(one[1])].NAME for one in numbers}

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        return converse(world, user, row.request)

    def reset(self, world: World) -> None:
        Management().reset(world)


PROTOCOLS = [Amqp(), Management()]
