//! Storing and removing blobs.
//!
//! Invariant: a command takes an upload only after it has checked everything, so nothing can fail between that and the
//! name. From then on the journal decides about the files.

use super::events::{Events, Reserved};
use super::notifications::EventType;
use super::options::{Options, Sum, ensure_short};
use super::place::{Place, TOO_MANY_BODIES};
use super::uploads::{self, Begun};
use super::{Files, blob_of, history, locks};
use base::BlobFileId;
use base::checksum::Crc64;
use engine::blob_record::{Body, RECORD_FILES_MAX, Record, put_files};
use engine::blob_version::Version;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::host::Upload;
use engine::refuse;
use engine::staging::INLINE_BYTES_MAX;

/// Checks the conditions and the lock of a write.
fn admit(call: &mut Call<'_>, place: &Place<'_>, options: &Options<'_>) -> Result<(), Error> {
    locks::admit(call, &place.rows, options.lock)?;
    options.ensure_fit(place.record())
}

/// A write that has passed all checks, and has the number of its version and of its events' jobs.
struct Write<'c> {
    place: Place<'c>,
    options: Options<'c>,
    version: Version,
    events: Events<'c>,
    reserved: Reserved,
}

/// The bytes of a new blob.
struct Content {
    bytes: u64,
    /// Its ETag, unless the options have one.
    sum: Sum,
    body: Body,
}

impl<'c> Write<'c> {
    /// Call it after all other checks, and before the first change.
    fn new(call: &mut Call<'_>, place: Place<'c>, options: Options<'c>, event: EventType) -> Result<Write<'c>, Error> {
        let (version, mut events) = (place.next_blob(call, options.lock)?, place.events(call)?);
        let reserved = events.reserve(call, event, place.name)?;
        Ok(Write { place, options, version, events, reserved })
    }

    /// Gives the blob its name. See [`Place::store`] for `kept` and `unused`. Nothing can fail from here on.
    fn store(
        self,
        call: &mut Call<'_>,
        Content { bytes, sum, body }: Content,
        kept: &[BlobFileId],
        unused: &[BlobFileId],
    ) -> Result<Flow, Error> {
        let Write { place, options, version, events, reserved } = self;
        let ((sum, parts), media_type, name) = (options.sum.unwrap_or(sum), options.media_type.to_vec(), place.name);
        let record =
            Record { bytes, modified: call.now(), sum, parts, media_type, fields: options.fields, body, version };
        place.store(call, &record, kept, unused)?;
        events.add(call, reserved, name, version, Some(&record));
        if options.with_version {
            call.reply.array(2);
        }
        call.reply.bulk(record.etag().as_bytes());
        if options.with_version {
            call.reply.bulk(version.id().to_string().as_bytes());
        }
        Ok(Flow::Done)
    }

    /// As [`Write::store`], for a blob whose files have had no name.
    fn store_upload(self, call: &mut Call<'_>, upload: Upload) -> Result<Flow, Error> {
        let sum = (upload.crc64.to_be_bytes().to_vec(), upload.blob_files.len() as u64);
        let kept: Vec<BlobFileId> = upload.blob_files.iter().map(|(id, _)| *id).collect();
        let bytes = upload.blob_files.iter().map(|(_, bytes)| bytes).sum();
        let body = body_of(call, self.place.bucket_name, upload.blob_files)?;
        self.store(call, Content { bytes, sum, body }, &kept, &[])
    }
}

/// The event for a blob that is stored by a single request. Only the S3 API tells copies and forms from other writes.
fn creation_event(call: &Call<'_>) -> EventType {
    match call.session.s3_request.as_ref().map(|request| &*request.operation) {
        Some("CopyObject") => EventType::Copy,
        Some("PostObject") => EventType::Post,
        _ => EventType::Put,
    }
}

/// For the HTTP API, before it receives a large body.
pub(super) fn check(call: &mut Call<'_>) -> Result<Flow, Error> {
    let place = Place::find(call)?;
    let options = Options::read(call, 4)?;
    admit(call, &place, &options)?;
    place.check_quota(call, options.offset.unwrap_or(0))?;
    call.reply.ok();
    Ok(Flow::Done)
}

pub(super) fn put(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (place, body) = (Place::find(call)?, call.arg(4));
    let options = Options::read(call, 5)?;
    admit(call, &place, &options)?;
    place.check_quota(call, body.len() as u64)?;
    if INLINE_BYTES_MAX < body.len() {
        return put_staged(call, place, options, body);
    }
    let write = Write::new(call, place, options, creation_event(call))?;
    let number = call.tx.put_body(write.place.bucket_name, body).ok_or(TOO_MANY_BODIES)?;
    let mut crc64 = Crc64::new();
    if write.options.sum.is_none() {
        crc64.update(body);
    }
    let sum = (crc64.value().to_be_bytes().to_vec(), 1);
    write.store(call, Content { bytes: body.len() as u64, sum, body: Body::Small(number) }, &[], &[])
}

/// Names the files to which the executor has written `body`, or stops for them.
fn put_staged<'c>(call: &mut Call<'c>, place: Place<'c>, options: Options<'c>, body: &[u8]) -> Result<Flow, Error> {
    let Some(upload) = call.find_staged(body) else {
        if call.may_wait {
            return Err(call.retry_when_staged());
        }
        return Err(refuse!(
            Size: "TOOLARGE in a script, BLOB PUT takes at most {INLINE_BYTES_MAX} bytes; queue it in a MULTI with the script"
        ));
    };
    Write::new(call, place, options, creation_event(call))?.store_upload(call, upload)
}

