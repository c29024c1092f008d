//! The place for backups and archives: a directory, or a prefix in an S3 bucket.
//!
//! Paths are relative to that place. Every write is atomic, and durable on return.

use super::error::{At, Error};
use super::inventory::entries_of;
use super::s3::Bucket;
use super::s3::retry::Observer;
use crate::files::link_or_copy;
use config::Settings;
use env::{Entropy, RealDisk, RealEntropy};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// A place for backups and archives.
pub enum Storage {
    /// A directory. It is created by the first write.
    Dir(PathBuf),
    /// A prefix in a bucket.
    Bucket(Box<Bucket>),
}

/// `location` as text, if it is a URL and not a path.
pub fn as_url(location: &Path) -> Option<&str> {
    let is_scheme = |scheme: &str| !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    location.to_str().filter(|text| text.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme)))
}

impl Storage {
    /// Prepares to use a path or a URL. Reads and writes nothing.
    ///
    /// # Errors
    /// As [`Bucket::open`].
    pub fn open(location: &Path, settings: &Settings) -> Result<Storage, Error> {
        match as_url(location) {
            Some(url) => Ok(Storage::Bucket(Box::new(Bucket::open(url, settings)?))),
            None => Ok(Storage::Dir(location.to_owned())),
        }
    }

    /// As [`Storage::open`], for a subcommand. It prints a notice while it waits for a bucket.
    pub fn open_for_tool(location: &Path, settings: &Settings) -> Result<Storage, Error> {
        let mut storage = Storage::open(location, settings)?;
        storage.observe_outages(Box::new(|error| {
            if let Some(error) = error {
                eprintln!("larder: notice: retrying: {error}");
            }
        }));
        Ok(storage)
    }

    /// Reports the outages of a bucket, during which its operations block.
    pub fn observe_outages(&mut self, observer: Observer) {
        if let Storage::Bucket(bucket) = self {
            bucket.retries.observer = Some(observer);
        }
    }

    /// Makes the operations on a bucket fail after an outage of this length.
    #[must_use]
    pub fn with_outage_max(mut self, outage_max: std::time::Duration) -> Storage {
        if let Storage::Bucket(bucket) = &mut self {
            bucket.retries.outage_max = Some(outage_max);
        }
        self
    }

    /// Its path or URL.
    pub fn root(&self) -> &Path {
        match self {
            Storage::Dir(dir) => dir,
            Storage::Bucket(bucket) => &bucket.url,
        }
    }

    /// The full path or URL of a file.
    pub fn locate(&self, path: &str) -> PathBuf {
        self.root().join(path)
    }

    /// The names in `dir`, sorted. A missing directory has none.
    pub fn list(&self, dir: &str) -> Result<Vec<String>, Error> {
        let name = |path: &PathBuf| Some(path.file_name()?.to_str()?.to_owned());
        let mut names = match self {
            Storage::Dir(_) => entries_of(&self.locate(dir))?.iter().filter_map(name).collect(),
            Storage::Bucket(bucket) => bucket.list(dir).at(&self.locate(dir))?,
        };
        names.sort();
        Ok(names)
    }

    /// The length of each file below `dir`, by its path in there.
    pub(super) fn sizes(&self, dir: &str) -> Result<BTreeMap<String, u64>, Error> {
        if let Storage::Bucket(bucket) = self {
            let objects = bucket.objects(dir).at(&self.locate(dir))?;
            return Ok(objects.into_iter().map(|(path, object)| (path, object.size)).collect());
        }
        let mut sizes = BTreeMap::new();
        for name in self.list(dir)? {
            let path = format!("{dir}/{name}");
            // A server may remove files meanwhile.
            let Ok(metadata) = fs::metadata(self.locate(&path)) else { continue };
            if metadata.is_dir() {
                sizes.extend(self.sizes(&path)?.into_iter().map(|(inner, bytes)| (format!("{name}/{inner}"), bytes)));
            } else {
                sizes.insert(name, metadata.len());
            }
        }
        Ok(sizes)
    }

    /// Whether a file exists.
    pub fn exists(&self, path: &str) -> Result<bool, Error> {
        let full = self.locate(path);
        match self {
            Storage::Dir(_) => full.try_exists().at(&full),
            Storage::Bucket(bucket) => bucket.exists(path).at(&full),
        }
    }

