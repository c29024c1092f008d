//! The cluster configuration: the file `MEMBERS`, and configuration changes.
//!
//! ```text
//! magic:8 format:u32=1 shard:u16 zero:u16 cluster:16 hash_seed:u64 index:u64 last_id:u64
//! count:varint (id:u64 role:u8 address_bytes:varint address)* crc:u32
//! ```
//! Little-endian; crc is CRC-32C of what precedes it. The file is rewritten whenever a change is applied, before its entry
//! is compacted away. A change in an entry is `1:u8 id:u64 role:u8 address_bytes:varint address`, `2:u8 id:u64` or
//! `4:u8 features:u16 next_id:u64`. Number 3 is reserved.
//!
//! Invariant: member IDs ascend and are never reused. `last_id` is the largest ID ever assigned.

use base::Reader;
use base::checksum::crc32c;
use base::codec::{put_bytes, put_varint};
use std::fmt;

/// The file's name in the data directory.
pub const MEMBERS_PATH: &str = "MEMBERS";
/// The shard field of every frame and file. It is always 0.
pub(crate) const SHARD: u16 = 0;
/// Longest address.
pub const ADDRESS_BYTES_MAX: usize = 1024;
const MAGIC: [u8; 8] = *b"LARDERMB";
const FORMAT: u32 = 1;
const CRC_BYTES: usize = 4;
const CHANGE_SET: u8 = 1;
const CHANGE_REMOVE: u8 = 2;
const CHANGE_ENABLE: u8 = 4;

/// The ID of a member. IDs start at 1 and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a cluster. It is chosen at random when the cluster is formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterId(pub [u8; 16]);

/// Whether a member counts for majorities.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Role {
    /// It votes. An entry is committed when a majority of the voters has stored it.
    Voter = 1,
    /// It receives the log while it catches up, but does not vote or count for majorities.
    Learner = 2,
    /// It has no log and does not count: it only stores blob files and forwards clients.
    Storage = 3,
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its ID.
    pub id: MemberId,
    /// Whether it votes.
    pub role: Role,
    /// The address at which the other members reach it. Opaque here; at most 1 KiB.
    pub address: String,
}

/// A configuration change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Add a member (first as a learner, once it has a snapshot), change its role, or change its address.
    Set(Member),
    /// Remove a member permanently.
    Remove(MemberId),
    /// Enable features that every member has accepted. The members stay the same.
    Enable {
        /// Their bits. Opaque here.
        features: u64,
        /// [`Members::next_id`] when the members were asked. If it has changed, a node that was not asked has joined.
        next_id: MemberId,
    },
}

/// A file or a configuration change is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damaged(pub &'static str);

impl fmt::Display for Damaged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl std::error::Error for Damaged {}

/// The cluster configuration, as stored in `MEMBERS`: the ID, role and address of every member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// The seed with which all members hash keys ([`values::hasher::seed`]), so that a SCAN cursor stays valid after
    /// a failover.
    ///
    /// [`values::hasher::seed`]: https://docs.rs/keyspace
    pub hash_seed: u64,
    /// The log index of the last configuration change.
    pub(crate) index: u64,
    last_id: u64,
    list: Vec<Member>,
}

impl Members {
    /// The configuration of a new cluster. `list` may be in any order.
    ///
    /// # Panics
    /// If two members have the same ID, or none is a voter.
    pub fn new(cluster: ClusterId, hash_seed: u64, mut list: Vec<Member>) -> Members {
        list.sort_by_key(|member| member.id);
        assert!(list.windows(2).all(|pair| pair[0].id < pair[1].id), "every member has a number of its own");
        assert!(list.iter().any(|member| member.role == Role::Voter), "somebody must vote");
        let last_id = list.last().map_or(0, |member| member.id.0);
        Members { cluster, hash_seed, index: 0, last_id, list }
    }

    /// The configuration of a new cluster that consists of `survivor` alone, after a majority was lost permanently.
    /// `cluster` is a new ID, so that the other members can rejoin only with a snapshot of the survivor. If there are
    /// several survivors, rescue only the one with the greatest [`crate::Driver::last`]. Committed writes that it lacks
    /// are lost. See also [`Members::ignoring_changes_through`].
    ///
    /// # Errors
    /// The survivor is not a member.
    pub fn rescue(&self, survivor: MemberId, cluster: ClusterId) -> Result<Members, Damaged> {
        let member = self.get(survivor).ok_or(Damaged("the survivor is not among the members"))?;
        let list = vec![Member { role: Role::Voter, ..member.clone() }];
        Ok(Members { cluster, list, ..self.clone() })
    }

    /// As [`Members::rescue`], for a survivor that continues as `only`, under a new ID.
    #[must_use]
    pub fn replace_all(&self, only: Member, cluster: ClusterId) -> Members {
        Members { cluster, last_id: self.last_id.max(only.id.0), list: vec![only], ..self.clone() }
    }

