"""Sends the commands of all data types with extreme arguments to keys of every type. The server must survive them, and
must replay what they wrote.

    episode:  FLUSHALL | keys of every type, some restored from damaged DUMP payloads | commands | DUMP of every key

The arguments follow COMMAND DOCS, so a new command is covered without a change here. Only the groups in GROUPS are
drawn, and no command that opens a connection. Replies are not compared; `tests.differential.compare_redis` does that.

Exit status 1 if the server died or hung.
"""

import random
import resource
import select
import sys
from collections.abc import Iterator
from typing import Any

from tests.differential.commands import argument, pairs
from tests.harness import Closed, Connection, Refused, Server, encode
from tests.harness.modules import argument_parser
from tests.harness.rdb_writer import crc64

Words = list[bytes]

# The keys that the commands of each group mostly use.
GROUPS = {
    "string": "string number float empty", "bitmap": "string empty", "list": "list list+", "set": "set set+ ints",
    "hash": "hash hash+ fields", "sorted-set": "zset zset+", "geo": "geo zset", "hyperloglog": "hll hll+",
    "stream": "stream stream+", "queue": "queue queue+", "blob": "bucket", "generic": "",
    "json": "document", "bf": "filter",
}  # fmt: skip
KEYS = sorted({key.encode() for keys in GROUPS.values() for key in keys.split()} | {b"absent"})
OTHERS = {"memory", "swapdb", "lolwut", "publish", "pubsub"}
# These name other servers, or take long by design.
LEFT_OUT = {"migrate", "hustdb|logged", "hustdb|resync", "pfselftest", "memory|purge"}
FLAGS = "--proto-max-bulk-len 1mb --client-output-buffer-limit 'normal 2mb 0 0'"
MEMORY_BYTES_MAX = 3 << 30
COMMAND_COUNT = 400

POWERS = [2**bits + offset for bits in (8, 16, 31, 32, 46, 48, 53, 62, 63, 64) for offset in (-2, -1, 0, 1)]
# The largest times that still fit after a conversion to milliseconds, microseconds or nanoseconds.
TIMES = [
    2**bits // unit - less for bits in (63, 64) for unit in (1, 10**3, 6 * 10**4, 10**6) for less in (0, 2 * 10**9)
]
INTEGERS = [b"%d" % (sign * number) for number in [*POWERS, *TIMES, 2**63 - 2 * 10**12] for sign in (1, 1, -1)]
SMALL = b"0 0 1 1 1 2 2 3 10 100 -1 -2".split()
DOUBLES = b"inf -inf nan -0 1e308 -1.7976931348623157e308 5e-324 1e19 1e15 0x1p1023 1e4931 180 -180 85.05112878".split()
HALVES = [0, 1, 2, 2**63 - 1, 2**63, 2**64 - 2, 2**64 - 1]
TEXTS = [b"", b"\xff\x00\r\n", b"x" * 300, b"y" * 70_000, b"*", b"[", b"\\", b"(", b"-", b"+", b"#", "é".encode() * 200]
BY_NAME = {
    "group": [b"g"], "consumer": [b"a", b"b"], "encoding": b"u1 u8 u63 i1 i63 i64".split(),
    "min": b"- [a (a -inf (1 0".split(), "max": b"+ [z (b +inf (2 9".split(), "pattern": b"* # hash->a *->a".split(),
    "line": [b"* * * * *", b"0 0 30 2 *", b"*/0 * * * *", b"*/255 1-255 * * *"], "zone": [b"UTC", b"Pacific/Apia"],
    "media-type": [b"text/plain"], "etag": [b"ab" * 16], "cursor": [b"0"],
    "path": b"$ . $..* [0] $[::-9007199254740991]".split(), "error-rate": [b"0.5", b"1e-300"],
}  # fmt: skip
NAMES = [b"a", b"b", b"1"]


