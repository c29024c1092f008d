//! The life of a key in one database, with key files but without a journal.

use super::*;
use crate::index::entry::{Payload, Stored};
use crate::key_file::{DIR, KeyStore, write_merged};
use base::{PartitionId, Version};
use env::{Disk, ReadMode};
use journal::Position;
use sim::SimDisk;
use std::sync::Arc;
use values::location::Location;
use values::pages::Pager;

const STAMP: Stamp = Stamp { version: Version(1), time: TimeMs(0), location: Location::NONE, access: 0 };

fn write_changes(database: &mut Database, store: &Arc<KeyStore>, version: Version) {
    let mark = Mark { version, start: Position::ZERO };
    let mut writeback = Writeback::begin(database, PartitionId(0), 0, mark, PieceLimits::STANDARD, STAMP.time);
    let mut host = WritebackHost { pager: &Pager::new(PartitionId(0)), is_settling: &|_| false, root: None };
    while writeback.step(database, &mut host) {
        writeback.write(store, true).unwrap();
    }
    writeback.write(store, false).unwrap();
    assert!(writeback.end(database, true).is_some());
}

/// A database whose keys `a` and `b` are cold.
fn with_cold_keys() -> (Database, Arc<KeyStore>) {
    let disk = SimDisk::new();
    disk.create_dir(DIR).unwrap();
    let store = KeyStore::new(Arc::new(disk), 1, 1);
    let mut database = Database::default();
    for (key, version) in [(b"a", Version(1)), (b"b", Version(2))] {
        database.put(key, Payload::Inline(b"value"), None, &Stamp { version, ..STAMP });
        assert!(database.evict_key(key).is_none(), "no file has it yet");
        write_changes(&mut database, &store, version);
        assert!(database.evict_key(key).is_some());
    }
    (database, store)
}

#[test]
#[should_panic = "a cold key is loaded before"]
fn a_cold_key_is_not_reported_as_absent() {
    with_cold_keys().0.find(b"a");
}

#[test]
#[should_panic = "a cold key is loaded before"]
fn a_cold_key_is_not_created_a_second_time() {
    with_cold_keys().0.put(b"a", Payload::Int(1), None, &STAMP);
}

#[test]
fn a_load_changes_neither_the_count_nor_the_size_of_the_keys() {
    let (mut database, _store) = with_cold_keys();
    let bytes = database.counted_bytes(0);
    assert!(database.find(b"absent").is_none() && database.find_resident(b"a").is_none());
    assert!(database.load(b"a", ReadMode::Wait).unwrap().is_some());
    assert!(matches!(database.index().entry(database.find(b"a").unwrap()).stored(), Stored::Inline(b"value")));
    assert_eq!((database.entry_count(), database.counted_bytes(0)), (2, bytes));
}

#[test]
fn a_marker_hides_a_deleted_key_until_a_merge_includes_the_oldest_file() {
    let (mut database, store) = with_cold_keys();
    database.load(b"a", ReadMode::Wait).unwrap();
    database.delete(hash_bytes(b"a"), b"a", database.find(b"a").unwrap());
    write_changes(&mut database, &store, Version(3));
    for (first, entry_count) in [(1, 2), (0, 1)] {
        let files = database.key_files().unwrap()[first..].to_vec();
        let merged = write_merged(&files, first == 0, &|| false).unwrap().continue_value().unwrap().unwrap();
        assert_eq!(merged.held.listed.entry_count, entry_count);
        assert!(database.replace_key_files(&files, Some(merged)));
        assert!(database.find(b"a").is_none());
    }
    assert!(database.load(b"b", ReadMode::Wait).unwrap().is_some());
}
