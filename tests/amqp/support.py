"""Helpers for tests that use pika channels."""

import contextlib
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.harness import Http, Server, wait_until
from tests.harness.broker import basic
from tests.harness.http import Reply

DLX, DLK = "x-dead-letter-exchange", "x-dead-letter-routing-key"
QUORUM = {"x-queue-type": "quorum"}


class Delivery(NamedTuple):
    consumer: str
    tag: int
    headers: dict[str, Any] | None
    body: bytes


def consume(channel: Any, queue: str, into: list[Delivery] | None = None, **options: Any) -> list[Delivery]:
    """Starts a consumer. Returns the list to which its deliveries are added."""
    deliveries = [] if into is None else into

    def on_message(_channel: Any, method: Any, properties: Any, body: bytes) -> None:
        deliveries.append(Delivery(method.consumer_tag, method.delivery_tag, properties.headers, body))

    channel.basic_consume(queue, on_message, **options)
    return deliveries


def receive_until(channel: Any, condition: Callable[[], object]) -> None:
    """Handles deliveries until the condition holds."""
    wait_until(lambda: channel.connection.process_data_events(0) or condition(), "the expected deliveries arrive")


def count(channel: Any, queue: str) -> int:
    """Returns the number of ready messages."""
    return int(channel.queue_declare(queue, passive=True).method.message_count)


def get(channel: Any, queue: str, *, auto_ack: bool = False) -> tuple[Any, Any, bytes]:
    """Waits for a message. Returns its method, properties and body."""
    return wait_until(lambda: (got := channel.basic_get(queue, auto_ack))[0] and got, f"{queue} has a message")


def drain(channel: Any, queue: str) -> list[bytes]:
    """Removes all ready messages, and returns their bodies."""
    return list(iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None))


def publish(channel: Any, queue: str, total: int) -> list[bytes]:
    """Publishes messages whose bodies count from 0. Returns the bodies."""
    bodies = [b"%d" % number for number in range(total)]
    for body in bodies:
        channel.basic_publish("", queue, body)
    return bodies


def manage(server: Server, method: str, path: str, body: Any = None, login: str = "guest:guest") -> Reply:
    """Sends one request to the management API, on a connection of its own."""
    with contextlib.closing(Http(server.ports["amqp-http"], host=server.host)) as http:
        return http.request(method, f"/api/{path}", body, authorization=basic(login))
