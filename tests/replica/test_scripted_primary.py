"""What a replica does with broken transfers, and with data that Larder cannot apply."""

import socket
import struct

import pytest

from tests.harness import rdb_writer as rdb
from tests.harness import run_larder, wait_until
from tests.harness.primary import REPLICATION_ID, ScriptedPrimary, wait_for_error, wait_for_state
from tests.harness.resp import encode

STRING = 0
THEIRS = rdb.key("theirs", STRING, rdb.string(b"1"))
SNAPSHOT = rdb.file(9, [THEIRS])


@pytest.fixture
def primary():
    with ScriptedPrimary() as primary:
        yield primary


def follow(server, primary, *options):
    assert server.call("REPLICAOF", "127.0.0.1", primary.port, *options) == b"OK"


def stream(text):
    return b"".join(encode(*command.split()) for command in text.split("; "))


def wait_for_offset(server, offset):
    wait_until(lambda: server.info("replication")["replicaof_offset"] == str(offset), f"the offset is {offset}")


@pytest.mark.parametrize(
    ("commands", "error"),
    [
        ("TS.ADD doc 1 1", "the command TS.ADD 'doc' in database 0 cannot be applied: Larder does not have"),
        ("MULTI; INCR counter; TS.ADD doc 1 1; EXEC", "TS.ADD"),
        ("SET key value NEWOPTION", "the command SET 'key' in database 0 cannot be applied: ERR syntax error"),
        ("LPUSH theirs element", "WRONGTYPE"),
        ("SELECT 16; SET key value", "databases 0 to 15"),
        ("EVAL return 0", "lua-replicate-commands"),
        ("CONFIG SET maxmemory 1", "not a command that changes data"),
        ("ADDJOB queue body 0", "not Redis's"),
    ],
)
def test_inapplicable_command_stops_the_link_before_it(server, primary, commands, error):
    follow(server, primary)
    before = stream("INCR counter")
    primary.full_sync(SNAPSHOT).sendall(before + stream(f"{commands}; INCR counter"))
    info = wait_for_state(server, "failed")
    assert error in info["replicaof_error"]
    assert (info["master_link_status"], info["replicaof_offset"]) == ("down", str(len(before)))
    assert (server.call("GET", "counter"), server.call("DBSIZE")) == (b"1", 2)
    assert str(server.call("DEL", "counter")).startswith("READONLY")
    follow(server, primary)
    assert primary.accept()[1] == [REPLICATION_ID, b"%d" % (len(before) + 1)]


@pytest.mark.long
def test_info_describes_the_link_at_one_instant(server, primary):
    follow(server, primary)
    link = primary.full_sync(SNAPSHOT)
    wait_for_state(server, "connected")
    command = encode("PING")
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with server.connect() as client:
        for _ in range(500):
            # The offset advances while the server answers.
            client.send(encode("INFO", "replication") * 10)
            link.sendall(command)
            for _ in range(10):
                fields = dict(line.split(b":", 1) for line in client.read().splitlines() if b":" in line)
                assert fields[b"slave_repl_offset"] == fields[b"replicaof_offset"]
    wait_for_offset(server, 500 * len(command))


def test_transaction_that_fails_halfway_is_undone(server, primary):
    follow(server, primary)
    primary.full_sync(SNAPSHOT).sendall(stream("MULTI; INCR counter; LPUSH theirs element; EXEC"))
    wait_for_state(server, "failed")
    assert server.call("GET", "counter") is None
    server.restart(kill=True)
    assert primary.accept()[1] == [REPLICATION_ID, b"1"]
    assert server.call("GET", "counter") is None


def test_partial_resync_keeps_the_database_and_repeats_an_unfinished_transaction(server, primary):
    follow(server, primary)
    complete, transaction = (
        stream("INCR counter; SELECT 4"),
        stream("MULTI; INCR counter; SELECT 5; INCR counter; EXEC"),
    )
    peer = primary.full_sync(rdb.file(9, [rdb.note("repl-stream-db", "3")]))
    peer.sendall(complete + transaction[:-3])
    wait_for_offset(server, len(complete))
    server.restart(kill=True)
    peer, asked = primary.accept()
    assert asked == [REPLICATION_ID, b"%d" % (len(complete) + 1)]
    peer.sendall(b"+CONTINUE " + b"b" * 40 + b"\r\n" + transaction)
    wait_for_offset(server, len(complete + transaction))
    assert server.info("replication")["master_replid"] == "b" * 40
    with server.connect() as reader:
        assert [reader.pipeline([("SELECT", db), ("GET", "counter")])[1] for db in (3, 4, 5)] == [b"1"] * 3


