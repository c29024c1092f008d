//! The file `MANIFEST`, which describes a data directory, and the table of features.
//!
//! ```text
//! magic:8 format:u32 partition_count:u16 features:u16 node_id:16 created_ms:i64 crc:u32     44 bytes
//! ```
//! Integers are little-endian, `features` is a [feature word](replication::pack_features), and `crc` is the CRC-32C of the bytes
//! before it. A new directory has format 1 and no features, so every release opens it. The first feature makes it format 2.
//!
//! Invariant: the length never changes. Earlier releases report any other length as damage, and a member with a damaged
//! manifest sets its data aside.
//!
//! Deliberately not here: when a feature is accepted and enabled ([`crate::node::features`]).

use base::checksum::crc32c;
use base::ids::PARTITION_COUNT_MAX;
use base::{Reader, TimeMs, Truncated};
use replication::{pack_features, unpack_features};
use std::fmt;

/// The file's name in the data directory.
pub const MANIFEST_PATH: &str = "MANIFEST";
/// The latest directory format this release writes.
pub const FORMAT: u32 = 2;
/// The format of a directory that uses no feature.
const FORMAT_PLAIN: u32 = 1;
const MAGIC: [u8; 8] = *b"LARDERMF";
const MANIFEST_BYTES: usize = 44;

/// A set of features: formats that earlier releases cannot read. Feature `n` is bit `n - 1`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u64);

