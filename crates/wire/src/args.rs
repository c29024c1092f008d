//! The arguments of one command: their positions in the receive buffer, and access to them.
//!
//! Deliberately without copies: [`Ranges`] only stores positions in the connection's receive buffer, so a command runs
//! on the received bytes. The exception is a command typed by hand with quotes: its unquoted arguments are kept in a
//! side buffer.
//!
//! Invariants:
//! - Every range is inside the bytes from which it was parsed: the command's own bytes, or the side buffer.
//! - Ranges are relative to the first byte of the command, so the buffer can move between calls.

/// Ranges whose memory is kept between commands. A longer list is freed when the next command begins.
const RANGES_KEPT_COUNT_MAX: usize = 1024;
/// Memory of the side buffer that is kept between commands.
const INLINE_KEPT_BYTES_MAX: usize = 16 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArgRange {
    pub offset: usize,
    pub bytes: usize,
}

/// The positions of one command's arguments. `RequestParser::parse` fills it, and it is reused for the next command.
///
/// # Cost
/// 16 bytes for each argument. They are allocated as arguments arrive, not when a client announces a number.
#[derive(Debug, Default)]
pub struct Ranges {
    places: Vec<ArgRange>,
    /// The unquoted arguments of an inline command, one after the other. Empty for any other command.
    unquoted: Vec<u8>,
    is_inline: bool,
}

impl Ranges {
    /// An empty list; allocates nothing.
    pub fn new() -> Self {
        Ranges::default()
    }

    /// Number of arguments, including the command's name.
    #[inline]
    pub fn count(&self) -> usize {
        self.places.len()
    }

    /// The arguments. `command` must begin with the first byte of the command, as it did for the parser, and have at
    /// least the bytes that `Parsed::Command` reported.
    ///
    /// # Panics
    /// When an argument is read for which `command` is too short.
    #[inline]
    pub fn args<'a>(&'a self, command: &'a [u8]) -> Args<'a> {
        let source = if self.is_inline { &self.unquoted[..] } else { command };
        Args { source, places: &self.places }
    }

    /// Begins a command whose arguments are stored here. Add each of them with [`Ranges::add`], and read them with
    /// `args(&[])`.
    pub fn begin_own(&mut self) {
        self.begin();
        self.begin_inline();
    }

    /// Adds an argument after [`Ranges::begin_own`].
    pub fn add(&mut self, arg: &[u8]) {
        let offset = self.unquoted.len();
        self.unquoted.extend_from_slice(arg);
        self.push_inline(offset);
    }

    /// Begins a command whose arguments are in a buffer of the caller. Add each of them with [`Ranges::place`].
    pub fn begin_placed(&mut self) {
        self.begin();
    }

    /// Adds the argument at `offset` in the caller's buffer, after [`Ranges::begin_placed`].
    pub fn place(&mut self, offset: usize, bytes: usize) {
        assert!(!self.is_inline, "a command's arguments lie in one place");
        self.push(offset, bytes);
    }

    /// Removes the previous command.
    #[inline]
    pub(crate) fn begin(&mut self) {
        self.places.clear();
        if self.places.capacity() > RANGES_KEPT_COUNT_MAX {
            self.places.shrink_to(RANGES_KEPT_COUNT_MAX);
        }
        if self.is_inline {
            self.begin_after_inline();
        }
    }

    #[cold]
    fn begin_after_inline(&mut self) {
        self.is_inline = false;
        self.unquoted.clear();
        self.unquoted.shrink_to(INLINE_KEPT_BYTES_MAX);
    }

    #[inline]
    pub(crate) fn push(&mut self, offset: usize, bytes: usize) {
        self.places.push(ArgRange { offset, bytes });
    }

    /// From here on, until the next `begin`, arguments are in the side buffer.
    pub(crate) fn begin_inline(&mut self) -> &mut Vec<u8> {
        assert!(self.places.is_empty(), "an inline command starts without arguments");
        self.is_inline = true;
        &mut self.unquoted
    }

    /// Adds the argument that was appended to the side buffer from `offset` on.
    pub(crate) fn push_inline(&mut self, offset: usize) {
        assert!(self.is_inline);
        self.push(offset, self.unquoted.len() - offset);
    }

    pub(crate) fn unquoted(&mut self) -> &mut Vec<u8> {
        &mut self.unquoted
    }
}

/// The arguments of one command; the first is its name. Cheap to copy.
#[derive(Clone, Copy)]
pub struct Args<'a> {
    source: &'a [u8],
    places: &'a [ArgRange],
}

impl<'a> Args<'a> {
    /// Number of arguments, including the command's name.
    #[inline]
    pub fn count(&self) -> usize {
        self.places.len()
    }

