//! Random sequences of all write commands, over so few keys that they meet each other.
//!
//! In between, time passes, expired keys are removed, and values are spilled and paged.

use crate::harness::Node;
use engine::{Await, Flow, Host, Session};
use journal::{Position, Record, RecordKind};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::BoxedStrategy;
use std::collections::BTreeSet;
use values::queue::JobNumber;

/// How each write command is called: words in capitals stand for themselves, the others for what [`token`] makes of
/// them. `|` separates alternatives.
pub const TEMPLATES: &[(&str, &str)] = &[
    ("accesskey", "ADD user KEYOFAUSERTOTEST SECRETSECRETSECRET|ADD user|DEL KEYOFAUSERTOTEST"),
    ("ackjob", "job|job job RESULT value"),
    (
        "addjob",
        "queue value 0|queue value 0 DELAY secs PRIORITY bit|queue value 0 TTL secs RETRY secs KEY field FOR secs|\
         queue value 0 KEY field REPLACE RESULT secs|queue value 0 RETRY 0 ATTEMPTS 1 MAXLEN 3 DROP|\
         queue value 0 RETRY 1 ATTEMPTS 2 BACKOFF 1 4|queue value 0 AT ms_at KEY field RUNNING|\
         queue big 0|queue value 0 RETRY 1 ATTEMPTS 1 DEADTO key",
    ),
    (
        "amqp",
        "PUBLISH field value queue ADD 0|PUBLISH field value queue ADD 1 queue ADD 0|TAKE field 0 1000 queue 1 queue -1|\
         TAKE field 1 1000 queue 1|CUT queue 1 5|RECOVER queue|RECOVER queue 1|HOLD queue field job|\
         DECLARE topology queue queue_row value|UNDECLARE topology queue queue_row|\
         PUBLISH field value queue TRY 0|DELETE topology queue queue_row|\
         COMMIT messages queue DONE job queue ADD 0 queue ADD 1",
    ),
    ("append", "key value"),
    ("bitfield", "key SET u8 offset int INCRBY i5 offset int|key OVERFLOW FAIL INCRBY u3 #1 int GET u4 offset"),
    ("bitop", "AND key key key|OR key key key|NOT key key|ONE key key key key|DIFF key key key"),
    ("blmove", "list list LEFT RIGHT 0|list list RIGHT RIGHT 0"),
    ("blmovem", "list list LEFT RIGHT 0|list list RIGHT RIGHT 0 COUNT 2 OBO"),
    ("blmpop", "0 2 list list LEFT COUNT 2"),
    ("blpop", "list list 0|list 0"),
    ("brpop", "list list 0"),
    ("brpoplpush", "list list 0"),
    (
        "blob",
        "PUT bucket field value|PUT bucket field value IFNONEMATCH * META field value|COMMIT bucket field value TYPE TEXT/PLAIN|\
         DEL bucket field|DROP bucket|CREATE bucket|PUT bucket value value|SET bucket field value|FIELD bucket field field value|\
         BEGIN bucket film|PART bucket film upload 0 value|PART bucket film upload 2 value|PART bucket film upload 1 value|\
         COMMIT bucket film upload|ABORT bucket film upload|EXPIRE bucket blob_cursor|ACCESSED bucket field GET|DELCONFIG bucket LIFECYCLE",
    ),
    ("bzmpop", "0 2 zset zset MIN COUNT 2|0 1 zset MAX"),
    ("bzpopmax", "zset zset 0"),
    ("bzpopmin", "zset zset 0|zset 0"),
    ("cluster", "BLOBCOPIES 5|BLOBCOPIES ALL"),
    ("copy", "key key|key key REPLACE|key key DB db REPLACE|queue queue DB db REPLACE"),
    ("decr", "key"),
    ("decrby", "key int"),
    ("del", "key|key key key"),
    ("delex", "key|key IFEQ value|key IFNE value|key IFDNE 0123456789abcdef"),
    ("delifeq", "key value"),
    ("delifver", "key int"),
    ("deljob", "job|job job"),
    ("dequeue", "job job"),
    ("enqueue", "job job job"),
    (
        "eval",
        "_G.redis.call('set',KEYS[1],ARGV[1]);redis.call('hset',KEYS[2],ARGV[1],ARGV[1]) 2 key key value|_G.redis.call('append',ARGV[1],ARGV[2]);redis.pcall('incr',ARGV[1]);redis.call('del',ARGV[3]) 0 key value key",
    ),
    ("expire", "key secs|key secs NX|key secs GT|key -1"),
    ("expireat", "key secs_at|key secs_at LT"),
    ("fastack", "job job"),
    ("fcall", "Set 1 key value|Both 2 key key value|Both 0 key key value"),
    ("flushall", "|ASYNC"),
    ("flushdb", "|SYNC"),
    ("ft.aliasadd", "alias index"),
    ("ft.aliasdel", "alias"),
    ("ft.aliasupdate", "alias index"),
    ("ft.alter", "index SCHEMA ADD field TAG|index SCHEMA ADD field AS N NUMERIC"),
    (
        "ft.create",
        "index SCHEMA field TEXT|index PREFIX 1 hash SCHEMA field TAG|index ON JSON SCHEMA $.a[0] AS N NUMERIC",
    ),
    ("ft.drop", "index|index KEEPDOCS"),
    ("ft.dropindex", "index|index DD"),
    (
        "function",
        "LOAD library|LOAD REPLACE library|DELETE libname|FLUSH|RESTORE libraries|RESTORE libraries REPLACE|RESTORE libraries FLUSH",
    ),
    ("gearman", "GRAB field 0 queue queue|GRAB field 1 queue"),
    ("geoadd", "zset float float field|zset NX float float field|zset CH float float field float int field"),
    ("georadius", "zset 0 0 9000 KM STORE zset|zset 0 0 9000 KM STOREDIST zset COUNT 2"),
    ("georadiusbymember", "zset field 9000 KM STORE zset"),
    (
        "geosearchstore",
        "zset zset FROMLONLAT 0 0 BYBOX 9000 9000 KM|zset zset FROMLONLAT 1 1 BYRADIUS 300 KM STOREDIST",
    ),
    ("getdel", "key"),
    ("getex", "key EX secs|key PXAT ms_at|key PERSIST|key"),
    (
        "getjob",
        "NOHANG COUNT 2 FROM queue queue|NOACK FROM queue|WORKER field LEASE secs FROM queue|TIMEOUT 0 FROM queue queue",
    ),
    ("getset", "key value"),
    ("hdel", "hash field|hash field field field"),
    ("hexpire", "hash secs FIELDS 1 field|hash secs NX FIELDS 2 field field|hash 0 FIELDS 1 field"),
    ("hexpireat", "hash secs_at FIELDS 2 field field"),
    ("hgetdel", "hash FIELDS 1 field|hash FIELDS 2 field field"),
    ("hgetex", "hash EX secs FIELDS 1 field|hash PERSIST FIELDS 2 field field|hash PXAT ms_at FIELDS 1 field"),
    ("hincrby", "hash field int"),
    ("hincrbyfloat", "hash field float"),
    ("hmset", "hash field value field value"),
    ("hpersist", "hash FIELDS 2 field field"),
    ("hpexpire", "hash ms FIELDS 1 field|hash ms GT FIELDS 2 field field"),
    ("hpexpireat", "hash ms_at FIELDS 1 field"),
    ("hset", "hash field value|hash field value field value field value"),
    (
        "hsetex",
        "hash EX secs FIELDS 1 field value|hash FNX KEEPTTL FIELDS 2 field value field value|hash FIELDS 1 field value",
    ),
    ("hsetnx", "hash field value"),
    (
        "hustdb",
        "put key value ttl ver|put key value 0 0|del key ver|hset hash field value ttl ver|hset hash field value 0 0|\
         hincrby hash field int 0 ver|hdel hash field ver|sadd set member ttl ver|sadd set member 0 0|srem set member ver|\
         zadd zset int field 0 ttl ver|zadd zset int field 1 0 0|zrem zset field ver|\
         put key value ttl ver DUP|hset hash field value ttl ver DUP|sadd set member ttl ver DUP|zadd zset int field 0 0 ver DUP|\
         put key value ttl ver EXACT|LOGGED hash field value put key value ttl 0|LOGGED hash field value hdel hash field 0|\
         SENT hash field value|RESYNC field",
    ),
    (
        "hustmq",
        "PUT queue bit value|GET queue field 1|GET queue field 0|PURGE queue bit|SET queue LOCK bit|SET queue MAX 3|\
         SET stream LOCK 0|SET stream MAX 3|PUB stream -1 900 value|PUB stream 7 1 value",
    ),
    ("incr", "key"),
    ("incrby", "key int"),
    ("incrbyfloat", "key float"),
    ("increx", "key|key BYINT int UBOUND 9 SATURATE EX secs|key BYFLOAT float LBOUND 0 PX ms ENX|key PERSIST"),
    ("linsert", "list BEFORE element element|list AFTER element element"),
    ("lmove", "list list LEFT RIGHT|list list RIGHT LEFT|list list LEFT LEFT|list list RIGHT RIGHT"),
    ("lmovem", "list list LEFT RIGHT COUNT 3 BULK|list list RIGHT LEFT|list list LEFT LEFT EXACTLY 2 OBO"),
    ("lmpop", "1 list LEFT|2 list list RIGHT COUNT 2"),
    ("lpop", "list|list 2"),
    ("lpush", "list element|list element value element"),
    ("lpushx", "list element"),
    ("lrem", "list 0 element|list 1 element|list -2 element"),
    ("lset", "list 0 element|list 2 value|list -1 element"),
    ("ltrim", "list 1 -1|list 0 2|list 2 1|list -4 -2"),
    ("move", "key db|queue db"),
    ("mset", "key value|key value key value key value"),
    ("msetex", "2 key value key value EX secs|1 key value NX|2 key value key value KEEPTTL"),
    ("msetnx", "key value key value|key value"),
    ("nack", "job job|job DELAY secs ERROR value"),
    ("pause", "queue OUT|queue IN|queue NONE"),
    ("persist", "key"),
    ("pexpire", "key ms|key ms XX"),
    ("pexpireat", "key ms_at"),
    ("pfadd", "pf member|pf member member member|pf"),
    ("pfcount", "pf|pf pf"),
    ("pfdebug", "TODENSE pf"),
    ("pfmerge", "pf pf pf|pf"),
    ("psetex", "key ms value"),
    ("qpurge", "queue|queue PRIORITY bit"),
    (
        "qrepeat",
        "queue|queue field value CRON @hourly|queue field value CRON @hourly ZONE Europe/Berlin TTL secs KEY field|\
         queue field OFF",
    ),
    ("qrevive", "queue|queue COUNT 1"),
    (
        "qset",
        "queue RETRY secs ATTEMPTS 2|queue RESULT secs TTL secs|queue RESULT 0 TTL 0 ATTEMPTS 0 RETRY 300|queue DEADTO key",
    ),
    ("rename", "key key"),
    ("renamenx", "key key"),
    ("restore", "key 0 payload REPLACE|key ms payload|key ms_at payload REPLACE ABSTTL"),
    ("rpop", "list|list 3"),
    ("rpoplpush", "list list"),
    ("rpush", "list element|list element element value element"),
    ("rpushx", "list element element"),
    (
        "set",
        "key value|key value NX GET|key value EX secs|key value XX KEEPTTL|key value PXAT ms_at|key value IFVER int|key value MEDIATYPE TEXT/PLAIN|key value EX secs MEDIATYPE IMAGE/PNG|key value KEEPTTL MEDIATYPE TEXT/CSS",
    ),
    ("sadd", "set member|set member member member|set int int int int"),
    ("sdiffstore", "set set set|set set set set"),
    ("setbit", "key offset bit"),
    ("setex", "key secs value"),
    ("setnx", "key value"),
    ("setrange", "key offset value"),
    ("sinterstore", "set set set|set set"),
    ("smove", "set set member"),
    ("sort", "set STORE key|set BY NOSORT STORE set|zset ALPHA DESC STORE key"),
    ("spop", "set|set 2|set 100"),
    ("srem", "set member|set member member member"),
    ("sunionstore", "set set set"),
    ("swapdb", "db db"),
    ("unlink", "key key"),
    (
        "zadd",
        "zset float field|zset CH float field int field float field|zset NX int field|zset XX GT int field|zset LT float field|zset INCR float field",
    ),
    ("zdiffstore", "zset 2 zset zset|zset 1 zset"),
    ("zincrby", "zset float field|zset int field"),
    ("zinterstore", "zset 2 zset zset|zset 2 zset zset WEIGHTS int float AGGREGATE MAX"),
    ("zmpop", "2 zset zset MIN COUNT 2|1 zset MAX"),
    ("zpopmax", "zset|zset 2"),
    ("zpopmin", "zset|zset 3"),
    ("zrangestore", "zset zset 0 2|zset zset -inf (int BYSCORE|zset zset + - BYLEX REV LIMIT 1 2"),
    ("zrem", "zset field|zset field field field"),
    ("zremrangebylex", "zset [f (h|zset - [g"),
    ("zremrangebyrank", "zset 0 1|zset -1 -1"),
    ("zremrangebyscore", "zset -inf int|zset (int +inf"),
    ("zunionstore", "zset 2 zset zset|zset 2 zset zset WEIGHTS 2 float AGGREGATE MIN"),
    ("working", "job"),
    (
        "xadd",
        "stream * field value|stream entry_at field value|stream MAXLEN 3 entry_at field value field value|stream MINID ~ id * field value|stream NOMKSTREAM * field value|\
         stream IDMP consumer field * field value|stream IDMPAUTO consumer MAXLEN 3 * field bit",
    ),
    ("xcfgset", "stream IDMP-DURATION secs|stream IDMP-MAXSIZE secs"),
    ("xidmprecord", "stream consumer field 3|stream consumer field id"),
    ("xnack", "stream group FAIL IDS 2 3 id|stream group SILENT IDS 2 4 id FORCE|stream group FATAL IDS 1 3"),
    ("xack", "stream group 3 4 5|stream group 1700000000000 1700000000001 id id"),
    ("xautoclaim", "stream group consumer 0 0|stream group consumer ms 0 COUNT 1 JUSTID"),
    ("bf.add", "filter member"),
    ("bf.insert", "filter CAPACITY 1 ITEMS member member member|filter CAPACITY 1 NONSCALING ITEMS member member"),
    ("bf.loadchunk", "filter 9 BITS|filter 1003 BITS"),
    ("bf.madd", "filter member member"),
    ("bf.reserve", "filter 0.01 2|key 0.01 5000"),
    ("json.arrappend", "document path json"),
    ("json.arrinsert", "document path 0 json json"),
    ("json.arrpop", "document path int"),
    ("json.arrtrim", "document path 1 int"),
    ("json.clear", "document path"),
    ("json.del", "document path"),
    ("json.forget", "document path"),
    ("json.merge", "document path json"),
    ("json.mset", "document $ json document path json"),
    ("json.numincrby", "document path int"),
    ("json.nummultby", "document path float"),
    ("json.numpowby", "document path 2"),
    ("json.set", "document $ json|document path json"),
    ("json.strappend", "document path \"x\""),
    ("json.toggle", "document path"),
    (
        "xclaim",
        "stream group consumer 0 id id|stream group consumer ms id TIME ms_at JUSTID|\
         stream group consumer 0 id FORCE RETRYCOUNT int LASTID id",
    ),
    ("xdel", "stream id id|stream id"),
    ("xdelex", "stream IDS 1 id|stream DELREF IDS 2 id id|stream ACKED IDS 2 id id"),
    ("xackdel", "stream group IDS 3 3 4 5|stream group DELREF IDS 3 3 id id|stream group ACKED IDS 3 4 id id"),
    (
        "xgroup",
        "CREATE stream group 0 MKSTREAM|SETID stream group id|SETID stream group 0 ENTRIESREAD 2|\
         DESTROY stream group|CREATECONSUMER stream group consumer|DELCONSUMER stream group consumer",
    ),
    (
        "xreadgroup",
        "GROUP group consumer STREAMS stream >|GROUP group consumer COUNT 1 NOACK STREAMS stream >|\
         GROUP group consumer CLAIM 0 COUNT 2 STREAMS stream >|GROUP group consumer MAXCOUNT 2 STREAMS stream stream > >|\
         GROUP group consumer STREAMS stream 0|GROUP group consumer COUNT 2 STREAMS stream stream > 0|\
         GROUP group consumer BLOCK 0 STREAMS stream >|GROUP group consumer BLOCK 0 NOACK STREAMS stream stream > >",
    ),
    ("xsetid", "stream 90 ENTRIESADDED 50|stream entry_at MAXDELETEDID id"),
    ("xtrim", "stream MAXLEN 2|stream MINID id|stream MAXLEN ~ 1|stream MAXLEN 1 DELREF|stream MAXLEN 0 ACKED"),
];

