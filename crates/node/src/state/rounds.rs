//! Counts the requests for a piece of background work, so that a caller can tell when its own was served.

use std::sync::atomic::{AtomicU64, Ordering};

/// The requests for rounds of some work. A round serves all requests that were made before it began.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    requested: AtomicU64,
    served: AtomicU64,
}

/// The requests that one round serves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round(u64);

impl Rounds {
    pub(crate) fn request(&self) {
        self.requested.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether a requested round has not ended yet.
    pub(crate) fn is_pending(&self) -> bool {
        self.next().is_some()
    }

    /// The round that is due, if one was requested.
    pub(crate) fn next(&self) -> Option<Round> {
        let requested = self.requested.load(Ordering::Acquire);
        (self.served.load(Ordering::Acquire) < requested).then_some(Round(requested))
    }

    pub(crate) fn end(&self, round: Round) {
        self.served.store(round.0, Ordering::Release);
    }
}
