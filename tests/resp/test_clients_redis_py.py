"""redis-py as an application uses it: sync and asyncio, RESP2 and RESP3.

Commands go through the client's own methods, so its reply parsers run too. The golden tests of `crates/commands` cover
the options of each command.
"""

import asyncio
import itertools
import re
import time

import pytest
import redis
import redis.asyncio
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.harness import Background, Server, run_threads, wait_until
from tests.harness.waiting import WAIT_SECONDS

FAR_FUTURE_S = 4_000_000_000


@pytest.fixture(params=[2, 3], ids=["RESP2", "RESP3"])
def r(server: Server, request: pytest.FixtureRequest):
    """A client for each protocol version."""
    with client(server.port, protocol=request.param) as connected:
        yield connected


def assert_refused(call, *args, error: str):
    """Asserts that the call fails with an error that starts with `error`."""
    with pytest.raises(redis.RedisError, match=f"^{re.escape(error)}"):
        call(*args)


def client(port: int, **options) -> redis.Redis:
    """A client that does not hide a broken connection by trying again."""
    return redis.Redis(
        port=port, retry=Retry(NoBackoff(), 0), socket_timeout=WAIT_SECONDS, **{"decode_responses": True} | options
    )


def test_strings(r):
    assert r.set("s", "one", ex=100) is True
    assert r.set("s", "two", nx=True) is None
    assert r.set("s", "two", xx=True, get=True, keepttl=True) == "one"
    assert 90 < r.ttl("s") <= 100
    assert r.getex("s", persist=True) == "two"
    assert r.ttl("s") == -1
    assert r.getdel("s") == "two"
    assert r.get("s") is None
    assert r.mset({"a": "1", "b": "2", "{x}c": "3"}) is True
    assert r.mget("a", "none", "b", "{x}c") == ["1", None, "2", "3"]
    assert r.msetnx({"a": "0", "new": "0"}) is False
    assert r.exists("new") == 0
    assert [r.incr("a", 10), r.decr("b", 5), r.incrbyfloat("f", 1.5)] == [11, -3, 1.5]
    assert [r.append("t", "Hello"), r.append("t", " World")] == [5, 11]
    assert [r.strlen("t"), r.getrange("t", -5, -1), r.setrange("t", 6, "Redis")] == [11, "World", 11]
    assert r.get("t") == "Hello Redis"
    assert [r.setnx("t", "x"), r.getset("t", "y")] == [False, "Hello Redis"]
    r.mset({"l1": "ohmytext", "l2": "mynewtext"})
    assert r.lcs("l1", "l2") == "mytext"
    assert r.lcs("l1", "l2", len=True) == 6
    assert_refused(r.incr, "t", error="value is not an integer or out of range")


def test_binary_data(r):
    raw = client(r.connection_pool.connection_kwargs["port"], decode_responses=False)
    every_byte = bytes(range(256)) * 300
    assert raw.set(b"\x00\r\n\xff", every_byte) is True
    assert raw.get(b"\x00\r\n\xff") == every_byte
    assert list(raw.scan_iter(match=b"\x00*")) == [b"\x00\r\n\xff"]
    dumped = raw.dump(b"\x00\r\n\xff")
    assert raw.restore("copy", 0, dumped) == b"OK"
    assert raw.get("copy") == every_byte
    big = b"larder" * 500_000
    assert [raw.set("big", big), raw.strlen("big"), raw.get("big") == big] == [True, len(big), True]


