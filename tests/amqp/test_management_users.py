"""Users, permissions and channels in the management API. The expected statuses are those of RabbitMQ 3.10.8."""

import base64
import hashlib
import urllib.parse

import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from tests.amqp.support import consume, manage, receive_until
from tests.harness import run_threads, wait_until
from tests.harness.broker import Broker, open_channel
from tests.harness.catalog import accepts

ANN = {"password": "pw", "tags": ""}
POLICY = {"pattern": "^none$", "definition": {"max-length": 9}}


def grant(server, regex=".*", vhost="%2F", user="ann", **other):
    body = {"configure": regex, "write": regex, "read": regex} | other
    return manage(server, "PUT", f"permissions/{vhost}/{user}", body)


def may_declare(server, queue, vhost="/"):
    try:
        with open_channel(server, vhost, "ann:pw") as channel:
            channel.queue_declare(queue)
    except (ChannelClosedByBroker, AMQPConnectionError):
        return False
    return True


def test_the_creator_of_a_virtual_host_gets_all_permissions_there(broker):
    manage(broker, "PUT", "users/ann", ANN | {"tags": "administrator"})
    rules = broker.call("ACL", "GETUSER", "default")
    manage(broker, "PUT", "vhosts/other")
    assert [manage(broker, "PUT", f"vhosts/{name}", login="ann:pw").status for name in ("own", "other")] == [201, 204]
    assert [may_declare(broker, "q", vhost) for vhost in ("own", "other", "/")] == [True, False, False]
    assert manage(broker, "GET", "permissions/own/ann").json()["configure"] == ".*"
    assert broker.call("ACL", "GETUSER", "default") == rules


def test_a_user_gets_and_loses_permissions(start_server, tmp_path):
    broker = start_server("--aclfile", tmp_path / "users.acl", kind=Broker, ports=["amqp-http"])
    assert [manage(broker, "PUT", "users/ann", ANN).status for _ in range(2)] == [201, 204]
    assert (may_declare(broker, "own"), manage(broker, "GET", "queues", login="ann:pw").json()) == (False, [])
    assert [grant(broker, regex).status for regex in (".*", "^own.*")] == [201, 204]
    broker.restart()
    assert [may_declare(broker, queue) for queue in ("own", "other")] == [True, False]
    permission = {"user": "ann", "vhost": "/"} | dict.fromkeys(("configure", "write", "read"), "^own.*")
    assert manage(broker, "GET", "permissions/%2F/ann").json() == permission
    assert manage(broker, "GET", "users/ann/permissions").json() == [permission]
    assert [manage(broker, "DELETE", "permissions/%2F/ann").status for _ in range(2)] == [204, 404]
    assert not may_declare(broker, "own")
    assert [one["name"] for one in manage(broker, "GET", "users/without-permissions").json()] == ["ann"]
    assert [manage(broker, method, "users/ann").status for method in ("DELETE", "DELETE", "GET")] == [204, 404, 404]
    broker.restart()
    assert broker.call("ACL", "USERS") == [b"default"]


def test_a_new_password_keeps_the_permissions(broker):
    manage(broker, "PUT", "users/ann", {"password": "old", "tags": []})
    grant(broker)
    hashed = base64.b64encode(b"salt" + hashlib.sha256(b"saltpw").digest()).decode()
    assert manage(broker, "PUT", "users/ann", {"password_hash": hashed, "tags": "management"}).status == 204
    assert (accepts(broker, "ann", "old"), may_declare(broker, "q")) == (False, True)
    assert manage(broker, "GET", "users/ann").json()["password_hash"] == hashed


def test_a_user_that_is_read_and_written_back_keeps_its_password(broker):
    manage(broker, "PUT", "users/ann", ANN)
    assert manage(broker, "PUT", "users/ann", manage(broker, "GET", "users/ann").json()).status == 204
    assert accepts(broker, "ann", "pw")


def test_listings_and_responses_show_what_a_user_really_has(broker):
    manage(broker, "PUT", "users/ann", ANN)
    grant(broker, vhost="3")
    assert [one["vhost"] for one in manage(broker, "GET", "users/ann/permissions").json()] == ["3"]
    assert grant(broker, "").status == 201 and manage(broker, "GET", "permissions/%2F/ann").json()["read"] == ""
    assert broker.call("ACL", "SETUSER", "bob", "on", ">pw", "resetdbs", "(~* +qpurge)") == b"OK"
    assert grant(broker, user="bob").status == 400


