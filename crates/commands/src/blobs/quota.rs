//! The quota `bucket-bytes`, which covers all versions of blobs, and the parts of incomplete uploads. It is checked under the bucket's lock.
//!
//! The parts are added up for each check. A stored sum would be wrong after a node of an earlier release has led.

use super::bucket::Bucket;
use engine::blob_record::Record;
use engine::call::Call;
use engine::error::Error;
use engine::quotas::QuotaKind;
use engine::refuse;
use keyspace::record::names::List;
use keyspace::tx::Walk;
use keyspace::{Stop, Tx};

/// The most incomplete uploads in a bucket with a quota. It bounds the time of a check.
const UPLOADS_MAX: u64 = 10_000;

/// The number and the bytes of the incomplete uploads in a bucket.
fn uploads_of(tx: &mut Tx<'_>, bucket: &[u8]) -> Result<(u64, u64), Stop> {
    let (mut count, mut bytes) = (0, 0);
    // The list may not fit into memory at once.
    tx.read_in_place();
    tx.walk_blobs(List::Uploads(bucket), b"", |_, record| {
        (count, bytes) = (count + 1, bytes + Record::decode(record).bytes);
        Walk::On
    })?;
    Ok((count, bytes))
}

/// The bytes that count toward the quota of a bucket, whose partition must be locked.
///
/// # Errors
/// The journal cannot be read.
pub fn used_bytes(tx: &mut Tx<'_>, bucket: &[u8]) -> Result<u64, Stop> {
    let (_, upload_bytes) = uploads_of(tx, bucket)?;
    let stored = tx.bucket(bucket)?.map(|properties| Bucket::decode(&properties));
    Ok(upload_bytes + stored.map_or(0, |stored| stored.blobs.bytes + stored.versions.bytes))
}

/// Refuses to replace a blob or a part of `old_bytes` by a larger one that does not fit.
pub(super) fn admit(call: &mut Call<'_>, bucket: &[u8], old_bytes: u64, new_bytes: u64) -> Result<(), Error> {
    if old_bytes < new_bytes
        && let Some(quota) = call.host.users().quotas().find(QuotaKind::BucketBytes, bucket)
        && quota.limit() < used_bytes(&mut call.tx, bucket)?.saturating_add(new_bytes - old_bytes)
    {
        return Err(quota.refuse());
    }
    Ok(())
}

/// Refuses a new upload in a bucket that has a quota and [`UPLOADS_MAX`] uploads.
pub(super) fn admit_upload(call: &mut Call<'_>, bucket: &[u8]) -> Result<(), Error> {
    if let Some(quota) = call.host.users().quotas().find(QuotaKind::BucketBytes, bucket)
        && UPLOADS_MAX <= uploads_of(&mut call.tx, bucket)?.0
    {
        quota.count_refusal();
        return Err(
            refuse!(Quota: "QUOTA a bucket with a bucket-bytes quota has at most {UPLOADS_MAX} incomplete uploads"),
        );
    }
    Ok(())
}