/// What is there before the random commands: what takes too many of them to come about by chance.
const BEGINNING: &[&str] = &[
    "ft.create words schema f text g tag",
    "ft.aliasadd first words",
    "blob create photos",
    "blob begin photos film",
    r#"blob setconfig photos lifecycle '{"Rules":[{"Status":"Enabled","Expiration":{"Date":"1970-01-01"}}]}'"#,
    r#"blob setconfig photos notification '{"QueueConfigurations":[{"QueueArn":"arn:larder:sqs::1:events","Events":["s3:ObjectCreated:*","s3:ObjectRemoved:*","s3:ObjectAccessed:*","s3:LifecycleExpiration:*"]}]}'"#,
    "xadd x 3-0 f 1",
    "xadd x 4-0 f 2 g 3",
    "xgroup create x g 0",
    "xreadgroup group g c count 1 streams x >",
    "addjob q one 0",
    "addjob q two 0 attempts 1",
    "getjob count 2 lease 1 from q",
    r#"json.set j $ '{"a":[1,true,"s"],"b":2}'"#,
    "bf.reserve f 0.01 2000",
];

/// The id of the upload that this begins.
const UPLOAD: &str = "018bcfe5680033cb62f99028bf56ed84";

/// Libraries that get into each other's way; the first is there from the beginning.
const LIBRARIES: [&str; 3] = [
    "#!lua name=one\nredis.register_function('Set', function(keys, args) return redis.call('set', keys[1], args[1]) end)",
    "#!lua name=two\nredis.register_function('Both', function(keys, args) redis.call('append', keys[1] or args[1], 'x')\
     return redis.call('del', keys[2] or args[2]) end)",
    "#!lua name=one\nredis.register_function('Both', function(keys, args) return redis.call('incr', keys[1]) end)\n\
     redis.register_function('Set', function(keys, args) return redis.call('set', keys[1], 'other') end)",
];

