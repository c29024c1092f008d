//! A leader gives way if its journal is damaged after the last committed entry.
//!
//! Its next entry would cover the damage, and could not be sent, so nothing would be committed any more.
//!
//! ```text
//! all writes are committed   it transfers the leadership
//! otherwise                  it sends no frames until another member leads, which then discards those writes
//! ```
//! Frames may be lost at any time, so that is safe.

use super::{Cluster, ELECTION, View};
use journal::Position;
use parking_lot::Mutex;
use replication::{Event, MemberId};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

#[derive(Default)]
pub(super) struct Unsendable {
    /// The end of the last damage that no entry can be read across; 0 if there is none.
    end: AtomicU64,
    /// Since when uncommitted writes have waited behind it.
    blocked_since: Mutex<Option<Instant>>,
    is_silent: AtomicBool,
}

impl Unsendable {
    /// Whether frames are dropped.
    pub(super) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    pub(super) fn end_silence(&self) {
        self.is_silent.store(false, Ordering::Relaxed);
    }
}

impl Cluster {
    /// Sets the end of the last damage that no entry can be read across.
    pub(crate) fn set_unsendable(&self, end: Option<Position>) {
        self.unsendable.end.store(end.unwrap_or(Position::ZERO).to_raw(), Ordering::Relaxed);
        if end.is_none() {
            self.unsendable.end_silence();
        }
    }

    /// Whether this node is the leader, and could not send its next entry.
    pub(crate) fn has_unsendable_entry(&self) -> bool {
        let end = Position::from_raw(self.unsendable.end.load(Ordering::Relaxed));
        // A new leader's commit position is current only after its first entry.
        end != Position::ZERO && self.serves() && self.gate.committed().max(self.applied_end()) < end
    }

    /// Call it at each tick. Returns the transfer that is due.
    pub(super) fn give_way(&self, effects_end: Position, view: impl FnOnce() -> View) -> Option<Event> {
        let mut blocked_since = self.unsendable.blocked_since.lock();
        let successor: Option<MemberId> =
            self.has_unsendable_entry().then(|| Some(view().successor(self.me)?.member.id)).flatten();
        let is_blocked = successor.is_some() && self.gate.committed() < effects_end;
        *blocked_since = is_blocked.then(|| blocked_since.unwrap_or_else(Instant::now));
        // The entry may have been sent before the damage.
        if blocked_since.is_some_and(|since| ELECTION <= since.elapsed())
            && !self.unsendable.is_silent.swap(true, Ordering::Relaxed)
        {
            tracing::error!("the last writes cannot be read from the journal; another member has to lead");
        }
        successor.filter(|_| !is_blocked && !self.hooks().has_long_script()).map(|to| Event::Transfer { to })
    }
}
