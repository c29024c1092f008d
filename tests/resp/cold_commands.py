"""Examples of every command on a large value at the key `k`, for `test_cold_commands.py`.

An example is a list of commands, separated by `;`. Those that would destroy `k` work on its copy `c`. In a command,
`@N` is the element at N percent of the value, and `#N` is its number. A command may begin with these marks:

    *   its reply has no order
    ?   its reply is random or has times in it, so only its length is compared
    !   Valkey lacks it or replies differently; the example is compared with a Larder that has all data in memory
    +   it holds its result, which may be as large as the value
"""

import json
from collections.abc import Callable
from typing import NamedTuple

COPY = "COPY k c REPLACE; "
FAR = 4_000_000_000


class Type(NamedTuple):
    """A data type."""

    # The ACL categories whose commands need an example.
    categories: str
    # The command that adds an element, from its number and its text.
    add: Callable[[int, bytes], tuple[object, ...]] | None
    # The command that returns everything.
    read: str
    examples: list[str]
    # The command that creates the value, from its size.
    create: Callable[[int], tuple[object, ...]] | None = None
    is_in_valkey: bool = True


STRING = Type(
    "string bitmap hyperloglog",
    lambda _, text: ("APPEND", "k", text),
    "GET k",
    [
        "STRLEN k; GETRANGE k 5000 9000; SUBSTR k -70 -1; GETBIT k 80001; BITFIELD_RO k GET u8 80000",
        "BITCOUNT k",
        "BITPOS k 0; BITPOS k 1 -9000",
        "APPEND k tail; SETRANGE k 70000 text; SETBIT k 900001 1; BITFIELD k INCRBY u8 800000 1",
        "GET k",
        COPY + "SETRANGE c #110000 far; SETBIT c #840000 0; GET c",
        "GETRANGE c #60000 -7",
        "+MGET k none",
        "+GETEX k PERSIST",
        "+BITOP NOT to k; BITCOUNT to",
        "LCS none none LEN",
        "INCR k; DECR k; INCRBY k 1; DECRBY k 1; INCRBYFLOAT k 1",
        "!INCREX k",
        "PFADD k a; PFCOUNT k; PFMERGE to k",
        "SETNX k a; MSETNX k a",
        COPY + "+GETDEL c",
        COPY + "+GETSET c a",
        COPY + "SET c a; " + COPY + "MSET c a; " + COPY + "SETEX c 1000 a; " + COPY + "PSETEX c 1000000 a",
        COPY + "!MSETEX 1 c a EX 1000; GET c",
        COPY + "DELIFEQ c a; !DELEX c IFEQ a; EXISTS c",
        "!+DIGEST k",
        "!+?GETVER k",
        COPY + "!DELIFVER c 1",
    ],
)

HASH = Type(
    "hash",
    lambda number, text: ("HSET", "k", f"field:{number}", text),
    "*HGETALL k",
    [
        "HLEN k; HGET k field:#50; HMGET k field:#1 none field:#99; HEXISTS k field:#7; HSTRLEN k field:#8",
        "HSET k new 1; HMSET k other 2; HSETNX k field:#9 3; HINCRBY k new 4; HINCRBYFLOAT k other 1.5; HDEL k field:#3",
        "*HGETALL k",
        "*HKEYS k",
        "*HVALS k",
        "?HSCAN k 0 MATCH field:77* COUNT 100000000",
        "?HRANDFIELD k; ?HRANDFIELD k 2000; ?HRANDFIELD k -2000 WITHVALUES",
        "+*HRANDFIELD k 100000000",
        f"HEXPIRE k {FAR} FIELDS 1 field:#10; HPEXPIRE k {FAR} FIELDS 1 field:#11; HPERSIST k FIELDS 1 field:#10",
        f"HEXPIREAT k {FAR} FIELDS 1 field:#12; HPEXPIREAT k {FAR}000 FIELDS 1 field:#13",
        "HEXPIRETIME k FIELDS 1 field:#12; HPEXPIRETIME k FIELDS 1 field:#13",
        "HTTL k FIELDS 1 field:#10; HPTTL k FIELDS 1 none",
        f"HSETEX k EXAT {FAR} FIELDS 1 field:#14 a; HGETEX k PERSIST FIELDS 1 field:#14",
        COPY + "!HGETDEL c FIELDS 2 field:#15 field:#85; HLEN c",
    ],
)

