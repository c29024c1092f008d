//! One attempt at a transaction: the work of each shard by one version of the map, and the calls that carry it.

use super::Ended;
use crate::executor::route::Dispatcher;
use crate::executor::route::calls::{Called, Retries};
use crate::executor::route::transaction::RemoteWatch;
use crate::socket::End;
use base::slot::slot_of;
use base::{DbId, Reader};
use engine::level::Level;
use engine::run::Resolved;
use engine::transaction::is_atomic_command;
use engine::{Flags, refuse};
use env::Clock;
use keyspace::shard::key_set::KeySet;
use routing::call::{Call, Failure, Outcome, Watch};
use routing::step::{AS_WORKER, IF_WORKER, Receipt, Step};
use sharding::ShardMap;
use sharding::transactions::{self, Coordinator, Id, Kind, Network, Request, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Mutex, MutexGuard};
use wire::args::Args;

/// Why an attempt has no replies.
pub(super) enum Failed {
    /// A key was in use. The next attempt waits for its locks.
    Conflict,
    /// Its replies are large, and another transaction has the turn for such replies. The next attempt waits for the turn.
    Crowded,
    /// A script without keys has used one. The next attempt runs it on copies.
    Strayed,
    /// This shard has lost its lock.
    Unlocked(u32),
    /// This shard has no leader, or no longer has the slots.
    Unavailable(u32),
    /// The transaction may be committed.
    Unknown,
    Closed(End),
    Final(Ended),
}

/// A transaction keeps the replies of one shard while it waits for memory for those of the next. If several did that with large
/// replies, they could wait for each other. So only the one that has this lock does.
///
/// A transaction waits for this lock only between attempts, when it has locked no key.
pub(super) static LARGE_REPLIES: Mutex<()> = Mutex::const_new(());

pub(super) type Turn = MutexGuard<'static, ()>;

/// The work of one shard, and its last answer.
#[derive(Default)]
pub(super) struct Part {
    /// The keys that it has not been asked to lock yet.
    pub(super) keys: KeySet,
    commands: Vec<u8>,
    command_count: usize,
    is_atomic: bool,
    pub(super) payload: Vec<u8>,
    pub(super) writes: bool,
    watch: Watch,
    replies: Vec<Vec<u8>>,
    /// The memory for merging them with those of other shards, if they are large.
    pub(super) copy_promise: Option<Arc<budget::Promise>>,
    /// The size of the replies that `Apply` will return.
    prepared_bytes: usize,
    /// The number and the payload of the receipt.
    pub(super) number: u64,
    pub(super) output: Vec<u8>,
}

/// A command: its shard, and its index there.
#[derive(Clone, Copy)]
pub(super) struct Place(u32, usize);

