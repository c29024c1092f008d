"""Data with a further feature that a release does not know: it is refused as newer, and never reported as damaged.

The tests add the feature after the last known one to real files, as the next release would. They also run the
builds of earlier releases that LARDER_360AD26 and LARDER_FA9FC56 name.
"""

import re
import subprocess
from pathlib import Path

import pytest

from tests.harness import LARDER
from tests.harness.features import FURTHER, with_checksum
from tests.harness.releases import (
    RELEASE_360AD26,
    RELEASE_EEDA40F,
    RELEASE_FA9FC56,
    needs_360ad26,
    needs_eeda40f,
    needs_fa9fc56,
)
from tests.harness.shards import detach
from tests.operations.backups import LIST, SMALL, files_in, take_backup
from tests.operations.recovery import mark, restored, wait_for_base, wait_until_archived

OTHER_RELEASE = 9
# The offset of the feature word after each magic.
WORD_OFFSETS = {b"LARDERMF": 14, b"LARDERFT": 16, b"LARDERLG": 12}

pytestmark = pytest.mark.parametrize(
    "program",
    [
        pytest.param(LARDER, id="this"),
        pytest.param(RELEASE_360AD26, id="360ad26", marks=[needs_360ad26, pytest.mark.long]),
        pytest.param(RELEASE_EEDA40F, id="eeda40f", marks=[needs_eeda40f, pytest.mark.long]),
        pytest.param(RELEASE_FA9FC56, id="fa9fc56", marks=[needs_fa9fc56, pytest.mark.long]),
    ],
)


def add_next_feature(path: Path) -> int:
    """Adds one further feature to the feature word of a file, and returns its number."""
    content = bytearray(path.read_bytes()[:-4])
    offset = WORD_OFFSETS[bytes(content[:8])]
    count = content[offset + 1] + 1 if content[offset] & FURTHER else 1
    content[offset : offset + 2] = content[offset] | FURTHER, count
    # A backup may share the file with its data directory.
    path.unlink()
    path.write_bytes(with_checksum(bytes(content)))
    return 16 + count


def crc64(data: bytes) -> str:
    """Returns the CRC-64/NVME as a file list has it."""
    crc = ones = 2**64 - 1
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x9A6C9329AC4BC9B5 * (crc & 1)
    return f"{crc ^ ones:016x}"


def add_next_feature_to_backup(backup: Path) -> int:
    """As `add_next_feature`, for the files of a backup and their checksums in its file list."""
    listing = (backup / LIST).read_text().rpartition("end ")[0]
    for path in filter(Path.exists, (backup / name for name in ("FEATURES", "BACKUP_POSITION", "MANIFEST"))):
        before = crc64(path.read_bytes())
        number = add_next_feature(path)
        assert before in listing
        listing = listing.replace(before, crc64(path.read_bytes()))
    (backup / LIST).write_text(f"{listing}end {crc64(listing.encode())}\n")
    return number


def assert_names_feature(program, output, number):
    # An earlier release also lacks features of this one, and may meet those first.
    feature = {LARDER: f"number {number}", RELEASE_FA9FC56: "0x0010"}.get(program, r"number \d+(, number \d+)*")
    assert re.search(rf"requires features \({feature}\) that only a later release", output), output


def assert_refuses(program, number, *args):
    ran = subprocess.run([program, *args], capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == OTHER_RELEASE, ran
    assert_names_feature(program, ran.stderr, number)


def assert_does_not_start(program, number, server):
    server.program = program
    server.spawn()
    assert server.wait() == OTHER_RELEASE
    assert_names_feature(program, server.log_tail(), number)


def test_a_data_directory_is_refused_and_left_unchanged(program, start_server):
    server = start_server(SMALL)
    assert server.call("SET", "key", "x") == b"OK"
    server.stop()
    number = add_next_feature(server.dir / "MANIFEST")
    before = files_in(server.dir)
    assert_does_not_start(program, number, server)
    for command in (["check"], ["repair"], ["repair", "--salvage", "records"]):
        assert_refuses(program, number, *command, "--data-dir", server.dir)
    assert files_in(server.dir) == before


@pytest.mark.long
@pytest.mark.elections
def test_a_member_is_neither_replaced_nor_rescued(program, start_cluster):
    node = start_cluster(SMALL, size=2).follower()
    node.stop()
    for name in ("MANIFEST", "FEATURES"):
        number = add_next_feature(node.dir / name)
    before = files_in(node.dir)
    assert_does_not_start(program, number, node)
    assert_refuses(program, number, "cluster", "rescue", "--data-dir", node.dir)
    assert files_in(node.dir) == before


def test_a_shard_is_not_rescued(program, start_cluster):
    if program == RELEASE_FA9FC56:
        pytest.skip("release fa9fc56 changes the replica before it checks it")
    cluster = start_cluster(SMALL, size=1)
    detach(cluster, 1)
    (node,) = cluster.nodes
    node.stop()
    for path in (node.dir / "MANIFEST", node.dir / "shards/0001/MANIFEST", node.dir / "shards/0001/FEATURES"):
        intact = path.read_bytes()
        number = add_next_feature(path)
        before = files_in(node.dir)
        for flags in (["--shard", "1"], ["--shard", "all"], ["--yes"], []):
            assert_refuses(program, number, "cluster", "rescue", "--data-dir", node.dir, *flags)
        assert files_in(node.dir) == before
        path.write_bytes(intact)


@pytest.mark.parametrize("is_member", [False, True], ids=["single", "member"])
def test_a_backup_is_refused(program, is_member, start_server, start_cluster, tmp_path):
    server = start_cluster(SMALL, size=1).leader() if is_member else start_server(SMALL)
    assert server.call("SET", "key", "x") == b"OK"
    backup = take_backup(server, tmp_path / "backups")
    number = add_next_feature_to_backup(backup)
    for source in (backup, backup.parent):
        assert_refuses(program, number, "check", "--data-dir", source)
        assert_refuses(program, number, "restore", source, "--data-dir", tmp_path / "restored")
        assert not (tmp_path / "restored").exists()


@pytest.mark.long
def test_an_archive_is_restored_only_up_to_the_upgrade(program, start_cluster, tmp_path):
    archive = tmp_path / "archive"
    node = start_cluster(SMALL, "--archive-interval 1 --archive", archive, size=1).leader()
    wait_for_base(node)
    assert node.call("SET", "key", "before") == b"OK"
    before = mark(node)
    # A restore reads up to the first later write, so that must precede the upgrade, too.
    assert node.call("SET", "key", "between") == b"OK"
    wait_until_archived(node)
    earlier_chunks = set(archive.glob("log/*/*.log"))
    assert node.call("SET", "key", "after") == b"OK"
    wait_until_archived(node)
    node.stop()
    for path in {*archive.glob("log/*/*.log"), *archive.glob("log/*Z/TIP")} - earlier_chunks:
        number = add_next_feature(path)
    assert_refuses(program, number, "restore", archive, "--until", "latest", "--data-dir", tmp_path / "restored")
    assert not (tmp_path / "restored").exists()
    with restored(archive, "--until", before) as copy:
        assert copy.call("GET", "key") == b"before"
