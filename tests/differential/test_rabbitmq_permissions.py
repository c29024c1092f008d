"""Crosses RabbitMQ's permissions and tags with every AMQP method and every management route, on RabbitMQ and on Larder.

With `amqp-strict-permissions`, Larder must give RabbitMQ's outcome. Without it, a user must get what RabbitMQ allows and what its
ACL rules alone allow, which is what earlier releases allowed, and nothing else.
"""

import contextlib
import itertools
import re
import socket
import urllib.parse
from typing import Any, NamedTuple

import pytest
from pika import frame
from pika.spec import Basic, BasicProperties, Channel, Confirm, Connection, Exchange, Queue, Tx

from tests.harness import Http, Server, wait_until
from tests.harness.amqp import HEADER
from tests.harness.broker import basic
from tests.permissions import table_amqp
from tests.permissions.table_amqp import REPLY_TO, encode, read_until

pytestmark = pytest.mark.long

KINDS = ("configure", "write", "read")
# The names of the fixtures begin with `own` or `other`. Key patterns can express only the second expression of these two.
PATTERNS = ("", ".*", r"^(?!other|amq\.gen)", "^own")
REFUSED = "refused"


class User(NamedTuple):
    tags: str = ""
    permission: tuple[str, ...] | None = None
    topic: tuple[str, str] | None = None


class Message(NamedTuple):
    """A publish with properties."""

    method: Any
    properties: BasicProperties


AMQP_USERS = [
    User(),
    User("administrator"),
    User("impersonator", (".*",) * 3),
    *(User("", permission) for permission in itertools.product(PATTERNS, repeat=3)),
    *(User("", (".*",) * 3, topic) for topic in (("^{username}$|^key$", ""), ("", "^key$"), (".*", ".*"))),
]
HTTP_USERS = [
    User(tags, permission)
    for tags in ("", "impersonator", "management", "policymaker", "monitoring", "administrator")
    for permission in (None, ("",) * 3, (".*",) * 3, (".*", "", ""), ("", ".*", ""), ("", "", ".*"), (PATTERNS[2],) * 3)
] + [User("management", (".*",) * 3, ("^other$", "^other$"))]


def requests_about(side: str) -> dict[str, list[Any]]:
    """The requests about the fixtures whose names begin with `side`."""
    exchange, topic, queue = f"{side}-exchange", f"{side}-topic", f"{side}-queue"
    get, publish = Basic.Get(queue=queue), Basic.Publish(exchange=exchange, routing_key="none")

    def new_queue(name: str, **arguments: str) -> list[Any]:
        return [Queue.Declare(queue=f"{side}-{name}", exclusive=True, arguments=arguments)]

    return {
        "passive exchange": [Exchange.Declare(exchange=exchange, passive=True)],
        "existing exchange": [Exchange.Declare(exchange=exchange, durable=True)],
        "new exchange": [Exchange.Declare(exchange=f"{side}-new")],
        "alternate exchange": [
            Exchange.Declare(exchange="own-new-" + side, arguments={"alternate-exchange": exchange})
        ],
        "delete exchange": [Exchange.Delete(exchange=f"{side}-spare")],
        "bind exchange from": [Exchange.Bind(destination="own-topic", source=exchange, routing_key="new")],
        "unbind exchange from": [Exchange.Unbind(destination="own-topic", source=exchange, routing_key="new")],
        "bind exchange to": [Exchange.Bind(destination=exchange, source="own-topic", routing_key="key")],
        "unbind exchange to": [Exchange.Unbind(destination=exchange, source="own-topic", routing_key="key")],
        "passive queue": [Queue.Declare(queue=queue, passive=True)],
        "existing queue": [Queue.Declare(queue=queue, durable=True)],
        "new queue": new_queue("new"),
        "dead letters": new_queue("dlx", **{"x-dead-letter-exchange": "other-exchange"}),
        "dead letters to queues": new_queue("default", **{"x-dead-letter-exchange": ""}),
        "existing binding": [Queue.Bind(queue=queue, exchange=exchange, routing_key="key")],
        "bind queue": [Queue.Bind(queue=queue, exchange="own-topic", routing_key="new")],
        "unbind queue": [Queue.Unbind(queue=queue, exchange="own-topic", routing_key="new")],
        "bind from topic": [Queue.Bind(queue="own-queue", exchange=topic, routing_key="key")],
        "unbind from topic": [Queue.Unbind(queue="own-queue", exchange=topic, routing_key="key")],
        "publish": [publish],
        "publish to a queue": [Basic.Publish(routing_key=f"{side}-spare")],
        "publish a topic": [Basic.Publish(exchange=topic, routing_key="key")],
        "publish its name": [Basic.Publish(exchange=topic, routing_key="ann")],
        "publish another topic": [Basic.Publish(exchange=topic, routing_key="secret")],
        "publish a copy": [
            Message(Basic.Publish(exchange=topic, routing_key="key"), BasicProperties(headers={"CC": ["x"]}))
        ],
        "publish as another": [Message(publish, BasicProperties(user_id="bob"))],
        "commit": [Tx.Select(), publish, Tx.Commit()],
        "get": [get],
        "ack": [get, Basic.Ack(1)],
        "nack": [get, Basic.Nack(1)],
        "reject": [get, Basic.Reject(1)],
        "recover": [get, Basic.Recover(requeue=True)],
        "recover at once": [get, Basic.RecoverAsync(requeue=True)],
        "consume": [Basic.Consume(queue=queue, consumer_tag="c"), Basic.Cancel("c")],
        "purge": [Queue.Purge(queue=f"{side}-spare")],
        "delete queue": [Queue.Delete(queue=f"{side}-spare")],
    }


