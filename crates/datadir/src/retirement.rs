//! The data directory of a member that must be replaced, because it was rolled back or is damaged.
//!
//! ```text
//! RETIRED is written ─► the cluster commits the removal ─► the journal moves to set-aside/ ─► a new member's copy is installed
//! ```
//! `RETIRED` is a text file with one `name=value` on each line. It keeps the directory from being opened as its member, and
//! says how to reach the cluster after `MEMBERS` has been moved. Installing the copy removes it.
//!
//! Deliberately not here: talking to the cluster (`replacement`, `enrollment`).
//!
//! Invariant: no file is moved before the removal is committed. Nothing is deleted. Blob files stay in place, and
//! get a hard link beside the journal, because the new member deletes those that its cluster does not know.

use crate::files::link_files;
use env::RealDisk;
use net::address::{Address, Endpoint};
use node::OpenError;
use node::cluster::DAMAGED_PATH;
use node::cluster::files::COPIED_DIRS;
use node::inspect::SALVAGED_PATH;
use node::manifest::{Features, MANIFEST_PATH, Manifest};
use replication::{ClusterId, FEATURES_PATH, MEMBERS_PATH, MemberId, Members, Role, VOTE_PATH, Vote};
use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const MARKER_FILE: &str = "RETIRED";
const BLOBS_DIR: &str = "blobs";
pub(crate) const SET_ASIDE_DIR: &str = "set-aside";

/// What a data directory says about its member. A file that is missing or damaged is `None`.
pub struct MemberFiles {
    vote: Option<Vote>,
    members: Option<Members>,
}

impl MemberFiles {
    /// Returns `None` if the directory shows no sign of having been a member's.
    pub fn read(data_dir: &Path) -> Option<MemberFiles> {
        let [vote, members] = [VOTE_PATH, MEMBERS_PATH].map(|name| fs::read(data_dir.join(name)).ok());
        let manifest = fs::read(data_dir.join(MANIFEST_PATH)).ok().and_then(|bytes| Manifest::decode(&bytes).ok());
        let is_member = manifest.is_some_and(|manifest| manifest.features.has(Features::CLUSTER));
        (is_member || vote.is_some() || members.is_some()).then(|| MemberFiles {
            vote: vote.and_then(|bytes| Vote::decode(&bytes).ok()),
            members: members.and_then(|bytes| Members::decode(&bytes).ok()),
        })
    }

    /// The member's recorded address.
    pub fn address(&self) -> Option<Address> {
        self.members.as_ref()?.get(self.vote?.member)?.address.parse().ok()
    }

    /// Whether the member is known to be the only voter, so that no other member can replace its data.
    pub fn is_sole_voter(&self) -> bool {
        let Some(members) = &self.members else { return false };
        let voters: Vec<_> = members.list().iter().filter(|member| member.role == Role::Voter).collect();
        matches!(voters[..], [voter] if self.vote.is_none_or(|vote| vote.member == voter.id))
    }

    /// Whether the member gives up its data because of `error`. A disk that cannot read may recover, so for that the other voters
    /// must be known to be a majority.
    pub fn retires_for(&self, error: &(dyn Error + 'static)) -> bool {
        let voters = self.members.iter().flat_map(Members::list).filter(|member| member.role == Role::Voter);
        let (own, others): (Vec<_>, Vec<_>) =
            voters.partition(|member| self.vote.is_none_or(|vote| vote.member == member.id));
        (is_damage(error) && !self.is_sole_voter()) || (is_unreadable(error) && own.len() < others.len())
    }

    /// The record that retires this member for `reason`.
    pub fn retirement(&self, reason: &str) -> Retirement {
        let members = self.members.iter().flat_map(Members::list);
        Retirement {
            reason: reason.replace('\n', " "),
            cluster: self.vote.map(|vote| vote.cluster).or(self.members.as_ref().map(|members| members.cluster)),
            member: self.vote.map(|vote| vote.member),
            address: self.address(),
            contacts: members.filter_map(Endpoint::of).collect(),
        }
    }
}

/// A former member, as far as it is known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retirement {
    /// Why it must be replaced.
    pub reason: String,
    /// The ID of the cluster, if the files still had it.
    pub cluster: Option<ClusterId>,
    /// The former number of the member, if the files still had it.
    pub member: Option<MemberId>,
    /// Its former address, if the files still had it.
    pub address: Option<Address>,
    /// Where members of its cluster were.
    pub contacts: BTreeSet<Endpoint>,
}

