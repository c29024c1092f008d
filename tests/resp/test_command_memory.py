"""No command exhausts the process: it fits, or gets `OOM` and changes nothing.

The commands and their arguments come from COMMAND DOCS, so a new command is covered without a change here. Each runs with its
largest count or range on a value of half the memory limit, and again with one that covers only most of the value. With `-s`, the
outcome of each is printed.

| place | the value | the limit |
|---|---|---|
| `memory` | is in memory | a control group that nothing enforces, so the peak is compared with it |
| `transaction` | the same, and each command runs in MULTI | the same |
| `cached` | is paged, and all its pages may stay in memory | the same |
| `paged` | is paged, and few pages may | `ulimit -d`, at which an allocation fails |
"""

import contextlib
import itertools
import json
import random
import re
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.differential.commands import argument, pairs
from tests.harness import Refused, wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, peak_bytes
from tests.harness.server import Server

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
VALUE_BYTES = LIMIT_BYTES // 2
ELEMENT_BYTES = 8000
COUNT = VALUE_BYTES // ELEMENT_BYTES
# More than half of the elements, but too few for a shortcut.
MOST = COUNT * 3 // 4
LARGEST = 2**40
FAR = 4_000_000_000
NOISE = random.Random(0).randbytes(ELEMENT_BYTES - 10)

needs_namespaces = pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")


class Mapped(Server):
    def __init__(self, *flags, limit_bytes=LIMIT_BYTES, **options):
        super().__init__(*flags, **options)
        self.limit_bytes = limit_bytes

    def command(self):
        return ["prlimit", f"--data={self.limit_bytes}", *super().command()]


def element(number):
    """Returns a text that does not compress, and sorts by its number."""
    return b"%09d:" % number + NOISE


def batches(head, words):
    """Returns commands that add all elements, a hundred at a time."""
    ranges = (range(first, min(first + 100, COUNT)) for first in range(0, COUNT, 100))
    return ((*head, *(word for number in numbers for word in words(number))) for numbers in ranges)


