//! Collects the pipeline of a whole database, and sends it to the leader of shard 0 in one call. So its commands keep their
//! order, and share one commit.
//!
//! ```text
//! GET a   PING   MULTI INCR b EXEC   MULTI INCR c          what has arrived
//! item    held   item                held  held            a held reply is made here, and waits for those before it
//! ```
//! Invariant: the user, the database and the modes of the session do not change while commands are collected.

use super::Dispatcher;
use super::calls::Retries;
use super::transaction::put_transaction;
use crate::executor::calls::ranges_of;
use crate::executor::recovery::Substitute;
use crate::socket::End;
use base::Reader;
use engine::footprint::{Footprint, Kinds};
use engine::receipts::leaves_receipt;
use engine::route::{Dispatch, State};
use engine::run::{Resolved, resolve_internal};
use engine::session::ReplyMode;
use engine::transaction::{Transaction, is_local};
use engine::{Error, Flags, Group, Scope, Spec, table};
use routing::call::{Answer, Call, Failure, Outcome, spelling};
use routing::large::is_large;
use routing::site::{Site, publishes};
use wire::args::{Args, Ranges};

/// No further command is collected after this many bytes.
const COMMANDS_BYTES_MAX: usize = 256 << 10;
/// The memory of a larger pipeline is not kept.
const KEPT_BYTES_MAX: usize = 8 << 10;

/// Commands that have no reply yet.
#[derive(Default)]
pub(super) struct Ordered {
    /// Has the commands of the items. Its memory is reused.
    call: Option<Box<Call>>,
    items: Vec<Item>,
    held: Vec<u8>,
    /// Where the held replies of the open transaction begin, if all of them are held.
    transaction_start: Option<usize>,
    /// The databases that were not in shard 0 when the first item was collected.
    kinds: Kinds,
    traits: Traits,
}

/// A command or a transaction.
struct Item {
    name: &'static str,
    /// The size of its commands.
    bytes: usize,
    /// The end of the held replies that precede its own.
    held_end: usize,
    command_count: usize,
}

/// What the items have among them.
#[derive(Clone, Copy, Default)]
struct Traits {
    writes: bool,
    publishes: bool,
    is_slow: bool,
    has_transactions: bool,
}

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
pub(super) fn is_quick(spec: &Spec) -> bool {
    matches!(spec.scope, Scope::Keys | Scope::Nothing)
}

/// Whether a command outside a transaction neither depends on the earlier ones, nor changes how they run.
fn may_run_early(resolved: &Resolved) -> bool {
    let spec = resolved.spec;
    (spec.route.state == State::Transaction && spec.scope != Scope::Queued)
        || (spec.group == Group::Connection && matches!(spec.name, "ping" | "caching"))
}

impl Ordered {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty() && self.held.is_empty()
    }

    fn add(&mut self, name: &'static str, command_count: usize, kinds: Kinds, put: impl FnOnce(&mut Vec<u8>)) {
        if self.items.is_empty() {
            self.kinds = kinds;
        }
        let commands = &mut self.call.get_or_insert_default().commands;
        let start = commands.len();
        put(commands);
        self.items.push(Item { name, bytes: commands.len() - start, held_end: self.held.len(), command_count });
    }

    fn bytes(&self) -> usize {
        self.call.as_ref().map_or(0, |call| call.commands.len()) + self.held.len()
    }

    /// The held replies before the item with this index, or after the last item.
    fn held_before(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |previous| self.items[previous].held_end);
        &self.held[start..self.items.get(index).map_or(self.held.len(), |item| item.held_end)]
    }

    /// An empty pipeline, with the memory of this one.
    fn emptied(mut self, mut call: Box<Call>) -> Ordered {
        if KEPT_BYTES_MAX < call.commands.capacity() + self.held.capacity() {
            return Ordered::default();
        }
        call.commands.clear();
        self.items.clear();
        self.held.clear();
        Ordered { call: Some(call), items: self.items, held: self.held, ..Ordered::default() }
    }
}

