//! The size with which a key counts towards `maxmemory` and quotas: the memory that it took after its last write (ADR 0076).
//!
//! For an inline string, that follows from its length. The memory of a boxed value also depends on its history, such as the spare
//! capacity of its buffers. So before such a value is spilled, paged or written to a file, its entry *keeps* the size. The next change
//! of the value drops it.
//!
//! ```text
//! access in a file    kept size:13 | access clock:19         earlier releases write 0 for the size, and ignore it
//! kept size           exponent:5 | fraction:8                exact below 512, and otherwise rounded down by less than 0.4%
//! ```
//!
//! Deliberately not here: the memory that a key takes now (`index.rs`).
//!
//! Invariant: only a write increases the size of a key. If a release counts anything as larger, see `service::allowance`.

use crate::index::entry::{ACCESS_BITS, Entry, EntryRef, Meta, Payload, Stored};
use base::number::parse_i64;
use base::{SharedBytes, Truncated};
use values::limits::SHARED_BYTES_MIN;
use values::slab::taken_bytes;
use values::value::{Kind, Value};

const FRACTION_BITS: u32 = 8;
const CODE_MAX: u16 = (u32::MAX >> ACCESS_BITS) as u16;

/// About the memory of a deadline.
pub(crate) const DEADLINE_BYTES: usize = 40;

/// What the table and the deadlines of a database in a partition count.
pub(crate) fn table_bytes(key_count: usize, deadline_count: usize) -> usize {
    values::table::typical_bytes(key_count) + deadline_count * DEADLINE_BYTES
}

/// The size of keys, values and tables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// What is in memory.
    pub used_bytes: usize,
    /// The sizes of all keys, in memory or not. The bodies of blobs belong on disk, and count only while they are in memory.
    pub data_bytes: usize,
    /// The part of `used_bytes` that the filters and indexes of key files take.
    pub summary_bytes: usize,
    /// The keys that are only in key files, and about the memory that they would take with their small values.
    pub cold_count: usize,
    /// See `cold_count`.
    pub cold_bytes: usize,
}

/// Bytes that an entry occupies in the segment of its location: the value, the key, and the record overhead.
#[inline]
pub(crate) fn location_bytes(entry: &Entry) -> u64 {
    const FRAME_BYTES: u64 = 56;
    FRAME_BYTES + entry.text_bytes() as u64
}

/// The size of a boxed value after its last write, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptSize(pub(crate) u16);

impl KeptSize {
    /// The size follows from the value as it is.
    pub const NONE: KeptSize = KeptSize(0);

    fn of(bytes: usize) -> KeptSize {
        let shift = bytes.max(1).ilog2().saturating_sub(FRACTION_BITS) as usize;
        KeptSize(((shift << FRACTION_BITS) + (bytes >> shift)).min(CODE_MAX.into()) as u16)
    }

    fn bytes(self) -> Option<usize> {
        let code = usize::from(self.0);
        let shift = (code >> FRACTION_BITS).saturating_sub(1);
        (self != KeptSize::NONE).then_some((code - (shift << FRACTION_BITS)) << shift)
    }

    /// The number that a file has for this size and an access clock.
    pub(crate) fn pack(self, access: u32) -> u64 {
        u64::from(self.0) << ACCESS_BITS | u64::from(access)
    }

    /// Undoes [`KeptSize::pack`].
    pub(crate) fn unpack(number: u64) -> Result<(KeptSize, u32), Truncated> {
        let number = u32::try_from(number).map_err(|_| Truncated)?;
        Ok((KeptSize((number >> ACCESS_BITS) as u16), number & ((1 << ACCESS_BITS) - 1)))
    }

    /// A string that was read back. If it has a size, it was boxed, and only that form can keep the size.
    pub(crate) fn string_payload(self, string: &[u8]) -> Payload<'_> {
        if self == KeptSize::NONE {
            return parse_i64(string).map_or(Payload::Inline(string), Payload::Int);
        }
        let value = Box::new(Value::Bytes(SharedBytes::from(string.to_vec())));
        Payload::Boxed { value, image_bytes: string.len() as u32 }
    }
}

impl Entry {
    /// What its value counts, if that is boxed while it is in memory.
    fn boxed_bytes(&self) -> Option<usize> {
        self.kept_size().bytes().or_else(|| match self.stored() {
            Stored::Boxed(value) => Some(value.bytes() + value.paged_bytes() - value.uncounted_bytes()),
            // An earlier release has spilled it, so only the length of its image is known.
            Stored::Spilled if self.kind() != Kind::String || SHARED_BYTES_MIN <= self.value_bytes() => {
                Some(size_of::<Value>() + self.value_bytes())
            }
            Stored::Spilled | Stored::Inline(_) | Stored::Int(_) => None,
        })
    }

    fn bytes_with(&self, boxed_bytes: Option<usize>) -> usize {
        taken_bytes(self.resident_block_bytes(boxed_bytes.is_some())) + boxed_bytes.unwrap_or(0)
    }

    /// What it counts, without its slot and its deadlines.
    pub(crate) fn counted_bytes(&self) -> usize {
        self.bytes_with(self.boxed_bytes())
    }

    /// The same once it keeps its size.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.bytes_with(self.size_to_keep().bytes())
    }

    pub(crate) fn size_to_keep(&self) -> KeptSize {
        self.boxed_bytes().map_or(KeptSize::NONE, KeptSize::of)
    }
}

impl EntryRef<'_> {
    /// As [`EntryRef::meta`], for an entry that has the same value in another form or place.
    pub fn meta_to_keep(&self) -> Meta {
        Meta { size: self.size_to_keep(), ..self.meta() }
    }
}
