//! Reads text files with a byte-order mark, in UTF-16, or with any line endings.
//!
//! All text files that an operator provides (configuration, users, certificates, manifests) are read here, so all of
//! them accept the same encodings. Code pages are not guessed: other text is refused with its line number, because a
//! misread password would lock all users out.
//!
//! Input that is large, or may have binary values, is read with [`stream`], which does not check that it is text.

use std::io::{Cursor, Error, ErrorKind, Read, Result};
use std::path::Path;

/// The byte-order mark.
pub const MARK: &str = "\u{feff}";
const INVALID_UTF16: &str = "it begins as UTF-16 and is not; save it as UTF-8";
/// Bytes of UTF-16 that are converted at a time.
const CHUNK_BYTES: usize = 8 << 10;

/// How two bytes form a unit of UTF-16.
type Unit = fn([u8; 2]) -> u16;

/// Reads the file at `path`, without its byte-order mark.
///
/// # Errors
/// The system's error, or [`ErrorKind::InvalidData`] with the line number if the file is not text.
pub fn read(path: &Path) -> Result<String> {
    decode(&std::fs::read(path)?).map_err(|problem| Error::new(ErrorKind::InvalidData, problem))
}

/// Decodes `bytes`, without byte-order marks at the start of lines. A line end of CR alone becomes LF; CR LF stays.
///
/// # Errors
/// What is wrong, and in which line.
pub fn decode(bytes: &[u8]) -> std::result::Result<String, String> {
    let mut converted = Vec::new();
    stream(bytes).and_then(|mut input| input.read_to_end(&mut converted)).map_err(|error| error.to_string())?;
    let text = from_utf8(&converted)?;
    let text = if text.contains('\n') { text } else { text.replace('\r', "\n") };
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(MARK)).collect())
}

/// A line without its byte-order marks. If files were joined, any line can begin with one.
pub fn without_mark(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = line.strip_prefix(MARK.as_bytes()) {
        line = rest;
    }
    line
}

/// Reads `input` without its first byte-order mark, and converts it to UTF-8 if it is UTF-16. Other bytes are not changed.
///
/// # Errors
/// Those of `input`, whose first bytes are read at once. A later read fails with [`ErrorKind::InvalidData`] at invalid UTF-16.
pub fn stream<'r>(mut input: impl Read + 'r) -> Result<Box<dyn Read + 'r>> {
    let mut head = Vec::new();
    input.by_ref().take(2).read_to_end(&mut head)?;
    if let Some(unit) = utf16_unit(&head) {
        let mark = 0xfeff;
        let undecoded = if unit([head[0], head[1]]) == mark { Vec::new() } else { head };
        return Ok(Box::new(Utf16 { input, unit, undecoded, decoded: Cursor::default() }));
    }
    if head == MARK.as_bytes()[..2] {
        input.by_ref().take(1).read_to_end(&mut head)?;
    }
    Ok(Box::new(Cursor::new(without_mark(&head).to_vec()).chain(input)))
}

/// Whether a file that begins with `head` is read as UTF-16.
pub fn is_utf16(head: &[u8]) -> bool {
    utf16_unit(head).is_some()
}

/// The byte order, if `bytes` are UTF-16: known from a mark, or from the zero beside an ASCII character.
fn utf16_unit(bytes: &[u8]) -> Option<Unit> {
    match bytes {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
        [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
        _ => None,
    }
}

/// Converts UTF-16 to UTF-8 while it is read.
struct Utf16<R> {
    input: R,
    unit: Unit,
    /// Bytes of `input` that are not converted yet, such as the first half of a character.
    undecoded: Vec<u8>,
    decoded: Cursor<String>,
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        const CHARACTER_BYTES_MAX: usize = 4;
        let invalid = || Error::new(ErrorKind::InvalidData, INVALID_UTF16);
        while self.decoded.position() == self.decoded.get_ref().len() as u64 {
            let units = self.undecoded.as_chunks::<2>().0.iter().copied().map(self.unit);
            let text: String = char::decode_utf16(units).map_while(std::result::Result::ok).collect();
            if !text.is_empty() {
                self.undecoded.drain(..2 * text.encode_utf16().count());
                self.decoded = Cursor::new(text);
            } else if CHARACTER_BYTES_MAX <= self.undecoded.len() {
                return Err(invalid());
            } else {
                let mut chunk = [0; CHUNK_BYTES];
                match self.input.read(&mut chunk)? {
                    0 if self.undecoded.is_empty() => return Ok(0),
                    0 => return Err(invalid()),
                    bytes => self.undecoded.extend_from_slice(&chunk[..bytes]),
                }
            }
        }
        self.decoded.read(buffer)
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
        assert_eq!(decode(marked.repeat(2).as_bytes()), Ok(text.repeat(2)));
    }

    #[test]
    fn a_stream_reads_alike_wherever_it_is_cut() {
        let text = "SET k \u{1f36f}ä\n";
        let marked = format!("{MARK}{text}");
        for bytes in [marked.clone().into_bytes(), utf16(&marked, u16::to_le_bytes), utf16(text, u16::to_be_bytes)] {
            for cut in 0..=bytes.len() {
                let (first, second) = bytes.split_at(cut);
                assert_eq!(
                    std::io::read_to_string(stream(first.chain(second)).unwrap()).unwrap(),
                    text,
                    "cut at {cut}"
                );
            }
        }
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