impl Retirement {
    /// Reads the marker. Returns `None` if the directory has none. Lines that cannot be parsed are ignored.
    pub fn read(data_dir: &Path) -> io::Result<Option<Retirement>> {
        let bytes = match fs::read(data_dir.join(MARKER_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        let mut read = Retirement::default();
        for (name, value) in String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.split_once('=')) {
            match name {
                "reason" => value.clone_into(&mut read.reason),
                "cluster" => read.cluster = base::hex::decode_array(value.as_bytes()).map(ClusterId),
                "member" => read.member = value.parse().ok().map(MemberId),
                "address" => read.address = value.parse().ok(),
                "contact" => read.contacts.extend(value.parse().ok()),
                _ => {}
            }
        }
        Ok(Some(read))
    }

    /// Writes the marker durably.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let mut lines = vec![format!("reason={}\n", self.reason)];
        lines.extend(self.cluster.map(|cluster| format!("cluster={}\n", base::hex::encode(&cluster.0))));
        lines.extend(self.member.map(|member| format!("member={member}\n")));
        lines.extend(self.address.iter().map(|address| format!("address={address}\n")));
        lines.extend(self.contacts.iter().map(|contact| format!("contact={contact}\n")));
        env::write_whole(&RealDisk::open(data_dir)?, MARKER_FILE, lines.concat().as_bytes())
    }

    /// Removes the marker durably, because the directory has become another member's, or has been rescued.
    pub fn remove(data_dir: &Path) -> io::Result<()> {
        remove_durably(data_dir, MARKER_FILE)
    }

    /// Moves the journal and the member's other files to a subdirectory. Returns that, unless there was nothing to move. After a
    /// crash, another call moves the rest.
    pub fn set_aside(&self, data_dir: &Path) -> io::Result<Option<PathBuf>> {
        let files = [FEATURES_PATH, SALVAGED_PATH, MANIFEST_PATH, MEMBERS_PATH, VOTE_PATH];
        let names: Vec<_> = COPIED_DIRS.into_iter().chain(files).filter(|name| data_dir.join(name).exists()).collect();
        if names.is_empty() {
            return Ok(None);
        }
        self.write(data_dir)?;
        let (parent, member) = (data_dir.join(SET_ASIDE_DIR), self.member.map_or(0, |member| member.0));
        let target = (1..=u32::MAX)
            .map(|number| {
                parent.join(if number == 1 { format!("member-{member}") } else { format!("member-{member}.{number}") })
            })
            .find(|target| names.iter().all(|name| !target.join(name).exists()))
            .ok_or(io::ErrorKind::AlreadyExists)?;
        fs::create_dir_all(&target)?;
        sync(&[&parent, data_dir])?;
        if let Err(error) = link_files(&data_dir.join(BLOBS_DIR), &target.join(BLOBS_DIR)) {
            tracing::warn!(%error, "cannot link the blob files to the journal that is set aside");
        }
        for name in names {
            fs::rename(data_dir.join(name), target.join(name))?;
        }
        sync(&[&target, data_dir])?;
        Ok(Some(target))
    }
}

/// Whether the directory has blob files or set-aside files. Then a cluster has existed, and may still need them.
pub fn has_leftovers(data_dir: &Path) -> bool {
    fn has_file(dir: &Path) -> bool {
        let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
        entries.any(|entry| !entry.path().is_dir() || has_file(&entry.path()))
    }
    [BLOBS_DIR, SET_ASIDE_DIR].into_iter().any(|name| has_file(&data_dir.join(name)))
}

/// Removes a file of the data directory, if it exists, and syncs the directory.
pub fn remove_durably(data_dir: &Path, name: &str) -> io::Result<()> {
    match fs::remove_file(data_dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync(&[data_dir])),
    }
}

pub(crate) fn sync(dirs: &[&Path]) -> io::Result<()> {
    dirs.iter().try_for_each(|dir| env::sync_dir(dir).map(drop))
}

