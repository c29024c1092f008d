"""A server with an AMQP port, and pika clients for it."""

import base64
import contextlib
from collections.abc import Iterator
from typing import Any

import pika
from pika.exceptions import AMQPError

from tests.harness.server import Server


def basic(login: str) -> str:
    """Returns the header Authorization for "user:password"."""
    return "Basic " + base64.b64encode(login.encode()).decode()


@contextlib.contextmanager
def open_channel(server: Server, vhost: str = "/", login: str = "guest:guest") -> Iterator[Any]:
    """Opens a channel with publisher confirms in a virtual host. The server may close its connection."""
    user, password = login.split(":")
    credentials = pika.PlainCredentials(user, password)
    connection = pika.BlockingConnection(pika.ConnectionParameters(server.host, server.amqp_port, vhost, credentials))
    try:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel
    finally:
        with contextlib.suppress(AMQPError):
            connection.close()


class Broker(Server):
    """Use `start_server(kind=Broker)`."""

    def __init__(self, *flags: object, **options: Any) -> None:
        super().__init__(*flags, amqp=True, **options)

    def connect_amqp(self, login: str = "guest:guest") -> Any:
        """Opens a blocking pika connection. `login` is "user:password"."""
        return pika.BlockingConnection(pika.URLParameters(f"amqp://{login}@{self.host}:{self.amqp_port}/%2f"))

    @contextlib.contextmanager
    def channel(self, login: str = "guest:guest") -> Iterator[Any]:
        """Opens a channel on a new connection."""
        with self.connect_amqp(login) as connection:
            yield connection.channel()

    def length(self, queue: str) -> int:
        """Returns the number of ready messages in a queue."""
        count = self.call("QLEN", queue)
        assert isinstance(count, int), count
        return count
