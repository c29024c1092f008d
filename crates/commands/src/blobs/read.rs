//! Reading blobs. The bytes of large ones are in files, which only the HTTP API sends.

use super::{blob_of, files_of, put_fields};
use engine::blob_record::Body;
use engine::blob_version::{Lock, Retention, Version};
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::refuse;

pub(super) fn get(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, record) = blob_of(call, 4)?;
    let Body::Small(number) = record.body else {
        return Err(refuse!(Size: "TOOLARGE the blob has {} bytes; read it over HTTP, at /v1/blobs", record.bytes));
    };
    let body = call.tx.body(bucket, number)?.expect("a body is there as long as its blob");
    call.reply.bulk(&body);
    Ok(Flow::Done)
}

pub(super) fn head(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (_, record) = blob_of(call, 4)?;
    let Version { has_id, lock: Lock { retention, hold }, .. } = record.version;
    call.reply.map(5 + usize::from(has_id) + 2 * usize::from(retention.is_some()) + usize::from(hold.is_some()));
    call.reply.bulk(b"size");
    call.reply.integer(record.bytes as i64);
    call.reply.bulk(b"etag");
    call.reply.bulk(record.etag().as_bytes());
    call.reply.bulk(b"time");
    call.reply.integer(record.modified.0);
    call.reply.bulk(b"type");
    call.reply.bulk(&record.media_type);
    if has_id {
        call.reply.bulk(b"version");
        call.reply.bulk(record.version.id().to_string().as_bytes());
    }
    if let Some(Retention { mode, until }) = retention {
        call.reply.bulk(b"retention");
        call.reply.bulk(mode.name().as_bytes());
        call.reply.bulk(b"retain-until");
        call.reply.integer(until.0);
    }
    if let Some(is_on) = hold {
        call.reply.bulk(b"hold");
        call.reply.bulk(if is_on { b"ON" } else { b"OFF" });
    }
    call.reply.bulk(b"meta");
    call.reply.map(record.fields.len());
    for (name, value) in &record.fields {
        call.reply.bulk(name);
        call.reply.bulk(value);
    }
    Ok(Flow::Done)
}

/// `[size, etag, time, type, [field, value …], body or null, [file, bytes …]]`, and the encoded version if one is stored.
pub(super) fn open(call: &mut Call<'_>) -> Result<Flow, Error> {
    let (bucket, record) = blob_of(call, 4)?;
    let body = match record.body {
        Body::Small(number) => call.tx.body(bucket, number)?,
        Body::Files(_) | Body::Listed(_) => None,
    };
    let files = files_of(call, bucket, &record)?;
    let mut version = Vec::new();
    record.version.encode(&mut version);
    call.reply.array(7 + usize::from(!version.is_empty()));
    call.reply.integer(record.bytes as i64);
    call.reply.bulk(record.etag().as_bytes());
    call.reply.integer(record.modified.0);
    call.reply.bulk(&record.media_type);
    put_fields(call, &record.fields);
    match body {
        Some(body) => call.reply.bulk(&body),
        None => call.reply.null(),
    }
    call.reply.array(2 * files.len());
    for (id, bytes) in &files {
        call.reply.bulk(id.to_string().as_bytes());
        call.reply.integer(*bytes as i64);
    }
    if !version.is_empty() {
        call.reply.bulk(&version);
    }
    Ok(Flow::Done)
}
