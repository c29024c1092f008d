//! Query parameters of listings: `name`, `use_regex`, `sort`, `sort_reverse`, `page` and `page_size`.
//!
//! `columns` and the parameters for statistics only make RabbitMQ's response smaller, so they have no effect here.

use crate::request::Request;
use api_amqp::pattern::{MatchBudget, Pattern};
use api_amqp::refusal::Refusal;
use serde_json::{Value as Json, json};
use std::cmp::Ordering;

const PAGE_SIZE_DEFAULT: usize = 100;
const PAGE_SIZE_MAX: usize = 500;

/// Filters, sorts and paginates a listing as the request asks.
pub fn arrange(request: &Request<'_>, mut items: Vec<Json>) -> Result<Json, Refusal> {
    let total_count = items.len();
    if let Some(name) = parameter(request, "name")? {
        let pattern = if flag(request, "use_regex")? { name } else { regex::escape(&name) };
        let pattern = Pattern::new(&pattern, true)?;
        let mut filter = || filter_by_name(std::mem::take(&mut items), &pattern);
        items = match &pattern {
            Pattern::Linear(_) => filter(),
            // Each name can take milliseconds, so other clients get another thread.
            Pattern::Backtracking(_) => tokio::task::block_in_place(filter),
        }?;
    }
    if let Some(field) = parameter(request, "sort")? {
        let pointer = format!("/{}", field.replace('.', "/"));
        items.sort_by(|one, other| compare(one.pointer(&pointer), other.pointer(&pointer)));
    }
    if flag(request, "sort_reverse")? {
        items.reverse();
    }
    let Some(page) = positive(request, "page")? else { return Ok(Json::Array(items)) };
    let page_size = positive(request, "page_size")?.unwrap_or(PAGE_SIZE_DEFAULT);
    if PAGE_SIZE_MAX < page_size {
        return Err(Refusal::precondition_failed(format_args!("page_size is at most {PAGE_SIZE_MAX}")));
    }
    let (filtered_count, page_count) = (items.len(), items.len().div_ceil(page_size));
    if page_count.max(1) < page {
        return Err(Refusal::precondition_failed("page_out_of_range"));
    }
    let items: Vec<Json> = items.into_iter().skip((page - 1) * page_size).take(page_size).collect();
    Ok(json!({
        "total_count": total_count,
        "filtered_count": filtered_count,
        "item_count": items.len(),
        "page": page,
        "page_size": page_size,
        "page_count": page_count,
        "items": items,
    }))
}

/// The items that have no name, or one that matches.
fn filter_by_name(items: Vec<Json>, pattern: &Pattern) -> Result<Vec<Json>, Refusal> {
    let (mut budget, mut kept) = (MatchBudget::default(), Vec::new());
    for item in items {
        if item["name"].as_str().map_or(Ok(true), |name| budget.is_match(pattern, name.as_bytes()))? {
            kept.push(item);
        }
    }
    Ok(kept)
}

/// A Boolean query parameter; false if it is absent.
pub fn flag(request: &Request<'_>, name: &str) -> Result<bool, Refusal> {
    match parameter(request, name)?.as_deref() {
        Some("true") => Ok(true),
        None | Some("false") => Ok(false),
        Some(_) => Err(Refusal::precondition_failed(format_args!("{name} must be true or false"))),
    }
}

/// A query parameter, unless it is absent or empty.
pub fn parameter(request: &Request<'_>, name: &str) -> Result<Option<String>, Refusal> {
    let Some(value) = request.parameter(name) else { return Ok(None) };
    let value = value.ok().and_then(|value| String::from_utf8(value).ok());
    let value = value.ok_or_else(|| Refusal::precondition_failed(format_args!("{name} is not valid text")))?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

fn positive(request: &Request<'_>, name: &str) -> Result<Option<usize>, Refusal> {
    let Some(value) = parameter(request, name)? else { return Ok(None) };
    match value.parse() {
        Ok(0) | Err(_) => Err(Refusal::precondition_failed(format_args!("{name} must be a positive integer"))),
        Ok(number) => Ok(Some(number)),
    }
}

fn compare(one: Option<&Json>, other: Option<&Json>) -> Ordering {
    fn key(value: Option<&Json>) -> Option<(Option<i64>, Option<&str>, Option<bool>)> {
        value.map(|value| (value.as_i64(), value.as_str(), value.as_bool()))
    }
    key(one).cmp(&key(other))
}
