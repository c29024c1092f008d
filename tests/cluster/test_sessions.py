"""A session stays on its client's node. It works as on the leader, and outlives a change of leader."""

import contextlib
import itertools
import random
import re
import select
import socket
import time
from collections.abc import Iterator

import pytest

from tests.harness import Background, Cluster, Connection, Node, encode, tenants, wait_until
from tests.harness.confined import HAS_NAMESPACES, memory_parts, peak_bytes
from tests.harness.files import contents
from tests.harness.resp import Closed
from tests.harness.shards import detach, node_of, spread, stabilize, wait_until_settled

COUNT = "return redis.call('INCR', KEYS[1])"
# A leader without a majority keeps running commands for this long.
ELECTION_MS = 5000
LARGE = b"x" * (2 << 20)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """The tests of this file share it. They must leave all nodes running."""
    with Cluster() as cluster:
        yield cluster


def commands(text: str) -> list[list[str]]:
    return [command.split() for command in text.split(";")]


def send(connection: Connection, text: str) -> None:
    connection.send(b"".join(encode(*command) for command in commands(text)))


def subscriber(node: Node, *channels: str) -> Connection:
    connection = node.connect()
    connection.pipeline([("SUBSCRIBE", channel) for channel in channels])
    return connection


def tracker(node: Node, *options: str) -> Connection:
    connection = node.connect()
    connection.call("HELLO", 3)
    assert connection.call("CLIENT", "TRACKING", "ON", *options) == b"OK"
    return connection


def await_command(node: Node, number: int, name: str) -> None:
    """Waits until a node has begun a command of the client with this ID."""
    wait_until(lambda: f"cmd={name} ".encode() in node.call("CLIENT", "LIST", "ID", number), f"{name} has arrived")


@pytest.mark.parametrize(
    "text",
    [
        "INCR a; PING; MULTI; INCR a; GET a; EXEC; MULTI; LPOP a; EXEC; MULTI; INCR a; DISCARD; EXEC; GET a",
        "MULTI; INCR a; NOSUCH; EXEC; MULTI; MULTI; WATCH a; EXEC; GET a",
        "MULTI; INCR a; CLIENT SETNAME x; SELECT 1; CLIENT GETNAME; INCR a; EXEC; DBSIZE; CLIENT GETNAME",
        "MULTI; ATOMIC; INCR a; CLIENT SETNAME x; EXEC; GET a; CLIENT GETNAME",
        "WATCH a; INCR a; MULTI; SUBSCRIBE c; EXEC; PUBLISH c x; GET a",
        "LEVEL ONE; INCR a; GET a; LEVEL ALL INCR a; WAIT 2 0; KEYS *",
        "WATCH a; REPLCONF capa eof; CLUSTER FORGET 99; REPLCONF listening-port 1; SYNC; INCR a; MULTI; EXEC",
        "SUBSCRIBE c; SYNC; SCRIPT DEBUG NO; PING",
        f"SCRIPT DEBUG YES; INCR a; EVALSHA {'0' * 40} 0; MULTI; EVAL redis.call('INCR','a') 0; EXEC; GET a",
        "MULTI; SUBSCRIBE own; PUBLISH own x; UNSUBSCRIBE; EXEC; PING",
    ],
)
def test_a_follower_replies_as_the_leader_does(cluster, text):
    replies = []
    for node in (cluster.leader(), cluster.follower()):
        for is_pipelined in (True, False):
            with node.connect() as client:
                assert client.call("FLUSHALL") == b"OK"
                sent = commands(text)
                replies.append(repr(client.pipeline(sent) if is_pipelined else [client.call(*one) for one in sent]))
    assert replies == [replies[0]] * 4


@pytest.mark.parametrize(
    "text",
    [
        "SUBSCRIBE a; MULTI; PUBLISH a 1; UNSUBSCRIBE a; PUBLISH a 2; EXEC",
        "MULTI; PUBLISH a 1; SUBSCRIBE a; PUBLISH a 2; EXEC",
        "MULTI; SUBSCRIBE a; PUBLISH a 1; UNSUBSCRIBE; PUBLISH a 2; SUBSCRIBE a b; PUBLISH a 3; PUBLISH b 4; EXEC",
        "MULTI; SUBSCRIBE a; UNSUBSCRIBE x; SUBSCRIBE b; PUBLISH b 1; PUBLISH a 2; EXEC",
        "MULTI; UNSUBSCRIBE x; SUBSCRIBE b; EVAL return(redis.call('PUBLISH','b',1)) 0; EXEC",
        "PSUBSCRIBE a*; SUBSCRIBE a; MULTI; PUBLISH a 1; PUNSUBSCRIBE a*; PUBLISH a 1; PUBLISH ab 2; EXEC",
        "SSUBSCRIBE a; SUBSCRIBE a; MULTI; SUNSUBSCRIBE; SPUBLISH a 1; PUBLISH a 2; SSUBSCRIBE b; SPUBLISH b 3; EXEC",
        "SUBSCRIBE a; MULTI; EVAL {publish} 0 a; UNSUBSCRIBE; EVAL {publish} 0 a; EXEC",
        "MULTI; EVAL {publish} 0 a; SUBSCRIBE a; EVAL {publish} 0 a; CLIENT SETNAME n; EXEC; CLIENT GETNAME",
        "MULTI; PSUBSCRIBE *; EVAL {publish} 0 a; PUNSUBSCRIBE; PUNSUBSCRIBE; EXEC",
        "SUBSCRIBE a; MULTI; PUBSUB NUMSUB a b; UNSUBSCRIBE; SUBSCRIBE b; PUBSUB NUMSUB a b; PUBSUB CHANNELS ?; EXEC",
        "MULTI; PSUBSCRIBE a* b*; PUBSUB NUMPAT; PUNSUBSCRIBE a*; PUBSUB NUMPAT; EXEC",
        "SUBSCRIBE __keyspace@0__:a; MULTI; SET a 1; UNSUBSCRIBE; SUBSCRIBE __keyspace@0__:b; SET b 1; EXEC",
        "SUBSCRIBE a; WATCH b; SET b 1; MULTI; UNSUBSCRIBE; SUBSCRIBE b; EXEC; PUBLISH a 1; PUBLISH b 2",
    ],
)
def test_a_transaction_that_changes_subscriptions_gets_its_messages_as_on_a_single_node(cluster, server, text):
    results = []
    for node in (server, cluster.leader(), cluster.follower()):
        with node.connect() as client:
            client.call("HELLO", 3)
            client.call("CONFIG", "SET", "notify-keyspace-events", "K$")
            sent = commands(text.format(publish="return(redis.call('PUBLISH',ARGV[1],1))"))
            replies = [client.call(*command) for command in sent]
            send(client, "PING")
            results.append(replies + list(iter(client.read, b"PONG")))
            assert client.call("RESET") == b"RESET"
            client.call("CONFIG", "SET", "notify-keyspace-events", "")
    assert results == [results[0]] * 3


