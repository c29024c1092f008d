"""A node is frozen with SIGSTOP, and its clients leave or stay. Its kernel keeps their connections open and receives their requests."""

import contextlib
import functools
import json
import socket
import time
from urllib.parse import urlsplit

import pytest

from tests.harness import Refused, amqp, encode, gearman, wait_until
from tests.harness.catalog import change
from tests.harness.cluster import ELECTION_SETTING, Node
from tests.harness.compat import request
from tests.harness.features import start_forwarding_cluster
from tests.harness.gearman import Gearman
from tests.harness.s3_requests import presign
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.shards import detach, key_in, node_of, shards_of, spread, stabilize
from tests.harness.threads import Background

pytestmark = pytest.mark.long

ELECTION_MS = 2000
# Above the second from which a pause is a freeze, and below the election timeout of a stable leader.
FREEZE_SECONDS = 2
PROTOCOLS = {"s3": True, "amqp": True, "gearman": True, "ports": ["hustmq-ha"]}
PURGE, GET, NO_ACK = (50, 30), (60, 70), 2

# For each blocking command that writes: the command, and one that gives it something to take. `@` is the key.
TAKERS = {
    "blpop": ("BLPOP @ 0", "RPUSH @ element"),
    "brpop": ("BRPOP @ 0", "RPUSH @ element"),
    "blmpop": ("BLMPOP 0 1 @ LEFT", "RPUSH @ element"),
    "blmove": ("BLMOVE @ @-target LEFT LEFT 0", "RPUSH @ element"),
    "blmovem": ("BLMOVEM @ @-target LEFT LEFT 0 COUNT 2 BULK", "RPUSH @ element"),
    "brpoplpush": ("BRPOPLPUSH @ @-target 0", "RPUSH @ element"),
    "bzpopmin": ("BZPOPMIN @ 0", "ZADD @ 1 element"),
    "bzpopmax": ("BZPOPMAX @ 0", "ZADD @ 1 element"),
    "bzmpop": ("BZMPOP 0 1 @ MIN", "ZADD @ 1 element"),
    "xreadgroup": ("XREADGROUP GROUP group consumer BLOCK 0 STREAMS @ >", "XADD @ * field element"),
    "getjob": ("GETJOB FROM @", "ADDJOB @ element 0"),
    "gearman|grab": ("GEARMAN GRAB worker 1 @", "ADDJOB @ element 0"),
    "amqp|take": ("AMQP TAKE consumer 1 1000 @ -1", "ADDJOB @ element 0"),
}


def words(template, key):
    return template.replace("@", key).split()


def has_element(reply):
    return not isinstance(reply, Refused) and "element" in repr(reply)


def blocking_key_count(cluster):
    return sum(int(node.info("clients")["total_blocking_keys"]) for node in cluster.nodes if not node.is_paused)


def await_silence(observer, log_start):
    wait_until(lambda: "its blocked clients are not served" in observer.log()[log_start:], "the node counts as silent")


def freeze(cluster, node, observer):
    """Returns when `observer` has noticed that `node` is silent."""
    cluster.allow_elections(ELECTION_MS)
    start = len(observer.log())
    node.pause()
    await_silence(observer, start)


def http_request(method, path, body="", host="localhost"):
    return f"{method} {path} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def open_socket(node, port, data=b""):
    opened = socket.create_connection((node.host, port), 60)
    opened.sendall(data)
    return opened


def read_to_end(one):
    received = b""
    with one, contextlib.suppress(ConnectionResetError):
        while more := one.recv(1 << 16):
            received += more
    return received


def consume_without_ack(node, queue):
    wire = amqp.Wire(node.amqp_port)
    wire.declare(queue)
    wire.call(amqp.CONSUME, bytes(2) + amqp.short(queue) + amqp.short("") + bytes([NO_ACK]) + bytes(4), amqp.CONSUME_OK)
    return wire


def message_count(wire, queue):
    declared = wire.call(amqp.DECLARE, bytes(2) + amqp.short(queue) + bytes([amqp.DURABLE]) + bytes(4), amqp.DECLARE_OK)
    return int.from_bytes(declared[-8:-4])


def test_the_table_has_every_blocking_command_that_writes(server):
    rows = server.call("COMMAND")
    rows += [subcommand for row in rows for subcommand in row[9]]
    assert {row[0].decode() for row in rows if {b"blocking", b"write"} <= set(row[2])} == set(TAKERS)


