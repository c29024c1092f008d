//! Waiting: in blocking commands, for the end of CLIENT PAUSE, for memory, for the cluster's leader.
//!
//! While a command waits, its [`Transport`] watches for a disconnect. A RESP connection also sends pushes.
//!
//! Invariants: once a connection stops waiting for keys, no queue contains it. A connection waits only on a node where
//! what it waits for can happen: in a cluster, on the leader.

use super::{DuringPause, Executor, Origin};
use crate::Server;
use crate::catalog::Caller;
use crate::error::NO_LEADER;
use crate::hooks::{Changed, ClusterReport};
use crate::server::forwarded_client::ForwardedClient;
use crate::shards::LEADER_WAIT_MAX;
use crate::socket::{End, Socket};
use engine::acl::catalog::Edit;
use engine::host::Unblock;
use engine::placement::Placement;
use engine::role::RoleChange;
use engine::run::{Moment, Resolved, Scratch};
use engine::waiting::{Outcome, Waiter};
use engine::{Await, Debugging, Flags, Scope};
use futures_util::future::OptionFuture;
use journal::Position;
use keyspace::Needs;
use net::forwarded::ForwardedStream;
use net::future::BoxFuture;
use node::Node;
use node::checkpointer::CheckpointError;
use node::cluster::LeaderEpoch;
use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::args::Args;
use wire::reply::Reply;

/// While memory is far over its limit, each command that may add data waits this long.
const MEMORY_THROTTLE_DELAY: Duration = Duration::from_millis(2);
/// How often that delay is repeated while the process is nearly out of memory.
const MEMORY_THROTTLE_COUNT_MAX: usize = 500;

/// How long a command may wait although its client has closed the connection (`abandonment.rs`).
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// The reply to a command that has waited longer.
pub(super) const ABANDONED: engine::Error =
    engine::Error::text("TRYAGAIN the client has closed its connection while a command was waiting for over a second");

/// How often a command is tried while a split holds its keys.
const SPLIT_POLL_NS: u64 = 5_000_000;

const MONITOR_NOT_FORWARDED: &str =
    "ERR this command runs on the leader, and this connection monitors a follower. Send RESET first";

/// What an executor needs from a connection while a command waits.
pub trait Transport: Send {
    /// Returns when the client has disconnected.
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End>;

    /// Whether the client has closed the connection, or its sending side. Unlike [`Transport::poll_disconnect`], this looks past
    /// unread requests, and need not wake the task.
    fn has_closed(&mut self, _: &mut Context<'_>) -> bool {
        false
    }

    /// The connection to the client's first node, if that is another node and it uses frames.
    fn first_node(&mut self) -> Option<&mut ForwardedStream> {
        None
    }

    /// Sends the replies so far. By default the executor keeps them, for the protocol to translate.
    fn flush<'f>(&'f mut self, _: &'f mut Executor) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(ready(Ok(())))
    }

    /// As [`Transport::flush`], in the middle of a large reply.
    fn send_part<'f>(&'f mut self, executor: &'f mut Executor) -> BoxFuture<'f, Result<(), End>> {
        self.flush(executor)
    }

    /// Appends what the client has sent meanwhile to `input`, without waiting for more. For a command that never returns.
    fn take_input<'f>(&'f mut self, _input: &'f mut Vec<u8>) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(ready(Err(End::Protocol)))
    }

    /// Runs a script under the debugger. Returns `Some` if the connection ends afterwards.
    fn debug<'f>(
        &'f mut self,
        executor: &'f mut Executor,
        _: &'f Debugging,
    ) -> BoxFuture<'f, Result<Option<End>, End>> {
        executor.reply_error("ERR a script is debugged over RESP only");
        Box::pin(ready(Ok(None)))
    }
}

impl Transport for Socket {
    fn poll_disconnect(&mut self, ctx: &mut Context<'_>) -> Poll<End> {
        Socket::poll_disconnect(self, ctx)
    }

    fn has_closed(&mut self, ctx: &mut Context<'_>) -> bool {
        self.has_given_up(ctx)
    }

    fn first_node(&mut self) -> Option<&mut ForwardedStream> {
        self.stream.forwarded()
    }
}

/// The transport of commands that wait on although their client disconnects.
pub(super) struct NoSocket;

impl Transport for NoSocket {
    fn poll_disconnect(&mut self, _: &mut Context<'_>) -> Poll<End> {
        Poll::Pending
    }
}

