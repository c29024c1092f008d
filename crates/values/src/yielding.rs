//! Lets a thread that frees large collections yield the CPU regularly.
//!
//! Freeing millions of elements takes the thread's whole time slice, some milliseconds. Clients whose connections are
//! ready on the same core would wait for that long.
//!
//! Hash fields, members, and the keys of a flushed database count towards the next pause. Lists, streams and the trees
//! of sorted sets do not, because they consist of far fewer allocations. Deliberately not here: which values go to such
//! a thread (`Garbage`), and how it yields.

use std::cell::{Cell, RefCell};

/// Elements freed between two pauses: some hundreds of microseconds. With fewer, memory would be freed very slowly on a
/// busy core, because Linux gives other threads a whole time slice at each pause.
const ELEMENTS_PER_TURN: u32 = 2048;

thread_local! {
    /// Elements left until the next pause. None on a thread that does not pause.
    static LEFT: Cell<Option<u32>> = const { Cell::new(None) };
    static YIELD_CPU: RefCell<Box<dyn Fn()>> = RefCell::new(Box::new(|| ()));
}

/// Makes this thread call `yield_cpu` regularly while it frees large collections.
pub fn yield_while_freeing(yield_cpu: impl Fn() + 'static) {
    YIELD_CPU.set(Box::new(yield_cpu));
    LEFT.set(Some(ELEMENTS_PER_TURN));
}

/// Call this before freeing an element of a large collection.
#[inline]
pub fn before_each() {
    match LEFT.get() {
        None => {}
        Some(0) => {
            YIELD_CPU.with_borrow(|yield_cpu| yield_cpu());
            LEFT.set(Some(ELEMENTS_PER_TURN - 1));
        }
        Some(left) => LEFT.set(Some(left - 1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    #[test]
    fn others_run_before_every_further_turn_of_a_thread_that_has_turns() {
        (0..2 * ELEMENTS_PER_TURN).for_each(|_| before_each());
        let given = Rc::new(Cell::new(0));
        let counted = Rc::clone(&given);
        yield_while_freeing(move || counted.set(counted.get() + 1));
        let after = |count: u32| {
            (0..count).for_each(|_| before_each());
            given.get()
        };
        assert_eq!(after(ELEMENTS_PER_TURN), 0);
        assert_eq!(after(1), 1);
        assert_eq!(after(ELEMENTS_PER_TURN - 1), 1);
        assert_eq!(after(1 + 3 * ELEMENTS_PER_TURN), 5);
    }
}
