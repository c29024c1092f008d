//! Reads the commands of an append-only file.
//!
//! ```text
//! *3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n …        as clients send them
//! #TS:1700000000\r\n                                 time at which the following commands ran
//! ```
//! Deliberately not here: running them, and what a crash may leave at the end (`torn.rs`).
//!
//! Invariant: memory grows with the bytes that were read, never with an announced length.

use super::torn;
use std::fmt;
use std::io::Read;
use wire::args::{Args, Ranges};
use wire::request::{Limits, Login, Parsed, RequestParser};

/// Bytes read at a time.
const READ_BYTES: usize = 256 << 10;
/// Buffer memory that is kept from one command to the next.
const SPARE_BYTES_MAX: usize = 4 << 20;

/// Why no further command can be read.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The system's error.
    Io(std::io::Error),
    /// The file is damaged: there is no command where one must begin or continue.
    Broken {
        /// Where the broken command begins.
        offset_bytes: u64,
        /// What is wrong.
        what: String,
    },
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReadError::Io(error) => write!(f, "cannot be read: {error}"),
            ReadError::Broken { offset_bytes: 0, what } => write!(f, "is damaged at its beginning: {what}"),
            ReadError::Broken { offset_bytes, what } => write!(
                f,
                "is damaged at byte {offset_bytes}: {what}; `head -c {offset_bytes}` copies the data before the damage"
            ),
        }
    }
}

/// The next item of the file.
pub(super) enum Next<'r> {
    /// A command, and its position in the file.
    Command(u64, Args<'r>),
    /// The end. A crash may have cut off the last command; then zeros may follow it.
    End {
        /// Bytes of the unfinished command and the zeros; 0 if the file ends with a whole command.
        unfinished_bytes: u64,
    },
}

/// Redis writes values above 512 MiB if `proto-max-bulk-len` allows them. They are read, so that only their commands are left
/// out.
const BULK_BYTES_MAX: usize = 1 << 30;

/// Reads commands.
pub(super) struct CommandsReader<R> {
    inner: R,
    buffer: Vec<u8>,
    /// Where the next command begins in the buffer, and where the buffer begins in the file.
    start: usize,
    passed_bytes: u64,
    parser: RequestParser,
    ranges: Ranges,
    limits: Limits,
}

enum Step {
    Command(usize),
    Pass(usize),
    More,
}

impl<R: Read> CommandsReader<R> {
    /// Reads the bytes in `ahead`, then those of `inner`. The first byte is at `offset_bytes` of the file.
    pub(super) fn new(ahead: Vec<u8>, inner: R, offset_bytes: u64) -> Self {
        CommandsReader {
            inner,
            buffer: ahead,
            start: 0,
            passed_bytes: offset_bytes,
            parser: RequestParser::new(),
            ranges: Ranges::new(),
            limits: Limits { bulk_bytes_max: BULK_BYTES_MAX, ..Limits::standard(Login::Done) },
        }
    }

    /// Reads the next command.
    ///
    /// # Cost
    /// Copies only a command that the last read had left unfinished.
    pub(super) fn read_next(&mut self) -> Result<Next<'_>, ReadError> {
        loop {
            match self.step() {
                Ok(Step::Command(bytes)) => {
                    let (begin, at) = (self.start, self.passed_bytes + self.start as u64);
                    self.start += bytes;
                    return Ok(Next::Command(at, self.ranges.args(&self.buffer[begin..self.start])));
                }
                Ok(Step::Pass(bytes)) => self.start += bytes,
                Ok(Step::More) if self.read_more()? => {}
                Ok(Step::More) => return self.end(None),
                Err(what) => return self.end(Some(what)),
            }
        }
    }

    /// The end of the file, if the rest is only what a crash leaves. `problem` says why the next command cannot be
    /// read.
    fn end(&mut self, problem: Option<String>) -> Result<Next<'static>, ReadError> {
        let rest = &self.buffer[self.start..];
        let written_bytes = rest.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let buffered_bytes = rest.len() as u64;
        let zero_bytes = zeros(&mut self.inner).map_err(ReadError::Io)?;
        let rest = &self.buffer[self.start..];
        let has_zeros = written_bytes < rest.len() || zero_bytes.is_some_and(|bytes| 0 < bytes);
        let damage = match (zero_bytes, problem) {
            _ if torn::has_lost_cr(rest) => Some(torn::LOST_CR.to_owned()),
            (Some(_), None) => torn::damage(&rest[..written_bytes]),
            (Some(_), Some(problem)) if has_zeros => torn::damage(&rest[..written_bytes]).and(Some(problem)),
            (_, problem) => problem,
        };
        match damage {
            None => Ok(Next::End { unfinished_bytes: buffered_bytes + zero_bytes.unwrap_or(0) }),
            Some(what) => Err(ReadError::Broken { offset_bytes: self.passed_bytes + self.start as u64, what }),
        }
    }

    fn step(&mut self) -> Result<Step, String> {
        let unread = &self.buffer[self.start..];
        match unread.first() {
            None => Ok(Step::More),
            Some(b'#') => {
                Ok(unread.iter().position(|byte| *byte == b'\n').map_or(Step::More, |end| Step::Pass(end + 1)))
            }
            Some(b'*') => match self.parser.parse(unread, &self.limits, &mut self.ranges) {
                Ok(Parsed::Command { bytes }) => Ok(Step::Command(bytes)),
                Ok(Parsed::Empty { .. }) => Err("a command without arguments".to_owned()),
                Ok(Parsed::Incomplete { .. }) => Ok(Step::More),
                Err(error) => Err(error.to_string()),
            },
            Some(byte) => Err(format!("a command cannot begin with {:?}", char::from(*byte))),
        }
    }

    /// Reads more bytes after those of the incomplete command. Returns false at the end of the file.
    fn read_more(&mut self) -> Result<bool, ReadError> {
        self.buffer.drain(..self.start);
        self.passed_bytes += self.start as u64;
        self.start = 0;
        if self.buffer.len() < SPARE_BYTES_MAX {
            self.buffer.shrink_to(SPARE_BYTES_MAX);
        }
        let read = (&mut self.inner).take(READ_BYTES as u64).read_to_end(&mut self.buffer);
        read.map(|read| 0 < read).map_err(ReadError::Io)
    }
}