def test_client_info_in_a_transaction_counts_the_subscriptions_at_its_place(cluster):
    with cluster.follower().connect() as client:
        text = "HELLO 3; SUBSCRIBE a; MULTI; UNSUBSCRIBE; CLIENT INFO; SUBSCRIBE b c; CLIENT INFO; EXEC"
        replies = [*client.pipeline(commands(text)), client.read()]
        assert re.findall(r" sub=(\d)", repr(replies)) == ["0", "2"]


def test_a_subscription_that_a_transaction_ends_gets_no_event_of_the_clients_that_it_wakes(cluster):
    leader = cluster.leader()
    assert leader.call("CONFIG", "SET", "notify-keyspace-events", "El") == b"OK"
    with cluster.follower().connect() as client, leader.connect() as worker:
        send(worker, "BLPOP woken 0")
        wait_until(lambda: leader.info("clients")["blocked_clients"] == "1", "the worker blocks")
        client.pipeline(commands("HELLO 3; SUBSCRIBE __keyevent@0__:lpop; MULTI; UNSUBSCRIBE; RPUSH woken x"))
        replies = [client.call("EXEC")[1], worker.read(), client.call("PING")]
    assert leader.call("CONFIG", "SET", "notify-keyspace-events", "") == b"OK"
    assert replies == [1, [b"woken", b"x"], b"PONG"]


@pytest.mark.parametrize("state", ["PING", "WATCH a", "SUBSCRIBE c", "CLIENT TRACKING ON"])
def test_any_connection_of_a_follower_gets_a_snapshot_or_the_debugger(cluster, state):
    def prepared() -> Connection:
        connection = cluster.follower().connect()
        connection.pipeline(commands(f"HELLO 3; DEL debugged; {state}"))
        return connection

    with prepared() as client:
        send(client, "SYNC")
        with client.socket.makefile("rb") as stream:
            size = int(stream.readline()[1:])
            assert len(stream.read()) == size
    for mode, kept in (("YES", None), ("SYNC", b"1")):
        with prepared() as client:
            assert client.call("SCRIPT", "DEBUG", mode) == b"OK"
            assert b"Stopped at 1" in client.call("EVAL", COUNT, 1, "debugged")[0]
            assert (client.call("continue")[-1], client.read()) == (b"<endsession>", 1)
        assert cluster.leader().call("GET", "debugged") == kept


def test_a_connection_keeps_its_watched_keys_if_the_leader_has_no_room_for_its_debugger(cluster):
    with contextlib.ExitStack() as held:
        while True:
            other = held.enter_context(cluster.leader().connect())
            if "too many" in str(other.pipeline(commands("SCRIPT DEBUG YES; EVAL return 0"))):
                break
        client = held.enter_context(cluster.follower().connect())
        client.pipeline(commands("WATCH kept; INCR kept"))
        replies = client.pipeline(commands("SCRIPT DEBUG YES; EVAL return 0; MULTI; INCR kept; EXEC"))
        assert "too many" in str(replies[1]) and replies[2:] == [b"OK", b"QUEUED", None]


def test_a_follower_sends_one_invalidation_for_a_command(cluster):
    with tracker(cluster.follower(), "BCAST") as client:
        cluster.leader().connect().pipeline(commands("MSET a 1 b 2; FLUSHALL"))
        assert [client.read(), client.read()] == [[b"invalidate", [b"a", b"b"]], [b"invalidate", None]]
        assert client.call("PING") == b"PONG"


def test_the_leader_monitors_commands_as_they_were_spelled(cluster):
    with cluster.leader().connect() as monitor, cluster.follower().connect() as client:
        assert monitor.call("MONITOR") == b"OK"
        sent = commands("GET a; get a; DbSize; MULTI; Get a; EXEC")
        client.pipeline(sent)
        assert [monitor.read().decode().split('"')[1] for _ in sent] == [command[0] for command in sent]


