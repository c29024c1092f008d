//! Finds queues that are stuck, blocked, paused or have dead jobs.
//!
//! The walk uses the index of queues, so its cost does not depend on the number of other keys. Every replica watches its queues,
//! so that a failover does not restart the waiting time, but only the leader reports them.

use super::code::Code;
use super::report::QueueProblem;
use super::text::counted;
use super::{Monitor, local_servers};
use base::slot::slot_of;
use base::{DB_COUNT, DbId, TimeMs};
use config::SettingId;
use engine::health::{Finding, QueueFilter};
use keyspace::Value;
use keyspace::database::has_expired;
use keyspace::index::entry::Stored;
use service::Server;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use values::queue::{Job, Queue};

/// Queues that a node reports for each code: those with the most jobs.
const REPORTED_MAX: usize = 1000;
/// Longer names are not reported.
const NAME_BYTES_MAX: usize = 1024;
/// Queues that a finding lists, queues that its summary names, and the characters of each name there.
const LISTED_MAX: usize = 20;
const NAMED_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 60;
/// Steps of the walk for which a partition stays locked.
const STEPS_MAX: usize = 256;
/// A partition that stays locked for longer, as by a script, ends the walk. The previous result remains.
const LOCK_TIME_MAX: Duration = Duration::from_millis(200);
/// A queue whose workers hold jobs may wait this many times as long, because the jobs may only be slow.
const LEASED_FACTOR: u64 = 10;
/// The bit of `Settings::paused` that stops deliveries.
const PAUSED_OUT: u64 = 2;
/// An AMQP message that has been delivered more often blocks its queue. RabbitMQ 4 would have removed it from a quorum queue.
const DELIVERIES_MAX: u64 = 21;
const CODES: [Code; 4] = [Code::QueueStuck, Code::JobsDead, Code::QueuePaused, Code::QueueBlocked];

/// For each queue with waiting jobs: the sum of its deliveries and acknowledgements, and since when it has had that value.
type Waiting = HashMap<(DbId, Vec<u8>), (u64, Instant)>;

/// What the previous walk has seen.
#[derive(Default)]
pub(super) struct Tracker(Waiting);

struct Walk<'w> {
    earlier: &'w Waiting,
    waiting: Waiting,
    problems: Vec<QueueProblem>,
    wait_seconds_max: u64,
    now: TimeMs,
}

impl Tracker {
    pub(super) fn sample(&mut self, main: &Arc<Server>, monitor: &Monitor) {
        let wait_seconds_max = main.settings.number(const { SettingId::of("health-queue-wait") }).unsigned_abs();
        let mut walk =
            Walk { earlier: &self.0, waiting: Waiting::new(), problems: Vec::new(), wait_seconds_max, now: main.now() };
        for server in local_servers(main) {
            let count_before = walk.problems.len();
            if walk.visit_replica(&server).is_none() {
                return;
            }
            if server.must_forward() {
                walk.problems.truncate(count_before);
            }
        }
        let Walk { waiting, mut problems, .. } = walk;
        problems.sort_by_key(|problem| (problem.code, Reverse(problem.job_count)));
        let kept = problems.chunk_by(|a, b| a.code == b.code).flat_map(|same| same.iter().take(REPORTED_MAX));
        *monitor.queues.lock() = kept.cloned().collect();
        self.0 = waiting;
    }
}

impl Walk<'_> {
    /// Returns `None` if a partition stays locked.
    fn visit_replica(&mut self, server: &Server) -> Option<()> {
        let (keyspace, share) = (&server.node.keyspace, server.share());
        for id in keyspace.ids() {
            let (mut partition, mut step_count) = (keyspace.lock_within(id, LOCK_TIME_MAX)?, 0_usize);
            for db in (0..DB_COUNT as u8).map(DbId).filter(|db| share.has_db(*db)) {
                let mut cursor = 0;
                loop {
                    cursor = partition.index(partition.physical(db)).scan_queues(cursor, |entry| {
                        if let Stored::Boxed(Value::Queue(queue)) = entry.stored()
                            && !has_expired(entry.expires(), self.now)
                            && share.has_slot(slot_of(entry.key()))
                        {
                            self.visit(db, entry.key(), queue);
                        }
                    });
                    if cursor == 0 {
                        break;
                    }
                    step_count += 1;
                    if step_count.is_multiple_of(STEPS_MAX) {
                        parking_lot::MutexGuard::unlock_fair(partition);
                        partition = keyspace.lock_within(id, LOCK_TIME_MAX)?;
                    }
                }
            }
        }
        Some(())
    }

    fn visit(&mut self, db: DbId, name: &[u8], queue: &Queue) {
        if 0 < queue.dead_count() {
            self.add(Code::JobsDead, db, name, queue.dead_count());
        }
        if queue.is_empty() {
            return;
        }
        if queue.settings().paused & PAUSED_OUT != 0 {
            return self.add(Code::QueuePaused, db, name, queue.len());
        }
        if is_blocked(queue) {
            self.add(Code::QueueBlocked, db, name, queue.len());
        }
        let (key, progress) =
            ((db, name.to_vec()), queue.counters().delivered.wrapping_add(queue.counters().acknowledged));
        let unchanged = self.earlier.get(&key).filter(|(earlier, _)| *earlier == progress);
        let since = unchanged.map_or_else(Instant::now, |(_, since)| *since);
        self.waiting.insert(key, (progress, since));
        let seconds_max = self.wait_seconds_max * if 0 < queue.leased_count() { LEASED_FACTOR } else { 1 };
        // An empty queue is deleted with its counters, so equal counters alone do not show that nothing has happened.
        let is_old = |added: TimeMs| seconds_max as i64 <= self.now.0.saturating_sub(added.0) / 1000;
        if 0 < seconds_max && seconds_max <= since.elapsed().as_secs() && queue.oldest().is_some_and(is_old) {
            self.add(Code::QueueStuck, db, name, queue.len());
        }
    }

    fn add(&mut self, code: Code, db: DbId, name: &[u8], job_count: usize) {
        let name = (name.len() <= NAME_BYTES_MAX).then(|| name.to_vec());
        self.problems.push(QueueProblem { code, db, name, job_count: job_count as u64 });
    }
}

