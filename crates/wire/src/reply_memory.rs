//! Reserves the memory of a connection's replies while they are written.
//!
//! Deliberately not here: what a refused command replies (`engine::run`).
//!
//! Invariant: `maxmemory-clients` refuses only the reply to a read. That of a write is counted. It is refused only if it would exhaust the
//! process or the node that receives it, and only while the write has not happened or can be undone.

use budget::{Pool, Reservation};

/// When a reply may be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusable {
    /// It is the reply to a write that has happened.
    Never,
    /// It is the reply to a write that has not happened, or can be undone. It is refused only if it would exhaust the process.
    WhenExhausted,
    /// It is the reply to a read.
    WhenFull,
    /// A read follows a write in one transaction. It is refused only if it exceeds the limit by itself.
    WhenTooLarge,
}

impl Refusable {
    /// Whether the limits of connections refuse it.
    pub(crate) fn is_limited(self) -> bool {
        matches!(self, Refusable::WhenFull | Refusable::WhenTooLarge)
    }
}

/// A large buffer grows by this part of its length. Doubling would hide too much from the measurement, and `ulimit -d` counts capacity.
const GROWTH_DIVISOR: usize = 16;
/// A large buffer has this much capacity beyond its strings, for what is written before the next check.
const SPARE_BYTES_MIN: usize = 2 * budget::UNCOUNTED_BYTES_MAX;

/// The memory of the replies that a connection has not sent. The default has no limit.
#[derive(Debug, Default)]
pub struct ReplyMemory {
    pub(crate) reservation: Reservation,
    /// The buffer may grow to this length without another check.
    pub(crate) covered_bytes: usize,
    /// Memory of replies outside the buffer.
    pub(crate) outside_bytes: usize,
    /// The largest string in the buffer. It counts for at most half the limit, so that any stored value can be read.
    pub(crate) largest_bytes: usize,
    /// The copies that the protocol makes when it translates a reply.
    pub(crate) copy_count: usize,
    /// Whether `client-output-buffer-limit` applies.
    pub has_output_limit: bool,
    is_over_output_limit: bool,
    /// The size of the replies for which the node that receives them has memory. `None` if they need no memory elsewhere.
    pub receiver_bytes_max: Option<usize>,
    /// Whether a reply was refused because it exceeds that size.
    pub has_exceeded_receiver: bool,
    /// Whether a reply that may not be refused is left incomplete if it would exhaust the process.
    pub(crate) may_lose: bool,
    pub(crate) is_lost: bool,
}

impl ReplyMemory {
    /// Memory from `reservation`, for replies that are copied `copy_count` times.
    pub fn new(reservation: Reservation, copy_count: usize) -> ReplyMemory {
        ReplyMemory { reservation, copy_count, ..ReplyMemory::default() }
    }

    /// An empty reservation of the same connection.
    pub fn reservation(&self) -> Reservation {
        self.reservation.sibling()
    }

    /// Whether replies of this size, or a refused one, exceed `client-output-buffer-limit`. The connection must then close.
    #[inline]
    pub fn is_over_output_limit(&self, bytes: impl FnOnce() -> usize) -> bool {
        let bytes_max = self.output_bytes_max();
        bytes_max != usize::MAX && (self.is_over_output_limit || bytes_max < bytes())
    }

    /// The replies have been sent.
    #[inline]
    pub fn release(&mut self) {
        if self.covered_bytes != 0 {
            (self.covered_bytes, self.outside_bytes, self.largest_bytes) = (0, 0, 0);
            self.reservation.force(0);
            self.reservation.protect(false);
        }
    }

    /// Counts a buffer that is complete.
    #[inline]
    pub fn count(&mut self, buffer_bytes: usize) {
        if budget::UNCOUNTED_BYTES_MAX < buffer_bytes {
            self.covered_bytes = self.covered_bytes.max(buffer_bytes);
            self.reservation.force(self.needed_bytes(self.covered_bytes));
        }
    }

    #[inline]
    fn output_bytes_max(&self) -> usize {
        self.reservation.pool().filter(|_| self.has_output_limit).map_or(usize::MAX, Pool::reply_bytes_max)
    }

    /// Whether replies of this size may wait for the client.
    pub(crate) fn allows_output(&mut self, bytes: usize) -> bool {
        self.is_over_output_limit |= self.output_bytes_max() < bytes;
        !self.is_over_output_limit
    }

    /// Whether the node that receives the replies has memory for this many bytes of them.
    pub(crate) fn fits_receiver(&self, bytes: usize) -> bool {
        self.receiver_bytes_max.is_none_or(|bytes_max| bytes <= bytes_max.max(budget::UNMEASURED_BYTES_MAX))
    }

