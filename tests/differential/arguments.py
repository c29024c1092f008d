"""What `compare_redis.py` puts in the place of an argument: a value for each name that an argument has in COMMAND DOCS.

What this deliberately is not: the order of arguments, which options there are and which exclude one another. All of
that is in the tables of the servers; `commands.py` walks through it.

Values are few, so that commands meet what others wrote. Some are at the limits of their type, and some are wrong.
"""

import random

KEYS_BY_GROUP = {
    "string": b"s1 s2 n1 n2 f1", "bitmap": b"b1 b2 s1", "hash": b"h1 h2 h3", "list": b"l1 l2 l3",
    "set": b"e1 e2 e3 i1 i2", "sorted-set": b"z1 z2 z3 g1 e1", "stream": b"x1 x2 x3", "hyperloglog": b"p1 p2 p3",
    "geo": b"g1 g2",
}  # fmt: skip
SAME_SCORE_KEYS = [
    b"y1",
    b"y2",
]  # Sorted sets in which all scores are 0: only there do ranges of members mean anything.
KEYS = sorted({key for keys in KEYS_BY_GROUP.values() for key in keys.split()})
NO_SORTED_SETS = [b"s1", b"h1", b"l1", b"x1"]
# Scores that stand for no place are kept out of the keys of places: each server makes some other place of them.
SCORE_WRITERS = {
    "zadd", "zincrby", "zunionstore", "zinterstore", "zdiffstore", "zrangestore", "rename", "renamenx", "copy",
}  # fmt: skip
WRONG_KEY_SHARE = 0.08

LONG = b"a value that no compact form holds, since it has more than the sixty-four bytes it may have there"
NUMBERS = [b"0", b"1", b"2", b"3", b"10", b"-1", b"-2", b"100"]
LIMITS = [
    b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808", b"18446744073709551615", b"2147483648",
    b"-0", b"01", b"1 ", b"1.0", b"", b"x",
]  # fmt: skip
WORDS = [b"a", b"b", b"c", b"d", b"", b"\xff\x00\r\n", LONG]
DOUBLES = [b"0", b"1", b"2", b"-1", b"0.5", b"3.25", b"1e3", b"-2.5", b"100", b"17"]
DOUBLE_LIMITS = [b"inf", b"-inf", b"+inf", b"nan", b"1e308", b"-1e308", b"1e-300", b"x", b"1e400"]
PATTERNS = [b"*", b"?", b"[a-c]", b"*1", b"s*", b"[^a]*", b"\\*", b"", b"h?", b"*a*"]
MEMBERS = [b"a", b"b", b"c", b"d", b"e", b"1", b"2", b"3", b"-5", b"", b"\xff\x00\r\n", LONG]
SCRIPTS = [
    b"return {KEYS, ARGV}",
    b"return redis.call('GET', KEYS[1])",
    b"redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[1])",
    b"return redis.pcall('LPUSH', KEYS[1], ARGV[1])",
    b"return {1, 2.9, 'x', false, {ok='fine'}, nil, 4}",
    b"return redis.error_reply('MINE of my own')",
    b"local sum = 0 for _, w in ipairs(ARGV) do sum = sum + (tonumber(w) or 0) end return tostring(sum)",
    b"return cjson.encode(cjson.decode('[1,2,{\"a\":null}]'))",
    b"return redis.sha1hex(ARGV[1] or '')",
]
LIBRARIES = [
    b"#!lua name=one\nredis.register_function('f1', function(keys, args) return #keys + #args end)",
    (
        b"#!lua name=two\nredis.register_function{function_name='f2', flags={'no-writes'}, "
        b"callback=function(keys) return redis.call('EXISTS', keys[1]) end}"
    ),
    b"#!lua name=two\nredis.register_function('f3', function(keys, args) return redis.call('SET', keys[1], args[1]) end)",
    b"#!lua name=bad\nnonsense",
]
SHORT_MS = b"7"  # `compare_redis.py` waits until a key with this time to live expired.
FAR_S, FAR_MS = 4_102_444_800, 4_102_444_800_000


