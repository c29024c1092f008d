//! Converts replies of commands for the native API: to raw bytes without copying, or to JSON.

use base::base64;
use base::json::put_string;
use std::io::Write;
use std::ops::Range;
use wire::value::Value;

/// Replies of at least this size are converted in turns.
const LARGE_BYTES_MIN: usize = 128 << 10;
/// Elements and bytes that one turn converts. Other tasks run between two turns.
const TURN_COUNT_MAX: u64 = 512;
const TURN_BYTES_MAX: usize = 256 << 10;

/// Where the bytes of a bulk string are; `None` for any other reply.
pub fn bulk_of(replies: &[u8], reply: Range<usize>) -> Option<Range<usize>> {
    let bulk = bulk_at(replies, reply.start)?;
    assert_eq!(bulk.end + 2, reply.end, "a reply is one bulk string");
    Some(bulk)
}

/// As [`bulk_of`], for a part of a reply that begins at `start`. The next part begins two bytes after its end.
#[inline]
pub fn bulk_at(replies: &[u8], start: usize) -> Option<Range<usize>> {
    let (bytes, from) = number_at(replies, start, b'$')?;
    Some(from..from + bytes as usize)
}

/// Parses a line such as `:17`, which begins with `kind` at `start`. Returns the number and where the next line begins,
/// or `None` for any other line. The replies come from this server, so the line is short.
#[inline]
pub fn number_at(replies: &[u8], start: usize, kind: u8) -> Option<(u64, usize)> {
    let (mut number, mut at) = (0, start + 1);
    if *replies.get(start)? != kind || !replies.get(at)?.is_ascii_digit() {
        return None;
    }
    loop {
        match replies.get(at)? {
            digit @ b'0'..=b'9' => number = number * 10 + u64::from(digit - b'0'),
            b'\r' => return Some((number, at + 2)),
            _ => return None,
        }
        at += 1;
    }
}

/// How bytes become JSON strings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bytes {
    /// As text if they are UTF-8, otherwise as `{"base64": …}`.
    Marked,
    /// All strings in base64, including statuses.
    Base64,
}

/// As [`put_json`], for an encoded reply. While a large array, set or map is converted, other tasks can run.
pub async fn put_reply_json(out: &mut Vec<u8>, reply: &[u8], bytes: Bytes) {
    let start = out.len();
    if reply.len() < LARGE_BYTES_MIN || put_in_slices(out, reply, bytes).await.is_none() {
        out.truncate(start);
        put_json(out, &Value::of_reply(reply), bytes);
    }
}

/// Returns `None` if the reply is not a collection, or is a map that cannot become an object.
async fn put_in_slices(out: &mut Vec<u8>, reply: &[u8], bytes: Bytes) -> Option<()> {
    let line = memchr::memchr(b'\r', reply)?;
    let count = base::number::parse_u64(&reply[1..line])?;
    let is_map = match reply[0] {
        b'*' | b'~' => false,
        b'%' => true,
        _ => return None,
    };
    let mut rest = &reply[line + 2..];
    let (mut turn_ends, mut bytes_left) = (TURN_COUNT_MAX, rest.len());
    out.push(if is_map { b'{' } else { b'[' });
    for index in 0..count {
        if index > 0 {
            out.push(b',');
        }
        if is_map {
            put_string(out, std::str::from_utf8(Value::take_from_reply(&mut rest).as_bytes()?).ok()?);
            out.push(b':');
        }
        put_json(out, &Value::take_from_reply(&mut rest), bytes);
        if turn_ends <= index || TURN_BYTES_MAX <= bytes_left - rest.len() {
            tokio::task::yield_now().await;
            (turn_ends, bytes_left) = (index + TURN_COUNT_MAX, rest.len());
        }
    }
    out.push(if is_map { b'}' } else { b']' });
    Some(())
}

/// Writes a value as JSON. Errors inside it become `{"error": …}`. Numbers that JSON does not have become strings.
pub fn put_json(out: &mut Vec<u8>, value: &Value, bytes: Bytes) {
    match value {
        Value::Simple(text) | Value::Bulk(text) | Value::Verbatim { text, .. } => put_bytes(out, text, bytes),
        Value::Error(text) | Value::BulkError(text) => {
            out.extend_from_slice(b"{\"error\":");
            put_string(out, &String::from_utf8_lossy(text));
            out.push(b'}');
        }
        Value::Integer(number) => _ = write!(out, "{number}"),
        Value::Null | Value::NullArray => out.extend_from_slice(b"null"),
        Value::Double(number) if number.is_finite() => _ = write!(out, "{number}"),
        Value::Double(number) => _ = write!(out, "\"{number}\""),
        Value::Boolean(is_true) => _ = write!(out, "{is_true}"),
        // JSON has no plus sign and no leading zeros.
        Value::BigNumber(digits) if matches!(digits[..], [b'+', ..] | [b'0', _, ..] | [b'-', b'0', _, ..]) => {
            put_bytes(out, digits, Bytes::Marked);
        }
        Value::BigNumber(digits) => out.extend_from_slice(digits),
        Value::Array(values) | Value::Set(values) | Value::Push(values) => {
            put_list(out, values, *b"[]", |out, value| put_json(out, value, bytes));
        }
        Value::Map(pairs) => put_map(out, pairs, bytes),
        Value::Attributed { value, .. } => put_json(out, value, bytes),
    }
}

