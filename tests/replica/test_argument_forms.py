"""Unusual forms of arguments that Redis and Valkey accept, and send to their replicas."""

import shlex

import pytest

from tests.harness import Refused, encode, wait_until
from tests.harness import rdb_writer as rdb
from tests.harness.importing import run_import, serve_copy
from tests.harness.primary import Primary, ScriptedPrimary, catch_up, contents, follow, wait_for_state
from tests.harness.redis8 import PROGRAMS

FAR = 4_102_444_800_000
# Each line is a command, and what Redis 8.8 replies.
FORMS = [
    ("ZADD z 0x10 a 0X1p-2 b -0x.8 c", 3),
    ("ZINCRBY z 0x1.8p1 a", b"19"),
    ("ZREMRANGEBYSCORE z ' -0x1' '( 0'", 1),
    ("ZADD y 5 a 7 d", 2),
    ("ZUNIONSTORE union 2 z y AGGREGATE COUNT", 3),
    ("ZMSCORE union a b d", [b"2", b"1", b"1"]),
    ("ZINTERSTORE inter 2 z y WEIGHTS 2 0x3 AGGREGATE COUNT", 1),
    ("ZSCORE inter a", b"5"),
    ("INCRBYFLOAT float 0x10.8", b"16.5"),
    ("GEOADD geo 0x10 0x10 a", 1),
    ("GEOSEARCHSTORE near geo FROMLONLAT 0x10 0x10 BYRADIUS 0x10 km", 1),
    (f"HSETEX h FIELDS 2 a 1 b 2 PXAT {FAR} FNX", 1),
    ("HSETEX h FXX FIELDS 1 a 3 KEEPTTL", 1),
    ("HSETEX h FIELDS 1 c 3 FXX", 0),
    (f"HPEXPIREAT h {FAR + 1} FIELDS 2 a c GT", [1, -2]),
    (f"HPEXPIREAT h {FAR + 1} FIELDS 1 b LT", [0]),
    ("HGETEX h FIELDS 1 b PERSIST", [b"2"]),
    ("HPEXPIRETIME h FIELDS 2 a b", [FAR + 1, -1]),
    ("XADD stream +5-05 f v", b"5-5"),
    ("XADD stream ' 5- 6' f v", b"5-6"),
    ("XDEL stream +5-+5", 1),
]
# What Redis 8.8 sends for idempotent producers, of which the second entry is a duplicate, and for XTRIM with `~`.
RECORDED = """
    XADD s IDMP p i 1-0 f v; XADD s IDMP p i * f v; XCFGSET s IDMP-DURATION 5; XADD s IDMPAUTO p MAXLEN = 9 2-0 f v
    XIDMPRECORD s p j 2-0; XADD s 3-0 f v; XTRIM s LIMIT 10 MAXLEN = 2
"""
RECORDED_BYTES = b"".join(encode(*line.split()) for line in RECORDED.strip().replace("\n", ";").split(";"))
ENTRIES = [[b"2-0", [b"f", b"v"]], [b"3-0", [b"f", b"v"]]]


def test_clients_may_use_the_forms(server):
    assert [(line, server.call(*shlex.split(line))) for line, _ in FORMS] == FORMS
    for line in ["HSETEX h FIELDS 1 a 1 b 2", "HEXPIRE h 9 FIELDS 1 a b", "HSETEX h FNX FIELDS 1 a 1 FXX"]:
        assert isinstance(server.call(*line.split()), Refused), line


@pytest.mark.long
@pytest.mark.parametrize("program", PROGRAMS)
def test_replica_applies_the_forms_that_its_primary_accepts(start_server, server, program):
    primary = start_server(kind=Primary, program=program)
    follow(server, primary)
    for line in [*(line for line, _ in FORMS), *["XADD once IDMP p i * f v"] * 2, "XCFGSET once IDMP-DURATION 5"]:
        primary.call(*shlex.split(line))
    catch_up(server, primary)
    has_field_ttl = primary.call("EXISTS", "h") == 1
    assert contents(server, has_field_ttl=has_field_ttl) == contents(primary, has_field_ttl=has_field_ttl)


def test_replica_translates_what_only_a_primary_sends(server):
    with ScriptedPrimary() as primary:
        server.call("REPLICAOF", "127.0.0.1", primary.port)
        primary.full_sync(rdb.file(9, [])).sendall(RECORDED_BYTES)
        wait_until(lambda: wait_for_state(server, "connected")["replicaof_offset"] == str(len(RECORDED_BYTES)))
    assert server.call("XRANGE", "s", "-", "+") == ENTRIES


def test_import_translates_the_same(tmp_path):
    (tmp_path / "appendonly.aof").write_bytes(RECORDED_BYTES)
    done = run_import(tmp_path / "appendonly.aof", tmp_path / "data")
    assert done.returncode == 0, done.stdout + done.stderr
    with serve_copy(tmp_path / "data") as client:
        assert client.call("XRANGE", "s", "-", "+") == ENTRIES
