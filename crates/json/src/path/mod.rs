//! Paths: JSONPath, which begins with `$`, and the legacy syntax of Redis, which leaves it out.
//!
//! | file | contents |
//! |---|---|
//! | `query` | a parsed path |
//! | `parse` | its syntax |
//! | `select` | its evaluation |
//! | `pattern` | regular expressions in filters |

mod parse;
mod pattern;
mod query;
mod select;

use crate::dialect::Dialect;
use crate::document::{Document, Node, Type};
use crate::error::{Error, RESULT_BYTES_MAX};
use query::{Segment, Selector};
use select::Evaluation;

/// A parsed path.
#[derive(Debug)]
pub struct Path {
    segments: Vec<Segment>,
    is_legacy: bool,
    dialect: Dialect,
}

impl Path {
    /// Parses either syntax.
    pub fn parse(text: &[u8]) -> Result<Path, Error> {
        let is_legacy = !matches!(text, [b'$'] | [b'$', b'.' | b'[' | b' ' | b'\t' | b'\n' | b'\r', ..]);
        Ok(Path { segments: parse::segments(text, is_legacy)?, is_legacy, dialect: Dialect::Larder })
    }

    /// The path with the results of another dialect.
    #[must_use]
    pub fn in_dialect(self, dialect: Dialect) -> Path {
        Path { dialect, ..self }
    }

    /// Whether an index counts from the end of its array.
    pub fn has_negative_index(&self) -> bool {
        self.segments.iter().flat_map(|segment| &segment.selectors).any(|one| matches!(one, Selector::Index(..0)))
    }

    /// Whether it has the legacy syntax.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether it is the whole document.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it has only single names and indexes, so that it selects at most one value.
    pub fn is_singular(&self) -> bool {
        self.segments.iter().all(Segment::is_singular)
    }

    /// If it selects just one member of the root by name, the stored text of that name.
    pub fn member_name(&self) -> Option<&[u8]> {
        match &self.segments[..] {
            [Segment { is_descendant: false, selectors }] => match &selectors[..] {
                [Selector::Name(name)] => Some(name),
                _ => None,
            },
            _ => None,
        }
    }

    /// The values that it selects. Their total size is at most [`RESULT_BYTES_MAX`].
    ///
    /// # Errors
    /// `TooCostly`, `Pattern`.
    pub fn select<'a>(&self, document: &'a Document<'a>) -> Result<Vec<Node<'a>>, Error> {
        let nodes = Evaluation::new(document, self.dialect).select(&self.segments, document.root())?;
        if 1 < nodes.len() {
            nodes.iter().try_fold(RESULT_BYTES_MAX, |left, node| {
                document.charge(0)?;
                left.checked_sub(node.text().len()).ok_or(Error::TooCostly)
            })?;
        }
        Ok(nodes)
    }

    /// For a path that selects nothing: the object that lacks its last name, and that name.
    pub(crate) fn vacancy<'a>(&self, document: &'a Document<'a>) -> Result<Option<(Node<'a>, &[u8])>, Error> {
        let (last, parents) = self.segments.split_last().filter(|_| self.is_singular()).ok_or(Error::NotSingular)?;
        let [Selector::Name(name)] = &last.selectors[..] else { return Err(Error::NoSuchIndex) };
        let parent = Evaluation::new(document, self.dialect).select(parents, document.root())?.pop();
        Ok(parent.filter(|parent| parent.kind() == Type::Object).map(|parent| (parent, &name[..])))
    }
}
