//! The options of FT.SEARCH.

use super::{Common, Output, Request, Source, bare};
use crate::arguments::Arguments;
use crate::definition::{Definition, Flag};
use crate::document::Form;
use crate::error::{Error, invalid, shown};
use crate::query::{Node, bound_of, circle_of};

/// The most fields that a reply lists by name, and the most conditions in options.
pub(super) const NAMES_MAX: usize = 1024;

/// What FT.SEARCH shows of each document.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub has_content: bool,
    pub has_scores: bool,
    pub has_sort_keys: bool,
    pub excerpts: Option<Marking<Excerpts>>,
    pub highlights: Option<Marking<Highlights>>,
}

/// `SUMMARIZE` or `HIGHLIGHT`.
#[derive(Debug)]
pub(crate) struct Marking<T> {
    /// If there are none, it applies to all `TEXT` fields.
    pub fields: Vec<Box<[u8]>>,
    pub options: T,
}

#[derive(Debug)]
pub(crate) struct Excerpts {
    pub count: usize,
    pub word_count: usize,
    pub separator: Box<[u8]>,
}

#[derive(Debug)]
pub(crate) struct Highlights {
    pub open: Box<[u8]>,
    pub close: Box<[u8]>,
}

pub(super) fn parse<'a>(mut common: Common<'a>, mut arguments: Arguments<'a>) -> Result<Request, Error> {
    let definition = common.definition;
    let mut listing = Listing { has_content: true, ..Listing::default() };
    let mut conditions = Vec::new();
    let mut returned = None;
    let mut sort = None;
    let mut page = 0..10;
    while let Some(option) = arguments.keyword() {
        match option.as_str() {
            "NOCONTENT" => listing.has_content = false,
            "WITHSCORES" => listing.has_scores = true,
            "WITHSORTKEYS" => listing.has_sort_keys = true,
            "FILTER" | "GEOFILTER" => conditions.push(filter(definition, &option, &mut arguments)?),
            "INKEYS" => conditions.push(Node::Keys(arguments.list(&option)?.iter().map(|key| (*key).into()).collect())),
            "INFIELDS" => common.options.fields = arguments.list(&option)?,
            "RETURN" => returned = Some(arguments.list(&option)?),
            "SORTBY" => {
                sort = Some((bare(arguments.operand(&option)?), !arguments.take("ASC") && arguments.take("DESC")));
            }
            "LIMIT" => {
                let skipped_count = arguments.count(&option)?;
                page = skipped_count..skipped_count.saturating_add(arguments.count(&option)?);
                common.ensure_result_count("LIMIT", page.end)?;
            }
            "SUMMARIZE" => listing.excerpts = Some(excerpts(&mut arguments)?),
            "HIGHLIGHT" => listing.highlights = Some(highlights(&mut arguments)?),
            _ => common.parse_option(&option, &mut arguments)?,
        }
    }
    if NAMES_MAX < conditions.len().max(returned.map_or(0, |names| names.len() / 3)) {
        return Err(invalid!("A search has at most {NAMES_MAX} filters, and returns at most as many fields"));
    }
    let is_marked = listing.excerpts.is_some() || listing.highlights.is_some();
    if is_marked && definition.options.iter().any(|option| option == "NOHL" || option == "NOOFFSETS") {
        return Err(invalid!("Cannot use highlight/summarize because NOOFFSETS or NOHL was specified at index level"));
    }
    listing.has_content &= returned.is_none_or(|names| !names.is_empty());
    let has_content = listing.has_content;
    let mut query = common.parse_query()?;
    for condition in conditions {
        query.restrict(condition);
    }
    let form = common.form(Form::Text);
    let mut request = common.into_request(query, Output::Documents(listing));
    request.page = page;
    request.set_order(sort)?;
    if !has_content || returned.is_some() {
        (request.sources, request.shown) = Default::default();
    }
    match returned {
        _ if !has_content => {}
        Some(names) => request.return_fields(Arguments(names), form)?,
        None => {
            request.all_fields = Some(form);
            let sorted = Vec::from_iter(sort.map(|(name, _)| name));
            request.return_fields(Arguments(&sorted), Form::Text)?;
        }
    }
    Ok(request)
}

