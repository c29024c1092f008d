//! Blob I/O for HTTP and S3: files are written and read outside the journal, and commands only name them.
//!
//! | file | contents |
//! |---|---|
//! | `blob_io/upload.rs` | writes an upload to files |
//! | `blob_io/offer.rs` | makes these files available to the command that names them |
//! | `blob_io/download.rs` | reads files for a download |
//! | `blob_io/direct.rs` | lets the member that stores a blob send it |
//! | `blob_io/watch.rs` | reports transfers that fail or hang |
//!
//! On a member that does not lead, the leader protects the files with leases (`cluster::blobs::lease`).
//!
//! Deliberately not here: names and permissions, which commands check (`commands::blobs`).

pub mod direct;
pub mod download;
pub mod offer;
pub mod upload;
mod watch;

pub use crate::server::blobs::{blob_info, remote, volume};
pub use blobs::{Md5, ReadError, Unnamed};

use self::download::BlobReader;
use self::remote::FileLease;
use self::upload::{Checksummer, REWRITE_COUNT_MAX};
use crate::Server;
use crate::shards::LEADER_WAIT_MAX;
use base::BlobFileId;
use base::checksum::Crc64;
use clients::failures::Failure;
use config::SettingId;
use env::ReadMode;
use net::tasks::run_blocking;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Most bytes of an upload that a protocol reads at a time.
pub const PART_BYTES_MAX: usize = 128 << 10;

/// A member that does not lead receives any upload while it has room for the largest file.
const ROOM_BYTES_MIN: u64 = 5 << 30;

/// Keeps the files of a blob readable.
pub struct Pins {
    _local: blobs::Pins,
    /// `None` on the leader, and if the leader has not answered.
    _lease: Option<FileLease>,
    /// They were taken on a member that does not lead, and which may lack any of the files.
    is_remote: bool,
}

impl Pins {
    /// Whether the caller must check that the blob still has these files. A single local file stays readable once it is open.
    pub fn need_check(&self, blob_files: &[(BlobFileId, u64)]) -> bool {
        self.is_remote || 1 < blob_files.len()
    }
}

/// Why a blob file could not be written, in words for a client.
pub fn write_error_cause(error: &io::Error) -> String {
    journal::WriteFault::of(error).map_or_else(|| "see the server's log".to_owned(), |fault| fault.to_string())
}

/// The CRC-64 of the data of these files together.
pub(crate) fn crc64_of(files: &[Unnamed]) -> u64 {
    // Joining takes as long as writing a small file, and most uploads have only one.
    let first = files.first().map_or_else(|| Crc64::new().value(), Unnamed::crc64);
    files.iter().skip(1).fold(first, |sum, file| Crc64::joined(sum, file.crc64(), file.bytes()))
}

/// The blob files on this node. Protocols reach them only through this type.
#[derive(Clone, Copy)]
pub struct BlobIo<'s>(&'s Arc<Server>);

impl Server {
    /// The blob files.
    pub fn blob_io(self: &Arc<Server>) -> BlobIo<'_> {
        BlobIo(self)
    }
}

