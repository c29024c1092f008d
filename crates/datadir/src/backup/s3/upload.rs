//! Uploads the files of a backup. In the bucket, it has the same layout as in a directory.
//!
//! ```text
//! label, which reserves the name ─► files ─► file list, which completes the backup
//! ```
//! Files that the previous backup has are copied within the bucket. So only new data is sent, and removing one backup harms
//! no other. The service answers for the bytes that it has stored. So a copy is read back only if a listing shows that somebody
//! has replaced its source.

use super::Bucket;
use crate::backup::checksum::Checksum;
use crate::backup::error::{At, Error};
use crate::backup::file_list::{FileList, LABEL, LABEL_PATH, LIST_PATH};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

/// A backup that is being uploaded. Dropping it before [`Upload::finish`] removes its objects.
pub struct Upload<'b> {
    bucket: &'b Bucket,
    name: String,
    /// The name and the file list of the previous backup.
    previous: Option<(String, FileList)>,
    /// Its files that were not changed after it was completed.
    unchanged: BTreeSet<String>,
    stored: BTreeSet<String>,
    is_finished: bool,
    /// Bytes that were sent.
    pub sent_bytes: u64,
    /// Bytes that were copied from the previous backup.
    pub reused_bytes: u64,
}

impl<'b> Upload<'b> {
    /// Reserves `name`. Returns `None` if another backup has it.
    pub fn begin(
        bucket: &'b Bucket,
        name: String,
        previous: Option<(String, FileList)>,
    ) -> Result<Option<Upload<'b>>, Error> {
        match bucket.put(&format!("{name}/{LABEL_PATH}"), LABEL.into(), false) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(None),
            reserved => reserved.at(&bucket.url)?,
        }
        let unchanged = previous.as_ref().map_or_default(|(name, list)| unchanged_files(bucket, name, list));
        let stored = BTreeSet::new();
        Ok(Some(Upload {
            bucket,
            name,
            previous,
            unchanged,
            stored,
            is_finished: false,
            sent_bytes: 0,
            reused_bytes: 0,
        }))
    }

    /// Stores an empty file that the file list does not name.
    pub fn add_marker(&self, path: &str) -> Result<(), Error> {
        let to = format!("{}/{path}", self.name);
        self.bucket.put(&to, Vec::new(), true).at(&self.bucket.url.join(&to))
    }

    /// Copies the file `from` of the previous backup to `to`, if it is intact and has the `expected` checksum. Returns its
    /// checksum then.
    pub fn reuse(&mut self, from: &str, to: &str, expected: Option<Checksum>) -> Option<Checksum> {
        let (previous, list) = self.previous.as_mut()?;
        let checksum = *list.files.get(from).filter(|found| expected.is_none_or(|expected| expected == **found))?;
        let (source, copy) = (format!("{previous}/{from}"), format!("{}/{to}", self.name));
        let verified = self.bucket.copy(&source, &copy, checksum.bytes).and_then(|()| {
            let is_intact = self.unchanged.contains(from) || self.bucket.checksum(&copy)? == checksum;
            if is_intact { Ok(()) } else { Err(io::Error::other("checksum mismatch")) }
        });
        if let Err(error) = verified {
            let file = self.bucket.url.join(source);
            tracing::warn!(
                %error,
                file = %file.display(),
                "cannot reuse a file of the previous backup; the new one takes it from the data directory"
            );
            list.files.remove(from);
            if error.kind() == io::ErrorKind::TimedOut {
                self.previous = None;
            }
            return None;
        }
        self.stored.insert(to.to_owned());
        self.reused_bytes += checksum.bytes;
        Some(checksum)
    }

    /// Stores the file `path` of the local directory `dir`, unless it is stored already.
    pub fn add(&mut self, dir: &Path, path: &str, checksum: Checksum) -> Result<(), Error> {
        if !self.stored.contains(path) && self.reuse(path, path, Some(checksum)).is_none() {
            let to = format!("{}/{path}", self.name);
            self.bucket.put_file(&to, &dir.join(path)).at(&self.bucket.url.join(&to))?;
            self.stored.insert(path.to_owned());
            self.sent_bytes += checksum.bytes;
        }
        Ok(())
    }

    /// Stores the remaining files of `list`, and then the list itself.
    pub fn finish(&mut self, dir: &Path, list: &FileList) -> Result<(), Error> {
        list.files.iter().try_for_each(|(path, checksum)| self.add(dir, path, *checksum))?;
        let (to, url) = (format!("{}/{LIST_PATH}", self.name), &self.bucket.url);
        // Retention may have taken this for an interrupted upload.
        if !self.bucket.exists(&format!("{}/{LABEL_PATH}", self.name)).at(url)? {
            return Err(Error::Refused(format!("{} was removed during its upload", url.join(&self.name).display())));
        }
        // Even a request that fails may have completed the backup.
        self.is_finished = true;
        self.bucket.put(&to, list.encode().into_bytes(), true).at(&url.join(&to))
    }
}

/// The files of the backup `name` that have their length, and are not newer than its file list, which was written last.
fn unchanged_files(bucket: &Bucket, name: &str, list: &FileList) -> BTreeSet<String> {
    // Without a listing, every copy is read back.
    let objects = bucket.objects(name).unwrap_or_default();
    let completed = objects.get(LIST_PATH).map(|object| object.last_modified);
    let unchanged = objects.into_iter().filter(|(path, object)| {
        Some(object.last_modified) <= completed && list.files.get(path).is_some_and(|file| file.bytes == object.size)
    });
    unchanged.map(|(path, _)| path).collect()
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // Retention removes what is left.
            let _ = self.bucket.remove_all(&self.name);
        }
    }
}
