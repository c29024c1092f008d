//! A query, such as `@color:{red | blue} -used @price:[10 20] shoe*`, with its names resolved.
//!
//! Deliberately not here: any index. The same [`Query`] serves all partitions.

mod explain;
mod fields;
mod parse;
mod scanner;

use crate::definition::Definition;
use crate::index::FieldFilter;
use crate::place::Place;
use crate::text::{Language, Pattern};
use crate::vector::Probe;

pub(crate) use fields::{bound_of, circle_of};

/// The options of a command that affect its query.
pub(crate) struct Options<'a> {
    pub dialect: u8,
    /// Names and values, in turn.
    pub parameters: &'a [&'a [u8]],
    /// `None` with `VERBATIM`.
    pub language: Option<Language>,
    pub keeps_stopwords: bool,
    /// The names of the only `TEXT` fields to search, if there are any.
    pub fields: &'a [&'a [u8]],
    pub proximity: Proximity,
}

impl Options<'_> {
    pub fn new(definition: &Definition, dialect: u8) -> Self {
        let language = Some(definition.language);
        Options {
            dialect,
            parameters: &[],
            language,
            keeps_stopwords: false,
            fields: &[],
            proximity: Proximity::default(),
        }
    }
}

/// Where the words of an intersection must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// The most other words between them.
    pub slop: Option<u32>,
    pub is_ordered: bool,
}

/// A condition on documents.
#[derive(Debug)]
pub(crate) enum Node {
    All,
    Nothing,
    /// An index of [`Query::words`].
    Word(usize),
    /// Consecutive indexes of [`Query::words`], each of one exact word.
    Phrase(std::ops::Range<usize>),
    /// An index of [`Query::tags`].
    Tags(usize),
    /// Both ends are included.
    Range {
        field: usize,
        ends: [f64; 2],
    },
    Circle {
        field: usize,
        center: Place,
        meters: f64,
    },
    /// The documents within a distance of one of [`Query::targets`].
    Ball {
        target: usize,
        radius: f64,
    },
    Missing {
        field: usize,
    },
    Keys(Vec<Box<[u8]>>),
    And(Vec<Node>, Proximity),
    Or(Vec<Node>),
    Not(Box<Node>),
    /// Every document matches, and those that match the child get its score.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
}

/// Words that count as one.
#[derive(Debug)]
pub(crate) struct Word {
    pub pattern: Pattern,
    pub filter: FieldFilter,
    /// The stem whose words also match, and those fields of `filter` that are stemmed.
    pub stem: Option<(Vec<u8>, FieldFilter)>,
}

/// Tags of one field, of which a document needs one.
#[derive(Debug)]
pub(crate) struct Tags {
    pub field: usize,
    pub patterns: Vec<Pattern>,
}

/// A vector from which distances are measured.
#[derive(Debug)]
pub(crate) struct Target {
    pub field: usize,
    pub probe: Probe,
    /// The name of the distance in the results.
    pub name: Option<Box<[u8]>>,
}

/// A `KNN` clause.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Nearest {
    pub count: usize,
    /// An index of [`Query::targets`].
    pub target: usize,
    /// The `EF_RUNTIME`, unless the search must be exact.
    pub effort: Option<usize>,
}

/// A parsed query.
#[derive(Debug)]
pub(crate) struct Query {
    pub root: Node,
    pub words: Vec<Word>,
    pub tags: Vec<Tags>,
    pub targets: Vec<Target>,
    pub nearest: Option<Nearest>,
    /// The fields that have a `Range` or a `Circle`.
    pub ranged_fields: Vec<usize>,
}

impl Query {
    /// Adds a condition that every result must meet.
    pub fn restrict(&mut self, condition: Node) {
        if let Node::Range { field, .. } | Node::Circle { field, .. } = condition {
            self.ranged_fields.push(field);
        }
        match &mut self.root {
            Node::And(children, _) => children.push(condition),
            root => *root = Node::And(vec![std::mem::replace(root, Node::All), condition], Proximity::default()),
        }
    }
}

#[cfg(test)]
mod tests;
