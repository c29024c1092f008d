//! Reports the state of a session to its proxy, and restores it from the proxy's mirror.
//!
//! ```text
//! connection   time shard ticket consumer_last is_blocked has_queues count (offset reply)* acknowledged:ids requeued:ids
//!              next_name:bytes (connection offset index)*       the last direct reply from each connection
//! consumer     tag:bytes queue:bytes no_ack is_exclusive priority prefetch is_active since
//! delivery     id:bytes consumer attempts                       consumer 0: basic.get
//! modes        is_closing is_stopped prefetch shared_prefetch tag_last awaited_replies queue_last:bytes reply_consumer:bytes
//!              0 │ 1 confirmed │ 2 (tag settlement)*            plain │ with confirms │ with transactions
//! route        count (queue:bytes delay)*                       delay 0: none; otherwise one more than its milliseconds
//! ids          count id:bytes*
//! ```
//!
//! Numbers and flags are varints. Deliberately not here: messages that are not stored yet. The proxy sends their frames again.

use crate::broker::sessions::{self, Leases, Resources};
use crate::connection::channel::{Channel, ChannelConsumer, Confirms, Delivery, Transaction};
use crate::connection::consume::{ConsumeOptions, Place, by_queue};
use crate::connection::{AmqpConnection, Stage};
use crate::failover::link::{Opening, Report, put_numbers, read_flag, read_number};
use crate::failover::mirror::{Item, Mirrored, put_entry, read_entry};
use crate::failover::uplink::refusal_number;
use crate::leader::leases;
use crate::mailbox::ReplyOrigin;
use crate::message::Settlement;
use crate::names::Name;
use crate::refusal::{MethodError, Refusal};
use crate::topology::{Route, Routed, Topology};
use base::codec::{put_bytes, put_varint};
use base::{Reader, Truncated};
use clients::failures::Failure;
use service::proxied_session::{ResolveError, Ticket};
use service::socket::End;
use std::sync::Arc;
use std::time::Instant;
use wire::amqp::Method;

/// The settlements, by their number in the mirror.
const SETTLEMENTS: [Settlement; 3] = [Settlement::Ack, Settlement::Requeue, Settlement::Reject];

/// Why a connection cannot continue.
#[derive(Clone, Copy, Debug)]
pub enum Loss {
    /// The mirror is malformed.
    State,
    /// The log cannot tell which of its writes were committed.
    Receipts,
    /// It returns after its messages were requeued, or its queues deleted.
    Resources,
    /// It waits for a direct reply, which no journal has.
    DirectReply,
    /// A consumer conflicts with one that has subscribed meanwhile.
    Exclusivity,
    /// The leader has no memory for its deliveries.
    Memory,
}

impl From<Loss> for MethodError {
    fn from(loss: Loss) -> MethodError {
        let reason = match loss {
            Loss::State => "its state is malformed",
            Loss::Receipts => "the outcome of its last requests is unknown",
            Loss::Resources => "its messages were requeued, or its queues deleted",
            Loss::DirectReply => "a direct reply may have been lost",
            Loss::Exclusivity => "a queue is in exclusive use",
            Loss::Memory => "the leader has no memory for its unacknowledged messages",
        };
        Refusal::connection_forced(format_args!("the connection cannot continue after a failover: {reason}")).into()
    }
}

impl From<Truncated> for MethodError {
    fn from(_: Truncated) -> MethodError {
        Loss::State.into()
    }
}

fn put_ids<'i>(out: &mut Vec<u8>, ids: impl Iterator<Item = &'i Vec<u8>>) {
    let ids: Vec<_> = ids.collect();
    put_varint(out, ids.len() as u64);
    for id in ids {
        put_bytes(out, id);
    }
}

/// Reads ids, and removes them from `leases`. Returns those that were there.
fn claim_ids(reader: &mut Reader<'_>, leases: &mut Leases) -> Result<Vec<Vec<u8>>, Truncated> {
    let mut ids = Vec::new();
    for _ in 0..reader.varint()? {
        ids.extend(leases.remove_entry(reader.bytes()?).map(|(id, _)| id));
    }
    Ok(ids)
}

