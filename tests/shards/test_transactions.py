"""Commands and transactions over several slots of a spread database."""

import contextlib
import hashlib

import pytest

from tests.crash.transaction_clients import Appending, Transactions, atomically, audit, check_history, open_bank
from tests.harness import Background, Cluster, Refused, encode, wait_until
from tests.harness.catalog import change
from tests.harness.shards import groups, key_in, node_of, shards_of, spread
from tests.operations.recovery import mark, restored, wait_until_archived
from tests.shards.test_backup import back_up
from tests.shards.test_faults import eventually
from tests.shards.test_routing import is_error


@pytest.fixture(scope="module")
def shared():
    with Cluster("--partitions 4 --notify-keyspace-events KEA") as cluster:
        spread(cluster, 0, 4)
        yield cluster


def fresh_keys(cluster, prefix):
    """Returns an absent key of each shard, in the order in which they are locked."""
    shards = sorted(shards_of(cluster.nodes[0], 0), key=lambda shard: shard["shard"])
    keys = [key_in(shard, prefix).encode() for shard in shards]
    cluster.nodes[0].call("DEL", *keys)
    return keys


def wait_for_info(node, name, count):
    eventually(lambda: node.info("clients")[name] == str(count), f"{name} is {count}")


def run_transactions(clients, count):
    wanted = clients.answer_count + count
    wait_until(lambda: wanted <= clients.answer_count, "the clients make progress")


@pytest.mark.long
def test_concurrent_transactions_are_strictly_serializable(sharded):
    open_bank(sharded.nodes[0])
    clients = Transactions(sharded.nodes, "calm")
    with clients.running(pause_s=0):
        run_transactions(clients, 600)
    clients.check()


def test_the_checker_finds_planted_anomalies():
    write = Appending(b"1", ["a", "b"], 1, 2)
    for others, final in [
        ([], {"a": [b"1"], "b": []}),
        ([Appending(b"2", ["a", "b"], 1, 2)], {"a": [b"1", b"2"], "b": [b"2", b"1"]}),
        ([Appending(b"2", [], 1, 2, seen={"a": [b"1"], "b": []})], {"a": [b"1"], "b": [b"1"]}),
        ([Appending(b"2", [], 3, 4, seen={"a": []})], {"a": [b"1"], "b": [b"1"]}),
    ]:
        with pytest.raises(AssertionError):
            check_history([write, *others], final)


def test_a_transaction_has_the_replies_of_one_server(sharded):
    a, b, c, d = fresh_keys(sharded, "multi")
    with sharded.nodes[1].connect() as client:
        commands = [
            ("MSET", a, 1, b, "x"),
            ("INCR", b),
            ("PING",),
            ("RPUSH", c, 1),
            ("MGET", d, a),
            ("KEYS", c),
            ("MSET", a, 1, b),
        ]
        replies = atomically(client, *commands)
        assert is_error(replies.pop(), "ERR wrong number") and is_error(replies.pop(1), "ERR value is not")
        assert replies == [b"OK", b"PONG", 1, [None, b"1"], [c]]
        assert atomically(client, ("INCR", a), ("RENAME", a, d), ("INCR", d), ("SELECT", 1)) == [2, b"OK", 3, b"OK"]
        assert client.pipeline([("GET", d), ("SELECT", 0), ("MGET", a, d)]) == [None, b"OK", [None, b"3"]]


def test_a_change_of_any_watched_key_aborts_all_shards(sharded):
    keys = fresh_keys(sharded, "watch")
    with sharded.nodes[0].connect() as client, sharded.nodes[2].connect() as other:
        for changed in keys:
            assert client.call("WATCH", *keys) == b"OK"
            assert other.pipeline([("SET", changed, 1), ("DEL", changed)]) == [b"OK", 1]
            assert atomically(client, ("SET", keys[1], 1), ("SET", keys[2], 1)) is None
            assert client.call("EXISTS", *keys) == 0
        assert is_error(client.pipeline([("MULTI",), ("WATCH", keys[0]), ("DISCARD",)])[1], "ERR WATCH inside")
        client.call("WATCH", *keys)
        assert atomically(client, ("INCR", keys[1]), ("INCR", keys[2])) == [1, 1]


