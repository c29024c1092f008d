//! Strings in a transaction, and how a large string is kept in memory only once.
//!
//! ```text
//! receive buffer   … │ the value │ …            lent by the connection
//!                         ▲   ▲   ▲
//!                    entry ┘   │   └ replies that return it
//!                            record: effects │ the value, not copied
//! ```
//!
//! A string of [`SHARED_BYTES_MIN`] or more is held as [`SharedBytes`]. If the connection lent its receive buffer
//! ([`Tx::lend`]), the key keeps that buffer instead of a copy. The effect is encoded without the value, and the
//! journal writes the value from the buffer. If another effect follows in the same partition, the value has to be
//! copied into the effect buffer first.
//!
//! Deliberately not here: numbers and bits in strings. Commands change them with patches.

use super::parts::Part;
use super::{FoundKey, Stop, Tx};
use crate::index::entry::Stored;
use base::{SharedBytes, TimeMs, Version};
use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;
use values::databases::annotations_db;
use values::effect;
use values::limits::SHARED_BYTES_MIN;
use values::pages::{Reach, are_in_use};
use values::string::{PagedBytes, Str};
use values::value::{Kind, Value};

/// A string for a reply.
#[derive(Clone, Copy, Debug)]
pub enum ReplyString<'a> {
    /// To be copied into the reply.
    Str(Str<'a>),
    /// So large that the reply shares it.
    Shared(&'a SharedBytes),
}

/// A read of at most this many bytes of a paged string waits for the disk without a lock.
const READ_AHEAD_BYTES_MAX: usize = 64 << 10;

impl<'a> ReplyString<'a> {
    #[inline]
    fn as_str(self) -> Str<'a> {
        match self {
            ReplyString::Str(string) => string,
            ReplyString::Shared(bytes) => Str::Bytes(bytes),
        }
    }
}

#[inline]
fn reply_of(stored: Stored<'_>) -> ReplyString<'_> {
    match stored {
        Stored::Inline(bytes) => ReplyString::Str(Str::Bytes(bytes)),
        Stored::Int(number) => ReplyString::Str(Str::Int(number)),
        Stored::Boxed(Value::Bytes(bytes)) if SHARED_BYTES_MIN <= bytes.len() => ReplyString::Shared(bytes),
        Stored::Boxed(Value::Bytes(bytes)) => ReplyString::Str(Str::Bytes(bytes)),
        Stored::Spilled | Stored::Boxed(_) => unreachable!("a whole string has one of these forms"),
    }
}

fn reach_of(range: &Range<usize>) -> Reach<'static> {
    Reach::Indexes(range.start as i64, range.end.max(range.start + 1) as i64 - 1)
}

