//! The account of the memory outside `maxmemory`, and the limit on a worker thread's time (ADR 0061).
//!
//! | type | counts | at the limit |
//! |---|---|---|
//! | [`Reservation`] | a buffer of a connection | the user with the most memory loses a request or a connection |
//! | [`Charge`] | a [`Part`] that outlives connections | additions are refused |
//!
//! Before a request is refused, values spill to make room for it (`room.rs`). What no limit may refuse, such as the reply to a
//! write, must still fit into the process (`process.rs`).
//!
//! Deliberately not here: the values of the limits (`service::memory`), and keys and values (`node`).

mod parts;
mod pool;
mod process;
mod room;
mod work;

pub use parts::{Charge, Part};
pub use pool::{Holder, NO_MEMORY, Pool, Reservation, UNCOUNTED_BYTES_MAX};
pub use process::{
    Growth, Promise, PromiseScope, UNMEASURED_BYTES_MAX, has_room, has_room_to_grow, on_large_allocation,
};
pub use room::{ClaimScope, Shortage, can_make_room, claim_pages, make_room, on_shortage, set_reachable_bytes};
pub use work::{expect_work, on_long_work};

/// Whether a tenant may have `own` units of a resource, if `free` units remain then. One tenant can take three quarters of
/// what the others have left, so a newcomer finds room however many tenants there will be.
///
/// Source: Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998.
pub fn is_fair_share(own: usize, free: usize) -> bool {
    own <= free.saturating_mul(3)
}
