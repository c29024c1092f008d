//! Full and failing disks.

use env::ReadMode;
use sim::{Fault, SimDisk};

use super::{Rig, SyncMode, head, poll};
use crate::record::record_bytes;
use crate::{Appended, Error, RETRY_MS, RecordKind, Reserve, Room, SEGMENT_BYTES_MIN};
use std::task::Poll;

const BODY: &[u8] = &[3; 500];

fn append(rig: &Rig, reserve: Reserve) -> Result<Appended, Error> {
    rig.journal.append(&head(RecordKind::Batch, 1), BODY, reserve)
}

fn append_until_full(rig: &Rig, reserve: Reserve) -> usize {
    for count in 0..10_000 {
        match append(rig, reserve) {
            Ok(appended) => rig.journal.write_through(appended.end).unwrap(),
            Err(Error::Full(_)) => return count,
            Err(other) => panic!("{other}"),
        }
    }
    panic!("the disk never filled up");
}

/// A disk with room for one segment and nothing else.
fn small() -> Rig {
    let rig = Rig::new();
    rig.disk.set_capacity_bytes(u64::from(SEGMENT_BYTES_MIN));
    rig
}

#[test]
fn a_full_disk_refuses_ordinary_records_and_leaves_room_for_deletes() {
    let rig = small();
    let ordinary = append_until_full(&rig, Reserve::Keep);
    assert!(ordinary > 100);
    assert!(rig.journal.is_full());
    assert!(matches!(append(&rig, Reserve::Keep), Err(Error::Full(_))));
    let deletes = append_until_full(&rig, Reserve::Use);
    assert_eq!(deletes, SEGMENT_BYTES_MIN as usize / 16 / 552);
    let first = rig.replayed.len();
    assert_eq!(first, 0);
    let at = rig.journal.segments()[0].id;
    let mut seen = 0;
    rig.journal
        .scan_segment(at, &mut |_, _| {
            seen += 1;
            Ok(())
        })
        .unwrap();
    assert_eq!(seen, ordinary + deletes);
    rig.journal.close().unwrap();
    assert_eq!(Rig::open(&rig.disk).bodies().len(), ordinary + deletes);
}

#[test]
fn a_full_disk_is_noticed_when_the_last_segment_begins() {
    let rig = small();
    rig.disk.set_capacity_bytes(2 * u64::from(SEGMENT_BYTES_MIN));
    let first = rig.journal.tail().segment;
    while append(&rig, Reserve::Applied).unwrap().start.segment == first {}
    assert!(rig.journal.refusal().is_some(), "although the flusher has not run");
}

#[test]
fn the_flusher_does_not_pause_after_a_successful_allocation() {
    let rig = Rig::new();
    rig.journal.flusher_turn().unwrap();
    let first = rig.journal.tail().segment;
    while append(&rig, Reserve::Applied).unwrap().start.segment == first {}
    rig.disk.set_capacity_bytes(2 * u64::from(SEGMENT_BYTES_MIN));
    assert!(matches!(rig.journal.flusher_turn(), Err(Error::Full(_))));
}

#[test]
fn a_journal_that_records_have_overrun_gets_a_new_reserve() {
    let rig = small();
    append_until_full(&rig, Reserve::Keep);
    append_until_full(&rig, Reserve::Use);
    rig.disk.set_capacity_bytes(u64::from(SEGMENT_BYTES_MIN + SEGMENT_BYTES_MIN / 2));
    let free_bytes = || {
        assert!(matches!(rig.journal.prepare_ahead(), Err(Error::Full(_))), "no segment fits");
        rig.journal.room().unwrap().free_bytes
    };
    assert!(free_bytes() < record_bytes(BODY.len() as u32), "deletes alone get no further reserve");
    rig.journal.write_through(append(&rig, Reserve::Applied).unwrap().end).unwrap();
    assert_eq!(free_bytes(), rig.journal.reserve_bytes());
}

