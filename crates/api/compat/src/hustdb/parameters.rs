//! Parameters as hustdb reads them: only from the query, with exact names. The last one of a name counts, and an empty
//! one counts as missing.
//!
//! As lenient as hustdb: a number is the digits at the start of a value, or 0; a flag is set if it is `true` or `1`.
//! Stricter in one case: a `%` without two hexadecimal digits is an error instead of being dropped.

use super::BAD_REQUEST;
use base::number::leading_number;
use wire::http::{percent_decode, query_pairs};

/// Longest name of a table, queue or token.
const NAME_BYTES_MAX: usize = 64;

/// A query string, parsed by hustdb's rules.
#[derive(Clone, Copy)]
pub struct Parameters<'r>(pub &'r str);

impl<'r> Parameters<'r> {
    /// A parameter as it was sent.
    pub fn raw(self, name: &str) -> Option<&'r [u8]> {
        let named = query_pairs(self.0.as_bytes()).filter(|(other, _)| *other == name.as_bytes());
        named.last().map(|(_, value)| value).filter(|value| !value.is_empty())
    }

    /// A decoded parameter.
    ///
    /// # Errors
    /// 400: it has an invalid escape.
    pub fn decoded(self, name: &str) -> Result<Option<Vec<u8>>, u16> {
        let Some(raw) = self.raw(name) else { return Ok(None) };
        let mut decoded = Vec::with_capacity(raw.len());
        percent_decode(raw, &mut decoded).ok_or(BAD_REQUEST)?;
        Ok(Some(decoded))
    }

    /// A number, or `default` if it is missing.
    pub fn number(self, name: &str, default: i64) -> i64 {
        self.raw(name).map_or(default, leading_number)
    }

    /// A number from 0 to `max`.
    ///
    /// # Errors
    /// 400: it is out of range.
    pub fn bounded(self, name: &str, default: i64, max: i64) -> Result<i64, u16> {
        Some(self.number(name, default)).filter(|number| (0..=max).contains(number)).ok_or(BAD_REQUEST)
    }

    /// Whether a flag is set.
    pub fn flag(self, name: &str, default: bool) -> bool {
        self.raw(name).map_or(default, |value| value == b"true" || value == b"1")
    }

    /// A name that may only have certain characters, if it is present.
    ///
    /// # Errors
    /// 400: it has other characters, or is too long.
    pub fn name(self, name: &str) -> Result<Option<&'r [u8]>, u16> {
        match self.raw(name) {
            Some(value) if !is_table_name(value) => Err(BAD_REQUEST),
            value => Ok(value),
        }
    }
}

/// Whether this is a valid name for a table.
pub fn is_table_name(name: &[u8]) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b':' | b'.');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.iter().all(is_letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_one_counts_and_an_empty_one_is_none() {
        let parameters = Parameters("key=a&key=b%20c&val=1+2&tb=&Key=x&ok=1&no=yes");
        assert_eq!(parameters.raw("key"), Some(&b"b%20c"[..]));
        assert_eq!(parameters.decoded("key"), Ok(Some(b"b c".to_vec())));
        assert_eq!((parameters.raw("val"), parameters.raw("tb")), (Some(&b"1+2"[..]), None));
        assert_eq!((parameters.flag("ok", false), parameters.flag("no", true)), (true, false));
        assert_eq!(Parameters("key=%2").decoded("key"), Err(BAD_REQUEST));
        assert_eq!(Parameters("tb=a-b").name("tb"), Err(BAD_REQUEST));
        assert_eq!(Parameters("tb=a_b:C.9").name("tb"), Ok(Some(&b"a_b:C.9"[..])));
    }
}
