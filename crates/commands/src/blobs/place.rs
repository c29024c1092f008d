//! Changes the versions of one name: adds a blob or a delete marker, and destroys a version.
//!
//! | versioning | a write | a deletion |
//! |---|---|---|
//! | never set | destroys the blob | destroys the blob |
//! | enabled | adds a version | adds a delete marker |
//! | suspended | destroys the `null` version, and adds another | destroys the `null` version, and adds a `null` marker |
//!
//! Invariants:
//! - Only a [`Doomed`] version is destroyed, and a locked one never becomes that.
//! - Finding a place reads all that its first change needs. So no command starts again after it has taken an upload.
//! - A version that moves between the lists keeps its body and its files.

use super::events::Events;
use super::versioning::{ObjectLock, Versioning};
use super::{Bucket, bucket_of, files_of, history, locks, name_of, quota};
use base::{BlobFileId, TimeMs};
use engine::blob_record::{Body, Record};
use engine::blob_version::{Lock, Version};
use engine::call::Call;
use engine::error::Error;
use keyspace::record::names::{List, version_entry};

/// The refusal of a further body or version.
pub(super) const TOO_MANY_BODIES: Error =
    Error::at(engine::Limit::Size, "ERR a transaction cannot store more blobs than that");

/// A version that may be destroyed.
pub(super) struct Doomed {
    version: Version,
    bytes: u64,
    body_number: Option<u64>,
    files: Vec<BlobFileId>,
}

impl Doomed {
    /// Refuses a locked version. With `bypasses`, governance mode does not count.
    pub(super) fn new(call: &mut Call<'_>, bucket: &[u8], record: &Record, bypasses: bool) -> Result<Doomed, Error> {
        locks::ensure_unlocked(record.version.lock, call.now(), bypasses)?;
        let files = files_of(call, bucket, record)?.into_iter().map(|(id, _)| id).collect();
        let body_number = match record.body {
            Body::Small(number) | Body::Listed(number) => Some(number),
            Body::Files(_) => None,
        };
        Ok(Doomed { version: record.version, bytes: record.bytes, body_number, files })
    }
}

/// A name in a bucket, before a change.
pub(super) struct Place<'c> {
    pub(super) bucket_name: &'c [u8],
    pub(super) name: &'c [u8],
    /// The encoded settings of the bucket.
    pub(super) rows: Vec<u8>,
    bucket: Bucket,
    versioning: Option<Versioning>,
    /// The newest blob or delete marker.
    latest: Option<Record>,
    /// What a write or a deletion destroys.
    replaced: Option<Doomed>,
    /// The current version has left `Blobs`, and no other has taken its entry yet.
    is_vacant: bool,
    dropped: Vec<BlobFileId>,
}

