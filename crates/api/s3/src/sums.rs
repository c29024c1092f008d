//! Checksums of objects: MD5 for the ETag, and the one that the client has chosen.
//!
//! Kept with the object as `CRC32 base64 FULL_OBJECT`, or `COMPOSITE` for an upload in parts whose checksum is that of the
//! parts' checksums. Those of the parts are kept beside it, if there are not too many.

use base::checksum::Crc64;
use base::hex;
use md5::{Digest, Md5};
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256};
use s3s::dto::Checksum;
use s3s::{S3Result, s3_error};
use service::blob_io::upload::Checksummer;

/// Most bytes of the checksums of parts that an object keeps: those of 45 parts with SHA-256, or of 227 with CRC-32. The
/// other properties need room, too.
pub const PART_SUMS_BYTES_MAX: usize = 2 << 10;

/// A checksum that S3 knows.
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

    /// Whether the checksum of a whole follows from those of its parts.
    pub fn is_joined(self) -> bool {
        matches!(self, Algorithm::Crc32 | Algorithm::Crc32c | Algorithm::Crc64Nvme)
    }

    fn hasher(self) -> ChecksumHasher {
        let mut hasher = ChecksumHasher::default();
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

/// What a client says about the checksum of a body.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    pub md5: Option<String>,
    pub algorithm: Option<Algorithm>,
    /// In base64. `None` if it follows the body, or if the server is to compute it.
    pub value: Option<String>,
}

/// What an object or a part keeps of its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    pub algorithm: Algorithm,
    pub value: String,
    pub is_composite: bool,
}

impl Kept {
    pub fn text(&self) -> String {
        let kind = if self.is_composite { "COMPOSITE" } else { "FULL_OBJECT" };
        format!("{} {} {kind}", self.algorithm.name(), self.value)
    }

    pub fn read(text: &str) -> Option<Kept> {
        let mut words = text.split(' ');
        let algorithm = Algorithm::named(words.next()?)?;
        Some(Kept { algorithm, value: words.next()?.to_owned(), is_composite: words.next()? == "COMPOSITE" })
    }
}

/// Computes the checksums of a body while it is received.
pub struct BodySums {
    md5: Md5,
    chosen: Option<(Algorithm, ChecksumHasher)>,
}

impl Checksummer for BodySums {
    fn update(&mut self, bytes: &[u8]) {
        Digest::update(&mut self.md5, bytes);
        if let Some((_, hasher)) = &mut self.chosen {
            hasher.update(bytes);
        }
    }
}

impl BodySums {
    pub fn new(wanted: &Wanted) -> BodySums {
        BodySums { md5: Md5::new(), chosen: wanted.algorithm.map(|algorithm| (algorithm, algorithm.hasher())) }
    }

    /// MD5 in hexadecimal digits, and the chosen checksum.
    ///
    /// # Errors
    /// They are not what the client says. `trailer` is what followed the body.
    pub fn check(self, wanted: &Wanted, trailer: Option<String>) -> S3Result<(String, Option<Kept>)> {
        let md5: [u8; 16] = self.md5.finalize().into();
        if let Some(said) = &wanted.md5 {
            let said = base::base64::decode(said.trim().as_bytes()).filter(|sum| sum.len() == md5.len());
            if said.ok_or_else(|| s3_error!(InvalidDigest))? != md5 {
                return Err(s3_error!(BadDigest, "the body is not the one that Content-MD5 describes"));
            }
        }
        let kept = self.chosen.map(|(algorithm, hasher)| {
            let value = value_of(hasher.finalize(), algorithm);
            Kept { algorithm, value, is_composite: false }
        });
        if let (Some(kept), Some(said)) = (&kept, wanted.value.clone().or(trailer))
            && kept.value != said
        {
            return Err(s3_error!(
                BadDigest,
                "the {} of the body is not the one that the client says",
                kept.algorithm.name()
            ));
        }
        Ok((hex::encode(&md5), kept))
    }
}

/// The ETag of an upload whose parts have these ETags.
pub fn joined_etag<'e>(etags: impl Iterator<Item = &'e str>) -> Option<String> {
    let (mut md5, mut count) = (Md5::new(), 0);
    for etag in etags {
        Digest::update(&mut md5, hex::decode(etag.as_bytes())?);
        count += 1;
    }
    Some(format!("{}-{count}", hex::encode(&md5.finalize())))
}

/// The checksum of an upload whose parts have these, each with its length. `None` if a part has none of this algorithm.
pub fn joined<'p>(
    algorithm: Algorithm,
    is_composite: bool,
    parts: impl Iterator<Item = (Option<&'p Kept>, u64)>,
) -> Option<Kept> {
    let (mut all, mut count, mut crc) = (Vec::new(), 0, None);
    for (kept, bytes) in parts {
        let kept = kept.filter(|kept| kept.algorithm == algorithm)?;
        let sum = base::base64::decode(kept.value.as_bytes())?;
        crc = Some(crc.map_or_else(|| number(&sum), |before| joined_crc(algorithm, before, number(&sum), bytes)));
        all.extend(sum);
        count += 1;
    }
    let value = if is_composite {
        format!("{}-{count}", algorithm.sum(&all))
    } else {
        let width = if algorithm == Algorithm::Crc64Nvme { 8 } else { 4 };
        base::base64::encode(&crc?.to_be_bytes()[8 - width..])
    };
    Some(Kept { algorithm, value, is_composite })
}

/// The checksums of parts, to be kept with the object. `None` if a part has none, or if there are too many.
pub fn sums_text<'p>(parts: impl Iterator<Item = Option<&'p Kept>>) -> Option<String> {
    let values: Option<Vec<&str>> = parts.map(|kept| Some(&*kept?.value)).collect();
    Some(values?.join(" ")).filter(|text| text.len() <= PART_SUMS_BYTES_MAX)
}

fn number(sum: &[u8]) -> u64 {
    sum.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn joined_crc(algorithm: Algorithm, first: u64, second: u64, second_bytes: u64) -> u64 {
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
        for algorithm in Algorithm::ALL.into_iter().filter(|algorithm| algorithm.is_joined()) {
            let kept = |bytes| Kept { algorithm, value: algorithm.sum(bytes), is_composite: false };
            let (one, two) = (kept(&first), kept(&second));
            let parts = [(Some(&one), first.len() as u64), (Some(&two), second.len() as u64)];
            assert_eq!(joined(algorithm, false, parts.into_iter()), Some(kept(&whole)), "{algorithm:?}");
            assert_eq!(Kept::read(&one.text()), Some(one));
        }
        assert_eq!(joined(Algorithm::Sha1, true, [(None, 1)].into_iter()), None);
    }

    #[test]
    fn checksums_of_many_parts_are_not_kept() {
        let kept = Kept { algorithm: Algorithm::Crc32, value: Algorithm::Crc32.sum(b"a"), is_composite: true };
        let text = |count| sums_text(std::iter::repeat_n(Some(&kept), count));
        assert_eq!(text(2), Some(format!("{0} {0}", kept.value)));
        assert_eq!((text(227).is_some(), text(228)), (true, None));
        assert_eq!(sums_text([Some(&kept), None].into_iter()), None);
    }

    #[test]
    fn the_etag_of_parts_is_that_of_s3() {
        let etags = ["d41d8cd98f00b204e9800998ecf8427e"];
        assert_eq!(joined_etag(etags.into_iter()).as_deref(), Some("59adb24ef3cdbe0297f05b395827453f-1"));
    }
}
