//! Creates, clears and deletes virtual hosts.

use crate::broker::Broker;
use crate::broker::vhost::{Vhost, number_of};
use crate::changes::{self, Changes};
use crate::names::Name;
use crate::refusal::{MethodError, Refusal};
use crate::topology::rows::Metadata;
use base::DbId;
use service::executor::{CallError, CommitToken};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Maximum number of named virtual hosts.
const VHOSTS_MAX: usize = 10_000;
/// Longest name: `connection.open` has one byte for its length.
const NAME_BYTES_MAX: usize = 255;
/// How long a deletion waits for the connections of its virtual host to end. Some clients never answer connection.close.
const CLOSE_WAIT_MAX: Duration = Duration::from_millis(250);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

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
        let _one_at_a_time = self.registry_lock.lock().await;
        let mut changes = changes::begin(self, vhost).await;
        if vhost.is_deleted() {
            return Ok(changes.token());
        }
        clear(&mut changes, vhost).await?;
        changes.set_quorum_by_default(false).await?;
        changes.remove_vhost().await?;
        self.registry.write().remove(vhost);
        for info in self.connections.lock().values().filter(|info| info.vhost == vhost.name) {
            info.mailbox.interrupt();
        }
        Ok(changes.token())
    }

    /// Waits briefly until the connections of a deleted virtual host have ended. As with RabbitMQ, a client that deletes its own
    /// virtual host must find its connection closed afterwards.
    pub async fn await_closed_connections(&self, name: &[u8]) {
        let begun = Instant::now();
        while self.connections.lock().values().any(|info| info.vhost.as_bytes() == name)
            && begun.elapsed() < CLOSE_WAIT_MAX
        {
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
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
