//! Parses the arguments of FT.CREATE.

use super::{Definition, Field, FieldType, Filter, Flag, Hnsw, KeyType, STORED_VERSION, Selector, TextFields};
use crate::arguments::{Arguments, unknown_argument};
use crate::error::{Error, invalid, shown};
use crate::expression;
use crate::text::{Language, Stopwords};
use crate::vector::{DIMENSIONS_MAX, Element, Metric, Space};
use base::codec::put_bytes;
use base::number::parse_f64;

/// The most fields of a schema.
const FIELDS_MAX: usize = 1024;
/// The most bytes of all arguments.
const DEFINITION_BYTES_MAX: usize = 128 << 10;
/// Each write copies the values of the fields that the `FILTER` names.
const FILTER_PROPERTIES_MAX: usize = 64;

impl Definition {
    /// Parses the arguments of FT.CREATE, from the name on.
    pub fn parse(all: &[&[u8]]) -> Result<Definition, Error> {
        if DEFINITION_BYTES_MAX < all.iter().map(|argument| argument.len() + 1).sum() {
            return Err(invalid!("The definition of an index has at most {DEFINITION_BYTES_MAX} bytes"));
        }
        let mut stored = vec![STORED_VERSION];
        for argument in all {
            put_bytes(&mut stored, argument);
        }
        let mut arguments = Arguments(all);
        let mut definition = Definition {
            stored: stored.into(),
            name: arguments.operand("FT.CREATE")?.into(),
            key_type: KeyType::Hash,
            prefixes: Vec::new(),
            fields: Vec::new(),
            filter: None,
            language: Language::ENGLISH,
            stopwords: Stopwords::standard(),
            score: 1.0,
            score_field: None,
            options: Vec::new(),
        };
        // These depend on options that may follow.
        let mut filter = None;
        let mut score_field = None;
        loop {
            let option = arguments.keyword().ok_or_else(|| invalid!("No schema found"))?;
            match option.as_str() {
                "SCHEMA" => break,
                "ON" if arguments.take("HASH") => definition.key_type = KeyType::Hash,
                "ON" if arguments.take("JSON") => definition.key_type = KeyType::Json,
                "ON" => return Err(invalid!("Bad arguments for ON: expected HASH or JSON")),
                "PREFIX" => definition.prefixes.extend(arguments.list(&option)?.iter().map(|prefix| (*prefix).into())),
                "FILTER" => filter = Some(arguments.operand(&option)?),
                "LANGUAGE" => definition.language = Language::parse(arguments.operand(&option)?)?,
                "SCORE" => definition.score = arguments.number(&option)?,
                "SCORE_FIELD" => score_field = Some(arguments.operand(&option)?),
                "STOPWORDS" => definition.stopwords = Stopwords::of(arguments.list(&option)?.iter().copied()),
                "MAXTEXTFIELDS" | "NOFIELDS" | "NOFREQS" | "NOHL" | "NOOFFSETS" => definition.options.push(option),
                // This only chooses how Redis finds all documents.
                "INDEXALL" if arguments.take("ENABLE") || arguments.take("DISABLE") => {}
                "LANGUAGE_FIELD" | "PAYLOAD_FIELD" | "SKIPINITIALSCAN" | "TEMPORARY" => {
                    return Err(Error::unsupported(option));
                }
                _ => return Err(unknown_argument(&option)),
            }
        }
        if !(0.0..=1.0).contains(&definition.score) {
            return Err(invalid!("Bad arguments for SCORE: expected a number from 0 to 1"));
        }
        if definition.prefixes.is_empty() {
            definition.prefixes.push(Box::default());
        }
        definition.fields = fields(definition.key_type, arguments.0)?;
        definition.score_field = score_field.map(|text| Selector::parse(definition.key_type, text)).transpose()?;
        definition.filter = filter.map(|text| definition.parse_filter(text)).transpose()?;
        Ok(definition)
    }

    fn parse_filter(&self, text: &[u8]) -> Result<Filter, Error> {
        let (mut properties, mut names) = (Vec::new(), Vec::<Vec<u8>>::new());
        let expression = expression::parse(text, &mut |name| {
            if let Some(slot) = names.iter().position(|known| known == name) {
                return Ok(slot);
            }
            if names.len() == FILTER_PROPERTIES_MAX {
                return Err(invalid!("The FILTER of an index names at most {FILTER_PROPERTIES_MAX} fields"));
            }
            names.push(name.to_vec());
            let selector = self.field_named(name).map_or(name, |field| &self.fields[field].selector.text);
            properties.push((name != b"__key").then(|| Selector::parse(self.key_type, selector)).transpose()?);
            Ok(properties.len() - 1)
        })?;
        Ok(Filter { text: text.into(), expression, properties })
    }
}