def string(is_paged):
    if is_paged:
        return (("APPEND", "k", NOISE * 100) for _ in range(COUNT // 100))
    # A request of this size would make the values spill, and APPEND would double the buffer.
    offsets = range(0, VALUE_BYTES - 100 * len(NOISE), 100 * len(NOISE))
    return [("SETRANGE", "k", VALUE_BYTES - 1, "x"), *(("SETRANGE", "k", offset, NOISE * 100) for offset in offsets)]


def stream(_):
    yield from (("XADD", "k", f"1-{number + 1}", "field", element(number)) for number in range(COUNT))
    # All entries are pending in the group `pending`, and none in `new`.
    yield from (("XGROUP", "CREATE", "k", group, 0) for group in ("new", "pending"))
    ids = [f"1-{number + 1}" for number in range(COUNT)]
    yield ("XCLAIM", "k", "pending", "other", 0, *ids, "FORCE", "JUSTID")


class Type(NamedTuple):
    # The groups of its commands, apart from `generic`.
    groups: str
    # The commands that create the value at `k`, given whether it will be paged.
    load: Callable
    # A command whose reply changes when much of the value is lost.
    size: str
    is_pageable: bool = True


TYPES = {
    "string": Type("string bitmap hyperloglog", string, "STRLEN k"),
    "hash": Type("hash", lambda _: batches(("HSET", "k"), lambda n: (f"field:{n}", element(n))), "HLEN k"),
    "set": Type("set", lambda _: batches(("SADD", "k"), lambda n: [element(n)]), "SCARD k"),
    "sorted-set": Type("sorted-set geo", lambda _: batches(("ZADD", "k"), lambda n: (n, element(n))), "ZCARD k"),
    "list": Type("list", lambda _: batches(("RPUSH", "k"), lambda n: [element(n)]), "LLEN k"),
    "stream": Type("stream", stream, "XLEN k"),
    "queue": Type("queue", lambda _: (("ADDJOB", "k", element(n), 0) for n in range(COUNT)), "QLEN k"),
    # An item takes 11 bits.
    "bloom": Type("bf", lambda _: [("BF.RESERVE", "k", 0.01, VALUE_BYTES * 8 // 11)], "EXISTS k"),
    # A document is never paged, and a change needs it twice. So it is smaller than the other values.
    "json": Type(
        "json",
        lambda _: (
            ("JSON.ARRAPPEND", "k", "$", json.dumps("x" * MIB)) if n else ("JSON.SET", "k", "$", "[]")
            for n in range(41)
        ),
        "JSON.ARRLEN k",
        is_pageable=False,
    ),
    "keys": Type("", lambda _: batches(("MSET",), lambda n: (element(n), 1)), "DBSIZE"),
}
# Their commands take no count or range of stored elements, or return at most a fixed number.
OTHER_GROUPS = "blob connection pubsub scripting server transactions"
# MIGRATE needs another server, and PFSELFTEST takes long. The others serve the protocols that have their own limits.
LEFT_OUT = {"migrate", "pfselftest", "amqp", "gearman", "hustdb", "hustmq"}

# These copy nothing, so they must work however little memory is free.
NEVER_REFUSED = {"del", "unlink", "type", "expire", "ltrim", "xtrim", "qpurge", "hlen", "scard", "zcount", "strlen"}

# After these, the next command would find nothing to deliver or claim.
CHANGING_DELIVERY = {"xack", "xgroup", "xnack", "xreadgroup"}

# The optional arguments that make a command do more, or keep it from blocking.
OPTIONS = set(b"COUNT WITHVALUES WITHSCORES ALPHA FULL NOHANG FROMMEMBER REPLY FORCE MAXBACKOFF".split())
# Each of these makes a second command.
VARIANTS = {b"STORE", b"GET", b"NOACK"}
VALUES = {
    "cursor": 0, "offset": 0, "index": 0, "min-idle-time": 0, "timeout": 1, "ttl": 0, "db": 1, "bit": 1, "numkeys": 1,
    "seconds": FAR, "milliseconds": FAR, "unix-time-seconds": FAR, "unix-time-milliseconds": FAR * 1000,
    "pattern": "*", "get-pattern": "#", "path": "$", "radius": 40_000_000, "member": element(0), "encoding": "u8",
    "in": "none", "all": "all", "num-matches": 0, "field": "field:0",
    "destination": "to", "destkey": "to", "newkey": "to", "storekey": "to",
}  # fmt: skip


def has_token(one, tokens):
    return one["token"] in tokens or any(has_token(inner, tokens) for inner in one["arguments"][:1])


class Words:
    """The arguments of one command, for all elements or for most."""

    def __init__(self, name, group, *, is_all, tokens):
        self.name, self.group, self.is_all, self.tokens = name, group, is_all, tokens
        self.count = COUNT if is_all else MOST

    def of(self, one):
        is_count = has_token(one, {None}) and "count" in [part["name"] for part in [one, *one["arguments"]]]
        is_limit = one["token"] == b"LIMIT"
        if "optional" in one["flags"] and (is_limit or not (is_count or has_token(one, self.tokens))):
            return []
        token = [one["token"]] if one["token"] else []
        if one["type"] in ("block", "oneof"):
            inner = one["arguments"] if one["type"] == "block" else one["arguments"][:1]
            return token + [word for part in inner for word in self.of(part)]
        if "multiple" in one["flags"] and one["name"] == "field":
            return [f"field:{number}" for number in range(self.count)]
        if "multiple" in one["flags"] and one["name"] == "id" and not self.name.startswith("xread"):
            return [f"1-{number + 1}" for number in range(self.count)]
        return token if one["type"] == "pure-token" else [*token, self.value(one["name"], one["type"])]

    def value(self, name, kind):
        if name == "count":
            return LARGEST if self.is_all else MOST
        if name in ("numfields", "numids"):
            return 1 if self.name == "hsetex" else self.count
        if self.group == "stream":
            last = "+" if self.is_all else f"1-{MOST}"
            group = "new" if self.name == "xreadgroup" else "pending"
            ids = {"xreadgroup": ">", "xread": 0, "xadd": "*"}.get(self.name, 0)
            if name in (
                known := {"start": "-", "end": last, "group": group, "id": ids, "threshold": COUNT - self.count}
            ):
                return known[name]
        if name in ("start", "min"):
            return "-" if "lex" in self.name else 0
        if name in ("end", "stop", "max"):
            if "lex" in self.name:
                return "+" if self.is_all else b"[" + element(MOST)
            return LARGEST if self.is_all else MOST * (ELEMENT_BYTES if self.group == "string" else 1)
        return VALUES.get(name, "k" if kind == "key" else 1)


def commands_of(client, groups):
    """Returns each command of these groups, in each of its forms."""
    found = []
    for top, flat in pairs(client.call("COMMAND", "DOCS")).items():
        docs = pairs(flat)
        group = docs["group"].decode()
        below = {name: pairs(of_name) for name, of_name in pairs(docs.get("subcommands", [])).items()}
        for name, one in (below or {top: docs}).items() if group in groups and top not in LEFT_OUT else ():
            arguments = [argument(flat) for flat in one.get("arguments", [])]
            for is_all, tokens in itertools.product((True, False), (OPTIONS, OPTIONS | VARIANTS)):
                words = Words(name, group, is_all=is_all, tokens=tokens)
                found.append((*name.split("|"), *(word for one in arguments for word in words.of(one))))
    return sorted(dict.fromkeys(found), key=lambda command: command[:1])


def shown(command):
    return " ".join(word[:10].decode() if isinstance(word, bytes) else str(word) for word in command[:12])


def send(client, commands):
    commands = iter(commands)
    while pipeline := list(itertools.islice(commands, 20)):
        for reply in client.pipeline(pipeline):
            assert not isinstance(reply, Refused), reply


def used_bytes(server):
    return int(server.info("memory")["used_memory"])


def is_out_of_memory(reply):
    return isinstance(reply, Refused) and "OOM" in str(reply)


@contextlib.contextmanager
def loaded(kind, place):
    """Yields a new server that has the value, and a connection to it."""
    flags, is_paged = "--partitions 4 --compression none", place in ("cached", "paged")
    if place == "paged":
        server = Mapped(flags, sync="os")
    else:
        server = Confined(flags, f"--maxmemory {24 if is_paged else 144}mb", sync="os", group_bytes=LIMIT_BYTES)
    with server:
        server.start()
        with server.connect() as client:
            send(client, kind.load(is_paged))
            if is_paged and kind.is_pageable:
                wait_until(lambda: used_bytes(server) < 32 * MIB, "the value has left memory")
            if place == "cached":
                assert client.call("CONFIG", "SET", "maxmemory", "144mb") == b"OK"
            yield server, client


def run(server, client, command, *, in_transaction=False):
    """Returns the reply, and the peak of the process meanwhile."""
    Path(f"/proc/{server.pid}/clear_refs").write_text("5")
    print(shown(command), end=": ", flush=True)
    if in_transaction:
        replies = client.pipeline([("MULTI",), command, ("EXEC",)])[-1]
        reply = replies[0] if isinstance(replies, list) else replies
    else:
        reply = client.call(*command)
    peak = peak_bytes(server)
    print(f"{peak // MIB} MiB", str(reply)[:60] if isinstance(reply, Refused) else "")
    return reply, peak


def state(client, kind):
    return client.pipeline([kind.size.split(), ("OBJECT", "VERSION", "k"), ("DBSIZE",)])


def test_every_command_on_data_is_generated(server):
    groups = {pairs(docs)["group"].decode() for docs in pairs(server.call("COMMAND", "DOCS")).values()}
    covered = {group for kind in TYPES.values() for group in kind.groups.split()}
    assert groups == {*covered, "generic", *OTHER_GROUPS.split()}
    with server.connect() as client:
        generated = {shown(command) for command in commands_of(client, covered)}
    assert {f"lpop k {LARGEST}", f"zremrangebyscore k 0 {MOST}", f"getjob NOHANG COUNT {LARGEST} FROM k"} < generated


@pytest.mark.long
@pytest.mark.serial
@needs_namespaces
@pytest.mark.parametrize("place", ["memory", "transaction", "cached", "paged"])
@pytest.mark.parametrize("name", TYPES)
def test_each_command_fits_or_changes_nothing(server, name, place):
    kind, is_paged, too_large = TYPES[name], place in ("cached", "paged"), []
    with server.connect() as client:
        commands = commands_of(client, [*kind.groups.split(), "generic"])
    while commands:
        with loaded(kind, place) as (limited, client):
            full_size, loaded_bytes, is_intact = state(client, kind)[0], used_bytes(limited), True
            while commands and is_intact:
                command, before = commands.pop(0), state(client, kind)
                reply, peak = run(limited, client, command, in_transaction=place == "transaction")
                after = state(client, kind)
                if LIMIT_BYTES < peak:
                    too_large.append(shown(command))
                assert not isinstance(reply, Refused) or not re.search("syntax|wrong number", str(reply)), command[0]
                assert not is_out_of_memory(reply) or command[0] not in NEVER_REFUSED, shown(command)
                assert not is_out_of_memory(reply) or after == before, (shown(command), before, after)
                send(client, [("DEL", "to"), ("SELECT", 1), ("FLUSHDB",), ("SELECT", 0)])
                is_intact = (
                    isinstance(after[0], int)
                    and full_size * 0.99 <= after[0]
                    and (is_paged or loaded_bytes * 0.9 <= used_bytes(limited))
                    and (after == before or command[0] not in CHANGING_DELIVERY)
                )
    assert not too_large


@pytest.mark.long
@pytest.mark.serial
def test_getjob_returns_the_jobs_that_fit(start_server):
    server, body = start_server(kind=Mapped, sync="os"), NOISE * 25
    with server.connect() as client:
        added = [client.call("ADDJOB", "k", body, 0) for _ in range(1000)]
        assert len(client.call("GETJOB", "COUNT", 100, "FROM", "k")) == 100, "what fits is returned whole"
        taken = []
        while jobs := client.call("GETJOB", "NOHANG", "COUNT", 1000, "FROM", "k"):
            assert not isinstance(jobs, Refused), jobs
            assert all(job[2] == body for job in jobs)
            taken += [job[1] for job in jobs]
        assert taken == added[100:]


@pytest.mark.long
@pytest.mark.serial
def test_a_write_that_returns_a_paged_string_is_refused_only_if_it_does_not_fit():
    kind = TYPES["string"]
    with loaded(kind, "paged") as (_, client):
        for command in ("GETDEL k", "GETSET k v", "GETEX k EX 100", "SET k v GET"):
            before = state(client, kind)
            assert is_out_of_memory(client.call(*command.split())), command
            assert state(client, kind) == before, command
        assert len(client.call("GET", "k")) == before[0]
        send(client, (("APPEND", "smaller", NOISE * 100) for _ in range(60)))
        assert client.call("GETDEL", "smaller") == NOISE * 6000
        assert client.call("EXISTS", "smaller") == 0


@pytest.mark.long
@pytest.mark.serial
@needs_namespaces
@pytest.mark.parametrize(("percent", "place"), [(50, "memory"), (95, "memory"), (95, "paged")])
def test_most_of_a_sorted_set_is_removed_with_at_most_one_copy(percent, place):
    last = 10 + COUNT * percent // 100
    kept = [*range(10), *range(last + 1, COUNT)]
    with loaded(TYPES["sorted-set"], place) as (server, client):
        assert client.call("EXPIREAT", "k", FAR) == 1
        before_bytes = server.rss_bytes("RssAnon")
        reply, peak = run(server, client, ("ZREMRANGEBYSCORE", "k", 10, last))
        assert reply == COUNT - len(kept)
        assert peak - before_bytes < min(reply, 3 * len(kept)) * ELEMENT_BYTES + 24 * MIB
        for _ in ("now", "after a replay"):
            assert server.call("ZRANGE", "k", 0, -1) == [element(number) for number in kept]
            assert server.call("EXPIRETIME", "k") == FAR
            server.restart(kill=True)


@pytest.mark.long
@pytest.mark.serial
def test_a_script_whose_result_does_not_fit_is_undone(start_server):
    server = start_server(kind=Mapped, sync="os")
    script = "redis.call('INCR', KEYS[1]) local all = {} for i = 1, ARGV[1] do all[i] = ARGV[2] end return all"
    assert is_out_of_memory(server.call("EVAL", script, 1, "k", 10_000, NOISE))
    assert server.call("GET", "k") is None
    assert server.call("EVAL", script, 1, "k", 2000, NOISE) == [NOISE] * 2000


@pytest.mark.long
@pytest.mark.serial
def test_a_read_of_several_streams_that_does_not_fit_delivers_nothing():
    with loaded(TYPES["stream"], "memory") as (server, client):
        send(client, [("XADD", "{k}small", "1-1", "field", 1), ("XGROUP", "CREATE", "{k}small", "new", 0)])
        read = ("XREADGROUP", "GROUP", "new", "one", "STREAMS", "{k}small", "k", ">", ">")
        before = client.call("XINFO", "GROUPS", "{k}small")
        reply, peak = run(server, client, read)
        assert is_out_of_memory(reply)
        assert peak < LIMIT_BYTES
        assert client.call("XINFO", "GROUPS", "{k}small") == before


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.parametrize(
    ("limit_mib", "flags", "batch", "body_bytes"),
    [
        (256, "--maxmemory 200mb", 5000, 100),
        (256, "--maxmemory 200mb --maxmemory-policy allkeys-lru", 5000, 100),
        (192, "", 5000, 100),
        (192, "", 60_000, 2000),
    ],
)
def test_delayed_jobs_are_refused_before_they_exhaust_the_process(start_server, limit_mib, flags, batch, body_bytes):
    server = start_server(flags, kind=Mapped, limit_bytes=limit_mib * MIB, sync="os")
    script = "for i = 1, ARGV[1] do redis.call('ADDJOB', KEYS[1], ARGV[2], 0, 'DELAY', 100000) end"
    with server.connect() as client:
        replies = (client.call("EVAL", script, 1, "k", batch, "x" * body_bytes) for _ in range(5_000_000 // batch))
        assert is_out_of_memory(next(filter(None, replies), None))
        before = client.call("QSTAT", "k")
        assert client.call("SAVE") == b"OK"
    server.restart(kill=True)
    assert delayed_count(server.call("QSTAT", "k")) == delayed_count(before)
    assert delayed_count(before) % batch == 0, "the refused script has added nothing"
    assert server.call("FLUSHALL") == b"OK"
    wait_until(lambda: server.call("SET", "key", 1) == b"OK", "writes resume")


def delayed_count(statistics):
    return pairs(statistics)["delayed"] if statistics else 0
