//! The syntax of paths: RFC 9535, with the additions that Redis clients use.
//!
//! The additions are a dot before a bracket, more characters in names without quotes, the operator `=~`, and comparisons
//! with a path that selects several values.

use super::query::{Matching, Operand, Operator, Query, Segment, Selector, Test};
use crate::error::Error;
use crate::number::number_end;
use crate::string::{quote, read_escape};

const PATH_BYTES_MAX: usize = 64 << 10;
/// The nesting of filters, parentheses and functions.
const NESTING_MAX: usize = 32;
/// RFC 9535 §2.1.
const INDEX_MAX: u64 = (1 << 53) - 1;

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
    ("=~", Operator::Matches(Matching::Part)),
];

struct Parser<'a> {
    text: &'a str,
    at: usize,
    nesting: usize,
}

/// Parses a whole path.
pub(super) fn segments(text: &[u8], is_legacy: bool) -> Result<Vec<Segment>, Error> {
    if matches!(text, b"." | b"$") {
        return Ok(Vec::new());
    }
    if PATH_BYTES_MAX < text.len() {
        return Err(Error::Path { what: "too long", position: PATH_BYTES_MAX + 1 });
    }
    let text = std::str::from_utf8(text);
    let text = text.map_err(|error| Error::Path { what: "invalid UTF-8", position: error.valid_up_to() + 1 })?;
    let (mut parser, mut segments) = (Parser { text, at: usize::from(!is_legacy), nesting: 0 }, Vec::new());
    if is_legacy && !text.starts_with('.') {
        segments.push(Segment { is_descendant: false, selectors: parser.selectors()? });
    }
    parser.segments(&mut segments)?;
    if parser.rest().is_empty() { Ok(segments) } else { Err(parser.error("expected `.` or `[`")) }
}

fn compared(query: Query) -> Operand {
    if query.segments.iter().all(Segment::is_singular) { Operand::Value(query) } else { Operand::Any(query) }
}

impl<'a> Parser<'a> {
    fn error(&self, what: &'static str) -> Error {
        Error::Path { what, position: self.at + 1 }
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn take_while(&mut self, is_taken: impl Fn(char) -> bool) -> &'a str {
        let rest = self.rest();
        let bytes = rest.len() - rest.trim_start_matches(is_taken).len();
        self.at += bytes;
        &rest[..bytes]
    }

