"""Scripts and transactions over several slots send their commands to large keys, instead of copying these."""

import json
import random
import re

import pytest
import redis
import rq

from tests.crash.transaction_clients import atomically
from tests.harness import Cluster, Refused, encode, run_threads, wait_until
from tests.harness.catalog import change
from tests.harness.confined import memory_parts
from tests.harness.seed import SEED
from tests.harness.shards import key_in, node_of, shards_of, spread
from tests.harness.waiting import WAIT_SECONDS
from tests.shards.test_like_whole import configured
from tests.shards.test_routing import is_error
from tests.shards.test_transactions import fresh_keys, holding_locks

SPREAD, WHOLE = 0, 1
# Runs the commands in its argument. `$` stands for the last reply, if that was a string.
INTERPRETER = """
    local replies, last = {}, 'none'
    redis.setresp(tonumber(ARGV[2]))
    for index, words in ipairs(cjson.decode(ARGV[1])) do
        for at, word in ipairs(words) do words[at] = word == '$' and last or word end
        local reply = redis.pcall(unpack(words))
        last = type(reply) == 'string' and #reply < 99 and reply or last
        replies[index] = reply == nil and 'null' or reply
    end
    return replies"""
# Each command needs the last reply, and so takes a run. All runs of one attempt draw the same random number, which names it.
CHAIN = """
    local at, attempt = '0', 'attempt:' .. math.random(1e9)
    for _ = 1, ARGV[1] do at = redis.call('HMGET', KEYS[1], at, attempt)[1] end
    return {at, attempt}"""
NAMES = {kind: [f"{kind}:{name}" for name in ("large", "big", "small", "absent")] for kind in "lszhxt"}


@pytest.fixture(scope="module")
def shared():
    """Every key of more than 20 KB must stay remote, because a copy would be refused."""
    with Cluster("--partitions 4 --cross-slot-copy-bytes 20kb --notify-keyspace-events KEA") as cluster:
        spread(cluster, SPREAD, 4)
        yield cluster


def elements(count):
    return [f"element {number:022}" for number in range(count)]


def fill(client):
    client.call("FLUSHDB")
    for index, count in enumerate((3000, 1500, 3)):
        values, key = elements(count), {kind: names[index] for kind, names in NAMES.items()}
        pairs = [word for number, value in enumerate(values) for word in (number, value)]
        commands = [("RPUSH", key["l"], *values), ("SADD", key["s"], *values), ("ZADD", key["z"], *pairs)]
        commands += [("HSET", key["h"], *pairs), ("SET", key["t"], "".join(values))]
        commands += [("XADD", key["x"], f"1-{number}", "f", value) for number, value in enumerate(values)]
        client.pipeline([*commands, ("XGROUP", "CREATE", key["x"], "group", f"1-{count - 3}")])


