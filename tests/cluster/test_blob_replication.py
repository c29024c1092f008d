"""Blobs on three nodes: every member gets every byte, whichever node leads and whatever happens to one disk."""

import contextlib
import functools
import http.client
import json
import os
import pathlib
import shutil

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from tests.harness import Http, Node, Server, free_port, run_larder, wait_until
from tests.harness.compat import follow_redirects
from tests.harness.waiting import WAIT_SECONDS

pytestmark = pytest.mark.long

# More than fits into the journal.
BODY_BYTES, PART_BYTES = 300_000, 5 << 20
READ_BYTES = 1 << 20
KEY, SECRET = "LARDERTESTKEY123", "a-secret-that-only-this-test-has"

# Connections fail while nodes restart or the leader changes, and files vanish while they are listed.
eventually = functools.partial(wait_until, ignore=(OSError, EOFError))


@pytest.fixture
def cluster(cluster):
    """A cluster with the bucket `box`."""
    put(cluster.leader(), "box", b"")
    return cluster


def files(node: Node) -> list[pathlib.Path]:
    """Returns a member's blob files, including the markers of files that it still has to fetch."""
    return sorted(node.blob_files())


def has_only(node: Node, *bodies: bytes) -> bool:
    """Whether a member has just these files."""
    found = [path.read_bytes() for path in files(node)]
    return len(found) == len(bodies) and all(any(one.startswith(body) for one in found) for body in bodies)


def get(node: Node, blob: str) -> bytes:
    """Downloads a blob from any member."""
    with contextlib.closing(node.http()) as client:
        reply = client.request("GET", f"/v1/blobs/{blob}")
    assert reply.status in (200, 404, 503), (reply.status, reply.body[:200])
    return reply.body if reply.status == 200 else b""


def put(node: Node, blob: str, body: bytes):
    """Uploads a blob through any member."""
    with contextlib.closing(node.http()) as client:
        assert client.request("PUT", f"/v1/blobs/{blob}", body).status == 204


def is_same(node: Node, blob: str, wanted: pathlib.Path) -> bool:
    """Whether a blob of any size has these bytes."""
    connection = http.client.HTTPConnection("127.0.0.1", node.http_port, timeout=WAIT_SECONDS)
    with contextlib.closing(connection), wanted.open("rb") as file:
        connection.request("GET", f"/v1/blobs/{blob}")
        answer = connection.getresponse()
        if answer.status != 200:
            return False
        while part := answer.read(READ_BYTES):
            if part != file.read(len(part)):
                return False
        return file.read(1) == b""


@pytest.mark.crash
@pytest.mark.parametrize(
    "size", [BODY_BYTES, pytest.param(1 << 30, marks=[pytest.mark.slow, pytest.mark.timeout(1800)])]
)
@pytest.mark.elections
def test_a_blob_survives_the_loss_of_the_leaders_disk(cluster, tmp_path, size):
    """The disk is destroyed right after the reply. A new member gets the blob, too."""
    file = tmp_path / "large"
    with file.open("wb") as out:
        for start in range(0, size, READ_BYTES):
            out.write(os.urandom(min(READ_BYTES, size - start)))
    leader, client = cluster.leader(), Http(cluster.follower().http_port, timeout=600)
    with file.open("rb") as body:
        status = client.request("PUT", "/v1/blobs/box/large", body, content_length=str(size)).status
    leader.kill()
    shutil.rmtree(leader.dir)
    assert status == 204
    for node in cluster.running():
        eventually(lambda node=node: is_same(node, "box/large", file), "all bytes")
    number = next(number for number, row in cluster.leader().members().items() if row[b"port"] == leader.port)
    # Until the others have all files, that is refused.
    eventually(lambda: cluster.leader().cli("remove", str(number)).returncode == 0, "the lost member is removed")
    cluster.discard(leader)
    cluster.add()

    def is_complete(node: Node) -> bool:
        return [path.stat().st_size >= size for path in files(node)] == [True]

    eventually(lambda: all(map(is_complete, cluster.nodes)), "each member has the file, and no other one")
    assert cluster.leader().http().request("DELETE", "/v1/blobs/box/large").status == 204


