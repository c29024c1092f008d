"""BLOB PUT with a body that needs a file, and the demands of BLOB COMMIT."""

import contextlib
import random

import pytest

from tests.harness import Refused, Server, wait_until
from tests.harness.files import sizes
from tests.harness.resp import encode
from tests.harness.shards import detach, stabilize

BODY = random.Random(1).randbytes(5_000_000)
INLINE_BYTES_MAX = 48 << 10
SMALLEST = b"x" * (INLINE_BYTES_MAX + 1)


@pytest.fixture
def client(server):
    with server.connect() as client:
        assert client.call("BLOB", "CREATE", "box") == b"OK"
        yield client


def execute(client, *commands):
    """Runs a transaction, and returns the reply to EXEC."""
    *queued, reply = client.pipeline([("MULTI",), *commands, ("EXEC",)])
    assert queued == [b"OK"] + [b"QUEUED"] * len(commands)
    return reply


def download(server: Server, name: str) -> bytes | None:
    with contextlib.closing(server.http()) as api:
        reply = api.request("GET", f"/v1/blobs/box/{name}")
    assert reply.status in (200, 404), reply
    return reply.body if reply.status == 200 else None


def wait_for_files(server: Server, count: int) -> None:
    wait_until(lambda: len(server.blob_files()) == count, f"{count} blob files are left")


@pytest.mark.crash
def test_a_row_a_job_and_large_blobs_survive_a_kill(server, client):
    other = BODY[::-1]
    replies = execute(
        client,
        ("HSET", "order:7", "invoice", "a"),
        ("BLOB", "PUT", "box", "a", BODY, "TYPE", "application/pdf"),
        ("BLOB", "PUT", "box", "b", SMALLEST),
        ("BLOB", "PUT", "box", "b", other),
        ("ADDJOB", "mail", "7", 0),
    )
    assert not any(isinstance(reply, Refused) for reply in replies), replies
    assert isinstance(client.call("BLOB", "PUT", "box", "alone", SMALLEST), bytes)
    server.restart(kill=True)
    assert [download(server, name) for name in ("a", "b", "alone")] == [BODY, other, SMALLEST]
    assert (server.call("HGET", "order:7", "invoice"), server.call("QLEN", "mail")) == (b"a", 1)
    assert b"application/pdf" in server.call("BLOB", "HEAD", "box", "a")
    wait_for_files(server, 3)
    with contextlib.closing(server.http()) as api:
        assert api.request("PUT", "/v1/blobs/box/a", BODY).headers["etag"] == f'"{replies[1].decode()}"'


def test_a_large_body_takes_no_room_in_the_journal(start_server):
    server = start_server("--segment-bytes 1mb")
    assert server.call("BLOB", "CREATE", "box") == b"OK"
    assert isinstance(server.call("BLOB", "PUT", "box", "a", BODY), bytes)
    assert 0 < sum(sizes(server.dir, "journal/*.seg").values()) < len(BODY)


def test_no_file_is_left_of_a_put_that_does_not_commit(server, client):
    put = ("BLOB", "PUT", "box", "lost", BODY[:200_000])
    assert isinstance(client.call("BLOB", "PUT", "box", "kept", SMALLEST), bytes)
    assert client.pipeline([("MULTI",), put, ("DISCARD",)])[-1] == b"OK"
    assert str(client.pipeline([("MULTI",), put, ("NOSUCH",), ("EXEC",)])[-1]).startswith("EXECABORT")
    assert client.call("WATCH", "key") == server.call("SET", "key", 1) == b"OK"
    assert execute(client, put) is None
    with server.connect() as lost:
        assert lost.pipeline([("MULTI",), put]) == [b"OK", b"QUEUED"]
    # These fail after their files were written.
    failing = [("BLOB", "PUT", "none", "lost", SMALLEST), (*put, "IFMATCH", "*"), (*put, "NOSUCH", 1)]
    assert [str(reply).split()[0] for reply in execute(client, *failing)] == ["NOBUCKET", "PRECONDITION", "ERR"]
    wait_for_files(server, 1)
    assert (download(server, "lost"), download(server, "kept")) == (None, SMALLEST)


def test_a_client_that_does_not_wait_for_exec_leaves_the_blob_with_its_row(server, client):
    commands = [("MULTI",), ("BLOB", "PUT", "box", "a", BODY), ("SET", "row", 1)]
    assert client.pipeline(commands)[-1] == b"QUEUED"
    client.send(encode("EXEC"))
    client.close()
    wait_until(lambda: server.info("clients")["connected_clients"] == "1", "the connection has ended")
    is_committed = server.call("EXISTS", "row") == 1
    assert download(server, "a") == (BODY if is_committed else None)
    wait_for_files(server, int(is_committed))


