//! The file `VOTE`: this member's ID, and Raft's persistent state, the current term and the vote in it.
//!
//! ```text
//! magic:8 format:u32=1 shard:u16 zero:u16 cluster:16 member:u64 term:u64 voted_for:u64 crc:u32     60 bytes
//! ```
//! Little-endian; crc is CRC-32C of what precedes it. The file is never copied to another node, because the copy could
//! vote a second time in one term.

use crate::members::{ClusterId, Damaged, MemberId, SHARD, covered};
use base::checksum::crc32c;
use base::{Reader, Truncated};

/// The file's name in the data directory.
pub const VOTE_PATH: &str = "VOTE";
const MAGIC: [u8; 8] = *b"LARDERVT";
const FORMAT: u32 = 1;

/// The contents of `VOTE`: the identity of this member, its current term, and its vote in that term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// This member's ID.
    pub member: MemberId,
    /// The latest term that this member has seen.
    pub(crate) term: u64,
    /// The candidate that it voted for in that term; 0 for none.
    pub(crate) voted_for: u64,
}

impl Vote {
    /// The file of a member that has not voted yet.
    ///
    /// # Panics
    /// If the ID is 0, which means "no member".
    pub fn new(cluster: ClusterId, member: MemberId) -> Vote {
        assert!(member.0 != 0, "members are numbered from 1");
        Vote { cluster, member, term: 0, voted_for: 0 }
    }

    /// The file of a rescued survivor in its new cluster: see [`crate::Members::rescue`].
    #[must_use]
    pub fn rescue(self, cluster: ClusterId) -> Vote {
        Vote { cluster, voted_for: 0, ..self }
    }

    /// Encodes the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&SHARD.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.cluster.0);
        for number in [self.member.0, self.term, self.voted_for] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        out.extend_from_slice(&crc32c(&out).to_le_bytes());
        out
    }

    /// Decodes the file.
    ///
    /// # Errors
    /// The bytes differ from what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Result<Vote, Damaged> {
        let mut reader = Reader::new(covered(bytes, MAGIC, FORMAT)?);
        let read = |reader: &mut Reader<'_>| -> Result<Vote, Truncated> {
            let (cluster, member) = (ClusterId(reader.array()?), MemberId(reader.u64()?));
            Ok(Vote { cluster, member, term: reader.u64()?, voted_for: reader.u64()? })
        };
        let vote = read(&mut reader).map_err(|_| Damaged("the file is too short"))?;
        if reader.is_empty() { Ok(vote) } else { Err(Damaged("the file is too long")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_reads_back_and_every_flipped_bit_and_cut_is_refused() {
        let vote = Vote { term: 12, voted_for: 2, ..Vote::new(ClusterId([9; 16]), MemberId(3)) };
        let bytes = vote.encode();
        assert_eq!(bytes.len(), 60);
        assert_eq!(Vote::decode(&bytes), Ok(vote));
        for bit in 0..bytes.len() * 8 {
            let mut bent = bytes.clone();
            bent[bit / 8] ^= 1 << (bit % 8);
            assert!(Vote::decode(&bent).is_err(), "bit {bit}");
        }
        assert!((0..bytes.len()).all(|cut| Vote::decode(&bytes[..cut]).is_err()));
    }
}
