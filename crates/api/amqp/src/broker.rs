//! State that all AMQP connections share: virtual hosts, mailboxes and queue timers. Each replica of a shard has a
//! broker for the databases of that shard, and only its leader's is loaded.
//!
//! ```text
//! begins to lead ─► load: the topology of  each database ─► exchanges, queues, bindings
//!                        ├─ queues that do not outlive a restart are deleted
//!                        └─ unacknowledged messages are requeued
//! ```
//!
//! After a failover, all queues stay, and messages wait for their connections (`failover/seats.rs`).
//!
//! Invariant: no client opens a virtual host before it is loaded.

use crate::changes;
use crate::connection::AmqpConnection;
use crate::dead_letters::{self, Reason};
use crate::delayed;
use crate::failover::seats::{self, Seats};
use crate::failover::session;
use crate::migration;
use crate::policy::Policy;
use crate::refusal::logged;
use crate::rows::{self, DecodedRow};
use crate::topology::{ConsumerId, ExchangeKind, Name, Queue, Topology};
use crate::version::RabbitmqVersion;
use crate::vhosts::Registry;
use base::DbId;
use config::Port;
use config::redact::UserData;
use engine::acl::{Account, split_vhost};
use engine::shards::Goal;
use parking_lot::{Mutex, RwLock};
use service::Server;
use service::executor::{BoxFuture, ErrorReply, Executor, OrEnded};
use service::protocol::{Accepted, LeaderEpoch, Protocol, Relayed};
use service::socket::End;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};
use std::time::Instant;
use tokio::sync::Notify;
use wire::amqp::Table;
use wire::value::Value;

pub use crate::vhosts::Vhost;

/// A notification for a connection, from another connection or from the server.
pub enum Notification {
    /// A consumer's queue was deleted.
    Cancelled {
        /// The consumer's channel.
        channel: u16,
        /// The consumer tag.
        tag: Name,
    },
    /// A direct reply, sent to `amq.rabbitmq.reply-to`.
    DirectReply {
        /// The channel that waits for it.
        channel: u16,
        /// Set if a failover can repeat it.
        origin: Option<ReplyOrigin>,
        /// Its routing key.
        key: Vec<u8>,
        /// Its properties.
        properties: Vec<u8>,
        /// Its body.
        body: Vec<u8>,
    },
}

/// Identifies a direct reply that a session has sent.
#[derive(Clone, Copy, Debug)]
pub struct ReplyOrigin {
    /// The id of its connection.
    pub connection: u64,
    /// The offset after the frame that has sent it, and its index in a transaction.
    pub position: (u64, u64),
}

/// Maximum bytes of direct replies in one mailbox.
const DIRECT_REPLY_BYTES_MAX: usize = 16 << 20;
/// Memory overhead of a notification.
const NOTIFICATION_BYTES: usize = 128;

#[derive(Default)]
struct Notifications {
    all: Vec<Notification>,
    reply_bytes: usize,
}

/// The pending notifications of one connection.
#[derive(Default)]
pub struct Mailbox {
    notifications: Mutex<Notifications>,
    woken: Mutex<Woken>,
    filled: Notify,
}

/// The consumers that need their connection's attention, in the order in which they were woken.
#[derive(Default)]
struct Woken {
    order: Vec<ConsumerId>,
    set: HashSet<ConsumerId>,
}

struct ConsumerWaker(Arc<Mailbox>, ConsumerId);

impl Wake for ConsumerWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake(self.1);
    }
}

impl Mailbox {
    /// Adds a notification. Returns false if it is a direct reply and the mailbox is full.
    pub fn put(&self, notification: Notification) -> bool {
        let mut notifications = self.notifications.lock();
        match &notification {
            Notification::DirectReply { key, properties, body, .. } => {
                if DIRECT_REPLY_BYTES_MAX < notifications.reply_bytes {
                    return false;
                }
                notifications.reply_bytes += NOTIFICATION_BYTES + key.len() + properties.len() + body.len();
            }
            Notification::Cancelled { .. } => {}
        }
        notifications.all.push(notification);
        drop(notifications);
        self.filled.notify_one();
        true
    }

