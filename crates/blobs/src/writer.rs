//! Writes a blob file: data through one buffer, then the table and the footer, then the syncs.
//!
//! Deliberately not here: where the bytes come from, and the name that the blob file gets.
//!
//! Invariant: a file whose writer was dropped before [`Writer::finish`] is removed.

use crate::blob_file::{BlobFile, ReadError};
use crate::layout::{BLOB_FILE_BYTES_MAX, BLOCK_BYTES, Footer};
use crate::members::Copying;
use crate::space::Reservation;
use crate::store::{Store, Unnamed, new_path};
use base::BlobFileId;
use base::checksum::{Crc64, crc32c};
use env::File;
use std::io;
use std::sync::Arc;

/// Bytes that are written at once.
pub const BUFFER_BYTES: usize = 256 << 10;
/// Writeback starts after this many bytes. So the final sync has few dirty pages, and the journal's syncs meanwhile
/// stay fast.
const WRITEBACK_BYTES: u64 = 8 << 20;

const _: () = assert!(BUFFER_BYTES.is_multiple_of(BLOCK_BYTES), "only the last buffer ends within a block");

/// One blob file that is being written.
pub struct Writer {
    store: Arc<Store>,
    id: BlobFileId,
    /// Its path until it is complete. Only a received file is renamed then.
    path: String,
    file: Arc<dyn File>,
    buffer: Vec<u8>,
    /// The checksum of each whole block so far.
    table: Vec<u8>,
    written_bytes: u64,
    behind_bytes: u64,
    sum: Crc64,
    reservation: Reservation,
    /// In a cluster, the replication of this file. It starts with the first write.
    copying: Option<Box<dyn Copying>>,
    era: u64,
    is_finished: bool,
}

/// Keeps the bytes of a [`Writer`] readable, even after their file was removed.
pub struct Draft {
    id: BlobFileId,
    file: Arc<dyn File>,
}

impl Draft {
    /// Opens the file. [`Writer::finish`] must have completed it, but may have failed to replicate it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn open(self) -> Result<BlobFile, ReadError> {
        BlobFile::open(self.id, self.file)
    }
}

impl Writer {
    pub(crate) fn new(
        store: Arc<Store>,
        id: BlobFileId,
        path: String,
        file: Arc<dyn File>,
        reservation: Reservation,
    ) -> Writer {
        Writer {
            era: store.era(),
            store,
            id,
            path,
            file,
            buffer: Vec::with_capacity(BUFFER_BYTES),
            table: Vec::new(),
            written_bytes: 0,
            behind_bytes: 0,
            sum: Crc64::new(),
            reservation,
            copying: None,
            is_finished: false,
        }
    }

    /// Whether another member sends it.
    fn is_received(&self) -> bool {
        self.path != new_path(self.id)
    }

    /// Another handle of the file.
    pub fn draft(&self) -> Draft {
        Draft { id: self.id, file: Arc::clone(&self.file) }
    }

