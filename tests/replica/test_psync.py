"""Redis and Valkey follow Larder."""

import contextlib
import itertools
import shlex
import signal
import time

import pytest

from tests.harness import Refused, Server, wait_until
from tests.harness.examples import code_blocks
from tests.harness.health import findings, wait_for_finding
from tests.harness.primary import Primary, catch_up, contents, follow
from tests.harness.programs import run_program
from tests.harness.random_writes import RandomWrites
from tests.harness.redis8 import PROGRAMS, redis8, valkey
from tests.harness.seed import SEED
from tests.harness.shards import spread
from tests.permissions.driver import PASSWORD, World
from tests.permissions.table_resp import Resp
from tests.replica.redis_replicas import (
    assert_equal,
    await_replica,
    full_sync_count,
    rdb_version_of,
    replica_lines,
    replica_of,
    verify,
)

long = pytest.mark.long
# Only the long suite has the peers.
READERS = [PROGRAMS[0], *(pytest.param(*peer.values, id=peer.id, marks=[*peer.marks, long]) for peer in PROGRAMS[1:])]


def run(server, text):
    """Runs commands that are separated by semicolons. None may fail."""
    with server.connect() as client:
        replies = client.pipeline([shlex.split(command) for command in text.split(";")])
    nested = [one for reply in replies for one in (reply if isinstance(reply, list) else [reply])]
    assert not [reply for reply in nested if isinstance(reply, Refused)], replies


@pytest.fixture
def replica(server):
    with replica_of(server) as replica:
        await_replica(replica, server)
        yield replica


@pytest.mark.parametrize("program", READERS)
def test_random_writes_during_and_after_the_full_sync(server, program):
    with contextlib.ExitStack() as stack:
        with RandomWrites(server, SEED) as writes:
            writes.wait_for_rounds(50)
            replica = stack.enter_context(replica_of(server, program))
            await_replica(replica, server)
            writes.wait_for_rounds(200)
        assert_equal(replica, server)
        assert full_sync_count(server) == 1


@long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("find", [redis8, valkey])
def test_100000_writes_with_cold_keys_kills_and_failovers(start_cluster, find):
    cluster = start_cluster("--maxmemory 2mb --partitions 4", env={"LARDER_TEST_COLD_KEYS": "yes"})
    entry = cluster.nodes[0]
    with replica_of(entry, find()) as replica:
        for turn in range(4):
            for node in cluster.nodes:
                assert node.call("CONFIG", "SET", "dump-rdb-version", rdb_version_of(replica)) == b"OK"
            with RandomWrites(entry, SEED + turn) as writes:
                # A round has 50 commands.
                for _ in range(50):
                    writes.wait_for_rounds(10)
                aborted = [("MULTI",), ("ATOMIC",), ("LPUSH", "aborted", 1), ("INCR", "aborted"), ("EXEC",)]
                with entry.connect() as client:
                    assert isinstance(client.pipeline(aborted)[-1], Refused)
            assert_equal(replica, entry)
            verify(replica, entry)
            leader = cluster.leader()
            leader.kill()
            leader.start()
            wait_until(lambda: entry.call("SET", "turn", turn) == b"OK", ignore=(OSError, EOFError))  # noqa: B023
            await_replica(replica, entry)


@long
def test_every_writing_command_reaches_the_replica(start_server):
    server = start_server("--users", shlex.quote(f"admin on >{PASSWORD} ~* &* +@all"))
    world = World(server)
    commands = [row for command in server.call("COMMAND") for row in command[-1] or [command]]
    writes = {name.decode() for name, _, flags, *_ in commands if b"write" in flags}
    with replica_of(server, redis8()) as replica:
        for row in Resp.rows:
            if (name := row.request.split()[0].lower()) in writes:
                Resp().reset(world)
                _, *arguments = shlex.split(world.fill(row.request))
                server.call(*name.split("|"), *arguments)
                await_replica(replica, server)
                assert contents(replica, has_field_ttl=True) == contents(server, has_field_ttl=True, only_redis=True), (
                    name
                )
                assert replica.call("FUNCTION", "LIST") == server.call("FUNCTION", "LIST"), name
                writes.discard(name)
        assert not writes and full_sync_count(server) == 1
        assert replica.info("stats")["unexpected_error_replies"] == "0"


