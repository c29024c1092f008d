//! Virtual hosts: their names, the keys of their queues, and the registry of a broker.
//!
//! | virtual host | database | key of the queue `orders` |
//! |---|---|---|
//! | `/`, and `1` to `15` (*numbered*) | that number | `orders` |
//! | `shop` (*named*) | chosen when it is created | `amq.vhost:shop:orders` |
//!
//! The topology has names, not keys. Every command and every permission check gets its key from [`Vhost::key`].
//!
//! Invariants:
//! - No two virtual hosts share a key: the host's part has no colon, and clients cannot declare names in `amq.*`.
//! - Everything that belongs to a virtual host is stored in its database, including the row that says that it exists.

use crate::topology::Topology;
use crate::topology::rows::Metadata;
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use clients::statistics::flows::DeliveryKind;
use engine::acl::{VHOST_PREFIX, split_vhost};
use parking_lot::Mutex;
use service::shards::databases::databases_in;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use values::queue::parse_id;

/// While it exists, no queue of a virtual host is deleted.
pub(crate) type KeptQueues<'v> = tokio::sync::RwLockReadGuard<'v, ()>;

/// A virtual host.
pub struct Vhost {
    /// Identifies it in this process. A host that is deleted and created again has another id.
    pub(crate) id: u64,
    /// Its database.
    pub db: DbId,
    /// Its name.
    pub name: String,
    /// The beginning of its keys and of the fields of its rows. Empty for a numbered host.
    pub prefix: Box<[u8]>,
    /// Its description and tags.
    pub metadata: Mutex<Metadata>,
    /// Its exchanges, queues and bindings.
    pub topology: Mutex<Topology>,
    /// Serializes topology changes.
    pub change_lock: tokio::sync::Mutex<()>,
    /// Exclusive while a queue is deleted. See [`Vhost::keep_queues`].
    pub(crate) deletion_lock: tokio::sync::RwLock<()>,
    is_deleted: AtomicBool,
}

impl Vhost {
    fn new(name: &str, db: DbId, prefix: Box<[u8]>) -> Arc<Vhost> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        Arc::new(Vhost {
            id: NEXT_ID.fetch_add(1, Ordering::Relaxed),
            db,
            name: name.to_owned(),
            metadata: Mutex::default(),
            topology: Mutex::new(Topology::new().with_key_prefix(&prefix)),
            prefix,
            change_lock: tokio::sync::Mutex::new(()),
            deletion_lock: tokio::sync::RwLock::new(()),
            is_deleted: AtomicBool::new(false),
        })
    }

    /// The name, database and keys of a virtual host in another shard, without its topology.
    pub fn remote(name: &str, db: DbId) -> Arc<Vhost> {
        if number_of(name.as_bytes()).is_some() { Vhost::numbered(db) } else { Vhost::named(name, db) }
    }

    fn numbered(db: DbId) -> Arc<Vhost> {
        Vhost::new(&if db.0 == 0 { "/".to_owned() } else { db.0.to_string() }, db, [].into())
    }

    /// A named virtual host that is not registered yet.
    pub(crate) fn named(name: &str, db: DbId) -> Arc<Vhost> {
        Vhost::new(name, db, prefix_of(name).into())
    }

    /// Whether it is a named virtual host.
    pub fn is_named(&self) -> bool {
        !self.prefix.is_empty()
    }

    /// Delays the deletion of queues. Hold the result from the routing of a message until it is stored. Otherwise the message could
    /// recreate the key of a deleted queue, and the next queue of that name would have it.
    ///
    /// Drop it before any dead-lettering or topology change: behind a waiting deletion, a second call would never return.
    pub(crate) async fn keep_queues(&self) -> KeptQueues<'_> {
        self.deletion_lock.read().await
    }

    /// Counts the messages that a client has got from a queue without a consumer.
    pub(crate) fn count_gets(&self, queue: &[u8], no_ack: bool, count: u64, redelivered_count: u64) {
        let kind = if no_ack { DeliveryKind::GetNoAck } else { DeliveryKind::Get };
        if let Some(flow) = self.topology.lock().queues.get(queue).and_then(|queue| queue.flow.as_ref()) {
            flow.count_deliveries(kind, count, redelivered_count);
        }
    }

    /// Whether it has been deleted.
    pub fn is_deleted(&self) -> bool {
        self.is_deleted.load(Ordering::SeqCst)
    }

    /// The key of a queue. Permissions for an exchange are those for the key of its name, too.
    pub fn key<'n>(&self, name: &'n [u8]) -> Cow<'n, [u8]> {
        if self.is_named() { Cow::Owned([&self.prefix, name].concat()) } else { Cow::Borrowed(name) }
    }
}

