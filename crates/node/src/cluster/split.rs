//! The steps by which a leader splits a new shard, the child, off its own (ADR 0041).
//!
//! ```text
//! parent   checkpoint ─► copy of the files        ─► its later batches ─► hold ─► the rest ─► decide
//! child                  open the selected part      import them                  import     activate
//! ```
//!
//! The parent's journal is copied as it is written, committed or not. That is safe because all steps belong to one
//! leader epoch of the parent. The batch that completes the split comes later in the same log, so it commits only if
//! everything before it does.
//!
//! During the *hold*, the parent blocks commands on the child's share, so that the child can catch up.
//!
//! Deliberately not here: the child's replicas, and who starts or completes a split (`cluster::shards`).
//!
//! # Invariants
//! - The outcome of a split is stored once, by the parent's leader. It never changes.
//! - A split is done only if the child has committed every batch that the parent wrote to the share before the hold.
//! - Until it is activated, the child writes no batch of its own. So its keys keep their versions.
//! - Each activation raises the versions of later writes. So no version is used twice, even if an activation is never
//!   committed.

use crate::cluster::files::CopiedFile;
use crate::node::Node;
use crate::node::member::LeaderEpoch;
use base::{DbId, Version};
use journal::{Journal, Position, ReadMode};
use keyspace::partition::waiting::Ready;
use keyspace::record::batch::{self, Batch};
use keyspace::record::fetch;
use keyspace::replay::import_batches;
use keyspace::shard::share::{SPLIT_ROW, Selection};
use keyspace::tx::has_shared_bodies;
use keyspace::{Begin, CATALOG_PARTITION, Garbage, Keyspace, Moment, Partition, Share, Spilled, Tx};
use replication::VERSION_GAP;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What a split needs from a replica: a [`Node`], or a simulated one in `tests/node/splits`.
pub trait SplitHost {
    /// Its keys.
    fn keyspace(&self) -> &Keyspace;
    /// Its journal.
    fn journal(&self) -> &Journal;
    /// Its current epoch.
    fn leader_epoch(&self) -> LeaderEpoch;
    /// The time and the limits for a transaction that begins now.
    fn moment(&self) -> Moment;
    /// Keeps this segment and all later ones from being removed.
    fn keep_segments_from(&self, segment: u32);
    /// Frees values.
    fn discard(&self, garbage: Vec<Garbage>);
    /// Runs the blocked commands that wait for these keys.
    fn serve_blocked(&self, ready: Vec<Ready>);
}

/// A split in progress at the parent's leader. Dropping it ends the hold, if the split is not done.
pub struct Split<H: SplitHost = Node> {
    parent: Arc<H>,
    epoch: LeaderEpoch,
    /// The parent's share before the split.
    before: Share,
    share: Share,
    selection: Selection,
    /// The parent's journal has been copied to the child up to this position.
    copied: Position,
    /// The end of the parent's journal when the hold began.
    held: Option<Position>,
}

fn deposed() -> io::Error {
    io::Error::other("the leader has changed")
}

/// Refuses to spread a database whose jobs share bodies. All shared bodies are in the `last` partition, so the other
/// shards would lose them.
fn ensure_divisible(last: &Partition, share: Share) -> io::Result<()> {
    let has_shared = share.is_spread && has_shared_bodies(last, share.db());
    if has_shared { Err(io::Error::other("AMQP messages share bodies; consume or delete them first")) } else { Ok(()) }
}

impl<H: SplitHost> Split<H> {
    /// Begins to split `share` off.
    ///
    /// # Errors
    /// This node is not the leader or does not serve the share, or the database is to be spread and its jobs share
    /// bodies.
    pub fn begin(parent: Arc<H>, share: Share) -> io::Result<Split<H>> {
        let epoch = parent.leader_epoch();
        let (before, selection) = {
            let catalog = parent.keyspace().lock(CATALOG_PARTITION);
            if catalog.is_closed || !epoch.leads() {
                return Err(deposed());
            }
            let before = catalog.stored_share();
            (before, Selection::new(parent.keyspace(), &catalog, before, share))
        };
        if !before.contains(share) || !(before.is_main || share == before.upper_half()) {
            return Err(io::Error::other("the shard does not have these keys"));
        }
        let last = parent.keyspace().ids().next_back().expect("a keyspace has partitions");
        ensure_divisible(&parent.keyspace().lock(last), share)?;
        parent.keyspace().forbid_transfers(true);
        Ok(Split { parent, epoch, before, share, selection, copied: Position::ZERO, held: None })
    }

    /// What the child loads from the files.
    pub fn selection(&self) -> &Selection {
        &self.selection
    }

    /// The parent's epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// Marks where [`Split::copy_batches`] begins. Call it after a checkpoint of this epoch, and before the files are listed.
    pub fn begin_copying(&mut self) {
        // Records between this position and the end of the files are read twice. The child skips them by their
        // versions.
        self.copied = self.parent.journal().content_end();
        self.parent.keep_segments_from(self.copied.segment.0);
    }

