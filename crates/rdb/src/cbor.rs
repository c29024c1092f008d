//! Turns a JSON document of Redis 8.8, which is CBOR (RFC 8949), into text.
//!
//! An array of numbers of one kind is a *typed array* (RFC 8746): a tag, and a string of little-endian numbers. Redis prints a float
//! of such an array with the fewest digits that identify it in the array's type. So does this file, so that `JSON.GET` returns the
//! same text on both servers.
//!
//! Deliberately not here: what Redis never writes, such as indefinite lengths and other tags.

use crate::body::Body;
use crate::error::DumpError;
use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};
use json::{DEPTH_MAX, DOCUMENT_BYTES_MAX, Number};

/// The tag that Redis uses for bfloat16, which RFC 8746 lacks.
const TAG_BFLOAT16: u64 = 0x10000;
/// This many decimal digits identify every float of 16 bits.
const HALF_DIGITS_MAX: i32 = 5;

const INVALID: DumpError = DumpError::BadFormat("a JSON document is not valid CBOR");

struct Printer<'p, 'b> {
    rest: &'p [u8],
    text: Vec<u8>,
    body: &'p mut Body<'b>,
}

/// The text of a document. Its memory is charged to `body`.
pub(crate) fn to_text(cbor: &[u8], body: &mut Body<'_>) -> Result<Vec<u8>, DumpError> {
    let mut printer = Printer { rest: cbor, text: Vec::new(), body };
    printer.value(0)?;
    if printer.rest.is_empty() { Ok(printer.text) } else { Err(INVALID) }
}

/// A number with few digits that `is_same` takes for `exact`. Integers keep all digits.
fn shortened(exact: f64, is_same: impl Fn(f64) -> bool) -> f64 {
    if exact.fract() == 0.0 || !exact.is_finite() {
        return exact;
    }
    let integer_digits = exact.abs().log10().floor() as i32 + 1;
    let scales = (1..=HALF_DIGITS_MAX).map(|digits| 10_f64.powi(digits - integer_digits));
    scales.map(|scale| (exact * scale).round() / scale).find(|rounded| is_same(*rounded)).unwrap_or(exact)
}

fn float_text(float: f64) -> Vec<u8> {
    if float.is_finite() { Number::Float(float).to_text() } else { b"null".into() }
}

fn integer_text(integer: impl Into<i128>) -> Vec<u8> {
    Number::Integer(integer.into()).to_text()
}

