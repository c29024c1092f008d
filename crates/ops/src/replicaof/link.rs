//! The replica's thread, which connects to the primary again and again, and the transactions in which it writes.
//!
//! The thread uses blocking sockets, because the RDB reader and the transactions block anyway.
//!
//! Invariant: a link checks that it is still wanted after it has locked the partitions. So it writes nothing after
//! REPLICAOF, an election or the shutdown.

use super::connection::{Connection, Resync};
use super::report::{Phase, Progress};
use super::stale::Marks;
use super::{
    Announced, ReplicaOf, apply_setting_with, change_everywhere, change_here, promote_recovered, role_of, shards,
    snapshot, stream,
};
use base::{DB_COUNT, DbId, PartitionId};
use config::redact::UserData;
use datadir::replicaof::{StreamPosition, Upstream};
use engine::footprint::Kinds;
use engine::run::Shortage;
use journal::Position;
use keyspace::{Begin, CATALOG_PARTITION, Tx};
use node::cluster::LeaderEpoch;
use node::manifest::Features;
use parking_lot::{Mutex, MutexGuard};
use service::Server;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// How often a member looks for a change of the row or of the leader, and a link for its own end.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longest pause between two attempts to connect.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(1);
/// Longest pause after a broken full sync, which costs the primary a fork.
const SYNC_RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Pause between two checks while values are being spilled.
const CROWDED_PAUSE: Duration = Duration::from_millis(1);

const NO_MEMORY: &str = "paused, because the data does not fit `maxmemory`; raise it with CONFIG SET";

fn pause_reason(shortage: Shortage) -> &'static str {
    match shortage {
        Shortage::MaxMemory | Shortage::KeyMemory => NO_MEMORY,
        Shortage::Space => "paused, because the disk is full",
        _ => shortage.reply(),
    }
}

/// Why a link has ended.
#[derive(Debug)]
pub(super) enum Stop {
    /// The role or the leader has changed, or the server stops.
    Canceled,
    /// The next attempt may succeed.
    Broken(String),
    /// The primary has sent something that cannot be applied. There is no next attempt.
    Failed(String),
}

/// A transaction of the replica's thread.
pub(super) struct Write<'w> {
    pub tx: Tx<'w>,
    pub permit: WritePermit<'w>,
}

/// Keeps the server from stopping until a transaction is committed.
pub(super) struct WritePermit<'w> {
    server: &'w Server,
    _writing: MutexGuard<'w, ()>,
}

impl<'w> WritePermit<'w> {
    /// Returns `None` if this node does not lead, or stops.
    pub(super) fn take(server: &'w Server, tx: &Tx<'_>) -> Option<WritePermit<'w>> {
        let replica = ReplicaOf::of(server);
        let permit = WritePermit { server, _writing: replica.writing.lock() };
        let is_barred = replica.is_stopped() || tx.partitions().any(|one| one.is_closed);
        (!is_barred).then_some(permit)
    }
}

impl<'w> Write<'w> {
    /// Locks one partition, or all. Returns `None` if this node does not lead, or stops.
    pub(super) fn begin(server: &'w Server, only: Option<PartitionId>, spare: &'w mut Vec<u8>) -> Option<Write<'w>> {
        let node = &*server.node;
        let ids: Vec<PartitionId> = only.map_or_else(|| node.keyspace.ids().collect(), |id| vec![id]);
        let moment = node.moment();
        let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: false };
        let tx = Tx::begin(&node.keyspace, &node.journal, &ids, begin, spare);
        WritePermit::take(server, &tx).map(|permit| Write { tx, permit })
    }

    /// Journals the changes. Returns the end of their record.
    pub(super) fn commit(self) -> Position {
        let (node, mut garbage) = (&self.permit.server.node, Vec::new());
        let committed = self.tx.commit(&mut garbage);
        node.discard(garbage);
        node.serve_blocked(committed.ready);
        committed.revealed
    }
}

/// The link to one primary, during one time as the leader.
pub(super) struct PrimaryConnection<'l> {
    pub server: &'l Arc<Server>,
    replica: &'l ReplicaOf,
    runtime: &'l Handle,
    generation: u64,
    epoch: LeaderEpoch,
    /// Which databases had left shard 0 when it connected.
    kinds: Mutex<Kinds>,
}

