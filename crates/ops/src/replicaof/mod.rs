//! REPLICAOF: follows a Redis or Valkey primary, for a migration without downtime (ADR 0039).
//!
//! ```text
//! REPLICAOF ─► row in the journal ─► thread on the leader ─► PSYNC ─┬► snapshot ─► stream of commands
//!                                                                   └────────────► stream of commands
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `link.rs` | the thread, and how it writes to the node |
//! | `connection.rs` | the socket and the handshake |
//! | `snapshot.rs` | the full sync |
//! | `stream.rs`, `batch.rs` | apply the primary's commands |
//! | `exact.rs` | the commands that can be repeated exactly |
//! | `stale.rs` | marks the keys of the others |
//! | `repair.rs`, `fetch.rs` | fetch their values |
//! | `indexes.rs` | copies the definitions of search indexes |
//! | `plan.rs`, `rewrite.rs` | turn them into transactions, if there are several shards |
//! | `shards.rs` | commits those |
//! | `report.rs` | INFO and ROLE |
//!
//! The stored state is in `datadir::replicaof`.
//!
//! Invariants:
//! - The role in memory follows the row, and changes only while the partition of the catalog is locked.
//! - While the data follows a primary, nothing expires and nothing is evicted: the primary sends the deletions.
//! - Locks are taken in the order partitions, `writing`, `state`. The catalog is not changed under `state`.

mod batch;
mod connection;
mod exact;
mod fetch;
mod indexes;
mod link;
mod plan;
mod repair;
mod report;
mod rewrite;
mod shards;
mod snapshot;
mod stale;
mod stream;

use self::report::{Phase, Progress};
use base::{DB_COUNT, DbId};
use config::{Entry, SettingId, Source};
use datadir::replicaof::{OFFLINE_VARIABLE, RECOVERED_PATH, Row, StreamPosition, Upstream};
use engine::role::{Role, RoleChange};
use engine::run::Shortage;
use keyspace::{CATALOG_PARTITION, Partition, Tx};
use net::address::joined;
use node::Node;
use node::cluster::LeaderEpoch;
use parking_lot::{Condvar, Mutex, RwLock};
use service::Server;
use service::role::SharedRole;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use values::databases::LIBRARY_DB;

/// Upper bound for a record with only the row.
const ROW_BYTES_MAX: u32 = 2 << 10;
/// Longest wait for the journal's next segment.
const SEGMENT_WAIT_MAX: Duration = Duration::from_secs(10);

const HAS_DATA: &str = "ERR this server has keys or functions, which a replica discards. To discard them, run \
                        REPLICAOF host port REPLACE";
const INCOMPLETE: &str = "LOADING the primary's keys have not all been loaded. To promote this server \
                          nevertheless, run REPLICAOF NO ONE FORCE. To correct the address, run REPLICAOF host port";

/// A node's replication from Redis.
#[derive(Default)]
pub(crate) struct ReplicaOf {
    state: Mutex<State>,
    /// Wakes the thread.
    changed: Condvar,
    /// A copy of the role, which commands read without a lock.
    role: Arc<SharedRole>,
    /// Counts the changes of the role. A link may write only in the generation in which it began.
    generation: AtomicU64,
    is_stopped: tokio::sync::watch::Sender<bool>,
    /// Shared while the thread waits for other shards or members.
    requesting: RwLock<()>,
    /// Held until REPLICAOF knows that no shard has keys to lose. No link begins meanwhile.
    deciding: tokio::sync::Mutex<()>,
    /// Held while the thread has a transaction.
    writing: Mutex<()>,
}

#[derive(Default)]
struct State {
    row: Row,
    /// The setting `import-mode`, which keeps expired keys, too.
    imports: bool,
    progress: Progress,
    announced: Option<Announced>,
}

/// The write to other shards that a link has begun last.
struct Announced {
    generation: u64,
    epoch: LeaderEpoch,
    position: Option<StreamPosition>,
}

fn role_of(upstream: Option<&Upstream>) -> Role {
    upstream.map_or(Role::Primary, |upstream| if upstream.is_incomplete { Role::Loading } else { Role::Replica })
}

/// Whether there are keys or function libraries. All partitions must be locked.
fn has_data(tx: &Tx<'_>) -> bool {
    let has_keys = |partition: &Partition| {
        (0..DB_COUNT as u8).any(|db| 0 < partition.db(partition.physical(DbId(db))).key_count(tx.expiry_cutoff()))
    };
    tx.partitions().any(|partition| has_keys(partition) || !partition.index(LIBRARY_DB).is_empty())
}

