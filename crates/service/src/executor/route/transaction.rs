//! WATCH and EXEC in other shards. Commands are queued on this node, and sent together. The shard's leader keeps the watched keys.
//!
//! Invariant: if that leader has lost the watched keys, as after a failover or a split, EXEC fails as if one had changed.

use super::Dispatcher;
use super::calls::{Attempt, Retries};
use crate::executor::Origin;
use crate::hooks::Router;
use crate::socket::End;
use base::DbId;
use base::slot::slot_of;
use engine::exec::{discarded, ensure_reversible};
use engine::footprint::{Conflict, Footprint, Kinds, keys_of};
use engine::host::Unblock;
use engine::messages::copied::CopiedSubscriptions;
use engine::receipts::leaves_receipt;
use engine::run::Resolved;
use engine::transaction::Transaction;
use engine::{Error, Flags, Scope};
use keyspace::shard::key_set::KeySet;
use placement::NodeId;
use routing::call::{Answer, Call, Outcome, Watch, spelling};
use routing::site::{is_left_here, runs_here};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::args::Args;

const ABORTED: Error = Error::text("EXECABORT Transaction discarded because of previous errors.");

/// Why one shard cannot run some commands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Their keys have several slots.
    Slots,
    /// A script has used a key outside its slots.
    Strayed,
    /// They use blobs, too.
    Blobs,
}

/// Keys that the leaders of shards watch for this client. Dropping it ends that.
pub(super) struct RemoteWatch {
    router: Arc<dyn Router>,
    pub(super) shards: BTreeMap<u32, ShardWatch>,
    footprint: Footprint,
    /// One of the keys, for error messages.
    key: Vec<u8>,
}

/// The watched keys of one shard.
pub(super) struct ShardWatch {
    pub(super) token: u64,
    node: NodeId,
    pub(super) keys: KeySet,
}

impl Drop for RemoteWatch {
    fn drop(&mut self) {
        self.shards.values().for_each(|watch| self.router.unwatch(watch.node, watch.token));
    }
}

fn joined(mut footprint: Footprint, watched: &Footprint) -> Footprint {
    if let Some((db, (low, high))) = watched.db().zip(watched.slots) {
        footprint.add_slot(db, low);
        footprint.add_slot(db, high);
    }
    footprint
}

/// Appends MULTI, the commands for the leader, and EXEC.
pub(super) fn put_transaction(commands: &mut Vec<u8>, transaction: &Transaction) {
    Call::put_command(commands, "MULTI", [].into_iter());
    for (resolved, args) in transaction.commands().filter(|(resolved, _)| !is_left_here(resolved)) {
        Call::put_command(commands, spelling(&resolved, &args), args.iter().skip(1));
    }
    Call::put_command(commands, "EXEC", [].into_iter());
}

/// The reason why the leader has refused to queue a command, to which this node has replied QUEUED.
fn queueing_error(answer: &Answer) -> Option<Error> {
    let ends = answer.ends.split_last()?.1;
    let text = ends.windows(2).find_map(|pair| answer.replies[pair[0]..pair[1]].strip_prefix(b"-"))?;
    Some(engine::refuse!("{}", String::from_utf8_lossy(text).trim_end()))
}

