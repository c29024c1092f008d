//! An S3 client with one connection. It signs the head of each request with Signature Version 4, but not the body.

use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use ring::{digest, hmac};

use crate::error::Error;
use crate::report::date;
use crate::server::{S3_KEY_ID, S3_SECRET};
use crate::workload::unix_ms;

const SIGNED_HEADERS: &str = "host;x-amz-content-sha256;x-amz-date";
const PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// A connection to an S3 server on this machine.
pub struct S3Client {
    stream: BufReader<TcpStream>,
    port: u16,
    /// The body of the last response.
    body: Vec<u8>,
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}

impl S3Client {
    /// Connects to a port of the loopback address.
    pub fn connect(port: u16) -> Result<S3Client, Error> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).map_err(Error::io("connect over S3"))?;
        stream.set_nodelay(true).map_err(Error::io("connect over S3"))?;
        Ok(S3Client { stream: BufReader::new(stream), port, body: Vec::new() })
    }

    /// Sends a request, and returns the body of its response. `path` and `query` must be in canonical form.
    ///
    /// # Errors
    /// The status is not 200.
    pub fn request(&mut self, method: &str, path: &str, query: &str, body: &[u8]) -> Result<&[u8], Error> {
        let head = self.head(method, path, query, body.len());
        let status = self.exchange(&head, body).map_err(Error::io("send an S3 request"))?;
        if !status.starts_with("HTTP/1.1 200") {
            let reply = format!("{method} {path}: {} {}", status.trim(), String::from_utf8_lossy(&self.body));
            return Err(Error::Refused { reply });
        }
        Ok(&self.body)
    }

    fn head(&self, method: &str, path: &str, query: &str, body_bytes: usize) -> String {
        let now = unix_ms() / 1000;
        let day = date(now).replace('-', "");
        let time = format!("{day}T{:02}{:02}{:02}Z", now / 3600 % 24, now / 60 % 60, now % 60);
        let headers = format!("host:127.0.0.1:{}\nx-amz-content-sha256:{PAYLOAD}\nx-amz-date:{time}\n", self.port);
        let canonical = [method, path, query, &headers, SIGNED_HEADERS, PAYLOAD].join("\n");
        let hash = hex(digest::digest(&digest::SHA256, canonical.as_bytes()).as_ref());
        let scope = format!("{day}/us-east-1/s3/aws4_request");
        let key = scope.split('/').fold(format!("AWS4{S3_SECRET}").into_bytes(), |key, part| sign(&key, part));
        let signature = hex(&sign(&key, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{hash}")));
        let (separator, headers) = (if query.is_empty() { "" } else { "?" }, headers.replace('\n', "\r\n"));
        format!(
            "{method} {path}{separator}{query} HTTP/1.1\r\n{headers}content-length:{body_bytes}\r\nauthorization:\
             AWS4-HMAC-SHA256 Credential={S3_KEY_ID}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature}\r\n\r\n"
        )
    }

    /// Returns the status line.
    fn exchange(&mut self, head: &str, body: &[u8]) -> io::Result<String> {
        self.stream.get_mut().write_all(head.as_bytes())?;
        self.stream.get_mut().write_all(body)?;
        let (mut status, mut line, mut length) = (String::new(), String::new(), None);
        self.stream.read_line(&mut status)?;
        while line != "\r\n" {
            line.clear();
            if self.stream.read_line(&mut line)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            line.make_ascii_lowercase();
            length = line.strip_prefix("content-length:").and_then(|bytes| bytes.trim().parse().ok()).or(length);
        }
        self.body.resize(length.ok_or_else(|| io::Error::other("the response has no Content-Length"))?, 0);
        self.stream.read_exact(&mut self.body)?;
        Ok(status)
    }
}
