//! `SUMMARIZE` and `HIGHLIGHT`: finds the words of the query in the returned text.

use crate::aggregate::Row;
use crate::definition::{Field, FieldType};
use crate::error::Error;
use crate::guard::Guard;
use crate::query::{Node, Word};
use crate::request::{Excerpts, Highlights, Listing, Marking, Request, Source};
use crate::text::{Reading, each_word};
use crate::value::Value;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

/// The place of a word in a text, and whether the query has it.
type Token = (Range<usize>, bool);

/// Replaces the texts of a row by their excerpts, and highlights them.
pub(super) fn mark(request: &Request, listing: &Listing, row: &mut Row, guard: &Guard<'_>) -> Result<(), Error> {
    if listing.excerpts.is_none() && listing.highlights.is_none() {
        return Ok(());
    }
    let mut words = Vec::new();
    add_wanted_words(request, &request.query.root, &mut words);
    let fields = &request.definition.fields;
    let marker = Marker { request, listing, words, guard };
    for (source, value) in request.sources.iter().zip(&mut row.values) {
        if let (Source::Field(field, _), Value::Text(text)) = (source, value) {
            marker.mark(&fields[*field], text)?;
        }
    }
    for (name, text) in &mut row.fields {
        fields
            .iter()
            .find(|field| field.selector.path.is_none() && field.selector.text == *name)
            .map_or(Ok(()), |field| marker.mark(field, text))?;
    }
    Ok(())
}

fn add_wanted_words<'r>(request: &'r Request, node: &Node, words: &mut Vec<&'r Word>) {
    match node {
        Node::Word(word) => words.push(&request.query.words[*word]),
        Node::Phrase(range) => words.extend(&request.query.words[range.clone()]),
        Node::And(children, _) | Node::Or(children) => {
            for child in children {
                add_wanted_words(request, child, words);
            }
        }
        Node::Optional(child) | Node::Weighted(_, child) => add_wanted_words(request, child, words),
        _ => {}
    }
}

struct Marker<'a> {
    request: &'a Request,
    listing: &'a Listing,
    words: Vec<&'a Word>,
    guard: &'a Guard<'a>,
}

fn options_for<'m, T>(marking: Option<&'m Marking<T>>, field: &Field) -> Option<&'m T> {
    marking
        .filter(|marking| marking.fields.is_empty() || marking.fields.contains(&field.name))
        .map(|marking| &marking.options)
}

impl Marker<'_> {
    fn mark(&self, field: &Field, text: &mut Box<[u8]>) -> Result<(), Error> {
        let FieldType::Text { number, .. } = field.kind else { return Ok(()) };
        let highlights = options_for(self.listing.highlights.as_ref(), field);
        let excerpts = options_for(self.listing.excerpts.as_ref(), field);
        self.guard.spend(text.len() * (8 + self.words.len()))?;
        let mut tokens: Vec<Token> = Vec::new();
        each_word(text, |word, place, reading| {
            let stem = self.request.definition.language.indexed_stem(word);
            let is_match = |wanted: &&Word| {
                let has_stem = |(own, filter): &(Vec<u8>, crate::index::FieldFilter)| {
                    *own == *stem && filter.fields >> number & 1 == 1
                };
                (wanted.filter.fields >> number & 1 == 1 && wanted.pattern.matches(word))
                    || wanted.stem.as_ref().is_some_and(has_stem)
            };
            let is_match = self.words.iter().any(is_match);
            if reading != Reading::Joined {
                return tokens.push((place, is_match));
            }
            let first = tokens.partition_point(|(part, _)| part.start < place.start);
            if is_match && tokens[first..].iter().all(|(_, is_match)| !is_match) {
                tokens.truncate(first);
                tokens.push((place, true));
            }
        });
        let tag_bytes = highlights.map_or(0, |tags| tags.open.len() + tags.close.len());
        let separator_bytes = excerpts.map_or(0, |excerpts| excerpts.separator.len());
        self.guard.hold(
            tokens.iter().filter(|(_, is_match)| *is_match).count() * (tag_bytes + separator_bytes) + separator_bytes,
        )?;
        let mut out = Vec::new();
        match excerpts {
            Some(excerpts) => {
                for tokens in choose_excerpts(&tokens, excerpts) {
                    push_marked(&mut out, text, tokens[0].0.start..tokens[tokens.len() - 1].0.end, tokens, highlights);
                    out.extend_from_slice(&excerpts.separator);
                }
            }
            None => push_marked(&mut out, text, 0..text.len(), &tokens, highlights),
        }
        *text = out.into();
        Ok(())
    }
}

/// The runs of words that have the most matches, in their order in the text. Without a match, that is the beginning.
fn choose_excerpts<'t>(tokens: &'t [Token], options: &Excerpts) -> Vec<&'t [Token]> {
    let mut runs = Vec::new();
    let mut end = 0;
    while let Some(offset) = tokens[end..].iter().position(|(_, is_match)| *is_match) {
        let start = end + offset.saturating_sub(options.word_count / 2);
        end = tokens.len().min(start.saturating_add(options.word_count));
        runs.push(&tokens[start..end]);
    }
    if runs.is_empty() {
        return tokens.chunks(options.word_count).take(1).collect();
    }
    let by_matches = |run: &&[Token]| (Reverse(run.iter().filter(|(_, is_match)| *is_match).count()), run[0].0.start);
    let best: BTreeSet<_> = runs.iter().map(by_matches).collect();
    let worst = best.into_iter().take(options.count).next_back();
    runs.retain(|run| Some(by_matches(run)) <= worst);
    runs
}

fn push_marked(
    out: &mut Vec<u8>,
    text: &[u8],
    mut rest: Range<usize>,
    tokens: &[Token],
    highlights: Option<&Highlights>,
) {
    for (place, _) in tokens.iter().filter(|(_, is_match)| *is_match) {
        let Some(Highlights { open, close }) = highlights else { break };
        for part in [&text[rest.start..place.start], open, &text[place.clone()], close] {
            out.extend_from_slice(part);
        }
        rest.start = place.end;
    }
    out.extend_from_slice(&text[rest]);
}