#[test]
fn admitted_records_can_be_written_and_leave_room_for_an_election() {
    for half_segments in 2..8 {
        for body_bytes in [500, 20_000, 70_000] {
            let rig = Rig::new();
            rig.disk.set_capacity_bytes(u64::from(SEGMENT_BYTES_MIN / 2 * half_segments));
            let body = vec![1; body_bytes];
            while rig.journal.admit(&[rig.journal.stored_bytes(RecordKind::Batch, &body); 2]) {
                for _ in 0..2 {
                    rig.journal.append(&head(RecordKind::Batch, 1), &body, Reserve::Applied).unwrap();
                }
                rig.journal.sync().unwrap();
            }
            assert!(rig.journal.is_exhausted() && rig.journal.room().unwrap().has_declined);
            rig.journal.forget_declined();
            assert!(!rig.journal.is_exhausted() && rig.journal.admit(&[200]), "{half_segments}, {body_bytes}");
        }
    }
}

#[test]
fn space_that_was_allocated_ahead_outlasts_a_full_disk() {
    let (rig, segment_bytes) = (small(), u64::from(SEGMENT_BYTES_MIN));
    rig.disk.set_capacity_bytes(4 * segment_bytes);
    assert!(!rig.journal.allocate_ahead(5 * SEGMENT_BYTES_MIN) && !rig.journal.is_full());
    assert!(rig.journal.allocate_ahead(3 * SEGMENT_BYTES_MIN));
    rig.disk.set_capacity_bytes(segment_bytes);
    assert!(rig.journal.admit(&[3 * segment_bytes]));
}

#[test]
fn a_journal_is_exhausted_until_the_declined_records_fit() {
    let rig = small();
    let segment_bytes = u64::from(SEGMENT_BYTES_MIN);
    assert!(!rig.journal.admit(&[4 * segment_bytes]));
    for (segment_count, is_exhausted) in [(3, true), (6, false)] {
        rig.disk.set_capacity_bytes(segment_count * segment_bytes);
        rig.journal.prepare_ahead().unwrap();
        assert_eq!((rig.journal.is_exhausted(), rig.journal.is_full()), (is_exhausted, is_exhausted));
    }
    assert!(rig.journal.admit(&[4 * segment_bytes]));
}

#[test]
fn records_use_the_room_of_a_follower_and_images_do_not() {
    let rig = Rig::new();
    let room = Room { free_bytes: 1 << 20, reserve_bytes: 1 << 10, is_refusing: false, has_declined: false };
    rig.journal.set_follower_room(Some((room, rig.journal.extent())));
    let free_bytes = || rig.journal.follower_room().unwrap().free_bytes;
    for body in [vec![1; 500], vec![2; 300_000]] {
        let before = free_bytes();
        rig.journal.append(&head(RecordKind::Image, 1), &body, Reserve::Keep).unwrap();
        assert!(before - free_bytes() < 500, "only a seal and a header count");
        let stored_bytes = rig.append(&body).stored_bytes();
        assert!((stored_bytes..stored_bytes + 500).contains(&(before - free_bytes())));
    }
    rig.journal.prepare_ahead().unwrap();
    assert!(rig.journal.has_reserve(free_bytes()) && !rig.journal.has_reserve(free_bytes() + 1));
    rig.journal.set_follower_room(None);
    assert!(!rig.journal.needs_full_follower() && rig.journal.has_reserve(500));
}

