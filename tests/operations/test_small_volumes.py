"""A server with default settings on a small volume."""

import contextlib
import os

import pytest

from tests.harness import Refused, Server, StartServer, wait_until
from tests.harness.disk import Disk
from tests.harness.files import sizes

needs_disk = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="loop devices need root")


def upload(server: Server, name: str, size: int) -> int:
    with contextlib.closing(server.http()) as client:
        client.request("PUT", "/v1/blobs/box")
        return client.request("PUT", f"/v1/blobs/box/{name}", os.urandom(size)).status


def segment_sizes(server: Server) -> list[int]:
    return list(sizes(server.dir, "journal/*.seg").values())


def test_segments_begin_small_and_grow(server: Server):
    assert set(segment_sizes(server)) == {1 << 20}
    with server.connect() as client:
        assert set(client.pipeline([("SET", number, os.urandom(100_000)) for number in range(100)])) == {b"OK"}
    wait_until(lambda: 8 << 20 <= max(segment_sizes(server)), "the next segment is allocated")
    assert max(segment_sizes(server)) <= 16 << 20


@pytest.mark.long
@needs_disk
@pytest.mark.netns
def test_a_volume_of_100_mb_can_be_filled_and_emptied(start_server: StartServer):
    server = start_server(http=True, start=False)
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", 100_000_000)):
        server.start()
        assert upload(server, "small", 100_000) < 300
        assert server.call("CONFIG", "GET", "blob-free-min") == [b"blob-free-min", b"1073741824"]
        assert server.call("CONFIG", "SET", "blob-free-min", "200mb") == b"OK"
        assert upload(server, "refused", 100_000) == 507, "a configured value is not scaled"
        value = os.urandom(200_000)
        with server.connect() as client:
            count = next(number for number in range(1000) if isinstance(client.call("SET", number, value), Refused))
            assert 60_000_000 < count * len(value)
            assert client.call("FLUSHALL") == b"OK"
        server.kill()