fn read_name(reader: &mut Reader<'_>) -> Result<Option<Name>, Truncated> {
    Ok(Some(reader.bytes()?).filter(|name| !name.is_empty()).map(Name::from))
}

fn put_consumer(out: &mut Vec<u8>, consumer: &ChannelConsumer) {
    put_bytes(out, &consumer.tag);
    put_bytes(out, &consumer.queue);
    put_numbers(out, [consumer.no_ack.into(), consumer.is_exclusive.into(), consumer.priority.cast_unsigned().into()]);
    put_numbers(out, [consumer.prefetch.into(), consumer.is_active.into(), consumer.since_us.cast_unsigned()]);
    put_numbers(out, [consumer.is_queue_marked.into()]);
}

fn encode_route(route: &[Routed]) -> Vec<u8> {
    let mut out = Vec::new();
    put_varint(&mut out, route.len() as u64);
    for one in route {
        put_bytes(&mut out, &one.queue);
        put_varint(&mut out, one.delay_ms.map_or(0, |ms| ms + 1));
    }
    out
}

/// Decodes a route, without the queues that were deleted since.
fn decode_route(bytes: &[u8], topology: &Topology) -> Result<Route, Truncated> {
    let mut reader = Reader::new(bytes);
    let mut route = Vec::new();
    for _ in 0..reader.varint()? {
        route.extend(topology.routed(reader.bytes()?.into(), reader.varint()?.checked_sub(1)));
    }
    Ok(route.into())
}

fn put_modes(out: &mut Vec<u8>, channel: &Channel) {
    put_numbers(out, [channel.is_closing.into(), channel.is_stopped.into(), channel.prefetch.into()]);
    put_numbers(out, [channel.shared_prefetch.limit().into(), channel.tag_last, channel.awaited_replies]);
    put_bytes(out, channel.queue_last.as_deref().unwrap_or_default());
    put_bytes(out, channel.reply_consumer.as_deref().unwrap_or_default());
    match (&channel.confirms, &channel.transaction) {
        (None, None) => out.push(0),
        (Some(confirms), _) => put_numbers(out, [1, confirms.confirmed]),
        (None, Some(transaction)) => {
            out.push(2);
            for (tag, _, how) in &transaction.settled {
                put_numbers(out, [*tag, *how as u64]);
            }
        }
    }
}

/// Reads a number that the session will increment. Refuses one that could overflow.
fn read_counter(reader: &mut Reader<'_>) -> Result<u64, Truncated> {
    read_number::<i64>(reader).map(i64::cast_unsigned)
}

/// Restores what [`put_modes`] has written, after the channel's deliveries.
fn read_modes(reader: &mut Reader<'_>, channel: &mut Channel) -> Result<(), Truncated> {
    channel.is_closing = read_flag(reader)?;
    channel.is_stopped = read_flag(reader)?;
    channel.prefetch = read_number(reader)?;
    channel.shared_prefetch.set_limit(read_number(reader)?);
    channel.tag_last = read_counter(reader)?;
    channel.awaited_replies = read_counter(reader)?;
    channel.queue_last = read_name(reader)?;
    channel.reply_consumer = read_name(reader)?;
    match reader.varint()? {
        0 => {}
        1 => {
            let last = read_counter(reader)?;
            channel.confirms = Some(Confirms { last, done: last, confirmed: last });
        }
        2 => {
            let transaction = channel.transaction.insert(Transaction::default());
            while !reader.is_empty() {
                let tag = reader.varint()?;
                let how = SETTLEMENTS.get(read_number::<usize>(reader)?).ok_or(Truncated)?;
                transaction.settled.push((tag, channel.unacked.remove(&tag).ok_or(Truncated)?, *how));
            }
        }
        _ => return Err(Truncated),
    }
    Ok(())
}

