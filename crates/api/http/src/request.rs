//! A parsed request: method, path, query and headers. Its body is in [`Arguments`].
//!
//! Deliberately not decoded: each API decodes the parts of path and query that it needs.
//!
//! [`Arguments`]: crate::arguments::Arguments

use wire::http::{Head, Headers, query_decode, query_pairs, split_target};

/// The method of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// Read.
    Get,
    /// As GET, without the body.
    Head,
    /// Writes what the path names.
    Put,
    /// Depends on the path.
    Post,
    /// Remove.
    Delete,
    /// Change in part.
    Patch,
    /// Asks what is allowed (CORS).
    Options,
    /// Hides what the path names (minikeyvalue).
    Unlink,
    /// Moves what the path names to where it belongs (minikeyvalue).
    Rebalance,
    /// Any other.
    Other,
}

impl Method {
    fn of(name: &str) -> Method {
        match name {
            "GET" => Method::Get,
            "HEAD" => Method::Head,
            "PUT" => Method::Put,
            "POST" => Method::Post,
            "DELETE" => Method::Delete,
            "PATCH" => Method::Patch,
            "OPTIONS" => Method::Options,
            "UNLINK" => Method::Unlink,
            "REBALANCE" => Method::Rebalance,
            _ => Method::Other,
        }
    }

    /// Its name in HTTP.
    pub fn name(self) -> &'static str {
        match self {
            Method::Get => "GET",
            Method::Head => "HEAD",
            Method::Put => "PUT",
            Method::Post => "POST",
            Method::Delete => "DELETE",
            Method::Patch => "PATCH",
            Method::Options => "OPTIONS",
            Method::Unlink => "UNLINK",
            Method::Rebalance => "REBALANCE",
            Method::Other => "another method",
        }
    }
}

/// The method, path, query and headers of a request, borrowed from the receive buffer.
#[derive(Debug)]
pub struct Request<'r> {
    /// The method.
    pub method: Method,
    /// The path as it was sent: `/v1/kv/a%2Fb`.
    pub path: &'r str,
    /// The part after the `?`, as it was sent.
    pub query: &'r str,
    headers: Headers<'r, 'r>,
}

impl<'r> Request<'r> {
    /// Makes a request from its head.
    pub fn new(head: &Head<'r>, headers: Headers<'r, 'r>) -> Self {
        let (path, query) = split_target(head.target);
        Request { method: Method::of(head.method), path, query, headers }
    }

    /// The same request with the method GET.
    #[must_use]
    pub fn as_get(&self) -> Request<'r> {
        Request { method: Method::Get, headers: self.headers, ..*self }
    }

    /// The value of the first header with this name.
    #[inline]
    pub fn header(&self, name: &str) -> Option<&'r [u8]> {
        self.headers.find(name)
    }

    /// As [`Request::header`], if the value is text.
    pub fn header_text(&self, name: &str) -> Option<&'r str> {
        self.header(name).and_then(|value| std::str::from_utf8(value).ok())
    }

    /// The name or address by which the client knows this server, without the port.
    pub fn host_name(&self) -> &'r str {
        let host = self.header_text("host").filter(|host| !host.is_empty()).unwrap_or("localhost");
        match host.rsplit_once(':') {
            Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
            _ => host,
        }
    }

    /// Names of all headers, as they were sent, and their values.
    pub fn headers(&self) -> impl Iterator<Item = (&'r [u8], &'r [u8])> {
        self.headers.each()
    }

    /// Whether the headers are the same as those of the previous request on this connection.
    #[inline]
    pub fn repeats_headers(&self) -> bool {
        self.headers.are_repeated()
    }

    /// The decoded value of the first parameter with this name. `Some(Err)` if an escape is invalid.
    ///
    /// # Cost
    /// Nothing without a query; otherwise one pass and an allocation.
    #[inline]
    pub fn parameter(&self, name: &str) -> Option<Result<Vec<u8>, BadEscape>> {
        if self.query.is_empty() {
            return None;
        }
        let (_, value) = query_pairs(self.query.as_bytes()).find(|(other, _)| *other == name.as_bytes())?;
        let mut decoded = Vec::new();
        Some(query_decode(value, &mut decoded).map(|()| decoded).ok_or(BadEscape))
    }

    /// Names and values of all parameters, as they were sent.
    pub fn parameters(&self) -> impl Iterator<Item = (&'r [u8], &'r [u8])> {
        query_pairs(self.query.as_bytes())
    }
}

/// A `%` without two hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadEscape;

#[cfg(test)]
mod tests {
    use super::*;
    use wire::http::HeadReader;

    #[test]
    fn paths_queries_and_headers_are_told_apart() {
        for (target, path, query) in [
            ("/a/b?x=1", "/a/b", "x=1"),
            ("/a?", "/a", ""),
            ("/", "/", ""),
            ("HTTP://host:1/a?x#y", "/a", "x"),
            ("http://host", "/", ""),
            ("*", "*", ""),
        ] {
            let text = format!("PUT {target} HTTP/1.1\r\nHost: x\r\nX-A: 1\r\n\r\n");
            let mut reader = HeadReader::default();
            let (head, headers) = reader.read(text.as_bytes()).expect("HTTP").expect("whole");
            let request = Request::new(&head, headers);
            assert_eq!((request.method, request.path, request.query), (Method::Put, path, query));
            assert_eq!((request.header_text("x-a"), request.header("x-b")), (Some("1"), None));
        }
    }

    #[test]
    fn the_port_of_a_host_is_left_out() {
        for (host, name) in
            [("a:6000", "a"), ("a", "a"), ("[::1]:6000", "[::1]"), ("[::1]", "[::1]"), ("", "localhost")]
        {
            let text = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
            let mut reader = HeadReader::default();
            let (head, headers) = reader.read(text.as_bytes()).expect("HTTP").expect("whole");
            assert_eq!(Request::new(&head, headers).host_name(), name);
        }
    }

    #[test]
    fn parameters_are_decoded() {
        let text = "GET /?a=1+2&b&c=%2 HTTP/1.1\r\nHost: x\r\n\r\n";
        let mut reader = HeadReader::default();
        let (head, headers) = reader.read(text.as_bytes()).expect("HTTP").expect("whole");
        let request = Request::new(&head, headers);
        assert_eq!(request.parameter("a"), Some(Ok(b"1 2".to_vec())));
        assert_eq!(request.parameter("b"), Some(Ok(Vec::new())));
        assert_eq!(request.parameter("c"), Some(Err(BadEscape)));
        assert_eq!(request.parameter("d"), None);
    }
}