@pytest.mark.parametrize("layout", ["whole", "detached", "storage member", "forwarding"])
def test_nothing_is_taken_for_the_clients_of_a_frozen_node_until_it_resumes(start_cluster, layout):
    if layout == "forwarding":
        cluster = start_forwarding_cluster(start_cluster)
    else:
        cluster = start_cluster(size=4 if layout == "storage member" else 3)
    leader, node = cluster.leader(), cluster.follower()
    if layout == "storage member":
        (node,) = set(cluster.nodes) - cluster.wait_for_voters()
    elif layout == "detached":
        detach(cluster, 0)
        stabilize(cluster)
        leader = node_of(cluster, shards_of(leader, 0)[0]["leader"])
        # Neither of the two leads shard 0, so they exchange none of its heartbeats.
        node, third = set(cluster.nodes) - {leader}
        cluster.make_leader(third)

    def takes(name, key):
        with leader.connect() as client:
            return has_element(client.pipeline([["MULTI"], words(TAKERS[name][0], key), ["EXEC"]])[-1])

    # Other clients take the element of the first kind during the freeze, and that of the second one afterwards.
    kinds = ("during", "after", "stays")
    keys = {(name, kind): f"{name}-{kind}" for name in TAKERS for kind in kinds}
    clients = {}
    for (name, kind), key in keys.items():
        if name == "xreadgroup":
            assert leader.call("XGROUP", "CREATE", key, "group", "$", "MKSTREAM") == b"OK"
        clients[name, kind] = node.connect()
        clients[name, kind].send(encode(*words(TAKERS[name][0], key)))
    wait_until(lambda: blocking_key_count(cluster) == len(keys), "all clients are blocked")
    freeze(cluster, node, leader)
    for (name, kind), key in keys.items():
        if kind != "stays":
            clients[name, kind].close()
        assert not isinstance(leader.call(*words(TAKERS[name][1], key)), Refused)
    assert [name for name in TAKERS if not takes(name, keys[name, "during"])] == []

    node.resume()
    for name in TAKERS:
        with clients[name, "stays"] as client:
            assert has_element(client.read()), name
    assert [name for name in TAKERS if not takes(name, keys[name, "after"])] == []


def test_a_pop_over_several_shards_takes_nothing_for_a_client_that_has_left_a_frozen_node(cluster):
    spread(cluster, 0, 2)
    shards = shards_of(stabilize(cluster).leader(), 0)
    leaders = [node_of(cluster, shard["leader"]) for shard in shards]
    node = next(node for node in cluster.nodes if node not in leaders)
    cluster.make_leader(leaders[0])
    gone, staying = ([key_in(shard, prefix) for shard in shards] for prefix in ("gone", "staying"))
    with node.connect() as leaving, node.connect() as patient:
        leaving.send(encode("BLPOP", *gone, 0))
        patient.send(encode("BLPOP", *staying, 0))
        wait_until(lambda: blocking_key_count(cluster) == 4, "both clients are blocked")
        node.pause()
        assert [leaders[0].call("RPUSH", keys[1], "element") for keys in (gone, staying)] == [1, 1]
        leaving.socket.shutdown(socket.SHUT_WR)
        time.sleep(FREEZE_SECONDS)
        node.resume()
        assert has_element(patient.read())
        assert not has_element(read_to_end(leaving.socket))
    assert node.call("LLEN", gone[1]) == 1


@pytest.mark.parametrize("forwards", [False, True], ids=["calls", "forwarding"])
def test_nothing_is_taken_for_the_other_protocols_of_a_frozen_node_until_it_resumes(start_cluster, forwards):
    cluster = start_forwarding_cluster(start_cluster, **PROTOCOLS) if forwards else start_cluster(**PROTOCOLS)
    leader, node = cluster.leader(), cluster.follower()
    pop, take, stream = (
        open_socket(node, node.http_port, http_request(method, path))
        for method, path in [
            ("POST", "/v1/lists/list/pop?wait=60s"),
            ("POST", "/v1/queues/jobs/take?wait=60s"),
            ("GET", "/v1/queues/streamed/stream"),
        ]
    )
    consumer, publisher = consume_without_ack(node, "messages"), amqp.Wire(leader.amqp_port)
    worker = Gearman(node.gearman_port)
    worker.send(gearman.CAN_DO, "function")
    worker.send(gearman.PRE_SLEEP)
    wait_until(lambda: blocking_key_count(cluster) == 5, "all clients are blocked")
    freeze(cluster, node, leader)
    assert leader.call("RPUSH", "list", "element") == 1
    for queue in ("jobs", "streamed", "function"):
        assert isinstance(leader.call("ADDJOB", queue, "element", 0), bytes)
    publisher.socket.sendall(amqp.message("messages", b"element"))
    left = {queue: leader.call("QLEN", queue) for queue in ("jobs", "streamed", "function")}
    left |= {"list": leader.call("LLEN", "list"), "messages": message_count(publisher, "messages")}
    assert left == dict.fromkeys(left, 1)

    node.resume()
    for one in (pop, take, stream):
        received = b""
        while b"element" not in received:
            more = one.recv(1 << 16)
            assert more, received
            received += more
    consumer.wait(amqp.DELIVER)
    assert worker.read() == (gearman.NOOP,)
    for one in (pop, take, stream, consumer, publisher, worker):
        one.close()