@long
@pytest.mark.parametrize("find", [redis8, valkey])
def test_a_replica_that_lags_keeps_what_was_prolonged_in_time(server, find):
    changes = ["HPERSIST {} FIELDS 1 f", "HGETEX {} PERSIST FIELDS 1 f", "HEXPIRE {} 9000 FIELDS 1 f", "HSET {} f w"]
    changes += ["HSETEX {} EX 9000 FIELDS 1 f w", "HEXPIRE {} 9000 FIELDS 1 f; HPERSIST {} FIELDS 1 f"]
    commands = ["SET key v PX 200", "PERSIST key"]
    # Redis has two encodings of hashes.
    for number, (change, other) in enumerate(itertools.product(changes, ["v", "v" * 1000])):
        key = f"hash:{number}"
        commands += [f"HSET {key} f v g {other}", f"HPEXPIRE {key} 200 FIELDS 1 f", change.replace("{}", key)]
    with replica_of(server, find()) as replica:
        await_replica(replica, server)
        replica.process.send_signal(signal.SIGSTOP)
        run(server, "; ".join(["MULTI", *commands, "EXEC"]))
        time.sleep(0.3)
        replica.process.send_signal(signal.SIGCONT)
        assert server.call("HGET", "hash:0", "f") == b"v"
        assert_equal(replica, server)


def test_a_write_to_an_expired_key_begins_a_new_value(server, replica):
    assert server.call("DEBUG", "SET-ACTIVE-EXPIRE", 0) == b"OK"
    keys = "RPUSH l old; SADD e old; HSET h old 1; ZADD z 1 old; XADD x 9-9 f old; SET s old"
    run(server, keys + "".join(f"; PEXPIRE {key} 50" for key in "lehzxs"))
    time.sleep(0.1)
    run(server, keys.replace("old", "new").replace("SET s", "APPEND s"))
    assert_equal(replica, server)


@pytest.mark.parametrize("program", READERS)
def test_a_group_has_not_read_entries_that_are_added_later(server, program):
    with replica_of(server, program) as replica:
        await_replica(replica, server)
        run(server, "XADD s 1-1 a b; XGROUP CREATE s one 0 ENTRIESREAD 5; XGROUP CREATE s two 0")
        run(server, "XGROUP SETID s two 0 ENTRIESREAD 5; XADD s 2-1 a b")
        await_replica(replica, server)
        for node in (server, replica):
            groups = node.call("XINFO", "GROUPS", "s")
            assert [group[group.index(b"entries-read") + 1] for group in groups] == [1, 1]


def test_only_the_primary_removes_an_expired_key(server):
    """A command in the stream may extend a key that expires while the snapshot is written."""
    run(server, "DEBUG SET-ACTIVE-EXPIRE 0; SET session value PX 1; SET other value")
    with replica_of(server) as replica:
        await_replica(replica, server)
        assert replica.call("DBSIZE") == 3
        assert server.call("DEBUG", "SET-ACTIVE-EXPIRE", 1) == b"OK"
        wait_until(lambda: replica.call("DBSIZE") == 2, "the key is deleted")


def test_transactions_that_flush_and_swap(server, replica):
    run(
        server,
        "MSET a 1 b 2; RPUSH l 1 2 3; FUNCTION LOAD \"#!lua name=one\nredis.register_function('f', function() end)\"",
    )
    run(
        server,
        "MULTI; LSET l 0 x; MOVE l 1; FLUSHDB; RPUSH m 1; SWAPDB 0 1; LINSERT l AFTER x y; SWAPDB 1 2; SET c 3; EXEC",
    )
    assert_equal(replica, server)
    assert replica.call("FCALL_RO", "g", 0) != replica.call("FCALL_RO", "f", 0)
    run(server, "MULTI; SELECT 2; RPUSH m 2; FLUSHALL; FUNCTION FLUSH; SET d 4; EXEC")
    assert_equal(replica, server)
    assert replica.call("FUNCTION", "LIST") == [] and full_sync_count(server) == 1


def test_the_stream_follows_the_change_of_a_paged_value(start_server):
    server = start_server("--maxmemory 4mb")
    with server.connect() as client:
        for start in range(0, 100_000, 1000):
            assert (
                client.call("RPUSH", "big", *(f"{number:0100}" for number in range(start, start + 1000)))
                == start + 1000
            )
    with replica_of(server) as replica:
        await_replica(replica, server)
        before = int(replica.info("replication")["slave_repl_offset"])
        run(server, f"LINSERT big BEFORE {50_000:0100} new; LREM big 0 {7:0100}; PEXPIRE big 9000000; RENAME big other")
        run(server, "MULTI; COPY other copy DB 3; LPOP other; MOVE other 4; EXEC")
        assert_equal(replica, server)
        assert int(replica.info("replication")["slave_repl_offset"]) - before < 10_000 and full_sync_count(server) == 1


def test_a_replica_continues_within_the_backlog(server, replica):
    run(server, "SELECT 3; SET key 1")
    assert replica.call("CLIENT", "KILL", "TYPE", "master") == 1
    run(server, "SELECT 3; INCR key")
    assert_equal(replica, server)
    assert full_sync_count(server) == 1
    server.restart()
    assert_equal(replica, server)
    assert full_sync_count(server) == 2


