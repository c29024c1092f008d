"""`consumer-timeout`, and a delivery limit of -1."""

import pytest
from pika.exceptions import ChannelClosedByBroker

from tests.amqp.support import QUORUM, consume, count, get, manage, receive_until
from tests.harness import wait_until
from tests.harness.broker import open_channel


def put_policy(server, definition):
    return manage(server, "PUT", "policies/%2F/p", {"pattern": "^q", "definition": definition})


def await_timeout(channel):
    """Waits until the server closes the channel. Returns the reply code and text."""
    with pytest.raises(ChannelClosedByBroker) as closed:
        receive_until(channel, lambda: False)
    return closed.value.reply_code, closed.value.reply_text


def test_a_negative_delivery_limit_is_none_and_keeps_the_other_arguments(broker):
    with open_channel(broker) as channel:
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-delivery-limit": -1, "x-max-length": 1})
    broker.restart()
    with open_channel(broker) as channel:
        for body in (b"dropped", b"kept"):
            channel.basic_publish("", "q", body)
        for _ in range(30):
            method, _, body = get(channel, "q")
            channel.basic_nack(method.delivery_tag)
        assert (body, count(channel, "q")) == (b"kept", 1)


@pytest.mark.parametrize("source", ["setting", "policy", "argument"])
def test_a_late_acknowledgement_closes_only_its_channel(broker, channel, source):
    if source == "setting":
        assert broker.call("CONFIG", "SET", "consumer-timeout", 50) == b"OK"
    elif source == "policy":
        assert broker.call("CONFIG", "SET", "amqp-consumer-timeout", 2**63 - 1) == b"OK"
        assert put_policy(broker, {"consumer-timeout": 50}).status == 201
    channel.queue_declare("q", arguments={"x-consumer-timeout": 50} if source == "argument" else {})
    channel.basic_publish("", "q", b"x")
    slow = channel.connection.channel()
    if source == "argument":
        get(slow, "q")
    else:
        consume(slow, "q")
    code, text = await_timeout(slow)
    assert (code, "timed out. Timeout value used: 50 ms" in text) == (406, True)
    assert get(channel, "q", auto_ack=True)[0].redelivered


@pytest.mark.long
def test_settled_and_unlimited_deliveries_do_not_time_out(broker, channel):
    for queue, timeout in (("prompt", 1000), ("plain", "invalid"), ("late", 1100)):
        channel.queue_declare(queue, arguments={"x-consumer-timeout": timeout})
        channel.basic_publish("", queue, b"x")
    channel.basic_ack(get(channel, "prompt")[0].delivery_tag)
    get(channel, "plain")
    late = channel.connection.channel()
    get(late, "late")
    await_timeout(late)
    assert [count(channel, queue) for queue in ("prompt", "plain", "late")] == [0, 0, 1]


def test_an_invalid_timeout_is_refused(broker):
    for invalid in (0, -1, "9"):
        assert "consumer-timeout must be" in put_policy(broker, {"consumer-timeout": invalid}).json()["reason"]
    assert "ERR" in str(broker.call("CONFIG", "SET", "amqp-consumer-timeout", -1))
    assert manage(broker, "GET", "policies").json() == []


@pytest.mark.long
def test_a_timeout_applies_after_a_failover(start_cluster):
    cluster = start_cluster(size=3, elections=True, amqp=True)
    node = cluster.follower()
    with open_channel(node) as channel:
        channel.queue_declare("q", durable=True, arguments={"x-consumer-timeout": 3000})
        channel.basic_publish("", "q", b"x")
        slow = channel.connection.channel()
        get(slow, "q")
        cluster.leader().kill()
        assert await_timeout(slow)[0] == 406
        wait_until(lambda: count(channel, "q") == 1, "it is requeued")
