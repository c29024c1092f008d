//! Encodes a key as one line of JSON.
//!
//! ```json
//! {"db":0,"key":"user:1","type":"hash","value":[["name","Ada"]],"expires_ms":1766505600000}
//! ```
//! Strings that are not UTF-8 are `{"base64":"…"}`. A hash is a list of fields, `[name, value]` or `[name, value,
//! expires_ms]`; a sorted set is a list of `[member, score]`. A stream also has a member `state`, with its counters,
//! consumers and pending entries. A JSON document is a string with its text, so that no reader rounds its numbers. A Bloom filter
//! is `{"header":…,"bits":…}`. `import/json_lines.rs` reads this format.

use base::TimeMs;
use base::base64;
use base::json::put_string;
use base::number::format_f64;
use rdb::{Object, Part, StreamId, StreamMessage, StreamProducers, StreamState};
use std::fmt::Write;

/// The JSON object for a key, followed by a newline. The texts of a collection's parts form its line together.
pub(super) fn line(db: u64, name: &[u8], object: &Object, part: Part, expires: Option<TimeMs>) -> String {
    let kind = match object {
        Object::String(_) => "string",
        Object::List(_) => "list",
        Object::Set(_) => "set",
        Object::Hash(_) => "hash",
        Object::SortedSet(_) => "zset",
        Object::Stream(_) => "stream",
        Object::Json(_) => "json",
        Object::Bloom(_) => "bloom",
    };
    let mut out = String::new();
    if part.is_first {
        let _ = write!(out, "{{\"db\":{db},\"key\":");
        put_text(&mut out, name);
        let _ = write!(out, ",\"type\":\"{kind}\",\"value\":");
        if matches!(object, Object::Stream(_)) {
            out.push_str("{\"entries\":");
        }
    }
    put_value(&mut out, object);
    // The parts share one pair of brackets.
    if !part.is_first {
        out.replace_range(..1, ",");
    }
    if !part.is_last {
        out.pop();
        return out;
    }
    if let Object::Stream(stream) = object {
        put_state(&mut out, &stream.state);
    }
    if let Some(at) = expires {
        let _ = write!(out, ",\"expires_ms\":{}", at.0);
    }
    out.push_str("}\n");
    out
}

/// Writes a string, or the array of a collection's elements.
fn put_value(out: &mut String, object: &Object) {
    match object {
        Object::String(bytes) | Object::Json(bytes) => put_text(out, bytes),
        Object::Bloom(filter) => {
            out.push_str("{\"header\":");
            put_text(out, &filter.shape.encode());
            out.push_str(",\"bits\":");
            put_text(out, &filter.bits);
            out.push('}');
        }
        Object::List(elements) | Object::Set(elements) => put_all(out, elements, |out, element| put_text(out, element)),
        Object::Hash(fields) => put_all(out, fields, |out, (name, value, expires)| {
            put_pair(out, name, |out| {
                put_text(out, value);
                if let Some(at) = expires {
                    let _ = write!(out, ",{}", at.0);
                }
            });
        }),
        Object::SortedSet(members) => put_all(out, members, |out, (member, score)| {
            put_pair(out, member, |out| {
                let text = String::from_utf8_lossy(format_f64(*score).as_bytes()).into_owned();
                // JSON has no infinity.
                let _ = if score.is_finite() { write!(out, "{text}") } else { write!(out, "\"{text}\"") };
            });
        }),
        Object::Stream(stream) => {
            put_all(out, &stream.entries, |out, entry| {
                let _ = write!(out, "[\"{}\",", id(entry.id));
                let fields: Vec<(&Vec<u8>, &Vec<u8>)> = entry.names.iter().zip(&entry.values).collect();
                put_all(out, &fields, |out, (name, value)| put_pair(out, name, |out| put_text(out, value)));
                out.push(']');
            });
        }
    }
}

