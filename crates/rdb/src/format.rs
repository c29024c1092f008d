//! Identifies a payload: type bytes, versions and the footer.
//!
//! Footer, little-endian: `version:u16 crc64:u64`; the checksum covers everything before itself.
//!
//! Up to version 11 Redis and Valkey agree. Redis continued with 12, Valkey with 80, and both gave types from 22 on
//! their own meanings. So a type byte has a meaning only together with the version.
//!
//! From version 13 on, data that modules of Redis attached to the key may come before the type (`key_meta.rs`).
//!
//! In a whole RDB file a checksum of zero means "not computed". Here it does not: RESTORE refuses it in Redis, too.

use crate::DumpError;
use crate::crc64::crc64;
use crate::file::key_meta;
use std::ops::RangeInclusive;

/// Versions of Redis. 7.4 to 8.4 write 12, 8.6 writes 13, 8.8 writes 14, 8.10 writes 15 and 8.12 writes 17.
pub(crate) const VERSIONS_REDIS: RangeInclusive<u16> = 1..=17;
/// Versions of Valkey since it has its own. 9.0 and 9.1 write 80, 9.2 writes 81.
pub(crate) const VERSIONS_VALKEY: RangeInclusive<u16> = 80..=81;
const VERSION_VALKEY_9_0: u16 = 80;
pub(crate) const VERSION_REDIS_8_8: u16 = 14;
pub(crate) const VERSION_REDIS_8_6: u16 = 13;
pub(crate) const VERSION_REDIS_7_4: u16 = 12;
pub(crate) const VERSION_REDIS_7_2: u16 = 11;
pub(crate) const VERSION_REDIS_7_0: u16 = 10;

const VERSION_BYTES: usize = 2;
const CRC_BYTES: usize = 8;

/// Whether to check a payload's checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Checksum {
    /// Refuse the payload if it is wrong.
    Verify,
    /// Ignore it.
    Skip,
}

/// Distinguishes encodings for which Redis and Valkey use the same byte.
const OF_REDIS: u16 = 0x100;

/// The encoding of a body. The lower byte is its type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub(crate) enum Encoding {
    String = 0,
    List = 1,
    Set = 2,
    SortedSetText = 3,
    Hash = 4,
    SortedSet = 5,
    Module = 7,
    HashZipmap = 9,
    ListZiplist = 10,
    SetIntset = 11,
    SortedSetZiplist = 12,
    HashZiplist = 13,
    ListQuicklist = 14,
    StreamV1 = 15,
    HashListpack = 16,
    SortedSetListpack = 17,
    ListQuicklist2 = 18,
    StreamV2 = 19,
    SetListpack = 20,
    StreamV3 = 21,
    /// Valkey 9: each field with its own expiry.
    HashExpiring = 22,
    /// Release candidates of Redis 7.4: as `HashMetadata`, but expiry times are absolute.
    HashMetadataCandidate = OF_REDIS + 22,
    /// Release candidates of Redis 7.4: as `HashListpackEx`, without the earliest expiry.
    HashListpackExCandidate = OF_REDIS + 23,
    /// Redis 7.4: expiries relative to the earliest.
    HashMetadata = 24,
    /// Redis 7.4: triples in a listpack.
    HashListpackEx = 25,
    /// Redis 8.6: ids that identify repeated entries of a producer.
    StreamV4 = 26,
    /// Redis 8.8: pending entries that belong to no consumer.
    StreamV5 = 27,
    /// Redis 8.10: its own names, and values in a listpack.
    HashTemplateListpack = 29,
    /// Redis 8.10, in files only: names of a template, and values in a listpack.
    HashTemplateListpackRef = 30,
    /// Redis 8.10: its own names, and values one by one.
    HashTemplateArray = 31,
    /// Redis 8.10, in files only: names of a template, and values one by one.
    HashTemplateArrayRef = 32,
    /// Redis 8.12: a string of bits, compressed.
    Bitmap = 33,
    /// Redis 8.12: members and their expiries in a listpack.
    SetListpackEx = 34,
    /// Redis 8.12: members with expiries relative to the earliest.
    SetMetadata = 35,
}

