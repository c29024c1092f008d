//! Payloads of real servers against known contents, both ways.
//!
//! `golden/*.hex` holds what DUMP gave on Redis 6.2, 7.0, 8.0 and Valkey 9.1, each with the commands that made the
//! key; the same commands ran everywhere, so the contents below are one table. Between them the files hold every
//! encoding this crate reads; `all_encodings_are_covered` keeps it so.

use base::TimeMs;
use rdb::{
    DumpError, Object, Stream, StreamConsumer, StreamEntry, StreamGroup, StreamId, StreamPending, StreamState,
    decode_dump, encode_dump,
};

const FOOTER_BYTES: usize = 10;

struct Golden {
    file: &'static str,
    name: &'static str,
    payload: Vec<u8>,
}

fn goldens() -> Vec<Golden> {
    let files = [
        ("by-hand", include_str!("../../golden/by-hand.hex")),
        ("redis-6.2", include_str!("../../golden/redis-6.2.hex")),
        ("redis-7.0", include_str!("../../golden/redis-7.0.hex")),
        ("redis-8.0", include_str!("../../golden/redis-8.0.hex")),
        ("valkey-9.1", include_str!("../../golden/valkey-9.1.hex")),
    ];
    files
        .into_iter()
        .flat_map(|(file, text)| text.split("\n\n").skip(1).map(move |record| golden(file, record)))
        .collect()
}

fn golden(file: &'static str, record: &'static str) -> Golden {
    let (name, rest) = record.split_once('\n').expect("a record has a name and a payload");
    let hex: String = rest.lines().filter(|line| !line.starts_with('>')).collect();
    let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("a payload is hex");
    Golden { file, name, payload: (0..hex.len()).step_by(2).map(byte).collect() }
}

fn content(golden: &Golden) -> Object {
    match golden.name {
        "string_empty" => string(""),
        "string_text" => string("foo"),
        "string_int8" => string("-7"),
        "string_int16" => string("1000"),
        "string_int32" => string("-70000"),
        "string_int64" => string("9999999999"),
        "string_lzf" => string(&"ab".repeat(40)),
        "list_small" | "list_plain" | "list_ziplist" => list(&["a", "1", "-5000", "", "hello", "123456789012"]),
        "list_large_element" => list(&[&"x".repeat(9000), "tail"]),
        "list_many_nodes" => list(&vec!["same"; 3000]),
        "set_ints" => set(&["-40000", "3", "7"]),
        "set_words" => set(&["12", "apple", "pear"]),
        "set_long_member" => set(&["5", &long()]),
        "hash_small" | "hash_zipmap" => hash(&[("name", "larder", None), ("count", "42", None), ("empty", "", None)]),
        "hash_long_name" => hash(&[(&long(), "v", None), ("1", "2", None)]),
        "hash_expiring" => {
            hash(&[("a", "1", None), ("b", "two", Some(32_503_680_000_000)), ("c", "3", Some(32_503_680_001_000))])
        }
        "hash_expiring_long_name" => hash(&[(&long(), "v", Some(32_503_680_000_000)), ("1", "2", None)]),
        "hash_template_packed" | "hash_template_array" => hash(&[("age", "42", None), ("name", "ada", None)]),
        "set_metadata" | "set_listpack_ex" => set(&["apple", "pear"]),
        "bitmap" => Object::String([&[0x80, 0x40][..], &[0; 8190], &[0xff, 0]].concat()),
        "stream_with_producers" => stream_short(false),
        "stream_with_released" => stream_short(true),
        "sorted_set_small" => sorted_set(&[
            (f64::NEG_INFINITY, "c"),
            (-5000.0, "f"),
            (0.1, "b"),
            (1.0, "a"),
            (1.0, "aa"),
            (1.5, "g"),
            (1e300, "e"),
            (f64::INFINITY, "d"),
        ]),
        "sorted_set_text" => sorted_set(&[
            (f64::NEG_INFINITY, "b"),
            (-5000.0, "e"),
            (1.0, "a"),
            (1.0, "aa"),
            (1.0, "g"),
            (1.5, "f"),
            (1e300, "d"),
            (f64::INFINITY, "c"),
        ]),
        "sorted_set_long_member" => sorted_set(&[(-0.5, "b"), (2.0, &long()), (f64::INFINITY, "c")]),
        "stream_empty" => stream_empty(golden.file),
        "stream" => stream(golden.file),
        name => panic!("no content for {name}"),
    }
}

fn long() -> String {
    "m".repeat(65)
}

