//! Loads the topology when this node begins to lead.
//!
//! ```text
//! begins to lead ─► load: the topology of  each database ─► exchanges, queues, bindings
//!                        ├─ queues that do not outlive a restart are deleted
//!                        └─ unacknowledged messages are requeued
//! ```
//!
//! After a failover, all queues stay, and messages wait for their connections (`grace.rs`).
//!
//! Invariant: no client opens a virtual host before it is loaded.

use crate::broker::{Broker, Vhost};
use crate::changes;
use crate::leader::grace;
use crate::leader::migration;
use crate::leader::timers::run_timers;
use crate::names::Name;
use crate::queues::dead_letters::{self, Reason};
use crate::refusal::logged;
use crate::topology::delayed;
use crate::topology::policy::Policy;
use crate::topology::rows::{self, DecodedRow};
use crate::topology::version::RabbitmqVersion;
use crate::topology::{ExchangeKind, Queue, Topology};
use config::redact::UserData;
use engine::acl::split_vhost;
use service::executor::BoxFuture;
use service::executor::{Executor, OrEnded};
use service::socket::End;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use wire::amqp::Table;
use wire::value::Value;

impl Broker {
    /// Loads the topology of the shard's databases, once in each leader epoch, and forgets those that have left. Returns false
    /// if that fails.
    #[inline(never)]
    pub fn load(self: &Arc<Self>) -> BoxFuture<'_, bool> {
        Box::pin(self.load_once())
    }

    async fn load_once(self: &Arc<Self>) -> bool {
        // The topology in memory would not follow the records of the primary.
        if self.server.process.site.is_standby() {
            return false;
        }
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
        let is_failover = self.server.has_failover() && !self.server.router().has_restarted(&self.server).await;
        for vhost in &numbered {
            if self.load_database(vhost, is_failover).await.is_err() {
                return false;
            }
        }
        drop(registry_lock);
        migration::start(self, epoch).await;
        self.sessions.clear();
        if is_failover && grace::load(self, epoch).await.is_err() {
            return false;
        }
        *loaded = Some(epoch);
        if self.server.is_cluster_member() {
            grace::watch_absences(self, epoch);
        }
        if !self.has_timer_task.swap(true, Ordering::Relaxed) {
            service::tasks::spawn(run_timers(Arc::clone(self)));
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
            // `grace::load` decides about each lease.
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
