//! Scores the matching documents.
//!
//! All words with the stem of a query's word count as that word, and so do all words that match one pattern. Other conditions
//! add nothing. If a query has no words, every document gets 1. In the end, the score is multiplied by the document's own.
//!
//! Source: Robertson and Zaragoza, "The Probabilistic Relevance Framework: BM25 and Beyond", 2009.

use super::binding::Binding;
use super::lists::each_common;
use super::matching::Matcher;
use crate::error::Error;
use crate::guard::Guard;
use crate::index::{FREQUENCY_PARTS, Index, Posting, Text};
use crate::query::Node;
use crate::request::Scorer;
use base::codec::put_varint;
use base::{Reader, Truncated};

/// The parameters of BM25. Redis keeps the first one as a single.
const K1: f64 = 1.2f32 as f64;
const B: f64 = 0.75;
/// The score at which `BM25STD.TANH` begins to saturate.
const TANH_SCALE: f64 = 4.0;

/// The counts of the live documents that scores depend on.
#[derive(Debug, Default)]
pub struct Statistics {
    document_count: u64,
    length_parts: u64,
    /// For each word of the query, the documents that have it. One with several of its variants counts for each.
    word_counts: Vec<u64>,
    /// Whether all documents are counted, so that the following fields are set.
    pub(super) is_complete: bool,
    average_length: f64,
    /// The inverse document frequency of each word.
    rarities: Vec<f64>,
}

impl Statistics {
    pub(super) fn new(word_count: usize) -> Statistics {
        Statistics { word_counts: vec![0; word_count], ..Statistics::default() }
    }

