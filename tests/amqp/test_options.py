"""An option that changes meaning is implemented or refused, over AMQP and in the management API."""

import contextlib

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from tests.harness import Http, wait_until
from tests.harness.broker import Broker

REPLY_TO = "amq.rabbitmq.reply-to"


@pytest.fixture
def broker(start_server):
    broker = start_server(kind=Broker, ports=["amqp-http"])
    with broker.channel() as channel:
        channel.queue_declare("work")
    return broker


@pytest.fixture
def api(broker):
    with contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        yield http


INVALID = {
    "alternate default exchange": lambda c: c.exchange_declare("new", arguments={"alternate-exchange": ""}),
    "alternate-exchange": lambda c: c.exchange_declare("new", arguments={"alternate-exchange": 5}),
    "x-single-active-consumer": lambda c: c.queue_declare("new", arguments={"x-single-active-consumer": "true"}),
    "x-max-age": lambda c: c.queue_declare("new", arguments={"x-max-age": "1D"}),
    "x-match": lambda c: c.queue_bind("work", "amq.headers", arguments={"x-match": "ANY"}),
    "x-stream-offset": lambda c: c.basic_consume("work", print, arguments={"x-stream-offset": "first"}),
    "CC": lambda c: c.basic_publish("", "work", b"", pika.BasicProperties(headers={"CC": "other"})),
}


@pytest.mark.parametrize("name", INVALID)
def test_an_argument_without_effect_is_refused(broker, name):
    with broker.channel() as channel:
        channel.confirm_delivery()
        with pytest.raises(ChannelClosedByBroker, match="PRECONDITION_FAILED"):
            INVALID[name](channel)


def test_a_direct_reply_is_part_of_its_transaction(broker):
    replies = []
    with broker.channel() as client, broker.channel() as worker:
        client.basic_consume(REPLY_TO, lambda *delivery: replies.append(delivery[3]), auto_ack=True)
        client.basic_publish("", "work", b"", pika.BasicProperties(reply_to=REPLY_TO))
        address = wait_until(lambda: worker.basic_get("work", auto_ack=True)[1]).reply_to
        worker.tx_select()
        worker.basic_publish("", address, b"rolled back")
        worker.tx_rollback()
        worker.basic_publish("", address, b"committed")
        worker.tx_commit()
        wait_until(lambda: client.connection.process_data_events(0.05) or b"committed" in replies)
    assert replies == [b"committed"]


def test_the_management_api_refuses_values_that_it_cannot_read(api):
    for method, path, body in (
        ("PUT", "queues/%2F/new", {"durable": 0}),
        ("PUT", "queues/%2F/new", {"auto_delete": "yes"}),
        ("PUT", "queues/%2F/new", {"exclusive": True}),
        ("PUT", "queues/%2F/new", {"arguments": [["x-max-length", 1]]}),
        ("PUT", "queues/%2F/new", ["durable"]),
        ("PUT", "exchanges/%2F/new", {"type": ["topic"]}),
        ("POST", "bindings/%2F/e/amq.direct/q/work", {"routing_key": 5}),
        ("POST", "bindings/%2F/e/amq.headers/q/work", {"arguments": {"x-match": "some"}}),
        ("PUT", "policies/%2F/new", {"pattern": "", "definition": {}, "priority": "high"}),
        ("PUT", "policies/%2F/new", {"pattern": "", "definition": '{"max-length": 1}'}),
        ("DELETE", "queues/%2F/work?if-empty=True", None),
        ("GET", "queues?page=0", None),
        ("GET", "queues?page=2", None),
        ("GET", "queues?name=(&use_regex=true", None),
    ):
        assert api.request(method, f"/api/{path}", body).status == 400, (path, body)
    assert api.request("PUT", "/api/queues/%2F/new", {"durable": "false", "arguments": []}).status == 201
    assert api.request("PUT", "/api/policies/%2F/new", {"pattern": "", "definition": {}, "priority": "5"}).status == 201
    assert api.request("GET", "/api/policies/%2F/new").json()["priority"] == 5


def test_listings_are_filtered_sorted_and_paginated(broker, api):
    for name in ("mail-1", "mail-2", "mail-3"):
        api.request("PUT", f"/api/queues/%2F/{name}", {})
    broker.call("ADDJOB", "mail-2", "x", 0)

    def get(query):
        return api.request("GET", f"/api/queues/%2F?{query}").json()

    assert [queue["name"] for queue in get("name=l-3")] == ["mail-3"]
    assert get("sort=messages&sort_reverse=true")[0]["name"] == "mail-2"
    page = get("page=2&page_size=2&use_regex=true&pagination=false&name=%5Email-.%24")
    assert [queue["name"] for queue in page.pop("items")] == ["mail-3"]
    assert page == {"total_count": 4, "filtered_count": 3, "item_count": 1, "page": 2, "page_size": 2, "page_count": 2}
