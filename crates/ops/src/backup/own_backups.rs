//! Keeps the list of the backups that this server has written, and tells them from those of a copy of its data directory.
//!
//! Invariant: retention removes only own backups.

use super::status::Status;
use crate::health::Monitor;
use datadir::backup::error::Error;
use datadir::backup::file_list::{COPY_PATH, LABEL, LABEL_PATH};
use datadir::backup::log::{self, Backup};
use datadir::backup::origin::{ORIGIN_PATH, Origin};
use datadir::backup::storage::Storage;
use datadir::backup::write_atomically;
use service::Server;
use std::collections::BTreeSet;

/// Backups that an operator removes stay in the list, so the oldest entries are dropped.
const BACKUPS_MAX: usize = 100_000;

fn with<T>(server: &Server, use_it: impl FnOnce(&mut Origin) -> T) -> T {
    let read = || {
        let origin = Origin::read(&server.settings.data_dir(), log::stream_of(&server.node));
        if let Some(cluster) = server.node.cluster.as_ref().filter(|_| origin.is_copy) {
            Status::of(server).copy_mark.get_or_init(|| format!("member {}\n{}\n", cluster.me().0, origin.directory));
        }
        origin
    };
    use_it(Status::of(server).origin.lock().get_or_insert_with(read))
}

fn change(server: &Server, edit: impl FnOnce(&mut Vec<i64>)) {
    with(server, |origin| {
        edit(&mut origin.backups);
        // A backup must not fail because the disk with the data is full.
        if let Err(error) = write_atomically(&server.settings.data_dir(), ORIGIN_PATH, origin.encode().as_bytes()) {
            tracing::warn!(%error, "cannot record the backups of this server; after a restart, the newest may not expire");
        }
    });
}

/// Writes the file, so that later copies of the directory are recognized.
pub(super) fn record(server: &Server) {
    change(server, |_| {});
}

/// Adds a backup to the list. Call it before the backup is complete.
pub(super) fn add(server: &Server, second: i64) {
    change(server, |backups| {
        backups.push(second);
        backups.drain(..backups.len().saturating_sub(BACKUPS_MAX));
    });
}

/// Takes a backup off the list, because it has failed or was removed.
pub(super) fn remove(server: &Server, second: i64) {
    change(server, |backups| {
        if let Some(index) = backups.iter().position(|listed| *listed == second) {
            backups.remove(index);
        }
    });
}

/// Whether this directory has written a backup in that second.
pub(super) fn has(server: &Server, second: i64) -> bool {
    with(server, |origin| origin.backups.contains(&second))
}

/// Whether this directory is a copy that no backup shows yet.
pub(super) fn is_unknown_copy(server: &Server) -> bool {
    with(server, |origin| origin.is_copy && origin.backups.is_empty())
}

/// The backups with the ID of this node or its cluster: its own, and the foreign ones. Both are oldest first.
pub(super) fn split(server: &Server, storage: &Storage) -> Result<(Vec<Backup>, Vec<Backup>), Error> {
    let (mut own, mut foreign) = (Vec::new(), Vec::new());
    let backups = Backup::of_stream(storage, &server.node)?;
    let (is_copy, listed) =
        with(server, |origin| (origin.is_copy, origin.backups.iter().copied().collect::<BTreeSet<_>>()));
    let read = |backup: &Backup, path: &str| match storage.read(&format!("{}/{path}", backup.name)) {
        Err(Error::Damaged(_)) => Ok(None),
        content => content.map(Some),
    };
    let known_marks = Monitor::of(server).copy_marks();
    for backup in backups {
        let is_own = if listed.contains(&backup.taken) {
            true
        } else if server.node.cluster.is_some() {
            read(&backup, COPY_PATH)?.map_or(!is_copy, |mark| known_marks.contains(&mark))
        } else {
            // Earlier releases wrote another label, or none.
            !is_copy && read(&backup, LABEL_PATH)?.is_none_or(|label| label != LABEL.as_bytes())
        };
        if is_own { own.push(backup) } else { foreign.push(backup) }
    }
    Ok((own, foreign))
}
