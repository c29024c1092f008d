//! The query string of a request, decoded as `s3s` decodes it.
//!
//! Invariant: each name occurs once. `s3s` routes by a repeated parameter, but leaves it out of a version 2 signature.

use hyper::Uri;
use percent_encoding::utf8_percent_encode;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;
use wire::http::ESCAPED;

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

    pub fn set(&mut self, name: &str, value: &str) {
        self.0.insert(name.to_owned(), value.to_owned());
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The query string as a version 4 signature covers it: encoded, and sorted by name.
    pub fn canonical(&self) -> String {
        let encoded = |text| utf8_percent_encode(text, ESCAPED).to_string();
        let mut pairs: Vec<[String; 2]> = self.pairs().map(|(name, value)| [encoded(name), encoded(value)]).collect();
        pairs.sort_unstable();
        pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
    }

    /// The path of `uri` with these parameters.
    ///
    /// # Errors
    /// The result is too long.
    pub fn uri(&self, uri: &Uri) -> S3Result<Uri> {
        let separator = if self.0.is_empty() { "" } else { "?" };
        Uri::try_from([uri.path(), separator, &self.canonical()].concat()).map_err(|_| s3_error!(InvalidURI))
    }

    /// Names and values.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }
}
