"""The HTTP APIs and S3 through any node: detached and spread databases, and blob bytes that bypass the leader."""

import base64
import contextlib
import http.client
import itertools
import json
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from botocore.exceptions import ClientError

from tests.harness import Cluster, Refused, wait_until
from tests.harness.buckets import configure, notification, policy, statement, take_events
from tests.harness.catalog import change
from tests.harness.http import Http
from tests.harness.placement import body_of, check_readable, holders, upload, wait_for_copies
from tests.harness.placement import request as blob_request
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.shards import (
    detach,
    key_in,
    node_of,
    request,
    shards_of,
    slot_of,
    spread,
    wait_for_shards,
)

SPREAD, DETACHED, SPLIT, MAIN = 0, 3, 4, 5
SHARD_COUNT = 4
MIB = 1 << 20


def call_in(node, db, *command):
    with node.connect() as client:
        return client.pipeline([("SELECT", db), command])[1]


def send(node, method, path, body=None, port="http", **headers):
    with contextlib.closing(Http(node.ports[port])) as client:
        return client.request(method, path, body, None, **headers)


def get(node, path, port="http"):
    return send(node, "GET", path, port=port)


def followers(cluster):
    leader = cluster.leader()
    return [node for node in cluster.running() if node is not leader]


def storage_member(cluster):
    return next(node for node in cluster.nodes if not node.has_keys())


def client_bytes(node):
    """Returns the bytes that a node has exchanged with clients, including forwarded ones."""
    stats = node.info("stats")
    return int(stats["total_net_input_bytes"]) + int(stats["total_net_output_bytes"])


def name_in(shard):
    """Returns a name that belongs to a shard, and that hustmq accepts."""
    names = (f"queue{number}" for number in range(1000))
    return next(name for name in names if shard["first-slot"] <= slot_of(name) <= shard["last-slot"])


def names_of(reply):
    assert reply.status == 200, reply
    return [base64.b64decode(item["key"]).decode() for item in reply.json()]


@contextlib.contextmanager
def events(node, path):
    """Yields a function that returns the data of the next server-sent event."""
    connection = http.client.HTTPConnection(node.host, node.http_port, timeout=30)
    with contextlib.closing(connection):
        connection.request("GET", path)
        with connection.getresponse() as response:
            assert response.status == 200
            yield lambda: json.loads(next(line for line in response if line.startswith(b"data: "))[6:])


@pytest.fixture(scope="module")
def whole():
    ports = ["json", "hustdb-ha", "hustmq-ha"]
    with Cluster("--notify-keyspace-events K$", size=4, s3=True, ports=ports) as cluster:
        cluster.wait_for_voters()
        wait_until(lambda: isinstance(cluster.leader().call("ACCESSKEY", "ADD", "default", KEY, SECRET), list), "a key")
        yield cluster


@pytest.fixture(scope="module")
def shared(whole):
    """The tests of blobs come first, so that they see a cluster with one shard."""
    leader = whole.leader()
    assert call_in(leader, 2, "HSET", "hustdb:binlog", "record", "stamp") == 1
    whole.refusals = [leader.call("CLUSTER", "DETACH", db, "FORCE") for db in (0, 1, 2)]
    call_in(leader, 2, "FLUSHDB")
    assert call_in(leader, 1, "SET", "second", "use") == b"OK"
    whole.refusals.append(leader.call("CLUSTER", "SPREAD", 0, "FORCE"))
    call_in(leader, 1, "FLUSHDB")
    request(whole, "DETACH", DETACHED, "FORCE")
    spread(whole, SPREAD, SHARD_COUNT)
    detach(whole, DETACHED)
    return whole


@pytest.fixture
def cluster(whole):
    """The shared cluster before it is sharded."""
    return whole


