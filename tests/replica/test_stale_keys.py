"""A replica fetches the keys of a command that it cannot repeat exactly, and reports them as stale meanwhile."""

import os

import pytest

from tests.harness import encode, wait_until
from tests.harness import rdb_writer as rdb
from tests.harness.confined import HAS_NAMESPACES, Confined
from tests.harness.dumping_primary import DumpingPrimary
from tests.harness.health import wait_for_finding
from tests.harness.primary import REPLICATION_ID, wait_for_state
from tests.replica.test_scripted_primary import stream
from tests.resp.test_json_and_bloom import MODULE, module_id

FAR = 4_102_444_800_000
# Valkey keeps the last element, and Larder does not.
DELETION = stream('JSON.SET doc $ [{"s":"x"},{"s":"y"},{"id":1}]; JSON.DEL doc $[?(@.s!="x")]')
NOPERM = b"NOPERM User replica has no permissions to run the 'dump' command"
KEPT = b'[{"s":"x"},{"id":1}]'


def document(text, name="ReJSON-RL"):
    return rdb.payload(MODULE, module_id(name, 3) + b"\x05" + rdb.string(text) + b"\0", 11)


@pytest.fixture
def primary():
    with DumpingPrimary() as primary:
        yield primary


def follow(server, primary):
    assert server.call("REPLICAOF", "127.0.0.1", primary.port) == b"OK"
    link = primary.full_sync(rdb.file(9, []))
    wait_for_state(server, "connected")
    return link


def resume(primary):
    link, _ = primary.accept()
    link.sendall(b"+CONTINUE\r\n")
    return link


def wait_for(server, **fields):
    def has_fields():
        info = wait_for_state(server, "connected")
        return all(info[f"replicaof_{name}"] == str(value) for name, value in fields.items())

    wait_until(has_fields, f"the link reports {fields}")


def test_values_are_installed_at_their_offset_also_after_a_crash(server, primary):
    derived = stream("COPY doc copy DB 1; RENAME doc moved; SET plain 1; SWAPDB 1 2")
    last, later = stream(f"PEXPIREAT moved {FAR}; INCR plain"), stream("JSON.ARRAPPEND moved $ 7")
    primary.offset = len(DELETION + derived + last)
    primary.values = {(0, b"moved"): (document(KEPT), FAR), (2, b"copy"): (document(KEPT), -1)}
    follow(server, primary).sendall(DELETION + derived)
    wait_until(lambda: server.call("GET", "plain") == b"1", "other keys are written meanwhile")
    before = server.info("replication")
    assert int(before["replicaof_stale_keys"]) >= 3
    assert int(before["replicaof_offset"]) < len(DELETION)
    assert server.call("EXISTS", "moved") == 0
    server.restart(kill=True)
    assert server.info("replication")["replicaof_stale_keys"] == before["replicaof_stale_keys"]
    link, position = primary.accept()
    assert position == [REPLICATION_ID, b"%d" % (len(DELETION + derived) + 1)]
    link.sendall(b"+CONTINUE\r\n" + last)
    wait_for(server, stale_keys=0, offset=primary.offset)
    link.sendall(later)
    wait_for(server, stale_keys=0, offset=primary.offset + len(later))
    assert server.call("JSON.GET", "moved") == KEPT[:-1] + b",7]"
    assert [server.call("PEXPIRETIME", "moved"), server.call("EXISTS", "doc"), server.call("GET", "plain")] == [
        FAR,
        0,
        b"2",
    ]
    with server.connect() as connection:
        assert connection.pipeline([("SELECT", 2), ("JSON.GET", "copy")])[1] == KEPT
    assert (0, b"plain") not in primary.fetched


def test_a_value_does_not_overwrite_the_writes_after_its_offset(server, primary):
    before = stream("INCR count")
    primary.offset, primary.values = len(DELETION + before), {(0, b"doc"): (document(KEPT), -1)}
    link = follow(server, primary)
    link.sendall(DELETION)
    wait_until(lambda: primary.fetched, "the key is fetched")
    link.sendall(before + stream("JSON.ARRPOP doc $ 0"))
    wait_until(
        lambda: server.call("JSON.GET", "doc") == b'[{"id":1}]', "the later write is applied to the fetched value"
    )


