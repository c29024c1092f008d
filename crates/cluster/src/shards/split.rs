//! The leader of a shard splits a new one off. `node::split` has the steps, and why they are safe.
//!
//! ```text
//! copy the files ─► open the child as a group of one ─► copy batches while the controller adds its voters
//!                ─► hold, copy the rest, commit it ─► decide ─► activate
//! ```
//! Whatever fails before the decision cancels the split. The controller then begins another, under a new number.

use super::ShardManager;
use super::notifications::ensure_not_notified;
use super::replica::{Replica, open_node};
use super::steps;
use super::supervisor::{Claim, open_replica, remove_dir};
use crate::member::coordinator::Coordinator;
use crate::replicas::shard_copies;
use datadir::layout::dir_of;
use env::{Entropy, RealDisk, RealEntropy};
use keyspace::{CATALOG_PARTITION, Share};
#[cfg(debug_assertions)]
use net::faults::{NO_CLIENT, SplitStep, Step};
use net::tasks::run_blocking;
use node::cluster::files::COPIED_DIRS;
use node::key_files::is_key_file;
use node::manifest::{Features, MANIFEST_PATH, Manifest};
use node::split::{Split, conclude};
use parking_lot::Mutex;
use replication::{ClusterId, Member, MemberId, Members, Role};
use service::Server;
use sharding::steps::Progress;
use sharding::{PendingShard, member_on};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Longest hold. If the child has not committed the rest by then, the parent serves the share again for a while.
const HOLD_TIME_MAX: Duration = Duration::from_secs(1);
/// The hold begins after a turn of copying that took less, or else after so many turns.
const SHORT_TURN: Duration = Duration::from_millis(100);
const TURNS_MAX: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest wait of the new child for its first election, and for a commit outside the hold.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a question about a running split waits for its end.
const ANSWER_AFTER: Duration = Duration::from_millis(500);

/// The state of a split that this node has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Attempt {
    /// It is at this step.
    Running(&'static str),
    /// It has ended, with this error if any.
    Ended(String),
}

/// The splits that this node has begun.
#[derive(Default)]
pub(super) struct Splits {
    /// The last child of each parent.
    attempts: Mutex<BTreeMap<u32, (u32, Attempt)>>,
    /// Shared by each split from its hold to its end.
    cutovers: tokio::sync::RwLock<()>,
    ended: tokio::sync::Notify,
}

impl Splits {
    /// Waits until no split holds commands.
    pub(super) async fn await_cutovers(&self) {
        drop(self.cutovers.write().await);
    }

    fn attempt(&self, parent: u32, child: u32) -> Option<Attempt> {
        self.attempts.lock().get(&parent).filter(|(last, _)| *last == child).map(|(_, attempt)| attempt.clone())
    }

    fn note(&self, parent: u32, child: u32, attempt: Attempt) {
        self.attempts.lock().entry(parent).and_modify(|known| {
            if known.0 == child {
                known.1 = attempt;
            }
        });
    }
}

/// Begins a split if it is new, and returns its progress. An outcome is committed before it is returned.
pub(super) async fn ask(
    coordinator: &Arc<Coordinator>,
    parent: Arc<Server>,
    child: u32,
    pending: PendingShard,
    is_wanted: bool,
) -> Progress {
    let (splits, number) = (&ShardManager::of(&coordinator.server).splits, pending.parent);
    let ended = splits.ended.notified();
    {
        let mut attempts = splits.attempts.lock();
        // An earlier split of this parent has been canceled, but may not have noticed that yet.
        let last = attempts.get(&number).cloned();
        if let Some((_, Attempt::Running(_))) = last.as_ref().filter(|(last, _)| *last < child) {
            return Progress::Open("waiting for a canceled split to end".to_owned());
        }
        if is_wanted && parent.node.journal.term() == pending.term && last.is_none_or(|(last, _)| last < child) {
            attempts.insert(number, (child, Attempt::Running("copying the keys")));
            let (coordinator, parent) = (Arc::clone(coordinator), Arc::clone(&parent));
            net::tasks::spawn(async move {
                let error = run(&coordinator, &parent, child, pending).await.err();
                let splits = &ShardManager::of(&coordinator.server).splits;
                splits.note(number, child, Attempt::Ended(error.map_or_default(|error| error.to_string())));
                splits.ended.notify_waiters();
            });
        }
    }
    if is_wanted && matches!(splits.attempt(number, child), Some(Attempt::Running(_))) {
        let _ = timeout(ANSWER_AFTER, ended).await; // The state is read again in either case.
    }
    let reason = match splits.attempt(number, child) {
        _ if !is_wanted => "it is no longer wanted".to_owned(),
        Some(Attempt::Running(step)) => return Progress::Open(step.to_owned()),
        Some(Attempt::Ended(error)) => error,
        None => "the leader has changed".to_owned(),
    };
    let (node, epoch) = (Arc::clone(&parent.node), parent.node.leader_epoch());
    match run_blocking(move || conclude(&*node, child)).await {
        Ok((is_done, end)) => match parent.node.settle(epoch, end).await {
            Ok(_) if is_done => Progress::Done,
            Ok(_) => Progress::Canceled(reason),
            Err(error) => Progress::Open(error.to_string()),
        },
        Err(error) => Progress::Open(error.to_string()),
    }
}

