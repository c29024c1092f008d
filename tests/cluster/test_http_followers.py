"""The HTTP APIs and S3 through a follower: they behave as with forwarding, and outlast a change of leader."""

import concurrent.futures
import contextlib
import http.client
import json
import random
import shutil
import socket
import time
import uuid
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

import pytest

from tests.harness import Background, Cluster, Http, Node, encode, wait_until
from tests.harness.features import start_forwarding_cluster
from tests.harness.placement import holders, wait_for_copies
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.shards import detach

OPTIONS = {"s3": True, "ports": ["hustdb", "json", "kalavara", "kalavara-volume", "minikeyvalue"]}
BODY = random.Random(1).randbytes(600_000)
CORS = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["https://shop.example"]}]}


def prepared(cluster: Cluster) -> Cluster:
    assert isinstance(cluster.leader().call("ACCESSKEY", "ADD", "default", KEY, SECRET), list)
    assert cluster.leader().call("BLOB", "CREATE", "box") == b"OK"
    return cluster


@pytest.fixture(scope="module", params=["forwarding", "calls"])
def either(request) -> Iterator[Cluster]:
    flags = "--hustdb-binlog-interval 1"
    forwards = request.param == "forwarding"
    with start_forwarding_cluster(Cluster, flags, **OPTIONS) if forwards else Cluster(flags, **OPTIONS) as cluster:
        yield prepared(cluster)


def tenant(cluster: Cluster, name: str, quota: str, limit: int) -> list[Http]:
    """Creates a user with a quota. Returns its client of each node, that of the leader last."""
    leader = cluster.leader()
    assert leader.call("ACL", "SETUSER", name, "on", ">pw", "~*", "+@all", "-@admin") == b"OK"
    assert leader.call("QUOTA", "SET", quota, name, limit) == b"OK"
    clients = [node.http() for node in sorted(cluster.nodes, key=lambda node: node is leader)]
    for node in cluster.nodes:
        # This waits until the node has the quota.
        assert node.http().request("GET", "/v1/blobs/box/missing").status == 404
    for client in clients:
        client.headers["Authorization"] = f"Bearer {name}:pw"
    return clients


@contextlib.contextmanager
def configured(node: Node, name: str, value: object) -> Iterator[None]:
    before = node.call("CONFIG", "GET", name)[1]
    assert node.call("CONFIG", "SET", name, value) == b"OK"
    try:
        yield
    finally:
        assert node.call("CONFIG", "SET", name, before) == b"OK"


def admits_hustdb(node: Node) -> bool:
    try:
        return Http(node.ports["hustdb"], host=node.host).request("GET", "/hustdb/exist?key=missing").status == 404
    except ConnectionError:
        return False


def presigned(node: Node, operation: str, **parameters: object) -> str:
    url = urlsplit(
        s3_client(node.s3_port, host=node.host).generate_presigned_url(operation, {"Bucket": "box", **parameters})
    )
    return f"{url.path}?{url.query}"


def send_without_expect(request, **_):
    del request.headers["Expect"]


def upload_in_chunks(node: Node, body: bytes) -> bytes:
    """Returns the bytes of a signed request without `Expect`."""

    def encode_request(request, **_):
        headers = {"host": urlsplit(request.url).netloc.encode(), **request.headers}
        lines = b"".join(b"%s: %s\r\n" % (name.encode(), value) for name, value in headers.items() if name != "Expect")
        chunk = request.body.read()
        raise InterruptedError(b"PUT /box/a HTTP/1.1\r\n%s\r\n%x\r\n%s\r\n0\r\n\r\n" % (lines, len(chunk), chunk))

    signed = s3_client(node.s3_port, host=node.host)
    signed.meta.events.register("before-call.s3.PutObject", send_checksum_in_trailer)
    signed.meta.events.register("before-send.s3.PutObject", encode_request)
    with pytest.raises(InterruptedError) as interrupted:
        signed.put_object(Bucket="box", Key="a", Body=body)
    return interrupted.value.args[0]


