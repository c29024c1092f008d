//! Refuses a command that would read more of a paged collection than the process has memory for.
//!
//! No page leaves memory while a command holds its locks. Without this check, the system would kill the process.

use crate::engine::call::Call;
use crate::engine::error::Error;
use crate::refuse;

/// A command holds what it reads as pages, as its result, and in the reply or the journal record.
const COPY_COUNT: u64 = 3;

/// How sets are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetOperation {
    Union,
    Inter,
    Diff,
}

impl Call<'_> {
    /// Whether the command may read `count` elements from anywhere in the collection at `key`.
    ///
    /// # Errors
    /// It may not; the text says why.
    pub(crate) fn ensure_loadable(&self, key: &[u8], count: usize) -> Result<(), Error> {
        if self.tx.has_pages() { self.ensure_memory(self.tx.paged_bytes(key, count)) } else { Ok(()) }
    }

    /// Whether the command may combine the sets or sorted sets at `keys`.
    ///
    /// # Errors
    /// It may not; the text says why.
    pub(crate) fn ensure_combinable<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]> + Clone,
        operation: SetOperation,
    ) -> Result<(), Error> {
        if !self.tx.has_pages() {
            return Ok(());
        }
        let mut counts = keys.clone().map(|key| self.tx.member_count(key));
        let count = match operation {
            SetOperation::Union => counts.max(),
            SetOperation::Inter => counts.min(),
            SetOperation::Diff => counts.next(),
        };
        self.ensure_memory(keys.map(|key| self.tx.paged_bytes(key, count.unwrap_or(0))).sum())
    }

    fn ensure_memory(&self, paged_bytes: usize) -> Result<(), Error> {
        let needed = paged_bytes as u64 * COPY_COUNT;
        if needed == 0 || needed <= self.host.spare_memory_bytes() {
            return Ok(());
        }
        Err(refuse!(
            "OOM the command would read {paged_bytes} bytes of a collection at once, which is more than the process has \
             memory for; use a scan or smaller ranges"
        ))
    }
}
