//! Commands that change numbers, strings and booleans in JSON documents.

use super::access::{Results, change_each, dialect, optional_path, put_number};
use super::portable::INEXACT;
use engine::call::{Call, Flow};
use engine::error::Error;
use json::{Dialect, Node, Number, Type, normalize, unquote};
use wire::reply::Protocol;

type Operation = fn(Number, Number) -> Result<Number, json::Error>;

/// Redis calculates with signed integers of 64 bits, and refuses an overflow. In an array they may also be unsigned.
fn as_in_redis(node: Node<'_>, old: Number, operand: Number, operation: Operation) -> Result<Number, json::Error> {
    let is_element = !node.is_root() && node.name().is_empty();
    let is_integer = |number: Number| number.to_i64().is_some() || (is_element && number.is_redis_integer());
    if is_integer(old) && is_integer(operand) {
        operation(old, operand).ok().filter(|result| is_integer(*result)).ok_or(json::Error::Overflow)
    } else {
        operation(Number::Float(old.to_f64()), operand)
    }
}

fn calculate(call: &mut Call<'_>, event: &'static str, operation: Operation) -> Result<Flow, Error> {
    let operand = Number::parse(&normalize(call.arg(3))?.text).ok_or(Error::text("ERR bad input number"))?;
    let (dialect, is_exact) = (dialect(call), call.session.is_exact);
    let results = change_each(call, call.arg(2), Type::Number, event, |edits, node| {
        let old = node.number().ok_or(json::Error::NotFinite)?;
        let result = if dialect == Dialect::Redis {
            as_in_redis(node, old, operand, operation)?
        } else {
            operation(old, operand)?
        };
        if is_exact && !(old.is_portable_integer() && result.is_portable_integer()) {
            return Err(INEXACT);
        }
        edits.overwrite(node, result.to_text())?;
        Ok(result)
    })?;
    if call.reply.protocol() == Protocol::Resp3 {
        return Results { is_legacy: false, ..results }.reply(call, |reply, number| put_number(reply, *number));
    }
    if let Some(last) = results.legacy() {
        call.reply.bulk(&last.to_text());
    } else {
        let texts: Vec<_> =
            results.all.iter().map(|result| result.map_or_else(|| b"null".into(), Number::to_text)).collect();
        call.reply.bulk(&[b"[", &texts.join(&b',')[..], b"]"].concat());
    }
    Ok(Flow::Done)
}

/// JSON.NUMINCRBY
pub(super) fn numincrby(call: &mut Call<'_>) -> Result<Flow, Error> {
    calculate(call, "json.numincrby", Number::plus)
}

/// JSON.NUMMULTBY
pub(super) fn nummultby(call: &mut Call<'_>) -> Result<Flow, Error> {
    calculate(call, "json.nummultby", Number::times)
}

/// JSON.NUMPOWBY
pub(super) fn numpowby(call: &mut Call<'_>) -> Result<Flow, Error> {
    calculate(call, "json.numpowby", Number::power)
}

/// JSON.STRAPPEND
pub(super) fn strappend(call: &mut Call<'_>) -> Result<Flow, Error> {
    let path = if call.arg_count() == 3 { b"." } else { optional_path(call, 4)? };
    let suffix = normalize(call.arg(call.arg_count() - 1))?;
    if !suffix.text.starts_with(b"\"") {
        return Err(Error::text("ERR the value to append must be a JSON string"));
    }
    let lengths = change_each(call, path, Type::String, "json.strappend", |edits, string| {
        edits.append(string, &suffix)?;
        Ok(unquote(string.text()).len() + unquote(&suffix.text).len())
    })?;
    lengths.reply(call, |reply, length| reply.count(*length))
}

/// JSON.TOGGLE
pub(super) fn toggle(call: &mut Call<'_>) -> Result<Flow, Error> {
    let results = change_each(call, call.arg(2), Type::Boolean, "json.toggle", |edits, node| {
        let toggled = node.text() == b"false";
        edits.overwrite(node, toggled.to_string().into())?;
        Ok(toggled)
    })?;
    results.reply(call, |reply, toggled| {
        if results.is_legacy {
            reply.bulk(toggled.to_string().as_bytes());
        } else {
            reply.integer((*toggled).into());
        }
    })
}
