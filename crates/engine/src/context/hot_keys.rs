//! Which keys are used most: measured for HOTKEYS while somebody asks, and sampled all the time for OBJECT FREQ.
//!
//! ```text
//! HOTKEYS START ─► every command, or one in `ratio` ─► the keys that cost most processor time and bytes
//! always        ─► one command every few milliseconds ─► the share of each key among the last ones
//! ```
//! HOTKEYS keeps more keys than it shows. If a new key finds no room, it takes the place of the one with the lowest sum,
//! and what that one had is not counted for it. So a sum is never too high (Metwally et al., "Space-Saving", 2005).
//!
//! Deliberately not here: which commands are measured, and when. The server decides that, so that commands which are not measured
//! cost nothing.

use crate::context::table::Resolved;
use base::DbId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use wire::args::Args;

/// Keys that are measured for each that is shown.
const KEPT_PER_SHOWN: usize = 10;
/// How many samples are kept for OBJECT FREQ.
const SAMPLES_MAX: usize = 2048;
/// With fewer samples, shares are computed as if there were so many. Otherwise the first sample would be a hot key.
const SAMPLES_MIN: usize = 64;

/// What HOTKEYS START asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Measure processor time.
    pub cpu: bool,
    /// Measure bytes of requests and replies.
    pub net: bool,
    /// How many keys to show.
    pub count: usize,
    /// When to stop; 0 is never.
    pub duration_ms: u64,
    /// One command in so many is measured.
    pub ratio: u64,
}

/// What a command cost.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// How long it ran.
    pub run_ns: u64,
    /// Bytes of its arguments and its reply.
    pub net_bytes: u64,
}

/// Keys and their sums, the highest first.
pub type Ranking = Vec<(Vec<u8>, u64)>;

/// What HOTKEYS GET shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// What was asked for.
    pub plan: Plan,
    /// Whether commands are still measured.
    pub is_active: bool,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_ms: i64,
    /// How long commands were measured.
    pub duration_ms: i64,
    /// Processor time that the process had taken when it began, in milliseconds: its own, and the kernel's for it.
    pub cpu_ms_before: [u64; 2],
    /// What all commands with keys cost together.
    pub total: (u64, u64),
    /// Microseconds of the keys that took most of them.
    pub by_cpu_us: Ranking,
    /// Bytes of the keys that took most of them.
    pub by_net_bytes: Ranking,
}

#[derive(Default)]
struct Top {
    /// The sum of each key, and what of it belongs to keys that were here before.
    keys: BTreeMap<Vec<u8>, (u64, u64)>,
}

impl Top {
    fn add(&mut self, key: &[u8], more: u64, keys_max: usize) {
        if let Some((sum, _)) = self.keys.get_mut(key) {
            *sum += more;
            return;
        }
        let mut inherited = 0;
        if keys_max <= self.keys.len()
            && let Some((lowest, (sum, _))) = self.keys.iter().min_by_key(|(_, (sum, _))| *sum)
        {
            (inherited, _) = (*sum, self.keys.remove(&lowest.clone()));
        }
        self.keys.insert(key.to_vec(), (inherited + more, inherited));
    }

    /// The highest sums, each multiplied by `ratio` and divided by `unit`. Keys with nothing are left out.
    fn ranking(&self, count: usize, ratio: u64, unit: u64) -> Ranking {
        let own = |(key, (sum, inherited)): (&Vec<u8>, &(u64, u64))| (key.clone(), (sum - inherited) * ratio / unit);
        let mut list: Ranking = self.keys.iter().map(own).filter(|(_, sum)| 0 < *sum).collect();
        list.sort_by(|(key, sum), (other, others)| others.cmp(sum).then_with(|| key.cmp(other)));
        list.truncate(count);
        list
    }
}

struct Measured {
    plan: Plan,
    started_ms: i64,
    cpu_ms_before: [u64; 2],
    stopped_ms: Option<i64>,
    /// Commands so far, of which one in `plan.ratio` is measured.
    dice: u64,
    total: Cost,
    cpu: Top,
    net: Top,
}

