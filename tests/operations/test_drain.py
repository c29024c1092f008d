"""A stopping node answers every request that it has begun, and runs none that it will not answer."""

import contextlib
import http.client
import socket
import struct
import time
from urllib.parse import urlsplit

import pytest

from tests.harness import Background, Closed, Http, Refused, amqp, encode, gearman, wait_until
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.shards import spread

CONFIRM_SELECT, CONFIRM_SELECT_OK = (85, 10), (85, 11)
PORTS = {"http": True, "s3": True, "amqp": True, "gearman": True, "admin": True}
OPTIONS = PORTS | {"env": {"MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET}}
# Longer than a test may wait for the exit, so a connection that delays the stop fails it.
NO_TIMEOUT = "--drain-timeout 600"
BODY = bytes(range(256)) * 4096


class Stop:
    """A node that a test stops while its clients are busy."""

    def __init__(self, node, role="single"):
        self.node, self.role = node, role

    def begin(self):
        """Sends SIGTERM. Returns when the node has closed an idle connection."""
        with self.node.connect() as idle:
            assert idle.call("PING") == b"PONG"
            self.node.process.terminate()
            with pytest.raises(Closed):
                idle.read()

    def finish(self):
        """Waits for the exit, and starts the node again."""
        assert self.node.wait() == 0
        self.node.start()
        wait_until(lambda: isinstance(self.node.call("DBSIZE"), int), "the node serves")


@pytest.fixture(params=["single", *(pytest.param(role, marks=pytest.mark.long) for role in ("follower", "leader"))])
def stop(request, start_server, start_cluster):
    if request.param == "single":
        return Stop(start_server(NO_TIMEOUT, **OPTIONS))
    return Stop(getattr(start_cluster(NO_TIMEOUT, **OPTIONS), request.param)(), request.param)


def set_timeout(node, seconds):
    assert node.call("CONFIG", "SET", "drain-timeout", seconds) == b"OK"


def wait_for_blocked(node, count):
    wait_until(lambda: int(node.info("clients")["blocked_clients"]) == count, "the clients block")


def test_readiness_fails_and_a_transaction_is_finished(stop):
    with stop.node.connect() as client:
        assert client.pipeline([["MULTI"], ["INCR", "a"]]) == [b"OK", b"QUEUED"]
        stop.begin()
        admin = Http(stop.node.admin_port, host=stop.node.host)
        assert [admin.request("GET", f"/health/{check}").status for check in ("ready", "live")] == [503, 200]
        with pytest.raises(ConnectionRefusedError):
            stop.node.connect()
        assert client.pipeline([["INCR", "b"], ["EXEC"]]) == [b"QUEUED", [1, 1]]
        with pytest.raises(Closed):
            client.call("INCR", "a")
    stop.finish()
    assert stop.node.call("MGET", "a", "b") == [b"1", b"1"]


def test_a_pipeline_that_is_arriving_is_finished(stop):
    pipeline = encode("INCR", "a") + encode("SET", "large", BODY) + encode("INCR", "b")
    with stop.node.connect() as client:
        client.send(pipeline[:1000])
        assert client.read() == 1
        stop.begin()
        client.send(pipeline[1000:])
        assert [client.read(), client.read()] == [b"OK", 1]
    stop.finish()
    assert stop.node.call("GET", "large") == BODY


def test_a_blocked_command_ends_so_that_no_write_is_sent_again(stop):
    with stop.node.connect() as alone, stop.node.connect() as after_write:
        alone.send(encode("BLPOP", "list", 0))
        after_write.send(encode("INCR", "a") + encode("BLPOP", "list", 0) + encode("INCR", "a"))
        assert after_write.read() == 1
        wait_for_blocked(stop.node, 2)
        stop.begin()
        with pytest.raises(Closed):
            alone.read()
        assert [after_write.read(), after_write.read()] == [Refused("UNBLOCKED the node is stopping"), 2]
    stop.finish()


def test_a_paused_write_does_not_delay_the_stop(start_server):
    stop = Stop(start_server(NO_TIMEOUT))
    assert stop.node.call("CLIENT", "PAUSE", 600_000, "WRITE") == b"OK"
    with stop.node.connect() as client:
        client.send(encode("INCR", "a"))
        wait_for_blocked(stop.node, 1)
        stop.begin()
        with pytest.raises(Closed):
            client.read()
    stop.finish()
    assert stop.node.call("GET", "a") is None


def begin_upload(node, port, target):
    """Sends the head of a PUT of `BODY`, and the first half of that."""
    connection = socket.create_connection((node.host, port), 60)
    head = f"PUT {target} HTTP/1.1\r\nhost: {node.host}:{port}\r\ncontent-length: {len(BODY)}\r\nexpect: 100-continue"
    connection.sendall(f"{head}\r\n\r\n".encode())
    assert connection.recv(100).startswith(b"HTTP/1.1 100")
    connection.sendall(BODY[: len(BODY) // 2])
    return connection


def response_on(connection):
    response = http.client.HTTPResponse(connection)
    response.begin()
    response.body = response.read()
    return response


def begin_uploads(node):
    """Begins to upload an S3 object, a blob and a string."""
    s3 = s3_client(node.s3_port, host=node.host)
    s3.create_bucket(Bucket="bucket")
    url = urlsplit(s3.generate_presigned_url("put_object", {"Bucket": "bucket", "Key": "object"}))
    targets = [(node.s3_port, f"{url.path}?{url.query}"), (node.http_port, "/v1/blobs/bucket/blob")]
    return [begin_upload(node, port, target) for port, target in [*targets, (node.http_port, "/v1/kv/string")]]


def test_uploads_are_finished(stop):
    uploads = begin_uploads(stop.node)
    stop.begin()
    for upload in uploads:
        with upload:
            upload.sendall(BODY[len(BODY) // 2 :])
            response = response_on(upload)
            assert (response.status // 100, response.getheader("connection")) == (2, "close"), response.body
    stop.finish()
    stored = s3_client(stop.node.s3_port, host=stop.node.host).get_object(Bucket="bucket", Key="object")
    assert stored["Body"].read() == stop.node.call("GET", "string") == BODY
    assert stop.node.http().request("GET", "/v1/blobs/bucket/blob").body == BODY


def test_uploads_that_take_too_long_get_an_error_that_clients_retry(stop):
    set_timeout(stop.node, 0)
    uploads = begin_uploads(stop.node)
    stop.begin()
    for upload in uploads:
        with upload:
            assert response_on(upload).status == 503
    stop.finish()
    assert stop.node.call("GET", "string") is None
    assert s3_client(stop.node.s3_port, host=stop.node.host).list_objects_v2(Bucket="bucket")["KeyCount"] == 0


def test_waits_and_streams_over_http_end(stop):
    with contextlib.ExitStack() as stack:

        def request(line):
            connection = stack.enter_context(socket.create_connection((stop.node.host, stop.node.http_port), 60))
            connection.sendall(f"{line} HTTP/1.1\r\nhost: localhost\r\n\r\n".encode())
            return connection

        waiting = request("POST /v1/lists/list/pop?wait=600s")
        wait_for_blocked(stop.node, 1)
        for path in ("/v1/subscribe/news", "/v1/queues/jobs/stream"):
            assert request(f"GET {path}").recv(12) == b"HTTP/1.1 200"
        stop.begin()
        assert response_on(waiting).status == 503
        stop.finish()


def test_an_http_pipeline_that_has_written_is_not_to_be_sent_again(stop):
    pipeline = b'[["INCR", "a"], ["BLPOP", "list", "0"]]'
    sent = Background(stop.node.http().request, "POST", "/v1/pipeline", pipeline)
    wait_for_blocked(stop.node, 1)
    stop.begin()
    written, blocked = sent.result().json()
    assert (written, blocked["error"].split()[0]) == ({"result": 1}, "TRYAGAIN")
    stop.finish()


@pytest.mark.long
@pytest.mark.serial
def test_an_s3_response_is_finished_after_the_timeout(start_server):
    """The object is larger than the socket buffers, and the client reads it only after the signal."""
    stop = Stop(start_server("--drain-timeout 0", **OPTIONS))
    s3 = s3_client(stop.node.s3_port, host=stop.node.host)
    s3.create_bucket(Bucket="bucket")
    s3.put_object(Bucket="bucket", Key="object", Body=BODY * 16)
    download = s3.get_object(Bucket="bucket", Key="object")["Body"]
    stop.begin()
    assert download.read() == BODY * 16
    stop.finish()


def close_code(wire):
    return struct.unpack_from(">H", wire.wait(amqp.CLOSE))[0]


def test_a_message_that_is_arriving_is_confirmed_before_the_close(stop):
    wire, idle = (amqp.Wire(stop.node.amqp_port, host=stop.node.host) for _ in range(2))
    wire.declare("queue")
    wire.call(CONFIRM_SELECT, b"\0", CONFIRM_SELECT_OK)
    frames = amqp.message("queue", b"first") + amqp.message("queue", BODY)
    wire.socket.sendall(frames[:1000])
    wire.wait(amqp.ACK)
    stop.begin()
    assert close_code(idle) == 320
    wire.socket.sendall(frames[1000:])
    assert struct.unpack_from(">Q", wire.wait(amqp.ACK)) == (2,)
    assert close_code(wire) == 320
    # It will not be confirmed, so its publisher sends it again.
    wire.socket.sendall(amqp.message("queue", b"late"))
    stop.finish()
    assert stop.node.call("QLEN", "queue") == 2


def stop_during_a_publish(stop):
    """Begins the stop while a message is arriving. Returns the connection, the message, and its unsent part."""
    wire = amqp.Wire(stop.node.amqp_port, host=stop.node.host)
    wire.declare("queue")
    message = amqp.message("queue", b"x")
    # A part of a frame is always missing, so the client never counts as quiet.
    wire.socket.sendall(message[:3])
    stop.begin()
    assert close_code(wire) == 320
    return wire, message, message[3:]


def test_a_publisher_without_confirms_loses_nothing_before_it_sees_the_close(stop):
    wire, message, rest = stop_during_a_publish(stop)
    wire.socket.sendall(rest + message + amqp.method(0, amqp.CLOSE_OK))
    stop.finish()
    assert stop.node.call("QLEN", "queue") == 2


def test_a_publisher_without_confirms_may_be_held_up_before_its_next_message(stop):
    wire, message, rest = stop_during_a_publish(stop)
    wire.socket.sendall(rest)
    # Longer than the quiet time of other clients.
    time.sleep(0.25)
    wire.socket.sendall(message + amqp.method(0, amqp.CLOSE_OK))
    stop.finish()
    assert stop.node.call("QLEN", "queue") == 2


@pytest.mark.long
def test_a_leader_that_stops_just_after_both_followers_have_restarted_loses_no_message(start_cluster):
    cluster = start_cluster(NO_TIMEOUT, **OPTIONS)
    leader = cluster.leader()
    wire = amqp.Wire(leader.amqp_port, host=leader.host)
    wire.declare("queue")
    message = amqp.message("queue", b"x")
    for count, follower in enumerate((node for node in cluster.nodes if node is not leader), 1):
        wire.socket.sendall(message)
        wait_until(lambda count=count, node=follower: node.call("QLEN", "queue") == count, "the message is stored")
        follower.restart()
        wait_until(lambda node=follower: node.call("SET", "key", 1) == b"OK", "the follower serves")
    wire.socket.sendall(message + message[:3])
    stop = Stop(leader)
    stop.begin()
    assert close_code(wire) == 320
    wire.socket.sendall(message[3:] + amqp.method(0, amqp.CLOSE_OK))
    stop.finish()
    assert leader.call("QLEN", "queue") == 4


def test_a_consumer_can_acknowledge_what_it_has(stop):
    wire = amqp.Wire(stop.node.amqp_port, host=stop.node.host)
    wire.declare("queue")
    wire.socket.sendall(amqp.message("queue", b"first") + amqp.message("queue", b"second"))
    wire.consume("queue", prefetch=1)
    wire.wait(amqp.DELIVER)
    idle = amqp.Wire(stop.node.amqp_port, host=stop.node.host)
    stop.begin()
    # Celery's worker would drop its consuming connection if its idle one closed first.
    for _ in range(20):
        idle.declare("queue")
    # A consumer with confirms gets no grace after the close.
    wire.call(CONFIRM_SELECT, b"\0", CONFIRM_SELECT_OK)
    wire.socket.sendall(amqp.method(1, amqp.ACK, struct.pack(">QB", 1, 0)))
    assert close_code(wire) == 320
    assert close_code(idle) == 320
    stop.finish()
    wait_until(lambda: stop.node.call("QLEN", "queue") == 1, "only the second message waits")


def test_a_gearman_job_that_is_arriving_is_stored_only_if_it_is_answered(stop):
    client, worker = (gearman.Gearman(stop.node.gearman_port, stop.node.host) for _ in range(2))
    worker.send(gearman.CAN_DO, "other")
    assert worker.request(gearman.GRAB_JOB) == (gearman.NO_JOB,)
    worker.send(gearman.PRE_SLEEP)
    data = b"function\0\0" + BODY
    packet = b"\0REQ" + struct.pack(">II", gearman.SUBMIT_JOB_BG, len(data)) + data
    client.socket.sendall(b"version\n" + packet[:1000])
    assert client.file.readline().startswith(b"OK")
    stop.begin()
    client.socket.sendall(packet[1000:])
    if stop.role == "leader":
        # Every change of the leader ends the connections of this protocol.
        assert client.file.read() == b""
    else:
        assert client.read()[0] == gearman.JOB_CREATED
    stop.finish()
    assert stop.node.call("QLEN", "function") == int(stop.role != "leader")


def count_until_closed(connection, keys, wrap):
    """Increments all keys in pipelines, and returns how many were answered. None may be answered in part."""
    commands, count = wrap([["INCR", key] for key in keys]), 0
    with connection:
        while True:
            try:
                connection.send(b"".join(encode(*command) for command in commands))
                first = connection.read()
            except Closed:
                return count
            replies = [first, *(connection.read() for _ in commands[1:])]
            count += 1
            assert (replies[-1] if first == b"OK" else replies) == [count] * len(keys)


@pytest.mark.long
@pytest.mark.parametrize("shard_count", [0, 4])
def test_busy_pipelines_and_transactions_run_exactly_if_they_are_answered(start_cluster, shard_count):
    cluster = start_cluster(NO_TIMEOUT)
    if shard_count:
        spread(cluster, 0, shard_count)
    wraps = [list, list, lambda commands: [["MULTI"], *commands, ["EXEC"]]]
    for number, node in enumerate([*cluster.nodes] * 2):
        groups = [[f"{number}:{client}:{key}" for key in range(10)] for client in range(len(wraps))]
        clients = [Background(count_until_closed, node.connect(), *pair) for pair in zip(groups, wraps, strict=True)]
        wait_until(lambda n=node, g=groups: all(n.call("GET", keys[0]) for keys in g), "the clients write")
        node.restart()
        cluster.wait_until_whole()
        for keys, client in zip(groups, clients, strict=True):
            assert [int(node.call("GET", key)) for key in keys] == [client.result()] * len(keys)


@pytest.mark.long
@pytest.mark.parametrize("asked", ["itself", "the leader"])
def test_a_node_drains_before_it_is_removed(start_cluster, asked):
    cluster = start_cluster(NO_TIMEOUT)
    leader, leaving = cluster.leader(), cluster.follower()
    keys = [f"key:{number}" for number in range(10)]
    client = Background(count_until_closed, leaving.connect(), keys, list)
    wait_until(lambda: leader.call("GET", keys[0]), "the client writes")
    removed = (leaving if asked == "itself" else leader).cli("remove", cluster.member_id(leaving))
    assert (removed.returncode, leaving.wait()) == (0, 0), removed
    assert [int(count) for count in leader.call("MGET", *keys)] == [client.result()] * len(keys)
