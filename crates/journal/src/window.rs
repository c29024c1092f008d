//! Reading a segment file in large sequential reads, and verifying its records in the buffer.
//!
//! It does not use a memory map: a map turns a device error into a signal, and the simulated disk cannot be mapped. The
//! buffer holds one window, or one record if that is larger. A record's length is trusted only after the head's
//! checksum is verified, and never beyond the end of the file.

use env::ReadMode;

use crate::error::Error;
use crate::position::{ALIGN_BYTES, Position};
use crate::record::{Damage, HEAD_BYTES, KIND_AT, RawRecord, Record, RecordKind, VerifiedHead};
use crate::segment::{Segment, segment_path};

/// Bytes per read: large enough for sequential throughput, and small enough to be verified while still in the CPU
/// cache.
const WINDOW_BYTES: usize = 1 << 20;
/// What a buffer may keep of an earlier, larger record. A replay needs the memory for the values of the next one.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// A disk fails to read whole blocks of at least this size, because the kernel reads whole pages.
const BLOCK_BYTES: u32 = 4096;
/// A search gives up after this many unreadable blocks, because a disk can take seconds for each.
const UNREADABLE_BLOCKS_MAX: usize = 64;
const WORD: usize = ALIGN_BYTES as usize;
const _: () = assert!(WORD <= KIND_AT, "the kind lies in a head's second word");
const _: () = assert!(KIND_AT < 2 * WORD, "the kind lies in a head's second word");

/// The result of [`Window::seek`].
pub(crate) struct SeekResult {
    /// Where the record starts.
    pub(crate) record: Option<u32>,
    /// From here to the record, all bytes are zero.
    pub(crate) bytes_end: u64,
}

/// Reads one segment from front to back.
pub(crate) struct Window<'a> {
    segment: &'a Segment,
    /// The reader must not see bytes from this offset on.
    end: u64,
    buffer: Vec<u8>,
    start: u64,
    filled: usize,
    /// The body of the last compressed record.
    expanded: Vec<u8>,
}

