"""The exchange types x-consistent-hash and x-delayed-message."""

import collections

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from tests.amqp.support import DLX, count, drain, get
from tests.harness import Http, free_port, wait_until
from tests.harness.features import clear_features, upgrade

HASH, DELAYED = "x-consistent-hash", "x-delayed-message"
HOUR_MS = 3_600_000


def delay(ms, **properties):
    return BasicProperties(headers={"x-delay": ms}, **properties)


def bind(channel, queue, key):
    channel.queue_declare(queue, durable=True)
    channel.queue_bind(queue, "x", key)


def queues_by_key(channel, queues):
    for key in range(400):
        channel.basic_publish("x", f"key{key}", b"%d" % key)
    found = [(body, queue) for queue in queues for body in drain(channel, queue)]
    assert len(found) == len(dict(found)) == 400
    return dict(found)


def test_keys_are_spread_by_weight_and_move_only_to_a_new_queue(broker):
    with broker.channel() as channel:
        channel.exchange_declare("x", HASH, durable=True)
        bind(channel, "a", "1")
        bind(channel, "b", "3")
        before = queues_by_key(channel, "ab")
    assert 70 < collections.Counter(before.values())["a"] < 130
    broker.restart()
    with broker.channel() as channel:
        bind(channel, "c", "4")
        after = queues_by_key(channel, "abc")
    assert 160 < collections.Counter(after.values())["c"] < 240
    assert all(queue in (before[key], "c") for key, queue in after.items())


@pytest.mark.parametrize(
    ("arguments", "properties"),
    [
        ({"hash-header": "user"}, lambda number: BasicProperties(headers={"user": number})),
        ({"hash-property": "message_id"}, lambda number: BasicProperties(message_id=str(number))),
        ({"hash-property": "correlation_id"}, lambda number: BasicProperties(correlation_id=str(number))),
        ({"hash-property": "timestamp"}, lambda number: BasicProperties(timestamp=number)),
    ],
)
def test_a_header_or_a_property_is_hashed_instead_of_the_key(channel, arguments, properties):
    channel.exchange_declare("x", HASH, arguments=arguments)
    for queue in "ab":
        bind(channel, queue, "1")
    for key in ("one", "other"):
        for number in range(20):
            channel.basic_publish("x", key, b"%d" % number, properties(number))
    first, second = (set(drain(channel, queue)) for queue in "ab")
    assert (bool(first), bool(second), len(first) + len(second)) == (True, True, 20)


INVALID = {
    "weight": lambda c: c.queue_bind("q", "x", "heavy"),
    "zero weight": lambda c: c.queue_bind("q", "x", "0"),
    "other source": lambda c: c.exchange_declare("x", HASH, arguments={"hash-header": "h"}),
    "property": lambda c: c.exchange_declare("y", HASH, arguments={"hash-property": "app_id"}),
    "two sources": lambda c: c.exchange_declare(
        "y", HASH, arguments={"hash-header": "h", "hash-property": "timestamp"}
    ),
    "no delayed type": lambda c: c.exchange_declare("y", DELAYED),
    "nested delayed type": lambda c: c.exchange_declare("y", DELAYED, arguments={"x-delayed-type": DELAYED}),
    "reserved queue": lambda c: c.queue_declare("amqp:delayed:y"),
}


def test_invalid_declarations_are_refused(channel):
    channel.exchange_declare("x", HASH)
    channel.queue_declare("q")
    for attempt in INVALID.values():
        with pytest.raises(ChannelClosedByBroker, match="PRECONDITION_FAILED"):
            attempt(channel.connection.channel())


@pytest.fixture
def delayed(channel):
    """The delayed topic exchange `x`, to which `q` is bound."""
    channel.exchange_declare("x", DELAYED, durable=True, arguments={"x-delayed-type": "topic"})
    bind(channel, "q", "a.*")


