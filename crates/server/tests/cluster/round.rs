//! One round: a node fails while requests are held at their steps.
//!
//! ```text
//! trace each operation ─► hold one request at each step ─► other clients write ─► fault, and release ─► read ─► heal ─► read ─► check
//! ```
//! Each held request has keys of its own, so one fault tests all steps.

use crate::client::Client;
use crate::cluster::{Cluster, Dialer, NODE_COUNT, PARTITION_COUNT, POLL_INTERVAL, Setup, WAIT_MAX, wait_until};
use crate::history::{Entry, Outcome, is_serializable, now};
use crate::links::{State, Traffic};
use crate::operations::{FILL, Keys, Operation, READ, RIVALS};
use crate::steps::Place;
use crate::world::node_panics;
use base::slot::{SLOT_COUNT, slot_of};
use net::faults::{Bug, SplitStep, Step};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

/// No election happens before the fault, however busy the machine is.
const STABLE_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// The other nodes serve all keys within seconds of a fault. This leaves room for a busy machine.
const OUTAGE_MAX: Duration = Duration::from_secs(25);
/// A node waits ten seconds for a leader that can resolve its calls. After a longer outage, outcomes may stay unknown.
const RESOLVED_OUTAGE_MAX: Duration = Duration::from_secs(7);
/// If each of these clients kept its keys locked for a lease of two seconds, the outage would be twice as long as is allowed.
const CROWD_COUNT: usize = 25;
/// A node cancels a request one second after its client has gone. This leaves room for a busy machine.
const CANCEL_WAIT: Duration = Duration::from_secs(4);
/// Requests count as stuck after so many polls without a step.
const QUIET_POLL_COUNT: usize = 20;
/// Some requests never are, because they retry.
const QUIET_WAIT_MAX: Duration = Duration::from_secs(5);

/// What a node does for the keys of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Leads the shard of the key `A`, which is locked first. It also leads shard 0, unless it has the clients.
    FirstLeader,
    /// Leads the shard of the key `B`.
    SecondLeader,
    /// Leads neither.
    Bystander,
    /// As `FirstLeader`, but it leads shard 0 even if it has the clients.
    MainLeader,
}

/// How a node fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It loses power.
    Crash,
    /// Its messages and its held requests wait until the other nodes serve the keys again.
    Pause,
    /// Its entries reach no follower, although it keeps its lease and answers calls. Then it loses power.
    LoseWrites,
    /// As `LoseWrites`. When the others serve again, it restarts, and the other node without clients loses power.
    CrashTwice,
    /// As `Pause`, but none of the requests' writes has reached a follower.
    Depose,
    /// As `Pause`, but its held requests wait until it leads shard 0 again. It does not learn that they were given up.
    Reelect,
    /// It is shut down.
    Stop,
    /// As `Stop`, for the clients' node. The held requests continue when it has begun to drain its connections.
    Drain,
    /// Its connections to the clients' node break. It keeps leading, and its held requests continue only after the others.
    BreakLink,
    /// As `BreakLink`. They break again while the calls are being resolved, and while they are being repeated.
    BreakLinkAgain,
    /// As `BreakLink`, but it does not notice, and so cancels no call. Its held requests continue after their clients have replies.
    ResetLink,
    /// No node fails. The clients of the held requests disconnect, and write again on new connections.
    Disconnect,
    /// As `Pause`, for the clients' node. Meanwhile its clients disconnect, and write again through another node.
    Freeze,
}

impl Fault {
    fn needs_election(self) -> bool {
        !matches!(
            self,
            Fault::Stop
                | Fault::Drain
                | Fault::BreakLink
                | Fault::BreakLinkAgain
                | Fault::ResetLink
                | Fault::Disconnect
        )
    }
}

/// The requests of each operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    OneAtEachStep,
    /// Many for the same keys. Each is held after its first step in a shard, so the others may have to queue.
    Crowd,
}

/// Whether a round has checked that the clients of a healthy node learn the outcomes of their calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReceiptCheck {
    Done,
    /// An election has caused a longer outage than [`RESOLVED_OUTAGE_MAX`].
    Skipped,
    /// The clients' own node has failed, or they have disconnected.
    NotApplicable,
}

