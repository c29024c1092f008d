"""Migrating from RabbitMQ neither opens the server nor changes which messages are kept."""

import contextlib
import json
import pathlib

import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from tests.amqp.support import count, receive_until
from tests.harness import Http, wait_until
from tests.harness.broker import Broker, basic, open_channel
from tests.harness.features import clear_features, upgrade

FILE = json.loads(pathlib.Path(__file__).with_name("definitions.json").read_text())
ANN = {"RABBITMQ_DEFAULT_USER": "ann", "RABBITMQ_DEFAULT_PASS": "old"}
BOB = {"users": [{"name": "bob", "password": "pw"}]}
QUORUM = {"x-queue-type": "quorum"}


def request(server, method, path, body=None, login="guest:guest"):
    with contextlib.closing(Http(server.ports["amqp-http"])) as http:
        return http.request(method, f"/api/{path}", body, authorization=basic(login))


def load(server, definitions, login="guest:guest"):
    """Imports definitions. Returns the name and the reason of each skipped item."""
    reply = request(server, "POST", "definitions", definitions, login)
    assert reply.status == 200, reply
    return [(one.get("name"), one["reason"]) for one in reply.json()["skipped"]]


def logs_in(server, name, password):
    return server.connect().call("AUTH", name, password) == b"OK"


def policy(name, priority, definition, **fields):
    return {"vhost": "/", "name": name, "pattern": "", "priority": priority, "definition": definition, **fields}


def definitions_of_policies(server):
    return {one["name"]: one["definition"] for one in request(server, "GET", "policies").json()}


def test_an_import_does_not_store_the_users_of_settings(start_server, tmp_path):
    broker = start_server("--aclfile", tmp_path / "users.acl", kind=Broker, ports=["amqp-http"], env=dict(ANN))
    assert load(broker, BOB, "ann:old") == []
    broker.env, broker.password = {}, "secret"
    broker.restart()
    logins = [("bob", "pw"), ("default", "secret"), ("default", "wrong"), ("ann", "old")]
    assert [logs_in(broker, *login) for login in logins] == [True, True, False, False]
    assert "`requirepass` has no effect" not in broker.log()


def test_an_import_keeps_what_acl_save_has_stored(start_server, tmp_path):
    broker = start_server("--aclfile", tmp_path / "users.acl", kind=Broker, ports=["amqp-http"], env=dict(ANN))
    assert broker.call("ACL", "SAVE") == b"OK"
    assert load(broker, BOB, "ann:old") == []
    broker.env, broker.password = {}, "secret"
    broker.restart()
    assert logs_in(broker, "ann", "old") and logs_in(broker, "default", "any")
    assert "`requirepass` has no effect" in broker.log()


def test_config_rewrite_does_not_store_the_default_user(start_server, tmp_path):
    file = tmp_path / "larder.toml"
    file.write_text("")
    broker = start_server("--config", file, kind=Broker, env=dict(ANN))
    assert "created the administrator `ann`" in broker.log()
    assert broker.call("ACL", "SETUSER", "bob", "on", ">pw") == broker.call("CONFIG", "REWRITE") == b"OK"
    broker.env["RABBITMQ_DEFAULT_PASS"] = "new"
    broker.restart()
    logins = [("bob", "pw"), ("ann", "new"), ("ann", "old")]
    assert [logs_in(broker, *login) for login in logins] == [True, True, False]


@pytest.mark.parametrize(("name", "password"), [("guest", "guest"), ("ann", "guest"), ("ann", ""), ("", "guest")])
def test_a_protected_server_gains_no_user_with_the_password_guest(start_server, name, password):
    variables = {"RABBITMQ_DEFAULT_USER": name, "RABBITMQ_DEFAULT_PASS": password}
    broker = start_server(kind=Broker, password="secret", env=variables)
    assert broker.call("ACL", "USERS") == [b"default"] and "was not created" in broker.log()
    with open_channel(broker, "/", "guest:secret") as channel:
        channel.queue_declare("q")


def test_guest_does_not_outlive_a_new_password(start_server):
    broker = start_server(kind=Broker, env={"RABBITMQ_DEFAULT_USER": "guest", "RABBITMQ_DEFAULT_PASS": "guest"})
    with open_channel(broker) as channel:
        channel.queue_declare("q")
    assert broker.call("CONFIG", "SET", "requirepass", "secret") == b"OK"
    assert not logs_in(broker, "guest", "guest")


