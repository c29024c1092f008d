"""RabbitMQ's permissions and tags, stored as they are. `tests/differential/test_rabbitmq_permissions.py` compares each check."""

import contextlib

import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from tests.amqp.support import consume, count, drain, manage, publish, receive_until
from tests.harness import LARDER, Http, wait_until
from tests.harness.amqp import CHANNEL_CLOSE, Wire
from tests.harness.broker import Broker, basic, open_channel
from tests.harness.features import start_pending_cluster, upgrade
from tests.harness.releases import RELEASE_360AD26, needs_360ad26

KINDS = ("configure", "write", "read")
# No key pattern expresses it.
OPEN = "^(?!secret)"


def add_user(server, name, permission=None, tags="", login="guest:guest", vhost="%2F"):
    assert manage(server, "PUT", f"users/{name}", {"password": "pw", "tags": tags}, login).status in (201, 204)
    if permission:
        grant(server, name, permission, login, vhost)


def grant(server, name, permission, login="guest:guest", vhost="%2F"):
    reply = manage(server, "PUT", f"permissions/{vhost}/{name}", dict(zip(KINDS, permission, strict=True)), login)
    assert reply.status in (201, 204), reply


def may(server, name, action=lambda _: None, vhost="/"):
    try:
        with open_channel(server, vhost, f"{name}:pw") as channel:
            action(channel)
    except ChannelClosedByBroker as error:
        assert error.reply_code == 403
        return False
    except AMQPConnectionError:
        return False
    return True


def send(exchange="", key="q"):
    return lambda channel: channel.basic_publish(exchange, key, b"x")


def status(server, name, method, path, body=None):
    return manage(server, method, path, body, f"{name}:pw").status


def test_each_permission_works_alone_and_survives_a_restart(start_server, tmp_path):
    broker = start_server("--aclfile", tmp_path / "users.acl", kind=Broker, ports=["amqp-http"])
    users = {"maker": (OPEN, "", ""), "sender": ("^$", OPEN, ""), "taker": ("", "", OPEN), "idle": ("", "", "")}
    for name, permission in users.items():
        add_user(broker, name, permission)
    broker.restart()
    assert broker.call("ACL", "LOAD") == b"OK"
    actions = {
        "maker": lambda channel: channel.queue_declare("q", durable=True),
        "sender": send(),
        "taker": lambda channel: channel.basic_get("q"),
    }
    for allowed, action in actions.items():
        assert [name for name in users if may(broker, name, action)] == [allowed]
    assert (broker.length("q"), may(broker, "idle"), may(broker, "idle", vhost="1")) == (1, True, False)
    assert not may(broker, "maker", lambda channel: channel.queue_declare("secret"))
    assert may(broker, "taker", lambda channel: channel.queue_purge("q")) and broker.length("q") == 0
    assert manage(broker, "GET", "permissions/%2F/sender").json().items() >= {"configure": "^$", "write": OPEN}.items()


def test_other_protocols_get_nothing_from_a_grant(start_server):
    broker = start_server(kind=Broker, http=True, ports=["amqp-http"])
    manage(broker, "PUT", "queues/%2F/q", {})
    add_user(broker, "ann", (OPEN,) * 3, "administrator")
    assert may(broker, "ann", send())
    with broker.connect("ann", "pw") as client:
        for command in (
            "QSTAT q",
            "QPURGE q",
            "AMQP TAKE c 0 9 q 1",
            "ADDJOB q x 0",
            "ACL LIST",
            "QUOTA LIST",
            "CLIENT LIST",
        ):
            assert "NOPERM" in str(client.call(*command.split())), command
    http, login = Http(broker.ports["http"]), basic("ann:pw")
    message = {"routing_key": "q", "payload": "", "payload_encoding": "string"}
    assert http.request("POST", "/v1/messages", message, authorization=login).status == 403
    assert b'"q"' not in http.request("GET", "/v1/topology", authorization=login).body
    http.close()
    assert broker.length("q") == 1


@pytest.mark.parametrize("revoke", ["permission", "clearselectors"])
def test_a_waiting_consumer_loses_its_permission(broker, channel, revoke):
    channel.queue_declare("q")
    add_user(broker, "ann", ("", "", ".*"))
    with open_channel(broker, "/", "ann:pw") as ann:
        deliveries = consume(ann, "q")
        # From key patterns to a grant alone.
        grant(broker, "ann", ("", "", OPEN))
        channel.basic_publish("", "q", b"allowed")
        receive_until(ann, lambda: deliveries)
        if revoke == "permission":
            grant(broker, "ann", ("", "", "^other$"))
        else:
            assert broker.call("ACL", "SETUSER", "ann", "clearselectors") == b"OK"
        channel.basic_publish("", "q", b"refused")
        with pytest.raises(ChannelClosedByBroker, match="403"):
            receive_until(ann, lambda: False)
        assert [one.body for one in deliveries] == [b"allowed"]
    wait_until(lambda: count(channel, "q") == 2, "both are requeued")


