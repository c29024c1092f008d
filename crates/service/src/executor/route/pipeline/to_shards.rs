//! Sends each shard its part of a pipeline, in rounds of one call for each shard.
//!
//! Invariant: commands are sent again only after all calls of the last round have been answered. A shard runs a prefix of its
//! call, so commands for one slot stay in order even while that slot moves. No command overtakes a script that may use its key
//! without declaring it.

use super::{Item, Pipeline, Straying, is_quick};
use crate::executor::route::Dispatcher;
use crate::executor::route::calls::{Called, Retries, UNCERTAIN, has_large_reply, only_reads, park_last_reply};
use crate::shards::LEADER_WAIT_MAX;
use crate::socket::End;
use base::{DbId, Reader};
use bytes::Bytes;
use engine::Scope;
use engine::receipts::leaves_receipt;
use net::rpc::ParkedAnswer;
use routing::call::{Call, Failure, Outcome};
use sharding::ShardMap;
use std::collections::BTreeMap;
use tokio::time::timeout;
use wire::args::Ranges;

/// Once replies have this many bytes, they are sent before the next round.
const FLUSH_BYTES: usize = 256 << 10;
/// While this many bytes of replies wait for an earlier one, only the shard of that one is asked.
const EARLY_BYTES_MAX: usize = 4 << 20;

/// The replies that wait in files, by the start of their command. Their items have an empty reply.
type ParkedReplies = BTreeMap<usize, ParkedReply>;

struct ParkedReply {
    file: ParkedAnswer,
    is_of_write: bool,
}

impl Item {
    /// Reads its arguments into `ranges`, and returns the bytes to which they refer.
    fn read<'c>(&self, commands: &'c [u8], ranges: &mut Ranges) -> &'c [u8] {
        Call::read_command(&mut Reader::new(&commands[self.bytes.clone()]), ranges).expect("it was written here")
    }
}

/// The shards to call next, each with the indexes of its commands. Empty if the first command is no longer for one shard.
fn next_round(items: &[Item], map: &ShardMap, db: DbId) -> Vec<(u32, Vec<usize>)> {
    let is_crowded = EARLY_BYTES_MAX < items.iter().filter_map(|item| item.reply.as_ref()).map(Bytes::len).sum()
        || items.iter().any(|item| item.is_large && item.reply.is_some());
    let (kinds, mut parts) = (map.kinds(), Vec::<(u32, Vec<usize>)>::new());
    let mut only_shard = None;
    for (index, item) in items.iter().enumerate().filter(|(_, item)| item.reply.is_none()) {
        // A conflict means that the database has been spread since the command was collected.
        if item.footprint.conflict(kinds).is_some() || item.straying == Straying::Found {
            break;
        }
        let shard = map.shard_of(&item.footprint, db);
        if only_shard.is_some_and(|only| only != shard) {
            break;
        }
        if item.is_large && !parts.is_empty() {
            break;
        }
        if item.straying == Straying::Possible || item.is_large {
            only_shard = Some(shard);
        }
        match parts.iter().position(|(called, _)| *called == shard) {
            Some(at) => parts[at].1.push(index),
            None if is_crowded && !parts.is_empty() => {}
            None => parts.push((shard, vec![index])),
        }
    }
    parts
}

/// Whether another command without a reply precedes one of these.
fn has_gap(items: &[Item], part: &[usize]) -> bool {
    part.last().is_some_and(|last| items[..*last].iter().filter(|item| item.reply.is_none()).count() + 1 != part.len())
}

/// Stores the replies to the commands of one call. Returns false if the outcome of a write is unknown.
fn store_replies(items: &mut [Item], part: &[usize], called: Called) -> bool {
    let outcome = called.as_ref().map(|(_, answer)| answer.outcome).map_err(|failure| *failure);
    let mut answered = 0;
    if let Ok((_, answer)) = called {
        let (replies, mut start) = (Bytes::from(answer.replies), 0);
        for (index, end) in part.iter().zip(answer.ends) {
            items[*index].reply = Some(replies.slice(start..end));
            (start, answered) = (end, answered + 1);
        }
    }
    match (outcome, part.get(answered)) {
        (Ok(Outcome::Strayed), Some(index)) => items[*index].straying = Straying::Found,
        (Ok(Outcome::TooLarge), Some(index)) => items[*index].is_large = true,
        _ => {}
    }
    matches!(
        outcome,
        Ok(Outcome::Ran | Outcome::Refused | Outcome::Strayed | Outcome::TooLarge) | Err(Failure::NotSent)
    ) || part[answered..].iter().all(|index| only_reads(items[*index].resolved.spec.flags))
}

