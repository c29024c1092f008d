"""A wiped, rolled-back or damaged member never votes again under its number, and rejoins under a new one."""

import functools
import os
import shutil
import socket

import pytest

from tests.harness import Cluster, Node, run_larder, wait_until
from tests.harness.damage import FINDABLE, compact, content, damage, marker, spill, wait_until_repaired
from tests.harness.faults import copy_directory, flip_bit, flip_bit_in, restore_directory, wipe
from tests.harness.files import undisturbed
from tests.harness.replicated_values import Item, check, stall, write_and_apply

pytestmark = [pytest.mark.long, pytest.mark.elections]

BLOB = os.urandom(200_000)
eventually = functools.partial(wait_until, ignore=(OSError, EOFError))


def write(node: Node, key: str, value: object = "value", level: str = "QUORUM") -> None:
    eventually(lambda: node.call("LEVEL", level, "SET", key, value) == b"OK", f"{key} is written")


def read_locally(node: Node, key: str) -> object:
    return node.call("LEVEL", "ONE", "GET", key)


def fill(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    eventually(lambda: node.http().request("PUT", "/v1/blobs/files").status < 500, "the bucket exists")
    eventually(lambda: node.http().request("PUT", "/v1/blobs/files/one", BLOB).status == 204, "the blob is stored")
    write(node, "key", level="ALL")
    for node in cluster.nodes:
        eventually(lambda node=node: any(len(path.parent.name) == 2 for path in node.blob_files()), "it has the blob")


def check_replaced(cluster: Cluster, node: Node, number: int) -> None:
    """Waits until `node` votes under another number than `number`, and checks that it has the data."""
    other = next(other for other in cluster.running() if other is not node)
    wait_until(
        lambda: number not in other.members(), "the member is removed", ignore=(OSError, EOFError, AssertionError)
    )
    cluster.wait_until_whole()
    eventually(lambda: read_locally(node, "key") == b"value", "it has the data")
    assert not (node.dir / "RETIRED").exists()


def files_of(node: Node) -> set[str]:
    return {str(path.relative_to(node.dir)) for path in node.dir.rglob("*") if path.is_file()} - {"RETIRED"}


@pytest.mark.parametrize(("peers", "role"), [(True, "leader"), (False, "follower")])
def test_a_wiped_node_replaces_its_member(start_cluster, peers, role):
    cluster = start_cluster(peers=peers)
    fill(cluster)
    node = cluster.leader() if role == "leader" else cluster.nodes[2]
    number = cluster.member_id(node)
    node.kill()
    wipe(node)
    node.spawn()
    check_replaced(cluster, node, number)
    assert undisturbed(lambda: [path.read_bytes()[: len(BLOB)] for path in node.blob_files()]) == [BLOB]


def test_two_wiped_nodes_form_no_cluster_and_join_the_rescued_survivor(start_cluster):
    cluster = start_cluster(peers=True)
    write(cluster.nodes[0], "key", level="ALL")
    *wiped, survivor = cluster.nodes
    cluster.make_leader(survivor)
    for node in wiped:
        node.kill()
    # They may still find it as the leader, which cannot commit anything.
    for node in wiped:
        wipe(node)
        node.spawn()
    for node in wiped:
        eventually(lambda node=node: "it has no leader" in node.log(), "it waits")
    survivor.kill()
    assert run_larder("cluster", "rescue", "--data-dir", survivor.dir).returncode == 0
    survivor.spawn()
    cluster.wait_until_whole()
    assert [node.call("GET", "key") for node in wiped] == [b"value"] * 2


def test_a_rolled_back_member_is_replaced_and_keeps_its_blob_files(start_cluster, tmp_path):
    """With five members, the leader keeps its quorum while two of them are away."""
    cluster = start_cluster("--shard-copies 5", size=5, peers=True)
    eventually(lambda: cluster.leader().call("CLUSTER", "BLOBCOPIES", "ALL") == b"OK", "every member stores every file")
    fill(cluster)

    def roll_back() -> tuple[Node, Node] | None:
        cluster.heal()
        term, leader = cluster.term(), cluster.leader()
        restored, absent, *_ = (node for node in cluster.nodes if node is not leader)
        old = copy_directory(restored, tmp_path / "old")
        write(leader, "key", level="ALL")
        absent.kill()
        write(leader, "acknowledged")
        restored.kill()
        restore_directory(restored, old)
        # Only the leader that has seen the acknowledgements can notice the rollback.
        return (leader, restored) if cluster.term() == term else None

    leader, restored = wait_until(roll_back, "a rollback under one leader")
    number, blob = cluster.member_id(restored), restored.blob_files()[0]
    inode = blob.stat().st_ino
    restored.spawn()
    eventually(lambda: "the data directory was rolled back" in restored.log(), "it notices")
    cluster.heal()
    check_replaced(cluster, restored, number)
    assert read_locally(restored, "acknowledged") == b"value"
    assert (restored.dir / f"set-aside/member-{number}/journal").is_dir()
    assert blob.stat().st_ino == inode, "the blob file was kept, not fetched again"
    assert leader.http().request("GET", "/v1/blobs/files/one").body == BLOB

    # The same copy again: now its member is long gone, and another one has its address.
    number = cluster.member_id(restored)
    restored.kill()
    restore_directory(restored, tmp_path / "old")
    restored.spawn()
    check_replaced(cluster, restored, number)


def test_a_member_that_has_noticed_its_rollback_elects_no_leader_that_lacks_writes(start_cluster, tmp_path):
    cluster = start_cluster(peers=True)

    def roll_back() -> tuple[Node, Node, Node] | None:
        cluster.heal()
        cluster.wait_until_whole()
        leader = cluster.leader()
        absent, restored = (node for node in cluster.nodes if node is not leader)
        old = copy_directory(restored, tmp_path / "old")
        absent.kill()
        write(leader, "key")
        # Suspended, the leader cannot step down before the restored node is back.
        leader.pause()
        restored.kill()
        restore_directory(restored, old)
        restored.start()
        leader.resume()
        eventually(
            lambda: (restored.dir / "RETIRED").exists() or read_locally(restored, "key"), "it notices or catches up"
        )
        return (
            (leader, absent, restored) if (restored.dir / "RETIRED").exists() else restored.call("DEL", "key") and None
        )

    leader, absent, restored = wait_until(roll_back, "a rollback under one leader", timeout=200)
    leader.kill()
    restored.kill()
    before = files_of(restored)
    restored.spawn()
    absent.start()
    assert str(absent.call("GET", "key")).startswith("CLUSTERDOWN")
    assert "it has no leader" in restored.log()
    assert files_of(restored) == before
    leader.start()
    cluster.wait_until_whole()
    assert [node.call("GET", "key") for node in cluster.nodes] == [b"value"] * 3


def test_a_member_with_writes_that_an_undetected_rollback_lost_keeps_them_aside(start_cluster, tmp_path):
    cluster = start_cluster(peers=True)
    write(cluster.nodes[0], "key", level="ALL")
    ahead = cluster.leader()
    number = cluster.member_id(ahead)
    others = [node for node in cluster.nodes if node is not ahead]
    copies = [copy_directory(node, tmp_path / str(node.number)) for node in others]
    fill(cluster)
    write(ahead, "lost", "a lost value", level="ALL")
    write(ahead, "lost too", level="ALL")
    for node in cluster.nodes:
        node.kill()
    for node, copy in zip(others, copies, strict=True):
        restore_directory(node, copy)
        node.start()
    # Their term must exceed that of the former leader.
    for _ in range(3):
        eventually(lambda: cluster.leader().call("CLUSTER", "FAILOVER") == b"OK", "another leader")
    write(others[0], "later")
    ahead.spawn()
    check_replaced(cluster, ahead, number)
    assert "the cluster has lost acknowledged writes" in ahead.log()
    assert (read_locally(ahead, "lost"), read_locally(ahead, "later")) == (None, b"value")
    kept = ahead.dir / f"set-aside/member-{number}"
    assert ahead.blob_files() == []
    assert [path.read_bytes()[: len(BLOB)] for path in kept.glob("blobs/??/*")] == [BLOB]
    exported = run_larder("export", "keys.json", "--format", "json", "--data-dir", kept, cwd=tmp_path)
    assert exported.returncode == 10, "the bucket is not exported"
    assert "a lost value" in (tmp_path / "keys.json").read_text()


def test_each_damaged_file_is_replaced_at_startup(start_cluster):
    """The first node knows its cluster only from its files."""
    cluster = start_cluster()
    write(cluster.nodes[0], "key", level="ALL")
    node = cluster.nodes[0]
    node.flags += ["--cluster-secret", (node.dir / "CLUSTER-SECRET").read_text().strip()]
    (node.dir / "CLUSTER-SECRET").write_bytes(b"\xff")
    for name in ("journal", "checkpoints/0001.ckpt", "VOTE", "MANIFEST", "FEATURES", "all records"):
        number = cluster.member_id(node)
        write(node, "marker", marker("damaged") if name == "journal" else name, level="ALL")
        write(node, "after", level="ALL")
        write(node, "after", level="ALL")
        node.kill()
        if name == "journal":
            # A damaged body would be repaired.
            assert damage(node.dir, ["damaged"], heads=True)
        elif name == "all records":
            shutil.rmtree(node.dir / "journal")
            for checkpoint in node.dir.glob("checkpoints/*"):
                checkpoint.unlink()
        else:
            flip_bit(node.dir / name, 17)
        node.spawn()
        check_replaced(cluster, node, number)
    assert len(list(node.dir.glob("set-aside/*"))) == 6
    assert node.log().count("this node rejoins its cluster as a new member") == 6


def test_a_damaged_sole_member_exits_with_status_6(start_cluster):
    cluster = start_cluster(size=1, peers=True)
    (node,) = cluster.nodes
    node.kill()
    for name in ("MANIFEST", "MEMBERS", "VOTE", "checkpoints/0001.ckpt"):
        before = files_of(node)
        flip_bit(node.dir / name, 17)
        node.spawn()
        assert node.wait() == 6, name
        flip_bit(node.dir / name, 17)
        assert files_of(node) == before and not (node.dir / "RETIRED").exists()


def test_a_leader_that_cannot_read_its_log_restores_it(start_cluster):
    cluster = start_cluster(peers=True)
    write(cluster.nodes[0], "key", level="ALL")
    behind = cluster.follower()
    behind.kill()
    write(cluster.running()[0], "missed", "a damaged value")
    write(cluster.running()[0], "after")
    leader = cluster.leader()
    number = cluster.member_id(leader)
    flip_bit_in(leader, b"a damaged value")
    behind.start()
    eventually(lambda: read_locally(behind, "missed") == b"a damaged value", "the follower catches up")
    # After an election, the other node may have sent the entry. Then only the scrub finds the damage.
    wait_until_repaired(leader)
    assert "restored a damaged record" in leader.log() and cluster.member_id(leader) == number


@pytest.mark.parametrize("damaged", ["journal", "checkpoint"])
def test_a_snapshot_spreads_no_damage(start_cluster, damaged):
    cluster = start_cluster(peers=True)
    write(cluster.nodes[0], "key", level="ALL")
    write(cluster.nodes[0], "old", "a damaged value", level="ALL")
    wiped = cluster.follower()
    wiped.kill()
    wipe(wiped)
    write(cluster.running()[0], "after")
    leader = cluster.leader()
    if damaged == "journal":
        flip_bit_in(leader, b"a damaged value")
    else:
        flip_bit(leader.dir / "checkpoints/0001.ckpt", 60)
    wiped.spawn()
    eventually(lambda: read_locally(wiped, "old") == b"a damaged value", "the wiped node has an intact copy")
    cluster.wait_until_whole()
    assert "damaged at " not in wiped.log()
    assert "damaged at " in leader.log() or cluster.last_leader() is not leader


def test_a_member_that_restarts_itself_does_not_tell_systemd_that_it_stops(start_cluster, tmp_path):
    cluster = start_cluster(peers=True)
    node = cluster.follower()
    number, copy = cluster.member_id(node), copy_directory(node, tmp_path / "copy")
    write(cluster.leader(), "key", level="ALL")
    node.kill()
    restore_directory(node, copy)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        node.env["NOTIFY_SOCKET"] = str(node.home / "notify")
        systemd.bind(node.env["NOTIFY_SOCKET"])
        node.spawn()
        check_replaced(cluster, node, number)
        assert node.stop() == 0
        systemd.sendto(b"end", node.env["NOTIFY_SOCKET"])
        assert list(iter(lambda: systemd.recv(64), b"end")).count(b"STOPPING=1") == 1


def test_a_retired_member_can_be_rescued_if_the_others_are_lost(start_cluster):
    cluster = start_cluster(size=2, peers=True)
    write(cluster.nodes[0], "key", level="ALL")
    lost, survivor = cluster.nodes
    cluster.discard(lost)
    survivor.kill()
    (survivor.dir / "RETIRED").write_text("reason=the data directory was rolled back\n")
    assert run_larder("cluster", "rescue", "--data-dir", survivor.dir).returncode == 0
    survivor.start()
    eventually(lambda: survivor.call("GET", "key") == b"value", "it serves")


def test_a_node_restarts_itself_after_its_program_file_was_replaced(start_cluster, tmp_path):
    """A package upgrade does that. A follower restarts when it needs a damaged page."""
    cluster = start_cluster(FINDABLE, peers=True).prevent_elections()
    leader, node = cluster.leader(), cluster.follower()
    node.program = shutil.copy(node.program, tmp_path / "larder")
    node.restart()
    os.unlink(node.program)
    items = [Item(0, "hash", number) for number in range(300)]
    write_and_apply(cluster, leader, 0, [item.add() for item in items])
    spill(leader, node)
    compact(leader, node)
    assert damage(node.dir, [items[0].name])
    write_and_apply(cluster, leader, 0, [items[0].change()])
    check(node, items)
    assert "restarting in order to repair it" in node.log()


def test_a_copy_from_when_the_node_was_the_only_member_forms_no_second_cluster(start_cluster, tmp_path):
    cluster = start_cluster(size=1)
    (first,) = cluster.nodes
    write(first, "key", "stale")
    old = copy_directory(first, tmp_path / "old")
    cluster.add()
    cluster.add()
    write(first, "key", level="ALL")
    first.kill()
    restore_directory(first, old)
    first.spawn()
    check_replaced(cluster, first, 1)


def test_a_damaged_member_stays_while_the_others_need_its_vote_and_its_blob_files(start_cluster):
    cluster = start_cluster(FINDABLE, peers=True).prevent_elections()
    fill(cluster)
    absent = cluster.follower()
    absent.kill()
    other, node = cluster.leader(), cluster.follower()
    names = [f"/v1/blobs/files/{number}" for number in range(20)]
    for name in names:
        eventually(lambda name=name: node.http().request("PUT", name, BLOB).status == 204, "the blob is stored")
    stall(other, [node])
    # Now only the damaged member has these blobs.
    for path in other.blob_files():
        if not any((absent.dir / "blobs").glob(f"*/{path.name}")):
            path.unlink()
    eventually(lambda: "the other members would have no majority" in node.log(), "it asks for its removal")
    write(node, "while damaged")
    assert not (node.dir / "RETIRED").exists()
    number = cluster.member_id(node)
    absent.start()
    check_replaced(cluster, node, number)
    assert undisturbed(lambda: sum(path.stat().st_size > len(BLOB) for path in absent.blob_files())) == len(names) + 1


def test_a_node_that_cannot_get_a_copy_asks_less_and_less_often(start_cluster):
    cluster = start_cluster(size=1, peers=True)
    (first,) = cluster.nodes
    write(first, "lost", content("lost", 8000))
    first.restart()
    assert damage(first.dir, ["lost"])
    second = cluster.create_node(*first.flags)
    second.env = first.env
    second.spawn()
    eventually(lambda: "trying again in 2s" in second.log(), "the pause grows")
    assert "cannot repair a damaged value" in first.log()
    write(first, "key")


def test_an_old_copy_at_another_address_does_not_replace_a_stopped_member(start_cluster, tmp_path):
    cluster = start_cluster(size=0)
    for node in cluster.create_peers(3):
        node.env["LARDER_CLUSTER_PEERS"] = node.env["LARDER_CLUSTER_PEERS"].replace("127.0.0.1", "localhost")
        node.spawn()
    original, other, _ = cluster.nodes
    write(other, "key", level="ALL")
    old, number = copy_directory(original, tmp_path / "old"), cluster.member_id(original)
    original.kill()
    wipe(original)
    original.spawn()
    eventually(lambda: number not in other.members() and len(other.members()) == 3, "the member is replaced")
    eventually(original.is_serving, "its successor serves")
    original.kill()
    members = sorted(other.members())
    copy = cluster.create_node(*original.flags)
    copy.host, copy.ports["cluster"], copy.env = "127.0.0.9", original.cluster_port, original.env
    restore_directory(copy, old)
    copy.spawn()
    assert copy.wait() == 0 and "was removed from its cluster" in copy.log()
    assert sorted(other.members()) == members
