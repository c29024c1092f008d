//! Keeps the backups and the archive of a server apart from those of its copies. `datadir::backup::origin` defines streams.
//!
//! ```text
//! a member's directory is a copy ─┬─ another member is no copy ─► it was only moved, and the history goes on
//!                                 └─ the leader finds none ─────► new history
//! the archive has other writes than the journal (`log_writer.rs`) ─► new history
//! the same in a shard other than 0 ─► its leader reports that to the leader of shard 0 ─► new history
//! another cluster has claimed the backups (`claims.rs`) ─► new history
//! ```
//! A cluster has the number of its history in the catalog, so that a failover keeps it. A single node has it in `BACKUPS`.
//!
//! A member that release 0.2.0 has recorded as a copy keeps its history, and goes on marking its backups.
//!
//! Invariants:
//! - Until the question is settled, the copy of a member writes nothing into the stream of the original.
//! - A server that leaves a history to its snapshot first exempts the backups from retention. Neither knows which is the original.
//!
//! Not done: a cluster that is not upgraded has no catalog. Its copies only mark their backups, and compare the archive's end.

use super::jobs::POLL_INTERVAL;
use super::status::Status;
use crate::health::Monitor;
use datadir::backup::checksum::Checksum;
use datadir::backup::error::{At, Error};
use datadir::backup::log::{Backup, server_id};
use datadir::backup::origin::{ORIGIN_PATH, Origin, locations};
use datadir::backup::storage::Storage;
use datadir::backup::write_atomically;
use engine::acl::catalog::Changes;
use env::{Entropy, RealEntropy};
use node::manifest::Features;
use service::Server;
use service::catalog::CatalogError;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The row of the catalog with the number of the history, in 16 bytes. Without it, the number is 0.
const ROW: &[u8] = b"backup-history";
/// How long a leader whose directory is a copy waits for the reports of the other members.
const REPORTS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Begins the mark of a copy that keeps the first history.
const MOVED: &str = "member ";
/// Begins the mark of a copy that has yet to find out which history it has.
const UNDECIDED: &str = "undecided member ";

/// Uses the record of this data directory. `server` may be that of any shard.
pub(super) fn with_origin<T>(server: &Server, use_it: impl FnOnce(&mut Origin) -> T) -> T {
    let server = server.main();
    let status = Status::of(server);
    let id = server_id(&server.node);
    let mut cached = status.origin.lock();
    cached.take_if(|origin| origin.server != id);
    let origin = cached.get_or_insert_with(|| Origin::read(&server.settings.data_dir(), id));
    if server.node.cluster.is_some() {
        let row = server.committed_rows().get(ROW).and_then(|row| row.as_slice().try_into().ok());
        if let Some(history) = row.map(u128::from_be_bytes).filter(|history| *history != origin.history) {
            (origin.history, origin.is_copy, origin.is_undecided) = (history, false, false);
            save(server, origin);
        }
    }
    let used = use_it(origin);
    let divergence = status.divergence.lock().filter(|(history, _)| *history == origin.history);
    let mark = divergence.map(|(history, since_ms)| format!("{}{since_ms}", divergence_prefix(history)));
    *status.history_mark.lock() = Some(mark.unwrap_or_else(|| mark_of(server, origin)));
    used
}

/// Writes the record of this data directory.
pub(super) fn save(server: &Server, origin: &Origin) {
    // A backup must not fail because the disk with the data is full.
    if let Err(error) = write_atomically(&server.settings.data_dir(), ORIGIN_PATH, origin.encode().as_bytes()) {
        tracing::warn!(%error, "cannot record the backups of this server; after a restart, the newest may not expire");
    }
}

/// Writes the record unless it is up to date, so that later copies of the directory are recognized.
pub(super) fn record(server: &Server) {
    with_origin(server, |origin| {
        let stored = std::fs::read_to_string(server.settings.data_dir().join(ORIGIN_PATH));
        if stored.ok() != Some(origin.encode()) {
            save(server, origin);
        }
    });
}

/// What a member that is no copy reports. For the first history, that is nothing, as in earlier releases.
fn settled_mark(history: u128) -> String {
    if history == 0 { String::new() } else { format!("history {history:032x}\n") }
}

fn mark_of(server: &Server, origin: &Origin) -> String {
    match server.main().member() {
        Some(member) if origin.is_undecided => format!("{UNDECIDED}{member}\n{}\n", origin.directory),
        Some(member) if origin.is_copy => format!("{MOVED}{member}\n{}\n", origin.directory),
        _ => settled_mark(origin.history),
    }
}

/// What this member tells the others about its history. Does not wait for the disk.
pub(crate) fn reported_mark(server: &Server) -> Vec<u8> {
    Status::of(server).history_mark.lock().as_deref().unwrap_or("unknown").into()
}

/// What identifies the directory of this member, while it is a copy that may have the history of the original.
pub(super) fn copy_mark(server: &Server) -> Option<String> {
    with_origin(server, |origin| (origin.is_copy && server.node.cluster.is_some()).then(|| mark_of(server, origin)))
}

fn divergence_prefix(history: u128) -> String {
    format!("diverged from {history:032x} since ")
}

