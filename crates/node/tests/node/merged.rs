//! Which segments are merged, if some are damaged or compressed.

use crate::rig::Rig;
use journal::SyncMode;
use std::sync::atomic::Ordering;

#[test]
fn a_merge_skips_a_damaged_record_and_reports_it() {
    let mut rig = Rig::new(SyncMode::EverySec);
    // Two short values are in the first segment, so it has the fewest live bytes and is tried first.
    for (number, bytes) in [40, 40, 2_000].into_iter().enumerate() {
        rig.connection.line(&format!("SET live:{number} {}", "v".repeat(bytes)));
        rig.connection.line(&format!("SET filled {}", "x".repeat(60_000)));
    }
    rig.connection.line("DEL filled");
    rig.idle();
    rig.node.checkpoint_all(false).expect("there is room");
    let before: Vec<u32> = rig.node.live_bytes().into_keys().collect();
    assert!(before.starts_with(&[1, 2]), "{before:?}");
    rig.disk.flip_bit("journal/00000001.seg", 30_000 * 8);
    rig.node.merge_turn(false);
    let after: Vec<u32> = rig.node.live_bytes().into_keys().collect();
    assert!(!after.contains(&1), "the values before and after the damage were moved: {after:?}");
    rig.node.repair_turn();
    assert_eq!((rig.node.damage().segment_count, rig.node.damage().lost_count), (1, 0));
    assert!(0 < rig.node.counters.merged_bytes.load(Ordering::Relaxed));
}

#[test]
fn a_compressed_segment_is_merged_when_it_is_mostly_dead() {
    let mut rig = Rig::new(SyncMode::Os);
    rig.node.upgrade_at_start().expect("the disk takes the manifest");
    rig.node.set_compression(journal::Compression { codec: journal::Codec::Lz4, batch_bytes_min: 1 });
    // Without compression, the tenth that stays live would be larger than its segment.
    for number in 0..2_000 {
        let key = if number % 10 == 0 { number } else { 1 };
        rig.connection.line(&format!("SET {key} {}", "v".repeat(2_000)));
    }
    rig.idle();
    rig.node.checkpoint_all(false).expect("there is room");
    let live = rig.dump();
    (0..4).for_each(|_| _ = rig.node.merge_turn(false));
    assert!(!rig.node.live_bytes().contains_key(&1));
    rig.spill();
    assert_eq!(rig.dump(), live);
}

#[test]
fn under_load_a_segment_is_merged_if_all_are_more_than_half_dead() {
    let merged_bytes = |kept_of_five| {
        let mut rig = Rig::new(SyncMode::Os);
        for number in 0..300 {
            rig.connection.line(&format!("SET {number} {}", "v".repeat(2_000)));
        }
        for number in (0..300).filter(|number| kept_of_five <= number % 5) {
            rig.connection.line(&format!("DEL {number}"));
        }
        rig.idle();
        rig.node.checkpoint_all(false).expect("there is room");
        rig.node.merge_turn(false);
        rig.node.counters.merged_bytes.load(Ordering::Relaxed)
    };
    assert!(0 < merged_bytes(2));
    assert_eq!(merged_bytes(3), 0, "a merge would copy more than it frees");
}
