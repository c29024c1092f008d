//! Prepares tracking, and serves sharded Pub/Sub in a cluster with several shards (ADR 0059).
//!
//! Any node serves subscriptions to shard channels. Without the feature `failover`, all other subscriptions, and tracking, are on
//! the leader of shard 0. A connection that is forwarded there takes its shard channels along.
//!
//! Deliberately not here: sending messages to the nodes of their subscribers (`cluster::shards::events`).

use super::Dispatcher;
use crate::Server;
use crate::executor::calls::ranges_of;
use crate::executor::{Executor, Origin};
use crate::socket::End;
use base::DbId;
use base::slot::slot_of;
use engine::host::Clients;
use engine::messages::channels::ChannelKind;
use engine::route::{Dispatch, State};
use engine::run::{Moment, Resolved};
use engine::table;
use engine::touches::ChannelArgs;
use engine::{Error, Flags, Flow};
use futures_util::future::join_all;
use node::manifest::Features;
use placement::NodeId;
use routing::call::{Call, Outcome};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use wire::args::Args;

/// How long CLIENT TRACKING waits for the leader of a shard. A new leader invalidates all keys anyway.
const TRACKING_WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// Part of the name of ioredis's connections for shard channels. When a slot gets another master, ioredis subscribes there
/// without unsubscribing, so it must be served only by the master. Other clients may subscribe on any node.
const MASTER_BOUND_NAME: &str = "-cluster(ssubscriber)";

impl Server {
    /// Whether the feature `messages` is enabled.
    pub fn shares_subscriptions(&self) -> bool {
        self.main().node.features.is_enabled(Features::MESSAGES)
    }

    /// The master of a slot of database 0, if it is known and is another node.
    fn other_master(&self, slot: u16) -> Option<NodeId> {
        let leader = self.router().leader_of(self.shards().map().locate(DbId(0), slot));
        leader.filter(|leader| Some(*leader) != self.member())
    }

    /// Closes the connections of subscribers if this node is cut off, because they would miss messages without noticing.
    pub fn close_cut_off_subscribers(&self) {
        let is_down = |(shard, _)| shard == 0 || self.router().is_down(shard);
        if self.shards().is_sharded() && !self.has_quorum() && self.shards().map().active().all(is_down) {
            self.clients.close_subscribers();
        }
    }

    /// Closes the connections that only the master of a slot may serve, if that is another node now.
    pub fn close_misplaced_subscribers(&self) {
        self.shards().master_bound.lock().retain(|id, slots| {
            let channels = || self.clients.channels().names_of(*id, ChannelKind::Shard);
            let has_moved = |slot: u16| self.other_master(slot).is_some();
            if slots.extract_if(.., |slot| has_moved(*slot)).count() != 0
                && channels().iter().any(|channel| has_moved(slot_of(channel)))
            {
                self.clients.kill(*id);
            }
            self.clients.receiver(*id).is_some()
        });
    }
}

impl Executor {
    /// Whether this command is about shard channels, and this node can run it without leading shard 0.
    pub(in crate::executor) fn serves_shard_channels(&self, resolved: &Resolved) -> bool {
        resolved.spec.route.state == State::ShardSubscriptions
            && self.origin == Origin::Resp
            && self.session.hops == 0
            && self.server.shards().kinds().is_detached(self.session.db)
            && self.server.shares_subscriptions()
    }

    /// Ends the subscriptions of a connection that is about to be forwarded, if all are to shard channels, and keeps their names in
    /// its session.
    pub(crate) fn suspend_shard_channels(&mut self) {
        let (channels, id) = (self.server.clients.channels(), self.session.id);
        let counts = channels.counts(id);
        if counts.shards == 0
            || counts.shards < counts.total()
            || self.session.hops != 0
            || !self.server.shares_subscriptions()
        {
            return;
        }
        self.session.suspended_channels = channels.names_of(id, ChannelKind::Shard);
        channels.forget(id);
        self.session.subscription_count = 0;
        self.update_registry();
        self.take_feed();
    }

    /// Undoes [`Executor::suspend_shard_channels`], on the node that continues with the connection.
    pub(crate) fn resume_shard_channels(&mut self) {
        let (names, id) = (std::mem::take(&mut self.session.suspended_channels), self.session.id);
        if names.is_empty() || !self.session.is_authenticated {
            return;
        }
        let Some(receiver) = self.server.clients.receiver(id) else { return };
        for name in &names {
            self.server.clients.channels().subscribe(id, ChannelKind::Shard, name, &receiver);
        }
        (self.session.subscription_count, self.session.has_unsent_messages) = (names.len(), true);
        self.update_registry();
        // The user may have lost a channel while the connection had no subscriptions.
        let words: Vec<&[u8]> = [&b"ssubscribe"[..]].into_iter().chain(names.iter().map(|name| &**name)).collect();
        if !engine::acl::may_run(&self.session, Resolved::of(table(), "ssubscribe"), &ranges_of(&words).args(&[])) {
            self.server.clients.kill(id);
        }
    }
}

