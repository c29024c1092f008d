"""Quotas. The tables have a row for each quota and protocol."""

import base64
import contextlib
import hashlib
import itertools
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import kombu
import pytest
import redis
import rq
from botocore.exceptions import ClientError  # type: ignore[import-untyped]
from pika.exceptions import AMQPError

from tests.harness import (
    Background,
    Connection,
    Http,
    Refused,
    Server,
    StartCluster,
    StartServer,
    gearman,
    shards,
    wait_until,
)
from tests.harness.broker import basic, open_channel
from tests.harness.health import findings, wait_for_finding
from tests.harness.s3_server import KEY, SECRET, s3_client
from tests.harness.waiting import WAIT_SECONDS

TENANT = ("on", ">pw", "~*", "&*", "+@all", "-@admin")
PORTS = ("amqp-http", "hustdb", "hustdb-ha", "hustmq-ha", "json", "kalavara", "kalavara-volume", "minikeyvalue")


def quotas(admin: Connection | Server) -> dict[str, dict[bytes, Any]]:
    """Returns QUOTA LIST by "kind:name"."""
    rows = [dict(zip(row[::2], row[1::2], strict=True)) for row in admin.call("QUOTA", "LIST")]
    return {(row[b"kind"] + b":" + row[b"name"]).decode(): row for row in rows}


def set_quota(admin: Connection | Server, *args: object) -> None:
    assert admin.call("QUOTA", "SET", *args) == b"OK"


def wait_for_usage(admin: Connection | Server, quota: str, least: int, most: int | None = None) -> None:
    wait_until(lambda: least <= quotas(admin)[quota][b"used"] <= (most or least), f"{quota} uses {least}", timeout=20)


def error_of(reply: object) -> str:
    return str(reply) if isinstance(reply, Refused) else ""


class Client(contextlib.ExitStack):
    """One connection. `put` and `delete` return the refusal as text, which is empty after a success."""

    user = "tenant"
    bucket = "files"
    put: Callable[..., str]
    delete: Callable[..., str]

    def __init__(self, server: Server) -> None:
        super().__init__()
        self.server = server


class Resp(Client):
    def __init__(self, server: Server, put: str = "SET", delete: str = "DEL") -> None:
        super().__init__(server)
        connection = self.enter_context(contextlib.closing(Connection(server.port)))
        refusal = error_of(connection.call("AUTH", "tenant", "pw"))
        self.put = lambda name, value: refusal or error_of(connection.call(*put.split(), name, value))
        self.delete = lambda name: error_of(connection.call(*delete.split(), name))


class Web(Client):
    def __init__(self, port: str, put: str, delete: str, server: Server, bucket: str = "files") -> None:
        super().__init__(server)
        self.http, self.bucket = self.enter_context(contextlib.closing(Http(server.ports[port]))), bucket
        self.put = lambda name, value: self.request(put.format(name), {"value": value} if port == "json" else value)
        self.delete = lambda name: self.request(delete.format(name), None)

    def request(self, line: str, body: object) -> str:
        method, path = line.split()
        reply = self.http.request(method, path, body, authorization=basic("tenant:pw"))
        if reply.status < 300 or (body is None and reply.status == 404):
            return ""
        assert reply.headers["retry-after"] == ("1" if reply.status == 429 else None)
        return f"{reply.status} {reply.body.decode()}"


class S3(Client):
    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.s3 = self.enter_context(contextlib.closing(s3_client(server.s3_port)))
        self.put = lambda name, value: self.request(self.s3.put_object, Key=name, Body=value)
        self.delete = lambda name: self.request(self.s3.delete_object, Key=name)

    def request(self, operation: Callable[..., object], **arguments: object) -> str:
        try:
            operation(Bucket=self.bucket, **arguments)
        except ClientError as error:
            status, details = error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]
            return f"{status} {details['Code']} {details['Message']}"
        return ""


