//! Finds the documents of one partition that match a query.
//!
//! An intersection begins with the child that promises the fewest documents. Each further child only tests those that are left.

use super::binding::Binding;
use super::lists::{Marks, difference, each_common};
use crate::error::Error;
use crate::guard::Guard;
use crate::index::{FieldFilter, Index, Numbers, Posting, Terms, Text, Values};
use crate::query::{Node, Proximity, Query};
use smallvec::SmallVec;
use std::ops::Range;

/// A query on some documents of one partition.
pub(super) struct Matcher<'a> {
    pub query: &'a Query,
    pub index: &'a Index,
    pub binding: &'a Binding,
    pub documents: Range<u32>,
    pub guard: &'a Guard<'a>,
}

/// The documents to test: some live ones of the matcher's range, or with `None` all of them.
type Within<'w> = Option<&'w [u32]>;

/// Puts the documents of a source into an empty vector.
type Fill<'f, T> = dyn Fn(&T, &mut Vec<u32>) -> Result<(), Error> + 'f;

/// Returns the documents that pass the test with a number.
type Test<'f> = dyn Fn(usize, Within<'_>) -> Result<Vec<u32>, Error> + 'f;

impl<'a> Matcher<'a> {
    /// The documents that match, in ascending order.
    pub fn matching(&self, node: &Node, within: Within<'_>) -> Result<Vec<u32>, Error> {
        match node {
            Node::All | Node::Optional(_) => self.all(within),
            Node::Nothing => Ok(Vec::new()),
            Node::Word(word) => self.with_word(*word, within),
            Node::Phrase(words) => self.with_phrase(words.clone(), within),
            Node::Tags(tags) => {
                let terms = self.tag_terms(*tags);
                self.union_of(self.binding.tags(*tags), &|id, found| self.add_listed(terms.items(*id), within, found))
            }
            Node::Missing { field } => {
                let mut found = Vec::new();
                self.add_listed(&self.index.columns[*field].missing, within, &mut found).map(|()| found)
            }
            Node::Range { field, ends } => self.with_rows(*field, *ends, within, |_| true),
            Node::Circle { field, center, meters } => {
                let is_near = |row| self.index.columns[*field].place(row).meters_to(*center) <= *meters;
                self.with_rows(*field, center.latitudes_within(*meters), within, is_near)
            }
            Node::Ball { target, radius } => {
                let target = &self.query.targets[*target];
                let Values::Vectors(vectors) = &self.index.columns[target.field].values else {
                    unreachable!("the field has vectors")
                };
                let mut found = self.all(within)?;
                self.guard.spend(found.len() * target.probe.step_count())?;
                found.retain(|document| {
                    vectors.distance(&target.probe, *document).is_some_and(|distance| distance <= *radius)
                });
                Ok(found)
            }
            Node::Keys(keys) => {
                self.guard.spend(8 * keys.len())?;
                let is_wanted = |document: &u32| {
                    self.documents.contains(document) && within.is_none_or(|all| all.binary_search(document).is_ok())
                };
                let mut marks = Marks::new(&self.documents);
                keys.iter()
                    .filter_map(|key| self.index.documents.find(key))
                    .filter(is_wanted)
                    .for_each(|document| marks.add(document));
                Ok(marks.into_list())
            }
            Node::And(children, proximity) => self.intersection(children, *proximity, within),
            Node::Or(children) => {
                self.union_of(children, &|child, found| self.matching(child, within).map(|matches| *found = matches))
            }
            Node::Not(child) => Ok(difference(self.all(within)?, &self.matching(child, within)?)),
            Node::Weighted(_, child) => self.matching(child, within),
        }
    }

