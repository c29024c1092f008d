//! Effects: the smallest self-contained changes to one key, and their bytes in the journal.
//!
//! ```text
//! effect   tag:u8 db:u8 body
//! body     PutString   key expires value          key, value: varint length, bytes
//!          Delete      key
//!          Expire      key expires                expires: varint, 0 = never, else milliseconds + 1
//!          PatchString key offset:varint bytes
//!          PutImage    key kind:u8 expires image
//!          FlushDb     –
//!          SwapDbs     other:u8
//!          Revise      key revision:varint, less 1
//!          Receipt     bytes
//! ```
//!
//! Effects on collections have a file for each type in the folder `effect`.
//!
//! An effect names a physical database (`databases.rs`). Its result depends only on its key's state, its own bytes and
//! the batch's timestamp, which decides what has expired. It never depends on a clock or a random number. Only those of a
//! transfer read another key (`effect/transfer.rs`).
//!
//! Invariant: `decode` returns what `put_*` wrote. Malformed bytes from a disk or a peer cause an error, never a panic.

mod apply;
mod bloom_filter;
mod document;
mod gathered;
mod hash;
mod list;
pub mod name_block;
pub mod queue;
mod set;
pub mod sorted_set;
pub mod stream;
mod transfer;

pub use bloom_filter::FilterChange;
pub use document::{Splices, put_splices};
pub use gathered::Gathered;
pub use hash::{HashChange, put_hash_delete, put_hash_expire, put_hash_set};
pub use list::{ListChange, put_list_insert, put_list_push, put_list_remove, put_list_set, put_list_trim};
pub use set::{SetChange, put_set_add, put_set_remove};
pub use transfer::{TransferId, put_transfer_in, put_transfer_out};

use self::name_block::NameBlockChange;
use self::queue::QueueChange;
use self::sorted_set::SortedSetChange;
use self::stream::StreamChange;
use crate::databases::{CATALOG_DB, LIBRARY_DB, NAMES_DB, PHYSICAL_DB_COUNT};
use crate::value::{Kind, read_kind};
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated};

#[repr(u8)]
enum Tag {
    PutString = 1,
    Delete = 2,
    Expire = 3,
    PatchString = 4,
    PutImage = 5,
    HashSet = 6,
    HashDelete = 7,
    HashExpire = 8,
    FlushDb = 9,
    SwapDbs = 10,
    Revise = 16,
    SetAdd = 20,
    SetRemove = 21,
    SortedSetPut = 25,
    SortedSetRemove = 26,
    Receipt = 70,
}

