//! Runs a call: commands that a client's node has sent to this replica of a shard.
//!
//! | file | contents |
//! |---|---|
//! | `callee/batch.rs` | the calls that another node has sent together share a task and a wait at the gate |
//! | `callee/caller.rs` | sends the answer, or a large one in parts |
//!
//! # Invariants
//! - The commands run as the client's user, with the permissions that this node knows. Each call begins with a new session.
//! - No reply is returned before it has passed this shard's gate.

mod batch;
mod caller;

pub use self::batch::{Arrived, run_batch};

use self::caller::Caller;
use super::route::accept_scripts;
use super::{Executor, Origin, Progress, root};
use crate::Server;
use crate::shards::Watched;
use crate::socket::End;
use base::Reader;
use engine::acl::{Account, Users};
use engine::elements::add_reads;
use engine::receipts::Receipts;
use engine::route::State;
use engine::run::{Resolved, resolve_internal};
use engine::session::S3Request;
use engine::{Flags, Scope, Session, table};
use journal::Position;
use keyspace::read_ahead::ReadAhead;
use net::future::BoxFuture;
use placement::NodeId;
use routing::call::{Answer, Call, Outcome, S3Context, Watch};
use routing::site::publishes;
use sharding::transactions::Kind;
use std::sync::Arc;
use wire::args::Ranges;
use wire::reply::Protocol;
use wire::reply_memory::ReplyMemory;

/// Once the replies have this many bytes, the remaining commands are left for another call.
const REPLIES_BYTES_MAX: usize = 256 << 10;
const UNKNOWN_USER: &str = "NOPERM the user of this connection is not known on the node that has the keys";

/// The connection on which a call has arrived. The default stands for the calls of this node.
#[derive(Clone, Copy, Default)]
pub struct Link {
    /// Other connections of this process have other numbers.
    pub number: u64,
    /// The node at its other end, if that has named itself.
    pub node: Option<NodeId>,
}

/// Runs a call of this node. It stops waiting for keys or locks when `cancel` is ready.
pub fn run_call<'c>(
    server: Arc<Server>,
    call: &'c Call,
    receipts: Option<Box<Receipts>>,
    cancel: BoxFuture<'c, ()>,
) -> BoxFuture<'c, Answer> {
    Box::pin(async move {
        let mut callee = Callee::new(server, call, Link::default(), Caller::local(cancel));
        callee.run(call, receipts).await;
        callee.pass_gate().await;
        callee.caller.take_answer(&mut callee.executor)
    })
}

/// The user that [`Call::user`] names.
fn find_user(users: &Users, name: &[u8]) -> Option<Arc<Account>> {
    match name {
        [] => Some(Arc::clone(root())),
        name if name == users.default().name() => Some(Arc::clone(users.default())),
        name => users.find(name.trim_ascii()),
    }
}

/// A call that is being served.
struct Callee<'c> {
    executor: Executor,
    caller: Caller<'c>,
    link: Link,
    ranges: Ranges,
}

