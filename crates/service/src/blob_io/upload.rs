//! Receives the body of a blob into files, whatever the protocol.
//!
//! ```text
//! part of the body ─► buffer of 256 KiB ─► checksums, file ─► … ─► synced
//! ```
//!
//! Another thread writes the files and computes the checksums, so no other client waits for that.
//!
//! Only the leader that has known a file from its start may name it. So if the leader changes, the writer completes its file, and then
//! copies it to a new one.
//!
//! Deliberately not here: names, and how bytes arrive.
//!
//! Limits: [`acquire_upload_permit`] limits concurrent uploads, so that their buffers stay within their limit. Others wait.

use super::remote::FileLease;
use super::watch::{note_upload, watched};
use super::{PART_BYTES_MAX, ROOM_BYTES_MIN, random_id};
use crate::Server;
use crate::shards::LEADER_WAIT_MAX;
use blobs::{BUFFER_BYTES, BlobFile, Draft, Md5, Unnamed, Writer};
use budget::{Charge, Part};
use clients::fair_slots::FairSlots;
use env::ReadMode;
use net::tasks::run_blocking;
use node::writers::Job;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The buffers of one upload.
const UPLOAD_BYTES: usize = BUFFER_BYTES + PART_BYTES_MAX;
/// How often the bytes of an upload are copied for another leader.
pub(super) const REWRITE_COUNT_MAX: usize = 3;
/// The pause before a leader is asked again to reserve a file.
const RESERVE_INTERVAL: Duration = Duration::from_millis(50);

static UPLOADS: LazyLock<FairSlots> =
    LazyLock::new(|| FairSlots::new((Part::Uploads.bytes_max() / UPLOAD_BYTES).max(16)));

/// Waits until another upload of this user may be received. It counts until the result is dropped.
pub async fn acquire_upload_permit(user: &[u8]) -> impl Send + use<> {
    (UPLOADS.acquire(user).await, Charge::new(Part::Uploads, UPLOAD_BYTES))
}

/// Checksums that are computed while a body is written.
pub trait Checksummer: Send + 'static {
    /// Adds the next bytes.
    fn update(&mut self, bytes: &[u8]) {
        if let Some(md5) = self.md5() {
            md5.update(bytes);
        }
        self.update_others(bytes);
    }

    /// The MD5, if that is one of the checksums. It may be computed together with those of other uploads.
    fn md5(&mut self) -> Option<&mut Md5>;

    /// Adds the next bytes to all checksums except the MD5.
    fn update_others(&mut self, bytes: &[u8]);
}

impl Checksummer for Md5 {
    fn md5(&mut self) -> Option<&mut Md5> {
        Some(self)
    }

    fn update_others(&mut self, _: &[u8]) {}
}

impl<S: Checksummer> Checksummer for Option<S> {
    fn md5(&mut self) -> Option<&mut Md5> {
        self.as_mut()?.md5()
    }

    fn update_others(&mut self, bytes: &[u8]) {
        if let Some(checksums) = self {
            checksums.update_others(bytes);
        }
    }
}

/// The job that checksums and writes a full buffer.
struct Flush<S> {
    checksums: S,
    writer: Writer,
}

impl<S: Checksummer> Job for Flush<S> {
    type Output = (S, io::Result<Writer>);

    fn md5_input(&mut self) -> Option<(&mut Md5, &[u8])> {
        Some((self.checksums.md5()?, self.writer.unwritten()))
    }

    fn run(mut self) -> Self::Output {
        self.checksums.update_others(self.writer.unwritten());
        (self.checksums, self.writer.flush().map(|()| self.writer))
    }
}

/// Writes an upload to blob files, and computes its checksums.
pub struct BlobWriter<S> {
    server: Arc<Server>,
    /// Whole files.
    pub blob_files: Vec<Unnamed>,
    /// `None` while they are computed.
    checksums: Option<S>,
    writer: Option<Writer>,
    /// The leader's reservation of the current file, if this member does not lead.
    lease: Option<FileLease>,
    /// The member that led when the current file was begun.
    leader: Option<u64>,
    /// How many more changes of leader it may outlast.
    rewrite_count: usize,
}

impl<S: Checksummer> BlobWriter<S> {
    /// Nothing was received yet.
    pub fn new(server: &Arc<Server>, checksums: S) -> BlobWriter<S> {
        BlobWriter {
            server: Arc::clone(server),
            blob_files: Vec::new(),
            checksums: Some(checksums),
            writer: None,
            lease: None,
            leader: None,
            rewrite_count: if server.has_failover() { REWRITE_COUNT_MAX } else { 0 },
        }
    }

    /// As [`BlobWriter::new`], for files that this node will name itself. It fails if another member leads.
    pub(crate) fn on_leader(server: &Arc<Server>, checksums: S) -> BlobWriter<S> {
        BlobWriter { rewrite_count: 0, ..BlobWriter::new(server, checksums) }
    }

