//! Writes a key file, in the format of `blocks.rs`. It does not sync it.

use super::blocks::{BLOCK_HEAD_BYTES, BUFFER_BYTES, header, put_block};
use super::filter::Filter;
use super::store::Name;
use super::{KeyFile, KeyStore, Listed, NEVER, rank_of};
use base::codec::{put_bytes, put_varint};
use base::{PartitionId, TimeMs};
use env::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use values::effect::put_expires;

/// The size of a page of the system's cache. A block ends at the latest with the entry that reaches it.
pub(super) const BLOCK_BYTES: usize = 4 << 10;
const PADDING_BYTES_MAX: usize = BLOCK_BYTES / 16;
/// The blocks of a group. Its summary then takes about 8 KiB.
const GROUP_BLOCKS_MAX: usize = 128;
/// After a block that compression has shortened by less than an eighth, so many are stored as they are.
const UNCOMPRESSED_BLOCKS: usize = 15;

/// The first rank and the earliest deadline of a block or a group that is being written.
#[derive(Clone, Copy)]
struct Part {
    rank: u64,
    due: TimeMs,
}

impl Part {
    fn put_due(self, out: &mut Vec<u8>) {
        put_expires(out, Some(self.due).filter(|due| *due != NEVER));
    }
}

pub(crate) struct Writer {
    name: Name,
    file: Arc<dyn File>,
    /// `bytes` leaves out the buffer.
    listed: Listed,
    last_rank: u64,
    buffer: Vec<u8>,
    block: Option<Part>,
    body: Vec<u8>,
    skipped_count: usize,
    /// Whether the last block was.
    is_compressible: bool,
    group: Option<(Part, u64)>,
    /// The rows of the group's summary, their number, and the hashes of its keys.
    rows: Vec<u8>,
    row_count: usize,
    hashes: Vec<u64>,
    index: Vec<u8>,
}

impl Writer {
    /// Creates a file.
    pub fn create(store: &Arc<KeyStore>, partition: PartitionId) -> io::Result<Writer> {
        let (name, file) = store.create(partition)?;
        Ok(Writer {
            buffer: header(name.id, values::hasher::keyed().seed),
            listed: Listed { id: name.id, bytes: 0, entry_count: 0, index_offset: 0, due: NEVER },
            name,
            file,
            last_rank: 0,
            block: None,
            body: Vec::new(),
            skipped_count: 0,
            is_compressible: true,
            group: None,
            rows: Vec::new(),
            row_count: 0,
            hashes: Vec::new(),
            index: Vec::new(),
        })
    }

    /// Appends an entry or a marker, which must come after all earlier ones.
    pub fn add(&mut self, hash: u64, entry: &[u8], due: TimeMs) -> io::Result<()> {
        assert!(self.last_rank <= rank_of(hash), "the keys of a file are written in order");
        self.last_rank = rank_of(hash);
        let padding_bytes = self.padding_before(entry);
        if (BLOCK_BYTES <= self.body.len() || padding_bytes.is_some()) && self.hashes.last() != Some(&hash) {
            self.end_block(padding_bytes.unwrap_or(0));
            if self.row_count == GROUP_BLOCKS_MAX {
                self.end_group();
            }
            if BUFFER_BYTES <= self.buffer.len() {
                self.flush()?;
            }
        }
        let block = self.block.get_or_insert(Part { rank: rank_of(hash), due });
        block.due = block.due.min(due);
        put_bytes(&mut self.body, entry);
        self.hashes.push(hash);
        self.listed.entry_count += 1;
        Ok(())
    }

    /// What is left of the current page of the file, if the block should end there instead of taking this entry. A lookup then reads
    /// one page instead of two. Where a compressed block ends is not known yet.
    fn padding_before(&self, entry: &[u8]) -> Option<usize> {
        let end = self.offset() + (BLOCK_HEAD_BYTES + self.body.len()) as u64;
        let left_bytes = (end.next_multiple_of(BLOCK_BYTES as u64) - end) as usize;
        let is_over = left_bytes < entry.len() + 2 && left_bytes <= PADDING_BYTES_MAX;
        (is_over && !self.is_compressible && !self.body.is_empty()).then_some(left_bytes)
    }

    fn offset(&self) -> u64 {
        self.listed.bytes + self.buffer.len() as u64
    }

    fn put(&mut self, body: &[u8]) {
        put_block(self.listed.id, self.offset(), body, body.len(), &mut self.buffer);
    }

    fn end_block(&mut self, padding_bytes: usize) {
        let Some(block) = self.block.take() else { return };
        let compressed = (self.skipped_count == 0).then(|| lz4_flex::block::compress(&self.body));
        let compressed = compressed.filter(|data| data.len() < self.body.len() / 8 * 7);
        self.skipped_count =
            if compressed.is_some() { 0 } else { (self.skipped_count + 1) % (UNCOMPRESSED_BLOCKS + 1) };
        self.is_compressible = compressed.is_some();
        let (offset, body_bytes) = (self.offset(), self.body.len());
        self.body.resize(body_bytes + padding_bytes, 0);
        put_block(self.listed.id, offset, compressed.as_ref().unwrap_or(&self.body), body_bytes, &mut self.buffer);
        self.body.clear();
        let block_bytes = self.offset() - offset;
        self.rows.extend_from_slice(&block.rank.to_le_bytes());
        put_varint(&mut self.rows, block_bytes);
        block.put_due(&mut self.rows);
        self.row_count += 1;
        let (group, _) = self.group.get_or_insert((block, offset));
        group.due = group.due.min(block.due);
    }

    fn end_group(&mut self) {
        let Some((group, start)) = self.group.take() else { return };
        let (mut summary, offset) = (Vec::new(), self.offset());
        put_varint(&mut summary, std::mem::take(&mut self.row_count) as u64);
        summary.append(&mut self.rows);
        Filter::put(&self.hashes, &mut summary);
        self.hashes.clear();
        self.put(&summary);
        self.index.extend_from_slice(&group.rank.to_le_bytes());
        put_varint(&mut self.index, start);
        put_varint(&mut self.index, offset);
        group.put_due(&mut self.index);
        self.listed.due = self.listed.due.min(group.due);
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(self.listed.bytes, &self.buffer)?;
        self.listed.bytes += self.buffer.len() as u64;
        self.name.store.counters.written_bytes.fetch_add(self.buffer.len() as u64, Relaxed);
        self.buffer.clear();
        Ok(())
    }

    /// Writes the rest of the file, which must have an entry.
    pub fn finish(mut self) -> io::Result<Arc<KeyFile>> {
        assert!(0 < self.listed.entry_count, "a key file has an entry");
        self.end_block(0);
        self.end_group();
        self.listed.index_offset = self.offset();
        let index = std::mem::take(&mut self.index);
        self.put(&index);
        self.put(&[]);
        self.flush()?;
        Ok(KeyFile::new(self.name.hold(self.listed, false)))
    }
}
