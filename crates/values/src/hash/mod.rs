//! The hash data type: field names with values. Each field may have an expiry of its own.
//!
//! A hash has three forms that behave alike. A small one is `compact`: one byte vector. Past a limit it becomes `large`,
//! a table of blocks, and stays so. When memory is short, a large one becomes `paged`.
//!
//! A hash reads no clock. A field that has expired is still there until it is removed; callers compare the times.
//!
//! Invariants: names are unique; `bytes` counts the bytes allocated; the next expiry is exact.
//!
//! Not done, and why: a large hash that shrinks does not become compact again. A hash that hovers around the limit
//! would be rebuilt each time. When its image is read the next time, it is compact.

pub(crate) mod block;
mod compact;
mod image;
mod large;
mod paged;
#[cfg(test)]
mod tests;

pub use image::HashImageError;
pub use paged::{Paged, field_of};

use crate::pages::NameOrder;
use crate::table::Within;
use base::TimeMs;
use compact::Compact;
use large::Large;
use std::fmt;
use std::ops::ControlFlow;

/// Most fields of a compact hash.
pub const FIELD_COMPACT_COUNT_MAX: usize = 128;
/// Longest name, and longest value, of a field of a compact hash.
pub const FIELD_COMPACT_BYTES_MAX: usize = 64;

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its name, unique in the hash.
    pub name: &'a [u8],
    /// Its value.
    pub value: &'a [u8],
    /// When it expires, if it does.
    pub expires: Option<TimeMs>,
}

/// A hash: field names with values and optional expiries.
#[derive(Default)]
pub struct Hash {
    form: Form,
}

enum Form {
    Compact(Compact),
    Large(Box<Large>),
    Paged(Box<Paged>),
}

impl Default for Form {
    fn default() -> Self {
        Form::Compact(Compact::default())
    }
}

const _: () = assert!(size_of::<Hash>() <= 32, "a hash must not outgrow the other values");

