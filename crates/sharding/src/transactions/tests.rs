//! Runs the real coordinator, participant, recovery and locks in a simulated cluster, with list-append transactions.
//!
//! Requests are delayed, reordered and lost, coordinators die, time jumps, and leaders change and lose what is not committed.

use super::{Coordinator, Id, Kind, Network, Outcome, Participant, Request, Status};
use base::TimeMs;
use keyspace::shard::key_set::KeySet;
use keyspace::shard::locks::{KeyLocks, Mode};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};

const SHARD_COUNT: u32 = 3;
const SLOT_COUNT: u16 = 6;
const TRANSACTION_COUNT: usize = 30;

/// Each breaks one rule of the protocol, at the edge of the real code.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    AnswersBeforeCommit,
    IntentTimesOut,
    RecordDeletedEarly,
    PrepareRepeated,
    NextLeaderDecides,
    LocksNotRebuilt,
    UnknownIsRefused,
    PrimaryNotLocked,
    BusyExtensionIgnored,
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

#[derive(Clone, Default)]
struct Data {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Each transaction that has used a slot, and whether it wrote.
    lists: BTreeMap<u16, Vec<(usize, bool)>>,
}

#[derive(Default)]
struct Shard {
    committed: Data,
    live: Data,
    epoch: u64,
    locks: Arc<KeyLocks>,
    participant: Participant,
}

struct Transaction {
    /// Whether it writes to each of its slots.
    slots: BTreeMap<u16, bool>,
    begun: u64,
    ended: Option<(u64, Outcome)>,
}

#[derive(Default)]
struct World {
    random: u64,
    bug: Option<Bug>,
    is_healed: bool,
    turn: u64,
    now_ms: i64,
    shards: [Shard; SHARD_COUNT as usize],
    transactions: Vec<Transaction>,
    spawned: Vec<Task>,
    lost_count: usize,
}

fn shard_of(slot: u16) -> u32 {
    u32::from(slot) % SHARD_COUNT
}

impl World {
    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn fails(&mut self, one_in: u64) -> bool {
        !self.is_healed && self.below(one_in) == 0
    }

    fn slots_in(&self, number: usize, shard: u32) -> impl Iterator<Item = (u16, bool)> + use<> {
        self.transactions[number].slots.clone().into_iter().filter(move |(slot, _)| shard_of(*slot) == shard)
    }

    fn elect(&mut self, shard: u32) {
        let (keeps_tail, shard) = (self.below(2) == 0, &mut self.shards[shard as usize]);
        let data = if keeps_tail { shard.live.clone() } else { shard.committed.clone() };
        let locks = if self.bug == Some(Bug::LocksNotRebuilt) { Arc::default() } else { Arc::clone(&shard.locks) };
        shard.participant = Participant::recover(&data.rows, &locks).unwrap();
        (shard.committed, shard.live, shard.epoch) = (data.clone(), data, shard.epoch + 1);
    }

    /// The work of a transaction is its number.
    fn handle(&mut self, at: u32, request: &Request) -> Vec<Status> {
        let participant = &mut self.shards[at as usize].participant;
        let number = participant.work_of(request.id()).map_or(request.id().token as usize, |work| work[0].into());
        let step = participant.handle(request, &[number as u8], b"");
        let (slots, live) = (self.slots_in(number, at), &mut self.shards[at as usize].live);
        for (slot, writes) in slots.filter(|_| step.runs_at.is_some() && request.kind != Kind::Lock) {
            live.lists.entry(slot).or_default().push((number, writes));
        }
        for (name, value) in step.rows {
            live.rows.remove(&name);
            live.rows.extend(value.map(|value| (name, value)));
        }
        step.statuses
    }
}

#[derive(Clone)]
struct Cluster(Arc<Mutex<World>>);

