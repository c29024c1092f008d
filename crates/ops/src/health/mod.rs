//! The health model: one list of findings for HEALTH, `/v1/health`, `larder doctor`, the console and the metrics (ADR 0045).
//!
//! ```text
//! this node's state and samples ─► its report ─┬─► the other members
//! the reports of the other members ────────────┼─► findings
//! this node's view of the cluster ─────────────┘
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `code` | every kind of finding, with its severity and advice |
//! | `report` | what a node has observed, and its format between members |
//! | `local` | checks of this node: disk, memory, backups, clock, certificates |
//! | `members` | checks of the cluster: quorum, members, shards, blob files |
//! | `lag` | measures how far members are behind |
//! | `queues` | finds stuck queues and dead jobs |
//! | `requests` | reports requests that have failed |
//! | `stalls` | finds disks, threads, replicas and requests that make no progress |
//! | `lost_blobs` | names the blobs that cannot be read |
//! | `causes` | groups symptoms under their causes |
//! | `exchange` | fetches the reports of the other members |
//! | `text` | numbers in messages |
//!
//! Invariant: a request reads only memory, locks no partition and waits for no other node. So it is answered without a quorum,
//! during a long script and on a disk that hangs. Everything else is sampled in the background.

mod causes;
mod code;
mod exchange;
mod lag;
mod local;
mod lost_blobs;
mod members;
mod queues;
mod report;
mod requests;
mod stalls;
mod text;

pub(crate) use exchange::reported_allowances;

use self::code::Code;
use self::report::{QueueProblem, Report};
use crate::backup::status::Status;
use engine::health::{Finding, QueueFilter};
use parking_lot::Mutex;
use service::Server;
use service::server::job_status::RecoveryTimes;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

/// Pause between two samples.
const INTERVAL: Duration = Duration::from_secs(1);
/// After a slow sample, the pause is this many times as long as the sample took.
const PAUSE_FACTOR: u32 = 50;
/// The longest pause, because a busy machine also makes samples slow.
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// The latest samples of a node, and the reports of the other members.
#[derive(Default)]
pub(crate) struct Monitor {
    /// The server of shard 0.
    server: OnceLock<Weak<Server>>,
    storage: Mutex<local::StorageSample>,
    lags: Mutex<Vec<lag::Lag>>,
    queues: Mutex<Vec<QueueProblem>>,
    stalls: Mutex<Vec<report::Problem>>,
    lost_blobs: Mutex<lost_blobs::LostBlobs>,
    peers: exchange::Peers,
}

/// Starts the background tasks. Call it before clients can connect.
///
/// # Panics
/// If the system cannot start a thread.
pub fn start(server: &Arc<Server>) {
    let monitor = Monitor::of(server);
    monitor.server.get_or_init(|| Arc::downgrade(server));
    local::sample_storage(server, monitor);
    net::tasks::spawn(repeat(Arc::downgrade(server), local::sample_storage));
    let mut tracker = queues::Tracker::default();
    net::tasks::spawn(repeat(Arc::downgrade(server), move |server, monitor| tracker.sample(server, monitor)));
    net::tasks::spawn(lost_blobs::run(Arc::downgrade(server)));
    let (watched, runtime) = (Arc::downgrade(server), tokio::runtime::Handle::current());
    let thread = std::thread::Builder::new().name("health".to_owned());
    thread.spawn(move || stalls::run(&watched, &runtime)).expect("a thread for each duty");
    if server.is_cluster_member() {
        let mut tracker = lag::Tracker::default();
        net::tasks::spawn(repeat(Arc::downgrade(server), move |server, monitor| tracker.sample(server, monitor)));
        net::tasks::spawn(exchange::run(Arc::downgrade(server)));
    }
}

/// Takes samples on a thread that may block, until the server is gone.
async fn repeat(server: Weak<Server>, mut sample: impl FnMut(&Arc<Server>, &Monitor) + Send + 'static) {
    while let Some(server) = server.upgrade() {
        let taken = net::tasks::spawn_blocking(move || {
            let begun = Instant::now();
            sample(&server, Monitor::of(&server));
            (sample, begun.elapsed())
        });
        let Ok((returned, duration)) = taken.await else { return };
        sample = returned;
        tokio::time::sleep((duration * PAUSE_FACTOR).clamp(INTERVAL, PAUSE_MAX)).await;
    }
}

