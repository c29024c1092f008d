//! Uploads that come in parts. They are in the journal, so they go on after a restart.
//!
//! ```text
//! BLOB BEGIN photos film TYPE video/mp4  ─► id
//! BLOB PART photos film id 1 file        for each part, in any order; `file` was received by the node
//! BLOB COMMIT photos film id             the parts become a blob, or BLOB ABORT
//! ```
//!
//! An upload that nobody continues for [`UPLOAD_IDLE_MS_MAX`] is removed by the node.
//!
//! Invariant: each file of a part has one owner: the upload until BLOB COMMIT, the blob from then on.

use super::list::Page;
use super::options::{Options, Sum};
use super::{bucket_of, locks, name_of, put_fields, quota};
use base::number::parse_i64;
use base::{BlobFileId, TimeMs};
use engine::abort::Ending;
use engine::blob_record::{Body, Record};
use engine::blob_version::Version;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::host::Upload;
use engine::refuse;
use keyspace::record::names::List;
use keyspace::tx::Walk;

/// Highest number of a part, as in S3.
pub const PART_NUMBER_MAX: u32 = 10_000;
/// An upload is aborted after this time without a new part.
pub const UPLOAD_IDLE_MS_MAX: i64 = 7 * 24 * 3600 * 1000;
pub(super) const NO_UPLOAD: Error = Error::text("NOUPLOAD there is no such upload");
const ID_BYTES: usize = 16;
/// CRC-64 of a part: a property of its record.
const CRC64: &[u8] = b":crc64";
/// When an upload began: a property of its record.
const BEGUN: &[u8] = b"::begun";

/// An upload of the bucket and the name that the command names.
pub(super) struct Begun {
    bucket: Vec<u8>,
    id: BlobFileId,
    entry: Vec<u8>,
    pub(super) record: Record,
}

fn entry_of(name: &[u8], id: BlobFileId) -> Vec<u8> {
    [name, b"\0", &id.0].concat()
}

/// Name and id of an entry in the list of uploads.
pub(super) fn split(entry: &[u8]) -> (&[u8], &[u8]) {
    let (name, id) = entry.split_at(entry.len() - ID_BYTES);
    (&name[..name.len() - 1], id)
}

/// CRC-64 of a part.
pub(super) fn crc64_of(part: &Record) -> u64 {
    let bytes = part.field(CRC64).and_then(|value| value.try_into().ok()).map(u64::from_be_bytes);
    bytes.expect("BLOB PART stores it")
}

impl Begun {
    /// The upload that the fifth argument names. `None` if it is not in the journal.
    pub(super) fn find(call: &mut Call<'_>) -> Result<Option<Begun>, Error> {
        let Some(id) = BlobFileId::parse(call.arg(4)) else { return Ok(None) };
        let (bucket, entry) = (call.arg(2).to_vec(), entry_of(call.arg(3), id));
        let record = call.tx.blob(List::Uploads(&bucket), &entry)?;
        Ok(record.map(|record| Begun { bucket, id, entry, record: Record::decode(&record) }))
    }

    /// The upload with this entry in the list of uploads.
    pub(super) fn of_entry(bucket: &[u8], entry: &[u8], record: Record) -> Begun {
        let id = BlobFileId(split(entry).1.try_into().expect("an entry ends with its id"));
        Begun { bucket: bucket.to_vec(), id, entry: entry.to_vec(), record }
    }

    /// When the upload with this record began. A client may have added a property of the same name before it.
    pub(super) fn start_time(record: &Record) -> TimeMs {
        let begun = record.fields.iter().rfind(|(name, _)| name == BEGUN);
        begun.and_then(|(_, ms)| parse_i64(ms)).map_or(record.modified, TimeMs)
    }

    /// Removes the upload and its files.
    pub(super) fn abort(&self, call: &mut Call<'_>) -> Result<(), Error> {
        let files = files_of_parts(call, self.parts())?;
        self.remove(call)?;
        call.tx.change_blob_files(&self.bucket, &[], &files);
        Ok(())
    }

