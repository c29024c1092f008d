//! The commands that a leader has run for its own client, and whose replies have not passed the gate (ADR 0072).
//!
//! If the leader is deposed, they need no receipts: their replies are in its memory, and its log shows which writes survive.
//!
//! Deliberately not here: waiting for that, and running commands again (`recovery.rs`).
//!
//! Invariant: unless the list is abandoned, it has every command whose reply in the buffer depends on uncommitted data.

use base::DbId;
use engine::acl::Account;
use engine::run::Resolved;
use engine::transaction::Transaction;
use engine::waiting::Waiter;
use engine::{Flags, Session};
use journal::Position;
use node::cluster::LeaderEpoch;
use routing::large::LargeCommand;
use std::ops::Range;
use std::sync::Arc;
use wire::args::{Args, ArgsQueue};
use wire::reply::Protocol;

/// Most bytes of arguments that are copied.
const COPIED_BYTES_MAX: usize = 4 << 20;
/// The memory of a larger list is not kept.
const KEPT_BYTES_MAX: usize = 16 << 10;
/// The arguments of a command are copied together with at most so many bytes around them.
const SOURCE_BYTES_MAX: usize = 512;

/// What a command has done. Its position is the end of what must be committed for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    Write(Position),
    Message(Position),
    /// A transaction or script that has published, and has not written.
    ReadAndMessage(Position),
}

impl Effect {
    fn end(self) -> Position {
        match self {
            Effect::Read => Position::ZERO,
            Effect::Write(end) | Effect::Message(end) | Effect::ReadAndMessage(end) => end,
        }
    }
}

/// A command, in the form in which it can run again.
pub(super) enum Source {
    /// With its index in [`RedoList::copies`].
    Copied(Resolved, usize),
    /// Its large arguments are still in the receive buffer.
    Shared(Arc<LargeCommand>),
    Transaction(Box<Transaction>),
    /// A blocking command that was served, and when it began to wait, by [`env::monotonic_ns`].
    Waiter(Arc<Waiter>, u64),
    Missing,
}

impl Source {
    pub(super) fn may_block(&self) -> bool {
        match self {
            Source::Copied(resolved, _) => resolved.spec.flags.has(Flags::BLOCKING),
            Source::Shared(large) => large.resolved.spec.flags.has(Flags::BLOCKING),
            Source::Waiter(..) => true,
            Source::Transaction(_) | Source::Missing => false,
        }
    }
}

pub(super) struct Entry {
    pub(super) source: Source,
    pub(super) effect: Effect,
    pub(super) reply: Range<usize>,
    pub(super) db: DbId,
    pub(super) protocol: Protocol,
}

#[derive(Default)]
pub(super) struct RedoList {
    pub(super) entries: Vec<Entry>,
    pub(super) copies: ArgsQueue,
    /// The user of the last entry.
    user: Option<Arc<Account>>,
    /// The users before that one, each with the end of its replies.
    earlier_users: Vec<(Arc<Account>, usize)>,
    /// A command has the level STRONG.
    pub(super) is_strong: bool,
    /// The epoch of all entries that are no reads.
    pub(super) epoch: Option<LeaderEpoch>,
    /// A command has published or subscribed.
    pub(super) has_unsent_messages: bool,
    is_abandoned: bool,
}

impl RedoList {
    /// Whether no reply depends on this node's leadership.
    #[inline]
    pub(super) fn is_clean(&self) -> bool {
        self.entries.is_empty() && !self.is_abandoned
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned
    }

    /// Notes that the replies so far cannot be recovered.
    #[inline]
    pub(super) fn abandon(&mut self) {
        self.is_abandoned = true;
    }

    /// Forgets all commands.
    #[inline]
    pub(super) fn clear(&mut self) {
        self.is_abandoned = false;
        if self.entries.is_empty() {
            return;
        }
        if KEPT_BYTES_MAX < self.copies.bytes() + self.entries.len() * size_of::<Entry>() {
            self.entries = Vec::new();
            self.copies.clear();
        }
        self.entries.clear();
        self.copies.reset();
        self.earlier_users.clear();
        self.is_strong = false;
        self.epoch = None;
    }

    /// Keeps the arguments of a command. `buffer` may contain them.
    #[inline(always)]
    pub(super) fn keep(&mut self, resolved: &Resolved, args: &Args<'_>, buffer: Option<&Arc<Vec<u8>>>) -> Source {
        if SOURCE_BYTES_MAX < args.within_bytes() {
            return self.keep_large(resolved, args, buffer);
        }
        self.copies.push_with_source(args);
        Source::Copied(*resolved, self.copies.count() - 1)
    }

