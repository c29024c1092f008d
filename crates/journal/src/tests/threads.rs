//! Many appenders and one flusher, on real files and through power failures.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use env::{RealClock, RealDisk};
use sim::{Cut, Loss};

use super::{Rig, head};
use crate::{
    Appended, Error, Journal, Options, Position, RECORD_BUFFERED_BYTES_MAX, Record, RecordKind, Reserve,
    SEGMENT_BYTES_MIN, SyncMode,
};

const WRITERS: u64 = 8;
const RECORDS: u64 = 300;

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

struct Tell(mpsc::Sender<()>);

impl Wake for Tell {
    fn wake(self: Arc<Self>) {
        self.0.send(()).ok();
    }
}

fn wait_durable(journal: &Journal, end: Position) -> Result<(), Error> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        match journal.poll_durable(end, &mut Context::from_waker(&waker)) {
            Poll::Ready(settled) => return settled,
            Poll::Pending => thread::park(),
        }
    }
}

/// A record's place, its version, its body.
type Written = (Position, u64, Vec<u8>);

fn open(dir: &std::path::Path, sync: SyncMode) -> (Arc<Journal>, Vec<Written>) {
    let options = Options {
        segment_bytes: SEGMENT_BYTES_MIN,
        sync,
        salt: 99,
        clock: Arc::new(RealClock::new()),
        fatal: Box::new(|error| panic!("{error}")),
    };
    let mut seen = Vec::new();
    let mut visit = |at: Position, record: &Record<'_>| {
        seen.push((at, record.head.version.0, record.body.to_vec()));
        Ok(())
    };
    let (journal, _) = Journal::open(Arc::new(RealDisk::open(dir).unwrap()), options, None, &mut visit).unwrap();
    (journal, seen)
}

/// Appends most records without the lock, and some in each of the ways that take it.
fn append(journal: &Journal, version: u64) -> (Appended, Vec<u8>) {
    let bytes = if version % 401 == 400 { RECORD_BUFFERED_BYTES_MAX.into() } else { version * 7 % 500 };
    let body = vec![version as u8; bytes as usize];
    let kind = if version.is_multiple_of(11) { RecordKind::Image } else { RecordKind::Batch };
    let reserve = if version.is_multiple_of(13) { Reserve::Keep } else { Reserve::Applied };
    let appended = journal.append(&head(kind, version), &body, reserve).unwrap();
    let (effects_end, content_end, tail) = (journal.effects_end(), journal.content_end(), journal.tail());
    assert!(appended.end <= content_end && effects_end <= content_end && content_end <= tail);
    assert!(kind == RecordKind::Image || appended.end <= effects_end);
    (appended, body)
}

/// Each writer appends its own numbered records and waits for each as the sync mode requires.
fn write(journal: &Journal, writer: u64, sync: SyncMode) -> Vec<Written> {
    let mut written = Vec::new();
    for count in 0..RECORDS {
        let version = writer * RECORDS + count;
        let (appended, body) = append(journal, version);
        if sync == SyncMode::Always {
            wait_durable(journal, appended.end).unwrap();
            assert!(appended.end <= journal.durable());
        } else {
            journal.write_through(appended.end).unwrap();
            assert!(appended.end <= journal.written());
        }
        let mut buf = Vec::new();
        let read = journal.read(appended.start, crate::ReadMode::Wait, &mut buf).unwrap();
        let crate::ReadNow::Record(_, at) = read else { panic!("waiting reads do not block") };
        assert_eq!(buf[at], body);
        written.push((appended.start, version, body));
    }
    written
}

fn appenders_and_flusher(sync: SyncMode) {
    let dir = tempfile::tempdir().unwrap();
    let (journal, seen) = open(dir.path(), sync);
    assert!(seen.is_empty());
    let mut written = thread::scope(|scope| {
        scope.spawn(|| journal.run_flusher());
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                scope.spawn({
                    let journal = &journal;
                    move || write(journal, writer, sync)
                })
            })
            .collect();
        let written: Vec<_> = writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect();
        journal.close().unwrap();
        written
    });
    written.sort_by_key(|(at, ..)| *at);
    assert_eq!(written.len() as u64, WRITERS * RECORDS);
    for writer in 0..WRITERS {
        let own = written.iter().map(|(_, version, _)| *version).filter(|version| version / RECORDS == writer);
        assert!(own.is_sorted(), "a writer's records lie in the order it appended them");
    }
    drop(journal);
    let (_, seen) = open(dir.path(), sync);
    assert_eq!(seen, written);
}

