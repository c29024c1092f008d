//! Words, stems and patterns. Documents and queries use the same rules.

mod language;
mod pattern;
mod words;

pub(crate) use language::{Language, Stopwords};
pub(crate) use pattern::Pattern;
pub(crate) use words::{Reading, each_word, is_escapable, is_word_byte, lowercase, push_lowercase};
