"""Runs one operation of a protocol as each user, and compares the outcomes with the operation's row.

To add a protocol, write a module `table_*.py` in this directory with a list `PROTOCOLS` of `Protocol` objects.
"""

import base64
import enum
import re
import string
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from tests.harness import ROOT, Refused, Server

PASSWORD = "password"
ANONYMOUS, READER, OUTSIDER, ADMIN = "anonymous", "reader", "outsider", "admin"
# Rows state no outcomes for these two. The first must never change data, and the second must never see a value.
KEY_READER, KEY_WRITER = "keyreader", "keywriter"
RULES = {
    "default": "~* &* +@all",
    READER: "~* +@read",
    # Everything in `DATA` is outside these patterns.
    OUTSIDER: "~other* &other* +@all -@admin +@read +@write",
    ADMIN: "~* &* +@all",
    KEY_READER: "%R~* +@all -@admin",
    KEY_WRITER: "%W~* +@all -@admin",
}
# Stored values begin with SECRET. Names that no request mentions begin with CANARY, so only a listing can show them.
SECRET, CANARY = "s3cr3t", "canary"

CONFIGURATIONS = ("POLICY", "LIFECYCLE", "NOTIFICATION", "VERSIONING", "OBJECTLOCK")
# Stored before each operation. `$name =` keeps the reply, which requests can use.
DATA = f"""
SET str {SECRET}; SET num 1; SET temp {SECRET} EX 9000; SET other x; RPUSH otherlist x
HSET hash f {SECRET} n 1 t 1; HEXPIRE hash 9000 FIELDS 1 t; SADD set m {SECRET}; RPUSH list {SECRET} m {SECRET}
ZADD zset 1 {SECRET} 2 m 3 {SECRET}2; GEOADD geo 1 1 m 1 1 {SECRET}; PFADD hll m; PFCOUNT hll
JSON.SET doc . [1,true,["{SECRET}"],{{"{SECRET}":"x"}}]; BF.ADD filter m
XADD stream 1-1 f {SECRET}; XADD stream 2-1 f {SECRET}; XGROUP CREATE stream g 0
XREADGROUP GROUP g c COUNT 1 STREAMS stream >
ADDJOB queue {SECRET} 0 ATTEMPTS 1; $dead = GETJOB FROM queue; NACK $dead
ADDJOB queue {SECRET} 0 RESULT 9000; $done = GETJOB FROM queue; ACKJOB $done RESULT {SECRET}
ADDJOB queue {SECRET} 0; $leased = GETJOB FROM queue; $job = ADDJOB queue {SECRET} 0 KEY unique
QREPEAT queue yearly {SECRET} CRON 0_0_29_2_*
BLOB CREATE files; BLOB PUT files a {SECRET}; $upload = BLOB BEGIN files b; BLOB CREATE empty
BLOB SETCONFIG files POLICY {{"Id":"{SECRET}","Statement":[]}}
BLOB SETCONFIG files LIFECYCLE {{"Rules":[{{"Prefix":"{SECRET}","Status":"Enabled","Expiration":{{"Days":9}}}}]}}
SET {CANARY}:key {SECRET}; HSET {CANARY}:hash f {SECRET}; ADDJOB {CANARY}:queue {SECRET} 0
BLOB CREATE {CANARY}; BLOB PUT files {CANARY} {SECRET}; BLOB BEGIN files {CANARY}
BLOB CREATE vault OBJECTLOCK; BLOB PUT vault a {SECRET} RETAIN GOVERNANCE 4000000000000 HOLD OFF
"""


class Access(enum.Enum):
    """Who may run an operation. The admin always may."""

    PUBLIC = "everyone, even without a login"
    LOGIN = "every user"
    LISTING = "every user, but only users who may read it see CANARY"
    KEYLESS = "the outsider, because the operation names no key; not the reader, because it is not in @read"
    READ = "the reader"
    WRITE = "only the admin, and the data changes"
    ADMIN_ONLY = "only the admin"


