"""If requests fail, a finding says so, beneath its cause."""

import contextlib
import os
import re
import shutil
import subprocess
import time

import pytest
from botocore.exceptions import ClientError

from tests.harness import Server, encode, run_larder, wait_until
from tests.harness.certificates import Authority
from tests.harness.disk import DISK_BYTES, Disk
from tests.harness.faults import flip_bit
from tests.harness.health import CRITICAL, QUIET_DISK, doctor, findings, report, wait_for_finding
from tests.harness.placement import body_of, request, upload, wait_for_copies, wait_for_report
from tests.harness.ports import free_port
from tests.harness.s3_server import S3Server
from tests.harness.shards import key_in, shards_of, spread

needs_loop_devices = pytest.mark.skipif(not os.access("/dev/loop-control", os.W_OK), reason="needs loop devices")


def causes(server: Server) -> list[tuple[str, str | None]]:
    return [(finding["code"], finding["cause"]) for finding in report(server)["findings"]]


def wait_until_clear(*servers: Server) -> None:
    def is_clear() -> bool:
        assert [finding for server in servers for finding in report(server)["findings"]] == []
        return True

    wait_until(is_clear, "the findings clear", timeout=30, ignore=AssertionError)


def in_box(*names: str) -> list[dict[str, str]]:
    return [{"bucket": "box", "name": name} for name in names]


@pytest.mark.long
def test_only_failures_of_the_server_are_findings_and_they_clear(start_server):
    server = start_server(QUIET_DISK, kind=S3Server)
    upload(server, ["kept"])
    with server.connect() as blocked:
        blocked.send(encode("BLPOP", "nothing", 0))
        assert server.call("SET", "key", "value") == b"OK"
        for command in (("INCR", "key"), ("NOSUCH",), ("EVAL", "return redis.error_reply('CLUSTERDOWN no')", 0)):
            assert isinstance(server.call(*command), Exception)
        assert request(server, "GET", "/absent")[0] == 404
        assert causes(server) == []

        assert server.call("CONFIG", "SET", "blob-free-min", 1 << 60) == b"OK"
        assert request(server, "PUT", "/new", body_of("new"))[0] == 507
        with pytest.raises(ClientError):
            server.client().put_object(Bucket="box", Key="new", Body=body_of("new"))
        assert wait_for_finding(server, "uploads-failing", cause="blob-space-full")["summary"].startswith("2 uploads")
        printed = doctor(server)
        assert printed.returncode == CRITICAL and printed.stdout.startswith("WARNING blob-space-full")

        assert server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1) == b"OK"
        wait_until(lambda: server.http().request("PUT", "/v1/kv/key", b"value").status == 507)
        assert wait_for_finding(server, "writes-refused", cause="memory-full")["detail"].startswith("OOM")

        assert server.call("CONFIG", "SET", "maxmemory", 0, "blob-free-min", 0) == b"OK"
        wait_until_clear(server)


def test_refused_connections_are_reported(start_server):
    server = start_server(QUIET_DISK, http=True)
    with server.connect() as client:
        assert client.call("CONFIG", "SET", "maxclients", 1) == b"OK"
        with server.connect() as refused:
            assert "max number of clients" in str(refused.read())
        assert client.call("CONFIG", "SET", "maxclients", 100) == b"OK"
    assert causes(server) == [("connections-refused", None)]


@pytest.mark.slow
@pytest.mark.elections
def test_a_write_with_an_unknown_outcome_is_reported(start_cluster):
    cluster = start_cluster(QUIET_DISK, "--partitions 4", size=2)
    leader = cluster.leader()
    cluster.follower().pause()
    assert isinstance(leader.try_call("SET", "key", "value"), OSError)
    wait_for_finding(leader, "requests-interrupted", cause="member-down")


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_slow_syncs_are_reported(start_server):
    server = start_server(QUIET_DISK, "--sync always", http=True)
    delay = f"strace -f -qq -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_exit=1500000 -p {server.pid}"
    with subprocess.Popen(delay.split()) as tracer:
        try:
            wait_until(lambda: server.call("INCR", "key") and "disk-slow" in findings(server), "the disk is slow")
        finally:
            tracer.terminate()
    wait_until_clear(server)


