//! Measures how far the members of the shards that this node leads are behind.
//!
//! The lag is the age of the oldest entry that a member lacks. A count of entries would depend on the write rate.

use super::code::Code;
use super::report::Report;
use super::text::duration;
use super::{Monitor, local_servers};
use config::SettingId;
use replication::Role;
use service::Server;
use sharding::node_of;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Samples that are kept for each shard. They cover the largest `health-member-lag`.
const SAMPLES_MAX: usize = 4000;
/// A member that has been silent for longer is down, not lagging.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// The lag of a member, in the shard where it is furthest behind.
pub(super) struct Lag {
    pub(super) member: u64,
    shard: u32,
    pub(super) seconds: u64,
    /// The member answers, and its lag has reached `health-member-lag`.
    is_finding: bool,
}

/// For each shard that this node leads: the last index of its log at earlier times, ascending.
#[derive(Default)]
pub(super) struct Tracker(BTreeMap<u32, VecDeque<(u64, Instant)>>);

impl Tracker {
    pub(super) fn sample(&mut self, main: &Arc<Server>, monitor: &Monitor) {
        let seconds_max = main.settings.number(const { SettingId::of("health-member-lag") }).unsigned_abs();
        let (mut earlier, mut lags) = (std::mem::take(&mut self.0), Vec::new());
        for server in local_servers(main) {
            let Some(cluster) = server.node.cluster.as_ref().filter(|cluster| cluster.serves()) else { continue };
            let (shard, view) = (server.shard(), cluster.cached_view());
            let mut samples = earlier.remove(&shard).unwrap_or_default();
            if samples.back().is_none_or(|(index, _)| *index < view.last.index) {
                samples.push_back((view.last.index, Instant::now()));
            }
            if SAMPLES_MAX < samples.len() {
                samples.pop_front();
            }
            for status in view.members.iter().filter(|status| status.member.role != Role::Storage) {
                let is_heard = status.silent_ns.is_some_and(|silent_ns| Duration::from_nanos(silent_ns) < SILENCE_MAX);
                let lacked = samples.get(samples.partition_point(|(index, _)| *index <= status.stored));
                let seconds = lacked.map_or(0, |(_, time)| time.elapsed().as_secs());
                let is_finding = is_heard && seconds_max <= seconds;
                lags.push(Lag { member: node_of(status.member.id), shard, seconds, is_finding });
            }
            self.0.insert(shard, samples);
        }
        lags.sort_by_key(|lag| (lag.member, std::cmp::Reverse((lag.is_finding, lag.seconds))));
        lags.dedup_by_key(|lag| lag.member);
        *monitor.lags.lock() = lags;
    }
}

pub(super) fn check(lags: &[Lag], report: &mut Report) {
    for Lag { member, shard, seconds, .. } in lags.iter().filter(|lag| lag.is_finding) {
        let of_shard = if *shard == 0 { String::new() } else { format!(" of shard {shard}") };
        let summary = format!("Node {member} is {} behind the leader{of_shard}.", duration(*seconds));
        report.add(Code::MemberLagging, Some(*member), summary);
    }
}
