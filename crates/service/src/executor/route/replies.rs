//! Takes apart the encoded replies that other nodes send.

use crate::socket::End;
use wire::value::{Decoded, Value};

/// Decodes a reply of another node.
pub(super) fn decode(reply: &[u8]) -> Result<Value, End> {
    match Value::decode(reply) {
        Ok(Decoded::Value { value, .. }) => Ok(value),
        _ => Err(End::Io),
    }
}

/// About the size of a value when it is encoded. It is no less for strings and lists of them.
pub(super) fn expected_bytes(value: &Value) -> usize {
    let bulk_bytes = |bytes: usize| bytes + bytes.checked_ilog10().unwrap_or(0) as usize + "$0\r\n\r\n".len();
    let own_bytes = bulk_bytes(value.as_bytes().map_or(0, <[u8]>::len));
    value.elements().iter().map(expected_bytes).sum::<usize>() + own_bytes + value.elements().len().min(16)
}

/// The size of the first reply, at any depth of nesting. `None` if it is incomplete.
pub(in crate::executor) fn reply_bytes(replies: &[u8]) -> Option<usize> {
    let mut bytes = 0;
    let mut open_count = 1;
    while 0 < open_count {
        let rest = replies.get(bytes..)?;
        let line = &rest[..memchr::memchr(b'\r', rest)?];
        let (kind, text) = line.split_first()?;
        bytes += line.len() + 2;
        open_count -= 1;
        match (kind, base::number::parse_u64(text).map(|count| count as usize)) {
            (b'$' | b'=' | b'!', Some(count)) => bytes += count + 2,
            (b'*' | b'~' | b'>', Some(count)) => open_count += count,
            (b'%', Some(count)) => open_count += 2 * count,
            (b'|', Some(count)) => open_count += 2 * count + 1,
            _ => {}
        }
    }
    (bytes <= replies.len()).then_some(bytes)
}

/// The elements of an array.
pub(super) fn after_head(array: &[u8]) -> &[u8] {
    memchr::memchr(b'\n', array).map_or(&[], |end| &array[end + 1..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_strings_does_not_outgrow_its_expected_size() {
        for (count, bytes) in [(0, 0), (1, 9), (10, 10), (1000, 0), (3, 100_000)] {
            let (value, mut out) = (Value::Array(vec![Value::Bulk(vec![0; bytes]); count]), Vec::new());
            value.encode(&mut wire::reply::Reply::new(&mut out, wire::reply::Protocol::Resp2));
            assert!((out.len()..out.len() + 32).contains(&expected_bytes(&value)), "{count} of {bytes} bytes");
        }
    }

    #[test]
    fn a_reply_ends_after_its_nested_elements() {
        for reply in
            [":3\r\n", "$-1\r\n", "$4\r\n*1\r\n\r\n", "*2\r\n%1\r\n+a\r\n_\r\n*0\r\n", "|1\r\n+a\r\n+b\r\n#t\r\n"]
        {
            assert_eq!(reply_bytes(format!("{reply}+next\r\n").as_bytes()), Some(reply.len()), "{reply}");
            assert!((0..reply.len()).all(|cut| reply_bytes(&reply.as_bytes()[..cut]).is_none()), "{reply}");
        }
    }
}
