//! Writes the results of FT.SEARCH and FT.AGGREGATE.
//!
//! ```text
//! RESP2   [total, key, score?, sort key?, [name, value …]? …]       an aggregation has only the names and values
//! RESP3   {attributes, format, results: [{id, score?, sortkey?, extra_attributes?, values} …], total_results, warning}
//! ```

use crate::aggregate::Row;
use crate::request::{Listing, Request, Source};
use crate::value::{Value, format_number};
use wire::reply::{Protocol, Reply};

/// The rows of an aggregation that have not been sent yet.
pub(super) struct Table {
    pub shown: Vec<(Box<[u8]>, usize)>,
    pub rows: std::vec::IntoIter<Row>,
    pub total_count: u64,
}

impl Table {
    /// Writes up to `count` rows as a whole result.
    pub fn put_rows(&mut self, count: usize, reply: &mut Reply<'_>) {
        let count = count.min(self.rows.len());
        begin_results(count, 1, self.total_count, reply);
        for row in self.rows.by_ref().take(count) {
            if reply.protocol() == Protocol::Resp3 {
                reply.map(2);
            }
            put_name("extra_attributes", reply);
            put_values(&self.shown, &row, |value| *value != Value::Absent, reply);
            end_result(reply);
        }
        end_results(self.total_count, reply);
    }
}

pub(super) fn put_documents(
    request: &Request,
    listing: &Listing,
    rows: &[Row],
    total_count: u64,
    reply: &mut Reply<'_>,
) {
    let element_count =
        1 + usize::from(listing.has_scores) + usize::from(listing.has_sort_keys) + usize::from(listing.has_content);
    begin_results(rows.len(), element_count, total_count, reply);
    for row in rows {
        if reply.protocol() == Protocol::Resp3 {
            reply.map(element_count + 1);
        }
        put_name("id", reply);
        reply.bulk(&row.key);
        if listing.has_scores {
            put_name("score", reply);
            reply.double(row.score);
        }
        if listing.has_sort_keys {
            put_name("sortkey", reply);
            match &row.rank {
                _ if matches!(request.order, Source::Score) => reply.null(),
                Value::Number(number) => reply.bulk(&[b"#", &*base::number::format_f64(*number)].concat()),
                Value::Text(text) => reply.bulk(&[b"$", &**text].concat()),
                _ => reply.null(),
            }
        }
        if listing.has_content {
            put_name("extra_attributes", reply);
            put_values(&request.shown, row, |value| !value.is_missing(), reply);
        }
        end_result(reply);
    }
    end_results(total_count, reply);
}

/// Writes the name of the next element, which only RESP3 has.
fn put_name(name: &str, reply: &mut Reply<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple(name);
    }
}

/// In RESP2, each result has `element_count` elements.
fn begin_results(count: usize, element_count: usize, total_count: u64, reply: &mut Reply<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.map(5);
        reply.simple("attributes");
        reply.array(0);
        reply.simple("format");
        reply.simple("STRING");
        reply.simple("results");
        reply.array(count);
    } else {
        reply.array(1 + count * element_count);
        reply.integer(total_count as i64);
    }
}

fn end_result(reply: &mut Reply<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple("values");
        reply.array(0);
    }
}

fn end_results(total_count: u64, reply: &mut Reply<'_>) {
    if reply.protocol() == Protocol::Resp3 {
        reply.simple("total_results");
        reply.integer(total_count as i64);
        reply.simple("warning");
        reply.array(0);
    }
}

/// Writes the shown values of a row, and those of its fields that have other names.
fn put_values(shown: &[(Box<[u8]>, usize)], row: &Row, is_shown: fn(&Value) -> bool, reply: &mut Reply<'_>) {
    let values = shown.iter().map(|(name, slot)| (name, &row.values[*slot])).filter(|(_, value)| is_shown(value));
    let fields = row.fields.iter().filter(|(name, _)| values.clone().all(|(known, _)| known != name));
    reply.map(values.clone().count() + fields.clone().count());
    for (name, value) in values.clone() {
        reply.bulk(name);
        put_value(value, reply);
    }
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(value);
    }
}

fn put_value(value: &Value, reply: &mut Reply<'_>) {
    match value {
        Value::Absent | Value::Null => reply.null(),
        Value::Number(number) => reply.bulk(format_number(*number).as_bytes()),
        Value::Text(text) => reply.bulk(text),
        Value::List(values) => {
            reply.array(values.len());
            values.iter().for_each(|value| put_value(value, reply));
        }
    }
}
