//! Turns another server's reply to FT.INFO into the arguments of FT.CREATE.
//!
//! Deliberately not here: whether Larder supports them. An option that this file does not know is passed on, so that the parser
//! refuses it by name.

use super::Flag;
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

/// The arguments of FT.CREATE, from the name on, for a reply in RESP2. `None` if it has another shape.
pub fn arguments_from_info(info: &Value) -> Option<Vec<Vec<u8>>> {
    let info = info.elements();
    let definition = find(info, "index_definition")?.elements();
    let mut arguments = vec![text_of(find(info, "index_name")?)?, "ON".into(), text_of(find(definition, "key_type")?)?];
    for (option, list) in [("PREFIX", find(definition, "prefixes")), ("STOPWORDS", find(info, "stopwords_list"))] {
        if let Some(list) = list.map(Value::elements) {
            arguments.extend([option.into(), list.len().to_string().into()]);
            arguments.extend(list.iter().map(text_of).collect::<Option<Vec<_>>>()?);
        }
    }
    for (name, option, default) in OPTIONS {
        if let Some(value) = find(definition, name).and_then(text_of).filter(|value| value != default.as_bytes()) {
            arguments.extend([option.into(), value]);
        }
    }
    arguments.extend(find(info, "index_options").map_or(&[][..], Value::elements).iter().filter_map(text_of));
    arguments.push("SCHEMA".into());
    for attribute in find(info, "attributes")?.elements() {
        push_field(&mut arguments, attribute.elements())?;
    }
    Some(arguments)
}

fn push_field(arguments: &mut Vec<Vec<u8>>, attribute: &[Value]) -> Option<()> {
    let (head, mut rest) = attribute.split_at_checked(6)?;
    let kind = text_of(find(head, "type")?)?;
    let is_vector = kind == b"VECTOR";
    arguments.extend([text_of(find(head, "identifier")?)?, "AS".into(), text_of(find(head, "attribute")?)?, kind]);
    if is_vector {
        let given = |(name, option): (&str, &str)| Some([option.into(), text_of(find(rest, name)?)?]);
        let attributes: Vec<Vec<u8>> = VECTOR_ATTRIBUTES.into_iter().filter_map(given).flatten().collect();
        arguments.extend([text_of(find(rest, "algorithm")?)?, attributes.len().to_string().into()]);
        arguments.extend(attributes);
        let is_flag = |word: &Vec<u8>| Flag::ALL.iter().any(|(_, name)| name.as_bytes() == word);
        arguments.extend(rest.iter().filter_map(text_of).filter(is_flag));
        return Some(());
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
    Some(())
}
