"""MinIO's event stream, ListenBucketNotification."""

import contextlib
import http.client
import json
import os
import socket
import subprocess
from urllib.parse import quote, urlencode

import pytest
from botocore.auth import S3SigV4Auth, S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.harness import wait_until
from tests.harness.buckets import EXPIRE_ALL, configure, policy, statement, summary
from tests.harness.programs import has_mc
from tests.harness.s3_requests import send, url_of
from tests.harness.s3_server import KEY, SECRET, S3Server, s3_client

CHANGES = ("s3:ObjectCreated:*", "s3:ObjectRemoved:*")
PUT, DELETE = "s3:ObjectCreated:Put", "s3:ObjectRemoved:Delete"


@pytest.fixture
def server(start_server):
    server = start_server(kind=S3Server, password="password")
    server.client().create_bucket(Bucket="box")
    return server


@pytest.fixture
def listen():
    """A function that sends the request, and returns the response."""

    def send_request(server, bucket="box", events=CHANGES, key=KEY, connection=None, **parameters):
        path = f"/{bucket}?{urlencode({'events': sorted(events), **parameters}, doseq=True, quote_via=quote)}"
        request = AWSRequest("GET", url_of(server, path))
        S3SigV4Auth(Credentials(key, SECRET), "s3", "us-east-1").add_auth(request)
        connection = connection or http.client.HTTPConnection(server.host, server.s3_port, timeout=60)
        stack.callback(connection.close)
        connection.request("GET", path, headers=dict(request.headers))
        return connection.getresponse()

    with contextlib.ExitStack() as stack:
        yield send_request


@pytest.fixture
def get(server):
    """A function that sends a GET without headers, and returns the response."""

    def send_request(url):
        connection = http.client.HTTPConnection(server.host, server.s3_port, timeout=60)
        stack.callback(connection.close)
        connection.request("GET", url.removeprefix(url_of(server, "")))
        return connection.getresponse()

    with contextlib.ExitStack() as stack:
        yield send_request


def take(stream, count):
    assert stream.status == 200
    records = []
    while len(records) < count:
        records += json.loads(stream.readline())["Records"] or []
    return records


def add_user(server, name, *rules):
    server.call("ACL", "SETUSER", name, "on", "+@blob", *rules)
    server.call("ACCESSKEY", "ADD", name, name.upper(), SECRET)


def test_changes_over_every_protocol_arrive_in_order(server, listen):
    s3, stream = server.client(), listen(server, events=[*CHANGES, "s3:ObjectAccessed:*", "s3:Replication:*"])
    filtered = listen(server, events=[PUT], prefix="a b/", suffix="+.jpg")
    s3.put_object(Bucket="box", Key="a b/ü+.png", Body=b"abc")
    server.call("BLOB", "PUT", "box", "a b/ü+.jpg", "x")
    s3.copy_object(Bucket="box", Key="copy", CopySource="box/a b/ü+.jpg")
    s3.head_object(Bucket="box", Key="copy")
    s3.delete_objects(Bucket="box", Delete={"Objects": [{"Key": "a b/ü+.png"}, {"Key": "a b/ü+.jpg"}]})
    configure(server, "box", "LIFECYCLE", {"Rules": [EXPIRE_ALL]})
    server.call("BLOB", "EXPIRE", "box", "o")
    events = take(stream, 7)
    assert summary(events) == [
        (PUT, "a b/ü+.png"),
        (PUT, "a b/ü+.jpg"),
        ("s3:ObjectCreated:Copy", "copy"),
        ("s3:ObjectAccessed:Head", "copy"),
        (DELETE, "a b/ü+.png"),
        (DELETE, "a b/ü+.jpg"),
        (DELETE, "copy"),
    ]
    assert (events[0]["s3"]["bucket"]["name"], events[0]["s3"]["object"]["size"]) == ("box", 3)
    assert summary(take(filtered, 1)) == [(PUT, "a b/ü+.jpg")]


def test_an_idle_stream_has_pings_and_does_not_delay_a_shutdown(server, listen):
    stream = listen(server, ping=1)
    assert json.loads(stream.readline()) == {"Records": None}
    assert server.stop() == 0


def test_listening_needs_the_permission_to_list(server, listen):
    add_user(server, "ann", "~box/ann/*")
    assert send(server, "GET", f"/box?events={PUT}").status == send(server, "GET", f"/?events={PUT}").status == 403
    assert [listen(server, key="ANN", prefix=prefix).status for prefix in ("", "bob/", "ann/")] == [403, 403, 200]
    assert (listen(server, "absent").status, listen(server, events=["s3:Nonsense:*"]).status) == (404, 400)
    assert b"A specified event is not supported for notifications." in listen(server, events=["bad"]).read()


