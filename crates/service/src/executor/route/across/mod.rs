//! Coordinates commands and transactions over several slots of a spread database, and transactions with blobs (ADR 0058).
//!
//! | file | contents |
//! |---|---|
//! | `attempt.rs` | the work of each shard in one attempt, and the calls that carry it |
//! | `parts.rs` | each shard runs the commands for its keys |
//! | `copies.rs` | one shard runs all commands on copies |
//! | `probes.rs` | pops, moves and reads of streams, which may block |
//!
//! Invariant: another attempt follows only if the last one has certainly changed nothing.

mod attempt;
mod copies;
mod parts;
mod probes;

use self::attempt::{Attempt, Failed, LARGE_REPLIES, Turn};
use super::calls::{COPY_COUNT, Retries};
use super::transaction::{Reach, RemoteWatch};
use crate::executor::calls::ranges_of;
use crate::executor::route::Dispatcher;
use crate::executor::waits::NoSocket;
use crate::executor::{CallError, ErrorCode, ErrorReply, Executor};
use crate::socket::End;
use base::DbId;
use engine::Error;
use engine::abort::is_reversible;
use engine::across::{Method, NOT_WITH_BLOBS, has_script};
use engine::exec::{discarded, ensure_reversible};
use engine::footprint::Kinds;
use engine::host::Unblock;
use engine::quotas::databases::may_take;
use engine::route::Data;
use engine::run::Resolved;
use engine::transaction::Transaction;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use wire::args::Args;
use wire::reply::Reply;

/// How long locks outlast a coordinator that has failed. An attempt that takes longer is repeated with twice the time.
const LEASE_MS_MIN: u64 = 2000;
const LEASE_MS_MAX: u64 = 1 << 20;

const ARRAY_HEAD_BYTES_MAX: usize = 24;

const REPLY_LOST: &str =
    "UNCERTAIN the transaction is committed, but the reply to this command was lost with the leader of its shard";

/// Commands that run together.
#[derive(Clone, Copy)]
struct Job<'j> {
    db: DbId,
    reach: Reach,
    method: Method,
    commands: &'j [(Resolved, Args<'j>)],
    /// Effects on keys, which precede the commands.
    effects: &'j [u8],
    watch: Option<&'j RemoteWatch>,
}