    #[inline(never)]
    fn keep_large(&mut self, resolved: &Resolved, args: &Args<'_>, buffer: Option<&Arc<Vec<u8>>>) -> Source {
        if let Some(large) = LargeCommand::new(resolved, args, buffer) {
            return Source::Shared(large);
        }
        if COPIED_BYTES_MAX < self.copies.bytes() + args.iter().map(<[u8]>::len).sum::<usize>() {
            return Source::Missing;
        }
        self.copies.push(args.iter());
        Source::Copied(*resolved, self.copies.count() - 1)
    }

    /// Adds a command that has just run in `session`. `epoch` returns the present epoch.
    #[inline]
    pub(super) fn add(&mut self, entry: Entry, session: &Session, epoch: impl FnOnce() -> LeaderEpoch) {
        if !self.user.as_ref().is_some_and(|user| Arc::ptr_eq(user, &session.user)) {
            self.change_user(&session.user);
        }
        if !matches!(entry.effect, Effect::Read) {
            let led = epoch().last_led();
            self.is_abandoned |= self.epoch.replace(led).is_some_and(|earlier| earlier != led);
        }
        self.entries.push(entry);
    }

    #[cold]
    fn change_user(&mut self, user: &Arc<Account>) {
        let earlier = self.user.replace(Arc::clone(user));
        self.earlier_users.extend(earlier.zip(self.entries.last().map(|last| last.reply.end)));
    }

    /// The user that has sent a command.
    pub(super) fn user_of(&self, entry: &Entry) -> &Arc<Account> {
        let index = self.earlier_users.partition_point(|(_, end)| *end < entry.reply.end);
        self.earlier_users.get(index).map(|(user, _)| user).or(self.user.as_ref()).expect("each entry has a user")
    }

    /// The end of what the commands need committed.
    pub(super) fn end(&self) -> Position {
        self.entries.iter().map(|entry| entry.effect.end()).max().unwrap_or(Position::ZERO)
    }

    /// The commands that must run again if the journal survives up to `end`. `None` if one of them cannot.
    ///
    /// A read before a surviving write is valid: the new leader had that write when it was elected. A later read may be stale.
    pub(super) fn undone(&self, end: Position) -> Option<Vec<&Entry>> {
        let has_survived = |entry: &Entry| matches!(entry.effect, Effect::Write(written) if written <= end);
        let first = self.entries.iter().rposition(has_survived).map_or(0, |last| last + 1);
        let mut undone = Vec::new();
        for entry in &self.entries[first..] {
            match entry.effect {
                // This node still sends the message, by the same condition.
                Effect::Message(revealed) if revealed <= end => {}
                Effect::ReadAndMessage(revealed) if revealed <= end => return None,
                _ if matches!(entry.source, Source::Missing) => return None,
                _ => undone.push(entry),
            }
        }
        Some(undone)
    }

    /// What a planted bug makes of [`RedoList::undone`]; `None` if it changes nothing.
    #[cfg(debug_assertions)]
    pub(super) fn undone_with_bug(&self, bug: Option<net::faults::Bug>) -> Option<Vec<&Entry>> {
        use net::faults::Bug;
        match bug? {
            Bug::ReleasesLostWrites => self.undone(self.end()),
            Bug::RepeatsSurvivingWrites => self.undone(Position::ZERO),
            Bug::RepeatsEarlierReads => {
                Some(self.entries.iter().filter(|entry| entry.effect == Effect::Read).collect())
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Effect::{Message, Read, ReadAndMessage, Write};

    fn at(offset: u64) -> Position {
        Position::from_raw(offset)
    }

    /// The indexes of the commands that run again.
    fn undone(effects: &[Effect], end: u64) -> Option<Vec<usize>> {
        let entry = |(index, effect): (usize, &Effect)| Entry {
            source: Source::Transaction(Box::new(Transaction::empty())),
            effect: *effect,
            reply: index..index + 1,
            db: DbId(0),
            protocol: Protocol::Resp2,
        };
        let list = RedoList { entries: effects.iter().enumerate().map(entry).collect(), ..RedoList::default() };
        Some(list.undone(at(end))?.iter().map(|entry| entry.reply.start).collect())
    }

    #[test]
    fn everything_after_the_last_surviving_write_runs_again() {
        let effects = [Read, Write(at(10)), Read, Write(at(20)), Read];
        assert_eq!(undone(&effects, 9), Some(vec![0, 1, 2, 3, 4]));
        assert_eq!(undone(&effects, 10), Some(vec![2, 3, 4]));
        assert_eq!(undone(&effects, 20), Some(vec![4]));
    }

    #[test]
    fn a_message_that_is_sent_anyway_is_not_published_again() {
        assert_eq!(undone(&[Read, Message(at(5)), Write(at(10)), Message(at(10))], 5), Some(vec![0, 2, 3]));
        assert_eq!(undone(&[ReadAndMessage(at(5))], 4), Some(vec![0]));
        assert_eq!(undone(&[ReadAndMessage(at(5))], 5), None);
    }
}
