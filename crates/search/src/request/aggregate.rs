//! The options and the steps of FT.AGGREGATE.
//!
//! The steps can name the distances of the query, whose parameters come last. So they are first collected as clauses.

use super::search::NAMES_MAX;
use super::{Common, CursorOptions, Output, Request, Source, bare};
use crate::aggregate::{Reducer, Step};
use crate::arguments::Arguments;
use crate::definition::{FieldType, Flag, KeyType};
use crate::document::Form;
use crate::error::{Error, invalid, shown};
use crate::expression;

/// The longest time for which an unused cursor is kept.
const CURSOR_IDLE_MS_MAX: u64 = 300_000;
/// The rows that a `SORTBY` keeps if neither `MAX` nor `LIMIT` says, as in Redis.
const SORTED_COUNT_DEFAULT: usize = 10;

type Words<'a> = &'a [&'a [u8]];

/// A step whose names are not resolved yet.
enum Clause<'a> {
    Load(Words<'a>),
    Apply(&'a [u8], &'a [u8]),
    Filter(&'a [u8]),
    Sort(Words<'a>),
    Limit(usize, usize),
    /// Each reducer has its name, its arguments and its alias.
    Group(Words<'a>, Vec<(String, Words<'a>, Option<&'a [u8]>)>),
}

pub(super) fn parse<'a>(mut common: Common<'a>, mut arguments: Arguments<'a>) -> Result<Request, Error> {
    let mut clauses = Vec::new();
    let mut loads_all = false;
    let mut adds_scores = false;
    let mut cursor = None;
    while let Some(option) = arguments.keyword() {
        match (option.as_str(), clauses.last_mut()) {
            ("ADDSCORES", _) => adds_scores = true,
            ("LOAD", _) if arguments.take("*") => loads_all = true,
            ("LOAD", _) => clauses.push(Clause::Load(arguments.list(&option)?)),
            ("APPLY", _) => {
                let text = arguments.operand(&option)?;
                clauses.push(Clause::Apply(text, arguments.alias()?.unwrap_or(text)));
            }
            ("FILTER", _) => clauses.push(Clause::Filter(arguments.operand(&option)?)),
            ("GROUPBY", _) => clauses.push(Clause::Group(arguments.list(&option)?, Vec::new())),
            ("REDUCE", Some(Clause::Group(_, reducers))) => {
                reducers.push((arguments.keyword().unwrap_or_default(), arguments.list(&option)?, arguments.alias()?));
            }
            ("SORTBY", _) => {
                // As in Redis, a LIMIT right before it applies to the sorted rows.
                let limit = clauses.pop_if(|last| matches!(last, Clause::Limit(..)));
                clauses.push(Clause::Sort(arguments.list(&option)?));
                let count = if arguments.take("MAX") { arguments.count("MAX")? } else { 0 };
                clauses.extend(limit.or((count != 0).then_some(Clause::Limit(0, count))));
            }
            ("LIMIT", _) => {
                clauses.pop_if(|last| matches!(last, Clause::Limit(..)));
                clauses.push(Clause::Limit(arguments.count(&option)?, arguments.count(&option)?));
            }
            ("WITHCURSOR", _) => cursor = Some(cursor_options(&mut arguments)?),
            _ => common.parse_option(&option, &mut arguments)?,
        }
        if NAMES_MAX < clauses.len() {
            return Err(too_many());
        }
    }
    let query = common.parse_query()?;
    let form = common.form(Form::Typed);
    let mut request = common.into_request(query, Output::Rows { steps: Vec::new(), cursor });
    request.all_fields = loads_all.then_some(form);
    if adds_scores {
        let slot = request.add_slot(Source::Score);
        request.show(b"__score", slot);
    }
    let mut pipeline = Pipeline { request, steps: Vec::new(), form, hidden: Vec::new(), is_grouped: false };
    for (index, clause) in clauses.iter().enumerate() {
        pipeline.add(clause)?;
        let mut later = clauses[index..].iter().take_while(|clause| !matches!(clause, Clause::Group(..)));
        if matches!(clause, Clause::Sort(_))
            && cursor.is_none()
            && !later.any(|clause| matches!(clause, Clause::Limit(..)))
        {
            pipeline.steps.push(Step::Limit { skipped_count: 0, count: SORTED_COUNT_DEFAULT });
        }
    }
    pipeline.keep_only_first_page();
    Ok(Request { output: Output::Rows { steps: pipeline.steps, cursor }, ..pipeline.request })
}

fn too_many() -> Error {
    invalid!("An aggregation has at most {NAMES_MAX} steps, and as many properties")
}

fn cursor_options(arguments: &mut Arguments<'_>) -> Result<CursorOptions, Error> {
    let mut options = CursorOptions { batch_count: 1000, idle_ms: CURSOR_IDLE_MS_MAX };
    loop {
        if arguments.take("COUNT") {
            options.batch_count = arguments.count("COUNT")?.max(1);
        } else if arguments.take("MAXIDLE") {
            options.idle_ms = (arguments.count("MAXIDLE")? as u64).min(CURSOR_IDLE_MS_MAX);
        } else {
            return Ok(options);
        }
    }
}

/// Which fields of the schema a step may use without `LOAD`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Implicit {
    All,
    Sortable,
}

struct Pipeline {
    request: Request,
    steps: Vec<Step>,
    form: Form,
    /// The slots for fields of a hash that `LOAD *` shows anyway.
    hidden: Vec<(Box<[u8]>, usize)>,
    is_grouped: bool,
}

impl Pipeline {
    fn add(&mut self, clause: &Clause<'_>) -> Result<(), Error> {
        let step = match clause {
            Clause::Load(_) if self.is_grouped => return Err(invalid!("LOAD cannot be applied after GROUPBY")),
            Clause::Load(names) => return self.load(Arguments(names)),
            Clause::Apply(text, name) => {
                let expression = expression::parse(text, &mut |name| self.slot_of(name, Implicit::Sortable))?;
                let slot = self.add_slot(Source::None)?;
                self.request.show(name, slot);
                Step::Apply(slot, expression)
            }
            Clause::Filter(text) => {
                Step::Filter(expression::parse(text, &mut |name| self.slot_of(name, Implicit::Sortable))?)
            }
            Clause::Sort(words) => {
                let mut words = Arguments(words);
                let mut keys = Vec::new();
                while let Some(name) = words.next() {
                    keys.push((self.slot_of(bare(name), Implicit::All)?, !words.take("ASC") && words.take("DESC")));
                }
                Step::Sort(keys)
            }
            Clause::Limit(skipped_count, count) => Step::Limit { skipped_count: *skipped_count, count: *count },
            Clause::Group(names, reducers) => self.group(names, reducers)?,
        };
        self.steps.push(step);
        Ok(())
    }

    fn add_slot(&mut self, source: Source) -> Result<usize, Error> {
        if self.request.sources.len() < NAMES_MAX { Ok(self.request.add_slot(source)) } else { Err(too_many()) }
    }

    fn load(&mut self, mut names: Arguments<'_>) -> Result<(), Error> {
        while let Some(name) = names.next().map(bare) {
            let definition = &self.request.definition;
            let source = match (self.request.target_named(name), definition.field_named(name)) {
                _ if name == b"__key" => Source::Key,
                _ if name == b"__score" && self.request.needs_scores() => Source::Score,
                (Some(target), _) => Source::Distance(target),
                (None, Some(field))
                    if matches!(definition.fields[field].kind, FieldType::Numeric) && self.form != Form::Array =>
                {
                    Source::Column(field)
                }
                (None, Some(field)) => Source::Field(field, self.form),
                (None, None) => Source::of_other(definition, name, self.form)?,
            };
            let slot = self.add_slot(source)?;
            self.request.show(names.alias()?.unwrap_or(name), slot);
        }
        Ok(())
    }

    fn slot_of(&mut self, name: &[u8], implicit: Implicit) -> Result<usize, Error> {
        if let Some((_, slot)) = self.request.shown.iter().chain(&self.hidden).find(|(known, _)| **known == *name) {
            return Ok(*slot);
        }
        let definition = &self.request.definition;
        let is_loaded = self.request.all_fields.is_some() && definition.key_type() == KeyType::Hash;
        let is_allowed =
            |field: &usize| is_loaded || implicit == Implicit::All || definition.fields[*field].has(Flag::Sortable);
        let source = match definition.field_named(name).filter(is_allowed) {
            _ if self.is_grouped => return Err(invalid!("Property `{}` not loaded nor in pipeline", shown(name))),
            Some(field) if is_loaded && !matches!(definition.fields[field].kind, FieldType::Numeric) => {
                Source::Field(field, Form::Typed)
            }
            Some(field) => Source::of_field(definition, field),
            None if is_loaded => Source::of_other(definition, name, Form::Typed)?,
            None => return Err(invalid!("Property `{0}` not loaded nor in pipeline; add LOAD 1 @{0}", shown(name))),
        };
        let slot = self.add_slot(source)?;
        if is_loaded { &mut self.hidden } else { &mut self.request.shown }.push((name.into(), slot));
        Ok(slot)
    }

    fn group(&mut self, names: Words<'_>, reducers: &[(String, Words<'_>, Option<&[u8]>)]) -> Result<Step, Error> {
        let mut shown = Vec::new();
        for name in names.iter().copied().map(bare) {
            shown.push((name.into(), self.slot_of(name, Implicit::All)?));
        }
        let slots = shown.iter().map(|(_, slot)| *slot).collect();
        let mut results = Vec::new();
        for (name, arguments, alias) in reducers {
            let reducer = Reducer::parse(name, arguments, &mut |name| self.slot_of(bare(name), Implicit::All))?;
            let operands = arguments.iter().copied().map(bare).collect::<Vec<_>>().join(&b',');
            let generated = [b"__generated_alias", name.as_bytes(), &operands].concat().to_ascii_lowercase();
            let slot = self.add_slot(Source::None)?;
            shown.push((alias.unwrap_or(&generated).into(), slot));
            results.push((reducer, slot));
        }
        (self.request.shown, self.request.all_fields) = (shown, None);
        (self.hidden, self.is_grouped) = (Vec::new(), true);
        Ok(Step::Group(slots, results))
    }

    /// Has the search keep only the rows that the first steps keep, so that the others are never read.
    fn keep_only_first_page(&mut self) {
        let request = &mut self.request;
        let (skipped_count, count) = match &self.steps[..] {
            _ if request.query.nearest.is_some() => return,
            [Step::Limit { skipped_count, count }, ..] => (skipped_count, count),
            [Step::Sort(keys), Step::Limit { skipped_count, count }, ..] => {
                let [(slot, is_descending)] = keys[..] else { return };
                request.order = match request.sources[slot] {
                    Source::Key => Source::Key,
                    Source::Score => Source::Score,
                    Source::Distance(target) => Source::Distance(target),
                    Source::Column(field) => Source::Column(field),
                    Source::Field(field, form) => Source::Field(field, form),
                    Source::None | Source::Other(..) => return,
                };
                request.is_descending = is_descending;
                (skipped_count, count)
            }
            _ => return,
        };
        request.page.end = skipped_count.saturating_add(*count);
    }
}
