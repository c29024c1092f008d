//! Changes of what was declared in a virtual host: one after the other, first in the journal, then in memory.

use crate::broker::{Broker, Note, Vhost};
use crate::refusal::logged;
use crate::rows::{self, KeptQueue, Row};
use crate::rules::Rule;
use crate::topology::{Binding, Exchange, Name, Queue, Target};
use service::executor::{CallError, CommitToken, ErrorCode, Executor};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;
use tokio::sync::MutexGuard;

/// Rows in one command.
const ROWS_MAX: usize = 1000;

/// The exclusive right to change the topology of a virtual host. If a method fails, memory still equals the journal.
pub struct Changes<'c> {
    broker: &'c Arc<Broker>,
    vhost: &'c Vhost,
    executor: Executor,
    _turn: MutexGuard<'c, ()>,
}

/// Deletes the keys of queues that were deleted while a message was added to them, which would stay for ever. `deletions` is
/// the number of deletions when the queues were chosen.
pub async fn drop_strays<'q>(
    broker: &Arc<Broker>,
    vhost: &Vhost,
    deletions: u64,
    queues: impl Iterator<Item = &'q Name>,
) {
    if vhost.deletions.load(Ordering::SeqCst) == deletions {
        return;
    }
    let is_gone = |queue: &Name| !vhost.topology.lock().queues.contains_key(queue);
    for queue in queues.filter(|queue| is_gone(queue)) {
        let mut changes = begin(broker, vhost).await;
        // Somebody may have declared it anew.
        if is_gone(queue) && changes.length(queue).await.is_ok_and(|length| length.is_some()) {
            // If another node leads by now, the message was not confirmed.
            _ = logged(changes.executor.call(&[b"DEL", queue]).await, "delete the key of a deleted queue");
        }
    }
}

/// Waits for the turn to change something.
pub async fn begin<'c>(broker: &'c Arc<Broker>, vhost: &'c Vhost) -> Changes<'c> {
    let turn = vhost.turn.lock().await;
    // At the memory limit, consumers must still be able to declare and bind, or no queue could be drained.
    let executor = broker.executor(vhost).ignoring_memory_limit();
    Changes { broker, vhost, executor, _turn: turn }
}