/// Tells the archiver of the leader of shard 0 that another cluster has used this history since `since_ms` at the earliest.
pub(super) fn report_divergence(server: &Server, history: u128, since_ms: i64) {
    with_origin(server, |_| {
        let mut divergence = Status::of(server).divergence.lock();
        let earlier = divergence.filter(|earlier| earlier.0 == history && earlier.1 < since_ms);
        *divergence = earlier.or(Some((history, since_ms)));
    });
}

/// The earliest time that a member has given to [`report_divergence`] in the current history.
pub(super) fn diverged_since(server: &Server) -> Option<i64> {
    let prefix = divergence_prefix(number(server));
    let time_in = |mark: Vec<u8>| String::from_utf8(mark).ok()?.strip_prefix(&prefix)?.parse::<i64>().ok();
    Monitor::of(server).copy_marks().into_iter().chain([reported_mark(server)]).filter_map(time_in).min()
}

/// Whether this server can start a new history. A cluster needs its catalog, and the reports of its members.
pub(super) fn can_fork(server: &Server) -> bool {
    let server = server.main();
    server.node.cluster.is_none() || server.uses_catalog() && server.node.features.is_enabled(Features::SHARDS)
}

/// Whether [`settle`] has yet to find out which history this member has.
pub(super) fn is_undecided(server: &Server) -> bool {
    is_unsettled(server) && can_fork(server)
}

/// As [`is_undecided`], but also in a cluster that cannot start a new history yet.
pub(super) fn is_unsettled(server: &Server) -> bool {
    server.node.cluster.is_some() && with_origin(server, |origin| origin.is_undecided)
}

/// The number of this server's history. While that is undecided, it is a number that only this directory has.
pub(super) fn number(server: &Server) -> u128 {
    let can_fork = can_fork(server);
    with_origin(server, |origin| {
        let is_undecided = origin.is_undecided && server.node.cluster.is_some() && can_fork;
        if is_undecided { Checksum::of(origin.directory.as_bytes()).crc.into() } else { origin.history }
    })
}

/// The stream of the backups and archives of this server or shard.
pub(crate) fn stream_of(server: &Server) -> u128 {
    server_id(&server.node) ^ number(server)
}

/// Exempts the backups of `stream` from retention, because another server may continue it.
pub(super) fn keep_backups(server: &Server, stream: u128) -> Result<(), Error> {
    for location in locations(&server.settings) {
        let storage = Storage::open(&location, &server.settings)?;
        Backup::of_stream(&storage, &server.node, stream)?.iter().try_for_each(|backup| backup.keep(&storage))?;
    }
    Ok(())
}

/// Commits the number of a history to the catalog, on the leader of shard 0.
fn commit(server: &Server, runtime: &Handle, history: [u8; 16]) -> Result<(), Error> {
    match runtime.block_on(server.commit_rows(|_| Ok(Changes::from([(ROW.to_vec(), Some(history.to_vec()))])))) {
        Ok(_) => Ok(()),
        Err(CatalogError::NotLeader) => Err(Error::Refused("the leader has changed".to_owned())),
        Err(why) => Err(Error::Refused(format!("cannot record the history in the catalog: {why}"))),
    }
}

/// Starts a new history, and logs `reason`. In a cluster, only the leader of shard 0 can.
pub(super) fn fork(server: &Server, runtime: &Handle, reason: &str) -> Result<(), Error> {
    let mut history = [0; 16];
    RealEntropy.fill(&mut history).at(&server.settings.data_dir())?;
    if server.node.cluster.is_some() {
        commit(server, runtime, history)?;
    } else {
        with_origin(server, |origin| {
            origin.history = u128::from_be_bytes(history);
            save(server, origin);
        });
    }
    tracing::warn!(
        history = %format_args!("{:032x}", stream_of(server)),
        "{reason}, so this server starts its own backups and archive; it never removes the earlier ones"
    );
    Ok(())
}

/// Finds out whether the directory of this member was only moved, or the whole cluster is a copy. Returns when `stop` disconnects.
pub(super) fn settle(server: &Server, runtime: &Handle, stop: &Receiver<()>) {
    let Some(cluster) = &server.node.cluster else { return };
    let mut leads_since = None;
    while is_unsettled(server) {
        let marks = Monitor::of(server).copy_marks();
        let was_moved = with_origin(server, |origin| {
            let has_original = marks.contains(&settled_mark(origin.history).into_bytes());
            let was_moved =
                has_original || origin.history == 0 && marks.iter().any(|mark| mark.starts_with(MOVED.as_bytes()));
            if was_moved {
                // Without an original among the members, the unmarked backups may be those of another cluster.
                origin.is_copy &= !has_original;
                origin.is_undecided = false;
                save(server, origin);
            }
            was_moved
        });
        if was_moved {
            tracing::info!("this data directory was moved, and continues the backups and the archive of its cluster");
            break;
        }
        leads_since = (cluster.serves() && can_fork(server)).then(|| leads_since.unwrap_or_else(Instant::now));
        let copy_count = 1 + marks.iter().filter(|mark| mark.starts_with(UNDECIDED.as_bytes())).count();
        let are_all_copies = cluster.members().list().len() <= copy_count;
        if leads_since.is_some_and(|since| are_all_copies || REPORTS_WAIT_MAX < since.elapsed())
            && is_undecided(server)
            && let Err(error) = fork(server, runtime, "this cluster is a copy, or all its members were moved")
        {
            tracing::debug!(%error, "cannot start a new history; will retry");
        }
        if stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
    let _ = stop.recv(); // It only disconnects.
}
