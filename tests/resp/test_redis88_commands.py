"""INCREX, XNACK, idempotent producers, and the version that Larder reports.

Tests that use the fixture `either` also run against Redis 8.8, which shows that their expectations are Redis's.
"""

import pytest
import redis
from redis.cache import CacheConfig

from tests.harness import RedisServer, Refused, encode, run_larder, wait_until
from tests.harness.features import start_forwarding_cluster, upgrade, wait_until_upgraded
from tests.harness.importing import run_import, serve_copy
from tests.harness.redis8 import redis8
from tests.harness.waiting import WAIT_SECONDS
from tests.resp.test_redis8_commands import SYNTAX, WRONGTYPE, check, either  # noqa: F401

FATAL = 2**63 - 1


def fields(reply):
    return dict(zip(reply[::2], reply[1::2], strict=True))


def fill(server):
    """Entries 1 to 4, of which 1 to 3 are pending with the consumer `c` of group `g`."""
    for number in range(1, 5):
        server.call("XADD", "s", number, "f", "v")
    server.call("XGROUP", "CREATE", "s", "g", 0)
    server.call("XREADGROUP", "GROUP", "g", "c", "COUNT", 3, "STREAMS", "s", ">")


def test_increx_respects_bounds_and_sets_expiry_times(either):  # noqa: F811
    check(
        either,
        ("INCREX a UBOUND 0", [0, 0]),
        ("EXISTS a", 0),
        ("INCREX a", [1, 1]),
        ("INCREX a BYINT 5 UBOUND 3 EXAT 4102444800", [1, 0]),
        ("EXPIRETIME a", -1),
        ("INCREX a BYINT 5 UBOUND 3 SATURATE EXAT 4102444800", [3, 2]),
        ("INCREX a EX 5 ENX", [4, 1]),
        ("EXPIRETIME a", 4102444800),
        ("INCREX a LBOUND 10 SATURATE PERSIST", [10, 6]),
        ("EXPIRETIME a", -1),
        ("INCREX a BYFLOAT 0.1 UBOUND inf", [b"10.1", b"0.1"]),
        ("INCREX a BYFLOAT -30 LBOUND -2.5 UBOUND -1", [b"10.1", b"0"]),
        ("INCREX a BYFLOAT -30 LBOUND -2.5 UBOUND -1 SATURATE", [b"-2.5", b"-12.6"]),
        ("INCREX a", Refused("ERR value is not an integer or out of range")),
        ("INCREX a BYFLOAT 1 PXAT 1", [b"-1.5", b"1"]),
        (f"INCREX a BYINT {FATAL}", [FATAL, FATAL]),
        ("INCREX a", [FATAL, 0]),
        (f"INCREX a UBOUND -{FATAL} SATURATE", Refused("ERR applied increment would overflow")),
        ("INCREX a LBOUND 2 UBOUND 1", Refused("ERR LBOUND can't be greater than UBOUND")),
        ("INCREX a BYFLOAT inf", Refused("ERR BYFLOAT increment cannot be Infinity")),
        ("INCREX a ENX", Refused("ERR ENX flag requires an expiration")),
        ("INCREX a EX 0", Refused("ERR invalid expire time in 'increx' command")),
        *[(f"INCREX a {words}", SYNTAX) for words in ("ENX PERSIST", "EX 1 EX 1", "BYINT 1 BYFLOAT 1", "NX", "UBOUND")],
        ("RPUSH list a", 1),
        ("INCREX list", WRONGTYPE),
    )


def test_released_entries_belong_to_no_consumer_until_they_are_claimed(either):  # noqa: F811
    fill(either)
    check(
        either,
        ("XNACK s g FAIL IDS 2 3 4", 1),
        ("XNACK s g SILENT IDS 2 1 1", 2),
        ("XNACK s g FATAL IDS 1 2", 1),
        ("XNACK s g FAIL IDS 2 4 9 FORCE RETRYCOUNT 7", 1),
        ("XPENDING s g", [4, b"1-0", b"4-0", []]),
        ("XPENDING s g - + 9", [[b"%d-0" % id, b"", -1, count] for id, count in enumerate([0, FATAL, 1, 7], 1)]),
        ("XCLAIM s g d 3600000 2", [[b"2-0", [b"f", b"v"]]]),
        ("XAUTOCLAIM s g d 3600000 0 COUNT 1 JUSTID", [b"2-0", [b"1-0"], []]),
        ("XACK s g 3", 1),
        ("XPENDING s g", [3, b"1-0", b"4-0", [[b"d", b"2"]]]),
        ("XNACK s g BAD IDS 1 1", Refused("ERR mode must be SILENT, FAIL, or FATAL")),
        ("XNACK s g FAIL IDS 2 1", Refused("ERR number of IDs doesn't match numids")),
        ("XNACK s g FAIL IDS 2 1 x", Refused("ERR Invalid stream ID specified as stream command argument")),
        ("XNACK s h FAIL IDS 1 1", Refused("NOGROUP No such key 's' or consumer group 'h'")),
    )
    assert either.call("XPENDING", "s", "g", 2, 2, 1)[0][3] == FATAL
    assert [fields(one)[b"name"] for one in either.call("XINFO", "CONSUMERS", "s", "g")] == [b"c", b"d"]
    assert fields(either.call("XINFO", "GROUPS", "s")[0])[b"consumers"] == 2
    group = fields(fields(either.call("XINFO", "STREAM", "s", "FULL"))[b"groups"][0])
    assert (group[b"nacked-count"], group[b"pending"][2], len(group[b"consumers"])) == (1, [b"4-0", b"", 0, 7], 2)


