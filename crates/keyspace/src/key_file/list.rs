//! What a root says about the key files of one database.
//!
//! ```text
//! list     seed:u64 fingerprint:u64 newest_version:varint totals count:varint file*
//! totals   key_count:varint expiring_count:varint deadlines_ms:i128 fields_count:varint bytes:varint
//!          count:varint (segment:varint live_bytes:varint)*
//! file     id:u64 bytes:varint entry_count:varint index_offset:varint due:expires
//! ```
//! The *extension* before a list begins with `counted_bytes:varint`. Earlier releases ignore it, and leave it empty.
//!
//! With the totals, a database can serve before any of its files is read.

use super::blocks::{BLOCK_HEAD_BYTES, body_of, read_exactly, read_header, verify};
use super::error::{FileError, damaged};
use super::salvage::{OnDamage, intact, salvage};
use super::{HeldFile, KeyFile, KeyStore, Listed, Merge, NEVER, can_be_cold};
use crate::index::Copies;
use crate::index::entry::{Entry, Stored};
use crate::index::size::{location_bytes, table_bytes};
use base::codec::put_varint;
use base::number::format_i64;
use base::{PartitionId, Reader, Truncated, Version};
use env::{File, ReadMode};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use values::effect::{put_expires, read_expires};
use values::hasher::{Keyed, keyed};
use values::live::LiveBytes;

/// About the memory of a short key whose value is spilled.
pub(crate) const ENTRY_BYTES_TYPICAL: u64 = 56;

/// The sums over some entries. They do not depend on whether an entry is read from memory or from a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The keys.
    pub key_count: u64,
    /// Those that expire, and the sum of their deadlines.
    pub(crate) expiring_count: u64,
    pub(crate) deadlines_ms: i128,
    /// The hashes with fields that expire.
    pub(crate) fields_count: u64,
    /// About what their entries take with the images of their values.
    pub(crate) bytes: u64,
    /// The sum of their [sizes](crate::index::size), unless `lacks_sizes`: the totals go back to an earlier release.
    counted_bytes: u64,
    lacks_sizes: bool,
    pub(crate) live: LiveBytes,
}

/// Earlier releases subtract this from the totals that they read, so it must not change.
fn weight_of(entry: &Entry) -> u64 {
    let digit_count = if let Stored::Int(number) = entry.stored() { format_i64(number).len() } else { 0 };
    (16 + 8 * usize::from(entry.expires().is_some()) + entry.text_bytes() + digit_count).next_multiple_of(8) as u64
}

impl Totals {
    pub(crate) fn add(&mut self, entry: &Entry, has_fields: bool) {
        self.key_count += 1;
        if let Some(at) = entry.expires() {
            self.expiring_count += 1;
            self.deadlines_ms += i128::from(at.0);
        }
        self.fields_count += u64::from(has_fields);
        self.bytes += weight_of(entry);
        self.counted_bytes += entry.kept_bytes() as u64;
        self.live.add(entry.location(), location_bytes(entry));
    }

    pub(crate) fn remove(&mut self, entry: &Entry, has_fields: bool) {
        self.key_count -= 1;
        if let Some(at) = entry.expires() {
            self.expiring_count -= 1;
            self.deadlines_ms -= i128::from(at.0);
        }
        self.fields_count -= u64::from(has_fields);
        self.bytes -= weight_of(entry);
        // An entry of an earlier release has no kept size, so it may have been added with another one.
        self.counted_bytes = self.counted_bytes.saturating_sub(entry.kept_bytes() as u64);
        if self.key_count == 0 {
            self.counted_bytes = 0;
            self.lacks_sizes = false;
        }
        self.live.remove(entry.location(), location_bytes(entry));
    }

    pub(crate) fn add_all(&mut self, other: &Totals) {
        self.key_count += other.key_count;
        self.expiring_count += other.expiring_count;
        self.deadlines_ms += other.deadlines_ms;
        self.fields_count += other.fields_count;
        self.bytes += other.bytes;
        self.counted_bytes += other.counted_bytes;
        self.lacks_sizes |= other.lacks_sizes;
        other.live.each(&mut |segment, bytes| self.live.add_to(segment, bytes));
    }

