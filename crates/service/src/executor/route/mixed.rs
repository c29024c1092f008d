//! A transaction of a whole database that also has commands on its connection, such as CLIENT SETNAME or SUBSCRIBE.
//!
//! The leader runs the commands on data, and those on subscriptions, for which it gets a [copy](engine::messages::copied). If it commits
//! them, the client's node runs the others, and inserts their replies.
//!
//! Invariant: the client misses no message. New subscriptions begin before the call, and old ones end only with the commit.

use super::Dispatcher;
use super::replies::{after_head, decode, reply_bytes};
use crate::socket::End;
use engine::messages::channels::ChannelKind;
use engine::messages::copied::{CopiedSubscriptions, SubscriptionSet, kind_of};
use engine::run::Resolved;
use engine::transaction::Transaction;
use routing::site::{changes_subscriptions, is_left_here, unsubscribes};
use std::sync::Arc;
use wire::args::Args;
use wire::reply::Reply;
use wire::value::Value;

/// Applies a command that subscribes or unsubscribes. Returns the number of its replies.
fn apply(subscriptions: &mut SubscriptionSet, resolved: &Resolved, args: &Args<'_>) -> usize {
    let (names, named) = (subscriptions.names(kind_of(resolved.spec.name)), args.skip(1));
    if !unsubscribes(resolved.spec) {
        names.extend(named.iter().map(Arc::from));
    } else if named.count() == 0 {
        return std::mem::take(names).len().max(1);
    } else {
        named.iter().for_each(|name| _ = names.remove(name));
    }
    named.count()
}

/// Moves the first of some replies to `out`.
fn move_reply(replies: &mut &[u8], out: &mut Vec<u8>) -> Result<(), End> {
    let (first, rest) = replies.split_at(reply_bytes(replies).ok_or(End::Io)?);
    out.extend_from_slice(first);
    *replies = rest;
    Ok(())
}

/// Removes the messages of some subscriptions from encoded pushes.
fn remove_messages(pushes: &mut Vec<u8>, is_removed: impl Fn(ChannelKind, &[u8]) -> bool) {
    let is_kept = |push: &[u8]| {
        let Ok(Value::Array(parts) | Value::Push(parts)) = decode(push) else { return true };
        let [Value::Bulk(word), Value::Bulk(name), ..] = &parts[..] else { return true };
        match &word[..] {
            b"message" => !is_removed(ChannelKind::Channel, name),
            b"pmessage" => !is_removed(ChannelKind::Pattern, name),
            b"smessage" => !is_removed(ChannelKind::Shard, name),
            _ => true,
        }
    };
    let all = std::mem::take(pushes);
    let mut rest = &all[..];
    while let Some(push) = rest.split_off(..reply_bytes(rest).unwrap_or(rest.len())).filter(|push| !push.is_empty()) {
        pushes.extend_from_slice(if is_kept(push) { push } else { &[] });
    }
}