/// Defines a constant for each row, [`Features::NEGOTIATED`], and the names that operators see.
macro_rules! negotiated_features {
    ($($(#[$doc:meta])* $constant:ident = $number:literal, $name:literal;)*) => {
        impl Features {
            $($(#[$doc])* pub const $constant: Features = Features::numbered($number);)*
            /// The features that a cluster uses only after `larder cluster upgrade`; see [`crate::node::features`].
            pub const NEGOTIATED: Features = Features(0 $(| Features::$constant.0)*);
            const NAMES: &[(Features, &str)] = &[$((Features::$constant, $name)),*];
        }
    };
}

// Each change of a journal or wire format appends a row with the next number, up to 64. A row is never removed. The bit of
// number 5 is the flag for further features, and number 8 is reserved.
negotiated_features! {
    /// Databases may have shards of their own.
    SHARDS = 4, "shards";
    /// Members may store only their share of the blob files.
    BLOB_PLACEMENT = 6, "blob-placement";
    /// The journal may contain the catalog, which has the users of all nodes.
    CATALOG = 7, "catalog";
    /// Every connection between members carries the cluster ID and the number of the member that opens it.
    PEER_IDENTITY = 9, "peer-identity";
    /// Members compare their clocks over connections of their own.
    CLOCK_EXCHANGE = 10, "clock-exchange";
    /// Forwarded clients are sent in frames, so that commands about a node run on the node that the client connected to.
    FRAMED_FORWARDING = 11, "framed-forwarding";
    /// The leader compares its data with the other members'.
    REPLICA_DIGESTS = 12, "replica-digests";
    /// The AMQP topology may contain further exchange types, policy keys and policy patterns.
    AMQP_EXTENSIONS = 13, "amqp-extensions";
    /// The AMQP topology is in hidden storage, with a mark for each declared queue.
    AMQP_STORAGE = 14, "amqp-storage";
    /// There may be named virtual hosts, and AMQP policies may apply to exchanges.
    AMQP_VHOSTS = 15, "amqp-vhosts";
    /// Several queues may refer to one stored message body.
    SHARED_BODIES = 16, "shared-bodies";
    /// The journal and the checkpoints may contain pages of collections, and the journal compressed records.
    PAGES = 17, "pages";
    /// The replicas of a node share a log and their connections to other nodes.
    BATCHING = 18, "batching";
    /// Nodes exchange their subscription counts, and any node serves shard channels.
    MESSAGES = 19, "messages";
    /// Transactions may span the shards of a spread database, whose catalogs then have their intents and records.
    TRANSACTIONS = 20, "transactions";
    /// Keys may hold JSON documents and Bloom filters.
    JSON_BLOOM = 21, "json-bloom";
    /// The journal and the checkpoints may contain transfers, deltas of pages, paged strings, and spilled hashes with expiring fields.
    LARGE_VALUES = 22, "large-values";
    /// Checkpoints may have key files.
    KEY_FILES = 23, "key-files";
    /// The journal may contain the receipts of calls, and nodes ask each other for them.
    RECEIPTS = 24, "receipts";
    /// Sessions stay on the node of their client, and outlive a change of leader.
    FAILOVER = 25, "failover";
    /// Transactions across shards lock single keys, may include the blobs of shard 0, and run scripts with undeclared keys.
    WIDE_TRANSACTIONS = 26, "wide-transactions";
    /// Streams may have idempotent producers, and a replica of Redis may mark keys as stale.
    REDIS_8 = 27, "redis-8";
    /// Users may have RabbitMQ's tags and permissions. The AMQP topology may contain negative delivery limits and consumer timeouts.
    AMQP_PERMISSIONS = 28, "amqp-permissions";
    /// Buckets may have versioning and object lock, and so earlier versions, delete markers and locks.
    BLOB_VERSIONS = 29, "blob-versions";
    /// Users may have policies for the S3 API. Policies may test the client's address and TLS. An access key may have `.`, `@` and `+`.
    USER_POLICIES = 30, "user-policies";
    /// Access keys may have options, and users may have groups. Policies may have `Null`, `aws:Referer` and `${aws:userid}`.
    SERVICE_ACCOUNTS = 31, "service-accounts";
    /// A primary refuses writes if it is demoted, or finds a fence in its archive. A single node's versions may have any raise.
    FENCES = 32, "fences";
    /// The database of the libraries may have the definitions and aliases of search indexes.
    SEARCH = 33, "search";
}

const _: () = assert!(
    Features::from_word(Features::KNOWN.word()).0 == Features::KNOWN.0,
    "a feature word can only store consecutive numbers"
);

impl Features {
    /// The empty set: every release opens the directory.
    pub const NONE: Features = Features(0);
    /// The directory belongs to a cluster member, so only committed records are applied.
    pub const CLUSTER: Features = Features::numbered(1);
    /// The directory has or had queues.
    pub const QUEUES: Features = Features::numbered(2);
    /// The directory has or had buckets.
    pub const BLOBS: Features = Features::numbered(3);
    /// All features of this release.
    const KNOWN: Features =
        Features(Features::CLUSTER.0 | Features::QUEUES.0 | Features::BLOBS.0 | Features::NEGOTIATED.0);

    const fn numbered(number: u32) -> Features {
        Features(1 << (number - 1))
    }

    /// The features with these bits, which may include some that this release does not know.
    pub const fn from_bits(bits: u64) -> Features {
        Features(bits)
    }

    /// One bit for each feature. Files and messages have [`Features::word`] instead.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Decodes a feature word, which may have features that this release does not know.
    pub const fn from_word(word: u16) -> Features {
        Features(unpack_features(word))
    }

    /// Encodes the set as a [feature word](replication::pack_features).
    pub const fn word(self) -> u16 {
        pack_features(self.0)
    }

    /// The names of the negotiated features in the set.
    pub fn names(self) -> Vec<&'static str> {
        Features::NAMES.iter().filter(|(feature, _)| self.has(*feature)).map(|(_, name)| *name).collect()
    }

    /// The features in the set that this release does not know, if there are any.
    pub fn unknown(self) -> Option<Features> {
        Some(self.without(Features::KNOWN)).filter(|unknown| *unknown != Features::NONE)
    }

    /// The set without `others`.
    #[must_use]
    pub fn without(self, others: Features) -> Features {
        Features(self.0 & !others.0)
    }

    /// The union with `others`.
    #[must_use]
    pub fn with(self, others: Features) -> Features {
        Features(self.0 | others.0)
    }

    /// Whether the set has all of `others`.
    #[inline]
    pub fn has(self, others: Features) -> bool {
        self.0 & others.0 == others.0
    }
}

/// Identifies features whose names are unknown: the first 16 by their bits, and further ones by their numbers.
impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = Some(self.0 as u16).filter(|bits| *bits != 0).map(|bits| format!("{bits:#06x}"));
        let further = (u16::BITS + 1..=u64::BITS).filter(|number| self.has(Features::numbered(*number)));
        let parts: Vec<_> = bits.into_iter().chain(further.map(|number| format!("number {number}"))).collect();
        f.write_str(&parts.join(", "))
    }
}

/// The contents of `MANIFEST`: the identity, partition count and features of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The number of partitions. It never changes.
    pub partition_count: u16,
    /// Features that the directory uses.
    pub features: Features,
    /// A random ID of the node.
    pub node_id: [u8; 16],
    /// When the directory was created.
    pub created: TimeMs,
}

