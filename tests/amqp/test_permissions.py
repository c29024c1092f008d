"""RabbitMQ's configure, write and read checks as ACL rules, over AMQP, the management API and RESP."""

import contextlib
import subprocess
import sys

import pika
import pytest
from celery import Celery
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from tests.harness import Http, Refused, wait_until
from tests.harness.broker import Broker

ANN = "ann:secret"
REPLY_TO = "amq.rabbitmq.reply-to"
DLX, DLK = "x-dead-letter-exchange", "x-dead-letter-routing-key"
TASKS = """
import pathlib, celery
app = celery.Celery()
@app.task
def touch(name):
    pathlib.Path(name).touch()
"""


@pytest.fixture
def broker(start_server):
    """The exchanges `own-x` and `their-x`, and the queues `own` and `theirs`."""
    broker = start_server(kind=Broker, ports=["amqp-http"])
    with broker.channel() as channel:
        for exchange, queue in (("own-x", "own"), ("their-x", "theirs")):
            channel.exchange_declare(exchange, "fanout")
            channel.queue_declare(queue)
    return broker


def grant(broker, rules, user="ann"):
    assert broker.call("ACL", "SETUSER", user, "reset", "on", ">secret", *rules.split()) == b"OK"


@contextlib.contextmanager
def confirming(broker, login=ANN):
    with broker.channel(login) as channel:
        channel.confirm_delivery()
        yield channel


@contextlib.contextmanager
def refused():
    with pytest.raises(ChannelClosedByBroker) as caught:
        yield
    assert caught.value.reply_code == 403, caught.value


def manage(broker, method, path, body=None, login=ANN):
    with contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        return http.request(method, f"/api/{path}", body, Authorization=f"Bearer {login}")


def headers(**values):
    return pika.BasicProperties(headers=values)


def receive(channel, queue):
    """The properties and the body of the next message."""
    _, properties, body = next(channel.consume(queue, auto_ack=True, inactivity_timeout=30))
    return properties, body


# Each operation, and the patterns that it needs. Without any one of them it is refused.
NEEDS = {
    "declare exchange": (lambda c: c.exchange_declare("new"), "%W~new"),
    "redeclare exchange": (lambda c: c.exchange_declare("own-x", "fanout"), "%R~own-x"),
    "passive exchange": (lambda c: c.exchange_declare("own-x", passive=True), "%W~own-x"),
    "alternate exchange": (
        lambda c: c.exchange_declare("new", arguments={"alternate-exchange": "their-x"}),
        "%W~new %R~new %W~their-x",
    ),
    "delete exchange": (lambda c: c.exchange_delete("own-x"), "%W~own-x"),
    "bind exchange": (lambda c: c.exchange_bind("own-x", "their-x"), "%W~own-x %R~their-x"),
    "unbind exchange": (lambda c: c.exchange_unbind("own-x", "their-x"), "%W~own-x %R~their-x"),
    "declare queue": (lambda c: c.queue_declare("new"), "%W~new"),
    "server-named queue": (lambda c: c.queue_declare("", exclusive=True), "%W~amq.gen-*"),
    "redeclare queue": (lambda c: c.queue_declare("own"), "%R~own"),
    "passive queue": (lambda c: c.queue_declare("own", passive=True), "%R~own"),
    "dead-letter exchange": (lambda c: c.queue_declare("new", arguments={DLX: "their-x"}), "%W~new %R~new %W~their-x"),
    "dead-letter queue": (
        lambda c: c.queue_declare("new", arguments={DLX: "", DLK: "theirs"}),
        "%W~new %R~new %W~theirs",
    ),
    "bind queue": (lambda c: c.queue_bind("own", "their-x"), "%W~own %R~their-x"),
    "bind to a built-in exchange": (lambda c: c.queue_bind("own", "amq.topic", "#"), "%W~own %R~amq.topic"),
    "unbind queue": (lambda c: c.queue_unbind("own", "their-x"), "%W~own %R~their-x"),
    "purge": (lambda c: c.queue_purge("own"), "%W~own"),
    "delete queue": (lambda c: c.queue_delete("own"), "%W~own"),
    "publish": (lambda c: c.basic_publish("their-x", "", b""), "%W~their-x"),
    "default exchange": (lambda c: c.basic_publish("", "own", b""), "%W~own"),
    "CC": (lambda c: c.basic_publish("", "own", b"", headers(CC=["theirs"])), "%W~own %W~theirs"),
    "BCC": (lambda c: c.basic_publish("", "own", b"", headers(BCC=["theirs"])), "%W~own %W~theirs"),
    "get": (lambda c: c.basic_get("own"), "%R~own %W~own"),
    "consume": (lambda c: c.basic_consume("own", print), "%R~own %W~own"),
}