def test_a_task_of_hustmq_skips_the_worker_of_a_frozen_node(start_cluster):
    cluster = start_cluster("--hustmq-ha-timeout 30", ports=["hustmq-ha"])
    leader, node = cluster.leader(), cluster.follower()
    port = leader.ports["hustmq-ha"]

    def has_worker():
        return json.loads(request(port, "GET", "/do_post_status")[2])["cache_workers"] == 1

    frozen = Background(lambda: request(node.ports["hustmq-ha"], "POST", "/do_post"))
    wait_until(has_worker, "the worker waits")
    freeze(cluster, node, leader)
    for task, work in [(b"first", lambda: request(port, "POST", "/do_post")), (b"second", frozen.result)]:
        caller = Background(functools.partial(request, port, "POST", "/do_get?queue=tasks", task))
        status, headers, body = work()
        assert (status, body) == (200, task)
        assert request(port, "POST", f"/do_post?token={headers['Token']}", b"done")[0] == 200
        assert caller.result()[2] == b"done"
        node.resume()


@pytest.fixture(params=["single node", "leader", "follower", "forwarding follower"])
def node(request, start_server, start_cluster, tmp_path_factory):
    """A node with all protocols, and the bucket `box`."""
    if request.param == "single node":
        path = tmp_path_factory.mktemp("unix") / "socket"
        node = start_server("--unixsocket", path, kind=functools.partial(Node, 1, None), http=True, **PROTOCOLS)
    elif request.param == "forwarding follower":
        node = start_forwarding_cluster(start_cluster, **PROTOCOLS).follower()
    else:
        cluster = start_cluster(**PROTOCOLS)
        node = cluster.leader() if request.param == "leader" else cluster.follower()
    assert isinstance(node.call("ACCESSKEY", "ADD", "default", KEY, SECRET), list)
    assert node.call("BLOB", "CREATE", "box") == b"OK"
    yield node
    node.resume()


def test_a_node_that_resumes_runs_no_write_of_a_client_that_has_left(node):
    def s3_put(name):
        url = urlsplit(presign(node, "PUT", f"/box/{name}"))
        return http_request("PUT", f"{url.path}?{url.query}", "pending", url.netloc)

    def read_all():
        blobs = {name: s3.get_object(Bucket="box", Key=name)["Body"].read() for name in names if "blob" in name}
        return {name: node.call("GET", name) for name in names} | blobs

    # The port, and the request for a name.
    writes = {
        "set": (node.port, lambda name: encode("SET", name, "pending")),
        "exec": (node.port, lambda name: encode("MULTI") + encode("SET", name, "pending") + encode("EXEC")),
        "http": (node.http_port, lambda name: http_request("PUT", f"/v1/kv/{name}", "pending")),
        "http-blob": (node.http_port, lambda name: http_request("PUT", f"/v1/blobs/box/{name}", "pending")),
        "s3-blob": (node.s3_port, s3_put),
    }
    # A connection is opened during the freeze, or is in use before, or has sent all but the last byte before.
    ages = ("new", "used", "begun")
    names = [f"{kind}-{age}" for kind in writes for age in ages] + ["unix"]
    s3 = s3_client(node.s3_port)
    for name in names:
        assert node.call("SET", name, "paid") == b"OK"
        s3.put_object(Bucket="box", Key=name, Body=b"paid")
    unsent = []
    for kind, (port, write) in writes.items():
        used = open_socket(node, port, write("unrelated"))
        assert used.recv(1 << 16).startswith((b"+OK", b"HTTP/1.1 2"))
        begun = write(f"{kind}-begun")
        unsent += [(used, write(f"{kind}-used")), (open_socket(node, port, begun[:-1]), begun[-1:])]
    patient = node.connect()
    assert patient.call("INCR", "count") == 1

    node.pause()
    unsent += [(open_socket(node, port), write(f"{kind}-new")) for kind, (port, write) in writes.items()]
    if "--unixsocket" in node.flags:
        local = socket.socket(socket.AF_UNIX)
        local.connect(node.flags[node.flags.index("--unixsocket") + 1])
        unsent.append((local, encode("SET", "unix", "pending")))
    for one, data in unsent:
        one.sendall(data)
        # The node cannot tell this from a close, and the end of the connection shows that the request is handled.
        one.shutdown(socket.SHUT_WR)
    patient.send(encode("INCR", "count"))
    time.sleep(FREEZE_SECONDS)
    node.resume()

    with patient:
        assert patient.read() == 2
    for one, _ in unsent:
        read_to_end(one)
    assert read_all() == dict.fromkeys(names, b"paid")

    # As `nc` does, while the freeze is recent.
    for port, write in (writes["set"], writes["http"]):
        one = open_socket(node, port, write(f"later-{port}") * 100)
        one.shutdown(socket.SHUT_WR)
        replies = read_to_end(one)
        assert replies.count(b"+OK") + replies.count(b"HTTP/1.1 2") == 100, replies


