//! Asks whether the process can survive a large allocation. Rust cannot refuse one, so a command asks first.
//!
//! The answer is a measurement, not a share. So it refuses only what would exhaust the process, whatever the other limits allow.
//!
//! A measurement does not show memory that was granted, but is not allocated yet. So each grant is a *promise* until its command ends,
//! and later measurements count the promises of other commands as used. A promise that is already allocated then counts twice. For that
//! reason, a command that finds no room waits for the others to end before it is refused.
//!
//! Deliberately not here: measuring (`service::memory`).
//!
//! Invariant: a command waits only for one that does not wait here. That one may need a partition of the first, so the wait has a limit.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// An allocation of this size is never refused. The measurement leaves room for several.
pub const UNMEASURED_BYTES_MAX: usize = 4 << 20;
/// A result grows by this much between two measurements.
const STEP_BYTES: usize = 1 << 20;
/// A command waits for others in turns, for two seconds in all.
const TURN: Duration = Duration::from_millis(20);
const TURNS_MAX: u8 = 100;

type Measure = Box<dyn Fn(usize, usize) -> bool + Send + Sync>;

static MEASURE: OnceLock<Measure> = OnceLock::new();
static GRANTS: Mutex<Grants> = Mutex::new(BTreeMap::new());
static GRANT_ENDED: Condvar = Condvar::new();

thread_local!(static PROMISE_OF_COMMAND: Cell<Option<NonZeroU64>> = const { Cell::new(None) });

type Grants = BTreeMap<NonZeroU64, Grant>;

/// The state of a promise. Its sizes are the largest that were granted.
#[derive(Clone, Copy, Default)]
struct Grant {
    bytes: usize,
    capacity_bytes: usize,
    is_waiting: bool,
    waited_turns: u8,
}

/// Sets the function that answers [`has_room_to_grow`]. Only the first call counts. Without one, everything fits.
pub fn on_large_allocation(measure: impl Fn(usize, usize) -> bool + Send + Sync + 'static) {
    MEASURE.get_or_init(|| Box::new(measure));
}

/// Whether the process has memory for `bytes` more, if need be after spilling values. If so, they are promised to the running command
/// until its [`PromiseScope`] ends. The caller may hold the locks of partitions.
#[inline]
pub fn has_room(bytes: usize) -> bool {
    bytes <= UNMEASURED_BYTES_MAX || has_room_to_grow(bytes, 0)
}

/// As [`has_room`], for the next step of something large, so it always measures. Its buffers may also reserve `capacity_bytes` without
/// using them, which only `ulimit -d` counts.
#[cold]
pub fn has_room_to_grow(bytes: usize, capacity_bytes: usize) -> bool {
    MEASURE.get().is_none_or(|measure| {
        let id = PROMISE_OF_COMMAND.get().unwrap_or_else(|| begin_promise(0));
        PROMISE_OF_COMMAND.set(Some(id));
        raise_promise(id, bytes, capacity_bytes, measure)
    })
}

/// The time in which a command may ask for room. Its promise ends when this is dropped, which must happen on the same thread.
#[derive(Debug)]
pub struct PromiseScope;

impl Drop for PromiseScope {
    #[inline]
    fn drop(&mut self) {
        if PROMISE_OF_COMMAND.get().is_some() {
            end_promise_of_command();
        }
    }
}

#[cold]
fn end_promise_of_command() {
    drop(PROMISE_OF_COMMAND.take().map(Promise));
}

/// Memory that is promised to something other than a running command, until this is dropped.
#[derive(Debug)]
pub struct Promise(NonZeroU64);

impl Promise {
    /// Asks for `bytes`, as [`has_room`] does. Returns `None` if the process lacks them.
    pub fn ask(bytes: usize) -> Option<Promise> {
        let promise = Promise::keep(0);
        MEASURE.get().is_none_or(|measure| raise_promise(promise.0, bytes, 0, measure)).then_some(promise)
    }

    /// As [`Promise::ask`], but does not wait for other promises to end.
    pub fn ask_now(bytes: usize) -> Option<Promise> {
        let promise = Promise::keep(0);
        // With its turns used up, it never waits.
        GRANTS.lock().insert(promise.0, Grant { waited_turns: TURNS_MAX, ..Grant::default() });
        MEASURE.get().is_none_or(|measure| raise_promise(promise.0, bytes, 0, measure)).then_some(promise)
    }

    /// Keeps `bytes` that the running command has been granted, for work that follows it.
    pub fn keep(bytes: usize) -> Promise {
        Promise(begin_promise(bytes))
    }
}

impl Drop for Promise {
    fn drop(&mut self) {
        GRANTS.lock().remove(&self.0);
        GRANT_ENDED.notify_all();
    }
}

