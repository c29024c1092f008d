//! Decides which commands may wait in a pipeline, and adds them.

use super::Target;
use crate::executor::Origin;
use crate::executor::route::Dispatcher;
use crate::executor::route::transaction::put_transaction;
use base::DbId;
use engine::footprint::{Footprint, Kinds};
use engine::receipts::leaves_receipt;
use engine::route::{Dispatch, State};
use engine::run::Resolved;
use engine::session::ReplyMode;
use engine::transaction::{Transaction, is_local};
use engine::{Flags, Group, Scope, Spec};
use routing::call::{Call, spelling};
use routing::large::is_large;
use routing::site::{Site, publishes};
use wire::args::Args;

/// No further command is collected after this many bytes of commands and held replies.
const PIPELINE_BYTES_MAX: usize = 256 << 10;

/// Whether a command may be in one call with others of a whole database.
#[inline]
pub(in crate::executor) fn shares_call(resolved: &Resolved) -> bool {
    let spec = resolved.spec;
    Site::of(resolved) == Site::Leader
        && !spec.flags.has(Flags::BLOCKING)
        && !matches!(spec.route.dispatch, Dispatch::Alone | Dispatch::Watch)
        && (matches!(spec.scope, Scope::Keys | Scope::Script) || publishes(spec))
        && (leaves_receipt(spec) || publishes(spec) || !spec.flags.is_held())
}

/// Whether a command that shares calls may also share a task with the calls of other clients.
#[inline]
pub(in crate::executor::route) fn is_quick(spec: &Spec) -> bool {
    matches!(spec.scope, Scope::Keys | Scope::Nothing)
}

/// Whether a command outside a transaction neither depends on the earlier ones, nor changes how they run.
fn may_run_early(resolved: &Resolved) -> bool {
    let spec = resolved.spec;
    (spec.route.state == State::Transaction && spec.scope != Scope::Queued)
        || (spec.group == Group::Connection && matches!(spec.name, "ping" | "caching"))
}

/// Whether a command may be in one call with others of a detached or spread database.
fn may_share_call(spec: &Spec) -> bool {
    matches!(spec.scope, Scope::Keys | Scope::Script)
        && !spec.flags.has(Flags::BLOCKING)
        && !matches!(spec.route.dispatch, Dispatch::Alone | Dispatch::Watch)
}

/// Whether a command uses only keys of the selected database, and one shard has them all.
fn is_for_one_shard(footprint: &Footprint, db: DbId, kinds: Kinds) -> bool {
    footprint.slots.is_some() && footprint.dbs == 1 << db.0 && footprint.conflict(kinds).is_none()
}

