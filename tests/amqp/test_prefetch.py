"""Prefetch limits, and how consumers share messages. The expected results are those of RabbitMQ 3.10.8."""

import collections

import kombu
import pytest

from tests.amqp.support import consume, count, publish, receive_until


def test_celery_can_raise_its_prefetch_limit(broker, channel):
    """Celery raises the limit for each task with a countdown, in the mode that kombu chooses for the server."""
    channel.queue_declare("q")
    publish(channel, "q", 5)
    with kombu.Connection(f"amqp://127.0.0.1:{broker.amqp_port}//") as connection:
        worker, got = connection.default_channel, []
        is_global = not connection.qos_semantics_matches_spec
        assert is_global
        worker.basic_qos(0, 1, is_global)
        worker.basic_consume("q", callback=got.append)
        for limit in (1, 2, 4):
            worker.basic_qos(0, limit, is_global)
            while len(got) < limit:
                connection.drain_events(timeout=60)
            assert count(channel, "q") == 5 - limit


def test_a_consumer_keeps_the_limit_with_which_it_started(channel):
    got = []
    for name, limit in (("a", 2), ("b", 5)):
        channel.queue_declare(name)
        publish(channel, name, 9)
        channel.basic_qos(prefetch_count=limit)
        consume(channel, name, got)
    receive_until(channel, lambda: len(got) == 7)
    assert (count(channel, "a"), count(channel, "b")) == (7, 4)


@pytest.mark.parametrize(("names", "step"), [("abc", 1), ("ab", 2)])
def test_queues_take_turns_at_a_channel_limit(broker, channel, names, step):
    """The worker acknowledges `step` messages at a time."""
    for name in names:
        channel.queue_declare(name)
        publish(channel, name, 40)
    with broker.channel() as worker:
        worker.basic_qos(prefetch_count=2, global_qos=True)
        got = []
        for name in names:
            consume(worker, name, got, consumer_tag=name)
        for acknowledged in range(0, 30, step):
            receive_until(worker, lambda: len(got) >= acknowledged + 2)  # noqa: B023
            assert len(got) == acknowledged + 2
            worker.basic_ack(got[acknowledged + step - 1].tag, multiple=True)
        shares = collections.Counter(one.consumer for one in got)
        assert all(shares[name] >= 8 for name in names), shares


def test_idle_consumers_do_not_exceed_a_channel_limit(broker, channel):
    """The other messages stay ready, and are not marked as redelivered."""
    names = [f"q{number}" for number in range(20)]
    with broker.channel() as worker:
        worker.basic_qos(prefetch_count=3, global_qos=True)
        got = []
        for name in names:
            channel.queue_declare(name)
            channel.queue_bind(name, "amq.fanout")
            consume(worker, name, got, consumer_tag=name)
        channel.basic_publish("amq.fanout", "", b"")
        receive_until(worker, lambda: len(got) == 3)
        assert sum(count(channel, name) for name in names) == 17
        other = next(name for name in names if count(channel, name))
        assert channel.basic_get(other, auto_ack=True)[0].redelivered is False
        worker.basic_qos(prefetch_count=0, global_qos=True)
        receive_until(worker, lambda: len(got) == 19)


def test_a_channel_at_its_limit_gives_way_to_a_lower_priority(broker, channel):
    with broker.channel() as high, broker.channel() as low:
        high.basic_qos(prefetch_count=1, global_qos=True)
        first = []
        for name in "ab":
            channel.queue_declare(name)
            consume(high, name, first, arguments={"x-priority": 5})
        second = consume(low, "b")
        publish(channel, "a", 1)
        receive_until(high, lambda: first)
        publish(channel, "b", 1)
        receive_until(low, lambda: second)


def test_consumers_of_one_queue_on_one_channel_get_equal_shares(broker, channel):
    channel.queue_declare("q")
    with broker.channel() as worker:
        got = []
        for tag in "abc":
            consume(worker, "q", got, consumer_tag=tag)
        for total in range(1, 10):
            publish(channel, "q", 1)
            receive_until(worker, lambda: len(got) == total)  # noqa: B023
        assert collections.Counter(one.consumer for one in got) == {"a": 3, "b": 3, "c": 3}