impl<'c> Callee<'c> {
    fn new(server: Arc<Server>, call: &Call, link: Link, caller: Caller<'c>) -> Callee<'c> {
        assert!(server.shard() == call.shard, "a call runs in the shard that it names");
        let remote =
            if call.is_listed && link.number != 0 { server.shards().remote_clients.find(call.client) } else { None };
        let client = match &remote {
            Some(remote) => Arc::clone(&remote.client),
            None => server.clients.unregistered_at(call.client, &call.address),
        };
        let session = Session::new(call.client, server.host().users());
        let mut executor = Executor::with(server, client, session, Origin::Call);
        executor.connection.admission.ends_with_kill = remote.as_ref().is_some_and(|remote| remote.is_resp);
        executor.connection.remote = remote;
        Callee { executor, caller, link, ranges: Ranges::new() }
    }

    /// Gives the session the user and the modes of the call. Returns false if the user is unknown.
    fn log_in(&mut self, call: &Call) -> bool {
        let executor = &mut self.executor;
        let (session, users) = (&mut executor.session, executor.server.host().users());
        session.db = call.db;
        let Some(user) = find_user(users, &call.user) else { return false };
        match &executor.connection.remote {
            Some(remote) if remote.is_resp && call.takes_parts => {
                session.takes_string_slices = true;
                executor.scratch.memory = ReplyMemory::new(executor.client.memory().reservation(), 0);
            }
            Some(_) => {}
            None => {
                executor.client.memory().set_user(Some(user.name()));
                executor.client.memory().set_exempt(call.user.is_empty());
                session.address = (call.shard == 0).then(|| call.address.as_str().into());
            }
        }
        let is_sent_whole = self.link.number != 0 && !(call.takes_parts && executor.connection.remote.is_some());
        executor.scratch.memory.receiver_bytes_max =
            call.reply_bytes_max.filter(|_| is_sent_whole || call.step.is_some());
        session.user = user;
        session.is_authenticated = true;
        session.s3_request = call.s3_request.clone().map(|S3Context { operation, id, user }| {
            Box::new(S3Request { user: user.and_then(|name| find_user(users, &name)), operation, id })
        });
        session.level = call.level;
        session.readonly = call.reads_anywhere;
        session.no_touch = call.no_touch;
        session.imports = call.imports;
        session.is_primary = call.is_primary;
        session.is_exact = call.is_exact;
        session.is_secure = call.is_secure;
        // The call of an earlier release does not name it.
        let listed_name =
            executor.connection.remote.as_ref().map(|remote| if remote.is_resp { "resp" } else { "http" });
        session.protocol_name = call.protocol_name.or(listed_name).unwrap_or("unknown");
        session.expected_share = call.expected_share;
        session.probes = call.probes;
        session.copied_subscriptions = call.subscriptions.as_deref().cloned().map(Box::new);
        session.may_stray = call.may_stray;
        session.debugs = call.debugs.then_some(engine::DebugMode::Apart);
        session.protocol = if call.is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        session.ignores_database_quota = call.ignores_quota || call.ignores_memory_limit;
        executor.connection.ignores_memory_limit = call.ignores_memory_limit;
        executor.command.waited_ms = call.waited_ms;
        true
    }

    /// Runs the commands. Their replies have not passed the gate yet.
    async fn run(&mut self, call: &Call, receipts: Option<Box<Receipts>>) {
        #[cfg(debug_assertions)]
        self.executor.server.reach(call.client, call.shard, || net::faults::Step::Receive(call.describe())).await;
        self.caller.begin(call, &mut self.executor);
        assert!(self.executor.out.is_empty() && self.caller.ends.is_empty(), "a call gets no reply of another");
        self.executor.session.receipts = receipts;
        let commands = match self.admit(call) {
            Ok(commands) => commands,
            Err(outcome) => return self.caller.outcome = outcome,
        };
        // It has arrived, so it cannot be refused. But this node's own clients must leave room for it.
        let _request_memory =
            (self.executor.connection.remote.is_some() && budget::UNCOUNTED_BYTES_MAX < commands.len()).then(|| {
                let mut memory = self.executor.client.memory().reservation();
                memory.force(commands.len());
                memory
            });
        // The other steps change nothing, or end a transaction that is decided.
        let is_decision = call.step.as_ref().is_some_and(|step| step.request.kind == Kind::Run);
        self.caller.outcome = if is_decision && self.caller.is_canceled() {
            Outcome::Refused
        } else if let Some(step) = &call.step {
            let mut ends = Vec::new();
            let served = self.executor.serve_step((step, commands), self.link.node, &mut ends, &mut self.caller);
            let outcome = Box::pin(served).await;
            self.caller.ends = ends;
            outcome
        } else {
            self.run_commands(call, commands).await
        };
        // A client that tracks keys gets the invalidations for its own writes together with their replies, from any shard.
        let awaits_notifications = call.is_tracked || self.executor.awaits_notifications();
        let Executor { server, session, request, .. } = &mut self.executor;
        session.subscription_count = 0;
        session.has_unsent_messages |= awaits_notifications && self.caller.has_written(session);
        if let (Watch::Begin(token) | Watch::Continue(token), Some(transaction)) =
            (call.watch, session.transaction.take())
            && !transaction.is_open()
        {
            let watched =
                Watched { transaction, server: Arc::downgrade(server), epoch: request.epoch, link: self.link.number };
            server.shards().watches.lock().insert(token, watched);
        }
    }

    /// Prepares the session, and returns the commands. The error is the outcome if none may run.
    fn admit<'a>(&mut self, call: &'a Call) -> Result<&'a [u8], Outcome> {
        if self.executor.client.was_killed() {
            return Err(Outcome::Closes);
        }
        if !self.log_in(call) {
            self.executor.reply_error(UNKNOWN_USER);
            self.caller.ends.push(self.executor.out.len());
            // A transaction needs more replies, and the client's node is about to close its connection anyway.
            return Err(if call.joins_transactions { Outcome::Closes } else { Outcome::Ran });
        }
        let Executor { server, session, request, out, .. } = &mut self.executor;
        if call.is_tracked {
            server.note_tracked();
        }
        let accepted = if call.is_quick { Ok(&call.commands[..]) } else { accept_scripts(server, call) };
        let commands = accepted.map_err(|names| {
            *out = names;
            Outcome::NoScript
        })?;
        if let Watch::Continue(token) = call.watch {
            session.transaction = Some(server.take_watched(token, request.epoch).ok_or(Outcome::WatchLost)?);
        }
        Ok(commands)
    }

    async fn run_commands(&mut self, call: &Call, commands: &[u8]) -> Outcome {
        let Callee { executor, caller, ranges, link } = self;
        let mut reader = Reader::new(commands);
        let mut moment = executor.moment();
        let mut has_read_ahead = false;
        let mut previous: Option<Resolved> = None;
        let takes_parts = call.takes_parts && executor.connection.remote.is_some();
        let mut large = call.large.as_deref();
        loop {
            let (args, resolved) = if !reader.is_empty() {
                let Ok(command) = Call::read_command(&mut reader, ranges) else { return Outcome::Unknown };
                let args = ranges.args(command);
                let repeated = previous
                    .filter(|row| args.at(0).eq_ignore_ascii_case(row.row.spec.name.as_bytes()) && row.fits(&args));
                (args, repeated.map_or_else(|| resolve_internal(table(), &args), Ok))
            } else if let Some(large) = large.take() {
                executor.lend(Some(&large.buffer));
                (large.args(), Ok(large.resolved))
            } else {
                break;
            };
            previous = resolved.as_ref().ok().copied();
            let was_open = executor.is_in_transaction();
            // A blocking command is canceled as soon as its client half-closes, but still takes what is there.
            if previous.is_some_and(|row| row.spec.flags.has(Flags::BLOCKING)) {
                executor.session.client_node = link.node.map(|node| executor.server.router().monitor_node(node));
            } else if !was_open && caller.is_canceled() {
                return Outcome::Refused;
            }
            let opens = !was_open && previous.is_some_and(|row| row.spec.route.state == State::Transaction);
            let may_write = opens || previous.is_some_and(|row| row.spec.flags.is_held());
            if !was_open && (caller.has_sent_parts() || executor.is_full(may_write)) {
                break;
            }
            // A receipt cannot have a reply that is kept apart.
            executor.scratch.apart.want(takes_parts && !may_write);
            let is_numbered = call.first_message != 0 && previous.is_some_and(|row| publishes(row.spec));
            executor.session.message_number =
                if is_numbered { call.first_message + caller.ends.len() as u64 } else { 0 };
            let written_before = executor.session.written;
            let progress = executor.try_execute(&args, &resolved, &mut moment);
            if !matches!(progress, Progress::Finished) {
                if progress.needs_disk() && !std::mem::replace(&mut has_read_ahead, true) {
                    executor.read_ahead(reader.clone());
                }
                match executor.finish_boxed(progress, args, &resolved, &mut moment, caller).await {
                    Ok(None) => {}
                    Ok(Some(_)) if executor.connection.remote.is_some() => {
                        caller.ends.push(executor.out.len());
                        return Outcome::Closes;
                    }
                    Err(End::Strayed) => {
                        // The transaction over several slots that follows depends on the same watched keys.
                        executor.session.transaction.iter_mut().for_each(|transaction| transaction.unqueue());
                        return Outcome::Strayed;
                    }
                    Err(End::NotLeader | End::Canceled) => return Outcome::Refused,
                    Err(End::Closed) => return Outcome::Canceled,
                    Ok(Some(_)) | Err(_) => return Outcome::Unknown,
                }
            }
            // A script must not publish twice.
            if call.shares_reply_memory
                && std::mem::take(&mut executor.scratch.memory.has_exceeded_receiver)
                && executor.has_failed_without_effect(caller.ends.last().copied().unwrap_or(0), written_before)
                && !(executor.session.has_unsent_messages && previous.is_none_or(|row| row.spec.scope != Scope::Keys))
            {
                return Outcome::TooLarge;
            }
            if call.joins_transactions {
                if previous.is_some_and(|row| row.spec.scope == Scope::Queued) {
                    executor.session.transaction = None;
                } else if executor.is_in_transaction() {
                    continue;
                } else if opens {
                    let start = caller.ends.last().copied().unwrap_or(0);
                    refuse_transaction(&mut reader, ranges, &mut executor.out, start);
                }
            }
            caller.ends.push(executor.out.len());
            match &mut executor.session.receipts {
                Some(receipts) if call.is_transaction => receipts.skip_replies(executor.out.len()),
                Some(receipts) => receipts.add_reply(executor.out.len()),
                None => {}
            }
            // If MULTI was refused, the following commands would run one by one.
            if call.is_transaction && !executor.is_in_transaction() {
                break;
            }
        }
        Outcome::Ran
    }

    /// Waits until the replies may be sent. If they never may, the outcome becomes unknown.
    async fn pass_gate(&mut self) {
        if !self.caller.ends.is_empty() && self.executor.pass_gate().await.is_err() {
            self.caller.outcome = Outcome::Unknown;
        }
    }
}