def test_a_consumer_without_acknowledgements_gets_nothing_after_losing_its_permission(broker, channel):
    channel.queue_declare("q")
    add_user(broker, "ann", ("", "", OPEN))
    with open_channel(broker, "/", "ann:pw") as ann:
        deliveries = consume(ann, "q", auto_ack=True)
        grant(broker, "ann", ("", "", OPEN + "q"))
        channel.basic_publish("", "q", b"allowed")
        receive_until(ann, lambda: deliveries)
        # After a round trip, the consumer waits again.
        ann.basic_qos(prefetch_count=0)
        grant(broker, "ann", ("", "", "^other$"))
        channel.basic_publish("", "q", b"refused")
        with pytest.raises(ChannelClosedByBroker, match="403"):
            receive_until(ann, lambda: False)
    assert drain(channel, "q") == [b"refused"]


def test_a_refused_delivery_is_requeued_before_the_channel_is_closed(broker, channel):
    channel.queue_declare("q")
    add_user(broker, "ann", ("", "", OPEN))
    with contextlib.closing(Wire(broker.amqp_port, login="ann:pw")) as ann:
        ann.consume("q")
        grant(broker, "ann", ("", "", "^other$"))
        bodies = publish(channel, "q", 3)
        # The client never answers, so nothing that it sends can cause the requeueing.
        ann.wait(CHANNEL_CLOSE)
        assert drain(channel, "q") == bodies


def test_a_topic_permission_narrows_every_protocol_until_it_is_deleted(broker):
    add_user(broker, "ann", (".*",) * 3)
    topic = {"exchange": "amq.topic", "write": r"^{username}\.", "read": ".*"}
    assert [manage(broker, "PUT", "topic-permissions/%2F/ann", topic).status for _ in range(2)] == [201, 204]
    grant(broker, "ann", (".*",) * 3)
    assert manage(broker, "GET", "definitions").json()["topic_permissions"] == [topic | {"user": "ann", "vhost": "/"}]
    assert [may(broker, "ann", send("amq.topic", key)) for key in ("ann.a", "bob.a")] == [True, False]
    command = ("ACL", "DRYRUN", "ann", "AMQP", "PUBLISH", "", "", "amq.topic", "ADD", "0")
    assert broker.call(*command) != b"OK"
    before = broker.call("ACL", "LIST")
    for invalid in ({"write": "("}, {"read": None}, {"exchange": 1}):
        assert manage(broker, "PUT", "topic-permissions/%2F/ann", topic | invalid).status == 400
    assert broker.call("ACL", "LIST") == before
    assert [manage(broker, "DELETE", "topic-permissions/%2F/ann/amq.topic").status for _ in range(2)] == [204, 404]
    assert may(broker, "ann", send("amq.topic", "bob.a")) and broker.call(*command) == b"OK"


def test_a_topic_permission_can_refuse_the_empty_routing_key(broker, channel):
    channel.queue_declare("q")
    add_user(broker, "ann", (".*",) * 3)
    topic = {"exchange": "amq.topic", "write": ".+", "read": ".+"}
    assert manage(broker, "PUT", "topic-permissions/%2F/ann", topic).status == 201
    assert [may(broker, "ann", send("amq.topic", key)) for key in ("a", "")] == [True, False]
    assert [may(broker, "ann", lambda ann, key=key: ann.queue_bind("q", "amq.topic", key)) for key in ("a", "")] == [
        True,
        False,
    ]


def test_an_import_with_invalid_expressions_widens_nothing(broker):
    add_user(broker, "ann", ("", "^amq", ""))
    pair = {"user": "ann", "vhost": "/"}
    file = {
        "permissions": [pair | {"configure": ".*", "write": "(", "read": ".*"}],
        "topic_permissions": [pair | {"exchange": "amq.topic", "write": "[", "read": ""}],
    }
    skipped = manage(broker, "POST", "definitions", file).json()["skipped"]
    assert ["invalid pattern" in one["reason"] and "(in write)" in one["reason"] for one in skipped] == [True, True]
    assert manage(broker, "GET", "permissions/%2F/ann").json()["write"] == "^amq"
    assert [may(broker, "ann", send(exchange)) for exchange in ("amq.direct", "amq.topic")] == [True, False]
    assert "Syntax error" in str(broker.call("ACL", "SETUSER", "ann", "amqp-permission=/,a"))


