"""A reply that names a member has the port of the client's own transport."""

import contextlib
import re
import ssl

import pytest
import redis

from tests.harness import LARDER, Authority, Cluster, wait_until
from tests.harness.releases import OLD, needs_old_release
from tests.harness.resp import Connection
from tests.harness.shards import key_in, node_of, shards_of, spread, stabilize
from tests.harness.waiting import WAIT_SECONDS

pytestmark = pytest.mark.long

TRANSPORTS = pytest.mark.parametrize("is_tls", [False, True], ids=["plain", "tls"])


class Tls:
    """A certificate for all nodes, and clients that trust it."""

    def __init__(self, home):
        authority = Authority(home, "ours")
        certificate, key = authority.sign("node")
        self.flags = f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no"
        self.options = {"ssl": True, "ssl_ca_certs": str(authority.certificate)}
        self.context = ssl.create_default_context(cafile=authority.certificate)

    def connect(self, node, is_tls=True):
        connection = Connection(port_of(node, is_tls), timeout=WAIT_SECONDS)
        if is_tls:
            connection.socket = self.context.wrap_socket(connection.socket, server_hostname=node.host)
        return connection

    def call(self, node, *args):
        with self.connect(node) as connection:
            return connection.call(*args)


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    return Tls(tmp_path_factory.mktemp("tls") / "ca")


@pytest.fixture(scope="module")
def trio(tls):
    with Cluster(tls.flags, "--cluster-enabled=yes", ports=["tls"]) as cluster:
        yield cluster


def port_of(node, is_tls):
    return node.ports["tls"] if is_tls else node.port


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def numbers_in(reply):
    """Returns the numbers of a reply, including those in its strings."""
    return {int(number) for number in re.findall(r"(?<!\w)\d+(?!\w)", str(reply).replace("\\r\\n", " "))}


@TRANSPORTS
def test_descriptions_have_the_ports_of_the_transport(trio, tls, is_tls):
    leader, follower = trio.leader(), trio.follower()
    followers = [node for node in trio.nodes if node is not leader]
    others = [node for node in trio.nodes if node is not follower]
    every_port = {port_of(node, secure) for node in trio.nodes for secure in (False, True)}
    cases = [
        (follower, "SENTINEL GET-MASTER-ADDR-BY-NAME larder", [leader]),
        (follower, "SENTINEL MASTERS", [leader]),
        (follower, "SENTINEL MASTER larder", [leader]),
        (follower, "SENTINEL REPLICAS larder", trio.nodes),
        (follower, "SENTINEL SENTINELS larder", others),
        (follower, "CLUSTER SLOTS", trio.nodes),
        (follower, "CLUSTER NODES", trio.nodes),
        (follower, f"CLUSTER REPLICAS {trio.member_id(leader)}", followers),
        (follower, "CLUSTER MEMBERS", trio.nodes),
        (follower, "HEALTH", trio.nodes),
        (follower, "ROLE", [leader]),
        (leader, "ROLE", followers),
        (follower, "INFO replication", [leader]),
        (leader, "INFO replication", followers),
        (follower, "GET key", [leader]),
    ]
    for node, command, named in cases:
        with tls.connect(node, is_tls) as client:
            reply = client.call(*command.split())
        assert numbers_in(reply) & every_port == {port_of(one, is_tls) for one in named}, command


@TRANSPORTS
def test_cluster_shards_has_both_ports(trio, tls, is_tls):
    with tls.connect(trio.follower(), is_tls) as client:
        (shard,) = client.call("CLUSTER", "SHARDS")
    ports = {(node[b"port"], node.get(b"tls-port")) for node in map(fields, fields(shard)[b"nodes"])}
    assert ports == {(node.port, node.ports["tls"]) for node in trio.nodes}


@TRANSPORTS
def test_a_redirect_has_the_port_of_the_transport(trio, tls, is_tls):
    with tls.connect(trio.follower(), is_tls) as client:
        assert client.call("CLIENT", "CAPA", "redirect") == b"OK"
        assert str(client.call("FLUSHDB")) == f"REDIRECT 127.0.0.1:{port_of(trio.leader(), is_tls)}"