impl Dispatcher<'_> {
    /// The reply to WATCH.
    pub(super) async fn watch(
        &mut self,
        footprint: &Footprint,
        resolved: &Resolved,
        args: &Args<'_>,
    ) -> Result<Vec<u8>, End> {
        let (router, earlier) =
            (Arc::clone(self.executor.server.router()), self.executor.routing.get_or_insert_default().watch.take());
        let new = || RemoteWatch { router, shards: BTreeMap::new(), footprint: *footprint, key: args.at(1).to_vec() };
        let mut watch = earlier.unwrap_or_else(new);
        let all = joined(*footprint, &watch.footprint);
        let reply = match all.conflict(self.executor.server.shards().kinds()) {
            Some(conflict) if !(matches!(conflict, Conflict::Slots(_)) && self.spans_slots()) => {
                let keys: Vec<&[u8]> = [&watch.key[..]].into_iter().chain(args.iter().skip(1)).collect();
                self.error_reply(args, &conflict.error(&keys))
            }
            _ => {
                watch.footprint = all;
                self.watch_keys(&mut watch, resolved, args).await?
            }
        };
        self.executor.routing.get_or_insert_default().watch = (!watch.shards.is_empty()).then_some(watch);
        Ok(reply)
    }

    async fn watch_keys(
        &mut self,
        watch: &mut RemoteWatch,
        resolved: &Resolved,
        args: &Args<'_>,
    ) -> Result<Vec<u8>, End> {
        let (mut open, mut retries) = (args.iter().skip(1).collect::<Vec<_>>(), Retries::new(self.executor));
        while let Some(first) = open.first() {
            let (map, db) = (self.executor.server.shards().map(), self.executor.session.db);
            let shard = map.locate(db, slot_of(first));
            let (keys, others): (Vec<&[u8]>, _) = open.iter().partition(|key| map.locate(db, slot_of(key)) == shard);
            let earlier = watch.shards.get(&shard).map(|earlier| earlier.token);
            let token = earlier.unwrap_or_else(|| self.executor.server.shards().next_token());
            let call = self.call_with(shard, resolved, keys.iter().copied());
            let call = Call { watch: earlier.map_or(Watch::Begin(token), Watch::Continue), ..call };
            match self.call_one(&call).await? {
                Ok((_, Answer { outcome: Outcome::Ran, replies, .. })) if !replies.starts_with(b"+") => {
                    return Ok(replies);
                }
                called @ Ok((_, Answer { outcome: Outcome::Closes, .. })) => {
                    self.conclude(&call, called).await?;
                }
                // If the earlier keys are lost, the transaction will fail anyway.
                Ok((node, Answer { outcome: Outcome::Ran | Outcome::WatchLost, .. })) => {
                    let watched =
                        watch.shards.entry(shard).or_insert(ShardWatch { token, node, keys: KeySet::default() });
                    for key in keys {
                        watched.keys.add_key(key);
                    }
                    open = others;
                }
                _ => {
                    if let Err(error) = retries.wait(self.executor, shard).await? {
                        return Ok(self.error_reply(args, &error));
                    }
                }
            }
        }
        Ok(b"+OK\r\n".to_vec())
    }

    /// The reply to EXEC. `None` if this node can run the transaction in shard 0.
    pub(super) async fn route_exec(&mut self, exec: &Resolved) -> Result<Option<Vec<u8>>, End> {
        let Some(transaction) = self.executor.session.transaction.take() else { return Ok(None) };
        let (footprint, kinds) =
            (Footprint::of_transaction(&transaction, self.executor.session.db), self.executor.server.shards().kinds());
        let uses_data = footprint != Footprint::default();
        let is_main = footprint.conflict(kinds).is_none()
            && footprint.dbs & kinds.detached == 0
            && !self.executor.watches_remotely();
        // Without data, a transaction runs with the selected database unless it needs this node.
        let is_here = is_main && (uses_data || !self.is_away() || transaction.ensure_movable().is_err());
        if is_here && !self.executor.mode.calls_main() && (!self.executor.server.must_forward() || !self.is_away()) {
            self.executor.session.transaction = Some(transaction);
            return Ok(None);
        }
        let watch = self.executor.routing.get_or_insert_default().watch.take();
        self.executor.client.set_transaction(None);
        let is_mixed =
            self.executor.uses_whole_database() && transaction.commands().any(|(resolved, _)| runs_here(&resolved));
        let copied = if is_mixed { self.copy_subscriptions(&transaction).await? } else { None };
        let reply = match self.send_transaction(&transaction, footprint, watch, copied.as_ref()).await? {
            Ok(reply) => reply,
            Err(error) => {
                self.error_reply(&crate::executor::calls::ranges_of(&[exec.spec.name.as_bytes()]).args(&[]), &error)
            }
        };
        Ok(Some(if is_mixed { self.complete_here(&transaction, reply, copied.as_deref()).await? } else { reply }))
    }

    /// The database of a transaction that one shard cannot run, and the reason.
    fn reach_of(&self, footprint: &Footprint, kinds: Kinds) -> Result<Option<(DbId, Reach)>, Conflict> {
        match footprint.conflict(kinds) {
            Some(Conflict::Blobs(db)) if self.executor.server.has_wide_transactions() => {
                self.reach_of(&Footprint { needs_main: false, ..*footprint }, kinds).map(|_| Some((db, Reach::Blobs)))
            }
            Some(Conflict::Slots(db) | Conflict::WholeDatabase(db)) if self.spans_slots() => {
                Ok(Some((db, Reach::Slots)))
            }
            conflict => conflict.map_or(Ok(None), Err),
        }
    }

    async fn send_transaction(
        &mut self,
        transaction: &Transaction,
        footprint: Footprint,
        mut watch: Option<RemoteWatch>,
        copied: Option<&Arc<CopiedSubscriptions>>,
    ) -> Result<Result<Vec<u8>, Error>, End> {
        if transaction.is_aborted() {
            return Ok(Err(transaction.abort_cause().map_or(ABORTED, discarded)));
        }
        if let Err(error) = ensure_reversible(transaction) {
            return Ok(Err(discarded(&error)));
        }
        let is_mixed = transaction.commands().any(|(resolved, _)| runs_here(&resolved));
        let footprint = watch.as_ref().map_or(footprint, |watch| joined(footprint, &watch.footprint));
        let (failed, mut retries) = (self.unblocked_reply(Unblock::Timeout), Retries::new(self.executor));
        let mut commands = Vec::new();
        put_transaction(&mut commands, transaction);
        transaction.commands().for_each(|(resolved, args)| self.remember_reads(&resolved, &args));
        let needs_receipt = |resolved: Resolved| {
            leaves_receipt(resolved.spec) || (self.executor.mode.is_resident() && resolved.spec.flags.is_held())
        };
        let leaves_receipts = transaction.commands().any(|(resolved, _)| needs_receipt(resolved));
        loop {
            let map = self.executor.server.shards().map();
            if !(self.executor.uses_whole_database() && self.is_for_main(|| footprint))
                && let Err(error) = transaction.ensure_movable()
            {
                return Ok(Err(error));
            }
            let across = match self.reach_of(&footprint, map.kinds()) {
                Ok(across) => across,
                Err(conflict) => return Ok(Err(conflict_error(conflict, transaction, watch.as_ref()))),
            };
            // These keys were watched before their database left shard 0.
            if transaction.watched_count() != 0 || transaction.has_lost_watch {
                return Ok(Ok(failed));
            }
            if let Some((db, reach)) = across {
                return Box::pin(self.exec_across(db, reach, transaction, watch.as_ref())).await;
            }
            let shard = map.shard_of(&footprint, self.executor.session.db);
            if watch.as_ref().is_some_and(|watch| !watch.shards.keys().eq([&shard])) {
                return Ok(Ok(failed));
            }
            if shard == 0 {
                self.update_listing().await;
            }
            let mut call =
                Call { is_transaction: true, leaves_receipts, commands, ..self.new_call(shard, Flags::WRITE) };
            call.watch = watch.as_ref().map_or(Watch::None, |watch| Watch::Continue(watch.shards[&shard].token));
            call.subscriptions = copied.cloned();
            call.is_repeatable = !leaves_receipts && !transaction.flags().is_held();
            call.may_stray = transaction.commands().any(|(resolved, _)| resolved.spec.scope == Scope::Script)
                && self.lets_scripts_stray();
            call.takes_parts = call.is_listed && self.executor.session.is_replied_to() && !is_mixed;
            let called = self.call_one(&call).await?;
            commands = std::mem::take(&mut call.commands);
            if let (Ok((_, Answer { outcome: Outcome::Strayed, .. })), Some(db)) = (&called, footprint.db()) {
                return Box::pin(self.exec_across(db, Reach::Strayed, transaction, watch.as_ref())).await;
            }
            match (&called, &mut watch) {
                (Ok((_, Answer { outcome: Outcome::WatchLost | Outcome::Refused, .. })), Some(_)) => {
                    return Ok(Ok(failed));
                }
                (Ok((_, answer @ Answer { outcome: Outcome::Ran | Outcome::Continues, .. })), watch) => {
                    if let Some(watch) = watch {
                        watch.shards.clear();
                    }
                    if transaction.selected().is_some() {
                        self.executor.session.db = answer.db;
                        self.executor.update_registry();
                        self.outdate_listing();
                    }
                    if let Some(error) = queueing_error(answer).filter(|_| shard == 0) {
                        // A request has one reply, which is that of the first refused command.
                        return Ok(Err(if self.executor.origin == Origin::Resp { discarded(&error) } else { error }));
                    }
                }
                _ => {}
            }
            if let Attempt::Replied(reply) = self.conclude(&call, called).await? {
                return Ok(Ok(reply));
            }
            if let Err(error) = retries.wait(self.executor, shard).await? {
                return Ok(Err(error));
            }
        }
    }
}