SET = Type(
    "set",
    lambda _, text: ("SADD", "k", text),
    "*SMEMBERS k",
    [
        "SCARD k; SISMEMBER k @50; SMISMEMBER k @1 none @99",
        "SADD k new; SREM k @3; SMOVE k small @4; SADD small @20 @70 other",
        "*SMEMBERS k",
        "?SSCAN k 0 MATCH 000077* COUNT 100000000",
        "?SRANDMEMBER k; ?SRANDMEMBER k 2000; ?SRANDMEMBER k -2000",
        "+*SRANDMEMBER k 100000000",
        COPY + "?SPOP c; ?SPOP c 2000; SCARD c",
        COPY + "+*SPOP c 100000000; EXISTS c",
        "*SINTER k small; *SDIFF small k; SINTERSTORE to k small",
        COPY + "SINTERCARD 2 k c; SREM c @60; SDIFFSTORE to k c; *SDIFF k c",
        "!SDIFFCARD 2 k small; SUNIONCARD 2 k small",
        COPY + "+*SINTER k c",
        "+*SUNION k small",
        "+SUNIONSTORE to k small; SISMEMBER to @77",
        "SORT k ALPHA LIMIT 10 5; SORT_RO k ALPHA DESC LIMIT 0 5",
    ],
)

SORTED_SET = Type(
    "sortedset",
    lambda number, text: ("ZADD", "k", number, text),
    "ZRANGE k 0 -1 WITHSCORES",
    [
        "ZCARD k; ZSCORE k @50; ZMSCORE k @1 none; ZRANK k @60; ZREVRANK k @70; ZCOUNT k #10 #90",
        "ZADD k 7.5 new; ZINCRBY k 0.5 @30; ZREM k @3; ZADD small 1 @20 2 @70 3 other",
        "ZRANGE k 0 -1 WITHSCORES",
        "ZREVRANGE k 0 -1",
        "ZRANGEBYSCORE k #1 +inf",
        "ZREVRANGEBYSCORE k #90 #10 LIMIT 5 1000",
        "ZRANGEBYLEX k - + LIMIT 0 10; ZREVRANGEBYLEX k + - LIMIT 0 10; ZLEXCOUNT k - +",
        "?ZSCAN k 0 MATCH 000077* COUNT 100000000",
        "?ZRANDMEMBER k; ?ZRANDMEMBER k 2000; ?ZRANDMEMBER k -2000 WITHSCORES",
        "ZPOPMIN k 3; ZPOPMAX k 3; ZMPOP 1 k MIN COUNT 3; BZPOPMIN k 0; BZPOPMAX k 0; BZMPOP 0 1 k MAX COUNT 3",
        COPY + "+ZPOPMIN c #90; ZCARD c",
        COPY + "ZREMRANGEBYSCORE c #40 #41; ZREMRANGEBYRANK c #1 #2; ZRANGE c #39 #40",
        COPY + "+ZREMRANGEBYSCORE c #5 #95; ZCARD c",
        COPY + "+ZREMRANGEBYLEX c - +; EXISTS c",
        "ZINTER 2 k small WITHSCORES; ZDIFF 2 small k; ZINTERSTORE to 2 k small",
        COPY + "ZINTERCARD 2 k c; ZREM c @60; ZDIFFSTORE to 2 k c",
        "+ZUNION 2 k small",
        "+ZUNIONSTORE to 2 k small; ZSCORE to @20",
        "+ZRANGESTORE to k 0 -1; ZRANK to @77",
        "SORT k ALPHA LIMIT 10 5; SORT_RO k BY nosort LIMIT 0 5",
    ],
)