    /// Begins a file. `left` are the bytes still to come, if that is known.
    ///
    /// # Errors
    /// `StorageFull`, or the operating system refused.
    pub async fn begin(&mut self, left: Option<u64>) -> io::Result<()> {
        let failures = Arc::clone(&self.server.statistics.failures);
        match watched(&failures, Box::pin(self.create(left))).await {
            // A client can announce more than any disk holds.
            Err(error) if error.kind() == io::ErrorKind::StorageFull && Some(ROOM_BYTES_MIN) < left => Err(error),
            created => note_upload(&failures, created),
        }
    }

    async fn create(&mut self, left: Option<u64>) -> io::Result<()> {
        let (bytes, begun) = (left.unwrap_or(0).min(blobs::BLOB_FILE_BYTES_MAX), Instant::now());
        let id = loop {
            let (id, remote) = (random_id(&self.server), self.server.remote_blobs());
            self.leader = self.server.leader();
            if !self.server.blob_io().is_remote() {
                remote.ensure_room(bytes)?;
                break id;
            }
            match remote.reserve(id, bytes).await {
                Err(error) if self.may_retry(&error) && begun.elapsed() < LEADER_WAIT_MAX => {
                    sleep(RESERVE_INTERVAL).await;
                }
                reserved => {
                    self.lease = Some(reserved?);
                    break id;
                }
            }
        };
        let store = Arc::clone(&self.server.node.blobs.store);
        self.writer = Some(run_blocking(move || store.begin(id, left)).await?);
        Ok(())
    }

    fn may_retry(&self, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::NotConnected && 0 < self.rewrite_count
    }

    /// Completes the last file. Then all of them survive power loss.
    ///
    /// # Errors
    /// As [`BlobWriter::begin`].
    pub async fn finish(&mut self) -> io::Result<()> {
        let Some(writer) = self.writer.take() else { return Ok(()) };
        let (mut checksums, draft) = (self.checksums.take().expect("they are computed nowhere else"), writer.draft());
        let finish = move || {
            checksums.update(writer.unwritten());
            (checksums, writer.finish())
        };
        let (checksums, finished) = watched(&self.server.statistics.failures, run_blocking(finish)).await;
        self.checksums = Some(checksums);
        Box::pin(self.keep(finished, draft)).await
    }

    /// Adds a finished file, or a copy of it if a change of leader has interrupted its replication.
    async fn keep(&mut self, mut finished: io::Result<Unnamed>, draft: Draft) -> io::Result<()> {
        let server = Arc::clone(&self.server);
        if finished.is_err() {
            let source = run_blocking(move || draft.open()).await.ok().map(Arc::new);
            while let Some(source) = &source
                && finished.as_ref().is_err_and(|error| self.may_retry(error))
                && server.remote_blobs().may_serve(LEADER_WAIT_MAX).await
                // The same node may lead again, so one attempt is made in any case.
                && (server.leader() != self.leader || self.rewrite_count == REWRITE_COUNT_MAX)
            {
                finished = self.rewrite(Arc::clone(source)).await;
                self.rewrite_count -= 1;
            }
            // Closing a removed file frees its space, which can take long.
            run_blocking(move || drop(source)).await;
        } else if let Ok(file) = &mut finished {
            file.lease = self.lease.take();
        }
        self.blob_files.push(note_upload(&server.statistics.failures, finished)?);
        Ok(())
    }

    /// Copies a file to a new one, which the present leader may name. The checksums do not change.
    pub(super) async fn rewrite(&mut self, source: Arc<BlobFile>) -> io::Result<Unnamed> {
        self.lease = None;
        self.create(Some(source.data_bytes())).await?;
        let writer = self.writer.take().expect("it was just begun");
        let mut file = run_blocking(move || copy(&source, writer)).await?;
        file.lease = self.lease.take();
        Ok(file)
    }

    /// Takes the next bytes.
    ///
    /// # Errors
    /// As [`BlobWriter::begin`].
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

    async fn flush(&mut self, writer: Writer) -> io::Result<Writer> {
        let checksums = self.checksums.take().expect("they are computed nowhere else");
        let (failures, writers) = (&self.server.statistics.failures, &self.server.node.blobs.writers);
        let (checksums, flushed) = watched(failures, writers.run(Flush { checksums, writer })).await;
        self.checksums = Some(checksums);
        note_upload(failures, flushed)
    }

    /// The files, and the checksums of all of them together.
    pub fn into_parts(self) -> (Vec<Unnamed>, S) {
        (self.blob_files, self.checksums.expect("they are computed nowhere else"))
    }
}

fn copy(source: &BlobFile, mut writer: Writer) -> io::Result<Unnamed> {
    let mut block = Vec::new();
    for index in 0..source.block_count() {
        source.read_block(index, &mut block, ReadMode::Wait).map_err(io::Error::other)?;
        let taken_bytes = writer.take(&block);
        assert!(taken_bytes == block.len(), "the buffer has room for whole blocks");
        if writer.must_flush() {
            writer.flush()?;
        }
    }
    writer.finish()
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    #[test]
    fn work_that_is_begun_during_the_shutdown_never_returns() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let handle = runtime.handle().clone();
        drop(runtime);
        let _entered = handle.enter();
        let work = std::pin::pin!(super::run_blocking(|| ()));
        assert!(work.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
}
