"""Indexes in databases, transactions and scripts, and through expiry, restarts and restores."""

import pytest

from tests.harness import Refused, wait_until
from tests.operations.backups import take_backup
from tests.operations.recovery import restored
from tests.search.client import count, error, fill, keys, names, pairs, run, search, wait_for_expiry

CREATE = "FT.CREATE idx PREFIX 1 doc: SCHEMA n NUMERIC t TAG"
FIND = ("FT.SEARCH", "idx", "@n:[1 9]", "NOCONTENT")
LIBRARY = "#!lua name=idx\nredis.register_function('one', function() return 1 end)"


def create(client):
    run(client, CREATE)
    run(client, "FT.ALIASADD alias idx")
    run(client, "HSET doc:1 n 1 t one")


def abort(client, *commands):
    """Runs the commands in a transaction that fails after them."""
    failing = [("SET", "string", "x"), ("INCR", "string")]
    *queued, reply = client.pipeline([("MULTI",), ("ATOMIC",), *commands, *failing, ("EXEC",)])
    assert not any(isinstance(one, Refused) for one in queued), queued
    assert isinstance(reply, Refused) and "not an integer" in str(reply), reply


def test_each_database_has_its_own_indexes_and_swapdb_moves_them(client):
    create(client)
    run(client, "SELECT 1")
    assert names(client) == []
    run(client, "FT.CREATE idx SCHEMA text TEXT")
    run(client, "HSET doc:2 text two")
    run(client, "SWAPDB 0 1")
    run(client, "HSET doc:3 n 3")
    assert keys(client, "@n:[1 9]", index="alias") == ["doc:1", "doc:3"]
    run(client, "SELECT 0")
    assert keys(client, "two") == keys(client) == ["doc:2"]
    assert error(client, "FT.SEARCH alias *")


@pytest.mark.parametrize(("flush", "left"), [("FLUSHDB", ["idx"]), ("FLUSHDB ASYNC", ["idx"]), ("FLUSHALL", [])])
def test_a_flush_drops_indexes_and_aliases(client, flush, left):
    for db in (1, 0):
        run(client, f"SELECT {db}")
        create(client)
    run(client, flush)
    assert names(client) == []
    run(client, CREATE)
    assert keys(client) == []
    assert error(client, "FT.SEARCH alias *")
    run(client, "SELECT 1")
    assert names(client) == left


def test_the_commands_for_functions_leave_indexes_alone(client):
    empty = run(client, "FUNCTION DUMP")
    create(client)
    assert (run(client, "FUNCTION LIST"), run(client, "FUNCTION DUMP")) == ([], empty)
    assert client.call("DBSIZE") == 1
    for command in [("LOAD", LIBRARY), ("DELETE", "idx"), ("RESTORE", empty, "FLUSH"), ("FLUSH",)]:
        run(client, "FUNCTION", *command)
        assert keys(client, index="alias") == ["doc:1"], command


def test_a_transaction_sees_its_own_writes_and_indexes(client):
    run(client, "HSET doc:1 n 1")
    commands = [CREATE.split(), FIND, ("HSET", "doc:2", "n", 2), FIND, ("DEL", "doc:1"), FIND]
    replies = client.pipeline([("MULTI",), *commands, ("EXEC",)])[-1]
    assert replies == [b"OK", [1, b"doc:1"], 1, [2, b"doc:1", b"doc:2"], 1, [1, b"doc:2"]]


def test_a_script_sees_its_own_writes(client):
    create(client)
    find = "return redis.call('FT.SEARCH', 'idx', '@n:[1 9]', 'NOCONTENT')"
    writes = "redis.call('HSET', KEYS[1], 'n', 2) redis.call('HSET', KEYS[2], 'n', 0)"
    assert client.call("EVAL", f"{writes} {find}", 2, "doc:2", "doc:1") == [1, b"doc:2"]
    assert client.call("EVAL_RO", find, 0) == [1, b"doc:2"]


@pytest.mark.parametrize(
    "command",
    [
        "HSET doc:1 n 50",
        "DEL doc:1",
        "RENAME doc:1 doc:2",
        "FT.CREATE new SCHEMA n NUMERIC",
        "FT.ALTER idx SCHEMA ADD text TEXT",
        "FT.DROPINDEX idx",
        "FT.DROPINDEX idx DD",
        "FT.ALIASDEL alias",
        "FLUSHDB",
        "FLUSHALL",
        "SWAPDB 0 1",
    ],
)
def test_an_aborted_transaction_leaves_no_trace(client, command):
    create(client)
    # The search makes the server index the first write before the transaction ends.
    abort(client, ("HSET", "doc:3", "n", 3), FIND, command.split())
    assert names(client) == ["idx"]
    assert len(pairs(run(client, "FT.INFO idx"))["attributes"]) == 2
    assert search(client, "@n:[1 9]", "RETURN 1 t", index="alias") == [1, b"doc:1", [b"t", b"one"]]
    run(client, "HSET doc:4 n 4")
    assert keys(client) == ["doc:1", "doc:4"]


