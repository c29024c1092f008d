//! Deletion of entries that consumer groups may still refer to: XDELEX, XACKDEL, and the options KEEPREF, DELREF and
//! ACKED, which XADD and XTRIM take as well.
//!
//! A group refers to an entry if the entry is pending in it, or if the group has not read that far.
//!
//! Source: behaviour of Redis 8.8.

use crate::streams::entries::WRITE;
use crate::streams::ids::parse_id;
use engine::call::{Call, Flow};
use engine::error::Error;
use engine::spec::{Arity, Spec};
use engine::touches::{KeyUse, Touches};
use keyspace::shard::events::Event;
use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use values::stream::{Pending, Stream, StreamId, Trim};

/// The reply for an id that does not exist or, for XACKDEL, is not pending.
const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
/// The reply for an entry that ACKED keeps.
const STILL_REFERENCED: i64 = 2;

/// The rows, sorted by name.
pub static COMMANDS: &[Spec] = &[
    Spec {
        name: "xackdel",
        touches: Touches::keys(&[KeyUse::RW_UPDATE_DELETE]),
        arity: Arity::AtLeast(6),
        since: "8.2.0",
        complexity: "O(G*log(N)) for each id in a stream of N entries and G groups",
        summary: "Acknowledges pending entries of a group, and deletes them from the stream.",
        syntax: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        handler: acknowledge_and_delete,
        ..WRITE
    },
    Spec {
        name: "xdelex",
        touches: Touches::keys(&[KeyUse::RW_DELETE]),
        arity: Arity::AtLeast(5),
        since: "8.2.0",
        complexity: "O(G*log(N)) for each id in a stream of N entries and G groups",
        summary: "Deletes entries of a stream, with control over those that groups have not acknowledged.",
        syntax: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        handler: delete,
        ..WRITE
    },
];

/// What a deletion does about groups that refer to an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum References {
    /// KEEPREF: the entry is deleted, and its id stays pending.
    #[default]
    Keep,
    /// DELREF: the entry is deleted, and is no longer pending in any group.
    Delete,
    /// ACKED: the entry is deleted only if no group refers to it.
    Respect,
}

impl References {
    /// The option at argument `index`, if it is one of the three.
    pub fn at(call: &Call<'_>, index: usize) -> Option<References> {
        let options = [("KEEPREF", References::Keep), ("DELREF", References::Delete), ("ACKED", References::Respect)];
        options.into_iter().find(|(name, _)| call.is_word(index, name)).map(|(_, references)| references)
    }
}

/// Whether a group refers to `id`. The entry counts as acknowledged in the group `acknowledged_in`.
fn is_referenced(stream: &Stream, id: StreamId, acknowledged_in: Option<&[u8]>) -> bool {
    stream
        .groups()
        .any(|(name, group)| group.progress().last_id < id || (Some(name) != acknowledged_in && group.is_pending(id)))
}

/// Ids to acknowledge, for each group that has any.
struct Releases(Vec<(Vec<u8>, Vec<StreamId>)>);

impl Releases {
    /// Those of the ascending `ids` that are pending, in each group.
    fn of(stream: &Stream, ids: &(impl Iterator<Item = StreamId> + Clone)) -> Releases {
        let groups = stream
            .groups()
            .map(|(name, group)| (name.to_vec(), ids.clone().filter(|id| group.is_pending(*id)).collect::<Vec<_>>()));
        Releases(groups.filter(|(_, ids)| !ids.is_empty()).collect())
    }

    fn apply(self, call: &mut Call<'_>, key: &[u8]) {
        for (group, ids) in self.0 {
            call.tx.stream_release(key, &group, &ids);
        }
    }
}

/// For a trim with DELREF: acknowledges the entries up to `end` in all groups.
pub(crate) fn release_through(call: &mut Call<'_>, key: &[u8], end: StreamId) -> Result<(), Error> {
    if let Some(stream) = call.tx.stream(key)?.filter(|stream| stream.groups().len() != 0) {
        let first = stream.first_id().unwrap_or(StreamId::MAX);
        let mut ids = Vec::new();
        for (_, group) in stream.groups() {
            let _ = group.visit_pending::<()>(None, (first, end), |Pending { id, .. }| {
                ids.extend((stream.counters().max_deleted_id < id || stream.contains(id)).then_some(id));
                ControlFlow::Continue(())
            });
        }
        ids.sort_unstable();
        ids.dedup();
        Releases::of(stream, &ids.into_iter()).apply(call, key);
    }
    Ok(())
}

