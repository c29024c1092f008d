"""`larder import` and RESTORE for every published RDB version since Redis 2.6, with generated files."""

import pathlib
import struct

import pytest

from tests.harness import Connection, Refused
from tests.harness import rdb_writer as rdb
from tests.harness.importing import run_import, serve_copy

# The exit status of an import that skipped something.
NOT_EVERYTHING = 10
# The versions in which a consumer can release a stream entry.
RELEASED_ENTRY_VERSIONS = range(14, 18)


def read_value(client: Connection, name: str, command: tuple[str, ...]) -> object:
    """Reads a key with this command. Members and fields are sorted."""
    found = client.call(command[0], name, *command[1:])
    if command[0] == "SMEMBERS":
        return sorted(found)
    if command[0] == "HGETALL":
        return [half for pair in sorted(zip(found[::2], found[1::2], strict=True)) for half in pair]
    return found


def wrong_values(client: Connection, values: list[rdb.Value], prefix: str = "") -> str:
    """Describes the values that differ from what was written."""
    found = {value.name: read_value(client, prefix + value.name, value.command) for value in values}
    return "; ".join(
        f"{value.name}: {str(found[value.name])[:200]}" for value in values if found[value.name] != value.answer
    )


@pytest.mark.parametrize("number", rdb.RELEASES)
def test_rdb_version(tmp_path: pathlib.Path, number: int):
    """Imports a file of this version and restores its payloads. Unsupported types are reported and skipped."""
    values = [value for value in rdb.VALUES if number in value.versions]
    foreign = [value for value in rdb.FOREIGN if number in value.versions]
    in_file = [value for value in values if value.is_in_files]
    parts = [*rdb.beside_keys(number), *(rdb.key(value.name, value.kind, value.body) for value in [*foreign, *in_file])]
    parts += [rdb.before_key(number), rdb.key("ends", 0, rdb.string(b"v"))]
    source = tmp_path / f"version-{number}.rdb"
    source.write_bytes(rdb.file(number, parts))
    data_dir = tmp_path / "data"
    done = run_import(source, data_dir)
    output = done.stdout + done.stderr
    left_out = [f'key "{value.name}": {value.told}' for value in foreign]
    is_all = not left_out and not 13 <= number < 80
    is_reported = done.returncode == (0 if is_all else NOT_EVERYTHING) and all(what in output for what in left_out)
    assert is_reported, output
    with serve_copy(data_dir) as client:
        wrong = wrong_values(client, in_file)
        assert not wrong, wrong
        ends = client.call("PEXPIRETIME", "ends")
        assert ends == rdb.FAR_FUTURE_MS, str(ends)
        in_payloads = [value for value in values if value.is_in_payloads]
        for value in in_payloads:
            client.call("RESTORE", f"restored:{value.name}", 0, rdb.payload(value.kind, value.body, number))
        wrong = wrong_values(client, in_payloads, "restored:")
        assert not wrong, wrong
        if number in RELEASED_ENTRY_VERSIONS:
            check_released_entries(client)
        refused = [client.call("RESTORE", "x", 0, rdb.payload(value.kind, value.body, number)) for value in foreign]
        assert all(isinstance(one, Refused) for one in refused)


def check_released_entries(client: Connection):
    """Entries released in Redis 8.8 stay pending, so they can still be claimed."""
    pending = client.call("XPENDING", "stream-5", "g", "-", "+", 10)
    owners = [(one[0], one[1]) for one in pending]
    assert owners == [(b"5-1", b""), (b"5-3", b"ada")], str(owners)


def member_expiry(member: str, at_ms: int) -> bytes:
    """Returns KeyDB's auxiliary fields for the expiry time of a member of the preceding key."""
    return rdb.note("keydb-subexpire-key", member) + rdb.note("keydb-subexpire-when", str(at_ms))


