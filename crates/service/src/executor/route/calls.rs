//! Makes the calls of a client, and decides how long those that were refused are repeated.

use super::Dispatcher;
use super::scripts::call_with_scripts;
use crate::Server;
use crate::executor::{Executor, NO_LEADER, Origin, root};
use crate::shards::LEADER_WAIT_MAX;
use crate::socket::End;
use clients::Client;
use clients::sent_writes::SentWrite;
use clients::statistics::Counter;
use engine::acl::Account;
use engine::host::Unblock;
use engine::level::Level;
use engine::receipts::leaves_receipt;
use engine::run::Resolved;
use engine::{Error, Flags, Scope};
use futures_util::FutureExt;
use futures_util::future::join_all;
use keyspace::Needs;
use net::future::BoxFuture;
use net::rpc::ParkedAnswer;
use placement::NodeId;
use routing::call::{Answer, Call, Failure, Outcome, S3Context, spelling};
use routing::large::LargeCommand;
use routing::site::{is_repeatable, publishes};
use sharding::transactions::Kind;
use std::future::pending;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use wire::args::Args;
use wire::reply::{Protocol, Reply};

/// The wait for the leader of a shard that has been without one for a while.
const DOWN_WAIT_MAX: Duration = Duration::from_millis(500);
/// Longest pause before a refused call is repeated. A new map or leader ends it earlier.
const RETRY_AFTER: Duration = Duration::from_millis(20);
/// A call that was refused after this long has been blocked. Its wait for a leader begins anew.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// [`Call::commands`] is in the call, and in its frame.
pub(super) const COPY_COUNT: usize = 2;
/// The shard of a client that waits for a call. No loss of leadership on this node closes it.
pub(in crate::executor) const NO_SHARD: u32 = u32::MAX;

/// The reply to a write whose outcome is unknown. If its connection ended instead, the client would repeat the other commands
/// of its pipeline, too.
pub(super) const UNCERTAIN: Error =
    Error::text("UNCERTAIN the command may or may not have run, because the leader of its shard has changed or failed");

/// The result of one call.
pub(super) type Called = Result<(NodeId, Answer), Failure>;

/// The result of a call with one command or transaction.
pub(super) enum Attempt {
    Replied(Vec<u8>),
    /// It did not run, or only reads.
    Again,
    /// It has changed nothing, and must run as a transaction over several slots.
    Strayed,
}

/// The repetitions of one command.
pub(super) struct Retries {
    changes: watch::Receiver<()>,
    /// The first and the last failure.
    failed: Option<(Instant, Instant)>,
}

impl Retries {
    /// Call this before the first attempt, so that no change is missed.
    pub(super) fn new(executor: &Executor) -> Retries {
        Retries { changes: executor.server.shards().subscribe(), failed: None }
    }

    /// Whether the attempts have failed for at least this long.
    pub(super) fn has_failed_for(&self, time: Duration) -> bool {
        self.failed.is_some_and(|(first, last)| time <= first.elapsed() && last.elapsed() < BLOCKED_AFTER)
    }

    /// The error for a shard for which no more attempts are made.
    pub(super) fn exhausted(&self, executor: &Executor, shard: u32) -> Option<Error> {
        if executor.connection.is_abandoned {
            Some(executor.abandonment_error())
        } else {
            self.timed_out(executor, shard)
        }
    }

    /// The error for a shard that has had no leader for too long.
    pub(super) fn timed_out(&self, executor: &Executor, shard: u32) -> Option<Error> {
        let shards = executor.server.shards();
        if executor.routing.as_ref().is_some_and(|routing| routing.shards_without_room.contains(&shard)) {
            return self.has_failed_for(LEADER_WAIT_MAX).then_some(engine::room::EXHAUSTED);
        }
        if shard == 0 && executor.uses_whole_database() {
            return self.has_failed_for(LEADER_WAIT_MAX).then_some(Error::text(NO_LEADER));
        }
        if !self.has_failed_for(if executor.server.router().is_down(shard) { DOWN_WAIT_MAX } else { LEADER_WAIT_MAX }) {
            return None;
        }
        let keys = match shards.map().share_of(shard).filter(|share| !share.is_main) {
            Some(share) if share.is_spread => {
                format!(" (slots {} to {} of database {})", share.first, share.end - 1, share.db().0)
            }
            Some(share) => format!(" (database {})", share.db().0),
            None => String::new(),
        };
        Some(engine::refuse!(
            "CLUSTERDOWN shard {shard}{keys} has no leader: a majority of its replicas must run and reach each other"
        ))
    }