def random_command(rng):
    def key(kind):
        return rng.choice(NAMES[kind if rng.random() < 0.93 else rng.choice("lszhxt")])

    member, number = rng.choice(["$", "new", *elements(3)]), rng.randrange(4)
    lines = [
        f"LPOP {key('l')}|RPUSH {key('l')} @|LRANGE {key('l')} 0 2|LREM {key('l')} 1 @|LTRIM {key('l')} 1 -2",
        f"LMOVE {key('l')} {key('l')} LEFT RIGHT|RPOPLPUSH {key('l')} {key('l')}|BLMOVE {key('l')} {key('l')} RIGHT LEFT 1",
        f"BLPOP {key('l')} {key('l')} 0|LMPOP 2 {key('l')} {key('l')} RIGHT COUNT 2|LMOVE {key('l')} {key('l')} UP DOWN",
        f"SADD {key('s')} @|SREM {key('s')} @|SMOVE {key('s')} {key('s')} @|SCARD {key('s')}",
        f"ZADD {key('z')} {number} @|ZSCORE {key('z')} @|ZREMRANGEBYRANK {key('z')} 0 {number}|ZPOPMAX {key('z')}",
        f"ZMPOP 2 {key('z')} {key('z')} MIN|BZPOPMIN {key('z')} {key('z')} 1|ZRANGE {key('z')} 0 1 WITHSCORES",
        f"HSET {key('h')} {number} @|HGET {key('h')} {number}|HDEL {key('h')} {number}|HINCRBY {key('h')} {number} 1",
        f"XADD {key('x')} MAXLEN 2990 2-* f @|XLEN {key('x')}|XACK {key('x')} group 1-2999",
        f"XREAD COUNT 1 STREAMS {key('x')} {key('x')} 1-1 1-1600",
        f"XREADGROUP GROUP group one COUNT 1 STREAMS {NAMES['x'][number % 2]} {NAMES['x'][2 + number // 3]} > >",
        f"APPEND {key('t')} @|GETRANGE {key('t')} -9 -1|SETRANGE {key('t')} {number} @|MGET {key('h')} t:small {key('l')}",
        f"EXISTS {key('l')} {key('z')} {key('z')}|PEXPIREAT {key('z')} 9999999999999|PEXPIRETIME {key('z')}",
        f"DEL {key('s')} {key('t')}|MSET {key('t')} @ {key('t')} 1|MSET {key('t')} 1 {key('t')}|TYPE {key('t')}",
    ]
    return [member if word == "@" else word for word in rng.choice(rng.choice(lines).split("|")).split()]


def contents(client):
    reads = {b"list": "LRANGE ? 0 -1", b"set": "SORT ? ALPHA", b"zset": "ZRANGE ? 0 -1 WITHSCORES", b"string": "GET ?"}
    reads |= {b"hash": "HMGET ? 0 1 2 3 4", b"stream": "XRANGE ? - +"}
    found = {}
    for key in client.call("KEYS", "*"):
        words = [key if word == "?" else word for word in reads[client.call("TYPE", key)].split()]
        found[key] = client.pipeline([words, ("PEXPIRETIME", key), ("XPENDING", key, "group")])
    return repr(sorted(found.items()))


@pytest.mark.parametrize("copy_bytes", ["20kb", "64mb"])
def test_random_scripts_and_transactions_agree_with_a_whole_database(sharded, copy_bytes):
    rng = random.Random(SEED)
    node = sharded.nodes[1]
    with configured(sharded, {"cross-slot-copy-bytes": copy_bytes}), node.connect() as ours, node.connect() as whole:
        whole.call("SELECT", WHOLE)
        fill(ours)
        fill(whole)
        for _ in range(60):
            commands = [random_command(rng) for _ in range(rng.choice([2, 8, 20]))]
            declared = sorted({word for words in commands for word in words if ":" in word})[: rng.randrange(6)]
            script = ("EVAL", INTERPRETER, len(declared), *declared, json.dumps(commands), rng.choice([2, 3]))
            queued = [words for words in (random_command(rng) for _ in range(3)) if words[0] != "MSET"]
            if rng.random() < 0.5:
                assert repr(ours.call(*script)) == repr(whole.call(*script)), commands
            else:
                replies = [atomically(client, *queued[:1], script, *queued[1:]) for client in (ours, whole)]
                assert repr(replies[0]) == repr(replies[1]), (commands, queued)
        assert contents(ours) == contents(whole)


def test_events_follow_only_the_last_run(sharded):
    large, small, *_ = fresh_keys(sharded, "events")
    script = "for _ = 1, 3 do redis.call('RPUSH', KEYS[2], redis.call('LPOP', KEYS[1])) end"
    with sharded.nodes[0].connect() as client, sharded.nodes[1].connect() as listener:
        client.call("RPUSH", large, *elements(3000))
        listener.call("SUBSCRIBE", b"__keyspace@0__:" + large)
        client.pipeline([("EVAL", script, 2, large, small), ("EXPIRE", large, 900)])
        events = []
        while b"expire" not in events:
            events.append(listener.read()[2])
        assert [event for event in events if event != b"rpush"] == [b"lpop"] * 3 + [b"expire"]
        assert client.pipeline([("LLEN", large), ("LLEN", small)]) == [2997, 3]