/// Creates the child's directory from the parent's files, and opens it. Blocks.
fn create_child(
    coordinator: &Arc<Coordinator>,
    split: &mut Split,
    parent_dir: &Path,
    child: u32,
) -> io::Result<Arc<Replica>> {
    let shards = ShardManager::of(&coordinator.server);
    let _claim = Claim::new(shards, child, None).ok_or_else(|| io::Error::other("the node is stopping"))?;
    let dir = dir_of(&coordinator.data_dir, child);
    let draft = dir.with_extension("tmp");
    let mut write = || {
        COPIED_DIRS.iter().try_for_each(|name| std::fs::create_dir_all(draft.join(name)))?;
        let files = split.files()?;
        datadir::files::link_snapshot(&files, parent_dir, &draft)?;
        // The child writes new roots, and syncs their directory.
        for file in files.iter().filter(|file| file.path.starts_with(journal::JOURNAL_DIR) || is_key_file(&file.path)) {
            std::fs::File::open(draft.join(&file.path))?.sync_all()?;
        }
        env::sync_dir(&draft.join(journal::JOURNAL_DIR))?;
        let (mut node_id, mut group) = ([0; 16], [0; 16]);
        RealEntropy.fill(&mut node_id).and_then(|()| RealEntropy.fill(&mut group))?;
        let manifest = Manifest { features: Features::QUEUES, node_id, ..coordinator.node.manifest };
        env::write_whole(&RealDisk::open(&draft)?, MANIFEST_PATH, &manifest.encode())?;
        let node = open_node(coordinator, &draft, Some(split.selection()))?;
        node.keyspace.lock(CATALOG_PARTITION).store_empty_share();
        // Otherwise the child and each of its replicas would keep the parent's last segment, however little of it is live.
        node.journal.begin_segment().and_then(|()| node.journal.sync()).map_err(io::Error::other)?;
        let (me, seed) = (coordinator.cluster().me().0, coordinator.cluster().members().hash_seed);
        let first =
            Member { id: member_on(me, MemberId(0)), role: Role::Voter, address: format!("node {me}, shard {child}") };
        node.become_first_member(&Members::new(ClusterId(group), seed, vec![first.clone()]), first.id)
            .map_err(io::Error::other)?;
        drop(node);
        std::fs::rename(&draft, &dir)?;
        dir.ancestors().skip(1).take(2).try_for_each(|parent| env::sync_dir(parent).map(drop))
    };
    write().inspect_err(|_| drop(remove_dir(&draft)))?;
    open_replica(coordinator, child, dir)
}

/// Whether the child survives as many failures as its parent, or as `shard-copies` asks for.
fn is_replicated(parent: &Server, child: &Replica) -> bool {
    let count = |members: Members| members.list().iter().filter(|member| member.role == Role::Voter).count();
    let parent_count = parent.node.cluster.as_ref().map_or(1, |cluster| count(cluster.members()));
    parent_count.min(shard_copies(&parent.settings)) <= count(child.cluster().members())
}

/// Fails if a bucket notification, AMQP or gearman needs the keys where they are. During the hold, none can begin to use them.
async fn check_users(parent: &Arc<Server>, share: Share) -> io::Result<()> {
    let (server, db) = (Arc::clone(parent), share.db());
    let failed = |reply: String| io::Error::other(reply.strip_prefix("ERR ").unwrap_or(&reply));
    if parent.shard() == 0 {
        run_blocking(move || ensure_not_notified(&server, db).map_err(|error| failed(error.to_string()))).await?;
    }
    if share.is_spread {
        timeout(HOLD_TIME_MAX, super::brokers::check_brokers(parent, db))
            .await?
            .map_err(|reply| failed(reply.to_string()))?;
    }
    Ok(())
}

