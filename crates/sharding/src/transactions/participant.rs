//! The transactions that the leader of one shard takes part in, and their rows in the shard's catalog.
//!
//! ```text
//! tx:i ID         intent      time shards slots work
//! tx:r ID         record      shards label
//! tx:forgotten    the time of the newest ID whose record was deleted
//! ```
//! An ID is two big-endian `u64`. Other numbers are varints, and lists have their length in front. An intent names no keys, so the
//! next leader locks its whole slots.
//!
//! Invariant: the caller journals the rows of a step together with its work, and in the order of the steps.

use super::recovery::Recovery;
use super::{Id, Kind, Request, Status, put_shards, put_slots, read_shards, read_slots, read_time};
use base::codec::{put_varint, put_varint_signed};
use base::{Reader, TimeMs, Truncated};
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::{KeyLocks, Ticket};
use placement::NodeId;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

const PREFIX: &[u8] = b"tx:";
const INTENT_PREFIX: &[u8] = b"tx:i";
const RECORD_PREFIX: &[u8] = b"tx:r";
const FORGOTTEN_ROW: &[u8] = b"tx:forgotten";

/// A shard asks the primary about an intent that is this old.
const INTENT_WAIT_MS: u64 = 1000;
/// A record is kept this long, so that it shows a transaction that the rescue of another shard has lost.
const RECORD_KEPT_MS: u64 = 120_000;
/// If there are more records, the oldest ones are deleted earlier.
const RECORDS_KEPT_MAX: usize = 10_000;
/// Bytes of a label that are stored.
const LABEL_BYTES_MAX: usize = 48;

/// The state of one leader.
#[derive(Default)]
pub struct Participant {
    holders: BTreeMap<Id, Holder>,
    records: BTreeMap<Id, Vec<u8>>,
    forgotten_ms: Option<u64>,
}

/// A transaction that has locked keys.
struct Holder {
    ticket: Ticket,
    /// When it got them. Its work runs at this time, so that no key expires between its steps.
    time: TimeMs,
    /// The end of its lease, or when to ask about its intent.
    due: TimeMs,
    /// The node of its coordinator, if that is known to be another one.
    coordinator: Option<NodeId>,
    /// The shards that write, and the work.
    intent: Option<(Vec<u32>, Arc<[u8]>)>,
    /// About the size of the record that will apply the intent.
    promised_bytes: usize,
    /// See [`Participant::attach`].
    attached: Option<Attached>,
}

type Attached = Arc<dyn Any + Send + Sync>;

/// What the caller must do for a request.
#[derive(Default)]
pub struct Step {
    /// The answer.
    pub statuses: Vec<Status>,
    /// The rows to set or delete.
    pub rows: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    /// If the work is to be done now, the time that it sees.
    pub runs_at: Option<TimeMs>,
    /// The lock to drop afterwards.
    pub released: Option<Ticket>,
}

/// Whether a row of the catalog's database belongs to transactions.
pub fn is_row(name: &[u8]) -> bool {
    name.starts_with(PREFIX)
}

/// The shards that have written for a transaction, if this row is its record.
pub fn recorded_shards(name: &[u8], value: &[u8]) -> Option<Vec<u32>> {
    id_in(RECORD_PREFIX, name).and_then(|_| read_shards(&mut Reader::new(value)).ok())
}

fn row_name(prefix: &[u8], id: Id) -> Vec<u8> {
    [prefix, &id.time_ms.to_be_bytes(), &id.token.to_be_bytes()].concat()
}

fn id_in(prefix: &[u8], name: &[u8]) -> Option<Id> {
    let bits = u128::from_be_bytes(name.strip_prefix(prefix)?.try_into().ok()?);
    Some(Id { time_ms: (bits >> 64) as u64, token: bits as u64 })
}

fn after(time: TimeMs, ms: u64) -> TimeMs {
    TimeMs(time.0.saturating_add_unsigned(ms))
}