/// The name of the queue that has the message with this id.
pub(crate) fn queue_of_id(id: &[u8]) -> Option<&[u8]> {
    Some(split_vhost(parse_id(id)?.1).1)
}

/// The key prefix of a named virtual host. Percent-encoding removes colons, and what is special in patterns and hash tags.
fn prefix_of(name: &str) -> Vec<u8> {
    let mut prefix = VHOST_PREFIX.to_vec();
    for byte in name.bytes() {
        if byte.is_ascii_alphanumeric() || b"-_./".contains(&byte) {
            prefix.push(byte);
        } else {
            prefix.extend_from_slice(format!("%{byte:02X}").as_bytes());
        }
    }
    prefix.push(b':');
    prefix
}

/// The database of the numbered virtual host that a name stands for.
pub(crate) fn number_of(name: &[u8]) -> Option<usize> {
    let name = if name.len() < 2 { name } else { name.strip_prefix(b"/").unwrap_or(name) };
    let db = if matches!(name, b"" | b"/") { 0 } else { parse_u64(name)? };
    usize::try_from(db).ok().filter(|db| *db < DB_COUNT)
}

/// All virtual hosts of a broker.
#[derive(Default)]
pub(crate) struct Registry {
    numbered: BTreeMap<usize, Arc<Vhost>>,
    named: BTreeMap<Vec<u8>, Arc<Vhost>>,
    by_id: HashMap<u64, Arc<Vhost>>,
}

impl Registry {
    /// One bit for each of its databases.
    pub fn dbs(&self) -> u16 {
        self.numbered.keys().map(|db| 1 << db).sum()
    }

    /// Adds the numbered virtual hosts of these databases, and forgets all virtual hosts of the others.
    pub fn set_dbs(&mut self, dbs: u16) {
        let stays = |vhost: &Arc<Vhost>| dbs >> vhost.db.0 & 1 == 1;
        self.numbered.retain(|_, vhost| stays(vhost));
        self.named.retain(|_, vhost| stays(vhost));
        self.by_id.retain(|_, vhost| stays(vhost));
        for db in databases_in(dbs) {
            let vhost = self.numbered.entry(db.0.into()).or_insert_with(|| Vhost::numbered(db));
            self.by_id.insert(vhost.id, Arc::clone(vhost));
        }
    }

    /// The numbered virtual hosts, in order.
    pub fn numbered(&self) -> Vec<Arc<Vhost>> {
        self.numbered.values().cloned().collect()
    }

    /// The virtual host with this id, unless it has been deleted.
    pub fn with_id(&self, id: u64) -> Option<Arc<Vhost>> {
        self.by_id.get(&id).cloned()
    }

    /// The virtual host with this name.
    pub fn with_name(&self, name: &[u8]) -> Option<Arc<Vhost>> {
        number_of(name).map_or_else(|| self.named.get(name), |db| self.numbered.get(&db)).cloned()
    }

    /// The numbered virtual hosts, and then the others by name.
    pub fn all(&self) -> Vec<Arc<Vhost>> {
        self.numbered.values().chain(self.named.values()).cloned().collect()
    }

    /// The number of named virtual hosts.
    pub fn named_count(&self) -> usize {
        self.named.len()
    }

    /// Adds a named virtual host.
    pub fn insert(&mut self, vhost: &Arc<Vhost>) {
        self.named.insert(vhost.name.clone().into_bytes(), Arc::clone(vhost));
        self.by_id.insert(vhost.id, Arc::clone(vhost));
    }

    /// Removes a named virtual host, and marks it as deleted.
    pub fn remove(&mut self, vhost: &Vhost) {
        vhost.is_deleted.store(true, Ordering::SeqCst);
        self.named.remove(vhost.name.as_bytes());
        self.by_id.remove(&vhost.id);
    }

    /// Forgets the named virtual hosts. Another leader may have changed them.
    pub fn clear_named(&mut self) {
        for vhost in std::mem::take(&mut self.named).into_values() {
            self.remove(&vhost);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_splits_into_its_host_and_its_name() {
        let key = Vhost::named("/a:b %{*}", DbId(0)).key(b"c:d").into_owned();
        assert_eq!(split_vhost(&key), (&b"amq.vhost:/a%3Ab%20%25%7B%2A%7D:"[..], &b"c:d"[..]));
    }
}