    /// About the number of documents that match, for choosing an order.
    fn estimate(&self, node: &Node) -> usize {
        match node {
            Node::Nothing => 0,
            Node::Word(word) => self.posting_count(*word),
            Node::Phrase(words) => words.clone().map(|word| self.posting_count(word)).min().unwrap_or(0),
            Node::Tags(tags) => self.binding.tags(*tags).iter().map(|id| self.tag_terms(*tags).items(*id).len()).sum(),
            Node::Missing { field } => self.index.columns[*field].missing.len(),
            Node::Range { field, ends } => self.numbers(*field).estimate(*ends),
            Node::Circle { field, center, meters } => self.numbers(*field).estimate(center.latitudes_within(*meters)),
            Node::Keys(keys) => keys.len(),
            Node::And(children, _) => children.iter().map(|child| self.estimate(child)).min().unwrap_or(0),
            Node::Or(children) => children.iter().map(|child| self.estimate(child)).fold(0, usize::saturating_add),
            Node::Weighted(_, child) => self.estimate(child),
            Node::All | Node::Optional(_) | Node::Not(_) => usize::MAX - 1,
            // Measuring distances costs the most.
            Node::Ball { .. } => usize::MAX,
        }
    }

    pub fn text(&self) -> Option<&'a Text> {
        self.index.text.as_deref()
    }

    fn tag_terms(&self, tags: usize) -> &'a Terms<u32> {
        let Values::Tags(terms) = &self.index.columns[self.query.tags[tags].field].values else {
            unreachable!("the field has tags")
        };
        terms
    }

    fn numbers(&self, field: usize) -> &'a Numbers {
        let (Values::Numbers(numbers) | Values::Places(numbers, _)) = &self.index.columns[field].values else {
            unreachable!("the field has numbers")
        };
        numbers
    }

    /// The IDs for a word of the query, each with the fields in which it counts.
    pub fn word_ids(&self, word: usize) -> impl Iterator<Item = (u32, &'a FieldFilter)> + use<'a> {
        let (bound, word) = (self.binding.word(word), &self.query.words[word]);
        let stemmed = word.stem.as_ref().map_or(&word.filter, |(_, filter)| filter);
        bound.ids.iter().map(|id| (*id, &word.filter)).chain(bound.variants.iter().map(move |id| (*id, stemmed)))
    }

    fn posting_count(&self, word: usize) -> usize {
        self.text().map_or(0, |text| self.word_ids(word).map(|(id, _)| text.words.items(id).len()).sum())
    }

    fn all(&self, within: Within<'_>) -> Result<Vec<u32>, Error> {
        let mut all = within.map_or_else(|| self.documents.clone().collect(), <[u32]>::to_vec);
        self.guard.spend(all.len())?;
        if within.is_none() && 0 < self.index.documents.hidden_count() {
            all.retain(|document| self.index.documents.is_live(*document));
        }
        Ok(all)
    }

    /// Appends the documents of those items that are wanted.
    #[inline]
    fn add_items<T: Copy>(
        &self,
        items: &[T],
        document_of: impl Fn(T) -> u32,
        is_wanted: impl Fn(T) -> bool,
        within: Within<'_>,
        found: &mut Vec<u32>,
    ) -> Result<(), Error> {
        let count = within.map_or(items.len(), |documents| documents.len().min(items.len()));
        self.guard.spend(8 + 2 * count)?;
        found.reserve(count);
        if let Some(documents) = within {
            each_common(items, &document_of, documents, |_, item| {
                found.extend(is_wanted(item).then(|| document_of(item)));
            });
            return Ok(());
        }
        let first = if self.documents.start == 0 {
            0
        } else {
            items.partition_point(|item| document_of(*item) < self.documents.start)
        };
        let has_hidden = 0 < self.index.documents.hidden_count();
        for item in items[first..].iter().copied() {
            if is_wanted(item) && (!has_hidden || self.index.documents.is_live(document_of(item))) {
                found.push(document_of(item));
            }
        }
        Ok(())
    }

    fn add_listed(&self, documents: &[u32], within: Within<'_>, found: &mut Vec<u32>) -> Result<(), Error> {
        self.add_items(documents, |document| document, |_| true, within, found)
    }

    /// The union of the lists that `fill` puts into an empty vector.
    fn union_of<T>(&self, sources: &[T], fill: &Fill<'_, T>) -> Result<Vec<u32>, Error> {
        let mut found = Vec::new();
        if sources.len() < 2 {
            return sources.iter().try_for_each(|source| fill(source, &mut found)).map(|()| found);
        }
        self.guard.spend(self.documents.len() / 64)?;
        let mut marks = Marks::new(&self.documents);
        for source in sources {
            fill(source, &mut found)?;
            found.drain(..).for_each(|document| marks.add(document));
        }
        Ok(marks.into_list())
    }

    fn with_word(&self, word: usize, within: Within<'_>) -> Result<Vec<u32>, Error> {
        let Some(text) = self.text() else { return Ok(Vec::new()) };
        let ids: SmallVec<(u32, &FieldFilter), 8> = self.word_ids(word).collect();
        self.union_of(&ids, &|(id, filter), found| {
            let is_wanted = |posting| text.is_in_fields(*id, posting, filter);
            self.add_items(text.words.items(*id), |posting: Posting| posting.document, is_wanted, within, found)
        })
    }

    /// The documents that pass all tests. Those with the lowest estimates come first.
    fn passing_all(
        mut tests: SmallVec<(usize, usize), 8>,
        within: Within<'_>,
        run: &Test<'_>,
    ) -> Result<Vec<u32>, Error> {
        tests.sort_unstable();
        let mut found = if tests[0].0 == 0 { Vec::new() } else { run(tests[0].1, within)? };
        for (_, test) in &tests[1..] {
            if !found.is_empty() {
                found = run(*test, Some(&found))?;
            }
        }
        Ok(found)
    }

    fn with_phrase(&self, words: Range<usize>, within: Within<'_>) -> Result<Vec<u32>, Error> {
        let tests = words.clone().map(|word| (self.posting_count(word), word)).collect();
        let mut found = Self::passing_all(tests, within, &|word, within| self.with_word(word, within))?;
        if let Some(text) = self.text().filter(|_| !found.is_empty()) {
            let fields = self.query.words[words.start].filter.fields;
            let ids: SmallVec<u32, 8> = words.map(|word| self.binding.word(word).ids[0]).collect();
            self.guard.spend(found.iter().map(|document| text.token_count(*document) / 4).sum())?;
            found.retain(|document| text.has_phrase(*document, &ids, fields));
        }
        Ok(found)
    }

    fn intersection(&self, children: &[Node], proximity: Proximity, within: Within<'_>) -> Result<Vec<u32>, Error> {
        self.guard.spend(8 * children.len())?;
        let tests = children.iter().map(|child| self.estimate(child)).zip(0..).collect();
        let found = Self::passing_all(tests, within, &|child, within| self.matching(&children[child], within))?;
        if proximity == Proximity::default() { Ok(found) } else { self.keep_near(children, proximity, found) }
    }

    /// The documents with a row whose number is in a range, and that `is_wanted`.
    fn with_rows(
        &self,
        field: usize,
        ends @ [low, high]: [f64; 2],
        within: Within<'_>,
        is_wanted: impl Fn(usize) -> bool,
    ) -> Result<Vec<u32>, Error> {
        let numbers = self.numbers(field);
        let row_count = numbers.estimate(ends);
        if within.is_some() || self.documents.len() < row_count {
            let is_match = |row: usize| (low..=high).contains(&numbers.values[row]) && is_wanted(row);
            let mut found = self.all(within)?;
            found.retain(|document| numbers.rows.of(*document).any(is_match));
            return Ok(found);
        }
        self.guard.spend(4 * row_count + self.documents.len() / 64)?;
        let mut marks = Marks::new(&self.documents);
        for row in numbers.rows_within(ends) {
            let document = numbers.rows.document(row);
            if self.documents.contains(&document) && self.index.documents.is_live(document) && is_wanted(row) {
                marks.add(document);
            }
        }
        Ok(marks.into_list())
    }
}
