"""What a disk cannot read is repaired from another member. Other errors of a read are no damage."""

import errno
import http.client
import os

import pytest

from tests.crash import key_rounds
from tests.harness import Refused, wait_until
from tests.harness.bad_blocks import BLOCK_BYTES, BadBlocks
from tests.harness.damage import FINDABLE, compact, content, persistence, scrub, spill, wait_until_repaired
from tests.harness.files import find, sizes
from tests.harness.replicated_values import (
    PAGED,
    Item,
    check,
    check_none_replaced,
    load,
    write_and_apply,
    write_to_all,
)

pytestmark = pytest.mark.long

COUNT = 100
# From the beginning of a value to a byte of its record's head.
IN_HEAD = -40
BLOB = os.urandom(300_000)
# The keys alone would take more than the limit.
COLD_FLAGS, COLD_COUNT = "--maxmemory 2mb --partitions 4", 45_000


def restart_with_bad_blocks(node):
    blocks = BadBlocks(node)
    node.restart()
    return blocks


def loaded(start_cluster, leads):
    """Returns a cluster whose values are on disk, one of its members, and the bad blocks of that."""
    cluster = start_cluster(FINDABLE, "--maxmemory 64mb", peers=True)
    node = cluster.follower()
    blocks = restart_with_bad_blocks(node)
    if leads:
        cluster.make_leader(node)
    load(cluster, 0, COUNT)
    spill(*cluster.nodes)
    return cluster, node, blocks


@pytest.mark.parametrize("leads", [True, False], ids=["leader", "follower"])
def test_unreadable_values_and_pages_are_repaired(start_cluster, leads):
    cluster, node, blocks = loaded(start_cluster, leads)
    kinds = (*PAGED, "small", "string")
    blocks.add_contents(Item(0, kind, 50).name for kind in kinds)
    # A bad block also hits the neighbors, and their heads.
    check(node, [Item(0, kind, number) for number in range(COUNT) for kind in kinds])
    assert len(kinds) <= persistence(node, "damage_repaired")
    wait_until_repaired(node)
    assert cluster.leader().cli("verify").returncode == 0
    check_none_replaced(cluster)


def test_a_follower_repairs_what_it_cannot_read_to_apply_a_write(start_cluster):
    cluster, follower, blocks = loaded(start_cluster, leads=False)
    leader = cluster.leader()
    compact(*cluster.nodes)
    for kind in ("small", "string", "hash"):
        item, failure_count = Item(0, kind, 50), blocks.failure_count()
        # The follower restarts for a page, and would be replaced for an unreadable head after its checkpoint.
        write_and_apply(cluster, leader, 0, [("SET", f"partition:{number}", kind) for number in range(32)])
        assert follower.call("SAVE") == b"OK"
        blocks.add_contents([item.name])
        write_and_apply(cluster, leader, 0, [item.change()])
        check(follower, [item])
        assert failure_count < blocks.failure_count()
    wait_until(lambda: not (follower.dir / "DAMAGED").exists(), "the follower has applied its log")
    wait_until_repaired(follower)
    assert leader.cli("verify").returncode == 0
    check_none_replaced(cluster)


def test_the_scrub_finds_bad_blocks_that_follow_each_other(start_cluster):
    cluster, node, blocks = loaded(start_cluster, leads=False)
    for index in range(1, 11):
        blocks.add_contents([Item(0, "string", 20).name], skip_bytes=index * BLOCK_BYTES)
    scrub(node)
    assert 5 <= persistence(node, "damage_repaired") < 20
    wait_until_repaired(node)
    failure_count = blocks.failure_count()
    check(node, [Item(0, "string", number) for number in range(COUNT)])
    assert blocks.failure_count() == failure_count
    check_none_replaced(cluster)