GEO = Type(
    "geo",
    lambda number, text: ("GEOADD", "k", number % 997 / 100, number / 9973, text),
    "ZRANGE k 0 -1",
    [
        "GEOADD k 1 1 new; GEODIST k @1 @99; GEOHASH k @50; ?GEOPOS k @50",
        "*GEORADIUS k 1 0.5 10 km; *GEORADIUS_RO k 1 0.5 10 km",
        "*GEORADIUSBYMEMBER k @50 10 km; *GEORADIUSBYMEMBER_RO k @50 10 km",
        "GEOSEARCH k FROMMEMBER @50 BYRADIUS 9000 km ASC COUNT 1",
        "+*GEOSEARCH k FROMMEMBER @50 BYRADIUS 9000 km",
        "+GEOSEARCHSTORE to k FROMMEMBER @50 BYBOX 9000 9000 km",
    ],
)

LIST = Type(
    "list",
    lambda _, text: ("RPUSH", "k", text),
    "LRANGE k 0 -1",
    [
        "LLEN k; LINDEX k #50; LPOS k @90; LPOS k none RANK -1",
        "LPUSH k a; RPUSH k b; LPUSHX k c; RPUSHX k d; LSET k #30 e; LINSERT k BEFORE @80 f; LREM k 0 @70",
        "LRANGE k 0 -1",
        "LPOP k 3; RPOP k 3; LMPOP 1 k LEFT COUNT 3; BLPOP k 0; BRPOP k 0; BLMPOP 0 1 k RIGHT COUNT 3",
        "LMOVE k k LEFT RIGHT; BLMOVE k small RIGHT LEFT 0; RPOPLPUSH k k; BRPOPLPUSH k small 0",
        "!" + COPY + "LMOVEM c c LEFT LEFT COUNT 9 OBO; BLMOVEM c to RIGHT LEFT 0 EXACTLY 9 BULK",
        COPY + "+LPOP c #90; LLEN c",
        COPY + "LTRIM c #45 #46; LRANGE c 0 -1",
        "SORT k ALPHA LIMIT 10 5; SORT_RO k BY nosort LIMIT 0 5",
        "+SORT k ALPHA DESC STORE to; LINDEX to 7",
    ],
)

STREAM = Type(
    "stream",
    lambda number, text: ("XADD", "k", f"1-{number}", "field", text),
    "XRANGE k - +",
    [
        "XLEN k; XADD k 2-* field value; XDEL k 1-#3 1-#60; XREAD COUNT 9 STREAMS k 1-#50",
        "XRANGE k - +",
        "XREVRANGE k + -",
        "XREAD STREAMS k 0",
        COPY + "XTRIM c MINID 1-#90; XSETID c 3-0; XLEN c",
        "!"
        + COPY
        + "XCFGSET c IDMP-MAXSIZE 5; XIDMPRECORD c p m 1-#50; XGROUP CREATE c g 0; XNACK c g FAIL IDS 1 1-#50 FORCE",
        COPY + "XADD c MAXLEN 10 3-0 field value; XRANGE c - +",
        COPY + "XGROUP CREATE c g 0; +XREADGROUP GROUP g one STREAMS c >; XPENDING c g",
        "XACK c g 1-#5 1-#95; ?XPENDING c g - + 1000; XCLAIM c g two 0 1-#20; XAUTOCLAIM c g two 0 1-#30 COUNT 100",
        "XREADGROUP GROUP g one COUNT 100 STREAMS c 1-#70; ?XINFO CONSUMERS c g; ?XINFO GROUPS c",
        "XGROUP CREATECONSUMER c g three; XGROUP SETID c g 0; XGROUP DELCONSUMER c g one; XGROUP DESTROY c g",
        "!?XINFO STREAM k; ?XINFO STREAM k FULL",
        COPY + "XGROUP CREATE c g 0; XREADGROUP GROUP g one COUNT 9 STREAMS c >; !XACKDEL c g IDS 1 1-2",
        COPY + "!XDELEX c ACKED IDS 2 1-#10 1-#90; XLEN c",
    ],
)