def test_scripts_and_functions_use_the_slots_of_their_declared_keys(sharded):
    a, b, c, _ = fresh_keys(sharded, "script")
    chase = "local name = redis.call('GET', '{' .. KEYS[1] .. '}name') return redis.call('INCR', '{' .. KEYS[2] .. '}' .. name)"
    library = "#!lua name=across\nredis.register_function('move', function(keys) return redis.call('RENAME', unpack(keys)) end)"
    count = b"return redis.call('INCR', KEYS[1])"
    with sharded.nodes[2].connect() as client:
        client.call("MSET", b"{%s}name" % a, "n", b"{%s}n" % b, 6)
        assert client.call("EVAL", chase, 2, a, b) == 7
        wait = "redis.call('DEL', KEYS[2]) repeat until redis.call('GET', '{' .. KEYS[1] .. '}name') return 1"
        assert client.call("EVAL", wait, 2, a, b) == 1
        assert client.call("EVAL", count, 1, a) == 1
        assert atomically(client, *(("EVALSHA", hashlib.sha1(count).hexdigest(), 1, key) for key in (a, b, c))) == [
            2,
            1,
            1,
        ]
        assert client.call("FUNCTION", "LOAD", "REPLACE", library) == b"across"
        assert client.pipeline([("FCALL", "move", 2, a, c), ("MGET", a, c)]) == [b"OK", [None, b"2"]]


def test_a_restricted_user_stays_restricted_in_every_shard(sharded):
    a, b, *_ = fresh_keys(sharded, "ann")
    change(sharded.leader(), "ACL", "SETUSER", "ann", "on", ">pw", "~ann*", "+@all", "-lpop", "-del")
    with sharded.nodes[1].connect("ann", "pw") as client:
        assert is_error(client.call("RENAME", a, "other"), "NOPERM")
        assert client.pipeline([("RPUSH", a, 1), ("LMOVE", a, b, "LEFT", "LEFT")]) == [1, b"1"]
        delete = ("EVAL", "return redis.call('DEL', KEYS[1])")
        assert "ACL failure" in str(atomically(client, ("SET", a, 1), (*delete, 1, b))[1])
        assert "ACL failure" in str(client.call(*delete, 2, b, a))
        assert client.call("EXISTS", a, b) == 2


def test_copies_keep_deadlines_events_and_media_types(sharded):
    a, b, *_ = fresh_keys(sharded, "event")
    with sharded.nodes[0].connect() as client, sharded.nodes[1].connect() as listener:
        listener.call("SUBSCRIBE", "__keyevent@0__:rename_to")
        assert client.pipeline([("SET", a, 1, "EXAT", 1 << 32), ("RENAME", a, b), ("EXPIRETIME", b)])[2] == 1 << 32
        assert listener.read()[2] == b
        atomically(client, ("SET", a, "text", "MEDIATYPE", "text/csv"), ("COPY", a, b, "REPLACE"), ("SET", a, "plain"))
        assert client.pipeline([("MGET", a, b), ("RENAME", b, a)]) == [[b"plain", b"text"], b"OK"]
        assert b"text/csv" in client.call("GETVER", a, "MEDIATYPE")


def test_documents_and_filters_cross_shards(sharded):
    a, b, c, d = fresh_keys(sharded, "modules")
    document = '{"n":1,"text":"%s"}' % ("x" * 5000)
    with sharded.nodes[0].connect() as client:
        assert client.call("JSON.MSET", a, "$", document, b, "$", document) == b"OK"
        assert client.call("JSON.MSET", a, "$.n", 20, b, "$.n", 30) == b"OK"
        assert client.call("JSON.MGET", a, b, "$.n") == [b"[20]", b"[30]"]
        assert atomically(client, ("BF.ADD", c, "x"), ("RENAME", c, d), ("BF.ADD", d, "y")) == [1, b"OK", 1]
        assert client.call("BF.MEXISTS", d, "x", "y", "z") == [1, 1, 0]


def test_blocked_commands_are_served_from_any_shard(sharded):
    node, keys = sharded.nodes[0], fresh_keys(sharded, "blocked")
    a, b, c, _ = keys
    entries, groups_made = (
        [[b, [[b"1-0", [b"f", b"v"]]]]],
        [("XGROUP", "CREATE", key, "g", 0, "MKSTREAM") for key in (a, b)],
    )
    for before, blocking, writes, expected in [
        ([], ("BLPOP", a, b, c, 0), [("RPUSH", c, "late"), ("RPUSH", b, "early")], [b, b"early"]),
        ([], ("BLPOP", b, 0), [("RPUSH", a, 1), ("RPUSH", b, 2)], [b, b"2"]),
        ([], ("BLMOVE", b, a, "RIGHT", "LEFT", 0), [("RPUSH", b, 1, 2)], b"2"),
        ([], ("BZMPOP", 0, 2, a, b, "MAX"), [("ZADD", b, 1, "x")], [b, [[b"x", b"1"]]]),
        ([], ("XREAD", "BLOCK", 0, "STREAMS", a, b, "$", "$"), [("XADD", b, 1, "f", "v")], entries),
        (
            groups_made,
            ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", a, b, ">", ">"),
            [("XADD", b, 1, "f", "v")],
            entries,
        ),
    ]:
        with node.connect() as client, sharded.nodes[1].connect() as writer:
            client.pipeline([("DEL", *keys), *before])
            client.send(encode(*blocking))
            wait_for_info(node, "blocked_clients", 1)
            atomically(writer, *writes)
            assert client.read() == expected, blocking
    assert node.call("DEL", *keys) and node.call("BRPOP", *keys, 0.05) is None
    assert is_error(node.call("BLMPOP", 0, 3, a, b, "LEFT"), "ERR syntax")
    waiter = Background(node.call, "GETJOB", "FROM", *keys)
    wait_for_info(node, "blocked_clients", 1)
    job = node.call("ADDJOB", c, "body", 0)
    assert waiter.result() == [[c, job, b"body"]]