def test_bitmaps(r):
    assert [r.setbit("bits", 7, 1), r.setbit("bits", 7, 1), r.getbit("bits", 7), r.getbit("bits", 100)] == [0, 1, 1, 0]
    r.set("x", "foobar")
    assert [r.bitcount("x"), r.bitcount("x", 1, 1), r.bitcount("x", 5, 30, "BIT")] == [26, 6, 17]
    assert [r.bitpos("x", 1), r.bitpos("x", 0), r.bitpos("x", 1, 2, -1, "BYTE")] == [1, 0, 17]
    r.set("y", "abcdef")
    assert r.bitop("AND", "z", "x", "y") == 6
    assert r.get("z") == "`bc`ab"
    field = (
        r.bitfield("bf").incrby("i5", 100, 1).get("u4", 0).set("u8", "#1", 255).overflow("FAIL").incrby("u8", "#1", 1)
    )
    assert field.execute() == [1, 0, 0, None]
    assert r.bitfield_ro("bf", "u8", "#1") == [255]


def test_hashes(r):
    assert r.hset("h", mapping={"f1": "v1", "f2": "v2", "n": "5"}) == 3
    assert r.hgetall("h") == {"f1": "v1", "f2": "v2", "n": "5"}
    assert [r.hget("h", "f1"), r.hget("h", "no"), r.hmget("h", "f1", "no")] == ["v1", None, ["v1", None]]
    assert [r.hincrby("h", "n", 2), r.hincrbyfloat("h", "n", 0.5)] == [7, 7.5]
    assert [r.hexists("h", "f1"), r.hlen("h"), r.hstrlen("h", "f2")] == [True, 3, 2]
    assert [sorted(r.hkeys("h")), sorted(r.hvals("h"))] == [["f1", "f2", "n"], ["7.5", "v1", "v2"]]
    assert [r.hsetnx("h", "f1", "x"), r.hdel("h", "f1", "no")] == [0, 1]
    assert set(r.hrandfield("h", 2)) == {"f2", "n"}
    assert sorted(map(tuple, zip(*[iter(flat(r.hrandfield("h", 5, withvalues=True)))] * 2, strict=True))) == [
        ("f2", "v2"),
        ("n", "7.5"),
    ]
    wide = {f"field:{index}": str(index) for index in range(2000)}
    r.hset("wide", mapping=wide)
    assert dict(r.hscan_iter("wide", count=100)) == wide
    assert r.type("h") == "hash"
    assert_refused(r.get, "h", error="WRONGTYPE Operation against a key holding the wrong kind of value")


def flat(reply) -> list:
    """RESP3 answers pairs, RESP2 one list."""
    return [element for item in reply for element in (item if isinstance(item, list) else [item])]


def test_hash_expiry(r):
    r.hset("h", mapping={"a": "1", "b": "2", "c": "3"})
    assert r.hexpire("h", 100, "a", "no") == [1, -2]
    assert [0 < r.httl("h", "a")[0] <= 100, r.httl("h", "b", "no")] == [True, [-1, -2]]
    assert r.hexpireat("h", FAR_FUTURE_S, "b") == [1]
    assert [r.hexpiretime("h", "b"), r.hpexpiretime("h", "b")] == [[FAR_FUTURE_S], [FAR_FUTURE_S * 1000]]
    assert r.hpersist("h", "a", "c") == [1, -1]
    assert r.hpexpire("h", 1, "c") == [1]
    time.sleep(0.005)
    assert [r.hget("h", "c"), r.hgetall("h")] == [None, {"a": "1", "b": "2"}]
    assert r.hgetex("h", "a", ex=50) == ["1"]
    assert r.hsetex("h", mapping={"d": "4"}, ex=60) == 1
    assert [0 < r.httl("h", "a")[0] <= 50, 50 < r.httl("h", "d")[0] <= 60] == [True, True]


