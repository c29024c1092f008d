"""Named virtual hosts, and RabbitMQ's variables for the default user and virtual host."""

import contextlib
import functools
import time

import pytest
from pika import BasicProperties
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker, NackError

from tests.amqp.support import DLK, DLX, consume, count, drain, get, receive_until
from tests.harness import Http, amqp, run_larder, wait_until
from tests.harness.broker import Broker, basic, open_channel
from tests.harness.features import clear_features, upgrade

KEY = "amq.vhost:shop:q"
REPLY_TO = "amq.rabbitmq.reply-to"
DEFAULTS = {"RABBITMQ_DEFAULT_USER": "ann", "RABBITMQ_DEFAULT_PASS": "secret", "RABBITMQ_DEFAULT_VHOST": "shop"}


@pytest.fixture
def shop(broker, api):
    """A channel in the virtual host `shop`, which has the queue `q`."""
    assert api.request("PUT", "/api/vhosts/shop").status == 201
    with open_channel(broker, "shop") as channel:
        channel.queue_declare("q", durable=True)
        yield channel


def names(api, path="vhosts", **headers):
    return [one["name"] for one in api.request("GET", f"/api/{path}", **headers).json()]


def assert_refused(server, vhost, login="guest:guest", match=None):
    with pytest.raises(AMQPConnectionError, match=match), open_channel(server, vhost, login):
        pass


def test_hosts_with_similar_names_share_nothing(broker, api):
    hosts = {"/": "/", "a": "a", "/a": "%2Fa", "a:b": "a:b", "a%3Ab": "a%253Ab", "*": "*", "{é} ": "%7B%C3%A9%7D%20"}
    for host, path in list(hosts.items())[1:]:
        assert_refused(broker, host, match="530")
        assert api.request("PUT", f"/api/vhosts/{path}").status == 201
    for host in hosts:
        with open_channel(broker, host) as channel:
            for queue in ("q", "b:q"):
                channel.queue_declare(queue, durable=True)
                channel.queue_bind(queue, "amq.fanout")
            channel.basic_publish("amq.fanout", "", host.encode())
    broker.restart()
    for host in hosts:
        with open_channel(broker, host) as channel:
            assert drain(channel, "q") == drain(channel, "b:q") == [host.encode()]


def test_queue_commands_reach_a_queue_by_its_key(broker, shop):
    shop.basic_publish("", "q", b"from AMQP")
    assert (broker.length(KEY), broker.length("q")) == (1, 0)
    assert broker.call("GETJOB", "NOHANG", "FROM", KEY)[0][2] == b"from AMQP"
    broker.call("ADDJOB", KEY, "from RESP", 0)
    method, _, body = get(shop, "q")
    assert (method.routing_key, body) == ("q", b"from RESP")


def test_no_name_leads_into_another_host(broker, api, shop):
    shop.basic_publish("", "q", b"private")
    for attempt in ("queue_declare", "queue_purge", "basic_get"):
        with open_channel(broker) as channel, pytest.raises(ChannelClosedByBroker):
            getattr(channel, attempt)(KEY)
    assert api.request("PUT", f"/api/queues/%2F/{KEY}", {}).status == 403
    with open_channel(broker) as channel:
        channel.queue_delete(KEY)
        channel.basic_publish("", KEY, b"routing key", BasicProperties(headers={"CC": [KEY]}))
        channel.queue_declare("source", arguments={DLX: "", DLK: KEY, "x-max-length": 0})
        channel.basic_publish("", "source", b"dead letter")
        wait_until(lambda: count(channel, "source") == 0)
        replies = consume(shop, REPLY_TO, auto_ack=True)
        shop.basic_publish("", "q", b"request", BasicProperties(reply_to=REPLY_TO))
        assert get(shop, "q", auto_ack=True)[2] == b"private"
        address = get(shop, "q", auto_ack=True)[1].reply_to
        channel.basic_publish("", address, b"foreign")
    shop.basic_publish("", address, b"own")
    receive_until(shop, lambda: replies)
    assert ([reply.body for reply in replies], drain(shop, "q")) == ([b"own"], [])


