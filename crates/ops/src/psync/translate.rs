//! Turns the effects of one record into commands that leave a replica in the same state.
//!
//! ```text
//! SWAPDB ─► FLUSHDB ─► DEL of expired keys ─► the effects, partition by partition ─► the captured keys
//! ```
//! Effects name physical databases, so a swap can come first. A key is *captured* if commands cannot express its changes, or their
//! order: it is then sent whole, as it is after the record. That applies to JSON documents, to Bloom filters, and to what a record
//! writes into a database that it also flushes.
//!
//! Invariant: every match on an effect is exhaustive, so a new one does not compile without its translation.

use super::collections::{self, Target};
use super::script::Script;
use crate::snapshot::Dialect;
use base::number::format_i64;
use base::{PartitionId, Reader, TimeMs};
use keyspace::index::entry::Stored;
use keyspace::partition::Fact;
use keyspace::shard::tracer::{TracedBatch, TracedRecord};
use keyspace::{Kind, LIBRARY_DB, Value};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use values::effect::{Effect, TransferId};
use values::pages::catch_unreadable;

/// No commands for the record fit into memory, or a value cannot be read.
pub(super) struct Untranslatable;

/// The effects of a batch that are not translated yet.
#[derive(Clone)]
struct Effects<'t>(Reader<'t>);

impl<'t> Iterator for Effects<'t> {
    type Item = (u8, Effect<'t>);

    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| Effect::decode(&mut self.0).expect("an effect made here decodes"))
    }
}

/// The facts of a batch that are not used yet.
pub(super) struct Facts<'t>(std::slice::Iter<'t, Fact>);

impl<'t> Facts<'t> {
    /// The fact of the current effect, which must have one.
    pub(super) fn take(&mut self) -> Result<&'t Fact, Untranslatable> {
        self.0.find(|fact| !matches!(fact, Fact::Expired { .. })).ok_or(Untranslatable)
    }
}

struct Translation<'t, 's> {
    record: &'t TracedRecord<'t>,
    dialect: Dialect,
    placeholder: &'t [u8],
    script: &'s mut Script,
    /// A bit for each physical database that the record flushes.
    flushed_dbs: u32,
    /// By physical database and name.
    captured: BTreeMap<(u8, &'t [u8]), TracedBatch<'t>>,
    /// Whether transfers become commands. Otherwise their targets are captured.
    repeats_transfers: bool,
    /// Whether it has changed a part of a string, which may be a HyperLogLog.
    has_patched: bool,
    /// The transfers that the replica has under a temporary name, each with the number of its database.
    transfers: Vec<(PartitionId, &'t [u8], u8)>,
}

/// Adds the commands for `record` to `script`. No client may have used `placeholder` as a key or as an element.
pub(super) fn translate<'t>(
    record: &'t TracedRecord<'t>,
    dialect: Dialect,
    placeholder: &'t [u8],
    script: &mut Script,
) -> Result<(), Untranslatable> {
    ensure_room(2 * record.batches.iter().map(|batch| batch.effects.len()).sum::<usize>())?;
    let (captured, transfers) = (BTreeMap::new(), Vec::new());
    let mut translation = Translation {
        record,
        dialect,
        placeholder,
        script,
        flushed_dbs: 0,
        captured,
        repeats_transfers: true,
        has_patched: false,
        transfers,
    };
    translation.prepare();
    translation.repeat_effects()?;
    if translation.has_patched {
        translation.invalidate_counts()?;
    }
    std::mem::take(&mut translation.captured)
        .into_iter()
        .try_for_each(|(key, batch)| translation.capture(batch, key))?;
    if script.has_overflowed { Err(Untranslatable) } else { Ok(()) }
}

fn effects_of<'t>(batch: &TracedBatch<'t>) -> Effects<'t> {
    Effects(Reader::new(batch.effects))
}

/// Whether the next effect that concerns a key deletes it.
fn is_deleted_next(mut effects: Effects<'_>, db: u8, key: &[u8]) -> bool {
    let next = effects.find(|(of, effect)| match effect {
        Effect::TransferOut { source_db, source, .. } => (*source_db, *source) == (db, key),
        _ => (*of, effect.key()) == (db, Some(key)),
    });
    matches!(next, Some((_, Effect::Delete { .. })))
}