pub struct Round {
    pub operations: &'static [Operation],
    pub clients: Clients,
    pub fault: Fault,
    /// The node of the clients.
    pub entry: Role,
    pub victim: Role,
    /// The victim fails at this step of a split, which moves the key `A` to a fourth shard.
    pub split: Option<SplitStep>,
    /// With a bug, the round fails unless it detects it.
    pub bug: Option<Bug>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of the {:?}, with {:?} on the {:?}", self.fault, self.victim, self.clients, self.entry)?;
        self.split.iter().try_for_each(|step| write!(f, ", at the step {step:?} of a split"))?;
        self.bug.iter().try_for_each(|bug| write!(f, ", with the bug {bug:?}"))
    }
}

/// An operation that is held at one step, its keys, and all that clients have done with them.
struct Case {
    operation: &'static Operation,
    stop: Place,
    keys: Keys,
    history: Mutex<Vec<Entry>>,
}

impl Case {
    /// Runs an operation, and records it. Returns whether it has got its reply.
    async fn run(&self, operation: &'static Operation, client: &mut Client) -> bool {
        let begun = now();
        let outcome = operation.run(client, &self.keys).await;
        let has_reply = matches!(outcome, Outcome::Replied(_));
        self.history.lock().push(Entry { operation, begun, ended: now(), outcome });
        has_reply
    }

    /// Reads the keys, as soon as a node serves them.
    async fn read(self: Arc<Self>, dialer: Dialer) {
        let mut client = dialer.client(self.operation.db).await;
        let read = self.operation.reader();
        while !self.run(read, &mut client).await {
            self.history.lock().retain(|entry| entry.operation.name != read.name || entry.outcome != Outcome::Unknown);
            client = dialer.client(self.operation.db).await;
        }
    }
}

/// A client that runs operations one after the other, until one gets no reply.
struct Request {
    client: u64,
    task: JoinHandle<()>,
}

impl Request {
    async fn start(
        cluster: &Cluster,
        node: usize,
        case: &Arc<Case>,
        operations: Vec<&'static Operation>,
        stop: Option<Place>,
    ) -> Request {
        let mut client = cluster.dialer(node).client(case.operation.db).await;
        let id = client.id().await;
        cluster.world.steps.trace(id, stop);
        let case = Arc::clone(case);
        let task = tokio::spawn(async move {
            for operation in operations {
                if !case.run(operation, &mut client).await {
                    break;
                }
            }
        });
        Request { client: id, task }
    }
}

/// Returns keys in the two shards, in slots that the round has not used. They are outside the partition of the catalog, for whose
/// commits every step waits.
fn new_keys(cluster: &mut Cluster, used: &mut BTreeSet<u16>) -> Keys {
    // A split moves the upper half of a shard.
    let first = SLOT_COUNT / if cluster.setup == Setup::RealDisks { 4 } else { PARTITION_COUNT };
    [first..SLOT_COUNT / 2, SLOT_COUNT / 2..SLOT_COUNT].map(|slots| {
        loop {
            cluster.key_count += 1;
            let key = format!("key-{}", cluster.key_count);
            let slot = slot_of(key.as_bytes());
            if slots.contains(&slot) && used.insert(slot) {
                return key;
            }
        }
    })
}

/// Runs an operation without a fault. Returns its steps, each with its node; `None` if it got no reply.
async fn trace(cluster: &mut Cluster, node: usize, operation: &Operation) -> Option<Vec<(Place, usize)>> {
    let keys = new_keys(cluster, &mut BTreeSet::new());
    FILL.run(&mut cluster.dialer(node).client(operation.db).await, &keys).await;
    let mut client = cluster.dialer(node).client(operation.db).await;
    let id = client.id().await;
    cluster.world.steps.trace(id, None);
    let outcome = operation.run(&mut client, &keys).await;
    let finished = cluster.world.steps.finish(id);
    matches!(outcome, Outcome::Replied(_)).then_some(finished)
}

