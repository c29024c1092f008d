"""Snapshots and command streams of Redis 8.8 with RedisJSON and RedisBloom 8.8.0, and of Valkey 9.1 with valkey-json 1.0.2.

`python -m tests.replica.module_rounds --record` has made the files from the random writes of `tests.harness.module_writes`.
"""

import base64
import gzip
import json
from pathlib import Path

import pytest

from tests.harness.dumping_primary import DumpingPrimary
from tests.harness.importing import run_import
from tests.harness.shards import spread
from tests.replica.test_stale_keys import wait_for


@pytest.fixture(params=["redis", "valkey"])
def recorded(request):
    found = json.loads(gzip.decompress((Path(__file__).parent / f"recorded/{request.param}.json.gz").read_bytes()))
    keys = [(db, key.encode(), base64.b64decode(payload), *rest) for db, key, payload, *rest in found["keys"]]
    return base64.b64decode(found["snapshot"]), found["stream"].encode(), keys


def parsed(text):
    """Keeps the digits of floats, but not the order of members."""
    return json.loads(text, parse_float=lambda digits: ("float", digits))


def check_replica(server, recorded):
    snapshot, commands, keys = recorded
    with DumpingPrimary() as primary, server.connect() as connection:
        primary.offset = len(commands)
        primary.values = {(db, key): (payload, expires) for db, key, payload, expires, _ in keys}
        assert server.call("REPLICAOF", "127.0.0.1", primary.port) == b"OK"
        primary.full_sync(snapshot).sendall(commands)
        wait_for(server, stale_keys=0, offset=len(commands))
        assert 100 < len(primary.fetched) < len(keys) - 100
        assert server.call("REPLICAOF", "NO", "ONE") == b"OK"
        assert sum(connection.pipeline([("SELECT", db), ("DBSIZE",)])[1] for db in range(3)) == len(keys)
        for db, key, payload, expires, text in keys:
            assert connection.pipeline([("SELECT", db), ("PEXPIRETIME", key)])[1] == expires, key
            if text is None:
                connection.call("RESTORE", "expected", 0, payload, "REPLACE")
                assert connection.call("DUMP", key) == connection.call("DUMP", "expected"), key
            else:
                assert parsed(connection.call("JSON.GET", key)) == parsed(text), key


def test_a_replica_has_the_keys_of_its_primary(server, recorded):
    check_replica(server, recorded)


@pytest.mark.long
def test_a_spread_database_has_the_keys_of_its_primary(start_cluster, recorded):
    cluster = start_cluster("--partitions 8")
    spread(cluster, 0, 2)
    check_replica(cluster.leader(), recorded)


def test_restore_gives_the_text_that_the_source_returns(server, recorded):
    documents = [(payload, text.encode()) for _, _, payload, _, text in recorded[2] if text is not None]
    with server.connect() as connection:
        for payload, text in documents:
            _, found = connection.pipeline([("RESTORE", "k", 0, payload, "REPLACE"), ("JSON.GET", "k")])
            assert parsed(found) == parsed(text)
    assert len(documents) > 500


def test_import_takes_every_key(recorded, tmp_path):
    (tmp_path / "dump.rdb").write_bytes(recorded[0])
    done = run_import(tmp_path / "dump.rdb", tmp_path / "data")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "JSON documents" in done.stdout
