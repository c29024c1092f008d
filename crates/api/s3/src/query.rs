//! The query string of a request, decoded as `s3s` decodes it.
//!
//! Invariant: each name occurs once. `s3s` routes by a repeated parameter, but leaves it out of a version 2 signature.

use hyper::Uri;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;

/// Query parameters by name.
#[derive(Clone, Default)]
pub struct Query(BTreeMap<String, String>);

fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    // A percent sign without two digits stands for itself, and does not stop the decoding of the others.
    while let Some(first) = rest.first() {
        let end = bytes.len();
        let escape = rest.get(..3).filter(|_| *first == b'%');
        if escape.and_then(|escape| wire::http::percent_decode(escape, &mut bytes)).is_some() {
            rest = &rest[3..];
        } else {
            bytes.truncate(end);
            bytes.push(if *first == b'+' { b' ' } else { *first });
            rest = &rest[1..];
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

impl Query {
    /// # Errors
    /// A parameter is repeated.
    pub fn of(uri: &Uri) -> S3Result<Query> {
        let mut parameters = BTreeMap::new();
        for pair in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if parameters.insert(decoded(name), decoded(value)).is_some() {
                return Err(s3_error!(InvalidArgument, "the query parameter {name} is repeated"));
            }
        }
        Ok(Query(parameters))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Names and values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
