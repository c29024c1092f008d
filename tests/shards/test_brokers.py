"""AMQP, its management API, gearman, job queues and bucket notifications in detached and spread databases."""

import contextlib
import json

import pika
import pytest
from pika.exceptions import AMQPConnectionError

from tests.harness import Cluster, Http, Refused, gearman, run_threads, wait_until
from tests.harness.broker import basic, open_channel
from tests.harness.buckets import notification
from tests.harness.catalog import accepts, change
from tests.harness.shards import (
    TRANSIENT,
    detach,
    groups,
    key_in,
    node_of,
    request,
    shards_of,
    spread,
    wait_for_shards,
    wait_until_settled,
)

# The database of the virtual host `shop`, which is detached, one that is spread, and one that stays in shard 0.
SHOP, SPREAD, MAIN = 3, 5, 7


def api(node, method, path, body=None, login="guest:guest"):
    with contextlib.closing(Http(node.ports["amqp-http"])) as http:
        return http.request(method, f"/api/{path}", body, authorization=basic(login))


def leader_of(cluster, db):
    wait_until_settled(cluster)
    return node_of(cluster, shards_of(cluster.leader(), db)[0]["leader"])


def select(node, db):
    client = node.connect()
    assert client.call("SELECT", db) == b"OK"
    return client


def take(channel, queue):
    return wait_until(lambda: (got := channel.basic_get(queue, auto_ack=True))[0] and got, f"a message in {queue}")


def wait_until_closed(channel):
    with pytest.raises(AMQPConnectionError):
        wait_until(lambda: channel.connection.process_data_events(0.05), "the connection is closed")


@pytest.fixture(scope="module")
def shared():
    with Cluster(amqp=True, gearman=True, ports=["amqp-http"]) as cluster:
        assert api(cluster.nodes[0], "PUT", "vhosts/shop", {"database": SHOP}).status == 201
        detach(cluster, SHOP)
        spread(cluster, SPREAD, 2)
        yield cluster


def test_every_node_serves_a_detached_virtual_host_with_the_clients_tuning(sharded):
    body = bytes(20_000)
    for vhost in ["shop", str(SHOP), str(MAIN)]:
        for node in sharded.nodes:
            parameters = pika.ConnectionParameters(node.host, node.amqp_port, vhost, frame_max=8192)
            with pika.BlockingConnection(parameters) as connection:
                channel = connection.channel()
                channel.confirm_delivery()
                queue = channel.queue_declare("", exclusive=True).method.queue
                channel.basic_publish("", queue, body, mandatory=True)
                assert take(channel, queue)[2] == body
        assert api(node, "GET", f"queues/{vhost}/{queue}").status == 404
    for node in sharded.nodes:
        with pytest.raises(AMQPConnectionError, match="vhost nowhere not found"), open_channel(node, "nowhere"):
            pass


def test_a_forwarded_client_keeps_its_permissions(sharded):
    change(sharded.leader(), "ACL", "SETUSER", "ann", "on", ">secret", "~amq.vhost:shop:ann*", "+@all", "-@admin")
    for node in sharded.nodes:
        wait_until(lambda node=node: accepts(node, "ann", "secret"), "the node has the user")
    for node in sharded.nodes:
        with open_channel(node, "shop", "ann:secret") as channel:
            channel.queue_declare("ann-1")
            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
                channel.queue_declare("bob-1")
        with pytest.raises(AMQPConnectionError, match="ACCESS_REFUSED"), open_channel(node, "shop", "ann:wrong"):
            pass
        assert api(node, "PUT", "queues/shop/bob-1", {}, "ann:secret").status == 403
        assert [queue["name"] for queue in api(node, "GET", "queues", login="ann:secret").json()] == ["ann-1"]


@pytest.mark.long
def test_a_connection_keeps_its_messages_and_queues_when_its_database_is_detached(sharded):
    db, node = 4, sharded.follower()
    with open_channel(node, str(db)) as moved:
        moved.queue_declare("leased", durable=True)
        moved.queue_declare("own", exclusive=True)
        moved.queue_declare("transient")
        for queue, body in [("leased", b"settled"), ("leased", b"unacknowledged"), ("own", b"kept")]:
            moved.basic_publish("", queue, body)
        settled, _ = (moved.basic_get("leased")[0] for _ in range(2))
        detach(sharded, db)
        assert moved.basic_get("leased")[2] is None and take(moved, "own")[2] == b"kept"
        moved.basic_ack(settled.delivery_tag)
    with open_channel(node, str(db)) as channel:
        delivery, _, body = take(channel, "leased")
        assert (delivery.redelivered, body, delivery.message_count) == (True, b"unacknowledged", 0)
    assert sorted(queue["name"] for queue in api(node, "GET", f"queues/{db}").json()) == ["leased", "transient"]