def test_each_element_goes_to_one_of_many_blocked_clients(sharded):
    keys = fresh_keys(sharded, "many")
    with sharded.nodes[0].connect() as leaving:
        leaving.send(encode("BRPOP", *keys, 0))
        wait_for_info(sharded.nodes[0], "blocked_clients", 1)
    wait_for_info(sharded.nodes[0], "blocked_clients", 0)
    waiters = [Background(node.call, "BRPOP", *keys, 0) for node in sharded.nodes * 4]
    for node in sharded.nodes:
        wait_for_info(node, "blocked_clients", 4)
    eventually(
        lambda: sum(int(node.info("clients")["total_blocking_keys"]) for node in sharded.nodes) == 4, "they wait"
    )
    for number in range(12):
        sharded.nodes[0].call("LPUSH", keys[number % 4], number)
    assert sorted(int(waiter.result()[1]) for waiter in waiters) == list(range(12))


def test_a_setting_applies_to_the_next_command_in_any_shard(sharded):
    key, node = keys_by_leader(sharded)[0]
    for count in (1, 2, 3):
        commands = [
            ("DEL", key),
            ("CONFIG", "SET", "stream-node-max-entries", count),
            *[("XADD", key, "*", "f", "v")] * 4,
        ]
        with node.connect() as client:
            assert client.pipeline([*commands, ("XTRIM", key, "MAXLEN", "~", 0, "LIMIT", count)])[-1] == count


def test_the_trial_predicts_the_limits_and_a_refusal_changes_nothing(start_cluster):
    cluster = start_cluster(
        "--partitions 2 --cross-slot-copy-bytes 10kb --maxmemory 1 --collection-page-bytes 512", size=1
    )
    client = cluster.nodes[0].connect()
    client.call("RPUSH", "b", *(f"element {number:030}" for number in range(2000)))
    client.call("SADD", "set", *(f"member {number}" for number in range(100)))
    # b and c are in different slots of one shard.
    type_of_c = ("EVAL", "return redis.call('TYPE', 'c')", 1)
    with_queue = ("EVAL", "redis.call('QLEN', KEYS[1]) return redis.call('TYPE', 'c')", 1, "jobs")
    refused = [("COPY", "b", "a"), ("COPY", "b", "c"), ("EVAL", "redis.call('COPY', KEYS[1], 'c')", 1, "b"), with_queue]
    accepted = [("COPY", "b", "{b}1"), ("RPOPLPUSH", "b", "a"), ("SUNIONSTORE", "union", "set"), ("DEL", "a", "c")]
    accepted.append((*type_of_c, "b"))
    assert client.call("CLUSTER", "SPREAD", 0, "TRY") == b"OK"
    assert not any(isinstance(client.call(*command), Refused) for command in refused + accepted)
    atomically(client, ("SET", "x", 1), ("SET", "y", 1))
    atomically(client, ("SET", "x", 1), ("CLIENT", "SETNAME", "x"))
    client.pipeline([("SET", "x", 1), ("GET", "y"), ("SET", "{x}1", 1)])
    client.pipeline([("SET", "x", 1), ("SET", "y", 1), ("SET", "z", 1)])
    trial = wait_until(
        lambda: [row for row in groups(cluster.nodes[0])["databases"] if row["would-reorder"]], "all is counted"
    )[0]
    assert (trial["would-refuse"], trial["would-reorder"]) == (5, 1)
    assert "1 pipelines wrote to several slots" in cluster.nodes[0].cli("shards").stdout
    spread(cluster, 0, 2)
    assert all(is_error(client.call(*command), "CROSSSLOT") for command in refused)
    assert client.call("EXISTS", "a", "c") == 0
    assert [client.call(*command) for command in accepted] == [0, b"element %030d" % 1998, 100, 1, b"none"]
    assert client.call("CONFIG", "SET", "maxmemory-policy", "noeviction") == b"OK"
    eventually(lambda: all(is_error(client.call("SET", key, 1), "OOM") for key in "ac"), "memory is full")
    assert is_error(atomically(client, ("DEL", "b"), ("SET", "a", 2)), "EXECABORT", "OOM")
    assert client.call("DEL", "b", "x") == 2


