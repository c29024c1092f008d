//! Commands for several shards: divides their keys, sends them to each shard, or follows a cursor.
//!
//! Invariant: a command for a whole shard names the share that it expects. So if a shard splits meanwhile, every key is still
//! covered exactly once.

use super::Dispatcher;
use super::calls::{Attempt, Called, Retries, attempt_of, only_reads, take_copy_promise};
use super::replies::{decode, expected_bytes};
use crate::socket::End;
use base::DbId;
use base::number::parse_u64;
use engine::host::Unblock;
use engine::level::Level;
use engine::route::{Cursor, Dispatch, Merge};
use engine::run::Resolved;
use engine::{Flags, Group};
use keyspace::{Needs, STRING_BYTES_MAX, Share};
use routing::call::{Call, Failure, Outcome};
use routing::cursor::Scan;
use routing::division::Division;
use routing::merge::{choose_random_key, into_elements, merge_replies, shown_prefix_count};
use std::sync::Arc;
use std::time::Duration;
use wire::args::Args;
use wire::reply::Reply;
use wire::value::Value;

/// How long a command that needs only some shards waits for the others.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_millis(300);

/// Whether a read drops its large replies, and asks all shards again. Another answer may have lacked their memory.
fn must_restart(called: &[Called], earlier: &[Arc<budget::Promise>], flags: Flags) -> bool {
    only_reads(flags)
        && called.iter().any(|one| matches!(one, Err(Failure::NoRoom)))
        && (!earlier.is_empty() || called.iter().flatten().any(|(_, answer)| answer.copy_promise.is_some()))
}