/// Appends the entries that bring the mirror of a channel up to date. `value` is a scratch buffer.
fn put_changes(out: &mut Vec<u8>, value: &mut Vec<u8>, number: u16, channel: &mut Channel) {
    let mut mirrored = channel.mirrored.take().unwrap_or_else(|| {
        // The mirror may have an earlier channel with this number.
        put_entry(out, number, Item::Modes, &[]);
        Box::new(Mirrored { consumers: channel.consumers.keys().copied().collect(), ..Mirrored::default() })
    });
    for changed in mirrored.consumers.drain(..) {
        value.clear();
        if let Some(consumer) = channel.consumers.get(&changed) {
            put_consumer(value, consumer);
        }
        put_entry(out, number, Item::Consumer(changed), value);
    }
    for tag in std::mem::take(&mut mirrored.settled) {
        put_entry(out, number, Item::Delivery(tag), &[]);
    }
    let first = std::mem::replace(&mut mirrored.tag_last, channel.tag_last) + 1;
    let unacked = channel.unacked.range(first..).map(|(_, delivery)| delivery);
    let uncommitted = channel.transaction.iter().flat_map(|open| &open.settled).map(|(_, delivery, _)| delivery);
    for delivery in unacked.chain(uncommitted.filter(|delivery| first <= delivery.tag)) {
        value.clear();
        put_bytes(value, &delivery.id);
        put_numbers(value, [delivery.consumer.unwrap_or(0), delivery.attempts]);
        put_entry(out, number, Item::Delivery(delivery.tag), value);
    }
    value.clear();
    put_modes(value, channel);
    if mirrored.modes != *value {
        mirrored.modes.clone_from(value);
        put_entry(out, number, Item::Modes, value);
    }
    if let Some(transaction) = &mut channel.transaction {
        transaction.routes.put_changes(out, number, &mut mirrored);
    }
    channel.mirrored = Some(mirrored);
}

/// Restores a delivery, and removes it from `leases`. Returns whether it was there.
fn restore_delivery(
    reader: &mut Reader<'_>,
    channel: &mut Channel,
    tag: u64,
    leases: &mut Leases,
) -> Result<bool, Truncated> {
    let id = reader.bytes()?;
    let consumer = Some(reader.varint()?).filter(|number| *number != 0);
    let attempts = reader.varint()?;
    // Otherwise the previous session has settled it after its last report. Another consumer may have the message by now.
    let is_leased = leases.get(id) == Some(&attempts.saturating_add(1)) && leases.remove(id).is_some();
    let id = if is_leased { id.to_vec() } else { Vec::new() };
    channel.unacked.insert(tag, Delivery { id, tag, consumer, attempts, deadline: None });
    if let Some(number) = consumer {
        channel.shared_prefetch.left.add(-1);
        if let Some(consumer) = channel.consumers.get_mut(&number) {
            consumer.unacked += 1;
        }
    }
    Ok(is_leased)
}

impl AmqpConnection {
    /// The route that an earlier session has found for the next message of a transaction.
    pub(crate) fn kept_route(&self, number: u16) -> Result<Option<Route>, Truncated> {
        let upcoming = self.channels.get(&number).and_then(|channel| channel.transaction.as_ref()?.routes.upcoming());
        let Some(bytes) = upcoming else { return Ok(None) };
        let vhost = self.vhost();
        let topology = vhost.topology.lock();
        decode_route(bytes, &topology).map(Some)
    }

    /// Keeps the route of a message in a session's transaction. The proxy keeps its frames, from `offset` on.
    pub(crate) fn keep_route(&mut self, number: u16, offset: u64, route: &[Routed]) {
        let is_session = self.peer.uplink().is_some();
        let Some(transaction) = self.channel(number).transaction.as_mut().filter(|_| is_session) else { return };
        if transaction.routes.upcoming().is_none() {
            transaction.routes.push(encode_route(route));
        }
        transaction.routes.advance();
        transaction.first_offset.get_or_insert(offset);
    }