const START_MS: i64 = crate::harness::START_MS as i64;

/// What a word of a template may become.
pub fn token(word: &'static str) -> BoxedStrategy<Vec<u8>> {
    let number = |range: std::ops::Range<i64>| range.prop_map(|number| number.to_string().into_bytes()).boxed();
    match word {
        "key" => one_of(&["a", "b", "{a}c", "d", "h", "l", "z"]),
        "hash" => prop_oneof![6 => Just(b"h".to_vec()), 2 => Just(b"{h}i".to_vec()), 1 => token("key")].boxed(),
        "list" => prop_oneof![6 => Just(b"l".to_vec()), 3 => Just(b"{h}m".to_vec()), 1 => token("key")].boxed(),
        "filter" => prop_oneof![4 => one_of(&["f", "{f}g"]), 1 => token("key")].boxed(),
"document" => prop_oneof![4 => one_of(&["j"]), 1 => token("key")].boxed(),
"path" => prop_oneof![one_of(&["$..*"]), one_of(&["$", ".a", "$.b", "$.a[0]"])].boxed(),
"json" => (0usize..9_000).prop_map(|bytes| format!(r#"{{"a":[1,true,"{:bytes$}"]}}"#, "").into()).boxed(),
"element" => one_of(&["x", "y", "1", "2", ""]),
        "pf" => prop_oneof![5 => Just(b"p".to_vec()), 2 => Just(b"{p}q".to_vec()), 1 => token("key")].boxed(),
        "set" => prop_oneof![6 => Just(b"s".to_vec()), 3 => Just(b"{s}t".to_vec()), 2 => Just(b"u".to_vec()), 1 => token("key")].boxed(),
        "member" => prop_oneof![4 => token("field"), 4 => token("int"), 1 => value()].boxed(),
        "zset" => prop_oneof![6 => Just(b"z".to_vec()), 3 => Just(b"{z}y".to_vec()), 1 => token("key")].boxed(),
        "stream" => prop_oneof![6 => Just(b"x".to_vec()), 2 => Just(b"{x}y".to_vec()), 1 => token("key")].boxed(),
        // Few, so that they meet; an entry's only grow, so that most of its calls fail, and `*` goes on behind them.
        "id" => prop_oneof![2 => number(1..9), 1 => number(START_MS..START_MS + 3)].boxed(),
        "entry_at" => prop_oneof![3 => number(1..9), 1 => number(START_MS..START_MS + 12_000)].boxed(),
        "group" => prop_oneof![4 => Just(b"g".to_vec()), 1 => Just(b"h".to_vec())].boxed(),
        "consumer" => one_of(&["c", "d", "e"]),
        "field" => one_of(&["f", "g", "h", "i", "1"]),
        "queue" => prop_oneof![8 => Just(b"q".to_vec()), 1 => Just(b"{q}r".to_vec()), 1 => token("key")].boxed(),
        // Numbers begin with the version of the batch, and few batches are needed to get here.
        "job" => (1u64..40).prop_map(|version| JobNumber(version << 16).id(b"q")).boxed(),
        "value" => value(),
        // Each is headers and a body, behind their lengths.
        "messages" => Just(b"\x01h\x03one\x00\x03two".to_vec()).boxed(),
        "big" => (4_000usize..9_000, any::<u8>()).prop_map(|(bytes, fill)| vec![fill; bytes]).boxed(),
        "int" => number(-3..12),
        "float" => one_of(&["1.5", "-0.25", "3e2", "2"]),
        "bit" => number(0..2),
        "db" => number(0..3),
        "film" => Just(b"film".to_vec()).boxed(),
        "blob_cursor" => one_of(&["", "o", "oh"]),
        "topology" => one_of(&["amqp:topology"]),
        "queue_row" => one_of(&["queue:q", "queue:{q}r"]),
        // The one that is there from the beginning.
        "upload" => Just(UPLOAD.as_bytes().to_vec()).boxed(),
        "user" => Just(b"default".to_vec()).boxed(),
        "bucket" => prop_oneof![8 => Just(b"photos".to_vec()), 1 => Just(b"other".to_vec())].boxed(),
        "offset" => prop_oneof![3 => number(0..40), 1 => number(4_000..6_000)].boxed(),
        "ttl" => prop_oneof![2 => number(0..1), 3 => number(1..4)].boxed(),
        "ver" => prop_oneof![2 => number(0..1), 1 => number(1..4)].boxed(),
        "put" | "del" | "hset" | "hincrby" | "hdel" | "sadd" | "srem" | "zadd" | "zrem" => one_of(&[word]),
        "secs" => number(1..4),
        "ms" => number(1..3_000),
        "secs_at" => number(START_MS / 1_000 - 1..START_MS / 1_000 + 12),
        "ms_at" => number(START_MS - 500..START_MS + 12_000),
        "library" => one_of(&LIBRARIES),
        "index" => one_of(&["words", "other"]),
        "alias" => one_of(&["first", "second"]),
        "libname" => one_of(&["one", "two"]),
        "libraries" => select(LIBRARIES.map(|code| library_payload(&[code])).to_vec()).boxed(),
        "payload" => select(payloads()).boxed(),
        "(int" => (-3..12).prop_map(|number| format!("({number}").into_bytes()).boxed(),
        "u8" | "u4" | "u3" | "i5" | "-inf" | "+inf" | "[f" | "(h" | "[g" => one_of(&[word]),
        literal => {
            assert!(!literal.starts_with(|first: char| first.is_ascii_lowercase()), "no such word: {literal}");
            Just(literal.as_bytes().to_vec()).boxed()
        }
    }
}

pub fn one_of(texts: &[&'static str]) -> BoxedStrategy<Vec<u8>> {
    select(texts.to_vec()).prop_map(|text| text.as_bytes().to_vec()).boxed()
}

pub fn value() -> BoxedStrategy<Vec<u8>> {
    let short = proptest::collection::vec(any::<u8>(), 0..12);
    let long = (0usize..3_000, any::<u8>()).prop_map(|(bytes, fill)| vec![fill; bytes]);
    prop_oneof![3 => token("int"), 3 => short, 1 => long].boxed()
}

/// What DUMP says of a value of each kind.
fn payloads() -> Vec<Vec<u8>> {
    let mut node = Node::new();
    let mut session = Node::connect(1);
    for line in [
        "set a text",
        "set b 17",
        "hset h f 1 g 2",
        "rpush l x 2",
        "sadd s m 1 2",
        "zadd z 1 f 2.5 g",
        "xadd x 3-1 f 1",
        "xgroup create x g 0",
        "xreadgroup group g c streams x >",
        "json.set j $ [1]",
        "bf.add f x",
    ] {
        node.line(&mut session, line);
    }
    ["a", "b", "f", "h", "j", "l", "s", "x", "z"]
        .iter()
        .map(|key| bulk(&node.line(&mut session, &format!("dump {key}")).reply))
        .collect()
}

/// What FUNCTION DUMP says of these libraries.
fn library_payload(codes: &[&str]) -> Vec<u8> {
    let mut payload = Vec::new();
    rdb::dump_functions(&mut payload, codes.iter().map(|code| code.as_bytes()));
    payload
}

fn bulk(reply: &[u8]) -> Vec<u8> {
    match wire::value::Value::decode(reply) {
        Ok(wire::value::Decoded::Value { value, .. }) => value.as_bytes().expect("a bulk string").to_vec(),
        other => panic!("{other:?}"),
    }
}

#[derive(Clone)]
pub enum Step {
    Command(Vec<Vec<u8>>),
    /// MULTI, these, EXEC.
    Transaction(Vec<Step>),
    Select(u8),
    Wait(u64),
    RemoveEnded,
    Spill,
    /// All keys leave memory.
    Evict,
    /// Collections are converted into pages, for this many steps.
    Page(usize),
    /// `import-mode`, and whether the connection is the source.
    Import(&'static str, bool),
}

impl std::fmt::Debug for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Step::Command(args) => {
                let args: Vec<String> = args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii())).collect();
                write!(f, "\n> {}", args.join(" "))
            }
            Step::Transaction(steps) => write!(f, "\n> multi{steps:?}\n> exec"),
            Step::Select(db) => write!(f, "\n> select {db}"),
            Step::Wait(ms) => write!(f, "\n# clock {ms}"),
            Step::RemoveEnded => write!(f, "\n# remove ended"),
            Step::Spill => write!(f, "\n# spill"),
            Step::Evict => write!(f, "\n# evict"),
            Step::Page(count) => write!(f, "\n# page for {count} steps"),
            Step::Import(mode, imports) => write!(f, "\n# import-mode {mode}, source {imports}"),
        }
    }
}

