//! Routes the commands of a client to the shards that have their keys (ADR 0042). The connection stays on this node.
//!
//! ```text
//! command ─► footprint ─► shard 0            as in a cluster with one shard
//!                      ├► one other shard    a call to its leader, on this node or another
//!                      ├► several slots      a transaction over their shards
//!                      ├► a whole database   sent to each shard, and the replies merged
//!                      └► a conflict         CROSSSLOT or CROSSSHARD
//! ```
//!
//! The crate [`routing`] makes the decisions.
//!
//! | file | contents |
//! |---|---|
//! | `route/calls.rs` | makes calls, and repeats those that were refused |
//! | `route/pipeline.rs` | sends the commands of a pipeline together |
//! | `route/scripts.rs` | sends a shard the scripts that it lacks |
//! | `route/several.rs` | commands for several shards |
//! | `route/across/` | transactions over several slots |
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
use engine::footprint::{Footprint, keys_of};
use engine::route::{Data, Dispatch, State};
use engine::run::{self, Moment, Resolved};
use engine::session::{PipelineWrites, ReplyMode};
use engine::{Error, Flags, Flow, Group, Scope};
use routing::plan::{Caller, Plan, plan};
use routing::written::WrittenShards;
use std::time::Instant;
use wire::args::Args;
use wire::reply::Reply;

mod hustdb;
mod messages;
mod pipeline;
mod requests;
mod scripts;
mod several;
mod streams;
mod transaction;

pub(super) use self::calls::NO_SHARD;
pub(super) use self::scripts::accept_scripts;

/// What an executor keeps between routed commands.
#[derive(Default)]
pub(super) struct Routing {
    pipeline: Pipeline,
    watch: Option<RemoteWatch>,
    /// The texts of the scripts that the connection has sent.
    scripts: Vec<Vec<u8>>,
    /// How many calls have written.
    pub(super) write_count: u64,
    written: WrittenShards,
    /// The answer to a call of the current command was lost.
    is_uncertain: bool,
    /// See [`Executor::limit_to_shard`].
    pub(super) limit: Option<keyspace::Share>,
}

impl Executor {
    /// Whether this executor may have to send commands to other shards.
    #[inline]
    pub(super) fn routes(&self) -> bool {
        (self.server.shards().is_sharded() || self.calls_main())
            && self.origin != Origin::Call
            && self.server.shard() == 0
            && !self.is_pinned
    }

    /// Notes that the following commands are not in one pipeline with the earlier ones.
    #[inline]
    pub(crate) fn begin_pipeline(&mut self) {
        self.session.pipeline_writes = PipelineWrites::None;
        self.earlier_writes = self.writes();
    }

    /// Whether a shard has written for an earlier command of this RESP pipeline.
    fn follows_write(&self) -> bool {
        let ((earlier_end, earlier_count), (end, count)) = (self.earlier_writes, self.writes());
        self.origin == Origin::Resp && (earlier_end < end || earlier_count < count)
    }

