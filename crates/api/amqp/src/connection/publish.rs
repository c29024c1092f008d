//! basic.publish, confirms and transactions.
//!
//! ```text
//! message ─► route ─► the queues that have room ─► gate, sync ─► basic.ack for all until here, or basic.nack for one
//!              └─► unroutable ─► basic.return if it is mandatory
//! ```
//!
//! Deliberately not here: storing a message (`queues/store.rs`).

use crate::access::Resource;
use crate::broker::Vhost;
use crate::broker::direct_reply::REPLY_TO;
use crate::broker::vhost::KeptQueues;
use crate::connection::AmqpConnection;
use crate::connection::channel::{Incoming, Transaction};
use crate::connection::state::Loss;
use crate::failover::uplink::refusal_number;
use crate::mailbox::ReplyOrigin;
use crate::message::{Envelope, visible_properties};
use crate::names::Name;
use crate::queues::destination::{Destination, address};
use crate::queues::route::{route, validate_properties};
use crate::queues::store::{Publication, needs_sync};
use crate::refusal::{MethodError, Refusal};
use crate::topology::Route;
use base::Reader;
use base::codec::put_bytes;
use service::executor::{CallError, root};
use std::ops::ControlFlow;
use std::sync::Arc;
use values::queue::BATCH_JOBS_MAX;
use wire::amqp::{self, Method, Properties};

/// The outcome of a publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PublishResult {
    Accepted,
    Refused,
    /// There is no memory or disk space for the message now.
    Blocked,
}

impl AmqpConnection {
    /// Publishes a complete message, and records its confirm.
    pub(super) async fn publish(&mut self, number: u16, message: Incoming) -> Result<(), MethodError> {
        if crate::quotas::throttles(self.executor.session()) && !self.is_overtaken(number) {
            self.block_publish_for(number, message, crate::quotas::THROTTLED);
            return Ok(());
        }
        let result = self.send_message(number, &message).await?;
        if result == PublishResult::Blocked {
            self.block_publish(number, Incoming { was_routed: true, ..message });
            return Ok(());
        }
        let Some(confirms) = &mut self.channel(number).confirms else { return Ok(()) };
        confirms.last += 1;
        let tag = confirms.last;
        if result == PublishResult::Refused {
            self.confirm(number);
            self.write_frame(number, &Method::Nack { tag, multiple: false, requeue: false });
        }
        if let Some(confirms) = &mut self.channel(number).confirms {
            confirms.done = tag;
            confirms.confirmed = if result == PublishResult::Refused { tag } else { confirms.confirmed };
        }
        Ok(())
    }

    /// Writes basic.ack for the messages that were stored since the last confirm.
    pub(super) fn confirm(&mut self, number: u16) {
        let Some(confirms) = self.channels.get_mut(&number).and_then(|channel| channel.confirms.as_mut()) else {
            return;
        };
        if confirms.confirmed < confirms.done {
            let ack = Method::Ack { tag: confirms.done, multiple: confirms.confirmed + 1 < confirms.done };
            confirms.confirmed = confirms.done;
            self.write_frame(number, &ack);
        }
    }

    /// The outcome, if an earlier session has stored or dead-lettered the message that the current frame completes.
    fn earlier_result(&mut self, number: u16) -> Option<PublishResult> {
        let was_refused = self.peer.uplink()?.written.contains_key(&refusal_number(self.offset));
        let result =
            if was_refused { PublishResult::Refused } else { self.earlier_reply().map(|_| PublishResult::Accepted)? };
        // The messages of a transaction arrive again at other offsets, and have no receipts of their own.
        self.channel(number).transaction.is_none().then_some(result)
    }

    /// As [`route`], but breaks with the outcome of a message that is neither stored now nor added to a transaction.
    fn route_message(
        &mut self,
        number: u16,
        message: &Incoming,
        properties: &Properties<'_>,
    ) -> Result<ControlFlow<PublishResult, Route>, MethodError> {
        let is_overtaken = self.is_overtaken(number);
        let found = match self.kept_route(number)? {
            Some(kept) => Ok(kept),
            None => route(self.access(), &message.exchange, &message.key, properties, message.was_routed),
        };
        let is_unroutable = found.as_ref().is_ok_and(|route| route.is_empty());
        let channel = self.channel(number);
        if channel.transaction.is_none() {
            if !is_unroutable && !is_overtaken {
                return Ok(ControlFlow::Continue(found?));
            }
            // The earlier session has not stored an overtaken message. Now it would follow later ones.
            if !is_unroutable && channel.confirms.is_some() {
                return Ok(ControlFlow::Break(PublishResult::Refused));
            }
            if message.is_mandatory {
                self.return_message(number, message);
            }
            return Ok(ControlFlow::Break(PublishResult::Accepted));
        }
        // A transaction returns a mandatory message when it commits. One that has committed already cannot fail any more.
        if (is_unroutable && !message.is_mandatory) || (is_overtaken && found.is_err()) {
            if is_overtaken && properties.reply_to == Some(REPLY_TO) {
                return Err(Loss::DirectReply.into());
            }
            self.keep_route(number, message.offset, &[]);
            return Ok(ControlFlow::Break(PublishResult::Accepted));
        }
        let found = found?;
        if !is_overtaken && self.executor.server().growth_refusal().is_some() {
            return Ok(ControlFlow::Break(PublishResult::Blocked));
        }
        self.keep_route(number, message.offset, &found);
        Ok(ControlFlow::Continue(found))
    }

