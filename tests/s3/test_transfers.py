"""Objects in files: uploads that are hashed together, and downloads that reuse their buffers."""

import contextlib
import hashlib
import http.client
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.s3_requests import presign
from tests.harness.s3_server import S3Server

BUFFER_BYTES = 256 << 10  # An upload is hashed and written in buffers of this size.


@pytest.fixture(scope="module")
def server():
    with S3Server(password="password") as server:
        server.start()
        server.client().create_bucket(Bucket="box")
        yield server


def connect(server):
    return contextlib.closing(http.client.HTTPConnection(server.host, server.s3_port, timeout=60))


def get(server, connection, key, headers=None):
    """Returns the response, whose body is not read yet."""
    connection.request("GET", "/" + presign(server, "GET", f"/box/{key}").split("/", 3)[3], headers=headers or {})
    return connection.getresponse()


@pytest.mark.long
def test_concurrent_uploads_have_their_own_checksums(server):
    s3 = server.client(config={"max_pool_connections": 20})

    def upload(number):
        body = random.Random(number).randbytes((4 + number % 5) * BUFFER_BYTES + number * 7)
        # The server compares the SHA-256 that boto3 sends with its own.
        stored = s3.put_object(Bucket="box", Key=f"many/{number}", Body=body, ChecksumAlgorithm="SHA256")
        assert stored["ETag"] == f'"{hashlib.md5(body).hexdigest()}"'
        assert s3.get_object(Bucket="box", Key=f"many/{number}")["Body"].read() == body

    with ThreadPoolExecutor(20) as pool:
        list(pool.map(upload, range(20)))


@pytest.mark.long
def test_a_client_that_stops_reading_delays_no_other_download(server):
    body = random.Random(0).randbytes(24 << 20)  # More than the buffers of a socket hold.
    server.client().put_object(Bucket="box", Key="large", Body=body)
    with connect(server) as slow, connect(server) as fast:
        waiting = get(server, slow, "large")
        for first, last in ((0, len(body) - 1), (1, 300_000), (131_071, 131_072), (70_000, len(body) - 2)):
            assert get(server, fast, "large", {"Range": f"bytes={first}-{last}"}).read() == body[first : last + 1]
        assert waiting.read() == body


def test_damage_ends_a_download_before_the_damaged_bytes(start_server):
    server = start_server(kind=S3Server)
    body, damaged_at = random.Random(0).randbytes(1 << 20), 700_000
    server.client().create_bucket(Bucket="box")
    server.client().put_object(Bucket="box", Key="a", Body=body)
    server.stop()
    [path] = (path for path in (server.dir / "blobs").glob("*/*") if path.stat().st_size > len(body))
    with path.open("r+b") as file:
        file.seek(damaged_at)
        file.write(bytes([body[damaged_at] ^ 1]))
    server.start()
    with connect(server) as connection, pytest.raises(http.client.IncompleteRead) as ended:
        get(server, connection, "a").read()
    assert body[:damaged_at].startswith(ended.value.partial)
