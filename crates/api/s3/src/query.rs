//! The query string of a request, decoded as `s3s` decodes it.
//!
//! Invariant: a parameter that selects an operation or is part of a signature occurs once. `s3s` routes by a repeated
//! parameter, but leaves it out of a version 2 signature.

use crate::signature::{self, Signing};
use crate::{listen, options};
use hyper::Uri;
use percent_encoding::utf8_percent_encode;
use s3s::{S3Result, s3_error};
use std::collections::BTreeMap;
use wire::http::ESCAPED;

/// Maximum parameters of a request. They can become headers, and a `HeaderMap` panics if it grows too large.
const PARAMETERS_MAX: usize = 2000;

/// The values of the query parameters by name.
#[derive(Clone, Default)]
pub struct Query(BTreeMap<String, Vec<String>>);

fn must_be_unique(name: &str) -> bool {
    (options::is_subresource(name) && name != listen::EVENTS)
        || matches!(name, "list-type" | "versionId")
        || name.starts_with("response-")
        || signature::PARAMETERS.contains(&name)
        || Signing::UrlV4.is_header(name)
}

fn decoded(text: &str) -> String {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return text.to_owned();
    }
    let mut bytes = Vec::with_capacity(text.len());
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
    /// A parameter is repeated that must not be, or there are too many.
    pub fn of(uri: &Uri) -> S3Result<Query> {
        let mut parameters = BTreeMap::<String, Vec<String>>::new();
        for (index, pair) in uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()).enumerate() {
            if index == PARAMETERS_MAX {
                return Err(s3_error!(InvalidArgument, "a request has at most {PARAMETERS_MAX} query parameters"));
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let values = parameters.entry(decoded(name)).or_default();
            if !values.is_empty() && must_be_unique(&decoded(name)) {
                return Err(s3_error!(InvalidArgument, "the query parameter {name} is repeated"));
            }
            values.push(decoded(value));
        }
        Ok(Query(parameters))
    }

    /// The first value of a parameter.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// All values of a parameter.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> + use<'_> {
        self.0.get(name).into_iter().flatten().map(String::as_str)
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.0.insert(name.to_owned(), vec![value.to_owned()]);
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    /// The query string as a version 4 signature covers it: encoded, and sorted by name.
    pub fn canonical(&self) -> String {
        let encoded = |text| utf8_percent_encode(text, ESCAPED).to_string();
        let mut pairs: Vec<[String; 2]> = self.pairs().map(|(name, value)| [encoded(name), encoded(value)]).collect();
        pairs.sort_by(|one, other| one[0].cmp(&other[0]));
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
        self.0.iter().flat_map(|(name, values)| values.iter().map(move |value| (name.as_str(), value.as_str())))
    }
}
