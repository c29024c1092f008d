"""Cases that `tests/differential/compare_amqp.py` has found. The expected results are those of RabbitMQ 3.10.8."""

import pytest
from pika import BasicProperties
from pika.exceptions import ChannelClosedByBroker, NackError

from tests.amqp.support import DLK, DLX, consume, count, drain, get, publish, receive_until
from tests.harness import wait_until

TO_DEAD = {DLX: "", DLK: "dead"}
EXPIRED = BasicProperties(expiration="0")


def declare(channel, **queues):
    for name, arguments in queues.items():
        channel.queue_declare(name, arguments=arguments)


def death(channel, queue="dead"):
    """Removes a dead letter. Returns its body, and the queue and the reason of its last death."""
    _, properties, body = get(channel, queue, auto_ack=True)
    last = properties.headers["x-death"][0]
    return body, last["queue"], last["reason"]


def test_a_message_must_fit_into_the_byte_limit(channel):
    declare(channel, **{f"q{limit}": {"x-max-length-bytes": limit, "x-overflow": "reject-publish"} for limit in (0, 5)})
    for queue, body in [("q5", b"123"), ("q5", b"45"), ("q5", b""), ("q0", b"")]:
        channel.basic_publish("", queue, body)
    assert get(channel, "q5")[2] == b"123"
    for queue, body in [("q5", b"6789"), ("q0", b"1")]:
        with pytest.raises(NackError):
            channel.basic_publish("", queue, body)


def test_only_the_full_queue_dead_letters_a_refused_message(channel):
    refusing = TO_DEAD | {"x-overflow": "reject-publish-dlx"}
    declare(channel, dead={}, full=refusing | {"x-max-length": 0}, roomy=refusing | {"x-max-length-bytes": 99})
    publish(channel, "roomy", 1)
    with pytest.raises(NackError):
        channel.basic_publish("", "full", b"m", BasicProperties(headers={"CC": ["roomy"]}))
    assert count(channel, "dead") == 1
    assert death(channel) == (b"m", "full", "maxlen")


def test_a_queue_dead_letters_a_dead_letter_that_it_refuses(channel):
    full = TO_DEAD | {"x-overflow": "reject-publish-dlx", "x-max-length": 0}
    declare(channel, dead={}, full=full, q={DLX: "", DLK: "full"})
    channel.basic_publish("", "q", b"m", EXPIRED)
    assert count(channel, "dead") == 1
    assert death(channel) == (b"m", "full", "maxlen")


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_the_length_limit_applies_to_requeued_messages_before_a_consumer_gets_them(channel, limit):
    declare(channel, dead={}, q=TO_DEAD | {limit: 1, "x-max-priority": 1})
    got = consume(channel, "q")
    for number, priority in enumerate([0, 0, 1]):
        channel.basic_publish("", "q", b"%d" % number, BasicProperties(priority=priority))
        receive_until(channel, lambda: len(got) > number)  # noqa: B023
    channel.basic_nack(0, multiple=True)
    receive_until(channel, lambda: len(got) > 3)
    assert [one.body for one in got[3:]] == [b"1"]
    assert [death(channel), death(channel)] == [(b"2", "q", "maxlen"), (b"0", "q", "maxlen")]


def test_the_length_limit_applies_before_the_ttl(channel):
    declare(channel, dead={}, none=TO_DEAD | {"x-max-length": 0}, two=TO_DEAD | {"x-max-length": 2})
    channel.basic_publish("", "none", b"m", EXPIRED)
    assert death(channel) == (b"m", "none", "maxlen")
    for body, properties in [(b"a", None), (b"b", EXPIRED), (b"c", None)]:
        channel.basic_publish("", "two", body, properties)
    assert [death(channel), death(channel)] == [(b"a", "two", "maxlen"), (b"b", "two", "expired")]


def test_an_expired_message_leaves_when_it_reaches_the_front(channel):
    declare(channel, dead={}, q=TO_DEAD)
    for body, properties in [(b"a", None), (b"b", EXPIRED), (b"c", None)]:
        channel.basic_publish("", "q", body, properties)
    assert channel.basic_get("q")[0].message_count == 1
    assert death(channel) == (b"b", "q", "expired")


def test_a_repeated_death_only_raises_its_count(channel):
    declare(channel, q={DLX: "amq.fanout"})
    channel.queue_bind("q", "amq.fanout")
    channel.basic_publish("", "q", b"", BasicProperties(expiration="3600000", headers={"x-first-death-queue": "old"}))
    for _ in range(2):
        channel.basic_reject(get(channel, "q")[0].delivery_tag, requeue=False)
    headers = get(channel, "q")[1].headers
    (entry,) = headers["x-death"]
    assert (entry["count"], entry["exchange"], entry["original-expiration"]) == (2, "", "3600000")
    assert headers["x-first-death-queue"] == "q"


def test_an_earlier_rejection_does_not_allow_an_endless_cycle(channel):
    declare(channel, dead={}, q={DLX: "", DLK: "loop"}, loop={DLX: "amq.fanout", "x-message-ttl": 0})
    for queue in ("loop", "dead"):
        channel.queue_bind(queue, "amq.fanout")
    publish(channel, "q", 1)
    channel.basic_reject(get(channel, "q")[0].delivery_tag, requeue=False)
    wait_until(lambda: count(channel, "dead"), "the message expires")
    # This one would follow the first through the cycle.
    channel.basic_publish("", "loop", b"last")
    wait_until(lambda: count(channel, "dead") >= 2, "the second message expires")
    assert drain(channel, "dead") == [b"0", b"last"]


