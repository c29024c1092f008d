//! Finds and requeues the leases of proxied connections, by their workers.
//!
//! Leases are read in pages, because a new leader may have no memory for a copy of all of them.

use crate::broker::sessions::{Leases, Resources};
use crate::broker::{Broker, Vhost};
use crate::names::Name;
use crate::queues::dead_letters::{self, IDS_MAX, Reason};
use crate::topology::version::RabbitmqVersion;
use budget::Promise;
use service::executor::{CallError, Executor};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// Precedes the connection's id in the worker of a lease. SHOW leaves both out.
const CONNECTION_MARK: &str = "\0amqp#";
/// About the memory that a session needs for each lease: the copy of its id and the delivery, without the id itself.
const LEASE_BYTES: usize = 256;
/// Copies of leases are measured from this size on.
const UNMEASURED_BYTES_MAX: usize = 64 << 10;

/// The worker in the leases of a proxied connection.
pub fn worker_of(address: &str, id: u64) -> String {
    format!("{address}{CONNECTION_MARK}{id}")
}

/// About the memory for copies of these leases.
pub(super) fn bytes_of(leases: &Leases) -> usize {
    leases.keys().map(|id| LEASE_BYTES + 2 * id.len()).sum()
}

/// Whether the process has memory for `bytes` of copied leases.
pub(super) fn has_room(bytes: usize) -> bool {
    bytes <= UNMEASURED_BYTES_MAX || Promise::ask(budget::UNMEASURED_BYTES_MAX + bytes).is_some()
}

/// Some leases of a queue, by the proxied connection that has them.
pub(super) type LeasePage = BTreeMap<Option<u64>, Leases>;

/// Reads the leases of a queue in pages. The caller may end those that it has read.
pub(super) struct LeasePages<'p> {
    broker: &'p Broker,
    vhost: &'p Vhost,
    queue: &'p [u8],
    /// The last id of the previous page.
    after: Option<Vec<u8>>,
    is_done: bool,
}

impl<'p> LeasePages<'p> {
    pub(super) fn new(broker: &'p Broker, vhost: &'p Vhost, queue: &'p [u8]) -> Self {
        LeasePages { broker, vhost, queue, after: None, is_done: false }
    }

    pub(super) async fn next(&mut self) -> Result<Option<LeasePage>, CallError> {
        if self.is_done {
            return Ok(None);
        }
        if self.after.is_some() {
            tokio::task::yield_now().await;
        }
        let (key, count) = (self.vhost.key(self.queue), IDS_MAX.to_string());
        let mut args = vec![&b"AMQP"[..], b"LEASES", &key, count.as_bytes()];
        args.extend(self.after.as_deref());
        let reply = Executor::maintenance(&self.broker.server, self.vhost.db).pinned().query(&args).await?;
        let listed = reply.elements().as_chunks::<3>().0;
        self.is_done = listed.len() < IDS_MAX;
        let last = listed.last().and_then(|[id, ..]| id.as_bytes()).map(<[u8]>::to_vec);
        assert!(self.is_done || self.after < last, "each page of leases follows the previous one");
        self.after = last;
        let mut page = LeasePage::new();
        for [id, attempts, worker] in listed {
            let parts = worker.as_bytes().and_then(|worker| str::from_utf8(worker).ok()?.rsplit_once(CONNECTION_MARK));
            let own = page.entry(parts.and_then(|(_, connection)| connection.parse().ok())).or_default();
            own.insert(id.as_bytes().unwrap_or_default().to_vec(), attempts.integer() as u64);
        }
        Ok(Some(page))
    }
}

/// Requeues the messages of a connection that has ended, and dead-letters those that exceed the delivery limit.
pub(super) async fn requeue(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    queue: &Name,
    leases: Leases,
) -> Result<(), CallError> {
    let Some(policy) = vhost.topology.lock().queues.get(queue).map(|queue| Arc::clone(&queue.policy)) else {
        return Ok(());
    };
    let delivery_limit = RabbitmqVersion::of(&broker.server).delivery_limit(&policy);
    let is_over_limit = |id: &Vec<u8>| delivery_limit.is_some_and(|limit| limit < leases[id]);
    let (over_limit, mut returned): (Vec<_>, Vec<_>) = leases.keys().cloned().partition(is_over_limit);
    returned.extend_from_slice(
        dead_letters::discard(broker, vhost, queue, &policy, &over_limit, Reason::DeliveryLimit).await?,
    );
    run_for_ids(broker, vhost, &[b"ENQUEUE"], &returned).await?;
    broker.schedule(vhost, queue, Instant::now());
    Ok(())
}

/// Runs a command with `ids` as its last arguments, in batches.
pub async fn run_for_ids(broker: &Broker, vhost: &Vhost, command: &[&[u8]], ids: &[Vec<u8>]) -> Result<(), CallError> {
    for ids in ids.chunks(IDS_MAX) {
        let mut args = command.to_vec();
        args.extend(ids.iter().map(Vec::as_slice));
        Executor::maintenance(&broker.server, vhost.db).pinned().call(&args).await?;
    }
    Ok(())
}

/// Requeues the messages that a connection has in a queue, in batches.
pub(super) async fn requeue_all(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    queue: &Name,
    id: u64,
    known: Option<Leases>,
) -> Result<(), CallError> {
    if let Some(leases) = known {
        let mut leases = leases.into_iter();
        while leases.len() != 0 {
            requeue(broker, vhost, queue, leases.by_ref().take(IDS_MAX).collect()).await?;
        }
        return Ok(());
    }
    let mut pages = LeasePages::new(broker, vhost, queue);
    while let Some(mut page) = pages.next().await? {
        if let Some(leases) = page.remove(&Some(id)) {
            requeue(broker, vhost, queue, leases).await?;
        }
    }
    broker.schedule(vhost, queue, Instant::now());
    Ok(())
}

/// The leases of a connection, or `None` if the process has no memory to restore them. They are no longer known afterwards,
/// because the caller changes them.
pub async fn take_leases(
    broker: &Broker,
    vhost: &Vhost,
    id: u64,
    resources: &mut Resources,
) -> Result<Option<Leases>, CallError> {
    let (mut all, mut bytes) = (Leases::new(), 0);
    let mut add = |leases: Leases| {
        bytes += bytes_of(&leases);
        all.extend(leases);
        has_room(bytes)
    };
    for (queue, known) in &mut resources.queues {
        if let Some(leases) = known.take() {
            if !add(leases) {
                return Ok(None);
            }
            continue;
        }
        let mut pages = LeasePages::new(broker, vhost, queue);
        while let Some(mut page) = pages.next().await? {
            if page.remove(&Some(id)).is_some_and(|leases| !add(leases)) {
                return Ok(None);
            }
        }
    }
    Ok(Some(all))
}
