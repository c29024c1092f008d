//! BLOB VERSIONS and DELVERSION.
//!
//! ```text
//! BLOB VERSIONS photos 2024/   ─►   [[name, size, etag, time, version, is latest, is marker] …]   [prefix …]   after   its version
//! ```
//!
//! The version in the cursor encodes a number, even that of a `null` version. So a listing continues after a version that was deleted.

use super::history::{self, Position};
use super::list::Page;
use super::notifications::EventType;
use super::options::Options;
use super::place::{Doomed, Place};
use super::{NO_VERSION, access, bucket_of};
use engine::blob_record::Record;
use engine::blob_version::VersionId;
use engine::call::{Call, Flow};
use engine::error::Error;
use keyspace::tx::Walk;

fn start_of(call: &mut Call<'_>, bucket: &[u8], page: &Page<'_>) -> Result<Position, Error> {
    let Some((name, id)) = page.after_version() else { return Ok(Position::before(page.start())) };
    let number = match VersionId::parse(id).ok_or(Error::text("ERR invalid version"))? {
        VersionId::Number(number) => number,
        null @ VersionId::Null => {
            history::find(&mut call.tx, bucket, name, null)?.map_or(0, |record| record.version.number)
        }
    };
    Ok(Position::after(name, number))
}

pub(super) fn list(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, _) = bucket_of(call)?;
    let mut page = Page::read(call)?;
    access::authorize_unversioned(call, b"list", &call.args.iter().skip(4).collect::<Vec<_>>())?;
    let (from, mut scout) = (start_of(call, bucket, &page)?, page.longer_by_one());
    let mut found = history::merged(&mut call.tx, bucket, &from, move |name| {
        let before = scout.entry_count();
        let walk = scout.pass(name).unwrap_or(Walk::On);
        (before < scout.entry_count(), walk)
    })?;
    // Both lists can have the same common prefix.
    found.retain(|(name, _)| !page.is_in_last_prefix(name) && page.pass(name).is_none());
    call.reply.array(4);
    call.reply.array(found.len());
    for (name, record) in &found {
        put_version(call, name, record);
    }
    page.reply_prefixes(call);
    match found.last().filter(|(name, _)| page.is_cut_after(name)) {
        Some((_, record)) => call.reply.bulk(VersionId::Number(record.version.number).to_string().as_bytes()),
        None => call.reply.null(),
    }
    Ok(Flow::Done)
}

fn put_version(call: &mut Call<'_>, name: &[u8], record: &Record) {
    call.reply.array(7);
    call.reply.bulk(name);
    call.reply.integer(record.bytes as i64);
    call.reply.bulk(record.etag().as_bytes());
    call.reply.integer(record.modified.0);
    call.reply.bulk(record.version.id().to_string().as_bytes());
    call.reply.integer(i64::from(record.version.superseded.is_none()));
    call.reply.integer(i64::from(record.version.is_marker));
}

pub(super) fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    destroy(call, 4, false)
}

/// BLOB DELVERSION, whose version is argument `at`. With `bypasses`, governance mode does not count.
pub(super) fn destroy(call: &mut Call<'_>, at: usize, bypasses: bool) -> Result<Flow, Error> {
    let (place, options) = (Place::find(call)?, Options::read(call, at + 1)?);
    access::authorize_unversioned(call, b"del", &[])?;
    let (bucket, name, id) = (place.bucket_name, place.name, VersionId::parse(call.arg(at)).ok_or(NO_VERSION)?);
    let Some(record) = history::find(&mut call.tx, bucket, name, id)? else {
        call.reply.null();
        return Ok(Flow::Done);
    };
    options.ensure_fit(Some(&record).filter(|record| !record.version.is_marker))?;
    let (doomed, mut events) = (Doomed::new(call, bucket, &record, bypasses)?, place.events(call)?);
    let reserved = events.reserve(call, EventType::Delete, name)?;
    place.remove_version(call, doomed)?;
    events.add(call, reserved, name, record.version, None);
    call.reply.bulk(if record.version.is_marker { b"marker" } else { b"blob" });
    Ok(Flow::Done)
}
