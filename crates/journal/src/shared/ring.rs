//! The file of the shared log: two halves, which are filled with blocks in turn.
//!
//! ```text
//! block   crc:u32 body_bytes:u32 salt:u64 number:u64 oldest:u64 body, then zeros to a multiple of 512
//! ```
//! Little-endian. `crc` is the CRC-32C from `body_bytes` through the body. Blocks are numbered consecutively, and `oldest` is the
//! first one that a journal may still need. The salt is secret, so a stored value cannot pass for a block.
//!
//! Invariant: all blocks from the newest one's `oldest` on are intact, also after a torn write. So a gap among them is damage.
//!
//! Not detected: damage to the newest blocks, which looks like a torn write. The journals sync their bytes within a second.

use super::LOG_PATH;
use crate::error::Error;
use base::Reader;
use base::checksum::crc32c;
use env::{Disk, File};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

const HEAD_BYTES: usize = 32;
/// A block shares no sector with an earlier one, which a torn write could destroy.
const SECTOR_BYTES: usize = 512;
/// The file is filled in writes of this size. After larger ones, Linux would write back more for each block.
const FILL_BYTES: usize = 4096;

/// The writing end of the file.
pub(super) struct Ring {
    file: Arc<dyn File>,
    pub salt: u64,
    half_bytes: usize,
    /// The half that is being filled, and its bytes so far.
    pub half: usize,
    used_bytes: usize,
    /// The numbers of the next block and of the first one in this half, and the `oldest` of the last block.
    next: u64,
    first: u64,
    oldest: u64,
}

impl Ring {
    /// Creates the file, durably except for its name.
    pub fn create(disk: &dyn Disk, path: &str, log_bytes: u32, salt: u64) -> io::Result<Ring> {
        let file = disk.create_new(path)?;
        file.allocate(log_bytes.into())?;
        // A sync of space that was written before changes no metadata, and so is faster.
        (0..log_bytes.into()).step_by(FILL_BYTES).try_for_each(|offset| file.write_at(offset, &[0; FILL_BYTES]))?;
        let half_bytes = log_bytes as usize / 2;
        let mut ring = Ring { file, salt, half_bytes, half: 0, used_bytes: 0, next: 0, first: 0, oldest: 0 };
        ring.write(&[], 0).map_err(io::Error::other)?;
        Ok(ring)
    }

    /// Appends a block durably, and returns its number. Journals need the blocks from `oldest` on. Returns `None` if one of them
    /// is in the way.
    pub fn append(&mut self, body: &[u8], oldest: Option<u64>) -> Result<Option<u64>, Error> {
        let oldest = oldest.unwrap_or(self.next);
        // The last sector is for the empty block below.
        if self.half_bytes < self.used_bytes + HEAD_BYTES + body.len() + SECTOR_BYTES {
            if oldest < self.first {
                return Ok(None);
            }
            if self.oldest < self.first {
                self.write(&[], oldest)?;
            }
            (self.half, self.used_bytes, self.first) = (1 - self.half, 0, self.next);
        }
        self.write(body, oldest).map(|()| Some(self.next - 1))
    }

    fn write(&mut self, body: &[u8], oldest: u64) -> Result<(), Error> {
        let block_bytes = (HEAD_BYTES + body.len()).next_multiple_of(SECTOR_BYTES);
        let mut block = Vec::with_capacity(block_bytes);
        block.extend([0, body.len() as u32].map(u32::to_le_bytes).as_flattened());
        block.extend([self.salt, self.next, oldest].map(u64::to_le_bytes).as_flattened());
        block.extend(body);
        let crc = crc32c(&block[4..]);
        block[..4].copy_from_slice(&crc.to_le_bytes());
        block.resize(block_bytes, 0);
        let written = self.file.write_at((self.half * self.half_bytes + self.used_bytes) as u64, &block);
        written.map_err(|source| Error::WriteFailed { file: LOG_PATH.to_owned(), source })?;
        if !crate::planted::skips_sync() {
            self.file.sync_data().map_err(|source| Error::SyncFailed { file: LOG_PATH.to_owned(), source })?;
        }
        (self.used_bytes, self.next, self.oldest) = (self.used_bytes + block_bytes, self.next + 1, oldest);
        Ok(())
    }
}

/// The number, the `oldest` and the body of the block that `bytes` begin with.
fn read_block(bytes: &[u8], salt: u64) -> Option<(u64, (u64, &[u8]))> {
    let mut reader = Reader::new(bytes);
    let (crc, body_bytes) = (reader.u32().ok()?, reader.u32().ok()? as usize);
    reader.u64().ok().filter(|found| *found == salt)?;
    let block = (reader.u64().ok()?, (reader.u64().ok()?, reader.take(body_bytes).ok()?));
    (crc == crc32c(&bytes[4..HEAD_BYTES + body_bytes])).then_some(block)
}

/// The bodies of the intact blocks that journals may need, in order, and whether none is missing.
pub(super) fn read_bodies(file: &[u8], salt: u64) -> (Vec<&[u8]>, bool) {
    let offsets = (0..file.len()).step_by(SECTOR_BYTES);
    let blocks: BTreeMap<_, _> = offsets.filter_map(|offset| read_block(&file[offset..], salt)).collect();
    let Some((&newest, &(oldest, _))) = blocks.last_key_value() else { return (Vec::new(), false) };
    let is_whole = (oldest..newest).all(|number| blocks.contains_key(&number));
    (blocks.range(oldest..).map(|(_, (_, body))| *body).collect(), is_whole)
}
