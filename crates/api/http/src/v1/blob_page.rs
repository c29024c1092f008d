//! Paginated blob listings: `GET /v1/blobs/{bucket}`.
//!
//! A page has up to a thousand names, so the reply of BLOB LIST is rewritten as JSON in one pass.

use super::reply::{Bytes, put_bytes};
use super::routing::RouteMatch;
use super::run::{parameter, put_path};
use crate::context::RequestContext;
use crate::problem::refuse;
use base::number::parse_u64;
use service::executor::CallError;

/// GET /v1/blobs/{bucket}
pub async fn list(found: RouteMatch, ctx: &mut RequestContext<'_>) -> Result<(), CallError> {
    ctx.arguments.begin(b"BLOB").add(b"LIST");
    let mut put = || -> Result<(), String> {
        put_path(found, ctx, 0)?;
        ctx.arguments.add(&parameter(ctx, "prefix")?.unwrap_or_default());
        for (name, arg) in [("delimiter", "DELIMITER"), ("after", "AFTER"), ("count", "COUNT")] {
            if let Some(value) = parameter(ctx, name)? {
                ctx.arguments.add(arg.as_bytes()).add(&value);
            }
        }
        Ok(())
    };
    if let Err(message) = put() {
        refuse(ctx.response, 400, &message);
        return Ok(());
    }
    let reply = ctx.execute().await?;
    let body = ctx.response.header("content-type", "application/json").body();
    put_page(body, &mut ReplyReader(&ctx.executor.replies()[reply]));
    Ok(())
}

/// Writes a reply of BLOB LIST as JSON.
fn put_page(body: &mut Vec<u8>, reply: &mut ReplyReader<'_>) {
    const NAMES: [&str; 4] = ["{\"name\":", ",\"size\":", ",\"etag\":", ",\"time\":"];
    assert_eq!(reply.line(), b"*3", "it has blobs, prefixes, and where the next page begins");
    for list in ["{\"blobs\":[", "],\"prefixes\":["] {
        body.extend_from_slice(list.as_bytes());
        for index in 0..reply.count() {
            if index > 0 {
                body.push(b',');
            }
            if reply.0.starts_with(b"$") {
                reply.put_json(body);
                continue;
            }
            assert_eq!(reply.line(), b"*4", "a blob has four facts");
            for name in NAMES {
                body.extend_from_slice(name.as_bytes());
                reply.put_json(body);
            }
            body.push(b'}');
        }
    }
    body.extend_from_slice(b"],\"next\":");
    reply.put_json(body);
    body.push(b'}');
}

/// Reads a reply of known form from front to back. A tree of values would take ten times as long.
struct ReplyReader<'r>(&'r [u8]);

impl<'r> ReplyReader<'r> {
    fn line(&mut self) -> &'r [u8] {
        let end = memchr::memchr(b'\r', self.0).expect("a reply ends with a line");
        let line = &self.0[..end];
        self.0 = &self.0[end + 2..];
        line
    }

    /// The number in the next line.
    fn count(&mut self) -> usize {
        parse_u64(&self.line()[1..]).expect("it begins with a length") as usize
    }

    /// Writes a string, a number or null as JSON.
    fn put_json(&mut self, out: &mut Vec<u8>) {
        match self.0[0] {
            b'$' => {
                let bytes = self.count();
                put_bytes(out, &self.0[..bytes], Bytes::Marked);
                self.0 = &self.0[bytes + 2..];
            }
            b':' => out.extend_from_slice(&self.line()[1..]),
            _ => {
                self.line();
                out.extend_from_slice(b"null");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_of_names_becomes_json() {
        let reply =
            b"*3\r\n*2\r\n*4\r\n$3\r\na\r\n\r\n:5\r\n$1\r\ne\r\n:7\r\n*4\r\n$1\r\n\xff\r\n:0\r\n$0\r\n\r\n:0\r\n\
                      *1\r\n$2\r\np/\r\n_\r\n";
        let mut body = Vec::new();
        put_page(&mut body, &mut ReplyReader(reply));
        let expected = r#"{"blobs":[{"name":"a\r\n","size":5,"etag":"e","time":7},{"name":{"base64":"/w=="},"size":0,"etag":"","time":0}],"prefixes":["p/"],"next":null}"#;
        assert_eq!(str::from_utf8(&body), Ok(expected));
    }
}