/// The encoded report of this node, for another member.
pub(crate) fn answer(server: &Arc<Server>) -> Vec<u8> {
    let allowances = Some(server.process.allowances.lock().clone());
    Report { usage: crate::quotas::own_usage(server), allowances, ..Monitor::of(server).own_report(server) }.encode()
}

/// The server of shard 0, followed by those of this node's other replicas.
fn local_servers(main: &Arc<Server>) -> Vec<Arc<Server>> {
    let others = main.shards().other_servers();
    [Arc::clone(main)].into_iter().chain(others).collect()
}

impl Monitor {
    /// The one of this process.
    pub(crate) fn of(server: &Server) -> &Arc<Monitor> {
        server.process.extension(Monitor::default)
    }

    /// What only this node can know: its own state, and that of the shards that it leads.
    fn own_report(&self, server: &Arc<Server>) -> Report {
        let copy_mark = Some(crate::backup::history::reported_mark(server)).filter(|mark| !mark.is_empty());
        let (problems, recovery) = (self.stalls.lock().clone(), *Status::of(server).recovery.lock());
        let mut report =
            Report { problems, queues: self.queues.lock().clone(), copy_mark, recovery, ..Report::default() };
        let storage = *self.storage.lock();
        local::check(server, storage, &mut report);
        members::check_as_leader(server, &mut report);
        members::check_links(server, &mut report);
        members::check_rescue(server, &mut report);
        self.lost_blobs.lock().check(&mut report);
        requests::check(server, &mut report);
        lag::check(&self.lags.lock(), &mut report);
        report
    }

    /// Each member and its lag in seconds, in the shards that this node leads.
    pub fn lag_seconds(&self) -> Vec<(u64, u64)> {
        self.lags.lock().iter().map(|lag| (lag.member, lag.seconds)).collect()
    }

    /// This node's report, with its view of the cluster.
    fn observations(&self, server: &Arc<Server>) -> Report {
        let mut report = self.own_report(server);
        members::check_view(server, &mut report);
        self.peers.check(server, &mut report);
        report
    }

    /// The findings of all members that this node reaches, each cause before its symptoms.
    pub(crate) fn findings(&self, is_visible: QueueFilter<'_>) -> Vec<Finding> {
        let Some(server) = self.server.get().and_then(Weak::upgrade) else { return Vec::new() };
        let mut report = self.observations(&server);
        self.peers.add_reports(&mut report);
        // While the leader changes, two members can report the same problem.
        report.problems.sort();
        report.problems.dedup();
        let mut findings: Vec<Finding> = report.problems.into_iter().map(report::Problem::into_finding).collect();
        findings.extend(queues::findings(report.queues, is_visible));
        causes::grouped(findings)
    }

    /// What can be restored, according to all members that this node reaches.
    pub(crate) fn recovery_times(&self, server: &Server) -> RecoveryTimes {
        let mut report = Report { recovery: *Status::of(server).recovery.lock(), ..Report::default() };
        self.peers.add_reports(&mut report);
        report.recovery
    }

    /// Why other members cannot archive, by their numbers.
    pub(crate) fn archive_errors(&self) -> Vec<(u64, String)> {
        let mut report = Report::default();
        self.peers.add_reports(&mut report);
        let failing = report.problems.into_iter().filter(|problem| problem.code == Code::ArchiveFailing);
        failing.filter_map(|problem| problem.member.zip(problem.detail)).collect()
    }

    /// What the other members mark their backups with.
    pub(crate) fn known_marks(&self) -> Vec<Vec<u8>> {
        self.peers.known_marks()
    }

    /// What each member that answers reports about its history.
    pub(crate) fn copy_marks(&self) -> Vec<Vec<u8>> {
        self.peers.copy_marks()
    }

    /// The number of problems of each code that this node has observed itself. Prometheus scrapes the other members, too.
    pub(crate) fn counts(&self) -> Vec<(&'static str, usize)> {
        let Some(server) = self.server.get().and_then(Weak::upgrade) else { return Vec::new() };
        let Report { problems, queues, .. } = self.observations(&server);
        let codes = || problems.iter().map(|problem| problem.code).chain(queues.iter().map(|queue| queue.code));
        Code::ALL.iter().map(|code| (code.name(), codes().filter(|found| found == code).count())).collect()
    }
}
