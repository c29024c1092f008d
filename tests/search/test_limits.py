"""Permissions, quotas and memory limits apply to indexes."""

import pytest

from tests.harness import Refused, wait_until
from tests.search.client import count, error, fill, keys, names, pairs, run

# A document of 1 kB with 100 words of its own. Its part of an index is larger than it is.
WORDS = "'text', (string.gsub(string.rep('x ', 100), '()x', 'w%1_' .. n))"
READS = [
    "FT.SEARCH {} *",
    "FT.AGGREGATE {} * LOAD *",
    "FT.PROFILE {} SEARCH QUERY *",
    "FT.INFO {}",
    "FT.TAGVALS {} t",
    "FT.EXPLAIN {} *",
]


@pytest.fixture
def login(shared, client):
    """A function that connects as a user with these ACL rules. The database has three indexes."""
    for name, prefixes in {"own": "PREFIX 1 a:", "both": "PREFIX 2 a: b:", "all": ""}.items():
        run(client, f"FT.CREATE {name} {prefixes} SCHEMA t TAG")
    run(client, "FT.ALIASADD alias both")
    for key in ("a:1", "a:2", "b:1"):
        run(client, f"HSET {key} t tag")

    def connect(rules, user="app"):
        run(client, f"ACL SETUSER {user} reset on >secret {rules}")
        return shared.connect(user, "secret")

    return connect


def used_bytes(server):
    return int(server.info("memory")["used_memory"])


def index_bytes(server):
    return float(pairs(run(server, "FT.INFO idx"))["total_index_memory_sz_mb"]) * (1 << 20)


def quota_bytes(server):
    [row] = run(server, "QUOTA LIST")
    return pairs(row)["used"]


def test_the_category_search_grants_the_commands(client, login):
    assert {b"ft.create", b"ft.search", b"ft.aggregate", b"ft._list"} <= set(run(client, "ACL CAT search"))
    with login("~* +@search") as user:
        assert keys(user, index="own") == ["a:1", "a:2"]
        assert error(user, "HGETALL a:1").startswith("NOPERM")
    with login("~* +@all -@search") as user:
        assert error(user, "FT.SEARCH own *").startswith("NOPERM")
    with login("~* +@read") as user:
        assert count(user, index="own") == 2
        assert error(user, "FT.DROPINDEX own").startswith("NOPERM")


@pytest.mark.parametrize(
    ("patterns", "readable"),
    [
        ("~*", ["all", "both", "own"]),
        ("%R~a:* ~b*", ["both", "own"]),
        ("~a:* %W~b:*", ["own"]),
        ("~a:? ~a:1* ~b:*", []),
    ],
)
def test_a_user_must_be_able_to_read_all_keys_of_every_prefix(login, patterns, readable):
    with login(f"{patterns} +@all") as user:
        assert names(user) == readable
        for name, index in {"own": "own", "both": "both", "all": "all", "alias": "both"}.items():
            for command in READS:
                if index in readable:
                    run(user, command.format(name))
                else:
                    assert error(user, command.format(name)).startswith("NOPERM"), (command, name)


def test_transactions_and_scripts_have_the_same_permissions(login):
    with login("~a:* +@all") as user:
        assert "NOPERM" in str(user.pipeline([("MULTI",), ("FT.SEARCH", "both", "*"), ("EXEC",)]))
        script = "return redis.call('FT.SEARCH', ARGV[1], '*', 'NOCONTENT')"
        assert "NOPERM" in error(user, "EVAL", script, 0, "both")
        assert run(user, "EVAL", script, 0, "own") == [2, b"a:1", b"a:2"]


def test_a_user_cannot_change_the_indexes_of_other_keys(client, login):
    with login("~a:* +@all") as user:
        for command in [
            "FT.CREATE new SCHEMA t TAG",
            "FT.CREATE new PREFIX 2 a: b: SCHEMA t TAG",
            "FT.ALTER both SCHEMA ADD n NUMERIC",
            "FT.DROPINDEX both",
            "FT.ALIASADD new both",
            "FT.ALIASUPDATE alias own",
            "FT.ALIASDEL alias",
        ]:
            assert error(user, command).startswith("NOPERM"), command
        run(user, "FT.CREATE new PREFIX 1 a:1 SCHEMA t TAG")
    assert (names(client), count(client, index="alias")) == (["all", "both", "new", "own"], 3)


