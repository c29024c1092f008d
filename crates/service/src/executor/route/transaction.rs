//! WATCH and EXEC in other shards. Commands are queued on this node, and sent together. The shard's leader keeps the watched keys.
//!
//! Invariant: if that leader has lost the watched keys, as after a failover or a split, EXEC fails as if one had changed.

use super::calls::{Attempt, Retries, attempt_of};
use crate::executor::{Executor, Transport};
use crate::hooks::Router;
use crate::shards::call::{Answer, Call, Failure, Outcome, Watch};
use crate::socket::End;
use commands::engine::footprint::{Conflict, Footprint, keys_of};
use commands::engine::host::Unblock;
use commands::engine::placement::Placement;
use commands::engine::route::State;
use commands::engine::run::Resolved;
use commands::engine::transaction::Transaction;
use commands::{Error, Flags};
use placement::NodeId;
use std::sync::Arc;
use wire::args::Args;

const ABORTED: Error = Error::text("EXECABORT Transaction discarded because of previous errors.");

/// Keys that the leader of a shard watches for this client. Dropping it ends that.
pub(super) struct RemoteWatch {
    router: Arc<dyn Router>,
    token: u64,
    /// The node that has the keys, unless it has lost them.
    node: Option<NodeId>,
    footprint: Footprint,
    /// One of the keys, for error messages.
    key: Vec<u8>,
}

impl Drop for RemoteWatch {
    fn drop(&mut self) {
        self.node.into_iter().for_each(|node| self.router.unwatch(node, self.token));
    }
}

fn joined(mut footprint: Footprint, watched: &Footprint) -> Footprint {
    if let Some((db, (low, high))) = watched.db().zip(watched.slots) {
        footprint.add_slot(db, low);
        footprint.add_slot(db, high);
    }
    footprint
}

/// Whether a queued command acts on this node or on this connection, which another shard cannot do for it.
fn is_local(resolved: &Resolved) -> bool {
    match resolved.spec.route.state {
        State::Clients => true,
        State::Select | State::Unwatch => false,
        _ => resolved.spec.flags.has(Flags::OF_CONNECTION) || Placement::of(resolved) == Placement::NodeChange,
    }
}

impl Executor {
    /// Has a shard watch keys.
    pub(super) async fn watch(
        &mut self,
        shard: u32,
        footprint: &Footprint,
        resolved: &Resolved,
        args: &Args<'_>,
        transport: &mut dyn Transport,
    ) -> Result<Attempt, End> {
        let (router, earlier) = (Arc::clone(self.server.router()), self.routing.get_or_insert_default().watch.take());
        let all = earlier.as_ref().map_or(*footprint, |earlier| joined(*footprint, &earlier.footprint));
        if let Some(conflict) = all.conflict(self.server.shards().kinds()) {
            let keys: Vec<&[u8]> = earlier.iter().map(|earlier| &earlier.key[..]).chain(args.iter().skip(1)).collect();
            let reply = self.error_reply(args, &conflict.error(&keys));
            self.routing.get_or_insert_default().watch = earlier;
            return Ok(Attempt::Replied(reply));
        }
        let token = earlier.as_ref().map_or_else(|| self.server.shards().next_token(), |earlier| earlier.token);
        let watch = if earlier.is_some() { Watch::Continue(token) } else { Watch::Begin(token) };
        let call = Call { watch, ..self.call_with(shard, resolved, args.iter().skip(1)) };
        let mut watch = earlier.unwrap_or_else(|| RemoteWatch {
            router,
            token,
            node: None,
            footprint: all,
            key: args.at(1).to_vec(),
        });
        let attempt = match self.call_each(&[call], transport).await?.swap_remove(0) {
            Ok((node, Answer { outcome: Outcome::Ran, replies, .. })) if replies.starts_with(b"+") => {
                (watch.node, watch.footprint) = (Some(node), all);
                Attempt::Replied(replies)
            }
            // The transaction will fail, so the further keys need not be watched.
            Ok((_, Answer { outcome: Outcome::WatchLost, .. })) => Attempt::Replied(b"+OK\r\n".to_vec()),
            called => attempt_of(called, Flags::READONLY)?,
        };
        self.routing.get_or_insert_default().watch = watch.node.is_some().then_some(watch);
        Ok(attempt)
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
        let is_here = is_main
            && (uses_data || !self.is_away() || transaction.commands().any(|(resolved, _)| is_local(&resolved)));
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
            return Ok(Err(ABORTED));
        }
        if let Some((resolved, _)) = transaction.commands().find(|(resolved, _)| is_local(resolved)) {
            return Ok(Err(commands::refuse!(
                "CROSSSHARD '{}' acts on this node or connection, but the transaction runs on the leader of a shard. Send it \
                 outside MULTI",
                resolved.full_name()
            )));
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
        loop {
            let map = self.server.shards().map();
            if let Some(conflict) = footprint.conflict(map.kinds()) {
                return Ok(Err(conflict_error(conflict, transaction, watch.as_ref())));
            }
            // These keys were watched before their database left shard 0.
            if transaction.watched_count() != 0 {
                return Ok(Ok(failed));
            }
            let shard = map.shard_of(&footprint, self.session.db);
            let mut call = [Call { is_transaction: true, commands, ..self.new_call(shard, Flags::WRITE) }];
            call[0].watch = watch.as_ref().map_or(Watch::None, |watch| Watch::Continue(watch.token));
            let called = self.call_each(&call, transport).await?.swap_remove(0);
            [Call { commands, .. }] = call;
            match (&called, &mut watch) {
                (Ok((_, Answer { outcome: Outcome::WatchLost | Outcome::Refused, .. })), Some(_)) => {
                    return Ok(Ok(failed));
                }
                (Ok((_, answer @ Answer { outcome: Outcome::Ran, .. })), watch) => {
                    if let Some(watch) = watch {
                        watch.node = None;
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
    use crate::executor::route::fixtures::{Command, DETACHED, SPREAD, map};

    #[test]
    fn commands_on_this_node_or_connection_cannot_run_in_another_shard() {
        for line in ["CONFIG SET a b", "CLIENT ID", "CLIENT LIST", "CLIENT HELP", "SUBSCRIBE news", "READONLY"] {
            assert!(is_local(&Command::new(line).resolved()), "{line}");
        }
        for line in ["SET a 1", "SELECT 1", "UNWATCH", "INFO", "PING", "PUBLISH news text"] {
            assert!(!is_local(&Command::new(line).resolved()), "{line}");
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
