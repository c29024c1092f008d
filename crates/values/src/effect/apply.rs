//! Applies a change to a value of its type.
//!
//! Deliberately not here: creating the value, and removing it once it is empty. That changes its key.

use super::queue::{QueueChange, RemovalReason};
use super::sorted_set::SortedSetChange;
use super::stream::StreamChange;
use super::{Applied, HashChange, ListChange, SetChange};
use crate::hash::Hash;
use crate::list::{End, List};
use crate::pages::NameOrder;
use crate::queue::{Outcome, Queue};
use crate::set::Set;
use crate::sorted_set::SortedSet;
use crate::stream::Stream;
use crate::string::Str;
use base::TimeMs;

fn added(count: u64) -> Applied {
    Applied { added: count, removed: 0 }
}

fn removed(count: u64) -> Applied {
    Applied { added: 0, removed: count }
}

impl ListChange<'_> {
    /// Applies it to a list.
    pub fn apply(&self, list: &mut List) -> Applied {
        let before = list.len() as u64;
        match self {
            ListChange::Push { end, elements } => {
                elements.names().for_each(|element| list.push(*end, Str::of(element)));
            }
            ListChange::Trim { front, back } => {
                list.trim(End::Front, *front as usize);
                list.trim(End::Back, *back as usize);
            }
            ListChange::Set { index, element } => _ = list.set(*index as usize, Str::of(element)),
            ListChange::Insert { index, element } => _ = list.insert(*index as usize, Str::of(element)),
            ListChange::Remove { indexes } => list.remove_all(indexes.indexes()),
        }
        let after = list.len() as u64;
        Applied { added: after.saturating_sub(before), removed: before.saturating_sub(after) }
    }
}

impl SetChange<'_> {
    /// Applies it to a set.
    pub fn apply(&self, set: &mut Set) -> Applied {
        let mut applied = Applied::default();
        let order = NameOrder::of(set.paged());
        match self {
            SetChange::Add(members) => {
                order.each(members.names(), |member| member, |member| applied.added += u64::from(set.add(member)));
            }
            SetChange::Remove(members) => {
                order.each(members.names(), |member| member, |member| applied.removed += u64::from(set.remove(member)));
            }
        }
        applied
    }
}

impl SortedSetChange<'_> {
    /// Applies it to a sorted set.
    pub fn apply(&self, set: &mut SortedSet) -> Applied {
        match self {
            SortedSetChange::Put(members) => {
                let existing_count = match set.paged_mut() {
                    Some(paged) => paged.change_all(members.scored().map(|(member, score)| (member, Some(score)))),
                    None => members.scored().filter(|(member, score)| set.set(member, *score).is_some()).count(),
                };
                added(members.count() - existing_count as u64)
            }
            SortedSetChange::Remove(members) => {
                let count = match set.paged_mut() {
                    Some(paged) => paged.change_all(members.names().map(|member| (member, None))),
                    None => members.names().filter(|member| set.remove(member).is_some()).count(),
                };
                removed(count as u64)
            }
        }
    }
}

impl HashChange<'_> {
    /// Applies it to a hash. Its fields that have expired at `now` are removed first; the second result is their number.
    pub fn apply(&self, hash: &mut Hash, now: TimeMs) -> (Applied, u64) {
        let mut applied = Applied::default();
        let mut expired_count = 0;
        let order = hash.name_order();
        match self {
            HashChange::Set(fields) => order.each(
                fields.triples(),
                |field| field.0,
                |(field, value, expires)| {
                    expired_count += u64::from(drop_expired(hash, field, now));
                    applied.added += u64::from(hash.set(field, value, expires));
                },
            ),
            HashChange::Delete(fields) => order.each(
                fields.names(),
                |field| field,
                |field| {
                    expired_count += u64::from(drop_expired(hash, field, now));
                    applied.removed += u64::from(hash.remove(field));
                },
            ),
            HashChange::Expire(fields) => order.each(
                fields.deadlines(),
                |field| field.0,
                |(field, expires)| {
                    expired_count += u64::from(drop_expired(hash, field, now));
                    applied.added += u64::from(hash.set_expiry(field, expires));
                },
            ),
        }
        (applied, expired_count)
    }
}

/// Removes `field` if it has expired. Returns whether it had.
fn drop_expired(hash: &mut Hash, field: &[u8], now: TimeMs) -> bool {
    let expired =
        hash.has_expiries() && hash.with_field(field, |field| field.expires).flatten().is_some_and(|at| at <= now);
    if expired {
        hash.remove(field);
    }
    expired
}