@contextlib.contextmanager
def holding_locks(node, *commands):
    """Prepares a transaction, whose first shard then runs a script until the block ends."""
    with node.connect() as client:
        client.send(
            b"".join(encode(*words) for words in [("MULTI",), ("EVAL", "while true do end", 0), *commands, ("EXEC",)])
        )
        yield
        eventually(lambda: node.call("SCRIPT", "KILL") == b"OK", "the script is slow enough to be killed")
        for _ in range(len(commands) + 3):
            client.read()


def test_only_the_keys_of_a_transaction_wait_for_it(sharded):
    (a, primary), (b, other) = keys_by_leader(sharded)
    neighbour, third = f"{{{b}}}neighbour", fresh_keys(sharded, "third")[-1]
    other.call("DEL", b, neighbour)
    with holding_locks(other, ("SET", a, 1), ("SET", b, 1)):
        wait_until(lambda: int(other.info("clients")["locking_transactions"]), "the key is locked")
        locked = Background(other.call, "GET", b)
        assert other.call("INCR", neighbour) == 1
        assert other.call("MSET", neighbour, 2, third, 2) == b"OK"
        assert not locked.done()
    locked.result()
    wait_for_info(primary, "locking_transactions", 0)


@pytest.mark.long
def test_a_killed_script_is_not_repeated_after_its_locks_have_expired(start_cluster):
    cluster = start_cluster("--partitions 2", size=1)
    (node,) = cluster.nodes
    spread(cluster, 0, 2)
    with node.connect() as client:
        client.send(encode("EVAL", "while true do end", 2, "a", "b"))
        wait_for_info(node, "locking_transactions", 2)
        wait_for_info(node, "locking_transactions", 0)
        eventually(lambda: node.call("SCRIPT", "KILL") == b"OK", "the script is slow enough to be killed")
        assert is_error(client.read(), "ERR Script killed")


@pytest.mark.long
@pytest.mark.elections
def test_backups_and_recoveries_have_whole_transactions(start_cluster, tmp_path):
    archive = tmp_path / "archive"
    cluster = start_cluster("--partitions 4 --archive-interval 1 --archive", archive, size=2)
    node, clients, sources = cluster.nodes[0], Transactions(cluster.nodes, "saved"), []
    open_bank(node)
    spread(cluster, 0, 4)
    back_up(node, archive)
    wait_until_archived(node)
    with clients.running(pause_s=0):
        for number in range(3):
            run_transactions(clients, 40)
            sources += [(archive, "--until", mark(node)), (back_up(cluster.nodes[number % 2], tmp_path / str(number)),)]
        wait_until_archived(node)
        for one in cluster.nodes:
            one.kill()
    for source in [*sources, (archive, "--until", "latest")]:
        with restored(*source) as server:
            audit(server)


def keys_by_leader(cluster):
    """Returns a key and its leader for two shards with different leaders, in the order in which they are locked."""
    first, *others = sorted(shards_of(cluster.nodes[0], 0), key=lambda shard: shard["shard"])
    second = next(shard for shard in others if shard["leader"] != first["leader"])
    return [(key_in(shard), node_of(cluster, shard["leader"])) for shard in (first, second)]


def test_a_locked_key_does_not_expire_between_the_steps(sharded):
    (a, primary), (b, other) = keys_by_leader(sharded)
    late = "repeat local t = redis.call('TIME') until t[1] * 1000 + t[2] / 1000 > ARGV[1] + 200 return 1"
    with other.connect() as client:

        def attempt():
            deadline = client.pipeline([("SET", b, 5, "PX", 400), ("WATCH", b), ("PEXPIRETIME", b)])[2]
            return 0 < deadline and atomically(client, ("EVAL", late, 0, deadline), ("SET", a, 1), ("INCR", b))

        assert wait_until(attempt, "the transaction begins in time") == [1, b"OK", 6]
    assert primary.call("GET", b) is None


@pytest.mark.long
def test_a_failing_node_does_not_make_a_pipeline_repeat_its_other_writes(sharded):
    pair = keys_by_leader(sharded)
    (a, failing), (b, healthy) = sorted(pair, key=lambda one: one[1] is sharded.leader())
    with healthy.connect() as client:
        assert client.call("MSET", a, 0, b, 0) == b"OK"
        sharded.allow_elections()
        failing.pause()
        client.send(encode("INCR", a) + encode("INCR", b))
        eventually(lambda: healthy.call("GET", b) == b"1", "the healthy shard has written")
        failing.restart(kill=True)
        assert [client.read(), client.read(), client.call("MGET", a, b)] == [1, 1, [b"1", b"1"]]
