//! WATCH and EXEC in other shards. Commands are queued on this node, and sent together. The shard's leader keeps the watched keys.
//!
//! Invariant: if that leader has lost the watched keys, as after a failover or a split, EXEC fails as if one had changed.

use super::calls::{Attempt, Retries, attempt_of};
use crate::executor::{Executor, Transport};
use crate::hooks::Router;
use crate::socket::End;
use base::slot::slot_of;
use engine::exec::discarded;
use engine::footprint::{Conflict, Footprint, keys_of};
use engine::host::Unblock;
use engine::receipts::leaves_receipt;
use engine::run::Resolved;
use engine::transaction::Transaction;
use engine::{Error, Flags};
use placement::NodeId;
use routing::call::{Answer, Call, Failure, Outcome, Watch};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wire::args::Args;

const ABORTED: Error = Error::text("EXECABORT Transaction discarded because of previous errors.");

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
    pub(super) slots: BTreeSet<u16>,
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

impl Executor {
    /// The reply to WATCH.
    pub(super) async fn watch(
        &mut self,
        footprint: &Footprint,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Vec<u8>, End> {
        let (router, earlier) = (Arc::clone(self.server.router()), self.routing.get_or_insert_default().watch.take());
        let new = || RemoteWatch { router, shards: BTreeMap::new(), footprint: *footprint, key: args.at(1).to_vec() };
        let mut watch = earlier.unwrap_or_else(new);
        let all = joined(*footprint, &watch.footprint);
        let reply = match all.conflict(self.server.shards().kinds()) {
            Some(conflict) if !(matches!(conflict, Conflict::Slots(_)) && self.spans_slots()) => {
                let keys: Vec<&[u8]> = [&watch.key[..]].into_iter().chain(args.iter().skip(1)).collect();
                self.error_reply(args, &conflict.error(&keys))
            }
            _ => {
                watch.footprint = all;
                self.watch_keys(&mut watch, resolved, args, transport).await?
            }
        };
        self.routing.get_or_insert_default().watch = (!watch.shards.is_empty()).then_some(watch);
        Ok(reply)
    }

    async fn watch_keys(
        &mut self,
        watch: &mut RemoteWatch,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Vec<u8>, End> {
        let (mut open, mut retries) = (args.iter().skip(1).collect::<Vec<_>>(), Retries::new(self));
        while let Some(first) = open.first() {
            let (map, db) = (self.server.shards().map(), self.session.db);
            let shard = map.locate(db, slot_of(first));
            let (keys, others): (Vec<&[u8]>, _) = open.iter().partition(|key| map.locate(db, slot_of(key)) == shard);
            let earlier = watch.shards.get(&shard).map(|earlier| earlier.token);
            let token = earlier.unwrap_or_else(|| self.server.shards().next_token());
            let call = self.call_with(shard, resolved, keys.iter().copied());
            let call = Call { watch: earlier.map_or(Watch::Begin(token), Watch::Continue), ..call };
            match self.call_each(&[call], transport).await?.swap_remove(0) {
                Ok((_, Answer { outcome: Outcome::Ran, replies, .. })) if !replies.starts_with(b"+") => {
                    return Ok(replies);
                }
                // If the earlier keys are lost, the transaction will fail anyway.
                Ok((node, Answer { outcome: Outcome::Ran | Outcome::WatchLost, .. })) => {
                    let watched =
                        watch.shards.entry(shard).or_insert(ShardWatch { token, node, slots: BTreeSet::new() });
                    watched.slots.extend(keys.into_iter().map(slot_of));
                    open = others;
                }
                _ => {
                    if let Err(error) = retries.wait(self, shard).await? {
                        return Ok(self.error_reply(args, &error));
                    }
                }
            }
        }
        Ok(b"+OK\r\n".to_vec())
    }

    /// The reply to EXEC. `None` if this node can run the transaction in shard 0.
    pub(super) async fn route_exec(
        &mut self,
        exec: &Resolved,
        transport: &mut dyn Transport,
    ) -> Result<Option<Vec<u8>>, End> {
        let Some(transaction) = self.session.transaction.take() else { return Ok(None) };
        let (footprint, kinds) =
            (Footprint::of_transaction(&transaction, self.session.db), self.server.shards().kinds());
        let uses_data = footprint != Footprint::default();
        let is_main =
            footprint.conflict(kinds).is_none() && footprint.dbs & kinds.detached == 0 && !self.watches_remotely();
        // Without data, a transaction runs with the selected database unless it needs this node.
        let is_here = is_main && (uses_data || !self.is_away() || transaction.ensure_movable().is_err());
        if is_here && (!self.server.must_forward() || !self.is_away()) {
            self.session.transaction = Some(transaction);
            return Ok(None);
        }
        let watch = self.routing.get_or_insert_default().watch.take();
        self.client.set_transaction(None);
        let reply = match self.send_transaction(&transaction, footprint, watch, transport).await? {
            Ok(reply) => reply,
            Err(error) => {
                self.error_reply(&crate::executor::calls::ranges_of(&[exec.spec.name.as_bytes()]).args(&[]), &error)
            }
        };
        Ok(Some(reply))
    }

    async fn send_transaction(
        &mut self,
        transaction: &Transaction,
        footprint: Footprint,
        mut watch: Option<RemoteWatch>,
        transport: &mut dyn Transport,
    ) -> Result<Result<Vec<u8>, Error>, End> {
        if transaction.is_aborted() {
            return Ok(Err(transaction.abort_cause().map_or(ABORTED, discarded)));
        }
        if let Err(error) = transaction.ensure_movable() {
            return Ok(Err(error));
        }
        let footprint = watch.as_ref().map_or(footprint, |watch| joined(footprint, &watch.footprint));
        let (failed, mut retries) = (self.unblocked_reply(Unblock::Timeout), Retries::new(self));
        let mut commands = Vec::new();
        Call::put_command(&mut commands, "multi", [].into_iter());
        for (resolved, args) in transaction.commands() {
            self.remember_reads(&resolved, &args);
            Call::put_command(&mut commands, resolved.row.spec.name, args.iter().skip(1));
        }
        Call::put_command(&mut commands, "exec", [].into_iter());
        let leaves_receipts = transaction.commands().any(|(resolved, _)| leaves_receipt(resolved.spec));
        loop {
            let map = self.server.shards().map();
            let spread = match footprint.conflict(map.kinds()) {
                Some(Conflict::Slots(db) | Conflict::WholeDatabase(db)) if self.spans_slots() => Some(db),
                Some(conflict) => return Ok(Err(conflict_error(conflict, transaction, watch.as_ref()))),
                None => None,
            };
            // These keys were watched before their database left shard 0.
            if transaction.watched_count() != 0 {
                return Ok(Ok(failed));
            }
            if let Some(db) = spread {
                return Box::pin(self.exec_across(db, transaction, watch.as_ref(), transport)).await;
            }
            let shard = map.shard_of(&footprint, self.session.db);
            if watch.as_ref().is_some_and(|watch| !watch.shards.keys().eq([&shard])) {
                return Ok(Ok(failed));
            }
            let mut call =
                [Call { is_transaction: true, leaves_receipts, commands, ..self.new_call(shard, Flags::WRITE) }];
            call[0].watch = watch.as_ref().map_or(Watch::None, |watch| Watch::Continue(watch.shards[&shard].token));
            let called = self.call_each(&call, transport).await?.swap_remove(0);
            [Call { commands, .. }] = call;
            match (&called, &mut watch) {
                (Ok((_, Answer { outcome: Outcome::WatchLost | Outcome::Refused, .. })), Some(_)) => {
                    return Ok(Ok(failed));
                }
                (Ok((_, answer @ Answer { outcome: Outcome::Ran, .. })), watch) => {
                    if let Some(watch) = watch {
                        watch.shards.clear();
                    }
                    if std::mem::replace(&mut self.session.db, answer.db) != answer.db {
                        self.update_registry();
                    }
                }
                (Ok(_) | Err(Failure::NotSent | Failure::Unknown), _) => {}
            }
            if let Attempt::Replied(reply) = attempt_of(called, transaction.flags())? {
                return Ok(Ok(reply));
            }
            if let Err(error) = retries.wait(self, shard).await? {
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
