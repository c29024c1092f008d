"""Poison messages and priorities in quorum queues. With `amqp-rabbitmq-version 4`, each test also runs on RabbitMQ 4."""

import contextlib
import json
import os
import uuid

import pika
import pytest

from tests.amqp.support import DLK, DLX, QUORUM, count, drain, get, manage, receive_until
from tests.harness import Server, wait_until
from tests.harness.broker import open_channel

UNLIMITED = {"x-delivery-limit": -1}


@pytest.fixture(scope="module", params=["larder", pytest.param("rabbitmq", marks=pytest.mark.long)])
def port(request):
    if request.param == "rabbitmq":
        yield request.getfixturevalue("rabbitmq").port
        return
    with Server("--amqp-rabbitmq-version 4", amqp=True) as server:
        server.start()
        yield server.amqp_port


@pytest.fixture
def peer(port):
    """A channel with confirms."""
    with contextlib.closing(pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port))) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def fill(channel, bodies, arguments=None):
    """Declares a quorum queue with these messages. A body that begins with a digit has that priority."""
    queue = uuid.uuid4().hex
    channel.queue_declare(queue, durable=True, arguments=QUORUM | (arguments or {}))
    for body in bodies:
        priority = int(body[:1]) if body[:1].isdigit() else None
        channel.basic_publish("", queue, body, pika.BasicProperties(priority=priority))
    return queue


def consume_until_good(channel, queue):
    """Requeues every message but `good`. Returns the deliveries up to that one."""
    seen = []

    def on_message(_channel, method, _properties, body):
        if b"good" not in seen:
            seen.append(body)
            (channel.basic_ack if body == b"good" else channel.basic_nack)(method.delivery_tag)

    channel.basic_qos(prefetch_count=1)
    channel.basic_consume(queue, on_message)
    receive_until(channel, lambda: b"good" in seen)
    return seen


@pytest.mark.parametrize(("arguments", "delivery_count"), [({}, 21), ({"x-delivery-limit": 30}, 31)])
def test_a_poison_message_is_dead_lettered_at_the_limit(peer, arguments, delivery_count):
    dead = fill(peer, [])
    queue = fill(peer, [b"bad", b"good"], arguments | {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead})
    assert consume_until_good(peer, queue) == [b"bad"] * delivery_count + [b"good"]
    _, properties, body = get(peer, dead)
    assert (body, properties.headers["x-first-death-reason"]) == (b"bad", "delivery_limit")


def test_a_dead_letter_names_its_first_and_its_last_death(peer):
    dead = fill(peer, [])
    retry = fill(peer, [], {DLX: "", DLK: dead})
    queue = fill(peer, [b"bad"], {DLX: "amq.direct", DLK: retry, "x-delivery-limit": 0})
    peer.queue_bind(retry, "amq.direct", retry)
    peer.basic_nack(get(peer, queue)[0].delivery_tag)
    peer.basic_nack(get(peer, retry)[0].delivery_tag, requeue=False)
    headers = get(peer, dead)[1].headers
    deaths = [
        [headers[f"x-{which}-death-{what}"] for what in ("exchange", "queue", "reason")] for which in ("first", "last")
    ]
    assert deaths == [["", queue, "delivery_limit"], ["amq.direct", retry, "rejected"]]


def test_without_a_limit_a_requeued_message_goes_to_the_back(peer):
    assert consume_until_good(peer, fill(peer, [b"bad", b"worse", b"good"], UNLIMITED)) == [b"bad", b"worse", b"good"]
    queue = fill(peer, [b"bad"], UNLIMITED)
    for number in range(30):
        method, _, body = get(peer, queue)
        assert (body, method.redelivered) == (b"bad", 0 < number)
        peer.basic_nack(method.delivery_tag)


def test_without_a_limit_the_message_of_a_closed_channel_keeps_its_place(peer):
    queue = fill(peer, [b"first", b"second"], UNLIMITED)
    with peer.connection.channel() as other:
        assert get(other, queue)[2] == b"first"
    wait_until(lambda: count(peer, queue) == 2, "the message returns")
    assert drain(peer, queue) == [b"first", b"second"]


def test_two_urgent_messages_go_before_each_older_normal_one(peer):
    bodies = [b"a", b"4b", b"0c", b"5d", b"9e", b"5f", b"7g", b"8h", b"i", b"9j"]
    assert drain(peer, fill(peer, bodies)) == [b"5d", b"9e", b"a", b"5f", b"7g", b"4b", b"8h", b"9j", b"0c", b"i"]


def test_a_consumer_gets_a_batch_in_the_same_order(peer):
    queue, seen = fill(peer, [b"a", b"b", b"5c", b"5d", b"5e"]), []
    peer.basic_consume(queue, lambda *delivery: seen.append(delivery[-1]))
    receive_until(peer, lambda: len(seen) == 5)
    assert seen == [b"5c", b"5d", b"a", b"5e", b"b"]


def test_a_message_at_the_back_keeps_its_body_and_survives_a_restart(broker):
    assert broker.call("CONFIG", "SET", "amqp-rabbitmq-version", 4) == b"OK"
    assert manage(broker, "PUT", "policies/%2F/p", {"pattern": "", "definition": {"delivery-limit": -1}}).status == 201
    large = os.urandom(200_000)
    with open_channel(broker) as channel:
        channel.confirm_delivery()
        queues = [fill(channel, []) for _ in range(2)]
        for queue in queues:
            channel.queue_bind(queue, "amq.fanout")
        # The two queues share the large body.
        for body in (large, b"small"):
            channel.basic_publish("amq.fanout", "", body)
        channel.basic_nack(get(channel, queues[0])[0].delivery_tag)
        assert drain(channel, queues[1]) == [large, b"small"]
    broker.restart()
    with open_channel(broker) as channel:
        assert drain(channel, queues[0]) == [b"small", large]


def test_by_default_the_order_stays_and_a_notice_names_the_blocked_queue(broker, channel):
    queue = fill(channel, [b"bad", b"9urgent"])
    for _ in range(25):
        method, _, body = get(channel, queue)
        assert body == b"bad"
        channel.basic_nack(method.delivery_tag)
    wait_until(lambda: "queue-blocked" in (report := str(broker.call("HEALTH"))) and queue in report, "it has a notice")

    assert broker.call("CONFIG", "SET", "amqp-rabbitmq-version", 4) == b"OK"
    assert json.loads(manage(broker, "GET", f"queues/%2F/{queue}").body)["delivery_limit"] == 20
    channel.basic_nack(get(channel, queue)[0].delivery_tag)
    assert drain(channel, queue) == [b"9urgent"]
    wait_until(lambda: "queue-blocked" not in str(broker.call("HEALTH")), "the notice ends")


@pytest.mark.parametrize(
    ("source", "setting", "has_notice"), [("4.2.5", 3, True), ("4.2.5", 4, False), ("3.13.7", 3, False)]
)
def test_an_import_from_version_4_asks_for_the_setting(broker, source, setting, has_notice):
    assert broker.call("CONFIG", "SET", "amqp-rabbitmq-version", setting) == b"OK"
    answer = json.loads(manage(broker, "POST", "definitions", {"rabbitmq_version": source, "queues": []}).body)
    assert ("amqp-rabbitmq-version 4" in answer.get("notice", "")) == has_notice
