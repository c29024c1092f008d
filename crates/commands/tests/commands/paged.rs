//! Two nodes get the same random commands. One keeps converting its collections into tiny pages, and evicting these. Their
//! replies and their states must be equal. In some runs, it has no headroom, and each command first meets unreadable pages.

use crate::harness::Node;
use std::collections::BTreeSet;
use wire::value::{Decoded, Value};

/// Commands for one key of each type. The first ones add elements. A reply to a command with `*` has no order.
const TEMPLATES: [&[&str]; 6] = [
    &[
        "HSET k name value name value name value",
        "HSETEX k PX ms FIELDS 2 name value name value",
        "HDEL k name name",
        "HGET k name",
        "HMGET k name name",
        "HINCRBY k name index",
        "HPEXPIRE k ms FIELDS 2 name name",
        "HPERSIST k FIELDS 1 name",
        "HPTTL k FIELDS 1 name",
        "HGETDEL k FIELDS 1 name",
        "HLEN k",
        "HUSTDB STAT k",
        "*HGETALL k",
        "*HRANDFIELD k 10000",
    ],
    &[
        "SADD k name name name name",
        "SADD k index",
        "SREM k name name",
        "SMISMEMBER k name name index",
        "SMOVE k {k}2 name",
        "SCARD k",
        "HUSTDB STAT k",
        "SINTERCARD 2 k {k}2",
        "SDIFFCARD 2 k {k}2",
        "SUNIONCARD 2 k {k}2",
        "*SDIFF k {k}2",
        "*SUNION {k}2 k",
        "*SRANDMEMBER k 10000",
        "SUNIONSTORE {k}4 k {k}2",
        "SORT k ALPHA DESC LIMIT count 5",
        "*SMEMBERS k",
    ],
    &[
        "ZADD k score name score name score name",
        "ZINCRBY k index name",
        "ZADD {k}2 0 name 0 name",
        "ZREM k name name",
        "ZSCORE k name",
        "ZRANK k name",
        "ZREVRANK k name WITHSCORE",
        "ZRANGE k index index WITHSCORES",
        "ZREVRANGE k index index",
        "ZRANGE k score score BYSCORE LIMIT count count WITHSCORES",
        "ZCOUNT k score score",
        "HUSTDB STAT k",
        "HUSTDB ELEMENTS k Z count count 0 1024 VALUES",
        "HUSTDB ELEMENTS k Z count count 0 1024 VALUES score score",
        "ZRANGEBYLEX {k}2 bound bound",
        "ZLEXCOUNT {k}2 bound bound",
        "ZINTER 2 k {k}2 WITHSCORES",
        "ZUNION 2 k {k}2 WITHSCORES",
        "ZDIFFSTORE {k}4 2 k {k}2",
        "ZRANGESTORE {k}4 k index index",
        "ZREMRANGEBYSCORE k count count",
        "ZREMRANGEBYRANK k count count",
        "ZPOPMIN k",
        "ZPOPMAX k",
    ],
    &[
        "RPUSH k name value index value",
        "LPUSH k name value value name",
        "LPOP k count",
        "RPOP k",
        "LINDEX k index",
        "LSET k index value",
        "LINSERT k AFTER name value",
        "LREM k count name",
        "LPOS k name RANK -1 COUNT 0",
        "LRANGE k index index",
        "LTRIM k count -2",
        "LMOVE k k LEFT RIGHT",
        "LMOVEM k k RIGHT LEFT COUNT 70 BULK",
        "LMOVEM k k LEFT LEFT EXACTLY 9 OBO",
        "SORT k ALPHA LIMIT 0 5",
    ],
    &[
        "XADD k * name value",
        "XADD k * field value other index",
        "XADD k MAXLEN ~ length * field value",
        "XTRIM k MAXLEN length",
        "XTRIM k MAXLEN ~ length LIMIT count",
        "XTRIM k MINID ~ old",
        "XDEL k id id id",
        "XLEN k",
        "XRANGE k id id COUNT 9",
        "XREVRANGE k id - COUNT 9",
        "XREAD COUNT 3 STREAMS k id",
        "XREAD MAXCOUNT 5 MAXSIZE 300 STREAMS k k id id",
        "XREADGROUP GROUP g c MAXSIZE 100 STREAMS k >",
        "XGROUP CREATE k g id",
        "XREADGROUP GROUP g c COUNT 2 STREAMS k >",
        "XAUTOCLAIM k g d 0 id COUNT 3",
        "XINFO GROUPS k",
        "XGROUP CREATE k group 0",
        "XREADGROUP GROUP group consumer COUNT 9 STREAMS k >",
        "XREADGROUP GROUP group consumer COUNT 3 STREAMS k id",
        "XACK k group id id id",
        "XCLAIM k group consumer 0 id id FORCE",
        "XPENDING k group",
        "XPENDING k group id id 9",
        "XPENDING k group IDLE ms id + 9 consumer",
        "XGROUP DELCONSUMER k g consumer",
    ],
    &[
        "SETRANGE k byte value",
        "SETBIT k bit 1",
        "SETBIT k bit 0",
        "APPEND k name",
        "GETBIT k bit",
        "GETRANGE k byte byte",
        "STRLEN k",
        "BITCOUNT k byte index",
        "BITPOS k 1 bit -1 BIT",
        "BITPOS k 0 byte",
        "BITFIELD k GET u13 bit INCRBY i9 bit index",
        "BITOP XOR {k}2 k {k}2",
        "GET k",
        "INCR k",
    ],
];
const ANY_TYPE: &[&str] =
    &["COPY k {k}3 REPLACE", "RENAME {k}3 k", "COPY k other REPLACE", "RENAME other k", "PEXPIRE k 1000000", "TYPE k"];