def test_keys(r):
    r.mset({f"key:{index}": str(index) for index in range(500)})
    r.hset("hash", "f", "v")
    assert r.dbsize() == 501
    assert len(set(r.scan_iter(match="key:*", count=50))) == 500
    assert list(r.scan_iter(_type="hash")) == ["hash"]
    assert sorted(r.keys("key:1?")) == [f"key:1{digit}" for digit in range(10)]
    assert r.randomkey() in set(r.keys())
    assert [r.rename("key:0", "moved"), r.renamenx("moved", "key:1"), r.copy("moved", "copied")] == [True, False, True]
    assert [r.get("copied"), r.exists("moved", "copied", "none"), r.touch("moved", "none")] == ["0", 2, 1]
    assert [r.delete("moved", "none"), r.unlink("copied")] == [1, 1]
    assert [r.expire("key:2", 100), r.expire("key:2", 50, gt=True), r.expire("key:2", 50, lt=True)] == [
        True,
        False,
        True,
    ]
    assert [r.expireat("key:3", FAR_FUTURE_S), r.expiretime("key:3")] == [True, FAR_FUTURE_S]
    assert [r.pexpireat("key:3", FAR_FUTURE_S * 1000 + 7), r.pexpiretime("key:3")] == [True, FAR_FUTURE_S * 1000 + 7]
    assert [r.persist("key:3"), r.ttl("key:3"), r.pttl("none")] == [True, -1, -2]
    assert [r.pexpire("key:4", 1), time.sleep(0.01), r.exists("key:4")] == [True, None, 0]
    assert [r.object("encoding", "key:5"), r.object("refcount", "key:5")][0] == "int"
    assert r.memory_usage("key:5") > 0
    assert [r.move("key:5", 3), r.exists("key:5")] == [True, 0]
    other = client(r.connection_pool.connection_kwargs["port"], db=3)
    assert [other.get("key:5"), r.swapdb(0, 3), r.get("key:5"), r.dbsize()] == ["5", True, "5", 1]
    assert [r.flushdb(), other.dbsize() > 490, r.flushall(), other.dbsize()] == [True, True, True, 0]


def test_connection_commands(r):
    port = r.connection_pool.connection_kwargs["port"]
    assert [r.ping(), r.echo("hello")] == [True, "hello"]
    with client(port, client_name="tester", single_connection_client=True) as named:
        assert named.client_getname() == "tester"
        own_id = named.client_id()
        assert named.client_info()["name"] == "tester"
        listed = {entry["id"]: entry for entry in r.client_list()}
        assert [listed[str(own_id)]["name"], listed[str(own_id)]["db"]] == ["tester", "0"]
        assert r.client_kill_filter(_id=str(own_id)) == 1
        with pytest.raises(redis.ConnectionError):
            named.ping()
    assert [r.client_pause(20), r.client_unpause()] == [True, "OK"]
    assert r.client_no_evict("ON") == "OK"
    pipeline = r.pipeline(transaction=False)
    for index in range(10_000):
        pipeline.set(f"p:{index}", index)
    assert pipeline.execute() == [True] * 10_000


def test_transactions(r):
    with r.pipeline(transaction=True) as pipeline:
        assert pipeline.set("a", 1).incr("a").hset("h", "f", "v").get("a").execute() == [True, 2, 1, "2"]
        pipeline.set("text", "x").incr("text").set("after", 1)
        with pytest.raises(redis.ResponseError, match="value is not an integer"):
            pipeline.execute()
    assert r.get("after") == "1"
    with r.pipeline(transaction=True) as pipeline:
        # Each of these looks at partitions, one of which this transaction holds.
        pipeline.set("a", 1).config_set("maxmemory", "1gb").info().memory_stats().config_resetstat()
        assert [type(reply).__name__ for reply in pipeline.config_set("maxmemory", 0).execute()] == [
            "bool",
            "bool",
            "dict",
            "dict",
            "bool",
            "bool",
        ]
    with r.pipeline() as pipeline:
        pipeline.watch("a")
        r.set("a", 10)
        pipeline.multi()
        pipeline.set("a", 0)
        with pytest.raises(redis.WatchError):
            pipeline.execute()
        pipeline.watch("a")
        pipeline.unwatch()
        assert pipeline.set("b", 1).execute() == [True]
    assert r.get("a") == "10"

    def add_one(pipeline):
        was = int(pipeline.get("a"))
        pipeline.multi()
        pipeline.set("a", was + 1)

    assert r.transaction(add_one, "a") == [True]


