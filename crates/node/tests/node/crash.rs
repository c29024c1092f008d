//! Kills and power losses at any moment of random runs.

use crate::history::History;
use crate::rig::Rig;
use crate::steps::{Step, check_all, churn, steps, with_key_files};
use base::Version;
use journal::SyncMode;
use keyspace::replay::RESTART_GAP;
use node::OpenError;
use proptest::prelude::*;
use sim::{Cut, Fault, Loss, Op, SimDisk};
use std::cell::Cell;
use std::sync::atomic::Ordering;

/// Crashes tested in each run.
const CRASH_COUNT: usize = 40;
/// Around the removal of a segment, a crash is tested at each of this many operations.
const REMOVAL_BEFORE_OPS: usize = 3;
const REMOVAL_AFTER_OPS: usize = 8;

/// What the random runs contained. A test that met nothing would pass, too.
#[derive(Default)]
struct Seen {
    spilled: Cell<u64>,
    merged_bytes: Cell<u64>,
    segments_removed: Cell<u64>,
    torn: Cell<u64>,
}

impl Seen {
    fn note_run(&self, rig: &Rig) {
        let counters = &rig.node.counters;
        self.spilled.update(|sum| sum + counters.spilled.load(Ordering::Relaxed));
        self.merged_bytes.update(|sum| sum + counters.merged_bytes.load(Ordering::Relaxed));
        self.segments_removed.update(|sum| sum + counters.segments_removed.load(Ordering::Relaxed));
    }

    fn assert_all(&self) {
        let Seen { spilled, merged_bytes, segments_removed, torn } = self;
        for (count, what) in
            [(spilled, "spilled"), (merged_bytes, "merged"), (segments_removed, "removed"), (torn, "torn")]
        {
            assert!(count.get() > 0, "nothing was ever {what}");
        }
    }
}

/// Some of the moments of a run, spread over it: between operations, and inside writes.
fn moments(disk: &SimDisk, count: usize) -> Vec<Cut> {
    let trace = disk.trace();
    let step = (trace.len() / count).max(1);
    let mut cuts: Vec<Cut> = (0..trace.len()).step_by(step).map(|ops| Cut { ops, bytes: 0 }).collect();
    for ops in (step / 2..trace.len()).step_by(step) {
        if let Op::Write { bytes, .. } = &trace[ops] {
            cuts.push(Cut { ops, bytes: (ops * 31) % bytes.len().max(1) });
        }
    }
    cuts.push(Cut { ops: trace.len(), bytes: 0 });
    cuts
}

/// The moments around each removal of a segment.
fn removals(disk: &SimDisk) -> Vec<Cut> {
    let trace = disk.trace();
    let is_removal = |op: &Op| matches!(op, Op::Remove { path } if path.starts_with("journal/"));
    let removed: Vec<usize> = (0..trace.len()).filter(|ops| is_removal(&trace[*ops])).collect();
    let around = |at: usize| at.saturating_sub(REMOVAL_BEFORE_OPS)..trace.len().min(at + REMOVAL_AFTER_OPS);
    let mut all: Vec<usize> = removed.into_iter().flat_map(around).collect();
    all.dedup();
    all.into_iter().map(|ops| Cut { ops, bytes: 0 }).collect()
}

fn survives(
    sync: SyncMode,
    seen: &Seen,
    steps: &[Step],
    moments: impl Fn(&SimDisk) -> Vec<Cut>,
) -> Result<(), TestCaseError> {
    let (rig, history) = History::of(sync, steps);
    seen.note_run(&rig);
    for cut in moments(&rig.disk) {
        let losses = [Loss::Nothing, Loss::Unsynced, Loss::Some(cut.ops as u64), Loss::Some(cut.ops as u64 + 7_000)];
        for loss in losses {
            let is_promised = sync == SyncMode::Always || loss == Loss::Nothing;
            match history.after_crash(&rig.disk, cut, loss, is_promised) {
                Ok(found) => seen.torn.update(|sum| sum + u64::from(found.node.recovered.torn.is_some())),
                Err(fault) => prop_assert!(false, "{fault}"),
            }
        }
        if sync != SyncMode::Always {
            let started = Rig::start(&rig.disk.crash(cut, losses[2])).expect("it was opened above");
            prop_assert!(continues_after(&started, &rig.versions()), "{cut:?}: a version of the run is used again");
        }
    }
    Ok(())
}

/// Whether all new versions of `rig`, and so its job IDs, are greater than `used`.
fn continues_after(rig: &Rig, used: &[u64]) -> bool {
    rig.versions().iter().zip(used).all(|(version, used)| used <= version)
}

fn survives_all(sync: SyncMode) {
    let seen = Seen::default();
    check_all(20, steps(100), |steps| survives(sync, &seen, steps, |disk| moments(disk, CRASH_COUNT)));
    check_all(20, churn(160), |steps| survives(sync, &seen, steps, |disk| moments(disk, CRASH_COUNT)));
    seen.assert_all();
}

