//! Copies keys of several shards into a scratch keyspace, and applies the changes that commands have made there (ADR 0058).
//!
//! ```text
//! copy     key kind:u8 expires version revision image media_type
//! ```
//! Deliberately not here: queues, and the annotations of elements. Applying an effect updates those annotations.
//!
//! Invariant: changes are applied to the keys as they were copied, and at the time at which they were made.

use super::{BEGINNING, Stop, Tx};
use crate::database::{Stamp, has_expired};
use crate::index::entry::Stored;
use crate::shard::events::Notice;
use base::codec::{put_bytes, put_varint};
use base::{Reader, TimeMs, Truncated, Version};
use values::databases::{LIBRARY_DB, annotations_db};
use values::effect::{Effect, put_expires, read_expires};
use values::location::Location;
use values::value::read_kind;

/// Reads the next effect, which must change one key. Returns that key, and the bytes of the effect.
///
/// # Errors
/// The bytes are no such effect.
pub fn read_keyed_effect<'e>(reader: &mut Reader<'e>) -> Result<(&'e [u8], &'e [u8]), Truncated> {
    let bytes = reader.rest();
    let key = Effect::decode(reader)?.1.key().ok_or(Truncated)?;
    Ok((key, &bytes[..bytes.len() - reader.rest().len()]))
}

/// What one command has done to one key.
#[derive(Default)]
pub struct KeyChanges {
    /// The encoded effects.
    pub effects: Vec<u8>,
    /// The events.
    pub notices: Vec<Notice>,
    /// See [`Tx::taken_count`].
    pub taken_count: u64,
    /// By how much the database has grown, if it has a quota.
    pub grown_bytes: i64,
}

/// The state of a transaction before that command.
pub struct ChangeMark {
    effect_bytes: usize,
    notice_count: usize,
    taken_count: u64,
    grown_bytes: i64,
}

