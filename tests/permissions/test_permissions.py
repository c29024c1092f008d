"""Every operation of every protocol, as an anonymous, a read-only, an other-prefix and an admin user."""

import importlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.harness import Server
from tests.permissions import driver
from tests.permissions.driver import Protocol, Row, World

TABLES = sorted(Path(__file__).parent.glob("table_*.py"))
PROTOCOLS = [one for path in TABLES for one in importlib.import_module(f"tests.permissions.{path.stem}").PROTOCOLS]
ROWS = [pytest.param(one, row, id=f"{one.name}-{row.operation}") for one in PROTOCOLS for row in one.rows]


@pytest.fixture(scope="module")
def world_of() -> Iterator[Callable[[Protocol], World]]:
    """A function that returns the server of a protocol. One server runs at a time."""
    running: dict[str, World] = {}

    def stop() -> None:
        while running:
            _, world = running.popitem()
            world.admin.close()
            world.server.close()

    def get(protocol: Protocol) -> World:
        if protocol.name not in running:
            stop()
            running[protocol.name] = World(driver.start(protocol))
        return running[protocol.name]

    yield get
    stop()


@pytest.mark.parametrize("protocol", PROTOCOLS, ids=lambda protocol: protocol.name)
def test_every_operation_has_a_row(world_of, protocol: Protocol):
    assert {row.operation for row in protocol.rows} == protocol.operations(world_of(protocol))


@pytest.mark.parametrize(("protocol", "row"), ROWS)
def test_operation(world_of, protocol: Protocol, row: Row):
    problems = driver.check(world_of(protocol), protocol, row)
    assert not problems, "\n".join([str(row.request), *problems])


def test_every_port_has_a_table(server: Server):
    settings = server.call("CONFIG", "GET", "*-port", "*-ports")[::2]
    ports = {name.decode().rpartition("-")[0] for name in settings if b"tls" not in name and b"announce" not in name}
    tested = {port for protocol in PROTOCOLS for port in (protocol.name, *protocol.ports)}
    # Nodes log in to each other with the cluster's secret, not as users.
    assert ports - tested == {"cluster"}
