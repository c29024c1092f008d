//! The commands that read an index, with their options parsed and their names resolved.
//!
//! FT.SEARCH and FT.AGGREGATE become the same [`Request`]: which documents match, which of them are kept in what order, and which
//! values their rows get.

mod aggregate;
mod search;

use crate::aggregate::Step;
use crate::arguments::Arguments;
use crate::definition::{Definition, FieldType, KeyType, Selector};
use crate::document::Form;
use crate::error::{Error, invalid, shown};
use crate::query::{self, Query};
use crate::text::Language;
use std::sync::Arc;

pub(crate) use search::{Excerpts, Highlights, Listing, Marking};

/// The highest dialect.
const DIALECT_MAX: usize = 4;

/// The commands whose replies need all shards of a spread database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// FT.SEARCH.
    Search,
    /// FT.AGGREGATE.
    Aggregate,
    /// FT.PROFILE.
    Profile,
    /// FT.INFO.
    Info,
    /// FT.TAGVALS.
    TagValues,
}

/// The settings of the server.
#[derive(Clone, Copy, Debug)]
pub struct Defaults {
    /// `search-default-dialect`.
    pub dialect: u8,
    /// `search-timeout`; 0 is no limit.
    pub timeout_ms: u64,
    /// `search-max-search-results`.
    pub result_count_max: usize,
}

impl Defaults {
    /// The defaults of the settings.
    pub const STANDARD: Defaults = Defaults { dialect: 1, timeout_ms: 10_000, result_count_max: 1_000_000 };
}

/// A parsed command.
pub enum Command {
    /// FT.INFO.
    Info,
    /// FT.TAGVALS, with the index of the field.
    TagValues(usize),
    /// A command with a query.
    Query(Arc<Request>),
}

impl Command {
    /// Parses the arguments after the name of the index.
    pub fn parse(
        verb: Verb,
        definition: &Arc<Definition>,
        all: &[&[u8]],
        defaults: Defaults,
    ) -> Result<Command, Error> {
        let mut arguments = Arguments(all);
        let is_search = match verb {
            Verb::Info | Verb::TagValues if usize::from(verb == Verb::TagValues) < all.len() => {
                return Err(invalid!("wrong number of arguments"));
            }
            Verb::Info => return Ok(Command::Info),
            Verb::TagValues => {
                let name = arguments.operand("FT.TAGVALS")?;
                let field = definition
                    .field_named(name)
                    .filter(|field| matches!(definition.fields[*field].kind, FieldType::Tag { .. }));
                return field.map(Command::TagValues).ok_or_else(|| invalid!("`{}` is not a tag field", shown(name)));
            }
            Verb::Search | Verb::Aggregate => verb == Verb::Search,
            Verb::Profile => {
                let is_search = arguments.take("SEARCH");
                let has_kind = is_search || arguments.take("AGGREGATE");
                arguments.take("LIMITED");
                if !has_kind || !arguments.take("QUERY") {
                    return Err(invalid!("Bad arguments for FT.PROFILE: expected SEARCH or AGGREGATE, and QUERY"));
                }
                is_search
            }
        };
        let common = Common::new(definition, arguments.operand("the query")?, defaults);
        let request = if is_search { search::parse(common, arguments) } else { aggregate::parse(common, arguments) }?;
        Ok(Command::Query(Arc::new(Request { is_profiled: verb == Verb::Profile, ..request })))
    }
}

/// How matching documents are scored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scorer {
    Bm25,
    Bm25Tanh,
    /// The variant that Redis calls `BM25`, whose scores ignore the length of the document.
    LegacyBm25,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
}

/// Where a value in a row comes from.
#[derive(Debug)]
pub(crate) enum Source {
    /// A step computes it.
    None,
    Key,
    Score,
    /// An index of [`Query::targets`].
    Distance(usize),
    /// The value that the index has for a field.
    Column(usize),
    /// The document's value for a field of the schema.
    Field(usize, Form),
    /// Any other value of the document.
    Other(Selector, Form),
}

