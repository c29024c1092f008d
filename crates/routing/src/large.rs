//! A command whose large arguments stay in the buffer that has received them.
//!
//! A call to this node runs it from there. For another node, it is encoded piece by piece while it is sent. So a node holds a
//! command once, wherever that runs.
//!
//! Invariant: the pieces together are what [`Call::put_command`](crate::call::Call::put_command) appends.

use base::codec::put_varint;
use engine::run::Resolved;
use keyspace::SHARED_BYTES_MIN;
use std::sync::Arc;
use wire::args::{Args, Ranges};

/// A piece ends when it has about this size.
const PIECE_BYTES: usize = 64 << 10;

/// A command, and the buffer with its arguments.
pub struct LargeCommand {
    /// Its row.
    pub resolved: Resolved,
    /// Keys may refer to this buffer instead of copying a value.
    pub buffer: Arc<Vec<u8>>,
    ranges: Ranges,
}

impl std::fmt::Debug for LargeCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} in {} bytes", self.resolved.spec.name, self.buffer.len())
    }
}

/// Whether a command is worth a [`LargeCommand`].
#[inline]
pub fn is_large(args: &Args<'_>) -> bool {
    SHARED_BYTES_MIN <= args.within_bytes()
        && SHARED_BYTES_MIN <= args.iter().map(|arg| arg.len() + size_of::<usize>()).sum()
}

impl LargeCommand {
    /// Returns `None` if the command is small, or if an argument is not in `buffer`.
    pub fn new(resolved: &Resolved, args: &Args<'_>, buffer: Option<&Arc<Vec<u8>>>) -> Option<Arc<LargeCommand>> {
        let buffer = buffer.filter(|_| is_large(args))?;
        let mut ranges = Ranges::new();
        for arg in args.iter() {
            let offset = arg.as_ptr().addr().checked_sub(buffer.as_ptr().addr())?;
            buffer.get(offset..offset + arg.len())?;
            ranges.place(offset, arg.len());
        }
        Some(Arc::new(LargeCommand { resolved: *resolved, buffer: Arc::clone(buffer), ranges }))
    }

    /// Its arguments, beginning with its name.
    pub fn args(&self) -> Args<'_> {
        self.ranges.args(&self.buffer)
    }

    /// The memory that it needs besides the buffer.
    pub fn positions_bytes(&self) -> usize {
        self.ranges.count() * 2 * size_of::<usize>()
    }

    /// The size of its encoding.
    pub fn encoded_bytes(&self) -> usize {
        let varint_bytes = |number: usize| (number | 1).bit_width().div_ceil(7) as usize;
        let sizes = (0..self.ranges.count()).map(|index| self.sent_argument(index).len());
        varint_bytes(self.ranges.count()) + sizes.map(|bytes| varint_bytes(bytes) + bytes).sum::<usize>()
    }

    /// Its encoding.
    pub fn pieces(self: Arc<Self>) -> impl Iterator<Item = Vec<u8>> + Send {
        // The next argument, and how many of its bytes are in earlier pieces.
        let (mut index, mut done_bytes) = (0, 0);
        std::iter::from_fn(move || {
            let mut piece = Vec::new();
            if (index, done_bytes) == (0, 0) {
                put_varint(&mut piece, self.ranges.count() as u64);
            }
            while index < self.ranges.count() && piece.len() < PIECE_BYTES {
                let arg = self.sent_argument(index);
                if done_bytes == 0 {
                    put_varint(&mut piece, arg.len() as u64);
                }
                let end = arg.len().min(done_bytes + PIECE_BYTES);
                piece.extend_from_slice(&arg[done_bytes..end]);
                (index, done_bytes) = if end == arg.len() { (index + 1, 0) } else { (index, end) };
            }
            (!piece.is_empty()).then_some(piece)
        })
    }

    fn sent_argument(&self, index: usize) -> &[u8] {
        if index == 0 { crate::call::spelling(&self.resolved, &self.args()) } else { self.args().at(index) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Call;

    /// A command with the row of RPUSH, and its buffer.
    fn command(args: &[Vec<u8>]) -> (Resolved, Ranges, Arc<Vec<u8>>) {
        let mut ranges = Ranges::new();
        let mut offset = 0;
        for arg in args {
            ranges.place(offset, arg.len());
            offset += arg.len();
        }
        (Resolved::of(engine::table(), "rpush"), ranges, Arc::new(args.concat()))
    }

    #[test]
    fn the_pieces_are_small_and_add_up_to_the_encoding_of_a_copy() {
        let edges = [0, 127, 128, PIECE_BYTES - 1, PIECE_BYTES, PIECE_BYTES + 1, 0, 5 * PIECE_BYTES, 0];
        for sizes in [&edges[..], &vec![7; 100_000]] {
            let elements = sizes.iter().map(|bytes| (0..*bytes).map(|index| (index % 251) as u8).collect());
            let all: Vec<Vec<u8>> = [b"renamed".to_vec()].into_iter().chain(elements).collect();
            let (resolved, ranges, buffer) = command(&all);
            let large = LargeCommand::new(&resolved, &ranges.args(&buffer), Some(&buffer)).unwrap();
            let mut copy = Vec::new();
            Call::put_command(&mut copy, "rpush", all[1..].iter().map(Vec::as_slice));
            assert_eq!(large.encoded_bytes(), copy.len());
            let pieces: Vec<_> = large.pieces().collect();
            assert!(pieces.iter().all(|piece| piece.len() < 3 * PIECE_BYTES));
            assert!(pieces.concat() == copy);
        }
    }

    #[test]
    fn a_small_command_or_one_in_another_buffer_is_not_shared() {
        let (resolved, ranges, buffer) = command(&[b"rpush".to_vec(), b"key".to_vec(), vec![0; SHARED_BYTES_MIN]]);
        let args = ranges.args(&buffer);
        assert!(LargeCommand::new(&resolved, &args, Some(&buffer)).is_some());
        assert!(LargeCommand::new(&resolved, &args.take(2), Some(&buffer)).is_none());
        assert!(LargeCommand::new(&resolved, &args, Some(&Arc::new(buffer.to_vec()))).is_none());
    }
}
