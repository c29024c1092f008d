"""Fixtures for all tests."""

import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

pytest.register_assert_rewrite("tests.harness")

from tests.harness import ROOT, Cluster, Server, StartCluster, StartServer, failures, free_port, skips
from tests.harness.network import in_namespace, namespace_prefix
from tests.harness.rabbitmq import LOW_CPU, RECENT, RabbitMq
from tests.harness.seed import SEED
from tests.harness.server import DENY_WRITES

# Their files take longest. They come first, so that no worker of a parallel run is left alone with one at the end.
LONGEST_FOLDERS = ("crash", "shards", "cluster", "operations")

# An AWS client without credentials must fail instead of asking the instance metadata service.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--deny-writes",
        action="store_true",
        help="start all servers with writes denied by ACL; every test with the marker `crash` must then fail",
    )
    parser.addoption(
        "--failures-dir",
        metavar="DIR",
        help="append the failed tests to DIR/failed.tsv, and keep the logs of their servers in DIR",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(skips)
    config.pluginmanager.register(failures)
    if config.getoption("--deny-writes"):
        os.environ[DENY_WRITES] = "1"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    ranks = {folder: rank for rank, folder in enumerate(LONGEST_FOLDERS)}
    items.sort(key=lambda item: ranks.get(item.path.parent.name, len(ranks)))


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Runs a test with the marker `netns` in a child process that has private namespaces.

    Such a test should start its servers itself, because its fixtures are set up in both processes.
    """
    if in_namespace() or pyfuncitem.get_closest_marker("netns") is None:
        return None
    if not namespace_prefix():
        pytest.skip("network namespaces are not available")
    command = [*namespace_prefix(), sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", pyfuncitem.nodeid]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as child:
        try:
            output = child.communicate()[0]
        finally:
            # After SIGINT, pytest still stops the servers of the test.
            child.send_signal(signal.SIGINT)
    if child.returncode != 0:
        pytest.fail(output, pytrace=False)
    if skipped := [line for line in output.splitlines() if line.startswith("SKIPPED")]:
        pytest.skip(skipped[0].partition(": ")[2])
    return True


@pytest.fixture(autouse=True)
def seeded(request: pytest.FixtureRequest) -> None:
    """Seeds the module `random`, so that a test draws the same numbers whichever tests have run before it."""
    random.seed(f"{SEED} {request.node.nodeid}")


@pytest.fixture
def start_server() -> Iterator[StartServer]:
    """A function that takes the arguments of `Server` and returns a running server.

    With `start=False` the server is only created. `kind` selects a subclass, such as `RedisServer`. All servers are
    removed after the test. If the test fails, its report shows the end of their logs.
    """
    servers: list[Server] = []

    def start_one(*flags: object, start: bool = True, kind: type[Server] = Server, **options: Any) -> Server:
        server = kind(*flags, **options)
        servers.append(server)
        if start:
            server.start()
        return server

    yield start_one
    for server in servers:
        # pytest shows this output only for a failed test.
        if server.log_path.exists():
            print(f"log of the server on port {server.port}:\n{server.log_tail()}")
        server.close()


@pytest.fixture
def server(start_server: StartServer) -> Server:
    """A running server with default settings and an HTTP port."""
    return start_server(http=True)


@pytest.fixture
def start_cluster(request: pytest.FixtureRequest) -> Iterator[StartCluster]:
    """A function that takes the arguments of `Cluster` and returns a running cluster, which is removed after the test.

    Its leader is stable, unless the test has the marker `elections`.
    """
    clusters: list[Cluster] = []
    defaults = {"elections": request.node.get_closest_marker("elections") is not None}

    def start_one(*flags: object, **options: Any) -> Cluster:
        clusters.append(Cluster(*flags, **defaults | options))
        return clusters[-1]

    yield start_one
    for cluster in clusters:
        cluster.print_logs()
        cluster.close()


@pytest.fixture
def cluster(start_cluster: StartCluster) -> Cluster:
    """A running cluster of three nodes, as `start_cluster` gives it."""
    return start_cluster()


@pytest.fixture(scope="module")
def rabbitmq() -> Iterator[RabbitMq]:
    """A running RabbitMQ 4 with the management API, for the tests of one file."""
    if not RECENT:
        pytest.skip("LARDER_TEST_RABBITMQ is not set")
    server = RabbitMq(erlang_flags=LOW_CPU, program=RECENT, http_port=free_port())
    yield server
    server.stop()
