//! The part of an index that one partition has.
//!
//! Each document has a number, and numbers only grow. So every structure is appended to, and every list of documents is sorted.
//! A document that changes gets a new number, and its old one is *hidden*. When a third of the bytes are hidden, a *compaction*
//! removes them, and numbers the rest anew.
//!
//! | file | what it holds |
//! |---|---|
//! | `documents` | the key, the deadline and the visibility of each number |
//! | `terms`, `text` | tags and words, with the documents that have them |
//! | `numbers`, `vectors` | the values of the other fields |
//! | `omitted` | the deadlines of hashes that are not documents now |
//! | `summary` | the counts for FT.INFO |
//! | `containers`, `numbering` | compact vectors, the rows of a field, and the hash table of keys and terms |
//!
//! Invariant: while its [epoch](Index::epoch) stays the same, the numbers of documents and terms keep their meaning, and a hidden
//! document stays hidden.

mod containers;
mod documents;
mod numbering;
mod numbers;
mod omitted;
mod summary;
mod terms;
mod text;
mod vectors;

use crate::definition::{Definition, Field, FieldType, Flag};
use crate::document::{Document, Extract};
use crate::place::Place;
use crate::text::{lowercase, push_lowercase};
use crate::value::Rank;
use base::TimeMs;
use containers::{Renumbering, Rows, Slices, append, bytes_of};
use omitted::Omitted;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(crate) use documents::Documents;
pub(crate) use numbers::Numbers;
pub use summary::Summary;
pub(crate) use terms::Terms;
pub(crate) use text::{FREQUENCY_PARTS, FieldFilter, Posting, Text};
pub(crate) use vectors::Vectors;

thread_local!(static EXTRACT: RefCell<Extract> = RefCell::default());

/// What an index has of one field. The words of all `TEXT` fields are in one [`Text`] instead.
pub(crate) enum Values {
    None,
    Tags(Terms<u32>),
    Numbers(Numbers),
    /// The latitudes, and a longitude for each of their rows.
    Places(Numbers, Vec<f64>),
    Vectors(Vectors),
}

pub(crate) struct Column {
    pub values: Values,
    /// The documents without the field, if it has `INDEXMISSING`.
    pub missing: Vec<u32>,
    /// The first value of each document, if the field is `SORTABLE` and not a number.
    sortable: Option<Box<(Rows, Slices<u8>)>>,
}

/// The part of an index that one partition has.
pub struct Index {
    pub(crate) definition: Arc<Definition>,
    pub(crate) documents: Documents,
    pub(crate) text: Option<Box<Text>>,
    pub(crate) columns: Box<[Column]>,
    epoch: u64,
    omitted: Omitted,
    /// How often a document was refused, and the last one.
    failures: Option<Box<(u64, summary::Failure)>>,
}

impl std::fmt::Debug for Index {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Index({} documents)", self.documents.live_count())
    }
}

fn next_epoch() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}

impl Index {
    /// An index without documents.
    pub fn new(definition: Arc<Definition>) -> Index {
        Index {
            documents: Documents::default(),
            text: (definition.text_fields(|_| true) != 0).then(Box::default),
            columns: definition.fields.iter().map(Column::new).collect(),
            epoch: next_epoch(),
            omitted: Omitted::default(),
            failures: None,
            definition,
        }
    }

    /// Its definition.
    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// A number above 0 that no other index has, and that changes with each compaction.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Adds or updates the document of a key. It [is due](Index::due_keys) again when the key or the first of its fields expires.
    ///
    /// # Cost
    /// Proportional to the values of the schema's fields. A compaction is proportional to this index.
    pub fn put(
        &mut self,
        key: &[u8],
        document: Document<'_>,
        key_expiry: Option<TimeMs>,
        field_expiry: Option<TimeMs>,
    ) {
        EXTRACT.with_borrow_mut(|extract| {
            match extract.read(&self.definition, key, document).map_err(|bad| bad.to_string()) {
                Ok(true) => {
                    self.omitted.set(key, None);
                    let deadline = key_expiry.into_iter().chain(field_expiry).min();
                    if let Some((number, hidden)) = self.documents.put(key, extract, deadline) {
                        self.note_hidden(hidden);
                        self.add_values(number, extract);
                    }
                }
                Ok(false) => self.omit(key, field_expiry),
                Err(reason) => {
                    self.omit(key, field_expiry);
                    let count = self.failures.as_ref().map_or(0, |failures| failures.0);
                    self.failures =
                        Some(Box::new((count + 1, (key[..key.len().min(256)].into(), reason.as_bytes().into()))));
                }
            }
            extract.shrink();
        });
        self.compact_if_sparse();
    }