impl Cluster {
    fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap()
    }

    async fn delay(&self) {
        let is_slow = self.world().fails(20);
        let mut left = self.world().below(if is_slow { 200 } else { 3 }) + 1;
        std::future::poll_fn(|_| {
            left -= 1;
            if left == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// What the leader of a shard does. The error is the status of every ID.
    async fn serve(&self, at: u32, mut request: Request) -> Result<Vec<Status>, Status> {
        self.delay().await;
        let (index, number) = (at as usize, request.id().token as usize);
        let (bug, locks, epoch) = {
            let world = self.world();
            let is_unlocked =
                request.kind == Kind::Run && world.shards[index].participant.lock_of(request.id()).is_none();
            if is_unlocked && matches!(world.bug, Some(Bug::NextLeaderDecides | Bug::PrimaryNotLocked)) {
                (request.keys, request.waits) = (world.slots_in(number, at).map(|(slot, _)| slot).collect(), false);
            }
            (world.bug, Arc::clone(&world.shards[index].locks), world.shards[index].epoch)
        };
        if bug == Some(Bug::PrimaryNotLocked) && request.kind == Kind::Lock && at == 0 {
            return Ok(vec![Status::Done]);
        }
        if request.extends {
            let World { shards, now_ms, .. } = &mut *self.world();
            match shards[index].participant.extend(&request, TimeMs(*now_ms)) {
                Err(Status::Pending) if bug == Some(Bug::BusyExtensionIgnored) => {}
                extended => extended?,
            }
        } else if !request.keys.is_empty() {
            let mut acquired = pin!(locks.acquire(request.keys.clone(), Mode::Lock));
            let ticket = match std::future::poll_fn(|ctx| Poll::Ready(acquired.as_mut().poll(ctx))).await {
                Poll::Ready(ticket) => ticket,
                Poll::Pending if request.waits => acquired.await,
                Poll::Pending => return Err(Status::Pending),
            };
            let World { shards, now_ms, .. } = &mut *self.world();
            if shards[index].epoch != epoch {
                return Err(Status::Refused);
            }
            shards[index].participant.hold(&request, ticket, TimeMs(*now_ms), None);
        }
        let mut statuses = self.world().handle(at, &request);
        for (id, status) in request.ids.iter().zip(&mut statuses).filter(|(_, status)| **status == Status::Pending) {
            match (bug, self.world().shards[index].participant.work_of(*id)) {
                (Some(Bug::IntentTimesOut), None) | (Some(Bug::RecordDeletedEarly), Some(_)) => {
                    *status = Status::Forgotten;
                }
                _ => {}
            }
        }
        if request.kind == Kind::Lock || (request.kind == Kind::Prepare && bug == Some(Bug::AnswersBeforeCommit)) {
            return Ok(statuses);
        }
        self.delay().await;
        let shard = &mut self.world().shards[index];
        if shard.epoch != epoch {
            return Err(Status::Unknown);
        }
        shard.committed = shard.live.clone();
        Ok(statuses)
    }

    /// A request goes on although its sender has given up or died.
    fn post(&self, shard: u32, request: Request) -> Arc<OnceLock<Result<Vec<Status>, Status>>> {
        let (answer, cluster, mut world) = (Arc::new(OnceLock::new()), self.clone(), self.world());
        if world.fails(40) {
            answer.get_or_init(|| Err(if world.fails(2) { Status::Refused } else { Status::Unknown }));
            return answer;
        }
        if world.fails(30) {
            answer.get_or_init(|| Err(Status::Unknown));
        }
        let own = Arc::clone(&answer);
        world.spawned.push(Box::pin(async move { drop(own.set(cluster.serve(shard, request).await)) }));
        answer
    }

    async fn transact(mut self) {
        let (id, slots, late, writers, locks_first) = {
            let mut world = self.world();
            let slots =
                (0..=world.below(4)).map(|_| (world.below(SLOT_COUNT.into()) as u16, 0 < world.below(4))).collect();
            let (number, begun) = (world.transactions.len(), world.turn);
            world.transactions.push(Transaction { slots, begun, ended: None });
            // As a script does, it finds one of its slots only when it has the others.
            let mut all: Vec<u16> = world.transactions[number].slots.keys().copied().collect();
            let late =
                (1 < all.len() && world.below(3) == 0).then(|| all.remove(world.below(all.len() as u64) as usize));
            let of = |shard| (shard, all.iter().copied().filter(|slot| shard_of(*slot) == shard).collect::<KeySet>());
            let slots = (0..SHARD_COUNT).map(of).filter(|(_, slots)| !slots.is_empty()).collect();
            let writers: Vec<u32> =
                (0..SHARD_COUNT).filter(|shard| world.slots_in(number, *shard).any(|(_, writes)| writes)).collect();
            (
                Id { time_ms: world.now_ms as u64, token: number as u64 },
                slots,
                late,
                writers,
                late.is_some() || world.below(3) == 0,
            )
        };
        let mut coordinator = Coordinator::new(id, slots, 2000);
        let mut locked = if locks_first { coordinator.lock_all(&mut self).await } else { Ok(()) };
        if let (Ok(()), Some(slot)) = (locked, late) {
            locked = coordinator.extend(&mut self, [(shard_of(slot), KeySet::from_iter([slot]))].into()).await;
        }
        let outcome = match locked {
            Ok(()) => coordinator.commit(&mut self, &writers).await,
            Err(aborted) => aborted,
        };
        let World { transactions, turn, .. } = &mut *self.world();
        transactions[id.token as usize].ended = Some((*turn, outcome));
    }

    async fn recover(mut self, shard: u32) {
        loop {
            self.delay().await;
            let now = TimeMs(self.world().now_ms);
            let recovery = self.world().shards[shard as usize].participant.recovery(shard, now);
            if let Some(recovery) = recovery {
                let lost = recovery.run(&mut self).await;
                self.world().lost_count += lost.len();
            }
        }
    }
}

impl Network for Cluster {
    async fn send(&mut self, requests: Vec<(u32, Request)>) -> Vec<Status> {
        let (bug, mut posted, mut statuses) = (self.world().bug, Vec::new(), Vec::new());
        for (shard, request) in requests {
            if bug == Some(Bug::PrepareRepeated) && request.kind == Kind::Prepare {
                self.post(shard, request.clone());
            }
            posted.push((request.ids.len(), self.post(shard, request)));
        }
        for (count, answer) in posted {
            statuses.extend(
                match std::future::poll_fn(|_| answer.get().cloned().map_or(Poll::Pending, Poll::Ready)).await {
                    Ok(statuses) => statuses,
                    Err(Status::Unknown) if bug == Some(Bug::UnknownIsRefused) => vec![Status::Refused; count],
                    Err(status) => vec![status; count],
                },
            );
        }
        statuses
    }

    async fn pause(&mut self, _: u32) -> bool {
        self.delay().await;
        !self.world().fails(3)
    }
}

/// Runs until all transactions have ended, and no lock, intent or record is left.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<usize, &'static str> {
    let cluster = Cluster(Arc::new(Mutex::new(World { random: seed, bug, ..World::default() })));
    // The flag marks coordinators.
    let mut tasks: Vec<(bool, Task)> =
        (0..SHARD_COUNT).map(|shard| (false, Box::pin(cluster.clone().recover(shard)) as Task)).collect();
    let mut begun_count = 0;
    for turn in 0..1_000_000 {
        let mut world = cluster.world();
        tasks.extend(world.spawned.drain(..).map(|task| (false, task)));
        (world.turn, world.is_healed) = (turn, begun_count == TRANSACTION_COUNT);
        world.now_ms += if world.below(1000) == 0 { 200_000 } else { 2 };
        let is_clean =
            |shard: &Shard| !shard.locks.is_used() && shard.live.rows.keys().all(|name| name == b"tx:forgotten");
        if world.is_healed && tasks.len() == SHARD_COUNT as usize && world.shards.iter().all(is_clean) {
            return check(&world);
        }
        if tasks.iter().filter(|(coordinates, _)| *coordinates).count() < 4 && world.fails(20) {
            tasks.push((true, Box::pin(cluster.clone().transact())));
            begun_count += 1;
        }
        if world.fails(500) {
            let shard = world.below(SHARD_COUNT.into());
            world.elect(shard as u32);
        }
        let index = world.below(tasks.len() as u64) as usize;
        let dies = tasks[index].0 && world.fails(1000);
        drop(world);
        if dies || tasks[index].1.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            drop(tasks.swap_remove(index));
        }
    }
    Err("a lock is left")
}

