//! Reads a blob file. Data is returned only after the checksum of its block was verified.

use crate::layout::{BLOB_FILE_BYTES_MAX, BLOCK_BYTES, FOOTER_BYTES, Footer, block_count, table_bytes};
use base::BlobFileId;
use base::checksum::crc32c;
use env::{File, ReadMode};
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// An open blob file. It stays readable after it has lost its name.
pub struct BlobFile {
    id: BlobFileId,
    file: Arc<dyn File>,
    data_bytes: u64,
    data_crc64: u64,
    table: Vec<u8>,
}

/// Why a blob file could not be read.
#[derive(Debug)]
pub enum ReadError {
    /// There is no such blob file.
    Absent(BlobFileId),
    /// The file is damaged.
    Damaged {
        /// The blob file.
        id: BlobFileId,
        /// Where in its file.
        offset: u64,
        /// What is wrong there.
        what: &'static str,
    },
    /// The bytes are not in the page cache, and the read must not block.
    WouldWait,
    /// A system call failed.
    Io(io::Error),
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Absent(id) => write!(f, "the piece {id} is missing"),
            ReadError::Damaged { id, offset, what } => write!(f, "the piece {id} is damaged at byte {offset}: {what}"),
            ReadError::WouldWait => f.write_str("the bytes are not in memory"),
            ReadError::Io(error) => write!(f, "a piece cannot be read: {error}"),
        }
    }
}

impl ReadError {
    /// Whether the file belongs in quarantine. A file that the disk cannot read does only if another member can replace it, because
    /// the disk may recover.
    pub fn is_damage(&self, is_replaceable: bool) -> bool {
        match self {
            ReadError::Damaged { .. } => true,
            ReadError::Io(error) => is_replaceable && env::is_unreadable(error),
            ReadError::Absent(_) | ReadError::WouldWait => false,
        }
    }
}

impl std::error::Error for ReadError {}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::WouldBlock { ReadError::WouldWait } else { ReadError::Io(error) }
    }
}

impl BlobFile {
    /// Reads footer and table of an open file.
    pub(crate) fn open(id: BlobFileId, file: Arc<dyn File>) -> Result<BlobFile, ReadError> {
        let size = file.size_bytes()?;
        let damaged = |offset, what| ReadError::Damaged { id, offset, what };
        let footer_at = size.checked_sub(FOOTER_BYTES as u64).ok_or(damaged(size, "it is too short"))?;
        let mut bytes = [0; FOOTER_BYTES];
        read_whole(&*file, footer_at, &mut bytes, ReadMode::Wait)?.ok_or(damaged(footer_at, "it is cut off"))?;
        let footer = Footer::decode(&bytes).map_err(|what| damaged(footer_at, what))?;
        if BLOB_FILE_BYTES_MAX < footer.data_bytes || footer.data_bytes + table_bytes(footer.data_bytes) != footer_at {
            return Err(damaged(footer_at, "its length is not what it says"));
        }
        let mut table = vec![0; table_bytes(footer.data_bytes) as usize];
        read_whole(&*file, footer.data_bytes, &mut table, ReadMode::Wait)?
            .ok_or(damaged(footer.data_bytes, "it is cut off"))?;
        if crc32c(&table) != footer.table_crc {
            return Err(damaged(footer.data_bytes, "the checksum of its checksums does not match"));
        }
        Ok(BlobFile { id, file, data_bytes: footer.data_bytes, data_crc64: footer.data_crc64, table })
    }

    /// Its id.
    pub fn id(&self) -> BlobFileId {
        self.id
    }

    /// Its data, in bytes.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// CRC-64 of its data, as it was computed while they were written.
    pub fn crc64(&self) -> u64 {
        self.data_crc64
    }

    /// Number of its blocks. All but the last have [`BLOCK_BYTES`].
    pub fn block_count(&self) -> u64 {
        block_count(self.data_bytes)
    }

    /// As [`BlobFile::read_blocks`], for one.
    ///
    /// # Errors
    /// See there.
    pub fn read_block(&self, index: u64, block: &mut Vec<u8>, mode: ReadMode) -> Result<(), ReadError> {
        self.read_blocks(index..index + 1, block, mode)
    }

    /// Reads whole blocks that follow each other into `blocks`, whatever was there, and checks each.
    ///
    /// # Errors
    /// `WouldWait` only in [`ReadMode::NoWait`]. After an error, `blocks` is empty.
    ///
    /// # Panics
    /// If there are no such blocks.
    pub fn read_blocks(&self, indexes: Range<u64>, blocks: &mut Vec<u8>, mode: ReadMode) -> Result<(), ReadError> {
        assert!(indexes.end <= self.block_count(), "a piece has the blocks that it says");
        let offset = indexes.start * BLOCK_BYTES as u64;
        let end = self.data_bytes.min(indexes.end * BLOCK_BYTES as u64);
        blocks.resize((end - offset) as usize, 0);
        let read = read_whole(&*self.file, offset, blocks, mode);
        let is_damaged = |(index, block): &(u64, &[u8])| crc32c(block) != self.checksum(*index);
        let damaged = |offset, what| Err(ReadError::Damaged { id: self.id, offset, what });
        let checked = match read {
            Err(error) => Err(error.into()),
            Ok(None) => damaged(offset, "it is cut off"),
            Ok(Some(())) => match indexes.zip(blocks.chunks(BLOCK_BYTES)).find(is_damaged) {
                Some((index, _)) => damaged(index * BLOCK_BYTES as u64, "the checksum does not match"),
                None => Ok(()),
            },
        };
        if checked.is_err() {
            blocks.clear();
        }
        checked
    }

    fn checksum(&self, index: u64) -> u32 {
        let (sums, _) = self.table.as_chunks::<4>();
        u32::from_le_bytes(sums[index as usize])
    }
}

/// Fills `bytes`; `None` if the file ends before.
fn read_whole(file: &dyn File, offset: u64, bytes: &mut [u8], mode: ReadMode) -> io::Result<Option<()>> {
    Ok((file.read_at(offset, bytes, mode)? == bytes.len()).then_some(()))
}
