//! A hash in pages.
//!
//! ```text
//! fields     name ─► 0:u8 value, or 1:u8 expires:time value
//! expiries   expires:time name ─► nothing
//! time       milliseconds with the sign bit flipped, big-endian, so that times sort as bytes
//! head       that of `fields`, then next_expiry       in a checkpoint; the expiry as in effects
//! ```
//! Invariants: `expiries` has exactly the fields that expire, and `next_expiry` is its first time.

use super::Field;
use crate::effect::{put_expires, read_expires};
use crate::pages::{Lost, NameMap, PageMap, Pager, has_met_unreadable};
use base::{Reader, TimeMs, Truncated};
use std::ops::ControlFlow;
use std::sync::Arc;

const TIME_BYTES: usize = size_of::<u64>();
const SIGN: u64 = 1 << 63;

/// The paged form of a hash.
#[derive(Clone)]
pub struct Paged {
    /// The fields, each with its expiry and its value.
    pub fields: NameMap,
    pub(crate) expiries: PageMap,
    next_expiry: Option<TimeMs>,
}

fn time_bytes(time: TimeMs) -> [u8; TIME_BYTES] {
    (time.0 as u64 ^ SIGN).to_be_bytes()
}

/// Splits a time off the front.
fn split_time(bytes: &[u8]) -> (TimeMs, &[u8]) {
    let (time, rest) = bytes.split_first_chunk().expect("a page is read as it was written");
    (TimeMs((u64::from_be_bytes(*time) ^ SIGN) as i64), rest)
}

/// Decodes a field as a page has it.
pub fn field_of<'p>((name, stored): (&'p [u8], &'p [u8])) -> Field<'p> {
    if stored[0] == 0 {
        return Field { name, value: &stored[1..], expires: None };
    }
    let (expires, value) = split_time(&stored[1..]);
    Field { name, value, expires: Some(expires) }
}

impl Paged {
    /// An empty hash.
    pub fn new(pager: &Arc<Pager>, page_bytes_max: u32) -> Paged {
        let (fields, expiries) = (NameMap::new(pager, page_bytes_max), PageMap::new(pager, page_bytes_max));
        Paged { fields, expiries, next_expiry: None }
    }

    pub(crate) fn put_head(&self, out: &mut Vec<u8>) {
        self.fields.put_head(out);
        put_expires(out, self.next_expiry);
    }

    pub(crate) fn from_head(head: &mut Reader<'_>, [pages, expiries]: [PageMap; 2]) -> Result<Paged, Truncated> {
        Ok(Paged { fields: NameMap::from_head(head, pages)?, expiries, next_expiry: read_expires(head)? })
    }

    pub(crate) fn len(&self) -> usize {
        self.fields.pages.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of::<Paged>() + self.fields.pages.bytes() + self.expiries.bytes()
    }

    /// The lengths of all names and values.
    pub(crate) fn text_bytes(&self) -> usize {
        self.fields.text_bytes() - self.len() - self.expiries.len() * TIME_BYTES
    }

    pub(crate) fn visit<B>(&self, first: usize, mut visit: impl FnMut(Field<'_>) -> ControlFlow<B>) -> ControlFlow<B> {
        self.fields.visit(first, |element| visit(field_of(element)))
    }

    pub(crate) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.fields.find(name).map(field_of)
    }

