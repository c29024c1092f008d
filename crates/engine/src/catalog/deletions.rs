//! When users were deleted or went missing on this node. A later user with the same name does not inherit the access
//! keys and buckets from before that time.
//!
//! Access keys are in all partitions, and only a leader writes them. So deleting a user does not remove its keys in
//! the same step. The time of the deletion revokes them until ACCESSKEY PURGE removes them.
//!
//! Invariant: only [`Cause::Deleted`] lets keys be removed. The other causes may be accidents, so they only suspend keys.
//!
//! Deliberately not here: storing these times across a restart, which the server does.

use base::TimeMs;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Most names that are remembered. The oldest deletion is forgotten first; a leader has removed its keys long before.
pub(crate) const DELETIONS_MAX: usize = 10_000;

/// How a user has gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// ACL DELUSER or ACL LOAD has removed it.
    Deleted,
    /// It was stored, but the server started without it. It may come back.
    Missing,
    /// It was missing, and a new user with its name has been stored.
    Replaced,
}

impl Cause {
    /// All causes.
    pub const ALL: [Cause; 3] = [Cause::Deleted, Cause::Missing, Cause::Replaced];

    /// The name under which it is stored.
    pub fn keyword(self) -> &'static str {
        match self {
            Cause::Deleted => "deleted",
            Cause::Missing => "missing",
            Cause::Replaced => "replaced",
        }
    }
}

/// The last time of each cause for each user name.
#[derive(Debug, Default)]
pub struct Deletions(Mutex<BTreeMap<(Cause, Vec<u8>), TimeMs>>);

impl Deletions {
    /// Records that a user has gone. The times of one name increase, even if the clock does not.
    pub fn record(&self, cause: Cause, name: &[u8], now: TimeMs) {
        let (mut times, key) = (self.0.lock(), (cause, name.to_vec()));
        let at = after(times.get(&key).copied(), now);
        times.insert(key, at);
        if DELETIONS_MAX < times.len()
            && let Some(oldest) = times.iter().min_by_key(|(_, at)| **at).map(|(key, _)| key.clone())
        {
            times.remove(&oldest);
        }
    }

    /// Sets or removes a record, as the catalog has it.
    pub(crate) fn set(&self, cause: Cause, name: &[u8], at: Option<TimeMs>) {
        match at {
            Some(at) => self.0.lock().insert((cause, name.to_vec()), at),
            None => self.0.lock().remove(&(cause, name.to_vec())),
        };
    }

    /// Forgets that a user is missing. Returns since when it was.
    pub fn take_missing(&self, name: &[u8]) -> Option<TimeMs> {
        self.0.lock().remove(&(Cause::Missing, name.to_vec()))
    }

    /// When a user with this name has last gone, for any cause.
    pub fn last(&self, name: &[u8]) -> Option<TimeMs> {
        let times = self.0.lock();
        Cause::ALL.into_iter().filter_map(|cause| times.get(&(cause, name.to_vec())).copied()).max()
    }

    /// The time for a new access key or bucket of this user: `now`, or later if that would count as an earlier user's.
    pub fn creation_time(&self, name: &[u8], now: TimeMs) -> TimeMs {
        after(self.last(name), now)
    }

    /// Whether an access key or bucket from this time belongs to an earlier user with this name.
    pub fn is_of_earlier_user(&self, name: &[u8], created: TimeMs) -> bool {
        self.last(name).is_some_and(|gone| created <= gone)
    }

    /// Whether an access key of this user that was created at this time is revoked for good.
    pub fn revokes(&self, name: &[u8], created: TimeMs) -> bool {
        self.0.lock().get(&(Cause::Deleted, name.to_vec())).is_some_and(|deleted| created <= *deleted)
    }

    /// All records, sorted by cause and name.
    pub fn all(&self) -> Vec<(Cause, Vec<u8>, TimeMs)> {
        self.0.lock().iter().map(|((cause, name), at)| (*cause, name.clone(), *at)).collect()
    }
}

fn after(deleted: Option<TimeMs>, now: TimeMs) -> TimeMs {
    deleted.map_or(now, |deleted| now.max(TimeMs(deleted.0.saturating_add(1))))
}