/// Writes what a stream has after its entries. Both lists of groups have the same order.
fn put_state(out: &mut String, state: &StreamState) {
    out.push_str(",\"groups\":");
    put_all(out, &state.groups, |out, group| {
        put_pair(out, &group.name, |out| {
            let _ = write!(out, "\"{}\"", id(group.last_id));
        });
    });
    out.push('}');
    let (last, deleted, added) = (id(state.last_id), id(state.max_deleted_id), state.entries_added);
    let _ =
        write!(out, r#","state":{{"last_id":"{last}","max_deleted_id":"{deleted}","entries_added":{added},"groups":"#);
    put_all(out, &state.groups, |out, group| {
        let _ = write!(out, r#"{{"entries_read":{},"consumers":"#, or_null(group.entries_read));
        put_all(out, &group.consumers, |out, consumer| {
            out.push_str(r#"{"name":"#);
            put_text(out, &consumer.name);
            let (seen, active) = (consumer.seen_at.0, or_null(consumer.active_at.map(|at| at.0)));
            let _ = write!(out, r#","seen_ms":{seen},"active_ms":{active},"pending":"#);
            put_all(out, &consumer.pending, |out, pending| {
                let _ = write!(out, r#"["{}",{},{}]"#, id(pending.id), pending.delivered_at.0, pending.delivery_count);
            });
            out.push('}');
        });
        out.push('}');
    });
    state.producers.iter().for_each(|producers| put_producers(out, producers));
    out.push('}');
}

fn put_producers(out: &mut String, producers: &StreamProducers) {
    let StreamProducers { seconds, count_max, added_count, duplicate_count, messages } = producers;
    let _ = write!(out, r#","producers":{{"duration":{seconds},"maxsize":{count_max},"added":{added_count},"#);
    let _ = write!(out, r#""duplicates":{duplicate_count},"messages":"#);
    let put_message = |out: &mut String, (message, entry): &StreamMessage| {
        put_pair(out, message, |out| _ = write!(out, "\"{}\"", id(*entry)));
    };
    put_all(out, messages, |out, (producer, own)| put_pair(out, producer, |out| put_all(out, own, put_message)));
    out.push('}');
}

fn or_null(number: Option<impl ToString>) -> String {
    number.map_or_else(|| "null".to_owned(), |number| number.to_string())
}

fn id(id: StreamId) -> String {
    format!("{}-{}", id.ms, id.seq)
}

fn put_all<T>(out: &mut String, items: &[T], put: impl Fn(&mut String, &T)) {
    out.push('[');
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(',');
        }
        put(out, item);
    }
    out.push(']');
}

fn put_pair(out: &mut String, name: &[u8], put_rest: impl FnOnce(&mut String)) {
    out.push('[');
    put_text(out, name);
    out.push(',');
    put_rest(out);
    out.push(']');
}

pub(super) fn put_text(out: &mut String, bytes: &[u8]) {
    let mut text = Vec::new();
    if let Ok(plain) = std::str::from_utf8(bytes) {
        put_string(&mut text, plain);
    } else {
        text.extend_from_slice(b"{\"base64\":\"");
        base64::encode_into(bytes, &mut text);
        text.extend_from_slice(b"\"}");
    }
    out.push_str(&String::from_utf8_lossy(&text));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_is_a_line_of_json() {
        let text = |text: &str| text.as_bytes().to_vec();
        let cases = [
            (Object::String(text("a\"b")), r#""a\"b""#),
            (Object::String(vec![0xff]), r#"{"base64":"/w=="}"#),
            (Object::List(vec![text("1"), text("2")]), r#"["1","2"]"#),
            (
                Object::Hash(vec![(text("f"), text("v"), None), (text("g"), text("w"), Some(TimeMs(9)))]),
                r#"[["f","v"],["g","w",9]]"#,
            ),
            (Object::SortedSet(vec![(text("a"), 1.5), (text("b"), f64::INFINITY)]), r#"[["a",1.5],["b","inf"]]"#),
        ];
        for (object, value) in cases {
            let line = line(3, b"k", &object, Part::WHOLE, Some(TimeMs(7)));
            let parsed: serde_json::Value = serde_json::from_str(&line).unwrap();
            assert_eq!(parsed["value"], serde_json::from_str::<serde_json::Value>(value).unwrap(), "{line}");
            assert_eq!((&parsed["db"], &parsed["key"], &parsed["expires_ms"]), (&3.into(), &"k".into(), &7.into()));
        }
    }
}