def delete_blobs(cluster):
    """Deletes all blobs, and waits until their files are gone."""
    leader = cluster.leader()
    client = s3_client(leader.s3_port)
    for bucket in leader.call("BLOB", "BUCKETS"):
        leader.call("BLOB", "DELCONFIG", bucket, "POLICY")
        for item in client.list_objects_v2(Bucket=bucket.decode()).get("Contents", []):
            assert leader.call("BLOB", "DEL", bucket, item["Key"]) == 1
    wait_for_copies(cluster, 0)


def new_bucket(cluster):
    name = f"box-{len(cluster.leader().call('BLOB', 'BUCKETS'))}"
    assert cluster.leader().call("BLOB", "CREATE", name) == b"OK"
    return name


@pytest.mark.long
def test_blob_bytes_of_the_native_api_bypass_the_leader(cluster):
    delete_blobs(cluster)
    leader, bucket = cluster.leader(), new_bucket(cluster)
    before = client_bytes(leader)
    for node in followers(cluster):
        path, body = f"/v1/blobs/{bucket}/{node.number}", body_of(str(node.number), MIB)
        stored = send(node, "PUT", path, body)
        assert (stored.status, stored.headers["larder-durability"]) == (204, "majority")
        assert send(node, "PUT", path, body, if_none_match="*").status == 412
        assert send(node, "PUT", f"{path}-copy", larder_copy_from=f"{bucket}/{node.number}").status == 204
        for reader in followers(cluster):
            assert get(reader, path).body == get(reader, f"{path}-copy").body == body
            part = send(reader, "GET", path, range="bytes=65530-700000")
            assert (part.status, part.body == body[65530:700001]) == (206, True)
    assert client_bytes(leader) - before < MIB // 4
    wait_for_copies(cluster, 6)


@pytest.mark.long
def test_a_download_outlives_its_blob_and_a_refused_upload_leaves_no_file(cluster):
    delete_blobs(cluster)
    node, bucket = storage_member(cluster), new_bucket(cluster)
    path, body = f"/v1/blobs/{bucket}/a", body_of("a", 24 * MIB)
    assert send(node, "PUT", path, body).status == 204
    [(file, nodes)] = wait_for_copies(cluster, 1).items()
    assert send(node, "PUT", f"{path}-marker", body[:MIB]).status == 204
    [reader] = set(cluster.nodes) - nodes
    with contextlib.closing(http.client.HTTPConnection(reader.host, reader.http_port, timeout=30)) as download:
        download.request("GET", path)
        response = download.getresponse()
        for deleted in (path, f"{path}-marker"):
            assert send(node, "DELETE", deleted).status == 204
        wait_until(lambda: holders(cluster.nodes).keys() == {file}, "only the marker's file is deleted")
        assert response.read() == body
    with socket.create_connection((node.host, node.http_port)) as client:
        client.sendall(
            f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: *\r\nContent-Length: {MIB}\r\n\r\n".encode()
        )
        client.sendall(body[: MIB - 1])
        wait_until(lambda: holders([node]).keys() - {file}, "the upload has begun")
        assert send(node, "PUT", path, b"faster").status == 204
        client.sendall(b"x")
        assert client.recv(12) == b"HTTP/1.1 412"
    wait_until(lambda: not holders(cluster.nodes), "no file is left")


def test_a_forwarded_connection_comes_back_for_an_upload(cluster):
    path, body = f"/v1/blobs/{new_bucket(cluster)}/a", body_of("a", 8 * MIB)
    before = client_bytes(cluster.leader())
    with contextlib.closing(storage_member(cluster).http()) as client:
        for _ in range(2):
            assert client.request("PUT", f"/v1/kv/plain?db={MAIN}", b"x").status == 204
            assert client.request("PUT", path, body).status == 204
            assert client.request("GET", path).body == body
        assert client.request("DELETE", path).status == 204
    assert client_bytes(cluster.leader()) - before < 4 * MIB


