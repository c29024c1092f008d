//! Compares the data of the members, in the background and for CLUSTER VERIFY, and reports divergence.
//!
//! | file | contents |
//! |---|---|
//! | `leader` | walks through all keys, and asks the other members about each range |
//! | `follower` | answers the leader |
//! | `tally` | decides which members differ from the majority |
//! | `report` | the result, for the log, metrics and clients |
//! | `shards` | the same for the shards other than 0 |
//! | `message` | the messages on the cluster port |
//!
//! The leader sends each report to all members, so that it outlives a change of the leader. Reports are not stored on disk.
//!
//! Deliberately not here: repairs, and blob files, which have checksums of their own (`node::scrub`).
//!
//! Invariants: one comparison runs at a time. No connection is opened before the feature `replica-digests` is enabled.

pub(crate) mod follower;
mod leader;
mod message;
mod report;
pub(crate) mod shards;
mod tally;

use self::leader::{CompareError, Comparison, Pace};
use self::report::Report;
use config::SettingId;
use node::manifest::Features;
use parking_lot::Mutex;
use service::Server;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

const INTERVAL: SettingId = SettingId::of("cluster-verify-interval");
/// Pause between two checks whether a comparison is due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader repeats a report of divergence, for members that have restarted.
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The state of the comparisons on one node.
#[derive(Default)]
pub struct Verifier {
    /// The last report, and when this node received it.
    last: Mutex<Option<(Arc<Report>, Instant)>>,
    /// Locked while a comparison runs, or a report is sent.
    running: tokio::sync::Mutex<()>,
    /// Cancels the background comparison.
    cancel: Notify,
}

impl Verifier {
    /// The one of this process.
    pub fn of(server: &Server) -> &Arc<Verifier> {
        server.process.extension(Verifier::default)
    }

    /// The result of the last comparison that this node knows of.
    pub fn report(&self) -> Option<Arc<Report>> {
        self.last.lock().as_ref().map(|(report, _)| Arc::clone(report))
    }

    /// Keeps and logs a report, unless this node already has it.
    fn store(&self, report: Report) -> Arc<Report> {
        let report = Arc::new(report);
        if self.report().as_ref() != Some(&report) {
            report.log();
            *self.last.lock() = Some((Arc::clone(&report), Instant::now()));
        }
        report
    }
}

/// The result of a new comparison if `runs_now`, else that of the last one.
pub(crate) async fn report(server: &Server, runs_now: bool) -> Result<Option<Arc<Report>>, CompareError> {
    if !runs_now {
        return Ok(Verifier::of(server).report());
    }
    // Queue for the lock first, so that no background comparison starts after the cancellation.
    let (_running, ()) = tokio::join!(biased; Verifier::of(server).running.lock(), async {
        Verifier::of(server).cancel.notify_waiters();
    });
    compare(server, Comparison::new(server)?, Pace::Full).await.map(Some)
}

async fn compare(server: &Server, comparison: Comparison<'_>, pace: Pace) -> Result<Arc<Report>, CompareError> {
    let mut report = comparison.run(pace).await?;
    shards::compare_all(server, &mut report, pace).await;
    if let Some(earlier) = Verifier::of(server).report() {
        report.keep_findings(&earlier);
    }
    let report = Verifier::of(server).store(report);
    leader::publish(server, &report).await;
    Ok(report)
}

/// Compares the members periodically while this node leads.
pub(crate) async fn maintain(server: Arc<Server>) {
    let (Some(cluster), verifier) = (&server.node.cluster, Verifier::of(&server)) else { return };
    let (mut attempted, mut repeated) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if !cluster.serves() || !server.node.features.is_enabled(Features::REPLICA_DIGESTS) {
            continue;
        }
        let cancelled = verifier.cancel.notified();
        let Ok(_running) = verifier.running.try_lock() else { continue };
        let interval = Duration::from_secs(server.settings.number(INTERVAL) as u64);
        let last = verifier.last.lock().as_ref().map_or(attempted, |(_, received)| attempted.max(*received));
        if !interval.is_zero() && interval <= last.elapsed() {
            let Ok(comparison) = Comparison::new(&server) else { continue };
            tokio::select! {
                () = cancelled => {}
                compared = compare(&server, comparison, Pace::Background) => if let Err(reason) = compared {
                    tracing::warn!("cannot compare the members: {reason}");
                },
            }
            attempted = Instant::now();
        } else if REPEAT_INTERVAL <= repeated.elapsed()
            && let Some(report) = verifier.report()
            && cluster.members().list().iter().any(|member| report.differs(member.id))
        {
            leader::publish(&server, &report).await;
            repeated = Instant::now();
        }
    }
}
