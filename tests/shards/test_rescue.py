"""`larder cluster rescue` with several survivors: its plan, what it refuses, and what it keeps."""

import contextlib
import shutil

import pytest

from tests.harness import Authority, encode, run_larder, wait_until
from tests.harness.features import start_pending_cluster
from tests.harness.files import contents
from tests.harness.health import QUIET_DISK, doctor, findings, wait_for_finding
from tests.harness.placement import check_readable, upload, wait_for_copies
from tests.harness.shards import TRANSIENT, detach, key_in, node_of, shards_of, spread, wait_until_settled

pytestmark = [pytest.mark.long, pytest.mark.elections]

FEW_FILES = "--partitions 8"
NAMES = [f"blob-{number}" for number in range(10)]
IN_USE, INCOMPLETE = 5, 10


def rescue(node, *flags, status=0):
    """Returns all that the command prints."""
    result = run_larder("cluster", "rescue", "--data-dir", node.dir, *flags)
    assert result.returncode == status, result
    return result.stdout + result.stderr


def call(node, db, *words):
    """Runs an idempotent command, and repeats it while a rescue restarts the node."""

    def attempt():
        with contextlib.closing(node.connect()) as client:
            client.call("SELECT", db)
            reply = client.call(*words)
        assert isinstance(reply, bytes | None), reply
        return [reply]

    return wait_until(attempt, f"{words[0]} is answered", ignore=TRANSIENT)[0]


def identities(node):
    return contents(node.dir, "**/MEMBERS")


def with_a_shorter_log(start_cluster):
    """Stops all four voters of shards 0 and 1. The first lacks a write in each, and the last two are lost."""
    cluster = start_cluster(FEW_FILES, "--shard-copies 4", size=4, peers=True)
    call(cluster.leader(), 0, "CLUSTER", "BLOBCOPIES", "ALL")
    detach(cluster, 1)
    behind, ahead, *lost = cluster.nodes
    behind.stop()
    for db in (0, 1):
        call(ahead, db, "SET", "key", "late")
    upload(ahead, NAMES)
    wait_until(lambda: len(ahead.blob_files()) == len(NAMES), "the survivor has the files")
    for node in lost:
        cluster.discard(node)
    ahead.kill()
    return cluster, behind, ahead


def test_one_command_continues_with_the_longest_logs(start_cluster):
    cluster, behind, ahead = with_a_shorter_log(start_cluster)
    ahead.start()
    before = identities(behind)
    for flags in [(), ("--shard", 1), ("--shard", "all")]:
        assert "has a longer log" in rescue(behind, *flags, status=1)
    behind.start()
    plan = rescue(behind, "--dry-run")
    assert plan.count("has no majority") == plan.count("will be removed") == 2 and "10, none lost" in plan, plan
    assert "add --yes" in rescue(behind, status=IN_USE)
    assert identities(behind) == before

    assert "The rescue is done" in rescue(behind, "--yes")
    assert [call(behind, db, "GET", "key") for db in (0, 1)] == [b"late"] * 2
    check_readable(behind, NAMES)
    cluster.wait_for_voters(2)
    wait_until_settled(cluster)
    assert "nothing to rescue" in rescue(ahead, "--yes")
    wait_until(lambda: ahead.cli("verify").returncode == 0, "the replicas are compared")
    assert list(behind.dir.glob("set-aside/member-*/journal")) and (behind.dir / "set-aside/shard-1").exists()


@pytest.mark.slow
def test_a_longer_log_that_returns_is_set_aside_only_with_force(start_cluster):
    cluster, behind, ahead = with_a_shorter_log(start_cluster)
    rescue(behind)
    cluster.heal()
    wait_until(lambda: "do not empty" in ahead.log(), "the log warns")
    assert "empty the data" not in ahead.log() + behind.log()
    assert "than the one that was rescued" in rescue(ahead, "--yes", status=1)
    assert "A second plan" in rescue(ahead, "--yes", "--force")
    assert [call(behind, db, "GET", "key") for db in (0, 1)] == [None, b"late"]
    cluster.wait_until_whole()


@pytest.mark.slow
def test_a_removed_node_returns_with_the_only_copy_of_a_blob_file(start_cluster):
    cluster = start_cluster(FEW_FILES, size=2)
    detach(cluster, 1)
    away, survivor = cluster.nodes
    cluster.make_leader(survivor)
    upload(survivor, NAMES)
    wait_for_copies(cluster, len(NAMES), copies=2)
    away.kill()
    survivor.kill()
    next(iter(survivor.blob_files())).unlink()
    assert "LOST: 1," in rescue(survivor, "--yes")
    cluster.heal()
    assert "an earlier rescue" in rescue(survivor, "--yes")
    wait_for_copies(cluster, len(NAMES), copies=2)
    check_readable(survivor, NAMES)
    wait_until((away.dir / "set-aside/shard-1").exists, "the superseded replica is set aside")


