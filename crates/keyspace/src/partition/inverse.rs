//! What undoes one change of a value that is too large to copy.
//!
//! For a hash, a set, a sorted set, a list and a document, that is a sequence of effects. So a checkpoint or a conversion that is under way
//! follows a rollback like any other change. The other types have no effect that restores them exactly, and save their own state.
//!
//! Invariant: inverse effects add before they remove, so the collection is never empty in between.

use super::{Database, Partition, Stamp, has_expired};
use crate::index::entry::Stored;
use base::{Reader, TimeMs};
use smallvec::SmallVec;
use std::ops::{ControlFlow, Range};
use values::bloom_filter::SavedBits;
use values::effect::sorted_set::{SortedSetChange, put_sorted_set_put, put_sorted_set_remove};
use values::effect::stream::StreamChange;
use values::effect::{self, Effect, Gathered, HashChange, Items, ListChange, SetChange};
use values::hash::{Field, Hash};
use values::list::{End, List};
use values::queue::SavedQueue;
use values::set::Set;
use values::sorted_set::SortedSet;
use values::stream::SavedStream;
use values::table::Place;
use values::value::{Kind, Value};

/// If a trim removes this many bytes of a list, the undo log takes whole chunks instead of copying the elements.
const DETACHED_BYTES_MIN: usize = 256 << 10;
/// About what an inverse needs for an element while it is built, besides its bytes.
const ELEMENT_BYTES: usize = 32;

/// Ranges refer to the bytes of the undo log.
pub(super) enum Inverse {
    /// The value does not change.
    Nothing,
    Effects(Range<usize>),
    /// The length of a string, and its bytes at an offset.
    Patch(usize, usize, Range<usize>),
    /// The elements that were at the front and at the back of a list.
    ListEnds(Box<[List; 2]>),
    Stream(Box<SavedStream>),
    Queue(Box<SavedQueue>),
    Filter(Box<SavedBits>),
}

impl Inverse {
    /// The inverse of an effect that is about to be applied to `value`. Appends the bytes that it needs to `out`.
    pub(super) fn of(value: Stored<'_>, db: u8, effect: &Effect<'_>, now: TimeMs, out: &mut Vec<u8>) -> Inverse {
        let (Stored::Boxed(value), start) = (value, out.len()) else { return Inverse::Nothing };
        match (value, effect) {
            (Value::Hash(hash), Effect::Hash { key, change }) => match change {
                HashChange::Set(fields) => put_fields(out, db, key, hash, fields.triples().map(|field| field.0)),
                HashChange::Delete(fields) => put_fields(out, db, key, hash, fields.names()),
                HashChange::Expire(fields) => put_deadlines(out, db, key, hash, fields, now),
            },
            (Value::Set(set), Effect::Set { key, change }) => put_members(out, db, key, set, change),
            (Value::SortedSet(set), Effect::SortedSet { key, change }) => match change {
                SortedSetChange::Put(members) => put_scores(out, db, key, set, members.scored().map(|one| one.0)),
                SortedSetChange::Remove(members) => put_scores(out, db, key, set, members.names()),
            },
            (Value::List(list), Effect::List { key, change }) => put_elements(out, db, key, list, change),
            (Value::Json(text), Effect::Json { key, splices }) => splices.put_inverse(out, db, key, text),
            (Value::Bytes(string), Effect::PatchString { offset, bytes, .. }) => {
                let offset = string.len().min(*offset as usize);
                out.extend_from_slice(&string[offset..string.len().min(offset + bytes.len())]);
                return Inverse::Patch(string.len(), offset, start..out.len());
            }
            (Value::Stream(stream), Effect::Stream { change, .. }) => {
                return Inverse::Stream(stream.save(change).into());
            }
            (Value::Queue(queue), Effect::Queue { change, .. }) => return Inverse::Queue(queue.save(change).into()),
            (Value::Bloom(filter), Effect::Bloom { change, .. }) => {
                return Inverse::Filter(filter.save(*change).into());
            }
            _ => return Inverse::Nothing,
        }
        Inverse::Effects(start..out.len())
    }