fn begin_promise(bytes: usize) -> NonZeroU64 {
    static BEGUN_COUNT: AtomicU64 = AtomicU64::new(0);
    let id = NonZeroU64::MIN.saturating_add(BEGUN_COUNT.fetch_add(1, Relaxed));
    GRANTS.lock().insert(id, Grant { bytes, ..Grant::default() });
    id
}

fn others(grants: &Grants, id: NonZeroU64) -> impl Iterator<Item = &Grant> {
    grants.iter().filter(move |(other, grant)| **other != id && 0 < grant.bytes).map(|(_, grant)| grant)
}

/// The bytes and the capacity that are promised to others.
fn promised_to_others(grants: &Grants, id: NonZeroU64) -> (usize, usize) {
    others(grants, id).fold((0, 0), |(bytes, capacity_bytes), grant| {
        (grant.bytes.saturating_add(bytes), grant.capacity_bytes.saturating_add(capacity_bytes))
    })
}

/// Raises a promise to these sizes, if they fit beside the other promises.
fn raise_promise(id: NonZeroU64, bytes: usize, capacity_bytes: usize, measure: &dyn Fn(usize, usize) -> bool) -> bool {
    let mut grants = GRANTS.lock();
    let mut own = grants[&id];
    let mut may_retry = true;
    loop {
        // It is entered before the measurement. So of two commands that ask at once, the later one sees the other.
        grants.insert(
            id,
            Grant { bytes: own.bytes.max(bytes), capacity_bytes: own.capacity_bytes.max(capacity_bytes), ..own },
        );
        let promised = promised_to_others(&grants, id);
        let fits = || measure(bytes.saturating_add(promised.0), capacity_bytes.saturating_add(promised.1));
        if MutexGuard::unlocked(&mut grants, fits) {
            return true;
        }
        grants.insert(id, own);
        GRANT_ENDED.notify_all();
        if !may_retry {
            return false;
        }
        if promised <= promised_to_others(&grants, id) {
            wait_for_others(&mut grants, id, promised);
            own = grants[&id];
            if promised <= promised_to_others(&grants, id) {
                return false;
            }
        }
        // Each attempt counts, so that a stream of other commands cannot keep this one from ending.
        own.waited_turns = own.waited_turns.saturating_add(1);
        may_retry = own.waited_turns < TURNS_MAX;
    }
}

/// Waits until less than `promised` is promised to others, unless all of them wait, too, or the time is used up.
fn wait_for_others(grants: &mut MutexGuard<'_, Grants>, id: NonZeroU64, promised: (usize, usize)) {
    let mut own = grants[&id];
    let may_wait = |grants: &Grants, own: &Grant| {
        own.waited_turns < TURNS_MAX
            && promised <= promised_to_others(grants, id)
            && others(grants, id).any(|other| !other.is_waiting)
    };
    if !may_wait(grants, &own) {
        return;
    }
    grants.insert(id, Grant { is_waiting: true, ..own });
    MutexGuard::unlocked(grants, || crate::expect_work(1, TURN.as_nanos() as usize));
    while may_wait(grants, &own) {
        own.waited_turns += u8::from(GRANT_ENDED.wait_for(grants, TURN).timed_out());
    }
    grants.insert(id, own);
}

/// Follows a result whose final size is unknown, and whose buffer doubles when it is full.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    allowed_bytes: usize,
}

impl Default for Growth {
    fn default() -> Growth {
        Growth { allowed_bytes: UNMEASURED_BYTES_MAX }
    }
}

impl Growth {
    /// Whether the result may grow to `bytes`.
    #[inline]
    pub fn allows(&mut self, bytes: usize) -> bool {
        if self.allowed_bytes < bytes && has_room_to_grow(bytes - self.allowed_bytes + STEP_BYTES, bytes) {
            self.allowed_bytes = bytes + STEP_BYTES;
        }
        bytes <= self.allowed_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One test, because the promises belong to the process.
    #[test]
    fn memory_is_promised_once_and_a_later_command_waits_for_it() {
        let measure = |bytes, _| bytes <= 100;
        let ask = move |bytes| {
            let promise = Promise::keep(0);
            raise_promise(promise.0, bytes, 0, &measure).then_some(promise)
        };
        let wait_for_waiter = || {
            while !GRANTS.lock().values().any(|grant| grant.is_waiting) {
                std::thread::yield_now();
            }
        };
        assert!(ask(101).is_none());
        let first = ask(60).unwrap();
        assert!(raise_promise(first.0, 70, 0, &measure), "its own promise does not count against a command");
        let second = ask(30).unwrap();

        let raising = std::thread::spawn(move || raise_promise(second.0, 60, 0, &measure).then_some(second));
        wait_for_waiter();
        assert!(!raise_promise(first.0, 90, 0, &measure), "two commands do not wait for each other");
        drop(first);
        assert!(raising.join().unwrap().is_some());
        assert!(GRANTS.lock().is_empty());
    }
}