impl Dispatcher<'_> {
    pub(super) fn encode(&self, value: &Value) -> Vec<u8> {
        // Growing would copy a large reply once more than its memory was promised for.
        let mut out = Vec::with_capacity(expected_bytes(value));
        value.encode(&mut Reply::new(&mut out, self.executor.session.protocol));
        out
    }

    /// Sends a command to each shard of a database, or of the cluster.
    pub(super) async fn ask_each(
        &mut self,
        db: Option<DbId>,
        merge: Merge,
        resolved: &Resolved,
        args: &Args<'_>,
    ) -> Result<Vec<u8>, End> {
        let mut words: Vec<&[u8]> = args.iter().skip(1).collect();
        if merge == Merge::Prefixes && args.count().is_multiple_of(2) {
            // A prefix that is small in one shard can be large in the sum.
            words.extend([b"COUNT".as_slice(), b"1000000"]);
        }
        let (values, sources) = match self.call_shards(db, merge, resolved, args, words).await? {
            Ok(replies) => replies,
            Err(refusal) => return Ok(refusal),
        };
        if merge == Merge::Random && values.iter().all(|value| matches!(value, Value::Bulk(_) | Value::Null)) {
            let shards = self.executor.server.router().view().map_or_else(Vec::new, |view| view.shards);
            let key_count =
                |number| shards.iter().find(|shard| shard.number == number).and_then(|shard| shard.key_count);
            let replies = values.into_iter().zip(sources.into_iter().map(|shard| key_count(shard).unwrap_or(0)));
            return Ok(self.encode(&choose_random_key(replies.collect(), self.executor.server.node.random())));
        }
        let mut merged = merge_replies(merge, values, self.executor.server.node.random());
        if let (Merge::Prefixes, Value::Array(rows)) = (merge, &mut merged) {
            rows.truncate(shown_prefix_count(args));
        }
        Ok(self.encode(&merged))
    }

    /// Sends a command with these `words` to each shard. Returns their replies and their numbers, or the reply for the client if one has
    /// not answered.
    pub(super) async fn call_shards(
        &mut self,
        db: Option<DbId>,
        merge: Merge,
        resolved: &Resolved,
        args: &Args<'_>,
        mut words: Vec<&[u8]>,
    ) -> Result<Result<(Vec<Value>, Vec<u32>), Vec<u8>>, End> {
        let (mut retries, flags) = (Retries::new(self.executor), resolved.spec.flags);
        let (limit, is_wait) = (self.executor.limit(), resolved.spec.route.dispatch == Dispatch::WrittenShards);
        let is_optional = matches!(merge, Merge::Reachable | Merge::Any);
        let is_read = matches!(merge, Merge::Sum | Merge::Joined | Merge::Random);
        // Of the commands that write nothing, a repetition does no harm.
        let repeats = if flags.has(Flags::WRITE) { flags } else { Flags::READONLY };
        let (mut covered, mut values, mut missing): (Vec<Share>, _, _) = (Vec::new(), Vec::new(), Vec::new());
        let (mut sources, mut promises) = (Vec::new(), Vec::new());
        let blocked_at = (is_wait && self.executor.is_resident()).then(std::time::Instant::now);
        loop {
            let map = self.executor.server.shards().map();
            let is_open = |share: &Share| {
                db.is_none_or(|db| share.has_db(db))
                    && limit.is_none_or(|limit| limit.contains(*share))
                    && !covered.iter().any(|done| done.contains(*share))
            };
            let open: Vec<(u32, Share)> = map
                .active()
                .filter(|(shard, share)| is_open(share) && !(is_read && self.skips(*shard)))
                .filter(|(_, share)| !is_wait || self.may_have_written(*share))
                .collect();
            let call = |(shard, share): &(u32, Share)| Call {
                expected_share: Some(*share),
                wants_term: is_wait,
                waited_ms: blocked_at.map_or(0, |at| at.elapsed().as_millis() as u64),
                ..self.call_with(*shard, resolved, words.iter().copied())
            };
            let calls: Vec<Call> = open.iter().map(call).collect();
            let called = match self.call_all(&calls, flags.has(Flags::BLOCKING)).await? {
                Ok(called) => called,
                Err(Unblock::Timeout) if is_wait => {
                    // Asks for the counts so far.
                    words.fill(b"0");
                    continue;
                }
                Err(how) => return Ok(Err(self.unblocked_reply(how))),
            };
            let (mut refused, restarts) = (Vec::new(), must_restart(&called, &promises, flags));
            for (mut called, (shard, share)) in called.into_iter().zip(open) {
                promises.extend(take_copy_promise(&mut called));
                if let (true, Ok((leader, answer)), Some(written)) = (is_wait, &called, self.written_shards())
                    && answer.outcome == Outcome::Ran
                    && written.may_be_lost(shard, (*leader, answer.term))
                {
                    return Err(End::Io);
                }
                match attempt_of(called, repeats)? {
                    Attempt::Replied(reply) => {
                        let value = decode(&reply)?;
                        if is_wait {
                            self.note_copies(shard, &value);
                        }
                        values.push(value);
                        sources.push(shard);
                    }
                    Attempt::Again | Attempt::Strayed => match retries.exhausted(self.executor, shard) {
                        _ if is_optional && !values.is_empty() && retries.has_failed_for(OPTIONAL_WAIT_MAX) => {}
                        Some(error) => missing.push((shard, error)),
                        None => {
                            refused.push(shard);
                            continue;
                        }
                    },
                }
                covered.push(share);
            }
            if refused.is_empty() {
                break;
            }
            if restarts {
                (covered, values, missing, sources, promises) = Default::default();
            }
            retries.pause(self.executor).await?;
        }
        if let Some((_, error)) = missing.first().filter(|_| !is_optional || values.is_empty()) {
            let is_down = |error: &engine::Error| error.reply().starts_with("CLUSTERDOWN");
            let others = missing[1..].iter().filter(|(_, other)| is_down(error) && is_down(other));
            let others: Vec<String> = others.map(|(shard, _)| shard.to_string()).collect();
            let others = if others.is_empty() || self.executor.connection.is_abandoned {
                String::new()
            } else {
                format!(". Nor have shards {}", others.join(", "))
            };
            let rest = if flags.has(Flags::WRITE) && !values.is_empty() {
                ". The command has run on all other shards"
            } else {
                ""
            };
            return Ok(Err(self.error_reply(args, &engine::refuse!("{}{others}{rest}", error.reply()))));
        }
        self.copy_promises = promises;
        Ok(Ok((values, sources)))
    }

    /// Takes a shard's reply to WAIT or WAITAOF. Writes that a majority has no longer depend on their leader.
    fn note_copies(&mut self, shard: u32, reply: &Value) {
        let count = if let Value::Array(counts) = reply { counts.last() } else { Some(reply) };
        if let Some(Value::Integer(count)) = count
            && usize::try_from(*count).is_ok_and(|count| self.executor.server.router().is_majority(shard, count))
            && let Some(routing) = &mut self.executor.routing
        {
            routing.written.confirm(shard);
        }
    }

    /// Divides the keys of a command among their shards. They commit together, except at level ONE and for jobs.
    pub(super) async fn divide(&mut self, db: DbId, resolved: &Resolved, args: &Args<'_>) -> Result<Vec<u8>, End> {
        let (spec, mut retries) = (resolved.spec, Retries::new(self.executor));
        let mut division = match Division::new(spec, *args) {
            Ok(division) => division,
            Err(malformed) => {
                let ranges = crate::executor::calls::ranges_of(&malformed);
                let args = ranges.args(&[]);
                return match engine::run::resolve(engine::table(), &args) {
                    Ok(resolved) => Box::pin(self.dispatch(&resolved, &args)).await?.ok_or(End::Io),
                    Err(error) => Ok(self.error_reply(&args, &error)),
                };
            }
        };
        self.remember_reads(resolved, args);
        let is_atomic = self.spans_slots()
            && self.executor.session.level != Level::One
            && self.executor.session.needs(spec.flags) == Needs::Leader
            && spec.group != Group::Queue
            && args.within_bytes() < STRING_BYTES_MAX;
        let mut promises = Vec::new();
        loop {
            let parts = division.take_parts(&self.executor.server.shards().map(), db);
            if is_atomic && 1 < parts.len() {
                return Box::pin(self.run_across(db, resolved, args)).await;
            }
            let call = |(shard, part): (&u32, &Vec<usize>)| {
                self.call_with(*shard, resolved, division.args_of(part).into_iter())
            };
            let calls: Vec<Call> = parts.iter().map(call).collect();
            let called = self.call_each(&calls).await?;
            let restarts = must_restart(&called, &promises, spec.flags);
            for (mut called, (shard, part)) in called.into_iter().zip(parts) {
                promises.extend(take_copy_promise(&mut called));
                match attempt_of(called, spec.flags)? {
                    Attempt::Replied(reply) => division.add_reply(part, decode(&reply)?),
                    Attempt::Again | Attempt::Strayed => match retries.exhausted(self.executor, shard) {
                        Some(error) => return Ok(self.error_reply(args, &error)),
                        None => division.retry(part),
                    },
                }
            }
            if division.is_done() {
                self.copy_promises = promises;
                return Ok(self.encode(&division.into_reply()));
            }
            if restarts {
                (division, promises) = (Division::new(spec, *args).map_err(|_| End::Io)?, Vec::new());
            }
            retries.pause(self.executor).await?;
        }
    }

    /// Runs a command on the shard that has the partition of its cursor.
    pub(super) async fn scan(
        &mut self,
        db: DbId,
        cursor: Cursor,
        resolved: &Resolved,
        args: &Args<'_>,
    ) -> Result<Vec<u8>, End> {
        let mut scan = Scan::new(cursor, *args, self.executor.server.node.keyspace.partition_count());
        let mut retries = Retries::new(self.executor);
        loop {
            let map = self.executor.server.shards().map();
            let shard = map.locate(db, scan.slot());
            let share = map.share_of(shard).ok_or(End::Io)?;
            let (returned, found) = if scan.may_skip() && self.skips(shard) {
                (0, Vec::new())
            } else {
                let call = self.call_with(shard, resolved, scan.next_args().iter().map(Vec::as_slice));
                let call = Call { expected_share: Some(share), ..call };
                let Attempt::Replied(reply) = self.attempt(&call, resolved.spec.flags).await? else {
                    if let Err(error) = retries.wait(self.executor, shard).await? {
                        return Ok(self.error_reply(args, &error));
                    }
                    continue;
                };
                // The merged reply asks for its own memory.
                self.copy_promises.clear();
                let Ok([returned, found]) = <[Value; 2]>::try_from(into_elements(decode(&reply)?)) else {
                    return Ok(reply);
                };
                (returned.as_bytes().and_then(parse_u64).ok_or(End::Io)?, into_elements(found))
            };
            if let Some(reply) = scan.advance(share, returned, found) {
                return Ok(self.encode(&reply));
            }
        }
    }
}
