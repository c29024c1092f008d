//! Converts collections into pages, in bounded steps. Commands read and change the collection between two steps.
//!
//! **A list, a stream or a Bloom filter** changes its form at once, and its elements then move into pages from the front.
//!
//! **A hash, a set or a sorted set** is copied into a *draft*, which replaces it after the last step. Until then, commands use
//! the original, and their changes are repeated in the draft. So a conversion can be dropped at any time. The pages have another
//! order than the original. To keep only a part of the draft in memory, the original is scanned in several passes, each for one
//! range of the pages. A sorted set gets one more pass, for its order.
//!
//! **A string** is converted in one step, which takes as long as writing it.
//!
//! A conversion changes no version and journals no effect.
//!
//! Invariant: `Database::conversion` belongs to a key that was not deleted, replaced or spilled since.

use super::Database;
use crate::index::entry::{Entry, Stored};
use base::TimeMs;
use std::sync::Arc;
use values::databases::{LIBRARY_DB, TOPOLOGY_KEY, annotated_db};
use values::effect::sorted_set::SortedSetChange;
use values::effect::{Effect, HashChange, SetChange};
use values::hash::{self, Hash};
use values::hasher::hash_bytes;
use values::headroom::Formats;
use values::list::{self, List};
use values::pages::{At, CHANGED_PAGE_COUNT_MIN, Hand, NameMap, PAGE_COUNT_MIN, PageMap, PageWriter, Pager};
use values::set::{Set, SetForm};
use values::sorted_set::{self, Direction, Scored, SortedSet};
use values::stream;
use values::string::PagedBytes;
use values::table::Place;
use values::value::Value;

/// The work of one step, in full pages. With the usual size, that takes about a millisecond.
pub(crate) const STEP_PAGES: usize = 24;
/// The cost of visiting an element, in bytes of work, because each is probably a cache miss.
const ELEMENT_BYTES: usize = 32;
/// One pass is enough for this many full pages.
const PASS_PAGES: usize = 2048;
const PASS_COUNT_MAX: usize = 12;
/// A string that is in the journal whole is paged only from this many full pages on, because that writes it again.
const WHOLE_STRING_PAGES_MAX: usize = 2048;

/// A collection that is being converted.
pub(crate) struct Conversion {
    key: Box<[u8]>,
    hash: u64,
    /// `None` for a list or a stream.
    draft: Option<Draft>,
    /// Where the eviction of the pages so far continues, before any more are made.
    eviction: Option<Hand>,
}

impl Conversion {
    /// Whether the collection belongs to the key with this hash.
    #[inline]
    pub(super) fn is_of_hash(&self, hash: u64) -> bool {
        self.hash == hash
    }
}

/// The result of one step of a conversion.
pub(crate) enum ConversionStep {
    /// More steps follow.
    More,
    /// The draft has replaced the original, which is left to be freed.
    Replaced { key: Box<[u8]>, original: Value },
    /// It has ended otherwise, or there was none.
    Ended,
}

/// The paged copy of a hash, a set or a sorted set.
struct Draft {
    value: Value,
    pass: u64,
    pass_count: u64,
    cursor: u64,
    /// In the pass for a sorted set's order, the last member that was copied.
    last: Option<(f64, Box<[u8]>)>,
}

/// How far a step has come.
#[derive(PartialEq, Eq)]
enum Progress {
    More,
    /// No later step adds to the pages so far, so they can be evicted.
    Settled,
    Done,
}

/// The bytes of an unpaged value that pages would take out of memory.
fn pageable_bytes(value: &Value) -> Option<usize> {
    let bytes = match value {
        Value::Hash(_) | Value::Set(_) | Value::SortedSet(_) | Value::Bloom(_) => value.bytes(),
        Value::List(list) => list.expanded_bytes(),
        Value::Stream(stream) => stream.entry_bytes(),
        Value::Bytes(bytes) => bytes.len(),
        Value::PagedBytes(_) | Value::Queue(_) | Value::NameBlock(_) | Value::Json(_) => return None,
    };
    (!value.is_paged()).then_some(bytes)
}