impl StreamChange<'_> {
    /// Applies it to a stream.
    pub fn apply(&self, stream: &mut Stream) -> Applied {
        match self {
            StreamChange::Add { id, opens, fields } => added(u64::from(stream.add(*id, *opens, fields.pairs()))),
            StreamChange::Trim { through } => removed(stream.trim(*through)),
            StreamChange::Delete { ids } => removed(ids.ids().map(|id| u64::from(stream.delete(id))).sum()),
            StreamChange::SetCounters(counters) => {
                stream.set_counters(*counters);
                Applied::default()
            }
            StreamChange::PutGroup { group, progress } => added(u64::from(stream.put_group(group, *progress))),
            StreamChange::RemoveGroup { group } => removed(u64::from(stream.remove_group(group))),
            StreamChange::See { who, seen_at, active_at } => stream.with_group(who.group, |group| {
                let (_, is_new) = group.see(who.consumer, *seen_at, *active_at);
                added(u64::from(is_new))
            }),
            StreamChange::RemoveConsumer { who } => stream.with_group(who.group, |group| {
                let pending_count = group.remove_consumer(who.consumer);
                removed(pending_count.unwrap_or(0) as u64)
            }),
            StreamChange::Deliver { who, at, progress, ids } => stream.with_group(who.group, |group| {
                let (consumer, _) = group.see(who.consumer, *at, Some(*at));
                ids.ids().for_each(|id| group.hold(id, consumer, *at, 1));
                group.set_progress(*progress);
                added(ids.count())
            }),
            StreamChange::Claim { who, pending } => stream.with_group(who.group, |group| {
                let Some(consumer) = group.number_of(who.consumer) else { return Applied::default() };
                for (id, delivered_at, delivery_count) in pending.held() {
                    group.hold(id, consumer, delivered_at, delivery_count);
                }
                added(pending.count())
            }),
            StreamChange::Release { group, ids } => {
                stream.with_group(group, |group| removed(ids.ids().map(|id| u64::from(group.release(id))).sum()))
            }
            StreamChange::SetProducers(state) => {
                stream.set_producers(*state);
                Applied::default()
            }
            StreamChange::SetMessage { name, entry } => {
                stream.set_message(*name, *entry);
                Applied::default()
            }
        }
    }
}

impl QueueChange<'_> {
    /// Applies it to a queue.
    ///
    /// Counters are incremented as the effect says, even if its jobs are absent, because a replay may start from a fuzzy
    /// checkpoint.
    pub fn apply(&self, queue: &mut Queue) -> Applied {
        match self {
            QueueChange::Add(job) => return Applied { added: u64::from(queue.add(job)), removed: 0 },
            QueueChange::Lease { is_new, worker, until, jobs } => {
                if *is_new {
                    queue.counters_mut().delivered += jobs.count();
                }
                jobs.leased().for_each(|(number, attempts)| queue.lease(number, worker, *until, attempts));
            }
            QueueChange::Move { jobs } => {
                jobs.moved().for_each(|(number, state, failure)| queue.settle(number, state, &failure));
            }
            QueueChange::Remove { why, jobs } => {
                match why {
                    RemovalReason::Done => queue.counters_mut().acknowledged += jobs.count(),
                    RemovalReason::Forwarded => queue.counters_mut().buried += jobs.count(),
                    RemovalReason::Deleted | RemovalReason::Expired => {}
                }
                return Applied {
                    added: 0,
                    removed: jobs.numbers().map(|number| u64::from(queue.remove(number))).sum(),
                };
            }
            QueueChange::Key { name, holder: Some((number, until)) } => queue.hold_key(name, *number, *until),
            QueueChange::Key { name, holder: None } => queue.free_key(name),
            QueueChange::DeadTo(target) => queue.set_dead_to(target),
            QueueChange::Repeat { name, repeat } => queue.set_repeat(name, repeat.clone()),
            QueueChange::NextRun { name, next } => queue.set_next_run(name, *next),
            QueueChange::Settings(settings) => queue.set_settings(*settings),
            QueueChange::Result { number, outcome, until, bytes } => {
                queue.counters_mut().acknowledged += u64::from(*outcome == Outcome::Done);
                queue.put_result(*number, *outcome, bytes, *until);
            }
            QueueChange::Counters(counters) => queue.set_counters(*counters),
            QueueChange::Bodies { priority, string, first, last } => {
                queue.move_bodies(*priority, *string, *first, *last);
            }
        }
        Applied::default()
    }
}