/// The thread. It runs until the server stops.
pub(super) fn run(server: &Arc<Server>, runtime: &Handle) {
    let (node, replica) = (&*server.node, ReplicaOf::of(server));
    let (mut failed, mut configured_in, mut cleaned) = (None, None, None);
    while !replica.is_stopped() {
        let (generation, epoch) = (replica.generation.load(Ordering::Acquire), node.leader_epoch());
        let link = PrimaryConnection { server, replica, runtime, generation, epoch, kinds: Mutex::default() };
        let leads = !node.must_forward();
        if node.cluster.is_some() {
            if let Err(error) = replica.refresh(node) {
                link.report(|progress| progress.set_error(&error));
            }
            if leads && node.features.is_enabled(Features::CATALOG) && configured_in.replace(epoch) != Some(epoch) {
                replica.state.lock().progress = Progress::default();
                if !link.apply_setting() {
                    configured_in = None;
                    link.pause(Some(RETRY_AFTER_MAX));
                }
                continue;
            }
        }
        if leads {
            // The next turn tries again.
            drop(link.list_role());
        }
        let is_decided = replica.deciding.try_lock().is_ok();
        if leads && link.upstream().is_err() && cleaned != Some((generation, epoch)) {
            cleaned = link.discard_marks().ok().map(|()| (generation, epoch));
        }
        if leads && is_decided && link.upstream().is_ok() && failed != Some((generation, epoch)) {
            if let Stop::Failed(error) = link.follow() {
                failed = Some((generation, epoch));
                link.report(|progress| {
                    progress.phase = Phase::Failed;
                    progress.set_error(&error);
                });
            }
            // Partitions stay closed for a while during a transfer of the leadership.
            link.pause(Some(POLL_INTERVAL));
        } else {
            link.pause(node.cluster.is_some().then_some(POLL_INTERVAL));
        }
    }
}