REQUESTS = {
    f"{name} ({side})": methods for side in ("own", "other") for name, methods in requests_about(side).items()
} | {
    "named by the server": [Queue.Declare(queue="", exclusive=True)],
    "direct reply": [Basic.Publish(routing_key=f"{REPLY_TO}.g1.AAAA")],
    "await direct replies": [Basic.Consume(queue=REPLY_TO, no_ack=True)],
    "qos": [Basic.Qos(prefetch_count=1)],
    "flow": [Channel.Flow(active=True)],
    "confirm": [Confirm.Select()],
    "rollback": [Tx.Select(), Tx.Rollback()],
    "update the secret": [Connection.UpdateSecret("pw", "")],
}
# Every request ends with the first. The others only answer the server.
IMPLIED = {"Channel.Close", "Channel.CloseOk", "Channel.FlowOk", "Basic.CancelOk"}

ALL = dict.fromkeys(KINDS, ".*")
PUBLISH = {"properties": {}, "routing_key": "none", "payload": "", "payload_encoding": "string"}
GET = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"}
POLICY = {"pattern": "^none$", "definition": {"dead-letter-exchange": "other-exchange"}}
READS = """
    overview whoami nodes nodes/{$node} cluster-name feature-flags vhosts vhosts/{shop} health/checks/{alarms}
    healthchecks/node healthchecks/node/{$node}
    aliveness-test/{shop} connections connections/{$connection} connections/{$connection}/channels channels channels/{$channel}
    vhosts/{shop}/connections vhosts/{shop}/channels consumers consumers/{shop} queues queues/{shop} queues/{mail}
    queues/{shop}/{own-queue} queues/{shop}/{other-queue} queues/{mail}/{letters} queues/{shop}/{other-queue}/bindings
    exchanges exchanges/{shop} exchanges/{shop}/{other-exchange} bindings bindings/{shop}
    bindings/{shop}/e/{other-exchange}/{q}/{other-queue} policies policies/{shop} policies/{shop}/{policy}
    exchanges/{shop}/{other-exchange}/bindings/source exchanges/{shop}/{other-exchange}/bindings/destination
    definitions definitions/{shop} users users/without-permissions users/{bob} users/{bob}/permissions permissions
    permissions/{shop}/{bob} vhosts/{shop}/permissions users/{bob}/topic-permissions vhosts/{shop}/topic-permissions
    topic-permissions topic-permissions/{shop}/{bob} vhost-limits user-limits parameters global-parameters operator-policies
"""
ROUTES: list[tuple[str, str, Any]] = [
    *(("GET", path, None) for path in READS.split()),
    *(
        route
        for side in ("own", "other")
        for route in (
            ("PUT", f"queues/{{shop}}/{{{side}-queue}}", {"durable": True}),
            ("PUT", f"queues/{{shop}}/{{{side}-new}}", {"durable": True}),
            ("POST", f"queues/{{shop}}/{{{side}-queue}}/get", GET),
            ("DELETE", f"queues/{{shop}}/{{{side}-spare}}/contents", None),
            ("DELETE", f"queues/{{shop}}/{{{side}-spare}}", None),
            ("PUT", f"exchanges/{{shop}}/{{{side}-new}}", {"type": "direct"}),
            ("POST", f"exchanges/{{shop}}/{{{side}-topic}}/publish", PUBLISH),
            ("DELETE", f"exchanges/{{shop}}/{{{side}-spare}}", None),
            ("POST", f"bindings/{{shop}}/e/{{own-topic}}/{{q}}/{{{side}-queue}}", {"routing_key": "new"}),
            ("DELETE", f"bindings/{{shop}}/e/{{{side}-exchange}}/{{q}}/{{{side}-queue}}/{{key}}", None),
        )
    ),
    ("POST", "exchanges/{shop}/{amq.default}/publish", PUBLISH | {"routing_key": "own-queue"}),
    ("PUT", "queues/{mail}/{new}", {"durable": True}),
    *((method, f"policies/{{{vhost}}}/{{new}}", POLICY) for vhost in ("shop", "mail") for method in ("PUT", "DELETE")),
    ("PUT", "vhosts/{new}", {}),
    ("DELETE", "vhosts/{new}", None),
    ("POST", "definitions", {"queues": [{"vhost": "mail", "name": "letters", "durable": True, "auto_delete": False}]}),
    ("POST", "definitions/{mail}", {"queues": [{"name": "letters", "durable": True, "auto_delete": False}]}),
    ("PUT", "users/{new}", {"password": "pw", "tags": "monitoring"}),
    ("PUT", "permissions/{shop}/{new}", ALL),
    ("PUT", "permissions/{shop}/{new}", ALL | {"read": "("}),
    *(("PUT", "topic-permissions/{shop}/{new}", {"exchange": name, "write": "a", "read": "b"}) for name in "xy"),
    ("DELETE", "topic-permissions/{shop}/{new}/{x}", None),
    ("DELETE", "topic-permissions/{shop}/{new}", None),
    ("DELETE", "permissions/{shop}/{new}", None),
    *((method, "user-limits/{new}/{max-connections}", {"value": 9}) for method in ("PUT", "DELETE")),
    *((method, "vhost-limits/{mail}/{max-queues}", {"value": 9}) for method in ("PUT", "DELETE")),
    ("DELETE", "users/{new}", None),
    ("POST", "users/bulk-delete", {"users": ["bob"]}),
    ("DELETE", "connections/{$connection}", None),
]
# The listings whose items are compared, too.
COMPARED = ("vhosts", "queues", "queues/{shop}", "exchanges", "policies", "connections")
# Single items of listings that the user may read. Only strict permissions ask for a further tag.
LISTED_ITEMS = ("GET vhosts/{shop}", "GET policies/{shop}/{policy}")