fn command(name: &'static str, template: &'static str) -> BoxedStrategy<Step> {
    let words: Vec<BoxedStrategy<Vec<u8>>> = template.split_whitespace().map(token).collect();
    let args = words.prop_map(move |args| [vec![name.as_bytes().to_vec()], args].concat());
    args.prop_map(Step::Command).boxed()
}

pub fn steps() -> impl Strategy<Value = Vec<Step>> {
    let each = |(name, templates): &(&'static str, &'static str)| {
        let name = *name;
        templates.split('|').map(move |template| command(name, template)).collect::<Vec<_>>()
    };
    let by_command = TEMPLATES.iter().map(|row| proptest::strategy::Union::new(each(row)).boxed());
    // A union would seed a generator for every command before the chosen one, to shrink to it later.
    let commands = select(by_command.collect::<Vec<_>>()).prop_ind_flat_map(|command| command).boxed();
    let queued = prop_oneof![12 => commands.clone(), 1 => (0u8..3).prop_map(Step::Select)];
    let step = prop_oneof![
        30 => commands,
        4 => proptest::collection::vec(queued, 1..6).prop_map(Step::Transaction),
        1 => (0u8..3).prop_map(Step::Select),
        2 => (1u64..2_500).prop_map(Step::Wait),
        1 => Just(Step::RemoveEnded),
        2 => Just(Step::Spill),
        2 => Just(Step::Evict),
        1 => select(vec![0, 1, 100]).prop_map(Step::Page),
        1 => (select(vec!["yes", "no"]), any::<bool>()).prop_map(|(mode, imports)| Step::Import(mode, imports)),
    ];
    proptest::collection::vec(step, 1..100)
}