    /// Waits before the next attempt.
    pub(super) async fn pause(&mut self, executor: &mut Executor) -> Result<(), End> {
        let now = Instant::now();
        let first = self.failed.filter(|(_, last)| last.elapsed() < BLOCKED_AFTER).map_or(now, |(first, _)| first);
        self.failed = Some((first, now));
        let _ = timeout(RETRY_AFTER, self.changes.changed()).await; // Either ends the pause.
        if executor.client.is_overdue() {
            // Other commands of its pipeline may have run, and need their replies.
            executor.refuse_further_commands();
        } else if executor.client.was_killed() {
            return Err(End::Killed);
        }
        Ok(())
    }

    /// As [`Retries::pause`]. The inner error is the reply if no more attempts are made.
    pub(super) async fn wait(&mut self, executor: &mut Executor, shard: u32) -> Result<Result<(), Error>, End> {
        self.pause(executor).await?;
        Ok(self.exhausted(executor, shard).map_or(Ok(()), Err))
    }
}

/// Whether a command with these flags may run twice.
pub(super) fn only_reads(flags: Flags) -> bool {
    flags.has(Flags::READONLY) && !flags.is_held()
}

/// Whether a call is canceled if its client gives up: one that may write, or for which the leader lists the client. `Apply` follows
/// the decision of a transaction.
fn is_cancelable(call: &Call) -> bool {
    (call.leaves_receipts || call.is_listed) && call.step.as_ref().is_none_or(|step| step.request.kind != Kind::Apply)
}

/// Ready when a call that does not block is to be canceled. `abandoned` is ready when its client has given up. The
/// call itself polls it, because a call to this node blocks the client's task while it waits for a partition.
pub(super) fn cancel_of<'a>(call: &Call, abandoned: impl Future<Output = ()> + Send + 'a) -> BoxFuture<'a, ()> {
    if is_cancelable(call) { Box::pin(abandoned) } else { Box::pin(pending()) }
}

/// Returns when `sent` is revoked, or `other` is ready.
async fn revoked_or(sent: Option<&SentWrite>, other: impl Future<Output = ()>) {
    let revoked = async {
        match sent {
            Some(sent) => sent.revoked().await,
            None => pending().await,
        }
    };
    tokio::select! {
        biased;
        () = revoked => {}
        () = other => {}
    }
}

/// Waits for the answers to calls, unless the client is killed. CLIENT KILL needs the outcome of a write, so that is still awaited.
async fn await_answers<T>(
    client: &Client,
    sent: Option<&SentWrite>,
    mut called: Pin<&mut impl Future<Output = T>>,
) -> Result<T, End> {
    match client.unless_aborted(called.as_mut()).await {
        Some(called) => Ok(called),
        None if sent.is_some_and(SentWrite::is_revoked) => {
            Box::pin(timeout(LEADER_WAIT_MAX, called)).await.map_err(|_| End::Killed)
        }
        None => Err(End::Killed),
    }
}

/// A user as [`Call::user`] names it.
fn name_of(user: &Arc<Account>) -> &[u8] {
    match user.name() {
        _ if Arc::ptr_eq(user, root()) => b"",
        [] => b" ",
        name => name,
    }
}

