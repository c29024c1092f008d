//! Reads the values of a document: those that an index needs, and those that a reply shows.

mod extract;

use crate::definition::Selector;
use crate::value::Value;
use json::{Node, Type};

pub(crate) use extract::Extract;

/// The fields of a hash that have not expired.
pub trait HashFields {
    /// Calls `read` with the value of a field, if the hash has it.
    fn read(&self, name: &[u8], read: &mut dyn FnMut(&[u8]));

    /// Calls `each` with the name and the value of every field, until it returns false.
    fn each(&self, each: &mut dyn FnMut(&[u8], &[u8]) -> bool);
}

/// The value of a key.
#[derive(Clone, Copy)]
pub enum Document<'a> {
    /// A hash.
    Hash(&'a dyn HashFields),
    /// The stored text of a JSON document.
    Json(&'a [u8]),
}

/// How a JSON value is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// The first value at the path, as text. A string has no quotes.
    Text,
    /// As `Text`, but a number is a number.
    Typed,
    /// A JSON array with all values at the path.
    Array,
}

impl Document<'_> {
    /// The value that a selector names.
    pub(crate) fn value(self, selector: &Selector, form: Form) -> Value {
        match (self, &selector.path) {
            (Document::Hash(hash), _) => {
                let mut value = Value::Absent;
                hash.read(&selector.text, &mut |text| value = Value::text(text));
                value
            }
            (Document::Json(text), Some(path)) => {
                let document = json::Document::new(text);
                let nodes = path.select(&document).unwrap_or_default();
                nodes.first().map_or(Value::Absent, |first| value_of(*first, &nodes, form))
            }
            (Document::Json(_), None) => Value::Absent,
        }
    }

    /// Calls `each` with everything that a reply without a list of fields shows, until it returns false.
    pub(crate) fn each_value(self, form: Form, each: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        match self {
            Document::Hash(hash) => hash.each(each),
            Document::Json(text) if form == Form::Array => _ = each(b"$", &[b"[", text, b"]"].concat()),
            Document::Json(text) => _ = each(b"$", text),
        }
    }
}

fn value_of(first: Node<'_>, all: &[Node<'_>], form: Form) -> Value {
    match (first.kind(), form) {
        (_, Form::Array) => {
            let texts: Vec<&[u8]> = all.iter().map(|node| node.text()).collect();
            Value::text([b"[", &texts.join(&b',')[..], b"]"].concat())
        }
        (Type::Null, _) => Value::Null,
        (Type::String, _) => Value::text(json::unquote(first.text())),
        (Type::Number, Form::Typed) => first.number().map_or(Value::Null, |number| Value::Number(number.to_f64())),
        _ => Value::text(first.text()),
    }
}
