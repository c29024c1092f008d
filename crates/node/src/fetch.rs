//! Reads spilled values back into memory. No lock is held, and no runtime thread is blocked, while the disk is read.

use crate::node::Node;
use base::SharedBytes;
use journal::ReadMode;
use keyspace::Spilled;
use keyspace::fetch::{self, ReadError};
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Node {
    /// Reads spilled values and puts them back into their keys, unless these have changed. The caller then runs the
    /// command again.
    ///
    /// # Cost
    /// One `pread` for each value in the page cache. Others are read on a thread that may block.
    ///
    /// # Errors
    /// A value cannot be read: its record is damaged.
    pub async fn fetch(self: &Arc<Self>, wanted: Vec<Spilled>) -> Result<(), ReadError> {
        for spilled in wanted {
            self.counters.fetched.fetch_add(1, Ordering::Relaxed);
            let image = match fetch::read(&self.journal, &spilled, ReadMode::NoWait) {
                Ok(Some(image)) => Ok(image),
                Ok(None) => self.fetch_waiting(spilled.clone()).await,
                Err(error) => Err(error),
            };
            match image {
                // A snapshot may have replaced the journal, which then has another record at that position.
                Ok(_) if self.journal.generation() != 0 && !self.is_still_at(&spilled) => {}
                Ok(image) => self.make_resident(&spilled, image)?,
                // A merge moved the value before it was read. The key points to the new record.
                Err(error) if !self.is_still_at(&spilled) => drop(error),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn fetch_waiting(self: &Arc<Self>, spilled: Spilled) -> Result<SharedBytes, ReadError> {
        let node = Arc::clone(self);
        let read = move || {
            let image = fetch::read(&node.journal, &spilled, ReadMode::Wait)?;
            Ok(image.expect("a waiting read does not give up"))
        };
        match tokio::task::spawn_blocking(read).await {
            // The runtime is shutting down, and is about to drop the caller, too.
            Err(error) if error.is_cancelled() => std::future::pending().await,
            joined => joined.expect("reading does not panic"),
        }
    }

    /// Puts a value that was read back into its key, unless the key has changed.
    pub(crate) fn make_resident(&self, spilled: &Spilled, image: SharedBytes) -> Result<(), ReadError> {
        let mut partition = self.keyspace.lock(spilled.partition);
        let promoted = partition.promote(spilled.db, &spilled.key, spilled.version, image);
        promoted.map(drop).map_err(|_| ReadError::NotThere { position: spilled.position })
    }

    /// Whether the key still has the version and the journal position of `spilled`.
    pub(crate) fn is_still_at(&self, spilled: &Spilled) -> bool {
        let partition = self.keyspace.lock(spilled.partition);
        let Some(place) = partition.find(spilled.db, &spilled.key) else { return false };
        let entry = partition.index(spilled.db).entry(place);
        entry.version() == spilled.version && entry.home().0 == spilled.position.pack()
    }
}
