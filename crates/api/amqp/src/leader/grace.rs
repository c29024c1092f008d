//! Keeps the messages and exclusive queues of a proxied connection while it has no session.
//!
//! ```text
//! a new leader finds its leases or queues ─► absent ── a session begins ─► present
//!                                            │   ▲────── the session ends ───┘
//!                                            └── GRACE passes ─► messages requeued, queues deleted ─► removed
//! ```
//!
//! A lease names its connection in the worker, and an exclusive queue in its row. The grace period ends early if a poll of
//! all members shows that the proxy is gone.

use crate::broker::sessions::{CONSUMER_GRACE, GRACE, Leases, Resources};
use crate::broker::{Broker, RETRY};
use crate::changes;
use crate::leader::leases::{LeasePages, bytes_of, has_room, requeue, requeue_all};
use crate::refusal::logged;
use service::executor::CallError;
use service::protocol::LeaderEpoch;
use service::proxied_session::await_epoch_end;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause before each poll of all members. Most connections return within it.
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Adds an entry for each proxied connection that has leases or queues, and requeues all other leases. Call it as the last
/// step of loading the topology.
pub async fn load(broker: &Arc<Broker>, epoch: LeaderEpoch) -> Result<(), CallError> {
    let mut found = BTreeMap::<u64, Resources>::new();
    let mut known_bytes = 0;
    let vhosts = broker.vhosts();
    for vhost in &vhosts {
        let intact = || Resources { vhost: Some(Arc::clone(vhost)), queues: BTreeMap::new(), is_intact: true };
        let queues: Vec<_> =
            vhost.topology.lock().queues.iter().map(|(name, one)| (Arc::clone(name), one.owner)).collect();
        for (queue, owner) in queues {
            if let Some(owner) = owner {
                found.entry(owner).or_insert_with(intact);
            }
            let mut pages = LeasePages::new(broker, vhost, &queue);
            while let Some(Some(mut page)) = logged(pages.next().await, "list unacknowledged messages")? {
                if let Some(leases) = page.remove(&None) {
                    logged(requeue(broker, vhost, &queue, leases).await, "requeue unacknowledged messages")?;
                }
                // The copies save each session a search. They leave at least as much memory free as they take.
                let page_bytes: usize = page.values().map(bytes_of).sum();
                let keeps_page = !page.is_empty() && has_room(known_bytes + page_bytes);
                known_bytes += if keeps_page { page_bytes } else { 0 };
                for (id, leases) in page.into_iter().filter_map(|(id, leases)| Some((id?, leases))) {
                    let queues = &mut found.entry(id).or_insert_with(intact).queues;
                    match queues.entry(Arc::clone(&queue)).or_insert_with(|| Some(Leases::new())) {
                        Some(known) if keeps_page => known.extend(leases),
                        known => *known = None,
                    }
                }
            }
        }
    }
    let now = Instant::now();
    for vhost in &vhosts {
        for queue in vhost.topology.lock().queues.values_mut() {
            queue.await_consumers(now + CONSUMER_GRACE, true);
        }
    }
    let ids: Vec<u64> = found.keys().copied().collect();
    broker.sessions.reset(found, now + GRACE);
    for id in ids {
        release_later(broker, epoch, id, 0);
    }
    if vhosts.iter().any(|vhost| !vhost.topology.lock().queues.is_empty()) {
        broker.sessions.absence.notify_one();
    }
    Ok(())
}

/// Runs `work` in a task that ends with the leader's epoch.
pub fn spawn_in_epoch(broker: Arc<Broker>, epoch: LeaderEpoch, work: impl Future<Output = ()> + Send + 'static) {
    service::tasks::spawn(async move {
        tokio::select! {
            biased;
            () = await_epoch_end(&broker.server, epoch) => {}
            () = broker.server.await_closed() => {}
            () = work => {}
        }
    });
}

/// Releases what a connection holds, unless a session after `attempt` arrives within [`GRACE`].
pub fn release_later(broker: &Arc<Broker>, epoch: LeaderEpoch, id: u64, attempt: u64) {
    let broker = Arc::clone(broker);
    spawn_in_epoch(Arc::clone(&broker), epoch, async move {
        sleep(GRACE).await;
        // The disk may be full, or a transfer of the leadership may be aborted.
        while broker.server.leader_epoch() == epoch && !release(&broker, id, attempt).await.unwrap_or(false) {
            sleep(RETRY).await;
        }
        broker.sessions.remove(id, attempt);
    });
}

/// Polls all members for their proxies while connections are absent.
pub fn watch_absences(broker: &Arc<Broker>, epoch: LeaderEpoch) {
    let broker = Arc::clone(broker);
    spawn_in_epoch(Arc::clone(&broker), epoch, async move {
        loop {
            broker.sessions.absence.notified().await;
            let begun = Instant::now();
            while begun.elapsed() < GRACE {
                sleep(MEMBER_POLL_INTERVAL).await;
                if poll_members(&broker).await {
                    break;
                }
            }
        }
    });
}

/// Releases what the connections hold whose proxies are gone. If no other is absent, the queues stop waiting, and it returns true.
async fn poll_members(broker: &Arc<Broker>) -> bool {
    // The answers say nothing about a connection that leaves after the question.
    let asked_at = Instant::now();
    let absent = broker.sessions.absent();
    let Some(open) = broker.server.router().open_proxies(&broker.server).await else { return false };
    let mut is_settled = open.iter().all(|id| broker.sessions.client_of(*id).is_some());
    for (id, attempt) in absent {
        is_settled &= open.contains(&id) || release(broker, id, attempt).await.unwrap_or(false);
    }
    if is_settled {
        for vhost in broker.vhosts() {
            for (name, queue) in &mut vhost.topology.lock().queues {
                if queue.stop_awaiting(asked_at + CONSUMER_GRACE) {
                    broker.schedule(&vhost, name, Instant::now());
                }
            }
        }
    }
    is_settled
}

/// Returns false if it must be tried again, because another task has locked the resources.
async fn release(broker: &Arc<Broker>, id: u64, attempt: u64) -> Result<bool, CallError> {
    let Some(locked) = broker.sessions.try_lock(id, attempt) else { return Ok(true) };
    let Ok(mut resources) = locked else { return Ok(false) };
    resources.is_intact = false;
    if let Some(vhost) =
        resources.vhost.clone().filter(|vhost| !vhost.is_deleted() && broker.server.has_whole(vhost.db))
    {
        for (queue, known) in &mut resources.queues {
            requeue_all(broker, &vhost, queue, id, known.take()).await?;
        }
        let mut changes = changes::begin(broker, &vhost).await;
        let own = vhost.topology.lock().owned_by(id);
        for queue in own {
            changes.delete_queue(&queue).await?;
        }
    }
    resources.vhost = None;
    Ok(true)
}
