//! Checkpoints with key files: they write only the changes, and give the same state as whole ones.
//!
//! `crash.rs` cuts such runs at any moment.

use crate::history::first_difference;
use crate::rig::{PARTITION_COUNT, Rig};
use crate::steps::{Step, check_all, take, with_key_files};
use env::{Disk, ReadMode};
use journal::SyncMode;
use node::key_files::is_key_file;
use node::manifest::MANIFEST_PATH;
use node::open::CHECKPOINT_DIR;
use node::{OpenError, inspect};
use proptest::prelude::*;
use sim::{Fault, Op, SimDisk};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const KEY_COUNT: usize = 4_000;

fn key_files(rig: &Rig) -> BTreeMap<String, Vec<u8>> {
    rig.disk.content().into_iter().filter(|(path, _)| is_key_file(path)).collect()
}

fn bytes_of(files: &BTreeMap<String, Vec<u8>>) -> usize {
    files.values().map(Vec::len).sum()
}

/// Writes a checkpoint. Returns the bytes that this writes.
fn checkpoint(rig: &Rig) -> usize {
    rig.idle();
    let before = rig.disk.trace_count();
    rig.node.checkpoint_all(false).expect("the disk takes checkpoints");
    rig.disk.trace()[before..].iter().map(|op| if let Op::Write { bytes, .. } = op { bytes.len() } else { 0 }).sum()
}

fn on_keys(rig: &mut Rig, numbers: impl Iterator<Item = usize>, line: impl Fn(usize) -> String) {
    for number in numbers {
        assert!(!rig.connection.line(&line(number)).starts_with('-'), "{}", line(number));
    }
}

/// A node whose keys are in key files.
fn filled() -> Rig {
    let mut rig = Rig::new(SyncMode::Os);
    take(&mut rig, &Step::Upgrade);
    on_keys(&mut rig, 0..KEY_COUNT, |number| format!("SET key:{number} value{number}"));
    checkpoint(&rig);
    assert_eq!(key_files(&rig).len(), usize::from(PARTITION_COUNT));
    rig
}

/// Compares the live state with the one that a restart finds after a kill.
fn compare_with_restart(rig: &Rig) -> Result<(), TestCaseError> {
    rig.node.journal.write_through(rig.node.journal.tail()).expect("the disk takes it");
    let found = Rig::open(&SimDisk::holding(rig.disk.content()));
    let found = found.map_err(|error| TestCaseError::fail(format!("refused: {error}")))?.try_dump();
    let (live, found) = (rig.dump(), found.map_err(|error| TestCaseError::fail(format!("unreadable: {error}")))?);
    prop_assert!(found == live, "{}", first_difference(&live, &found));
    Ok(())
}

fn assert_restarts_alike(rig: &Rig) {
    compare_with_restart(rig).expect("a restart gives the live state");
}

/// Each checkpoint takes the steps that follow it, up to the next one that needs the housekeeper, between its locks.
#[test]
fn key_files_written_while_commands_run_give_the_exact_state() {
    let kept_count = Cell::new(0);
    check_all(300, with_key_files(120), |steps| {
        let (mut rig, mut steps) = (Rig::new(SyncMode::EverySec), steps.iter().peekable());
        let mut checkpoint_count = 0;
        while let Some(step) = steps.next() {
            if !matches!(step, Step::Checkpoint) {
                take(&mut rig, step);
                continue;
            }
            let (node, before) = (Arc::clone(&rig.node), key_files(&rig));
            checkpoint_count += 1;
            // Different checkpoints give the steps to different partitions.
            let mut skipped_count = checkpoint_count * 5 % 13;
            let mut between_locks = || {
                let may_run =
                    |step: &&Step| !matches!(step, Step::Merge | Step::Maintain | Step::Checkpoint | Step::Reopen);
                if 0 < skipped_count {
                    skipped_count -= 1;
                } else if let Some(step) = steps.next_if(may_run) {
                    take(&mut rig, step);
                }
            };
            node.checkpoint_interleaved(false, &mut between_locks).expect("the disk takes checkpoints");
            kept_count.update(|count| count + key_files(&rig).keys().filter(|path| before.contains_key(*path)).count());
            compare_with_restart(&rig)?;
        }
        compare_with_restart(&rig)
    });
    assert!(1_000 < kept_count.get(), "checkpoints have kept only {} files", kept_count.get());
}

#[test]
fn a_checkpoint_writes_only_what_has_changed_also_after_a_restart() {
    let mut rig = filled();
    let first = key_files(&rig);
    for (number, step) in [Step::Sync, Step::Reopen].iter().enumerate() {
        take(&mut rig, step);
        assert_eq!(rig.connection.line(&format!("DEL key:{number}")), ":1\r\n");
        let written = checkpoint(&rig);
        assert!(written < bytes_of(&first) / 50, "{written} of {} bytes", bytes_of(&first));
        assert_restarts_alike(&rig);
    }
    let files = key_files(&rig);
    assert!(first.iter().all(|(path, bytes)| files.get(path) == Some(bytes)));
}

