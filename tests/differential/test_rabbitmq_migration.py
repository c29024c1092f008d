"""A move from RabbitMQ 4: the commands of docs/recipes/shovel.md, and the statistics that monitoring reads from both brokers."""

import contextlib
from types import SimpleNamespace

import pika
import pytest

from tests.amqp.support import QUORUM, consume, count, manage, receive_until
from tests.harness import wait_until
from tests.harness.broker import Broker, open_channel
from tests.harness.examples import code_blocks
from tests.harness.programs import run_program

pytestmark = pytest.mark.long

QUEUES = {"orders": {"x-message-ttl": 3_600_000}, "invoices": QUORUM}
# More than the 1,000 that a shovel prefetches.
MESSAGE_COUNT = 1200
SHOP = "shop:shop-secret"


@pytest.fixture(scope="module")
def rabbitmq(rabbitmq):
    """RabbitMQ, with the attributes by which the helpers reach a server of Larder."""
    ports = {"amqp-http": rabbitmq.http_port}
    return SimpleNamespace(host="127.0.0.1", amqp_port=rabbitmq.port, ports=ports, env=rabbitmq.environment)


def message(number):
    """The properties and the body of a message. Some have a `user_id`, and some need several frames."""
    properties = pika.BasicProperties(
        content_type="text/plain",
        content_encoding="utf-8",
        headers={"number": number, "nested": {"list": [1, "two", True]}},
        delivery_mode=2,
        priority=1,
        correlation_id=f"c{number}",
        reply_to="replies",
        expiration="1800000",
        message_id=f"m{number}",
        timestamp=1_700_000_000 + number,
        type="order",
        user_id="shop" if number % 7 == 3 else None,
        app_id="checkout",
    )
    return properties, b"%d " % number * (100_000 if number % 500 == 0 else 1)


def check_messages(server, queue):
    """Compares the messages of a queue with those that were published, and returns them to it."""
    with open_channel(server, "shop", SHOP) as channel:
        wait_until(lambda: count(channel, queue) == MESSAGE_COUNT, f"{queue} has all messages", timeout=120)
        channel.basic_qos(prefetch_count=MESSAGE_COUNT)
        received = []
        channel.basic_consume(queue, lambda _channel, *delivery: received.append(delivery))
        receive_until(channel, lambda: len(received) == MESSAGE_COUNT)
    for number, (method, properties, body) in enumerate(received):
        # A quorum queue adds it to a message that this function has returned.
        properties.headers.pop("x-delivery-count", None)
        expected, expected_body = message(number)
        assert (vars(properties), body) == (vars(expected), expected_body)
        assert (method.exchange, method.routing_key, method.redelivered) == ("", queue, False)


def test_shovels_move_messages_to_larder_and_back(rabbitmq, start_server):
    larder = start_server(kind=Broker, ports=["amqp-http"], password="secret")
    prepare, start, watch, delete, back, delete_user = code_blocks("docs/recipes/shovel.md", "sh")

    def shell(script):
        script = script.replace("larder:15672", f"{larder.host}:{larder.ports['amqp-http']}")
        script = script.replace("larder:5672", f"{larder.host}:{larder.amqp_port}")
        return run_program("sh", "-ec", script, env=rabbitmq.env).stdout

    for path, body in (
        ("vhosts/shop", {}),
        ("users/shop", {"password": "shop-secret", "tags": ""}),
        ("permissions/shop/shop", dict.fromkeys(("configure", "write", "read"), ".*")),
    ):
        assert manage(rabbitmq, "PUT", path, body).status == 201
    with open_channel(rabbitmq, "shop", SHOP) as channel:
        channel.exchange_declare("events", "fanout", durable=True)
        for queue, arguments in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, "events")
        unconfirmed = channel.connection.channel()
        for properties, body in map(message, range(MESSAGE_COUNT)):
            unconfirmed.basic_publish("events", "created", body, properties)
        wait_until(
            lambda: all(count(channel, queue) == MESSAGE_COUNT for queue in QUEUES), "all are stored", timeout=120
        )
    definitions = manage(rabbitmq, "GET", "definitions").json()
    assert manage(larder, "POST", "definitions", definitions, "default:secret").status < 300

    shell(prepare)
    shell(start)
    wait_until(
        lambda: sorted(shell(watch).split()) == ["0", "0", "invoices", "orders"], "RabbitMQ is empty", timeout=120
    )
    shell(delete)
    for queue in QUEUES:
        check_messages(larder, queue)

    shell(back)
    for queue in QUEUES:
        check_messages(rabbitmq, queue)
        path = f"queues/shop/{queue}"
        wait_until(
            lambda path=path: manage(larder, "GET", path, None, "default:secret").json()["messages"] == 0, "it is empty"
        )
    shell(delete_user)
    assert manage(larder, "GET", "users/shovel", None, "default:secret").status == 404


@contextlib.contextmanager
def traffic(server):
    """Uses the queue `q` in every way, and holds two of its messages unacknowledged."""
    with open_channel(server) as channel:
        channel.exchange_declare("x", "direct")
        for queue in ("q", "copy"):
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "x", "key")

        def publish(number):
            channel.basic_publish(
                "x", "key", b"x" * 3**number, pika.BasicProperties(delivery_mode=2, timestamp=100 + number)
            )

        channel.basic_publish("x", "unroutable", b"")
        publish(0)
        received = consume(channel, "q", auto_ack=True, consumer_tag="first")
        receive_until(channel, lambda: received)
        channel.basic_cancel("first")
        for number in range(1, 10):
            publish(number)
        for _ in range(2):
            channel.basic_get("q", auto_ack=True)
        for _ in range(3):
            channel.basic_nack(channel.basic_get("q")[0].delivery_tag)
        channel.basic_qos(prefetch_count=2)
        received = consume(channel, "q")
        receive_until(channel, lambda: len(received) == 2)
        yield


def figures(server):
    queue, exchange = (manage(server, "GET", path).json() for path in ("queues/%2F/q", "exchanges/%2F/x"))
    fields = ["messages", "messages_persistent", "head_message_timestamp"]
    fields += [f"message_bytes{suffix}" for suffix in ("", "_ready", "_unacknowledged", "_persistent")]
    totals = ("publish", "deliver_get", "deliver", "deliver_no_ack", "get", "get_no_ack", "redeliver")
    return (
        {name: queue.get(name) for name in fields}
        | {name: queue.get("message_stats", {}).get(name) for name in totals}
        | {name: exchange.get("message_stats", {}).get(name) for name in ("publish_in", "publish_out")}
    )


def test_queues_and_exchanges_have_the_statistics_of_rabbitmq(rabbitmq, start_server):
    larder = start_server(kind=Broker, ports=["amqp-http"])
    with traffic(larder), traffic(rabbitmq):
        ours = figures(larder)
        assert all(ours.values()), ours
        # RabbitMQ collects its statistics at intervals.
        with contextlib.suppress(AssertionError):
            wait_until(lambda: figures(rabbitmq) == ours, "the statistics are equal")
        assert figures(rabbitmq) == ours