def test_a_subscription_in_a_transaction_precedes_its_commit(cluster):
    with cluster.follower().connect() as client:
        replies = client.pipeline(commands("MULTI; SUBSCRIBE early; PUBLISH early x; EXEC"))
        assert replies[-1] == [[b"subscribe", b"early", 1], 1]
        assert client.read() == [b"message", b"early", b"x"]


def test_large_replies_arrive_whole_and_in_order(cluster):
    value = bytes(range(251)) * 30_000
    with cluster.follower().connect() as client:
        assert client.call("SET", "large", value) == b"OK"
        replies = client.pipeline(commands("STRLEN large; MGET large none large; PING; MULTI; GET large; EXEC"))
        assert replies == [len(value), [value, None, value], b"PONG", b"OK", b"QUEUED", [value]]
        assert cluster.follower().http().request("GET", "/v1/kv/large").body == value
        assert client.call("GETDEL", "large") == value


def test_calls_in_one_batch_keep_their_own_users_and_databases(cluster):
    follower = cluster.follower()
    script = "return redis.call('GET', 'secret')"
    assert follower.call("ACL", "SETUSER", "limited", "on", ">pw", "~own", "+@all") == b"OK"
    clients = [follower.connect("limited", "pw") if db % 2 else follower.connect() for db in range(8)]
    for db, client in enumerate(clients):
        assert client.pipeline([("SELECT", db), ("SET", "own", db)]) == [b"OK", b"OK"]
    for _ in range(20):
        for client in clients:
            send(client, "GET own")
        assert [int(client.read()) for client in clients] == list(range(8))
    assert [client.call("EVAL", script, 0) is None for client in clients] == [True, False] * 4


def test_a_paused_write_is_dropped_with_its_connection(cluster):
    leader = cluster.leader()
    with cluster.follower().connect() as client:
        number = client.call("CLIENT", "ID")
        assert leader.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
        send(client, "GET paused; INCR paused")
        assert client.read() is None
    try:
        wait_until(lambda: leader.call("CLIENT", "LIST", "ID", number) == b"", "the leader forgets the client")
    finally:
        leader.call("CLIENT", "UNPAUSE")
    assert leader.call("INCR", "paused") == 1


def test_a_read_after_an_own_write_is_tracked_with_noloop(cluster):
    with tracker(cluster.follower(), "NOLOOP") as client:
        assert client.pipeline(commands("SET mine 1; GET mine")) == [b"OK", b"1"]
        cluster.leader().call("SET", "mine", 2)
        assert client.read() == [b"invalidate", [b"mine"]]


def test_the_event_and_the_invalidation_of_an_acknowledged_write_precede_later_replies(cluster):
    cluster.leader().call("CONFIG", "SET", "notify-keyspace-events", "K$")
    for writing, listening in itertools.product(cluster.nodes, repeat=2):
        with (
            writing.connect() as writer,
            subscriber(listening, "__keyspace@0__:seen") as events,
            tracker(listening) as cache,
        ):
            for _ in range(20):
                cache.call("GET", "seen")
                writer.call("SET", "seen", 1)
                assert (events.call("PING")[0], cache.call("PING")[0]) == (b"message", b"invalidate")
                assert (events.read()[0], cache.read()) == (b"pong", b"PONG")
    cluster.leader().call("CONFIG", "SET", "notify-keyspace-events", "")


def test_a_script_leaves_no_undeclared_key_in_a_cache(cluster):
    with tracker(cluster.follower()) as client:
        assert client.call("EVAL", "return redis.call('GET', 'undeclared')", 0) is None
        cluster.leader().call("SET", "undeclared", 1)
        assert client.read()[0] == b"invalidate"


def test_the_state_of_each_connection_outlives_a_transfer(cluster):
    states = []
    for node in cluster.nodes:
        own = f"state:{node.number}"
        queued, watching, blocked, reading = (node.connect() for _ in range(4))
        name = queued.call("SCRIPT", "LOAD", f"{COUNT} -- {own}")
        queued.pipeline([("MULTI",), ("EVALSHA", name, 1, own)])
        watching.call("WATCH", "unchanged")
        for connection, text in ((blocked, f"blpop {own}:list 0"), (reading, "xread BLOCK 0 STREAMS log $")):
            number = connection.call("CLIENT", "ID")
            send(connection, text)
            await_command(cluster.leader(), number, text.split()[0])
        states.append((own, queued, watching, blocked, reading, subscriber(node, "news"), tracker(node)))
    # Its reply waits for all nodes, which have the scripts by then.
    assert cluster.leader().call("PUBLISH", "news", "before") == 3
    cluster.make_leader(cluster.follower())
    assert cluster.leader().connect().pipeline(commands("XADD log 1-1 a b; PUBLISH news after")) == [b"1-1", 3]
    for own, queued, watching, blocked, reading, listening, tracking in states:
        assert queued.call("EXEC") == [1]
        assert watching.pipeline(commands(f"MULTI; INCR {own}; EXEC; RPUSH {own}:list x"))[2:] == [None, 1]
        assert blocked.read()[1] == b"x"
        assert reading.read() == [[b"log", [[b"1-1", [b"a", b"b"]]]]]
        assert [listening.read()[2] for _ in range(2)] == [b"before", b"after"]
        assert tracking.read() == [b"invalidate", None]


