//! AMQP 0-9-1: client bytes to frames and methods, answers to bytes.
//!
//! ```text
//! AMQP 0 0 9 1                                         what a client sends first
//! kind:u8 channel:u16 bytes:u32 payload 0xCE           a frame
//!   1 class:u16 method:u16 arguments                   a method
//!   2 class:u16 0:u16 body_bytes:u64 properties        what follows a method that carries a message
//!   3 a part of the body                               as many as its bytes need
//!   8 nothing                                          a heartbeat
//! ```
//!
//! | file | what it does |
//! |---|---|
//! | `fields.rs` | numbers, texts and tables |
//! | `method.rs` | the methods, one row each |
//! | `properties.rs` | the properties of a message |
//!
//! Deliberately not here: what a method does.
//!
//! Source: the AMQP 0-9-1 specification, and RabbitMQ's errata where clients follow those.

pub mod fields;
pub mod method;
pub mod properties;

pub use fields::{FieldValue, Fields, Malformed, Table};
pub use method::{Method, MethodKind};
pub use properties::Properties;

use std::fmt;

/// What a client sends first.
pub const PROTOCOL_HEADER: &[u8; 8] = b"AMQP\0\0\x09\x01";
/// What a frame has beside its payload.
pub const FRAME_OVERHEAD_BYTES: usize = HEAD_BYTES + 1;
/// The last byte of every frame.
const FRAME_END: u8 = 0xCE;
const HEAD_BYTES: usize = 7;
/// The class of methods that carry messages.
const BASIC: u16 = 60;

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// A method.
    Method = 1,
    /// The size and the properties of a message.
    Header = 2,
    /// A part of its body.
    Body = 3,
    /// A sign of life.
    Heartbeat = 8,
}

/// One frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'f> {
    /// What it holds.
    pub kind: FrameKind,
    /// The channel; 0 is the connection itself.
    pub channel: u16,
    /// Its content.
    pub payload: &'f [u8],
}

impl Frame<'_> {
    /// Its method. `None` if it has something else, or an unknown method.
    #[inline]
    pub fn method_kind(&self) -> Option<MethodKind> {
        if self.kind == FrameKind::Method { MethodKind::of(self.payload) } else { None }
    }
}

/// Why a connection cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// There is no such kind of frame.
    Kind(u8),
    /// A frame does not end where it should.
    End,
    /// A frame is larger than agreed.
    TooLarge(usize),
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Invalid::Kind(number) => write!(f, "no frame has the type {number}"),
            Invalid::End => f.write_str("a frame has no end marker"),
            Invalid::TooLarge(bytes) => write!(f, "a frame of {bytes} bytes is larger than the negotiated size"),
        }
    }
}

impl std::error::Error for Invalid {}

/// Reads the first frame in `input`, and how many bytes it has. `None` if more must arrive.
///
/// # Errors
/// What follows cannot be read.
pub fn read(input: &[u8], frame_bytes_max: usize) -> Result<Option<(Frame<'_>, usize)>, Invalid> {
    let Some((head, rest)) = input.split_first_chunk::<HEAD_BYTES>() else { return Ok(None) };
    let kind = match head[0] {
        1 => FrameKind::Method,
        2 => FrameKind::Header,
        3 => FrameKind::Body,
        8 => FrameKind::Heartbeat,
        other => return Err(Invalid::Kind(other)),
    };
    let channel = u16::from_be_bytes([head[1], head[2]]);
    let bytes = u32::from_be_bytes([head[3], head[4], head[5], head[6]]) as usize;
    // The limit is for the whole frame, but some clients fill it with payload, and RabbitMQ accepts that.
    if frame_bytes_max < bytes {
        return Err(Invalid::TooLarge(bytes));
    }
    match rest.get(bytes) {
        None => Ok(None),
        Some(&FRAME_END) => Ok(Some((Frame { kind, channel, payload: &rest[..bytes] }, bytes + FRAME_OVERHEAD_BYTES))),
        Some(_) => Err(Invalid::End),
    }
}

/// Appends a frame whose payload `write` appends.
fn frame(out: &mut Vec<u8>, kind: FrameKind, channel: u16, write: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind as u8);
    out.extend_from_slice(&channel.to_be_bytes());
    let start = out.len() + 4;
    out.extend_from_slice(&[0; 4]);
    write(out);
    let bytes = u32::try_from(out.len() - start).expect("a frame is short");
    out[start - 4..start].copy_from_slice(&bytes.to_be_bytes());
    out.push(FRAME_END);
}

