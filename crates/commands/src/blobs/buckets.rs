//! Creating, listing and removing buckets.

use super::bucket::{Bucket, Total};
use super::events::publish_bucket_event;
use super::versioning::{self, Versioning};
use super::{bucket_of, settings, uploads};
use engine::acl::ReadableKeys;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::messages::bucket_listeners::StreamEvent;
use engine::nested::Deleted;
use keyspace::record::names::is_bucket_name;

pub(super) fn buckets(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (readable, mut names) = (ReadableKeys::of_call(call), call.tx.bucket_names());
    names.retain(|name| readable.contains_any_with_prefix(&[name, &b"/"[..]].concat()));
    call.reply.array(names.len());
    for name in &names {
        call.reply.bulk(name);
    }
    Ok(Flow::Done)
}

pub(super) fn create(call: &mut Call<'_>) -> Result<Flow, Error> {
    let name = call.arg(2);
    if !is_bucket_name(name) {
        return Err(Error::text(
            "ERR the name of a bucket has 3 to 63 letters in lower case, digits, dots or hyphens, and begins and ends with a \
             letter or a digit",
        ));
    }
    if call.tx.bucket(name)?.is_some() {
        return Err(Error::text("BUCKETEXISTS there is such a bucket"));
    }
    let bucket = Bucket { created: call.now(), blobs: Total::default(), versions: Total::default() };
    // Settings come in pairs, so this is never the name of one.
    let has_lock = call.arg_count().is_multiple_of(2) && call.is_word(3, "OBJECTLOCK");
    let mut settings = settings::read_pairs(call, 3 + usize::from(has_lock))?;
    if has_lock {
        versioning::ensure_available(call)?;
        settings.extend(versioning::rows_with_object_lock());
    }
    call.tx.put_bucket(name, &bucket.encode());
    settings::put(call, name, &settings);
    publish_bucket_event(call, StreamEvent::BUCKET_CREATED, name);
    call.reply.ok();
    Ok(Flow::Done)
}

pub(super) fn drop_bucket(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (name, bucket) = match bucket_of(call) {
        Err(error) if error == super::NO_BUCKET => {
            call.reply.integer(0);
            return Ok(Flow::Done);
        }
        found => found?,
    };
    if bucket.blobs.count > 0 {
        return Err(Error::text("NOTEMPTY the bucket has blobs"));
    }
    if bucket.versions.count > 0 {
        return Err(Error::text("NOTEMPTY the bucket has earlier versions or delete markers"));
    }
    let files = uploads::remove_all(call, name)?;
    call.tx.remove_bucket(name);
    call.tx.change_blob_files(name, &[], &files);
    publish_bucket_event(call, StreamEvent::BUCKET_REMOVED, name);
    call.report_deleted(Deleted::Bucket(name.to_vec()));
    call.reply.integer(1);
    Ok(Flow::Done)
}

pub(super) fn stat(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (name, Bucket { created, blobs, versions }) = bucket_of(call)?;
    let mut facts = vec![("blobs", blobs.count as i64), ("bytes", blobs.bytes as i64), ("time", created.0)];
    if Versioning::stored(&call.tx.bucket_settings(name)?).is_some() {
        facts.extend([("versions", versions.count as i64), ("version-bytes", versions.bytes as i64)]);
    }
    call.reply.map(facts.len());
    for (name, value) in facts {
        call.reply.bulk(name.as_bytes());
        call.reply.integer(value);
    }
    Ok(Flow::Done)
}
