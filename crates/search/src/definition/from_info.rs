//! Turns a reply to FT.INFO into the arguments of FT.CREATE or FT.ALTER.
//!
//! An option that this file does not know is passed on, so that the parser
//! refuses it by name. Redis lists the options of a field as they are written, and Valkey as pairs of names and values.

use super::{Definition, Flag};
use wire::value::Value;

/// The attributes of a vector, as FT.INFO and FT.CREATE name them.
const VECTOR_ATTRIBUTES: [(&str, &str); 7] = [
    ("data_type", "TYPE"),
    ("dim", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("M", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("ef_runtime", "EF_RUNTIME"),
    ("epsilon", "EPSILON"),
];

/// The options of a definition, each with the value that Redis shows if it was not given.
const OPTIONS: [(&str, &str, &str); 6] = [
    ("filter", "FILTER", ""),
    ("default_language", "LANGUAGE", ""),
    ("default_score", "SCORE", ""),
    ("score_field", "SCORE_FIELD", "__score"),
    ("language_field", "LANGUAGE_FIELD", "__language"),
    ("payload_field", "PAYLOAD_FIELD", "__payload"),
];

/// The flags of a field, as Valkey's FT.INFO and FT.CREATE name them.
const VALKEY_FLAGS: [(&str, &str); 5] = [
    ("CASESENSITIVE", "CASESENSITIVE"),
    ("NO_STEM", "NOSTEM"),
    ("WITH_SUFFIX_TRIE", "WITHSUFFIXTRIE"),
    ("SORTABLE", "SORTABLE"),
    ("UNF", "UNF"),
];

/// Valkey's names for the attributes of a vector, and for those of its algorithm.
const VALKEY_VECTOR_ATTRIBUTES: [(&str, &str); 6] = [
    ("data_type", "TYPE"),
    ("dimensions", "DIM"),
    ("distance_metric", "DISTANCE_METRIC"),
    ("m", "M"),
    ("ef_construction", "EF_CONSTRUCTION"),
    ("ef_runtime", "EF_RUNTIME"),
];

/// Valkey's options for words, each with its default.
const VALKEY_OPTIONS: [(&str, &str, &str); 3] = [
    ("language", "LANGUAGE", "english"),
    ("min_stem_size", "MINSTEMSIZE", "4"),
    ("punctuation", "PUNCTUATION", r#",.<>{}[]"':;!@#$%^&*()-+=~/\|?"#),
];

fn text_of(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Integer(number) => Some(number.to_string().into_bytes()),
        other => other.as_bytes().map(<[u8]>::to_vec),
    }
}

/// The value after a name in a flat list.
fn find<'v>(list: &'v [Value], name: &str) -> Option<&'v Value> {
    list.as_chunks().0.iter().find(|[key, _]| key.as_bytes() == Some(name.as_bytes())).map(|[_, value]| value)
}

/// An index as FT.INFO describes it.
#[derive(Debug)]
pub struct Description {
    /// The arguments of FT.CREATE from the name to `SCHEMA`.
    head: Vec<Vec<u8>>,
    /// The arguments for each field: `identifier AS name type …`.
    fields: Vec<Vec<Vec<u8>>>,
}

impl Description {
    /// Reads a reply in RESP2. `None` if it has another shape.
    pub fn of(info: &Value) -> Option<Description> {
        let attributes = find(info.elements(), "attributes")?.elements();
        let is_valkey = find(info.elements(), "backfill_in_progress").is_some();
        let field_of = if is_valkey { valkey_field_of } else { field_of };
        let fields = attributes.iter().map(|attribute| field_of(attribute.elements())).collect::<Option<_>>()?;
        Some(Description { head: head_of(info)?, fields })
    }

    /// The name of the index, also if FT.INFO was given an alias.
    pub fn name(&self) -> &[u8] {
        &self.head[0]
    }

    /// The command that creates the index.
    pub fn create_command(&self) -> Vec<&[u8]> {
        let arguments = self.head.iter().chain(self.fields.iter().flatten()).map(Vec::as_slice);
        std::iter::once(&b"FT.CREATE"[..]).chain(arguments).collect()
    }

    /// `None` if Larder does not support it.
    pub fn definition(&self) -> Option<Definition> {
        Definition::parse(&self.create_command()[1..]).ok()
    }

