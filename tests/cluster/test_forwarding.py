"""What the clients of a follower see, whether it forwards their connections or makes calls (the feature `failover`).

Commands about a node act on the node that the client connected to, also after the connection has used the leader.
"""

import concurrent.futures
import functools
import socket
from collections.abc import Iterator

import pika
import pytest
import redis

from tests.harness import Cluster, Connection, Http, Node, encode, wait_until
from tests.harness.features import clear_features, features, start_forwarding_cluster, upgrade, wait_until_upgraded
from tests.harness.resp import Closed
from tests.harness.waiting import WAIT_SECONDS

ZONE = "availability-zone"


@pytest.fixture(scope="module", params=["forwarding", "calls"])
def forwards(request) -> bool:
    return request.param == "forwarding"


@pytest.fixture(scope="module")
def cluster(forwards) -> Iterator[Cluster]:
    """The tests of this file share it. They must leave all nodes running and without a password."""
    with start_forwarding_cluster(Cluster) if forwards else Cluster() as cluster:
        assert (b"failover" in features(cluster.follower())[b"pending"]) == forwards
        yield cluster


@pytest.fixture
def start_either(start_cluster, forwards):
    return functools.partial(start_forwarding_cluster, start_cluster) if forwards else start_cluster


def forwarded(node: Node, *login: str) -> Connection:
    connection = node.connect(*login)
    assert connection.call("GET", "missing") is None
    return connection


def forwarded_http(node: Node) -> Http:
    client = node.http()
    assert client.request("GET", "/v1/kv/missing").status == 404
    return client


def own_port(node: Node) -> list[bytes]:
    """The node's reply to CONFIG GET port."""
    return [b"port", b"%d" % node.port]


def test_reports_describe_the_dialled_node(cluster):
    follower = cluster.follower()
    connection = follower.connect()
    commands = [("CLUSTER", "MYID"), ("CONFIG", "GET", "port"), ("CLIENT", "ID"), ("HELLO",), ("ACL", "USERS")]
    before = connection.pipeline(commands)
    assert connection.call("GET", "missing") is None
    assert connection.pipeline(commands) == before
    assert connection.call("ROLE")[0] == b"slave"
    assert connection.call("LEVEL", "STRONG", "CONFIG", "GET", "port") == own_port(follower)
    assert b"process_id:%d\r" % follower.pid in connection.call("INFO")
    assert b"laddr=127.0.0.1:%d " % follower.port in connection.call("CLIENT", "INFO")


def test_changes_apply_to_the_dialled_node(cluster, tmp_path):
    leader, follower = cluster.leader(), cluster.follower()
    connection = forwarded(follower)
    assert connection.call("CONFIG", "SET", ZONE, "east") == b"OK"
    assert [node.call("CONFIG", "GET", ZONE)[1] for node in (follower, leader)] == [b"east", b""]
    assert connection.call("CONFIG", "SET", ZONE, "") == b"OK"
    assert connection.call("ACL", "SETUSER", "local") == b"OK"
    assert [b"local" in node.call("ACL", "USERS") for node in (follower, leader)] == [True, True]
    assert connection.call("ACL", "DELUSER", "local") == 1
    for node in (follower, leader):
        node.call("CONFIG", "RESETSTAT")
    assert connection.call("SAVE") == b"OK"
    assert isinstance(connection.call("BACKUP", tmp_path), list)
    for name in ("cmdstat_save", "cmdstat_backup"):
        assert [name in node.info("commandstats") for node in (follower, leader)] == [True, False]


@pytest.mark.long
def test_a_pipeline_keeps_its_order(cluster):
    """The values exceed what the follower may send ahead."""
    follower, value = cluster.follower(), b"x" * (1 << 20)
    connection = follower.connect()
    connection.call("DEL", "count")
    commands, expected = [], []
    for count in range(1, 301):
        commands += [("INCR", "count"), ("CONFIG", "GET", "port")]
        expected += [count, own_port(follower)]
        if count % 30 == 0:
            commands.append(("ECHO", value) if count == 300 else ("EXISTS", value))
            expected.append(value if count == 300 else 0)
    assert connection.pipeline(commands) == expected
    connection.send(encode("CLIENT", "REPLY", "SKIP") + encode("ROLE"))
    assert connection.call("PING") == b"PONG"


