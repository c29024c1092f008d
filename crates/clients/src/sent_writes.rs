//! The writes that this node has sent to a shard, and whose outcome it does not know yet.
//!
//! ```text
//! client        begin ─► send ─────────────► cancel ─► refused, or has run ─► drop
//! CLIENT PAUSE              set ─► revoke ─┘                                   └─► reply
//! ```
//! Deliberately not here: how a call is canceled and repeated (`service::executor`), and commands that run in their own task. Those
//! look for a pause under their locks.
//!
//! Invariant: a sender looks for a pause or a kill after [`SentWrites::begin`]. So it either sees that, or is revoked.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

struct Entry {
    client: u64,
    obeys_pause: bool,
    is_revoked: AtomicBool,
    revoked: Notify,
}

#[derive(Default)]
struct Open {
    number_next: u64,
    entries: BTreeMap<u64, Arc<Entry>>,
}

/// All sent writes of this node.
#[derive(Default)]
pub struct SentWrites {
    open: Mutex<Open>,
    revoked_count: AtomicU64,
    /// A revoked write has ended.
    ended: Notify,
}

/// One sent write. Drop it when its outcome is known.
pub struct SentWrite {
    all: Arc<SentWrites>,
    number: u64,
    entry: Arc<Entry>,
}

impl SentWrites {
    /// Lists a write of the client with this ID. CLIENT PAUSE revokes it only if it `obeys_pause`.
    pub fn begin(self: &Arc<Self>, client: u64, obeys_pause: bool) -> SentWrite {
        let entry = Arc::new(Entry { client, obeys_pause, is_revoked: false.into(), revoked: Notify::new() });
        let mut open = self.open.lock();
        let number = open.number_next;
        open.number_next += 1;
        open.entries.insert(number, Arc::clone(&entry));
        SentWrite { all: Arc::clone(self), number, entry }
    }

    /// Revokes the writes that a new pause holds back.
    pub(crate) fn revoke_for_pause(&self) {
        self.open.lock().entries.values().filter(|entry| entry.obeys_pause).for_each(|entry| self.revoke(entry));
    }

    /// Revokes the writes of a client, and calls `kill`. A task that sees the kill also sees the revocation.
    pub(crate) fn revoke_for_kill<T>(&self, client: u64, kill: impl FnOnce() -> T) -> T {
        let open = self.open.lock();
        open.entries.values().filter(|entry| entry.client == client).for_each(|entry| self.revoke(entry));
        kill()
    }

    fn revoke(&self, entry: &Entry) {
        self.revoked_count.fetch_add(1, Ordering::Relaxed);
        entry.is_revoked.store(true, Ordering::Release);
        entry.revoked.notify_waiters();
    }

    /// Grows whenever a write is revoked.
    pub fn revoked_count(&self) -> u64 {
        self.revoked_count.load(Ordering::Relaxed)
    }

    /// Waits until the writes that have been revoked so far have ended.
    pub async fn await_revoked(&self) {
        let end = self.open.lock().number_next;
        loop {
            // Subscribe first. Otherwise an end between the check and the subscription would be missed.
            let ended = self.ended.notified();
            if !self.open.lock().entries.range(..end).any(|(_, entry)| entry.is_revoked.load(Ordering::Acquire)) {
                return;
            }
            ended.await;
        }
    }
}

impl SentWrite {
    /// Revokes it, because its sender has found a pause.
    pub fn revoke(&self) {
        self.all.revoke(&self.entry);
    }

    /// Whether it must be canceled.
    pub fn is_revoked(&self) -> bool {
        self.entry.is_revoked.load(Ordering::Acquire)
    }

    /// Waits until it must be canceled.
    pub async fn revoked(&self) {
        let revoked = self.entry.revoked.notified();
        if !self.is_revoked() {
            revoked.await;
        }
    }
}

impl Drop for SentWrite {
    fn drop(&mut self) {
        self.all.open.lock().entries.remove(&self.number);
        if self.is_revoked() {
            self.all.ended.notify_waiters();
        }
    }
}
