//! Tests of the format and of the order, which later releases must keep.

use super::entry::{FiledEntry, key_of, put_marker};
use super::filter::Filter;
use super::*;
use base::PartitionId;
use env::{Disk, ReadMode};
use proptest::prelude::*;
use sim::SimDisk;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use values::hasher::{Keyed, hash_bytes, keyed};

/// Every stored file depends on these numbers, whichever version of the library computes them.
#[test]
fn the_order_is_the_same_in_every_release() {
    const HASHES: [u64; 5] =
        [14421815857097028162, 17733255697229532104, 13538496910660283115, 16095743203254027181, 5969694381619582259];
    let hashes = [0, 3, 16, 40, 200].map(|bytes| Keyed::new(7).hash(&b"key:".repeat(50)[..bytes]));
    assert_eq!((hashes, Keyed::new(7).fingerprint()), (HASHES, 5099237891546121006));
}

fn store(disk: &SimDisk) -> Arc<KeyStore> {
    disk.create_dir(DIR).unwrap();
    KeyStore::new(Arc::new(disk.clone()), 1, 1)
}

fn in_order(keys: impl IntoIterator<Item = Vec<u8>>) -> Vec<Vec<u8>> {
    let sorted: BTreeSet<_> = keys.into_iter().map(|key| (rank_of(hash_bytes(&key)), key)).collect();
    sorted.into_iter().map(|(_, key)| key).collect()
}

/// Writes a file with markers for these keys.
fn write(store: &Arc<KeyStore>, keys: &[Vec<u8>]) -> Arc<KeyFile> {
    let mut writer = Writer::create(store, PartitionId(0)).unwrap();
    for key in in_order(keys.iter().cloned()) {
        let mut marker = Vec::new();
        put_marker(&mut marker, &key);
        writer.add(hash_bytes(&key), &marker, NEVER).unwrap();
    }
    writer.finish().unwrap()
}

fn read(merge: Result<Merge<'_>, FileError>) -> Result<Vec<Vec<u8>>, FileError> {
    let (mut merge, mut keys) = (merge?, Vec::new());
    while let Some(entry) = merge.next_entry()? {
        keys.push(key_of(entry.bytes).unwrap().to_vec());
    }
    Ok(keys)
}

fn has(file: &KeyFile, key: &[u8]) -> Result<bool, FileError> {
    let is_it =
        |name: &[u8], _: &[u8]| Ok(if name == key { ControlFlow::Break(()) } else { ControlFlow::Continue(()) });
    file.search(hash_bytes(key), ReadMode::Wait, is_it).map(|found| found.is_some())
}

#[test]
#[should_panic = "the keys of a file are written in order"]
fn a_file_that_no_reader_would_accept_is_not_written() {
    let mut writer = Writer::create(&store(&SimDisk::new()), PartitionId(0)).unwrap();
    for hash in [1, 0] {
        writer.add(hash, b"entry", NEVER).unwrap();
    }
}

#[test]
fn a_file_in_another_order_and_every_flipped_bit_are_refused() {
    let (disk, keys): (_, Vec<_>) = (SimDisk::new(), (0..60).map(|number| vec![number; 100]).collect());
    let held = Arc::clone(&write(&store(&disk), &keys).held);
    assert!(held.listed.bytes < 3_000, "the blocks are compressed");
    let opened = || KeyFile::new(Arc::clone(&held));
    assert!(read(Merge::of_all(&Keyed::new(keyed().seed ^ 1), &[opened()])).is_err());
    for bit in 0..held.listed.bytes as usize * 8 {
        disk.flip_bit(&held.path(), bit);
        assert!(verify(&*held).is_err(), "bit {bit}");
        let file = opened();
        assert!(!keys.iter().step_by(9).any(|key| matches!(has(&file, key), Ok(false))), "bit {bit}");
        assert!(read(Merge::of_all(keyed(), &[file])).ok().is_none_or(|read| read.len() == keys.len()), "bit {bit}");
        disk.flip_bit(&held.path(), bit);
    }
    assert!(verify(&*held).is_ok());
}