    /// Copies the parent's new batches, of one segment at most, to the child, which is the leader in `child_epoch`.
    /// Returns whether the child has caught up. Blocks.
    ///
    /// # Errors
    /// Either leader has changed, or a journal cannot be read or is full.
    pub fn copy_batches(&mut self, child: &H, child_epoch: LeaderEpoch) -> io::Result<bool> {
        let journal = self.parent.journal();
        let last = self.held.unwrap_or_else(|| journal.content_end());
        let end = last.min(Position { segment: self.copied.segment.next(), offset: journal::HEADER_BYTES });
        let leads = || self.parent.leader_epoch() == self.epoch && child.leader_epoch() == child_epoch;
        let mut fetch = |wanted: &Spilled| {
            Ok(fetch::read(child.journal(), wanted, ReadMode::Wait)?.expect("a read that waits does not give up"))
        };
        let scanned = journal.scan_range(self.copied..end, &mut |_, record| {
            let mut batches = batch::batches(&record.head, record.body).map_err(|_| "a record is malformed")?;
            batches.retain(|batch| child.keyspace().lock(batch.partition).version() < batch.version);
            let Some(body) = self.selection.filter(&batches).map_err(|_| "a batch is malformed")? else {
                return Ok(());
            };
            if child.journal().refusal().is_some() {
                return Err("the disk is full".into());
            }
            let mut garbage = Vec::new();
            let is_imported = leads()
                && import_batches(
                    child.keyspace(),
                    child.journal(),
                    (record.head.time, &body),
                    &mut fetch,
                    &mut garbage,
                )?;
            child.discard(garbage);
            if is_imported { Ok(()) } else { Err(deposed().into()) }
        });
        scanned.map_err(io::Error::other)?;
        self.copied = self.copied.max(end);
        self.parent.keep_segments_from(self.copied.segment.0);
        if leads() { Ok(end == last) } else { Err(deposed()) }
    }

    /// Begins the hold: commands that use the share wait, and continue in whichever shard serves it afterwards.
    ///
    /// # Errors
    /// The leader has changed, SWAPDB has replaced the database, or its jobs have begun to share bodies.
    pub fn hold(&mut self) -> io::Result<()> {
        let (parent, left) = (&*self.parent, self.before.without(self.share));
        let (held, _) = with_all_locked(parent, Some(self.epoch), |tx| {
            if Selection::new(parent.keyspace(), tx.catalog_partition(), self.before, self.share) != self.selection {
                return Err(io::Error::other("SWAPDB has replaced the database"));
            }
            tx.partitions().last().map_or(Ok(()), |last| ensure_divisible(last, self.share))?;
            tx.restrict_share(left);
            Ok(parent.journal().content_end())
        })?;
        self.held = Some(held?);
        Ok(())
    }

    /// Ends the hold.
    pub fn release(&mut self) {
        if self.held.take().is_some() {
            let (parent, mut spare, mut garbage) = (&*self.parent, Vec::new(), Vec::new());
            let mut tx = lock_all(parent, &mut spare);
            tx.restore_share(self.share.db());
            parent.serve_blocked(tx.commit(&mut garbage).ready);
        }
    }

    /// Journals that the split is done, and deletes the share. Returns the position that must be committed. Call it only
    /// after the child has committed all batches up to the hold.
    ///
    /// # Errors
    /// The leader has changed, or the split was canceled.
    pub fn decide(&mut self, child: u32) -> io::Result<Position> {
        assert!(self.held.is_some_and(|held| held <= self.copied), "the child has everything");
        let (is_open, end) = with_all_locked(&*self.parent, Some(self.epoch), |tx| {
            let is_open = outcome(tx, child).is_none();
            if is_open {
                tx.delete_moved(&self.selection);
                tx.store_split(child, true);
                tx.store_share(self.before.without(self.share));
            }
            is_open
        })?;
        if !is_open {
            return Err(io::Error::other("the split was canceled"));
        }
        self.held = None;
        Ok(end)
    }
}

impl<H: SplitHost> Drop for Split<H> {
    fn drop(&mut self) {
        self.release();
        self.parent.keep_segments_from(u32::MAX);
        self.parent.keyspace().forbid_transfers(false);
    }
}

/// The outcome of the split for `child`: true if it is done, false if it was canceled, `None` if it is undecided. Only
/// the last outcome is stored. That is enough, because the splits of one parent have ascending numbers, and the next
/// begins only after the last outcome was published.
fn outcome(tx: &Tx<'_>, child: u32) -> Option<bool> {
    let last = tx.catalog_partition().integer_row(SPLIT_ROW).unwrap_or(0);
    (i64::from(child) <= last.abs()).then_some(last == i64::from(child))
}

