//! The input that a new session would need, and how much of it the present session may have.
//!
//! ```text
//! kept frames │ sent, but not reported as handled │ not sent
//!             ▲ offset
//! ```
//!
//! *Kept frames* were handled, but their messages are not stored: they are incomplete, blocked, or in an open transaction.
//!
//! Invariant: a *barrier* is the only frame that is sent and not reported as handled. So a method that is repeated, such as
//! a queue.purge that has found no message, never undoes a later one of its connection.

use base::Truncated;
use wire::amqp::{self, Frame, FrameKind, MethodKind};

/// With this much unhandled input, the proxy stops reading. It asks for a report at half of it.
const INPUT_BYTES_MAX: usize = 512 << 10;
/// Memory that an idle connection keeps for its input.
const IDLE_BYTES_MAX: usize = 16 << 10;

/// What a frame means for a repetition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It is a part of a published message.
    Content,
    /// Its repetition is recognized, by a receipt or by the leases.
    Repeatable,
    Barrier,
}

fn role_of(frame: &Frame<'_>) -> Role {
    use MethodKind::{Ack, Get, Nack, Publish, Reject, TxCommit};
    match (frame.kind, frame.method_kind()) {
        (FrameKind::Header | FrameKind::Body, _) | (_, Some(Publish)) => Role::Content,
        (FrameKind::Heartbeat, _) | (_, Some(Get | Ack | Reject | Nack | TxCommit)) => Role::Repeatable,
        _ => Role::Barrier,
    }
}

/// Whether a method is a request about an exchange or a queue.
fn is_topology_request(method: MethodKind) -> bool {
    use MethodKind as Kind;
    matches!(method, Kind::ExchangeDeclare | Kind::ExchangeDelete | Kind::ExchangeBind | Kind::ExchangeUnbind)
        || matches!(
            method,
            Kind::QueueDeclare | Kind::QueueDelete | Kind::QueuePurge | Kind::QueueBind | Kind::QueueUnbind
        )
}

/// Whether a session may leave a receipt for a frame.
fn may_write(frame: &Frame<'_>) -> bool {
    role_of(frame) == Role::Content
        || frame.method_kind().is_some_and(|method| method == MethodKind::TxCommit || is_topology_request(method))
}

/// Whether a frame of a client that has left could undo a later change, or take messages: it is a method on an exchange or a
/// queue, basic.consume or basic.get.
pub fn is_harmful_if_late(frame: &Frame<'_>) -> bool {
    frame
        .method_kind()
        .is_some_and(|method| matches!(method, MethodKind::Consume | MethodKind::Get) || is_topology_request(method))
}

struct KeptFrame {
    channel: u16,
    /// The offset after it.
    end: u64,
    bytes: Vec<u8>,
}

/// The input of a proxy.
#[derive(Default)]
pub struct Backlog {
    /// The bytes from `offset` on. The proxy appends to them.
    pub input: Vec<u8>,
    frame_bytes_max: usize,
    offset: u64,
    sent_bytes: usize,
    has_sent_barrier: bool,
    /// A barrier holds the next frame back.
    is_held: bool,
    /// The offset up to which a report was requested.
    requested: u64,
    kept: Vec<KeptFrame>,
    kept_bytes: usize,
    /// The channels of the kept frames, as last reported.
    unstored: Vec<(u16, u64)>,
    /// The frames before this offset were not kept, for lack of memory.
    forgotten: u64,
}

impl Backlog {
    /// A backlog that begins with what the client has sent after connection.open.
    pub fn new(input: Vec<u8>, frame_bytes_max: usize) -> Backlog {
        Backlog { input, frame_bytes_max, ..Backlog::default() }
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        self.input.len() + self.kept_bytes + size_of_val(&self.kept[..])
    }

    /// Drops the kept frames. No new session can continue until their messages are stored.
    pub fn forget_kept(&mut self) {
        self.kept = Vec::new();
        self.kept_bytes = 0;
        self.forgotten = self.offset;
    }

    /// Whether it has all that a new session needs.
    pub fn is_whole(&self) -> bool {
        self.unstored.iter().all(|(_, first)| self.forgotten < *first)
    }

    /// Drops the unsent input from the first frame on that [is harmful if late](is_harmful_if_late). Returns whether there is one.
    pub fn drop_from_first_change(&mut self) -> bool {
        let mut end = self.sent_bytes;
        while let Ok(Some((frame, bytes))) = amqp::read(&self.input[end..], self.frame_bytes_max) {
            if is_harmful_if_late(&frame) {
                self.input.truncate(end);
                return true;
            }
            end += bytes;
        }
        false
    }

    /// Whether more may be read from the client.
    pub fn has_room(&self) -> bool {
        self.input.len() < INPUT_BYTES_MAX
    }

    /// Whether the session has input for which it may leave a receipt: a message, tx.commit, or a method on an exchange or a queue.
    pub fn has_sent_writes(&self) -> bool {
        let mut sent = &self.input[..self.sent_bytes];
        while let Ok(Some((frame, bytes))) = amqp::read(sent, self.frame_bytes_max) {
            if may_write(&frame) {
                return true;
            }
            sent = &sent[bytes..];
        }
        !self.kept.is_empty()
    }

