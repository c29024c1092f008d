//! Consistency levels: what a reply promises in a cluster (LEVEL, `Larder-Level`).
//!
//! ```text
//! QUORUM   the gate waits until what the reply reveals is committed
//! ONE      the gate waits only until it is in the journal
//! ALL      after the command, the connection waits until all voting members have it on disk
//! STRONG   after the command, a majority confirms the leader; then as QUORUM
//! ```
//! Invariant: a reply at level ONE never lets another reply pass the gate earlier.

use super::{CommitError, Executor, Transport};
use crate::socket::End;
use engine::level::Level;
use engine::run::{self, Moment};
use engine::table;
use journal::Position;
use net::future::BoxFuture;
use node::Node;
use node::cluster::Cluster;
use replication::{Member, Role};
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use wire::args::Args;

/// Longest wait for all members. Then the reply is an error.
const ALL_WAIT_MAX: Duration = Duration::from_secs(5);
/// How often the number of voting members is read again meanwhile.
const MEMBERS_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why a command has not reached the level ALL in time. `Display` is the error reply.
enum MissingCopies {
    /// Only `count` of the other voters have it.
    OnFollowers {
        count: usize,
        others: usize,
    },
    OnLeader,
}

impl fmt::Display for MissingCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MissingCopies::OnFollowers { count, others } => {
                write!(f, "NOREPLICAS only {count} of {others} other voting members have this on disk")?;
            }
            MissingCopies::OnLeader => f.write_str("NOREPLICAS the leader does not have this on disk yet")?,
        }
        f.write_str(". If the command wrote, the write stays")
    }
}

impl Executor {
    /// Runs one command at a level of its own.
    pub(super) fn execute_at<'f>(
        &'f mut self,
        level: Level,
        args: Args<'f>,
        moment: &'f mut Moment,
        transport: &'f mut dyn Transport,
    ) -> BoxFuture<'f, Result<Option<End>, End>> {
        Box::pin(async move {
            let before = std::mem::replace(&mut self.session.level, level);
            let resolved = run::resolve(table(), &args);
            let progress = self.try_execute(&args, &resolved, moment);
            let mut ended = self.finish(progress, args, &resolved, moment, transport).await;
            // A command for another shard would otherwise wait for the next ones, and run at their level.
            if self.has_pipelined() {
                ended = self.run_pipelined(transport).await.and(ended);
                self.refresh_clock(moment);
            }
            self.session.level = before;
            ended
        })
    }

    /// Whether the command whose reply begins at `start` needs [`Executor::reach_level`]. One that has failed without a write does
    /// not wait for all members, because NOREPLICAS would say that it was applied.
    pub(super) fn must_reach_level(&mut self, start: usize) -> bool {
        let has_written = std::mem::take(&mut self.command.has_written);
        !std::mem::take(&mut self.command.has_reached_level)
            && match self.session.level {
                Level::Quorum => false,
                Level::One | Level::Strong => true,
                Level::All => has_written || self.out.get(start) != Some(&b'-'),
            }
    }

    /// Keeps the promise of the session's level for the command whose reply begins at `start`. `before` is what earlier
    /// replies have revealed.
    #[cold]
    pub(super) async fn reach_level(
        &mut self,
        start: usize,
        before: Position,
        transport: &mut dyn Transport,
    ) -> Result<(), End> {
        let node = Arc::clone(&self.server.node);
        // A follower only runs commands about itself, and reads at levels that promise nothing more.
        let Some(cluster) =
            node.cluster.as_ref().filter(|cluster| cluster.serves() || self.session.level == Level::One)
        else {
            // A blocked command that was served just before this node stopped leading cannot reach its level any more.
            return if self.client.was_killed() { Err(End::Killed) } else { Ok(()) };
        };
        match self.session.level {
            Level::Quorum => {}
            Level::One => {
                self.request.written_first = self.request.written_first.max(self.session.revealed);
                self.session.revealed = before;
            }
            Level::Strong => {
                if self.unless_closed(cluster.confirm_leadership()).await?.is_err() {
                    self.recover(CommitError::Deposed, transport).await.map_err(|_| End::Io)?;
                }
            }
            Level::All => {
                let end = self.session.revealed;
                let copied = async {
                    wait_for_all_replicas(cluster, end).await?;
                    wait_for_own_disk(&node, cluster).await
                };
                if let Err(missing) = self.unless_closed(copied).await? {
                    let missing = missing.to_string();
                    self.out.truncate(start);
                    self.scratch.apart.truncate(start);
                    self.server.statistics.failures.note_reply(missing.as_bytes());
                    self.reply_error(&missing);
                }
            }
        }
        Ok(())
    }

    /// Waits for `what`, but ends if the connection is killed. Sends nothing meanwhile, because the last reply is not
    /// ready.
    async fn unless_closed<T>(&mut self, what: impl Future<Output = T>) -> Result<T, End> {
        let client = Arc::clone(&self.client);
        let killed =
            poll_fn(|ctx| if client.is_killed(ctx) && !client.is_overdue() { Poll::Ready(()) } else { Poll::Pending });
        tokio::select! {
            done = what => Ok(done),
            () = killed => Err(End::Killed),
        }
    }
}

/// Waits until the other voting members have everything before `end` on disk.
async fn wait_for_all_replicas(cluster: &Cluster, end: Position) -> Result<(), MissingCopies> {
    let begun = Instant::now();
    loop {
        let members = cluster.members();
        let is_other = |member: &&Member| member.role == Role::Voter && member.id != cluster.me();
        let others = members.list().iter().filter(is_other).count();
        match timeout(MEMBERS_POLL_INTERVAL, cluster.copies(end, others)).await {
            Ok(count) if others <= count => return Ok(()),
            // This member has withdrawn, and counts no copies.
            Ok(_) => tokio::time::sleep(MEMBERS_POLL_INTERVAL).await,
            Err(_) => {}
        }
        if ALL_WAIT_MAX <= begun.elapsed() {
            let count = cluster.copies(end, 0).await;
            return Err(MissingCopies::OnFollowers { count, others });
        }
    }
}

/// Waits until the leader has synced the entries that it has sent. The others can commit them without it.
async fn wait_for_own_disk(node: &Node, cluster: &Cluster) -> Result<(), MissingCopies> {
    let (begun, end) = (Instant::now(), cluster.sync_end().min(node.journal.content_end()));
    while node.journal.acknowledged() < end {
        if ALL_WAIT_MAX <= begun.elapsed() {
            return Err(MissingCopies::OnLeader);
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}