impl Participant {
    /// The state of a new leader. It locks the slots of the intents among `rows`.
    ///
    /// # Errors
    /// A row is malformed.
    pub fn recover(rows: &BTreeMap<Vec<u8>, Vec<u8>>, locks: &Arc<KeyLocks>) -> Result<Participant, Truncated> {
        let mut participant = Participant::default();
        for (name, value) in rows {
            let mut reader = Reader::new(value);
            if let Some(id) = id_in(INTENT_PREFIX, name) {
                let (time, shards) = (read_time(&mut reader)?, read_shards(&mut reader)?);
                let (ticket, due) = (locks.seize(read_slots(&mut reader)?), after(time, INTENT_WAIT_MS));
                let (intent, promised_bytes) = (Some((shards, reader.rest().into())), value.len());
                let holder = Holder { ticket, time, due, coordinator: None, intent, promised_bytes, attached: None };
                participant.holders.insert(id, holder);
            } else if let Some(id) = id_in(RECORD_PREFIX, name) {
                participant.records.insert(id, value.clone());
            } else if name == FORGOTTEN_ROW {
                participant.forgotten_ms = Some(reader.varint()?);
            }
        }
        Ok(participant)
    }

    /// Takes over the lock that the caller has acquired for the keys of a request.
    pub fn hold(&mut self, request: &Request, ticket: Ticket, now: TimeMs, coordinator: Option<NodeId>) {
        assert!(*ticket.keys() == request.keys, "a transaction locks the keys that it names");
        let holder = Holder {
            ticket,
            time: now,
            due: after(now, request.lease_ms),
            coordinator,
            intent: None,
            promised_bytes: 0,
            attached: None,
        };
        self.holders.entry(request.id()).or_insert(holder);
    }

    /// Adds the slots of a request to the lock of its transaction, which then counts as taken `now`.
    ///
    /// # Errors
    /// The answer to the request.
    pub fn extend(&mut self, request: &Request, now: TimeMs) -> Result<(), Status> {
        let status = self.status(request.id());
        let holder = self.holders.get_mut(&request.id()).filter(|holder| holder.intent.is_none()).ok_or(status)?;
        if !holder.ticket.try_extend(&request.keys) {
            return Err(Status::Pending);
        }
        (holder.time, holder.due) = (now, after(now, request.lease_ms));
        Ok(())
    }

    /// Keeps a value for as long as a transaction has its lock.
    pub fn attach(&mut self, id: Id, value: Attached) {
        self.holders.entry(id).and_modify(|holder| holder.attached = Some(value));
    }

    /// That value.
    pub fn attached<T: Any + Send + Sync>(&self, id: Id) -> Option<Arc<T>> {
        self.holders.get(&id)?.attached.clone()?.downcast().ok()
    }

    /// Makes the transactions of failed nodes due at once, however long their leases are. That is safe even if a node has not
    /// failed, because any lease may end before its coordinator expects it.
    pub fn end_leases(&mut self, now: TimeMs, has_failed: impl Fn(NodeId) -> bool) {
        for holder in self.holders.values_mut().filter(|holder| holder.coordinator.is_some_and(&has_failed)) {
            holder.due = holder.due.min(now);
        }
    }

    /// The keys that a transaction has locked, and since when.
    pub fn lock_of(&self, id: Id) -> Option<(&KeySet, TimeMs)> {
        self.holders.get(&id).map(|holder| (holder.ticket.keys(), holder.time))
    }

    /// The work in the intent of a transaction.
    pub fn work_of(&self, id: Id) -> Option<Arc<[u8]>> {
        self.holders.get(&id)?.intent.as_ref().map(|(_, work)| Arc::clone(work))
    }

    /// Notes the size of the record that will apply the intent of a transaction.
    pub fn promise(&mut self, id: Id, bytes: usize) {
        self.holders.entry(id).and_modify(|holder| holder.promised_bytes = bytes);
    }

    /// Notes that size for each recovered intent whose work states it. For the others, it is the size of the intent.
    pub fn restore_promises(&mut self, bytes_of: impl Fn(&[u8]) -> Option<usize>) {
        for holder in self.holders.values_mut() {
            let stated = holder.intent.as_ref().and_then(|(_, work)| bytes_of(work));
            holder.promised_bytes = stated.unwrap_or(holder.promised_bytes);
        }
    }

    /// That size, or 0.
    pub fn promised_bytes_of(&self, id: Id) -> usize {
        self.holders.get(&id).map_or(0, |holder| holder.promised_bytes)
    }

    /// The sum of these sizes.
    pub fn promised_bytes(&self) -> usize {
        self.holders.values().map(|holder| holder.promised_bytes).sum()
    }

