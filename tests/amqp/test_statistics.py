"""What autoscalers and frameworks read from the management API."""

import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from tests.amqp.support import QUORUM, drain, manage, publish
from tests.harness import wait_until

TOTALS = ("publish", "deliver_get", "ack")


def stats(server, path="queues/%2F/q"):
    return manage(server, "GET", path).json()["message_stats"]


def test_totals_outlast_an_empty_queue_but_not_its_deletion(broker, channel):
    channel.queue_declare("q")
    for total in (3, 6):
        publish(channel, "q", 2)
        broker.call("ADDJOB", "q", "job", 0)
        assert len(drain(channel, "q")) == 3 and broker.call("EXISTS", "q") == 0
        for path in ("queues/%2F/q", "vhosts/%2F", "overview"):
            assert [stats(broker, path)[name] for name in TOTALS] == [total] * 3, path
    channel.queue_delete("q")
    channel.queue_declare("q")
    assert stats(broker) == {name: 0 for name in TOTALS} | {f"{name}_details": {"rate": 0} for name in TOTALS}


def test_a_message_that_a_full_queue_refuses_counts_as_published(broker, channel):
    channel.queue_declare("q", arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    publish(channel, "q", 1)
    with pytest.raises(NackError):
        publish(channel, "q", 1)
    assert stats(broker)["publish"] == 2


def test_the_messages_of_a_refused_transaction_count_as_published_once(broker, channel):
    channel.queue_declare("q", arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    transaction = channel.connection.channel()
    transaction.tx_select()
    publish(transaction, "q", 3)
    with pytest.raises(ChannelClosedByBroker):
        transaction.tx_commit()
    assert stats(broker)["publish"] == 3


@pytest.mark.long
def test_a_rate_rises_and_falls_also_after_a_restart(broker):
    manage(broker, "PUT", "vhosts/shop")
    manage(broker, "PUT", "queues/shop/q", {})
    broker.restart()
    stats(broker, "queues/shop/q")
    for _ in range(50):
        broker.call("ADDJOB", "amq.vhost:shop:q", "job", 0)
    for rate in (10, 0):
        wait_until(lambda rate=rate: stats(broker, "queues/shop/q")["publish_details"]["rate"] == rate, f"the rate is {rate}")
    assert stats(broker, "queues/shop/q")["publish"] == 50


def test_the_checks_of_nservicebus_pass(broker, channel):
    assert manage(broker, "GET", "overview").json()["disable_stats"] is False
    assert {one["name"]: one["state"] for one in manage(broker, "GET", "feature-flags").json()}["stream_queue"] == "enabled"
    channel.queue_declare("q", durable=True, arguments=QUORUM)
    for limit, shown in ((None, "unlimited"), (3, 3), (-1, "unlimited")):
        definition = {"delivery-limit": limit} if limit else {}
        if limit:
            assert manage(broker, "PUT", "policies/%2F/p", {"pattern": "q", "definition": definition}).status < 300
        queue = manage(broker, "GET", "queues/%2F/q?disable_stats=true").json()
        assert (queue["effective_policy_definition"], queue["delivery_limit"]) == (definition, shown)