    /// The content of a file. A missing file is `Damaged`.
    pub fn read(&self, path: &str) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        self.read_into(path, &mut bytes).map(|()| bytes)
    }

    /// Copies a file to the local file `to`, durably. A missing file is `Damaged`.
    pub fn download(&self, path: &str, to: &Path) -> Result<(), Error> {
        let mut file = File::create(to).at(to)?;
        self.read_into(path, &mut file)?;
        file.sync_all().at(to)
    }

    fn read_into(&self, path: &str, out: &mut impl Write) -> Result<(), Error> {
        let full = self.locate(path);
        let read = match self {
            Storage::Dir(_) => File::open(&full).and_then(|mut file| io::copy(&mut file, out)).map(drop),
            Storage::Bucket(bucket) => bucket.get(path, out),
        };
        read.required_at(&full)
    }

    /// Writes a file, and replaces an existing one.
    pub fn replace(&self, path: &str, bytes: Vec<u8>) -> Result<(), Error> {
        self.put(path, bytes, true).at(&self.locate(path))
    }

    /// As [`Storage::replace`], but a new directory appears only together with the file, as it does in a bucket.
    pub(super) fn replace_with_dir(&self, path: &str, bytes: Vec<u8>) -> Result<(), Error> {
        let full = self.locate(path);
        match self {
            Storage::Dir(_) => publish_with_dir(&full, &bytes).at(&full),
            Storage::Bucket(_) => self.replace(path, bytes),
        }
    }

    /// Writes a file unless it exists, and returns whether it did. Of several writers, only one succeeds.
    pub fn create(&self, path: &str, bytes: Vec<u8>) -> Result<bool, Error> {
        match self.put(path, bytes, false) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            written => written.map(|()| true).at(&self.locate(path)),
        }
    }

    fn put(&self, path: &str, bytes: Vec<u8>, may_replace: bool) -> io::Result<()> {
        match self {
            Storage::Dir(_) => publish(&self.locate(path), may_replace, |draft| fs::write(draft, bytes)),
            Storage::Bucket(bucket) => bucket.put(path, bytes, may_replace),
        }
    }

    /// Stores the local file `from`, which never changes. It is linked where the file system allows it.
    pub fn upload(&self, from: &Path, path: &str) -> Result<(), Error> {
        let full = self.locate(path);
        let stored = match self {
            Storage::Dir(_) => publish(&full, true, |draft| link_or_copy(from, draft)),
            Storage::Bucket(bucket) => bucket.put_file(path, from),
        };
        stored.at(&full)
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, path: &str) -> Result<(), Error> {
        match self {
            Storage::Dir(_) => super::remove_if_exists(&self.locate(path)),
            Storage::Bucket(bucket) => bucket.remove(path).at(&self.locate(path)),
        }
    }

    /// Removes a directory with all its files, if it exists.
    pub fn remove_all(&self, dir: &str) -> Result<(), Error> {
        match self {
            Storage::Dir(_) => super::remove_dir_if_exists(&self.locate(dir)),
            Storage::Bucket(bucket) => bucket.remove_all(dir).at(&self.locate(dir)),
        }
    }
}

/// Has `fill` create a file under a temporary name, and moves it to `to`.
fn publish(to: &Path, may_replace: bool, fill: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let dir = to.parent().expect("a file is in a directory");
    RealDisk::open(dir)?;
    // Members on other machines may write the same file.
    let draft = to.with_extension(format!("{:016x}.tmp", RealEntropy.random_u64()?));
    let published = fill(&draft).and_then(|()| File::open(&draft)?.sync_all()).and_then(|()| {
        if may_replace {
            return fs::rename(&draft, to);
        }
        match fs::hard_link(&draft, to) {
            Err(_) if to.exists() => Err(io::ErrorKind::AlreadyExists.into()),
            // The file system has no links.
            Err(_) => fs::rename(&draft, to),
            linked => linked,
        }
    });
    // After a rename, it is gone already.
    let _ = fs::remove_file(&draft);
    published.and_then(|()| env::sync_dir(dir).map(drop))
}

/// Writes the file `to` in a temporary directory, and renames that. If the directory of `to` has files, it is written there.
fn publish_with_dir(to: &Path, bytes: &[u8]) -> io::Result<()> {
    let (dir, name) = to.parent().zip(to.file_name()).expect("a file is in a directory");
    let parent = dir.parent().expect("that directory is in the storage");
    let write = |to: &Path| publish(to, true, |draft| fs::write(draft, bytes));
    let draft = parent.join(format!("{:016x}.tmp", RealEntropy.random_u64()?));
    let published = write(&draft.join(name)).and_then(|()| match fs::rename(&draft, dir) {
        Err(_) if dir.exists() => write(to),
        renamed => renamed,
    });
    // After a rename, it is gone already.
    let _ = fs::remove_dir_all(&draft);
    published.and_then(|()| env::sync_dir(parent).map(drop))
}
