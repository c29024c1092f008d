//! Collects the commands of a RESP pipeline, and sends each shard its part in one call. So they share one commit.
//!
//! Invariant: commands are sent again only after all calls of the last round have been answered. A shard runs a prefix of its
//! call, so commands for one slot stay in order even while that slot moves. No command overtakes a script that may use its key
//! without declaring it.

use super::Dispatcher;
use super::calls::{Called, Retries, UNCERTAIN, only_reads};
use crate::executor::Origin;
use crate::socket::End;
use base::{DbId, Reader};
use bytes::Bytes;
use engine::footprint::{Footprint, Kinds};
use engine::receipts::leaves_receipt;
use engine::route::Dispatch;
use engine::run::Resolved;
use engine::{Flags, Scope, Spec};
use routing::call::{Call, Failure, Outcome};
use sharding::ShardMap;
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

impl Pipeline {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

struct Item {
    resolved: Resolved,
    footprint: Footprint,
    bytes: Range<usize>,
    reply: Option<Bytes>,
    straying: Straying,
    /// Its reply has exceeded a share of this node's memory, so no other shard is called together with it.
    is_large: bool,
}

/// Whether a script uses keys outside its slot.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Straying {
    /// It is a script, for which that has not mattered yet.
    Unknown,
    No,
    Possible,
    /// Its shard has found that it does.
    Found,
}

impl Item {
    /// Reads its arguments into `ranges`, and returns the bytes to which they refer.
    fn read<'c>(&self, commands: &'c [u8], ranges: &mut Ranges) -> &'c [u8] {
        Call::read_command(&mut Reader::new(&commands[self.bytes.clone()]), ranges).expect("it was written here")
    }
}

/// Whether a command may be in one call with others.
fn may_share_call(spec: &Spec) -> bool {
    matches!(spec.scope, Scope::Keys | Scope::Script)
        && !spec.flags.has(Flags::BLOCKING)
        && !matches!(spec.route.dispatch, Dispatch::Alone | Dispatch::Watch)
}

/// Whether a command uses only keys of the selected database, and one shard has them all.
fn is_for_one_shard(footprint: &Footprint, db: DbId, kinds: Kinds) -> bool {
    footprint.slots.is_some() && footprint.dbs == 1 << db.0 && footprint.conflict(kinds).is_none()
}