impl Dispatcher<'_> {
    /// Begins the subscriptions that a transaction will leave. Returns `None` if it changes none.
    pub(super) async fn copy_subscriptions(
        &mut self,
        transaction: &Transaction,
    ) -> Result<Option<Arc<CopiedSubscriptions>>, End> {
        let changes = || transaction.commands().filter(|(resolved, _)| changes_subscriptions(resolved.spec));
        if changes().next().is_none() {
            return Ok(None);
        }
        self.executor.settle(self.transport).await.map_err(|_| End::Io)?;
        let (server, session) = (&self.executor.server, &self.executor.session);
        let (channels, id) = (server.clients.channels(), session.id);
        let before = SubscriptionSet::of(channels, id);
        let mut after = before.clone();
        let is_permitted = |(resolved, args): &(Resolved, Args<'_>)| engine::acl::may_run(session, *resolved, args);
        let permitted: Vec<_> = changes().filter(is_permitted).collect();
        for (resolved, args) in &permitted {
            apply(&mut after, resolved, args);
        }
        let receiver = server.clients.receiver(id).ok_or(End::Killed)?;
        for (kind, name) in after.without(&before) {
            channels.subscribe(id, kind, name, &receiver);
        }
        // A change of the user's rules in between has not found these subscriptions.
        if !permitted.iter().all(is_permitted) {
            return Err(End::Killed);
        }
        let ending: Vec<_> = before.without(&after).map(|(kind, name)| (kind, Arc::clone(name))).collect();
        let token = if ending.is_empty() { 0 } else { server.shards().next_token() };
        channels.end_at_commit(id, token, ending);
        let counted = SubscriptionSet::of(channels, id);
        let copied = CopiedSubscriptions { token, counted, remaining: after, current: before };
        self.note_subscriptions();
        self.executor.wait_for_messages().await.map_err(|_| End::Io)?;
        Ok(Some(Arc::new(copied)))
    }

    /// Leaves the client only these subscriptions.
    async fn end_other_subscriptions(&mut self, wanted: &SubscriptionSet) -> Result<(), End> {
        let (clients, id) = (Arc::clone(&self.executor.server.clients), self.executor.session.id);
        let channels = clients.channels();
        if SubscriptionSet::of(channels, id).without(wanted).next().is_some() {
            self.executor.catch_up_on_messages().await;
        }
        channels.end_at_commit(id, 0, Vec::new());
        let present = SubscriptionSet::of(channels, id);
        // The leader has judged the user's permissions differently, so the client may have missed a message.
        if wanted.without(&present).next().is_some() {
            return Err(End::Killed);
        }
        for (kind, name) in present.without(wanted) {
            channels.unsubscribe(id, kind, name);
        }
        self.note_subscriptions();
        Ok(())
    }

    fn note_subscriptions(&mut self) {
        let executor = &mut *self.executor;
        executor.session.subscription_count = executor.server.clients.channels().counts(executor.session.id).total();
        executor.update_registry();
        executor.session.has_unsent_messages = true;
    }

    /// Runs the commands that the leader has not got, and returns the complete reply to EXEC. `reply` is the leader's.
    pub(super) async fn complete_here(
        &mut self,
        transaction: &Transaction,
        reply: Vec<u8>,
        copied: Option<&CopiedSubscriptions>,
    ) -> Result<Vec<u8>, End> {
        self.executor.session.copied_subscriptions = copied.cloned().map(Box::new);
        let is_committed = matches!(reply[..], [b'*', b'0'..=b'9', ..]);
        let reply = if is_committed { self.merge_replies(transaction, &reply)? } else { reply };
        if let Some((first, last)) = copied.zip(self.executor.session.copied_subscriptions.take()) {
            self.end_other_subscriptions(&last.current).await?;
            self.executor.request.is_settled = false;
            let is_undone = |kind, name: &[u8]| {
                first.counted.contains(kind, name)
                    && !first.current.contains(kind, name)
                    && !last.current.contains(kind, name)
            };
            self.executor.client.feed.withdraw(|pushes| remove_messages(pushes, is_undone));
        }
        self.outdate_listing();
        Ok(reply)
    }

    /// Also applies the commands that the leader has accepted to this node's copy of the subscriptions.
    fn merge_replies(&mut self, transaction: &Transaction, reply: &[u8]) -> Result<Vec<u8>, End> {
        let (caching, mut changes_tracking) = (self.executor.session.caching, false);
        let (mut elements, mut complete) = (after_head(reply), Vec::new());
        Reply::new(&mut complete, self.executor.session.protocol).array(transaction.commands().len());
        for (resolved, args) in transaction.commands() {
            if is_left_here(&resolved) {
                complete.extend(self.run_here(resolved, &args)?);
                changes_tracking |= self.executor.session.caching != caching || resolved.spec.name == "caching";
                continue;
            }
            let has_changed = changes_subscriptions(resolved.spec) && !elements.starts_with(b"-");
            let copied = self.executor.session.copied_subscriptions.as_mut().filter(|_| has_changed);
            let reply_count = copied.map_or(1, |copied| apply(&mut copied.current, &resolved, &args));
            (0..reply_count).try_for_each(|_| move_reply(&mut elements, &mut complete))?;
        }
        // The keys were read before that.
        if changes_tracking && transaction.commands().any(|(resolved, _)| !routing::site::runs_here(&resolved)) {
            self.executor.server.clients.tracking().invalidate_all_of(self.executor.session.id);
        }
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
        executor.request.redo.clear();
        if matches!(ran.map_err(|_| End::Io)?, engine::Flow::Close) {
            executor.client.drain();
        }
        let reply = executor.out.split_off(start);
        Ok(if reply.starts_with(b"*") { after_head(&reply).to_vec() } else { reply })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_messages_of_undone_subscriptions_are_removed() {
        let push = |word: &str, name: &str| format!(">3\r\n${}\r\n{word}\r\n$1\r\n{name}\r\n$1\r\na\r\n", word.len());
        let kept = [push("message", "b"), push("smessage", "a"), ">2\r\n$10\r\ninvalidate\r\n_\r\n".to_owned()];
        let mut pushes = kept.join(&push("message", "a")).into_bytes();
        remove_messages(&mut pushes, |kind, name| kind == ChannelKind::Channel && name == b"a");
        assert_eq!(pushes, kept.concat().as_bytes());
    }
}