#[test]
fn concurrent_appenders_find_all_their_records_in_order() {
    appenders_and_flusher(SyncMode::EverySec);
}

#[test]
fn concurrent_appenders_share_syncs_and_find_all_their_records() {
    appenders_and_flusher(SyncMode::Always);
}

#[test]
fn a_power_failure_among_concurrent_appenders_keeps_a_prefix_with_every_synced_record() {
    let Rig { journal, disk, .. } = &Rig::new();
    // For each record, the length of the disk's trace after its sync, if its writer has waited for one.
    let write = |writer: u64| {
        let records = (writer * RECORDS..).take(RECORDS as usize / 2).map(|version| {
            let (appended, body) = append(journal, version);
            let synced = (version % 10 == 9).then(|| journal.sync().map(|()| disk.trace_count()).unwrap());
            ((appended.start, body), synced)
        });
        records.collect::<Vec<_>>()
    };
    let mut records = thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect::<Vec<_>>()
    });
    records.sort();
    let (records, synced): (Vec<_>, Vec<_>) = records.into_iter().unzip();
    for ops in (0..=disk.trace_count()).rev().step_by(disk.trace_count() / 20) {
        let promised = synced.iter().rposition(|synced| synced.is_some_and(|synced| synced <= ops));
        for loss in [Loss::Unsynced, Loss::Some(ops as u64)] {
            let found = Rig::open(&disk.crash(Cut { ops, bytes: 0 }, loss)).replayed;
            assert!(records.starts_with(&found), "not a prefix after {ops} operations, {loss:?}");
            assert!(promised.is_none_or(|last| last < found.len()), "a loss after {ops} operations, {loss:?}");
        }
    }
}

#[test]
fn a_thread_need_not_wait_for_the_write_of_another() {
    let rig = Rig::new();
    let (written, buffered) = (rig.append_written(b"first").end, rig.append(b"second").end);
    let writer = rig.journal.writer.lock();
    assert_eq!([written, buffered].map(|end| rig.journal.try_write_through(end).unwrap()), [true, false]);
    drop(writer);
    assert!(rig.journal.try_write_through(buffered).unwrap());
    assert_eq!(rig.journal.written(), buffered);
}

#[test]
fn a_waiter_that_went_away_does_not_leave_the_others_waiting() {
    let dir = tempfile::tempdir().unwrap();
    let (journal, _) = open(dir.path(), SyncMode::Always);
    let ends =
        [1, 2, 3].map(|version| journal.append(&head(RecordKind::Batch, version), b"body", Reserve::Keep).unwrap().end);
    let (tell, told) = mpsc::channel();
    let waker = Waker::from(Arc::new(Tell(tell)));
    for (end, waker) in [(ends[0], Waker::noop()), (ends[1], &waker), (ends[2], Waker::noop())] {
        assert!(journal.poll_durable(end, &mut Context::from_waker(waker)).is_pending());
    }
    thread::scope(|scope| {
        scope.spawn(|| journal.run_flusher());
        // Only this one returns, whichever of the three was woken to wake the others.
        told.recv().unwrap();
        assert!(ends[1] <= journal.durable());
        journal.close().unwrap();
    });
}

#[test]
fn a_large_record_switches_once_beside_a_steady_writer() {
    for reserve in [Reserve::Keep, Reserve::Applied] {
        let dir = tempfile::tempdir().unwrap();
        let (journal, _) = open(dir.path(), SyncMode::Os);
        let large = vec![7; 4 * RECORD_BUFFERED_BYTES_MAX as usize];
        let is_done = AtomicBool::new(false);
        let small_bytes = thread::scope(|scope| {
            let steady = scope.spawn(|| {
                let mut bytes = 0;
                while !is_done.load(Ordering::Relaxed) {
                    bytes += journal.append(&head(RecordKind::Batch, 1), b"", Reserve::Applied).unwrap().stored_bytes();
                    thread::sleep(Duration::from_micros(20));
                }
                bytes
            });
            for _ in 0..10 {
                journal.ensure_room(large.len() as u32 + 100).unwrap();
                journal.append(&head(RecordKind::Batch, 2), &large, reserve).unwrap();
            }
            is_done.store(true, Ordering::Relaxed);
            steady.join().unwrap()
        });
        // Each large record begins one segment. The small ones begin one after each large one, and whenever they fill one.
        let count_max = 1 + 2 * 10 + small_bytes / (SEGMENT_BYTES_MIN / 2);
        assert!(journal.segments().len() <= count_max as usize, "{} segments", journal.segments().len());
    }
}