    /// Reports that a consumer has received messages, or that its precedence in its queue may have changed.
    pub fn wake(&self, consumer: ConsumerId) {
        let mut woken = self.woken.lock();
        if woken.set.insert(consumer) {
            woken.order.push(consumer);
        }
        drop(woken);
        self.filled.notify_one();
    }

    /// Makes the connection check whether its virtual host still exists.
    pub fn interrupt(&self) {
        self.filled.notify_one();
    }

    /// A waker that calls [`Mailbox::wake`].
    pub fn waker(self: &Arc<Self>, consumer: ConsumerId) -> Waker {
        Arc::new(ConsumerWaker(Arc::clone(self), consumer)).into()
    }

    /// Removes and returns the woken consumers.
    pub fn take_woken(&self) -> Vec<ConsumerId> {
        std::mem::take(&mut *self.woken.lock()).order
    }

    /// Waits until there are notifications or woken consumers.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Removes and returns all notifications.
    pub fn take_all(&self) -> Vec<Notification> {
        std::mem::take(&mut *self.notifications.lock()).all
    }
}

/// An open channel, as the management API lists it.
#[derive(Clone, Copy, Debug)]
pub struct ChannelInfo {
    /// Its number.
    pub number: u16,
    /// It has publisher confirms.
    pub has_confirms: bool,
    /// It has transactions.
    pub is_transactional: bool,
    /// The number of its consumers.
    pub consumer_count: usize,
    /// The prefetch limit for new consumers; 0 is unlimited.
    pub prefetch: u32,
    /// The prefetch limit that all consumers share; 0 is unlimited.
    pub shared_prefetch: u16,
    /// The number of delivered messages that are not settled.
    pub unacked_count: usize,
    /// The number of published messages that wait for tx.commit.
    pub uncommitted_message_count: usize,
    /// The number of acknowledgements and rejections that wait for tx.commit.
    pub uncommitted_ack_count: usize,
}

/// The state of a connection when it last sent its output.
#[derive(Clone, Debug, Default)]
pub struct Activity {
    /// A message waits for memory or disk space.
    pub is_blocked: bool,
    /// Its open channels.
    pub channels: Vec<ChannelInfo>,
}

/// An open connection, as the management API lists it.
#[derive(Clone)]
pub struct ConnectionInfo {
    /// The client's address.
    pub address: String,
    /// The login name.
    pub user: String,
    /// The account that the name stands for.
    pub account: Arc<Account>,
    /// Its virtual host.
    pub vhost: String,
    /// The client properties, as an encoded field table.
    pub properties: Vec<u8>,
    /// What the connection reports of itself.
    pub activity: Arc<Mutex<Activity>>,
    /// The connection's mailbox.
    pub mailbox: Arc<Mailbox>,
    /// The secret part of the connection's direct reply-to addresses.
    pub reply_secret: u64,
    /// The channels that have a direct reply-to consumer.
    pub reply_channels: BTreeSet<u16>,
}

/// The time of the next maintenance of each queue, which is identified by the id of its virtual host and its name.
#[derive(Default)]
struct Timers {
    by_time: BTreeSet<(Instant, u64, Name)>,
    by_queue: HashMap<(u64, Name), Instant>,
}

/// The state that all AMQP connections share.
pub struct Broker {
    pub(super) server: Arc<Server>,
    /// The epoch in which the databases of the registry were loaded.
    loaded: tokio::sync::Mutex<Option<LeaderEpoch>>,
    pub(super) registry: RwLock<Registry>,
    /// Serializes the creation and deletion of virtual hosts.
    pub(super) registry_lock: tokio::sync::Mutex<()>,
    /// Serializes the creation of virtual hosts in all shards. Only the leader of shard 0 uses it.
    pub creation_lock: tokio::sync::Mutex<()>,
    timers: Mutex<Timers>,
    timer_set: Notify,
    has_timer_task: AtomicBool,
    pub(super) seats: Seats,

    /// The open connections, by client id.
    pub connections: Mutex<BTreeMap<u64, ConnectionInfo>>,
}

impl Protocol for Broker {
    fn serves(&self, port: Port) -> bool {
        matches!(port, Port::Amqp | Port::AmqpTls)
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(AmqpConnection::new(self, accepted).serve())
    }

