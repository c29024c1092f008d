//! Streams in a transaction.
//!
//! Before calling a function that changes a stream, the same transaction must have called [`Tx::stream`] for the key
//! and found a stream or nothing.

use super::{Stop, Tx};
use crate::index::entry::Stored;
use base::TimeMs;
use values::effect::stream as effects;
use values::effect::stream::{ConsumerName, PendingEntry};
use values::stream::{BlockLimits, Counters, MessageName, ProducerState, Progress, Stream, StreamId};
use values::value::{Kind, Value};

impl Tx<'_> {
    /// The stream at `key`.
    ///
    /// # Errors
    /// As [`Tx::string`].
    #[inline]
    pub fn stream(&mut self, key: &[u8]) -> Result<Option<&Stream>, Stop> {
        let Some(found) = self.find(key) else { return Ok(None) };
        if found.kind != Kind::Stream {
            return Err(Stop::WrongType);
        }
        self.ensure_resident(key, found)?;
        match self.entry(found).stored() {
            Stored::Boxed(Value::Stream(stream)) => Ok(Some(stream)),
            _ => unreachable!("a resident stream is boxed"),
        }
    }

    /// The limits at which a stream block is full.
    #[inline]
    pub fn stream_limits(&self) -> BlockLimits {
        self.keyspace.stream_limits()
    }

    fn change_stream(&mut self, key: &[u8], encode: impl FnOnce(&mut Vec<u8>, u8)) -> u64 {
        self.ensure_looked_at(key);
        let applied = self.change(key, encode);
        applied.added + applied.removed
    }

    /// As [`Tx::change_stream`], for changes that blocked commands do not wait for: no new entry, and no stream or
    /// group created or removed.
    fn change_stream_silently(&mut self, key: &[u8], encode: impl FnOnce(&mut Vec<u8>, u8)) -> u64 {
        self.ensure_looked_at(key);
        let applied = self.change_silently(self.part_of(key), key, encode);
        applied.added + applied.removed
    }

    fn ensure_looked_at(&self, key: &[u8]) {
        debug_assert!(
            self.peek_resident(key).is_none_or(|found| found.kind == Kind::Stream && !found.is_spilled),
            "a stream is looked at before it is changed"
        );
    }

    /// Adds an entry, whose id must be above all others, in a new block if it `opens` one. Creates the stream if
    /// absent.
    pub fn stream_add<'f>(
        &mut self,
        key: &[u8],
        id: StreamId,
        opens: bool,
        fields: impl ExactSizeIterator<Item = (&'f [u8], &'f [u8])>,
    ) {
        let added = self.change_stream(key, |out, db| effects::put_stream_add(out, db, key, id, opens, fields));
        assert!(added == 1, "the id of an entry was compared with the last");
    }

    /// Removes all entries up to `through`. Returns how many.
    pub fn stream_trim(&mut self, key: &[u8], through: StreamId) -> u64 {
        let count = self.change_stream_silently(key, |out, db| effects::put_stream_trim(out, db, key, through));
        self.count_taken(count)
    }

    /// Deletes the entries with these ascending ids. Returns how many existed.
    pub fn stream_delete(&mut self, key: &[u8], ids: &[StreamId]) -> u64 {
        let count = self.change_stream_silently(key, |out, db| effects::put_stream_delete(out, db, key, ids));
        self.count_taken(count)
    }

    /// Sets the stream's counters.
    pub fn stream_set_counters(&mut self, key: &[u8], counters: Counters) {
        self.change_stream(key, |out, db| effects::put_stream_counters(out, db, key, counters));
    }

    /// Sets a group's progress. Creates the group, and the stream, if absent.
    pub fn stream_put_group(&mut self, key: &[u8], group: &[u8], progress: Progress) {
        self.change_stream(key, |out, db| effects::put_stream_group(out, db, key, group, progress));
    }

    /// Removes a group.
    pub fn stream_remove_group(&mut self, key: &[u8], group: &[u8]) {
        self.change_stream(key, |out, db| effects::put_stream_group_remove(out, db, key, group));
    }

    /// Notes that a consumer asked for entries and, unless `None`, when it last received some. Creates it if absent.
    pub fn stream_see(&mut self, key: &[u8], who: ConsumerName<'_>, seen_at: TimeMs, active_at: Option<TimeMs>) {
        self.change_stream_silently(key, |out, db| effects::put_stream_see(out, db, key, who, seen_at, active_at));
    }

    /// Removes a consumer. Returns how many entries were pending with it.
    pub fn stream_remove_consumer(&mut self, key: &[u8], who: ConsumerName<'_>) -> u64 {
        self.change_stream_silently(key, |out, db| effects::put_stream_consumer_remove(out, db, key, who))
    }

    /// Delivers entries with ascending ids to a consumer for the first time. Creates the consumer if absent.
    pub fn stream_deliver(
        &mut self,
        key: &[u8],
        who: ConsumerName<'_>,
        at: TimeMs,
        progress: Progress,
        ids: &[StreamId],
    ) {
        self.count_taken(ids.len() as u64);
        self.change_stream_silently(key, |out, db| effects::put_stream_deliver(out, db, key, who, at, progress, ids));
    }

    /// Makes entries pending with an existing consumer.
    pub fn stream_claim(&mut self, key: &[u8], who: ConsumerName<'_>, pending: &[PendingEntry]) {
        self.count_taken(pending.len() as u64);
        self.change_stream_silently(key, |out, db| effects::put_stream_claim(out, db, key, who, pending));
    }

    /// Makes entries pending with a consumer that stands for nobody, and wakes blocked consumers. Creates it if absent.
    pub fn stream_return(&mut self, key: &[u8], who: ConsumerName<'_>, pending: &[PendingEntry]) {
        self.change_stream(key, |out, db| effects::put_stream_see(out, db, key, who, TimeMs(0), None));
        self.stream_claim(key, who, pending);
    }

    /// See [`Stream::set_producers`].
    pub fn stream_set_producers(&mut self, key: &[u8], state: ProducerState) {
        self.change_stream_silently(key, |out, db| effects::put_stream_producers(out, db, key, state));
    }

    /// See [`Stream::set_message`].
    pub fn stream_set_message(&mut self, key: &[u8], name: MessageName<'_>, entry: Option<StreamId>) {
        self.change_stream_silently(key, |out, db| effects::put_stream_message(out, db, key, name, entry));
    }

    /// Acknowledges entries with ascending ids. Returns how many were pending.
    pub fn stream_release(&mut self, key: &[u8], group: &[u8], ids: &[StreamId]) -> u64 {
        let count = self.change_stream_silently(key, |out, db| effects::put_stream_release(out, db, key, group, ids));
        self.count_taken(count)
    }
}
