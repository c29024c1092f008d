//! What a survivor has: a log for each of its replicas, and blob files.
//!
//! Invariant: nothing here changes or locks the directory, so a server may be using it.

use super::codec::{fields, io_error};
use super::history::History;
use crate::backup::Error;
use crate::data_dir;
use crate::exit_status::exit_of;
use crate::layout::{RETIRED_PATH, member_in, replica_dirs};
use crate::offline::log_end;
use base::BlobFileId;
use config::exit::Exit;
use net::address::Endpoint;
use node::OpenError;
use node::features::read_enabled;
use node::manifest::Features;
use replication::{FEATURES_PATH, LogEnd, MEMBERS_PATH, MemberId, Members, Role};
use std::path::{Path, PathBuf};

/// One replica of a survivor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// The number of its shard.
    pub shard: u32,
    /// Its number in its group.
    pub member: MemberId,
    /// The members of that group.
    pub members: Members,
    /// `None` if the log cannot be read.
    pub end: Option<LogEnd>,
    /// It was found damaged or rolled back.
    pub is_retired: bool,
    /// It votes, and it leads or follows a leader.
    pub has_leader: bool,
}

fields!(Log: shard, member, members, end, is_retired, has_leader);

/// What a server knows of an open replica.
#[derive(Clone, Copy)]
pub struct OpenLog {
    /// The end of its log.
    pub end: LogEnd,
    /// It leads, or follows a leader.
    pub has_leader: bool,
}

/// A survivor's description of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inventory {
    /// The number of its node.
    pub node: MemberId,
    /// The members of its cluster.
    pub members: Members,
    /// Its former clusters.
    pub history: History,
    /// Where other survivors may be.
    pub contacts: Vec<Endpoint>,
    /// Its replicas. A storage member has none of shard 0.
    pub logs: Vec<Log>,
    /// The shards in its map. Only a running member knows them.
    pub shards: Vec<u32>,
    /// Its cluster is upgraded far enough to have storage members.
    pub allows_storage_members: bool,
    /// It waits to rejoin as a new member, and refuses all changes.
    pub is_rejoining: bool,
    /// The shards of which it has a journal, but no readable VOTE or MEMBERS.
    pub unidentified: Vec<u32>,
}

fields!(Inventory: node, members, history, contacts, logs, shards, allows_storage_members, is_rejoining, unidentified);

impl Inventory {
    /// Reads everything but the logs. Returns `None` unless the directory has the intact identity of a member.
    pub fn without_logs(data_dir: &Path) -> Option<Inventory> {
        let (node, members) = (member_in(data_dir)?, members_in(data_dir)?);
        let history = History::read(data_dir, members.cluster);
        let former_contacts = history.formers.iter().flat_map(|former| former.contacts.iter().cloned());
        Some(Inventory {
            contacts: members.list().iter().filter_map(Endpoint::of).chain(former_contacts).collect(),
            allows_storage_members: features_in(data_dir).is_ok_and(|features| features.has(Features::CATALOG)),
            node,
            members,
            history,
            logs: Vec::new(),
            shards: Vec::new(),
            is_rejoining: false,
            unidentified: Vec::new(),
        })
    }

    /// As [`Inventory::without_logs`], with the logs. It reads those from disk for which `open` returns `None`.
    pub fn read(data_dir: &Path, open: impl Fn(u32) -> Option<OpenLog>) -> Option<Inventory> {
        let mut unidentified = Vec::new();
        let log = |(shard, dir): (u32, PathBuf)| {
            let Some((member, members)) = member_in(&dir).zip(members_in(&dir)) else {
                unidentified.extend(has_journal(&dir).then_some(shard));
                return None;
            };
            let open = open(shard);
            let end = open.map(|open| open.end).or_else(|| log_end(&dir).ok());
            let role = members.role(member);
            // A learner never forgets its leader, because it starts no election.
            let has_leader = role == Some(Role::Voter) && open.is_some_and(|open| open.has_leader);
            let has_log = role != Some(Role::Storage) || end.is_some_and(|end| 0 < end.index);
            let is_retired = dir.join(RETIRED_PATH).exists();
            has_log.then_some(Log { shard, member, members, end, is_retired, has_leader })
        };
        let inventory = Inventory::without_logs(data_dir)?;
        let logs = all_dirs(data_dir).filter_map(log).collect();
        Some(Inventory { logs, unidentified, ..inventory })
    }

    /// Its replica of a shard.
    pub fn log(&self, shard: u32) -> Option<&Log> {
        self.logs.iter().find(|log| log.shard == shard)
    }
}

fn all_dirs(data_dir: &Path) -> impl Iterator<Item = (u32, PathBuf)> {
    std::iter::once((0, data_dir.to_owned())).chain(replica_dirs(data_dir))
}

fn has_journal(dir: &Path) -> bool {
    match std::fs::read_dir(dir.join(journal::JOURNAL_DIR)) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

/// Whether the directory has a journal of any shard.
pub fn has_journals(data_dir: &Path) -> bool {
    all_dirs(data_dir).any(|(_, dir)| has_journal(&dir))
}

fn members_in(dir: &Path) -> Option<Members> {
    Members::decode(&std::fs::read(dir.join(MEMBERS_PATH)).ok()?).ok()
}

pub(super) fn features_in(dir: &Path) -> Result<Features, OpenError> {
    read_enabled(&*data_dir::existing(dir)?, FEATURES_PATH)
}

/// Refuses a directory if a later release has written any of its replicas. Damage is no reason to refuse.
pub fn check_release(data_dir: &Path) -> Result<(), OpenError> {
    for (_, dir) in all_dirs(data_dir) {
        for error in [log_end(&dir).err(), features_in(&dir).err().map(Error::Open)] {
            if let Some(Error::Open(error)) = error
                && exit_of(&error) == Exit::DataDirVersion
            {
                return Err(error);
            }
        }
    }
    Ok(())
}

/// The blob files that shard 0 in this directory refers to. If a server is writing, this may fail or be out of date.
pub fn needed_files(data_dir: &Path) -> Result<Vec<BlobFileId>, OpenError> {
    node::blob_files::needed(&data_dir::existing(data_dir)?, engine::blob_record::files_of)
}

/// The blob files in this directory. Their contents are not verified.
pub fn stored_files(data_dir: &Path) -> Result<Vec<BlobFileId>, OpenError> {
    let store = blobs::Store::new(data_dir::existing(data_dir)?);
    let listed = store.unnamed().and_then(|mut ids| store.each_settled(|id, _| ids.push(id)).map(|()| ids));
    listed.map_err(|error| io_error("list", data_dir, error))
}
