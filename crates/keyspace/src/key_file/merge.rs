//! Reads several key files as one: each key once, as the newest file has it.
//!
//! Invariant: after an error, no further entry is returned. It could be one that the damaged file has replaced or deleted.

use super::blocks::{BlockReader, Cause, FileError, damaged};
use super::{KeyFile, Order};
use crate::checkpoint::EntryHead;
use base::Reader;
use env::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Opens the key file with an ID.
pub type Open<'o> = dyn Fn(u64) -> io::Result<Arc<dyn File>> + 'o;

/// The next entry of one file.
struct Cursor {
    blocks: BlockReader,
    dbs: u64,
    body: Vec<u8>,
    /// The entry and its key, in `body`.
    entry: Range<usize>,
    key: Range<usize>,
    /// Its database, and the rank of its key.
    place: (u8, u64),
    is_marker: bool,
    /// Whether the key of the entry was returned.
    is_spent: bool,
}

impl Cursor {
    fn open(listed: &KeyFile, open: &Open<'_>) -> Result<Cursor, Cause> {
        let file = open(listed.id).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => damaged(0, "the file is missing"),
            _ => Cause::Io(error),
        })?;
        let blocks = BlockReader::open(file)?;
        if blocks.id != listed.id {
            return Err(damaged(0, "it belongs to another checkpoint"));
        }
        let (dbs, body) = (listed.dbs, Vec::new());
        Ok(Cursor { blocks, dbs, body, entry: 0..0, key: 0..0, place: (0, 0), is_marker: false, is_spent: true })
    }

    fn sort_key(&self) -> ((u8, u64), &[u8]) {
        (self.place, &self.body[self.key.clone()])
    }

    /// Moves to the next entry that counts. Returns whether there is one.
    fn advance(&mut self, order: &Order) -> Result<bool, Cause> {
        loop {
            if self.entry.end == self.body.len() {
                self.blocks.next_block(&mut self.body)?;
                self.entry = 0..0;
                if self.body.is_empty() {
                    return Ok(false);
                }
            }
            let mut reader = Reader::new(&self.body[self.entry.end..]);
            let read = reader.bytes().and_then(|entry| Ok((entry.len(), EntryHead::read(entry)?)));
            let Ok((entry_bytes, head)) = read else {
                return Err(damaged(self.blocks.offset, "a block holds something else than entries"));
            };
            let end = self.body.len() - reader.rest().len();
            self.entry = end - entry_bytes..end;
            if self.dbs >> head.db & 1 == 0 {
                continue;
            }
            self.key = self.entry.start + head.key.start..self.entry.start + head.key.end;
            let place = (head.db, order.rank(&self.body[self.key.clone()]));
            if place < self.place {
                return Err(damaged(self.blocks.offset, "its keys are not in order"));
            }
            (self.place, self.is_marker, self.is_spent) = (place, head.is_marker, false);
            return Ok(true);
        }
    }
}

/// The newest state of one key.
pub struct Merged<'m> {
    /// The entry or the marker.
    pub bytes: &'m [u8],
    /// Whether the key was deleted.
    pub is_marker: bool,
}

/// The entries of several key files, in their order.
pub struct Merge {
    order: Order,
    /// Those of the files that have entries left, newest first.
    cursors: Vec<Cursor>,
    /// The index of the cursor whose entry was returned last.
    current: usize,
}

impl Merge {
    /// Opens `files`, of which the oldest is first.
    ///
    /// # Errors
    /// A file is missing, or its header is refused.
    pub fn new(seed: u64, files: &[KeyFile], open: &Open<'_>) -> Result<Merge, FileError> {
        let cursor = |file: &KeyFile| Cursor::open(file, open).map_err(|cause| FileError { id: file.id, cause });
        let cursors = files.iter().rev().map(cursor).collect::<Result<_, _>>()?;
        Ok(Merge { order: Order::new(seed), cursors, current: 0 })
    }

    /// The entry or the marker of the next key.
    ///
    /// # Errors
    /// A file is damaged, or cannot be read.
    pub fn next_entry(&mut self) -> Result<Option<Merged<'_>>, FileError> {
        for index in (0..self.cursors.len()).rev() {
            let cursor = &mut self.cursors[index];
            match if cursor.is_spent { cursor.advance(&self.order) } else { Ok(true) } {
                Ok(true) => {}
                Ok(false) => drop(self.cursors.remove(index)),
                Err(cause) => {
                    let id = cursor.blocks.id;
                    self.cursors.clear();
                    return Err(FileError { id, cause });
                }
            }
        }
        // Of several equal ones, this is the first.
        let least = (0..self.cursors.len()).min_by_key(|index| self.cursors[*index].sort_key());
        let Some((newest, older)) = least.and_then(|index| self.cursors[index..].split_first_mut()) else {
            return Ok(None);
        };
        self.current = least.unwrap_or_default();
        newest.is_spent = true;
        for cursor in older {
            cursor.is_spent = cursor.sort_key() == newest.sort_key();
        }
        Ok(Some(Merged { bytes: &newest.body[newest.entry.clone()], is_marker: newest.is_marker }))
    }

    /// The error for the entry that was returned last.
    pub(super) fn damaged(&self, what: &'static str) -> FileError {
        let blocks = &self.cursors[self.current].blocks;
        FileError { id: blocks.id, cause: damaged(blocks.offset, what) }
    }
}
