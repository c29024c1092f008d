//! The commands for a change of a collection. Their size follows the change, not the collection.

use super::script::Script;
use super::translate::{Facts, Untranslatable};
use crate::snapshot::Dialect;
use base::TimeMs;
use base::number::format_i64;
use keyspace::partition::Fact;
use rdb::NO_CONSUMER;
use values::effect::sorted_set::SortedSetChange;
use values::effect::stream::{ConsumerName, PendingEntry, StreamChange};
use values::effect::{Effect, HashChange, Items, ListChange, SetChange};
use values::list::End;
use values::stream::Progress;

/// Redis ignores HPERSIST if the field has expired by its own clock, also on a replica that lags. So the field first gets this deadline.
const DISTANT: TimeMs = TimeMs(1 << 44);

/// The key that changes, and what its replica understands.
#[derive(Clone, Copy)]
pub(super) struct Target<'t> {
    pub(super) key: &'t [u8],
    pub(super) dialect: Dialect,
    /// No list has this element.
    pub(super) placeholder: &'t [u8],
}

/// Whether the partition keeps a fact for this change of a collection.
pub(super) fn has_fact(effect: &Effect<'_>) -> bool {
    matches!(
        effect,
        Effect::List { change: ListChange::Insert { .. }, .. }
            | Effect::Stream { change: StreamChange::PutGroup { .. } | StreamChange::See { .. }, .. }
    )
}

pub(super) fn set(script: &mut Script, key: &[u8], change: &SetChange<'_>) {
    match change {
        SetChange::Add(members) => script.add_with(&[b"SADD", key], members.count(), members.names()),
        SetChange::Remove(members) => script.add_with(&[b"SREM", key], members.count(), members.names()),
    }
}

pub(super) fn sorted_set(script: &mut Script, key: &[u8], change: &SortedSetChange<'_>) {
    match change {
        SortedSetChange::Put(members) if members.count() == 0 => {}
        SortedSetChange::Put(members) => {
            let mut out = script.begin(&[b"ZADD", key], 2 * members.count());
            for (member, score) in members.scored() {
                out.bulk_double(score);
                out.bulk(member);
            }
        }
        SortedSetChange::Remove(members) => script.add_with(&[b"ZREM", key], members.count(), members.names()),
    }
}

pub(super) fn hash(script: &mut Script, target: Target<'_>, change: &HashChange<'_>) {
    match change {
        HashChange::Set(fields) => {
            let words = fields.triples().flat_map(|(field, value, _)| [field, value]);
            script.add_with(&[b"HSET", target.key], 2 * fields.count(), words);
            for (field, _, expires) in fields.triples().filter(|(.., expires)| expires.is_some()) {
                expire_field(script, target, field, expires);
            }
        }
        HashChange::Delete(fields) => script.add_with(&[b"HDEL", target.key], fields.count(), fields.names()),
        HashChange::Expire(fields) => {
            for (field, expires) in fields.deadlines() {
                let version = target.dialect.version;
                if !expires.is_some_and(|at| version.holds_field_expiry(at)) && version.holds_field_expiry(DISTANT) {
                    expire_field(script, target, field, Some(DISTANT));
                }
                expire_field(script, target, field, expires);
            }
        }
    }
}

fn expire_field(script: &mut Script, Target { key, dialect, .. }: Target<'_>, field: &[u8], expires: Option<TimeMs>) {
    match expires {
        Some(at) if dialect.version.holds_field_expiry(at) => {
            script.add(&[b"HPEXPIREAT", key, &format_i64(at.0), b"FIELDS", b"1", field]);
        }
        // The field is deleted when it expires here.
        _ => {
            script.is_partial |= expires.is_some();
            if dialect.version.holds_field_expiry(TimeMs(0)) {
                script.add(&[b"HPERSIST", key, b"FIELDS", b"1", field]);
            }
        }
    }
}

/// Redis inserts and removes by value. So the element at an index is first replaced with the placeholder.
pub(super) fn list(
    script: &mut Script,
    Target { key, placeholder, .. }: Target<'_>,
    change: &ListChange<'_>,
    facts: &mut Facts<'_>,
) -> Result<(), Untranslatable> {
    let number = |number: u64| format_i64(number as i64);
    match change {
        ListChange::Push { end, elements } => {
            let verb = if *end == End::Front { b"LPUSH" } else { b"RPUSH" };
            script.add_with(&[verb, key], elements.count(), elements.names());
        }
        ListChange::Trim { front, back } => {
            script.add(&[b"LTRIM", key, &number(*front), &format_i64(-1 - *back as i64)]);
        }
        ListChange::Set { index, element } => script.add(&[b"LSET", key, &number(*index), element]),
        ListChange::Insert { index, element } => match facts.take()? {
            Fact::Displaced(None) => script.add(&[b"RPUSH", key, element]),
            Fact::Displaced(Some(displaced)) => {
                script.add(&[b"LSET", key, &number(*index), placeholder]);
                script.add(&[b"LINSERT", key, b"AFTER", placeholder, displaced]);
                script.add(&[b"LSET", key, &number(*index), element]);
            }
            _ => return Err(Untranslatable),
        },
        ListChange::Remove { indexes } => {
            indexes.indexes().for_each(|index| script.add(&[b"LSET", key, &number(index as u64), placeholder]));
            script.add(&[b"LREM", key, &number(indexes.count()), placeholder]);
        }
    }
    Ok(())
}