fn conflict_error(conflict: Conflict, transaction: &Transaction, watch: Option<&RemoteWatch>) -> Error {
    let watched = watch.map(|watch| &watch.key[..]).into_iter().chain(transaction.watched_keys().map(|(_, key)| key));
    conflict.error(
        &watched
            .chain(transaction.commands().flat_map(|(resolved, args)| keys_of(&resolved, &args)))
            .collect::<Vec<_>>(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use routing::fixtures::{Command, DETACHED, SPREAD, map};

    fn is_local(command: &Command) -> bool {
        let mut transaction = Transaction::empty();
        transaction.queue(command.resolved(), &command.args(), Flags::NONE);
        transaction.ensure_movable().is_err()
    }

    #[test]
    fn commands_on_this_node_or_connection_cannot_run_in_another_shard() {
        for line in ["CONFIG SET a b", "CLIENT ID", "CLIENT LIST", "CLIENT HELP", "SUBSCRIBE news", "READONLY"] {
            assert!(is_local(&Command::new(line)), "{line}");
        }
        for line in ["SET a 1", "SELECT 1", "UNWATCH", "INFO", "PING", "PUBLISH news text"] {
            assert!(!is_local(&Command::new(line)), "{line}");
        }
    }

    #[test]
    fn watched_keys_conflict_as_if_the_transaction_used_them() {
        let watched = Command::new("WATCH a").footprint(SPREAD);
        let conflict = |line, db| joined(Command::new(line).footprint(db), &watched).conflict(map().kinds());
        assert_eq!(conflict("SET {a}1 x", SPREAD), None);
        assert_eq!(conflict("SET b x", SPREAD), Some(Conflict::Slots(SPREAD)));
        assert_eq!(conflict("SET a x", DETACHED), Some(Conflict::Databases(SPREAD, DETACHED)));
    }
}
