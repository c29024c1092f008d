//! The operators and the words of the query language. `fields.rs` has what follows the name of a field.
//!
//! | | dialect 1 | later dialects |
//! |---|---|---|
//! | `-a b` | `-(a b)` | `(-a) b` |
//! | `@f:a b` | `@f:(a b)` | `(@f:a) b` |
//! | `a \| "b" c` | `(a \| "b") c` | `a \| ("b" c)` |
//!
//! A function returns no node if it has read only stopwords.

use super::scanner::{Scanner, unescape};
use super::{Node, Options, Proximity, Query, Word};
use crate::definition::{Definition, Field, Flag, TextFields};
use crate::error::{Error, invalid};
use crate::index::FieldFilter;
use crate::text::{Pattern, Reading, each_word, lowercase};
use base::number::{parse_f64, parse_i64};

/// The longest query. It has room for 20,000 IDs in a list of tags.
const QUERY_BYTES_MAX: usize = 1 << 20;
/// The most words and conditions, apart from tags.
const NODES_MAX: usize = 10_000;
/// The deepest nesting. Some libraries add a pair of parentheses for each condition.
const DEPTH_MAX: usize = 200;
/// The highest distance of a fuzzy word.
const FUZZY_DISTANCE_MAX: usize = 3;

pub(super) const NO_EMPTY_VALUES: &str =
    "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";

pub(super) type Parsed = Result<Option<Node>, Error>;

pub(super) struct Parser<'a> {
    pub scanner: Scanner<'a>,
    pub definition: &'a Definition,
    options: &'a Options<'a>,
    pub query: Query,
    /// The fields in which words are searched here, and whether the query has named them.
    pub fields: TextFields,
    pub has_named_fields: bool,
    all_fields: TextFields,
    stemmed_fields: TextFields,
    depth: usize,
    node_count: usize,
}

impl Query {
    /// Parses a query.
    pub fn parse(text: &[u8], definition: &Definition, options: &Options<'_>) -> Result<Query, Error> {
        if QUERY_BYTES_MAX < text.len() {
            return Err(invalid!("A query has at most {QUERY_BYTES_MAX} bytes"));
        }
        let is_searched = |field: &Field| options.fields.is_empty() || options.fields.contains(&&*field.name);
        let (words, tags, targets, ranged_fields) = Default::default();
        let mut parser = Parser {
            scanner: Scanner::new(text, options.dialect, options.parameters),
            definition,
            options,
            query: Query { root: Node::Nothing, words, tags, targets, nearest: None, ranged_fields },
            fields: definition.text_fields(is_searched),
            has_named_fields: false,
            all_fields: definition.text_fields(|_| true),
            stemmed_fields: definition.text_fields(|field| !field.has(Flag::NoStem)),
            depth: 0,
            node_count: 0,
        };
        if parser.scanner.peek().is_some() {
            parser.query.root = parser.group()?.unwrap_or(Node::Nothing);
        }
        if parser.scanner.take_all(&["=>", "["]) {
            parser.nearest()?;
        }
        if parser.scanner.peek().is_some() { Err(parser.scanner.error()) } else { Ok(parser.query) }
    }
}

