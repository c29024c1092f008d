//! What the connections of AMQP share: virtual hosts, mailboxes, and the clock that queues need. Only in the memory of the
//! node that serves them.
//!
//! ```text
//! begins to lead ─► load: amqp:topology of each database ─► exchanges, queues, bindings
//!                        ├─ queues that do not outlive a restart are deleted
//!                        └─ messages whose connections are gone return to their line
//! ```
//!
//! A virtual host is a database: `/` is number 0, and `3` is number 3.
//!
//! Invariant: no client opens a virtual host before it is loaded.

use crate::changes;
use crate::connection::AmqpConnection;
use crate::dead_letters;
use crate::policy::Policy;
use crate::refusal::logged;
use crate::rows::{self, Read};
use crate::topology::{Name, Queue, Topology};
use base::DbId;
use base::number::parse_u64;
use commands::acl::Account;
use config::Port;
use parking_lot::Mutex;
use service::Server;
use service::executor::{BoxFuture, ErrorCode, Executor, OrEnded};
use service::protocol::{Accepted, LeaderEpoch, Protocol};
use service::socket::End;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use tokio::sync::Notify;
use wire::amqp::Table;
use wire::value::Value;

const DATABASES: u8 = 16;

/// Something that another connection, or the server, has for a connection.
pub enum Note {
    /// The queue of a consumer is gone.
    Cancelled {
        /// The consumer's channel.
        channel: u16,
        /// Its name there.
        tag: Name,
    },
    /// A consumer may have messages now that it could not have before.
    Awake {
        /// The consumer's channel.
        channel: u16,
    },
    /// An answer for `amq.rabbitmq.reply-to`.
    Answer {
        /// The channel that waits for it.
        channel: u16,
        /// Its routing key.
        key: Vec<u8>,
        /// Its properties.
        properties: Vec<u8>,
        /// Its body.
        body: Vec<u8>,
    },
}

/// Bytes of answers that may wait for a connection.
const ANSWERS_BYTES_MAX: usize = 16 << 20;
/// What a note takes beside its bytes.
const NOTE_BYTES: usize = 128;

#[derive(Default)]
struct Notes {
    all: Vec<Note>,
    answer_bytes: usize,
}

/// Notes for one connection.
#[derive(Default)]
pub struct Mailbox {
    notes: Mutex<Notes>,
    filled: Notify,
}

impl Mailbox {
    /// Adds a note. Returns false if it is an answer, and the connection has not taken too many earlier ones.
    pub fn put(&self, note: Note) -> bool {
        let mut notes = self.notes.lock();
        match &note {
            Note::Answer { key, properties, body, .. } => {
                if ANSWERS_BYTES_MAX < notes.answer_bytes {
                    return false;
                }
                notes.answer_bytes += NOTE_BYTES + key.len() + properties.len() + body.len();
            }
            // One is enough.
            Note::Awake { channel } => {
                let is_same = |other: &Note| matches!(other, Note::Awake { channel: other } if other == channel);
                if notes.all.iter().any(is_same) {
                    return true;
                }
            }
            Note::Cancelled { .. } => {}
        }
        notes.all.push(note);
        drop(notes);
        self.filled.notify_one();
        true
    }

    /// Waits until there are notes.
    pub async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Takes all notes out.
    pub fn empty(&self) -> Vec<Note> {
        std::mem::take(&mut *self.notes.lock()).all
    }
}

/// What the management API shows of a connection.
#[derive(Clone)]
pub struct Shown {
    /// Where it comes from.
    pub address: String,
    /// Who it is.
    pub user: String,
    /// The account that the name stands for.
    pub account: Arc<Account>,
    /// Its virtual host.
    pub vhost: String,
    /// What it says about itself, as the bytes of a table.
    pub properties: Vec<u8>,
    /// Reaches it.
    pub mailbox: Arc<Mailbox>,
    /// Who answers over `amq.rabbitmq.reply-to` must know it.
    pub reply_secret: u64,
}

/// A virtual host.
pub struct Vhost {
    /// Its database.
    pub db: DbId,
    /// Its name.
    pub name: String,
    /// What was declared there.
    pub topology: Mutex<Topology>,
    /// Held by the connection that changes what was declared.
    pub turn: tokio::sync::Mutex<()>,
    /// How many queues were deleted.
    pub deletions: AtomicU64,
}

/// When something is due in a queue.
#[derive(Default)]
struct Timers {
    by_time: BTreeSet<(Instant, u8, Name)>,
    by_queue: HashMap<(u8, Name), Instant>,
}