@pytest.mark.elections
def test_a_member_that_was_down_catches_up_on_uploads_and_deletions(cluster):
    """The files of aborted uploads are removed on all members."""
    cluster.term()
    put(cluster.leader(), "box/old", os.urandom(BODY_BYTES))
    away, body = cluster.follower(), os.urandom(BODY_BYTES)
    away.stop()
    client = cluster.leader().http()
    assert client.request("DELETE", "/v1/blobs/box/old").status == 204
    assert client.request("PUT", "/v1/blobs/box/later", body).status == 204
    upload = json.loads(client.request("POST", "/v1/blobs/box/never").body)["upload"]
    assert client.request("PUT", f"/v1/blobs/box/never?upload={upload}", body[1:]).status == 204
    assert client.request("DELETE", f"/v1/blobs/box/never?upload={upload}").status == 204
    away.start()
    eventually(lambda: all(has_only(node, body) for node in cluster.nodes), "each member has one file")
    # A deleted blob is not reported as lost.
    assert [line for line in away.log().splitlines() if "no member has it" in line] == []
    assert cluster.leader().http().request("DELETE", "/v1/blobs/box/later").status == 204


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_damaged_file_is_fetched_from_another_member(cluster, role):
    """The client gets all bytes, and the damaged file stays for the operator."""
    leader, body = cluster.leader(), os.urandom(BODY_BYTES)
    reader = leader if role == "leader" else cluster.follower()
    put(leader, "box/hurt", body)
    eventually(lambda: all(has_only(node, body) for node in cluster.nodes), "each member has it")
    # Only a file that has left blobs/new is replaced.
    eventually(lambda: [file.parent.name != "new" for file in files(reader)] == [True], "the file is in its place")
    (path,) = files(reader)
    with path.open("r+b") as file:
        file.seek(BODY_BYTES // 2)
        file.write(bytes([body[BODY_BYTES // 2] ^ 1]))
    assert get(reader, "box/hurt") == body
    # The new file can be read a moment before its marker is removed.
    eventually(
        lambda: {file.parent.name for file in files(reader)} == {path.parent.name, "bad"}, "the file is replaced"
    )
    found = {file.parent.name: file.read_bytes().startswith(body) for file in files(reader)}
    assert found == {path.parent.name: True, "bad": False}
    (reader.dir / "blobs/bad" / path.name).unlink()
    assert leader.http().request("DELETE", "/v1/blobs/box/hurt").status == 204


def s3(node: Node):
    """Opens a member's S3 port and returns a boto3 client for it."""
    port = free_port()
    assert node.call("CONFIG", "SET", "s3-port", port) == b"OK"
    config = Config(retries={"total_max_attempts": 10, "mode": "standard"}, s3={"addressing_style": "path"})
    return boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{port}",
        aws_access_key_id=KEY,
        aws_secret_access_key=SECRET,
        region_name="us-east-1",
        config=config,
    )


@pytest.mark.crash
@pytest.mark.elections
def test_a_multipart_upload_continues_with_the_next_leader(cluster):
    """The leader is killed after it has acknowledged the first part."""
    cluster.term()
    leader, parts = cluster.leader(), [os.urandom(PART_BYTES), os.urandom(BODY_BYTES)]
    assert len(leader.call("ACCESSKEY", "ADD", "default", KEY, SECRET)) == 2
    one, other = [s3(node) for node in cluster.running() if node is not leader]
    blob = {"Bucket": "box", "Key": "film"}
    upload = blob | {"UploadId": one.create_multipart_upload(**blob)["UploadId"]}
    etags = [one.upload_part(**upload, PartNumber=1, Body=parts[0])["ETag"]]
    leader.kill()

    def second() -> str | None:
        with contextlib.suppress(BotoCoreError, ClientError):
            return other.upload_part(**upload, PartNumber=2, Body=parts[1])["ETag"]

    etags.append(eventually(second, "the next leader takes the second part"))
    named = [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)]
    other.complete_multipart_upload(**upload, MultipartUpload={"Parts": named})
    assert one.get_object(**blob)["Body"].read() == b"".join(parts)
    one.copy_object(Bucket="box", Key="copy", CopySource=blob)
    one.delete_object(**blob)
    leader.start()
    eventually(lambda: all(has_only(node, *parts) for node in cluster.nodes), "each member has the copy's files")
    assert other.get_object(Bucket="box", Key="copy")["Body"].read() == b"".join(parts)
    other.delete_object(Bucket="box", Key="copy")


@pytest.mark.crash
@pytest.mark.elections
def test_missing_files_are_found_by_scanning_blob_names(cluster):
    """No member knows which files it needs, as when each of them has received a snapshot."""
    cluster.term()
    blob, part = os.urandom(BODY_BYTES), os.urandom(BODY_BYTES)
    client = cluster.leader().http()
    put(cluster.leader(), "box/known", blob)
    upload = json.loads(client.request("POST", "/v1/blobs/box/begun").body)["upload"]
    assert client.request("PUT", f"/v1/blobs/box/begun?upload={upload}", part).status == 204
    eventually(lambda: all(has_only(node, blob, part) for node in cluster.nodes), "each member has both files")
    for node in cluster.nodes:
        node.kill()
    for path in files(cluster.nodes[0]):
        path.unlink()
    for node in cluster.nodes:
        for path in ("blobs/wanted/all", f"blobs/00/{'0' * 32}"):
            (node.dir / path).parent.mkdir(exist_ok=True)
            (node.dir / path).write_bytes(b"no blob has this")
        node.start()
    eventually(lambda: all(has_only(node, blob, part) for node in cluster.nodes), "each member has both, and no other")
    assert get(cluster.nodes[0], "box/known") == blob
    client = cluster.leader().http()
    assert client.request("DELETE", f"/v1/blobs/box/begun?upload={upload}").status == 204
    assert client.request("DELETE", "/v1/blobs/box/known").status == 204


def test_kalavara_and_minikeyvalue_clients_can_use_any_member(cluster):
    masters, body = {}, os.urandom(BODY_BYTES)
    for node in cluster.nodes:
        for name in ("kalavara-port", "kalavara-volume-port", "minikeyvalue-port", "minikeyvalue-volume-ports"):
            port = free_port()
            assert node.call("CONFIG", "SET", name, port) == b"OK"
            masters.setdefault(name, []).append(port)
    for name, path, stored in (("kalavara-port", "/store/a", 201), ("minikeyvalue-port", "/a", 201)):
        one, *others = masters[name]
        assert follow_redirects(one, "PUT", path, body)[0] == stored
        for port in others:
            status, found, _ = follow_redirects(port, "GET", path)
            assert (status, found == body) == (200, True)
        assert follow_redirects(others[0], "DELETE", path)[0] == 204


@pytest.mark.elections
def test_a_backup_of_a_follower_has_all_blobs(cluster, tmp_path):
    """The blobs were uploaded just before. The backup is restored as a single node."""
    bodies = [os.urandom(BODY_BYTES) for _ in range(10)]
    follower = cluster.follower()
    for number, body in enumerate(bodies):
        put(follower, f"box/{number}", body)
    run_larder("backup", tmp_path / "backups", "--port", follower.port, check=True)
    # The original member still uses the cluster port that is stored in the backup.
    with Server(http=True, ports=["cluster"]) as copy:
        (backup,) = (path for path in (tmp_path / "backups").iterdir() if path.is_dir())
        run_larder("restore", backup, "--data-dir", copy.dir, check=True)
        copy.start()
        eventually(lambda: copy.connect().call("SET", "it", "leads") == b"OK", "it leads")
        for number, body in enumerate(bodies):
            assert get(copy, f"box/{number}") == body
        copy.stop()
        told = run_larder("check", "--data-dir", copy.dir, check=True).stdout
        assert "no problem" in told and "10 files" in told, told
    for number in range(len(bodies)):
        assert follower.http().request("DELETE", f"/v1/blobs/box/{number}").status == 204


@pytest.mark.crash
@pytest.mark.elections
def test_a_lost_member_with_the_only_copy_of_a_file_can_be_removed(cluster):
    """The other members wait for the file until the operator passes --lose-blobs."""
    cluster.term()
    body = os.urandom(BODY_BYTES)
    put(cluster.leader(), "box/only", body)
    eventually(lambda: all(has_only(node, body) for node in cluster.nodes), "each member has the file")
    lost, *others = cluster.nodes
    number = str(cluster.member_id(lost))
    for node in cluster.nodes:
        node.kill()
    for node in others:
        (file,) = files(node)
        (node.dir / "blobs/wanted").mkdir(exist_ok=True)
        file.rename(node.dir / "blobs/wanted" / file.name)
        node.start()
    leader = cluster.leader()
    eventually(lambda: "DEAD" in leader.cli("status").stdout, "one is dead")
    refused = leader.cli("remove", number)
    assert refused.returncode == 1 and f"remove {number} --lose-blobs" in refused.stderr, refused
    assert leader.cli("remove", number, "--lose-blobs").returncode == 0
    eventually(lambda: not any(files(node) for node in others), "nobody waits for the file any more")
    cluster.discard(lost)