/// Skips the commands up to EXEC, after their MULTI was refused. Each gets that error, which is in `out` from `start` on.
fn refuse_transaction(commands: &mut Reader<'_>, ranges: &mut Ranges, out: &mut Vec<u8>, start: usize) {
    let error = start..out.len();
    while let Ok(command) = Call::read_command(commands, ranges) {
        out.extend_from_within(error.clone());
        if resolve_internal(table(), &ranges.args(command)).is_ok_and(|row| row.spec.scope == Scope::Queued) {
            return;
        }
    }
}

impl Executor {
    /// Whether the next command is left for another call.
    fn is_full(&self, may_write: bool) -> bool {
        REPLIES_BYTES_MAX <= self.out.len()
            || self.scratch.apart.bytes() != 0
            || (self.server.clients.is_pausing()
                && self.connection.remote.is_some()
                && !self.out.is_empty()
                && may_write)
            || (may_write && self.session.receipts.as_deref().is_some_and(Receipts::is_crowded))
    }

    /// Whether the last command, whose reply begins at `start`, has replied with an error and written nothing.
    fn has_failed_without_effect(&self, start: usize, written_before: Position) -> bool {
        self.out.get(start) == Some(&b'-') && self.session.written == written_before
    }

    /// Starts the disk reads for the remaining commands of a call.
    fn read_ahead(&self, mut commands: Reader<'_>) {
        let (mut reads, mut ranges) = (ReadAhead::new(&self.server.node.keyspace), Ranges::new());
        while let Ok(command) = Call::read_command(&mut commands, &mut ranges) {
            let args = ranges.args(command);
            if let Ok(resolved) = resolve_internal(table(), &args) {
                add_reads(&mut reads, self.session.db, resolved.spec, &args);
            }
        }
        reads.start(&self.server.node.journal);
    }
}