/// Encodings that only Redis has, each with its first version.
const REDIS_OWN: [(Encoding, u16); 13] = [
    (Encoding::HashMetadataCandidate, 12),
    (Encoding::HashListpackExCandidate, 12),
    (Encoding::HashMetadata, 12),
    (Encoding::HashListpackEx, 12),
    (Encoding::StreamV4, 13),
    (Encoding::StreamV5, 14),
    (Encoding::HashTemplateListpack, 15),
    (Encoding::HashTemplateListpackRef, 15),
    (Encoding::HashTemplateArray, 15),
    (Encoding::HashTemplateArrayRef, 15),
    (Encoding::Bitmap, 17),
    (Encoding::SetListpackEx, 17),
    (Encoding::SetMetadata, 17),
];
/// Encodings that only Valkey has, each with its first version.
const VALKEY_OWN: [(Encoding, u16); 1] = [(Encoding::HashExpiring, VERSION_VALKEY_9_0)];

impl Encoding {
    /// The encoding of type `byte` in a payload of `version`; `None` if this release does not know it.
    pub(crate) fn decode(byte: u8, version: u16) -> Option<Self> {
        use Encoding as E;
        const COMMON: [Encoding; 20] = [
            E::String,
            E::List,
            E::Set,
            E::SortedSetText,
            E::Hash,
            E::SortedSet,
            E::Module,
            E::HashZipmap,
            E::ListZiplist,
            E::SetIntset,
            E::SortedSetZiplist,
            E::HashZiplist,
            E::ListQuicklist,
            E::StreamV1,
            E::HashListpack,
            E::SortedSetListpack,
            E::ListQuicklist2,
            E::StreamV2,
            E::SetListpack,
            E::StreamV3,
        ];
        let own: &[(Encoding, u16)] = match version {
            _ if VERSIONS_REDIS.contains(&version) => &REDIS_OWN,
            _ if VERSIONS_VALKEY.contains(&version) => &VALKEY_OWN,
            _ => &[],
        };
        let own = own.iter().filter(|(_, since)| *since <= version).map(|(encoding, _)| encoding);
        COMMON.iter().chain(own).copied().find(|encoding| encoding.byte() == byte)
    }

    /// The type byte.
    pub(crate) fn byte(self) -> u8 {
        self as u16 as u8
    }

    /// The version to write with an encoding: the oldest one whose readers know it, but at least that of Redis 7.0. So
    /// older servers can restore whatever they support.
    pub(crate) fn version(self) -> u16 {
        match self {
            Encoding::HashExpiring => VERSION_VALKEY_9_0,
            Encoding::HashMetadata => VERSION_REDIS_7_4,
            Encoding::StreamV5 => VERSION_REDIS_8_8,
            Encoding::StreamV4 => VERSION_REDIS_8_6,
            Encoding::StreamV3 => VERSION_REDIS_7_2,
            _ => VERSION_REDIS_7_0,
        }
    }
}

/// Which versions of payloads are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Versions {
    /// Those that this release knows.
    Known,
    /// Any. An unknown version may still use types that all versions have.
    Any,
}

impl Versions {
    fn allows(self, version: u16) -> bool {
        self == Versions::Any || VERSIONS_REDIS.contains(&version) || VERSIONS_VALKEY.contains(&version)
    }
}

/// Splits a payload into the part before its footer, and its version.
pub(crate) fn split_footer(payload: &[u8], checksum: Checksum, versions: Versions) -> Result<(&[u8], u16), DumpError> {
    let (covered, crc) = payload.split_last_chunk::<CRC_BYTES>().ok_or(DumpError::VersionOrChecksum)?;
    let (value, version) = covered.split_last_chunk::<VERSION_BYTES>().ok_or(DumpError::VersionOrChecksum)?;
    let version = u16::from_le_bytes(*version);
    if !versions.allows(version) {
        return Err(DumpError::VersionOrChecksum);
    }
    if checksum == Checksum::Verify && crc64(covered) != u64::from_le_bytes(*crc) {
        return Err(DumpError::VersionOrChecksum);
    }
    Ok((value, version))
}

