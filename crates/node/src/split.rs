//! The steps by which a leader splits a new shard, the child, off its own (ADR 0041).
//!
//! ```text
//! parent   checkpoint ─► copy of the files        ─► its later batches ─► hold ─► the rest ─► decide
//! child                  open the selected part      import them                  import     activate
//! ```
//!
//! The parent's journal is read as it is written, committed or not. That is safe because all steps belong to one epoch of the
//! parent: the batch that decides comes later in the same log, so it commits only if everything before it does.
//!
//! Deliberately not here: the child's replicas, and who starts or completes a split (`service::cluster::shards`).
//!
//! # Invariants
//! - The outcome of a split is stored once, by the parent's leader. It never changes.
//! - A split is done only if the child has committed every batch that the parent wrote to the share before the hold.
//! - Until it is activated, the child writes no batch of its own. So its keys keep their versions.

use crate::cluster::LeaderEpoch;
use crate::cluster::files::CopiedFile;
use crate::node::Node;
use base::DbId;
use journal::{Position, ReadMode};
use keyspace::databases::bodies_db;
use keyspace::replay::import_batches;
use keyspace::share::{SPLIT_ROW, Selection};
use keyspace::{Begin, CATALOG_PARTITION, Partition, Share, Spilled, Tx, batch, fetch};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The beginning of the names of bodies that several jobs share (ADR 0034).
const SHARED_BODY_PREFIX: &[u8] = b"shared:body:";

/// A split in progress at the parent's leader. Dropping it ends the hold, if the split is not done.
pub struct Split {
    parent: Arc<Node>,
    epoch: LeaderEpoch,
    /// The parent's share before the split.
    before: Share,
    share: Share,
    selection: Selection,
    /// The child has the parent's journal up to here.
    copied: Position,
    /// The end of the parent's journal when the hold began.
    held: Option<Position>,
}

fn deposed() -> io::Error {
    io::Error::other("the leader has changed")
}

/// Refuses to spread a database whose jobs share bodies. Those are all in the `last` partition, so other shards would lose them.
fn ensure_divisible(last: &Partition, share: Share) -> io::Result<()> {
    let mut has_shared = false;
    if share.is_spread {
        let bodies = last.index(bodies_db(last.physical(share.db())));
        bodies.each(|entry| has_shared |= entry.key().starts_with(SHARED_BODY_PREFIX));
    }
    if has_shared { Err(io::Error::other("AMQP messages share bodies; consume or delete them first")) } else { Ok(()) }
}