def send_checksum_in_trailer(params: dict, **_: object) -> None:
    params["context"]["checksum"]["request_algorithm"]["in"] = "trailer"


def new_files(node: Node) -> set[str]:
    return {path.name for path in node.dir.glob("blobs/new/*") if path.suffix != ".part"}


def begin_upload(node: Node, port: str, path: str) -> http.client.HTTPConnection:
    """Sends all of `BODY` but its last byte, and waits until the node itself writes a file."""
    before, connection = new_files(node), http.client.HTTPConnection(node.host, node.ports[port], timeout=60)
    connection.request("PUT", path, BODY[:-1], {"Content-Length": str(len(BODY))})
    wait_until(lambda: new_files(node) - before, f"the node receives {path}")
    return connection


def end_uploads(uploads: list[http.client.HTTPConnection]) -> list[int]:
    for upload in uploads:
        upload.send(BODY[-1:])
    return [upload.getresponse().status for upload in uploads]


def stream(node: Node, path: str) -> Iterator[dict]:
    connection = node.http().connection
    connection.request("GET", path)
    return (json.loads(line[6:]) for line in connection.getresponse() if line.startswith(b"data: "))


def test_the_requests_of_a_user_count_once_for_the_cluster(either):
    clients, begun = tenant(either, "hasty", "user-requests", 3), time.monotonic()
    replies = [client.request("GET", "/v1/kv/missing") for client in clients * 4]
    # A slow run earns further requests.
    assert 3 <= sum(reply.status == 404 for reply in replies) <= 3 + 3 * (time.monotonic() - begun)
    assert all(reply.status == 404 or (reply.status == 429 and reply.headers["Retry-After"]) for reply in replies)


def test_the_commands_of_a_batch_count_on_the_leader(either):
    client = tenant(either, "batcher", "user-requests", 1000)[0]

    def is_counted() -> bool:
        client.request("POST", "/v1/pipeline", [["GET", "missing"]] * 200)
        rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in either.leader().call("QUOTA", "LIST")]
        return any(b"batcher" in row.values() and row[b"used"] >= 199 for row in rows)

    wait_until(is_counted, "the leader shows the usage")


def test_the_connections_of_a_user_count_once_for_the_cluster(either):
    first, *others = tenant(either, "single", "user-connections", 1)
    # A download counts on its own node.
    assert others[0].request("GET", "/v1/blobs/box/missing").status == 404
    for _ in range(5):
        assert first.request("GET", "/hustcache/exist?key=missing").status == 404
        assert first.request("GET", "/v1/kv/missing").status == 404
    others[0].close()
    assert [client.request("GET", "/v1/kv/missing").status for client in others] == [429, 429]
    first.close()
    wait_until(lambda: others[0].request("GET", "/v1/kv/missing").status == 404, "the slot is free")


def test_a_forwarded_connection_counts_while_it_is_idle(either):
    first, second, _ = tenant(either, "idle", "user-connections", 1)
    assert first.request("GET", "/hustcache/exist?key=missing").status == 404
    # Other idle connections return to their nodes in this time.
    time.sleep(0.6)
    assert second.request("GET", "/hustcache/exist?key=missing").status == 429


@pytest.mark.parametrize(
    ("level", "sync", "durability"), [("one", "disk", "disk"), ("quorum", "os", "majority"), ("all", "disk", "all")]
)
def test_every_node_reports_the_same_durability(either, level, sync, durability):
    for node in either.nodes:
        reply = node.http().request("PUT", "/v1/kv/durable", b"x", larder_level=level, larder_sync=sync)
        assert reply.headers["Larder-Durability"] == durability


@pytest.mark.long
def test_a_binlog_record_that_a_follower_has_taken_is_replayed(either, server):
    client = either.follower().http()
    # The first one may be found by the replay that follows the start.
    for key in ("first", "second"):
        assert client.request("GET", f"/hustdb/put?key={key}&val=v").status == 200
        assert (
            client.request("GET", f"/hustdb/binlog?host=127.0.0.1:{server.http_port}&method=1&key={key}").status == 200
        )
        wait_until(lambda key=key: server.call("GET", key) == b"v", "the other server has the value")