impl Request {
    fn set_order(&mut self, sort: Option<(&[u8], bool)>) -> Result<(), Error> {
        (self.order, self.is_descending) = match sort {
            None if self.query.nearest.is_some() => return Ok(()),
            None => (Source::Score, true),
            Some((name, is_descending)) => {
                let field = || Some(Source::of_field(&self.definition, self.definition.field_named(name)?));
                let source = self.target_named(name).map(Source::Distance).or_else(field);
                (source.ok_or_else(|| invalid!("Property `{}` not loaded nor in schema", shown(name)))?, is_descending)
            }
        };
        Ok(())
    }

    fn return_fields(&mut self, mut names: Arguments<'_>, form: Form) -> Result<(), Error> {
        while let Some(name) = names.next() {
            let source = match (self.target_named(name), self.definition.field_named(name)) {
                (Some(target), _) => Source::Distance(target),
                (None, Some(field)) => Source::Field(field, form),
                (None, None) => Source::of_other(&self.definition, name, form)?,
            };
            let slot = self.add_slot(source);
            self.show(names.alias()?.unwrap_or(name), slot);
        }
        Ok(())
    }
}

/// Reads the operands of `FILTER` or `GEOFILTER`.
fn filter(definition: &Definition, option: &str, arguments: &mut Arguments<'_>) -> Result<Node, Error> {
    let name = arguments.operand(option)?;
    let type_name = if option == "FILTER" { "NUMERIC" } else { "GEO" };
    let field = definition.field_named(name).filter(|field| definition.fields[*field].kind.name() == type_name);
    let field =
        field.ok_or_else(|| invalid!("Bad arguments for {option}: `{}` is not a {type_name} field", shown(name)))?;
    let mut next = || arguments.operand(option);
    let node = if option == "FILTER" {
        let ends = bound_of(next()?, f64::next_up).zip(bound_of(next()?, f64::next_down));
        ends.map(|ends| Node::Range { field, ends: ends.into() })
    } else {
        circle_of(field, [next()?, next()?, next()?, next()?])
    };
    let node = node.ok_or_else(|| invalid!("Bad arguments for {option}: invalid value"))?;
    Ok(if definition.fields[field].has(Flag::NoIndex) { Node::Nothing } else { node })
}

fn marked_fields(arguments: &mut Arguments<'_>) -> Result<Vec<Box<[u8]>>, Error> {
    let names = if arguments.take("FIELDS") { arguments.list("FIELDS")? } else { &[] };
    Ok(names.iter().map(|name| (*name).into()).collect())
}

fn excerpts(arguments: &mut Arguments<'_>) -> Result<Marking<Excerpts>, Error> {
    let fields = marked_fields(arguments)?;
    let mut options = Excerpts { count: 3, word_count: 20, separator: (*b"... ").into() };
    loop {
        if arguments.take("FRAGS") {
            options.count = arguments.count("FRAGS")?;
        } else if arguments.take("LEN") {
            options.word_count = arguments.count("LEN")?.max(1);
        } else if arguments.take("SEPARATOR") {
            options.separator = arguments.operand("SEPARATOR")?.into();
        } else {
            return Ok(Marking { fields, options });
        }
    }
}

fn highlights(arguments: &mut Arguments<'_>) -> Result<Marking<Highlights>, Error> {
    let fields = marked_fields(arguments)?;
    let [open, close] = if arguments.take("TAGS") {
        [arguments.operand("TAGS")?, arguments.operand("TAGS")?]
    } else {
        [&b"<b>"[..], b"</b>"]
    };
    Ok(Marking { fields, options: Highlights { open: open.into(), close: close.into() } })
}