/// The number of zeros in the rest of `inner`; `None` if there is any other byte.
fn zeros(inner: &mut impl Read) -> std::io::Result<Option<u64>> {
    let (mut count, mut buffer) = (0, vec![0; READ_BYTES]);
    loop {
        match inner.read(&mut buffer)? {
            0 => return Ok(Some(count)),
            read if buffer[..read].iter().any(|byte| *byte != 0) => return Ok(None),
            read => count += read as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The commands in `bytes`, read in chunks, and the bytes left over at the end.
    fn commands(bytes: &[u8], ahead_bytes: usize) -> Result<(Vec<String>, u64), ReadError> {
        let (ahead, rest) = bytes.split_at(ahead_bytes.min(bytes.len()));
        let mut reader = CommandsReader::new(ahead.to_vec(), rest, 100);
        let mut all = Vec::new();
        loop {
            match reader.read_next()? {
                Next::Command(at, args) => {
                    let words: Vec<_> = args.iter().map(String::from_utf8_lossy).collect();
                    all.push(format!("{at} {}", words.join(" ")));
                }
                Next::End { unfinished_bytes } => return Ok((all, unfinished_bytes)),
            }
        }
    }

    const TWO: &[u8] =
        b"#TS:1700000000\r\n*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n#x\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\n\r\n\r\n";

    #[test]
    fn commands_and_annotations_are_told_apart_wherever_the_bytes_are_cut() {
        for ahead_bytes in 0..=TWO.len() {
            let (all, left) = commands(TWO, ahead_bytes).unwrap();
            assert_eq!(all, ["116 SELECT 0", "142 SET k \r\n"]);
            assert_eq!(left, 0);
        }
    }

    #[test]
    fn an_unfinished_end_is_measured_and_anything_else_refused() {
        for cut in 43..TWO.len() {
            let (all, left) = commands(&TWO[..cut], 0).unwrap();
            assert_eq!((all.len(), left), (1, cut as u64 - 42), "cut at {cut}");
        }
        for bytes in [&b"SET k v\r\n"[..], b"*1\r\n+PING\r\n", b"*0\r\n", b"*-1\r\n", b"*x\r\n", b"\0\0\0*"] {
            assert!(matches!(commands(bytes, 0), Err(ReadError::Broken { offset_bytes: 100, .. })), "{bytes:?}");
        }
    }

    #[test]
    fn zeros_behind_the_last_byte_written_belong_to_the_unfinished_end() {
        for zero_bytes in [1, 9, 3 * READ_BYTES] {
            for cut in 42..=TWO.len() {
                let bytes = [&TWO[..cut], &vec![0; zero_bytes]].concat();
                let (all, left) = commands(&bytes, 50).unwrap();
                let (count, whole_bytes) = if cut == TWO.len() { (2, cut) } else { (1, 42) };
                assert_eq!((all.len(), left), (count, (bytes.len() - whole_bytes) as u64), "cut at {cut}");
            }
            let followed = [&TWO[..60], &vec![0; zero_bytes], b"x"].concat();
            assert!(commands(&followed, 0).is_err());
        }
    }

    #[test]
    fn no_damaged_length_gives_up_the_commands_behind_it() {
        let command = b"*3\r\n$3\r\nSET\r\n$5\r\nkey:1\r\n$5\r\nvalue\r\n";
        let whole = command.repeat(1000);
        for at in (0..command.len()).filter(|at| command[*at].is_ascii_digit() && *at != 21) {
            for digits in ["0", "9", "4000", "99999999"] {
                let at = 500 * command.len() + at;
                let damaged = [&whole[..at], digits.as_bytes(), &whole[at + 1..]].concat();
                let found = commands(&damaged, 0);
                assert!(matches!(found, Err(ReadError::Broken { .. })), "{digits} at {at}: {found:?}");
            }
        }
    }
}
