//! A key with its value, expiry, version and location, in one heap block behind one thin pointer.
//!
//! ```text
//! slot (in the table)   pointer:48 | access low:16
//! block                 head:16 | expires:i64? | revision:u32? | key_bytes:u32? | value_bytes:u32? | key | payload
//!   head word 0         version:48 | value_bytes:8 | form:2 | kind:4 | has expires:1 | has revision:1
//!   head word 1         location:53 | key_bytes:8 | access high:3
//! payload               Inline: the bytes · Int: i64 · Spilled: size:u16? · Boxed: pointer to a `Value`:48 | size:16
//! ```
//!
//! The head says which optional fields there are. A length of 255 in the head means that the full length follows. A
//! 16-byte key takes 96 bytes with a 64-byte value in memory, and 32 bytes when the value is spilled.
//!
//! An inline string or an integer needs no `kind`, so those bits hold its revision until that outgrows them. A string that
//! is overwritten only a few times thus keeps its block.
//!
//! `size` is the kept size (`size.rs`). A spilled string of less than 255 bytes has none.
//!
//! `access` is the access clock (`access.rs`). Its 19 bits wrap around after six days: enough to rank keys by idleness,
//! and cheap enough to write at every read.
//!
//! Deliberately not here: which index an entry is in, and what its value means. The index allocates and frees the block
//! (`values::slab`) under its partition's lock.

#![expect(unsafe_code, reason = "one thin block per key instead of a struct of boxes is half the memory")]

use crate::index::size::KeptSize;
use base::{TimeMs, Version};
use std::ptr::NonNull;
use values::limits::STRING_BYTES_MAX;
use values::location::Location;
use values::table::{POINTER_BITS, POINTER_MASK};
use values::value::{Kind, Value};

const HEAD_BYTES: usize = 16;
const LENGTH_EXTENDED: usize = 255;
/// The highest revision that fits the bits of the kind.
const HEAD_REVISION_MAX: u32 = 15;
/// Bits kept of an entry's access clock.
pub const ACCESS_BITS: u32 = 19;

/// A key's metadata: everything except its name and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    /// Version of the batch that last changed the key.
    pub version: Version,
    /// The location of the value.
    pub location: Location,
    /// When the key expires, if it does.
    pub expires: Option<TimeMs>,
    /// Number of writes to this key since it was created, from 1.
    pub revision: u32,
    /// Access clock, `ACCESS_BITS` wide.
    pub access: u32,
    /// The size with which its value counts.
    pub size: KeptSize,
}

/// A value to be put into an entry.
#[derive(Debug)]
pub enum Payload<'a> {
    /// String bytes kept in the block.
    Inline(&'a [u8]),
    /// A string that is the canonical decimal form of this integer.
    Int(i64),
    /// The journal holds the value; `value_bytes` is its length there.
    Spilled {
        /// Type of the value.
        kind: Kind,
        /// Bytes of the string, or of the image of a collection.
        value_bytes: u32,
    },
    /// A value in an allocation of its own: a collection, or a string that is changed in place. `image_bytes` is the
    /// length of its image at its location, 0 if it has no location.
    Boxed {
        /// The value.
        value: Box<Value>,
        /// Bytes of its image at its location.
        image_bytes: u32,
    },
}

