//! Topology changes in a virtual host. They run one at a time, and are written to the journal before memory changes.

use crate::broker::sessions::PROXIED_ID;
use crate::broker::{Broker, RETRY, Vhost};
use crate::mailbox::Notification;
use crate::names::{Name, is_reserved};
use crate::refusal::{MethodError, Refusal, logged};
use crate::topology::delayed;
use crate::topology::named_policies::NamedPolicy;
use crate::topology::rows::{self, Metadata, Row, StoredQueue};
use crate::topology::{Binding, Exchange, ExchangeKind, Queue, Target};
use service::executor::{CallError, CommitToken, ErrorCode, ErrorReply, Executor, OrEnded};
use service::proxied_session::{Ticket, write_with_result};
use service::socket::End;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::MutexGuard;

/// Maximum rows in one command.
const ROWS_MAX: usize = 1000;

/// Delay before the first maintenance of messages that precede their declaration, such as imported ones. The client
/// needs this time to declare their targets, because an overdue message without a route is dropped.
const DECLARATION_GRACE: Duration = Duration::from_secs(5);

const TOPOLOGY_FULL: &str = "OOM the memory for the AMQP topology is full; delete queues, exchanges or bindings";

/// Holds the lock for topology changes of a virtual host. If a method fails, memory still equals the journal.
pub struct Changes<'c> {
    broker: &'c Arc<Broker>,
    vhost: &'c Vhost,
    executor: Executor,
    /// The ticket and the number of a receipt that the next change of rows leaves.
    pub(crate) receipt: Option<(Ticket, u64)>,
    _change_lock: MutexGuard<'c, ()>,
}

/// The queue in which an exchange keeps messages, or [`rows::KEY`] if it has none.
fn key_of(name: &Name, exchange: &Exchange) -> Name {
    if exchange.kind == ExchangeKind::Delayed { delayed::queue_of(name) } else { rows::KEY.into() }
}

/// What the row of a queue has.
fn stored(queue: &Queue) -> StoredQueue {
    StoredQueue {
        is_durable: queue.is_durable,
        is_auto_delete: queue.is_auto_delete,
        is_exclusive: queue.owner.is_some(),
        owner: queue.owner.filter(|id| id & PROXIED_ID != 0),
        was_consumed: queue.was_consumed,
        arguments: queue.arguments.clone(),
    }
}

fn require_feature(is_enabled: bool, what: &str) -> Result<(), Refusal> {
    if is_enabled {
        return Ok(());
    }
    Err(Refusal::precondition_failed(format_args!("{what} is available after `larder cluster upgrade`")))
}

/// Acquires the lock for topology changes.
pub async fn begin<'c>(broker: &'c Arc<Broker>, vhost: &'c Vhost) -> Changes<'c> {
    let change_lock = vhost.change_lock.lock().await;
    // At the memory limit, consumers must still be able to declare and bind, or no queue could be drained.
    let executor = broker.executor(vhost).ignoring_memory_limit();
    Changes { broker, vhost, executor, receipt: None, _change_lock: change_lock }
}