/// Where the record of a blob with these files has them.
fn body_of(call: &mut Call<'_>, bucket: &[u8], files: Files) -> Result<Body, Error> {
    if files.len() <= RECORD_FILES_MAX {
        return Ok(Body::Files(files));
    }
    let mut list = Vec::new();
    put_files(&mut list, &files);
    Ok(Body::Listed(call.tx.put_body(bucket, &list).ok_or(TOO_MANY_BODIES)?))
}

/// Names files that the node has received, or links to those of another blob.
fn commit_received<'c>(call: &mut Call<'c>, place: Place<'c>, options: Options<'c>) -> Result<Flow, Error> {
    place.check_quota(call, call.host.upload_bytes(call.arg(4)))?;
    let write = Write::new(call, place, options, creation_event(call))?;
    let upload = uploads::take(call, call.arg(4)).ok_or(uploads::NO_UPLOAD)?;
    write.store_upload(call, upload)
}

pub(super) fn commit(call: &mut Call<'_>) -> Result<Flow, Error> {
    let place = Place::find(call)?;
    let (mut options, expected) = Options::read_with_content(call, 5)?;
    admit(call, &place, &options)?;
    let Some(begun) = Begun::find(call)? else {
        // Clients know only the IDs of BLOB BEGIN. The APIs verify what they receive in one request themselves.
        return if expected.is_any() { commit_received(call, place, options) } else { Err(uploads::NO_UPLOAD) };
    };
    options.inherit(&begun.record)?;
    let (chosen, unused) = begun.chosen(call, options.parts.as_deref())?;
    let (mut crc64, mut bytes, mut files) = (Crc64::new().value(), 0, Vec::new());
    for part in chosen {
        crc64 = Crc64::joined(crc64, uploads::crc64_of(&part), part.bytes);
        bytes += part.bytes;
        let Body::Files(blob_files) = part.body else { unreachable!("a part has files") };
        files.extend(blob_files);
    }
    expected.ensure_matches(bytes, crc64)?;
    let sum = (crc64.to_be_bytes().to_vec(), files.len() as u64);
    let write = Write::new(call, place, options, EventType::CompleteMultipartUpload)?;
    let body = body_of(call, write.place.bucket_name, files)?;
    begun.remove(call)?;
    // The journal knows the files already: they were those of the parts.
    write.store(call, Content { bytes, sum, body }, &[], &unused)
}

/// As in S3, a caller that asks for the delete marker gets one even if there is no blob.
pub(super) fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (place, options) = (Place::find(call)?, Options::read(call, 4)?);
    options.ensure_fit(place.record())?;
    let exists = place.record().is_some();
    let marker = if exists || options.with_version { place.next_marker(call)? } else { None };
    // A delete marker frees nothing.
    if marker.is_some()
        && call.refuse_growth.is_some()
        && let Some(shortage) = call.tx.refuse_changes(keyspace::tx::reserve::Claim::Batch, place.name.len())
    {
        return Err(shortage.into());
    }
    if exists || marker.is_some() {
        let (name, mut events) = (place.name, place.events(call)?);
        let event = if marker.is_some() { EventType::DeleteMarkerCreated } else { EventType::Delete };
        let reserved = events.reserve(call, event, name)?;
        place.remove(call, marker)?;
        events.add(call, reserved, name, marker.unwrap_or_default(), None);
    }
    if options.with_version {
        call.reply.array(2);
    }
    call.reply.integer(i64::from(exists));
    match marker {
        _ if !options.with_version => {}
        Some(marker) => call.reply.bulk(marker.id().to_string().as_bytes()),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

/// Sets a field of a blob, or removes it. Neither its time nor its ETag changes, and it gets no new version.
pub(super) fn field(call: &mut Call<'_>) -> Result<Flow, Error> {
    let ((bucket, mut record), name) = (blob_of(call, 6)?, call.arg(3));
    let (field, value) = (call.arg(4).to_ascii_lowercase(), call.arg(5));
    let event = match &field[..] {
        b":acl" => Some(EventType::AclPut),
        b":tags" if value.is_empty() => Some(EventType::TagsDeleted),
        b":tags" => Some(EventType::TagsPut),
        // The S3 API removes them to make room for tags.
        b":part-checksums" if value.is_empty() => None,
        _ if 6 < call.arg_count() => return Err(Error::text("ERR with VERSION, only :tags and :acl can change")),
        _ => locks::ensure_unlocked(record.version.lock, call.now(), false).map(|()| None)?,
    };
    record.fields.retain(|(found, _)| *found != field);
    if !value.is_empty() {
        record.fields.push((field, value.to_vec()));
    }
    ensure_short(&record.media_type, &record.fields)?;
    let mut events = Events::of(call, bucket)?;
    let reserved = event.map(|event| events.reserve(call, event, name)).transpose()?;
    history::put(&mut call.tx, bucket, name, &record)?;
    if let Some(reserved) = reserved {
        events.add(call, reserved, name, record.version, Some(&record));
    }
    call.reply.ok();
    Ok(Flow::Done)
}