@pytest.mark.parametrize("error", [errno.ENOMEM, errno.EMFILE, errno.EACCES], ids=errno.errorcode.get)
def test_other_errors_of_the_journal_are_no_damage(start_cluster, error):
    _, node, blocks = loaded(start_cluster, leads=True)
    item = Item(0, "string", 50)
    blocks.add_contents([item.name], error)
    assert isinstance(node.call("GET", item.key), Refused)
    scrub(node)
    assert [persistence(node, field) for field in ("damage_found", "damage_repaired")] == [0, 0]
    blocks.clear()
    check(node, [item])


def test_a_follower_outwaits_a_read_that_lacks_memory(start_cluster):
    cluster, follower, blocks = loaded(start_cluster, leads=False)
    item, pid = Item(0, "hash", 50), follower.pid
    blocks.add_contents([item.name], errno.ENOMEM)
    write_to_all(cluster.leader(), 0, [item.change()])
    wait_until(lambda: 5 < blocks.failure_count(), "the follower repeats the read")
    blocks.clear()
    check(follower, [item])
    assert (follower.pid, persistence(follower, "damage_found")) == (pid, 0)


def write_unreadable_log(node, blocks, skip_bytes=IN_HEAD):
    """Leaves the node killed, with a bad block after its checkpoint."""
    for name in ("hit", "later"):
        assert node.call("LEVEL", "ALL", "SET", name, content(name, 20_000)) == b"OK"
    node.kill()
    blocks.add_contents(["hit"], skip_bytes=skip_bytes)


@pytest.mark.elections
def test_a_member_restores_an_unreadable_body_of_its_log_at_startup(start_cluster):
    cluster = start_cluster(FINDABLE, peers=True)
    node = cluster.follower()
    write_unreadable_log(node, restart_with_bad_blocks(node), skip_bytes=2 * BLOCK_BYTES)
    node.start()
    wait_until(lambda: node.call("LEVEL", "ONE", "GET", "hit") == content("hit", 20_000))
    assert persistence(node, "damage_repaired")
    wait_until_repaired(node)
    check_none_replaced(cluster)


@pytest.mark.elections
def test_a_member_that_cannot_read_a_head_of_its_log_at_startup_is_replaced(start_cluster):
    cluster = start_cluster(FINDABLE, peers=True)
    node = cluster.follower()
    write_unreadable_log(node, restart_with_bad_blocks(node))
    node.start()
    wait_until(lambda: "rejoins its cluster" in node.log(), "the member retires")
    cluster.wait_until_whole()
    wait_until(lambda: node.call("LEVEL", "ONE", "GET", "hit") == content("hit", 20_000), ignore=(OSError, EOFError))


@pytest.mark.elections
@pytest.mark.parametrize("size", [0, 1, 2], ids=["single node", "one member", "two members"])
def test_a_node_that_others_cannot_replace_exits_and_keeps_its_log(start_server, start_cluster, size):
    node = start_cluster(FINDABLE, size=size).leader() if size else start_server(FINDABLE)
    blocks = restart_with_bad_blocks(node)
    write_unreadable_log(node, blocks)
    node.spawn()
    assert node.wait() == 8
    assert os.strerror(errno.EIO) in node.log()
    blocks.clear()
    node.start()
    wait_until(lambda: node.call("MGET", "hit", "later") == [content(name, 20_000) for name in ("hit", "later")])


def test_a_single_node_loses_only_the_unreadable_value_and_only_for_a_while(start_server):
    server = start_server(FINDABLE, "--maxmemory 64mb")
    blocks = restart_with_bad_blocks(server)
    values = {str(number): content(str(number), 1000) for number in range(400)}
    assert {server.call("SET", key, value) for key, value in values.items()} == {b"OK"}
    spill(server)
    blocks.add_contents(["200"])
    scrub(server)
    lost = [key for key, value in values.items() if server.call("GET", key) != value]
    assert "200" in lost and len(lost) == persistence(server, "damaged_values") <= 5
    compact(server)
    blocks.clear()
    assert server.call("MGET", *values) == list(values.values())
    wait_until_repaired(server)


def get_blob(node):
    try:
        return node.http().request("GET", "/v1/blobs/box/blob").body
    except (OSError, EOFError, http.client.HTTPException):
        return None