    fn parts(&self) -> List<'_> {
        List::Parts(&self.bucket, self.id)
    }

    /// The chosen parts, or all, and the files of the others.
    pub(super) fn chosen(
        &self,
        call: &mut Call<'_>,
        chosen: Option<&[(u32, Sum)]>,
    ) -> Result<(Vec<Record>, Vec<BlobFileId>), Error> {
        let (mut parts, mut unused, mut next) = (Vec::new(), Vec::new(), 0);
        call.tx.walk_blobs(self.parts(), b"", |number, record| {
            let record = Record::decode(record);
            let wanted = chosen.map(|chosen| chosen.get(next));
            let fits = |(wanted, sum): &(u32, Sum)| wanted.to_be_bytes() == *number && sum.0 == record.sum;
            if wanted.is_none_or(|wanted| wanted.is_some_and(fits)) {
                next += 1;
                parts.push(record);
            } else if let Body::Files(files) = &record.body {
                unused.extend(files.iter().map(|(id, _)| *id));
            }
            Walk::On
        })?;
        if chosen.is_some_and(|chosen| chosen.len() != next) {
            return Err(Error::text(
                "NOPART a part is missing, or is not the one with this ETag, or comes out of order",
            ));
        }
        Ok((parts, unused))
    }

    /// Removes the upload and its parts from the journal.
    pub(super) fn remove(&self, call: &mut Call<'_>) -> Result<(), Error> {
        call.tx.remove_blob(List::Uploads(&self.bucket), &self.entry)?;
        call.tx.remove_list(self.parts());
        Ok(())
    }
}

pub(super) fn begin(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let (name, options) = (name_of(call)?, Options::read(call, 4)?);
    let rows = call.tx.bucket_settings(bucket)?;
    locks::admit(call, &rows, options.lock)?;
    quota::admit_upload(call, bucket)?;
    // Uploads of one name are in the order in which they began.
    let mut id = [0; ID_BYTES];
    call.host.fill_secret(&mut id);
    id[..6].copy_from_slice(&call.now().0.to_be_bytes()[2..]);
    let mut fields = options.fields;
    fields.push((BEGUN.to_vec(), call.now().0.to_string().into_bytes()));
    let version = Version { lock: options.lock, ..Version::default() };
    let record = Record { media_type: options.media_type.to_vec(), fields, version, ..Record::empty(call.now()) };
    call.tx.put_blob(List::Uploads(bucket), &entry_of(name, BlobFileId(id)), &record.encode())?;
    call.reply.bulk(BlobFileId(id).to_string().as_bytes());
    Ok(Flow::Done)
}

/// Adds a file that the node has received. Returns the ETag of the part, and the bytes of the whole upload.
pub(super) fn part(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let options = Options::read(call, 7)?;
    let mut begun = Begun::find(call)?.ok_or(NO_UPLOAD)?;
    if options.offset.is_some_and(|offset| offset != begun.record.bytes) {
        return Err(refuse!("OFFSET the upload has {} bytes", begun.record.bytes));
    }
    let highest = begun.record.parts as u32;
    let number = match u32::try_from(call.integer(5)?) {
        Ok(0) => highest + 1,
        Ok(number) => number,
        Err(_) => u32::MAX,
    };
    if PART_NUMBER_MAX < number {
        return Err(refuse!("ERR the number of a part is 1 to {PART_NUMBER_MAX}"));
    }
    let old = call.tx.blob(begun.parts(), &number.to_be_bytes())?.map(|record| Record::decode(&record));
    let old_bytes = old.as_ref().map_or(0, |old| old.bytes);
    quota::admit(call, bucket, old_bytes, call.host.upload_bytes(call.arg(6)))?;
    // Read both lists before anything changes.
    let file = take(call, call.arg(6)).ok_or(Error::text("NOFILE no such file was received"))?;
    let (sum, parts) = options.sum.unwrap_or((file.crc64.to_be_bytes().to_vec(), file.blob_files.len() as u64));
    let mut fields = options.fields;
    fields.push((CRC64.to_vec(), file.crc64.to_be_bytes().to_vec()));
    let kept: Vec<BlobFileId> = file.blob_files.iter().map(|(id, _)| *id).collect();
    let part = Record {
        bytes: file.blob_files.iter().map(|(_, bytes)| bytes).sum(),
        modified: call.now(),
        sum,
        parts,
        media_type: Vec::new(),
        fields,
        body: Body::Files(file.blob_files),
        version: Version::default(),
    };
    call.tx.put_blob(begun.parts(), &number.to_be_bytes(), &part.encode())?;
    begun.record.bytes = begun.record.bytes - old_bytes + part.bytes;
    (begun.record.parts, begun.record.modified) = (highest.max(number).into(), call.now());
    call.tx.put_blob(List::Uploads(bucket), &begun.entry, &begun.record.encode())?;
    let dropped = match old.map(|old| old.body) {
        Some(Body::Files(files)) => files.into_iter().map(|(id, _)| id).collect(),
        _ => Vec::new(),
    };
    call.tx.change_blob_files(bucket, &kept, &dropped);
    call.reply.array(2);
    call.reply.bulk(part.etag().as_bytes());
    call.reply.integer(begun.record.bytes as i64);
    Ok(Flow::Done)
}

