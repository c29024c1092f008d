"""AMQP 0-9-1 delivery: no message is lost, duplicated or stuck, and no client blocks another."""

import contextlib
import pathlib
import socket
import ssl
import struct
import threading
import time

import pika
import pika.exceptions
import pytest

from tests.harness import Authority, Background, Http, StartServer, wait_until
from tests.harness.amqp import CLOSE, CLOSE_OK, HEADER, HEARTBEAT, Wire, frame, message, method, short
from tests.harness.broker import Broker

LOGIN = {"Authorization": "Basic Z3Vlc3Q6Z3Vlc3Q="}


@pytest.fixture
def broker(start_server: StartServer) -> Broker:
    return start_server(kind=Broker, ports=["amqp-http"])


@contextlib.contextmanager
def closes_channel(code: int):
    """Asserts that the server closes the channel with this reply code."""
    with pytest.raises(pika.exceptions.ChannelClosedByBroker) as error:
        yield
    assert error.value.reply_code == code


def test_ack_after_consumer_tag_is_reused(broker: Broker):
    with broker.channel() as channel:
        channel.queue_declare("again")
        for _ in range(2):
            channel.basic_publish("", "again", b"x")
        tags = []
        channel.basic_qos(prefetch_count=1)
        for _ in range(2):
            channel.basic_consume(
                "again", lambda _c, method, _p, _b: tags.append(method.delivery_tag), consumer_tag="c"
            )
            wanted = len(tags) + 1
            while len(tags) < wanted:
                channel.connection.process_data_events(1)
            channel.basic_cancel("c")
        channel.basic_consume("again", lambda *_: None, consumer_tag="c")
        for tag in tags:
            channel.basic_ack(tag)
        assert channel.queue_declare("again", passive=True).method.message_count == 0
    assert broker.call("PING") == b"PONG"


def test_failed_transaction_changes_nothing(broker: Broker):
    """Its messages are in no queue, and the messages that it acknowledged are redelivered."""
    with broker.channel() as channel:
        channel.queue_declare("task")
        channel.queue_declare("result")
        channel.queue_declare("full", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        for queue in ("task", "full"):
            channel.basic_publish("", queue, b"first")
        channel.tx_select()
        method, _, _ = channel.basic_get("task")
        channel.basic_publish("", "result", b"done")
        channel.basic_publish("", "full", b"second")
        channel.basic_ack(method.delivery_tag)
        with closes_channel(406):
            channel.tx_commit()
    wait_until(lambda: broker.length("task") == 1, "the task is back")
    assert broker.length("result") == 0
    with broker.channel() as channel:
        channel.tx_select()
        method, _, _ = channel.basic_get("task")
        assert method.redelivered is True
        channel.basic_publish("", "result", b"done")
        channel.basic_ack(method.delivery_tag)
        assert broker.length("result") == 0
        channel.tx_commit()
        assert (broker.length("task"), broker.length("result")) == (0, 1)


def test_publishing_with_unread_deliveries_does_not_deadlock(broker: Broker):
    wire, part = Wire(broker.amqp_port), message("echo", bytes(100_000))
    try:
        wire.declare("echo")
        wire.declare("wide")
        wire.socket.sendall(message("wide", bytes(100_000)) * 250)
        wait_until(lambda: broker.length("wide") == 250, "the queue is filled")
        wire.consume("wide")
        for _ in range(250):
            wire.socket.sendall(part)
        wait_until(lambda: broker.length("echo") == 250, "everything has arrived")
    finally:
        wire.close()
    wait_until(lambda: broker.length("wide") == 250, "unread messages are back")
    broker.call("QPURGE", "wide"), broker.call("QPURGE", "echo")


def test_data_after_connection_close_is_ignored(broker: Broker):
    """amqplib sends such data. If the server closed the socket first, the client would see an error."""
    wire = Wire(broker.amqp_port)
    wire.declare("too late")
    wire.socket.sendall(method(0, CLOSE, struct.pack(">H", 200) + short("bye") + bytes(4)))
    wire.wait(CLOSE_OK)
    wire.socket.sendall(message("too late", bytes(16 << 20)))
    wire.close()
    assert broker.length("too late") == 0


def test_stalled_consumer_does_not_starve_others(broker: Broker):
    slow = Wire(broker.amqp_port)
    try:
        slow.declare("shared")
        slow.consume("shared")
        slow.socket.sendall(message("shared", bytes(100_000)) * 200)
        wait_until(lambda: 0 < broker.length("shared") < 200, "the client has enough")
        with broker.channel() as channel:
            channel.basic_publish("", "shared", b"last")
            for _, _, body in channel.consume("shared", auto_ack=True, inactivity_timeout=60):
                if body == b"last":
                    break
    finally:
        slow.close()


def test_incomplete_or_uncommitted_message_is_discarded(broker: Broker):
    wire = Wire(broker.amqp_port)
    wire.declare("half")
    whole = message("half", bytes(300_000))
    wire.socket.sendall(whole + whole[:200_000])
    wait_until(lambda: broker.length("half") == 1, "the first message is there")
    wire.close()
    with broker.channel() as channel:
        channel.tx_select()
        channel.basic_publish("", "half", b"not committed")
    assert broker.length("half") == 1


def test_message_that_expires_behind_the_head_is_dead_lettered(broker: Broker):
    with broker.channel() as channel:
        channel.queue_declare("late")
        channel.queue_declare("mixed", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "late"})
        channel.basic_publish("", "mixed", b"stays")
        channel.basic_publish("", "mixed", b"expires", pika.BasicProperties(expiration="50"))
        time.sleep(0.1)
        method, _, body = channel.basic_get("mixed")
        assert body == b"stays"
        channel.basic_ack(method.delivery_tag)
        wait_until(lambda: channel.basic_get("late", auto_ack=True)[2] == b"expires", "it has moved")