impl Split {
    /// Begins to split `share` off.
    ///
    /// # Errors
    /// This node does not lead, or does not have the share, or jobs of a database that is to be spread share bodies.
    pub fn begin(parent: Arc<Node>, share: Share) -> io::Result<Split> {
        let epoch = parent.leader_epoch();
        let (before, selection) = {
            let catalog = parent.keyspace.lock(CATALOG_PARTITION);
            if catalog.is_closed || !epoch.leads() {
                return Err(deposed());
            }
            let before = catalog.stored_share();
            (before, Selection::new(&parent.keyspace, &catalog, before, share))
        };
        if !before.contains(share) || !(before.is_main || share == before.upper_half()) {
            return Err(io::Error::other("the shard does not have these keys"));
        }
        let last = parent.keyspace.ids().next_back().expect("a keyspace has partitions");
        ensure_divisible(&parent.keyspace.lock(last), share)?;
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

    /// Writes a checkpoint, and returns the parent's files. They are a single node's, because all records after that
    /// checkpoint were written in this epoch. Blocks.
    ///
    /// # Errors
    /// The checkpoint fails, or the leader changes.
    pub fn files(&mut self) -> io::Result<Vec<CopiedFile>> {
        let parent = &self.parent;
        parent.checkpoint_now().map_err(io::Error::other)?;
        let _names = parent.names.lock();
        // Records between this position and the end of the files are read again, and skipped for their versions.
        self.copied = parent.journal.content_end();
        parent.split_from.store(self.copied.segment.0, Ordering::Relaxed);
        let mut files = parent.named_files()?;
        files.retain(|file| file.path.contains('/'));
        if parent.leader_epoch() == self.epoch { Ok(files) } else { Err(deposed()) }
    }

    /// Passes the parent's new batches to the child, which leads in `child_epoch`: those of one segment at most. Returns
    /// whether the child has all of them now. Blocks.
    ///
    /// # Errors
    /// Either leader has changed, or a journal cannot be read or is full.
    pub fn copy_batches(&mut self, child: &Node, child_epoch: LeaderEpoch) -> io::Result<bool> {
        let journal = &self.parent.journal;
        let last = self.held.unwrap_or_else(|| journal.content_end());
        let end = last.min(Position { segment: self.copied.segment.next(), offset: journal::HEADER_BYTES });
        let leads = || self.parent.leader_epoch() == self.epoch && child.leader_epoch() == child_epoch;
        let mut fetch = |wanted: &Spilled| {
            Ok(fetch::read(&child.journal, wanted, ReadMode::Wait)?.expect("a read that waits does not give up"))
        };
        let scanned = journal.scan_range(self.copied..end, &mut |_, record| {
            let mut batches = batch::batches(&record.head, record.body).map_err(|_| "a record is malformed")?;
            batches.retain(|batch| child.keyspace.lock(batch.partition).version() < batch.version);
            let Some(body) = self.selection.filter(&batches).map_err(|_| "a batch is malformed")? else {
                return Ok(());
            };
            if child.journal.is_full() {
                return Err("the disk is full".into());
            }
            let mut garbage = Vec::new();
            let is_imported = leads()
                && import_batches(
                    &child.keyspace,
                    &child.journal,
                    (record.head.time, &body),
                    &mut fetch,
                    &mut garbage,
                )?;
            child.discard(garbage);
            if is_imported { Ok(()) } else { Err(deposed().into()) }
        });
        scanned.map_err(io::Error::other)?;
        self.copied = self.copied.max(end);
        self.parent.split_from.store(self.copied.segment.0, Ordering::Relaxed);
        if leads() { Ok(end == last) } else { Err(deposed()) }
    }

    /// Stops the commands that use the share. They wait, and continue in whichever shard has it afterwards.
    ///
    /// # Errors
    /// The leader has changed, SWAPDB has replaced the database, or its jobs have begun to share bodies.
    pub fn hold(&mut self) -> io::Result<()> {
        let (parent, left) = (&self.parent, self.before.without(self.share));
        let (held, _) = parent.with_all_locked(Some(self.epoch), |tx| {
            if Selection::new(&parent.keyspace, tx.catalog_partition(), self.before, self.share) != self.selection {
                return Err(io::Error::other("SWAPDB has replaced the database"));
            }
            tx.partitions().last().map_or(Ok(()), |last| ensure_divisible(last, self.share))?;
            tx.restrict_share(left);
            Ok(parent.journal.content_end())
        })?;
        self.held = Some(held?);
        Ok(())
    }

    /// Ends the hold.
    pub fn release(&mut self) {
        if self.held.take().is_some() {
            let (parent, mut spare, mut garbage) = (&self.parent, Vec::new(), Vec::new());
            let mut tx = parent.lock_all(&mut spare);
            tx.restore_share(self.share.db());
            parent.let_serve(tx.commit(&mut garbage).ready);
        }
    }

    /// Journals that the split is done, and deletes the share. Returns the position that must be committed. Call it only
    /// after the child has committed all batches up to the hold.
    ///
    /// # Errors
    /// The leader has changed, or the split was canceled.
    pub fn decide(&mut self, child: u32) -> io::Result<Position> {
        assert!(self.held.is_some_and(|held| held <= self.copied), "the child has everything");
        let (is_open, end) = self.parent.with_all_locked(Some(self.epoch), |tx| {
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

impl Drop for Split {
    fn drop(&mut self) {
        self.release();
        self.parent.split_from.store(u32::MAX, Ordering::Relaxed);
    }
}

/// Whether the split for `child` is done or canceled. `None` if it is open. Splits of one parent have ascending numbers, and the
/// next begins only after the outcome of the last one was published. So nobody asks about an earlier one.
fn outcome(tx: &Tx<'_>, child: u32) -> Option<bool> {
    let last = tx.catalog_partition().integer_row(SPLIT_ROW).unwrap_or(0);
    (i64::from(child) <= last.abs()).then_some(last == i64::from(child))
}

impl Node {
    /// Whether this is a child that is not activated yet.
    pub fn is_being_filled(&self) -> bool {
        self.keyspace.share() == Share::NONE
    }

    /// Cancels the split for `child`, unless it has an outcome. Returns whether it is done, and the position that must be
    /// committed before that is certain.
    ///
    /// # Errors
    /// This node does not lead.
    pub fn conclude_split(&self, child: u32) -> io::Result<(bool, Position)> {
        self.with_all_locked(None, |tx| {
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
    /// This node does not lead.
    pub fn activate(&self, share: Share, prepare: impl FnOnce()) -> io::Result<Position> {
        if self.is_being_filled() {
            prepare();
            if self.keyspace.ids().any(|id| self.keyspace.lock(id).has_annotations()) {
                self.keyspace.follow_annotations();
            }
        }
        let activated = self.with_all_locked(None, |tx| {
            if tx.catalog_partition().stored_share() == Share::NONE {
                tx.store_share(share);
            }
        });
        activated.map(|((), end)| end)
    }

    fn lock_all<'t>(&'t self, spare: &'t mut Vec<u8>) -> Tx<'t> {
        let (moment, ids) = (self.moment(), self.keyspace.ids().collect::<Vec<_>>());
        let begin = Begin { db: DbId(0), now: moment.now, clock: moment.clock, no_touch: true };
        Tx::begin(&self.keyspace, &self.journal, &ids, begin, spare)
    }

    /// Runs a transaction over all partitions, if this node leads in `epoch`, or in any epoch.
    fn with_all_locked<T>(
        &self,
        epoch: Option<LeaderEpoch>,
        work: impl FnOnce(&mut Tx<'_>) -> T,
    ) -> io::Result<(T, Position)> {
        let (mut spare, mut garbage) = (Vec::new(), Vec::new());
        let mut tx = self.lock_all(&mut spare);
        if tx.partitions().any(|partition| partition.is_closed)
            || epoch.is_some_and(|epoch| epoch != self.leader_epoch())
        {
            return Err(deposed());
        }
        let result = work(&mut tx);
        let end = tx.commit(&mut garbage).revealed;
        self.discard(garbage);
        Ok((result, end))
    }
}
