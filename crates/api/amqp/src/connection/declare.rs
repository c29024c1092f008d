//! The methods that declare, bind and delete exchanges and queues.
//!
//! Deliberately not here: validation (`validation.rs`) and storage (`changes.rs`).
//!
//! Invariant: in a session, a method that changes anything leaves a receipt, so that a failover undoes no later change.

use crate::access::{Permission, Resource};
use crate::broker::direct_reply::REPLY_TO;
use crate::broker::sessions;
use crate::broker::{Broker, Vhost};
use crate::changes::{self, Changes};
use crate::connection::AmqpConnection;
use crate::names::{self, Name, text};
use crate::refusal::{MethodError, Refusal};
use crate::topology::{Binding, ExchangeKind, Queue, Target, Topology};
use crate::validation::{
    Declaration, add_exchange, add_queue, check_declare, compare_exchange, compare_queue, locked_queue, no_exchange,
    no_queue, refuse_reserved, validate_binding,
};
use std::sync::Arc;
use std::time::Instant;
use wire::amqp::{Method, Table};

impl AmqpConnection {
    /// A queue that was declared and that this connection may use.
    pub(super) fn declared<'t>(
        &self,
        topology: &'t mut Topology,
        vhost: &Vhost,
        name: &[u8],
    ) -> Result<&'t mut Queue, Refusal> {
        let queue = topology.queues.get_mut(name).ok_or_else(|| no_queue(name, vhost))?;
        if queue.owner.is_some_and(|owner| owner != self.id) {
            return Err(locked_queue(name, vhost));
        }
        Ok(queue)
    }

    /// The queue that a method names. An empty name stands for the queue that the channel declared last.
    pub(super) fn named(&mut self, number: u16, queue: &[u8]) -> Result<Name, Refusal> {
        if !queue.is_empty() {
            return Ok(queue.into());
        }
        let last = self.channel(number).queue_last.clone();
        last.ok_or_else(|| Refusal::not_found("no previously declared queue"))
    }

    fn reply_unless(&mut self, no_wait: bool, number: u16, method: &Method<'_>) {
        if !no_wait {
            self.write_frame(number, method);
        }
    }

    /// Acquires the lock for the change that the current frame requests.
    async fn begin_change<'c>(&mut self, broker: &'c Arc<Broker>, vhost: &'c Vhost) -> Changes<'c> {
        let mut changes = changes::begin(broker, vhost).await;
        changes.receipt = self.peer.uplink().map(|uplink| (uplink.ticket, self.offset));
        changes
    }

    /// Handles the methods of exchanges and queues. Returns false for any other method.
    pub(super) async fn handle_declaration(&mut self, number: u16, method: &Method<'_>) -> Result<bool, MethodError> {
        let always_writes = matches!(
            method,
            Method::ExchangeDelete { .. }
                | Method::ExchangeBind { .. }
                | Method::ExchangeUnbind { .. }
                | Method::QueueDelete { .. }
                | Method::QueueBind { .. }
                | Method::QueueUnbind { .. }
        );
        if always_writes {
            // Wait before the checks, which a pause would outdate, and before taking the lock that other connections
            // need.
            self.wait_for_unpause().await?;
        }
        let vhost = self.vhost();
        match *method {
            Method::ExchangeDeclare { .. } => self.declare_exchange(number, method).await?,
            Method::QueueDeclare { .. } => self.declare_queue(number, method).await?,
            Method::ExchangeDelete { exchange, if_unused, no_wait, .. } => {
                self.delete_exchange(&vhost, exchange, if_unused).await?;
                self.reply_unless(no_wait, number, &Method::ExchangeDeleteOk {});
            }
            Method::ExchangeBind { destination, source, routing_key, no_wait, arguments, .. } => {
                let binding = binding(routing_key, Target::Exchange(destination.into()), &arguments);
                self.change_binding(&vhost, source, binding, true).await?;
                self.reply_unless(no_wait, number, &Method::ExchangeBindOk {});
            }
            Method::ExchangeUnbind { destination, source, routing_key, no_wait, arguments, .. } => {
                let binding = binding(routing_key, Target::Exchange(destination.into()), &arguments);
                self.change_binding(&vhost, source, binding, false).await?;
                self.reply_unless(no_wait, number, &Method::ExchangeUnbindOk {});
            }
            Method::QueueBind { queue, exchange, routing_key, no_wait, arguments, .. } => {
                let name = self.named(number, queue)?;
                // RabbitMQ has this rule from the specification.
                let key = if queue.is_empty() && routing_key.is_empty() { &name[..] } else { routing_key };
                let binding = binding(key, Target::Queue(Arc::clone(&name)), &arguments);
                self.change_binding(&vhost, exchange, binding, true).await?;
                self.reply_unless(no_wait, number, &Method::QueueBindOk {});
            }
            Method::QueueUnbind { queue, exchange, routing_key, arguments, .. } => {
                let name = self.named(number, queue)?;
                let key = if queue.is_empty() && routing_key.is_empty() { &name[..] } else { routing_key };
                let binding = binding(key, Target::Queue(Arc::clone(&name)), &arguments);
                self.change_binding(&vhost, exchange, binding, false).await?;
                self.write_frame(number, &Method::QueueUnbindOk {});
            }
            Method::QueuePurge { queue, no_wait, .. } => {
                let name = self.named(number, queue)?;
                let count = self.purge_queue(&vhost, &name).await?;
                let message_count = u32::try_from(count).unwrap_or(u32::MAX);
                self.reply_unless(no_wait, number, &Method::QueuePurgeOk { message_count });
            }
            Method::QueueDelete { queue, if_unused, if_empty, no_wait, .. } => {
                let name = self.named(number, queue)?;
                let message_count = self.delete_queue(&vhost, &name, if_unused, if_empty).await?;
                self.reply_unless(no_wait, number, &Method::QueueDeleteOk { message_count });
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn delete_exchange(&mut self, vhost: &Vhost, name: &[u8], if_unused: bool) -> Result<(), MethodError> {
        if self.earlier_reply().is_some() {
            return Ok(());
        }
        refuse_reserved("exchange", name)?;
        self.access().check(Permission::Delete, Resource::Exchange, name)?;
        let broker = Arc::clone(&self.broker);
        let mut changes = self.begin_change(&broker, vhost).await;
        let is_used = vhost.topology.lock().exchanges.get(name).is_some_and(|one| !one.bindings.is_empty());
        if if_unused && is_used {
            let refusal = format!("exchange '{}' in vhost '{}' in use", text(name), vhost.name);
            return Err(Refusal::precondition_failed(refusal).into());
        }
        changes.delete_exchange(&name.into()).await?;
        self.executor.depend_on(changes.token());
        Ok(())
    }

    async fn change_binding(
        &mut self,
        vhost: &Vhost,
        source: &[u8],
        binding: Binding,
        adds: bool,
    ) -> Result<(), MethodError> {
        if self.earlier_reply().is_some() {
            return Ok(());
        }
        let broker = Arc::clone(&self.broker);
        let mut changes = self.begin_change(&broker, vhost).await;
        if source.is_empty() || binding.target == Target::Exchange([][..].into()) {
            return Err(Refusal::access_refused("operation not permitted on the default exchange").into());
        }
        if adds {
            self.access().check_bind(source, &binding)?;
            let mut topology = vhost.topology.lock();
            if !topology.exchanges.contains_key(source) {
                return Err(no_exchange(source, vhost).into());
            }
            match &binding.target {
                Target::Queue(name) => _ = self.declared(&mut topology, vhost, name)?,
                Target::Exchange(name) if !topology.exchanges.contains_key(name) => {
                    return Err(no_exchange(name, vhost).into());
                }
                Target::Exchange(_) => {}
            }
            validate_binding(&topology.exchanges[source], &binding)?;
        } else {
            self.access().check_unbind(source, &binding)?;
            // Removing a missing binding succeeds, but those of an exclusive queue belong to its connection.
            let exists = !vhost.topology.lock().equivalent_bindings(source, &binding).is_empty();
            if exists && let Target::Queue(name) = &binding.target {
                self.check_owner(vhost, name)?;
            }
        }
        let source = source.into();
        if adds {
            changes.bind(&source, binding).await?;
        } else {
            changes.unbind(&source, binding).await?;
        }
        self.executor.depend_on(changes.token());
        Ok(())
    }

    async fn purge_queue(&mut self, vhost: &Vhost, name: &Name) -> Result<i64, MethodError> {
        if let Some(count) = self.earlier_reply() {
            return Ok(count);
        }
        self.access().check(Permission::Purge, Resource::Queue, name)?;
        self.declared(&mut vhost.topology.lock(), vhost, name)?;
        Ok(self.write_allowed(&[b"QPURGE", &vhost.key(name)]).await?)
    }

    async fn delete_queue(
        &mut self,
        vhost: &Vhost,
        name: &Name,
        if_unused: bool,
        if_empty: bool,
    ) -> Result<u32, MethodError> {
        if let Some(count) = self.earlier_reply() {
            return Ok(u32::try_from(count).unwrap_or(u32::MAX));
        }
        self.access().check(Permission::Delete, Resource::Queue, name)?;
        if if_unused {
            sessions::await_consumers(vhost, name).await;
        }
        let broker = Arc::clone(&self.broker);
        let mut changes = self.begin_change(&broker, vhost).await;
        let is_used = match self.declared(&mut vhost.topology.lock(), vhost, name) {
            Ok(queue) => !queue.consumers.is_empty(),
            // Deleting a missing queue succeeds.
            Err(refusal) if refusal.code == 404 => return Ok(0),
            Err(refusal) => return Err(refusal.into()),
        };
        let refuse = |why| {
            let refusal = format_args!("queue '{}' in vhost '{}' {why}", text(name), vhost.name).to_string();
            MethodError::from(Refusal::precondition_failed(refusal))
        };
        if if_empty && changes.length(name).await?.is_some_and(|length| length != 0) {
            return Err(refuse("not empty"));
        }
        if if_unused && is_used {
            return Err(refuse("in use"));
        }
        let message_count = changes.delete_queue(name).await?;
        self.executor.depend_on(changes.token());
        Ok(message_count)
    }

    /// Refuses a queue that is exclusive to another connection.
    fn check_owner(&self, vhost: &Vhost, name: &[u8]) -> Result<(), Refusal> {
        let mut topology = vhost.topology.lock();
        if topology.queues.contains_key(name) {
            self.declared(&mut topology, vhost, name)?;
        }
        Ok(())
    }

    async fn declare_queue(&mut self, number: u16, method: &Method<'_>) -> Result<(), MethodError> {
        let Method::QueueDeclare { queue, passive, durable, exclusive, auto_delete, no_wait, arguments, .. } = *method
        else {
            return Ok(());
        };
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        // A direct reply-to address looks like an empty queue with one consumer. It needs no permission.
        if queue == REPLY_TO || broker.find_reply_consumer(&vhost, queue).is_some() {
            self.reply_unless(no_wait, number, &Method::QueueDeclareOk { queue, message_count: 0, consumer_count: 1 });
            return Ok(());
        }
        if queue.starts_with(REPLY_TO) {
            return Err(no_queue(queue, &vhost).into());
        }
        let name: Name = match queue {
            b"" if passive => self.named(number, queue)?,
            b"" => match self.peer.uplink() {
                Some(uplink) => std::mem::replace(&mut uplink.next_name, names::of_queue(&broker.server)),
                None => names::of_queue(&broker.server),
            },
            queue => queue.into(),
        };
        // An exclusive queue is declared again, because the end of the grace period may have deleted it.
        if let Some(count) = self.earlier_reply().filter(|_| !exclusive) {
            let message_count = u32::try_from(count).unwrap_or(u32::MAX);
            let response = Method::QueueDeclareOk { queue: &name, message_count, consumer_count: 0 };
            self.reply_unless(no_wait, number, &response);
            self.channel(number).queue_last = Some(name);
            return Ok(());
        }
        broker.sessions.await_owner(&vhost, &name).await;
        if !passive && !vhost.topology.lock().queues.contains_key(&name) {
            self.wait_for_unpause().await?;
        }
        let mut changes = self.begin_change(&broker, &vhost).await;
        check_declare(self.access(), Resource::Queue, &name, passive)?;
        let declaration =
            Declaration { is_durable: durable, is_exclusive: exclusive, is_auto_delete: auto_delete, arguments };
        let mut consumer_count = self.find_queue(&vhost, &name, (!passive).then_some(&declaration))?;
        if consumer_count.is_none() {
            if passive {
                return Err(no_queue(&name, &vhost).into());
            }
            if !queue.is_empty() {
                refuse_reserved("queue", &name)?;
            }
            let (access, owner) = (self.access(), exclusive.then_some(self.id));
            add_queue(access, &mut changes, &name, &declaration, owner).await?;
            consumer_count = Some(0);
        }
        let length = changes.length(&name).await?;
        let message_count = length.ok_or_else(|| {
            Refusal::precondition_failed(format_args!("the key '{}' has another type than a queue", text(&name)))
        })?;
        self.executor.depend_on(changes.token());
        self.channel(number).queue_last = Some(Arc::clone(&name));
        let consumer_count = consumer_count.unwrap_or(0);
        self.reply_unless(no_wait, number, &Method::QueueDeclareOk { queue: &name, message_count, consumer_count });
        Ok(())
    }

    /// Returns the number of consumers if the queue exists. Refuses a `declaration` that differs from it.
    fn find_queue(
        &self,
        vhost: &Vhost,
        name: &[u8],
        declaration: Option<&Declaration<'_>>,
    ) -> Result<Option<u32>, Refusal> {
        let mut topology = vhost.topology.lock();
        if !topology.queues.contains_key(name) {
            return Ok(None);
        }
        let queue = self.declared(&mut topology, vhost, name)?;
        queue.used_at = Instant::now();
        let consumer_count = queue.consumers.len() as u32;
        if let Some(declaration) = declaration {
            compare_queue(vhost, &topology, name, declaration)?;
            self.declared(&mut topology, vhost, name)?.is_overdue = false;
        }
        Ok(Some(consumer_count))
    }

    async fn declare_exchange(&mut self, number: u16, method: &Method<'_>) -> Result<(), MethodError> {
        let Method::ExchangeDeclare {
            exchange: name,
            kind,
            passive,
            durable,
            auto_delete,
            internal,
            no_wait,
            arguments,
            ..
        } = *method
        else {
            return Ok(());
        };
        if self.earlier_reply().is_some() {
            self.reply_unless(no_wait, number, &Method::ExchangeDeclareOk {});
            return Ok(());
        }
        let (vhost, broker) = (self.vhost(), Arc::clone(&self.broker));
        if !passive && !vhost.topology.lock().exchanges.contains_key(name) {
            self.wait_for_unpause().await?;
        }
        let mut changes = self.begin_change(&broker, &vhost).await;
        let known = ExchangeKind::of(kind);
        if !passive && known.is_none() {
            return Err(Refusal::command_invalid(format_args!("unknown exchange type '{}'", text(kind))).into());
        }
        if name.is_empty() {
            return Err(Refusal::access_refused("operation not permitted on the default exchange").into());
        }
        check_declare(self.access(), Resource::Exchange, name, passive)?;
        let declaration =
            Declaration { is_durable: durable, is_exclusive: false, is_auto_delete: auto_delete, arguments };
        let exists = {
            let topology = vhost.topology.lock();
            let current = topology.exchanges.get(name);
            if let Some(current) = current.filter(|_| !passive) {
                compare_exchange(&vhost, name, (kind, internal), &declaration, current)?;
            }
            current.is_some()
        };
        match known {
            _ if exists => {}
            Some(kind) if !passive => {
                let access = self.access();
                add_exchange(access, &mut changes, &name.into(), (kind, internal), &declaration).await?;
                self.executor.depend_on(changes.token());
            }
            _ => return Err(no_exchange(name, &vhost).into()),
        }
        self.reply_unless(no_wait, number, &Method::ExchangeDeclareOk {});
        Ok(())
    }
}

/// Builds a binding from the fields of a method.
pub fn binding(key: &[u8], target: Target, arguments: &Table<'_>) -> Binding {
    Binding { key: key.into(), target, arguments: arguments.as_bytes().into() }
}