impl Changes<'_> {
    /// What must be durable before a client learns of the changes.
    pub fn token(&self) -> CommitToken {
        self.executor.commit_token()
    }

    /// Refuses `what`, which earlier releases cannot read, until the cluster has enabled `amqp-extensions`.
    pub fn require_extensions(&self, what: &str) -> Result<(), Refusal> {
        require_feature(self.broker.server.has_amqp_extensions(), what)
    }

    /// As [`Changes::require_extensions`], for the feature `amqp-vhosts`.
    pub fn require_vhosts(&self, what: &str) -> Result<(), Refusal> {
        require_feature(self.broker.server.has_amqp_vhosts(), what)
    }

    /// As [`Changes::require_extensions`], for the feature `amqp-permissions`.
    pub fn require_permissions(&self, what: &str) -> Result<(), Refusal> {
        require_feature(self.broker.server.has_amqp_permissions(), what)
    }

    /// Adds or removes rows of the topology.
    async fn write(&mut self, adds: bool, rows: &[Row]) -> Result<(), CallError> {
        self.write_with_queue(adds, rows, rows::KEY).await.map(drop)
    }

    /// As [`Changes::write`]. Together with the last row, it marks `queue` as declared, or deletes it with its messages. Returns
    /// the number of its ready messages, which is also the result in the receipt.
    async fn write_with_queue(&mut self, adds: bool, rows: &[Row], queue: &[u8]) -> Result<u32, CallError> {
        if self.vhost.is_deleted() {
            return Err(CallError::Reply(ErrorReply::new("ERR the virtual host no longer exists")));
        }
        let bytes = rows.iter().map(|(field, value)| field.len() + value.len()).sum();
        if adds && !self.vhost.topology.lock().admits(bytes) {
            return Err(CallError::Reply(ErrorReply::new(TOPOLOGY_FULL)));
        }
        // A queue that cannot be read must still be deleted.
        let length = if queue == rows::KEY { None } else { self.length(queue).await.or_ended()?.ok().flatten() };
        let queue = if queue == rows::KEY { queue.into() } else { self.vhost.key(queue) };
        let count = rows.len().div_ceil(ROWS_MAX);
        for (index, part) in rows.chunks(ROWS_MAX).enumerate() {
            let verb: &[u8] = if adds { b"DECLARE" } else { b"DELETE" };
            let mut args: Vec<&[u8]> =
                vec![b"AMQP", verb, rows::KEY, if index + 1 == count { &queue } else { rows::KEY }];
            let fields: Vec<_> = part.iter().map(|(field, _)| self.vhost.key(field)).collect();
            for (field, (_, value)) in fields.iter().zip(part) {
                args.push(field);
                if adds {
                    args.push(value);
                }
            }
            if index + 1 < count {
                self.executor.call(&args).await?;
            } else {
                self.write_last(&args, length.unwrap_or(0)).await?;
            }
        }
        Ok(length.unwrap_or(0))
    }

    /// Runs the command that completes a change of rows. Its receipt, if one is wanted, has `result`.
    async fn write_last(&mut self, args: &[&[u8]], result: u32) -> Result<(), CallError> {
        match self.receipt.take() {
            Some((ticket, number)) => {
                write_with_result(&mut self.executor, ticket, (number, result.into()), args).await
            }
            None => self.executor.call(args).await.map(drop),
        }
    }

    /// Removes the row of a queue or an exchange, those of its bindings, and its messages. Returns the bindings, and the number of
    /// ready messages.
    async fn remove_rows(&mut self, target: &Target, field: Vec<u8>) -> Result<(Vec<(Name, Binding)>, u32), CallError> {
        let bindings = self.vhost.topology.lock().bindings_of(target);
        let mut gone: Vec<Row> = bindings.iter().map(|(source, binding)| rows::of_binding(source, binding)).collect();
        // Last, so that an interrupted removal leaves no binding without its queue or exchange.
        gone.push((field, Vec::new()));
        let queue = match target {
            Target::Queue(name) => Arc::clone(name),
            Target::Exchange(name) => {
                let topology = self.vhost.topology.lock();
                topology.exchanges.get(name).map_or_else(|| rows::KEY.into(), |exchange| key_of(name, exchange))
            }
        };
        Ok((bindings, self.write_with_queue(false, &gone, &queue).await?))
    }

    /// How many messages are ready in a queue. `None` if the key has another type.
    pub async fn length(&mut self, queue: &[u8]) -> Result<Option<u32>, CallError> {
        match self.executor.query(&[b"QLEN", &self.vhost.key(queue)]).await {
            Err(CallError::Reply(error)) if error.code() == ErrorCode::WrongType => Ok(None),
            length => Ok(Some(u32::try_from(length?.integer()).unwrap_or(u32::MAX))),
        }
    }

    /// Stores the row of a named virtual host.
    pub(crate) async fn set_vhost(&mut self, metadata: Metadata) -> Result<(), CallError> {
        self.write(true, &[rows::of_vhost(&self.vhost.name, &metadata)]).await?;
        *self.vhost.metadata.lock() = metadata;
        Ok(())
    }

    /// Sets the default queue type to `quorum` or `classic`. Existing queues keep their type.
    pub async fn set_quorum_by_default(&mut self, is_quorum: bool) -> Result<(), CallError> {
        if self.vhost.topology.lock().is_quorum_by_default != is_quorum {
            self.write(is_quorum, &[rows::of_quorum_by_default()]).await?;
            self.vhost.topology.lock().is_quorum_by_default = is_quorum;
        }
        Ok(())
    }

    /// Removes the row of a named virtual host that has no other rows.
    pub(crate) async fn remove_vhost(&mut self) -> Result<(), CallError> {
        self.write(false, &[(rows::VHOST_FIELD.to_vec(), Vec::new())]).await
    }

    /// Deletes an exchange. A predeclared one loses only its bindings.
    pub(crate) async fn clear_exchange(&mut self, name: &Name) -> Result<(), CallError> {
        if !is_reserved(name) {
            return self.delete_exchange(name).await;
        }
        let bindings = self.vhost.topology.lock().bindings_of(&Target::Exchange(Arc::clone(name)));
        for (source, binding) in bindings {
            self.unbind(&source, binding).await?;
        }
        Ok(())
    }

    /// Adds a queue, and schedules maintenance of the jobs that its key already has.
    pub async fn add_queue(&mut self, name: &Name, queue: Queue) -> Result<(), MethodError> {
        crate::quotas::admit_queue(&self.broker.server, self.vhost, name)?;
        // `QLEN` would miss delayed and held jobs.
        let existed = self.executor.query(&[b"EXISTS", &self.vhost.key(name)]).await?.integer() != 0;
        self.write_with_queue(true, &[rows::of_queue(name, &stored(&queue))], name).await?;
        let mut topology = self.vhost.topology.lock();
        topology.add_queue(name, self.broker.watched(self.vhost, name, queue));
        if existed && let Some(queue) = topology.queues.get_mut(name) {
            queue.retry_held_at = queue.policy.dead_letter_exchange.as_ref().map(|_| Instant::now());
            self.broker.schedule(self.vhost, name, Instant::now() + DECLARATION_GRACE);
        }
        // The limit may come from a named policy.
        if let Some(until) = topology.queues.get(name).and_then(Queue::unused_until) {
            self.broker.schedule(self.vhost, name, until);
        }
        Ok(())
    }

    /// Stores that a queue has had a consumer.
    pub(crate) async fn mark_consumed(&mut self, name: &Name) -> Result<(), CallError> {
        // It may have been deleted and declared again while the caller waited.
        let queue = self.vhost.topology.lock().queues.get(name).map(stored);
        let Some(queue) = queue.filter(|queue| queue.is_auto_delete) else { return Ok(()) };
        self.write(true, &[rows::of_queue(name, &StoredQueue { was_consumed: true, ..queue })]).await?;
        if let Some(queue) = self.vhost.topology.lock().queues.get_mut(name) {
            queue.was_consumed = true;
        }
        Ok(())
    }

    /// Deletes a queue with its messages. Returns the number of ready messages that it had.
    pub async fn delete_queue(&mut self, name: &Name) -> Result<u32, CallError> {
        if !self.vhost.topology.lock().queues.contains_key(name) {
            return Ok(0);
        }
        let deletion_lock = self.vhost.deletion_lock.write().await;
        let (bindings, length) = self.remove_rows(&Target::Queue(Arc::clone(name)), rows::queue_field(name)).await?;
        let queue = self.vhost.topology.lock().remove_queue(name);
        drop(deletion_lock);
        for consumer in queue.into_iter().flat_map(|queue| queue.consumers) {
            consumer.mailbox.put(Notification::Cancelled { channel: consumer.id.channel, tag: consumer.tag });
        }
        self.delete_unbound(bindings).await?;
        Ok(length)
    }

    /// Deletes a queue whose lifetime has ended. If its row stays, for example on a full disk, its maintenance tries again.
    pub async fn delete_unused_queue(&mut self, name: &Name) -> Result<(), End> {
        // Before the attempt, so that a consumer that arrives during it revives the queue.
        if let Some(queue) = self.vhost.topology.lock().queues.get_mut(name) {
            queue.is_overdue = true;
        }
        if logged(self.delete_queue(name).await, "delete an unused queue")?.is_none() {
            self.broker.schedule(self.vhost, name, Instant::now() + RETRY);
        }
        Ok(())
    }

    /// Deletes the ready messages of a queue.
    pub async fn purge(&mut self, queue: &[u8]) -> Result<(), CallError> {
        self.executor.call(&[b"QPURGE", &self.vhost.key(queue)]).await.map(|_| ())
    }

    /// Adds an exchange.
    pub async fn add_exchange(&mut self, name: &Name, exchange: Exchange) -> Result<(), CallError> {
        self.write_with_queue(true, &[rows::of_exchange(name, &exchange)], &key_of(name, &exchange)).await?;
        let mut topology = self.vhost.topology.lock();
        topology.exchanges.insert(Arc::clone(name), exchange);
        topology.clear_route_cache();
        Ok(())
    }

    /// Deletes an exchange with its bindings and its delayed messages.
    pub async fn delete_exchange(&mut self, name: &Name) -> Result<(), CallError> {
        let mut names = vec![Arc::clone(name)];
        while let Some(name) = names.pop() {
            let kind = self.vhost.topology.lock().exchanges.get(&name).map(|exchange| exchange.kind);
            let has_queue = kind == Some(ExchangeKind::Delayed);
            let _deletion_lock = if has_queue { Some(self.vhost.deletion_lock.write().await) } else { None };
            let (bindings, _) =
                self.remove_rows(&Target::Exchange(Arc::clone(&name)), rows::exchange_field(&name)).await?;
            self.vhost.topology.lock().remove_exchange(&name);
            names.extend(self.unbound(&bindings));
        }
        Ok(())
    }

    /// The auto-delete exchanges that have lost their last binding with `removed`.
    fn unbound(&self, removed: &[(Name, Binding)]) -> Vec<Name> {
        let topology = self.vhost.topology.lock();
        let mut unbound: Vec<Name> = Vec::new();
        for (source, _) in removed {
            let exchange = topology.exchanges.get(source);
            let is_gone = exchange.is_some_and(|exchange| exchange.is_auto_delete && exchange.bindings.is_empty());
            if is_gone && !unbound.contains(source) {
                unbound.push(Arc::clone(source));
            }
        }
        unbound
    }

    async fn delete_unbound(&mut self, removed: Vec<(Name, Binding)>) -> Result<(), CallError> {
        for exchange in self.unbound(&removed) {
            self.delete_exchange(&exchange).await?;
        }
        Ok(())
    }

    /// Sets or removes a named policy. Returns whether it existed before.
    pub async fn set_policy(&mut self, name: &Name, named_policy: Option<NamedPolicy>) -> Result<bool, CallError> {
        let existed = self.vhost.topology.lock().policies.0.contains_key(name);
        match &named_policy {
            Some(named_policy) => self.write(true, &[rows::of_policy(name, named_policy)]).await?,
            None if existed => self.write(false, &[(rows::policy_field(name), Vec::new())]).await?,
            None => return Ok(false),
        }
        let changed = {
            let mut topology = self.vhost.topology.lock();
            match named_policy {
                Some(named_policy) => topology.policies.0.insert(Arc::clone(name), named_policy),
                None => topology.policies.0.remove(name),
            };
            topology.apply_policies()
        };
        for queue in changed {
            self.broker.schedule(self.vhost, &queue, Instant::now());
        }
        Ok(existed)
    }

    /// Adds a binding to an existing exchange, unless it has an equivalent one. Returns the binding that it has then.
    pub async fn bind(&mut self, source: &Name, binding: Binding) -> Result<Binding, CallError> {
        let existing = self.vhost.topology.lock().equivalent_bindings(source, &binding).pop();
        let (exists, binding) = (existing.is_some(), existing.unwrap_or(binding));
        match self.write(true, &[rows::of_binding(source, &binding)]).await {
            // Clients repeat their bindings whenever they connect, also while the disk is full.
            Err(CallError::Reply(error)) if error.is_out_of_space() && exists => {}
            written => written?,
        }
        let mut topology = self.vhost.topology.lock();
        if let Some(exchange) = topology.exchanges.get_mut(source) {
            exchange.bindings.insert(binding.clone());
            // Its key may have older messages. They had no route yet when the exchange was declared.
            if exchange.kind == ExchangeKind::Delayed {
                self.broker.schedule(self.vhost, &delayed::queue_of(source), Instant::now() + DECLARATION_GRACE);
            }
        }
        topology.clear_route_cache();
        Ok(binding)
    }

    /// Removes the bindings that are equivalent to `binding`.
    pub async fn unbind(&mut self, source: &Name, binding: Binding) -> Result<(), CallError> {
        let existing = self.vhost.topology.lock().equivalent_bindings(source, &binding);
        if existing.is_empty() {
            return Ok(());
        }
        let gone: Vec<Row> = existing.iter().map(|one| rows::of_binding(source, one)).collect();
        self.write(false, &gone).await?;
        {
            let mut topology = self.vhost.topology.lock();
            if let Some(exchange) = topology.exchanges.get_mut(source) {
                for one in &existing {
                    exchange.bindings.remove(one);
                }
            }
            topology.clear_route_cache();
        }
        self.delete_unbound(vec![(Arc::clone(source), binding)]).await
    }
}