    /// Data so far.
    pub fn bytes(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// Copies bytes into the buffer and returns how many. If that is 0, the buffer needs a [`Writer::flush`] or the
    /// file is full.
    pub fn take(&mut self, bytes: &[u8]) -> usize {
        let left = usize::try_from(BLOB_FILE_BYTES_MAX - self.bytes()).unwrap_or(usize::MAX);
        let count = bytes.len().min(BUFFER_BYTES - self.buffer.len()).min(left);
        self.buffer.extend_from_slice(&bytes[..count]);
        count
    }

    /// What the buffer holds: bytes that the next [`Writer::flush`] or [`Writer::finish`] writes.
    pub fn unwritten(&self) -> &[u8] {
        &self.buffer
    }

    /// Whether the blob file has no room for more.
    pub fn is_full(&self) -> bool {
        self.bytes() == BLOB_FILE_BYTES_MAX
    }

    /// Whether the buffer must be flushed before the next [`Writer::take`].
    pub fn must_flush(&self) -> bool {
        self.buffer.len() == BUFFER_BYTES
    }

    /// Writes the full buffer. May wait for the device.
    ///
    /// # Errors
    /// `StorageFull`, or a system call failed. Drop the writer then.
    pub fn flush(&mut self) -> io::Result<()> {
        assert!(self.must_flush() || self.is_full(), "only the last block of a piece is short");
        self.write_out()?;
        self.copy_written(None);
        Ok(())
    }

    /// Replicates the written bytes to the other members. `crc64` is the checksum of all data, once that is known.
    fn copy_written(&mut self, crc64: Option<u64>) {
        if self.is_received() {
            return;
        }
        if let Some(replication_hook) = self.store.replication_hook.get() {
            let begin = || replication_hook.begin(self.id, self.id, Arc::clone(&self.file));
            self.copying.get_or_insert_with(begin).written(self.written_bytes, crc64);
        }
    }

    fn write_out(&mut self) -> io::Result<()> {
        let bytes = self.buffer.len() as u64;
        self.store.space().spend(self.store.disk(), &mut self.reservation, bytes)?;
        for block in self.buffer.chunks(BLOCK_BYTES) {
            self.table.extend_from_slice(&crc32c(block).to_le_bytes());
        }
        self.sum.update(&self.buffer);
        self.file.write_at(self.written_bytes, &self.buffer)?;
        self.written_bytes += bytes;
        self.buffer.clear();
        if WRITEBACK_BYTES <= self.written_bytes - self.behind_bytes {
            self.file.start_writeback(self.behind_bytes, self.written_bytes - self.behind_bytes);
            self.behind_bytes = self.written_bytes;
        }
        Ok(())
    }

    /// Completes the blob file. It has no name yet.
    ///
    /// # Durability
    /// On return, the blob file survives power loss. In a cluster, a majority of the members has it.
    /// # Cost
    /// Two syncs: one of the file, and one of its directory, which all uploads that wait for it share.
    /// # Errors
    /// A system call failed. The file is removed.
    pub fn finish(self) -> io::Result<Unnamed> {
        assert!(!self.is_received(), "the sender's checksum must be compared");
        self.complete(None)
    }

    /// As [`Writer::finish`], for a blob file that another member sent. `crc64` is the checksum of what it sent.
    ///
    /// # Errors
    /// `InvalidData`: the checksum does not match. The file was never visible to readers.
    pub fn finish_received(self, crc64: u64) -> io::Result<Unnamed> {
        self.complete(Some(crc64))
    }

    fn complete(mut self, crc64: Option<u64>) -> io::Result<Unnamed> {
        self.write_out()?;
        // Verify before the rename: if its name is committed at that moment, the file is served at once.
        if crc64.is_some_and(|crc64| crc64 != self.sum.value()) {
            return Err(io::ErrorKind::InvalidData.into());
        }
        // The others write and sync while this node does.
        self.copy_written(Some(self.sum.value()));
        let table_crc = crc32c(&self.table);
        let mut end = std::mem::take(&mut self.table);
        Footer { data_bytes: self.written_bytes, data_crc64: self.sum.value(), table_crc }.encode(&mut end);
        self.file.write_at(self.written_bytes, &end)?;
        self.file.sync_data()?;
        if self.is_received() {
            self.store.disk().rename(&self.path, &new_path(self.id))?;
            self.store.note_created();
        }
        self.is_finished = true;
        let (store, sum) = (Arc::clone(&self.store), self.sum.value());
        let mut unnamed = Unnamed::new(store, self.id, self.written_bytes, sum, self.era);
        unnamed.is_own_upload = !self.is_received();
        self.store.sync_new()?;
        self.copying.take().map_or(Ok(()), Copying::settle)?;
        Ok(unnamed)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.store.space().release(&mut self.reservation);
        if !self.is_finished {
            // If this fails, the next start removes the file.
            drop(self.store.disk().remove(&self.path));
            self.store.state.lock().uploads.remove(&self.id);
        }
    }
}
