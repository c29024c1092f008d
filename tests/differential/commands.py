"""Draws random commands for `compare_redis.py` from what COMMAND DOCS says of each command: its arguments in order, which
are optional, repeated or exclude one another.

What this deliberately is not: a list of commands to try. Every command of either server is drawn unless LEFT_OUT has a
reason why not, so that a new command is tried without a line here. Values are chosen by `arguments.py`.
"""

import dataclasses
import random

from tests.differential.arguments import WORDS, Drawing, word
from tests.harness import Connection

# Commands that are not drawn, each with the reason. A container stands for all its subcommands.
LEFT_OUT = {
    "acl auth hello reset quit client quota": "they change the connection or who may do what",
    "subscribe unsubscribe psubscribe punsubscribe ssubscribe sunsubscribe monitor": "they change what the connection receives",
    "multi exec discard": "drawn as whole transactions",
    "command": "the tables differ; COMMAND GETKEYS is drawn with the commands themselves",
    "health info config debug latency slowlog commandlog memory lolwut time lastsave role": "they tell of the server, not of data",
    "backup save bgsave bgrewriteaof compact scrub shutdown wait waitaof": "they are about the disk and the process",
    "cluster asking readonly readwrite failover psync replconf replicaof slaveof sync migrate module": "no cluster here",
    "restore restore-asking dump function|dump function|restore": "what is dumped is restored and compared when an episode ends",
    "getjob": "it waits for a job",
    "pfdebug pfselftest hustdb hustmq gearman amqp": "they are one server's own, for tests or for clients of another protocol",
    "object|freq object|idletime object|refcount": "they tell how a server keeps a value",
    "function|stats function|kill script|kill script|debug script|show": "they tell of a script that runs",
}
# Since Redis 7.2 a consumer exists once it has asked, though it was given nothing.
MAKING_CONSUMERS = {b"XREADGROUP", b"XCLAIM", b"XAUTOCLAIM"}
LEFT_OUT_NAMES = {name for names in LEFT_OUT for name in names.split()}
# Without what these write, the others would mostly find nothing.
FREQUENT = {
    "set",
    "hset",
    "rpush",
    "lpush",
    "sadd",
    "zadd",
    "xadd",
    "geoadd",
    "pfadd",
    "setbit",
    "xreadgroup",
    "xgroup|create",
}
RARE = {
    "flushall",
    "flushdb",
    "swapdb",
    "select",
    "move",
    "script|flush",
    "function|flush",
    "function|delete",
    "unwatch",
}
# What they reply or write is a matter of chance or of rounding, so they are compared by further questions.
BLOCKING = {"blpop", "brpop", "blmove", "blmpop", "brpoplpush", "bzpopmin", "bzpopmax", "bzmpop", "xread", "xreadgroup"}
BY_CHANCE = {
    "spop",
    "srandmember",
    "hrandfield",
    "zrandmember",
    "randomkey",
    "scan",
    "sscan",
    "hscan",
    "zscan",
    "incrbyfloat",
    "hincrbyfloat",
}
# No mistakes are made in these, nor in commands that block, for what follows would differ: the first two take one more word
# since Redis 7.2, and of a bound that is empty Redis makes 0.
FAULTLESS = {"zrank", "zrevrank", "zrangestore", "zremrangebyscore"}
# Any of these may give a key a time to live. As a mistake in them, no number is drawn: a key might expire between the
# replies of the two servers.
TIMED = {"set", "setex", "psetex", "getex", "expire", "pexpire", "expireat", "pexpireat"}
SCRIPT_AROUND = b"return redis.call(unpack(ARGV))"
OPTION_SHARE = 0.3


@dataclasses.dataclass(frozen=True)
class Command:
    """A command or subcommand as COMMAND DOCS describes it."""

    name: str
    group: str
    arguments: tuple

    @property
    def weight(self) -> int:
        """How often it is drawn."""
        return 30 if self.name in FREQUENT else 1 if self.name in RARE else 10


def pairs(flat: list) -> dict:
    """A reply of names and values in turn."""
    return {name.decode(): value for name, value in zip(flat[::2], flat[1::2], strict=True)}


