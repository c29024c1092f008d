//! Counts the requests that are currently sending a part of each upload.
//!
//! A client whose connection hangs may send everything again over another one. The bytes from the first
//! connection must then be discarded, or the offset of the second one would be wrong.

use parking_lot::Mutex;
use std::collections::BTreeMap;

static SENDERS: Mutex<BTreeMap<Vec<u8>, usize>> = Mutex::new(BTreeMap::new());

/// A request that sends a part, until it is dropped.
pub(super) struct PartSender<'a>(&'a [u8]);

impl<'a> PartSender<'a> {
    pub(super) fn of(upload: &'a [u8]) -> PartSender<'a> {
        *SENDERS.lock().entry(upload.to_vec()).or_default() += 1;
        PartSender(upload)
    }

    /// Whether no other request sends a part of this upload.
    pub(super) fn is_alone(&self) -> bool {
        SENDERS.lock().get(self.0) == Some(&1)
    }
}

impl Drop for PartSender<'_> {
    fn drop(&mut self) {
        let mut senders = SENDERS.lock();
        match senders.get_mut(self.0) {
            Some(count) if 1 < *count => *count -= 1,
            _ => _ = senders.remove(self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_second_sender_of_the_same_upload_counts() {
        let first = PartSender::of(b"film");
        let other = PartSender::of(b"song");
        assert!(first.is_alone());
        let second = PartSender::of(b"film");
        assert!(!first.is_alone() && !second.is_alone() && other.is_alone());
        drop(first);
        assert!(second.is_alone());
    }
}
