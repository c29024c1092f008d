//! Finds the end of a value by skipping its lengths and strings.
//!
//! A file does not say how long a value is. The skipped bytes are decoded later by the same code as payloads. So if a
//! value is invalid, the rest of the file can still be read.
//!
//! Deliberately not here: whether the value is valid. Invariant: each step skips at least one byte, so an announced
//! count alone cannot cause long loops.

use super::FileError;
use super::source::Source;
use crate::format::Encoding;
use crate::module::{MODULE_DOUBLE, MODULE_END, MODULE_FLOAT, MODULE_SIGNED, MODULE_STRING, MODULE_UNSIGNED};
use crate::template::{self, Templates};
use std::io::Read;

/// Bytes of a stream entry's id, and of a time.
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

pub(crate) type Walked = Result<(), FileError>;

/// The bytes before the count of a value's elements.
pub(crate) fn head_bytes(encoding: Encoding) -> usize {
    if matches!(encoding, Encoding::HashMetadata | Encoding::SetMetadata) { TIME_BYTES as usize } else { 0 }
}

/// The function that skips one element or node. `None` if this encoding does not begin with their count.
pub(crate) fn element<R: Read>(encoding: Encoding) -> Option<fn(&mut Source<R>) -> Walked> {
    Some(match encoding {
        Encoding::List | Encoding::Set | Encoding::ListQuicklist => Source::skip_string,
        Encoding::ListQuicklist2 | Encoding::SetMetadata => |source| {
            source.length()?;
            source.skip_string()
        },
        Encoding::Hash
        | Encoding::StreamV1
        | Encoding::StreamV2
        | Encoding::StreamV3
        | Encoding::StreamV4
        | Encoding::StreamV5 => two_strings,
        Encoding::HashExpiring => |source| {
            two_strings(source)?;
            source.skip(TIME_BYTES)
        },
        Encoding::HashMetadata | Encoding::HashMetadataCandidate => length_and_two_strings,
        Encoding::SortedSetText => |source| {
            source.skip_string()?;
            score_text(source)
        },
        Encoding::SortedSet => |source| {
            source.skip_string()?;
            source.skip(size_of::<f64>() as u64)
        },
        _ => return None,
    })
}

/// Skips what follows the last [`element`], or the whole value if its encoding has none.
pub(crate) fn rest<R: Read>(source: &mut Source<R>, encoding: Encoding, templates: &Templates) -> Walked {
    match encoding {
        Encoding::String
        | Encoding::ListZiplist
        | Encoding::SetIntset
        | Encoding::SetListpack
        | Encoding::HashZipmap
        | Encoding::HashZiplist
        | Encoding::HashListpack
        | Encoding::HashListpackExCandidate
        | Encoding::HashTemplateListpackRef
        | Encoding::SortedSetZiplist
        | Encoding::SortedSetListpack => source.skip_string(),
        Encoding::List
        | Encoding::ListQuicklist
        | Encoding::ListQuicklist2
        | Encoding::Set
        | Encoding::SetMetadata
        | Encoding::Hash
        | Encoding::HashExpiring
        | Encoding::HashMetadata
        | Encoding::HashMetadataCandidate
        | Encoding::SortedSet
        | Encoding::SortedSetText => Ok(()),
        Encoding::HashTemplateArrayRef => {
            let name_count = templates.name_count(source.length()?);
            let name_count =
                name_count.ok_or_else(|| source.broken("a hash refers to a template that is not there"))?;
            (0..name_count).try_for_each(|_| source.skip_string())
        }
        Encoding::HashTemplateListpack => {
            own_names(source)?;
            source.skip_string()
        }
        Encoding::HashTemplateArray => {
            let name_count = own_names(source)?;
            (0..name_count).try_for_each(|_| source.skip_string())
        }
        Encoding::Module => {
            source.length()?;
            module(source)
        }
        Encoding::Bitmap => {
            source.length()?;
            source.skip_string()
        }
        Encoding::HashListpackEx | Encoding::SetListpackEx => {
            source.skip(TIME_BYTES)?;
            source.skip_string()
        }
        Encoding::StreamV1 => stream(source, 1),
        Encoding::StreamV2 => stream(source, 2),
        Encoding::StreamV3 => stream(source, 3),
        Encoding::StreamV4 => stream(source, 4),
        Encoding::StreamV5 => stream(source, 5),
    }
}

