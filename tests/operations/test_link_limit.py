"""A file that cannot have another hard link is copied."""

import errno
import os
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.harness import wait_until
from tests.harness.files import find
from tests.harness.placement import body_of, check_readable, request, upload, wait_for_copies
from tests.harness.s3_requests import contents
from tests.harness.s3_server import S3Server
from tests.operations.backups import SMALL, flip_bit, take_backup
from tests.operations.recovery import assert_blobs, only_blob_file, put, restored

# ext4 allows 65,000, and btrfs 65,535.
LINKS_MAX = 1 << 16
# Several buffers of the writer, and a short last block.
LARGE_BYTES = 600_000

pytestmark = pytest.mark.long


@pytest.fixture
def exhaust_links(tmp_path):
    """Returns a function that links a file until the file system refuses."""

    def exhaust(path):
        directory = Path(tempfile.mkdtemp(dir=tmp_path / "links"))
        try:
            for number in range(LINKS_MAX):
                os.link(path, f"{directory}/{number}")
        except OSError as error:
            assert error.errno == errno.EMLINK, error
        else:
            pytest.skip("this file system has no low limit of links")

    (tmp_path / "links").mkdir()
    yield exhaust
    shutil.rmtree(tmp_path / "links")


def settled_file(server):
    (path,) = wait_until(lambda: find(server.dir, "blobs/??/*"), "the blob file is settled")
    return path


@pytest.mark.parametrize("size", [LARGE_BYTES, 512 << 10])
def test_a_copy_outlives_its_source(start_server, exhaust_links, size):
    server = start_server(kind=S3Server)
    put(server, "a", size=size)
    exhaust_links(settled_file(server))
    server.client().copy_object(Bucket="box", Key="s3", CopySource="box/a")
    assert request(server, "PUT", "/http", b"", larder_copy_from="box/a") == (204, b"")
    server.client().delete_object(Bucket="box", Key="a")
    server.kill()
    interrupted = server.dir / "blobs" / "new" / f"{'0' * 32}.part"
    interrupted.touch()
    server.start()
    assert contents(server.client(), "box") == dict.fromkeys(["http", "s3"], body_of("a", size))
    assert not interrupted.exists()


def test_a_damaged_file_is_not_copied(start_server, exhaust_links):
    server = start_server(http=True)
    put(server, "a", size=LARGE_BYTES)
    path = settled_file(server)
    exhaust_links(path)
    with path.open("r+b") as file:
        file.seek(LARGE_BYTES // 2)
        file.write(b"damage")
    assert request(server, "PUT", "/copy", b"", larder_copy_from="box/a")[0] == 500
    assert (request(server, "GET", "/copy")[0], find(server.dir, "blobs/new/*")) == (404, [])


@pytest.mark.parametrize("size", [3, 4])
def test_every_holder_copies_its_file(start_cluster, exhaust_links, size):
    cluster = start_cluster(size=size)
    upload(cluster.leader(), ["a"])
    (holders,) = wait_for_copies(cluster, 1).values()
    for node in holders:
        exhaust_links(settled_file(node))
    assert request(cluster.follower(), "PUT", "/copy", b"", larder_copy_from="box/a") == (204, b"")
    wait_for_copies(cluster, 2)
    for node in cluster.nodes:
        check_readable(node, ["a"])
        assert request(node, "GET", "/copy") == (200, body_of("a"))


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_backup_copies_the_file(start_server, exhaust_links, tmp_path, is_lost):
    server = start_server(SMALL, http=True)
    put(server, "a")
    path, name = settled_file(server), only_blob_file(server)
    (previous,) = find(take_backup(server, tmp_path / "backups"), f"**/{name}")
    if is_lost:
        path.unlink()
    exhaust_links(previous)
    backup = take_backup(server, tmp_path / "backups")
    assert [copy.samefile(previous) for copy in find(backup, f"**/{name}")] == [False]
    with restored(backup) as copy:
        assert_blobs(copy, {"a": "a"})


@pytest.mark.elections
def test_a_member_that_is_replaced_sets_a_copy_aside(start_cluster, exhaust_links):
    cluster = start_cluster()
    upload(cluster.leader(), ["a"])
    wait_for_copies(cluster, 1)
    node = cluster.nodes[2]
    path = settled_file(node)
    content = path.read_bytes()
    exhaust_links(path)
    node.kill()
    flip_bit(node.dir / "VOTE")
    node.spawn()
    (journal,) = wait_until(lambda: find(node.dir, "set-aside/member-*/journal"), "the journal is set aside")
    assert [copy.read_bytes() for copy in find(journal.parent, "blobs/??/*")] == [content]