    /// The sum of their sizes. If that is unknown, they count as in the release that wrote them.
    pub(crate) fn counted_bytes(&self) -> u64 {
        if self.lacks_sizes { self.bytes } else { self.counted_bytes }
    }

    /// Reads the sizes from `files`, if an earlier release has left them out. Damage fails only the commands that meet it.
    pub(crate) fn complete_sizes(&mut self, order: &Keyed, files: &[Arc<KeyFile>]) {
        if self.lacks_sizes
            && let Ok(counted_bytes) = count_all(order, files)
        {
            self.counted_bytes = counted_bytes;
            self.lacks_sizes = false;
        }
    }

    pub(crate) fn deadline_count(&self) -> usize {
        (self.expiring_count + self.fields_count) as usize
    }

    /// About the memory that the keys take, without the values that are in the journal, which a load leaves there.
    pub(crate) fn loaded_bytes(&self) -> u64 {
        let mut live_bytes = 0;
        self.live.each(&mut |_, bytes| live_bytes += bytes);
        let bytes = self.bytes + table_bytes(self.key_count as usize, self.deadline_count()) as u64;
        bytes.saturating_sub(live_bytes).max(self.key_count * ENTRY_BYTES_TYPICAL)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.key_count);
        put_varint(out, self.expiring_count);
        out.extend_from_slice(&self.deadlines_ms.to_le_bytes());
        let mut numbers = vec![self.fields_count, self.bytes, 0];
        self.live.each(&mut |segment, bytes| numbers.extend([segment.into(), bytes]));
        numbers[2] = (numbers.len() as u64 - 3) / 2;
        for number in numbers {
            put_varint(out, number);
        }
    }

    fn decode(extension: &[u8], reader: &mut Reader<'_>) -> Result<Totals, Truncated> {
        let (key_count, expiring_count) = (reader.varint()?, reader.varint()?);
        let deadlines_ms = i128::from_le_bytes(reader.array()?);
        let (fields_count, bytes, mut live) = (reader.varint()?, reader.varint()?, LiveBytes::default());
        for _ in 0..reader.varint()? {
            live.add_to(u32::try_from(reader.varint()?).map_err(|_| Truncated)?, reader.varint()?);
        }
        let lacks_sizes = extension.is_empty() && key_count != 0;
        let counted_bytes = if extension.is_empty() { 0 } else { Reader::new(extension).varint()? };
        Ok(Totals { key_count, expiring_count, deadlines_ms, fields_count, bytes, counted_bytes, lacks_sizes, live })
    }
}

/// The key files of one database, as a root lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileList {
    pub(crate) db: u8,
    /// The hash by which they are sorted.
    seed: u64,
    fingerprint: u64,
    /// The highest version of an entry.
    pub(crate) newest: Version,
    /// Of the keys that they have.
    pub totals: Totals,
    /// Oldest first.
    pub files: Vec<Listed>,
}

/// The files of a list that can be used, or what a salvage has left of them.
pub(crate) struct Checked {
    pub files: Vec<Arc<KeyFile>>,
    pub totals: Totals,
    pub order: Keyed,
}

impl FileList {
    pub(crate) fn new(db: u8, newest: Version, totals: Totals) -> FileList {
        FileList { db, seed: keyed().seed, fingerprint: keyed().fingerprint(), newest, totals, files: Vec::new() }
    }

    pub(crate) fn extension(&self) -> Vec<u8> {
        let mut extension = Vec::new();
        if !self.totals.lacks_sizes {
            put_varint(&mut extension, self.totals.counted_bytes);
        }
        extension
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice([self.seed, self.fingerprint].map(u64::to_le_bytes).as_flattened());
        put_varint(out, self.newest.0);
        self.totals.encode(out);
        put_varint(out, self.files.len() as u64);
        for file in &self.files {
            out.extend_from_slice(&file.id.to_le_bytes());
            for number in [file.bytes, file.entry_count, file.index_offset] {
                put_varint(out, number);
            }
            put_expires(out, Some(file.due).filter(|due| *due != NEVER));
        }
    }

