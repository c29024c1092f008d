//! Deliberate bugs that tests must detect. Only test builds can enable them.

#[cfg(not(test))]
pub(crate) const fn skips_sync() -> bool {
    false
}

#[cfg(not(test))]
pub(crate) const fn ignores_frontiers() -> bool {
    false
}

#[cfg(test)]
pub(crate) use switches::{IGNORE_FRONTIERS, SKIP_SYNC, ignores_frontiers, skips_sync};

#[cfg(test)]
mod switches {
    use std::cell::Cell;

    thread_local! {
        /// The flusher reports records as durable without syncing them.
        pub(crate) static SKIP_SYNC: Cell<bool> = const { Cell::new(false) };
        /// Recovery mistakes damage for a torn tail, as it would in a log without frontiers.
        pub(crate) static IGNORE_FRONTIERS: Cell<bool> = const { Cell::new(false) };
    }

    pub(crate) fn skips_sync() -> bool {
        SKIP_SYNC.get()
    }

    pub(crate) fn ignores_frontiers() -> bool {
        IGNORE_FRONTIERS.get()
    }
}
