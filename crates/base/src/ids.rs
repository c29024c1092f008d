//! Types for numbers that would all be `u64` otherwise, and could be swapped by mistake.

/// Largest number of partitions a data directory may be created with.
pub const PARTITION_COUNT_MAX: u16 = 1024;
/// Partitions of a new data directory by default.
pub const PARTITION_COUNT_DEFAULT: u16 = 64;
/// Numbered databases (`SELECT 0` to `SELECT 15`).
pub const DB_COUNT: usize = 16;

/// Index of a partition, `0..partition_count`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// The partition as an array index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// Index of a numbered database, `0..DB_COUNT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DbId(pub u8);

impl DbId {
    /// The database as an array index.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

/// A partition's counter of batches. Each batch takes the next value, and a key's version is that of the batch that
/// last changed it. Version 0 is "before the first batch". Keys have 48 bits for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub u64);

impl Version {
    /// Largest version an index entry can hold: at a million batches a second in one partition, nine years.
    pub const MAX: Version = Version((1 << 48) - 1);

    /// The version of the batch after this one.
    ///
    /// # Panics
    /// When the 48-bit counter is used up.
    #[must_use]
    pub fn next(self) -> Version {
        assert!(self < Version::MAX, "a partition's version counter must not wrap");
        Version(self.0 + 1)
    }
}

/// Wall-clock milliseconds since the Unix epoch. A command reads the clock once, and its batch carries that time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimeMs(pub i64);

/// The id of a blob file: 128 random bits, so that no two files ever share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlobFileId(pub [u8; 16]);

impl BlobFileId {
    /// Reads what `Display` writes: 32 hexadecimal digits in lower case.
    pub fn parse(text: &[u8]) -> Option<BlobFileId> {
        crate::hex::decode_lower_case(text).map(BlobFileId)
    }
}

impl std::fmt::Display for BlobFileId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&crate::hex::encode(&self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_blob_file_reads_back_and_anything_else_is_refused() {
        let id = BlobFileId(std::array::from_fn(|byte| byte as u8 * 17));
        assert_eq!(id.to_string(), "00112233445566778899aabbccddeeff");
        assert_eq!(BlobFileId::parse(id.to_string().as_bytes()), Some(id));
        for text in ["", "00", "00112233445566778899aabbccddeef", "00112233445566778899AABBCCDDEEFF"] {
            assert_eq!(BlobFileId::parse(text.as_bytes()), None, "{text}");
        }
    }
}
