//! Which segments are merged, if some are damaged or compressed.

use crate::rig::Rig;
use journal::SyncMode;
use std::sync::atomic::Ordering;

#[test]
fn a_damaged_segment_is_left_alone_and_the_others_are_merged() {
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
    let tried: Vec<u32> = rig.node.live_bytes().into_keys().collect();
    assert!(tried.starts_with(&[1, 2]), "the damaged one was tried: {tried:?}");
    rig.node.merge_turn(false);
    let after: Vec<u32> = rig.node.live_bytes().into_keys().collect();
    assert!(after.contains(&1), "{after:?}");
    assert!(!after.contains(&2), "{after:?}");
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
