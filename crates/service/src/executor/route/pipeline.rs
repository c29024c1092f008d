//! Collects the commands of a RESP pipeline, and sends each shard its part in one call. So they share one commit.
//!
//! Invariant: commands are sent again only after all calls of the last round have been answered. A shard runs a prefix of its
//! call, so commands for one slot stay in order even while that slot moves.

use super::calls::{Retries, only_reads};
use crate::cluster::shards::{Call, Failure, Outcome};
use crate::executor::{Executor, Origin, Transport};
use crate::socket::End;
use base::Reader;
use bytes::Bytes;
use commands::engine::footprint::Footprint;
use commands::engine::run::Resolved;
use commands::{Flags, Scope};
use std::ops::Range;
use wire::args::{Args, Ranges};

/// Most bytes of commands that wait together.
const COMMANDS_BYTES_MAX: usize = 256 << 10;
/// Once replies have this many bytes, they are sent before the next round.
const FLUSH_BYTES: usize = 256 << 10;
/// While this many bytes of replies wait for an earlier one, only the shard of that one is asked.
const EARLY_BYTES_MAX: usize = 4 << 20;

/// Commands that have no reply yet.
#[derive(Default)]
pub(super) struct Pipeline {
    commands: Vec<u8>,
    items: Vec<Item>,
}

struct Item {
    resolved: Resolved,
    footprint: Footprint,
    bytes: Range<usize>,
    reply: Option<Bytes>,
}

impl Executor {
    /// Whether commands wait for [`Executor::run_pipelined`].
    #[inline]
    pub(crate) fn has_pipelined(&self) -> bool {
        self.routing.as_ref().is_some_and(|routing| !routing.pipeline.items.is_empty())
    }

    /// Adds a command to the pipeline, if it is for one shard other than 0 and depends on nothing else.
    pub(super) fn try_pipeline(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let (session, spec) = (&self.session, resolved.spec);
        let is_plain = self.origin == Origin::Resp
            && session.is_authenticated
            && session.transaction.is_none()
            && session.is_replied_to()
            && session.caching.is_none()
            && session.debugs.is_none()
            && session.subscription_count == 0
            && !session.monitors
            && matches!(spec.scope, Scope::Keys | Scope::Script)
            && !spec.flags.has(Flags::BLOCKING)
            && !matches!(resolved.row.spec.name, "watch" | "migrate")
            && !self.server.clients.is_pausing()
            && !self.watches_remotely();
        if !is_plain || (session.user.is_limited() && !commands::acl::may_run(session, *resolved, args)) {
            return false;
        }
        let (footprint, shards) = (Footprint::of(resolved, args, session.db), self.server.shards());
        if footprint.slots.is_none()
            || footprint.dbs != 1 << session.db.0
            || footprint.conflict(shards.kinds()).is_some()
        {
            return false;
        }
        if self.redirects_to_slots() && self.moved(shards.map().shard_of(&footprint, session.db), &footprint).is_some()
        {
            return false;
        }
        let Pipeline { commands, items } = &mut self.routing.get_or_insert_default().pipeline;
        if COMMANDS_BYTES_MAX < commands.len() + args.within_bytes() {
            return false;
        }
        let start = commands.len();
        Call::put_command(commands, resolved.row.spec.name, args.iter().skip(1));
        items.push(Item { resolved: *resolved, footprint, bytes: start..commands.len(), reply: None });
        self.client.begin_command(resolved.number());
        true
    }

    /// Runs the collected commands, and appends their replies.
    pub(crate) async fn run_pipelined(&mut self, transport: &mut dyn Transport) -> Result<(), End> {
        let Pipeline { commands, mut items } = std::mem::take(&mut self.routing.get_or_insert_default().pipeline);
        let (mut retries, mut done) = (Retries::new(self), 0);
        while done < items.len() {
            let is_known = self.run_round(&commands, &mut items[done..], &mut retries, transport).await?;
            let now_ns = env::monotonic_ns();
            while let Some(reply) = items.get_mut(done).and_then(|item| item.reply.take()) {
                self.out.extend_from_slice(&reply);
                self.client.end_command(now_ns);
                done += 1;
            }
            if !is_known || (done < items.len() && FLUSH_BYTES <= self.out.len()) {
                transport.flush(self).await?;
            }
            if !is_known {
                return Err(End::Io);
            }
        }
        Ok(())
    }