def test_the_cors_rules_of_a_bucket_apply_on_a_follower(either):
    s3_client(either.leader().s3_port).put_bucket_cors(Bucket="box", CORSConfiguration=CORS)
    client = Http(either.follower().s3_port)
    for origin, status in (("https://shop.example", 200), ("https://other.example", 403)):
        assert client.request("OPTIONS", "/box/a", origin=origin, access_control_request_method="GET").status == status


def test_a_follower_without_room_lets_the_leader_receive_uploads(either):
    follower = either.follower()
    with configured(follower, "blob-free-min", 1 << 50):
        assert Http(follower.s3_port).request("PUT", presigned(follower, "put_object", Key="roomy"), BODY).status == 200
        assert follower.http().request("PUT", "/v1/blobs/box/roomy", BODY).status == 204
        assert Http(follower.ports["minikeyvalue"]).request("PUT", "/roomy", BODY).status == 201


@pytest.mark.parametrize("setting", ["proto-max-bulk-len", "maxmemory-clients"])
def test_a_follower_takes_a_body_that_only_its_leader_allows(either, setting):
    follower, value = either.follower(), "x" * (2 << 20)
    with configured(follower, setting, "1mb"):
        assert follower.http().request("PUT", "/v1/kv/large", value).status == 204
        assert Http(follower.ports["json"]).request("POST", "/large", {"value": value}).status == 200


def test_the_leader_limits_chunks_and_the_replies_of_a_pipeline(either):
    follower, value = either.follower(), b"x" * (2 << 20)
    with configured(follower, "proto-max-bulk-len", "1mb"):
        assert follower.http().request("PUT", "/v1/kv/large", iter([value])).status == 204
        replies = follower.http().request("POST", "/v1/pipeline", [["GET", "large"], ["PING"]]).json()
        assert replies[1] == {"result": "PONG"}
        with configured(either.leader(), "proto-max-bulk-len", "1mb"):
            head = {"Content-Length": str(len(value)), "Expect": "100-continue"}
            wait_until(
                lambda: follower.http().request("PUT", "/v1/kv/large", value, head).status == 413,
                "a body is refused if both nodes refuse it",
                ignore=(ConnectionError,),
            )


@pytest.mark.long
def test_the_leader_decides_which_addresses_may_use_hustdb(either):
    leader, follower = either.leader(), either.follower()
    with configured(follower, "hustdb-allow", "192.0.2.1"):
        assert admits_hustdb(follower)
    with configured(leader, "hustdb-allow", "192.0.2.1"):
        wait_until(lambda: not admits_hustdb(follower), "the follower refuses the address")
    assert admits_hustdb(follower)


@pytest.mark.long
@pytest.mark.parametrize("silence_s", [2, 7])
def test_a_silent_leader_makes_hustdb_admit_no_further_address(start_cluster, silence_s):
    cluster = start_cluster(**OPTIONS)
    leader, follower = cluster.leader(), cluster.follower()
    assert admits_hustdb(follower)
    assert leader.call("CONFIG", "SET", "hustdb-allow", "192.0.2.1") == b"OK"
    leader.pause()
    # The follower's last answer must have expired.
    time.sleep(1.1)
    admitted = Background(admits_hustdb, follower)
    concurrent.futures.wait([admitted.future], silence_s)
    leader.resume()
    assert not admitted.result()


@pytest.mark.long
def test_a_follower_applies_its_own_settings_to_a_detached_database(start_cluster):
    cluster = start_cluster(**OPTIONS)
    detach(cluster, 0)
    follower = cluster.follower()
    with configured(follower, "hustdb-allow", "192.0.2.1"):
        assert not admits_hustdb(follower)


