//! The replicas in a data directory or a backup that no server uses: which keys they lack, and their rescue.
//!
//! A rescue gives the replica a member number in a new *era*. So every node can tell the rescued group from the former one.
//!
//! Invariant: a replica of an earlier era, or one that a rescued catalog does not know, is never deleted.

use crate::backup::error::Error;
use crate::backup::read_manifest;
use crate::data_dir;
use crate::layout::{RETIRED_PATH, member_in, replica_dirs};
use base::slot::SLOT_COUNT;
use base::{DB_COUNT, DbId};
use env::{Entropy, RealEntropy};
use keyspace::Share;
use node::OpenError;
use placement::NodeId;
use replication::{ClusterId, LogEnd, MEMBERS_PATH, Member, MemberId, Members, Role, VOTE_PATH, Vote};
use sharding::{ERA_SHIFT, NODE_BITS, era_of, member_on};
use std::fmt;
use std::path::Path;
use std::sync::Arc;

/// An empty file in a replica whose node was rescued. The catalog may be older than the split that has created it.
pub const KEEP_PATH: &str = "KEEP";

/// Slots of a database that no replica in a directory has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The database.
    pub db: DbId,
    first: u16,
    end: u16,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if (self.first, self.end) != (0, SLOT_COUNT) {
            write!(f, "slots {} to {} of ", self.first, self.end - 1)?;
        }
        write!(f, "database {}", self.db.0)
    }
}

/// Lists gaps in a sentence.
pub fn describe_gaps(gaps: &[Gap]) -> String {
    gaps.iter().map(Gap::to_string).collect::<Vec<_>>().join(", ")
}

fn gaps_between(mut shares: Vec<Share>) -> Vec<Gap> {
    shares.sort_by_key(|share| share.first);
    let mut gaps = Vec::new();
    for db in (0..DB_COUNT as u8).map(DbId) {
        let ranges = shares.iter().filter(|share| share.has_db(db)).map(|share| (share.first, share.end));
        let mut covered = 0;
        for (first, end) in ranges.chain([(SLOT_COUNT, SLOT_COUNT)]) {
            gaps.extend((covered < first).then_some(Gap { db, first: covered, end: first }));
            covered = covered.max(end);
        }
    }
    gaps
}

/// The keys that neither shard 0 in `dir` nor any of the replicas there has.
///
/// # Errors
/// A file is damaged or cannot be read, or `dir` is only a replica.
pub fn gaps(dir: &Path) -> Result<Vec<Gap>, Error> {
    let share_in = |dir: &Path| {
        let (disk, manifest) = open_replayed(dir)?;
        Ok::<_, Error>(node::stored_share::read(&disk, &manifest)?)
    };
    if is_replica(dir) {
        return Err(Error::Refused(format!("{}: {NOT_A_NODE}", dir.display())));
    }
    let mut shares = vec![share_in(dir)?];
    for replica in replica_dirs(dir).values().filter(|replica| is_usable(replica)) {
        shares.push(share_in(replica)?);
    }
    Ok(gaps_between(shares))
}

/// Why the directory of a replica cannot be used alone.
pub(crate) const NOT_A_NODE: &str =
    "this is the replica of one shard, and has only a part of the data; name the directory that contains `shards`";

/// Whether `dir` is the replica of a shard other than 0.
pub(crate) fn is_replica(dir: &Path) -> bool {
    member_in(dir).is_some_and(|member| member.0 >> NODE_BITS != 0)
}

/// Whether the replica in `dir` is complete, and not known to be damaged.
pub fn is_usable(dir: &Path) -> bool {
    dir.join(node::manifest::MANIFEST_PATH).exists() && !dir.join(RETIRED_PATH).exists()
}

/// The number of the node to which a data directory belongs.
pub fn node_in(data_dir: &Path) -> Option<NodeId> {
    member_in(data_dir).map(|member| member.0)
}

/// Where the log of a replica ends, in words. Of several survivors, that with the greatest term and then entry has the most.
///
/// # Errors
/// A file is damaged or cannot be read.
pub fn describe_log(dir: &Path) -> Result<String, Error> {
    let end = log_end(dir)?;
    Ok(format!("its log ends with entry {} of term {}", end.index, end.term))
}

/// Reads where the log of a replica ends.
pub(crate) fn log_end(dir: &Path) -> Result<LogEnd, Error> {
    let (disk, manifest) = open_replayed(dir)?;
    Ok(node::blob_files::log_end(&disk, manifest.partition_count)?)
}