impl Dispatcher<'_> {
    /// Runs the items, and appends their replies.
    pub(super) async fn send_to_shards(&mut self, Pipeline { commands, items, .. }: &mut Pipeline) -> Result<(), End> {
        let (mut retries, mut done) = (Retries::new(self.executor), 0);
        let mut parked = ParkedReplies::new();
        while done < items.len() {
            let is_known = self.run_round(commands, &mut items[done..], &mut parked, &mut retries).await?;
            let now_ns = env::monotonic_ns();
            while let Some(reply) = items.get_mut(done).and_then(|item| item.reply.take()) {
                self.executor.out.extend_from_slice(&reply);
                if parked.contains_key(&items[done].bytes.start) {
                    Box::pin(self.append_parked(&items[done], &mut parked)).await?;
                }
                self.executor.client.end_command(now_ns);
                done += 1;
                self.since_ns = None;
            }
            if !is_known || (done < items.len() && FLUSH_BYTES <= self.executor.out.len()) {
                self.flush_before(&parked).await?;
            }
            if !is_known {
                return Err(End::Io);
            }
        }
        Ok(())
    }

    /// Sends the replies so far. An eviction meanwhile would lose the parked reply to a write.
    async fn flush_before(&mut self, parked: &ParkedReplies) -> Result<(), End> {
        if parked.values().any(|reply| reply.is_of_write) {
            self.protect_reply(self.executor.out.len());
        }
        self.flush().await
    }

    /// Appends the parked reply of an item. The earlier ones are sent first, because it may need their memory.
    async fn append_parked(&mut self, item: &Item, parked: &mut ParkedReplies) -> Result<(), End> {
        self.flush_before(parked).await?;
        let ParkedReply { file, is_of_write } = parked.remove(&item.bytes.start).expect("the item has a parked reply");
        let load =
            async { if is_of_write { file.load().await } else { timeout(LEADER_WAIT_MAX, file.load()).await.ok()? } };
        let loaded = self.executor.client.unless_aborted(load).await.ok_or(End::Killed)?;
        let (reply, _promise) = loaded.unzip();
        let reply = reply
            .unwrap_or_else(|| self.refusal_of(item, &if is_of_write { UNCERTAIN } else { engine::room::EXHAUSTED }));
        self.executor.out.extend_from_slice(&reply);
        if is_of_write {
            self.protect_reply(self.executor.out.len());
        }
        Ok(())
    }

    /// Marks the scripts that later commands must not overtake.
    fn find_straying(&self, commands: &[u8], items: &mut [Item]) {
        let is_undecided =
            |item: &&mut Item| item.resolved.spec.scope == Scope::Script && item.straying == Straying::Unknown;
        let mut ranges = Ranges::new();
        for item in items.iter_mut().rev().skip(1).filter(is_undecided) {
            let command = item.read(commands, &mut ranges);
            let may_stray =
                self.lets_scripts_stray() && self.may_use_undeclared_keys(&item.resolved, &ranges.args(command));
            item.straying = if may_stray { Straying::Possible } else { Straying::No };
        }
    }

    /// Sends each shard its commands that have no reply, and stores the replies. Returns false if the outcome of a write is
    /// unknown, and the client would repeat no other write along with it.
    async fn run_round(
        &mut self,
        commands: &[u8],
        items: &mut [Item],
        parked: &mut ParkedReplies,
        retries: &mut Retries,
    ) -> Result<bool, End> {
        let (map, db) = (self.executor.server.shards().map(), self.executor.session.db);
        if map.kinds().is_spread(db) {
            self.find_straying(commands, items);
        }
        let parts = next_round(items, &map, db);
        if parts.is_empty() {
            let (item, mut ranges) = (&mut items[0], Ranges::new());
            let command = item.read(commands, &mut ranges);
            let reply = if item.straying == Straying::Found {
                Some(Box::pin(self.run_strayed(&item.resolved, &ranges.args(command))).await?)
            } else {
                Box::pin(self.dispatch(&item.resolved, &ranges.args(command))).await?
            };
            item.reply = reply.map(Bytes::from);
            return Ok(item.reply.is_some());
        }
        let may_be_early = 1 < parts.len() || has_gap(items, &parts[0].1);
        let call = |(shard, part): &(u32, Vec<usize>)| {
            assert!(
                part.iter().all(|index| items[*index].reply.is_none()),
                "a command that has its reply is not sent again"
            );
            let mut call = self.new_call(*shard, items[part[0]].resolved.spec.flags);
            call.is_quick = self.executor.is_resident();
            call.shares_reply_memory = may_be_early;
            // All answers of a round may be in memory at once.
            call.reply_bytes_max = call.reply_bytes_max.map(|bytes| bytes / parts.len());
            for item in part.iter().map(|index| &items[*index]) {
                call.reads_anywhere &=
                    self.executor.session.needs(item.resolved.spec.flags) == keyspace::Needs::AnyNode;
                call.is_quick &= is_quick(item.resolved.spec);
                call.may_stray |= item.resolved.spec.scope == Scope::Script && self.lets_scripts_stray();
                call.leaves_receipts |= leaves_receipt(item.resolved.spec);
                call.is_repeatable &= only_reads(item.resolved.spec.flags);
                call.commands.extend_from_slice(&commands[item.bytes.clone()]);
            }
            call
        };
        let calls: Vec<Call> = parts.iter().map(call).collect();
        // A call whose outcome is unknown can count as a write, too.
        let follows_write = self.executor.follows_write();
        let (mut refused, mut uncertain, part_count) = (Vec::new(), Vec::new(), parts.len());
        for (mut called, (shard, part)) in self.call_each(&calls).await?.into_iter().zip(parts) {
            let answered = &part[..called.as_ref().map_or(0, |(_, answer)| answer.ends.len().min(part.len()))];
            // Of several calls, each has done this on arrival.
            let file = if part_count == 1 && has_large_reply(&called) && has_gap(items, answered) {
                Box::pin(park_last_reply(&self.executor.server, &mut called)).await
            } else {
                self.parked_replies.extract_if(.., |(of, _)| *of == shard).next().map(|(_, reply)| reply)
            };
            if let (Some(file), Some(index)) = (file, answered.last()) {
                let item = &mut items[*index];
                item.is_large = true;
                parked
                    .insert(item.bytes.start, ParkedReply { file, is_of_write: !only_reads(item.resolved.spec.flags) });
            }
            self.keep_copy_promise(&mut called);
            let is_too_large = called.as_ref().is_ok_and(|(_, answer)| answer.outcome == Outcome::TooLarge);
            if !store_replies(items, &part, called) {
                uncertain.push(part);
            } else if items[part[0]].reply.is_none() && items[part[0]].straying != Straying::Found && !is_too_large {
                refused.push((shard, part));
            }
        }
        if uncertain.len() == part_count && !follows_write {
            return Ok(false);
        }
        for part in uncertain {
            self.fail_items(items, part, &UNCERTAIN);
        }
        if !refused.is_empty() {
            retries.pause(self.executor).await?;
        }
        for (shard, part) in refused {
            if let Some(error) = retries.exhausted(self.executor, shard) {
                self.fail_items(items, part, &error);
            }
        }
        Ok(true)
    }

    fn fail_items(&self, items: &mut [Item], part: Vec<usize>, error: &engine::Error) {
        for index in part {
            if items[index].reply.is_none() {
                items[index].reply = Some(self.refusal_of(&items[index], error).into());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::call::Answer;
    use routing::fixtures::{Command, SPREAD, map};

    fn items_of(lines: &[&str]) -> Vec<Item> {
        let item = |command: Command| Item {
            resolved: command.resolved(),
            footprint: command.footprint(SPREAD),
            bytes: 0..0,
            command_count: 1,
            held_end: 0,
            reply: None,
            straying: Straying::No,
            is_large: false,
        };
        lines.iter().copied().map(Command::new).map(item).collect()
    }

    /// An answer whose replies have one byte each.
    fn answer(outcome: Outcome, replies: &str) -> (u64, Answer) {
        (1, Answer { outcome, ends: (1..=replies.len()).collect(), replies: replies.into(), ..Answer::default() })
    }

    #[test]
    fn each_shard_gets_its_commands_in_order_until_they_are_answered() {
        let mut items = items_of(&["SET a 1", "SET b 1", "INCR a", "GET c", "GET a"]);
        assert_eq!(next_round(&items, &map(), SPREAD), [(2, vec![0, 2, 4]), (1, vec![1, 3])]);
        assert!(store_replies(&mut items, &[0, 2, 4], Ok(answer(Outcome::Refused, "x"))));
        assert!(store_replies(&mut items, &[1, 3], Ok(answer(Outcome::Ran, "yz"))));
        let replies: Vec<_> = items.iter().map(|item| item.reply.as_deref().unwrap_or(b"-")).collect();
        assert_eq!(replies.concat(), b"xy-z-");
        assert_eq!(next_round(&items, &map(), SPREAD), [(2, vec![2, 4])]);
    }

    #[test]
    fn no_command_overtakes_one_that_a_split_has_put_in_several_shards() {
        let items = items_of(&["SET a 1", "MGET a b", "SET b 2"]);
        assert_eq!(next_round(&items, &map(), SPREAD), [(2, vec![0])]);
        assert_eq!(next_round(&items[1..], &map(), SPREAD), []);
    }

    #[test]
    fn no_command_overtakes_a_script_that_may_stray() {
        let mut items = items_of(&["SET b 1", "EVAL return 1 a", "GET a", "GET b", "GET a"]);
        items[1].straying = Straying::Possible;
        assert_eq!(next_round(&items, &map(), SPREAD), [(1, vec![0]), (2, vec![1, 2])]);
        assert!(store_replies(&mut items, &[1, 2], Ok(answer(Outcome::Strayed, ""))));
        assert_eq!(next_round(&items, &map(), SPREAD), [(1, vec![0])]);
        assert_eq!(next_round(&items[1..], &map(), SPREAD), []);
    }

    #[test]
    fn a_command_whose_reply_exceeds_its_share_is_sent_again_without_other_shards() {
        let mut items = items_of(&["SET b 1", "LPOP a 9", "GET a", "GET b"]);
        assert!(store_replies(&mut items, &[1, 2], Ok(answer(Outcome::TooLarge, ""))));
        assert_eq!(next_round(&items, &map(), SPREAD), [(1, vec![0])]);
        assert_eq!(next_round(&items[1..], &map(), SPREAD), [(2, vec![0, 1])]);
    }

    #[test]
    fn while_many_replies_wait_only_the_shard_of_the_first_command_is_asked() {
        let mut items = items_of(&["GET a", "GET b", "GET c", "GET a"]);
        items[1].reply = Some(vec![0; EARLY_BYTES_MAX].into());
        assert_eq!(next_round(&items, &map(), SPREAD), [(2, vec![0, 3]), (1, vec![2])]);
        items[1].reply = Some(vec![0; EARLY_BYTES_MAX + 1].into());
        assert_eq!(next_round(&items, &map(), SPREAD), [(2, vec![0, 3])]);
    }

    #[test]
    fn a_write_that_may_have_run_is_not_repeated() {
        let may_repeat = |lines: &[&str], called| store_replies(&mut items_of(lines), &[0, 1], called);
        assert!(may_repeat(&["GET a", "INCR a"], Err(Failure::NotSent)));
        assert!(may_repeat(&["GET a", "GET a"], Err(Failure::Unknown)));
        assert!(!may_repeat(&["GET a", "INCR a"], Err(Failure::Unknown)));
        assert!(!may_repeat(&["GET a", "INCR a"], Ok(answer(Outcome::Unknown, ""))));
        assert!(!may_repeat(&["GET a", "EVAL return 1 a"], Err(Failure::Unknown)));
    }
}
