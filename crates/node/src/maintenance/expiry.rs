//! Removes expired keys and fields, with a bounded amount of work under each lock.
//!
//! Commands treat expired keys as absent anyway. So this only frees memory, and may be late.
//!
//! Invariant: nothing is removed while the journal is full, here or on a follower that commits need, because its reserve is for
//! clients' deletes. Nothing is removed while clients are paused (CLIENT PAUSE), because the data must not change then.

use crate::node::Node;
use base::DbId;
use env::Clock;
use keyspace::{Begin, Needs, Tx};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Most removals under one lock.
pub const EXPIRED_BATCH_MAX: usize = 64;
/// The pause while nothing can be removed.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// Most bytes of key and field names that are removed under one lock. The last removal may exceed this by a key and a
/// field of 512 MiB each.
pub const EXPIRED_BYTES_MAX: usize = 16 << 20;
const SLEEP_MIN: Duration = Duration::from_millis(1);

const _: () = assert!(
    2 * EXPIRED_BYTES_MAX + 2 * keyspace::STRING_BYTES_MAX <= journal::BODY_BYTES_MAX as usize,
    "removals must fit a record"
);

impl Node {
    /// Removes everything that has expired. Returns the time until the next known deadline.
    pub fn expire_turn(&self) -> Duration {
        if !self.expiry_enabled.load(Ordering::Relaxed) || self.keyspace.keeps_expired() || self.is_being_filled() {
            return RETRY_AFTER;
        }
        if self.is_paused() {
            return SLEEP_MIN;
        }
        let mut soonest: Option<i64> = None;
        let mut spare = Vec::new();
        for id in self.keyspace.held_ids() {
            loop {
                let moment = self.moment();
                let due = self.keyspace.lock(id).next_deadline();
                let Some(due) = due else { break };
                if moment.now < due {
                    soonest = Some(soonest.map_or(due.0, |soonest| soonest.min(due.0)));
                    break;
                }
                // Many deadlines can be due at once, and a stop waits for this thread.
                if self.journal.is_short_of_room() || self.is_stopping() {
                    return RETRY_AFTER;
                }
                let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
                let tx = Tx::begin_command(&self.keyspace, &self.journal, &[id], || Needs::Leader, begin, &mut spare);
                // Only the leader removes expired keys. Until it does, a follower treats them as absent.
                let Ok(mut tx) = tx else { return RETRY_AFTER };
                let (page_bytes, has_loaded) = (tx.page_bytes(), tx.load_due());
                let expired = tx.remove_expired(EXPIRED_BATCH_MAX, EXPIRED_BYTES_MAX);
                let has_read_pages = page_bytes < tx.page_bytes() || tx.is_short_of_memory();
                let (mut garbage, is_unchanged) = (Vec::new(), tx.changed_bytes() == 0);
                self.serve_blocked(tx.commit(&mut garbage).ready);
                self.discard(garbage);
                self.counters.expired.fetch_add(expired, Ordering::Relaxed);
                // This thread also enforces the memory limit.
                if has_read_pages {
                    self.memory_turn();
                }
                if !self.forward_dead(id, &moment) {
                    return RETRY_AFTER;
                }
                // A locked key keeps its deadline, and so does a hash with an unreadable page.
                if is_unchanged && !has_loaded && self.keyspace.lock(id).next_deadline() == Some(due) {
                    if self.keyspace.share().is_spread {
                        let retry = moment.now.0 + RETRY_AFTER.as_millis() as i64;
                        soonest = Some(soonest.map_or(retry, |soonest| soonest.min(retry)));
                    }
                    break;
                }
                std::thread::yield_now();
            }
        }
        let wait = soonest.map_or(IDLE_AFTER, |at| Duration::from_millis((at - self.clock.wall_ms().0).max(0) as u64));
        wait.clamp(SLEEP_MIN, IDLE_AFTER)
    }
}

/// A replica is idle after this time without activity. It then does a turn this often, and at its next deadline.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(5);