def calls_of(cluster, name):
    rows = [node.info("commandstats").get(f"cmdstat_{name}", "calls=0") for node in cluster.nodes]
    return sum(int(row.split(",")[0].removeprefix("calls=")) for row in rows)


def test_a_chain_of_commands_is_counted_once_and_may_be_long(sharded):
    """On a busy machine, an attempt can outlast its locks. The script then starts again, so each attempt is checked alone."""
    large, other, *_ = fresh_keys(sharded, "chain")
    first_shard = min(shards_of(sharded.nodes[0], SPREAD), key=lambda shard: shard["shard"])
    computing_node, attempts = node_of(sharded, first_shard["leader"]), {}
    with sharded.nodes[2].connect() as client:
        client.call("HSET", large, *(word for number in range(9000) for word in (number, number + 1)))
        before = calls_of(sharded, "hmget")
        with computing_node.connect() as monitor:
            assert monitor.call("MONITOR") == b"OK"
            end, last_attempt = client.call("EVAL", CHAIN, 2, large, other, 100)
            computing_node.call("ECHO", "end of the chain")
            while b"end of the chain" not in (line := monitor.read()):
                if shown := re.search(rb'"HMGET" "\S+" "(\d+)" "(\S+)"', line):
                    attempts.setdefault(shown[2], []).append(int(shown[1]))
        assert (end, attempts[last_attempt]) == (b"100", list(range(100)))
        assert all(fields == list(range(len(fields))) for fields in attempts.values()), attempts
        assert calls_of(sharded, "hmget") == before + sum(map(len, attempts.values()))
        with configured(sharded, {"cross-slot-copy-bytes": "64mb"}):
            assert client.call("EVAL", CHAIN, 2, large, other, 9000)[0] == b"9000", "the key is copied after all"


def test_commands_that_need_their_key_are_sent_together(sharded):
    large, other, *_ = fresh_keys(sharded, "together")
    script = "for at = 0, 2999 do redis.call('LSET', KEYS[1], at, at) end return redis.call('LINDEX', KEYS[1], -1)"
    sharded.nodes[0].call("RPUSH", large, *elements(3000))
    assert sharded.nodes[0].call("EVAL", script, 2, large, other) == b"2999"


def test_a_key_may_use_the_whole_limit_although_each_run_asks_two_shards(sharded):
    large, other, *_ = fresh_keys(sharded, "share")
    script = """
        for at = 1, 3000 do
            local name = redis.call('LINDEX', KEYS[1], at - 1)
            redis.call('DEL', '{' .. KEYS[2] .. '}' .. at)
            if not name then return end
        end
        return 1"""
    with sharded.nodes[0].connect() as client, configured(sharded, {"cross-slot-copy-bytes": "1mb"}):
        client.call("RPUSH", large, *(random.randbytes(230) for _ in range(3000)))
        assert client.call("EVAL", script, 2, large, other) == 1


def test_a_key_that_a_script_creates_is_no_miss(sharded):
    large, other, *_ = fresh_keys(sharded, "miss")
    script = "redis.call('HGET', KEYS[1], 'field') return redis.call('SET', '{' .. KEYS[1] .. '}new', 1)"
    with configured(sharded, {"notify-keyspace-events": "Em"}), sharded.nodes[0].connect() as listener:
        sharded.nodes[0].call("HSET", large, *elements(3000))
        listener.call("SUBSCRIBE", "__keyevent@0__:keymiss")
        assert sharded.nodes[0].call("EVAL", script, 2, large, other) == b"OK"
        assert sharded.nodes[0].call("GET", b"{%s}absent" % large) is None
        assert listener.read()[2] == b"{%s}absent" % large


@pytest.mark.long
@pytest.mark.timeout(660)
def test_a_script_that_never_settles_is_refused_and_changes_nothing(sharded):
    large, other, *_ = fresh_keys(sharded, "endless")
    script = "redis.call('INCR', KEYS[2]) local at = '0' while at do at = redis.call('HGET', KEYS[1], at) end"
    with sharded.nodes[2].connect() as client:
        client.call("HSET", large, *(word for number in range(9000) for word in (number, number + 1)))
        # Its 1,400 runs make a million calls together, which can take minutes on a busy machine.
        client.socket.settimeout(600)
        assert is_error(client.call("EVAL", script, 2, large, other), "CROSSSLOT", "runs")
        assert client.call("EXISTS", other) == 0


