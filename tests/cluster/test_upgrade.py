"""`larder cluster upgrade`: a cluster uses new formats only after every member has accepted them.

Some tests need a build of release 2f690ea in LARDER_2F690EA.
"""

import shutil
import socket
import time

import pytest

from tests.harness import LARDER, Cluster, Node, Server, ServerDied, encode, run_larder, wait_until
from tests.harness.features import (
    NAMES,
    clear_features,
    features,
    has_accepted,
    is_upgraded,
    upgrade,
    wait_until_upgraded,
    with_checksum,
)
from tests.harness.releases import RELEASE_2F690EA, needs_2f690ea

DATA_CORRUPT, OTHER_RELEASE = 6, 9


def write(node: Node, key: str, level: str = "QUORUM") -> None:
    wait_until(lambda: node.call("LEVEL", level, "SET", key, "x") == b"OK", f"{key} is written", ignore=OSError)


def restart_with(node: Node, program: object) -> None:
    node.stop()
    node.program = program
    node.start()


def join_flags(node: Node) -> str:
    return f"--join {node.host}:{node.cluster_port} --cluster-secret {(node.dir / 'CLUSTER-SECRET').read_text()}"


def files_of(server: Server) -> dict[object, bytes]:
    """LOCK is left out, because every start writes its process ID there."""
    return {path: path.read_bytes() for path in server.dir.rglob("*") if path.is_file() and path.name != "LOCK"}


def assert_old_release_refuses(server: Server) -> None:
    if server.process:
        server.stop()
    before = files_of(server)
    server.program = RELEASE_2F690EA
    server.spawn()
    assert server.wait() == OTHER_RELEASE
    assert "only a later release" in server.log_tail()
    assert files_of(server) == before


@pytest.fixture
def pending(start_cluster) -> Cluster:
    """Three nodes of this release whose cluster is not upgraded."""
    cluster = start_cluster(size=1)
    first = cluster.nodes[0]
    first.stop()
    clear_features(first)
    first.start()
    cluster.add()
    cluster.add()
    return cluster


def test_a_single_node_upgrades_when_it_starts(server):
    assert server.call("SET", "key", "x") == b"OK"
    server.stop()
    clear_features(server)
    server.start()
    assert has_accepted(server)
    assert server.call("GET", "key") == b"x"
    ran = run_larder("cluster", "upgrade", "--port", server.port)
    assert (ran.returncode, "upgrades by itself" in ran.stdout) == (0, True)


@pytest.mark.long
def test_a_new_cluster_starts_upgraded(cluster):
    assert all(map(is_upgraded, cluster.nodes))
    assert "upgrade" not in cluster.follower().cli("status").stdout


@pytest.mark.long
@pytest.mark.elections
def test_an_upgrade_through_a_follower_survives_failover_restart_and_join(pending):
    assert not any(has_accepted(node) or (node.dir / "FEATURES").exists() for node in pending.nodes)
    follower = pending.follower()
    names = b", ".join(NAMES).decode()
    assert f"An upgrade is pending ({names}). Run `larder cluster upgrade`" in follower.cli("status").stdout
    assert not any(map(has_accepted, pending.nodes))
    upgrade(follower)
    assert all(map(has_accepted, pending.nodes))
    wait_until_upgraded(*pending.nodes)
    assert "upgrade" not in follower.cli("status").stdout
    upgrade(follower)

    pending.leader().kill()
    write(pending.follower(), "after the failover")
    assert all(map(is_upgraded, pending.running()))
    for node in pending.running():
        node.kill()
    pending.heal()
    assert all(map(is_upgraded, pending.nodes))
    pending.wait_until_serving()
    joined = pending.add()
    assert is_upgraded(joined)
    assert joined.call("GET", "after the failover") == b"x"


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["start", "remove"])
@pytest.mark.elections
def test_a_dead_member_blocks_the_upgrade(pending, remedy):
    dead = pending.follower()
    dead.kill()
    blocker = f"member {dead.number} (127.0.0.1:{dead.cluster_port}) cannot be reached"
    for node in pending.running():
        assert blocker in node.cli("status").stdout
        ran = node.cli("upgrade")
        assert (ran.returncode, blocker in ran.stderr) == (1, True)
    assert not any(map(has_accepted, pending.nodes))
    if remedy == "start":
        dead.start()
    else:
        pending.remove(dead)
    upgrade(pending.leader())
    wait_until_upgraded(*pending.nodes)