    async fn send_message(&mut self, number: u16, message: &Incoming) -> Result<PublishResult, MethodError> {
        let Incoming { exchange, key, properties: bytes, body, .. } = message;
        let properties = Properties::decode(bytes).unwrap_or_default();
        if let Some(result) = self.earlier_result(number) {
            // Its reply may have gone to the earlier session.
            return if properties.reply_to == Some(REPLY_TO) { Err(Loss::DirectReply.into()) } else { Ok(result) };
        }
        let expiration_ms = validate_properties(self.access(), &self.user, &properties)?;
        if exchange.is_empty() && key.starts_with(REPLY_TO) {
            self.reply_directly(number, message)?;
            return Ok(PublishResult::Accepted);
        }
        let vhost = self.vhost();
        let kept = vhost.keep_queues().await;
        let route = match self.route_message(number, message, &properties)? {
            ControlFlow::Continue(found) => found,
            ControlFlow::Break(result) => return Ok(result),
        };
        let own_key;
        let mut changed = Vec::new();
        let bytes = if properties.reply_to == Some(REPLY_TO) {
            own_key = self.reply_key(number)?;
            Properties { reply_to: Some(&own_key), ..properties }.encode(&mut changed);
            &changed
        } else {
            bytes
        };
        let mut envelope = Vec::with_capacity(exchange.len() + key.len() + bytes.len() + 4);
        Envelope { exchange, key, properties: bytes }.encode(&mut envelope);
        let targets: Vec<Destination> =
            route.iter().map(|one| address(&self.broker, one, &properties, expiration_ms)).collect();
        if self.channel(number).transaction.is_some() {
            self.add_to_transaction(number, message, &envelope, targets)?;
            return Ok(PublishResult::Accepted);
        }
        let receipt = self.peer.uplink().map(|uplink| (uplink.ticket, self.offset));
        let (headers, envelope) = (&envelope, Envelope { exchange, key, properties: bytes });
        self.store(number, &vhost, kept, &Publication { envelope, headers, body, targets: &targets, receipt }).await
    }

