//! Reads cold keys and spilled values back into memory. No lock is held, and no runtime thread is blocked, while the disk is read.
//!
//! ```text
//! in the page cache? ─ no ─► start the read ─► let other clients run ─► there now? ─ no ─► wait on another thread
//! ```
//! So a busy server has many reads in flight, and seldom wakes a thread for one (ADR 0056).

use crate::node::Node;
use base::SharedBytes;
use journal::ReadMode;
use keyspace::Spilled;
use keyspace::database::Lookup;
use keyspace::key_file::FileError;
use keyspace::record::fetch;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use values::error::ReadError;

/// The most threads that wait for reads. More reads can be in flight.
const READS_MAX: usize = 32;
/// How often other clients run before a thread waits for a read.
const YIELDS_MAX: usize = 3;

/// The threads that wait for reads. Each thread in the server's own pool takes over a worker at times, and the allocator then
/// keeps megabytes for it.
static READERS: LazyLock<Runtime> = LazyLock::new(|| {
    let built = Builder::new_current_thread().max_blocking_threads(READS_MAX).thread_name("reader").build();
    built.expect("a runtime without drivers needs no resources")
});

impl Node {
    /// Reads cold keys. Also reads spilled values and pages, and puts them back into their keys, unless these have changed. The caller then runs the
    /// command again.
    ///
    /// # Cost
    /// One `pread` for each value in the page cache. Others are read several at a time, on threads that may block.
    ///
    /// # Errors
    /// A value cannot be read: its record is damaged, and no other replica has repaired it.
    pub async fn fetch(self: &Arc<Self>, wanted: Vec<Spilled>) -> Result<(), ReadError> {
        let repaired_count = self.repairs.count();
        match self.fetch_all(wanted).await {
            Err(error) if error.is_temporary() || !Box::pin(self.await_repair(repaired_count)).await => Err(error),
            _ => Ok(()),
        }
    }

    async fn fetch_all(self: &Arc<Self>, wanted: Vec<Spilled>) -> Result<(), ReadError> {
        // The command has just missed its keys and pages in the page cache.
        let is_missed = |spilled: &Spilled| spilled.page.is_some() || spilled.is_key();
        let (mut cold, values): (Vec<_>, Vec<_>) = wanted.into_iter().partition(is_missed);
        cold.extend(self.fetch_cached(values)?);
        for spilled in &cold {
            if spilled.is_key() {
                self.lookup(spilled).inspect(Lookup::read_ahead);
            } else {
                self.journal.read_ahead(spilled.position, spilled.record_bytes);
            }
        }
        for _ in 0..YIELDS_MAX {
            if cold.is_empty() {
                return Ok(());
            }
            tokio::task::yield_now().await;
            cold = self.fetch_cached(cold)?;
        }
        let (mut cold, mut reads) = (cold.into_iter(), JoinSet::new());
        loop {
            for spilled in cold.by_ref().take(READS_MAX - reads.len()) {
                let node = Arc::clone(self);
                let lookup = spilled.is_key().then(|| self.lookup(&spilled)).flatten();
                let read = move || {
                    lookup.inspect(|lookup| lookup.wait(&spilled.key));
                    ((!spilled.is_key()).then(|| fetch::read(&node.journal, &spilled, ReadMode::Wait)), spilled)
                };
                reads.spawn_blocking_on(read, READERS.handle());
            }
            let Some(joined) = reads.join_next().await else { return Ok(()) };
            match joined.expect("reading does not panic") {
                (Some(image), spilled) => {
                    self.take_in(&spilled, image.transpose().expect("a waiting read does not give up"))?;
                }
                (None, key) => self.load_key(&key, ReadMode::Wait)?,
            }
        }
    }

    /// Fetches what is in the page cache, and returns the rest.
    fn fetch_cached(&self, wanted: Vec<Spilled>) -> Result<Vec<Spilled>, ReadError> {
        let mut cold = Vec::new();
        for spilled in wanted {
            if spilled.is_key() {
                match self.load_key(&spilled, ReadMode::NoWait) {
                    Err(error) if error.would_block() => cold.push(spilled),
                    loaded => loaded?,
                }
                continue;
            }
            match fetch::read(&self.journal, &spilled, ReadMode::NoWait).transpose() {
                Some(image) => self.take_in(&spilled, image)?,
                None => cold.push(spilled),
            }
        }
        Ok(cold)
    }

    fn lookup(&self, key: &Spilled) -> Option<Lookup> {
        self.keyspace.lock(key.partition).db(key.db).lookup(&key.key)
    }

    fn load_key(&self, key: &Spilled, mode: ReadMode) -> Result<(), FileError> {
        self.keyspace.lock(key.partition).load_for_retry(key.db, &key.key, mode)
    }

    /// As [`Node::fetch`], for a value or a page, on this thread.
    pub(crate) fn fetch_blocking(&self, spilled: &Spilled) -> Result<(), ReadError> {
        let image = fetch::read(&self.journal, spilled, ReadMode::Wait).transpose();
        self.take_in(spilled, image.expect("a waiting read does not give up"))
    }

    fn take_in(&self, spilled: &Spilled, image: Result<SharedBytes, ReadError>) -> Result<(), ReadError> {
        // A partition counts its pages itself.
        self.counters.fetched.fetch_add(u64::from(spilled.page.is_none()), Ordering::Relaxed);
        match image {
            // A snapshot may have replaced the journal, which then has another record at that position.
            Ok(_) if self.journal.generation() != 0 && !self.is_still_at(spilled) => Ok(()),
            Ok(image) => self.make_resident(spilled, image),
            // A merge moved the value before it was read. The key points to the new record.
            Err(_) if !self.is_still_at(spilled) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Puts a value that was read back into its key, unless the key has changed.
    pub(crate) fn make_resident(&self, spilled: &Spilled, image: SharedBytes) -> Result<(), ReadError> {
        self.keyspace.lock(spilled.partition).make_resident(spilled, image)
    }

    /// Whether the key still has the version and the journal position of `spilled`.
    pub(crate) fn is_still_at(&self, spilled: &Spilled) -> bool {
        let mut partition = self.keyspace.lock(spilled.partition);
        // If the key cannot be read, the next attempt of the command says so.
        partition.load(spilled.db, &spilled.key, ReadMode::Wait).is_ok() && partition.is_still_at(spilled)
    }
}