    fn serve_relayed(self: Arc<Self>, relayed: Relayed) -> BoxFuture<'static, ()> {
        Box::pin(session::serve(self, relayed))
    }

    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { _ = self.load().await })
    }

    fn answer(self: Arc<Self>, name: Vec<u8>) -> BoxFuture<'static, Option<Vec<u8>>> {
        Box::pin(async move { self.answer_lookup(&name).await })
    }

    fn queue_count(&self, vhost: &[u8]) -> u64 {
        self.vhost(vhost).map_or(0, |vhost| crate::quotas::queue_count(&vhost))
    }

    fn check_goal(self: Arc<Self>, db: DbId, goal: Goal) -> BoxFuture<'static, Result<(), ErrorReply>> {
        Box::pin(async move {
            if goal == Goal::Detached { Ok(()) } else { self.ensure_unused(db).await.map_err(ErrorReply::new) }
        })
    }
}

impl Broker {
    /// A broker whose virtual hosts are not loaded yet.
    pub fn new(server: &Arc<Server>) -> Arc<Broker> {
        Arc::new(Broker {
            server: Arc::clone(server),
            loaded: tokio::sync::Mutex::new(None),
            registry: RwLock::default(),
            registry_lock: tokio::sync::Mutex::new(()),
            creation_lock: tokio::sync::Mutex::new(()),
            timers: Mutex::default(),
            timer_set: Notify::new(),
            has_timer_task: AtomicBool::new(false),
            seats: Seats::default(),

            connections: Mutex::default(),
        })
    }

    /// The server of its shard.
    pub fn server(&self) -> &Arc<Server> {
        &self.server
    }

    /// A privileged executor for internal commands in a virtual host.
    pub fn executor(&self, vhost: &Vhost) -> Executor {
        Executor::privileged(&self.server, vhost.db).pinned()
    }

    /// A queue whose messages are counted from now on.
    pub(crate) fn watched(&self, vhost: &Vhost, name: &[u8], mut queue: Queue) -> Queue {
        queue.flow = Some(Arc::new(self.server.statistics.queues.flows.watch(vhost.db, &vhost.key(name))));
        queue
    }

    /// Schedules maintenance of a queue, unless it is already scheduled earlier.
    pub fn schedule(&self, vhost: &Vhost, queue: &Name, at: Instant) {
        let mut timers = self.timers.lock();
        let key = (vhost.id, Arc::clone(queue));
        match timers.by_queue.get(&key) {
            Some(before) if *before <= at => return,
            Some(before) => {
                let before = (*before, vhost.id, Arc::clone(queue));
                timers.by_time.remove(&before);
            }
            None => {}
        }
        timers.by_queue.insert(key, at);
        timers.by_time.insert((at, vhost.id, Arc::clone(queue)));
        let is_first = timers.by_time.first().is_some_and(|(first, _, one)| *first == at && one == queue);
        drop(timers);
        if is_first {
            self.timer_set.notify_one();
        }
    }

    /// Removes and returns the next queue whose maintenance is due. If none is due, the error is the next deadline.
    fn next_due(&self) -> Result<(u64, Name), Option<Instant>> {
        let mut timers = self.timers.lock();
        match timers.by_time.first() {
            Some((at, _, _)) if *at <= Instant::now() => {}
            first => return Err(first.map(|(at, _, _)| *at)),
        }
        let (_, vhost, queue) = timers.by_time.pop_first().expect("it was just seen");
        timers.by_queue.remove(&(vhost, Arc::clone(&queue)));
        Ok((vhost, queue))
    }

    /// Loads the topology of the shard's databases, once in each leader epoch, and forgets those that have left. Returns false
    /// if that fails.
    pub async fn load(self: &Arc<Self>) -> bool {
        let mut loaded = self.loaded.lock().await;
        let epoch = self.server.leader_epoch();
        let (dbs, had) = (self.server.whole_databases(), self.registry.read().dbs());
        if *loaded == Some(epoch) && dbs & !had == 0 {
            if dbs != had {
                self.registry.write().set_dbs(dbs);
            }
            return true;
        }
        // Within one epoch, only a new shard gains a database. It had none, so it has no clients.
        *loaded = None;
        let registry_lock = self.registry_lock.lock().await;
        self.registry.write().clear_named();
        self.registry.write().set_dbs(dbs);
        let numbered = self.registry.read().numbered();
        let is_failover = self.server.has_relays() && !self.server.router().has_restarted(&self.server).await;
        for vhost in &numbered {
            if self.load_database(vhost, is_failover).await.is_err() {
                return false;
            }
        }
        drop(registry_lock);
        migration::start(self, epoch).await;
        self.seats.clear();
        if is_failover && seats::load(self, epoch).await.is_err() {
            return false;
        }
        *loaded = Some(epoch);
        if self.server.is_cluster_member() {
            seats::watch_absences(self, epoch);
        }
        if !self.has_timer_task.swap(true, Ordering::Relaxed) {
            tokio::spawn(run_timers(Arc::clone(self)));
        }
        true
    }