/// Whether the first job is an AMQP message that keeps returning, while the next one has never been delivered.
fn is_blocked(queue: &Queue) -> bool {
    let mut jobs = queue.jobs(None);
    let keeps_returning = |job: Job<'_>| job.options.headers.is_some() && DELIVERIES_MAX < job.attempts();
    jobs.next().is_some_and(keeps_returning) && jobs.next().is_some_and(|job| job.attempts() == 0)
}

/// Returns at most one finding for each code. It neither names nor counts the queues that the user may not see.
pub(super) fn findings(mut problems: Vec<QueueProblem>, is_visible: QueueFilter<'_>) -> Vec<Finding> {
    problems.retain(|problem| is_visible(problem.db, problem.name.as_deref()));
    // While the leader changes, two members can report the same queue.
    problems.sort_by(|a, b| (a.code, a.db.0, &a.name).cmp(&(b.code, b.db.0, &b.name)));
    problems.dedup_by(|a, b| a.name.is_some() && (a.code, a.db, &a.name) == (b.code, b.db, &b.name));
    problems.sort_by_key(|problem| Reverse(problem.job_count));
    let finding = |code: Code| {
        let same: Vec<&QueueProblem> = problems.iter().filter(|problem| problem.code == code).collect();
        let listed = same.iter().filter_map(|problem| Some((problem.db, problem.name.clone()?))).take(LISTED_MAX);
        (!same.is_empty()).then(|| Finding {
            code: code.name(),
            severity: code.severity(),
            member: None,
            summary: summary(code, &same),
            advice: code.advice(),
            detail: None,
            queues: listed.collect(),
            blobs: Vec::new(),
            cause: None,
        })
    };
    CODES.into_iter().filter_map(finding).collect()
}

fn summary(code: Code, problems: &[&QueueProblem]) -> String {
    let job_count = problems.iter().fold(0, |sum: u64, problem| sum.saturating_add(problem.job_count));
    let (has, is) = if problems.len() == 1 { ("has", "is") } else { ("have", "are") };
    let state = match code {
        Code::JobsDead => format!("{has} {}", counted(job_count, "dead job")),
        Code::QueuePaused => format!("{is} paused with {}", counted(job_count, "waiting job")),
        Code::QueueBlocked => format!("{is} blocked by a message that is requeued again and again"),
        _ => format!("{is} stuck with {}", counted(job_count, "waiting job")),
    };
    let names: Vec<String> = problems.iter().take(NAMED_MAX).map(|problem| label(problem)).collect();
    match problems.len() {
        1 => format!("The queue {} {state}.", names[0]),
        count => {
            let least = if REPORTED_MAX <= count { "At least " } else { "" };
            let more = if NAMED_MAX < count { " and others" } else { "" };
            format!("{least}{count} queues {state}: {}{more}.", names.join(", "))
        }
    }
}

/// The name of a queue in a sentence. It has no control characters, because it is printed to terminals.
fn label(QueueProblem { db, name, .. }: &QueueProblem) -> String {
    let name = name.as_deref().map_or("…".into(), String::from_utf8_lossy);
    let mut label: String = name
        .chars()
        .take(NAME_CHARS_MAX)
        .map(|c| if c.is_control() { char::REPLACEMENT_CHARACTER } else { c })
        .collect();
    if NAME_CHARS_MAX < name.chars().count() {
        label.push('…');
    }
    if db.0 == 0 { label } else { format!("{label} (database {})", db.0) }
}
