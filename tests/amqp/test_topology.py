"""Declarations, bindings, policies and routing headers. The expected results are those of RabbitMQ 3.10.8."""

import urllib.parse

import amqp
import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker, UnroutableError

from tests.amqp.support import DLK, DLX, QUORUM, consume, count, drain, get, manage, publish, receive_until
from tests.harness import wait_until

REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.mark.parametrize("passive", [True, False])
def test_a_direct_reply_address_exists_while_it_has_a_consumer(broker, channel, passive):
    def declare(name):
        reply = channel.queue_declare(name, passive=passive).method
        return reply.queue, reply.message_count, reply.consumer_count

    assert declare(REPLY_TO) == (REPLY_TO, 0, 1)
    channel.queue_declare("q")
    with broker.channel() as client:
        consume(client, REPLY_TO, auto_ack=True, consumer_tag="replies")
        client.basic_publish("", "q", b"", BasicProperties(reply_to=REPLY_TO))
        address = get(channel, "q")[1].reply_to
        assert declare(address) == (address, 0, 1)
        client.basic_cancel("replies")
        with pytest.raises(ChannelClosedByBroker, match="NOT_FOUND"):
            declare(address)


@pytest.mark.parametrize(("kind", "successor"), [({}, "high"), (QUORUM, "second")])
def test_a_single_active_consumer_stays_active_when_a_higher_priority_joins(channel, kind, successor):
    channel.queue_declare("q", durable=True, arguments=kind | {"x-single-active-consumer": True})
    got = []
    for tag, priority in (("first", 0), ("second", 0), ("high", 5)):
        consume(channel, "q", got, auto_ack=True, consumer_tag=tag, arguments={"x-priority": priority})
    publish(channel, "q", 3)
    receive_until(channel, lambda: len(got) == 3)
    channel.basic_cancel("first")
    publish(channel, "q", 3)
    receive_until(channel, lambda: len(got) == 6)
    assert [one.consumer for one in got] == ["first"] * 3 + [successor] * 3


def test_classic_is_the_default_queue_type(channel):
    classic = {"x-queue-type": "classic"}
    for name, first, second in (("a", {}, classic), ("b", classic, {})):
        channel.queue_declare(name, durable=True, arguments=first)
        channel.queue_declare(name, durable=True, arguments=second)
    with pytest.raises(ChannelClosedByBroker, match="inequivalent arg 'x-queue-type'"):
        channel.queue_declare("a", durable=True, arguments=QUORUM)


def test_bcc_routes_but_is_invisible(channel):
    properties = BasicProperties(headers={"CC": ["b"], "BCC": ["c"], "other": 1})
    for name in "abc":
        channel.queue_declare(name)
    got = consume(channel, "c", auto_ack=True)
    channel.basic_publish("", "a", b"", properties)
    receive_until(channel, lambda: got)
    seen = [get(channel, "a")[1].headers, get(channel, "b")[1].headers, got[0].headers]
    assert seen == [{"CC": ["b"], "other": 1}] * 3
    channel.queue_bind("a", "amq.headers", arguments={"BCC": None})
    with pytest.raises(UnroutableError) as returned:
        channel.basic_publish("amq.headers", "", b"", properties, mandatory=True)
    assert returned.value.messages[0].properties.headers == {"CC": ["b"], "other": 1}


@pytest.mark.parametrize(("key", "targets", "cc"), [({}, "abc", ["kb"]), ({DLK: "q"}, "a", None)])
def test_a_dead_letter_keeps_cc_and_bcc_unless_the_queue_sets_a_key(channel, key, targets, cc):
    channel.queue_declare("q", arguments={DLX: "amq.direct"} | key)
    for name, binding in (("a", "q"), ("b", "kb"), ("c", "kc")):
        channel.queue_declare(name)
        channel.queue_bind(name, "amq.direct", binding)
    channel.basic_publish("", "q", b"", BasicProperties(headers={"CC": ["kb"], "BCC": ["kc"]}))
    channel.basic_reject(get(channel, "q")[0].delivery_tag, requeue=False)
    for name in targets:
        headers = get(channel, name)[1].headers
        assert (headers.get("CC"), headers.get("BCC"), headers["x-death"][0]["routing-keys"]) == (cc, None, ["q", "kb"])
    assert [count(channel, name) for name in "abc"] == [0, 0, 0]