def test_a_blocked_consumer_claims_a_released_entry(server):
    fill(server)
    server.call("XGROUP", "SETID", "s", "g", "$")
    with server.connect() as blocked:
        blocked.send(encode("XREADGROUP", "GROUP", "g", "d", "BLOCK", 0, "CLAIM", 3_600_000, "STREAMS", "s", ">"))
        wait_until(lambda: server.info("clients")["blocked_clients"] == "1")
        server.call("XNACK", "s", "g", "FAIL", "IDS", 1, 2)
        assert [entry[0] for entry in blocked.read()[0][1]] == [b"2-0"]


def test_a_producer_adds_each_message_once_within_the_window(either):  # noqa: F811
    def add(words):
        return either.call("XADD", "s", *words.split())

    first, hashed = add("IDMP p a * f v"), add("IDMPAUTO p * a 1 b 2")
    assert [add("IDMP p a MAXLEN 0 * f other"), add("IDMPAUTO p * b 2 a 1")] == [first, hashed]
    assert len({first, hashed, add("IDMP q a * f v"), add("IDMPAUTO p * a 2 b 1")}) == 4
    info = fields(either.call("XINFO", "STREAM", "s"))
    names = b"length idmp-duration idmp-maxsize pids-tracked iids-tracked iids-added iids-duplicates".split()
    assert [info[name] for name in names] == [4, 100, 100, 2, 4, 4, 2]
    check(
        either,
        (
            "XADD s IDMP p a 99999999999999 f v",
            Refused("ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs"),
        ),
        ("XADD s IDMP '' a * f v", Refused("ERR syntax error, IDMP requires a non-empty producer ID")),
        (
            f"XIDMPRECORD s p a {hashed.decode()}",
            Refused("ERR IID already exists for this producer with a different stream ID"),
        ),
        ("XIDMPRECORD s p z 7-7", Refused("ERR No such message in stream")),
        (f"XIDMPRECORD s p z {hashed.decode()}", b"OK"),
        ("XADD s IDMP p z * f v", hashed),
        ("XCFGSET s IDMP-MAXSIZE 100", b"OK"),
        ("XADD s IDMP p a * f v", first),
        ("XCFGSET s IDMP-DURATION 0", Refused("ERR IDMP-DURATION must be between 1 and 86400 seconds")),
        ("XCFGSET s IDMP-MAXSIZE 2", b"OK"),
    )
    ids = [add(f"IDMP p {message} * f v") for message in "abacba"]
    assert first not in ids
    assert [ids.index(one) for one in ids] == [0, 1, 0, 3, 1, 5]


def test_old_messages_are_ignored_and_then_removed(server):
    for number in range(1, 9):
        server.call("XADD", "s", number, "f", "v")
    plain_bytes = server.call("MEMORY", "USAGE", "s")
    assert server.call("XIDMPRECORD", "s", "p" * 10_000, "m", 1) == b"OK"
    assert server.call("XADD", "s", "IDMP", "p", "m", "*", "f", "v") != b"1-0"
    assert server.call("MEMORY", "USAGE", "s") < plain_bytes + 5000


def fill_both(server):
    fill(server)
    server.call("XNACK", "s", "g", "FAIL", "IDS", 1, 2)
    return [server.call("XADD", "s", *words.split()) for words in ("IDMP p a * f v", "IDMPAUTO p * a 1 b 2")]


def check_both(server, ids):
    assert [server.call("XADD", "s", *words.split()) for words in ("IDMP p a * f v", "IDMPAUTO p * b 2 a 1")] == ids
    assert server.call("XPENDING", "s", "g", 2, 2, 1) == [[b"2-0", b"", -1, 1]]


