//! Starts and ends the session of a proxied connection on the leader.
//!
//! ```text
//! open ─► restore ─► turns … ─┬─ the connection ends ─► clean up
//!                             ├─ the link fails ─► suspend
//!                             └─ the leader's epoch ends, or the database moves ─► dropped; the next leader loads everything
//! ```

use crate::broker::Broker;
use crate::broker::sessions::{CONSUMER_GRACE, Resources};
use crate::connection::peer::Peer;
use crate::connection::{AmqpConnection, Stage};
use crate::failover::link::{Link, Message, Opening};
use crate::failover::uplink::{SILENCE_MAX, Uplink};
use crate::leader::grace;
use crate::leader::leases;
use crate::names;
use crate::refusal::{MethodError, Refusal};
use engine::receipts::CallId;
use service::executor::CallError;
use service::protocol::Proxied;
use service::proxied_session::{Ticket, await_epoch_end, write_with_receipt};
use service::socket::End;
use std::sync::Arc;
use std::time::Instant;
use tokio::time::timeout;
use wire::amqp::{Method, MethodKind};

/// No shard has this number, so no loss of leadership closes a client that has it.
const NO_SHARD: u32 = u32::MAX;

/// Serves a session until its link, its connection or the leader's epoch ends.
pub async fn serve(broker: Arc<Broker>, proxied: Proxied) {
    let client = proxied.client.id();
    let epoch = proxied.epoch;
    tokio::select! {
        biased;
        () = await_epoch_end(&broker.server, epoch) => {}
        () = Box::pin(serve_in_epoch(&broker, proxied)) => {}
    }
    broker.connections.lock().remove(&client);
}

async fn read_opening(link: &mut Link) -> Option<Box<Opening>> {
    loop {
        timeout(SILENCE_MAX, link.exchange()).await.ok()?.ok()?;
        match link.take().ok()? {
            Some(Message::Open(opening)) => return Some(opening),
            Some(_) => return None,
            None => {}
        }
    }
}

async fn serve_in_epoch(broker: &Arc<Broker>, proxied: Proxied) {
    let executor = proxied.executor("amqp");
    let Proxied { epoch, client, is_remote, link, .. } = proxied;
    let mut link = Link::new(link);
    let Some(opening) = read_opening(&mut link).await else { return };
    if broker.server.must_forward() || !broker.load().await {
        return;
    }
    let id = opening.settings.id;
    let attempt = opening.settings.attempt;
    let Some((mut resources, successor)) = broker.sessions.take(id, attempt).await else { return };
    let ticket = Ticket { call: CallId { run: id, number: attempt }, horizon: broker.server.horizon() };
    let uplink =
        Uplink::new(link, (client, is_remote), successor, ticket, opening.offset, names::of_queue(&broker.server));
    let mut connection = AmqpConnection::with(Arc::clone(broker), executor, Peer::Proxy(Box::new(uplink)));
    connection.epoch = epoch;
    let (server, db) = (&broker.server, opening.settings.db);
    tokio::select! {
        biased;
        () = server.await_departure(|_| server.has_whole(db)) => {}
        () = connection.run_session(opening, &mut resources) => {}
    }
    // The next session needs this one's place in the user's quota.
    drop(connection);
    // This also completes a cleanup that was interrupted.
    grace::release_later(broker, epoch, id, attempt);
}

impl AmqpConnection {
    async fn run_session(&mut self, opening: Box<Opening>, resources: &mut Resources) {
        let opened = self.open_session(&opening, resources).await;
        let is_restored = opened.is_ok();
        if is_restored {
            self.broker.sessions.set_client(self.id, Some(self.executor.client().id()));
        }
        let method = if opening.entries.is_empty() { MethodKind::Open.id() } else { (0, 0) };
        drop(opening);
        let mut input = Vec::new();
        let mut turned = self.refuse_if_failed(opened, 0, method).await;
        let end = loop {
            match turned {
                Ok(()) => turned = self.turn(&mut input).await,
                Err(end) => break end,
            }
        };
        tracing::debug!(?end, "AMQP session ended");
        if !self.is_in_epoch() {
            return;
        }
        let may_continue = match end {
            End::Io | End::NotLeader => true,
            // A node that stops only drains its connections.
            End::Killed => !self.executor.client().was_aborted(),
            _ => false,
        };
        resources.is_intact = may_continue && (is_restored || resources.is_intact);
        let queues = std::mem::take(&mut self.uplink().queues);
        resources.queues.extend(queues.into_iter().map(|queue| (queue, None)));
        self.stop_deliveries();
        if may_continue {
            return self.suspend().await;
        }
        self.broker.connections.lock().remove(&self.executor.client().id());
        self.uplink().end().await;
        Box::pin(self.clean_up()).await;
        if is_restored && !self.has_unsettled() && !self.broker.server.must_forward() {
            resources.queues.clear();
        }
    }

