//! What a command says about a blob beside its bytes: `TYPE text/plain IFMATCH etag META owner ann`.

use super::locks::{read_hold, read_retention};
use base::number::parse_u64;
use engine::blob_record::{Fields, META_BYTES_MAX, PROPERTIES_BYTES_MAX, Record, is_property};
use engine::blob_version::Lock;
use engine::call::Call;
use engine::error::Error;
use engine::refuse;
use std::borrow::Cow;

/// The checksum of an ETag, and the number of parts behind it.
pub(super) type Sum = (Vec<u8>, u64);

/// The parsed options of a command that writes a blob, such as its media type, conditions and metadata.
#[derive(Default)]
pub(super) struct Options<'c> {
    pub(super) media_type: Cow<'c, [u8]>,
    if_match: Option<&'c [u8]>,
    if_none_match: Option<&'c [u8]>,
    /// The blob gets this ETag instead of the one that the command would compute.
    pub(super) sum: Option<Sum>,
    pub(super) fields: Fields,
    /// Where in the upload a part begins. For BLOB CHECK, where the body will end.
    pub(super) offset: Option<u64>,
    /// Numbers and ETags of the parts that the blob gets; `None` for all.
    pub(super) parts: Option<Vec<(u32, Sum)>>,
    pub(super) lock: Lock,
    /// The reply also has the ID of the new version.
    pub(super) with_version: bool,
}

/// What BLOB COMMIT demands of the bytes of its upload.
#[derive(Clone, Copy, Default)]
pub(super) struct ExpectedContent {
    bytes: Option<u64>,
    crc64: Option<u64>,
}

impl ExpectedContent {
    /// Whether it accepts any content.
    pub(super) fn is_any(self) -> bool {
        self.bytes.is_none() && self.crc64.is_none()
    }

    /// Refuses an upload of another size or checksum.
    pub(super) fn ensure_matches(self, bytes: u64, crc64: u64) -> Result<(), Error> {
        if let Some(expected) = self.bytes.filter(|expected| *expected != bytes) {
            return Err(refuse!("PRECONDITION the upload has {bytes} bytes, not {expected}"));
        }
        if let Some(expected) = self.crc64.filter(|expected| *expected != crc64) {
            return Err(refuse!("PRECONDITION the upload has the CRC64 {crc64:016x}, not {expected:016x}"));
        }
        Ok(())
    }
}

/// Reads an ETag as [`Record::etag`] writes it.
fn sum_of(etag: &[u8]) -> Option<Sum> {
    let text = std::str::from_utf8(etag).ok()?;
    let (digits, parts) = text.split_once('-').unwrap_or((text, "0"));
    if digits.is_empty() || 64 < digits.len() {
        return None;
    }
    Some((base::hex::decode(digits.as_bytes())?, parts.parse().ok()?))
}

