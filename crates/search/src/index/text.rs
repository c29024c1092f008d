//! The words of all `TEXT` fields of an index.
//!
//! ```text
//! words    word ─► a posting for each document: its frequency, and the fields that have it
//! stems    stem ─► the words with this stem, except the stem itself
//! tokens   document ─► MARK | field, word, word …, MARK | field, word …
//! ```
//! The postings have no positions. A phrase is looked for in the tokens of the documents that have all its words.
//! A joined word follows its parts, and has the position of the last one. Its frequency is 0, so that a pattern counts no text twice.

use super::containers::{Renumbering, Slices, append, bytes_of};
use super::terms::Terms;
use crate::definition::{Definition, Field, FieldType, Flag, TextFields};
use crate::text::{Reading, each_word};

/// A token with this bit begins a value. Its other bits are the number of the field.
const MARK: u32 = 1 << 31;
/// A token with one of these bits belongs to only one [`Reading`]. The lower bits are its word.
const SPLIT: u32 = 1 << 30;
const JOINED: u32 = 1 << 29;
const READINGS: u32 = SPLIT | JOINED;
/// Frequencies count in such parts of 1, because the weight of a field need not be whole. Their sums are exact, so the order
/// of the additions changes no score.
pub(crate) const FREQUENCY_PARTS: f64 = 20.0;
/// The fields from this one on share a bit in a posting.
const SHARED_BIT: u32 = u16::BITS - 1;
/// The positions between two values of one field, as in Redis.
const VALUE_GAP: u32 = 100;

/// The occurrences of a word in a document.
#[derive(Clone, Copy)]
pub(crate) struct Posting {
    pub document: u32,
    /// Each occurrence counts with the weight of its field.
    pub frequency_parts: u16,
    fields: u16,
}

/// The fields in which a word is searched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldFilter {
    pub fields: TextFields,
    /// The bits of a posting that prove a match, and those that allow one.
    certain: u16,
    possible: u16,
}

impl FieldFilter {
    /// A filter for some of `all` fields.
    pub fn new(fields: TextFields, all: TextFields) -> FieldFilter {
        let own = fields as u16 & !(1 << SHARED_BIT);
        let has_any = fields >> SHARED_BIT != 0;
        let has_all = has_any && fields >> SHARED_BIT == all >> SHARED_BIT;
        FieldFilter {
            fields,
            certain: own | u16::from(has_all) << SHARED_BIT,
            possible: own | u16::from(has_any) << SHARED_BIT,
        }
    }
}

#[derive(Clone, Copy, Default)]
struct Length {
    /// The sum of the frequencies, and the highest one, both in parts.
    sum_parts: u32,
    highest_parts: u16,
}

/// The words of all `TEXT` fields.
#[derive(Default)]
pub(crate) struct Text {
    pub words: Terms<Posting>,
    pub stems: Terms<u32>,
    tokens: Slices<u32>,
    lengths: Vec<Length>,
    /// The length of the document that is being added.
    next_length: Length,
    /// The sum of the lengths of the live documents.
    pub sum_parts: u64,
}

impl Text {
    /// Adds a value of the next document.
    pub(super) fn add(&mut self, definition: &Definition, field: &Field, document: u32, value: &[u8]) {
        let FieldType::Text { number, weight } = field.kind else { unreachable!("only a TEXT field has words") };
        let frequency_parts = (weight * FREQUENCY_PARTS).round() as u16;
        let posting = Posting { document, frequency_parts, fields: 1 << u32::from(number).min(SHARED_BIT) };
        self.tokens.extend_next(&[MARK | u32::from(number)]);
        if value.is_empty() && field.has(Flag::IndexEmpty) {
            self.add_word(definition, b"", posting, Reading::Both);
        }
        each_word(value, |word, _, reading| {
            if !definition.stopwords.contains(word) {
                self.add_word(definition, word, posting, reading);
            }
        });
    }