/// Why a manifest is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The file is corrupt.
    Damaged,
    /// A later release wrote the file in this format.
    Format(u32),
    /// The directory needs these features of a later release.
    Features(Features),
}

impl Manifest {
    /// Encodes the file.
    ///
    /// # Panics
    /// If the partition count is not a power of two. No node could open such a directory.
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.partition_count.is_power_of_two(), "configuration refuses other counts");
        let format = if self.features == Features::NONE { FORMAT_PLAIN } else { FORMAT };
        let mut out = Vec::with_capacity(MANIFEST_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&format.to_le_bytes());
        out.extend_from_slice(&self.partition_count.to_le_bytes());
        out.extend_from_slice(&self.features.word().to_le_bytes());
        out.extend_from_slice(&self.node_id);
        out.extend_from_slice(&self.created.0.to_le_bytes());
        let crc = crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(out.len(), MANIFEST_BYTES, "the layout above is the layout written");
        out
    }

    /// Decodes the file.
    ///
    /// # Errors
    /// A byte differs from what `encode` wrote, or a later release wrote the file.
    pub fn decode(bytes: &[u8]) -> Result<Manifest, Refusal> {
        if bytes.len() != MANIFEST_BYTES || !bytes.starts_with(&MAGIC) {
            return Err(Refusal::Damaged);
        }
        let (covered, crc) = bytes.split_at(MANIFEST_BYTES - 4);
        if crc != crc32c(covered).to_le_bytes() {
            return Err(Refusal::Damaged);
        }
        let read = || -> Result<(u32, Manifest), Truncated> {
            let mut reader = Reader::new(&covered[MAGIC.len()..]);
            let format = reader.u32()?;
            let (partition_count, features) = (reader.u16()?, Features::from_word(reader.u16()?));
            let (node_id, created) = (reader.array()?, TimeMs(reader.u64()? as i64));
            Ok((format, Manifest { partition_count, features, node_id, created }))
        };
        let (format, manifest) = read().map_err(|_| Refusal::Damaged)?;
        let (count, features) = (manifest.partition_count, manifest.features);
        match format {
            FORMAT_PLAIN if features != Features::NONE => return Err(Refusal::Damaged),
            FORMAT_PLAIN | FORMAT => {}
            later => return Err(Refusal::Format(later)),
        }
        if let Some(unknown) = features.unknown() {
            return Err(Refusal::Features(unknown));
        }
        if !count.is_power_of_two() || PARTITION_COUNT_MAX < count {
            return Err(Refusal::Damaged);
        }
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain() -> Manifest {
        let (node_id, created) = ([7; 16], TimeMs(1_700_000_000_000));
        Manifest { partition_count: 64, features: Features::NONE, node_id, created }
    }

    /// A manifest as a later release may write it.
    fn with_words(format: u32, features: u16) -> Vec<u8> {
        let mut bytes = plain().encode();
        bytes[8..12].copy_from_slice(&format.to_le_bytes());
        bytes[14..16].copy_from_slice(&features.to_le_bytes());
        let crc = crc32c(&bytes[..40]);
        bytes[40..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    #[test]
    fn it_reads_back_and_every_flipped_bit_and_cut_is_refused() {
        for features in [Features::NONE, Features::CLUSTER, Features::KNOWN] {
            let manifest = Manifest { features, ..plain() };
            let bytes = manifest.encode();
            assert_eq!(Manifest::decode(&bytes), Ok(manifest));
            for bit in 0..bytes.len() * 8 {
                let mut bent = bytes.clone();
                bent[bit / 8] ^= 1 << (bit % 8);
                assert!(Manifest::decode(&bent).is_err(), "bit {bit}");
            }
            for cut in 0..bytes.len() {
                assert!(Manifest::decode(&bytes[..cut]).is_err());
            }
        }
    }

    #[test]
    fn a_directory_without_features_is_written_as_the_first_release_did() {
        let bytes = plain().encode();
        assert_eq!(bytes[8..16], [1, 0, 0, 0, 64, 0, 0, 0]);
        let member = Manifest { features: Features::NONE.with(Features::CLUSTER), ..plain() };
        assert_eq!(member.encode()[8..16], [2, 0, 0, 0, 64, 0, 1, 0]);
    }

    #[test]
    fn every_negotiated_feature_has_a_bit_of_its_own() {
        let mut taken = Features::CLUSTER.with(Features::QUEUES).with(Features::BLOBS);
        for (feature, name) in Features::NAMES {
            assert!(feature.0.is_power_of_two() && !taken.has(*feature), "{name}");
            assert_eq!(feature.names(), [*name]);
            taken = taken.with(*feature);
        }
        assert_eq!(taken, Features::KNOWN);
    }

    #[test]
    fn what_a_later_release_wrote_is_newer_and_not_damaged() {
        assert_eq!(Manifest::decode(&with_words(3, 0)), Err(Refusal::Format(3)));
        assert_eq!(Manifest::decode(&with_words(2, 0b1_0111)), Err(Refusal::Features(Features(0b1_0000))));
        assert_eq!(Manifest::decode(&with_words(2, 0b1000_0111)), Err(Refusal::Features(Features(0b1000_0000))));
    }

    #[test]
    fn the_first_16_features_are_written_as_earlier_releases_did() {
        let manifest = Manifest { features: Features(Features::KNOWN.0 & 0xffff), ..plain() };
        assert_eq!(manifest.encode(), with_words(2, 0xff6f));
        let bits: Vec<u64> = Features::NAMES.iter().map(|(feature, _)| feature.0).collect();
        assert_eq!(bits[..11], [8, 32, 64, 256, 512, 1024, 2048, 4096, 8192, 16384, 32768]);
    }

    #[test]
    fn the_next_feature_keeps_the_length_and_is_refused_as_newer() {
        let number = Features::KNOWN.0.ilog2() + 2;
        let next = Features::numbered(number);
        let bytes = Manifest { features: Features::KNOWN.with(next), ..plain() }.encode();
        assert_eq!(bytes, with_words(2, u16::from_le_bytes([0x7f, number as u8 - 16])));
        assert_eq!(Manifest::decode(&bytes), Err(Refusal::Features(next)));
        assert!(matches!(Manifest::decode(&with_words(2, 0xff7f)), Err(Refusal::Features(_))));
    }

    #[test]
    fn unknown_features_are_shown_as_bits_or_numbers() {
        assert_eq!(Features(0x80).to_string(), "0x0080");
        assert_eq!(Features(0x1_0000).to_string(), "number 17");
        assert_eq!(Features(0x6_0080).to_string(), "0x0080, number 18, number 19");
    }
}
