//! Checksums of objects: MD5 for the ETag, and the one that the client has chosen.
//!
//! The checksum is stored with the object as `CRC32 base64 FULL_OBJECT`, or with `COMPOSITE` for a multipart upload
//! whose checksum covers the parts' checksums. These are stored, too, unless there are too many.

use crate::errors::WithDetail;
use base::checksum::Crc64;
use base::hex;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256};
use s3s::dto::Checksum;
use s3s::{S3Result, s3_error};
use service::blob_io::Md5;
use service::blob_io::upload::Checksummer;

/// Maximum bytes of part checksums that an object stores: 45 parts with SHA-256, or 227 with CRC-32. The other
/// properties need room, too.
pub const PART_CHECKSUMS_BYTES_MAX: usize = 2 << 10;

/// A checksum algorithm of S3.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    const ALL: [Algorithm; 5] =
        [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme, Algorithm::Sha1, Algorithm::Sha256];

    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Crc32 => "CRC32",
            Algorithm::Crc32c => "CRC32C",
            Algorithm::Crc64Nvme => "CRC64NVME",
            Algorithm::Sha1 => "SHA1",
            Algorithm::Sha256 => "SHA256",
        }
    }

    pub fn named(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name))
    }

    /// The algorithm of a header such as `x-amz-checksum-crc32`.
    pub fn of_header(header: &str) -> Option<Algorithm> {
        header.trim().to_ascii_lowercase().strip_prefix("x-amz-checksum-").and_then(Algorithm::named)
    }

    /// Whether the checksum of an object can be computed from those of its parts.
    pub fn is_combinable(self) -> bool {
        matches!(self, Algorithm::Crc32 | Algorithm::Crc32c | Algorithm::Crc64Nvme)
    }

    fn hasher(self) -> Box<ChecksumHasher> {
        let mut hasher = Box::<ChecksumHasher>::default();
        match self {
            Algorithm::Crc32 => hasher.crc32 = Some(Crc32::new()),
            Algorithm::Crc32c => hasher.crc32c = Some(Crc32c::new()),
            Algorithm::Crc64Nvme => hasher.crc64nvme = Some(Crc64Nvme::new()),
            Algorithm::Sha1 => hasher.sha1 = Some(Sha1::new()),
            Algorithm::Sha256 => hasher.sha256 = Some(Sha256::new()),
        }
        hasher
    }

    /// The checksum of these bytes, in base64.
    pub fn sum(self, bytes: &[u8]) -> String {
        let mut hasher = self.hasher();
        hasher.update(bytes);
        value_of(hasher.finalize(), self)
    }
}

fn value_of(sums: Checksum, algorithm: Algorithm) -> String {
    let value = match algorithm {
        Algorithm::Crc32 => sums.checksum_crc32,
        Algorithm::Crc32c => sums.checksum_crc32c,
        Algorithm::Crc64Nvme => sums.checksum_crc64nvme,
        Algorithm::Sha1 => sums.checksum_sha1,
        Algorithm::Sha256 => sums.checksum_sha256,
    };
    value.expect("it was computed")
}

/// The checksums that a client states or requests for a body.
#[derive(Clone, Debug, Default)]
pub struct ExpectedChecksums {
    pub md5: Option<String>,
    pub algorithm: Option<Algorithm>,
    /// In base64. `None` if it follows the body, or if the server is to compute it.
    pub value: Option<String>,
}

/// The checksum that is stored with an object or a part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredChecksum {
    pub algorithm: Algorithm,
    pub value: String,
    pub is_composite: bool,
}

impl StoredChecksum {
    pub fn text(&self) -> String {
        let kind = if self.is_composite { "COMPOSITE" } else { "FULL_OBJECT" };
        format!("{} {} {kind}", self.algorithm.name(), self.value)
    }

    pub fn read(text: &str) -> Option<StoredChecksum> {
        let mut fields = text.split(' ');
        let algorithm = Algorithm::named(fields.next()?)?;
        Some(StoredChecksum {
            algorithm,
            value: fields.next()?.to_owned(),
            is_composite: fields.next()? == "COMPOSITE",
        })
    }
}

/// Computes the checksums of a body while it is received.
pub struct BodyHasher {
    md5: Md5,
    chosen: Option<(Algorithm, Box<ChecksumHasher>)>,
}

impl Checksummer for BodyHasher {
    fn md5(&mut self) -> Option<&mut Md5> {
        Some(&mut self.md5)
    }

    fn update_others(&mut self, bytes: &[u8]) {
        if let Some((_, hasher)) = &mut self.chosen {
            hasher.update(bytes);
        }
    }
}

impl BodyHasher {
    pub fn new(wanted: &ExpectedChecksums) -> BodyHasher {
        BodyHasher { md5: Md5::new(), chosen: wanted.algorithm.map(|algorithm| (algorithm, algorithm.hasher())) }
    }

