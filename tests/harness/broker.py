"""A server with an AMQP port, and pika clients for it."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pika

from tests.harness.server import Server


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