/// Cancels the split for `child`, unless it has an outcome. Returns whether it is done, and the position that must be
/// committed before that answer is final.
///
/// # Errors
/// The replica is not the leader.
pub fn conclude(parent: &impl SplitHost, child: u32) -> io::Result<(bool, Position)> {
    with_all_locked(parent, None, |tx| {
        outcome(tx, child).unwrap_or_else(|| {
            tx.store_split(child, false);
            false
        })
    })
}

/// Lets a child serve its share, unless it has been activated before. `prepare` runs first, while no command can. Returns the
/// position that must be committed.
///
/// # Errors
/// The replica is not the leader.
pub fn activate(child: &impl SplitHost, share: Share, prepare: impl FnOnce()) -> io::Result<Position> {
    let (keyspace, epoch) = (child.keyspace(), child.leader_epoch());
    if keyspace.share() == Share::NONE {
        prepare();
        if keyspace.ids().any(|id| keyspace.lock(id).has_annotations()) {
            keyspace.follow_annotations();
        }
        raise_versions(child)?;
    }
    let activated = with_all_locked(child, Some(epoch), |tx| {
        if tx.catalog_partition().stored_share() == Share::NONE {
            tx.store_share(share);
        }
    });
    activated.map(|((), end)| end)
}

/// Raises the versions of a child that is being activated; its elections have not raised them. An earlier leader may
/// have served after an activation that was never committed, and its clients at consistency level ONE have seen
/// versions and job IDs.
fn raise_versions(child: &impl SplitHost) -> io::Result<()> {
    let (keyspace, journal) = (child.keyspace(), child.journal());
    let raised = |partition| {
        let version = Version(keyspace.lock(partition).version().0 + journal.term() * VERSION_GAP);
        Batch { partition, version, effects: b"" }
    };
    let body = batch::encode_several(keyspace.ids().map(raised).collect::<Vec<_>>().into_iter());
    // Another task may have activated it meanwhile.
    if keyspace.share() != Share::NONE {
        return Ok(());
    }
    let mut fetch = |_: &Spilled| unreachable!("nothing is changed in place");
    let is_raised = import_batches(keyspace, journal, (child.moment().now, &body), &mut fetch, &mut Vec::new());
    if is_raised.map_err(io::Error::other)? { Ok(()) } else { Err(deposed()) }
}

fn lock_all<'t>(host: &'t impl SplitHost, spare: &'t mut Vec<u8>) -> Tx<'t> {
    let (moment, ids) = (host.moment(), host.keyspace().ids().collect::<Vec<_>>());
    let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
    Tx::begin(host.keyspace(), host.journal(), &ids, begin, spare)
}

/// Runs a transaction over all partitions if the replica is the leader: in `epoch` if one is given, or else in any
/// epoch.
fn with_all_locked<T>(
    host: &impl SplitHost,
    epoch: Option<LeaderEpoch>,
    work: impl FnOnce(&mut Tx<'_>) -> T,
) -> io::Result<(T, Position)> {
    let (mut spare, mut garbage) = (Vec::new(), Vec::new());
    let mut tx = lock_all(host, &mut spare);
    if tx.partitions().any(|partition| partition.is_closed) || epoch.is_some_and(|epoch| epoch != host.leader_epoch()) {
        return Err(deposed());
    }
    let result = work(&mut tx);
    let end = tx.commit(&mut garbage).revealed;
    host.discard(garbage);
    Ok((result, end))
}

impl Split<Node> {
    /// Writes a checkpoint, and returns the parent's files. They can be opened as a single node's, because all records
    /// after that checkpoint were written in this epoch. Blocks.
    ///
    /// # Errors
    /// The checkpoint fails, or the leader changes.
    pub fn files(&mut self) -> io::Result<Vec<CopiedFile>> {
        let parent = Arc::clone(&self.parent);
        parent.checkpoint_now().map_err(io::Error::other)?;
        let _files = parent.files_lock.lock();
        self.begin_copying();
        let mut files = parent.snapshot_files()?;
        files.retain(|file| file.path.contains('/'));
        if parent.leader_epoch() == self.epoch { Ok(files) } else { Err(deposed()) }
    }
}

impl SplitHost for Node {
    fn keyspace(&self) -> &Keyspace {
        &self.keyspace
    }

    fn journal(&self) -> &Journal {
        &self.journal
    }

    fn leader_epoch(&self) -> LeaderEpoch {
        Node::leader_epoch(self)
    }

    fn moment(&self) -> Moment {
        Node::moment(self)
    }

    fn keep_segments_from(&self, segment: u32) {
        self.split_from.store(segment, Ordering::Relaxed);
    }

    fn discard(&self, garbage: Vec<Garbage>) {
        Node::discard(self, garbage);
    }

    fn serve_blocked(&self, ready: Vec<Ready>) {
        Node::serve_blocked(self, ready);
    }
}