impl ReplicaOf {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<ReplicaOf> {
        server.process.extension(|| ReplicaOf { role: Arc::clone(&server.process.role), ..ReplicaOf::default() })
    }

    fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    fn role(&self) -> Role {
        self.role.get()
    }

    /// Applies the setting `import-mode`.
    pub(crate) fn set_import_mode(&self, node: &Node, imports: bool) {
        let mut state = self.state.lock();
        state.imports = imports;
        self.publish(node, &state);
    }

    /// Makes commands and the expiry timer follow `state`.
    fn publish(&self, node: &Node, state: &State) {
        let upstream = state.row.upstream.as_ref();
        self.role.set(role_of(upstream));
        node.keyspace.set_keeps_expired(state.imports || upstream.is_some());
    }

    /// Takes the role from the data, which another leader may have changed. A member calls this before it serves.
    ///
    /// # Errors
    /// A sentence that says why the row cannot be read.
    pub(crate) fn refresh(&self, node: &Node) -> Result<(), String> {
        let partition = node.keyspace.lock(CATALOG_PARTITION);
        let row = Row::read(&partition, &node.journal)?;
        let mut state = self.state.lock();
        state.row = row;
        self.publish(node, &state);
        Ok(())
    }

    /// Runs REPLICAOF in a transaction that has locked all partitions. `configured` is the value of the setting
    /// `replicaof`, if that asks for the change. Both results are the text of the reply.
    pub(crate) fn change_role(
        &self,
        server: &Server,
        tx: &mut Tx<'_>,
        change: RoleChange<'_>,
        configured: Option<&str>,
        has_keys_elsewhere: bool,
    ) -> Result<&'static str, String> {
        let node = &*server.node;
        let has_shards = server.shards().is_or_becomes_sharded();
        if has_shards && !server.has_wide_transactions() && matches!(change, RoleChange::Follow { .. }) {
            return Err(
                "ERR a cluster with several shards can follow a primary after `larder cluster upgrade`".to_owned()
            );
        }
        let before = Row::read(tx.catalog_partition(), &node.journal).map_err(|error| format!("ERR {error}"))?;
        let has_failed = self.state.lock().progress.phase == Phase::Failed;
        let upstream = match (change, &before.upstream) {
            (RoleChange::Promote { .. }, None) => return Ok("OK"),
            (RoleChange::Promote { is_forced: false }, Some(Upstream { is_incomplete: true, .. })) => {
                return Err(INCOMPLETE.to_owned());
            }
            (RoleChange::Promote { .. }, Some(_)) => None,
            (RoleChange::Follow { host, port, replaces: false }, Some(present))
                if present.host.eq_ignore_ascii_case(host) && present.port == port =>
            {
                if !has_failed && configured.is_none() {
                    return Ok("OK Already connected to specified master");
                }
                Some(present.clone())
            }
            (RoleChange::Follow { host, port, replaces }, present) => {
                // Another primary may continue the stream, as after a failover of Redis. A full sync needs REPLACE.
                let position = present.as_ref().and_then(|present| present.position.clone()).filter(|_| !replaces);
                let is_empty = !has_keys_elsewhere && !has_data(tx);
                let is_incomplete =
                    present.as_ref().is_some_and(|present| present.is_incomplete) || (is_empty && position.is_none());
                let may_replace = replaces || is_incomplete || is_empty;
                if !may_replace && position.is_none() {
                    return Err(HAS_DATA.to_owned());
                }
                let kept = present.as_ref().filter(|_| position.is_some());
                let (stale, has_skipped_index) = kept.map_or_default(|kept| (kept.stale, kept.has_skipped_index));
                Some(Upstream {
                    host: host.to_owned(),
                    port,
                    may_replace,
                    is_incomplete,
                    has_skipped_index,
                    has_indexes_of_all_dbs: kept.is_some_and(|kept| kept.has_indexes_of_all_dbs),
                    position,
                    stale,
                })
            }
        };
        if !node.journal.has_reserve(ROW_BYTES_MAX) {
            return Err(Shortage::of_journal(&node.journal).reply().to_owned());
        }
        server.list_role(tx, role_of(upstream.as_ref())).map_err(|error| error.to_string())?;
        let mut state = self.state.lock();
        match (&upstream, &state.progress.error) {
            (Some(upstream), _) => {
                tracing::info!(primary = joined(&upstream.host, upstream.port), "following a primary");
            }
            (None, Some(error)) => {
                tracing::warn!("promoted while the link to the primary was down: {}", state.progress.logged(error));
            }
            (None, None) => tracing::info!("promoted: no longer following a primary"),
        }
        state.row = Row { configured: configured.map_or(before.configured, str::to_owned), upstream };
        state.row.write(tx);
        state.progress = Progress::default();
        self.generation.fetch_add(1, Ordering::AcqRel);
        self.publish(node, &state);
        self.changed.notify_all();
        Ok("OK")
    }

    /// See [`Operations::has_announced_write`](service::hooks::Operations::has_announced_write).
    pub(crate) fn has_announced_write(&self, node: &Node) -> bool {
        let current = (self.generation.load(Ordering::Acquire), node.leader_epoch());
        !self.is_stopped()
            && self.state.lock().announced.as_ref().is_some_and(|write| (write.generation, write.epoch) == current)
    }

    /// Stores the position of the announced write.
    pub(crate) fn store_position(&self, tx: &mut Tx<'_>) {
        let state = &mut *self.state.lock();
        let position = state.announced.take().and_then(|write| write.position);
        if let Some((position, upstream)) = position.zip(state.row.upstream.as_mut()) {
            state.progress.applied = upstream.position.replace(position);
            state.row.write(tx);
        }
    }

    /// The present primary, as the setting `replicaof` spells it.
    pub(crate) fn primary(&self) -> String {
        let state = self.state.lock();
        state.row.upstream.as_ref().map_or_else(String::new, |upstream| format!("{} {}", upstream.host, upstream.port))
    }
}