/// The shards to call next, each with the indexes of its commands. Empty if the first command is no longer for one shard.
fn next_round(items: &[Item], map: &ShardMap, db: DbId) -> Vec<(u32, Vec<usize>)> {
    let is_crowded = EARLY_BYTES_MAX < items.iter().filter_map(|item| item.reply.as_ref()).map(Bytes::len).sum();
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
    /// Adds a command to the pipeline, if it is for one shard other than 0 and depends on nothing else.
    pub(super) fn try_pipeline(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let (session, spec) = (&self.executor.session, resolved.spec);
        let is_plain = self.executor.origin == Origin::Resp
            && session.is_authenticated
            && session.transaction.is_none()
            && session.is_replied_to()
            && session.caching.is_none()
            && session.debugs.is_none()
            && session.subscription_count == 0
            && !session.monitors
            && may_share_call(spec)
            && !self.executor.has_ordered()
            && !self.executor.server.clients.is_pausing()
            && !self.executor.watches_remotely();
        if !is_plain || (session.user.is_limited() && !engine::acl::may_run(session, *resolved, args)) {
            return false;
        }
        let (footprint, shards) = (Footprint::of(resolved, args, session.db), self.executor.server.shards());
        if !is_for_one_shard(&footprint, session.db, shards.kinds()) {
            return false;
        }
        if self.redirects_to_slots() && self.moved(shards.map().shard_of(&footprint, session.db), &footprint).is_some()
        {
            return false;
        }
        let Pipeline { commands, items } = &mut self.executor.routing.get_or_insert_default().pipeline;
        if COMMANDS_BYTES_MAX < commands.len() + args.within_bytes() {
            return false;
        }
        let start = commands.len();
        Call::put_command(commands, resolved.row.spec.name, args.iter().skip(1));
        let straying = if spec.scope == Scope::Script { Straying::Unknown } else { Straying::No };
        items.push(Item {
            resolved: *resolved,
            footprint,
            bytes: start..commands.len(),
            reply: None,
            straying,
            is_large: false,
        });
        self.executor.client.begin_command(resolved.number());
        true
    }

    /// Runs the collected commands, and appends their replies.
    pub(super) async fn run_by_shard(&mut self) -> Result<(), End> {
        let Pipeline { commands, mut items } =
            std::mem::take(&mut self.executor.routing.get_or_insert_default().pipeline);
        let (mut retries, mut done) = (Retries::new(self.executor), 0);
        while done < items.len() {
            let is_known = self.run_round(&commands, &mut items[done..], &mut retries).await?;
            let now_ns = env::monotonic_ns();
            while let Some(reply) = items.get_mut(done).and_then(|item| item.reply.take()) {
                self.executor.out.extend_from_slice(&reply);
                self.executor.client.end_command(now_ns);
                done += 1;
                self.since_ns = None;
            }
            if !is_known || (done < items.len() && FLUSH_BYTES <= self.executor.out.len()) {
                self.flush().await?;
            }
            if !is_known {
                return Err(End::Io);
            }
        }
        Ok(())
    }

    /// Marks the scripts that later commands must not overtake.
    fn find_straying(&self, commands: &[u8], items: &mut [Item]) {
        let mut ranges = Ranges::new();
        for item in items.iter_mut().rev().skip(1).filter(|item| item.straying == Straying::Unknown) {
            let command = item.read(commands, &mut ranges);
            let may_stray =
                self.lets_scripts_stray() && self.may_use_undeclared_keys(&item.resolved, &ranges.args(command));
            item.straying = if may_stray { Straying::Possible } else { Straying::No };
        }
    }

    /// Sends each shard its commands that have no reply, and stores the replies. Returns false if the outcome of a write is
    /// unknown, and the client would repeat no other write along with it.
    async fn run_round(&mut self, commands: &[u8], items: &mut [Item], retries: &mut Retries) -> Result<bool, End> {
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
        let call = |(shard, part): &(u32, Vec<usize>)| {
            let mut call = self.new_call(*shard, items[part[0]].resolved.spec.flags);
            call.is_quick = self.executor.is_resident();
            // All answers of a round are in memory at once.
            call.shares_reply_memory = 1 < parts.len();
            call.reply_bytes_max = call.reply_bytes_max.map(|bytes| bytes / parts.len());
            for item in part.iter().map(|index| &items[*index]) {
                call.reads_anywhere &=
                    self.executor.session.needs(item.resolved.spec.flags) == keyspace::Needs::AnyNode;
                call.is_quick &= super::ordered::is_quick(item.resolved.spec);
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
        for (called, (shard, part)) in self.call_each(&calls).await?.into_iter().zip(parts) {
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
            let name = crate::executor::calls::ranges_of(&[items[index].resolved.row.spec.name.as_bytes()]);
            items[index].reply.get_or_insert_with(|| self.error_reply(&name.args(&[]), error).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::call::Answer;
    use routing::fixtures::{Command, DETACHED, SPREAD, map};

    fn items_of(lines: &[&str]) -> Vec<Item> {
        let item = |command: Command| Item {
            resolved: command.resolved(),
            footprint: command.footprint(SPREAD),
            bytes: 0..0,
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
    fn only_commands_that_do_not_wait_and_are_for_one_shard_are_collected() {
        let is_collected = |line, db| {
            let command = Command::new(line);
            may_share_call(command.resolved().spec) && is_for_one_shard(&command.footprint(db), db, map().kinds())
        };
        for line in ["SET a 1", "MGET {a}1 {a}2", "EVAL return 1 a"] {
            assert!(is_collected(line, SPREAD), "{line}");
        }
        assert!(is_collected("MGET a b", DETACHED) && !is_collected("MGET a b", SPREAD));
        for line in
            ["BLPOP a 0", "WATCH a", "MIGRATE host 1 a 0 1", "MOVE a 1", "DBSIZE", "EVAL return 0", "HUSTDB GET a"]
        {
            assert!(!is_collected(line, DETACHED), "{line}");
        }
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