    pub(super) fn add(&mut self, index: &Index, binding: &Binding, guard: &Guard<'_>) -> Result<(), Error> {
        self.document_count += u64::from(index.documents.live_count());
        let Some(text) = &index.text else { return Ok(()) };
        self.length_parts += text.sum_parts;
        for (count, bound) in self.word_counts.iter_mut().zip(binding.words()) {
            for postings in bound.ids.iter().chain(&bound.variants).map(|id| text.words.items(*id)) {
                *count += postings.len() as u64;
                // They are matched after all partitions have been counted.
                base::prefetch::prefetch(postings.as_ptr().cast());
                if 0 < index.documents.hidden_count() {
                    guard.spend(postings.len())?;
                    *count -=
                        postings.iter().filter(|posting| !index.documents.is_live(posting.document)).count() as u64;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn complete(&mut self, scorer: Scorer) {
        let all = self.document_count.max(1) as f64;
        let rarity = |count: &u64| {
            let count = (*count as f64).clamp(1.0, all);
            match scorer {
                Scorer::Bm25 | Scorer::Bm25Tanh => (1.0 + (all - count + 0.5) / (count + 0.5)).ln(),
                _ => (1.0 + (all + 1.0) / count).log2().floor(),
            }
        };
        self.rarities = self.word_counts.iter().map(rarity).collect();
        self.average_length = (self.length_parts.max(1) as f64 / FREQUENCY_PARTS) / all;
        self.is_complete = true;
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        [self.document_count, self.length_parts]
            .iter()
            .chain(&self.word_counts)
            .for_each(|count| put_varint(out, *count));
    }

    /// The sum of what several shards have encoded for a query with so many words.
    pub(crate) fn sum_of(encoded: &[&[u8]], word_count: usize) -> Result<Statistics, Truncated> {
        let mut sum = Statistics::new(word_count);
        for mut reader in encoded.iter().map(|bytes| Reader::new(bytes)) {
            for count in [&mut sum.document_count, &mut sum.length_parts].into_iter().chain(&mut sum.word_counts) {
                *count = count.saturating_add(reader.varint()?);
            }
        }
        Ok(sum)
    }

    /// The scores of documents that match the whole query.
    pub(super) fn score(&self, matcher: &Matcher<'_>, scorer: Scorer, documents: &[u32]) -> Result<Vec<f64>, Error> {
        let text = matcher.text().filter(|_| !matcher.query.words.is_empty() && scorer != Scorer::DocumentScore);
        let mut scores = vec![if text.is_some() { 0.0 } else { 1.0 }; documents.len()];
        if let Some(text) = text.filter(|_| !documents.is_empty()) {
            Scoring { statistics: self, matcher, text, scorer }.add(
                &matcher.query.root,
                1.0,
                documents,
                &mut scores,
            )?;
        }
        let definition = &matcher.index.definition;
        if scorer != Scorer::DisMax && (definition.score_field.is_some() || definition.score != 1.0) {
            scores
                .iter_mut()
                .zip(documents)
                .for_each(|(score, document)| *score *= matcher.index.documents.score(*document));
        }
        if scorer == Scorer::Bm25Tanh {
            for score in &mut scores {
                *score = (*score / TANH_SCALE).tanh();
            }
        }
        Ok(scores)
    }
}

struct Scoring<'a> {
    statistics: &'a Statistics,
    matcher: &'a Matcher<'a>,
    text: &'a Text,
    scorer: Scorer,
}

impl Scoring<'_> {
    /// Adds the scores of documents that match `node`.
    fn add(&self, node: &Node, weight: f64, documents: &[u32], scores: &mut [f64]) -> Result<(), Error> {
        match node {
            Node::Word(word) => self.add_word(*word, weight, documents, scores),
            Node::Phrase(words) => words.clone().try_for_each(|word| self.add_word(word, weight, documents, scores)),
            Node::And(children, _) => children.iter().try_for_each(|child| self.add(child, weight, documents, scores)),
            Node::Or(children) if self.scorer == Scorer::DisMax => {
                let mut best = vec![0.0; documents.len()];
                for child in children {
                    let mut own = vec![0.0; documents.len()];
                    self.add_if_matching(child, weight, documents, &mut own)?;
                    best.iter_mut().zip(own).for_each(|(best, own)| *best = own.max(*best));
                }
                scores.iter_mut().zip(best).for_each(|(score, best)| *score += best);
                Ok(())
            }
            Node::Or(children) => {
                children.iter().try_for_each(|child| self.add_if_matching(child, weight, documents, scores))
            }
            Node::Optional(child) => self.add_if_matching(child, weight, documents, scores),
            Node::Weighted(own, child) => self.add(child, weight * own, documents, scores),
            _ => Ok(()),
        }
    }

    /// As [`Scoring::add`], for documents that may not match.
    fn add_if_matching(&self, node: &Node, weight: f64, documents: &[u32], scores: &mut [f64]) -> Result<(), Error> {
        match node {
            Node::Word(_) | Node::Or(_) | Node::Optional(_) => self.add(node, weight, documents, scores),
            Node::Weighted(own, child) => self.add_if_matching(child, weight * own, documents, scores),
            Node::Phrase(_) | Node::And(..) => {
                let matches = self.matcher.matching(node, Some(documents))?;
                let mut own = vec![0.0; matches.len()];
                self.add(node, weight, &matches, &mut own)?;
                let mut own = own.into_iter();
                each_common(&matches, |document| document, documents, |at, _| scores[at] += own.next().unwrap_or(0.0));
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn add_word(&self, word: usize, weight: f64, documents: &[u32], scores: &mut [f64]) -> Result<(), Error> {
        self.matcher.guard.spend(2 * documents.len())?;
        let mut frequencies = vec![0u32; documents.len()];
        for (id, filter) in self.matcher.word_ids(word) {
            let postings = self.text.words.items(id);
            self.matcher.guard.spend(8 + 2 * postings.len().min(documents.len()))?;
            each_common(
                postings,
                |posting: Posting| posting.document,
                documents,
                |at, posting| {
                    if self.text.is_in_fields(id, posting, filter) {
                        frequencies[at] = frequencies[at].saturating_add(posting.frequency_parts.into());
                    }
                },
            );
        }
        let rarity = self.statistics.rarities[word];
        for ((score, document), parts) in scores.iter_mut().zip(documents).zip(frequencies) {
            if parts != 0 {
                *score += weight * self.word_score(rarity, f64::from(parts) / FREQUENCY_PARTS, *document);
            }
        }
        Ok(())
    }

    #[inline]
    fn word_score(&self, rarity: f64, frequency: f64, document: u32) -> f64 {
        let average_length = self.statistics.average_length;
        match self.scorer {
            Scorer::Bm25 | Scorer::Bm25Tanh => {
                rarity * frequency * (K1 + 1.0)
                    / (frequency + K1 * (1.0 - B + B * self.text.length(document) / average_length))
            }
            Scorer::LegacyBm25 => rarity * frequency / (frequency + K1 * (0.5 + 0.5 * average_length)),
            Scorer::TfIdf => rarity * frequency / self.text.highest_frequency(document),
            Scorer::TfIdfByLength => rarity * frequency / self.text.length(document),
            Scorer::DisMax | Scorer::DocumentScore => frequency,
        }
    }
}