/// Returns how many transactions have committed.
fn check(world: &World) -> Result<usize, &'static str> {
    let lists: Vec<&Vec<(usize, bool)>> = world.shards.iter().flat_map(|shard| shard.live.lists.values()).collect();
    let mut committed = BTreeSet::new();
    for (number, transaction) in world.transactions.iter().enumerate() {
        let count = lists.iter().copied().flatten().filter(|used| **used == (number, true)).count();
        let is_whole = count == transaction.slots.values().filter(|writes| **writes).count();
        match transaction.ended.map_or(Outcome::Unknown, |(_, outcome)| outcome) {
            Outcome::Aborted(..) | Outcome::Unknown if count == 0 => {}
            Outcome::Committed | Outcome::Unknown if is_whole => _ = committed.insert(number),
            _ => return Err("a transaction is partial, repeated, or not as its coordinator said"),
        }
    }
    let mut edges = BTreeSet::new();
    for list in lists {
        for (at, earlier) in list.iter().enumerate() {
            edges.extend(list[at + 1..].iter().filter(|later| earlier.1 || later.1).map(|later| (earlier.0, later.0)));
        }
    }
    let precedes = |one: usize, other: usize| {
        let has_ended = |(turn, outcome)| outcome == Outcome::Committed && turn < world.transactions[other].begun;
        edges.contains(&(one, other)) || world.transactions[one].ended.is_some_and(has_ended)
    };
    let count = committed.len();
    while let Some(first) = committed.iter().copied().find(|one| committed.iter().all(|other| !precedes(*other, *one)))
    {
        committed.remove(&first);
    }
    match (committed.len(), world.lost_count) {
        (0, 0) => Ok(count),
        (0, _) => Err("a whole transaction was reported as partial"),
        _ => Err("no serial order explains the lists"),
    }
}