def test_new_formats_wait_for_the_upgrade(start_cluster):
    node = start_cluster(size=1, amqp=True, ports=["amqp-http"]).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: request(node, "GET", "vhosts").status == 200, "the node leads", ignore=OSError)
    definitions = {
        "vhosts": [{"name": "/", "default_queue_type": "quorum"}],
        "users": [one for one in FILE["users"] if one["name"] == "worker"],
        "policies": [
            policy("typed", 1, {}, **{"apply-to": "quorum_queues"}),
            policy("other", 2, {"alternate-exchange": "e", "max-length": 5}),
        ],
    }
    waiting = [name for name, reason in load(node, definitions) if "larder cluster upgrade" in reason]
    assert sorted(waiting) == ["/", "other", "typed", "worker"]
    assert definitions_of_policies(node) == {"other": {"max-length": 5}}
    assert not logs_in(node, "worker", "worker-secret")
    upgrade(node)
    wait_until(lambda: load(node, definitions) == [], "everything is imported", ignore=OSError)
    assert logs_in(node, "worker", "worker-secret")


@pytest.mark.parametrize("key", ["federation-upstream-set", "consumer-timeout", "overflow"])
def test_a_policy_with_a_refused_key_still_overrides_others(broker, channel, key):
    routed = {"dead-letter-exchange": "e", "dead-letter-routing-key": "k"}
    policies = [
        policy("drop", 0, {"max-length": 0}),
        policy("empty", 1, {key: "all"}, pattern="^orders"),
        policy("rest", 1, {key: "all", **routed}, pattern="^mail"),
    ]
    skipped = load(broker, {"policies": policies, "queues": [{"vhost": "/", "name": "orders"}]})
    assert [name for name, reason in skipped if f"without '{key}'" in reason] == ["empty", "rest"]
    assert definitions_of_policies(broker) == {"drop": {"max-length": 0}, "empty": {}, "rest": routed}
    channel.basic_publish("", "orders", b"kept")
    assert count(channel, "orders") == 1


def test_policies_below_a_skipped_one_discard_nothing(broker):
    policies = [
        policy("below", 0, {"message-ttl": 1, "dead-letter-exchange": "e"}),
        policy("invalid", 1, {}, pattern="("),
        policy("above", 2, {"message-ttl": 1}),
        policy("streams", 3, {"max-age": "1D"}, **{"apply-to": "streams"}),
    ]
    assert [name for name, _ in load(broker, {"policies": policies})] == ["streams", "invalid", "below"]
    assert definitions_of_policies(broker) == {"above": {"message-ttl": 1}, "below": {"dead-letter-exchange": "e"}}


def test_a_policy_applies_to_one_queue_type(broker):
    limits = {"classic": 1, "quorum": 2}
    policies = [policy(kind, 0, {"max-length": limits[kind]}, **{"apply-to": f"{kind}_queues"}) for kind in limits]
    queues = [{"vhost": "/", "name": kind, "arguments": {"x-queue-type": kind}} for kind in limits]
    assert load(broker, {"policies": policies, "queues": queues}) == []
    for _ in range(2):
        with open_channel(broker) as channel:
            for kind in [*limits] * 3:
                channel.basic_publish("", kind, b"")
            wait_until(lambda: {kind: count(channel, kind) for kind in limits} == limits, "the limits apply")
        assert [one["policy"] for one in request(broker, "GET", "queues").json()] == [*limits]
        broker.restart()


@pytest.mark.parametrize("hashed", ["", "A" * 88])
def test_an_unusable_hash_removes_the_old_password(broker, hashed):
    assert load(broker, BOB) == [] and logs_in(broker, "bob", "pw")
    assert "no usable password" in load(broker, {"users": [{"name": "bob", "password_hash": hashed}]})[0][1]
    assert not logs_in(broker, "bob", "pw")


def test_a_user_without_a_password_gets_no_permissions(broker):
    assert broker.call("ACL", "SETUSER", "bob", "on", "nopass", "resetdbs") == b"OK"
    before = broker.call("ACL", "LIST")
    permission = {"user": "bob", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}
    assert "needs no password" in load(broker, {"permissions": [permission]})[0][1]
    assert broker.call("ACL", "LIST") == before