fn bytes(text: &str) -> Vec<u8> {
    text.as_bytes().to_vec()
}

fn string(text: &str) -> Object {
    Object::String(bytes(text))
}

fn list(items: &[&str]) -> Object {
    Object::List(items.iter().map(|item| bytes(item)).collect())
}

fn set(members: &[&str]) -> Object {
    Object::Set(members.iter().map(|member| bytes(member)).collect())
}

fn hash(fields: &[(&str, &str, Option<i64>)]) -> Object {
    Object::Hash(fields.iter().map(|(name, value, at)| (bytes(name), bytes(value), at.map(TimeMs))).collect())
}

fn sorted_set(members: &[(f64, &str)]) -> Object {
    Object::SortedSet(members.iter().map(|(score, member)| (bytes(member), *score)).collect())
}

fn stream_empty(file: &str) -> Object {
    let readers = StreamGroup {
        name: bytes("readers"),
        last_id: StreamId::default(),
        entries_read: (file == "redis-6.2").then_some(0),
        consumers: vec![],
    };
    Object::Stream(Stream { entries: vec![], state: StreamState { groups: vec![readers], ..StreamState::default() } })
}

fn id(ms: u64, seq: u64) -> StreamId {
    StreamId { ms, seq }
}

fn entry(id: StreamId, fields: &[(&str, &str)]) -> StreamEntry {
    StreamEntry {
        id,
        names: fields.iter().map(|(name, _)| bytes(name)).collect(),
        values: fields.iter().map(|(_, value)| bytes(value)).collect(),
    }
}

fn consumer(name: &str, active_at: Option<TimeMs>, pending: &[(StreamId, i64, u64)]) -> StreamConsumer {
    let pending = pending.iter().map(|(id, at, count)| StreamPending {
        id: *id,
        delivered_at: TimeMs(*at),
        delivery_count: *count,
    });
    StreamConsumer { name: bytes(name), seen_at: TimeMs(0), active_at, pending: pending.collect() }
}

/// Two entries, both pending: the second with ada, and the first too unless it is released.
fn stream_short(is_released: bool) -> Object {
    let (first, second) = ((id(5, 1), 1_700_000_000_000, 1), (id(5, 3), 1_700_000_000_000, 1));
    let seen = Some(TimeMs(0));
    let consumers = if is_released {
        let released = StreamConsumer { name: rdb::NO_CONSUMER.to_vec(), ..consumer("", None, &[first]) };
        vec![consumer("ada", seen, &[second]), released]
    } else {
        vec![consumer("ada", seen, &[first, second])]
    };
    let messages = vec![(bytes("pay"), vec![(bytes("order-7"), id(5, 3))])];
    let producers =
        Some(rdb::StreamProducers { seconds: 100, count_max: 50, added_count: 1, duplicate_count: 0, messages });
    let group = StreamGroup { name: bytes("g"), last_id: id(5, 3), entries_read: Some(3), consumers };
    Object::Stream(Stream {
        entries: vec![entry(id(5, 1), &[("f", "a")]), entry(id(5, 3), &[("g", "b")])],
        state: StreamState {
            last_id: id(5, 3),
            max_deleted_id: id(5, 2),
            entries_added: 3,
            groups: vec![group],
            producers,
        },
    })
}

/// Redis 6.2 does not count deleted entries, and only from 7.2 on is a consumer known to be idle. How much the
/// groups have read no server can say, as the deleted entry is still ahead of them.
fn stream(file: &str) -> Object {
    let counts = file != "redis-6.2";
    let knows_idle = matches!(file, "redis-8.0" | "valkey-9.1");
    let group = |name: &str, last_id, entries_read, consumers| StreamGroup {
        name: bytes(name),
        last_id,
        entries_read,
        consumers,
    };
    let consumers = vec![
        consumer("alice", Some(TimeMs(0)), &[(id(1, 1), 1000, 3)]),
        consumer("bob", Some(TimeMs(0)), &[(id(1, 2), 2000, 1)]),
        consumer("idle", (!knows_idle).then_some(TimeMs(0)), &[]),
    ];
    Object::Stream(Stream {
        entries: vec![
            entry(id(1, 1), &[("a", "1"), ("b", "2")]),
            entry(id(1, 2), &[("a", "3"), ("b", "four")]),
            entry(id(5, 0), &[("other", "x")]),
            entry(id(7, 0), &[("a", "last"), ("b", "0")]),
        ],
        state: StreamState {
            producers: None,
            last_id: id(7, 0),
            max_deleted_id: if counts { id(6, 0) } else { id(0, 0) },
            entries_added: if counts { 5 } else { 4 },
            groups: vec![group("late", id(5, 0), None, vec![]), group("readers", id(1, 2), None, consumers)],
        },
    })
}