def put_blob(leader, node):
    """Returns the file of the blob on `node`."""
    for name, body in ("box", b""), ("box/blob", BLOB):
        assert leader.http().request("PUT", f"/v1/blobs/{name}", body).status < 300
    return wait_until(lambda: find(node.dir, "blobs/??/*"), "the file is in its place")[0]


def quarantined(node):
    return [path for path in node.blob_files() if path.parent.name == "bad"]


@pytest.mark.parametrize("offset", [len(BLOB) // 2, len(BLOB)], ids=["data", "checksums"])
@pytest.mark.parametrize("finder", ["download", "scrub"])
def test_an_unreadable_blob_file_is_fetched_from_another_member(cluster, finder, offset):
    node = cluster.follower()
    blocks = restart_with_bad_blocks(node)
    path = put_blob(cluster.leader(), node)
    blocks.add(path, offset)
    if finder == "scrub":
        scrub(node)
    else:
        assert get_blob(node) == BLOB
    wait_until(lambda: path.exists() and quarantined(node), "the file is replaced")
    assert get_blob(node) == BLOB


@pytest.mark.parametrize(("size", "error"), [(1, errno.EIO), (3, errno.ENOMEM), (3, errno.EMFILE)])
def test_a_blob_file_stays_if_it_is_the_only_copy_or_may_be_intact(start_cluster, size, error):
    cluster = start_cluster(size=size)
    node = cluster.nodes[-1]
    blocks = restart_with_bad_blocks(node)
    blocks.add(put_blob(cluster.leader(), node), 0, error)
    assert get_blob(node) != BLOB
    scrub(node)
    assert 2 <= blocks.failure_count() and not quarantined(node)
    blocks.clear()
    assert get_blob(node) == BLOB


def test_the_only_copy_of_a_blob_file_leaves_the_quarantine_when_the_disk_recovers(cluster):
    node = cluster.follower()
    blocks = restart_with_bad_blocks(node)
    path = put_blob(cluster.leader(), node)
    others = [other for other in cluster.nodes if other is not node]
    copies = [other.dir / path.relative_to(node.dir) for other in others]
    wait_until(lambda: all(copy.exists() for copy in copies), "every member has the file")
    blocks.add(path, len(BLOB) // 2)
    for copy in copies:
        copy.unlink()
    scrub(node)
    assert quarantined(node) and get_blob(node) != BLOB
    blocks.clear()
    wait_until(lambda: not quarantined(node), "the file leaves the quarantine")
    assert get_blob(node) == BLOB


@pytest.mark.elections
def test_a_member_is_replaced_for_a_key_file_only_if_the_disk_cannot_read_it(start_cluster):
    cluster = start_cluster(COLD_FLAGS)
    member = cluster.follower()
    blocks = restart_with_bad_blocks(member)
    key_rounds.write(cluster.leader(), range(COLD_COUNT), is_changed=False)
    key_rounds.write(cluster.leader(), range(0, COLD_COUNT, 10), is_changed=True)
    write_and_apply(cluster, cluster.leader(), 0, [])
    wait_until(lambda: int(member.info("memory")["larder_cold_keys"]) > COLD_COUNT // 2, "keys leave memory")
    compact(member)

    def add_key_files(error):
        blocks.clear()
        for path, size in sizes(member.dir, "checkpoints/*.keys").items():
            blocks.add(path, size // 2, error)

    for error in (errno.ENOMEM, errno.EACCES):
        failure_count = blocks.failure_count()
        add_key_files(error)
        scrub(member)
        assert failure_count < blocks.failure_count() and persistence(member, "damage_found") == 0
    add_key_files(errno.EIO)
    assert member.call("SCRUB") == b"OK"
    wait_until(lambda: "rejoins its cluster" in member.log(), "the member retires")
    cluster.wait_until_whole()
    cluster.make_leader(member)
    assert member.call("DEL", "written", "applied") == 2
    key_rounds.check(member, COLD_COUNT)