def described(client: Connection) -> dict:
    """All commands of a server by name, those left out excepted."""
    found = {}

    def add(name: str, docs: dict):
        if name in LEFT_OUT_NAMES or name.split("|")[0] in LEFT_OUT_NAMES or name.endswith("|help"):
            return
        below = pairs(docs.get("subcommands", []))
        for sub, of_sub in below.items():
            add(sub, pairs(of_sub))
        if not below:
            arguments = tuple(argument(one) for one in docs.get("arguments", []))
            found[name] = Command(name, docs["group"].decode(), arguments)

    for name, docs in pairs(client.call("COMMAND", "DOCS")).items():
        add(name, pairs(docs))
    # Redis lists them in another order after each start, and a seed draws from this list.
    return dict(sorted(found.items()))


def argument(flat: list) -> dict:
    """One argument, and those within it."""
    found = pairs(flat)
    return {
        "name": found["name"].decode(),
        "type": found["type"].decode(),
        "token": found.get("token"),
        "flags": {flag.decode() for flag in found.get("flags", [])},
        "arguments": [argument(one) for one in found.get("arguments", [])],
    }


class Drawer:
    """Draws steps: each is one command, or the commands of one transaction."""

    def __init__(self, rng: random.Random, commands: dict):
        """Draws from `commands` by chance as `rng` has it."""
        self.rng, self.commands, self.serial = rng, list(commands.values()), 0
        self.scripted = [one for one in self.commands if one.name not in BY_CHANCE | BLOCKING | {"watch", "unwatch"}]
        self.together = [one for one in self.commands if one.name not in BY_CHANCE | {"watch", "unwatch"}]

    def step(self) -> list:
        """The next step: a list of commands, each a list of words."""
        self.serial += 1
        if self.rng.random() < 0.07:
            queued = [self.command(self.together, alone=False) for _ in range(self.rng.randint(0, 5))]
            if any(words[0] in MAKING_CONSUMERS for words in queued):
                # Redis 7.0 does not know the new consumer yet; it is told only after the transaction.
                queued = [words for words in queued if words[0] not in (b"XGROUP", b"XINFO")]
            return [[b"MULTI"], *queued, [self.rng.choice((b"EXEC",) * 9 + (b"DISCARD",))]]
        if self.rng.random() < 0.07:
            return [[b"EVAL", SCRIPT_AROUND, b"0", *self.command(self.scripted, alone=False)]]
        if self.rng.random() < 0.03:
            return [[b"COMMAND", b"GETKEYS", *self.command(self.together, alone=False)]]
        return [self.command(self.commands, alone=True)]

    def command(self, among: list, *, alone: bool) -> list:
        """One command with its arguments, now and then with a mistake."""
        chosen = self.rng.choices(among, [one.weight for one in among])[0]
        drawing = Drawing(self.rng, chosen.name, chosen.group, self.serial, alone)
        words = chosen.name.upper().encode().split(b"|")
        for one in chosen.arguments:
            self._argument(one, drawing, words)
        words = drawing.settled(words)
        return (
            self._with_mistake(words, drawing)
            if self.rng.random() < 0.04 and chosen.name not in FAULTLESS | BLOCKING
            else words
        )

    def _argument(self, one: dict, drawing: Drawing, words: list):
        counted = drawing.count is not None and "multiple" in one["flags"] and one["name"] != "arg"
        if "optional" in one["flags"] and not counted and OPTION_SHARE < self.rng.random():
            return
        repeated = drawing.how_many() if "multiple" in one["flags"] and one["name"] != "arg" else 1
        each_token = "multiple_token" in one["flags"]
        for place in range(repeated):
            if one["token"] is not None and (place == 0 or each_token):
                words.append(self.rng.choice((one["token"], one["token"], one["token"].lower())))
            self._value(one, drawing, words)

    def _value(self, one: dict, drawing: Drawing, words: list):
        if drawing.makes(one["name"]):
            words.append(drawing.value(one["type"], one["name"]))
        elif one["type"] == "oneof":
            self._argument(self.rng.choice(one["arguments"]), drawing, words)
        elif one["type"] == "block":
            if one["name"] == "streams":
                drawing.count = self.rng.choice((1, 1, 2))
            for inner in one["arguments"]:
                self._argument(inner, drawing, words)
        elif one["type"] != "pure-token":
            words.append(drawing.value(one["type"], one["name"]))

    def _with_mistake(self, words: list, drawing: Drawing) -> list:
        at = self.rng.randrange(1, len(words) + 1)
        wrong = self.rng.choice(WORDS) if drawing.name in TIMED else word(drawing)
        return self.rng.choice(
            (words[:at] + words[at + 1 :], [*words[:at], wrong, *words[at:]], [*words[:at], wrong, *words[at + 1 :]])
        )