@pytest.mark.parametrize(
    "name",
    [
        "table.concat(redis.call('TIME'))",
        "math.random(1e9)",
        "redis.call('SPOP', KEYS[2])",
        "redis.call('XADD', KEYS[3], '*', 'f', 'v')",
    ],
)
def test_a_script_may_use_the_time_and_random_numbers_for_keys_and_members(sharded, name):
    large, small, stream, _ = fresh_keys(sharded, "draws")
    script = f"local name = {name} redis.call('SET', 'drawn:' .. name, 1) redis.call('SADD', KEYS[1], name) return name .. ''"
    with sharded.nodes[0].connect() as client:
        client.pipeline([("SADD", large, *elements(3000)), ("SADD", small, *range(1000, 1400))])
        names = {client.call("EVAL", script, 3, large, small, stream) for _ in range(10)}
        assert client.call("EXISTS", *(b"drawn:" + name for name in names)) == len(names) == 10
        assert client.call("SMISMEMBER", large, *names) == [1] * 10


@pytest.mark.parametrize("padding", [1, 3000], ids=["copied", "remote"])
def test_the_time_of_a_script_is_not_before_a_write_that_it_sees(sharded, padding):
    large, other, undeclared, _ = fresh_keys(sharded, f"elapsed{padding}")
    now = "local time = redis.call('TIME') local now = time[1] * 1000000 + time[2] "
    stamp = now + "redis.call('HSET', KEYS[1], 'at', string.format('%d', now))"
    elapsed = (
        now
        + """
        redis.call('HSET', KEYS[1], 'at', string.format('%d', now))
        local name = redis.call('HGET', KEYS[1], 'next')
        return {now, now - (redis.call('HGET', name or '', 'at') or 0), redis.call('INCR', KEYS[2])}"""
    )
    replies = []

    def work(index):
        with sharded.nodes[index].connect() as client:
            while len(replies) < 50:
                if index == 0:
                    replies.append(client.call("EVAL", elapsed, 2, large, other))
                else:
                    client.call("EVAL", stamp, 1, undeclared)

    with sharded.nodes[0].connect() as client:
        client.call("HSET", large, "next", undeclared, *elements(3000))
        client.call("HSET", undeclared, "at", 0, *elements(2 * padding))
        run_threads(lambda: work(0), lambda: work(1))
        assert min(difference for _, difference, _ in replies) >= 0
        assert [count for _, _, count in replies] == list(range(1, 51))
        assert int(client.call("HGET", large, "at")) == replies[-1][0]


def test_a_key_that_expires_during_the_runs_keeps_its_deadline(sharded):
    large, other, *_ = fresh_keys(sharded, "expiry")
    # Each run takes a while, and the last one follows a new lock in the shard of the large key.
    script = """
        redis.call('PEXPIRE', KEYS[1], 1)
        local field = redis.call('HGET', KEYS[1], 'next')
        for _ = 1, 1e6 do end
        redis.call('GET', field or '')
        return redis.call('HSET', KEYS[1], 'late', 1)"""
    neighbour = fresh_keys(sharded, "neighbour")[0]
    with sharded.nodes[0].connect() as client:
        client.call("HSET", large, "next", neighbour, *elements(3000))
        assert client.call("EVAL", script, 2, large, other) == 1
        wait_until(lambda: client.call("EXISTS", large) == 0, "the whole hash expires")


