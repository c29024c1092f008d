"""Patterns, topologies and numbers at their extremes neither stop the server nor keep it busy."""

import time
import urllib.parse

import pika
import pytest
from pika.exceptions import NackError

from tests.amqp.support import DLX, count, manage

CHAIN = "".join(rf"(a\g<{number + 1}>)" for number in range(1, 2000)) + "(a)"
DOUBLING = "".join(rf"(a\g<{number + 1}>\g<{number + 1}>)" for number in range(1, 24)) + "(a)"
PATTERNS = {
    "a chain of calls": CHAIN,
    "calls that double": DOUBLING,
    "recursion with branches": r"(a\g<1>?\g<1>?\g<1>?)",
    "large look-aheads": "(?=a{20000})" * 100,
}


@pytest.mark.parametrize("name", PATTERNS)
def test_a_pattern_that_expands_too_far_is_refused(broker, name):
    reply = manage(broker, "PUT", "policies/%2F/p", {"pattern": PATTERNS[name], "definition": {"max-length": 1}})
    assert (reply.status, "too large" in reply.json()["reason"]) == (400, True)


def test_patterns_within_the_limits_match(broker):
    for queue in ("aabb", "aab"):
        manage(broker, "PUT", f"queues/%2F/{queue}", {})
    deep = "^(?=" + "(x|a?" * 60 + "(?=aabb)aabb" + ")+" * 60 + ")"
    chain = "^" + "".join(rf"(x|y\g<{number + 1}>)?" for number in range(1, 60)) + "(aabb)"
    for pattern in (r"^(a\g<1>?b)$", r"^(?!aab$)", deep, chain, "(" * 120 + "aabb" + ")+" * 120):
        reply = manage(broker, "GET", f"queues?use_regex=true&name={urllib.parse.quote(pattern)}")
        assert [queue["name"] for queue in reply.json()] == ["aabb"], pattern


@pytest.mark.long
def test_backtracking_is_limited_for_a_whole_request(broker):
    costly = {"pattern": r"^(a|a?)+(?=b)\1$", "definition": {"max-length": 1}}
    queues = [{"vhost": "/", "name": "a" * 40 + str(number)} for number in range(400)]
    file = {"queues": queues, "policies": [costly | {"vhost": "/", "name": "p"}]}
    (skipped,) = manage(broker, "POST", "definitions", file).json()["skipped"]
    assert "backtracks too much" in skipped["reason"]
    for reply in (
        manage(broker, "PUT", "policies/%2F/p", costly),
        manage(broker, "GET", f"queues?use_regex=true&name={urllib.parse.quote(costly['pattern'])}"),
    ):
        assert (reply.status, "backtracks too much" in reply.json()["reason"]) == (400, True)
    assert manage(broker, "GET", "policies").json() == []
    for ordinary in (r"^(?!amq\.).*", r".*(?<![0-9a])$"):
        assert manage(broker, "PUT", "policies/%2F/p", costly | {"pattern": ordinary}).status in (201, 204)


@pytest.mark.long
def test_a_costly_policy_matches_each_later_queue_only_once(broker):
    policy = {"pattern": r"^(a|a?)+(?=b)\1$", "definition": {"max-length": 1}}
    assert manage(broker, "PUT", "policies/%2F/costly", policy).status == 201
    begun = time.monotonic()
    for number in range(100):
        manage(broker, "PUT", f"queues/%2F/{'a' * 40}{number}", {})
    declared = time.monotonic()
    assert manage(broker, "PUT", "policies/%2F/other", policy | {"pattern": "^none"}).status == 201
    assert len(manage(broker, "GET", "queues").json()) == 100
    assert time.monotonic() - declared < (declared - begun) / 2


def test_full_queues_that_dead_letter_to_each_other_refuse_a_message_in_time(channel):
    channel.exchange_declare("all", "fanout")
    for number in range(18):
        channel.queue_declare(
            f"q{number}", arguments={"x-max-length": 0, "x-overflow": "reject-publish-dlx", DLX: "all"}
        )
        channel.queue_bind(f"q{number}", "all")
    with pytest.raises(NackError):
        channel.basic_publish("", "q0", b"x")


def test_the_largest_times_and_lengths_are_accepted_or_refused(broker, channel):
    channel.queue_declare("plain")
    largest = dict.fromkeys(("x-message-ttl", "x-expires", "x-max-length", "x-max-length-bytes"), 2**63 - 1)
    for number, arguments in enumerate([{name: value, DLX: ""} for name, value in largest.items()] + [largest]):
        assert manage(broker, "PUT", f"queues/%2F/q{number}", {"arguments": arguments}).status == 201
        for properties in ({}, {"expiration": str(2**63 - 1)}, {"expiration": str(2**64 - 1)}):
            message = {"routing_key": f"q{number}", "payload": "", "payload_encoding": "string"}
            reply = manage(broker, "POST", "exchanges/%2F/amq.default/publish", message | {"properties": properties})
            assert reply.status in (200, 400), reply
        for wanted in (0, 2**64 - 1):
            body = {"count": wanted, "ackmode": "reject_requeue_false", "encoding": "auto"}
            assert manage(broker, "POST", f"queues/%2F/q{number}/get", body).status in (200, 400)
    channel.basic_publish("", "plain", b"x", pika.BasicProperties(headers={"x-death": [{"count": 2**63 - 1}]}))
    assert count(channel, "plain") == 1
