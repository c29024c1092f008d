//! Gives an empty server its data, for `standby-of` and `restore-from`, and replaces that of a standby.
//!
//! ```text
//! fill loading/ ─► loading/LOADED ─► remove the former data ─► loading/CLEARED ─► move the files up ─► remove loading/
//! ```
//! Invariant: after a crash, [`install`] either discards the directory or completes these steps.

use super::SPOOL_DIR;
use super::state::{Phase, Place, STATE_PATH, State};
use crate::backup::blob_archive::BLOBS_DIR;
use crate::backup::error::{At, Error};
use crate::backup::inventory::{ARCHIVES_DIR, entries_of};
use crate::backup::log::restore::{Continuation, LogInventory, fetch_backup};
use crate::backup::log::shards::POSITIONS_PATH;
use crate::backup::log::{Backup, Chain, fences};
use crate::backup::origin::{ORIGIN_PATH, locations};
use crate::backup::restore::{Restored, restore_into};
use crate::backup::storage::Storage;
use crate::backup::time::Until;
use crate::backup::{
    LOCK_PATH, read_manifest, remove_dir_if_exists, remove_if_exists, write_atomically, write_manifest_of_new_node,
};
use crate::layout::{SHARDS_DIR, replica_dirs};
use crate::offline;
use config::Settings;
use env::RealEntropy;
use node::cluster::files::COPIED_DIRS;
use replication::{FEATURES_PATH, MEMBERS_PATH, Member, Members, VOTE_PATH};
use std::fs;
use std::path::{Path, PathBuf};

const LOADING_DIR: &str = "loading";
const LOADED_PATH: &str = "LOADED";
const CLEARED_PATH: &str = "CLEARED";
/// The files that describe the data, and so go with it. The manifest goes first.
const REPLACED_FILES: [&str; 8] = [
    node::manifest::MANIFEST_PATH,
    MEMBERS_PATH,
    VOTE_PATH,
    FEATURES_PATH,
    STATE_PATH,
    ORIGIN_PATH,
    node::inspect::SALVAGED_PATH,
    node::unclean_stop::STOPPED_PATH,
];

/// A backup from which a standby can follow the archive.
pub struct Base {
    /// The name of the backup.
    pub name: String,
    /// The state of a standby that has loaded it.
    pub state: State,
}

fn fresh_loading_dir(data_dir: &Path) -> Result<PathBuf, Error> {
    let dir = data_dir.join(LOADING_DIR);
    remove_dir_if_exists(&dir).map(|()| dir)
}

impl Base {
    /// Finds the newest one of `history`, or else of the history that has the newest backup.
    ///
    /// # Errors
    /// `Refused`: there is none yet.
    pub fn find(storage: &Storage, history: Option<u128>, data_dir: &Path) -> Result<Base, Error> {
        let lacks = |what: &str| Error::Refused(format!("{} {what}", storage.root().display()));
        let newest = Backup::all(storage)?.pop().ok_or_else(|| lacks("has no backup"))?;
        let history = history.or(newest.head.map(|head| head.stream));
        let history =
            history.ok_or_else(|| lacks("has no log archive; give the primary `archive` and `archive-format log`"))?;
        if fences::exists(storage, history)? {
            return Err(lacks("has a history from which a standby has taken over, and no later backup"));
        }
        let inventory = LogInventory::read(storage)?.only(Some(history));
        let (backup, chains) = inventory
            .followed_base(&fresh_loading_dir(data_dir)?)?
            .ok_or_else(|| lacks("has no backup that an archive continues"))?;
        let place = |Continuation { shard, chain, position }: &Continuation<'_>| Place {
            shard: *shard,
            stream: chain.stream,
            begun: chain.begun,
            after: *position,
            next: chain.starts_after(*position).first().copied().unwrap_or(chain.tip.end.position),
            done_count: 0,
            share: keyspace::Share::NONE,
        };
        let (time_ms, places) = (backup.taken * 1000 - 1, chains.iter().map(place).collect());
        let first_ms = if backup.shards.is_empty() { i64::MIN } else { backup.first_ms() };
        let state = State { phase: Phase::Following, history, time_ms, first_ms, places };
        Ok(Base { name: backup.name.clone(), state })
    }

    /// Copies it beside the data of `data_dir`, and verifies its checksums. A member gets `address`. [`install`] must follow.
    pub fn load(&self, storage: &Storage, data_dir: &Path, address: &str) -> Result<(), Error> {
        let dir = fresh_loading_dir(data_dir)?;
        let (mut destination, manifest) = fetch_backup(storage, &self.name, &dir, &mut Restored::default())?;
        destination.sync()?;
        remove_if_exists(&dir.join(POSITIONS_PATH))?;
        let replicas = replica_dirs(&dir);
        if !replicas.keys().eq(self.state.places.iter().skip(1).map(|place| &place.shard)) {
            return Err(Error::missing(&storage.locate(&format!("{}/{POSITIONS_PATH}", self.name))));
        }
        for (shard, replica) in replicas {
            let node = offline::node_in(&dir).ok_or_else(|| Error::missing(&dir.join(VOTE_PATH)))?;
            write_manifest_of_new_node(read_manifest(&replica)?, &replica)?;
            offline::rescue(&replica, shard, node)?;
        }
        write_manifest_of_new_node(manifest, &dir)?;
        destination.unlock();
        node::cluster::files::rescue(&destination.disk, &RealEntropy)?;
        self.state.write(&dir)?;
        destination.keep();
        complete(&dir, address)
    }
}

