//! Moves shard 0 of a survivor to the rescued cluster. Its role in the new member list decides how:
//!
//! | role | its log of shard 0 | its number |
//! |---|---|---|
//! | voter | continues | stays |
//! | storage member | is set aside | stays, so its replicas of other shards keep voting |
//! | none | is set aside when it has found the leader | is new, as with `keep-blobs` |
//!
//! Invariants: the file `RESCUE` has the order until it is carried out, and every step can be repeated after a crash. No log
//! and no blob file is deleted.

use super::codec::{fields, io_error, read_file, write_file};
use super::history::{Former, History};
use super::inventory::{Inventory, check_release, features_in, needed_files, stored_files};
use crate::layout::member_in;
use crate::retirement::{MemberFiles, Retirement, remove_durably};
use crate::{backup, data_dir, incoming, offline};
use base::BlobFileId;
use env::{Entropy, RealDisk, RealEntropy};
use net::address::Endpoint;
use node::OpenError;
use node::manifest::{Features, MANIFEST_PATH};
use replication::{FEATURES_PATH, MEMBERS_PATH, MemberId, Members, Role, VOTE_PATH, Vote};
use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

const ORDER_FILE: &str = "RESCUE";
const REASON: &str = "the cluster was rescued with the log of another member";

/// Makes a survivor a member of the rescued cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The members of that cluster.
    pub members: Members,
    /// The clusters before it.
    pub history: History,
    /// Whether the survivor is in `members`. If not, another node may have its number there.
    pub is_listed: bool,
}

fields!(Order: members, history, is_listed);

impl Order {
    /// Stores the order durably for [`Order::carry_out`].
    pub fn store(&self, data_dir: &Path) -> Result<(), OpenError> {
        write_file(data_dir, ORDER_FILE, self)
    }

    /// Carries out the stored order, if there is one. No server may use the directory.
    pub fn carry_out(data_dir: &Path) -> Result<(), OpenError> {
        let Some(order) = read_file::<Order>(data_dir, ORDER_FILE)? else { return Ok(()) };
        check_release(data_dir)?;
        // The following steps load checkpoints, and the first hash fixes the seed of the process.
        values::hasher::seed_once(order.members.hash_seed);
        let me = member_in(data_dir).filter(|_| order.is_listed);
        let leads = me.is_some_and(|me| order.members.role(me) == Some(Role::Voter));
        if leads {
            rescue_alone(data_dir)?;
        }
        let _lock = data_dir::lock(data_dir)?;
        offline::keep_replicas(data_dir)?;
        order.history.write(data_dir)?;
        let changed = match me {
            Some(_) if leads => order.lead(data_dir),
            Some(me) => order.follow(data_dir, me),
            None => order.retirement(data_dir, None).write(data_dir),
        };
        let finished = changed.and_then(|()| remove_durably(data_dir, ORDER_FILE));
        finished.and_then(|()| incoming::install(data_dir)).map_err(|error| io_error("rescue", data_dir, error))?;
        Ok(())
    }

    fn lead(&self, data_dir: &Path) -> io::Result<()> {
        let vote = Vote::decode(&fs::read(data_dir.join(VOTE_PATH))?).map_err(io::Error::other)?;
        let disk = RealDisk::open(data_dir)?;
        env::write_whole(&disk, MEMBERS_PATH, &self.members.encode())?;
        env::write_whole(&disk, VOTE_PATH, &vote.rescue(self.members.cluster).encode())
    }

    /// Prepares the files of a storage member as a snapshot, and then sets the present ones aside.
    fn follow(&self, data_dir: &Path, me: MemberId) -> io::Result<()> {
        let members = self.members.clone().with_role(me, Role::Storage);
        if !incoming::is_complete(data_dir) || incoming::received_members(data_dir).ok().as_ref() != Some(&members) {
            let disk = RealDisk::open(&incoming::begin_copy(data_dir)?)?;
            for name in [MANIFEST_PATH, FEATURES_PATH] {
                env::write_whole(&disk, name, &fs::read(data_dir.join(name))?)?;
            }
            env::write_whole(&disk, MEMBERS_PATH, &members.encode())?;
            env::write_whole(&disk, VOTE_PATH, &Vote::new(members.cluster, me).encode())?;
            incoming::mark_complete(data_dir)?;
        }
        if let Some(kept) = self.retirement(data_dir, Some(me)).set_aside(data_dir)? {
            tracing::warn!(dir = %kept.display(), "{REASON}; the former journal is set aside");
        }
        Ok(())
    }

    fn retirement(&self, data_dir: &Path, member: Option<MemberId>) -> Retirement {
        Retirement {
            reason: REASON.to_owned(),
            cluster: Some(self.members.cluster),
            member,
            address: MemberFiles::read(data_dir).and_then(|files| files.address()),
            contacts: self.members.list().iter().filter_map(Endpoint::of).collect(),
        }
    }
}

/// Makes a stopped member the only one of a new cluster. Returns its ID and the former members; `None` for a single node.
///
/// # Errors
/// The directory is in use, has no keys, or cannot be read or written. After a crash in the middle, call it again.
pub fn rescue_alone(data_dir: &Path) -> Result<Option<(MemberId, Members)>, OpenError> {
    backup::adopt(data_dir)?;
    incoming::settle_incoming(data_dir)?;
    if let Some(Inventory { members, mut history, .. }) = Inventory::without_logs(data_dir) {
        let _lock = data_dir::lock(data_dir)?;
        offline::keep_replicas(data_dir)?;
        let (end, contacts) =
            (offline::log_end(data_dir).ok(), members.list().iter().filter_map(Endpoint::of).collect());
        history.formers.push(Former { cluster: members.cluster, end, contacts, is_left_together: false });
        history.write(data_dir)?;
    }
    let rescued = node::cluster::files::rescue(&data_dir::existing(data_dir)?, &RealEntropy)?;
    if rescued.is_some() {
        backup::raise_versions(data_dir)?;
        note_missing_files(data_dir)?;
        Retirement::remove(data_dir).map_err(|error| io_error("rescue", data_dir, error))?;
    }
    Ok(rescued)
}

/// If the member lacks blob files, marks it as one that stores only a share. Otherwise a survivor that joins later would take
/// its list for complete, and delete the last copies as orphans.
fn note_missing_files(data_dir: &Path) -> Result<(), OpenError> {
    let _lock = data_dir::lock(data_dir)?;
    let stored = BTreeSet::from_iter(stored_files(data_dir).unwrap_or_default());
    let has_all = needed_files(data_dir).is_ok_and(|needed| needed.iter().all(|id| stored.contains(id)));
    if has_all || !features_in(data_dir)?.has(Features::BLOB_PLACEMENT) {
        return Ok(());
    }
    let (store, mut random) = (blobs::Store::new(data_dir::existing(data_dir)?), [0; 16]);
    let prepared = store.resume().and_then(|()| RealEntropy.fill(&mut random));
    prepared
        .and_then(|()| store.enter_placement(BlobFileId(random)))
        .map_err(|error| io_error("rescue", data_dir, error))
}