/// The times at which a consumer was seen are those of the replica, as with a Redis primary.
pub(super) fn stream(
    script: &mut Script,
    target: Target<'_>,
    change: &StreamChange<'_>,
    facts: &mut Facts<'_>,
) -> Result<(), Untranslatable> {
    let (key, version) = (target.key, target.dialect.version);
    let mut has_created = || Ok(*facts.take()? == Fact::Created(true));
    match change {
        StreamChange::Add { id, fields, .. } => {
            script.add_with(&[b"XADD", key, &id.text()], 2 * fields.count(), fields.pairs().flat_map(<[_; 2]>::from));
        }
        StreamChange::Trim { through } => match through.next() {
            Some(first) => script.add(&[b"XTRIM", key, b"MINID", &first.text()]),
            None => script.add(&[b"XTRIM", key, b"MAXLEN", b"0"]),
        },
        StreamChange::Delete { ids } => add_with_ids(script, &[b"XDEL", key], ids),
        StreamChange::SetCounters(counters) => {
            let (added, deleted) = (format_i64(counters.entries_added as i64), counters.max_deleted_id.text());
            script.add(&[b"XSETID", key, &counters.last_id.text(), b"ENTRIESADDED", &added, b"MAXDELETEDID", &deleted]);
        }
        StreamChange::PutGroup { group, progress } => {
            if has_created()? {
                script.add(&[b"XGROUP", b"CREATE", key, group, b"0", b"MKSTREAM"]);
            }
            set_progress(script, key, group, *progress);
        }
        StreamChange::RemoveGroup { group } => script.add(&[b"XGROUP", b"DESTROY", key, group]),
        StreamChange::See { who, .. } => {
            if has_created()? && who.consumer != NO_CONSUMER {
                script.add(&[b"XGROUP", b"CREATECONSUMER", key, who.group, who.consumer]);
            }
        }
        StreamChange::RemoveConsumer { who } => script.add(&[b"XGROUP", b"DELCONSUMER", key, who.group, who.consumer]),
        StreamChange::Deliver { who, at, progress, ids } => {
            if ids.count() == 0 {
                script.add(&[b"XGROUP", b"CREATECONSUMER", key, who.group, who.consumer]);
            }
            ids.ids().for_each(|id| claim(script, target, *who, (id, *at, 1)));
            set_progress(script, key, who.group, *progress);
        }
        StreamChange::Claim { who, pending } => pending.held().for_each(|entry| claim(script, target, *who, entry)),
        StreamChange::Release { group, ids } => add_with_ids(script, &[b"XACK", key, group], ids),
        // Redis 8.6 has producers, but only 8.8 has the command that records a message.
        StreamChange::SetProducers(_) | StreamChange::SetMessage { .. } if !version.holds_released_entries() => {
            script.is_partial = true;
        }
        StreamChange::SetProducers(state) => {
            let (seconds, count) = (format_i64(state.window.seconds as i64), format_i64(state.window.count_max as i64));
            script.add(&[b"XCFGSET", key, b"IDMP-DURATION", &seconds, b"IDMP-MAXSIZE", &count]);
        }
        StreamChange::SetMessage { name, entry: Some(entry) } => {
            script.add(&[b"XIDMPRECORD", key, name.producer, name.message, &entry.text()]);
        }
        // The replica forgets it by the same window.
        StreamChange::SetMessage { entry: None, .. } => {}
    }
    Ok(())
}

fn add_with_ids(script: &mut Script, words: &[&[u8]], ids: &Items<'_>) {
    if 0 < ids.count() {
        let mut out = script.begin(words, ids.count());
        ids.ids().for_each(|id| out.bulk(&id.text()));
    }
}

fn set_progress(script: &mut Script, key: &[u8], group: &[u8], progress: Progress) {
    let read_count = format_i64(progress.entries_read.map_or(-1, |count| count as i64));
    script.add(&[b"XGROUP", b"SETID", key, group, &progress.last_id.text(), b"ENTRIESREAD", &read_count]);
}

/// Makes an entry pending.
fn claim(
    script: &mut Script,
    Target { key, dialect, .. }: Target<'_>,
    who: ConsumerName<'_>,
    (id, at, count): PendingEntry,
) {
    let (id, at, count) = (id.text(), format_i64(at.0), format_i64(count.min(i64::MAX as u64) as i64));
    let is_released = who.consumer == NO_CONSUMER;
    if is_released && dialect.version.holds_released_entries() {
        return script.add(&[b"XNACK", key, who.group, b"FAIL", b"IDS", b"1", &id, b"RETRYCOUNT", &count, b"FORCE"]);
    }
    script.is_partial |= is_released;
    let consumer = if is_released { rdb::RELEASED_CONSUMER } else { who.consumer };
    script.add(&[
        b"XCLAIM",
        key,
        who.group,
        consumer,
        b"0",
        &id,
        b"TIME",
        &at,
        b"RETRYCOUNT",
        &count,
        b"FORCE",
        b"JUSTID",
    ]);
}
