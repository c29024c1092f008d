"""Expiry, length and delivery limits, and dead-lettering."""

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker, NackError

from tests.amqp.support import DLK, DLX, QUORUM, consume, count, drain, get, publish, receive_until
from tests.harness import wait_until

TO_DEAD = {DLX: "", DLK: "dead"}
AT_LEAST_ONCE = QUORUM | {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}
ONLY_ONE = {"x-max-length": 1, "x-overflow": "reject-publish"}


def wait_for_expiry(channel, ttl_ms):
    """Waits until a message that is published now has expired."""
    channel.queue_declare("clock", arguments={DLX: "", DLK: "rung"})
    channel.queue_declare("rung")
    channel.basic_publish("", "clock", b"", BasicProperties(expiration=str(ttl_ms)))
    get(channel, "rung", auto_ack=True)


@pytest.mark.long
@pytest.mark.parametrize("how", ["nack", "close"])
def test_a_message_that_expires_while_unacknowledged_is_dead_lettered_when_requeued(broker, channel, how):
    channel.queue_declare("dead")
    channel.queue_declare("q", arguments=TO_DEAD)
    with broker.channel() as worker:
        got = consume(worker, "q", consumer_tag="c")
        for _ in range(1500):
            worker.basic_publish("", "q", b"old", BasicProperties(expiration="500"))
        receive_until(worker, lambda: len(got) + count(worker, "dead") == 1500)
        worker.basic_cancel("c")
        wait_for_expiry(channel, 500)
        if how == "nack":
            worker.basic_nack(0, multiple=True)
        else:
            worker.close()
        channel.basic_publish("", "q", b"new")
        assert get(channel, "q")[2] == b"new"
        wait_until(lambda: count(channel, "dead") == 1500, "all are dead-lettered")
    assert get(channel, "dead")[1].headers["x-first-death-reason"] == "expired"


def test_a_requeued_message_is_subject_to_the_length_limit(channel):
    channel.queue_declare("q", arguments={"x-max-length": 1})
    channel.basic_publish("", "q", b"old")
    tag = get(channel, "q")[0].delivery_tag
    channel.basic_publish("", "q", b"new")
    channel.basic_nack(tag)
    wait_until(lambda: count(channel, "q") == 1)
    assert drain(channel, "q") == [b"new"]


@pytest.mark.parametrize("arguments", [{"x-message-ttl": 0}, {"x-message-ttl": 0} | TO_DEAD, {"x-max-length": 0}])
@pytest.mark.parametrize("same_connection", [True, False])
def test_an_idle_consumer_gets_messages_that_may_not_wait(broker, arguments, same_connection):
    with broker.channel() as publisher, broker.channel() as other:
        worker = publisher if same_connection else other
        publisher.queue_declare("q", arguments=arguments)
        publisher.basic_publish("", "q", b"before the consumer")
        assert publisher.basic_get("q")[0] is None
        got = consume(worker, "q")
        bodies = publish(publisher, "q", 50)
        receive_until(worker, lambda: len(got) >= 50)
        assert [one.body for one in got] == bodies


def test_a_busy_consumer_misses_messages_with_ttl_0(broker):
    with broker.channel() as channel:
        channel.queue_declare("dead")
        channel.queue_declare("q", arguments={"x-message-ttl": 0} | TO_DEAD)
        channel.basic_qos(prefetch_count=5)
        got = consume(channel, "q")
        bodies = publish(channel, "q", 20)
        receive_until(channel, lambda: len(got) == 5 and count(channel, "dead") == 15)
        channel.basic_nack(got[0].tag)
        channel.basic_publish("", "q", b"next")
        receive_until(channel, lambda: len(got) == 6 and count(channel, "dead") == 16)
        assert [one.body for one in got] == [*bodies[:5], b"next"]


def test_the_delivery_limit_counts_disconnects(broker, channel):
    channel.queue_declare("dead")
    channel.queue_declare("q", durable=True, arguments=QUORUM | TO_DEAD | {"x-delivery-limit": 2})
    channel.basic_publish("", "q", b"poison")
    for attempt in range(3):
        with broker.channel() as worker:
            assert get(worker, "q")[1].headers == {"x-delivery-count": attempt}
    assert get(channel, "dead")[1].headers["x-first-death-reason"] == "delivery_limit"
    assert count(channel, "q") == 0


