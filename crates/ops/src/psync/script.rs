//! The encoded commands for one record.

use budget::Growth;
use wire::reply::{Protocol, Reply};

/// A larger buffer is not kept for the next record.
const KEPT_BYTES_MAX: usize = 64 << 10;

/// Commands. The stream must have selected `first_db` before them.
#[derive(Default)]
pub(super) struct Script {
    pub(super) bytes: Vec<u8>,
    /// The commands other than SELECT.
    pub(super) count: usize,
    pub(super) first_db: Option<u8>,
    /// The database that is selected after them.
    pub(super) last_db: Option<u8>,
    /// A change was left out, because the replica cannot hold it.
    pub(super) is_partial: bool,
    /// The process lacks the memory for it, so its commands are incomplete.
    pub(super) has_overflowed: bool,
    growth: Growth,
}

impl Script {
    pub(super) fn clear(&mut self) {
        let mut bytes = std::mem::take(&mut self.bytes);
        bytes.clear();
        bytes.shrink_to(KEPT_BYTES_MAX);
        *self = Script { bytes, ..Script::default() };
    }

    /// The following commands are for the database with this number.
    pub(super) fn select(&mut self, db: u8) -> &mut Script {
        match self.last_db.replace(db) {
            None => self.first_db = Some(db),
            Some(selected) if selected != db => put_select(&mut self.bytes, db),
            Some(_) => {}
        }
        self
    }

    /// Begins a command with `words`. The caller adds `more_count` further ones.
    pub(super) fn begin(&mut self, words: &[&[u8]], more_count: u64) -> Reply<'_> {
        self.count += 1;
        // A key is repeated for each element, so the commands can be far larger than their record.
        self.has_overflowed |= !self.growth.allows(self.bytes.len());
        if self.has_overflowed {
            self.bytes = Vec::new();
        }
        let mut out = Reply::new(&mut self.bytes, Protocol::Resp2);
        out.array(words.len() + more_count as usize);
        for word in words {
            out.bulk(word);
        }
        out
    }

    pub(super) fn add(&mut self, words: &[&[u8]]) {
        self.begin(words, 0);
    }

    /// Adds a command that ends with `count` names.
    pub(super) fn add_with<'n>(&mut self, words: &[&[u8]], count: u64, names: impl Iterator<Item = &'n [u8]>) {
        if 0 < count {
            let mut out = self.begin(words, count);
            names.for_each(|name| out.bulk(name));
        }
    }
}

pub(super) fn put_select(out: &mut Vec<u8>, db: u8) {
    let mut out = Reply::new(out, Protocol::Resp2);
    out.array(2);
    out.bulk(b"SELECT");
    out.bulk_integer(db.into());
}
