"""rabbitmqadmin, from Debian's rabbitmq-server, sets up a broker for an application, inspects it, and tears it down."""

import json
import shutil

import pytest
from pika.exceptions import AMQPConnectionError

from tests.harness import wait_until
from tests.harness.broker import Broker, open_channel
from tests.harness.programs import run_program

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("rabbitmqadmin"), reason="rabbitmqadmin is not installed"),
]


def test_a_broker_is_set_up_inspected_and_torn_down(start_server, tmp_path):
    broker = start_server(kind=Broker, ports=["amqp-http"], password="secret")

    def admin(*args, login="guest:secret", status=0):
        user, password = login.split(":")
        flags = ("-H", broker.host, "-P", broker.ports["amqp-http"], "-u", user, "-p", password, "-V", "shop")
        done = run_program("rabbitmqadmin", *flags, "-q", "-f", "tsv", *args, status=status)
        return done.stderr if status else [line.split("\t") for line in done.stdout.splitlines()]

    admin("declare", "vhost", "name=shop")
    admin("declare", "user", "name=ann", "password=pw", "tags=policymaker")
    admin("declare", "permission", "vhost=shop", "user=ann", "configure=.*", "write=.*", "read=.*")
    for command in (
        ("declare", "exchange", "name=events", "type=topic"),
        ("declare", "queue", "name=orders", "queue_type=quorum"),
        ("declare", "binding", "source=events", "destination=orders", "routing_key=order.*"),
        ("declare", "policy", "name=short", "pattern=^orders$", 'definition={"max-length": 9}'),
        ("publish", "exchange=events", "routing_key=order.1", "payload=jam"),
    ):
        admin(*command, login="ann:pw")
    assert "jam" in admin("get", "queue=orders", login="ann:pw")[0]

    with open_channel(broker, "shop", "ann:pw") as channel:
        channel.basic_consume("orders", lambda *_: None)
        ((connection, user, channels),) = admin("list", "connections")
        assert (user, channels) == ("ann", "1")
        assert admin("list", "channels") == [[f"{connection} (1)", "ann"]]
        assert admin("list", "consumers", "queue.name") == [["orders"]]
        assert ["shop", "1"] in admin("list", "vhosts")
        assert admin("list", "queues") == [["orders", "1"]]
        assert ["events", "topic"] in admin("list", "exchanges")
        assert ["events", "orders", "order.*"] in admin("list", "bindings")
        assert admin("list", "policies", "name") == [["short"]]
        assert admin("list", "users", "name", "tags") == [["ann", "policymaker"], ["default", "administrator"]]
        assert ["ann", "shop", ".*"] in admin("list", "permissions", "user", "vhost", "write")
        ((_, _, memory),) = admin("list", "nodes")
        assert int(memory) > 0
        assert admin("show", "overview")[0][2:] == ["1", "1"]
        for kind in ("parameters", "operator_policies", "vhost_limits"):
            assert admin("list", kind) == []
        admin("close", "connection", f"name={connection}")
        with pytest.raises(AMQPConnectionError):
            wait_until(lambda: channel.connection.process_data_events(0.05), "the connection is closed")

    admin("declare", "vhost_limit", "vhost=shop", "name=max-queues", "value=100")
    assert admin("list", "vhost_limits") == [["shop", '{"max-queues": 100}']]
    refused = admin("declare", "vhost_limit", "vhost=shop", "name=max-connections", "value=1", status=1)
    assert "Larder has no vhost-limits" in refused
    admin("export", tmp_path / "shop.json")
    assert [queue["name"] for queue in json.loads((tmp_path / "shop.json").read_text())["queues"]] == ["orders"]
    for command in (
        ("purge", "queue", "name=orders"),
        (
            "delete",
            "binding",
            "source=events",
            "destination_type=queue",
            "destination=orders",
            "properties_key=order.*",
        ),
        ("delete", "policy", "name=short"),
        ("delete", "queue", "name=orders"),
        ("delete", "exchange", "name=events"),
        ("import", tmp_path / "shop.json"),
    ):
        admin(*command)
    assert admin("list", "queues", login="ann:pw") == [["orders", "0"]]
    admin("delete", "permission", "vhost=shop", "user=ann")
    assert "Not found" in admin("list", "queues", login="ann:pw", status=1)
    admin("delete", "user", "name=ann")
    assert "Access refused" in admin("list", "queues", login="ann:pw", status=1)
    admin("delete", "vhost", "name=shop")
    assert admin("list", "vhosts", "name") == [["/"]]