/// Applied effects cannot be taken back: their record keeps its place in memory and is written when there is space.
#[test]
fn what_is_applied_is_placed_without_room_and_written_when_there_is_some() {
    for body in [vec![1; 500], vec![2; 300_000]] {
        let rig = small();
        append_until_full(&rig, Reserve::Keep);
        append_until_full(&rig, Reserve::Use);
        let bytes = record_bytes(body.len() as u32);
        assert!(matches!(rig.journal.ensure_room(bytes), Err(Error::Full(_))));
        let before = rig.journal.tail();
        let parts = [&body[..400], &body[400..]];
        let appended = rig.journal.append_parts(&head(RecordKind::Batch, 1), parts, Reserve::Applied).unwrap();
        assert_eq!((appended.start, appended.end), (before, before.after(bytes)));
        let next = rig.journal.append(&head(RecordKind::Batch, 1), b"next", Reserve::Applied).unwrap();
        assert_eq!(next.start, appended.end);
        assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Full(_))));
        assert!(rig.journal.is_full());
        rig.disk.set_capacity_bytes(u64::MAX);
        rig.clock.advance_ms(RETRY_MS);
        rig.journal.request_sync();
        rig.journal.flusher_turn().unwrap();
        assert!(!rig.journal.is_full());
        assert!(next.end <= rig.journal.durable());
        append(&rig, Reserve::Keep).unwrap();
        rig.journal.close().unwrap();
        let bodies = Rig::open(&rig.disk).bodies();
        assert_eq!(bodies[bodies.len() - 3..bodies.len() - 1], [body, b"next".to_vec()]);
    }
}

#[test]
fn applied_records_of_any_size_queue_after_a_refused_write() {
    for (body, count) in [(vec![1; 100_000], 30), (vec![2; 300_000], 10)] {
        let rig = Rig::new();
        rig.disk.inject(Fault::WriteSpace);
        for _ in 0..count {
            let appended = rig.journal.append(&head(RecordKind::Batch, 1), &body, Reserve::Applied).unwrap();
            assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Full(_))));
            assert!(rig.journal.is_exhausted());
        }
        rig.disk.heal(Fault::WriteSpace);
        rig.journal.flusher_turn().unwrap();
        assert!(!rig.journal.is_full());
        rig.journal.close().unwrap();
        assert_eq!(Rig::open(&rig.disk).bodies(), vec![body; count]);
    }
}

#[test]
fn it_heals_by_itself_when_space_returns() {
    let rig = small();
    append_until_full(&rig, Reserve::Keep);
    rig.journal.flusher_turn().unwrap_err();
    rig.disk.set_capacity_bytes(u64::MAX);
    assert!(matches!(append(&rig, Reserve::Keep), Err(Error::Full(_))), "appends do not ask the device again");
    rig.clock.advance_ms(RETRY_MS);
    rig.journal.flusher_turn().unwrap();
    assert!(!rig.journal.is_full());
    append(&rig, Reserve::Keep).unwrap();
}

#[test]
fn a_full_disk_is_not_asked_at_every_turn() {
    let rig = small();
    append_until_full(&rig, Reserve::Keep);
    rig.journal.flusher_turn().unwrap_err();
    let ops = rig.disk.trace_count();
    rig.clock.advance_ms(RETRY_MS - 1);
    rig.journal.flusher_turn().unwrap();
    assert!(rig.disk.trace().iter().skip(ops).all(|op| !matches!(op, sim::Op::Create { .. })));
}

#[test]
fn a_giant_record_without_space_is_refused_and_costs_no_more_than_once() {
    let rig = Rig::new();
    append(&rig, Reserve::Keep).unwrap();
    rig.disk.set_capacity_bytes(u64::from(SEGMENT_BYTES_MIN) * 3);
    let giant = vec![1; 1 << 20];
    for _ in 0..5 {
        let refused = rig.journal.append(&head(RecordKind::Batch, 1), &giant, Reserve::Keep);
        assert!(matches!(refused, Err(Error::Full(_))), "{refused:?}");
    }
    assert_eq!(rig.journal.segments().len(), 1);
    append(&rig, Reserve::Keep).unwrap();
}

#[test]
fn small_records_take_none_of_the_room_that_was_prepared_for_a_large_one() {
    for body_bytes in [SEGMENT_BYTES_MIN as usize - 300, 100_000, 1 << 20] {
        let (rig, large) = (Rig::new(), vec![1; body_bytes]);
        append(&rig, Reserve::Keep).unwrap();
        rig.journal.ensure_room(record_bytes(body_bytes as u32)).unwrap();
        rig.disk.set_capacity_bytes(rig.disk.used_bytes());
        append(&rig, Reserve::Applied).unwrap();
        let appended = rig.journal.append(&head(RecordKind::Batch, 1), &large, Reserve::Applied).unwrap();
        rig.journal.write_through(appended.end).unwrap();
        assert_eq!(rig.journal.segments().len(), 2);
        append(&rig, Reserve::Use).expect("the segment of the large record has a reserve");
        rig.journal.close().unwrap();
        assert_eq!(Rig::open(&rig.disk).bodies(), [BODY, BODY, &large, BODY]);
    }
}