/// A value in an entry.
#[derive(Clone, Copy, Debug)]
pub enum Stored<'a> {
    /// String bytes.
    Inline(&'a [u8]),
    /// A string that is an integer.
    Int(i64),
    /// Only the journal has it.
    Spilled,
    /// A collection or a string changed in place.
    Boxed(&'a Value),
}

impl Stored<'_> {
    /// As [`Value::encode_image`].
    ///
    /// # Panics
    /// If the value is spilled.
    pub(crate) fn encode_image(self, out: &mut Vec<u8>) {
        match self {
            Stored::Inline(bytes) => out.extend_from_slice(bytes),
            Stored::Int(number) => out.extend_from_slice(&base::number::format_i64(number)),
            Stored::Boxed(value) => value.encode_image(out),
            Stored::Spilled => unreachable!("a value is read before it is encoded"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Form {
    Inline = 0,
    Int = 1,
    Spilled = 2,
    Boxed = 3,
}

impl Form {
    /// Whether only strings have this form.
    #[inline(always)]
    fn is_string(self) -> bool {
        matches!(self, Form::Inline | Form::Int)
    }

    /// The highest revision that needs no field.
    #[inline(always)]
    fn head_revision_max(self) -> u32 {
        if self.is_string() { HEAD_REVISION_MAX } else { 1 }
    }
}

/// An entry: the address of its block. Dropping it frees nothing; the index frees the block.
pub struct Entry(NonNull<u8>);

// SAFETY: an entry exclusively owns its block and its `Value`, and neither is tied to a thread.
unsafe impl Send for Entry {}

struct Shape {
    expires: bool,
    revision: bool,
    key_bytes: usize,
    value_bytes: usize,
    form: Form,
    /// Matters only if it is spilled.
    is_collection: bool,
}

impl Shape {
    #[inline(always)]
    fn key_extended(&self) -> bool {
        self.key_bytes >= LENGTH_EXTENDED
    }

    #[inline(always)]
    fn value_extended(&self) -> bool {
        self.value_bytes >= LENGTH_EXTENDED
    }

    #[inline(always)]
    fn revision_at(&self) -> usize {
        HEAD_BYTES + 8 * usize::from(self.expires)
    }

    #[inline(always)]
    fn key_length_at(&self) -> usize {
        self.revision_at() + 4 * usize::from(self.revision)
    }

    #[inline(always)]
    fn value_length_at(&self) -> usize {
        self.key_length_at() + 4 * usize::from(self.key_extended())
    }

    #[inline(always)]
    fn key_at(&self) -> usize {
        self.value_length_at() + 4 * usize::from(self.value_extended())
    }

    #[inline(always)]
    fn payload_at(&self) -> usize {
        self.key_at() + self.key_bytes
    }

    #[inline(always)]
    fn payload_bytes(&self) -> usize {
        match self.form {
            Form::Inline => self.value_bytes,
            Form::Int | Form::Boxed => 8,
            Form::Spilled => 2 * usize::from(self.is_collection || self.value_extended()),
        }
    }

    #[inline(always)]
    fn block_bytes(&self) -> usize {
        // Rounded to words, so that a value may change its length by a byte or two within its block.
        (self.payload_at() + self.payload_bytes()).next_multiple_of(8)
    }
}

fn shape_of(key: &[u8], payload: &Payload<'_>, meta: &Meta) -> Shape {
    assert!(key.len() <= STRING_BYTES_MAX, "a door refuses longer keys");
    let (form, value_bytes) = match payload {
        Payload::Inline(bytes) => (Form::Inline, bytes.len()),
        Payload::Int(_) => (Form::Int, 0),
        Payload::Spilled { value_bytes, .. } => (Form::Spilled, *value_bytes as usize),
        Payload::Boxed { image_bytes, .. } => (Form::Boxed, *image_bytes as usize),
    };
    let (expires, revision) = (meta.expires.is_some(), form.head_revision_max() < meta.revision);
    let is_collection = matches!(payload, Payload::Spilled { kind, .. } if *kind != Kind::String);
    Shape { expires, revision, key_bytes: key.len(), value_bytes, form, is_collection }
}

impl Entry {
    /// Creates an entry in a block from `allocate`, which gets the number of bytes needed.
    ///
    /// # Cost
    /// One allocation.
    ///
    /// # Safety
    /// `allocate` returns a block of at least that size, which belongs to the entry from then on.
    #[inline]
    pub unsafe fn build(
        key: &[u8],
        payload: Payload<'_>,
        meta: &Meta,
        allocate: impl FnOnce(usize) -> NonNull<u8>,
    ) -> Entry {
        let shape = shape_of(key, &payload, meta);
        let kind_bits = match &payload {
            Payload::Inline(_) | Payload::Int(_) => meta.revision.clamp(1, HEAD_REVISION_MAX),
            Payload::Spilled { kind, .. } => *kind as u32,
            Payload::Boxed { value, .. } => value.kind() as u32,
        };
        let mut entry = Entry(allocate(shape.block_bytes()));
        let head0 = (shape.value_bytes.min(LENGTH_EXTENDED) as u64) << 48
            | (shape.form as u64) << 56
            | u64::from(kind_bits) << 58
            | u64::from(shape.expires) << 62
            | u64::from(shape.revision) << 63;
        entry.put_u64(0, head0);
        entry.put_u64(8, (shape.key_bytes.min(LENGTH_EXTENDED) as u64) << 53);
        if let Some(expires) = meta.expires {
            entry.put_u64(HEAD_BYTES, expires.0 as u64);
        }
        if shape.revision {
            entry.put_u32(shape.revision_at(), meta.revision);
        }
        if shape.key_extended() {
            entry.put_u32(shape.key_length_at(), shape.key_bytes as u32);
        }
        if shape.value_extended() {
            entry.put_u32(shape.value_length_at(), shape.value_bytes as u32);
        }
        entry.put(shape.key_at(), key);
        match payload {
            Payload::Inline(bytes) => entry.put(shape.payload_at(), bytes),
            Payload::Int(number) => entry.put_u64(shape.payload_at(), number as u64),
            Payload::Spilled { .. } => entry.set_kept_size(meta.size),
            Payload::Boxed { value, .. } => {
                let address = Box::into_raw(value) as u64;
                assert!(address <= POINTER_MASK, "user-space addresses have 47 bits");
                entry.put_u64(shape.payload_at(), address | u64::from(meta.size.0) << POINTER_BITS);
            }
        }
        entry.set_version(meta.version);
        entry.set_location(meta.location);
        entry.set_access_high(meta.access);
        entry
    }

    #[inline(always)]
    fn put(&mut self, at: usize, bytes: &[u8]) {
        // SAFETY: callers pass offsets from `Shape`, by which the block was sized.
        unsafe { std::ptr::copy_nonoverlapping(bytes.as_ptr(), self.0.as_ptr().add(at), bytes.len()) }
    }

    fn put_u64(&mut self, at: usize, word: u64) {
        self.put(at, &word.to_ne_bytes());
    }

    fn put_u32(&mut self, at: usize, word: u32) {
        self.put(at, &word.to_ne_bytes());
    }

    #[inline(always)]
    fn u64_at(&self, at: usize) -> u64 {
        // SAFETY: as in `put`; the bytes were written by `build`.
        unsafe { self.0.as_ptr().add(at).cast::<u64>().read_unaligned() }
    }

    #[inline(always)]
    fn u32_at(&self, at: usize) -> u32 {
        // SAFETY: as in `u64_at`.
        unsafe { self.0.as_ptr().add(at).cast::<u32>().read_unaligned() }
    }

    #[inline(always)]
    fn slice(&self, at: usize, count: usize) -> &[u8] {
        // SAFETY: as in `u64_at`; the borrow of self keeps the block alive and unchanged.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr().add(at), count) }
    }

    #[inline(always)]
    fn form(&self) -> Form {
        match (self.u64_at(0) >> 56) & 3 {
            0 => Form::Inline,
            1 => Form::Int,
            2 => Form::Spilled,
            _ => Form::Boxed,
        }
    }

    #[inline(always)]
    fn shape(&self) -> Shape {
        let (head0, head1) = (self.u64_at(0), self.u64_at(8));
        let mut shape = Shape {
            expires: (head0 >> 62) & 1 != 0,
            revision: (head0 >> 63) & 1 != 0,
            key_bytes: (head1 >> 53) as usize & 0xff,
            value_bytes: (head0 >> 48) as usize & 0xff,
            form: self.form(),
            is_collection: self.kind_bits() != Kind::String as u8,
        };
        // The short lengths decide where the long ones are, so the key's must be read first.
        let (key_extended, value_extended) = (shape.key_extended(), shape.value_extended());
        if key_extended || value_extended {
            let (key_at, value_at) = (shape.key_length_at(), shape.value_length_at());
            if key_extended {
                shape.key_bytes = self.u32_at(key_at) as usize;
            }
            if value_extended {
                shape.value_bytes = self.u32_at(value_at) as usize;
            }
        }
        shape
    }

    /// The key's name.
    #[inline]
    pub fn key(&self) -> &[u8] {
        let (head0, head1) = (self.u64_at(0), self.u64_at(8));
        let (key_bytes, value_bytes) = ((head1 >> 53) as usize & 0xff, (head0 >> 48) as usize & 0xff);
        if key_bytes.max(value_bytes) < LENGTH_EXTENDED {
            // Before the key there are the expiry (8 bytes) and the revision (4 bytes), if the head says so.
            let optional_bytes = (head0 >> (62 - 3)) as usize & 8 | (head0 >> (63 - 2)) as usize & 4;
            return self.slice(HEAD_BYTES + optional_bytes, key_bytes);
        }
        let shape = self.shape();
        self.slice(shape.key_at(), shape.key_bytes)
    }

    /// The type of the value.
    #[inline]
    pub fn kind(&self) -> Kind {
        if self.form().is_string() { Kind::String } else { Kind::from_bits(self.kind_bits()) }
    }

    #[inline(always)]
    fn kind_bits(&self) -> u8 {
        (self.u64_at(0) >> 58) as u8 & 15
    }

    /// The value.
    #[inline]
    pub fn stored(&self) -> Stored<'_> {
        let shape = self.shape();
        let at = shape.payload_at();
        match shape.form {
            Form::Inline => Stored::Inline(self.slice(at, shape.value_bytes)),
            Form::Int => Stored::Int(self.u64_at(at) as i64),
            Form::Spilled => Stored::Spilled,
            // SAFETY: the pointer came from `Box::into_raw` in `build`, and `take_boxed` needs `&mut self`.
            Form::Boxed => Stored::Boxed(unsafe { &*self.pointer_at(at) }),
        }
    }

    #[inline(always)]
    fn pointer_at(&self, at: usize) -> *mut Value {
        (self.u64_at(at) & POINTER_MASK) as *mut Value
    }

    /// The size that it keeps for its value.
    #[inline]
    pub(crate) fn kept_size(&self) -> KeptSize {
        let shape = self.shape();
        match (shape.form, self.slice(shape.payload_at(), shape.payload_bytes())) {
            (Form::Boxed, _) => KeptSize((self.u64_at(shape.payload_at()) >> POINTER_BITS) as u16),
            (Form::Spilled, &[low, high]) => KeptSize(u16::from_le_bytes([low, high])),
            _ => KeptSize::NONE,
        }
    }

    /// Sets that size, if the block has room for one.
    pub(crate) fn set_kept_size(&mut self, size: KeptSize) {
        let shape = self.shape();
        let at = shape.payload_at();
        match shape.form {
            Form::Boxed => self.put_u64(at, self.u64_at(at) & POINTER_MASK | u64::from(size.0) << POINTER_BITS),
            Form::Spilled => self.put(at, &size.0.to_le_bytes()[..shape.payload_bytes()]),
            Form::Inline | Form::Int => {}
        }
    }

    /// The bytes of its block after a write, whose value is boxed or not.
    pub(crate) fn resident_block_bytes(&self, is_boxed: bool) -> usize {
        let shape = self.shape();
        match shape.form {
            _ if is_boxed => Shape { form: Form::Boxed, value_bytes: 0, ..shape },
            Form::Spilled => Shape { form: Form::Inline, revision: HEAD_REVISION_MAX < self.revision(), ..shape },
            _ => shape,
        }
        .block_bytes()
    }

    /// Whether the value is in the block.
    #[inline]
    pub(crate) fn is_inline(&self) -> bool {
        self.form().is_string()
    }

    /// Whether the value is in memory, in an allocation of its own.
    #[inline]
    pub fn is_boxed(&self) -> bool {
        self.form() == Form::Boxed
    }

    /// The boxed value, to change it in place. `None` for other forms.
    pub fn value_mut(&mut self) -> Option<&mut Value> {
        if self.form() != Form::Boxed {
            return None;
        }
        let at = self.shape().payload_at();
        // SAFETY: as in `stored`, and `&mut self` makes it the only reference.
        Some(unsafe { &mut *self.pointer_at(at) })
    }

    /// Takes the boxed value out; `None` for the other forms.
    ///
    /// # Safety
    /// The entry's value must not be accessed afterwards. Only its block remains to be freed.
    pub unsafe fn take_boxed(&mut self) -> Option<Box<Value>> {
        if self.form() != Form::Boxed {
            return None;
        }
        let at = self.shape().payload_at();
        // SAFETY: the pointer came from `Box::into_raw` in `build`; the caller guarantees that it is taken once.
        Some(unsafe { Box::from_raw(self.pointer_at(at)) })
    }

    /// Where the block is.
    #[inline]
    pub fn block(&self) -> NonNull<u8> {
        self.0
    }

    /// Bytes of an inline or spilled string, or of a collection's image at its location; 0 for integers.
    #[inline]
    pub fn value_bytes(&self) -> usize {
        self.shape().value_bytes
    }

    /// Heap bytes of the block (not of a boxed value).
    #[inline]
    pub fn block_bytes(&self) -> usize {
        self.shape().block_bytes()
    }

    /// Bytes of the key and of its value as [`Entry::value_bytes`] counts them.
    #[inline]
    pub fn text_bytes(&self) -> usize {
        let shape = self.shape();
        shape.key_bytes + shape.value_bytes
    }

    /// Overwrites an inline string or an integer in place. Also increments the revision, and sets the expiry, the version
    /// and the location. Returns false, and changes nothing, if the result needs another block.
    #[inline]
    pub fn rewrite(
        &mut self,
        payload: &Payload<'_>,
        expires: Option<TimeMs>,
        version: Version,
        location: Location,
    ) -> bool {
        let shape = self.shape();
        let has_fields = shape.expires == expires.is_some() && self.can_bump_revision();
        if !has_fields || !self.overwrite(shape, payload) {
            return false;
        }
        if let Some(expires) = expires {
            self.overwrite_expires(expires);
        }
        if self.version() != version {
            self.bump_revision();
            self.set_version(version);
        }
        self.set_location(location);
        true
    }

    #[inline]
    fn overwrite(&mut self, shape: Shape, payload: &Payload<'_>) -> bool {
        match (shape.form, payload) {
            (Form::Inline, Payload::Inline(bytes)) => {
                if bytes.len() == shape.value_bytes {
                    self.put(shape.payload_at(), bytes);
                    return true;
                }
                if bytes.len() >= LENGTH_EXTENDED || shape.value_extended() {
                    return false;
                }
                let changed = Shape { value_bytes: bytes.len(), ..shape };
                if changed.block_bytes() != shape.block_bytes() {
                    return false;
                }
                let head0 = self.u64_at(0) & !(0xff << 48) | (bytes.len() as u64) << 48;
                self.put_u64(0, head0);
                self.put(shape.payload_at(), bytes);
                true
            }
            (Form::Int, Payload::Int(number)) => {
                self.put_u64(shape.payload_at(), *number as u64);
                true
            }
            _ => false,
        }
    }

    /// Version of the batch that last changed the key.
    #[inline]
    pub fn version(&self) -> Version {
        Version(self.u64_at(0) & Version::MAX.0)
    }

    /// Stamps the entry with the batch that changes it.
    #[inline]
    pub fn set_version(&mut self, version: Version) {
        assert!(version <= Version::MAX, "a version has 48 bits");
        self.put_u64(0, self.u64_at(0) & !Version::MAX.0 | version.0);
    }

    /// Where the journal holds the value.
    #[inline]
    pub fn location(&self) -> Location {
        Location(self.u64_at(8) & ((1 << 53) - 1))
    }

    /// Records where the journal holds the value.
    #[inline]
    pub fn set_location(&mut self, location: Location) {
        assert!(location.0 < 1 << 53, "a packed position has 53 bits");
        self.put_u64(8, self.u64_at(8) & !((1 << 53) - 1) | location.0);
    }

    /// When the key expires, if it does.
    #[inline]
    pub fn expires(&self) -> Option<TimeMs> {
        ((self.u64_at(0) >> 62) & 1 != 0).then(|| TimeMs(self.u64_at(HEAD_BYTES) as i64))
    }

    /// Changes the expiry in place. Returns false if the key has none.
    pub fn overwrite_expires(&mut self, expires: TimeMs) -> bool {
        let present = self.expires().is_some();
        if present {
            self.put_u64(HEAD_BYTES, expires.0 as u64);
        }
        present
    }

    /// Number of writes to this key since it was created.
    #[inline]
    pub fn revision(&self) -> u32 {
        if self.has_revision_field() {
            return self.u32_at(self.shape().revision_at());
        }
        if self.form().is_string() { self.kind_bits().into() } else { 1 }
    }

    #[inline(always)]
    fn has_revision_field(&self) -> bool {
        self.u64_at(0) >> 63 != 0
    }

    #[inline(always)]
    fn can_bump_revision(&self) -> bool {
        self.has_revision_field() || self.revision() < self.form().head_revision_max()
    }

    /// Increments the revision; after `u32::MAX` it is 1. Returns false if the block has no room for it.
    #[inline]
    pub fn bump_revision(&mut self) -> bool {
        let has_room = self.can_bump_revision();
        if self.has_revision_field() {
            let at = self.shape().revision_at();
            self.put_u32(at, self.u32_at(at).wrapping_add(1).max(1));
        } else if has_room {
            self.put_u64(0, self.u64_at(0) + (1 << 58));
        }
        has_room
    }

    fn set_access_high(&mut self, access: u32) {
        self.put_u64(8, self.u64_at(8) & !(7 << 61) | u64::from(access >> 16 & 7) << 61);
    }

    /// Everything but key and value. `access_low` is the part kept in the slot.
    #[inline]
    pub fn meta(&self, access_low: u16) -> Meta {
        Meta {
            version: self.version(),
            location: self.location(),
            expires: self.expires(),
            revision: self.revision(),
            access: self.access(access_low),
            size: self.kept_size(),
        }
    }

    #[inline]
    fn access(&self, low: u16) -> u32 {
        ((self.u64_at(8) >> 61) as u32 & 7) << 16 | u32::from(low)
    }
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entry").field("key", &self.key()).field("stored", &self.stored()).finish_non_exhaustive()
    }
}

/// An entry as the table stores it: the block's address and the low bits of the access clock in one word. The index
/// that owns the table frees the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slot(pub u64);

impl Slot {
    /// Packs the entry into a slot, which takes ownership of it.
    #[inline]
    pub fn own(entry: Entry, access: u32) -> Slot {
        let address = entry.0.as_ptr() as u64;
        assert!(address >> POINTER_BITS == 0, "user-space addresses have 47 bits");
        Slot(address | u64::from(access as u16) << POINTER_BITS)
    }

    #[inline(always)]
    fn pointer(self) -> *mut u8 {
        (self.0 & ((1 << POINTER_BITS) - 1)) as *mut u8
    }

    /// The block's address, for prefetching.
    #[inline(always)]
    pub fn address(self) -> *const u8 {
        self.pointer()
    }

    /// Converts the slot back into the entry that it owns.
    ///
    /// # Safety
    /// The slot came from [`Slot::own`] and has not been converted back before.
    pub unsafe fn into_entry(self) -> Entry {
        // SAFETY: guaranteed by the caller; the address of a live block is not null.
        Entry(unsafe { NonNull::new_unchecked(self.pointer()) })
    }

    /// Borrows the entry.
    ///
    /// # Safety
    /// As for [`Slot::into_entry`], and nothing changes or frees the entry during `'a`.
    #[inline(always)]
    pub unsafe fn entry<'a>(self) -> EntryRef<'a> {
        // SAFETY: guaranteed by the caller.
        let entry = unsafe { self.into_entry() };
        EntryRef { entry, access_low: (self.0 >> POINTER_BITS) as u16, life: std::marker::PhantomData }
    }

    /// The same entry, after its block was copied to `block`.
    #[inline]
    #[must_use]
    pub fn moved_to(self, block: NonNull<u8>) -> Slot {
        Slot(block.as_ptr() as u64 | self.0 & !((1 << POINTER_BITS) - 1))
    }

    /// The same entry with another access clock.
    ///
    /// # Safety
    /// As for [`Slot::entry`], with no other reference to the entry.
    #[inline]
    #[must_use]
    pub unsafe fn with_access(self, access: u32) -> Slot {
        // SAFETY: guaranteed by the caller.
        let mut entry = unsafe { self.into_entry() };
        if (entry.u64_at(8) >> 61) as u32 & 7 != access >> 16 & 7 {
            entry.set_access_high(access);
        }
        Slot(self.0 & ((1 << POINTER_BITS) - 1) | u64::from(access as u16) << POINTER_BITS)
    }
}

/// A borrowed entry of an index.
pub struct EntryRef<'a> {
    entry: Entry,
    access_low: u16,
    life: std::marker::PhantomData<&'a Entry>,
}

impl<'a> EntryRef<'a> {
    /// The entry itself, for the index that frees it.
    pub(crate) fn into_entry(self) -> Entry {
        self.entry
    }

    /// The key's name.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        let key = self.entry.key();
        // SAFETY: the creator of this reference guarantees that the block lives for 'a.
        unsafe { std::slice::from_raw_parts(key.as_ptr(), key.len()) }
    }

    /// The value.
    #[inline]
    pub fn stored(&self) -> Stored<'a> {
        // SAFETY: as in `key`.
        unsafe { std::mem::transmute::<Stored<'_>, Stored<'a>>(self.entry.stored()) }
    }

    /// The access clock.
    #[inline]
    pub fn access(&self) -> u32 {
        self.entry.access(self.access_low)
    }

    /// Everything but key and value.
    pub fn meta(&self) -> Meta {
        self.entry.meta(self.access_low)
    }
}

