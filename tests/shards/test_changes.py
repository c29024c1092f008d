"""CLUSTER DETACH and CLUSTER SPREAD while clients work, and shards that follow the nodes."""

import pytest

from tests.harness import Authority, Refused, encode, wait_until
from tests.harness.catalog import accepts, change
from tests.harness.features import start_pending_cluster, upgrade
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


def call_in(node, db, *commands):
    with node.connect() as client:
        return client.pipeline([("SELECT", db), *commands])[1:]


def write(node, db, *commands):
    assert not [reply for reply in call_in(node, db, *commands) if isinstance(reply, Refused)]


def expect(node, db, commands, replies):
    assert call_in(node, db, *commands) == replies


def replica_numbers(node):
    return {int(path.name) for path in node.dir.glob("shards/[0-9][0-9][0-9][0-9]")}


@pytest.mark.long
def test_a_database_with_keys_needs_a_trial_without_refusals(start_cluster):
    node = start_cluster(size=1).nodes[0]
    call_in(node, 2, ("MSET", "a", 1, "b", 2))
    assert "--try" in str(node.call("CLUSTER", "SPREAD", 2))
    assert node.call("CLUSTER", "SPREAD", 2, "TRY") == b"OK"
    assert call_in(node, 2, ("MGET", "a", "b"), ("RENAME", "a", "c")) == [[b"1", b"2"], b"OK"]
    assert call_in(node, 2, ("EVAL", "return redis.call('TYPE', 'b')", 1, "c")) == [b"string"]
    assert call_in(node, 2, ("EVAL", "return redis.call('DBSIZE')", 1, "c")) == [2]
    wait_until(lambda: groups(node)["databases"][0]["would-refuse"] == 1, "the command is counted")
    assert "CROSSSLOT" in str(node.call("CLUSTER", "SPREAD", 2))
    assert node.call("CLUSTER", "SPREAD", 2, "CANCEL") == node.call("CLUSTER", "DETACH", 2, "TRY") == b"OK"
    assert call_in(node, 2, ("RENAME", "c", "a")) == [b"OK"]
    assert node.call("CLUSTER", "DETACH", 2) == b"OK"
    assert node.call("CLUSTER", "SPREAD", 5, "SHARDS", 2) == b"OK", "an empty database needs no trial"
    wait_until(lambda: len(groups(node)["shards"]) == 4 and groups(node)["settled"], "the shards exist")
    assert "never join" in str(node.call("CLUSTER", "DETACH", 5))
    assert "from 2 to" in str(node.call("CLUSTER", "SPREAD", 5, "SHARDS", 1))


@pytest.mark.long
def test_shards_need_a_cluster_that_is_upgraded(start_cluster, server):
    assert isinstance(server.call("CLUSTER", "DETACH", 1), Refused)
    cluster = start_pending_cluster(start_cluster, 1)
    assert "larder cluster upgrade" in str(cluster.nodes[0].call("CLUSTER", "DETACH", 1))
    upgrade(cluster.nodes[0])
    detach(cluster, 1)


@pytest.mark.long
@pytest.mark.parametrize("kill", [False, True], ids=["stopped", "killed"])
def test_values_versions_and_expiry_survive_splits_and_restarts(start_cluster, kill):
    cluster = start_cluster("--maxmemory 24mb --segment-bytes 1mb", size=1)
    node, keys = cluster.nodes[0], [f"key-{number}" for number in range(24)]
    writes = [
        lambda key: ("SET", key, key * 100_000),
        lambda key: ("HSETEX", f"h{key}", "EX", 9000, "FIELDS", 1, "field", key),
        lambda key: ("RPUSH", f"l{key}", *range(300)),
        lambda key: ("XADD", f"x{key}", "*", "field", key),
        lambda key: ("SET", f"t{key}", 1, "EX", 9000),
        lambda key: ("ADDJOB", f"q{key}", key * 2000, 0),
    ]
    reads = [("GETVER", "%s"), ("HPEXPIRETIME", "h%s", "FIELDS", 1, "field"), ("LRANGE", "l%s", 0, -1)]
    reads += [("XRANGE", "x%s", "-", "+"), ("PEXPIRETIME", "t%s"), ("QPEEK", "q%s", 1)]
    commands = [(name, pattern % key, *rest) for key in keys for name, pattern, *rest in reads]
    for db in (1, 2):
        write(node, db, *(command(key) for key in keys for command in writes), ("SET", "db", db))
    assert node.call("SWAPDB", 1, 2) == b"OK"
    before = {db: call_in(node, db, ("GET", "db"), ("DBSIZE",), *commands) for db in (1, 2)}
    spread(cluster, 1, 4)
    for _ in range(2):
        for db in (1, 2):
            assert call_in(node, db, ("GET", "db"), ("DBSIZE",), *commands) == before[db]
        node.restart(kill=kill)
        wait_until_settled(cluster)


