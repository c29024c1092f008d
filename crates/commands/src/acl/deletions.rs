//! When users were deleted on this node. An access key is revoked if its user was deleted after the key was created.
//!
//! Users belong to a node, but access keys are in the journal, which only a leader writes. So deleting a user cannot
//! remove its keys in the same step. The time of the deletion revokes them until ACCESSKEY PURGE removes them.
//!
//! Deliberately not here: storing these times across a restart, which the server does.

use base::TimeMs;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Most names that are remembered. The oldest deletion is forgotten first; a leader has removed its keys long before.
const DELETIONS_MAX: usize = 10_000;

/// The time of the last deletion of each user name.
#[derive(Debug, Default)]
pub struct Deletions(Mutex<BTreeMap<Vec<u8>, TimeMs>>);

impl Deletions {
    /// Records a deletion. The times of one name increase, even if the clock does not.
    pub fn record(&self, name: &[u8], now: TimeMs) {
        let mut times = self.0.lock();
        let at = after(times.get(name), now);
        times.insert(name.to_vec(), at);
        if DELETIONS_MAX < times.len()
            && let Some(oldest) = times.iter().min_by_key(|(_, at)| **at).map(|(name, _)| name.clone())
        {
            times.remove(&oldest);
        }
    }

    /// The creation time for a new access key of this user: `now`, or later if a deletion would revoke the key.
    pub fn creation_time(&self, name: &[u8], now: TimeMs) -> TimeMs {
        after(self.0.lock().get(name), now)
    }

    /// Whether an access key of this user that was created at this time is revoked.
    pub fn revokes(&self, name: &[u8], created: TimeMs) -> bool {
        self.0.lock().get(name).is_some_and(|deleted| created <= *deleted)
    }

    /// All deletions, sorted by name.
    pub fn all(&self) -> Vec<(Vec<u8>, TimeMs)> {
        self.0.lock().iter().map(|(name, at)| (name.clone(), *at)).collect()
    }
}

fn after(deleted: Option<&TimeMs>, now: TimeMs) -> TimeMs {
    deleted.map_or(now, |deleted| now.max(TimeMs(deleted.0.saturating_add(1))))
}