    /// Removes the document of a key, if it has one.
    pub fn remove(&mut self, key: &[u8]) {
        self.omit(key, None);
    }

    /// As [`Index::remove`], but the key is due at `deadline`.
    fn omit(&mut self, key: &[u8], deadline: Option<TimeMs>) {
        self.omitted.set(key, deadline);
        let hidden = self.documents.remove(key);
        self.note_hidden(hidden);
        self.compact_if_sparse();
    }

    fn note_hidden(&mut self, number: Option<u32>) {
        if let (Some(text), Some(number)) = (&mut self.text, number) {
            text.hide(number);
        }
    }

    /// The keys whose deadlines are at or before `now`.
    pub fn due_keys(&self, now: TimeMs) -> impl Iterator<Item = &[u8]> {
        self.documents.due(now).map(|number| self.documents.key(number)).chain(self.omitted.due(now))
    }

    /// The keys of all documents.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.documents.end())
            .filter(|number| self.documents.is_live(*number))
            .map(|number| self.documents.key(number))
    }

    /// Adds the tags that the documents have in a field to `tags`.
    pub fn add_tags(&self, field: usize, tags: &mut BTreeSet<Box<[u8]>>) {
        let Values::Tags(terms) = &self.columns[field].values else { return };
        let is_used = |id: &u32| terms.items(*id).iter().any(|number| self.documents.is_live(*number));
        tags.extend((0..terms.count()).filter(is_used).map(|id| terms.term(id).into()));
    }

    /// Its memory.
    pub fn bytes(&self) -> usize {
        let columns_bytes: usize = self.columns.iter().map(Column::bytes).sum();
        let text_bytes = self.text.as_ref().map_or(0, |text| text.bytes());
        size_of::<Index>() + self.documents.bytes() + self.omitted.bytes() + text_bytes + columns_bytes
    }

    /// The value by which a document is sorted, for a field that [has a column](Field::has_column).
    #[inline]
    pub(crate) fn rank(&self, field: usize, number: u32) -> Rank<'_> {
        let column = &self.columns[field];
        let rank = match (&column.values, column.sortable.as_deref()) {
            (Values::Numbers(numbers), _) => numbers.of(number).first().copied().map(Rank::Number),
            (_, Some((rows, texts))) => rows.of(number).next().map(|row| Rank::Text(texts.get(row))),
            (_, None) => None,
        };
        rank.unwrap_or(Rank::Missing)
    }

    fn add_values(&mut self, number: u32, extract: &Extract) {
        let mut values = extract.values().peekable();
        for (index, (field, column)) in self.definition.fields.iter().zip(&mut self.columns).enumerate() {
            let mut is_first = true;
            while let Some((_, value)) = values.next_if(|(owner, _)| *owner == index) {
                column.add(field, number, value, std::mem::take(&mut is_first));
                if let (FieldType::Text { .. }, false, Some(text)) =
                    (&field.kind, field.has(Flag::NoIndex), &mut self.text)
                {
                    text.add(&self.definition, field, number, value);
                }
            }
            if is_first && field.has(Flag::IndexMissing) {
                append(&mut column.missing, &[number]);
            }
        }
        if let Some(text) = &mut self.text {
            text.end_document();
        }
    }

    fn compact_if_sparse(&mut self) {
        if self.documents.is_sparse() {
            let renumbering = self.documents.compact();
            self.text.iter_mut().for_each(|text| text.compact(&renumbering));
            self.columns.iter_mut().for_each(|column| column.compact(&renumbering));
            self.epoch = next_epoch();
        }
    }
}

