//! The image of a queue: the effects that build it from an empty one.

use super::{Queue, QueueCursor};
use crate::effect::{Effect, NAMELESS};
use base::{Reader, Truncated};

impl Queue {
    /// Appends its image.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let is_last = QueueCursor::new(self).put_piece(self, usize::MAX, out);
        assert!(is_last, "a piece without a limit holds everything");
    }

    /// Rebuilds a queue from its image.
    pub(crate) fn decode(image: &[u8]) -> Result<Queue, Truncated> {
        let mut queue = Queue::default();
        let mut reader = Reader::new(image);
        while !reader.is_empty() {
            let (0, Effect::Queue { key: NAMELESS, change }) = Effect::decode(&mut reader)? else {
                return Err(Truncated);
            };
            change.apply(&mut queue);
        }
        // Loading a queue frees no body.
        queue.take_unneeded();
        queue.take_released();
        Ok(queue)
    }
}
