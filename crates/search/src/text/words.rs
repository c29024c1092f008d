//! Splits text into words.
//!
//! A word consists of letters, digits, underscores, characters outside ASCII, and anything after a backslash.

use std::ops::Range;

#[inline]
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Appends `text` in lowercase. Bytes that are not UTF-8 stay as they are.
#[inline]
pub(crate) fn push_lowercase(out: &mut Vec<u8>, text: &[u8]) {
    if text.is_ascii() {
        return out.extend(text.iter().map(u8::to_ascii_lowercase));
    }
    for chunk in text.utf8_chunks() {
        // One character at a time, so that a prefix of a word has a prefix of its result.
        let lower: String = chunk.valid().chars().flat_map(char::to_lowercase).collect();
        out.extend_from_slice(lower.as_bytes());
        out.extend_from_slice(chunk.invalid());
    }
}

pub(crate) fn lowercase(text: &[u8]) -> Vec<u8> {
    let mut lower = Vec::with_capacity(text.len());
    push_lowercase(&mut lower, text);
    lower
}

/// Calls `each` with every word, in lowercase and without escapes, and with its place in `text`.
pub(crate) fn each_word(text: &[u8], mut each: impl FnMut(&[u8], Range<usize>)) {
    let mut word = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let start = at;
        loop {
            let plain_bytes = text[at..].iter().take_while(|byte| is_word_byte(**byte)).count();
            push_lowercase(&mut word, &text[at..at + plain_bytes]);
            at += plain_bytes;
            match text[at..] {
                [b'\\', escaped, ..] if !is_word_byte(escaped) => {
                    word.push(escaped);
                    at += 2;
                }
                _ => break,
            }
        }
        if !word.is_empty() {
            each(&word, start..at);
            word.clear();
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_splits_words_unless_it_is_escaped() {
        let mut words = Vec::new();
        each_word("Hello, wörLD_2\nÄ a\\-b c\\d e-f\\".as_bytes(), |word, _| {
            words.push(String::from_utf8_lossy(word).into_owned());
        });
        assert_eq!(words, ["hello", "wörld_2", "ä", "a-b", "c", "d", "e", "f"]);
    }
}