impl Column {
    fn new(field: &Field) -> Column {
        let values = match &field.kind {
            FieldType::Numeric => Values::Numbers(Numbers::default()),
            _ if field.has(Flag::NoIndex) => Values::None,
            FieldType::Text { .. } => Values::None,
            FieldType::Tag { .. } => Values::Tags(Terms::default()),
            FieldType::Geo => Values::Places(Numbers::default(), Vec::new()),
            FieldType::Vector { space, hnsw } => Values::Vectors(Vectors::new(*space, hnsw.is_some())),
        };
        let is_sortable = field.has(Flag::Sortable) && !matches!(field.kind, FieldType::Numeric);
        Column { values, missing: Vec::new(), sortable: is_sortable.then(Box::default) }
    }

    fn add(&mut self, field: &Field, number: u32, value: &[u8], is_first: bool) {
        let double = |at: usize| f64::from_le_bytes(value.as_chunks().0[at]);
        match &mut self.values {
            Values::None => {}
            Values::Tags(terms) => add_tags(terms, field, number, value, is_first),
            Values::Numbers(numbers) => numbers.push(number, double(0)),
            Values::Places(latitudes, longitudes) => {
                append(longitudes, &[double(0)]);
                latitudes.push(number, double(1));
            }
            Values::Vectors(vectors) => vectors.push(number, value),
        }
        if let Some((rows, texts)) = self.sortable.as_deref_mut().filter(|_| is_first) {
            rows.push(number);
            match field.kind {
                FieldType::Geo => texts.push(format!("{},{}", double(0), double(1)).as_bytes()),
                _ if field.has(Flag::Unnormalized) || field.has(Flag::CaseSensitive) => texts.push(value),
                _ => texts.push(&lowercase(value)),
            }
        }
    }

    /// The place in a row of a `GEO` field.
    pub fn place(&self, row: usize) -> Place {
        let Values::Places(latitudes, longitudes) = &self.values else { unreachable!("only a GEO field has places") };
        Place { longitude: longitudes[row], latitude: latitudes.values[row] }
    }

    fn compact(&mut self, renumbering: &Renumbering) {
        match &mut self.values {
            Values::None => {}
            Values::Tags(terms) => _ = terms.compact(|number| renumbering.of(number)),
            Values::Numbers(numbers) => _ = numbers.compact(renumbering),
            Values::Places(latitudes, longitudes) => {
                *longitudes = latitudes.compact(renumbering).into_iter().map(|row| longitudes[row]).collect();
            }
            Values::Vectors(vectors) => vectors.compact(renumbering),
        }
        self.missing = self.missing.iter().filter_map(|number| renumbering.of(*number)).collect();
        if let Some((rows, texts)) = self.sortable.as_deref_mut() {
            *texts = texts.selected(rows.compact(renumbering));
        }
    }

    fn sortable_bytes(&self) -> usize {
        self.sortable.as_deref().map_or(0, |(rows, texts)| rows.bytes() + texts.bytes())
    }

    fn bytes(&self) -> usize {
        let values_bytes = match &self.values {
            Values::None => 0,
            Values::Tags(terms) => terms.bytes(),
            Values::Numbers(numbers) => numbers.bytes(),
            Values::Places(latitudes, longitudes) => latitudes.bytes() + bytes_of(longitudes),
            Values::Vectors(vectors) => vectors.bytes(),
        };
        size_of::<Column>() + values_bytes + bytes_of(&self.missing) + self.sortable_bytes()
    }
}

fn add_tags(terms: &mut Terms<u32>, field: &Field, number: u32, value: &[u8], mut is_first: bool) {
    let FieldType::Tag { separator } = field.kind else { unreachable!("only a TAG field has tags") };
    let mut lower = Vec::new();
    for mut tag in value.split(|byte| Some(*byte) == separator).map(<[u8]>::trim_ascii) {
        if tag.is_empty() && !field.has(Flag::IndexEmpty) {
            continue;
        }
        if !field.has(Flag::CaseSensitive) && tag.iter().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
            lower.clear();
            push_lowercase(&mut lower, tag);
            tag = &lower;
        }
        // The first tag repeats none, which saves the cache miss for the end of its list.
        terms.add(tag, number, |last| !is_first && *last == number);
        is_first = false;
    }
}