@pytest.mark.long
def test_messages_expire_in_a_new_shard_without_a_client(sharded):
    db, node = 13, sharded.follower()
    with open_channel(node, str(db)) as channel:
        channel.queue_declare("dead", durable=True)
        arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
        channel.queue_declare("late", durable=True, arguments=arguments)
        channel.basic_publish("", "late", b"expired", pika.BasicProperties(expiration="2500"))
    detach(sharded, db)
    with select(node, db) as client:
        wait_until(lambda: client.call("QLEN", "dead") == 1, "the message has expired")
    with open_channel(node, str(db)) as channel:
        assert [death["count"] for death in take(channel, "dead")[1].headers["x-death"]] == [1]


def test_the_management_api_covers_all_shards(sharded):
    node = sharded.follower()
    for vhost in ["shop", MAIN]:
        assert api(node, "PUT", f"queues/{vhost}/listed", {"durable": True}).status in (201, 204)
        assert api(node, "DELETE", f"queues/{vhost}/listed/contents").status == 204
        assert (
            api(node, "POST", f"bindings/{vhost}/e/amq.direct/q/listed", {"routing_key": "k"}).headers["Location"]
            == "k"
        )
        message = {"properties": {}, "routing_key": "k", "payload": "hello", "payload_encoding": "string"}
        assert api(node, "POST", f"exchanges/{vhost}/amq.direct/publish", message).json() == {"routed": True}
    page = api(node, "GET", "queues?name=listed&sort=vhost&page=1").json()
    assert [(queue["vhost"], queue["messages"]) for queue in page["items"]] == [(str(MAIN), 1), ("shop", 1)]
    assert api(node, "GET", "overview").json()["object_totals"]["queues"] == page["total_count"]
    assert {"/", "shop", str(MAIN)} <= {vhost["name"] for vhost in api(node, "GET", "vhosts").json()}
    exported = api(node, "GET", "definitions").json()
    assert sorted(queue["vhost"] for queue in exported["queues"] if queue["name"] == "listed") == [str(MAIN), "shop"]
    with contextlib.closing(Http(leader_of(sharded, SHOP).admin_port)) as admin:
        assert (
            f'queue_jobs{{queue="{SHOP}:amq.vhost:shop:listed"}} 1.0\n'
            in admin.request("GET", "/metrics").body.decode()
        )
    wanted = {"count": 5, "ackmode": "ack_requeue_false", "encoding": "auto"}
    assert [got["payload"] for got in api(node, "POST", "queues/shop/listed/get", wanted).json()] == ["hello"]
    with open_channel(node, "shop") as channel:
        [name] = [one["name"] for one in api(node, "GET", "connections").json() if one["vhost"] == "shop"]
        assert api(node, "DELETE", f"connections/{name}").status == 204
        wait_until_closed(channel)


def test_a_virtual_host_has_one_name_in_all_shards(sharded):
    node = sharded.follower()
    api(node, "DELETE", "vhosts/twice")
    assert "cannot be moved" in api(node, "PUT", "vhosts/shop", {"database": 0}).json()["reason"]
    puts = [lambda db=db: api(node, "PUT", "vhosts/twice", {"database": db}).status for db in (MAIN, SHOP)]
    assert sorted(run_threads(*puts)) == [201, 400]
    assert api(node, "DELETE", "vhosts/twice").status == 204
    assert api(node, "GET", "vhosts/twice").status == 404


