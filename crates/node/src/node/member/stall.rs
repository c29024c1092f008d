//! A member that cannot apply an entry because of damage *stalls*. It keeps voting and storing entries, but serves no keys.
//!
//! ```text
//! no good copy ─► stalled ─► the live state is loaded again, until that succeeds ─► after 15 s, replacement is allowed
//! ```
//! A load needs no value that was written after the checkpoint, and asks for the others at the versions that the other replicas'
//! checkpoints probably have, too.
//!
//! A page cannot be waited for in the middle of an effect. There the process records the position in [`DAMAGED_PATH`] and
//! restarts, and the page is repaired before the entries are applied.
//!
//! Invariant: from before a half-applied record is unlocked until a load has succeeded, the live state is neither read nor
//! written to a checkpoint.

use super::Cluster;
use crate::pool::Next;
use crate::state::repairs::PATIENCE;
use replication::Event;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The file with the positions of damaged records at which the process has stopped: one [`Position::to_raw`](journal::Position::to_raw) in decimal per line.
pub const DAMAGED_PATH: &str = "DAMAGED";
/// The pause before another load is this many times the duration of the last one, and at least [`PAUSE_MIN`].
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MIN: Duration = Duration::from_secs(1);

pub(super) struct Stall {
    reason: String,
    failure_count: u32,
    /// Since when it has failed although the cluster had a leader. Without one, the replica with the copy may be down.
    led_since: Option<Instant>,
    /// When to request a load; `None` while one is requested or running.
    reload_ns: Option<u64>,
}

impl Cluster {
    /// Whether the live state may have a half-applied record.
    pub(crate) fn is_stalled(&self) -> bool {
        self.is_stalled.load(Ordering::Acquire)
    }

    /// Makes the live state unusable, and aborts a running checkpoint.
    pub(crate) fn invalidate_state(&self) {
        self.is_stalled.store(true, Ordering::Release);
        self.update_drafts(|drafts| drafts.loads += 1);
    }

    /// Records that a job has failed for `reason`, after it has run for `took`.
    pub(crate) fn stall(&self, reason: &str, took: Duration) {
        self.invalidate_state();
        let mut stall = self.stall.lock();
        let stall = stall.get_or_insert_with(|| {
            tracing::error!("cannot apply the log: {reason}; loading the data again");
            Stall { reason: reason.to_owned(), failure_count: 0, led_since: None, reload_ns: None }
        });
        let pause = if stall.failure_count == 0 { Duration::ZERO } else { PAUSE_MIN.max(took * PAUSE_FACTOR) };
        stall.failure_count += 1;
        stall.reload_ns = Some(env::monotonic_ns() + pause.as_nanos() as u64);
        stall.led_since = self.leader().map(|_| stall.led_since.unwrap_or_else(Instant::now));
    }

    pub(crate) fn end_stall(&self) {
        *self.stall.lock() = None;
        self.is_stalled.store(false, Ordering::Release);
    }

    /// Requests a load when that is due. Returns when to call this again.
    pub(crate) fn retry_if_stalled(&self) -> Next {
        let (reload_ns, has_reloaded) = match &mut *self.stall.lock() {
            Some(Stall { reload_ns: Some(at), .. }) if env::monotonic_ns() < *at => return Next::At(*at),
            Some(stall) => (stall.reload_ns.take(), 1 < stall.failure_count),
            None => return Next::WhenWoken,
        };
        if reload_ns.is_some() {
            // A stalled member can win an election, but cannot serve.
            let view = (has_reloaded && self.leader() == Some(self.me)).then(|| self.view()).flatten();
            if let Some(to) = view.and_then(|view| Some(view.successor(self.me)?.member.id)) {
                self.notify(Event::Transfer { to });
            }
            self.notify(Event::Reload);
        }
        Next::WhenWoken
    }

    /// Describes the damage if a load has not ended the stall.
    pub(crate) fn lasting_stall(&self) -> Option<String> {
        self.stall.lock().as_ref().filter(|stall| 1 < stall.failure_count).map(|stall| stall.reason.clone())
    }

    /// Describes the damage if the other members have had the time to repair it.
    pub(crate) fn hopeless_stall(&self) -> Option<String> {
        let is_hopeless = |stall: &&Stall| stall.led_since.is_some_and(|since| PATIENCE <= since.elapsed());
        self.stall.lock().as_ref().filter(is_hopeless).map(|stall| stall.reason.clone())
    }
}
