//! CORS: which web pages may read objects. Rules are kept as text, in the bucket's settings:
//!
//! ```text
//! origin https://*.example.com
//! method GET
//! header x-amz-*
//! expose etag
//! age 3000
//! (an empty line, then the next rule)
//! ```
//!
//! A bucket without rules allows every request of the origins in `s3-cors-origins`, as MinIO does.

use crate::api::Api;
use config::SettingId;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderMap, HeaderName, HeaderValue, ORIGIN, VARY,
};
use s3s::dto::{
    CORSConfiguration, CORSRule, DeleteBucketCorsInput, DeleteBucketCorsOutput, GetBucketCorsInput,
    GetBucketCorsOutput, PutBucketCorsInput, PutBucketCorsOutput,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use std::fmt::Write;

const METHODS: [&str; 5] = ["GET", "PUT", "HEAD", "POST", "DELETE"];

fn encode(rules: &[CORSRule]) -> S3Result<String> {
    let mut text = String::new();
    for rule in rules {
        if !rule.allowed_methods.iter().all(|method| METHODS.contains(&method.as_str())) {
            return Err(s3_error!(InvalidRequest, "the methods of a rule are GET, PUT, HEAD, POST and DELETE"));
        }
        let none = Vec::new();
        let lists = [
            ("origin", &rule.allowed_origins),
            ("method", &rule.allowed_methods),
            ("header", rule.allowed_headers.as_ref().unwrap_or(&none)),
            ("expose", rule.expose_headers.as_ref().unwrap_or(&none)),
        ];
        for (name, value) in lists.iter().flat_map(|(name, list)| list.iter().map(move |value| (name, value))) {
            if value.contains(['\n', '\r']) || 1 < value.matches('*').count() {
                return Err(s3_error!(InvalidRequest, "a value has at most one * and is on one line"));
            }
            writeln!(text, "{name} {value}").expect("a string takes any text");
        }
        if let Some(seconds) = rule.max_age_seconds {
            writeln!(text, "age {seconds}").expect("a string takes any text");
        }
        if let Some(id) = rule.id.as_ref().filter(|id| !id.contains(['\n', '\r'])) {
            writeln!(text, "id {id}").expect("a string takes any text");
        }
        text.push('\n');
    }
    Ok(text)
}

fn decode(text: &str) -> Vec<CORSRule> {
    let rules = text.split("\n\n").filter(|rule| !rule.trim().is_empty());
    let rule = |text: &str| {
        let values = |name: &str| -> Vec<String> {
            let lines = text.lines().filter_map(|line| line.split_once(' '));
            lines.filter(|(found, _)| *found == name).map(|(_, value)| value.to_owned()).collect()
        };
        let some = |name| Some(values(name)).filter(|values| !values.is_empty());
        CORSRule {
            allowed_headers: some("header"),
            allowed_methods: values("method"),
            allowed_origins: values("origin"),
            expose_headers: some("expose"),
            id: values("id").pop(),
            max_age_seconds: values("age").pop().and_then(|seconds| seconds.parse().ok()),
        }
    };
    rules.map(rule).collect()
}

pub async fn get(api: &Api, request: S3Request<GetBucketCorsInput>) -> S3Result<S3Response<GetBucketCorsOutput>> {
    match api.setting(&request.input.bucket, "cors").await? {
        Some(rules) => Ok(S3Response::new(GetBucketCorsOutput { cors_rules: Some(decode(&rules)) })),
        None => Err(s3_error!(NoSuchCORSConfiguration, "the bucket has no CORS rules")),
    }
}

pub async fn put(api: &Api, request: S3Request<PutBucketCorsInput>) -> S3Result<S3Response<PutBucketCorsOutput>> {
    let CORSConfiguration { cors_rules } = request.input.cors_configuration;
    api.set(&request.input.bucket, "cors", &encode(&cors_rules)?).await?;
    Ok(S3Response::new(PutBucketCorsOutput::default()))
}

pub async fn delete(
    api: &Api,
    request: S3Request<DeleteBucketCorsInput>,
) -> S3Result<S3Response<DeleteBucketCorsOutput>> {
    api.set(&request.input.bucket, "cors", "").await?;
    Ok(S3Response::with_status(DeleteBucketCorsOutput::default(), hyper::StatusCode::NO_CONTENT))
}

/// Whether a pattern with at most one `*` matches.
fn matches_pattern(pattern: &str, value: &str) -> bool {
    match pattern.split_once('*') {
        None => pattern == value,
        Some((start, end)) => {
            start.len() + end.len() <= value.len() && value.starts_with(start) && value.ends_with(end)
        }
    }
}

/// The origin, method and headers of a cross-origin request or its preflight.
pub struct CorsRequest {
    origin: String,
    method: String,
    headers: Vec<String>,
    is_preflight: bool,
}

impl CorsRequest {
    /// `None` if the request has no origin, or is a preflight without a method.
    pub fn of(method: &hyper::Method, headers: &HeaderMap) -> Option<CorsRequest> {
        let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        let is_preflight = method == hyper::Method::OPTIONS;
        let wanted = text(ACCESS_CONTROL_REQUEST_METHOD).or((!is_preflight).then_some(method.as_str()));
        let names = text(ACCESS_CONTROL_REQUEST_HEADERS).unwrap_or_default().split(',');
        Some(CorsRequest {
            origin: text(ORIGIN)?.to_owned(),
            method: wanted?.to_owned(),
            headers: names.map(|name| name.trim().to_ascii_lowercase()).filter(|name| !name.is_empty()).collect(),
            is_preflight,
        })
    }

    fn is_allowed(&self, rule: &CORSRule) -> bool {
        let allows = |name: &String| {
            let patterns = rule.allowed_headers.iter().flatten();
            patterns.into_iter().any(|pattern| matches_pattern(&pattern.to_ascii_lowercase(), name))
        };
        rule.allowed_origins.iter().any(|pattern| matches_pattern(pattern, &self.origin))
            && rule.allowed_methods.contains(&self.method)
            && (!self.is_preflight || self.headers.iter().all(allows))
    }

    /// The CORS response headers. `None` if no rule of the bucket allows the request.
    pub async fn response_headers(&self, api: &Api, bucket: &str) -> Option<HeaderMap> {
        let rules = decode(api.settings(bucket).await.ok()?.get("cors")?);
        self.headers_of(&rules)
    }

    /// As [`CorsRequest::response_headers`], but without rules `s3-cors-origins` decides. `sent` are the other headers of the
    /// response.
    pub async fn allowing_headers(&self, api: &Api, bucket: &str, sent: &HeaderMap) -> Option<HeaderMap> {
        // Health checks and errors must not wait for a leader.
        let has_leader = !api.server.must_forward() || (api.calls_leader && api.server.has_quorum());
        let settings = if has_leader { api.settings(bucket).await.ok() } else { None };
        if let Some(rules) = settings.as_ref().and_then(|settings| settings.get("cors")) {
            return self.headers_of(&decode(rules));
        }
        let origins = api.server.settings.text(const { SettingId::of("s3-cors-origins") });
        origins.split_whitespace().find(|pattern| matches_pattern(pattern, &self.origin))?;
        // Browsers take `*` literally if a request has credentials, so this rule names everything.
        let mut headers = self.headers_of(&[CORSRule {
            allowed_headers: Some(vec!["*".to_owned()]),
            allowed_methods: METHODS.map(str::to_owned).to_vec(),
            allowed_origins: vec![self.origin.clone()],
            expose_headers: Some(sent.keys().map(HeaderName::to_string).collect()),
            id: None,
            max_age_seconds: None,
        }])?;
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        Some(headers)
    }

    fn headers_of(&self, rules: &[CORSRule]) -> Option<HeaderMap> {
        let rule = rules.iter().find(|rule| self.is_allowed(rule))?;
        let is_any = rule.allowed_origins.iter().any(|origin| origin == "*");
        let mut headers = HeaderMap::new();
        let mut put = |name, value: String| {
            if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
                headers.insert(name, value);
            }
        };
        put(ACCESS_CONTROL_ALLOW_ORIGIN, if is_any { "*".to_owned() } else { self.origin.clone() });
        put(ACCESS_CONTROL_ALLOW_METHODS, rule.allowed_methods.join(", "));
        put(VARY, "Origin, Access-Control-Request-Headers, Access-Control-Request-Method".to_owned());
        if !self.headers.is_empty() {
            put(ACCESS_CONTROL_ALLOW_HEADERS, self.headers.join(", "));
        }
        if let Some(exposed) = &rule.expose_headers {
            put(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.join(", "));
        }
        if let Some(seconds) = rule.max_age_seconds {
            put(ACCESS_CONTROL_MAX_AGE, seconds.to_string());
        }
        Some(headers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_read_back() {
        let rule = CORSRule {
            allowed_headers: Some(vec!["x-amz-*".to_owned()]),
            allowed_methods: vec!["GET".to_owned(), "PUT".to_owned()],
            allowed_origins: vec!["https://*.example.com".to_owned()],
            expose_headers: None,
            id: Some("one two".to_owned()),
            max_age_seconds: Some(30),
        };
        let other = CORSRule { id: None, max_age_seconds: None, ..rule.clone() };
        let rules = vec![rule, other];
        assert!(decode(&encode(&rules).expect("good rules")) == rules);
        assert!(encode(&[CORSRule { allowed_origins: vec!["**".to_owned()], ..rules[0].clone() }]).is_err());
    }

    #[test]
    fn a_pattern_has_one_star() {
        for (pattern, value, expected) in
            [("*", "x", true), ("a*c", "abc", true), ("a*c", "ac", true), ("ab*b", "ab", false), ("a", "b", false)]
        {
            assert_eq!(matches_pattern(pattern, value), expected, "{pattern} {value}");
        }
    }
}
