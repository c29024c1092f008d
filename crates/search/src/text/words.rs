//! Splits text into words.
//!
//! A word consists of letters, digits, underscores, characters outside ASCII, and punctuation or a space after a backslash.
//!
//! A *joint* is a line break or another control character, or a backslash that escapes nothing. Redis drops it, and so joins the words
//! around it. Its clients build exact filters by that rule, but a reader sees separate words. So a text has both [`Reading`]s.

use std::ops::Range;

#[inline]
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Whether a backslash before this byte is an escape.
#[inline]
pub(crate) fn is_escapable(byte: u8) -> bool {
    byte.is_ascii() && !byte.is_ascii_alphanumeric()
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

/// The ways of reading a text that yield a word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// No joint connects it with another word.
    Both,
    /// It is one of the parts between joints.
    Split,
    /// It consists of the parts that came just before it.
    Joined,
}

/// Calls `each` with every word, in lowercase and without escapes, and with its place in `text`.
pub(crate) fn each_word(text: &[u8], mut each: impl FnMut(&[u8], Range<usize>, Reading)) {
    let mut word = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let start = at;
        at = push_part(&mut word, text, at);
        let mut part = (0, start..at);
        while !word.is_empty() {
            let (offset, next) = (word.len(), skip_joints(text, at));
            let end = if at < next { push_part(&mut word, text, next) } else { next };
            if end == next {
                break;
            }
            each(&word[part.0..offset], part.1, Reading::Split);
            (part, at) = ((offset, next..end), end);
        }
        if 0 < part.0 {
            each(&word[part.0..], part.1, Reading::Split);
            each(&word, start..at, Reading::Joined);
        } else if !word.is_empty() {
            each(&word, start..at, Reading::Both);
        }
        word.clear();
        at += 1;
    }
}

/// Appends the characters from `at` up to a separator or a joint. Returns where they end.
#[inline]
fn push_part(word: &mut Vec<u8>, text: &[u8], mut at: usize) -> usize {
    loop {
        let plain_bytes = text[at..].iter().take_while(|byte| is_word_byte(**byte)).count();
        push_lowercase(word, &text[at..at + plain_bytes]);
        at += plain_bytes;
        match text[at..] {
            [b'\\', escaped, ..] if is_escapable(escaped) && !escaped.is_ascii_control() => {
                word.push(escaped);
                at += 2;
            }
            _ => return at,
        }
    }
}

#[inline]
fn skip_joints(text: &[u8], mut at: usize) -> usize {
    loop {
        at += match text[at..] {
            [b'\\', escaped, ..] if escaped.is_ascii_control() => 2,
            [b'\\', next, ..] if !is_escapable(next) => 1,
            [byte, ..] if byte.is_ascii_control() && byte != b'\t' => 1,
            _ => return at,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words_of(text: &str, without: Reading) -> Vec<String> {
        let mut words = Vec::new();
        each_word(text.as_bytes(), |word, _, reading| {
            words.extend((reading != without).then(|| String::from_utf8_lossy(word).into_owned()));
        });
        words
    }

    #[test]
    fn punctuation_splits_words_unless_it_is_escaped() {
        let text = "Hello, wörLD_2\tÄ a\\-b c\\_d e-f\\";
        for without in [Reading::Split, Reading::Joined] {
            assert_eq!(words_of(text, without), ["hello", "wörld_2", "ä", "a-b", "c_d", "e", "f"]);
        }
    }

    #[test]
    fn a_joint_splits_words_in_one_reading_and_joins_them_in_the_other() {
        let text = "\nA\r\nb\\c\n d\\\te\\-f.\ng\n";
        assert_eq!(words_of(text, Reading::Joined), ["a", "b", "c", "d", "e-f", "g"]);
        assert_eq!(words_of(text, Reading::Split), ["abc", "de-f", "g"]);
    }
}
