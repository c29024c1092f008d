//! Pages of all files that a bucket needs, for a member of a cluster that does not know which of its files have a name.
//!
//! ```text
//! after   (empty)       the files of the parts of the first upload
//!         u<entry>      those of the upload behind this entry
//!         o<name>       those of the blobs behind this name, with all their versions
//!         v<entry>      those of the versions behind this one
//! ```
//!
//! Uploads come first. BLOB COMMIT gives files of an upload to a blob, never the other way round, so no file moves past the
//! pages that were read. Versions move between their lists in both directions, so these are walked together.

use super::history::{self, Position};
use super::uploads::{files_of_parts, split};
use super::{bucket_of, files_of};
use base::BlobFileId;
use engine::blob_record::Body;
use engine::blob_version::VersionId;
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::record::names::{List, split_version_entry, version_entry};
use keyspace::tx::Walk;

/// A page of blobs ends after so many.
const BLOBS_MAX: usize = 1_000;
/// It ends after so many blobs whose files are listed outside their record.
const LISTS_MAX: usize = 16;
/// It ends with the blob that brings it to so many files.
const FILES_MAX: usize = 4_000;
const UPLOADS: u8 = b'u';
const BLOBS: u8 = b'o';
const VERSIONS: u8 = b'v';

/// The cursor that skips the uploads.
pub const AFTER_UPLOADS: &[u8] = &[BLOBS];

/// The name and the number of the version after which a page begins. `None` if the cursor is not one for blobs.
fn last_of(cursor: &[u8]) -> Option<(Vec<u8>, u64)> {
    match cursor.split_first()? {
        (&BLOBS, name) => Some((name.to_vec(), 0)),
        (&VERSIONS, entry) => split_version_entry(entry),
        _ => None,
    }
}

/// The values of AFTER and VERSION with which BLOB VERSIONS lists the blobs of the page at this cursor.
pub fn listing_after(cursor: &[u8]) -> Option<(Vec<u8>, String)> {
    last_of(cursor).map(|(name, number)| (name, VersionId::Number(number).to_string()))
}

/// `[ids, after or null]`, the ids one behind the other.
pub(super) fn files(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let (files, after) = match call.arg(3).split_first() {
        Some((&UPLOADS, entry)) => of_next_upload(call, bucket, &[entry, b"\0"].concat())?,
        None => of_next_upload(call, bucket, b"")?,
        Some(_) => {
            let (name, number) = last_of(call.arg(3)).ok_or(Error::Syntax)?;
            of_blobs(call, bucket, &Position::after(&name, number))?
        }
    };
    call.reply.array(2);
    call.reply.bulk(&files.iter().flat_map(|id| id.0).collect::<Vec<u8>>());
    match after {
        Some(after) => call.reply.bulk(&after),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Files, and where the next page begins.
type FilesPage = (Vec<BlobFileId>, Option<Vec<u8>>);

fn of_next_upload(call: &mut Call<'_>, bucket: &[u8], from: &[u8]) -> Result<FilesPage, Error> {
    let mut found = None;
    call.tx.walk_blobs(List::Uploads(bucket), from, |entry, _| {
        found = Some(entry.to_vec());
        Walk::End
    })?;
    let Some(entry) = found else { return of_blobs(call, bucket, &Position::before(Vec::new())) };
    let id = BlobFileId(split(&entry).1.try_into().expect("an entry ends with its id"));
    Ok((files_of_parts(call, List::Parts(bucket, id))?, Some([&[UPLOADS], &entry[..]].concat())))
}

fn of_blobs(call: &mut Call<'_>, bucket: &[u8], from: &Position) -> Result<FilesPage, Error> {
    let mut count = 0;
    let mut blobs = history::merged(&mut call.tx, bucket, from, move |_| {
        count += 1;
        (true, if count == BLOBS_MAX { Walk::End } else { Walk::On })
    })?;
    blobs.truncate(BLOBS_MAX);
    let (mut files, mut last, mut list_count, is_cut) = (Vec::new(), None, 0, blobs.len() == BLOBS_MAX);
    for (name, record) in blobs {
        match files_of(call, bucket, &record) {
            // The next page begins with this list. If one page needed several, reading one could evict another for ever.
            Err(Error::Spilled) if last.is_some() => return Ok((files, last)),
            found => files.extend(found?.into_iter().map(|(id, _)| id)),
        }
        last = Some(match record.version.number {
            0 => [&[BLOBS], &name[..]].concat(),
            number => [&[VERSIONS], &version_entry(&name, number)[..]].concat(),
        });
        list_count += usize::from(matches!(record.body, Body::Listed(_)));
        if FILES_MAX <= files.len() || list_count == LISTS_MAX {
            return Ok((files, last));
        }
    }
    Ok((files, last.filter(|_| is_cut)))
}
