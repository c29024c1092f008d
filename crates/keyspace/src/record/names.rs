//! The key layout of buckets and blob names. All keys of a bucket are in the partition of the bucket's name, so one
//! lock covers a change, and conditional writes are exact.
//!
//! ```text
//! database of names     {bucket}b                  properties of the bucket, a string
//!                       {bucket}c                  its settings, a string
//!                       {bucket}n<first>           a block of names, each with the number of its `null` version
//!                       {bucket}o<first>           a block of blobs: names from `first` up to the next block
//!                       {bucket}p<upload:16><first>  a block of the parts of an upload, by number
//!                       {bucket}u<first>           a block of uploads without a name: name, 0, id of 16 bytes
//!                       {bucket}v<first>           a block of earlier versions and delete markers: see `version_entry`
//!                       {ACCESSKEY}k               an access key of the S3 API, a string
//!                       {PLACEMENT}s               the number of copies of a blob file in a cluster, an integer; 0 means all
//! database of bodies    {bucket}<number:8>         the bytes of a small blob, or the list of a large one's files: strings
//! ```
//!
//! A partition keeps the keys of the database of names in order, so a range search finds the block that holds a name. The
//! braces are a hash tag: they put each key into the slot of its bucket.
//!
//! Deliberately not here: the content of properties and records (`commands/src/blobs`).

use base::BlobFileId;

/// Longest name of a bucket.
pub const BUCKET_BYTES_MAX: usize = 63;
/// Longest name of a blob, as in S3.
pub const NAME_BYTES_MAX: usize = 1024;
/// Longest record of a blob. A block may exceed its size limit by one name and its record.
pub const RECORD_BYTES_MAX: usize = 12 << 10;

/// The key with the number of copies of a blob file. Its partition is that of the text in braces.
pub const BLOB_COPIES_KEY: &[u8] = b"{PLACEMENT}s";

/// The blob files that a batch has made referenced or unreferenced.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlobFileChanges {
    /// The files that a blob now refers to.
    pub kept: Vec<BlobFileId>,
    /// The files that no blob refers to any more.
    pub dropped: Vec<BlobFileId>,
}

/// Whether this is a valid bucket name, as in S3: 3 to 63 lowercase letters, digits, dots and hyphens, with a letter or
/// digit at both ends.
pub fn is_bucket_name(name: &[u8]) -> bool {
    let is_alphanumeric = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    (3..=BUCKET_BYTES_MAX).contains(&name.len())
        && name.iter().all(|byte| is_alphanumeric(byte) || matches!(byte, b'.' | b'-'))
        && [name.first(), name.last()].into_iter().flatten().all(is_alphanumeric)
}

/// Whether this is a valid name of an access key: 3 to 128 letters, digits and `-_.@+`, with at least one uppercase
/// letter. So it never collides with a bucket name.
pub fn is_access_key(name: &[u8]) -> bool {
    (3..=128).contains(&name.len())
        && name.iter().any(u8::is_ascii_uppercase)
        && name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@+".contains(byte))
}

