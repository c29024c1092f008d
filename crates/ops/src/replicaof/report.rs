//! The progress of the link, and how INFO and ROLE show it.
//!
//! Fields with Redis's names have Redis's meaning. Larder's own begin with `replicaof_`.

use super::{ReplicaOf, State};
use config::redact::UserData;
use datadir::replicaof::{StreamPosition, Upstream};
use engine::role::LinkView;
use net::address::joined;
use node::Node;
use service::hooks::LinkInfo;
use std::fmt::{Display, Write};
use std::time::{Duration, Instant};

/// Stale keys are a finding if none has been repaired for this long.
const REPAIR_TIME_MAX: Duration = Duration::from_secs(10);
const UNMARKED: &str = "There were too many keys to mark. Once they can be fetched, run REPLICAOF with REPLACE";

/// What the link is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    /// It connects, or waits for the next attempt.
    #[default]
    Connecting,
    /// It receives or loads a snapshot.
    Sync,
    /// It applies the primary's commands.
    Connected,
    /// It has stopped, because the primary sent something that cannot be applied.
    Failed,
}

/// The progress since the last REPLICAOF, start or election.
#[derive(Default)]
pub(super) struct Progress {
    pub phase: Phase,
    /// Why the link is down or paused.
    pub error: Option<String>,
    /// Shown instead of the stored position, until the other shards have applied the transaction that has stored it.
    pub applied: Option<StreamPosition>,
    pub received_at: Option<Instant>,
    pub down_since: Option<Instant>,
    /// The size of the snapshot. A diskless primary does not send it.
    pub snapshot_bytes: Option<u64>,
    pub snapshot_read_bytes: u64,
    pub loaded_key_count: u64,
    pub full_sync_count: u64,
    pub partial_sync_count: u64,
    /// The names of the oldest stale keys.
    pub stale_keys: String,
    /// Why the primary does not let them be fetched.
    pub fetch_refusal: Option<String>,
    pub fetched_key_count: u64,
    /// When fetched values were last installed, or the first key became stale.
    pub repaired_at: Option<Instant>,
}

impl Progress {
    /// An error as the log shows it. That of a failed link may name a key.
    pub(super) fn logged(&self, error: &str) -> String {
        if self.phase == Phase::Failed { UserData(error).to_string() } else { error.to_owned() }
    }

    /// Records a problem, and logs it unless it is the present one.
    pub(super) fn set_error(&mut self, error: &str) {
        let error = error.replace(char::is_control, " ");
        if self.error.as_ref() != Some(&error) {
            if self.phase == Phase::Failed {
                tracing::error!("replication from the primary has stopped: {}", self.logged(&error));
            } else {
                tracing::warn!("replication from the primary is interrupted: {error}");
            }
            self.error = Some(error);
        }
    }
}

impl State {
    fn shown_upstream(&self) -> Option<Upstream> {
        let mut upstream = self.row.upstream.clone()?;
        upstream.position = self.progress.applied.clone().or(upstream.position);
        // A client that waits for an offset must find every key as the primary had it there.
        if let Some((position, exact_offset)) = upstream.position.as_mut().zip(upstream.stale.exact_offset) {
            position.offset = position.offset.min(exact_offset);
        }
        Some(upstream)
    }
}

fn offset_of(upstream: &Upstream) -> i64 {
    upstream.position.as_ref().map_or(-1, |position| position.offset as i64)
}

fn field(out: &mut String, name: &str, value: impl Display) {
    // Writing to a string cannot fail.
    let _ = write!(out, "{name}:{value}\r\n");
}

impl ReplicaOf {
    /// The link for ROLE. Returns `None` unless this node runs one.
    pub(crate) fn view(&self, node: &Node) -> Option<LinkView> {
        let state = self.state.lock();
        let upstream = &state.shown_upstream().filter(|_| !node.must_forward())?;
        let name = match state.progress.phase {
            Phase::Connecting => "connect",
            Phase::Sync => "sync",
            Phase::Connected => "connected",
            Phase::Failed => "none",
        };
        Some(LinkView { host: upstream.host.clone(), port: upstream.port, state: name, offset: offset_of(upstream) })
    }

    /// Why this node's link is down or paused, and whether it has stopped for good.
    pub(crate) fn problem(&self, node: &Node) -> Option<(String, bool)> {
        let state = self.state.lock();
        state.row.upstream.as_ref().filter(|_| !node.must_forward())?;
        Some((state.progress.error.clone()?, state.progress.phase == Phase::Failed))
    }