#[test]
fn the_files_stay_few_and_follow_the_size_of_the_data() {
    let mut rig = filled();
    let whole_bytes = bytes_of(&key_files(&rig));
    let mut written = 0;
    for round in 0..100 {
        on_keys(&mut rig, round * 35..round * 35 + 35, |number| format!("DEL key:{number}"));
        written += checkpoint(&rig);
        let (files, left_bytes) = (key_files(&rig), whole_bytes * (KEY_COUNT - round * 35) / KEY_COUNT);
        assert!(files.len() <= 7 * usize::from(PARTITION_COUNT), "{} files", files.len());
        assert!(bytes_of(&files) < 2 * left_bytes, "{} bytes for {left_bytes}", bytes_of(&files));
    }
    assert!(written < 20 * whole_bytes, "{written} bytes");
    assert_restarts_alike(&rig);
    assert_eq!(rig.connection.line("FLUSHALL"), "+OK\r\n");
    checkpoint(&rig);
    assert_eq!(key_files(&rig).len(), 0);
}

#[test]
fn a_flush_or_many_deletes_in_the_middle_of_a_checkpoint_revive_nothing() {
    let deletes = (0..KEY_COUNT).filter(|number| number % 3 != 0).map(|number| format!(" key:{number}"));
    for line in ["FLUSHDB".to_owned(), std::iter::once("DEL".to_owned()).chain(deletes).collect()] {
        let mut rig = filled();
        // The files point into the first segment, which the next checkpoint removes. A replay of APPEND must not read it.
        on_keys(&mut rig, 0..KEY_COUNT / 3, |number| format!("SET key:{number} changed"));
        let (node, mut lines) = (Arc::clone(&rig.node), Some(line));
        let mut between_locks = || {
            if let Some(line) = lines.take() {
                on_keys(&mut rig, 0..KEY_COUNT / 3, |number| format!("APPEND key:{number} x"));
                rig.connection.line(&line);
            }
        };
        node.checkpoint_interleaved(false, &mut between_locks).expect("the disk takes checkpoints");
        assert_restarts_alike(&rig);
        checkpoint(&rig);
        assert_restarts_alike(&rig);
    }
}

/// The simulated disk keeps the order of names, which a real one need not.
#[test]
fn new_names_are_durable_before_a_root_lists_them_and_the_roots_before_old_names_go() {
    let mut rig = filled();
    on_keys(&mut rig, 0..KEY_COUNT, |number| format!("SET key:{number} changed"));
    let before = rig.disk.trace_count();
    checkpoint(&rig);
    let name = |op: &Op| match op {
        Op::Create { path, .. } if is_key_file(path) => Some("create"),
        Op::Remove { path } if is_key_file(path) => Some("remove"),
        Op::Rename { target, .. } if target.starts_with(CHECKPOINT_DIR) => Some("rename"),
        Op::SyncDir { dir } if dir == CHECKPOINT_DIR => Some("sync"),
        _ => None,
    };
    let mut names: Vec<&str> = rig.disk.trace()[before..].iter().filter_map(name).collect();
    names.dedup();
    assert_eq!(names, ["create", "sync", "rename", "sync", "remove"]);
}

/// The second files hide older values, which must not come back.
fn with_two_generations() -> (Rig, Vec<String>) {
    let mut rig = filled();
    let first = key_files(&rig);
    on_keys(&mut rig, 0..8, |number| format!("DEL key:{number}"));
    on_keys(&mut rig, 8..16, |number| format!("SET key:{number} new"));
    checkpoint(&rig);
    let second = key_files(&rig).into_keys().filter(|path| !first.contains_key(path)).collect();
    (rig, second)
}

#[test]
fn a_damaged_or_missing_key_file_is_refused_and_named() {
    let (rig, second) = with_two_generations();
    let (content, path) = (rig.close().content(), &second[0]);
    let assert_refused = |bytes: Option<Vec<u8>>| {
        let mut content = content.clone();
        content.remove(path);
        content.extend(bytes.map(|bytes| (path.clone(), bytes)));
        let refused = Rig::open(&SimDisk::holding(content.clone())).err();
        assert!(matches!(&refused, Some(OpenError::Corrupt { file, .. }) if file == path), "{refused:?}");
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::holding(content));
        let problems = inspect::check(&disk).expect("it can be read").problems;
        assert!(matches!(&problems[..], [one] if one.starts_with(path)), "{problems:?}");
    };
    assert_refused(None);
    assert_refused(Some(content[&second[1]].clone()));
    let bytes = &content[path];
    for at in (0..bytes.len()).step_by(7) {
        assert_refused(Some(bytes[..at].to_vec()));
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert_refused(Some(flipped));
    }
}