@pytest.mark.long
@pytest.mark.elections
def test_a_member_that_cannot_write_its_manifest_blocks_the_upgrade(pending):
    broken = pending.follower()
    (broken.dir / "MANIFEST.tmp").mkdir()
    blocker = f"member {broken.number} (127.0.0.1:{broken.cluster_port}) cannot write its manifest"
    wait_until(lambda: blocker in pending.leader().cli("upgrade").stderr, "the upgrade names the member")
    assert all(features(node)[b"enabled"] == [] for node in pending.nodes)
    (broken.dir / "MANIFEST.tmp").rmdir()
    upgrade(broken)
    wait_until_upgraded(*pending.nodes)


@pytest.mark.long
@pytest.mark.elections
def test_a_member_that_missed_the_upgrade_learns_it_from_a_snapshot(pending, tmp_path):
    behind = pending.follower()
    rest = [node for node in pending.nodes if node is not behind]
    behind.stop()
    shutil.copytree(behind.dir, tmp_path / "before")
    behind.start()
    upgrade(rest[0])
    behind.stop()
    shutil.rmtree(behind.dir)
    shutil.copytree(tmp_path / "before", behind.dir)
    # After a restart, the log begins at the last checkpoint, and the leader forgets what the members had stored.
    write(rest[0], "missed")
    for node in rest:
        assert node.call("SAVE") == b"OK"
    for node in rest:
        node.restart()
        write(node, "missed")
    behind.start()
    wait_until(lambda: "installed the snapshot" in behind.log(), "it gets a copy")
    wait_until_upgraded(behind)
    write(behind, "caught up", "ALL")


@pytest.mark.long
@pytest.mark.elections
def test_a_backup_keeps_the_features_that_it_was_taken_with(pending, start_server, tmp_path):
    follower = pending.follower()
    write(follower, "key", "ALL")
    assert run_larder("backup", tmp_path / "before", "--port", follower.port).returncode == 0
    upgrade(follower)
    wait_until_upgraded(follower)
    assert run_larder("backup", tmp_path / "after", "--port", follower.port).returncode == 0
    for name, enabled in (("before", []), ("after", NAMES)):
        restored = start_server(ports=["cluster"], start=False)
        assert run_larder("restore", tmp_path / name, "--data-dir", restored.dir).returncode == 0
        assert has_accepted(restored) == bool(enabled)
        restored.start()
        assert restored.call("GET", "key") == b"x"
        assert features(restored)[b"enabled"] == enabled


@pytest.mark.long
@pytest.mark.elections
def test_only_an_administrator_can_upgrade(pending):
    for node in pending.nodes:
        assert node.call("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-@admin") == b"OK"
    for node in pending.nodes:
        connection = node.connect("app", "secret")
        assert connection.call("CLUSTER", "FEATURES")[2:4] == [b"pending", NAMES]
        assert str(connection.call("CLUSTER", "UPGRADE")).startswith("NOPERM")
    assert not any(map(has_accepted, pending.nodes))


def test_a_damaged_or_newer_features_file_is_refused(start_cluster):
    node = start_cluster(size=1).nodes[0]
    node.stop()
    intact = (node.dir / "FEATURES").read_bytes()
    for content, status in ((intact[:-1], DATA_CORRUPT), (with_checksum(intact[:-6] + b"\x80\x01"), OTHER_RELEASE)):
        (node.dir / "FEATURES").write_bytes(content)
        node.spawn()
        assert node.wait() == status


