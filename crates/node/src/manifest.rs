//! The file `MANIFEST`, which describes a data directory.
//!
//! ```text
//! magic:8 format:u32 partition_count:u16 features:u16 node_id:16 created_ms:i64 crc:u32     44 bytes
//! ```
//! Little-endian; crc is CRC-32C of the bytes before it. Written when the directory is created, as format 1 without
//! features, and again when a feature is first used, as format 2. So a directory without features opens in releases that
//! know only format 1. Those releases refuse format 2 as *newer*, not as damaged, because the length is the same.

use base::checksum::crc32c;
use base::ids::PARTITION_COUNT_MAX;
use base::{Reader, TimeMs, Truncated};

/// The file's name in the data directory.
pub const MANIFEST_PATH: &str = "MANIFEST";
/// The latest directory format this release writes.
pub const FORMAT: u32 = 2;
/// The format of a directory that uses no feature.
const FORMAT_PLAIN: u32 = 1;
const MAGIC: [u8; 8] = *b"LARDERMF";
const MANIFEST_BYTES: usize = 44;

/// What a directory uses that earlier releases do not know. Bits are never used again; `docs/format.md` lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Features(u16);

/// Defines a constant for each row, [`Features::NEGOTIATED`], and the names that operators see.
macro_rules! negotiated_features {
    ($($(#[$doc:meta])* $constant:ident = $bit:literal, $name:literal;)*) => {
        impl Features {
            $($(#[$doc])* pub const $constant: Features = Features($bit);)*
            /// The features that a cluster uses only after `larder cluster upgrade`; see [`crate::features`].
            pub const NEGOTIATED: Features = Features(0 $(| $bit)*);
            const NAMES: &[(Features, &str)] = &[$((Features::$constant, $name)),*];
        }
    };
}

// Each change of a journal or wire format adds a row.
negotiated_features! {
    /// Databases may have shards of their own.
    SHARDS = 8, "shards";
    /// Members may store only their share of the blob files.
    BLOB_PLACEMENT = 32, "blob-placement";
    /// The journal may contain the catalog, which has the users of all nodes.
    CATALOG = 64, "catalog";
    /// Every connection between members carries the cluster ID and the number of the member that opens it.
    PEER_IDENTITY = 256, "peer-identity";
    /// Members compare their clocks over connections of their own.
    CLOCK_EXCHANGE = 512, "clock-exchange";
    /// Forwarded clients are sent in frames, so that commands about a node run on the node that the client connected to.
    FRAMED_FORWARDING = 1024, "framed-forwarding";
    /// The leader compares its data with the other members'.
    REPLICA_DIGESTS = 2048, "replica-digests";
    /// The AMQP topology may contain further exchange types, policy keys and policy patterns.
    AMQP_EXTENSIONS = 4096, "amqp-extensions";
    /// The AMQP topology is in hidden storage, with a mark for each declared queue.
    AMQP_STORAGE = 8192, "amqp-storage";
    /// There may be named virtual hosts, and AMQP policies may apply to exchanges.
    AMQP_VHOSTS = 16384, "amqp-vhosts";
    /// Several queues may refer to one stored message body.
    SHARED_BODIES = 32768, "shared-bodies";
}

impl Features {
    /// Nothing: every release opens the directory.
    pub const NONE: Features = Features(0);
    /// The directory is a member's of a cluster: records are shown only once they are committed.
    pub const CLUSTER: Features = Features(1);
    /// There are queues, or have been.
    pub const QUEUES: Features = Features(2);
    /// There are buckets, or have been.
    pub const BLOBS: Features = Features(4);
    /// Everything that this release knows.
    const KNOWN: Features =
        Features(Features::CLUSTER.0 | Features::QUEUES.0 | Features::BLOBS.0 | Features::NEGOTIATED.0);

    /// The features with these bits, which may include some that this release does not know.
    pub const fn from_bits(bits: u16) -> Features {
        Features(bits)
    }

    /// The bits, as they are stored and sent.
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// The names of the negotiated features among these.
    pub fn names(self) -> Vec<&'static str> {
        Features::NAMES.iter().filter(|(feature, _)| self.has(*feature)).map(|(_, name)| *name).collect()
    }

    /// These, except for `others`.
    #[must_use]
    pub fn without(self, others: Features) -> Features {
        Features(self.0 & !others.0)
    }

    /// Both these and `others`.
    #[must_use]
    pub fn with(self, others: Features) -> Features {
        Features(self.0 | others.0)
    }

    /// Whether all of `others` are among these.
    pub fn has(self, others: Features) -> bool {
        self.0 & others.0 == others.0
    }
}

/// The contents of `MANIFEST`: the identity, partition count and features of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// Partitions, fixed for the life of the directory.
    pub partition_count: u16,
    /// Features that the directory uses.
    pub features: Features,
    /// A random number that tells nodes apart.
    pub node_id: [u8; 16],
    /// When the directory was created.
    pub created: TimeMs,
}

/// Why a manifest is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Some bytes are not as they were written.
    Damaged,
    /// A later release wrote it.
    Format(u32),
    /// It names features that this release does not know: a later release wrote it. The bits of those.
    Features(u16),
}

impl Manifest {
    /// The file's bytes.
    ///
    /// # Panics
    /// When the partitions would not divide the slots evenly. Nothing is written then, because no later start could
    /// read it.
    pub fn encode(&self) -> Vec<u8> {
        assert!(self.partition_count.is_power_of_two(), "configuration refuses other counts");
        let format = if self.features == Features::NONE { FORMAT_PLAIN } else { FORMAT };
        let mut out = Vec::with_capacity(MANIFEST_BYTES);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&format.to_le_bytes());
        out.extend_from_slice(&self.partition_count.to_le_bytes());
        out.extend_from_slice(&self.features.0.to_le_bytes());
        out.extend_from_slice(&self.node_id);
        out.extend_from_slice(&self.created.0.to_le_bytes());
        let crc = crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(out.len(), MANIFEST_BYTES, "the layout above is the layout written");
        out
    }

    /// Reads the file's bytes.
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
            let (partition_count, features) = (reader.u16()?, Features(reader.u16()?));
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
        if !Features::KNOWN.has(features) {
            return Err(Refusal::Features(features.0 & !Features::KNOWN.0));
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

    /// As a later release may write it.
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
        for features in [Features::NONE, Features::CLUSTER] {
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
        assert_eq!(Manifest::decode(&with_words(2, 0b1_0111)), Err(Refusal::Features(0b1_0000)));
    }
}