PUBLIC, LOGIN, LISTING, KEYLESS, READ, WRITE, ADMIN_ONLY = Access
ALLOWED = {
    PUBLIC: {ANONYMOUS, READER, OUTSIDER, ADMIN},
    LOGIN: {READER, OUTSIDER, ADMIN},
    LISTING: {READER, OUTSIDER, ADMIN},
    KEYLESS: {OUTSIDER, ADMIN},
    READ: {READER, ADMIN},
    WRITE: {ADMIN},
    ADMIN_ONLY: {ADMIN},
}


class Outcome(enum.Enum):
    """How the server answered."""

    OK = "it succeeded"
    DENIED = "it was refused for lack of a login or a permission"
    FAILED = "it failed for another reason"


@dataclass(frozen=True)
class Row:
    """One request, and who may send it. An operation can have several rows."""

    operation: str  # One of `Protocol.operations`.
    access: Access
    request: Any  # Only the protocol's `run` interprets it.
    fails: bool = False  # It may fail for a permitted user, for example because the server is not in a cluster.
    shows_names: bool = False  # It shows all key names to every permitted user, as SCAN does in Redis.
    checks_key_use: bool = True  # False skips KEY_READER and KEY_WRITER.


class World:
    """A server with the users of `RULES`. `admin` is a RESP connection, and `values` are the `$name`s of requests."""

    def __init__(self, server: Server) -> None:
        self.server, self.admin = server, server.connect(ADMIN, PASSWORD)
        self.values: dict[str, str] = {"home": str(server.home), "port": str(server.port)}
        self.seeded: object = None  # The state after the last reset.

    def call(self, *args: object) -> Any:
        """Runs a command as the admin. It must succeed."""
        reply = self.admin.call(*args)
        assert not isinstance(reply, Refused), (args, reply)
        return reply

    def fill(self, text: str) -> str:
        """Replaces each `$name`."""
        return string.Template(text).substitute(self.values)

    def store(self, script: str) -> None:
        """Runs commands in the syntax of `DATA`. In a word, `_` stands for a space."""
        for line in split_rows(script):
            name, _, command = line.rpartition(" = ")
            reply = self.call(*(word.replace("_", " ") for word in self.fill(command).split()))
            if name:
                # Of the reply to GETJOB, keep the ID.
                self.values[name[1:]] = (reply[0][1] if isinstance(reply, list) else reply).decode()

    def reset(self) -> None:
        """Replaces all keys and blobs by `DATA`."""
        for bucket in self.call("BLOB", "BUCKETS"):
            for name, _, _, _, version, *_ in self.call("BLOB", "VERSIONS", bucket, "")[0]:
                hold = ("BLOB", "HOLD", bucket, name, "OFF", "VERSION", version)
                self.admin.pipeline([hold, ("BLOB", "BYPASS", bucket, name, "DELVERSION", version)])
            self.call("BLOB", "DROP", bucket)
        self.call("FLUSHALL")
        self.store(DATA)

    def hustdb_file(self) -> int:
        """Returns the number of a hustdb file that has a key named after CANARY."""
        listings = self.admin.pipeline([("HUSTDB", "ITEMS", file, 0, 1000, 0, 1024, "NAMES") for file in range(10)])
        return next(file for file, items in enumerate(listings) if CANARY in repr(items))

    def state(self) -> dict[tuple[object, ...], object]:
        """Returns the version of every key, and all blobs, uploads, users, access keys, functions and declarations."""
        dbs = (2, 1, 0)
        listings = [command for db in dbs for command in (("SELECT", db), ("KEYS", "*"))]
        *keys, buckets = self.admin.pipeline([*listings, ("BLOB", "BUCKETS")])
        queries: list[tuple[object, ...]] = [("ACL", "LIST"), ("ACCESSKEY", "LIST"), ("FUNCTION", "LIST")]
        for db, names in zip(dbs, keys[1::2], strict=True):
            queries += [("SELECT", db), *(("OBJECT", "VERSION", name) for name in names)]
        queries.append(("AMQP", "TOPOLOGY", "amqp:topology"))
        for bucket in buckets:
            queries += [("BLOB", "SETTINGS", bucket), ("BLOB", "LIST", bucket, ""), ("BLOB", "UPLOADS", bucket, "")]
            queries += [("BLOB", "GETCONFIG", bucket, kind) for kind in CONFIGURATIONS]
        queries.append(("BLOB", "HEAD", "vault", "a"))
        queries += [("BLOB", "HEAD", "files", "a"), ("BLOB", "PARTS", "files", "b", self.values["upload"])]
        return dict(zip(queries, self.admin.pipeline(queries), strict=True))


