//! After a crash at any moment, each blob has all its bytes, and no file is left over.

use crate::rig::Rig;
use base::{BlobFileId, DbId, TimeMs};
use blobs::{HeldBlobFile, places};
use engine::blob_record::{Body, Record, files_of, put_files};
use engine::host::Upload;
use env::{Disk, ReadMode};
use journal::SyncMode;
use keyspace::record::names::{List, version_entry};
use keyspace::{Begin, Tx};
use node::manifest::MANIFEST_PATH;
use node::{blob_files, inspect};
use sim::{Cut, Loss, SimDisk};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
const STEP_COUNT: u64 = 80;
const CUT_COUNT: usize = 30;

/// The next number below `end`: splitmix64.
fn roll(state: &mut u64, end: u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut word = *state;
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (word ^ (word >> 31)) % end
}

/// Runs one command. With `sync always`, what it wrote is on disk afterwards.
fn ask(rig: &mut Rig, line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let reply = rig.connection.call(&words).reply;
    if rig.node.journal.sync_mode() == SyncMode::Always {
        rig.node.journal.sync().expect("the disk syncs");
    }
    String::from_utf8(reply).expect("text")
}

fn id_of(number: u64) -> BlobFileId {
    BlobFileId((u128::from(number) * 0x0101_0000_0000_0000_0000_0000_0000_0001).to_be_bytes())
}

/// Uploads a file whose bytes are its id, and names it.
fn store(rig: &mut Rig, number: u64, name: &str) {
    let id = id_of(number);
    let mut writer = rig.node.blobs.store.begin(id, None).expect("there is room");
    assert_eq!(writer.take(&id.0), id.0.len());
    let file = writer.finish().expect("the disk takes it");
    let upload = Upload { crc64: file.crc64(), blob_files: vec![(id, file.bytes())] };
    rig.connection.host.offer(b"upload", upload);
    file.name();
    let reply = ask(rig, &format!("blob commit photos {name} upload"));
    assert!(reply.starts_with('$'), "{reply}");
}

fn step(rig: &mut Rig, state: &mut u64, number: u64) {
    let name = NAMES[roll(state, NAMES.len() as u64) as usize];
    match roll(state, 20) {
        0..8 => store(rig, number, name),
        8..10 => _ = ask(rig, &format!("blob put photos {name} small")),
        10..13 => _ = ask(rig, &format!("blob del photos {name}")),
        13..16 => rig.node.settle_blobs().expect("the disk moves files"),
        16..18 => rig.idle(),
        _ => rig.node.checkpoint_all(false).expect("the disk has room"),
    }
}

/// Opens what a crash has left, and compares names and files.
fn check(disk: &SimDisk, cut: Cut, loss: Loss) {
    let crashed = disk.crash(cut, loss);
    let mut rig = Rig::open(&crashed).unwrap_or_else(|error| panic!("{cut:?} {loss:?}: {error}"));
    let mut file_count = 0;
    for name in NAMES {
        let reply = ask(&mut rig, &format!("blob open photos {name}"));
        for id in reply.split("\r\n").filter_map(|word| BlobFileId::parse(word.as_bytes())) {
            let (mut block, piece) = (Vec::new(), rig.node.blobs.store.open(id));
            let piece = piece.unwrap_or_else(|error| panic!("{cut:?} {loss:?}: {error}"));
            piece.read_block(0, &mut block, ReadMode::Wait).expect("its bytes are whole");
            assert_eq!(block, id.0);
            file_count += 1;
        }
    }
    let files: Vec<String> = crashed.content().into_keys().filter(|path| path.starts_with("blobs/")).collect();
    assert_eq!(files.len(), file_count, "{cut:?} {loss:?}: {files:?}");
}

fn survives(sync: SyncMode) {
    for seed in 0..4 {
        let (mut rig, mut state) = (Rig::new(sync), seed);
        assert_eq!(ask(&mut rig, "blob create photos"), "+OK\r\n");
        (1..=STEP_COUNT).for_each(|number| step(&mut rig, &mut state, number));
        let trace_count = rig.disk.trace_count();
        for ops in (0..=trace_count).rev().step_by((trace_count / CUT_COUNT).max(1)) {
            for loss in [Loss::Nothing, Loss::Unsynced, Loss::Some(ops as u64)] {
                check(&rig.disk, Cut { ops, bytes: 0 }, loss);
            }
        }
    }
}