impl<'t> Translation<'t, '_> {
    /// The number with which clients select a physical database.
    fn number_of(&self, db: u8) -> u8 {
        self.record.batches[0].partition.logical(db).0
    }

    fn script_in(&mut self, db: u8) -> &mut Script {
        let number = self.number_of(db);
        self.script.select(number)
    }

    fn is_flushed(&self, db: u8) -> bool {
        db < LIBRARY_DB && self.flushed_dbs >> db & 1 == 1
    }

    /// Adds the commands that come first, and decides which keys are captured.
    fn prepare(&mut self) {
        let batches = self.record.batches;
        for (index, batch) in batches.iter().enumerate() {
            for (db, effect) in effects_of(batch).filter(|(db, _)| *db < LIBRARY_DB) {
                match effect {
                    // Every partition has it.
                    Effect::SwapDbs { other } if index == 0 => {
                        self.script.add(&[b"SWAPDB", &format_i64(db.into()), &format_i64(other.into())]);
                    }
                    Effect::FlushDb => self.flushed_dbs |= 1 << db,
                    Effect::PatchString { .. } => self.has_patched = true,
                    Effect::Json { key, .. } if self.dialect.holds(Kind::Json) => {
                        self.captured.insert((db, key), *batch);
                    }
                    Effect::Bloom { key, .. } if self.dialect.holds(Kind::Bloom) => {
                        self.captured.insert((db, key), *batch);
                    }
                    _ => {}
                }
            }
        }
        let flushed_dbs = self.flushed_dbs;
        for db in (0..LIBRARY_DB).take_while(|db| flushed_dbs >> db != 0) {
            if self.is_flushed(db) {
                self.script_in(db).add(&[b"FLUSHDB"]);
            }
        }
        for (batch, fact) in batches.iter().flat_map(|batch| batch.facts().iter().map(move |fact| (batch, fact))) {
            match fact {
                Fact::Expired { db, key, is_own: true } if *db < LIBRARY_DB => {
                    self.captured.insert((*db, key), *batch);
                }
                Fact::Expired { db, key, .. } if *db < LIBRARY_DB => self.script_in(*db).add(&[b"DEL", key]),
                Fact::Transferred(kind) => self.repeats_transfers &= self.dialect.holds(*kind),
                Fact::Expired { .. } | Fact::Displaced(_) | Fact::Created(_) => {}
            }
        }
        self.repeats_transfers &= self.flushed_dbs == 0 && self.captured.is_empty();
        for batch in batches.iter().filter(|_| !self.repeats_transfers) {
            for (db, effect) in effects_of(batch).filter(|(db, _)| *db < LIBRARY_DB) {
                let is_flushed = self.flushed_dbs >> db & 1 == 1;
                if let Some(key) = effect.key().filter(|_| is_flushed || matches!(effect, Effect::TransferIn { .. })) {
                    self.captured.insert((db, key), *batch);
                }
            }
        }
    }

    /// A batch that needs a transfer continues once another batch has made it, as in a replay.
    fn repeat_effects(&mut self) -> Result<(), Untranslatable> {
        let cursor = |batch: &TracedBatch<'t>| (batch.partition.id(), effects_of(batch), Facts(batch.facts().iter()));
        let mut cursors: SmallVec<_, 1> = self.record.batches.iter().map(cursor).collect();
        while !cursors.is_empty() {
            let mut has_advanced = false;
            for (partition, effects, facts) in &mut cursors {
                let mut later = effects.clone();
                while let Some((db, effect)) = later.next().filter(|(_, effect)| !self.must_wait(effect)) {
                    (*effects, has_advanced) = (later.clone(), true);
                    if let Effect::TransferOut { key: name, source_db, source } = effect {
                        facts.take()?;
                        self.transfer_out(TransferId { partition: *partition, name }, (source_db, source), &later);
                    } else if db == LIBRARY_DB {
                        self.repeat_on_libraries(&effect);
                    } else if db < LIBRARY_DB {
                        self.repeat(db, &effect, facts)?;
                    } else {
                        self.script.is_partial |= db == keyspace::NAMES_DB;
                    }
                }
            }
            cursors.retain(|(_, effects, _)| !effects.0.is_empty());
            if !has_advanced {
                return Err(Untranslatable);
            }
        }
        Ok(())
    }

    /// PFCOUNT on a replica caches its result in the value. So each change of a HyperLogLog must mark that as stale again.
    fn invalidate_counts(&mut self) -> Result<(), Untranslatable> {
        let is_stale = |bytes: &[u8]| bytes.starts_with(b"HYLL") && bytes.get(15).is_some_and(|byte| byte & 0x80 != 0);
        let is_stale = |value: Stored<'_>| match value {
            Stored::Inline(bytes) => is_stale(bytes),
            Stored::Boxed(Value::Bytes(bytes)) => is_stale(bytes),
            _ => false,
        };
        for batch in self.record.batches {
            let mut last = None;
            for (db, effect) in effects_of(batch).filter(|(db, _)| *db < LIBRARY_DB) {
                if let Effect::PatchString { key, .. } = effect
                    && last.replace((db, key)) != Some((db, key))
                    && batch.head_of(db, key).is_some_and(|(kind, _)| kind == Kind::String)
                    && !self.captured.contains_key(&(db, key))
                    && self.record.with_value(*batch, (db, key), is_stale).map_err(|_| Untranslatable)?
                {
                    self.script_in(db).add(&[b"SETBIT", key, b"120", b"1"]);
                }
            }
        }
        Ok(())
    }

    fn index_of(&self, id: TransferId<'_>) -> Option<usize> {
        self.transfers.iter().position(|(partition, name, _)| (*partition, *name) == (id.partition, id.name))
    }

    fn must_wait(&self, effect: &Effect<'_>) -> bool {
        matches!(effect, Effect::TransferIn { id, .. } if self.repeats_transfers && self.index_of(*id).is_none())
    }

    fn temporary_name(&self, index: usize) -> Vec<u8> {
        [self.placeholder, &format_i64(index as i64)].concat()
    }

    fn transfer_out(&mut self, id: TransferId<'t>, (db, source): (u8, &[u8]), later: &Effects<'_>) {
        if self.repeats_transfers {
            let verb: &[u8] = if is_deleted_next(later.clone(), db, source) { b"RENAME" } else { b"COPY" };
            let name = self.temporary_name(self.transfers.len());
            self.script_in(db).add(&[verb, source, &name]);
            self.transfers.push((id.partition, id.name, self.number_of(db)));
        }
    }

    fn transfer_in(&mut self, (db, key): (u8, &[u8]), expires: Option<TimeMs>, id: TransferId<'_>) {
        let index = self.index_of(id).expect("it has waited for its source");
        let (name, from, to) = (self.temporary_name(index), self.transfers[index].2, self.number_of(db));
        if from != to {
            self.script.select(from).add(&[b"MOVE", &name, &format_i64(to.into())]);
        }
        self.script.select(to).add(&[b"RENAME", &name, key]);
        expire(self.script, key, expires);
    }

    fn repeat_on_libraries(&mut self, effect: &Effect<'_>) {
        match effect {
            // A replica need not have a search module.
            _ if effect.key().is_some_and(keyspace::partition::is_index_row) => {}
            Effect::PutString { key, value, .. } if !self.dialect.version.loads_library(value) => {
                self.script.is_partial = true;
                self.script.add(&[b"FUNCTION", b"DELETE", key]);
            }
            Effect::PutString { value, .. } => self.script.add(&[b"FUNCTION", b"LOAD", b"REPLACE", value]),
            Effect::Delete { key } => self.script.add(&[b"FUNCTION", b"DELETE", key]),
            Effect::FlushDb => self.script.add(&[b"FUNCTION", b"FLUSH"]),
            // Libraries are strings that are replaced whole, and never expire.
            _ => {}
        }
    }

    fn repeat(&mut self, db: u8, effect: &Effect<'t>, facts: &mut Facts<'t>) -> Result<(), Untranslatable> {
        let Some(key) = effect.key() else { return Ok(()) };
        if self.captured.contains_key(&(db, key)) {
            return if collections::has_fact(effect) { facts.take().map(drop) } else { Ok(()) };
        }
        let (dialect, placeholder) = (self.dialect, self.placeholder);
        let script = self.script_in(db);
        let target = Target { key, dialect, placeholder };
        match effect {
            Effect::PutString { expires, value, .. }
            | Effect::PutImage { kind: Kind::String, expires, image: value, .. } => match expires {
                Some(at) => script.add(&[b"SET", key, value, b"PXAT", &format_i64(at.0.max(1))]),
                None => script.add(&[b"SET", key, value]),
            },
            Effect::Delete { .. } => script.add(&[b"DEL", key]),
            Effect::Expire { expires, .. } => expire(script, key, *expires),
            Effect::PatchString { offset: 0, bytes: b"", .. } => script.add(&[b"APPEND", key, b""]),
            // SETRANGE does nothing without bytes.
            Effect::PatchString { offset, bytes: b"", .. } => {
                script.add(&[b"BITFIELD", key, b"INCRBY", b"u8", &format_i64(8 * (*offset as i64 - 1)), b"0"]);
            }
            Effect::PatchString { offset, bytes, .. } => {
                script.add(&[b"SETRANGE", key, &format_i64(*offset as i64), bytes]);
            }
            Effect::PutImage { kind, .. } if !dialect.holds(*kind) => leave_out(script, key),
            Effect::PutImage { kind, expires, image, .. } => {
                // For the value, its payload, and the command.
                ensure_room(4 * image.len())?;
                let value = Value::decode_image(*kind, image).map_err(|_| Untranslatable)?;
                restore(script, target, Stored::Boxed(&value), *expires)?;
            }
            Effect::Hash { change, .. } => collections::hash(script, target, change),
            Effect::List { change, .. } => collections::list(script, target, change, facts)?,
            Effect::Set { change, .. } => collections::set(script, key, change),
            Effect::SortedSet { change, .. } => collections::sorted_set(script, key, change),
            Effect::Stream { change, .. } => collections::stream(script, target, change, facts)?,
            Effect::TransferIn { expires, id, .. } => self.transfer_in((db, key), *expires, *id),
            // A document or a filter that the replica can hold is captured.
            Effect::Queue { .. } | Effect::Json { .. } | Effect::Bloom { .. } => script.is_partial = true,
            // Redis has no revisions.
            Effect::Revise { .. } => {}
            Effect::NameBlock { .. }
            | Effect::TransferOut { .. }
            | Effect::BlobFiles { .. }
            | Effect::Receipt(_)
            | Effect::FlushDb
            | Effect::SwapDbs { .. } => unreachable!("it names no key of a client"),
        }
        Ok(())
    }

    fn capture(&mut self, batch: TracedBatch<'_>, (db, key): (u8, &[u8])) -> Result<(), Untranslatable> {
        let (record, is_flushed) = (self.record, self.is_flushed(db));
        let target = Target { key, dialect: self.dialect, placeholder: self.placeholder };
        match batch.head_of(db, key) {
            None if is_flushed => {}
            None => self.script_in(db).add(&[b"DEL", key]),
            Some((kind, _)) if !target.dialect.holds(kind) => leave_out(self.script_in(db), key),
            Some((_, expires)) => {
                let script = self.script_in(db);
                let send = |value: Stored<'_>| {
                    match value {
                        Stored::Boxed(Value::Bloom(filter)) => ensure_room(4 * filter.shape().bytes() as usize)?,
                        // Reading all its pages would hold the locks for too long.
                        Stored::Boxed(value) if value.is_paged() => return Err(Untranslatable),
                        Stored::Boxed(value) => ensure_room(3 * value.bytes())?,
                        Stored::Inline(_) | Stored::Int(_) | Stored::Spilled => {}
                    }
                    catch_unreadable(|| restore(script, target, value, expires)).map_err(|_| Untranslatable)?
                };
                record.with_value(batch, (db, key), send).map_err(|_| Untranslatable)??;
            }
        }
        Ok(())
    }
}

