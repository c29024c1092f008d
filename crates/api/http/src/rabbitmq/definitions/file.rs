//! The structure of `definitions.json`, and the report of its import.
//!
//! This file, `rules.rs` and `globs.rs` use nothing of the server, so that the fuzz target `definitions` can include them.

use serde_json::{Map, Value as Json};
use std::collections::BTreeMap;

/// The sections about one virtual host, in the order of their import.
pub const TOPOLOGY: [&str; 4] = ["policies", "exchanges", "queues", "bindings"];
/// The sections about the whole server.
pub const SERVER: [&str; 4] = ["vhosts", "users", "permissions", "topic_permissions"];
/// The fields that identify an item in the list of what was skipped.
const IDENTIFYING: [&str; 8] =
    ["vhost", "name", "user", "exchange", "source", "destination", "routing_key", "component"];

/// The result of an import.
#[derive(Default)]
pub struct Report {
    /// The number of items of each section that were imported, wholly or in part.
    pub imported: BTreeMap<&'static str, u64>,
    /// The items, or their parts, that were not imported.
    pub skipped: Vec<Json>,
}

impl Report {
    /// Counts an item that was imported, wholly or in part.
    pub fn count(&mut self, section: &'static str) {
        *self.imported.entry(section).or_default() += 1;
    }

    /// Lists an item, or a part of one, that was not imported.
    pub fn skip(&mut self, section: &str, item: &Json, reason: impl std::fmt::Display) {
        let known = IDENTIFYING.iter().filter_map(|field| Some(((*field).to_owned(), item.get(field)?.clone())));
        let mut entry = Json::Object(known.collect());
        (entry["section"], entry["reason"]) = (section.into(), reason.to_string().into());
        self.skipped.push(entry);
    }
}

/// The items of a section.
pub fn items<'f>(file: &'f Json, section: &str) -> &'f [Json] {
    file[section].as_array().map_or(&[], Vec::as_slice)
}

/// Returns the sections of a file. Refuses a file whose sections are not lists of objects, or that has none.
pub fn validate(file: &Json) -> Result<&Map<String, Json>, String> {
    let mut known = TOPOLOGY.iter().chain(&SERVER);
    for section in known.clone().filter(|section| !file[**section].is_null()) {
        if !file[*section].as_array().is_some_and(|items| items.iter().all(Json::is_object)) {
            return Err(format!("{section} must be a list of objects"));
        }
    }
    // A restriction that cannot be assigned would be lost.
    for item in items(file, "topic_permissions") {
        if let Some(field) = ["user", "vhost", "exchange"].into_iter().find(|field| !item[*field].is_string()) {
            return Err(format!("{field} must be a string"));
        }
    }
    let sections = file.as_object().filter(|_| known.any(|section| file[*section].is_array()));
    sections.ok_or_else(|| "the body has no definitions".to_owned())
}

/// Tags, which are a list or one comma-separated string. `None` for any other value.
pub fn tags_of(json: &Json) -> Option<Vec<String>> {
    let tags: Vec<&str> = match json {
        Json::Null => Vec::new(),
        Json::String(text) => text.split(',').collect(),
        Json::Array(tags) => tags.iter().map(Json::as_str).collect::<Option<_>>()?,
        _ => return None,
    };
    Some(tags.into_iter().map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect())
}