fn joined(mut nodes: Vec<Node>, join: impl FnOnce(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() < 2 { nodes.pop() } else { Some(join(nodes)) }
}

/// The joined reading of a word with line breaks. A word of nothing else keeps them, because the empty word has a meaning.
fn as_indexed(word: &[u8]) -> Vec<u8> {
    let mut word = lowercase(word);
    if !word.iter().all(u8::is_ascii_control) {
        word.retain(|byte| !byte.is_ascii_control() || *byte == b'\t');
    }
    word
}

impl Parser<'_> {
    fn group(&mut self) -> Parsed {
        if self.scanner.dialect == 1 {
            self.sequence(|parser| parser.alternatives(Parser::unary))
        } else {
            self.alternatives(|parser| parser.sequence(Parser::unary))
        }
    }

    fn sequence(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = Vec::from_iter(operand(self)?);
        while self.scanner.peek().is_some_and(|byte| !b"|)=".contains(&byte)) {
            nodes.extend(operand(self)?);
        }
        Ok(joined(nodes, |nodes| Node::And(nodes, self.options.proximity)))
    }

    fn alternatives(&mut self, operand: fn(&mut Self) -> Parsed) -> Parsed {
        let mut nodes = Vec::from_iter(operand(self)?);
        while self.scanner.peek() == Some(b'|') {
            self.scanner.at += 1;
            nodes.extend(operand(self)?);
        }
        Ok(joined(nodes, Node::Or))
    }

    /// What a list of `TEXT` fields applies to.
    pub(super) fn text_operand(&mut self) -> Parsed {
        let mut nodes = Vec::from_iter(self.unary()?);
        let is_word_next =
            |scanner: &Scanner<'_>| scanner.rest()[1..].iter().find(|byte| !b" (-".contains(byte)) != Some(&b'@');
        while self.scanner.dialect == 1 && self.scanner.peek() == Some(b'|') && is_word_next(&self.scanner) {
            self.scanner.at += 1;
            nodes.extend(self.unary()?);
        }
        Ok(joined(nodes, Node::Or))
    }

    fn count_node(&mut self) -> Result<(), Error> {
        self.node_count += 1;
        if NODES_MAX < self.node_count {
            Err(invalid!("A query has at most {NODES_MAX} words and conditions"))
        } else {
            Ok(())
        }
    }

    fn unary(&mut self) -> Parsed {
        self.count_node()?;
        self.depth += 1;
        if DEPTH_MAX < self.depth {
            return Err(Error::at("Too many levels", self.scanner.text, self.scanner.at));
        }
        let node = match self.scanner.peek() {
            _ if self.scanner.take("-") => self.unary()?.map(|node| Node::Not(Box::new(node))),
            _ if self.scanner.take("~") => self.unary()?.map(|node| Node::Optional(Box::new(node))),
            _ if self.scanner.take("(") => {
                let node = self.group()?;
                self.scanner.expect(")")?;
                node
            }
            Some(b'@') => self.field_condition()?,
            Some(b'"' | b'\'') => self.phrase()?,
            Some(b'%') => self.fuzzy_word()?,
            _ if 1 < self.scanner.dialect && self.scanner.take_all(&["ismissing", "(", "@"]) => self.missing_field()?,
            _ => self.words()?,
        };
        self.depth -= 1;
        if self.scanner.take_all(&["=>", "{"]) { self.with_attributes(node) } else { Ok(node) }
    }

    /// Reads one word or pattern. In dialect 1, plain words that follow it belong to it.
    fn words(&mut self) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            let (start, word_count) = (self.scanner.at, self.query.words.len());
            let (node, is_plain) = self.word()?;
            if !is_plain && !nodes.is_empty() {
                self.scanner.at = start;
                self.query.words.truncate(word_count);
                break;
            }
            nodes.extend(node);
            if 1 < self.scanner.dialect || !is_plain || self.scanner.peek().is_none() || !self.scanner.is_at_word() {
                break;
            }
            self.count_node()?;
        }
        Ok(joined(nodes, |nodes| Node::And(nodes, self.options.proximity)))
    }

    /// Also returns whether it is no pattern.
    fn word(&mut self) -> Result<(Option<Node>, bool), Error> {
        if let Some(glob) = self.glob()? {
            return Ok((Some(self.add_word(Pattern::Glob(lowercase(&glob)), None)), false));
        }
        let has_leading_star = self.scanner.take_adjacent("*");
        if has_leading_star && !self.scanner.is_at_word() && !self.scanner.rest().starts_with(b"$") {
            return Ok((Some(Node::All), false));
        }
        let word = as_indexed(&self.scanner.term()?);
        match Pattern::affix(has_leading_star, word, self.scanner.take_adjacent("*")) {
            Pattern::Exact(word) if word.is_empty() => Ok((Some(self.empty_value()?), true)),
            Pattern::Exact(word) if self.is_stopword(&word) => Ok((None, true)),
            Pattern::Exact(word) => {
                let stem = self.options.language.map(|language| language.stem(&word).into_owned());
                Ok((Some(self.add_word(Pattern::Exact(word), stem)), true))
            }
            pattern => Ok((Some(self.add_word(pattern, None)), false)),
        }
    }

    /// Reads `w'…'`, if that follows.
    pub(super) fn glob(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.scanner.dialect == 1 || !self.scanner.rest().starts_with(b"w'") {
            return Ok(None);
        }
        self.scanner.at += 1;
        let start = self.scanner.at;
        let mut text = self.scanner.quoted()?;
        if text.starts_with(b"$") {
            let end = std::mem::replace(&mut self.scanner.at, start + 1);
            text = self.scanner.parameter()?;
            self.scanner.at = end;
        }
        // Only the star and the question mark are special.
        let mut glob = Vec::new();
        while !text.is_empty() {
            let (token, rest) = text.split_at(if text[0] == b'\\' { 2.min(text.len()) } else { 1 });
            glob.extend_from_slice(if token == b"[" { b"\\[" } else { token });
            text = rest;
        }
        Ok(Some(glob))
    }

    fn fuzzy_word(&mut self) -> Parsed {
        let distance = (0..FUZZY_DISTANCE_MAX).take_while(|_| self.scanner.take("%")).count();
        self.scanner.skip_whitespace();
        let word = as_indexed(&self.scanner.term()?);
        (0..distance).try_for_each(|_| self.scanner.expect("%"))?;
        Ok(Some(self.add_word(Pattern::Fuzzy(String::from_utf8_lossy(&word).chars().collect(), distance), None)))
    }

    fn phrase(&mut self) -> Parsed {
        let text = self.scanner.quoted()?;
        if text.is_empty() {
            return self.empty_value().map(Some);
        }
        if 1 < self.scanner.dialect && self.scanner.take_adjacent("*") {
            return Ok(Some(self.add_word(Pattern::Prefix(as_indexed(&unescape(text))), None)));
        }
        let mut words = Vec::new();
        each_word(text, |word, _, reading| {
            words.extend((reading != Reading::Joined && !self.is_stopword(word)).then(|| word.to_vec()));
        });
        let first = self.query.words.len();
        for word in words {
            self.count_node()?;
            self.add_word(Pattern::Exact(word), None);
        }
        Ok(match self.query.words.len() - first {
            0 => None,
            1 => Some(Node::Word(first)),
            count => Some(Node::Phrase(first..first + count)),
        })
    }

    fn empty_value(&mut self) -> Result<Node, Error> {
        if self.has_named_fields && self.fields & self.definition.text_fields(|field| field.has(Flag::IndexEmpty)) == 0
        {
            return Err(invalid!("{NO_EMPTY_VALUES}"));
        }
        Ok(self.add_word(Pattern::Exact(Vec::new()), None))
    }

    fn is_stopword(&self, word: &[u8]) -> bool {
        !self.options.keeps_stopwords && self.definition.stopwords.contains(word)
    }

    fn add_word(&mut self, pattern: Pattern, stem: Option<Vec<u8>>) -> Node {
        let stemmed = FieldFilter::new(self.fields & self.stemmed_fields, self.all_fields);
        let stem = stem.filter(|_| stemmed.fields != 0).map(|stem| (stem, stemmed));
        self.query.words.push(Word { pattern, filter: FieldFilter::new(self.fields, self.all_fields), stem });
        Node::Word(self.query.words.len() - 1)
    }

    /// Reads the name of the next attribute in `=>{$name: value; …}`, in upper case. Returns `None` after the last one.
    pub(super) fn attribute_name(&mut self) -> Result<Option<String>, Error> {
        self.scanner.take(";");
        if self.scanner.take("}") {
            return Ok(None);
        }
        self.scanner.expect("$")?;
        let name = crate::error::shown(&self.scanner.word()?).to_ascii_uppercase();
        self.scanner.expect(":")?;
        Ok(Some(name))
    }

    fn with_attributes(&mut self, mut node: Option<Node>) -> Parsed {
        let mut weight = None;
        let mut unused = Proximity::default();
        while let Some(name) = self.attribute_name()? {
            match (name.as_str(), &mut node) {
                ("WEIGHT", _) => {
                    weight = Some(
                        self.scanner
                            .parsed(|text| parse_f64(text).filter(|weight| (0.0..f64::INFINITY).contains(weight)))?,
                    );
                }
                ("SLOP" | "INORDER", node) => {
                    let proximity = if let Some(Node::And(_, own)) = node { own } else { &mut unused };
                    if name == "SLOP" {
                        proximity.slop = u32::try_from(self.scanner.parsed(parse_i64)?).ok();
                    } else {
                        proximity.is_ordered = self.scanner.parsed(parse_boolean)?;
                    }
                }
                ("YIELD_DISTANCE_AS", Some(Node::Ball { target, .. })) => {
                    self.query.targets[*target].name = Some(self.scanner.value()?.into());
                }
                // Range queries are exact.
                ("EPSILON", Some(Node::Ball { .. })) => _ = self.scanner.parsed(parse_f64)?,
                ("PHONETIC", _) if !self.scanner.parsed(parse_boolean)? => {}
                _ => return Err(Error::unsupported(format!("Here, the attribute ${name}"))),
            }
        }
        Ok(node.map(|node| match weight {
            Some(weight) => Node::Weighted(weight, Box::new(node)),
            None => node,
        }))
    }
}

fn parse_boolean(text: &[u8]) -> Option<bool> {
    match &text.to_ascii_lowercase()[..] {
        b"true" | b"1" => Some(true),
        b"false" | b"0" => Some(false),
        _ => None,
    }
}