/// A sorted list of names in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum List<'b> {
    /// Its blobs.
    Blobs(&'b [u8]),
    /// The parts of this upload.
    Parts(&'b [u8], BlobFileId),
    /// Its unfinished multipart uploads.
    Uploads(&'b [u8]),
    /// Its versions that are not current, and its delete markers.
    Versions(&'b [u8]),
    /// The numbers of the `null` versions among those. Its records are not those of blobs.
    Nulls(&'b [u8]),
}

impl<'b> List<'b> {
    /// The bucket.
    pub fn bucket(self) -> &'b [u8] {
        match self {
            List::Blobs(bucket)
            | List::Parts(bucket, _)
            | List::Uploads(bucket)
            | List::Versions(bucket)
            | List::Nulls(bucket) => bucket,
        }
    }

    /// The key of the block that begins with this name.
    pub(crate) fn block_key(self, first: &[u8]) -> Vec<u8> {
        match self {
            List::Blobs(bucket) => key_of(bucket, &[b"o", first]),
            List::Parts(bucket, upload) => key_of(bucket, &[b"p", &upload.0, first]),
            List::Uploads(bucket) => key_of(bucket, &[b"u", first]),
            List::Versions(bucket) => key_of(bucket, &[b"v", first]),
            List::Nulls(bucket) => key_of(bucket, &[b"n", first]),
        }
    }
}

/// A name as it begins an entry of [`List::Versions`]: each zero byte is followed by 0xff. That keeps the order and the prefixes.
pub fn escaped(name: &[u8]) -> Vec<u8> {
    name.split(|byte| *byte == 0).collect::<Vec<_>>().join(&[0, 0xff][..])
}

/// The entry of a version: its [`escaped`] name, two zero bytes, and its inverted number, so that the newest comes first.
pub fn version_entry(name: &[u8], number: u64) -> Vec<u8> {
    [&escaped(name)[..], &[0, 0], &(!number).to_be_bytes()].concat()
}

/// The name and the number in a [`version_entry`].
pub fn split_version_entry(entry: &[u8]) -> Option<(Vec<u8>, u64)> {
    let (escaped, number) = entry.split_last_chunk()?;
    let (mut name, mut last) = (escaped.strip_suffix(&[0, 0])?.to_vec(), 1);
    name.retain(|byte| std::mem::replace(&mut last, *byte) != 0);
    Some((name, !u64::from_be_bytes(*number)))
}

fn key_of(bucket: &[u8], rest: &[&[u8]]) -> Vec<u8> {
    assert!(is_bucket_name(bucket), "a command checks the name of its bucket");
    let mut key = Vec::with_capacity(bucket.len() + 2 + rest.iter().map(|part| part.len()).sum::<usize>());
    key.push(b'{');
    key.extend_from_slice(bucket);
    key.push(b'}');
    for part in rest {
        key.extend_from_slice(part);
    }
    key
}

/// The key of an access key.
pub(crate) fn access_key_key(name: &[u8]) -> Vec<u8> {
    assert!(is_access_key(name), "a command checks the name of an access key");
    [b"{", name, b"}k"].concat()
}

/// The key of a bucket's properties.
pub(crate) fn bucket_key(bucket: &[u8]) -> Vec<u8> {
    key_of(bucket, &[b"b"])
}

/// The key of a bucket's settings.
pub(crate) fn settings_key(bucket: &[u8]) -> Vec<u8> {
    key_of(bucket, &[b"c"])
}

/// The key of a small body.
pub fn body_key(bucket: &[u8], number: u64) -> Vec<u8> {
    key_of(bucket, &[&number.to_be_bytes()])
}

/// Splits a key of the database of names into its bucket or access key, and the rest.
pub(crate) fn owner_of(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let inner = key.strip_prefix(b"{")?;
    let end = inner.iter().position(|byte| *byte == b'}')?;
    Some((&inner[..end], &inner[end + 1..]))
}

/// The bucket that a block's key belongs to. `None` if the key is not that of a block with records of blobs.
pub fn bucket_of_block(key: &[u8]) -> Option<&[u8]> {
    let (bucket, rest) = owner_of(key)?;
    matches!(rest.first(), Some(b'o' | b'p' | b'u' | b'v')).then_some(bucket)
}

/// The name that an entry of the block with this key stands for, in a message.
pub fn name_in_block(key: &[u8], entry: &[u8]) -> String {
    let is_version = owner_of(key).is_some_and(|(_, rest)| rest.starts_with(b"v"));
    match split_version_entry(entry).filter(|_| is_version) {
        Some((name, _)) => format!("{} (an earlier version)", String::from_utf8_lossy(&name)),
        None => String::from_utf8_lossy(entry).into_owned(),
    }
}

/// Whether this key in the database of names belongs to a bucket, not to an access key.
pub fn is_of_bucket(key: &[u8]) -> bool {
    owner_of(key).is_some_and(|(owner, _)| !is_access_key(owner))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::slot_of;

    #[test]
    fn names_of_buckets_are_those_of_s3() {
        for name in ["abc", "a-b", "a.b", "0-0", &"a".repeat(63)] {
            assert!(is_bucket_name(name.as_bytes()), "{name}");
        }
        for name in ["", "ab", "-ab", "ab.", "aBc", "a}c", "a/c", &"a".repeat(64)] {
            assert!(!is_bucket_name(name.as_bytes()), "{name}");
        }
    }

    #[test]
    fn versions_are_ordered_by_name_and_then_newest_first() {
        let names: [&[u8]; 6] = [b"a", b"a\0", b"a\0\0", b"a\0\xff", b"a\x01", b"a\xff"];
        let versions = names.iter().flat_map(|name| [u64::MAX, 256, 1, 0].map(|number| (name.to_vec(), number)));
        let entries: Vec<_> = versions.clone().map(|(name, number)| version_entry(&name, number)).collect();
        assert!(entries.is_sorted());
        assert!(entries.iter().filter_map(|entry| split_version_entry(entry)).eq(versions));
    }

    #[test]
    fn all_keys_of_a_bucket_are_in_its_slot() {
        let lists = [List::Blobs(b"photos"), List::Parts(b"photos", BlobFileId([b'}'; 16])), List::Uploads(b"photos")];
        let blocks = lists.map(|list| list.block_key(b"a{x}b"));
        for key in [bucket_key(b"photos"), settings_key(b"photos"), body_key(b"photos", 7)].iter().chain(&blocks) {
            assert_eq!(slot_of(key), slot_of(b"photos"));
        }
        assert_eq!(owner_of(&bucket_key(b"photos")), Some((&b"photos"[..], &b"b"[..])));
        assert!(blocks.is_sorted() && blocks.iter().all(|key| is_of_bucket(key)));
        for name in ["LARDER0123456789", "5LPIYB2NV0B6LM2FQ3ZK", "Abc"] {
            assert!(!is_of_bucket(&access_key_key(name.as_bytes())));
        }
        assert!(!is_access_key(b"minioadmin") && !is_access_key(b"A{}"));
    }
}