    pub(crate) fn decode(db: u8, extension: &[u8], reader: &mut Reader<'_>) -> Result<FileList, Truncated> {
        let (seed, fingerprint, newest) = (reader.u64()?, reader.u64()?, Version(reader.varint()?));
        let (totals, count) = (Totals::decode(extension, reader)?, reader.varint()?);
        let read_file = |_| {
            let (id, bytes, entry_count, index_offset) =
                (reader.u64()?, reader.varint()?, reader.varint()?, reader.varint()?);
            Ok(Listed { id, bytes, entry_count, index_offset, due: read_expires(reader)?.unwrap_or(NEVER) })
        };
        let files = (0..count).map(read_file).collect::<Result<_, Truncated>>()?;
        if Version::MAX < newest {
            Err(Truncated)
        } else {
            Ok(FileList { db, seed, fingerprint, newest, totals, files })
        }
    }

    /// Whether the files are sorted by the hash of this process.
    pub(crate) fn is_searchable(&self) -> bool {
        self.seed == keyed().seed
    }

    /// Keeps the files from being removed. Reads nothing.
    pub(crate) fn hold(&self, store: &Arc<KeyStore>, partition: PartitionId) -> Vec<Arc<KeyFile>> {
        self.files.iter().map(|listed| KeyFile::new(store.name(partition, listed.id).hold(*listed, true))).collect()
    }

    /// Checks that `files` are the listed ones, and handles damage as [`KeyStore::on_damage`] says. Returns `None` if no key is left.
    pub(crate) fn check(&self, store: &KeyStore, mut files: Vec<Arc<KeyFile>>) -> Result<Option<Checked>, FileError> {
        let mut totals = self.totals.clone();
        let on_damage =
            if self.is_searchable() && can_be_cold(self.db) { *store.on_damage.lock() } else { OnDamage::Refuse };
        let check = |also: fn(&dyn File) -> Result<(), super::Cause>| {
            let check = |held: &HeldFile| identify(held).and_then(|()| also(held)).map_err(|cause| held.failed(cause));
            files.iter().try_for_each(|file| check(&file.held))
        };
        if on_damage == OnDamage::Refuse {
            check(|_| Ok(()))?;
        } else if intact(check(verify))?.is_none() {
            let left = if on_damage == OnDamage::Salvage { salvage(&files)? } else { Default::default() };
            store.counters.discarded.fetch_add(totals.key_count.saturating_sub(left.1.key_count), Relaxed);
            let (Some(file), left) = left else { return Ok(None) };
            (files, totals) = (vec![file], left);
        }
        let order = Keyed::new(self.seed);
        if order.fingerprint() != self.fingerprint {
            return Err(files[0].held.failed(damaged(0, "it was sorted on a processor with another byte order")));
        }
        Ok(Some(Checked { files, totals, order }))
    }
}

/// Checks that a file is the one that the root lists.
fn identify(held: &HeldFile) -> Result<(), super::Cause> {
    let file = held.open().map_err(super::Cause::Io)?;
    if read_header(&*file)?.0 != held.listed.id {
        return Err(damaged(0, "it belongs to another checkpoint"));
    }
    let bytes = file.size_bytes().map_err(super::Cause::Io)?;
    if bytes != held.listed.bytes {
        return Err(damaged(bytes, "the file does not end where it should"));
    }
    let offset = bytes - BLOCK_HEAD_BYTES as u64;
    body_of(held.listed.id, offset, &read_exactly(&*file, offset, BLOCK_HEAD_BYTES, ReadMode::Wait)?).map(drop)
}

/// Adds up the sizes of the entries of `files`.
fn count_all(order: &Keyed, files: &[Arc<KeyFile>]) -> Result<u64, FileError> {
    let mut merge = Merge::of_all(order, files)?;
    let mut copy = Copies::default();
    let mut bytes = 0;
    while let Some(merged) = merge.next_entry()? {
        if let Some(entry) = merged.entry()? {
            copy.replace(entry.key, entry.payload().map_err(|_| merged.malformed())?, &entry.meta);
            bytes += copy.iter().map(|copy| copy.kept_bytes() as u64).sum::<u64>();
        }
    }
    for file in files {
        file.release();
    }
    Ok(bytes)
}
