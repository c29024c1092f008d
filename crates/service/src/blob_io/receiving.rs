//! Receives the body of a blob into files, whatever the protocol.
//!
//! ```text
//! part of the body ─► buffer of 256 KiB ─► checksums, file ─► … ─► synced
//! ```
//!
//! The disk and the checksums are another thread's work, so no other client waits for them.
//!
//! Deliberately not here: names, and how bytes arrive.
//!
//! Limits: [`let_in`] lets so many uploads in that their buffers take at most 64 MiB. Others wait.

use super::{PART_BYTES_MAX, random_id};
use crate::Server;
use blobs::{BUFFER_BYTES, Unnamed, Writer};
use md5::{Digest, Md5};
use std::io;
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Uploads that are received at a time.
const UPLOADS_AT_ONCE_MAX: usize = (64 << 20) / (BUFFER_BYTES + PART_BYTES_MAX);
static UPLOADS: Semaphore = Semaphore::const_new(UPLOADS_AT_ONCE_MAX);

/// Waits until another upload may be received.
pub async fn let_in() -> SemaphorePermit<'static> {
    UPLOADS.acquire().await.expect("it is never closed")
}

/// Runs something that may wait for the disk, where no other client waits for it.
pub async fn aside<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
    tokio::task::spawn_blocking(work).await.expect("writing does not panic")
}

/// Checksums that are computed while a body is written.
pub trait Sums: Send + 'static {
    /// Adds the next bytes.
    fn update(&mut self, bytes: &[u8]);
}

impl Sums for Md5 {
    fn update(&mut self, bytes: &[u8]) {
        Digest::update(self, bytes);
    }
}

impl<S: Sums> Sums for Option<S> {
    fn update(&mut self, bytes: &[u8]) {
        if let Some(sums) = self {
            sums.update(bytes);
        }
    }
}

/// See the module's text.
pub struct Receiving<S> {
    server: Arc<Server>,
    /// Whole files.
    pub pieces: Vec<Unnamed>,
    /// `None` while they are computed.
    sums: Option<S>,
    writer: Option<Writer>,
}

impl<S: Sums> Receiving<S> {
    /// Nothing was received yet.
    pub fn new(server: &Arc<Server>, sums: S) -> Receiving<S> {
        Receiving { server: Arc::clone(server), pieces: Vec::new(), sums: Some(sums), writer: None }
    }

    /// Begins a file. `left` are the bytes still to come, if that is known.
    ///
    /// # Errors
    /// `StorageFull`, or the operating system refused.
    pub async fn begin(&mut self, left: Option<u64>) -> io::Result<()> {
        let (store, id) = (Arc::clone(&self.server.node.blobs.store), random_id(&self.server));
        self.writer = Some(aside(move || store.begin(id, left)).await?);
        Ok(())
    }

    /// Completes the last file. Then all of them survive power loss.
    ///
    /// # Errors
    /// As [`Receiving::begin`].
    pub async fn finish(&mut self) -> io::Result<()> {
        if let Some(writer) = self.writer.take() {
            let mut sums = self.sums.take().expect("they are computed nowhere else");
            let finish = move || {
                sums.update(writer.unwritten());
                (sums, writer.finish())
            };
            let (sums, finished) = aside(finish).await;
            self.sums = Some(sums);
            self.pieces.push(finished?);
        }
        Ok(())
    }

    /// Takes the next bytes.
    ///
    /// # Errors
    /// As [`Receiving::begin`].
    pub async fn take(&mut self, mut part: &[u8]) -> io::Result<()> {
        while !part.is_empty() {
            if self.writer.as_ref().is_some_and(Writer::is_full) {
                self.finish().await?;
            }
            if self.writer.is_none() {
                self.begin(None).await?;
            }
            let mut writer = self.writer.take().expect("it was just begun");
            part = &part[writer.take(part)..];
            if writer.must_flush() {
                writer = self.flush(writer).await?;
            }
            self.writer = Some(writer);
        }
        Ok(())
    }

    async fn flush(&mut self, mut writer: Writer) -> io::Result<Writer> {
        let mut sums = self.sums.take().expect("they are computed nowhere else");
        let flush = move || {
            sums.update(writer.unwritten());
            (sums, writer.flush().map(|()| writer))
        };
        let (sums, flushed) = self.server.node.blobs.writers.run(flush).await;
        self.sums = Some(sums);
        flushed
    }

    /// The files, and the checksums of all of them together.
    pub fn into_parts(self) -> (Vec<Unnamed>, S) {
        (self.pieces, self.sums.expect("they are computed nowhere else"))
    }
}
