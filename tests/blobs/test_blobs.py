"""Blobs over HTTP: streaming, resumed uploads, transactions, a full disk and crashes.

Power failures are tested in `crates/node/tests/node/blobs.rs`.
"""

import contextlib
import hashlib
import http.client
import pathlib
import random
import time
from collections.abc import Iterator

import pytest

from tests.harness import Background, Http, Refused, Server, wait_until

LARGE_BYTES = 512 << 20
MEMORY_BYTES_MAX = 64 << 20
PART_BYTES = 1 << 20
INLINE_BYTES_MAX = 48 << 10  # Smaller blobs have no file.
UPLOADERS = 4
ROUNDS = 8
ACKNOWLEDGED_MIN = 2  # For each uploader in each round.


def create_bucket(server: Server) -> Http:
    """Creates the bucket `box` and returns an HTTP client."""
    api = server.http()
    assert api.request("PUT", "/v1/blobs/box").status == 204
    return api


def peak_bytes(server: Server) -> int:
    """Returns the peak resident memory of the server."""
    status = pathlib.Path(f"/proc/{server.pid}/status").read_text()
    return int(status.split("VmHWM:")[1].split()[0]) * 1024


def large_parts(digest: "hashlib._Hash") -> Iterator[bytes]:
    """A large body, part by part."""
    rng = random.Random(1)
    part = rng.randbytes(PART_BYTES)
    for number in range(LARGE_BYTES // PART_BYTES):
        changed = number.to_bytes(8, "little") + part[8:]
        digest.update(changed)
        yield changed


@pytest.mark.long
@pytest.mark.serial
def test_large_blob_is_streamed(server: Server):
    """Memory use does not depend on the size, with Content-Length or with chunked encoding."""
    api = create_bucket(server)
    api.request("PUT", "/v1/blobs/box/warm", b"x" * PART_BYTES)
    before = peak_bytes(server)
    for headers in ({"Content-Length": str(LARGE_BYTES)}, {"Transfer-Encoding": "chunked"}):
        sent, got = hashlib.sha256(), hashlib.sha256()
        is_chunked = "Transfer-Encoding" in headers
        api.connection.request("PUT", "/v1/blobs/box/large", large_parts(sent), headers, encode_chunked=is_chunked)
        response = api.connection.getresponse()
        assert (response.status, response.read()) == (204, b"")
        api.connection.request("GET", "/v1/blobs/box/large")
        response = api.connection.getresponse()
        assert response.headers["content-length"] == str(LARGE_BYTES)
        while part := response.read(PART_BYTES):
            got.update(part)
        assert got.hexdigest() == sent.hexdigest()
    more = peak_bytes(server) - before
    assert more < MEMORY_BYTES_MAX, f"{more >> 20} MiB more memory"
    wait_until(lambda: len(server.blob_files()) == 2, "the replaced file is removed")


def test_ranges_conditions_metadata_and_listing(server: Server):
    api = create_bucket(server)
    for size in (10, 200_000):
        body = random.Random(size).randbytes(size)
        path = f"/v1/blobs/box/dir/{size}"
        put = api.request("PUT", path, body, content_type="text/x-a", larder_meta_Owner="ann", if_none_match="*")
        assert put.status == 204
        tag = put.headers["etag"]
        assert api.request("PUT", path, b"other", if_none_match="*").status == 412
        assert api.request("PUT", path, b"y" * size, if_match='"other"').status == 412
        got = api.request("GET", path)
        assert (got.status, got.body) == (200, body)
        names = ("etag", "content-type", "larder-meta-owner", "accept-ranges")
        assert [got.headers[name] for name in names] == [tag, "text/x-a", "ann", "bytes"]
        head = api.request("HEAD", path)
        assert (head.status, head.body, head.headers["content-length"]) == (200, b"", str(size))
        for header, part in (("bytes=2-5", body[2:6]), ("bytes=-3", body[-3:]), (f"bytes={size - 1}-", body[-1:])):
            got = api.request("GET", path, range=header)
            assert (got.status, got.body) == (206, part)
        if size > 100_000:
            assert api.request("GET", path, range="bytes=65000-131100").body == body[65000:131101]
        assert api.request("GET", path, range=f"bytes={size}-").status == 416
        assert api.request("GET", path, if_none_match=tag).status == 304
        assert api.request("PUT", "/v1/blobs/box/copy", larder_copy_from=f"box/dir/{size}").status == 204
        copy = api.request("GET", "/v1/blobs/box/copy")
        assert (copy.body == body, copy.headers["larder-meta-owner"]) == (True, "ann")
        assert api.request("DELETE", "/v1/blobs/box/copy").status == 204
    page = api.request("GET", "/v1/blobs/box?delimiter=/").json()
    assert (page["blobs"], page["prefixes"], page["next"]) == ([], ["dir/"], None)
    page = api.request("GET", "/v1/blobs/box?prefix=dir/&count=1").json()
    assert ([blob["name"] for blob in page["blobs"]], page["next"]) == (["dir/10"], "dir/10")
    page = api.request("GET", "/v1/blobs/box?prefix=dir/&after=dir/10").json()
    assert ([blob["size"] for blob in page["blobs"]], page["next"]) == ([200_000], None)
    assert api.request("DELETE", "/v1/blobs/box").status == 409
    for size in (10, 200_000):
        assert api.request("DELETE", f"/v1/blobs/box/dir/{size}").status == 204
        assert api.request("GET", f"/v1/blobs/box/dir/{size}").status == 404
    assert api.request("DELETE", "/v1/blobs/box").status == 204
    assert api.request("PUT", "/v1/blobs/box/a", b"x" * 100_000).status == 404
    wait_until(lambda: not server.blob_files(), "files of removed blobs are deleted")


def send_a_part(server: Server, path: str, body: bytes, bytes_sent: int):
    """Sends the beginning of a body, and breaks the connection."""
    connection = http.client.HTTPConnection("127.0.0.1", server.http_port)
    connection.putrequest("PUT", path)
    connection.putheader("Content-Length", str(len(body)))
    connection.endheaders()
    connection.send(body[:bytes_sent])
    connection.close()


def test_upload_resumes_after_a_broken_connection(server: Server):
    """Received bytes are kept if the upload has an ID, and deleted otherwise."""
    api, body = create_bucket(server), random.Random(3).randbytes(3 << 20)
    send_a_part(server, "/v1/blobs/box/film", body, 1 << 20)
    wait_until(lambda: not server.blob_files(), "the partial upload is deleted")
    assert api.request("GET", "/v1/blobs/box/film").status == 404
    upload = api.request("POST", "/v1/blobs/box/film").json()["upload"]
    path = f"/v1/blobs/box/film?upload={upload}"
    for wrong in "/v1/blobs/box/film", path:
        assert api.request("POST", wrong, b"bytes that belong into a PUT").status == 400
    assert api.request("HEAD", path).headers["upload-offset"] == "0"
    send_a_part(server, path, body, 1 << 20)
    arrived = lambda: int(api.request("HEAD", path).headers["upload-offset"])
    wait_until(lambda: arrived() > 0, "the received bytes are kept")
    offset = arrived()
    assert api.request("PUT", f"{path}&offset=1", b"x").headers["upload-offset"] == str(offset)
    assert api.request("PUT", f"{path}&offset={offset}", body[offset:]).status == 204
    assert api.request("POST", path, content_type="video/mp4").status == 204
    got = api.request("GET", "/v1/blobs/box/film")
    assert (got.headers["content-type"], got.body == body) == ("video/mp4", True)
    assert (
        api.request("GET", "/v1/blobs/box/film", range=f"bytes={offset - 5}-{offset + 5}").body
        == body[offset - 5 : offset + 6]
    )
    assert api.request("POST", path).status == 404


@pytest.mark.crash
def test_transaction_stores_a_key_a_job_and_a_blob(server: Server):
    """After EXEC and a kill all three exist. After DISCARD none does."""
    api, client = create_bucket(server), server.connect()
    body = b"photo" * 50_000
    for name, end in (("cat", "EXEC"), ("dog", "DISCARD")):
        upload = api.request("POST", f"/v1/blobs/box/{name}").json()["upload"]
        assert api.request("PUT", f"/v1/blobs/box/{name}?upload={upload}", body).status == 204
        client.call("MULTI")
        client.call("BLOB", "COMMIT", "box", name, upload)
        client.call("HSET", f"photo:{name}", "blob", name)
        client.call("ADDJOB", "thumbnails", name, "0")
        assert not isinstance(client.call(end), Refused), end
    server.restart(kill=True)
    api, client = server.http(), server.connect()
    assert api.request("GET", "/v1/blobs/box/cat").body == body
    assert api.request("GET", "/v1/blobs/box/dog").status == 404
    assert [client.call("HGET", f"photo:{name}", "blob") for name in ("cat", "dog")] == [b"cat", None]
    assert client.call("QLEN", "thumbnails") == 1
    # The upload of the discarded transaction still exists.
    assert api.request("DELETE", f"/v1/blobs/box/dog?upload={upload}").status == 204
    wait_until(lambda: len(server.blob_files()) == 1, "the aborted upload is deleted")


def test_full_disk_refuses_only_uploads(server: Server):
    """Uploads get status 507, and work again when there is space."""
    api, client, body = create_bucket(server), server.connect(), b"x" * 300_000
    assert api.request("PUT", "/v1/blobs/box/old", body).status == 204
    assert client.call("CONFIG", "SET", "blob-free-min", str(1 << 60)) == b"OK"
    assert api.request("PUT", "/v1/blobs/box/new", body).status == 507
    api.close()
    assert api.request("GET", "/v1/blobs/box/old").body == body
    assert client.call("SET", "key", "value") == b"OK"
    assert api.request("DELETE", "/v1/blobs/box/old").status == 204
    assert client.call("CONFIG", "SET", "blob-free-min", "0") == b"OK"
    assert api.request("PUT", "/v1/blobs/box/new", body).status == 204


def upload_until_killed(server: Server, name: str, known: dict, acknowledged: list, seed: float):
    """Replaces a blob repeatedly. `known` holds the last acknowledged body and the body being sent."""
    rng = random.Random(seed)
    with contextlib.suppress(OSError, http.client.HTTPException):
        api = server.http()
        while True:
            body = rng.randbytes(rng.choice([100, INLINE_BYTES_MAX + 1, 300_000, 3_000_000]))
            known[name][1] = body
            assert api.request("PUT", f"/v1/blobs/box/{name}", body).status == 204
            known[name][0] = body
            acknowledged.append(name)


def kill_during_uploads(server: Server, known: dict, rng: random.Random):
    """Kills the server once every uploader has had at least `ACKNOWLEDGED_MIN` uploads acknowledged."""
    acknowledged = []
    uploaders = [Background(upload_until_killed, server, name, known, acknowledged, rng.random()) for name in known]

    def has_enough() -> bool:
        assert not any(uploader.done() for uploader in uploaders), "an uploader lost its connection before the kill"
        return all(acknowledged.count(name) >= ACKNOWLEDGED_MIN for name in known)

    wait_until(has_enough, "uploads are acknowledged")
    time.sleep(rng.uniform(0, 0.3))  # Varies the point of the kill.
    server.kill()
    for uploader in uploaders:
        uploader.result()


@pytest.mark.long
@pytest.mark.crash
def test_acknowledged_uploads_survive_a_kill(server: Server):
    """An unacknowledged blob is complete or absent, and no file is left over."""
    rng, known = random.Random(1), {f"blob-{number}": [None, None] for number in range(UPLOADERS)}
    create_bucket(server)
    for _ in range(ROUNDS):
        kill_during_uploads(server, known, rng)
        server.start()
        api, file_count = server.http(), 0
        for name, (acknowledged, sent) in known.items():
            found = api.request("GET", f"/v1/blobs/box/{name}")
            found = found.body if found.status == 200 else None
            assert found in (acknowledged, sent), f"{name} is neither the acknowledged body nor the one being sent"
            file_count += found is not None and len(found) > INLINE_BYTES_MAX
            known[name] = [found, found]
        assert len(server.blob_files()) == file_count
