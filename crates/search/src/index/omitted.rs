//! The hashes that an index omits, and whose fields expire.
//!
//! Without an expired field, such a hash may pass the `FILTER`, or have no invalid value. So it needs a deadline, like a document.

use base::TimeMs;
use std::collections::{BTreeMap, BTreeSet};

/// About the memory of a key in both trees, without its bytes.
const ENTRY_BYTES: usize = 96;

#[derive(Default)]
pub(super) struct Omitted {
    by_key: BTreeMap<Box<[u8]>, TimeMs>,
    by_deadline: BTreeSet<(TimeMs, Box<[u8]>)>,
    bytes: usize,
}

impl Omitted {
    /// Replaces the deadline of a key. Without one, the key is forgotten.
    pub fn set(&mut self, key: &[u8], deadline: Option<TimeMs>) {
        let bytes = ENTRY_BYTES + 2 * key.len();
        if let Some((key, former)) = self.by_key.remove_entry(key) {
            self.by_deadline.remove(&(former, key));
            self.bytes -= bytes;
        }
        if let Some(deadline) = deadline {
            self.by_key.insert(key.into(), deadline);
            self.by_deadline.insert((deadline, key.into()));
            self.bytes += bytes;
        }
    }

    /// The keys whose deadlines are at or before `now`.
    pub fn due(&self, now: TimeMs) -> impl Iterator<Item = &[u8]> {
        self.by_deadline.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, key)| &**key)
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }
}
