//! DEMOTE prepares a planned switch: the primary refuses writes, and its archive gets all earlier ones.
//!
//! ```text
//! commit the row ─► all ALIVE members enforce it ─► every tip passes that time ─► every tip passes the latest of them
//! ```
//! A demoted leader archives every second. Its tip does not pass a transaction that is still open (`backup/log_writer.rs`). So after
//! the first wait, every write is in its chain. After the second, a cut at the earliest tip has all of them.

use crate::backup::history::stream_of;
use cluster::shards::rows::{change_rows, spread_rows};
use datadir::backup::error::Error;
use datadir::backup::log::{fences, shards};
use datadir::backup::storage::Storage;
use engine::acl::catalog::{Changes, Rows};
use engine::role::{Role, SiteRole};
use node::clock::TOLERANCE_MS;
use node::manifest::Features;
use service::Server;
use service::server::site::DEMOTED_ROW;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest wait for the archive to move.
const STALL_MAX: Duration = Duration::from_mins(1);

fn refused(text: impl ToString) -> Error {
    Error::Refused(text.to_string())
}

/// The archive of a primary that may have a standby.
fn archive_of(server: &Server) -> Result<Storage, Error> {
    let (settings, location) = (&server.settings, server.settings.archive());
    match server.process.site.role() {
        SiteRole::Standby => Err(refused("this server is a standby")),
        SiteRole::Fenced => Err(refused("a standby was promoted")),
        _ if location.as_os_str().is_empty() => Err(refused("this server has no `archive`, so no standby follows it")),
        _ if !server.node.features.is_enabled(Features::FENCES) => Err(refused("run `larder cluster upgrade` first")),
        _ => match Storage::open(&location, settings)?.with_outage_max(super::OUTAGE_MAX) {
            Storage::Dir(_) if !server.is_cluster_member() && !settings.archives_log() => {
                Err(refused("a standby cannot follow this archive; set `archive-format log`"))
            }
            storage => Ok(storage),
        },
    }
}

/// Commits the row, and waits until the members enforce it.
fn set_row(server: &Server, value: Option<Vec<u8>>) -> Result<(), Error> {
    let edit = move |_: &Rows| Changes::from([(DEMOTED_ROW.to_vec(), value.clone())]);
    if server.is_cluster_member() {
        return change_rows(server, edit).and_then(|rows| spread_rows(server, rows)).map_err(refused);
    }
    tokio::runtime::Handle::current().block_on(server.commit_rows(|rows| Ok(edit(rows)))).map(drop).map_err(refused)
}

/// Runs DEMOTE. If it fails after the row is stored, the server stays demoted.
pub(super) fn demote(server: &Server) -> Result<(), Error> {
    let storage = archive_of(server)?;
    if server.process.role.get() != Role::Primary {
        return Err(refused("this server follows a Redis primary; run REPLICAOF NO ONE first"));
    }
    set_row(server, Some(server.site_id().to_vec()))?;
    let skew_ms = if server.is_cluster_member() { TOLERANCE_MS as i64 } else { 0 };
    let passed = await_tips(server, &storage, server.now().0 + skew_ms)
        .and_then(|latest_ms| await_tips(server, &storage, latest_ms + 1));
    passed.map(drop).map_err(|error| {
        refused(format!(
            "writes are refused, but the archive may lack some: {error}. Repeat DEMOTE, or run DEMOTE UNDO"
        ))
    })
}

/// Waits until the archive of every shard has all writes up to `time_ms`. Returns the time of the one that reaches furthest.
fn await_tips(server: &Server, storage: &Storage, time_ms: i64) -> Result<i64, Error> {
    let (mut seen, mut since) = (None, Instant::now());
    while since.elapsed() < STALL_MAX
        && server.process.site.role() == SiteRole::Demoted
        && !server.process.is_stopping()
    {
        // A split that has begun is completed first.
        if let Some(numbers) = server.shards().stable_numbers() {
            let times =
                shards::tip_times(storage, stream_of(server), &[&[0], &numbers[..]].concat())?.unwrap_or_default();
            let earliest_ms = times.iter().copied().min();
            if Some(time_ms) <= earliest_ms {
                return Ok(times.into_iter().fold(time_ms, i64::max));
            }
            if std::mem::replace(&mut seen, earliest_ms) != earliest_ms {
                since = Instant::now();
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(refused("it does not advance; see `larder doctor`"))
}

/// Runs DEMOTE UNDO.
pub(super) fn undo(server: &Server) -> Result<(), Error> {
    if fences::exists(&archive_of(server)?, stream_of(server))? {
        return Err(refused("a standby was promoted"));
    }
    set_row(server, None)
}
