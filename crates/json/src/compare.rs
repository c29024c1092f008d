//! Equality and order of values. The order of an object's members does not matter.

use crate::document::{Document, Node, Type};
use crate::error::Error;
use crate::number::Number;
use crate::string::unquote;
use std::cmp::Ordering;

/// Whether `node` has the value with this stored text. An integer differs from every float, so 3 is not 3.0.
///
/// # Errors
/// `TooCostly`.
pub fn is_identical(node: Node<'_>, text: &[u8]) -> Result<bool, Error> {
    is_equal_by(node.document(), node.text(), text, |one, other| one == other)
}

/// Equality in filters, where 3 is 3.0.
pub(crate) fn is_equal(charged: &Document<'_>, one: &[u8], other: &[u8]) -> Result<bool, Error> {
    is_equal_by(charged, one, other, |one, other| one.compare(other) == Some(Ordering::Equal))
}

fn is_equal_by(
    charged: &Document<'_>,
    one: &[u8],
    other: &[u8],
    same: fn(Number, Number) -> bool,
) -> Result<bool, Error> {
    let documents = [one, other].map(Document::new);
    let roots = documents.each_ref().map(Document::root);
    if roots[0].kind() != roots[1].kind() || roots[0].kind() == Type::String {
        return charged.charge(one.len().min(other.len())).map(|()| one == other);
    }
    charged.charge(one.len() + other.len())?;
    if !roots[0].is_container() {
        return Ok(roots[0].number().zip(roots[1].number()).map_or(one == other, |(one, other)| same(one, other)));
    }
    if roots[0].children().count() != roots[1].children().count() {
        return Ok(false);
    }
    let [ones, others] = roots.map(|root| {
        // Only members are collected, to be sorted. Elements are compared in place.
        let mut children = root.children().fuse();
        let mut members: Vec<_> = if root.kind() == Type::Object { children.by_ref().collect() } else { Vec::new() };
        members.sort_by_key(|member| member.name());
        members.into_iter().chain(children)
    });
    for (one, other) in ones.zip(others) {
        if one.name() != other.name() || !is_equal_by(charged, one.text(), other.text(), same)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Only two numbers or two strings have an order.
pub(crate) fn is_less(one: &[u8], other: &[u8]) -> bool {
    match Number::parse(one).zip(Number::parse(other)) {
        Some((one, other)) => one.compare(other) == Some(Ordering::Less),
        None => one.starts_with(b"\"") && other.starts_with(b"\"") && unquote(one) < unquote(other),
    }
}