/// The state that all AMQP connections share.
pub struct Broker {
    pub(super) server: Arc<Server>,
    loaded: tokio::sync::Mutex<Option<LeaderEpoch>>,
    vhosts: Vec<Arc<Vhost>>,
    timers: Mutex<Timers>,
    timer_set: Notify,
    has_clock: AtomicBool,

    /// The open connections, by their number.
    pub connections: Mutex<BTreeMap<u64, Shown>>,
}

impl Protocol for Broker {
    fn serves(&self, port: Port) -> bool {
        matches!(port, Port::Amqp | Port::AmqpTls)
    }

    fn serve(self: Arc<Self>, accepted: Accepted) -> BoxFuture<'static, ()> {
        Box::pin(AmqpConnection::new(self, accepted).serve())
    }

    fn on_leader(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { _ = self.load().await })
    }
}

impl Broker {
    /// A broker whose virtual hosts are not loaded yet.
    pub fn new(server: &Arc<Server>) -> Arc<Broker> {
        let vhost = |db: u8| {
            let name = if db == 0 { "/".to_owned() } else { db.to_string() };
            let (topology, turn) = (Mutex::new(Topology::new()), tokio::sync::Mutex::new(()));
            Arc::new(Vhost { db: DbId(db), name, topology, turn, deletions: AtomicU64::new(0) })
        };
        Arc::new(Broker {
            server: Arc::clone(server),
            loaded: tokio::sync::Mutex::new(None),
            vhosts: (0..DATABASES).map(vhost).collect(),
            timers: Mutex::default(),
            timer_set: Notify::new(),
            has_clock: AtomicBool::new(false),

            connections: Mutex::default(),
        })
    }

    /// The virtual host with this name.
    pub fn vhost(&self, name: &[u8]) -> Option<&Arc<Vhost>> {
        let name = if name.len() < 2 { name } else { name.strip_prefix(b"/").unwrap_or(name) };
        let db = if matches!(name, b"" | b"/") { 0 } else { parse_u64(name)? };
        self.vhosts.get(usize::try_from(db).ok()?)
    }

    /// All virtual hosts.
    pub fn vhosts(&self) -> &[Arc<Vhost>] {
        &self.vhosts
    }

    /// Runs commands that no user sends, in a virtual host.
    pub fn executor(&self, vhost: &Vhost) -> Executor {
        Executor::privileged(&self.server, vhost.db)
    }

    /// Looks at a queue at this time, or earlier.
    pub fn look_at(&self, vhost: &Vhost, queue: &Name, at: Instant) {
        let mut timers = self.timers.lock();
        let key = (vhost.db.0, Arc::clone(queue));
        match timers.by_queue.get(&key) {
            Some(before) if *before <= at => return,
            Some(before) => {
                let before = (*before, vhost.db.0, Arc::clone(queue));
                timers.by_time.remove(&before);
            }
            None => {}
        }
        timers.by_queue.insert(key, at);
        timers.by_time.insert((at, vhost.db.0, Arc::clone(queue)));
        let is_first = timers.by_time.first().is_some_and(|(first, _, one)| *first == at && one == queue);
        drop(timers);
        if is_first {
            self.timer_set.notify_one();
        }
    }

    /// The queue at which to look next, if it is time, or else when that will be.
    fn next_due(&self) -> Result<(u8, Name), Option<Instant>> {
        let mut timers = self.timers.lock();
        match timers.by_time.first() {
            Some((at, _, _)) if *at <= Instant::now() => {}
            first => return Err(first.map(|(at, _, _)| *at)),
        }
        let (_, db, queue) = timers.by_time.pop_first().expect("it was just seen");
        timers.by_queue.remove(&(db, Arc::clone(&queue)));
        Ok((db, queue))
    }

    /// Loads what was declared, if this node has not done so since it leads. Returns false if that fails.
    pub async fn load(self: &Arc<Self>) -> bool {
        let mut loaded = self.loaded.lock().await;
        let reign = self.server.leader_epoch();
        if *loaded == Some(reign) {
            return true;
        }
        for vhost in &self.vhosts {
            if self.load_vhost(vhost).await.is_err() {
                return false;
            }
        }
        *loaded = Some(reign);
        if !self.has_clock.swap(true, Ordering::Relaxed) {
            tokio::spawn(keep_time(Arc::clone(self)));
        }
        true
    }