impl Measured {
    /// Stops it if its time is over. Returns whether it goes on.
    fn goes_on(&mut self, now_ms: i64) -> bool {
        let end_ms = self.started_ms + self.plan.duration_ms as i64;
        if self.stopped_ms.is_none() && self.plan.duration_ms != 0 && end_ms <= now_ms {
            self.stopped_ms = Some(end_ms);
        }
        self.stopped_ms.is_none()
    }

    fn add(&mut self, keys: &[&[u8]], cost: Cost) {
        self.total.run_ns += cost.run_ns;
        self.total.net_bytes += cost.net_bytes;
        // A multiplicative generator: commands often repeat in a pattern, which every n-th command would meet in step.
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        if !(self.dice >> 33).is_multiple_of(self.plan.ratio) {
            return;
        }
        let (keys_max, count) = (self.plan.count * KEPT_PER_SHOWN, keys.len() as u64);
        for key in keys {
            if self.plan.cpu {
                self.cpu.add(key, cost.run_ns / count, keys_max);
            }
            if self.plan.net {
                self.net.add(key, cost.net_bytes / count, keys_max);
            }
        }
    }
}

#[derive(Default)]
struct Samples {
    /// Hashes of databases and keys, oldest first.
    list: VecDeque<u64>,
    counts: BTreeMap<u64, usize>,
}

/// The measurements and samples from which the most used keys are reported.
#[derive(Default)]
pub struct HotKeys {
    measured: Mutex<Option<Measured>>,
    samples: Mutex<Samples>,
}

fn identity(db: DbId, key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (db.0, key).hash(&mut hasher);
    hasher.finish()
}

/// Whether a command uses its keys. Those with subcommands, such as OBJECT, ask about them.
pub fn uses_keys(resolved: &Resolved) -> bool {
    resolved.row.spec.subcommands.is_empty()
}

fn keys_of<'a>(resolved: &Resolved, args: &Args<'a>) -> Vec<&'a [u8]> {
    let mut keys = Vec::new();
    if uses_keys(resolved) {
        resolved.spec.keys.each_name(args, |key| keys.push(key));
    }
    keys
}

impl HotKeys {
    /// Begins to measure; see [`Report`] for `cpu_ms`. False if that goes on already.
    pub fn start(&self, plan: Plan, now_ms: i64, cpu_ms: [u64; 2]) -> bool {
        let mut measured = self.measured.lock();
        if measured.as_mut().is_some_and(|measured| measured.goes_on(now_ms)) {
            return false;
        }
        let (cpu, net) = (Top::default(), Top::default());
        let total = Cost { run_ns: 0, net_bytes: 0 };
        let (started_ms, cpu_ms_before, dice) = (now_ms, cpu_ms, now_ms as u64);
        *measured = Some(Measured { plan, started_ms, cpu_ms_before, stopped_ms: None, dice, total, cpu, net });
        true
    }

    /// Stops measuring. False if nothing was measured.
    pub fn stop(&self, now_ms: i64) -> bool {
        let mut measured = self.measured.lock();
        let Some(measured) = measured.as_mut() else { return false };
        let goes_on = measured.goes_on(now_ms);
        if goes_on {
            measured.stopped_ms = Some(now_ms);
        }
        goes_on
    }

    /// Forgets what was measured. False if that still goes on.
    pub fn reset(&self, now_ms: i64) -> bool {
        let mut measured = self.measured.lock();
        let is_over = !measured.as_mut().is_some_and(|measured| measured.goes_on(now_ms));
        if is_over {
            *measured = None;
        }
        is_over
    }

    /// What was measured; `None` if HOTKEYS START was not called.
    pub fn report(&self, now_ms: i64) -> Option<Report> {
        let mut measured = self.measured.lock();
        let measured = measured.as_mut()?;
        let (is_active, plan) = (measured.goes_on(now_ms), measured.plan);
        Some(Report {
            plan,
            is_active,
            started_ms: measured.started_ms,
            duration_ms: measured.stopped_ms.unwrap_or(now_ms) - measured.started_ms,
            cpu_ms_before: measured.cpu_ms_before,
            total: (measured.total.run_ns / 1000, measured.total.net_bytes),
            by_cpu_us: measured.cpu.ranking(plan.count, plan.ratio, 1000),
            by_net_bytes: measured.net.ranking(plan.count, plan.ratio, 1),
        })
    }