/// Splits a payload into its encoding and its body. Data that modules attached to the key is skipped, if it may be.
pub(crate) fn open(payload: &[u8], checksum: Checksum, versions: Versions) -> Result<(Encoding, &[u8]), DumpError> {
    let (value, version) = split_footer(payload, checksum, versions)?;
    let value = key_meta::skip(value, version)?;
    let (byte, body) = value.split_first().ok_or(DumpError::BadFormat("payload has no type"))?;
    let encoding = Encoding::decode(*byte, version).ok_or(DumpError::BadFormat("type is not known"))?;
    Ok((encoding, body))
}

/// Appends a whole payload to `out`: the type, what `body` writes, and the footer.
pub(crate) fn put_payload(out: &mut Vec<u8>, encoding: Encoding, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.push(encoding.byte());
    body(out);
    put_footer_of(out, start, encoding.version());
}

/// Appends the footer of a payload that begins at `start`, with a version that Redis 7.0 can read.
pub(crate) fn put_footer(out: &mut Vec<u8>, start: usize) {
    put_footer_of(out, start, VERSION_REDIS_7_0);
}

fn put_footer_of(out: &mut Vec<u8>, start: usize, version: u16) {
    out.extend_from_slice(&version.to_le_bytes());
    let crc = crc64(&out[start..]);
    out.extend_from_slice(&crc.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(payload: &[u8], checksum: Checksum) -> Result<(Encoding, &[u8]), DumpError> {
        super::open(payload, checksum, Versions::Known)
    }

    #[test]
    fn every_type_byte_means_one_encoding_or_none_in_each_version() {
        #[rustfmt::skip]
        let versions = [
            (0, vec![]), (1, vec![]), (11, vec![]), (12, vec![22, 23, 24, 25]), (13, vec![22, 23, 24, 25, 26]),
            (14, vec![22, 23, 24, 25, 26, 27]), (15, vec![22, 23, 24, 25, 26, 27, 29, 30, 31, 32]),
            (17, vec![22, 23, 24, 25, 26, 27, 29, 30, 31, 32, 33, 34, 35]), (18, vec![]), (79, vec![]), (80, vec![22]),
            (81, vec![22]), (82, vec![]), (222, vec![]),
        ];
        for (version, own) in versions {
            for byte in 0..=u8::MAX {
                let known = byte < 22 && !matches!(byte, 6 | 8) || own.contains(&byte);
                assert_eq!(Encoding::decode(byte, version).map(Encoding::byte), known.then_some(byte));
            }
        }
    }

    #[test]
    fn only_known_versions_and_true_checksums_open() {
        let mut whole = Vec::new();
        put_payload(&mut whole, Encoding::String, |out| out.extend_from_slice(b"\x03bar"));
        assert_eq!(open(&whole, Checksum::Verify), Ok((Encoding::String, &b"\x03bar"[..])));
        for cut in 0..whole.len() {
            assert_eq!(open(&whole[..cut], Checksum::Verify), Err(DumpError::VersionOrChecksum));
        }
        for flip in 0..whole.len() * 8 {
            let mut bent = whole.clone();
            bent[flip / 8] ^= 1 << (flip % 8);
            assert_eq!(open(&bent, Checksum::Verify), Err(DumpError::VersionOrChecksum));
        }
        for version in 0..=u16::MAX {
            let covered = [&b"\x00\x03bar"[..], &version.to_le_bytes()].concat();
            let payload = [&covered[..], &crc64(&covered).to_le_bytes()].concat();
            assert_eq!(open(&payload, Checksum::Verify).is_ok(), matches!(version, 1..=17 | 80 | 81), "{version}");
            assert!(super::open(&payload, Checksum::Verify, Versions::Any).is_ok(), "{version}");
        }
    }

    #[test]
    fn a_checksum_of_zero_is_refused_unless_it_is_skipped() {
        let payload = b"\x00\x03bar\x0b\x00\0\0\0\0\0\0\0\0";
        assert_eq!(open(payload, Checksum::Verify), Err(DumpError::VersionOrChecksum));
        assert!(open(payload, Checksum::Skip).is_ok());
    }
}
