//! Virtual hosts: their names, the keys of their queues, and their creation and deletion.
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

use crate::broker::Broker;
use crate::changes::{self, Changes};
use crate::refusal::{MethodError, Refusal};
use crate::topology::{Name, Topology};
use base::number::parse_u64;
use base::{DB_COUNT, DbId};
use engine::acl::{VHOST_PREFIX, split_vhost};
use parking_lot::Mutex;
use service::executor::{CallError, CommitToken};
use service::shards::databases::databases_in;
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use values::queue::parse_id;

/// Maximum number of named virtual hosts.
const VHOSTS_MAX: usize = 10_000;
/// Longest name: `connection.open` has one byte for its length.
const NAME_BYTES_MAX: usize = 255;
/// How long a deletion waits for the connections of its virtual host to end. Some clients never answer connection.close.
const CLOSE_WAIT_MAX: Duration = Duration::from_millis(250);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What an operator has noted about a named virtual host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Free text.
    pub description: String,
    /// Labels without any effect.
    pub tags: Vec<String>,
}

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

/// The result of [`Broker::put_vhost`].
pub struct Put {
    /// The virtual host.
    pub vhost: Arc<Vhost>,
    /// It did not exist before.
    pub is_new: bool,
    /// What must be durable before a client learns of the change.
    pub token: CommitToken,
}

impl Broker {
    /// The virtual host with this name, if it is in this shard.
    pub fn vhost(&self, name: &[u8]) -> Option<Arc<Vhost>> {
        self.registry.read().with_name(name)
    }

    /// All virtual hosts of this shard: the numbered ones, and then the others by name.
    pub fn vhosts(&self) -> Vec<Arc<Vhost>> {
        self.registry.read().all()
    }

    /// Creates a virtual host unless it exists, by default in database 0. Sets its metadata if that is given.
    pub async fn put_vhost(
        self: &Arc<Self>,
        name: &str,
        db: Option<DbId>,
        metadata: Option<Metadata>,
    ) -> Result<Put, MethodError> {
        let _one_at_a_time = self.registry_lock.lock().await;
        let existing = self.vhost(name.as_bytes());
        let is_new = existing.is_none();
        let vhost = existing.unwrap_or_else(|| Vhost::named(name, db.unwrap_or(DbId(0))));
        let mut changes = changes::begin(self, &vhost).await;
        let refuse =
            |problem: String| Err(Refusal::precondition_failed(format_args!("vhost '{name}' {problem}")).into());
        if db.is_some_and(|db| db != vhost.db) {
            return refuse(format!("is in database {}, and cannot be moved", vhost.db.0));
        }
        if let Some(reason) = self.server.broker_refusal(vhost.db) {
            return refuse(format!("is refused: {reason}"));
        }
        if is_new && (number_of(name.as_bytes()).is_some() || !self.server.has_whole(vhost.db)) {
            return refuse("belongs to a database that has moved to another shard; try again".to_owned());
        }
        if is_new {
            changes.require_vhosts("a named virtual host")?;
            if NAME_BYTES_MAX < name.len() {
                return refuse(format!("has a name of more than {NAME_BYTES_MAX} bytes"));
            }
            if VHOSTS_MAX <= self.registry.read().named_count() {
                return refuse(format!("would exceed the limit of {VHOSTS_MAX} virtual hosts"));
            }
        }
        let metadata = metadata.filter(|metadata| *metadata != *vhost.metadata.lock());
        if metadata.is_some() && !vhost.is_named() {
            return refuse("is a database, and has no description or tags".to_owned());
        }
        if is_new || metadata.is_some() {
            changes.set_vhost(metadata.unwrap_or_default()).await?;
        }
        let token = changes.token();
        drop(changes);
        if is_new {
            self.registry.write().insert(&vhost);
        }
        Ok(Put { vhost, is_new, token })
    }

    /// Deletes a named virtual host with everything in it, and closes its connections. If this is interrupted, the host
    /// still exists, with some of its contents.
    pub async fn delete_vhost(self: &Arc<Self>, vhost: &Vhost) -> Result<CommitToken, MethodError> {
        if !vhost.is_named() {
            let text = format!("vhost '{}' is a database, and cannot be deleted", vhost.name);
            return Err(Refusal::precondition_failed(text).into());
        }
        let one_at_a_time = self.registry_lock.lock().await;
        let mut changes = changes::begin(self, vhost).await;
        if vhost.is_deleted() {
            return Ok(changes.token());
        }
        clear(&mut changes, vhost).await?;
        changes.set_quorum_by_default(false).await?;
        changes.remove_vhost().await?;
        self.registry.write().remove(vhost);
        let mut closing = Vec::new();
        for (client, info) in self.connections.lock().iter().filter(|(_, info)| info.vhost == vhost.name) {
            info.mailbox.interrupt();
            closing.push(*client);
        }
        let token = changes.token();
        drop((changes, one_at_a_time));
        // As with RabbitMQ, a client that deletes its own virtual host must find its connection closed afterwards.
        let begun = Instant::now();
        while !closing.is_empty() && begun.elapsed() < CLOSE_WAIT_MAX {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            let connections = self.connections.lock();
            closing.retain(|client| connections.contains_key(client));
        }
        Ok(token)
    }

    /// Deletes the queues, exchanges, bindings and policies of a virtual host. Its connections stay open.
    pub async fn clear_vhost(self: &Arc<Self>, vhost: &Vhost) -> Result<CommitToken, CallError> {
        let mut changes = changes::begin(self, vhost).await;
        clear(&mut changes, vhost).await?;
        Ok(changes.token())
    }
}

async fn clear(changes: &mut Changes<'_>, vhost: &Vhost) -> Result<(), CallError> {
    let queues: Vec<Name> = vhost.topology.lock().queues.keys().cloned().collect();
    for queue in &queues {
        changes.delete_queue(queue).await?;
    }
    // This includes the predeclared exchanges, which can have bindings among each other.
    let exchanges: Vec<Name> = vhost.topology.lock().exchanges.keys().cloned().collect();
    for exchange in &exchanges {
        changes.clear_exchange(exchange).await?;
    }
    let policies: Vec<Name> = vhost.topology.lock().policies.0.keys().cloned().collect();
    for policy in &policies {
        changes.set_policy(policy, None).await?;
    }
    Ok(())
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