    fn add_word(&mut self, definition: &Definition, word: &[u8], posting: Posting, reading: Reading) {
        let (bits, frequency_parts) = match reading {
            Reading::Both => (0, posting.frequency_parts),
            Reading::Split => (SPLIT, posting.frequency_parts),
            Reading::Joined => (JOINED, 0),
        };
        let posting = Posting { frequency_parts, ..posting };
        let known_count = self.words.count();
        let mut total_parts = posting.frequency_parts;
        let id = self.words.add(word, posting, |last| {
            let is_same = last.document == posting.document;
            if is_same {
                total_parts = last.frequency_parts.saturating_add(posting.frequency_parts);
                *last = Posting { frequency_parts: total_parts, fields: last.fields | posting.fields, ..posting };
            }
            is_same
        });
        assert!(id < JOINED, "a partition has no memory for so many words");
        if id == known_count
            && let stem = definition.language.indexed_stem(word)
            && *stem != *word
        {
            self.stems.add(&stem, id, |_| false);
        }
        self.tokens.extend_next(&[id | bits]);
        self.next_length.sum_parts = self.next_length.sum_parts.saturating_add(posting.frequency_parts.into());
        self.next_length.highest_parts = self.next_length.highest_parts.max(total_parts);
    }

    pub(super) fn end_document(&mut self) {
        self.tokens.end_next();
        self.sum_parts += u64::from(self.next_length.sum_parts);
        append(&mut self.lengths, &[std::mem::take(&mut self.next_length)]);
    }

    /// Subtracts a document that was just hidden from the total length.
    pub(super) fn hide(&mut self, document: u32) {
        self.sum_parts -= u64::from(self.lengths[document as usize].sum_parts);
    }

    /// The sum of the frequencies in a document.
    #[inline]
    pub fn length(&self, document: u32) -> f64 {
        f64::from(self.lengths[document as usize].sum_parts) / FREQUENCY_PARTS
    }

    pub fn highest_frequency(&self, document: u32) -> f64 {
        f64::from(self.lengths[document as usize].highest_parts) / FREQUENCY_PARTS
    }

    /// Whether a posting of the word `id` is in one of the fields.
    #[inline(always)]
    pub fn is_in_fields(&self, id: u32, posting: Posting, filter: &FieldFilter) -> bool {
        posting.fields & filter.certain != 0
            || (posting.fields & filter.possible != 0 && self.has_token(posting.document, id, filter.fields))
    }

    #[cold]
    fn has_token(&self, document: u32, id: u32, fields: TextFields) -> bool {
        self.occurrences(document).any(|(word, field, _)| word == id && fields >> field & 1 == 1)
    }

    pub fn token_count(&self, document: u32) -> usize {
        self.tokens.get(document as usize).len()
    }

    /// The words of a document, each with its field and its position.
    pub fn occurrences(&self, document: u32) -> impl Iterator<Item = (u32, u32, u32)> {
        let mut field = None;
        let mut position = 0u32;
        self.tokens.get(document as usize).iter().filter_map(move |token| {
            if token & MARK != 0 {
                let is_same_field = field.replace(token & !MARK) == Some(token & !MARK);
                position = position.saturating_add(if is_same_field { VALUE_GAP } else { 0 });
                return None;
            }
            position = position.saturating_add((token & JOINED == 0).into());
            Some((token & !READINGS, field?, position))
        })
    }

    /// Whether one value in these fields of a document has these words in a row, in either reading.
    pub fn has_phrase(&self, document: u32, ids: &[u32], fields: TextFields) -> bool {
        let tokens = self.tokens.get(document as usize);
        let mut is_in_fields = false;
        tokens.iter().enumerate().any(|(at, token)| {
            if token & MARK != 0 {
                is_in_fields = fields >> (token & !MARK) & 1 == 1;
            }
            let begins_without = |other: u32| {
                let read = tokens[at..].iter().filter(|token| *token & other == 0).map(|token| token & !READINGS);
                token & other == 0 && read.take(ids.len()).eq(ids.iter().copied())
            };
            token & !READINGS == ids[0] && is_in_fields && (begins_without(JOINED) || begins_without(SPLIT))
        })
    }

    pub(super) fn compact(&mut self, documents: &Renumbering) {
        let words =
            self.words.compact(|posting| Some(Posting { document: documents.of(posting.document)?, ..posting }));
        self.stems.compact(|word| words.of(word));
        self.tokens = self.tokens.selected(documents.kept());
        for token in self.tokens.items_mut().iter_mut().filter(|token| **token & MARK == 0) {
            let id = words.of(*token & !READINGS).expect("a word of a live document has a posting");
            *token = id | *token & READINGS;
        }
        self.lengths = documents.kept().map(|document| self.lengths[document]).collect();
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Text>() + self.words.bytes() + self.stems.bytes() + self.tokens.bytes() + bytes_of(&self.lengths)
    }
}
