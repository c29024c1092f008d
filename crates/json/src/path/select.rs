//! Evaluates a path (RFC 9535 §2.3 to §2.5).
//!
//! Invariant: between two checks of the document's work, there are at most a few passes over its text.

use super::pattern::{Pattern, compile_work};
use super::query::{Matching, Operand, Operator, Query, Segment, Selector, Test};
use crate::compare::{is_equal, is_less};
use crate::dialect::Dialect;
use crate::document::{Document, Node, Type};
use crate::error::Error;
use crate::string::unquote;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The values that one segment may select.
const NODE_COUNT_MAX: usize = 4 << 20;

/// How many values a query selects, and the first.
type Found<'a> = (usize, Option<Node<'a>>);

pub(super) struct Evaluation<'a> {
    document: &'a Document<'a>,
    dialect: Dialect,
    absolute: BTreeMap<usize, Found<'a>>,
    patterns: BTreeMap<(Matching, Vec<u8>), Pattern>,
}

fn extend<'a>(out: &mut Vec<Node<'a>>, nodes: impl Iterator<Item = Node<'a>>) {
    out.extend(nodes.take(NODE_COUNT_MAX + 1 - out.len()));
}

fn slice<'a>(array: Node<'a>, start: Option<i64>, end: Option<i64>, step: i64, out: &mut Vec<Node<'a>>) {
    let count = array.children().count() as i64;
    let position = |index: i64| if index < 0 { index + count } else { index };
    let (start, end, before) = (start.map(position), end.map(position), out.len());
    let first = if step < 0 { start.unwrap_or(count).min(count - 1) } else { start.unwrap_or(0).max(0) };
    let range = if step < 0 { end.map_or(0, |end| end + 1)..first + 1 } else { first..end.unwrap_or(count) };
    let is_selected = |index: i64| range.start <= index && (index - first).checked_rem(step) == Some(0);
    extend(out, (0..range.end).zip(array.children()).filter(|(index, _)| is_selected(*index)).map(|(_, node)| node));
    if step < 0 {
        out[before..].reverse();
    }
}

fn length(text: &[u8]) -> Option<usize> {
    let document = Document::new(text);
    match document.root().kind() {
        Type::String => Some(String::from_utf8_lossy(&unquote(text)).chars().count()),
        Type::Array | Type::Object => Some(document.root().children().count()),
        _ => None,
    }
}

impl<'a> Evaluation<'a> {
    pub fn new(document: &'a Document<'a>, dialect: Dialect) -> Self {
        Evaluation { document, dialect, absolute: BTreeMap::new(), patterns: BTreeMap::new() }
    }