    async fn open_session(&mut self, opening: &Opening, resources: &mut Resources) -> Result<(), MethodError> {
        let settings = &opening.settings;
        self.id = settings.id;
        self.reply_secret = settings.reply_secret;
        self.worker = leases::worker_of(self.executor.client().address(), settings.id).into();
        self.offset = opening.offset;
        self.frame_bytes_max = settings.frame_bytes_max;
        self.channel_max = settings.channel_max;
        self.supports_blocked = settings.supports_blocked;
        self.supports_cancel = settings.supports_cancel;
        self.user.clone_from(&settings.user);
        self.properties.clone_from(&settings.properties);
        self.enter(Stage::Open);
        self.executor.client().set_shard(NO_SHARD);
        if !self.executor.session().is_authenticated {
            return Err(Refusal::access_refused(format_args!("the leader refuses user '{}'", self.user)).into());
        }
        self.ensure_slot()?;
        let name = String::from_utf8_lossy(&settings.vhost);
        let vhost = self.broker.vhost(&settings.vhost).filter(|vhost| vhost.db == settings.db);
        if !self.broker.server.has_whole(settings.db) {
            return Err(End::NotLeader.into());
        }
        let vhost = vhost.ok_or_else(|| Refusal::no_vhost(&name))?;
        if opening.entries.is_empty() {
            self.ensure_unspread(&name, vhost.db)?;
        }
        resources.vhost = Some(Arc::clone(&vhost));
        self.enter_vhost(vhost, &name)?;
        if opening.entries.is_empty() {
            self.write_frame(0, &Method::OpenOk { reserved: b"" });
            return Ok(());
        }
        self.restore(opening, resources).await
    }

    /// Withdraws the consumers, and leaves their messages and queues for the next session.
    async fn suspend(&mut self) {
        self.broker.sessions.set_client(self.id, None);
        for (channel_number, channel) in std::mem::take(&mut self.channels) {
            for (number, mut consumer) in channel.consumers {
                if let Some(pending) = consumer.take_wait() {
                    // The next session finds these messages by their leases.
                    drop(pending.cancel().await);
                }
                let vhost = self.vhost();
                let until = Instant::now() + CONSUMER_GRACE;
                if let Some(queue) = vhost.topology.lock().queues.get_mut(&consumer.queue) {
                    queue.await_consumers(until, consumer.is_active);
                    queue.remove_consumer(self.consumer_id(channel_number, number));
                }
                self.broker.schedule(&vhost, &consumer.queue, until);
            }
        }
    }

    /// The link of a session.
    pub(crate) fn uplink(&mut self) -> &mut Uplink {
        self.peer.uplink().expect("a session has a link")
    }

    /// The reply, if an earlier session has committed the write of the current frame.
    #[inline]
    pub(crate) fn earlier_reply(&mut self) -> Option<i64> {
        self.peer.uplink()?.written.get(&self.offset).copied()
    }

    /// Whether an earlier session has handled the current frame, and has committed a later write of its channel.
    pub(crate) fn is_overtaken(&mut self, channel: u16) -> bool {
        self.peer.uplink().is_some_and(|uplink| uplink.has_later_write(channel, self.offset))
    }

    /// Runs the write of the current frame, whose reply is an integer. A session leaves a receipt for it.
    pub(crate) async fn write_once(&mut self, args: &[&[u8]]) -> Result<i64, CallError> {
        match self.peer.uplink() {
            Some(uplink) => write_with_receipt(&mut self.executor, uplink.ticket, self.offset, args).await,
            None => Ok(self.executor.query(args).await?.integer()),
        }
    }

    /// Records that a session is about to take messages from a queue.
    pub(crate) fn record_queue(&mut self, queue: &[u8]) {
        let Some(uplink) = self.peer.uplink().filter(|uplink| !uplink.queues.contains(queue)) else { return };
        if let Some(vhost) = &self.vhost {
            let topology = vhost.topology.lock();
            if 2 * topology.queues.len() < uplink.queues.len() {
                uplink.queues.retain(|name| topology.queues.contains_key(name));
            }
        }
        uplink.queues.insert(queue.into());
    }
}
