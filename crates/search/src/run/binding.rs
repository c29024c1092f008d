//! Finds the words and tags of a query in the dictionaries of one partition.

use crate::error::Error;
use crate::guard::Guard;
use crate::index::{Index, Values};
use crate::query::Query;
use smallvec::SmallVec;

type Ids = SmallVec<u32, 4>;

/// The terms for one word or one list of tags.
#[derive(Default)]
pub(super) struct Bound {
    pub ids: Ids,
    /// The other words that have its stem.
    pub variants: Ids,
    /// The terms below this ID have been looked at.
    seen_count: u32,
}

/// The terms of a query in one partition.
#[derive(Default)]
pub(super) struct Binding {
    /// First for its words, and then for its tags.
    bounds: Vec<Bound>,
    word_count: usize,
    /// The state of the index at the last update.
    epoch: u64,
    document_end: u32,
}

impl Binding {
    pub fn word(&self, word: usize) -> &Bound {
        &self.bounds[word]
    }

    pub fn words(&self) -> &[Bound] {
        &self.bounds[..self.word_count]
    }

    pub fn tags(&self, tags: usize) -> &[u32] {
        &self.bounds[self.word_count + tags].ids
    }

    /// Takes in the terms that are new, and sorts the numbers that the query needs.
    pub fn update(&mut self, query: &Query, index: &mut Index, guard: &Guard<'_>) -> Result<(), Error> {
        if self.epoch != index.epoch() {
            self.word_count = query.words.len();
            self.bounds.clear();
            self.bounds.resize_with(query.words.len() + query.tags.len(), Bound::default);
        } else if self.document_end == index.documents.end() {
            return Ok(());
        }
        (self.epoch, self.document_end) = (index.epoch(), index.documents.end());
        let (words, tags) = self.bounds.split_at_mut(self.word_count);
        for (word, bound) in query.words.iter().zip(words) {
            let Some(text) = &mut index.text else { break };
            text.words.each_match(&word.pattern, bound.seen_count, guard, &mut |id| bound.ids.push(id))?;
            bound.seen_count = text.words.count();
            if let Some((stem, _)) = &word.stem {
                let others = text.stems.find(stem).map_or(&[][..], |id| text.stems.items(id));
                let itself = if word.pattern.matches(stem) { None } else { text.words.find(stem) };
                bound.variants = others.iter().copied().chain(itself).filter(|id| !bound.ids.contains(id)).collect();
            }
            guard.hold(size_of_val(&bound.ids[..]))?;
        }
        for (tags, bound) in query.tags.iter().zip(tags) {
            let Values::Tags(terms) = &mut index.columns[tags.field].values else { unreachable!("the field has tags") };
            for pattern in &tags.patterns {
                let count = bound.ids.len();
                terms.each_match(pattern, bound.seen_count, guard, &mut |id| bound.ids.push(id))?;
                guard.hold(size_of_val(&bound.ids[count..]))?;
            }
            bound.seen_count = terms.count();
        }
        for field in &query.ranged_fields {
            if let Values::Numbers(numbers) | Values::Places(numbers, _) = &mut index.columns[*field].values {
                numbers.sort();
            }
        }
        Ok(())
    }
}