def test_keydb_member_expiry(tmp_path: pathlib.Path):
    """Hash fields keep their expiry times. Set members with one, and cron jobs, are reported."""
    pairs = rdb.counted(rdb.string(name) + rdb.string(b"v") for name in (b"stays", b"ends", b"ended"))
    members = rdb.counted(map(rdb.string, (b"stays", b"ends", b"ended")))
    cron = rdb.string(b"return 1") + struct.pack("<qq", 1, 1000) + rdb.counted([rdb.string(b"k")]) + rdb.length(0)
    expiries = member_expiry("ends", rdb.FAR_FUTURE_MS) + member_expiry("ended", rdb.PAST_MS)
    source = tmp_path / "keydb.rdb"
    parts = [
        b"\xfe\x03",
        rdb.note("mvcc-tstamp", "7"),
        rdb.key("hash", 4, pairs),
        expiries,
        rdb.key("set", 2, members),
        expiries,
    ]
    source.write_bytes(rdb.file(9, [*parts, rdb.key("job", 64, cron), rdb.key("last", 0, rdb.string(b"v"))]))
    data_dir = tmp_path / "data"
    done = run_import(source, data_dir)
    named = ("not imported (2)", 'database 3, key "set": member "ends" is kept', 'key "job": a cron job of KeyDB')
    output = done.stdout + done.stderr
    assert done.returncode == NOT_EVERYTHING and all(one in output for one in named), output
    with serve_copy(data_dir) as client:
        client.call("SELECT", 3)
        ends = client.call("HPEXPIRETIME", "hash", "FIELDS", 3, "stays", "ends", "ended")
        assert ends == [-1, rdb.FAR_FUTURE_MS, -2], str(ends)
        members = sorted(client.call("SMEMBERS", "set"))
        assert members == [b"ends", b"stays"], str(members)
        assert client.call("GET", "last") == b"v"


def test_set_members_with_expiry(tmp_path: pathlib.Path):
    """Redis 8.12 supports them and Larder does not."""
    ttls = [(0, b"stays"), (1, b"ended"), (rdb.FAR_FUTURE_MS, b"ends")]
    metadata = struct.pack("<q", rdb.PAST_MS) + rdb.counted(
        rdb.length(ttl) + rdb.string(member) for ttl, member in ttls
    )
    source, data_dir = tmp_path / "sets.rdb", tmp_path / "data"
    source.write_bytes(rdb.file(17, [b"\xfe\x00", rdb.key("set", 35, metadata)]))
    done = run_import(source, data_dir)
    output = done.stdout + done.stderr
    assert 'member "ends" is kept without its expiry time 4000000000000' in output, output
    with serve_copy(data_dir) as client:
        members = sorted(client.call("SMEMBERS", "set"))
        assert members == [b"ends", b"stays"], str(members)
        refusal = client.call("RESTORE", "again", 0, rdb.payload(35, metadata, 17))
        assert isinstance(refusal, Refused), str(refusal)


def test_lfu_counters(tmp_path: pathlib.Path):
    """They are imported only under an LFU policy."""
    source = tmp_path / "lfu.rdb"
    source.write_bytes(rdb.file(9, [b"\xfe\x00", b"\xf9\xc8", rdb.key("k", 0, rdb.string(b"v"))]))
    policy = ("--maxmemory-policy", "allkeys-lfu")
    data_dir = tmp_path / "data"
    output = run_import(source, tmp_path / "default").stdout
    assert "access frequencies (LFU) not kept: keys 1" in output, output
    output = run_import(source, data_dir, *policy).stdout
    assert "access frequencies" not in output, output
    with serve_copy(data_dir, " ".join(policy)) as client:
        count = client.call("OBJECT", "FREQ", "k")
        assert isinstance(count, int) and 195 <= count <= 200, str(count)


def test_damaged_values(tmp_path: pathlib.Path):
    """A stream with a wrong length loads, as in Redis. Invalid values are reported, and the rest is imported."""
    keys = [
        rdb.key("long", 19, rdb.stream(2, stored_length=9)),
        rdb.key("none", 16, rdb.listpack([b"odd"])),
        rdb.key("twice", 2, rdb.counted([rdb.string(b"a")] * 2)),
        rdb.key("last", 0, rdb.string(b"v")),
    ]
    source, data_dir = tmp_path / "damaged.rdb", tmp_path / "data"
    source.write_bytes(rdb.file(10, [b"\xfe\x00", *keys]))
    done = run_import(source, data_dir)
    output = done.stdout + done.stderr
    is_named = "not imported (2)" in output and 'key "none": ' in output and 'key "twice": ' in output
    assert done.returncode == NOT_EVERYTHING and is_named, output
    with serve_copy(data_dir) as client:
        found = (client.call("XRANGE", "long", "-", "+"), client.call("XLEN", "long"), client.call("GET", "last"))
        assert found == (rdb.ENTRIES, 2, b"v"), str(found)


def test_file_compressed_as_a_whole(tmp_path: pathlib.Path):
    """Valkey can write such a file. The error names the setting to change."""
    source = tmp_path / "whole.rdb"
    source.write_bytes(b"VCS\x01" + bytes(100))
    done = run_import(source, tmp_path / "default")
    assert done.returncode == 1 and "rdbcompression" in done.stderr, str(done)