impl Tx<'_> {
    /// Prepares [`Tx::changes_since`].
    pub fn mark_changes(&mut self, key: &[u8]) -> ChangeMark {
        let part = self.part_of(key);
        self.parts[part].attach_value();
        let is_measured = self.counted_dbs >> self.db.0 & 1 == 1;
        ChangeMark {
            effect_bytes: self.parts[part].effects.len(),
            notice_count: self.rare.as_ref().map_or(0, |rare| rare.notices.len()),
            taken_count: self.taken_count,
            grown_bytes: if is_measured { self.growth(self.db) } else { 0 },
        }
    }

    /// What has been done to `key` since `mark`. No other key may have changed.
    pub fn changes_since(&mut self, key: &[u8], mark: &ChangeMark) -> KeyChanges {
        let now = self.mark_changes(key);
        KeyChanges {
            effects: self.parts[self.part_of(key)].effects[mark.effect_bytes..].to_vec(),
            notices: self.rare.as_mut().map_or_default(|rare| rare.notices.split_off(mark.notice_count)),
            taken_count: now.taken_count - mark.taken_count,
            grown_bytes: now.grown_bytes - mark.grown_bytes,
        }
    }

    /// Records the changes of a key that this scratch keyspace lacks, without applying them. A rollback drops them like any others.
    pub fn add_remote_changes(&mut self, mut changes: KeyChanges) {
        if !changes.effects.is_empty() {
            self.stamp(0);
            let part = &mut self.parts[0];
            part.begin_effect(self.spare);
            part.effects.append(&mut changes.effects);
            part.single_put = None;
        }
        self.taken_count += changes.taken_count;
        let rare = self.rare();
        rare.notices.append(&mut changes.notices);
        rare.remote_grown_bytes += changes.grown_bytes;
    }

    pub(crate) fn remote_grown_bytes(&self) -> i64 {
        self.rare.as_ref().map_or(0, |rare| rare.remote_grown_bytes)
    }

    /// Sets the time that commands see, which is also that of the next record.
    pub fn set_time(&mut self, time: TimeMs) {
        assert!(!self.has_changes(), "a transaction sees everything at one time");
        (self.now, self.expiry_cutoff, self.last) = (time, time, None);
    }

    /// About how large a copy of `key` is. It does not read a spilled value.
    pub fn copy_bytes(&mut self, key: &[u8]) -> usize {
        self.peek(key).map(|found| self.entry(found)).map_or(0, |entry| match entry.stored() {
            Stored::Boxed(value) if value.is_paged() => value.bytes() + self.paged_bytes(key, usize::MAX),
            Stored::Boxed(value) => value.bytes(),
            _ => entry.text_bytes(),
        })
    }

    /// Whether `key` or one of its fields exists now, and has expired at `time`.
    pub fn expires_by(&mut self, key: &[u8], time: TimeMs) -> bool {
        let (Some(found), now) = (self.peek(key), self.now) else { return false };
        if has_expired(self.entry(found).expires(), time) {
            return true;
        }
        let Ok(Some(hash)) = self.hash(key) else { return false };
        let is_any_due = || hash.count_expired(now) < hash.count_expired(time);
        has_expired(hash.next_expiry(), time) && values::pages::catch_unreadable(is_any_due).unwrap_or(false)
    }

    /// Appends a copy of `key`, if it exists.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn put_copy(&mut self, key: &[u8], out: &mut Vec<u8>) -> Result<(), Stop> {
        self.load_key(key)?;
        let meta = self.find(key).map(|found| self.entry(found).meta());
        let Some((meta, (kind, image))) = meta.zip(self.image(key)?) else { return Ok(()) };
        put_bytes(out, key);
        out.push(kind as u8);
        put_expires(out, meta.expires);
        put_varint(out, meta.version.0);
        put_varint(out, meta.revision.into());
        put_bytes(out, &image);
        put_bytes(out, self.media_type(key)?.unwrap_or_default());
        Ok(())
    }

    /// Adds copies to a scratch keyspace with one partition. They do not count as changes.
    ///
    /// # Errors
    /// The bytes are not copies.
    pub fn load_copies(&mut self, copies: &[u8]) -> Result<(), Truncated> {
        self.follow_annotations();
        let (mut reader, partition) = (Reader::new(copies), &mut *self.parts[0].guard);
        let db = partition.physical(self.db);
        while !reader.is_empty() {
            let (key, kind, expires) = (reader.bytes()?, read_kind(&mut reader)?, read_expires(&mut reader)?);
            let (version, revision) = (Version(reader.varint()?), (reader.varint()? as u32).max(1));
            let stamp = Stamp { version, time: BEGINNING, location: Location::PENDING, access: self.clock.fresh() };
            partition.apply(db, &Effect::PutImage { key, kind, expires, image: reader.bytes()? }, &stamp)?;
            partition.apply(db, &Effect::Revise { key, revision }, &stamp)?;
            if let value @ [_, ..] = reader.bytes()? {
                partition.apply(annotations_db(db), &Effect::PutString { key, expires, value }, &stamp)?;
            }
            partition.set_version(version.max(partition.version()));
        }
        Ok(())
    }

    /// Raises the version of a scratch keyspace with one partition, before its first change.
    pub fn raise_scratch_version(&mut self, version: Version) {
        let partition = &mut *self.parts[0].guard;
        partition.set_version(version.max(partition.version()));
    }

    /// Ends a transaction in a scratch keyspace with one partition. Returns its effects, events and messages.
    pub fn take_changes(&mut self) -> (Vec<u8>, Vec<Notice>) {
        self.release_savepoints();
        self.parts[0].attach_value();
        (self.parts[0].take_changes(), self.rare.take().map_or_default(|rare| rare.notices))
    }

    /// Applies an effect that [`read_keyed_effect`] has returned, in the selected database. The transaction must have a change
    /// already or [read in place](Tx::read_in_place), so that a spilled value is read under its locks.
    ///
    /// # Errors
    /// There is a savepoint, and the value cannot be read. Without one, that stops the journal.
    pub fn apply_copied(&mut self, key: &[u8], effect: &[u8]) -> Result<(), Stop> {
        assert!(self.has_changes() || self.reads_in_place, "a prepared transaction cannot be repeated");
        if LIBRARY_DB <= effect[1] {
            // All other effects on annotations follow from those on their keys.
            if let Ok((_, Effect::PutString { value, .. })) = Effect::decode(&mut Reader::new(effect)) {
                self.put_media_type(key, value);
            }
            return Ok(());
        }
        self.peek_value(key)?;
        self.change(key, |out, db| {
            out.extend([effect[0], db]);
            out.extend_from_slice(&effect[2..]);
        });
        Ok(())
    }
}