    pub(crate) fn with_field<R>(&self, name: &[u8], read: impl FnOnce(Field<'_>) -> R) -> Option<R> {
        self.fields.with_value(name, |stored| read(field_of((name, stored))))
    }

    /// Returns whether the field is new.
    pub(crate) fn set(&mut self, name: &[u8], value: &[u8], expires: Option<TimeMs>) -> bool {
        self.schedule(name, expires);
        let mut head = [0; 1 + TIME_BYTES];
        let Some(expires) = expires else { return self.fields.set(name, [&head[..1], value]) };
        head[0] = 1;
        head[1..].copy_from_slice(&time_bytes(expires));
        self.fields.set(name, [&head, value])
    }

    pub(crate) fn remove(&mut self, name: &[u8]) -> bool {
        self.schedule(name, None);
        self.fields.remove(name)
    }

    pub(crate) fn set_expiry(&mut self, name: &[u8], expires: Option<TimeMs>) -> bool {
        let changed = self.with_field(name, |field| (field.expires != expires).then(|| field.value.to_vec()));
        let Some(changed) = changed else { return false };
        if let Some(value) = changed {
            self.set(name, &value, expires);
        }
        true
    }

    /// Updates `expiries` for a field that is about to get this expiry.
    fn schedule(&mut self, name: &[u8], after: Option<TimeMs>) {
        let before = self.next_expiry.and_then(|_| self.with_field(name, |field| field.expires)?);
        if before == after {
            return;
        }
        let key = |time| [&time_bytes(time), name].concat();
        if let Some(before) = before {
            let was_there = self.expiries.remove(&key(before)).is_some();
            assert!(was_there || has_met_unreadable(), "a field's expiry must be scheduled");
            if self.next_expiry == Some(before) {
                self.next_expiry = self.expiries.at(0).map(|(key, _)| split_time(key).0);
            }
        }
        if let Some(after) = after {
            self.expiries.set(&key(after), [&[], &[]]);
            self.next_expiry = Some(self.next_expiry.map_or(after, |next| next.min(after)));
        }
    }

    /// Restores the invariants after its maps have lost pages.
    pub(crate) fn salvage(&mut self, lost: &[Lost]) {
        self.fields.salvage();
        let is_orphan = |key: &[u8]| lost[0].contains(&self.fields.key_of(split_time(key).1));
        for key in self.expiries.select(|(key, _)| is_orphan(key).then(|| key.to_vec())) {
            self.expiries.remove(&key);
        }
        let key_of = |field: Field<'_>| Some([&time_bytes(field.expires?), field.name].concat());
        for key in self.fields.select(|element| key_of(field_of(element)).filter(|key| lost[1].contains(key))) {
            self.expiries.set(&key, [&[], &[]]);
        }
        self.next_expiry = self.expiries.at(0).map(|(key, _)| split_time(key).0);
    }

    pub(crate) fn next_expiry(&self) -> Option<TimeMs> {
        self.next_expiry
    }

    /// The names of the fields that have expired, the earliest first.
    pub(crate) fn expired(&self, now: TimeMs) -> impl Iterator<Item = &[u8]> {
        let due = self.expiries.walk(0..self.expiries.len(), false).map(|(key, _)| split_time(key));
        due.take_while(move |(time, _)| *time <= now).map(|(_, name)| name)
    }

    /// Reads the pages for the removal of `limit` expired fields. Returns `false` if one cannot be read.
    pub fn load_expired(&self, now: TimeMs, limit: usize) -> bool {
        let mut is_readable = true;
        let mut load = |pages: &PageMap, at| {
            is_readable = is_readable && pages.try_load(at);
            is_readable
        };
        self.expiries.load_ranks(0..limit + 1, &mut load);
        is_readable
            && self
                .expired(now)
                .take(limit)
                .all(|name| self.fields.page_of(name).is_none_or(|at| self.fields.pages.try_load(at)))
    }

    pub(crate) fn count_expired(&self, now: TimeMs) -> usize {
        if self.next_expiry.is_none_or(|next| now < next) {
            return 0;
        }
        self.expiries.partition_point(|key| split_time(key).0 <= now)
    }

    pub(crate) fn fields(&self) -> Box<dyn Iterator<Item = Field<'_>> + '_> {
        Box::new(self.fields.iter().map(field_of))
    }

    pub(crate) fn scan(&self, cursor: u64, count: usize, each: &mut dyn FnMut(Field<'_>)) -> u64 {
        self.fields.scan(cursor, count, |element| each(field_of(element)))
    }

    pub(crate) fn at(&self, rank: usize) -> Option<Field<'_>> {
        self.fields.at(rank).map(field_of)
    }

    pub(crate) fn sample(&self, random: u64) -> Option<Field<'_>> {
        self.fields.sample(random).map(field_of)
    }
}