#[test]
fn a_large_record_that_is_refused_costs_small_ones_neither_a_segment_nor_space() {
    let rig = Rig::new();
    append(&rig, Reserve::Keep).unwrap();
    rig.journal.prepare_ahead().unwrap();
    let used_bytes = rig.disk.used_bytes();
    for free_bytes in [0, 100_000] {
        rig.disk.set_capacity_bytes(used_bytes + free_bytes);
        for _ in 0..5 {
            assert!(matches!(rig.journal.ensure_room(1 << 20), Err(Error::Full(_))));
            append(&rig, Reserve::Keep).unwrap();
        }
        assert_eq!((rig.journal.segments().len(), rig.disk.used_bytes()), (1, used_bytes));
        assert!(!rig.journal.is_full());
    }
}

#[test]
fn a_journal_whose_allocated_space_is_refused_has_no_room_for_deletes() {
    let rig = Rig::new();
    rig.journal.prepare_ahead().unwrap();
    rig.disk.inject(Fault::WriteSpace);
    let appended = append(&rig, Reserve::Use).unwrap();
    assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Full(_))));
    assert!(!rig.journal.has_reserve(100));
    assert_eq!(rig.journal.bytes_refused_despite_allocation(), Some(appended.stored_bytes().into()));
    rig.journal.distrust_allocation(true);
    rig.disk.heal(Fault::WriteSpace);
    rig.journal.prepare_ahead().unwrap();
    assert!(appended.end <= rig.journal.written());
    assert!(rig.journal.is_exhausted() && !rig.journal.has_reserve(100));
    rig.journal.distrust_allocation(false);
    rig.journal.prepare_ahead().unwrap();
    assert!(!rig.journal.is_full() && rig.journal.has_reserve(100));
}

#[test]
fn records_beyond_the_allocated_space_do_not_discredit_it() {
    let rig = small();
    append_until_full(&rig, Reserve::Use);
    let appended = append(&rig, Reserve::Applied).unwrap();
    assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Full(_))));
    assert_eq!(rig.journal.bytes_refused_despite_allocation(), None);
}

#[test]
fn a_full_disk_still_opens() {
    let rig = small();
    let count = append_until_full(&rig, Reserve::Keep);
    let disk = SimDisk::holding(rig.disk.content());
    disk.set_capacity_bytes(u64::from(SEGMENT_BYTES_MIN));
    let again = Rig::open(&disk);
    assert_eq!(again.bodies().len(), count);
    assert!(matches!(append(&again, Reserve::Keep), Err(Error::Full(_))));
    append(&again, Reserve::Use).unwrap();
}

#[test]
fn a_write_without_space_is_kept_told_and_done_later() {
    let rig = Rig::open_at(&SimDisk::new(), SyncMode::Always, None).unwrap();
    rig.disk.inject(Fault::WriteSpace);
    let first = append(&rig, Reserve::Keep).unwrap();
    assert!(poll(&rig.journal, first.end).is_pending());
    assert!(matches!(rig.journal.write_through(first.end), Err(Error::Full(_))));
    assert!(matches!(poll(&rig.journal, first.end), Poll::Ready(Err(Error::Full(_)))));
    let large = rig.journal.append(&head(RecordKind::Batch, 2), &vec![7; 300_000], Reserve::Keep);
    assert!(matches!(large, Err(Error::Full(_))));
    let second = append(&rig, Reserve::Keep).unwrap();
    rig.disk.heal(Fault::WriteSpace);
    rig.journal.write_through(second.end).unwrap();
    rig.journal.sync().unwrap();
    assert!(rig.fatal.lock().is_empty());
    assert_eq!(Rig::open(&rig.disk).bodies(), [BODY, BODY]);
}