impl<'c> Place<'c> {
    /// The place that the command names.
    pub(super) fn find(call: &mut Call<'c>) -> Result<Place<'c>, Error> {
        let (bucket_name, bucket) = bucket_of(call)?;
        Place::in_bucket(call, bucket_name, bucket, name_of(call)?)
    }

    /// The place of a name in a bucket that exists. Checks no permission.
    pub(super) fn of(call: &mut Call<'_>, bucket_name: &'c [u8], name: &'c [u8]) -> Result<Place<'c>, Error> {
        let bucket = Bucket::decode(&call.tx.bucket(bucket_name)?.ok_or(super::NO_BUCKET)?);
        Place::in_bucket(call, bucket_name, bucket, name)
    }

    fn in_bucket(
        call: &mut Call<'_>,
        bucket_name: &'c [u8],
        bucket: Bucket,
        name: &'c [u8],
    ) -> Result<Place<'c>, Error> {
        let rows = call.tx.bucket_settings(bucket_name)?;
        let (versioning, mut latest) = (Versioning::stored(&rows), history::current(&mut call.tx, bucket_name, name)?);
        if versioning.is_some() {
            latest = latest.or(history::older(&mut call.tx, bucket_name, name, u64::MAX)?);
        }
        let null;
        let replaced = match versioning {
            None => latest.as_ref(),
            Some(Versioning::Enabled) => None,
            Some(Versioning::Suspended) => {
                null = history::find(&mut call.tx, bucket_name, name, Version::default().id())?;
                null.as_ref()
            }
        };
        let replaced = replaced.map(|record| Doomed::new(call, bucket_name, record, false)).transpose()?;
        Ok(Place {
            bucket_name,
            name,
            rows,
            bucket,
            versioning,
            latest,
            replaced,
            is_vacant: false,
            dropped: Vec::new(),
        })
    }

    /// The current blob. Conditions see a delete marker as absence.
    pub(super) fn record(&self) -> Option<&Record> {
        self.latest.as_ref().filter(|record| record.version.is_current())
    }

    /// The events of the bucket.
    pub(super) fn events(&self, call: &Call<'_>) -> Result<Events<'c>, Error> {
        Events::with_settings(call, self.bucket_name, &self.rows)
    }

    /// Refuses a new blob of this size if the bucket's quota has no room for it.
    pub(super) fn check_quota(&self, call: &mut Call<'_>, bytes: u64) -> Result<(), Error> {
        quota::admit(call, self.bucket_name, self.replaced.as_ref().map_or(0, |replaced| replaced.bytes), bytes)
    }

    /// Numbers the next version; `None` without versioning.
    fn next_version(&self, call: &mut Call<'_>) -> Result<Option<Version>, Error> {
        let Some(versioning) = self.versioning else { return Ok(None) };
        let number = call.tx.next_blob_number(self.bucket_name).ok_or(TOO_MANY_BODIES)?;
        let number = number.checked_add(self.bucket.version_offset()).unwrap_or(number);
        // A repair can set the partition's version back.
        let number = number.max(self.latest.as_ref().map_or(0, |latest| latest.version.number + 1));
        Ok(Some(Version { number, has_id: versioning == Versioning::Enabled, ..Version::default() }))
    }

    /// The version of a new blob. Without a retention of its own, it gets that of the bucket.
    pub(super) fn next_blob(&self, call: &mut Call<'_>, lock: Lock) -> Result<Version, Error> {
        let Some(version) = self.next_version(call)? else { return Ok(Version::default()) };
        let default = ObjectLock::stored(&self.rows)?.and_then(|config| config.default_retention(call.now()));
        Ok(Version { lock: Lock { retention: lock.retention.or(default), ..lock }, ..version })
    }

    /// The delete marker that a deletion adds; `None` without versioning.
    pub(super) fn next_marker(&self, call: &mut Call<'_>) -> Result<Option<Version>, Error> {
        Ok(self.next_version(call)?.map(|version| Version { is_marker: true, ..version }))
    }

    /// Makes a record the latest version. `kept` are files that had no name before, and `unused` those that lose their owner.
    pub(super) fn store(
        mut self,
        call: &mut Call<'_>,
        record: &Record,
        kept: &[BlobFileId],
        unused: &[BlobFileId],
    ) -> Result<(), Error> {
        self.make_room(call)?;
        self.list(call, record)?;
        self.dropped.extend(unused);
        self.finish(call, kept)
    }

    /// Deletes the blob, with the result of [`Place::next_marker`].
    pub(super) fn remove(mut self, call: &mut Call<'_>, marker: Option<Version>) -> Result<(), Error> {
        self.make_room(call)?;
        if let Some(version) = marker {
            self.list(call, &Record { version, ..Record::empty(call.now()) })?;
        }
        self.finish(call, &[])
    }

    /// Destroys a version. If it is the latest, the one before it becomes that.
    pub(super) fn remove_version(mut self, call: &mut Call<'_>, doomed: Doomed) -> Result<(), Error> {
        let heir = match doomed.version.superseded {
            None => history::older(&mut call.tx, self.bucket_name, self.name, doomed.version.number)?,
            Some(_) => None,
        };
        self.destroy(call, doomed)?;
        if let Some(heir) = heir {
            self.set_superseded(call, heir, None)?;
        }
        self.finish(call, &[])
    }

    /// Destroys what is replaced, and supersedes the latest version if that remains.
    fn make_room(&mut self, call: &mut Call<'_>) -> Result<(), Error> {
        if let Some(replaced) = self.replaced.take() {
            self.latest.take_if(|latest| latest.version.number == replaced.version.number);
            self.destroy(call, replaced)?;
        }
        let now = call.now();
        self.latest.take().map_or(Ok(()), |latest| self.set_superseded(call, latest, Some(now)))
    }

    fn destroy(&mut self, call: &mut Call<'_>, doomed: Doomed) -> Result<(), Error> {
        self.unlist(call, doomed.version, doomed.bytes)?;
        if let Some(number) = doomed.body_number {
            call.tx.remove_body(self.bucket_name, number);
        }
        self.dropped = doomed.files;
        Ok(())
    }

    fn set_superseded(&mut self, call: &mut Call<'_>, mut record: Record, time: Option<TimeMs>) -> Result<(), Error> {
        self.unlist(call, record.version, record.bytes)?;
        record.version.superseded = time;
        self.list(call, &record)
    }

    fn list(&mut self, call: &mut Call<'_>, record: &Record) -> Result<(), Error> {
        history::put(&mut call.tx, self.bucket_name, self.name, record)?;
        let Version { number, has_id, .. } = record.version;
        if record.version.is_current() {
            self.is_vacant = false;
            self.bucket.blobs.add(record.bytes);
            return Ok(());
        }
        if !has_id && number != 0 {
            call.tx.put_blob(List::Nulls(self.bucket_name), self.name, &number.to_be_bytes())?;
        }
        self.bucket.versions.add(record.bytes);
        Ok(())
    }

    fn unlist(&mut self, call: &mut Call<'_>, version: Version, bytes: u64) -> Result<(), Error> {
        if version.is_current() {
            self.is_vacant = true;
            self.bucket.blobs.remove(bytes);
            return Ok(());
        }
        call.tx.remove_blob(List::Versions(self.bucket_name), &version_entry(self.name, version.number))?;
        if !version.has_id {
            call.tx.remove_blob(List::Nulls(self.bucket_name), self.name)?;
        }
        self.bucket.versions.remove(bytes);
        Ok(())
    }

    fn finish(self, call: &mut Call<'_>, kept: &[BlobFileId]) -> Result<(), Error> {
        if self.is_vacant {
            call.tx.remove_blob(List::Blobs(self.bucket_name), self.name)?;
        }
        call.tx.put_bucket(self.bucket_name, &self.bucket.encode());
        call.tx.change_blob_files(self.bucket_name, kept, &self.dropped);
        Ok(())
    }
}