#[test]
fn names_and_files_of_blobs_agree_after_any_crash() {
    [SyncMode::Always, SyncMode::EverySec, SyncMode::Os].into_iter().for_each(survives);
}

/// The names, and what each of them is.
fn names(rig: &mut Rig) -> Vec<String> {
    NAMES.map(|name| ask(rig, &format!("blob open photos {name}"))).to_vec()
}

fn problems(disk: &SimDisk) -> Vec<String> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    assert_eq!(inspect::check(&disk).expect("it is readable").problems, [""; 0]);
    blob_files::check(&disk, files_of).expect("it is readable").problems
}

#[test]
fn a_copy_has_the_blobs_of_its_moment_whatever_happens_while_it_is_made() {
    for seed in 0..40 {
        let (mut rig, mut state) = (Rig::new(SyncMode::EverySec), seed);
        assert_eq!(ask(&mut rig, "blob create photos"), "+OK\r\n");
        (1..=STEP_COUNT).for_each(|number| step(&mut rig, &mut state, number));
        let wanted = names(&mut rig);
        let (files, held) = rig.node.copy_with_blobs().expect("the disk is sound");
        (STEP_COUNT..=STEP_COUNT + 20).for_each(|number| step(&mut rig, &mut state, number));
        let mut copied = BTreeMap::new();
        for file in files {
            let mut bytes = vec![0; file.bytes as usize];
            file.file.read_at(0, &mut bytes, ReadMode::Wait).expect("it is readable");
            copied.insert(file.path, bytes);
        }
        let content = rig.disk.content();
        copied.insert(MANIFEST_PATH.to_owned(), content[MANIFEST_PATH].clone());
        let copy = |piece: HeldBlobFile| {
            let path = places(piece.id).into_iter().find(|path| content.contains_key(path)).expect("it is held");
            copied.insert(piece.path, content[&path].clone());
            Ok(())
        };
        held.each(copy).expect("the disk is sound");
        drop(held);
        let copy = SimDisk::holding(copied);
        assert_eq!(problems(&copy), [""; 0], "seed {seed}");
        let mut opened = Rig::open(&copy).expect("a copy opens");
        assert_eq!(names(&mut opened), wanted, "seed {seed}");
        check(&copy, Cut { ops: copy.trace_count(), bytes: 0 }, Loss::Nothing);
        rig.node.settle_blobs().expect("the disk moves files");
        assert!(!rig.disk.content().keys().any(|path| path.starts_with("blobs/gone/")), "nothing is held any more");
    }
}

#[test]
fn a_check_names_blobs_without_bytes_and_files_without_blobs() {
    for is_checkpointed in [false, true] {
        let mut rig = Rig::new(SyncMode::EverySec);
        assert_eq!(ask(&mut rig, "blob create photos"), "+OK\r\n");
        for (number, name) in (1..).zip(NAMES) {
            store(&mut rig, number, name);
        }
        ask(&mut rig, "blob del photos d");
        rig.idle();
        rig.node.settle_blobs().expect("the disk moves files");
        if is_checkpointed {
            rig.node.checkpoint_all(false).expect("the disk has room");
        }
        let disk = rig.close();
        assert_eq!(problems(&disk), [""; 0]);
        let path = |number| format!("blobs/{number:02x}/{}", id_of(number));
        disk.flip_bit(&path(1), 3);
        disk.remove(&path(2)).expect("it is there");
        disk.create_dir("blobs/09").expect("there is room");
        disk.rename(&path(3), &path(9)).expect("it is there");
        let wanted = [
            format!("the blob photos/a: the piece {} is damaged at byte 0: the checksum does not match", id_of(1)),
            format!("the blob photos/b: the piece {} is missing", id_of(2)),
            format!("the blob photos/c: the piece {} is missing", id_of(3)),
            format!("{}: orphaned file, no blob refers to it", path(9)),
        ];
        assert_eq!(problems(&disk), wanted);
    }
}