/// Skips a length and then calls `one` that many times.
pub(crate) fn counted<R: Read>(source: &mut Source<R>, mut one: impl FnMut(&mut Source<R>) -> Walked) -> Walked {
    for _ in 0..source.length()? {
        one(source)?;
    }
    Ok(())
}

fn lengths<R: Read>(source: &mut Source<R>, count: usize) -> Walked {
    (0..count).try_for_each(|_| source.length().map(drop))
}

pub(crate) fn two_strings<R: Read>(source: &mut Source<R>) -> Walked {
    source.skip_string()?;
    source.skip_string()
}

fn length_and_two_strings<R: Read>(source: &mut Source<R>) -> Walked {
    source.length()?;
    two_strings(source)
}

fn score_text<R: Read>(source: &mut Source<R>) -> Walked {
    const WITHOUT_DIGITS_MIN: u8 = 253;
    match source.array()? {
        [digits] if WITHOUT_DIGITS_MIN <= digits => Ok(()),
        [digits] => source.skip(u64::from(digits)),
    }
}

/// Skips the names that a hash begins with, and returns how many there are.
fn own_names<R: Read>(source: &mut Source<R>) -> Result<u64, FileError> {
    if source.length()? == 0 {
        source.skip_string()?;
        // Only the listpack knows, and it has just been kept.
        let count = template::packed_name_count(source.kept());
        return count.ok_or_else(|| source.broken("the names of a hash are malformed"));
    }
    let count = source.length()?;
    (0..count).try_for_each(|_| source.skip_string())?;
    Ok(count)
}

/// See `stream_decode.rs` for what these are.
fn stream<R: Read>(source: &mut Source<R>, form: u32) -> Walked {
    lengths(source, 3)?;
    if 2 <= form {
        lengths(source, 5)?;
    }
    counted(source, |source| {
        source.skip_string()?;
        lengths(source, if 2 <= form { 3 } else { 2 })?;
        counted(source, |source| {
            source.skip(ID_BYTES + TIME_BYTES)?;
            source.length().map(drop)
        })?;
        counted(source, |source| {
            source.skip_string()?;
            source.skip(if 3 <= form { 2 * TIME_BYTES } else { TIME_BYTES })?;
            counted(source, |source| source.skip(ID_BYTES))
        })?;
        if 5 <= form { counted(source, |source| source.skip(ID_BYTES)) } else { Ok(()) }
    })?;
    if 4 <= form { producers(source) } else { Ok(()) }
}

fn producers<R: Read>(source: &mut Source<R>) -> Walked {
    lengths(source, 2)?;
    counted(source, |source| {
        source.skip_string()?;
        counted(source, |source| {
            source.skip_string()?;
            lengths(source, 2)
        })
    })?;
    lengths(source, 2)
}

/// Skips what a module wrote behind its id, in the form that says of each part what it is.
pub(crate) fn module<R: Read>(source: &mut Source<R>) -> Walked {
    loop {
        match source.length()? {
            MODULE_END => return Ok(()),
            MODULE_SIGNED | MODULE_UNSIGNED => source.length().map(drop)?,
            MODULE_FLOAT => source.skip(size_of::<f32>() as u64)?,
            MODULE_DOUBLE => source.skip(size_of::<f64>() as u64)?,
            MODULE_STRING => source.skip_string()?,
            _ => return Err(source.broken("a module's value has a part of an unknown form")),
        }
    }
}