def test_messages_move_inside_their_host(broker, shop):
    dead = {DLX: "", DLK: "q"}
    shop.queue_declare("limited", arguments=dead | {"x-delivery-limit": 0})
    shop.queue_declare("expiring", arguments=dead | {"x-message-ttl": 1})
    shop.queue_declare("full", arguments=dead | {"x-max-length": 0})
    shop.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    shop.queue_bind("q", "later")
    for queue in ("limited", "expiring", "full"):
        shop.basic_publish("", queue, queue.encode())
    shop.basic_publish("later", "", b"later", BasicProperties(headers={"x-delay": 1}))
    shop.basic_nack(get(shop, "limited")[0].delivery_tag)
    transaction = shop.connection.channel()
    transaction.tx_select()
    transaction.basic_publish("", "q", b"committed")
    transaction.tx_commit()
    received = consume(shop, "q", auto_ack=True)
    receive_until(shop, lambda: len(received) == 5)
    origins = {one.body: (one.headers or {}).get("x-first-death-queue") for one in received}
    assert origins == {
        b"limited": "limited",
        b"expiring": "expiring",
        b"full": "full",
        b"later": None,
        b"committed": None,
    }
    assert [key for key in broker.call("KEYS", "*") if not key.startswith(b"amq.vhost:shop:")] == []


def test_refused_and_held_dead_letters_stay_in_their_host(broker, shop):
    shop.queue_declare("full", arguments={DLX: "", DLK: "q", "x-max-length": 1, "x-overflow": "reject-publish-dlx"})
    shop.basic_publish("", "full", b"kept")
    with pytest.raises(NackError):
        shop.basic_publish("", "full", b"refused")
    holding = {DLX: "", DLK: "late", "x-overflow": "reject-publish", "x-dead-letter-strategy": "at-least-once"}
    shop.queue_declare("holding", arguments=holding)
    shop.basic_publish("", "holding", b"held")
    shop.basic_reject(get(shop, "holding")[0].delivery_tag, requeue=False)
    shop.queue_declare("late")
    assert (get(shop, "q")[2], get(shop, "late")[2]) == (b"refused", b"held")


def test_management_routes_use_the_host(broker, api, shop):
    message = {"routing_key": "q", "payload": "x", "payload_encoding": "string"}
    assert api.request("PUT", "/api/policies/shop/p", {"pattern": "^q$", "definition": {"max-length": 2}}).status == 201
    for _ in range(3):
        assert api.request("POST", "/api/exchanges/shop/amq.default/publish", message).json() == {"routed": True}
    (queue,) = api.request("GET", "/api/queues").json()
    assert (queue["vhost"], queue["name"], queue["messages"], queue["policy"]) == ("shop", "q", 2, "p")
    request = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
    assert len(api.request("POST", "/api/queues/shop/q/get", request).json()) == 1
    assert api.request("DELETE", "/api/queues/shop/q/contents").status == 204
    assert (broker.length(KEY), names(api, "queues/%2F"), names(api, "policies/%2F")) == (0, [], [])


def test_only_patterns_for_a_host_apply_to_it(broker, api, shop):
    users = {
        "celery": "~amq* ~*q ~?*",
        "tenant": "~amq.vhost:shop:*",
        "narrow": "~amq.vhost:sh*:q",
        "other": "~amq.vhost:other:*",
        "elsewhere": "~* db=1",
    }
    for user, rules in users.items():
        assert broker.call("ACL", "SETUSER", user, "on", ">pw", "+@queue", *rules.split()) == b"OK"
    shop.basic_publish("", "q", b"x")
    for user in ("celery", "other", "elsewhere"):
        assert_refused(broker, "shop", f"{user}:pw", "530")
        assert "shop" not in names(api, authorization=basic(f"{user}:pw"))
        assert b"no permissions" in broker.call("ACL", "DRYRUN", user, "QSTAT", KEY)
    assert broker.connect("celery", "pw").call("QSCAN", 0)[1] == []
    assert_refused(broker, "/", "tenant:pw", "530")
    assert names(api, authorization=basic("tenant:pw")) == ["shop"]
    with open_channel(broker, "shop", "narrow:pw") as channel:
        assert drain(channel, "q") == [b"x"]
        with pytest.raises(ChannelClosedByBroker, match="access to queue 'new' in vhost 'shop' refused"):
            channel.queue_declare("new")
    policy = {"pattern": "", "definition": {"max-length": 9}}
    for user, status in (("narrow", 403), ("tenant", 201)):
        assert api.request("PUT", "/api/policies/shop/p", policy, authorization=basic(f"{user}:pw")).status == status
    assert api.request("DELETE", "/api/vhosts/shop", authorization=basic("tenant:pw")).status == 403