@pytest.mark.serial
def test_a_client_that_closes_its_sending_side_at_the_end_of_a_freeze_is_served(node):
    node.pause()
    time.sleep(FREEZE_SECONDS)
    with contextlib.closing(open_socket(node, node.port, encode("SET", "recent", "x"))) as recent:
        recent.shutdown(socket.SHUT_WR)
        time.sleep(0.05)
        node.resume()
        assert read_to_end(recent) == b"+OK\r\n"


@pytest.mark.serial
def test_a_pop_that_a_freeze_has_delayed_obeys_a_pause(start_server):
    node = start_server(kind=functools.partial(Node, 1, None))
    with node.connect() as worker, node.connect() as pusher:
        worker.send(encode("BLPOP", "todo", 0))
        wait_until(lambda: node.info("clients")["blocked_clients"] == "1", "the worker blocks")
        node.pause()
        time.sleep(FREEZE_SECONDS)
        pusher.send(encode("RPUSH", "todo", "x"))
        node.resume()
        wait_until(lambda: "cmdstat_rpush" in node.info("commandstats"), "the push has run")
        assert node.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
        length = node.call("LLEN", "todo")
        time.sleep(FREEZE_SECONDS)
        assert node.call("LLEN", "todo") == length
        assert node.call("CLIENT", "UNPAUSE") == b"OK"
        assert worker.read() == [b"todo", b"x"]


def test_a_node_that_resumes_adds_the_messages_of_a_client_that_has_left_and_removes_none(node):
    observer = amqp.Wire(node.amqp_port)
    removals = {
        "purged": amqp.method(1, PURGE, bytes(2) + amqp.short("purged") + bytes(1)),
        "fetched": amqp.method(1, GET, bytes(2) + amqp.short("fetched") + b"\1"),
    }
    wires = {queue: amqp.Wire(node.amqp_port) for queue in removals}
    for queue in removals:
        observer.declare(queue)
    used = Gearman(node.gearman_port)
    assert used.line("version").startswith("OK")
    leader = next((one for one in node.cluster_nodes if one.call("ROLE")[0] == b"master"), node)
    if leader is not node:
        change(leader, "CONFIG", "SET", ELECTION_SETTING, ELECTION_MS)

    node.pause()
    for queue, wire in wires.items():
        wire.socket.sendall(amqp.message(queue, b"element") + removals[queue])
        wire.socket.shutdown(socket.SHUT_WR)
    admin, submitter = Gearman(node.gearman_port), Gearman(node.gearman_port)
    for one in (admin, used):
        one.socket.sendall(b"maxqueue limited 1\n")
    submitter.send(gearman.SUBMIT_JOB_BG, "function", "", "element")
    for one in (admin, used, submitter):
        one.socket.shutdown(socket.SHUT_WR)
    time.sleep(FREEZE_SECONDS)
    if leader is not node:
        await_silence(leader, 0)
    node.resume()

    for one in (*wires.values(), admin, used, submitter):
        read_to_end(one.socket)
        one.close()
    assert node.call("QLEN", "function") == 1
    counts = {queue: message_count(observer, queue) for queue in removals}
    counts["limited"] = sum(isinstance(node.call("ADDJOB", "limited", "element", 0), bytes) for _ in range(2))
    assert counts == {"purged": 1, "fetched": 1, "limited": 2}
    observer.close()


def test_a_node_that_resumes_takes_nothing_for_its_blocked_clients_that_have_left(start_server):
    node = start_server("--io-threads 1", kind=functools.partial(Node, 1, None))
    blocked = [node.connect() for _ in range(9)]
    for count, client in enumerate(blocked, 1):
        client.send(encode("BLPOP", "list", 0))
        wait_until(lambda count=count: node.info("clients")["blocked_clients"] == str(count), "the client is blocked")
    with node.connect() as producer, blocked.pop() as patient:
        assert producer.call("PING") == b"PONG"
        node.pause()
        producer.send(encode("RPUSH", "list", *range(9)))
        for client in blocked:
            client.close()
        time.sleep(FREEZE_SECONDS)
        node.resume()
        assert producer.read() == 9
        assert patient.read() == [b"list", b"0"]
        assert producer.call("LLEN", "list") == 8
