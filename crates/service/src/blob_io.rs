//! Blob I/O for HTTP and S3: files are written and read outside the journal, and commands only name them.
//!
//! | file | contents |
//! |---|---|
//! | `blob_io/upload.rs` | writes an upload to files |
//! | `blob_io/download.rs` | reads files for a download |
//! | `blob_io/blob_info.rs` | the reply of BLOB OPEN |
//! | `blob_io/throttle.rs` | keeps transfers from delaying commands |
//!
//! Deliberately not here: names and permissions, which commands check (`commands::blobs`).

pub mod blob_info;
pub mod download;
pub mod throttle;
pub mod upload;

pub use blobs::{Pins, ReadError, Unnamed};

use self::download::BlobReader;
use self::upload::{Checksummer, run_blocking};
use crate::Server;
use base::PieceId;
use env::ReadMode;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Most bytes of an upload that a protocol reads at a time.
pub const PART_BYTES_MAX: usize = 128 << 10;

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
    /// Keeps the files of a blob until the pins are dropped, even if the blob is deleted.
    pub fn pin(self, pieces: &[(PieceId, u64)]) -> Pins {
        self.0.node.blobs.store.pin(pieces.iter().map(|(id, _)| *id).collect())
    }

    /// Opens a range of the blob in these files, and reads its first bytes.
    ///
    /// # Errors
    /// `Absent` if the blob was deleted or replaced meanwhile.
    pub async fn read(
        self,
        pins: Pins,
        pieces: Vec<(PieceId, u64)>,
        range: Range<u64>,
    ) -> Result<BlobReader, ReadError> {
        BlobReader::open(self.0, pins, pieces, range.start, range.end).await
    }

    /// Makes links to the files of a blob, for a copy.
    ///
    /// # Errors
    /// `Absent` if the blob was deleted or replaced meanwhile.
    pub async fn link(self, pieces: &[(PieceId, u64)]) -> Result<Vec<Unnamed>, ReadError> {
        if self.0.node.blobs.store.is_placed() {
            let mut copies = Vec::new();
            for (source, _) in pieces {
                copies.push(self.0.placer.link(*source).await?);
            }
            return Ok(copies);
        }
        let (server, pieces) = (Arc::clone(self.0), pieces.to_vec());
        let link = move |(source, _): (PieceId, u64)| server.node.blobs.store.copy(source, random_id(&server));
        run_blocking(move || pieces.into_iter().map(link).collect()).await
    }

    /// Copies files into as few files as possible, and computes `checksums` over their bytes.
    pub async fn concatenate<S: Checksummer>(
        self,
        files: Vec<Unnamed>,
        mut checksums: S,
    ) -> Result<(Vec<Unnamed>, S), ReadError> {
        let server = Arc::clone(self.0);
        run_blocking(move || concatenate(&server, &files, &mut checksums).map(|joined| (joined, checksums))).await
    }

    /// Makes files available to a command that names them. Returns the id by which BLOB COMMIT and BLOB PART take them.
    /// After the command, call [`BlobIo::withdraw`].
    ///
    /// Returns `None` and removes the files if too many uploads wait, or if another node has led the cluster meanwhile.
    pub async fn offer(self, files: Vec<Unnamed>) -> Option<Vec<u8>> {
        let (id, now_ns) = (random_id(self.0).to_string().into_bytes(), env::monotonic_ns());
        match self.0.node.blobs.uploads.offer(&id, files, now_ns) {
            Ok(()) => Some(id),
            Err(files) => {
                run_blocking(move || drop(files)).await;
                None
            }
        }
    }

    /// Removes offered files unless a command has taken them.
    pub async fn withdraw(self, id: &[u8]) {
        if let Some(files) = self.0.node.blobs.uploads.take(id) {
            run_blocking(move || drop(files)).await;
        }
    }
}

/// An id that cannot be guessed.
pub fn random_id(server: &Server) -> PieceId {
    let mut id = [0; 16];
    server.host().fill_secret(&mut id);
    PieceId(id)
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
            Err(ReadError::Absent(id)) if store.is_placed() => _ = server.placer.remote(id)?.read_all(&mut append)?,
            opened => {
                let piece = opened?;
                for index in 0..piece.block_count() {
                    piece.read_block(index, &mut block, ReadMode::Wait)?;
                    append(&block)?;
                }
            }
        }
    }
    joined.push(writer.finish()?);
    Ok(joined)
}