    /// This list, such that the configuration changes in the log up to the entry `index` are never applied. After a rescue,
    /// they could bring back a lost voter.
    #[must_use]
    pub fn ignoring_changes_through(self, index: u64) -> Members {
        Members { index: self.index.max(index), ..self }
    }

    /// As [`Members::rescue`], for several survivors that keep their IDs. The log that they continue ends with the entry
    /// `index`, and its configuration changes are ignored.
    ///
    /// # Panics
    /// As [`Members::new`].
    #[must_use]
    pub fn rescue_all(&self, survivors: Vec<Member>, cluster: ClusterId, index: u64) -> Members {
        let new = Members::new(cluster, self.hash_seed, survivors);
        Members { index, last_id: self.last_id.max(new.last_id), ..new }
    }

    /// All members, ordered by ID.
    pub fn list(&self) -> &[Member] {
        &self.list
    }

    /// The member with this ID.
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.list.iter().find(|member| member.id == id)
    }

    /// The role of the member with this ID.
    pub fn role(&self, id: MemberId) -> Option<Role> {
        self.get(id).map(|member| member.role)
    }

    /// The members that have a copy of the log, or are to get one.
    pub fn replicas(&self) -> impl Iterator<Item = &Member> {
        self.list.iter().filter(|member| member.role != Role::Storage)
    }

    /// Whether the member `me`, which has this list and no log, may install a snapshot whose list is `theirs`.
    pub fn accepts_snapshot(&self, me: MemberId, theirs: &Members) -> bool {
        self.cluster == theirs.cluster && self.index <= theirs.index && theirs.role(me) == Some(Role::Learner)
    }

    /// This list, with another role for one member. See [`Role::Storage`].
    #[must_use]
    pub fn with_role(mut self, id: MemberId, role: Role) -> Members {
        self.list.iter_mut().filter(|member| member.id == id).for_each(|member| member.role = role);
        self
    }

    /// The ID for the next new member, larger than any assigned so far.
    pub fn next_id(&self) -> MemberId {
        MemberId(self.last_id + 1)
    }

    /// Whether this ID belonged to a member that was removed.
    pub fn was_removed(&self, id: MemberId) -> bool {
        id.0 <= self.last_id && self.get(id).is_none()
    }

    pub(crate) fn ids(&self, role: Role) -> Vec<u64> {
        self.list.iter().filter(|member| member.role == role).map(|member| member.id.0).collect()
    }

    /// Applies the configuration change of the entry `index`.
    pub(crate) fn apply(&mut self, change: &Change, index: u64) {
        assert!(self.index < index, "changes are applied once, in order");
        self.index = index;
        let (Change::Set(Member { id, .. }) | Change::Remove(id)) = change else { return };
        self.last_id = self.last_id.max(id.0);
        self.list.retain(|member| member.id != *id);
        if let Change::Set(member) = change {
            let at = self.list.partition_point(|other| other.id < member.id);
            self.list.insert(at, member.clone());
        }
    }

    /// Encodes the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&FORMAT.to_le_bytes());
        out.extend_from_slice(&SHARD.to_le_bytes());
        out.extend_from_slice(&[0; 2]);
        out.extend_from_slice(&self.cluster.0);
        for number in [self.hash_seed, self.index, self.last_id] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        put_varint(&mut out, self.list.len() as u64);
        self.list.iter().for_each(|member| put_member(&mut out, member));
        out.extend_from_slice(&crc32c(&out).to_le_bytes());
        out
    }

    /// Decodes the file.
    ///
    /// # Errors
    /// The bytes differ from what `encode` wrote.
    pub fn decode(bytes: &[u8]) -> Result<Members, Damaged> {
        let covered = covered(bytes, MAGIC, FORMAT)?;
        read_members(&mut Reader::new(covered)).ok_or(Damaged("the list of members is not as it was written"))
    }
}

/// Verifies a file's checksum, magic, format and shard. Returns the bytes between these header fields and the checksum.
pub(crate) fn covered(bytes: &[u8], magic: [u8; 8], format: u32) -> Result<&[u8], Damaged> {
    let covered_bytes = bytes.len().checked_sub(CRC_BYTES).ok_or(Damaged("the file is too short"))?;
    let (covered, crc) = bytes.split_at(covered_bytes);
    if !covered.starts_with(&magic) || crc != crc32c(covered).to_le_bytes() {
        return Err(Damaged("the checksum does not hold"));
    }
    let mut reader = Reader::new(&covered[magic.len()..]);
    if reader.u32() != Ok(format) {
        return Err(Damaged("a later release wrote the file"));
    }
    if reader.u16() != Ok(SHARD) || reader.u16() != Ok(0) {
        return Err(Damaged("the file belongs to a shard that this release does not know"));
    }
    Ok(reader.rest())
}

