//! Checks `insertion.rs` under `loom`, which tries the interleavings and the reorderings that the memory model allows.

use std::cell::RefCell;
use std::rc::Rc;

use loom::cell::UnsafeCell;
use loom::sync::Mutex;
use loom::thread;

use crate::{HEAD_BYTES, Position, SegmentId, record_bytes};
use checked::{Insertion, Refused};

#[expect(clippy::duplicate_mod, reason = "this copy uses the atomics of loom")]
#[path = "../insertion.rs"]
mod checked;

mod sync {
    pub use loom::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64};

    pub const COUNTER_COUNT: usize = 2;

    loom::thread_local! {
        pub static COUNTER: std::cell::Cell<usize> = std::cell::Cell::new(0);
    }

    pub fn counter_of_thread() -> usize {
        COUNTER.with(std::cell::Cell::get)
    }

    pub fn back_off(_: &mut u32) {
        loom::thread::yield_now();
    }
}

const BODY_BYTES: usize = 3;
const RECORD_BYTES: u32 = HEAD_BYTES + 8;
const RECORD_COUNT_MAX: u32 = 3;
const FIRST: Position = Position { segment: SegmentId(1), offset: 0 };

/// What the holder of the lock uses.
struct Owner {
    buffer: Vec<u8>,
    start: Position,
    written: Vec<u8>,
}

/// A tail whose only buffer has room for `record_count` records.
struct Model {
    insertion: Insertion,
    owner: Mutex<Owner>,
    record_count: u32,
    /// Loom does not see this list, so it orders no threads.
    appended: RefCell<Vec<(Position, u8)>>,
    /// One cell for each place in the buffer. Loom reports accesses to it that race, which it cannot do for the buffer itself.
    places: [UnsafeCell<()>; RECORD_COUNT_MAX as usize],
}

/// The model's salt tells a thread where the buffer starts.
fn salt_of(start: Position) -> u64 {
    start.to_raw()
}

fn record(at: Position, fill: u8) -> Vec<u8> {
    let mut record = vec![fill; HEAD_BYTES as usize + BODY_BYTES];
    record[..8].copy_from_slice(&at.to_raw().to_le_bytes());
    record.resize(RECORD_BYTES as usize, 0);
    record
}

#[expect(unsafe_code, reason = "the model is the owner of the buffer")]
impl Model {
    fn new(record_count: u32) -> Rc<Model> {
        assert_eq!(record_bytes(BODY_BYTES as u32), RECORD_BYTES);
        let mut buffer = vec![0xff; (record_count * RECORD_BYTES) as usize];
        buffer.clear();
        let owner = Mutex::new(Owner { buffer, start: FIRST, written: Vec::new() });
        let places = std::array::from_fn(|_| UnsafeCell::new(()));
        let model =
            Model { insertion: Insertion::new(FIRST), owner, record_count, appended: RefCell::default(), places };
        model.open(&mut model.owner.lock().unwrap());
        Rc::new(model)
    }

    fn open(&self, owner: &mut Owner) {
        let limit = owner.start.offset + self.record_count * RECORD_BYTES;
        // SAFETY: the buffer is closed, and `write` closes it before it uses it.
        unsafe { self.insertion.open(&mut owner.buffer, owner.start, limit, salt_of(owner.start)) };
    }

    /// Takes the records out of the buffer. With `seals`, it continues in the next segment.
    fn write(&self, seals: bool) -> Vec<u8> {
        self.try_write(seals, false).unwrap()
    }

    fn try_write(&self, seals: bool, is_late: bool) -> Option<Vec<u8>> {
        let owner = &mut *self.owner.lock().unwrap();
        // SAFETY: the last holder of the lock has opened this buffer.
        let has_grown = unsafe { self.insertion.close(&mut owner.buffer, || is_late) }?;
        assert_eq!(has_grown, !owner.buffer.is_empty());
        self.places.iter().for_each(|place| place.with_mut(|_| ()));
        let end = owner.start.after(owner.buffer.len() as u32);
        assert_eq!(self.insertion.position(), (end, has_grown));
        owner.start = if seals { Position { segment: end.segment.next(), offset: 0 } } else { end };
        self.insertion.set_position(owner.start);
        owner.written.append(&mut owner.buffer);
        self.open(owner);
        Some(owner.written.clone())
    }

    fn append(&self, fill: u8) -> Position {
        self.insertion.prefetch();
        let head = |salt, at: Position| {
            let start = Position::from_raw(salt);
            assert_eq!(start.segment, at.segment, "the salt is that of the record's segment");
            self.places[((at.offset - start.offset) / RECORD_BYTES) as usize].with_mut(|_| ());
            record(at, fill)[..HEAD_BYTES as usize].try_into().unwrap()
        };
        loop {
            match self.insertion.insert(head, &[fill; BODY_BYTES]) {
                Ok(at) => {
                    self.appended.borrow_mut().push((at, fill));
                    return at;
                }
                Err(Refused::Closed) => drop(self.owner.lock()),
                Err(Refused::NoRoom) => drop(self.write(false)),
            }
        }
    }
}

/// Two threads append a record each, with the given counters, while a third one runs `meanwhile`.
fn check(record_count: u32, counters: [usize; 2], meanwhile: fn(&Model)) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(2);
    builder.check(move || {
        let model = Model::new(record_count);
        let threads = [0, 1].map(|index| {
            let model = Rc::clone(&model);
            thread::spawn(move || {
                sync::COUNTER.with(|counter| counter.set(counters[index]));
                model.append(1 + index as u8);
            })
        });
        meanwhile(&model);
        for thread in threads {
            thread.join().unwrap();
        }
        let mut appended = model.appended.take();
        appended.sort_unstable();
        assert_eq!(
            model.write(false),
            appended.into_iter().flat_map(|(at, fill)| record(at, fill)).collect::<Vec<_>>()
        );
    });
}

#[test]
fn a_write_takes_only_complete_records_and_loses_none() {
    check(2, [0, 1], |model| drop(model.write(false)));
}

#[test]
fn threads_may_share_a_counter() {
    check(2, [1, 1], |model| drop(model.write(false)));
}

#[test]
fn a_write_that_gives_up_loses_nothing() {
    check(2, [0, 1], |model| drop(model.try_write(false, true)));
}

#[test]
fn no_record_passes_the_limit() {
    check(1, [0, 1], |_| ());
}

#[test]
fn a_record_has_the_salt_of_its_segment() {
    check(2, [0, 1], |model| drop(model.write(true)));
}

#[test]
fn a_write_includes_the_records_that_were_appended_before_it() {
    check(RECORD_COUNT_MAX, [0, 1], |model| {
        let at = model.append(9);
        assert!(at < model.insertion.position().0);
        assert_eq!(model.write(false)[at.offset as usize..][..RECORD_BYTES as usize], record(at, 9));
    });
}