def test_a_stream_ends_with_the_permission(server, listen):
    revocations = {
        "off": ("ACL", "SETUSER", "off", "off"),
        "keys": ("ACL", "SETUSER", "keys", "resetkeys"),
        "removed": ("ACCESSKEY", "DEL", "REMOVED"),
        "denied": ("BLOB", "SETCONFIG", "box", "POLICY", policy(statement("Deny", "denied", "ListBucket", "box"))),
    }
    for user, revocation in revocations.items():
        add_user(server, user, "~box/*")
        stream = listen(server, key=user.upper())
        server.call("BLOB", "PUT", "box", "seen", "x")
        assert summary(take(stream, 1)) == [(PUT, "seen")]
        assert server.call(*revocation) in (b"OK", 1)
        server.call("BLOB", "PUT", "box", "secret", "x")
        assert stream.read().strip() == b"", user


@pytest.mark.parametrize(("user", "secret"), [("ann", "another-secret"), ("bob", SECRET)], ids=["secret", "user"])
def test_a_stream_ends_when_its_access_key_is_replaced(server, listen, user, secret):
    for name in ("ann", "bob"):
        add_user(server, name, "~box/*")
    stream = listen(server, key="ANN", ping=60)
    assert stream.status == 200
    assert server.call("ACCESSKEY", "DEL", "ANN") == 1
    server.call("ACCESSKEY", "ADD", user, "ANN", secret)
    assert server.client("ANN", secret).put_object(Bucket="box", Key="secret")
    assert stream.readline() == b""


def test_listening_to_a_public_bucket_needs_a_signature(server, get):
    server.client().put_bucket_acl(Bucket="box", ACL="public-read")
    assert (get("/box").status, get(f"/box?events={PUT}").status) == (200, 403)


@pytest.mark.parametrize(("operation", "parameters"), [("list_buckets", {}), ("list_objects", {"Bucket": "box"})])
def test_a_version_2_url_cannot_become_a_stream(server, get, operation, parameters):
    url = server.client(config={"signature_version": "s3"}).generate_presigned_url(operation, parameters)
    assert [get(url + added).status for added in ("", f"&events={PUT}", f"&%65vents={PUT}")] == [200, 403, 403]


def test_a_presigned_stream_ends_when_its_url_expires(server, get):
    def open_for(seconds):
        request = AWSRequest("GET", url_of(server, f"/box?events={quote(PUT)}&ping=10"))
        S3SigV4QueryAuth(Credentials(KEY, SECRET), "s3", "us-east-1", seconds).add_auth(request)
        stream = get(request.url)
        return stream if stream.status == 200 else None

    lasting, expiring = open_for(600), wait_until(lambda: open_for(2))
    assert expiring.readline() == b""
    server.call("BLOB", "PUT", "box", "later", "x")
    assert summary(take(lasting, 1)) == [(PUT, "later")]


def test_a_stream_of_all_buckets_has_those_that_the_user_may_list(server, listen):
    add_user(server, "ann", "~ann*")
    stream = listen(server, "", [*CHANGES, "s3:BucketCreated:*", "s3:BucketRemoved:*"], "ANN")
    for bucket in ("bobs", "anns"):
        for command in (["CREATE"], ["PUT", "a", "x"], ["DEL", "a"], ["DROP"]):
            server.call("BLOB", command[0], bucket, *command[1:])
    assert [(event["eventName"], event["s3"]["bucket"]["name"]) for event in take(stream, 4)] == [
        (name, "anns") for name in ("s3:BucketCreated:*", PUT, DELETE, "s3:BucketRemoved:*")
    ]