@pytest.mark.long
@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.elections
def test_followers_do_not_forward_clients_to_a_wiped_leader(pending, is_enabled):
    """The wiped node forms a new cluster with the same secret and address. Writes that reached it would be lost."""
    first, *rest = pending.nodes
    if is_enabled:
        upgrade(first)
        wait_until_upgraded(*pending.nodes)
    pending.make_leader(first)
    write(first, "before", "ALL")
    secret = (first.dir / "CLUSTER-SECRET").read_text().strip()
    # The followers must not elect a leader before the wiped node is back.
    for node in rest:
        node.pause()
    first.kill()
    shutil.rmtree(first.dir)
    first.flags += ["--cluster-secret", secret]
    first.start()
    wait_until(first.is_serving, "the wiped node serves")
    for node in rest:
        node.resume()
    for node in rest:
        write(node, f"through {node.number}")
    assert rest[0].call("DBSIZE") == 3
    assert first.wait() == 2
    assert "does not serve a second cluster" in first.log()


@pytest.mark.long
@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.elections
def test_a_slow_client_of_a_follower_gets_its_whole_reply_after_a_transfer(pending, is_enabled):
    if is_enabled:
        upgrade(pending.nodes[0])
        wait_until_upgraded(*pending.nodes)
    elements = [bytes([number]) * 1_000_000 for number in range(24)]
    first, second, third = pending.nodes
    wait_until(lambda: first.call("RPUSH", "queue", *elements) == len(elements), "the list is written")
    pending.make_leader(first)
    with second.connect() as slow:
        slow.send(encode("LPOP", "queue", len(elements)))
        assert slow.socket.recv(1, socket.MSG_PEEK) == b"*"
        pending.make_leader(third)
        # Longer than a follower waits for a silent former leader.
        time.sleep(2.5)
        assert slow.read() == elements


@pytest.mark.long
@needs_2f690ea
@pytest.mark.elections
def test_an_old_member_blocks_the_upgrade_and_the_others_can_be_downgraded(start_cluster):
    cluster = start_cluster(program=RELEASE_2F690EA)
    old, *new = cluster.nodes
    for node in new:
        restart_with(node, LARDER)
    blocker = f"member 1 (127.0.0.1:{old.cluster_port}) runs an old release"
    for leader in (old, new[1]):
        cluster.make_leader(leader)
        for node in new:
            assert blocker in node.cli("status").stdout
            ran = node.cli("upgrade")
            assert (ran.returncode, blocker in ran.stderr) == (1, True)
    cluster.make_leader(old)
    assert old.cli("status").returncode == 0
    assert "runs an old release" in old.cli("upgrade").stderr

    # A new node joins an old leader, and an old node joins a new leader.
    for leader, program in ((old, LARDER), (new[0], RELEASE_2F690EA)):
        cluster.make_leader(leader)
        joined = cluster.create_node(join_flags(leader))
        joined.program = program
        joined.start()
        cluster.wait_until_joined(joined)
    for node in cluster.nodes:
        restart_with(node, RELEASE_2F690EA)
        write(node, f"downgraded {node.number}", "ALL")
    assert old.call("DBSIZE") == len(cluster.nodes)


@pytest.mark.long
@needs_2f690ea
@pytest.mark.elections
def test_an_old_release_refuses_an_upgraded_cluster_and_cannot_join_it(start_cluster):
    cluster = start_cluster(program=RELEASE_2F690EA)
    write(cluster.leader(), "key")
    for node in cluster.nodes:
        restart_with(node, LARDER)
    upgrade(cluster.follower())
    assert cluster.follower().call("GET", "key") == b"x"
    late = cluster.create_node(join_flags(cluster.follower()))
    with pytest.raises(ServerDied, match="the cluster uses features that this node's release lacks"):
        late.start()
    cluster.discard(late)
    assert sorted(cluster.leader().members()) == [1, 2, 3]
    for node in cluster.nodes:
        assert_old_release_refuses(node)


@pytest.mark.long
@needs_2f690ea
def test_an_old_release_refuses_an_upgraded_single_node(start_server):
    server = start_server(program=RELEASE_2F690EA)
    assert server.call("SET", "key", "x") == b"OK"
    restart_with(server, LARDER)
    assert server.call("GET", "key") == b"x"
    assert_old_release_refuses(server)