/// Fails if the server has written to a place that may have later writes than `place`, before it lost its disk.
fn ensure_no_later_place(place: &Path, settings: &Settings) -> Result<(), Error> {
    let mut own_places = Vec::from_iter(locations(settings));
    // The archive has the latest writes.
    own_places.sort_by_key(|own| *own != settings.archive());
    for own in own_places.into_iter().take_while(|own| own != place) {
        let storage = Storage::open(&own, settings)?;
        let Some(newest) = Backup::all(&storage)?.pop() else { continue };
        if !newest.head.map_or(Ok(false), |head| fences::exists(&storage, head.stream))? {
            return Err(Error::Refused(format!(
                "this server writes its backups to {}, which has one already. It may have later writes. Set `restore-from` to \
                 that place, or move its backups away",
                own.display()
            )));
        }
    }
    Ok(())
}

/// Opens a place, unless it has nothing to restore. Also returns whether it has an archive.
pub fn open_unless_empty(place: &Path, settings: &Settings) -> Result<Option<(Storage, bool)>, Error> {
    let storage = Storage::open(place, settings)?;
    // The server creates its own places. Any other one that is missing has a wrong name, or is not mounted.
    if matches!(storage, Storage::Dir(_)) && !locations(settings).contains(place) {
        fs::metadata(place).at(place)?;
    }
    ensure_no_later_place(place, settings)?;
    let has_archive = !(Chain::list(&storage, 0)?.is_empty() && storage.list(ARCHIVES_DIR)?.is_empty());
    Ok((has_archive || !Backup::all(&storage)?.is_empty()).then_some((storage, has_archive)))
}

/// Restores the latest state in `place` beside `data_dir`. Returns false if it has no backup. [`install`] must follow.
///
/// # Errors
/// The result would be incomplete, may be of the wrong history, or is of a former primary.
pub fn load_latest(place: &Path, settings: &Settings, address: &str) -> Result<bool, Error> {
    let Some((storage, has_archive)) = open_unless_empty(place, settings)? else { return Ok(false) };
    tracing::info!(place = %place.display(), "restoring the latest state");
    let dir = fresh_loading_dir(&settings.data_dir())?;
    let mut restored = restore_into(&storage, has_archive.then_some(Until::Latest), None, &dir)?;
    if let Some(history) = restored.history
        && fences::exists(&storage, history)?
    {
        return Err(Error::Refused(
            "a standby has taken over from this history, so it is not the latest state. Set `restore-from` or `standby-of` to the \
             archive of the new primary".to_owned(),
        ));
    }
    if let Some(problem) = restored.gaps.iter().chain(&restored.lost_blobs).chain(&restored.warning).next() {
        return Err(Error::Refused(format!("{problem}. Run `larder restore` to decide")));
    }
    restored.notices.iter().flat_map(|notice| notice.lines()).for_each(|line| tracing::warn!("{line}"));
    tracing::info!("restored the data directory {}", restored.state);
    if let Some(destination) = restored.destination.take() {
        destination.keep();
    }
    complete(&dir, address).map(|()| true)
}

/// Replaces the address of the primary's member, and marks the directory as complete.
fn complete(dir: &Path, address: &str) -> Result<(), Error> {
    let path = dir.join(MEMBERS_PATH);
    if path.exists() {
        let members = Members::decode(&fs::read(&path).at(&path)?).map_err(|what| Error::damaged(&path, what))?;
        let only = Member { address: address.to_owned(), ..members.list()[0].clone() };
        write_atomically(dir, MEMBERS_PATH, &members.replace_all(only, members.cluster).encode())?;
    }
    dir.parent().map(env::sync_dir).transpose().at(dir)?;
    write_atomically(dir, LOADED_PATH, b"")
}

/// Makes what was loaded the data of `data_dir`, and removes an incomplete attempt. No server may use the directory.
pub fn install(data_dir: &Path) -> Result<(), Error> {
    let dir = data_dir.join(LOADING_DIR);
    if !dir.join(LOADED_PATH).exists() {
        // The name may be that of a user's directory.
        return if dir.join(LOCK_PATH).exists() { remove_dir_if_exists(&dir) } else { Ok(()) };
    }
    if !dir.join(CLEARED_PATH).exists() {
        REPLACED_FILES.iter().try_for_each(|name| remove_if_exists(&data_dir.join(name)))?;
        let mut dirs = COPIED_DIRS.iter().chain(&[BLOBS_DIR, SHARDS_DIR, SPOOL_DIR]);
        dirs.try_for_each(|name| remove_dir_if_exists(&data_dir.join(name)))?;
        env::sync_dir(data_dir).at(data_dir)?;
        write_atomically(&dir, CLEARED_PATH, b"")?;
    }
    for entry in entries_of(&dir)? {
        let name = entry.file_name().unwrap_or_default();
        if [LOCK_PATH, LOADED_PATH, CLEARED_PATH].iter().all(|own| name != *own) {
            fs::rename(&entry, data_dir.join(name)).at(&entry)?;
        }
    }
    env::sync_dir(data_dir).at(data_dir)?;
    // First, so that no later start clears the directory again.
    crate::retirement::remove_durably(&dir, LOADED_PATH).at(&dir)?;
    remove_dir_if_exists(&dir)
}