impl Dispatcher<'_> {
    /// Adds a command to the pipeline, if it may wait there.
    pub(in crate::executor::route) fn try_collect(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let session = &self.executor.session;
        let may_run = session.is_authenticated
            && session.debugs.is_none()
            && (!session.user.is_limited() || engine::acl::may_run(session, *resolved, args));
        if !may_run || !self.executor.request.collects {
            return false;
        }
        let target = match self.executor.uses_whole_database() {
            true if !self.executor.mode.calls_main() => return false,
            true => Target::Main,
            false => Target::Shards,
        };
        let kinds = self.executor.server.shards().kinds();
        let pipeline = self.pipeline();
        if pipeline.is_empty() {
            pipeline.target = target;
        }
        if pipeline.items.is_empty() {
            pipeline.kinds = kinds;
        }
        pipeline.target == target
            && pipeline.commands.len() + pipeline.held.len() <= PIPELINE_BYTES_MAX
            && match target {
                Target::Main => self.try_collect_for_main(resolved, args),
                Target::Shards => self.try_collect_for_shard(resolved, args, kinds),
            }
    }

    /// Adds a command that is for one shard other than 0, and depends on nothing else.
    fn try_collect_for_shard(&mut self, resolved: &Resolved, args: &Args<'_>, kinds: Kinds) -> bool {
        let fits = self.pipeline().commands.len() + args.within_bytes() <= PIPELINE_BYTES_MAX;
        let session = &self.executor.session;
        let is_plain = fits
            && self.executor.origin == Origin::Resp
            && session.transaction.is_none()
            && session.is_replied_to()
            && session.caching.is_none()
            && session.subscription_count == 0
            && !session.monitors
            && may_share_call(resolved.spec)
            && !self.executor.server.clients.is_pausing()
            && !self.executor.watches_remotely();
        if !is_plain {
            return false;
        }
        let footprint = Footprint::of(resolved, args, session.db);
        let shard = || self.executor.server.shards().map().shard_of(&footprint, session.db);
        if !is_for_one_shard(&footprint, session.db, kinds)
            || (self.redirects_to_slots() && self.moved(shard(), &footprint).is_some())
        {
            return false;
        }
        self.add_command(resolved, args, footprint);
        true
    }

    /// Adds a command of a whole database, or holds its reply.
    fn try_collect_for_main(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let session = &self.executor.session;
        let is_plain = !session.only_listens()
            && matches!(session.reply_mode, ReplyMode::On | ReplyMode::Off)
            && !self.may_be_redirected();
        // With NOLOOP, an earlier write would silently end the tracking of a key that a later command reads.
        let hides_own_writes = session.caches_no_loop;
        if !is_plain || (hides_own_writes && self.pipeline().traits.writes) {
            return false;
        }
        if self.executor.is_in_transaction() || !shares_call(resolved) {
            return self.try_collect_other(resolved, args);
        }
        if self.reads_here(resolved, args)
            || is_large(args)
            || !self.is_for_main(|| Footprint::of(resolved, args, self.executor.session.db))
        {
            return false;
        }
        if self.executor.session.caching.is_some() {
            self.remember_reads(resolved, args);
            self.executor.session.forget_caching();
        }
        self.add_command(resolved, args, Footprint::default());
        let traits = &mut self.pipeline().traits;
        traits.writes |= leaves_receipt(resolved.spec);
        traits.publishes |= publishes(resolved.spec);
        traits.is_slow |= !is_quick(resolved.spec);
        true
    }

    #[inline]
    fn add_command(&mut self, resolved: &Resolved, args: &Args<'_>, footprint: Footprint) {
        self.executor.client.begin_command(resolved.number());
        let put = |commands: &mut Vec<u8>| Call::put_command(commands, spelling(resolved, args), args.skip(1).iter());
        self.pipeline().add(*resolved, footprint, 1, put);
    }

    /// As [`Dispatcher::try_collect_for_main`], for the commands of a transaction, and those that need no leader.
    #[inline(never)]
    fn try_collect_other(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let was_open = self.executor.is_in_transaction();
        if !self.executor.session.is_replied_to()
            || self.executor.server.clients.is_pausing()
            || !self.executor.request.redo.is_clean()
        {
            return false;
        }
        if was_open && resolved.spec.scope == Scope::Queued {
            return self.try_collect_exec(resolved);
        }
        if !(self.executor.session.queues(resolved.spec) || (!was_open && may_run_early(resolved))) {
            return false;
        }
        let start = self.executor.out.len();
        let flow = self.run_without_data(resolved, args, &self.executor.moment());
        assert!(flow.is_some(), "a command that locks nothing does not wait");
        let pipeline = &mut self.executor.routing.get_or_insert_default().pipeline;
        if !was_open {
            pipeline.transaction_start = Some(pipeline.held.len());
        }
        pipeline.held.extend_from_slice(&self.executor.out[start..]);
        self.executor.out.truncate(start);
        true
    }

    /// Replaces the held replies of a transaction with an item. The leader then replies to each of its commands.
    fn try_collect_exec(&mut self, exec: &Resolved) -> bool {
        let is_plain = |transaction: &Transaction| {
            !transaction.is_aborted()
                && transaction.watched_count() == 0
                && transaction.selected().is_none()
                && !transaction.commands().any(|(resolved, _)| is_local(&resolved))
                && self.is_for_main(|| Footprint::of_transaction(transaction, self.executor.session.db))
        };
        if self.executor.watches_remotely() || !self.executor.session.transaction.as_deref().is_some_and(is_plain) {
            return false;
        }
        let Some(start) = self.pipeline().transaction_start.take() else { return false };
        let transaction = self.executor.session.transaction.take().expect("it was just examined");
        transaction.commands().for_each(|(resolved, args)| self.remember_reads(&resolved, &args));
        self.executor.session.forget_caching();
        self.executor.client.set_transaction(None);
        self.executor.client.begin_command(exec.number());
        let pipeline = self.pipeline();
        pipeline.held.truncate(start);
        let command_count = transaction.commands().len() + 2;
        pipeline.add(*exec, Footprint::default(), command_count, |commands| put_transaction(commands, &transaction));
        pipeline.traits.has_transactions = true;
        for (resolved, _) in transaction.commands() {
            pipeline.traits.writes |= resolved.spec.flags.is_held();
            pipeline.traits.is_slow |= !is_quick(resolved.spec) || resolved.spec.flags.has(Flags::BLOCKING);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::fixtures::{Command, DETACHED, SPREAD, map};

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
}
