//! Finds out whether this server has started empty in the place of one that had data, as after the loss of all disks.
//!
//! In a cluster, only member 1 looks. The directories of members that join are new even if the cluster was restored.
//!
//! Deliberately not here: what counts as an earlier history with data (`datadir::backup::histories`).

use super::history;
use super::status::Status;
use datadir::backup::error::Error;
use datadir::backup::histories::{Histories, History};
use datadir::backup::origin::locations;
use datadir::backup::storage::Storage;
use node::manifest::MANIFEST_PATH;
use service::Server;
use std::sync::mpsc::{Receiver, RecvTimeoutError};

/// Whether this node looks for an earlier history.
pub(super) fn is_watcher(server: &Server) -> bool {
    !locations(&server.settings).is_empty() && server.member().is_none_or(|member| member == 1)
}

/// Reports an earlier history until it is removed. Returns when `stop` disconnects.
pub(super) fn watch(server: &Server, stop: &Receiver<()>) {
    let is_running = || stop.recv_timeout(server.settings.archive_interval()) == Err(RecvTimeoutError::Timeout);
    loop {
        let found = find(server);
        let report = &Status::of(server).earlier_history;
        let backup = match found {
            Ok(None) => {
                *report.lock() = None;
                break;
            }
            Ok(Some((storage, history))) => {
                let (place, id) = (storage.root().display(), history.id);
                let detail = format!("{place} has the history {id:032x}: {}", history.describe());
                tracing::warn!(
                    "this server has started with a new data directory, but the place of its backups has an earlier history with \
                     data. If its disks were lost, stop it and run `larder restore` with `--history {id:032x}`. {detail}"
                );
                *report.lock() = Some(detail);
                history.backup.map(|name| (storage, format!("{name}/{MANIFEST_PATH}")))
            }
            Err(error) => {
                // Writing a backup fails, too, unless the server may only write there.
                tracing::debug!(%error, "cannot look for an earlier history; will retry");
                None
            }
        };
        loop {
            if !is_running() {
                return;
            }
            if backup.as_ref().is_none_or(|(storage, path)| matches!(storage.exists(path), Ok(false))) {
                break;
            }
        }
    }
    let _ = stop.recv(); // It only disconnects.
}

fn find(server: &Server) -> Result<Option<(Storage, History)>, Error> {
    let (data_dir, created) = (server.settings.data_dir(), server.node.manifest.created);
    for location in locations(&server.settings) {
        let storage = Storage::open(&location, &server.settings)?;
        if let Some(history) = Histories::earlier(&storage, history::stream_of(server), &data_dir, created)? {
            return Ok(Some((storage, history)));
        }
    }
    Ok(None)
}