/// One change. Borrows the bytes that it was decoded from.
#[derive(Clone, Debug)]
pub enum Effect<'a> {
    /// The key becomes a string.
    PutString {
        /// Name.
        key: &'a [u8],
        /// When it expires, if it does. Replaces the previous expiry.
        expires: Option<TimeMs>,
        /// The whole value.
        value: &'a [u8],
    },
    /// The key is deleted.
    Delete {
        /// Name.
        key: &'a [u8],
    },
    /// The key expires at another time.
    Expire {
        /// Name.
        key: &'a [u8],
        /// `None`: never.
        expires: Option<TimeMs>,
    },
    /// Bytes of a string are overwritten. The string grows with zeros if needed, and is created if absent.
    PatchString {
        /// Name.
        key: &'a [u8],
        /// First byte overwritten.
        offset: u64,
        /// The bytes written there.
        bytes: &'a [u8],
    },
    /// The key gets a value given by its image.
    PutImage {
        /// Name.
        key: &'a [u8],
        /// Its type.
        kind: Kind,
        /// When it expires, if it does.
        expires: Option<TimeMs>,
        /// See `Value::encode_image`.
        image: &'a [u8],
    },
    /// Fields of a hash change.
    Hash {
        /// Name.
        key: &'a [u8],
        /// How.
        change: HashChange<'a>,
    },
    /// Elements of a list change.
    List {
        /// Name.
        key: &'a [u8],
        /// How.
        change: ListChange<'a>,
    },
    /// Members of a set change.
    Set {
        /// Name.
        key: &'a [u8],
        /// How.
        change: SetChange<'a>,
    },
    /// Members of a sorted set change.
    SortedSet {
        /// Name.
        key: &'a [u8],
        /// How.
        change: SortedSetChange<'a>,
    },
    /// Entries or groups of a stream change.
    Stream {
        /// Name.
        key: &'a [u8],
        /// How.
        change: StreamChange<'a>,
    },
    /// Jobs or settings of a queue change.
    Queue {
        /// Name.
        key: &'a [u8],
        /// How.
        change: QueueChange<'a>,
    },
    /// Parts of a JSON document are replaced.
    Json {
        /// Name.
        key: &'a [u8],
        /// Which parts.
        splices: Splices<'a>,
    },
    /// A Bloom filter changes.
    Bloom {
        /// Name.
        key: &'a [u8],
        /// How.
        change: FilterChange<'a>,
    },
    /// Names in a block change.
    NameBlock {
        /// The block's key.
        key: &'a [u8],
        /// How.
        change: NameBlockChange<'a>,
    },
    /// The value of a key is stored as a transfer.
    TransferOut {
        /// The name of the transfer.
        key: &'a [u8],
        /// The physical database of the key that has the value.
        source_db: u8,
        /// That key.
        source: &'a [u8],
    },
    /// The key gets the value of a transfer.
    TransferIn {
        /// Name.
        key: &'a [u8],
        /// When it expires, if it does.
        expires: Option<TimeMs>,
        /// The transfer.
        id: TransferId<'a>,
    },
    /// Blob files became referenced or unreferenced. No key changes.
    BlobFiles {
        /// The files that are now referenced.
        kept: Items<'a>,
        /// The files that are no longer referenced.
        dropped: Items<'a>,
    },
    /// Says which call has caused the record, and with which replies (ADR 0071). No key changes.
    Receipt(&'a [u8]),
    /// All keys of the database are deleted.
    FlushDb,
    /// The key gets this revision.
    Revise {
        /// Name.
        key: &'a [u8],
        /// 1 or more.
        revision: u32,
    },
    /// Two numbers that clients SELECT exchange their physical databases.
    SwapDbs {
        /// The other number.
        other: u8,
    },
}

/// What an effect changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// New elements (fields of a hash), or 1 for a new key.
    pub added: u64,
    /// Removed elements or keys.
    pub removed: u64,
}

/// The placeholder key of the effects in an image or a piece, in database 0. What encloses them has the real key.
pub const NAMELESS: &[u8] = b"";

/// A counted list inside an effect. Decoding the effect has checked it.
#[derive(Clone, Debug)]
pub struct Items<'a> {
    count: u64,
    reader: Reader<'a>,
}

impl<'a> Items<'a> {
    /// Elements in the list.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The names of a `HashDelete`, a `SetAdd` or a `SetRemove`.
    pub fn names(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.each(Reader::bytes)
    }

    fn each<T, F: Fn(&mut Reader<'a>) -> Result<T, Truncated>>(
        &self,
        read: F,
    ) -> impl Iterator<Item = T> + use<'a, T, F> {
        let mut reader = self.reader.clone();
        (0..self.count).map(move |_| read(&mut reader).expect("decode walked this list before"))
    }
}

