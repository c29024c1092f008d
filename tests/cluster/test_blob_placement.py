"""A cluster with more than three members stores each blob file three times, and rebalances by itself."""

import concurrent.futures
import http.client
import json
import re
import shutil
import statistics

import pytest

from tests.harness import Server, run_larder, wait_until
from tests.harness.catalog import change
from tests.harness.features import clear_features, upgrade
from tests.harness.files import undisturbed
from tests.harness.placement import (
    BUCKET,
    body_of,
    check_readable,
    holders,
    report,
    request,
    upload,
    wait_for_copies,
    wait_for_report,
)

FEATURE_BLOBS = 4
NAMES = [f"blob-{number}" for number in range(40)]


def set_everywhere(cluster, name, value):
    for node in cluster.running():
        change(node, "CONFIG", "SET", name, value)


@pytest.mark.long
@pytest.mark.elections
def test_a_cluster_grows_loses_a_node_and_shrinks(start_cluster):
    cluster = start_cluster()
    first = cluster.nodes[0]
    upload(first, NAMES)
    wait_for_copies(cluster, len(NAMES))
    later = [f"later-{number}" for number in range(40)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        uploads = pool.submit(upload, first, later)
        for _ in range(3):
            cluster.add()
        uploads.result()
    assert first.cli("wait", "--timeout", 100).returncode == 0
    found = wait_for_copies(cluster, 80)
    assert set().union(*found.values()) == set(cluster.nodes)
    assert re.search(r"#6 +up .*\n\nBlob files: .*3 copies", first.cli("status").stdout)

    lost = cluster.nodes[-1]
    lost.kill()

    def is_counted():
        short_count = sum(len(nodes) < 3 for nodes in holders(cluster.running()).values())
        return report(first)["under-replicated"] == short_count > 0

    wait_until(is_counted, "the missing copies are counted, but not replaced yet", ignore=(OSError, AssertionError))
    late = first.cli("wait", "--timeout", 0)
    assert late.returncode == 1 and "not healthy" in late.stderr, late
    check_readable(first, NAMES + later)
    set_everywhere(cluster, "cluster-repair-delay", 0)
    wait_for_copies(cluster, 80)
    set_everywhere(cluster, "cluster-repair-delay", 600)

    cluster.remove(lost)
    cluster.remove(cluster.leader())
    assert all(len(nodes) >= 3 for nodes in holders(cluster.nodes).values()), "the removal has waited for the copies"
    wait_for_copies(cluster, 80)
    check_readable(cluster.follower(), NAMES + later)
    for name in NAMES + later:
        assert request(cluster.nodes[0], "DELETE", f"/{name}")[0] == 204
    wait_for_copies(cluster, 0)


@pytest.mark.long
def test_the_copies_of_a_file_are_in_different_zones(start_cluster):
    cluster = start_cluster(size=5)
    zones = dict(zip(cluster.nodes, "aaabc", strict=True))
    upload(cluster.leader(), NAMES)
    # The voters begin to move after the first of these, so nodes may restart.
    for node, zone in zones.items():
        change(node, "CONFIG", "SET", "cluster-zone", zone)

    def is_spread():
        return all(sorted(map(zones.get, nodes)) == list("abc") for nodes in wait_for_copies(cluster, 40).values())

    wait_until(is_spread, "each zone has one copy")


@pytest.mark.long
def test_a_full_node_gets_no_files_and_too_many_refuse_uploads(start_cluster):
    cluster = start_cluster(size=4)
    upload(cluster.leader(), NAMES[:10])
    wait_for_copies(cluster, 10)
    leader = cluster.leader()
    one, other, _ = (node for node in cluster.nodes if node is not leader)

    def fill(node, count):
        assert node.call("CONFIG", "SET", "blob-free-min", 1 << 60) == b"OK"
        states = lambda: [member["state"] for member in report(leader)["members"]]
        wait_until(lambda: states().count("full") == count, "the leader knows it", ignore=(OSError, AssertionError))

    before = set(one.blob_files())
    fill(one, 1)
    upload(leader, NAMES[10:20])
    wait_for_copies(cluster, 20)
    assert set(one.blob_files()) == before
    fill(other, 2)
    status, body = request(leader, "PUT", "/refused", body_of("refused"))
    assert status == 507 and b"needs 3 copies, but 2 of the 4 members" in body, body
    check_readable(leader, NAMES[:20])
    wait_for_copies(cluster, 20)


@pytest.mark.long
@pytest.mark.elections
def test_damaged_missing_and_orphaned_files_are_repaired(start_cluster):
    """All members vote, so that each holder of a file can lead and read its own copy."""
    cluster = start_cluster("--shard-copies 4", size=4)
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, 40)
    node = cluster.follower()
    node.kill()
    deleted, missing, truncated, *_ = node.blob_files()
    orphan = node.dir / "blobs/00" / ("0" * 32)
    orphan.parent.mkdir(exist_ok=True)
    orphan.write_bytes(missing.read_bytes())
    name = next(name for name in NAMES if deleted.read_bytes().startswith(body_of(name)))
    assert request(cluster.leader(), "DELETE", f"/{name}")[0] == 204
    missing.unlink()
    node.start()
    wait_for_copies(cluster, 39)

    # Whichever of these copies a read tries first, it must get the right bytes.
    found = holders(cluster.nodes)[truncated.name]
    paths = [holder.dir / "blobs" / truncated.name[:2] / truncated.name for holder in found]
    intact = paths[0].read_bytes()
    damaged = next(name for name in NAMES if intact.startswith(body_of(name)))
    for path in paths[1:]:
        path.write_bytes(bytes(100) + intact[100:])

    for holder in found:
        cluster.make_leader(holder)
        assert request(holder, "GET", f"/{damaged}") == (200, body_of(damaged))

    def is_repaired():
        return all(path.read_bytes() == intact for path in paths)

    wait_until(is_repaired, "the damaged copies are replaced", ignore=FileNotFoundError)