impl Dispatcher<'_> {
    fn ordered(&mut self) -> &mut Ordered {
        &mut self.executor.routing.get_or_insert_default().ordered
    }

    /// Adds a command to the pipeline, if it may wait there.
    pub(super) fn try_order(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let session = &self.executor.session;
        let is_plain = self.executor.request.collects
            && self.executor.mode.calls_main()
            && session.is_authenticated
            && !session.only_listens()
            && session.debugs.is_none()
            && matches!(session.reply_mode, ReplyMode::On | ReplyMode::Off)
            && !self.may_be_redirected()
            && (!session.user.is_limited() || engine::acl::may_run(session, *resolved, args));
        // With NOLOOP, an earlier write would silently end the tracking of a key that a later command reads.
        let hides_own_writes = session.caches_no_loop;
        if !is_plain
            || (hides_own_writes && self.ordered().traits.writes)
            || COMMANDS_BYTES_MAX < self.ordered().bytes()
        {
            return false;
        }
        if self.executor.is_in_transaction() || !shares_call(resolved) {
            return self.try_order_other(resolved, args);
        }
        let kinds = self.executor.server.shards().kinds();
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
        self.executor.client.begin_command(resolved.number());
        let name = resolved.row.spec.name;
        let ordered = self.ordered();
        ordered
            .add(name, 1, kinds, |commands| Call::put_command(commands, spelling(resolved, args), args.skip(1).iter()));
        ordered.traits.writes |= leaves_receipt(resolved.spec);
        ordered.traits.publishes |= publishes(resolved.spec);
        ordered.traits.is_slow |= !is_quick(resolved.spec);
        true
    }

    /// As [`Dispatcher::try_order`], for the commands of a transaction, and those that need no leader.
    #[inline(never)]
    fn try_order_other(&mut self, resolved: &Resolved, args: &Args<'_>) -> bool {
        let was_open = self.executor.is_in_transaction();
        if !self.executor.session.is_replied_to()
            || self.executor.server.clients.is_pausing()
            || !self.executor.request.redo.is_clean()
        {
            return false;
        }
        if was_open && resolved.spec.scope == Scope::Queued {
            return self.try_order_exec(resolved);
        }
        if !(self.executor.session.queues(resolved.spec) || (!was_open && may_run_early(resolved))) {
            return false;
        }
        let start = self.executor.out.len();
        let flow = self.run_without_data(resolved, args, &self.executor.moment());
        assert!(flow.is_some(), "a command that locks nothing does not wait");
        let ordered = &mut self.executor.routing.get_or_insert_default().ordered;
        if !was_open {
            ordered.transaction_start = Some(ordered.held.len());
        }
        ordered.held.extend_from_slice(&self.executor.out[start..]);
        self.executor.out.truncate(start);
        true
    }

    /// Replaces the held replies of a transaction with an item. The leader then replies to each of its commands.
    fn try_order_exec(&mut self, exec: &Resolved) -> bool {
        let kinds = self.executor.server.shards().kinds();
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
        let Some(start) = self.ordered().transaction_start.take() else { return false };
        let transaction = self.executor.session.transaction.take().expect("it was just examined");
        transaction.commands().for_each(|(resolved, args)| self.remember_reads(&resolved, &args));
        self.executor.session.forget_caching();
        self.executor.client.set_transaction(None);
        self.executor.client.begin_command(exec.number());
        let ordered = self.ordered();
        ordered.held.truncate(start);
        let command_count = transaction.commands().len() + 2;
        ordered.add(exec.spec.name, command_count, kinds, |commands| put_transaction(commands, &transaction));
        ordered.traits.has_transactions = true;
        for (resolved, _) in transaction.commands() {
            ordered.traits.writes |= resolved.spec.flags.is_held();
            ordered.traits.is_slow |= !is_quick(resolved.spec) || resolved.spec.flags.has(Flags::BLOCKING);
        }
        true
    }

    /// Runs the collected commands, and appends their replies. Once these exceed `bytes_max`, the remaining ones are dropped.
    pub(in crate::executor) async fn run_ordered(&mut self, bytes_max: usize) -> Result<(), End> {
        let mut ordered = std::mem::take(self.ordered());
        let mut call = ordered.call.take().unwrap_or_default();
        let Traits { writes, publishes, is_slow, has_transactions } = ordered.traits;
        let first_message = publishes.then(|| self.executor.server.shards().number_messages(ordered.items.len()));
        let client = std::sync::Arc::clone(&self.executor.client);
        // The health checks see the time without progress as one wait.
        let mut retries = None;
        let mut done = 0;
        while done < ordered.items.len() && self.executor.out.len() <= bytes_max {
            self.update_listing().await;
            self.describe_session(&mut call, Flags::NONE);
            // All calls of a pipeline are of one kind, so a message is repeated either by its number or by its receipt.
            call.leaves_receipts = writes;
            call.is_repeatable = !writes;
            call.first_message = first_message.map_or(0, |first| first + done as u64);
            call.is_quick = !is_slow;
            call.joins_transactions = has_transactions;
            call.takes_parts = call.is_of_guest && self.executor.session.is_replied_to();
            let first = done;
            let called = self.call_one(&call).await?;
            if let Ok((_, answer)) = &called {
                done += self.append_answer(&ordered, first, answer);
            }
            match called.map(|(node, answer)| (node, answer.outcome)) {
                Ok((_, Outcome::Ran | Outcome::Refused)) | Err(Failure::NotSent) => {}
                Ok((node, Outcome::Continues)) => Box::pin(self.receive_parts(node)).await?,
                Ok((_, Outcome::Closes | Outcome::Canceled)) => return self.flush().await.and(Err(End::Closed)),
                _ if !writes => {}
                _ => return self.flush().await.and(Err(End::Io)),
            }
            self.executor.check_output_limit()?;
            if done == ordered.items.len() {
                break;
            }
            call.commands.drain(..ordered.items[first..done].iter().map(|item| item.bytes).sum::<usize>());
            self.flush().await?;
            if first < done {
                retries = None;
                self.since_ns = None;
            } else if self.executor.server.shards().kinds() != ordered.kinds {
                Box::pin(self.route_anew(&ordered, done, &call)).await?;
                break;
            } else if let Err(error) = Box::pin(
                retries.get_or_insert_with(|| (Retries::new(self.executor), client.hold())).0.wait(self.executor, 0),
            )
            .await?
            {
                self.refuse_items(&ordered, done, &error);
                break;
            }
        }
        self.executor.out.extend_from_slice(ordered.held_before(ordered.items.len()));
        *self.ordered() = ordered.emptied(call);
        Ok(())
    }

    /// Appends the replies to the items from `first` on, and returns their number.
    fn append_answer(&mut self, ordered: &Ordered, first: usize, answer: &Answer) -> usize {
        let ends = &answer.ends[..answer.ends.len().min(ordered.items.len() - first)];
        self.executor.client.end_commands(ends.len(), env::monotonic_ns());
        let mut start = 0;
        if !ordered.held.is_empty() {
            for (index, end) in (first..).zip(ends) {
                self.executor.out.extend_from_slice(ordered.held_before(index));
                self.executor.out.extend_from_slice(&answer.replies[std::mem::replace(&mut start, *end)..*end]);
            }
        } else if self.executor.session.is_replied_to() {
            self.executor.out.extend_from_slice(&answer.replies[..ends.last().copied().unwrap_or(0)]);
        }
        ends.len()
    }

    /// Runs the items from `first` on as new commands, because a database has left shard 0 meanwhile.
    async fn route_anew(&mut self, ordered: &Ordered, first: usize, call: &Call) -> Result<(), End> {
        let start = self.executor.out.len();
        let mut substitute = Substitute::of(self.executor, self.transport);
        let mut reader = Reader::new(&call.commands);
        let mut ranges = Ranges::new();
        for (index, item) in ordered.items.iter().enumerate().skip(first) {
            substitute.append(ordered.held_before(index)).await?;
            for _ in 0..item.command_count {
                let command = Call::read_command(&mut reader, &mut ranges).expect("it was written here");
                let args = ranges.args(command);
                let resolved = resolve_internal(table(), &args).expect("it was resolved before");
                if call.is_repeatable && publishes(resolved.spec) {
                    substitute.publish_again(&resolved, &args, call.first_message + (index - first) as u64).await?;
                } else {
                    substitute.run(resolved, args).await?;
                }
            }
        }
        substitute.finish(self.executor).await?;
        if !self.executor.session.is_replied_to() {
            self.executor.out.truncate(start);
        }
        Ok(())
    }

    fn refuse_items(&mut self, ordered: &Ordered, first: usize, error: &Error) {
        for (index, item) in ordered.items.iter().enumerate().skip(first) {
            let reply = self.error_reply(&ranges_of(&[item.name.as_bytes()]).args(&[]), error);
            if self.executor.session.is_replied_to() {
                self.executor.out.extend_from_slice(ordered.held_before(index));
                self.executor.out.extend(reply.repeat(item.command_count));
            }
        }
    }
}