    /// Whether the connection watches keys in another shard.
    pub(super) fn watches_remotely(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| routing.watch.is_some())
    }

    /// Forgets the keys that the connection watches in another shard.
    pub(super) fn unwatch_remotely(&mut self) {
        self.routing.iter_mut().for_each(|routing| routing.watch = None);
    }

    /// Whether all data commands of this connection are routed, wherever shard 0 is.
    fn is_away(&self) -> bool {
        self.server.shards().kinds().is_detached(self.session.db) || self.watches_remotely() || self.calls_main()
    }

    /// The first look at a command in a cluster with several shards. Returns `None` if it can be tried in shard 0.
    pub(super) fn try_route(&mut self, resolved: &Resolved, args: &Args<'_>) -> Option<Progress> {
        if resolved.spec.group == Group::Scripting {
            self.note_script(resolved, args);
        }
        if !self.is_away() {
            let is_about_scripts = resolved.spec.group == Group::Scripting && resolved.spec.scope != Scope::Script;
            return (is_about_scripts
                || resolved.spec.route.state == State::Tracking
                || resolved.spec.route.dispatch == Dispatch::WrittenShards)
                .then_some(Progress::NotBegun);
        }
        Some(if self.try_pipeline(resolved, args) { Progress::Finished } else { Progress::NotBegun })
    }

    /// Runs a command that is not only for shard 0, and appends its reply. Returns `None` if it is only for shard 0 after all.
    pub(super) async fn route(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        moment: &mut Moment,
        transport: &mut dyn Transport,
    ) -> Result<Option<Flow>, End> {
        if matches!(resolved.spec.route.state, State::Tracking | State::ShardSubscriptions)
            && let Some(flow) = Box::pin(self.route_messages(resolved, args, moment, transport)).await?
        {
            return Ok(Some(flow));
        }
        let (spec, is_away) = (resolved.spec, self.is_away());
        let is_open = self.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
        let is_exec = is_open && spec.scope == Scope::Queued;
        // A bucket's policy may permit a command on blobs, so the leader checks the permissions.
        let is_for_leader = self.calls_main() && Footprint::of(resolved, args, self.session.db).needs_main;
        let is_refused = !(is_for_leader || engine::acl::may_run(&self.session, *resolved, args))
            || !self.session.is_authenticated
            || self.session.monitors
            || self.session.only_listens();
        let is_for_connection =
            is_open || matches!(spec.route.state, State::Transaction | State::Unwatch | State::Reset);
        if is_refused || (is_for_connection && !is_exec) {
            // A bucket's policy may still permit a command on blobs. Then it must pass the usual checks of shard 0.
            let footprint = Footprint::of(resolved, args, self.session.db);
            let uses_data = footprint != Footprint::default() && !footprint.needs_main;
            let is_local = is_away && (!is_refused || is_open || uses_data);
            return Ok(if is_local { self.run_without_data(resolved, args, moment) } else { None });
        }
        let is_held = self.session.flags_of(spec).is_held();
        if self.server.clients.is_pausing()
            && !self.ignores_pause
            && !spec.flags.has(Flags::UNPAUSED)
            && (is_away || is_exec || Footprint::of(resolved, args, self.session.db).is_everywhere)
        {
            self.wait_for_unpause(is_held, transport).await?;
        }
        let follows_write = self.follows_write();
        self.routing.iter_mut().for_each(|routing| routing.is_uncertain = false);
        let reply = if is_exec {
            self.route_exec(resolved, transport).await
        } else {
            self.dispatch(resolved, args, transport).await
        };
        let reply = match reply {
            Err(End::Io) if follows_write && self.routing.get_or_insert_default().is_uncertain => {
                Some(self.error_reply(args, &UNCERTAIN))
            }
            reply => reply?,
        };
        self.routing.iter_mut().for_each(|routing| routing.is_uncertain = false);
        let Some(reply) = reply else { return Ok(None) };
        if self.session.caching.is_some() {
            self.session.forget_caching();
        }
        self.client.begin_command(resolved.number());
        self.client.end_command(env::monotonic_ns());
        if matches!(self.session.reply_mode, ReplyMode::On) {
            self.out.extend_from_slice(&reply);
        }
        self.has_reached_level = true;
        self.refresh_clock(moment);
        Ok(Some(Flow::Done))
    }

    /// Runs a command that is queued or refused, or that only changes the connection. It needs no leader.
    fn run_without_data(&mut self, resolved: &Resolved, args: &Args<'_>, moment: &Moment) -> Option<Flow> {
        let was_open = self.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
        // Its handler would need the keys.
        if was_open
            && resolved.spec.route.dispatch == Dispatch::Watch
            && engine::acl::may_run(&self.session, *resolved, args)
        {
            let reply = self.error_reply(args, &Error::text("ERR WATCH inside MULTI is not allowed"));
            self.out.extend_from_slice(&reply);
            return Some(Flow::Done);
        }
        // The shard that runs the transaction checks its own memory and disk.
        let flow = self.try_run(resolved, args, &Moment { refuse_growth: None, ..*moment }).ok();
        let is_open = self.session.transaction.as_ref().is_some_and(|transaction| transaction.is_open());
        let may_run = engine::acl::may_run(&self.session, *resolved, args);
        if !is_open && (was_open || (may_run && matches!(resolved.spec.route.state, State::Unwatch | State::Reset))) {
            self.unwatch_remotely();
        }
        flow
    }

    /// The reply to a command outside a transaction. `None` if it is only for shard 0.
    async fn dispatch(
        &mut self,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Option<Vec<u8>>, End> {
        let (footprint, mut retries) = (Footprint::of(resolved, args, self.session.db), Retries::new(self));
        let (route, mut last_ids) = (resolved.spec.route, LastIds::of(resolved, args));
        let blocked_at = (resolved.spec.flags.has(Flags::BLOCKING) && self.server.has_receipts()).then(Instant::now);
        loop {
            let (map, attempt);
            map = self.server.shards().map();
            let shard = match plan(resolved, args, &footprint, self.caller(), &map) {
                Plan::Main => return Ok(None),
                Plan::Refused(error) => return Ok(Some(self.error_reply(args, &error))),
                Plan::Divided(db) => return self.divide(db, resolved, args, transport).await.map(Some),
                Plan::Each(db, merge) => return self.ask_each(db, merge, resolved, args, transport).await.map(Some),
                Plan::Scan(db, cursor) => return self.scan(db, cursor, resolved, args, transport).await.map(Some),
                Plan::Items(db) => return self.list_items(db, resolved, args, transport).await.map(Some),
                Plan::One(shard) => self.shard_of_channel(resolved, args).unwrap_or(shard),
                Plan::Across(db) if route.dispatch == Dispatch::Watch => map.shard_of(&footprint, db),
                Plan::Across(db) => return Box::pin(self.run_across(db, resolved, args, transport)).await.map(Some),
            };
            // Redis never redirects CLUSTER COUNTKEYSINSLOT or GETKEYSINSLOT.
            if let Some(moved) = self.moved(shard, &footprint).filter(|_| !matches!(route.data, Data::Slot { .. })) {
                return Ok(Some(self.error_reply(args, &moved)));
            }
            if route.dispatch == Dispatch::Watch {
                return self.watch(&footprint, resolved, args, transport).await.map(Some);
            }
            attempt = if self.resolve_last_ids(&mut last_ids, args, transport).await?.is_ok() {
                self.remember_reads(resolved, args);
                let mut call = self.call_with(shard, resolved, last_ids.replace(args).skip(1));
                call.waited_ms = blocked_at.map_or(0, |at| at.elapsed().as_millis() as u64);
                self.attempt(&call, resolved.spec.flags, transport).await?
            } else {
                Attempt::Again
            };
            match attempt {
                Attempt::Replied(reply) => return Ok(Some(reply)),
                Attempt::Again => {}
            }
            if let Err(error) = retries.wait(self, shard).await? {
                return Ok(Some(self.error_reply(args, &error)));
            }
        }
    }

    /// The shards in which the calls of this connection have written, if there are any.
    fn written_shards(&self) -> Option<&WrittenShards> {
        self.routing.as_ref().map(|routing| &routing.written).filter(|written| !written.is_empty())
    }

    /// Whether WAIT covers a shard. If the connection's writes are not all known, it covers all shards.
    fn may_have_written(&self, share: keyspace::Share) -> bool {
        let written = self.written_shards();
        written.is_some_and(|written| written.covers(share))
            || (share.is_main && self.session.written != journal::Position::ZERO)
            || (share.has_db(self.session.db) && written.is_none())
            || self.session.has_moved
    }

    fn caller(&self) -> Caller {
        Caller {
            db: self.session.db,
            watches_remotely: self.watches_remotely(),
            calls_main: self.calls_main(),
            has_written_in_calls: self.written_shards().is_some() || self.session.has_moved,
            debugs: self.session.debugs.is_some(),
            follows_slots: self.redirects_to_slots(),
            spans_slots: self.spans_slots(),
        }
    }

    /// Whether the client finds the leader of each slot itself. CLUSTER SLOTS shows only database 0.
    ///
    /// A forwarded client has dialed another node. MOVED could name that very node, and the client would never get a reply.
    /// A client that sends SELECT is no cluster client, and its SCAN must cover every shard.
    fn redirects_to_slots(&self) -> bool {
        self.origin == Origin::Resp
            && self.session.db == DbId(0)
            && self.session.hops == 0
            && !self.session.has_selected
            && readiness::has_cluster_mode(&self.server.settings)
    }

    /// Whether a read of the whole database leaves a shard out. A cluster client asks every master, and combines the replies.
    fn skips(&self, shard: u32) -> bool {
        let me = self.server.node.cluster.as_ref().map(|cluster| cluster.me().0);
        self.redirects_to_slots() && self.server.router().leader_of(shard).is_some_and(|leader| Some(leader) != me)
    }

    /// The MOVED error for a cluster client that has asked the wrong node.
    fn moved(&self, shard: u32, footprint: &Footprint) -> Option<Error> {
        let (slot, _) = footprint.slots.filter(|_| self.redirects_to_slots() && !self.watches_remotely())?;
        let shards = self.server.shards();
        if shards.server_of(shard).is_some_and(|server| !server.must_forward() || self.session.readonly) {
            return None;
        }
        let (leader, view) = (self.server.router().leader_of(shard)?, self.server.host().cluster()?);
        let leader = view.member(leader).filter(|leader| leader.port != 0 && leader.id != view.me)?;
        Some(engine::refuse!("MOVED {slot} {}:{}", leader.host, leader.port))
    }

    /// Notes the keys that a tracking client is about to read. An invalidation that comes too early does no harm.
    fn remember_reads(&self, resolved: &Resolved, args: &Args<'_>) {
        let Some(caching) = self.session.caching else { return };
        if resolved.spec.scope == Scope::Script && caching.caches() {
            self.server.clients.tracking().remember(self.session.id, keys_of(resolved, args).into_iter());
        }
        run::remember(self.server.host(), &self.session, resolved.spec, args);
    }

    /// Counts an error of the routing itself, and returns it as a reply.
    fn error_reply(&self, args: &Args<'_>, error: &Error) -> Vec<u8> {
        self.server.statistics.refused(args, error.reply());
        let mut reply = Vec::new();
        Reply::new(&mut reply, self.session.protocol).error(error.reply());
        reply
    }
}
