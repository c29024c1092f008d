"""No protocol acknowledges a change that the server refused or postponed.

Each kind of change is made once through each protocol, on names of its own, while the server cannot or may not write.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

import pika
import pytest
from botocore.exceptions import ClientError

from tests.harness import Background, Http, Refused, free_port, wait_until
from tests.harness.broker import Broker
from tests.harness.compat import follow_redirects
from tests.harness.disk import Disk
from tests.harness.gearman import ERROR, JOB_CREATED, SUBMIT_JOB_BG, Gearman
from tests.harness.s3_server import S3Server

pytestmark = pytest.mark.long

PORTS = ["amqp-http", "hustdb-ha", "hustmq-ha", "json", "kalavara", "kalavara-volume", "minikeyvalue"]
LARGE = b"x" * (256 << 10)  # Stored in a file, not in the journal.
PERSISTENT = pika.BasicProperties(delivery_mode=2)
DISK_BYTES = 192 << 20
POLLS_MAX = 200  # Far more round trips than any change needs.


@dataclass
class Change:
    """`make` returns whether the server acknowledged the change. `exists` only reads."""

    name: str
    make: Callable[[], bool]
    exists: Callable[[], bool]


class AllProtocols(S3Server, Broker):
    """A server with a port for every protocol."""

    def __init__(self):
        super().__init__("--blob-free-min 0 --minikeyvalue-volume-ports", free_port(), gearman=True, ports=PORTS)

    def run(self, *args):
        """Runs a command that must succeed."""
        reply = self.call(*args)
        assert not isinstance(reply, Refused), (args, reply)
        return reply

    def request(self, port, method, path, body=None):
        with contextlib.closing(Http(self.ports[port])) as client:
            return client.request(method, path, body, {"Authorization": "Bearer guest:guest"} if "amqp" in port else {})

    def accepts(self, port, method, path, body=None):
        """Returns whether a request succeeds."""
        return 200 <= self.request(port, method, path, body).status < 300

    def has(self, port, path):
        status = follow_redirects(self.ports[port], "GET", path)[0]
        assert status in (200, 404), (path, status)
        return status == 200

    def lacks(self, port, path):
        return not self.has(port, path)

    def has_key(self, key):
        return self.run("EXISTS", key) == 1

    def lacks_key(self, key):
        return not self.has_key(key)

    def has_jobs(self, queue):
        return self.length(queue) > 0


def resp_changes(server):
    def accepts(*commands):
        with server.connect() as connection:
            last = connection.pipeline(commands)[-1]
        return not any(isinstance(reply, Refused) for reply in (last if isinstance(last, list) else [last]))

    server.run("SET", "resp-del", "v")
    for name, *commands in (
        ("resp-set", ["SET", "resp-set", "v"]),
        ("resp-multi", ["MULTI"], ["RPUSH", "resp-multi", "v"], ["EXEC"]),
        ("resp-eval", ["EVAL", "return redis.call('SET', KEYS[1], 'v')", 1, "resp-eval"]),
    ):
        yield Change(name, partial(accepts, *commands), partial(server.has_key, name))
    yield Change("resp-del", partial(accepts, ["DEL", "resp-del"]), partial(server.lacks_key, "resp-del"))


def native_changes(server):
    accepts, has, lacks = (partial(method, "http") for method in (server.accepts, server.has, server.lacks))

    def batch(key, atomic):
        reply = server.request("http", "POST", "/v1/batch", {"commands": [["SET", key, "v"]], "atomic": atomic})
        return reply.status == 200 and b'"error"' not in reply.body

    assert accepts("PUT", "/v1/blobs/native")
    for path, body in ("kv/v1-put", b"v"), ("blobs/native/small", b"v"), ("blobs/native/large", LARGE):
        new, old = f"/v1/{path}", f"/v1/{path}-old"
        assert accepts("PUT", old, body)
        yield Change(f"PUT {new}", partial(accepts, "PUT", new, body), partial(has, new))
        yield Change(f"DELETE {old}", partial(accepts, "DELETE", old), partial(lacks, old))
    yield Change("v1-bucket", partial(accepts, "PUT", "/v1/blobs/created"), partial(has, "/v1/blobs/created"))
    for key, atomic in ("v1-batch", False), ("v1-atomic", True):
        yield Change(key, partial(batch, key, atomic), partial(server.has_key, key))
    yield Change("v1-job", partial(accepts, "POST", "/v1/queues/v1-job/jobs", b"v"), partial(server.has_jobs, "v1-job"))
    job = server.request("http", "POST", "/v1/queues/v1-cancel/jobs", b"v").json()["id"]
    yield Change("v1-cancel", partial(accepts, "DELETE", f"/v1/jobs/{job}"), lambda: not server.has_jobs("v1-cancel"))


def s3_changes(server):
    client = server.client()

    def accepts(method, **arguments):
        try:
            return not method(**arguments).get("Errors")
        except ClientError:
            return False

    def has_bucket(name):
        return name in [bucket["Name"] for bucket in client.list_buckets()["Buckets"]]

    def has(key):
        return key in [item["Key"] for item in client.list_objects_v2(Bucket="box")["Contents"]]

    for bucket in "box", "old-box":
        client.create_bucket(Bucket=bucket)
    for key in "tagged", "old", "old-batch":
        client.put_object(Bucket="box", Key=key, Body=b"v")
    in_box, tags = partial(accepts, Bucket="box"), [{"Key": "k", "Value": "v"}]
    yield Change("s3-bucket", partial(accepts, client.create_bucket, Bucket="new-box"), partial(has_bucket, "new-box"))
    yield Change(
        "s3-delete-bucket", partial(accepts, client.delete_bucket, Bucket="old-box"), lambda: not has_bucket("old-box")
    )
    for key, body in ("s3-small", b"v"), ("s3-large", LARGE):
        yield Change(key, partial(in_box, client.put_object, Key=key, Body=body), partial(has, key))
    yield Change(
        "s3-copy", partial(in_box, client.copy_object, Key="copy", CopySource="box/tagged"), partial(has, "copy")
    )
    yield Change(
        "s3-tags",
        partial(in_box, client.put_object_tagging, Key="tagged", Tagging={"TagSet": tags}),
        lambda: client.get_object_tagging(Bucket="box", Key="tagged")["TagSet"] == tags,
    )
    yield Change("s3-delete", partial(in_box, client.delete_object, Key="old"), lambda: not has("old"))
    yield Change(
        "s3-delete-batch",
        partial(in_box, client.delete_objects, Delete={"Objects": [{"Key": "old-batch"}]}),
        lambda: not has("old-batch"),
    )


def prepare_topology(server, prefix):
    """Declares what the changes of one protocol need. Returns the check for each kind of change."""
    with server.channel() as channel:
        channel.confirm_delivery()
        for name in "source", "old-exchange":
            channel.exchange_declare(f"{prefix}-{name}", durable=True)
        for name in "bind", "unbind", "old-queue", "purge", "publish", "tx":
            channel.queue_declare(f"{prefix}-{name}", durable=True)
        channel.queue_bind(f"{prefix}-unbind", f"{prefix}-source", "key")
        channel.basic_publish("", f"{prefix}-purge", b"v", PERSISTENT)

    def is_bound(queue):
        reply = server.request("amqp-http", "GET", f"/api/bindings/%2F/e/{prefix}-source/q/{prefix}-{queue}")
        assert reply.status == 200, reply
        return reply.json() != []

    return {
        "exchange": partial(is_managed, server, f"exchanges/%2F/{prefix}-exchange"),
        "queue": partial(is_managed, server, f"queues/%2F/{prefix}-queue"),
        "bind": lambda: is_bound("bind"),
        "unbind": lambda: not is_bound("unbind"),
        "old-exchange": lambda: not is_managed(server, f"exchanges/%2F/{prefix}-old-exchange"),
        "old-queue": lambda: not is_managed(server, f"queues/%2F/{prefix}-old-queue"),
        "purge": lambda: not server.has_jobs(f"{prefix}-purge"),
        "publish": partial(server.has_jobs, f"{prefix}-publish"),
        "tx": partial(server.has_jobs, f"{prefix}-tx"),
    }


def is_managed(server, path):
    """Returns whether the management API shows a resource."""
    reply = server.request("amqp-http", "GET", f"/api/{path}")
    assert reply.status in (200, 404), reply
    return reply.status == 200


def amqp_changes(server):
    def accepts(action):
        # At the memory limit, a publisher is blocked instead of refused. This one gives up as soon as it is told.
        parameters = pika.ConnectionParameters(server.host, server.amqp_port, blocked_connection_timeout=0)
        connection = pika.BlockingConnection(parameters)
        channel = connection.channel()
        try:
            action(channel)
        except (pika.exceptions.ChannelClosedByBroker, pika.exceptions.ConnectionClosedByBroker):
            return False
        except (pika.exceptions.NackError, pika.exceptions.ConnectionBlockedTimeout):
            return False
        finally:
            if connection.is_open:
                connection.close()
        return True

    def publish(channel):
        channel.confirm_delivery()
        channel.basic_publish("", "amqp-publish", b"v", PERSISTENT)

    def commit(channel):
        channel.tx_select()
        channel.basic_publish("", "amqp-tx", b"v", PERSISTENT)
        channel.tx_commit()

    checks = prepare_topology(server, "amqp")
    for kind, action in {
        "exchange": lambda channel: channel.exchange_declare("amqp-exchange", durable=True),
        "queue": lambda channel: channel.queue_declare("amqp-queue", durable=True),
        "bind": lambda channel: channel.queue_bind("amqp-bind", "amqp-source", "key"),
        "unbind": lambda channel: channel.queue_unbind("amqp-unbind", "amqp-source", "key"),
        "old-exchange": lambda channel: channel.exchange_delete("amqp-old-exchange"),
        "old-queue": lambda channel: channel.queue_delete("amqp-old-queue"),
        "purge": lambda channel: channel.queue_purge("amqp-purge"),
        "publish": publish,
        "tx": commit,
    }.items():
        yield Change(f"amqp-{kind}", partial(accepts, action), checks[kind])


def management_changes(server):
    def accepts(method, path, body=None):
        return server.accepts("amqp-http", method, f"/api/{path}", body)

    policy = {"pattern": "^none$", "definition": {"max-length": 5}}
    assert accepts("PUT", "policies/%2F/old", policy)
    checks = prepare_topology(server, "api") | {
        "policy": partial(is_managed, server, "policies/%2F/new"),
        "old-policy": lambda: not is_managed(server, "policies/%2F/old"),
    }
    for kind, *request in (
        ("exchange", "PUT", "exchanges/%2F/api-exchange", {"type": "direct", "durable": True}),
        ("queue", "PUT", "queues/%2F/api-queue", {"durable": True}),
        ("bind", "POST", "bindings/%2F/e/api-source/q/api-bind", {"routing_key": "key"}),
        ("unbind", "DELETE", "bindings/%2F/e/api-source/q/api-unbind/key"),
        ("old-exchange", "DELETE", "exchanges/%2F/api-old-exchange"),
        ("old-queue", "DELETE", "queues/%2F/api-old-queue"),
        ("purge", "DELETE", "queues/%2F/api-purge/contents"),
        ("policy", "PUT", "policies/%2F/new", policy),
        ("old-policy", "DELETE", "policies/%2F/old"),
    ):
        yield Change(f"api-{kind}", partial(accepts, *request), checks[kind])


def gearman_changes(server):
    def submit():
        with contextlib.closing(Gearman(server.gearman_port)) as client:
            kind = client.request(SUBMIT_JOB_BG, "gearman", "", "v")[0]
        assert kind in (JOB_CREATED, ERROR)
        return kind == JOB_CREATED

    yield Change("gearman", submit, partial(server.has_jobs, "gearman"))


def huststore_changes(server):
    # A table without elements does not exist, which has another status.
    assert server.accepts("http", "GET", "/hustdb/hset?tb=t&key=other&val=v")
    for name, port, base in ("hustdb", "http", "/hustdb"), ("hustdb-ha", "hustdb-ha", ""):
        accepts = partial(server.accepts, port, "GET")
        for put, get, delete, item in (
            ("put", "get", "del", f"key={name}"),
            ("hset", "hget", "hdel", f"tb=t&key={name}"),
        ):
            assert accepts(f"{base}/{put}?val=v&{item}-old")
            yield Change(
                f"{name}-{put}",
                partial(accepts, f"{base}/{put}?val=v&{item}"),
                partial(server.has, port, f"{base}/{get}?{item}"),
            )
            yield Change(
                f"{name}-{delete}",
                partial(accepts, f"{base}/{delete}?{item}-old"),
                partial(server.lacks, port, f"{base}/{get}?{item}-old"),
            )
    for queue, port, base in ("hustmq", "http", "/hustmq"), ("hustmqha", "hustmq-ha", ""):
        accepts = partial(server.accepts, port, "GET")
        assert accepts(f"{base}/put?queue={queue}old&item=v")
        yield Change(
            f"{queue}-put", partial(accepts, f"{base}/put?queue={queue}&item=v"), partial(server.has_jobs, queue)
        )
        yield Change(
            f"{queue}-get",
            partial(accepts, f"{base}/get?queue={queue}old&worker=worker1"),
            lambda queue=queue: not server.has_jobs(f"{queue}old"),
        )


def store_changes(server):
    """The JSON store, kalavara and minikeyvalue."""

    def accepts(port, method, path, body=None):
        return 200 <= follow_redirects(server.ports[port], method, path, body)[0] < 300

    for port, method, new, body in (
        ("json", "POST", "/json", b'{"value": "v"}'),
        ("kalavara", "PUT", "/store/small", b"v"),
        ("kalavara", "PUT", "/store/large", LARGE),
        ("minikeyvalue", "PUT", "/small", b"v"),
        ("minikeyvalue", "PUT", "/large", LARGE),
    ):
        old = f"{new}-old"
        assert accepts(port, method, old, body)
        yield Change(f"{port} {new}", partial(accepts, port, method, new, body), partial(server.has, port, new))
        yield Change(f"{port} {old}", partial(accepts, port, "DELETE", old), partial(server.lacks, port, old))


PROTOCOLS = [
    resp_changes,
    native_changes,
    s3_changes,
    amqp_changes,
    management_changes,
    gearman_changes,
    huststore_changes,
    store_changes,
]


def make_all(changes):
    return [change for change in changes if change.make()]


def no_fault(_server, _disk, changes):
    acknowledged = make_all(changes)
    assert [change.name for change in changes if change not in acknowledged] == []
    return acknowledged


def full_memory(server, _disk, changes):
    server.run("CONFIG", "SET", "maxmemory-policy", "noeviction")
    server.run("SET", "ballast", LARGE * 16)
    server.run("CONFIG", "SET", "maxmemory", "1mb")
    wait_until(lambda: "OOM" in str(server.call("SET", "probe", "v")), "the memory is full")
    return make_all(changes)


def full_disk(server, disk, changes):
    disk.fill()
    # The journal has allocated space in advance.
    with server.connect() as connection:
        for size in 1 << 20, 1 << 14, 1 << 8, 1:
            while not isinstance(connection.call("SET", "ballast", os.urandom(size)), Refused):
                pass
    acknowledged = make_all(changes)
    assert "resp-set" not in [change.name for change in acknowledged]
    return acknowledged


def denied_user(server, _disk, changes):
    server.run("ACL", "SETUSER", "default", "-@write")
    acknowledged = make_all(changes)
    assert [change.name for change in changes if change in acknowledged or change.exists()] == []
    return acknowledged


def pause(server, _disk, changes):
    def is_waiting():
        return server.info("clients")["blocked_clients"] != "0"

    early = []
    for change in changes:
        server.run("CLIENT", "PAUSE", 600_000, "WRITE")
        making = Background(change.make)
        # INFO does not count a postponed change of the AMQP topology, so the number of attempts is limited.
        for _ in range(POLLS_MAX):
            if making.done() or is_waiting():
                break
        if change.exists() or making.done():
            early.append(change.name)
        server.run("CLIENT", "UNPAUSE")
        assert making.result() and change.exists(), change.name
    assert early == []
    return changes


@contextlib.contextmanager
def own_disk(server) -> Iterator[Disk]:
    if not os.access("/dev/loop-control", os.W_OK):
        pytest.skip("loop devices are not available")
    with contextlib.closing(Disk(server.dir, server.home / "disk.img", DISK_BYTES)) as disk:
        yield disk


@pytest.mark.crash
@pytest.mark.parametrize(
    "fault", [no_fault, full_memory, pytest.param(full_disk, marks=pytest.mark.netns), denied_user, pause]
)
def test_every_acknowledged_change_exists_after_a_restart(fault):
    with AllProtocols() as server, own_disk(server) if fault is full_disk else contextlib.nullcontext() as disk:
        server.start()
        changes = [change for protocol in PROTOCOLS for change in protocol(server)]
        assert [change.name for change in changes if change.exists()] == []
        acknowledged = fault(server, disk, changes)
        print("acknowledged:", [change.name for change in acknowledged])
        server.kill()
        if disk:
            disk.repair()
        server.start()
        assert [change.name for change in acknowledged if not change.exists()] == []