def setup() -> Iterator[Words]:
    """The commands that create the keys. A name with `+` has the encoding for large values."""
    many = [f"m{number:070}" for number in range(200)]
    lines = f"""
        SET string abcdefgh; SET number 9223372036854775807; SET float 1e4931; SETRANGE empty 0 x
        RPUSH list a b 1 a; RPUSH list+ a {" ".join(many)}; SADD set a b; SADD ints 1 -9223372036854775808
        SADD set+ a {" ".join(many)}; HSET hash a 1 b x; HSET hash+ a -9223372036854775808 {" ".join(many)}
        HSETEX fields EX 1000 FIELDS 2 a 1 b 2; ZADD zset 1 a inf b -1e308 1; ZADD zset+ 0 a 1 {" 1 ".join(many)}
        GEOADD geo 180 85 a -180 -85 b 0 0 1; PFADD hll a b; PFADD hll+ a; PFDEBUG TODENSE hll+
        XADD stream 1-1 a 1; XADD stream 1-2 a 2; XADD stream 2-0 b 1; XGROUP CREATE stream g 0
        XREADGROUP GROUP g a COUNT 2 STREAMS stream >; XDEL stream 1-2
        XADD stream+ 1-0 a 1; XADD stream+ 18446744073709551615-18446744073709551614 a 1; XGROUP CREATE stream+ g 0
        BLOB CREATE bucket; BLOB PUT bucket a 1; BLOB PUT bucket a/b 2; HUSTMQ PUT queue+ 1 a
        JSON.SET document $ [[],9223372036854775807,1e308,"a",true,{{"a":[1]}}]; BF.INSERT filter CAPACITY 1 ITEMS a b
    """
    for line in lines.strip().replace("\n", ";").split(";"):
        yield line.encode().split()


def described(client: Connection) -> list[tuple[str, str, list[Any]]]:
    """The name, the group and the arguments of each command that is drawn."""
    found = []
    for name, flat in pairs(client.call("COMMAND", "DOCS")).items():
        docs = pairs(flat)
        if docs["group"].decode() in GROUPS or name in OTHERS:
            below = {sub: pairs(of_sub) for sub, of_sub in pairs(docs.get("subcommands", [])).items()}
            for full, one in (below or {name: docs}).items():
                if full not in LEFT_OUT and not full.endswith("|help"):
                    found.append((full, docs["group"].decode(), [argument(arg) for arg in one.get("arguments", [])]))
    return sorted(found, key=lambda command: command[0])