def test_an_atomic_script_that_fails_leaves_a_large_key_as_it_was_for_later_commands(sharded):
    large, other, *_ = fresh_keys(sharded, "atomic")
    failing = (
        "#!lua flags=atomic\nredis.call('LPOP', KEYS[1]) redis.call('SET', KEYS[2], 1) redis.call('INCR', KEYS[1])"
    )
    with sharded.nodes[1].connect() as client:
        client.call("RPUSH", large, *range(20_000))
        first, failed, second = atomically(client, ("LPOP", large), ("EVAL", failing, 2, large, other), ("LPOP", large))
        assert (first, second) == (b"0", b"1") and is_error(failed, "WRONGTYPE")
        aborted = atomically(
            client, ("ATOMIC",), ("EVAL", "redis.call('LPOP', KEYS[1])", 2, large, other), ("INCR", large)
        )
        assert is_error(aborted, "EXECABORT", "WRONGTYPE")
        assert client.pipeline([("LINDEX", large, 0), ("EXISTS", other)]) == [b"2", 0]


def test_a_quota_counts_what_a_script_adds_to_a_large_key(sharded):
    large, other, *_ = fresh_keys(sharded, "quota")
    with sharded.nodes[0].connect() as client:
        client.pipeline([("FLUSHDB",), ("SADD", large, *elements(3000))])
        change(sharded.leader(), "QUOTA", "SET", "database-bytes", SPREAD, 1000)
        try:
            wait_until(lambda: "QUOTA" in str(client.call("SET", b"{%s}full" % large, "v" * 999)), "the quota applies")
            script = "return redis.call(ARGV[1], KEYS[1], ARGV[2])"
            assert is_error(client.call("EVAL", script, 2, large, other, "SADD", "v" * 9999), "QUOTA")
            assert client.call("EVAL", script, 2, large, other, "SREM", elements(1)[0]) == 1
        finally:
            change(sharded.leader(), "QUOTA", "DEL", "database-bytes", SPREAD)
        assert client.call("SCARD", large) == 2999
        for key in fresh_keys(sharded, "quota"):
            wait_until(lambda key=key: client.call("SET", key, "v" * 999) == b"OK", "the quota has ended")


def test_only_its_own_database_is_charged_for_a_large_key(sharded):
    large, other, *_ = fresh_keys(sharded, "charged")
    change(sharded.leader(), "QUOTA", "SET", "database-bytes", SPREAD, 1 << 30)
    change(sharded.leader(), "QUOTA", "SET", "database-bytes", 5, 1000)
    try:
        with sharded.nodes[0].connect() as client:
            client.call("RPUSH", large, *elements(3000))
            script = "return redis.call('RPUSH', KEYS[1], ARGV[1])"
            for count in range(3001, 3020):
                assert client.call("EVAL", script, 2, large, other, random.randbytes(9999)) == count
    finally:
        for db in (SPREAD, 5):
            change(sharded.leader(), "QUOTA", "DEL", "database-bytes", db)


def test_a_script_can_compare_the_version_of_its_own_write(sharded):
    large, other, *_ = fresh_keys(sharded, "version")
    script = """
        redis.call('APPEND', KEYS[1], 'x')
        local version = redis.call('OBJECT', 'VERSION', KEYS[1])
        return redis.call('SET', KEYS[1], 'small', 'IFVER', version)"""
    value, ended = random.randbytes(200_000), []

    def write_neighbour():
        with sharded.nodes[1].connect() as client:
            while not ended:
                client.call("INCR", neighbour)

    def run_scripts():
        try:
            with sharded.nodes[0].connect() as client:
                return [
                    client.pipeline([("SET", large, value), ("EVAL", script, 2, large, other)])[1] for _ in range(15)
                ]
        finally:
            ended.append(True)

    neighbour = key_in(min(shards_of(sharded.nodes[0], SPREAD), key=lambda shard: shard["shard"]), "beside")
    with configured(sharded, {"cross-slot-copy-bytes": "1mb"}):
        assert run_threads(write_neighbour, run_scripts)[1] == [b"OK"] * 15


WRITE_AND_READ_VERSION = "redis.call('APPEND', KEYS[1], 'x') local version = redis.call('OBJECT', 'VERSION', KEYS[1]) "