def test_definitions_are_imported_into_their_shards(sharded):
    node, hosts = sharded.follower(), {"near": MAIN, "far": SHOP, "never": SPREAD}
    definitions = {
        "vhosts": [{"name": name, "database": db} for name, db in hosts.items()],
        "queues": [{"name": "imported", "vhost": name, "durable": True} for name in hosts],
        "users": [{"name": "bob", "password": "secret"}],
        "permissions": [{"user": "bob", "vhost": "far", "configure": ".*", "write": ".*", "read": ".*"}],
    }
    report = api(node, "POST", "definitions", definitions).json()
    assert report["imported"] == {"vhosts": 2, "queues": 2, "users": 1, "permissions": 1}
    assert ["is spread" in skipped["reason"] for skipped in report["skipped"]] == [True, True]
    wait_until(lambda: all(accepts(one, "bob", "secret") for one in sharded.nodes), "all nodes have the user")
    with open_channel(node, "far", "bob:secret") as channel:
        channel.queue_declare("imported", passive=True)


def test_users_permissions_and_channels_reach_a_detached_virtual_host(sharded):
    node, everything = sharded.follower(), {"configure": ".*", "write": ".*", "read": ".*"}
    api(node, "DELETE", "users/eve")
    assert api(node, "PUT", "vhosts/brief", {"database": SHOP}).status in (201, 204)
    assert api(node, "PUT", "users/eve", {"password": "secret", "tags": ""}).status == 201
    assert [api(node, "PUT", f"permissions/{name}/eve", everything).status for name in ("brief", SPREAD)] == [201, 400]
    permission = {"user": "eve", "vhost": "brief", **everything}
    assert api(node, "GET", "permissions/brief/eve").json() == permission
    for path in ("permissions", "users/eve/permissions", "vhosts/brief/permissions"):
        wait_until(lambda path=path: permission in api(node, "GET", path).json(), f"{path} lists it")
    with open_channel(node, "brief", "eve:secret"):
        (channel,) = (one for one in api(node, "GET", "channels").json() if one["user"] == "eve")
        assert api(node, "GET", f"connections/{channel['connection_details']['name']}/channels").json() == [channel]
    assert api(node, "GET", "health/checks/virtual-hosts").status == 200
    assert api(node, "DELETE", "vhosts/brief").status == 204
    assert "eve" in [one["name"] for one in api(node, "GET", "users/without-permissions").json()]


def test_amqp_and_spread_databases_exclude_each_other(sharded):
    for node in sharded.nodes:
        with pytest.raises(AMQPConnectionError, match=f"database {SPREAD} is spread"), open_channel(node, str(SPREAD)):
            pass
    for path, body in [(f"queues/{SPREAD}/q", {}), ("vhosts/new", {"database": SPREAD})]:
        assert f"database {SPREAD} is spread" in api(node, "PUT", path, body).json()["reason"]
    assert "cannot use a spread database" in str(node.call("CLUSTER", "SPREAD", SHOP, "FORCE"))
    with open_channel(node, "8") as channel:
        assert "'8' has connections" in str(node.call("CLUSTER", "SPREAD", 8, "FORCE"))
        channel.queue_declare("kept", durable=True)
        assert "'8' has declarations" in str(node.call("CLUSTER", "SPREAD", 8, "FORCE"))
        channel.queue_delete("kept")


def notify(node, db):
    document = json.dumps({"QueueConfigurations": [notification("events", "s3:ObjectCreated:*", db=db)]})
    return node.call("BLOB", "SETCONFIG", "photos", "NOTIFICATION", document)


def test_a_notification_keeps_its_database_in_shard_0(sharded):
    node = sharded.follower()
    assert not isinstance(node.call("BLOB", "CREATE", "photos"), Refused)
    for db in (SHOP, SPREAD):
        assert f"database {db} is detached or spread" in str(notify(node, db))
    assert notify(node, 11) == b"OK"
    for verb in ("DETACH", "SPREAD"):
        assert "notifications of bucket 'photos'" in str(node.call("CLUSTER", verb, 11, "FORCE"))
    for db in (9, 10):
        replies = run_threads(lambda db=db: node.call("CLUSTER", "DETACH", db, "FORCE"), lambda db=db: notify(node, db))
        assert replies != [b"OK", b"OK"]
        wait_until_settled(sharded)
        assert bool(shards_of(node, db)[0]["shard"]) == (replies[0] == b"OK"), replies