/// Whether an error, or one of its causes, is a wrong checksum or a missing file. Other members do not share such a fault.
pub fn is_damage(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(|error| {
        let is_in_journal = |error: &journal::Error| matches!(error, journal::Error::Corrupt { damage, .. } if *damage != journal::Damage::Unknown);
        error.downcast_ref().is_some_and(is_in_journal) || matches!(error.downcast_ref(), Some(OpenError::Corrupt { .. }))
    })
}

/// Whether an error, or one of its causes, is that the disk cannot deliver the bytes of a file.
fn is_unreadable(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |error| (*error).source()).any(|error| {
        match (error.downcast_ref(), error.downcast_ref()) {
            (Some(journal::Error::Unreadable { .. }), _) => true,
            (Some(journal::Error::Io { op: "read", source, .. }), _)
            | (_, Some(OpenError::Io { op: "read", source, .. })) => env::is_unreadable(source),
            _ => false,
        }
    })
}

/// Notes the damaged record at which a member has to stop, so that it repairs that after a restart. Returns false if there is no
/// other replica, or if the member has stopped there before.
pub fn note_damage(dir: &Path, error: &journal::Error) -> bool {
    let Some(at) = error.damaged_at().filter(|_| is_damage(error) || is_unreadable(error)) else { return false };
    let (path, line) = (dir.join(DAMAGED_PATH), at.to_raw().to_string());
    let noted = fs::read_to_string(&path).unwrap_or_default();
    MemberFiles::read(dir).is_some_and(|files| !files.is_sole_voter())
        && noted.lines().all(|known| known != line)
        && fs::write(&path, format!("{noted}{line}\n")).is_ok()
}

/// Call this before the process stops for a fatal error of the journal. If the error is damage that other members can make up
/// for, this restarts the process and does not return.
pub(crate) fn restart_if_replaceable(data_dir: &Path, error: &journal::Error) {
    if note_damage(data_dir, error) {
        tracing::error!("{error}; restarting in order to repair it");
        crate::program::restart(None);
    }
    if let Some(files) = MemberFiles::read(data_dir).filter(|files| files.retires_for(error))
        && files.retirement(&error.to_string()).write(data_dir).is_ok()
    {
        tracing::error!("{error}; restarting, because a command cannot continue");
        crate::program::restart(None);
    }
}

/// The ID of the cluster to which a data directory belongs, in hexadecimal.
pub fn cluster_id(data_dir: &Path) -> Option<String> {
    Some(base::hex::encode(&MemberFiles::read(data_dir)?.retirement("").cluster?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_aside_resumes_after_a_crash_keeps_blobs_and_overwrites_nothing() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        let write = |path: &str, text: &str| {
            fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
            fs::write(dir.join(path), text).unwrap();
        };
        let retirement = Retirement {
            reason: "a=b".to_owned(),
            cluster: Some(ClusterId([5; 16])),
            member: Some(MemberId(3)),
            address: ":7379 resp=1 http=2".parse().ok(),
            contacts: Endpoint::parse_list("a,[::1]:2").unwrap().into_iter().collect(),
        };
        assert!(!has_leftovers(dir));
        write("blobs/00/file", "blob");
        for (path, text) in [("journal/1", "first"), ("VOTE", "rest"), ("journal/1", "second")] {
            write(path, text);
            assert!(retirement.set_aside(dir).unwrap().is_some());
        }
        assert_eq!(retirement.set_aside(dir).unwrap(), None);
        let paths = [
            "blobs/00/file",
            "set-aside/member-3/journal/1",
            "set-aside/member-3/VOTE",
            "set-aside/member-3.2/journal/1",
        ];
        assert_eq!(paths.map(|path| fs::read_to_string(dir.join(path)).unwrap()), ["blob", "first", "rest", "second"]);
        fs::remove_dir_all(dir.join("blobs")).unwrap();
        assert_eq!(fs::read_to_string(dir.join("set-aside/member-3/blobs/00/file")).unwrap(), "blob");
        assert!(has_leftovers(dir));
        assert_eq!(Retirement::read(dir).unwrap(), Some(retirement));
    }
}
