//! Two-phase commit between the shards of a database, and shard 0 (ADR 0058).
//!
//! The client's node is the *coordinator*, and stores nothing. The first shard that writes is the *primary*.
//!
//! ```text
//! Lock      primary        locks its keys, in memory
//! Prepare   each other     locks its keys, and commits an intent: its work, which it may no longer refuse
//! Run       primary        does its work and commits a record in one batch, if it still has its lock. This decides
//! Apply     each other     does its work, and replaces its intent with a record in one batch
//! ```
//! A shard with an old intent asks the primary, and a shard with an old record asks all others before it deletes that.
//!
//! | file | contents |
//! |---|---|
//! | `coordinator.rs` | the order of the requests of one transaction |
//! | `participant.rs` | the locks, intents and records of one shard's leader |
//! | `recovery.rs` | ends the transactions that their coordinators have left, and deletes records |
//!
//! Deliberately not here: what the work is (`service::executor::participant`), and reads without locks.
//!
//! # Invariants
//! - The primary is locked before any intent exists. So if it has neither the lock nor a record, the transaction is aborted for good.
//! - A lock without an intent ends with its lease, its leader or its coordinator's node. An intent ends only when the outcome is known.
//! - `Lock`, `Prepare` and `Run` are sent once. A retry is a new transaction with a new ID.
//! - An answer leaves only after what it reveals is committed, and only from a leader.
//! - A coordinator waits for locks only in the order of the shards' numbers. It takes further ones only if they are free.
//! - Shard 0 takes part only as the primary, so it has no intents.

mod coordinator;
mod participant;
mod recovery;
#[cfg(test)]
mod tests;

pub use coordinator::{Coordinator, Outcome};
pub use participant::{Participant, Step, is_row, recorded_shards};
pub use recovery::Recovery;

use crate::reports::{put_list, put_numbers, read_list};
use base::codec::put_varint;
use base::slot::SLOT_COUNT;
use base::{Reader, TimeMs, Truncated};
use keyspace::shard::key_set::KeySet;

/// The flags of a request. All but the first need the feature `wide-transactions`.
const WAITS: u64 = 1;
const EXTENDS: u64 = 1 << 1;
const HAS_CHECKSUMS: u64 = 1 << 2;

/// Identifies a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// When it began, by the coordinator's clock.
    pub time_ms: u64,
    /// A number that no other transaction of that time has.
    pub token: u64,
}

/// What a request asks for. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// Keeps the lock, and does work that changes nothing.
    Lock = 1,
    /// Stores the work as an intent.
    Prepare = 2,
    /// Does the work and unlocks. With other shards, it also stores a record.
    Run = 3,
    /// Does the work of the intent, and unlocks.
    Apply = 4,
    /// Unlocks, and deletes the intent.
    Abort = 5,
    /// Unlocks, unless there is an intent.
    Expire = 6,
    /// Asks what has become of the transactions.
    #[default]
    Ask = 7,
    /// Deletes their records.
    Forget = 8,
    /// Does work that only reads, without a lock.
    Read = 9,
    /// Checks that the keys of a `Read` are unchanged.
    Validate = 10,
    /// Runs commands on copies of their keys.
    Compute = 11,
}

/// The answer about one transaction. The numbers are sent between nodes: never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The request was carried out.
    Done = 1,
    /// The transaction has a lock here.
    Pending = 2,
    /// It has a record here.
    Committed = 3,
    /// It has neither, and never had a record.
    Absent = 4,
    /// It has neither, but records as old as it were deleted.
    Forgotten = 5,
    /// The request was not carried out, and never will be.
    Refused = 6,
    /// The answer was lost.
    Unknown = 7,
}

/// A request to the leader of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// What it asks for.
    pub kind: Kind,
    /// The transaction. Only `Ask` and `Forget` have several.
    pub ids: Vec<Id>,
    /// The keys to lock first. Empty if they are locked already.
    pub keys: KeySet,
    /// Whether it waits for them. Otherwise it is refused if one is in use.
    pub waits: bool,
    /// Whether they are added to the lock that the transaction has. It is refused if that has ended.
    pub extends: bool,
    /// How long they stay locked without an intent.
    pub lease_ms: u64,
    /// The shards that write, with the primary first. Empty unless there are several.
    pub shards: Vec<u32>,
}

/// Sends requests to the leaders of shards.
pub trait Network {
    /// Sends the requests at the same time, each with its shard's work. Returns one status for each ID of each request.
    fn send(&mut self, requests: Vec<(u32, Request)>) -> impl Future<Output = Vec<Status>> + Send;

