//! Divides the line of a large collection in a JSON export into short lines, each with some of its elements.
//!
//! The members of a line may have any order, so it is read twice: first for everything but the elements, then part by part.
//!
//! Deliberately not here: validation. Every byte of the line is in one of the short lines, which are parsed as usual.

use rdb::PART_BYTES;
use std::fs::File;
use std::io::{self, BufRead};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// A line without the elements of its collection, and where these are in the file.
#[derive(Default)]
pub(super) struct LongLine {
    /// The line, with an empty array in place of the elements.
    pub frame: Vec<u8>,
    /// Where the elements belong in `frame`.
    gap: usize,
    /// The offsets of the array's brackets, and of some commas between them.
    cuts: Vec<u64>,
    /// The offset of the next line.
    pub end: u64,
}

impl LongLine {
    /// Reads the line at the offset `start`.
    pub fn read(input: impl BufRead, start: u64) -> io::Result<LongLine> {
        let mut line = LongLine { end: start, ..LongLine::default() };
        let (mut depth, mut array_depth, mut is_quoted, mut is_escaped) = (0i64, None, false, false);
        for byte in input.bytes() {
            let (byte, offset) = (byte?, line.end);
            line.end += 1;
            let mut is_element = array_depth.is_some();
            match byte {
                b'\n' => break,
                _ if is_escaped => is_escaped = false,
                b'"' => is_quoted = !is_quoted,
                _ if is_quoted => is_escaped = byte == b'\\',
                b'[' | b'{' => {
                    depth += 1;
                    if byte == b'[' && line.cuts.is_empty() && line.expects_elements() {
                        (array_depth, line.gap) = (Some(depth), line.frame.len() + 1);
                        line.cuts.push(offset);
                    }
                }
                b']' | b'}' => {
                    if array_depth == Some(depth) {
                        (array_depth, is_element) = (None, false);
                        line.cuts.push(offset);
                    }
                    depth -= 1;
                }
                b',' if array_depth == Some(depth)
                    && line.cuts.last().is_some_and(|cut| cut + PART_BYTES as u64 <= offset) =>
                {
                    line.cuts.push(offset);
                }
                _ => {}
            }
            if !is_element {
                line.frame.push(byte);
            }
        }
        Ok(line)
    }

    fn expects_elements(&self) -> bool {
        let name = self.frame.trim_ascii_end().strip_suffix(b":").map(<[u8]>::trim_ascii_end);
        name.is_some_and(|name| name.ends_with(b"\"value\"") || name.ends_with(b"\"entries\""))
    }

    /// Where the elements of each part are. The frame is parsed with each part, so a long frame gets long parts.
    pub fn parts(&self) -> Vec<Range<u64>> {
        let (step, last) = (1 + self.frame.len() / PART_BYTES, self.cuts.len().saturating_sub(1));
        (0..last).step_by(step).map(|index| self.cuts[index] + 1..self.cuts[last.min(index + step)]).collect()
    }

    /// The line with only these elements.
    pub fn with(&self, file: &File, elements: &Range<u64>) -> io::Result<Vec<u8>> {
        let mut line = self.frame[..self.gap].to_vec();
        line.resize(self.gap + (elements.end - elements.start) as usize, 0);
        file.read_exact_at(&mut line[self.gap..], elements.start)?;
        line.extend_from_slice(&self.frame[self.gap..]);
        Ok(line)
    }
}
