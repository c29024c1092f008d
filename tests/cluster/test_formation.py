"""How nodes find their cluster: `--cluster-peers`, `--join`, and a first node that starts on an empty directory."""

import contextlib
import os
import socket
import urllib.error
import urllib.request

import pytest

from tests.harness import Node, run_larder, wait_until
from tests.harness.cluster import PEERS_SECRET
from tests.harness.faults import wipe
from tests.harness.throttle import Throttle


def wait_for_log(node: Node, text: str) -> None:
    wait_until(lambda: node.check_running() or text in node.log(), f"node {node.number} logs `{text}`")


def probe(node: Node, path: str) -> int:
    try:
        return urllib.request.urlopen(f"http://{node.host}:{node.admin_port}{path}", timeout=10).status
    except urllib.error.HTTPError as error:
        return error.code


def cluster_ids(nodes: list[Node]) -> set[bytes]:
    return {node.call("CLUSTER", "MYID")[:32] for node in nodes}


@pytest.mark.long
@pytest.mark.parametrize("last", [0, 2])
@pytest.mark.elections
def test_peers_form_one_cluster_when_the_last_has_started(start_cluster, last):
    cluster = start_cluster(size=0)
    nodes = sorted(cluster.create_peers(3), key=lambda node: node.cluster_port)
    late = nodes.pop(last)
    for node in nodes:
        node.spawn()
    for node in nodes:
        wait_for_log(node, f"no answer from 127.0.0.1:{late.cluster_port} (Connection refused (os error 111))\n")
        assert (probe(node, "/health/live"), probe(node, "/health/ready")) == (200, 503)
        assert not (node.dir / "MEMBERS").exists()
    assert nodes[0].stop() == 0
    nodes[1].kill()
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_whole()
    assert len(cluster_ids(cluster.nodes)) == 1
    assert sorted(late.members()) == [1, 2, 3]
    assert late.call("LEVEL", "ALL", "SET", "key", "value") == b"OK"
    assert late.call("CLUSTER", "FEATURES")[3] == []
    for node in cluster.nodes:
        assert node.stop() == 0
        assert run_larder("check", "--data-dir", node.dir).returncode == 0
    cluster.heal()
    cluster.wait_until_whole()
    assert late.call("GET", "key") == b"value"


@pytest.mark.long
@pytest.mark.elections
def test_formation_resumes_after_a_crash_with_the_same_cluster(start_cluster):
    """The third peer cannot write its agreement at first, so that the others wait with theirs."""
    cluster = start_cluster(size=0)
    first, second, third = sorted(cluster.create_peers(3), key=lambda node: node.cluster_port)
    (third.dir / "FORMING.tmp").mkdir()

    def has_agreed() -> bool:
        if third.process is None or third.process.poll() is not None:
            third.process = None
            third.spawn()
        return (first.dir / "FORMING").exists()

    first.spawn()
    second.spawn()
    wait_until(has_agreed, "the first peer has a plan")
    agreed = (first.dir / "FORMING").read_bytes()[16:32].hex().encode()
    for node in cluster.nodes:
        node.process.kill()
        node.wait()
        assert not (node.dir / "MEMBERS").exists()
    (third.dir / "FORMING.tmp").rmdir()
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_whole()
    assert cluster_ids(cluster.nodes) == {agreed}
    assert not any((node.dir / "FORMING").exists() for node in cluster.nodes)


@pytest.mark.long
@pytest.mark.elections
def test_peers_with_different_settings_or_leftover_files_form_no_cluster(start_cluster):
    cluster = start_cluster(size=0)
    first, second, odd = cluster.create_peers(3)
    first.spawn()
    second.spawn()
    odd.env["LARDER_PARTITIONS"] = "8"
    odd.spawn()
    wait_for_log(first, "partitions=8")
    odd.kill()
    del odd.env["LARDER_PARTITIONS"]
    for leftover in ("blobs/00/file", "set-aside/member-1/VOTE"):
        wipe(odd)
        (odd.dir / leftover).parent.mkdir(parents=True)
        (odd.dir / leftover).write_text("kept")
        first.kill()
        first.log_path.write_text("")
        first.spawn()
        odd.spawn()
        wait_for_log(first, "has files of an earlier cluster")
        odd.kill()
        assert (odd.dir / leftover).read_text() == "kept"
    assert not any((node.dir / name).exists() for node in cluster.nodes for name in ("FORMING", "MEMBERS"))


