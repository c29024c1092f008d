//! Commands on arrays in JSON documents.

use super::access::{MayLack, change_each, dialect, optional_path, parse_value, read_each};
use super::format::{Expansion, ensure_resp3};
use super::portable::ensure_no_float;
use engine::call::{Call, Flow};
use engine::error::Error;
use json::{Dialect, Document, Node, Path, Type, is_identical};

fn length(array: Node<'_>) -> i64 {
    array.children().count() as i64
}

/// A negative index counts from the end.
fn absolute(index: i64, count: i64) -> i64 {
    if index < 0 { index + count } else { index }
}

fn integer_or(call: &Call<'_>, index: usize, default: i64) -> Result<i64, Error> {
    if index < call.arg_count() { call.integer(index) } else { Ok(default) }
}

/// Inserts the remaining arguments before `index`, or at the end.
fn insert(call: &mut Call<'_>, index: Option<i64>, event: &'static str) -> Result<Flow, Error> {
    let values = call.args.iter().skip(3 + usize::from(index.is_some())).map(|text| parse_value(call, text));
    let (values, is_exact) = (values.collect::<Result<Vec<_>, _>>()?, call.session.is_exact);
    let lengths = change_each(call, call.arg(2), Type::Array, event, |edits, array| {
        let count = length(array);
        let index = index.map_or(count, |index| absolute(index, count));
        if !(0..=count).contains(&index) {
            return Err(json::Error::NoSuchIndex.into());
        }
        ensure_no_float(array.children().next().filter(|_| is_exact))?;
        edits.insert(array, index as usize, &values)?;
        Ok(count as usize + values.len())
    })?;
    lengths.reply(call, |reply, length| reply.count(*length))
}

/// JSON.ARRAPPEND
pub(super) fn arrappend(call: &mut Call<'_>) -> Result<Flow, Error> {
    insert(call, None, "json.arrappend")
}

/// JSON.ARRINSERT
pub(super) fn arrinsert(call: &mut Call<'_>) -> Result<Flow, Error> {
    insert(call, Some(call.integer(3)?), "json.arrinsert")
}

/// JSON.ARRINDEX. `stop` is exclusive, and 0 means the end.
pub(super) fn arrindex(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (wanted, start, stop) = (parse_value(call, call.arg(3))?, integer_or(call, 4, 0)?, integer_or(call, 5, 0)?);
    read_each(call, optional_path(call, 6)?, Type::Array, MayLack::Nothing, |reply, array| {
        let count = length(array);
        let (start, stop) =
            (absolute(start, count).min(count - 1), if stop == 0 { count } else { absolute(stop, count) });
        for (index, element) in (0..stop).zip(array.children()) {
            if start <= index && is_identical(element, &wanted.text)? {
                reply.integer(index);
                return Ok(());
            }
        }
        reply.integer(-1);
        Ok(())
    })
}

/// JSON.ARRPOP
pub(super) fn arrpop(call: &mut Call<'_>) -> Result<Flow, Error> {
    // An integer after FORMAT is the index in a member of that name.
    let has_format = 4 <= call.arg_count() && call.is_word(2, "FORMAT") && call.integer(3).is_err();
    let (at, expansion) = if has_format { (4, Expansion::parse(call.arg(3), b"STRINGS")?) } else { (2, None) };
    if has_format {
        ensure_resp3(&call.reply)?;
    }
    let path = call.args.nth(at).unwrap_or(b".");
    let index =
        integer_or(call, at + 1, -1).or_else(|error| (dialect(call) == Dialect::Redis).then_some(-1).ok_or(error))?;
    if at + 2 < call.arg_count() {
        return Err(Error::Syntax);
    } else if expansion.is_some() && Path::parse(path)?.is_legacy() {
        return Err(Error::text("ERR Legacy paths are supported only with FORMAT STRINGS"));
    }
    let popped = change_each(call, path, Type::Array, "json.arrpop", |edits, array| {
        let count = length(array);
        let element = array.children().nth(absolute(index, count).min(count - 1).max(0) as usize);
        edits.remove(element);
        Ok(element.map(|element| element.text().to_vec()))
    })?;
    call.tx.count_taken(popped.all.iter().flatten().flatten().count() as u64);
    popped.reply(call, |reply, text| match (text, expansion) {
        (Some(text), Some(expansion)) => expansion.put(reply, Document::new(text).root()),
        (Some(text), None) => reply.bulk(text),
        (None, _) => reply.null(),
    })
}

/// JSON.ARRTRIM
pub(super) fn arrtrim(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (start, stop) = (call.integer(3)?, call.integer(4)?);
    let lengths = change_each(call, call.arg(2), Type::Array, "json.arrtrim", |edits, array| {
        let count = length(array);
        let kept = absolute(start, count).max(0)..=absolute(stop, count).max(0).min(count - 1);
        edits
            .remove((0..).zip(array.children()).filter(|(index, _)| !kept.contains(index)).map(|(_, element)| element));
        Ok(kept.count())
    })?;
    lengths.reply(call, |reply, length| reply.count(*length))
}