@pytest.mark.parametrize("db", [SHOP, SPREAD])
def test_job_queues_work_in_every_shard(sharded, db):
    client = select(sharded.follower(), db)
    tags = ["{" + key_in(shard) + "}" for shard in shards_of(sharded.leader(), db)]
    for tag in tags:
        client.call("DEL", f"{tag}work", f"{tag}dead", f"{tag}later", f"{tag}cron")
        assert client.call("QSET", f"{tag}work", "ATTEMPTS", 1, "DEADTO", f"{tag}dead") == b"OK"
        assert isinstance(client.call("QREPEAT", f"{tag}cron", "tick", "cron", "CRON", "* * * * * *"), int)
        client.call("ADDJOB", f"{tag}later", "later", 0, "DELAY", 1)
        job = client.call("ADDJOB", f"{tag}work", "dead", 0)
        assert client.call("GETJOB", "FROM", f"{tag}work")[0][1] == job
        assert client.call("NACK", job) == 1
    queues, jobs = [(tag + name, name.encode()) for tag in tags for name in ("dead", "later", "cron")], []
    for queue, body in queues:
        [[_, job, found]] = client.call("GETJOB", "TIMEOUT", 30000, "FROM", queue)
        assert found == body
        jobs.append(job)
    cursor, listed = 0, set()
    while cursor != b"0":
        cursor, names = client.call("QSCAN", cursor)
        listed.update(name.decode() for name in names)
    assert {queue for queue, _ in queues} <= listed
    assert client.call("ACKJOB", *jobs) == len(jobs)
    assert [client.call("QREPEAT", f"{tag}cron", "tick", "OFF") for tag in tags] == [1] * len(tags)
    if db == SPREAD:
        assert "CROSSSLOT" in str(client.call("QSET", f"{tags[0]}work", "DEADTO", f"{tags[1]}dead"))
        assert client.call("GETJOB", "NOHANG", "FROM", f"{tags[0]}none", f"{tags[1]}none") is None


@pytest.mark.long
def test_gearman_follows_database_0_until_it_is_spread(sharded):
    with contextlib.closing(gearman.Gearman(sharded.follower().gearman_port)) as early:
        handle = early.submit(gearman.SUBMIT_JOB_BG, "resize", "", "early")
        assert "gearman clients" in str(sharded.leader().call("CLUSTER", "SPREAD", 0, "FORCE"))
        client, halves = (
            sharded.leader().connect(),
            [{"first-slot": 0, "last-slot": 8191}, {"first-slot": 8192, "last-slot": 16383}],
        )
        queue, target = (key_in(half, "older") for half in halves)
        older = client.call("ADDJOB", queue, "body", 0, "ATTEMPTS", 1, "DEADTO", target)
        detach(sharded, 0)
        assert early.file.read(1) == b""
    with contextlib.ExitStack() as stack:
        worker, *clients = (
            stack.enter_context(contextlib.closing(gearman.Gearman(node.gearman_port))) for node in sharded.nodes
        )
        worker.send(gearman.CAN_DO, "resize")
        assert worker.request(gearman.GRAB_JOB) == (gearman.JOB_ASSIGN, handle, b"resize", b"early")
        worker.send(gearman.WORK_COMPLETE, handle, "")
        for waiting in clients:
            worker.send(gearman.PRE_SLEEP)
            handle = waiting.submit(gearman.SUBMIT_JOB, "resize", "", "picture")
            assert worker.read() == (gearman.NOOP,)
            assert worker.request(gearman.GRAB_JOB)[1] == handle
            worker.send(gearman.WORK_COMPLETE, handle, "small")
            assert waiting.read() == (gearman.WORK_COMPLETE, handle, b"small")
        assert "gearman clients" in str(sharded.leader().call("CLUSTER", "SPREAD", 0, "FORCE"))
    spread(sharded, 0, 2)
    for node in sharded.nodes:
        with contextlib.closing(gearman.Gearman(node.gearman_port)) as late:
            kind, _, reason = late.request(gearman.SUBMIT_JOB_BG, "resize", "", "late")
            assert (kind, b"database 0 is spread" in reason) == (gearman.ERROR, True)
    # Its dead-letter queue is in another shard now.
    client = sharded.follower().connect()
    assert client.call("GETJOB", "FROM", queue)[0][1] == older
    assert client.call("NACK", older) == 1
    wait_until(
        lambda: "it is in another shard" in str(client.call("SHOW", older)), "the job stays dead, with the reason"
    )


