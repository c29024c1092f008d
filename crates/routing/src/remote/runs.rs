//! What the client's node keeps between the runs of one attempt, and when a remote key is copied after all.
//!
//! If each command of a script depends on the last reply, each takes a run, and each run repeats the earlier commands. So a key is
//! copied once the runs have cost as much as its copy would. That limits the cost to a small multiple of that of the better way.
//!
//! Invariant: if the last run reads the time, each value that it uses was locked before that time was drawn.

use super::format::{Fetch, Fetched, Rerun};
use base::slot::slot_of;
use base::{TimeMs, Truncated};
use engine::across::Draws;
use engine::{Error, Limit, refuse};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A key of this size is copied at once. That takes about as long as one more run.
const SMALL_KEY_BYTES: u64 = 16 << 10;
/// What a run costs for each earlier run, besides its payload, in bytes of a copy.
const REPETITION_BYTES: u64 = 1 << 10;
/// About the speed of a copy, with its encoding and decoding.
const COPY_BYTES_PER_US: u64 = 20;
/// A script is refused once it has had so many runs, and they have cost so much. That allows at most 1,448 runs.
const RUNS_MIN: u64 = 32;
const SPENT_BYTES_MAX: u64 = 1 << 30;
/// The results may have this size, or twice that of `cross-slot-copy-bytes`. A key that can be copied gets fewer than that.
const RESULTS_BYTES_MIN: u64 = 16 << 20;
/// From this run on, all remote keys are considered for a copy whenever the number of runs has doubled.
const OFFER_RUNS_MIN: u64 = 8;

pub(super) const TOO_MANY_BYTES: Error = Error::at(
    Limit::Slot,
    "CROSSSLOT this would send too many bytes of commands and replies between the slots of a spread database. Give the keys the \
     same hash tag, or raise cross-slot-copy-bytes",
);

/// The input of the next run.
#[derive(Default)]
pub struct Runs {
    is_wide: bool,
    copies: Vec<u8>,
    /// The remote keys and their results.
    results: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The keys of the present fetch, with the results that they keep if they stay remote.
    asked: BTreeMap<Vec<u8>, Vec<u8>>,
    copy_bytes_max: u64,
    draws: Option<Draws>,
    /// The slots that were locked after the time was drawn.
    late_slots: BTreeSet<u16>,
    /// Whether a key of those slots exists, which may have been written after that time.
    is_time_outdated: bool,
    shown_count: u64,
    run_count: u64,
    /// What the runs have cost, by their payloads and by their time.
    spent_bytes: u64,
    waited_bytes: u64,
}

impl Runs {
    /// `is_wide` is whether the feature `wide-transactions` is enabled.
    pub fn new(is_wide: bool, copy_bytes_max: u64) -> Runs {
        Runs { is_wide, copy_bytes_max, ..Runs::default() }
    }

    fn room_bytes(&self) -> u64 {
        let bytes: usize = self.results.values().chain(self.asked.values()).map(Vec::len).sum();
        RESULTS_BYTES_MIN.max(2 * self.copy_bytes_max).saturating_sub(bytes as u64)
    }

    /// Notes that the present fetch locks a further slot.
    pub fn note_lock(&mut self, slot: u16) {
        self.late_slots.insert(slot);
    }

    /// Notes that the last fetch has copied a key that exists.
    pub fn note_copy(&mut self) {
        self.is_time_outdated |= !self.late_slots.is_empty();
    }

    /// Replaces a missing or outdated time, unless a result depends on it. Absent keys outdate no time, because a script that names a
    /// key after the time would never end.
    pub fn redraw_if_due(&mut self, draws: Draws) {
        let is_due = self.draws.is_none() || self.is_time_outdated;
        if self.is_wide && is_due && self.results.values().all(Vec::is_empty) {
            self.draws = Some(Draws { seed: self.draws.unwrap_or(draws).seed, ..draws });
            self.late_slots.clear();
            self.is_time_outdated = false;
        }
    }

    /// Returns the payload of the next run.
    pub fn begin(&mut self) -> Vec<u8> {
        let results = self.results.iter().map(|(key, results)| (&key[..], &results[..])).collect();
        let known = Fetched { copies: &self.copies, results };
        let Runs { draws, is_time_outdated, shown_count, .. } = *self;
        let payload = Rerun { known, draws, is_time_outdated, shown_count }.encode();
        self.spent_bytes += payload.len() as u64 + self.run_count * REPETITION_BYTES;
        self.run_count += 1;
        payload
    }

