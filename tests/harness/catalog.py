"""Changes and checks of users and cluster settings."""

import contextlib

from tests.harness.resp import Connection
from tests.harness.server import Server
from tests.harness.waiting import wait_until


def accepts(server: Server, user: str, password: str) -> bool:
    """Returns whether the server accepts this login."""
    with contextlib.closing(Connection(server.port, server.host)) as connection:
        reply = connection.call("AUTH", user, password)
    assert reply == b"OK" or "WRONGPASS" in str(reply), reply
    return bool(reply == b"OK")


def change(node: Server, *command: object) -> None:
    """Runs a command, and repeats it if an election has interrupted it."""
    wait_until(lambda: not isinstance(node.call(*command), Exception), f"{command} succeeds", ignore=OSError)
