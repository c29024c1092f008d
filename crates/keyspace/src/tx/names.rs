//! Buckets and the names of blobs in a transaction.
//!
//! The partition of the bucket's name must be locked. These changes cause no notifications, because they are in hidden
//! databases.

use super::{FoundKey, Stop, Tx};
use crate::index::entry::Stored;
use crate::record::names::{BLOB_COPIES_KEY, List, access_key_key, body_key, bucket_key, owner_of, settings_key};
use base::BlobFileId;
use std::ops::ControlFlow;
use values::databases::{BODIES_DB, NAMES_DB};
use values::effect;
use values::effect::name_block::{put_blob_files, put_block_cut, put_block_put, put_block_remove};
use values::name_block::NameBlock;
use values::value::{Kind, Value};

/// A longer block is split in two. A change of a spilled block reads and writes all of it, and each block keeps a key in memory.
const BLOCK_BYTES_MAX: usize = 12 << 10;
/// A shorter block is joined with the next one, if both together are not longer than `JOINED_BYTES_MAX`.
const BLOCK_BYTES_MIN: usize = 3 << 10;
const JOINED_BYTES_MAX: usize = 9 << 10;
/// Spilled blocks that a walk asks for at once.
const FETCHED_BLOCKS_MAX: usize = 32;
/// Blocks that stay in memory when a walk reads them under its locks.
const WALKED_BYTES_MAX: usize = 8 << 20;

/// How a walk through names continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Walk {
    /// Continue with the next name.
    On,
    /// Seek to the first name that is greater than or equal to this one. It must be after the current name.
    To(Vec<u8>),
    /// Stop.
    End,
}

