"""What autoscalers and frameworks read from the management API."""

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from tests.amqp.support import QUORUM, consume, drain, manage, publish, receive_until
from tests.harness import wait_until

TOTALS = ("publish", "deliver_get", "ack")
DELIVERIES = ("deliver", "deliver_no_ack", "get", "get_no_ack", "redeliver")
SIZES = ("message_bytes", "message_bytes_ready", "message_bytes_unacknowledged", "message_bytes_persistent")


def stats(server, path="queues/%2F/q"):
    return manage(server, "GET", path).json()["message_stats"]


def test_totals_outlast_an_empty_queue_but_not_its_deletion(broker, channel):
    channel.queue_declare("q")
    for total in (3, 6):
        publish(channel, "q", 2)
        broker.call("ADDJOB", "q", "job", 0)
        assert len(drain(channel, "q")) == 3 and broker.call("EXISTS", "q") == 0
        for path in ("queues/%2F/q", "vhosts/%2F", "overview"):
            assert [stats(broker, path)[name] for name in TOTALS] == [total] * 3, path
    channel.queue_delete("q")
    channel.queue_declare("q")
    names = TOTALS + DELIVERIES
    assert stats(broker) == dict.fromkeys(names, 0) | {f"{name}_details": {"rate": 0} for name in names}


def fields(server, *names):
    (queue,) = (one for one in manage(server, "GET", "queues").json() if one["name"] == "q")
    return [queue.get(name, "absent") for name in names]