def test_invalid_requests_change_nothing(broker):
    manage(broker, "PUT", "users/ann", ANN)
    assert broker.call("ACL", "SETUSER", "cache", "on", ">own", "~*", "+get") == b"OK"
    before = broker.call("ACL", "LIST")
    for body in (
        "null",
        {"password": "x"},
        {"password": 1, "tags": ""},
        {"password": "x", "password_hash": "", "tags": ""},
        {"password_hash": "!!", "tags": ""},
        {"password_hash": "A" * 48, "hashing_algorithm": "rabbit_password_hashing_md5", "tags": ""},
    ):
        assert manage(broker, "PUT", "users/ann", body).status == 400, body
    for name in ("cache", "default", "guest", "a%20b"):
        assert (manage(broker, "PUT", f"users/{name}", ANN).status, grant(broker, user=name).status) == (400, 400)
    assert [manage(broker, "DELETE", f"users/{name}").status for name in ("cache", "default", "guest")] == [400] * 3
    assert manage(broker, "POST", "users/bulk-delete", {"users": ["ann", "cache"]}).status == 400
    for reply in (
        grant(broker, "("),
        grant(broker, read=None),
        grant(broker, vhost="none"),
        grant(broker, user="none"),
    ):
        assert reply.status == 400, reply
    assert broker.call("ACL", "LIST") == before


def test_a_user_gets_nothing_beyond_queues(broker):
    assert manage(broker, "PUT", "users/ann", ANN | {"tags": "administrator"}).status == 201
    assert grant(broker).status == 201
    with broker.connect("ann", "pw") as client:
        assert all("NOPERM" in str(client.call(*words)) for words in (("GET", "a"), ("ACL", "SETUSER", "ann", "+@all")))
    assert grant(broker, "^q[0-9]+$").status == 204
    assert [may_declare(broker, queue) for queue in ("q1", "q12", "qx")] == [True, True, False]


@pytest.mark.parametrize("vhost", ["%2F", "shop"])
def test_the_tag_policymaker_applies_in_any_order(broker, vhost):
    def may_set_policy():
        return manage(broker, "PUT", f"policies/{vhost}/p", POLICY, "ann:pw").status < 300

    manage(broker, "PUT", "vhosts/shop")
    manage(broker, "PUT", "users/ann", ANN | {"tags": "policymaker"})
    assert (grant(broker, vhost=vhost).status, may_set_policy()) == (201, True)
    assert (manage(broker, "PUT", "users/ann", ANN).status, may_set_policy()) == (204, False)
    assert (manage(broker, "PUT", "users/ann", ANN | {"tags": ["policymaker"]}).status, may_set_policy()) == (204, True)
    assert (grant(broker, "^q", vhost).status, may_set_policy()) == (204, True)
    assert (manage(broker, "DELETE", f"permissions/{vhost}/ann").status, may_set_policy()) == (204, False)


def test_permissions_end_with_their_virtual_host(broker):
    manage(broker, "PUT", "users/ann", ANN)
    for vhost in ("shop", "mail"):
        manage(broker, "PUT", f"vhosts/{vhost}")
        grant(broker, vhost=vhost)
    assert [manage(broker, method, "vhosts/shop").status for method in ("DELETE", "PUT")] == [204, 201]
    assert [may_declare(broker, "q", vhost) for vhost in ("shop", "mail")] == [False, True]


@pytest.mark.long
def test_concurrent_changes_through_a_follower_reach_all_members(start_cluster):
    cluster = start_cluster(size=2, amqp=True, ports=["amqp-http"])
    node, vhosts = cluster.follower(), [str(number) for number in range(1, 9)]
    assert manage(node, "PUT", "users/ann", ANN).status == 201

    def put(vhost):
        assert grant(node, vhost=vhost).status < 300

    run_threads(*(lambda vhost=vhost: put(vhost) for vhost in vhosts))
    for member in cluster.nodes:
        wait_until(lambda member=member: str(member.call("ACL", "LIST")).count("+qpurge") == 8, "it has all eight")
    wait_until(lambda: may_declare(node, "q", "8"), "the user can work")


def test_channels_are_listed(broker):
    with broker.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("q")
        channel.basic_publish("", "q", b"x")
        channel.basic_qos(prefetch_count=3)
        channel.basic_qos(prefetch_count=5, global_qos=True)
        deliveries = consume(channel, "q")
        receive_until(channel, lambda: deliveries)
        other = channel.connection.channel()
        other.tx_select()
        other.basic_publish("", "q", b"y")
        other.queue_declare("q", passive=True)
        first, second = manage(broker, "GET", "channels").json()
        expected = {"number": 1, "confirm": True, "consumer_count": 1, "messages_unacknowledged": 1}
        assert first.items() >= (expected | {"prefetch_count": 3, "global_prefetch_count": 5}).items()
        assert second.items() >= {"transactional": True, "messages_uncommitted": 1, "global_prefetch_count": 0}.items()
        assert manage(broker, "GET", f"channels/{urllib.parse.quote(second['name'])}").json() == second
        other.close()
        assert manage(broker, "GET", "vhosts/%2F/channels").json() == [first]
        assert manage(broker, "GET", "vhosts/1/channels").json() == []
    wait_until(lambda: manage(broker, "GET", "channels").json() == [], "the channels are gone")