@pytest.mark.parametrize("name", NEEDS)
def test_an_operation_needs_exactly_its_patterns(broker, name):
    operation, patterns = NEEDS[name]
    for missing in patterns.split():
        grant(broker, "+@all " + " ".join(pattern for pattern in patterns.split() if pattern != missing))
        with confirming(broker) as channel, refused():
            operation(channel)
    grant(broker, f"+@queue {patterns}")
    with confirming(broker) as channel:
        operation(channel)


@pytest.mark.parametrize("transactional", [False, True])
def test_a_publisher_needs_no_permission_for_bound_queues(broker, transactional):
    grant(broker, "+@write %W~own-x")
    with broker.channel() as channel:
        channel.queue_bind("theirs", "own-x")
    with broker.channel(ANN) as channel:
        channel.tx_select() if transactional else channel.confirm_delivery()
        channel.basic_publish("own-x", "", b"x", pika.BasicProperties(user_id="ann"))
        if transactional:
            channel.tx_commit()
        # The connection is as restricted as before.
        with refused():
            channel.basic_get("theirs")
    assert broker.length("theirs") == 1
    (entry,) = broker.call("ACL", "LOG")
    assert b"ann" in entry


@pytest.mark.parametrize("first_hop", ["delay", "before-delay"])
def test_dead_letters_do_not_reach_a_foreign_queue_through_the_default_exchange(broker, first_hop):
    with broker.channel() as channel:
        channel.exchange_declare("delay-x", "fanout")
        channel.queue_declare("delay", arguments={DLX: "", "x-message-ttl": 1})
        channel.queue_bind("delay", "delay-x")
        channel.queue_declare("before-delay", arguments={DLX: "delay-x", "x-message-ttl": 1})
        channel.queue_bind(first_hop, "own-x")
    grant(broker, "+@all ~own* %W~delay-x")
    with confirming(broker) as channel, refused():
        channel.basic_publish("own-x", "theirs", b"x")
    with confirming(broker) as channel, refused():
        channel.queue_declare("own-2", arguments={DLX: "delay-x", DLK: "theirs"})
    with confirming(broker) as channel:
        channel.basic_publish("own-x", "own", b"x")
    wait_until(lambda: broker.length("own") == 1, "the permitted message arrives")
    assert broker.length("theirs") == 0


def test_a_pattern_that_matches_by_accident_does_not_cover_all_keys(broker):
    grant(broker, "+@all ~own* ~*y ~amq*")
    with broker.channel(ANN) as channel, refused():
        channel.queue_declare("own-2", arguments={DLX: ""})
    policy = {"pattern": "", "definition": {"dead-letter-exchange": "own-x"}}
    assert manage(broker, "PUT", "policies/%2F/all", policy).status == 403
    with broker.connect("ann", "secret") as resp:
        for command in (["HGETALL"], ["HSET", "queue:forged", "\1\1"], ["DEL"]):
            assert "NOPERM" in str(resp.call(command[0], "amqp:topology", *command[1:]))
    grant(broker, "+@queue ~*")
    assert manage(broker, "PUT", "policies/%2F/all", policy).status == 201


def test_a_restricted_user_cannot_forge_message_properties(broker):
    grant(broker, "+@all ~own*")
    forged = b"\7their-x\0" + b"\0\x10\5admin"  # Exchange, routing key and the property user-id.
    with broker.connect("ann", "secret") as resp:
        assert isinstance(resp.call("AMQP", "PUBLISH", forged, "x", "own", "ADD", "0"), Refused)
        messages = bytes([len(forged)]) + forged + b"\1x"
        assert isinstance(resp.call("AMQP", "COMMIT", messages, "own", "ADD", "0 0"), Refused)
    with confirming(broker) as channel, pytest.raises(ChannelClosedByBroker, match="user_id"):
        channel.basic_publish("", "own", b"x", pika.BasicProperties(user_id="admin"))
    assert broker.length("own") == 0


@pytest.mark.parametrize("direct", [False, True])
def test_restricted_users_make_remote_calls(broker, direct):
    grant(broker, "+@queue %W~own" + ("" if direct else " ~amq.gen-*"))
    grant(broker, "+@queue ~own" + ("" if direct else " %W~amq.gen-*"), "bob")
    grant(broker, "+@read ~*", "reader")
    replies = []
    with broker.channel(ANN) as client, confirming(broker, "bob:secret") as worker:
        queue = REPLY_TO if direct else client.queue_declare("", exclusive=True).method.queue
        client.basic_consume(queue, lambda *delivery: replies.append(delivery[3]), auto_ack=True)
        client.basic_publish("", "own", b"question", pika.BasicProperties(reply_to=queue))
        address = receive(worker, "own")[0].reply_to
        with confirming(broker, "reader:secret") as reader, refused():
            reader.basic_publish("", address, b"forged")
        worker.basic_publish("", address, b"answer")
        wait_until(lambda: client.connection.process_data_events(0.05) or replies, "the reply arrives")
    assert replies == [b"answer"]