    /// Skips whitespace, and returns the rest.
    fn skip(&mut self) -> &'a str {
        self.take_while(|character| matches!(character, ' ' | '\t' | '\n' | '\r'));
        self.rest()
    }

    /// Takes `token` if it is next, apart from whitespace.
    fn accept(&mut self, token: &str) -> bool {
        let (before, is_next) = (self.at, self.skip().starts_with(token));
        self.at = if is_next { self.at + token.len() } else { before };
        is_next
    }

    fn expect(&mut self, token: &str, what: &'static str) -> Result<(), Error> {
        if self.accept(token) { Ok(()) } else { Err(self.error(what)) }
    }

    fn separated<T>(&mut self, separator: &str, one: fn(&mut Self) -> Result<T, Error>) -> Result<Vec<T>, Error> {
        let mut all = vec![one(self)?];
        while self.accept(separator) {
            all.push(one(self)?);
        }
        Ok(all)
    }

    fn nested<T>(&mut self, parse: fn(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.nesting == NESTING_MAX {
            return Err(self.error("nested too deeply"));
        }
        self.nesting += 1;
        parse(self).inspect(|_| self.nesting -= 1)
    }

    /// Parses something and the parenthesis after it.
    fn closed<T>(&mut self, parse: fn(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        let parsed = self.nested(parse)?;
        self.expect(")", "expected `)`").map(|()| parsed)
    }

    fn segments(&mut self, segments: &mut Vec<Segment>) -> Result<(), Error> {
        loop {
            let (before, is_descendant) = (self.at, self.accept(".."));
            if !is_descendant && !self.accept(".") && !self.skip().starts_with('[') {
                self.at = before;
                return Ok(());
            }
            segments.push(Segment { is_descendant, selectors: self.selectors()? });
        }
    }

    fn selectors(&mut self) -> Result<Vec<Selector>, Error> {
        if self.rest().starts_with('[') {
            self.at += 1;
            let selectors = self.separated(",", Self::selector)?;
            return self.expect("]", "expected `,` or `]`").map(|()| selectors);
        }
        if self.rest().starts_with('*') {
            self.at += 1;
            return Ok(vec![Selector::Wildcard]);
        }
        match self.take_while(|one| one.is_ascii_alphanumeric() || !one.is_ascii() || "_-$:/#%^+@;`~".contains(one)) {
            "" => Err(self.error("expected a name")),
            name => Ok(vec![Selector::Name(quote(name))]),
        }
    }

    fn selector(&mut self) -> Result<Selector, Error> {
        if self.accept("*") {
            return Ok(Selector::Wildcard);
        }
        if self.accept("?") {
            return Ok(Selector::Filter(Box::new(self.nested(Self::any)?)));
        }
        if let Some(name) = self.string()? {
            return Ok(Selector::Name(name));
        }
        let start = self.integer()?;
        if !self.accept(":") {
            return start.map(Selector::Index).ok_or_else(|| self.error("expected a selector"));
        }
        let end = self.integer()?;
        let step = if self.accept(":") { self.integer()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn integer(&mut self) -> Result<Option<i64>, Error> {
        self.skip();
        let (invalid, digits) = (self.error("invalid index"), self.take_while(|one| matches!(one, '-' | '0'..='9')));
        let is_canonical = digits == "0" || !digits.trim_start_matches('-').starts_with('0');
        let index = digits.parse().ok().filter(|index: &i64| is_canonical && index.unsigned_abs() <= INDEX_MAX);
        if index.is_some() || digits.is_empty() { Ok(index) } else { Err(invalid) }
    }

    fn string(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(mark @ ('"' | '\'')) = self.skip().chars().next() else { return Ok(None) };
        self.at += 1;
        let mut string = String::new();
        loop {
            string.push_str(self.take_while(|one| ' ' <= one && one != mark && one != '\\'));
            if self.rest().starts_with(mark) {
                self.at += 1;
                return Ok(Some(quote(&string)));
            }
            if !self.rest().starts_with('\\') {
                return Err(self.error("unterminated string"));
            }
            let escape = read_escape(self.rest().as_bytes(), mark as u8);
            let (character, bytes) = escape.ok_or_else(|| self.error("invalid escape"))?;
            string.push(character);
            self.at += bytes;
        }
    }

    fn any(&mut self) -> Result<Test, Error> {
        self.separated("||", |parser| parser.separated("&&", Self::test).map(Test::All)).map(Test::Any)
    }

    fn test(&mut self) -> Result<Test, Error> {
        if self.accept("!") {
            let test = self.enclosed_test()?.map_or_else(|| self.query().map(Test::Exists), Ok)?;
            return Ok(Test::Not(Box::new(test)));
        }
        if let Some(test) = self.enclosed_test()? {
            return Ok(test);
        }
        let left = if self.skip().starts_with(['@', '$']) {
            let query = self.query()?;
            if !self.skip().starts_with(['=', '!', '<', '>']) {
                return Ok(Test::Exists(query));
            }
            compared(query)
        } else {
            self.operand()?
        };
        let operator = OPERATORS.into_iter().find(|(token, _)| self.accept(token));
        let (_, operator) = operator.ok_or_else(|| self.error("expected a comparison"))?;
        let right = if self.skip().starts_with(['@', '$']) { compared(self.query()?) } else { self.operand()? };
        Ok(Test::Compare(left, operator, right))
    }

    /// A test in parentheses, or a function that is one.
    fn enclosed_test(&mut self) -> Result<Option<Test>, Error> {
        if self.accept("(") {
            return self.closed(Self::any).map(Some);
        }
        let functions = [("match(", Matching::Whole), ("search(", Matching::Part)];
        let Some((_, matching)) = functions.into_iter().find(|(name, _)| self.accept(name)) else { return Ok(None) };
        let subject = self.operand()?;
        self.expect(",", "expected `,`")?;
        Ok(Some(Test::Compare(subject, Operator::Matches(matching), self.closed(Self::operand)?)))
    }

    fn query(&mut self) -> Result<Query, Error> {
        let mut query = Query { absolute_at: self.accept("$").then_some(self.at), segments: Vec::new() };
        if query.absolute_at.is_none() {
            self.expect("@", "expected `@` or `$`")?;
        }
        self.segments(&mut query.segments).map(|()| query)
    }

    fn singular(&self, query: Query) -> Result<Operand, Error> {
        let is_singular = query.segments.iter().all(Segment::is_singular);
        if is_singular { Ok(Operand::Value(query)) } else { Err(self.error("an operand may select only one value")) }
    }

    fn operand(&mut self) -> Result<Operand, Error> {
        Ok(if self.skip().starts_with(['@', '$']) {
            let query = self.query()?;
            self.singular(query)?
        } else if self.accept("length(") {
            Operand::Length(Box::new(self.closed(Self::operand)?))
        } else if self.accept("count(") {
            Operand::Count(self.closed(Self::query)?)
        } else if self.accept("value(") {
            Operand::Value(self.closed(Self::query)?)
        } else if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.accept(word)) {
            Operand::Literal(word.into())
        } else if let Some(string) = self.string()? {
            Operand::Literal(string)
        } else {
            let start = self.at;
            self.at = number_end(self.text.as_bytes(), start).ok_or_else(|| self.error("expected a value"))?;
            Operand::Literal(self.text[start..self.at].into())
        })
    }
}
