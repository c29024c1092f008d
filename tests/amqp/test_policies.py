"""Policies for exchanges, and the precedence of policies and arguments."""

import contextlib

import pytest
from pika.exceptions import NackError, UnroutableError

from tests.amqp.support import drain
from tests.harness import Http, free_port, wait_until
from tests.harness.features import clear_features, upgrade

AE = "alternate-exchange"


def put(api, name, pattern, definition, *, apply_to="all", priority=0, **headers):
    body = {"pattern": pattern, "definition": definition, "apply-to": apply_to, "priority": priority}
    return api.request("PUT", f"/api/policies/%2F/{name}", body, **headers)


def receivers(channel, exchange, key="key"):
    """Publishes a message. Returns the names of the queues that get it."""
    with contextlib.suppress(UnroutableError):
        channel.basic_publish(exchange, key, b"", mandatory=True)
        return "".join(queue for queue in "ab" if drain(channel, queue))
    return None


@pytest.fixture
def channel(channel):
    """The direct exchange `x`, and the fanout exchanges `a` and `b`, each with a queue of its name."""
    channel.exchange_declare("x", durable=True)
    for name in "ab":
        channel.exchange_declare(name, "fanout", durable=True)
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, name)
    return channel


@pytest.mark.parametrize(("apply_to", "expected"), [("exchanges", "a"), ("all", "a"), ("queues", None)])
def test_a_policy_applies_to_existing_and_later_exchanges(channel, api, apply_to, expected):
    assert receivers(channel, "x") is None
    assert put(api, "p", "^x", {AE: "a"}, apply_to=apply_to).status == 201
    channel.exchange_declare("x-later", "headers")
    assert [receivers(channel, name) for name in ("x", "x-later", "amq.direct")] == [expected, expected, None]
    assert api.request("GET", "/api/exchanges/%2F/x").json()["policy"] == (expected and "p")
    channel.queue_bind("b", "x", "bound")
    assert receivers(channel, "x", "bound") == "b"
    assert api.request("DELETE", "/api/policies/%2F/p").status == 204
    assert receivers(channel, "x") is None


def test_an_argument_precedes_the_policy_with_the_highest_priority(channel, api):
    channel.exchange_declare("x-own", arguments={AE: "a"})
    assert put(api, "low", "^x", {AE: "a"}).status == 201
    assert put(api, "high", "^x", {AE: "b"}, priority=1).status == 201
    assert (receivers(channel, "x"), receivers(channel, "x-own")) == ("b", "a")
    assert put(api, "highest", "^x", {"max-length": 1}, apply_to="queues", priority=2).status == 201
    assert receivers(channel, "x") == "b"
    assert put(api, "highest", "^x", {"max-length": 1}, priority=2).status == 204
    assert (receivers(channel, "x"), receivers(channel, "x-own")) == (None, "a")


def test_a_policy_for_everything_spares_the_default_exchange_and_ends_in_a_cycle(channel, api):
    assert put(api, "p", "", {AE: "a"}).status == 201
    assert (receivers(channel, "amq.topic"), receivers(channel, "")) == ("a", None)
    for alternate in ("x", "missing"):
        assert put(api, "p", "", {AE: alternate}).status == 204
        assert receivers(channel, "amq.topic") is None
    for invalid in ("", 1, None):
        assert put(api, "p", "", {AE: invalid}).status == 400


@pytest.mark.crash
def test_a_policy_survives_a_flush_and_a_crash(broker, channel, api):
    assert put(api, "p", "^x$", {AE: "a"}).status == 201
    channel.connection.close()
    assert broker.call("FLUSHALL") == b"OK"
    broker.restart(kill=True)
    with broker.channel() as restarted:
        restarted.confirm_delivery()
        assert receivers(restarted, "x") == "a"


def test_the_overflow_argument_precedes_a_policy(channel, api):
    assert put(api, "p", "^q", {"max-length": 1, "overflow": "reject-publish"}).status == 201
    channel.queue_declare("q-own", arguments={"x-overflow": "drop-head"})
    channel.queue_declare("q")
    for queue, body in (("q", b"1"), ("q-own", b"1"), ("q-own", b"2")):
        channel.basic_publish("", queue, body)
    assert drain(channel, "q-own") == [b"2"]
    with pytest.raises(NackError):
        channel.basic_publish("", "q", b"2")


@pytest.mark.parametrize("key", [AE, "dead-letter-exchange"])
def test_a_user_cannot_reroute_messages_that_it_may_not_read(broker, api, key):
    ann = {"Authorization": "Bearer ann:secret"}
    assert broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+amqp|publish", "~*", "(+@queue ~own*)") == b"OK"
    assert put(api, "p", "", {key: "own"}, **ann).status == 403
    assert put(api, "p", "", {"max-length": 9}, **ann).status == 201
    assert broker.call("ACL", "SETUSER", "ann", "+amqp|read") == b"OK"
    assert put(api, "p", "", {key: "own"}, **ann).status == 204


def test_a_restricted_user_publishes_through_a_policy_and_sees_only_its_own(broker, channel, api):
    assert put(api, "own", "^x$", {AE: "a"}).status == 201
    assert put(api, "other", "^b$", {AE: "a"}).status == 201
    assert broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+@queue", "~x") == b"OK"
    with broker.channel("ann:secret") as ann:
        ann.confirm_delivery()
        ann.basic_publish("x", "key", b"sent")
    assert drain(channel, "a") == [b"sent"]
    listed = api.request("GET", "/api/policies", Authorization="Bearer ann:secret").json()
    assert [policy["name"] for policy in listed] == ["own"]


def test_an_alternate_exchange_waits_for_the_upgrade(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: node.call("SET", "key", "x") == b"OK", "the node leads")
    port = free_port()
    assert node.call("CONFIG", "SET", "amqp-http-port", port) == b"OK"
    with contextlib.closing(Http(port)) as api:
        assert "larder cluster upgrade" in put(api, "p", "", {AE: "a"}).json()["reason"]
        upgrade(node)
        wait_until(lambda: put(api, "p", "", {AE: "a"}).status == 201)
