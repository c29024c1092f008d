//! Copies the values that an index needs out of a document, and checks them.
//!
//! ```text
//! (field:u16 length:u32 value)* score:f32       ascending by field; a field of a JSON document can have several values
//! ```
//! A number is a double, a place is two, and a vector has the type of its field. If these bytes stay the same, so does the index.

use super::{Document, Form};
use crate::definition::{Definition, Field, FieldType, Filter};
use crate::error::shown;
use crate::expression::IfAbsent;
use crate::place::Place;
use crate::value::Value;
use crate::vector::{Space, norm_of};
use base::Reader;
use base::number::parse_f64;
use json::{Node, Type};
use smallvec::SmallVec;
use std::fmt;
use twox_hash::XxHash3_64;

/// A larger buffer is freed after its use.
const KEPT_BYTES_MAX: usize = 256 << 10;

/// A value that its field cannot have. The document is then left out of the index.
#[derive(Debug)]
pub(crate) struct BadValue<'d>(&'d Field);

impl fmt::Display for BadValue<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let expected = match &self.0.kind {
            FieldType::Text { .. } => "a string".to_owned(),
            FieldType::Tag { .. } => "a string or a boolean".to_owned(),
            FieldType::Numeric => "a number".to_owned(),
            FieldType::Geo => "longitude,latitude".to_owned(),
            FieldType::Vector { space, .. } => {
                format!("{} finite numbers of type {}", space.dimension_count, space.element.name())
            }
        };
        write!(f, "Invalid value for field `{}`: expected {expected}", shown(&self.0.name))
    }
}

/// The values of one document. It is a buffer for many documents in turn.
#[derive(Default)]
pub(crate) struct Extract(Vec<u8>);

impl Extract {
    /// Reads a document. Returns false if the `FILTER` of the definition excludes it.
    pub fn read<'d>(
        &mut self,
        definition: &'d Definition,
        key: &[u8],
        document: Document<'_>,
    ) -> Result<bool, BadValue<'d>> {
        self.0.clear();
        if definition.filter.as_ref().is_some_and(|filter| !passes(filter, key, document)) {
            return Ok(false);
        }
        match document {
            Document::Hash(hash) => {
                for (number, field) in definition.fields.iter().enumerate() {
                    let mut is_valid = true;
                    hash.read(&field.selector.text, &mut |text| is_valid = self.push_text(number, field, text));
                    if !is_valid {
                        return Err(BadValue(field));
                    }
                }
            }
            Document::Json(text) => self.read_json(definition, &json::Document::new(text))?,
        }
        let own_score =
            definition.score_field.as_ref().and_then(|field| document.value(field, Form::Typed).to_number());
        self.0.extend((own_score.filter(|score| score.is_finite()).unwrap_or(definition.score) as f32).to_le_bytes());
        Ok(true)
    }

    fn read_json<'d>(&mut self, definition: &'d Definition, document: &json::Document<'_>) -> Result<(), BadValue<'d>> {
        // Most paths name a member of the root, and each selection would read all members before that one.
        let is_object = document.root().kind() == Type::Object;
        let members: SmallVec<Node<'_>, 32> = document.root().children().take_while(|_| is_object).collect();
        for (number, field) in definition.fields.iter().enumerate() {
            let path = field.selector.path.as_ref().expect("the fields of a JSON index have paths");
            let mut push = |node: &Node<'_>| self.push_json(number, field, *node);
            let is_valid = match path.member_name() {
                Some(name) => members.iter().find(|member| member.name() == name).is_none_or(push),
                None => path.select(document).is_ok_and(|nodes| nodes.iter().all(&mut push)),
            };
            if !is_valid {
                return Err(BadValue(field));
            }
        }
        Ok(())
    }

    fn push(&mut self, number: usize, value: &[u8]) -> bool {
        self.0.extend((number as u16).to_le_bytes());
        self.0.extend((value.len() as u32).to_le_bytes());
        self.0.extend_from_slice(value);
        true
    }

    /// Appends the value of a hash field, or a JSON string. Returns whether it is valid.
    fn push_text(&mut self, number: usize, field: &Field, text: &[u8]) -> bool {
        match &field.kind {
            FieldType::Text { .. } | FieldType::Tag { .. } => self.push(number, text),
            FieldType::Numeric => parse_f64(text).is_some_and(|value| self.push(number, &value.to_le_bytes())),
            FieldType::Geo => Place::parse(text).is_some_and(|place| {
                self.push(number, [place.longitude.to_le_bytes(), place.latitude.to_le_bytes()].as_flattened())
            }),
            FieldType::Vector { space, .. } => is_vector(*space, text) && self.push(number, text),
        }
    }

    /// Appends a JSON value, or the elements of an array. Returns whether they are valid.
    fn push_json(&mut self, number: usize, field: &Field, node: Node<'_>) -> bool {
        match (&field.kind, node.kind()) {
            (_, Type::Null) => true,
            (FieldType::Vector { space, .. }, Type::Array) => {
                let mut vector = Vec::with_capacity(space.vector_bytes());
                let mut push = |element: Node<'_>| {
                    element.number().is_some_and(|one| space.element.push(&mut vector, one.to_f64()))
                };
                node.children().all(&mut push) && self.push_text(number, field, &vector)
            }
            (_, Type::Array) => {
                node.children().all(|child| !child.is_container() && self.push_json(number, field, child))
            }
            (FieldType::Text { .. } | FieldType::Tag { .. } | FieldType::Geo, Type::String) => {
                self.push_text(number, field, &json::unquote(node.text()))
            }
            (FieldType::Tag { .. }, Type::Boolean) | (FieldType::Numeric, Type::Number) => {
                self.push_text(number, field, node.text())
            }
            _ => false,
        }
    }

    /// A hash of all values.
    pub fn fingerprint(&self) -> u64 {
        XxHash3_64::oneshot(&self.0)
    }

    /// About the bytes of all values.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    pub fn score(&self) -> f32 {
        f32::from_le_bytes(*self.0.last_chunk().expect("a document was read"))
    }

    /// The values, each with the index of its field.
    pub fn values(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let mut reader = Reader::new(&self.0[..self.0.len() - size_of::<f32>()]);
        std::iter::from_fn(move || {
            let number = reader.u16().ok()?;
            let bytes = reader.u32().ok()?;
            Some((number.into(), reader.take(bytes as usize).ok()?))
        })
    }

    /// Frees the buffer if a large document has grown it.
    pub fn shrink(&mut self) {
        if KEPT_BYTES_MAX < self.0.capacity() {
            self.0 = Vec::new();
        }
    }
}

fn is_vector(space: Space, bytes: &[u8]) -> bool {
    bytes.len() == space.vector_bytes() && norm_of(&space.element.numbers(bytes)).is_finite()
}

/// A document for which the expression fails does not pass.
fn passes(filter: &Filter, key: &[u8], document: Document<'_>) -> bool {
    let value_of = |selector: &Option<_>| {
        selector.as_ref().map_or_else(|| Value::text(key), |one| document.value(one, Form::Typed))
    };
    let row: Vec<Value> = filter.properties.iter().map(value_of).collect();
    filter.expression.evaluate(&row, IfAbsent::CompareFalse).is_ok_and(|value| value.is_true())
}