/// Waits until each request has ended, or takes no further step. If this returns early, the round only tests less.
async fn await_quiet(cluster: &Cluster, requests: &[Request]) {
    let steps = &cluster.world.steps;
    let begun = Instant::now();
    let mut step_count = steps.count();
    let mut quiet_count = 0;
    while quiet_count < QUIET_POLL_COUNT && begun.elapsed() < QUIET_WAIT_MAX {
        sleep(POLL_INTERVAL).await;
        let is_quiet = requests.iter().all(|request| request.task.is_finished() || steps.may_wait(request.client));
        let is_unchanged = std::mem::replace(&mut step_count, steps.count()) == step_count;
        quiet_count = if is_quiet && is_unchanged { quiet_count + 1 } else { 0 };
    }
}

async fn await_barrier(cluster: &Cluster, what: &str) {
    wait_until(what, || async { cluster.world.steps.is_barrier_reached().then_some(()) }).await;
}

async fn read_all(cases: &[Arc<Case>], dialer: &Dialer) {
    cases.iter().map(|case| Arc::clone(case).read(dialer.clone())).collect::<JoinSet<()>>().join_all().await;
}

impl Round {
    pub async fn run(&self, cluster: &mut Cluster) -> ReceiptCheck {
        let nodes = self.assign_roles(cluster).await;
        let entry = nodes[self.entry as usize];
        let victim = nodes[self.victim as usize];
        let survivor = if self.fault == Fault::CrashTwice { entry } else { (victim + 1) % NODE_COUNT };
        let cases = self.prepare_cases(cluster, entry).await;
        if matches!(self.fault, Fault::Disconnect | Fault::Freeze) {
            self.disconnect(cluster, entry, &cases).await;
            return ReceiptCheck::NotApplicable;
        }
        let hold_entries = |cluster: &Cluster| {
            (0..NODE_COUNT).for_each(|other| cluster.world.links.set(victim, other, &[Traffic::Entries], State::Held));
        };
        if self.fault == Fault::Depose {
            hold_entries(cluster);
        }
        *cluster.world.bug.lock() = self.bug;
        let mut requests = self.hold_requests(cluster, entry, &cases).await;
        if let Some(step) = self.split {
            self.hold_split(cluster, victim, step).await;
        }
        if matches!(self.fault, Fault::LoseWrites | Fault::CrashTwice) {
            hold_entries(cluster);
        }
        // The write to the victim comes last, because it may not end.
        let rivals = if self.victim == Role::FirstLeader { [&RIVALS[1], &RIVALS[0]] } else { [&RIVALS[0], &RIVALS[1]] };
        for case in &cases {
            requests.push(Request::start(cluster, survivor, case, rivals.to_vec(), None).await);
        }
        await_quiet(cluster, &requests).await;
        self.fail(cluster, (entry, victim), &requests).await;
        let mut outage = self.await_service(&cases, &cluster.dialer(survivor)).await;
        if matches!(self.fault, Fault::ResetLink | Fault::Reelect) {
            self.finish(std::mem::take(&mut requests)).await;
        }
        let healed_at = Instant::now();
        self.heal(cluster, victim).await;
        if self.fault == Fault::CrashTwice {
            let second = nodes[Role::SecondLeader as usize];
            cluster.dialer(victim).client(0).await;
            cluster.crash(second);
            cluster.world.steps.release(None);
            outage = outage.max(self.await_service(&cases, &cluster.dialer(survivor)).await);
            self.heal(cluster, second).await;
        } else if self.entry == Role::MainLeader {
            self.await_service(&cases, &cluster.dialer(victim)).await;
            outage = outage.max(healed_at.elapsed());
        }
        let receipt_check = if entry == victim && self.entry != Role::MainLeader {
            ReceiptCheck::NotApplicable
        } else if outage < RESOLVED_OUTAGE_MAX || !self.fault.needs_election() {
            ReceiptCheck::Done
        } else {
            println!("{self}: the receipts are not checked after an outage of {outage:.1?}");
            ReceiptCheck::Skipped
        };
        self.finish(requests).await;
        if self.split.is_some() {
            cluster.await_leaders(|leaders| leaders.len() == 4).await;
        }
        let served = timeout(WAIT_MAX, read_all(&cases, &cluster.dialer(victim))).await;
        assert!(served.is_ok(), "{self}: the node does not serve all keys after the fault has ended");
        if cluster.world.bug.lock().take().is_some() {
            let is_detected = cases.iter().any(|case| !is_serializable(&case.history.lock()));
            assert!(is_detected || receipt_check == ReceiptCheck::Skipped, "{self}: the bug is not detected");
        } else {
            let has_receipts = cluster.setup != Setup::Forwarding;
            for case in &cases {
                self.check(case, has_receipts && receipt_check == ReceiptCheck::Done);
            }
        }
        assert_eq!(node_panics(), [""; 0], "{self}");
        receipt_check
    }