def test_nack_of_many_large_messages(broker: Broker):
    """The server dead-letters them in batches."""
    with broker.channel() as channel:
        channel.queue_declare("buried")
        channel.queue_declare("long", arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "buried"})
        for _ in range(40):
            channel.basic_publish("", "long", bytes(90_000))
        for _ in range(40):
            method, _, _ = channel.basic_get("long")
        channel.basic_nack(method.delivery_tag, multiple=True, requeue=False)
        wait_until(lambda: broker.length("buried") == 40, "all have moved")
        assert broker.call("EXISTS", "long") == 0


def test_multiple_ack_succeeds_when_one_queue_was_overwritten(broker: Broker):
    with broker.channel() as channel:
        for queue in ("a-replaced", "b-stays"):
            channel.queue_declare(queue)
            channel.basic_publish("", queue, b"x")
            method, _, _ = channel.basic_get(queue)
        # Before `larder cluster upgrade`, a queue has no mark that protects it.
        broker.call("AMQP", "UNDECLARE", "amqp:topology", "a-replaced")
        assert broker.call("SET", "a-replaced", "text") == b"OK"
        channel.basic_ack(method.delivery_tag, multiple=True)
        wait_until(lambda: broker.call("EXISTS", "b-stays") == 0, "the other message is done")
    broker.call("DEL", "a-replaced")


def test_direct_reply_to_address_cannot_be_forged(broker: Broker):
    with broker.channel() as client, broker.channel() as responder:
        responder.queue_declare("ask")
        replies = []
        client.basic_consume("amq.rabbitmq.reply-to", lambda _c, _m, _p, body: replies.append(body), auto_ack=True)
        client.basic_publish("", "ask", b"?", pika.BasicProperties(reply_to="amq.rabbitmq.reply-to"))
        wait_until(lambda: broker.length("ask") == 1, "the question is there")
        address = responder.basic_get("ask", auto_ack=True)[1].reply_to
        responder.confirm_delivery()
        with pytest.raises(pika.exceptions.UnroutableError):
            responder.basic_publish("", address[:-1] + str((int(address[-1]) + 1) % 10), b"forged", mandatory=True)
        responder.basic_publish("", address, b"true", mandatory=True)
        while not replies:
            client.connection.process_data_events(1)
        assert replies == [b"true"]


