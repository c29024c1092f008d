//! Encodes the messages and files of a rescue.
//!
//! A number is a varint. A list, an option and a text have their length in front. A struct is its fields in order. A file is
//! one value, followed by its little-endian CRC-32C. Bytes after a message are ignored, so that fields can be added.

use crate::data_dir;
use base::checksum::crc32c;
use base::codec::{put_bytes, put_varint};
use base::{BlobFileId, Reader};
use net::address::Endpoint;
use net::identity::read_str;
use node::OpenError;
use replication::{ClusterId, LogEnd, MemberId, Members};
use std::io;
use std::path::Path;

/// A value in a message or a file.
pub trait Field: Sized {
    /// Appends the value.
    fn put(&self, out: &mut Vec<u8>);

    /// Returns `None` if the bytes are malformed.
    fn take(reader: &mut Reader<'_>) -> Option<Self>;
}

/// Implements [`Field`] for a struct.
macro_rules! fields {
    ($name:ty: $($field:tt),*) => {
        impl $crate::rescue::codec::Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::rescue::codec::Field::put(&self.$field, out);)*
            }

            fn take(reader: &mut base::Reader<'_>) -> Option<Self> {
                Some(Self { $($field: $crate::rescue::codec::Field::take(reader)?,)* })
            }
        }
    };
}
pub(super) use fields;

/// Implements [`Field`] with one expression for each direction.
macro_rules! scalar {
    ($name:ty, |$value:ident, $out:ident| $put:expr, |$reader:ident| $take:expr) => {
        impl Field for $name {
            fn put(&self, $out: &mut Vec<u8>) {
                let $value = self;
                $put;
            }

            fn take($reader: &mut Reader<'_>) -> Option<Self> {
                $take
            }
        }
    };
}

scalar!(u64, |number, out| put_varint(out, *number), |reader| reader.varint().ok());
scalar!(u32, |number, out| u64::from(*number).put(out), |reader| u64::take(reader)?.try_into().ok());
scalar!(bool, |flag, out| u64::from(*flag).put(out), |reader| Some(u64::take(reader)? != 0));
scalar!(String, |text, out| put_bytes(out, text.as_bytes()), |reader| read_str(reader).map(str::to_owned));
scalar!(MemberId, |id, out| id.0.put(out), |reader| u64::take(reader).map(MemberId));
scalar!(ClusterId, |id, out| out.extend(id.0), |reader| reader.array().ok().map(ClusterId));
scalar!(BlobFileId, |id, out| out.extend(id.0), |reader| reader.array().ok().map(BlobFileId));
scalar!(Endpoint, |endpoint, out| endpoint.to_string().put(out), |reader| read_str(reader)?.parse().ok());
scalar!(Members, |members, out| put_bytes(out, &members.encode()), |reader| Members::decode(reader.bytes().ok()?).ok());
fields!(LogEnd: term, index);

fn put_list(items: &[impl Field], out: &mut Vec<u8>) {
    put_varint(out, items.len() as u64);
    for item in items {
        item.put(out);
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(self, out);
    }

    fn take(reader: &mut Reader<'_>) -> Option<Self> {
        (0..u64::take(reader)?).map(|_| T::take(reader)).collect()
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_list(self.as_slice(), out);
    }

    fn take(reader: &mut Reader<'_>) -> Option<Self> {
        Some(<Vec<T> as Field>::take(reader)?.pop())
    }
}

/// Describes the failure of `op` on a file or directory.
pub(super) fn io_error(op: &'static str, path: &Path, source: io::Error) -> OpenError {
    OpenError::Io { op, file: path.display().to_string(), source }
}

/// Replaces a file atomically and durably.
pub(super) fn write_file(dir: &Path, name: &str, value: &impl Field) -> Result<(), OpenError> {
    let mut bytes = Vec::new();
    value.put(&mut bytes);
    bytes.extend(crc32c(&bytes).to_le_bytes());
    env::write_whole(&*data_dir::existing(dir)?, name, &bytes)
        .map_err(|error| io_error("write", &dir.join(name), error))
}

/// Returns `None` if the file does not exist.
pub(super) fn read_file<T: Field>(dir: &Path, name: &str) -> Result<Option<T>, OpenError> {
    let bytes = match std::fs::read(dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| io_error("read", &dir.join(name), error))?,
    };
    let intact = bytes.split_last_chunk::<4>().filter(|(covered, crc)| crc32c(covered).to_le_bytes() == **crc);
    let damaged = || OpenError::Corrupt { file: name.to_owned(), offset: 0, what: "checksum mismatch".to_owned() };
    intact.and_then(|(covered, _)| T::take(&mut Reader::new(covered))).map(Some).ok_or_else(damaged)
}
