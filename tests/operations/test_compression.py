"""Compressed records in the journal, on a member with other settings, and in a backup."""

import pytest

from tests.harness import run_larder
from tests.harness.files import contents
from tests.operations.backups import restore, take_backup


def value(number):
    return b"value %d " % number * 20_000


def is_stored_plainly(server, number):
    return any(value(number) in segment for segment in contents(server.dir, "journal/*").values())


def test_each_codec_can_be_chosen_while_the_server_runs(start_server, tmp_path):
    server = start_server("--segment-bytes 1mb --maxmemory 1 --compression zstd --compression-write-threshold 4kb")
    changes = [("compression", "zstd"), ("compression", "none"), ("compression", "lz4")]
    for number, change in enumerate([*changes, ("compression-write-threshold", 0)]):
        assert server.call("CONFIG", "SET", *change) == server.call("SET", number, value(number)) == b"OK"
    assert [is_stored_plainly(server, number) for number in range(4)] == [False, True, False, True]
    assert "lz4" in str(server.call("CONFIG", "SET", "compression", "gzip"))

    server.restart(kill=True)
    assert restore(take_backup(server, tmp_path / "backups"), tmp_path / "restored").returncode == 0
    assert run_larder("check", "--data-dir", tmp_path / "restored").returncode == 0
    for one in (server, start_server("--compression none --data-dir", tmp_path / "restored")):
        assert one.call("MGET", *range(4)) == [value(number) for number in range(4)]


@pytest.mark.long
def test_members_replicate_compressed_writes(start_cluster):
    cluster = start_cluster("--segment-bytes 1mb --compression-write-threshold 1")
    assert cluster.nodes[0].call("SET", 1, value(1)) == b"OK"
    follower = cluster.follower()
    cluster.make_leader(follower)
    assert follower.call("GET", 1) == value(1)
    assert not is_stored_plainly(follower, 1)