impl<'c> Options<'c> {
    pub(super) fn read(call: &Call<'c>, from: usize) -> Result<Options<'c>, Error> {
        let (options, expected) = Options::read_with_content(call, from)?;
        if expected.is_any() { Ok(options) } else { Err(Error::Syntax) }
    }

    /// As [`Options::read`], but also accepts SIZE and CRC64.
    pub(super) fn read_with_content(call: &Call<'c>, from: usize) -> Result<(Options<'c>, ExpectedContent), Error> {
        let mut options = Options::default();
        let mut expected = ExpectedContent::default();
        let mut at = from;
        while at < call.arg_count() {
            let value = |behind: usize| call.args.nth(at + behind).ok_or(Error::Syntax);
            let sum = |etag| sum_of(etag).ok_or(Error::text("ERR an ETag is written in hexadecimal digits"));
            if call.is_word(at, "TYPE") {
                options.media_type = Cow::Borrowed(value(1)?);
            } else if call.is_word(at, "IFMATCH") {
                options.if_match = Some(value(1)?);
            } else if call.is_word(at, "IFNONEMATCH") {
                options.if_none_match = Some(value(1)?);
            } else if call.is_word(at, "ETAG") {
                options.sum = Some(sum(value(1)?)?);
            } else if call.is_word(at, "SIZE") {
                expected.bytes = Some(parse_u64(value(1)?).ok_or(Error::text("ERR SIZE is a number of bytes"))?);
            } else if call.is_word(at, "CRC64") {
                let crc64 = base::hex::decode_array(value(1)?).map(u64::from_be_bytes);
                expected.crc64 = Some(crc64.ok_or(Error::text("ERR CRC64 has 16 hexadecimal digits"))?);
            } else if call.is_word(at, "OFFSET") {
                value(1)?;
                options.offset = Some(call.integer(at + 1)?.max(0) as u64);
            } else if call.is_word(at, "PART") {
                value(2)?;
                let number = u32::try_from(call.integer(at + 1)?).map_err(|_| Error::Syntax)?;
                options.parts.get_or_insert_default().push((number, sum(value(2)?)?));
                at += 1;
            } else if call.is_word(at, "META") {
                options.fields.push((value(1)?.to_ascii_lowercase(), value(2)?.to_vec()));
                at += 1;
            } else if call.is_word(at, "RETAIN") {
                options.lock.retention = Some(read_retention(call, at + 1)?);
                at += 1;
            } else if call.is_word(at, "HOLD") {
                options.lock.hold = Some(read_hold(call, at + 1)?);
            } else if call.is_word(at, "WITHVERSION") {
                options.with_version = true;
                at -= 1;
            } else {
                return Err(Error::Syntax);
            }
            at += 2;
        }
        ensure_short(&options.media_type, &options.fields)?;
        Ok((options, expected))
    }

    /// Adds what was said when the upload began. Properties with two colons are about the upload alone.
    pub(super) fn inherit(&mut self, upload: &Record) -> Result<(), Error> {
        if self.media_type.is_empty() {
            self.media_type = Cow::Owned(upload.media_type.clone());
        }
        let is_new = |name: &[u8]| !name.starts_with(b"::") && self.fields.iter().all(|(said, _)| said != name);
        let inherited: Fields = upload.fields.iter().filter(|(name, _)| is_new(name)).cloned().collect();
        self.fields.extend(inherited);
        let Lock { retention, hold } = upload.version.lock;
        self.lock = Lock { retention: self.lock.retention.or(retention), hold: self.lock.hold.or(hold) };
        ensure_short(&self.media_type, &self.fields)
    }

    /// Whether the blob that there is, if any, is as the command expects.
    pub(super) fn ensure_fit(&self, old: Option<&Record>) -> Result<(), Error> {
        let is = |wanted: &[u8]| old.is_some_and(|old| wanted == b"*" || wanted == old.etag().as_bytes());
        if self.if_match.is_none_or(is) && !self.if_none_match.is_some_and(is) {
            return Ok(());
        }
        Err(Error::text("PRECONDITION the blob is not the one that the condition names"))
    }
}

/// Refuses what does not fit a record.
pub(super) fn ensure_short(media_type: &[u8], fields: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Error> {
    let bytes_of = |properties: bool| -> usize {
        let found = fields.iter().filter(|(name, _)| is_property(name) == properties);
        found.map(|(name, value)| name.len() + value.len() + 4).sum()
    };
    if META_BYTES_MAX < media_type.len() + bytes_of(false) {
        return Err(refuse!("ERR the type and the fields of a blob have at most {META_BYTES_MAX} bytes together"));
    }
    if PROPERTIES_BYTES_MAX < bytes_of(true) {
        return Err(refuse!("ERR the properties of a blob have at most {PROPERTIES_BYTES_MAX} bytes together"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_etag_is_read_as_it_is_written() {
        assert_eq!(sum_of(b"00ff-12"), Some((vec![0, 255], 12)));
        assert_eq!(sum_of(b"0aff"), Some((vec![10, 255], 0)));
        for wrong in ["", "abc", "xy", "00-", "00-x", "\u{e9}", "-1"] {
            assert_eq!(sum_of(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