pub(super) struct Attempt<'a> {
    pub(super) dispatcher: Dispatcher<'a>,
    pub(super) db: DbId,
    pub(super) map: Arc<ShardMap>,
    pub(super) parts: BTreeMap<u32, Part>,
    /// Whether the feature `wide-transactions` is enabled.
    pub(super) is_wide: bool,
    /// Whether `Lock` carries the work. It must then change nothing.
    pub(super) locks_with_work: bool,
    /// The flags of the command that these commands replace, if they do. Its permissions were checked, and its limits apply.
    pub(super) replaced: Option<Flags>,
    /// Whether a quota judges it as a worker's. It then commits only if it takes an element.
    pub(super) is_of_worker: bool,
    /// Whether a prepared shard takes one.
    takes: bool,
    pub(super) level_error: Option<Vec<u8>>,
    /// The size of the replies for which this node had memory when it sent the requests before the decision.
    reply_bytes_max: Option<usize>,
    /// See [`LARGE_REPLIES`].
    pub(super) turn: Option<Turn>,
    lease_ms: u64,
    pub(super) copied_bytes: u64,
    /// Its value when the last requests were sent.
    asked_copied_bytes: u64,
    retries: Option<Retries>,
    /// The first reason that rules out another attempt.
    failed: Option<Failed>,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(dispatcher: Dispatcher<'a>, db: DbId, lease_ms: u64) -> Attempt<'a> {
        Attempt {
            map: dispatcher.executor.server.shards().map(),
            is_wide: dispatcher.executor.server.has_wide_transactions(),
            dispatcher,
            db,
            parts: BTreeMap::new(),
            locks_with_work: false,
            replaced: None,
            is_of_worker: false,
            takes: false,
            level_error: None,
            reply_bytes_max: None,
            turn: None,
            lease_ms,
            copied_bytes: 0,
            asked_copied_bytes: 0,
            retries: None,
            failed: None,
        }
    }

    pub(super) fn part(&mut self, shard: u32) -> &mut Part {
        self.parts.entry(shard).or_default()
    }

    /// The shard that runs the commands without keys.
    pub(super) fn first_shard(&self) -> u32 {
        *self.parts.keys().next().expect("the keys are added first")
    }

    /// The shards of the database, ascending.
    pub(super) fn key_shards(&self) -> impl Iterator<Item = u32> {
        self.parts.keys().copied().filter(|shard| *shard != 0)
    }

    pub(super) fn first_key_shard(&self) -> u32 {
        self.key_shards().next().expect("the keys are added first")
    }

    /// Lets shard 0 take part. Its lock is only the right to decide, so it is for a key that no other transaction names.
    pub(super) fn add_main(&mut self) {
        let token = self.dispatcher.executor.server.shards().next_token();
        self.part(0).keys.add_key(&token.to_le_bytes());
    }

    pub(super) fn has_main(&self) -> bool {
        self.parts.contains_key(&0)
    }

    /// Adds a slot to those that are locked, and returns its shard.
    pub(super) fn add_slot(&mut self, slot: u16) -> u32 {
        let shard = self.map.locate(self.db, slot);
        self.part(shard).keys.add_slot(slot);
        shard
    }

    /// The same for one key.
    pub(super) fn add_key(&mut self, key: &[u8]) -> u32 {
        let slot = slot_of(key);
        let shard = self.map.locate(self.db, slot);
        self.part(shard).keys.add_in(slot, key);
        shard
    }

    /// Returns false if a watched key has moved to another shard.
    pub(super) fn add_watches(&mut self, watch: Option<&RemoteWatch>) -> bool {
        watch.into_iter().flat_map(|watch| &watch.shards).all(|(shard, watched)| {
            self.part(*shard).watch = Watch::Continue(watched.token);
            self.part(*shard).keys.add_all(&watched.keys);
            watched.keys.slots().all(|slot| self.map.locate(self.db, slot) == *shard)
        })
    }

    pub(super) fn add_command<'w>(
        &mut self,
        shard: u32,
        (name, flags): (&str, Flags),
        args: impl ExactSizeIterator<Item = &'w [u8]>,
    ) -> Place {
        let part = self.part(shard);
        Call::put_command(&mut part.commands, name, args);
        part.writes |= flags.is_held();
        part.command_count += 1;
        Place(shard, part.command_count - 1)
    }

    /// If `commands` has ATOMIC, ends the commands of each shard with it, and returns true.
    pub(super) fn add_atomic(&mut self, commands: &[(Resolved, Args<'_>)]) -> bool {
        let is_atomic = commands.iter().any(|(resolved, _)| is_atomic_command(resolved));
        for part in self.parts.values_mut().filter(|part| is_atomic && part.command_count != 0) {
            if !std::mem::replace(&mut part.is_atomic, true) {
                Call::put_command(&mut part.commands, "atomic", [].into_iter());
            }
        }
        is_atomic
    }

    /// Removes the work of the database's shards, and its replies.
    pub(super) fn clear_work(&mut self) {
        for (_, part) in self.parts.range_mut(1..) {
            *part = Part { keys: std::mem::take(&mut part.keys), watch: part.watch, ..Part::default() };
        }
    }

    /// The reply to a command, unless it was lost.
    pub(super) fn take_reply(&mut self, Place(shard, index): Place) -> Option<Vec<u8>> {
        self.part(shard).replies.get_mut(index).map(std::mem::take)
    }

    /// Begins a transaction on the keys that were added.
    pub(super) fn begin(&mut self) -> Coordinator {
        let server = &self.dispatcher.executor.server;
        let id = Id { time_ms: server.node.clock.wall_ms().0 as u64, token: server.shards().next_token() };
        let widen = |keys: KeySet| if self.is_wide { keys } else { keys.slots().collect() };
        let keys = self.parts.iter_mut().map(|(shard, part)| (*shard, widen(std::mem::take(&mut part.keys))));
        Coordinator::new(id, keys.collect(), self.lease_ms)
    }

    /// Has all shards do their work.
    pub(super) async fn commit(&mut self, coordinator: Coordinator) -> Result<(), Failed> {
        if self.has_main() {
            // Shard 0 locks no blob. So a shard that only reads must keep its lock until the decision, as one that writes does.
            self.parts.values_mut().for_each(|part| part.writes = true);
        }
        let writers: Vec<u32> = self.parts.iter().filter(|(_, part)| part.writes).map(|(shard, _)| *shard).collect();
        self.locks_with_work = false;
        match coordinator.commit(self, &writers).await {
            transactions::Outcome::Committed => {
                self.failed.take().filter(|failed| matches!(failed, Failed::Closed(_))).map_or(Ok(()), Err)
            }
            outcome => Err(self.failure(outcome)),
        }
    }

    /// Whether the work neither writes nor depends on watched keys.
    pub(super) fn only_reads(&self) -> bool {
        !self.has_main() && self.parts.values().all(|part| !part.writes && part.watch == Watch::None)
    }

    /// Has all shards do work that only reads, without locks. If no key has changed by a second round, the replies show the
    /// moment between the two.
    pub(super) async fn read_snapshot(&mut self) -> Result<(), Failed> {
        let numbers = self.ask_all(Kind::Read).await?;
        if self.parts.len() == 1 || self.ask_all(Kind::Validate).await? == numbers {
            Ok(())
        } else {
            Err(Failed::Conflict)
        }
    }

    async fn ask_all(&mut self, kind: Kind) -> Result<Vec<u64>, Failed> {
        let requests = self.parts.keys().map(|shard| (*shard, Request::new(kind, Id::default()))).collect();
        let statuses = self.send(requests).await;
        match self.parts.keys().copied().zip(statuses).find(|(_, status)| *status != Status::Done) {
            Some((shard, status)) => Err(self.failure(transactions::Outcome::Aborted(shard, status))),
            None => Ok(self.parts.values().map(|part| part.number).collect()),
        }
    }

    pub(super) fn failure(&mut self, outcome: transactions::Outcome) -> Failed {
        let transactions::Outcome::Aborted(shard, status) = outcome else { return Failed::Unknown };
        self.failed.take().unwrap_or(match status {
            Status::Pending => Failed::Conflict,
            Status::Absent | Status::Forgotten => Failed::Unlocked(shard),
            _ => Failed::Unavailable(shard),
        })
    }

    /// The commands and the payload for a request. They are copied only if a later one needs them, too.
    fn work_for(&mut self, shard: u32, kind: Kind) -> (Vec<u8>, Vec<u8>) {
        let part = self.part(shard);
        match kind {
            Kind::Run if shard == 0 => Default::default(),
            Kind::Prepare | Kind::Run | Kind::Compute => {
                (std::mem::take(&mut part.commands), std::mem::take(&mut part.payload))
            }
            _ => (part.commands.clone(), part.payload.clone()),
        }
    }

    fn call_for(&mut self, shard: u32, request: Request) -> Call {
        let (kind, mut call) = (request.kind, self.dispatcher.new_call(shard, Flags::WRITE));
        let has_work =
            !matches!(kind, Kind::Apply | Kind::Abort) && (kind != Kind::Lock || self.locks_with_work || shard == 0);
        if self.is_before_decision(shard, kind) {
            self.reply_bytes_max = call.reply_bytes_max;
        } else if kind == Kind::Run {
            let left = self.reply_bytes_max.map_or(usize::MAX, |bytes| bytes.saturating_sub(self.collected_bytes()));
            call.reply_bytes_max =
                call.reply_bytes_max.map(|bytes| bytes.saturating_sub(self.prepared_bytes()).min(left));
        }
        let (commands, payload) = if has_work { self.work_for(shard, kind) } else { Default::default() };
        let part = &self.parts[&shard];
        if self.replaced.is_some() || !has_work {
            call.user.clear();
        }
        if let Some(flags) = self.replaced {
            // A pop or a move adds nothing to its database, although the push that replaces it does.
            call.ignores_quota = true;
            call.ignores_memory_limit |= !flags.has(Flags::DENYOOM);
        }
        if matches!(kind, Kind::Prepare | Kind::Run) {
            call.watch = part.watch;
        }
        if call.level == Level::One {
            (call.level, call.wants_term) = (Level::Quorum, false);
        }
        let step = Step {
            request,
            time: self.dispatcher.executor.server.node.clock.wall_ms(),
            number: match kind {
                Kind::Run if self.is_of_worker && part.writes && !self.takes => IF_WORKER,
                Kind::Prepare | Kind::Run if self.is_of_worker => AS_WORKER,
                _ => self.copied_bytes,
            },
            payload,
        };
        let probes = self.replaced.is_some() && matches!(kind, Kind::Lock | Kind::Read);
        let leaves_receipts = part.writes && matches!(kind, Kind::Run | Kind::Apply);
        Call {
            db: self.db,
            commands,
            probes,
            may_stray: self.is_wide,
            is_listed: false,
            leaves_receipts,
            is_repeatable: !leaves_receipts,
            step: Some(Box::new(step)),
            ..call
        }
    }

    /// The size of the replies of all prepared shards.
    fn prepared_bytes(&self) -> usize {
        self.parts.values().fold(0, |bytes, part| part.prepared_bytes.saturating_add(bytes))
    }

    /// The same, with the large replies that are here already.
    fn collected_bytes(&self) -> usize {
        let arrived = self.parts.values().filter(|part| part.copy_promise.is_some()).flat_map(|part| &part.replies);
        self.prepared_bytes().saturating_add(arrived.map(Vec::len).sum())
    }

    /// Whether a request for this shard precedes the one that decides a write.
    fn is_before_decision(&self, shard: u32, kind: Kind) -> bool {
        kind == Kind::Prepare
            || (kind == Kind::Run && !self.parts[&shard].writes && self.parts.values().any(|part| part.writes))
    }

    /// Checks that the replies so far leave the transaction room to finish. Large ones need [`LARGE_REPLIES`].
    fn ensure_room(&mut self) -> Result<(), Failed> {
        let (bytes, bytes_max) = (self.collected_bytes(), self.reply_bytes_max.unwrap_or(usize::MAX));
        if bytes_max.max(budget::UNMEASURED_BYTES_MAX) < bytes {
            return Err(Failed::Final(Ended::Refused(engine::room::EXHAUSTED)));
        }
        if budget::UNMEASURED_BYTES_MAX < bytes && self.turn.is_none() {
            self.turn = Some(LARGE_REPLIES.try_lock().map_err(|_| Failed::Crowded)?);
        }
        Ok(())
    }

    fn store(&mut self, shard: u32, kind: Kind, called: Called) -> Status {
        let answer = match called {
            Ok((_, answer)) => answer,
            Err(Failure::NotSent) => return Status::Refused,
            Err(Failure::Unknown | Failure::Silent | Failure::NoRoom) => return Status::Unknown,
        };
        let ended = match (answer.outcome, answer.last()) {
            (Outcome::Refused, _) => return Status::Refused,
            (Outcome::WatchLost, _) => Ended::Changed,
            (Outcome::Strayed, _) => {
                self.failed.get_or_insert(Failed::Strayed);
                return Status::Refused;
            }
            (Outcome::Ran, Some([b'-', text @ ..])) => {
                Ended::Refused(refuse!("{}", String::from_utf8_lossy(text).trim_end()))
            }
            (_, last) => {
                let Some(receipt) = last.and_then(|last| Receipt::decode(last, 1)) else { return Status::Unknown };
                let (ends, mut start) = (&answer.ends[..answer.ends.len() - 1], 0);
                if !ends.is_empty() {
                    let reply = |end: &usize| answer.replies[std::mem::replace(&mut start, *end)..*end].to_vec();
                    self.part(shard).replies = ends.iter().map(reply).collect();
                    self.part(shard).copy_promise = answer.copy_promise;
                }
                return self.store_receipt(shard, kind, receipt);
            }
        };
        self.failed.get_or_insert(Failed::Final(ended));
        Status::Refused
    }

    fn store_receipt(&mut self, shard: u32, kind: Kind, receipt: Receipt) -> Status {
        self.dispatcher.executor.server.node.clock.raise(receipt.time);
        self.part(shard).number = receipt.number;
        self.takes |= kind == Kind::Prepare && receipt.number != 0;
        match kind {
            Kind::Lock => {
                // Shards that are asked at the same time have begun with the same number.
                self.copied_bytes += receipt.number.saturating_sub(self.asked_copied_bytes);
                self.part(shard).output = receipt.payload;
            }
            Kind::Compute => self.part(shard).output = receipt.payload,
            Kind::Prepare => {
                self.part(shard).prepared_bytes = Reader::new(&receipt.payload).varint().unwrap_or(0) as usize;
            }
            _ if !receipt.payload.is_empty() => self.level_error = Some(receipt.payload),
            _ => {}
        }
        if self.is_before_decision(shard, kind)
            && let Err(failed) = self.ensure_room()
        {
            self.failed.get_or_insert(failed);
            return Status::Refused;
        }
        receipt.statuses[0]
    }
}

impl Network for Attempt<'_> {
    async fn send(&mut self, requests: Vec<(u32, Request)>) -> Vec<Status> {
        if requests.is_empty() {
            return Vec::new();
        }
        self.asked_copied_bytes = self.copied_bytes;
        let asked: Vec<(u32, Kind)> = requests.iter().map(|(shard, request)| (*shard, request.kind)).collect();
        let calls: Vec<Call> = requests.into_iter().map(|(shard, request)| self.call_for(shard, request)).collect();
        match Box::pin(self.dispatcher.call_each(&calls)).await {
            Ok(called) => {
                asked.into_iter().zip(called).map(|((shard, kind), one)| self.store(shard, kind, one)).collect()
            }
            Err(end) => {
                self.failed = Some(Failed::Closed(end));
                vec![Status::Unknown; asked.len()]
            }
        }
    }

    async fn pause(&mut self, shard: u32) -> bool {
        let retries = self.retries.get_or_insert_with(|| Retries::new(self.dispatcher.executor));
        // The transaction may be decided, so it continues even if its client has given up.
        retries.pause(self.dispatcher.executor).await.is_ok()
            && retries.timed_out(self.dispatcher.executor, shard).is_none()
    }
}