@pytest.mark.long
def test_a_client_that_does_not_read_is_disconnected_and_delays_no_write(server, listen):
    stream, count = listen(server), 12_000
    script = "for i = 1, ARGV[2] do redis.call('blob', 'put', KEYS[1], ARGV[1] .. i, 'x') end"
    for batch in range(count // 1000):
        assert server.call("EVAL", script, 1, "box", f"{batch:1000}/", 1000) is None
    received = []
    with pytest.raises((http.client.IncompleteRead, ConnectionError)):
        while chunk := stream.read1(1 << 20):
            received.append(chunk)
    keys = [json.loads(line)["Records"][0]["s3"]["object"]["key"] for line in b"".join(received).split(b"\n")[:-1]]
    assert 0 < len(keys) < count
    assert keys == [f"{number // 1000:1000}/{number % 1000 + 1}" for number in range(len(keys))]


@pytest.mark.long
def test_the_number_of_listeners_is_limited(server, listen):
    connection = http.client.HTTPConnection(server.host, server.s3_port, timeout=60)
    streams = [listen(server, connection=connection), *(listen(server) for _ in range(256))]
    assert [stream.status for stream in streams] == [200] * 256 + [503]
    connection.sock.shutdown(socket.SHUT_RDWR)
    wait_until(lambda: listen(server).status == 200)


@pytest.mark.long
def test_a_stream_from_a_follower_has_all_changes_and_ends_with_the_leader(start_cluster, listen):
    cluster = start_cluster("--s3-root-user", KEY, "--s3-root-password", SECRET, s3=True)
    leader, follower = cluster.leader(), cluster.follower()
    s3_client(leader.s3_port).create_bucket(Bucket="box")
    streams = [listen(node) for node in (leader, follower)]
    for key, node in (("a", leader), ("b", follower)):
        s3_client(node.s3_port).put_object(Bucket="box", Key=key)
    assert [summary(take(stream, 2)) for stream in streams] == [[(PUT, "a"), (PUT, "b")]] * 2
    cluster.make_leader(follower)
    for stream in streams:
        with contextlib.suppress(http.client.IncompleteRead, ConnectionError):
            assert stream.read().strip() == b""


@pytest.mark.long
@pytest.mark.skipif(not has_mc(), reason="MinIO's client mc is not installed")
@pytest.mark.parametrize("bucket", ["/box", ""])
@pytest.mark.elections
def test_mc_mirror_follows_changes_through_a_follower(start_cluster, start_server, tmp_path, bucket):
    cluster = start_cluster("--s3-root-user", KEY, "--s3-root-password", SECRET, s3=True)
    follower, target = cluster.follower(), start_server(kind=S3Server)
    source, copy = s3_client(follower.s3_port), target.client()
    for s3 in (source, copy):
        s3.create_bucket(Bucket="box")

    def copied():
        return [each["Key"] for each in copy.list_objects(Bucket="box").get("Contents", [])]

    hosts = {"MC_HOST_a": follower, "MC_HOST_b": target}
    env = os.environ | {name: f"http://{KEY}:{SECRET}@{host.host}:{host.s3_port}" for name, host in hosts.items()}
    command = ["mc", "-C", tmp_path, "mirror", "--watch", "--remove", "--overwrite", f"a{bucket}", f"b{bucket}"]
    with subprocess.Popen(command, env=env, stdout=subprocess.DEVNULL) as mirror:
        try:
            # Only the first object can be copied by the initial scan.
            for key in ("first", "second"):
                wait_until(lambda key=key: source.put_object(Bucket="box", Key=key) and key in copied())
            source.put_object(Bucket="box", Key="a b/ü+%.txt", Body=b"1")
            source.delete_object(Bucket="box", Key="first")
            wait_until(lambda: copied() == ["a b/ü+%.txt", "second"])
        finally:
            mirror.kill()


@pytest.mark.long
def test_a_read_through_a_follower_is_reported(start_cluster, listen):
    cluster = start_cluster(s3=True)
    cluster.leader().call("ACCESSKEY", "ADD", "default", KEY, SECRET)
    client = s3_client(cluster.follower().s3_port)
    client.create_bucket(Bucket="box")
    client.put_object(Bucket="box", Key="a", Body=b"x")
    stream = listen(cluster.leader(), events=("s3:ObjectAccessed:*", *CHANGES))
    client.get_object(Bucket="box", Key="a")["Body"].read()
    client.delete_object(Bucket="box", Key="a")
    assert take(stream, 1)[0]["eventName"] == "s3:ObjectAccessed:Get"


@pytest.mark.long
def test_a_listener_for_changes_lets_a_follower_read_while_writes_are_paused(start_cluster, listen):
    cluster = start_cluster(size=2, s3=True)
    leader, follower = cluster.leader(), cluster.follower()
    assert isinstance(leader.call("ACCESSKEY", "ADD", "default", KEY, SECRET), list)
    s3 = s3_client(follower.s3_port)
    s3.create_bucket(Bucket="box")
    s3.put_object(Bucket="box", Key="a", Body=b"x")
    assert listen(leader).status == 200
    assert leader.call("CLIENT", "PAUSE", 1_000_000, "WRITE") == b"OK"
    assert s3.get_object(Bucket="box", Key="a")["Body"].read() == b"x"
