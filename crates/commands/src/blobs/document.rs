//! Reads the JSON documents that configure a bucket. Unknown and repeated members are errors, so nothing is ignored.

use serde_json::{Map, Value};

/// A kind of document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigKind {
    /// Who may do what.
    Policy,
    /// When blobs and uploads expire.
    Lifecycle,
    /// Which queues receive events.
    Notification,
    /// Whether writes make versions.
    Versioning,
    /// Whether versions can be locked, and their default retention.
    ObjectLock,
}

impl ConfigKind {
    /// The name of its row. In any case, it is also the keyword of the commands.
    pub const fn row(self) -> &'static str {
        match self {
            ConfigKind::Policy => "Policy",
            ConfigKind::Lifecycle => "Lifecycle",
            ConfigKind::Notification => "Notification",
            ConfigKind::Versioning => "Versioning",
            ConfigKind::ObjectLock => "ObjectLock",
        }
    }

    pub(super) fn named(keyword: &[u8]) -> Option<ConfigKind> {
        use ConfigKind::{Lifecycle, Notification, ObjectLock, Policy, Versioning};
        let all = [Policy, Lifecycle, Notification, Versioning, ObjectLock];
        all.into_iter().find(|kind| keyword.eq_ignore_ascii_case(kind.row().as_bytes()))
    }
}

/// Why a document is invalid, as a sentence for the client.
pub(super) type Invalid = String;

/// Parses JSON.
pub(super) fn parse(text: &[u8]) -> Result<Value, Invalid> {
    let value = serde_json::from_slice(text).map_err(|error| format!("it is not JSON: {error}"))?;
    // `serde_json` keeps only the last of several members with one name.
    if member_count(&value) != colon_count(text) {
        return Err("a JSON object has the same member twice".to_owned());
    }
    Ok(value)
}

fn member_count(value: &Value) -> usize {
    match value {
        Value::Object(members) => members.len() + members.values().map(member_count).sum::<usize>(),
        Value::Array(elements) => elements.iter().map(member_count).sum(),
        _ => 0,
    }
}

/// The number of colons outside strings, which is the number of members that were written.
fn colon_count(json: &[u8]) -> usize {
    let (mut count, mut is_in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            b':' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// A string, or a non-empty array of strings. `name` is for the error.
pub(super) fn texts<'v>(value: &'v Value, name: &str) -> Result<Vec<&'v str>, Invalid> {
    let texts: Option<Vec<&str>> = elements(value).iter().map(Value::as_str).collect();
    texts.filter(|texts| !texts.is_empty()).ok_or_else(|| format!("{name} must have one or more strings"))
}

/// The elements of an array. Any other value counts as an array with one element.
pub(super) fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// A JSON object that has only known members.
#[derive(Clone, Copy)]
pub(super) struct Object<'v>(&'v Map<String, Value>);

impl<'v> Object<'v> {
    /// Checks that `value` is an object whose members are all `known`. `name` is for the error.
    pub(super) fn of(value: &'v Value, name: &str, known: &[&str]) -> Result<Object<'v>, Invalid> {
        let members = value.as_object().ok_or_else(|| format!("{name} must be a JSON object"))?;
        match members.keys().find(|member| !known.contains(&member.as_str())) {
            Some(member) => Err(format!("{member:?} is not supported in {name}")),
            None => Ok(Object(members)),
        }
    }

    pub(super) fn member(self, name: &str) -> Option<&'v Value> {
        self.0.get(name)
    }

    pub(super) fn text(self, name: &str) -> Result<Option<&'v str>, Invalid> {
        self.member(name).map(|value| value.as_str().ok_or_else(|| format!("{name} must be a string"))).transpose()
    }

    pub(super) fn required_text(self, name: &str) -> Result<&'v str, Invalid> {
        self.text(name)?.ok_or_else(|| format!("{name} is missing"))
    }

    pub(super) fn number(self, name: &str, range: std::ops::RangeInclusive<i64>) -> Result<Option<i64>, Invalid> {
        let invalid = || format!("{name} must be an integer from {} to {}", range.start(), range.end());
        let read = |value: &Value| value.as_i64().filter(|number| range.contains(number)).ok_or_else(invalid);
        self.member(name).map(read).transpose()
    }

    pub(super) fn object(self, name: &str, known: &[&str]) -> Result<Option<Object<'v>>, Invalid> {
        self.member(name).map(|value| Object::of(value, name, known)).transpose()
    }

    /// The objects in a member that is an array, or a single object. Empty if the member is absent.
    pub(super) fn objects(self, name: &str, known: &[&str]) -> Result<Vec<Object<'v>>, Invalid> {
        self.member(name).map_or(&[][..], elements).iter().map(|value| Object::of(value, name, known)).collect()
    }
}

/// Refuses IDs that are too long or repeated. Empty ones stand for none.
pub(super) fn ensure_distinct<'i>(ids: impl Iterator<Item = &'i str>) -> Result<(), Invalid> {
    const ID_BYTES_MAX: usize = 255;
    let mut seen = std::collections::BTreeSet::new();
    for id in ids.filter(|id| !id.is_empty()) {
        if ID_BYTES_MAX < id.len() || id.chars().any(char::is_control) {
            return Err(format!("an ID has at most {ID_BYTES_MAX} bytes, and no control characters"));
        }
        if !seen.insert(id) {
            return Err(format!("the ID {id:?} is used twice"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_member_is_refused() {
        assert!(parse(br#"{"a": ":\":", "b": [{"a": "\\"}, {"a": 1}]}"#).is_ok());
        assert!(parse(br#"{"b": [{"a": 1, "\u0061": 2}]}"#).is_err());
    }
}