def test_a_frozen_replica_is_disconnected_and_delays_no_writer(server, replica):
    assert (
        server.call("CONFIG", "SET", "client-output-buffer-limit", "replica 4mb 0 0", "repl-backlog-size", "1mb")
        == b"OK"
    )
    offset = replica_lines(server)[0].get("offset")
    await_replica(replica, server)
    wait_until(lambda: replica_lines(server)[0].get("offset") != offset, "the limit applies")
    replica.process.send_signal(signal.SIGSTOP)
    with server.connect() as client:
        for number in range(400):
            assert client.call("SET", number % 10, b"%100000d" % number) == b"OK"
    assert replica_lines(server) == []
    wait_until(lambda: "client-output-buffer-limit" in server.log_path.read_text(), "the connection is closed")
    replica.process.send_signal(signal.SIGCONT)
    assert_equal(replica, server)


def test_a_replica_is_listed_but_not_offered(server, replica):
    (line,) = wait_until(lambda: [line for line in replica_lines(server) if line.get("pending_bytes") == "0"])
    assert (line["ip"], line["port"], line["state"]) == ("127.0.0.1", str(replica.port), "online")
    assert server.info("replication")["connected_slaves"] == "0" and server.call("ROLE")[2] == []
    assert server.call("WAIT", 1, 1) == 0


def test_jobs_blobs_and_documents_are_left_out_with_a_finding(server, replica):
    assert "replica-incomplete" not in findings(server)
    run(
        server,
        "SET target old; ADDJOB queue job 0; BLOB CREATE files; BLOB PUT files a b; JSON.SET doc . {}; BF.ADD filter a",
    )
    run(server, "RENAME doc target")
    wait_for_finding(server, "replica-incomplete")
    with replica_of(server) as second:
        for one in (replica, second):
            await_replica(one, server)
            assert one.call("KEYS", "*") == [b"marker"] and one.info("stats")["unexpected_error_replies"] == "0"


def test_a_replica_with_the_modules_gets_documents_and_filters(start_server):
    primary, replica = start_server("--replica-modules all"), start_server()
    run(primary, "JSON.SET doc . [1]; BF.ADD filter a; PEXPIRE doc 9000000")
    assert replica.call("REPLICAOF", primary.host, primary.port) == b"OK"
    await_replica(replica, primary)
    run(primary, "JSON.ARRAPPEND doc . 2; BF.ADD filter b; JSON.SET other . 3")
    await_replica(replica, primary)
    for key in ("doc", "filter", "other"):
        assert [replica.call(verb, key) for verb in ("DUMP", "PEXPIRETIME")] == [
            primary.call(verb, key) for verb in ("DUMP", "PEXPIRETIME")
        ]


def test_a_write_that_a_failover_may_undo_is_not_sent(start_cluster):
    cluster = start_cluster()
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    with replica_of(leader) as replica, leader.connect() as client:
        await_replica(replica, leader)
        for node in followers:
            node.kill()
        client.send(b"SET undone value\r\n")
        wait_until(lambda: replica.info("replication")["master_link_status"] == "down", "the leader steps down")
        assert replica.call("EXISTS", "undone") == 0


@long
def test_spreading_closes_the_link(start_cluster):
    cluster = start_cluster()
    entry = cluster.follower()
    run(entry, "; ".join(f"SET key{number} value" for number in range(100)))
    with replica_of(entry) as replica:
        await_replica(replica, entry)
        spread(cluster, 0, 2)
        wait_until(lambda: replica.info("replication")["master_link_status"] == "down", "the link is closed")
        assert replica.call("DBSIZE") == 101
        assert "larder export" in str(entry.call("PSYNC", "?", -1))


def test_the_link_needs_permission_to_read_everything(server):
    for name, rules in {"some": "~app:* +@all", "db": "~* db=0 +@all", "reader": "~* +@read"}.items():
        assert server.call("ACL", "SETUSER", name, "on", ">pw", *rules.split()) == b"OK"
        with server.connect(name, "pw") as client:
            assert "NOPERM" in str(client.call("PSYNC", "?", -1)), name
    run(server, "ACL SETUSER replica on >pw %R~* +psync +replconf +ping")
    with Primary("--masteruser replica --masterauth pw --replicaof", server.host, server.port) as replica:
        replica.start()
        await_replica(replica, server)


@pytest.mark.parametrize("program", READERS)
def test_payloads_and_snapshots_suit_their_reader(server, program, tmp_path):
    run(server, "HSET h f v g w; HEXPIRE h 9000 FIELDS 1 f; XADD x IDMP p m * f v")
    with Primary(program=program) as reader:
        reader.start()
        version = rdb_version_of(reader)
        assert server.call("CONFIG", "SET", "dump-rdb-version", version) == b"OK"
        expected = contents(server, has_field_ttl=12 <= version)
        for key, fits in [(b"h", 12 <= version), (b"x", version == 14)]:
            payload = server.call("DUMP", key)
            if fits:
                assert reader.call("RESTORE", key, 0, payload) == b"OK"
                assert contents(reader, has_field_ttl=True)[0, key] == expected[0, key]
            else:
                assert "cannot hold" in str(payload)
        reader.kill()
        run_program("redis-cli", "-p", server.port, "--rdb", reader.dir / "dump.rdb")
        reader.start()
        assert contents(reader, has_field_ttl=12 <= version) == expected