def test_a_waiting_client_follows_its_key_and_a_watch_fails(start_cluster):
    cluster = start_cluster(size=1)
    node = cluster.nodes[0]
    with node.connect() as waiter, node.connect() as watcher:
        for client in waiter, watcher:
            client.call("SELECT", 1)
        for split in (lambda: detach(cluster, 1), lambda: spread(cluster, 1, 2)):
            # This key is in the upper half of the slots, which is the one that moves.
            assert watcher.call("WATCH", "a") == b"OK"
            waiter.send(encode("BLPOP", "{a}list", 0))
            wait_until(lambda: node.info("clients")["blocked_clients"] != "0", "the client is blocked")
            split()
            call_in(node, 1, ("SET", "a", "changed"), ("RPUSH", "{a}list", "x"))
            assert waiter.read() == [b"{a}list", b"x"]
            assert watcher.pipeline([("MULTI",), ("SET", "a", "lost"), ("EXEC",), ("GET", "a")])[2:] == [
                None,
                b"changed",
            ]


@pytest.mark.long
def test_a_blocked_xread_keeps_its_last_id_across_splits(start_cluster):
    cluster = start_cluster(size=1)
    node = cluster.nodes[0]

    def blocked_client(key):
        client = node.connect()
        client.send(encode("SELECT", 1) + encode("XREAD", "BLOCK", 0, "STREAMS", key, "$"))
        assert client.read() == b"OK"
        wait_until(lambda: node.info("clients")["blocked_clients"] != "0", "the client is blocked")
        return client

    # The stream is in the half that moves. A reader that resolved `$` again would wait for an entry after 5-0.
    for split in (lambda: detach(cluster, 1), lambda: spread(cluster, 1, 2)):
        write(node, 1, ("DEL", "a"), ("XADD", "a", "1-0", "field", "old"))
        with blocked_client("a") as reader:
            write(node, 1, ("XSETID", "a", "5-0"))
            split()
            write(
                node,
                1,
                ("XSETID", "a", "1-0"),
                ("XADD", "a", "2-0", "field", "new"),
                ("XADD", "a", "6-0", "field", "last"),
            )
            assert reader.read()[0][1][0] == [b"2-0", [b"field", b"new"]]


@pytest.mark.long
@pytest.mark.elections
def test_a_blocked_xread_misses_no_entry_in_a_failover(start_cluster):
    cluster = start_cluster()
    detach(cluster, 1)
    change(cluster.leader(), "ACL", "SETUSER", "reader", "on", ">secret", "~*", "+select", "+xread")
    write(cluster.nodes[0], 1, ("XADD", "news", "1-0", "field", "old"))
    leader = node_of(cluster, shards_of(cluster.leader(), 1)[0]["leader"])
    dialed, other = (node for node in cluster.nodes if node is not leader)
    wait_until(lambda: accepts(dialed, "reader", "secret"), "the node knows the user")
    with dialed.connect("reader", "secret") as reader:
        reader.send(encode("SELECT", 1) + encode("XREAD", "BLOCK", 0, "STREAMS", "none", "news", "$", "$"))
        assert reader.read() == b"OK"
        wait_until(lambda: "cmdstat_xread" in leader.info("commandstats"), "the command has reached the shard")
        # The dialed node repeats the command only after the entry has been added.
        dialed.pause()
        leader.restart(kill=True)
        wait_until(
            lambda: call_in(other, 1, ("XADD", "news", "2-0", "field", "new"), ("XLEN", "news"))[1] == 2,
            "an entry is added",
        )
        dialed.resume()
        wait_until_settled(cluster)
        write(other, 1, ("XADD", "news", "*", "field", "last"))
        [[key, entries]] = reader.read()
        assert (key, entries[0]) == (b"news", [b"2-0", [b"field", b"new"]])


@pytest.mark.long
@pytest.mark.elections
def test_shards_use_tls_between_nodes(start_cluster, tmp_path):
    authority = Authority(tmp_path / "authority", "authority")
    certificate, key = authority.sign("node")
    files = ["--tls-cert-file", certificate, "--tls-key-file", key, "--tls-ca-cert-file", authority.certificate]
    cluster, keys = start_cluster("--partitions 4 --cluster-tls", *files), ["a", "b"]
    value = bytes(1 << 20)
    write(cluster.nodes[0], 1, *(("SET", key, value) for key in keys))
    spread(cluster, 1, 2)
    for node in cluster.nodes:
        write(node, 1, *(("INCR", f"{{{key}}}count") for key in keys))
        expect(node, 1, [("MGET", *keys)], [[value, value]])
    node_of(cluster, shards_of(cluster.leader(), 1)[1]["leader"]).kill()
    for node in cluster.running():
        expect(node, 1, [("MGET", *keys), ("DBSIZE",)], [[value, value], 4])