def test_expired_key_is_hidden_but_kept_across_a_restart(server, primary):
    follow(server, primary)
    expired = b"\xfc" + struct.pack("<q", 1000)
    primary.full_sync(rdb.file(9, [expired, THEIRS, expired, rdb.key("gone", STRING, rdb.string(b"1"))]))
    wait_for_state(server, "connected")
    server.restart()
    server.call("CONFIG", "SET", "import-mode", "no")
    assert (server.call("GET", "theirs"), server.call("DBSIZE")) == (None, 2)
    commands = stream("INCR theirs; PERSIST theirs")
    primary.accept()[0].sendall(b"+CONTINUE\r\n" + commands)
    wait_for_offset(server, len(commands))
    assert server.call("GET", "theirs") == b"2"
    server.call("REPLICAOF", "NO", "ONE")
    wait_until(lambda: server.info("stats")["expired_keys"] == "1")


@pytest.mark.parametrize(
    ("snapshot", "error"),
    [
        *(
            (rdb.file(one.versions[0], [rdb.key("odd", one.kind, one.body)]), "the key 'odd'")
            for one in rdb.FOREIGN[:2]
        ),
        (rdb.file(9, [b"\xfe\x10", THEIRS]), "the key 'theirs' in database 16"),
        (rdb.file(79, [THEIRS]), "RDB version"),
        (SNAPSHOT[:-1] + bytes([SNAPSHOT[-1] ^ 1]), "checksum"),
    ],
    ids=["type", "other-type", "database", "version", "checksum"],
)
def test_unusable_snapshot_stops_the_link_and_leaves_the_keys(server, primary, snapshot, error):
    server.call("SET", "mine", 1)
    follow(server, primary, "REPLACE")
    primary.full_sync(snapshot)
    assert error in wait_for_state(server, "failed")["replicaof_error"]
    assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
    assert server.call("KEYS", "*") == [b"mine"]


def test_incomplete_snapshot_is_neither_read_nor_promoted(server, primary):
    follow(server, primary)
    primary.full_sync(SNAPSHOT, sent_bytes=12)
    wait_until(lambda: server.info("replication").get("master_sync_read_bytes") == "12")
    info = server.info("replication")
    assert (info["master_sync_read_bytes"], info["master_sync_total_bytes"]) == ("12", str(len(SNAPSHOT)))
    assert server.call("ROLE")[3:] == [b"sync", -1]
    server.restart()
    assert primary.accept()[1] == [b"?", b"-1"]
    assert str(server.call("GET", "theirs")).startswith("LOADING")
    assert server.info("persistence")["loading"] == "1"
    assert "FORCE" in str(server.call("REPLICAOF", "NO", "ONE"))
    assert (server.call("REPLICAOF", "NO", "ONE", "FORCE"), server.call("SET", "mine", 1)) == (b"OK", b"OK")
    assert server.info("persistence")["loading"] == "0"


def test_empty_replica_is_loading_before_the_snapshot_begins(start_server, primary, tmp_path):
    target = tmp_path / "backups"
    server = start_server("--replicaof 127.0.0.1", primary.port, "--backup-schedule '* * * * * *' --backup-dir", target)
    assert str(server.call("GET", "theirs")).startswith("LOADING")
    assert "FORCE" in str(server.call("REPLICAOF", "NO", "ONE"))
    assert str(server.call("SYNC")).startswith("LOADING")
    assert "has not loaded" in str(server.call("BACKUP", str(target)))
    wait_until(lambda: server.info("persistence")["backup_schedule_status"] == "err", "the schedule has run")
    assert not list(target.glob("2*"))
    primary.full_sync(SNAPSHOT)
    wait_until(lambda: server.info("persistence")["backup_schedule_status"] == "ok", "backups begin")


def test_incomplete_replica_is_not_exported(server, primary, tmp_path):
    follow(server, primary)
    assert server.stop() == 0
    result = run_larder("export", tmp_path / "dump.rdb", "--data-dir", server.dir)
    assert (result.returncode != 0, "has not loaded" in result.stderr) == (True, True), result


def test_broken_transfer_leaves_the_keys_and_is_repeated(server, primary):
    server.call("SET", "mine", 1)
    follow(server, primary, "REPLACE")
    peer = primary.full_sync(SNAPSHOT, sent_bytes=12)
    peer.close()
    wait_for_error(server, "closed the connection")
    assert server.call("KEYS", "*") == [b"mine"]
    primary.full_sync(SNAPSHOT)
    wait_for_state(server, "connected")
    assert server.call("KEYS", "*") == [b"theirs"]


def test_silent_primary_is_left_after_the_timeout(start_server, primary):
    server = start_server("--repl-timeout 1")
    follow(server, primary)
    wait_for_error(server, "repl-timeout")
    assert server.stop() == 0
