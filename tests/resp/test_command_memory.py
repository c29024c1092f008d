"""No command exhausts the process: it fits, or gets `OOM` and changes nothing.

The commands and their arguments come from COMMAND DOCS, so a new command is covered without a change here. Each runs with its
largest count or range on a value of half the memory limit, and again with one that covers only most of the value. With `-s`, the
outcome of each is printed.

| place | the value | the limit |
|---|---|---|
| `memory` | is in memory | a control group, at which the server is killed |
| `transaction` | the same, and each command runs in MULTI | the same |
| `cached` | is paged, and all its pages may stay in memory | the same |
| `paged` | is paged, and few pages may | `ulimit -d`, at which an allocation fails |
"""

import contextlib
import functools
import hashlib
import itertools
import json
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.differential.commands import argument, pairs
from tests.harness import Refused, wait_until
from tests.harness.confined import HAS_NAMESPACES, Confined, Mapped, enforced, peak_bytes
from tests.harness.resp import encode

MIB = 1 << 20
LIMIT_BYTES = 256 * MIB
VALUE_BYTES = LIMIT_BYTES // 2
ELEMENT_BYTES = 8000
COUNT = VALUE_BYTES // ELEMENT_BYTES
# A command names at most this many elements one by one.
NAMED_MAX = 100_000
LARGEST = 2**40
FAR = 4_000_000_000
FLAGS = "--partitions 4 --compression none"
NOISE = random.Random(0).randbytes(ELEMENT_BYTES - 10)

needs_namespaces = pytest.mark.skipif(not HAS_NAMESPACES, reason="needs a mount namespace")


def element(number):
    """Returns a text that does not compress, and sorts by its number."""
    return b"%09d:" % number + NOISE


def small_element(number):
    """The same in 32 bytes."""
    start = number * 23 % (len(NOISE) - 22)
    return b"%09d:" % number + NOISE[start : start + 22]


def batches(head, words):
    """Returns a function that makes commands which add all elements, many at a time."""

    def load(kind, _):
        size = 100 if kind.element is element else 5000
        ranges = (range(first, min(first + size, kind.count)) for first in range(0, kind.count, size))
        return ((*head, *(word for n in numbers for word in words(n, kind.element(n)))) for numbers in ranges)

    return load


