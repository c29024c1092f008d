//! The format of a key file.
//!
//! ```text
//! header  magic:8 format:u32 id:u64 crc:u32                24 bytes
//! block   data_bytes:u32 body_bytes:u32 crc:u32 data       any number; then an empty one, which ends the file
//!
//! body    (entry_bytes:varint entry)*                      about 4 KiB
//! entry   as in the root, of form 0, 1 or 7
//! marker  db:u8 0:u8 form:u8=8 key
//! ```
//! Little-endian. The data is an LZ4 block if it is shorter than the body, and otherwise the body itself. A block's crc is CRC-32C of
//! the file's ID, the block's offset, its lengths and its data. So it holds only at its own place.

use super::KeyFile;
use crate::checkpoint::{Damage, Refusal};
use base::checksum::{crc32c, crc32c_of};
use base::codec::put_bytes;
use env::{File, ReadMode};
use std::io;
use std::sync::Arc;

const MAGIC: [u8; 8] = *b"LARDERKF";
const FORMAT: u32 = 1;
const HEADER_BYTES: usize = 24;
const BLOCK_HEAD_BYTES: usize = 12;
/// A block ends with the entry that reaches this size.
const BLOCK_BYTES: usize = 4 << 10;
/// Bytes that are read or written at once.
const BUFFER_BYTES: usize = 64 << 10;
/// A block is compressed only if its entries have this size on average. Smaller ones are mostly positions, which do not compress.
const COMPRESSED_ENTRY_BYTES_MIN: usize = 96;
/// LZ4 expands its data by less than this factor.
const EXPANSION_MAX: usize = 256;

/// Why a key file cannot be read.
#[derive(Debug)]
pub struct FileError {
    /// The ID of the file.
    pub id: u64,
    /// What has happened.
    pub cause: Cause,
}

/// Why a file of a checkpoint cannot be read.
#[derive(Debug)]
pub enum Cause {
    /// A system call failed.
    Io(io::Error),
    /// Its content is damaged or unknown.
    Refused(Refusal),
}

impl From<Refusal> for Cause {
    fn from(refusal: Refusal) -> Cause {
        Cause::Refused(refusal)
    }
}

pub(super) fn damaged(offset: u64, what: &'static str) -> Cause {
    Cause::Refused(Damage { offset, what }.into())
}

fn block_crc(id: u64, offset: u64, lengths: &[u8], data: &[u8]) -> u32 {
    crc32c_of(&[&id.to_le_bytes(), &offset.to_le_bytes(), lengths, data])
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("the caller has read it"))
}

/// Writes a key file. It does not sync it.
pub struct Writer {
    file: Arc<dyn File>,
    /// `bytes` leaves out the buffer.
    written: KeyFile,
    buffer: Vec<u8>,
    body: Vec<u8>,
    body_entry_count: usize,
}

impl Writer {
    /// Begins the empty `file`.
    pub fn new(file: Arc<dyn File>, id: u64) -> Writer {
        let mut buffer = [&MAGIC[..], &FORMAT.to_le_bytes(), &id.to_le_bytes()].concat();
        buffer.extend_from_slice(&crc32c(&buffer).to_le_bytes());
        let written = KeyFile { id, dbs: 0, bytes: 0, entry_count: 0 };
        Writer { file, written, buffer, body: Vec::new(), body_entry_count: 0 }
    }

    /// Appends an entry or a marker, which must come after all earlier ones.
    pub fn add(&mut self, entry: &[u8]) -> io::Result<()> {
        put_bytes(&mut self.body, entry);
        self.written.dbs |= 1 << entry[0];
        self.written.entry_count += 1;
        self.body_entry_count += 1;
        if BLOCK_BYTES <= self.body.len() {
            self.end_block();
        }
        if BUFFER_BYTES <= self.buffer.len() { self.flush() } else { Ok(()) }
    }

