//! Streams a blob from its files to a client, so that memory use does not depend on its size.
//!
//! ```text
//! for each 128 KiB: page cache, or else the disk on another thread ─► checksums ─► socket
//! ```
//!
//! The first 128 KiB are read before the response header is written, so damage there is a 500. After that, damage ends the
//! connection before the announced length: a client never takes a damaged body for a complete one. A member of a cluster
//! fetches a damaged file from another member instead, and goes on. A file that this member does not store is read from
//! one that does.
//!
//! Deliberately not here: `sendfile`. It cannot check what it sends.

use super::Pins;
use super::remote::{RemoteBlobs, RemoteFile};
use super::watch::watched;
use crate::Server;
use crate::socket::{End, MinRate, Socket};
use base::BlobFileId;
use blobs::{BLOCK_BYTES, BlobFile, LOOK_EVERY, ReadError, Store};
use bytes::Bytes;
use clients::failures::{Failure, Failures};
use clients::throttle::throttled;
use env::ReadMode;
use net::tasks::run_blocking;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Blocks that are read, checked and sent together. A system call for each would cost more.
pub const BLOCKS_AT_ONCE: u64 = 2;

enum Source {
    Local(Arc<BlobFile>),
    Remote(Box<dyn RemoteFile>),
}

/// Reads a byte range of a blob from its files, and verifies their checksums.
pub struct BlobReader {
    store: Arc<Store>,
    remote: Arc<dyn RemoteBlobs>,
    failures: Arc<Failures>,
    /// Keeps the files until everything is sent.
    pins: Pins,
    /// The files of the whole blob, and their lengths.
    blob_files: Vec<(BlobFileId, u64)>,
    /// The next byte of the blob, and the end.
    at: u64,
    end: u64,
    /// The open file, and where in the blob it begins.
    open: Option<(Source, u64)>,
    /// What was read last. It keeps its length, because bytes would be set to zero where it grows again.
    blocks: Vec<u8>,
    /// The buffer, while the caller of [`BlobReader::next`] has it.
    lent: Bytes,
    /// What of `blocks` is sent next.
    unsent: Range<usize>,
    /// How often this has waited for files that other members have. All files of the blob share one limit.
    waits: u32,
}

impl fmt::Debug for BlobReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Outgoing({}..{})", self.at, self.end)
    }
}

impl BlobReader {
    /// The bytes from `at` to `end` of the blob in these files. Reads the first of them.
    ///
    /// # Errors
    /// See [`ReadError`]. `Absent`: the blob has lost its name meanwhile.
    pub(super) async fn open(
        server: &Server,
        pins: Pins,
        blob_files: Vec<(BlobFileId, u64)>,
        at: u64,
        end: u64,
    ) -> Result<BlobReader, ReadError> {
        let (store, remote, blocks) =
            (Arc::clone(&server.node.blobs.store), Arc::clone(server.remote_blobs()), Vec::new());
        let mut reader = BlobReader {
            store,
            remote,
            failures: Arc::clone(&server.statistics.failures),
            pins,
            blob_files,
            at,
            end,
            open: None,
            blocks,
            lent: Bytes::new(),
            unsent: 0..0,
            waits: 0,
        };
        match reader.read().await {
            Ok(()) => Ok(reader),
            // The caller finds out whether the blob still exists.
            Err(absent @ ReadError::Absent(_)) => Err(absent),
            Err(error) => Err(reader.failed(error)),
        }
    }

    /// Reports a failed read to the health checks.
    #[cold]
    fn failed(&self, error: ReadError) -> ReadError {
        let (id, start, _) = self.next_blob_file();
        self.failures.note(Failure::Download, &error);
        self.failures.note_unreadable(id, (self.at - start) / BLOCK_BYTES as u64);
        error
    }

    /// Sends everything.
    ///
    /// # Errors
    /// The connection must end.
    pub async fn send(mut self, socket: &mut Socket, min_rate: MinRate) -> Result<(), End> {
        // Most blobs have no more than this part.
        if self.at < self.end {
            self.send_next(socket, min_rate).await?;
        }
        while self.at < self.end {
            throttled(self.send_next(socket, min_rate)).await?;
        }
        Ok(())
    }

    async fn send_next(&mut self, socket: &mut Socket, min_rate: MinRate) -> Result<(), End> {
        if self.unsent.is_empty()
            && let Err(error) = self.read().await.map_err(|error| self.failed(error))
        {
            tracing::error!(%error, "cannot send the rest of a blob; closing the connection");
            return Err(End::Io);
        }
        socket.send(&self.blocks[self.unsent.clone()], min_rate).await?;
        self.at += self.unsent.len() as u64;
        self.unsent = 0..0;
        Ok(())
    }

