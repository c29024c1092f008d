//! Runs the maintenance of queues when it is due: expiry, length limits, delays and the deletion of unused queues.

use crate::broker::{Broker, Vhost};
use crate::changes;
use crate::names::Name;
use crate::queues::dead_letters;
use crate::queues::due;
use crate::topology::Queue;
use std::sync::Arc;
use std::time::Instant;

/// Runs queue maintenance when it is due, until the replica is closed.
pub async fn run_timers(broker: Arc<Broker>) {
    tokio::select! {
        () = maintain_queues(&broker) => {}
        () = broker.server.await_closed() => {}
    }
}

async fn maintain_queues(broker: &Arc<Broker>) {
    loop {
        match broker.next_due() {
            Ok(_) if broker.server.must_forward() => {}
            Ok((id, queue)) => {
                // The topology of an earlier epoch lacks the consumers that will return. Loading schedules every queue again.
                let loaded = *broker.loaded.lock().await;
                if loaded != Some(broker.server.leader_epoch()) {
                    continue;
                }
                let vhost = broker.registry.read().with_id(id);
                if let Some(vhost) = vhost {
                    maintain_queue(broker, &vhost, &queue).await;
                }
            }
            Err(None) => broker.timer_set.notified().await,
            Err(Some(at)) => _ = tokio::time::timeout_at(at.into(), broker.timer_set.notified()).await,
        }
    }
}

/// Deletes a queue that has been unused for too long, or moves its expired, excess and delayed messages.
async fn maintain_queue(broker: &Arc<Broker>, vhost: &Arc<Vhost>, name: &Name) {
    let check_at = vhost.topology.lock().queues.get_mut(name).and_then(Queue::check_active_consumer);
    if let Some(at) = check_at {
        broker.schedule(vhost, name, at);
    }
    let (declared, is_used) = {
        let topology = vhost.topology.lock();
        let declared = topology.queues.get(name).map(|queue| (Arc::clone(&queue.policy), queue.unused_until()));
        (declared, topology.uses_key(name))
    };
    let Some((policy, unused_until)) = declared else {
        if is_used {
            due::release(broker, vhost, name).await;
        }
        return;
    };
    match unused_until {
        Some(until) if until <= Instant::now() => {
            let mut changes = changes::begin(broker, vhost).await;
            // A client may have used the queue while this task waited for the lock.
            let unused_until = vhost.topology.lock().queues.get(name).and_then(Queue::unused_until);
            match unused_until {
                Some(until) if until <= Instant::now() => {
                    // After an error, another node leads.
                    _ = changes.delete_unused_queue(name).await;
                    return;
                }
                Some(until) => broker.schedule(vhost, name, until),
                None => {}
            }
        }
        Some(until) => broker.schedule(vhost, name, until),
        // Maintenance is scheduled again when the last consumer leaves.
        None => {}
    }
    dead_letters::cut(broker, vhost, name, &policy).await;
    dead_letters::retry_held(broker, vhost, name, &policy).await;
}