/// Whether it keeps the order in which its elements were added, which pages would not.
fn is_compact(value: &Value) -> bool {
    match value {
        Value::Hash(hash) => hash.is_compact(),
        Value::Set(set) => set.form() != SetForm::Large,
        Value::SortedSet(set) => set.is_compact(),
        _ => false,
    }
}

/// If an entry should be paged instead of being spilled whole, returns its size. With `takes_small`, that includes a small
/// collection that has changed, so that its next change writes less.
pub fn bytes_to_page(db: u8, entry: &Entry, formats: Formats, takes_small: bool) -> Option<usize> {
    let Stored::Boxed(value) = entry.stored() else { return None };
    let is_visible = (db < LIBRARY_DB || annotated_db(db).is_some()) && entry.key() != TOPOLOGY_KEY;
    let page_bytes = formats.page_bytes_max.filter(|_| is_visible)? as usize;
    let has_changed = !entry.location().is_known();
    let page_count_min = match value {
        Value::Bytes(_) if !formats.has_large_values || LIBRARY_DB <= db => return None,
        Value::Bytes(_) if has_changed => PAGE_COUNT_MIN,
        Value::Bytes(_) => WHOLE_STRING_PAGES_MAX,
        _ if takes_small && has_changed && !is_compact(value) => CHANGED_PAGE_COUNT_MIN,
        _ => PAGE_COUNT_MIN,
    };
    pageable_bytes(value).filter(|bytes| page_count_min * page_bytes <= *bytes)
}

impl Draft {
    fn step(&mut self, source: &Value, step_bytes: usize) -> Progress {
        if let (Value::SortedSet(source), true) = (source, self.pass == self.pass_count) {
            return self.copy_order(source, step_bytes);
        }
        let mut bytes = 0;
        loop {
            bytes += self.copy_bucket(source);
            if self.cursor == 0 {
                self.pass += 1;
                let is_done = self.pass == self.pass_count && !matches!(source, Value::SortedSet(_));
                return if is_done { Progress::Done } else { Progress::Settled };
            }
            if step_bytes <= bytes {
                return Progress::More;
            }
        }
    }

    /// Copies those of the next few elements that belong to this pass. Returns the work done.
    fn copy_bucket(&mut self, source: &Value) -> usize {
        let (pass, pass_count, mut bytes) = (self.pass, self.pass_count, 0);
        let mut is_due = |names: &NameMap, name: &[u8], value_bytes: usize| {
            let is_due = names.part_of(name, pass_count) == pass;
            bytes += ELEMENT_BYTES + if is_due { 2 * ELEMENT_BYTES + name.len() + value_bytes } else { 0 };
            is_due
        };
        const PAGED: &str = "a draft is paged";
        self.cursor = match (source, &mut self.value) {
            (Value::Hash(source), Value::Hash(draft)) => source.scan(self.cursor, 1, |field| {
                if is_due(&draft.paged().expect(PAGED).fields, field.name, field.value.len()) {
                    draft.set(field.name, field.value, field.expires);
                }
            }),
            (Value::Set(source), Value::Set(draft)) => source.scan(self.cursor, 1, |member| {
                if is_due(draft.paged().expect(PAGED), &member, 0) {
                    draft.add(&member);
                }
            }),
            (Value::SortedSet(source), Value::SortedSet(draft)) => source.scan(self.cursor, 1, |scored| {
                let draft = draft.paged_mut().expect(PAGED);
                if is_due(&draft.scores, scored.member, 0) {
                    draft.put_score(scored);
                }
            }),
            _ => unreachable!("a value that is replaced ends its conversion"),
        };
        bytes
    }

    fn copy_order(&mut self, source: &SortedSet, step_bytes: usize) -> Progress {
        let Value::SortedSet(draft) = &mut self.value else { unreachable!("a draft has the type of its source") };
        let draft = draft.paged_mut().expect("a draft is paged");
        let from =
            self.last.as_ref().map_or(0, |(score, member)| source.count_through(&Scored { member, score: *score }));
        let mut bytes = 0;
        for scored in source.walk(from..source.len(), Direction::Ascending) {
            draft.put_in_order(scored);
            bytes += 2 * ELEMENT_BYTES + scored.member.len();
            if step_bytes <= bytes {
                self.last = Some((scored.score, scored.member.into()));
                return Progress::Settled;
            }
        }
        Progress::Done
    }