/// Removes an upload and its files.
pub(super) fn abort(call: &mut Call<'_>) -> Result<Flow, Error> {
    bucket_of(call)?;
    let begun = Begun::find(call)?;
    if let Some(begun) = &begun {
        begun.abort(call)?;
    }
    call.reply.integer(i64::from(begun.is_some()));
    Ok(Flow::Done)
}

/// The files of the parts of an upload.
pub(super) fn files_of_parts(call: &mut Call<'_>, parts: List<'_>) -> Result<Vec<BlobFileId>, Error> {
    let mut files = Vec::new();
    call.tx.walk_blobs(parts, b"", |_, record| {
        if let Body::Files(blob_files) = Record::decode(record).body {
            files.extend(blob_files.into_iter().map(|(id, _)| id));
        }
        Walk::On
    })?;
    Ok(files)
}

/// Removes all uploads of a bucket. Returns their files.
pub(super) fn remove_all(call: &mut Call<'_>, bucket: &[u8]) -> Result<Vec<BlobFileId>, Error> {
    let (mut ids, mut files) = (Vec::new(), Vec::new());
    call.tx.walk_blobs(List::Uploads(bucket), b"", |entry, _| {
        ids.extend(split(entry).1.try_into().map(BlobFileId));
        Walk::On
    })?;
    for id in &ids {
        files.extend(files_of_parts(call, List::Parts(bucket, *id))?);
    }
    for id in ids {
        call.tx.remove_list(List::Parts(bucket, id));
    }
    call.tx.remove_list(List::Uploads(bucket));
    Ok(files)
}

/// `[type, [field, value …], size, highest number, [[number, size, etag, time, [field, value …]] …], after or null]`
pub(super) fn parts(call: &mut Call<'_>) -> Result<Flow, Error> {
    bucket_of(call)?;
    let begun = Begun::find(call)?.ok_or(NO_UPLOAD)?;
    let (after, count_max) = match call.arg_count() {
        5 => (0, PART_NUMBER_MAX as usize),
        7 => (call.integer(5)?.clamp(0, i64::from(PART_NUMBER_MAX)) as u32, call.integer(6)?.max(0) as usize),
        _ => return Err(Error::Syntax),
    };
    let (mut page, mut is_cut) = (Vec::new(), false);
    if 0 < count_max {
        call.tx.walk_blobs(begun.parts(), &(after + 1).to_be_bytes(), |number, record| {
            is_cut = page.len() == count_max;
            if is_cut {
                return Walk::End;
            }
            let number = u32::from_be_bytes(number.try_into().expect("a part has a number"));
            page.push((number, Record::decode(record)));
            Walk::On
        })?;
    }
    call.reply.array(6);
    call.reply.bulk(&begun.record.media_type);
    put_fields(call, &begun.record.fields);
    call.reply.integer(begun.record.bytes as i64);
    call.reply.integer(begun.record.parts as i64);
    call.reply.array(page.len());
    for (number, part) in &page {
        call.reply.array(5);
        call.reply.integer(i64::from(*number));
        call.reply.integer(part.bytes as i64);
        call.reply.bulk(part.etag().as_bytes());
        call.reply.integer(part.modified.0);
        put_fields(call, &part.fields);
    }
    match page.last().filter(|_| is_cut) {
        Some((number, _)) => call.reply.integer(i64::from(*number)),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// `[[name, upload, time, [field, value …]] …], [prefix …], after or null, its upload or null`
pub(super) fn uploads(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let mut page = Page::read(call)?;
    let start = page.start_of_uploads();
    call.tx.walk_blobs(List::Uploads(bucket), &start, |entry, record| page.add_upload(entry, record))?;
    call.reply.array(4);
    call.reply.array(page.uploads.len());
    for (entry, record) in &page.uploads {
        let (name, id) = split(entry);
        call.reply.array(4);
        call.reply.bulk(name);
        call.reply.bulk(BlobFileId(id.try_into().expect("an entry ends with its id")).to_string().as_bytes());
        call.reply.integer(record.modified.0);
        put_fields(call, &record.fields);
    }
    page.reply_end(call);
    Ok(Flow::Done)
}

/// Takes the files that the node has received. If the command is undone, they can be taken again.
pub(super) fn take(call: &mut Call<'_>, id: &[u8]) -> Option<Upload> {
    let (upload, id) = (call.host.take_upload(id)?, id.to_vec());
    call.at_end(move |ending| match ending {
        Ending::Commit(host, _) => host.settle_upload(&id, true),
        Ending::Abort(host) => host.settle_upload(&id, false),
    });
    Some(upload)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_a_name_and_an_id() {
        let entry = entry_of(b"a/b\0", BlobFileId([7; 16]));
        assert_eq!(split(&entry), (&b"a/b\0"[..], &[7; 16][..]));
    }
}