def test_deliveries_are_counted_by_their_kind(broker, channel):
    channel.queue_declare("q")
    publish(channel, "q", 10)
    for _ in range(3):
        channel.basic_nack(channel.basic_get("q")[0].delivery_tag)
    channel.basic_get("q", auto_ack=True)
    manage(broker, "POST", "queues/%2F/q/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})
    channel.basic_qos(prefetch_count=2)
    received = consume(channel, "q")
    receive_until(channel, lambda: len(received) == 2)
    consume(channel, "q", received, auto_ack=True)
    receive_until(channel, lambda: len(received) == 9)
    for path in ("queues/%2F/q", "overview"):
        assert [stats(broker, path)[name] for name in DELIVERIES] == [2, 7, 4, 1, 4]


def test_an_exchange_counts_messages_and_their_queues(broker, channel):
    def totals(name):
        return [stats(broker, f"exchanges/%2F/{name}")[total] for total in ("publish_in", "publish_out")]

    channel.exchange_declare("x")
    for queue in ("q", "r", "s"):
        channel.queue_declare(queue)
        channel.queue_bind(queue, "x", "key")
    channel.basic_publish("x", "key", b"")
    channel.basic_publish("x", "unroutable", b"")
    publish(channel, "q", 4)
    assert (totals("x"), totals("amq.default"), totals("amq.direct")) == ([2, 3], [4, 4], [0, 0])
    assert "message_stats" not in manage(broker, "GET", "definitions").body.decode()
    broker.call("ACL", "SETUSER", "tenant", "on", ">secret", "~q", "~x", "+@all", "-@admin")
    seen = manage(broker, "GET", "exchanges/%2F", login="tenant:secret").json()
    assert {one["name"]: "message_stats" in one for one in seen} == {"": False, "x": True}
    channel.exchange_delete("x")
    channel.exchange_declare("x")
    assert totals("x") == [0, 0]


@pytest.mark.parametrize("arguments", [{}, {"x-max-length-bytes": 1 << 30}], ids=["measured", "recorded"])
def test_a_queue_has_the_sizes_and_the_first_timestamp_of_its_messages(broker, channel, arguments):
    channel.queue_declare("q", durable=True, arguments=arguments)
    assert fields(broker, *SIZES, "head_message_timestamp", "memory") == [0, 0, 0, 0, None, 0]
    # The large body is shared with the other queue.
    channel.queue_declare("other")
    for queue in ("q", "other"):
        channel.queue_bind(queue, "amq.fanout")
    for timestamp, size in enumerate((1, 20, 300_000), 100):
        channel.basic_publish("amq.fanout", "", b"x" * size, pika.BasicProperties(timestamp=timestamp))
    channel.basic_publish("", "q", b"x" * 4_000_000)
    tag = channel.basic_get("q")[0].delivery_tag
    assert fields(broker, *SIZES, "head_message_timestamp", "messages_persistent") == [
        4_300_021,
        4_300_020,
        1,
        4_300_021,
        100,
        4,
    ]
    channel.basic_ack(tag)
    broker.call("ADDJOB", "q", "job", 0)
    broker.call("ADDJOB", "q", "delayed", 0, "DELAY", 3600)
    expected = [4_300_023, 4_300_023, 0, 4_300_023, 101]
    wait_until(lambda: fields(broker, *SIZES, "head_message_timestamp") == expected, "the first message is gone")
    assert fields(broker, "memory")[0] > 0


def test_a_long_queue_has_sizes_only_if_it_records_them(broker, channel):
    unconfirmed = channel.connection.channel()
    sizes = [20_002, 20_002, 0, 0]
    for version, arguments, expected in (
        (3, {}, ["absent"] * 4),
        (3, {"x-max-length-bytes": 1 << 30}, sizes),
        (4, {}, sizes),
    ):
        assert broker.call("CONFIG", "SET", "amqp-rabbitmq-version", version) == b"OK"
        unconfirmed.queue_declare("q", arguments=arguments)
        for _ in range(10_001):
            unconfirmed.basic_publish("", "q", b"xy")
        unconfirmed.queue_declare("q", passive=True)
        assert fields(broker, "messages", "messages_persistent", *SIZES) == [10_001, 0, *expected]
        unconfirmed.queue_delete("q")


def test_a_message_that_a_full_queue_refuses_counts_as_published(broker, channel):
    channel.queue_declare("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    publish(channel, "q", 1)
    with pytest.raises(NackError):
        publish(channel, "q", 1)
    assert stats(broker)["publish"] == 2


def test_the_messages_of_a_refused_transaction_count_as_published_once(broker, channel):
    channel.queue_declare("q", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    transaction = channel.connection.channel()
    transaction.tx_select()
    publish(transaction, "q", 3)
    with pytest.raises(ChannelClosedByBroker):
        transaction.tx_commit()
    assert stats(broker)["publish"] == 3


@pytest.mark.long
def test_a_rate_rises_and_falls_also_after_a_restart(broker):
    manage(broker, "PUT", "vhosts/shop")
    manage(broker, "PUT", "queues/shop/q", {})
    broker.restart()
    stats(broker, "queues/shop/q")
    for _ in range(50):
        broker.call("ADDJOB", "amq.vhost:shop:q", "job", 0)
    for rate in (10, 0):
        wait_until(
            lambda rate=rate: stats(broker, "queues/shop/q")["publish_details"]["rate"] == rate, f"the rate is {rate}"
        )
    assert stats(broker, "queues/shop/q")["publish"] == 50


def test_the_checks_of_nservicebus_pass(broker, channel):
    assert manage(broker, "GET", "overview").json()["disable_stats"] is False
    assert {one["name"]: one["state"] for one in manage(broker, "GET", "feature-flags").json()}[
        "stream_queue"
    ] == "enabled"
    channel.queue_declare("q", durable=True, arguments=QUORUM)
    for limit, shown in ((None, "unlimited"), (3, 3), (-1, "unlimited")):
        definition = {"delivery-limit": limit} if limit else {}
        if limit:
            assert manage(broker, "PUT", "policies/%2F/p", {"pattern": "q", "definition": definition}).status < 300
        queue = manage(broker, "GET", "queues/%2F/q?disable_stats=true").json()
        assert (queue["effective_policy_definition"], queue["delivery_limit"]) == (definition, shown)
