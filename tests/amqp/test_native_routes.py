"""The AMQP routes of `/v1`: the topology, publishing, and the properties of a job."""

from collections.abc import Iterator
from urllib.parse import quote

import pika
import pytest

from tests.harness import Http, Reply, Server
from tests.harness.broker import open_channel
from tests.harness.shards import detach, spread

MESSAGE = {"routing_key": "mine", "payload": "hello", "payload_encoding": "string"}


@pytest.fixture(scope="module")
def shared() -> Iterator[Server]:
    """The virtual hosts `/` and `secret-host` have the exchanges and queues `mine` and `secret`, all bound together."""
    with Server(http=True, amqp=True, ports=["amqp-http"]) as server:
        server.start()
        assert Http(server.ports["amqp-http"]).request("PUT", "/api/vhosts/secret-host").status == 201
        for vhost in ("/", "secret-host"):
            with open_channel(server, vhost) as channel:
                for name in ("mine", "secret"):
                    channel.exchange_declare(name)
                    channel.queue_declare(name)
                for queue in ("mine", "secret"):
                    for exchange in ("mine", "secret"):
                        channel.queue_bind(queue, exchange, queue)
        server.call("ACL", "SETUSER", "ann", "on", ">pw", "+@queue", "~mine")
        yield server


def as_ann(server: Server, method: str, path: str, body: object = None) -> Reply:
    return server.http().request(method, path, body, authorization="Bearer ann:pw")


def test_topology_has_the_requested_lists_of_one_database(shared):
    http = shared.http()
    default, named = http.request("GET", "/v1/topology?lists=queues").json()
    assert (set(default), named["name"]) == ({"name", "prefix", "queues"}, "secret-host")
    assert sorted(queue["key"] for queue in named["queues"]) == [
        f"{named['prefix']}{name}" for name in ("mine", "secret")
    ]
    [other] = http.request("GET", "/v1/topology?db=5").json()
    assert (other["name"], other["queues"], other["bindings"]) == ("5", [], [])
    assert http.request("GET", "/v1/topology?lists=users").status == 400


def test_topology_hides_the_names_and_connections_of_others(shared):
    with open_channel(shared) as channel:
        for queue in ("mine", "secret"):
            channel.basic_consume(queue, print, consumer_tag=queue)
        reply = as_ann(shared, "GET", "/v1/topology")
        [vhost] = reply.json()
        assert b"secret" not in reply.body
        assert [(one["source"], one["destination"]) for one in vhost["bindings"]] == [("mine", "mine")]
        assert [(one["consumer_tag"], "client" in one) for one in vhost["consumers"]] == [("mine", False)]


def test_publishing_checks_permissions_and_input(shared):
    statuses = {"exchange=secret": 403, "vhost=secret-host": 404, "vhost=absent": 404, "vhost=/&db=1": 404}
    for query, status in statuses.items():
        assert (query, as_ann(shared, "POST", f"/v1/messages?{query}", MESSAGE).status) == (query, status)
    assert as_ann(shared, "POST", "/v1/messages", MESSAGE | {"routing_key": "secret"}).status == 403
    assert as_ann(shared, "POST", "/v1/messages", {"routing_key": "mine"}).status == 400
    assert shared.http().request("POST", "/v1/messages?exchange=absent", MESSAGE).status == 404
    assert shared.call("QSCAN")[1] == []
    assert as_ann(shared, "POST", "/v1/messages?exchange=mine", MESSAGE).json() == {"routed": True}
    with open_channel(shared) as channel:
        assert channel.basic_get("mine", auto_ack=True)[2] == b"hello"


def test_properties_are_read_without_a_delivery_and_without_bcc(shared):
    with open_channel(shared) as channel:
        channel.basic_publish("secret", "secret", b"x", pika.BasicProperties(headers={"a": 1, "BCC": ["hidden"]}))
        path = f"/v1/jobs/{quote(shared.call('QPEEK', 'secret', 1)[0][1])}/properties"
        expected = {"exchange": "secret", "routing_key": "secret", "properties": {"headers": {"a": 1}}}
        assert shared.http().request("GET", path).json() == expected
        assert as_ann(shared, "GET", path).status == 403
        assert not channel.basic_get("secret", auto_ack=True)[0].redelivered
    assert [shared.http().request("GET", one).status for one in (path, "/v1/jobs/x/properties")] == [404, 400]


@pytest.mark.long
def test_every_member_serves_plain_detached_and_spread_databases(start_cluster):
    cluster = start_cluster(amqp=True)
    detach(cluster, 1)
    spread(cluster, 2, 2)
    for db in (0, 1):
        with open_channel(cluster.leader(), str(db)) as channel:
            channel.queue_declare("mine", durable=True)
    job = cluster.leader().http().request("POST", "/v1/queues/mine/jobs?db=2", b"x").json()["id"]
    for node in cluster.nodes:
        # One connection, because it moves between the nodes.
        http = node.http()
        for db in (1, 0):
            assert [one["name"] for one in http.request("GET", f"/v1/topology?db={db}").json()[0]["queues"]] == ["mine"]
            assert http.request("POST", f"/v1/messages?db={db}", MESSAGE).json() == {"routed": True}
            message = quote(http.request("POST", f"/v1/queues/mine/take?db={db}").json()["id"])
            assert http.request("GET", f"/v1/jobs/{message}/properties?db={db}").json()["routing_key"] == "mine"
        assert http.request("GET", "/v1/topology?db=2").json() == []
        assert http.request("POST", "/v1/messages?db=2", MESSAGE).status == 400
        refused = http.request("GET", f"/v1/jobs/{job}/properties?db=2")
        assert (refused.status, "spread" in refused.json()["detail"]) == (400, True), refused