@pytest.mark.long
@pytest.mark.netns
@pytest.mark.parametrize("framing", ["length", "continue", "chunks", "bare chunks", "pipeline"])
def test_a_later_upload_of_an_s3_connection_needs_room_only_on_the_leader(framing):
    with Cluster("--blob-free-min 1mb", s3=True) as cluster:
        follower, body = prepared(cluster).follower(), random.randbytes(16 << 20)
        for node, room in ((follower, 12 << 20), (cluster.leader(), 20 << 20)):
            assert node.call("CONFIG", "SET", "blob-free-min", shutil.disk_usage(node.dir).free - room) == b"OK"
        client, path = Http(follower.s3_port, host=follower.host), presigned(follower, "put_object", Key="a")
        assert client.request("PUT", path, b"small").status == 200
        if "chunks" in framing:
            client.close()
            signed = s3_client(follower.s3_port, host=follower.host)
            signed.put_object(Bucket="box", Key="a", Body=b"small")
            # Without TLS, boto3 would send the checksum in a header.
            signed.meta.events.register("before-call.s3.PutObject", send_checksum_in_trailer)
            if framing == "bare chunks":
                signed.meta.events.register("before-send.s3.PutObject", send_without_expect)
            assert signed.put_object(Bucket="box", Key="a", Body=body)["ResponseMetadata"]["RetryAttempts"] == 0
        elif framing == "pipeline":
            with socket.create_connection((follower.host, follower.s3_port), timeout=60) as uploader:
                uploader.sendall(upload_in_chunks(follower, b"small") + upload_in_chunks(follower, body))
                statuses = (line.split()[1] for line in uploader.makefile("rb") if line.startswith(b"HTTP/"))
                assert [next(statuses), next(statuses)] == [b"200", b"200"]
            client.close()
        else:
            reply = client.request("PUT", path, body, {"Expect": "100-continue"} if framing == "continue" else {})
            assert reply.status == 200, reply
        assert client.request("GET", presigned(follower, "get_object", Key="a")).body == body


@pytest.mark.long
def test_before_the_upgrade_an_upload_is_refused_if_its_leader_is_replaced(start_cluster):
    cluster = prepared(start_forwarding_cluster(start_cluster))
    node, path = cluster.follower(), "/v1/blobs/box/a"
    upload = begin_upload(node, "http", path)
    cluster.make_leader(node)
    assert end_uploads([upload]) == [503]
    assert node.http().request("GET", path).status == 404
    assert node.http().request("PUT", path, BODY).status == 204


@pytest.mark.long
@pytest.mark.elections
@pytest.mark.parametrize("fault", ["transfer", "two transfers", "kill", "kill before the commit"])
def test_uploads_outlast_their_leader(start_cluster, fault):
    cluster = prepared(start_cluster(elections=False, **OPTIONS))
    leader = cluster.leader()
    nodes = [node for node in cluster.nodes if node is not leader or "transfer" in fault]
    multipart = {
        "Key": "parts",
        "UploadId": s3_client(leader.s3_port).create_multipart_upload(Bucket="box", Key="parts")["UploadId"],
    }
    # Signing is slow, and a body must not pause for long.
    targets = [
        (node, port, path)
        for node in nodes
        for port, path in [
            ("http", f"/v1/blobs/box/native{node.number}"),
            ("s3", presigned(node, "put_object", Key=f"s3-{node.number}")),
            ("s3", presigned(node, "upload_part", PartNumber=node.number, **multipart)),
            ("minikeyvalue", f"/{node.number}"),
            ("kalavara-volume", f"/{node.number}"),
        ]
    ]
    uploads = [begin_upload(*target) for target in targets]
    if fault == "kill before the commit":
        assert leader.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
        before = new_files(leader)
        ended = Background(end_uploads, uploads)
        wait_until(lambda: len(new_files(leader) - before) == len(uploads), "the leader has the files")
    if "transfer" in fault:
        for successor in [cluster.follower(), leader][: 1 + (fault == "two transfers")]:
            cluster.make_leader(successor)
    else:
        cluster.allow_elections()
        leader.kill()
    statuses = ended.result() if fault == "kill before the commit" else end_uploads(uploads)
    assert statuses == [204, 200, 200, 201, 201] * len(nodes)
    for reader, node in zip(nodes, nodes[1:] + nodes[:1], strict=True):
        for name in ("box/native", "box/s3-", "minikeyvalue/%2F", "kalavara/"):
            assert reader.http().request("GET", f"/v1/blobs/{name}{node.number}").body == BODY, name
    parts = s3_client(nodes[0].s3_port).list_parts(Bucket="box", **multipart)["Parts"]
    assert [part["Size"] for part in parts] == [len(BODY)] * len(nodes)
    wait_until(lambda: not any(map(new_files, nodes)), "the files without a name are removed")