    /// Notes how long a run has taken, and how many commands it has shown to monitors and statistics.
    pub fn end(&mut self, time: Duration, shown_count: u64) {
        self.waited_bytes += time.as_micros() as u64 * COPY_BYTES_PER_US;
        self.shown_count = self.shown_count.max(shown_count);
    }

    /// Drops the results that a run has not used. Returns further keys that the fetch is to name, so that they may be copied.
    ///
    /// # Errors
    /// The runs have reached a limit.
    pub fn prepare(&mut self, lacked: &Fetch<'_>) -> Result<Vec<Vec<u8>>, Error> {
        if RUNS_MIN <= self.run_count && SPENT_BYTES_MAX < self.spent_bytes {
            return Err(refuse!(
                Slot: "CROSSSLOT after {} runs, a script that uses several slots still needs further replies. Give its keys the \
                 same hash tag, or use a detached database",
                self.run_count
            ));
        }
        if lacked.keys().next().is_none() {
            // The run has lacked only a new time, on which all results depend.
            self.results.values_mut().for_each(Vec::clear);
        }
        for key in &lacked.copied {
            self.results.remove(*key);
        }
        for request in &lacked.requests {
            let mut results = self.results.remove(request.key).unwrap_or_default();
            results.truncate(request.kept_bytes);
            self.asked.insert(request.key.to_vec(), results);
        }
        if self.room_bytes() == 0 {
            return Err(TOO_MANY_BYTES);
        }
        if self.run_count < OFFER_RUNS_MIN || !self.run_count.is_power_of_two() {
            return Ok(Vec::new());
        }
        let offered = self.results.keys().cloned().collect();
        self.asked.append(&mut self.results);
        Ok(offered)
    }

    /// Returns the payload of a fetch for each shard, and whether these must be asked in turn. That is so if one of them may need more
    /// than its share of what the `copied_bytes` so far have left.
    pub fn divide(
        &self,
        fetch: &Fetch<'_>,
        copied_bytes: u64,
        shard_of: impl Fn(&[u8]) -> u32,
    ) -> (Vec<(u32, Vec<u8>)>, bool) {
        let shards: BTreeSet<u32> = fetch.keys().map(&shard_of).collect();
        let count = shards.len().max(1) as u64;
        let allowance_bytes = SMALL_KEY_BYTES + self.spent_bytes.max(self.waited_bytes);
        let is_in_turn =
            !fetch.copied.is_empty() || self.copy_bytes_max.saturating_sub(copied_bytes) / count < allowance_bytes;
        let result_bytes_max = self.room_bytes();
        let empty = || Fetch {
            time: self.draws.map(|draws| TimeMs(draws.time_us / 1000)),
            allowance_bytes,
            room_bytes: result_bytes_max.div_ceil(count),
            result_bytes_max,
            shard_count: if is_in_turn { 1 } else { count },
            ..Fetch::default()
        };
        let mut parts: BTreeMap<u32, Fetch<'_>> = shards.into_iter().map(|shard| (shard, empty())).collect();
        for key in &fetch.copied {
            parts.entry(shard_of(key)).or_default().copied.push(key);
        }
        for request in &fetch.requests {
            parts.entry(shard_of(request.key)).or_default().requests.push(*request);
        }
        (parts.into_iter().map(|(shard, part)| (shard, part.encode(self.is_wide))).collect(), is_in_turn)
    }

    /// Adds the answers of all shards to a fetch.
    pub fn add_fetched<'p>(&mut self, payloads: impl Iterator<Item = &'p [u8]>) -> Result<(), Truncated> {
        let mut asked = std::mem::take(&mut self.asked);
        for payload in payloads {
            let fetched = Fetched::decode(payload, self.is_wide)?;
            self.copies.extend_from_slice(fetched.copies);
            for (key, added) in fetched.results {
                let mut results = asked.remove(key).unwrap_or_default();
                results.extend_from_slice(added);
                self.results.insert(key.to_vec(), results);
                self.is_time_outdated |= self.late_slots.contains(&slot_of(key));
            }
        }
        Ok(())
    }
}
