//! Has values spilled before a request is refused for lack of memory.
//!
//! The default limits of connections, Lua states and page reads follow the memory that the data leaves, so spilling raises them all.
//!
//! Deliberately not here: spilling, and the values of the limits (`service::memory`).
//!
//! Invariant: making room waits for no partition, so a command can ask for it under its locks.

use crate::{Charge, Part};
use std::cell::RefCell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Returns by how many bytes a request exceeds the present limits.
pub type Shortage<'s> = &'s dyn Fn() -> usize;

type Listener = Box<dyn Fn(Shortage<'_>) + Send + Sync>;

/// A claim grows in steps of this size, because each step measures the memory of the process.
const CLAIM_STEP_BYTES: usize = 256 << 10;
/// A smaller growth of the connections waits for the periodic renewal of the limits.
const GROWTH_BYTES_MIN: usize = 4 << 20;

static LISTENER: OnceLock<Listener> = OnceLock::new();
static REACHABLE_BYTES: AtomicUsize = AtomicUsize::new(0);

thread_local!(static CLAIM: RefCell<Option<Claim>> = const { RefCell::new(None) });

/// Sets the function that renews the limits, and spills values while a shortage remains. Only the first call counts.
pub fn on_shortage(listener: impl Fn(Shortage<'_>) + Send + Sync + 'static) {
    LISTENER.get_or_init(|| Box::new(listener));
}

/// Sets the highest limit that spilling can reach. No value spills for a larger request.
pub fn set_reachable_bytes(bytes: usize) {
    REACHABLE_BYTES.store(bytes, Relaxed);
}

pub(crate) fn reachable_bytes() -> usize {
    REACHABLE_BYTES.load(Relaxed)
}

/// Whether spilling would raise the limits noticeably.
pub fn can_make_room() -> bool {
    Part::Lua.bytes_max().saturating_add(GROWTH_BYTES_MIN) < reachable_bytes()
}

/// Spills values while a shortage remains, as far as that is possible.
#[cold]
pub fn make_room(shortage: Shortage<'_>) {
    if let Some(listener) = LISTENER.get() {
        listener(shortage);
    }
}

/// Has the limits derived again from the memory that is in use now.
fn renew_limits() {
    make_room(&|| 0);
}

/// Renews the limits if the connections have grown much since they were set. Otherwise the data could grow into the same memory.
pub(crate) fn note_growth(grown_bytes: usize) {
    if GROWTH_BYTES_MIN.max(reachable_bytes() / 8) < grown_bytes {
        renew_limits();
    }
}

impl Part {
    /// Spills values until `bytes` more fit into this part, or as many as possible. Returns whether they fit.
    #[cold]
    pub fn make_room(self, bytes: usize) -> bool {
        let wanted_bytes = || self.bytes().saturating_add(bytes);
        make_room(&|| wanted_bytes().min(reachable_bytes()).saturating_sub(self.bytes_max()));
        wanted_bytes() <= self.bytes_max()
    }
}

/// The memory that the running command has for pages.
struct Claim {
    charge: Charge,
    is_read: bool,
}

/// The time in which a command may [`claim_pages`]. Its claim ends when this is dropped, which must happen on the same thread.
pub struct ClaimScope {
    outer: Option<Claim>,
}

impl ClaimScope {
    /// Begins the scope of a command.
    pub fn begin(is_read: bool) -> ClaimScope {
        ClaimScope { outer: CLAIM.replace(Some(Claim { charge: Charge::new(Part::Pages, 0), is_read })) }
    }
}

impl Drop for ClaimScope {
    fn drop(&mut self) {
        let claimed_bytes = CLAIM.replace(self.outer.take()).map_or(0, |claim| claim.charge.bytes());
        if 0 < claimed_bytes {
            renew_limits();
        }
    }
}

/// Gives the running command `bytes` in all for the pages that it reads and for their copies. Returns false if there is no room,
/// or no [`ClaimScope`].
#[cold]
pub fn claim_pages(bytes: usize) -> bool {
    CLAIM.with_borrow_mut(|claim| claim.as_mut().is_some_and(|claim| bytes <= reachable_bytes() && claim.grow(bytes)))
}

impl Claim {
    fn grow(&mut self, bytes: usize) -> bool {
        // The copies of a read are its reply, which has a reservation of its own.
        let bytes = if self.is_read { bytes / 2 } else { bytes }.next_multiple_of(CLAIM_STEP_BYTES);
        let before = self.charge.bytes();
        if bytes <= before {
            return true;
        }
        if !Part::Pages.make_room(bytes - before) {
            return false;
        }
        self.charge.set(bytes);
        // Another command may have taken the same room.
        let fits = Part::Pages.bytes() <= Part::Pages.bytes_max();
        if !fits {
            self.charge.set(before);
        }
        // The other limits fall by the claim.
        renew_limits();
        fits
    }
}