struct Dice {
    state: u64,
    first_ms: u64,
    elapsed_ms: u64,
}

impl Dice {
    fn below(&mut self, count: u64) -> u64 {
        self.state = self.state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.state >> 33) % count
    }

    fn pick<'t>(&mut self, texts: &[&'t str]) -> &'t str {
        texts[self.below(texts.len() as u64) as usize]
    }

    fn word(&mut self, template: &str) -> String {
        match template {
            "name" => format!("{}{}", self.pick(&["n", "a name with a long prefix "]), self.below(150)),
            "bound" => format!("{}{}", self.pick(&["[", "("]), self.word("name")),
            "value" if self.below(30) == 0 => "v".repeat(300),
            "value" | "index" => (self.below(300) as i64 - 150).to_string(),
            "score" if self.below(8) == 0 => self.pick(&["-0", "0", "inf", "-inf", "1e-300"]).to_owned(),
            "score" => ((self.below(40) as f64 - 20.0) / 2.0).to_string(),
            "group" => self.pick(&["f", "g"]).to_owned(),
            "consumer" => self.pick(&["c", "cc", "d"]).to_owned(),
            "byte" => self.below(3_000).to_string(),
            "bit" => self.below(30_000).to_string(),
            "count" => self.below(6).to_string(),
            "length" => (120 + self.below(200)).to_string(),
            "ms" => (1 + self.below(400)).to_string(),
            "id" => format!("{}-{}", self.first_ms + self.below(self.elapsed_ms + 1), self.below(2)),
            "old" => format!("{}-0", self.first_ms + self.below(self.elapsed_ms / 2 + 1)),
            literal => literal.to_owned(),
        }
    }
}

fn sorted(reply: &[u8]) -> Vec<String> {
    let Ok(Decoded::Value { value: Value::Array(elements), .. }) = Value::decode(reply) else { panic!("{reply:?}") };
    let mut elements: Vec<String> = elements.iter().map(|element| format!("{element:?}")).collect();
    elements.sort();
    elements
}

/// The dump without versions, because a transfer also advances the version of its source's partition.
fn content(node: &Node) -> String {
    node.dump().split("version ").map(|part| part.trim_start_matches(|letter: char| letter.is_ascii_digit())).collect()
}

fn is_paged(node: &Node, key: &[u8]) -> bool {
    let partition = node.keyspace.lock(node.keyspace.partition_of(key));
    let entry = partition.find(0, key).map(|place| partition.index(0).entry(place));
    entry
        .is_some_and(|entry| matches!(entry.stored(), keyspace::index::entry::Stored::Boxed(value) if value.is_paged()))
}