def copiers(node: Node) -> list[Callable[[], object]]:
    """Each copies the blob `source` in another way. A copy to a name fails if it is applied twice."""
    client, source = s3_client(node.s3_port), {"Bucket": "box", "CopySource": "box/source"}
    multipart = {"Key": "parts", "UploadId": client.create_multipart_upload(Bucket="box", Key="parts")["UploadId"]}

    def copy_over_http() -> None:
        path = f"/v1/blobs/box/{uuid.uuid4()}"
        reply = node.http().request("PUT", path, larder_copy_from="box/source", if_none_match="*")
        assert reply.status == 204, reply

    return [
        copy_over_http,
        lambda: client.copy_object(Key=str(uuid.uuid4()), IfNoneMatch="*", **source),
        lambda: client.upload_part_copy(PartNumber=1, **multipart, **source),
    ]


@pytest.mark.long
@pytest.mark.elections
def test_copies_outlast_the_leader_that_has_linked_their_files(start_cluster):
    cluster = prepared(start_cluster(size=6, elections=False, s3=True))
    leader = cluster.leader()
    s3_client(leader.s3_port).put_object(Bucket="box", Key="source", Body=BODY)
    (with_source,) = wait_for_copies(cluster, 1).values()
    # The client's node has no file that it could send to the next leader.
    node, stopped, *_ = (other for other in cluster.nodes if other is not leader and other not in with_source)
    every = copiers(node)
    # The leader waits for this member while it links a file.
    stopped.pause()
    copies = [Background(copy) for copy in every]
    wait_until(lambda: len(holders(cluster.nodes)) == 1 + len(copies), "the files are linked")
    assert leader.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
    stopped.resume()
    cluster.allow_elections()
    leader.kill()
    for copy in copies:
        copy.result()
    names = [item["Key"] for item in s3_client(node.s3_port).list_objects_v2(Bucket="box")["Contents"]]
    assert [node.http().request("GET", f"/v1/blobs/box/{name}").body == BODY for name in names] == [True] * 3


@pytest.mark.long
def test_copies_outlast_transfers(start_cluster):
    cluster = prepared(start_cluster(s3=True))
    s3_client(cluster.leader().s3_port).put_object(Bucket="box", Key="source", Body=BODY)
    every = [copy for node in cluster.nodes for copy in copiers(node)]

    def transfer() -> None:
        for _ in range(10):
            # A copy outlasts only a few changes of leader.
            time.sleep(0.5)
            cluster.make_leader(cluster.follower())

    def repeat(copy: Callable[[], object]) -> None:
        while not transfers.done():
            copy()

    transfers = Background(transfer)
    for task in [transfers, *[Background(repeat, copy) for copy in every]]:
        task.result()


@pytest.mark.long
def test_blob_put_outlasts_transfers(start_cluster):
    cluster = prepared(start_cluster())
    clients = [node.connect() for node in cluster.nodes]
    transfers = Background(lambda: [cluster.make_leader(cluster.follower()) for _ in range(4)])
    while not transfers.done():
        for client in clients:
            client.send(encode("BLOB", "PUT", "box", "a", BODY))
        replies = [client.read() for client in clients]
        assert all(isinstance(reply, bytes) for reply in replies), replies
    transfers.result()


@pytest.mark.long
@pytest.mark.netns
def test_a_follower_serves_s3_itself_if_all_disks_are_small():
    with Cluster("--blob-free-min 1mb", s3=True) as cluster:
        node = prepared(cluster).follower()
        upload = begin_upload(node, "s3", presigned(node, "put_object", Key="a"))
        cluster.make_leader(node)
        assert end_uploads([upload]) == [200]