class Protocol:
    """The table of one protocol, and the client that sends its requests. Each protocol gets a server of its own."""

    name: str
    rows: Sequence[Row]
    ports: Sequence[str] = ()  # "json" opens `--json-port`.
    flags: str = ""

    def start_flags(self) -> str:
        """Returns the flags for a new server. Override it if they are not constant."""
        return self.flags

    def operations(self, world: World) -> set[str]:
        """Returns all operations, according to the server or its source code. It must not look at `rows`."""
        raise NotImplementedError

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        """Sends the request as `user`, whose password is `PASSWORD`. Returns everything that the user received."""
        raise NotImplementedError

    def reset(self, world: World) -> None:
        """Restores the data. Override it to add data."""
        world.reset()

    def state(self, world: World) -> dict[Any, object]:
        """Returns what a denied request must not change. Override it to add state that RESP cannot see."""
        return world.state()


def start(protocol: Protocol) -> Server:
    """Starts a server for a protocol."""
    server = Server(protocol.start_flags(), ports=protocol.ports, sync="os")
    users = server.home / "users.acl"
    users.write_text("".join(f"user {name} on >{PASSWORD} {rules}\n" for name, rules in RULES.items()))
    server.flags += ["--aclfile", str(users)]
    try:
        server.start()
    except BaseException:
        server.close()
        raise
    return server


def check(world: World, protocol: Protocol, row: Row) -> list[str]:
    """Runs a row as each user, and returns what was not as expected."""
    problems = []
    for user in (ANONYMOUS, READER, OUTSIDER, *((KEY_READER, KEY_WRITER) if row.checks_key_use else ()), ADMIN):
        if world.seeded is None:
            protocol.reset(world)
            world.seeded = protocol.state(world)
        before, world.seeded = world.seeded, None
        outcome, received = protocol.run(world, user, row)
        is_changed = protocol.state(world) != before
        if not is_changed:
            world.seeded = before
        found = _problems(row, user, outcome, received, is_changed)
        problems += [f"{user}: {problem}: {received[:300]!r}" for problem in found]
    return problems


def _problems(row: Row, user: str, outcome: Outcome, received: bytes, is_changed: bool) -> Iterable[str]:
    allowed = ALLOWED[row.access]
    if user in (ANONYMOUS, OUTSIDER, KEY_WRITER) or outcome is Outcome.DENIED:
        if _contains(received, SECRET):
            yield "a value leaked"
        if _contains(received, CANARY) and not (row.shows_names and outcome is Outcome.OK):
            yield "a name leaked"
    may_change = user == ADMIN or (user != READER and row.access is KEYLESS and outcome is not Outcome.DENIED)
    if is_changed and not may_change and not (user == KEY_WRITER and outcome is not Outcome.DENIED):
        yield "the data changed"
    if user in (KEY_READER, KEY_WRITER):
        return
    if user not in allowed:
        if outcome is not Outcome.DENIED:
            yield f"it must be denied, but {outcome.value}"
    elif outcome is Outcome.DENIED or (outcome is Outcome.FAILED and not row.fails):
        yield f"it must succeed, but {outcome.value}"
    elif row.access is LISTING and user != OUTSIDER and not _contains(received, CANARY):
        yield "the listing is incomplete"
    elif row.access is WRITE and not is_changed:
        yield "the data did not change"


def _contains(received: bytes, marker: str) -> bool:
    return marker.encode() in received or base64.b64encode(marker.encode()) in received


def split_rows(text: str) -> list[str]:
    """Splits a table at line ends and at `; `."""
    return [row.strip() for row in re.split(r"\n|; ", text) if row.strip()]


def find_in_source(file_name: str, pattern: str) -> set[str]:
    """Returns the matches of `pattern` in the Rust files whose paths end with `file_name`, without their unit tests."""
    texts = [path.read_text().partition("#[cfg(test)]")[0] for path in (ROOT / "crates").glob(f"**/{file_name}")]
    found = {match for text in texts for match in re.findall(pattern, text)}
    assert found, f"no file {file_name} contains {pattern}"
    return found