impl PrimaryConnection<'_> {
    /// Applies the setting `replicaof` on the leader of a cluster. Returns false if that may succeed later.
    fn apply_setting(&self) -> bool {
        let mut is_final = true;
        let applied = apply_setting_with(self.server, |change, configured| {
            if !self.server.shards().is_or_becomes_sharded() {
                return change_here(self.server, change, Some(configured), false).unwrap_or(Ok("OK"));
            }
            let changed = self.request(change_everywhere(self.server, change, Some(configured))).unwrap_or(Ok("OK"));
            changed.inspect_err(|error| is_final = !shards::is_transient(error))
        });
        if let Err(problem) = applied {
            tracing::warn!("{problem}");
        }
        is_final
    }

    /// Connects again after each broken connection.
    fn follow(&self) -> Stop {
        let mut delay = POLL_INTERVAL;
        loop {
            let Err(stop) = self.follow_once();
            let mut phase = Phase::Connecting;
            self.report(|progress| {
                phase = std::mem::take(&mut progress.phase);
                if phase == Phase::Connected {
                    progress.down_since = Some(Instant::now());
                }
            });
            let Stop::Broken(error) = stop else { return stop };
            if let Err(Stop::Canceled) = self.ensure_current() {
                return Stop::Canceled;
            }
            self.report(|progress| progress.set_error(&error));
            delay = match phase {
                Phase::Connected => POLL_INTERVAL,
                Phase::Sync => SYNC_RETRY_AFTER_MAX.min(2 * delay),
                Phase::Connecting | Phase::Failed => RETRY_AFTER_MAX.min(2 * delay),
            };
            self.pause(Some(delay));
        }
    }

    fn follow_once(&self) -> Result<Infallible, Stop> {
        if !promote_recovered(self.server) {
            return Err(Stop::Broken("the recovered replica cannot be promoted yet".to_owned()));
        }
        self.list_role()?;
        *self.kinds.lock() = self.server.database_kinds();
        self.ensure_current()?;
        let upstream = self.upstream()?;
        let mut connection = Connection::open(self, &upstream.host, upstream.port)?;
        let position = match (connection.request_resync(upstream.position.as_ref())?, &upstream.position) {
            (Resync::Partial { id }, Some(position)) => {
                tracing::info!(offset = position.offset, "the primary continues with a partial resync");
                self.report(|progress| progress.partial_sync_count += 1);
                StreamPosition { id: id.unwrap_or_else(|| position.id.clone()), ..position.clone() }
            }
            (Resync::Partial { .. }, None) => return Err(Stop::Broken("the primary sent no snapshot".to_owned())),
            (Resync::Full { id, offset }, _) if upstream.may_replace => {
                snapshot::sync(self, &mut connection, StreamPosition { id, offset, db: DbId(0) })?
            }
            (Resync::Full { .. }, _) => {
                let Upstream { host, port, .. } = upstream;
                return Err(Stop::Failed(format!(
                    "this primary cannot continue where the last one stopped. To discard the keys and copy its own, \
                     run REPLICAOF {host} {port} REPLACE"
                )));
            }
        };
        stream::follow(self, &mut connection, position)
    }

    /// Sleeps for `time_max`, or without a limit. REPLICAOF and the shutdown end the sleep.
    pub(super) fn pause(&self, time_max: Option<Duration>) {
        let mut state = self.replica.state.lock();
        match time_max {
            _ if !self.is_wanted() => {}
            Some(time_max) => _ = self.replica.changed.wait_for(&mut state, time_max),
            None => self.replica.changed.wait(&mut state),
        }
    }

    fn is_wanted(&self) -> bool {
        self.replica.generation.load(Ordering::Acquire) == self.generation && !self.replica.is_stopped()
    }

    /// Returns `Canceled` if this link must end.
    pub(super) fn ensure_wanted(&self) -> Result<(), Stop> {
        if self.is_wanted() && self.server.node.leader_epoch() == self.epoch { Ok(()) } else { Err(Stop::Canceled) }
    }

    /// Removes the marks of stale keys that a promotion has left.
    fn discard_marks(&self) -> Result<(), Stop> {
        let marks = Marks::read(self.server)?;
        if 0 < marks.count() {
            tracing::warn!(keys = %UserData(&marks.sample()), "promoted while keys were stale; they may lack the last writes");
        }
        marks.discard(self)
    }

    /// As [`Self::ensure_wanted`]. Also returns `Broken` if a database has left shard 0 since it has connected, because it may
    /// have chosen the shard for some writes already. That cannot happen while the caller has locked a partition.
    pub(super) fn ensure_current(&self) -> Result<(), Stop> {
        self.ensure_wanted()?;
        let (share, kinds) = (self.server.node.keyspace.share(), *self.kinds.lock());
        match (0..DB_COUNT as u8).find(|db| share.has_db(DbId(*db)) == kinds.is_detached(DbId(*db))) {
            Some(db) => Err(Stop::Broken(format!("database {db} is moving to another shard"))),
            None => Ok(()),
        }
    }

    /// Runs a request to other shards or members, unless the server stops. Its timers must not outlive the runtime.
    pub(super) fn request<T>(&self, request: impl Future<Output = T>) -> Result<T, Stop> {
        let _requesting = self.replica.requesting.read();
        let mut is_stopped = self.replica.is_stopped.subscribe();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = is_stopped.wait_for(|is_stopped| *is_stopped) => Err(Stop::Canceled),
                done = request => Ok(done),
            }
        })
    }

    /// Puts the role into the catalog if that lacks it, as after the first CLUSTER SPREAD. Returns when all members have it.
    pub(super) fn list_role(&self) -> Result<(), Stop> {
        let role = || role_of(self.replica.state.lock().row.upstream.as_ref());
        if !self.server.must_list(role()) {
            return Ok(());
        }
        let mut spare = Vec::new();
        let mut write = Write::begin(self.server, Some(CATALOG_PARTITION), &mut spare).ok_or(Stop::Canceled)?;
        let listed = self.server.list_role(&mut write.tx, role());
        write.commit();
        listed.map_err(|error| Stop::Broken(error.to_string()))?;
        self.await_members();
        Ok(())
    }

    /// Waits until the members have the role, if they take it from the catalog.
    pub(super) fn await_members(&self) {
        if self.server.process.role.listed().is_some() {
            // A member that is late refuses the link's writes until it has the role.
            drop(self.request(self.server.spread_catalog()));
        }
    }

    /// Lets shard 0 commit the next write to other shards, and store `position` with it.
    pub(super) fn announce(&self, position: Option<StreamPosition>) {
        self.replica.state.lock().announced =
            Some(Announced { generation: self.generation, epoch: self.epoch, position });
    }

    /// Ends the report of a pause.
    pub(super) fn report_continued(&self) {
        tracing::info!("replication from the primary continues");
        self.report(|progress| progress.error = None);
    }

    /// The stored state.
    pub(super) fn upstream(&self) -> Result<Upstream, Stop> {
        self.replica.state.lock().row.upstream.clone().ok_or(Stop::Canceled)
    }

    /// Updates what INFO shows, unless another link has replaced this one.
    pub(super) fn report(&self, update: impl FnOnce(&mut Progress)) {
        let mut state = self.replica.state.lock();
        if self.is_wanted() {
            update(&mut state.progress);
        }
    }

    /// Begins a transaction on one partition, or on all.
    pub(super) fn write<'w>(&'w self, only: Option<PartitionId>, spare: &'w mut Vec<u8>) -> Result<Write<'w>, Stop> {
        let write = Write::begin(self.server, only, spare).ok_or(Stop::Canceled)?;
        self.ensure_current()?;
        Ok(write)
    }

    /// Changes the stored state in a transaction that has locked the partition of the catalog.
    pub(super) fn store(&self, tx: &mut Tx<'_>, update: impl FnOnce(&mut Upstream)) {
        let mut state = self.replica.state.lock();
        if let Some(upstream) = &mut state.row.upstream {
            update(upstream);
        }
        state.row.write(tx);
        self.replica.publish(&self.server.node, &state);
        let role = role_of(state.row.upstream.as_ref());
        drop(state);
        if let Err(error) = self.server.list_role(tx, role) {
            tracing::debug!(error = error.to_string(), "cannot put the role into the catalog; will retry");
        }
    }

    /// Waits until everything before `end` is as safe as an acknowledged write. This also limits the uncommitted writes.
    pub(super) fn settle(&self, end: Position) -> Result<(), Stop> {
        let settled = self.runtime.block_on(self.server.node.settle(self.epoch, end));
        settled.map(drop).map_err(|error| Stop::Broken(error.to_string()))
    }

    /// Waits until the memory and the disk have room for `bytes` more. Meanwhile the primary buffers its stream.
    pub(super) fn wait_for_capacity(&self, bytes: usize) -> Result<(), Stop> {
        let node = &self.server.node;
        let (mut searched_at, mut was_paused) = (None, false);
        loop {
            self.ensure_current()?;
            let problem = match node.refuse_growth() {
                Some(shortage) => Some(pause_reason(shortage)),
                None if !self.has_disk_space(bytes) => Some(pause_reason(Shortage::of_journal(&node.journal))),
                None if !node.throttles_loads() => break,
                None if node.has_stopped_spilling() => {
                    // Nothing else writes now. So if another search frees nothing, what cannot spill needs too much.
                    let (used, _) = node.memory_used_bytes();
                    node.restart_spill_sweep();
                    searched_at.replace(used).is_some_and(|before| before <= used).then_some(NO_MEMORY)
                }
                None => None,
            };
            if let Some(problem) = problem {
                was_paused = true;
                self.report(|progress| progress.set_error(problem));
            }
            self.pause(Some(if problem.is_some() { POLL_INTERVAL } else { CROWDED_PAUSE }));
        }
        if was_paused {
            self.report_continued();
        }
        Ok(())
    }

    /// Whether the journal can take a record of this size. Smaller ones fit its reserve.
    fn has_disk_space(&self, bytes: usize) -> bool {
        const LARGE_BYTES: usize = 64 << 10;
        let bytes = bytes.min(journal::BODY_BYTES_MAX as usize);
        bytes <= LARGE_BYTES || self.server.node.journal.ensure_room(bytes as u32).is_ok()
    }
}
