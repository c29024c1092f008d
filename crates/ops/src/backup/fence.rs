//! A primary looks for the fence of a promoted standby, at its start and in every round of its archive (ADR 0088).
//!
//! Invariant: once a member has seen the fence, it refuses writes, also after a restart without the archive. Its file `TAKEN-OVER`
//! names the history, so a copy that begins another history is not fenced.
//!
//! Not done: a primary that cannot read its archive does not know, and goes on accepting writes.

use super::history::stream_of;
use datadir::backup::error::Error;
use datadir::backup::log::fences;
use datadir::backup::storage::Storage;
use datadir::backup::write_atomically;
use engine::role::SiteRole;
use service::Server;
use std::sync::Arc;
use std::time::Duration;

const MARKER_PATH: &str = "TAKEN-OVER";
/// A starting server waits this long for its archive, before it serves clients.
const START_WAIT_MAX: Duration = Duration::from_secs(3);

fn marker_of(server: &Server) -> Vec<u8> {
    format!("{:032x}\n", stream_of(server)).into_bytes()
}

fn is_marked(server: &Server) -> bool {
    std::fs::read(server.settings.data_dir().join(MARKER_PATH)).is_ok_and(|text| text == marker_of(server))
}

fn refuse_writes(server: &Server) {
    if server.change_site_role(&[SiteRole::Primary, SiteRole::Demoted], SiteRole::Fenced) {
        tracing::error!("a standby was promoted, so this server refuses writes, and writes no backups and no archive");
    }
}

/// Whether the site is fenced. `server` is that of shard 0, and `storage` its archive.
pub(super) fn check(server: &Server, storage: &Storage) -> Result<bool, Error> {
    if server.process.site.role() != SiteRole::Fenced && !fences::exists(storage, stream_of(server))? {
        return Ok(false);
    }
    refuse_writes(server);
    if !is_marked(server) {
        write_atomically(&server.settings.data_dir(), MARKER_PATH, &marker_of(server))?;
    }
    Ok(true)
}

/// Looks for the fence. Call it before clients connect.
pub async fn check_at_start(server: &Arc<Server>) {
    if is_marked(server) {
        return refuse_writes(server);
    }
    if server.settings.archive().as_os_str().is_empty() || server.process.site.is_standby() {
        return;
    }
    let server = Arc::clone(server);
    let checked = net::tasks::spawn_blocking(move || {
        let storage = Storage::open(&server.settings.archive(), &server.settings)?;
        check(&server, &storage.with_outage_max(Duration::ZERO))
    });
    // The archiver reports an archive that cannot be read, and looks again.
    drop(tokio::time::timeout(START_WAIT_MAX, checked).await);
}