def test_an_exclusive_queue_belongs_to_its_connection(broker):
    with broker.channel() as owner, broker.channel() as other:
        queue = owner.queue_declare("", exclusive=True).method.queue
        owner.queue_bind(queue, "own-x", "key")
        with pytest.raises(ChannelClosedByBroker, match="RESOURCE_LOCKED"):
            other.queue_unbind(queue, "own-x", "key")
        assert manage(broker, "DELETE", f"queues/%2F/{queue}/contents", login="guest:guest").status == 400


@pytest.mark.long
def test_celery_works_with_its_own_patterns(broker, tmp_path):
    grant(broker, "+@queue ~celery* ~*.pidbox")
    grant(broker, "+@queue %W~celery", "producer")
    address = f"{broker.host}:{broker.amqp_port}//"
    (tmp_path / "tasks.py").write_text(TASKS)
    with Celery(broker=f"amqp://producer:secret@{address}", set_as_current=False) as producer:
        producer.send_task("tasks.touch", ["done"])
    command = [sys.executable, "-m", "celery", "-A", "tasks", "-b", f"amqp://{ANN}@{address}", "worker", "-E", "-Psolo"]
    with subprocess.Popen(command, cwd=tmp_path) as worker:
        try:
            wait_until((tmp_path / "done").exists, "the task runs")
            with Celery(broker=f"amqp://{ANN}@{address}", set_as_current=False) as app:
                wait_until(lambda: app.control.ping(limit=1), "remote control answers")
        finally:
            worker.kill()
    assert broker.call("ACL", "LOG") == []


def test_a_revoked_permission_applies_to_open_connections(broker):
    grant(broker, "+@all ~own*")
    with confirming(broker) as publisher, broker.channel(ANN) as transaction, broker.channel(ANN) as consumer:
        publisher.basic_publish("own-x", "", b"x")
        transaction.tx_select()
        transaction.basic_publish("", "own", b"uncommitted")
        received = []
        consumer.basic_consume("own", lambda *delivery: received.append(delivery))
        grant(broker, "+@all ~other")
        with refused():
            publisher.basic_publish("own-x", "", b"x")
        with refused():
            transaction.tx_commit()
        broker.call("ADDJOB", "own", "secret", 0)
        with refused():
            wait_until(lambda: consumer.connection.process_data_events(0.05) or received, "the channel closes")
    assert (received, broker.length("own")) == ([], 1)


def test_deleting_a_user_closes_its_connections(broker):
    grant(broker, "+@all ~own*")
    connection = broker.connect_amqp(ANN)
    channel = connection.channel()
    channel.confirm_delivery()
    channel.basic_publish("", "own", b"x")
    assert channel.basic_get("own")[2] == b"x"
    assert broker.call("ACL", "DELUSER", "ann") == 1
    with pytest.raises(AMQPConnectionError):
        wait_until(lambda: connection.process_data_events(0.05), "the connection closes")
    wait_until(lambda: broker.length("own") == 1, "the unacknowledged message returns")


def test_a_virtual_host_needs_its_database(broker):
    grant(broker, "+@all ~* db=3")
    with pytest.raises(AMQPConnectionError, match="530"):
        broker.connect_amqp(ANN)
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{ANN}@{broker.host}:{broker.amqp_port}/3")) as connection:
        connection.channel().queue_declare("third")
    assert [vhost["name"] for vhost in manage(broker, "GET", "vhosts").json()] == ["3"]
    assert manage(broker, "GET", "exchanges/%2F").status == 404
    assert manage(broker, "PUT", "exchanges/%2F/new", {}).status == 403


def test_the_management_api_lists_only_what_the_user_may_see(broker):
    grant(broker, "+@queue ~own*")
    for name in ("own", "theirs"):
        policy = {"pattern": f"^{name}$", "definition": {"max-length": 9}}
        assert manage(broker, "PUT", f"policies/%2F/{name}", policy, "guest:guest").status == 201
    with broker.channel() as theirs, broker.channel(ANN) as own:
        for queue, exchange in (("own", "own-x"), ("own", "their-x"), ("theirs", "own-x"), ("theirs", "their-x")):
            theirs.queue_bind(queue, exchange)
        theirs.basic_consume("theirs", print)
        own.basic_consume("own", print)
        for path in ("queues", "exchanges", "bindings", "consumers", "policies"):
            assert b'"their' in manage(broker, "GET", path, login="guest:guest").body, path
            body = manage(broker, "GET", path).body
            assert b'"own' in body, path
            assert b"their" not in body, path
        assert [connection["user"] for connection in manage(broker, "GET", "connections").json()] == ["ann"]
        totals = manage(broker, "GET", "overview").json()["object_totals"]
        assert totals == {"connections": 1, "channels": 1, "exchanges": 1, "queues": 1, "consumers": 1}
    assert manage(broker, "GET", "whoami").json()["tags"] == ["management"]