class Amqp(Client):
    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.channel: Any = None
        self.put = lambda name, value: self.call("queue_declare", name) or self.call("basic_publish", "", name, value)
        self.delete = partial(self.call, "queue_delete")

    def call(self, method: str, *arguments: object) -> str:
        try:
            if not (self.channel and self.channel.is_open):
                self.channel = self.enter_context(open_channel(self.server, login="tenant:pw"))
            getattr(self.channel, method)(*arguments)
        except AMQPError as error:
            return repr(error).replace("\\", "")
        return ""


class Gearman(Client):
    user = "default"

    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self.peer = self.enter_context(contextlib.closing(gearman.Gearman(server.gearman_port)))
        self.put, self.delete = partial(self.request, gearman.SUBMIT_JOB_BG), self.work

    def request(self, kind: int, name: str, value: str) -> str:
        kind, *arguments = self.peer.request(kind, name, "", value)
        return "" if kind == gearman.JOB_CREATED else b" ".join(arguments).decode()

    def work(self, name: str) -> str:
        self.peer.send(gearman.CAN_DO, name)
        while (packet := self.peer.request(gearman.GRAB_JOB))[0] == gearman.JOB_ASSIGN:
            self.peer.send(gearman.WORK_COMPLETE, packet[1], "")
        return "" if packet[0] == gearman.NO_JOB else repr(packet)


CLIENTS: dict[str, Callable[[Server], Client]] = {
    "resp": Resp,
    "resp-blobs": partial(Resp, put="BLOB PUT files", delete="BLOB DEL files"),
    "http": partial(Web, "http", "PUT /v1/kv/{}", "DELETE /v1/kv/{}"),
    "http-blobs": partial(Web, "http", "PUT /v1/blobs/files/{}", "DELETE /v1/blobs/files/{}"),
    "s3": S3,
    "amqp": Amqp,
    "management": partial(Web, "amqp-http", "PUT /api/queues/%2F/{}", "DELETE /api/queues/%2F/{}"),
    "gearman": Gearman,
    "hustdb": partial(Web, "hustdb", "POST /hustdb/put?key={}", "GET /hustdb/del?key={}"),
    "hustdb-ha": partial(Web, "hustdb-ha", "POST /put?key={}", "GET /del?key={}"),
    "hustmq": partial(Web, "hustdb", "POST /hustmq/put?queue={}", "GET /hustmq/purge?queue={}&priori=0"),
    "hustmq-ha": partial(Web, "hustmq-ha", "POST /put?queue={}", "GET /purge?queue={}&priori=0"),
    "json": partial(Web, "json", "POST /{}", "DELETE /{}"),
    "kalavara": partial(Web, "kalavara-volume", "PUT /{}", "DELETE /{}", bucket="kalavara"),
    "minikeyvalue": partial(Web, "minikeyvalue", "PUT /{}", "DELETE /{}", bucket="minikeyvalue"),
}
HUST_AND_JSON = ("hustdb", "hustdb-ha", "hustmq", "hustmq-ha", "json")
THROTTLED = {"s3": "503 SlowDown "} | dict.fromkeys(
    ("http", "management", "kalavara", "minikeyvalue", *HUST_AND_JSON), "429 "
)


@pytest.fixture
def node(start_server: StartServer) -> Server:
    """A server with every protocol. Only the user `admin` is an administrator."""
    server = start_server(http=True, s3=True, amqp=True, gearman=True, admin=True, ports=PORTS)
    commands = [
        ("ACL", "SETUSER", "admin", *TENANT, "+@all"),
        ("ACL", "SETUSER", "tenant", *TENANT),
        ("ACCESSKEY", "ADD", "tenant", KEY, SECRET),
        ("BLOB", "CREATE", "files"),
        ("ACL", "SETUSER", "default", "-@admin"),
    ]
    assert not any(error_of(server.call(*command)) for command in commands)
    return server


@pytest.fixture
def admin(node: Server) -> Iterator[Connection]:
    with contextlib.closing(node.connect("admin", "pw")) as connection:
        yield connection