    /// Loads a numbered virtual host, and the named ones in its database. With `is_failover`, connections may have survived.
    async fn load_database(self: &Arc<Self>, numbered: &Vhost, is_failover: bool) -> Result<(), End> {
        let mut executor = Executor::maintenance(&self.server, numbered.db).pinned();
        let rows = match executor.query(&[b"AMQP", b"TOPOLOGY", rows::KEY]).await.or_ended()? {
            Ok(Value::Map(rows)) => rows,
            // With an empty topology, messages would be confirmed and then dropped as unroutable.
            Err(error) => {
                tracing::error!(%error, "AMQP: cannot read the topology");
                return Err(End::Io);
            }
            Ok(_) => Vec::new(),
        };
        let mut by_prefix = BTreeMap::from([(&b""[..], Vec::new())]);
        for (field, value) in &rows {
            let (Some(field), Some(value)) = (field.as_bytes(), value.as_bytes()) else { continue };
            let (prefix, own_field) = split_vhost(field);
            if let Some(row) = rows::decode(own_field, value) {
                by_prefix.entry(prefix).or_default().push(row);
            } else {
                let field = field.escape_ascii().to_string();
                tracing::warn!(field = %UserData(&field), "ignoring a malformed row of amqp:topology");
            }
        }
        for (prefix, rows) in by_prefix {
            let named = rows.iter().find_map(|row| match row {
                DecodedRow::Vhost(name, _) => Some(Vhost::named(name, numbered.db)),
                _ => None,
            });
            match named.filter(|vhost| *vhost.prefix == *prefix && self.vhost(vhost.name.as_bytes()).is_none()) {
                Some(vhost) => {
                    // First, because loading schedules timers.
                    self.registry.write().insert(&vhost);
                    self.load_vhost(&mut executor, &vhost, rows, is_failover).await?;
                }
                None if prefix.is_empty() => self.load_vhost(&mut executor, numbered, rows, is_failover).await?,
                None => {
                    let prefix = prefix.escape_ascii().to_string();
                    tracing::warn!(prefix = %UserData(&prefix), "ignoring rows of amqp:topology without a virtual host of their own");
                }
            }
        }
        Ok(())
    }

