//! Fetches the reports of the other members, so that every node can show the whole cluster without a leader.
//!
//! Members ask each other only once the feature `shards` is enabled, because earlier releases refuse the links.
//!
//! Invariant: a missing report is a finding. A node never looks healthy because it knows nothing about the others.

use super::INTERVAL;
use super::Monitor;
use super::code::Code;
use super::members::is_down;
use super::report::Report;
use cluster::shards::ShardManager;
use node::manifest::Features;
use parking_lot::Mutex;
use service::Server;
use service::allowance::Allowances;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// Longest wait for a report.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
/// An older report is ignored.
const AGE_MAX: Duration = Duration::from_secs(6);

struct Peer {
    /// Its last report, and when that arrived.
    report: Option<(Report, Instant)>,
    /// When it joined, answered or was down for the last time.
    expected_since: Instant,
    is_asked: bool,
    /// The mark in its last report. It stays while the member is down.
    copy_mark: Option<Vec<u8>>,
}

/// The other members, by number.
#[derive(Default)]
pub(super) struct Peers(Mutex<BTreeMap<u64, Peer>>);

fn is_enabled(server: &Server) -> bool {
    server.node.features.is_enabled(Features::SHARDS)
}

/// Asks each member for its report, one request at a time, until the server is gone.
pub(super) async fn run(server: Weak<Server>) {
    while let Some(server) = server.upgrade() {
        for member in Monitor::of(&server).peers.due(&server) {
            net::tasks::spawn(fetch(Arc::clone(&server), member));
        }
        drop(server);
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn fetch(server: Arc<Server>, member: u64) {
    let answer = tokio::time::timeout(ANSWER_TIME_MAX, ShardManager::of(&server).ask_for_health(member)).await;
    let report = answer.ok().and_then(Result::ok).and_then(|bytes| Report::decode(&bytes).ok());
    if let Some(peer) = Monitor::of(&server).peers.0.lock().get_mut(&member) {
        peer.is_asked = false;
        if let Some(report) = report {
            crate::quotas::accept(&server, &report.usage);
            peer.copy_mark.clone_from(&report.copy_mark);
            (peer.report, peer.expected_since) = (Some((report, Instant::now())), Instant::now());
        }
    }
}

/// The allowances in the last report of each other member; `None` if its release counts data differently.
pub(crate) fn reported_allowances(server: &Server) -> BTreeMap<u64, Option<Allowances>> {
    let peers = Monitor::of(server).peers.0.lock();
    let reports = peers.iter().filter_map(|(member, peer)| Some((member, peer.report.as_ref()?)));
    let recent = reports.filter(|(_, (_, at))| at.elapsed() < AGE_MAX);
    recent.map(|(member, (report, _))| (*member, report.allowances.clone())).collect()
}

impl Peers {
    /// Follows the list of members, and returns those to ask now.
    fn due(&self, server: &Server) -> Vec<u64> {
        let Some(view) = server.host().cluster().filter(|_| is_enabled(server)) else { return Vec::new() };
        let (mut peers, mut due, now) = (self.0.lock(), Vec::new(), Instant::now());
        peers.retain(|id, _| view.member(*id).is_some());
        for member in view.members.iter().filter(|member| member.id != view.me) {
            let new = Peer { report: None, expected_since: now, is_asked: false, copy_mark: None };
            let peer = peers.entry(member.id).or_insert(new);
            if is_down(member) {
                (peer.report, peer.expected_since) = (None, now);
            } else if !std::mem::replace(&mut peer.is_asked, true) {
                due.push(member.id);
            }
        }
        due
    }

    /// Reports the members whose findings are unknown, unless they are known to be down.
    pub(super) fn check(&self, server: &Server, report: &mut Report) {
        let Some(cluster) = server.node.cluster.as_ref().filter(|cluster| 1 < cluster.members().list().len()) else {
            return;
        };
        let me = cluster.me().0;
        if !is_enabled(server) {
            let summary =
                format!("The cluster is not upgraded, so node {me} does not know the findings of the other nodes.");
            report.add(Code::HealthIncomplete, None, summary);
        }
        for (id, _) in self.0.lock().iter().filter(|(_, peer)| AGE_MAX < peer.expected_since.elapsed()) {
            report.add(Code::HealthIncomplete, Some(*id), format!("Node {me} receives no findings from node {id}."));
        }
    }

    /// What the members mark their backups with, including those that are down.
    pub(super) fn known_marks(&self) -> Vec<Vec<u8>> {
        self.0.lock().values().filter_map(|peer| peer.copy_mark.clone()).collect()
    }

    /// What each member that answers reports about its history.
    pub(super) fn copy_marks(&self) -> Vec<Vec<u8>> {
        let mark = |peer: &Peer| Some(peer.report.as_ref()?.0.copy_mark.clone().unwrap_or_default());
        self.0.lock().values().filter_map(mark).collect()
    }

    /// Adds the current reports of the other members.
    pub(super) fn add_reports(&self, all: &mut Report) {
        let peers = self.0.lock();
        for (report, _) in
            peers.values().filter_map(|peer| peer.report.as_ref()).filter(|(_, at)| at.elapsed() <= AGE_MAX)
        {
            all.problems.extend_from_slice(&report.problems);
            all.queues.extend_from_slice(&report.queues);
            all.recovery.newest_backup = all.recovery.newest_backup.max(report.recovery.newest_backup);
            all.recovery.archive_from = all.recovery.archive_from.max(report.recovery.archive_from);
        }
    }
}
