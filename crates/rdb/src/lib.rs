//! Redis's serialised values: payloads of DUMP and RESTORE, the files that SAVE writes ([`FileReader`]), and function
//! libraries.
//!
//! A payload is `type:u8 body version:u16 crc64:u64`, little-endian unless stated otherwise. `type` is the encoding of
//! the body. Redis has had three dozen of them. This crate reads all that Redis 2.6 to 8.12 and Valkey 7 to 9.2 write
//! into payloads, except values of most modules. It writes those that Redis 7.0 reads, unless a value needs a later one.
//! [`downgrade()`] rewrites such a value for an older reader.
//!
//! Deliberately not here: the index, commands and clocks. An expired field of a hash is decoded like any other; the
//! caller drops it.
//!
//! Invariants:
//! - Decoding never panics, whatever the bytes.
//! - No allocation depends on an announced size alone, except for bitmaps: elements are stored as their bytes are read.
//!   All memory is charged to a budget ([`VALUE_BYTES_MAX`] unless the caller sets less), because compression can turn
//!   a small payload into a large value.
//! - A decoded value is one that Redis could have: no empty collection, no duplicate member or field, no NaN score, and
//!   sorted sets and streams are in order.
//! - `decode(encode(value)) == value`, except for the order of a set whose members are all integers.
//!
//! Not done, and why: LZF is read but never written, because payloads are short-lived and every reader accepts both
//! forms. Values of modules other than JSON and Bloom filters are refused. So are types that Larder does not have
//! (`file/foreign.rs`).
//!
//! Source: `rdb.h` and `rdb.c` of Redis 7.4 and of Valkey 9.2; `parser.c` of librdb for what Redis added since;
//! `listpack.md` by Salvatore Sanfilippo.

mod bitmap;
mod body;
mod cbor;
mod crc64;
mod decode;
mod downgrade;
mod element;
mod encode;
mod error;
mod file;
mod file_writer;
mod format;
mod functions;
mod intset;
mod join;
mod listpack;
mod lzf;
mod module;
mod object;
mod reader_version;
mod stream_decode;
mod stream_encode;
mod string;
mod template;
mod ziplist;
mod zipmap;

pub use decode::{VALUE_BYTES_MAX, decode_dump, decode_dump_unchecked, decode_dump_within};
pub use downgrade::{Attribute, Downgraded, RELEASED_CONSUMER, downgrade};
pub use encode::{dump_hash, dump_list, dump_set, dump_sorted_set, dump_string, encode_dump};
pub use error::DumpError;
pub use file::parts::{PART_BYTES, Part, read_dump};
pub use file::{Encoded, FileError, FileReader, Item, Key, Value};
pub use file_writer::{FileWriter, payload_version};
pub use format::Versions;
pub use functions::{decode_functions, dump_functions};
pub use join::Joined;
pub use module::{dump_bloom, dump_json};
pub use object::{
    Extras, HashField, NO_CONSUMER, Object, Stream, StreamConsumer, StreamEntry, StreamGroup, StreamId, StreamMessage,
    StreamPending, StreamProducers, StreamState, WINDOW_DEFAULT,
};
pub use reader_version::ReaderVersion;
pub use stream_encode::dump_stream;