    async fn finish(&self, requests: Vec<Request>) {
        for request in requests {
            let ended = timeout(WAIT_MAX, request.task).await;
            ended.unwrap_or_else(|_| panic!("{self}: a request hangs")).expect("a client gets no unexpected error");
        }
    }

    /// Begins a split of the victim's shard, and waits until it is held.
    async fn hold_split(&self, cluster: &Cluster, victim: usize, step: SplitStep) {
        cluster.world.steps.close_barrier(victim, Step::Split(step));
        let command: &[&str] = match self.victim {
            Role::MainLeader => &["CLUSTER", "DETACH", "1", "FORCE"],
            _ => &["CLUSTER", "SPREAD", "0", "SHARDS", "3", "FORCE"],
        };
        cluster.dialer(victim).client(0).await.must(command).await;
        await_barrier(cluster, &format!("the split is held ({self})")).await;
    }

    /// Checks that a request whose client has gone takes effect before that client's next writes, or never.
    async fn disconnect(&self, cluster: &Cluster, entry: usize, cases: &[Arc<Case>]) {
        let begun = now();
        let held = self.hold_requests(cluster, entry, cases).await;
        let is_frozen = self.fault == Fault::Freeze;
        if is_frozen {
            cluster.world.links.set_around(entry, State::Held);
            cluster.world.steps.release(Some(entry));
            cluster.set_election_timeout(ELECTION_TIMEOUT);
        }
        for request in &held {
            request.task.abort();
        }
        sleep(CANCEL_WAIT).await;
        let ended = now();
        let next_entry = if is_frozen { (entry + 1) % NODE_COUNT } else { entry };
        if is_frozen {
            self.await_service(cases, &cluster.dialer(next_entry)).await;
        }
        let mut rivals = Vec::new();
        for case in cases {
            rivals.push(Request::start(cluster, next_entry, case, RIVALS.iter().collect(), None).await);
        }
        await_quiet(cluster, &rivals).await;
        if is_frozen {
            self.finish(std::mem::take(&mut rivals)).await;
            cluster.world.links.set_around(entry, State::Open);
        }
        cluster.world.steps.release(None);
        self.finish(rivals).await;
        let dialer = cluster.dialer(entry);
        for request in held {
            wait_until("the node has ended the connection", || async {
                let listed = dialer.client(0).await.must(&["CLIENT", "LIST", "ID", &request.client.to_string()]).await;
                listed.as_bytes().is_some_and(<[u8]>::is_empty).then_some(())
            })
            .await;
        }
        self.await_service(cases, &dialer).await;
        for case in cases {
            let mut history = case.history.lock();
            let is_dropped = is_serializable(&history);
            history.push(Entry { operation: case.operation, begun, ended, outcome: Outcome::Applied });
            assert!(
                is_dropped || is_serializable(&history),
                "{self}: {} has run late after it was held at {:?}: {history:#?}",
                case.operation.name,
                case.stop
            );
        }
        assert_eq!(node_panics(), [""; 0], "{self}");
    }

    /// Reads all keys through a node, and returns how long that has taken.
    async fn await_service(&self, cases: &[Arc<Case>], dialer: &Dialer) -> Duration {
        let begun = Instant::now();
        let served = timeout(OUTAGE_MAX, read_all(cases, dialer)).await;
        assert!(served.is_ok(), "{self}: the other nodes do not serve all keys after {OUTAGE_MAX:?}");
        begun.elapsed()
    }