impl Source {
    /// The cheapest source of a field's value for sorting.
    fn of_field(definition: &Definition, field: usize) -> Source {
        if definition.fields[field].has_column() { Source::Column(field) } else { Source::Field(field, Form::Typed) }
    }

    /// The source of a name that the schema lacks. In a JSON document, only a path has a value.
    fn of_other(definition: &Definition, name: &[u8], form: Form) -> Result<Source, Error> {
        if definition.key_type() == KeyType::Json && !name.starts_with(b"$") {
            return Ok(Source::None);
        }
        Ok(Source::Other(Selector::parse(definition.key_type(), name)?, form))
    }

    pub fn reads_document(&self) -> bool {
        matches!(self, Source::Field(..) | Source::Other(..))
    }
}

/// What the reply consists of.
#[derive(Debug)]
pub(crate) enum Output {
    Documents(Listing),
    Rows { steps: Vec<Step>, cursor: Option<CursorOptions> },
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorOptions {
    pub batch_count: usize,
    pub idle_ms: u64,
}

/// A parsed FT.SEARCH or FT.AGGREGATE.
#[derive(Debug)]
pub struct Request {
    pub(crate) definition: Arc<Definition>,
    pub(crate) query: Query,
    pub(crate) scorer: Scorer,
    /// The rows are in the order of this value, and then of their keys. Its changes must hide the document.
    pub(crate) order: Source,
    pub(crate) is_descending: bool,
    /// The positions of the rows that are kept.
    pub(crate) page: std::ops::Range<usize>,
    /// The source of each slot.
    pub(crate) sources: Vec<Source>,
    /// The slots that the reply shows, with their names.
    pub(crate) shown: Vec<(Box<[u8]>, usize)>,
    /// How it shows all fields of the documents, if it does.
    pub(crate) all_fields: Option<Form>,
    pub(crate) output: Output,
    pub(crate) is_profiled: bool,
    /// Its time limit; 0 is none.
    pub timeout_ms: u64,
}

impl Request {
    /// The query as a tree, for FT.EXPLAIN.
    pub fn explain(&self) -> String {
        self.query.explain(&self.definition)
    }

    pub(crate) fn needs_scores(&self) -> bool {
        let is_shown = matches!(self.output, Output::Documents(Listing { has_scores: true, .. }));
        let is_used = self.sources.iter().chain([&self.order]).any(|source| matches!(source, Source::Score));
        (is_shown || is_used) && !self.page.is_empty()
    }

    /// Whether its scores depend on the documents of all shards.
    pub fn needs_statistics(&self) -> bool {
        self.needs_scores() && !self.query.words.is_empty()
    }
}

/// The options that both commands have.
struct Common<'a> {
    definition: &'a Arc<Definition>,
    text: &'a [u8],
    options: query::Options<'a>,
    is_verbatim: bool,
    scorer: Scorer,
    defaults: Defaults,
}