impl Reach {
    fn method_of(self, commands: &[(Resolved, Args<'_>)], db: DbId, kinds: Kinds) -> Result<Method, Error> {
        match self {
            Reach::Slots => Method::of_transaction(commands, db),
            Reach::Strayed => Method::of_scripts(commands, db),
            Reach::Blobs => Method::with_blobs(commands, db, kinds.is_spread(db)),
        }
    }
}

/// How a job has ended.
enum Ended {
    /// With the reply to each command, unless that was lost.
    Committed(Vec<Option<Vec<u8>>>),
    /// It has run, but with this error in place of its replies.
    BelowLevel(Vec<u8>),
    /// It has found nothing, and would wait for this many milliseconds.
    Blocks(u64),
    /// A watched key has changed.
    Changed,
    Refused(Error),
}

impl Executor {
    /// Commits effects and commands of a Redis primary in the selected database, which has left shard 0. Shard 0 takes part, too.
    ///
    /// # Errors
    /// After an error reply, nothing has changed.
    pub async fn run_replicated(
        &mut self,
        commands: &[(Resolved, Args<'_>)],
        effects: &[u8],
        is_exact: bool,
    ) -> Result<(), CallError> {
        self.session.is_exact = is_exact;
        let (db, ranges) = (self.session.db, ranges_of(&[b"ATOMIC"]));
        let atomic = (Resolved::of(engine::table(), "atomic"), ranges.args(&[]));
        let is_undoable = commands.iter().all(|(resolved, _)| resolved.spec.route.data != Data::Everywhere);
        let commands: Vec<_> = commands.iter().copied().chain(is_undoable.then_some(atomic)).collect();
        let job = Job { db, reach: Reach::Blobs, method: Method::Parts, commands: &commands, effects, watch: None };
        match self.dispatcher(&mut NoSocket).run_job(job).await? {
            Ended::Refused(error) => Err(ErrorReply::new(error.reply().as_bytes()).into()),
            _ => Ok(()),
        }
    }
}

impl Dispatcher<'_> {
    /// Whether this client's commands may use several slots.
    pub(super) fn spans_slots(&self) -> bool {
        self.executor.server.has_transactions() && !self.redirects_to_slots()
    }

    /// Whether this client's scripts may use keys outside the slots of their declared keys.
    pub(super) fn lets_scripts_stray(&self) -> bool {
        self.executor.server.has_wide_transactions() && self.spans_slots()
    }

    /// The reply to a script that has strayed.
    pub(super) async fn run_strayed(&mut self, resolved: &Resolved, args: &Args<'_>) -> Result<Vec<u8>, End> {
        let (db, commands) = (self.executor.session.db, &[(*resolved, *args)]);
        let _copies = self.count_bytes(COPY_COUNT * args.within_bytes());
        let ended = self
            .run_job(Job { db, reach: Reach::Strayed, method: Method::Copies, commands, effects: &[], watch: None })
            .await?;
        self.reply_after(ended, args)
    }

    /// The reply to a command on several slots.
    pub(super) async fn run_across(&mut self, db: DbId, resolved: &Resolved, args: &Args<'_>) -> Result<Vec<u8>, End> {
        self.remember_reads(resolved, args);
        let _copies = self.count_bytes(COPY_COUNT * args.within_bytes());
        let ended = match Method::of_command(resolved, args, db) {
            Ok(Method::Probes) => self.run_blocking(db, resolved, args).await?,
            Ok(method) => {
                self.run_job(Job {
                    db,
                    reach: Reach::Slots,
                    method,
                    commands: &[(*resolved, *args)],
                    effects: &[],
                    watch: None,
                })
                .await?
            }
            Err(error) => Ended::Refused(error),
        };
        self.reply_after(ended, args)
    }

    fn reply_after(&mut self, ended: Ended, args: &Args<'_>) -> Result<Vec<u8>, End> {
        match ended {
            Ended::Committed(mut replies) => replies.pop().flatten().ok_or_else(|| self.uncertain()),
            Ended::BelowLevel(reply) => Ok(reply),
            Ended::Blocks(_) | Ended::Changed => Ok(self.unblocked_reply(Unblock::Timeout)),
            Ended::Refused(error) => Ok(self.error_reply(args, &error)),
        }
    }

    /// The reply to EXEC for a transaction that one shard cannot run.
    pub(super) async fn exec_across(
        &mut self,
        db: DbId,
        reach: Reach,
        transaction: &Transaction,
        watch: Option<&RemoteWatch>,
    ) -> Result<Result<Vec<u8>, Error>, End> {
        if let Err(error) = ensure_reversible(transaction) {
            return Ok(Err(discarded(&error)));
        }
        let commands: Vec<_> = transaction.commands().collect();
        let method = match reach.method_of(&commands, db, self.executor.server.shards().kinds()) {
            Ok(method) => method,
            Err(error) => return Ok(Err(error)),
        };
        let mut out = Vec::new();
        match self.run_transaction(Job { db, reach, method, commands: &commands, effects: &[], watch }).await? {
            Ended::Committed(replies) => {
                out.reserve(replies.iter().flatten().map(Vec::len).sum::<usize>() + ARRAY_HEAD_BYTES_MAX);
                let mut array = Reply::new(&mut out, self.executor.session.protocol);
                array.array(replies.len());
                for reply in replies {
                    match reply {
                        Some(reply) => array.raw(&reply),
                        None => array.error(REPLY_LOST),
                    }
                }
            }
            Ended::BelowLevel(reply) => out = reply,
            Ended::Blocks(_) | Ended::Changed => return Ok(Ok(self.unblocked_reply(Unblock::Timeout))),
            Ended::Refused(error) => {
                return Ok(Err(match ErrorCode::of(error.reply().as_bytes()) {
                    // No hash tag would help.
                    ErrorCode::CrossSlot if reach == Reach::Blobs && has_script(&commands) => NOT_WITH_BLOBS,
                    ErrorCode::CrossSlot | ErrorCode::CrossShard | ErrorCode::ClusterDown => error,
                    _ => discarded(&error),
                }));
            }
        }
        if let Some(selected) = transaction.selected() {
            self.executor.session.db = selected;
            self.executor.update_registry();
        }
        Ok(Ok(out))
    }

    /// As [`Dispatcher::run_job`]. A worker may take an element in one shard and push it in another, so a quota judges it again as a whole.
    async fn run_transaction(&mut self, job: Job<'_>) -> Result<Ended, End> {
        let is_refused = |ended: &Ended| matches!(ended, Ended::Refused(error) if ErrorCode::of(error.reply().as_bytes()) == ErrorCode::Quota);
        let first = self.run_job(job).await?;
        // A cache gets no overdraft.
        let may_borrow = || {
            self.executor.server.process.users.quotas().evicting_bits() >> job.db.0 & 1 == 0
                && job.commands.iter().any(|(resolved, _)| may_take(resolved.spec))
                && job.commands.iter().all(|(resolved, _)| is_reversible(*resolved))
        };
        if job.method != Method::Parts || !is_refused(&first) || !may_borrow() {
            return Ok(first);
        }
        let second = self.run_attempts(job, true).await?;
        Ok(if is_refused(&second) { first } else { second })
    }

    async fn run_job(&mut self, job: Job<'_>) -> Result<Ended, End> {
        self.run_attempts(job, false).await
    }

    /// Waits for [`LARGE_REPLIES`], unless the connection is killed.
    async fn wait_for_turn(&mut self) -> Result<Turn, End> {
        // The owner may need the memory of the earlier replies.
        self.flush().await?;
        let (client, mut turn) = (&self.executor.client, pin!(LARGE_REPLIES.lock()));
        poll_fn(|ctx| {
            if client.is_killed(ctx) {
                return Poll::Ready(Err(End::Killed));
            }
            turn.as_mut().poll(ctx).map(Ok)
        })
        .await
    }

    async fn run_attempts(&mut self, mut job: Job<'_>, is_of_worker: bool) -> Result<Ended, End> {
        let (mut retries, mut lease_ms, mut is_first) = (Retries::new(self.executor), LEASE_MS_MIN, true);
        let (mut script_slots, mut needs_turn) = (BTreeSet::new(), false);
        let writes = !job.effects.is_empty() || job.commands.iter().any(|(resolved, _)| resolved.spec.flags.is_held());
        loop {
            if writes {
                self.wait_out_pause().await?;
            }
            let turn = if needs_turn {
                match Box::pin(self.wait_for_turn()).await {
                    Ok(turn) => Some(turn),
                    Err(end) => return self.executor.refusal_after(end).map(Ended::Refused),
                }
            } else {
                None
            };
            let begun = tokio::time::Instant::now();
            let mut attempt = Attempt::new(self.reborrow(), job.db, lease_ms);
            (attempt.is_of_worker, attempt.turn) = (is_of_worker, turn);
            if job.reach != Reach::Slots {
                // A script may have strayed in the last attempt, or a detached database may have been spread since.
                match job.reach.method_of(job.commands, job.db, attempt.map.kinds()) {
                    Ok(method) => job.method = method,
                    Err(error) => return Ok(Ended::Refused(error)),
                }
            }
            if job.reach == Reach::Blobs {
                attempt.add_main();
            }
            if !job.effects.is_empty() {
                attempt.add_effects(job.effects).map_err(|_| End::Io)?;
            }
            let ran = match job.method {
                _ if !attempt.add_watches(job.watch) => Ok(Ended::Changed),
                Method::Parts => attempt.run_parts(job.commands, is_first).await,
                Method::Copies => attempt.run_on_copies(job.commands, &mut script_slots).await,
                Method::Probes => attempt.run_probes(&job.commands[0], is_first).await,
            };
            let promises = attempt.parts.values_mut().filter_map(|part| part.copy_promise.take());
            let (promises, level_error) = (promises.filter(|_| ran.is_ok()).collect(), attempt.level_error.take());
            drop(attempt);
            self.copy_promises = promises;
            let shard = match ran {
                Ok(ended) => return Ok(level_error.map_or(ended, Ended::BelowLevel)),
                Err(Failed::Final(ended)) => return Ok(ended),
                Err(Failed::Closed(end)) => return Err(end),
                Err(Failed::Unknown) => return Err(self.uncertain()),
                Err(Failed::Conflict) => None,
                Err(Failed::Crowded) => {
                    needs_turn = true;
                    None
                }
                Err(Failed::Strayed) => {
                    job.reach = Reach::Strayed;
                    None
                }
                Err(Failed::Unlocked(shard)) => {
                    lease_ms = (2 * begun.elapsed().as_millis() as u64).clamp(lease_ms, LEASE_MS_MAX);
                    Some(shard)
                }
                Err(Failed::Unavailable(shard)) => Some(shard),
            };
            is_first = false;
            if let Some(shard) = shard
                && let Err(error) = retries.wait(self.executor, shard).await?
            {
                return Ok(Ended::Refused(error));
            }
        }
    }
}
