//! Finds the versions of a name, which are in up to three lists of its bucket.
//!
//! | list | what it has |
//! |---|---|
//! | `Blobs` | the current version, unless that is a delete marker |
//! | `Versions` | all other versions, newest first |
//! | `Nulls` | the number of the `null` version, if that is in `Versions` and not 0 |
//!
//! So reads and listings without versions use only the first.
//!
//! Deliberately not here: moving versions between the lists (`place.rs`).

use engine::blob_record::Record;
use engine::blob_version::VersionId;
use keyspace::record::names::{List, escaped, split_version_entry, version_entry};
use keyspace::tx::Walk;
use keyspace::{Stop, Tx};

/// The blob that a read without an ID returns.
pub(super) fn current(tx: &mut Tx<'_>, bucket: &[u8], name: &[u8]) -> Result<Option<Record>, Stop> {
    Ok(tx.blob(List::Blobs(bucket), name)?.map(|record| Record::decode(&record)))
}

/// The version with an ID, which may be a delete marker.
pub(super) fn find(tx: &mut Tx<'_>, bucket: &[u8], name: &[u8], id: VersionId) -> Result<Option<Record>, Stop> {
    let has_id = |record: &Record| record.version.id() == id;
    if let Some(record) = current(tx, bucket, name)?.filter(has_id) {
        return Ok(Some(record));
    }
    let number = match id {
        VersionId::Number(number) => number,
        VersionId::Null => tx
            .blob(List::Nulls(bucket), name)?
            .map_or(0, |number| u64::from_be_bytes(number.try_into().expect("only commands write these numbers"))),
    };
    let record = tx.blob(List::Versions(bucket), &version_entry(name, number))?;
    Ok(record.map(|record| Record::decode(&record)).filter(has_id))
}

/// The newest version in `Versions` whose number is below `number`.
pub(super) fn older(tx: &mut Tx<'_>, bucket: &[u8], name: &[u8], number: u64) -> Result<Option<Record>, Stop> {
    let (from, mut found) = (Position::after(name, number).entry(), None);
    tx.walk_blobs(List::Versions(bucket), &from, |entry, record| {
        found = (name_of_entry(entry) == name).then(|| Record::decode(record));
        Walk::End
    })?;
    Ok(found)
}

/// The name in a stored entry of `Versions`.
pub(super) fn name_of_entry(entry: &[u8]) -> Vec<u8> {
    split_version_entry(entry).expect("only commands write entries").0
}

/// Writes a record into the list that it belongs to.
pub(super) fn put(tx: &mut Tx<'_>, bucket: &[u8], name: &[u8], record: &Record) -> Result<(), Stop> {
    if record.version.is_current() {
        tx.put_blob(List::Blobs(bucket), name, &record.encode())
    } else {
        tx.put_blob(List::Versions(bucket), &version_entry(name, record.version.number), &record.encode())
    }
}

/// A place in the order of all versions: by name, and then newest first. A version keeps its place when it moves between the lists.
pub(super) struct Position {
    name: Vec<u8>,
    /// If it is within the versions of the name, the number of the one before it.
    after: Option<u64>,
}

impl Position {
    /// Before all versions of a name.
    pub(super) fn before(name: Vec<u8>) -> Position {
        Position { name, after: None }
    }

    /// After a version, which need not exist.
    pub(super) fn after(name: &[u8], number: u64) -> Position {
        Position { name: name.to_vec(), after: Some(number) }
    }

    fn entry(&self) -> Vec<u8> {
        self.after
            .map_or_else(|| escaped(&self.name), |number| [&version_entry(&self.name, number)[..], b"\0"].concat())
    }
}

/// The versions from a position on, with their names.
///
/// Each list is walked with a copy of `choose`. It says whether a version of this name is wanted, and how the walk continues. If
/// it wants `n` versions, only the first `n` of the result are certain to have no gaps.
pub(super) fn merged(
    tx: &mut Tx<'_>,
    bucket: &[u8],
    from: &Position,
    mut choose: impl FnMut(&[u8]) -> (bool, Walk) + Clone,
) -> Result<Vec<(Vec<u8>, Record)>, Stop> {
    let (mut found, mut choose_current) = (Vec::new(), choose.clone());
    tx.walk_blobs(List::Blobs(bucket), &from.name, |name, record| {
        let record = Record::decode(record);
        if name == from.name && from.after.is_some_and(|number| number <= record.version.number) {
            return Walk::On;
        }
        let (is_wanted, walk) = choose_current(name);
        found.extend(is_wanted.then(|| (name.to_vec(), record)));
        walk
    })?;
    tx.walk_blobs(List::Versions(bucket), &from.entry(), |entry, record| {
        let name = name_of_entry(entry);
        let (is_wanted, walk) = choose(&name);
        found.extend(is_wanted.then(|| (name, Record::decode(record))));
        if let Walk::To(next) = walk { Walk::To(escaped(&next)) } else { walk }
    })?;
    // The sort is stable, and a current version is the newest of its name.
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}
