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
use values::effect::run::{put_blob_files, put_run_cut, put_run_put, put_run_remove};
use values::run::Run;
use values::value::{Kind, Value};

/// A longer run is split in two.
const RUN_BYTES_MAX: usize = 32 << 10;
/// A shorter run is joined with the next one, if both together are not longer than `JOINED_BYTES_MAX`.
const RUN_BYTES_MIN: usize = 8 << 10;
const JOINED_BYTES_MAX: usize = 24 << 10;
/// Spilled runs that a walk asks for at once.
const FETCHED_RUNS_MAX: usize = 16;
/// Runs that stay in memory when a walk reads them under its locks.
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
        let Some(key) = self.run_with(part, list, name) else { return Ok(None) };
        Ok(self.run(part, &key)?.and_then(|run| run.record(name)).map(<[u8]>::to_vec))
    }

    /// Sets the record of a name.
    ///
    /// # Errors
    /// As [`Tx::blob`]. Nothing was changed.
    pub fn put_blob(&mut self, list: List<'_>, name: &[u8], record: &[u8]) -> Result<(), Stop> {
        let part = self.part_of(list.bucket());
        // A name before the first run goes into a new run that starts at the empty name.
        let key = self.run_with(part, list, name).unwrap_or_else(|| list.run_key(b""));
        self.run(part, &key)?;
        self.change_unannotated(part, |out| put_run_put(out, &key, name, record));
        let run = self.run(part, &key)?.expect("it has at least this name");
        if RUN_BYTES_MAX < run.image().len() && 1 < run.count() {
            let (first, second) = second_half(run);
            self.change_unannotated(part, |out| {
                effect::put_image(out, NAMES_DB, &list.run_key(&first), Kind::Run, None, &second);
            });
            self.change_unannotated(part, |out| put_run_cut(out, &key, &first));
        }
        Ok(())
    }

    /// Removes a name. Returns whether it was there.
    ///
    /// # Errors
    /// As [`Tx::blob`]. Nothing was changed.
    pub fn remove_blob(&mut self, list: List<'_>, name: &[u8]) -> Result<bool, Stop> {
        let part = self.part_of(list.bucket());
        let Some(key) = self.run_with(part, list, name) else { return Ok(false) };
        if self.run(part, &key)?.and_then(|run| run.record(name)).is_none() {
            return Ok(false);
        }
        self.change_unannotated(part, |out| put_run_remove(out, &key, name));
        self.join_run(part, list, &key)?;
        Ok(true)
    }

    /// Joins a short run with the next one, unless that would have to be read from disk.
    fn join_run(&mut self, part: usize, list: List<'_>, key: &[u8]) -> Result<(), Stop> {
        let Some(run) = self.run(part, key)? else { return Ok(()) };
        let mut joined = run.image().to_vec();
        let Some(next) = self.run_after(part, list, key).filter(|_| joined.len() < RUN_BYTES_MIN) else {
            return Ok(());
        };
        if self.peek_at(part, NAMES_DB, &next).is_none_or(|(found, _)| found.is_spilled) {
            return Ok(());
        }
        joined.extend_from_slice(self.run(part, &next)?.map_or(&[], Run::image));
        if joined.len() <= JOINED_BYTES_MAX {
            self.change_unannotated(part, |out| effect::put_image(out, NAMES_DB, key, Kind::Run, None, &joined));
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
        let mut next = self.run_from(part, list, &from);
        while let Some(key) = next {
            if WALKED_BYTES_MAX < self.read_bytes() {
                self.spill_read_values();
            }
            self.want_runs(part, list, &key);
            let Some(run) = self.run(part, &key)? else { return Ok(()) };
            let (mut index, mut walk) = (run.index_from(&from), Walk::On);
            while walk == Walk::On && index < run.count() {
                let (name, record) = run.at(index);
                walk = each(name, record);
                index += 1;
            }
            next = match walk {
                Walk::End => return Ok(()),
                Walk::On => self.run_after(part, list, &key),
                Walk::To(name) => {
                    assert!(from <= name, "a walk goes on, not back");
                    from = name;
                    self.run_from(part, list, &from)
                }
            };
        }
        Ok(())
    }

    /// If the run at `key` is spilled, also requests the following runs, because the walk will need them.
    fn want_runs(&mut self, part: usize, list: List<'_>, key: &[u8]) {
        if self.reads_in_place || self.has_changes() || !self.is_run_spilled(part, key) {
            return;
        }
        let all = list.run_key(b"");
        let following = self.parts[part].guard.blobs.name_keys(key).skip(1).take_while(|key| key.starts_with(&all));
        let keys: Vec<Vec<u8>> = following.take(FETCHED_RUNS_MAX - 1).map(<[u8]>::to_vec).collect();
        for key in keys {
            if let Some((found @ FoundKey { is_spilled: true, .. }, _)) = self.peek_at(part, NAMES_DB, &key) {
                let wanted = self.spilled_at(found);
                self.rare().missing.push(wanted);
            }
        }
    }

    fn is_run_spilled(&self, part: usize, key: &[u8]) -> bool {
        self.resident_at(part, NAMES_DB, key).is_some_and(|(found, _)| found.is_spilled)
    }

    /// The key of the run whose range contains `name`. `None` if no run starts at or before it.
    fn run_with(&self, part: usize, list: List<'_>, name: &[u8]) -> Option<Vec<u8>> {
        let key = self.parts[part].guard.blobs.name_key_before(&list.run_key(name))?;
        (*list.run_key(b"") <= *key).then(|| key.to_vec())
    }

    /// The key of the run at which a walk from `name` starts: the one whose range contains `name`, or else the first
    /// run.
    fn run_from(&self, part: usize, list: List<'_>, name: &[u8]) -> Option<Vec<u8>> {
        self.run_with(part, list, name).or_else(|| self.run_after(part, list, &list.run_key(b"")))
    }

    /// The key of the next run of the list.
    fn run_after(&self, part: usize, list: List<'_>, key: &[u8]) -> Option<Vec<u8>> {
        let next = self.parts[part].guard.blobs.name_keys(key).find(|next| *next != key)?;
        next.starts_with(&list.run_key(b"")).then(|| next.to_vec())
    }

    /// Removes all names of a list.
    pub fn remove_list(&mut self, list: List<'_>) {
        let (part, all) = (self.part_of(list.bucket()), list.run_key(b""));
        let keys = self.parts[part].guard.blobs.name_keys(&all).take_while(|key| key.starts_with(&all));
        for key in keys.map(<[u8]>::to_vec).collect::<Vec<_>>() {
            self.change_unannotated(part, |out| effect::put_delete(out, NAMES_DB, &key));
        }
    }

    fn run(&mut self, part: usize, key: &[u8]) -> Result<Option<&Run>, Stop> {
        let Some((found, _)) = self.peek_at(part, NAMES_DB, key) else { return Ok(None) };
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::Run(run)) => Ok(Some(run)),
            _ => unreachable!("names are in runs, and this one was read"),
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

/// The first name of a run's second half, and the image of that half.
fn second_half(run: &Run) -> (Vec<u8>, Vec<u8>) {
    let half = run.image().len() / 2;
    let (mut index, mut bytes) = (0, 0);
    while index + 1 < run.count() && (index == 0 || bytes < half) {
        let (name, record) = run.at(index);
        bytes += name.len() + record.len();
        index += 1;
    }
    (run.at(index).0.to_vec(), run.image_from(index).to_vec())
}