impl Tx<'_> {
    /// The properties of a bucket; `None` if it does not exist.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn bucket(&mut self, bucket: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        self.hidden_string(bucket, NAMES_DB, &bucket_key(bucket))
    }

    /// Sets the properties of a bucket. Creates it if absent.
    pub fn put_bucket(&mut self, bucket: &[u8], properties: &[u8]) {
        let part = self.part_of(bucket);
        self.change_unannotated(part, |out| effect::put_string(out, NAMES_DB, &bucket_key(bucket), None, properties));
    }

    /// Deletes a bucket, which must be empty, and its settings.
    pub fn remove_bucket(&mut self, bucket: &[u8]) {
        let part = self.part_of(bucket);
        self.change_unannotated(part, |out| effect::put_delete(out, NAMES_DB, &bucket_key(bucket)));
        self.put_bucket_settings(bucket, b"");
    }

    /// The settings of a bucket; empty if it has none.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn bucket_settings(&mut self, bucket: &[u8]) -> Result<Vec<u8>, Stop> {
        Ok(self.hidden_string(bucket, NAMES_DB, &settings_key(bucket))?.unwrap_or_default())
    }

    /// Replaces the settings of a bucket.
    pub fn put_bucket_settings(&mut self, bucket: &[u8], settings: &[u8]) {
        self.put_hidden(bucket, &settings_key(bucket), settings);
    }

    /// What is stored about an access key. Its name must be valid.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn access_key(&mut self, name: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        self.hidden_string(name, NAMES_DB, &access_key_key(name))
    }

    /// Stores an access key, or removes it if `content` is empty.
    pub fn put_access_key(&mut self, name: &[u8], content: &[u8]) {
        self.put_hidden(name, &access_key_key(name), content);
    }

    /// Sets the number of copies of a blob file. 0 means one on every member.
    pub fn put_blob_copies(&mut self, count: u64) {
        self.put_hidden(BLOB_COPIES_KEY, BLOB_COPIES_KEY, count.to_string().as_bytes());
    }

    /// Sets a string in the database of names, or deletes it if it is empty.
    fn put_hidden(&mut self, owner: &[u8], key: &[u8], content: &[u8]) {
        let part = self.part_of(owner);
        if !content.is_empty() {
            self.change_unannotated(part, |out| effect::put_string(out, NAMES_DB, key, None, content));
        } else if self.peek_at(part, NAMES_DB, key).is_some() {
            self.change_unannotated(part, |out| effect::put_delete(out, NAMES_DB, key));
        }
    }

    /// The names of all buckets, sorted.
    pub fn bucket_names(&mut self) -> Vec<Vec<u8>> {
        self.owners_of(b"b")
    }

    /// The names of all access keys, sorted.
    pub fn access_key_names(&mut self) -> Vec<Vec<u8>> {
        self.owners_of(b"k")
    }

    /// The buckets or access keys that have a key with this suffix.
    fn owners_of(&mut self, end: &[u8]) -> Vec<Vec<u8>> {
        let mut names = Vec::new();
        let walked = self.each_partition(base::PartitionId(0), |partition, _| {
            let mut from = Vec::new();
            while let Some((owner, found)) = partition.blobs.name_keys(&from).next().and_then(owner_of) {
                if found == end {
                    names.push(owner.to_vec());
                }
                // Skip the other keys of this owner. The wanted key is always its first.
                from = [b"{", owner, b"~"].concat();
            }
            ControlFlow::<()>::Continue(())
        });
        assert!(walked.is_continue(), "nothing stops this walk");
        names.sort_unstable();
        names
    }

    /// The record of a name in a list.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn blob(&mut self, list: List<'_>, name: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        let part = self.part_of(list.bucket());
        let Some(key) = self.block_with(part, list, name) else { return Ok(None) };
        Ok(self.block(part, &key)?.and_then(|block| block.record(name)).map(<[u8]>::to_vec))
    }

    /// Sets the record of a name.
    ///
    /// # Errors
    /// As [`Tx::blob`]. Nothing was changed.
    pub fn put_blob(&mut self, list: List<'_>, name: &[u8], record: &[u8]) -> Result<(), Stop> {
        let part = self.part_of(list.bucket());
        // A name before the first block goes into a new block that starts at the empty name.
        let key = self.block_with(part, list, name).unwrap_or_else(|| list.block_key(b""));
        self.block(part, &key)?;
        self.change_unannotated(part, |out| put_block_put(out, &key, name, record));
        let block = self.block(part, &key)?.expect("it has at least this name");
        if BLOCK_BYTES_MAX < block.image().len() && 1 < block.count() {
            let (first, second) = second_half(block);
            self.change_unannotated(part, |out| {
                effect::put_image(out, NAMES_DB, &list.block_key(&first), Kind::NameBlock, None, &second);
            });
            self.change_unannotated(part, |out| put_block_cut(out, &key, &first));
        }
        Ok(())
    }

    /// Removes a name. Returns whether it was there.
    ///
    /// # Errors
    /// As [`Tx::blob`]. Nothing was changed.
    pub fn remove_blob(&mut self, list: List<'_>, name: &[u8]) -> Result<bool, Stop> {
        let part = self.part_of(list.bucket());
        let Some(key) = self.block_with(part, list, name) else { return Ok(false) };
        if self.block(part, &key)?.and_then(|block| block.record(name)).is_none() {
            return Ok(false);
        }
        self.change_unannotated(part, |out| put_block_remove(out, &key, name));
        self.join_block(part, list, &key)?;
        Ok(true)
    }

    /// Joins a short block with the next one, unless that would have to be read from disk.
    fn join_block(&mut self, part: usize, list: List<'_>, key: &[u8]) -> Result<(), Stop> {
        let Some(block) = self.block(part, key)? else { return Ok(()) };
        let mut joined = block.image().to_vec();
        let Some(next) = self.block_after(part, list, key).filter(|_| joined.len() < BLOCK_BYTES_MIN) else {
            return Ok(());
        };
        if self.peek_at(part, NAMES_DB, &next).is_none_or(|(found, _)| found.is_spilled) {
            return Ok(());
        }
        joined.extend_from_slice(self.block(part, &next)?.map_or(&[], NameBlock::image));
        if joined.len() <= JOINED_BYTES_MAX {
            self.change_unannotated(part, |out| effect::put_image(out, NAMES_DB, key, Kind::NameBlock, None, &joined));
            self.change_unannotated(part, |out| effect::put_delete(out, NAMES_DB, &next));
        }
        Ok(())
    }

    /// Calls `each` with the names and their records in order, starting at the first name that is at least `from`.
    ///
    /// # Cost
    /// A search for each [`Walk::To`]. Names in between cost nothing.
    ///
    /// # Errors
    /// As [`Tx::blob`]. `each` may have been called.
    pub fn walk_blobs(
        &mut self,
        list: List<'_>,
        from: &[u8],
        mut each: impl FnMut(&[u8], &[u8]) -> Walk,
    ) -> Result<(), Stop> {
        let part = self.part_of(list.bucket());
        let mut from = from.to_vec();
        let mut next = self.block_from(part, list, &from);
        while let Some(key) = next {
            if WALKED_BYTES_MAX < self.read_bytes() {
                self.spill_read_values();
            }
            self.want_blocks(part, list, &key);
            let Some(block) = self.block(part, &key)? else { return Ok(()) };
            let (mut index, mut walk) = (block.index_from(&from), Walk::On);
            while walk == Walk::On && index < block.count() {
                let (name, record) = block.at(index);
                walk = each(name, record);
                index += 1;
            }
            next = match walk {
                Walk::End => return Ok(()),
                Walk::On => self.block_after(part, list, &key),
                Walk::To(name) => {
                    assert!(from <= name, "a walk goes on, not back");
                    from = name;
                    self.block_from(part, list, &from)
                }
            };
        }
        Ok(())
    }

    /// If the block at `key` is spilled, also requests the following blocks, because the walk will need them.
    fn want_blocks(&mut self, part: usize, list: List<'_>, key: &[u8]) {
        if self.reads_in_place || self.has_changes() || !self.is_block_spilled(part, key) {
            return;
        }
        let all = list.block_key(b"");
        let following = self.parts[part].guard.blobs.name_keys(key).skip(1).take_while(|key| key.starts_with(&all));
        let keys: Vec<Vec<u8>> = following.take(FETCHED_BLOCKS_MAX - 1).map(<[u8]>::to_vec).collect();
        for key in keys {
            if let Some((found @ FoundKey { is_spilled: true, .. }, _)) = self.peek_at(part, NAMES_DB, &key) {
                let wanted = self.spilled_at(found);
                self.rare().missing.push(wanted);
            }
        }
    }

    fn is_block_spilled(&self, part: usize, key: &[u8]) -> bool {
        self.resident_at(part, NAMES_DB, key).is_some_and(|(found, _)| found.is_spilled)
    }

    /// The key of the block whose range contains `name`. `None` if no block starts at or before it.
    fn block_with(&self, part: usize, list: List<'_>, name: &[u8]) -> Option<Vec<u8>> {
        let key = self.parts[part].guard.blobs.name_key_before(&list.block_key(name))?;
        (*list.block_key(b"") <= *key).then(|| key.to_vec())
    }

    /// The key of the block at which a walk from `name` starts: the one whose range contains `name`, or else the first
    /// block.
    fn block_from(&self, part: usize, list: List<'_>, name: &[u8]) -> Option<Vec<u8>> {
        self.block_with(part, list, name).or_else(|| self.block_after(part, list, &list.block_key(b"")))
    }

    /// The key of the next block of the list.
    fn block_after(&self, part: usize, list: List<'_>, key: &[u8]) -> Option<Vec<u8>> {
        let next = self.parts[part].guard.blobs.name_keys(key).find(|next| *next != key)?;
        next.starts_with(&list.block_key(b"")).then(|| next.to_vec())
    }

    /// Removes all names of a list.
    pub fn remove_list(&mut self, list: List<'_>) {
        let (part, all) = (self.part_of(list.bucket()), list.block_key(b""));
        let keys = self.parts[part].guard.blobs.name_keys(&all).take_while(|key| key.starts_with(&all));
        for key in keys.map(<[u8]>::to_vec).collect::<Vec<_>>() {
            self.change_unannotated(part, |out| effect::put_delete(out, NAMES_DB, &key));
        }
    }

    fn block(&mut self, part: usize, key: &[u8]) -> Result<Option<&NameBlock>, Stop> {
        let Some((found, _)) = self.peek_at(part, NAMES_DB, key) else { return Ok(None) };
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::NameBlock(block)) => Ok(Some(block)),
            _ => unreachable!("names are in blocks, and this one was read"),
        }
    }

    /// The number for the next small body or version. Numbers grow within a bucket. `None` if this transaction has taken too many.
    pub fn next_blob_number(&mut self, bucket: &[u8]) -> Option<u64> {
        let version = self.parts[self.part_of(bucket)].guard.version().next();
        let count = &mut self.rare().body_count;
        *count = Some(*count + 1).filter(|count| *count < 1 << 16)?;
        Some(version.0 << 16 | *count)
    }

    /// Stores the body of a small blob, and returns its number. `None` if this transaction has stored too many.
    pub fn put_body(&mut self, bucket: &[u8], body: &[u8]) -> Option<u64> {
        let (part, number) = (self.part_of(bucket), self.next_blob_number(bucket)?);
        self.change_unannotated(part, |out| effect::put_string(out, BODIES_DB, &body_key(bucket, number), None, body));
        Some(number)
    }

    /// The body of a small blob.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn body(&mut self, bucket: &[u8], number: u64) -> Result<Option<Vec<u8>>, Stop> {
        self.hidden_string(bucket, BODIES_DB, &body_key(bucket, number))
    }

    /// Removes the body of a small blob.
    pub fn remove_body(&mut self, bucket: &[u8], number: u64) {
        let part = self.part_of(bucket);
        self.change_unannotated(part, |out| effect::put_delete(out, BODIES_DB, &body_key(bucket, number)));
    }

    /// Records which blob files are referenced from this batch on, and which no longer are.
    pub fn change_blob_files(&mut self, bucket: &[u8], kept: &[BlobFileId], dropped: &[BlobFileId]) {
        if !kept.is_empty() || !dropped.is_empty() {
            let part = self.part_of(bucket);
            self.change_unannotated(part, |out| put_blob_files(out, kept, dropped));
        }
    }

    fn hidden_string(&mut self, bucket: &[u8], db: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Stop> {
        let part = self.part_of(bucket);
        let Some((found, _)) = self.peek_at(part, db, key) else { return Ok(None) };
        self.ensure_resident(key, found)?;
        Ok(match self.entry(found).stored() {
            Stored::Inline(bytes) => Some(bytes.to_vec()),
            Stored::Int(number) => Some(base::number::format_i64(number).as_bytes().to_vec()),
            Stored::Boxed(Value::Bytes(bytes)) => Some(bytes.to_vec()),
            _ => unreachable!("this was stored as a string, and it was read"),
        })
    }
}

/// The first name of a block's second half, and the image of that half.
fn second_half(block: &NameBlock) -> (Vec<u8>, Vec<u8>) {
    let half = block.image().len() / 2;
    let (mut index, mut bytes) = (0, 0);
    while index + 1 < block.count() && (index == 0 || bytes < half) {
        let (name, record) = block.at(index);
        bytes += name.len() + record.len();
        index += 1;
    }
    (block.at(index).0.to_vec(), block.image_from(index).to_vec())
}
