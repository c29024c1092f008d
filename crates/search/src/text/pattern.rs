//! The patterns with which a query selects words and tags.

use base::glob::{Case, glob_matches};
use smallvec::SmallVec;
use std::fmt;

/// A set of words or tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    Exact(Vec<u8>),
    Prefix(Vec<u8>),
    Suffix(Vec<u8>),
    Infix(Vec<u8>),
    /// In the syntax of [`glob_matches`].
    Glob(Vec<u8>),
    /// Everything within this Levenshtein distance.
    Fuzzy(Vec<char>, usize),
}

impl Pattern {
    /// The pattern of a text with or without a star at each end.
    pub fn affix(has_leading_star: bool, text: Vec<u8>, has_trailing_star: bool) -> Pattern {
        match (has_leading_star, has_trailing_star) {
            (false, false) => Pattern::Exact(text),
            (false, true) => Pattern::Prefix(text),
            (true, false) => Pattern::Suffix(text),
            (true, true) => Pattern::Infix(text),
        }
    }

    /// About the work of [`Pattern::matches`], in the steps of a [`Guard`](crate::Guard).
    pub fn step_count(&self) -> usize {
        match self {
            Pattern::Glob(glob) => 8 + glob.len(),
            _ => 8,
        }
    }

    #[inline]
    pub fn matches(&self, term: &[u8]) -> bool {
        match self {
            Pattern::Exact(text) => term == text,
            Pattern::Prefix(text) => term.starts_with(text),
            Pattern::Suffix(text) => term.last() == text.last() && term.ends_with(text),
            Pattern::Infix(text) => text.len() <= term.len() && memchr::memmem::find(term, text).is_some(),
            Pattern::Glob(glob) => glob_matches(glob, term, Case::Sensitive),
            Pattern::Fuzzy(word, distance) if term.is_ascii() => {
                word.len().abs_diff(term.len()) <= *distance && is_near(word, term, *distance)
            }
            Pattern::Fuzzy(word, distance) => {
                let term: SmallVec<char, 32> = String::from_utf8_lossy(term).chars().collect();
                word.len().abs_diff(term.len()) <= *distance && is_near(word, &term, *distance)
            }
        }
    }
}

/// Whether at most `distance` insertions, deletions and substitutions turn one word into the other.
fn is_near<C: Copy + Into<char>>(one: &[char], other: &[C], distance: usize) -> bool {
    let common_count = one.iter().zip(other).take_while(|(one, other)| **one == (**other).into()).count();
    let (one, other) = (&one[common_count..], &other[common_count..]);
    if one.len().max(other.len()) <= distance {
        return true;
    }
    0 < distance
        && !one.is_empty()
        && !other.is_empty()
        && (is_near(&one[1..], &other[1..], distance - 1)
            || is_near(&one[1..], other, distance - 1)
            || is_near(one, &other[1..], distance - 1))
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, text) = match self {
            Pattern::Exact(text) => return f.write_str(&String::from_utf8_lossy(text)),
            Pattern::Fuzzy(word, _) => return write!(f, "FUZZY{{{}}}", String::from_iter(word)),
            Pattern::Prefix(text) => ("PREFIX", text),
            Pattern::Suffix(text) => ("SUFFIX", text),
            Pattern::Infix(text) => ("INFIX", text),
            Pattern::Glob(text) => ("WILDCARD", text),
        };
        write!(f, "{kind}{{{}}}", String::from_utf8_lossy(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fuzzy_word_counts_characters_and_no_transpositions() {
        let is_match = |word: &str, term: &str, distance| {
            Pattern::Fuzzy(word.chars().collect(), distance).matches(term.as_bytes())
        };
        assert!(is_match("käse", "kase", 1) && is_match("kase", "käse", 1) && is_match("lod", "loud", 1));
        assert!(!is_match("form", "from", 1) && is_match("form", "from", 2));
        assert!(!is_match("kitten", "sitting", 2) && is_match("kitten", "sitting", 3));
    }
}
