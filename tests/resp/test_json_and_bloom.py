"""JSON documents and Bloom filters as ordinary keys: limits, memory, transfers and clusters."""

import json
import string

import pytest

from tests.harness import encode, run_larder, wait_until
from tests.harness import rdb_writer as rdb
from tests.harness.features import start_pending_cluster, upgrade, wait_until_upgraded
from tests.harness.primary import ScriptedPrimary, wait_for_state
from tests.harness.shards import spread

DOCUMENT = b'{"n":1,"exact":1.10,"list":%b}' % json.dumps(["x" * 97] * 1024, separators=(",", ":")).encode()
ITEMS = [f"item:{number}" for number in range(3000)]
MODULE = 7


def fill(server):
    assert server.call("JSON.SET", "doc", "$", DOCUMENT.replace(b":1,", b":-10,")) == b"OK"
    assert server.call("JSON.NUMINCRBY", "doc", "n", 11) == b"1"
    assert all(server.call("BF.INSERT", "filter", "ERROR", "1e-9", "ITEMS", *ITEMS))


def assert_filled(server):
    assert server.call("JSON.GET", "doc") == DOCUMENT
    assert server.call("BF.MEXISTS", "filter", "other", *ITEMS) == [0] + [1] * len(ITEMS)
    assert server.call("BF.CARD", "filter") == len(ITEMS)


def used_bytes(server):
    return int(server.info("memory")["used_memory"])


def module_id(name, encoding):
    letters = string.ascii_uppercase + string.ascii_lowercase + string.digits + "-_"
    return rdb.length(sum(letters.index(letter) << 58 - 6 * at for at, letter in enumerate(name)) | encoding)


def test_a_small_change_journals_a_few_bytes(start_server):
    server = start_server("--compression none")
    fill(server)
    for command in [
        "JSON.NUMINCRBY doc $.n 1000",
        "JSON.MSET doc $.n 1",
        'JSON.MERGE doc $ {"n":2}',
        "BF.ADD filter x",
    ]:
        before = int(server.info()["journal_tail_bytes"])
        server.call(*command.split())
        assert 0 < int(server.info()["journal_tail_bytes"]) - before < 200, command
    assert len(DOCUMENT) < server.call("MEMORY", "USAGE", "doc") < 1.2 * len(DOCUMENT)


@pytest.mark.long
def test_limits_are_refused_and_change_nothing(server):
    fill(server)
    deepest = "[" * 128 + "]" * 128
    assert server.call("JSON.SET", "deep", "$", deepest) == b"OK"
    costly = '$[?("ab" =~ "(?i)[a][b]")]'
    assert server.call("JSON.MGET", "deep", costly) == [deepest.encode()]
    for error, *command in [
        ("128 levels", "JSON.SET", "doc", "$", "[" * 100_000),
        ("128 levels", "JSON.SET", "doc", "$.new", deepest),
        ("128 levels", "JSON.MERGE", "doc", "$.n", deepest),
        ("128 levels", "JSON.ARRAPPEND", "doc", "$.list", deepest[1:-1]),
        ("64 MiB", "JSON.SET", "doc", "$", json.dumps("x" * (64 << 20))),
        ("64 MiB", "JSON.STRAPPEND", "doc", "$.list[*]", json.dumps("x" * 65500)),
        ("too much work", "JSON.DEL", "deep", "$" + "..*" * 30),
        ("too much work", "JSON.GET", "doc", '$[?("a" =~ "(?i)' + "[ -\U0010ffff]" * 20 + '")]'),
        ("too much work", "JSON.MGET", *["deep"] * 40, costly),
        ("too much work", "JSON.MSET", *["deep", costly, deepest[1:-1]] * 40),
        ("too large", "JSON.GET", "doc", "INDENT", " " * (1 << 20)),
    ]:
        assert error in str(server.call(*command)), command[:3]
    assert_filled(server)


def test_watch_tracking_scripts_and_permissions(server):
    fill(server)
    for key, read, write in [("doc", "JSON.TYPE", "JSON.CLEAR"), ("filter", "BF.CARD", "BF.ADD")]:
        with server.connect() as watcher, server.connect() as cache:
            watcher.call("WATCH", key)
            cache.pipeline([("HELLO", 3), ("CLIENT", "TRACKING", "ON"), (read, key)])
            assert server.call("EVAL", f"return redis.call('{write}', KEYS[1], 'n')", 1, key) == 1
            assert watcher.pipeline([("MULTI",), ("EXEC",)])[1] is None
            assert b"invalidate" in cache.socket.recv(100)
    server.call("ACL", "SETUSER", "ada", "on", ">secret", "~*", "+@json")
    with server.connect("ada", "secret") as ada:
        assert ada.call("JSON.GET", "doc", "n") == b"0"
        assert "NOPERM" in str(ada.call("BF.CARD", "filter"))