#[test]
fn always_keeps_every_acknowledged_write_over_kills_and_power_loss() {
    survives_all(SyncMode::Always);
}

#[test]
fn everysec_keeps_every_acknowledged_write_over_kills_and_a_prefix_over_power_loss() {
    survives_all(SyncMode::EverySec);
}

#[test]
fn os_keeps_every_acknowledged_write_over_kills_and_a_prefix_over_power_loss() {
    survives_all(SyncMode::Os);
}

/// Includes values changed in place whose bytes were in the removed segment: replay reads them from there.
#[test]
fn a_segment_goes_only_when_no_restart_needs_it() {
    let seen = Seen::default();
    check_all(40, churn(160), |steps| survives(SyncMode::EverySec, &seen, steps, removals));
    assert!(seen.segments_removed.get() > 0, "no segment was ever removed");
}

/// Includes every moment around the rename of a root, and around the removal of a key file.
#[test]
fn a_checkpoint_with_key_files_keeps_every_acknowledged_write_over_kills_and_power_loss() {
    let (seen, removed_count) = (Seen::default(), Cell::new(0));
    let cuts = |disk: &SimDisk| {
        let trace = disk.trace();
        let is_removal = |op: &Op| matches!(op, Op::Remove { path } if node::key_files::is_key_file(path));
        removed_count.update(|count| count + trace.iter().filter(|op| is_removal(op)).count());
        let after = (0..trace.len()).filter(|ops| is_removal(&trace[*ops]) || matches!(trace[*ops], Op::Rename { .. }));
        [moments(disk, CRASH_COUNT / 2), after.map(|ops| Cut { ops: ops + 1, bytes: 0 }).collect()].concat()
    };
    check_all(20, with_key_files(70), |steps| survives(SyncMode::Always, &seen, steps, cuts));
    assert!(0 < removed_count.get(), "no key file was ever removed");
}

fn small_run(sync: SyncMode) -> (Rig, History) {
    let lines = ["SET a 1", "HSET h f 1 g 2", "MSET a 2 b 3", "HDEL h f", "APPEND a x", "DEL b"];
    let command = |line: &str| Step::Command(words(line));
    let mut steps: Vec<Step> = lines.iter().flat_map(|line| [command(line), Step::Sync]).collect();
    steps.extend([Step::Spill, Step::Checkpoint, command("APPEND a y"), Step::Idle, command("INCR c"), Step::Sync]);
    History::of(sync, &steps)
}

#[test]
fn a_small_run_cut_at_every_byte_of_every_write_keeps_what_was_promised() {
    let (rig, history) = small_run(SyncMode::Always);
    survives_every_cut(&rig, &history);
}

/// A transaction over several partitions happened completely or not at all, whatever part of its record is on disk. A
/// state in between is not one of the run.
#[test]
fn a_transaction_cut_at_every_byte_is_there_whole_or_not_at_all() {
    let lines =
        ["SET a 2", "HSET h f 1 g 2", "APPEND a 3", "DEL e", "HDEL h f", "RENAME a d", "INCR d", "FLUSHDB", "SET b 4"];
    let queue = |lines: &[&str]| Step::Transaction(lines.iter().map(|line| words(line)).collect());
    let mut steps = vec![Step::Command(words("MSET a 1 e 1 f 1")), Step::Sync];
    steps.extend([queue(&lines[..7]), Step::Sync, queue(&lines), Step::Command(words("SET c 1")), Step::Sync]);
    let (rig, history) = History::of(SyncMode::Always, &steps);
    assert!(history.partitions_changed_at_once() > 2, "the keys lie in several partitions");
    survives_every_cut(&rig, &history);
}

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

fn survives_every_cut(rig: &Rig, history: &History) {
    for cut in rig.disk.cuts(0) {
        for loss in [Loss::Nothing, Loss::Unsynced, Loss::Some(cut.ops as u64)] {
            history.after_crash(&rig.disk, cut, loss, true).map_or_else(|fault| panic!("{fault}"), drop);
        }
    }
}

/// A planted bug that the test must find: `everysec` promises what only `always` keeps.
#[test]
fn a_promise_without_a_sync_is_caught() {
    let (rig, history) = small_run(SyncMode::EverySec);
    let is_broken = |cut: &Cut| history.after_crash(&rig.disk, *cut, Loss::Unsynced, true).is_err();
    assert!(moments(&rig.disk, CRASH_COUNT).iter().any(is_broken), "the oracle saw nothing");
}

/// The disk after a power failure now.
fn without_power(disk: &SimDisk) -> SimDisk {
    disk.crash(Cut { ops: disk.trace_count(), bytes: 0 }, Loss::Unsynced)
}