def test_transactions_in_statistics(r):
    """CLIENT LIST, INFO, SLOWLOG and MONITOR."""
    port = r.connection_pool.connection_kwargs["port"]
    one = client(port, single_connection_client=True)
    own_id = one.client_id()

    def entry():
        return next(entry for entry in r.client_list() if entry["id"] == str(own_id))

    def errors():
        return r.info("errorstats").get("errorstat_ERR", {"count": 0})["count"]

    assert [entry()["multi"], entry()["watch"], "x" in entry()["flags"]] == ["-1", "0", False]
    one.execute_command("WATCH", "k", "l", "k")
    assert [entry()["multi"], entry()["watch"], r.info("clients")["watching_clients"]] == ["-1", "2", 1]
    r.config_resetstat()
    r.slowlog_reset()
    r.config_set("slowlog-log-slower-than", 0)
    with r.monitor() as monitor:
        for args in ("MULTI",), ("SET", "k", "v"), ("INCR", "k"):
            one.execute_command(*args)
        assert [entry()["multi"], int(entry()["multi-mem"]) > 0, "x" in entry()["flags"]] == ["2", True, True]
        assert ("cmdstat_set" in r.info("commandstats")) is False
        # Over RESP3, redis-py sends commands on connect that may fail and count as errors too.
        errors_before = errors()
        replies = one.execute_command("EXEC")
        errors_of_exec = errors() - errors_before
        one.set("end", 1)
        wanted = ("MULTI", "SET k v", "INCR k", "EXEC", "SET end 1")
        shown = (shown["command"] for shown in monitor.listen())
        until_end = itertools.takewhile(lambda text: text != wanted[-1], filter(wanted.__contains__, shown))
        assert tuple(until_end) == wanted[:-1]
    r.config_set("slowlog-log-slower-than", 10_000)
    assert [str(replies[0]), "not an integer" in str(replies[1])] == ["OK", True]
    logged = [bytes(entry["command"]).decode() for entry in r.slowlog_get(100)]
    assert ["SET k v" in logged, "MULTI" in logged, "EXEC" in logged] == [True, True, False]
    stats = r.info("commandstats")
    assert [stats["cmdstat_incr"]["failed_calls"], stats["cmdstat_exec"]["calls"]] == [1, 1]
    assert errors_of_exec == 1
    assert [entry()["multi"], entry()["watch"], r.info("clients")["watching_clients"]] == ["-1", "0", 0]


def test_concurrent_increments_under_watch(r):
    port = r.connection_pool.connection_kwargs["port"]

    def work():
        own = client(port)
        for _ in range(50):
            own.transaction(step, "raced", "{other}raced")

    def step(pipeline):
        was = int(pipeline.get("raced") or 0)
        pipeline.multi()
        pipeline.set("raced", was + 1).incr("{other}raced")

    run_threads(*[work] * 4)
    assert client(port).mget("raced", "{other}raced") == ["200", "200"]


def test_no_touch(r):
    assert [r.client_no_touch("ON"), r.client_no_touch("OFF")] == ["OK", "OK"]


def test_password(r):
    port = r.connection_pool.connection_kwargs["port"]
    r.config_set("requirepass", "secret")
    try:
        assert_refused(client(port, protocol=2).ping, error="Authentication required")
        assert_refused(
            client(port, protocol=3).ping, error="HELLO must be called with the client already authenticated"
        )
        for protocol in 2, 3:
            wrong = client(port, password="wrong", protocol=protocol)
            assert_refused(wrong.ping, error="invalid username-password pair or user is disabled.")
        assert client(port, password="secret").ping() is True
        assert client(port, username="default", password="secret").ping() is True
    finally:
        client(port, password="secret").config_set("requirepass", "")