@pytest.mark.long
def test_a_download_outlasts_the_deletion_of_its_blob(start_cluster):
    cluster = start_cluster(size=5)
    size, parts = 4 << 20, [f"part-{number}" for number in range(8)]
    upload(cluster.leader(), [])
    id_ = json.loads(request(cluster.leader(), "POST", "/large")[1])["upload"]
    for number, part in enumerate(parts):
        assert (
            request(cluster.leader(), "PUT", f"/large?upload={id_}&offset={number * size}", body_of(part, size))[0]
            == 204
        )
    assert request(cluster.leader(), "POST", f"/large?upload={id_}")[0] == 204
    upload(cluster.leader(), ["marker"])
    wait_for_copies(cluster, 9)
    connection = http.client.HTTPConnection("127.0.0.1", cluster.leader().http_port)
    connection.request("GET", f"{BUCKET}/large")
    response = connection.getresponse()
    for name in ("large", "marker"):
        assert request(cluster.leader(), "DELETE", f"/{name}")[0] == 204
    wait_until(lambda: len(holders(cluster.nodes)) < 9, "deletions are carried out")
    assert response.read() == b"".join(body_of(part, size) for part in parts)
    connection.close()
    wait_for_copies(cluster, 0)


@pytest.mark.long
def test_a_copy_shares_the_files_of_its_source(start_cluster):
    cluster = start_cluster(size=5)
    upload(cluster.leader(), NAMES[:12])
    wait_for_copies(cluster, 12)
    for name in NAMES[:12]:
        assert request(cluster.follower(), "PUT", f"/{name}.copy", b"", larder_copy_from=f"box/{name}")[0] == 204
    wait_for_copies(cluster, 24)
    # A member that is slow to answer gets its copy later, as a file of its own.
    link_counts = undisturbed(lambda: [path.stat().st_nlink for node in cluster.nodes for path in node.blob_files()])
    assert statistics.median(link_counts) == 2
    for name in NAMES[:12]:
        assert request(cluster.leader(), "DELETE", f"/{name}")[0] == 204
    wait_for_copies(cluster, 12)
    for name in NAMES[:12]:
        assert request(cluster.leader(), "GET", f"/{name}.copy") == (200, body_of(name))


@pytest.mark.long
def test_a_backup_of_any_member_has_all_blobs(start_cluster, tmp_path):
    cluster = start_cluster(size=5)
    upload(cluster.leader(), NAMES)
    follower = cluster.follower()
    wait_for_copies(cluster, 40)
    run_larder("backup", tmp_path / "backups", "--port", follower.port, check=True)
    with Server(http=True, ports=["cluster"]) as restored:
        (backup,) = (path for path in (tmp_path / "backups").iterdir() if path.is_dir())
        run_larder("restore", backup, "--data-dir", restored.dir, check=True)
        restored.start()
        check_readable(restored, NAMES)
    follower.stop()
    checked = run_larder("check", "--data-dir", follower.dir, check=True).stdout
    assert "no problem" in checked and "are on other members" in checked, checked


@pytest.mark.long
@pytest.mark.elections
def test_a_rescued_cluster_gets_its_files_from_the_former_members(start_cluster, tmp_path):
    cluster = start_cluster(size=5)
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, 40)
    survivor = cluster.leader()
    # Every file has a copy on one of any three members.
    other, third, *lost = (node for node in cluster.nodes if node is not survivor)
    for node in cluster.nodes:
        node.kill()
    for node in lost:
        cluster.discard(node)
    rescued = run_larder("cluster", "rescue", "--data-dir", survivor.dir, check=True).stdout
    cluster_id = re.search("--keep-blobs ([0-9a-f]+)", rescued)[1]
    survivor.start()
    wait_for_report(cluster, unavailable=40 - len(survivor.blob_files()))
    partial = run_larder("backup", tmp_path, "--port", survivor.port)
    assert partial.returncode == 10 and f"lacks {40 - len(survivor.blob_files())} blob files" in partial.stderr, partial
    # This one was about to be replaced.
    (other.dir / "RETIRED").write_text(f"reason=damage\ncluster={'0' * 32}\nmember=2\n")
    for node in (other, third):
        node.flags = [f"--join={survivor.host}:{survivor.cluster_port}", f"--keep-blobs={cluster_id}"]
        node.start()
        cluster.wait_until_joined(node)
    wait_for_copies(cluster, 40)
    check_readable(third, NAMES)
    third.restart()
    cluster.wait_until_whole()
    assert len(list((third.dir / "set-aside").iterdir())) == 1, "the flag has no effect on a member of this cluster"