@pytest.mark.long
@pytest.mark.elections
def test_a_single_node_with_data_becomes_the_first_member_and_an_unlisted_node_joins(start_cluster, start_server):
    single = start_server()
    single.call("SET", "key", "value")
    single.stop()
    cluster = start_cluster(size=0)
    nodes = cluster.create_peers(2)
    nodes[1].dir = single.dir
    cluster.create_node("--cluster-secret", PEERS_SECRET).env = nodes[0].env
    for node in cluster.nodes:
        node.spawn()
    cluster.wait_until_whole()
    assert [node.call("GET", "key") for node in cluster.nodes] == [b"value"] * 3


@pytest.mark.long
def test_a_single_node_with_data_does_not_join_a_cluster(start_cluster, start_server):
    cluster = start_cluster(size=1, peers=True)
    single = start_server()
    single.call("SET", "key", "value")
    single.stop()
    node = cluster.create_node("--cluster-secret", PEERS_SECRET, "--data-dir", single.dir)
    ran = run_larder(*node.command()[1:], env=os.environ | cluster.nodes[0].env)
    assert ran.returncode == 2 and "has the data of a single node" in ran.stderr, ran
    single.start()
    assert single.call("GET", "key") == b"value"


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--cluster-peers a,b", "needs the same `cluster-secret`"),
        ("--cluster-peers a,b:x --cluster-secret s", "`b:x` is not a valid node address"),
        ("--cluster-peers a,b --join a --cluster-secret s", "not both"),
    ],
)
def test_invalid_settings_are_explained(start_server, flags, message):
    ran = run_larder(*start_server(flags, ports=["cluster"], start=False).command()[1:])
    assert ran.returncode == 2 and message in ran.stderr, ran


@pytest.mark.long
def test_join_waits_for_the_first_node_but_not_for_another_secret(start_cluster):
    cluster = start_cluster(size=0)
    first = cluster.create_node("--cluster-secret secret")
    second = cluster.create_node(f"--join 127.0.0.1:{first.cluster_port} --cluster-secret secret")
    second.spawn()
    wait_for_log(second, "waiting for the cluster: no answer from")
    first.spawn()
    cluster.wait_until_whole()
    wrong = cluster.create_node(f"--join 127.0.0.1:{first.cluster_port} --cluster-secret other")
    ran = run_larder(*wrong.command()[1:])
    assert ran.returncode == 1 and "different cluster secret" in ran.stderr, ran


def start_with_fixed_secret(start_cluster):
    cluster = start_cluster(size=0)
    cluster.create_node("--cluster-secret secret").start()
    cluster.add()
    cluster.add()
    assert cluster.nodes[0].call("LEVEL", "ALL", "SET", "key", "value") == b"OK"
    return cluster


@pytest.mark.long
@pytest.mark.elections
def test_a_wiped_first_node_never_serves_the_clients_of_its_former_cluster(start_cluster):
    """It rejoins if a member connects within its first second. On a busy machine that may be too late; then it stops."""
    cluster = start_with_fixed_secret(start_cluster)
    first, *others = cluster.nodes
    first.kill()
    wipe(first)
    first.spawn()

    def has_ended() -> bool:
        assert all(node.try_call("GET", "key") is not None for node in others)
        return first.process.poll() == 2 or first.try_call("GET", "key") == b"value"

    wait_until(has_ended, "the first node has rejoined or stopped")
    if first.process.poll() is None:
        cluster.wait_until_whole()
        assert sorted(first.members()) == [2, 3, 4]


@pytest.mark.long
@pytest.mark.elections
def test_a_fenced_node_acknowledges_nothing_while_its_log_is_blocked(start_cluster, tmp_path):
    cluster = start_with_fixed_secret(start_cluster)
    first, *others = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    wipe(first)
    log_path, first.log_path = first.log_path, tmp_path / "pipe"
    os.mkfifo(first.log_path)
    with open(first.log_path, "r+b", buffering=0):
        first.spawn()
        first.log_path = log_path
        wait_until(lambda: first.call("SET", "key", "new") == b"OK", "it has formed a second cluster", ignore=OSError)
        assert first.call("EVAL", "for n = 1, 5000 do redis.log(redis.LOG_WARNING, 'x') end", 0) is None
        with first.connect() as client:
            for node in others:
                node.spawn()
            wait_until((first.dir / "FENCED").exists, "the first node is fenced")
            with contextlib.suppress(OSError):
                assert client.call("SET", "key", "lost") != b"OK"
        assert first.wait() == 2