@pytest.mark.parametrize(
    ("protocol", "start"),
    {
        "resp": "QUOTA ",
        "amqp": "ChannelClosedByBroker: (406)",
        "gearman": "QUEUE_ERROR ",
        **dict.fromkeys(("http", *HUST_AND_JSON), "507 "),
    }.items(),
)
def test_database_bytes(node: Server, admin: Connection, protocol: str, start: str):
    set_quota(admin, "database-bytes", 0, "50k")
    with CLIENTS[protocol](node) as client:
        assert client.put("a", "x" * 49_000) == ""
        refusal = client.put("b", "x" * 1_001)
        assert refusal.startswith(start) and "database '0' would exceed its database-bytes quota of 50000" in refusal
        set_quota(admin, "database-bytes", 0, "10k")
        assert client.delete("a") == ""
        assert client.put("b", "x" * 1_001) == ""


@pytest.mark.parametrize(
    ("protocol", "size", "start"),
    [
        ("resp-blobs", 100, "QUOTA "),
        *itertools.product(["s3"], [100, 100_000], ["400 XMinioAdminBucketQuotaExceeded "]),
        *itertools.product(["http-blobs", "kalavara", "minikeyvalue"], [100_000], ["507 "]),
    ],
)
def test_bucket_bytes(node: Server, admin: Connection, protocol: str, size: int, start: str):
    with CLIENTS[protocol](node) as client:
        set_quota(admin, "bucket-bytes", client.bucket, size)
        assert client.put("a", "x" * size) == ""
        refusal = client.put("b", "x")
        assert refusal.startswith(start) and f"'{client.bucket}' would exceed its bucket-bytes quota" in refusal
        set_quota(admin, "bucket-bytes", client.bucket, 1)
        assert client.delete("a") == ""
        assert client.put("b", "x") == ""


@pytest.mark.parametrize(
    ("protocol", "start"),
    (THROTTLED | {"resp": "THROTTLED ", "gearman": "SERVER_ERROR ", "amqp": "ProbableAccessDeniedError"}).items(),
)
def test_user_connections(node: Server, admin: Connection, protocol: str, start: str):
    def put_on_new_connection() -> str:
        with CLIENTS[protocol](node) as client:
            return client.put("b", "{}")

    text = "user connection limit (1) is reached" if protocol == "amqp" else "its user-connections quota of 1"
    with CLIENTS[protocol](node) as first:
        set_quota(admin, "user-connections", first.user, 1)
        assert first.put("a", "{}") == ""
        refusal = put_on_new_connection()
        assert refusal.startswith(start) and text in refusal
        assert first.delete("a") == ""
    wait_until(lambda: put_on_new_connection() == "", "the closed connection no longer counts")


@pytest.mark.parametrize(("protocol", "start"), (THROTTLED | {"gearman": "QUEUE_ERROR "}).items())
def test_user_requests(node: Server, admin: Connection, protocol: str, start: str):
    with CLIENTS[protocol](node) as client:
        set_quota(admin, "user-requests", client.user, 3)
        begun = time.monotonic()
        count, refusal = next((index, text) for index in range(100) if (text := client.put(f"k{index}", "{}")))
        assert 3 <= count <= 3 + 3 * (time.monotonic() - begun)
        assert refusal.startswith(start) and "its user-requests quota of 3 per second" in refusal
        assert [client.delete(f"k{index}") for index in range(3)] == [""] * 3


def test_user_requests_delay_an_amqp_publisher(node: Server, admin: Connection):
    set_quota(admin, "user-requests", "tenant", 10)
    with open_channel(node, login="tenant:pw") as channel:
        reasons, begun, count = [], time.monotonic(), 0
        channel.connection.add_on_connection_blocked_callback(lambda _, frame: reasons.append(frame.method.reason))
        channel.queue_declare("jobs")
        while len(reasons) < 2 and count < 200:
            channel.basic_publish("", "jobs", b"x")
            channel.connection.process_data_events(0)
            count += 1
        assert set(reasons) == {"user-requests quota"}
        assert 10 < count <= 10 + 10 * (time.monotonic() - begun)
        assert channel.queue_delete("jobs").method.message_count == count


