//! Asks whether the process can survive a large allocation. Rust cannot refuse one, so a command asks first.
//!
//! The answer is a measurement, not a share. So it refuses only what would exhaust the process, whatever the other limits allow.
//!
//! Deliberately not here: measuring (`service::memory`). Nothing is reserved, so commands on several threads can be promised the same
//! memory. A result that grows therefore asks again for each step.

use std::sync::OnceLock;

/// An allocation of this size is never refused. The measurement leaves room for several.
pub const UNMEASURED_BYTES_MAX: usize = 4 << 20;
/// A result grows by this much between two measurements.
const STEP_BYTES: usize = 1 << 20;

type Measure = Box<dyn Fn(usize, usize) -> bool + Send + Sync>;

static MEASURE: OnceLock<Measure> = OnceLock::new();

/// Sets the function that answers [`has_room_to_grow`]. Only the first call counts. Without one, everything fits.
pub fn on_large_allocation(measure: impl Fn(usize, usize) -> bool + Send + Sync + 'static) {
    MEASURE.get_or_init(|| Box::new(measure));
}

/// Whether the process has memory for `bytes` more, if need be after spilling values. The caller may hold the locks of partitions.
#[inline]
pub fn has_room(bytes: usize) -> bool {
    bytes <= UNMEASURED_BYTES_MAX || has_room_to_grow(bytes, 0)
}

/// As [`has_room`], for the next step of something large, so it always measures. Its buffers may also reserve `capacity_bytes` without
/// using them, which only `ulimit -d` counts.
#[cold]
pub fn has_room_to_grow(bytes: usize, capacity_bytes: usize) -> bool {
    MEASURE.get().is_none_or(|measure| measure(bytes, capacity_bytes))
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
