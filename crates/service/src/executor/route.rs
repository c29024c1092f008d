//! Routes the commands of a client to the shards that have their keys (ADR 0042). The connection stays on this node.
//!
//! ```text
//! command ─► footprint ─► shard 0            here if this node leads it, or else in a call
//!                      ├► one other shard    a call to its leader, on this node or another
//!                      ├► several slots      a transaction over their shards, and over shard 0 for blobs
//!                      ├► a whole database   sent to each shard, and the replies merged
//!                      └► a conflict         CROSSSLOT or CROSSSHARD
//! ```
//!
//! The crate [`routing`] makes the decisions.
//!
//! | file | contents |
//! |---|---|
//! | `route/calls.rs` | makes calls, and repeats those that were refused |
//! | `route/revocation.rs` | cancels those that write, for CLIENT PAUSE and CLIENT KILL |
//! | `route/replies.rs` | takes their replies apart |
//! | `route/pipeline/` | sends the commands of a pipeline together |
//! | `route/whole.rs` | what a client of a whole database needs of the leader of shard 0 |
//! | `route/mixed.rs` | its transactions that also act on the connection |
//! | `route/scripts.rs` | sends a shard the scripts that it lacks |
//! | `route/several.rs` | commands for several shards |
//! | `route/search.rs` | searches in a spread database |
//! | `route/across/` | transactions over several slots, or with blobs |
//! | `route/streams.rs` | resolves the `$` of XREAD once |
//! | `route/messages.rs` | sharded Pub/Sub and broadcast tracking |
//! | `route/hustdb.rs` | hustdb's listings of several shards |
//! | `route/requests.rs` | what HTTP and S3 decide about routing |
//! | `route/transaction.rs` | WATCH and EXEC |
//!
//! # Invariants
//! - The row of a command decides, never its name. See [`engine::route`].
//! - A command is sent again only if it certainly did not run, or only reads. If not even its receipt tells, the connection
//!   ends, or in a pipeline the reply is UNCERTAIN.
//! - A write is not sent, or is canceled, once its client has given up (`abandonment.rs`).
//! - Replies keep the order of their commands. Commands for one slot run in that order, too.

mod across;
mod calls;
use self::calls::{Attempt, Retries, UNCERTAIN};
use self::pipeline::Pipeline;
use self::streams::LastIds;
use self::transaction::RemoteWatch;
use super::{Executor, Origin, Progress, Transport};
use crate::readiness;
use crate::socket::End;
use base::DbId;
use clients::sent_writes::SentWrite;
use engine::footprint::{Footprint, keys_of};
use engine::placement::Placement;
use engine::route::{Data, Dispatch, Merge, State};
use engine::run::{self, Moment, Resolved};
use engine::session::{PipelineWrites, ReplyMode};
use engine::{Error, Flags, Flow, Group, Scope};
use net::future::BoxFuture;
use routing::call::Call;
use routing::plan::{Caller, Plan, plan};
use routing::site::{Site, publishes};
use routing::written::WrittenShards;
use std::time::Instant;
use wire::args::Args;
use wire::reply::Reply;

mod hustdb;
mod messages;
mod mixed;
mod pipeline;
mod replies;
mod requests;
mod revocation;
mod scripts;
mod search;
mod several;
mod streams;
mod transaction;
mod whole;

pub(super) use self::calls::NO_SHARD;
pub(super) use self::pipeline::shares_call;
pub(super) use self::replies::reply_bytes;
pub(super) use self::scripts::accept_scripts;

/// What an executor keeps between routed commands.
#[derive(Default)]
pub(super) struct Routing {
    pub(super) pipeline: Pipeline,
    listing: Option<whole::Listing>,
    /// Keeps the target of CLIENT TRACKING REDIRECT known until the command has run.
    redirect_target: Option<std::sync::Arc<dyn engine::messages::channels::Receiver>>,
    watch: Option<RemoteWatch>,
    /// The texts of the scripts that the connection has sent.
    scripts: Vec<Vec<u8>>,
    /// How many calls have written.
    pub(super) write_count: u64,
    written: WrittenShards,
    /// The answer to a call of the current command was lost.
    is_uncertain: bool,
    /// The shards for whose last answer this node had no memory.
    shards_without_room: Vec<u32>,
    /// See [`Executor::limit_to_shard`].
    pub(super) limit: Option<keyspace::Share>,
}