class Drawing:
    """One command while it is drawn: its group, and what its earlier arguments fixed."""

    def __init__(self, rng: random.Random, name: str, group: str, serial: int, alone: bool):
        self.rng, self.name, self.group, self.serial, self.alone = rng, name, group, serial, alone
        self.count = None  # How many of the next repeated argument there are.

    def pick(self, *weighted: tuple) -> object:
        """One value of one of the lists, each given with its weight."""
        lists, weights = zip(*weighted, strict=True)
        return self.rng.choice(self.rng.choices(lists, weights)[0])

    def key(self) -> bytes:
        """A key that mostly has the type of the command."""
        keys = KEYS_BY_GROUP.get(self.group)
        if keys is None or self.rng.random() < WRONG_KEY_SHARE:
            return self.rng.choice(NO_SORTED_SETS if self.group == "geo" else KEYS)
        return self.rng.choice(keys.split())

    def how_many(self) -> int:
        """How often a repeated argument stands there: as counted before, else seldom and sometimes often."""
        if self.count is not None:
            return self.count
        return self.rng.choices((1, 2, 3, self.rng.randint(4, 300)), (55, 28, 15, 2))[0]

    def makes(self, name: str) -> bool:
        """Whether an argument of this name is made whole here, whatever stands within it."""
        return (self.name, name) in BY_COMMAND

    def settled(self, words: list) -> list:
        """The command with those words put right that an option behind them gives another meaning."""
        options = {word.upper() for word in words[2:]}
        at = 1 + (self.name == "zrangestore")
        if self.name in ("zrange", "zrangestore") and b"BYSCORE" in options:
            words[at + 1 : at + 3] = [score_bound(self), score_bound(self)]
        if self.name in ("zrange", "zrangestore") and b"BYLEX" in options:
            words[at : at + 3] = [self.rng.choice(SAME_SCORE_KEYS), lex_bound(self), lex_bound(self)]
        if self.name == "zadd" and self.rng.random() < 0.2:
            return [b"ZADD", self.rng.choice(SAME_SCORE_KEYS), b"0", member(self), b"0", member(self)]
        if self.name == "sort" and b"STORE" in options:
            # Elements of which none comes first would be stored in an order of the server's choice.
            return [*words[:2], b"ALPHA", *words[-2:]]
        if self.name == "lrem" and words[2:3] == [b"-9223372036854775808"]:
            # Only Redis 7.0 takes a number that has no opposite.
            words[2] = b"-9223372036854775807"
        if self.name.startswith("geo") and {b"STORE", b"STOREDIST"} & options or self.name == "geosearchstore":
            # Any of the places would be stored.
            words = [word for word in words if word.upper() != b"ANY"]
        if self.name in SCORE_WRITERS:
            return [b"z" + one[1:] if one in (b"g1", b"g2") else one for one in words]
        return words

    def value(self, kind: str, name: str) -> bytes:
        """A value for an argument of this type and name."""
        maker = (
            BY_COMMAND.get((self.name, name)) or BY_GROUP.get((self.group, name)) or BY_NAME.get(name) or BY_KIND[kind]
        )
        return maker(self)


def integer(it: Drawing) -> bytes:
    return it.pick((NUMBERS, 90), ([b"%d" % it.rng.randint(-20, 20)], 6), (LIMITS, 4))


def small_count(it: Drawing) -> bytes:
    return it.pick(([b"1", b"2", b"3", b"5", b"1000"], 92), ([b"0", b"-1", b"-3"], 6), (LIMITS, 2))


def double(it: Drawing) -> bytes:
    return it.pick((DOUBLES, 92), ([b"%d" % it.rng.randint(-9, 99)], 4), (DOUBLE_LIMITS, 4))


def word(it: Drawing) -> bytes:
    return it.pick((WORDS, 60), (NUMBERS, 30), (DOUBLES, 5), (LIMITS, 5))


def member(it: Drawing) -> bytes:
    if (it.group == "set" or it.name == "pfadd") and it.rng.random() < 0.5:
        return b"%d" % it.rng.choice(
            (it.rng.randint(0, 9), it.rng.randint(0, 999), it.rng.randint(-(1 << 40), 1 << 40))
        )
    return it.pick((MEMBERS, 9), ([b"m%d" % it.rng.randint(0, 300)], 1))


def numkeys(it: Drawing) -> bytes:
    it.count = it.rng.choice((1, 1, 2, 2, 3))
    return it.pick(([b"%d" % it.count], 97), ([b"0", b"-1", b"x", b"4"], 3))


def seconds(it: Drawing) -> bytes:
    return it.pick(([b"%d" % it.rng.randint(1000, 10**7)], 90), ([b"0", b"-1"], 5), (LIMITS, 5))


def milliseconds(it: Drawing) -> bytes:
    short = [SHORT_MS] if it.alone else [b"1000000"]
    return it.pick(([b"%d" % it.rng.randint(10**6, 10**10)], 80), (short, 10), ([b"0", b"-1"], 5), (LIMITS, 5))


