//! Members compare their clocks. Each trusts the time of the majority, and a leader with a wrong clock transfers leadership.
//!
//! ```text
//! a member asks   ─► one byte, repeatedly on the same connection
//! a voter answers ─► member:u64 system:i64 trusted:i64 time:i64     a `Report` in milliseconds, big-endian
//! ```
//! `trusted` is the smallest number if the voter has none. Members ask only once the feature `clock-exchange` is enabled.
//!
//! Deliberately not here: the server time itself ([`node::clock`]). Elections never depend on clocks.

use crate::member::coordinator::Coordinator;
use base::TimeMs;
use env::Clock;
use net::handshake::{self, Credentials, Purpose};
use net::stream::Stream;
use node::Node;
use node::clock::{Report, TOLERANCE_MS, majority};
use node::cluster::Cluster;
use replication::{Member, MemberId, Role};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::Instant;

const REPORT_BYTES: usize = 32;
const NO_TIME: i64 = i64::MIN;
/// Pause between two comparisons, and before the first successful one.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A later answer is too imprecise to count.
const ROUND_TIME_MAX: Duration = Duration::from_millis(TOLERANCE_MS / 2);
/// Without an answer for this long, the connection is replaced.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(3);
/// Pause after a refused handshake, which the other node logs.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// A leader waits this long for other members to share its step.
const TRANSFER_DELAY: Duration = Duration::from_secs(1);
const TRANSFER_TIME_MAX: Duration = Duration::from_secs(5);
/// Pause between two attempts to transfer leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// Pause after a transfer without a comparison. If all members share the step, one must lead long enough to adopt it.
const BLIND_TRANSFER_INTERVAL: Duration = Duration::from_mins(10);

/// Answers a member until it disconnects.
pub(crate) async fn serve(node: &Node, mut stream: Stream) -> io::Result<()> {
    let Some(cluster) = &node.cluster else { return Ok(()) };
    loop {
        stream.read_u8().await?;
        let Report { system, trusted, time } = node.clock.report();
        let fields = [cluster.me().0 as i64, system.0, trusted.map_or(NO_TIME, |trusted| trusted.0), time.0];
        stream.write_all(fields.map(i64::to_be_bytes).as_flattened()).await?;
        stream.flush().await?;
    }
}

/// A voter's report, and the monotonic clock before the request and after the reply.
struct Answer {
    stream: Stream,
    report: Report,
    asked_ns: u64,
    answered_ns: u64,
}

impl Answer {
    /// The report as it would have been when the monotonic clock read `at_ns`.
    fn report_at(&self, at_ns: u64) -> Report {
        let later_ms = self.asked_ns.midpoint(self.answered_ns).saturating_sub(at_ns) / 1_000_000;
        let earlier = |time: TimeMs| TimeMs(time.0.saturating_sub_unsigned(later_ms));
        let Report { system, trusted, time } = self.report;
        Report { system: earlier(system), trusted: trusted.map(earlier), time: earlier(time) }
    }
}

async fn ask(node: &Node, credentials: &Credentials, voter: &Member, stream: Option<Stream>) -> io::Result<Answer> {
    let mut stream = if let Some(stream) = stream {
        stream
    } else {
        handshake::dial_member(voter, credentials, Purpose::Clock).await?
    };
    let asked_ns = node.clock.monotonic_ns();
    stream.write_u8(0).await?;
    stream.flush().await?;
    let mut bytes = [0; REPORT_BYTES];
    stream.read_exact(&mut bytes).await?;
    let answered_ns = node.clock.monotonic_ns();
    let fields = bytes.as_chunks().0;
    let [member, system, trusted, time] = std::array::from_fn(|index| i64::from_be_bytes(fields[index]));
    if member as u64 != voter.id.0 {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "another member has this address"));
    }
    let trusted = (trusted != NO_TIME).then_some(TimeMs(trusted));
    Ok(Answer { stream, report: Report { system: TimeMs(system), trusted, time: TimeMs(time) }, asked_ns, answered_ns })
}

/// The connections to the other voters.
#[derive(Default)]
struct Exchange {
    idle: BTreeMap<MemberId, Stream>,
    /// Requests outlast their round, so that a slow connection can still be established.
    requests: JoinSet<(MemberId, Option<Answer>)>,
    busy: BTreeSet<MemberId>,
}

impl Exchange {
    /// Asks the voters that have no request pending, and returns their IDs.
    fn ask_all(&mut self, coordinator: &Arc<Coordinator>, voters: Vec<Member>) -> BTreeSet<MemberId> {
        while let Some(Ok((id, answer))) = self.requests.try_join_next() {
            self.finish(id, answer);
        }
        self.idle.retain(|id, _| voters.iter().any(|voter| voter.id == *id));
        let mut asked = BTreeSet::new();
        for voter in voters {
            if !self.busy.insert(voter.id) {
                continue;
            }
            asked.insert(voter.id);
            let (coordinator, stream) = (Arc::clone(coordinator), self.idle.remove(&voter.id));
            self.requests.spawn(async move {
                let answer = ask(&coordinator.node, &coordinator.credentials, &voter, stream);
                let answer = tokio::time::timeout(ANSWER_TIME_MAX, answer).await;
                if matches!(&answer, Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied) {
                    tokio::time::sleep(REFUSED_PAUSE).await;
                }
                (voter.id, answer.ok().and_then(Result::ok))
            });
        }
        asked
    }