def test_forwarded_clients_share_a_connection_but_neither_replies_nor_waits(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    value = bytes(range(256)) * 8192
    blocked, deaf, *others = clients = [forwarded(follower) for _ in range(12)]
    ids = [client.call("CLIENT", "ID") for client in clients]
    listed = leader.connect().call("CLIENT", "LIST", "ID", *ids).splitlines()
    assert len(listed) == len(clients)
    assert len({field for line in listed for field in line.split() if field.startswith(b"fd=")}) == 1

    assert deaf.call("SET", "shared:large", value) == b"OK"
    blocked.send(encode("BLPOP", "shared:list", 0))
    deaf.send(encode("GET", "shared:large") * 10)
    killed = others.pop()
    assert leader.connect().call("CLIENT", "KILL", "ID", ids[-1]) == 1
    with pytest.raises(Closed):
        killed.call("GET", "missing")
    for number, client in enumerate(others):
        client.send(encode("INCRBY", f"shared:{number}", number))
    assert [client.read() for client in others] == list(range(len(others)))
    others[0].call("RPUSH", "shared:list", "element")
    assert blocked.read() == [b"shared:list", b"element"]
    assert all(deaf.read() == value for _ in range(10))


def test_a_client_that_has_stopped_sending_gets_all_replies(cluster):
    follower = cluster.follower()
    with socket.create_connection((follower.host, follower.port)) as client:
        client.sendall(b"GET missing\r\nCLUSTER MYID\r\nGET missing\r\n")
        client.shutdown(socket.SHUT_WR)
        assert client.makefile("rb").read() == b"$-1\r\n$40\r\n%s\r\n$-1\r\n" % follower.call("CLUSTER", "MYID")


def test_watched_keys_subscriptions_and_tracking_survive(cluster, forwards):
    leader, follower = cluster.leader(), cluster.follower()
    connection = follower.connect()
    assert connection.call("WATCH", "watched") == b"OK"
    assert connection.call("CONFIG", "GET", "port") == own_port(follower)
    if forwards:
        assert "watches, subscribes or tracks" in str(connection.call("MONITOR"))
    leader.call("INCR", "watched")
    assert connection.pipeline([("MULTI",), ("INCR", "watched"), ("EXEC",)])[-1] is None

    connection.call("HELLO", 3)
    connection.pipeline([("SUBSCRIBE", "news"), ("CLIENT", "TRACKING", "ON"), ("GET", "watched")])
    assert connection.call("ROLE")[0] == b"slave"
    leader.call("PUBLISH", "news", "hello")
    assert connection.read() == [b"message", b"news", b"hello"]
    leader.call("INCR", "watched")
    assert connection.read() == [b"invalidate", [b"watched"]]
    assert connection.call("RESET") == b"RESET"
    leader.call("PUBLISH", "news", "unheard")
    assert connection.call("CONFIG", "GET", "port") == own_port(follower)


def test_transactions_and_scripts_change_no_node(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    connection = follower.connect()
    for command in (("CONFIG", "SET", ZONE, "west"), ("AUTH", "default", "any"), ("CLIENT", "PAUSE", 1)):
        _, _, refusal, result = connection.pipeline([("MULTI",), ("SET", "aborted", 1), command, ("EXEC",)])
        assert "Send it outside MULTI" in str(refusal) and "EXECABORT" in str(result)
    assert "not allowed" in str(connection.call("EVAL", f"redis.call('CONFIG', 'SET', '{ZONE}', 'west')", 0))
    reply = follower.http().request("POST", "/v1/multi-exec", [["CONFIG", "SET", ZONE, "west"]])
    assert "outside MULTI" in reply.json()["error"]
    assert [leader.call("CONFIG", "GET", ZONE)[1], leader.call("EXISTS", "aborted")] == [b"", 0]
    # redis-py wraps pipelines in MULTI. Reports in them describe the node that runs the transaction.
    with redis.Redis(follower.host, follower.port, socket_timeout=WAIT_SECONDS) as client:
        assert client.pipeline().get("missing").info().execute()[1]["process_id"] == leader.pid
        assert client.info()["process_id"] == follower.pid


def test_a_client_has_one_id_on_all_nodes(cluster):
    leader, follower = cluster.leader(), cluster.follower()
    other = next(node for node in cluster.nodes if node not in (leader, follower))
    worker = follower.connect()
    number = worker.call("CLIENT", "ID")
    worker.send(encode("BLPOP", "empty", 0))
    wait_until(lambda: other.call("CLIENT", "UNBLOCK", number) == 1, "the worker is unblocked")
    assert worker.read() is None

    worker.pipeline([("SELECT", 2), ("CLIENT", "SETNAME", "worker"), ("SUBSCRIBE", "__redis__:invalidate")])
    reader = forwarded(other)
    assert reader.pipeline([("CLIENT", "TRACKING", "ON", "REDIRECT", number), ("GET", "cached")])[0] == b"OK"
    leader.call("INCR", "cached")
    assert worker.read() == [b"message", b"__redis__:invalidate", [b"cached"]]

    operator = forwarded(follower)
    assert {b"name=worker", b"db=2"} <= set(operator.call("CLIENT", "LIST", "ID", number).split())
    assert reader.call("CLIENT", "KILL", "ID", number) == 0
    assert operator.call("CLIENT", "KILL", "ID", number) == 1
    with pytest.raises(Closed):
        worker.read()
    wait_until(lambda: leader.call("CLIENT", "LIST", "ID", number) == b"", "the leader forgets the worker")


def test_monitor_takes_the_connection_back_with_its_state(cluster):
    follower = cluster.follower()
    connection = forwarded(follower)
    commands = [("CLIENT", "SETNAME", "watcher"), ("MONITOR",), ("CLIENT", "GETNAME")]
    assert connection.pipeline(commands) == [b"OK", b"OK", b"watcher"]
    follower.call("ECHO", "on the follower")
    wait_until(lambda: b"on the follower" in connection.read(), "the monitor shows the follower's commands")
    connection.send(encode("PUBLISH", "news", "x") + encode("RESET") + encode("GET", "missing"))
    wait_until(lambda: "Send RESET first" in str(connection.read()), "the monitor is not forwarded")
    wait_until(lambda: connection.read() is None, "the connection is forwarded again")


def test_http_commands_act_on_the_dialled_node(cluster):
    follower = cluster.follower()
    command, result = ["CONFIG", "GET", "port"], {"result": ["port", str(follower.port)]}
    for client in (follower.http(), forwarded_http(follower)):
        for _ in range(2):
            assert client.request("POST", "/v1/command", command).json() == result
            assert client.request("PUT", "/v1/kv/http", b"1").status == 204
            assert client.request("GET", "/v1/config/get/port").json() == result
            replies = client.request("POST", "/v1/pipeline", [["INCR", "http"], command, ["INCR", "http"]]).json()
            assert replies == [{"result": 2}, result, {"result": 3}]
            assert client.request("POST", "/v1", command).json() == result
    requests = b"GET /v1/incr/http HTTP/1.1\r\nHost: localhost\r\n\r\nGET /v1/role HTTP/1.1\r\nHost: localhost\r\n\r\n"
    with socket.create_connection((follower.host, follower.http_port)) as client:
        client.sendall(requests * 3)
        client.shutdown(socket.SHUT_WR)
        results = [part[:7] for part in client.makefile("rb").read().split(b'{"result":')[1:]]
    assert results == [b"4}HTTP/", b'["slave', b"5}HTTP/", b'["slave', b"6}HTTP/", b'["slave']


def test_the_dialled_node_checks_http_credentials_itself(cluster):
    follower = cluster.follower()
    follower.call("ACL", "SETUSER", "ann", "reset", "on", ">both", "~*", "+get", "+acl|whoami")
    client, commands = follower.http(), [["GET", "missing"], ["ACL", "WHOAMI"], ["ROLE"]]
    _, user, role = client.request("POST", "/v1/pipeline", commands, authorization="Bearer ann:both").json()
    assert user == {"result": "ann"} and "NOPERM" in role["error"]
    assert client.request("GET", "/v1/acl/whoami").json() == {"result": "default"}
    assert client.request("POST", "/v1/pipeline", commands, authorization="Bearer ann:wrong").status == 401


@pytest.mark.long
def test_only_the_leader_closes_a_forwarded_client_for_being_idle(cluster):
    follower = cluster.follower()
    blocked = forwarded(follower)
    blocked.send(encode("BLPOP", "late", 0))
    idle = follower.connect()
    assert follower.call("CONFIG", "SET", "timeout", 1) == b"OK"
    try:
        with pytest.raises(Closed):
            idle.read()
    finally:
        wait_until(lambda: follower.try_call("CONFIG", "SET", "timeout", 0) == b"OK", "the timeout is off")
    cluster.leader().call("RPUSH", "late", "x")
    assert blocked.read() == [b"late", b"x"]


def test_failover_promotes_the_dialled_follower_and_keeps_the_connection(cluster):
    def over_resp(node: Node) -> None:
        connection = forwarded(node)
        number = connection.pipeline([("CLIENT", "SETNAME", "kept"), ("CLIENT", "ID")])[1]
        assert connection.call("CLUSTER", "FAILOVER") == b"OK"
        assert node.last_term_led() > term
        assert connection.pipeline([("GET", "missing"), ("CLIENT", "GETNAME")]) == [None, b"kept"]
        assert connection.call("CLIENT", "ID") == number

    def over_http(node: Node, path: str, body: list) -> None:
        assert b'"OK"' in forwarded_http(node).request("POST", path, body).body
        assert node.last_term_led() > term

    def last_follower() -> Node:
        leader = cluster.leader()
        return [node for node in cluster.nodes if node is not leader][-1]

    ways = [
        over_resp,
        lambda node: over_http(node, "/v1/command", ["CLUSTER", "FAILOVER"]),
        lambda node: over_http(node, "/v1/pipeline", [["INCR", "before"], ["CLUSTER", "FAILOVER"]]),
    ]
    for promote in ways * 2:
        term = cluster.term()
        promote(last_follower())


def test_a_transfer_to_a_named_member_works_through_a_follower(cluster):
    for send in (
        lambda node, command: forwarded(node).call(*command) == b"OK",
        lambda node, command: forwarded_http(node).request("POST", "/v1/command", command).status == 200,
    ):
        cluster.term()
        follower = cluster.follower()
        assert send(follower, ["CLUSTER", "FAILOVER", "TO", follower.number])
        assert cluster.leader() is follower


@pytest.mark.long
def test_a_busy_connection_loses_nothing_when_the_leader_changes(cluster, forwards):
    """A forwarded connection may be closed. While it is open, each command runs exactly once."""

    def count(node: Node, transfers: concurrent.futures.Future) -> None:
        while not transfers.done():
            try:
                with node.connect() as connection:
                    last = connection.call("INCRBY", f"count:{node.port}", 0)
                    while not transfers.done():
                        replies = connection.pipeline([("INCR", f"count:{node.port}"), ("CONFIG", "GET", "port")] * 5)
                        assert replies[1::2] == [own_port(node)] * 5
                        assert replies[::2] == list(range(last + 1, last + 6))
                        last += 5
            except OSError:
                if not forwards:
                    raise
                # The former leader may still run commands of the closed connection.
                return

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        transfers = pool.submit(lambda: [cluster.follower().cli("transfer") for _ in range(6)])
        for counting in [pool.submit(count, node, transfers) for node in cluster.nodes]:
            counting.result()


@pytest.mark.long
@pytest.mark.elections
def test_a_password_is_set_on_each_node_and_shutdown_stops_the_dialled_one(start_either):
    cluster = start_either()
    for connection in [forwarded(node) for node in cluster.nodes]:
        assert connection.call("CONFIG", "SET", "requirepass", "secret") == b"OK"
    for node in cluster.nodes:
        assert "NOAUTH" in str(node.call("PING"))
        node.password = "secret"
    follower = cluster.follower()
    connection = forwarded(follower)
    connection.send(encode("SET", "last", "x") + encode("SHUTDOWN"))
    assert connection.read() == b"OK"
    assert follower.wait() == 0
    assert [node.call("PING") for node in cluster.running()] == [b"PONG"] * 2


def test_shutdown_safe_spares_the_leader(start_cluster):
    cluster = start_cluster(size=1)
    leader = cluster.leader()
    assert "this node is the leader" in str(leader.call("SHUTDOWN", "SAFE"))
    leader.try_call("SHUTDOWN", "SAFE", "FORCE")
    assert leader.wait() == 0


@pytest.mark.long
@pytest.mark.crash
@pytest.mark.elections
def test_failover_force_promotes_a_follower_after_the_leader_has_failed(start_either):
    cluster = start_either()
    cluster.write("acknowledged")
    term, follower = cluster.term(), cluster.follower()
    cluster.leader().kill()
    reply = follower.call("CLUSTER", "FAILOVER", "FORCE")
    # On a busy machine, the transfer from the winner of the election can fail.
    assert "did not reply" not in str(reply) and "CLUSTERDOWN" not in str(reply)
    assert reply != b"OK" or follower.last_term_led() > term
    wait_until(lambda: follower.try_call("GET", "acknowledged") == b"x", "the write has survived")


def test_a_forwarded_client_cannot_become_the_open_default_user_of_the_leader(start_cluster):
    """Both before and after the cluster is upgraded."""
    cluster = start_cluster(size=1)
    first = cluster.nodes[0]
    first.stop()
    clear_features(first)
    first.start()
    cluster.add()
    cluster.prevent_elections()

    def check(is_upgraded: bool) -> None:
        leader, follower = cluster.leader(), cluster.follower()
        for node in (leader, follower):
            node.call("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@read", "+multi", "+exec", "+role")
        operator = follower.connect()
        assert operator.call("CONFIG", "SET", "requirepass", "secret") == b"OK"
        try:
            assert forwarded(follower, "ann", "pw").call("ROLE")[0] == (b"slave" if is_upgraded else b"master")
            for commands in (
                [("RESET",)],
                [("AUTH", "default", "wrong")],
                [("HELLO", 2, "AUTH", "default", "wrong")],
                [("MULTI",), ("AUTH", "default", "wrong"), ("EXEC",)],
            ):
                reply = forwarded(follower, "ann", "pw").pipeline([*commands, ("SET", "taken", "x")])[-1]
                assert str(reply).startswith(("NOAUTH", "NOPERM")), commands
            if is_upgraded:
                commands = [("AUTH", "secret"), ("SET", "allowed", "x")]
                assert forwarded(follower, "ann", "pw").pipeline(commands) == [b"OK", b"OK"]
        finally:
            operator.call("CONFIG", "SET", "requirepass", "")

    check(is_upgraded=False)
    upgrade(first)
    wait_until_upgraded(*cluster.nodes)
    check(is_upgraded=True)


@pytest.mark.long
@pytest.mark.elections
def test_a_follower_without_a_quorum_closes_the_connections_to_a_frozen_leader(start_either):
    cluster = start_either()
    follower = cluster.follower()
    blocked, subscriber, tracker = connections = [forwarded(follower) for _ in range(3)]
    subscriber.call("SUBSCRIBE", "news")
    tracker.call("CLIENT", "TRACKING", "ON")
    blocked.send(encode("BLPOP", "missing", 0))
    wait_until(lambda: b"cmd=blpop" in cluster.leader().call("CLIENT", "LIST"), "the leader has the pop")
    for node in set(cluster.nodes) - {follower}:
        node.pause()
    for connection in connections:
        with pytest.raises(Closed):
            connection.read()


@pytest.mark.long
@pytest.mark.elections
def test_connections_that_were_forwarded_before_the_upgrade_outlive_the_leader(start_cluster):
    cluster = start_forwarding_cluster(start_cluster, elections=False)
    leader, follower = cluster.leader(), cluster.follower()
    plain, queued, blocked, subscriber = connections = [forwarded(follower) for _ in range(4)]
    http = forwarded_http(follower)
    plain.pipeline([("SELECT", 1), ("CLIENT", "SETNAME", "kept"), ("SET", "own", "x")])
    queued.pipeline([("MULTI",), ("INCR", "count")])
    blocked.send(encode("BLPOP", "list", 0))
    subscriber.call("SUBSCRIBE", "news")

    upgrade(leader)
    wait_until_upgraded(*cluster.nodes)
    assert queued.call("EXEC") == [1]
    assert http.request("POST", "/v1/pipeline", [["RPUSH", "list", "x"], ["PUBLISH", "news", "y"]]).status == 200
    assert (blocked.read(), subscriber.read()[2]) == ([b"list", b"x"], b"y")
    subscriber.call("UNSUBSCRIBE")

    def has_returned(connection: Connection) -> bool:
        """The node that has the session runs ECHO."""
        follower.call("CONFIG", "RESETSTAT")
        return connection.call("ECHO", "x") == b"x" and "cmdstat_echo" in follower.info("commandstats")

    wait_until(lambda: all(map(has_returned, connections)), "the sessions are on the follower")
    cluster.allow_elections()
    leader.kill()
    assert plain.pipeline([("GET", "own"), ("CLIENT", "GETNAME")]) == [b"x", b"kept"]
    assert [connection.call("INCR", "count") for connection in connections[1:]] == [2, 3, 4]
    assert http.request("GET", "/v1/incr/count").json() == {"result": 5}


@pytest.mark.long
def test_a_follower_outlives_its_amqp_clients(start_either):
    cluster = start_either(amqp=True)
    follower = cluster.follower()

    def declares() -> bool:
        follower.check_running()
        with pika.BlockingConnection(pika.ConnectionParameters(follower.host, follower.amqp_port)) as connection:
            return bool(connection.channel().queue_declare("orders"))

    for _ in range(2):
        wait_until(declares, "a client is served", ignore=(OSError, pika.exceptions.AMQPError))
    wait_until(lambda: follower.check_running() or follower.info("clients")["connected_clients"] == "1", ignore=OSError)