#[test]
fn the_next_checkpoint_replaces_a_key_file_that_is_missing_damaged_or_unreadable() {
    let damages: [fn(&SimDisk, &str); 3] = [
        |disk, path| disk.remove(path).expect("it is there"),
        |disk, path| disk.flip_bit(path, 400),
        |disk, _| disk.fail_reads_after(0),
    ];
    for damage in damages {
        let (rig, second) = with_two_generations();
        damage(&rig.disk, &second[0]);
        checkpoint(&rig);
        rig.disk.heal(Fault::Read);
        assert!(0 < rig.node.counters.damaged.load(Ordering::Relaxed));
        assert_restarts_alike(&rig);
    }
}

#[test]
fn a_copy_can_read_the_key_files_that_a_later_checkpoint_has_given_up() {
    let (mut rig, _) = with_two_generations();
    let (live, files) = (rig.dump(), rig.node.copy_files().expect("all files are there"));
    assert_eq!(rig.connection.line("FLUSHALL"), "+OK\r\n");
    checkpoint(&rig);
    let mut content = BTreeMap::from([(MANIFEST_PATH.to_owned(), rig.disk.content()[MANIFEST_PATH].clone())]);
    for file in files {
        let mut bytes = vec![0; file.bytes as usize];
        assert_eq!(file.file.read_at(0, &mut bytes, ReadMode::Wait).expect("it is readable"), bytes.len());
        content.insert(file.path, bytes);
    }
    assert!(Rig::open(&SimDisk::holding(content)).expect("the copy opens").dump() == live);
    checkpoint(&rig);
    assert_eq!(key_files(&rig).len(), 0);
}

#[test]
fn a_merge_without_room_loses_nothing_and_the_next_checkpoint_leaves_it_out() {
    let mut rig = filled();
    // So the first files are of a higher tier.
    on_keys(&mut rig, KEY_COUNT..3 * KEY_COUNT, |number| format!("SET key:{number} value{number}"));
    rig.node.keyspace.ids().for_each(|id| rig.node.keyspace.lock(id).db_mut(0).forget_changes());
    checkpoint(&rig);
    let change = |rig: &mut Rig, round: usize| {
        on_keys(rig, round * 100..round * 100 + 100, |number| format!("DEL key:{number}"));
        rig.idle();
    };
    // The fourth small file of each partition makes a merge due.
    let mut written = 0;
    for round in 0..3 {
        change(&mut rig, round);
        written = checkpoint(&rig);
    }
    change(&mut rig, 3);
    let (used_bytes, before) = (rig.disk.used_bytes(), key_files(&rig));
    rig.disk.set_capacity_bytes(used_bytes + 3 * written as u64 / 2);
    rig.node.checkpoint_all(false).expect_err("there is no room for the merges");
    assert!(before.iter().all(|(path, bytes)| key_files(&rig).get(path) == Some(bytes)));
    assert_restarts_alike(&rig);
    rig.node.checkpoint_all(false).expect("there is room for the changes");
    assert_restarts_alike(&rig);
}

/// A node with cold keys and a declared queue, which has a leased job.
fn filled_beside_a_queue() -> Rig {
    let mut rig = filled();
    on_keys(&mut rig, 0..20, |number| format!("ADDJOB q body{number} 0"));
    for line in ["AMQP DECLARE amqp:topology q queue:q 0", "GETJOB FROM q", "ADDJOB {q}native body 0"] {
        assert!(!rig.connection.line(line).starts_with('-'), "{line}");
    }
    rig.node.evict_all_keys().expect("the disk takes key files");
    rig
}

#[test]
fn a_flush_beside_a_queue_loads_no_key_and_is_replayed_from_each_step_of_a_checkpoint() {
    for (is_splitting, changes_later) in [(false, false), (false, true), (true, false)] {
        for flush_step in 1.. {
            let mut rig = filled_beside_a_queue();
            let node = Arc::clone(&rig.node);
            if is_splitting {
                node.keyspace.forbid_transfers(true);
            }
            let loaded_count = || node.key_store().counters.loaded.load(Ordering::Relaxed);
            let mut step = 0;
            let mut between_locks = || {
                step += 1;
                if step == flush_step {
                    let before = (rig.connection.line("QPEEK q 100"), loaded_count());
                    assert_eq!(rig.connection.line("FLUSHDB"), "+OK\r\n");
                    assert_eq!((rig.connection.line("QPEEK q 100"), loaded_count()), before);
                    assert_eq!(rig.connection.line("DBSIZE"), ":1\r\n");
                    on_keys(&mut rig, 0..usize::from(changes_later), |_| "ADDJOB q later 0".to_owned());
                }
            };
            node.checkpoint_interleaved(false, &mut between_locks).expect("the disk takes checkpoints");
            if step < flush_step {
                assert!(PARTITION_COUNT < step);
                break;
            }
            assert_restarts_alike(&rig);
            checkpoint(&rig);
            assert_restarts_alike(&rig);
        }
    }
}
