//! The effect on a JSON document: ranges of its text are replaced. A replay parses no JSON.
//!
//! ```text
//! Splice   key old_bytes:varint count:varint (kept:varint removed:varint bytes)…
//! ```
//! `kept` is the distance from the end of the previous range.

use super::{Items, put_head_of, read_items};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use std::ops::Range;

pub(super) const SPLICE: u8 = 80;

/// Replacements in a text. Decoding has checked that they are within its length.
#[derive(Clone, Debug)]
pub struct Splices<'a> {
    old_bytes: u64,
    items: Items<'a>,
}

fn read_splice<'a>(reader: &mut Reader<'a>) -> Result<(usize, usize, &'a [u8]), Truncated> {
    Ok((reader.varint()? as usize, reader.varint()? as usize, reader.bytes()?))
}

impl<'a> Splices<'a> {
    pub(super) fn decode(reader: &mut Reader<'a>) -> Result<Self, Truncated> {
        let (old_bytes, items) = (reader.varint()?, read_items(reader, |reader| read_splice(reader).map(drop))?);
        let pass = |left: usize, (kept, removed, _)| left.checked_sub(kept)?.checked_sub(removed);
        items.each(read_splice).try_fold(old_bytes as usize, pass).ok_or(Truncated)?;
        Ok(Splices { old_bytes, items })
    }

    /// Writes the effect that restores `text` after [`Splices::apply`].
    pub fn put_inverse(&self, out: &mut Vec<u8>, db: u8, key: &[u8], text: &[u8]) {
        if text.len() as u64 != self.old_bytes {
            return;
        }
        put_head_of(out, SPLICE, db, key);
        put_varint(out, self.new_bytes() as u64);
        put_varint(out, self.items.count());
        let mut at = 0;
        for (kept, removed, new) in self.items.each(read_splice) {
            put_varint(out, kept as u64);
            put_varint(out, new.len() as u64);
            put_bytes(out, &text[at + kept..][..removed]);
            at += kept + removed;
        }
    }

    /// The bytes of the text that they replace.
    pub fn removed_bytes(&self) -> usize {
        self.items.each(read_splice).map(|(_, removed, _)| removed).sum()
    }

    fn new_bytes(&self) -> usize {
        self.items
            .each(read_splice)
            .fold(self.old_bytes as usize, |bytes, (_, removed, new)| bytes + new.len() - removed)
    }

    /// Changes `text`. A text of another length stays as it is: a repair has discarded one of its changes.
    pub fn apply(&self, text: &mut Box<[u8]>) {
        if text.len() as u64 != self.old_bytes {
            return;
        }
        let (splices, mut at) = (|| self.items.each(read_splice), 0);
        if splices().all(|(_, removed, new)| removed == new.len()) {
            for (kept, removed, new) in splices() {
                text[at + kept..][..removed].copy_from_slice(new);
                at += kept + removed;
            }
            return;
        }
        let mut out = Vec::with_capacity(self.new_bytes());
        for (kept, removed, new) in splices() {
            out.extend_from_slice(&text[at..at + kept]);
            out.extend_from_slice(new);
            at += kept + removed;
        }
        out.extend_from_slice(&text[at..]);
        *text = out.into();
    }
}

/// Writes a `Splice`. The ranges must ascend, and be disjoint.
pub fn put_splices(out: &mut Vec<u8>, db: u8, key: &[u8], old_bytes: usize, splices: &[(Range<usize>, Vec<u8>)]) {
    put_head_of(out, SPLICE, db, key);
    put_varint(out, old_bytes as u64);
    put_varint(out, splices.len() as u64);
    let mut at = 0;
    for (range, new) in splices {
        put_varint(out, (range.start - at) as u64);
        put_varint(out, range.len() as u64);
        put_bytes(out, new);
        at = range.end;
    }
}