def test_a_full_consumer_gives_way_to_the_first_one_with_a_lower_priority(channel):
    declare(channel, q={})
    publish(channel, "q", 2)
    channel.basic_qos(prefetch_count=1)
    high = consume(channel, "q")
    receive_until(channel, lambda: high)
    low = consume(channel, "q", arguments={"x-priority": -1})
    receive_until(channel, lambda: low)


def test_a_requeued_message_returns_to_the_consumer_with_the_higher_priority(channel):
    declare(channel, q={})
    channel.basic_qos(prefetch_count=1)
    got = consume(channel, "q", consumer_tag="high", arguments={"x-priority": 1})
    consume(channel, "q", got, consumer_tag="low")
    publish(channel, "q", 1)
    for total in range(1, 6):
        receive_until(channel, lambda: len(got) == total)  # noqa: B023
        assert (got[-1].consumer, count(channel, "q")) == ("high", 0)
        channel.basic_nack(got[-1].tag)


def test_the_credit_of_a_channel_goes_to_the_higher_priority(channel):
    declare(channel, q={})
    publish(channel, "q", 2)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    got = consume(channel, "q", consumer_tag="low")
    receive_until(channel, lambda: got)
    consume(channel, "q", got, consumer_tag="high", arguments={"x-priority": 1})
    channel.basic_ack(got[0].tag)
    receive_until(channel, lambda: len(got) == 2)
    assert got[1].consumer == "high"


def test_messages_with_a_ttl_of_0_do_not_fill_a_queue(broker):
    with broker.channel() as channel:
        declare(channel, dead={}, q=TO_DEAD | {"x-message-ttl": 0, "x-max-length": 1, "x-overflow": "reject-publish"})
        channel.tx_select()
        bodies = publish(channel, "q", 3)
        channel.tx_commit()
        assert [death(channel)[0] for _ in bodies] == bodies


def test_a_limit_for_consumers_removes_the_limit_of_the_channel(channel):
    declare(channel, q={})
    publish(channel, "q", 3)
    channel.basic_qos(prefetch_count=1, global_qos=True)
    channel.basic_qos(prefetch_count=2)
    got = consume(channel, "q")
    receive_until(channel, lambda: len(got) == 2)


def test_the_alternate_exchange_gets_a_message_only_if_none_of_its_keys_matches(channel):
    channel.exchange_declare("x", arguments={"alternate-exchange": "amq.fanout"})
    declare(channel, q={}, other={})
    channel.queue_bind("q", "x", "a")
    channel.queue_bind("other", "amq.fanout")
    for key in "ab":
        channel.basic_publish("x", "c", key.encode(), BasicProperties(headers={"CC": [key]}))
    assert (drain(channel, "q"), drain(channel, "other")) == ([b"a"], [b"b"])


def test_a_transaction_returns_mandatory_messages_when_it_commits(broker):
    with broker.channel() as channel:
        declare(channel, q={}, deleted={})
        returned = []
        channel.add_on_return_callback(lambda _channel, method, _, body: returned.append((method.routing_key, body)))
        channel.tx_select()
        channel.basic_publish("", "missing", b"rolled back", mandatory=True)
        channel.tx_rollback()
        for queue in ("deleted", "q", "missing"):
            channel.basic_publish("", queue, b"m", mandatory=True)
        channel.queue_delete("deleted")
        channel.tx_commit()
        channel.connection.process_data_events(0)
        assert returned == [("deleted", b"m"), ("missing", b"m")]
        assert drain(channel, "q") == [b"m"]


def test_anyone_can_remove_a_missing_binding_of_an_exclusive_queue(broker, channel):
    channel.queue_declare("q", exclusive=True)
    channel.queue_bind("q", "amq.direct", "bound")
    with broker.channel() as other:
        other.queue_unbind("q", "amq.direct", "unbound")
        with pytest.raises(ChannelClosedByBroker, match="405"):
            other.queue_unbind("q", "amq.direct", "bound")


def acknowledge_twice(channel):
    tag = get(channel, "q")[0].delivery_tag
    for _ in range(2):
        channel.basic_ack(tag, multiple=True)
    count(channel, "q")


def delete_a_busy_queue(channel):
    channel.basic_qos(prefetch_count=1)
    consume(channel, "q")
    channel.queue_delete("q", if_unused=True, if_empty=True)


@pytest.mark.parametrize(
    ("mistake", "code", "text"),
    [
        (acknowledge_twice, 406, "unknown delivery tag 1"),
        (delete_a_busy_queue, 406, "not empty"),
        (lambda channel: consume(channel, "single", exclusive=True), 403, "in exclusive use"),
        (lambda channel: channel.queue_declare("q", exclusive=True), 405, "cannot obtain exclusive access"),
        (lambda channel: declare(channel, q={"x-max-length": 8}), 406, "received '8' but current is '9'"),
        (lambda channel: declare(channel, q=TO_DEAD), 406, "inequivalent arg 'x-dead-letter-exchange'"),
        (lambda channel: channel.queue_bind("missing", "missing"), 404, "no exchange"),
    ],
)
def test_errors(channel, mistake, code, text):
    declare(channel, q={"x-max-length": 9}, single={"x-single-active-consumer": True})
    publish(channel, "q", 2)
    with pytest.raises(ChannelClosedByBroker, match=text) as error:
        mistake(channel)
    assert error.value.reply_code == code