def test_a_full_disk_discards_the_transaction(server, client):
    commands = [("SET", "row", 1), ("BLOB", "PUT", "box", "a", SMALLEST)]
    assert client.call("CONFIG", "SET", "blob-free-min", 1 << 60) == b"OK"
    assert str(execute(client, *commands)).startswith("EXECABORT Transaction discarded because of: MISCONF")
    assert str(client.call(*commands[1])).startswith("MISCONF")
    assert (client.call("EXISTS", "row"), server.blob_files()) == (0, [])
    assert client.call("CONFIG", "SET", "blob-free-min", 0) == b"OK"
    assert execute(client, *commands)[0] == b"OK"
    assert download(server, "a") == SMALLEST


def test_a_script_stores_only_small_blobs_and_runs_in_a_transaction_with_a_large_one(server, client):
    script = ("EVAL", "return redis.call('BLOB', 'PUT', 'box', 'script', ARGV[1])", 0)
    assert "TOOLARGE in a script" in str(client.call(*script, SMALLEST))
    replies = execute(client, ("BLOB", "PUT", "box", "a", SMALLEST), (*script, SMALLEST[1:]))
    assert [type(reply) for reply in replies] == [bytes, bytes]
    assert (download(server, "a"), download(server, "script")) == (SMALLEST, SMALLEST[1:])


def test_a_restricted_user_stores_only_its_own_blobs(server, client):
    assert client.call("ACL", "SETUSER", "ann", "on", ">secret", "+@blob", "+@transaction", "~box/ann/*") == b"OK"
    with server.connect("ann", "secret") as ann:
        assert isinstance(execute(ann, ("BLOB", "PUT", "box", "ann/a", SMALLEST))[0], bytes)
        assert str(ann.call("BLOB", "PUT", "box", "bob/a", SMALLEST)).startswith("NOPERM")
        assert "NOPERM" in str(ann.pipeline([("MULTI",), ("BLOB", "PUT", "box", "bob/a", SMALLEST), ("EXEC",)]))
    wait_for_files(server, 1)


@pytest.mark.long
def test_every_member_takes_a_large_put_over_resp_and_http(start_cluster):
    cluster = start_cluster(size=2)
    detach(cluster, 1)
    stabilize(cluster)
    assert cluster.leader().call("BLOB", "CREATE", "box") == b"OK"
    text = BODY[:100_000].hex()
    for node in cluster.nodes:
        names = [f"{way}-{node.number}" for way in ("main", "detached", "http")]
        with node.connect() as client:
            assert execute(client, ("SET", names[0], 1), ("BLOB", "PUT", "box", names[0], text))[0] == b"OK"
        with node.connect() as client:
            assert client.call("SELECT", 1) == b"OK"
            assert isinstance(execute(client, ("BLOB", "PUT", "box", names[1], text))[0], bytes)
        with contextlib.closing(node.http()) as api:
            commands = [["BLOB", "PUT", "box", name, text] for name in (names[2], "")]
            stored, refused = api.request("POST", "/v1/multi-exec", commands).json()
            assert ("result" in stored, "error" in refused) == (True, True), (stored, refused)
        assert [download(node, name) for name in names] == [text.encode()] * 3
    for node in cluster.nodes:
        wait_for_files(node, 6)


def crc64_nvme(data: bytes) -> str:
    crc = 2**64 - 1
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x9A6C9329AC4BC9B5 if crc & 1 else 0)
    return f"{crc ^ 2**64 - 1:016x}"


def test_a_commit_demands_a_size_and_a_checksum(server, client):
    assert crc64_nvme(b"123456789") == "ae8b14860a799888"
    body = BODY[:5_000]
    checksum = crc64_nvme(body)
    with contextlib.closing(server.http()) as api:
        upload = api.request("POST", "/v1/blobs/box/a").json()["upload"]
        path, commit = f"/v1/blobs/box/a?upload={upload}", ("BLOB", "COMMIT", "box", "a", upload)
        assert api.request("PUT", path, body[:2_000]).status == 204
        assert str(client.call(*commit, "SIZE", 5_000)) == "PRECONDITION the upload has 2000 bytes, not 5000"
        assert str(client.call(*commit, "CRC64", checksum)).startswith("PRECONDITION the upload has the CRC64")
        for query, status in [("size=5000", 412), (f"crc64={checksum}", 412), ("size=-1", 400), ("crc64=abc", 400)]:
            assert api.request("POST", f"{path}&{query}").status == status, query
        assert download(server, "a") is None
        assert api.request("PUT", f"{path}&offset=2000", body[2_000:]).status == 204
    assert isinstance(execute(client, (*commit, "SIZE", 5_000, "CRC64", checksum.upper()))[0], bytes)
    assert download(server, "a") == body
    assert str(client.call(*commit, "SIZE", 5_000)).startswith("NOUPLOAD")
    assert str(client.call("BLOB", "PUT", "box", "a", "body", "SIZE", 4)) == "ERR syntax error"