    /// Returns the node of each role, once the leaders no longer change.
    async fn assign_roles(&self, cluster: &mut Cluster) -> [usize; 4] {
        cluster.world.steps.clear();
        loop {
            cluster.set_election_timeout(ELECTION_TIMEOUT);
            cluster.await_settled().await;
            cluster.set_election_timeout(STABLE_ELECTION_TIMEOUT);
            let Some(steps) = trace(cluster, 0, &READ).await else { continue };
            let leader_of =
                |shard| steps.iter().rfind(|(place, _)| place.shard == shard && place.step == Step::LeaveGate);
            let [first, second] = [1, 2].map(|shard| leader_of(shard).expect("both shards are read").1);
            let Some(bystander) = (0..NODE_COUNT).find(|node| first != second && ![first, second].contains(node))
            else {
                continue;
            };
            cluster.make_leader(if self.entry == Role::FirstLeader { second } else { first }).await;
            cluster.await_settled().await;
            // A new leader of shard 0 has returned to the timeout in the catalog.
            cluster.set_election_timeout(STABLE_ELECTION_TIMEOUT);
            return [first, second, bystander, first];
        }
    }

    async fn prepare_cases(&self, cluster: &mut Cluster, entry: usize) -> Vec<Arc<Case>> {
        let mut cases = Vec::new();
        let mut used = BTreeSet::new();
        for operation in self.operations {
            let steps = trace(cluster, entry, operation).await.expect("an operation succeeds without a fault");
            let mut stops: Vec<Place> = steps.into_iter().map(|(place, _)| place).collect();
            let count_min = if self.entry == Role::MainLeader { 2 } else { 3 };
            assert!(count_min <= stops.len(), "{self}: {} takes only the steps {stops:?}", operation.name);
            let is_forwarded = stops.iter().any(|stop| stop.step == Step::Forward);
            assert_eq!(is_forwarded, cluster.setup == Setup::Forwarding, "{self}: {}", operation.name);
            stops.retain(|stop| self.fault != Fault::Depose || stop.step == Step::EnterGate);
            if self.clients == Clients::Crowd {
                let arrival = stops.iter().position(|place| matches!(place.step, Step::Receive(_))).unwrap_or(0);
                stops = vec![stops.swap_remove(arrival + 1)];
            }
            for stop in stops {
                cases.push(Arc::new(Case {
                    operation,
                    stop,
                    keys: new_keys(cluster, &mut used),
                    history: Mutex::default(),
                }));
            }
        }
        let fill = |case: Arc<Case>, dialer: Dialer| async move {
            let is_filled = case.run(&FILL, &mut dialer.client(case.operation.db).await).await;
            assert!(is_filled, "a write succeeds without a fault");
        };
        cases
            .iter()
            .map(|case| fill(Arc::clone(case), cluster.dialer(entry)))
            .collect::<JoinSet<()>>()
            .join_all()
            .await;
        cases
    }

    /// Starts the requests. Returns when each case has one that is held.
    async fn hold_requests(&self, cluster: &Cluster, entry: usize, cases: &[Arc<Case>]) -> Vec<Request> {
        let client_count = if self.clients == Clients::Crowd { CROWD_COUNT } else { 1 };
        let mut requests = Vec::new();
        for case in cases {
            for _ in 0..client_count {
                requests
                    .push(Request::start(cluster, entry, case, vec![case.operation], Some(case.stop.clone())).await);
            }
        }
        for (case, requests) in cases.iter().zip(requests.chunks(client_count)) {
            let what = format!("{} reaches {:?} ({self})", case.operation.name, case.stop);
            let is_held = || requests.iter().any(|request| cluster.world.steps.is_held(request.client));
            wait_until(&what, || async { is_held().then_some(()) }).await;
        }
        requests
    }