@pytest.mark.parametrize(("protocol", "start"), [("amqp", "ChannelClosedByBroker: (406)"), ("management", "400 ")])
def test_vhost_queues(node: Server, admin: Connection, protocol: str, start: str):
    set_quota(admin, "vhost-queues", "/", 2)
    with CLIENTS[protocol](node) as client:
        assert [client.put(name, "{}") for name in "aba"] == [""] * 3
        refusal = client.put("c", "{}")
        assert refusal.startswith(start) and "queue 'c': queue limit in vhost '/' (2) is reached" in refusal
        wait_for_usage(admin, "vhost-queues:/", 2)
        assert (client.delete("a"), client.put("c", "{}")) == ("", "")


def test_rabbitmq_limits_are_quotas(node: Server, admin: Connection):
    request = partial(Http(node.ports["amqp-http"]).request, authorization=basic("admin:pw"))
    for owner, name, limit in [("vhost", "shop", "max-queues"), ("user", "tenant", "max-connections")]:
        listing, path = f"/api/{owner}-limits", f"/api/{owner}-limits/{name}/{limit}"
        assert request("PUT", path, {"value": 7}).status == 204
        assert [row[b"limit"] for row in quotas(admin).values()] == [7]
        assert request("GET", listing).json() == [{owner: name, "value": {limit: 7}}]
        assert request("GET", listing, authorization=basic("tenant:pw")).json() == []
        assert request("DELETE", path, authorization=basic("tenant:pw")).status == 403
        assert request("PUT", path, {"value": "many"}).status == 400
        assert request("PUT", f"{listing}/{name}/max-channels", {"value": 1}).status == 400
        assert (request("DELETE", path).status, quotas(admin)) == (204, {})


def test_incomplete_uploads_and_copies_count(node: Server, admin: Connection):
    set_quota(admin, "bucket-bytes", "files", 100_000)
    client = S3(node)
    upload = {"Key": "a", "UploadId": client.s3.create_multipart_upload(Bucket="files", Key="a")["UploadId"]}
    part = partial(client.request, client.s3.upload_part, Body="x" * 100_000, **upload)
    assert part(PartNumber=1) == part(PartNumber=1) == ""
    assert "bucket-bytes" in part(PartNumber=2) and "bucket-bytes" in client.put("b", "x")
    wait_for_usage(admin, "bucket-bytes:files", 100_000)
    parts = [{"PartNumber": 1, "ETag": client.s3.list_parts(Bucket="files", **upload)["Parts"][0]["ETag"]}]
    assert client.request(client.s3.complete_multipart_upload, MultipartUpload={"Parts": parts}, **upload) == ""
    assert "bucket-bytes" in client.request(client.s3.copy_object, Key="b", CopySource="files/a")
    assert client.put("a", "y" * 100_000) == ""
    assert node.http().request("PUT", "/v1/blobs/files/chunked", iter([b"x" * 100_000])).status == 507
    assert node.http().request("PUT", "/v1/blobs/files/unsent", content_length="9000000").status == 507
    wait_until(lambda: len(node.blob_files()) == 1, "the refused files are removed")