    /// The command that adds the fields whose names `earlier` lacks. `None` if it has all.
    pub fn alter_command(&self, earlier: &Description) -> Option<Vec<&[u8]>> {
        let is_new = |field: &&Vec<Vec<u8>>| earlier.fields.iter().all(|known| known[2] != field[2]);
        let mut added = self.fields.iter().filter(is_new).flatten().map(Vec::as_slice).peekable();
        added.peek()?;
        Some([b"FT.ALTER", self.name(), b"SCHEMA", b"ADD"].into_iter().chain(added).collect())
    }
}

fn head_of(info: &Value) -> Option<Vec<Vec<u8>>> {
    let info = info.elements();
    let definition = find(info, "index_definition")?.elements();
    let mut arguments = vec![text_of(find(info, "index_name")?)?, "ON".into(), text_of(find(definition, "key_type")?)?];
    let stopwords = find(info, "stopwords_list").or_else(|| find(info, "stop_words"));
    for (option, list) in [("PREFIX", find(definition, "prefixes")), ("STOPWORDS", stopwords)] {
        if let Some(list) = list.map(Value::elements) {
            arguments.extend([option.into(), list.len().to_string().into()]);
            arguments.extend(list.iter().map(text_of).collect::<Option<Vec<_>>>()?);
        }
    }
    for (list, options) in [(definition, &OPTIONS[..]), (info, &VALKEY_OPTIONS[..])] {
        for &(name, option, default) in options {
            let is_given = |value: &Vec<u8>| !value.is_empty() && value != default.as_bytes();
            if let Some(value) = find(list, name).and_then(text_of).filter(is_given) {
                arguments.extend([option.into(), value]);
            }
        }
    }
    arguments.extend(find(info, "index_options").map_or(&[][..], Value::elements).iter().filter_map(text_of));
    arguments.push("SCHEMA".into());
    Some(arguments)
}

fn field_of(attribute: &[Value]) -> Option<Vec<Vec<u8>>> {
    let (head, mut rest) = attribute.split_at_checked(6)?;
    let kind = text_of(find(head, "type")?)?;
    let is_vector = kind == b"VECTOR";
    let mut arguments =
        vec![text_of(find(head, "identifier")?)?, "AS".into(), text_of(find(head, "attribute")?)?, kind];
    if is_vector {
        let given = |(name, option): (&str, &str)| Some([option.into(), text_of(find(rest, name)?)?]);
        let attributes: Vec<Vec<u8>> = VECTOR_ATTRIBUTES.into_iter().filter_map(given).flatten().collect();
        arguments.extend([text_of(find(rest, "algorithm")?)?, attributes.len().to_string().into()]);
        arguments.extend(attributes);
        let is_flag = |word: &Vec<u8>| Flag::ALL.iter().any(|(_, name)| name.as_bytes() == word);
        arguments.extend(rest.iter().filter_map(text_of).filter(is_flag));
        return Some(arguments);
    }
    while let Some(word) = rest.split_off_first() {
        let word = text_of(word)?;
        // A tag of a JSON document has no separator by default.
        if word == b"SEPARATOR" && text_of(rest.first()?)?.is_empty() {
            rest = &rest[1..];
        } else {
            arguments.push(word);
        }
    }
    Some(arguments)
}

fn valkey_field_of(attribute: &[Value]) -> Option<Vec<Vec<u8>>> {
    let text = |name| text_of(find(attribute, name)?);
    let mut arguments = vec![text("identifier")?, "AS".into(), text("attribute")?, text("type")?];
    for [name, value] in attribute.as_chunks().0 {
        let name = name.as_bytes()?;
        match (name, VALKEY_FLAGS.into_iter().find(|(shown, _)| shown.as_bytes() == name)) {
            (b"identifier" | b"attribute" | b"type" | b"size" | b"user_indexed_memory", _) => {}
            (b"index", _) => {
                let (index, algorithm) = (value.elements(), find(value.elements(), "algorithm")?.elements());
                let given = |(name, option): (&str, &str)| {
                    Some([option.into(), text_of(find(index, name).or_else(|| find(algorithm, name))?)?])
                };
                let attributes: Vec<Vec<u8>> =
                    VALKEY_VECTOR_ATTRIBUTES.into_iter().filter_map(given).flatten().collect();
                arguments.extend([text_of(find(algorithm, "name")?)?, attributes.len().to_string().into()]);
                arguments.extend(attributes);
            }
            (_, Some((_, flag))) => arguments.extend((text_of(value)? == b"1").then(|| flag.into())),
            (_, None) => arguments.extend([name.to_vec(), text_of(value)?]),
        }
    }
    Some(arguments)
}
