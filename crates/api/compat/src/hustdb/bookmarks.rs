//! Where recent pages of `keys`, `hkeys` and `smembers` have ended. hustdb's clients send only offsets, so the server remembers the cursors.
//!
//! Invariant: a bookmark is used at most once, and only by a request for the page that follows.

use super::exports::Subject;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const KEPT_COUNT_MAX: usize = 256;
const AGE_MAX: Duration = Duration::from_mins(1);
/// A cursor contains names, which other protocols do not limit.
const CURSOR_BYTES_MAX: usize = 16 << 10;

/// The start of a page.
#[derive(PartialEq, Eq)]
pub(super) struct PageStart {
    pub subject: Subject,
    /// The parameter by which the HA API selects a shard.
    pub peer: i64,
    pub offset: i64,
}

/// The cursors, oldest first.
#[derive(Default)]
pub struct Bookmarks(Mutex<VecDeque<(PageStart, Vec<u8>, Instant)>>);

impl Bookmarks {
    pub(super) fn put(&self, start: PageStart, cursor: Vec<u8>) {
        let mut kept = self.0.lock();
        kept.retain(|(other, ..)| *other != start);
        if cursor.len() <= CURSOR_BYTES_MAX {
            kept.push_back((start, cursor, Instant::now()));
        }
        if KEPT_COUNT_MAX < kept.len() {
            kept.pop_front();
        }
    }

    pub(super) fn take(&self, start: &PageStart) -> Option<Vec<u8>> {
        let mut kept = self.0.lock();
        let Some(index) = kept.iter().position(|(other, ..)| other == start) else {
            // This client counts for itself, for example because it deletes items. It must not meet an earlier bookmark later.
            kept.retain(|(other, ..)| {
                (&other.subject, other.peer) != (&start.subject, start.peer) || other.offset < start.offset
            });
            return None;
        };
        kept.remove(index).filter(|(.., made)| made.elapsed() < AGE_MAX).map(|(_, cursor, _)| cursor)
    }
}
