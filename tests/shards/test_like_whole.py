"""Eviction, checkpoints, limits and statistics cover all shards of a node, as they cover a database that is not spread."""

import contextlib

import pytest

from tests.harness import Cluster, Refused, wait_until
from tests.harness.catalog import change
from tests.harness.damage import compact
from tests.harness.files import contents
from tests.harness.resp import encode
from tests.harness.shards import key_in, shards_of, wait_for_shards

SPREAD, WHOLE = 0, 1
VALUE = "x" * 1000


@pytest.fixture(scope="module")
def shared():
    with Cluster("--segment-bytes 1mb") as cluster:
        change(cluster.leader(), "CLUSTER", "SPREAD", SPREAD, "SHARDS", 4, "FORCE")
        wait_for_shards(cluster, SPREAD, 4)
        yield cluster


@pytest.fixture
def client(sharded):
    with sharded.leader().connect() as client:
        # The limits of an earlier test take a moment to leave the shards.
        writes = [("SET", key_in(shard), 1) for shard in shards_of(sharded.leader(), SPREAD)]
        wait_until(lambda: client.pipeline(writes) == [b"OK"] * 4, "every shard accepts writes")
        assert client.call("FLUSHALL") == b"OK"
        yield client


@contextlib.contextmanager
def configured(cluster, settings):
    def apply(pairs):
        for node in cluster.nodes:
            change(node, "CONFIG", "SET", *[word for pair in pairs.items() for word in pair])

    before = {name: cluster.leader().call("CONFIG", "GET", name)[1] for name in settings}
    apply(settings)
    try:
        yield
    finally:
        apply(before)


def fill(client, names, *options):
    for start in range(0, len(names), 100):
        replies = client.pipeline([("SET", name, VALUE, *options) for name in names[start : start + 100]])
        assert set(replies) == {b"OK"}


def total(cluster, field):
    return sum(int(node.info()[field]) for node in cluster.nodes)


def two_keys(cluster):
    first, second = shards_of(cluster.leader(), SPREAD)[:2]
    return key_in(first), key_in(second)


@pytest.mark.long
def test_a_full_cache_keeps_its_newest_keys(sharded, client):
    # The earliest expiry is the oldest key. The clock of `allkeys-lru` would need seconds to tell them apart.
    with configured(sharded, {"maxmemory-policy": "volatile-ttl", "maxmemory": "14mb"}):
        names = [f"key:{number}" for number in range(20_000)]
        fill(client, names, "EX", 3600)
        wait_until(lambda: client.call("DBSIZE") < 12_000, "the excess is evicted")
        assert sum(client.pipeline([("EXISTS", name) for name in names[-500:]])) > 475


@pytest.mark.long
def test_a_cache_makes_room_for_keys_of_another_shard_that_cannot_be_evicted(sharded, client):
    with (
        configured(sharded, {"maxmemory-policy": "volatile-lru", "maxmemory": "14mb"}),
        sharded.leader().connect() as other,
    ):
        assert other.call("SELECT", WHOLE) == b"OK"
        fill(other, [f"kept:{number}" for number in range(5000)])
        fill(client, [f"key:{number}" for number in range(8000)], "EX", 3600)
        wait_until(lambda: client.call("DBSIZE") < 5000, "both databases fit into the limit", timeout=20)
        assert client.call("DBSIZE") > 500
        assert other.call("DBSIZE") == 5000


@pytest.mark.long
@pytest.mark.parametrize("command", ["SAVE", "BGSAVE", "BGREWRITEAOF"])
def test_a_checkpoint_covers_every_replica_of_the_node(sharded, client, command):
    node, marker = sharded.leader(), f"marker-of-{command}"
    keys = [key_in(shard, marker) for shard in shards_of(node, SPREAD)]
    # No checkpoint is due after this, so none resets the counter or refuses BGSAVE.
    compact(node)
    wait_until(lambda: node.info()["rdb_bgsave_in_progress"] == "0", "no checkpoint is being written")
    changes_before = int(node.info()["rdb_changes_since_last_save"])
    fill(client, keys)
    assert client.call("READONLY") == b"OK"
    wait_until(lambda: all(client.call("EXISTS", key) for key in keys), "the replicas of this node have the keys")
    wait_until(lambda: int(node.info()["rdb_changes_since_last_save"]) >= changes_before + 4, "the writes are counted")
    assert not isinstance(client.call(command), Refused)
    if command != "SAVE":
        wait_until(lambda: node.info()["rdb_bgsave_in_progress"] == "0", "the checkpoints are written")
    saved = b"".join(contents(node.dir, "shards/*/checkpoints/*.ckpt").values())
    assert [key for key in keys if key.encode() not in saved] == []