def test_users(r):
    port = r.connection_pool.connection_kwargs["port"]
    name = "clients-bob"
    assert r.acl_whoami() == "default"
    assert r.acl_setuser(name, enabled=True, passwords=["+secret"], keys=["cache:*"], channels=["news"],
                         commands=["+get", "+set", "+multi", "+exec", "+eval", "+publish", "+@connection"]) is True  # fmt: skip
    try:
        rules = r.acl_getuser(name)
        assert [rules["enabled"], rules["keys"], rules["channels"]] == [True, ["~cache:*"], ["&news"]]
        assert rules["commands"][:2] == ["+get", "+set"]
        assert any(line.startswith(f"user {name} on #") for line in r.acl_list())
        assert name in r.acl_users()
        for protocol in 2, 3:
            bob = client(port, username=name, password="secret", protocol=protocol)
            assert [bob.set("cache:1", "v"), bob.get("cache:1"), bob.publish("news", "m")] == [True, "v", 0]
            for call, *args in (bob.get, "other"), (bob.delete, "cache:1"), (bob.publish, "weather", "m"):
                with pytest.raises(redis.exceptions.NoPermissionError):
                    call(*args)
            assert_refused(bob.eval, "return redis.call('get', 'other')", 0, error="ACL failure in script")
            assert bob.pipeline(transaction=True).get("cache:1").execute() == ["v"]
        entry = r.acl_log(1)[0]
        assert [entry[field] for field in ("username", "context", "reason", "object")] == [name, "lua", "key", "other"]
        assert name in str(entry["client-info"])
        assert "get" in r.acl_cat("string")
        assert len(r.acl_genpass(128)) == 32
        assert r.acl_dryrun(name, "get", "cache:1") == "OK"
        assert r.acl_log_reset() is True
    finally:
        assert r.acl_deluser(name) == 1
    assert_refused(client(port, username=name, password="secret").ping, error="invalid username-password pair")


def test_server_commands(r):
    info = r.info()
    for name in ("redis_version", "uptime_in_seconds", "connected_clients", "used_memory", "total_commands_processed",
                 "tcp_port", "process_id", "role", "loading", "expired_keys", "maxmemory_policy"):  # fmt: skip
        assert name in info
    r.set("k", "v", ex=100)
    assert [r.info("keyspace")["db0"]["keys"], r.info("keyspace")["db0"]["expires"]] == [1, 1]
    r.config_resetstat()
    assert ("cmdstat_set" in r.info("commandstats")) is False
    was = r.config_get("maxmemory-policy")["maxmemory-policy"]
    assert r.config_set("maxmemory-policy", "allkeys-lru") is True
    assert r.config_get("maxmemory*")["maxmemory-policy"] == "allkeys-lru"
    r.config_set("maxmemory-policy", was)
    assert r.command_count() > 100
    assert r.command()["get"]["arity"] == 2
    assert r.command_getkeys("MSET", "a", "1", "b", "2") == ["a", "b"]
    seconds, micros = r.time()
    assert [abs(seconds - time.time()) < 5, 0 <= micros < 1_000_000] == [True, True]
    assert r.bgsave() in (True, "Background saving started")
    assert [r.lastsave().timestamp() > 0, r.wait(0, 0)] == [True, 0]
    r.config_set("slowlog-log-slower-than", 0)
    r.get("k")
    assert r.slowlog_len() > 0
    assert any(b"k" in bytes(entry["command"]) for entry in r.slowlog_get(10))
    assert r.slowlog_reset() is True
    r.config_set("slowlog-log-slower-than", 10_000)
    with r.monitor() as monitor:
        r.set("watched", 'a "b"')
        shown = next(shown for shown in monitor.listen() if shown["command"].startswith("SET"))
        assert [shown["db"], shown["command"], shown["client_type"]] == [0, 'SET watched a "b"', "tcp"]
    assert_refused(r.execute_command, "NOSUCH", "a", error="unknown command 'NOSUCH', with args beginning with: 'a'")