impl<'a> Common<'a> {
    fn new(definition: &'a Arc<Definition>, text: &'a [u8], defaults: Defaults) -> Common<'a> {
        let options = query::Options::new(definition, defaults.dialect);
        Common { definition, text, options, is_verbatim: false, scorer: Scorer::Bm25, defaults }
    }

    /// Reads the operands of an option.
    fn parse_option(&mut self, option: &str, arguments: &mut Arguments<'a>) -> Result<(), Error> {
        match option {
            "VERBATIM" => self.is_verbatim = true,
            "NOSTOPWORDS" => self.options.keeps_stopwords = true,
            "INORDER" => self.options.proximity.is_ordered = true,
            "SLOP" => {
                let slop = arguments.number(option)?;
                self.options.proximity.slop = (0.0 <= slop).then_some(slop as u32);
            }
            "LANGUAGE" => self.options.language = Some(Language::parse(arguments.operand(option)?)?),
            "TIMEOUT" => self.defaults.timeout_ms = arguments.count(option)? as u64,
            "DIALECT" => match arguments.count(option)? {
                dialect @ 1..=DIALECT_MAX => self.options.dialect = dialect as u8,
                _ => return Err(invalid!("DIALECT requires a number from 1 to {DIALECT_MAX}")),
            },
            "PARAMS" => {
                self.options.parameters = arguments.list(option)?;
                if !self.options.parameters.len().is_multiple_of(2) {
                    return Err(invalid!("Parameters must be specified in PARAM VALUE pairs"));
                }
            }
            "SCORER" => self.scorer = scorer_named(&shown(arguments.operand(option)?).to_ascii_uppercase())?,
            // The count is always exact.
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if arguments.take("STRING") => {}
            "EXPANDER" | "EXPLAINSCORE" | "FORMAT" | "PAYLOAD" | "WITHPAYLOADS" => {
                return Err(Error::unsupported(option));
            }
            _ => return Err(crate::arguments::unknown_argument(option)),
        }
        Ok(())
    }

    fn parse_query(&mut self) -> Result<Query, Error> {
        self.options.language = self.options.language.filter(|_| !self.is_verbatim);
        let query = Query::parse(self.text, self.definition, &self.options)?;
        self.ensure_result_count("KNN", query.nearest.map_or(0, |nearest| nearest.count))?;
        Ok(query)
    }

    fn ensure_result_count(&self, option: &str, count: usize) -> Result<(), Error> {
        let count_max = self.defaults.result_count_max;
        if count <= count_max {
            Ok(())
        } else {
            Err(invalid!("{option} exceeds maximum of {count_max} ('search-max-search-results')"))
        }
    }

    /// The form of JSON values. From dialect 3 on, a reply has all values at a path.
    fn form(&self, single: Form) -> Form {
        if 3 <= self.options.dialect && self.definition.key_type() == KeyType::Json { Form::Array } else { single }
    }

    /// A request that keeps all matches, and shows their distances.
    fn into_request(self, query: Query, output: Output) -> Request {
        let names = query.targets.iter().enumerate().filter_map(|(target, one)| Some((target, one.name.clone()?)));
        let (sources, shown) =
            names.enumerate().map(|(slot, (target, name))| (Source::Distance(target), (name, slot))).unzip();
        Request {
            definition: Arc::clone(self.definition),
            order: query.nearest.map_or(Source::None, |nearest| Source::Distance(nearest.target)),
            query,
            scorer: self.scorer,
            is_descending: false,
            page: 0..usize::MAX,
            sources,
            shown,
            all_fields: None,
            output,
            is_profiled: false,
            timeout_ms: self.defaults.timeout_ms,
        }
    }
}

fn scorer_named(name: &str) -> Result<Scorer, Error> {
    Ok(match name {
        "BM25STD" => Scorer::Bm25,
        "BM25STD.TANH" => Scorer::Bm25Tanh,
        "BM25" => Scorer::LegacyBm25,
        "TFIDF" => Scorer::TfIdf,
        "TFIDF.DOCNORM" => Scorer::TfIdfByLength,
        "DISMAX" => Scorer::DisMax,
        "DOCSCORE" => Scorer::DocumentScore,
        _ => return Err(Error::unsupported(format!("SCORER {name}"))),
    })
}

/// A name without its `@`.
fn bare(name: &[u8]) -> &[u8] {
    name.strip_prefix(b"@").unwrap_or(name)
}

impl Request {
    /// Adds a slot, and returns its index.
    fn add_slot(&mut self, source: Source) -> usize {
        self.sources.push(source);
        self.sources.len() - 1
    }

    /// Shows a slot under a name, instead of any other one with that name.
    fn show(&mut self, name: &[u8], slot: usize) {
        match self.shown.iter_mut().find(|(known, _)| **known == *name) {
            Some((_, shown)) => *shown = slot,
            None => self.shown.push((name.into(), slot)),
        }
    }

    fn target_named(&self, name: &[u8]) -> Option<usize> {
        self.query.targets.iter().position(|target| target.name.as_deref() == Some(name))
    }
}