    /// Lets the victim fail, and the requests continue.
    async fn fail(&self, cluster: &mut Cluster, (entry, victim): (usize, usize), requests: &[Request]) {
        let world = Arc::clone(&cluster.world);
        let break_link = || {
            for state in [State::Dropped, State::Open] {
                world.links.set(entry, victim, Traffic::ALL, state);
            }
        };
        match self.fault {
            Fault::Crash => {
                cluster.crash(victim);
                world.steps.release(None);
            }
            Fault::CrashTwice => {
                world.steps.release_until_repeated();
                await_quiet(cluster, requests).await;
                cluster.crash(victim);
            }
            Fault::Pause | Fault::Depose | Fault::Reelect => {
                world.links.set_around(victim, State::Held);
                world.steps.release(Some(victim));
            }
            Fault::LoseWrites => {
                world.steps.open_barrier();
                world.steps.release(None);
                await_quiet(cluster, requests).await;
                cluster.crash(victim);
            }
            // These need no election.
            Fault::BreakLink => {
                break_link();
                world.steps.open_barrier();
                return world.steps.release(Some(victim));
            }
            Fault::BreakLinkAgain => {
                world.steps.close_barrier(victim, Step::Resolve);
                break_link();
                await_barrier(cluster, "a call is being resolved").await;
                break_link();
                world.steps.release_until_repeated();
                world.steps.open_barrier();
                await_quiet(cluster, requests).await;
                break_link();
                return world.steps.release(Some(victim));
            }
            Fault::ResetLink => {
                world.links.reset(entry, victim);
                world.steps.open_barrier();
                return world.steps.release(Some(victim));
            }
            Fault::Stop => {
                world.steps.release(None);
                return cluster.stop(victim).await;
            }
            Fault::Drain => {
                cluster.prolong_drain(victim);
                let mut idle = cluster.dialer(victim).client(0).await;
                let release = async {
                    idle.read().await.expect_err("the drain closes an idle connection");
                    world.steps.release(None);
                };
                return tokio::join!(cluster.stop(victim), release).0;
            }
            Fault::Disconnect | Fault::Freeze => unreachable!("`disconnect` runs these rounds"),
        }
        cluster.set_election_timeout(ELECTION_TIMEOUT);
    }

    async fn heal(&self, cluster: &mut Cluster, victim: usize) {
        let world = Arc::clone(&cluster.world);
        let release = || {
            world.steps.release(None);
            wait_until("the held requests continue", || async { world.steps.have_all_continued().then_some(()) })
        };
        world.steps.open_barrier();
        match self.fault {
            Fault::Pause | Fault::Depose | Fault::BreakLink | Fault::BreakLinkAgain | Fault::ResetLink => {
                world.links.set_around(victim, State::Open);
                release().await;
            }
            Fault::Reelect => {
                (0..NODE_COUNT).for_each(|other| world.links.reset(other, victim));
                world.links.set_around(victim, State::Open);
                cluster.await_settled().await;
                cluster.set_election_timeout(STABLE_ELECTION_TIMEOUT);
                cluster.make_leader(victim).await;
                trace(cluster, victim, &self.operations[0]).await.expect("the new leader serves");
                release().await;
            }
            Fault::Crash | Fault::LoseWrites | Fault::CrashTwice => cluster.revive(victim).await,
            Fault::Stop | Fault::Drain => cluster.start_node(victim),
            Fault::Disconnect | Fault::Freeze => unreachable!("`disconnect` runs these rounds"),
        }
    }

    /// `is_resolved`: the clients' node has run throughout, and has found the new leaders in time.
    fn check(&self, case: &Case, is_resolved: bool) {
        let mut history = case.history.lock();
        if self.fault == Fault::Drain {
            // A node that stops runs nothing that it does not answer.
            for entry in history.iter_mut().filter(|entry| entry.outcome == Outcome::Unknown) {
                entry.outcome = Outcome::NotApplied;
            }
        }
        let described = || format!("{self}: {} was held at {:?}: {history:#?}", case.operation.name, case.stop);
        assert!(is_serializable(&history), "no serial order: {}", described());
        if self.fault == Fault::Stop || is_resolved {
            let is_known = |entry: &Entry| entry.outcome != Outcome::Unknown;
            assert!(history.iter().all(is_known), "a client does not learn the outcome: {}", described());
        }
    }
}