SIDES = ("own", "other")
IN_SHOP = {"vhost": "shop", "durable": True, "auto_delete": False, "arguments": {}}
FIXTURES = {
    "queues": [IN_SHOP | {"name": f"{side}-{name}"} for side in SIDES for name in ("queue", "spare")]
    + [IN_SHOP | {"vhost": "mail", "name": "letters"}],
    "exchanges": [
        IN_SHOP | {"name": f"{side}-{name}", "type": kind, "internal": False}
        for side in SIDES
        for name, kind in (("exchange", "direct"), ("spare", "direct"), ("topic", "topic"))
    ],
    "bindings": [
        IN_SHOP
        | {
            "source": f"{side}-exchange",
            "destination": f"{side}-queue",
            "destination_type": "queue",
            "routing_key": "key",
        }
        for side in SIDES
    ],
    "policies": [POLICY | {"vhost": "shop", "name": "policy", "priority": 0, "apply-to": "queues"}],
}


class Target:
    """A server with the virtual hosts `shop` and `mail`. `guest` is its administrator, and `ann` the user under test."""

    def __init__(self, amqp_port: int, http_port: int) -> None:
        self.amqp_port, self.http = amqp_port, Http(http_port)
        self.watched: socket.socket | None = None
        self.names: dict[str, str] = {}
        for vhost in ("shop", "mail"):
            self.manage("PUT", f"vhosts/{vhost}", {})
            # In Larder, `guest` is the user `default`.
            self.request("PUT", f"permissions/{vhost}/guest", ALL, "guest:guest")

    def close(self) -> None:
        self.http.close()
        if self.watched:
            self.watched.close()

    def request(self, method: str, path: str, body: Any, login: str) -> Any:
        headers = {"authorization": basic(login), "content-type": "application/json"}
        reply = self.http.request(method, f"/api/{path}", body if method in ("PUT", "POST") else None, headers)
        if reply.status >= 400:
            # RabbitMQ may have left the body unread.
            self.http.close()
        return reply

    def manage(self, method: str, path: str, body: Any = None) -> Any:
        reply = self.request(method, path, body, "guest:guest")
        assert reply.status < 300 or (method, reply.status) == ("DELETE", 404), (method, path, reply)
        return reply.json() if method == "GET" else None

    def prepare(self, user: User) -> None:
        """Restores the fixtures, and creates `ann`."""
        # RabbitMQ closes a connection that was idle for some seconds, as while Larder is tested.
        self.http.close()
        for path in (
            "queues/shop/{}-new",
            "exchanges/shop/{}-new",
            "exchanges/shop/own-new-{}",
            "exchanges/shop/{}-topic",
        ):
            for side in SIDES:
                self.manage("DELETE", path.format(side))
        self.manage("DELETE", "users/ann")
        self.manage("POST", "definitions", FIXTURES)
        fill = [Basic.Publish(routing_key=f"{side}-queue") for side in SIDES for _ in range(2)]
        assert self.converse("guest:guest", fill) == 200
        self.manage("PUT", "users/ann", {"password": "pw", "tags": user.tags})
        if user.permission:
            self.manage("PUT", "permissions/shop/ann", dict(zip(KINDS, user.permission, strict=True)))
        for side in SIDES if user.topic else ():
            self.manage(
                "PUT",
                "topic-permissions/shop/ann",
                dict(zip(("write", "read"), user.topic, strict=True), exchange=f"{side}-topic"),
            )

    def connect(self, login: str) -> tuple[socket.socket, int]:
        """Opens a channel in `shop`. Returns the socket, and 200 or the code of the refusal."""
        peer = socket.create_connection(("127.0.0.1", self.amqp_port), 60)
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        steps = [
            (HEADER, Connection.Start),
            (encode([Connection.StartOk({}, "PLAIN", "\0" + login.replace(":", "\0"))]), Connection.Tune),
            (encode([Connection.TuneOk(2047, 131072), Connection.Open("shop")]), Connection.OpenOk),
            (encode([Channel.Open()]), Channel.OpenOk),
        ]
        for sent, answer in steps:
            peer.sendall(sent)
            last = read_until(peer, answer, Connection.Close)[0][-1]
            if isinstance(last, Connection.Close):
                return peer, last.reply_code
        return peer, 200

    def converse(self, login: str, methods: list[Any]) -> int:
        """Sends methods on a new connection. Returns 200, or the code of the refusal."""
        peer, code = self.connect(login)
        with peer:
            if code != 200:
                return code
            for method in methods:
                if isinstance(method, Message):
                    peer.sendall(
                        frame.Method(1, method.method).marshal() + frame.Header(1, 0, method.properties).marshal()
                    )
                else:
                    peer.sendall(encode([method]))
            peer.sendall(encode([Channel.Close(200, "", 0, 0)]))
            last = read_until(peer, Channel.CloseOk, Channel.Close, Connection.Close)[0][-1]
            if not isinstance(last, Connection.Close):
                peer.sendall(encode([Connection.Close(200, "", 0, 0)]))
                read_until(peer, Connection.CloseOk)
            return getattr(last, "reply_code", 200)

    def amqp_outcomes(self) -> dict[str, Any]:
        codes = {name: self.converse("ann:pw", methods) for name, methods in REQUESTS.items()}
        # If both the exchange and the `user_id` are refused, the servers report different ones.
        return {name: 403 if code == 406 and "as another" in name else code for name, code in codes.items()}

    def watch_connection(self) -> None:
        """Keeps a connection of another user open, for the routes that name one."""

        def is_listed() -> bool:
            assert self.watched
            port = self.watched.getsockname()[1]
            channels = [
                one for one in self.manage("GET", "channels") if one["connection_details"].get("peer_port") == port
            ]
            for channel in channels:
                self.names = {"$connection": channel["connection_details"]["name"], "$channel": channel["name"]}
            return bool(channels)

        if not self.watched:
            self.watched = self.connect("guest:guest")[0]
        wait_until(is_listed, "the connection is listed")
        self.names["$node"] = self.manage("GET", "nodes")[0]["name"]

    def http_outcomes(self) -> dict[str, Any]:
        self.manage("PUT", "users/bob", {"password": "pw", "tags": ""})
        self.manage("PUT", "permissions/shop/bob", ALL)
        self.manage("PUT", "topic-permissions/shop/bob", {"exchange": "x", "write": "", "read": ""})
        self.watch_connection()
        outcomes: dict[str, Any] = {}
        for number, (method, template, body) in enumerate(ROUTES):
            path = re.sub(
                r"\{(.*?)\}", lambda found: urllib.parse.quote(self.names.get(found[1], found[1]), ""), template
            )
            reply = self.request(method, path, body, "ann:pw")
            # Larder does not reveal whether something exists that the user may not see.
            is_refused = reply.status in (401, 403, 404) or (reply.status == 400 and b"ACCESS_REFUSED" in reply.body)
            outcome = REFUSED if is_refused else reply.status // 100 * 100
            if template == "consumers/{shop}":
                # For a virtual host that the user may not see, RabbitMQ returns an empty list.
                outcome = 0 if is_refused else len(reply.json())
            if method == "GET" and template in COMPARED and outcome == 200:
                outcome = self.fixtures_in(reply.json())
            outcomes[f"{number} {method} {template}"] = outcome
        if reply.status == 204 and self.watched:
            self.watched.close()
            self.watched = None
        return outcomes

    def fixtures_in(self, listing: list[Any]) -> frozenset[str]:
        names = {"$connection" if one["name"] == self.names["$connection"] else one["name"] for one in listing}
        return frozenset(name for name in names if re.match(r"own|other|letters|policy|shop|mail|\$", name))