async fn run(
    coordinator: &Arc<Coordinator>,
    parent: &Arc<Server>,
    number: u32,
    pending: PendingShard,
) -> io::Result<()> {
    let (shards, own) = (ShardManager::of(&coordinator.server), Arc::clone(coordinator));
    let parent_dir =
        if pending.parent == 0 { coordinator.data_dir.clone() } else { dir_of(&coordinator.data_dir, pending.parent) };
    let node = Arc::clone(&parent.node);
    let (mut split, child) = run_blocking(move || {
        let mut split = Split::begin(node, pending.share)?;
        create_child(&own, &mut split, &parent_dir, number).map(|child| (split, child))
    })
    .await?;
    timeout(COMMIT_TIME_MAX, child.cluster().await_leader()).await?;
    let child_epoch = child.node().leader_epoch();
    // Copies the new batches. Returns whether those were all.
    let copy = async |mut split: Split| {
        let node = Arc::clone(child.node());
        run_blocking(move || split.copy_batches(&node, child_epoch).map(|is_all| (split, is_all))).await
    };
    let commit =
        async |time_max| match timeout(time_max, child.node().settle(child_epoch, child.node().journal.effects_end()))
            .await
        {
            Ok(settled) => settled.map(|_| true).map_err(io::Error::other),
            Err(_) => Ok(false),
        };
    shards.splits.note(pending.parent, number, Attempt::Running("waiting for its replicas"));
    #[cfg(debug_assertions)]
    parent.reach(NO_CLIENT, pending.parent, || Step::Split(SplitStep::Copy)).await;
    let (mut turn_count, mut next_hold) = (0, Instant::now());
    loop {
        let (begun, is_all);
        (begun, (split, is_all)) = (Instant::now(), copy(split).await?);
        if !commit(COMMIT_TIME_MAX).await? {
            return Err(io::Error::other("the new shard does not commit"));
        }
        turn_count += u32::from(is_replicated(parent, &child));
        let is_close = is_all && (begun.elapsed() < SHORT_TURN || TURNS_MAX < turn_count);
        if !is_close || !is_replicated(parent, &child) || Instant::now() < next_hold {
            sleep(if is_all { POLL_INTERVAL } else { Duration::ZERO }).await;
            continue;
        }
        let _cutover = shards.splits.cutovers.read().await;
        if shards.is_stopping.load(Ordering::Acquire) {
            return Err(io::Error::other("the node is stopping"));
        }
        // An intent names this shard, so its keys must not move.
        let Some(_drained) = parent.drain_transactions(pending.share, HOLD_TIME_MAX).await else {
            next_hold = Instant::now() + 2 * HOLD_TIME_MAX;
            continue;
        };
        split = run_blocking(move || split.hold().map(|()| split)).await?;
        let (held, mut is_all) = (Instant::now(), false);
        check_users(parent, pending.share).await?;
        while !is_all {
            (split, is_all) = copy(split).await?;
        }
        if !commit(HOLD_TIME_MAX).await? {
            split.release();
            next_hold = Instant::now() + 2 * HOLD_TIME_MAX;
            continue;
        }
        #[cfg(debug_assertions)]
        parent.reach(NO_CLIENT, pending.parent, || Step::Split(SplitStep::Decide)).await;
        let epoch = split.epoch();
        let end = run_blocking(move || split.decide(number)).await?;
        parent.note_share_change(false);
        timeout(COMMIT_TIME_MAX, parent.node.settle(epoch, end)).await?.map_err(io::Error::other)?;
        #[cfg(debug_assertions)]
        parent.reach(NO_CLIENT, pending.parent, || Step::Split(SplitStep::Activate)).await;
        // If this fails, the controller has the next leader do it.
        drop(timeout(HOLD_TIME_MAX, steps::activate(&child.server, pending.share)).await);
        let held_ms = held.elapsed().as_millis() as u64;
        tracing::info!(shard = number, parent = pending.parent, held_ms, "split off a new shard");
        return Ok(());
    }
}