def test_a_result_that_depends_on_the_document_or_on_settings_is_fetched(server, primary):
    commands = stream(
        'MULTI; INCR count; JSON.SET emptied $ {"a":1}; JSON.DEL emptied $.a; EXEC; BF.ADD filter a; '
        'JSON.SET exact $ {"a":1,"b":[2]}; JSON.NUMINCRBY exact $.a 2; JSON.DEL exact .b; INCR count'
    )
    server.call("BF.RESERVE", "filter", 0.002, 5)
    primary.offset, primary.values = len(commands), {(0, b"filter"): (server.call("DUMP", "filter"), -1)}
    server.call("FLUSHALL")
    follow(server, primary).sendall(commands)
    wait_for(server, stale_keys=0, offset=len(commands))
    assert primary.fetched == {(0, b"emptied"), (0, b"filter")}
    assert server.call("BF.INFO", "filter", "CAPACITY") == [5]
    assert [server.call("EXISTS", "emptied"), server.call("GET", "count")] == [0, b"2"]
    assert server.call("JSON.GET", "exact") == b'{"a":3}'


@pytest.mark.parametrize("error", [NOPERM, b"MOVED 3168 127.0.0.1:1"])
def test_if_no_fetch_succeeds_the_link_repeats_the_commands_and_reports_their_keys(start_server, primary, error):
    server, commands = start_server(http=True), DELETION + stream("BF.ADD filter a")
    primary.offset, primary.values, primary.dump_error = len(commands), {(0, b"doc"): (document(KEPT), -1)}, error
    follow(server, primary).sendall(commands)
    wait_for(server, stale_keys=2, offset=len(commands))
    assert [server.call("JSON.GET", "doc"), server.call("BF.EXISTS", "filter", "a")] == [b'[{"s":"x"}]', 1]
    detail = wait_for_finding(server, "replicated-keys-stale")["detail"]
    assert "'doc' in database 0" in detail
    assert error.split()[0].decode() in detail
    primary.dump_error = None
    wait_for(server, stale_keys=0)
    assert server.call("JSON.GET", "doc") == KEPT


def test_keys_that_cannot_be_fetched_never_stop_the_link(start_server, primary):
    server, primary.dump_error = start_server(http=True), NOPERM
    link, offset = follow(server, primary), 0
    for number in range(20):
        key = b"%d" % number + b"k" * (1 << 20)
        link.sendall(commands := encode("BF.ADD", key, "a") + encode("DEL", key))
        primary.offset = offset = offset + len(commands)
        wait_for(server, offset=offset)
    assert int(server.info("replication")["replicaof_stale_keys"]) < 20
    server.restart()
    primary.dump_error = None
    resume(primary)
    wait_for(server, stale_keys=1, offset=offset)
    assert "too many keys to mark" in wait_for_finding(server, "replicated-keys-stale")["detail"]


def test_skipped_commands_are_not_acknowledged_after_a_restart_without_permission(server, primary):
    primary.offset = len(DELETION) + 1000
    follow(server, primary).sendall(DELETION)
    wait_for(server, stale_keys=1)
    server.stop()
    primary.dump_error = NOPERM
    server.start()
    resume(primary)
    info = wait_for_state(server, "failed")
    assert "cannot fetch the stale keys 'doc'" in info["replicaof_error"]
    assert int(info["replicaof_offset"]) < len(DELETION)


@pytest.mark.parametrize("error", [None, NOPERM])
def test_many_new_filters_are_marked_together(server, primary, error):
    server.call("BF.ADD", "old", "a")
    dumped = server.call("DUMP", "old")
    server.call("FLUSHALL")
    commands = (
        encode("RESTORE", "old", 0, dumped)
        + b"".join(encode("BF.ADD", f"f{n}", "a") for n in range(100))
        + stream("BF.ADD old b")
    )
    primary.offset, primary.dump_error = len(commands), error
    primary.values = {(0, b"f%d" % n): (dumped, -1) for n in range(100)}
    follow(server, primary).sendall(commands)
    wait_for(server, offset=len(commands))
    assert [server.call("DBSIZE"), server.call("BF.EXISTS", "f99", "a"), server.call("BF.EXISTS", "old", "b")] == [
        101,
        1,
        1,
    ]
    assert len(primary.fetched) + int(server.info("replication")["replicaof_stale_keys"]) >= 100
    assert (0, b"old") not in primary.fetched


