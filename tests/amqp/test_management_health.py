"""The health checks, alarms and states of the management API. The expected responses are those of RabbitMQ 3.10.8."""

import contextlib

import pytest

from tests.amqp.support import manage, receive_until
from tests.harness import Authority, Cluster, Http, Refused, free_port, wait_until
from tests.harness.broker import Broker

OK = {"status": "ok"}


def check(server, name):
    reply = manage(server, "GET", f"health/checks/{name}")
    return reply.status, reply.json()


def fill_memory(server):
    """Only this node is limited, because `maxmemory` is not a setting of the cluster."""
    assert server.call("CONFIG", "SET", "maxmemory-policy", "noeviction", "maxmemory", 1) == b"OK"
    wait_until(lambda: isinstance(server.call("SET", "filler", "x"), Refused), "writes are refused")


def test_the_deprecated_check_finds_the_node_of_the_overview(broker):
    (context,) = manage(broker, "GET", "overview").json()["contexts"]
    assert context["port"] == str(broker.ports["amqp-http"])
    for path in ("healthchecks/node", f"healthchecks/node/{context['node']}"):
        assert manage(broker, "GET", path).json() == OK
    assert manage(broker, "GET", "healthchecks/node/rabbit@other").status == 404


def test_checks_of_a_healthy_node(broker):
    for name in ("alarms", "local-alarms", "virtual-hosts", "certificate-expiration/1/Months", "is-in-service"):
        assert check(broker, name) == (200, OK)
    for name in ("node-is-quorum-critical", "node-is-mirror-sync-critical"):
        assert check(broker, name) == (200, OK | {"reason": "single node cluster"})
    for name in ("nonsense", "", "alarms/x", "port-listener"):
        assert check(broker, name) == (404, {"error": "Object Not Found", "reason": "Not Found"})
    for name in ("port-listener/x", "certificate-expiration/x/days", "certificate-expiration/1/eons"):
        assert check(broker, name)[0] == 400
    assert manage(broker, "POST", "health/checks/alarms").status == 405
    assert check(broker, f"port-listener/{broker.amqp_port}") == (200, OK | {"port": broker.amqp_port})
    assert check(broker, "protocol-listener/AMQP091") == (200, OK | {"protocol": "amqp"})
    failed = {"status": "failed", "reason": "No active listener"}
    ports = sorted([broker.port, *broker.ports.values()])
    assert check(broker, "port-listener/1") == (503, failed | {"missing": 1, "ports": ports})
    assert check(broker, "protocol-listener/mqtt") == (503, failed | {"missing": "mqtt", "protocols": ["amqp", "http"]})
    assert check(broker, "ready-to-serve-clients") == (200, OK)
    with broker.connect() as client, contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        assert http.request("GET", "/api/health/checks/below-node-connection-limit").status == 200
        assert client.call("CONFIG", "SET", "maxclients", 2) == b"OK"
        assert http.request("GET", "/api/health/checks/below-node-connection-limit").status == 503


def test_checks_fail_while_publishers_are_blocked(broker):
    def states():
        return sorted(one["state"] for one in manage(broker, "GET", "connections").json())

    def alarms():
        (node,) = manage(broker, "GET", "nodes").json()
        return node["mem_alarm"], node["disk_free_alarm"]

    with broker.channel() as channel, broker.channel():
        channel.queue_declare("waits")
        fill_memory(broker)
        channel.basic_publish("", "waits", b"x")
        receive_until(channel, lambda: states() == ["blocked", "blocking"])
        for name in ("alarms", "local-alarms"):
            status, body = check(broker, name)
            assert (status, body["alarms"]) == (503, [{"node": "rabbit@larder", "resource": "memory"}])
        assert (alarms(), manage(broker, "GET", "aliveness-test/%2F").status) == ((True, False), 503)
        assert broker.call("CONFIG", "SET", "maxmemory", 0) == b"OK"
        receive_until(channel, lambda: states() == ["running", "running"])
        assert (check(broker, "alarms"), alarms()) == ((200, OK), (False, False))
        assert manage(broker, "GET", "aliveness-test/%2F").json() == OK


@pytest.mark.long
@pytest.mark.netns
def test_a_full_disk_is_an_alarm():
    with Cluster(size=1, ports=["amqp-http"], elections=True) as cluster:
        (node,) = cluster.nodes
        if node.disk is None:
            pytest.skip("loop devices are not available")
        node.disk.fill()
        with node.connect() as connection:
            wait_until(lambda: connection.call("SET", "ballast", "x" * 500_000) != b"OK", "writes are refused")
        status, body = check(node, "alarms")
        assert (status, body["alarms"]) == (503, [{"node": "rabbit@larder-1", "resource": "disk"}])
        assert manage(node, "GET", "nodes/rabbit@larder-1").json()["disk_free_alarm"]


def test_a_certificate_that_expires_soon_fails_its_check(start_server, tmp_path):
    authority = Authority(tmp_path / "ca", "ca")
    certificate, key = authority.sign("node")
    files = ("--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate)
    broker = start_server("--amqp-tls-port", free_port(), *files, kind=Broker, ports=["amqp-http"])
    assert check(broker, "protocol-listener/amqp%2Fssl")[0] == check(broker, "certificate-expiration/1/weeks")[0] == 200
    for count in (100, 2**63 - 1):
        status, body = check(broker, f"certificate-expiration/{count}/years")
        assert (status, body["reason"]) == (503, "Certificates expiring")


def test_a_paused_queue_is_not_running(broker):
    assert manage(broker, "PUT", "queues/%2F/q", {}).status == 201
    assert not isinstance(broker.call("PAUSE", "q", "out"), Refused)
    assert manage(broker, "GET", "queues/%2F/q").json()["state"] == "stopped"


@pytest.mark.long
@pytest.mark.elections
def test_each_member_of_a_cluster_answers_for_itself(start_cluster):
    cluster = start_cluster(amqp=True, ports=["amqp-http"])
    cluster.wait_for_voters()
    first, second, third = cluster.nodes
    name = f"rabbit@larder-{cluster.member_id(first)}"
    assert check(second, f"port-listener/{second.amqp_port}")[0] == 200
    wait_until(lambda: check(second, "node-is-quorum-critical") == (200, OK), "no node is critical")
    cluster.make_leader(first)
    fill_memory(first)
    wait_until(lambda: check(second, "alarms")[1].get("alarms") == [{"node": name, "resource": "memory"}], "an alarm")
    wait_until(lambda: check(second, "local-alarms") == (200, OK), "the other node has none")

    def alarmed():
        reply = manage(second, "GET", "nodes")
        return reply.status == 200 and [one["name"] for one in reply.json() if one["mem_alarm"]]

    wait_until(lambda: alarmed() == [name], "the list of nodes has the alarm", ignore=OSError)
    first.kill()
    wait_until(lambda: check(second, "node-is-quorum-critical")[1].get("shards") == [0], "the node is critical")
    third.kill()
    for path in ("is-in-service", "virtual-hosts", "local-alarms", "alarms"):
        wait_until(lambda path=path: check(second, path)[1].get("status") == "failed", f"{path} fails")
    assert check(second, "protocol-listener/amqp")[0] == 200


def test_a_node_shows_its_resources(broker):
    [node] = manage(broker, "GET", "nodes").json()
    assert 0 < node["mem_used"] < node["mem_limit"] and 0 < node["disk_free"]
    assert 0 < node["sockets_used"] < node["sockets_total"]
    assert node["os_pid"] == str(broker.pid)