@pytest.mark.usefixtures("delayed")
def test_a_message_is_routed_after_its_delay(broker, channel):
    channel.basic_publish("x", "a.b", b"late", delay(HOUR_MS))
    for properties in (None, delay(0), delay(-5), delay("soon")):
        channel.basic_publish("x", "a.b", b"now", properties)
        assert drain(channel, "q") == [b"now"]
    channel.basic_publish("x", "other", b"unroutable", delay(1))
    channel.basic_publish("x", "a.b", b"soon", delay("50"))
    method, properties, body = get(channel, "q", auto_ack=True)
    assert (method.exchange, method.routing_key, properties.headers, body) == ("x", "a.b", {"x-delay": -50}, b"soon")
    for _ in range(250):
        channel.basic_publish("x", "a.b", b"", delay(1))
    wait_until(lambda: count(channel, "q") == 250)
    assert len(broker.call("JSCAN", 0, "QUEUE", "amqp:delayed:x", "BUSYLOOP")[1]) == 1
    channel.exchange_delete("x")
    assert broker.call("EXISTS", "amqp:delayed:x") == 0


@pytest.mark.crash
@pytest.mark.usefixtures("delayed")
def test_a_delayed_message_survives_a_crash_and_a_paused_target(broker, channel):
    broker.call("PAUSE", "q", "in")
    channel.basic_publish("x", "a.b", b"kept", delay(200))
    channel.connection.close()
    broker.restart(kill=True)
    bind(channel := broker.connect_amqp().channel(), "later", "#")
    broker.call("PAUSE", "q", "none")
    assert [get(channel, queue)[2] for queue in ("q", "later")] == [b"kept"] * 2


@pytest.mark.usefixtures("delayed")
def test_dead_letters_and_transactions_are_delayed_too(broker, channel):
    channel.queue_declare("a.source", arguments={DLX: "x"})
    for ms in (HOUR_MS, 1):
        channel.basic_publish("", "a.source", b"dead %d" % ms, delay(ms, expiration="0"))
    assert get(channel, "q", auto_ack=True)[2] == b"dead 1"
    with broker.channel() as other:
        other.tx_select()
        for ms in (HOUR_MS, 1):
            other.basic_publish("x", "a.b", b"committed %d" % ms, delay(ms))
        other.tx_commit()
    assert get(channel, "q", auto_ack=True)[2] == b"committed 1"
    assert count(channel, "q") == 0


@pytest.mark.usefixtures("delayed")
def test_a_delay_does_not_bypass_the_permission_for_a_dead_letter_target(broker, channel):
    channel.queue_declare("b.secret")
    channel.queue_declare("relay", arguments={DLX: ""})
    channel.queue_bind("relay", "x", "#")
    assert broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+@queue", "~x") == b"OK"
    with broker.channel("ann:secret") as ann:
        ann.confirm_delivery()
        ann.basic_publish("x", "a.b", b"allowed", delay(1))
        assert get(channel, "q")[2] == b"allowed"
        with pytest.raises(ChannelClosedByBroker, match="ACCESS_REFUSED"):
            ann.basic_publish("x", "b.secret", b"", delay(1))


def test_what_earlier_releases_cannot_read_waits_for_the_upgrade(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    clear_features(node)
    node.start()
    wait_until(lambda: node.call("SET", "key", "x") == b"OK", "the node leads")
    port = free_port()
    assert node.call("CONFIG", "SET", "amqp-http-port", port) == b"OK"
    requests = {
        "exchanges/%2F/hash": {"type": HASH},
        "exchanges/%2F/delayed": {"type": DELAYED, "arguments": {"x-delayed-type": "direct"}},
        "policies/%2F/pattern": {"pattern": "^(?!a)", "definition": {"max-length": 1}},
        "policies/%2F/strategy": {"pattern": "a", "definition": {"dead-letter-strategy": "at-least-once"}},
    }
    api = Http(port)
    for path, body in requests.items():
        assert "larder cluster upgrade" in api.request("PUT", f"/api/{path}", body).json()["reason"]
    upgrade(node)
    for path, body in requests.items():
        wait_until(lambda: api.request("PUT", f"/api/{path}", body).status == 201)  # noqa: B023