@pytest.mark.long
def test_s3_bytes_bypass_the_leader_and_events_name_the_request(cluster):
    leader, bucket = cluster.leader(), new_bucket(cluster)
    assert call_in(leader, MAIN, "QSET", bucket, "MAXLEN", 100) == b"OK"
    configure(leader, bucket, "NOTIFICATION", {"QueueConfigurations": [notification(bucket, db=MAIN)]})
    writer, reader = (s3_client(node.s3_port) for node in followers(cluster)[:2])
    parts, before = [body_of("one", 5 * MIB), body_of("two", MIB)], client_bytes(leader)
    stored = writer.put_object(Bucket=bucket, Key="whole", Body=parts[1])
    [event] = take_events(leader, bucket, MAIN)
    assert event["userIdentity"] == {"principalId": "default"}
    assert event["requestParameters"] == {"sourceIPAddress": "127.0.0.1"}
    assert event["responseElements"]["x-amz-request-id"] == stored["ResponseMetadata"]["RequestId"]
    where = {"Bucket": bucket, "Key": "parts"}
    where["UploadId"] = writer.create_multipart_upload(**where)["UploadId"]
    listed = [
        {"PartNumber": number, "ETag": client.upload_part(**where, PartNumber=number, Body=part)["ETag"]}
        for number, client, part in zip((1, 2), (writer, reader), parts, strict=True)
    ]
    writer.complete_multipart_upload(**where, MultipartUpload={"Parts": listed})
    reader.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/parts")
    assert reader.get_object(Bucket=bucket, Key="whole")["Body"].read() == parts[1]
    assert writer.get_object(Bucket=bucket, Key="copy")["Body"].read() == b"".join(parts)
    across = reader.get_object(Bucket=bucket, Key="parts", Range=f"bytes={5 * MIB - 3}-{5 * MIB + 2}")
    assert across["Body"].read() == parts[0][-3:] + parts[1][:3]
    assert client_bytes(leader) - before < MIB // 4


@pytest.mark.long
def test_the_deletions_of_one_request_to_a_follower_share_their_commits(cluster):
    def sync_count():
        lines = Http(leader.admin_port).request("GET", "/metrics").body.splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(b"larder_journal_sync_seconds_count"))

    leader, bucket, keys = cluster.leader(), new_bucket(cluster), [f"key-{number}" for number in range(1000)]
    script = "for _, key in ipairs(ARGV) do redis.call('BLOB', 'PUT', KEYS[1], key, 'x') end return 1"
    assert call_in(leader, MAIN, "EVAL", script, 1, bucket, *keys) == 1
    client, before = s3_client(followers(cluster)[0].s3_port), sync_count()
    reply = client.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in keys]})
    assert sync_count() - before < len(keys) * 3 // 4
    assert [row["Key"] for row in reply["Deleted"]] == keys
    assert client.list_objects_v2(Bucket=bucket)["KeyCount"] == 0


@pytest.mark.long
def test_policies_and_passwords_apply_on_a_follower(cluster):
    leader, node, bucket = cluster.leader(), storage_member(cluster), new_bucket(cluster)
    client, body = s3_client(node.s3_port), body_of("x")
    client.put_object(Bucket=bucket, Key="secret", Body=body)
    denial = statement("Deny", "*", "GetObject PutObject", f"{bucket}/secret")
    configure(leader, bucket, "POLICY", policy(denial))
    for refused in (client.get_object, client.put_object):
        with pytest.raises(ClientError, match="AccessDenied"):
            refused(Bucket=bucket, Key="secret")
    assert get(node, f"/v1/blobs/{bucket}/secret").status == 403
    assert send(node, "PUT", f"/v1/blobs/{bucket}/secret", body).status == 403
    change(leader, "ACL", "SETUSER", "reader", "on", ">pw", "+@read", "~*")
    path = f"/v1/blobs/{bucket}/open"
    assert send(node, "PUT", path, body).status == 204
    assert send(node, "GET", path, authorization="Bearer reader:pw").body == body
    assert send(node, "GET", path, authorization="Bearer reader:wrong").status == 401
    assert send(node, "PUT", path, body, authorization="Bearer reader:pw").status == 403
    leader.call("ACCESSKEY", "ADD", "reader", "READERKEY123", SECRET)
    with pytest.raises(ClientError, match="AccessDenied"):
        s3_client(node.s3_port, "READERKEY123").put_object(Bucket=bucket, Key="open", Body=body)