def unix_seconds(it: Drawing) -> bytes:
    return it.pick(([b"%d" % (FAR_S + it.rng.randint(0, 10**7))], 88), ([b"1", b"0", b"-1"], 7), (LIMITS, 5))


def unix_milliseconds(it: Drawing) -> bytes:
    return it.pick(([b"%d" % (FAR_MS + it.rng.randint(0, 10**10))], 88), ([b"1", b"0", b"-1"], 7), (LIMITS, 5))


def timeout(it: Drawing) -> bytes:
    return it.pick(([b"0.01"], 95), ([b"-1", b"x", b"1e-9"], 5))


def bit_offset(it: Drawing) -> bytes:
    return it.pick(
        ([b"%d" % it.rng.randint(0, 99)], 85), ([b"#%d" % it.rng.randint(0, 5)], 10), ([b"4294967296", b"-1"], 5)
    )


def byte_offset(it: Drawing) -> bytes:
    return it.pick(([b"%d" % it.rng.randint(0, 40)], 95), ([b"536870912", b"-1", b"x"], 5))


def encoding(it: Drawing) -> bytes:
    return it.pick(
        ([b"u%d" % it.rng.randint(1, 63), b"i%d" % it.rng.randint(1, 64)], 95), ([b"u64", b"i65", b"x8", b"u0"], 5)
    )


def lex_bound(it: Drawing) -> bytes:
    return it.pick(([b"-", b"+"], 5), ([b"[a", b"(a", b"[c", b"(d", b"[m2", b"[", b"("], 5), ([b"a", b""], 1))


def score_bound(it: Drawing) -> bytes:
    return it.pick(([b"-inf", b"+inf"], 4), (DOUBLES, 4), ([b"(1", b"(2", b"(0.5", b"(-1"], 3), (DOUBLE_LIMITS, 1))


def epoch(it: Drawing) -> int:
    """The first half of the ids of a stream's entries: it grows, so that ids are taken and known ids are met."""
    return 1 + it.serial // 150


def entry_id(it: Drawing) -> bytes:
    known = b"%d-%d" % (max(1, epoch(it) - it.rng.choice((0, 0, 0, 1, 2, 5))), it.rng.randint(0, 4))
    return it.pick(
        ([known], 88), ([b"0", b"0-0", b"%d" % epoch(it)], 8), ([b"-", b"x", b"1-x", b"18446744073709551615-1"], 4)
    )


def later_id(it: Drawing) -> bytes:
    """XSETID does not go back behind a deleted entry since Redis 7.2."""
    return it.pick(([b"%d-%d" % (epoch(it) + 1, it.rng.randint(0, 4))], 95), ([b"x", b"y"], 5))


def new_id(it: Drawing) -> bytes:
    auto = [b"*"] if it.alone else [b"%d-*" % epoch(it)]
    return it.pick(
        ([b"%d-*" % epoch(it)], 86),
        ([b"%d-%d" % (epoch(it), it.rng.randint(0, 99))], 10),
        (auto, 1),
        ([entry_id(it)], 3),
    )


def entry_bound(it: Drawing) -> bytes:
    return it.pick(([b"-", b"+"], 60), ([entry_id(it)], 30), ([b"(" + entry_id(it)], 10))


def read_after(it: Drawing) -> bytes:
    if it.name == "xreadgroup":
        return it.pick(([b">"], 75), ([b"0", entry_id(it)], 24), ([b"$"], 1))
    return it.pick(([b"0"], 60), ([entry_id(it)], 35), ([b"$"], 5))


def threshold(it: Drawing) -> bytes:
    return it.pick(([b"%d" % it.rng.randint(0, 30)], 50), ([entry_id(it)], 45), (LIMITS, 5))


def one_of(*values: bytes):
    """A maker that picks one of the values."""
    return lambda it: it.rng.choice(values)


def near(low: float, high: float):
    """A maker of coordinates between two numbers, and now and then beyond them."""
    return lambda it: it.pick(([b"%.4f" % it.rng.uniform(low, high)], 97), ([b"181", b"-90", b"x"], 3))


