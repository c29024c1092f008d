//! Navigation in stored text. A value's end is found only when it is needed, so `$.a.b` reads nothing after its result.
//!
//! A document counts the *work* done on it, in bytes skipped. The limit grows with its size, so a few passes always fit.

use crate::error::Error;
use crate::number::Number;
use crate::string::string_end;
use std::cell::Cell;
use std::ops::Range;

/// The work that every document allows.
const WORK_MIN: usize = 32 << 20;
/// The further work for each of its bytes.
const WORK_PER_BYTE: usize = 32;
/// The part of `WORK_MIN` that each further document of a command gets anew. It suffices to compile a few patterns.
const UNSHARED_WORK: usize = 1 << 20;
/// The work of one step, apart from its bytes.
const STEP_WORK: usize = 8;

/// Stored text, for the duration of one command.
#[derive(Debug)]
pub struct Document<'a> {
    pub(crate) text: &'a [u8],
    work: Cell<usize>,
}

/// A value in a document.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    document: &'a Document<'a>,
    /// The offset of its name if it is a member; otherwise `start`.
    name_start: u32,
    start: u32,
    /// The number of arrays and objects around it.
    pub(crate) depth: usize,
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the types of RFC 8259")]
pub enum Type {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl<'a> Document<'a> {
    /// Wraps stored text.
    pub fn new(text: &'a [u8]) -> Self {
        Document { text, work: Cell::new(0) }
    }

    /// Wraps one of several documents of a command. `excess` is [`Self::excess_work`] of the previous one.
    pub fn following(text: &'a [u8], excess: usize) -> Self {
        Document { text, work: Cell::new(excess) }
    }

    /// The work that counts against the command's next document.
    pub fn excess_work(&self) -> usize {
        self.work.get().saturating_sub(UNSHARED_WORK + WORK_PER_BYTE * self.text.len())
    }

    /// The outermost value.
    pub fn root(&self) -> Node<'_> {
        Node { document: self, name_start: 0, start: 0, depth: 0 }
    }

    fn count(&self, work: usize) {
        self.work.set(self.work.get().saturating_add(work).saturating_add(STEP_WORK));
    }

    /// Counts a step, and fails if the limit is exceeded.
    pub(crate) fn charge(&self, work: usize) -> Result<(), Error> {
        self.count(work);
        if self.work.get() <= WORK_MIN + WORK_PER_BYTE * self.text.len() { Ok(()) } else { Err(Error::TooCostly) }
    }
}

fn container_end(text: &[u8], start: usize) -> usize {
    let (mut at, mut depth) = (start + 1, 1usize);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string_end(text, at) - 1,
            b'[' | b'{' => depth += 1,
            b']' | b'}' if depth == 1 => return at + 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

impl<'a> Node<'a> {
    /// Its type.
    pub fn kind(self) -> Type {
        match self.document.text.get(self.start()) {
            Some(b'{') => Type::Object,
            Some(b'[') => Type::Array,
            Some(b'"') => Type::String,
            Some(b't' | b'f') => Type::Boolean,
            Some(b'-' | b'0'..=b'9') => Type::Number,
            _ => Type::Null,
        }
    }

    /// Whether it is an array or an object.
    pub fn is_container(self) -> bool {
        matches!(self.kind(), Type::Array | Type::Object)
    }

    /// Whether it is the outermost value.
    pub fn is_root(self) -> bool {
        self.depth == 0
    }

    /// Its offset, which identifies it.
    pub fn start(self) -> usize {
        self.start as usize
    }

    /// The offset after it. Cost: proportional to its size.
    pub(crate) fn end(self) -> usize {
        let (text, start) = (self.document.text, self.start());
        let end = match self.kind() {
            Type::Array | Type::Object => container_end(text, start),
            Type::String => string_end(text, start),
            _ => start + text[start..].iter().take_while(|byte| !matches!(byte, b',' | b']' | b'}')).count(),
        };
        self.document.count(end - start);
        end
    }

    /// Its place, including its name.
    pub(crate) fn member_range(self) -> Range<usize> {
        self.name_start as usize..self.end()
    }

    pub(crate) fn document(self) -> &'a Document<'a> {
        self.document
    }

    /// Its stored text. Cost: proportional to its size, except for the root.
    pub fn text(self) -> &'a [u8] {
        if self.is_root() { self.document.text } else { &self.document.text[self.start()..self.end()] }
    }

    /// The stored text of its name. It is empty unless this is a member of an object.
    pub fn name(self) -> &'a [u8] {
        self.document.text[self.name_start as usize..self.start()].strip_suffix(b":").unwrap_or_default()
    }

    /// Its value, if it is a number.
    pub fn number(self) -> Option<Number> {
        if self.kind() == Type::Number { Number::parse(self.text()) } else { None }
    }

    /// The elements of an array, or the members of an object. Other types have none.
    pub fn children(self) -> impl Iterator<Item = Node<'a>> {
        let (text, is_object, mut last) = (self.document.text, self.kind() == Type::Object, None::<Node<'a>>);
        std::iter::from_fn(move || {
            let at = match last {
                None if !self.is_container() || matches!(text.get(self.start() + 1)?, b']' | b'}') => return None,
                None => self.start() + 1,
                Some(last) => Some(last.end()).filter(|end| text.get(*end) == Some(&b','))? + 1,
            };
            let start = if is_object { text.len().min(string_end(text, at) + 1) } else { at };
            self.document.count(start - at);
            last = Some(Node { name_start: at as u32, start: start as u32, depth: self.depth + 1, ..self });
            last
        })
    }

    /// Whether it has no children.
    pub fn is_empty(self) -> bool {
        self.children().next().is_none()
    }
}