impl Hash {
    /// Where its fields are, for prefetching.
    #[inline]
    pub(crate) fn within(&self) -> Within<'_> {
        match &self.form {
            Form::Compact(compact) => Within::Bytes(compact.as_bytes()),
            Form::Large(large) => Within::Table(large.table()),
            Form::Paged(_) => Within::Elsewhere,
        }
    }

    /// An empty hash; allocates nothing.
    pub fn new() -> Self {
        Hash::default()
    }

    /// A hash in pages.
    pub fn of_pages(paged: Paged) -> Self {
        Self { form: Form::Paged(Box::new(paged)) }
    }

    /// A copy, if it is small or paged.
    pub(crate) fn cheap_copy(&self) -> Option<Self> {
        match &self.form {
            Form::Compact(compact) => Some(Self { form: Form::Compact(compact.clone()) }),
            Form::Large(_) => None,
            Form::Paged(paged) => Some(Self { form: Form::Paged(paged.clone()) }),
        }
    }

    /// Its paged form, if it has that.
    pub fn paged(&self) -> Option<&Paged> {
        if let Form::Paged(paged) = &self.form { Some(paged) } else { None }
    }

    pub(crate) fn paged_mut(&mut self) -> Option<&mut Paged> {
        if let Form::Paged(paged) = &mut self.form { Some(paged) } else { None }
    }

    /// Whether it is in pages.
    pub fn is_paged(&self) -> bool {
        self.paged().is_some()
    }

    pub(crate) fn name_order(&self) -> NameOrder {
        NameOrder::of(self.paged().map(|paged| &paged.fields))
    }

    /// The field with this index in [`Hash::iter`]. That takes constant time only in a paged hash.
    pub fn nth(&self, index: usize) -> Option<Field<'_>> {
        self.paged().map_or_else(|| self.iter().nth(index), |paged| paged.at(index))
    }

    /// The bytes that it would take if all its pages were resident: a measure of the work to read all of it.
    pub fn expanded_bytes(&self) -> usize {
        self.bytes() + self.paged().map_or(0, |paged| paged.fields.pages.data_bytes())
    }

    /// Number of fields, including expired ones that are not removed yet.
    #[inline]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.len(),
            Form::Large(large) => large.len(),
            Form::Paged(paged) => paged.len(),
        }
    }

    /// Whether there are no fields.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Heap bytes, without the allocator's own overhead, and without pages.
    ///
    /// # Cost
    /// Constant: each change updates the number. For a large hash the table is exact to a thousandth of its slots, and
    /// the expiry index is estimated.
    #[inline]
    pub fn bytes(&self) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.bytes(),
            Form::Large(large) => large.bytes(),
            Form::Paged(paged) => paged.bytes(),
        }
    }

    /// Whether the hash is in its small form, which OBJECT ENCODING calls `listpack` (`listpackex` with expiries).
    pub fn is_compact(&self) -> bool {
        matches!(self.form, Form::Compact(_))
    }

    /// The field of that name.
    ///
    /// # Cost
    /// A walk over at most 128 fields, or three cache lines. No allocation.
    #[inline]
    pub fn get(&self, field: &[u8]) -> Option<Field<'_>> {
        match &self.form {
            Form::Compact(compact) => compact.get(field),
            Form::Large(large) => large.get(field),
            Form::Paged(paged) => paged.get(field),
        }
    }

    /// Calls `read` with a field. Unlike [`Hash::get`], this keeps no copy of a paged one, so use it for many fields.
    #[inline]
    pub fn with_field<R>(&self, field: &[u8], read: impl FnOnce(Field<'_>) -> R) -> Option<R> {
        match &self.form {
            Form::Paged(paged) => paged.with_field(field, read),
            Form::Compact(_) | Form::Large(_) => self.get(field).map(read),
        }
    }

    /// Sets value and expiry of a field. Returns whether the field is new.
    ///
    /// # Cost
    /// As [`Hash::get`], and an allocation if the field's size changes. The call that crosses a limit of the compact
    /// form moves 128 fields.
    ///
    /// # Panics
    /// When the name or the value is 4 GiB or longer. Callers refuse such lengths earlier.
    pub fn set(&mut self, field: &[u8], value: &[u8], expires: Option<TimeMs>) -> bool {
        if let Form::Compact(compact) = &mut self.form
            && let Some(is_new) = compact.set(field, value, expires)
        {
            return is_new;
        }
        match self.paged_mut() {
            Some(paged) => paged.set(field, value, expires),
            None => self.enlarge().set(field, value, expires),
        }
    }

    /// The large form. Converts the hash if it is compact.
    fn enlarge(&mut self) -> &mut Large {
        if let Form::Compact(compact) = &self.form {
            let mut large = Box::<Large>::default();
            for field in compact.fields() {
                let is_new = large.set(field.name, field.value, field.expires);
                assert!(is_new, "names are unique in a compact hash");
            }
            self.form = Form::Large(large);
        }
        match &mut self.form {
            Form::Large(large) => large,
            Form::Compact(_) | Form::Paged(_) => unreachable!("the form was just made large"),
        }
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        match &mut self.form {
            Form::Compact(compact) => compact.remove(field),
            Form::Large(large) => large.remove(field),
            Form::Paged(paged) => paged.remove(field),
        }
    }

    /// Gives a field another expiry, or none. Returns whether the field exists.
    pub fn set_expiry(&mut self, field: &[u8], expires: Option<TimeMs>) -> bool {
        match &mut self.form {
            Form::Compact(compact) => compact.set_expiry(field, expires),
            Form::Large(large) => large.set_expiry(field, expires),
            Form::Paged(paged) => paged.set_expiry(field, expires),
        }
    }

    /// Whether any field has an expiry.
    #[inline]
    pub fn has_expiries(&self) -> bool {
        match &self.form {
            Form::Compact(compact) => compact.has_expiries(),
            Form::Large(large) => large.has_expiries(),
            Form::Paged(paged) => paged.next_expiry().is_some(),
        }
    }

    /// The earliest expiry of a field. It may have passed.
    ///
    /// # Cost
    /// None for a hash without expiries; else a walk over at most 128 fields, or down a tree.
    pub fn next_expiry(&self) -> Option<TimeMs> {
        match &self.form {
            Form::Compact(compact) => compact.next_expiry(),
            Form::Large(large) => large.next_expiry(),
            Form::Paged(paged) => paged.next_expiry(),
        }
    }

    /// Calls `each` with the names of up to `limit` fields that have expired at `now`. A large hash starts with the
    /// earliest.
    pub fn expired(&self, now: TimeMs, limit: usize, mut each: impl FnMut(&[u8])) {
        match &self.form {
            Form::Compact(compact) => compact.expired(now).take(limit).for_each(|field| each(field.name)),
            Form::Large(large) => large.expired(now).take(limit).for_each(|field| each(field.name)),
            Form::Paged(paged) => paged.expired(now).take(limit).for_each(each),
        }
    }

    /// Number of fields that expired at `now` or before.
    ///
    /// # Cost
    /// In a large hash, proportional to the result.
    pub fn count_expired(&self, now: TimeMs) -> usize {
        match &self.form {
            Form::Compact(compact) => compact.expired(now).count(),
            Form::Large(large) => large.expired(now).count(),
            Form::Paged(paged) => paged.count_expired(now),
        }
    }

    /// All fields. A compact hash has them in the order in which they were added, a large one in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = Field<'_>> {
        match &self.form {
            Form::Compact(compact) => Fields::Compact(compact.fields()),
            Form::Large(large) => Fields::Large(large.fields()),
            Form::Paged(paged) => Fields::Paged(paged.fields()),
        }
    }

    /// As [`Hash::iter`] from the field with the index `first`, until `visit` breaks. A paged hash reads no earlier page, and
    /// keeps only a few.
    pub fn visit<B>(&self, first: usize, visit: impl FnMut(Field<'_>) -> ControlFlow<B>) -> ControlFlow<B> {
        match self.paged() {
            Some(paged) => paged.visit(first, visit),
            None => self.iter().skip(first).try_for_each(visit),
        }
    }

    /// Calls `each` with all fields, in the order of a scan. A paged hash keeps only a few pages.
    pub fn scan_all(&self, mut each: impl FnMut(Field<'_>)) {
        let Some(paged) = self.paged() else {
            self.scan(0, usize::MAX, each);
            return;
        };
        let _ = paged.visit::<()>(0, |field| {
            each(field);
            ControlFlow::Continue(())
        });
    }

    /// One step of a scan: calls `each` with about `count` fields and returns the next cursor. 0 starts and ends a
    /// scan. A paged hash returns a few megabytes at most, whatever the count.
    ///
    /// A field that exists from the first call to the last is visited at least once. A compact hash is visited whole in
    /// one step, whatever the cursor, so this holds even if the form changes.
    pub fn scan(&self, cursor: u64, count: usize, mut each: impl FnMut(Field<'_>)) -> u64 {
        match &self.form {
            Form::Compact(compact) => {
                compact.fields().for_each(each);
                0
            }
            Form::Large(large) => large.scan(cursor, count, &mut each),
            Form::Paged(paged) => paged.scan(cursor, count, &mut each),
        }
    }

    /// A random field, each equally likely. `None` only if the hash is empty.
    pub fn sample(&self, random: u64) -> Option<Field<'_>> {
        match &self.form {
            Form::Compact(compact) => compact.sample(random),
            Form::Large(large) => large.sample(random),
            Form::Paged(paged) => paged.sample(random),
        }
    }
}

enum Fields<'a> {
    Compact(compact::Fields<'a>),
    Large(large::Fields<'a>),
    Paged(Box<dyn Iterator<Item = Field<'a>> + 'a>),
}

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline]
    fn next(&mut self) -> Option<Field<'a>> {
        match self {
            Fields::Compact(fields) => fields.next(),
            Fields::Large(fields) => fields.next(),
            Fields::Paged(fields) => fields.next(),
        }
    }
}

/// Compares the content, whatever the form and the order.
impl PartialEq for Hash {
    fn eq(&self, other: &Hash) -> bool {
        self.len() == other.len() && self.iter().all(|field| other.get(field.name) == Some(field))
    }
}

impl Eq for Hash {}

/// Prints the fields ordered by name, so that equal hashes print alike.
impl fmt::Debug for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields: Vec<Field<'_>> = self.iter().collect();
        fields.sort_by_key(|field| field.name);
        let entry = |field: Field<'_>| {
            let expires = field.expires.map_or(String::new(), |TimeMs(ms)| format!(" until {ms}"));
            (field.name.escape_ascii().to_string(), format!("{}{expires}", field.value.escape_ascii()))
        };
        f.debug_map().entries(fields.into_iter().map(entry)).finish()
    }
}