def test_resp3_types(server: Server):
    three = client(server.port, protocol=3)
    three.hset("h", mapping={"a": "1"})
    assert three.execute_command("HELLO", 3)["proto"] == 3
    assert three.execute_command("HGETALL", "h") == {"a": "1"}
    assert three.execute_command("CONFIG", "GET", "maxmemory-policy").keys() == {"maxmemory-policy"}
    assert three.execute_command("GET", "none") is None
    assert three.execute_command("HRANDFIELD", "h", 1, "WITHVALUES") == [["a", "1"]]


async def asyncio_client(port: int, protocol: int):
    """Fifty tasks on one pool, each with keys of its own."""
    async with redis.asyncio.Redis(
        port=port, protocol=protocol, decode_responses=True, max_connections=50, socket_timeout=WAIT_SECONDS
    ) as r:

        async def work(task: int):
            for step in range(40):
                key = f"async:{task}:{step}"
                await r.set(key, step, ex=1000)
                await r.hset(f"async:{task}", key, step)
                assert await r.get(key) == str(step)
                assert await r.incr(key) == step + 1
            assert await r.hlen(f"async:{task}") == 40

        await asyncio.gather(*(work(task) for task in range(50)))
        assert await r.dbsize() == 50 * 41
        found = [key async for key in r.scan_iter(match="async:7:*", count=500)]
        assert len(set(found)) == 40
        for transaction in False, True:
            async with r.pipeline(transaction=transaction) as pipeline:
                assert await pipeline.set("x", 1).incr("x").get("x").execute() == [True, 2, "2"]


@pytest.mark.parametrize("protocol", [2, 3])
def test_asyncio(server: Server, protocol: int):
    asyncio.run(asyncio_client(server.port, protocol))


def next_messages(pubsub, count: int):
    """The next messages, as (type, pattern, channel, data)."""
    messages = []
    while len(messages) < count:
        message = pubsub.get_message(timeout=10)
        assert message is not None, f"only {messages} came, {count} were expected"
        messages.append((message["type"], message["pattern"], message["channel"], message["data"]))
    return messages


def test_publish_subscribe(r):
    with r.pubsub() as pubsub:
        pubsub.subscribe("news", "weather")
        pubsub.psubscribe("n*")
        assert [kind for kind, *_ in next_messages(pubsub, 3)] == ["subscribe", "subscribe", "psubscribe"]
        assert r.publish("news", "one") == 2
        assert next_messages(pubsub, 2) == [("message", None, "news", "one"), ("pmessage", "n*", "news", "one")]
        assert [r.pubsub_numsub("news", "none"), r.pubsub_numpat()] == [[("news", 1), ("none", 0)], 1]
        assert sorted(r.pubsub_channels()) == ["news", "weather"]
        for number in range(1000):
            r.publish("weather", number)
        assert [data for *_, data in next_messages(pubsub, 1000)] == [str(number) for number in range(1000)]
        pubsub.ssubscribe("shard")
        assert [next_messages(pubsub, 1)[0][0], r.spublish("shard", "two")] == ["ssubscribe", 1]
        pubsub.unsubscribe()
        pubsub.punsubscribe()
        kinds = [kind for kind, *_ in next_messages(pubsub, 4)]
        assert kinds == ["smessage", "unsubscribe", "unsubscribe", "punsubscribe"]
        assert r.publish("news", "three") == 0


def test_keyspace_events(r):
    was = r.config_get("notify-keyspace-events")["notify-keyspace-events"]
    r.config_set("notify-keyspace-events", "KEA")
    with r.pubsub() as pubsub:
        pubsub.psubscribe("__key*__:*")
        next_messages(pubsub, 1)
        r.set("k", "v", px=50)
        r.hset("h", "f", "v")
        r.hdel("h", "f")
        seen = [(channel.split("__:")[1], data) for *_, channel, data in next_messages(pubsub, 12)]
    by_key = [("k", "set"), ("k", "expire"), ("h", "hset"), ("h", "hdel"), ("h", "del"), ("k", "expired")]
    assert sorted(seen) == sorted(by_key + [(event, key) for key, event in by_key])
    assert [pair for pair in seen if pair in by_key and pair[0] == "h"] == by_key[2:5]
    r.config_set("notify-keyspace-events", was)