@pytest.mark.long
def test_an_upload_outlasts_the_leader_that_reserved_it(whole):
    node, bucket, body = storage_member(whole), new_bucket(whole), body_of("a", MIB)
    path = f"/v1/blobs/{bucket}/a"
    delete_blobs(whole)
    with socket.create_connection((node.host, node.http_port)) as client:
        client.sendall(f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {MIB}\r\n\r\n".encode() + body[:-1])
        wait_until(lambda: holders(whole.nodes).keys(), "the upload has begun")
        whole.make_leader(whole.follower())
        client.sendall(body[-1:])
        assert client.recv(12) == b"HTTP/1.1 204"
    assert all(get(reader, path).body == body for reader in whole.nodes)
    wait_for_copies(whole, 1)


def test_hustdb_keeps_its_databases_together(sharded):
    *binlog, second = sharded.refusals
    assert all(isinstance(reply, Refused) and "binlog" in str(reply) for reply in binlog), binlog
    assert isinstance(second, Refused) and "Empty database 1" in str(second)
    node = sharded.nodes[0]
    for path in ("binlog?host=127.0.0.1:{}&method=2&key=k", "hincrby?tb=t&key=k&val=1&host=127.0.0.1:{}"):
        reply = get(node, "/hustdb/" + path.format(node.http_port))
        assert (reply.status, reply.json()["code"]) == (400, "CROSSSHARD")
    table = {"table": [{"item": {"key": [0, 1024], "val": []}, "increase": []}]}
    reply = send(node, "POST", "/set_table", table, "hustdb-ha")
    assert (reply.status, reply.headers["ErrorCode"]) == (400, "3") and b"larder cluster spread" in reply.body


@pytest.mark.long
@pytest.mark.parametrize("db", [DETACHED, SPREAD], ids=["detached", "spread"])
def test_the_resources_work_through_every_node(sharded, db):
    assert call_in(sharded.leader(), db, "FLUSHDB") == b"OK"
    for node, other in zip(sharded.nodes, sharded.nodes[1:] + sharded.nodes[:1], strict=True):

        def at(node, method, path, body=None, **headers):
            return send(node, method, f"/v1/{path}{'&' if '?' in path else '?'}db={db}", body, **headers)

        n = node.number
        etag = at(node, "PUT", f"kv/s{n}", b"one", content_type="text/x", larder_sync="disk").headers["etag"]
        read = at(other, "GET", f"kv/s{n}")
        assert (read.body, read.headers["etag"], read.headers["content-type"]) == (b"one", etag, "text/x")
        assert at(other, "GET", f"kv/s{n}", if_none_match=etag).status == 304
        assert at(other, "PUT", f"kv/s{n}", b"two", if_match=etag).headers["larder-durability"] == "majority"
        assert at(node, "DELETE", f"kv/s{n}", if_match=etag).status == 412
        assert at(node, "PUT", f"hashes/h{n}/f", b"v").status == 204
        assert at(other, "GET", f"hashes/h{n}").json() == {"f": "v"}
        job = at(node, "POST", f"queues/q{n}/jobs?result=1m", b"work").json()["id"]
        assert at(other, "POST", f"queues/q{n}/take").json()["id"] == job
        assert at(node, "POST", f"jobs/{job}/ack", b"done").status == 204
        assert at(other, "GET", f"jobs/{job}/result").json()["result"] == "done"
        atomic = at(node, "POST", "multi-exec", [["INCR", f"{{s{n}}}a"], ["GET", f"s{n}"]])
        assert atomic.json() == [{"result": 1}, {"result": "two"}]
        mixed = [
            ["GET", f"s{n}"],
            ["PUBLISH", "none", "x"],
            ["PING"],
            ["BLOB", "BUCKETS"],
            ["CLUSTER", "BLOBS"],
            ["DBSIZE"],
        ]
        assert all("result" in item for item in at(node, "POST", "pipeline", mixed).json())
        keys, cursor = [], None
        while cursor != "0":
            page = at(other, "GET", f"keys?prefix=s&count=2&cursor={cursor or 0}").json()
            keys, cursor = keys + page["keys"], page["cursor"]
        assert sorted(keys) == [f"s{number}" for number in range(1, n + 1)]


@pytest.mark.long
def test_conflicts_between_slots_and_shards_are_bad_requests(sharded):
    for node in sharded.nodes:
        both = send(
            node,
            "POST",
            "/v1/batch",
            {"atomic": True, "commands": [["SET", "a", "1"], ["RENAME", "a", "b"], ["DEL", "b"]]},
        )
        assert both.json()["results"] == [{"result": "OK"}, {"result": "OK"}, {"result": 1}]
        slots = send(node, "POST", "/v1/batch", {"atomic": True, "commands": [["SET", "a", "1"], ["SCAN", "0"]]})
        assert (slots.status, slots.json()["code"]) == (400, "CROSSSLOT")
        shards = send(node, "POST", f"/v1/command?db={DETACHED}", ["MOVE", "a", str(MAIN)])
        assert shards.status == 400 and shards.json()["error"].startswith("CROSSSHARD")


@pytest.mark.long
def test_one_connection_alternates_between_shards_in_a_pipeline(sharded):
    first, second = (f"{key_in(shard, 'turn')}?db={SPREAD}" for shard in shards_of(sharded.leader(), SPREAD)[:2])
    for node, paths, count in (
        (storage_member(sharded), [first, second], 1000),
        (sharded.follower(), [f"turn?db={MAIN}", f"turn?db={DETACHED}"], 200),
    ):
        # Each path gets a PUT, then a GET.
        head = "{} /v1/kv/{} HTTP/1.1\r\nHost: localhost\r\n"
        put, read = head.format("PUT", "{}") + "Content-Length: 4\r\n\r\n{:04}", head.format("GET", "{}") + "\r\n"
        requests = [(read if turn % 4 > 1 else put).format(paths[turn % 2], turn) for turn in range(count)]
        with (
            socket.create_connection((node.host, node.http_port), timeout=60) as client,
            client.makefile("rb") as stream,
        ):
            client.sendall("".join(requests).encode())
            for turn in range(count):
                status = stream.readline().split()[1]
                body = stream.read(int(http.client.parse_headers(stream).get("content-length", 0)))
                assert (status, body) == ((b"200", b"%04d" % (turn - 2)) if turn % 4 > 1 else (b"204", b""))


def test_streams_and_long_polls_are_woken_from_another_node(sharded):
    node, other = followers(sharded)[:2]
    assert call_in(other, SPREAD, "FLUSHDB") == b"OK"
    with events(node, "/v1/changes?prefix=seen") as next_change, events(node, "/v1/queues/mail/stream") as next_job:
        for shard in shards_of(node, SPREAD):
            key = key_in(shard, "seen")
            assert send(other, "PUT", f"/v1/kv/{key}", b"x").status == 204
            assert next_change() == {"key": key, "event": "set"}
        jobs = [send(other, "POST", "/v1/queues/mail/jobs", b"x").json()["id"] for _ in range(2)]
        for job in jobs:
            assert next_job()["id"] == job
            assert send(other, "POST", f"/v1/jobs/{job}/ack").status == 204
    wait_until(lambda: node.info("clients")["blocked_clients"] == "0", "the streams have ended")
    with ThreadPoolExecutor() as pool:
        popped = pool.submit(send, node, "POST", "/v1/lists/later/pop?wait=60s")
        taken = pool.submit(get, node, "/evget?queue=letters&worker=worker1&direct=true", "hustmq-ha")
        wait_until(lambda: int(node.info("clients")["blocked_clients"]) == 2, "both requests wait on their node")
        assert send(other, "POST", "/v1/lists/later", ["x"]).status == 200
        assert get(other, "/put?queue=letters&item=hello", "hustmq-ha").status == 200
        assert (popped.result().body, taken.result().body) == (b"x", b"hello")


@pytest.mark.long
def test_the_peers_of_hustdb_are_the_shards_and_list_each_item_once(sharded):
    node, other = followers(sharded)[:2]
    assert call_in(node, SPREAD, "FLUSHDB") == b"OK"
    names = [f"pair{number}" for number in range(120)]
    assert node.call("MSET", *(part for name in names for part in (name, "v"))) == b"OK"
    assert get(node, "/hset?tb=table&key=field&val=v", "hustdb-ha").headers["Version"] == "1"
    assert get(other, "/hustdb/hset?tb=table&key=field&val=w&ver=5").status == 401
    # The second use of a name would be stored in database 1, which is in another shard.
    assert get(other, "/hustdb/put?key=table&val=v").status == 412
    assert get(other, "/peer_count", "hustdb-ha").body == b"%d" % SHARD_COUNT
    peers, ha = range(SHARD_COUNT), lambda path: get(other, path, "hustdb-ha")
    everything = []
    for file in range(10):
        listed = names_of(get(node, f"/hustdb/keys?file={file}&offset=0&size=1000"))
        pages = [get(node, f"/hustdb/keys?file={file}&offset={at}&size=5") for at in range(0, len(listed) + 1, 5)]
        assert [name for page in pages for name in names_of(page)] == listed
        assert [
            name for peer in peers for name in names_of(ha(f"/keys?peer={peer}&file={file}&offset=0&size=99"))
        ] == listed
        everything += listed
    assert sorted(everything) == sorted([*names, "field"])
    assert sorted(names_of(ha(f"/hkeys?peer={peer}&tb=table&offset=0&size=9")) for peer in peers) == [
        [],
        [],
        [],
        ["field"],
    ]
    assert sorted(ha(f"/stat?peer={peer}&tb=table").json()["count"] for peer in peers) == [0, 0, 0, 1]
    counts = [ha(f"/stat?peer={peer}").json()["TOTALIZE"]["KVPAIR"]["count"] for peer in peers]
    assert sum(counts) == len(names) and all(counts)
    totals, table = get(node, "/hustdb/stat_all").json()
    assert (totals["TOTALIZE"]["KVPAIR"]["count"], table["table"]) == (len(names), "table")
    assert ha(f"/stat?peer={SHARD_COUNT}").status == 404
    assert get(node, "/hustdb/export?file=0&cover=true").status == 200
    exported = names_of(get(other, "/hustdb/keys?file=0&offset=0&size=99&async=true"))
    assert exported == names_of(get(node, "/hustdb/keys?file=0&offset=0&size=99"))


def test_hustmq_and_the_json_store_work_in_a_spread_database(sharded):
    assert call_in(sharded.leader(), SPREAD, "FLUSHDB") == b"OK"
    queues = [name_in(shard) for shard in shards_of(sharded.leader(), SPREAD)]
    for node, queue in zip(sharded.nodes, queues, strict=True):
        assert get(node, f"/hustmq/put?queue={queue}&item=first").status == 200
        assert get(node, f"/hustmq/put?queue={queue}&item=second").status == 200
        assert get(node, f"/hustmq/get?queue={queue}&worker=worker{node.number}").body == b"first"
        assert send(node, "POST", "/document", {"value": queue}, "json").status == 200
        assert get(sharded.nodes[0], "/document", "json").json() == {"value": queue}
    for node, queue in zip(sharded.nodes, queues, strict=True):
        assert sorted(row["queue"] for row in get(node, "/stat_all", "hustmq-ha").json()) == sorted(queues)
        path, wanted = f"/hustmq/worker?queue={queue}", [f"worker{node.number}"]
        wait_until(
            lambda path=path, wanted=wanted: [row["w"] for row in get(sharded.nodes[0], path).json()] == wanted,
            "it is listed",
        )


@pytest.mark.long
def test_blobs_do_not_depend_on_database_0(sharded):
    bucket, body = new_bucket(sharded), body_of("a")
    for node in sharded.nodes:
        s3_client(node.s3_port).put_object(Bucket=bucket, Key=f"{node.number}", Body=body)
        assert send(node, "PUT", f"/v1/blobs/{bucket}/copy", larder_copy_from=f"{bucket}/{node.number}").status == 204
        assert get(node, f"/v1/blobs/{bucket}/copy").body == body


@pytest.mark.long
def test_etags_stay_valid_across_a_split(sharded):
    node = storage_member(sharded)
    paths = [f"/v1/kv/key{number}?db={SPLIT}" for number in range(10)]
    etags = [send(node, "PUT", path, b"old").headers["etag"] for path in paths]
    request(sharded, "SPREAD", SPLIT, "SHARDS", 2, "FORCE")
    wait_for_shards(sharded, SPLIT, 2)
    for path, etag in zip(paths, etags, strict=True):
        assert send(node, "GET", path).headers["etag"] == etag
        assert int(send(node, "PUT", path, b"new").headers["etag"].strip('"')) > int(etag.strip('"'))
        assert send(node, "PUT", path, b"late", if_match=etag).status == 412


@pytest.mark.slow
def test_a_shard_serves_requests_while_shard_0_has_no_leader(sharded):
    sharded.allow_elections()
    node, shards = storage_member(sharded), shards_of(sharded.leader(), SPREAD)
    nodes = [{node_of(sharded, replica["member"]) for replica in shard["replicas"]} for shard in shards]
    alive = next(replicas for replicas in nodes if node in replicas)
    survivors = {node, next(iter(alive - {node}))}
    for other in set(sharded.nodes) - survivors:
        other.kill()
    try:
        for shard, replicas in zip(shards, nodes, strict=True):
            key = key_in(shard)
            if survivors <= replicas:
                wait_until(
                    lambda key=key: send(node, "PUT", f"/v1/kv/{key}", b"x").status == 204, "it is written", timeout=60
                )
                assert (
                    get(node, f"/hustdb/get?key={key}").body == get(node, f"/get?key={key}", "hustdb-ha").body == b"x"
                )
                assert get(node, f"/hustmq/put?queue={name_in(shard)}&item=x").status == 200
            else:
                for reply in (get(node, f"/v1/kv/{key}"), get(node, f"/get?key={key}", "hustdb-ha")):
                    assert (reply.status, reply.json()["code"]) == (503, "CLUSTERDOWN")
    finally:
        sharded.heal()


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.elections
def test_no_acknowledged_upload_is_lost_while_nodes_are_killed(start_cluster, size):
    cluster, stored, done = start_cluster(size=size), [], threading.Event()
    upload(cluster.leader(), [])

    def write(node):
        for name in (f"{node.number}-{number}" for number in itertools.count()):
            if blob_request(node, "PUT", f"/{name}", body_of(name))[0] == 204:
                stored.append(name)
            if done.wait(0.05):
                return

    with ThreadPoolExecutor(size) as pool:
        writers = [pool.submit(write, node) for node in cluster.nodes]
        try:
            for turn in range(6):
                wanted = len(stored) + 20
                wait_until(lambda wanted=wanted: len(stored) >= wanted, "more uploads succeed")
                (cluster.leader() if turn % 2 else followers(cluster)[-1]).restart(kill=True)
                cluster.wait_until_serving()
        finally:
            done.set()
        for writer in writers:
            writer.result()
    for number, node in enumerate(cluster.nodes):
        check_readable(node, stored[number::size])
    # An upload whose response was lost may have a name, too.
    [count] = [
        value for name, value in itertools.pairwise(cluster.leader().call("BLOB", "STAT", "box")) if name == b"blobs"
    ]

    def has_all_copies():
        return sum(len(nodes) == 3 for nodes in holders(cluster.nodes).values()) >= count >= len(stored)

    wait_until(has_all_copies, "each blob has three copies")