impl<'a> Effect<'a> {
    /// The key that it changes. `None` for effects on a whole database or on blob files, and for a receipt.
    pub fn key(&self) -> Option<&'a [u8]> {
        match self {
            Effect::PutString { key, .. }
            | Effect::Delete { key }
            | Effect::Expire { key, .. }
            | Effect::Revise { key, .. }
            | Effect::PatchString { key, .. }
            | Effect::PutImage { key, .. }
            | Effect::Hash { key, .. }
            | Effect::List { key, .. }
            | Effect::Set { key, .. }
            | Effect::SortedSet { key, .. }
            | Effect::Stream { key, .. }
            | Effect::Queue { key, .. }
            | Effect::Json { key, .. }
            | Effect::Bloom { key, .. }
            | Effect::TransferOut { key, .. }
            | Effect::TransferIn { key, .. }
            | Effect::NameBlock { key, .. } => Some(key),
            Effect::BlobFiles { .. } | Effect::Receipt(_) | Effect::FlushDb | Effect::SwapDbs { .. } => None,
        }
    }

    /// Whether it holds the key's whole value, so that its record is the value's location.
    #[inline]
    pub fn is_put(&self) -> bool {
        matches!(self, Effect::PutString { .. } | Effect::PutImage { .. })
    }

    /// Whether it replaces or removes the key's value, whatever that was.
    #[inline]
    pub fn is_blind(&self) -> bool {
        self.is_put() || matches!(self, Effect::Delete { .. } | Effect::TransferOut { .. } | Effect::TransferIn { .. })
    }

    /// The bytes of the value that it puts; 0 if it is no put.
    #[inline]
    pub fn put_bytes(&self) -> usize {
        match self {
            Effect::PutString { value: bytes, .. } | Effect::PutImage { image: bytes, .. } => bytes.len(),
            _ => 0,
        }
    }

    /// Reads the next effect and the physical database it is for.
    ///
    /// # Errors
    /// The bytes are not effects: an unknown tag, a database out of range, a length past the end.
    pub fn decode(reader: &mut Reader<'a>) -> Result<(u8, Effect<'a>), Truncated> {
        let tag = reader.u8()?;
        let db = read_db(reader)?;
        let effect = match tag {
            t if t == Tag::PutString as u8 => {
                Effect::PutString { key: reader.bytes()?, expires: read_expires(reader)?, value: reader.bytes()? }
            }
            t if t == Tag::Delete as u8 => Effect::Delete { key: reader.bytes()? },
            t if t == Tag::Expire as u8 => Effect::Expire { key: reader.bytes()?, expires: read_expires(reader)? },
            t if t == Tag::PatchString as u8 => {
                Effect::PatchString { key: reader.bytes()?, offset: reader.varint()?, bytes: reader.bytes()? }
            }
            t if t == Tag::PutImage as u8 => Effect::PutImage {
                key: reader.bytes()?,
                kind: read_kind(reader)?,
                expires: read_expires(reader)?,
                image: reader.bytes()?,
            },
            t if t == Tag::HashSet as u8 => {
                Effect::Hash { key: reader.bytes()?, change: HashChange::Set(hash::read_set(reader)?) }
            }
            t if t == Tag::HashDelete as u8 => {
                Effect::Hash { key: reader.bytes()?, change: HashChange::Delete(read_names(reader)?) }
            }
            t if t == Tag::HashExpire as u8 => {
                Effect::Hash { key: reader.bytes()?, change: HashChange::Expire(hash::read_expire(reader)?) }
            }
            list::TAG_FIRST..=list::TAG_LAST => {
                Effect::List { key: reader.bytes()?, change: ListChange::decode(tag, reader)? }
            }
            t if t == Tag::SetAdd as u8 => {
                Effect::Set { key: reader.bytes()?, change: SetChange::Add(read_names(reader)?) }
            }
            t if t == Tag::SetRemove as u8 => {
                Effect::Set { key: reader.bytes()?, change: SetChange::Remove(read_names(reader)?) }
            }
            t if t == Tag::SortedSetPut as u8 => {
                Effect::SortedSet { key: reader.bytes()?, change: SortedSetChange::Put(sorted_set::read_put(reader)?) }
            }
            t if t == Tag::SortedSetRemove as u8 => {
                Effect::SortedSet { key: reader.bytes()?, change: SortedSetChange::Remove(read_names(reader)?) }
            }
            t if stream::TAGS.contains(&t) => {
                Effect::Stream { key: reader.bytes()?, change: StreamChange::decode(t, reader)? }
            }
            document::SPLICE => Effect::Json { key: reader.bytes()?, splices: Splices::decode(reader)? },
            t if bloom_filter::TAGS.contains(&t) => {
                Effect::Bloom { key: reader.bytes()?, change: FilterChange::decode(t, reader)? }
            }
            t if transfer::TAGS.contains(&t) => transfer::decode(t, db, reader)?,
            t if queue::TAGS.contains(&t) => {
                Effect::Queue { key: reader.bytes()?, change: QueueChange::decode(t, reader)? }
            }
            t if name_block::TAGS.contains(&t) && db == NAMES_DB => {
                Effect::NameBlock { key: reader.bytes()?, change: NameBlockChange::decode(t, reader)? }
            }
            name_block::BLOB_FILES if db == NAMES_DB => {
                Effect::BlobFiles { kept: name_block::read_ids(reader)?, dropped: name_block::read_ids(reader)? }
            }
            t if t == Tag::Revise as u8 => Effect::Revise { key: reader.bytes()?, revision: read_revision(reader)? },
            t if t == Tag::Receipt as u8 && db == CATALOG_DB => Effect::Receipt(reader.bytes()?),
            t if t == Tag::FlushDb as u8 => Effect::FlushDb,
            t if t == Tag::SwapDbs as u8 && db < LIBRARY_DB => Effect::SwapDbs { other: read_numbered(reader)? },
            _ => return Err(Truncated),
        };
        Ok((db, effect))
    }
}

