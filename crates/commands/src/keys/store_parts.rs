//! Stores a large collection part by part with ordinary effects, for `larder import` and the full sync of REPLICAOF.
//!
//! Each transaction changes a bounded number of pages, so the caller can page the collection while it grows. The key gets its
//! expiry time last, so that it does not expire halfway.
//!
//! Invariant: nothing else writes the key meanwhile.

use crate::streams::dump::{taken, taken_producers};
use base::TimeMs;
use keyspace::database::has_expired;
use keyspace::{Kind, Stop, Tx};
use rdb::{Object, Part, StreamEntry, StreamState};
use values::effect::FilterChange;
use values::effect::stream::ConsumerName;
use values::list::End;
use values::stream::{BlockLimits, Counters, Progress, Stream};

/// The elements of one transaction. Each may be in a page of its own.
const BATCH_COUNT_MAX: usize = 512;
/// Upper bound for the bytes that an element takes in a record, beside its strings.
const FRAME_BYTES: usize = 48;
const RECORD_BYTES_MAX: usize = 1 << 30;
/// The bits of a Bloom filter in one transaction.
const FILTER_CHUNK_BYTES: usize = 1 << 20;

/// Waits until there is room for this many bytes, and commits a change in the key's partition and database.
pub type Transact<'t, E> = dyn FnMut(usize, &mut dyn FnMut(&mut Tx<'_>)) -> Result<(), E> + 't;