impl Dispatcher<'_> {
    /// Returns an empty call for this client. `flags` are those of the commands that will be added.
    pub(super) fn new_call(&self, shard: u32, flags: Flags) -> Call {
        let mut call = Call { shard, ..Call::default() };
        self.describe_session(&mut call, flags);
        call
    }

    /// Sets the fields of a call that depend on the session, and on the flags of its commands.
    pub(super) fn describe_session(&self, call: &mut Call, flags: Flags) {
        let session = &self.executor.session;
        call.client = session.id;
        self.executor.client.address().clone_into(&mut call.address);
        name_of(&session.user).clone_into(&mut call.user);
        call.s3_request = session.s3_request.as_ref().map(|request| S3Context {
            operation: request.operation.clone(),
            id: request.id.clone(),
            user: request.user.as_ref().map(|user| name_of(user).to_vec()),
        });
        call.db = session.db;
        call.level = session.level;
        call.wants_term = session.level == Level::One;
        call.is_resp3 = session.protocol == Protocol::Resp3;
        call.no_touch = session.no_touch;
        call.imports = session.imports;
        call.is_primary = session.is_primary;
        call.is_exact = session.is_exact;
        call.is_secure = session.is_secure;
        call.protocol_name = Some(session.protocol_name);
        call.debugs = session.debugs.is_some() && self.executor.is_resident();
        call.ignores_memory_limit = self.executor.connection.ignores_memory_limit;
        call.ignores_quota = session.ignores_database_quota;
        call.is_listed = call.shard == 0 && self.executor.is_listed_by_leader();
        call.is_tracked = session.caching.is_some();
        // Only leaders report changes.
        call.reads_anywhere = session.needs(flags) == Needs::AnyNode
            && !call.is_tracked
            && !call.is_listed
            && self.executor.command.waited_ms == 0;
        call.is_repeatable = only_reads(flags);
        call.may_block = flags.has(Flags::BLOCKING);
        // A reply is in the answer and in the output. Other protocols translate it, too.
        let copy_count = if self.executor.origin == Origin::Resp { 2 } else { 3 };
        call.reply_bytes_max = self.executor.server.answer_room_bytes().map(|bytes| bytes / copy_count);
    }

    /// A call with one command. `args` are those after its name.
    pub(super) fn call_with<'a>(
        &self,
        shard: u32,
        resolved: &Resolved,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) -> Call {
        let mut call = self.call_for(shard, resolved);
        Call::put_command(&mut call.commands, resolved.row.spec.name, args);
        call
    }

    /// A call with the command that the client has sent. A large one is not copied.
    pub(super) fn call_of(&self, shard: u32, resolved: &Resolved, args: &Args<'_>) -> Call {
        let mut call = self.call_for(shard, resolved);
        call.large = LargeCommand::new(resolved, args, self.executor.scratch.source.as_ref());
        if call.large.is_none() {
            Call::put_command(&mut call.commands, spelling(resolved, args), args.skip(1).iter());
        }
        call
    }

    /// Counts the memory that calls need besides the client's input. That is not refused, because the input was accepted.
    fn count_copies(&self, calls: &[Call]) -> Option<budget::Reservation> {
        // The copies of a transaction were counted when its commands were queued, or when it began.
        let counted = calls.iter().filter(|call| !call.is_transaction && call.step.is_none());
        let bytes_of = |call: &Call| {
            COPY_COUNT * call.commands.len() + call.large.as_deref().map_or(0, LargeCommand::positions_bytes)
        };
        self.count_bytes(counted.map(bytes_of).sum())
    }

    pub(super) fn count_bytes(&self, bytes: usize) -> Option<budget::Reservation> {
        (budget::UNCOUNTED_BYTES_MAX < bytes).then(|| {
            let mut memory = self.executor.client.memory().reservation();
            memory.force(bytes);
            memory
        })
    }

    /// An empty call for one command.
    fn call_for(&self, shard: u32, resolved: &Resolved) -> Call {
        let mut call = self.new_call(shard, resolved.spec.flags);
        call.leaves_receipts = leaves_receipt(resolved.spec);
        call.may_stray = resolved.spec.scope == Scope::Script && self.lets_scripts_stray();
        call.is_repeatable |= self.executor.is_resident() && is_repeatable(resolved.spec) && !publishes(resolved.spec);
        call
    }

    /// Makes calls at the same time, and waits for all of them. If they may block, the client is watched meanwhile. The result is
    /// then `Err` if CLIENT UNBLOCK has ended the wait before any had replied.
    pub(super) async fn call_all(
        &mut self,
        calls: &[Call],
        may_block: bool,
    ) -> Result<Result<Vec<Called>, Unblock>, End> {
        if let (false, [call]) = (may_block, calls) {
            return Ok(Ok(vec![self.call_one(call).await?]));
        }
        self.copy_promises.clear();
        let since_ns = self.waiting_since_ns();
        if self.must_wait_out_pause(calls) {
            Box::pin(self.wait_out_pause()).await?;
        }
        if may_block {
            self.flush().await?;
        }
        if self.has_unsettled_replies() {
            self.executor.settle(self.transport).await.map_err(|_| End::Io)?;
        }
        let (server, client) = (Arc::clone(&self.executor.server), Arc::clone(&self.executor.client));
        let _copies = self.count_copies(calls);
        let sent = self.begin_write(calls)?;
        let is_revoked = || sent.as_ref().is_some_and(SentWrite::is_revoked);
        let mut called = if may_block && (self.executor.connection.is_abandoned || is_revoked()) {
            vec![Err(Failure::NotSent); calls.len()]
        } else if may_block {
            let cancel = watch::Sender::new(false);
            let with_cancel = |call| {
                let mut canceled = cancel.subscribe();
                let canceled = async move { drop(canceled.wait_for(|is_canceled| *is_canceled).await) };
                server.router().call(call, Box::pin(revoked_or(sent.as_ref(), canceled)))
            };
            let mut called = pin!(join_all(calls.iter().map(with_cancel)));
            client.set_shard(NO_SHARD);
            let waited = self.executor.unless_killed(self.transport, client.blocked(&mut called)).await;
            client.set_shard(0);
            match waited {
                Ok(Ok(called)) => called,
                Ok(Err(_)) | Err(End::Killed | End::Closed) => {
                    // A command may have been served before the wait was interrupted.
                    cancel.send_replace(true);
                    let called = await_answers(&client, sent.as_ref(), called).await?;
                    if !called.iter().all(|one| one.as_ref().is_ok_and(|(_, answer)| answer.outcome == Outcome::Ran)) {
                        self.executor.mark_settled();
                        return waited.map(|unblocked| unblocked.map(|_| called));
                    }
                    called
                }
                Err(end) => return Err(end),
            }
        } else {
            let scripts = self.executor.routing.as_ref().map_or(&[][..], |routing| &routing.scripts[..]);
            let abandoned =
                revoked_or(sent.as_ref(), self.executor.await_abandonment(since_ns, self.transport)).shared();
            let parked = parking_lot::Mutex::new(Vec::new());
            let (server, replies) = (&server, &parked);
            let called = join_all(calls.iter().map(|call| {
                let abandoned = abandoned.clone();
                async move {
                    let mut called = call_with_scripts(server, call, scripts, abandoned).await;
                    if call.shares_reply_memory && has_large_reply(&called) {
                        let reply = Box::pin(park_last_reply(server, &mut called)).await;
                        replies.lock().extend(reply.map(|reply| (call.shard, reply)));
                    }
                    called
                }
            }));
            let _held = client.hold();
            let called = await_answers(&client, sent.as_ref().or(self.decision.as_ref()), pin!(called)).await?;
            self.parked_replies = std::mem::take(&mut parked.lock());
            called
        };
        if is_revoked() {
            // A blocked command has taken nothing, and blocks again after the pause.
            let answers = called.iter_mut().flatten().filter(|(_, answer)| answer.outcome == Outcome::Canceled);
            answers.for_each(|(_, answer)| answer.outcome = Outcome::Refused);
        }
        self.end_write(sent, calls);
        self.executor.note_wait(since_ns, self.transport).await;
        self.executor.mark_settled();
        calls.iter().zip(&called).try_for_each(|(call, called)| self.note_result(call, called))?;
        Ok(Ok(called))
    }

    /// Makes a call that does not block.
    pub(super) async fn call_one(&mut self, call: &Call) -> Result<Called, End> {
        self.copy_promises.clear();
        let (since_ns, calls) = (self.waiting_since_ns(), std::slice::from_ref(call));
        if self.must_wait_out_pause(calls) {
            Box::pin(self.wait_out_pause()).await?;
        }
        if self.has_unsettled_replies() {
            Box::pin(self.executor.settle(self.transport)).await.map_err(|_| End::Io)?;
        }
        let scripts = self.executor.routing.as_ref().map_or(&[][..], |routing| &routing.scripts[..]);
        let _copies = self.count_copies(calls);
        let sent = self.begin_write(calls)?;
        let held = self.executor.client.hold();
        let called = {
            let abandoned = revoked_or(sent.as_ref(), self.executor.await_abandonment(since_ns, self.transport));
            let called = pin!(call_with_scripts(&self.executor.server, call, scripts, abandoned));
            await_answers(&self.executor.client, sent.as_ref().or(self.decision.as_ref()), called).await?
        };
        drop(held);
        self.end_write(sent, calls);
        self.executor.note_wait(since_ns, self.transport).await;
        self.executor.mark_settled();
        self.note_result(call, &called).map(|()| called)
    }

    /// Whether earlier replies must pass the gate of shard 0 before a call, in the epoch in which they were made.
    fn has_unsettled_replies(&self) -> bool {
        !self.executor.request.is_settled && (!self.executor.out.is_empty() || self.executor.origin != Origin::Resp)
    }

    fn note_result(&mut self, call: &Call, called: &Called) -> Result<(), End> {
        if let Err(Failure::NoRoom) = called {
            let shards = &mut self.executor.routing.get_or_insert_default().shards_without_room;
            shards.extend((!shards.contains(&call.shard)).then_some(call.shard));
        } else if let Some(routing) = &mut self.executor.routing {
            routing.shards_without_room.retain(|shard| *shard != call.shard);
        }
        let is_cut_off = matches!(called, Err(Failure::Silent)) && call.shard == 0 && self.executor.is_resident();
        let is_lost = matches!(
            called,
            Err(Failure::Unknown | Failure::Silent) | Ok((_, Answer { outcome: Outcome::Unknown, .. }))
        );
        if is_lost && (is_cut_off || !call.is_repeatable) {
            self.executor.note_interrupted(&format_args!("the answer of shard {} was lost", call.shard));
            let end = self.uncertain();
            if is_cut_off {
                return Err(end);
            }
        }
        let server = &self.executor.server;
        if let Ok((node, answer)) = called
            && self.executor.origin != Origin::Maintenance
            && server.node.cluster.as_ref().is_some_and(|cluster| cluster.me().0 != *node)
        {
            server.statistics.count(Counter::Forwarded, answer.ends.len() as u64);
        }
        let Ok((node, Answer { version: Some(version), term, replies, .. })) = called else { return Ok(()) };
        if budget::UNCOUNTED_BYTES_MAX < replies.len() {
            self.protect_reply(replies.len());
        }
        self.executor.session.written_version = *version;
        let routing = self.executor.routing.get_or_insert_default();
        routing.write_count += 1;
        // The requests of other protocols are independent, even on one connection.
        if self.executor.origin == Origin::Resp {
            let share = || self.executor.server.shards().map().share_of(call.shard);
            routing.written.add(call.shard, share, (call.level == Level::One).then_some((*node, *term)));
        }
        Ok(())
    }

    /// As for a write on this node, the client gets time to read the reply, even beyond `maxmemory-clients`.
    pub(super) fn protect_reply(&mut self, bytes: usize) {
        self.executor.scratch.memory.reservation().protect(true);
        self.executor.scratch.memory.count(bytes);
    }

    /// Keeps the memory for the copy of an answer beyond the answer, whose replies the caller takes out.
    pub(super) fn keep_copy_promise(&mut self, called: &mut Called) {
        self.copy_promises.extend(take_copy_promise(called));
    }

    /// Notes that the outcome of the current command is unknown. Returns how the connection ends, unless it is in a pipeline.
    pub(super) fn uncertain(&mut self) -> End {
        self.executor.routing.get_or_insert_default().is_uncertain = true;
        End::Io
    }

    /// As [`Dispatcher::call_all`], for calls that do not block.
    pub(super) async fn call_each(&mut self, calls: &[Call]) -> Result<Vec<Called>, End> {
        Ok(self.call_all(calls, false).await?.unwrap_or_default())
    }

    /// Makes a call with one command or transaction, which has these flags.
    pub(super) async fn attempt(&mut self, call: &Call, flags: Flags) -> Result<Attempt, End> {
        match self.call_all(std::slice::from_ref(call), flags.has(Flags::BLOCKING)).await? {
            Ok(mut called) => self.conclude(call, called.swap_remove(0)).await,
            Err(how) => Ok(Attempt::Replied(self.unblocked_reply(how))),
        }
    }

    /// As [`attempt_of`]. A reply that comes in parts is appended here, and the returned one is empty.
    pub(super) async fn conclude(&mut self, call: &Call, mut called: Called) -> Result<Attempt, End> {
        self.keep_copy_promise(&mut called);
        let Ok((node, answer @ Answer { outcome: Outcome::Continues | Outcome::Closes, .. })) = called else {
            return attempt_of(called, if call.is_repeatable { Flags::READONLY } else { Flags::WRITE });
        };
        self.executor.out.extend_from_slice(answer.last().unwrap_or_default());
        if answer.outcome == Outcome::Closes {
            return self.flush().await.and(Err(End::Closed));
        }
        Box::pin(self.receive_parts(node)).await?;
        Ok(Attempt::Replied(Vec::new()))
    }

    pub(super) fn unblocked_reply(&self, how: Unblock) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, self.executor.session.protocol);
        match how {
            Unblock::Timeout => reply.null_array(),
            Unblock::Error => reply.error(self.executor.unblocked_text()),
        }
        out
    }
}

