"""Details in which clients expect the behaviour of RabbitMQ 3.10.8."""

import contextlib
import struct

import amqp
import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker

from tests.amqp.support import count, drain
from tests.harness import amqp as raw
from tests.harness import wait_until

HASH, DELAYED = "x-consistent-hash", "x-delayed-message"


@pytest.fixture
def py_amqp(broker):
    """A channel of py-amqp. Unlike pika, it accepts a reply with another queue name."""
    with amqp.Connection(f"{broker.host}:{broker.amqp_port}") as connection:
        yield connection.channel()


def names(api, kind):
    return {one["name"] for one in api.request("GET", f"/api/{kind}").json() if not one["name"].startswith("amq.")}


def test_a_name_keeps_its_line_breaks(py_amqp, channel, api):
    """RabbitMQ removes them from declarations, and then loses what is published to the original name."""
    assert py_amqp.queue_declare("q\n", auto_delete=False).queue == "q\n"
    channel.basic_publish("", "q\n", b"kept")
    assert drain(channel, "q\n") == [b"kept"]
    assert names(api, "queues") == {"q\n"}


@pytest.mark.parametrize("exclusive", [False, True])
def test_a_declaration_with_another_exclusive_flag_finds_the_queue_locked(channel, exclusive):
    channel.queue_declare("q", exclusive=exclusive)
    with pytest.raises(ChannelClosedByBroker, match="RESOURCE_LOCKED"):
        channel.queue_declare("q", exclusive=not exclusive, durable=True)


def test_a_content_header_of_another_class_is_an_unexpected_frame(broker):
    with contextlib.closing(raw.Wire(broker.amqp_port)) as wire:
        publish = raw.method(1, raw.PUBLISH, bytes(2) + raw.short("") + raw.short("q") + bytes(1))
        wire.socket.sendall(publish + raw.frame(raw.MESSAGE, 1, struct.pack(">HHQH", 50, 0, 0, 0)))
        assert struct.unpack_from(">H", wire.wait(raw.CLOSE)) == (505,)


@pytest.mark.parametrize(
    ("kind", "argument", "other"), [(HASH, "hash-header", "other"), (DELAYED, "x-delayed-type", "topic")]
)
def test_a_repeated_declaration_may_omit_the_arguments_of_a_plugin(channel, kind, argument, other):
    channel.exchange_declare("x", kind, arguments={argument: "direct"})
    channel.exchange_declare("x", kind)
    with pytest.raises(ChannelClosedByBroker, match="inequivalent"):
        channel.exchange_declare("x", kind, arguments={argument: other})


@pytest.mark.parametrize("weight", ["05", "+5"])
def test_a_weight_may_have_leading_zeros_or_a_sign(channel, weight):
    channel.exchange_declare("x", HASH)
    channel.queue_declare("q")
    channel.queue_bind("q", "x", weight)
    channel.basic_publish("x", "key", b"sent")
    assert drain(channel, "q") == [b"sent"]


@pytest.fixture
def delayed(channel):
    """The delayed exchange `x`, to which `q` is bound."""
    channel.exchange_declare("x", DELAYED, arguments={"x-delayed-type": "fanout"})
    channel.queue_declare("q")
    channel.queue_bind("q", "x")


@pytest.mark.usefixtures("delayed")
def test_the_negated_delay_has_32_bits(broker, channel):
    channel.basic_publish("x", "", b"", BasicProperties(headers={"x-delay": 1}))
    with contextlib.closing(raw.Wire(broker.amqp_port)) as wire:
        wire.consume("q")
        wire.wait(raw.DELIVER)
        assert b"x-delayI" + struct.pack(">i", -1) in wire.frame()[2]


@pytest.mark.usefixtures("delayed")
def test_the_management_api_counts_delayed_messages(channel, api):
    def waiting():
        return api.request("GET", "/api/exchanges/%2F/x").json()["messages_delayed"]

    assert waiting() == 0
    for ms in (3_600_000, 3_600_000, 1):
        channel.basic_publish("x", "", b"", BasicProperties(headers={"x-delay": ms}))
    wait_until(lambda: count(channel, "q") == 1)
    assert waiting() == 2
    listed = api.request("GET", "/api/exchanges").json()
    assert {one["name"]: one["messages_delayed"] for one in listed if "messages_delayed" in one} == {"x": 2}


def test_a_frame_may_have_as_much_payload_as_frame_max(broker):
    """AMQPStorm and rabbitpy send such frames."""
    wire, body = raw.Wire(broker.amqp_port), bytes(raw.PART_BYTES + 8)
    wire.declare("queue")
    for payload in (body, body + b"x"):
        head = raw.message("queue", payload)[: -len(payload) - 16]
        wire.socket.sendall(head + raw.frame(raw.BODY, 1, payload))
    with pytest.raises(ConnectionError, match="FRAME_ERROR"):
        wire.wait(raw.ACK)
    wait_until(lambda: broker.length("queue") == 1, "only the first message is stored")
