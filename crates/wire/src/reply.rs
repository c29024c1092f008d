//! Writes replies in RESP2 or RESP3.
//!
//! Deliberately not here: the contents of replies. The writer does not check that an array receives as many elements as
//! its header announces; each command's golden test does.
//!
//! RESP2 lacks some types. They are replaced as in Redis:
//!
//! | reply       | RESP3                    | RESP2                        |
//! |-------------|--------------------------|------------------------------|
//! | null        | `_\r\n`                  | `$-1\r\n` or `*-1\r\n`       |
//! | boolean     | `#t\r\n`                 | `:1\r\n`                     |
//! | double      | `,1.5\r\n`               | bulk `1.5`                   |
//! | big number  | `(123…\r\n`              | bulk `123…`                  |
//! | verbatim    | `=7\r\ntxt:abc\r\n`      | bulk `abc`                   |
//! | map of n    | `%n\r\n`                 | `*2n\r\n`                    |
//! | set, push   | `~n\r\n`, `>n\r\n`       | `*n\r\n`                     |
//! | attribute   | `\|n\r\n` …              | nothing                      |
//! | bulk error  | `!n\r\n…`                | `-…\r\n`                     |
//!
//! # Invariants
//! - No text can end a line early. In simple strings and errors, line ends are replaced by spaces.
//! - Once a reply is refused, only an error can make its buffer grow.
//!
//! Source: <https://redis.io/docs/latest/develop/reference/protocol-spec/>, behaviour of Redis 7.2 `addReply*`.

use crate::reply_memory::{Refusable, ReplyMemory};
use base::SharedBytes;
use base::number::{NumberText, format_f64};

/// Longest header: a marker, an `i64` and a line end.
const HEADER_BYTES_MAX: usize = 1 + base::number::I64_TEXT_BYTES_MAX + 2;

/// The protocol version of a connection: 2, until the client requests 3 with `HELLO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The only version up to Redis 5.
    Resp2,
    /// Adds typed replies and pushes.
    Resp3,
}

/// A position in the replies, to insert a header there or to remove everything behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Mark(usize);

/// Large strings that belong to replies but are not copied into the buffer. Each is sent between two bytes of the
/// buffer.
///
/// Invariant: positions ascend, and belong to the buffer to which the replies are written.
#[derive(Debug, Default)]
pub struct Apart {
    parts: Vec<(usize, SharedBytes)>,
    bytes: usize,
    is_wanted: bool,
}

impl Apart {
    /// Sets whether the code that sends the buffer also sends these strings. If not, strings are copied into the
    /// buffer.
    pub fn want(&mut self, is_wanted: bool) {
        self.is_wanted = is_wanted;
    }

    /// Whether strings may be kept here.
    pub fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Total size of the strings.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the strings out. Each has the position of the buffer's byte that follows it.
    pub fn take(&mut self) -> Vec<(usize, SharedBytes)> {
        self.bytes = 0;
        std::mem::take(&mut self.parts)
    }

    fn push(&mut self, at: usize, bytes: &SharedBytes) {
        self.bytes += bytes.len();
        self.parts.push((at, bytes.clone()));
    }

    /// Removes the strings at position `at` and behind it, when the buffer is cut there.
    #[inline]
    pub fn truncate(&mut self, at: usize) {
        while let Some((_, bytes)) = self.parts.pop_if(|(place, _)| at <= *place) {
            self.bytes -= bytes.len();
        }
    }
}

/// Appends replies to a connection's buffer.
#[derive(Debug)]
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    apart: Option<&'a mut Apart>,
    memory: Option<&'a mut ReplyMemory>,
    refusable: Refusable,
    is_refused: bool,
    /// An earlier nested command was a write.
    has_written: bool,
    /// A script reads the replies, so they are not output.
    is_for_script: bool,
}

