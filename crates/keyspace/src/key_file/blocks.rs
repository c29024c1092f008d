//! The format of a key file.
//!
//! ```text
//! file     header group* index end
//! header   magic:8 format:u32 id:u64 seed:u64 crc:u32                          32 bytes
//! block    data_bytes:u32 body_bytes:u32 crc:u32 data                          every further part is a block
//!
//! group    entries{1,128} summary
//! entries  (entry_bytes:varint entry)*                                         about 4 KiB; see `entry.rs`
//! summary  count:varint (rank:u64 block_bytes:varint due:expires)* filter      a row for each block of the group
//! index    (rank:u64 group_offset:varint summary_offset:varint due:expires)*   a row for each group
//! end      an empty body
//! ```
//! Little-endian. `rank` is that of the first key, and `due` is the earliest deadline of a key or a field. Keys of one rank are in
//! one block. The data is an LZ4 block if it is shorter than the body, and otherwise the body itself and any padding. A block's crc is CRC-32C of
//! the file's ID, the block's offset, its lengths and its data. So it holds only at its own place.

use super::error::{Cause, Refusal, damaged};
use base::checksum::{crc32c, crc32c_of};
use env::{File, ReadMode};
use std::borrow::Cow;

const MAGIC: [u8; 8] = *b"LARDERKF";
const FORMAT: u32 = 2;
pub(super) const HEADER_BYTES: usize = 32;
pub(super) const BLOCK_HEAD_BYTES: usize = 12;
/// Bytes that are read or written at once.
pub(super) const BUFFER_BYTES: usize = 64 << 10;
/// LZ4 expands its data by less than this factor.
const EXPANSION_MAX: usize = 256;

fn block_crc(id: u64, offset: u64, lengths: &[u8], data: &[u8]) -> u32 {
    crc32c_of(&[&id.to_le_bytes(), &offset.to_le_bytes(), lengths, data])
}

fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    u32::from_le_bytes(*bytes[offset..].first_chunk().expect("the caller has read it"))
}

fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    u64::from_le_bytes(*bytes[offset..].first_chunk().expect("the caller has read it"))
}

pub(super) fn header(id: u64, seed: u64) -> Vec<u8> {
    let mut header = [&MAGIC[..], &FORMAT.to_le_bytes(), &id.to_le_bytes(), &seed.to_le_bytes()].concat();
    header.extend_from_slice(&crc32c(&header).to_le_bytes());
    header
}

/// The ID and the seed in the header of a file.
pub(super) fn read_header(file: &dyn File) -> Result<(u64, u64), Cause> {
    let header = read_exactly(file, 0, HEADER_BYTES, ReadMode::Wait)?;
    if u32_at(&header, 28) != crc32c(&header[..28]) || header[..8] != MAGIC {
        return Err(damaged(0, "the header's checksum does not hold"));
    }
    match u32_at(&header, 8) {
        FORMAT => Ok((u64_at(&header, 12), u64_at(&header, 20))),
        format => Err(Refusal::Format(format).into()),
    }
}

/// The seed of the hash by which a key file is sorted, if its header is intact.
pub fn seed_of(file: &dyn File) -> Option<u64> {
    read_header(file).ok().map(|(_, seed)| seed)
}

pub(super) fn read_exactly(file: &dyn File, offset: u64, count: usize, mode: ReadMode) -> Result<Vec<u8>, Cause> {
    let mut bytes = vec![0; count];
    let read_count = file.read_at(offset, &mut bytes, mode).map_err(Cause::Io)?;
    if read_count == count { Ok(bytes) } else { Err(damaged(offset, "the file ends too early")) }
}

/// Appends the block that begins at `offset` of a file. `data` begins with the body, or is its compressed form.
pub(super) fn put_block(id: u64, offset: u64, data: &[u8], body_bytes: usize, out: &mut Vec<u8>) {
    let lengths = [data.len() as u32, body_bytes as u32].map(u32::to_le_bytes);
    let crc = block_crc(id, offset, lengths.as_flattened(), data);
    for part in [lengths.as_flattened(), &crc.to_le_bytes(), data] {
        out.extend_from_slice(part);
    }
}

/// The body of the `block` at `offset` of a file.
pub(super) fn body_of(id: u64, offset: u64, block: &[u8]) -> Result<Cow<'_, [u8]>, Cause> {
    let is_intact = |(head, data): &(&[u8], &[u8])| u32_at(head, 8) == block_crc(id, offset, &head[..8], data);
    let Some((head, data)) = block.split_at_checked(BLOCK_HEAD_BYTES).filter(is_intact) else {
        return Err(damaged(offset, "a block's checksum does not hold"));
    };
    let body_bytes = u32_at(head, 4) as usize;
    if let Some(body) = data.get(..body_bytes) {
        return Ok(Cow::Borrowed(body));
    }
    let mut body = vec![0; body_bytes.min(data.len() * EXPANSION_MAX)];
    if lz4_flex::block::decompress_into(data, &mut body).ok() != Some(body_bytes) {
        return Err(damaged(offset, "a block cannot be expanded"));
    }
    Ok(Cow::Owned(body))
}

/// Verifies all checksums of a key file.
///
/// # Errors
/// The file cannot be read, is damaged, or has an unknown format.
pub fn verify(file: &dyn File) -> Result<(), Cause> {
    let ((id, _), file_bytes) = (read_header(file)?, file.size_bytes().map_err(Cause::Io)?);
    let (mut offset, mut wanted_bytes) = (HEADER_BYTES as u64, BLOCK_HEAD_BYTES);
    loop {
        let left_bytes = file_bytes.saturating_sub(offset);
        if left_bytes < wanted_bytes as u64 {
            return Err(damaged(offset, "the file ends too early"));
        }
        let count = left_bytes.min(wanted_bytes.max(BUFFER_BYTES) as u64) as usize;
        let buffer = read_exactly(file, offset, count, ReadMode::Wait)?;
        let mut rest = &buffer[..];
        loop {
            wanted_bytes = BLOCK_HEAD_BYTES + rest.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
            let Some((block, after)) = rest.split_at_checked(wanted_bytes) else { break };
            body_of(id, offset, block)?;
            if wanted_bytes == BLOCK_HEAD_BYTES {
                let is_last = offset + wanted_bytes as u64 == file_bytes;
                return if is_last { Ok(()) } else { Err(damaged(offset, "the file does not end where it says")) };
            }
            (rest, offset) = (after, offset + wanted_bytes as u64);
        }
    }
}
