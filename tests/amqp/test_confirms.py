"""What a publisher confirm says: which queues have the message, and whether it is on disk."""

import re

import pika
import pytest
from pika.exceptions import NackError

from tests.amqp.support import DLK, DLX, QUORUM, drain, manage
from tests.harness import Http, run_threads
from tests.harness.broker import Broker, open_channel

PERSISTENT = pika.BasicProperties(delivery_mode=2)


def bind_all(channel, **queues):
    channel.queue_declare("dead")
    for name, arguments in queues.items():
        channel.queue_declare(name, arguments=arguments)
        channel.queue_bind(name, "amq.fanout")


def limited(length, overflow="reject-publish-dlx"):
    return {"x-max-length": length, "x-overflow": overflow, DLX: "", DLK: "dead"}


def test_a_full_queue_keeps_a_message_only_from_itself(broker, channel):
    bind_all(channel, full=limited(0, "reject-publish"), one=limited(1), last={"x-max-length": 1}, plain={})
    with pytest.raises(NackError):
        channel.basic_publish("amq.fanout", "", b"1")
    message = {"routing_key": "", "payload": "2", "payload_encoding": "string"}
    assert manage(broker, "POST", "exchanges/%2F/amq.fanout/publish", message).status == 400
    found = [drain(channel, queue) for queue in ("full", "one", "dead", "last", "plain")]
    assert found == [[], [b"1"], [b"2"], [b"2"], [b"1", b"2"]]


def test_a_queue_either_stores_a_message_or_dead_letters_it(broker, channel):
    bind_all(channel, narrow=limited(1), plain={})
    stored, refused = [], []

    def publish(name):
        with open_channel(broker) as own:
            for number in range(60):
                body = f"{name}{number}".encode()
                try:
                    own.basic_publish("amq.fanout", "", body)
                except NackError:
                    refused.append(body)
                if number % 2:
                    stored.append(own.basic_get("narrow", auto_ack=True)[2])

    run_threads(*(lambda name=name: publish(name) for name in "abc"))
    stored = [body for body in stored if body] + drain(channel, "narrow")
    assert refused and sorted(drain(channel, "dead")) == sorted(refused)
    assert sorted(stored + refused) == sorted(drain(channel, "plain")) and len(stored + refused) == 180


def syncs(server):
    http = Http(server.ports["admin"])
    text = http.request("GET", "/metrics").body.decode()
    http.close()
    return int(re.search(r"^larder_journal_syncs_total (\d+)", text, re.MULTILINE)[1])


def test_only_persistent_messages_in_durable_queues_wait_for_a_sync(start_server):
    broker = start_server(kind=Broker, sync="os", ports=["amqp-http", "admin"])
    with open_channel(broker) as channel:
        channel.queue_declare("durable", durable=True)
        channel.queue_declare("quorum", durable=True, arguments=QUORUM)
        channel.queue_declare("transient")
        plain, transaction = channel.connection.channel(), channel.connection.channel()
        transaction.tx_select()
        message = {
            "routing_key": "durable",
            "payload": "",
            "payload_encoding": "string",
            "properties": {"delivery_mode": 2},
        }
        ways = {
            "confirmed": lambda: channel.basic_publish("", "durable", b"", PERSISTENT),
            "quorum": lambda: channel.basic_publish("", "quorum", b""),
            "committed": lambda: (transaction.basic_publish("", "durable", b"", PERSISTENT), transaction.tx_commit()),
            "http": lambda: manage(broker, "POST", "exchanges/%2F/amq.default/publish", message),
            "transient message": lambda: channel.basic_publish("", "durable", b""),
            "transient queue": lambda: channel.basic_publish("", "transient", b"", PERSISTENT),
            "unconfirmed": lambda: (plain.basic_publish("", "durable", b"", PERSISTENT), plain.basic_qos()),
        }

        def is_synced(publish):
            before = syncs(broker)
            for _ in range(5):
                publish()
            return syncs(broker) - before >= 5

        assert [name for name, way in ways.items() if is_synced(way)] == ["confirmed", "quorum", "committed", "http"]
        assert broker.call("CONFIG", "SET", "amqp-sync-confirms", "no") == b"OK"
        assert not any(map(is_synced, ways.values()))