    pub fn select(&mut self, segments: &[Segment], start: Node<'a>) -> Result<Vec<Node<'a>>, Error> {
        let (mut nodes, mut next) = (vec![start], Vec::new());
        for segment in segments {
            self.document.charge(nodes.len())?;
            for node in nodes.drain(..).filter(|node| node.is_container()) {
                self.segment(segment, node, &mut next)?;
            }
            std::mem::swap(&mut nodes, &mut next);
        }
        Ok(nodes)
    }

    fn segment(&mut self, segment: &Segment, mut node: Node<'a>, out: &mut Vec<Node<'a>>) -> Result<(), Error> {
        // Not recursive, because nested filters would multiply the depth of the stack.
        let mut open = Vec::new();
        loop {
            segment.selectors.iter().try_for_each(|selector| self.selector(selector, node, out))?;
            if segment.is_descendant {
                open.push(node.children());
            }
            node = loop {
                let Some(children) = open.last_mut() else { return Ok(()) };
                match children.find(|child| child.is_container()) {
                    Some(child) => break child,
                    None => _ = open.pop(),
                }
                self.document.charge(0)?;
            };
        }
    }

    fn selector(&mut self, selector: &Selector, node: Node<'a>, out: &mut Vec<Node<'a>>) -> Result<(), Error> {
        match (selector, node.kind()) {
            (Selector::Name(name), Type::Object) => out.extend(node.children().find(|child| child.name() == name)),
            (Selector::Index(index), Type::Array) => {
                let index = if *index < 0 { index + node.children().count() as i64 } else { *index };
                let index = if self.dialect == Dialect::Redis { index.max(0) } else { index };
                out.extend(usize::try_from(index).ok().and_then(|index| node.children().nth(index)));
            }
            (Selector::Slice { start, end, step }, Type::Array) => slice(node, *start, *end, *step, out),
            (Selector::Wildcard, _) => extend(out, node.children()),
            (Selector::Filter(test), _) => {
                for child in node.children() {
                    extend(out, self.test(test, child)?.then_some(child).into_iter());
                }
            }
            _ => {}
        }
        if out.len() <= NODE_COUNT_MAX { self.document.charge(0) } else { Err(Error::TooCostly) }
    }

    fn query(&mut self, query: &Query, current: Node<'a>) -> Result<Found<'a>, Error> {
        if let Some(found) = query.absolute_at.and_then(|at| self.absolute.get(&at)) {
            return Ok(*found);
        }
        let nodes = self.select(&query.segments, query.absolute_at.map_or(current, |_| self.document.root()))?;
        let found = (nodes.len(), nodes.first().copied());
        self.absolute.extend(query.absolute_at.map(|at| (at, found)));
        Ok(found)
    }

    fn test(&mut self, test: &Test, current: Node<'a>) -> Result<bool, Error> {
        self.document.charge(0)?;
        let mut has = |tests: &[Test], wanted: bool| {
            let mut results = tests.iter().map(|test| self.test(test, current));
            results.find(|result| *result != Ok(!wanted)).transpose().map(|found| found.is_some())
        };
        Ok(match test {
            Test::Any(tests) => has(tests, true)?,
            Test::All(tests) => !has(tests, false)?,
            Test::Not(test) => !self.test(test, current)?,
            Test::Exists(query) => 0 < self.query(query, current)?.0,
            Test::Compare(left @ Operand::Any(_), operator, right)
            | Test::Compare(left, operator, right @ Operand::Any(_)) => {
                self.compare_any(left, *operator, right, current)?
            }
            Test::Compare(left, operator, right) => {
                let (left, right) = (self.operand(left, current)?, self.operand(right, current)?);
                self.compare(&left, *operator, &right)?
            }
        })
    }

    /// The stored text of an operand. It is empty if there is no value.
    fn operand<'o>(&mut self, operand: &'o Operand, current: Node<'a>) -> Result<Cow<'o, [u8]>, Error>
    where
        'a: 'o,
    {
        let number = |count: usize| Cow::Owned(count.to_string().into_bytes());
        let text = match operand {
            Operand::Literal(text) => Cow::Borrowed(&text[..]),
            Operand::Value(query) | Operand::Any(query) => match self.query(query, current)? {
                (1, Some(node)) => Cow::Borrowed(node.text()),
                _ => Cow::default(),
            },
            Operand::Length(inner) => length(&self.operand(inner, current)?).map_or_default(number),
            Operand::Count(query) => number(self.query(query, current)?.0),
        };
        self.document.charge(text.len()).map(|()| text)
    }

    /// The stored texts of an operand. There are none for a missing value.
    fn operands<'o>(&mut self, operand: &'o Operand, current: Node<'a>) -> Result<Vec<Cow<'o, [u8]>>, Error>
    where
        'a: 'o,
    {
        let Operand::Any(query) = operand else {
            return Ok(Vec::from_iter(Some(self.operand(operand, current)?).filter(|text| !text.is_empty())));
        };
        let nodes = self.select(&query.segments, query.absolute_at.map_or(current, |_| self.document.root()))?;
        nodes.into_iter().map(|node| self.document.charge(0).map(|()| node.text().into())).collect()
    }

    /// As in Redis, `!=` holds if no pair of values is equal.
    fn compare_any(
        &mut self,
        left: &Operand,
        operator: Operator,
        right: &Operand,
        current: Node<'a>,
    ) -> Result<bool, Error> {
        let is_negated = matches!(operator, Operator::NotEqual);
        let (lefts, rights) = (self.operands(left, current)?, self.operands(right, current)?);
        for (left, right) in lefts.iter().flat_map(|left| rights.iter().map(move |right| (left, right))) {
            self.document.charge(left.len() + right.len())?;
            if self.compare(left, if is_negated { Operator::Equal } else { operator }, right)? {
                return Ok(!is_negated);
            }
        }
        Ok(is_negated)
    }

    /// The result in Redis, where it differs: a missing value equals nothing, false is below true, and containers have no order.
    fn compare_in_redis(left: &[u8], operator: Operator, right: &[u8]) -> Option<bool> {
        let are_booleans = [left, right].iter().all(|text| matches!(*text, b"true" | b"false"));
        match operator {
            _ if left.is_empty() || right.is_empty() => Some(matches!(operator, Operator::NotEqual)),
            Operator::LessOrEqual | Operator::GreaterOrEqual if matches!(left[0], b'[' | b'{') => Some(false),
            Operator::Less if are_booleans => Some(left < right),
            Operator::LessOrEqual if are_booleans => Some(left <= right),
            Operator::Greater if are_booleans => Some(right < left),
            Operator::GreaterOrEqual if are_booleans => Some(right <= left),
            _ => None,
        }
    }

    fn compare(&mut self, left: &[u8], operator: Operator, right: &[u8]) -> Result<bool, Error> {
        if self.dialect == Dialect::Redis
            && let Some(holds) = Self::compare_in_redis(left, operator, right)
        {
            return Ok(holds);
        }
        let is_equal = || is_equal(self.document, left, right);
        Ok(match operator {
            Operator::Equal => is_equal()?,
            Operator::NotEqual => !is_equal()?,
            Operator::Less => is_less(left, right),
            Operator::LessOrEqual => is_less(left, right) || is_equal()?,
            Operator::Greater => is_less(right, left),
            Operator::GreaterOrEqual => is_less(right, left) || is_equal()?,
            Operator::Matches(matching) => {
                left.starts_with(b"\"") && right.starts_with(b"\"") && self.matches(left, matching, right)?
            }
        })
    }

    fn matches(&mut self, subject: &[u8], matching: Matching, source: &[u8]) -> Result<bool, Error> {
        let pattern = match self.patterns.entry((matching, source.to_vec())) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let source = unquote(source);
                self.document.charge(compile_work(&source))?;
                new.insert(Pattern::compile(&source, matching)?)
            }
        };
        self.document.charge(subject.len().saturating_mul(pattern.work_per_byte))?;
        Ok(pattern.regex.is_match(&unquote(subject)))
    }
}