def test_deleting_the_documents_needs_write_permission(client, login):
    with login("%R~a:* +@all") as user:
        for command in ["FT.DROPINDEX own DD", "FT.DROP own"]:
            assert error(user, command).startswith("NOPERM"), command
    assert count(client, index="own") == 2
    with login("~a:* +@all") as user:
        run(user, "FT.DROPINDEX own DD")
    assert keys(client, index="all") == ["b:1"]


def test_a_cursor_belongs_to_its_user(login):
    with login("~* +@all") as owner, login("~* +@all", user="other") as other:
        _, cursor = run(owner, "FT.AGGREGATE own * LOAD 1 @t WITHCURSOR COUNT 1")
        for action in ("READ", "DEL"):
            assert "Cursor not found" in error(other, f"FT.CURSOR {action} own {cursor}")
        assert run(owner, f"FT.CURSOR READ own {cursor}") == [[2, [b"t", b"tag"]], 0]


def test_an_index_counts_as_used_memory_and_in_the_quota_until_it_is_dropped(start_server):
    server = start_server("--partitions 4")
    run(server, "QUOTA SET database-bytes 0 1gb")
    fill(server, 200, WORDS)
    memory_before = used_bytes(server)
    quota_before = wait_until(lambda: quota_bytes(server) > 100_000 and quota_bytes(server), "the keys are counted")
    run(server, "FT.CREATE idx SCHEMA text TEXT")
    assert count(server) == 200
    size = index_bytes(server)
    assert size > 400_000

    def growths():
        return used_bytes(server) - memory_before, quota_bytes(server) - quota_before

    wait_until(lambda: min(growths()) > size * 0.8, "the index is counted")
    run(server, "FT.DROPINDEX idx")
    wait_until(lambda: max(growths()) < size * 0.2, "the index is no longer counted")


def test_a_full_database_refuses_indexes_and_documents_but_can_be_searched(start_server):
    server = start_server("--partitions 4")
    run(server, "FT.CREATE idx SCHEMA text TEXT")
    fill(server, 200, WORDS)
    assert count(server) == 200
    # The documents alone would fit.
    run(server, "QUOTA SET database-bytes 0 400k")
    wait_until(lambda: quota_bytes(server) > 400_000, "the index is counted")
    assert error(server, "FT.CREATE second SCHEMA text TEXT").startswith("QUOTA")
    assert error(server, "HSET doc:new text word").startswith("QUOTA")
    assert (names(server), count(server), keys(server, "w1_7")) == (["idx"], 200, ["doc:7"])
    run(server, "FT.DROPINDEX idx")
    wait_until(lambda: server.call("HSET", "doc:new", "text", "word") == 1, "the database accepts writes")


def test_maxmemory_refuses_a_write_rather_than_omit_its_document(start_server):
    server = start_server("--partitions 4 --maxmemory-policy noeviction --maxmemory 4mb")
    run(server, "FT.CREATE idx SCHEMA text TEXT")
    with server.connect() as client:
        for written_count in range(2500):
            reply = client.call("HSET", written_count, "text", " ".join(f"w{n}_{written_count}" for n in range(100)))
            if isinstance(reply, Refused):
                break
        # The documents alone would take 2.5 MB.
        assert str(reply).startswith("OOM") and written_count > 100
        assert count(client) == client.call("DBSIZE") == written_count


def test_a_node_far_above_maxmemory_discards_its_largest_index_until_the_limit_changes(start_server):
    server = start_server("--partitions 4 --maxmemory-policy noeviction")
    run(server, "FT.CREATE idx SCHEMA text TEXT")
    run(server, "FT.CREATE small PREFIX 1 doc:100 SCHEMA text TEXT")
    fill(server, 400, WORDS)
    assert count(server) == 400
    run(server, "CONFIG SET maxmemory", used_bytes(server) - int(index_bytes(server) * 0.6))

    def is_discarded():
        reply = server.call("FT.SEARCH", "idx", "*", "LIMIT", 0, 0)
        assert reply == [400] or str(reply).startswith("OOM"), reply
        return reply != [400]

    wait_until(is_discarded, "the index is discarded")
    assert (names(server), keys(server, index="small")) == (["idx", "small"], ["doc:100"])
    wait_until(lambda: server.call("HSET", "doc:new", "text", "word") == 1, "the server accepts writes")
    run(server, "CONFIG SET maxmemory 0")
    wait_until(lambda: not str(server.call("FT.SEARCH", "idx", "word")).startswith("OOM"), "the index is rebuilt")
    assert (count(server), keys(server, "word")) == (401, ["doc:new"])