/// The keys with their versions, without the versions of the partitions.
fn keys_of(rig: &Rig) -> Vec<String> {
    rig.dump().lines().filter(|line| !line.starts_with("partition ")).map(str::to_owned).collect()
}

/// Cuts the power at every operation of a start, its writes, a checkpoint and a clean stop, and does the same on each resulting disk,
/// `depth` times. Clients have seen the versions up to `used`. Returns whether any start would use one of them again.
fn reuses_versions(start: fn(&SimDisk) -> Result<Rig, OpenError>, disk: &SimDisk, used: &[u64], depth: u32) -> bool {
    let mut rig = start(disk).expect("a crash is no damage");
    let is_reused = !continues_after(&rig, used);
    if is_reused || depth == 0 {
        return is_reused;
    }
    let mut acknowledged = vec![(0, used.to_vec())];
    for line in ["MSET a 1 b 2 c 3 d 4", "ADDJOB q job 0", "SET a 2"] {
        assert!(!rig.connection.line(line).starts_with('-'), "{line}");
        acknowledged.push((disk.trace_count(), rig.versions()));
        if depth == 2 && line.starts_with("ADDJOB") {
            rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
        }
    }
    drop(rig.stop());
    (0..=disk.trace_count()).any(|ops| {
        let (_, used) = acknowledged.iter().rfind(|(at, _)| *at <= ops).expect("the first is at 0");
        let reuses = |loss| reuses_versions(start, &disk.crash(Cut { ops, bytes: 0 }, loss), used, depth - 1);
        [Loss::Nothing, Loss::Unsynced, Loss::Some(ops as u64)].into_iter().any(reuses)
    })
}

#[test]
fn power_failures_in_a_row_reuse_no_version() {
    let (rig, _) = small_run(SyncMode::EverySec);
    let (used, crashed) = (rig.versions(), without_power(&rig.disk));
    let stopped = SimDisk::holding(rig.stop().content());
    assert!(!reuses_versions(Rig::start, &crashed, &used, 2));
    // The clean stop must not count for the next run.
    assert!(!reuses_versions(Rig::start, &stopped, &used, 2));
}

/// A planted bug that the test must find.
#[test]
fn a_start_without_a_raise_is_caught() {
    let (rig, _) = small_run(SyncMode::EverySec);
    assert!(reuses_versions(Rig::open, &without_power(&rig.disk), &rig.versions(), 1));
}

#[test]
fn only_an_unclean_stop_raises_the_versions_and_keys_keep_theirs() {
    let (rig, _) = small_run(SyncMode::EverySec);
    let started = Rig::start(&without_power(&rig.disk)).expect("it opens");
    let raised: Vec<u64> = rig.versions().iter().map(|version| version + RESTART_GAP).collect();
    assert_eq!((started.versions(), keys_of(&started)), (raised.clone(), keys_of(&rig)));
    let stopped = started.stop();
    assert_eq!(Rig::start(&stopped).expect("it opens").versions(), raised);
}

#[test]
fn a_raise_that_a_full_disk_delays_is_synced_before_a_write_is_acknowledged() {
    let (rig, _) = small_run(SyncMode::EverySec);
    let disk = without_power(&rig.disk);
    disk.inject(Fault::WriteSpace);
    let mut rig = Rig::start(&disk).expect("a full disk opens");
    let read = rig.connection.call(&["GET", "c"]);
    assert!(read.reply == b"$1\r\n1\r\n" && rig.node.is_settled(read.revealed));
    assert!(rig.connection.line("DEL c").starts_with("-MISCONF"), "no write queues behind a refused one");
    disk.heal(Fault::WriteSpace);
    rig.node.journal.write_through(rig.node.journal.tail()).expect("the flusher retries the write before it syncs");
    let deleted = rig.connection.call(&["DEL", "c"]);
    rig.node.journal.write_through(deleted.revealed).expect("there is space");
    assert!(deleted.reply == b":1\r\n" && !rig.node.is_settled(deleted.revealed));
    rig.idle();
    assert!(rig.node.is_settled(deleted.revealed));
    // Later writes need no sync.
    assert_eq!(rig.connection.line("DEL a"), ":1\r\n");
    assert!(continues_after(&Rig::start(&without_power(&disk)).expect("it opens"), &rig.versions()));
}

#[test]
fn endless_crashes_leave_versions_within_fourteen_digits() {
    let rig = Rig::new(SyncMode::EverySec);
    let high = 9 * 10_u64.pow(13) - 2 * RESTART_GAP;
    rig.node.keyspace.ids().for_each(|id| rig.node.keyspace.lock(id).set_version(Version(high)));
    rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
    let mut rig = (0..5).fold(rig, |rig, _| Rig::start(&without_power(&rig.disk)).expect("it opens"));
    assert!(rig.versions().iter().all(|version| *version == high + 2 * RESTART_GAP));
    assert_eq!(rig.connection.line("SET a 1"), "+OK\r\n");
}