def test_client_tracking(server: Server):
    """This reads the push messages itself, because redis-py's cache requires a server that reports Redis 7.4."""
    r, invalidated = client(server.port), []
    connection = client(server.port, protocol=3).connection_pool.get_connection()
    connection._parser.set_invalidation_push_handler(lambda push, **_: invalidated.append(push[1]))

    def call(*args):
        connection.send_command(*args)
        return connection.read_response()

    assert [call("CLIENT", "TRACKING", "ON"), r.info("clients")["tracking_clients"]] == ["OK", 1]
    for number in range(100):
        r.set("cached", number)
        assert [call("GET", "cached"), call("GET", "none")] == [str(number), None]
    r.delete("cached")
    r.flushall()
    call("PING")
    # The first write came before the first read: 99 more of them, and the removal.
    assert invalidated == [["cached"]] * 100 + [None]
    connection.disconnect()


def start_blocking(r, count: int, *uses):
    """Starts blocking commands in order, each on its own connection, until `count` clients are blocked.

    Returns a function for each command that waits for its reply.
    """
    options = r.connection_pool.connection_kwargs
    replies = []
    for ahead, use in enumerate(uses, count - len(uses)):
        replies.append(Background(use, client(options["port"], protocol=options["protocol"])).result)
        wait_until(lambda ahead=ahead: r.info("clients")["blocked_clients"] > ahead, "the client is blocked")
    return replies


def test_blocking_list_commands(r):
    first, second, moving = start_blocking(
        r, 3, lambda c: c.blpop(["none", "l"]), lambda c: c.brpop("l"), lambda c: c.blmove("l", "m", 0)
    )
    assert r.rpush("l", "a") == 1
    assert plain(first()) == ["l", "a"]
    assert r.rpush("l", "b", "c", "d") == 3
    assert [plain(second()), moving(), r.lrange("l", 0, -1), r.lrange("m", 0, -1)] == [["l", "d"], "b", ["c"], ["b"]]
    assert [r.blpop("none", timeout=0.01), r.brpoplpush("none", "m", timeout=0.01)] == [None, None]
    assert plain(r.blmpop(0, 2, "none", "l", direction="LEFT", count=5)) == ["l", ["c"]]


def test_blocking_sorted_set_commands(r):
    lowest, highest, many = start_blocking(
        r,
        3,
        lambda c: c.bzpopmin(["none", "z"]),
        lambda c: c.bzpopmax("z"),
        lambda c: c.bzmpop(0, 2, ["none", "z"], min=True, count=5),
    )
    assert r.zadd("z", {"a": 1, "b": 2.5, "c": 3, "d": 4}) == 4
    assert [plain(lowest()), plain(highest())] == [["z", "a", 1.0], ["z", "d", 4.0]]
    name, pairs = many()
    assert [name, [[member, float(score)] for member, score in pairs]] == ["z", [["b", 2.5], ["c", 3.0]]]
    assert [r.exists("z"), r.bzpopmin("z", timeout=0.01), r.bzmpop(0.01, 1, ["z"], max=True)] == [0, None, None]
    with r.pipeline(transaction=True) as pipeline:
        assert pipeline.bzpopmin("z").zadd("z", {"a": 1}).bzpopmax("z").execute()[:2] == [None, 1]


def plain(answer) -> list:
    """RESP3 answers lists where RESP2 answers tuples."""
    return list(answer)


def entries(answer) -> list:
    """Ids and fields of what was read of one stream. RESP3 answers a map of lists, RESP2 a list of pairs."""
    found = answer["s"][0] if isinstance(answer, dict) else answer[0][1]
    return [(entry_id, fields) for entry_id, fields in found]


