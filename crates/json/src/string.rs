//! Strings and their escapes. Stored text escapes only quotes, backslashes and control characters.

use std::borrow::Cow;

/// The offset of the first quote, backslash or control character from `at` on, or the length of `text`.
#[inline]
pub(crate) fn next_special(text: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    // Most strings are too short for `memchr`. A borrow can mark a wrong byte, but only after a right one.
    while let Some(word) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(*word);
        let equal = |byte: u8| (word ^ (ONES * u64::from(byte))).wrapping_sub(ONES);
        let marks = (equal(b'"') | equal(b'\\') | word.wrapping_sub(ONES * 0x20)) & !word & (ONES << 7);
        if marks != 0 {
            return at + marks.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    (at..text.len()).find(|at| matches!(text[*at], b'"' | b'\\' | ..0x20)).unwrap_or(text.len())
}

/// The offset after the string whose opening quote is at `start`.
#[inline]
pub(crate) fn string_end(text: &[u8], start: usize) -> usize {
    let mut at = next_special(text, start + 1);
    while text.get(at) == Some(&b'\\') {
        at = next_special(text, at + 2);
    }
    text.len().min(at + 1)
}

/// Decodes the escape at the start of `text`, in a string between two `quote`s. Returns its character and its length.
pub(crate) fn read_escape(text: &[u8], quote: u8) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
    };
    let byte = match *text.get(1)? {
        b'u' => {
            let decoded = char::decode_utf16(std::iter::once(unit(0)?).chain(unit(6))).next()?.ok()?;
            return Some((decoded, 6 * decoded.len_utf16()));
        }
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        byte if [quote, b'\\', b'/'].contains(&byte) => byte,
        _ => return None,
    };
    Some((byte.into(), 2))
}

/// Appends a character in its stored spelling.
pub(crate) fn put_char(out: &mut Vec<u8>, character: char) {
    match character {
        '"' | '\\' => out.extend([b'\\', character as u8]),
        '\u{8}' => out.extend(b"\\b"),
        '\u{c}' => out.extend(b"\\f"),
        '\n' => out.extend(b"\\n"),
        '\r' => out.extend(b"\\r"),
        '\t' => out.extend(b"\\t"),
        ..' ' => out.extend(format!("\\u{:04x}", character as u32).bytes()),
        _ => out.extend(character.encode_utf8(&mut [0; 4]).bytes()),
    }
}

/// The stored text of a string.
pub fn quote(string: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(string.len() + 2);
    out.push(b'"');
    string.chars().for_each(|character| put_char(&mut out, character));
    out.push(b'"');
    out
}

/// The string with this stored text, in UTF-8.
pub fn unquote(text: &[u8]) -> Cow<'_, [u8]> {
    let mut rest = text.get(1..text.len().saturating_sub(1)).unwrap_or_default();
    if !rest.contains(&b'\\') {
        return Cow::Borrowed(rest);
    }
    let mut out = Vec::with_capacity(rest.len());
    loop {
        let (plain, escaped) = rest.split_at(next_special(rest, 0));
        out.extend_from_slice(plain);
        let Some((character, bytes)) = read_escape(escaped, b'"') else { return Cow::Owned(out) };
        out.extend(character.encode_utf8(&mut [0; 4]).bytes());
        rest = &escaped[bytes..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_special_byte_is_found_at_every_offset() {
        for (byte, at) in (0..=u8::MAX).flat_map(|byte| (0..20).map(move |at| (byte, at))) {
            let mut text = [b'#'; 20];
            text[at] = byte;
            assert_eq!(next_special(&text, 0), if matches!(byte, b'"' | b'\\' | ..0x20) { at } else { 20 });
        }
    }
}
