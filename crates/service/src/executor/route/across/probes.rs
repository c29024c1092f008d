//! Pops, moves and reads of streams over several slots. None of them copies a collection.
//!
//! ```text
//! lock, and probe each key ─► commit commands with one key each
//!         ▲                └► nothing is ready ─► block a probe of each key, without locks ─┐
//!         └─────────────────────────────────────────────────────────────────────────────────┘
//! ```
//! [`routing::probes`] makes the probes, and chooses the commands.
//!
//! Invariant: a blocked probe can be dropped at any time.

use super::attempt::{Attempt, Failed, Place};
use super::{Ended, Job};
use crate::Server;
use crate::executor::calls::ranges_of;
use crate::executor::route::Dispatcher;
use crate::executor::route::calls::{NO_SHARD, Retries};
use crate::executor::route::streams::LastIds;
use crate::executor::route::transaction::Reach;
use crate::socket::End;
use base::DbId;
use base::number::parse_u64;
use base::slot::slot_of;
use engine::across::Method;
use engine::route::Dispatch;
use engine::run::Resolved;
use engine::{Error, Flags};
use futures_util::future::select_all;
use routing::call::{Call, Outcome};
use routing::probes::{Findings, Single, choose, is_error, join, join_reads, probes_of};
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedMutexGuard;
use tokio::time::{Instant, sleep, timeout};
use wire::args::Args;

/// The pause after a blocked probe has failed.
const RETRY_AFTER: Duration = Duration::from_millis(20);

fn ended_with(reply: Option<Vec<u8>>) -> Ended {
    match reply.as_ref().and_then(|reply| parse_u64(reply.strip_prefix(b":")?.trim_ascii_end())) {
        Some(timeout_ms) => Ended::Blocks(timeout_ms),
        None => Ended::Committed(vec![reply]),
    }
}

impl Attempt<'_> {
    fn add_singles(&mut self, singles: &[Single<'_>], flags: Flags) -> Vec<Place> {
        let add = |single: &Single<'_>| {
            let shard = self.add_key(single.key);
            self.add_command(shard, (single.name, flags), single.args.iter().copied())
        };
        singles.iter().map(add).collect()
    }

    fn take_replies(&mut self, places: Vec<Place>) -> Option<Vec<Vec<u8>>> {
        places.into_iter().map(|place| self.take_reply(place)).collect()
    }

    pub(super) async fn run_probes(
        &mut self,
        (resolved, args): &(Resolved, Args<'_>),
        is_first: bool,
    ) -> Result<Ended, Failed> {
        if !engine::acl::may_run(&self.dispatcher.executor.session, *resolved, args) {
            return Ok(Ended::Refused(Error::text("NOPERM ACLs rules changed while the command was blocked")));
        }
        let (dispatch, probes) = (resolved.spec.route.dispatch, probes_of(resolved, args));
        // Its number of keys has included the options.
        if probes
            .iter()
            .any(|probe| probe.name == resolved.spec.name && !resolved.spec.arity.allows(probe.args.len() + 1))
        {
            return Ok(Ended::Refused(Error::Syntax));
        }
        (self.replaced, self.locks_with_work) = (Some(resolved.spec.flags), true);
        let places = self.add_singles(&probes, Flags::NONE);
        if dispatch == Dispatch::StreamRead && is_first {
            self.read_snapshot().await?;
            return Ok(ended_with(self.take_replies(places).map(|replies| join_reads(&probes, replies))));
        }
        let mut coordinator = self.begin();
        coordinator.lock_all(self).await.map_err(|outcome| self.failure(outcome))?;
        let replies = self.take_replies(places).ok_or(Failed::Unknown)?;
        let findings = Findings::of(dispatch, &probes, &replies);
        let (writes, reply) = choose(dispatch, args, probes, replies, &findings);
        self.clear_work();
        let places = self.add_singles(&writes, Flags::WRITE);
        self.commit(coordinator).await?;
        Ok(match dispatch {
            Dispatch::SetMove => Ended::Committed(vec![reply]),
            _ => ended_with(reply.or_else(|| self.take_replies(places).map(join))),
        })
    }
}

