//! Ranges of positions, as replication reads them: what is in them, across segments, and what is not there any more.

use super::*;
use crate::{HEAD_BYTES, SegmentId};

fn bodies_in(rig: &Rig, range: std::ops::Range<Position>) -> Vec<Vec<u8>> {
    let mut bodies = Vec::new();
    let mut visit = |_: Position, record: &Record<'_>| {
        bodies.push(record.body.to_vec());
        Ok(())
    };
    rig.journal.scan_range(range, &mut visit).unwrap();
    bodies
}

#[test]
fn every_range_between_two_records_holds_exactly_what_lies_between_them() {
    let rig = Rig::new();
    let bodies: Vec<Vec<u8>> = (0..40).map(|index| vec![index; 5000]).collect();
    let places: Vec<Appended> = bodies.iter().map(|body| rig.append(body)).collect();
    assert!(places[0].start.segment < places[39].start.segment, "several segments are needed");
    for from in 0..40 {
        for to in from..40 {
            assert_eq!(bodies_in(&rig, places[from].start..places[to].end), bodies[from..=to]);
            assert_eq!(bodies_in(&rig, places[from].end..places[to].end), bodies[from + 1..=to]);
        }
    }
}

#[test]
fn a_range_may_end_in_the_buffer_and_marks_and_seals_are_left_out() {
    let rig = Rig::new();
    let first = rig.append(b"first");
    rig.idle();
    assert!(first.end < rig.journal.tail(), "a mark follows");
    let second = rig.append(b"second");
    assert!(rig.journal.written() < second.end);
    assert_eq!(bodies_in(&rig, first.start..second.end), [b"first".to_vec(), b"second".to_vec()]);
    assert!(bodies_in(&rig, second.end..second.end).is_empty());
}

#[test]
fn a_short_range_at_the_end_is_read_without_being_written() {
    for (bytes, is_remembered) in [(10, true), (1000, false)] {
        let (rig, body) = (Rig::new(), vec![1; bytes]);
        let first = rig.append(&body);
        rig.journal.write_through(first.end).unwrap();
        let (second, _) = (rig.append(b"second"), rig.append(b"third"));
        assert_eq!(bodies_in(&rig, second.start..second.end), [b"second"]);
        assert_eq!(rig.journal.written(), first.end);
        assert_eq!(bodies_in(&rig, first.start..second.end), [body, b"second".to_vec()]);
        assert_eq!(rig.journal.written() == first.end, is_remembered);
    }
}

#[test]
fn a_range_in_a_removed_segment_is_refused_by_name() {
    let rig = Rig::new();
    let first = rig.append(b"first");
    while rig.journal.tail().segment == SegmentId::FIRST {
        rig.append(&[7; 5000]);
    }
    rig.journal.sync().unwrap();
    rig.journal.remove_segment(SegmentId::FIRST).unwrap();
    let refused = rig.journal.scan_range(first.start..rig.journal.tail(), &mut |_, _| Ok(()));
    assert!(matches!(refused, Err(Error::SegmentUnknown { id: SegmentId::FIRST })), "{refused:?}");
}

#[test]
fn only_records_with_effects_move_their_end() {
    let rig = Rig::new();
    let batch = rig.append(b"batch");
    assert_eq!(rig.journal.effects_end(), batch.end);
    for kind in [RecordKind::Image, RecordKind::Entry, RecordKind::Settled] {
        let own = rig.journal.append(&head(kind, 1), b"", Reserve::Keep).unwrap();
        assert_eq!(own.end.offset - own.start.offset, HEAD_BYTES);
        assert_eq!((rig.journal.content_end(), rig.journal.effects_end()), (own.end, batch.end));
    }
    let large = rig.append(&vec![1; 300_000]);
    assert_eq!(rig.journal.effects_end(), large.end);
}
