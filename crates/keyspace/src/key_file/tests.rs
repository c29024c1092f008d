//! Tests of the format and of the order, which later releases must keep.

use super::*;
use env::Disk;
use proptest::prelude::*;
use sim::SimDisk;
use std::collections::BTreeMap;

const SEED: u64 = 7;

/// Every stored file depends on these numbers, whichever version of the library computes them.
#[test]
fn the_order_is_the_same_in_every_release() {
    let ranks = [0, 3, 16, 40, 200].map(|bytes| Order::new(SEED).rank(&b"key:".repeat(50)[..bytes]));
    assert_eq!(
        ranks,
        [
            0xeef1_764f_437d_3925,
            0xe332_fa83_4d32_24e1,
            0xebfc_8c26_94d5_e435,
            0x2a5b_990c_8cac_bcf7,
            0x4739_5612_8e6e_3696,
        ]
    );
}

fn listed(bytes: u64) -> KeyFile {
    KeyFile { id: 0, dbs: 1, bytes, entry_count: 1 }
}

/// Writes a file with markers for these keys of these databases.
fn write(disk: &SimDisk, id: u64, keys: &[(u8, Vec<u8>)]) -> KeyFile {
    let (mut pending, mut writer) = (Pending::default(), Writer::new(disk.create_new(&id.to_string()).unwrap(), id));
    for (db, key) in keys {
        pending.add_marker(*db, key);
    }
    pending.write(SEED, &mut writer).unwrap();
    writer.finish().unwrap()
}

fn read(disk: &SimDisk, seed: u64, files: &[KeyFile]) -> Result<Vec<(u8, Vec<u8>)>, FileError> {
    let (mut merge, mut keys) = (Merge::new(seed, files, &|id| disk.open(&id.to_string()))?, Vec::new());
    while let Some(entry) = merge.next_entry()? {
        let head = checkpoint::EntryHead::read(entry.bytes).unwrap();
        keys.push((head.db, entry.bytes[head.key].to_vec()));
    }
    Ok(keys)
}

#[test]
fn a_file_in_another_order_and_every_flipped_bit_are_refused() {
    let (disk, keys): (_, Vec<_>) = (SimDisk::new(), (0..60).map(|number| (0, vec![number; 100])).collect());
    let file = write(&disk, 1, &keys);
    assert!(file.bytes < 3_000, "the blocks are compressed");
    assert!(read(&disk, SEED + 1, &[file]).is_err());
    for bit in 0..file.bytes as usize * 8 {
        disk.flip_bit("1", bit);
        assert!(read(&disk, SEED, &[file]).is_err() && verify(disk.open("1").unwrap()).is_err(), "bit {bit}");
        disk.flip_bit("1", bit);
    }
    assert_eq!(read(&disk, SEED, &[file]).unwrap().len(), keys.len());
}

proptest! {
    #[test]
    fn a_merge_returns_each_key_that_counts_once(
        contents in prop::collection::vec((prop::collection::vec((0u8..3, 0usize..300), 0..200), 0u64..8), 0..5),
    ) {
        let (disk, mut files, mut expected) = (SimDisk::new(), Vec::new(), BTreeMap::new());
        for (id, (keys, dbs)) in contents.into_iter().enumerate() {
            let keys: Vec<_> = keys.into_iter().map(|(db, bytes)| (db, vec![b'k'; bytes])).collect();
            files.push(KeyFile { dbs, ..write(&disk, id as u64, &keys) });
            let counted = keys.into_iter().filter(|(db, _)| dbs >> db & 1 == 1);
            expected.extend(counted.map(|(db, key)| ((db, Order::new(SEED).rank(&key)), (db, key))));
        }
        prop_assert_eq!(read(&disk, SEED, &files).unwrap(), expected.into_values().collect::<Vec<_>>());
    }

    #[test]
    fn merges_leave_at_most_three_files_for_each_tier(sizes in prop::collection::vec(0u32..26, 1..300)) {
        let mut key_files = KeyFiles::default();
        for bits in sizes {
            key_files.files.push(listed(1 << bits));
            while let Some(first) = key_files.due_merge() {
                let bytes = key_files.files.drain(first..).map(|file| file.bytes).sum();
                key_files.files.push(listed(bytes));
            }
            let tier_count = key_files.files.iter().map(KeyFile::tier).max().unwrap() + 1;
            prop_assert!(key_files.files.len() <= 3 * tier_count as usize, "{key_files:?}");
        }
    }
}
