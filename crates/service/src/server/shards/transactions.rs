//! The state that a shard's leader keeps of transactions over several shards, and their recovery.
//!
//! Deliberately not here: the protocol (`sharding::transactions`), and its steps (`executor/participant.rs`).
//!
//! Invariant: while the partitions are open, the participant changes only under the lock of the catalog's partition.

use super::LEADER_WAIT_MAX;
use crate::Server;
use base::TimeMs;
use engine::Error;
use env::Clock;
use futures_util::future::join_all;
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::{Mode, Ticket};
use keyspace::{CATALOG_PARTITION, Share};
use net::tasks::spawn_blocking;
use node::cluster::LeaderEpoch;
use node::manifest::Features;
use parking_lot::Mutex;
use routing::call::Call;
use routing::step::{Receipt, Step, Work};
use sharding::transactions::{Id, Kind, Network, Participant, Request, Status, is_row};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The wait for a lock, while one has been held for longer than any election takes.
const STALLED_WAIT_MAX: Duration = Duration::from_millis(500);
/// How long recovery waits for an answer, and pauses afterwards.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);
const RECOVERY_PAUSE: Duration = Duration::from_millis(200);
/// How long the replies of a transaction that recovery has applied are kept for its coordinator.
const REPLIES_KEPT_MS: i64 = 15_000;
/// A record up to this size fits what other writes leave of a full disk's reserve.
pub(crate) const SMALL_RECORD_BYTES: u32 = 8 << 10;
/// The longest wait for the followers to allocate space.
const ALLOCATION_TIME_MAX: Duration = Duration::from_secs(3);

const LOCKED: Error = Error::text(
    "CLUSTERDOWN the keys are locked by a transaction over several shards, which waits for a leader, a slow script or disk space",
);

/// The transactions of one replica.
#[derive(Default)]
pub(crate) struct Transactions {
    pub(crate) participant: Mutex<Participant>,
    pub(crate) kept_replies: Mutex<BTreeMap<Id, KeptReplies>>,
    /// The epoch for which the participant was read.
    epoch: Mutex<LeaderEpoch>,
    is_recovering: AtomicBool,
    /// The newest transaction whose wait for disk space was logged.
    logged_wait: Mutex<Id>,
}

/// The replies of a transaction that recovery has applied before its coordinator did.
pub(crate) struct KeptReplies {
    pub(crate) time: TimeMs,
    pub(crate) replies: Vec<u8>,
    pub(crate) ends: Vec<usize>,
}

/// Sends the requests of recovery.
struct Recoverer<'s>(&'s Server);

impl Network for Recoverer<'_> {
    async fn send(&mut self, requests: Vec<(u32, Request)>) -> Vec<Status> {
        let server = self.0;
        let send = |(shard, request): (u32, Request)| async move {
            let (id_count, is_question) = (request.ids.len(), request.kind == Kind::Ask);
            let step = Step { request, time: server.now(), number: 0, payload: Vec::new() };
            let call = Call { shard, db: server.share().db(), step: Some(Box::new(step)), ..Call::default() };
            let called = server.router().call(&call, Box::pin(std::future::pending()));
            let called = if is_question { timeout(ANSWER_TIME_MAX, called).await.ok() } else { Some(called.await) };
            let receipt = called.and_then(|called| Receipt::decode(called.ok()?.1.last()?, id_count));
            let receipt = receipt.inspect(|receipt| server.node.clock.raise(receipt.time));
            receipt.map_or_else(|| vec![Status::Unknown; id_count], |receipt| receipt.statuses)
        };
        join_all(requests.into_iter().map(send)).await.concat()
    }

    fn pause(&mut self, _: u32) -> impl Future<Output = bool> {
        std::future::ready(false)
    }
}

impl Server {
    /// Whether the feature `transactions` is enabled.
    pub fn has_transactions(&self) -> bool {
        self.main().node.features.is_enabled(Features::TRANSACTIONS)
    }

    /// Whether the feature `wide-transactions` is enabled.
    pub fn has_wide_transactions(&self) -> bool {
        self.main().node.features.is_enabled(Features::WIDE_TRANSACTIONS)
    }

    /// Locks the slots of the intents if this node has begun to lead, and drops all locks if it has stopped. The partitions
    /// must be closed.
    pub fn follow_leadership(&self) {
        let (node, transactions, epoch) = (&self.node, &self.transactions, self.node.leader_epoch());
        // The records of a standby's primary end the intents, or else the promotion does.
        if node.keyspace.is_standby() || std::mem::replace(&mut *transactions.epoch.lock(), epoch) == epoch {
            return;
        }
        transactions.kept_replies.lock().clear();
        *transactions.participant.lock() = Participant::default();
        node.journal.set_promised_bytes(0);
        if !epoch.leads() {
            return;
        }
        let rows = keyspace::tx::catalog::rows(&node.keyspace.lock(CATALOG_PARTITION), &node.journal, is_row);
        let read =
            |rows| Participant::recover(&rows, &node.keyspace.key_locks).map_err(|_| "an intent is malformed".into());
        match rows.map_err(Into::into).and_then(read) {
            Ok(mut participant) => {
                participant.restore_promises(|work| Some(Work::decode(work).ok()?.record_bytes? as usize));
                node.journal.set_promised_bytes(participant.promised_bytes());
                *transactions.participant.lock() = participant;
            }
            // Without their locks, clients would see parts of transactions.
            Err(source) => drop(node.journal.stop(journal::Error::Visitor { at: journal::Position::ZERO, source })),
        }
    }