    /// MD5 in hexadecimal digits, and the chosen checksum.
    ///
    /// # Errors
    /// A checksum differs from the client's. `trailer` is the checksum that followed the body.
    pub fn check(
        self,
        wanted: &ExpectedChecksums,
        trailer: Option<String>,
    ) -> S3Result<(String, Option<StoredChecksum>)> {
        let md5 = self.md5.finish();
        if let Some(stated) = &wanted.md5 {
            let decoded = base::base64::decode(stated.trim().as_bytes()).filter(|sum| sum.len() == md5.len());
            if decoded.ok_or_else(|| s3_error!(InvalidDigest).with("Content-MD5", stated))? != md5 {
                let error = s3_error!(BadDigest, "the body is not the one that Content-MD5 describes");
                return Err(error.with("ExpectedDigest", stated).with("CalculatedDigest", base::base64::encode(&md5)));
            }
        }
        let checksum = self.chosen.map(|(algorithm, hasher)| {
            let value = value_of(hasher.finalize(), algorithm);
            StoredChecksum { algorithm, value, is_composite: false }
        });
        if let (Some(checksum), Some(stated)) = (&checksum, wanted.value.clone().or(trailer))
            && checksum.value != stated
        {
            return Err(s3_error!(
                BadDigest,
                "the {} of the body is not the one that the client says",
                checksum.algorithm.name()
            ));
        }
        Ok((hex::encode(&md5), checksum))
    }
}

/// The ETag of an upload whose parts have these ETags.
pub fn multipart_etag<'e>(etags: impl Iterator<Item = &'e str>) -> Option<String> {
    let (mut md5, mut count) = (Md5::new(), 0);
    for etag in etags {
        md5.update(&hex::decode(etag.as_bytes())?);
        count += 1;
    }
    // Without parts, it is the ETag of any empty object.
    let sum = hex::encode(&md5.finish());
    Some(if count == 0 { sum } else { format!("{sum}-{count}") })
}

/// The checksum of an upload whose parts have these, each with its length. `None` if a part has none of this algorithm.
pub fn combine<'p>(
    algorithm: Algorithm,
    is_composite: bool,
    parts: impl Iterator<Item = (Option<&'p StoredChecksum>, u64)>,
) -> Option<StoredChecksum> {
    let (mut all, mut count, mut crc) = (Vec::new(), 0, None);
    for (checksum, bytes) in parts {
        let checksum = checksum.filter(|checksum| checksum.algorithm == algorithm)?;
        let sum = base::base64::decode(checksum.value.as_bytes())?;
        crc = Some(crc.map_or_else(|| number(&sum), |before| combine_crc(algorithm, before, number(&sum), bytes)));
        all.extend(sum);
        count += 1;
    }
    let value = if is_composite {
        format!("{}-{count}", algorithm.sum(&all))
    } else {
        let width = if algorithm == Algorithm::Crc64Nvme { 8 } else { 4 };
        base::base64::encode(&crc?.to_be_bytes()[8 - width..])
    };
    Some(StoredChecksum { algorithm, value, is_composite })
}

/// The checksums of parts, to be kept with the object. `None` if a part has none, or if there are too many.
pub fn part_checksums_text<'p>(parts: impl Iterator<Item = Option<&'p StoredChecksum>>) -> Option<String> {
    let values: Option<Vec<&str>> = parts.map(|checksum| Some(&*checksum?.value)).collect();
    Some(values?.join(" ")).filter(|text| text.len() <= PART_CHECKSUMS_BYTES_MAX)
}

fn number(sum: &[u8]) -> u64 {
    sum.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn combine_crc(algorithm: Algorithm, first: u64, second: u64, second_bytes: u64) -> u64 {
    match algorithm {
        Algorithm::Crc32 => base::checksum::crc32_joined(first as u32, second as u32, second_bytes).into(),
        Algorithm::Crc32c => base::checksum::crc32c_joined(first as u32, second as u32, second_bytes).into(),
        _ => Crc64::joined(first, second, second_bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_of_parts_give_that_of_the_whole() {
        let (first, second) = (vec![b'a'; 70_000], vec![b'b'; 12_345]);
        let whole = [&first[..], &second].concat();
        for algorithm in Algorithm::ALL.into_iter().filter(|algorithm| algorithm.is_combinable()) {
            let checksum = |bytes| StoredChecksum { algorithm, value: algorithm.sum(bytes), is_composite: false };
            let (one, two) = (checksum(&first), checksum(&second));
            let parts = [(Some(&one), first.len() as u64), (Some(&two), second.len() as u64)];
            assert_eq!(combine(algorithm, false, parts.into_iter()), Some(checksum(&whole)), "{algorithm:?}");
            assert_eq!(StoredChecksum::read(&one.text()), Some(one));
        }
        assert_eq!(combine(Algorithm::Sha1, true, [(None, 1)].into_iter()), None);
    }

    #[test]
    fn checksums_of_many_parts_are_not_kept() {
        let checksum =
            StoredChecksum { algorithm: Algorithm::Crc32, value: Algorithm::Crc32.sum(b"a"), is_composite: true };
        let text = |count| part_checksums_text(std::iter::repeat_n(Some(&checksum), count));
        assert_eq!(text(2), Some(format!("{0} {0}", checksum.value)));
        assert_eq!((text(227).is_some(), text(228)), (true, None));
        assert_eq!(part_checksums_text([Some(&checksum), None].into_iter()), None);
    }

    #[test]
    fn the_etag_of_parts_is_that_of_s3() {
        let etags = ["d41d8cd98f00b204e9800998ecf8427e"];
        assert_eq!(multipart_etag(etags.into_iter()).as_deref(), Some("59adb24ef3cdbe0297f05b395827453f-1"));
    }
}