fn read_db(reader: &mut Reader<'_>) -> Result<u8, Truncated> {
    let db = reader.u8()?;
    if db < PHYSICAL_DB_COUNT { Ok(db) } else { Err(Truncated) }
}

/// Reads the number of a database that clients can SELECT.
fn read_numbered(reader: &mut Reader<'_>) -> Result<u8, Truncated> {
    let db = read_db(reader)?;
    if db < LIBRARY_DB { Ok(db) } else { Err(Truncated) }
}

/// Reads what [`put_expires`] wrote.
pub fn read_expires(reader: &mut Reader<'_>) -> Result<Option<TimeMs>, Truncated> {
    match reader.varint()? {
        0 => Ok(None),
        past_one => i64::try_from(past_one - 1).map(|at| Some(TimeMs(at))).map_err(|_| Truncated),
    }
}

fn read_revision(reader: &mut Reader<'_>) -> Result<u32, Truncated> {
    u32::try_from(reader.varint()?).ok().and_then(|less_one| less_one.checked_add(1)).ok_or(Truncated)
}

fn read_items<'a>(
    reader: &mut Reader<'a>,
    skip: impl Fn(&mut Reader<'a>) -> Result<(), Truncated>,
) -> Result<Items<'a>, Truncated> {
    let count = reader.varint()?;
    let items = Items { count, reader: reader.clone() };
    for _ in 0..count {
        skip(reader)?; // Each item has at least one byte, so a corrupt count fails quickly.
    }
    Ok(items)
}

/// Reads a list of names.
fn read_names<'a>(reader: &mut Reader<'a>) -> Result<Items<'a>, Truncated> {
    read_items(reader, |reader| reader.bytes().map(drop))
}

/// Writes an expiry, in effects, checkpoints and images alike. Times before 1970 have passed anyway, so they are
/// written as 0.
pub fn put_expires(out: &mut Vec<u8>, expires: Option<TimeMs>) {
    put_varint(out, expires.map_or(0, |at| at.0.max(0) as u64 + 1));
}

/// Calls `each` with the key of each effect of a batch, and with `None` for effects on a whole database. Skips hidden
/// databases, such as libraries and annotations. The last effect may lack its value, if that is held in a separate
/// buffer.
///
/// # Panics
/// When `body` is not made of effects.
pub fn each_changed<'b>(body: &'b [u8], mut each: impl FnMut(Option<&'b [u8]>)) {
    let mut reader = Reader::new(body);
    while !reader.is_empty() {
        let mut head = reader.clone();
        let is_whole = Effect::decode(&mut reader).is_ok();
        let tag = head.u8().expect("an effect has a tag");
        if !is_whole {
            assert!(tag == Tag::PutString as u8, "a batch made here is made of effects");
            reader = Reader::new(&[]);
        }
        if head.u8().expect("an effect has a database") >= LIBRARY_DB {
            continue;
        }
        let is_about_all = tag == Tag::FlushDb as u8 || tag == Tag::SwapDbs as u8;
        each((!is_about_all).then(|| head.bytes().expect("an effect has a key")));
    }
}

