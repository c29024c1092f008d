//! Memory that belongs to the process, not to a connection.
//!
//! Invariant: a [`Charge`] never fails, so stored state always loads. Only a client's request asks [`Part::admits`] first.

use crate::is_fair_share;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// A use of memory that has a limit of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The texts of cached scripts.
    Scripts,
    /// The Lua states of all threads.
    Lua,
    /// AMQP exchanges, queues, bindings and policies.
    Topology,
    /// Cached AMQP routes.
    Routes,
    /// The buffers of uploads that are being written to files.
    Uploads,
    /// The pages of commands that read more than the spare memory allows.
    Pages,
    /// The commands that wait for Redis replicas.
    Backlog,
    /// The rows that the cursors of aggregations hold.
    Cursors,
}

struct Meter {
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
    refused_count: AtomicU64,
}

static METERS: [Meter; Part::ALL.len()] = [const {
    Meter { bytes: AtomicUsize::new(0), bytes_max: AtomicUsize::new(usize::MAX), refused_count: AtomicU64::new(0) }
}; Part::ALL.len()];

impl Part {
    /// All parts.
    pub const ALL: [Part; 8] = [
        Part::Scripts,
        Part::Lua,
        Part::Topology,
        Part::Routes,
        Part::Uploads,
        Part::Pages,
        Part::Backlog,
        Part::Cursors,
    ];

    /// Its name in INFO and in the metrics.
    pub fn name(self) -> &'static str {
        match self {
            Part::Scripts => "scripts",
            Part::Lua => "lua",
            Part::Topology => "topology",
            Part::Routes => "routes",
            Part::Uploads => "uploads",
            Part::Pages => "pages",
            Part::Backlog => "backlog",
            Part::Cursors => "cursors",
        }
    }

    fn meter(self) -> &'static Meter {
        &METERS[self as usize]
    }

    /// The sum of its charges.
    pub fn bytes(self) -> usize {
        self.meter().bytes.load(Relaxed)
    }

    /// Its limit; `usize::MAX` in a process that serves no clients.
    pub fn bytes_max(self) -> usize {
        self.meter().bytes_max.load(Relaxed)
    }

    /// Sets its limit.
    pub fn set_bytes_max(self, bytes: usize) {
        self.meter().bytes_max.store(bytes, Relaxed);
    }

    /// What remains below the limit.
    pub fn free_bytes(self) -> usize {
        self.bytes_max().saturating_sub(self.bytes())
    }

    /// Whether a tenant that has `own_bytes` may add `bytes`. Counts a refusal.
    pub fn admits(self, own_bytes: usize, bytes: usize) -> bool {
        let fits = self.free_bytes().checked_sub(bytes).is_some_and(|free| is_fair_share(own_bytes + bytes, free));
        self.meter().refused_count.fetch_add(u64::from(!fits), Relaxed);
        fits
    }

    /// How often [`Part::admits`] has refused.
    pub fn refused_count(self) -> u64 {
        self.meter().refused_count.load(Relaxed)
    }
}

/// Counts bytes toward a [`Part`] until it is dropped.
#[derive(Debug)]
pub struct Charge {
    part: Part,
    bytes: usize,
}

impl Charge {
    /// Counts `bytes`.
    pub fn new(part: Part, bytes: usize) -> Charge {
        part.meter().bytes.fetch_add(bytes, Relaxed);
        Charge { part, bytes }
    }

    /// What it counts.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts `bytes` instead.
    pub fn set(&mut self, bytes: usize) {
        self.part.meter().bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set(0);
    }
}
