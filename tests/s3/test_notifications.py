"""Bucket notifications: their events, their consumers, their atomicity, and who may configure them."""

import binascii
import hashlib
import itertools
import json
import re
from urllib.parse import unquote_plus

import pika
import pytest

from tests.harness import Refused, encode, run_threads, wait_until
from tests.harness.buckets import configure, notification, policy, statement, summary, take_events
from tests.harness.s3_requests import contents, error_of, send, send_form
from tests.harness.s3_server import S3Server

numbers = itertools.count()


@pytest.fixture(scope="module")
def server():
    with S3Server(password="password", amqp=True) as server:
        server.start()
        yield server


@pytest.fixture(scope="module")
def s3(server):
    return server.client()


@pytest.fixture
def box(s3):
    """A bucket whose events go to the queue with its name and a `q`."""
    name = f"box{next(numbers)}"
    s3.create_bucket(Bucket=name)
    notify(s3, name, notification(f"{name}q", Id="all"))
    return name


def notify(s3, bucket, *rules):
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration={"QueueConfigurations": rules})


def test_an_event_has_the_format_of_s3(server, s3, box):
    response = s3.put_object(Bucket=box, Key="a b/ü+.txt", Body=b"hello", ContentType="text/plain")
    [event] = take_events(server, f"{box}q")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", event.pop("eventTime"))
    assert re.fullmatch("[0-9A-F]{20}", event["s3"]["object"].pop("sequencer"))
    assert event == {
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": "us-east-1",
        "eventName": "ObjectCreated:Put",
        "userIdentity": {"principalId": "default"},
        "requestParameters": {"sourceIPAddress": "127.0.0.1"},
        "responseElements": {"x-amz-request-id": response["ResponseMetadata"]["RequestId"], "x-amz-id-2": ""},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "all",
            "bucket": {"name": box, "ownerIdentity": {"principalId": "default"}, "arn": f"arn:aws:s3:::{box}"},
            "object": {
                "key": "a+b/%C3%BC%2B.txt",
                "size": 5,
                "eTag": hashlib.md5(b"hello").hexdigest(),
                "contentType": "text/plain",
            },
        },
    }