    fn end_block(&mut self) {
        let is_worth = std::mem::take(&mut self.body_entry_count) * COMPRESSED_ENTRY_BYTES_MIN < self.body.len();
        let compressed = is_worth.then(|| lz4_flex::block::compress(&self.body));
        let data = compressed.as_ref().filter(|data| data.len() < self.body.len()).unwrap_or(&self.body);
        let lengths = [data.len() as u32, self.body.len() as u32].map(u32::to_le_bytes).concat();
        let crc = block_crc(self.written.id, self.written.bytes + self.buffer.len() as u64, &lengths, data);
        for part in [&lengths[..], &crc.to_le_bytes(), data] {
            self.buffer.extend_from_slice(part);
        }
        self.body.clear();
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(self.written.bytes, &self.buffer)?;
        self.written.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Writes the rest of the file.
    pub fn finish(mut self) -> io::Result<KeyFile> {
        if !self.body.is_empty() {
            self.end_block();
        }
        self.end_block();
        self.flush().map(|()| self.written)
    }
}

/// Reads the blocks of a key file, from the first to the last.
pub(super) struct BlockReader {
    file: Arc<dyn File>,
    file_bytes: u64,
    pub id: u64,
    /// Where the last block that was read begins, and where the next one does.
    pub offset: u64,
    next_offset: u64,
    /// The bytes from `buffer_offset` on that were read ahead.
    buffer: Vec<u8>,
    buffer_offset: u64,
}

impl BlockReader {
    /// Reads the header.
    pub fn open(file: Arc<dyn File>) -> Result<BlockReader, Cause> {
        let (file_bytes, next_offset) = (file.size_bytes().map_err(Cause::Io)?, HEADER_BYTES as u64);
        let mut reader =
            BlockReader { file, file_bytes, id: 0, offset: 0, next_offset, buffer: Vec::new(), buffer_offset: 0 };
        let header = reader.read(HEADER_BYTES)?;
        if u32_at(header, 20) != crc32c(&header[..20]) || header[..8] != MAGIC {
            return Err(damaged(0, "the header's checksum does not hold"));
        }
        if u32_at(header, 8) != FORMAT {
            return Err(Refusal::Format(u32_at(header, 8)).into());
        }
        reader.id = u64::from(u32_at(header, 12)) | u64::from(u32_at(header, 16)) << 32;
        Ok(reader)
    }

    /// `count` bytes at `offset`.
    fn read(&mut self, count: usize) -> Result<&[u8], Cause> {
        let (left_bytes, cut) = (self.file_bytes - self.offset, damaged(self.offset, "the file ends too early"));
        if left_bytes < count as u64 {
            return Err(cut);
        }
        if self.buffer_offset + (self.buffer.len() as u64) < self.offset + count as u64 {
            self.buffer.resize(left_bytes.min(count.max(BUFFER_BYTES) as u64) as usize, 0);
            self.buffer_offset = self.offset;
            let read_bytes = self.file.read_at(self.offset, &mut self.buffer, ReadMode::Wait).map_err(Cause::Io)?;
            self.buffer.truncate(read_bytes);
        }
        self.buffer[(self.offset - self.buffer_offset) as usize..].get(..count).ok_or(cut)
    }

    /// Replaces `body` with that of the next block. An empty one is the last.
    pub fn next_block(&mut self, body: &mut Vec<u8>) -> Result<(), Cause> {
        self.offset = self.next_offset;
        let (id, offset) = (self.id, self.offset);
        let data_bytes = u32_at(self.read(BLOCK_HEAD_BYTES)?, 0) as usize;
        let (head, data) = self.read(BLOCK_HEAD_BYTES + data_bytes)?.split_at(BLOCK_HEAD_BYTES);
        if u32_at(head, 8) != block_crc(id, offset, &head[..8], data) {
            return Err(damaged(offset, "a block's checksum does not hold"));
        }
        let body_bytes = u32_at(head, 4) as usize;
        body.clear();
        if body_bytes == data_bytes {
            body.extend_from_slice(data);
        } else {
            body.resize(body_bytes.min(data_bytes * EXPANSION_MAX), 0);
            if lz4_flex::block::decompress_into(data, body).ok() != Some(body_bytes) {
                return Err(damaged(offset, "a block cannot be expanded"));
            }
        }
        self.next_offset += (BLOCK_HEAD_BYTES + data_bytes) as u64;
        if body.is_empty() && self.next_offset != self.file_bytes {
            return Err(damaged(offset, "the file does not end where it says"));
        }
        Ok(())
    }
}

/// Verifies all checksums of a key file.
///
/// # Errors
/// The file cannot be read, is damaged, or has an unknown format.
pub fn verify(file: Arc<dyn File>) -> Result<(), Cause> {
    let (mut reader, mut body) = (BlockReader::open(file)?, Vec::new());
    loop {
        reader.next_block(&mut body)?;
        if body.is_empty() {
            return Ok(());
        }
    }
}