impl<'p> Printer<'p, '_> {
    fn put(&mut self, text: &[u8]) -> Result<(), DumpError> {
        if DOCUMENT_BYTES_MAX < self.text.len() + text.len() {
            return Err(DumpError::BadFormat("a JSON document is too large"));
        }
        self.body.charge(text.len())?;
        self.text.extend_from_slice(text);
        Ok(())
    }

    fn header(&mut self) -> Result<Header, DumpError> {
        Decoder::from(&mut self.rest).pull().map_err(|_| INVALID)
    }

    fn take(&mut self, bytes: usize) -> Result<&'p [u8], DumpError> {
        self.rest.split_off(..bytes).ok_or(INVALID)
    }

    fn value(&mut self, depth: usize) -> Result<(), DumpError> {
        match self.header()? {
            Header::Positive(number) => self.put(&integer_text(number)),
            Header::Negative(inverted) => self.put(&integer_text(!i128::from(inverted))),
            Header::Float(float) => self.put(&float_text(float)),
            Header::Simple(simple::FALSE) => self.put(b"false"),
            Header::Simple(simple::TRUE) => self.put(b"true"),
            Header::Simple(simple::NULL) => self.put(b"null"),
            Header::Text(Some(bytes)) => self.string(bytes),
            _ if depth == DEPTH_MAX => Err(DumpError::BadFormat("a JSON document is nested too deeply")),
            Header::Array(Some(count)) => self.list(b"[]", 0..count, |this, _| this.value(depth + 1)),
            Header::Map(Some(count)) => self.list(b"{}", 0..count, |this, _| this.member(depth + 1)),
            Header::Tag(tag) => self.typed_array(tag),
            _ => Err(INVALID),
        }
    }

    fn string(&mut self, bytes: usize) -> Result<(), DumpError> {
        let string = std::str::from_utf8(self.take(bytes)?).ok().filter(|_| bytes <= DOCUMENT_BYTES_MAX);
        self.put(&json::quote(string.ok_or(INVALID)?))
    }

    fn member(&mut self, depth: usize) -> Result<(), DumpError> {
        let Header::Text(Some(bytes)) = self.header()? else { return Err(INVALID) };
        self.string(bytes)?;
        self.put(b":")?;
        self.value(depth)
    }

    fn list<T>(
        &mut self,
        brackets: &[u8],
        items: impl Iterator<Item = T>,
        put: impl Fn(&mut Self, T) -> Result<(), DumpError>,
    ) -> Result<(), DumpError> {
        self.put(&brackets[..1])?;
        for (index, item) in items.enumerate() {
            self.put(if index == 0 { b"" } else { b"," })?;
            put(self, item)?;
        }
        self.put(&brackets[1..])
    }

    fn typed_array(&mut self, tag: u64) -> Result<(), DumpError> {
        match tag {
            64 => self.numbers(|bytes| integer_text(u8::from_le_bytes(bytes))),
            69 => self.numbers(|bytes| integer_text(u16::from_le_bytes(bytes))),
            70 => self.numbers(|bytes| integer_text(u32::from_le_bytes(bytes))),
            71 => self.numbers(|bytes| integer_text(u64::from_le_bytes(bytes))),
            72 => self.numbers(|bytes| integer_text(i8::from_le_bytes(bytes))),
            77 => self.numbers(|bytes| integer_text(i16::from_le_bytes(bytes))),
            78 => self.numbers(|bytes| integer_text(i32::from_le_bytes(bytes))),
            79 => self.numbers(|bytes| integer_text(i64::from_le_bytes(bytes))),
            84 => self.numbers(|bytes| {
                let half = f16::from_le_bytes(bytes);
                float_text(shortened(half.to_f64(), |near| f16::from_f64(near) == half))
            }),
            85 => self.numbers(|bytes| match f32::from_le_bytes(bytes) {
                float if float.is_finite() => ryu::Buffer::new().format_finite(float).into(),
                float => float_text(float.into()),
            }),
            86 => self.numbers(|bytes| float_text(f64::from_le_bytes(bytes))),
            TAG_BFLOAT16 => self.numbers(|bytes| {
                let half = bf16::from_le_bytes(bytes);
                float_text(shortened(half.to_f64(), |near| bf16::from_f64(near) == half))
            }),
            _ => Err(INVALID),
        }
    }

    fn numbers<const BYTES: usize>(&mut self, text_of: impl Fn([u8; BYTES]) -> Vec<u8>) -> Result<(), DumpError> {
        let Header::Bytes(Some(bytes)) = self.header()? else { return Err(INVALID) };
        let (numbers, []) = self.take(bytes)?.as_chunks() else { return Err(INVALID) };
        self.list(b"[]", numbers.iter(), |this, number| this.put(&text_of(*number)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(cbor: &[u8]) -> Result<String, DumpError> {
        to_text(cbor, &mut Body::new(&[], 1 << 10)).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn a_document_is_printed_and_every_cut_is_refused() {
        let cbor = b"\xa2\x61a\x84\x20\xf9\x3e\x00\xf6\x62\"\n\x61b\xd8\x4d\x44\xff\xff\x00\x01";
        assert_eq!(text_of(cbor).unwrap(), r#"{"a":[-1,1.5,null,"\"\n"],"b":[-1,256]}"#);
        assert!((0..cbor.len()).all(|cut| text_of(&cbor[..cut]).is_err()));
    }

    #[test]
    fn depth_and_memory_are_limited() {
        let nested = |depth| [vec![0x81; depth], vec![0]].concat();
        assert!(text_of(&nested(DEPTH_MAX)).is_ok() && text_of(&nested(DEPTH_MAX + 1)).is_err());
        assert!(text_of(&[&b"\xd8\x40\x59\x02\x00"[..], &[255; 512]].concat()).is_err());
        assert!(text_of(b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x00").is_err());
    }
}