    /// Measures a command that has run. Returns whether further ones are to be measured.
    pub fn note(&self, resolved: &Resolved, args: &Args<'_>, cost: Cost, now_ms: i64) -> bool {
        let keys = keys_of(resolved, args);
        let mut measured = self.measured.lock();
        let Some(measured) = measured.as_mut() else { return false };
        let goes_on = measured.goes_on(now_ms);
        if goes_on && !keys.is_empty() {
            measured.add(&keys, cost);
        }
        goes_on
    }

    /// Adds the keys of a command to the samples.
    pub fn sample(&self, resolved: &Resolved, args: &Args<'_>, db: DbId) {
        let mut samples = self.samples.lock();
        for key in keys_of(resolved, args) {
            let new = identity(db, key);
            *samples.counts.entry(new).or_default() += 1;
            samples.list.push_back(new);
        }
        while SAMPLES_MAX < samples.list.len() {
            let oldest = samples.list.pop_front().expect("there is more than one");
            let count = samples.counts.get_mut(&oldest).expect("each sample is counted");
            *count -= 1;
            if *count == 0 {
                samples.counts.remove(&oldest);
            }
        }
    }

    /// How much of the last samples a key is: 255 if it is all of them, and at least 1 if it is one.
    pub fn share(&self, db: DbId, key: &[u8]) -> u8 {
        let samples = self.samples.lock();
        let count = samples.counts.get(&identity(db, key)).copied().unwrap_or(0);
        (count * usize::from(u8::MAX)).div_ceil(samples.list.len().max(SAMPLES_MIN)) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAN: Plan = Plan { cpu: true, net: true, count: 2, duration_ms: 0, ratio: 1 };

    fn measured(plan: Plan, uses: impl Iterator<Item = Vec<u8>>) -> Report {
        let hot = HotKeys::default();
        assert!(hot.start(plan, 1_000, [0; 2]));
        for key in uses {
            let mut measured = hot.measured.lock();
            measured.as_mut().expect("it was started").add(&[&key], Cost { run_ns: 2_000, net_bytes: 10 });
        }
        hot.report(1_500).expect("it was started")
    }

    #[test]
    fn hot_keys_are_found_among_many_others_and_never_overrated() {
        let uses = (0..9_000u32).map(|nth| match nth % 3 {
            0 => b"hot".to_vec(),
            1 if nth % 2 == 0 => b"warm".to_vec(),
            _ => format!("cold:{nth}").into_bytes(),
        });
        let report = measured(PLAN, uses);
        assert_eq!(report.total, (18_000, 90_000));
        let (first, second) = (&report.by_net_bytes[0], &report.by_net_bytes[1]);
        assert_eq!((&*first.0, &*second.0), (&b"hot"[..], &b"warm"[..]));
        assert!((25_000..=30_000).contains(&first.1), "{first:?}");
        assert!((10_000..=15_000).contains(&second.1), "{second:?}");
        assert_eq!(report.by_cpu_us[0].0, b"hot");
    }

    #[test]
    fn sampled_sums_are_scaled_up() {
        let report = measured(Plan { ratio: 10, ..PLAN }, std::iter::repeat_n(b"key".to_vec(), 10_000));
        assert!((80_000..120_000).contains(&report.by_net_bytes[0].1), "{report:?}");
        assert_eq!(report.total, (20_000, 100_000));
    }

    #[test]
    fn measuring_stops_when_its_time_is_over() {
        let hot = HotKeys::default();
        assert!(hot.start(Plan { duration_ms: 1_000, ..PLAN }, 5_000, [0; 2]));
        assert!(!hot.start(PLAN, 5_999, [0; 2]) && !hot.reset(5_999));
        let report = hot.report(9_000).expect("there is one");
        assert_eq!((report.is_active, report.duration_ms), (false, 1_000));
        assert!(!hot.stop(9_000) && hot.reset(9_000));
        assert_eq!(hot.report(9_000), None);
    }
}
