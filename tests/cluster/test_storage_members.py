"""Members beyond `shard-copies` have no keys. They serve clients, and take the place of a voter that is lost."""

import concurrent.futures
import contextlib
import random
import re
import shutil
import struct
import threading

import boto3
import pika
import pytest
from botocore.config import Config

from tests.harness import gearman, run_larder, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.cluster import Cluster
from tests.harness.features import start_pending_cluster, upgrade, with_checksum
from tests.harness.files import contents
from tests.harness.http import Http
from tests.harness.placement import check_readable, holders, report, upload, wait_for_copies, wait_for_report
from tests.harness.s3_server import KEY, SECRET
from tests.operations.recovery import restored

NAMES = [f"blob-{number}" for number in range(20)]
TRANSIENT = (OSError, EOFError, AssertionError)


def fill(cluster):
    change(cluster.leader(), "MSET", *(part for number in range(500) for part in (f"key-{number}", number)))
    upload(cluster.leader(), NAMES)
    wait_for_copies(cluster, len(NAMES))


def check_filled(node):
    wait_until(lambda: node.call("GET", "key-499") == b"499", "the keys are readable")
    check_readable(node, NAMES)


def storage_members(cluster):
    return [node for node in cluster.running() if not node.has_keys()]


def use_every_protocol(cluster):
    change(cluster.leader(), "FLUSHALL")
    for node in cluster.nodes:
        name = f"from-{node.number}"
        with contextlib.closing(node.connect()) as client:
            assert client.call("SET", name, "x") == b"OK"
        if not node.has_keys():
            assert node.info("replication")["slave_priority"] == "0"
            # A member with keys would answer these itself.
            with contextlib.closing(node.connect()) as client:
                assert [client.call("READONLY"), client.call("GET", name)] == [b"OK", b"x"]
            assert node.call("LEVEL", "ONE", "GET", name) == b"x"
            assert node.http().request("GET", f"/v1/kv/{name}", None, None, larder_level="one").body == b"x"
        assert node.http().request("GET", f"/v1/kv/{name}").body == b"x"
        s3 = boto3.client(
            "s3",
            endpoint_url=f"http://{node.host}:{node.s3_port}",
            aws_access_key_id=KEY,
            aws_secret_access_key=SECRET,
            region_name="us-east-1",
            config=Config(s3={"addressing_style": "path"}),
        )
        s3.put_object(Bucket="box", Key=name, Body=bytes(100_000))
        assert s3.get_object(Bucket="box", Key=name)["Body"].read() == bytes(100_000)
        with pika.BlockingConnection(pika.ConnectionParameters(node.host, node.amqp_port)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            channel.queue_declare(f"queue-{name}")
            channel.basic_publish("", f"queue-{name}", b"message")
            assert channel.basic_get(f"queue-{name}", auto_ack=True)[2] == b"message"
        with contextlib.closing(gearman.Gearman(node.gearman_port)) as client:
            client.submit(gearman.SUBMIT_JOB_BG, f"job-{name}", "", "work")
        assert cluster.leader().call("QLEN", f"job-{name}") == 1


@pytest.mark.long
def test_three_of_six_nodes_have_the_keys_and_all_serve_every_protocol(start_cluster):
    cluster = start_cluster(size=6, peers=True, s3=True, amqp=True, gearman=True)
    voters = cluster.wait_for_voters(3)
    change(cluster.leader(), "ACCESSKEY", "ADD", "default", KEY, SECRET)
    upload(cluster.leader(), [])
    use_every_protocol(cluster)
    for node in set(cluster.nodes) - voters:
        assert not any(name.startswith("db") for name in node.info("keyspace"))
        assert not any(b"from-" in segment for segment in contents(node.dir, "journal/*").values())
        wait_until(lambda node=node: Http(node.admin_port).request("GET", "/health/ready").status == 200, "it is ready")
    assert cluster.leader().info("replication")["connected_slaves"] == "2"
    assert len(re.findall(r"^\d +storage +\w+ +\S+ +-$", cluster.nodes[0].cli("status").stdout, re.MULTILINE)) == 3
    wait_until(lambda: cluster.nodes[0].cli("verify").returncode == 0, "the members with keys are compared")


@pytest.mark.long
@pytest.mark.elections
def test_a_killed_voter_is_replaced_and_deletes_its_keys_when_it_returns(start_cluster):
    cluster = start_cluster("--cluster-repair-delay 0", size=4)
    fill(cluster)
    (spare,) = storage_members(cluster)
    lost = cluster.leader()
    numbers = {node: cluster.member_id(node) for node in cluster.nodes}
    lost.kill()
    assert spare in cluster.wait_for_voters(3)
    wait_for_copies(cluster, len(NAMES))

    lost.start()
    assert lost not in cluster.wait_for_voters(3)
    assert {node: cluster.member_id(node) for node in cluster.nodes} == numbers
    assert lost.blob_files() and not (lost.dir / "set-aside").exists()
    # The former storage member is now needed for a majority.
    cluster.make_leader(spare)
    cluster.follower().kill()
    cluster.write("after")
    check_filled(lost)


@pytest.mark.long
@pytest.mark.elections
def test_shard_copies_adds_and_removes_voters(start_cluster):
    cluster = start_cluster(size=5)
    fill(cluster)
    for count in (5, 1, 3):
        change(cluster.nodes[-1], "CONFIG", "SET", "shard-copies", count)
        assert cluster.nodes[0].cli("wait", "--timeout", 100).returncode == 0
        roles = [row[b"role"] for row in cluster.leader().members().values()]
        assert roles.count(b"storage") == 5 - count, "`larder cluster wait` has waited for the keys"
        cluster.wait_for_voters(count)
    for node in cluster.nodes:
        node.kill()
    cluster.heal()
    cluster.wait_for_voters(3)
    check_filled(cluster.nodes[-1])
    wait_until(lambda: cluster.nodes[0].cli("verify").returncode == 0, "the copies are equal")


@pytest.mark.long
def test_a_voter_is_removed_only_after_its_successor_votes(start_cluster):
    cluster = start_cluster(size=5)
    fill(cluster)
    cluster.remove(cluster.follower())
    roles = sorted(row[b"role"] for row in cluster.leader().members().values())
    assert roles == [b"follower", b"follower", b"leader", b"storage"]
    (spare,) = storage_members(cluster)
    cluster.remove(spare)
    wait_for_copies(cluster, len(NAMES))
    check_filled(cluster.follower())


@pytest.mark.long
def test_the_voters_move_to_different_zones(start_cluster):
    cluster = start_cluster(size=5)
    zones = dict(zip(cluster.nodes, "aaabc", strict=True))
    for node, zone in zones.items():
        change(node, "CONFIG", "SET", "cluster-zone", zone)
    wait_until(lambda: sorted(map(zones.get, cluster.wait_for_voters(3))) == list("abc"), "each zone has a voter")
    zone_of = lambda node: node.call("CONFIG", "GET", "cluster-zone")[1].decode()
    assert wait_until(lambda: {node: zone_of(node) for node in zones}, ignore=TRANSIENT) == zones


@pytest.mark.long
@pytest.mark.elections
def test_a_node_keeps_its_clients_while_it_loses_and_gains_the_keys(start_cluster):
    cluster = start_cluster("--segment-bytes 1mb --maxmemory 4mb", size=2)
    values = {f"key-{number}": random.randbytes(20_000) for number in range(300)}
    for key, value in values.items():
        change(cluster.leader(), "SET", key, value)
    run_ids = [node.info("server")["run_id"] for node in cluster.nodes]
    for _ in range(3):
        moved, is_over = cluster.follower(), threading.Event()
        # Keys that are changed in place make this node's journal longer than the one that it will receive.
        change(cluster.leader(), "APPEND", "long", bytes(300_000))
        moved.call("SAVE")
        with moved.connect() as client, concurrent.futures.ThreadPoolExecutor() as pool:
            assert client.call("READONLY") == b"OK"
            wait_until(lambda client=client: client.call("STRLEN", "long"), "the follower has the write")
            reader = pool.submit(read_until, is_over, moved, values)
            try:
                for count in (1, 2):
                    change(cluster.leader(), "CONFIG", "SET", "shard-copies", count)
                    cluster.wait_for_voters(count)
            finally:
                is_over.set()
            reader.result()
            cluster.make_leader(moved)
            assert client.call("MGET", *list(values)[:20]) == list(values.values())[:20]
    assert [node.info("server")["run_id"] for node in cluster.nodes] == run_ids
    for node in cluster.nodes:
        node.restart(kill=True)
    cluster.wait_until_serving()
    with cluster.leader().connect() as client:
        assert all(client.call("GET", key) == value for key, value in values.items())


def read_until(is_over, node, values):
    """Reads spilled values from the node's own copy, while it has one."""
    while not is_over.wait(0.002):
        key = random.choice(list(values))
        assert node.call("LEVEL", "ONE", "GET", key) == values[key]


@pytest.mark.long
@pytest.mark.elections
def test_a_signal_ends_a_node_that_is_deleting_its_keys(start_cluster):
    cluster = start_cluster(size=2)
    demoted = cluster.follower()
    change(cluster.leader(), "CONFIG", "SET", "shard-copies", 1)
    while "deleting them" not in demoted.log():
        demoted.check_running()
    assert demoted.stop() == 0
    demoted.start()
    assert demoted not in cluster.wait_for_voters(1)


def test_a_rescue_cancels_the_deletion_of_the_keys(start_cluster):
    cluster = start_cluster(size=1)
    (node,) = cluster.nodes
    cluster.write("key")
    node.stop()
    # What a member leaves if it is stopped before it has deleted its keys.
    for name in ("journal", "checkpoints"):
        (node.dir / "incoming" / name).mkdir(parents=True)
    shutil.copy(node.dir / "MEMBERS", node.dir / "incoming")
    (node.dir / "incoming/WHOLE").touch()
    run_larder("cluster", "rescue", "--data-dir", node.dir, check=True)
    node.start()
    assert node.call("GET", "key") == b"x"


@pytest.mark.long
@pytest.mark.elections
def test_a_storage_member_with_a_later_term_than_the_leader_serves_again(start_cluster):
    """A voter that crashed as a candidate has such a term."""
    cluster = start_cluster("--shard-copies 1", size=2)
    (spare,) = storage_members(cluster)
    spare.stop()
    vote = bytearray((spare.dir / "VOTE").read_bytes()[:-4])
    struct.pack_into("<Q", vote, 40, 1000)
    (spare.dir / "VOTE").write_bytes(with_checksum(bytes(vote)))
    spare.start()
    cluster.wait_until_serving()
    wait_until(lambda: cluster.leader().last_term_led() > 1000, "the leader has a later term")


@pytest.mark.long
@pytest.mark.netns
def test_a_voter_whose_disk_is_frozen_is_replaced_and_waits_for_room_to_delete_its_keys():
    with Cluster("--cluster-repair-delay 0 --blob-free-min 0 --segment-bytes 1mb", size=4, elections=True) as cluster:
        leader, frozen = cluster.leader(), cluster.follower()
        if frozen.disk is None:
            pytest.skip("loop devices are not available")
        frozen.disk.freeze()
        cluster.write("key")
        roles = lambda: {row[b"port"]: row[b"role"] for row in leader.members().values()}
        wait_until(lambda: roles()[frozen.port] == b"storage", "it is replaced", timeout=120, ignore=TRANSIENT)
        frozen.kill()
        frozen.disk.fill()
        frozen.spawn()
        # The file system may free a few blocks late.
        wait_until(lambda: "cannot " in frozen.log().rpartition("data directory open")[2] or not frozen.has_keys())
        frozen.disk.repair()
        assert frozen not in cluster.wait_for_voters(3)
        assert frozen.log().count("data directory open") <= 4


@pytest.mark.long
@pytest.mark.elections
def test_a_move_that_must_wait_says_why(start_cluster):
    cluster = start_cluster(size=4)
    (spare,) = storage_members(cluster)
    assert spare.call("CONFIG", "SET", "blob-free-min", 1 << 60) == b"OK"
    spare.pause()
    first = cluster.nodes[0]
    wait_until(lambda: report(first)["members"][-1]["state"] == "away", "it is away", ignore=(*TRANSIENT, IndexError))
    change(first, "CONFIG", "SET", "shard-copies", 4)
    reason = "Keys: there are too few voters: waiting, because no other node is available and has room."
    wait_until(lambda: reason in first.cli("moves").stdout, "the reason is shown")
    metrics = lambda: Http(cluster.leader().admin_port).request("GET", "/metrics").body
    wait_until(lambda: re.search(rb"\nlarder_cluster_replica_moves 1\b", metrics()), "the move is counted")
    assert first.cli("wait", "--timeout", 0).returncode == 1
    # It has no room for blob files, but the keys may use the reserved space.
    spare.resume()
    cluster.wait_for_voters(4)


@pytest.mark.long
@pytest.mark.elections
def test_files_are_repaired_but_not_balanced_if_that_is_turned_off(start_cluster):
    cluster = start_cluster("--cluster-balance off")
    fill(cluster)
    added = cluster.add()
    wait_for_report(cluster, state="balanced", files=len(NAMES))
    assert not added.blob_files()
    voter = cluster.follower()
    voter.stop()
    missing = voter.blob_files()[0]
    missing.unlink()
    voter.start()
    wait_for_copies(cluster, len(NAMES))
    assert len(added.blob_files()) <= 1 and len(holders(cluster.nodes)[missing.name]) == 3
    change(added, "CONFIG", "SET", "cluster-balance", "on")
    wait_until(lambda: len(added.blob_files()) > 1, "files move")


@pytest.mark.long
def test_a_storage_member_copies_the_keys_for_a_backup_and_its_directory_has_none(start_cluster, tmp_path):
    cluster = start_cluster(size=4)
    fill(cluster)
    (spare,) = storage_members(cluster)
    backup = run_larder("backup", tmp_path / "backups", "--port", spare.port, check=True).stdout.split(": ")[0]
    with restored(backup) as server:
        check_filled(server)
    assert "stores no keys" in cluster.leader().cli("transfer", cluster.member_id(spare)).stderr
    run_larder("export", tmp_path / "live.json", "--format", "json", "--port", spare.port)
    assert "key-499" in (tmp_path / "live.json").read_text()
    assert spare.call("SAVE") == b"OK"
    assert spare.stop() == 0
    refusals = [
        run_larder(*tool, "--data-dir", spare.dir)
        for tool in (["cluster", "rescue"], ["export", tmp_path / "dump.rdb"])
    ]
    for refusal in refusals:
        assert refusal.returncode != 0 and "storage member" in refusal.stderr, refusal
    assert "no problem" in run_larder("check", "--data-dir", spare.dir, check=True).stdout
    files = spare.blob_files()
    spare.start()
    check_filled(spare)
    assert files and spare.blob_files() == files


@pytest.mark.long
@pytest.mark.elections
def test_a_storage_member_enforces_the_users_without_a_leader(start_cluster):
    cluster = start_cluster(size=4)
    (spare,) = storage_members(cluster)
    for user in ("ann", "bob"):
        change(spare, "ACL", "SETUSER", user, "on", ">pw", "~*", "+@all")
    spare.stop()
    change(cluster.leader(), "ACL", "DELUSER", "ann")
    cluster.leader().kill()
    spare.start()
    wait_until(lambda: not accepts(spare, "ann", "pw"), "it learns of the deletion")
    wait_until(lambda: b"user/ann" not in (spare.dir / "CATALOG").read_bytes(), "it has stored the deletion")
    for node in cluster.running():
        node.kill()
    spare.start()
    assert [accepts(spare, "ann", "pw"), accepts(spare, "bob", "pw")] == [False, True]
    assert "No member leads" in spare.cli("status").stdout
    assert Http(spare.admin_port).request("GET", "/health/ready").status == 503


@pytest.mark.long
def test_a_voter_whose_directory_is_from_its_time_as_a_storage_member_is_replaced(start_cluster, tmp_path):
    cluster = start_cluster(size=4)
    (spare,) = storage_members(cluster)
    number = cluster.member_id(spare)
    spare.stop()
    shutil.copytree(spare.dir, tmp_path / "old")
    spare.start()
    change(cluster.leader(), "CONFIG", "SET", "shard-copies", 4)
    cluster.wait_for_voters(4)
    spare.stop()
    shutil.rmtree(spare.dir)
    shutil.copytree(tmp_path / "old", spare.dir)
    spare.spawn()
    wait_until(lambda: number not in cluster.leader().members(), "its number is retired", ignore=TRANSIENT)
    assert spare in cluster.wait_for_voters(4)


@pytest.mark.long
@pytest.mark.elections
def test_an_upgraded_cluster_keeps_its_voters_and_the_place_of_a_removed_one(start_cluster):
    cluster = start_pending_cluster(start_cluster, 5)
    cluster.nodes[-1].kill()
    cluster.remove(cluster.nodes[-1])
    upgrade(cluster.nodes[0])
    wait_until(lambda: "Up to 5 members vote" in cluster.nodes[0].cli("upgrade").stdout, "the command says so")
    assert cluster.nodes[0].cli("wait", "--timeout", 100).returncode == 0
    added = cluster.add()
    assert cluster.nodes[0].cli("wait", "--timeout", 100).returncode == 0
    assert cluster.wait_for_voters(5) == set(cluster.nodes)
    upload(added, NAMES)
    wait_for_copies(cluster, len(NAMES), copies=5)
