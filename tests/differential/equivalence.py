"""When two replies mean the same, for `compare_redis.py`: what has no order of its own is sorted, times may be a little
apart, and the differences that Larder has on purpose are written down with their reasons.

What this deliberately is not: a place to hide faults. A difference stands in DIFFERENCES because docs/compatibility.md
or a later release of Redis says so.
"""

import dataclasses
import re
from collections.abc import Callable

from tests.harness import Refused
from tests.harness.resp import Map, Set

TIME_TOLERANCE_MS = 20_000


@dataclasses.dataclass(frozen=True)
class Near:
    """A number that two servers may tell a little differently, since their commands ran one after the other."""

    number: float
    tolerance: float

    def __eq__(self, other: object) -> bool:
        """Whether the other number is near enough."""
        return isinstance(other, Near) and abs(self.number - other.number) <= self.tolerance

    __hash__ = None


def plain(reply: object) -> object:
    """A reply that compares by type and value: Python takes 1, 1.0 and True for the same."""
    if isinstance(reply, Map):
        return (
            "map",
            sorted(
                ([plain(name), plain(value)] for name, value in zip(reply[::2], reply[1::2], strict=True)), key=repr
            ),
        )
    if isinstance(reply, Set):
        return ("set", sorted(map(plain, reply), key=repr))
    if isinstance(reply, list):
        return [plain(one) for one in reply]
    if isinstance(reply, Refused):
        return f"-{reply}"
    if (reply == 0 and isinstance(reply, float)) or reply == b"-0":
        return b"0"  # Redis keeps the sign of a zero or not, as the form of the value has it.
    return reply if reply is None or isinstance(reply, bytes) else (type(reply).__name__, repr(reply))


def unordered(reply: object, _words: list) -> object:
    """Elements whose order nobody promises."""
    return sorted(map(plain, reply), key=repr) if isinstance(reply, list) else plain(reply)


def unordered_pairs(reply: object, _words: list) -> object:
    """Names and values in turn, in any order."""
    if not isinstance(reply, list) or isinstance(reply, Map):
        return plain(reply)
    return sorted(zip(map(plain, reply[::2]), map(plain, reply[1::2]), strict=True), key=repr)


def time_ms(reply: object, _words: list) -> object:
    """Milliseconds; -1 and -2 have meanings."""
    return Near(reply, TIME_TOLERANCE_MS) if isinstance(reply, int) and reply > 0 else plain(reply)


def time_s(reply: object, _words: list) -> object:
    """Seconds; -1 and -2 have meanings."""
    return Near(reply, TIME_TOLERANCE_MS / 1000) if isinstance(reply, int) and reply > 0 else plain(reply)


def sorted_if_asked(reply: object, words: list) -> object:
    """SORT and GEOSEARCH promise an order only if told which."""
    options = {word.upper() for word in words[2:]}
    by = words[[word.upper() for word in words].index(b"BY") + 1 :][:1] if b"BY" in options else [b"*"]
    is_ordered = words[0].upper().startswith(b"SORT") and b"*" in b"".join(by) and not {b"BY", b"ALPHA"} <= options
    if not isinstance(reply, list) or is_ordered:
        return plain(reply)
    if words[0].upper().startswith(b"GEO") and options & {b"ASC", b"DESC"} and b"ANY" not in options:
        return plain(reply)
    return len(reply) if options & {b"LIMIT", b"COUNT", b"GET"} else unordered(reply, words)


def pending(reply: object, words: list) -> object:
    """XPENDING: how long ago an entry was delivered is a time."""
    if not isinstance(reply, list) or len(words) == 3:
        return plain(reply)
    return [[plain(entry), plain(consumer), plain(count)] for entry, consumer, _idle, count in reply]


def fields(*names: str) -> Callable:
    """A reply of names and values, or a list of such, of which only these are compared."""
    kept = {name.encode() for name in names}

    def chosen(reply: object, words: list) -> object:
        if not isinstance(reply, list):
            return plain(reply)
        if reply and isinstance(reply[0], list):
            return [chosen(one, words) for one in reply]
        return {name: plain(value) for name, value in zip(reply[::2], reply[1::2], strict=True) if name in kept}

    return chosen


MEANINGS = {
    **dict.fromkeys(["smembers", "sinter", "sunion", "sdiff", "keys", "hkeys", "hvals", "pubsub", "function"], unordered),
    **dict.fromkeys(["sort", "sort_ro", "geosearch", "georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro"], sorted_if_asked),
    **dict.fromkeys(["pttl", "pexpiretime"], time_ms),
    **dict.fromkeys(["ttl", "expiretime"], time_s),
    "hgetall": unordered_pairs,
    "xpending": pending,
    "xinfo stream": fields("length", "last-generated-id", "max-deleted-entry-id", "entries-added", "recorded-first-entry-id", "first-entry", "last-entry"),
    # Without entries read and the lag: after deletions and trimming later releases of Redis count them otherwise.
    "xinfo groups": fields("name", "consumers", "pending", "last-delivered-id"),
    "xinfo consumers": fields("name", "pending"),
}  # fmt: skip


