//! Starts the disk reads that later commands or effects will need, so that these reads overlap.
//!
//! Invariant: this is only a hint to the page cache. It changes nothing, and waits for neither a lock nor the disk.

use crate::database::Lookup;
use crate::index::entry::Stored;
use crate::partition::Partition;
use crate::record::batch;
use crate::record::fetch::record_of;
use crate::shard::Keyspace;
use base::{DbId, Reader};
use journal::{Journal, Position, Record};
use values::effect::sorted_set::SortedSetChange;
use values::effect::{Effect, FilterChange, HashChange, ListChange, SetChange};
use values::pages::Reach;

/// More reads than this gain nothing, and could displace each other from the page cache.
const READS_MAX: usize = 1024;

/// Collects records under short locks, and then starts to read them.
pub struct ReadAhead<'k> {
    keyspace: &'k Keyspace,
    records: Vec<(Position, usize)>,
    lookups: Vec<Lookup>,
}

impl<'k> ReadAhead<'k> {
    /// Has no records yet.
    pub fn new(keyspace: &'k Keyspace) -> ReadAhead<'k> {
        ReadAhead { keyspace, records: Vec::new(), lookups: Vec::new() }
    }

    /// Adds the search for `key` if it may be cold, for a command that does not read its value.
    pub fn add_name(&mut self, db: DbId, key: &[u8]) {
        let id = self.keyspace.has_cold_keys().then(|| self.keyspace.partition_of(key));
        if let Some(partition) = id.and_then(|id| self.keyspace.try_lock(id)) {
            self.add_lookup(&partition, partition.physical(db), key);
        }
    }

    fn add_lookup(&mut self, partition: &Partition, db: u8, key: &[u8]) {
        if self.lookups.len() < READS_MAX {
            self.lookups.extend(partition.db(db).lookup(key));
        }
    }

    /// Adds `key` if it may be cold, its value if that is spilled, or else its pages for `reach`.
    pub fn add_key(&mut self, db: DbId, key: &[u8], reach: Option<Reach<'_>>) {
        if let Some(partition) = self.keyspace.try_lock(self.keyspace.partition_of(key)) {
            self.add_lookup(&partition, partition.physical(db), key);
            self.add(&partition, partition.physical(db), key, reach);
        }
    }

    /// Adds what the replay of a record reads at random places.
    pub fn add_record(&mut self, record: &Record<'_>) {
        for batch in batch::batches(&record.head, record.body).unwrap_or_default() {
            let Some(partition) = self.keyspace.try_lock(batch.partition) else { continue };
            let mut reader = Reader::new(batch.effects);
            while let Ok((db, effect)) = Effect::decode(&mut reader) {
                effect.key().inspect(|key| self.add_lookup(&partition, db, key));
                each_reach(&effect, |reach| self.add(&partition, db, effect.key().unwrap_or_default(), Some(reach)));
            }
        }
    }

    fn add(&mut self, partition: &Partition, db: u8, key: &[u8], reach: Option<Reach<'_>>) {
        let Some(place) = (self.records.len() < READS_MAX).then(|| partition.find_resident(db, key)).flatten() else {
            return;
        };
        let entry = partition.index(db).entry(place);
        match (entry.stored(), reach) {
            (Stored::Spilled, _) => self.records.push(record_of(&entry)),
            (Stored::Boxed(value), Some(reach)) => value.load(reach, &mut |pages, at| {
                if !pages.is_resident(at) {
                    self.records.push(pages.record_of(at));
                    self.records.extend(pages.base_of(at));
                }
                pages.is_resident(at)
            }),
            _ => {}
        }
    }

    /// Starts the reads.
    pub fn start(mut self, journal: &Journal) {
        self.lookups.iter().for_each(Lookup::read_ahead);
        self.records.dedup();
        self.records.into_iter().for_each(|(position, bytes)| journal.read_ahead(position, bytes));
    }
}

fn each_reach<'e>(effect: &Effect<'e>, each: impl FnMut(Reach<'e>)) {
    match effect {
        Effect::Hash { change: HashChange::Set(fields), .. } => {
            fields.triples().map(|(name, ..)| Reach::Name(name)).for_each(each);
        }
        Effect::Hash { change: HashChange::Expire(fields), .. } => {
            fields.deadlines().map(|(name, _)| Reach::Name(name)).for_each(each);
        }
        Effect::Hash { change: HashChange::Delete(names), .. }
        | Effect::Set { change: SetChange::Add(names) | SetChange::Remove(names), .. } => {
            names.names().map(Reach::Name).for_each(each);
        }
        Effect::SortedSet { change: SortedSetChange::Remove(names), .. } => {
            names.names().map(Reach::Ranked).for_each(each);
        }
        Effect::SortedSet { change: SortedSetChange::Put(members), .. } => {
            members.scored().flat_map(|(name, score)| [Reach::Ranked(name), Reach::Scored(score, name)]).for_each(each);
        }
        Effect::Bloom { change: FilterChange::Add(item), .. } => std::iter::once(Reach::Hashed(*item)).for_each(each),
        Effect::List { change: ListChange::Set { index, .. }, .. } => {
            std::iter::once(Reach::Indexes(*index as i64, *index as i64)).for_each(each);
        }
        _ => {}
    }
}