/// Appends a method.
pub fn write_method(out: &mut Vec<u8>, channel: u16, method: &Method<'_>) {
    frame(out, FrameKind::Method, channel, |out| method.encode(out));
}

/// Appends a heartbeat.
pub fn write_heartbeat(out: &mut Vec<u8>) {
    frame(out, FrameKind::Heartbeat, 0, |_| ());
}

/// Appends a message: the method that carries it, its properties as [`Properties::encode`] writes them, and its body in as
/// many frames as `frame_bytes_max` demands.
pub fn write_message(
    out: &mut Vec<u8>,
    channel: u16,
    method: &Method<'_>,
    properties: &[u8],
    body: &[u8],
    frame_bytes_max: usize,
) {
    write_method(out, channel, method);
    frame(out, FrameKind::Header, channel, |out| {
        out.extend_from_slice(&BASIC.to_be_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&(body.len() as u64).to_be_bytes());
        out.extend_from_slice(properties);
    });
    for part in body.chunks(frame_bytes_max - FRAME_OVERHEAD_BYTES) {
        frame(out, FrameKind::Body, channel, |out| out.extend_from_slice(part));
    }
}

/// What the frame behind a method says about its message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentHeader<'h> {
    /// The size of the body.
    pub body_bytes: u64,
    /// The properties, as [`Properties::decode`] reads them.
    pub properties: &'h [u8],
}

impl<'h> ContentHeader<'h> {
    /// Reads the payload of a [`FrameKind::Header`].
    ///
    /// # Errors
    /// It is none, or its properties cannot be read.
    pub fn decode(payload: &'h [u8]) -> Result<ContentHeader<'h>, Malformed> {
        let mut fields = Fields::new(payload);
        let (class, _weight) = (fields.short()?, fields.short()?);
        let body_bytes = fields.long_long()?;
        let properties = fields.rest();
        if class != BASIC {
            return Err(Malformed);
        }
        Properties::decode(properties)?;
        Ok(ContentHeader { body_bytes, properties })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_once_they_are_whole() {
        let mut bytes = Vec::new();
        write_method(&mut bytes, 7, &Method::ChannelOpen { reserved: b"" });
        assert_eq!(bytes, b"\x01\0\x07\0\0\0\x05\0\x14\0\x0a\0\xce");
        for end in 0..bytes.len() {
            assert_eq!(read(&bytes[..end], 4096), Ok(None), "{end}");
        }
        let frame = Frame { kind: FrameKind::Method, channel: 7, payload: b"\0\x14\0\x0a\0" };
        assert_eq!(read(&bytes, 4096), Ok(Some((frame, bytes.len()))));
        assert_eq!(read(&bytes, 5), Ok(Some((frame, bytes.len()))));
        assert_eq!(read(&bytes, 4), Err(Invalid::TooLarge(5)));
        *bytes.last_mut().unwrap() = 0;
        assert_eq!(read(&bytes, 4096), Err(Invalid::End));
        assert_eq!(read(b"GET / HTTP/1.1\r\n", 4096), Err(Invalid::Kind(b'G')));
    }

    #[test]
    fn a_long_body_is_split_and_an_empty_one_has_no_frame() {
        let method = Method::GetEmpty { reserved: b"" };
        for (body_bytes, parts) in [(0, 0), (10, 1), (11, 2), (30, 3)] {
            let mut bytes = Vec::new();
            write_message(&mut bytes, 1, &method, &[0, 0], &vec![b'x'; body_bytes], 10 + FRAME_OVERHEAD_BYTES);
            let (mut rest, mut kinds, mut body) = (&bytes[..], Vec::new(), 0);
            while let Some((frame, length)) = read(rest, 4096).expect("own frames") {
                if frame.kind == FrameKind::Body {
                    body += frame.payload.len();
                } else if frame.kind == FrameKind::Header {
                    let header = ContentHeader::decode(frame.payload).expect("own header");
                    assert_eq!((header.body_bytes, header.properties), (body_bytes as u64, &[0, 0][..]));
                }
                kinds.push(frame.kind);
                rest = &rest[length..];
            }
            assert_eq!((body, kinds.len(), rest.len()), (body_bytes, 2 + parts, 0));
        }
    }
}
