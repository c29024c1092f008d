//! Reads a large collection in parts, each of which decodes like a small collection of the same type.
//!
//! Only encodings with a count of elements or nodes are divided. The others are one string, which servers keep small.
//!
//! Deliberately not here: finding an element that is in two parts. Storing them finds it.

use super::source::Source;
use super::{Encoded, FileError, extent};
use crate::Object;
use crate::decode::{VALUE_BYTES_MAX, decode_dump};
use crate::format::{Encoding, VERSIONS_REDIS, VERSIONS_VALKEY};
use crate::object::Span;
use crate::string::put_length;
use crate::template::Templates;
use std::cell::Cell;
use std::io::Read;

/// A part ends with the element that takes it to this size, after decompression.
pub const PART_BYTES: usize = 256 << 10;

/// The place of a part in its value. Only the last part of a stream has its counters and consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// The value begins with it.
    pub is_first: bool,
    /// The value ends with it.
    pub is_last: bool,
}

impl Part {
    /// A value that is not divided.
    pub const WHOLE: Part = Part { is_first: true, is_last: true };
}

/// The state between the parts of a value.
#[derive(Default)]
pub(super) struct Splitter {
    /// The encoding of the current value and the count of its unread elements, if another part follows.
    pub open: Option<(Encoding, u64)>,
    /// The current part. What precedes the count stays here from the first part on.
    body: Vec<u8>,
    /// The stream entries that have been decoded.
    decoded: Cell<Span>,
}

impl Splitter {
    /// Reads a value, or about `part_bytes` more of it. Returns `None` for one that exceeds [`VALUE_BYTES_MAX`].
    pub fn read<'f, R: Read>(
        &'f mut self,
        source: &'f mut Source<R>,
        encoding: Encoding,
        templates: &'f Templates,
        part_bytes: usize,
    ) -> Result<(Option<Encoded<'f>>, Part), FileError> {
        let open = self.open.take();
        let (mut left, mut count, mut start) = (open.map_or(0, |(_, left)| left), 0, 0);
        let head_bytes = extent::head_bytes(encoding);
        let is_kept = source.keeping(VALUE_BYTES_MAX, |source| {
            if let Some(skip_element) = extent::element(encoding) {
                if open.is_none() {
                    source.skip(head_bytes as u64)?;
                    left = source.length()?;
                    start = source.kept().len();
                }
                while 0 < left && (count == 0 || !source.has_kept_more_than(part_bytes)) {
                    skip_element(source)?;
                    (left, count) = (left - 1, count + 1);
                }
            }
            if left == 0 { extent::rest(source, encoding, templates) } else { Ok(()) }
        })?;
        let part = Part { is_first: open.is_none(), is_last: left == 0 };
        let mut body = source.kept();
        if is_kept && part != Part::WHOLE {
            if part.is_first {
                (self.body, self.decoded) = (body[..head_bytes].to_vec(), Cell::default());
            }
            self.open = (!part.is_last).then_some((encoding, left));
            self.body.truncate(head_bytes);
            put_length(&mut self.body, count);
            self.body.extend_from_slice(&body[start..]);
            body = &self.body;
        }
        Ok((is_kept.then_some(Encoded { encoding, body, templates, part, decoded: &self.decoded }), part))
    }
}

/// Decodes a payload of DUMP as it arrives, and calls `each` with its parts. Returns `None` if the payload cannot be read or is
/// not valid. The parts must then be discarded.
pub fn read_dump(mut payload: impl Read, mut each: impl FnMut(Object)) -> Option<()> {
    let mut bytes = vec![0];
    payload.read_exact(&mut bytes).ok()?;
    // The version comes last. Only release candidates of Redis use one of these types differently from Valkey.
    let versions = [*VERSIONS_VALKEY.end(), *VERSIONS_REDIS.end()];
    let encoding = versions.into_iter().find_map(|version| Encoding::decode(bytes[0], version));
    let Some(encoding) = encoding.filter(|encoding| extent::element::<&[u8]>(*encoding).is_some()) else {
        payload.read_to_end(&mut bytes).ok()?;
        return decode_dump(&bytes).ok().map(each);
    };
    let mut source = Source::new(bytes.as_slice().chain(payload));
    let (mut splitter, templates) = (Splitter::default(), Templates::default());
    source.skip(1).ok()?;
    loop {
        let (encoded, part) = splitter.read(&mut source, encoding, &templates, PART_BYTES).ok()?;
        let decoded = encoded?.object_and_extras().ok();
        each(decoded.filter(|(_, extras)| extras.member_expiries.is_empty())?.0);
        if part.is_last {
            break;
        }
    }
    let version = u16::from_le_bytes(source.array().ok()?);
    let is_intact = source.crc() == u64::from_le_bytes(source.array().ok()?);
    (is_intact && Encoding::decode(bytes[0], version) == Some(encoding)).then_some(())
}