def test_cc_cannot_dead_letter_into_a_forbidden_queue(broker, channel):
    channel.queue_declare("secret")
    channel.queue_declare("own", arguments={DLX: ""})
    channel.exchange_declare("own-x", "fanout")
    channel.queue_bind("own", "own-x")
    assert broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+@queue", "~own*") == b"OK"
    with broker.channel("ann:secret") as ann:
        ann.confirm_delivery()
        ann.basic_publish("own-x", "", b"", BasicProperties(headers={"CC": ["own"]}))
        with pytest.raises(ChannelClosedByBroker, match="ACCESS_REFUSED"):
            ann.basic_publish("own-x", "", b"", BasicProperties(headers={"BCC": ["secret"]}))


def test_the_order_of_binding_arguments_does_not_matter(broker, channel, api):
    channel.queue_declare("q", durable=True)
    for arguments in ({"b": 1, "a": 2}, {"a": 2, "b": 1}, {"a": 3, "b": 1}):
        channel.queue_bind("q", "amq.direct", "k", arguments)

    def listed():
        api.close()
        return [one["arguments"] for one in api.request("GET", "/api/bindings/%2F/e/amq.direct/q/q").json()]

    assert len(listed()) == 2
    channel.queue_unbind("q", "amq.direct", "k", {"a": 2, "b": 1})
    assert listed() == [{"a": 3, "b": 1}]
    channel.connection.close()
    broker.restart()
    assert listed() == [{"a": 3, "b": 1}]


def test_a_topic_pattern_routes_until_its_last_binding_is_removed(channel):
    for name, pattern in (("a", "x.#"), ("b", "x.#"), ("c", "x.#.z")):
        channel.queue_declare(name)
        channel.queue_bind(name, "amq.topic", pattern)
    channel.basic_publish("amq.topic", "x.y.z", b"all")
    channel.queue_unbind("a", "amq.topic", "x.#")
    channel.basic_publish("amq.topic", "x.z", b"two")
    assert (drain(channel, "a"), drain(channel, "b")) == ([b"all"], [b"all", b"two"])
    channel.queue_delete("b")
    channel.basic_publish("amq.topic", "x.z", b"one")
    assert drain(channel, "c") == [b"all", b"two", b"one"]
    with pytest.raises(UnroutableError):
        channel.basic_publish("amq.topic", "x.y", b"", mandatory=True)


def test_an_expires_policy_applies_to_later_queues(channel, api):
    policy = {"pattern": "^idle", "definition": {"expires": 1}}
    assert api.request("PUT", "/api/policies/%2F/p", policy).status == 201
    channel.queue_declare("idle")
    wait_until(lambda: api.request("GET", "/api/queues/%2F/idle").status == 404, "the queue expires")


def test_a_pattern_may_look_ahead(broker, api):
    pattern = r"^(?!amq\.|skip).*"
    policy = {"pattern": pattern, "definition": {"max-length": 1}}
    assert api.request("PUT", "/api/policies/%2F/p", policy).status == 201
    assert api.request("PUT", "/api/policies/%2F/bad", policy | {"pattern": "(?!"}).status == 400
    broker.restart()
    api.close()
    with broker.channel() as channel:
        for name in ("q", "skip"):
            channel.queue_declare(name)
            publish(channel, name, 2)
        assert (drain(channel, "q"), drain(channel, "skip")) == ([b"1"], [b"0", b"1"])
    query = urllib.parse.urlencode({"name": pattern, "use_regex": "true"})
    assert [one["name"] for one in api.request("GET", f"/api/queues?{query}").json()] == ["q"]


def test_no_local_has_no_effect(broker):
    with amqp.Connection(f"127.0.0.1:{broker.amqp_port}") as connection:
        channel, got = connection.channel(), []
        channel.queue_declare("q")
        channel.basic_consume("q", no_local=True, no_ack=True, callback=got.append)
        channel.basic_publish(amqp.Message("own"), routing_key="q")
        connection.drain_events(timeout=60)
    assert [message.body for message in got] == ["own"]


def test_the_management_api_lists_the_bindings_of_an_exchange(broker, channel):
    channel.exchange_declare("middle")
    channel.queue_declare("middle")
    channel.exchange_bind("middle", "amq.direct", "in")
    channel.queue_bind("middle", "middle", "out")
    for path, keys in (
        ("middle/bindings/source", ["out"]),
        ("middle/bindings/destination", ["in"]),
        ("amq.default/bindings/source", ["middle"]),
    ):
        assert [one["routing_key"] for one in manage(broker, "GET", f"exchanges/%2F/{path}").json()] == keys