@pytest.mark.parametrize(
    ("before", "change"),
    [
        ("DEL watched", "SET watched 1; DEL watched"),
        ("DEL watched", "SET watched 1; FLUSHDB"),
        ("SET watched 1", "DEL watched; SET watched 1"),
    ],
)
def test_a_watch_notices_what_has_happened_while_another_node_was_the_leader(cluster, before, change):
    leader, other = cluster.leader(), cluster.follower()
    with leader.connect() as own, other.connect() as remote, other.connect() as writer:
        leader.call(*before.split())
        assert [client.call("WATCH", "watched") for client in (own, remote)] == [b"OK"] * 2
        cluster.make_leader(other)
        assert set(writer.pipeline(commands(change))) <= {b"OK", 1}
        cluster.make_leader(leader)
        for client in (own, remote):
            assert client.pipeline(commands("MULTI; SET guarded 1; EXEC"))[-1] is None
            assert client.pipeline(commands("WATCH watched; MULTI; SET guarded 1; EXEC"))[-1] == [b"OK"]


def test_sentinel_clients_learn_of_a_new_leader(cluster):
    former, successor = cluster.leader(), cluster.follower()
    with subscriber(former, "+switch-master") as client:
        # Each leader lasts only briefly.
        changes = [(former, successor), (successor, former)] * 3
        for _, new in changes:
            cluster.make_leader(new)
        for old, new in changes:
            expected = f"mymaster {old.host} {old.port} {new.host} {new.port}".encode()
            wait_until(lambda expected=expected: client.read()[2] == expected, "the change is announced")


@pytest.mark.long
def test_wait_keeps_its_deadline_while_the_leader_changes(cluster):
    with cluster.follower().connect() as client:
        waiting = Background(client.pipeline, commands("INCR waited; WAIT 5 4000"))
        wait_until(lambda: cluster.make_leader(cluster.follower()) or waiting.done(), "WAIT has timed out")
        assert waiting.result()[1] in (0, 1, 2)


@pytest.mark.long
def test_a_deposed_leader_repeats_what_was_not_committed(start_cluster):
    cluster = start_cluster()
    former = cluster.leader()
    followers = [node for node in cluster.nodes if node is not former]
    popper, pusher, mixed, other = (former.connect() for _ in range(4))
    http = former.http()
    timed, early, strong, relogged, gone = (former.connect() for _ in range(5))

    def send_uncommitted(connection: Connection, text: str, marker: bytes) -> None:
        send(connection, text)
        await_journaled(marker)

    def await_journaled(marker: bytes) -> None:
        wait_until(lambda: marker in b"".join(contents(former.dir, "journal/*").values()), "the leader has written it")

    assert other.call("SET", "read", "old") == b"OK"
    assert other.call("ACL", "SETUSER", "limited", "on", ">pw", "~own", "+@all") == b"OK"
    number = timed.call("CLIENT", "ID")
    cluster.allow_elections(ELECTION_MS)
    send(timed, f"BLPOP timed {ELECTION_MS // 1000}")
    await_command(former, number, "blpop")
    for node in followers:
        node.kill()
    send_uncommitted(gone, "RPUSH timed x; RPUSH early x; SET abandoned gone-marker", b"gone-marker")
    gone.socket.shutdown(socket.SHUT_WR)
    send_uncommitted(early, "INCR early-marker; BLPOP early 0; PING", b"early-marker")
    send(strong, "LEVEL STRONG INCR strong-marker; GET read")
    send_uncommitted(relogged, "INCR user-marker; AUTH limited pw; INCR own; INCR user-marker", b"user-marker")
    send_uncommitted(popper, "INCR first-marker; BLPOP list 0", b"first-marker")
    send_uncommitted(pusher, "RPUSH list second-marker", b"second-marker")
    send_uncommitted(mixed, "GET read; SELECT 1; MULTI; INCR third-marker; EXEC; INCR third-marker", b"third-marker")
    request = Background(http.request, "GET", "/v1/incr/fourth-marker")
    await_journaled(b"fourth-marker")
    former.pause()
    for node in followers:
        node.start()
    assert cluster.leader().call("SET", "read", "new") == b"OK"
    former.resume()
    assert all(str(gone.read()).startswith("TRYAGAIN") for _ in range(3))
    assert other.call("EXISTS", "abandoned") == 0
    # Both pops have lost their elements. One has passed its deadline during the election, and the other waits again.
    assert early.read() == 1
    assert other.pipeline(commands("BLPOP missing 3; RPUSH timed late; RPUSH early y")) == [None, 1, 1]
    assert [timed.read(), early.read(), early.read()] == [None, [b"early", b"y"], b"PONG"]
    assert [strong.read() for _ in range(2)] == [1, b"new"]
    assert [relogged.read() for _ in range(3)] == [1, b"OK", 1] and str(relogged.read()).startswith("NOPERM")
    assert [popper.read(), popper.read(), pusher.read()] == [1, [b"list", b"second-marker"], 1]
    assert [mixed.read() for _ in range(6)] == [b"new", b"OK", b"OK", b"QUEUED", [1], 2]
    assert request.result().json() == {"result": 1}
    assert other.pipeline(commands("LLEN list; MGET first-marker fourth-marker")) == [0, [b"1", b"1"]]