def test_a_large_filter_replaces_a_key_of_another_type(server, primary):
    commands = stream("SET k x; BF.INSERT new CAPACITY 10 ERROR 0.01 EXPANSION 2 ITEMS a; RENAME new k")
    server.call("BF.INSERT", "k", "CAPACITY", 10_000_000, "ERROR", 0.001, "ITEMS", "a")
    primary.offset, primary.values = len(commands), {(0, b"k"): (server.call("DUMP", "k"), FAR)}
    server.call("FLUSHALL")
    follow(server, primary).sendall(commands)
    wait_for(server, stale_keys=0, offset=len(commands))
    assert [server.call("BF.INFO", "k", "CAPACITY"), server.call("BF.EXISTS", "k", "a")] == [[10_000_000], 1]
    assert server.call("PEXPIRETIME", "k") == FAR


@pytest.mark.parametrize("count", [0, 2000])
def test_the_first_producer_of_a_stream_gets_the_window_of_the_primary(server, primary, count):
    earlier = [f"XADD s 0-{number + 1} f v" for number in range(count)]
    with server.connect() as client:
        client.pipeline([line.split() for line in [*earlier, "XADD s 1-1 f v", "XCFGSET s IDMP-MAXSIZE 777"]])
    commands = stream("; ".join([*earlier, "XADD s IDMP p 1 1-1 f v"]))
    primary.offset, primary.values = len(commands), {(0, b"s"): (server.call("DUMP", "s"), -1)}
    server.call("FLUSHALL")
    link = follow(server, primary)
    link.sendall(commands)
    wait_for(server, stale_keys=0, offset=len(commands))
    link.sendall(later := stream("XADD s IDMP p 2 1-2 f v"))
    wait_for(server, stale_keys=0, offset=len(commands + later))
    info = server.call("XINFO", "STREAM", "s")
    assert [info[info.index(name) + 1] for name in (b"length", b"idmp-maxsize")] == [count + 2, 777]


@pytest.mark.long
@pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")
@pytest.mark.parametrize(("mib", "state"), [(5, "connected"), (48, "failed")])
def test_a_fetched_stream_is_installed_only_if_it_fits_in_memory(start_server, primary, mib, state):
    source, group_bytes = start_server(), 128 << 20
    with source.connect() as client:
        client.pipeline([("XADD", "s", f"0-{number + 1}", "f", os.urandom(1 << 14)) for number in range(mib << 6)])
    commands = stream("XADD s IDMP p 1 1-1 f v")
    primary.offset, primary.values = len(commands), {(0, b"s"): (source.call("DUMP", "s"), -1)}
    server = start_server("--partitions 4", kind=Confined, group_bytes=group_bytes)
    follow(server, primary).sendall(commands)
    wait_until(
        lambda: server.call("EXISTS", "s") or server.info("replication")["replicaof_state"] == "failed", "an outcome"
    )
    assert server.peak_bytes() < group_bytes
    assert server.call("XLEN", "s") == (mib << 6 if state == "connected" else 0)
    assert ("run REPLICAOF with REPLACE" in wait_for_state(server, state).get("replicaof_error", "")) == (
        state == "failed"
    )


def test_a_fetched_value_of_an_unknown_type_stops_the_link_until_it_is_gone(server, primary):
    primary.offset, primary.values = len(DELETION), {(0, b"doc"): (document(b"", "TSDB-TYPE"), -1)}
    follow(server, primary).sendall(DELETION)
    assert "the key 'doc' in database 0 cannot be stored" in wait_for_state(server, "failed")["replicaof_error"]
    primary.values = {}
    assert server.call("REPLICAOF", "127.0.0.1", primary.port) == b"OK"
    resume(primary)
    wait_for(server, stale_keys=0, offset=len(DELETION))


def test_a_promotion_logs_the_stale_keys_and_a_new_link_has_none(server, primary):
    primary.offset = len(DELETION) + 1000
    follow(server, primary).sendall(DELETION)
    wait_for(server, stale_keys=1)
    assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
    wait_until(lambda: "promoted while keys were stale" in server.log(), "the promotion is logged")
    server.call("FLUSHALL")
    follow(server, primary).sendall(commands := stream("SET doc 1"))
    wait_for(server, stale_keys=0, offset=len(commands))
    assert server.call("GET", "doc") == b"1"