@pytest.fixture(scope="module")
def rabbitmq(rabbitmq):
    with contextlib.closing(Target(rabbitmq.port, rabbitmq.http_port)) as target:
        yield target


@pytest.fixture(scope="module")
def larder():
    with Server(amqp=True, ports=["amqp-http"]) as server:
        server.start()
        with contextlib.closing(Target(server.amqp_port, server.ports["amqp-http"])) as target:
            yield server, target


def outcomes_of(larder: tuple[Server, Target], user: User, run: Any) -> list[dict[str, Any]]:
    """The outcomes with strict permissions, without them, and with only the user's selectors."""
    (server, target), found = larder, []
    for is_strict, has_grants in ((True, True), (False, True), (False, False)):
        assert server.call("CONFIG", "SET", "amqp-strict-permissions", "yes" if is_strict else "no") == b"OK"
        target.prepare(user)
        if not has_grants:
            (line,) = (one for one in server.call("ACL", "LIST") if one.startswith(b"user ann "))
            assert server.call("ACL", "SETUSER", "ann", "clearselectors", *re.findall(rb"\(.*?\)", line)) == b"OK"
        found.append(run(target))
    return found


def union(theirs: Any, by_rules: Any) -> Any:
    if isinstance(theirs, frozenset) and isinstance(by_rules, frozenset):
        return theirs | by_rules
    return by_rules if theirs in (REFUSED, 403, 530) and by_rules not in (REFUSED, 403, 530) else theirs