    fn finish(&mut self, id: MemberId, answer: Option<Answer>) {
        self.busy.remove(&id);
        self.idle.extend(answer.map(|answer| (id, answer.stream)));
    }

    /// Compares the clocks once. Returns the other voters whose system clocks agree with the trusted time.
    async fn compare(&mut self, coordinator: &Arc<Coordinator>, cluster: &Cluster) -> Vec<MemberId> {
        let clock = &coordinator.node.clock;
        let mut voters = cluster.members().list().to_vec();
        voters.retain(|member| member.role == Role::Voter);
        let voter_count = voters.len();
        voters.retain(|voter| voter.id != cluster.me());

        let (own, begun_ns, deadline) = (clock.report(), clock.monotonic_ns(), Instant::now() + ROUND_TIME_MAX);
        let (mut ids, mut reports) = (Vec::new(), Vec::new());
        if voters.len() < voter_count {
            ids.push(cluster.me());
            reports.push(own);
        }
        let mut awaited = self.ask_all(coordinator, voters);
        let mut agreed = None;
        // A member that has just started does not wait for slow voters: it may be elected at any moment.
        while !awaited.is_empty()
            && (own.trusted.is_some() || agreed.is_none())
            && let Ok(Some(Ok((id, answer)))) = tokio::time::timeout_at(deadline, self.requests.join_next()).await
        {
            let is_timely = |answer: &&Answer| Duration::from_nanos(answer.answered_ns - begun_ns) <= ROUND_TIME_MAX;
            if awaited.remove(&id)
                && let Some(answer) = answer.as_ref().filter(is_timely)
            {
                // The leader's time may be ahead of all clocks. It must not go back after a failover.
                if cluster.leader() == Some(id) {
                    clock.raise(answer.report.time);
                }
                ids.push(id);
                reports.push(answer.report_at(begun_ns));
                agreed = majority::agreed_time(&own, &reports, voter_count);
            }
            self.finish(id, answer);
        }
        let agreed = agreed.or_else(|| majority::initial_time(&own, &reports, voter_count));
        if let Some(time) = agreed {
            clock.trust(time, begun_ns);
        }
        let Some(trusted) = agreed.or(own.trusted) else { return Vec::new() };
        let is_right = |report: &Report| report.system.0.abs_diff(trusted.0) <= TOLERANCE_MS;
        let right = ids.into_iter().zip(&reports).filter(|(id, report)| *id != cluster.me() && is_right(report));
        right.map(|(id, _)| id).collect()
    }
}

/// Compares clocks as long as the server runs, and transfers leadership if this node's clock is wrong.
pub(crate) async fn maintain(coordinator: Arc<Coordinator>) {
    let node = &coordinator.node;
    let Some(cluster) = &node.cluster else { return };
    let (mut exchange, mut next_transfer) = (Exchange::default(), Instant::now());
    loop {
        let candidates =
            if node.compares_clocks() { Some(exchange.compare(&coordinator, cluster).await) } else { None };
        if cluster.serves()
            && node.clock.step_age().is_some_and(|age| TRANSFER_DELAY <= age)
            && next_transfer <= Instant::now()
            && let Some(to) = successor(cluster, candidates.as_deref())
        {
            tracing::warn!(member = to.0, "this node's system clock is skewed; transferring leadership");
            if let Err(Some(refused)) = cluster.transfer_leadership(Some(to), TRANSFER_TIME_MAX).await {
                tracing::warn!(%refused, "cannot transfer leadership");
            }
            let was_blind = candidates.is_none() && cluster.leader() != Some(cluster.me());
            next_transfer = Instant::now() + if was_blind { BLIND_TRANSFER_INTERVAL } else { TRANSFER_INTERVAL };
        }
        let has_started = node.clock.report().trusted.is_some();
        tokio::time::sleep(if has_started { POLL_INTERVAL } else { START_POLL_INTERVAL }).await;
    }
}

/// The live voter with free space and the longest log among `candidates`, or among all if the clocks are unknown.
fn successor(cluster: &Cluster, candidates: Option<&[MemberId]>) -> Option<MemberId> {
    let view = cluster.cached_view();
    let voters = view.reachable_voters(cluster.me()).filter(|one| !one.is_full);
    let suitable = voters.filter(|one| candidates.is_none_or(|candidates| candidates.contains(&one.member.id)));
    suitable.max_by_key(|one| (!one.lacks_blob_files, one.stored)).map(|one| one.member.id)
}