@pytest.mark.long
@pytest.mark.elections
def test_a_second_cluster_stops_when_the_older_one_returns_but_a_rescued_one_does_not(start_cluster):
    cluster = start_with_fixed_secret(start_cluster)
    first, *others = cluster.nodes
    for node in cluster.nodes:
        node.kill()
    wipe(first)
    first.start()
    wait_until(first.is_serving, "the first node has formed a second cluster")
    for node in others:
        node.start()
    assert first.wait() == 2
    assert "--join 127.0.0.1:" in first.log()
    again = run_larder(*first.command()[1:])
    assert again.returncode == 2 and "does not serve a second cluster" in again.stderr, again
    wait_until(lambda: others[0].call("GET", "key") == b"value", "the older cluster serves")

    (first.dir / "FENCED").unlink()
    assert run_larder("cluster", "rescue", "--data-dir", first.dir).returncode == 0
    first.log_path.write_text("")
    first.start()
    wait_for_log(first, "of another cluster")
    wait_until(lambda: first.call("SET", "key", "other") == b"OK", "the rescued node serves")
    assert others[0].call("GET", "key") == b"value"

    first.kill()
    wipe(first)
    first.flags += ["--join", f"127.0.0.1:{others[0].cluster_port}"]
    first.spawn()
    cluster.wait_until_whole()


@pytest.mark.long
@pytest.mark.elections
def test_a_peer_ignores_another_cluster_that_had_a_member_at_its_address(start_cluster):
    """Both have the same secret, and the new peer is listed under a name."""
    older, newer = start_cluster(peers=True), start_cluster(size=0)
    gone = older.follower()
    gone.kill()
    nodes = newer.create_peers(2)
    nodes[0].ports["cluster"] = gone.cluster_port
    for node in nodes:
        node.env["LARDER_CLUSTER_PEERS"] = ",".join(f"localhost:{peer.cluster_port}" for peer in nodes)
    nodes[0].spawn()
    # The members of the older cluster connect to it meanwhile.
    wait_until(lambda: "a member cannot be reached" in older.leader().log(), "the older cluster misses its member")
    nodes[1].spawn()
    newer.wait_until_serving()
    assert cluster_ids(nodes).isdisjoint(cluster_ids(older.running()))
    assert sorted(older.leader().members()) == [1, 2, 3]


@pytest.mark.long
@pytest.mark.elections
def test_peers_that_serve_different_clusters_say_so(start_cluster):
    """As after a restore on each node."""
    cluster = start_cluster(size=2, peers=True)
    for node in cluster.nodes:
        node.kill()
    for node in cluster.nodes:
        assert run_larder("cluster", "rescue", "--data-dir", node.dir).returncode == 0
    cluster.heal()
    wait_for_log(cluster.nodes[1], "serves another cluster with separate data")


class DropsFirstHandshake(Throttle):
    """Closes the first connection after the greeting, as a node does that is killed at that moment."""

    has_dropped = False

    def _serve(self, client: socket.socket) -> None:
        if self.has_dropped:
            return super()._serve(client)
        self.has_dropped = True
        with client:
            client.sendall(b"LRDR1" + bytes(32))
            client.recv(1024)


def test_an_interrupted_handshake_does_not_keep_a_cluster_from_forming(start_cluster):
    cluster = start_cluster(size=0)
    (node,) = cluster.create_peers(1)
    node.env["LARDER_CLUSTER_PEERS"] = f"127.0.0.9:{node.cluster_port}"
    with DropsFirstHandshake(("127.0.0.9", node.cluster_port), (node.host, node.cluster_port), 1 << 30) as proxy:
        node.spawn()
        wait_until(lambda: node.check_running() or node.is_serving(), "the cluster has formed", timeout=20)
        assert proxy.has_dropped
