"""Every command and subcommand of RESP.

A row that begins with `!` may fail for a permitted user. With `*`, it shows all key names, and with `~`, it ignores
%R and %W. Both are as in Redis.
"""

import re
import shlex
import socket

from tests.harness import Connection, Refused, encode
from tests.permissions.driver import (
    ADMIN_ONLY,
    ANONYMOUS,
    CANARY,
    KEYLESS,
    LISTING,
    LOGIN,
    PASSWORD,
    PUBLIC,
    READ,
    WRITE,
    Access,
    Outcome,
    Protocol,
    Row,
    World,
    split_rows,
)

TABLE = {
    PUBLIC: f"AUTH admin {PASSWORD}; HELLO 2 AUTH admin {PASSWORD}; QUIT; RESET",
    LOGIN: "DBSIZE; LOLWUT; *KEYS *; *RANDOMKEY; *SCAN 0 COUNT 1000; !FT.CURSOR|READ hashes 1; !FT.CURSOR|DEL hashes 1",
    LISTING: """
        FT._LIST
        BLOB|BUCKETS; QSCAN 0 BUSYLOOP; MEMORY|LARGEST 0 COUNT 1000 MATCH c*; MEMORY|PREFIXES
        HUSTDB|TABLES; HUSTDB|ITEMS $file 0 1000 0 1024 VALUES
    """,
    KEYLESS: """
        !ASKING; PING; ECHO x; SELECT 1; READONLY; READWRITE; LEVEL; TIME; INFO everything; HEALTH
        MULTI; !ATOMIC; !EXEC; !DISCARD; UNWATCH; WAIT 0 1; WAITAOF 0 0 1; FLUSHALL; FLUSHDB; SWAPDB 0 1
        ACL|CAT; ACL|GENPASS; ACL|WHOAMI
        !CLIENT|CACHING YES; CLIENT|CAPA x; CLIENT|GETNAME; CLIENT|GETREDIR; CLIENT|ID; CLIENT|INFO
        CLIENT|NO-TOUCH ON; CLIENT|REPLY ON; CLIENT|SETINFO LIB-NAME x; CLIENT|SETNAME x; CLIENT|TRACKING OFF
        CLIENT|TRACKINGINFO
        !CLUSTER|COUNTKEYSINSLOT 1; !CLUSTER|GETKEYSINSLOT 1 1; !CLUSTER|INFO; !CLUSTER|KEYSLOT str; !CLUSTER|MEMBERS
        !CLUSTER|MYID; !CLUSTER|MYSHARDID; !CLUSTER|NODES; !CLUSTER|SHARDS; !CLUSTER|SLOTS; !SENTINEL MASTERS
        !CLUSTER|REPLICAS x; !CLUSTER|SLAVES x; !CLUSTER|FEATURES; !CLUSTER|LASTVERIFY; !CLUSTER|BLOBS
        !CLUSTER|GROUPS
        COMMAND; COMMAND|COUNT; COMMAND|DOCS get; COMMAND|GETKEYS get a; COMMAND|GETKEYSANDFLAGS get a
        COMMAND|INFO get; COMMAND|LIST
        MEMORY|DOCTOR; MEMORY|MALLOC-STATS; MEMORY|PURGE; MEMORY|STATS
        PUBSUB|CHANNELS; PUBSUB|NUMPAT; PUBSUB|NUMSUB; PUBSUB|SHARDCHANNELS; PUBSUB|SHARDNUMSUB
        UNSUBSCRIBE; PUNSUBSCRIBE; SUNSUBSCRIBE
        FUNCTION|DELETE lib; FUNCTION|DUMP; FUNCTION|FLUSH; !FUNCTION|KILL; FUNCTION|LIST; !FUNCTION|LOAD x
        !FUNCTION|RESTORE x; FUNCTION|STATS
        SCRIPT|DEBUG NO; SCRIPT|EXISTS $sha; SCRIPT|FLUSH; !SCRIPT|KILL; SCRIPT|LOAD return; SCRIPT|SHOW $sha
        ACCESSKEY|HELP; ACL|HELP; AMQP|HELP; BLOB|HELP; CLIENT|HELP; CLUSTER|HELP; COMMAND|HELP; COMMANDLOG|HELP
        CONFIG|HELP; FUNCTION|HELP; GEARMAN|HELP; HOTKEYS|HELP; HUSTDB|HELP; HUSTMQ|HELP; LATENCY|HELP
        MEMORY|HELP; MODULE|HELP; OBJECT|HELP; PUBSUB|HELP; SCRIPT|HELP; SLOWLOG|HELP; XGROUP|HELP; XINFO|HELP
        JSON.DEBUG|HELP; QUOTA|HELP; USERPOLICY|HELP; FT.CONFIG|HELP; FT.CURSOR|HELP
    """,
    READ: """
        DIGEST str; GET str; GETRANGE str 0 -1; GETVER str; LCS str str; MGET other str; STRLEN str; SUBSTR str 0 -1
        BITCOUNT str; BITFIELD_RO str GET u8 0; BITPOS str 1; GETBIT str 0; PFCOUNT hll
        JSON.GET doc; JSON.GETVER doc; JSON.MGET other doc .; JSON.RESP doc; JSON.TYPE doc; JSON.DEBUG|MEMORY doc
        JSON.ARRINDEX doc . 1; JSON.ARRLEN doc; JSON.OBJKEYS doc [3]; JSON.OBJLEN doc [3]; JSON.STRLEN doc [2][0]
        BF.CARD filter; BF.DEBUG filter; BF.EXISTS filter m; BF.INFO filter; BF.MEXISTS filter m; BF.SCANDUMP filter 0
        FT.SEARCH hashes *; FT.SEARCH alias *; FT.AGGREGATE hashes * LOAD *; FT.PROFILE hashes SEARCH QUERY *
        FT.INFO hashes; FT.TAGVALS hashes f; FT.EXPLAIN hashes *; FT.EXPLAINCLI hashes *
        DUMP str; DUMPPART str 0; EXISTS str; EXPIRETIME str; PEXPIRETIME str; PTTL str; TOUCH str; TTL str; TYPE str
        SORT_RO list ALPHA; SORT_RO otherlist BY nosort GET st*; MEMORY|USAGE str
        OBJECT|ENCODING str; !OBJECT|FREQ str; OBJECT|IDLETIME str; OBJECT|REFCOUNT str; OBJECT|REVISION str
        OBJECT|VERSION str
        GEODIST geo m m; GEOHASH geo m; GEOPOS geo m; GEORADIUS_RO geo 1 1 1 km; GEORADIUSBYMEMBER_RO geo m 1 km
        GEOSEARCH geo FROMMEMBER m BYRADIUS 1 km
        HEXISTS hash f; HGET hash f; HGETALL hash; HKEYS hash; HLEN hash; HMGET hash f; HRANDFIELD hash; HSCAN hash 0
        HSTRLEN hash f; HVALS hash; HEXPIRETIME hash FIELDS 1 t; HPEXPIRETIME hash FIELDS 1 t; HPTTL hash FIELDS 1 t
        HTTL hash FIELDS 1 t
        LINDEX list 0; LLEN list; LPOS list m; LRANGE list 0 -1
        SDIFFCARD 1 set; SUNIONCARD 1 set
        SCARD set; SDIFF set; SINTER set; SINTERCARD 1 set; SISMEMBER set m; SMEMBERS set; SMISMEMBER set m
        SRANDMEMBER set; SSCAN set 0; SUNION others set
        ZCARD zset; ZCOUNT zset 0 9; ZDIFF 1 zset; ZINTER 1 zset; ZINTERCARD 1 zset; ZLEXCOUNT zset - +; ZMSCORE zset m
        ZRANDMEMBER zset; ZRANGE zset 0 -1; ZRANGEBYLEX zset - +; ZRANGEBYSCORE zset 0 9; ZRANK zset m
        ZREVRANGE zset 0 -1; ZREVRANGEBYLEX zset + -; ZREVRANGEBYSCORE zset 9 0; ZREVRANK zset m; ZSCAN zset 0
        ZSCORE zset m; ZUNION 2 others zset
        XINFO|CONSUMERS stream g; XINFO|GROUPS stream; XINFO|STREAM stream; XLEN stream; XPENDING stream g
        XRANGE stream - +; XREAD STREAMS stream 0; XREVRANGE stream + -
        AWAITJOB $done; JSCAN 0 QUEUE queue REPLY all; QLEN queue; QPEEK queue 1; QSTAT queue; SHOW $job
        AMQP|LEASES queue; AMQP|STAT queue
        AMQP|HELD queue why 1; AMQP|READ queue $job; AMQP|TOPOLOGY amqp:topology; GEARMAN|FIND unique others queue
        HUSTMQ|STAT queue; HUSTMQ|SUB topic 1; HUSTMQ|WAIT queue -1 1
        BLOB|FILES files ''; BLOB|GET files a; BLOB|HEAD files a; BLOB|LIST files ''; BLOB|OPEN files a
        BLOB|PARTS files b $upload; BLOB|SETTINGS files; BLOB|STAT files; BLOB|UPLOADS files ''
        BLOB|GETCONFIG files POLICY; BLOB|VERSIONS files ''
        HUSTDB|ELEMENTS hash H 0 9 0 1024 VALUES; HUSTDB|GET str; HUSTDB|HGET hash f; HUSTDB|SGET set m
        HUSTDB|STAT hash; HUSTDB|ZGET zset m
    """,
    WRITE: """
        APPEND str x; DECR num; DECRBY num 1; DELIFEQ num 1; DELIFVER str $version; GETDEL str; GETEX str EX 9000
        GETSET str x; INCR num; INCRBY num 1; INCRBYFLOAT num 1; INCREX num; MSET other x str x; MSETEX 2 other x str x EX 9000
        MSETNX others x new x; PSETEX str 9000000 x; SET str x; SET str x GET; SETEX str 9000 x; SETNX new x
        SETRANGE str 0 x; BITFIELD str SET u8 0 1; BITOP NOT other str; BITOP NOT str other; SETBIT str 0 1
        PFADD hll x; PFMERGE others hll; PFDEBUG|TODENSE hll
        JSON.SET doc . 1; JSON.MSET others . 1 doc . 1; JSON.MERGE doc . 1; JSON.DEL doc; JSON.FORGET doc
        JSON.ARRAPPEND doc . 1; JSON.ARRINSERT doc . 0 1; JSON.ARRPOP doc; JSON.ARRTRIM doc . 0 0; JSON.CLEAR doc
        JSON.NUMINCRBY doc [0] 2; JSON.NUMMULTBY doc [0] 2; JSON.NUMPOWBY doc [0] 0.5; JSON.TOGGLE doc [1]
        JSON.STRAPPEND doc [2][0] '"x"'
        BF.ADD filter x; BF.INSERT filter ITEMS x; BF.LOADCHUNK filter 2 x; BF.MADD filter x; BF.RESERVE new 0.1 9
        ~FT.CREATE new SCHEMA f TAG; ~FT.ALTER hashes SCHEMA ADD n NUMERIC; ~FT.DROPINDEX hashes
        FT.DROPINDEX hashes DD; FT.DROP hashes; ~FT.ALIASADD new hashes; ~FT.ALIASDEL alias; ~FT.ALIASUPDATE alias docs
        COPY str others; COPY other new; DEL other str; EXPIRE str 9000; EXPIREAT str 9000000000; MOVE str 1
        PERSIST temp; PEXPIRE str 9000000; PEXPIREAT str 9000000000000; RENAME str other; RENAME other str
        RENAMENX str others; SORT list ALPHA STORE others; SORT otherlist ALPHA STORE list; UNLINK str
        GEOADD geo 2 2 x; GEORADIUS geo 1 1 1 km STORE others; GEORADIUSBYMEMBER geo m 1 km STORE others
        GEOSEARCHSTORE others geo FROMMEMBER m BYRADIUS 1 km
        HDEL hash f; HEXPIRE hash 9000 FIELDS 1 f; HEXPIREAT hash 9000000000 FIELDS 1 f; HGETDEL hash FIELDS 1 f
        HGETEX hash EX 9000 FIELDS 1 f; HINCRBY hash n 1; HINCRBYFLOAT hash n 1; HMSET hash f x
        HPERSIST hash FIELDS 1 t; HPEXPIRE hash 9000000 FIELDS 1 f; HPEXPIREAT hash 9000000000000 FIELDS 1 f
        HSET hash f x; HSETEX hash FIELDS 1 f x; HSETNX hash x x
        BLMOVE list others LEFT LEFT 1; BLMPOP 1 1 list LEFT; BLPOP list 1; BRPOP list 1; BRPOPLPUSH list others 1
        BLMOVEM list others LEFT LEFT 1; LMOVEM list others LEFT LEFT; LMOVEM otherlist list LEFT LEFT COUNT 2 BULK
        LINSERT list BEFORE m x; LMOVE list others LEFT LEFT; LMOVE otherlist list LEFT LEFT; LMPOP 1 list LEFT
        LPOP list; LPUSH list x; LPUSHX list x; LREM list 0 m; LSET list 0 x; LTRIM list 0 0; RPOP list
        RPOPLPUSH list others; RPUSH list x; RPUSHX list x
        SADD set x; SDIFFSTORE others set; SINTERSTORE others set; SMOVE set others m; SPOP set 2; SREM set m
        SUNIONSTORE others set
        BZMPOP 1 1 zset MIN; BZPOPMAX zset 1; BZPOPMIN zset 1; ZADD zset 1 x; ZDIFFSTORE others 1 zset
        ZINCRBY zset 1 m; ZINTERSTORE others 1 zset; ZMPOP 1 zset MIN; ZPOPMAX zset; ZPOPMIN zset
        ZRANGESTORE others zset 0 -1; ZREM zset m; ZREMRANGEBYLEX zset - +; ZREMRANGEBYRANK zset 0 0
        ZREMRANGEBYSCORE zset 0 9; ZUNIONSTORE others 1 zset
        XACK stream g 1-1; XADD stream * f x; ~XAUTOCLAIM stream g d 0 0; ~XCLAIM stream g d 0 1-1; XDEL stream 1-1
        XGROUP|CREATE stream h 0; XGROUP|CREATECONSUMER stream g d; XGROUP|DELCONSUMER stream g c
        XGROUP|DESTROY stream g; XGROUP|SETID stream g 0; ~XREADGROUP GROUP g c STREAMS stream >; XSETID stream 9-9
        XTRIM stream MAXLEN 0; XDELEX stream DELREF IDS 1 1-1; XACKDEL stream g IDS 1 1-1
        XNACK stream g FAIL IDS 1 1-1; XCFGSET stream IDMP-MAXSIZE 5; XIDMPRECORD stream p m 1-1
        MIGRATE 127.0.0.1 $port str 1 60000 AUTH2 admin $password
        DELEX str; DELEX num IFEQ 1; SET str x IFNE y
        ACKJOB $leased; DELJOB $job; DEQUEUE $job; ENQUEUE $dead; FASTACK $leased; NACK $leased
        WORKING $leased LEASE 9000; GETJOB NOHANG FROM others queue; PAUSE queue all; QPURGE queue; QREVIVE queue
        ADDJOB queue x 0; ADDJOB others x 0 DEADTO queue; ADDJOB others x 0 KEY DEADTO DEADTO otherq DEADTO queue
        QSET queue RETRY 1; QSET others DEADTO queue
        QREPEAT queue yearly OFF; QREPEAT others n x CRON '0 0 29 2 *' DEADTO queue
        AMQP|COMMIT '' queue DONE $leased; AMQP|CUT queue 0 9; AMQP|PUBLISH h x others ADD '' queue ADD ''
        AMQP|HOLD queue why $leased; AMQP|TAKE c 0 1000 others 1 queue 1; GEARMAN|GRAB w 0 others queue
        HUSTMQ|GET queue worker 1; HUSTMQ|PUB topic -1 9000 x; HUSTMQ|PURGE queue 0; HUSTMQ|PUT queue 0 x
        HUSTMQ|SET queue MAX 9; HUSTMQ|ACK queue $token
        BLOB|ABORT files b $upload; BLOB|BEGIN files c; BLOB|COMMIT files b $upload; BLOB|CREATE new; BLOB|DEL files a
        BLOB|DROP empty; BLOB|FIELD files a x x; BLOB|PUT files a x; BLOB|SET files x x
        BLOB|DELVERSION files a null; BLOB|HOLD vault a ON; BLOB|RETAIN vault a GOVERNANCE 4100000000000
        BLOB|BYPASS vault a RETAIN NONE
        BLOB|DELCONFIG files POLICY; BLOB|SETCONFIG files POLICY '{"Statement":[]}'
        HUSTDB|DEL str 0; HUSTDB|HDEL hash f 0; HUSTDB|HINCRBY hash n 1 0 0; HUSTDB|HSET hash f x 0 0
        HUSTDB|LOGGED others r 1 DEL str 0; HUSTDB|LOGGED log r 1 DEL other 0; HUSTDB|PUT str x 0 0
        HUSTDB|SADD set x 0 0; HUSTDB|SREM set m 0; HUSTDB|ZADD zset 9 m 0 0 0; HUSTDB|ZREM zset m 0
        EVAL "return redis.call('getdel', 'str')" 0; EVAL "return redis.call('getdel', KEYS[1])" 1 str
        ACCESSKEY|ADD default; ACCESSKEY|DEL KEY; ACL|DELUSER spare; ACL|SETUSER spare +get
        HUSTDB|RESYNC 127.0.0.1:$port
    """,
    ADMIN_ONLY: """
        !PROMOTE; !DEMOTE
        !RESTORE new 0 x; WATCH str; LEVEL ONE GET str; SORT otherlist BY nosort GET st*
        PFDEBUG|DECODE hll; PFDEBUG|ENCODING hll; PFDEBUG|GETREG hll; PFSELFTEST
        PUBLISH news x; SPUBLISH news x; SUBSCRIBE other news; SSUBSCRIBE news; PSUBSCRIBE *
        EVAL_RO "return redis.call('get', 'str')" 0; EVALSHA $sha 0; EVALSHA_RO $sha 0; FCALL get 0; FCALL_RO get 0
        QREPEAT queue; AMQP|RECOVER queue; HUSTDB|SENT log r 1; BLOB|CHECK files a; !BLOB|PART files b $upload 1 x
        BLOB|ACCESSED files a GET; BLOB|EXPIRE files ''
        AMQP|DECLARE amqp:topology queue; AMQP|UNDECLARE amqp:topology queue; AMQP|DELETE amqp:topology queue
        ACCESSKEY|GET KEY; ACCESSKEY|LIST; ACCESSKEY|PURGE
        ACL|DRYRUN reader get str; ACL|GETUSER admin; ACL|LIST; ACL|LOAD; ACL|LOG; ACL|SAVE; ACL|USERS
        BACKUP $home/backups; !BGREWRITEAOF; !BGSAVE; !SAVE; !SHUTDOWN ABORT; MONITOR; REPLICAOF NO ONE; SLAVEOF NO ONE
        REPLCONF capa eof; SYNC; PSYNC ? -1; !COMPACT; !SCRUB
        LASTSAVE; ROLE; MODULE|LIST
        CLIENT|KILL ID 999999999; CLIENT|LIST; CLIENT|NO-EVICT OFF; CLIENT|PAUSE 0; CLIENT|UNBLOCK 999999999
        CLIENT|UNPAUSE; CLIENT|IMPORT-SOURCE OFF; DEBUG|HELP
        !CLUSTER|ADDSLOTS 1; !CLUSTER|ADDSLOTSRANGE 1 1; !CLUSTER|BUMPEPOCH; !CLUSTER|COUNT-FAILURE-REPORTS x
        !CLUSTER|DELSLOTS 1; !CLUSTER|DELSLOTSRANGE 1 1; !CLUSTER|FAILOVER; !CLUSTER|FLUSHSLOTS; !CLUSTER|FORGET 9
        !CLUSTER|INVITE; !CLUSTER|LINKS; !CLUSTER|MEET; !CLUSTER|REPLICATE x; !CLUSTER|RESET
        !CLUSTER|SAVECONFIG; !CLUSTER|SET-CONFIG-EPOCH 1; !CLUSTER|SETSLOT 1 STABLE; !CLUSTER|UPGRADE
        !CLUSTER|VERIFY; !CLUSTER|BLOBCOPIES 3; !CLUSTER|DETACH 1; !CLUSTER|SPREAD 1
        COMMANDLOG|GET 1 SLOW; COMMANDLOG|LEN SLOW; COMMANDLOG|RESET SLOW
        SLOWLOG|GET; SLOWLOG|LEN; SLOWLOG|RESET; SLOWLOG|WHY
        CONFIG|GET *; CONFIG|RESETSTAT; !CONFIG|REWRITE; CONFIG|SET timeout 0
        FT.CONFIG|GET *; FT.CONFIG|SET TIMEOUT 10000
        !DEBUG|ERROR x; DEBUG|OBJECT str; DEBUG|OBJECT other; DEBUG|PROTOCOL STRING; DEBUG|SET-ACTIVE-EXPIRE 1
        DEBUG|SLEEP 0; DEBUG|STRINGMATCH-LEN 1 a
        QUOTA|LIST; QUOTA|SET vhost-queues unused 1; QUOTA|DEL vhost-queues unused
        USERPOLICY|LIST; USERPOLICY|GET readonly; USERPOLICY|SET unused '{"Statement":[]}'; USERPOLICY|DEL unused
        !HOTKEYS|GET; HOTKEYS|RESET; HOTKEYS|START METRICS 1 CPU; !HOTKEYS|STOP
        LATENCY|DOCTOR; !LATENCY|GRAPH x; LATENCY|HISTOGRAM; LATENCY|HISTORY x; LATENCY|LATEST; LATENCY|RESET
    """,
}
DENIAL = re.compile(r"^NOPERM|^NOAUTH|ACL failure in script|insufficient ACL permissions")
GET_STR = "return redis.call('get', 'str')"
LIBRARY = f"""#!lua name=lib
redis.register_function{{function_name='get', callback=function() {GET_STR} end, flags={{'no-writes'}}}}"""