    /// Gives a large `buffer` the capacity for `added_bytes` more. With `is_measured`, returns false if the process lacks that.
    pub(crate) fn enlarge(&self, buffer: &mut Vec<u8>, added_bytes: usize, is_measured: bool) -> bool {
        let end = buffer.len() + added_bytes + SPARE_BYTES_MIN;
        if end <= budget::UNMEASURED_BYTES_MAX.max(buffer.capacity()) {
            return true;
        }
        let grown_bytes = added_bytes + SPARE_BYTES_MIN + buffer.len() / GROWTH_DIVISOR;
        let copied_bytes = end.saturating_sub(self.largest_bytes) * self.copy_count;
        let fits = !is_measured || budget::has_room_to_grow(grown_bytes + copied_bytes, 0);
        if fits {
            buffer.reserve_exact(grown_bytes);
        }
        fits
    }

    /// Reserves memory for a buffer of this length, and for `added_bytes` more outside it. Returns false if that is refused.
    pub(crate) fn cover(&mut self, buffer_bytes: usize, added_bytes: usize, refusable: Refusable) -> bool {
        let covered_bytes = (buffer_bytes + 1).next_multiple_of(budget::UNCOUNTED_BYTES_MAX).max(self.covered_bytes);
        let bytes = self.needed_bytes(covered_bytes) + added_bytes;
        if refusable != Refusable::WhenFull && (self.reservation.prepare(bytes) || !refusable.is_limited()) {
            self.reservation.protect(true);
            self.reservation.force(bytes);
        } else if !self.reservation.resize(bytes) {
            return false;
        }
        if self.covered_bytes.checked_ilog2() < covered_bytes.checked_ilog2() {
            budget::expect_work(covered_bytes, 2);
        }
        (self.covered_bytes, self.outside_bytes) = (covered_bytes, self.outside_bytes + added_bytes);
        true
    }

    fn needed_bytes(&self, buffer_bytes: usize) -> usize {
        let (largest, weight) = (self.largest_bytes.min(buffer_bytes), 1 + self.copy_count);
        let largest_max = self.reservation.pool().map_or(usize::MAX, |pool| pool.bytes_max() / 2);
        (largest * weight).min(largest_max) + (buffer_bytes - largest) * weight + self.outside_bytes
    }

    /// The part of a value that counts for one of its owners. Even the largest stored value can be read.
    pub fn share_of(&self, value_bytes: usize, owner_count: usize) -> usize {
        (value_bytes / owner_count).min(self.reservation.pool().map_or(usize::MAX, |pool| pool.bytes_max() / 3))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::{Protocol, Reply};

    /// Each writes one element.
    const ELEMENTS: [fn(&mut Reply<'_>); 9] = [
        |reply| reply.integer(1),
        |reply| reply.integer(-1_000_000),
        |reply| reply.array(50),
        |reply| reply.map(1_000_000),
        |reply| reply.null(),
        |reply| reply.double(1.5),
        |reply| reply.simple("text"),
        |reply| reply.verbatim(*b"txt", b"text"),
        |reply| reply.bulk(b"text"),
    ];
    /// So many elements are at least three times as large as a buffer that is never refused. That buffer can double once more.
    const COUNT: usize = budget::UNMEASURED_BYTES_MAX;

    #[test]
    fn no_kind_of_element_grows_a_refused_reply() {
        // An earlier buffer of a script may have been larger than this one.
        let cases = ELEMENTS.iter().enumerate().flat_map(|case| [(case, 0), (case, 1 << 30)]);
        for ((index, element), covered_bytes) in cases {
            let mut out = Vec::new();
            let mut memory = ReplyMemory { receiver_bytes_max: Some(0), covered_bytes, ..Default::default() };
            let mut reply = Reply::new(&mut out, Protocol::Resp3).limited(&mut memory, true);
            let start = reply.mark();
            (0..COUNT).for_each(|_| element(&mut reply));
            assert!(reply.is_refused(), "{index}");
            assert!(reply.since(start).len() < budget::UNMEASURED_BYTES_MAX * 2, "{index}");
            reply.rewind(start);
            reply.error("OOM");
            assert_eq!(out, b"-OOM\r\n");
        }
    }

    #[test]
    fn the_reply_to_a_write_that_has_happened_is_complete_unless_it_may_be_lost() {
        budget::on_large_allocation(|_, _| false);
        let _scope = budget::PromiseScope;
        let large = vec![0; 2 * budget::UNMEASURED_BYTES_MAX];
        for may_lose in [false, true] {
            let (mut out, mut memory) = (Vec::new(), ReplyMemory { receiver_bytes_max: Some(0), ..Default::default() });
            let mut reply = Reply::new(&mut out, Protocol::Resp3).limited(&mut memory, false);
            if may_lose {
                reply.allow_loss();
            }
            reply.bulk(&large);
            assert_eq!((reply.is_refused(), reply.take_loss(), reply.take_loss()), (false, may_lose, false));
            assert_eq!(out.len() < large.len(), may_lose);
        }
    }
}