    async fn load_vhost(self: &Arc<Self>, vhost: &Arc<Vhost>) -> Result<(), End> {
        let mut executor = Executor::maintenance(&self.server, vhost.db);
        let rows = match executor.query(&[b"HGETALL", rows::KEY]).await.or_ended()? {
            Ok(Value::Map(rows)) => rows,
            // With an empty topology, messages would be confirmed and then dropped as unroutable.
            Err(error) if error.code() != ErrorCode::WrongType => {
                tracing::error!(%error, "AMQP: cannot read the topology");
                return Err(End::Io);
            }
            _ => Vec::new(),
        };
        let (mut topology, mut bindings, mut passing) = (Topology::new(), Vec::new(), Vec::new());
        for (field, value) in &rows {
            let (Some(field), Some(value)) = (field.as_bytes(), value.as_bytes()) else { continue };
            match rows::read(field, value) {
                Some(Read::Exchange(name, exchange)) => _ = topology.exchanges.insert(name, exchange),
                Some(Read::Binding(source, binding)) => bindings.push((source, binding)),
                Some(Read::Rule(name, rule)) => _ = topology.rules.0.insert(name, rule),
                Some(Read::Queue(name, kept)) => {
                    if !kept.is_durable || kept.is_exclusive {
                        passing.push(Arc::clone(&name));
                    }
                    let table = Table::of(&kept.arguments).unwrap_or_default();
                    let policy = Policy::read(&table, "", "").unwrap_or_default();
                    topology.add_queue(&name, Queue::new(kept, None, policy));
                }
                None => {
                    let field = field.escape_ascii().to_string();
                    tracing::warn!(%field, "a row of amqp:topology cannot be read; it is ignored");
                }
            }
        }
        for (source, binding) in bindings {
            if let Some(exchange) = topology.exchanges.get_mut(&source) {
                exchange.bindings.insert(binding);
            }
        }
        topology.apply_rules();
        let passing_exchanges: Vec<Name> =
            topology.exchanges.iter().filter(|(_, one)| !one.is_durable).map(|(name, _)| Arc::clone(name)).collect();
        let staying: Vec<Name> = topology.queues.keys().filter(|name| !passing.contains(name)).cloned().collect();
        *vhost.topology.lock() = topology;
        for queue in &staying {
            logged(executor.call(&[b"AMQP", b"RECOVER", queue]).await, "requeue unacknowledged messages")?;
            self.look_at(vhost, queue, Instant::now());
        }
        let mut changes = changes::begin(self, vhost).await;
        for queue in &passing {
            logged(changes.delete_queue(queue).await, "delete a transient queue")?;
        }
        for exchange in &passing_exchanges {
            logged(changes.delete_exchange(exchange).await, "delete a transient exchange")?;
        }
        Ok(())
    }
}

/// Looks at queues when something is due in them.
async fn keep_time(broker: Arc<Broker>) {
    loop {
        match broker.next_due() {
            Ok(_) if broker.server.must_forward() => {}
            Ok((db, queue)) => look(&broker, &broker.vhosts[usize::from(db)], &queue).await,
            Err(None) => broker.timer_set.notified().await,
            Err(Some(at)) => _ = tokio::time::timeout_at(at.into(), broker.timer_set.notified()).await,
        }
    }
}

/// Deletes a queue that nobody has used for too long, and sends its expired messages on.
async fn look(broker: &Arc<Broker>, vhost: &Arc<Vhost>, name: &Name) {
    let (policy, unused_until) = {
        let topology = vhost.topology.lock();
        let Some(queue) = topology.queues.get(name) else { return };
        (Arc::clone(&queue.policy), queue.unused_until())
    };
    match unused_until {
        Some(until) if until <= Instant::now() => {
            let mut changes = changes::begin(broker, vhost).await;
            // Somebody may have come while this waited for its turn.
            let unused_until = vhost.topology.lock().queues.get(name).and_then(Queue::unused_until);
            match unused_until {
                Some(until) if until <= Instant::now() => {
                    if matches!(logged(changes.delete_queue(name).await, "delete an expired queue"), Ok(None)) {
                        broker.look_at(vhost, name, Instant::now() + dead_letters::RETRY);
                    }
                    return;
                }
                Some(until) => broker.look_at(vhost, name, until),
                None => {}
            }
        }
        Some(until) => broker.look_at(vhost, name, until),
        // When its last consumer leaves, there is another look.
        None => {}
    }
    if policy.dead_letters_to.is_some() || policy.drops() {
        dead_letters::cut(broker, vhost, name, &policy).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_for_a_connection_that_takes_none_have_a_limit() {
        let mailbox = Mailbox::default();
        let answer = || Note::Answer { channel: 1, key: Vec::new(), properties: Vec::new(), body: vec![0; 1 << 20] };
        let count = (0..100).filter(|_| mailbox.put(answer())).count();
        assert!((16..=17).contains(&count), "{count}");
        assert!(mailbox.put(Note::Cancelled { channel: 1, tag: b"c"[..].into() }));
        assert_eq!(mailbox.empty().len(), count + 1);
        assert!(mailbox.put(answer()));
    }
}