    /// Waits for the commit, and queues a report, if there is output or the proxy waits for one. Call it only between two frames.
    pub(crate) async fn report(&mut self) -> Result<(), End> {
        let handled = self.offset;
        if self.out.is_empty() && !self.uplink().owes_report(handled) {
            return Ok(());
        }
        // Some commands, such as those for dead letters, fail silently once this node stops serving the database.
        let server = &self.broker.server;
        let has_moved = self.vhost.as_ref().is_some_and(|vhost| !server.has_whole(vhost.db));
        if server.must_forward() || !self.is_in_epoch() || has_moved {
            return Err(End::NotLeader);
        }
        // This includes leases and acknowledgements, on which the next leader relies.
        self.executor.depend_on_all_writes();
        self.executor.wait_committed().await.map_err(|_| End::Io)?;
        let mut entries = Vec::new();
        let mut value = self.encode_connection();
        put_entry(&mut entries, 0, Item::Modes, &value);
        let open = self.channels.keys().copied().collect();
        for number in std::mem::replace(&mut self.uplink().channels, open) {
            if !self.channels.contains_key(&number) {
                put_entry(&mut entries, number, Item::Modes, &[]);
            }
        }
        let mut unstored = Vec::new();
        for (number, channel) in &mut self.channels {
            put_changes(&mut entries, &mut value, *number, channel);
            let blocked = self.blocked_publish.as_ref().filter(|(on, _)| on == number).map(|(_, message)| message);
            let last = blocked.or(channel.incoming.as_ref()).map(|message| message.offset);
            let first = channel.transaction.as_ref().and_then(|open| open.first_offset).or(last);
            unstored.extend(first.map(|offset| (*number, offset)));
        }
        let is_closing = self.stage() != Stage::Ready;
        let output = std::mem::take(&mut self.out);
        let uplink = self.uplink();
        let wants_progress = uplink.in_transit().next().is_some();
        uplink.report(Report { handled, is_closing, wants_progress, unstored, entries: &entries, output: &output });
        Ok(())
    }

    fn encode_connection(&mut self) -> Vec<u8> {
        let uplink = self.peer.uplink().expect("a session has a link");
        // All later receipts are in later entries. A blocked message has been handled, but its write is still to come.
        uplink.ticket.horizon.index = self.broker.server.horizon().index;
        uplink.written = uplink.written.split_off(&refusal_number(self.offset));
        let has_queues = self.vhost.as_ref().is_some_and(|vhost| vhost.topology.lock().has_owner(self.id));
        let mut out = Vec::new();
        put_varint(&mut out, clients::wall_us().cast_unsigned());
        put_varint(&mut out, self.broker.server.shard().into());
        uplink.ticket.put(&mut out);
        put_numbers(&mut out, [self.consumer_last, self.has_sent_blocked.into(), has_queues.into()]);
        put_varint(&mut out, uplink.written.len() as u64);
        for (offset, reply) in &uplink.written {
            put_numbers(&mut out, [*offset, *reply as u64]);
        }
        put_ids(&mut out, self.done.iter().chain(uplink.in_transit()));
        put_ids(&mut out, self.returned.iter());
        put_bytes(&mut out, &uplink.next_name);
        for ReplyOrigin { connection, position: (offset, index) } in uplink.last_replies() {
            put_numbers(&mut out, [connection, offset, index]);
        }
        out
    }

    /// Continues from the last report that the proxy has received.
    pub(super) async fn restore(&mut self, opening: &Opening, resources: &mut Resources) -> Result<(), MethodError> {
        let broker = Arc::clone(&self.broker);
        let vhost = self.vhost();
        let mut leases = leases::take_leases(&broker, &vhost, self.id, resources).await?.ok_or(Loss::Memory)?;
        let mut is_complete = true;
        let mut entries = Reader::new(&opening.entries);
        while !entries.is_empty() {
            let (number, item, value) = read_entry(&mut entries)?;
            let reader = &mut Reader::new(value);
            if number == 0 {
                let age_us = clients::wall_us().saturating_sub(reader.varint()?.cast_signed());
                // An earlier leader may have released what it held.
                if resources.queues.is_empty() && sessions::GRACE.as_micros() as i64 <= age_us {
                    resources.is_intact = false;
                }
                is_complete &= self.restore_connection(reader, opening.may_have_written, &mut leases).await?;
                continue;
            }
            let channel = self.channels.entry(number).or_default();
            match item {
                Item::Consumer(consumer) => is_complete &= self.restore_consumer(reader, number, consumer)?,
                Item::Delivery(tag) => is_complete &= restore_delivery(reader, channel, tag, &mut leases)?,
                Item::Route(_) => channel.transaction.as_mut().ok_or(Truncated)?.routes.push(value.to_vec()),
                Item::Modes => {
                    read_modes(reader, channel)?;
                    if channel.awaited_replies != 0 {
                        return Err(Loss::DirectReply.into());
                    }
                    let tag = channel.reply_consumer.take();
                    self.set_reply_consumer(number, tag);
                    self.uplink().channels.push(number);
                }
            }
        }
        if !self.channels.values().all(|channel| channel.is_consistent(self.consumer_last)) {
            return Err(Loss::State.into());
        }
        if !is_complete && !resources.is_intact {
            return Err(Loss::Resources.into());
        }
        self.restart_ack_deadlines();
        // The client has never seen the remaining messages.
        for (queue, ids) in by_queue(leases.into_keys().collect()) {
            leases::run_for_ids(&broker, &vhost, &[b"AMQP", b"RECOVER", &vhost.key(&queue), b"UNSENT"], &ids).await?;
            broker.schedule(&vhost, &queue, Instant::now());
        }
        Ok(())
    }