    /// About the memory that [`Inverse::of`] takes for the elements that an effect removes or overwrites.
    pub(super) fn estimate(value: &Value, effect: &Effect<'_>) -> usize {
        let member_bytes = |member: &[u8]| ELEMENT_BYTES + member.len();
        match (value, effect) {
            (Value::Hash(hash), Effect::Hash { change, .. }) => {
                let field_bytes = |name| member_bytes(name) + hash.get(name).map_or(0, |field| field.value.len());
                match change {
                    HashChange::Set(fields) => fields.triples().map(|field| field_bytes(field.0)).sum(),
                    HashChange::Delete(fields) => fields.names().map(field_bytes).sum(),
                    HashChange::Expire(_) => 0,
                }
            }
            (
                _,
                Effect::Set { change: SetChange::Remove(members), .. }
                | Effect::SortedSet { change: SortedSetChange::Remove(members), .. },
            ) => members.names().map(member_bytes).sum(),
            (Value::List(list), Effect::List { key, change }) => {
                // LREM removes equal elements.
                let (first, count) = match change {
                    ListChange::Set { index, .. } => (Some(*index as usize), 1),
                    ListChange::Remove { indexes } => (indexes.indexes().next(), indexes.count() as usize),
                    _ => (None, 0),
                };
                let element_bytes = first.and_then(|index| list.get(index, |element| element.bytes().len()));
                count * (key.len() + size_of::<u64>() + element_bytes.unwrap_or(0))
            }
            (Value::Json(_), Effect::Json { splices, .. }) => splices.removed_bytes(),
            (Value::Stream(stream), Effect::Stream { change, .. }) => stream.bytes_to_save(change),
            (Value::Queue(queue), Effect::Queue { change, .. }) => queue.bytes_to_save(change),
            _ => 0,
        }
    }

    /// The bytes that were allocated for it, apart from those of the undo log.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Inverse::Nothing | Inverse::Effects(_) | Inverse::Patch(..) | Inverse::ListEnds(_) => 0,
            Inverse::Stream(saved) => saved.bytes(),
            Inverse::Queue(saved) => saved.bytes(),
            Inverse::Filter(saved) => saved.bytes(),
        }
    }
}

fn put_deadlines(out: &mut Vec<u8>, db: u8, key: &[u8], hash: &Hash, fields: &Items<'_>, now: TimeMs) {
    let names = || fields.deadlines().map(|field| field.0);
    let former: SmallVec<_, 4> = names().filter_map(|name| Some((name, hash.get(name)?.expires))).collect();
    // The effect removes a field that has expired.
    if former.iter().any(|field| has_expired(field.1, now)) || fields.deadlines().any(|field| has_expired(field.1, now))
    {
        put_fields(out, db, key, hash, names());
    } else {
        effect::put_hash_expire(out, db, key, former.into_iter());
    }
}

fn put_fields<'n>(out: &mut Vec<u8>, db: u8, key: &[u8], hash: &Hash, names: impl Iterator<Item = &'n [u8]>) {
    let (mut present, mut absent) = (SmallVec::<Field<'_>, 4>::new(), SmallVec::<&[u8], 4>::new());
    names.for_each(|name| hash.get(name).map_or_else(|| absent.push(name), |field| present.push(field)));
    if !present.is_empty() {
        effect::put_hash_set(out, db, key, present.iter().map(|field| (field.name, field.value, field.expires)));
    }
    if !absent.is_empty() {
        effect::put_hash_delete(out, db, key, absent.into_iter());
    }
}

fn put_members(out: &mut Vec<u8>, db: u8, key: &[u8], set: &Set, change: &SetChange<'_>) {
    let (SetChange::Add(members) | SetChange::Remove(members)) = change;
    let adds = matches!(change, SetChange::Add(_));
    let changed: SmallVec<&[u8], 4> = members.names().filter(|member| set.contains(member) != adds).collect();
    if adds {
        effect::put_set_remove(out, db, key, changed.into_iter());
    } else if !changed.is_empty() {
        effect::put_set_add(out, db, key, changed.into_iter());
    }
}

fn put_scores<'n>(out: &mut Vec<u8>, db: u8, key: &[u8], set: &SortedSet, members: impl Iterator<Item = &'n [u8]>) {
    let (mut present, mut absent) = (SmallVec::<(&[u8], f64), 4>::new(), SmallVec::<&[u8], 4>::new());
    members.for_each(|name| set.score(name).map_or_else(|| absent.push(name), |score| present.push((name, score))));
    if !present.is_empty() {
        put_sorted_set_put(out, db, key, present.into_iter());
    }
    if !absent.is_empty() {
        put_sorted_set_remove(out, db, key, absent.into_iter());
    }
}

