//! hustcache's store: values and hashes in memory, with expiry times. Old entries are removed when memory is needed.
//! Nothing is written to the journal, and no other API sees these entries.
//!
//! ```text
//! young ── half of the limit is reached ──► old ── reached again ──► removed
//!   ▲                                        │
//!   └──────────────── read ◄─────────────────┘
//! ```
//!
//! Two generations approximate the order of use. Entries that were not read while the young generation filled up are
//! removed with the old one. This keeps roughly the most recently used half, and costs one move per entry.
//!
//! Deliberately not: an exact least-recently-used order, or a timer. Expired entries count as absent. They are removed
//! when they are read, or with their generation.
//!
//! Invariant: a key is in one generation only. Neither generation exceeds half of the limit, except by the last value
//! stored.

use base::TimeMs;
use base::decimal::Decimal;
use base::number::{format_i64, parse_i64};
use std::collections::HashMap;

/// Longest key, hash name or field name.
pub const KEY_BYTES_MAX: usize = 65_536;
/// Longest value.
pub const VALUE_BYTES_MAX: usize = 8 << 20;
/// Approximate memory of an entry or a field, beside its bytes.
const FRAME_BYTES: usize = 96;

type Fields = HashMap<Box<[u8]>, Box<[u8]>>;

#[derive(Debug)]
enum CachedValue {
    Bytes(Vec<u8>),
    Fields(Fields),
}

#[derive(Debug)]
struct CachedEntry {
    value: CachedValue,
    expires: Option<TimeMs>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Generation {
    entries: HashMap<Box<[u8]>, CachedEntry>,
    bytes: usize,
}

impl Generation {
    fn take(&mut self, key: &[u8]) -> Option<(Box<[u8]>, CachedEntry)> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.bytes -= entry.bytes;
        Some((key, entry))
    }

    fn put(&mut self, key: Box<[u8]>, entry: CachedEntry) {
        self.bytes += entry.bytes;
        if let Some(old) = self.entries.insert(key, entry) {
            self.bytes -= old.bytes;
        }
    }
}

/// Why an operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The value is missing, has another type, or is not a number.
    Absent,
    /// The key or the value is too long.
    TooLarge,
}