/// Runs the steps and notes which commands wrote.
pub fn run(steps: &[Step], wrote: &mut BTreeSet<String>) -> Node {
    run_with(steps, wrote, |_, _, _| {})
}

/// As [`run`], with a call of `before` ahead of each step.
pub fn run_with(
    steps: &[Step],
    wrote: &mut BTreeSet<String>,
    mut before: impl FnMut(&mut Node, &mut Session, &Step),
) -> Node {
    let mut node = Node::new();
    node.host.is_member.store(true, std::sync::atomic::Ordering::Relaxed);
    let mut session = Node::connect(1);
    for line in BEGINNING {
        let reply = String::from_utf8_lossy(&node.line(&mut session, line).reply).into_owned();
        assert!(!line.starts_with("blob begin") || reply.contains(UPLOAD), "{reply}");
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    node.call(&mut session, &["function", "load", LIBRARIES[0]]);
    let mut waiters = Vec::new();
    for step in steps {
        before(&mut node, &mut session, step);
        let before = node.journal.tail();
        match step {
            Step::Command(args) => {
                if let Flow::Await(Await::Keys(waiter)) = node.call(&mut session, args).flow {
                    waiters.push(waiter);
                }
                if node.journal.tail() != before {
                    wrote.insert(String::from_utf8_lossy(&args[0]).into_owned());
                }
            }
            Step::Transaction(steps) => {
                // A blocked client that the transaction serves would write a second record.
                waiters.drain(..).for_each(|waiter| waiter.withdraw(&node.keyspace));
                node.line(&mut session, "multi");
                for step in steps {
                    queue(&mut node, &mut session, step);
                }
                let reply = node.line(&mut session, "exec").reply;
                let is_full =
                    |code| reply.starts_with(format!("-EXECABORT Transaction discarded because of: {code}").as_bytes());
                assert!(
                    reply.starts_with(b"*") || is_full("PAUSED") || is_full("MAXLEN"),
                    "{}: {steps:?}",
                    reply.escape_ascii()
                );
                let records = record_count(&node, before);
                assert!(records <= 1, "a transaction is one record, not {records}");
                if records == 1 {
                    wrote.insert("exec".to_owned());
                }
            }
            Step::Select(db) => session.db = base::DbId(*db),
            Step::Wait(ms) => node.clock.advance_ms(*ms),
            Step::RemoveEnded => node.remove_expired(),
            Step::Spill => node.spill_all(),
            Step::Evict => node.evict_all(),
            Step::Page(count) => {
                node.page_all(*count);
                if *count == 100 {
                    node.use_up_headroom();
                }
            }
            Step::Import(mode, imports) => {
                session.imports = *imports;
                node.host.set_settings(&[(b"import-mode", mode.as_bytes())]).expect("the test's host takes anything");
            }
        }
    }
    node
}

pub fn queue(node: &mut Node, session: &mut Session, step: &Step) {
    let answer = match step {
        Step::Command(args) => node.call(session, args),
        Step::Select(db) => node.line(session, &format!("select {db}")),
        other => unreachable!("only commands are queued: {other:?}"),
    };
    assert_eq!(answer.reply, b"+QUEUED\r\n");
}

/// Batches in the journal from `start` on.
pub fn record_count(node: &Node, start: Position) -> usize {
    if node.journal.tail() == start {
        return 0;
    }
    node.journal.write_through(node.journal.tail()).expect("the simulated disk takes it");
    let mut count = 0;
    let mut visit = |at: Position, record: &Record<'_>| {
        let is_batch = matches!(record.head.kind, RecordKind::Batch | RecordKind::MultiBatch);
        count += usize::from(start <= at && is_batch);
        Ok(())
    };
    for segment in node.journal.segments().into_iter().filter(|segment| start.segment <= segment.id) {
        node.journal.scan_segment(segment.id, &mut visit).expect("the journal is sound");
    }
    count
}