def test_transactions_and_scripts_are_refused_whole(server: Server):
    full, other = server.connect(), server.connect()
    full.pipeline([("RPUSH", "list", "a", "b", "c"), ("SET", "old", "x"), ("BLOB", "CREATE", "files")])
    set_quota(server, "database-bytes", 0, 1)
    assert other.pipeline([("SELECT", 1), ("SET", "k", "v")]) == [b"OK", b"OK"]
    for client, *commands in [
        (full, ["MULTI"], ["DEL", "old"], ["SET", "k", "v" * 100], ["EXEC"]),
        (other, ["MULTI"], ["DEL", "k"], ["SELECT", 0], ["SET", "k", "v"], ["EXEC"]),
        (full, ["EVAL", "redis.call('del', 'absent'); redis.call('set', 'k', 'v')", 0]),
        (full, ["EVAL", "#!lua flags=allow-oom\nredis.call('set', 'k', 'v')", 0]),
        (other, ["EVAL", "redis.call('select', 0); redis.call('set', 'k', 'v')", 0]),
        (full, ["EVAL", "redis.call('del', 'old'); redis.call('set', 'k', string.rep('v', 100))", 0]),
        (other, ["MOVE", "k", 0]),
        (other, ["MULTI"], ["COPY", "k", "k", "DB", 0], ["DEL", "k"], ["EXEC"]),
        (other, ["COPY", "k", "k", "DB", 0]),
    ]:
        assert "QUOTA database '0'" in error_of(client.pipeline(commands)[-1]), commands
        assert (full.call("DBSIZE"), other.call("DBSIZE")) == (2, 1)
    assert server.http().request("POST", "/v1/multi-exec", [["SET", "k", "v"]]).status == 507
    assert full.pipeline([["MULTI"], ["DEL", "old"], ["RPOPLPUSH", "list", "taken"], ["EXEC"]])[-1] == [1, b"c"]
    assert full.call("EVAL", "return redis.call('sadd', 'done', redis.call('lpop', 'list'))", 0) == 1
    script = ["EVAL", "return redis.call('sadd', 'done', 'b')", 0]
    assert full.pipeline([["MULTI"], ["LPOP", "list"], script, ["EXEC"]])[-1] == [b"b", 1]
    assert error_of(full.call("BLOB", "PUT", "files", "a", "x")) == ""
    set_quota(server, "database-bytes", 0, 100)
    assert full.pipeline([["SET", "k", "v"], ["FLUSHDB"], ["SET", "k", "v"]])[1:] == [b"OK", b"OK"]


def test_user_requests_delay_resp_commands_except_deletes(node: Server, admin: Connection):
    set_quota(admin, "user-requests", "tenant", 20)
    client, begun = node.connect("tenant", "pw"), time.monotonic()
    assert client.pipeline([["MULTI"], *[["INCR", "n"]] * 30, ["EXEC"]])[-1] == [*range(1, 31)]
    assert time.monotonic() - begun >= 0.5
    assert sum(client.pipeline([["DEL", "n"]] * 10_000)) == 1


BATCHES: dict[str, tuple[str, Callable[[list[list[str]]], object]]] = {
    "pipeline": ("/v1/pipeline", list),
    "multi-exec": ("/v1/multi-exec", list),
    "batch": ("/v1/batch", lambda commands: {"commands": commands}),
    "atomic batch": ("/v1/batch", lambda commands: {"commands": commands, "atomic": True}),
}


@pytest.mark.parametrize("name", BATCHES)
def test_user_requests_count_each_command_of_an_http_batch(node: Server, admin: Connection, name: str):
    path, body = BATCHES[name]
    set_quota(admin, "user-requests", "tenant", 100)
    with contextlib.closing(node.http()) as http:
        post, begun = partial(http.request, "POST", path, authorization=basic("tenant:pw")), time.monotonic()
        assert post(body([["INCR", "n"]] * 160)).status == 200
        assert time.monotonic() - begun >= 0.5
        assert admin.call("GET", "n") == b"160"
        # If the deletes counted, they would take longer than a test may.
        set_quota(admin, "user-requests", "tenant", 1)
        assert post(body([["DEL", "n"]] * 500)).status == 200


@pytest.mark.parametrize("path", ["/v1/pipeline", "/v1/multi-exec"])
def test_an_http_batch_runs_nothing_while_it_waits(node: Server, admin: Connection, path: str):
    set_quota(admin, "user-requests", "tenant", 100)

    def is_connected() -> bool:
        return b"user=tenant" in admin.call("CLIENT", "LIST")

    with contextlib.closing(node.http()) as http:
        http.connection.request(
            "POST", path, json.dumps([["INCR", "n"]] * 50_000), {"Authorization": basic("tenant:pw")}
        )
        wait_until(lambda: quotas(admin)["user-requests:tenant"][b"used"] > 1, "its commands are counted", timeout=20)
        assert is_connected()
    wait_until(lambda: not is_connected(), "the server notices the disconnect")
    assert admin.call("GET", "n") is None