#[test]
fn paged_collections_reply_as_unpaged_ones_do() {
    for (seed, templates) in (0..24).zip(TEMPLATES.iter().cycle()) {
        let (mut nodes, mut sessions) = ([Node::new(), Node::new()], [Node::connect(1), Node::connect(1)]);
        let mut dice = Dice { state: seed, first_ms: nodes[0].moment().now.0 as u64, elapsed_ms: 0 };
        let limits = values::stream::BlockLimits { entry_count_max: 5, bytes_max: 0 };
        for node in &nodes {
            node.keyspace.set_stream_limits(limits);
        }
        let mut paged_count = 0;
        for step in 0..2_000 {
            let template = match dice.below(200) {
                _ if step < 200 => dice.pick(&templates[..2]),
                0 => dice.pick(ANY_TYPE),
                1..70 => dice.pick(&templates[..2]),
                _ => dice.pick(templates),
            };
            let args: Vec<String> = template.trim_start_matches('*').split(' ').map(|word| dice.word(word)).collect();
            let is_damaged = 18 <= seed && 200 <= step && step % 4 == 0;
            let despite_damage =
                (0..9).filter(|_| is_damaged).find_map(|count| nodes[1].call_damaged(&mut sessions[1], &args, count));
            let paged = despite_damage.unwrap_or_else(|| nodes[1].call(&mut sessions[1], &args)).reply;
            let plain = nodes[0].call(&mut sessions[0], &args).reply;
            if template.starts_with('*') {
                assert_eq!(sorted(&plain), sorted(&paged), "seed {seed}, step {step}: {args:?}");
            } else {
                let shown = |reply: &[u8]| reply.escape_ascii().to_string();
                assert_eq!(shown(&plain), shown(&paged), "seed {seed}, step {step}: {args:?}");
            }
            let ms = dice.below(2);
            dice.elapsed_ms += ms;
            for node in &nodes {
                node.clock.advance_ms(ms);
            }
            if step % 250 == 0 {
                nodes.iter_mut().for_each(Node::remove_expired);
                assert_eq!(content(&nodes[0]), content(&nodes[1]), "seed {seed}, step {step}");
            }
            if 200 <= step && dice.below(3) == 0 {
                nodes[1].page_all(1);
            }
            if 12 <= seed {
                nodes[1].use_up_headroom();
            }
            paged_count += usize::from(is_paged(&nodes[1], b"k"));
        }
        assert_eq!(content(&nodes[0]), content(&nodes[1]), "seed {seed}");
        assert_eq!(nodes[1].replayed().dump(), nodes[1].dump(), "seed {seed}");
        assert!(500 < paged_count, "seed {seed}: the key was paged in only {paged_count} steps");
    }
}

#[test]
fn a_scan_misses_nothing_when_it_meets_the_other_form() {
    for (add, scan) in [("SADD k", "SSCAN"), ("ZADD k 1", "ZSCAN"), ("HSET k", "HSCAN")] {
        scan_both_forms(add, scan);
    }
}

fn scan_both_forms(add: &str, scan: &str) {
    let (mut nodes, mut session) = ([Node::new(), Node::new()], Node::connect(1));
    let names: BTreeSet<Vec<u8>> = (0..600).map(|number| format!("member {number}").into_bytes()).collect();
    for name in &names {
        let value = (scan == "HSCAN").then_some(&b"1"[..]);
        let args: Vec<&[u8]> = add.split(' ').map(str::as_bytes).chain([&name[..]]).chain(value).collect();
        for node in &mut nodes {
            node.call(&mut session, &args);
        }
    }
    nodes[1].page_all(usize::MAX);
    for first in [0, 1] {
        let (mut cursor, mut seen) = (b"0".to_vec(), BTreeSet::new());
        for step in 0.. {
            let side = if step < 20 { first } else { 1 - first };
            let reply = nodes[side].call(&mut session, &[scan.as_bytes(), b"k", &cursor]).reply;
            let Ok(Decoded::Value { value: Value::Array(parts), .. }) = Value::decode(&reply) else {
                panic!("{reply:?}")
            };
            let [Value::Bulk(next), Value::Array(members)] = &parts[..] else { panic!("{parts:?}") };
            seen.extend(members.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec));
            cursor.clone_from(next);
            if cursor == b"0" {
                break;
            }
        }
        seen.remove(&b"1"[..]);
        assert!(seen == names, "{scan}");
    }
}