def test_an_import_takes_the_syntax_of_pcre_and_many_topic_permissions(broker):
    pair = {"user": "ann", "vhost": "/"}
    file = {
        "users": [{"name": "ann", "password": "pw", "tags": []}],
        "permissions": [pair | {"configure": r"^\Qtmp.\E", "write": "^amq", "read": "^$"}],
        "topic_permissions": [pair | {"exchange": f"x{number}", "write": "^a", "read": ""} for number in range(2000)],
    }
    assert manage(broker, "POST", "definitions", file).json()["skipped"] == []
    assert [
        may(broker, "ann", lambda channel, name=name: channel.queue_declare(name)) for name in ("tmp.1", "tmp1")
    ] == [True, False]
    assert len(manage(broker, "GET", "users/ann/topic-permissions").json()) == 2000
    assert broker.call("ACL", "GETUSER", "ann")[-2] == b"amqp"


def test_a_refusal_names_the_default_exchange(broker):
    add_user(broker, "ann", ("", "^events$", ""))
    with (
        open_channel(broker, "/", "ann:pw") as channel,
        pytest.raises(ChannelClosedByBroker, match=r"exchange 'amq\.default'"),
    ):
        send()(channel)


def test_an_administrator_does_not_see_a_user_whose_name_is_not_text(broker):
    add_user(broker, "ops", tags="administrator")
    assert broker.call("ACL", "SETUSER", b"r\xf6ot", "on", "#00000000:" + "0" * 64, "~*", "+@all") == b"OK"
    assert [user["name"] for user in manage(broker, "GET", "users", None, "ops:pw").json()] == ["ops"]


def test_an_administrator_manages_only_users_of_queues(broker):
    add_user(broker, "ops", tags="administrator")
    assert broker.call("ACL", "SETUSER", "cache", "on", "#00000000:" + "0" * 64, "~*", "+get") == b"OK"
    assert status(broker, "ops", "PUT", "vhosts/shop") == 201
    add_user(broker, "ann", (".*",) * 3, "monitoring", "ops:pw", "shop")
    assert may(broker, "ann", lambda channel: channel.queue_declare("q"), "shop")
    assert status(broker, "ops", "PUT", "user-limits/ann/max-connections", {"value": 5}) == 204
    before = broker.call("ACL", "LIST"), broker.call("QUOTA", "LIST")
    for name in ("cache", "default"):
        for method, path, body in (
            ("GET", f"users/{name}", None),
            ("GET", f"users/{name}/permissions", None),
            ("GET", f"permissions/%2F/{name}", None),
            ("PUT", f"users/{name}", {"password": "pw", "tags": ""}),
            ("DELETE", f"users/{name}", None),
            ("PUT", f"permissions/%2F/{name}", dict.fromkeys(KINDS, ".*")),
            ("PUT", f"topic-permissions/%2F/{name}", {"exchange": "x", "write": "", "read": ""}),
            ("PUT", f"user-limits/{name}/max-connections", {"value": 0}),
        ):
            assert status(broker, "ops", method, path, body) in (400, 404), (method, path)
        file = {"users": [{"name": name, "password": "pw"}]}
        assert manage(broker, "POST", "definitions", file, "ops:pw").json()["imported"] == {}
    assert (broker.call("ACL", "LIST"), broker.call("QUOTA", "LIST")) == before
    exported = manage(broker, "GET", "definitions", login="ops:pw").json()
    assert {one["name"]: one["tags"] for one in exported["users"]} == {"ann": ["monitoring"], "ops": ["administrator"]}
    assert {one["user"] for one in manage(broker, "GET", "permissions", login="ops:pw").json()} == {"ann", "ops"}
    assert [status(broker, "ops", "DELETE", path) for path in ("vhosts/shop", "users/ann")] == [204, 204]


def test_monitoring_sees_queues_and_changes_nothing(broker, channel):
    channel.queue_declare("q")
    channel.basic_publish("", "q", b"x")
    add_user(broker, "eye", ("^$",) * 3, "monitoring")
    assert [(one["name"], one["messages"]) for one in manage(broker, "GET", "queues", login="eye:pw").json()] == [
        ("q", 1)
    ]
    assert len(manage(broker, "GET", "connections", login="eye:pw").json()) == 1
    assert [status(broker, "eye", *request) for request in (("DELETE", "queues/%2F/q"), ("GET", "users"))] == [403, 403]


