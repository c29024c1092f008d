//! Stems and stopwords.

use super::words::lowercase;
use crate::error::{Error, shown};
use frostem::{Algorithm, Stemmer};
use std::borrow::Cow;

/// The longest word that is stemmed.
const STEMMED_BYTES_MAX: usize = 128;
/// The shortest word of a document that is stemmed, as in Redis.
const INDEXED_STEMMED_BYTES_MIN: usize = 4;
/// The words that an index leaves out by default.
const STOPWORDS: &str = "a an and are as at be but by for if in into is it no not of on or such that the their then there \
                         these they this to was will with";

/// The language of a stemmer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Language(Algorithm);

impl Language {
    pub const ENGLISH: Language = Language(Algorithm::English);

    pub fn parse(name: &[u8]) -> Result<Language, Error> {
        let name = shown(name).to_ascii_lowercase();
        Algorithm::from_name(&name).map(Language).map_err(|_| Error::unsupported(format!("LANGUAGE {name}")))
    }

    pub fn name(self) -> &'static str {
        self.0.name()
    }

    /// The stem by which a word of a document is found.
    pub fn indexed_stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        if word.len() < INDEXED_STEMMED_BYTES_MIN { Cow::Borrowed(word) } else { self.stem(word) }
    }

    /// The stem of a word in lowercase.
    pub fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        let text = std::str::from_utf8(word).ok().filter(|text| text.len() <= STEMMED_BYTES_MAX);
        match text.map(|text| Stemmer::new(self.0).stem(text)) {
            Some(Cow::Owned(stem)) => Cow::Owned(stem.into_bytes()),
            Some(Cow::Borrowed(stem)) => Cow::Borrowed(stem.as_bytes()),
            None => Cow::Borrowed(word),
        }
    }
}

/// The words that documents and queries leave out.
#[derive(Debug)]
pub(crate) struct Stopwords {
    words: foldhash::HashSet<Box<[u8]>>,
    word_bytes_max: usize,
    /// Whether the definition lists them.
    pub is_custom: bool,
}

impl Stopwords {
    pub fn standard() -> Stopwords {
        Stopwords { is_custom: false, ..Stopwords::of(STOPWORDS.split(' ').map(str::as_bytes)) }
    }

    pub fn of<'w>(words: impl Iterator<Item = &'w [u8]>) -> Stopwords {
        let words: foldhash::HashSet<Box<[u8]>> = words.map(|word| lowercase(word).into()).collect();
        Stopwords { word_bytes_max: words.iter().map(|word| word.len()).max().unwrap_or(0), words, is_custom: true }
    }

    #[inline]
    pub fn contains(&self, word: &[u8]) -> bool {
        word.len() <= self.word_bytes_max && self.words.contains(word)
    }

    pub fn sorted(&self) -> Vec<&[u8]> {
        let mut words: Vec<&[u8]> = self.words.iter().map(|word| &**word).collect();
        words.sort_unstable();
        words
    }
}