impl std::ops::Deref for EntryRef<'_> {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

/// The mutable counterpart of [`EntryRef`].
pub struct EntryMut<'a> {
    entry: Entry,
    life: std::marker::PhantomData<&'a mut Entry>,
}

impl EntryMut<'_> {
    /// Borrows the entry to change it.
    ///
    /// # Safety
    /// As for [`Slot::entry`], with no other reference to the entry during the life of this one.
    #[inline(always)]
    pub unsafe fn new(slot: Slot) -> Self {
        // SAFETY: guaranteed by the caller.
        EntryMut { entry: unsafe { slot.into_entry() }, life: std::marker::PhantomData }
    }
}

impl std::ops::Deref for EntryMut<'_> {
    type Target = Entry;

    fn deref(&self) -> &Entry {
        &self.entry
    }
}

impl std::ops::DerefMut for EntryMut<'_> {
    fn deref_mut(&mut self) -> &mut Entry {
        &mut self.entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::SharedBytes;

    fn meta() -> Meta {
        let location = Location(0x1f_ffff_ffff_fff8);
        Meta { version: Version(7), location, expires: None, revision: 1, access: 0x5_4321, size: KeptSize::NONE }
    }

    /// An entry in a block of its own.
    struct Alone(Entry, Vec<u64>);

    fn alone(key: &[u8], payload: Payload<'_>, meta: &Meta) -> Alone {
        let mut words = Vec::new();
        // SAFETY: the block is as large as asked for, and lives in the vector's heap as long as the entry.
        let entry = unsafe {
            Entry::build(key, payload, meta, |bytes| {
                words.resize(bytes / 8, 0u64);
                NonNull::new(words.as_mut_ptr().cast()).expect("not null")
            })
        };
        Alone(entry, words)
    }

    fn check(key: &[u8], value: &[u8], meta: &Meta) {
        let Alone(entry, _block) = alone(key, Payload::Inline(value), meta);
        assert_eq!(entry.key(), key);
        assert!(matches!(entry.stored(), Stored::Inline(bytes) if bytes == value));
        assert_eq!(entry.meta(meta.access as u16), *meta);
    }

    #[test]
    fn every_combination_of_optional_fields_reads_back() {
        for key_bytes in [0, 1, 16, 254, 255, 256, 70_000] {
            for value_bytes in [0, 1, 64, 254, 255, 256, 70_000] {
                for expires in [None, Some(TimeMs(-1)), Some(TimeMs(i64::MAX))] {
                    for revision in [1, 2, HEAD_REVISION_MAX, HEAD_REVISION_MAX + 1, u32::MAX] {
                        let (key, value) = (vec![b'k'; key_bytes], vec![b'v'; value_bytes]);
                        check(&key, &value, &Meta { expires, revision, ..meta() });
                    }
                }
            }
        }
    }

    #[test]
    fn the_promised_sizes_hold() {
        let Alone(resident, _block) = alone(&[b'k'; 16], Payload::Inline(&[b'v'; 64]), &meta());
        let Alone(spilled, _block) =
            alone(&[b'k'; 16], Payload::Spilled { kind: Kind::String, value_bytes: 64 }, &meta());
        assert_eq!((resident.block_bytes(), spilled.block_bytes()), (96, 32));
    }

    #[test]
    fn overwriting_in_place_keeps_the_rest() {
        let Alone(mut entry, _block) = alone(b"key", Payload::Inline(b"abcd"), &meta());
        assert!(entry.overwrite(entry.shape(), &Payload::Inline(b"efgh")));
        assert!(entry.overwrite(entry.shape(), &Payload::Inline(b"xyz")));
        assert!(matches!(entry.stored(), Stored::Inline(b"xyz")));
        assert!(!entry.overwrite(entry.shape(), &Payload::Inline(&[0; 100])));
        assert!(!entry.overwrite(entry.shape(), &Payload::Int(5)));
        assert_eq!((entry.key(), entry.version()), (&b"key"[..], Version(7)));
    }

    #[test]
    fn a_rewrite_counts_each_version_once_as_long_as_the_block_has_room_for_all_of_it() {
        let of = |revision, expires| alone(b"key", Payload::Inline(b"abcd"), &Meta { expires, revision, ..meta() });
        let Alone(mut entry, _block) = of(2, None);
        for location in [Location::PENDING, Location(99)] {
            assert!(entry.rewrite(&Payload::Inline(b"efgh"), None, Version(8), location));
            assert_eq!((entry.revision(), entry.version(), entry.location()), (3, Version(8), location));
        }
        assert!(!entry.rewrite(&Payload::Inline(&[0; 100]), None, Version(9), Location::PENDING));
        for (revision, expires) in [(HEAD_REVISION_MAX, None), (2, Some(TimeMs(5)))] {
            let Alone(mut entry, _block) = of(revision, expires);
            assert!(!entry.rewrite(&Payload::Inline(b"efgh"), None, Version(8), Location::PENDING));
            assert_eq!(entry.meta(meta().access as u16), Meta { expires, revision, ..meta() });
            assert!(matches!(entry.stored(), Stored::Inline(b"abcd")));
        }
    }

    #[test]
    fn the_first_revisions_of_a_string_need_no_field() {
        for (revision, next, bytes) in [(1, 2, 32), (14, 15, 32), (16, 17, 40), (u32::MAX, 1, 40)] {
            let Alone(mut entry, _block) = alone(b"8 bytes.", Payload::Int(1), &Meta { revision, ..meta() });
            assert!(entry.rewrite(&Payload::Int(2), None, Version(8), Location::PENDING));
            assert_eq!((entry.revision(), entry.kind(), entry.block_bytes()), (next, Kind::String, bytes));
        }
    }

    #[test]
    fn a_slot_carries_the_access_clock() {
        let Alone(entry, _block) = alone(b"key", Payload::Int(-5), &meta());
        let slot = Slot::own(entry, meta().access);
        // SAFETY: the slot is owned by this test alone.
        unsafe {
            assert_eq!(slot.entry().access(), 0x5_4321);
            let slot = slot.with_access(0x2_0001);
            assert_eq!(slot.entry().access(), 0x2_0001);
            assert!(matches!(slot.into_entry().stored(), Stored::Int(-5)));
        }
    }

    #[test]
    fn boxed_values_are_changed_in_place_and_taken_out() {
        let value = Box::new(Value::Bytes(SharedBytes::from(b"abc".to_vec())));
        let Alone(mut entry, _block) = alone(b"key", Payload::Boxed { value, image_bytes: 0 }, &meta());
        if let Some(Value::Bytes(bytes)) = entry.value_mut() {
            bytes.change(|bytes| bytes.push(b'd'));
        }
        // SAFETY: the entry is not looked at again.
        let value = unsafe { entry.take_boxed() };
        assert!(matches!(value.map(|value| *value), Some(Value::Bytes(bytes)) if *bytes == *b"abcd"));
    }
}
