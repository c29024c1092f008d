"""Consumers can drain queues while the server is at its memory limit."""

import pika

from tests.harness import wait_until
from tests.harness.broker import Broker
from tests.harness.resp import Refused


def test_rejected_and_expired_messages_are_dead_lettered(start_server):
    broker = start_server("--maxmemory-policy noeviction", kind=Broker)
    with broker.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("dead", durable=True)
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        for queue in ("rejected", "expired"):
            channel.queue_declare(queue, durable=True, arguments=arguments)
        channel.basic_publish("", "rejected", b"one")
        channel.basic_publish("", "expired", b"two", pika.BasicProperties(expiration="1000"))
        assert broker.call("CONFIG", "SET", "maxmemory", 1) == b"OK"
        wait_until(lambda: isinstance(broker.call("SET", "filler", "x"), Refused))
        delivery, _, _ = channel.basic_get("rejected")
        channel.basic_reject(delivery.delivery_tag, requeue=False)
        wait_until(lambda: broker.call("QLEN", "dead") == 2, "both messages are dead-lettered")
    assert [broker.call("QLEN", queue) for queue in ("rejected", "expired")] == [0, 0]