def test_deleting_a_host_removes_everything_and_closes_its_connections(broker, api, shop):
    shop.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    shop.exchange_bind("amq.topic", "amq.direct", "key")
    shop.queue_bind("q", "later")
    shop.basic_publish("later", "", b"", BasicProperties(headers={"x-delay": 3_600_000}))
    shop.basic_publish("", "q", b"")
    assert api.request("PUT", "/api/policies/shop/p", {"pattern": "", "definition": {"max-length": 9}}).status == 201
    assert [api.request("DELETE", "/api/vhosts/shop").status for _ in range(2)] == [204, 404]
    with pytest.raises(AMQPConnectionError):
        receive_until(shop, lambda: False)
    assert broker.call("KEYS", "*") == broker.call("AMQP", "TOPOLOGY", "amqp:topology") == []
    assert broker.call("SET", KEY, "no longer reserved") == b"OK"
    assert_refused(broker, "shop")
    assert api.request("PUT", "/api/vhosts/shop").status == 201
    assert names(api, "queues/shop") == api.request("GET", "/api/bindings/shop").json() == []


def test_options_of_a_host(broker, api):
    options = {"description": "text", "tags": "a, b", "database": 3}
    assert [api.request("PUT", "/api/vhosts/shop", body).status for body in (options, {})] == [201, 204]
    refused = [("shop", {"database": 4}), ("new", {"database": 16}), ("new", {"tracing": True}), ("n" * 256, {})]
    for name, body in refused:
        assert api.request("PUT", f"/api/vhosts/{name}", body).status == 400
    assert (api.request("PUT", "/api/vhosts/%2F3").status, api.request("DELETE", "/api/vhosts/%2F").status) == (
        204,
        400,
    )
    broker.restart()
    api.close()
    shown = api.request("GET", "/api/vhosts/shop").json()
    assert (shown["description"], shown["tags"], shown["database"]) == ("text", ["a", "b"], 3)
    assert names(api) == ["/", "shop"]
    with open_channel(broker, "shop") as channel:
        channel.queue_declare("q")
        channel.basic_publish("", "q", b"")
    assert b"db3:keys=1" in broker.call("INFO", "keyspace")


def test_a_cache_leaves_a_host_alone(broker, api):
    host, queue = "h" * 255, "q" * 255
    assert api.request("PUT", f"/api/vhosts/{host}").status == 201
    with open_channel(broker, host) as channel:
        channel.queue_declare(queue)
        channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.basic_publish("later", "", b"", BasicProperties(headers={"x-delay": 3_600_000}))
        channel.basic_publish("", queue, b"")
        assert (broker.call("FLUSHDB"), broker.call("DEL", f"amq.vhost:{host}:{queue}")) == (b"OK", 0)
        assert (count(channel, queue), broker.call("DBSIZE")) == (1, 2)
        assert (broker.call("FLUSHALL"), count(channel, queue)) == (b"OK", 0)


@pytest.mark.long
@pytest.mark.crash
def test_a_thousand_hosts_survive_a_crash_and_a_backup(broker, api, start_server, tmp_path):
    for number in range(1000):
        assert api.request("PUT", f"/api/vhosts/v{number}").status == 201
        assert api.request("PUT", f"/api/queues/v{number}/q", {}).status == 201
    with open_channel(broker, "v999") as channel:
        channel.basic_publish("", "q", b"unacknowledged")
        get(channel, "q")
        assert run_larder("backup", tmp_path / "backups", "--port", broker.port).returncode == 0
        broker.restart(kill=True)
    restored = start_server(kind=Broker, ports=["amqp-http"])
    restored.stop()
    restored.dir.rename(tmp_path / "unused")
    assert run_larder("restore", tmp_path / "backups", "--data-dir", restored.dir).returncode == 0
    restored.start()
    for server in (broker, restored):
        with contextlib.closing(Http(server.ports["amqp-http"])) as http:
            assert (len(names(http)), len(names(http, "queues"))) == (1001, 1000)
        with open_channel(server, "v999") as channel:
            assert drain(channel, "q") == [b"unacknowledged"]


def manage(node, method, path):
    with contextlib.closing(Http(node.ports["amqp-http"])) as http:
        assert http.request(method, f"/api/{path}").status in (201, 204)


def use(node, vhost, action):
    """Returns the result of `action` for a channel, which must be true."""
    with open_channel(node, vhost) as channel:
        result = action(channel)
    assert result
    return result


