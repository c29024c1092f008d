//! Compressed records: which ones are, and that every reader expands them.

use super::{Rig, head};
use crate::window::Window;
use crate::{Codec, Compression, ReadMode, ReadNow, RecordKind, Reserve, SEGMENT_BYTES_MIN, SyncMode, record_bytes};
use sim::SimDisk;

fn compressing(codec: Codec, batch_bytes_min: usize) -> Rig {
    let rig = Rig::new();
    rig.journal.set_compression(Compression { codec, batch_bytes_min });
    rig
}

fn noise(bytes: u64) -> Vec<u8> {
    (1..=bytes).map(|number| ((2 * number + 1).wrapping_pow(41) >> 56) as u8).collect()
}

#[test]
fn a_record_is_compressed_only_if_it_is_chosen_and_shrinks_by_an_eighth() {
    let mixed = |zeros: u64| [noise(4000 - zeros), vec![0; zeros as usize]].concat();
    for (codec, bytes_min, kind, body, is_compressed) in [
        (Codec::None, 1, RecordKind::Image, mixed(4000), false),
        (Codec::Lz4, 0, RecordKind::Image, mixed(700), true),
        (Codec::Zstd, 0, RecordKind::Image, mixed(700), true),
        (Codec::Lz4, 0, RecordKind::Image, mixed(300), false),
        (Codec::Lz4, 0, RecordKind::Batch, mixed(4000), false),
        (Codec::Lz4, 4001, RecordKind::Batch, mixed(4000), false),
        (Codec::Lz4, 4000, RecordKind::Batch, mixed(4000), true),
        (Codec::Lz4, 1, RecordKind::Entry, mixed(4000), false),
    ] {
        let appended = compressing(codec, bytes_min).journal.append(&head(kind, 1), &body, Reserve::Keep).unwrap();
        let bytes = appended.end.offset - appended.start.offset;
        assert_eq!(bytes < record_bytes(4000), is_compressed, "{codec:?}, {bytes_min}, {kind:?}");
    }
}

#[test]
fn compressed_records_are_read_scanned_and_recovered() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        let rig = compressing(codec, 1);
        let bodies = [vec![1; 1000], noise(500), [noise(300_000), vec![2; 300_000]].concat(), vec![3; 1 << 20]];
        for body in &bodies {
            let parts = body.split_at(100).into();
            let appended = rig.journal.append_parts(&head(RecordKind::Batch, 1), parts, Reserve::Keep).unwrap();
            for _ in ["buffered", "written"] {
                let (mut buffer, mut scanned) = (Vec::new(), Vec::new());
                let read = rig.journal.read(appended.start, ReadMode::Wait, &mut buffer).unwrap();
                assert!(matches!(read, ReadNow::Record(_, range) if buffer[range.clone()] == body[..]));
                let scan = rig.journal.scan_range(appended.start..appended.end, &mut |at, record| {
                    scanned.push((at.after(record.stored_bytes), record.body.to_vec()));
                    Ok(())
                });
                assert!(scan.is_ok() && scanned == [(appended.end, body.clone())]);
                rig.journal.write_through(appended.end).unwrap();
            }
        }
        assert!(Rig::open(&rig.disk).bodies() == bodies);
    }
}

#[test]
fn the_savings_of_a_sealed_segment_are_known_after_a_restart() {
    let (rig, body) = (compressing(Codec::Lz4, 1), [noise(1000), vec![0; 3000]].concat());
    while rig.journal.segments().len() < 2 {
        rig.append_written(&body);
    }
    rig.idle();
    let sealed = rig.journal.segments()[0];
    assert_eq!(sealed.saved_bytes / u64::from(SEGMENT_BYTES_MIN), 2);
    assert_eq!(Rig::open(&rig.disk).journal.segments()[0], sealed);
}

#[test]
fn a_scan_does_not_keep_the_memory_of_earlier_records() {
    const MIB: usize = 1 << 20;
    let rig = Rig::open_sized(&SimDisk::new(), SyncMode::EverySec, None, 64 << 20).unwrap();
    rig.journal.set_compression(Compression { codec: Codec::Lz4, batch_bytes_min: 1 });
    let large = noise(12 << 20);
    // The first segments are too small for all records.
    while rig.journal.next_segment_bytes() < 64 << 20 {
        rig.append_written(&large);
    }
    let last_small = rig.append_written(&large).start.segment;
    while rig.append_written(&large).start.segment == last_small {}
    let compressible = |bytes| vec![7; bytes];
    let bodies = [compressible(8 * MIB), large.clone(), compressible(9 * MIB), compressible(MIB), large, noise(100)];
    let starts: Vec<_> = bodies.iter().map(|body| rig.append_written(body).start).collect();
    assert!(starts.iter().all(|start| start.segment == starts[0].segment));

    let segment = rig.journal.segment_table.open(&rig.disk, starts[0].segment).unwrap();
    let mut window = Window::new(&segment, u64::MAX).unwrap();
    for (start, body) in starts.iter().zip(&bodies) {
        assert!(window.record(start.offset).unwrap().unwrap().body == body);
        let held_bytes = window.held_bytes();
        assert!(held_bytes <= body.len() + 2 * MIB, "{held_bytes} bytes for a body of {}", body.len());
    }
}
