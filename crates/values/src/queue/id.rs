//! Ids of jobs, as clients see them.
//!
//! ```text
//! D-0000000c3k9v2-mail     D, the number in base 32, the name of the queue
//! ```
//!
//! An id has the queue's name because ACKJOB names no queue, but a command must know its keys before it runs.

use super::JobNumber;

const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";
/// 13 digits of 5 bits hold 64 bits.
const DIGIT_COUNT: usize = 13;
/// Bytes in front of the queue's name.
const HEAD_BYTES: usize = 2 + DIGIT_COUNT + 1;

impl JobNumber {
    /// The id of this job of `queue`.
    pub fn id(self, queue: &[u8]) -> Vec<u8> {
        let digit = |place: usize| DIGITS[(self.0 >> (5 * place)) as usize & 31];
        let mut id = Vec::with_capacity(HEAD_BYTES + queue.len());
        id.extend_from_slice(b"D-");
        id.extend((0..DIGIT_COUNT).rev().map(digit));
        id.push(b'-');
        id.extend_from_slice(queue);
        id
    }
}

/// The number and the queue's name in an id.
pub fn parse_id(id: &[u8]) -> Option<(JobNumber, &[u8])> {
    let (head, queue) = id.split_at_checked(HEAD_BYTES)?;
    let digits = head.strip_prefix(b"D-")?.strip_suffix(b"-")?;
    let mut number = 0u64;
    for byte in digits {
        let digit = DIGITS.iter().position(|digit| digit == byte)? as u64;
        number = number.checked_mul(32)?.checked_add(digit)?;
    }
    Some((JobNumber(number), queue))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_read_back_sort_like_their_numbers_and_nothing_else_is_one() {
        let numbers = [0, 1, 31, 32, 7 << 16 | 3, u64::MAX];
        let ids = numbers.map(|number| JobNumber(number).id(b"a-queue"));
        assert!(ids.is_sorted());
        for (id, number) in ids.iter().zip(numbers) {
            assert_eq!(parse_id(id), Some((JobNumber(number), &b"a-queue"[..])));
        }
        assert_eq!(parse_id(&JobNumber(5).id(b"")), Some((JobNumber(5), &b""[..])));
        for wrong in
            [&b""[..], b"D-", b"D-0000000000005", b"d-0000000000005-q", b"D-000000000000u-q", b"D-zzzzzzzzzzzzz-q"]
        {
            assert_eq!(parse_id(wrong), None, "{}", wrong.escape_ascii());
        }
    }
}