fn read_members(reader: &mut Reader<'_>) -> Option<Members> {
    let cluster = ClusterId(reader.array().ok()?);
    let (hash_seed, index, last_id) = (reader.u64().ok()?, reader.u64().ok()?, reader.u64().ok()?);
    let count = reader.varint().ok()?;
    let list: Option<Vec<Member>> = (0..count).map(|_| read_member(reader)).collect();
    reader.is_empty().then_some(Members { cluster, hash_seed, index, last_id, list: list? })
}

fn put_member(out: &mut Vec<u8>, member: &Member) {
    out.extend_from_slice(&member.id.0.to_le_bytes());
    out.push(member.role as u8);
    put_bytes(out, member.address.as_bytes());
}

fn read_member(reader: &mut Reader<'_>) -> Option<Member> {
    let id = MemberId(reader.u64().ok()?);
    let role = match reader.u8().ok()? {
        1 => Role::Voter,
        2 => Role::Learner,
        3 => Role::Storage,
        _ => return None,
    };
    let address = String::from_utf8(reader.bytes().ok()?.to_vec()).ok()?;
    (address.len() <= ADDRESS_BYTES_MAX).then_some(Member { id, role, address })
}

impl Change {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            Change::Set(member) => {
                out.push(CHANGE_SET);
                put_member(&mut out, member);
            }
            Change::Remove(id) => {
                out.push(CHANGE_REMOVE);
                out.extend_from_slice(&id.0.to_le_bytes());
            }
            Change::Enable { features, next_id } => {
                out.push(CHANGE_ENABLE);
                out.extend_from_slice(&crate::pack_features(*features).to_le_bytes());
                out.extend_from_slice(&next_id.0.to_le_bytes());
            }
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Change> {
        let mut reader = Reader::new(bytes);
        let change = match reader.u8().ok()? {
            CHANGE_SET => Change::Set(read_member(&mut reader)?),
            CHANGE_REMOVE => Change::Remove(MemberId(reader.u64().ok()?)),
            CHANGE_ENABLE => Change::Enable {
                features: crate::unpack_features(reader.u16().ok()?),
                next_id: MemberId(reader.u64().ok()?),
            },
            _ => return None,
        };
        reader.is_empty().then_some(change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, role: Role) -> Member {
        Member { id: MemberId(id), role, address: format!("host-{id}:7379") }
    }

    fn members() -> Members {
        Members::new(ClusterId([9; 16]), 77, vec![member(2, Role::Voter), member(1, Role::Learner)])
    }

    #[test]
    fn the_file_reads_back_and_every_flipped_bit_and_cut_is_refused() {
        let mut members = members();
        members.apply(&Change::Remove(MemberId(1)), 12);
        let bytes = members.encode();
        assert_eq!(Members::decode(&bytes), Ok(members));
        for bit in 0..bytes.len() * 8 {
            let mut bent = bytes.clone();
            bent[bit / 8] ^= 1 << (bit % 8);
            assert!(Members::decode(&bent).is_err(), "bit {bit}");
        }
        for cut in 0..bytes.len() {
            assert!(Members::decode(&bytes[..cut]).is_err());
        }
    }

    #[test]
    fn changes_read_back_and_every_cut_is_refused() {
        let enable = Change::Enable { features: 256, next_id: MemberId(4) };
        for change in [Change::Set(member(3, Role::Learner)), Change::Remove(MemberId(7)), enable] {
            let bytes = change.encode();
            assert_eq!(Change::decode(&bytes), Some(change));
            assert!((0..bytes.len()).all(|cut| Change::decode(&bytes[..cut]).is_none()));
        }
    }

    #[test]
    fn further_features_do_not_change_the_length_of_a_change() {
        for (features, word) in [(0xff68, [0x68, 0xff]), (0x3_ff00, [0x10, 0x02])] {
            let change = Change::Enable { features, next_id: MemberId(7) };
            assert_eq!(change.encode(), [4, word[0], word[1], 7, 0, 0, 0, 0, 0, 0, 0]);
            assert_eq!(Change::decode(&change.encode()), Some(change));
        }
    }

    #[test]
    fn the_number_of_a_removed_member_is_never_used_again() {
        let mut members = members();
        members.apply(&Change::Set(member(3, Role::Learner)), 4);
        members.apply(&Change::Remove(MemberId(3)), 5);
        assert_eq!(members.next_id(), MemberId(4));
        assert!(members.was_removed(MemberId(3)));
        assert!(!members.was_removed(MemberId(4)));
        assert_eq!(members.ids(Role::Voter), [2]);
    }
}