@pytest.mark.parametrize("way", ["rdb", "json", "backup", "commands"])
def test_both_move_to_another_server(server, start_server, tmp_path, way):
    fill(server)
    target, file = start_server(start=way == "commands"), tmp_path / f"keys.{way}"
    if way == "commands":
        assert target.call("RESTORE", "doc", 0, server.call("DUMP", "doc")) == b"OK"
        chunk = [0]
        while (chunk := server.call("BF.SCANDUMP", "filter", chunk[0]))[0]:
            assert target.call("BF.LOADCHUNK", "copy", *chunk) == b"OK"
        assert target.call("RENAME", "copy", "filter") == b"OK"
    else:
        save, load = (["backup"], "restore") if way == "backup" else (["export", "--format", way], "import")
        run_larder(*save, file, "--port", server.port, check=True)
        run_larder(load, file, "--data-dir", target.dir, check=True)
        target.start()
    assert_filled(target)
    verify = ("verify", f"redis://127.0.0.1:{server.port}", "--port", target.port)
    target.call("JSON.SET", "doc", "$.exact", "11e-1")
    assert run_larder(*verify).returncode == 0
    if way == "commands":
        target.call("JSON.SET", "doc", "$.n", 2)
        target.call("BF.ADD", "filter", "x")
        assert run_larder(*verify).stdout.count("the values differ") == 2


def test_replicaof_skips_auxiliary_data_and_names_an_unknown_encoding(server):
    def snapshot(encoding):
        value = module_id("ReJSON-RL", encoding) + b"\x05" + rdb.string(b'{"a": [1]}') + b"\0"
        return rdb.file(12, [b"\xf7" + module_id("scdtype00", 1) + b"\x02\x02\x02\0\0", rdb.key("doc", MODULE, value)])

    commands = ["BF.RESERVE f 0.001 1 NONSCALING", "BF.ADD f a", "BF.ADD f b", "JSON.ARRAPPEND doc $.a 2"]
    with ScriptedPrimary() as primary:
        server.call("REPLICAOF", "127.0.0.1", primary.port)
        primary.full_sync(snapshot(5))
        assert "ReJSON-RL in encoding 5" in wait_for_state(server, "failed")["replicaof_error"]
        server.call("REPLICAOF", "127.0.0.1", primary.port)
        primary.full_sync(snapshot(3)).sendall(b"".join(encode(*command.split()) for command in commands))
        wait_until(lambda: server.call("JSON.GET", "doc") == b'{"a":[1,2]}', "the commands are applied")
    assert server.call("BF.MEXISTS", "f", "a", "b") == [1, 0]


def start_paged(start_server):
    """Starts a server with a filter of 5 MB, none of which is in memory."""
    server = start_server("--partitions 1 --compression none")
    assert server.call("BF.RESERVE", "filter", "1e-9", 1_000_000) == b"OK"
    server.call("BF.LOADCHUNK", "filter", 2_000_500, "a mark in a page")
    fill(server)
    server.call("CONFIG", "SET", "maxmemory", 1)
    wait_until(lambda: used_bytes(server) < 1 << 20, "the filter is paged")
    assert server.call("SAVE") == b"OK"
    server.restart()
    return server


@pytest.mark.long
def test_a_spilled_filter_reads_only_the_pages_of_an_item(start_server, tmp_path):
    server = start_paged(start_server)
    assert (server.call("BF.EXISTS", "filter", ITEMS[0]), server.call("BF.ADD", "filter", "new")) == (1, 1)
    assert server.call("MEMORY", "USAGE", "filter") < 1 << 20
    assert server.call("JSON.NUMINCRBY", "doc", "n", 9) == b"10"
    before = [server.call("DUMP", key) for key in ("doc", "filter")]
    server.restart(kill=True)
    assert [server.call("DUMPPART", key, 0)[1] for key in ("doc", "filter")] == before
    assert all(server.call("BF.MEXISTS", "filter", "new", *ITEMS))
    run_larder("export", tmp_path / "dump.rdb", "--port", server.port, check=True)


def test_a_repaired_filter_has_no_false_negatives(start_server):
    server = start_paged(start_server)
    server.stop()
    for segment in (server.dir / "journal").iterdir():
        if (offset := segment.read_bytes().rfind(b"a mark in a page")) >= 0:
            with segment.open("r+b") as file:
                file.seek(offset)
                file.write(b"damage")
    run_larder("repair", "--data-dir", server.dir, "--salvage", "records", check=True)
    server.start()
    assert b"\xff" * 1000 in server.call("DUMP", "filter")
    assert_filled(server)


@pytest.mark.long
def test_a_cluster_has_both_after_its_upgrade(start_cluster, server):
    cluster = start_pending_cluster(start_cluster, 3)
    fill(server)
    for command in [("JSON.SET", "k", "$", 1), ("BF.ADD", "k", 1), ("RESTORE", "k", 0, server.call("DUMP", "doc"))]:
        assert "larder cluster upgrade" in str(cluster.leader().call(*command))
    upgrade(cluster.leader())
    wait_until_upgraded(*cluster.nodes)
    fill(cluster.leader())
    spread(cluster, 0, 2)
    for node in cluster.nodes:
        assert_filled(node)
    wait_until(lambda: cluster.leader().cli("verify").returncode == 0, "the replicas are equal")