/// Parses the arguments after `SCHEMA`.
pub(super) fn fields(key_type: KeyType, all: &[&[u8]]) -> Result<Vec<Field>, Error> {
    let mut arguments = Arguments(all);
    let mut fields: Vec<Field> = Vec::new();
    let mut text_count = 0;
    while let Some(identifier) = arguments.next() {
        let name = arguments.alias()?.unwrap_or(identifier);
        if fields.iter().any(|field| *field.name == *name) {
            return Err(invalid!("Duplicate field in schema - {}", shown(name)));
        }
        let kind = match arguments.keyword().unwrap_or_default().as_str() {
            "TEXT" => FieldType::Text { number: text_count, weight: 1.0 },
            "TAG" => FieldType::Tag { separator: (key_type == KeyType::Hash).then_some(b',') },
            "NUMERIC" => FieldType::Numeric,
            "GEO" => FieldType::Geo,
            "VECTOR" => vector_type(&mut arguments)?,
            "GEOSHAPE" => return Err(Error::unsupported("GEOSHAPE")),
            _ => return Err(invalid!("Invalid field type for field `{}`", shown(name))),
        };
        text_count += u8::from(matches!(kind, FieldType::Text { .. }));
        if fields.len() == FIELDS_MAX || TextFields::BITS < u32::from(text_count) {
            return Err(invalid!(
                "A schema has at most {FIELDS_MAX} fields, of which {} can be TEXT",
                TextFields::BITS
            ));
        }
        let mut field = Field { selector: Selector::parse(key_type, identifier)?, name: name.into(), kind, flags: 0 };
        while field.parse_option(&mut arguments)? {}
        if key_type == KeyType::Json && field.has(Flag::Sortable) {
            field.flags |= 1 << Flag::Unnormalized as u8;
        }
        fields.push(field);
    }
    if fields.is_empty() { Err(invalid!("Fields arguments are missing")) } else { Ok(fields) }
}

impl Field {
    /// Reads an option. Returns false if the next argument is none, so that it begins the next field.
    fn parse_option(&mut self, arguments: &mut Arguments<'_>) -> Result<bool, Error> {
        if let Some((flag, _)) = Flag::ALL.into_iter().find(|(flag, name)| self.allows(*flag) && arguments.take(name)) {
            self.flags |= 1 << flag as u8;
            return Ok(true);
        }
        // A field may be called "weight".
        let has_number = arguments.0.get(1).is_some_and(|operand| parse_f64(operand).is_some());
        match &mut self.kind {
            FieldType::Text { weight, .. } if has_number && arguments.take("WEIGHT") => {
                *weight = arguments.number("WEIGHT")?;
                if !(0.0..f64::INFINITY).contains(weight) {
                    return Err(invalid!("Bad arguments for WEIGHT: expected a number of at least 0"));
                }
            }
            FieldType::Text { .. } if arguments.take("PHONETIC") => return Err(Error::unsupported("PHONETIC")),
            FieldType::Tag { separator } if arguments.take("SEPARATOR") => match arguments.operand("SEPARATOR")? {
                [byte] => *separator = Some(*byte),
                _ => return Err(invalid!("Tag separator must be a single character")),
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn allows(&self, flag: Flag) -> bool {
        match (flag, &self.kind) {
            (Flag::IndexMissing, _) => true,
            (_, FieldType::Vector { .. }) => false,
            (Flag::Sortable | Flag::Unnormalized | Flag::NoIndex, _) => true,
            (Flag::SuffixTrie | Flag::IndexEmpty, FieldType::Text { .. } | FieldType::Tag { .. }) => true,
            (Flag::NoStem, FieldType::Text { .. }) | (Flag::CaseSensitive, FieldType::Tag { .. }) => true,
            _ => false,
        }
    }
}

fn vector_type(arguments: &mut Arguments<'_>) -> Result<FieldType, Error> {
    let algorithm = arguments.keyword().unwrap_or_default();
    let mut hnsw = match algorithm.as_str() {
        "FLAT" => None,
        "HNSW" => Some(Hnsw { m: 16, ef_construction: 200, ef_runtime: 10 }),
        "SVS-VAMANA" => return Err(Error::unsupported(algorithm)),
        _ => return Err(invalid!("Bad arguments for VECTOR: expected FLAT or HNSW")),
    };
    let mut attributes = Arguments(arguments.list(&algorithm)?);
    let mut element = None;
    let mut dimension_count = None;
    let mut metric = None;
    while let Some(name) = attributes.keyword() {
        match (name.as_str(), &mut hnsw) {
            ("TYPE", _) => element = Some(choose(&mut attributes, &name, &Element::ALL, Element::name)?),
            ("DISTANCE_METRIC", _) => metric = Some(choose(&mut attributes, &name, &Metric::ALL, Metric::name)?),
            ("DIM", _) => dimension_count = Some(attributes.count(&name)?),
            ("M", Some(hnsw)) => hnsw.m = attributes.count(&name)?,
            ("EF_CONSTRUCTION", Some(hnsw)) => hnsw.ef_construction = attributes.count(&name)?,
            ("EF_RUNTIME", Some(hnsw)) => hnsw.ef_runtime = attributes.count(&name)?,
            // Memory is allocated as needed, and range queries are exact.
            ("INITIAL_CAP" | "BLOCK_SIZE", _) | ("EPSILON", Some(_)) => _ = attributes.number(&name)?,
            _ => return Err(invalid!("Bad arguments for {algorithm}: unknown attribute `{name}`")),
        }
    }
    let (Some(element), Some(dimension_count), Some(metric)) = (element, dimension_count, metric) else {
        return Err(invalid!("Missing mandatory parameter: a vector needs TYPE, DIM and DISTANCE_METRIC"));
    };
    if !(1..=DIMENSIONS_MAX).contains(&dimension_count) {
        return Err(invalid!("Bad arguments for DIM: expected 1 to {DIMENSIONS_MAX}"));
    }
    Ok(FieldType::Vector { space: Space { element, dimension_count, metric }, hnsw })
}

fn choose<T: Copy>(
    arguments: &mut Arguments<'_>,
    option: &str,
    choices: &[T],
    name: fn(T) -> &'static str,
) -> Result<T, Error> {
    let names = || choices.iter().copied().map(name).collect::<Vec<_>>().join(", ");
    let chosen = choices.iter().copied().find(|choice| arguments.take(name(*choice)));
    chosen.ok_or_else(|| invalid!("Bad arguments for {option}: expected one of {}", names()))
}
