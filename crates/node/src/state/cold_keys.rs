//! Whether keys are leaving memory.

use crate::memory::key_eviction::KEY_COUNT_MIN;
use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// Whether all keys leave memory before each command, and none is loaded in the background. Only a debug build offers that, if
/// `LARDER_TEST_COLD_KEYS` is set.
#[inline]
pub fn are_forced() -> bool {
    static IS_SET: LazyLock<bool> = LazyLock::new(|| std::env::var_os("LARDER_TEST_COLD_KEYS").is_some());
    cfg!(debug_assertions) && *IS_SET
}

/// The state of a node's cold keys.
pub(crate) struct ColdKeys {
    /// See [`Node::set_cold_key_count_min`](crate::node::Node::set_cold_key_count_min).
    pub(crate) key_count_min: AtomicUsize,
    /// Whether the last attempt has evicted keys.
    pub(crate) is_evicting: AtomicBool,
    pub(crate) has_logged_failure: AtomicBool,
    /// Whether the disk lacks the room for a merge (`disk_watch.rs`).
    pub(crate) lacks_disk: AtomicBool,
}

impl Default for ColdKeys {
    fn default() -> ColdKeys {
        let (is_evicting, has_logged_failure, lacks_disk) = Default::default();
        ColdKeys { key_count_min: AtomicUsize::new(KEY_COUNT_MIN), is_evicting, has_logged_failure, lacks_disk }
    }
}

impl ColdKeys {
    pub(crate) fn is_evicting(&self) -> bool {
        self.is_evicting.load(Relaxed)
    }
}