@pytest.mark.long
def test_a_former_leader_learns_of_changes(start_cluster):
    cluster = start_cluster(amqp=True, ports=["amqp-http"])
    first, second = cluster.leader(), cluster.follower()
    manage(second, "PUT", "vhosts/old")
    cluster.make_leader(second)
    use(first, "old", lambda channel: channel.queue_declare("q", durable=True))
    manage(first, "DELETE", "vhosts/old")
    manage(first, "PUT", "vhosts/new")
    use(
        first,
        "new",
        lambda channel: channel.queue_declare("q", durable=True) and not channel.basic_publish("", "q", b"x"),
    )
    cluster.make_leader(first)
    assert use(second, "new", lambda channel: channel.basic_get("q")[2]) == b"x"
    assert_refused(first, "old")


def test_hosts_wait_for_the_upgrade(start_cluster):
    node = start_cluster(size=1, amqp=True, ports=["amqp-http"]).nodes[0]
    node.stop()
    clear_features(node)
    node.env["RABBITMQ_DEFAULT_VHOST"] = "shop"
    node.start()
    use(node, "/", lambda channel: channel.is_open)
    with contextlib.closing(Http(node.ports["amqp-http"])) as http:
        assert "larder cluster upgrade" in http.request("PUT", "/api/vhosts/new").json()["reason"]
    assert_refused(node, "shop")
    upgrade(node)
    manage(node, "PUT", "vhosts/new")
    is_open = functools.partial(use, node, "shop", lambda channel: channel.is_open)
    wait_until(is_open, "the node has created its default host", ignore=AMQPConnectionError)


def test_the_default_user_replaces_guest(start_server):
    broker = start_server(kind=Broker, ports=["amqp-http"], env=DEFAULTS)
    with open_channel(broker, "shop", "ann:secret") as channel:
        channel.queue_declare("q")
    with contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        assert http.request("PUT", "/api/vhosts/new", authorization=basic("ann:secret")).status == 201
        assert http.request("GET", "/api/vhosts").status == 401
        for login in ("guest:guest", "default:any", "unknown:any", "ann:wrong"):
            assert_refused(broker, "/", login, "403")
            assert http.request("GET", "/api/vhosts", authorization=basic(login)).status == 401
    assert broker.call("SET", "cache", "open") == b"OK"


def test_a_password_alone_is_that_of_guest(start_server):
    broker = start_server(kind=Broker, env={"RABBITMQ_DEFAULT_PASS": "secret"})
    assert_refused(broker, "/", match="403")
    with open_channel(broker, "/", "guest:secret") as channel:
        channel.queue_declare("q")


def test_the_variables_need_an_amqp_port(start_server):
    assert start_server(env=DEFAULTS).call("ACL", "USERS") == [b"default"]


@pytest.mark.parametrize(
    ("variables", "problem"),
    [
        ({"RABBITMQ_DEFAULT_USER": "default", "RABBITMQ_DEFAULT_PASS": "x"}, "use `requirepass`"),
        ({"RABBITMQ_DEFAULT_USER": "a b"}, "spaces"),
        ({"RABBITMQ_DEFAULT_PASS_FILE": "password"}, "not supported"),
    ],
)
def test_unsafe_variables_are_refused(variables, problem):
    with contextlib.closing(Broker()) as broker:
        result = run_larder(*broker.command()[1:], env=variables)
    assert result.returncode == 2 and problem in result.stderr, result


def test_a_request_without_credentials_does_not_inherit_a_login(start_server):
    broker = start_server(kind=Broker, ports=["amqp-http"], password="secret")
    with contextlib.closing(Http(broker.ports["amqp-http"])) as http:
        assert http.request("GET", "/api/vhosts", authorization=basic("guest:secret")).status == 200
        assert http.request("GET", "/api/vhosts").status == 401


def test_a_deletion_waits_for_the_connections_of_its_virtual_host(broker, api):
    assert api.request("PUT", "/api/vhosts/brief", {}).status == 201
    with contextlib.closing(amqp.Wire(broker.amqp_port, vhost="brief")) as wire:
        begun = time.monotonic()
        assert api.request("DELETE", "/api/vhosts/brief").status == 204
        assert 0.25 <= time.monotonic() - begun, "this client does not answer connection.close"
        assert b"vhost 'brief' was deleted" in wire.wait(amqp.CLOSE)
