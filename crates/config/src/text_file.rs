//! Reads text files with a byte-order mark, in UTF-16, or with any line endings.
//!
//! All text files that an operator provides (configuration, users, certificates, manifests) are read here, so all of
//! them accept the same encodings. Code pages are not guessed: other text is refused with its line number, because a
//! misread password would lock all users out.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

/// The byte-order mark.
const MARK: char = '\u{feff}';

/// Reads the file at `path`, without its byte-order mark.
///
/// # Errors
/// The system's error, or [`ErrorKind::InvalidData`] with the line number if the file is not text.
pub fn read(path: &Path) -> Result<String> {
    decode(&std::fs::read(path)?).map_err(|problem| Error::new(ErrorKind::InvalidData, problem))
}

/// Decodes `bytes`, without the byte-order mark. A line end of CR alone becomes LF; CR LF stays.
///
/// # Errors
/// What is wrong, and in which line.
pub fn decode(bytes: &[u8]) -> std::result::Result<String, String> {
    let text = match utf16_unit(bytes) {
        Some(unit) => from_utf16(bytes, unit)?,
        None => from_utf8(bytes)?,
    };
    let text = text.strip_prefix(MARK).unwrap_or(&text);
    Ok(if text.contains('\n') { text.to_owned() } else { text.replace('\r', "\n") })
}

/// How two bytes form a unit, if `bytes` are UTF-16: known from a mark, or from the zero beside an ASCII character.
fn utf16_unit(bytes: &[u8]) -> Option<fn([u8; 2]) -> u16> {
    match bytes {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> std::result::Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if rest.is_empty() => Ok(text),
        _ => Err("it begins as UTF-16 and is not; save it as UTF-8".to_owned()),
    }
}

fn from_utf8(bytes: &[u8]) -> std::result::Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        format!("line {} is not UTF-8; save the file as UTF-8", line_of(before))
    })?;
    match text.find('\0') {
        None => Ok(text.to_owned()),
        Some(at) => Err(format!("line {} holds a zero byte, which no text does", line_of(&bytes[..at]))),
    }
}

/// The number of the line that follows `before`, counted from 1.
fn line_of(before: &[u8]) -> usize {
    1 + memchr::memchr_iter(b'\n', before).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn a_text_reads_alike_however_it_was_saved() {
        let text = "port 7\r\nname \"käse €\"\n";
        let marked = format!("{MARK}{text}");
        let little = |text: &str| utf16(text, u16::to_le_bytes);
        let big = |text: &str| utf16(text, u16::to_be_bytes);
        let saved = [text.into(), marked.clone().into_bytes(), little(&marked), big(&marked), little(text), big(text)];
        for bytes in saved {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        for (bytes, words) in [
            (&b"a\nb\nk\xe4se"[..], "line 3 is not UTF-8"),
            (b"ab\nc\0", "line 2 holds a zero byte"),
            (b"\xff\xfea", "it begins as UTF-16 and is not"),
            (b"\xff\xfe\x00\xd8", "it begins as UTF-16 and is not"),
        ] {
            let problem = decode(bytes).unwrap_err();
            assert!(problem.starts_with(words), "{problem}");
        }
    }
}
