"""`io-threads` sets the number of worker threads."""

import pytest

from tests.harness import wait_until
from tests.harness.files import of_threads


def worker_count(server):
    """Also counts the threads for blocking work, which end when they are idle."""
    return sum(name.startswith("tokio") for name in of_threads(server.pid, "comm"))


@pytest.mark.parametrize("count", [1, 13])
def test_the_server_has_as_many_workers_as_configured(start_server, count):
    server = start_server("--io-threads", count)
    wait_until(lambda: worker_count(server) == count, f"the server has {count} workers")
    assert f"worker threads started count={count}" in server.log()
    assert server.call("CONFIG", "GET", "io-threads") == [b"io-threads", b"%d" % count]
    assert "immutable" in str(server.call("CONFIG", "SET", "io-threads", 2))


@pytest.mark.parametrize("value", ["auto", "257"])
def test_values_that_earlier_releases_ignored_are_accepted(start_server, tmp_path, value):
    (tmp_path / "redis.conf").write_text(f"io-threads {value}\n")
    server = start_server("--config", tmp_path / "redis.conf")
    assert "`io-threads` is ignored" in server.log()
    assert server.call("CONFIG", "SET", "io-threads", 1) == b"OK"
    assert server.call("CONFIG", "GET", "io-threads") == [b"io-threads", b"0"]