impl BlobIo<'_> {
    /// Whether a member that does not lead may serve a blob request itself, with calls: the leader answers within `patience`,
    /// and has the same users and S3 settings. If the request may upload, give its length, as far as it is known.
    pub async fn may_serve(self, upload_bytes: Option<u64>, patience: Duration) -> bool {
        if !self.0.remote_blobs().may_serve(patience).await {
            return false;
        }
        let Some(bytes) = upload_bytes else { return true };
        if self.0.node.journal.is_full() {
            return false;
        }
        let store = Arc::clone(&self.0.node.blobs.store);
        let Ok(room) = run_blocking(move || store.room_bytes()).await else { return false };
        if bytes.max(ROOM_BYTES_MIN) <= room {
            return true;
        }
        // A forwarded upload fails with its leader. That is worth it only if the leader's disk is better for it.
        let is_better = |other: u64| room < other / 2 || (room < bytes && bytes <= other);
        self.0.has_failover() && !self.0.remote_blobs().room_of_leader().await.is_some_and(is_better)
    }

    /// Whether another member leads, and had clients that listen to bucket events at the last [`BlobIo::may_serve`].
    pub fn has_remote_listeners(self) -> bool {
        self.is_remote() && self.0.remote_blobs().has_listeners()
    }

    /// Keeps the files of a blob until the pins are dropped, even if the blob is deleted.
    pub async fn pin(self, blob_files: &[(BlobFileId, u64)]) -> Pins {
        let (ids, is_remote) = (blob_files.iter().map(|(id, _)| *id).collect::<Vec<_>>(), self.is_remote());
        let local = self.0.node.blobs.store.pin(ids.clone());
        let lease = if is_remote { self.0.remote_blobs().lease(ids).await.ok() } else { None };
        Pins { _local: local, _lease: lease, is_remote }
    }

    /// Whether files need a lease from another member.
    fn is_remote(self) -> bool {
        self.0.must_forward() && self.0.has_calls()
    }

    /// Opens a range of the blob in these files, and reads its first bytes.
    ///
    /// # Errors
    /// `Absent` if the blob was deleted or replaced meanwhile.
    pub async fn read(
        self,
        pins: Pins,
        blob_files: Vec<(BlobFileId, u64)>,
        range: Range<u64>,
    ) -> Result<BlobReader, ReadError> {
        BlobReader::open(self.0, pins, blob_files, range.start, range.end).await
    }

    /// Reports a blob that still exists, although [`BlobIo::read`] has repeatedly not found its files.
    pub fn note_missing(self, blob_files: &[(BlobFileId, u64)]) {
        let failures = &self.0.statistics.failures;
        failures.note(Failure::Download, "a blob file is missing");
        for (id, _) in blob_files {
            failures.note_unreadable(*id, 0);
        }
    }

    /// Whether the disks are too full for an upload of `bytes`, as far as this node knows. It may wait for the disk.
    pub fn lacks_room(self, bytes: u64) -> bool {
        self.0.node.blobs.store.room_bytes().is_ok_and(|room| room < bytes)
            || self.0.remote_blobs().ensure_room(bytes).is_err()
    }

    /// Reports a failed copy, unless its source was deleted meanwhile.
    fn note_copy(self, error: &ReadError) {
        if !matches!(error, ReadError::Absent(_)) {
            self.0.statistics.failures.note(Failure::Upload, error);
        }
    }

    /// Makes links to the files of a blob, for a copy. If the leader changes meanwhile, the next one makes them.
    ///
    /// # Errors
    /// `Absent` if the blob was deleted or replaced meanwhile.
    pub async fn link(self, blob_files: &[(BlobFileId, u64)]) -> Result<Vec<Unnamed>, ReadError> {
        let mut retry_count = 0;
        loop {
            let leader = self.0.leader();
            let linked = if self.is_remote() {
                self.0.remote_blobs().link_on_leader(blob_files).await
            } else {
                self.link_here(blob_files).await
            };
            let retries = matches!(&linked, Err(ReadError::Io(error)) if error.kind() == io::ErrorKind::NotConnected)
                && self.0.has_failover()
                && retry_count < REWRITE_COUNT_MAX
                && self.0.remote_blobs().may_serve(LEADER_WAIT_MAX).await
                // The same node may lead again, so one attempt is made in any case.
                && (self.0.leader() != leader || retry_count == 0);
            if !retries {
                return linked.inspect_err(|error| self.note_copy(error));
            }
            retry_count += 1;
        }
    }

    /// As [`BlobIo::link`], on the leader.
    pub async fn link_here(self, blob_files: &[(BlobFileId, u64)]) -> Result<Vec<Unnamed>, ReadError> {
        if self.0.node.blobs.store.is_placed() {
            let mut copies = Vec::new();
            for (source, _) in blob_files {
                copies.push(self.0.remote_blobs().link(*source).await?);
            }
            return Ok(copies);
        }
        let (server, blob_files) = (Arc::clone(self.0), blob_files.to_vec());
        let link = move |(source, _): (BlobFileId, u64)| server.node.blobs.store.copy(source, random_id(&server));
        run_blocking(move || blob_files.into_iter().map(link).collect()).await
    }

    /// Copies files into as few files as possible, and computes `checksums` over their bytes.
    pub async fn concatenate<S: Checksummer>(
        self,
        files: Vec<Unnamed>,
        mut checksums: S,
    ) -> Result<(Vec<Unnamed>, S), ReadError> {
        let server = Arc::clone(self.0);
        run_blocking(move || concatenate(&server, &files, &mut checksums).map(|joined| (joined, checksums)))
            .await
            .inspect_err(|error| self.note_copy(error))
    }
}

/// An id that cannot be guessed.
pub fn random_id(server: &Server) -> BlobFileId {
    let mut id = [0; 16];
    server.host().fill_secret(&mut id);
    BlobFileId(id)
}

fn concatenate(server: &Server, files: &[Unnamed], checksums: &mut dyn Checksummer) -> Result<Vec<Unnamed>, ReadError> {
    let store = &server.node.blobs.store;
    let bytes = files.iter().map(Unnamed::bytes).sum();
    let (mut writer, mut joined) = (store.begin(random_id(server), Some(bytes))?, Vec::new());
    let mut append = |mut rest: &[u8]| -> io::Result<()> {
        checksums.update(rest);
        while !rest.is_empty() {
            if writer.is_full() {
                joined.push(std::mem::replace(&mut writer, store.begin(random_id(server), None)?).finish()?);
            }
            rest = &rest[writer.take(rest)..];
            if writer.must_flush() {
                writer.flush()?;
            }
        }
        Ok(())
    };
    let mut block = Vec::new();
    for file in files {
        match store.open(file.id()) {
            Err(ReadError::Absent(id)) if store.is_placed() => {
                _ = server.remote_blobs().open(id)?.read_all(&mut append)?;
            }
            opened => {
                let blob_file = opened?;
                for index in 0..blob_file.block_count() {
                    blob_file.read_block(index, &mut block, ReadMode::Wait)?;
                    append(&block)?;
                }
            }
        }
    }
    joined.push(writer.finish()?);
    Ok(joined)
}

/// The length of a day for lifecycle rules, in milliseconds.
pub fn day_ms(server: &Server) -> i64 {
    server.settings.number(const { SettingId::of("blob-lifecycle-day") }) * 1000
}