@long
def test_the_round_trip_of_the_manual(server: Server):
    """Larder follows Redis, is promoted, Redis follows Larder, and is promoted again."""
    (block,) = [block for block in code_blocks("docs/from-redis.md", "sh") if "REPLICAOF larder.internal" in block]
    (switch,) = [block for block in code_blocks("docs/from-redis.md", "sh") if "pending_bytes" in block]

    def run_printed(line):
        ports = {"redis.internal": redis.port, "larder.internal": server.port}
        _, _, host, *words = shlex.split(
            line.replace("larder.internal 6379", f"127.0.0.1 {server.port}"), comments=True
        )
        assert not run_program("redis-cli", "-e", "-p", ports[host], *words).returncode

    with Primary(program=redis8()) as redis:
        redis.start()
        with RandomWrites(redis, SEED) as first:
            follow(server, redis)
            first.wait_for_rounds(50)
        catch_up(server, redis)
        wait_until(lambda: server.info("replication")["replicaof_stale_keys"] == "0")
        assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
        with RandomWrites(server, SEED + 1) as second:
            for line in block.splitlines():
                run_printed(line)
            wait_until(lambda: replica_lines(server))
            second.wait_for_rounds(50)
        for line in switch.splitlines():
            run_printed(line)
            if "pending_bytes" in line:
                wait_until(lambda: replica_lines(server)[0].get("pending_bytes") == "0", "Redis has all writes")
        assert redis.call("ROLE")[0] == b"master"
        found = contents(redis, has_field_ttl=True)
        assert found == contents(server, has_field_ttl=True)
        assert found[5, b"rounds"][1] == [
            b"%d" % number for count in (first.round_count, second.round_count) for number in range(count)
        ]


@pytest.mark.parametrize("program", READERS)
def test_default_settings_lose_no_transaction(server, program):
    with Primary("--replicaof", server.host, server.port, program=program) as replica:
        replica.start()
        await_replica(replica, server)
        run(server, "MULTI; HSETEX h EX 9000 FIELDS 1 f v; XADD x IDMP p m * f v; SET key value; EXEC")
        assert_equal(replica, server)


def test_a_count_that_the_replica_has_cached_becomes_stale(server, replica):
    for start in (0, 5000, 10_000):
        assert server.call("PFADD", "visitors", *range(start, start + 5000)) == 1
        await_replica(replica, server)
        assert replica.call("PFCOUNT", "visitors") == pytest.approx(start + 5000, rel=0.03)


@long
def test_what_a_former_leader_has_replayed_does_not_reach_its_next_replica(start_cluster):
    cluster = start_cluster("--partitions 1")
    first, second = cluster.leader(), cluster.follower()
    with replica_of(first) as replica:
        run(first, "RPUSH list a b")
        await_replica(replica, first)
        assert replica.call("REPLICAOF", "NO", "ONE") == b"OK"
        run(second, "CLUSTER FAILOVER; LINSERT list BEFORE b x")
        run(first, "CLUSTER FAILOVER")
        assert replica.call("REPLICAOF", first.host, first.port) == b"OK"
        wait_until(lambda: replica.call("LLEN", "list") == 3, "the replica has loaded the snapshot")
        run(first, "LINSERT list BEFORE a y")
        assert_equal(replica, first)


@long
def test_the_leader_learns_what_a_replica_has_told_a_follower(start_cluster):
    cluster = start_cluster("--dump-rdb-version 14")
    entry = cluster.follower()
    run(entry, "HSETEX h EX 9000 FIELDS 1 f v")
    with replica_of(entry, valkey()) as replica:
        assert_equal(replica, entry)
        assert [line["port"] for line in replica_lines(cluster.leader())] == [str(replica.port)]


def test_a_library_that_would_stop_redis_is_left_out(server):
    assert server.call(
        "FUNCTION", "LOAD", "#!lua name=valkey\nlocal api = server or redis\napi.register_function('f', function() end)"
    )
    assert server.call(
        "FUNCTION",
        "LOAD",
        "#!lua name=both\n-- not server.register_function\nredis.register_function('g', function() end)",
    )
    with replica_of(server) as replica:
        await_replica(replica, server)
        assert [library[1] for library in replica.call("FUNCTION", "LIST")] == [b"both"]
        wait_for_finding(server, "replica-incomplete")