    /// The next bytes. `None` when everything was returned. If they are dropped before the next call, their buffer is reused.
    ///
    /// # Errors
    /// See [`ReadError`]. What was returned so far is not everything.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        if self.at == self.end {
            return Ok(None);
        }
        if self.unsent.is_empty() {
            self.blocks = std::mem::take(&mut self.lent).try_into_mut().map_or_default(Vec::from);
            throttled(self.read()).await.map_err(|error| self.failed(error))?;
        }
        self.lent = Bytes::from(std::mem::take(&mut self.blocks));
        self.at += self.unsent.len() as u64;
        Ok(Some(self.lent.slice(std::mem::take(&mut self.unsent))))
    }

    /// As [`BlobReader::read_once`]. On a member of a cluster, a damaged file is replaced first.
    ///
    /// This future is moved several times for each chunk, so the large futures of its slow paths are boxed.
    async fn read(&mut self) -> Result<(), ReadError> {
        match self.read_once().await {
            Err(error) if self.is_repairable(&error) => {
                // While it was open here, it may have been replaced for another reader.
                self.open = None;
                match self.read_once().await {
                    Err(error) if self.is_repairable(&error) => Box::pin(self.replace(error)).await,
                    read => read,
                }
            }
            read => read,
        }
    }

    fn is_repairable(&self, error: &ReadError) -> bool {
        self.store.is_member() && error.is_damage(self.remote.has_other_members())
    }

    /// Replaces the file with the next byte.
    async fn replace(&mut self, error: ReadError) -> Result<(), ReadError> {
        let (id, ..) = self.next_blob_file();
        let store = Arc::clone(&self.store);
        let aside = run_blocking(move || store.quarantine(id)).await?;
        // Without a name, it is nowhere else either.
        let Some(path) = aside else { return Err(error) };
        tracing::error!(%error, path, "a blob file is damaged; fetching it from another member");
        self.open = None;
        self.read_once().await
    }

    /// Reads the blocks with the next bytes, and leaves of them what is to be sent.
    async fn read_once(&mut self) -> Result<(), ReadError> {
        if self.at == self.end {
            return Ok(());
        }
        let (id, start, bytes) = self.next_blob_file();
        if self.open.as_ref().is_none_or(|(_, begins)| *begins != start) {
            let (store, is_remote) = (Arc::clone(&self.store), self.pins.is_remote);
            let opened = if is_remote {
                run_blocking(move || store.open_here(id)).await
            } else {
                wait_for(&store, id, &mut self.waits).await
            };
            let source = match opened {
                Err(ReadError::Absent(_)) if is_remote || self.store.is_placed() => {
                    Source::Remote(self.remote.open(id)?)
                }
                opened => Source::Local(Arc::new(opened?)),
            };
            self.open = Some((source, start));
        }
        let within = self.at - start;
        let (first, end) = (within / BLOCK_BYTES as u64, (self.end - start).min(bytes).div_ceil(BLOCK_BYTES as u64));
        match &mut self.open.as_mut().expect("it was just opened").0 {
            Source::Remote(blob_file) => {
                self.blocks = Box::pin(watched(&self.failures, blob_file.read(first..end))).await?;
            }
            Source::Local(blob_file) => {
                let (blob_file, end) =
                    (Arc::clone(blob_file), end.min(blob_file.block_count()).min(first + BLOCKS_AT_ONCE));
                match blob_file.read_blocks(first..end, &mut self.blocks, ReadMode::NoWait) {
                    Err(ReadError::WouldWait) => {
                        let mut blocks = std::mem::take(&mut self.blocks);
                        let read =
                            move || blob_file.read_blocks(first..end, &mut blocks, ReadMode::Wait).map(|()| blocks);
                        self.blocks = Box::pin(watched(&self.failures, run_blocking(read))).await?;
                    }
                    read => read?,
                }
            }
        }
        let from = (within % BLOCK_BYTES as u64) as usize;
        if self.blocks.len() <= from {
            return Err(ReadError::Damaged { id, offset: within, what: "it is shorter than its blob says" });
        }
        let left = usize::try_from(self.end - self.at).unwrap_or(usize::MAX);
        self.unsent = from..self.blocks.len().min(from.saturating_add(left));
        Ok(())
    }

    /// The file with the next byte, where in the blob it begins, and its length.
    fn next_blob_file(&self) -> (BlobFileId, u64, u64) {
        let mut start = 0;
        for (id, bytes) in &self.blob_files {
            if self.at < start + bytes {
                return (*id, start, *bytes);
            }
            start += bytes;
        }
        unreachable!("a blob ends with its last file")
    }
}

/// As [`Store::open`], but holds no thread while it waits: fetching the file needs one.
async fn wait_for(store: &Arc<Store>, id: BlobFileId, waits: &mut u32) -> Result<BlobFile, ReadError> {
    loop {
        let here = Arc::clone(store);
        match run_blocking(move || here.open_here(id)).await {
            Err(ReadError::Absent(_)) if store.may_arrive(id, *waits) => {
                *waits += 1;
                tokio::time::sleep(LOOK_EVERY).await;
            }
            opened => return opened,
        }
    }
}