pub(super) fn has_large_reply(called: &Called) -> bool {
    called.as_ref().is_ok_and(|(_, answer)| answer.last().is_some_and(|last| budget::UNMEASURED_BYTES_MAX < last.len()))
}

/// Moves the last reply of an answer to a file, and leaves an empty one. Only that one can be large, because a shard stops after it.
///
/// The reply may have to wait for those of other shards, and these for memory. If it kept its own meanwhile, several clients could wait
/// for each other. It stays in the answer if the disk refuses it.
pub(super) async fn park_last_reply(server: &Server, called: &mut Called) -> Option<ParkedAnswer> {
    let (_, answer) = called.as_mut().ok()?;
    let last = answer.last()?;
    let start = answer.ends.last()? - last.len();
    let parked = ParkedAnswer::store(last, &server.settings.data_dir()).await.ok()??;
    answer.replies = answer.replies[..start].to_vec();
    *answer.ends.last_mut()? = start;
    answer.copy_promise = None;
    Some(parked)
}

pub(super) fn take_copy_promise(called: &mut Called) -> Option<Arc<budget::Promise>> {
    called.as_mut().ok()?.1.copy_promise.take()
}

/// Interprets the result of a call with one command or transaction.
///
/// # Errors
/// The outcome of a write is unknown. Clients retry when a connection ends, but treat an error reply as final.
pub(super) fn attempt_of(called: Called, flags: Flags) -> Result<Attempt, End> {
    match called.map(|(_, answer)| answer) {
        Ok(Answer { outcome: Outcome::Ran, ends, replies, .. }) if ends.len() == 1 => Ok(Attempt::Replied(replies)),
        Ok(answer @ Answer { outcome: Outcome::Ran, .. }) => {
            answer.last().map(|reply| Attempt::Replied(reply.to_vec())).ok_or(End::Io)
        }
        Ok(Answer { outcome: Outcome::Refused | Outcome::WatchLost, .. }) | Err(Failure::NotSent) => Ok(Attempt::Again),
        Ok(Answer { outcome: Outcome::Strayed, .. }) => Ok(Attempt::Strayed),
        Ok(Answer { outcome: Outcome::Closes | Outcome::Canceled, .. }) => Err(End::Closed),
        _ if only_reads(flags) => Ok(Attempt::Again),
        _ => Err(End::Io),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(outcome: Outcome) -> (NodeId, Answer) {
        (1, Answer { outcome, ..Answer::default() })
    }

    #[test]
    fn a_command_is_repeated_only_if_it_did_not_run_or_only_reads() {
        let is_repeated = |called, flags| matches!(attempt_of(called, flags), Ok(Attempt::Again));
        for called in [Err(Failure::NotSent), Ok(answered(Outcome::Refused)), Ok(answered(Outcome::WatchLost))] {
            assert!(is_repeated(called, Flags::WRITE));
        }
        for called in [Err(Failure::Unknown), Ok(answered(Outcome::Unknown))] {
            assert!(is_repeated(called.clone(), Flags::READONLY));
            for flags in
                [Flags::WRITE, Flags::NONE, Flags::READONLY | Flags::WRITE, Flags::READONLY | Flags::MAY_REPLICATE]
            {
                assert!(matches!(attempt_of(called.clone(), flags), Err(End::Io)), "{flags:?}");
            }
        }
    }

    #[test]
    fn the_reply_to_a_transaction_is_that_of_exec() {
        let replies = b"+OK\r\n+QUEUED\r\n*1\r\n:1\r\n".to_vec();
        let answer = Answer { outcome: Outcome::Ran, ends: vec![5, 14, 22], replies, ..Answer::default() };
        let attempt = attempt_of(Ok((1, answer)), Flags::WRITE);
        assert!(matches!(attempt, Ok(Attempt::Replied(reply)) if reply == b"*1\r\n:1\r\n"));
    }
}