@pytest.mark.long
def test_a_host_with_many_bindings_is_deleted(broker):
    assert request(broker, "PUT", "vhosts/shop").status == 201
    binding = {"vhost": "shop", "source": "amq.direct", "destination_type": "queue"}
    # A scan of all bindings for each queue would outlast the client's timeout.
    for first in range(0, 30_000, 500):
        names = [str(number) for number in range(first, first + 500)]
        queues = [{"vhost": "shop", "name": name} for name in names]
        bindings = [binding | {"destination": name, "routing_key": name} for name in names]
        assert load(broker, {"queues": queues, "bindings": bindings}) == []
    assert request(broker, "DELETE", "vhosts/shop").status == 204
    assert broker.call("AMQP", "TOPOLOGY", "amqp:topology") == []


def test_a_deleted_queue_loses_exactly_its_bindings(broker, channel):
    for queue in ("a", "b"):
        channel.queue_declare(queue)
        for key, number in (("k", 1), ("k", 2), ("k", 3), ("other", 1)):
            channel.queue_bind(queue, "amq.direct", key, {"n": number})
    channel.queue_unbind("a", "amq.direct", "k", {"n": 1})
    channel.queue_delete("a")
    bindings = request(broker, "GET", "definitions").json()["bindings"]
    assert [one["destination"] for one in bindings] == ["b"] * 4


def test_deleting_a_host_tells_its_clients(broker):
    assert request(broker, "PUT", "vhosts/shop").status == 201
    with open_channel(broker, "shop") as channel:
        channel.queue_declare("q")
        channel.basic_consume("q", lambda *_: None)
        assert request(broker, "DELETE", "vhosts/shop").status == 204
        with pytest.raises(ConnectionClosedByBroker, match="320"):
            receive_until(channel, lambda: False)


@pytest.mark.parametrize(("vhost", "path"), [("shop", "shop"), ("/", "%2F")])
def test_the_default_queue_type(broker, vhost, path):
    definitions = {
        "vhosts": [{"name": vhost, "metadata": {"default_queue_type": "quorum"}}],
        "queues": [{"vhost": vhost, "name": "imported", "arguments": QUORUM}],
    }
    assert load(broker, definitions) == []
    broker.restart()
    assert request(broker, "GET", f"vhosts/{path}").json()["default_queue_type"] == "quorum"
    with open_channel(broker, vhost) as channel:
        for name, arguments in (("imported", None), ("new", None), ("new", None), ("new", QUORUM)):
            channel.queue_declare(name, durable=True, arguments=arguments)
        channel.queue_declare("transient")
        types = {one["name"]: one["type"] for one in request(broker, "GET", f"queues/{path}").json()}
        assert types == {"imported": "quorum", "new": "quorum", "transient": "classic"}
        kinds = ("stream", "quorum", "classic")
        replies = [request(broker, "PUT", f"vhosts/{path}", {"default_queue_type": kind}) for kind in kinds]
        assert [reply.status for reply in replies] == [400, 204, 204]
        with pytest.raises(ChannelClosedByBroker, match="406"):
            channel.queue_declare("new", durable=True)


def test_a_deleted_host_leaves_no_default_queue_type(broker):
    assert request(broker, "PUT", "vhosts/shop", {"default_queue_type": "quorum"}).status == 201
    assert request(broker, "DELETE", "vhosts/shop").status == 204
    assert broker.call("AMQP", "TOPOLOGY", "amqp:topology") == []


def test_aliases_are_listed(broker):
    skipped = load(broker, {"vhosts": [{"name": "0"}, {"name": "4"}], "queues": [{"vhost": "/3", "name": "q"}]})
    assert [name for name, reason in skipped if "another name" in reason] == ["/3", "0"] and len(skipped) == 2
    assert [name for name, _ in load(broker, {"vhosts": [{"name": "0"}, {"name": "/"}]})] == ["0"]


def test_a_file_may_begin_with_a_byte_order_mark(broker):
    assert load(broker, json.dumps(BOB).encode("utf-8-sig")) == [] and logs_in(broker, "bob", "pw")