BY_KIND = {
    "key": Drawing.key, "string": word, "integer": integer, "double": double, "unix-time": unix_milliseconds,
    "pattern": one_of(*PATTERNS),
}  # fmt: skip
BY_NAME = {
    "numkeys": numkeys, "numfields": numkeys, "seconds": seconds, "milliseconds": milliseconds, "ttl": milliseconds,
    "unix-time-seconds": unix_seconds, "unix-time-milliseconds": unix_milliseconds, "timeout": timeout,
    "cursor": one_of(b"0"), "count": small_count, "limit": small_count, "member": member, "member1": member,
    "member2": member, "element": member, "pivot": member, "field": member, "encoding": encoding, "value": word,
    "db": one_of(b"0", b"1", b"2", b"1", b"16", b"x"), "destination-db": one_of(b"0", b"1", b"2", b"16"),
    "index1": one_of(b"0", b"1", b"2"), "index2": one_of(b"0", b"1", b"2", b"16"),
    "type": one_of(b"string", b"hash", b"list", b"set", b"zset", b"stream"), "message": word,
    "script": one_of(*SCRIPTS), "sha1": one_of(b"a9b4689a3dbbcab14a0d4ba1d4a4e4f0a8c3c9b3", b"x"), "arg": word,
    "function-code": one_of(*LIBRARIES), "function": one_of(b"f1", b"f2", b"f3", b"none"),
    "library-name": one_of(b"one", b"two"), "channel": one_of(b"c1", b"c2"), "shardchannel": one_of(b"c1", b"c2"),
    "numreplicas": one_of(b"0"), "numlocal": one_of(b"0"), "idletime": one_of(b"0", b"100"),
    "serialized-value": one_of(b"", b"not a payload"),
}  # fmt: skip
BY_GROUP = {
    ("stream", "id"): entry_id, ("stream", "last-id"): later_id, ("stream", "start"): entry_bound,
    ("stream", "end"): entry_bound, ("stream", "threshold"): threshold, ("stream", "group"): one_of(b"g1", b"g1", b"g2"),
    ("stream", "groupname"): one_of(b"g1", b"g1", b"g2"), ("stream", "consumer"): one_of(b"ann", b"bob"),
    ("stream", "consumername"): one_of(b"ann", b"bob"), ("stream", "min-idle-time"): one_of(b"0", b"0", b"0", b"9000000"),
    ("stream", "ms"): one_of(b"0", b"5000000"), ("stream", "milliseconds"): one_of(b"1", b"5"),
    ("stream", "max_deleted_entry_id"): entry_id, ("geo", "longitude"): near(13, 16), ("geo", "latitude"): near(37, 39),
    ("geo", "radius"): one_of(b"50", b"200", b"1000", b"0", b"-1"), ("geo", "width"): one_of(b"100", b"400"),
    ("geo", "height"): one_of(b"100", b"400"), ("bitmap", "offset"): bit_offset, ("sorted-set", "min"): score_bound,
    ("sorted-set", "max"): score_bound,
}  # fmt: skip
BY_COMMAND = {
    ("bitop", "operation"): one_of(b"AND", b"OR", b"XOR", b"NOT"), ("setrange", "offset"): byte_offset,
    ("setbit", "value"): one_of(b"0", b"1", b"1", b"2"), ("bitpos", "bit"): one_of(b"0", b"1"),
    ("setbit", "offset"): lambda it: bit_offset(it).replace(b"#", b""),
    ("zrange", "start"): integer, ("zrange", "stop"): integer, ("zrangestore", "min"): integer,
    ("zrangestore", "max"): integer, ("zlexcount", "min"): lex_bound, ("zlexcount", "max"): lex_bound,
    ("zrangebylex", "min"): lex_bound, ("zrangebylex", "max"): lex_bound, ("zrevrangebylex", "min"): lex_bound,
    ("zrevrangebylex", "max"): lex_bound, ("zremrangebylex", "min"): lex_bound, ("zremrangebylex", "max"): lex_bound,
    ("zincrby", "increment"): double, ("hincrbyfloat", "increment"): one_of(*DOUBLES), ("incrbyfloat", "increment"): one_of(*DOUBLES), ("xread", "id"): read_after, ("xreadgroup", "id"): read_after,
    ("zlexcount", "key"): one_of(*SAME_SCORE_KEYS), ("zrangebylex", "key"): one_of(*SAME_SCORE_KEYS),
    ("zrevrangebylex", "key"): one_of(*SAME_SCORE_KEYS), ("zremrangebylex", "key"): one_of(*SAME_SCORE_KEYS),
    # Keys are read in these databases only.
    ("select", "index"): one_of(b"0", b"1", b"2", b"16", b"x"),
    # What happens to groups of a stream counts as a change for WATCH here, and does not in Redis.
    ("watch", "key"): one_of(*(key for key in KEYS if not key.startswith(b"x"))), ("xadd", "id_or_auto"): new_id, ("sort", "pattern"): one_of(b"s*", b"n*", b"h1->*", b"#", b"nosort", b"none*"),
    ("sort_ro", "pattern"): one_of(b"s*", b"n*", b"h1->*", b"#", b"nosort", b"none*"),
}  # fmt: skip
