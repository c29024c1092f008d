//! Changes of a document, as splices of its text. The document stays as it is, so a failed command changes nothing.
//!
//! Invariant: the splices turn stored text into stored text within the limits. A change inside a value that is replaced or
//! removed is dropped.

use crate::document::{Document, Node, Type};
use crate::error::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Error};
use crate::normalize::Normalized;
use crate::path::Path;
use std::collections::BTreeMap;
use std::ops::Range;

/// A range of the old text, and the bytes that replace it.
pub type Splice = (Range<usize>, Vec<u8>);

/// The changes of one command. All are of one kind, and no node is changed twice.
pub struct Edits<'a> {
    text: &'a [u8],
    splices: Vec<Splice>,
    added_bytes: usize,
}

/// The nodes that are not inside another one, in the order of the text and without duplicates.
pub fn outermost(mut nodes: Vec<Node<'_>>) -> Vec<Node<'_>> {
    nodes.sort_unstable_by_key(|node| node.start());
    let mut end = 0;
    nodes.retain(|node| {
        let is_outside = end <= node.start();
        if is_outside {
            end = node.start() + node.text().len();
        }
        is_outside
    });
    nodes
}

/// The text after the splices of [`Edits::finish`].
pub fn apply(text: &[u8], splices: &[Splice]) -> Vec<u8> {
    let (mut parts, mut at) = (Vec::with_capacity(2 * splices.len() + 1), 0);
    for (range, bytes) in splices {
        parts.extend([&text[at..range.start], bytes]);
        at = range.end;
    }
    parts.push(&text[at..]);
    parts.concat()
}

fn ensure_depth(depth: usize, value: &Normalized) -> Result<(), Error> {
    if depth + value.depth <= DEPTH_MAX { Ok(()) } else { Err(Error::TooDeep) }
}

impl<'a> Edits<'a> {
    /// No changes yet.
    pub fn new(document: &Document<'a>) -> Self {
        Edits { text: document.text, splices: Vec::new(), added_bytes: 0 }
    }

    fn push(&mut self, range: Range<usize>, bytes: Vec<u8>) -> Result<(), Error> {
        self.added_bytes += bytes.len();
        self.splices.push((range, bytes));
        if self.added_bytes <= DOCUMENT_BYTES_MAX { Ok(()) } else { Err(Error::TooLarge) }
    }

    /// Replaces a value with stored text. The caller answers for its depth.
    pub fn overwrite(&mut self, node: Node<'_>, text: Vec<u8>) -> Result<(), Error> {
        self.push(node.start()..node.start() + node.text().len(), text)
    }

    /// Replaces a value.
    pub fn replace(&mut self, node: Node<'_>, value: &Normalized) -> Result<(), Error> {
        ensure_depth(node.depth, value)?;
        self.overwrite(node, value.text.clone())
    }

    /// Applies a JSON Merge Patch to a value.
    pub fn merge(&mut self, node: Node<'_>, patch: &Normalized) -> Result<(), Error> {
        ensure_depth(node.depth, patch)?;
        node.document().charge(patch.text.len())?;
        let mut merged = Vec::new();
        put_merged(&mut merged, Some(node), Document::new(&patch.text).root());
        self.overwrite(node, merged)
    }

    /// Adds the member at a path that selects nothing. Does nothing unless its parent is an object.
    pub fn create(&mut self, path: &Path, value: &Normalized) -> Result<(), Error> {
        let document = Document::new(self.text);
        let Some((object, name)) = path.vacancy(&document)? else { return Ok(()) };
        ensure_depth(object.depth + 1, value)?;
        self.push_last(object, &[name, b":", &value.text].concat())
    }

    fn push_last(&mut self, container: Node<'_>, text: &[u8]) -> Result<(), Error> {
        let (at, comma) = (container.end() - 1, if container.is_empty() { "" } else { "," });
        self.push(at..at, [comma.as_bytes(), text].concat())
    }

    /// Inserts one or more values before element `index` of an array, or at its end.
    pub fn insert(&mut self, array: Node<'_>, index: usize, values: &[Normalized]) -> Result<(), Error> {
        values.iter().try_for_each(|value| ensure_depth(array.depth + 1, value))?;
        let mut text = values.iter().map(|value| &value.text[..]).collect::<Vec<_>>().join(&b',');
        let Some(next) = array.children().nth(index) else { return self.push_last(array, &text) };
        text.push(b',');
        self.push(next.start()..next.start(), text)
    }

    /// Appends the string `suffix` to a string.
    pub fn append(&mut self, string: Node<'_>, suffix: &Normalized) -> Result<(), Error> {
        let end = string.end();
        self.push(end - 1..end, suffix.text[1..].to_vec())
    }

    /// Removes members or elements. They must be in the order of the text, and none may be the root or inside another.
    pub fn remove<'n>(&mut self, nodes: impl IntoIterator<Item = Node<'n>>) {
        let mut ranges = nodes.into_iter().map(Node::member_range).peekable();
        while let Some(mut run) = ranges.next() {
            while let Some(next) = ranges.next_if(|next| next.start == run.end + 1) {
                run.end = next.end;
            }
            // A run of neighbors takes one comma with it, unless it is all of its container.
            if self.text.get(run.end) == Some(&b',') {
                run.end += 1;
            } else if self.text[..run.start].ends_with(b",") {
                run.start -= 1;
            }
            self.splices.push((run, Vec::new()));
        }
    }

    /// The splices: ascending, disjoint, and without the bytes at their ends that stay the same.
    ///
    /// # Errors
    /// `TooLarge`.
    pub fn finish(mut self) -> Result<Vec<Splice>, Error> {
        self.splices.sort_unstable_by_key(|(range, _)| range.start);
        self.splices.dedup_by(|(inner, _), (outer, _)| inner.start < outer.end);
        let mut total_bytes = self.text.len();
        for (range, new) in &mut self.splices {
            let old = &self.text[range.clone()];
            total_bytes = total_bytes + new.len() - old.len();
            let is_same = |(old, new): &(&u8, &u8)| old == new;
            let front = old.iter().zip(&*new).take_while(is_same).count();
            let back = old[front..].iter().rev().zip(new[front..].iter().rev()).take_while(is_same).count();
            *range = range.start + front..range.end - back;
            new.truncate(new.len() - back);
            new.drain(..front);
        }
        if total_bytes <= DOCUMENT_BYTES_MAX { Ok(self.splices) } else { Err(Error::TooLarge) }
    }
}

/// RFC 7396 §2. New members follow the old ones.
fn put_merged(out: &mut Vec<u8>, target: Option<Node<'_>>, patch: Node<'_>) {
    if patch.kind() != Type::Object {
        return out.extend_from_slice(patch.text());
    }
    out.push(b'{');
    let start = out.len();
    let put_name = |out: &mut Vec<u8>, member: Node<'_>| {
        out.extend((start < out.len()).then_some(b','));
        out.extend_from_slice(member.name());
        out.push(b':');
    };
    let mut changes: BTreeMap<_, _> = patch.children().map(|change| (change.name(), change)).collect();
    for member in target.filter(|target| target.kind() == Type::Object).into_iter().flat_map(Node::children) {
        let change = changes.remove(member.name());
        if change.is_none_or(|change| change.kind() != Type::Null) {
            put_name(out, member);
            match change {
                Some(change) => put_merged(out, Some(member), change),
                None => out.extend_from_slice(member.text()),
            }
        }
    }
    for new in patch.children().filter(|new| new.kind() != Type::Null && changes.contains_key(new.name())) {
        put_name(out, new);
        put_merged(out, None, new);
    }
    out.push(b'}');
}