/// Why a part was not stored. The key is then incomplete.
pub enum StoreError<E> {
    /// The value cannot be stored, for this reason.
    Refused(&'static str),
    /// The error of [`Transact`].
    Write(E),
}

/// Whether a value that was decoded whole should go through [`store_part`] nevertheless.
pub fn is_stored_in_parts(object: &Object) -> bool {
    matches!(object, Object::Bloom(filter) if 16 * FILTER_CHUNK_BYTES < filter.bits.len())
}

/// Stores the next part of the collection at `key`. The first part replaces the key. Expired fields are left out.
///
/// # Errors
/// See [`StoreError`].
pub fn store_part<E>(
    key: &[u8],
    object: &Object,
    part: Part,
    expires: Option<TimeMs>,
    transact: &mut Transact<'_, E>,
) -> Result<(), StoreError<E>> {
    let mut store = Store { key, transact };
    if part.is_first {
        store.write(0, |tx| {
            tx.delete(key);
            if matches!(object, Object::Stream(_)) {
                let mut image = Vec::new();
                Stream::new().encode(&mut image);
                tx.put_image(key, Kind::Stream, &image, None);
            }
            Ok(true)
        })?;
    }
    store.elements(object)?;
    if let (Object::Stream(stream), true) = (object, part.is_last) {
        store.stream_state(&stream.state)?;
    }
    if part.is_last && expires.is_some() {
        store.write(0, |tx| {
            tx.expire(key, expires);
            Ok(true)
        })?;
    }
    Ok(())
}

struct Store<'s, 't, E> {
    key: &'s [u8],
    transact: &'s mut Transact<'t, E>,
}

impl<E> Store<'_, '_, E> {
    /// Commits one change, which returns whether its elements were valid.
    fn write(&mut self, bytes: usize, change: impl Fn(&mut Tx<'_>) -> Result<bool, Stop>) -> Result<(), StoreError<E>> {
        let (bytes, mut changed) = (self.key.len() + bytes, Ok(true));
        if RECORD_BYTES_MAX < bytes {
            return Err(StoreError::Refused("an element exceeds the record size limit of 1 GiB"));
        }
        (self.transact)(bytes, &mut |tx| {
            tx.read_in_place();
            changed = change(tx);
        })
        .map_err(StoreError::Write)?;
        match changed {
            Ok(true) => Ok(()),
            Ok(false) => Err(StoreError::Refused("an element appears twice or is not valid")),
            Err(_) => Err(StoreError::Refused("its earlier elements cannot be read back")),
        }
    }

    fn batches<T>(
        &mut self,
        all: &[T],
        bytes_of: impl Fn(&T) -> usize,
        add: impl Fn(&mut Tx<'_>, &[T]) -> Result<bool, Stop>,
    ) -> Result<(), StoreError<E>> {
        all.chunks(BATCH_COUNT_MAX).try_for_each(|batch| {
            self.write(batch.iter().map(|one| bytes_of(one) + FRAME_BYTES).sum(), |tx| add(tx, batch))
        })
    }

    fn elements(&mut self, object: &Object) -> Result<(), StoreError<E>> {
        let key = self.key;
        match object {
            Object::String(_) | Object::Json(_) => Err(StoreError::Refused("only collections have parts")),
            Object::Bloom(filter) => {
                let mut write = |bytes, change| {
                    self.write(bytes, |tx| {
                        tx.filter(key)?;
                        tx.change_filter(key, change);
                        Ok(true)
                    })
                };
                let header = filter.shape.encode();
                write(header.len(), FilterChange::Shape(&header))?;
                let chunks = (0..).step_by(FILTER_CHUNK_BYTES).zip(filter.bits.chunks(FILTER_CHUNK_BYTES));
                let mut used = chunks.filter(|(_, chunk)| chunk.iter().any(|byte| *byte != 0));
                used.try_for_each(|(offset, chunk)| write(chunk.len(), FilterChange::Write(offset, chunk)))
            }
            Object::List(items) => self.batches(items, Vec::len, |tx, batch| {
                tx.list_push(key, End::Back, batch.iter().map(Vec::as_slice)).map(|_| true)
            }),
            Object::Set(members) => self.batches(members, Vec::len, |tx, batch| {
                Ok(tx.set_add(key, batch.iter().map(Vec::as_slice))? == batch.len() as u64)
            }),
            Object::SortedSet(members) => self.batches(
                members,
                |(member, _)| member.len(),
                |tx, batch| {
                    let scored = batch.iter().map(|(member, score)| (&member[..], *score));
                    Ok(tx.sorted_set_put(key, scored)? == batch.len() as u64)
                },
            ),
            Object::Hash(fields) => self.batches(
                fields,
                |(name, value, _)| name.len() + value.len(),
                |tx, batch| {
                    let cutoff = tx.expiry_cutoff().max(TimeMs(0));
                    let live = batch.iter().filter(|(_, _, expires)| !has_expired(*expires, cutoff));
                    let live: Vec<_> = live.map(|(name, value, expires)| (&name[..], &value[..], *expires)).collect();
                    Ok(live.is_empty() || tx.hash_set(key, live.iter().copied())? == live.len() as u64)
                },
            ),
            Object::Stream(stream) => self.batches(
                &stream.entries,
                |entry| key.len() + text_bytes(entry) + entry.values.len() * FRAME_BYTES,
                |tx, batch| add_entries(tx, key, batch),
            ),
        }
    }

    fn stream_state(&mut self, state: &StreamState) -> Result<(), StoreError<E>> {
        let (key, last_id, max_deleted_id) = (self.key, taken(state.last_id), taken(state.max_deleted_id));
        let mut write = |bytes, change: &dyn Fn(&mut Tx<'_>)| {
            self.write(bytes, |tx| {
                tx.stream(key)?;
                change(tx);
                Ok(true)
            })
        };
        let counters = Counters { last_id, max_deleted_id, entries_added: state.entries_added };
        write(0, &|tx| tx.stream_set_counters(key, counters))?;
        for group in &state.groups {
            let progress = Progress { last_id: taken(group.last_id), entries_read: group.entries_read };
            write(group.name.len(), &|tx| tx.stream_put_group(key, &group.name, progress))?;
            for consumer in &group.consumers {
                let who = ConsumerName { group: &group.name, consumer: &consumer.name };
                let name_bytes = group.name.len() + consumer.name.len();
                write(name_bytes, &|tx| tx.stream_see(key, who, consumer.seen_at, consumer.active_at))?;
                for batch in consumer.pending.chunks(BATCH_COUNT_MAX) {
                    let held: Vec<_> =
                        batch.iter().map(|one| (taken(one.id), one.delivered_at, one.delivery_count)).collect();
                    write(name_bytes + held.len() * FRAME_BYTES, &|tx| tx.stream_claim(key, who, &held))?;
                }
            }
        }
        let Some((state, messages)) = state.producers.as_ref().map(taken_producers) else { return Ok(()) };
        write(0, &|tx| tx.stream_set_producers(key, state))?;
        for batch in messages.collect::<Vec<_>>().chunks(BATCH_COUNT_MAX) {
            let bytes =
                batch.iter().map(|(name, _)| key.len() + name.producer.len() + name.message.len() + FRAME_BYTES);
            write(bytes.sum(), &|tx| {
                for (name, entry) in batch {
                    tx.stream_set_message(key, *name, Some(*entry));
                }
            })?;
        }
        Ok(())
    }
}

fn text_bytes(entry: &StreamEntry) -> usize {
    entry.names.iter().chain(&entry.values).map(Vec::len).sum()
}

/// Returns false if an entry has no fields, or is out of order.
fn add_entries(tx: &mut Tx<'_>, key: &[u8], entries: &[StreamEntry]) -> Result<bool, Stop> {
    for entry in entries {
        let id = taken(entry.id);
        let is_valid = |stream: &&Stream| stream.counters().last_id < id && !entry.values.is_empty();
        let Some(stream) = tx.stream(key)?.filter(is_valid) else { return Ok(false) };
        let opens = stream.is_block_full(text_bytes(entry), BlockLimits::STANDARD);
        let fields = entry.names.iter().zip(&entry.values).map(|(name, value)| (&name[..], &value[..]));
        tx.stream_add(key, id, opens, fields);
    }
    Ok(true)
}
