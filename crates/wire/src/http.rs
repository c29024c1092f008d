//! Parses HTTP/1.1 requests incrementally: heads and bodies.
//!
//! ```text
//! PUT /v1/kv/a?ttl=60 HTTP/1.1\r\n  Host: larder\r\n  Content-Length: 5\r\n  \r\n   hello
//! ├──────────────────────────── Head ──────────────────────────────────────┤   body
//! ```
//!
//! Deliberately not here: sockets, the meaning of paths, answers. Deliberately strict: if two parsers could understand
//! a request differently, it is refused, because such requests can smuggle another one (RFC 9112 §11.2). Lines must end
//! in `\r\n`, a body has exactly one length, and chunked is the only transfer coding.
//!
//! Invariants:
//! - Any bytes are a head, the beginning of one, or an error; nothing panics.
//! - A head has at most [`HEAD_BYTES_MAX`] and [`HEADERS_COUNT_MAX`] headers. Decoding a body allocates no more than
//!   what has arrived.
//!
//! | file | what it parses |
//! |---|---|
//! | `head.rs` | request line and headers |
//! | `chunks.rs` | chunked bodies |
//! | `target.rs` | paths, queries and patterns of paths |
//!
//! Source: RFC 9110, RFC 9112. The crate `httparse` checks tokens.

mod chunks;
mod head;
mod target;

pub use chunks::{CHUNK_LINE_BYTES_MAX, ChunkError, Chunks, TRAILER_BYTES_MAX};
pub use head::{
    BLOCK_KEPT_BYTES_MAX, BodyLength, HEAD_BYTES_MAX, HEADERS_COUNT_MAX, Head, HeadError, HeadReader, Headers,
};
pub use target::{
    CAPTURES_MAX, Captures, ESCAPED, PathPattern, percent_decode, query_decode, query_pairs, split_target,
};