def test_blocking_stream_commands(r):
    r.xadd("s", {"f": "0"}, id="1-0")
    assert [entries(r.xread({"s": "0"}, block=1000)), len(r.xread({"s": "$"}, block=1))] == [[("1-0", {"f": "0"})], 0]
    readers = start_blocking(
        r, 2, lambda c: c.xread({"s": "$", "none": "0"}, block=0), lambda c: c.xread({"s": "1"}, block=0)
    )
    r.xadd("s", {"f": "1"}, id="2-0")
    assert [entries(reader()) for reader in readers] == [[("2-0", {"f": "1"})]] * 2
    r.xgroup_create("s", "g", "$")
    read = {"groupname": "g", "streams": {"s": ">"}, "block": 0}
    one, two = start_blocking(
        r, 2, lambda c: c.xreadgroup(consumername="one", **read), lambda c: c.xreadgroup(consumername="two", **read)
    )
    r.xadd("s", {"f": "2"}, id="3-0")
    assert [entries(one()), r.info("clients")["blocked_clients"]] == [[("3-0", {"f": "2"})], 1]
    r.xadd("s", {"f": "3"}, id="4-0")
    assert [entries(two()), r.xpending("s", "g")["pending"]] == [[("4-0", {"f": "3"})], 2]


def test_blocked_consumer_fails_when_its_stream_is_removed(r):
    gone = "NOGROUP No such key 's' or consumer group 'g' in XREADGROUP with GROUP option"
    wrong = "WRONGTYPE Operation against a key holding the wrong kind of value"

    def replaced():
        with r.pipeline(transaction=True) as pipeline:
            pipeline.delete("s").sadd("s", "member").execute()

    for remove, error in (
        (lambda: r.delete("s"), gone),
        (lambda: r.pexpire("s", 1), gone),
        (lambda: r.set("s", "text", px=10_000), wrong),
        (replaced, wrong),
        (lambda: r.xgroup_destroy("s", "g"), gone),
        (lambda: r.flushall(), gone),
        (lambda: r.swapdb(0, 1), gone),
    ):
        r.delete("s")
        r.xgroup_create("s", "g", "$", mkstream=True)
        (answer,) = start_blocking(r, 1, lambda c: c.xreadgroup("g", "one", {"s": ">"}, block=0))
        remove()
        assert_refused(answer, error=error)
        assert r.info("clients")["total_blocking_keys_on_nokey"] == 0
    r.xgroup_create("s", "g", "$", mkstream=True)
    (answer,) = start_blocking(r, 1, lambda c: c.xreadgroup("g", "one", {"s": ">"}, block=0))
    (blocked,) = [entry["id"] for entry in r.client_list() if "b" in entry["flags"]]
    r.client_unblock(blocked, error=True)
    assert_refused(answer, error="UNBLOCKED client unblocked via CLIENT UNBLOCK")


async def asyncio_messages(port: int, protocol: int):
    async with (
        redis.asyncio.Redis(port=port, protocol=protocol, decode_responses=True, socket_timeout=WAIT_SECONDS) as r,
        r.pubsub() as pubsub,
    ):
        await pubsub.subscribe("a")
        assert (await pubsub.get_message(timeout=10))["type"] == "subscribe"
        for number in range(100):
            assert await r.publish("a", number) == 1
        for number in range(100):
            assert (await pubsub.get_message(timeout=10))["data"] == str(number)


@pytest.mark.parametrize("protocol", [2, 3])
def test_asyncio_pubsub(server: Server, protocol: int):
    asyncio.run(asyncio_messages(server.port, protocol))


def test_data_survives_a_clean_restart(server: Server):
    client(server.port).set("kept", "yes", exat=FAR_FUTURE_S)
    assert server.stop() == 0
    server.start()
    assert [client(server.port).get("kept"), client(server.port).expiretime("kept")] == ["yes", FAR_FUTURE_S]
