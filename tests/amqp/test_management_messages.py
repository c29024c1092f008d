"""Publishing and getting messages through the management API."""

import base64

import pytest
from pika import BasicProperties

from tests.amqp.support import DLK, DLX, QUORUM, count, drain, get, publish

PROPERTIES = {
    "content_type": "text/plain",
    "content_encoding": "utf-8",
    "headers": {"a": 1, "b": ["x"]},
    "delivery_mode": 2,
    "priority": 3,
    "correlation_id": "c",
    "reply_to": "r",
    "expiration": "3600000",
    "message_id": "m",
    "timestamp": 7,
    "type": "t",
    "user_id": "guest",
    "app_id": "app",
}


@pytest.fixture(autouse=True)
def queue(channel, api):
    api.headers["Authorization"] = "Basic " + base64.b64encode(b"guest:guest").decode()
    channel.queue_declare("dead")
    channel.queue_declare("q", arguments={DLX: "", DLK: "dead"})


def post(api, exchange="amq.default", **fields):
    body = {"routing_key": "q", "payload": "text", "payload_encoding": "string", "properties": {}} | fields
    return api.request("POST", f"/api/exchanges/%2F/{exchange}/publish", body)


def fetch(api, queue="q", **fields):
    body = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"} | fields
    return api.request("POST", f"/api/queues/%2F/{queue}/get", body)


def test_publish_reaches_amqp_clients(channel, api):
    channel.queue_bind("q", "amq.topic", "a.*")
    reply = post(api, "amq.topic", routing_key="a.b", payload="/wA=", payload_encoding="base64", properties=PROPERTIES)
    assert (reply.status, reply.json()) == (200, {"routed": True})
    method, properties, body = get(channel, "q")
    assert (method.exchange, method.routing_key, body) == ("amq.topic", "a.b", b"\xff\0")
    assert properties == BasicProperties(**PROPERTIES)
    assert post(api, routing_key="nowhere").json() == {"routed": False}


def test_get_describes_messages(channel, api):
    channel.basic_publish("", "q", b"text", BasicProperties(**PROPERTIES))
    channel.basic_publish("", "q", b"\xff\0")
    first, second = fetch(api, count="5", ackmode="ack_requeue_true").json()
    assert first == {
        "exchange": "",
        "routing_key": "q",
        "redelivered": False,
        "message_count": 1,
        "properties": PROPERTIES,
        "payload_bytes": 4,
        "payload": "text",
        "payload_encoding": "string",
    }
    assert (second["message_count"], second["payload"], second["payload_encoding"]) == (0, "/wA=", "base64")
    (again,) = fetch(api, encoding="base64", truncate=3).json()
    assert (again["redelivered"], again["payload"], again["payload_bytes"]) == (True, "dGV4", 4)
    assert fetch(api, "dead").json() == fetch(api, count=0).json() == []


@pytest.mark.parametrize(
    ("mode", "left", "dead"),
    [
        ("ack_requeue_true", [b"0", b"1", b"2"], []),
        ("reject_requeue_true", [b"0", b"1", b"2"], []),
        ("ack_requeue_false", [b"2"], []),
        ("reject_requeue_false", [b"2"], [b"0", b"1"]),
    ],
)
def test_get_settles_messages(broker, channel, api, mode, left, dead):
    publish(channel, "q", 3)
    assert [one["payload"] for one in fetch(api, count=2, ackmode=mode).json()] == ["0", "1"]
    assert (drain(channel, "q"), drain(channel, "dead")) == (left, dead)
    assert broker.call("EXISTS", "q") == 0


def test_the_limits_of_a_queue_apply(channel, api):
    limits = {"x-max-length": 1, "x-overflow": "reject-publish", "x-delivery-limit": 0}
    channel.queue_declare("small", durable=True, arguments=QUORUM | limits)
    assert [post(api, routing_key="small").status for _ in range(2)] == [200, 400]
    assert len(fetch(api, "small", ackmode="ack_requeue_true").json()) == 1
    assert count(channel, "small") == 0


def test_invalid_requests_change_nothing(channel, api):
    channel.queue_declare("private", exclusive=True)
    publish(channel, "q", 1)
    assert (post(api, "missing").status, fetch(api, "missing").status) == (404, 404)
    assert fetch(api, "private").status == 400
    for fields in (
        {"payload": None},
        {"payload_encoding": "hex"},
        {"payload": "?", "payload_encoding": "base64"},
        {"routing_key": "x" * 256},
        {"properties": 5},
        {"properties": {"priority": 256}},
        {"properties": {"user_id": "other"}},
        {"properties": {"expiration": "soon"}},
        {"properties": {"headers": {"large": "x" * (128 << 10)}}},
    ):
        assert post(api, **fields).status == 400, fields
    for fields in ({"count": None}, {"count": -1}, {"ackmode": "peek"}, {"encoding": "hex"}, {"truncate": "x"}):
        assert fetch(api, **fields).status == 400, fields
    assert drain(channel, "q") == [b"0"]