def test_a_lost_majority_that_returns_forms_no_second_database(start_cluster):
    cluster = start_cluster(FEW_FILES, QUIET_DISK)
    detach(cluster, 1)
    survivor, *lost = cluster.nodes
    for db in (0, 1):
        call(survivor, db, "LEVEL", "ALL", "SET", "key", "old")
    for node in lost:
        node.kill()
    survivor.kill()
    survivor.start()
    rescue(survivor, "--yes", "--force")
    for db in (0, 1):
        call(survivor, db, "SET", "key", "new")
    for node in lost:
        node.start()
    for node in cluster.nodes:
        wait_for_finding(node, "member-left-behind")
    # They remember it after a power failure.
    for node in cluster.nodes:
        node.kill()
    for node in lost:
        node.start()
        wait_for_finding(node, "member-left-behind")
    with lost[0].connect() as main, lost[1].connect() as detached:
        main.send(encode("SET", "key", "diverged"))
        detached.send(encode("SELECT", 1) + encode("SET", "key", "diverged"))
        assert detached.read() == b"OK"
        assert all("CLUSTERDOWN" in str(client.read()) for client in (main, detached))
    assert doctor(lost[0]).stdout.startswith("WARNING member-left-behind")

    survivor.start()
    wait_for_finding(survivor, "member-left-behind")
    rescue(survivor, "--yes", "--force")
    cluster.wait_until_whole()
    assert [call(lost[0], db, "GET", "key") for db in (0, 1)] == [b"new"] * 2
    wait_until(lambda: "member-left-behind" not in findings(survivor), "the finding clears")
    wait_until(lambda: survivor.cli("verify").returncode == 0, "the members compute the same checksums")


def test_a_member_that_was_rescued_alone_beside_its_cluster_is_reported(start_cluster):
    cluster = start_cluster(FEW_FILES, QUIET_DISK)
    rescued, other, _ = cluster.nodes
    rescued.stop()
    rescue(rescued, "--force")
    rescued.start()
    for node in (rescued, other):
        wait_for_finding(node, "split-brain")
        assert call(node, 0, "SET", "key", "x") == b"OK"
    wait_until(lambda: other.cli("remove", 1).returncode == 0, "the member is removed")
    for node in (rescued, other):
        wait_until(lambda node=node: "split-brain" not in findings(node), "the finding clears")


def test_a_stopped_member_leaves_shards_with_a_majority_alone(start_cluster):
    cluster = start_cluster(FEW_FILES)
    detach(cluster, 1)
    stopped, other, _ = cluster.nodes
    stopped.stop()
    call(other, 1, "SET", "key", "acknowledged")
    before = identities(stopped)
    for flags in [("all",), (1,), ("all", "--force")]:
        assert "Shard 1 has a majority" in rescue(stopped, "--shard", *flags)
    assert "second database" in rescue(stopped, status=1)
    assert identities(stopped) == before
    rescue(stopped, "--force")
    assert "Shard 1 has a majority" in rescue(stopped, "--shard", "all"), "it remembers the former members"
    assert "has a leader" in rescue(stopped, "--yes", status=1)
    assert call(other, 1, "GET", "key") == b"acknowledged"


@pytest.mark.slow
@pytest.mark.parametrize("loses_main", [True, False])
def test_only_the_shards_without_a_majority_are_rescued(start_cluster, loses_main):
    cluster = start_cluster(FEW_FILES, size=5, peers=True)
    spread(cluster, 1, 8)
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, len(NAMES))
    shards = wait_until_settled(cluster)["shards"]
    members = {shard["shard"]: {replica["member"] for replica in shard["replicas"]} for shard in shards}
    pairs = ({one, other} for group in members.values() for one in group for other in group if one < other)
    lost = next(
        pair
        for pair in pairs
        if (pair <= members[0]) == loses_main and not all(pair <= group for group in members.values())
    )
    keys = {shard["shard"]: key_in(shard) for shard in shards_of(cluster.leader(), 1)}
    for key in keys.values():
        call(cluster.leader(), 1, "LEVEL", "ALL", "SET", key, "early")
    wait_until(lambda: cluster.leader().cli("verify").returncode == 0, "every replica has the writes")
    for node in [node_of(cluster, member) for member in lost]:
        cluster.discard(node)
    node, healthy = cluster.nodes[0], {shard for shard in keys if not lost <= members[shard]}
    for shard in healthy:
        call(node, 1, "SET", keys[shard], "late")

    plan = rescue(node, "--yes")
    for shard, key in keys.items():
        assert (f"Shard {shard} has a majority" in plan) == (shard in healthy), plan
        assert call(node, 1, "GET", key) == (b"late" if shard in healthy else b"early")
    check_readable(node, NAMES)
    for member in () if loses_main else lost:
        wait_until(lambda member=member: node.cli("remove", member).returncode == 0, "the lost member is removed")
    cluster.wait_for_voters(3)
    assert all(len(shard["replicas"]) == 3 for shard in wait_until_settled(cluster)["shards"])
    wait_for_copies(cluster, len(NAMES))
    for survivor in cluster.nodes:
        assert ("member of the rescued cluster" in survivor.log()) == loses_main
        assert not any((survivor.dir / f"set-aside/shard-{shard}").exists() for shard in healthy)