@pytest.mark.parametrize("value_bytes", [10, 200_000])
def test_no_work_on_copies_reveals_a_version_that_its_key_will_not_have(sharded, value_bytes):
    key, other, document, *_ = fresh_keys(sharded, "provisional")
    uses = [
        "return version",
        "return cjson.encode({version = version})",
        "return redis.call('GETVER', KEYS[1])",
        "redis.call('JSON.SET', KEYS[3], '$', '1') return redis.call('JSON.GETVER', KEYS[3])",
        "redis.call('SET', KEYS[2], 'at ' .. version)",
        "redis.call('SET', KEYS[1], version, 'IFVER', version)",
        "redis.call('SET', KEYS[3], version, 'IFVER', 0)",
        "redis.pcall('PUBLISH', 'versions', version)",
    ]
    with configured(sharded, {"cross-slot-copy-bytes": "1mb"}), sharded.nodes[0].connect() as client:
        client.call("MSET", key, "v" * value_bytes, other, "old")
        before = client.call("GETVER", key)
        for use in uses:
            reply = client.call("EVAL", WRITE_AND_READ_VERSION + use, 3, key, other, document)
            assert is_error(reply, "CROSSSLOT") and "version" in str(reply), use
        commands = [("APPEND", key, "x"), ("RENAME", other, document), ("GETVER", key)]
        assert "CROSSSLOT" in str(client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1])
        assert (client.call("GETVER", key), client.call("MGET", other, document)) == (before, [b"old", None])

        script = "redis.call('SET', KEYS[2], 'new') return redis.call('OBJECT', 'VERSION', KEYS[1])"
        assert client.call("EVAL", script, 2, key, other) == before[1], "the version of an unchanged key is real"
        script = WRITE_AND_READ_VERSION + "return #redis.call('GETVER', KEYS[1])[1]"
        assert client.call("EVAL", script, 2, key, other) == value_bytes + 1
        script = WRITE_AND_READ_VERSION + "return redis.call('DELIFVER', KEYS[1], version)"
        assert client.call("EVAL", script, 2, key, other) == 1


def test_a_write_on_copies_matches_no_version_that_a_client_has(sharded):
    key, other, *_ = fresh_keys(sharded, "stale")
    script = "redis.call('SET', KEYS[1], 'first') return redis.call('SET', KEYS[1], 'second', 'IFVER', ARGV[1])"
    with sharded.nodes[0].connect() as client:
        client.call("SET", key, "old")
        version = client.call("OBJECT", "VERSION", key)
        client.call("SET", b"{%b}neighbour" % key, 1)
        assert client.call("EVAL", script, 2, key, other, version + 1) is None


@pytest.mark.long
def test_neither_commands_nor_replies_for_a_large_key_pile_up(sharded):
    large, other, *_ = fresh_keys(sharded, "pile")
    with sharded.nodes[0].connect() as client:
        script = "for _ = 1, 3000 do redis.call('SISMEMBER', ARGV[1], ARGV[2]) end return 1"
        assert client.call("EVAL", script, 1, other, large, "m" * 500_000) == 1
        assert max(node.rss_bytes("VmHWM") for node in sharded.nodes) < 1 << 30
        client.call("SETRANGE", large, 20 << 20, "end")
        assert is_error(client.call("EVAL", "return redis.call('GET', KEYS[1])", 2, large, other), "CROSSSLOT")
        assert client.call("EVAL", "return redis.call('GETRANGE', KEYS[1], -3, -1)", 2, large, other) == b"end"


def test_a_user_needs_only_the_commands_of_its_script(sharded):
    source, target, *_ = fresh_keys(sharded, "mover")
    change(sharded.leader(), "ACL", "SETUSER", "mover", "on", ">pw", "~mover*", "+eval", "+rpoplpush")
    for key in (source, target):
        sharded.nodes[0].call("RPUSH", key, *elements(3000))
    with sharded.nodes[1].connect("mover", "pw") as client:
        script = "return redis.call(unpack(ARGV))"
        assert (
            client.call("EVAL", script, 2, source, target, "RPOPLPUSH", source, target) == elements(3000)[-1].encode()
        )
        assert is_error(client.call("EVAL", script, 2, source, target, "RPOP", source), "ERR ACL failure")