@pytest.mark.long
@pytest.mark.elections
@pytest.mark.parametrize("layout", ["whole", "spread"])
def test_a_connection_with_all_kinds_of_commands_outlives_its_leader(start_cluster, layout):
    cluster = start_cluster()
    if layout == "spread":
        spread(cluster, 0, 2)
    stabilize(cluster)
    mixed = commands(
        f"BLOB PUT files small x; BLOB PUT files large {'x' * 100_000}; BLOB GET files small; FUNCTION LIST; DBSIZE;"
        "CLIENT TRACKING ON OPTIN; CLIENT SETNAME mixed; SUBSCRIBE news; SSUBSCRIBE part; PUBLISH other x; SCAN 0;"
        "SCRIPT LOAD return; EVAL return 1 a; MSET a 1 b 2; WATCH a; REPLCONF capa eof; MULTI; DEL a b; EXEC; WAIT 1 0;"
        "BLPOP none 0.01; CLUSTER MEMBERS; CONFIG GET port; ACL WHOAMI; INFO; CLIENT UNBLOCK 1; SCRIPT DEBUG NO"
    )
    with cluster.follower().connect() as client:

        def call(*command: object) -> object:
            reply = client.call(*command)
            while reply == [b"invalidate", None]:
                reply = client.read()
            assert not isinstance(reply, Exception), (command[:2], reply)
            return reply

        for command in [["HELLO", 3], ["BLOB", "CREATE", "files"], *mixed]:
            call(*command)
        assert call("INCR", "count") == 1
        leader = cluster.leader()
        cluster.allow_elections()
        leader.kill()
        assert call("INCR", "count") == 2
        assert [call("BLOB", "GET", "files", "small"), call("CLIENT", "GETNAME")] == [b"x", b"mixed"]
        assert cluster.leader().call("PUBLISH", "news", "after") == 1
        wait_until(lambda: client.read() == [b"message", b"news", b"after"], "the message arrives")