def test_the_plan_names_lost_shards_and_counts_lost_blob_files(start_cluster):
    cluster = start_cluster(FEW_FILES, size=2)
    detach(cluster, 1)
    survivor, lost = cluster.nodes
    upload(survivor, NAMES)
    wait_for_copies(cluster, len(NAMES), copies=2)
    survivor.stop()
    cluster.discard(lost)
    shutil.rmtree(survivor.dir / "shards")
    next(iter(survivor.blob_files())).unlink()
    survivor.start()
    plan = rescue(survivor, "--yes", status=INCOMPLETE)
    assert "Shard 1 has no intact replica" in plan and "Blob files: 10. LOST: 1," in plan, plan
    assert call(survivor, 0, "SET", "key", "x") == b"OK"


def test_an_interrupted_rescue_is_finished_by_the_next_one(start_cluster):
    cluster = start_cluster(FEW_FILES, "--shard-copies 2")
    voter, lost, storage = cluster.nodes
    upload(voter, NAMES)
    cluster.discard(lost)
    # The order cannot be stored.
    (storage.dir / "RESCUE").mkdir()
    assert "repeat the command" in rescue(voter, "--yes", status=1)
    (storage.dir / "RESCUE").rmdir()
    wait_until(voter.is_serving, "the voter has restarted", ignore=TRANSIENT)
    storage.stop()
    assert "Start this node" in rescue(storage, "--yes")
    storage.start()
    cluster.wait_for_voters(2)
    assert set(voter.members()) == {1, 3}
    check_readable(storage, NAMES)


@pytest.mark.slow
def test_the_survivors_of_a_cluster_that_is_not_upgraded_rejoin(start_cluster):
    cluster = start_pending_cluster(start_cluster, 4)
    cluster.write("key")
    for node in cluster.nodes[:2]:
        cluster.discard(node)
    rescue(cluster.nodes[0], "--yes")
    cluster.wait_until_whole()
    assert call(cluster.nodes[1], 0, "GET", "key") == b"x"


@pytest.mark.slow
def test_a_survivor_that_needs_tls_is_not_taken_for_lost(start_cluster, tmp_path):
    authority = Authority(tmp_path / "authority", "authority")
    certificate, key = authority.sign("node")
    tls = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate]
    stopped = start_cluster("--cluster-tls", *tls, size=2).follower()
    stopped.stop()
    assert "its logs are unknown" in rescue(stopped, status=1)
    assert "Shard 0 has a majority" in rescue(stopped, "--dry-run", "--cluster-tls", *tls)


@pytest.mark.slow
def test_a_frozen_survivor_is_not_taken_for_lost(start_cluster):
    _, behind, ahead = with_a_shorter_log(start_cluster)
    ahead.start()
    ahead.pause()
    before = identities(behind)
    assert "may be frozen" in rescue(behind, "--yes", status=1)
    assert identities(behind) == before
    assert "may be frozen" in rescue(behind), "without --yes, it only warns"
    ahead.resume()


@pytest.mark.slow
@pytest.mark.parametrize("name", ["VOTE", "MEMBERS"])
def test_a_replica_without_its_identity_is_reported_and_kept(start_cluster, name):
    cluster, behind, ahead = with_a_shorter_log(start_cluster)
    next(ahead.dir.glob(f"shards/*/{name}")).write_bytes(b"damaged")
    cluster.heal()
    assert "VOTE or MEMBERS is unreadable" in rescue(behind, "--yes", status=1)
    rescue(behind, "--yes", "--force")
    wait_until((ahead.dir / "set-aside/shard-1/journal").exists, "the longer log is set aside")


@pytest.mark.slow
def test_the_rescue_outwaits_the_longest_election_timeout(start_cluster):
    cluster = start_cluster(FEW_FILES)
    detach(cluster, 1)
    call(cluster.leader(), 0, "CONFIG", "SET", "cluster-election-timeout", 10000)
    survivor = cluster.follower()
    wait_until(lambda: survivor.call("CONFIG", "GET", "cluster-election-timeout")[1] == b"10000", "it is applied")
    for node in [node for node in cluster.nodes if node is not survivor]:
        cluster.discard(node)
    assert rescue(survivor, "--dry-run").count("has no majority") == 2


def test_a_replaced_group_with_a_leader_is_an_objection(start_cluster):
    cluster = start_cluster(FEW_FILES)
    detach(cluster, 1)
    stopped, other, _ = cluster.nodes
    stopped.stop()
    rescue(stopped, "--shard", 1, "--force")
    call(other, 1, "SET", "key", "acknowledged")
    assert "shard 1: the former group" in rescue(stopped, "--yes", status=1)


def test_the_survey_tries_the_previous_secret(start_cluster):
    stopped = start_cluster(FEW_FILES, size=2).follower()
    stopped.stop()
    path = stopped.dir / "CLUSTER-SECRET"
    previous = path.read_text().strip()
    path.write_text("a secret that the other node lacks")
    assert "--cluster-previous-secret" in rescue(stopped, "--dry-run", status=1)
    assert "Shard 0 has a majority" in rescue(stopped, "--dry-run", f"--cluster-previous-secret={previous}")