@pytest.mark.long
def test_damaged_blobs_of_a_single_node_are_named(start_server):
    server = start_server(QUIET_DISK, kind=S3Server)
    files = {}
    for name in ("flipped", "missing", "quarantined", "sound"):
        upload(server, [name])
        file = server.call("BLOB", "OPEN", "box", name)[6][0].decode()
        files[name] = server.dir / "blobs" / file[:2] / file
    with server.connect() as client:
        # The damaged blobs are on a later page.
        client.pipeline([("BLOB", "PUT", "box", f"a{number}", "x") for number in range(1100)])
    wait_until(lambda: all(path.exists() for path in files.values()), "the files are settled")
    server.stop()
    (server.dir / "blobs/bad").mkdir()
    files["quarantined"].rename(server.dir / "blobs/bad" / files["quarantined"].name)
    server.start()
    flip_bit(files["flipped"], 1000)
    files["missing"].unlink()
    assert request(server, "GET", "/flipped")[0] == 500
    with pytest.raises(ClientError):
        server.client().get_object(Bucket="box", Key="missing")
    wait_for_finding(server, "blobs-damaged", blobs=in_box("flipped", "missing", "quarantined"))
    assert causes(server) == [("blobs-damaged", None), ("downloads-failing", "blobs-damaged")]
    assert "\n  box/flipped\n" in doctor(server).stdout
    assert server.call("ACL", "SETUSER", "limited", "on", ">pw", "~box/m*", "+@all") == b"OK"
    assert findings(server, Authorization="Bearer limited:pw")["blobs-damaged"]["blobs"] == in_box("missing")

    flip_bit(files["flipped"], 1000)
    upload(server, ["missing"])
    assert request(server, "DELETE", "/quarantined")[0] == 204
    wait_until(lambda: "blobs-damaged" not in findings(server), "the finding clears")


def test_a_certificate_from_another_ca(start_server, start_cluster, tmp_path):
    right, wrong, port = Authority(tmp_path / "right", "right"), Authority(tmp_path / "wrong", "wrong"), free_port()
    certificate, key = wrong.sign("node")
    files = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", right.certificate)
    server = start_server(QUIET_DISK, "--tls-auth-clients optional --tls-port", port, *files, http=True)
    assert causes(server) == [], "the CA may be that of the clients' certificates"
    assert run_larder("doctor", "--port", port, "--cacert", right.certificate).returncode == 1
    wait_for_finding(server, "certificate-untrusted")
    assert run_larder("doctor", "--port", port, "--cacert", wrong.certificate).returncode == 0

    (node,) = start_cluster(QUIET_DISK, "--cluster-tls", *files, size=1).nodes
    assert doctor(node).stdout.startswith("CRITICAL certificate-untrusted")
    assert node.call("CONFIG", "SET", "tls-ca-cert-file", str(wrong.certificate)) == b"OK"
    assert "certificate-untrusted" not in findings(node)


@pytest.mark.long
@pytest.mark.elections
def test_a_dead_node_comes_before_the_shards_that_it_stops(start_cluster):
    cluster = start_cluster(QUIET_DISK, "--partitions 4", size=2)
    spread(cluster, 0, 4)
    survivor = cluster.leader()
    wait_for_finding(survivor, "no-fault-tolerance", severity="notice")
    cluster.follower().kill()
    wait_until(lambda: str(survivor.try_call("GET", "key")).startswith("CLUSTERDOWN"))
    found = causes(survivor)
    assert found[0] == ("member-down", None) and ("requests-failing", "member-down") in found
    assert found.count(("shard-no-quorum", "member-down")) == 4
    printed = doctor(survivor).stdout
    assert re.findall(r"^(?:CRITICAL|WARNING) (\S+):", printed, re.MULTILINE) == ["member-down"], printed
    assert "unavailable. (3 more like this)" in printed and "larder cluster rescue" in printed


@pytest.mark.slow
@pytest.mark.elections
def test_every_node_names_the_unavailable_blobs(start_cluster):
    cluster, names = start_cluster(QUIET_DISK, "--partitions 4", size=4), [f"blob-{number}" for number in range(20)]
    (storage,) = set(cluster.nodes) - cluster.wait_for_voters()
    assert cluster.leader().call("CLUSTER", "BLOBCOPIES", 2) == b"OK"
    wait_for_report(cluster, state="balanced", files=0)
    upload(cluster.leader(), names)
    wait_for_report(cluster, files=len(names))
    holders = wait_for_copies(cluster, len(names), copies=2)
    nodes = {name: holders[cluster.leader().call("BLOB", "OPEN", "box", name)[6][0].decode()] for name in names}
    lost = next(pair for pair in nodes.values() if storage in pair)
    for node in lost:
        node.kill()
    blobs = in_box(*sorted(name for name in names if nodes[name] == lost))
    for node in cluster.running():
        wait_for_finding(node, "blobs-unavailable", blobs=blobs, cause="member-down")