#[test]
fn the_journal_is_full_until_a_refused_write_succeeds() {
    let rig = Rig::open_at(&SimDisk::new(), SyncMode::Os, None).unwrap();
    rig.journal.flusher_turn().unwrap();
    rig.disk.inject(Fault::WriteSpace);
    let appended = append(&rig, Reserve::Keep).unwrap();
    assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Full(_))));
    rig.clock.advance_ms(RETRY_MS);
    drop(rig.journal.flusher_turn());
    assert!(rig.journal.is_full());
    rig.disk.heal(Fault::WriteSpace);
    rig.clock.advance_ms(RETRY_MS);
    rig.journal.flusher_turn().unwrap();
    assert!(!rig.journal.is_full() && appended.end <= rig.journal.written());
}

#[test]
fn closing_without_space_for_the_last_record_ends_the_journal_and_keeps_those_before() {
    let rig = Rig::new();
    let kept = append(&rig, Reserve::Keep).unwrap();
    rig.journal.write_through(kept.end).unwrap();
    rig.disk.inject(Fault::WriteSpace);
    append(&rig, Reserve::Keep).unwrap();
    assert!(matches!(rig.journal.close(), Err(Error::Full(_))));
    assert!(kept.end <= rig.journal.durable(), "what was written is synced");
    assert!(matches!(append(&rig, Reserve::Use), Err(Error::Stopped)));
    rig.disk.heal(Fault::WriteSpace);
    assert_eq!(Rig::open(&rig.disk).bodies(), [BODY]);
}

#[test]
fn a_failed_sync_stops_the_journal_and_is_never_tried_again() {
    let rig = Rig::open_at(&SimDisk::new(), SyncMode::Always, None).unwrap();
    let appended = append(&rig, Reserve::Keep).unwrap();
    assert!(poll(&rig.journal, appended.end).is_pending());
    rig.disk.inject(Fault::Sync);
    rig.journal.flusher_turn().unwrap_err();
    assert_eq!(rig.fatal.lock().len(), 1);
    assert!(rig.fatal.lock()[0].starts_with("syncing journal/00000001.seg failed"));
    rig.disk.heal(Fault::Sync);
    let syncs = rig.disk.trace_count();
    assert!(matches!(rig.journal.sync(), Err(Error::Stopped)));
    assert!(matches!(rig.journal.close(), Err(Error::Stopped)));
    assert!(matches!(append(&rig, Reserve::Use), Err(Error::Stopped)));
    assert!(matches!(poll(&rig.journal, appended.end), Poll::Ready(Err(Error::Stopped))));
    assert_eq!(rig.disk.trace_count(), syncs);
    assert!(rig.journal.durable() < appended.end);
}

#[test]
fn a_failed_write_stops_the_journal() {
    let rig = Rig::new();
    let appended = append(&rig, Reserve::Keep).unwrap();
    rig.disk.inject(Fault::Write);
    assert!(matches!(rig.journal.write_through(appended.end), Err(Error::Stopped)));
    assert_eq!(rig.fatal.lock().len(), 1);
    assert!(matches!(append(&rig, Reserve::Use), Err(Error::Stopped)));
}

#[test]
fn a_failed_read_is_reported_and_stops_nothing() {
    let rig = Rig::new();
    let appended = append(&rig, Reserve::Keep).unwrap();
    rig.journal.write_through(appended.end).unwrap();
    rig.disk.inject(Fault::Read);
    let mut buf = Vec::new();
    let failed = rig.journal.read(appended.start, ReadMode::Wait, &mut buf);
    assert!(matches!(failed, Err(Error::Io { op: "read", .. })), "{failed:?}");
    rig.disk.heal(Fault::Read);
    rig.journal.read(appended.start, ReadMode::Wait, &mut buf).unwrap();
}
