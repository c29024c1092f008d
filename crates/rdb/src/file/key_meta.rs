//! Data that modules of Redis 8.6 and later attach to a key. It comes before the key's type, in files and in payloads.
//!
//! ```text
//! 243 class_count (class:u32 part… 0)…       parts as in values of modules (`extent.rs`)
//! class  4 letters of 6 bits, 5 bits of version, 3 of flags; the lowest flag: may be skipped without the module
//! ```
//! Deliberately not here: its meaning, which only the module knows.

use super::FileError;
use super::extent;
use super::source::Source;
use crate::DumpError;
use crate::format::VERSIONS_REDIS;
use std::io::Read;

/// Stands before it. In files of Valkey the number means something else.
pub(crate) const OPCODE: u8 = 243;
const VERSION_MIN: u16 = 13;
/// Redis has seven, and no class twice.
const CLASS_COUNT_MAX: u64 = 7;
const LETTER_COUNT: usize = 4;

/// A kind of data that a module attached.
pub(crate) struct Class {
    pub(crate) name: String,
    may_be_left_out: bool,
}

/// Whether the opcode means this in `version`.
pub(crate) fn is_in(version: u16) -> bool {
    VERSION_MIN <= version && VERSIONS_REDIS.contains(&version)
}

/// Skips what follows the opcode.
pub(crate) fn classes<R: Read>(source: &mut Source<R>) -> Result<Vec<Class>, FileError> {
    let count = source.length()?;
    if CLASS_COUNT_MAX < count {
        return Err(source.broken("a key has more data of modules than it can have"));
    }
    (0..count).map(|_| class(source)).collect()
}

fn class<R: Read>(source: &mut Source<R>) -> Result<Class, FileError> {
    let class = u32::from_le_bytes(source.array()?);
    extent::module(source)?;
    let mut name = crate::module::module_name(u64::from(class) << 32);
    name.truncate(LETTER_COUNT);
    Ok(Class { name, may_be_left_out: class & 1 == 1 })
}

/// The payload without it. As in a Redis that lacks the module, only what may be left out is.
pub(crate) fn skip(payload: &[u8], version: u16) -> Result<&[u8], DumpError> {
    let Some((&OPCODE, rest)) = payload.split_first().filter(|_| is_in(version)) else { return Ok(payload) };
    let mut source = Source::new(rest);
    let classes = classes(&mut source).map_err(|_| DumpError::BadFormat("data of a module is malformed"))?;
    if classes.iter().any(|class| !class.may_be_left_out) {
        return Err(DumpError::BadFormat("data of a module must not be left out"));
    }
    Ok(&rest[source.position_bytes() as usize..])
}