def string(_, is_paged):
    if is_paged:
        return (("APPEND", "k", NOISE * 100) for _ in range(COUNT // 100))
    # A request of this size would make the values spill, and APPEND would double the buffer.
    offsets = range(0, VALUE_BYTES - 100 * len(NOISE), 100 * len(NOISE))
    return [("SETRANGE", "k", VALUE_BYTES - 1, "x"), *(("SETRANGE", "k", offset, NOISE * 100) for offset in offsets)]


def stream(kind, _):
    yield from (("XADD", "k", f"1-{number + 1}", "field", kind.element(number)) for number in range(kind.count))
    # The first entries are pending in the group `pending`, and none in `new`.
    yield from (("XGROUP", "CREATE", "k", group, 0) for group in ("new", "pending"))
    ids = [f"1-{number + 1}" for number in range(min(kind.count, NAMED_MAX))]
    yield ("XCLAIM", "k", "pending", "other", 0, *ids, "FORCE", "JUSTID")


def queue(kind, _):
    return (("ADDJOB", "k", kind.element(number), 0) for number in range(kind.count))


def bucket(kind, _):
    yield ("BLOB", "CREATE", kind.key)
    yield from (("BLOB", "PUT", kind.key, f"field:{number}", kind.element(number)) for number in range(kind.count))


def indexed(kind, _):
    yield ("FT.CREATE", "k", "SCHEMA", "tag", "TAG")
    yield from (("HSET", f"doc:{n}", "tag", n, "text", kind.element(n)) for n in range(kind.count))


def document(*_):
    yield ("JSON.SET", "k", "$", "[]")
    yield from [("JSON.ARRAPPEND", "k", "$", json.dumps("x" * MIB))] * 40


def small_document(*_):
    yield ("JSON.SET", "k", "$", "[]")
    yield from [("JSON.ARRAPPEND", "k", "$", json.dumps([1] * (MIB // 2), separators=",:"))] * 8


class Type(NamedTuple):
    # The groups of its commands, apart from `COMMON_GROUPS`.
    groups: str
    # Returns the commands that create the value, given this type and whether it will be paged.
    load: Callable
    # A command whose reply changes when much of the value is lost.
    size: str
    # A command that reads as much of it as possible. Scripts call it.
    read: str
    is_pageable: bool = True
    key: str = "k"
    count: int = COUNT
    element: Callable = element

    def with_small_elements(self, memory_bytes):
        """The same type with small elements, each of which takes about `memory_bytes`."""
        return self._replace(count=VALUE_BYTES // memory_bytes, element=small_element)


# These run on every type.
COMMON_GROUPS = ["generic", "scripting"]
# These name no key, or take keys of any type.
SERVER_GROUPS = "connection pubsub server transactions"
TYPES = {
    "string": Type("string bitmap hyperloglog", string, "STRLEN k", "GET k"),
    "hash": Type(
        f"hash {SERVER_GROUPS}", batches(("HSET", "k"), lambda n, e: (f"field:{n}", e)), "HLEN k", "HGETALL k"
    ),
    "set": Type("set", batches(("SADD", "k"), lambda _, e: [e]), "SCARD k", "SMEMBERS k"),
    "sorted-set": Type("sorted-set geo", batches(("ZADD", "k"), lambda n, e: (n, e)), "ZCARD k", "ZRANGE k 0 -1"),
    "list": Type("list", batches(("RPUSH", "k"), lambda _, e: [e]), "LLEN k", "LRANGE k 0 -1"),
    "stream": Type("stream", stream, "XLEN k", "XRANGE k - +"),
    "queue": Type("queue", queue, "QLEN k", f"QPEEK k {LARGEST}"),
    "blob": Type("blob", bucket, "BLOB STAT bucket", f"BLOB LIST bucket field COUNT {LARGEST}", key="bucket"),
    # An item takes 11 bits.
    "bloom": Type("bf", lambda *_: [("BF.RESERVE", "k", 0.01, VALUE_BYTES * 8 // 11)], "EXISTS k", "DUMP k"),
    # A document is never paged, and a change needs it twice. So it is smaller than the other values.
    "json": Type("json", document, "JSON.ARRLEN k", "JSON.GET k", is_pageable=False),
    "index": Type("search", indexed, "FT.SEARCH k * LIMIT 0 0", f"FT.SEARCH k * LIMIT 0 {COUNT}"),
    "keys": Type(SERVER_GROUPS, batches(("MSET",), lambda _, e: (e, 1)), "DBSIZE", "KEYS *"),
}
SMALL_ELEMENT_BYTES = {
    "hash": 62, "set": 62, "sorted-set": 80, "list": 35, "stream": 42, "queue": 46, "blob": 200, "keys": 70,
}  # fmt: skip
SMALL_TYPES = {f"small-{name}": TYPES[name].with_small_elements(size) for name, size in SMALL_ELEMENT_BYTES.items()}
SMALL_TYPES["small-json"] = TYPES["json"]._replace(load=small_document)
CASES = [
    *itertools.product(TYPES, ["memory", "transaction", "cached", "paged"]),
    *itertools.product(SMALL_TYPES, ["memory", "paged"]),
]

# The commands that are not generated, and why.
LEFT_OUT = {
    "shutdown": "it ends the process",
    "replicaof": "it replaces the data by that of another server",
    "slaveof": "it replaces the data by that of another server",
    "hustdb|resync": "it needs a hustdb server",
    "sync": "its reply is a file instead of RESP",
    "pfselftest": "it reads no key, and takes long",
}

# These copy nothing, so they must work however little memory is free.
NEVER_REFUSED = {"del", "unlink", "type", "expire", "ltrim", "xtrim", "qpurge", "hlen", "scard", "zcount", "strlen"}

# After these, the next command would find nothing to deliver or claim.
CHANGING_DELIVERY = {"xack", "xgroup", "xnack", "xreadgroup"}

# The optional arguments that make a command do more, or keep it from blocking.
OPTIONS = set(b"COUNT WITHVALUES WITHSCORES ALPHA FULL NOHANG FROMMEMBER REPLY FORCE MAXBACKOFF SAMPLES".split())
# Each of these makes a second command.
VARIANTS = {b"STORE", b"GET", b"NOACK"}
VALUES = {
    "cursor": 0, "offset": 0, "index": 0, "min-idle-time": 0, "timeout": 1, "ttl": 0, "db": 1, "bit": 1, "numkeys": 1,
    "seconds": FAR, "milliseconds": FAR, "unix-time-seconds": FAR, "unix-time-milliseconds": FAR * 1000,
    "pattern": "*", "get-pattern": "#", "path": "$", "radius": 40_000_000, "encoding": "u8",
    "in": "none", "all": "all", "num-matches": 0, "field": "field:0", "element": "field:0",
    "destination": "to", "destkey": "to", "newkey": "to", "storekey": "to",
    "name": "field:0", "prefix": "field", "after": "", "bytes": LARGEST, "length": 0, "priority": 0, "ver": 0,
    "bucket-start": 0, "bucket-end": 1024, "delay-seconds": 0, "log-key": "to", "terms": 0,
}  # fmt: skip
# The words of arguments that differ for one command.
OWN_WORDS = {
    **{(f"amqp|{name}", "key"): ["amqp:topology"] for name in ("declare", "delete", "topology", "undeclare")},
    ("amqp|commit", "messages"): [""],
    ("awaitjob", "timeout"): ["TIMEOUT", 1],
    ("client|kill", "skipme"): ["MAXAGE", FAR],
    **{(f"ft.{name}", "query"): ["*"] for name in ("aggregate", "explain", "explaincli", "search")},
    ("ft.aggregate", "option"): ["LOAD", 1, "@text", "GROUPBY", 0, "REDUCE", "TOLIST", 1, "@text"],
    ("ft.alter", "type"): ["TEXT"],
    ("ft.create", "type"): ["TEXT"],
    ("ft.profile", "query"): ["QUERY", "*"],
    ("ft.search", "option"): ["LIMIT", 0, COUNT],
    ("ft.tagvals", "field"): ["tag"],
    ("hotkeys|start", "count"): ["METRICS", 1, "CPU"],
    ("hustdb|elements", "count"): [1_000_000],
    ("hustdb|items", "count"): [1_000_000],
    ("hustdb|logged", "subcommand"): ["DEL"],
    ("hustdb|logged", "argument"): [0],
    ("migrate", "timeout"): [60_000],
}
# The letters by which HUSTDB ELEMENTS knows the types.
TABLE_LETTERS = {"hash": b"H", "set": b"S", "sorted-set": b"Z"}

SCRIPT = "return redis.call(unpack(ARGV))"
LIBRARY = """#!lua name=library
redis.register_function{function_name = 'run', callback = function(_, args) return redis.call(unpack(args)) end, flags = {'no-writes'}}"""
SCRIPT_VALUES = {"script": SCRIPT, "sha1": hashlib.sha1(SCRIPT.encode()).hexdigest(), "function": "run"}


class Late(NamedTuple):
    """Stands for arguments that are known only when the command runs."""

    name: str
    count: int = 1


def has_token(one, tokens):
    return one["token"] in tokens or any(has_token(inner, tokens) for inner in one["arguments"][:1])


class Words:
    """The arguments of one command, for all elements or for most."""

    def __init__(self, kind, name, group, *, is_all, tokens):
        self.kind, self.name, self.group, self.is_all, self.tokens = kind, name, group, is_all, tokens
        # More than half of the elements, but too few for a shortcut.
        self.most = kind.count * 3 // 4
        self.count = kind.count if is_all else self.most
        self.named_count = min(self.count, NAMED_MAX)

    def of(self, one):
        if (self.name, one["name"]) in OWN_WORDS:
            return OWN_WORDS[self.name, one["name"]]
        if self.group == "scripting" and one["name"] in ("key", "arg"):
            return [self.kind.key] if one["name"] == "key" else self.kind.read.split()
        is_count = has_token(one, {None}) and "count" in [part["name"] for part in [one, *one["arguments"]]]
        is_limit = one["token"] == b"LIMIT"
        if "optional" in one["flags"] and (is_limit or not (is_count or has_token(one, self.tokens))):
            return []
        token = [one["token"]] if one["token"] else []
        if one["type"] in ("block", "oneof"):
            inner = one["arguments"] if one["type"] == "block" else [self.choice(one["arguments"])]
            return token + [word for part in inner for word in self.of(part)]
        if "multiple" in one["flags"] and one["name"] == "field":
            return [f"field:{number}" for number in range(self.named_count)]
        if self.group == "queue" and one["name"] in ("id", "job-id"):
            return [*token, Late("jobs", self.named_count if "multiple" in one["flags"] else 1)]
        if "multiple" in one["flags"] and one["name"] == "id" and not self.name.startswith("xread"):
            return [f"1-{number + 1}" for number in range(self.named_count)]
        return token if one["type"] == "pure-token" else [*token, self.value(one["name"], one["type"])]

    def choice(self, alternatives):
        wanted = (b"VALUES", b"DONE", TABLE_LETTERS.get(self.kind.groups.split()[0], b""))
        return next((one for one in alternatives if one["token"] in wanted), alternatives[0])

    def value(self, name, kind):
        if self.group == "scripting" and name in SCRIPT_VALUES:
            return SCRIPT_VALUES[name]
        if self.group == "search" and name == "index":
            return self.kind.key
        if name in ("host", "port", "directory"):
            return Late(name)
        if name == "count":
            return LARGEST if self.is_all else self.most
        if name == "member":
            return self.kind.element(0)
        if name in ("numfields", "numids"):
            return 1 if self.name == "hsetex" else self.named_count
        if self.group == "stream":
            last = "+" if self.is_all else f"1-{self.most}"
            group = "new" if self.name == "xreadgroup" else "pending"
            ids = {"xreadgroup": ">", "xread": 0, "xadd": "*"}.get(self.name, 0)
            threshold = self.kind.count - self.count
            if name in (known := {"start": "-", "end": last, "group": group, "id": ids, "threshold": threshold}):
                return known[name]
        if name in ("start", "min"):
            return "-" if "lex" in self.name else 0
        if name in ("end", "stop", "max"):
            if "lex" in self.name:
                return "+" if self.is_all else b"[" + self.kind.element(self.most)
            return LARGEST if self.is_all else self.most * (ELEMENT_BYTES if self.group == "string" else 1)
        return VALUES.get(name, self.kind.key if kind == "key" else 1)


def rows_of(server):
    """Returns the name, the group and the documentation of each command or subcommand."""
    for top, flat in pairs(server.call("COMMAND", "DOCS")).items():
        docs = pairs(flat)
        below = {name: pairs(of_name) for name, of_name in pairs(docs.get("subcommands", [])).items()}
        yield from ((name, docs["group"].decode(), one) for name, one in (below or {top: docs}).items())


class Command(NamedTuple):
    name: str
    group: str
    words: tuple


def commands_of(server, kind):
    """Returns each command for a type, in each of its forms."""
    found = []
    for name, group, docs in rows_of(server):
        if group in [*kind.groups.split(), *COMMON_GROUPS] and name not in LEFT_OUT:
            arguments = [argument(flat) for flat in docs.get("arguments", [])]
            for is_all, tokens in itertools.product((True, False), (OPTIONS, OPTIONS | VARIANTS)):
                words = Words(kind, name, group, is_all=is_all, tokens=tokens)
                found.append(Command(name, group, (*name.split("|"), *(w for one in arguments for w in words.of(one)))))
    return sorted(dict.fromkeys(found), key=lambda command: command.name)


def shown(words):
    return " ".join(repr(word[:10])[2:-1] if isinstance(word, bytes) else str(word) for word in words[:12])


def send(client, commands):
    commands = iter(commands)
    while pipeline := list(itertools.islice(commands, 20)):
        for reply in client.pipeline(pipeline):
            assert not isinstance(reply, Refused), reply


def call_unparsed(client, requests):
    """Sends encoded requests, and returns the replies as they came. Parsing millions of elements would take most of a test's time."""
    client.send(requests + encode("ECHO", "end of the replies"))
    replies, end = bytearray(), b"$18\r\nend of the replies\r\n"
    while not replies.endswith(end):
        received = client.socket.recv(MIB)
        assert received, "the connection is closed"
        replies += received
    del replies[-len(end) :]
    return replies


@functools.lru_cache(maxsize=1)
def encoded_load(kind, is_paged):
    """Returns the commands that create a value, in pipelines of about 256 KiB."""
    pipelines = [bytearray()]
    for command in kind.load(kind, is_paged):
        if MIB // 4 < len(pipelines[-1]):
            pipelines.append(bytearray())
        pipelines[-1] += encode(*command)
    return pipelines


def used_bytes(server):
    return int(server.info("memory")["used_memory"])


def is_out_of_memory(reply):
    return isinstance(reply, Refused) and "OOM" in str(reply)


def load_value(client, kind, is_paged):
    for pipeline in encoded_load(kind, is_paged):
        refusal = re.search(rb"^-.*", call_unparsed(client, pipeline), re.MULTILINE)
        assert not refusal, refusal[0]


def wait_until_paged(server, kind):
    # The names of jobs and blobs, and the directories of many pages, stay in memory.
    bytes_max = 32 * MIB if kind.element is element else VALUE_BYTES // 2
    wait_until(lambda: not kind.is_pageable or used_bytes(server) < bytes_max, "the value has left memory")


def prepared_directory(server, kind, is_paged):
    """Returns a data directory with the value. Adding millions of elements takes much longer than copying it."""
    with server.connect() as client:
        load_value(client, kind, is_paged)
    if is_paged:
        assert server.call("CONFIG", "SET", "maxmemory", "24mb") == b"OK"
        wait_until_paged(server, kind)
    assert server.call("COMPACT") == b"OK"
    assert server.stop() == 0
    return server.dir


@contextlib.contextmanager
def loaded(kind, place, directory=None):
    """Yields a new server that has the value, and a connection to it. It fails if the server exceeds its limit.

    With a `directory`, it starts on a copy of that.
    """
    is_paged = place in ("cached", "paged")
    if place == "paged":
        server = Mapped(FLAGS, sync="os", limit_bytes=LIMIT_BYTES)
    else:
        server = Confined(FLAGS, f"--maxmemory {24 if is_paged else 144}mb", sync="os", group_bytes=LIMIT_BYTES)
    with server:
        if directory:
            shutil.copytree(directory, server.dir, dirs_exist_ok=True)
        server.start()
        with enforced(server, LIMIT_BYTES), server.connect() as client:
            send(client, [("SCRIPT", "LOAD", SCRIPT), ("FUNCTION", "LOAD", LIBRARY)])
            if not directory:
                load_value(client, kind, is_paged)
            if is_paged:
                wait_until_paged(server, kind)
            if place == "cached":
                assert client.call("CONFIG", "SET", "maxmemory", "144mb") == b"OK"
            yield server, client


def job_ids(client, count):
    ids, cursor = [], 0
    while len(ids) < count and cursor != b"0":
        cursor, found = client.call("JSCAN", cursor, "QUEUE", "k", "COUNT", min(count, 10_000))
        ids += found
    return ids[:count]


def completed(words, server, client, target):
    """Returns the words of a command without `Late` ones. `target` is another server."""
    known = {"host": target.host, "port": target.port, "directory": server.home / "backup"}
    for word in words:
        if not isinstance(word, Late):
            yield word
        else:
            yield from job_ids(client, word.count) if word.name == "jobs" else [known[word.name]]


def refusal_of(server, command, words, *, in_transaction):
    """Runs a command on a connection of its own, whose state it may change. Returns its reply if that is an error."""
    print(shown(words), end=": ", flush=True)
    with server.connect() as client:
        if command.group in SERVER_GROUPS.split():
            reply = client.pipeline([("MULTI",), words, ("EXEC",)])[-1] if in_transaction else [client.call(*words)]
            reply = reply[0] if isinstance(reply, list) and reply else reply
        else:
            requests = encode("MULTI") + encode(*words) + encode("EXEC") if in_transaction else encode(*words)
            error = re.match(rb"(?:\+OK\r\n(?:\+QUEUED\r\n(?:\*1\r\n)?)?)?-(.*)\r", call_unparsed(client, requests))
            reply = error and Refused(error[1].decode(errors="replace"))
    refusal = reply if isinstance(reply, Refused) else None
    print(f"{peak_bytes(server) // MIB} MiB", str(refusal or "")[:60])
    return refusal


def state(client, kind):
    size, *rest = client.pipeline([kind.size.split(), ("OBJECT", "VERSION", kind.key), ("DBSIZE",)])
    return [next(one for one in size if isinstance(one, int)) if isinstance(size, list) else size, *rest]


def test_every_command_is_generated_or_left_out_for_a_reason(server):
    rows = server.call("COMMAND", "LIST")
    parents = {name.partition(b"|")[0] for name in rows if b"|" in name}
    names = {name.decode() for name in rows if name not in parents}
    commands = [command for kind in TYPES.values() for command in commands_of(server, kind._replace(count=100))]
    assert names - {command.name for command in commands} == set(LEFT_OUT)
    assert all(LEFT_OUT.values())
    generated = {shown(command.words) for command in commands}
    assert {f"lpop k {LARGEST}", "zremrangebyscore k 0 75", f"getjob NOHANG COUNT {LARGEST} FROM k"} < generated
    assert {"fcall run 1 k HGETALL k", "hustdb elements k Z 0 1000000 0 1024 VALUES"} < generated


@pytest.mark.long
@pytest.mark.serial
@pytest.mark.timeout(900)
@needs_namespaces
@pytest.mark.parametrize(("name", "place"), CASES)
def test_each_command_fits_or_changes_nothing(server, start_server, name, place):
    kind, is_paged = (TYPES | SMALL_TYPES)[name], place in ("cached", "paged")
    commands = commands_of(server, kind)
    # After a start, keys and blobs would be cold instead of in memory.
    is_prepared = name in (SMALL_TYPES if is_paged else ("small-stream", "small-queue"))
    directory = prepared_directory(start_server(FLAGS, sync="os"), kind, is_paged) if is_prepared else None
    while commands:
        with loaded(kind, place, directory) as (limited, client):
            full_size, loaded_bytes, is_intact = state(client, kind)[0], used_bytes(limited), True
            print(f"loaded {loaded_bytes // MIB} MiB")
            assert is_paged or not is_prepared or VALUE_BYTES * 3 // 4 < loaded_bytes
            while commands and is_intact:
                command, before = commands.pop(0), state(client, kind)
                words = tuple(completed(command.words, limited, client, server))
                # MULTI does not queue QUIT.
                in_transaction = place == "transaction" and command.name != "quit"
                refusal = refusal_of(limited, command, words, in_transaction=in_transaction)
                after = state(client, kind)
                assert not re.search("syntax|wrong number", str(refusal)), shown(words)
                assert not is_out_of_memory(refusal) or command.name not in NEVER_REFUSED, shown(words)
                assert not is_out_of_memory(refusal) or after == before, (shown(words), before, after)
                send(client, [("DEL", "to"), ("SELECT", 1), ("FLUSHDB",), ("SELECT", 0)])
                if command.name == "migrate":
                    assert server.call("FLUSHALL") == b"OK"
                is_intact = (
                    isinstance(after[0], int)
                    and full_size * 0.99 <= after[0]
                    and (is_paged or loaded_bytes * 0.9 <= used_bytes(limited))
                    and (after == before or words[0] not in CHANGING_DELIVERY)
                )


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
        # It is then nearly as large as the limit.
        send(client, (("APPEND", "k", NOISE * 100) for _ in range(COUNT // 110)))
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
        Path(f"/proc/{server.pid}/clear_refs").write_text("5")
        reply = client.call("ZREMRANGEBYSCORE", "k", 10, last)
        assert reply == COUNT - len(kept)
        assert peak_bytes(server) - before_bytes < min(reply, 3 * len(kept)) * ELEMENT_BYTES + 24 * MIB
        for _ in ("now", "after a replay"):
            assert server.call("ZRANGE", "k", 0, -1) == [element(number) for number in kept]
            assert server.call("EXPIRETIME", "k") == FAR
            server.restart(kill=True)


@pytest.mark.long
@pytest.mark.serial
def test_a_script_whose_result_does_not_fit_is_undone(start_server):
    server = start_server(kind=Mapped, sync="os")
    script = "redis.call('INCR', KEYS[1]) local all = {} for i = 1, ARGV[1] do all[i] = ARGV[2] end return all"
    assert is_out_of_memory(server.call("EVAL", script, 1, "k", 11_500, NOISE))
    assert server.call("GET", "k") is None
    assert server.call("EVAL", script, 1, "k", 2000, NOISE) == [NOISE] * 2000


@pytest.mark.long
@pytest.mark.serial
def test_a_script_is_refused_a_reply_only_if_its_lua_value_does_not_fit(start_server):
    server, count = start_server(kind=Mapped, sync="os"), 2**20 + 1
    with server.connect() as client:
        send(client, (("SADD", "set", *range(first, min(first + 5000, count))) for first in range(0, count, 5000)))
        # The table of a RESP3 set doubles at the last member.
        reply = client.call("EVAL", "redis.setresp(3) redis.call('SMEMBERS', KEYS[1]) return 1", 1, "set")
        assert reply == 1 or "memory" in str(reply)
        assert client.call("DEL", "set") == 1
        send(client, [("RPUSH", "list", *["same"] * 5000)] * 800)
        assert client.call("EVAL", "return #redis.call('LRANGE', KEYS[1], 0, -1)", 1, "list") == 4_000_000


@pytest.mark.long
@pytest.mark.serial
def test_a_read_of_several_streams_that_does_not_fit_delivers_nothing():
    with loaded(TYPES["stream"], "memory") as (_, client):
        send(client, [("XADD", "{k}small", "1-1", "field", 1), ("XGROUP", "CREATE", "{k}small", "new", 0)])
        read = ("XREADGROUP", "GROUP", "new", "one", "STREAMS", "{k}small", "k", ">", ">")
        before = client.call("XINFO", "GROUPS", "{k}small")
        assert is_out_of_memory(client.call(*read))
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