    /// Returns the frames that may be sent now, and counts them as sent.
    pub fn take_sendable(&mut self) -> &[u8] {
        let start = self.sent_bytes;
        self.is_held = false;
        loop {
            let rest = &self.input[self.sent_bytes..];
            let (is_barrier, bytes) = match amqp::read(rest, self.frame_bytes_max) {
                Ok(Some((frame, bytes))) => (role_of(&frame) == Role::Barrier, bytes),
                Ok(None) => break,
                // The session reports the error.
                Err(_) => (true, rest.len()),
            };
            if self.sent_bytes != 0 && (is_barrier || self.has_sent_barrier) {
                self.is_held = true;
                break;
            }
            self.has_sent_barrier = is_barrier;
            self.sent_bytes += bytes;
        }
        &self.input[start..self.sent_bytes]
    }

    /// The input that was not sent, for a connection that no other session will continue.
    pub fn take_rest(&mut self) -> &[u8] {
        let start = std::mem::replace(&mut self.sent_bytes, self.input.len());
        &self.input[start..]
    }

    /// Returns whether a report must be requested now, and counts it as requested.
    pub fn take_request(&mut self) -> bool {
        let is_needed = self.is_held || INPUT_BYTES_MAX / 2 <= self.sent_bytes;
        let is_due = is_needed && self.requested <= self.offset;
        if is_due {
            self.requested = self.offset + self.sent_bytes as u64;
        }
        is_due
    }

    /// Forgets the input before `handled`, except the frames of `unstored` messages.
    pub fn advance(&mut self, handled: u64, unstored: Vec<(u16, u64)>) -> Result<(), Truncated> {
        let count = handled.checked_sub(self.offset).filter(|count| *count <= self.sent_bytes as u64);
        let count = count.ok_or(Truncated)? as usize;
        let is_unstored = |channel: u16, end: u64| {
            unstored.binary_search_by_key(&channel, |(number, _)| *number).is_ok_and(|at| unstored[at].1 <= end)
        };
        if unstored != self.unstored {
            self.kept.retain(|frame| is_unstored(frame.channel, frame.end));
            self.kept.shrink_to_fit();
            self.kept_bytes = self.kept.iter().map(|frame| frame.bytes.len()).sum();
        }
        let mut at = 0;
        while !unstored.is_empty()
            && let Ok(Some((frame, bytes))) = amqp::read(&self.input[at..count], self.frame_bytes_max)
        {
            let end = self.offset + (at + bytes) as u64;
            if role_of(&frame) == Role::Content && is_unstored(frame.channel, end) {
                self.kept.push(KeptFrame { channel: frame.channel, end, bytes: self.input[at..at + bytes].to_vec() });
                self.kept_bytes += bytes;
            }
            at += bytes;
        }
        self.unstored = unstored;
        self.offset = handled;
        self.sent_bytes -= count;
        self.input.drain(..count);
        if self.input.is_empty() {
            self.input.shrink_to(IDLE_BYTES_MAX);
        }
        Ok(())
    }

    /// Makes everything unsent, with the kept frames in front. Returns the new offset.
    ///
    /// Receipts name a write by the offset after its last frame, and no such offset changes. Among the kept frames only a blocked
    /// message writes, and that is the last of them.
    pub fn rewind(&mut self) -> u64 {
        let mut input = Vec::with_capacity(self.kept_bytes + self.input.len());
        for frame in self.kept.drain(..) {
            input.extend(frame.bytes);
        }
        let offset = self.offset - input.len() as u64;
        input.append(&mut self.input);
        *self = Backlog { offset, ..Backlog::new(input, self.frame_bytes_max) };
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn method(channel: u8, kind: MethodKind) -> Vec<u8> {
        let (class, number) = kind.id();
        vec![1, 0, channel, 0, 0, 0, 4, 0, class as u8, 0, number as u8, 0xCE]
    }

    #[test]
    fn a_barrier_is_sent_alone() {
        let publishes = method(1, MethodKind::Publish).repeat(2);
        let delete = method(1, MethodKind::QueueDelete);
        let mut backlog = Backlog::new([&publishes[..], &delete, &publishes].concat(), 4096);
        for (expected, handled) in [(&publishes, 24), (&delete, 36)] {
            assert_eq!(backlog.take_sendable(), expected);
            assert!(backlog.take_request());
            assert!(backlog.take_sendable().is_empty());
            assert!(!backlog.take_request());
            assert_eq!(backlog.advance(handled + 1, Vec::new()), Err(Truncated));
            backlog.advance(handled, Vec::new()).unwrap();
        }
        assert_eq!(backlog.take_sendable(), publishes);
    }

    #[test]
    fn a_rewind_repeats_unstored_messages_and_keeps_the_offsets_of_unhandled_frames() {
        let publish = method(1, MethodKind::Publish);
        let commit = method(1, MethodKind::TxCommit);
        let input =
            [&publish[..], &publish, &method(2, MethodKind::Publish), &method(1, MethodKind::Ack), &commit].concat();
        let mut backlog = Backlog::new(input, 4096);
        assert_eq!(backlog.take_sendable().len(), 60);
        for first_end in [24, 48] {
            backlog.advance(48, vec![(1, first_end)]).unwrap();
            assert_eq!(backlog.rewind(), 36);
            assert_eq!(backlog.take_sendable(), [&publish[..], &commit].concat());
        }
        backlog.advance(60, Vec::new()).unwrap();
        assert!(!backlog.has_sent_writes());
    }
}