def test_expired_keys_and_fields_are_not_found_before_they_are_deleted(server):
    run(server, "DEBUG SET-ACTIVE-EXPIRE 0")
    run(server, CREATE)
    fill(server, 5, "'n', n, 't', 'tag'")
    commands = ["PEXPIRE doc:1 20", "HPEXPIRE doc:2 20 FIELDS 1 t", "HPEXPIRE doc:3 20 FIELDS 2 n t"]
    commands += ["PEXPIRE doc:4 20", "PERSIST doc:4", "EXPIRE doc:5 1000"]
    with server.connect() as client:
        replies = client.pipeline([("MULTI",), *map(str.split, commands), FIND, ("EXEC",)])[-1]
        assert replies[-1][0] == 5
        wait_for_expiry(client, 20)
        assert count(client) == 3
        assert keys(client, "@t:{tag}") == ["doc:4", "doc:5"]
        assert search(client, "-@t:{tag}") == [1, b"doc:2", [b"n", b"2"]]


@pytest.mark.parametrize(("options", "field"), [("", "n"), ("FILTER '!exists(@held)'", "held")], ids=["invalid", "filtered"])
def test_an_omitted_hash_is_found_once_its_obstacle_has_expired(server, options, field):
    run(server, "DEBUG SET-ACTIVE-EXPIRE 0")
    run(server, f"FT.CREATE idx {options} SCHEMA n NUMERIC held TAG t TAG")
    fill(server, 4, f"'{field}', 'x', 't', 'tag'")
    commands = [f"HPEXPIRE doc:{number} 20 FIELDS 1 {field}" for number in (1, 2, 3)]
    commands += [f"HPERSIST doc:2 FIELDS 1 {field}", "DEL doc:3", "FT.SEARCH idx * NOCONTENT"]
    with server.connect() as client:
        assert client.pipeline([("MULTI",), *map(str.split, commands), ("EXEC",)])[-1][-1] == [0]
        wait_for_expiry(client, 20)
        assert keys(client, "@t:{tag}") == ["doc:1"]


@pytest.mark.crash
@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_definitions_survive_a_kill(start_server, has_checkpoint):
    server = start_server("--partitions 4")
    with server.connect() as client:
        for db in (0, 1, 2):
            run(client, f"SELECT {db}")
            create(client)
        run(client, "FT.CREATE dropped SCHEMA n NUMERIC")
        if has_checkpoint:
            run(client, "SAVE")
        for line in ["FT.DROPINDEX dropped", "FT.ALTER idx SCHEMA ADD text TEXT", "HSET doc:2 text two", "SWAPDB 2 3"]:
            run(client, line)
        run(client, "SELECT 1")
        run(client, "FLUSHDB")
        abort(client, CREATE.split())
    server.restart(kill=True)
    with server.connect() as client:
        for db, expected in enumerate([["idx"], [], [], ["idx"]]):
            run(client, f"SELECT {db}")
            assert names(client) == expected, db
        assert keys(client, "two | @t:{one}", "SORTBY n", index="alias") == ["doc:1", "doc:2"]


@pytest.mark.long
def test_a_search_during_a_rebuild_is_complete_or_fails(start_server):
    server, document_count = start_server("--partitions 4"), 40_000
    fill(server, document_count, "'n', n, 't', 'tag' .. n")
    run(server, "SAVE")

    def is_complete():
        reply = server.call("FT.SEARCH", "idx", "*", "LIMIT", 0, 0, "TIMEOUT", 1)
        assert reply == [document_count] or str(reply).startswith(("LOADING", "ERR Timeout")), reply
        return reply == [document_count]

    run(server, CREATE)
    wait_until(is_complete, "the index is built")
    server.restart(kill=True)
    wait_until(is_complete, "the index is rebuilt")
    server.restart()
    # These writes meet the rebuild, and the search waits for it.
    with server.connect() as client:
        assert client.pipeline([("DEL", f"doc:{n}") for n in range(1, 101)]) == [1] * 100
        assert search(client, "*", "NOCONTENT SORTBY n LIMIT 0 1 TIMEOUT 0") == [document_count - 100, b"doc:101"]


@pytest.mark.long
def test_a_backup_has_the_definitions(start_server, tmp_path):
    server = start_server("--partitions 2")
    create(server)
    take_backup(server, tmp_path)
    with restored(tmp_path) as copy:
        run(copy, "HSET doc:2 t one")
        assert keys(copy, "@t:{one}", index="alias") == ["doc:1", "doc:2"]