impl Changes<'_> {
    /// What must be durable before a client learns of the changes.
    pub fn token(&self) -> CommitToken {
        self.executor.commit_token()
    }

    /// Adds or removes rows of the topology.
    async fn write(&mut self, is_there: bool, rows: &[Row]) -> Result<(), CallError> {
        for part in rows.chunks(ROWS_MAX) {
            let mut words: Vec<&[u8]> = vec![if is_there { b"HSET" } else { b"HDEL" }, rows::KEY];
            for (field, value) in part {
                words.push(field);
                if is_there {
                    words.push(value);
                }
            }
            self.executor.call(&words).await?;
        }
        Ok(())
    }

    /// Removes the row of a queue or an exchange and those of its bindings. Returns the bindings.
    async fn remove_rows(&mut self, target: &Target, field: Vec<u8>) -> Result<Vec<(Name, Binding)>, CallError> {
        let bindings = self.vhost.topology.lock().bindings_of(target);
        let mut gone: Vec<Row> = bindings.iter().map(|(source, binding)| rows::of_binding(source, binding)).collect();
        // Last, so that an interrupted removal leaves no binding without its queue or exchange.
        gone.push((field, Vec::new()));
        self.write(false, &gone).await?;
        Ok(bindings)
    }

    /// How many messages are ready in a queue. `None` if the key has another type.
    pub async fn length(&mut self, queue: &[u8]) -> Result<Option<u32>, CallError> {
        match self.executor.query(&[b"QLEN", queue]).await {
            Err(CallError::Reply(error)) if error.code() == ErrorCode::WrongType => Ok(None),
            length => Ok(Some(u32::try_from(length?.integer()).unwrap_or(u32::MAX))),
        }
    }

    /// Adds a queue.
    pub async fn add_queue(&mut self, name: &Name, queue: Queue) -> Result<(), CallError> {
        let kept = KeptQueue {
            is_durable: queue.is_durable,
            is_auto_delete: queue.is_auto_delete,
            is_exclusive: queue.owner.is_some(),
            arguments: queue.arguments.clone(),
        };
        self.write(true, &[rows::of_queue(name, &kept)]).await?;
        if let Some(limit) = queue.policy.expires {
            self.broker.look_at(self.vhost, name, Instant::now() + limit);
        }
        self.vhost.topology.lock().add_queue(name, queue);
        Ok(())
    }

    /// Deletes a queue with its messages. Returns how many were in line.
    pub async fn delete_queue(&mut self, name: &Name) -> Result<u32, CallError> {
        if !self.vhost.topology.lock().queues.contains_key(name) {
            return Ok(0);
        }
        let bindings = self.remove_rows(&Target::Queue(Arc::clone(name)), rows::queue_field(name)).await?;
        let queue = {
            let mut topology = self.vhost.topology.lock();
            // Under the lock, so that publishers that have found the queue notice.
            self.vhost.deletions.fetch_add(1, Ordering::SeqCst);
            topology.remove_queue(name)
        };
        for consumer in queue.into_iter().flat_map(|queue| queue.consumers) {
            consumer.mailbox.put(Note::Cancelled { channel: consumer.channel, tag: consumer.tag });
        }
        let length = self.length(name).await?;
        if length.is_some() {
            self.executor.call(&[b"DEL", name]).await?;
        }
        self.delete_unbound(bindings).await?;
        Ok(length.unwrap_or(0))
    }

    /// Deletes the messages in line.
    pub async fn purge(&mut self, queue: &[u8]) -> Result<(), CallError> {
        self.executor.call(&[b"QPURGE", queue]).await.map(|_| ())
    }

    /// Adds an exchange.
    pub async fn add_exchange(&mut self, name: &Name, exchange: Exchange) -> Result<(), CallError> {
        self.write(true, &[rows::of_exchange(name, &exchange)]).await?;
        let mut topology = self.vhost.topology.lock();
        topology.exchanges.insert(Arc::clone(name), exchange);
        topology.forget_routes();
        Ok(())
    }

    /// Deletes an exchange with its bindings.
    pub async fn delete_exchange(&mut self, name: &Name) -> Result<(), CallError> {
        let mut names = vec![Arc::clone(name)];
        while let Some(name) = names.pop() {
            let bindings = self.remove_rows(&Target::Exchange(Arc::clone(&name)), rows::exchange_field(&name)).await?;
            self.vhost.topology.lock().remove_exchange(&name);
            names.extend(self.unbound(&bindings));
        }
        Ok(())
    }

    /// The exchanges that go, because they had these bindings and have no others.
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

    /// Sets a rule for queues, or removes it. Returns false if it was not there.
    pub async fn set_rule(&mut self, name: &Name, rule: Option<Rule>) -> Result<bool, CallError> {
        let was_there = self.vhost.topology.lock().rules.0.contains_key(name);
        match &rule {
            Some(rule) => self.write(true, &[rows::of_rule(name, rule)]).await?,
            None if was_there => self.write(false, &[(rows::rule_field(name), Vec::new())]).await?,
            None => return Ok(false),
        }
        let changed = {
            let mut topology = self.vhost.topology.lock();
            match rule {
                Some(rule) => topology.rules.0.insert(Arc::clone(name), rule),
                None => topology.rules.0.remove(name),
            };
            topology.apply_rules()
        };
        for queue in changed {
            self.broker.look_at(self.vhost, &queue, Instant::now());
        }
        Ok(was_there)
    }

    fn is_bound(&self, source: &Name, binding: &Binding) -> bool {
        self.vhost.topology.lock().exchanges.get(source).is_some_and(|exchange| exchange.bindings.contains(binding))
    }

    /// Adds a binding to an exchange that is there.
    pub async fn bind(&mut self, source: &Name, binding: Binding) -> Result<(), CallError> {
        match self.write(true, &[rows::of_binding(source, &binding)]).await {
            // Clients repeat their bindings whenever they connect, also while the disk is full.
            Err(CallError::Reply(error)) if error.is_out_of_space() && self.is_bound(source, &binding) => {}
            written => written?,
        }
        let mut topology = self.vhost.topology.lock();
        if let Some(exchange) = topology.exchanges.get_mut(source) {
            exchange.bindings.insert(binding);
        }
        topology.forget_routes();
        Ok(())
    }

    /// Removes a binding, if it is there.
    pub async fn unbind(&mut self, source: &Name, binding: Binding) -> Result<(), CallError> {
        if !self.is_bound(source, &binding) {
            return Ok(());
        }
        self.write(false, &[rows::of_binding(source, &binding)]).await?;
        {
            let mut topology = self.vhost.topology.lock();
            if let Some(exchange) = topology.exchanges.get_mut(source) {
                exchange.bindings.remove(&binding);
            }
            topology.forget_routes();
        }
        self.delete_unbound(vec![(Arc::clone(source), binding)]).await
    }
}