def test_redeliveries_from_a_quorum_queue_are_counted(channel):
    channel.queue_declare("q", durable=True, arguments=QUORUM)
    channel.basic_publish("", "q", b"", BasicProperties(headers={"own": 1}))
    got = consume(channel, "q")
    for total in (1, 2, 3):
        receive_until(channel, lambda: len(got) >= total)  # noqa: B023
        channel.basic_nack(got[-1].tag, requeue=total < 3)
    counted = [{"own": 1, "x-delivery-count": number} for number in (1, 2)]
    assert [one.headers for one in got] == [{"own": 1}, *counted]


@pytest.mark.crash
def test_the_delivery_limit_counts_server_crashes(broker):
    channel = broker.connect_amqp().channel()
    channel.confirm_delivery()
    channel.queue_declare("dead", durable=True)
    channel.queue_declare("q", durable=True, arguments=QUORUM | TO_DEAD | {"x-delivery-limit": 1})
    publish(channel, "q", 2)
    get(channel, "q")
    channel.basic_nack(get(channel, "q")[0].delivery_tag)
    assert get(channel, "q")[2] == b"1"
    # Its confirm also covers the deliveries.
    channel.basic_publish("", "q", b"2")
    broker.restart(kill=True)
    with broker.channel() as channel:
        assert (drain(channel, "q"), drain(channel, "dead")) == ([b"0", b"2"], [b"1"])


def reject_into_two_targets(channel, arguments, total):
    """Rejects messages whose dead letters go to `healthy`, and to `small`, which takes one."""
    channel.queue_declare("q", durable=True, arguments={DLX: "amq.fanout"} | arguments)
    for name, limit in (("healthy", {}), ("small", ONLY_ONE)):
        channel.queue_declare(name, durable=True, arguments=limit)
        channel.queue_bind(name, "amq.fanout")
    bodies = publish(channel, "q", total)
    for _ in bodies:
        channel.basic_reject(get(channel, "q")[0].delivery_tag, requeue=False)
    return bodies


def test_a_full_target_does_not_affect_the_others(channel):
    bodies = reject_into_two_targets(channel, {}, 10)
    wait_until(lambda: count(channel, "healthy") == 10, timeout=20)
    assert (drain(channel, "healthy"), drain(channel, "small"), drain(channel, "q")) == (bodies, [b"0"], [])


@pytest.mark.long
@pytest.mark.crash
def test_at_least_once_holds_messages_until_every_target_has_room(broker):
    with broker.channel() as channel:
        bodies = reject_into_two_targets(channel, AT_LEAST_ONCE, 3)
        assert channel.basic_get("q")[0] is None
    broker.restart(kill=True)
    with broker.channel() as channel:
        small = [get(channel, "small", auto_ack=True) for _ in bodies]
        assert sorted(body for *_, body in small) == bodies
        assert {properties.headers["x-first-death-reason"] for _, properties, _ in small} == {"rejected"}
        assert (sorted(drain(channel, "healthy")), drain(channel, "q")) == (bodies, [])


@pytest.mark.parametrize("source", ["arguments", "policy"])
def test_at_least_once_waits_for_a_route_and_counts_towards_the_limit(channel, api, source):
    settings = {"x-dead-letter-strategy": "at-least-once", "x-message-ttl": 0} | ONLY_ONE | TO_DEAD
    if source == "policy":
        definition = {name.removeprefix("x-"): value for name, value in settings.items()}
        assert api.request("PUT", "/api/policies/%2F/p", {"pattern": "^q$", "definition": definition}).status == 201
    channel.queue_declare("q", durable=True, arguments=QUORUM | (settings if source == "arguments" else {}))
    channel.basic_publish("", "q", b"held")
    with pytest.raises(NackError):
        channel.basic_publish("", "q", b"refused")
    channel.queue_declare("dead")
    _, properties, body = get(channel, "dead")
    assert (body, properties.headers["x-first-death-reason"]) == (b"held", "expired")
    channel.basic_publish("", "q", b"accepted")


def test_an_unknown_dead_letter_strategy_is_refused(channel, api):
    policy = {"pattern": "", "definition": {"dead-letter-strategy": "twice"}}
    assert api.request("PUT", "/api/policies/%2F/p", policy).status == 400
    with pytest.raises(ChannelClosedByBroker, match="invalid_dlx_strategy"):
        channel.queue_declare("q", durable=True, arguments=QUORUM | {"x-dead-letter-strategy": "twice"})