/// Opens a directory whose journal is about to be read.
fn open_replayed(dir: &Path) -> Result<(Arc<dyn env::Disk>, node::manifest::Manifest), Error> {
    let (disk, manifest) = (data_dir::existing(dir)?, read_manifest(dir)?);
    node::inspect::replay_shared_log(&*disk)?;
    Ok((disk, manifest))
}

/// Protects all replicas of a node whose shard 0 is about to be rescued.
///
/// # Errors
/// A file cannot be written.
pub fn keep_replicas(data_dir: &Path) -> Result<(), OpenError> {
    replica_dirs(data_dir).values().try_for_each(|dir| write(dir, KEEP_PATH, b""))
}

fn write(dir: &Path, name: &str, bytes: &[u8]) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { op: "write", file: dir.join(name).display().to_string(), source };
    env::write_whole(&*data_dir::existing(dir)?, name, bytes).map_err(failed)
}

/// Makes the replica in `dir` the only member of a new group, on `node`.
///
/// # Errors
/// The directory is in use, damaged, or cannot be written. After a crash in the middle, call it again.
pub fn rescue(dir: &Path, shard: u32, node: NodeId) -> Result<(), OpenError> {
    crate::incoming::settle_incoming(dir)?;
    // A damaged log is repaired after the rescue.
    drop(open_replayed(dir));
    let _lock = data_dir::lock(dir)?;
    let file = |name| dir.join(name).display().to_string();
    let failed = |op, name, source| OpenError::Io { op, file: file(name), source };
    let read = |name| std::fs::read(dir.join(name)).map_err(|source| failed("read", name, source));
    let damaged =
        |name, what: replication::Damaged| OpenError::Corrupt { file: file(name), offset: 0, what: what.to_string() };
    let members = Members::decode(&read(MEMBERS_PATH)?).map_err(|what| damaged(MEMBERS_PATH, what))?;
    let vote = Vote::decode(&read(VOTE_PATH)?).map_err(|what| damaged(VOTE_PATH, what))?;
    let mut group = [0; 16];
    RealEntropy.fill(&mut group).map_err(|source| failed("name", MEMBERS_PATH, source))?;
    let id = member_on(node, MemberId((era_of(members.next_id().0) + 1) << ERA_SHIFT));
    let only = Member { id, role: Role::Voter, address: format!("node {node}, shard {shard}") };
    let mut vote = vote.rescue(ClusterId(group));
    vote.member = id;
    let members = members.ignoring_changes_through(log_end(dir).map_or(0, |end| end.index));
    write(dir, MEMBERS_PATH, &members.replace_all(only, ClusterId(group)).encode())?;
    write(dir, VOTE_PATH, &vote.encode())?;
    match std::fs::remove_file(dir.join(RETIRED_PATH)) {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => Err(failed("remove", RETIRED_PATH, source)),
        _ => Ok(()),
    }
}

/// Moves a replica out of the way, to `set-aside/shard-N`.
pub fn set_aside(data_dir: &Path, dir: &Path, shard: u32) -> std::io::Result<()> {
    let parent = data_dir.join(crate::retirement::SET_ASIDE_DIR);
    let name = |number| if number == 1 { format!("shard-{shard}") } else { format!("shard-{shard}.{number}") };
    let target = (1..u32::MAX).map(|number| parent.join(name(number))).find(|target| !target.exists());
    let target = target.ok_or(std::io::ErrorKind::AlreadyExists)?;
    std::fs::create_dir_all(&parent)?;
    std::fs::rename(dir, &target)?;
    tracing::warn!(shard, "another replica of this shard was rescued; moved this one to {}", target.display());
    [&parent, data_dir].into_iter().chain(dir.parent()).try_for_each(|dir| env::sync_dir(dir).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_name_the_databases_and_slots_that_no_share_has() {
        let whole = Share::of_database(DbId(3), true);
        let (main, upper) = (Share::WHOLE.without(whole), whole.upper_half());
        let gaps = |shares: &[Share]| describe_gaps(&gaps_between(shares.to_vec()));
        assert_eq!(gaps(&[main, Share::NONE]), "database 3");
        assert_eq!(gaps(&[main, upper]), "slots 0 to 8191 of database 3");
        assert_eq!(gaps(&[upper, main, whole.without(upper)]), "");
    }
}