fn ensure_room(bytes: usize) -> Result<(), Untranslatable> {
    if budget::has_room(bytes) { Ok(()) } else { Err(Untranslatable) }
}

fn expire(script: &mut Script, key: &[u8], expires: Option<TimeMs>) {
    match expires {
        Some(at) => script.add(&[b"PEXPIREAT", key, &format_i64(at.0)]),
        None => script.add(&[b"PERSIST", key]),
    }
}

/// The key has a value that the replica cannot hold. It must not keep the former one.
fn leave_out(script: &mut Script, key: &[u8]) {
    script.is_partial = true;
    script.add(&[b"DEL", key]);
}

/// Sends a whole value. Its expired fields are included, because only a later effect removes them.
fn restore(
    script: &mut Script,
    target: Target<'_>,
    value: Stored<'_>,
    expires: Option<TimeMs>,
) -> Result<(), Untranslatable> {
    let never = TimeMs(i64::MIN);
    let payload = commands::keys::dump::payload(value, never).ok_or(Untranslatable)?;
    let converted = target.dialect.version.convert(payload, never).ok().flatten().ok_or(Untranslatable)?;
    script.is_partial |= converted.dropped.is_some_and(|dropped| dropped != rdb::Attribute::ConsumerActiveTime);
    let at = format_i64(expires.map_or(0, |at| at.0.max(1)));
    script.add(&[b"RESTORE", target.key, &at, &converted.payload, b"REPLACE", b"ABSTTL"]);
    Ok(())
}