def test_moves_between_slots_run_at_a_quota(sharded, client):
    source, target = two_keys(sharded)
    assert client.pipeline([("RPUSH", source, *[VALUE] * 5), ("SADD", "set", "member")]) == [5, 1]
    change(sharded.leader(), "QUOTA", "SET", "database-bytes", SPREAD, 1000)
    try:
        for key in (target, "other-set"):
            wait_until(lambda key=key: "QUOTA" in str(client.call("SET", f"{{{key}}}full", VALUE)), "the quota applies")
        assert client.call("LMOVE", source, target, "LEFT", "RIGHT") == VALUE.encode()
        assert client.call("BRPOPLPUSH", source, target, 0) == VALUE.encode()
        assert client.call("SMOVE", "set", "other-set", "member") == 1
        assert client.pipeline([("LLEN", source), ("LLEN", target)]) == [3, 2]
    finally:
        change(sharded.leader(), "QUOTA", "DEL", "database-bytes", SPREAD)


def test_maxmemory_refuses_the_moves_that_redis_refuses(sharded, client):
    source, target = two_keys(sharded)
    assert client.pipeline([("RPUSH", "list", "element"), ("SADD", source, "member")]) == [1, 1]
    with configured(sharded, {"maxmemory-policy": "noeviction", "maxmemory": "1"}):
        for key in ("list", target):
            wait_until(lambda key=key: "OOM" in str(client.call("SET", f"{{{key}}}full", VALUE)), "the limit applies")
        assert str(client.call("LMOVE", "list", target, "LEFT", "RIGHT")).startswith("OOM")
        assert client.call("SMOVE", source, target, "member") == 1


def test_a_move_to_a_new_key_is_no_miss(sharded, client):
    source, target = two_keys(sharded)
    with configured(sharded, {"notify-keyspace-events": "Eml"}), sharded.leader().connect() as subscriber:
        assert client.call("RPUSH", source, "element") == 1
        assert subscriber.call("PSUBSCRIBE", "__keyevent@0__:[kr][ep]*")[0] == b"psubscribe"

        def reports_misses():
            assert client.call("GET", f"{{{target}}}absent") is None
            return bool(subscriber.pending) or subscriber.call("PING")[0] == b"pmessage"

        wait_until(reports_misses, "the shard has the setting")
        assert client.call("LMOVE", source, target, "LEFT", "RIGHT") == b"element"
        while (message := subscriber.read())[-1] != target.encode():
            pass
        assert message[2] == b"__keyevent@0__:rpush"


@pytest.mark.long
def test_randomkey_prefers_no_shard_with_few_keys(sharded, client):
    lone, tag = two_keys(sharded)
    fill(client, [lone, *[f"{{{tag}}}{number}" for number in range(500)]])
    node = sharded.leader()
    wait_until(lambda: [shard["keys"] for shard in shards_of(node, SPREAD)] == [1, 500, 0, 0], "the sizes are reported")
    assert client.pipeline([("RANDOMKEY",)] * 200).count(lone.encode()) < 20


@pytest.mark.long
def test_info_counts_the_expired_fields_and_the_scripts_of_all_shards(sharded, client):
    fields = ["expired_keys", "expired_fields", "number_of_cached_scripts"]
    before = [total(sharded, field) for field in fields]
    for number in range(20):
        assert client.call("HSET", f"hash:{number}", "kept", 1, "brief", 2) == 2
        assert client.call("HPEXPIRE", f"hash:{number}", 1, "FIELDS", 1, "brief") == [1]
        assert client.call("EVAL", f"return {number}", 1, f"hash:{number}") == number
    wait_until(lambda: total(sharded, "expired_fields") >= before[1] + 20, "the fields are counted", timeout=20)
    assert total(sharded, "expired_keys") == before[0]
    assert total(sharded, "number_of_cached_scripts") == before[2] + 20


@pytest.mark.long
def test_function_stats_shows_a_function_that_runs_in_any_shard(sharded, client):
    library = "#!lua name=endless\nredis.register_function('spin', function() while true do end end)"
    assert client.call("FUNCTION", "LOAD", "REPLACE", library) == b"endless"
    with sharded.leader().connect() as caller:
        caller.send(encode("FCALL", "spin", 1, "key"))
        try:
            running = wait_until(lambda: client.call("FUNCTION", "STATS")[1], "the function is shown", timeout=20)
        finally:
            wait_until(lambda: client.call("FUNCTION", "KILL") == b"OK", "the function is stopped")
        assert running[:2] == [b"name", b"spin"]
        assert "killed" in str(caller.read())


def test_client_unblock_reaches_a_client_of_any_node(sharded, client):
    for node in sharded.nodes:
        with node.connect() as blocked:
            number = blocked.call("CLIENT", "ID")
            blocked.send(encode("BLPOP", "empty", 0))
            wait_until(
                lambda n=number: client.call("CLIENT", "UNBLOCK", n, "ERROR") == 1, "it is unblocked", timeout=20
            )
            assert str(blocked.read()).startswith("UNBLOCKED")
            assert client.call("CLIENT", "UNBLOCK", number) == 0