    /// Returns false if the connection has lost its exclusive queues.
    async fn restore_connection(
        &mut self,
        reader: &mut Reader<'_>,
        may_have_written: bool,
        leases: &mut Leases,
    ) -> Result<bool, MethodError> {
        let server = Arc::clone(&self.broker.server);
        let shard = read_number(reader)?;
        let ticket = Ticket::read(reader)?;
        self.consumer_last = read_counter(reader)?;
        if read_flag(reader)? {
            // The message arrives again, and blocks again if it must.
            self.write_frame(0, &Method::Unblocked {});
        }
        let had_queues = read_flag(reader)?;
        for _ in 0..reader.varint()? {
            self.uplink().written.insert(reader.varint()?, reader.varint()? as i64);
        }
        self.done = claim_ids(reader, leases)?;
        self.returned = claim_ids(reader, leases)?;
        self.uplink().next_name = reader.bytes()?.into();
        while !reader.is_empty() {
            let origin = ReplyOrigin { connection: reader.varint()?, position: (reader.varint()?, reader.varint()?) };
            self.uplink().record_reply(origin);
        }
        if may_have_written {
            match server.writes_of(shard, ticket).await {
                Ok(written) => self.uplink().written.extend(written),
                Err(ResolveError::NotLeader) => return Err(End::NotLeader.into()),
                Err(ResolveError::Unknown) => {
                    server
                        .statistics
                        .failures
                        .note(Failure::Interrupted, "the receipts of an AMQP connection are gone");
                    return Err(Loss::Receipts.into());
                }
            }
        }
        Ok(!had_queues || self.vhost().topology.lock().has_owner(self.id))
    }

    /// Returns false if its queue was deleted meanwhile.
    fn restore_consumer(&mut self, reader: &mut Reader<'_>, channel: u16, number: u64) -> Result<bool, MethodError> {
        let tag = reader.bytes()?;
        let queue = reader.bytes()?;
        let options = ConsumeOptions {
            tag,
            no_ack: read_flag(reader)?,
            is_exclusive: read_flag(reader)?,
            priority: read_number::<u32>(reader)?.cast_signed(),
        };
        let prefetch = read_number(reader)?;
        let place = Place { is_active: read_flag(reader)?, since_us: reader.varint()?.cast_signed() };
        let was_queue_marked = !reader.is_empty() && read_flag(reader)?;
        // The previous session may have deleted the marked queue, for a basic.cancel or a channel.close.
        let is_redeclared = was_queue_marked
            && self
                .vhost()
                .topology
                .lock()
                .queues
                .get(queue)
                .is_some_and(|one| one.is_auto_delete && !one.was_consumed);
        if !is_redeclared {
            match self.subscribe(self.consumer_id(channel, number), queue, &options, prefetch, Some(place)) {
                Ok(()) => return Ok(true),
                Err(refusal) if refusal.code == 403 => return Err(Loss::Exclusivity.into()),
                Err(_) => {}
            }
        }
        if self.supports_cancel {
            self.write_frame(channel, &Method::Cancel { tag, no_wait: true });
        }
        Ok(false)
    }
}