def parse(access: Access, text: str) -> Row:
    request = text.lstrip("!*~")
    marks = text.removesuffix(request)
    operation = request.split()[0].lower()
    return Row(operation, access, request, "!" in marks, "*" in marks, "~" not in marks)


class Resp(Protocol):
    name = "resp"
    rows = tuple(parse(access, text) for access, texts in TABLE.items() for text in split_rows(texts))

    def operations(self, world: World) -> set[str]:
        names = set()
        for name, arity, *_, subcommands in world.call("COMMAND"):
            names |= {subcommand[0].decode() for subcommand in subcommands}
            if not subcommands or abs(arity) == 1:
                names.add(name.decode())
        return names

    def reset(self, world: World) -> None:
        world.reset()
        world.store("HUSTMQ PUB topic -1 9000 s3cr3t; ACL SETUSER spare reset")
        world.store("FT.CREATE hashes PREFIX 1 hash SCHEMA f TAG; FT.ALIASADD alias hashes")
        world.store(f"FT.CREATE {CANARY} PREFIX 1 {CANARY} SCHEMA f TAG; FT.CREATE docs PREFIX 1 doc SCHEMA f TAG")
        for key, *_ in world.call("ACCESSKEY", "LIST"):
            world.call("ACCESSKEY", "DEL", key)
        world.call("ACCESSKEY", "ADD", "admin", "KEY", "s3cr3t-key")
        world.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        world.values["version"] = str(world.call("OBJECT", "VERSION", "str"))
        world.values["password"] = PASSWORD
        world.values["file"] = str(world.hustdb_file())
        world.call("HUSTMQ", "PUT", "queue", 2, "x")
        world.values["token"] = world.call("HUSTMQ", "GET", "queue", "worker", 0)[2].decode()

    def state(self, world: World) -> object:
        searches = [("FT.SEARCH", name, query) for name in ("alias", "new") for query in ("*", "@n:[0 9]")]
        return world.state(), repr(world.admin.pipeline([("FT._LIST",), *searches]))

    def run(self, world: World, user: str, row: Row) -> tuple[Outcome, bytes]:
        world.values["sha"] = world.call("SCRIPT", "LOAD", GET_STR).decode()
        name, *arguments = shlex.split(world.fill(row.request))
        with Connection(world.server.port, timeout=60) as connection:
            if user != ANONYMOUS:
                assert connection.call("AUTH", user, PASSWORD) == b"OK"
            connection.send(encode(*name.split("|"), *arguments))
            # The file that SYNC sends does not end as a bulk string does.
            is_file = name == "SYNC" and connection.socket.recv(1, socket.MSG_PEEK) == b"$"
            reply = connection.socket.makefile("rb").read() if is_file else connection.read()
        received = repr(reply).encode()
        if not isinstance(reply, Refused):
            return Outcome.OK, received
        return Outcome.DENIED if DENIAL.search(str(reply)) else Outcome.FAILED, received


PROTOCOLS = [Resp()]
