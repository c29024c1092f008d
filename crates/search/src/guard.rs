//! Stops a search that takes too much time or memory.

use crate::error::Error;
use budget::Growth;
use std::cell::Cell;

/// The clock is read after so many steps. A step is about the work for one posting.
const UNCHECKED_STEPS_MAX: usize = 1 << 16;

/// The limits of one attempt of a search.
pub struct Guard<'a> {
    is_late: &'a dyn Fn() -> bool,
    step_count: Cell<usize>,
    checked_count: Cell<usize>,
    held_bytes: Cell<usize>,
    growth: Cell<Growth>,
}

impl<'a> Guard<'a> {
    /// `is_late` tells whether the time limit has passed.
    pub fn new(is_late: &'a dyn Fn() -> bool) -> Guard<'a> {
        let (step_count, checked_count, held_bytes, growth) = Default::default();
        Guard { is_late, step_count, checked_count, held_bytes, growth }
    }

    /// Counts work.
    #[inline]
    pub(crate) fn spend(&self, step_count: usize) -> Result<(), Error> {
        self.step_count.set(self.step_count.get() + step_count);
        if self.step_count.get() - self.checked_count.get() < UNCHECKED_STEPS_MAX {
            return Ok(());
        }
        self.checked_count.set(self.step_count.get());
        if (self.is_late)() { Err(Error::TimedOut) } else { Ok(()) }
    }

    /// The work so far.
    pub(crate) fn step_count(&self) -> usize {
        self.step_count.get()
    }

    /// Counts memory that stays in use until the reply is written, and the work of filling it.
    pub(crate) fn hold(&self, bytes: usize) -> Result<(), Error> {
        self.held_bytes.set(self.held_bytes.get() + bytes);
        let mut growth = self.growth.get();
        if !growth.allows(self.held_bytes.get()) {
            return Err(Error::NoMemory);
        }
        self.growth.set(growth);
        self.spend(bytes / 4)
    }
}