def test_concurrent_http_batches_run_whole_or_not_at_all(node: Server, admin: Connection):
    set_quota(admin, "user-requests", "tenant", 5)

    def send(number: int) -> int:
        with contextlib.closing(node.http()) as http:
            return http.request("POST", "/v1/pipeline", [["INCR", number]] * 2, authorization=basic("tenant:pw")).status

    statuses = [sent.result() for sent in [Background(send, number) for number in range(12)]]
    assert 200 in statuses
    assert [admin.call("GET", number) for number in range(12)] == [
        {200: b"2", 429: None}[status] for status in statuses
    ]


@pytest.mark.parametrize(
    ("protocol", "kind", "name", "detail"),
    [
        ("resp", "database-bytes", 0, "database-bytes of database 0"),
        ("s3", "bucket-bytes", "files", "bucket-bytes"),
        ("management", "vhost-queues", "/", "vhost-queues"),
    ],
)
def test_a_quota_that_refuses_writes_is_a_finding(
    node: Server, admin: Connection, protocol: str, kind: str, name: object, detail: str
):
    set_quota(admin, kind, name, 0)
    assert "quota-full" not in findings(node)
    with CLIENTS[protocol](node) as client:
        assert client.put("a", "{}") != ""
    assert wait_for_finding(node, "quota-full", severity="warning")["detail"] == detail


def test_delayed_commands_leave_requests_to_other_protocols(node: Server, admin: Connection):
    set_quota(admin, "user-requests", "tenant", 10)
    with node.connect("tenant", "pw") as busy, CLIENTS["http"](node) as other:
        busy.send(b"PING\r\n" * 1000)
        assert [busy.read() for _ in range(12)] == [b"PONG"] * 12
        wait_until(lambda: other.put("k", "v") == "", "HTTP gets its turn", timeout=20)


def test_a_throttled_command_discards_its_transaction(node: Server, admin: Connection):
    set_quota(admin, "user-requests", "tenant", 1)
    clients = [node.connect("tenant", "pw") for _ in range(20)]
    for client in clients:
        client.send(b"MULTI\r\nINCR n\r\nEXEC\r\n")
    errors = [[error_of(client.read()) for _ in range(3)] for client in clients]
    assert max(errors)[1] == "THROTTLED user 'tenant' would exceed its user-requests quota of 1 per second"
    assert max(errors)[2].startswith("EXECABORT")
    assert int(admin.call("GET", "n")) == errors.count([""] * 3) >= 2


@pytest.mark.long
def test_rq_drains_a_queue_that_has_filled_the_quota(node: Server, admin: Connection):
    set_quota(admin, "database-bytes", 0, "200k")
    set_quota(admin, "user-requests", "tenant", 100)
    queue = rq.Queue(connection=redis.Redis(port=node.port, socket_timeout=WAIT_SECONDS))
    with pytest.raises(redis.ResponseError, match="of which pushes may fill 90%"):
        for _ in range(100):
            queue.enqueue(len, os.urandom(10_000))
    jobs, url = queue.jobs, f"redis://tenant:pw@127.0.0.1:{node.port}"
    subprocess.run(
        [sys.executable, "-c", "from rq.cli import main; main()", "worker", "--burst", "-u", url], check=True
    )
    assert len(jobs) > 10 and {job.return_value() for job in jobs} == {10_000}


def test_celery_loses_no_message_above_the_quota(server: Server):
    with kombu.Connection(f"redis://127.0.0.1:{server.port}") as connection, connection.SimpleQueue("tasks") as queue:
        for number in range(20):
            queue.put([number, "x" * 5000])
        set_quota(server, "database-bytes", 0, "100k")
        for number in range(20):
            message = queue.get(timeout=20)
            assert message.payload[0] == number
            message.ack()


