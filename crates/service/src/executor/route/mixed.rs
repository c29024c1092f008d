//! A transaction of a whole database that also has commands on its connection, such as CLIENT SETNAME or SUBSCRIBE.
//!
//! The leader runs the other commands. If it commits them, the client's node runs these, and inserts their replies.
//! Subscriptions begin before, so that no message after the commit is missed, and are undone if there is no commit.

use super::Dispatcher;
use super::own_messages::{Published, Subscriptions, redeliver};
use super::replies::{after_head, reply_bytes};
use crate::socket::End;
use engine::Group;
use engine::run::Resolved;
use engine::transaction::Transaction;
use routing::site::{publishes, runs_here, unsubscribes};
use std::collections::VecDeque;
use wire::args::Args;
use wire::reply::Reply;

/// The subscriptions that have begun before the transaction.
pub(super) struct EarlySubscriptions {
    replies: VecDeque<Vec<u8>>,
    before: Subscriptions,
    /// The subscriptions after the commands of `replies`.
    replied: Subscriptions,
}

/// The number of an integer reply.
fn count_in(reply: &[u8]) -> Option<usize> {
    base::number::parse_u64(reply.strip_prefix(b":")?.trim_ascii_end()).map(|count| count as usize)
}

impl Dispatcher<'_> {
    /// Runs the commands that subscribe, up to the first one that unsubscribes. The later ones subscribe without a reply.
    pub(super) async fn subscribe_early(&mut self, transaction: &Transaction) -> Result<EarlySubscriptions, End> {
        self.executor.settle(self.transport).await.map_err(|_| End::Io)?;
        let (before, mut replies) = (self.subscriptions(), VecDeque::new());
        let mut commands =
            transaction.commands().filter(|(resolved, _)| resolved.spec.group == Group::Pubsub && runs_here(resolved));
        for (resolved, args) in commands.by_ref().take_while(|(resolved, _)| !unsubscribes(resolved.spec)) {
            replies.push_back(self.run_here(resolved, &args)?);
        }
        let (replied, mut later) = (self.subscriptions(), Subscriptions::default());
        for (resolved, args) in commands.filter(|(resolved, _)| !unsubscribes(resolved.spec)) {
            later.apply(resolved.spec, &args);
        }
        let (clients, id) = (&self.executor.server.clients, self.executor.session.id);
        for (kind, name) in later.without(&replied) {
            clients.channels().subscribe(id, *kind, name, &clients.receiver(id).ok_or(End::Killed)?);
            self.executor.session.has_unsent_messages = true;
        }
        self.executor.wait_for_messages().await.map_err(|_| End::Io)?;
        Ok(EarlySubscriptions { replies, before, replied })
    }

    fn subscriptions(&self) -> Subscriptions {
        Subscriptions::of(self.executor.server.clients.channels(), self.executor.session.id)
    }

    fn undo_subscriptions(&mut self, early: &EarlySubscriptions) {
        let present = self.subscriptions();
        let executor = &mut *self.executor;
        let channels = executor.server.clients.channels();
        let id = executor.session.id;
        for (kind, name) in present.without(&early.before) {
            executor.session.subscription_count = channels.unsubscribe(id, *kind, name).total();
        }
        executor.update_registry();
        executor.session.has_unsent_messages = true;
        executor.is_settled = false;
        self.drop_stray_messages();
    }

    /// In RESP2, a client without subscriptions would take a message for a reply.
    fn drop_stray_messages(&self) {
        let executor = &*self.executor;
        if executor.session.protocol == wire::reply::Protocol::Resp2 && executor.session.subscription_count == 0 {
            executor.client.feed.take_into(&mut Vec::new());
            executor.client.feed.written();
        }
    }

    /// Runs the remaining commands that the leader has not got, and returns the complete reply to EXEC. `reply` is the leader's.
    pub(super) fn complete_here(
        &mut self,
        transaction: &Transaction,
        reply: Vec<u8>,
        mut early: EarlySubscriptions,
    ) -> Result<Vec<u8>, End> {
        if !matches!(reply[..], [b'*', b'0'..=b'9', ..]) {
            self.undo_subscriptions(&early);
            return Ok(reply);
        }
        let caching = self.executor.session.caching;
        let mut elements = after_head(&reply);
        let mut complete = Vec::new();
        Reply::new(&mut complete, self.executor.session.protocol).array(transaction.commands().len());
        let mut changes_tracking = false;
        let (at_commit, mut at_command, mut published) = (self.subscriptions(), early.before, Vec::new());
        // Their commands run now, and the replies before theirs must not count them.
        for (kind, name) in at_commit.without(&early.replied) {
            self.executor.server.clients.channels().unsubscribe(self.executor.session.id, *kind, name);
        }
        for (resolved, args) in transaction.commands() {
            let spec = resolved.spec;
            if !runs_here(&resolved) {
                let (element, rest) = elements.split_at(reply_bytes(elements).ok_or(End::Io)?);
                elements = rest;
                let Some(count) = count_in(element).filter(|_| publishes(spec)) else {
                    complete.extend_from_slice(element);
                    continue;
                };
                let served = at_commit.matching(spec, &args);
                let count = count.saturating_sub(served.count()) + at_command.matching(spec, &args).count();
                Reply::new(&mut complete, self.executor.session.protocol).count(count);
                published.push((spec, args, served, count));
            } else if spec.group == Group::Pubsub {
                at_command.apply(spec, &args);
                complete.extend(early.replies.pop_front().map_or_else(|| self.run_here(resolved, &args), Ok)?);
            } else {
                complete.extend(self.run_here(resolved, &args)?);
                changes_tracking |= self.executor.session.caching != caching || resolved.spec.name == "caching";
            }
        }
        let correct = |(spec, args, served, count)| {
            let wanted = if count == 0 { Subscriptions::default() } else { at_command.matching(spec, &args) };
            Published { args, served, wanted }
        };
        let published: Vec<Published<'_>> = published.into_iter().map(correct).collect();
        redeliver(&self.executor.client, self.executor.session.protocol, &published);
        // The keys were read before that.
        if changes_tracking && transaction.commands().any(|(resolved, _)| !runs_here(&resolved)) {
            self.executor.server.clients.tracking().invalidate_all_of(self.executor.session.id);
        }
        self.drop_stray_messages();
        self.outdate_listing();
        Ok(complete)
    }

    /// Runs a command in a transaction of its own, so that it cannot wait, and returns its reply.
    fn run_here(&mut self, resolved: Resolved, args: &Args<'_>) -> Result<Vec<u8>, End> {
        let executor = &mut *self.executor;
        let start = executor.out.len();
        executor.session.transaction.insert(Box::new(Transaction::empty())).queue(resolved, args, resolved.spec.flags);
        let exec = Resolved::of(engine::table(), "exec");
        let ran = executor.try_run(&exec, &crate::executor::calls::ranges_of(&[b"EXEC"]).args(&[]), &executor.moment());
        // The earlier replies have passed their gate, and this one reveals no data.
        executor.redo.clear();
        if matches!(ran.map_err(|_| End::Io)?, engine::Flow::Close) {
            executor.client.drain();
        }
        let reply = executor.out.split_off(start);
        Ok(if reply.starts_with(b"*") { after_head(&reply).to_vec() } else { reply })
    }
}