BLOOM = Type(
    "bloom",
    lambda _, text: ("BF.ADD", "k", text),
    "BF.MEXISTS k @0 @20 @40 @60 @80 none",
    [
        "BF.EXISTS k @50; BF.MEXISTS k @1 none; BF.CARD k; BF.INFO k; BF.DEBUG k; BF.RESERVE k 0.1 9",
        "BF.ADD k a; BF.MADD k b @7; BF.INSERT k ITEMS c d",
        "BF.SCANDUMP k 1; BF.LOADCHUNK k 9 data",
    ],
    # An item takes 11 bits.
    create=lambda size: ("BF.RESERVE", "k", 0.01, size * 8 // 11),
    is_in_valkey=False,
)

# A document is one record, so each command holds it. It has at most 64 MiB.
JSON = Type(
    "json",
    None,
    "+JSON.GET k",
    [
        "+JSON.GET k $.n; JSON.MGET k none $.n; ?JSON.GETVER k $.n; JSON.RESP k $.a; JSON.TYPE k $.text",
        "+JSON.OBJKEYS k; JSON.OBJLEN k; JSON.STRLEN k $.text; JSON.DEBUG MEMORY k",
        "+JSON.ARRAPPEND k $.a 1 2; JSON.ARRINSERT k $.a 0 3; JSON.ARRINDEX k $.a 2; JSON.ARRLEN k $.a",
        "+JSON.ARRPOP k $.a; JSON.ARRTRIM k $.a 0 0; JSON.CLEAR k $.a",
        "+JSON.NUMINCRBY k $.n 2; JSON.NUMMULTBY k $.n 2; JSON.NUMPOWBY k $.n 2",
        '+JSON.SET k $.b true; JSON.TOGGLE k $.b; JSON.MSET k $.c "c"; JSON.STRAPPEND k $.c "d"',
        '+JSON.MERGE k $ {"d":1}; JSON.DEL k $.b; JSON.FORGET k $.c',
    ],
    create=lambda size: ("JSON.SET", "k", "$", json.dumps({"a": [], "text": "x" * min(size, 60 << 20), "n": 1})),
    is_in_valkey=False,
)

TYPES = {
    "string": STRING,
    "hash": HASH,
    "set": SET,
    "sorted-set": SORTED_SET,
    "geo": GEO,
    "list": LIST,
    "stream": STREAM,
    "bloom": BLOOM,
    "json": JSON,
}

# For the category `keyspace`.
ANY_TYPE = [
    "TYPE k; EXISTS k; TOUCH k; ?OBJECT ENCODING k; OBJECT REFCOUNT k; ?OBJECT IDLETIME k",
    "!?OBJECT REVISION k; ?OBJECT FREQ k; ?OBJECT VERSION k",
    f"EXPIRE k {FAR}; PEXPIRE k {FAR}; EXPIREAT k {FAR}; PEXPIREAT k {FAR}000; EXPIRETIME k; PEXPIRETIME k",
    "PERSIST k; TTL k; PTTL k",
    "RENAME k moved; RENAMENX moved k; MOVE k 1; SELECT 1; MOVE k 0; SELECT 0",
    COPY + "DEL c; " + COPY + "UNLINK c",
    "+?DUMP k",
    "RESTORE k 0 payload",
]

# These never read a value of ten times `maxmemory`, or are tested elsewhere with one.
WITHOUT_EXAMPLE = {"pfdebug", "migrate", "dumppart", "hustdb"}