def test_concurrent_scripts_move_each_element_once(sharded):
    source, target, *_ = fresh_keys(sharded, "concurrent")
    for key in (source, target):
        sharded.nodes[0].call("RPUSH", key, *elements(3000))

    def work(index):
        with sharded.nodes[index % 3].connect() as client:
            script = "return redis.call('LMOVE', KEYS[1], ARGV[1], 'LEFT', 'RIGHT')"
            return [client.call("EVAL", script, 1, source, target) for _ in range(10)]

    moved = [one for part in run_threads(*(lambda index=index: work(index) for index in range(6))) for one in part]
    assert (
        sorted(moved) == [value.encode() for value in elements(60)] == sharded.nodes[0].call("LRANGE", target, 3000, -1)
    )


@pytest.mark.long
@pytest.mark.crash
def test_scripts_move_each_element_once_while_a_node_is_killed(start_cluster):
    cluster = start_cluster("--partitions 4 --cross-slot-copy-bytes 20kb", elections=True)
    spread(cluster, SPREAD, 4)
    keys = fresh_keys(cluster, "killed")
    shards = sorted(shards_of(cluster.nodes[0], SPREAD), key=lambda shard: shard["shard"])
    victim = node_of(cluster, shards[1]["leader"])
    node = next(node for node in cluster.nodes if node is not victim)
    node.call("RPUSH", keys[1], *elements(30_000))
    script = "local job = redis.call('LPOP', KEYS[1]) redis.call('RPUSH', ARGV[1], job) return job"
    moved, ended = [], []

    def work():
        with node.connect() as client:
            while not ended:
                moved.append(client.call("EVAL", script, 1, keys[1], keys[3]))

    def disturb():
        try:
            wait_until(lambda: len(moved) > 100, "the scripts run")
            victim.kill()
            wanted = len(moved) + 100
            wait_until(lambda: len(moved) > wanted, "they run again")
        finally:
            ended.append(True)

    run_threads(work, work, work, disturb)
    expected = [value.encode() for value in elements(30_000)]
    assert sorted(moved) == expected[: len(moved)]
    assert node.call("LRANGE", keys[3], 0, -1) + node.call("LRANGE", keys[1], 0, -1) == expected


@pytest.mark.long
def test_a_large_command_over_several_slots_counts_its_copies(sharded):
    keys, node = fresh_keys(sharded, "counted"), sharded.nodes[0]
    with node.connect() as client, holding_locks(node, ("SET", keys[0], 1), ("SET", keys[1], 1)):
        wait_until(
            lambda: any(int(one.info("clients")["locking_transactions"]) for one in sharded.nodes), "a key is locked"
        )
        client.send(encode("MSET", keys[0], "v" * (8 << 20), keys[1], "v" * (8 << 20)))
        wait_until(
            lambda: memory_parts(node)["clients"]["used"] > 40 << 20, "the input and two copies count", timeout=4
        )


def test_rq_empties_a_queue_whose_jobs_exceed_the_limit_of_copies(sharded):
    node = sharded.nodes[2]
    with redis.Redis(node.host, node.port, socket_timeout=WAIT_SECONDS) as connection:
        queue = rq.Queue("emptied", connection=connection)
        jobs = queue.enqueue_many([rq.Queue.prepare_data("operator.mul", (6, 7)) for _ in range(1500)])
        assert queue.empty() == 1500
        assert connection.exists(queue.key, *(job.key for job in jobs)) == 0


def test_a_command_that_combines_values_still_needs_copies(sharded):
    large, other, *_ = fresh_keys(sharded, "combine")
    script = "redis.call('SADD', KEYS[1], 'new') return redis.call('SUNIONSTORE', KEYS[2], KEYS[1])"
    with sharded.nodes[0].connect() as client:
        client.call("SADD", large, *elements(3000))
        assert is_error(client.call("EVAL", script, 2, large, other), "CROSSSLOT", "cross-slot-copy-bytes")
        with configured(sharded, {"cross-slot-copy-bytes": "1mb"}):
            assert not isinstance(count := client.call("EVAL", script, 2, large, other), Refused)
        assert count == client.call("SCARD", large) == 3001
