"""Two members whose link is broken reach each other through a third one."""

import contextlib
import functools
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.harness.amqp import Wire
from tests.harness.certificates import Authority
from tests.harness.cluster import Cluster
from tests.harness.gearman import SUBMIT_JOB_BG, Gearman
from tests.harness.network import SUBNET
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.shards import TRANSIENT, key_in, shards_of, spread
from tests.harness.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.netns]
SPREAD = 5
BODY = bytes(range(256)) * 1200
RECOVERY_S = 15
BROKEN, REPAIRED = "the link to a member is broken", "the link to a member works again"


class Client:
    """Keeps its connection until a request fails. It waits longer for a reply than recovery may take."""

    def __init__(self, name, connect, request):
        self.name, self.connect, self.request, self.connection = name, connect, request, None

    def attempt(self):
        self.connection = self.connection or self.connect()
        try:
            self.request(self.connection)
        except BaseException:
            self.close()
            raise
        return True

    def succeed(self):
        """Returns the seconds until a request has succeeded."""
        begun = time.monotonic()
        ignored = (*TRANSIENT, BotoCoreError, ClientError)
        wait_until(self.attempt, f"{self.name} succeeds", timeout=2 * RECOVERY_S, ignore=ignored)
        return time.monotonic() - begun

    def close(self):
        connection, self.connection = self.connection, None
        if connection:
            with contextlib.suppress(*TRANSIENT):
                connection.close()


def clients_of(node, keys):
    def use_resp(db, client):
        commands = [("SELECT", db), *(("SET", key, BODY) for key in keys)]
        assert set(client.pipeline(commands)) == {b"OK"}

    def use_http(client):
        assert client.request("PUT", "/v1/kv/http", b"value").status < 300

    def use_s3(client):
        client.put_object(Bucket="files", Key=node.host, Body=BODY)
        assert client.get_object(Bucket="files", Key=node.host)["Body"].read() == BODY

    protocols = {
        "RESP": (node.connect, functools.partial(use_resp, 0)),
        "RESP with shards": (node.connect, functools.partial(use_resp, SPREAD)),
        "HTTP": (node.http, use_http),
        "S3": (lambda: s3_client(node.s3_port, host=node.host), use_s3),
        "AMQP": (lambda: Wire(node.amqp_port, host=node.host), lambda client: client.declare("queue")),
        "gearman": (
            lambda: Gearman(node.gearman_port, node.host),
            lambda client: client.submit(SUBMIT_JOB_BG, "function", "", "job"),
        ),
    }
    return [Client(f"{name} at node {node.number}", *protocol) for name, protocol in protocols.items()]


def check_recovery(clients):
    with ThreadPoolExecutor(len(clients)) as pool:
        times = dict(zip(clients, pool.map(Client.succeed, clients), strict=True))
    print(f"all clients succeeded within {max(times.values()):.1f} s")
    assert not {client.name: seconds for client, seconds in times.items() if seconds > RECOVERY_S}


def wait_for_log(nodes, text):
    wait_until(lambda: all(text in node.log() for node in nodes), f"the logs say: {text}")


@pytest.mark.parametrize(
    ("cuts", "has_tls"),
    [
        pytest.param([(0, 1), (1, 0)], True, id="both-ways-tls"),
        pytest.param([(0, 1)], False, id="from-the-leader", marks=pytest.mark.slow),
        pytest.param([(1, 0)], False, id="to-the-leader", marks=pytest.mark.slow),
        pytest.param([(1, 2)], False, id="between-followers", marks=pytest.mark.slow),
    ],
)
def test_clients_of_every_protocol_at_every_node_recover(cuts, has_tls, tmp_path):
    flags = ["--partitions 4 --blob-free-min 0 --segment-bytes 4mb"]
    if has_tls:
        authority = Authority(tmp_path / "ca", "ca")
        certificate, key = authority.sign("node", addresses=[f"{SUBNET}.{number}" for number in (1, 2, 3)])
        flags += ["--cluster-tls --tls-ca-cert-file", authority.certificate]
        flags += ["--tls-cert-file", certificate, "--tls-key-file", key]
    with (
        Cluster(*flags, s3=True, amqp=True, gearman=True, disk_bytes=1 << 30, elections=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        spread(cluster, SPREAD, 3)
        leader = cluster.leader()
        leader.call("ACCESSKEY", "ADD", "default", KEY, SECRET)
        s3_client(leader.s3_port, host=leader.host).create_bucket(Bucket="files")
        keys = [key_in(shard) for shard in shards_of(leader, SPREAD)]
        nodes = sorted(cluster.nodes, key=lambda node: node is not leader)
        clients = [stack.enter_context(contextlib.closing(one)) for node in nodes for one in clients_of(node, keys)]
        check_recovery(clients)
        for source, target in cuts:
            cluster.block(nodes[source], nodes[target])
        check_recovery(clients)
        ends = [nodes[index] for index in cuts[0]]
        wait_for_log(ends, BROKEN)
        check_recovery(clients)
        cluster.heal()
        wait_for_log(ends, REPAIRED)
        # Nothing depends on the relay any more.
        (relay,) = set(nodes) - set(ends)
        assert BROKEN not in relay.log()
        cluster.make_leader(ends[0])
        relay.pause()
        check_recovery([one for one in clients if "RESP" in one.name and not one.name.endswith(str(relay.number))])


@pytest.mark.slow
def test_a_frozen_relay_is_replaced():
    with Cluster("--shard-copies 1", size=4, elections=True) as cluster:
        leader, target = cluster.nodes[:2]
        cluster.block(target, leader)
        wait_for_log([target], BROKEN)
        line = next(line for line in target.log().splitlines() if BROKEN in line)
        cluster.nodes[int(line[-1]) - 1].pause()
        wait_until(target.is_serving, "the member reaches its leader", timeout=RECOVERY_S)