    /// The argument at `index`, where 0 is the command's name; `None` if there is none.
    #[inline]
    pub fn nth(&self, index: usize) -> Option<&'a [u8]> {
        self.places.get(index).map(|range| self.bytes_of(*range))
    }

    /// The argument at `index`, which must exist according to the command's arity.
    ///
    /// # Panics
    /// If there is no such argument.
    #[inline]
    pub fn at(&self, index: usize) -> &'a [u8] {
        self.bytes_of(self.places[index])
    }

    /// The end of the last argument in its buffer, which is roughly the size of all arguments. A body over HTTP comes
    /// first in its buffer, so arguments behind it are not counted if the body is the last argument.
    #[inline]
    pub fn source_bytes(&self) -> usize {
        self.places.last().map_or(0, |last| last.offset + last.bytes)
    }

    /// The size of the buffers that hold the arguments. The arguments do not overlap, so together they are no longer
    /// than this.
    #[inline]
    pub fn within_bytes(&self) -> usize {
        self.source.len()
    }

    /// The arguments from `index` on; empty if there are fewer.
    #[inline]
    #[must_use]
    pub fn skip(&self, index: usize) -> Args<'a> {
        Args { source: self.source, places: self.places.get(index..).unwrap_or_default() }
    }

    /// The first `count` arguments; all if there are fewer.
    #[inline]
    #[must_use]
    pub fn take(&self, count: usize) -> Args<'a> {
        Args { source: self.source, places: self.places.get(..count).unwrap_or(self.places) }
    }

    /// All arguments in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + Clone + use<'a> {
        let args = *self;
        self.places.iter().map(move |range| args.bytes_of(*range))
    }

    #[inline]
    fn bytes_of(&self, range: ArgRange) -> &'a [u8] {
        &self.source[range.offset..range.offset + range.bytes]
    }
}

impl std::fmt::Debug for Args<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter().map(|arg| arg.escape_ascii().to_string())).finish()
    }
}

/// Copies of the arguments of several commands, for commands that run later.
///
/// # Cost
/// Two allocations for all commands together, and beside the bytes 16 bytes for each argument and 8 for each command.
#[derive(Clone, Debug, Default)]
pub struct ArgsQueue {
    bytes: Vec<u8>,
    places: Vec<ArgRange>,
    /// Where the ranges of each command end.
    ends: Vec<usize>,
}

impl ArgsQueue {
    /// Adds the arguments of another command.
    pub fn push<'a>(&mut self, args: impl IntoIterator<Item = &'a [u8]>) {
        for arg in args {
            self.places.push(ArgRange { offset: self.bytes.len(), bytes: arg.len() });
            self.bytes.extend_from_slice(arg);
        }
        self.ends.push(self.places.len());
    }

    /// As [`ArgsQueue::push`], but with one copy, which includes the bytes between the arguments.
    #[inline]
    pub fn push_with_source(&mut self, args: &Args<'_>) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(args.source);
        self.places.extend(args.places.iter().map(|place| ArgRange { offset: start + place.offset, ..*place }));
        self.ends.push(self.places.len());
    }

    /// Removes all commands, and keeps the memory.
    #[inline]
    pub fn reset(&mut self) {
        self.bytes.clear();
        self.places.clear();
        self.ends.clear();
    }

    /// Number of commands.
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// The arguments of command `index`, counted from 0.
    ///
    /// # Panics
    /// If there is no such command.
    pub fn args(&self, index: usize) -> Args<'_> {
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        Args { source: &self.bytes, places: &self.places[start..self.ends[index]] }
    }

    /// Memory that the copies need.
    pub fn bytes(&self) -> usize {
        self.bytes.len() + self.places.len() * size_of::<ArgRange>() + self.ends.len() * size_of::<usize>()
    }

    /// Removes all commands and frees their memory.
    pub fn clear(&mut self) {
        *self = ArgsQueue::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_arguments_are_those_that_were_pushed() {
        let mut queue = ArgsQueue::default();
        let commands: [&[&[u8]]; 4] = [&[b"set", b"k", b""], &[b"ping"], &[], &[b"get", b"k"]];
        for command in commands {
            queue.push(command.iter().copied());
        }
        assert_eq!(queue.count(), 4);
        for (index, command) in commands.iter().enumerate() {
            assert_eq!(queue.args(index).iter().collect::<Vec<_>>(), *command);
        }
        assert_eq!(queue.bytes(), 12 + 6 * 16 + 4 * 8);
        queue.clear();
        assert_eq!((queue.count(), queue.bytes()), (0, 0));
    }

    #[test]
    fn arguments_are_read_from_the_command_bytes() {
        let mut ranges = Ranges::new();
        ranges.push(2, 3);
        ranges.push(0, 0);
        let args = ranges.args(b"..get");
        assert_eq!(args.count(), 2);
        assert_eq!(args.nth(0), Some(&b"get"[..]));
        assert_eq!(args.at(1), b"");
        assert_eq!(args.nth(2), None);
        assert_eq!(args.skip(1).iter().collect::<Vec<_>>(), [b""]);
        assert_eq!(args.skip(9).count(), 0);
        assert_eq!(format!("{args:?}"), r#"["get", ""]"#);
    }

    #[test]
    fn arguments_can_be_given_one_by_one() {
        let mut ranges = Ranges::new();
        for round in 0..2 {
            ranges.begin_own();
            ranges.add(b"get");
            ranges.add(b"");
            ranges.add(&[b'0' + round]);
            assert_eq!(ranges.args(&[]).iter().collect::<Vec<_>>(), [&b"get"[..], b"", &[b'0' + round]]);
        }
    }

    #[test]
    fn a_huge_list_is_given_back_when_the_next_command_begins() {
        let mut ranges = Ranges::new();
        for _ in 0..RANGES_KEPT_COUNT_MAX * 4 {
            ranges.push(0, 0);
        }
        ranges.begin();
        assert_eq!(ranges.count(), 0);
        assert!(ranges.places.capacity() <= RANGES_KEPT_COUNT_MAX);
        ranges.begin_inline().resize(INLINE_KEPT_BYTES_MAX * 4, b'x');
        ranges.begin();
        assert!(ranges.unquoted.capacity() <= INLINE_KEPT_BYTES_MAX);
    }
}
