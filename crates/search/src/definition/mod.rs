//! The definition of an index: which keys are its documents, and which of their fields it has.
//!
//! ```text
//! stored form   version:u8 = 1 | (length:varint argument)*        the arguments of FT.CREATE, from the name on
//! ```
//! So a later release must go on accepting whatever `parse.rs` has accepted.

mod from_info;
mod parse;

use crate::error::{Error, invalid};
use crate::expression::Expression;
use crate::text::{Language, Stopwords};
use crate::vector::Space;
use base::Reader;

pub use from_info::Description;

const STORED_VERSION: u8 = 1;

/// One bit for each `TEXT` field.
pub(crate) type TextFields = u128;

/// The type of the keys in an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// Hashes.
    Hash,
    /// JSON documents.
    Json,
}

/// Where a document has a value: the name of a hash field, or a JSON path.
#[derive(Debug)]
pub(crate) struct Selector {
    pub text: Box<[u8]>,
    /// `None` for a hash.
    pub path: Option<json::Path>,
}

impl Selector {
    pub fn parse(key_type: KeyType, text: &[u8]) -> Result<Selector, Error> {
        let path = (key_type == KeyType::Json).then(|| json::Path::parse(text)).transpose();
        let path = path.map_err(|error| invalid!("Invalid JSONPath `{}`: {error}", crate::error::shown(text)))?;
        Ok(Selector { text: text.into(), path })
    }
}

/// The parameters of a field that is declared as `HNSW`. Only `ef_runtime` has an effect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hnsw {
    pub m: usize,
    pub ef_construction: usize,
    pub ef_runtime: usize,
}

#[derive(Debug)]
pub(crate) enum FieldType {
    /// `number` counts the `TEXT` fields.
    Text {
        number: u8,
        weight: f64,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    Vector {
        space: Space,
        hnsw: Option<Hnsw>,
    },
}

impl FieldType {
    pub fn name(&self) -> &'static str {
        match self {
            FieldType::Text { .. } => "TEXT",
            FieldType::Tag { .. } => "TAG",
            FieldType::Numeric => "NUMERIC",
            FieldType::Geo => "GEO",
            FieldType::Vector { .. } => "VECTOR",
        }
    }
}

/// An option of a field that has no operand. The order is that of FT.INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

impl Flag {
    pub const ALL: [(Flag, &str); 8] = [
        (Flag::CaseSensitive, "CASESENSITIVE"),
        (Flag::Sortable, "SORTABLE"),
        (Flag::Unnormalized, "UNF"),
        (Flag::NoStem, "NOSTEM"),
        (Flag::NoIndex, "NOINDEX"),
        (Flag::SuffixTrie, "WITHSUFFIXTRIE"),
        (Flag::IndexEmpty, "INDEXEMPTY"),
        (Flag::IndexMissing, "INDEXMISSING"),
    ];
}

/// A field of the schema.
#[derive(Debug)]
pub(crate) struct Field {
    pub selector: Selector,
    /// Its name in queries.
    pub name: Box<[u8]>,
    pub kind: FieldType,
    flags: u8,
}

impl Field {
    #[inline]
    pub fn has(&self, flag: Flag) -> bool {
        self.flags >> flag as u8 & 1 == 1
    }

    /// Whether the index has its value, so that sorting by it reads no document.
    pub fn has_column(&self) -> bool {
        self.has(Flag::Sortable) || matches!(self.kind, FieldType::Numeric)
    }
}

/// The `FILTER` of a definition.
#[derive(Debug)]
pub(crate) struct Filter {
    pub text: Box<[u8]>,
    pub expression: Expression,
    /// Where the properties of the expression are. `None` stands for the key.
    pub properties: Vec<Option<Selector>>,
}

/// The definition of an index.
#[derive(Debug)]
pub struct Definition {
    stored: Box<[u8]>,
    name: Box<[u8]>,
    key_type: KeyType,
    prefixes: Vec<Box<[u8]>>,
    pub(crate) fields: Vec<Field>,
    pub(crate) filter: Option<Filter>,
    pub(crate) language: Language,
    pub(crate) stopwords: Stopwords,
    pub(crate) score: f64,
    pub(crate) score_field: Option<Selector>,
    /// The options that let Redis save memory, such as `NOFREQS`.
    pub(crate) options: Vec<String>,
}

impl Definition {
    /// Reads the stored form.
    pub fn load(stored: &[u8]) -> Result<Definition, Error> {
        Definition::parse(
            &arguments_of(stored).ok_or_else(|| invalid!("The index has a definition of a later release"))?,
        )
    }

    /// The stored form, which identifies it.
    pub fn stored(&self) -> &[u8] {
        &self.stored
    }

    /// The arguments of FT.CREATE, from the name on.
    pub fn arguments(&self) -> Vec<&[u8]> {
        arguments_of(&self.stored).expect("it was encoded here")
    }

    /// The definition with further fields, which are given as after `SCHEMA`.
    pub fn with_fields(&self, fields: &[&[u8]]) -> Result<Definition, Error> {
        let alone = parse::fields(self.key_type, fields)?;
        let whole = Definition::parse(&[&self.arguments()[..], fields].concat())?;
        if whole.fields.len() == self.fields.len() + alone.len() {
            Ok(whole)
        } else {
            Err(invalid!("The name of the new field would be taken for an option of the last one"))
        }
    }

    /// The name of the index.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The type of its keys.
    pub fn key_type(&self) -> KeyType {
        self.key_type
    }

    /// The prefixes of its keys. There is at least one, which may be empty.
    pub fn prefixes(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.prefixes.iter().map(|prefix| &**prefix)
    }

    /// Whether the key has one of the prefixes.
    #[inline]
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The index of the field with this name in queries.
    pub(crate) fn field_named(&self, name: &[u8]) -> Option<usize> {
        self.fields.iter().position(|field| *field.name == *name)
    }

    /// The searchable `TEXT` fields for which `is_wanted` holds.
    pub(crate) fn text_fields(&self, is_wanted: impl Fn(&Field) -> bool) -> TextFields {
        let bit = |field: &Field| match field.kind {
            FieldType::Text { number, .. } if !field.has(Flag::NoIndex) && is_wanted(field) => 1 << number,
            _ => 0,
        };
        self.fields.iter().map(bit).sum()
    }
}

fn arguments_of(stored: &[u8]) -> Option<Vec<&[u8]>> {
    let mut reader = Reader::new(stored.strip_prefix(&[STORED_VERSION])?);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| reader.bytes().ok())).collect()
}