/// Changes the role in a transaction of its own. Returns `None` if this node does not lead, or stops.
fn change_here(
    server: &Server,
    change: RoleChange<'_>,
    configured: Option<&str>,
    has_keys_elsewhere: bool,
) -> Option<Result<&'static str, String>> {
    let mut spare = Vec::new();
    let mut write = link::Write::begin(server, None, &mut spare)?;
    let changed = ReplicaOf::of(server).change_role(server, &mut write.tx, change, configured, has_keys_elsewhere);
    write.commit();
    Some(changed)
}

/// See [`Operations::change_role_everywhere`](service::hooks::Operations::change_role_everywhere).
pub(crate) async fn change_everywhere(
    server: &Arc<Server>,
    change: RoleChange<'_>,
    configured: Option<&str>,
) -> Result<&'static str, String> {
    let commit = async |change, has_keys| {
        let changed = tokio::task::block_in_place(|| change_here(server, change, configured, has_keys));
        changed.unwrap_or_else(|| Err("TRYAGAIN the leader is changing".to_owned()))
    };
    let replica = ReplicaOf::of(server);
    let _deciding = replica.deciding.lock().await;
    let keeps_keys = matches!(change, RoleChange::Follow { replaces: false, .. }) && server.has_wide_transactions();
    let must_be_empty = keeps_keys && replica.role() == Role::Primary;
    let status = commit(change, keeps_keys && shards::has_keys(server).await?).await?;
    let spread = server.spread_catalog().await.map_err(|error| error.to_string());
    // The other shards have taken writes until now.
    let refusal = if must_be_empty { shards::has_keys(server).await } else { Ok(false) };
    if let Some(refusal) = refusal.map_or_else(Some, |has_keys| has_keys.then(|| HAS_DATA.to_owned())) {
        commit(RoleChange::Promote { is_forced: true }, true).await?;
        return server.spread_catalog().await.map_err(|error| error.to_string()).and(Err(refusal));
    }
    spread.map(|()| status)
}

/// Applies the setting `import-mode`, now and whenever it changes.
pub fn follow_import_mode(server: &Arc<Server>) {
    let settings = &server.settings;
    ReplicaOf::of(server).set_import_mode(&server.node, settings.import_mode() != 0);
    let weak = Arc::downgrade(server);
    settings.on_change(SettingId::of("import-mode"), move |value| {
        if let Some(server) = weak.upgrade() {
            ReplicaOf::of(&server).set_import_mode(&server.node, value.number != 0);
        }
        Ok(())
    });
}