fn change<T>(rig: &Rig, edit: impl FnOnce(&mut Tx<'_>) -> T) -> T {
    let (node, moment, mut spare) = (&rig.node, rig.node.moment(), Vec::new());
    let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: false };
    let mut tx = Tx::begin(&node.keyspace, &node.journal, &[node.keyspace.partition_of(b"photos")], begin, &mut spare);
    let result = edit(&mut tx);
    tx.commit(&mut Vec::new());
    result
}

/// A checkpoint lacks a version that has moved to a run which it had already written. It still has the version's list of files.
#[test]
fn the_files_of_a_version_are_needed_although_only_the_tail_has_its_record() {
    let (mut rig, mut list) = (Rig::new(SyncMode::EverySec), Vec::new());
    assert_eq!(ask(&mut rig, "blob create photos"), "+OK\r\n");
    put_files(&mut list, &[(id_of(1), 16), (id_of(2), 16)]);
    let number = change(&rig, |tx| tx.put_body(b"photos", &list)).expect("it is the first");
    rig.node.checkpoint_all(false).expect("the disk has room");
    let record = Record { body: Body::Listed(number), ..Record::empty(TimeMs(1)) }.encode();
    change(&rig, |tx| tx.put_blob(List::Versions(b"photos"), &version_entry(b"a", 1), &record)).expect("it is new");
    rig.node.journal.sync().expect("the disk syncs");
    let disk: Arc<dyn Disk> = Arc::new(rig.disk.crash(Cut { ops: rig.disk.trace_count(), bytes: 0 }, Loss::Nothing));
    assert_eq!(blob_files::needed(&disk, files_of).expect("it is readable"), [id_of(1), id_of(2)]);
}

#[test]
fn a_damaged_file_is_found_within_thirty_days_and_put_aside() {
    let mut rig = Rig::new(SyncMode::EverySec);
    assert_eq!(ask(&mut rig, "blob create photos"), "+OK\r\n");
    for (number, name) in (1..).zip(NAMES) {
        store(&mut rig, number, name);
    }
    rig.idle();
    rig.node.settle_blobs().expect("the disk moves files");
    rig.disk.flip_bit(&format!("blobs/02/{}", id_of(2)), 7);
    for _ in 0..30 * 24 {
        rig.clock.advance_ms(60 * 60 * 1000);
        (0..4).for_each(|_| {
            rig.clock.advance_ms(100);
            rig.node.scrub_turn();
        });
    }
    let scrub = &rig.node.blobs.scrub;
    assert_eq!((rig.node.blobs.store.quarantined_count(), scrub.read_bytes.load(Ordering::Relaxed)), (1, 3 * 16));
    let files: Vec<String> = rig.disk.content().into_keys().filter(|path| path.starts_with("blobs/")).collect();
    let path = |number| format!("blobs/{number:02x}/{}", id_of(number));
    assert_eq!(files, [path(1), path(3), path(4), format!("blobs/bad/{}", id_of(2))]);
}

#[test]
fn an_uploaded_file_without_a_name_is_removed_at_the_next_start() {
    let rig = Rig::new(SyncMode::Always);
    let mut writer = rig.node.blobs.store.begin(BlobFileId([7; 16]), Some(5)).expect("there is room");
    writer.take(b"bytes");
    std::mem::forget(writer.finish().expect("the disk takes it"));
    let disk = rig.close();
    assert!(disk.content().keys().any(|path| path.starts_with("blobs/new/")));
    let rig = Rig::open(&disk).expect("it opens");
    assert!(!rig.disk.content().keys().any(|path| path.starts_with("blobs/")));
}

#[test]
fn bodies_of_small_blobs_do_not_stay_in_memory() {
    let mut rig = Rig::new(SyncMode::Os);
    ask(&mut rig, "blob create photos");
    let body = "x".repeat(40_000);
    for name in 0..200 {
        ask(&mut rig, &format!("blob put photos {name} {body}"));
    }
    rig.node.memory_turn();
    let (used, _) = rig.node.memory_used_bytes();
    assert!(used < 4_000_000, "{used} bytes for 8,000,000 in blobs");
    assert_eq!(rig.connection.line("blob get photos 7"), format!("$40000\r\n{body}\r\n"));
}