    /// When each transaction that has a lock got it.
    pub fn lock_times(&self) -> impl ExactSizeIterator<Item = TimeMs> {
        self.holders.values().map(|holder| holder.time)
    }

    fn status(&self, id: Id) -> Status {
        match self.forgotten_ms {
            _ if self.records.contains_key(&id) => Status::Committed,
            _ if self.holders.contains_key(&id) => Status::Pending,
            Some(forgotten_ms) if id.time_ms <= forgotten_ms => Status::Forgotten,
            _ => Status::Absent,
        }
    }

    /// Handles a request. `work` is stored in an intent, and `label`, which helps an operator to find the keys, in a record.
    pub fn handle(&mut self, request: &Request, work: &[u8], label: &[u8]) -> Step {
        let (id, mut step) = (request.id(), Step { statuses: vec![Status::Done], ..Step::default() });
        let holder = self.holders.get_mut(&id).map(|holder| (holder.intent.is_some(), holder));
        match (request.kind, holder) {
            (Kind::Lock, Some((false, holder))) => step.runs_at = Some(holder.time),
            (Kind::Prepare, Some((false, holder))) => {
                let mut value = Vec::new();
                put_varint_signed(&mut value, holder.time.0);
                put_shards(&mut value, &request.shards);
                put_slots(&mut value, holder.ticket.keys());
                value.extend_from_slice(work);
                step.rows.push((row_name(INTENT_PREFIX, id), Some(value)));
                holder.intent = Some((request.shards.clone(), work.into()));
                holder.due = after(holder.time, INTENT_WAIT_MS);
            }
            (Kind::Run, Some((false, holder))) | (Kind::Apply, Some((true, holder))) => {
                step.runs_at = Some(holder.time);
                let shards = holder.intent.as_ref().map_or(&request.shards, |(shards, _)| shards);
                if !shards.is_empty() {
                    let mut value = Vec::new();
                    put_shards(&mut value, shards);
                    value.extend(label.iter().take(LABEL_BYTES_MAX));
                    step.rows.push((row_name(RECORD_PREFIX, id), Some(value.clone())));
                    self.records.insert(id, value);
                }
                self.release(id, &mut step);
            }
            (Kind::Abort, Some(_)) | (Kind::Expire, Some((false, _))) => {
                self.release(id, &mut step);
                step.statuses = vec![Status::Absent];
            }
            (kind, _) => {
                if kind == Kind::Forget {
                    self.forget(&request.ids, &mut step);
                }
                step.statuses = request.ids.iter().map(|id| self.status(*id)).collect();
            }
        }
        step
    }

    fn release(&mut self, id: Id, step: &mut Step) {
        let holder = self.holders.remove(&id).expect("it was just found");
        step.rows.extend(holder.intent.map(|_| (row_name(INTENT_PREFIX, id), None)));
        step.released = Some(holder.ticket);
    }

    fn forget(&mut self, ids: &[Id], step: &mut Step) {
        for id in ids.iter().filter(|id| self.records.remove(id).is_some()) {
            step.rows.push((row_name(RECORD_PREFIX, *id), None));
            self.forgotten_ms = self.forgotten_ms.max(Some(id.time_ms));
        }
        if let Some(forgotten_ms) = self.forgotten_ms {
            let mut value = Vec::new();
            put_varint(&mut value, forgotten_ms);
            step.rows.push((FORGOTTEN_ROW.to_vec(), Some(value)));
        }
    }

    /// What is due in this shard at `now`, if anything.
    pub fn recovery(&self, shard: u32, now: TimeMs) -> Option<Recovery> {
        let due = self.holders.iter().filter(|(_, holder)| holder.due <= now);
        let primary = |holder: &Holder| holder.intent.as_ref().and_then(|(shards, _)| shards.first().copied());
        let holders: Vec<_> = due.map(|(id, holder)| (*id, primary(holder))).collect();
        let excess_count = self.records.len().saturating_sub(RECORDS_KEPT_MAX);
        let is_due = |index, id: &Id| index < excess_count || id.time_ms.saturating_add(RECORD_KEPT_MS) <= now.0 as u64;
        let due = self.records.iter().enumerate().take_while(|(index, (id, _))| is_due(*index, id));
        let records: BTreeMap<_, _> = due.map(|(_, (id, value))| (*id, value.clone())).collect();
        (!holders.is_empty() || !records.is_empty()).then_some(Recovery { shard, holders, records })
    }
}