/// Trims with ACKED, which skips the entries that a group refers to. Removes at most `limit` entries, unless that is 0.
/// Returns how many it removed.
pub(crate) fn trim_acknowledged(call: &mut Call<'_>, key: &[u8], trim: Trim, limit: u64) -> Result<u64, Error> {
    let Some(stream) = call.tx.stream(key)? else { return Ok(0) };
    let read_by_all = stream.groups().map(|(_, group)| group.progress().last_id).min().unwrap_or(StreamId::MAX);
    // The entries before the first one that stays are trimmed together; later ones are deleted one by one.
    let (mut prefix_end, mut later, mut has_skipped, mut removed_count) = (None, Vec::new(), false, 0);
    let _ = stream.visit((StreamId::MIN, read_by_all), false, |entry| {
        let is_reached = match trim {
            Trim::Length(length) => stream.len() - removed_count <= length,
            Trim::Before(id) => id <= entry.id,
        };
        if is_reached || (limit != 0 && removed_count == limit) {
            return ControlFlow::Break(());
        }
        if is_referenced(stream, entry.id, None) {
            has_skipped = true;
            return ControlFlow::Continue(());
        }
        removed_count += 1;
        if has_skipped {
            later.push(entry.id);
        } else {
            prefix_end = Some(entry.id);
        }
        ControlFlow::Continue(())
    });
    let counters = stream.counters();
    if let Some(end) = prefix_end {
        call.tx.stream_trim(key, end);
    }
    if !later.is_empty() {
        call.tx.stream_delete(key, &later);
        // A trim does not change `max-deleted-entry-id`.
        call.tx.stream_set_counters(key, counters);
    }
    Ok(removed_count)
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS numids id ...`, in any order. Returns the positions of the ids.
fn parse(call: &Call<'_>, from: usize) -> Result<(References, Range<usize>), Error> {
    let (mut references, mut ids, mut index) = (None, None, from);
    while index < call.arg_count() {
        if references.is_none() && References::at(call, index).is_some() {
            references = References::at(call, index);
            index += 1;
        } else if call.is_word(index, "IDS") && index + 1 < call.arg_count() {
            let count = call.integer(index + 1).ok().and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| 0 < *count);
            let count = count.ok_or(Error::text("ERR Number of IDs must be a positive integer"))?;
            if call.arg_count() - index - 2 < count {
                return Err(Error::text("ERR The `numids` parameter must match the number of arguments"));
            }
            ids = Some(index + 2..index + 2 + count);
            index += 2 + count;
        } else {
            return Err(Error::Syntax);
        }
    }
    Ok((references.unwrap_or_default(), ids.ok_or(Error::text("ERR IDS option is required"))?))
}

fn delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    delete_ids(call, None)
}

fn acknowledge_and_delete(call: &mut Call<'_>) -> Result<Flow, Error> {
    let group = call.arg(2);
    delete_ids(call, Some(group))
}

/// Deletes entries. With a `group`, deletes only those that are pending in it, and acknowledges them.
fn delete_ids(call: &mut Call<'_>, group: Option<&[u8]>) -> Result<Flow, Error> {
    let (key, args) = (call.arg(1), call.args);
    call.tx.stream(key)?;
    let (references, positions) = parse(call, 2 + usize::from(group.is_some()))?;
    let stream = call.tx.stream(key)?.filter(|stream| group.is_none_or(|name| stream.group(name).is_some()));
    let Some(stream) = stream else {
        call.reply.array(positions.len());
        positions.for_each(|_| call.reply.integer(NOT_FOUND));
        return Ok(Flow::Done);
    };
    let ids = positions.map(|index| parse_id(args.at(index), 0)).collect::<Result<Vec<_>, _>>()?;
    let pending_in = group.and_then(|name| stream.group(name));
    let (mut handled, mut deleted) = (BTreeSet::new(), BTreeSet::new());
    call.reply.array(ids.len());
    for id in ids {
        let result = if pending_in.is_some_and(|group| !group.is_pending(id) || handled.contains(&id)) {
            NOT_FOUND
        } else {
            handled.insert(id);
            if references == References::Respect && is_referenced(stream, id, group) {
                STILL_REFERENCED
            } else if (stream.contains(id) && deleted.insert(id)) || group.is_some() {
                DELETED
            } else {
                NOT_FOUND
            }
        };
        call.reply.integer(result);
    }
    let releases = match (references, group) {
        (References::Delete, _) => Releases::of(stream, &handled.iter().copied()),
        (_, Some(group)) if !handled.is_empty() => Releases(vec![(group.to_vec(), handled.into_iter().collect())]),
        _ => Releases(Vec::new()),
    };
    releases.apply(call, key);
    if !deleted.is_empty() {
        call.tx.stream_delete(key, &deleted.into_iter().collect::<Vec<_>>());
        call.notify(Event::Stream, "xdel", key);
    }
    Ok(Flow::Done)
}