    /// Begins to end the transactions that their coordinators have left, if that is due. Call it several times a second.
    pub fn recover_transactions(self: &Arc<Self>) {
        let (transactions, now) = (&self.transactions, self.node.clock.wall_ms());
        transactions.kept_replies.lock().retain(|_, kept| now.0 < kept.time.0 + REPLIES_KEPT_MS);
        if transactions.is_recovering.load(Ordering::Acquire) {
            return;
        }
        transactions.participant.lock().end_leases(now, |node| self.shards().contacts.is_silent(node));
        let Some(recovery) = transactions.participant.lock().recovery(self.shard(), now) else { return };
        transactions.is_recovering.store(true, Ordering::Release);
        let server = Arc::clone(self);
        net::tasks::spawn(async move {
            for (id, other, label) in recovery.run(&mut Recoverer(&server)).await {
                server.shards().partial_count.fetch_add(1, Ordering::Relaxed);
                let (shard, key) = (server.shard(), config::redact::UserData(label.escape_ascii()));
                tracing::error!(shard, time_ms = id.time_ms, %key, "a transaction is partial: shard {other} has lost its part");
            }
            sleep(RECOVERY_PAUSE).await;
            server.transactions.is_recovering.store(false, Ordering::Release);
        });
    }

    /// When the oldest transaction with a lock in this shard has taken it.
    pub fn oldest_lock_time(&self) -> Option<TimeMs> {
        self.transactions.participant.lock().lock_times().min()
    }

    /// The transactions that have locks in the shards that this node leads.
    pub(crate) fn locking_count(&self) -> usize {
        let servers = self.shards().other_servers();
        let count_of = |server: &Server| server.transactions.participant.lock().lock_times().len();
        count_of(self.main()) + servers.iter().map(|server| count_of(server)).sum::<usize>()
    }

    /// Has a majority allocate the space for records that will apply intents. Returns whether it has, if it answers in time.
    async fn allocate_promised(&self, bytes: usize) -> Option<bool> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if bytes <= SMALL_RECORD_BYTES || !self.node.may_lack_space(bytes) {
            return Some(true);
        }
        let node = Arc::clone(&self.node);
        timeout(ALLOCATION_TIME_MAX, spawn_blocking(move || node.allocate_on_majority(bytes))).await.ok()?.ok()
    }

    /// Whether a prepared transaction has its space, beside that of the others. A small one may be the delete for which those wait.
    pub(crate) async fn has_space_to_decide(&self, id: Id) -> bool {
        let is_small = self.transactions.participant.lock().promised_bytes_of(id) <= SMALL_RECORD_BYTES as usize;
        is_small || self.allocate_promised(self.node.journal.promised_bytes()).await != Some(false)
    }

    /// Whether a decided transaction still has its space. If not, it waits, because all reads would wait for its record.
    pub(crate) async fn has_space_to_apply(&self, id: Id) -> bool {
        let bytes = self.transactions.participant.lock().promised_bytes_of(id);
        let has_space = self.allocate_promised(bytes).await;
        if has_space != Some(false) {
            return has_space.is_some();
        }
        let mut logged = self.transactions.logged_wait.lock();
        if *logged < id {
            *logged = id;
            tracing::error!(
                shard = self.shard(),
                bytes,
                "a decided transaction waits for disk space, and keeps its keys locked"
            );
        }
        false
    }

    /// Waits for a lock or a pass.
    ///
    /// # Errors
    /// That took too long.
    pub(crate) async fn acquire_keys(&self, keys: KeySet, mode: Mode) -> Result<Ticket, Error> {
        let mut acquired = std::pin::pin!(self.node.keyspace.key_locks.acquire(keys, mode));
        loop {
            if let Ok(ticket) = timeout(STALLED_WAIT_MAX, &mut acquired).await {
                return Ok(ticket);
            }
            if self
                .oldest_lock_time()
                .is_some_and(|oldest| oldest.0 + (LEADER_WAIT_MAX.as_millis() as i64) < self.now().0)
            {
                return Err(LOCKED);
            }
        }
    }

    /// Waits until the transactions over several shards in `share` have ended, and keeps new ones out until the result is
    /// dropped. Returns `None` after `time_max`.
    pub async fn drain_transactions(&self, share: Share, time_max: Duration) -> Option<Ticket> {
        timeout(time_max, self.node.keyspace.key_locks.acquire((share.first..share.end).collect(), Mode::Shared))
            .await
            .ok()
    }
}
