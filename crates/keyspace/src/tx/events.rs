//! Collects events and messages in a transaction, and delivers them to the listener at the commit. See
//! [`crate::shard::events`].

use super::{FoundKey, Tx};
use crate::database::has_expired;
use crate::shard::events::{CommitReport, Event, KeyEvent, Message, Notice, RecordId};
use base::{DbId, Reader};
use journal::Position;
use smallvec::SmallVec;
use values::databases::LIBRARY_DB;
use values::effect::{Applied, Effect, HashChange};

impl Tx<'_> {
    /// Reports an event of `key` in the selected database, if it is wanted. Call it after the change, with Redis's name
    /// for the event.
    ///
    /// # Cost
    /// One branch if the event is not wanted.
    #[inline]
    pub fn notify(&mut self, event: Event, name: &'static str, key: &[u8]) {
        if self.interests.wants(event) {
            self.report(event, name, self.db, key);
        }
    }

    /// Sets the connection that the transaction works for.
    #[inline]
    pub fn set_origin(&mut self, id: u64) {
        self.origin = id;
    }

    /// Sets whether lookups of absent keys are events from now on, as they are for commands that only read.
    #[inline]
    pub fn report_misses(&mut self, reports: bool) {
        self.reports_misses = reports && self.interests.wants(Event::Miss);
    }

    /// Sends a message when the transaction is committed.
    pub fn publish(&mut self, message: Message) {
        self.rare().notices.push(Notice::Message(message));
    }

    /// Reports [`Notice::Unsubscribed`].
    pub fn notify_unsubscribed(&mut self, client: u64, token: u64) {
        self.rare().notices.push(Notice::Unsubscribed { client, token });
    }

    /// Whether the commit will send a message.
    pub fn has_messages(&self) -> bool {
        self.rare.as_ref().is_some_and(|rare| rare.notices.iter().any(|notice| matches!(notice, Notice::Message(_))))
    }

    /// See [`Listener::journals_notices`](crate::shard::events::Listener::journals_notices).
    pub fn journals_notices(&self) -> bool {
        self.keyspace.listener().is_some_and(crate::shard::events::Listener::journals_notices)
    }

    /// Adds the notices to the record, if there is one and the listener wants that. Returns the record then.
    #[cold]
    pub(super) fn journal_notices(&mut self) -> Option<RecordId> {
        let notices = &self.rare.as_ref().filter(|rare| !rare.notices.is_empty())?.notices;
        let first = self.parts.changed().next()?;
        let record = RecordId { partition: first.guard.id(), version: first.guard.version().next() };
        let note = self.keyspace.listener()?.to_journal(record, self.interests, notices)?;
        self.add_receipt(&note);
        Some(record)
    }

    /// Makes this transaction's reply and notifications also wait for the journal's `position`.
    pub fn reveal(&mut self, position: Position) {
        self.seen = self.seen.max(position);
    }

    /// As [`Tx::peek`], for commands whose lookup of an absent key is an event.
    #[inline]
    pub fn look_for(&mut self, key: &[u8]) -> Option<FoundKey> {
        let found = self.peek(key);
        if found.is_none() && self.reports_misses {
            self.report(Event::Miss, "keymiss", self.db, key);
        }
        found
    }

    /// Whether events of this class are wanted. Check it before looking up what the event needs.
    #[inline]
    pub fn wants_event(&self, event: Event) -> bool {
        self.interests.wants(event)
    }

    #[cold]
    pub(super) fn report(&mut self, event: Event, name: &'static str, db: DbId, key: &[u8]) {
        self.rare().notices.push(Notice::Event(KeyEvent { event, name, db, key: key.into() }));
    }

    /// Reports the events that the next change of `key` implies: `expired` if it replaces an expired key that was not
    /// removed yet, and `new` if the key is absent or expired, because the change can then only create it.
    #[cold]
    pub(super) fn report_implied(&mut self, part: usize, key: &[u8]) {
        let db = self.parts[part].guard.physical(self.db);
        self.load(part, db, key);
        let partition = &self.parts[part].guard;
        let expired = partition
            .find_resident(db, key)
            .map(|place| has_expired(partition.index(db).entry(place).expires(), self.expiry_cutoff));
        if expired == Some(true) {
            self.notify(Event::Expired, "expired", key);
        }
        if expired != Some(false) {
            self.notify(Event::New, "new", key);
        }
    }

    /// Changes `key` and reports what the change implies.
    #[cold]
    pub(super) fn change_reporting(
        &mut self,
        part: usize,
        key: &[u8],
        encode: impl FnOnce(&mut Vec<u8>, u8),
    ) -> Applied {
        self.report_implied(part, key);
        let before = self.parts[part].guard.expired_counts().field_count;
        let applied = self.change_in(part, encode);
        if before < self.parts[part].guard.expired_counts().field_count {
            self.notify(Event::Hash, "hexpired", key);
        }
        applied
    }

    /// Reports the keys and fields that the timer removed from the one locked partition with the effects in `body`.
    #[cold]
    pub(super) fn report_expired(&mut self, body: &[u8]) {
        let mut reader = Reader::new(body);
        while !reader.is_empty() {
            let (physical, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
            if physical >= LIBRARY_DB {
                continue;
            }
            let (key, name) = match effect {
                Effect::Hash { key, change: HashChange::Delete(_) } => (key, "hexpired"),
                Effect::Delete { key } => (key, "expired"),
                // A job that is due, or whose lease has expired, raises no keyspace event.
                Effect::Queue { .. } => continue,
                _ => unreachable!("what ends is removed"),
            };
            let db = self.parts[0].guard.logical(physical);
            if self.interests.wants(Event::Expired) {
                self.report(Event::Expired, name, db, key);
            }
            let is_gone = || self.parts[0].guard.find(physical, key).is_none();
            if name == "hexpired" && self.interests.wants(Event::Generic) && is_gone() {
                self.report(Event::Generic, "del", db, key);
            }
        }
    }

    /// Passes events, messages and changes to the listener, after all of it is in the journal.
    #[cold]
    pub(super) fn call_listener(&mut self, revealed: Position, record: Option<RecordId>) {
        let notices = self.rare.as_ref().map_or(&[][..], |rare| &rare.notices);
        let wants = self.interests.wants_changes();
        let changed = self.parts.changed().filter(|_| wants);
        let changes: SmallVec<&[u8], 4> = changed.map(|part| &part.effects[..]).collect();
        let flushes = self.flushes;
        if notices.is_empty() && changes.is_empty() && !(wants && flushes) {
            return;
        }
        if let Some(listener) = self.keyspace.listener() {
            let (interests, origin) = (self.interests, self.origin);
            listener.on_commit(&CommitReport {
                interests,
                notices,
                changes: &changes,
                flushes,
                origin,
                record,
                revealed,
            });
        }
    }
}