    /// Gives the element `name` the state that it has in `source`.
    fn follow(&mut self, source: &Value, name: &[u8]) {
        match (source, &mut self.value) {
            (Value::Hash(source), Value::Hash(draft)) => match source.get(name) {
                Some(field) => _ = draft.set(name, field.value, field.expires),
                None => _ = draft.remove(name),
            },
            (Value::Set(source), Value::Set(draft)) => {
                _ = if source.contains(name) { draft.add(name) } else { draft.remove(name) };
            }
            (Value::SortedSet(source), Value::SortedSet(draft)) => match source.score(name) {
                Some(score) => _ = draft.set(name, score),
                None => _ = draft.remove(name),
            },
            _ => unreachable!("a value that is replaced ends its conversion"),
        }
    }
}

impl Database {
    /// Repeats an effect in the draft of its key, after it was applied to the original.
    #[cold]
    pub(crate) fn follow_in_draft(&mut self, effect: &Effect<'_>) {
        let Some(conversion) = self.conversion.as_mut().filter(|one| effect.key() == Some(&one.key)) else { return };
        let (Some(draft), Some(place)) = (&mut conversion.draft, self.index.find(conversion.hash, &conversion.key))
        else {
            return;
        };
        let Stored::Boxed(source) = self.index.entry(place).stored() else { return };
        let mut follow = |name| draft.follow(source, name);
        match effect {
            Effect::Hash { change: HashChange::Set(fields), .. } => {
                fields.triples().for_each(|(name, ..)| follow(name));
            }
            Effect::Hash { change: HashChange::Expire(fields), .. } => {
                fields.deadlines().for_each(|(name, _)| follow(name));
            }
            Effect::SortedSet { change: SortedSetChange::Put(members), .. } => {
                members.scored().for_each(|(name, _)| follow(name));
            }
            Effect::Hash { change: HashChange::Delete(names), .. }
            | Effect::Set { change: SetChange::Add(names) | SetChange::Remove(names), .. }
            | Effect::SortedSet { change: SortedSetChange::Remove(names), .. } => names.names().for_each(follow),
            _ => {}
        }
    }
}

/// One step of evicting all pages of a collection. Returns where to continue.
pub(crate) fn evict_all(value: &mut Value, Hand { map, at }: Hand, now: TimeMs) -> Option<Hand> {
    let (_, next) = value.map_mut(map)?.evict(at, false, now);
    Some(next.map_or(Hand { map: map + 1, at: At::default() }, |at| Hand { map, at }))
}

impl Database {
    /// Begins to convert the collection at `place`. Returns false if it is not an unpaged collection, or if another one
    /// is being converted.
    pub(crate) fn begin_paging(&mut self, place: Place, pager: &Arc<Pager>, page_bytes: u32) -> bool {
        let entry = self.index.entry(place);
        let Stored::Boxed(value) = entry.stored() else { return false };
        let Some(bytes) = pageable_bytes(value).filter(|_| self.conversion.is_none()) else { return false };
        if let Value::Bytes(string) = value {
            let mut paged = Value::PagedBytes(Box::new(PagedBytes::of(PageMap::new(pager, page_bytes), string)));
            self.change_form(place, |original| std::mem::swap(original, &mut paged));
            return true;
        }
        let mut copy = match value {
            Value::Hash(_) => Some(Value::Hash(Hash::of_pages(hash::Paged::new(pager, page_bytes)))),
            Value::Set(_) => Some(Value::Set(Set::of_pages(NameMap::new(pager, page_bytes)))),
            Value::SortedSet(_) => {
                Some(Value::SortedSet(SortedSet::of_pages(sorted_set::Paged::new(pager, page_bytes))))
            }
            _ => None,
        };
        if let Some(value) = &mut copy {
            value.each_map(|map| map.is_draft = true);
        }
        let pass_pages = if cfg!(test) { STEP_PAGES } else { PASS_PAGES };
        let pass_count = bytes.div_ceil(pass_pages * page_bytes as usize).clamp(1, PASS_COUNT_MAX) as u64;
        let draft = copy.map(|value| Draft { value, pass: 0, pass_count, cursor: 0, last: None });
        let conversion = Conversion { key: entry.key().into(), hash: hash_bytes(entry.key()), draft, eviction: None };
        if conversion.draft.is_none() {
            let pages = PageMap::new(pager, page_bytes);
            self.change_form(place, |value| match value {
                Value::List(list) => *list = List::of_pages(list::Paged { pages, rest: std::mem::take(list) }),
                Value::Stream(stream) => stream.set_pages(stream::Paged::new(pages)),
                Value::Bloom(filter) => filter.pages = Some(Box::new(pages)),
                _ => unreachable!("the other collections have drafts"),
            });
        }
        self.conversion = Some(Box::new(conversion));
        true
    }