/// A map whose keys are all text becomes an object, any other map a list of pairs.
fn put_map(out: &mut Vec<u8>, pairs: &[(Value, Value)], bytes: Bytes) {
    let name = |key: &Value| key.as_bytes().and_then(|key| std::str::from_utf8(key).ok()).map(str::to_owned);
    let names: Option<Vec<String>> = pairs.iter().map(|(key, _)| name(key)).collect();
    match names {
        Some(names) => {
            let named: Vec<(String, &Value)> = names.into_iter().zip(pairs.iter().map(|(_, value)| value)).collect();
            put_list(out, &named, *b"{}", |out, (name, value)| {
                put_string(out, name);
                out.push(b':');
                put_json(out, value, bytes);
            });
        }
        None => put_list(out, pairs, *b"[]", |out, (key, value)| {
            out.push(b'[');
            put_json(out, key, bytes);
            out.push(b',');
            put_json(out, value, bytes);
            out.push(b']');
        }),
    }
}

fn put_list<T>(out: &mut Vec<u8>, items: &[T], ends: [u8; 2], mut put: impl FnMut(&mut Vec<u8>, &T)) {
    out.push(ends[0]);
    for (index, item) in items.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        put(out, item);
    }
    out.push(ends[1]);
}

/// Writes a string.
pub fn put_bytes(out: &mut Vec<u8>, text: &[u8], bytes: Bytes) {
    match (bytes, std::str::from_utf8(text)) {
        (Bytes::Marked, Ok(text)) => put_string(out, text),
        (Bytes::Marked, Err(_)) => {
            out.extend_from_slice(b"{\"base64\":\"");
            base64::encode_into(text, out);
            out.extend_from_slice(b"\"}");
        }
        (Bytes::Base64, _) => {
            out.push(b'"');
            base64::encode_into(text, out);
            out.push(b'"');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(reply: &[u8], bytes: Bytes) -> String {
        let mut out = Vec::new();
        put_json(&mut out, &Value::of_reply(reply), bytes);
        String::from_utf8(out).expect("JSON is text")
    }

    #[test]
    fn replies_become_json() {
        for (reply, text) in [
            (&b"+OK\r\n"[..], r#""OK""#),
            (b":-7\r\n", "-7"),
            (b"$-1\r\n", "null"),
            (b"_\r\n", "null"),
            (b",1.5\r\n", "1.5"),
            (b",inf\r\n", r#""inf""#),
            (b"#t\r\n", "true"),
            (b"(123456789012345678901234567890\r\n", "123456789012345678901234567890"),
            (b"*2\r\n$1\r\na\r\n-ERR x\r\n", r#"["a",{"error":"ERR x"}]"#),
            (b"%1\r\n$1\r\na\r\n:1\r\n", r#"{"a":1}"#),
            (b"%1\r\n$1\r\n\xff\r\n:1\r\n", r#"[[{"base64":"/w=="},1]]"#),
            (b"~0\r\n", "[]"),
        ] {
            assert_eq!(json(reply, Bytes::Marked), text);
        }
        assert_eq!(json(b"$2\r\nhi\r\n", Bytes::Base64), r#""aGk=""#);
        assert_eq!(json(b"*2\r\n+OK\r\n+hash\r\n", Bytes::Base64), r#"["T0s=","aGFzaA=="]"#);
    }

    #[tokio::test]
    async fn what_is_written_in_turns_is_the_same_json() {
        let values = ["$1\r\na\r\n", ":7\r\n", "*2\r\n:1\r\n%1\r\n+b\r\n_\r\n", "$1\r\n\"\r\n"];
        for count in [0, 1, 2, 511, 512, 513, 2_000] {
            let elements = |of: usize| (0..of).map(|at| values[at % values.len()]).collect::<String>();
            let pair = |at: usize| format!("+name {at}\r\n{}", values[at % values.len()]);
            let pairs: Vec<String> = (0..count).map(pair).collect();
            for reply in [
                format!("*{count}\r\n{}", elements(count)),
                format!("~{count}\r\n{}", elements(count)),
                format!("%{count}\r\n{}", pairs.concat()),
            ] {
                let mut out = b"before".to_vec();
                put_in_slices(&mut out, reply.as_bytes(), Bytes::Marked).await.expect("a collection");
                assert_eq!(out, [b"before", json(reply.as_bytes(), Bytes::Marked).as_bytes()].concat());
            }
        }
        let mut unnamed = format!("%20000\r\n{}", "+name\r\n+value\r\n".repeat(19_999)).into_bytes();
        unnamed.extend_from_slice(b"$1\r\n\xff\r\n:1\r\n");
        for reply in [unnamed, format!("${0}\r\n{1}\r\n", 200_000, "x".repeat(200_000)).into_bytes()] {
            let mut out = Vec::new();
            put_reply_json(&mut out, &reply, Bytes::Marked).await;
            assert_eq!(out, json(&reply, Bytes::Marked).as_bytes());
        }
    }

    #[test]
    fn bulks_are_found_where_they_lie() {
        let replies = b"+OK\r\n$3\r\nabc\r\n$-1\r\n$0\r\n\r\n";
        assert_eq!(bulk_of(replies, 0..5), None);
        assert_eq!(bulk_of(replies, 5..14).map(|part| &replies[part]), Some(&b"abc"[..]));
        assert_eq!(bulk_of(replies, 14..19), None);
        assert_eq!(bulk_of(replies, 19..25), Some(23..23));
    }
}