def test_each_change_on_each_protocol_has_one_event_in_order(server, s3, box):
    notify(s3, box, notification(f"{box}q"), notification(f"{box}q", "s3:ObjectTagging:*", "s3:ObjectAcl:Put"))
    configure(server, box, "POLICY", policy(statement("Allow", "*", "PutObject", f"{box}/form")))
    s3.put_object(Bucket=box, Key="large", Body=bytes(100_000))
    s3.copy_object(Bucket=box, Key="copy", CopySource=f"{box}/large")
    assert send_form(server, f"/{box}", {"key": "form"}).status == 204
    upload = {
        "Bucket": box,
        "Key": "parts",
        "UploadId": s3.create_multipart_upload(Bucket=box, Key="parts")["UploadId"],
    }
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    s3.put_object_tagging(Bucket=box, Key="copy", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.delete_object_tagging(Bucket=box, Key="copy")
    s3.put_object_acl(Bucket=box, Key="copy", ACL="public-read")
    assert server.http().request("PUT", f"/v1/blobs/{box}/http", bytes(100_000)).status == 204
    server.call("BLOB", "PUT", box, "resp", "x")
    # These change nothing.
    assert error_of(s3.put_object, Bucket=box, Key="large", IfNoneMatch="*") == "PreconditionFailed"
    s3.delete_object(Bucket=box, Key="absent")
    s3.delete_objects(Bucket=box, Delete={"Objects": [{"Key": "large"}, {"Key": "absent"}, {"Key": "copy"}]})
    server.call("BLOB", "DEL", box, "resp")
    events = take_events(server, f"{box}q")
    assert summary(events) == [
        ("ObjectCreated:Put", "large"),
        ("ObjectCreated:Copy", "copy"),
        ("ObjectCreated:Post", "form"),
        ("ObjectCreated:CompleteMultipartUpload", "parts"),
        ("ObjectTagging:Put", "copy"),
        ("ObjectTagging:Delete", "copy"),
        ("ObjectAcl:Put", "copy"),
        ("ObjectCreated:Put", "http"),
        ("ObjectCreated:Put", "resp"),
        ("ObjectRemoved:Delete", "large"),
        ("ObjectRemoved:Delete", "copy"),
        ("ObjectRemoved:Delete", "resp"),
    ]
    assert events[2]["userIdentity"] == {"principalId": "anonymous"}
    sequencers = [event["s3"]["object"]["sequencer"] for event in events]
    assert sequencers == sorted(set(sequencers))


def test_reads_over_s3_have_events_if_a_rule_names_them_and_never_fail_for_them(server, s3, box):
    s3.put_object(Bucket=box, Key="a")
    s3.get_object(Bucket=box, Key="a")
    assert len(take_events(server, f"{box}q")) == 1
    notify(s3, box, notification(f"{box}q", "s3:ObjectAccessed:*"))
    server.call("QSET", f"{box}q", "MAXLEN", 2)
    assert send(server, "GET", f"/{box}/a").status == 403
    for read in (s3.head_object, s3.get_object, s3.get_object):
        read(Bucket=box, Key="a")
    assert summary(take_events(server, f"{box}q")) == [("ObjectAccessed:Head", "a"), ("ObjectAccessed:Get", "a")]


def test_adding_a_rule_again_changes_nothing(s3, box):
    rules = s3.get_bucket_notification_configuration(Bucket=box)["QueueConfigurations"]
    notify(s3, box, *rules, notification(f"{box}q", Filter={"Key": {}}))
    assert s3.get_bucket_notification_configuration(Bucket=box)["QueueConfigurations"] == rules


def test_filters_choose_the_queues_and_each_gets_an_event_once(server, s3, box):
    images = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/"}, {"Name": "suffix", "Value": ".jpg"}]}}
    rules = [
        notification("images%3A1", "s3:ObjectCreated:Put", db=3, Id="images", Filter=images),
        notification(f"{box}q", "s3:ObjectCreated:*", Id="first"),
        notification(f"{box}q", Id="second"),
    ]
    notify(s3, box, *rules)
    assert s3.get_bucket_notification_configuration(Bucket=box)["QueueConfigurations"] == rules
    for key in ("in/a.jpg", "in/a.png", "out/a.jpg"):
        s3.put_object(Bucket=box, Key=key)
    s3.delete_object(Bucket=box, Key="in/a.jpg")
    assert summary(take_events(server, "images:1", db=3)) == [("ObjectCreated:Put", "in/a.jpg")]
    assert [event["s3"]["configurationId"] for event in take_events(server, f"{box}q")] == ["first"] * 3 + ["second"]
    notify(s3, box)
    s3.put_object(Bucket=box, Key="a")
    assert "QueueConfigurations" not in s3.get_bucket_notification_configuration(Bucket=box)
    assert take_events(server, f"{box}q") == []


@pytest.mark.parametrize(
    ("name", "value", "keys"),
    [
        ("prefix", "year%3D2026/", ["year=2026/a", "year%3D2026/a"]),
        ("prefix", "my+photos/", ["my photos/a", "my+photos/a"]),
        ("suffix", "%C3%BC%2B", ["aü+"]),
        ("prefix", "100%", ["100%a"]),
    ],
)
def test_a_filter_matches_literally_and_in_the_encoding_of_s3(server, s3, box, name, value, keys):
    rule = notification(f"{box}q", Id="a", Filter={"Key": {"FilterRules": [{"Name": name, "Value": value}]}})
    notify(s3, box, rule)
    assert s3.get_bucket_notification_configuration(Bucket=box)["QueueConfigurations"] == [rule]
    for key in (*keys, "other"):
        s3.put_object(Bucket=box, Key=key)
    assert [unquote_plus(key) for _, key in summary(take_events(server, f"{box}q"))] == keys


def test_waiting_consumers_get_events_over_resp_http_and_amqp(server, s3, box):
    def key_of(body):
        return json.loads(body)["Records"][0]["s3"]["object"]["key"]

    with server.connect() as connection:
        connection.send(f"GETJOB FROM {box}q\r\n".encode())
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1")
        s3.put_object(Bucket=box, Key="resp")
        [[_, job, body]] = connection.read()
        assert key_of(body) == "resp" and connection.call("ACKJOB", job) == 1

    s3.put_object(Bucket=box, Key="http")
    job = server.http().request("POST", f"/v1/queues/{box}q/take").json()
    assert key_of(job["body"]) == "http"

    login = pika.PlainCredentials("default", "password")
    with pika.BlockingConnection(pika.ConnectionParameters(server.host, server.amqp_port, credentials=login)) as amqp:
        channel = amqp.channel()
        channel.queue_declare("amqp-events", durable=True)
        notify(s3, box, notification("amqp-events"))
        deliveries = channel.consume("amqp-events", inactivity_timeout=0.01)
        assert next(deliveries) == (None, None, None)
        s3.put_object(Bucket=box, Key="amqp")
        assert key_of(wait_until(lambda: next(deliveries)[2])) == "amqp"


@pytest.mark.parametrize(
    ("command", "code"), [("QSET {} MAXLEN 1", "MAXLEN"), ("PAUSE {} in", "PAUSED"), ("SET {} x", "WRONGTYPE")]
)
def test_a_change_is_refused_if_a_queue_takes_no_job(server, s3, box, command, code):
    notify(s3, box, notification(f"{box}other"), notification(f"{box}q"))
    s3.put_object(Bucket=box, Key="a", Body=b"old")
    assert not isinstance(server.call(*command.format(f"{box}q").split()), Refused)
    for body in (b"new", bytes(100_000)):
        assert error_of(s3.put_object, Bucket=box, Key="a", Body=body) == "ServiceUnavailable"
    assert error_of(s3.delete_object, Bucket=box, Key="a") == "ServiceUnavailable"
    assert str(server.call("BLOB", "PUT", box, "b", "x")).startswith(f'{code} the queue "{box}q"')
    assert contents(s3, box) == {"a": b"old"}
    assert summary(take_events(server, f"{box}other")) == [("ObjectCreated:Put", "a")]


def test_commands_transactions_and_scripts_lock_their_queues_under_contention(server, s3):
    """Each bucket notifies the queues with the names of all buckets, so some locks are wanted in descending order."""
    buckets, count = [f"contended{number}" for number in range(4)], 100
    for bucket in buckets:
        s3.create_bucket(Bucket=bucket)
        notify(s3, bucket, *map(notification, buckets))
    script = "redis.call('set', KEYS[2], 1) return redis.call('blob', 'put', KEYS[1], ARGV[1], 'x')"

    def write(bucket):
        commands = []
        for number in range(count):
            commands += [["BLOB", "PUT", bucket, f"{bucket}/command{number}", "x"]]
            commands += [["MULTI"], ["BLOB", "PUT", bucket, f"{bucket}/multi{number}", "x"], ["EXEC"]]
            commands += [["EVAL", script, 2, bucket, "other", f"{bucket}/script{number}"]]
        with server.connect() as connection:
            assert "Refused" not in repr(connection.pipeline(commands))

    run_threads(*(lambda bucket=bucket: write(bucket) for bucket in buckets))
    kinds = ("command", "multi", "script")
    expected = sorted(f"{bucket}/{kind}{number}" for bucket in buckets for kind in kinds for number in range(count))
    for queue in buckets:
        assert sorted(key for _, key in summary(take_events(server, queue))) == expected


def test_a_slow_script_on_the_queue_causes_busy_and_can_be_killed(start_server):
    server = start_server("--busy-reply-threshold 20")
    # The queue's partition comes after the bucket's, so waiting for it could not deadlock.
    assert binascii.crc_hqx(b"photos", 0) % 16384 + 256 < binascii.crc_hqx(b"queue", 0) % 16384
    server.call("BLOB", "CREATE", "photos")
    configure(server, "photos", "NOTIFICATION", {"QueueConfigurations": [notification("queue")]})
    script = "repeat redis.call('exists', KEYS[1]) until ARGV[1] == 'once'"
    with server.connect() as slow, server.connect() as writer:
        # After this run, the script locks only the partition of its key.
        assert slow.call("EVAL", script, 1, "queue", "once") is None
        slow.send(encode("EVAL", script, 1, "queue", "forever"))
        wait_until(lambda: str(writer.call("BLOB", "PUT", "photos", "a", "x")).startswith("BUSY"))
        assert writer.call("SCRIPT", "KILL") == b"OK" and isinstance(slow.read(), Refused)


def test_the_author_needs_the_queue_and_the_bucket_but_a_writer_only_the_bucket(server, box):
    def client(name, rules):
        assert server.call("ACL", "SETUSER", name, "on", *rules.split()) == b"OK"
        return server.client(*(part.decode() for part in server.call("ACCESSKEY", "ADD", name)))

    rule = notification("jobs", db=2)
    for number, rules in enumerate(
        [
            f"+@blob ~{box}/* ~jobs",
            f"+@all ~{box}/*",
            f"+@all ~{box}/* %R~jobs",
            f"+@all ~{box}/* ~jobs db=0",
            f"+@all %W~{box}/* ~jobs",
            f"+@all ~{box}/in/* ~jobs",
            f"+@all -blob|list ~{box}/* ~jobs",
        ]
    ):
        author = client(f"refused{number}", rules)
        assert error_of(lambda author=author: notify(author, box, rule)) == "AccessDenied", rules
    # Owning a bucket gives no access to queues.
    owner = client("owner", "+@blob +@queue")
    owner.create_bucket(Bucket="owned")
    assert error_of(lambda: notify(owner, "owned", rule)) == "AccessDenied"
    assert send(server, "PUT", f"/{box}?notification", b"<NotificationConfiguration/>").status == 403

    notify(client("author", f"+@blob +addjob ~{box}/* %W~jobs"), box, rule)
    client("writer", f"+@blob %W~{box}/*").put_object(Bucket=box, Key="a")
    assert [event["userIdentity"] for event in take_events(server, "jobs", db=2)] == [{"principalId": "writer"}]


def test_an_invalid_configuration_changes_nothing(server, s3, box):
    server.call("SET", "string", "x")
    twice = {"Key": {"FilterRules": [{"Name": "prefix", "Value": "a"}] * 2}}
    arns = ["arn:minio:sqs::1:webhook", "arn:larder:sqs::16:q", "arn:larder:sqs::0:", "arn:larder:sqs::0:%", "q"]
    for rules in (
        *([notification("q") | {"QueueArn": arn}] for arn in arns),
        [notification("string")],
        [notification("amqp:topology")],
        [notification("q", "s3:ObjectRestore:Post")],
        [notification("q", Filter=twice)],
        [notification("q", Id="same"), notification("r", Id="same")],
        [notification(f"q{number}") for number in range(101)],
    ):
        assert error_of(lambda rules=rules: notify(s3, box, *rules)) == "InvalidArgument", rules[0]
    topic = {"TopicConfigurations": [{"TopicArn": "arn:aws:sns:::t", "Events": ["s3:ObjectCreated:*"]}]}
    put = s3.put_bucket_notification_configuration
    assert error_of(put, Bucket=box, NotificationConfiguration=topic) == "NotImplemented"
    assert [rule["Id"] for rule in s3.get_bucket_notification_configuration(Bucket=box)["QueueConfigurations"]] == [
        "all"
    ]