def is_hidden(user: User, request: str) -> bool:
    """Whether RabbitMQ 4.2.7, unlike the releases that run here, refuses a passive declaration: the user has no permission on its name."""
    found = re.fullmatch(r"passive (\w+) \((\w+)\)", request)
    return bool(found) and not any(one and re.search(one, f"{found[2]}-{found[1]}") for one in user.permission or ())


def compare(rabbitmq: Target, larder: tuple[Server, Target], user: User, run: Any) -> None:
    rabbitmq.prepare(user)
    theirs = run(rabbitmq)
    strict, default, by_rules = outcomes_of(larder, user, run)
    latest = {name: 403 if outcome == 200 and is_hidden(user, name) else outcome for name, outcome in theirs.items()}
    assert {name: (strict[name], outcome) for name, outcome in latest.items() if strict[name] != outcome} == {}
    expected = {
        name: union(outcome, by_rules[name]) for name, outcome in theirs.items() if not name.endswith(LISTED_ITEMS)
    }
    assert {name: (default[name], outcome) for name, outcome in expected.items() if default[name] != outcome} == {}


@pytest.mark.parametrize("user", AMQP_USERS, ids=str)
def test_amqp_methods(rabbitmq, larder, user):
    compare(rabbitmq, larder, user, Target.amqp_outcomes)


@pytest.mark.parametrize("user", HTTP_USERS, ids=str)
def test_management_routes(rabbitmq, larder, user):
    compare(rabbitmq, larder, user, Target.http_outcomes)


def test_every_method_and_route_is_compared():
    """The table of permissions is itself compared with the source."""
    methods = {getattr(method, "method", method).NAME for request in REQUESTS.values() for method in request}
    assert {request[-1].NAME for requests in table_amqp.METHODS.values() for request in requests} - methods <= IMPLIED
    routes = {method + " " + re.sub(r"\{.*?\}", "*", template) for method, template, _ in ROUTES}
    assert {row.operation for row in table_amqp.Management.rows} - routes == {"GET topic-permissions/*"}, (
        "RabbitMQ lacks it"
    )