impl<'a> Window<'a> {
    /// A window over `segment` up to `end` or the end of the file, whichever comes first.
    pub(crate) fn new(segment: &'a Segment, end: u64) -> Result<Window<'a>, Error> {
        let path = || segment_path(segment.id);
        let file_bytes = segment.file.size_bytes().map_err(|error| Error::io("measure", &path(), error))?;
        Ok(Window { segment, end: end.min(file_bytes), buffer: Vec::new(), start: 0, filled: 0, expanded: Vec::new() })
    }

    /// A window up to `end`, which is known to be written. A shorter file shows up as a damaged record.
    pub(crate) fn up_to(segment: &'a Segment, end: u32) -> Window<'a> {
        Window { segment, end: u64::from(end), buffer: Vec::new(), start: 0, filled: 0, expanded: Vec::new() }
    }

    /// A window over a copy of the bytes from `start` on.
    pub(crate) fn over(segment: &'a Segment, start: u32, buffer: Vec<u8>) -> Window<'a> {
        let (start, filled) = (u64::from(start), buffer.len());
        Window { segment, end: start + filled as u64, buffer, start, filled, expanded: Vec::new() }
    }

    /// The segment that is read.
    pub(crate) fn segment(&self) -> &'a Segment {
        self.segment
    }

    /// The end of the readable bytes.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Returns at least `bytes` bytes starting at `offset`, usually many more. Returns fewer only at the end of the
    /// window. `Unreadable` is about these `bytes`, never about later ones.
    pub(crate) fn from(&mut self, offset: u64, bytes: usize) -> Result<&[u8], Error> {
        let wanted = (self.end.saturating_sub(offset) as usize).min(bytes);
        let inside = self.start <= offset && offset + wanted as u64 <= self.start + self.filled as u64;
        if !inside {
            self.fill(offset, wanted)?;
        }
        if self.filled == 0 {
            return Ok(&[]);
        }
        Ok(&self.buffer[(offset - self.start) as usize..self.filled])
    }

    fn fill(&mut self, offset: u64, wanted: usize) -> Result<(), Error> {
        let bytes = (self.end.saturating_sub(offset) as usize).min(wanted.max(WINDOW_BYTES));
        if self.buffer.len() < bytes {
            self.buffer.reserve_exact(bytes - self.buffer.len());
            self.buffer.resize(bytes, 0);
        }
        // A failed read may have overwritten a part of the buffer.
        (self.start, self.filled) = (offset, 0);
        let read = match self.segment.file.read_at(offset, &mut self.buffer[..bytes], ReadMode::Wait) {
            Err(error) if env::is_unreadable(&error) => self.read_by_blocks(bytes, wanted),
            read => read,
        };
        let at = Position { segment: self.segment.id, offset: u32::try_from(offset).unwrap_or(u32::MAX) };
        self.filled = read.map_err(|error| Error::of_read("read", at, error))?;
        Ok(())
    }

    /// Reads up to `bytes` into the buffer, and stops before an unreadable block. Fails if `wanted` reaches into that.
    #[cold]
    fn read_by_blocks(&mut self, bytes: usize, wanted: usize) -> std::io::Result<usize> {
        let mut filled = 0;
        while filled < bytes {
            let offset = self.start + filled as u64;
            let end = bytes.min(filled + (u64::from(BLOCK_BYTES) - offset % u64::from(BLOCK_BYTES)) as usize);
            match self.segment.file.read_at(offset, &mut self.buffer[filled..end], ReadMode::Wait) {
                Ok(0) => break,
                Ok(read_bytes) => filled += read_bytes,
                Err(_) if wanted <= filled => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// The memory of both buffers.
    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.buffer.capacity() + self.expanded.capacity()
    }

    /// Finds the first valid record at or after `from`, and the end of the non-zero bytes before it.
    pub(crate) fn seek(&mut self, from: u32) -> Result<SeekResult, Error> {
        assert!(from.is_multiple_of(ALIGN_BYTES), "records are sought where they can start");
        let mut offset = u64::from(from);
        let mut bytes_end = offset;
        while offset < self.end {
            let bytes = self.from(offset, HEAD_BYTES as usize)?;
            let zero_bytes = zeros(bytes);
            if WORD < zero_bytes {
                // The first word of a head may be zero, but not the second, which has the kind.
                offset += (zero_bytes - WORD) as u64;
                continue;
            }
            let plausible = bytes.get(KIND_AT).is_some_and(|kind| RecordKind::decode(*kind).is_some());
            if plausible && self.record(offset as u32)?.is_ok() {
                return Ok(SeekResult { record: Some(offset as u32), bytes_end });
            }
            offset += u64::from(ALIGN_BYTES);
            if zero_bytes == 0 {
                bytes_end = offset.min(self.end);
            }
        }
        Ok(SeekResult { record: None, bytes_end })
    }

    /// Where the next record starts after the one at `offset`, which has this damage. That record may be unreadable, too.
    pub(crate) fn next_after_damaged(&mut self, offset: u32, damage: Damage) -> Result<Option<u32>, Error> {
        if let Some(head) = self.readable_head(offset)?.filter(|_| damage != Damage::Short) {
            return Ok(Some(offset + head.record_bytes()));
        }
        let mut from = offset + ALIGN_BYTES;
        for _ in 0..UNREADABLE_BLOCKS_MAX {
            match self.seek(from) {
                Err(Error::Unreadable { at, .. }) if self.readable_head(at.offset)?.is_some() => {
                    return Ok(Some(at.offset));
                }
                Err(Error::Unreadable { at, .. }) => from = (at.offset + 1).next_multiple_of(BLOCK_BYTES),
                sought => return Ok(sought?.record),
            }
        }
        Ok(None)
    }

    /// As [`Window::head`]; `None` if it is unreadable.
    fn readable_head(&mut self, offset: u32) -> Result<Option<VerifiedHead>, Error> {
        match self.head(offset) {
            Err(Error::Unreadable { .. }) => Ok(None),
            head => head,
        }
    }

    /// Whether only zeros follow `from`.
    pub(crate) fn is_zero(&mut self, from: u32) -> Result<bool, Error> {
        let mut offset = u64::from(from);
        while offset < self.end {
            let bytes = self.from(offset, 1)?;
            if bytes.is_empty() || zeros(bytes) < bytes.len() {
                return Ok(false);
            }
            offset += bytes.len() as u64;
        }
        Ok(true)
    }

    /// The head at `offset`, if it is intact.
    pub(crate) fn head(&mut self, offset: u32) -> Result<Option<VerifiedHead>, Error> {
        let at = Position { segment: self.segment.id, offset };
        let salt = self.segment.salt;
        Ok(RawRecord { bytes: self.from(u64::from(offset), HEAD_BYTES as usize)?, salt, at }.verify_head().ok())
    }

    /// If only the body of the record at `offset` has this damage, returns its head.
    pub(crate) fn head_of_damaged(&mut self, offset: u32, damage: Damage) -> Result<Option<VerifiedHead>, Error> {
        if matches!(damage, Damage::BodyCrc | Damage::Padding) { self.head(offset) } else { Ok(None) }
    }

    /// The record at `offset`, or its damage.
    pub(crate) fn record(&mut self, offset: u32) -> Result<Result<Record<'_>, Damage>, Error> {
        let at = Position { segment: self.segment.id, offset };
        let salt = self.segment.salt;
        let bytes = self.from(u64::from(offset), HEAD_BYTES as usize)?;
        let head = match (RawRecord { bytes, salt, at }).verify_head() {
            Ok(head) => head,
            Err(damage) => return Ok(Err(damage)),
        };
        let record_bytes = head.record_bytes() as usize;
        if self.end < u64::from(offset) + record_bytes as u64 {
            return Ok(Err(Damage::Short));
        }
        // Before either buffer grows. The filled part stays, because a copy cannot be read again.
        trim(&mut self.buffer, self.filled.max(record_bytes));
        trim(&mut self.expanded, 0);
        let available_bytes = self.from(u64::from(offset), record_bytes)?.len();
        let bytes = &self.buffer[self.filled - available_bytes..self.filled];
        Ok(RawRecord { bytes, salt, at }.verify_body(&head, &mut self.expanded))
    }
}

/// Shrinks a buffer to `bytes`, if it has much more room than that.
fn trim(buffer: &mut Vec<u8>, bytes: usize) {
    if bytes + SPARE_BYTES_MAX < buffer.capacity() {
        buffer.truncate(bytes);
        buffer.shrink_to_fit();
    }
}

/// The number of zero bytes at the front of `bytes`, in whole words. A shorter last word counts if it is zero.
fn zeros(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<WORD>();
    let zero_words = words.iter().take_while(|word| u64::from_ne_bytes(**word) == 0).count();
    if zero_words < words.len() || rest.iter().any(|byte| *byte != 0) {
        return zero_words * WORD;
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_counted_in_words() {
        assert_eq!(zeros(&[]), 0);
        assert_eq!(zeros(&[0; 21]), 21);
        assert_eq!(zeros(&[0, 0, 0, 1, 0, 0, 0, 0, 0]), 0);
        let mut bytes = [0; 40];
        bytes[17] = 1;
        assert_eq!(zeros(&bytes), 16);
        bytes[17] = 0;
        bytes[39] = 1;
        assert_eq!(zeros(&bytes), 32);
    }
}