def test_user_cannot_reach_forbidden_queues(broker: Broker):
    """Bindings and dead-lettering do not bypass key permissions."""
    broker.call("ACL", "SETUSER", "ann", "on", ">secret", "+@all", "~own*", "%R~amq.fanout")
    with broker.channel() as channel:
        channel.queue_declare("theirs", durable=True)
    to_default = {"x-dead-letter-exchange": ""}
    for attempt in (
        lambda channel: channel.queue_bind("theirs", "amq.fanout"),
        lambda channel: channel.queue_declare("own", arguments={**to_default, "x-dead-letter-routing-key": "theirs"}),
        lambda channel: channel.queue_declare("own", arguments=to_default),
        lambda channel: channel.basic_publish("", "theirs", b"x") or channel.queue_declare("own"),
    ):
        with broker.channel("ann:secret") as channel, closes_channel(403):
            attempt(channel)
    with broker.channel("ann:secret") as channel:
        channel.queue_declare("own", arguments={**to_default, "x-dead-letter-routing-key": "own-dead"})
        channel.queue_bind("own", "amq.fanout")
        channel.queue_delete("own")
    assert broker.length("theirs") == 0


def test_publish_during_queue_delete_leaves_no_key(broker: Broker):
    is_over = threading.Event()

    def publish():
        with broker.channel() as channel:
            while not is_over.is_set():
                channel.basic_publish("", "brief", b"x")

    publisher = Background(publish)
    try:
        with broker.channel() as channel:
            for _ in range(100):
                channel.queue_declare("brief")
                channel.queue_delete("brief")
    finally:
        is_over.set()
        publisher.result()
    assert broker.call("EXISTS", "brief") == 0


def test_publisher_is_blocked_while_memory_is_full(broker: Broker):
    """It receives `connection.blocked`, and its message arrives when memory is available."""
    with broker.channel() as channel:
        events, connection = [], channel.connection
        connection.add_on_connection_blocked_callback(lambda _c, frame: events.append(frame.method.reason))
        connection.add_on_connection_unblocked_callback(lambda _c, _f: events.append("free"))
        channel.queue_declare("waits")
        broker.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", "1")
        try:
            channel.basic_publish("", "waits", b"x")
            while not events:
                connection.process_data_events(1)
            assert (events, broker.length("waits")) == (["low on memory"], 0)
        finally:
            broker.call("CONFIG", "SET", "maxmemory", "0", "maxmemory-policy", "spill")
        while len(events) < 2:
            connection.process_data_events(1)
        assert (events[1], broker.length("waits")) == ("free", 1)


def test_consumer_priority(broker: Broker):
    """A consumer with a lower priority gets messages only while the others are at their prefetch limit."""
    with broker.channel() as channel:
        got = []
        channel.queue_declare("ranked")
        channel.basic_qos(prefetch_count=1)
        for priority in (0, 5):
            channel.basic_consume(
                "ranked",
                lambda _c, method, _p, _b, priority=priority: got.append((priority, method.delivery_tag)),
                arguments={"x-priority": priority},
            )
        publishing = broker.connect_amqp().channel()
        for wanted in ([5], [5, 0], [5, 0, 5]):
            if len(wanted) == 3:
                channel.basic_ack(got[0][1])
                # The reply to this request shows that the server has read the acknowledgement.
                channel.queue_declare("ranked", passive=True)
            publishing.basic_publish("", "ranked", b"x")
            while len(got) < len(wanted):
                channel.connection.process_data_events(1)
            assert [priority for priority, _ in got] == wanted
        publishing.connection.close()