@pytest.mark.long
@pytest.mark.elections
def test_idle_connections_and_streams_outlive_the_leader(start_cluster):
    cluster = prepared(start_cluster(elections=False, **OPTIONS))
    leader, node = cluster.leader(), cluster.follower()
    requests = [("http", "/v1/cluster", 200), ("hustdb", "/hustcache/exist?key=a", 404), ("kalavara", "/store/a", 404)]
    idle = [(Http(node.ports[port]), path, status) for port, path, status in requests]
    assert all(client.request("GET", path).status == status for client, path, status in idle)
    wait_until(lambda: b"lib-name=http" not in leader.call("CLIENT", "LIST"), "the idle connections have returned")
    client, messages, jobs = (
        node.http(),
        stream(node, "/v1/subscribe?channel=news"),
        stream(node, "/v1/queues/mail/stream"),
    )
    for body in ("first", "second"):
        node.call("ADDJOB", "mail", body, 0)
    held = next(jobs)
    cluster.allow_elections()
    assert client.request("PUT", "/v1/blobs/box/a", b"shared").status == 204
    assert client.request("OPTIONS", "/v1/kv/a").status == 204
    assert client.request("POST", "/v1/share/box/a").status == 200

    leader.kill()
    link = urlsplit(client.request("POST", "/v1/share/box/a").json()["url"])
    assert Http(node.s3_port).request("GET", f"{link.path}?{link.query}").body == b"shared"
    assert all(client.request("GET", path).status == status for client, path, status in idle)
    assert node.call("ACKJOB", held["id"]) == node.call("PUBLISH", "news", "after") == 1
    assert (held["body"], next(jobs)["body"], next(messages)["message"]) == ("first", "second", "after")


@pytest.mark.long
@pytest.mark.elections
def test_a_deposed_leader_repeats_the_deletions_of_one_request(start_cluster):
    cluster = prepared(start_cluster(elections=False, s3=True))
    former, names = cluster.leader(), [{"Key": f"marker-{number}"} for number in range(3)]
    followers, client = [node for node in cluster.nodes if node is not former], s3_client(former.s3_port)
    for name in names:
        client.put_object(Bucket="box", Body=b"x", **name)
    cluster.allow_elections(2000)
    operator = former.connect()
    assert operator.pipeline([("CONFIG", "RESETSTAT"), ("CLIENT", "PAUSE", 100_000, "WRITE")]) == [b"OK"] * 2
    deleted = Background(lambda: client.delete_objects(Bucket="box", Delete={"Objects": names}))
    wait_until(lambda: b"cmdstat_accesskey" in operator.call("INFO", "commandstats"), "the request has arrived")
    for node in followers:
        node.pause()
    operator.send(encode("CLIENT", "UNPAUSE"))
    wait_until(lambda: "no longer the leader" in former.log(), "the leader steps down")
    for node in followers:
        node.resume()
    assert deleted.result()["Deleted"] == names
    assert client.list_objects_v2(Bucket="box")["KeyCount"] == 0


@pytest.mark.long
@pytest.mark.elections
def test_no_upload_waits_for_a_leader_after_its_client_has_gone(start_cluster):
    cluster = prepared(start_cluster(elections=False, s3=True))
    leader, node = cluster.leader(), cluster.follower()
    paths = {"http": "/v1/blobs/box/native", "s3": presigned(node, "put_object", Key="s3")}
    leader.pause()
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(socket.create_connection((node.host, node.ports[port]))) for port in paths]
        for client, (port, path) in zip(clients, paths.items(), strict=True):
            client.sendall(
                f"PUT {path} HTTP/1.1\r\nHost: {node.host}:{node.ports[port]}\r\nContent-Length: 1\r\n\r\nx".encode()
            )
            client.shutdown(socket.SHUT_WR)
        # Above the second after which a node drops a command.
        time.sleep(3)
        leader.resume()
        assert not any(client.makefile("rb").read().startswith(b"HTTP/1.1 2") for client in clients)
    assert s3_client(node.s3_port).list_objects_v2(Bucket="box")["KeyCount"] == 0
