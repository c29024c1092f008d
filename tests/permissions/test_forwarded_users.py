"""A connection that a follower forwards never gains permissions because the nodes have different users."""

import socket

import pika
import pytest

from tests.harness import Http
from tests.harness.features import start_pending_cluster

pytestmark = pytest.mark.long

READ_ONLY = ["on", ">pw", "~*", "+@read"]


@pytest.fixture
def nodes(start_cluster):
    """The leader and the follower of a cluster that has the key `k`. Users can differ only until the upgrade."""
    cluster = start_pending_cluster(start_cluster, 2, s3=True, amqp=True, gearman=True)
    assert cluster.leader().call("SET", "k", "v") == b"OK"
    return cluster.leader(), cluster.follower()


def declare_queue(node, user, password):
    parameters = pika.ConnectionParameters(node.host, node.amqp_port, credentials=pika.PlainCredentials(user, password))
    with pika.BlockingConnection(parameters) as connection:
        connection.channel().queue_declare("jobs")


def gearman_status(node):
    with socket.create_connection((node.host, node.gearman_port)) as connection:
        connection.sendall(b"status\n")
        return connection.recv(100)


@pytest.mark.parametrize("on_leader", [None, ["off", ">pw", "~*", "+@all"]], ids=["missing", "disabled"])
def test_user_that_the_leader_lacks_is_logged_out(nodes, on_leader):
    leader, follower = nodes
    follower.call("ACL", "SETUSER", "ann", *READ_ONLY)
    if on_leader:
        leader.call("ACL", "SETUSER", "ann", *on_leader)
    with follower.connect("ann", "pw") as ann:
        assert "NOAUTH" in str(ann.call("GET", "k"))
        ann.call("RESET")
        assert "NOAUTH" in str(ann.call("DEL", "k"))
    assert follower.http().request("DELETE", "/v1/kv/k", authorization="Bearer ann:pw").status == 401
    with pytest.raises(pika.exceptions.AMQPConnectionError, match="403"):
        declare_queue(follower, "ann", "pw")
    assert leader.call("KEYS", "*") == [b"k"]


def test_leader_applies_its_own_rules_for_the_user(nodes):
    leader, follower = nodes
    follower.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all")
    leader.call("ACL", "SETUSER", "ann", *READ_ONLY)
    with follower.connect("ann", "pw") as ann:
        assert "NOPERM" in str(ann.call("DEL", "k"))
        assert ann.call("GET", "k") == b"v"


@pytest.mark.parametrize("protected", ["leader", "follower"])
def test_password_on_either_node_keeps_anonymous_clients_out(nodes, protected):
    leader, follower = nodes
    assert (leader if protected == "leader" else follower).call("CONFIG", "SET", "requirepass", "pw") == b"OK"
    assert "NOAUTH" in str(follower.call("GET", "k"))
    assert follower.http().request("GET", "/v1/kv/k").status == 401
    assert follower.http().request("GET", "/v1/kv/k", authorization="Bearer wrong").status == 401
    assert Http(follower.s3_port).request("PUT", "/files").status == 403
    assert b"NOAUTH" in gearman_status(follower)
    with pytest.raises(pika.exceptions.AMQPConnectionError, match="403"):
        declare_queue(follower, "guest", "guest")


def test_nodes_with_the_same_users_serve_every_protocol(nodes):
    leader, follower = nodes
    assert follower.call("GET", "k") == b"v"
    assert Http(follower.s3_port).request("PUT", "/files").status == 200
    assert gearman_status(follower) == b".\n"
    declare_queue(follower, "anybody", "anything")
    for node in (leader, follower):
        node.call("ACL", "SETUSER", "ann", "on", ">secret", "~*", "&*", "+@all")
        node.call("CONFIG", "SET", "requirepass", "pw")
        node.password = "pw"
    assert follower.call("GET", "k") == b"v"
    assert follower.http().request("GET", "/v1/kv/k").body == b"v"
    declare_queue(follower, "guest", "pw")
    declare_queue(follower, "ann", "secret")