@pytest.mark.long
def test_each_of_six_nodes_has_only_one_of_two_equal_databases(start_cluster):
    cluster = start_cluster("--partitions 4", size=6)
    for db in (1, 2):
        request(cluster, "DETACH", db)
    wait_until(lambda: len(wait_until_settled(cluster)["shards"]) == 3, "both databases are detached")
    for db in (1, 2):
        write(cluster.leader(), db, *(("SET", f"key-{number}", bytes(4000)) for number in range(4000)))

    def largest_part():
        total = sum(shards_of(cluster.leader(), db)[0]["used-memory"] for db in (1, 2))
        part = max(int(node.info("memory")["used_memory"]) for node in cluster.nodes) / total
        assert total > 2 * 4000 * 4000 and part <= 0.6, (total, part)
        return part

    print(
        f"the fullest node has {wait_until(largest_part, 'the memory is divided', ignore=TRANSIENT):.2f} of the memory"
    )
    for db in (1, 2):
        expect(cluster.nodes[-1], db, [("DBSIZE",)], [4000])


@pytest.mark.long
@pytest.mark.elections
def test_shards_follow_the_nodes_and_fail_one_by_one(start_cluster):
    cluster = start_cluster("--spread 0 --partitions 8")
    keys = [f"key-{number}" for number in range(2000)]
    wait_for_shards(cluster, 0, 4)
    write(cluster.nodes[1], 0, *(("SET", key, key) for key in keys))
    for _ in range(3):
        cluster.add()
    wait_for_shards(cluster, 0, 8)
    shards = shards_of(cluster.nodes[0], 0)
    assert all([replica["role"] for replica in shard["replicas"]] == [b"voter"] * 3 for shard in shards)
    for node in cluster.nodes:
        member = cluster.member_id(node)
        own = [shard for shard in shards if member in [replica["member"] for replica in shard["replicas"]]]
        assert 0 < sum(shard["last-slot"] + 1 - shard["first-slot"] for shard in own) <= 16384 * 0.6
        numbers = {shard["shard"] for shard in own}
        wait_until(lambda node=node, numbers=numbers: replica_numbers(node) == numbers, "other replicas are deleted")

    voters = {shard["shard"]: {replica["member"] for replica in shard["replicas"]} for shard in shards}
    lost = set(sorted(voters[shards[0]["shard"]])[1:])
    for node in [node_of(cluster, member) for member in lost]:
        node.kill()
    survivor = cluster.running()[-1]
    available = [key_in(shard) for shard in shards if len(voters[shard["shard"]] & lost) < 2]
    assert available
    write(survivor, 0, *(("SET", key, key) for key in available))
    down = f"CLUSTERDOWN shard {shards[0]['shard']} (slots 0 to"
    wait_until(lambda: down in str(survivor.call("GET", key_in(shards[0]))), "the shard is down")

    cluster.heal()
    cluster.remove(cluster.nodes[0])
    assert all(len(shard["replicas"]) == 3 for shard in wait_until_settled(cluster)["shards"])
    expect(cluster.nodes[-1], 0, [("MGET", *keys), ("DBSIZE",)], [[key.encode() for key in keys], len(keys)])


@pytest.mark.long
@pytest.mark.elections
def test_a_lost_node_is_replaced_in_every_shard(start_cluster):
    cluster = start_cluster("--cluster-repair-delay 1", size=4)
    request(cluster, "SPREAD", 1, "SHARDS", 4)
    wait_for_shards(cluster, 1, 4)
    keys = [key_in(shard) for shard in shards_of(cluster.nodes[0], 1)]
    write(cluster.nodes[0], 1, *(("SET", key, "x") for key in keys))
    lost = shards_of(cluster.nodes[0], 1)[0]["leader"]
    node_of(cluster, lost).kill()

    def is_repaired():
        replicas = [shard["replicas"] for shard in groups(cluster.running()[0])["shards"]]
        return all(
            [row["role"] == b"voter" and row["member"] != lost for row in rows] == [True] * 3 for rows in replicas
        )

    wait_until(is_repaired, "every shard has three other voters", ignore=TRANSIENT)
    cluster.running()[0].kill()
    expect(cluster.running()[0], 1, [("MGET", *keys)], [[b"x"] * 4])