fn put_elements(out: &mut Vec<u8>, db: u8, key: &[u8], list: &List, change: &ListChange<'_>) {
    let length = list.len();
    match *change {
        ListChange::Push { end: End::Front, ref elements } => {
            effect::put_list_trim(out, db, key, elements.count() as usize, 0);
        }
        ListChange::Push { end: End::Back, ref elements } => {
            effect::put_list_trim(out, db, key, 0, elements.count() as usize);
        }
        ListChange::Trim { front, back } => {
            let front = length.min(front as usize);
            // Each end gets its elements again from the inside out.
            let back = length.saturating_sub(back as usize).max(front);
            for (end, from, range) in [(End::Front, End::Back, 0..front), (End::Back, End::Front, back..length)] {
                let mut elements = Gathered::default();
                list.walk::<()>(from, range, |element| {
                    elements.add(&element.bytes());
                    ControlFlow::Continue(())
                });
                elements.put_push(out, end, db, key);
            }
        }
        ListChange::Set { index, .. } => {
            list.get(index as usize, |element| effect::put_list_set(out, db, key, index as usize, &element.bytes()));
        }
        ListChange::Insert { index, .. } if index as usize <= length => {
            effect::put_list_remove(out, db, key, &[index as usize]);
        }
        ListChange::Insert { .. } => {}
        ListChange::Remove { ref indexes } => {
            let mut removed = indexes.indexes().peekable();
            let mut index = removed.peek().map_or(length, |first| length.min(*first));
            list.walk(End::Front, index..length, |element| {
                if removed.next_if_eq(&index).is_some() {
                    effect::put_list_insert(out, db, key, index, &element.bytes());
                }
                index += 1;
                if removed.peek().is_some() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
    }
}

/// Begins a large removal by moving whole chunks, blocks or groups out of the value, so that they need not be copied. Returns what
/// restores them, how many elements they have, and the effect that removes the rest.
pub(super) fn detach_removed<'e>(
    database: &mut Database,
    place: Place,
    effect: &Effect<'e>,
) -> Option<(Inverse, u64, Effect<'e>)> {
    let Stored::Boxed(value) = database.index().entry(place).stored() else { return None };
    let is_large = match (value, effect) {
        (Value::List(list), Effect::List { change: ListChange::Trim { front, back }, .. }) => {
            DETACHED_BYTES_MIN <= (list.expanded_bytes() / list.len()).max(1) * (front + back) as usize
        }
        (
            Value::Stream(_),
            Effect::Stream { change: StreamChange::Trim { .. } | StreamChange::RemoveGroup { .. }, .. },
        ) => true,
        _ => false,
    };
    if !is_large {
        return None;
    }
    if value.kind() == Kind::List {
        database.abort_pieces(values::hasher::hash_bytes(effect.key()?));
    }
    database.change_value(place, |value| match (value, effect) {
        (Value::List(list), &Effect::List { key, change: ListChange::Trim { front, back } }) => {
            let ends = [list.detach(End::Front, front as usize), list.detach(End::Back, back as usize)];
            let [at_front, at_back] = [&ends[0], &ends[1]].map(|end| end.len() as u64);
            let change = ListChange::Trim { front: front - at_front, back: back - at_back };
            Some((Inverse::ListEnds(Box::new(ends)), at_front + at_back, Effect::List { key, change }))
        }
        (Value::Stream(stream), Effect::Stream { change, .. }) => {
            let (saved, count) = stream.detach(change)?;
            Some((Inverse::Stream(Box::new(saved)), count, effect.clone()))
        }
        _ => None,
    })
}

impl Partition {
    /// Restores the value at `key`. `bytes` are those of the undo log.
    pub(super) fn apply_inverse(&mut self, db: u8, key: &[u8], inverse: Inverse, bytes: &[u8], stamp: &Stamp) {
        let kind = match &inverse {
            Inverse::Nothing => return,
            Inverse::Effects(range) => {
                let mut reader = Reader::new(&bytes[range.clone()]);
                while !reader.is_empty() {
                    let (_, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
                    self.apply_final(db, &effect, stamp).expect("an effect made here applies");
                }
                return;
            }
            Inverse::Patch(..) => Kind::String,
            Inverse::ListEnds(_) => Kind::List,
            Inverse::Stream(_) => Kind::Stream,
            Inverse::Queue(_) => Kind::Queue,
            Inverse::Filter(_) => Kind::Bloom,
        };
        self.with_collection(db, key, kind, false, stamp, |value| match (value, inverse) {
            (Value::Bytes(string), Inverse::Patch(length, offset, range)) => string.change(|string| {
                string.truncate(length);
                string[offset..][..range.len()].copy_from_slice(&bytes[range]);
                string.shrink_to(2 * length);
            }),
            (Value::List(list), Inverse::ListEnds(ends)) => list.attach(*ends),
            (Value::Stream(stream), Inverse::Stream(saved)) => stream.restore(*saved),
            (Value::Queue(queue), Inverse::Queue(saved)) => queue.restore(*saved),
            (Value::Bloom(filter), Inverse::Filter(saved)) => filter.restore(*saved),
            _ => unreachable!("the later steps were undone"),
        });
    }
}