impl Tx<'_> {
    /// The whole string at `key`. A paged one is copied; see [`Tx::string_range`].
    ///
    /// # Errors
    /// `WrongType` when the key holds something else; `Spilled`; `Unreadable`; `NoMemory`.
    #[inline]
    pub fn string(&mut self, key: &[u8]) -> Result<Option<Str<'_>>, Stop> {
        Ok(self.string_for_reply(key)?.map(ReplyString::as_str))
    }

    /// As [`Tx::string`], for a reply with the whole string.
    #[inline]
    pub fn string_for_reply(&mut self, key: &[u8]) -> Result<Option<ReplyString<'_>>, Stop> {
        let Some(found) = self.find_string(key)? else { return Ok(None) };
        self.whole_string(found).map(Some)
    }

    /// Passes the result of [`Tx::string_for_reply`] to `read`. That is faster for a short string, because its entry is found
    /// only once.
    #[inline(always)]
    pub fn with_string<R>(&mut self, key: &[u8], read: impl FnOnce(Option<ReplyString<'_>>) -> R) -> Result<R, Stop> {
        let Some((found, entry)) = self.find_entry(key) else {
            self.note_miss(key);
            return Ok(read(None));
        };
        let string = match entry.stored() {
            Stored::Inline(bytes) => ReplyString::Str(Str::Bytes(bytes)),
            _ => self.other_string(key, found)?,
        };
        Ok(read(Some(string)))
    }

    #[inline(never)]
    fn other_string(&mut self, key: &[u8], found: FoundKey) -> Result<ReplyString<'_>, Stop> {
        self.ensure_string(key, found)?;
        self.whole_string(found)
    }

    /// As [`Tx::string_for_reply`], with the version that last changed the key.
    #[inline]
    pub fn string_and_version(&mut self, key: &[u8]) -> Result<Option<(ReplyString<'_>, Version)>, Stop> {
        let Some(found) = self.find_string(key)? else { return Ok(None) };
        let version = self.entry(found).version();
        Ok(Some((self.whole_string(found)?, version)))
    }

    #[inline]
    fn find_string(&mut self, key: &[u8]) -> Result<Option<FoundKey>, Stop> {
        let Some(found) = self.find(key) else { return Ok(None) };
        self.ensure_string(key, found)?;
        Ok(Some(found))
    }

    #[inline]
    fn ensure_string(&mut self, key: &[u8], found: FoundKey) -> Result<(), Stop> {
        if found.kind == Kind::String { self.ensure_resident(key, found) } else { Err(Stop::WrongType) }
    }

    #[inline]
    fn whole_string(&mut self, found: FoundKey) -> Result<ReplyString<'_>, Stop> {
        if are_in_use() && self.assemble(found)? {
            return Ok(ReplyString::Shared(self.rare().assembled.as_ref().expect("it was just read")));
        }
        Ok(reply_of(self.entry(found).stored()))
    }

    fn paged_string(&self, found: FoundKey) -> Option<&PagedBytes> {
        if let Stored::Boxed(Value::PagedBytes(string)) = self.entry(found).stored() { Some(string) } else { None }
    }

    /// The length of the string at `key`, if it is paged. Counts no access.
    pub fn paged_length(&self, key: &[u8]) -> Option<usize> {
        self.paged_string(self.peek_resident(key)?).map(PagedBytes::length)
    }

    /// Copies a string if it is paged, and returns whether it is.
    #[inline(never)]
    fn assemble(&mut self, found: FoundKey) -> Result<bool, Stop> {
        let Some(length) = self.paged_string(found).map(PagedBytes::length) else { return Ok(false) };
        self.rare().assembled = None;
        let bytes = self.read_paged(found, 0..length)?;
        self.rare().assembled = Some(SharedBytes::from(bytes));
        Ok(true)
    }

    /// Stops the command until the pages for some bytes of a paged string are read, if it can still be stopped.
    fn await_pages(&mut self, found: FoundKey, range: &Range<usize>) -> Result<(), Stop> {
        if !self.reads_in_place && range.len() <= READ_AHEAD_BYTES_MAX && !self.has_changes() {
            let missing_count = self.missing_count();
            self.read_ahead_in(found, reach_of(range));
            if missing_count < self.missing_count() {
                return Err(Stop::Spilled);
            }
        }
        Ok(())
    }

    fn read_paged(&mut self, found: FoundKey, range: Range<usize>) -> Result<Vec<u8>, Stop> {
        self.await_pages(found, &range)?;
        let length = self.paged_string(found).map_or(0, PagedBytes::length);
        if READ_AHEAD_BYTES_MAX < range.len() {
            let bytes = range.end.min(length).saturating_sub(range.start);
            self.ensure_room_to_read(bytes)?;
            // Otherwise the pages could stay in memory beside their copy.
            self.keyspace.headroom.take(bytes);
        }
        self.paged_string(found).expect("the caller has checked it").read(range)
    }

    /// The length of the string at `key`. Reads no page.
    ///
    /// # Errors
    /// As [`Tx::string`].
    #[inline]
    pub fn string_length(&mut self, key: &[u8]) -> Result<Option<usize>, Stop> {
        Ok(self.find_string(key)?.map(|found| match self.entry(found).stored() {
            Stored::Boxed(Value::PagedBytes(string)) => string.length(),
            stored => reply_of(stored).as_str().bytes().len(),
        }))
    }

    /// The bytes in `range` of the string at `key`, as far as they exist. Call [`Tx::string_length`] first, which counts the access.
    ///
    /// # Errors
    /// As [`Tx::string`].
    pub fn string_range(&mut self, key: &[u8], range: Range<usize>) -> Result<Cow<'_, [u8]>, Stop> {
        let Some(found) = self.peek(key) else { return Ok(Cow::Borrowed(&[])) };
        if found.kind != Kind::String {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        if self.paged_string(found).is_some() {
            return self.read_paged(found, range).map(Cow::Owned);
        }
        let within = |length: usize| range.start.min(length)..range.end.min(length);
        Ok(match reply_of(self.entry(found).stored()).as_str() {
            Str::Bytes(bytes) => Cow::Borrowed(&bytes[within(bytes.len())]),
            number @ Str::Int(_) => Cow::Owned(number.bytes()[within(number.bytes().len())].to_vec()),
        })
    }

    /// Reads the pages that a change of these bytes of the string at `key` needs, so that the change cannot fail.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    #[inline]
    pub fn prepare_patch(&mut self, key: &[u8], range: Range<usize>) -> Result<(), Stop> {
        let found = are_in_use().then(|| self.peek(key)).flatten();
        let Some(found) = found.filter(|found| self.paged_string(*found).is_some()) else { return Ok(()) };
        self.await_pages(found, &range)?;
        let starts = (range.start..range.end.max(range.start + 1)).step_by(READ_AHEAD_BYTES_MAX / 4);
        let mut parts = starts.map(|start| start..range.end.min(start + READ_AHEAD_BYTES_MAX / 4));
        parts.try_for_each(|part| self.read_pages(key, reach_of(&part)))
    }

    /// Puts a string at `key`, whatever was there. It expires at `expires`.
    #[inline]
    pub fn put_string(&mut self, key: &[u8], value: &[u8], expires: Option<TimeMs>) {
        if SHARED_BYTES_MIN <= value.len() {
            return self.put_large(key, value, expires);
        }
        let part = self.part_of(key);
        let db = self.parts[part].guard.physical(self.db);
        if !self.load(part, db, key) {
            return;
        }
        if self.interests.wants_events() {
            self.report_implied(part, key);
        }
        let stamp = self.stamp_of(part, key);
        let changed = &mut self.parts[part];
        changed.begin_effect(self.spare);
        let Part { guard, effects, effect_count, single_put, has_puts, .. } = changed;
        let start = effects.len();
        effect::put_string(effects, db, key, expires, value);
        let place = guard.put_string(db, key, expires, value, &stamp);
        *single_put = (*effect_count == 1).then_some((db, place));
        *has_puts = true;
        if self.interests.follows_annotations() {
            self.follow(part, db, start);
        }
        self.signal(part, key);
    }

    /// Lends the buffer that holds the command's large arguments, so that keys can share it.
    pub fn lend(&mut self, source: Arc<Vec<u8>>) {
        self.rare().source = Some(source);
    }

    /// As [`Tx::put_string`], for a large string.
    #[cold]
    fn put_large(&mut self, key: &[u8], value: &[u8], expires: Option<TimeMs>) {
        let source = self.rare.as_ref().and_then(|rare| rare.source.as_ref());
        let shared = source.and_then(|source| SharedBytes::within(source, value));
        let shared = shared.unwrap_or_else(|| SharedBytes::from(value.to_vec()));
        let part = self.part_of(key);
        let db = self.parts[part].guard.physical(self.db);
        if !self.load(part, db, key) {
            return;
        }
        if self.interests.wants_events() {
            self.report_implied(part, key);
        }
        let stamp = self.stamp_of(part, key);
        let follows =
            self.interests.follows_annotations() && 0 < self.parts[part].guard.db(annotations_db(db)).entry_count();
        let changed = &mut self.parts[part];
        changed.begin_effect(self.spare);
        let Part { guard, effects, effect_count, single_put, has_puts, detached, .. } = changed;
        let start = effects.len();
        if *effect_count == 1 && !follows {
            effect::put_string_head(effects, db, key, expires, value.len());
            *detached = Some(shared.clone());
        } else {
            effect::put_string(effects, db, key, expires, value);
        }
        let place = guard.put_large(db, key, expires, shared, &stamp);
        *single_put = (*effect_count == 1).then_some((db, place));
        *has_puts = true;
        if follows {
            self.follow(part, db, start);
        }
        self.signal(part, key);
    }

    /// Overwrites bytes of a string from `offset` on, growing it with zeros if needed. Creates the string if absent.
    ///
    /// # Errors
    /// As [`Tx::string`]; nothing was changed.
    pub fn patch_string(&mut self, key: &[u8], offset: usize, bytes: &[u8]) -> Result<(), Stop> {
        self.ensure_kind(key, Kind::String)?;
        self.prepare_patch(key, offset..offset + bytes.len())?;
        self.change(key, |out, db| effect::put_patch(out, db, key, offset as u64, bytes));
        Ok(())
    }
}

impl Part<'_> {
    /// Appends a detached value to its effect. Call it before another effect follows.
    #[inline]
    pub(super) fn attach_value(&mut self) {
        if let Some(value) = self.detached.take() {
            self.effects.extend_from_slice(&value);
        }
    }
}