def test_strict_permissions_take_away_what_only_the_rules_allow(broker, channel):
    channel.queue_declare("q")
    add_user(broker, "ann", ("^q$",) * 3)
    assert broker.call("ACL", "SETUSER", "own", "on", ">pw", "+@queue", "~q") == b"OK"
    for value, expected in (("no", (True, 200)), ("yes", (False, 401))):
        assert broker.call("CONFIG", "SET", "amqp-strict-permissions", value) == b"OK"
        assert (may(broker, "ann", send()), status(broker, "ann", "GET", "queues")) == expected
        assert (may(broker, "own", send()), status(broker, "own", "GET", "queues")) == (True, 200)


def test_with_strict_permissions_a_passive_declaration_needs_some_permission_on_its_name(broker, channel):
    channel.queue_declare("secret")
    channel.exchange_declare("secret")
    for number, permission in enumerate([(OPEN,) * 3, (".*", "", ""), ("", ".*", ""), ("", "", ".*")]):
        add_user(broker, f"user{number}", permission)
    for value, expected in (("no", [True] * 4), ("yes", [False, True, True, True])):
        assert broker.call("CONFIG", "SET", "amqp-strict-permissions", value) == b"OK"
        for action in (lambda one: count(one, "secret"), lambda one: one.exchange_declare("secret", passive=True)):
            assert [may(broker, f"user{number}", action) for number in range(4)] == expected


@pytest.mark.long
@needs_360ad26
def test_the_users_of_an_earlier_release_stay_as_they_are(start_server):
    broker = start_server(kind=Broker, ports=["amqp-http"], program=RELEASE_360AD26)
    manage(broker, "PUT", "queues/%2F/q", {})
    manage(broker, "PUT", "users/ann", {"password": "pw", "tags": "administrator"})
    manage(broker, "PUT", "permissions/%2F/ann", {"configure": "^$", "write": ".*", "read": ".*"})
    before = broker.call("ACL", "LIST")
    broker.program = LARDER
    broker.restart()
    assert broker.call("ACL", "LIST") == before
    assert (may(broker, "ann", send()), status(broker, "ann", "PUT", "vhosts/shop")) == (False, 403)
    reply = manage(broker, "PUT", "topic-permissions/%2F/ann", {"exchange": "amq.topic", "write": "", "read": ""})
    assert (reply.status, "set it again" in reply.json()["reason"]) == (400, True)
    grant(broker, "ann", ("^$", ".*", ".*"))
    assert may(broker, "ann", send())


@pytest.mark.long
def test_new_rows_wait_for_the_upgrade(start_cluster):
    cluster = start_pending_cluster(start_cluster, 1, amqp=True, ports=["amqp-http"])
    node, permission = cluster.nodes[0], {"configure": "", "write": ".*", "read": ""}
    assert "larder cluster upgrade" in str(
        manage(node, "PUT", "users/ann", {"password": "pw", "tags": "monitoring"}).json()
    )
    assert manage(node, "PUT", "permissions/%2F/ann", permission).json()["skipped"]
    waiting = {
        "topic-permissions/%2F/ann": {"exchange": "x", "write": "", "read": ""},
        "queues/%2F/q": {"arguments": {"x-delivery-limit": -1}},
        "policies/%2F/limit": {"pattern": "^none", "definition": {"delivery-limit": -1}},
        "policies/%2F/timeout": {"pattern": "^none", "definition": {"consumer-timeout": 9}},
    }
    for path, body in waiting.items():
        assert "larder cluster upgrade" in manage(node, "PUT", path, body).json()["reason"], path
    assert "amqp-" not in str(node.call("ACL", "LIST"))
    upgrade(node)
    wait_until(lambda: all(manage(node, "PUT", *request).status < 300 for request in waiting.items()), "all are stored")
    grant(node, "ann", permission.values())
    assert may(node, "ann", send())


@pytest.mark.long
def test_grants_apply_through_a_follower_and_after_a_failover(start_cluster):
    cluster = start_cluster(size=3, elections=True, amqp=True, ports=["amqp-http"])
    node = cluster.follower()
    add_user(node, "ops", tags="administrator")
    assert status(node, "ops", "PUT", "vhosts/shop") == 201
    for name, permission in (("sender", (OPEN, OPEN, "")), ("taker", ("", "", OPEN))):
        add_user(node, name, permission, login="ops:pw", vhost="shop")
    with open_channel(node, "shop", "sender:pw") as sender, open_channel(node, "shop", "taker:pw") as taker:
        sender.queue_declare("q", durable=True)
        deliveries = consume(taker, "q")
        sender.basic_publish("", "q", b"1")
        receive_until(taker, lambda: deliveries)
        cluster.leader().kill()
        sender.basic_publish("", "q", b"2")
        receive_until(taker, lambda: len(deliveries) == 2)
        with pytest.raises(ChannelClosedByBroker, match="403"):
            drain(sender, "q")
    assert [one.body for one in deliveries] == [b"1", b"2"]
