//! A parsed path, in the terms of RFC 9535. Names and literals are stored text.

#[derive(Debug)]
pub(super) struct Segment {
    /// It begins with `..`.
    pub is_descendant: bool,
    pub selectors: Vec<Selector>,
}

impl Segment {
    pub fn is_singular(&self) -> bool {
        !self.is_descendant && matches!(self.selectors[..], [Selector::Name(_) | Selector::Index(_)])
    }
}

#[derive(Debug)]
pub(super) enum Selector {
    Name(Vec<u8>),
    Wildcard,
    Index(i64),
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Filter(Box<Test>),
}

/// A path inside a filter.
#[derive(Debug)]
pub(super) struct Query {
    /// If it begins with `$`, its offset in the path. That identifies its result, which is computed once.
    pub absolute_at: Option<usize>,
    pub segments: Vec<Segment>,
}

#[derive(Debug)]
pub(super) enum Test {
    Any(Vec<Test>),
    All(Vec<Test>),
    Not(Box<Test>),
    Exists(Query),
    Compare(Operand, Operator, Operand),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches(Matching),
}

/// How a regular expression is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Matching {
    /// `match()`.
    Whole,
    /// `search()` and `=~`.
    Part,
}

#[derive(Debug)]
pub(super) enum Operand {
    Literal(Vec<u8>),
    /// The only value that the query selects.
    Value(Query),
    /// Each value that the query selects. A comparison holds if it does for one of them.
    Any(Query),
    Length(Box<Operand>),
    Count(Query),
}