def test_max_length_bytes(broker: Broker):
    """The queue drops its oldest messages, or rejects new ones."""
    with broker.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("drops", arguments={"x-max-length-bytes": 10})
        channel.queue_declare("refuses", arguments={"x-max-length-bytes": 10, "x-overflow": "reject-publish"})
        for body in (b"one..", b"two..", b"three"):
            channel.basic_publish("", "drops", body)
        wait_until(lambda: broker.length("drops") == 2, "the first one is gone")
        assert channel.basic_get("drops", auto_ack=True)[2] == b"two.."
        for _ in range(2):
            channel.basic_publish("", "refuses", b"12345")
        with pytest.raises(pika.exceptions.NackError):
            channel.basic_publish("", "refuses", b"12345")


def test_amqp_over_tls(start_server: StartServer, tmp_path: pathlib.Path):
    ca = Authority(tmp_path / "ca", "ca")
    certificate, key = ca.sign("server")
    server = start_server(
        f"--tls-cert-file {certificate} --tls-key-file {key} --tls-auth-clients no", ports=["amqp-tls"]
    )
    context = ssl.create_default_context(cafile=str(ca.certificate))
    options = pika.SSLOptions(context, "localhost")
    with contextlib.closing(
        pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", server.ports["amqp-tls"], ssl_options=options))
    ) as connection:
        channel = connection.channel()
        channel.queue_declare("secret")
        channel.basic_publish("", "secret", bytes(1_000_000))
        assert len(channel.basic_get("secret", auto_ack=True)[2]) == 1_000_000


@pytest.mark.crash
def test_management_api_changes_the_topology(broker: Broker):
    """These are the requests that `rabbitmqadmin` sends."""
    http = Http(broker.ports["amqp-http"])

    def request(method: str, path: str, status: int, body: object = None) -> object:
        reply = http.request(method, f"/api/{path}", body, headers=LOGIN)
        assert (path, reply.status, reply.body if reply.status != status else b"") == (path, status, b"")
        return reply

    limit = {"durable": True, "auto_delete": False, "arguments": {"x-max-length": 5}}
    request("PUT", "queues/%2F/made", 201, limit)
    request("PUT", "queues/%2F/made", 204, limit)
    request("PUT", "queues/%2F/made", 400, {"durable": False})
    request("PUT", "exchanges/%2F/ways", 201, {"type": "topic"})
    place = request("POST", "bindings/%2F/e/ways/q/made", 201, {"routing_key": "a.#"}).headers["Location"]
    assert len(request("GET", "bindings/%2F/e/ways/q/made", 200).json()) == 1
    request(
        "PUT", "policies/%2F/short", 201, {"pattern": "^made$", "definition": {"max-length": 2}, "apply-to": "queues"}
    )
    assert request("GET", "queues/%2F/made", 200).json()["policy"] == "short"
    with broker.channel() as channel:
        channel.queue_declare("made", durable=True, arguments={"x-max-length": 5})
        for _ in range(3):
            channel.basic_publish("ways", "a.b", b"x")
        wait_until(lambda: broker.length("made") == 2, "the policy applies")
    request("DELETE", "queues/%2F/made/contents", 204)
    assert broker.length("made") == 0
    request("DELETE", f"bindings/%2F/e/ways/q/made/{place}", 204)
    assert request("GET", "bindings/%2F/e/ways/q/made", 200).json() == []
    # Definitions survive a restart.
    broker.restart(kill=True)
    http.close()
    assert request("GET", "policies/%2F/short", 200).json()["definition"] == {"max-length": 2}
    for path in ("policies/%2F/short", "exchanges/%2F/ways", "queues/%2F/made"):
        request("DELETE", path, 204)
        request("DELETE", path, 404)


@pytest.mark.long
def test_client_that_does_not_log_in_is_disconnected(broker: Broker):
    """Heartbeats do not extend the time allowed for the login."""
    with socket.create_connection((broker.host, broker.amqp_port)) as peer:
        peer.sendall(HEADER)
        peer.settimeout(0.5)

        def is_closed() -> bool:
            try:
                peer.sendall(frame(HEARTBEAT, 0, b""))
                return not peer.recv(1 << 16)
            except ConnectionError:
                return True

        wait_until(is_closed, "the server closes the connection", ignore=TimeoutError)
