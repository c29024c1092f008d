"""Random writes of all types, for a primary that Larder follows. A server refuses those that it does not have."""

import random
import re
import threading
from typing import Self

from .resp import Refused
from .server import Server
from .threads import Background
from .waiting import wait_until

# Short times expire during the test, and long ones after it.
SHORT_TTL_MS_MAX = 200
KINDS = {b"string", b"list", b"set", b"hash", b"zset", b"stream"}

# `$s` is a key for a string, `$l` for a list and so on; `$k` is any key. `_argument` has the other placeholders.
COMMANDS = """
SET $s $v; SET $s $v PX $t; SET $s $v NX; SET $s $v XX KEEPTTL GET; SETEX $s 9000 $v; PSETEX $s $t $v; SETNX $s $v
SET $s $big; MSET $s $v $s $v; MSETNX $s $v $s $v; APPEND $s $v; SETRANGE $s $n $v; GETSET $s $v; GETDEL $s
GETEX $s PX $t; GETEX $s PERSIST; INCR $c; DECRBY $c $n; INCRBYFLOAT $c 0.25; SETBIT $s $n 1; BITOP XOR $s $s $s
BITFIELD $s INCRBY u8 $n 7; SET $s $v IFEQ $v; DELIFEQ $s $v; MSETEX 2 $s $v $s $v PX $t
LPUSH $l $v $v; RPUSH $l $v $v $v; RPUSH $l $big; LPUSHX $l $v; LPOP $l; RPOP $l 2; LSET $l 0 $v; LREM $l 1 $v
LTRIM $l 0 $n; LINSERT $l BEFORE $v $v; LMOVE $l $l LEFT RIGHT; RPOPLPUSH $l $l; LMPOP 2 $l $l LEFT COUNT 2
SORT $l ALPHA LIMIT 0 20 STORE $l
SADD $e $v $v $v; SADD $e $n $n; SREM $e $v; SPOP $e; SPOP $e 2; SMOVE $e $e $v; SUNIONSTORE $e $e $e
SINTERSTORE $e $e $e; SDIFFSTORE $e $e $e
HSET $h $f $v $f $v; HSET $h $f $n; HSET $h $f $big; HSETNX $h $f $v; HDEL $h $f; HINCRBY $h $f 3
HINCRBYFLOAT $h $f 0.5; HPEXPIRE $h $t FIELDS 2 $f $f; HPEXPIRE $h $t GT FIELDS 1 $f; HPERSIST $h FIELDS 1 $f
HSETEX $h PX $t FIELDS 2 $f $v $f $n; HSETEX $h FNX PX $t FIELDS 1 $f $v; HSETEX $h KEEPTTL FIELDS 1 $f $v
HGETEX $h PX $t FIELDS 1 $f; HGETEX $h PERSIST FIELDS 1 $f; HGETDEL $h FIELDS 1 $f
ZADD $z $n $v $n $v; ZADD $z GT CH $n $v; ZINCRBY $z 0.1 $v; ZREM $z $v; ZPOPMIN $z; ZMPOP 1 $z MAX COUNT 2
ZREMRANGEBYSCORE $z $n $n; ZREMRANGEBYRANK $z 0 0; ZUNIONSTORE $z 2 $z $z AGGREGATE MAX
ZINTERSTORE $z 2 $z $z; ZDIFFSTORE $z 2 $z $z; ZRANGESTORE $z $z 0 $n
GEOADD $g $n $n $v; GEOSEARCHSTORE $g $g FROMLONLAT 20 20 BYRADIUS 2000 km
PFADD $p $v $n $n; PFMERGE $p $p $p; PFCOUNT $p
XADD $x * $f $v; XADD $x * $f $v $f $v; XADD $x MAXLEN ~ $n * $f $v; XADD $x MAXLEN ~ $n LIMIT 10 * limit $v
XADD $x NOMKSTREAM MAXLEN 30 * $f $v; XADD $x $n-* $f $v; XADD $x $n-* $f $v; XTRIM $x MAXLEN ~ $n LIMIT 20
XTRIM $x MINID ~ $n; XDEL $x $n-0; XGROUP CREATE $x $group 0 MKSTREAM; XGROUP CREATECONSUMER $x $group $f
XREADGROUP GROUP $group $f COUNT 2 STREAMS $x >; XREADGROUP GROUP $group $f COUNT 1 NOACK STREAMS $x >
XACK $x $group $n-0; XCLAIM $x $group $f 0 $n-0; XAUTOCLAIM $x $group $f 0 0 COUNT 2; XGROUP SETID $x $group 0
XGROUP DELCONSUMER $x $group $f; XGROUP DESTROY $x g2
SET $s $v IFNE $v; DELEX $s IFNE $v; INCREX $c BYINT 2 PX $t; XDELEX $x DELREF IDS 1 $n-0; XDELEX $x ACKED IDS 1 $n-0
XACKDEL $x $group ACKED IDS 2 $n-0 $n-0; XADD $x DELREF MAXLEN ~ $n LIMIT 9 * $f $v; XTRIM $x MAXLEN $n ACKED
XREADGROUP GROUP $group $f CLAIM 0 COUNT 2 STREAMS $x >
XNACK $x $group FAIL IDS 2 $n-0 $n-0; XNACK $x $group SILENT IDS 1 $n-0 FORCE; XADD $x IDMP $f $v * $f $v
XADD $x IDMPAUTO $f MAXLEN ~ $n * $f $v; XCFGSET $x IDMP-MAXSIZE $n; XIDMPRECORD $x $f $v $n-0
DEL $k; UNLINK $k; PEXPIRE $k $t; PEXPIRE $k $t; PEXPIRE $k $t LT; EXPIRE $k 9000 NX; PERSIST $k; PEXPIREAT $k 1
RENAME $l $l; RENAMENX $h $h; COPY $z $z REPLACE; COPY $x $x DB $db; MOVE $k $db; SELECT $db; PUBLISH news $v
""".strip()
# Only at the end of a pipeline: Valkey 9.1 may not continue one after it has blocked.
BLOCKING = ["BLPOP $l 0.002", "BLMOVE $l $l RIGHT LEFT 0.002", "BZPOPMAX $z 0.002"]
RARE = ["SWAPDB 1 2", "SELECT 2; FLUSHDB"]
SCRIPT = "redis.call('RPUSH', KEYS[1], redis.call('TIME')[2]); return redis.call('SPOP', KEYS[2])"