    async fn load_vhost(
        self: &Arc<Self>,
        executor: &mut Executor,
        vhost: &Vhost,
        rows: Vec<DecodedRow>,
        is_failover: bool,
    ) -> Result<(), End> {
        let mut topology = Topology::new().with_key_prefix(&vhost.prefix);
        let (mut bindings, mut transient) = (Vec::new(), Vec::new());
        for row in rows {
            match row {
                DecodedRow::Vhost(_, metadata) => *vhost.metadata.lock() = metadata,
                DecodedRow::QuorumByDefault => topology.is_quorum_by_default = true,
                DecodedRow::Exchange(name, exchange) => _ = topology.exchanges.insert(name, exchange),
                DecodedRow::Binding(source, binding) => bindings.push((source, binding)),
                DecodedRow::NamedPolicy(name, named_policy) => _ = topology.policies.0.insert(name, named_policy),
                DecodedRow::Queue(name, stored) => {
                    let owner = stored.owner.filter(|_| is_failover);
                    // A restart of all nodes ends every consumer, and so an auto-delete queue that has had one.
                    let outlives_restart = stored.is_durable && !(stored.is_auto_delete && stored.was_consumed);
                    let stays = if stored.is_exclusive { owner.is_some() } else { outlives_restart || is_failover };
                    if !stays {
                        transient.push(Arc::clone(&name));
                    }
                    let table = Table::of(&stored.arguments).unwrap_or_default();
                    let policy = Policy::read(&table, "", "").unwrap_or_default();
                    topology.add_queue(&name, self.watched(vhost, &name, Queue::new(stored, owner, policy)));
                }
            }
        }
        for (source, binding) in bindings {
            if let Some(exchange) = topology.exchanges.get_mut(&source) {
                exchange.bindings.insert(binding);
            }
        }
        topology.apply_policies();
        let transient_exchanges: Vec<Name> = topology
            .exchanges
            .iter()
            .filter(|(_, one)| !one.is_durable && !is_failover)
            .map(|(name, _)| Arc::clone(name))
            .collect();
        let kept: Vec<Name> = topology.queues.keys().filter(|name| !transient.contains(name)).cloned().collect();
        *vhost.topology.lock() = topology;
        let mut changes = changes::begin(self, vhost).await;
        for queue in &transient {
            changes.delete_unused_queue(queue).await?;
        }
        for exchange in &transient_exchanges {
            logged(changes.delete_exchange(exchange).await, "delete a transient exchange")?;
        }
        drop(changes);
        for queue in &kept {
            self.recover_queue(executor, vhost, queue, is_failover).await?;
        }
        let delayed: Vec<Name> = {
            let topology = vhost.topology.lock();
            let delayed = topology.exchanges.iter().filter(|(_, one)| one.kind == ExchangeKind::Delayed);
            delayed.map(|(name, _)| delayed::queue_of(name)).collect()
        };
        for queue in &delayed {
            logged(executor.call(&[b"AMQP", b"RECOVER", &vhost.key(queue)]).await, "requeue delayed messages")?;
            self.schedule(vhost, queue, Instant::now());
        }
        Ok(())
    }

    /// Requeues the unacknowledged messages of earlier connections, except those that exceed the delivery limit.
    async fn recover_queue(
        self: &Arc<Self>,
        executor: &mut Executor,
        vhost: &Vhost,
        name: &Name,
        is_failover: bool,
    ) -> Result<(), End> {
        let Some(policy) = vhost.topology.lock().queues.get_mut(name).map(|queue| {
            // It may have held messages.
            queue.retry_held_at = queue.policy.dead_letter_exchange.as_ref().map(|_| Instant::now());
            Arc::clone(&queue.policy)
        }) else {
            return Ok(());
        };
        if is_failover {
            // `seats::load` decides about each lease.
            self.schedule(vhost, name, Instant::now());
            return Ok(());
        }
        let (work, mut is_done) = ("requeue unacknowledged messages", false);
        if let Some(limit) = RabbitmqVersion::of(&self.server).delivery_limit(&policy) {
            let reply = executor.query(&[b"AMQP", b"RECOVER", &vhost.key(name), limit.to_string().as_bytes()]).await;
            if let Some(Value::Array(ids)) = logged(reply, work)? {
                let ids: Vec<Vec<u8>> = ids.iter().filter_map(Value::as_bytes).map(<[u8]>::to_vec).collect();
                is_done =
                    dead_letters::discard(self, vhost, name, &policy, &ids, Reason::DeliveryLimit).await?.is_empty();
            }
        }
        if !is_done {
            logged(executor.call(&[b"AMQP", b"RECOVER", &vhost.key(name)]).await, work)?;
        }
        self.schedule(vhost, name, Instant::now());
        Ok(())
    }
}

/// Runs queue maintenance when it is due, until the replica is closed.
async fn run_timers(broker: Arc<Broker>) {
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
            delayed::release(broker, vhost, name).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_replies_in_a_mailbox_are_limited() {
        let mailbox = Mailbox::default();
        let reply = || Notification::DirectReply {
            channel: 1,
            origin: None,
            key: Vec::new(),
            properties: Vec::new(),
            body: vec![0; 1 << 20],
        };
        let count = (0..100).filter(|_| mailbox.put(reply())).count();
        assert!((16..=17).contains(&count), "{count}");
        assert!(mailbox.put(Notification::Cancelled { channel: 1, tag: b"c"[..].into() }));
        assert_eq!(mailbox.take_all().len(), count + 1);
        assert!(mailbox.put(reply()));
    }
}