def test_each_subscriber_gets_one_switch_master_for_its_transport(trio, tls):
    former, successor = trio.leader(), trio.follower()
    (third,) = (node for node in trio.nodes if node not in (former, successor))
    with tls.connect(third, False) as plain, tls.connect(third, True) as secure:
        for client in (plain, secure):
            assert client.call("SUBSCRIBE", "+switch-master")[2] == 1
        trio.make_leader(successor)
        for is_tls, client in [(False, plain), (True, secure)]:
            move = f"127.0.0.1 {port_of(former, is_tls)} 127.0.0.1 {port_of(successor, is_tls)}"
            assert [client.read()[2].decode() for _ in range(2)] == [f"larder {move}", f"mymaster {move}"]
            assert client.call("PING") == [b"pong", b""]
    trio.term()


def test_an_announced_port_is_told_to_all_clients(trio, tls):
    leader, follower = trio.leader(), trio.follower()

    def told():
        ask = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "larder")
        return int(follower.call(*ask)[1]), int(tls.call(follower, *ask)[1])

    for announced, expected in [(7001, (7001, 7001)), (0, (leader.port, leader.ports["tls"]))]:
        assert leader.call("CONFIG", "SET", "cluster-announce-port", announced) == b"OK"
        wait_until(lambda expected=expected: told() == expected, f"clients are told {expected}", timeout=20)


def test_moved_to_another_shard_has_the_port_of_the_transport(start_cluster, tls):
    cluster = start_cluster(tls.flags, "--cluster-enabled=yes --partitions 2", ports=["tls"], size=2)
    spread(cluster, 0, 2)
    stabilize(cluster)
    for shard in shards_of(cluster.leader(), 0):
        master = node_of(cluster, shard["leader"])
        (other,) = (node for node in cluster.nodes if node is not master)
        for is_tls in (False, True):
            with tls.connect(other, is_tls) as client:
                reply = str(client.call("GET", key_in(shard)))
            assert re.fullmatch(rf"MOVED \d+ 127.0.0.1:{port_of(master, is_tls)}", reply)


@pytest.mark.elections
def test_libraries_work_with_a_cluster_that_has_only_tls(start_cluster, tls):
    cluster = start_cluster(tls.flags, "--cluster-enabled=yes", ports=["tls"])
    ports = {node.ports["tls"] for node in cluster.nodes}
    for node in cluster.nodes:
        node.kill()
        node.flags += ["--port", "0"]
    for node in cluster.nodes:
        node.spawn()

    def has_only_tls(node):
        (shard,) = tls.call(node, "CLUSTER", "SHARDS")
        listed = {(one.get(b"port"), one.get(b"tls-port")) for one in map(fields, fields(shard)[b"nodes"])}
        return node.is_ready() and listed == {(None, port) for port in ports}

    wait_until(lambda: all(map(has_only_tls, cluster.nodes)), "the new ports are known", timeout=30, ignore=OSError)
    addresses = [("127.0.0.1", port) for port in ports]
    sentinel_options = tls.options | {"socket_timeout": WAIT_SECONDS}
    sentinel = redis.Sentinel(addresses, sentinel_kwargs=sentinel_options, socket_timeout=WAIT_SECONDS, **tls.options)
    with contextlib.closing(sentinel.master_for("larder")) as master:
        assert master.set("key", "x")
    for host, port in addresses:
        with contextlib.closing(redis.RedisCluster(host, port, socket_timeout=WAIT_SECONDS, **tls.options)) as client:
            assert client.get("key") == b"x"
    members = cluster.nodes[0].http().request("GET", "/v1/health").json()["members"]
    assert {member["port"] for member in members} == ports


@needs_old_release
def test_members_of_the_previous_release_keep_their_answers(start_cluster, tls):
    cluster = start_cluster(tls.flags, ports=["tls"], program=OLD)
    old, new = cluster.leader(), cluster.follower()
    plain = {node.port for node in cluster.nodes}

    def listed(node):
        return {int(port) for port in re.findall(rb":(\d+)@", tls.call(node, "CLUSTER", "NODES"))}

    new.program = LARDER
    new.restart()
    wait_until(
        lambda: listed(new) == plain - {new.port} | {new.ports["tls"]}, "the old leader records the port", timeout=20
    )
    assert listed(old) == plain
    new.program = OLD
    new.restart()
    assert listed(new) == plain and new.call("SET", "key", "x") == b"OK"