impl<'a> Reply<'a> {
    /// Appends to `out`.
    #[inline]
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        Reply {
            out,
            protocol,
            apart: None,
            memory: None,
            refusable: Refusable::Never,
            has_written: false,
            is_refused: false,
            is_for_script: false,
        }
    }

    /// As [`Reply::new`], but large strings are put into `apart` instead of being copied.
    #[inline]
    pub fn with_apart(out: &'a mut Vec<u8>, protocol: Protocol, apart: &'a mut Apart) -> Self {
        Reply { apart: Some(apart), ..Reply::new(out, protocol) }
    }

    /// This writer with a limit on its memory. With `may_refuse`, elements beyond the limit are left out, and the caller must
    /// check [`Reply::is_refused`].
    #[inline]
    #[must_use]
    pub fn limited(self, memory: &'a mut ReplyMemory, may_refuse: bool) -> Self {
        Reply {
            memory: Some(memory),
            refusable: if may_refuse { Refusable::WhenFull } else { Refusable::Never },
            ..self
        }
    }

    /// Begins the reply to a nested command; see [`Reply::limited`].
    #[inline]
    pub fn begin_nested(&mut self, may_refuse: bool) {
        self.refusable = match (may_refuse, self.has_written) {
            (false, _) => Refusable::Never,
            (true, false) => Refusable::WhenFull,
            (true, true) => Refusable::WhenTooLarge,
        };
    }

    /// Lets elements be left out from now on if they would exhaust the process. The caller must check [`Reply::is_refused`] before it
    /// makes a change that cannot be undone.
    #[inline]
    pub fn begin_draft(&mut self) {
        if self.refusable == Refusable::Never {
            self.refusable = Refusable::WhenExhausted;
        }
    }

    /// Undoes [`Reply::begin_draft`].
    #[inline]
    pub fn end_draft(&mut self) {
        if self.refusable == Refusable::WhenExhausted {
            self.refusable = Refusable::Never;
        }
    }

    /// Lets a reply that may not be refused be incomplete if it would exhaust the process. The caller must check [`Reply::take_loss`].
    pub fn allow_loss(&mut self) {
        self.memory.iter_mut().for_each(|memory| memory.may_lose = true);
    }

    /// Whether the replies since the last call are incomplete, although they were not refused. They must be replaced by an error.
    pub fn take_loss(&mut self) -> bool {
        self.memory.as_mut().is_some_and(|memory| std::mem::take(&mut memory.is_lost))
    }

    /// Whether the node that receives the replies has memory for `bytes` more.
    pub fn fits_receiver(&self, bytes: usize) -> bool {
        self.is_for_script
            || self.memory.as_ref().is_none_or(|memory| memory.fits_receiver(self.output_bytes().saturating_add(bytes)))
    }

    fn output_bytes(&self) -> usize {
        self.out.len() + self.apart.as_ref().map_or(0, |apart| apart.bytes)
    }

    /// How often a reply is in memory before it is sent. A protocol other than RESP copies it.
    pub fn copy_count(&self) -> usize {
        1 + self.memory.as_ref().map_or(0, |memory| memory.copy_count)
    }

    /// Ends the reply to a nested command.
    #[inline]
    pub fn end_nested(&mut self, is_write: bool) {
        (self.refusable, self.is_refused) = (Refusable::Never, false);
        self.has_written |= is_write;
    }

    /// Whether a reply has exceeded `client-output-buffer-limit`, so that the client will get none at all.
    pub fn is_over_output_limit(&self) -> bool {
        self.memory.as_ref().is_some_and(|memory| memory.is_over_output_limit(|| 0))
    }

    /// Writes to `out` from now on, for a script, within the same limit. Returns what [`Reply::restore`] needs.
    #[inline]
    #[must_use]
    pub fn redirect(&mut self, out: &'a mut Vec<u8>, protocol: Protocol) -> Self {
        let (memory, has_written) = (self.memory.take(), self.has_written);
        std::mem::replace(self, Reply { memory, has_written, is_for_script: true, ..Reply::new(out, protocol) })
    }

    /// Undoes [`Reply::redirect`].
    #[inline]
    pub fn restore(&mut self, earlier: Self) {
        *self = Reply { memory: self.memory.take(), has_written: self.has_written, ..earlier };
    }

    /// Whether the reply is incomplete for lack of memory. It must be replaced by an error.
    #[inline]
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Whether the connection could reserve this much more memory for the work of a command.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.reservation().resize(bytes))
    }

    /// Whether this much would fit if no other connection had any memory, and values spilled.
    pub fn could_fit(&self, bytes: usize) -> bool {
        self.memory.as_ref().is_none_or(|memory| memory.reservation.could_fit(bytes))
    }

    /// Announces strings of `bytes`, of which `copied_bytes` go into the buffer. Returns false if the reply is refused.
    pub fn announce(&mut self, bytes: usize, copied_bytes: usize) -> bool {
        self.reserve(bytes, copied_bytes, 0) || !self.is_refused
    }

    #[cold]
    fn reserve_string(&mut self, bytes: usize) -> bool {
        if let Some(memory) = &mut self.memory {
            memory.largest_bytes = memory.largest_bytes.max(bytes);
        }
        self.reserve(bytes, bytes, 0)
    }

    /// As [`Reply::raw`], for the result of a script. It may be refused unless a write has run; see [`Reply::limited`]. With
    /// `is_draft`, it may be even then; see [`Reply::begin_draft`].
    #[inline]
    pub fn script_result(&mut self, replies: &[u8], is_draft: bool) {
        self.begin_nested(!self.has_written);
        if is_draft {
            self.begin_draft();
        }
        if self.out.len() + replies.len() <= budget::UNCOUNTED_BYTES_MAX
            || self.reserve(replies.len(), replies.len(), 0)
        {
            self.raw(replies);
        }
    }

    #[cold]
    fn reserve(&mut self, bytes: usize, copied_bytes: usize, outside_bytes: usize) -> bool {
        let output_bytes = self.output_bytes() + bytes;
        let Some(memory) = &mut self.memory else { return true };
        if !self.is_refused && self.refusable.is_limited() && !self.is_for_script && !memory.allows_output(output_bytes)
        {
            return self.refuse();
        }
        if !self.enlarge(bytes, copied_bytes) {
            return false;
        }
        let (end, refusable) = (self.out.len() + copied_bytes, self.refusable);
        self.memory.as_mut().is_some_and(|memory| memory.cover(end, outside_bytes, refusable)) || self.refuse()
    }

    /// Makes room for `bytes` of output, of which `copied_bytes` go into the buffer. Returns false if they must be left out.
    #[cold]
    fn enlarge(&mut self, bytes: usize, copied_bytes: usize) -> bool {
        let may_refuse = self.refusable != Refusable::Never;
        let is_deliverable = !may_refuse || self.fits_receiver(bytes);
        let Some(memory) = &mut self.memory else { return true };
        if self.is_refused || memory.is_lost {
            return false;
        }
        memory.has_exceeded_receiver |= !is_deliverable;
        let is_measured = may_refuse || memory.may_lose;
        is_deliverable && memory.enlarge(self.out, copied_bytes, is_measured) || self.refuse()
    }

    /// Notes that the reply is incomplete. Returns false.
    #[cold]
    fn refuse(&mut self) -> bool {
        let Some(memory) = &mut self.memory else { return false };
        if self.refusable == Refusable::Never {
            memory.is_lost = true;
        } else {
            self.is_refused = true;
        }
        // The error that replaces it must not double the buffer.
        memory.enlarge(self.out, 0, false);
        false
    }

    /// The capacity that the buffer has left. `Vec` computes the same before it appends, so a test of it is free.
    #[inline]
    fn spare_bytes(&self) -> usize {
        self.out.capacity().wrapping_sub(self.out.len())
    }

    /// Makes room for an element. Returns false if it must be left out. The limits of connections count elements other than bulk
    /// strings only afterwards.
    #[inline]
    fn make_room(&mut self, bytes: usize) -> bool {
        bytes <= self.spare_bytes() || self.enlarge(bytes, bytes)
    }

    /// The version replies are written in.
    #[inline]
    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Changes the version of the following replies. `HELLO` does this before its own reply.
    pub fn switch(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    /// `+OK`.
    #[inline]
    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// A simple string; line ends become spaces.
    #[inline]
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    /// A simple string of any bytes; line ends become spaces.
    #[inline]
    pub fn simple_bytes(&mut self, text: &[u8]) {
        self.line(b'+', text);
    }

    /// An error. `message` begins with its code (`ERR …`, `WRONGTYPE …`). Line ends at its start and end are removed,
    /// those inside become spaces. All other bytes are sent as they are.
    pub fn error(&mut self, message: impl AsRef<[u8]>) {
        let text = trim_line_ends(message.as_ref());
        // It may replace a refused reply, so it is never left out.
        self.out.reserve(text.len() + 3);
        self.line(b'-', text);
    }

    /// An integer.
    #[inline]
    pub fn integer(&mut self, value: i64) {
        if let Ok(value) = u64::try_from(value) {
            return self.header(b':', value);
        }
        let text = base::number::format_i64(value);
        self.line_number(b':', &text);
    }

    /// A count as an integer. Counts of things in memory are always below 2^63.
    #[inline]
    pub fn count(&mut self, value: usize) {
        self.header(b':', value as u64);
    }

    /// A bulk string of any bytes.
    #[inline]
    pub fn bulk(&mut self, bytes: &[u8]) {
        let end = self.out.len() + bytes.len();
        if budget::UNCOUNTED_BYTES_MAX < end
            && self.memory.as_ref().is_some_and(|memory| memory.covered_bytes < end)
            && !self.reserve_string(bytes.len())
        {
            return;
        }
        // A length can be covered although this buffer lacks the capacity, because a script's commands have buffers of their own.
        let encoded_bytes = HEADER_BYTES_MAX + bytes.len() + 2;
        if !self.make_room(encoded_bytes) {
            return;
        }
        self.out.reserve(encoded_bytes);
        self.header(b'$', bytes.len() as u64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A large bulk string. It is not copied if [`Apart`] is in use. No header may be inserted before it afterwards.
    #[cold]
    pub fn bulk_shared(&mut self, bytes: &SharedBytes) {
        if !self.apart.as_ref().is_some_and(|apart| apart.is_wanted) {
            return self.bulk(bytes);
        }
        // The reply keeps the value in memory, even if its key spills or changes.
        let share = self.memory.as_ref().map_or(0, |memory| memory.share_of(bytes.len(), bytes.owner_count().pow(2)));
        if !self.reserve(bytes.len(), 0, share) {
            return;
        }
        self.out.reserve(HEADER_BYTES_MAX + 2);
        self.header(b'$', bytes.len() as u64);
        if let Some(apart) = &mut self.apart {
            apart.push(self.out.len(), bytes);
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// Moves everything since `mark` out of the buffer, except for the last byte, which marks the position. Does
    /// nothing if [`Apart`] is not in use. The mark stays valid: [`Reply::rewind`] also removes what was moved.
    ///
    /// # Cost
    /// One copy. The buffer keeps its memory.
    pub fn put_aside(&mut self, mark: Mark) {
        let Some(apart) = self.apart.as_mut().filter(|apart| apart.is_wanted) else { return };
        let Some(end) = self.out.len().checked_sub(1).filter(|end| mark.0 < *end) else { return };
        apart.push(mark.0, &SharedBytes::from(self.out[mark.0..end].to_vec()));
        self.out.drain(mark.0..end);
        self.reserve(0, 0, end - mark.0);
    }

    /// An integer as a bulk string, as GET returns a value that is stored as an integer.
    #[inline]
    pub fn bulk_integer(&mut self, value: i64) {
        self.bulk(&base::number::format_i64(value));
    }

    /// A double as a bulk string, in both versions.
    pub fn bulk_double(&mut self, value: f64) {
        self.bulk(&format_f64(value));
    }

    /// Null.
    #[inline]
    pub fn null(&mut self) {
        self.raw(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Null in place of an array.
    pub fn null_array(&mut self) {
        self.raw(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    /// Begins an array; `count` replies follow.
    #[inline]
    pub fn array(&mut self, count: usize) {
        self.header(b'*', count as u64);
    }

    /// Begins a map; `count` pairs of replies follow.
    pub fn map(&mut self, count: usize) {
        match self.protocol {
            Protocol::Resp2 => self.header(b'*', count as u64 * 2),
            Protocol::Resp3 => self.header(b'%', count as u64),
        }
    }

    /// Begins a set; `count` replies follow.
    pub fn set(&mut self, count: usize) {
        self.header(self.marker_or_array(b'~'), count as u64);
    }

    /// Begins a push, which is not a reply to a command; `count` replies follow.
    pub fn push(&mut self, count: usize) {
        self.header(self.marker_or_array(b'>'), count as u64);
    }

    /// Writes attributes in front of the reply that they describe. `pairs` writes `count` pairs of replies. RESP2 has
    /// no attributes, so there `pairs` is not called.
    pub fn attribute(&mut self, count: usize, pairs: impl FnOnce(&mut Self)) {
        if self.protocol == Protocol::Resp3 {
            self.header(b'|', count as u64);
            pairs(self);
        }
    }

    /// A double in the form of [`format_f64`].
    pub fn double(&mut self, value: f64) {
        self.double_text(&format_f64(value));
    }

    /// A double that is text already.
    pub fn double_text(&mut self, text: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(text),
            Protocol::Resp3 => self.line(b',', text),
        }
    }

    /// A boolean.
    pub fn boolean(&mut self, value: bool) {
        self.raw(match (self.protocol, value) {
            (Protocol::Resp2, true) => b":1\r\n",
            (Protocol::Resp2, false) => b":0\r\n",
            (Protocol::Resp3, true) => b"#t\r\n",
            (Protocol::Resp3, false) => b"#f\r\n",
        });
    }

    /// An integer of any size, `digits` with an optional sign.
    pub fn big_number(&mut self, digits: &[u8]) {
        match self.protocol {
            Protocol::Resp2 => self.bulk(digits),
            Protocol::Resp3 => self.line(b'(', digits),
        }
    }

    /// Text for people. `format` is three letters such as `txt` or `mkd`.
    pub fn verbatim(&mut self, format: [u8; 3], text: &[u8]) {
        if self.protocol == Protocol::Resp2 {
            return self.bulk(text);
        }
        if !self.make_room(HEADER_BYTES_MAX + text.len() + 6) {
            return;
        }
        self.header(b'=', text.len() as u64 + 4);
        self.out.extend_from_slice(&format);
        self.out.push(b':');
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// An error that may contain line ends. Redis never sends one to clients; nodes use it between each other.
    pub fn bulk_error(&mut self, message: &[u8]) {
        if self.protocol == Protocol::Resp2 {
            return self.error(message);
        }
        self.out.reserve(HEADER_BYTES_MAX + message.len() + 2);
        self.header(b'!', message.len() as u64);
        self.out.extend_from_slice(message);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Complete replies that are encoded already.
    #[inline]
    pub fn raw(&mut self, replies: &[u8]) {
        if replies.len() <= self.spare_bytes() {
            self.out.extend_from_slice(replies);
        } else {
            self.raw_beyond_capacity(replies);
        }
    }

    #[cold]
    fn raw_beyond_capacity(&mut self, replies: &[u8]) {
        if self.make_room(replies.len()) {
            self.out.extend_from_slice(replies);
        }
    }

    /// Whether the buffer is empty.
    pub fn is_first(&self) -> bool {
        self.out.is_empty()
    }

    /// The position of the next reply.
    #[inline]
    pub fn mark(&self) -> Mark {
        Mark(self.out.len())
    }

    /// Removes everything since `mark`.
    pub fn rewind(&mut self, mark: Mark) {
        assert!(mark.0 <= self.out.len(), "a mark stays valid while replies are only added");
        self.out.truncate(mark.0);
        if let Some(apart) = &mut self.apart {
            apart.truncate(mark.0);
            if let Some(memory) = &mut self.memory {
                memory.outside_bytes = memory.outside_bytes.min(apart.bytes);
            }
        }
    }

    /// The bytes written since `mark`.
    #[inline]
    pub fn since(&self, mark: Mark) -> &[u8] {
        &self.out[mark.0..]
    }

    /// All bytes in the buffer, also those of earlier replies. `None` if large strings are kept apart.
    pub fn written(&self) -> Option<&[u8]> {
        self.apart.as_ref().is_none_or(|apart| apart.bytes == 0).then_some(self.out)
    }

    /// Turns the `count` replies written since `mark` into an array.
    /// # Cost
    /// Moves the bytes since `mark` once. In nested arrays, bytes move once for each level.
    pub fn array_since(&mut self, mark: Mark, count: usize) {
        self.header_since(mark, |reply| reply.array(count));
    }

    /// Turns the `count` pairs of replies written since `mark` into a map. Costs the same as `array_since`.
    pub fn map_since(&mut self, mark: Mark, count: usize) {
        self.header_since(mark, |reply| reply.map(count));
    }

    /// Turns the `count` replies written since `mark` into a set. Costs the same as `array_since`.
    pub fn set_since(&mut self, mark: Mark, count: usize) {
        self.header_since(mark, |reply| reply.set(count));
    }

    /// Inserts what `header` writes before everything since `mark`. Costs the same as `array_since`.
    pub fn header_since(&mut self, mark: Mark, header: impl FnOnce(&mut Self)) {
        assert!(mark.0 <= self.out.len(), "a mark stays valid while replies are only added");
        let is_before_all = |apart: &Apart| apart.parts.last().is_none_or(|(at, _)| *at <= mark.0);
        assert!(self.apart.as_ref().is_none_or(|apart| is_before_all(apart)), "what is kept apart keeps its place");
        let body_end = self.out.len();
        header(self);
        let header_bytes = self.out.len() - body_end;
        self.out[mark.0..].rotate_right(header_bytes);
    }

    fn marker_or_array(&self, marker: u8) -> u8 {
        match self.protocol {
            Protocol::Resp2 => b'*',
            Protocol::Resp3 => marker,
        }
    }

    /// Writes `marker`, `value` and a line end. Nearly all values have one or two digits.
    #[inline]
    fn header(&mut self, marker: u8, value: u64) {
        if value < 10 && 4 <= self.spare_bytes() {
            self.out.extend_from_slice(&[marker, b'0' + value as u8, b'\r', b'\n']);
        } else if (10..100).contains(&value) && 5 <= self.spare_bytes() {
            let (tens, ones) = (value as u8 / 10, value as u8 % 10);
            self.out.extend_from_slice(&[marker, b'0' + tens, b'0' + ones, b'\r', b'\n']);
        } else {
            self.header_long(marker, value);
        }
    }

    fn header_long(&mut self, marker: u8, value: u64) {
        if !self.make_room(HEADER_BYTES_MAX) {
            return;
        }
        self.out.push(marker);
        self.out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn line_number(&mut self, marker: u8, text: &NumberText) {
        if !self.make_room(HEADER_BYTES_MAX) {
            return;
        }
        self.out.push(marker);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Writes a line of text. Line ends in the text become spaces.
    #[inline]
    fn line(&mut self, marker: u8, text: &[u8]) {
        if !self.make_room(text.len() + 3) {
            return;
        }
        self.out.push(marker);
        let start = self.out.len();
        self.out.extend_from_slice(text);
        for at in memchr::memchr2_iter(b'\r', b'\n', text) {
            self.out[start + at] = b' ';
        }
        self.out.extend_from_slice(b"\r\n");
    }
}

fn trim_line_ends(text: &[u8]) -> &[u8] {
    let is_text = |byte: &u8| !matches!(byte, b'\r' | b'\n');
    let Some(first) = text.iter().position(is_text) else { return &[] };
    let last = text.iter().rposition(is_text).unwrap_or(first);
    &text[first..=last]
}

#[cfg(test)]
#[expect(clippy::redundant_closure_for_method_calls, reason = "the method alone is not general over the lifetime")]
mod tests {
    use super::*;

    fn written(protocol: Protocol, write: impl FnOnce(&mut Reply<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, protocol));
        String::from_utf8(out).unwrap()
    }

    /// The output of `write` in RESP2 and in RESP3.
    fn both(write: impl Fn(&mut Reply<'_>)) -> (String, String) {
        (written(Protocol::Resp2, &write), written(Protocol::Resp3, &write))
    }

    fn assert_both(write: impl Fn(&mut Reply<'_>), resp2: &str, resp3: &str) {
        assert_eq!(both(write), (resp2.to_owned(), resp3.to_owned()));
    }

    #[test]
    fn replies_known_to_both_versions_are_the_same() {
        let same = |write: &dyn Fn(&mut Reply<'_>), expected: &str| assert_both(write, expected, expected);
        same(&|reply| reply.ok(), "+OK\r\n");
        same(&|reply| reply.simple("PONG"), "+PONG\r\n");
        same(&|reply| reply.error("ERR no"), "-ERR no\r\n");
        same(&|reply| reply.bulk(b"a\r\nb"), "$4\r\na\r\nb\r\n");
        same(&|reply| reply.bulk(b""), "$0\r\n\r\n");
        same(&|reply| reply.bulk_integer(-17), "$3\r\n-17\r\n");
        same(&|reply| reply.bulk_double(1.5), "$3\r\n1.5\r\n");
        same(&|reply| reply.array(12), "*12\r\n");
        same(&|reply| reply.raw(b":1\r\n"), ":1\r\n");
    }

    #[test]
    fn replies_only_resp3_has_become_their_resp2_stand_ins() {
        assert_both(|reply| reply.null(), "$-1\r\n", "_\r\n");
        assert_both(|reply| reply.null_array(), "*-1\r\n", "_\r\n");
        assert_both(|reply| reply.map(50), "*100\r\n", "%50\r\n");
        assert_both(|reply| reply.set(3), "*3\r\n", "~3\r\n");
        assert_both(|reply| reply.push(3), "*3\r\n", ">3\r\n");
        assert_both(|reply| reply.double(0.5), "$3\r\n0.5\r\n", ",0.5\r\n");
        assert_both(|reply| reply.double(f64::NEG_INFINITY), "$4\r\n-inf\r\n", ",-inf\r\n");
        assert_both(|reply| reply.boolean(true), ":1\r\n", "#t\r\n");
        assert_both(|reply| reply.boolean(false), ":0\r\n", "#f\r\n");
        assert_both(|reply| reply.big_number(b"-123"), "$4\r\n-123\r\n", "(-123\r\n");
        assert_both(|reply| reply.verbatim(*b"txt", b"abc"), "$3\r\nabc\r\n", "=7\r\ntxt:abc\r\n");
        assert_both(|reply| reply.bulk_error(b"ERR a\nb"), "-ERR a b\r\n", "!7\r\nERR a\nb\r\n");
        let attributed = |reply: &mut Reply<'_>| {
            reply.attribute(1, |reply| {
                reply.bulk(b"version");
                reply.integer(7);
            });
            reply.ok();
        };
        assert_both(attributed, "+OK\r\n", "|1\r\n$7\r\nversion\r\n:7\r\n+OK\r\n");
    }

    #[test]
    fn integers_of_every_length_are_spelled_out() {
        for value in
            (0..63).flat_map(|bit| [1i64 << bit, -(1i64 << bit)]).chain([0, 9, 10, 99, 100, i64::MAX, i64::MIN])
        {
            assert_eq!(written(Protocol::Resp2, |reply| reply.integer(value)), format!(":{value}\r\n"));
        }
        for bytes in [0, 9, 10, 99, 100, 101, 70_000] {
            let bulk = written(Protocol::Resp2, |reply| reply.bulk(&vec![b'x'; bytes]));
            assert_eq!(bulk, format!("${bytes}\r\n{}\r\n", "x".repeat(bytes)));
        }
    }

    #[test]
    fn large_strings_are_kept_apart_where_that_is_wanted() {
        let bytes = SharedBytes::from(b"large".to_vec());
        let (mut out, mut apart) = (Vec::new(), Apart::default());
        Reply::new(&mut out, Protocol::Resp2).bulk_shared(&bytes);
        Reply::with_apart(&mut out, Protocol::Resp2, &mut apart).bulk_shared(&bytes);
        assert_eq!((&out[..], apart.bytes()), (&b"$5\r\nlarge\r\n$5\r\nlarge\r\n"[..], 0));
        apart.want(true);
        out.clear();
        let mut reply = Reply::with_apart(&mut out, Protocol::Resp2, &mut apart);
        reply.array(2);
        reply.bulk_shared(&bytes);
        let mark = reply.mark();
        reply.bulk_shared(&bytes);
        reply.rewind(mark);
        reply.ok();
        assert_eq!((&out[..], apart.bytes()), (&b"*2\r\n$5\r\n\r\n+OK\r\n"[..], 5));
        assert_eq!(apart.take(), [(8, bytes)]);
        assert_eq!((apart.bytes(), apart.take().len()), (0, 0));
    }

    #[test]
    fn what_was_put_aside_goes_out_before_the_rest_and_is_taken_back_with_it() {
        let (mut out, mut apart) = (Vec::new(), Apart::default());
        apart.want(true);
        let mut reply = Reply::with_apart(&mut out, Protocol::Resp2, &mut apart);
        reply.ok();
        let mark = reply.mark();
        reply.put_aside(mark);
        reply.array(3);
        for number in 0..3 {
            reply.integer(number);
            reply.put_aside(mark);
        }
        let next = reply.mark();
        reply.null();
        reply.rewind(next);
        assert_eq!((&out[..], apart.bytes()), (&b"+OK\r\n\n"[..], 15));
        let whole: Vec<u8> = apart.parts.iter().flat_map(|(_, bytes)| bytes.to_vec()).collect();
        assert_eq!(whole, b"*3\r\n:0\r\n:1\r\n:2\r");
        assert!(apart.parts.iter().all(|(at, _)| *at == 5));
        Reply::with_apart(&mut out, Protocol::Resp2, &mut apart).rewind(mark);
        assert_eq!((&out[..], apart.bytes(), apart.parts.len()), (&b"+OK\r\n"[..], 0, 0));
    }

    #[test]
    fn text_cannot_end_its_line_early() {
        assert_both(|reply| reply.error("\r\nERR a\r\n+OK\n"), "-ERR a  +OK\r\n", "-ERR a  +OK\r\n");
        assert_both(|reply| reply.error("\r\n"), "-\r\n", "-\r\n");
        assert_both(|reply| reply.simple("a\nb\r"), "+a b \r\n", "+a b \r\n");
    }

    #[test]
    fn arrays_counted_afterwards_nest() {
        let nested = |reply: &mut Reply<'_>| {
            reply.ok();
            let outer = reply.mark();
            reply.integer(1);
            let inner = reply.mark();
            reply.bulk(&[b'x'; 120]);
            reply.set_since(inner, 1);
            let empty = reply.mark();
            reply.array_since(empty, 0);
            reply.map_since(outer, 100);
        };
        let body = format!("$120\r\n{}\r\n*0\r\n", "x".repeat(120));
        assert_both(
            nested,
            &format!("+OK\r\n*200\r\n:1\r\n*1\r\n{body}"),
            &format!("+OK\r\n%100\r\n:1\r\n~1\r\n{body}"),
        );
    }

    #[test]
    fn a_reply_can_be_taken_back_and_the_version_changed() {
        let changed = written(Protocol::Resp2, |reply| {
            reply.null();
            let mark = reply.mark();
            reply.array(3);
            reply.rewind(mark);
            reply.switch(Protocol::Resp3);
            assert_eq!(reply.protocol(), Protocol::Resp3);
            reply.null();
        });
        assert_eq!(changed, "$-1\r\n_\r\n");
    }
}
