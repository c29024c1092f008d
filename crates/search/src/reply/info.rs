//! The reply of FT.INFO. Clients read parts of it by position, so the order is that of Redis.

use crate::definition::{Definition, Field, FieldType, Flag, KeyType};
use crate::index::Summary;
use crate::text::Language;
use wire::reply::{Protocol, Reply};
use wire::value::Value;

type Pairs = Vec<(Value, Value)>;

fn text(text: impl AsRef<[u8]>) -> Value {
    Value::Bulk(text.as_ref().to_vec())
}

fn count(count: impl TryInto<i64>) -> Value {
    Value::Integer(count.try_into().unwrap_or(i64::MAX))
}

fn pairs<const N: usize>(pairs: [(&str, Value); N]) -> Pairs {
    pairs.into_iter().map(|(name, value)| (Value::Simple(name.into()), value)).collect()
}

pub(super) fn put_info(definition: &Definition, summary: &Summary, reply: &mut Reply<'_>) {
    let megabytes = |bytes: u64| Value::Double(bytes as f64 / f64::from(1 << 20));
    let other_bytes = summary.document_bytes + summary.vector_bytes + summary.sortable_bytes;
    let (key, reason) = summary.failure.as_ref().map_or((&b"N/A"[..], &b"N/A"[..]), |(key, reason)| (key, reason));
    let errors = [
        ("indexing failures", count(summary.failure_count)),
        ("last indexing error", text(reason)),
        ("last indexing error key", text(key)),
    ];
    let mut info = pairs([
        ("index_name", text(definition.name())),
        ("index_options", Value::Array(definition.options.iter().map(text).collect())),
        ("index_definition", Value::Map(describe_keys(definition))),
        (
            "attributes",
            Value::Array(definition.fields.iter().map(|field| describe_field(field, reply.protocol())).collect()),
        ),
        ("num_docs", count(summary.document_count)),
        ("max_doc_id", count(summary.number_count)),
        ("num_records", count(summary.record_count)),
        ("inverted_sz_mb", megabytes(summary.total_bytes.saturating_sub(other_bytes))),
        ("vector_index_sz_mb", megabytes(summary.vector_bytes)),
        ("doc_table_size_mb", megabytes(summary.document_bytes)),
        ("sortable_values_size_mb", megabytes(summary.sortable_bytes)),
        ("total_index_memory_sz_mb", megabytes(summary.total_bytes)),
        ("hash_indexing_failures", count(summary.failure_count)),
        ("indexing", count(summary.built_count < summary.part_count)),
        ("percent_indexed", Value::Double(summary.built_count as f64 / summary.part_count.max(1) as f64)),
        ("Index Errors", Value::Map(pairs(errors))),
    ]);
    if definition.stopwords.is_custom {
        info.extend(pairs([(
            "stopwords_list",
            Value::Array(definition.stopwords.sorted().into_iter().map(text).collect()),
        )]));
    }
    Value::Map(info).encode(reply);
}

impl Definition {
    /// Whether `other` indexes the same keys in the same way, and has at least the same fields.
    pub fn is_part_of(&self, other: &Definition) -> bool {
        let describe = |field: &Field| describe_field(field, Protocol::Resp2);
        let is_shared = |field: &Field| {
            other.field_named(&field.name).is_some_and(|at| describe(field) == describe(&other.fields[at]))
        };
        describe_keys(self) == describe_keys(other)
            && self.stopwords.sorted() == other.stopwords.sorted()
            && self.fields.iter().all(is_shared)
    }
}

fn describe_keys(definition: &Definition) -> Pairs {
    let key_type = if definition.key_type() == KeyType::Json { "JSON" } else { "HASH" };
    let described = [
        ("key_type", Some(text(key_type))),
        ("prefixes", Some(Value::Array(definition.prefixes().map(text).collect()))),
        ("filter", definition.filter.as_ref().map(|filter| text(&filter.text))),
        ("default_language", (definition.language != Language::ENGLISH).then(|| text(definition.language.name()))),
        ("default_score", Some(Value::Double(definition.score))),
        ("score_field", definition.score_field.as_ref().map(|field| text(&field.text))),
    ];
    described.into_iter().filter_map(|(name, value)| Some((Value::Simple(name.into()), value?))).collect()
}

fn describe_field(field: &Field, protocol: Protocol) -> Value {
    let mut described = pairs([
        ("identifier", text(&field.selector.text)),
        ("attribute", text(&field.name)),
        ("type", text(field.kind.name())),
    ]);
    match &field.kind {
        FieldType::Text { weight, .. } => described.extend(pairs([("WEIGHT", Value::Double(*weight))])),
        FieldType::Tag { separator } => described.extend(pairs([("SEPARATOR", text(separator.as_slice()))])),
        FieldType::Numeric | FieldType::Geo => {}
        FieldType::Vector { space, hnsw } => {
            described.extend(pairs([
                ("algorithm", text(if hnsw.is_some() { "HNSW" } else { "FLAT" })),
                ("data_type", text(space.element.name())),
                ("dim", count(space.dimension_count)),
                ("distance_metric", text(space.metric.name())),
            ]));
            if let Some(hnsw) = hnsw {
                described.extend(pairs([
                    ("M", count(hnsw.m)),
                    ("ef_construction", count(hnsw.ef_construction)),
                    ("ef_runtime", count(hnsw.ef_runtime)),
                ]));
            }
        }
    }
    let flags = Flag::ALL.into_iter().filter(|(flag, _)| field.has(*flag)).map(|(_, name)| text(name));
    if protocol == Protocol::Resp3 {
        described.extend(pairs([("flags", Value::Array(flags.collect()))]));
        return Value::Map(described);
    }
    Value::Array(described.into_iter().flat_map(<[Value; 2]>::from).chain(flags).collect())
}