    /// Sends each shard its commands that have no reply, and stores the replies. Returns false if the outcome of a write is unknown.
    async fn run_round(
        &mut self,
        commands: &[u8],
        items: &mut [Item],
        retries: &mut Retries,
        transport: &mut dyn Transport,
    ) -> Result<bool, End> {
        let (map, db, mut ranges) = (self.server.shards().map(), self.session.db, Ranges::new());
        let kinds = map.kinds();
        let mut args_of = |item: &Item| {
            let command = Call::read_command(&mut Reader::new(&commands[item.bytes.clone()]), &mut ranges)
                .expect("it was written here");
            ranges.args(command).iter().map(<[u8]>::to_vec).collect::<Vec<_>>()
        };
        let is_crowded = EARLY_BYTES_MAX < items.iter().filter_map(|item| item.reply.as_ref()).map(Bytes::len).sum();
        let (mut calls, mut parts): (Vec<Call>, Vec<Vec<usize>>) = Default::default();
        for (index, item) in items.iter().enumerate().filter(|(_, item)| item.reply.is_none()) {
            // The database has been spread since the command was collected.
            if item.footprint.conflict(kinds).is_some() {
                break;
            }
            let (shard, flags) = (map.shard_of(&item.footprint, db), item.resolved.spec.flags);
            let at = match calls.iter().position(|call| call.shard == shard) {
                Some(at) => at,
                None if is_crowded && !calls.is_empty() => continue,
                None => {
                    calls.push(self.new_call(shard, flags));
                    parts.push(Vec::new());
                    calls.len() - 1
                }
            };
            calls[at].reads_anywhere &= self.session.needs(flags) == keyspace::Needs::AnyNode;
            calls[at].commands.extend_from_slice(&commands[item.bytes.clone()]);
            parts[at].push(index);
        }
        if calls.is_empty() {
            let (args, resolved) = (args_of(&items[0]), items[0].resolved);
            let ranges = crate::executor::calls::ranges_of(&args.iter().map(Vec::as_slice).collect::<Vec<_>>());
            items[0].reply = Box::pin(self.dispatch(&resolved, &ranges.args(&[]), transport)).await?.map(Bytes::from);
            return Ok(items[0].reply.is_some());
        }
        let (mut is_known, mut refused) = (true, Vec::new());
        for ((called, part), call) in self.call_each(&calls, transport).await?.into_iter().zip(parts).zip(&calls) {
            let (outcome, mut answered) =
                (called.as_ref().map(|(_, answer)| answer.outcome).map_err(|failure| *failure), 0);
            if let Ok((_, answer)) = called {
                let (replies, mut start) = (Bytes::from(answer.replies), 0);
                for (index, end) in part.iter().zip(answer.ends) {
                    items[*index].reply = Some(replies.slice(start..end));
                    (start, answered) = (end, answered + 1);
                }
            }
            let open = &part[answered..];
            let may_repeat = matches!(outcome, Ok(Outcome::Ran | Outcome::Refused) | Err(Failure::NotSent));
            is_known &= may_repeat || open.iter().all(|index| only_reads(items[*index].resolved.spec.flags));
            if answered == 0 {
                refused.push((call.shard, part));
            }
        }
        if is_known && !refused.is_empty() {
            retries.pause(self).await?;
            for (error, part) in
                refused.into_iter().filter_map(|(shard, part)| Some((retries.exhausted(self, shard)?, part)))
            {
                for index in part {
                    let name = crate::executor::calls::ranges_of(&[items[index].resolved.row.spec.name.as_bytes()]);
                    items[index].reply = Some(self.error_reply(&name.args(&[]), &error).into());
                }
            }
        }
        Ok(is_known)
    }
}