impl Executor {
    /// Whether [`Executor::wait_for_admission`] must be called.
    #[inline]
    pub(super) fn may_have_to_wait(&self) -> bool {
        self.server.clients.is_pausing()
            || self.server.node.throttles_writes()
            || self.server.node.must_forward()
            || node::cold_keys::are_forced()
    }

    /// Waits while this node does not lead, while CLIENT PAUSE holds the command back, and briefly while memory is far
    /// over its limit. Returns the reply if the command cannot run here.
    pub(super) async fn wait_for_admission(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<engine::Error>, End> {
        if let Some(cluster) =
            self.server.node.cluster.as_ref().filter(|cluster| !cluster.serves() && !self.follows_leader())
        {
            let may_run = match self.session.needs(resolved.spec.flags) {
                Needs::AnyNode => cluster.is_readable(),
                Needs::Leader => Placement::of(resolved) != Placement::Leader && self.session.transaction.is_none(),
            };
            if !may_run && let Some(error) = self.wait_for_leader(resolved, args, transport).await? {
                return Ok(Some(error));
            }
        }
        if node::cold_keys::are_forced() {
            // On a full disk, the keys stay.
            _ = self.server.node.evict_all_keys();
        }
        let flags = self.session.flags_of(resolved.spec);
        if let Some(error) = self.wait_out_pause(resolved, args, moment, transport).await? {
            return Ok(Some(error));
        }
        let may_add = flags.has(Flags::DENYOOM) || flags.has(Flags::RUNS_OTHERS | Flags::MAY_REPLICATE);
        if may_add && self.server.node.throttles_writes() {
            transport.flush(self).await?;
            // With one delay each, large writes can still arrive faster than values spill.
            for _ in 0..MEMORY_THROTTLE_COUNT_MAX {
                tokio::time::sleep(MEMORY_THROTTLE_DELAY).await;
                if !self.server.node.is_memory_critical() {
                    break;
                }
            }
            self.refresh_clock(moment);
        }
        Ok(None)
    }

    /// Waits while CLIENT PAUSE holds the command back. Returns the reply if it may not wait.
    pub(super) async fn wait_out_pause(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<engine::Error>, End> {
        self.connection.admission.pause_count = self.server.clients.pause_count();
        if self.server.clients.is_pausing()
            && self.connection.during_pause != DuringPause::Runs
            && !resolved.spec.flags.has(Flags::UNPAUSED)
        {
            let (scripts, keyspace) = (self.server.scripts(), &self.server.node.keyspace);
            let is_held = match resolved.spec.scope {
                Scope::Script => engine::flags_of(scripts, keyspace, resolved.spec, args).is_held(),
                _ => self.session.flags_of(resolved.spec).is_held(),
            };
            if self.connection.during_pause == DuringPause::Waits {
                if let Err(end) = self.wait_for_unpause(is_held, transport).await {
                    return self.refusal_after(end).map(Some);
                }
            } else if self.server.clients.is_paused(is_held) {
                return Ok(Some(engine::Error::text("TRYAGAIN clients are paused")));
            }
            self.refresh_clock(moment);
        }
        Ok(None)
    }

    /// Reads the clock again, after a command has waited.
    pub(super) fn refresh_clock(&mut self, moment: &mut Moment) {
        *moment = self.moment();
        self.command.timer = self.server.statistics.timer();
    }

    /// Returns once this node leads its cluster and can run the command (`None`), or the reply that sends the client to
    /// the leader or says that there is none.
    ///
    /// # Errors
    /// `NotLeader`: another node leads and must run the command. If a transaction is open here, the connection ends
    /// instead.
    #[cold]
    pub(super) async fn wait_for_leader(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Option<engine::Error>, End> {
        let node = Arc::clone(&self.server.node);
        let Some(cluster) = &node.cluster else { return Ok(None) };
        if self.is_detached() {
            return Err(End::NotLeader);
        }
        transport.flush(self).await?;
        let client = Arc::clone(&self.client);
        let _held = client.hold();
        let since_ns = env::monotonic_ns();
        let leader =
            match self.unless_killed(transport, tokio::time::timeout(LEADER_WAIT_MAX, cluster.await_leader())).await {
                Ok(Ok(leader)) => leader,
                Ok(Err(_)) => return Ok(Some(engine::Error::text(NO_LEADER))),
                Err(end @ End::Killed) => return self.refusal_after(end).map(Some),
                Err(end) => return Err(end),
            };
        self.note_wait(since_ns, transport).await;
        match self.redirect(resolved, args) {
            _ if self.connection.is_abandoned => Ok(Some(self.abandonment_error())),
            _ if leader == cluster.me() => Ok(None),
            // A request of another protocol has the whole transaction in it.
            _ if self.session.transaction.is_some() && self.origin == Origin::Resp => Err(End::Killed),
            Some(redirect) => Ok(Some(redirect)),
            None if self.session.monitors => Ok(Some(engine::Error::text(MONITOR_NOT_FORWARDED))),
            None => Err(End::NotLeader),
        }
    }

    /// Pauses a command that this leader has refused because a split is moving its keys, until the map shows their shard. Returns
    /// the reply if that has not happened long after `since_ns`.
    ///
    /// # Errors
    /// `NotLeader`: this executor cannot send the command to another shard.
    #[cold]
    pub(super) async fn wait_for_split(&mut self, since_ns: u64) -> Result<Option<engine::Error>, End> {
        if self.server.must_forward() || !self.server.node.keyspace.checks_share() {
            return Ok(None);
        }
        let has_split = || {
            let keyspace = &self.server.node.keyspace;
            keyspace.lock(keyspace::CATALOG_PARTITION).stored_share() == keyspace.share()
        };
        let has_left = if self.mode.is_pinned() {
            !self.server.has_whole(self.session.db)
        } else {
            self.server.shard() != 0 && has_split() && SPLIT_POLL_NS < env::monotonic_ns() - since_ns
        };
        if self.origin == Origin::Call || has_left {
            return Err(End::NotLeader);
        }
        if LEADER_WAIT_MAX < Duration::from_nanos(env::monotonic_ns() - since_ns) {
            return Ok(Some(engine::Error::text(
                "CLUSTERDOWN the keys have moved to a new shard, which has no leader yet",
            )));
        }
        tokio::time::sleep(Duration::from_nanos(SPLIT_POLL_NS)).await;
        if self.client.was_killed() { self.refusal_after(End::Killed).map(Some) } else { Ok(None) }
    }

    pub(super) async fn wait_for_unpause(&mut self, is_write: bool, transport: &mut dyn Transport) -> Result<(), End> {
        if !self.server.clients.is_paused(is_write) {
            return Ok(());
        }
        transport.flush(self).await?;
        let server = Arc::clone(&self.server);
        let client = Arc::clone(&self.client);
        let is_detached = self.is_detached() && !self.is_resident();
        tokio::select! {
            // The pause of a former leader does not hold commands back from the new one.
            () = server.await_leadership_loss(), if self.is_resident() && !self.mode.calls_main() => Ok(()),
            // The pause may outlast a stopping node.
            unpaused = client.unless_quiet(self.unless_killed(transport, server.clients.unpaused(&client, is_write))) => {
                unpaused.unwrap_or(Err(End::Killed))
            }
            // Registered connections are closed instead.
            () = server.await_leadership_loss(), if is_detached => Err(End::NotLeader),
        }
    }

    /// Waits for `what`, but ends if the connection is killed or the client disconnects. Pushes are sent meanwhile.
    pub(super) async fn unless_killed<T>(
        &mut self,
        transport: &mut dyn Transport,
        what: impl Future<Output = T>,
    ) -> Result<T, End> {
        let mut what = pin!(what);
        loop {
            if let Some(done) = self.unless_killed_or_pushed(transport, what.as_mut()).await? {
                return Ok(done);
            }
            self.take_feed();
            transport.flush(self).await?;
        }
    }

    /// As [`Executor::unless_killed`], but returns `None` when pushes wait to be sent.
    pub(super) async fn unless_killed_or_pushed<T>(
        &mut self,
        transport: &mut dyn Transport,
        mut what: Pin<&mut impl Future<Output = T>>,
    ) -> Result<Option<T>, End> {
        let (client, follows_write) = (&self.client, self.follows_write());
        poll_fn(|ctx| {
            if client.is_killed(ctx) {
                return Poll::Ready(Err(End::Killed));
            }
            if let Poll::Ready(done) = what.as_mut().poll(ctx) {
                return Poll::Ready(Ok(Some(done)));
            }
            if client.feed.is_waiting() {
                return Poll::Ready(Ok(None));
            }
            // A pipeline that has written needs all its replies (`stop.rs`).
            if client.must_unblock() && !(follows_write && client.unblock(Unblock::Error)) {
                return Poll::Ready(Err(End::Killed));
            }
            transport.poll_disconnect(ctx).map(Err)
        })
        .await
    }

    /// Waits for `what` as a blocking command does. Returns `None` if it did not come in time, or after CLIENT UNBLOCK.
    ///
    /// # Errors
    /// `NotLeader`: what clients wait for happens on another node.
    pub async fn wait_for<T>(
        &mut self,
        transport: &mut dyn Transport,
        limit: Duration,
        what: impl Future<Output = T>,
    ) -> Result<Option<T>, End> {
        let (client, server, is_anywhere) =
            (Arc::clone(&self.client), Arc::clone(&self.server), self.mode.may_call_main());
        let waited = async {
            if is_anywhere || server.can_serve_waiters() {
                Ok(tokio::time::timeout(limit, what).await.ok())
            } else {
                Err(End::NotLeader)
            }
        };
        if is_anywhere {
            client.set_shard(super::route::NO_SHARD);
        }
        let waited = self.unless_killed(transport, client.blocked(waited)).await;
        if is_anywhere {
            client.set_shard(0);
        }
        waited?.unwrap_or(Ok(None))
    }

    /// Waits in a blocking command; 0 milliseconds are forever. Returns false if CLIENT UNBLOCK ended the wait with an
    /// error, which is then the reply.
    async fn blocked(
        &mut self,
        transport: &mut dyn Transport,
        timeout_ms: u64,
        what: impl Future<Output = ()>,
    ) -> Result<bool, End> {
        let (client, server) = (Arc::clone(&self.client), Arc::clone(&self.server));
        let timeout_ms = self.remaining_ms(timeout_ms);
        let epoch = server.leader_epoch();
        let cluster = server.node.cluster.as_ref().filter(|_| self.watches_epoch());
        // A write at level ONE may be lost with this leader, and the next one would count the copies without it.
        let written = if self.is_resident() { self.session.written } else { Position::ZERO };
        let waited = async {
            if cluster.is_some() && !epoch.leads() {
                return Err(End::NotLeader);
            } else if timeout_ms == 0 && !server.can_serve_waiters() {
                return Err(End::Killed);
            }
            tokio::select! {
                biased;
                done = within(timeout_ms, what) => Ok(done),
                Some(()) = OptionFuture::from(cluster.map(|cluster| cluster.await_epoch_end(epoch))) => {
                    let is_committed = cluster.is_some_and(|cluster| written <= cluster.committed_end());
                    Err(if is_committed { End::NotLeader } else { End::Io })
                }
            }
        };
        match self.unless_killed(transport, client.blocked(waited)).await? {
            Ok(Err(end)) => Err(end),
            Ok(Ok(_)) | Err(Unblock::Timeout) => Ok(true),
            Err(Unblock::Error) => {
                self.reply_unblocked();
                Ok(false)
            }
        }
    }

    /// What is left of the timeout of a blocking command; 0 is forever.
    fn remaining_ms(&self, timeout_ms: u64) -> u64 {
        timeout_ms.saturating_sub(self.command.waited_ms).max(timeout_ms.min(1))
    }

    /// Whether another node leads this shard. For a call it is enough that this node does not, because the caller retries.
    fn is_led_elsewhere(&self) -> bool {
        let Some(cluster) = &self.server.node.cluster else { return false };
        cluster.leader().is_some_and(|leader| leader != cluster.me()) || (self.watches_epoch() && !cluster.serves())
    }

    /// Ends a blocking command with the error of CLIENT UNBLOCK, and counts it as failed.
    fn reply_unblocked(&mut self) {
        let start = self.out.len();
        self.reply_error(self.unblocked_text());
        if let Some(number) = self.client.command() {
            self.server.statistics.failed_late(number, &self.out[start..]);
        }
    }

    /// Does what the handler asked for, and writes the command's reply.
    pub(super) async fn perform_await(
        &mut self,
        what: Await,
        transport: &mut dyn Transport,
    ) -> Result<Option<End>, End> {
        let server = Arc::clone(&self.server);
        let _queued = match &what {
            Await::Keys(waiter) => Some(WaiterGuard { server: &server, waiter }),
            _ => None,
        };
        let written = self.session.written;
        // The flush may outlast this node's leadership, and a waiter may be served meanwhile.
        let epoch = if self.is_resident() { server.leader_epoch().last_led() } else { self.request.epoch };
        let begun_ns = env::monotonic_ns().saturating_sub(self.command.waited_ms.saturating_mul(1_000_000));
        transport.flush(self).await?;
        match what {
            // Only the leader of this shard knows which members have a write.
            Await::Durable { .. } | Await::Replicas { .. } if self.is_led_elsewhere() => return Err(End::NotLeader),
            Await::Durable { local_count, replica_count, timeout_ms } => {
                let node = Arc::clone(&server.node);
                let wait = async move {
                    if local_count > 0 {
                        // If the sync fails, the process stops, and the client notices the closed connection.
                        drop(node.durable(written).await);
                    }
                    replicas(&node, written, replica_count).await;
                };
                if self.blocked(transport, timeout_ms, wait).await? {
                    let local = i64::from(written <= server.node.journal.acknowledged());
                    let count = replicas(&server.node, written, 0).await;
                    let mut reply = Reply::new(&mut self.out, self.session.protocol);
                    reply.array(2);
                    reply.integer(local);
                    reply.integer(count);
                }
            }
            Await::Replicas { replica_count, timeout_ms } => {
                let wait = async { _ = replicas(&server.node, written, replica_count).await };
                if self.blocked(transport, timeout_ms, wait).await? {
                    let count = replicas(&server.node, written, 0).await;
                    Reply::new(&mut self.out, self.session.protocol).integer(count);
                }
            }
            // The records of its primary wake nobody.
            Await::Keys(_) if server.process.site.is_standby() => {
                self.reply_error("READONLY a command cannot block on a standby");
            }
            // A connection with state would return after one command. No replica has any.
            Await::OnLeader if self.is_resident() && server.must_forward() && !self.has_local_state() => {
                return Err(End::NotLeader);
            }
            Await::OnLeader => Reply::new(&mut self.out, self.session.protocol).ok(),
            Await::Keys(ref waiter) => self.wait_for_keys(waiter, (epoch, begun_ns), transport).await?,
            Await::Checkpoint => {
                let nodes = server.shards().local_nodes(&server.node);
                let saved = net::tasks::spawn_blocking(move || checkpoint_all(&nodes)).await;
                match saved {
                    Ok(Ok(())) => Reply::new(&mut self.out, self.session.protocol).ok(),
                    Ok(Err(error)) => self.reply_error(&format!("ERR {error}")),
                    Err(_) => self.reply_error("ERR the checkpoint was interrupted"),
                }
            }
            Await::Backup { ref target, is_kept } => {
                let (server, target, protocol) = (server.shared_main(), target.clone(), self.session.protocol);
                let write = move || {
                    let mut out = Vec::new();
                    server
                        .operations()
                        .write_backup(&server, &target, is_kept, &mut Reply::new(&mut out, protocol))
                        .map(|()| out)
                };
                match net::tasks::spawn_blocking(write).await {
                    Ok(Ok(reply)) => self.out.extend_from_slice(&reply),
                    Ok(Err(why)) => self.reply_error(&format!("ERR {why}")),
                    Err(_) => self.reply_error("ERR the backup was interrupted"),
                }
            }
            Await::Site(change) => {
                let (server, protocol) = (server.shared_main(), self.session.protocol);
                let run = move || {
                    let mut out = Vec::new();
                    server.operations().change_site(&server, change, &mut Reply::new(&mut out, protocol)).map(|()| out)
                };
                let changed = net::tasks::spawn_blocking(run).await;
                // All earlier replies have been sent. The leader may have changed.
                self.begin_turn();
                match changed {
                    Ok(Ok(reply)) => self.out.extend_from_slice(&reply),
                    Ok(Err(error)) => self.reply_error(error.reply()),
                    Err(_) => self.reply_error("ERR the command was interrupted; repeat it"),
                }
            }
            Await::Migration(ref request) => self.migrate((**request).clone(), transport).await?,
            Await::Snapshot => return self.send_snapshot(transport).await,
            Await::Replica(ref request) => return Box::pin(self.serve_replica(request, transport)).await,
            Await::Unblock(client, how) => {
                let was_blocked = self.unless_killed(transport, server.router().unblock(client, how)).await?;
                Reply::new(&mut self.out, self.session.protocol).integer(was_blocked.into());
            }
            Await::Sleep { duration_ms } => {
                self.unless_killed(transport, tokio::time::sleep(Duration::from_millis(duration_ms))).await?;
                Reply::new(&mut self.out, self.session.protocol).ok();
            }
            Await::Leader => return Err(End::NotLeader),
            Await::AtLevel(_) => unreachable!("`execute` runs the command at that level"),
            Await::Cluster(request) => {
                let changed =
                    self.unless_killed(transport, server.admin().change(&server.shared_main(), request)).await?;
                // All earlier replies have been sent. This node may no longer lead.
                self.begin_turn();
                match changed {
                    Ok(Changed::Done) => Reply::new(&mut self.out, self.session.protocol).ok(),
                    Ok(Changed::Elsewhere) => return Err(End::NotLeader),
                    Err(error) => self.reply_error(&error.to_string()),
                }
            }
            Await::Role { ref primary, is_forced } => {
                let change = match primary.as_deref() {
                    Some((host, port)) => RoleChange::Follow { host, port: *port, replaces: is_forced },
                    None => RoleChange::Promote { is_forced },
                };
                match server.operations().change_role_everywhere(&server, change).await {
                    Ok(status) => Reply::new(&mut self.out, self.session.protocol).simple(status),
                    Err(error) => self.reply_error(error.reply()),
                }
            }
            Await::Catalog(ref edit) => return self.edit_catalog(edit).await,
            Await::ClusterBlobs => self.reply_report(ClusterReport::Blobs, transport).await?,
            Await::ClusterFeatures => self.reply_report(ClusterReport::Features, transport).await?,
            Await::ClusterVerify { runs_now } => {
                self.reply_report(ClusterReport::Verify { runs_now }, transport).await?;
            }
            Await::Promotion { ref request, is_forced } => {
                let client = ForwardedClient::new(&server, &self.session, &self.client, request);
                let promoted =
                    self.unless_killed(transport, server.admin().promote(server.main(), &client, is_forced)).await?;
                // All earlier replies have been sent. This node may lead by now.
                self.begin_turn();
                match promoted {
                    Ok(()) => Reply::new(&mut self.out, self.session.protocol).ok(),
                    Err(error) => self.reply_error(&error.to_string()),
                }
            }
            Await::Debug(ref debugging) => return transport.debug(self, debugging).await,
            Await::Shutdown { checkpoint } => {
                server.process.stop(checkpoint);
                return Ok(Some(End::Closed));
            }
        }
        Ok(None)
    }

    async fn reply_report(&mut self, report: ClusterReport, transport: &mut dyn Transport) -> Result<(), End> {
        let (server, protocol) = (self.server.shared_main(), self.session.protocol);
        let reply = self.unless_killed(transport, server.admin().report(&server, report, protocol)).await?;
        self.begin_turn();
        match reply {
            Ok(reply) => self.out.extend_from_slice(&reply),
            Err(error) => self.reply_error(&error.to_string()),
        }
        Ok(())
    }

    /// Changes the catalog and replies. Returns `Some` if the connection has lost its user or its channels.
    async fn edit_catalog(&mut self, edit: &Edit) -> Result<Option<End>, End> {
        // On a task of its own, so that the edit is completed if the client disconnects.
        let (server, copy) = (self.server.shared_main(), edit.clone());
        let caller =
            Caller { id: self.session.id, account: Arc::clone(&self.session.user), client: Arc::clone(&self.client) };
        let edited = net::tasks::spawn(async move { crate::catalog::edit(&server, &caller, &copy).await });
        match edited.await.map_err(|_| End::Killed)? {
            Ok(edited) => {
                edited.write(edit, &mut Reply::new(&mut self.out, self.session.protocol));
                if edited.closes {
                    self.client.close();
                    return Ok(Some(End::Closed));
                }
            }
            Err(error) => {
                let start = self.out.len();
                self.reply_error(&error.to_string());
                if let Some(number) = self.client.command() {
                    self.server.statistics.failed_late(number, &self.out[start..]);
                }
            }
        }
        Ok(None)
    }

    /// Waits until the client that changes a key has run the waiting command. Then takes over its reply. It has
    /// begun to wait in `epoch`, at `begun_ns`.
    ///
    /// # Errors
    /// `NotLeader`: keys change on another node, which must run the command.
    async fn wait_for_keys(
        &mut self,
        waiter: &Arc<Waiter>,
        (epoch, begun_ns): (LeaderEpoch, u64),
        transport: &mut dyn Transport,
    ) -> Result<(), End> {
        let (client, server) = (Arc::clone(&self.client), Arc::clone(&self.server));
        let is_detached = self.is_detached();
        let cluster = server.node.cluster.as_ref().filter(|_| self.watches_epoch());
        let timeout_ms = self.remaining_ms(waiter.timeout_ms());
        let waited = async {
            if !server.can_serve_waiters() {
                return Err(End::NotLeader);
            }
            tokio::select! {
                biased;
                outcome = within(timeout_ms, served(&server, waiter)) => Ok(outcome),
                // Registered connections are closed instead.
                () = server.await_leadership_loss(), if is_detached => Err(End::NotLeader),
                Some(()) = OptionFuture::from(cluster.map(|cluster| cluster.await_epoch_end(epoch))) => Err(End::NotLeader),
                // The command runs again, in the shard that has its keys now.
                () = server.await_departure(|share| waiter.is_within(share)), if server.is_cluster_member() => Err(End::NotLeader),
            }
        };
        let ended = match self.unless_killed(transport, client.blocked(waited)).await {
            // The connection may still send a reply: it drains, or the client has only closed its sending side.
            Err(end @ (End::Killed | End::Closed)) => Ok(Err(end)),
            ended => ended?,
        };
        let (outcome, how) = match ended {
            Ok(Ok(Some(outcome))) => (Some(outcome), Unblock::Timeout),
            Ok(Ok(None)) => (waiter.leave().await, Unblock::Timeout),
            // It may have been served before the wait was interrupted.
            Ok(Err(end)) => (Some(waiter.leave().await.ok_or(end)?), Unblock::Timeout),
            Err(how) => (waiter.leave().await, how),
        };
        match (outcome, how) {
            (Some(Outcome { reply, revealed, written, refused_by }), _) => {
                if let Some(number) = refused_by {
                    self.server.statistics.failed_late(number, &reply);
                }
                self.out.extend_from_slice(&reply);
                if self.is_resident() {
                    self.remember_served(waiter, (epoch, begun_ns), self.out.len() - reply.len(), written);
                }
                self.session.revealed = self.session.revealed.max(revealed);
                self.session.written = self.session.written.max(written);
                if revealed < written {
                    self.request.written_first = self.request.written_first.max(written);
                }
            }
            (None, Unblock::Timeout) => Reply::new(&mut self.out, self.session.protocol).null_array(),
            (None, Unblock::Error) => self.reply_unblocked(),
        }
        Ok(())
    }
}

/// Writes a checkpoint of each replica, of which the first is the caller's. Others may leave the node meanwhile. Blocks.
fn checkpoint_all(nodes: &[Arc<Node>]) -> Result<(), CheckpointError> {
    nodes.iter().enumerate().try_for_each(|(index, node)| match node.checkpoint_now() {
        Err(CheckpointError::Stopping) if 0 < index => Ok(()),
        written => written,
    })
}

/// Waits until a blocking command is served. If the command asks for it, serves its keys again from time to time.
async fn served(server: &Server, waiter: &Waiter) -> Outcome {
    while let Some(retry_ms) = waiter.retry_ms() {
        if let Some(outcome) = within(retry_ms, waiter.served()).await {
            return outcome;
        }
        if !server.clients.is_paused(true) {
            let mut scratch = Scratch::default();
            scratch.ready.extend(waiter.ready_keys(&server.node.keyspace));
            Box::pin(server.serve_waiters(&server.node.moment(), &mut scratch)).await;
        }
    }
    waiter.served().await
}

/// Removes a waiter from all queues when it is dropped.
struct WaiterGuard<'a> {
    server: &'a Server,
    waiter: &'a Waiter,
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.waiter.withdraw(&self.server.node.keyspace);
    }
}

/// Waits until this many other members have everything before `written` on disk. Returns how many have. A single node
/// has no other members, so any number above 0 waits forever.
async fn replicas(node: &Node, written: Position, replica_count: i64) -> i64 {
    match &node.cluster {
        Some(cluster) => cluster.copies(written, usize::try_from(replica_count).unwrap_or(0)).await as i64,
        None if replica_count <= 0 => 0,
        None => std::future::pending().await,
    }
}

/// Waits for `what`, but no longer than `timeout_ms`; 0 is forever.
async fn within<T>(timeout_ms: u64, what: impl Future<Output = T>) -> Option<T> {
    match timeout_ms {
        0 => Some(what.await),
        _ => tokio::time::timeout(Duration::from_millis(timeout_ms), what).await.ok(),
    }
}