@pytest.mark.long
@pytest.mark.elections
def test_a_dead_member_with_the_only_copies_needs_lose_blobs(start_cluster):
    cluster = start_cluster(size=4)
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, 40)
    lost = cluster.follower()
    member, only = cluster.member_id(lost), lost.blob_files()[0].name
    lost.kill()
    for node in cluster.running():
        if (path := node.dir / "blobs" / only[:2] / only).exists():
            path.write_bytes(b"")
    wait_until(lambda: "1 blob files are on no member" in cluster.leader().cli("remove", member).stderr, "a refusal")
    wait_until(
        lambda: (
            member not in cluster.leader().members()
            or cluster.leader().cli("remove", member, "--lose-blobs").returncode == 0
        ),
        "it is removed",
    )
    cluster.discard(lost)
    wait_for_report(cluster, state="degraded", unavailable=1, under_replicated=0)


@pytest.mark.long
@pytest.mark.elections
def test_a_member_that_cannot_list_its_files_counts_as_down(start_cluster):
    cluster = start_cluster("--cluster-repair-delay 0", size=4)
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, 40)
    faulty = cluster.follower()
    directory = faulty.blob_files()[0].parent
    faulty.kill()
    shutil.rmtree(directory)
    directory.touch()
    faulty.start()
    others = [node for node in cluster.nodes if node is not faulty]
    wait_until(
        lambda: report(cluster.leader())["state"] == "degraded", "it is reported", ignore=(OSError, AssertionError)
    )
    cluster.remove(faulty)
    assert [len(nodes) for nodes in holders(others).values()] == [3] * 40


@pytest.mark.long
def test_a_read_reports_a_lost_file(start_cluster):
    cluster = start_cluster(size=4)
    upload(cluster.leader(), ["lost"])
    wait_for_copies(cluster, 1)
    for node in cluster.nodes:
        for path in node.blob_files():
            path.unlink()
    assert request(cluster.leader(), "GET", "/lost")[0] == 500
    wait_for_report(cluster, state="degraded", unavailable=1)


@pytest.mark.long
def test_a_full_leader_transfers_the_leadership(start_cluster):
    cluster = start_cluster(size=4)
    full = cluster.leader()
    assert full.call("CONFIG", "SET", "blob-free-min", 1 << 60) == b"OK"
    wait_until(lambda: cluster.leader() is not full, "another member leads")
    upload(full, [])
    wait_until(lambda: request(full, "PUT", "/one", body_of("one"))[0] == 204, "uploads are accepted")


def test_setting_the_copies_does_not_count_as_using_blobs(start_cluster):
    """That would rule out point-in-time recovery."""
    node = start_cluster(size=1).nodes[0]
    assert node.call("CLUSTER", "BLOBCOPIES", "ALL") == b"OK"
    assert node.call("SAVE") == b"OK"
    node.stop()
    assert not (node.dir / "MANIFEST").read_bytes()[14] & FEATURE_BLOBS


@pytest.mark.long
def test_moves_are_throttled_and_shown(start_cluster):
    cluster = start_cluster("--move-rate 1kb", size=4)
    upload(cluster.leader(), NAMES)
    added = cluster.add()
    shown = r"Blob files: moving, 3 copies.* misplaced.*\n\nto member +files +done +copied +seconds left\n(.*\n)*5 +[1-9]\d* +0 "
    wait_until(lambda: re.search(shown, added.cli("moves").stdout), "the move is shown")
    set_everywhere(cluster, "move-rate", 0)
    wait_for_copies(cluster, 40)
    assert added.blob_files()


@pytest.mark.long
@pytest.mark.elections
def test_an_upgraded_cluster_keeps_all_copies_until_they_are_set(start_cluster):
    cluster = start_cluster(size=1)
    first = cluster.nodes[0]
    first.stop()
    clear_features(first)
    first.start()
    for _ in range(3):
        cluster.add()
    upload(first, NAMES)
    refused = first.cli("blob-copies", 3)
    assert refused.returncode == 1 and "cluster upgrade" in refused.stderr, refused
    upgrade(first)
    wait_for_report(cluster, state="balanced", copies="all")
    wait_for_copies(cluster, 40, copies=4)
    assert not (first.dir / "blobs/PLACED").exists()
    for wrong in (1, 101, "many"):
        assert "from 2 to 100" in first.cli("blob-copies", wrong).stderr
    for setting, copies in ((2, 2), ("all", 4)):
        wait_until(lambda setting=setting: first.cli("blob-copies", setting).returncode == 0, "it is set")
        wait_for_copies(cluster, 40, copies)
        assert first.call("FLUSHALL") == b"OK"
        cluster.leader().restart()
        wait_for_report(cluster, state="balanced", copies=str(setting))
        check_readable(first, NAMES)