@pytest.mark.long
@pytest.mark.crash
def test_a_new_leader_of_the_shard_keeps_a_message_until_its_connection_closes(sharded):
    sharded.allow_elections()
    leader = leader_of(sharded, SHOP)
    node = next(node for node in sharded.nodes if node is not leader)
    with open_channel(node, "shop") as channel:
        channel.queue_declare("failover", durable=True)
        channel.basic_publish("", "failover", b"confirmed")
        assert channel.basic_get("failover")[2] == b"confirmed"
        leader.kill()
        assert channel.basic_get("failover")[2] is None

    def take_again():
        with open_channel(node, "shop") as channel:
            return channel.basic_get("failover")[2]

    assert wait_until(take_again, "the message is requeued", ignore=(*TRANSIENT, AMQPConnectionError)) == b"confirmed"
    leader.start()


@pytest.mark.long
def test_a_split_is_canceled_if_amqp_has_begun_to_use_the_database(sharded):
    """The split cannot end while a node is down, because the new shard needs three replicas."""
    sharded.allow_elections()
    db, leader, down = 12, sharded.leader(), sharded.follower()
    down.kill()
    request(sharded, "SPREAD", db, "SHARDS", 2, "FORCE")
    with pytest.raises(AMQPConnectionError, match=f"database {db} is spread"), open_channel(leader, str(db)):
        pass
    assert api(leader, "PUT", f"queues/{db}/late", {"durable": True}).status == 201
    down.start()
    wait_until(
        lambda: f"'{db}' has declarations" in str(groups(sharded.leader())), "the split is canceled", ignore=TRANSIENT
    )
    assert api(leader, "DELETE", f"queues/{db}/late").status == 204
    wait_for_shards(sharded, db, 2)


@pytest.mark.slow
@pytest.mark.elections
def test_a_node_without_a_replica_forwards_and_other_shards_outlive_one(start_cluster):
    cluster = start_cluster(size=6, amqp=True, gearman=True, ports=["amqp-http"])
    assert api(cluster.leader(), "PUT", "vhosts/shop", {"database": SHOP}).status == 201
    detach(cluster, SHOP)
    for node in cluster.nodes:
        for vhost in ("shop", "/"):
            with open_channel(node, vhost) as channel:
                channel.queue_declare("orders", durable=True)
                channel.basic_publish("", "orders", b"order", mandatory=True)
        with contextlib.closing(gearman.Gearman(node.gearman_port)) as client:
            client.submit(gearman.SUBMIT_JOB_BG, "resize", "", "picture")
    main, shop = ({node_of(cluster, one["member"]) for one in shards_of(node, db)[0]["replicas"]} for db in (0, SHOP))
    for stopped, vhost in [(main - shop, "shop"), (shop - main, "/")]:
        assert len(stopped) >= 2, "the replicas are balanced"
        for node in stopped:
            node.kill()

        def count(node, vhost=vhost):
            with open_channel(node, vhost) as channel:
                return channel.queue_declare("orders", passive=True).method.message_count

        for node in cluster.running():
            assert wait_until(lambda node=node: count(node), "the other shard serves", ignore=AMQPConnectionError) == 6
        if vhost == "/":
            node = cluster.running()[0]
            wait_until(
                lambda node=node: f"(database {SHOP}) has no leader" in api(node, "GET", "queues").body.decode(), "503"
            )
            assert api(node, "GET", "queues/%2f").status == 200
            with pytest.raises(AMQPConnectionError, match="has no leader"), open_channel(node, "shop"):
                pass
        cluster.heal()
        wait_until_settled(cluster)


@pytest.mark.long
@pytest.mark.elections
def test_a_node_without_a_quorum_closes_the_connections_to_frozen_leaders(start_cluster):
    cluster = start_cluster("--partitions 4", amqp=True)
    detach(cluster, SHOP)
    leaders = {leader_of(cluster, SHOP), cluster.leader()}
    node = next(node for node in cluster.nodes if node not in leaders)
    parameters = [pika.ConnectionParameters(node.host, node.amqp_port, str(db), heartbeat=0) for db in (SHOP, MAIN)]
    channels = [pika.BlockingConnection(one).channel() for one in parameters]
    for other in set(cluster.nodes) - {node}:
        other.pause()
    for channel in channels:
        wait_until_closed(channel)