@pytest.mark.long
@pytest.mark.elections
def test_a_message_that_is_repeated_across_a_split_arrives_once(start_cluster):
    cluster = start_cluster().prevent_elections()
    former = cluster.leader()
    node, slow = (node for node in cluster.nodes if node is not former)
    listening, delaying, publisher = node.connect(), slow.connect(), node.connect()
    for connection in (listening, delaying):
        connection.pipeline(commands("SSUBSCRIBE part; SUBSCRIBE news"))
    cluster.allow_elections(ELECTION_MS // 2)
    # The next leader holds the repetition back.
    for follower in (node, slow):
        assert follower.call("CLIENT", "PAUSE", 100_000, "WRITE") == b"OK"
    # The answer waits for this node, and is lost with the leader.
    slow.pause()
    send(publisher, "SPUBLISH part once; PUBLISH news once")
    assert [listening.read()[2] for _ in range(2)] == [b"once"] * 2
    former.kill()
    slow.resume()
    cluster.leader()
    former.start()
    detach(cluster, 0)
    cluster.make_leader(former)
    for follower in (node, slow):
        assert follower.call("CLIENT", "UNPAUSE") == b"OK"
    send(publisher, "PUBLISH news last")
    assert all(isinstance(publisher.read(), int) for _ in range(3))
    assert listening.read()[2] == b"last"


@pytest.mark.long
@pytest.mark.elections
def test_a_transaction_that_changes_subscriptions_outlasts_its_leader(start_cluster):
    cluster = start_cluster()
    leader = cluster.leader()
    with cluster.follower().connect() as client:
        text = "HELLO 3; SUBSCRIBE a; MULTI; UNSUBSCRIBE; SUBSCRIBE b; PUBLISH a 1; PUBLISH b 2; INCR count"
        client.pipeline(commands(text))
        leader.pause()
        send(client, "EXEC")
        leader.kill()
        assert client.read() == [[b"unsubscribe", b"a", 0], [b"subscribe", b"b", 1], 0, 1, 1]
        assert [client.read(), client.call("PING")] == [[b"message", b"b", b"2"], b"PONG"]


@pytest.mark.long
@pytest.mark.elections
def test_the_subscribers_of_a_frozen_leader_cease_to_count_and_miss_nothing_silently(start_cluster):
    cluster = start_cluster()
    former = cluster.leader()
    with subscriber(former, "news") as listening:
        former.pause()
        leader = cluster.leader()
        wait_until(lambda: leader.call("PUBSUB", "CHANNELS") == [], "the subscriber no longer counts")
        assert leader.call("PUBLISH", "news", "meanwhile") == 0
        former.resume()
        with contextlib.suppress(Closed):
            assert listening.read()[2] == b"meanwhile"


def test_all_nodes_have_a_script_before_its_client_gets_the_name(cluster):
    assert cluster.leader().call("SCRIPT", "FLUSH") == b"OK"
    slow = cluster.follower()
    with cluster.leader().connect() as client:
        slow.pause()
        try:
            send(client, "SCRIPT LOAD return(71)")
            assert not select.select([client.socket], [], [], 0.3)[0], "the reply waits"
        finally:
            slow.resume()
        assert len(client.read()) == 40
    wait_until(lambda: slow.info("memory")["number_of_cached_scripts"] == "1", "the slow node has the script")


@pytest.mark.long
def test_a_restarted_node_gets_the_scripts(cluster):
    name = cluster.leader().call("SCRIPT", "LOAD", "return 'kept'")
    node = cluster.follower()
    node.restart()
    with subscriber(node, "restarted") as listening:
        # It follows the scripts.
        cluster.leader().call("PUBLISH", "restarted", "x")
        assert listening.read()[2] == b"x"
    cluster.make_leader(node)
    assert node.call("EVALSHA", name, 0) == b"kept"
    cluster.term()


@pytest.mark.long
def test_a_subscriber_that_has_missed_a_message_is_disconnected(start_cluster):
    cluster = start_cluster()
    leader, slow = cluster.leader(), cluster.follower()
    listening = subscriber(slow, "news")
    cluster.allow_elections(ELECTION_MS)
    slow.pause()
    # The second one waits in the leader's memory.
    for message in ("sent", "kept"):
        assert isinstance(leader.call("PUBLISH", "news", message), int)
    leader.kill()
    slow.resume()
    with pytest.raises(Closed):
        while listening.read()[2] != b"kept":
            pass


@pytest.mark.long
@pytest.mark.serial
def test_a_planned_change_of_leader_lets_a_slow_node_catch_up_first(start_cluster):
    cluster = start_cluster()
    leader = cluster.leader()
    slow, successor = [node for node in cluster.nodes if node is not leader]
    successor_id = cluster.member_id(successor)
    with subscriber(slow, "news") as listening, leader.connect() as operator:
        slow.pause()
        assert [leader.call("PUBLISH", "news", message) for message in ("sent", "kept")] == [1, 1]
        operator.send(encode("CLUSTER", "FAILOVER", "TO", successor_id))
        time.sleep(0.3)
        slow.resume()
        assert operator.read() == b"OK"
        wait_until(lambda: cluster.leader() is successor, "the successor leads")
        assert successor.call("PUBLISH", "news", "later") == 1
        assert [listening.read()[2] for _ in range(3)] == [b"sent", b"kept", b"later"]
        # The next leader reports a gap only with a later packet.
        time.sleep(1.5)
        assert listening.call("PING") == [b"pong", b""]


@pytest.mark.long
@pytest.mark.serial
def test_subscribers_outlast_a_change_of_leader_right_after_a_checkpoint(start_cluster):
    cluster = start_cluster("--segment-bytes 1mb")
    leader, successor = cluster.leader(), cluster.follower()
    with subscriber(leader, "news") as listening:
        for turn in range(3):
            # A node's position among the messages follows the log by a second or two.
            time.sleep(2.5)
            for _ in range(12):
                assert leader.call("SET", "filler", random.randbytes(300_000)) == b"OK"
            assert leader.call("DEL", "filler") == 1
            # The followers learn that all members have these entries.
            time.sleep(0.3)
            assert successor.call("SAVE") == b"OK"
            cluster.make_leader(successor)
            assert successor.call("PUBLISH", "news", turn) == 1
            assert listening.read()[2] == b"%d" % turn
            leader, successor = successor, leader


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.parametrize("change", ["transfer", "stop"])
def test_subscribers_outlast_a_planned_change_of_leader_right_after_a_restart(start_cluster, change):
    cluster = start_cluster()
    leader = cluster.leader()
    # Among equals, a leader that stops chooses the last member.
    third, restarted = [node for node in cluster.nodes if node is not leader]
    with subscriber(third, "news") as listening:
        # A node's position among the messages follows the log by a second or two.
        time.sleep(2.5)
        for number in range(5):
            assert leader.call("SET", "key", number) == b"OK"
        time.sleep(0.2)
        restarted.restart()
        if change == "transfer":
            cluster.make_leader(restarted)
        else:
            leader.stop()
        assert third.call("PUBLISH", "news", "later") == 1
        assert listening.read()[2] == b"later"


@pytest.mark.long
@pytest.mark.netns
def test_a_client_of_a_follower_continues_when_the_leader_vanishes():
    with Cluster() as cluster:
        leader = cluster.leader()
        connection = cluster.follower().connect()
        assert connection.call("SET", "waits", 1) == b"OK"
        cluster.allow_elections()
        cluster.unplug(leader)
        assert [connection.call("INCR", "waits") for _ in range(3)] == [2, 3, 4]


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
def test_a_follower_delivers_replies_above_its_limit_in_parts():
    with tenants.shared_server(is_follower=True) as [leader, follower], follower.connect("modest") as client:
        assert leader.call("RPUSH", "list", *[tenants.VALUE] * 120) == 120
        assert follower.call("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
        send(client, "LPOP list 120")
        wait_until(
            lambda: memory_parts(follower)["clients"]["used"] > 1 << 20, "a part waits on the follower", timeout=20
        )
        assert client.read() == [tenants.VALUE] * 120
        # This reply arrives in one part.
        assert leader.call("RPUSH", "list", *[tenants.VALUE] * 40) == 40
        assert client.call("LPOP", "list", 40) == [tenants.VALUE] * 40


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
@pytest.mark.serial
def test_unread_replies_leave_a_follower_room_for_another_user():
    with tenants.shared_server(is_follower=True) as [leader, follower], contextlib.ExitStack() as held:
        request = tenants.modest_requests(follower)
        assert follower.call("SET", "key", tenants.VALUE) == b"OK"
        for _ in range(50):
            held.enter_context(follower.connect("greedy")).send(encode("GET", "key") * 200)
        # The follower calls the leader again only when a client has read its earlier replies.
        wait_until(
            lambda: request() or memory_parts(follower)["clients"]["used"] > 100 * len(tenants.VALUE),
            "the replies wait on the follower",
        )
        request()
        assert max(leader.peak_bytes(), follower.peak_bytes()) < tenants.CAP_BYTES


@pytest.mark.long
def test_a_follower_leaves_a_command_that_does_not_fit_to_the_leader(start_cluster):
    def await_reserved(node, mebibytes):
        wait_until(lambda: mebibytes << 20 <= memory_parts(node)["clients"]["used"], "the memory is reserved")

    cluster = start_cluster(size=2)
    leader, follower = cluster.leader(), cluster.follower()
    assert follower.call("CONFIG", "SET", "maxmemory-clients", "8mb") == b"OK"
    with follower.connect() as client:
        assert client.call("SELECT", 2) == b"OK"
        for size, holder in [(2, follower), (9, leader), (6, follower)]:
            request = encode("SET", "large", b"x" * (size << 20))
            client.send(request[:-1000])
            await_reserved(holder, size)
            client.send(request[-1000:])
            assert (client.read(), client.call("STRLEN", "large")) == (b"OK", size << 20)
        assert client.pipeline(commands("SELECT 0; EXISTS large")) == [b"OK", 0]


@pytest.fixture
def small_follower(cluster):
    """A follower that has no room for `LARGE`."""
    follower = cluster.follower()
    assert follower.call("DEL", "large", "watched", "count") in range(4)
    assert follower.call("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
    yield follower
    assert follower.call("CONFIG", "SET", "maxmemory-clients", "0") == b"OK"


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("is_queued", [False, True])
def test_a_command_that_does_not_fit_keeps_the_transaction_of_its_client(small_follower, is_queued, is_changed):
    large, rest = [("SET", "large", LARGE)], commands("MULTI; INCR count")
    with small_follower.connect() as client:
        assert client.call("WATCH", "watched") == b"OK"
        if is_changed:
            small_follower.call("SET", "watched", 1)
        replies = client.pipeline((rest + large if is_queued else large + rest) + commands("INCR count; EXEC"))
        executed = [1, b"OK", 2] if is_queued else [1, 2]
        assert set(replies[:-1]) == {b"OK", b"QUEUED"} and replies[-1] == (None if is_changed else executed)
        assert client.call("STRLEN", "large") == (0 if is_queued and is_changed else len(LARGE))
        small_follower.call("SET", "watched", 2)
        assert client.pipeline(commands("MULTI; DEL count; EXEC"))[-1] == [0 if is_changed else 1]


def test_a_command_that_does_not_fit_leaves_a_refused_transaction_refused(small_follower):
    with small_follower.connect() as client:
        client.pipeline(commands("MULTI; INCR count; NOSUCH"))
        assert "EXECABORT" in str(client.pipeline([("SET", "large", LARGE), ("EXEC",)])[-1])
        assert client.call("EXISTS", "count", "large") == 0


@pytest.mark.parametrize(
    "text",
    [
        "HELLO 3; CLIENT TRACKING ON; MULTI; SET large LARGE; CLIENT TRACKING OFF; EXEC; CLIENT TRACKINGINFO",
        "MULTI; CLIENT SETNAME a; SET large LARGE; INCR count; EXEC; CLIENT GETNAME",
        "WATCH watched; MULTI; INCR count; SET large LARGE; CLIENT SETNAME a; EXEC; CLIENT GETNAME",
        "WATCH watched; SET watched 1; MULTI; SET large LARGE; CLIENT SETNAME a; EXEC; CLIENT GETNAME",
        "MULTI; SET large LARGE; CLIENT SETNAME a; NOSUCH; EXEC; CLIENT GETNAME",
        "HELLO 3; SUBSCRIBE a; MULTI; SET large LARGE; UNSUBSCRIBE; SUBSCRIBE b; PUBLISH a 1; EXEC; PUBSUB NUMSUB a b",
        "WATCH watched; MULTI; SET large LARGE; RESET; SET watched 1; MULTI; EXISTS large; EXEC",
        "WATCH other; WATCH watched LARGE; SET watched 1; MULTI; INCR count; EXEC",
        "SUBSCRIBE a; UNSUBSCRIBE LARGE; UNSUBSCRIBE LARGE; GET LARGE; PING",
    ],
)
def test_a_command_that_does_not_fit_can_use_the_state_of_its_connection(small_follower, server, text):
    sent = [[LARGE if word == "LARGE" else word for word in command] for command in commands(text)]
    results = []
    for node in (server, small_follower):
        node.call("DEL", "large", "watched", "count")
        with node.connect() as client:
            replies = client.pipeline(sent)[text.startswith("HELLO") :]
            results.append(repr([*replies, node.call("STRLEN", "large")]).replace(LARGE.decode(), "LARGE"))
    assert results[1] == results[0]


@pytest.mark.long
def test_a_transaction_that_does_not_fit_depends_on_keys_of_another_shard_as_a_small_one(start_cluster):
    cluster = start_cluster(size=2)
    detach(cluster, 1)
    follower, replies = cluster.follower(), []
    assert follower.call("CONFIG", "SET", "maxmemory-clients", "1mb") == b"OK"
    for value in (b"small", LARGE):
        with follower.connect() as client:
            client.pipeline(commands("SELECT 1; WATCH a; SELECT 0; MULTI"))
            replies.append(repr(client.pipeline([("SET", "a", value), ("EXEC",)])))
    assert replies[1] == replies[0]


def test_a_command_that_does_not_fit_keeps_subscriptions_and_tracking(small_follower):
    with tracker(small_follower) as client:
        client.call("SUBSCRIBE", "kept")
        replies = client.pipeline([("MULTI",), ("SET", "large", LARGE), ("GET", "watched"), ("EXEC",)])
        assert (replies[-1], client.read()) == ([b"OK", None], [b"invalidate", None])
        assert small_follower.call("PUBLISH", "kept", "x") == 1
        assert client.read() == [b"message", b"kept", b"x"]


@pytest.mark.parametrize("role", ["leader", "follower"])
@pytest.mark.parametrize("kind", ["", "P", "S"])
def test_a_subscription_ends_after_the_messages_that_its_client_knows_of(cluster, role, kind):
    node = getattr(cluster, role)()
    publish = "SPUBLISH" if kind == "S" else "PUBLISH"

    def assert_message_before_end(client):
        replies = [client.read(), client.read()]
        assert any(b"known" in reply for reply in replies if isinstance(reply, list)), replies
        assert client.read()[0] == f"{kind}unsubscribe".lower().encode()

    with node.connect() as client, cluster.leader().connect() as other:
        client.call("HELLO", 3)
        for _ in range(3):
            client.call(f"{kind}SUBSCRIBE", "ending")
            send(client, f"{publish} ending known; {kind}UNSUBSCRIBE ending")
            assert_message_before_end(client)
            client.call(f"{kind}SUBSCRIBE", "ending")
            send(client, f"BLPOP ending 0; {kind}UNSUBSCRIBE ending")
            wait_until(lambda: cluster.leader().info("clients")["blocked_clients"] == "1", "the client blocks")
            assert other.pipeline(commands(f"MULTI; {publish} ending known; RPUSH ending x; EXEC"))[-1] == [1, 1]
            assert_message_before_end(client)


@pytest.mark.long
@pytest.mark.parametrize("setting", ["proto-max-bulk-len", "client-query-buffer-limit"])
def test_a_follower_takes_a_command_that_only_its_leader_allows(start_cluster, setting):
    cluster = start_cluster(size=2)
    assert cluster.follower().call("CONFIG", "SET", setting, "1mb") == b"OK"
    assert cluster.leader().call("CONFIG", "SET", setting, "4mb") == b"OK"
    with cluster.follower().connect() as client:
        assert client.call("WATCH", "other") == b"OK"
        requests = [("SET", "key", 1), ("APPEND", "key", b"x" * (3 << 20)), ("STRLEN", "key")]
        assert client.pipeline(requests) == [b"OK", (3 << 20) + 1, (3 << 20) + 1]
        with pytest.raises((Closed, ConnectionError)):
            client.pipeline([("SET", "key", b"x" * (40 << 20)), ("PING",)])
    assert cluster.leader().call("STRLEN", "key") == (3 << 20) + 1


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.parametrize("kind", ["plain", "watching", "tracking", "detached", "detached, on its leader"])
def test_a_node_holds_a_large_command_once(start_cluster, kind):
    cluster = start_cluster("--partitions 4", size=2)
    node = cluster.follower()
    if kind.startswith("detached"):
        detach(cluster, 0)
        [shard] = [shard for shard in wait_until_settled(cluster)["shards"] if 0 in shard["databases"]]
        leader = node_of(cluster, shard["leader"])
        [node] = [node for node in cluster.nodes if (node is leader) == kind.endswith("leader")]
    setup = {"watching": "WATCH other", "tracking": "CLIENT TRACKING ON"}.get(kind, "SET other 1")
    value = b"x" * (64 << 20)
    with node.connect() as client:
        assert client.call(*setup.split()) == b"OK"
        assert client.call("SET", "key", 1) == b"OK"
        before = peak_bytes(node)
        # The key exists, so no replica stores the value.
        assert client.call("SET", "key", value, "NX") is None
        assert peak_bytes(node) - before < 1.5 * len(value)
        # The shard may lack a script, and gets it together with the command.
        assert client.call("EVAL", "return #ARGV[1]", 1, "key", value[: 1 << 20]) == 1 << 20
        name = client.call("SCRIPT", "LOAD", "return redis.call('SET', KEYS[1], ARGV[1])")
        value = random.randbytes(1 << 20)
        assert client.pipeline([("EVALSHA", name, 1, "key", value), ("APPEND", "key", value)]) == [b"OK", 2 << 20]
        assert client.call("GET", "key") == value * 2


@pytest.mark.long
def test_a_transaction_in_a_detached_database_runs_no_script_that_was_meant_for_the_debugger(start_cluster):
    cluster = start_cluster("--partitions 4", size=1)
    detach(cluster, 0)
    cluster.leader().connect().pipeline([("SCRIPT", "DEBUG", "YES"), ("MULTI",), ("EVAL", COUNT, 1, "key"), ("EXEC",)])
    assert cluster.leader().call("GET", "key") is None


@pytest.mark.long
@pytest.mark.elections
def test_a_node_that_restarts_before_the_election_gets_the_scripts(start_cluster):
    cluster = start_cluster(size=2)
    leader, follower = cluster.leader(), cluster.follower()
    name = leader.call("SCRIPT", "LOAD", "return 'kept'")
    leader.restart(kill=True)
    cluster.make_leader(follower)
    wait_until(lambda: leader.info("memory")["number_of_cached_scripts"] == "1", "the restarted node has the script")
    cluster.make_leader(leader)
    assert leader.call("EVALSHA", name, 0) == b"kept"