/// A removed generation. Free it outside of the lock.
#[derive(Debug)]
#[must_use]
pub struct Evicted(#[expect(dead_code, reason = "it is only dropped")] Generation);

/// An in-memory cache of strings and hashes with approximate LRU eviction.
#[derive(Debug, Default)]
pub struct Store {
    young: Generation,
    old: Generation,
}

impl Store {
    /// Must be called after each change. If the young generation exceeds half of `bytes_max`, it becomes the old one.
    pub fn evict(&mut self, bytes_max: usize) -> Option<Evicted> {
        if self.young.bytes <= bytes_max / 2 {
            return None;
        }
        let young = std::mem::take(&mut self.young);
        if bytes_max < young.bytes {
            // A single growing hash always stays young.
            self.old = Generation::default();
            return Some(Evicted(young));
        }
        Some(Evicted(std::mem::replace(&mut self.old, young)))
    }

    /// The entry of a key that has not expired. Moves it to the young generation.
    fn find(&mut self, key: &[u8], now: TimeMs) -> Option<&mut CachedEntry> {
        if !self.young.entries.contains_key(key) {
            let (key, entry) = self.old.take(key)?;
            self.young.put(key, entry);
        }
        if self.young.entries.get(key)?.expires.is_some_and(|at| at <= now) {
            self.young.take(key);
            return None;
        }
        self.young.entries.get_mut(key)
    }

    /// Replaces the entry of a key.
    fn put_entry(&mut self, key: &[u8], value: CachedValue, expires: Option<TimeMs>) {
        self.old.take(key);
        let value_bytes = match &value {
            CachedValue::Bytes(bytes) => bytes.len(),
            CachedValue::Fields(fields) => fields.iter().map(|(name, value)| field_bytes(name, value)).sum(),
        };
        let bytes = FRAME_BYTES + key.len() + value_bytes;
        self.young.put(key.into(), CachedEntry { value, expires, bytes });
    }

    /// Whether a key exists.
    pub fn has(&mut self, key: &[u8], now: TimeMs) -> bool {
        self.find(key, now).is_some()
    }

    /// The value of a key; `None` if it is a hash.
    pub fn value(&mut self, key: &[u8], now: TimeMs) -> Option<&[u8]> {
        match &self.find(key, now)?.value {
            CachedValue::Bytes(bytes) => Some(bytes),
            CachedValue::Fields(_) => None,
        }
    }

    /// Seconds until a key expires; -1 if it does not expire.
    pub fn seconds_left(&mut self, key: &[u8], now: TimeMs) -> Option<i64> {
        Some(self.find(key, now)?.expires.map_or(-1, |at| (at.0 - now.0 + 500) / 1000))
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    /// `TooLarge`.
    pub fn put(&mut self, key: &[u8], value: &[u8], expires: Option<TimeMs>) -> Result<(), Refusal> {
        ensure_size(&[key], value.len())?;
        self.put_entry(key, CachedValue::Bytes(value.to_vec()), expires);
        Ok(())
    }

    /// Appends to a value, and creates it if necessary.
    ///
    /// # Errors
    /// `TooLarge`. `Absent` if the key is a hash.
    pub fn append(&mut self, key: &[u8], more: &[u8], now: TimeMs) -> Result<(), Refusal> {
        let (mut value, expires) = match self.find(key, now) {
            None => (Vec::new(), None),
            Some(CachedEntry { value: CachedValue::Bytes(bytes), expires, .. }) => (bytes.clone(), *expires),
            Some(_) => return Err(Refusal::Absent),
        };
        ensure_size(&[key], value.len() + more.len())?;
        value.extend_from_slice(more);
        self.put_entry(key, CachedValue::Bytes(value), expires);
        Ok(())
    }

    /// Removes a key. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8], now: TimeMs) -> bool {
        self.has(key, now) && self.young.take(key).is_some()
    }

    /// Sets when a key expires. Returns whether the key exists.
    pub fn set_expires(&mut self, key: &[u8], expires: Option<TimeMs>, now: TimeMs) -> bool {
        let found = self.find(key, now);
        found.map(|entry| entry.expires = expires).is_some()
    }

    fn fields(&mut self, tb: &[u8], now: TimeMs) -> Option<&Fields> {
        match &self.find(tb, now)?.value {
            CachedValue::Fields(fields) => Some(fields),
            CachedValue::Bytes(_) => None,
        }
    }

    /// The value of a field.
    pub fn field(&mut self, tb: &[u8], name: &[u8], now: TimeMs) -> Option<&[u8]> {
        self.fields(tb, now)?.get(name).map(|value| &value[..])
    }

    /// Sets a field, and creates the hash if necessary.
    ///
    /// # Errors
    /// `TooLarge`. `Absent` if the key is not a hash.
    pub fn put_field(&mut self, tb: &[u8], name: &[u8], value: &[u8], now: TimeMs) -> Result<(), Refusal> {
        ensure_size(&[tb, name], value.len())?;
        if !self.has(tb, now) {
            self.put_entry(tb, CachedValue::Fields(Fields::new()), None);
        }
        let entry = self.young.entries.get_mut(tb).ok_or(Refusal::Absent)?;
        let CachedValue::Fields(fields) = &mut entry.value else { return Err(Refusal::Absent) };
        let added = field_bytes(name, value);
        let old = fields.insert(name.into(), value.into());
        let removed = old.map_or(0, |old| field_bytes(name, &old));
        entry.bytes = entry.bytes + added - removed;
        self.young.bytes = self.young.bytes + added - removed;
        Ok(())
    }

    /// Removes a field, and the hash if that was its last one. Returns whether the field existed.
    pub fn remove_field(&mut self, tb: &[u8], name: &[u8], now: TimeMs) -> bool {
        let Some(CachedEntry { value: CachedValue::Fields(fields), bytes, .. }) = self.find(tb, now) else {
            return false;
        };
        let Some(value) = fields.remove(name) else { return false };
        let removed = field_bytes(name, &value);
        *bytes -= removed;
        let is_empty = fields.is_empty();
        self.young.bytes -= removed;
        if is_empty {
            self.young.take(tb);
        }
        true
    }

    /// Adds an integer to a field. An absent field counts as 0. Returns the sum as text.
    ///
    /// # Errors
    /// `Absent`: the field, the increment or the sum is not an integer.
    pub fn increment(&mut self, tb: &[u8], name: &[u8], by: &[u8], now: TimeMs) -> Result<Vec<u8>, Refusal> {
        self.change_number(tb, name, now, |value| {
            let sum = parse_i64(value.unwrap_or(b"0"))?.checked_add(parse_i64(by)?)?;
            Some(format_i64(sum).as_bytes().to_vec())
        })
    }

    /// As [`Store::increment`], for decimal numbers.
    ///
    /// # Errors
    /// As [`Store::increment`].
    pub fn increment_decimal(&mut self, tb: &[u8], name: &[u8], by: &[u8], now: TimeMs) -> Result<Vec<u8>, Refusal> {
        let by = Decimal::parse(by).filter(Decimal::is_finite).ok_or(Refusal::Absent)?;
        self.change_number(tb, name, now, |value| Some(Decimal::parse(value.unwrap_or(b"0"))?.sum(&by)?.to_text()))
    }

    fn change_number(
        &mut self,
        tb: &[u8],
        name: &[u8],
        now: TimeMs,
        sum: impl FnOnce(Option<&[u8]>) -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Refusal> {
        let text = sum(self.field(tb, name, now)).ok_or(Refusal::Absent)?;
        self.put_field(tb, name, &text, now)?;
        Ok(text)
    }
}

fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    FRAME_BYTES + name.len() + value.len()
}

fn ensure_size(keys: &[&[u8]], value_bytes: usize) -> Result<(), Refusal> {
    let fits = keys.iter().all(|key| key.len() <= KEY_BYTES_MAX) && value_bytes <= VALUE_BYTES_MAX;
    if fits { Ok(()) } else { Err(Refusal::TooLarge) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: TimeMs = TimeMs(1_000);

    /// Checks that the size of each generation is the sum of its entries.
    fn ensure_counted(store: &Store) {
        for generation in [&store.young, &store.old] {
            assert_eq!(generation.bytes, generation.entries.values().map(|entry| entry.bytes).sum::<usize>());
            for (key, entry) in &generation.entries {
                let value = match &entry.value {
                    CachedValue::Bytes(bytes) => bytes.len(),
                    CachedValue::Fields(fields) => fields.iter().map(|(name, value)| field_bytes(name, value)).sum(),
                };
                assert_eq!(entry.bytes, FRAME_BYTES + key.len() + value);
            }
        }
    }

    #[test]
    fn values_are_there_until_they_end() {
        let mut store = Store::default();
        assert_eq!(store.put(b"k", b"v", Some(TimeMs(3_000))), Ok(()));
        assert_eq!(store.value(b"k", NOW), Some(&b"v"[..]));
        assert_eq!(store.seconds_left(b"k", NOW), Some(2));
        assert_eq!(store.append(b"k", b"w", NOW), Ok(()));
        assert_eq!(store.value(b"k", TimeMs(2_999)), Some(&b"vw"[..]));
        assert!(!store.has(b"k", TimeMs(3_000)));
        assert!(!store.set_expires(b"k", None, NOW), "what has ended is gone");
        assert_eq!(store.append(b"k", b"x", NOW), Ok(()));
        assert_eq!(store.seconds_left(b"k", NOW), Some(-1));
        assert!(store.remove(b"k", NOW) && !store.remove(b"k", NOW));
        ensure_counted(&store);
    }

    #[test]
    fn hashes_go_with_their_last_field_and_count() {
        let mut store = Store::default();
        assert_eq!(store.put_field(b"t", b"f", b"1", NOW), Ok(()));
        assert_eq!(store.increment(b"t", b"f", b"-3", NOW), Ok(b"-2".to_vec()));
        assert_eq!(store.increment_decimal(b"t", b"f", b"0.5", NOW), Ok(b"-1.5".to_vec()));
        assert_eq!(store.increment(b"t", b"f", b"1", NOW), Err(Refusal::Absent));
        assert_eq!(store.increment(b"t", b"g", b"x", NOW), Err(Refusal::Absent));
        assert_eq!(store.value(b"t", NOW), None);
        assert_eq!(store.append(b"t", b"x", NOW), Err(Refusal::Absent));
        ensure_counted(&store);
        assert!(store.remove_field(b"t", b"f", NOW) && !store.has(b"t", NOW));
        assert_eq!(store.put(b"v", b"1", None), Ok(()));
        assert_eq!(store.put_field(b"v", b"f", b"1", NOW), Err(Refusal::Absent));
        assert!(!store.remove_field(b"v", b"f", NOW));
        ensure_counted(&store);
    }

    #[test]
    fn what_is_used_stays_and_the_rest_goes() {
        let mut store = Store::default();
        for number in 0..1_000_u32 {
            assert_eq!(store.put(&number.to_le_bytes(), &[0; 100], None), Ok(()));
            drop(store.evict(20_000));
            assert!(store.has(&0_u32.to_le_bytes(), NOW), "it is used all the time");
            drop(store.evict(20_000));
            assert!(store.young.bytes <= 10_000 && store.old.bytes <= 10_400);
        }
        ensure_counted(&store);
        assert!(store.has(&999_u32.to_le_bytes(), NOW) && !store.has(&1_u32.to_le_bytes(), NOW));
    }

    #[test]
    fn sizes_are_bounded() {
        let (mut store, long) = (Store::default(), vec![0; KEY_BYTES_MAX + 1]);
        assert_eq!(store.put(&long, b"v", None), Err(Refusal::TooLarge));
        assert_eq!(store.put_field(b"t", &long, b"v", NOW), Err(Refusal::TooLarge));
        assert_eq!(store.put(b"k", &vec![0; VALUE_BYTES_MAX], None), Ok(()));
        assert_eq!(store.append(b"k", b"x", NOW), Err(Refusal::TooLarge));
        assert!(!store.has(b"t", NOW));
    }
}