/// Waits until the clients of this node that have blocked on the same keys earlier are served. Otherwise each element would
/// make all of them take the locks.
async fn await_turn(server: &Server, db: DbId, probes: &[Single<'_>]) -> OwnedMutexGuard<()> {
    let mut keys: Vec<Vec<u8>> = probes.iter().map(|probe| probe.key.to_vec()).collect();
    keys.sort_unstable();
    // A client that waits for an exact number of elements must not hold up those that need fewer.
    if let ("blmovem", [.., selector, count, _]) = (probes[0].name, &probes[0].args[..])
        && selector.eq_ignore_ascii_case(b"EXACTLY")
    {
        keys.push(count.to_vec());
    }
    let queue = {
        let mut queues = server.shards().blocked.lock();
        if queues.len() == queues.capacity() {
            queues.retain(|_, queue| 1 < Arc::strong_count(queue));
        }
        Arc::clone(queues.entry((db, probes[0].name, keys)).or_default())
    };
    queue.lock_owned().await
}

impl Dispatcher<'_> {
    /// Runs a command until it has found something, or its time is over.
    pub(super) async fn run_blocking(&mut self, db: DbId, resolved: &Resolved, args: &Args<'_>) -> Result<Ended, End> {
        let (begun, mut last_ids, mut retries) =
            (Instant::now(), LastIds::of(resolved, args), Retries::new(self.executor));
        while let Err(shard) = self.resolve_last_ids(&mut last_ids, args).await? {
            if let Err(error) = retries.wait(self.executor, shard).await? {
                return Ok(Ended::Refused(error));
            }
        }
        let ranges = ranges_of(&last_ids.replace(args).collect::<Vec<_>>());
        let (commands, dispatch, mut turn) = ([(*resolved, ranges.args(&[]))], resolved.spec.route.dispatch, None);
        let (server, client) = (Arc::clone(&self.executor.server), Arc::clone(&self.executor.client));
        loop {
            let job =
                Job { db, reach: Reach::Slots, method: Method::Probes, commands: &commands, effects: &[], watch: None };
            let time_max = match self.run_job(job).await? {
                Ended::Blocks(0) => Duration::MAX,
                Ended::Blocks(timeout_ms) => Duration::from_millis(timeout_ms).saturating_sub(begun.elapsed()),
                ended => return Ok(ended),
            };
            let mut probes = probes_of(resolved, &commands[0].1);
            probes.truncate(if dispatch == Dispatch::ListMove { 1 } else { usize::MAX });
            let calls = self.probe_calls(db, resolved, &probes);
            let ready = async {
                if turn.is_none() && matches!(dispatch, Dispatch::FirstReady | Dispatch::ListMove) {
                    turn = Some(await_turn(&server, db, &probes).await);
                }
                let blocked: Vec<_> =
                    calls.iter().map(|call| server.router().call(call, Box::pin(pending()))).collect();
                let called = select_all(blocked).await.0;
                if !called.is_ok_and(|(_, answer)| answer.outcome == Outcome::Ran && !is_error(&answer.replies)) {
                    sleep(RETRY_AFTER).await;
                }
            };
            self.flush().await?;
            client.set_shard(NO_SHARD);
            let waited = self.executor.unless_killed(self.transport, client.blocked(timeout(time_max, ready))).await;
            client.set_shard(0);
            self.executor.mark_settled();
            match waited? {
                Ok(Ok(())) if !time_max.is_zero() => {}
                Ok(_) => return Ok(Ended::Blocks(0)),
                Err(how) => return Ok(Ended::Committed(vec![Some(self.unblocked_reply(how))])),
            }
        }
    }

    fn probe_calls(&self, db: DbId, resolved: &Resolved, probes: &[Single<'_>]) -> Vec<Call> {
        let map = self.executor.server.shards().map();
        let call = |probe: &Single<'_>| {
            let call = self.call_with(map.locate(db, slot_of(probe.key)), resolved, probe.args.iter().copied());
            let call = Call { leaves_receipts: false, ..call };
            Call { probes: true, reads_anywhere: false, ignores_memory_limit: true, user: Vec::new(), ..call }
        };
        probes.iter().map(call).collect()
    }
}
