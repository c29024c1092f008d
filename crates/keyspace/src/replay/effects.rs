//! Replays the effects of one batch in its partition.
//!
//! It skips effects on keys whose version is already that of the batch or later. Those keys came from a checkpoint that was written
//! after the batch.

use super::ReplayError;
use crate::database::Stamp;
use crate::index::entry::Stored;
use crate::partition::Partition;
use crate::record::batch::location_in;
use crate::record::fetch::{Fetch, Spilled};
use crate::shard::share::is_selected;
use base::Reader;
use values::effect::{Effect, TransferId};
use values::hasher::hash_bytes;
use values::headroom::Headroom;

/// A batch that is being replayed.
pub(super) struct BatchReplay<'b> {
    reader: Reader<'b>,
    stamp: Stamp,
    record_bytes: usize,
    /// The keys that it has changed, which therefore have its version.
    touched: hashbrown::HashSet<(u8, u64), foldhash::fast::RandomState>,
    /// The keys whose values or pages it has brought into memory, and their bytes.
    held: Vec<(u8, &'b [u8])>,
    held_bytes: usize,
    /// Whether it has stopped before its next effect, for a transfer.
    has_waited: bool,
}

impl<'b> BatchReplay<'b> {
    /// `stamp` has the position of the record, which has `record_bytes`.
    pub fn new(effects: &'b [u8], stamp: Stamp, record_bytes: usize) -> BatchReplay<'b> {
        let (reader, touched) = (Reader::new(effects), hashbrown::HashSet::default());
        BatchReplay { reader, stamp, record_bytes, touched, held: Vec::new(), held_bytes: 0, has_waited: false }
    }

    /// Applies effects until the batch ends, or needs a transfer. In that case, set `Partition::incoming` and call this again.
    ///
    /// # Errors
    /// As [`Partition::replay`].
    pub fn run(
        &mut self,
        partition: &mut Partition,
        fetch: &mut Fetch<'_>,
    ) -> Result<Option<TransferId<'b>>, ReplayError> {
        while !self.reader.is_empty() {
            let before = self.reader.clone();
            let (db, effect) = Effect::decode(&mut self.reader)?;
            if !is_selected(partition.loaded_dbs, db, &effect) || self.is_checkpointed(partition, db, &effect) {
                continue;
            }
            if let Effect::TransferIn { id, .. } = effect {
                self.has_waited = !self.has_waited;
                if self.has_waited {
                    self.reader = before;
                    return Ok(Some(id));
                }
            }
            self.apply(partition, db, &effect, fetch)?;
        }
        partition.job_bodies.clear();
        partition.set_version(self.stamp.version.max(partition.version()));
        Ok(None)
    }

    fn is_checkpointed(&mut self, partition: &Partition, db: u8, effect: &Effect<'_>) -> bool {
        let Some(key) = effect.key() else { return false };
        let (id, index) = ((db, hash_bytes(key)), partition.index(db));
        if self.touched.contains(&id) {
            return false;
        }
        let is_newer = index.find(id.1, key).is_some_and(|place| self.stamp.version <= index.entry(place).version());
        if !is_newer && !self.reader.is_empty() {
            self.touched.insert(id);
        }
        is_newer
    }

    fn apply(
        &mut self,
        partition: &mut Partition,
        db: u8,
        effect: &Effect<'b>,
        fetch: &mut Fetch<'_>,
    ) -> Result<(), ReplayError> {
        let read = match effect {
            Effect::TransferOut { source_db, source, .. } => Some((*source_db, *source)),
            Effect::Expire { .. } | Effect::Revise { .. } => None,
            _ => effect.key().filter(|_| !effect.is_blind()).map(|key| (db, key)),
        };
        let location = location_in(self.stamp.location, self.record_bytes, effect.put_bytes());
        let Some((read_db, key)) = read else {
            return Ok(partition.apply(db, effect, &Stamp { location, ..self.stamp }).map(drop)?);
        };
        self.make_room(partition, (read_db, key));
        let page_bytes = partition.page_bytes();
        let fetched_bytes = partition.fetch_spilled(read_db, key, fetch)?;
        partition.apply(db, effect, &self.stamp)?;
        if let Effect::TransferOut { key: name, .. } = effect {
            partition.release_transfer(name);
        }
        let bytes = fetched_bytes + partition.page_bytes().saturating_sub(page_bytes);
        if 0 < bytes {
            self.held.extend(Some((read_db, key)).filter(|held| self.held.last() != Some(held)));
            self.held_bytes += bytes;
        }
        Ok(())
    }

    /// Releases what it has read, other than `next`, if the headroom is used up.
    fn make_room(&mut self, partition: &mut Partition, next: (u8, &[u8])) {
        let is_worth = |headroom: &Headroom| headroom.is_used_up() && headroom.batch_bytes() <= self.held_bytes;
        if self.held_bytes == 0 || !is_worth(&partition.pager.headroom()) {
            return;
        }
        self.held_bytes = 0;
        for (db, key) in self.held.extract_if(.., |held| *held != next) {
            partition.spill_or_evict(db, key);
        }
    }
}

impl Partition {
    /// Replays the effects of one batch. `fetch` reads a value that is only in the journal and that an effect changes in place.
    ///
    /// # Errors
    /// The bytes are not effects, or need another partition, or a value cannot be fetched. The batch is then partly applied.
    pub fn replay(&mut self, body: &[u8], stamp: &Stamp, fetch: &mut Fetch<'_>) -> Result<(), ReplayError> {
        BatchReplay::new(body, *stamp, body.len()).run(self, fetch)?.map_or(Ok(()), |_| Err(ReplayError::Effects))
    }

    /// Reads the value of a key into memory if it is spilled. Returns the bytes read.
    pub(super) fn fetch_spilled(&mut self, db: u8, key: &[u8], fetch: &mut Fetch<'_>) -> Result<usize, ReplayError> {
        let entry = self.find(db, key).map(|place| self.index(db).entry(place));
        let Some(entry) = entry.filter(|entry| matches!(entry.stored(), Stored::Spilled)) else { return Ok(0) };
        let wanted = Spilled::of(self.id(), db, &entry);
        let image = fetch(&wanted).map_err(ReplayError::Fetch)?;
        self.promote(db, key, wanted.version, image)?;
        Ok(wanted.record_bytes)
    }
}