def test_producers_and_released_entries_survive_restarts_and_exports(server, tmp_path):
    server.call("CONFIG", "SET", "stream-idmp-duration", 86400)
    ids = fill_both(server)
    for kill in (True, False):
        server.restart(kill=kill)
        check_both(server, ids)
    for name, flags in [("keys.jsonl", ["--format", "json"]), ("dump.rdb", ["--rdb-version", 14])]:
        assert run_larder("export", tmp_path / name, "--port", server.port, *flags).returncode == 0
        assert run_import(tmp_path / name, tmp_path / f"{name}.data").returncode == 0
        with serve_copy(tmp_path / f"{name}.data") as copy:
            check_both(copy, ids)
    done = run_larder("export", tmp_path / "old.rdb", "--port", server.port)
    assert (done.returncode, (tmp_path / "old.rdb").read_bytes()[:9]) == (0, b"REDIS0010")
    assert all(loss in done.stdout + done.stderr for loss in ("idempotent producers", "xnack"))
    done = run_larder("export", tmp_path / "new.rdb", "--port", server.port, "--rdb-version", 14)
    assert "for Redis 8.8 or later" in done.stdout + done.stderr


@pytest.mark.long
def test_producers_and_released_entries_wait_for_the_upgrade_of_a_cluster(server, start_cluster):
    for command in [
        "XADD s 1-1 f v",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g ada STREAMS s >",
        "XNACK s g FAIL IDS 1 1-1",
    ]:
        server.call(*command.split())
    node = start_forwarding_cluster(start_cluster, size=1).leader()
    assert node.call("RESTORE", "s", 0, server.call("DUMP", "s")) == b"OK"
    assert node.call("XPENDING", "s", "g")[3] == [[b"xnack", b"1"]]
    later = [
        command.split() for command in ("XNACK s g FAIL IDS 1 1-1", "XADD s IDMP p 1 * f v", "XCFGSET s IDMP-MAXSIZE 5")
    ]
    assert all("larder cluster upgrade" in str(node.call(*command)) for command in later)
    upgrade(node)
    wait_until_upgraded(node)
    assert not any(isinstance(node.call(*command), Refused) for command in later)


@pytest.mark.long
def test_producers_and_released_entries_move_to_redis_and_back(server, start_server):
    peer = start_server(kind=RedisServer, program=redis8())
    for source, target in [(server, peer), (peer, server)]:
        source.call("DEL", "s")
        ids = fill_both(source)
        assert target.call("RESTORE", "s", 0, source.call("DUMP", "s"), "REPLACE") == b"OK"
        check_both(target, ids)


@pytest.mark.parametrize(
    ("flags", "name", "version"), [("", b"redis", "7.4.0"), ("--redis-version 7.2.4", b"larder", "7.2.4")]
)
def test_the_reported_version_follows_its_setting(start_server, flags, name, version):
    server = start_server(flags)
    for expected in [(name, version), (b"redis", "8.8.0")]:
        hello, info = fields(server.call("HELLO", 2)), server.info("server")
        assert (hello[b"server"], hello[b"version"].decode()) == expected
        assert (info["server_name"], info["redis_version"]) == ("larder", expected[1])
        assert server.call("EVAL", "return redis.REDIS_VERSION", 0).decode() == expected[1]
        assert server.call("CONFIG", "SET", "redis-version", "8.8.0") == b"OK"


def test_a_field_that_is_about_to_expire_has_a_second_left(either):  # noqa: F811
    commands = [
        ("MULTI",),
        ("HSET", "h", "f", 1),
        ("HPEXPIRE", "h", 400, "FIELDS", 1, "f"),
        ("HTTL", "h", "FIELDS", 1, "f"),
        ("EXEC",),
    ]
    with either.connect() as connection:
        assert connection.pipeline(commands)[-1][-1] == [1]


def test_replies_that_change_by_themselves_are_marked_for_caches(either):  # noqa: F811
    tips = [info[7] for info in either.call("COMMAND", "INFO", "hpttl", "srandmember", "get")]
    assert tips == [[b"nondeterministic_output"], [b"nondeterministic_output"], []]


def test_redis_py_uses_its_client_side_cache(server):
    with redis.Redis(port=server.port, protocol=3, cache_config=CacheConfig(), socket_timeout=WAIT_SECONDS) as client:
        client.set("k", 1)
        assert [client.get("k"), client.get("k")] == [b"1", b"1"]
        assert server.info("commandstats")["cmdstat_get"].startswith("calls=1,")
        server.call("SET", "k", 2)
        wait_until(lambda: client.get("k") == b"2", "the cached value is invalidated")