/// Puts what has no order in one, and times of day, which differ from capture to capture, at zero.
fn normal(mut object: Object) -> Object {
    match &mut object {
        Object::Set(members) => members.sort(),
        Object::Hash(fields) => fields.sort(),
        Object::Stream(stream) => {
            for consumer in stream.state.groups.iter_mut().flat_map(|group| &mut group.consumers) {
                consumer.seen_at = TimeMs(0);
                consumer.active_at = consumer.active_at.map(|_| TimeMs(0));
            }
        }
        Object::String(_) | Object::List(_) | Object::SortedSet(_) | Object::Json(_) | Object::Bloom(_) => {}
    }
    object
}

#[test]
fn every_payload_of_a_real_server_has_its_known_content() {
    for golden in goldens() {
        let decoded = decode_dump(&golden.payload).unwrap();
        assert_eq!(normal(decoded), normal(content(&golden)), "{} {}", golden.file, golden.name);
    }
}

#[test]
fn all_encodings_are_covered() {
    let mut seen: Vec<u8> = goldens().iter().map(|golden| golden.payload[0]).collect();
    seen.sort_unstable();
    seen.dedup();
    assert_eq!(
        seen,
        [0, 1, 2, 3, 4, 5, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 24, 25, 26, 27, 29, 31, 33, 34, 35]
    );
}

/// Whether what we write for the same content should be what the server wrote, up to the footer's version.
fn is_written_alike(golden: &Golden) -> bool {
    let compressed = matches!(golden.name, "string_lzf" | "list_large_element" | "list_many_nodes");
    let expiring = golden.name.starts_with("hash_expiring");
    // Redis 7.0 wrote scores with 17 digits; since then streams have a later form, which we write only if it is needed.
    let is_of_7_0 = golden.file == "redis-7.0";
    let changed = if is_of_7_0 { golden.name == "sorted_set_small" } else { golden.name == "stream_empty" };
    // Sets of words, hash tables and skip lists are written in orders that carry no meaning; deleted stream entries not at all.
    let unordered =
        matches!(golden.name, "set_words" | "set_long_member" | "hash_long_name" | "sorted_set_long_member" | "stream");
    let known = matches!(golden.file, "redis-7.0" | "redis-8.0" | "valkey-9.1");
    known && !compressed && !changed && !unordered && (!expiring || golden.file == "valkey-9.1")
}

#[test]
fn what_a_real_server_wrote_is_written_again_byte_for_byte() {
    let alike: Vec<Golden> = goldens().into_iter().filter(is_written_alike).collect();
    assert!(30 < alike.len());
    for golden in alike {
        let mut out = Vec::new();
        encode_dump(&decode_dump(&golden.payload).unwrap(), &mut out);
        let [ours, theirs] = [&out, &golden.payload].map(|payload| &payload[..payload.len() - FOOTER_BYTES]);
        assert_eq!(ours, theirs, "{} {}", golden.file, golden.name);
    }
}

#[test]
fn a_payload_redis_7_0_wrote_is_written_again_with_the_same_footer() {
    for golden in goldens().into_iter().filter(|golden| golden.file == "redis-7.0" && is_written_alike(golden)) {
        let mut out = Vec::new();
        encode_dump(&decode_dump(&golden.payload).unwrap(), &mut out);
        assert_eq!(out, golden.payload, "{}", golden.name);
    }
}

#[test]
fn every_payload_cut_or_flipped_anywhere_is_refused() {
    for golden in goldens() {
        for cut in 0..golden.payload.len() {
            assert!(decode_dump(&golden.payload[..cut]).is_err());
        }
        for flip in 0..golden.payload.len() * 8 {
            let mut bent = golden.payload.clone();
            bent[flip / 8] ^= 1 << (flip % 8);
            assert_eq!(decode_dump(&bent), Err(DumpError::VersionOrChecksum));
        }
    }
}

#[test]
fn an_encoding_read_by_the_other_family_is_refused() {
    for golden in goldens().into_iter().filter(|golden| golden.name.starts_with("hash_expiring")) {
        let version_at = golden.payload.len() - FOOTER_BYTES;
        let mut bent = golden.payload.clone();
        bent[version_at] = if golden.file == "valkey-9.1" { 12 } else { 80 };
        assert!(rdb::decode_dump_unchecked(&bent).is_err());
    }
}