    /// The number of stale keys and some of their names, if they are not being repaired.
    pub(crate) fn lasting_stale_keys(&self, node: &Node) -> Option<(u64, String)> {
        let State { row, progress, .. } = &*self.state.lock();
        let stale = row.upstream.as_ref().filter(|_| !node.must_forward())?.stale;
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < REPAIR_TIME_MAX);
        let detail = match &progress.fetch_refusal {
            Some(refusal) => format!("{}. The primary does not let them be fetched: {refusal}", progress.stale_keys),
            None if stale.is_partial => return Some((stale_count(stale), UNMARKED.to_owned())),
            None if progress.phase == Phase::Connected && is_recent(progress.repaired_at) => return None,
            None => progress.stale_keys.clone(),
        };
        let detail = if stale.is_partial { format!("{detail}. {UNMARKED}") } else { detail };
        Some((stale_count(stale), detail)).filter(|(count, _)| 0 < *count)
    }

    /// Whether the definition of a search index has been skipped since the last full sync began.
    pub(crate) fn has_skipped_index(&self, node: &Node) -> bool {
        !node.must_forward()
            && self.state.lock().row.upstream.as_ref().is_some_and(|upstream| upstream.has_skipped_index)
    }

    /// The link for INFO. All fields are read under one lock, so they agree with each other.
    pub(crate) fn info(&self, node: &Node) -> LinkInfo {
        let state = self.state.lock();
        let mut info = LinkInfo::default();
        let Some(upstream) = &state.shown_upstream() else { return info };
        let progress = (!node.must_forward()).then_some(&state.progress);
        info.position = progress.map(|progress| write_role_fields(upstream, progress, &mut info.role_fields));
        write_own_fields(upstream, progress, &mut info.own_fields);
        info
    }
}

/// Writes Redis's fields of a replica. Returns the replication ID and offset.
/// The number of stale keys. It is never 0 if some have no mark.
fn stale_count(stale: datadir::replicaof::StaleCount) -> u64 {
    stale.count.max(stale.is_partial.into())
}

fn write_role_fields(upstream: &Upstream, progress: &Progress, out: &mut String) -> (String, u64) {
    let seconds_since = |at: Option<Instant>| at.map_or(-1, |at| at.elapsed().as_secs() as i64);
    let is_up = progress.phase == Phase::Connected;
    let position = upstream.position.as_ref();
    let (id, offset) = position.map_or_else(|| ("0".repeat(40), 0), |at| (at.id.clone(), at.offset));
    field(out, "role", "slave");
    field(out, "master_host", &upstream.host);
    field(out, "master_port", upstream.port);
    field(out, "master_link_status", if is_up { "up" } else { "down" });
    field(out, "master_last_io_seconds_ago", seconds_since(progress.received_at.filter(|_| is_up)));
    field(out, "master_sync_in_progress", u8::from(progress.phase == Phase::Sync));
    field(out, "slave_read_repl_offset", offset);
    field(out, "slave_repl_offset", offset);
    if progress.phase == Phase::Sync {
        let (total, read) = (progress.snapshot_bytes.unwrap_or(0), progress.snapshot_read_bytes);
        let percent = if total == 0 { 0.0 } else { 100.0 * read as f64 / total as f64 };
        field(out, "master_sync_total_bytes", total);
        field(out, "master_sync_read_bytes", read);
        field(out, "master_sync_left_bytes", total.saturating_sub(read));
        field(out, "master_sync_perc", format_args!("{percent:.2}"));
        field(out, "master_sync_last_io_seconds_ago", seconds_since(progress.received_at));
    }
    if !is_up {
        field(out, "master_link_down_since_seconds", seconds_since(progress.down_since));
    }
    // With this priority, the primary's Sentinels never promote this server: Redis could not follow it.
    field(out, "slave_priority", 0);
    field(out, "slave_read_only", 1);
    field(out, "replica_announced", 1);
    field(out, "connected_slaves", 0);
    (id, offset)
}

/// Writes Larder's own fields, which every member of a cluster has while it follows a primary. Only the leader has `progress`.
fn write_own_fields(upstream: &Upstream, progress: Option<&Progress>, out: &mut String) {
    field(out, "replicaof_primary", joined(&upstream.host, upstream.port));
    field(out, "replicaof_offset", offset_of(upstream));
    field(out, "replicaof_stale_keys", stale_count(upstream.stale));
    let Some(progress) = progress else { return field(out, "replicaof_state", "on-leader") };
    let name = match progress.phase {
        Phase::Connecting => "connecting",
        Phase::Sync => "sync",
        Phase::Connected => "connected",
        Phase::Failed => "failed",
    };
    field(out, "replicaof_state", name);
    field(out, "replicaof_error", progress.error.as_deref().unwrap_or_default());
    field(out, "replicaof_loaded_keys", progress.loaded_key_count);
    field(out, "replicaof_fetched_keys", progress.fetched_key_count);
    field(out, "replicaof_full_syncs", progress.full_sync_count);
    field(out, "replicaof_partial_syncs", progress.partial_sync_count);
}
