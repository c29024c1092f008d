//! State that all AMQP connections share: virtual hosts, open connections and queue timers. Each replica of a shard has a
//! broker for the databases of that shard, and only its leader's is loaded.
//!
//! Deliberately not here: loading, and the work that the timers start (`leader/`).
//!
//! | file | what it does |
//! |---|---|
//! | `vhost.rs` | virtual hosts, and the keys of their queues |
//! | `sessions.rs` | the table of proxied connections |
//! | `direct_reply.rs` | passes a direct reply to its requester |

pub(crate) mod direct_reply;
pub(crate) mod sessions;
pub(crate) mod vhost;

use crate::broker::sessions::SessionTable;
use crate::broker::vhost::Registry;
use crate::mailbox::Mailbox;
use crate::names::Name;
use crate::topology::Queue;
use engine::acl::Account;
use parking_lot::{Mutex, RwLock};
use service::Server;
use service::executor::Executor;
use service::protocol::LeaderEpoch;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use std::time::Instant;
use tokio::sync::Notify;

pub use crate::broker::vhost::Vhost;
pub use crate::topology::rows::Metadata;

/// Delay before failed work on a queue is retried.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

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
    pub(super) loaded: tokio::sync::Mutex<Option<LeaderEpoch>>,
    pub(super) registry: RwLock<Registry>,
    /// Serializes the creation and deletion of virtual hosts.
    pub(super) registry_lock: tokio::sync::Mutex<()>,
    /// Serializes the creation of virtual hosts in all shards. Only the leader of shard 0 uses it.
    pub creation_lock: tokio::sync::Mutex<()>,
    timers: Mutex<Timers>,
    pub(super) timer_set: Notify,
    pub(super) has_timer_task: AtomicBool,
    pub(super) sessions: SessionTable,

    /// The open connections, by client id.
    pub connections: Mutex<BTreeMap<u64, ConnectionInfo>>,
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
            sessions: SessionTable::default(),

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
    pub(super) fn next_due(&self) -> Result<(u64, Name), Option<Instant>> {
        let mut timers = self.timers.lock();
        match timers.by_time.first() {
            Some((at, _, _)) if *at <= Instant::now() => {}
            first => return Err(first.map(|(at, _, _)| *at)),
        }
        let (_, vhost, queue) = timers.by_time.pop_first().expect("it was just seen");
        timers.by_queue.remove(&(vhost, Arc::clone(&queue)));
        Ok((vhost, queue))
    }

    /// The virtual host with this name, if it is in this shard.
    pub fn vhost(&self, name: &[u8]) -> Option<Arc<Vhost>> {
        self.registry.read().with_name(name)
    }

    /// All virtual hosts of this shard: the numbered ones, and then the others by name.
    pub fn vhosts(&self) -> Vec<Arc<Vhost>> {
        self.registry.read().all()
    }
}