    /// Stores a message that [`route`] has allowed. The user needs no permission for the queues that are bound to an exchange.
    async fn store(
        &mut self,
        number: u16,
        vhost: &Vhost,
        kept: KeptQueues<'_>,
        publication: &Publication<'_>,
    ) -> Result<PublishResult, MethodError> {
        let session = self.executor.session();
        let user = session.user.is_limited().then(|| std::mem::replace(&mut session.user, Arc::clone(root())));
        let stored = publication.store(&self.broker, vhost, kept, &mut self.executor).await;
        if let Some(user) = user {
            self.executor.session().user = user;
        }
        match stored {
            Ok(true) => {
                let is_confirmed = self.channel(number).confirms.is_some();
                self.awaits_sync |= is_confirmed && needs_sync(&self.broker, publication.targets.iter());
                Ok(PublishResult::Accepted)
            }
            Ok(false) => Ok(PublishResult::Refused),
            Err(CallError::Reply(error))
                if error.is_out_of_space() && error.message() != budget::NO_MEMORY.as_bytes() =>
            {
                Ok(PublishResult::Blocked)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a reply over direct reply-to, or keeps it for tx.commit.
    fn reply_directly(&mut self, number: u16, message: &Incoming) -> Result<(), Refusal> {
        self.access().check_direct_reply()?;
        let Incoming { key, properties, body, .. } = message;
        if self.channel(number).transaction.is_some() {
            let bytes = size_of::<Incoming>() + key.len() + properties.len() + body.len();
            self.check_transaction_size(bytes)?;
            let transaction = self.channel(number).transaction.get_or_insert_default();
            transaction.replies.push(message.clone());
            transaction.reply_bytes += bytes;
            transaction.first_offset.get_or_insert(message.offset);
        } else {
            self.send_reply(number, message, 0);
        }
        Ok(())
    }

    /// Sends a reply over direct reply-to now. `index` is its place in a transaction.
    pub(super) fn send_reply(&mut self, number: u16, message: &Incoming, index: u64) {
        let origin = self.peer.uplink().map(|_| ReplyOrigin { connection: self.id, position: (self.offset, index) });
        if !self.broker.deliver_direct_reply(&self.vhost(), &message.key, &message.properties, &message.body, origin)
            && message.is_mandatory
        {
            self.return_message(number, message);
        }
    }

    /// Refuses to add `bytes` to the open transactions if they would become too large.
    fn check_transaction_size(&self, bytes: usize) -> Result<(), Refusal> {
        let bytes_max = self.executor.server().settings.bulk_bytes_max();
        let open = self.channels.values().filter_map(|channel| channel.transaction.as_ref());
        if bytes_max < open.map(|one| one.messages.len() + one.reply_bytes).sum::<usize>() + bytes {
            return Err(Refusal::precondition_failed(format_args!(
                "open transactions are larger than {bytes_max} bytes"
            )));
        }
        Ok(())
    }

    /// Keeps a message for tx.commit.
    fn add_to_transaction(
        &mut self,
        number: u16,
        Incoming { exchange, body, is_mandatory, .. }: &Incoming,
        envelope: &[u8],
        targets: Vec<Destination>,
    ) -> Result<(), Refusal> {
        self.check_transaction_size(envelope.len() + body.len())?;
        let transaction = self.channel(number).transaction.get_or_insert_default();
        if BATCH_JOBS_MAX < (transaction.targets.len() + targets.len()) as u64 {
            return Err(Refusal::precondition_failed(format_args!(
                "a transaction may add at most {BATCH_JOBS_MAX} messages to queues"
            )));
        }
        if exchange.is_empty() {
            transaction.destinations.extend(targets.iter().map(|one| (Resource::Queue, Arc::clone(one.queue()))));
        } else {
            transaction.destinations.insert((Resource::Exchange, exchange[..].into()));
        }
        if *is_mandatory {
            let first = transaction.targets.len();
            transaction.mandatory.push((transaction.messages.len(), first..first + targets.len()));
        }
        put_bytes(&mut transaction.messages, envelope);
        put_bytes(&mut transaction.messages, body);
        let index = transaction.message_count;
        transaction.message_count += 1;
        transaction.targets.extend(targets.into_iter().map(|one| (index, one)));
        Ok(())
    }

    /// Returns the mandatory messages of a committed transaction that had no route, or whose queues were deleted since.
    pub(super) fn return_unroutable(&mut self, number: u16, transaction: &Transaction) {
        let vhost = self.vhost();
        for (offset, targets) in &transaction.mandatory {
            if transaction.targets[targets.clone()].iter().any(|(_, one)| one.exists(&vhost)) {
                continue;
            }
            let mut reader = Reader::new(&transaction.messages[*offset..]);
            if let (Ok(envelope), Ok(body)) = (reader.bytes(), reader.bytes()) {
                self.write_return(number, Envelope::decode(envelope, b""), body);
            }
        }
    }

    /// Returns an unroutable message to its publisher.
    fn return_message(&mut self, number: u16, message: &Incoming) {
        let Incoming { exchange, key, properties, body, .. } = message;
        self.write_return(number, Envelope { exchange, key, properties }, body);
    }

    fn write_return(&mut self, number: u16, Envelope { exchange, key, properties }: Envelope<'_>, body: &[u8]) {
        let method = Method::Return { code: 312, text: b"NO_ROUTE", exchange, routing_key: key };
        let properties = visible_properties(properties, None);
        amqp::write_message(&mut self.out, number, &method, &properties, body, self.frame_bytes_max);
    }

    /// The routing key at which a channel receives direct replies.
    fn reply_key(&mut self, number: u16) -> Result<Vec<u8>, Refusal> {
        if self.channel(number).reply_consumer.is_none() {
            return Err(Refusal::precondition_failed("fast reply consumer does not exist"));
        }
        self.channel(number).awaited_replies += 1;
        Ok([REPLY_TO, format!(".{}.{number}.{}", self.id, self.reply_secret).as_bytes()].concat())
    }

    /// Sets or removes the direct reply-to consumer of a channel.
    pub(super) fn set_reply_consumer(&mut self, number: u16, tag: Option<Name>) {
        if let Some(info) = self.broker.connections.lock().get_mut(&self.executor.client().id()) {
            _ = if tag.is_some() { info.reply_channels.insert(number) } else { info.reply_channels.remove(&number) };
        }
        self.channel(number).awaited_replies = 0;
        self.channel(number).reply_consumer = tag;
    }
}