    /// Gives a value its paged form.
    fn change_form(&mut self, place: Place, change: impl FnOnce(&mut Value)) {
        self.abort_pieces(hash_bytes(self.index.entry(place).key()));
        self.forget_location(place);
        self.index.keep_size(place);
        self.index.rearrange_value(place, change);
    }

    /// Does one step of the conversion, if there is one.
    ///
    /// If the journal is full, a draft is dropped, and the pages of a list or a stream stay in memory.
    pub(crate) fn continue_paging(&mut self, writer: &PageWriter<'_>) -> ConversionStep {
        let Some(mut conversion) = self.conversion.take() else { return ConversionStep::Ended };
        let place = self.index.find(conversion.hash, &conversion.key).expect("a key that goes ends its conversion");
        let step_bytes = STEP_PAGES * writer.page_bytes_max as usize;
        let progress = match (&mut conversion.draft, conversion.eviction) {
            (Some(_), _) if writer.journal.refusal().is_some() => return ConversionStep::Ended,
            (draft, Some(hand)) => {
                conversion.eviction = match draft {
                    Some(draft) => evict_all(&mut draft.value, hand, writer.now),
                    None => self.index.rearrange_value(place, |value| evict_all(value, hand, writer.now)),
                };
                Progress::More
            }
            (Some(draft), None) => {
                let Stored::Boxed(source) = self.index.entry(place).stored() else { unreachable!("it is resident") };
                draft.step(source, step_bytes)
            }
            (None, None) => {
                let is_left = self.index.rearrange_value(place, |value| value.move_to_pages(step_bytes));
                if is_left { Progress::Settled } else { Progress::Done }
            }
        };
        if progress != Progress::Done {
            conversion.eviction = conversion.eviction.or((progress == Progress::Settled).then(Hand::default));
            self.conversion = Some(conversion);
            return ConversionStep::More;
        }
        if let Some(Draft { mut value, .. }) = conversion.draft {
            value.each_map(|map| map.is_draft = false);
            self.change_form(place, |original| std::mem::swap(original, &mut value));
            return ConversionStep::Replaced { key: conversion.key, original: value };
        }
        ConversionStep::Ended
    }

    /// Ends the conversion of the collection at `key`, which has moved all its elements into pages.
    pub(crate) fn end_paging(&mut self, key: &[u8]) {
        self.conversion.take_if(|conversion| *conversion.key == *key);
    }

    /// Whether any collection is being converted.
    pub(crate) fn has_conversion(&self) -> bool {
        self.conversion.is_some()
    }

    /// Whether a list or a stream has yet to move elements into its pages. A checkpoint needs that done.
    pub fn is_moving_to_pages(&self) -> bool {
        self.conversion.as_ref().is_some_and(|conversion| conversion.draft.is_none())
    }

    /// Whether the collection at `key` is being converted.
    pub fn is_paging(&self, key: &[u8]) -> bool {
        self.conversion.as_ref().is_some_and(|conversion| *conversion.key == *key)
    }
}