/// Waits until the journal has room for the row, or the disk is full. After a start, it may still be creating a segment.
fn wait_for_journal(node: &Node) {
    let begun = Instant::now();
    while !node.journal.has_reserve(ROW_BYTES_MAX)
        && node.journal.refusal().is_none()
        && begun.elapsed() < SEGMENT_WAIT_MAX
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Promotes a replica that point-in-time recovery has restored. Its primary would send the later writes again.
/// Returns false if that is necessary, but not possible at the moment.
fn promote_recovered(server: &Server) -> bool {
    let (node, replica) = (&*server.node, ReplicaOf::of(server));
    let (marker, mut spare) = (server.settings.data_dir().join(RECOVERED_PATH), Vec::new());
    if !marker.exists() {
        return true;
    }
    if replica.role() != Role::Primary {
        wait_for_journal(node);
        let Some(mut write) = link::Write::begin(server, None, &mut spare) else { return false };
        let promoted = replica.change_role(server, &mut write.tx, RoleChange::Promote { is_forced: true }, None, true);
        write.commit();
        if let Err(error) = promoted.and_then(|_| node.journal.sync().map_err(|error| error.to_string())) {
            tracing::error!("cannot promote the recovered replica: {error}");
            return false;
        }
    }
    if let Err(error) = std::fs::remove_file(&marker) {
        tracing::warn!(%error, "cannot remove {}", marker.display());
    }
    true
}

/// Applies the setting `replicaof`, unless its value has taken effect before.
///
/// # Errors
/// A sentence that says why the server remains a primary, and what to do.
pub fn apply_setting(server: &Server) -> Result<(), String> {
    apply_setting_with(server, |change, configured| {
        change_here(server, change, Some(configured), false).unwrap_or(Ok("OK"))
    })
}

/// `change_role` gets the change, and the value of the setting.
fn apply_setting_with(
    server: &Server,
    change_role: impl FnOnce(RoleChange<'_>, &str) -> Result<&'static str, String>,
) -> Result<(), String> {
    promote_recovered(server);
    let (node, replica) = (&*server.node, ReplicaOf::of(server));
    let Entry { value, source, .. } = server.settings.entry(SettingId::of("replicaof"));
    let configured = value.text;
    if configured.is_empty() && source != Source::Default && replica.role() != Role::Primary {
        tracing::warn!("`replicaof` names no primary, but does not promote this replica; run REPLICAOF NO ONE");
    }
    let Some((host, Ok(port))) = configured.split_once(' ').map(|(host, port)| (host, port.parse())) else {
        return Ok(());
    };
    if replica.state.lock().row.configured == configured {
        return Ok(());
    }
    wait_for_journal(node);
    let Err(error) = change_role(RoleChange::Follow { host, port, replaces: false }, &configured) else {
        return Ok(());
    };
    let problem = format!("`replicaof {configured}` is not applied: {}", error.trim_start_matches("ERR "));
    // Earlier releases ignored the directive in a `redis.conf`, and their servers must still start.
    if replica.role() == Role::Primary && !matches!(source, Source::File { .. }) {
        return Err(format!("{problem}. Start without `replicaof` first, or with an empty data directory"));
    }
    tracing::warn!("{problem}");
    Ok(())
}

/// Takes the role from the data. Call it before anything else writes, and then [`apply_setting`] on a single node.
///
/// # Errors
/// A sentence that says why the stored state cannot be read.
pub fn restore(server: &Server) -> Result<(), String> {
    let replica = ReplicaOf::of(server);
    // The expiry timer runs already, so the role must not be published without the setting.
    replica.state.lock().imports = server.settings.import_mode() != 0;
    replica.refresh(&server.node)
}

/// Starts the thread, which runs until [`stop`].
///
/// # Panics
/// If the system cannot start a thread.
pub fn start(server: &Arc<Server>) {
    if std::env::var_os(OFFLINE_VARIABLE).is_some() {
        return;
    }
    let (server, runtime) = (Arc::clone(server), tokio::runtime::Handle::current());
    let thread = std::thread::Builder::new().name("replica".to_owned());
    thread.spawn(move || link::run(&server, &runtime)).expect("a thread for replication");
}

/// Ends the link. On return, the thread writes nothing more.
pub fn stop(server: &Server) {
    let replica = ReplicaOf::of(server);
    replica.is_stopped.send_replace(true);
    drop(replica.requesting.write());
    drop(replica.writing.lock());
    let _state = replica.state.lock();
    replica.changed.notify_all();
}