def send_writes(server: Server, stack: contextlib.ExitStack, keys: list[str]) -> None:
    """Sends small and large writes on more connections than the server has threads, and awaits no reply."""
    for size in (10, 10, 10, 300_000, 300_000):
        for key in keys:
            stack.enter_context(server.connect()).send(encode("SET", key, bytes(size)))


@pytest.mark.slow
@pytest.mark.netns
@pytest.mark.parametrize("sync", ["always", "everysec"])
@needs_loop_devices
def test_a_single_node_reports_that_its_disk_hangs(start_server, sync):
    server = start_server(QUIET_DISK, "--segment-bytes 4mb --sync", sync, http=True, start=False)
    server.env["TOKIO_WORKER_THREADS"] = "2"
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", DISK_BYTES)) as disk:
        server.start()
        with contextlib.ExitStack() as stack:
            disk.freeze()
            send_writes(server, stack, ["a", "b"])
            wait_for_finding(server, "requests-hanging", cause="disk-stalled")
            assert doctor(server).stdout.startswith("CRITICAL disk-stalled")
        disk.thaw()
        wait_until_clear(server)


@pytest.mark.slow
@pytest.mark.netns
@needs_loop_devices
@pytest.mark.elections
def test_a_leader_reports_that_its_disk_hangs(start_cluster):
    cluster = start_cluster(QUIET_DISK, "--partitions 4 --segment-bytes 4mb", password="secret")
    spread(cluster, 0, 4)
    leader = cluster.leader()
    keys = [key_in(shard) for shard in shards_of(leader, 0)]
    with contextlib.ExitStack() as stack:
        leader.disk.freeze()
        stack.enter_context(leader.connect()).send(encode("SELECT", 1) + encode("SET", "key", "value"))
        send_writes(leader, stack, keys)
        wait_for_finding(leader, "thread-stalled", cause="disk-stalled")
        assert doctor(leader).stdout.startswith("CRITICAL disk-stalled")
    cluster.heal()
    wait_until_clear(*cluster.nodes)


@pytest.mark.slow
@pytest.mark.netns
@pytest.mark.elections
def test_a_broken_link_is_named_and_needs_no_rescue(start_cluster):
    cluster = start_cluster(QUIET_DISK, "--partitions 4 --segment-bytes 4mb")
    spread(cluster, 0, 4)
    one, other = cluster.leader(), cluster.follower()
    member = cluster.member_id(other)
    cluster.block(one, other)
    wait_for_finding(one, "link-broken", member=member)
    for node in cluster.nodes:
        wait_for_finding(node, "link-broken")
        printed = doctor(node).stdout
        assert printed.startswith("WARNING link-broken") and "rescue" not in printed, printed
    cluster.heal()
    wait_until_clear(*cluster.nodes)


@pytest.mark.long
def test_the_log_has_the_time_to_restore_after_a_flush(start_server, tmp_path):
    archive = tmp_path / "archive"
    server = start_server("--archive-interval 1 --archive", archive)
    assert server.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all") == b"OK"
    assert server.call("SET", "key", "value") == server.call("BLOB", "CREATE", "box") == b"OK"
    first = max(wait_until(lambda: int(server.info()["archive_from_time"])), time.time())
    wait_until(lambda: first < int(server.info()["archive_until_time"]), "the archive has the writes")
    with server.connect("ann", "pw") as client:
        assert client.call("FLUSHALL") == client.call("EVAL", "return redis.call('FLUSHDB')", 0) == b"OK"
        assert client.call("BLOB", "DROP", "box") == 1
    server.stop()
    logged = re.findall(r"(FLUSHALL|FLUSHDB|bucket box) .*--until (\S+)`.*user.*ann", server.log())
    assert [what for what, _ in logged] == ["FLUSHALL", "FLUSHDB", "bucket box"]
    restored = start_server(start=False)
    done = run_larder("restore", archive, "--until", logged[0][1], "--data-dir", restored.dir)
    assert done.returncode == 0, done
    restored.start()
    assert restored.call("GET", "key") == b"value"


@pytest.mark.long
@pytest.mark.elections
def test_no_removal_is_advised_without_a_majority(start_cluster):
    cluster = start_cluster(size=2)
    survivor = cluster.leader()
    cluster.follower().kill()
    wait_for_finding(survivor, "no-quorum")
    advice = wait_for_finding(survivor, "member-down")["advice"]
    assert "cluster rescue" in advice
    assert "cluster remove" not in advice
