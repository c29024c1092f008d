"""kalavara's and minikeyvalue's masters redirect a read to a member that stores the blob, and that member sends it."""

import base64
import contextlib
import hashlib
import urllib.parse

import pytest

from tests.harness import Cluster, Http, free_port, wait_until
from tests.harness.buckets import configure, policy, statement
from tests.harness.compat import follow_redirects
from tests.harness.placement import body_of, holders

SIZE = 512 << 10
APIS = ("kalavara", "minikeyvalue")


class Volumes(Cluster):
    """Four nodes with both masters. All but the last have volume ports."""

    def __init__(self):
        self.volume_ports = {}
        super().__init__(size=4, ports=APIS)

    def create_node(self, *flags):
        ports = {api: free_port() for api in APIS}
        has_volumes = len(self.nodes) < 3
        volumes = f"--kalavara-volume-port {ports['kalavara']} --minikeyvalue-volume-ports {ports['minikeyvalue']}"
        node = super().create_node(*flags, volumes if has_volumes else "")
        if has_volumes:
            self.volume_ports[node] = ports
        return node


@pytest.fixture(scope="module")
def volumes():
    with Volumes() as cluster:
        wait_until(lambda: all((node.dir / "blobs/PLACED").exists() for node in cluster.nodes), "files are placed")
        cluster.make_leader(cluster.nodes[0])
        cluster.term()
        yield cluster


class Blob:
    """A blob of one API. `holders` are the nodes that have its file."""

    def __init__(self, cluster, api, key):
        self.cluster, self.api = cluster, api
        self.master_path = f"/store/{key}" if api == "kalavara" else f"/{key}"
        digest = hashlib.md5(f"/{key}".encode()).hexdigest()
        encoded = base64.b64encode(f"/{key}".encode()).decode()
        self.volume_path = f"/{key}" if api == "kalavara" else f"/{digest[:2]}/{digest[2:4]}/{encoded}"
        self.holders = set()

    def at_master(self, method, body=None):
        return follow_redirects(self.cluster.nodes[0].ports[self.api], method, self.master_path, body)[:2]

    def at_volume(self, node, **headers):
        return follow_redirects(self.cluster.volume_ports[node][self.api], "GET", self.volume_path, **headers)[:2]

    def put(self, body):
        self.at_master("DELETE")
        before = holders(self.cluster.nodes)
        assert self.at_master("PUT", body)[0] == 201

        def placed():
            # In this order, because a move that ends between the two would leave the holders out of date.
            is_balanced = self.cluster.leader().cli("wait", "--timeout", 0).returncode == 0
            new = [nodes for file, nodes in holders(self.cluster.nodes).items() if file not in before]
            return new[0] if is_balanced and [len(nodes) for nodes in new] == [3] else None

        if len(body) == SIZE:
            self.holders = wait_until(placed, "the file has three copies")

    def redirect(self, node):
        """Returns the node to which the master on `node` redirects."""
        with contextlib.closing(Http(node.ports[self.api])) as client:
            target = urllib.parse.urlsplit(client.request("GET", self.master_path).headers["location"])
        return next(node for node, ports in self.cluster.volume_ports.items() if ports[self.api] == target.port)

    def follower(self):
        """Returns a follower that has the file and a volume port."""
        return next(node for node in self.cluster.nodes[1:3] if node in self.holders)


def sent_bytes(node):
    return int(node.info("stats")["total_net_output_bytes"])


@contextlib.contextmanager
def leader_sends_no_blob(cluster):
    before = sent_bytes(cluster.nodes[0])
    yield
    assert sent_bytes(cluster.nodes[0]) - before < SIZE // 4


@pytest.mark.parametrize("api", APIS)
def test_reads_are_spread_over_the_holders_and_bypass_the_leader(volumes, api):
    blob, body = Blob(volumes, api, "spread"), body_of("spread", SIZE)
    blob.put(body)
    wanted, seen = blob.holders & set(volumes.volume_ports), set()
    for number in range(200):
        seen.add(blob.redirect(volumes.nodes[number % 4]))
        if number > 20 and seen == wanted:
            break
    assert seen == wanted
    with leader_sends_no_blob(volumes):
        for _ in range(3):
            assert blob.at_volume(blob.follower()) == (200, body)
        assert blob.at_volume(blob.follower(), range="bytes=70000-") == (206, body[70000:])
        assert blob.at_volume(blob.follower(), range=f"bytes={SIZE}-")[0] == 416
    assert all(blob.at_volume(node) == (200, body) for node in volumes.volume_ports)

    # A small blob is read at the leader, which gives the connection up as soon as it has sent a large one.
    small = Blob(volumes, api, "small")
    small.put(b"small")
    assert {small.redirect(node) for node in volumes.nodes} == {volumes.nodes[0]}
    with contextlib.closing(Http(volumes.volume_ports[blob.follower()][api])) as client:
        assert client.request("GET", small.volume_path).body == b"small"
        assert client.request("GET", blob.volume_path).body == body
        with leader_sends_no_blob(volumes):
            assert [client.request("GET", blob.volume_path).body == body for _ in range(2)] == [True, True]


@pytest.mark.parametrize("api", APIS)
def test_a_holder_sees_every_acknowledged_write(volumes, api):
    blob = Blob(volumes, api, "changing")
    for number in range(5):
        body = body_of(str(number), SIZE)
        assert blob.at_master("DELETE")[0] in (204, 404)
        assert [blob.at_volume(node)[0] for node in volumes.volume_ports] == [404] * 3
        assert blob.at_master("PUT", body)[0] == 201
        assert all(blob.at_volume(node) == (200, body) for node in volumes.volume_ports)


@pytest.mark.parametrize("api", APIS)
def test_a_holder_obeys_the_permissions_of_the_leader(volumes, api):
    blob, body = Blob(volumes, api, "secret"), body_of("secret", SIZE)
    blob.put(body)
    leader, holder = volumes.nodes[0], blob.follower()
    assert leader.call("ACL", "SETUSER", "reader", "reset", "on", ">pw", f"~{api}/*", "+@read") == b"OK"
    with leader_sends_no_blob(volumes):
        assert blob.at_volume(holder, authorization="Bearer reader:pw") == (200, body)
    assert blob.at_volume(holder, authorization="Bearer reader:wrong")[0] == 401
    assert blob.at_volume(holder, authorization="Unknown")[0] == 401
    assert leader.call("ACL", "SETUSER", "reader", "resetkeys", "~other") == b"OK"
    assert blob.at_volume(holder, authorization="Bearer reader:pw")[0] == 403
    for node in (leader, holder):
        with node.connect() as connection:
            assert connection.call("CONFIG", "SET", "requirepass", "pw") == b"OK"
            try:
                assert blob.at_volume(holder)[0] == 401
            finally:
                connection.call("AUTH", "pw")
                assert connection.call("CONFIG", "SET", "requirepass", "") == b"OK"


@pytest.mark.long
@pytest.mark.parametrize("api", APIS)
def test_a_policy_sees_the_address_of_a_client_of_any_member(volumes, api):
    blob = Blob(volumes, api, "by-address")
    blob.put(body_of("by-address", SIZE))
    condition = {"IpAddress": {"aws:SourceIp": "127.0.0.1"}}
    configure(
        volumes.leader(), api, "POLICY", policy(statement("Deny", "*", "GetObject", f"{api}/*", Condition=condition))
    )
    try:
        assert {blob.at_volume(node)[0] for node in volumes.volume_ports} == {403}
    finally:
        volumes.leader().call("BLOB", "DELCONFIG", api, "POLICY")
