//! Conversion between job ids and gearman's job handles.
//!
//! ```text
//! D-0000000c3k9v2-mail   the id        H:0000000c3k9v2:mail                  its handle
//!                                      H:0000000c3k9v2#1f0c…                 if the name of the queue is long: its hash
//! ```
//!
//! Clients reserve 64 bytes for a handle, with a final zero.

use ring::digest::{SHA256, digest};

/// Longest handle.
const HANDLE_BYTES_MAX: usize = 63;
/// Bytes of an id in front of the queue's name: `D-`, 13 digits and `-`.
const ID_HEAD_BYTES: usize = 16;

/// A parsed job handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ParsedHandle {
    /// The job's id.
    Id(Vec<u8>),
    /// The beginning of its id, and the hash of its queue's name.
    Hashed(Vec<u8>, String),
}

/// The handle of the job with this id.
pub fn of_id(id: &[u8]) -> Vec<u8> {
    let (head, queue) = id.split_at(ID_HEAD_BYTES);
    let digits = &head[2..ID_HEAD_BYTES - 1];
    if id.len() <= HANDLE_BYTES_MAX {
        return [b"H:", digits, b":", queue].concat();
    }
    [b"H:", digits, b"#", hash(queue).as_bytes()].concat()
}

/// Parses a handle. Returns `None` if it is malformed.
pub fn read(handle: &[u8]) -> Option<ParsedHandle> {
    let (head, rest) = handle.split_at_checked(ID_HEAD_BYTES)?;
    let head_of_id = |digits: &[u8]| [b"D-", digits, b"-"].concat();
    match head.strip_prefix(b"H:")? {
        [digits @ .., b':'] => Some(ParsedHandle::Id([&head_of_id(digits), rest].concat())),
        [digits @ .., b'#'] => Some(ParsedHandle::Hashed(head_of_id(digits), String::from_utf8(rest.to_vec()).ok()?)),
        _ => None,
    }
}

/// The hash of a queue's name in a handle.
pub fn hash(queue: &[u8]) -> String {
    let digest = digest(&SHA256, queue);
    let half = digest.as_ref()[..16].try_into().expect("a digest has 32 bytes");
    format!("{:032x}", u128::from_be_bytes(half))
}

#[cfg(test)]
mod tests {
    use super::*;
    use values::queue::JobNumber;

    #[test]
    fn a_handle_leads_back_to_its_job_and_is_never_too_long() {
        for queue_bytes in [0, 1, 47, 48, 500] {
            let queue = vec![b'q'; queue_bytes];
            let id = JobNumber(7 << 16).id(&queue);
            let handle = of_id(&id);
            assert!(handle.len() <= HANDLE_BYTES_MAX, "{queue_bytes}");
            match read(&handle).expect("a handle") {
                ParsedHandle::Id(read) => assert_eq!((read, queue_bytes <= 47), (id, true)),
                ParsedHandle::Hashed(head, hashed) => {
                    assert_eq!(([&head[..], &queue].concat(), queue_bytes <= 47, hashed), (id, false, hash(&queue)));
                }
            }
        }
        for wrong in [&b""[..], b"H:vm:1", b"H:lap:0000000000", b"D-0000000c3k9v2-mail"] {
            assert_eq!(read(wrong), None);
        }
    }
}