def test_only_an_administrator_changes_quotas_and_always_can(node: Server, admin: Connection):
    assert admin.call("ACL", "SETUSER", "reader", "on", ">pw", "~own:*", "+get") == b"OK"
    reader = node.connect("reader", "pw")
    for command in (["LIST"], ["SET", "database-bytes", 0, 1], ["DEL", "database-bytes", 0]):
        assert error_of(node.connect("tenant", "pw").call("QUOTA", *command)).startswith("NOPERM")
    for user in ("default", "reader", "tenant"):
        set_quota(admin, "user-connections", user, 0)
    set_quota(admin, "database-bytes", 0, 0)
    assert reader.call("GET", "own:a") is None
    assert error_of(reader.call("SET", "own:a", "x")).startswith("NOPERM")
    assert error_of(node.call("PING")).startswith("THROTTLED")
    assert error_of(node.call("AUTH", "reader", "wrong")).startswith("WRONGPASS")
    assert node.connect("admin", "pw").call("QUOTA", "DEL", "user-connections", "default") == b"OK"
    assert node.call("PING") == b"PONG"
    admin.pipeline([("ACL", "SETUSER", "tenant", "+quota"), ("ACL", "DELUSER", "reader")])
    assert [*quotas(node.connect("tenant", "pw"))] == ["database-bytes:0", "user-connections:tenant"]


def test_invalid_quotas(server: Server):
    for arguments, text in {
        "keys 0 1": "one of database-bytes, bucket-bytes",
        "database-bytes 16 1": "a number below 16",
        "database-bytes 0 -1": "a number of bytes",
        "database-bytes 0 9999999999gb": "a number of bytes",
        "bucket-bytes UPPER 1": "invalid bucket name",
        "user-requests default 0": "a positive integer",
        "user-requests nobody 1": "no such user",
        "user-connections default 1": "administrator",
        "vhost-queues / 1kb": "a non-negative integer",
        f"vhost-queues {'x' * 256} 1": "1 to 255 bytes",
    }.items():
        assert text in error_of(server.call("QUOTA", "SET", *arguments.split()))
    assert quotas(server) == {}


def test_quotas_survive_a_restart_and_have_metrics(node: Server, admin: Connection):
    assert admin.call("SET", "a", "x" * 2000) == b"OK"
    set_quota(admin, "database-bytes", 0, 1000)
    set_quota(admin, "vhost-queues", 'a"b', 3)
    assert admin.pipeline([["MULTI"], ["QUOTA", "SET", "user-connections", "tenant", 0], ["EXEC"]])[-1] == [b"OK"]
    for kill in (True, False):
        node.restart(kill=kill)
        assert error_of(node.call("SET", "b", "x")).startswith("QUOTA") and node.call("STRLEN", "a") == 2000
        assert error_of(node.call("AUTH", "tenant", "pw")).startswith("THROTTLED")
    wait_for_usage(node.connect("admin", "pw"), "database-bytes:0", 2000, 2999)
    metrics = Http(node.admin_port).request("GET", "/metrics").body.decode()
    for name, start in [("limit", "1000"), ("used", "2"), ("refusals_total", "1")]:
        assert f'larder_quota_{name}{{quota="database-bytes:0"}} {start}' in metrics
    assert r'larder_quota_limit{quota="vhost-queues:a\"b"} 3' in metrics


