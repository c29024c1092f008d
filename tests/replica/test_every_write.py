"""A replica equals its primary after each command that writes, also if the result depends on how ties are broken."""

import random

import pytest

from tests.differential.commands import Drawer, described
from tests.harness import Refused
from tests.harness.primary import Primary, catch_up, contents, follow, wait_for_state
from tests.harness.redis8 import PROGRAMS, redis8
from tests.harness.seed import SEED

pytestmark = pytest.mark.long

DRAWN_COUNT = 12
# Their arguments are not drawn. `test_recorded_modules.py` has the first two groups.
OTHER_GROUPS = ("json", "bf", "module")


def ties(number):
    """Returns commands whose results each server may choose, with their inputs."""
    names = [f"member-{number}-{index}" for index in range(40)]
    random.Random(number).shuffle(names)
    here, entries = ("FROMLONLAT", 13, 52, "BYRADIUS", 10, "km"), range(1, 251)
    return [
        ("DEL", "tickets", "places", "log", "a", "b", "c"),
        ("SADD", "tickets", *names),
        ("MSET", *(word for name in names for word in (f"state:{name}", "open"))),
        ("SORT", "tickets", "BY", "state:*", "ALPHA", "LIMIT", 0, 3, "STORE", f"page:{number}"),
        ("GEOADD", "places", *(word for name in names for word in (13, 52, name))),
        ("GEOSEARCHSTORE", f"near:{number}", "places", *here, "DESC", "COUNT", 3),
        ("GEOSEARCHSTORE", f"any:{number}", "places", *here, "COUNT", 3, "ANY"),
        ("GEORADIUS", "places", 13, 52, 10, "km", "COUNT", 3, "DESC", "STORE", f"radius:{number}"),
        ("GEORADIUSBYMEMBER", "places", names[0], 10, "km", "COUNT", 3, "STOREDIST", f"around:{number}"),
        *(("ZADD", key, score, "member") for key, score in (("a", 1e16), ("b", 1), ("c", -1e16))),
        ("ZADD", "b", 0, "other"),
        ("ZUNIONSTORE", f"sum:{number}", 3, "a", "b", "c"),
        *(("XADD", "log", f"1-{index}", "field", "value") for index in entries),
        ("XGROUP", "CREATE", "log", "workers", 0),
        ("XREADGROUP", "GROUP", "workers", "one", "STREAMS", "log", ">"),
        ("XACK", "log", "workers", *(f"1-{index}" for index in entries if index % 7)),
        ("XTRIM", "log", "MAXLEN", 100 + number, "ACKED"),
        ("RENAME", "log", f"log:{number}"),
    ]


def assert_equal(replica, primary):
    catch_up(replica, primary)
    has_field_ttl = not isinstance(primary.call("HTTL", "none", "FIELDS", 1, "f"), Refused)
    assert contents(replica, has_field_ttl=has_field_ttl) == contents(primary, has_field_ttl=has_field_ttl)


@pytest.mark.parametrize("program", PROGRAMS)
def test_results_with_ties_are_the_primarys(start_server, server, program):
    primary = start_server(kind=Primary, program=program)
    follow(server, primary)
    with primary.connect() as client:
        for number in range(10):
            refused = [reply for reply in client.pipeline(ties(number)) if isinstance(reply, Refused)]
            assert len(refused) <= 1, "only Redis 8 has ACKED"
    assert_equal(server, primary)


def test_every_command_that_writes(start_server, server):
    print(f"seed {SEED}")
    primary = start_server(kind=Primary, program=redis8())
    follow(server, primary)
    with server.connect() as own, primary.connect() as client:
        theirs = described(client)
        is_write = lambda name: b"write" in own.call("COMMAND", "INFO", name)[0][2]
        writes = {name: one for name, one in described(own).items() if name in theirs and is_write(name)}
        writes = {name: one for name, one in writes.items() if one.group not in OTHER_GROUPS}
        assert 100 < len(writes)
        drawer = Drawer(random.Random(SEED), writes)
        for _ in range(DRAWN_COUNT):
            for command in drawer.rng.sample(list(writes.values()), len(writes)):
                for among in ([command], drawer.rng.choices(drawer.commands, [one.weight for one in drawer.commands])):
                    drawer.serial += 1
                    client.pipeline([("MULTI",), drawer.command(among, alone=False), ("EXEC",)])
            assert_equal(server, primary)


@pytest.mark.parametrize("name", ["HPUT", "MODULE.PUT"])
def test_the_keys_of_an_unknown_command_are_fetched(start_server, server, name):
    """The primary's HSET has another name."""
    primary = start_server("--rename-command", "HSET", name, kind=Primary, program=redis8())
    follow(server, primary)
    with primary.connect() as client:
        client.pipeline([("SELECT", 3), ("MULTI",), (name, "hash", "a", 1), ("INCR", "count"), ("EXEC",)])
        client.pipeline([("HINCRBY", "hash", "a", 2), (name, "hash", "b", 1)])
        assert client.call("HMGET", "hash", "a", "b") == [b"3", b"1"]
    assert_equal(server, primary)
    assert int(server.info("replication")["replicaof_fetched_keys"]) > 0


def test_a_command_of_the_search_module_stops_the_link_although_it_has_keys(start_server, server):
    primary = start_server("--rename-command", "HSET", "FT.ADD", kind=Primary, program=redis8())
    follow(server, primary)
    primary.call("FT.ADD", "index", "a", 1)
    assert "search module" in wait_for_state(server, "failed")["replicaof_error"]


def test_an_array_stops_the_link_until_it_is_deleted(start_server, server):
    primary = start_server(kind=Primary, program=redis8())
    follow(server, primary)
    assert primary.call("ARSET", "array", 0, "a") == 1
    error = wait_for_state(server, "failed")["replicaof_error"]
    assert "the key 'array' in database 0 cannot be stored: Larder lacks its type" in error
    primary.call("DEL", "array")
    primary.call("SET", "later", 1)
    follow(server, primary)
    assert_equal(server, primary)
    assert primary.sync_counts()[0] == 1


def test_an_entry_that_looks_like_options_is_not_fetched(start_server, server):
    primary = start_server(kind=Primary, program="redis-server")
    follow(server, primary)
    assert primary.call("XADD", "log", "MAXLEN", "~", 9, "1-1", "acked", "~") == b"1-1"
    assert_equal(server, primary)
    assert server.info("replication")["replicaof_fetched_keys"] == "0"
