"""Imports RDB files of every published version since Redis 2.6, and restores the payloads of each.

    versions            each encoding that a version's servers write, with what stands between keys; types that Larder lacks are
                        named and left out, and everything else comes in
    KeyDB               members that expire: fields of a hash do here, too, members of sets are named; a cron job
    LFU                 counters of use, under a policy that has them
    damaged values      a stream of wrong length, and values that are none, among others

The files come from `rdb_writer.py`. What this deliberately is not: files of real servers (`import_redis.py`). Prints what was
compared; exit status 1 on any difference.
"""

import pathlib
import struct
import sys
import tempfile

import rdb_writer as rdb
from import_redis import Bench, Judge
from resp import Connection, Refused
from support import parser

NOT_EVERYTHING = 10


def answer(client: Connection, name: str, command: tuple[str, ...]) -> object:
    """What a command says of a key; members and fields come in no order of their own."""
    found = client.call(command[0], name, *command[1:])
    if command[0] == "SMEMBERS":
        return sorted(found)
    if command[0] == "HGETALL":
        return [half for pair in sorted(zip(found[::2], found[1::2], strict=True)) for half in pair]
    return found


def wrong_answers(client: Connection, values: list[rdb.Value], prefix: str = "") -> str:
    """The values that are not what they were, each with what is there."""
    found = {value.name: answer(client, prefix + value.name, value.command) for value in values}
    return "; ".join(f"{value.name}: {str(found[value.name])[:200]}" for value in values if found[value.name] != value.answer)


def version(judge: Judge, bench: Bench, number: int):
    """Imports a file of this version and restores its payloads."""
    values = [value for value in rdb.VALUES if number in value.versions]
    foreign = [value for value in rdb.FOREIGN if number in value.versions]
    in_file = [value for value in values if value.is_in_files]
    parts = [*rdb.beside_keys(number), *(rdb.key(value.name, value.kind, value.body) for value in [*foreign, *in_file])]
    parts += [rdb.before_key(number), rdb.key("ends", 0, rdb.string(b"v"))]
    source = bench.home / f"version-{number}.rdb"
    source.write_bytes(rdb.file(number, parts))
    data_dir = bench.new_dir()
    done = bench.run(source, data_dir)
    told, release = done.stdout + done.stderr, rdb.RELEASES[number]
    left_out = [f'key "{value.name}": {value.told}' for value in foreign]
    is_all = not left_out and not 13 <= number < 80
    is_told = done.returncode == (0 if is_all else NOT_EVERYTHING) and all(what in told for what in left_out)
    judge.holds(f"version {number} ({release}): {len(in_file)} encodings import, {len(foreign)} are named", is_told, told)
    with bench.served(data_dir) as client:
        wrong = wrong_answers(client, in_file)
        judge.holds(f"version {number} ({release}): every value is there", not wrong, wrong)
        ends = client.call("PEXPIRETIME", "ends")
        judge.holds(f"version {number} ({release}): a key keeps its time to live", ends == rdb.FAR_FUTURE_MS, str(ends))
        in_payloads = [value for value in values if value.is_in_payloads]
        for value in in_payloads:
            client.call("RESTORE", f"restored:{value.name}", 0, rdb.payload(value.kind, value.body, number))
        wrong = wrong_answers(client, in_payloads, "restored:")
        judge.holds(f"version {number} ({release}): RESTORE of {len(in_payloads)} payloads", not wrong, wrong)
        if number in released_streams():
            released_entries(judge, client)
        refused = [client.call("RESTORE", "x", 0, rdb.payload(value.kind, value.body, number)) for value in foreign]
        judge.holds(f"version {number} ({release}): RESTORE refuses the others", all(isinstance(one, Refused) for one in refused))


def released_streams() -> range:
    """The versions in which a consumer can let go of an entry."""
    return range(14, 18)


def released_entries(judge: Judge, client: Connection):
    """What no consumer had in Redis 8.8 can still be claimed."""
    pending = client.call("XPENDING", "stream-5", "g", "-", "+", 10)
    owners = [(one[0], one[1]) for one in pending]
    judge.holds("released entries stay pending", owners == [(b"5-1", b"xnack"), (b"5-3", b"ada")], str(owners))


def member_expiry(member: str, at_ms: int) -> bytes:
    """KeyDB's notes about a member of the key before them."""
    return rdb.note("keydb-subexpire-key", member) + rdb.note("keydb-subexpire-when", str(at_ms))