class Episode:
    """Commands from one seed."""

    def __init__(self, server: Server, seed: int) -> None:
        self.server, self.rng = server, random.Random(seed)
        self.client, self.helper = server.connect(), server.connect()
        self.client_id = self.client.call("CLIENT", "ID")
        self.sent: list[Words] = []
        self.payloads: list[bytes] = []
        self.ids: dict[str, Words] = {}
        self.name, self.group, self.count, self.extreme_share = "", "", 1, 0.0

    def call(self, *words: bytes) -> Any:
        """Runs a command, and ends its wait if it blocks. A reply over the limit closes the connection."""
        self.sent.append(list(words))
        try:
            self.client.send(encode(*words))
            for _ in range(10_000):
                if select.select([self.client.socket], [], [], 0.003)[0]:
                    break
                self.helper.call("CLIENT", "UNBLOCK", self.client_id)
            return self.client.read()
        except Closed:
            self.client.close()
            self.client = self.server.connect()
            self.client_id = self.client.call("CLIENT", "ID")
            return None

    def run(self, commands: list[tuple[str, str, list[Any]]]) -> None:
        """Runs the episode. Most of its commands are of a few groups, so that they meet what the others wrote."""
        self.call(b"FLUSHALL")
        for words in setup():
            self.call(*words)
        jobs = [self.call(b"ADDJOB", b"queue", b"a", b"0", b"RESULT", b"10") for _ in range(3)]
        self.call(b"GETJOB", b"NOHANG", b"FROM", b"queue")
        self.ids = {"queue": jobs, "blob": [self.call(b"BLOB", b"BEGIN", b"bucket", b"a")]}
        for key in KEYS:
            if isinstance(payload := self.call(b"DUMP", key), bytes):
                self.payloads.append(payload)
                if self.rng.random() < 0.3:
                    self.call(b"RESTORE", key, b"0", self.damaged(payload), b"REPLACE")
        groups = self.rng.sample(sorted({group for _, group, _ in commands}), 2)
        preferred = [command for command in commands if command[1] in groups]
        for _ in range(COMMAND_COUNT):
            self.call(*self.command(*self.rng.choice(preferred if self.rng.random() < 0.8 else commands)))
        for key in KEYS:
            self.call(b"DUMP", key)
        self.client.close()
        self.helper.close()

    def damaged(self, payload: bytes) -> bytes:
        """A payload with other bytes, or a small length replaced by a huge one, and a correct checksum."""
        body = bytearray(payload[:-10])
        for _ in range(self.rng.randint(1, 2)):
            at = self.rng.randrange(len(body))
            huge = b"\x81" + self.rng.choice(HALVES).to_bytes(8)
            body[at : at + 1] = self.rng.choice([huge, huge, b"\0", b"\xff", self.rng.randbytes(1)])
        signed = bytes(body) + payload[-10:-8]
        return signed + crc64(signed)

    def command(self, name: str, group: str, arguments: list[Any]) -> Words:
        """One command. Few of its arguments are extreme, because the first invalid one ends it."""
        self.group, self.count, self.extreme_share = group, self.rng.choice((1, 1, 2)), self.rng.choice((0.1, 0.3, 0.6))
        self.name, head = name, name.encode().split(b"|")
        words = [word for one in arguments for word in self.words(one)]
        if words and self.rng.random() < 0.05:
            at = self.rng.randrange(len(words))
            words = self.rng.choice((words[:at], words[:at] + words[at + 1 :], words + words[at:]))
        return head + words

    def words(self, one: dict[str, Any]) -> Iterator[bytes]:
        """The words of one argument."""
        if "optional" in one["flags"] and self.rng.random() < 0.6:
            return
        for place in range(self.count if "multiple" in one["flags"] else 1):
            if one["token"] is not None and (place == 0 or "multiple_token" in one["flags"]):
                yield one["token"]
            if one["type"] in ("oneof", "block"):
                for inner in one["arguments"] if one["type"] == "block" else [self.rng.choice(one["arguments"])]:
                    yield from self.words(inner)
            elif one["type"] != "pure-token":
                yield self.value(one["type"], one["name"])

    def value(self, kind: str, name: str) -> bytes:
        """A plausible or an extreme value."""
        choice, is_extreme = self.rng.choice, self.rng.random() < self.extreme_share
        if self.name.startswith("amqp|") and name == "key":
            return b"amqp:topology"
        if kind == "key" or name in ("queue", "bucket"):
            own = GROUPS.get(self.group, "").encode().split()
            return choice(own if own and self.rng.random() < 0.9 else KEYS)
        if name == "serialized-value":
            return self.damaged(choice(self.payloads))
        if is_extreme and self.rng.random() < 0.15:
            return choice(choice((TEXTS, INTEGERS, DOUBLES)))
        if name.startswith("num") and name != "number":
            return b"%d" % self.count
        is_id = name in ("id", "start", "end") or name.endswith("-id") or (name == "threshold" and choice((0, 1)))
        if self.group == "stream" and is_id:
            extreme = choice((b"%d-%d", b"%d-%d", b"(%d-%d")) % (choice(HALVES), choice(HALVES))
            return extreme if is_extreme else choice(b"0 1-1 1-2 2-0 3-* 3-0 - + * $ >".split())
        if name in ("id", "job-id", "upload", "token") and self.group in self.ids:
            return choice(self.ids[self.group])
        if name in ("min", "max") and "lex" not in self.name and self.rng.random() < 0.7:
            return choice((b"", b"(")) + choice(DOUBLES if is_extreme else SMALL)
        if name in BY_NAME:
            return choice(TEXTS if is_extreme else BY_NAME[name])
        if is_extreme:
            numbers = choice((INTEGERS, INTEGERS, DOUBLES)) if kind != "integer" else INTEGERS
            return (b"#" if name == "offset" and self.rng.random() < 0.2 else b"") + choice(numbers)
        return choice(NAMES if name in ("field", "member", "element", "name", "pivot") else SMALL)


def start(server: Server) -> None:
    """Starts the server with a limit, so that a huge allocation stops it and not the machine."""
    server.start()
    resource.prlimit(server.pid, resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))


def run(seeds: range) -> str | None:
    """Runs an episode for each seed, then replays the journal. Returns what went wrong."""
    with Server(FLAGS, sync="os") as server:
        start(server)
        with server.connect() as client:
            commands = described(client)
        for seed in seeds:
            episode = Episode(server, seed)
            try:
                episode.run(commands)
            except OSError as error:
                last = "\n".join(str([word[:60] for word in words[:20]]) for words in episode.sent[-2:])
                return f"seed {seed}: {error!r} after\n{last}\n{server.log_tail()}"
        server.restart(kill=True)
        return f"{reply}" if isinstance(reply := server.call("DBSIZE"), Refused) else None


def main() -> int:
    parser = argument_parser(__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first episode")
    parser.add_argument("--episodes", type=int, default=100)
    options = parser.parse_args()
    problem = run(range(options.seed, options.seed + options.episodes))
    print(problem or "the server survived")
    return 1 if problem else 0


if __name__ == "__main__":
    sys.exit(main())