/// Routes the commands of one connection. An executor creates it for a command or a pipeline that may not be for its own replica.
pub(super) struct Dispatcher<'e> {
    executor: &'e mut Executor,
    transport: &'e mut dyn Transport,
    /// When the first call for the current command began, or for the first one of a pipeline that has no reply.
    since_ns: Option<u64>,
    /// CLIENT PAUSE or CLIENT KILL has canceled the last calls.
    was_revoked: bool,
    /// The call that may have decided the transaction of this dispatcher.
    decision: Option<SentWrite>,
    /// The memory for copying the replies of the last calls to the output. The next call or flush gives it up, because a later
    /// answer could otherwise wait for it in vain.
    copy_promises: Vec<std::sync::Arc<budget::Promise>>,
    /// The large last replies of the last calls, each with its shard; see [`calls::park_last_reply`].
    parked_replies: Vec<(u32, net::rpc::ParkedAnswer)>,
}

impl Executor {
    /// The dispatcher for the connection that `transport` stands for.
    #[inline]
    pub(super) fn dispatcher<'e>(&'e mut self, transport: &'e mut dyn Transport) -> Dispatcher<'e> {
        Dispatcher {
            executor: self,
            transport,
            since_ns: None,
            was_revoked: false,
            decision: None,
            copy_promises: Vec::new(),
            parked_replies: Vec::new(),
        }
    }

    /// Runs the collected commands, and appends their replies.
    pub(crate) fn run_pipelined<'f>(&'f mut self, transport: &'f mut dyn Transport) -> BoxFuture<'f, Result<(), End>> {
        self.run_pipelined_up_to(usize::MAX, transport)
    }

    /// As [`Executor::run_pipelined`]. Once the replies exceed `bytes_max`, the remaining commands for shard 0 are dropped.
    #[inline(never)]
    pub(super) fn run_pipelined_up_to<'f>(
        &'f mut self,
        bytes_max: usize,
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<(), End>> {
        Box::pin(async move { self.dispatcher(transport).run_pipeline(bytes_max).await })
    }

    /// Notes that the following commands are not in one pipeline with the earlier ones.
    #[inline]
    pub(crate) fn begin_pipeline(&mut self) {
        self.session.pipeline_writes = PipelineWrites::None;
        self.request.earlier_writes = self.writes();
    }

    /// Whether a shard has written for an earlier command of this RESP pipeline.
    pub(super) fn follows_write(&self) -> bool {
        let ((earlier_end, earlier_count), (end, count)) = (self.request.earlier_writes, self.writes());
        self.origin == Origin::Resp && (earlier_end < end || earlier_count < count)
    }

    /// Whether the connection watches keys in another shard.
    pub(crate) fn watches_remotely(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| routing.watch.is_some())
    }

    /// Forgets the keys that the connection watches in another shard.
    pub(crate) fn unwatch_remotely(&mut self) {
        self.routing.iter_mut().for_each(|routing| routing.watch = None);
    }

    /// All replies in the buffer have passed their gates. So they do not depend on the leader of shard 0.
    pub(in crate::executor) fn mark_settled(&mut self) {
        self.begin_turn();
        self.request.is_settled = self.session.caching.is_none() && !self.request.has_pushes;
    }

    /// Whether commands wait for [`Executor::run_pipelined`].
    #[inline]
    pub(crate) fn has_pipelined(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| !routing.pipeline.is_empty())
    }
}