impl Dispatcher<'_> {
    /// Runs a command about shard channels on this node, or prepares CLIENT TRACKING. Returns `None` if the command has not run.
    pub(super) async fn route_messages(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &Moment,
    ) -> Result<Option<Flow>, End> {
        if !self.executor.session.is_authenticated || !engine::acl::may_run(&self.executor.session, *resolved, args) {
            return Ok(None);
        }
        if resolved.spec.route.state == State::Tracking && self.executor.is_resident() {
            self.find_redirect_target(args).await;
            self.executor.session.has_unsent_messages = true;
        }
        if resolved.spec.route.state == State::Tracking && args.iter().any(|arg| arg.eq_ignore_ascii_case(b"bcast")) {
            self.request_changes().await;
        }
        if !self.executor.serves_shard_channels(resolved) || self.executor.session.queues(resolved.spec) {
            return Ok(None);
        }
        self.executor.wait_for_unpause(false, self.transport).await?;
        if let Some(moved) = self.moved_to_master(resolved, args) {
            return Ok(Some(self.executor.refuse(args, moved.reply())));
        }
        let flow = self.executor.try_run(resolved, args, moment).ok();
        self.note_bound_slots(resolved, args);
        Ok(flow)
    }

    /// The shard that orders the messages of SPUBLISH; `None` for other commands.
    pub(super) fn shard_of_channel(&self, resolved: &Resolved, args: &Args<'_>) -> Option<u32> {
        (resolved.spec.route.dispatch == Dispatch::ShardChannel && self.executor.server.shares_subscriptions())
            .then(|| self.executor.server.shards().map().locate(self.executor.session.db, slot_of(args.at(1))))
    }

    /// Whether this is an SSUBSCRIBE that only the master of its slot may serve.
    fn is_master_bound(&self, resolved: &Resolved) -> bool {
        matches!(resolved.spec.touches.channels, ChannelArgs::All)
            && self.redirects_to_slots()
            && String::from_utf8_lossy(&self.executor.session.name).contains(MASTER_BOUND_NAME)
    }

    /// The MOVED error for such a command on another node.
    fn moved_to_master(&self, resolved: &Resolved, args: &Args<'_>) -> Option<Error> {
        let slot = self.is_master_bound(resolved).then(|| slot_of(args.at(1)))?;
        let (master, view) = (self.executor.server.other_master(slot)?, self.executor.cluster_view()?);
        view.member(master).map(|master| engine::refuse!("MOVED {slot} {}:{}", master.host, master.port))
    }

    fn note_bound_slots(&self, resolved: &Resolved, args: &Args<'_>) {
        if self.is_master_bound(resolved) {
            self.executor
                .server
                .shards()
                .master_bound
                .lock()
                .entry(self.executor.session.id)
                .or_default()
                .insert(slot_of(args.at(1)));
        }
    }

    /// Has all shards relay their changes from now on. They would otherwise begin with the next report of this node.
    async fn request_changes(&mut self) {
        let (map, router) = (self.executor.server.shards().map(), Arc::clone(self.executor.server.router()));
        let shards = map.active().map(|(shard, _)| shard).filter(|shard| *shard != 0 && !router.is_down(*shard));
        let calls: Vec<Call> =
            shards.map(|shard| Call { is_tracked: true, ..self.new_call(shard, Flags::NONE) }).collect();
        let router = &router;
        let requests = calls.into_iter().map(|call| async move {
            let send = || router.call(&call, Box::pin(std::future::pending()));
            while !send().await.is_ok_and(|(_, answer)| answer.outcome == Outcome::Ran) {
                sleep(RETRY_AFTER).await;
            }
        });
        let _ = timeout(TRACKING_WAIT_MAX, join_all(requests)).await; // The report follows in any case.
    }

    /// Lets CLIENT TRACKING find the client that REDIRECT names, if that is connected to another node.
    async fn find_redirect_target(&mut self, args: &Args<'_>) {
        let named = args.iter().skip_while(|arg| !arg.eq_ignore_ascii_case(b"redirect")).nth(1);
        let Some(id) = named.and_then(base::number::parse_u64) else { return };
        let known = self.executor.server.host().receiver(id).filter(|receiver| !receiver.is_closing());
        if known.is_some() {
            return self.executor.routing.get_or_insert_default().redirect_target = known;
        }
        let target = self.executor.server.router().remote_receiver(id).await;
        let mut targets = self.executor.server.shards().redirect_targets.lock();
        targets.retain(|other, receiver| *other != id && receiver.strong_count() != 0);
        targets.extend(target.as_ref().map(|target| (id, Arc::downgrade(target))));
        self.executor.routing.get_or_insert_default().redirect_target = target;
    }
}
