"""`GET /v1/cluster` and the metrics show the disks of the members, the redundancy of the blob files, and moves."""

import contextlib
import json
import re
import shutil
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness import wait_until
from tests.harness.catalog import change
from tests.harness.placement import holders, upload, wait_for_copies, wait_for_report
from tests.harness.shards import spread

pytestmark = pytest.mark.long

NAMES = [f"blob-{number}" for number in range(30)]


def rows(node, **headers):
    """Returns the members by their port, or none during an election."""
    with contextlib.closing(node.http()) as client:
        reply = client.request("GET", "/v1/cluster", **headers)
    return {row["port"]: row for row in json.loads(reply.body)} if reply.status == 200 else {}


def wait_for_rows(node, condition, what, **headers):
    def find():
        found = rows(node, **headers)
        return found if found and condition(found) else None

    return wait_until(find, what, ignore=(OSError, TypeError, KeyError))


def summary(found):
    return next((row["blobs"] for row in found.values() if row["role"] == "leader"), None)


def wait_for_metrics(cluster, **wanted):
    """Waits until the leader has these values of `larder_blob_files_*`. Returns all of its metrics."""

    def find():
        with urllib.request.urlopen(f"http://127.0.0.1:{cluster.leader().admin_port}/metrics", timeout=30) as reply:
            found = {
                name: float(value) for name, value in re.findall(r"(?m)^larder_(\S+) (\S+)$", reply.read().decode())
            }
        return found if all(found.get(f"blob_files_{name}") == value for name, value in wanted.items()) else None

    return wait_until(find, f"the metrics show {wanted}", ignore=OSError)


def described_fields(node):
    """Returns the schemas of a member's fields in the OpenAPI description."""
    with contextlib.closing(node.http()) as client:
        route = json.loads(client.request("GET", "/v1/openapi.json").body)["paths"]["/v1/cluster"]["get"]
    return route["responses"]["200"]["content"]["application/json"]["schema"]["items"]["properties"]


def test_a_move_is_shown_with_its_progress(start_cluster):
    cluster = start_cluster(size=4)
    first = cluster.nodes[0]
    wait_for_report(cluster, state="balanced")
    upload(first, NAMES)
    wait_for_copies(cluster, len(NAMES))
    for node in cluster.nodes:
        change(node, "CONFIG", "SET", "move-rate", "64kb")
    assert first.call("CLUSTER", "BLOBCOPIES", 4) == b"OK"

    def estimated(found):
        return [row["move"] for row in found.values() if row["move"] and row["move"]["seconds-left"]]

    found = wait_for_rows(first, lambda found: summary(found)["state"] == "moving" and estimated(found), "a move")
    move = estimated(found)[0]
    assert 0 < move["files-done"] < move["files"] <= len(NAMES) and move["bytes-done"] > 0, move
    assert summary(found)["copies"] == "4"
    wait_until(lambda: wait_for_metrics(cluster).get("blob_files_misplaced"), "the metrics show misplaced files")
    assert described_fields(first)["move"]["properties"].keys() == move.keys()


@pytest.mark.elections
def test_disks_and_missing_copies_are_shown(start_cluster):
    cluster = start_cluster("--cluster-weight 2", size=4)
    first, last = cluster.nodes[0], cluster.nodes[-1]
    wait_for_report(cluster, state="balanced")
    upload(first, NAMES)
    wait_for_copies(cluster, len(NAMES))

    capacity = shutil.disk_usage(first.dir).total
    found = wait_for_rows(last, lambda found: summary(found)["state"] == "balanced", "the files are balanced")
    for row in found.values():
        storage = row["storage"]
        assert (storage["state"], storage["weight"], storage["capacity-bytes"]) == ("up", 2, capacity)
        assert 0 < storage["used-bytes"] < capacity
        assert row["move"] is None and (row["blobs"] is None) == (row["role"] != "leader")
    metrics = wait_for_metrics(cluster, under_replicated=0, unavailable=0, misplaced=0)
    for member in (row["member"] for row in found.values()):
        assert metrics[f'cluster_disk_bytes{{member="{member}"}}'] == capacity
        assert 0 < metrics[f'cluster_disk_free_bytes{{member="{member}"}}'] < capacity
    fields = described_fields(first)
    assert fields.keys() == found[last.port].keys()
    for name, value in (("storage", storage), ("blobs", summary(found))):
        assert fields[name]["properties"].keys() == value.keys()

    # One file is lost on every member, and the others lose their copy on the last one.
    files = holders(cluster.nodes)
    lost = next(iter(files))
    for path in [path for node in cluster.nodes for path in node.blob_files() if path.name == lost]:
        path.unlink()
    short_count = len(last.blob_files())
    last.kill()
    wanted = {"state": "degraded", "files": len(NAMES), "under-replicated": short_count, "unavailable": 1}
    wait_for_rows(first, lambda found: wanted.items() <= summary(found).items(), f"the response shows {wanted}")
    wait_for_metrics(cluster, under_replicated=short_count, unavailable=1)


@pytest.mark.elections
def test_members_are_listed_without_permission_for_blobs_and_without_a_leader(cluster):
    def has_only_members(found):
        return len(found) == 3 and all(
            row[name] is None for row in found.values() for name in ("storage", "move", "blobs")
        )

    for node in cluster.nodes:
        change(node, "ACL", "SETUSER", "watcher", "on", ">pw", "+cluster|members")
    survivor = cluster.follower()
    wait_for_rows(survivor, lambda found: all(row["storage"] for row in found.values()), "the disks are shown")
    found = wait_for_rows(survivor, lambda found: True, "members are listed", authorization="Bearer watcher:pw")
    assert has_only_members(found), found
    for node in cluster.nodes:
        if node is not survivor:
            node.kill()
    wait_until(lambda: b"cluster_state:fail" in survivor.call("CLUSTER", "INFO"), "the leader is missed")
    wait_for_rows(survivor, has_only_members, "members are listed without a leader")


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_reports_do_not_deadlock_with_updates_of_the_topology(start_cluster):
    """The race needs a thread to be preempted, so it shows best on a busy machine."""
    cluster = start_cluster("--segment-bytes 1mb", size=4)
    spread(cluster, 0, 4)
    commands = [["GET", "key"], *[["CLUSTER", "BLOBS"]] * 10, ["DBSIZE"]]

    def ask(node):
        with contextlib.closing(node.http()) as client:
            for _ in range(5000):
                assert client.request("POST", "/v1/pipeline", commands).status == 200

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(ask, [*[cluster.leader()] * 3, cluster.follower()]))