def scores(reply: object, words: list) -> object:
    """Scores and distances: Redis 7.0 writes more digits than 7.2 does, and an exponent earlier."""
    if isinstance(reply, list):
        return [scores(one, words) for one in reply]
    is_long = isinstance(reply, bytes) and re.fullmatch(rb"-?\d+(\.\d+)?e[+-]\d+|-?\d{17,}|-?\d+\.\d+", reply)
    return plain(float(reply)) if is_long else plain(reply)


def meaning(reply: object, words: list) -> object:
    """What a reply says, without what is a matter of chance, order or time."""
    name = words[0].decode(errors="replace").lower()
    if name == "eval" and len(words) > 3 and words[2] == b"0":
        return meaning(reply, words[3:])
    both = f"{name} {words[1].decode(errors='replace').lower()}" if len(words) > 1 else name
    by_default = scores if name.startswith(("z", "bz", "geo")) else lambda one, _words: plain(one)
    return (MEANINGS.get(both) or MEANINGS.get(name) or by_default)(reply, words)


def text(reply: object) -> str:
    """A reply as the patterns of a `Difference` see it."""
    return f"-{reply}" if isinstance(reply, Refused) else repr(reply)


@dataclasses.dataclass(frozen=True)
class Difference:
    """A difference on purpose: patterns of the command and of the text of both replies, and the reason."""

    command: str
    larder: str
    redis: str
    reason: str

    def explains(self, words: list, larder: object, redis: object) -> bool:
        """Whether this is why the two replies differ."""
        said = b" ".join(words).decode(errors="replace")
        return all(
            re.search(pattern, text, re.DOTALL)
            for pattern, text in (
                (f"(?i)^(eval return redis.call.unpack.ARGV.. 0 )?({self.command})", said),
                (self.larder, text(larder)),
                (self.redis, text(redis)),
            )
        )


EARLY_REFUSAL = "^-ERR (value is |syntax error|invalid expire|min or max|.* is not a|.*out of range|.*must be|.*can't be|unknown (subcommand or|type)|value must|count should be)"
NOTHING_THERE = "^(None|0|-1|-2|\\[\\]|\\[None\\]|-WRONGTYPE|-ERR no such key)"
DIFFERENCES = (
    Difference("object encoding", "^b'", "^b'", "encodings are Larder's own, under the names that fit best"),
    Difference(
        "",
        EARLY_REFUSAL,
        NOTHING_THERE,
        "arguments are read before the key, so a wrong one is refused without a key, too",
    ),
    Difference("", EARLY_REFUSAL, EARLY_REFUSAL, "of two mistakes either may be named"),
    Difference("sort", "can't be converted", "", "an element is read whole; Redis reads it up to a NUL byte"),
    Difference("bitcount [^ ]+ [^ ]*$", "", "syntax error", "a start without an end came with Redis 7.2"),
    Difference("", "^-[^\0]*\0", "^-", "errors show all of a word; Redis shows it up to a NUL byte"),
    Difference(
        "command getkeys georadius.* store ",
        r"^\[",
        r"^\[",
        "Redis 7.0 tells both STORE and STOREDIST, of which only the last counts",
    ),
    Difference(
        "geo",
        r"-?179\.999|00b|bp0",
        r"-?180\.0|-?179\.999|bp0|00b",
        "a score beyond 52 bits is no place, and each server shows some other one",
    ),
    Difference("[shz]?scan", "invalid cursor", "", "a cursor has no sign"),
    Difference("xsetid", "smaller than", "smaller than", "of two mistakes either may be named"),
    Difference("command getkeys", r"^\[", "Invalid arguments", "keys are told although other arguments are missing"),
    Difference(
        r"command getkeys .* \d+[^\d ][^ ]* ",
        "Invalid arguments",
        r"^\[",
        "a number of keys is read whole; Redis reads the digits at its front",
    ),
    Difference(
        "b",
        "^-ERR timeout is out of range",
        "^-ERR timeout is negative",
        "the end of a wait is too far away to be counted",
    ),
    Difference("lrem|lpos", "value must between", "", "the smallest integer is refused since Redis 7.2"),
    Difference(
        "geo", "member .* does not exist", "could not decode requested zset member", "the error names the member"
    ),
    Difference("evalsha", "^-", "NOSCRIPT", "the number of keys is read first"),
    Difference("xtrim .*~", r"^\d", r"^\d", "`~` removes whole blocks, and Redis counts deleted entries in them"),
    Difference("xread", "Unbalanced 'xread", "Unbalanced XREAD", "the words of Redis 7.2"),
    Difference("zrank|zrevrank", "", "wrong number of arguments", "WITHSCORE came with Redis 7.2"),
    Difference("command getkeys", "^-", "wrong number of arguments", "commands without arguments came with Redis 7.2"),
    Difference(
        "pubsub|object|xinfo|xgroup|script|function",
        "unknown subcommand",
        "unknown subcommand|Unknown Redis command",
        "the error shows all of the word, also in a script",
    ),
)


def same(words: list, larder: object, redis: object) -> bool:
    """Whether both replies to a command mean the same, or differ as written down."""
    if meaning(larder, words) == meaning(redis, words):
        return True
    return any(known.explains(words, larder, redis) for known in DIFFERENCES)
