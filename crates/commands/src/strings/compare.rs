//! Conditions on the value of a string, and the commands DIGEST and DELEX. SET takes the same conditions.
//!
//! A digest is the 64-bit XXH3 hash of the value, in 16 hexadecimal digits.
//!
//! Source: behaviour of Redis 8.8.

use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::{Event, Kind};
use twox_hash::XxHash3_64;

const DIGEST_BYTES: usize = 16;

/// How a value is compared with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// IFEQ.
    Equal,
    /// IFNE.
    NotEqual,
    /// IFDEQ.
    DigestEqual,
    /// IFDNE.
    DigestNotEqual,
}

impl Comparison {
    /// The comparison that an option names.
    pub fn named(option: &[u8]) -> Option<Comparison> {
        const NAMES: [(&[u8], Comparison); 4] = [
            (b"IFEQ", Comparison::Equal),
            (b"IFNE", Comparison::NotEqual),
            (b"IFDEQ", Comparison::DigestEqual),
            (b"IFDNE", Comparison::DigestNotEqual),
        ];
        NAMES.iter().find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, comparison)| *comparison)
    }

    /// Whether the string at `key` meets the condition. A missing key differs from every value.
    pub fn is_met(self, call: &mut Call<'_>, key: &[u8], operand: &[u8]) -> Result<bool, Error> {
        let compares_bytes = matches!(self, Comparison::Equal | Comparison::NotEqual);
        if compares_bytes
            && call.tx.has_pages()
            && call.tx.paged_length(key).is_some_and(|length| length != operand.len())
        {
            return Ok(matches!(self, Comparison::NotEqual));
        }
        let is_equal = match (call.tx.string(key)?, self) {
            (None, _) => false,
            (Some(string), Comparison::Equal | Comparison::NotEqual) => *string.bytes() == *operand,
            (Some(_), _) if operand.len() != DIGEST_BYTES => {
                return Err(Error::text("ERR must be exactly 16 hexadecimal characters"));
            }
            (Some(string), _) => digest_of(&string.bytes()).as_bytes().eq_ignore_ascii_case(operand),
        };
        Ok(is_equal == matches!(self, Comparison::Equal | Comparison::DigestEqual))
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", XxHash3_64::oneshot(value))
}

/// DIGEST key
pub(crate) fn digest(call: &mut Call<'_>) -> Result<Flow, Error> {
    match call.tx.string(call.args.at(1))?.map(|string| digest_of(&string.bytes())) {
        Some(digest) => call.reply.bulk(digest.as_bytes()),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// `DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]`
pub(crate) fn delex(call: &mut Call<'_>) -> Result<Flow, Error> {
    let key = call.arg(1);
    match call.arg_count() {
        2 => return crate::keys::basics::delete(call),
        4 => {}
        _ => return Err(Error::text("ERR wrong number of arguments for 'delex' command")),
    }
    let is_met = match call.tx.find(key) {
        None => false,
        Some(found) if call.tx.entry(found).kind() != Kind::String => {
            return Err(Error::text("ERR Key should be of string type if conditions are specified"));
        }
        Some(_) => Comparison::named(call.arg(2))
            .ok_or(Error::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?
            .is_met(call, key, call.args.at(3))?,
    };
    let is_deleted = is_met && call.tx.delete(key);
    if is_deleted {
        call.notify(Event::Generic, "del", key);
    }
    call.reply.integer(i64::from(is_deleted));
    Ok(Flow::Done)
}