#[test]
fn transactions_are_atomic_and_strictly_serializable_and_leave_no_lock() {
    let count = |seed| simulate(seed, None).unwrap_or_else(|problem| panic!("seed {seed}: {problem}"));
    assert!(1000 * TRANSACTION_COUNT / 3 < (0..1000).map(count).sum());
}

#[test]
fn each_planted_bug_is_found() {
    for bug in [
        Bug::AnswersBeforeCommit,
        Bug::IntentTimesOut,
        Bug::RecordDeletedEarly,
        Bug::PrepareRepeated,
        Bug::NextLeaderDecides,
        Bug::LocksNotRebuilt,
        Bug::UnknownIsRefused,
        Bug::PrimaryNotLocked,
        Bug::BusyExtensionIgnored,
    ] {
        assert!((0..1000).any(|seed| simulate(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn a_transaction_of_which_a_shard_has_lost_its_part_is_reported_once() {
    let mut cluster = Cluster(Arc::new(Mutex::new(World { is_healed: true, ..World::default() })));
    cluster.world().transactions.push(Transaction { slots: [(0, true), (1, true)].into(), begun: 0, ended: None });
    let observer = cluster.clone();
    let mut tasks: Vec<Task> = vec![Box::pin(async move {
        let coordinator = Coordinator::new(
            Id::default(),
            [0, 1].map(|slot| (shard_of(slot), KeySet::from_iter([slot]))).into(),
            2000,
        );
        assert_eq!(coordinator.commit(&mut cluster, &[0, 1]).await, Outcome::Committed);
        // As after a rescue from a shorter log.
        cluster.world().shards[0] = Shard::default();
        cluster.world().now_ms = 1_000_000;
        cluster.recover(1).await;
    })];
    for _ in 0..200 {
        tasks.retain_mut(|task| task.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
        tasks.append(&mut observer.world().spawned);
    }
    assert_eq!(observer.world().lost_count, 1);
}

#[test]
fn a_request_for_whole_slots_has_the_earlier_format_and_one_for_keys_reads_back() {
    let encode = |request: &Request| {
        let mut out = Vec::new();
        request.put(&mut out);
        out
    };
    let mut request = Request { keys: KeySet::from_iter([5]), waits: true, ..Request::new(Kind::Lock, Id::default()) };
    assert_eq!(encode(&request), [1, 1, 0, 1, 0, 0, 1, 5, 0]);
    for key in ["a", "{a}1", "b"] {
        request.keys.add_key(key.as_bytes());
    }
    request.extends = true;
    let bytes = encode(&request);
    assert_eq!(Request::read(&mut base::Reader::new(&bytes)), Ok(request));
    assert!((0..bytes.len()).all(|cut| Request::read(&mut base::Reader::new(&bytes[..cut])).is_err()));
}