def keydb(judge: Judge, bench: Bench):
    """Members that expire on their own."""
    pairs = rdb.counted(rdb.string(name) + rdb.string(b"v") for name in (b"stays", b"ends", b"ended"))
    words = rdb.counted(map(rdb.string, (b"stays", b"ends", b"ended")))
    cron = rdb.string(b"return 1") + struct.pack("<qq", 1, 1000) + rdb.counted([rdb.string(b"k")]) + rdb.length(0)
    expiries = member_expiry("ends", rdb.FAR_FUTURE_MS) + member_expiry("ended", rdb.PAST_MS)
    source = bench.home / "keydb.rdb"
    parts = [b"\xfe\x03", rdb.note("mvcc-tstamp", "7"), rdb.key("hash", 4, pairs), expiries, rdb.key("set", 2, words), expiries]
    source.write_bytes(rdb.file(9, [*parts, rdb.key("job", 64, cron), rdb.key("last", 0, rdb.string(b"v"))]))
    data_dir = bench.new_dir()
    done = bench.run(source, data_dir)
    named = ("not imported (2)", 'database 3, key "set": member "ends" stays', 'key "job": a cron job of KeyDB')
    told = done.stdout + done.stderr
    judge.holds(
        "KeyDB: what cannot be kept is named", done.returncode == NOT_EVERYTHING and all(one in told for one in named), told
    )
    with bench.served(data_dir) as client:
        client.call("SELECT", 3)
        ends = client.call("HPEXPIRETIME", "hash", "FIELDS", 3, "stays", "ends", "ended")
        judge.holds("KeyDB: fields of a hash expire", ends == [-1, rdb.FAR_FUTURE_MS, -2], str(ends))
        members = sorted(client.call("SMEMBERS", "set"))
        judge.holds("KeyDB: members that have expired are gone", members == [b"ends", b"stays"], str(members))
        judge.holds("KeyDB: what follows comes in", client.call("GET", "last") == b"v")


def expiring_sets(judge: Judge, bench: Bench):
    """Members of sets expire in Redis 8.12, and not here."""
    ttls = [(0, b"stays"), (1, b"ended"), (rdb.FAR_FUTURE_MS, b"ends")]
    metadata = struct.pack("<q", rdb.PAST_MS) + rdb.counted(rdb.length(ttl) + rdb.string(member) for ttl, member in ttls)
    source, data_dir = bench.home / "sets.rdb", bench.new_dir()
    source.write_bytes(rdb.file(17, [b"\xfe\x00", rdb.key("set", 35, metadata)]))
    done = bench.run(source, data_dir)
    told = done.stdout + done.stderr
    judge.holds(
        "members of sets that expire are named", 'member "ends" stays, though it was to expire at 4000000000000' in told, told
    )
    with bench.served(data_dir) as client:
        members = sorted(client.call("SMEMBERS", "set"))
        judge.holds("members of sets that have expired are gone", members == [b"ends", b"stays"], str(members))
        refusal = client.call("RESTORE", "again", 0, rdb.payload(35, metadata, 17))
        judge.holds("RESTORE refuses a set whose members expire", isinstance(refusal, Refused), str(refusal))


def frequencies(judge: Judge, bench: Bench):
    """Counters of use need a policy that has them."""
    source = bench.home / "lfu.rdb"
    source.write_bytes(rdb.file(9, [b"\xfe\x00", b"\xf9\xc8", rdb.key("k", 0, rdb.string(b"v"))]))
    policy = ("--maxmemory-policy", "allkeys-lfu")
    data_dir = bench.new_dir()
    told = bench.run(source, bench.new_dir()).stdout
    judge.holds("a summary says how to keep counters of use", "counters of use (LFU) not kept: keys 1" in told, told)
    told = bench.run(source, data_dir, *policy).stdout
    judge.holds("and not when they are kept", "counters of use" not in told, told)
    with bench.served(data_dir, " ".join(policy)) as client:
        count = client.call("OBJECT", "FREQ", "k")
        judge.holds("counters of use come along", isinstance(count, int) and 195 <= count <= 200, str(count))


def damaged(judge: Judge, bench: Bench):
    """A stream whose length is wrong loads as in Redis; what is no value is named, and the rest comes in."""
    keys = [
        rdb.key("long", 19, rdb.stream(2, stored_length=9)),
        rdb.key("none", 16, rdb.listpack([b"odd"])),
        rdb.key("twice", 2, rdb.counted([rdb.string(b"a")] * 2)),
        rdb.key("last", 0, rdb.string(b"v")),
    ]
    source, data_dir = bench.home / "damaged.rdb", bench.new_dir()
    source.write_bytes(rdb.file(10, [b"\xfe\x00", *keys]))
    done = bench.run(source, data_dir)
    told = done.stdout + done.stderr
    is_named = "not imported (2)" in told and 'key "none": ' in told and 'key "twice": ' in told
    judge.holds("values that are none are named", done.returncode == NOT_EVERYTHING and is_named, told)
    with bench.served(data_dir) as client:
        found = (client.call("XRANGE", "long", "-", "+"), client.call("XLEN", "long"), client.call("GET", "last"))
        judge.holds("a stream of wrong length, and what follows, come in", found == (rdb.ENTRIES, 2, b"v"), str(found))


def compressed(judge: Judge, bench: Bench):
    """Valkey can compress a file as a whole, which is none of the versions."""
    source = bench.home / "whole.rdb"
    source.write_bytes(b"VCS\x01" + bytes(100))
    done = bench.run(source, bench.new_dir())
    judge.holds(
        "a file compressed as a whole says what to do", done.returncode == 1 and "rdbcompression" in done.stderr, str(done)
    )


def main():
    """Runs everything."""
    options = parser(__doc__)
    chosen = options.parse_args()
    judge = Judge()
    with tempfile.TemporaryDirectory(prefix="larder-versions-") as home:
        bench = Bench(chosen.server_command, pathlib.Path(home))
        for number in rdb.RELEASES:
            version(judge, bench, number)
        for check in (keydb, expiring_sets, frequencies, damaged, compressed):
            check(judge, bench)
    sys.exit(1 if judge.failures else 0)


if __name__ == "__main__":
    main()
