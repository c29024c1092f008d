//! Counters for each thread, and their sums.
//!
//! Deliberately not here: when to count (`statistics.rs`).

use crate::distribution::BUCKET_COUNT;
use engine::table;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const COUNTER_COUNT: usize = Counter::Misses as usize + 1;

/// A counter that belongs to no command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counter {
    /// Connections accepted.
    Connections,
    /// Connections refused because of `maxclients`.
    ConnectionsRejected,
    /// Connections closed at `client-query-buffer-limit`.
    QueryLimitReached,
    /// Connections closed at `client-output-buffer-limit`.
    OutputLimitReached,
    /// Error replies.
    Errors,
    /// Commands of this node's clients that another node has answered in calls.
    Forwarded,
    /// Key lookups of reads that found the key.
    Hits,
    /// Key lookups of reads that did not.
    Misses,
}

/// One command's counters in one shard.
pub(super) struct CommandShard {
    pub(super) rejected: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) duration_ns: AtomicU64,
    pub(super) buckets: [AtomicU64; BUCKET_COUNT],
}

impl CommandShard {
    pub(super) fn new() -> Box<Self> {
        let zero = || AtomicU64::new(0);
        Box::new(CommandShard {
            rejected: zero(),
            failed: zero(),
            duration_ns: zero(),
            buckets: std::array::from_fn(|_| zero()),
        })
    }
}

pub(super) struct Shard {
    pub(super) commands: Box<[OnceLock<Box<CommandShard>>]>,
    pub(super) counters: [AtomicU64; COUNTER_COUNT],
}

impl Shard {
    pub(super) fn new() -> Self {
        Shard {
            commands: (0..table().number_count()).map(|_| OnceLock::new()).collect(),
            counters: std::array::from_fn(|_| AtomicU64::new(0)),
        }
    }

    #[inline]
    pub(super) fn command(&self, number: u16) -> &CommandShard {
        self.commands[usize::from(number)].get_or_init(CommandShard::new)
    }
}

/// One command's counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandTotals {
    /// Calls that were refused before they ran.
    pub rejected: u64,
    /// Calls that ran and returned an error.
    pub failed: u64,
    /// Run time of all calls.
    pub duration_ns: u64,
    /// Number of calls for each range of run time; see `distribution.rs`.
    pub buckets: Vec<u64>,
}

impl CommandTotals {
    pub(super) fn zero() -> Self {
        CommandTotals { rejected: 0, failed: 0, duration_ns: 0, buckets: vec![0; BUCKET_COUNT] }
    }

    /// Number of calls that ran.
    pub fn calls(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Whether nothing was counted.
    pub fn is_zero(&self) -> bool {
        self.rejected == 0 && self.failed == 0 && self.calls() == 0
    }

    pub(super) fn add(&mut self, shard: &CommandShard) {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        self.rejected += read(&shard.rejected);
        self.failed += read(&shard.failed);
        self.duration_ns += read(&shard.duration_ns);
        self.buckets.iter_mut().zip(&shard.buckets).for_each(|(sum, bucket)| *sum += read(bucket));
    }

    pub(super) fn subtract(&mut self, before: &CommandTotals) {
        self.rejected -= before.rejected;
        self.failed -= before.failed;
        self.duration_ns -= before.duration_ns;
        self.buckets.iter_mut().zip(&before.buckets).for_each(|(sum, before)| *sum -= before);
    }
}

/// All counters at one moment.
#[derive(Clone, Debug)]
pub struct Totals {
    /// By the command's number; `None` if it was never called.
    pub commands: Vec<Option<CommandTotals>>,
    counters: [u64; COUNTER_COUNT],
    /// Error replies by error code.
    pub errors: BTreeMap<String, u64>,
}

impl Totals {
    pub(super) fn zero() -> Self {
        Totals { commands: vec![None; table().number_count()], counters: [0; COUNTER_COUNT], errors: BTreeMap::new() }
    }

    /// One counter.
    pub fn counter(&self, counter: Counter) -> u64 {
        self.counters[counter as usize]
    }

    /// The commands that were called or refused, by number.
    pub fn called(&self) -> impl Iterator<Item = (u16, &CommandTotals)> {
        let told = |totals: &&CommandTotals| !totals.is_zero();
        let command = move |(number, totals): (usize, &'_ Option<CommandTotals>)| -> Option<u16> {
            totals.as_ref().filter(told).map(|_| number as u16)
        };
        let numbers: Vec<u16> = self.commands.iter().enumerate().filter_map(command).collect();
        numbers.into_iter().filter_map(|number| Some((number, self.commands[usize::from(number)].as_ref()?)))
    }

    /// Number of calls of all commands.
    pub fn calls(&self) -> u64 {
        self.commands.iter().flatten().map(CommandTotals::calls).sum()
    }

    /// Run time of all calls.
    pub fn duration_ns(&self) -> u64 {
        self.commands.iter().flatten().map(|totals| totals.duration_ns).sum()
    }

    pub(super) fn add(&mut self, shard: &Shard) {
        for (sum, counter) in self.counters.iter_mut().zip(&shard.counters) {
            *sum += counter.load(Ordering::Relaxed);
        }
        for (sum, command) in self.commands.iter_mut().zip(&shard.commands) {
            if let Some(command) = command.get() {
                sum.get_or_insert_with(CommandTotals::zero).add(command);
            }
        }
    }

    pub(super) fn subtract(&mut self, before: &Totals) {
        for (sum, before) in self.counters.iter_mut().zip(before.counters) {
            *sum -= before;
        }
        for (sum, before) in self.commands.iter_mut().zip(&before.commands) {
            if let (Some(sum), Some(before)) = (sum, before) {
                sum.subtract(before);
            }
        }
        for (code, count) in &before.errors {
            if let Some(sum) = self.errors.get_mut(code) {
                *sum -= count;
            }
        }
        self.errors.retain(|_, count| 0 < *count);
    }
}