#[test]
fn a_search_reads_one_block_and_the_summaries_take_two_bytes_for_each_key() {
    let key = |number: u64| format!("{number:016}{}", hash_bytes(&number.to_le_bytes())).repeat(3).into_bytes();
    let (store, keys): (_, Vec<_>) = (store(&SimDisk::new()), (0..30_000).map(key).collect());
    let file = write(&store, &keys);
    let read_count = || store.counters.block_reads.load(std::sync::atomic::Ordering::Relaxed);
    assert!(keys.iter().all(|key| has(&file, key).unwrap()));
    assert!(!(30_000..60_000).any(|number| has(&file, &key(number)).unwrap()));
    assert!((30_000..30_300).contains(&read_count()), "{} reads", read_count());
    assert!(file.bytes() < 2 * keys.len(), "{} bytes", file.bytes());
    assert_eq!((file.summary_bytes(), 0), (file.drop_summaries(usize::MAX, 3), file.summary_bytes()));
    assert!(keys.iter().all(|key| has(&file, key).unwrap()));
}

#[test]
fn blocks_that_do_not_compress_end_with_a_page() {
    let key = |number: u64| (0..15).flat_map(move |word| hash_bytes(&(15 * number + word).to_le_bytes()).to_le_bytes());
    let keys: Vec<Vec<u8>> = (0..10_000).map(|number| key(number).collect()).collect();
    let file = write(&store(&SimDisk::new()), &keys);
    let all = 0..=u64::MAX;
    let groups = file.groups_of(&all).unwrap();
    let blocks: Vec<_> = groups.flat_map(|group| file.blocks_of(group, &all, false).unwrap()).collect();
    let straddling_count = blocks.iter().filter(|block| block.start >> 12 != (block.end - 1) >> 12).count();
    assert!(straddling_count <= blocks.len() / 50, "{straddling_count} of {}", blocks.len());
    assert!(file.held.listed.bytes < 10_000 * 130 && keys.iter().all(|key| has(&file, key).unwrap()));
}

proptest! {
    #[test]
    fn a_merge_returns_each_key_of_its_range_once(
        contents in prop::collection::vec(prop::collection::vec(0usize..300, 1..200), 0..5),
        bounds in any::<[u64; 2]>(),
    ) {
        let (store, ranks) = (store(&SimDisk::new()), bounds[0].min(bounds[1])..=bounds[0].max(bounds[1]));
        let keys_of = |lengths: &Vec<usize>| lengths.iter().map(|bytes| vec![b'k'; *bytes]).collect::<Vec<_>>();
        let files: Vec<_> = contents.iter().map(|lengths| write(&store, &keys_of(lengths))).collect();
        let mut all = in_order(contents.iter().flat_map(keys_of));
        prop_assert_eq!(&read(Merge::of_all(keyed(), &files)).unwrap(), &all);
        all.retain(|key| ranks.contains(&rank_of(hash_bytes(key))));
        prop_assert_eq!(read(Merge::of_ranks(&files, ranks)).unwrap(), all);
    }

    #[test]
    fn merges_leave_at_most_three_files_for_each_tier(added in prop::collection::vec(0u32..26, 1..300)) {
        let mut sizes: Vec<u64> = Vec::new();
        for bits in added {
            sizes.push(1 << bits);
            while let Some(range) = merge::due_tier(&sizes) {
                let bytes = sizes[range.clone()].iter().sum();
                sizes.splice(range, [bytes]);
            }
            let tier_count = sizes.iter().copied().map(merge::tier_of).max().unwrap() + 1;
            prop_assert!(sizes.len() <= 3 * tier_count as usize, "{sizes:?}");
        }
    }

    #[test]
    fn any_bytes_are_parsed_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(Some(entry)) = FiledEntry::read(&bytes) {
            prop_assert_eq!(key_of(&bytes), Ok(entry.key));
            _ = entry.payload();
        }
        prop_assert_eq!(Filter::read(&bytes).is_ok(), !bytes.is_empty() && bytes.len() % 64 == 0);
    }
}