fn put_head(out: &mut Vec<u8>, tag: Tag, db: u8, key: &[u8]) {
    put_head_of(out, tag as u8, db, key);
}

fn put_head_of(out: &mut Vec<u8>, tag: u8, db: u8, key: &[u8]) {
    out.push(tag);
    out.push(db);
    put_bytes(out, key);
}

/// Writes a `PutString`.
pub fn put_string(out: &mut Vec<u8>, db: u8, key: &[u8], expires: Option<TimeMs>, value: &[u8]) {
    out.reserve(key.len() + value.len() + 24);
    put_head(out, Tag::PutString, db, key);
    put_expires(out, expires);
    put_bytes(out, value);
}

/// Writes a `PutString` without the bytes of its value. They must follow.
pub fn put_string_head(out: &mut Vec<u8>, db: u8, key: &[u8], expires: Option<TimeMs>, value_bytes: usize) {
    put_head(out, Tag::PutString, db, key);
    put_expires(out, expires);
    put_varint(out, value_bytes as u64);
}

/// Writes a `Delete`.
pub fn put_delete(out: &mut Vec<u8>, db: u8, key: &[u8]) {
    put_head(out, Tag::Delete, db, key);
}

/// Writes an `Expire`.
pub fn put_expire(out: &mut Vec<u8>, db: u8, key: &[u8], expires: Option<TimeMs>) {
    put_head(out, Tag::Expire, db, key);
    put_expires(out, expires);
}

/// Writes a `Revise`.
///
/// # Panics
/// When the revision is 0.
pub fn put_revise(out: &mut Vec<u8>, db: u8, key: &[u8], revision: u32) {
    put_head(out, Tag::Revise, db, key);
    put_varint(out, u64::from(revision - 1));
}

/// Writes a `PatchString`.
pub fn put_patch(out: &mut Vec<u8>, db: u8, key: &[u8], offset: u64, bytes: &[u8]) {
    put_head(out, Tag::PatchString, db, key);
    put_varint(out, offset);
    put_bytes(out, bytes);
}

/// Writes a `PutImage`.
pub fn put_image(out: &mut Vec<u8>, db: u8, key: &[u8], kind: Kind, expires: Option<TimeMs>, image: &[u8]) {
    put_head(out, Tag::PutImage, db, key);
    out.push(kind as u8);
    put_expires(out, expires);
    put_bytes(out, image);
}

/// Writes a `Receipt`. It names the database of the catalog, which no split copies and no listener sees.
pub fn put_receipt(out: &mut Vec<u8>, receipt: &[u8]) {
    put_head(out, Tag::Receipt, CATALOG_DB, receipt);
}

/// The receipts with which the effects of a batch begin.
pub fn read_receipts(mut effects: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut reader = Reader::new(effects.strip_prefix(&[Tag::Receipt as u8, CATALOG_DB])?);
        let receipt = reader.bytes().ok()?;
        effects = reader.rest();
        Some(receipt)
    })
}

/// Writes a `FlushDb`.
pub fn put_flush(out: &mut Vec<u8>, db: u8) {
    out.extend_from_slice(&[Tag::FlushDb as u8, db]);
}