impl Dispatcher<'_> {
    fn reborrow(&mut self) -> Dispatcher<'_> {
        self.copy_promises.clear();
        let since_ns = Some(self.waiting_since_ns());
        Dispatcher { since_ns, ..self.executor.dispatcher(self.transport) }
    }

    /// When the current command began to wait for calls. The first use reads the clock.
    fn waiting_since_ns(&mut self) -> u64 {
        *self.since_ns.get_or_insert_with(env::monotonic_ns)
    }

    /// Sends the replies so far.
    fn flush(&mut self) -> BoxFuture<'_, Result<(), End>> {
        self.copy_promises.clear();
        self.transport.flush(self.executor)
    }

    /// Whether all data commands of this connection are routed, wherever shard 0 is.
    fn is_away(&self) -> bool {
        self.executor.server.shards().kinds().is_detached(self.executor.session.db)
            || self.executor.watches_remotely()
            || self.executor.mode.calls_main()
    }

    /// The first look at a command in a cluster with several shards. Returns `None` if it can be tried in shard 0.
    pub(super) fn try_route(&mut self, resolved: &Resolved, args: &Args<'_>) -> Option<Progress> {
        if resolved.spec.group == Group::Scripting {
            self.note_script(resolved, args);
        }
        if self.executor.may_revoke(resolved) {
            return Some(Progress::NotBegun);
        }
        if !self.is_away() {
            let is_about_scripts = resolved.spec.group == Group::Scripting && resolved.spec.scope != Scope::Script;
            return (is_about_scripts
                || resolved.spec.route.state == State::Tracking
                || resolved.spec.route.dispatch == Dispatch::WrittenShards)
                .then_some(Progress::NotBegun);
        }
        Some(if self.try_collect(resolved, args) { Progress::Finished } else { Progress::NotBegun })
    }

    /// Runs a command that is not only for shard 0, and appends its reply. Returns `None` if it is only for shard 0 after all.
    pub(super) async fn route(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
    ) -> Result<Option<Flow>, End> {
        if self.executor.uses_whole_database()
            && !self.executor.follows_leader()
            && !self.executor.server.shards().is_sharded()
        {
            return Ok(None);
        }
        if self.executor.mode.calls_main() && self.executor.uses_whole_database() {
            if self.reads_here(resolved, args) {
                return Ok(None);
            }
            if let Some(error) = self.approach_leader(resolved, args).await? {
                return Ok(Some(self.executor.refuse(args, error.reply())));
            }
        }
        if matches!(resolved.spec.route.state, State::Tracking | State::ShardSubscriptions)
            && let Some(flow) = Box::pin(self.route_messages(resolved, args, moment)).await?
        {
            return Ok(Some(flow));
        }
        let (spec, is_away) = (resolved.spec, self.is_away());
        let is_open = self.executor.is_in_transaction();
        let is_exec = is_open && spec.scope == Scope::Queued;
        // A bucket's policy may permit a command on blobs, so the leader checks the permissions.
        let is_for_leader =
            self.executor.mode.calls_main() && Footprint::of(resolved, args, self.executor.session.db).needs_main;
        let is_refused = !(is_for_leader || engine::acl::may_run(&self.executor.session, *resolved, args))
            || !self.executor.session.is_authenticated
            || self.executor.session.monitors
            || self.executor.session.only_listens();
        let is_for_connection =
            is_open || matches!(spec.route.state, State::Transaction | State::Unwatch | State::Reset);
        if is_refused || (is_for_connection && !is_exec) {
            // A bucket's policy may still permit a command on blobs. Then it must pass the usual checks of shard 0.
            let footprint = Footprint::of(resolved, args, self.executor.session.db);
            let uses_data = footprint != Footprint::default() && !footprint.needs_main;
            let is_local = is_away && (!is_refused || is_open || uses_data);
            return Ok(if is_local { self.run_without_data(resolved, args, moment) } else { None });
        }
        if self.executor.begins_debugging(resolved) {
            return if self.executor.mode.calls_main() { Err(End::NotLeader) } else { Ok(None) };
        }
        let is_held = self.executor.session.flags_of(spec).is_held();
        if self.executor.server.clients.is_pausing()
            && self.executor.obeys_pause()
            && !spec.flags.has(Flags::UNPAUSED)
            && (is_away || is_exec || Footprint::of(resolved, args, self.executor.session.db).is_everywhere)
        {
            // The pause counts as a wait for the calls.
            self.waiting_since_ns();
            if let Err(end) = self.executor.wait_for_unpause(is_held, self.transport).await {
                let error = self.executor.refusal_after(end)?;
                return Ok(Some(self.executor.refuse(args, error.reply())));
            }
        }
        let follows_write = self.executor.follows_write();
        self.executor.routing.iter_mut().for_each(|routing| routing.is_uncertain = false);
        let reply = if is_exec { self.route_exec(resolved).await } else { self.dispatch(resolved, args).await };
        let reply = match reply {
            Err(End::Io)
                if follows_write
                    && !self.executor.uses_whole_database()
                    && self.executor.routing.get_or_insert_default().is_uncertain =>
            {
                Some(self.error_reply(args, &UNCERTAIN))
            }
            reply => reply?,
        };
        self.executor.routing.iter_mut().for_each(|routing| routing.is_uncertain = false);
        Ok(reply.map(|reply| self.append_reply(resolved, &reply, moment)))
    }

    /// Completes a command that another executor has run.
    fn append_reply(&mut self, resolved: &Resolved, reply: &[u8], moment: &mut Moment) -> Flow {
        if self.executor.session.caching.is_some() {
            self.executor.session.forget_caching();
        }
        self.executor.client.begin_command(resolved.number());
        self.executor.client.end_command(env::monotonic_ns());
        self.executor.command.changes.iter_mut().for_each(|pending| pending.note_reply(reply));
        if matches!(self.executor.session.reply_mode, ReplyMode::On) {
            self.executor.out.extend_from_slice(reply);
        }
        self.executor.command.has_reached_level = true;
        self.executor.refresh_clock(moment);
        Flow::Done
    }

    /// Has the leader of shard 0 run a command that has turned out to need it, and appends the reply.
    pub(super) async fn run_on_leader(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        begun_ns: u64,
    ) -> Result<Flow, End> {
        let mut retries = Retries::new(self.executor);
        // Programs that manage a cluster use their connection for keys, too, and follow no redirection.
        self.executor.session.has_selected |= resolved.spec.route.dispatch != Dispatch::WrittenShards;
        let reply = loop {
            self.update_listing().await;
            let waited_ms = env::monotonic_ns().saturating_sub(begun_ns) / 1_000_000;
            let mut call = Call { reads_anywhere: false, waited_ms, ..self.call_of(0, resolved, args) };
            call.first_message = self.executor.session.message_number;
            call.is_repeatable |= call.first_message != 0;
            if let Attempt::Replied(reply) = self.attempt(&call, resolved.spec.flags).await? {
                break reply;
            }
            if let Err(error) = retries.wait(self.executor, 0).await? {
                break self.error_reply(args, &error);
            }
        };
        Ok(self.append_reply(resolved, &reply, moment))
    }

    /// Runs a command that is queued or refused, or that only changes the connection. It needs no leader.
    fn run_without_data(&mut self, resolved: &Resolved, args: &Args<'_>, moment: &Moment) -> Option<Flow> {
        let was_open = self.executor.is_in_transaction();
        // Its handler would need the keys.
        if was_open
            && resolved.spec.route.dispatch == Dispatch::Watch
            && engine::acl::may_run(&self.executor.session, *resolved, args)
        {
            let reply = self.error_reply(args, &Error::text("ERR WATCH inside MULTI is not allowed"));
            self.executor.out.extend_from_slice(&reply);
            return Some(Flow::Done);
        }
        if self.executor.session.queues(resolved.spec)
            && Placement::of(resolved) == Placement::NodeChange
            && !resolved.spec.flags.has(Flags::NO_MULTI)
            && self.executor.uses_whole_database()
            && !self.executor.server.leader_epoch().leads()
            && engine::acl::may_run(&self.executor.session, *resolved, args)
        {
            return Some(self.executor.refuse(args, engine::exec::changes_first_node(resolved).reply()));
        }
        // The shard that runs the transaction checks its own memory and disk.
        let flow = self.executor.try_run(resolved, args, &Moment { refuse_growth: None, ..*moment }).ok();
        let is_open = self.executor.is_in_transaction();
        let may_run = engine::acl::may_run(&self.executor.session, *resolved, args);
        if !is_open && (was_open || (may_run && matches!(resolved.spec.route.state, State::Unwatch | State::Reset))) {
            self.executor.unwatch_remotely();
        }
        flow
    }

    /// The reply to a command outside a transaction. `None` if it is only for shard 0.
    async fn dispatch(&mut self, resolved: &Resolved, args: &Args<'_>) -> Result<Option<Vec<u8>>, End> {
        let (footprint, mut retries) =
            (Footprint::of(resolved, args, self.executor.session.db), Retries::new(self.executor));
        let (route, mut last_ids) = (resolved.spec.route, LastIds::of(resolved, args));
        let blocked_at =
            (resolved.spec.flags.has(Flags::BLOCKING) && self.executor.server.has_receipts()).then(Instant::now);
        let is_numbered =
            self.executor.is_resident() && self.executor.origin != Origin::Detached && publishes(resolved.spec);
        let first_message = if is_numbered { self.executor.server.shards().number_messages(1) } else { 0 };
        let client = std::sync::Arc::clone(&self.executor.client);
        // Subscribers' nodes recognize a repeated message only if it comes from the same shard.
        let first_shard = self.shard_of_channel(resolved, args).filter(|_| is_numbered);
        let mut held = None;
        loop {
            let (map, attempt);
            map = self.executor.server.shards().map();
            let shard = match self.plan(resolved, args, &footprint, &map) {
                Plan::Main => return Ok(None),
                Plan::Refused(error) => return Ok(Some(self.error_reply(args, &error))),
                Plan::Divided(db) => return self.divide(db, resolved, args).await.map(Some),
                Plan::Each(db, Merge::Search(verb)) => {
                    return Box::pin(self.search(db, verb, resolved, args)).await.map(Some);
                }
                Plan::Each(_, Merge::Cursor { is_read }) => return Ok(Some(self.use_cursor(is_read, args))),
                Plan::Each(db, merge) => return self.ask_each(db, merge, resolved, args).await.map(Some),
                Plan::Scan(db, cursor) => return self.scan(db, cursor, resolved, args).await.map(Some),
                Plan::Items(db) => return self.list_items(db, resolved, args).await.map(Some),
                Plan::One(shard) => first_shard.or_else(|| self.shard_of_channel(resolved, args)).unwrap_or(shard),
                Plan::Across(db) if route.dispatch == Dispatch::Watch => map.shard_of(&footprint, db),
                Plan::Across(db) => return Box::pin(self.run_across(db, resolved, args)).await.map(Some),
            };
            // Redis never redirects CLUSTER COUNTKEYSINSLOT or GETKEYSINSLOT.
            if let Some(moved) = self.moved(shard, &footprint).filter(|_| !matches!(route.data, Data::Slot { .. })) {
                return Ok(Some(self.error_reply(args, &moved)));
            }
            if route.dispatch == Dispatch::Watch {
                return self.watch(&footprint, resolved, args).await.map(Some);
            }
            attempt = if self.resolve_last_ids(&mut last_ids, args).await?.is_ok() {
                self.remember_reads(resolved, args);
                if shard == 0 {
                    self.update_listing().await;
                }
                let mut call = if last_ids.is_empty() {
                    self.call_of(shard, resolved, args)
                } else {
                    self.call_with(shard, resolved, last_ids.replace(args).skip(1))
                };
                call.waited_ms =
                    blocked_at.map_or(0, |at| self.executor.command.waited_ms + at.elapsed().as_millis() as u64);
                call.first_message = first_message;
                call.is_repeatable |= is_numbered;
                call.takes_parts = call.is_listed && self.executor.session.is_replied_to();
                call.is_quick =
                    self.executor.is_resident() && shares_call(resolved) && pipeline::is_quick(resolved.spec);
                self.attempt(&call, resolved.spec.flags).await?
            } else {
                Attempt::Again
            };
            match attempt {
                Attempt::Replied(reply) => return Ok(Some(reply)),
                Attempt::Strayed => return Box::pin(self.run_strayed(resolved, args)).await.map(Some),
                // The shard has not failed.
                Attempt::Again if std::mem::take(&mut self.was_revoked) && !self.executor.connection.is_abandoned => {
                    continue;
                }
                Attempt::Again => {}
            }
            if blocked_at.is_none() && shard == 0 {
                held.get_or_insert_with(|| client.hold());
            }
            if let Err(error) = retries.wait(self.executor, shard).await? {
                return Ok(Some(self.error_reply(args, &error)));
            }
        }
    }

    /// Which shards run a command outside a transaction.
    fn plan(&self, resolved: &Resolved, args: &Args<'_>, footprint: &Footprint, map: &sharding::ShardMap) -> Plan {
        let dispatch = resolved.spec.route.dispatch;
        let is_simple = map.kinds().detached == 0 && dispatch != Dispatch::WrittenShards;
        if !self.executor.is_resident() || !(is_simple || dispatch == Dispatch::ClusterLeader) {
            plan(resolved, args, footprint, self.caller(), map)
        } else if self.is_away() && Site::of(resolved) == Site::Leader {
            Plan::One(0)
        } else {
            Plan::Main
        }
    }

    /// The shards in which the calls of this connection have written, if there are any.
    fn written_shards(&self) -> Option<&WrittenShards> {
        self.executor.routing.as_ref().map(|routing| &routing.written).filter(|written| !written.is_empty())
    }

    /// Whether WAIT covers a shard. If the connection's writes are not all known, it covers all shards.
    fn may_have_written(&self, share: keyspace::Share) -> bool {
        let written = self.written_shards();
        written.is_some_and(|written| written.covers(share))
            || (share.is_main && self.executor.session.written != journal::Position::ZERO)
            || (share.has_db(self.executor.session.db) && written.is_none())
            || self.executor.session.has_moved
    }

    fn caller(&self) -> Caller {
        Caller {
            db: self.executor.session.db,
            watches_remotely: self.executor.watches_remotely(),
            calls_main: self.executor.mode.calls_main(),
            has_written_in_calls: self.written_shards().is_some() || self.executor.session.has_moved,
            debugs: self.executor.session.debugs.is_some() && !self.executor.uses_whole_database(),
            follows_slots: self.redirects_to_slots(),
            spans_slots: self.spans_slots(),
        }
    }

    /// Whether the client finds the leader of each slot itself. CLUSTER SLOTS shows only database 0.
    ///
    /// A forwarded client has dialed another node. MOVED could name that very node, and the client would never get a reply.
    /// A client that sends SELECT is no cluster client, and its SCAN must cover every shard.
    fn redirects_to_slots(&self) -> bool {
        self.executor.origin == Origin::Resp
            && self.executor.session.db == DbId(0)
            && self.executor.session.hops == 0
            && !self.executor.session.has_selected
            && !self.executor.is_listed_by_leader()
            && readiness::has_cluster_mode(&self.executor.server.settings)
    }

    /// Whether a read of the whole database leaves a shard out. A cluster client asks every master, and combines the replies.
    fn skips(&self, shard: u32) -> bool {
        let me = self.executor.server.node.cluster.as_ref().map(|cluster| cluster.me().0);
        self.redirects_to_slots()
            && self.executor.server.router().leader_of(shard).is_some_and(|leader| Some(leader) != me)
    }

    /// The MOVED error for a cluster client that has asked the wrong node.
    fn moved(&self, shard: u32, footprint: &Footprint) -> Option<Error> {
        let (slot, _) =
            footprint.slots.filter(|_| shard != 0 && self.redirects_to_slots() && !self.executor.watches_remotely())?;
        let shards = self.executor.server.shards();
        if shards.server_of(shard).is_some_and(|server| !server.must_forward() || self.executor.session.readonly) {
            return None;
        }
        let (leader, view) = (self.executor.server.router().leader_of(shard)?, self.executor.cluster_view()?);
        let leader = view.member(leader).filter(|leader| leader.port != 0 && leader.id != view.me)?;
        Some(engine::refuse!("MOVED {slot} {}:{}", leader.host, leader.port))
    }

    /// Notes the keys that a tracking client is about to read. An invalidation that comes too early does no harm.
    fn remember_reads(&self, resolved: &Resolved, args: &Args<'_>) {
        let Some(caching) = self.executor.session.caching else { return };
        if resolved.spec.scope == Scope::Script && caching.caches() {
            let Executor { server, session, .. } = &*self.executor;
            server.clients.tracking().remember(session.id, keys_of(resolved, args).into_iter());
            // Only the leader learns which other keys it reads, so its reply must not stay in the cache.
            if self.may_use_undeclared_keys(resolved, args) {
                server.clients.tracking().invalidate_all_of(session.id);
            }
        }
        run::remember(self.executor.server.host(), &self.executor.session, resolved.spec, args);
    }

    /// Counts an error of the routing itself, and returns it as a reply.
    fn error_reply(&self, args: &Args<'_>, error: &Error) -> Vec<u8> {
        self.executor.server.statistics.refused(args, error.reply());
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.executor.session.protocol).error(error.reply());
        reply
    }
}
