//! Reads the expiry time of an X.509 certificate.
//!
//! Deliberately not here: validation, which rustls does. It does not expose this time.
//!
//! Source: RFC 5280, section 4.1.

use base::Reader;
use jiff::civil::DateTime;
use jiff::tz::Offset;

const SEQUENCE: u8 = 0x30;
const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// Returns `notAfter` as a Unix time in seconds, or `None` if the DER encoding is malformed.
pub(crate) fn expiry(der: &[u8]) -> Option<i64> {
    let mut fields = sequence(&mut sequence(&mut Reader::new(der))?)?;
    // The serial number follows an optional version. The signature algorithm and the issuer come next.
    let skipped_count = if element(&mut fields)?.0 == VERSION { 3 } else { 2 };
    for _ in 0..skipped_count {
        element(&mut fields)?;
    }
    let mut validity = sequence(&mut fields)?;
    element(&mut validity)?;
    let (tag, time) = element(&mut validity)?;
    let century = match tag {
        UTC_TIME if *time.first()? < b'5' => "20",
        UTC_TIME => "19",
        GENERALIZED_TIME => "",
        _ => return None,
    };
    let text = format!("{century}{}", std::str::from_utf8(time).ok()?);
    let time = DateTime::strptime("%Y%m%d%H%M%SZ", text).ok()?;
    // The year 9999 means "never", and is beyond the range of timestamps.
    Some(Offset::UTC.to_timestamp(time).map_or(i64::MAX, jiff::Timestamp::as_second))
}

fn sequence<'a>(reader: &mut Reader<'a>) -> Option<Reader<'a>> {
    element(reader).filter(|(tag, _)| *tag == SEQUENCE).map(|(_, contents)| Reader::new(contents))
}

/// Reads the tag and the contents of the next element.
fn element<'a>(reader: &mut Reader<'a>) -> Option<(u8, &'a [u8])> {
    let (tag, first) = (reader.u8().ok()?, reader.u8().ok()?);
    let length = match first {
        0..=0x7f => usize::from(first),
        0x81..=0x84 => {
            let digits = reader.take(usize::from(first - 0x80)).ok()?;
            digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit))
        }
        _ => return None,
    };
    Some((tag, reader.take(length).ok()?))
}