/// Writes a `SwapDbs`, of logical numbers.
pub fn put_swap(out: &mut Vec<u8>, db: u8, other: u8) {
    out.extend_from_slice(&[Tag::SwapDbs as u8, db, other]);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::list::End;

    fn one_of_each() -> Vec<Vec<u8>> {
        let mut all = vec![Vec::new(); 23];
        put_string(&mut all[0], 3, b"key", Some(TimeMs(5)), b"value");
        put_delete(&mut all[1], 0, b"key");
        put_expire(&mut all[2], 15, b"key", None);
        put_patch(&mut all[3], 0, b"key", 1 << 40, b"bytes");
        put_image(&mut all[4], 0, b"key", Kind::Hash, Some(TimeMs(0)), b"image");
        put_hash_set(&mut all[5], 0, b"key", [(&b"f"[..], &b"v"[..], Some(TimeMs(9)))].into_iter());
        put_hash_delete(&mut all[6], 0, b"key", [&b"f"[..], &b"g"[..]].into_iter());
        put_hash_expire(&mut all[7], 0, b"key", [(&b"f"[..], None)].into_iter());
        put_flush(&mut all[8], 2);
        put_swap(&mut all[9], 2, 3);
        put_set_add(&mut all[10], 0, b"key", [&b"m"[..], &b"n"[..]].into_iter());
        put_set_remove(&mut all[11], 0, b"key", [&b"m"[..]].into_iter());
        put_list_push(&mut all[12], 0, b"key", End::Back, [&b"a"[..], &b"b"[..]].into_iter());
        put_list_trim(&mut all[13], 0, b"key", 1, 300);
        put_list_set(&mut all[14], 0, b"key", 5, b"c");
        put_list_insert(&mut all[15], 0, b"key", 5, b"d");
        put_list_remove(&mut all[16], 0, b"key", &[0, 1, 700]);
        put_revise(&mut all[17], 0, b"key", 300);
        put_splices(&mut all[18], 0, b"key", 9, &[(1..2, b"ab".to_vec()), (4..9, Vec::new())]);
        FilterChange::Shape(b"header").put(&mut all[19], 0, b"key");
        FilterChange::Add(bloom::ItemHash([1, 2])).put(&mut all[20], 0, b"key");
        FilterChange::Write(300, b"bits").put(&mut all[21], 0, b"key");
        put_receipt(&mut all[22], b"receipt");
        all.extend(sorted_set::tests::one_of_each());
        all.extend(stream::one_of_each());
        all.extend(queue::one_of_each());
        all.extend(name_block::one_of_each());
        all.extend(transfer::one_of_each());
        all
    }

    #[test]
    fn every_effect_reads_back_and_every_cut_is_refused() {
        for bytes in one_of_each() {
            let mut reader = Reader::new(&bytes);
            assert!(Effect::decode(&mut reader).is_ok());
            assert!(reader.is_empty());
            for cut in 0..bytes.len() {
                assert!(Effect::decode(&mut Reader::new(&bytes[..cut])).is_err(), "{bytes:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn a_put_whose_value_lies_apart_is_the_same_but_for_the_value() {
        let (mut whole, mut front) = (Vec::new(), Vec::new());
        put_string(&mut whole, 3, b"key", Some(TimeMs(5)), b"value");
        put_string_head(&mut front, 3, b"key", Some(TimeMs(5)), 5);
        assert_eq!([&front[..], b"value"].concat(), whole);
        let mut keys = Vec::new();
        let other = &one_of_each()[1];
        each_changed(&[&other[..], &front].concat(), |key| keys.push(key.map(<[u8]>::to_vec)));
        assert_eq!(keys, [Some(b"key".to_vec()), Some(b"key".to_vec())]);
    }

    #[test]
    fn every_first_byte_is_a_known_tag_or_refused() {
        for tag in 0..=u8::MAX {
            let all = one_of_each();
            let known = all.iter().find(|bytes| bytes[0] == tag);
            let mut bytes = vec![tag, known.map_or(0, |bytes| bytes[1])];
            bytes.extend_from_slice(&[0; 17]);
            assert_eq!(Effect::decode(&mut Reader::new(&bytes)).is_ok(), known.is_some(), "tag {tag}");
        }
    }

    #[test]
    fn lists_give_back_what_was_put() {
        let bytes = &one_of_each()[5];
        let (_, effect) = Effect::decode(&mut Reader::new(bytes)).expect("written by us");
        let Effect::Hash { key, change: HashChange::Set(fields) } = effect else { panic!("not a HashSet") };
        assert_eq!(key, b"key");
        assert_eq!(fields.triples().collect::<Vec<_>>(), [(&b"f"[..], &b"v"[..], Some(TimeMs(9)))]);
    }
}
