//! The progress of the snapshots that this member is sending.

use parking_lot::Mutex;
use replication::MemberId;
use service::Server;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The snapshots that are being sent, by their receivers.
#[derive(Default)]
pub(crate) struct Copies(Mutex<BTreeMap<MemberId, CopyProgress>>);

/// A snapshot that is being sent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopyProgress {
    pub(crate) begun: Instant,
    pub(crate) bytes: u64,
    pub(crate) done_bytes: u64,
}

/// Publishes the progress of a snapshot until it is dropped.
pub(crate) struct CopyTracker<'a>(&'a Copies, MemberId);

impl Copies {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Copies {
        server.process.extension(Copies::default)
    }

    pub(crate) fn track_copy(&self, to: MemberId, bytes: u64) -> CopyTracker<'_> {
        self.0.lock().insert(to, CopyProgress { begun: Instant::now(), bytes, done_bytes: 0 });
        CopyTracker(self, to)
    }

    pub(crate) fn is_copying_to(&self, member: MemberId) -> bool {
        self.0.lock().contains_key(&member)
    }

    /// One of the snapshots that are being sent, and its receiver.
    pub(crate) fn copy(&self) -> Option<(MemberId, CopyProgress)> {
        self.0.lock().first_key_value().map(|(to, progress)| (*to, *progress))
    }
}

impl CopyTracker<'_> {
    pub(crate) fn add(&self, bytes: u64) {
        self.0.0.lock().entry(self.1).and_modify(|progress| progress.done_bytes += bytes);
    }
}

impl Drop for CopyTracker<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