@pytest.mark.long
@pytest.mark.parametrize("command", ["SET k{} {}", "HSET hash f{} {}", "RPUSH list {}{}", "ADDJOB queue {}{} 0"])
def test_data_larger_than_memory_counts(start_server: StartServer, command: str):
    server, limit, stored = start_server("--maxmemory 4mb"), 12_000_000, 0
    set_quota(server, "database-bytes", 0, limit)
    client, refusals = server.connect(), [""]
    while not any(refusals) and stored < 2 * limit:
        values = (base64.b64encode(os.urandom(1500)).decode() for _ in range(200))
        commands = [command.format(stored + index, value).split() for index, value in enumerate(values)]
        refusals = [error_of(reply) for reply in client.pipeline(commands)]
        stored += 2000 * refusals.count("")
    assert max(refusals).startswith("QUOTA") and 0.75 * limit < stored <= limit
    wait_until(lambda: int(server.info("memory")["used_memory"]) < limit / 2, "the data has left memory")
    server.restart()
    wait_for_usage(server, "database-bytes:0", stored, int(1.2 * limit))
    assert server.call("FLUSHDB") == b"OK"
    wait_for_usage(server, "database-bytes:0", 0)


@pytest.mark.long
@pytest.mark.elections
def test_a_cluster_replicates_quotas(start_cluster: StartCluster):
    cluster = start_cluster()
    follower = cluster.follower()
    assert follower.call("ACL", "SETUSER", "tenant", *TENANT) == follower.call("SET", "a", "x" * 2000) == b"OK"
    set_quota(follower, "database-bytes", 0, 1000)
    set_quota(follower, "user-connections", "tenant", 1)
    with Resp(follower) as first:
        assert first.put("b", "x").startswith("QUOTA")
        for member in cluster.nodes:
            with Resp(member) as second:
                assert second.put("b", "x").startswith("THROTTLED")
            wait_for_usage(member, "database-bytes:0", 2000, 2999)
    for member in cluster.nodes:
        member.kill()
    cluster.heal()
    cluster.wait_until_serving()
    cluster.make_leader(follower)
    assert error_of(follower.call("SET", "b", "x")).startswith("QUOTA") and follower.call("STRLEN", "a") == 2000
    assert cluster.follower().call("QUOTA", "DEL", "database-bytes", 0) == follower.call("SET", "b", "x") == b"OK"


@pytest.mark.long
def test_a_spread_database_has_one_quota(start_cluster: StartCluster):
    cluster = start_cluster()
    set_quota(cluster.leader(), "database-bytes", 1, 100_000)
    shards.spread(cluster, 1, 2)
    one, other = (shards.key_in(shard) for shard in shards.shards_of(cluster.leader(), 1))
    assert cluster.leader().call("ACL", "SETUSER", "tenant", *TENANT) == b"OK"
    client, value = cluster.follower().connect("tenant", "pw"), "x" * 40_000
    assert client.pipeline([("SELECT", 1), ("MSET", one, value, other, value)]) == [b"OK", b"OK"]
    for member in cluster.nodes:
        wait_for_usage(member, "database-bytes:1", 80_000, 90_000)
    for commands in [
        [("APPEND", one, value)],
        [("MSET", one, "small", other, value * 2)],
        [("MULTI",), ("DEL", one), ("APPEND", other, value), ("EXEC",)],
        [("EVAL", "redis.call('append', KEYS[1], redis.call('get', KEYS[2]))", 2, one, other)],
    ]:
        assert "QUOTA database '1'" in error_of(client.pipeline(commands)[-1]), commands[0][0]
        assert client.call("MGET", one, other) == [value.encode()] * 2
    assert client.call("EVAL", "return redis.call('setrange', KEYS[1], 0, 'y')", 2, one, other) == 40_000
    assert client.call("DEL", one) == 1
    wait_until(lambda: client.call("APPEND", other, value) == 80_000, "the other shard knows of the free space")
    set_quota(cluster.leader(), "user-requests", "tenant", 4)
    begun = time.monotonic()
    assert client.pipeline([("STRLEN", one), ("STRLEN", other)] * 6) == [0, 80_000] * 6
    assert time.monotonic() - begun >= 1
    name = hashlib.sha1(b"return 7").hexdigest()
    assert client.pipeline([("EVAL", "return 7", 1, one), ("EVALSHA", name, 1, other)]) == [7, 7]