@pytest.mark.long
def test_a_database_is_not_spread_while_its_jobs_share_bodies(start_cluster):
    cluster = start_cluster(size=1)
    node, body = cluster.nodes[0], b"x" * 100_000
    # Queue b is in the lower half of the slots, and shared bodies are in the upper one.
    assert call_in(node, 1, ("AMQP", "PUBLISH", "", body, "a", "ADD", 0, "b", "ADD", 0)) == [2]
    request(cluster, "SPREAD", 1, "SHARDS", 2, "FORCE")
    wait_until(lambda: "share bodies" in str(groups(node)) or len(shards_of(node, 1)) == 2, "the split has ended")
    assert [jobs[0][2] for jobs in call_in(node, 1, ("QPEEK", "a", 1), ("QPEEK", "b", 1))] == [body, body]
    write(node, 1, ("QPURGE", "a"), ("QPURGE", "b"))
    wait_for_shards(cluster, 1, 2)


@pytest.mark.long
def test_without_eviction_a_full_node_refuses_writes_in_every_shard(start_cluster):
    cluster = start_cluster("--maxmemory 8mb --maxmemory-policy noeviction", size=1)
    node = cluster.nodes[0]
    detach(cluster, 1)

    def is_refused():
        node.call("RPUSH", "large", bytes(1 << 20))
        return "OOM" in str(call_in(node, 1, ("SET", "small", 1)))

    wait_until(is_refused, "the small shard refuses writes")
    assert node.call("DEL", "large") == 1
    wait_until(lambda: call_in(node, 1, ("SET", "small", 2)) == [b"OK"], "the memory is free")


@pytest.mark.long
@pytest.mark.parametrize("limit", ["allkeys-lru", "noeviction", "quota"])
def test_a_split_counts_the_moving_keys_once(start_cluster, limit):
    cluster = start_cluster("--partitions 4", size=1)
    node, count, refusals = cluster.nodes[0], 4000, []
    write(node, 1, *(("SET", number, bytes(1000)) for number in range(count)))
    if limit == "quota":
        change(node, "QUOTA", "SET", "database-bytes", 1, 5 << 20, "EVICT")
    else:
        assert node.call("CONFIG", "SET", "maxmemory-policy", limit, "maxmemory", "6mb") == b"OK"

    def is_done():
        # A quota evicts only when its database is written.
        replies = call_in(node, 1, *(("SET", number, bytes(1000)) for number in range(20)))
        refusals.extend(reply for reply in replies if "OOM" in str(reply) or "QUOTA" in str(reply))
        return len(shards_of(node, 1)) == 2 and groups(node)["settled"]

    request(cluster, "SPREAD", 1, "SHARDS", 2, "FORCE")
    wait_until(is_done, "the database is spread", timeout=120, ignore=TRANSIENT)
    assert (call_in(node, 1, ("DBSIZE",)), refusals) == ([count], [])
    if limit != "noeviction":
        write(node, 1, *(("SET", f"new:{number}", bytes(1000)) for number in range(count)))
        wait_until(lambda: call_in(node, 1, ("SET", 0, 0), ("DBSIZE",))[1] < 1.7 * count, "the limit still applies")


@pytest.mark.long
@pytest.mark.parametrize("job_count", [0, 100])
def test_the_shards_of_a_cache_evict_its_excess_once(start_cluster, job_count):
    cluster = start_cluster("--partitions 4", size=1)
    (node,) = cluster.nodes
    spread(cluster, 1, 4)
    keys = [key_in(shard) for shard in shards_of(node, 1)]
    value = bytes(10_000)
    change(node, "QUOTA", "SET", "database-bytes", 1, "10mb", "EVICT")
    write(node, 1, *(("SET", number, value) for number in range(400)), *[("ADDJOB", keys[0], value, 0)] * job_count)

    def used_bytes():
        (row,) = node.call("QUOTA", "LIST")
        return row[row.index(b"used") + 1]

    wait_until(lambda: used_bytes() > (400 + job_count) * len(value), "the shards know each other's usage")
    change(node, "QUOTA", "SET", "database-bytes", 1, 2_400_000, "EVICT")
    # One shard gets no write.
    assert call_in(node, 1, *(("SET", key, 1) for key in keys[1:])) == [b"OK"] * 3
    wait_until(lambda: used_bytes() <= 2_400_000, "the database is within its quota")
    assert used_bytes() > 2_300_000
    assert call_in(node, 1, ("QLEN", keys[0])) == [job_count]
