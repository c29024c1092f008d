//! Reads and sets annotations, and updates them when their keys change. See [`crate::record::annotations`].

use super::parts::Part;
use super::{FoundKey, Stop, Tx};
use crate::database::has_expired;
use crate::index::entry::Stored;
use crate::record::annotations::{Element, decode_version, encode_version, version_after};
use base::{Reader, TimeMs};
use values::databases::{LIBRARY_DB, annotated_db, annotations_db};
use values::effect::sorted_set::{SortedSetChange, put_sorted_set_remove};
use values::effect::{self, Effect, HashChange, SetChange};
use values::hash::Hash;
use values::value::{Kind, Value};

/// Size limit for one update of an annotation. A larger one might not fit in the record of the change that caused it,
/// so the annotation is deleted instead.
const FOLLOWING_BYTES_MAX: usize = 16 << 20;

impl Tx<'_> {
    /// The annotation of an element of the hash, set or sorted set at `key` in the selected database. It may have
    /// expired.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    pub fn element(&mut self, key: &[u8], name: &[u8]) -> Result<Option<Element>, Stop> {
        let (part, db) = self.annotations_of(key);
        let Some(found) = self.annotation(part, db, key)? else { return Ok(None) };
        Ok(self
            .annotation_hash(found)
            .get(name)
            .map(|field| Element { version: decode_version(field.value), expires: field.expires }))
    }

    /// Sets the annotation of an element, which must exist, of the value at `key`.
    ///
    /// # Errors
    /// As [`Tx::element`], unless something was changed before.
    pub fn put_element(&mut self, key: &[u8], name: &[u8], element: Element) -> Result<(), Stop> {
        let (part, db) = self.annotations_of(key);
        let is_new = self.annotation(part, db, key)?.is_none();
        let expires = self.peek(key).and_then(|found| self.entry(found).expires());
        self.follow_annotations();
        let version = encode_version(element.version);
        let field = [(name, &version[..], element.expires)];
        self.change_unannotated(part, |out| effect::put_hash_set(out, db, key, field.into_iter()));
        if is_new && expires.is_some() {
            self.change_unannotated(part, |out| effect::put_expire(out, db, key, expires));
        }
        Ok(())
    }

    /// The media type of the string at `key` in the selected database, if it has one. The string may have expired.
    ///
    /// # Cost
    /// Checks one flag while no key has an annotation, else a lookup.
    ///
    /// # Errors
    /// `Spilled`, `Unreadable`.
    #[inline]
    pub fn media_type(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Stop> {
        if self.interests.follows_annotations() { self.find_media_type(key) } else { Ok(None) }
    }

    fn find_media_type(&mut self, key: &[u8]) -> Result<Option<&[u8]>, Stop> {
        let (part, db) = self.annotations_of(key);
        let Some((found, _)) = self.peek_at(part, db, key).filter(|(found, _)| found.kind == Kind::String) else {
            return Ok(None);
        };
        self.ensure_resident(key, found)?;
        Ok(match self.entry(found).stored() {
            Stored::Inline(bytes) => Some(bytes),
            Stored::Boxed(Value::Bytes(bytes)) => Some(bytes),
            _ => None,
        })
    }

    /// Sets the media type of the string at `key`, which must exist. [`Tx::media_type`] does not return a media type
    /// that is a number.
    pub fn put_media_type(&mut self, key: &[u8], media_type: &[u8]) {
        let (part, db) = self.annotations_of(key);
        let found = self.peek(key).expect("a string that is there is given a type");
        assert_eq!(found.kind, Kind::String, "of a table, elements are recorded");
        let expires = self.entry(found).expires();
        self.follow_annotations();
        self.change_unannotated(part, |out| effect::put_string(out, db, key, expires, media_type));
    }

    /// Enables annotation tracking, for this transaction and all later ones.
    pub(super) fn follow_annotations(&mut self) {
        self.keyspace.follow_annotations();
        self.interests = self.interests.with_annotations();
    }

    /// The partition and database with the annotation of a key of the selected database.
    pub(super) fn annotations_of(&self, key: &[u8]) -> (usize, u8) {
        let part = self.part_of(key);
        (part, annotations_db(self.parts[part].guard.physical(self.db)))
    }

    /// Finds the annotation of a collection. Reads it if it is spilled.
    fn annotation(&mut self, part: usize, db: u8, key: &[u8]) -> Result<Option<FoundKey>, Stop> {
        let Some((found, _)) = self.peek_at(part, db, key).filter(|(found, _)| found.kind == Kind::Hash) else {
            return Ok(None);
        };
        self.ensure_resident(key, found)?;
        Ok(Some(found))
    }

    fn annotation_hash(&self, found: FoundKey) -> &Hash {
        match self.entry(found).stored() {
            Stored::Boxed(Value::Hash(hash)) => hash,
            _ => unreachable!("a record is a hash, and this one was found in memory"),
        }
    }

    /// Updates annotations after the effects of a partition from byte `start` on, which all concern `db`.
    ///
    /// # Cost
    /// A lookup if the key has no annotation. Nothing if the database has no annotations.
    #[cold]
    pub(super) fn follow(&mut self, part: usize, db: u8, start: usize) {
        if db < LIBRARY_DB && 0 < self.parts[part].guard.db(annotations_db(db)).entry_count() {
            self.follow_from(part, start);
        }
    }

    /// As [`Tx::follow`], if there were annotations before the effects.
    pub(super) fn follow_from(&mut self, part: usize, start: usize) {
        let mut effects = std::mem::take(&mut self.parts[part].effects);
        let mut following = Vec::new();
        let mut reader = Reader::new(&effects[start..]);
        while !reader.is_empty() {
            let (db, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
            let mut more = Vec::new();
            match annotated_db(db) {
                Some(annotated) => self.follow_expiry(part, annotated, &effect, &mut more),
                None if LIBRARY_DB <= db => {}
                None => self.follow_effect(part, annotations_db(db), &effect, &mut more),
            }
            self.apply_following(part, &more);
            following.extend_from_slice(&more);
        }
        effects.extend_from_slice(&following);
        self.parts[part].effects = effects;
    }

    fn apply_following(&mut self, part: usize, more: &[u8]) {
        let stamp = self.stamp(part);
        let Part { guard, effect_count, single_put, has_puts, .. } = &mut self.parts[part];
        let mut reader = Reader::new(more);
        while !reader.is_empty() {
            let (db, effect) = Effect::decode(&mut reader).expect("an effect made here decodes");
            guard.apply(db, &effect, &stamp).expect("an effect made here applies");
            *effect_count += 1;
            *single_put = None;
            *has_puts |= effect.is_put();
        }
    }

    /// Updates the annotations in `db` after an effect on a key, or on the whole database of keys.
    fn follow_effect(&mut self, part: usize, db: u8, effect: &Effect<'_>, more: &mut Vec<u8>) {
        let Some(key) = effect.key() else {
            // A flush removes annotations with their keys. SWAPDB moves neither.
            if matches!(effect, Effect::FlushDb) && 0 < self.parts[part].guard.db(db).entry_count() {
                effect::put_flush(more, db);
            }
            return;
        };
        let Some((found, _)) = self.peek_at(part, db, key) else {
            // The source of an import sees expired keys, and would take the annotation for that of the new value.
            if self.parts[part].guard.find_resident(db, key).is_some() {
                effect::put_delete(more, db, key);
            }
            return;
        };
        if found.kind == Kind::String {
            put_following_string(effect, db, key, more);
            return;
        }
        // After a change, only a transaction that will abort gets an error.
        let Ok(found) = self.annotation(part, db, key) else { return };
        let found = found.expect("a record is a string or a hash");
        put_following(effect, db, key, self.annotation_hash(found), self.expiry_cutoff, more);
        if FOLLOWING_BYTES_MAX < more.len() {
            more.clear();
            effect::put_delete(more, db, key);
        }
    }

    /// The timer has removed expired elements from an annotation of a key in `db`. Removes the same members of a set;
    /// fields of a hash expire by themselves.
    fn follow_expiry(&mut self, part: usize, db: u8, effect: &Effect<'_>, more: &mut Vec<u8>) {
        let Effect::Hash { key, change: HashChange::Delete(fields) } = effect else { return };
        let Some((found, _)) = self.peek_at(part, db, key) else { return };
        let names: Vec<&[u8]> = fields.names().collect();
        if !matches!(found.kind, Kind::Set | Kind::SortedSet) {
            return;
        }
        self.ensure_resident(key, found).expect("what was begun reads on the spot");
        match found.kind {
            Kind::Set => effect::put_set_remove(more, db, key, names.into_iter()),
            _ => put_sorted_set_remove(more, db, key, names.into_iter()),
        }
    }
}

/// Writes the change of a string's annotation that follows from a change of the string.
fn put_following_string(effect: &Effect<'_>, db: u8, key: &[u8], more: &mut Vec<u8>) {
    match effect {
        Effect::Expire { expires, .. } => effect::put_expire(more, db, key, *expires),
        Effect::PatchString { .. } | Effect::Revise { .. } => {}
        _ => effect::put_delete(more, db, key),
    }
}

/// Writes the change of a collection's annotation that follows from a change of the collection.
fn put_following(
    effect: &Effect<'_>,
    db: u8,
    annotation: &[u8],
    elements: &Hash,
    expiry_cutoff: TimeMs,
    more: &mut Vec<u8>,
) {
    let written = |name| {
        let field = elements.get(name)?;
        let version = if has_expired(field.expires, expiry_cutoff) { 0 } else { decode_version(field.value) };
        Some(encode_version(version_after(version)))
    };
    let has = |name: &&[u8]| elements.get(name).is_some();
    match effect {
        Effect::PutString { .. }
        | Effect::Delete { .. }
        | Effect::PatchString { .. }
        | Effect::PutImage { .. }
        | Effect::List { .. }
        | Effect::Stream { .. }
        | Effect::Queue { .. }
        | Effect::Json { .. }
        | Effect::Bloom { .. }
        | Effect::TransferOut { .. }
        | Effect::TransferIn { .. }
        | Effect::NameBlock { .. } => effect::put_delete(more, db, annotation),
        Effect::Expire { expires, .. } => effect::put_expire(more, db, annotation, *expires),
        Effect::Hash { change: HashChange::Set(fields), .. } => {
            put_written(
                more,
                db,
                annotation,
                fields.triples().map(|(name, _, expires)| (name, written(name), expires)),
            );
        }
        Effect::Hash { change: HashChange::Delete(fields), .. } => {
            put_gone(more, db, annotation, fields.names().filter(has));
        }
        Effect::Hash { change: HashChange::Expire(fields), .. } => {
            let expires: Vec<_> = fields.deadlines().filter(|(name, _)| has(name)).collect();
            if !expires.is_empty() {
                effect::put_hash_expire(more, db, annotation, expires.into_iter());
            }
        }
        Effect::Set { change: SetChange::Remove(members), .. }
        | Effect::SortedSet { change: SortedSetChange::Remove(members), .. } => {
            put_gone(more, db, annotation, members.names().filter(has));
        }
        Effect::SortedSet { change: SortedSetChange::Put(members), .. } => {
            put_written(more, db, annotation, members.scored().map(|(name, _)| (name, written(name), None)));
        }
        // Adding an existing member writes nothing, and a new member has no version yet.
        Effect::Set { change: SetChange::Add(_), .. }
        | Effect::Revise { .. }
        | Effect::BlobFiles { .. }
        | Effect::Receipt(_)
        | Effect::FlushDb
        | Effect::SwapDbs { .. } => {}
    }
}

fn put_written<'e>(
    more: &mut Vec<u8>,
    db: u8,
    annotation: &[u8],
    elements: impl Iterator<Item = (&'e [u8], Option<Vec<u8>>, Option<TimeMs>)>,
) {
    let known: Vec<_> = elements.filter_map(|(name, version, expires)| Some((name, version?, expires))).collect();
    if !known.is_empty() {
        let fields = known.iter().map(|(name, version, expires)| (*name, &version[..], *expires));
        effect::put_hash_set(more, db, annotation, fields);
    }
}

fn put_gone<'e>(more: &mut Vec<u8>, db: u8, annotation: &[u8], names: impl Iterator<Item = &'e [u8]>) {
    let names: Vec<&[u8]> = names.collect();
    if !names.is_empty() {
        effect::put_hash_delete(more, db, annotation, names.into_iter());
    }
}
