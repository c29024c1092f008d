"""AMQP connections stay responsive and lose no messages during CLIENT PAUSE."""

import struct
from contextlib import closing

import pytest

from tests.harness import amqp, wait_until
from tests.harness.amqp import Wire, long, method, short
from tests.harness.broker import Broker

GET, ACK, REJECT, NACK = (60, 70), (60, 80), (60, 90), (60, 120)
EXCHANGE_DECLARE, EXCHANGE_DECLARE_OK = (40, 10), (40, 11)
DELETE, CHANNEL_CLOSE = (50, 40), (20, 40)


@pytest.fixture
def broker(start_server):
    broker = start_server(kind=Broker)
    with broker.channel() as channel:
        channel.queue_declare("work", durable=True)
        channel.confirm_delivery()
        channel.basic_publish("", "work", b"body")
    wait_until(lambda: not client_ids(broker))
    return broker


@pytest.fixture
def wire(broker):
    with closing(Wire(broker.amqp_port, timeout_s=10)) as wire:
        yield wire


def pause(broker):
    assert broker.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"


def client_ids(broker):
    lines = broker.call("CLIENT", "LIST").decode().splitlines()
    return [line.split()[0].removeprefix("id=") for line in lines if "lib-name=amqp" in line]


def test_an_acknowledgement_does_not_stall_the_connection(broker, wire):
    wire.consume("work")
    wire.wait(amqp.DELIVER)
    pause(broker)
    wire.socket.sendall(method(1, ACK, struct.pack(">QB", 1, 0)))
    for _ in range(2):
        wire.call(amqp.QOS, bytes(7), amqp.QOS_OK)
    assert broker.call("JSCAN", 0, "QUEUE", "work")[1]
    broker.call("CLIENT", "UNPAUSE")
    wait_until(lambda: not broker.call("JSCAN", 0, "QUEUE", "work")[1], "the acknowledgement is applied")


@pytest.mark.long
def test_a_pause_that_begins_during_deliveries_stalls_nothing_and_loses_nothing(broker, wire):
    """Consumers that share a queue take one message at a time, so most of these pauses begin between two of them."""
    count, everything = 200, bytes(8) + b"\x01"
    wire.socket.sendall(amqp.message("work", b"body") * (count - 1))
    for _ in range(4):
        wire.consume("work")
    with broker.connect() as operator:
        for _ in range(20):
            wait_until(lambda: operator.call("QLEN", "work") == 0, "all messages are taken")
            wire.call(amqp.QOS, bytes(7), amqp.QOS_OK)
            wire.socket.sendall(method(1, NACK, bytes(8) + b"\x03"))
            wire.wait(amqp.DELIVER)
            assert operator.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
            wire.call(amqp.QOS, bytes(7), amqp.QOS_OK)
            operator.call("CLIENT", "UNPAUSE")
        assert len(operator.call("JSCAN", 0, "COUNT", 1000, "QUEUE", "work")[1]) == count

        def is_empty():
            wire.socket.sendall(method(1, ACK, everything))
            return not operator.call("JSCAN", 0, "QUEUE", "work")[1]

        wait_until(is_empty, "all messages are delivered and acknowledged")


def test_a_new_consumer_gets_messages_after_the_pause(broker, wire):
    pause(broker)
    wire.consume("work")
    assert broker.length("work") == 1
    broker.call("CLIENT", "UNPAUSE")
    wire.wait(amqp.DELIVER)


@pytest.mark.parametrize(
    "request_frame",
    [
        method(1, GET, bytes(2) + short("work") + b"\x01"),
        method(1, amqp.CONSUME, bytes(2) + short("work") + short("") + b"\x02" + long(b"")),
    ],
    ids=["get", "consume"],
)
def test_a_disconnected_client_takes_no_message(broker, wire, request_frame):
    pause(broker)
    wire.socket.sendall(request_frame)
    wire.close()
    wait_until(lambda: not client_ids(broker), "the connection ends", timeout=10)
    broker.call("CLIENT", "UNPAUSE")
    assert broker.length("work") == 1


def test_client_kill_disconnects_a_consumer_at_once(broker, wire):
    wire.consume("work")
    wire.wait(amqp.DELIVER)
    pause(broker)
    assert broker.call("CLIENT", "KILL", "ID", *client_ids(broker)) == 1
    with pytest.raises(ConnectionError, match="CONNECTION_FORCED"):
        wire.wait(amqp.DELIVER)
    with pytest.raises(ConnectionError):
        wire.frame()
    broker.call("CLIENT", "UNPAUSE")
    wait_until(lambda: broker.length("work") == 1, "the message is requeued")


def test_a_paused_delete_blocks_no_declaration_and_sees_new_consumers(broker, wire):
    pause(broker)
    if_unused = b"\x01"
    wire.socket.sendall(method(1, DELETE, bytes(2) + short("work") + if_unused))
    with closing(Wire(broker.amqp_port, timeout_s=10)) as consumer:
        consumer.declare("work")
        consumer.consume("work")
        broker.call("CLIENT", "UNPAUSE")
        assert b"in use" in wire.wait(CHANNEL_CLOSE)
        consumer.wait(amqp.DELIVER)


def test_a_requeue_does_not_stall_the_connection(broker, wire):
    wire.consume("work")
    wire.wait(amqp.DELIVER)
    pause(broker)
    wire.socket.sendall(method(1, REJECT, struct.pack(">QB", 1, 1)))
    wire.call(amqp.QOS, bytes(7), amqp.QOS_OK)
    broker.call("CLIENT", "UNPAUSE")
    wire.wait(amqp.DELIVER)


@pytest.mark.parametrize(
    ("name", "kind", "reply"),
    [(amqp.DECLARE, b"", amqp.DECLARE_OK), (EXCHANGE_DECLARE, short("direct"), EXCHANGE_DECLARE_OK)],
    ids=["queue", "exchange"],
)
def test_a_paused_declaration_does_not_block_a_repeated_one(broker, wire, name, kind, reply):
    pause(broker)
    wire.socket.sendall(method(1, name, bytes(2) + short("new") + kind + b"\x02" + long(b"")))
    with closing(Wire(broker.amqp_port, timeout_s=10)) as other:
        other.declare("work")
    broker.call("CLIENT", "UNPAUSE")
    wire.wait(reply)