class RandomWrites:
    """Writes in a thread until the block ends. Then waits until the short expiry times have passed, and leaves keys of all `KINDS`.

    Each round also appends its number to the list `rounds`, which shows a write that is lost or applied twice.
    """

    def __init__(self, primary: Server, seed: int) -> None:
        self.round_count = 0
        self._primary, self._random, self._is_over = primary, random.Random(seed), threading.Event()
        self._templates = re.split(r"; |\n", COMMANDS)
        self._thread = Background(self._write)

    def _argument(self, match: re.Match[str]) -> str:
        pick, name = self._random, match[1]
        if name == "k":
            name = pick.choice("sclehzgpx")
        choices = {
            "v": f"v{pick.randrange(12)}",
            "f": f"f{pick.randrange(6)}",
            "n": str(pick.randrange(1, 40)),
            "t": str(pick.choice([pick.randrange(1, SHORT_TTL_MS_MAX), pick.randrange(10**7, 10**8)])),
            "db": str(pick.randrange(3)),
            "group": f"g{pick.randrange(3)}",
            "big": "b" * pick.choice([100, 1000, 20_000]),
        }
        return choices.get(name) or f"{name}:{pick.randrange(6)}"

    def _commands(self, text: str) -> list[list[str]]:
        return [re.sub(r"\$(\w+)", self._argument, command).split() for command in text.split("; ")]

    def _round(self) -> list[list[str]]:
        def some(count: int) -> list[list[str]]:
            return self._commands("; ".join(self._random.choices(self._templates, k=count)))

        script = ["EVAL", SCRIPT, "2", *self._commands("$l $e")[0]]
        rare = self._commands(self._random.choice(RARE)) if self._random.random() < 0.01 else []
        blocking = self._commands(self._random.choice(BLOCKING))
        marker = self._commands(f"SELECT 5; RPUSH rounds {self.round_count}; SELECT $db")
        return [*marker, *some(40), ["MULTI"], *some(4), ["EXEC"], script, *rare, *blocking]

    def _write(self) -> None:
        with self._primary.connect() as connection:
            # Random removals can leave no key of some kind. Further rounds then add one.
            while not self._is_over.is_set() or self._lasting_kinds() != KINDS:
                replies = connection.pipeline(self._round())
                assert not isinstance(replies[1], Refused), replies[1]
                self.round_count += 1

    def _lasting_kinds(self) -> set[bytes]:
        """Returns the types of the keys that outlast the short expiry times."""
        self._primary.call("SET", "last", "", "PX", SHORT_TTL_MS_MAX)
        wait_until(lambda: not self._primary.call("EXISTS", "last"), "the short expiry times pass")
        kinds: set[bytes] = set()
        with self._primary.connect() as connection:
            for db in range(3):
                keys = connection.pipeline([("SELECT", db), ("KEYS", "*")])[1]
                kinds.update(connection.pipeline([("TYPE", key) for key in keys]))
        return kinds & KINDS

    def wait_for_rounds(self, count: int) -> None:
        """Waits until this many more rounds have been written."""
        wanted = self.round_count + count
        wait_until(lambda: self._thread.done() or wanted <= self.round_count, "the primary is written to")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.result()