    /// Waits before a request to `shard` is repeated. Returns false if it should not be.
    fn pause(&mut self, shard: u32) -> impl Future<Output = bool> + Send;
}

impl Status {
    /// Returns `None` for a number that this release does not know.
    pub fn decode(number: u8) -> Option<Status> {
        use Status::{Absent, Committed, Done, Forgotten, Pending, Refused, Unknown};
        [Done, Pending, Committed, Absent, Forgotten, Refused, Unknown].into_iter().find(|one| *one as u8 == number)
    }
}

fn put_slots(out: &mut Vec<u8>, keys: &KeySet) {
    put_varint(out, keys.slots().len() as u64);
    put_numbers(out, keys.slots().map(u64::from));
}

/// Reads the checksums of the keys in each of `slots`.
fn read_checksums(reader: &mut Reader<'_>, slots: &KeySet) -> Result<KeySet, Truncated> {
    let mut keys = KeySet::default();
    for slot in slots.slots() {
        match reader.varint()? {
            0 => keys.add_slot(slot),
            count => (0..count).try_for_each(|_| reader.u32().map(|checksum| keys.add_checksum(slot, checksum)))?,
        }
    }
    Ok(keys)
}

fn read_slots(reader: &mut Reader<'_>) -> Result<KeySet, Truncated> {
    let slot = |number| u16::try_from(number).ok().filter(|slot| *slot < SLOT_COUNT).ok_or(Truncated);
    (0..reader.varint()?).map(|_| slot(reader.varint()?)).collect()
}

fn put_shards(out: &mut Vec<u8>, shards: &[u32]) {
    put_list(out, shards, |out, shard| put_varint(out, (*shard).into()));
}

fn read_shards(reader: &mut Reader<'_>) -> Result<Vec<u32>, Truncated> {
    read_list(reader, |reader| Ok(reader.varint()? as u32))
}

fn read_time(reader: &mut Reader<'_>) -> Result<TimeMs, Truncated> {
    reader.varint_signed().map(TimeMs)
}

impl Request {
    /// A request about one transaction that locks nothing.
    pub fn new(kind: Kind, id: Id) -> Request {
        Request { kind, ids: vec![id], ..Request::default() }
    }

    /// The first transaction.
    pub fn id(&self) -> Id {
        self.ids.first().copied().unwrap_or_default()
    }

    /// Appends `kind flags lease ids slots shards [checksums]`. Numbers are varints, and lists have their length in front. Each slot
    /// has a list of checksums, which are little-endian `u32`. An empty one stands for all its keys.
    pub fn put(&self, out: &mut Vec<u8>) {
        let has_checksums = self.keys.iter().any(|(_, keys)| !keys.checksums().is_empty());
        let flags = [(WAITS, self.waits), (EXTENDS, self.extends), (HAS_CHECKSUMS, has_checksums)];
        let flags = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum();
        put_numbers(out, [self.kind as u64, flags, self.lease_ms]);
        put_list(out, &self.ids, |out, id| put_numbers(out, [id.time_ms, id.token]));
        put_slots(out, &self.keys);
        put_shards(out, &self.shards);
        for (_, keys) in self.keys.iter().filter(|_| has_checksums) {
            put_list(out, keys.checksums(), |out, checksum| out.extend(checksum.to_le_bytes()));
        }
    }

    /// Reads what [`Request::put`] wrote.
    pub fn read(reader: &mut Reader<'_>) -> Result<Request, Truncated> {
        use Kind::{Abort, Apply, Ask, Compute, Expire, Forget, Lock, Prepare, Read, Run, Validate};
        let (kinds, number) =
            ([Lock, Prepare, Run, Apply, Abort, Expire, Ask, Forget, Read, Validate, Compute], reader.varint()?);
        let flags = reader.varint()?;
        let mut request = Request {
            kind: kinds.into_iter().find(|kind| *kind as u64 == number).ok_or(Truncated)?,
            waits: flags & WAITS != 0,
            extends: flags & EXTENDS != 0,
            lease_ms: reader.varint()?,
            ids: read_list(reader, |reader| Ok(Id { time_ms: reader.varint()?, token: reader.varint()? }))?,
            keys: read_slots(reader)?,
            shards: read_shards(reader)?,
        };
        if flags & HAS_CHECKSUMS != 0 {
            request.keys = read_checksums(reader, &request.keys)?;
        }
        Ok(request)
    }
}
